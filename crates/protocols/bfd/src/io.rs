//! Inputs and outputs of the sessions.

use std::fmt;
use std::net::IpAddr;
use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vrrp::{InterfaceId, Time};

use crate::packet::{Diagnostic, Interval, LENGTH, Malformed, Packet, State};

/// What a session is between. There is one session for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// Neighbours on the same link, or routers between them.
    pub hops: Hops,
    /// The interface that its packets use; `None`: the one that the routes say.
    pub interface: Option<InterfaceId>,
    /// Our address; unspecified (`0.0.0.0`, `::`): the one that the kernel selects.
    pub local: IpAddr,
    /// The neighbour's address.
    pub remote: IpAddr,
}

/// Which of the protocols over UDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hops {
    /// Port 3784 (RFC 5881).
    Single,
    /// Port 4784 (RFC 5883).
    Multiple,
    /// Port 8784: as [`Self::Single`], between two nodes that both run this program. Port 3784 is left to
    /// routing daemons, because only one program of a machine can have it.
    Private,
}

impl Hops {
    /// All of them.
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

/// How a session is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// We would like to send this often while the session is up. At least 1 µs.
    pub min_tx: Interval,
    /// We can take packets this often. At least 1 µs.
    pub min_rx: Interval,
    /// Interval while the session is not up, at least 1 s.
    pub idle_tx: Interval,
    /// The neighbour declares the session down after so many of our intervals without a packet.
    pub multiplier: NonZeroU8,
    /// Do not speak before the neighbour has.
    pub passive: bool,
    /// TTL or hop limit of our packets.
    pub ttl: u8,
    /// Least TTL or hop limit of packets that we take: 255 proves that no router was between.
    pub least_ttl: u8,
    /// Few packets are to do. If the neighbour has the same intervals, packets leave together with others
    /// instead of by chance, and one that is missing is asked for at once (a poll, §6.5) instead of waiting
    /// for `multiplier` of them. Any other neighbour has an ordinary session.
    pub sparing: bool,
}

impl Settings {
    /// An active session on the same link that sends and takes packets at that interval.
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

/// Our discriminator of a session, by which its caller knows it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub NonZeroU32);

/// A datagram that came to one of the ports.
#[derive(Clone, Copy, Debug)]
pub struct Arrival<'a> {
    /// Which port.
    pub hops: Hops,
    /// The interface at which it came.
    pub interface: InterfaceId,
    /// Sender.
    pub from: IpAddr,
    /// The address of ours to which it was sent.
    pub to: IpAddr,
    /// TTL or hop limit.
    pub ttl: u8,
    /// When it came, which may be a while before it is read. It counts where
    /// [that is on purpose](crate::Session::may_read_late).
    pub at: Time,
    /// Payload.
    pub payload: &'a [u8],
}

/// What the caller has to do, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a packet.
    Transmit(Transmit),
    /// Take note: a session changed its state.
    Change(Change),
    /// Somebody for whom there is no session would like to have one. Who wants to answer calls
    /// [`Sessions::welcome`](crate::Sessions::welcome); without that nothing is sent.
    Stranger(Stranger),
}

/// A packet to send to [`Hops::port`] of the neighbour, from a port of 49152 to 65535; with [`Hops::Private`]
/// from that same port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// From where to where.
    pub key: Key,
    /// TTL or hop limit.
    pub ttl: u8,
    /// Payload.
    pub payload: [u8; LENGTH],
}

/// A session's new state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// Which session.
    pub session: SessionId,
    /// Where it is.
    pub key: Key,
    /// The state before.
    pub from: State,
    /// The state now.
    pub to: State,
    /// Why.
    pub cause: Cause,
}

/// A neighbour without a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stranger {
    /// The session that it would be, with interface and our address.
    pub key: Key,
    /// What it sent.
    pub packet: Packet,
    /// With which TTL or hop limit. On the same link it is 255, always.
    pub ttl: u8,
}

/// Why a session changed its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The neighbour was heard, and says this about its side.
    Heard(State),
    /// No packet came for this long.
    Expired(Duration),
    /// The neighbour went down, for this reason.
    NeighborDown(Diagnostic),
    /// The neighbour ended the session on purpose: that says nothing about the path.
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

/// Why a datagram was not for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// It is not a packet.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// It came over more routers than it may have.
    #[error("TTL or hop limit {got}, at least {least} required")]
    Ttl {
        /// What it had.
        got: u8,
        /// What the session wants.
        least: u8,
    },
    /// It is for a session that does not exist (any more).
    #[error("there is no session with that discriminator")]
    UnknownSession,
}

/// What a session needs to go on in another process, so that the neighbour notices nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// Our discriminator.
    pub session: SessionId,
    /// Which session.
    pub key: Key,
    /// The neighbour, if it was heard.
    pub neighbor: Option<Neighbor>,
    /// [`Session::neighbor_ended`](crate::Session::neighbor_ended).
    pub neighbor_ended: bool,
}

/// What the neighbour's last packet said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbor {
    /// Its discriminator.
    pub discriminator: NonZeroU32,
    /// State of its session.
    pub state: State,
    /// Its detection multiplier.
    pub multiplier: NonZeroU8,
    /// How often it would like to send.
    pub min_tx: Interval,
    /// How often it can take packets; zero: never.
    pub min_rx: Interval,
    /// It wants no periodic packets while the session is up.
    pub demand: bool,
}
