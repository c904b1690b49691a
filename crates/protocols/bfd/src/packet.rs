//! The control packet (RFC 5880 §4.1): 24 bytes, without authentication.

use std::fmt;
use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The length of a packet without an authentication section, in bytes.
pub const LENGTH: usize = 24;

const VERSION: u8 = 1;

const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
const CONTROL_PLANE_INDEPENDENT: u8 = 0x08;
const AUTHENTICATION: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// Administratively down, which does not indicate a path failure.
    AdminDown,
    /// Packets are not arriving in at least one direction.
    Down,
    /// We receive the neighbour's packets, but it has not confirmed ours yet.
    Init,
    /// Packets arrive in both directions.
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

/// The reason for a session's last state change, as sent to the neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Diagnostic(u8);

impl Diagnostic {
    pub const NONE: Self = Self(0);
    /// No packet arrived within the detection time.
    pub const EXPIRED: Self = Self(1);
    /// The neighbour signalled that the session is down.
    pub const NEIGHBOR_DOWN: Self = Self(3);
    /// An administrator ended the session.
    pub const ADMIN_DOWN: Self = Self(7);

    /// The code in packets, below 32.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// State of the sender's session.
    pub state: State,
    /// The reason for the sender's last state change.
    pub diagnostic: Diagnostic,
    /// Poll (P): the sender requests an immediate response.
    pub poll: bool,
    /// Final (F): the response to a poll.
    pub is_final: bool,
    /// The sender's BFD does not share its fate with its control plane (C).
    pub independent: bool,
    /// The sender wants no periodic packets while the session is up (D).
    pub demand: bool,
    /// The sender's detection multiplier.
    pub multiplier: NonZeroU8,
    /// The sender's discriminator.
    pub my_discriminator: NonZeroU32,
    /// The receiver's discriminator; `None` if the sender does not know it.
    pub your_discriminator: Option<NonZeroU32>,
    /// Desired Min TX Interval.
    pub min_tx: Interval,
    /// Required Min RX Interval. Zero: the sender wants no periodic packets.
    pub min_rx: Interval,
    /// Required Min Echo RX Interval; zero: the sender does not echo.
    pub min_echo_rx: Interval,
}

impl Packet {
    /// Parses the payload of a datagram. Bytes after the packet are padding (RFC 9764).
    ///
    /// # Errors
    /// RFC 5880 §6.8.6 requires discarding the packet, whatever sessions exist.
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
        let your_discriminator = NonZeroU32::new(word(4));
        if your_discriminator.is_none() && matches!(state, State::Init | State::Up) {
            return Err(Malformed::YourDiscriminator);
        }
        Ok(Self {
            state,
            diagnostic: Diagnostic(first & 0x1f),
            poll: second & POLL != 0,
            is_final: second & FINAL != 0,
            independent: second & CONTROL_PLANE_INDEPENDENT != 0,
            demand: second & DEMAND != 0,
            multiplier: NonZeroU8::new(multiplier).ok_or(Malformed::Multiplier)?,
            my_discriminator: NonZeroU32::new(word(0)).ok_or(Malformed::MyDiscriminator)?,
            your_discriminator,
            min_tx: Interval(word(8)),
            min_rx: Interval(word(12)),
            min_echo_rx: Interval(word(16)),
        })
    }

    pub fn emit(&self) -> [u8; LENGTH] {
        let state = match self.state {
            State::AdminDown => 0,
            State::Down => 1,
            State::Init => 2,
            State::Up => 3,
        };
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        let flags = flag(self.poll, POLL)
            | flag(self.is_final, FINAL)
            | flag(self.independent, CONTROL_PLANE_INDEPENDENT)
            | flag(self.demand, DEMAND);
        let mut bytes = [0; LENGTH];
        bytes[0] = VERSION << 5 | self.diagnostic.0;
        bytes[1] = state << 6 | flags;
        bytes[2] = self.multiplier.get();
        bytes[3] = LENGTH as u8;
        let words = [
            self.my_discriminator.get(),
            self.your_discriminator.map_or(0, NonZeroU32::get),
            self.min_tx.0,
            self.min_rx.0,
            self.min_echo_rx.0,
        ];
        for (slot, word) in bytes[4..].chunks_exact_mut(4).zip(words) {
            slot.copy_from_slice(&word.to_be_bytes());
        }
        bytes
    }
}

/// An interval in the packet format: microseconds, up to 71 minutes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Interval(u32);

impl Interval {
    pub const fn from_micros(micros: u32) -> Self {
        Self(micros)
    }

    /// Saturates at the longest interval.
    pub const fn from_millis(millis: u32) -> Self {
        Self(millis.saturating_mul(1000))
    }

    pub const fn duration(self) -> Duration {
        Duration::from_micros(self.0 as u64)
    }
}

impl From<Duration> for Interval {
    /// Saturates at the longest interval.
    fn from(duration: Duration) -> Self {
        Self(u32::try_from(duration.as_micros()).unwrap_or(u32::MAX))
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.duration())
    }
}

/// Why a packet is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("{0} bytes, {LENGTH} needed")]
    Truncated(usize),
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
    #[error("both Poll and Final bits set")]
    PollAndFinal,
    #[error("detection multiplier 0")]
    Multiplier,
    #[error("My Discriminator 0")]
    MyDiscriminator,
    /// The state is Init or Up, but Your Discriminator is zero.
    #[error("Your Discriminator 0 in state Init or Up")]
    YourDiscriminator,
}
