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
    /// Starts the routers. Report known [`Input::Tracker`] states before. In an engine that runs, as a
    /// resumed one does, only the wait of routers that have resigned begins anew.
    Start,
    /// A packet of IP protocol 112 or 51. Process waiting packets before
    /// [`Engine::handle_timeout`](crate::Engine::handle_timeout), so that after a suspend the node
    /// does not take over from a master whose adverts are still queued.
    Packet {
        /// The interface it arrived on.
        interface: InterfaceId,
        /// The packet.
        datagram: Datagram<'a>,
    },
    /// State of a tracked object. May be reported before a configuration tracks it.
    Tracker {
        /// Which.
        id: TrackerId,
        /// Its state.
        state: TrackerState,
    },
    /// The source address for a router's adverts changed.
    SourceAddress {
        /// Whose.
        router: RouterId,
        /// The address, if any.
        address: Option<IpAddr>,
    },
    /// The machine keeps a router from taking part. It has no source address until the next
    /// [`Input::SourceAddress`], whatever a reload says.
    Obstacle {
        /// Which.
        router: RouterId,
        /// Why: the reason that its FAULT shows.
        text: String,
    },
    /// Tracked objects and source addresses that have changed in the same moment. Routers are judged once, by all of
    /// them: one after the other they could lead through a state that was never true.
    Changes(Changes),
    /// What became of a path that [`Output::Watch`] named. All routers with this path are concerned.
    Path {
        /// Which.
        path: MasterPath,
        /// What is known of it.
        state: PathState,
    },
    /// A new configuration. Routers are matched by VRID, family, interface and (unicast) source.
    Reload(Box<Config>),
    /// A planned stop of all routers: masters hand over, [`Output::Stopped`] is the last output.
    Stop,
    /// Hands this router (with its sync group) over to another node; afterwards it preempts
    /// only a master whose checks fail.
    Handover {
        /// Which.
        router: RouterId,
    },
    /// Takes part in elections again after a handover.
    Reclaim {
        /// The router (with its sync group).
        router: RouterId,
    },
    /// A BACKUP has begun to watch this MASTER.
    Followed {
        /// The router (with its sync group).
        router: RouterId,
    },
    /// A neighbour that may watch this MASTER has lost it, and is heard again.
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
    /// Each as by [`Input::Tracker`].
    pub trackers: BTreeMap<TrackerId, TrackerState>,
    /// Each as by [`Input::SourceAddress`] or [`Input::Obstacle`].
    pub sources: BTreeMap<RouterId, Source>,
}

/// The source address of a router, if any, or the obstacle that keeps it from taking part.
pub type Source = Result<Option<IpAddr>, String>;

/// The path from a BACKUP to its master, by the addresses of their adverts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MasterPath {
    /// The interface.
    pub interface: InterfaceId,
    /// Our address.
    pub source: IpAddr,
    /// The master's address.
    pub master: IpAddr,
}

/// What is known of a [`MasterPath`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathState {
    /// A BFD session is up: a loss is told after this time of silence.
    Watched {
        /// Its detection time (RFC 5880 §6.8.4).
        detection: Duration,
    },
    /// The session is up no more, and not because of silence.
    Unwatched,
    /// Nothing was heard for the detection time.
    Lost,
    /// The session is not up, but the master has just spoken in it.
    Heard,
}

/// A received packet.
#[derive(Clone, Copy, Debug)]
pub enum Datagram<'a> {
    /// A whole IPv4 packet, header included, as a raw socket delivers it.
    V4 {
        /// Its bytes.
        bytes: &'a [u8],
    },
    /// The payload of an IPv6 packet of protocol 112.
    V6 {
        /// Its source.
        src: Ipv6Addr,
        /// Its destination.
        dst: Ipv6Addr,
        /// Its hop limit.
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
    Hold {
        /// Whose.
        router: RouterId,
    },
    /// Remove the router's addresses, routes and rules.
    Withdraw {
        /// Whose.
        router: RouterId,
    },
    /// Announce addresses by gratuitous ARP or unsolicited neighbour advertisement.
    Announce {
        /// Whose.
        router: RouterId,
        /// Which addresses.
        what: Announced,
        /// How many rounds.
        repeat: u32,
    },
    /// Watch this path to the router's master by BFD, instead of any other; `None`: none. Answer with
    /// [`Input::Path`], at once if its session is up already.
    Watch {
        /// Whose.
        router: RouterId,
        /// The path.
        path: Option<MasterPath>,
    },
    /// Tell scripts, FIFOs and mail.
    Notify(Notify),
    /// Tell people.
    Event(Event),
    /// The router is no longer configured; this is the last output about it.
    Removed {
        /// Which.
        router: RouterId,
    },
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
    /// IP version.
    pub family: Family,
    /// Source address.
    pub src: IpAddr,
    /// Destination address: the multicast group or a unicast peer.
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
    /// Instance or group.
    pub subject: Subject,
    /// The instance, unless it is a group.
    pub router: Option<RouterId>,
    /// Its name.
    pub name: String,
    /// What it became.
    pub kind: NotifyKind,
    /// Effective priority of an instance, 0 for a group.
    pub priority: u8,
}

/// The subject of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// A virtual router.
    Instance,
    /// A sync group.
    Group,
}

/// What is notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NotifyKind {
    /// It is MASTER.
    Master,
    /// It is BACKUP.
    Backup,
    /// It is in FAULT.
    Fault,
    /// It ends.
    Stop,
    /// It is no longer configured (`notify_deleted`).
    Deleted,
    /// It is no longer configured, without `notify_deleted`: told as a FAULT, but no case for `notify_fault`.
    Removed,
    /// The priority changed while MASTER (`notify_priority_changes`).
    MasterPriority(u8),
    /// The priority changed while not MASTER.
    BackupPriority(u8),
    /// A MASTER heard a lower-priority advert.
    MasterRxLowerPri,
}

impl NotifyKind {
    /// That of a state; there is none for INIT.
    pub const fn of_state(state: State) -> Option<Self> {
        match state {
            State::Master => Some(Self::Master),
            State::Backup => Some(Self::Backup),
            State::Fault => Some(Self::Fault),
            State::Init => None,
        }
    }

    /// The word in notify scripts and FIFO lines.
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
