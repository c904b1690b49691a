//! Inputs, outputs, and the host state that the core reads.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use control::Timestamp;
use control::drain::HandoverPreview;
use control::drain::exchange::{Acceptance, Message};
use serde::{Deserialize, Serialize};
use vrrp::{Cause, Engine, EventKind, RouterId, State, Time};

use crate::Event;

/// The node's state that can be read without blocking.
pub trait Host {
    /// The virtual routers.
    fn engine(&self) -> &Engine;
    /// The other nodes of the group; none without a group.
    fn other_nodes(&self) -> Vec<IpAddr>;
    /// The router's `drain_deadline`.
    fn drain_deadline(&self, router: RouterId) -> Duration;
    /// The addresses in the router's configuration.
    fn configured_addresses(&self, router: RouterId) -> Vec<IpAddr>;
    /// The addresses that leave the machine with the router. Empty once they are removed.
    fn leaving_addresses(&self, router: RouterId) -> Vec<IpAddr>;
    /// The leaving addresses whose interface works. On other interfaces no reset would arrive, and the connections
    /// survive if the address is back soon.
    fn resettable_addresses(&self, router: RouterId) -> Vec<IpAddr>;
    /// Whether the router has addresses on a virtual MAC.
    fn has_vmac(&self, router: RouterId) -> bool;
    /// The addresses that a drain of the router would keep.
    ///
    /// # Errors
    /// Why this machine cannot drain them.
    fn endpoints(&self, router: RouterId) -> Result<Vec<Endpoint>, String>;
    /// Whether an `announce_instance` still serves clients after its withdrawal.
    fn is_anycast_draining(&self) -> bool;
}

/// An external event. `C` is a client that waits for a reply; an output returns it.
#[derive(Debug)]
pub enum Input<C> {
    /// `standfast handover`: moves the router's sync group, or changes the deadline of its drains.
    Handover {
        /// Any member of the sync group.
        router: RouterId,
        /// Replaces `drain_deadline`.
        deadline: Option<Duration>,
    },
    /// `standfast handover --dry-run` for a MASTER: makes the offers, and withdraws them when all nodes have responded.
    Preview {
        /// Any member of the sync group.
        router: RouterId,
        /// Replaces `drain_deadline`.
        deadline: Option<Duration>,
        /// Returned by [`Output::Preview`].
        client: C,
    },
    /// `standfast handover --undo`: rejoins the election once the master's connections would be forwarded.
    Reclaim {
        /// Any member of the sync group.
        router: RouterId,
        /// Returned by [`Output::Reclaim`].
        client: C,
    },
    /// The daemon stops. [`Output::Stop`] follows.
    Stop {
        /// The longest grace period.
        grace: Duration,
        /// The masters' addresses stay on the machine (`-V`).
        keeps_addresses: bool,
    },
    /// The proxy on which these routers depend was told to stop. It waits for [`Output::ReleaseProxy`].
    ProxyStops(Vec<RouterId>),
    /// That proxy is known to be down, so the trackers decide from now on.
    ProxyGone,
    /// The router is going to preempt its master, which is invited to make an offer.
    Preempting(RouterId),
    /// Routers may hold more addresses than before, or have other names: after [`vrrp::Output::Hold`] and after a
    /// reload, before any announcement.
    Holding,
    /// [`vrrp::Output::Withdraw`]
    Withdraw {
        router: RouterId,
        /// See [`has_successor`].
        is_followed: bool,
    },
    /// Ends all offers and drains, for this reason.
    Interrupt(String),
    /// The result of [`Output::Survey`].
    Surveyed(Result<Survey, String>),
    /// The result of [`Output::Close`].
    Closed {
        id: u64,
        /// How many connections were open.
        count: u64,
    },
    /// A message of another node.
    Message {
        message: Message,
        /// Returned by [`Output::Forward`] or [`Output::Outdated`].
        client: C,
    },
    /// The result of [`Output::Forward`].
    Forwarding {
        /// `Message::sender`
        sender: u64,
        /// The addresses that have rules, and whether the sender was still their master.
        addresses: HashMap<IpAddr, bool>,
    },
    /// A node's response to [`Output::Send`].
    Response {
        /// Its address in `api_node`.
        node: IpAddr,
        /// `Message::sequence`
        sequence: u64,
        /// Its response, or why there is none.
        result: Result<Acceptance, String>,
        /// The result of its probes, for each address of [`Kept::offered`].
        proofs: HashMap<IpAddr, Proof>,
    },
}

