//! The control packet (RFC 5880 §4.1): 24 bytes, without authentication.

use std::fmt;
use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Bytes of a packet without an authentication section.
pub const LENGTH: usize = 24;

const VERSION: u8 = 1;

const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
const CONTROL_PLANE_INDEPENDENT: u8 = 0x08;
const AUTHENTICATION: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;

/// State of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// Held down by an administrator; says nothing about the path.
    AdminDown,
    /// Nothing is heard from the neighbour, or it does not hear us.
    Down,
    /// The neighbour is heard; whether it hears us is not known yet.
    Init,
    /// Both hear each other.
    Up,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AdminDown => "AdminDown",
            Self::Down => "Down",
            Self::Init => "Init",
            Self::Up => "Up",
        })
    }
}

/// Why a session changed its state last, as its packets tell the neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Diagnostic(u8);

impl Diagnostic {
    /// No diagnostic.
    pub const NONE: Self = Self(0);
    /// No packet came within the detection time.
    pub const EXPIRED: Self = Self(1);
    /// The neighbour said that the session is down.
    pub const NEIGHBOR_DOWN: Self = Self(3);
    /// An administrator ended the session.
    pub const ADMIN_DOWN: Self = Self(7);

    /// Its number in packets, below 32.
    pub const fn code(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            0 => "no diagnostic",
            1 => "control detection time expired",
            2 => "echo function failed",
            3 => "neighbour signalled session down",
            4 => "forwarding plane reset",
            5 => "path down",
            6 => "concatenated path down",
            7 => "administratively down",
            8 => "reverse concatenated path down",
            9.. => return write!(f, "diagnostic {}", self.0),
        })
    }
}

/// A control packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// State of the sender's session.
    pub state: State,
    /// Why it changed last.
    pub diagnostic: Diagnostic,
    /// The sender wants an answer at once (P).
    pub poll: bool,
    /// The answer to a packet with `poll` (F).
    pub answer: bool,
    /// The sender's BFD does not share its fate with its control plane (C).
    pub independent: bool,
    /// The sender wants no periodic packets while the session is up (D).
    pub demand: bool,
    /// The sender's detection multiplier.
    pub multiplier: NonZeroU8,
    /// The sender's discriminator.
    pub mine: NonZeroU32,
    /// The receiver's discriminator; `None` if the sender does not know it.
    pub yours: Option<NonZeroU32>,
    /// Desired Min TX Interval: the sender would like to send this often.
    pub min_tx: Interval,
    /// Required Min RX Interval: the sender can take packets this often; zero: none at all.
    pub min_rx: Interval,
    /// Required Min Echo RX Interval; zero: the sender does not echo.
    pub min_echo_rx: Interval,
}

impl Packet {
    /// Reads the payload of a datagram. Bytes behind the packet are padding (RFC 9764).
    ///
    /// # Errors
    /// What RFC 5880 §6.8.6 has a receiver discard without a look at its sessions.
    pub fn parse(payload: &[u8]) -> Result<Self, Malformed> {
        let Some(bytes) = payload.first_chunk::<LENGTH>() else {
            return Err(Malformed::Truncated(payload.len()));
        };
        let &[first, second, multiplier, length, ref words @ ..] = bytes;
        let word = |at: usize| {
            u32::from_be_bytes([words[at], words[at + 1], words[at + 2], words[at + 3]])
        };
        if first >> 5 != VERSION {
            return Err(Malformed::Version(first >> 5));
        }
        if second & AUTHENTICATION != 0 {
            return Err(Malformed::Authenticated);
        }
        if usize::from(length) != LENGTH {
            return Err(Malformed::Length(length));
        }
        if second & MULTIPOINT != 0 {
            return Err(Malformed::Multipoint);
        }
        if second & POLL != 0 && second & FINAL != 0 {
            return Err(Malformed::PollAndFinal);
        }
        let state = match second >> 6 {
            0 => State::AdminDown,
            1 => State::Down,
            2 => State::Init,
            _ => State::Up,
        };
        let yours = NonZeroU32::new(word(4));
        if yours.is_none() && matches!(state, State::Init | State::Up) {
            return Err(Malformed::Addressee);
        }
        Ok(Self {
            state,
            diagnostic: Diagnostic(first & 0x1f),
            poll: second & POLL != 0,
            answer: second & FINAL != 0,
            independent: second & CONTROL_PLANE_INDEPENDENT != 0,
            demand: second & DEMAND != 0,
            multiplier: NonZeroU8::new(multiplier).ok_or(Malformed::Multiplier)?,
            mine: NonZeroU32::new(word(0)).ok_or(Malformed::Sender)?,
            yours,
            min_tx: Interval(word(8)),
            min_rx: Interval(word(12)),
            min_echo_rx: Interval(word(16)),
        })
    }

    /// The packet's bytes.
    pub fn emit(&self) -> [u8; LENGTH] {
        let state = match self.state {
            State::AdminDown => 0,
            State::Down => 1,
            State::Init => 2,
            State::Up => 3,
        };
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        let flags = flag(self.poll, POLL)
            | flag(self.answer, FINAL)
            | flag(self.independent, CONTROL_PLANE_INDEPENDENT)
            | flag(self.demand, DEMAND);
        let mut bytes = [0; LENGTH];
        bytes[0] = VERSION << 5 | self.diagnostic.0;
        bytes[1] = state << 6 | flags;
        bytes[2] = self.multiplier.get();
        bytes[3] = LENGTH as u8;
        let words = [
            self.mine.get(),
            self.yours.map_or(0, NonZeroU32::get),
            self.min_tx.0,
            self.min_rx.0,
            self.min_echo_rx.0,
        ];
        for (place, word) in bytes[4..].chunks_exact_mut(4).zip(words) {
            place.copy_from_slice(&word.to_be_bytes());
        }
        bytes
    }
}

/// An interval as packets have it: microseconds, up to 71 minutes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Interval(u32);

impl Interval {
    /// So many microseconds.
    pub const fn from_micros(micros: u32) -> Self {
        Self(micros)
    }

    /// So many milliseconds; the longest interval if that is too many.
    pub const fn from_millis(millis: u32) -> Self {
        Self(millis.saturating_mul(1000))
    }

    /// As a duration.
    pub const fn duration(self) -> Duration {
        Duration::from_micros(self.0 as u64)
    }
}

impl From<Duration> for Interval {
    /// The longest interval if the duration is longer.
    fn from(duration: Duration) -> Self {
        Self(u32::try_from(duration.as_micros()).unwrap_or(u32::MAX))
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.duration())
    }
}

/// Why bytes are not a packet that we take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Fewer bytes than a packet has.
    #[error("{0} bytes, {LENGTH} needed")]
    Truncated(usize),
    /// Another version of the protocol.
    #[error("version {0}, not {VERSION}")]
    Version(u8),
    /// It has an authentication section.
    #[error("the neighbour uses authentication, which is not supported: turn it off there")]
    Authenticated,
    /// The length field does not fit a packet without authentication.
    #[error("length field is {0}, not {LENGTH}")]
    Length(u8),
    /// It is for a point-to-multipoint session (RFC 8562).
    #[error("multipoint bit set")]
    Multipoint,
    /// Both the P and the F bit are set.
    #[error("both Poll and Final bits set")]
    PollAndFinal,
    /// The detection multiplier is zero.
    #[error("detection multiplier 0")]
    Multiplier,
    /// The sender's discriminator is zero.
    #[error("My Discriminator 0")]
    Sender,
    /// The session is said to be up, but it is not said which.
    #[error("Your Discriminator 0 in state Init or Up")]
    Addressee,
}
