//! Inputs and outputs of the engine: closed enums, and its only interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Config, Family, InterfaceId, RouterId, TrackerId, TrackerState};
use crate::event::{Event, State};

/// An external event.
#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Starts the routers. Report known [`Input::Tracker`] states first. In a running or resumed engine, it only
    /// restarts the wait of routers that have resigned.
    Start,
    /// A packet of IP protocol 112 or 51. Process waiting packets before
    /// [`Engine::handle_timeout`](crate::Engine::handle_timeout), so that after a suspend the node
    /// does not take over from a master whose adverts are still queued.
    Packet { interface: InterfaceId, datagram: Datagram<'a> },
    /// State of a tracked object. May be reported before a configuration tracks it.
    Tracker { id: TrackerId, state: TrackerState },
    /// The source address for a router's adverts changed.
    SourceAddress { router: RouterId, address: Option<IpAddr> },
    /// A problem on this machine keeps a router from running. It has no source address until the next
    /// [`Input::SourceAddress`], even after a reload.
    Obstacle {
        router: RouterId,
        /// The reason shown for its FAULT.
        text: String,
    },
    /// Simultaneous changes of tracked objects and source addresses. Routers are assessed once, after all of them:
    /// applied one by one, they could cause a transition for a state that never existed.
    Changes(Changes),
    /// The state of a path from [`Output::Watch`]. It applies to all routers with this path.
    Path { path: MasterPath, state: PathState },
    /// A new configuration. Routers are matched by VRID, family, interface and (unicast) source.
    Reload(Box<Config>),
    /// A planned stop of all routers: masters hand over, [`Output::Stopped`] is the last output.
    Stop,
    /// Hands this router (with its sync group) over to another node; afterwards it preempts
    /// only a master whose checks fail.
    Handover { router: RouterId },
    /// Rejoins the election after a handover.
    Reclaim {
        /// The router (with its sync group).
        router: RouterId,
    },
    /// A BACKUP has started monitoring this MASTER.
    Followed {
        /// The router (with its sync group).
        router: RouterId,
    },
    /// A neighbour that may monitor this MASTER lost contact with it, and is reachable again.
    Missed {
        /// The router (with its sync group).
        router: RouterId,
    },
    /// Stops at once: masters send priority 0 and remove their addresses without waiting for a
    /// successor.
    Release,
}

/// The content of [`Input::Changes`].
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// Each entry acts like [`Input::Tracker`].
    pub trackers: BTreeMap<TrackerId, TrackerState>,
    /// Each entry acts like [`Input::SourceAddress`] or [`Input::Obstacle`].
    pub sources: BTreeMap<RouterId, Source>,
}

/// The source address of a router, if any, or the obstacle that keeps it from running.
pub type Source = Result<Option<IpAddr>, String>;

/// The path from a BACKUP to its master, by the addresses of their adverts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MasterPath {
    pub interface: InterfaceId,
    /// Our address.
    pub source: IpAddr,
    /// The master's address.
    pub master: IpAddr,
}

/// The BFD state of a [`MasterPath`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathState {
    /// A BFD session is up.
    Watched {
        /// A loss is reported after this time without packets (RFC 5880 §6.8.4).
        detection: Duration,
    },
    /// The session is no longer up, for a reason other than a timeout.
    Unwatched,
    /// No packet was received for the detection time.
    Lost,
    /// The session is not up, but a BFD packet from the master has just arrived.
    Heard,
}

/// A received packet.
#[derive(Clone, Copy, Debug)]
pub enum Datagram<'a> {
    /// A whole IPv4 packet, header included, as a raw socket delivers it.
    V4 { bytes: &'a [u8] },
    /// The payload of an IPv6 packet of protocol 112.
    V6 {
        src: Ipv6Addr,
        dst: Ipv6Addr,
        hop_limit: u8,
        /// The payload after the IPv6 header.
        payload: &'a [u8],
    },
}

/// An action for the caller. Outputs must be carried out in order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Output {
    /// Send a packet.
    Transmit(Transmit),
    /// Add the router's addresses, routes and rules.
    Hold { router: RouterId },
    /// Remove the router's addresses, routes and rules.
    Withdraw { router: RouterId },
    /// Announce addresses by gratuitous ARP or unsolicited neighbour advertisement.
    Announce {
        router: RouterId,
        what: Announced,
        /// How many rounds.
        repeat: u32,
    },
    /// Monitor this path to the router's master with BFD, replacing any other; `None` stops monitoring. Respond with
    /// [`Input::Path`], at once if the session is already up.
    Watch { router: RouterId, path: Option<MasterPath> },
    /// Notify scripts, FIFOs and e-mail recipients.
    Notify(Notify),
    /// Log an event.
    Event(Event),
    /// The router is no longer configured; this is the last output about it.
    Removed { router: RouterId },
    /// After [`Input::Stop`] or [`Input::Release`]: everything is removed, the process may exit.
    Stopped,
}

/// A packet to send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transmit {
    /// The sending router.
    pub router: RouterId,
    /// Outgoing interface; `None`: according to the route to `dst` (unicast).
    pub interface: Option<InterfaceId>,
    pub family: Family,
    pub src: IpAddr,
    pub dst: IpAddr,
    /// IP protocol: 112, or 51 with AH.
    pub protocol: u8,
    /// TTL or hop limit.
    pub ttl: u8,
    /// IPv4: the whole packet with its header, for a socket with IP_HDRINCL (TOS 0xc0). IPv6: the
    /// payload with its checksum; the socket sets the traffic class 0xc0 and the hop limit.
    pub bytes: Vec<u8>,
}

/// Which addresses to announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Announced {
    /// All addresses of the router, including those not in adverts.
    All,
    /// Those that a reload added to a MASTER.
    New,
    /// The source address of its adverts (unicast, after FAULT).
    Source,
}

/// A notification for scripts and FIFOs, in Keepalived's order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notify {
    pub subject: Subject,
    /// The instance, unless it is a group.
    pub router: Option<RouterId>,
    pub name: String,
    pub kind: NotifyKind,
    /// Effective priority of an instance, 0 for a group.
    pub priority: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Subject {
    Instance,
    Group,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NotifyKind {
    Master,
    Backup,
    Fault,
    /// The router has stopped.
    Stop,
    /// It is no longer configured (`notify_deleted`).
    Deleted,
    /// The router is no longer configured, without `notify_deleted`: reported as FAULT, but `notify_fault` does not
    /// run.
    Removed,
    /// The priority changed while MASTER (`notify_priority_changes`).
    MasterPriority(u8),
    /// The priority changed while not MASTER.
    BackupPriority(u8),
    /// A MASTER received a lower-priority advert.
    MasterRxLowerPri,
}

impl NotifyKind {
    /// The notification for a state; there is none for INIT.
    pub const fn of_state(state: State) -> Option<Self> {
        match state {
            State::Master => Some(Self::Master),
            State::Backup => Some(Self::Backup),
            State::Fault => Some(Self::Fault),
            State::Init => None,
        }
    }

    /// The name in notify scripts and FIFO lines.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Master => "MASTER",
            Self::Backup => "BACKUP",
            Self::Fault | Self::Removed => "FAULT",
            Self::Stop => "STOP",
            Self::Deleted => "DELETED",
            Self::MasterPriority(_) => "MASTER_PRIORITY",
            Self::BackupPriority(_) => "BACKUP_PRIORITY",
            Self::MasterRxLowerPri => "MASTER_RX_LOWER_PRI",
        }
    }
}