/// An action for the caller.
#[derive(Debug)]
pub enum Output<C> {
    /// Give [`vrrp::Input::Handover`] to the engine. Some of these routers may have left since the command.
    Resign(Vec<RouterId>),
    /// The handover of these routers is cancelled before they have resigned.
    Cancelled(Vec<RouterId>),
    /// Give [`vrrp::Input::Reclaim`] to the engine.
    Reclaim {
        /// Any member of the sync group.
        router: RouterId,
        /// The client that asked, and whether a handover was [cancelled](Self::Cancelled) for it.
        client: Option<(C, bool)>,
    },
    /// Run the STOP scripts, and give [`vrrp::Input::Stop`] to the engine.
    Stop {
        /// The time since [`Input::Stop`].
        waited: Duration,
    },
    /// The stop needs more time than `child_wait_time`.
    ExtendStop {
        /// Until the routers must have resigned.
        resignation: Duration,
        /// Until the process must have exited.
        exit: Duration,
    },
    /// The proxy may stop now.
    ReleaseProxy {
        /// A router that depends on the proxy is still MASTER.
        is_still_master: bool,
    },
    /// Add the open connections, and reply.
    Preview {
        client: C,
        /// The preview, without the open connections.
        preview: HandoverPreview,
        /// The addresses that would leave.
        addresses: Vec<IpAddr>,
    },
    /// Reset as many connections as a few milliseconds allow, before [`Self::Remove`] takes effect.
    Reset {
        router: RouterId,
        /// Their local addresses.
        addresses: Vec<IpAddr>,
        /// The successor may use the router's virtual MAC already, so nothing may be sent from it.
        is_followed: bool,
    },
    /// Remove the router's addresses, routes and rules.
    Remove(RouterId),
    /// Apply this state to the kernel, before [`Self::Remove`] takes effect.
    Keep(Kept),
    /// Close both sides of all connections on these addresses, after [`Self::Remove`] has taken effect.
    Close {
        /// For [`Input::Closed`].
        id: u64,
        /// Their local addresses.
        addresses: Vec<IpAddr>,
    },
    /// The node holds this address again, so the [`Self::Close`] with this id must skip its connections.
    Spare { id: u64, address: IpAddr },
    /// Examine these addresses. No other address is leaving any more.
    Survey(Vec<Scope>),
    /// Add this node's name, and send it to all other nodes.
    Send(Message),
    /// Install the rules for a message and send its probes. Then add what this machine refuses, and reply.
    Forward {
        /// Another node's offers.
        message: Message,
        /// The response so far.
        acceptance: Acceptance,
        /// `None`: it only renews the list of this node's own connections.
        client: Option<C>,
    },
    /// Reply that a later message has arrived first.
    Outdated(C),
    /// Remove the rules for this sender.
    EndForwarding(u64),
    /// Store the arguments of [`Handover::resume`](crate::Handover::resume).
    Save(Option<SavedDrains>, Vec<String>),
    /// Log an event.
    Event(Event),
}

/// An address, and how its packets reach this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub ip: IpAddr,
    /// The interface on which forwarded packets arrive.
    pub ifindex: u32,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// The VMAC above that interface that had the address.
    pub vmac: Option<u32>,
    /// The sender in ARP requests on that interface.
    pub arp_sender: Ipv4Addr,
}

/// The kernel state for addresses that leave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The addresses that another node has announced, or may announce at any moment.
    pub offered: Vec<Endpoint>,
    /// The addresses that this machine still uses without an interface, hidden from its neighbours.
    pub drained: Vec<Endpoint>,
    /// The addresses that have a successor. Frames for their VMAC are copies from a switch that floods them.
    pub succeeded: Vec<Endpoint>,
    /// The routers whose addresses are about to leave, so that the kernel must not choose them as a source.
    pub deprecated: Vec<RouterId>,
}

/// How far a node's probes get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// None has arrived.
    #[default]
    Missing,
    /// They arrive on the interface, but reach no socket.
    Filtered,
    /// They pass the firewall and reach a socket.
    Received,
}

/// What to do for one address in a survey.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope {
    /// The virtual IP.
    pub address: IpAddr,
    pub router: RouterId,
    /// The proxies ask its HTTP clients to reconnect, and do not exit before the others have ended.
    pub is_leaving: bool,
    /// It is on no interface any more. Until then, the successor needs no list of TCP connections.
    pub has_moved: bool,
    /// It needs a [`Found::sample`].
    pub has_probes: bool,
}

/// The connections on some addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// One entry for each [`Scope`].
    pub addresses: HashMap<IpAddr, Found>,
    /// The machine has connections from the addresses of clients (`usesrc`). Their servers respond through a gateway,
    /// which may be any virtual IP.
    pub has_transparent: bool,
    /// For `Message::flows`.
    pub flows: String,
}

/// What a survey has found on one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The number of connections, of all programs and protocols.
    pub connections: u64,
    /// The TCP ports that have a listener or a connection.
    pub ports: Vec<u16>,
    /// For `Offer::servers`.
    pub servers: Vec<SocketAddr>,
    /// For `Offer::sample`.
    pub sample: Option<[SocketAddr; 2]>,
    /// Why one of the connections would not survive the move.
    pub obstacle: Option<String>,
}

/// The drains that the next process continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedDrains {
    /// `Message::sender`
    pub sender: u64,
    /// Never empty.
    pub drains: Vec<SavedDrain>,
}

/// The saved state of one drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedDrain {
    /// The router's name.
    pub instance: String,
    /// The addresses that it keeps.
    pub endpoints: Vec<Endpoint>,
    pub progress: Progress,
}

/// The times and the successor of a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// When the addresses left.
    pub since: Timestamp,
    /// When the remaining connections are closed.
    pub deadline: Time,
    /// The master, by the source address of its adverts.
    pub successor: Option<IpAddr>,
}

/// Whether an event of the engine means that another node has the router's addresses, or is about to add them.
pub fn has_successor(event: &vrrp::Event) -> bool {
    match &event.kind {
        EventKind::Yielded { successor, .. } => successor.is_some(),
        EventKind::Transition { to: State::Backup, cause, .. } => matches!(
            cause,
            Cause::HigherPriority { .. } | Cause::HigherAddress { .. } | Cause::Group { .. }
        ),
        _ => false,
    }
}
