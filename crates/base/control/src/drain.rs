//! What happens to open connections when an instance moves to another node.
//!
//! After a planned move the old master *drains*: it keeps serving its connections, whose packets the new master
//! forwards to it.

pub mod exchange;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The longest deadline of a drain, in seconds.
pub const MAX_DEADLINE: u32 = 86_400;

/// A drain in progress, on the old master.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    /// The virtual IPs whose connections this node still serves.
    pub addresses: Vec<IpAddr>,
    /// The master that forwards their packets, by the source address of its adverts.
    pub successor: Option<IpAddr>,
    /// When it started.
    pub since: Timestamp,
    /// Seconds until the remaining connections are closed.
    pub deadline_in: f64,
    /// Open connections at the last count; `None` before the first.
    pub connections: Option<u64>,
}

/// How the last planned move of an instance ended for its connections.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DrainOutcome {
    /// When it ended.
    pub time: Timestamp,
    /// Why it ended.
    pub end: DrainEnd,
    /// The connections that were still open, and were closed.
    pub closed: u64,
    /// The outcome in one sentence, as in the log. With [`DrainEnd::NotForwarded`], why there was no forwarding.
    pub message: String,
}

/// Why a drain ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainEnd {
    /// No connection was left.
    Finished,
    /// The deadline passed.
    Deadline,
    /// This node is MASTER again, and keeps its connections.
    Returned,
    /// The master stopped forwarding, or this node can no longer serve.
    Interrupted,
    /// There was no drain, because packets could not be forwarded.
    NotForwarded,
}

/// A draining node to which this one forwards packets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forwarding {
    /// Its `router_id`, or its host name.
    pub node: String,
    /// The virtual IPs that it drains.
    pub addresses: Vec<IpAddr>,
    /// Seconds until its deadline.
    pub deadline_in: f64,
}

/// What a handover would do, for `standfast handover --dry-run`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HandoverPreview {
    /// The instances that would move: the named one, or the members of its sync group.
    pub instances: Vec<String>,
    /// The open connections on their addresses, sorted by address and port.
    pub open: Vec<OpenConnections>,
    /// The deadline of the drain, in seconds.
    pub deadline: f64,
    /// The nodes that could forward packets, by `router_id` or host name.
    pub forwarders: Vec<String>,
    /// Why the connections would be reset instead of drained; `None`: they would be drained.
    pub obstacle: Option<String>,
}

/// The connections of one local address and port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenConnections {
    /// The virtual IP.
    pub address: IpAddr,
    /// The local port.
    pub port: u16,
    /// `tcp` or `udp`.
    pub protocol: String,
    pub connections: u64,
}
