//! Inputs and outputs of the sessions.

use std::fmt;
use std::net::IpAddr;
use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vrrp::{InterfaceId, Time};

use crate::packet::{Diagnostic, Interval, LENGTH, Malformed, Packet, State};

/// The endpoints of a session. There is one session for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub hops: Hops,
    /// The interface for its packets, or `None` to follow the routing table.
    pub interface: Option<InterfaceId>,
    /// Our address; unspecified (`0.0.0.0`, `::`): the one that the kernel selects.
    pub local: IpAddr,
    /// The neighbour's address.
    pub remote: IpAddr,
}

/// The BFD variant, which determines the UDP port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hops {
    /// Port 3784 (RFC 5881).
    Single,
    /// Port 4784 (RFC 5883).
    Multiple,
    /// Port 8784: like [`Self::Single`], between two Standfast nodes. Port 3784 is left to routing daemons, because
    /// only one program per machine can bind it.
    Private,
}

impl Hops {
    pub const ALL: [Self; 3] = [Self::Single, Self::Multiple, Self::Private];

    /// Whether the neighbour is on the same link.
    pub const fn is_on_link(self) -> bool {
        !matches!(self, Self::Multiple)
    }

    /// The port to which packets are sent.
    pub const fn port(self) -> u16 {
        match self {
            Self::Single => 3784,
            Self::Multiple => 4784,
            Self::Private => 8784,
        }
    }
}

/// The configuration of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Desired Min TX Interval while the session is up. At least 1 µs.
    pub min_tx: Interval,
    /// Required Min RX Interval. At least 1 µs.
    pub min_rx: Interval,
    /// Interval while the session is not up, at least 1 s.
    pub idle_tx: Interval,
    /// Detect Mult: the neighbour declares the session down after this many of our intervals without a packet.
    pub multiplier: NonZeroU8,
    /// Send nothing until a packet from the neighbour has arrived.
    pub passive: bool,
    /// TTL or hop limit of our packets.
    pub ttl: u8,
    /// The minimum TTL or hop limit of accepted packets. 255 proves that they passed no router.
    pub least_ttl: u8,
    /// Minimise packets and wake-ups. If the neighbour has the same intervals, packets are sent together with others
    /// instead of with jitter, and a missing one triggers a poll (§6.5) instead of a wait for `multiplier` intervals.
    /// With any other neighbour the session is an ordinary one.
    pub sparing: bool,
}

impl Settings {
    /// An active single-hop session that sends and receives at this interval.
    pub const fn on_link(interval: Interval, multiplier: NonZeroU8) -> Self {
        Self {
            min_tx: interval,
            min_rx: interval,
            idle_tx: Interval::from_millis(1000),
            multiplier,
            passive: false,
            ttl: 255,
            least_ttl: 255,
            sparing: false,
        }
    }
}

/// Our discriminator of a session, which also identifies it to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub NonZeroU32);

/// A received datagram.
#[derive(Clone, Copy, Debug)]
pub struct Arrival<'a> {
    pub hops: Hops,
    /// The receiving interface.
    pub interface: InterfaceId,
    pub from: IpAddr,
    /// The local address that it was sent to.
    pub to: IpAddr,
    /// TTL or hop limit.
    pub ttl: u8,
    /// The arrival time, which may be well before it is read. It is used only by sessions that [read late on
    /// purpose](crate::Session::may_read_late).
    pub at: Time,
    pub payload: &'a [u8],
}

/// An action or event. The caller must handle them in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a packet.
    Transmit(Transmit),
    /// A session has changed its state.
    Change(Change),
    /// A neighbour without a session requests one. Nothing is sent unless the caller accepts it with
    /// [`Sessions::accept`](crate::Sessions::accept).
    SessionRequest(SessionRequest),
}

/// A packet to send to the neighbour's [`Hops::port`]. The source port is in 49152 to 65535, or the same port with
/// [`Hops::Private`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transmit {
    pub key: Key,
    /// TTL or hop limit.
    pub ttl: u8,
    pub payload: [u8; LENGTH],
}

/// A state change of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub session: SessionId,
    pub key: Key,
    pub from: State,
    pub to: State,
    pub cause: Cause,
}

/// A session request from a neighbour without a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRequest {
    /// The key of the requested session, including the interface and our address.
    pub key: Key,
    /// The received packet.
    pub packet: Packet,
    /// Its TTL or hop limit, which is always 255 on the same link.
    pub ttl: u8,
}

/// Why a session changed its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A packet arrived with this remote state.
    Heard(State),
    /// No packet arrived for this long.
    Expired(Duration),
    /// The neighbour went down, for this reason.
    NeighborDown(Diagnostic),
    /// The neighbour shut the session down administratively, which does not indicate a path failure.
    NeighborAdminDown,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Heard(state) => write!(f, "the neighbour reports state {state}"),
            Self::Expired(silence) => write!(f, "no packet for {silence:.1?}"),
            Self::NeighborDown(Diagnostic::NONE) => f.write_str("the neighbour went down"),
            Self::NeighborDown(why) => write!(f, "the neighbour went down: {why}"),
            Self::NeighborAdminDown => {
                f.write_str("the neighbour shut the session down administratively")
            }
        }
    }
}

/// Why a datagram was discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// It is not a valid control packet.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// It has passed too many routers.
    #[error("TTL or hop limit {got}, at least {least} required")]
    Ttl { got: u8, least: u8 },
    /// Its Your Discriminator matches no session.
    #[error("there is no session with that discriminator")]
    UnknownSession,
}

/// The state that lets another process resume a session without the neighbour noticing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// Our discriminator.
    pub session: SessionId,
    pub key: Key,
    /// The neighbour's state, if the session is up.
    pub neighbor: Option<Neighbor>,
    /// [`Session::neighbor_ended`](crate::Session::neighbor_ended).
    pub neighbor_ended: bool,
}

/// The values in the neighbour's last packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbor {
    /// Its discriminator.
    pub discriminator: NonZeroU32,
    /// State of its session.
    pub state: State,
    /// Its detection multiplier.
    pub multiplier: NonZeroU8,
    /// Its Desired Min TX Interval.
    pub min_tx: Interval,
    /// Its Required Min RX Interval. Zero: it wants no periodic packets.
    pub min_rx: Interval,
    /// It wants no periodic packets while the session is up.
    pub demand: bool,
}
