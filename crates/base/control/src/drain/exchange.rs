//! The messages about drains that the nodes of a group exchange.
//!
//! ```text
//!  failover ─Fetch─► console ── POST /v1/group/forward: Message ──► console ─Deliver─► failover
//!     ▲                 │   ◄────────────────────────── Acceptance ──┘
//!     └────Report───────┘
//! ```
//!
//! A node sends each message to all others. A message holds the node's whole state and replaces the previous one, so a
//! lost message needs no retransmission.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What the console delivers to the failover role, or fetches from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Relay {
    /// Waits for this node's next message.
    Fetch,
    /// A message of another node.
    Deliver(Message),
    /// A node's response to this node's message.
    Report {
        /// Its address in `api_node`.
        node: IpAddr,
        /// [`Message::sequence`]
        sequence: u64,
        /// Its response, or why there is none.
        result: Result<Acceptance, String>,
    },
}

/// The drains of a node. Without offers and invitations, it ends the forwarding for that node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Identifies the sender's daemon.
    pub sender: u64,
    /// Increases with each message of the sender.
    pub sequence: u64,
    /// Its `router_id`, or its host name.
    pub name: String,
    /// The addresses that it is about to take by preemption. Their master is invited to make offers.
    pub invitations: Vec<IpAddr>,
    /// The addresses whose connections it wants to keep.
    pub offers: Vec<Offer>,
    /// Its connections on those addresses, one per line: protocol number, local end, remote end. They are text so that
    /// only the thread that needs them has to parse them.
    pub flows: String,
}

/// An address whose connections a node keeps when it is no longer master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The virtual IP.
    pub address: IpAddr,
    /// The MAC address to which their packets are forwarded.
    pub mac: [u8; 6],
    /// Until the switch is complete: the TCP ports on which the node may have connections that are not listed.
    pub switching: Option<Vec<u16>>,
    /// Until the switch is complete: the servers to which it may have connections that are not listed.
    #[serde(default)]
    pub servers: Vec<SocketAddr>,
    /// Until the switch is complete: the source and the destination of the probe that must pass its firewall.
    #[serde(default)]
    pub sample: Option<[SocketAddr; 2]>,
    /// The time until the deadline; `None`: the node is still master.
    pub deadline_in: Option<Duration>,
}

/// The response to a [`Message`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acceptance {
    /// The node's `router_id`, or its host name.
    pub name: String,
    /// The token in the probes that the node has sent.
    pub token: u64,
    /// The offered addresses that it is master of.
    pub held: Vec<IpAddr>,
    /// The offered addresses that it does not forward, with the reasons.
    pub refused: BTreeMap<IpAddr, String>,
    /// The addresses for which it accepts the invitation.
    pub offering: Vec<IpAddr>,
}
