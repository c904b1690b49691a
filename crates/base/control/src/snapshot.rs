//! The state of the failover role for clients.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
pub use vrrp::{LastError, MasterReason, State, Statistics};

use crate::drain::{Drain, DrainOutcome, Forwarding};
use crate::{Record, Timestamp};

/// The state of the failover role.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    /// [`crate::SCHEMA`] of the role that made it.
    pub schema: u32,
    /// When this snapshot was taken.
    pub time: Timestamp,
    pub node: Node,
    /// Virtual routers, in the order of the configuration.
    pub instances: Vec<Instance>,
    /// Addresses that all nodes have (`announce_instance`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub announcements: Vec<Announcement>,
    /// Sync groups.
    pub groups: Vec<Group>,
    /// Scripts, files, processes and other things that instances track.
    pub trackers: Vec<Tracker>,
    /// BFD sessions.
    #[serde(default)]
    pub sessions: Vec<Session>,
    /// Interfaces that the configuration names.
    pub interfaces: Vec<Interface>,
    /// Why this node is unfit: it then holds virtual IPs only if no other node does. Empty if it is fit.
    #[serde(default)]
    pub unfit: Vec<String>,
    /// Problems with the configuration or the system, in sentences.
    pub notices: Vec<String>,
    /// Unexpected events of the whole node in the last ten minutes, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mishaps: Vec<Record>,
}

impl Snapshot {
    /// Whether two routers are MASTER, or would become so, because they do not receive or accept
    /// each other's adverts.
    pub fn is_split(&self) -> bool {
        self.instances.iter().any(Instance::is_split)
    }

    /// Whether a tracked object is down and lowers the priority of an instance.
    pub fn lowers_a_priority(&self, tracker: &Tracker) -> bool {
        let mut terms = self.instances.iter().flat_map(|instance| &instance.priority.terms);
        let is_tracker = |term: &Term| term.kind == tracker.kind && term.name == tracker.name;
        tracker.state == "down"
            && terms.any(|term| term.weight.is_some() && !term.reverse && is_tracker(term))
    }
}

/// The role's process and its configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// `router_id`, or the host name.
    pub router_id: String,
    /// Version of Standfast.
    pub version: String,
    /// Process id of the role.
    pub pid: u32,
    /// When this process of the role started.
    pub started: Timestamp,
    /// Number of restarts after a crash.
    pub restarts: u32,
    /// The configuration file.
    pub config_file: String,
    /// Generation of the current configuration: 1 at the start, incremented by each accepted
    /// reload.
    pub config_generation: u64,
    /// When the current configuration was applied.
    pub config_time: Timestamp,
    /// Why the last reload was refused, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_refused: Option<String>,
}

/// A virtual router.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Instance {
    /// Its name in the configuration.
    pub name: String,
    /// Its sync group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The interface for VRRP; `None` for a unicast instance without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// 4 or 6: the IP version of its adverts.
    pub ip_version: u8,
    /// VRRP version, 2 or 3.
    pub version: u8,
    /// Virtual router id, 1..=255.
    pub vrid: u8,
    pub state: State,
    /// The state that it would have without its sync group.
    pub wanted: State,
    /// When the state last changed.
    pub since: Timestamp,
    /// The reason for the last change, in one sentence.
    pub cause: String,
    /// Its priority and how it is computed.
    pub priority: Priority,
    /// Why it is in FAULT; empty otherwise.
    pub faults: Vec<String>,
    /// What it waits for in INIT, or as BACKUP before it preempts.
    pub waiting_for: Vec<String>,
    /// The source address of its adverts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<IpAddr>,
    /// Own advertisement interval in seconds.
    pub advert_interval: f64,
    /// The master's interval in seconds, as learned (VRRPv3) or configured.
    pub master_interval: f64,
    /// Master-down time in seconds.
    pub master_down: f64,
    /// Seconds until the master counts as down (BACKUP only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_down_in: Option<f64>,
    /// How the death of the master would be noticed (BACKUP with a master only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover: Option<Takeover>,
    /// While MASTER: routers that watch this one by BFD, and take over soon after its death.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watched_by: Vec<IpAddr>,
    /// The current master, if it is another router.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master: Option<Peer>,
    /// Routers with this VRID whose adverts were received, and configured unicast peers.
    pub peers: Vec<Peer>,
    /// While MASTER: another router that is MASTER as well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_master: Option<SecondMaster>,
    /// Routers with this VRID whose adverts are currently rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected: Vec<Rejected>,
    /// While MASTER: routers whose adverts did not match, and that respond to ARP requests for its addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<Duplicate>,
    /// Firewall rules of this machine that drop its adverts, or those of the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub barriers: Vec<DroppingRule>,
    /// Whether it was handed over, and stays out of the election until it is reclaimed.
    pub handed_over: bool,
    /// Whether it has resigned and waits until a successor takes over.
    pub yielding: bool,
    /// After a planned move: the connections that this node still serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// How the last planned move ended for its connections; `None` during a drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_drain: Option<DrainOutcome>,
    /// While MASTER: the draining nodes to which it forwards packets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwarding: Vec<Forwarding>,
    /// Addresses, advertised and excluded.
    pub addresses: Vec<Item>,
    /// Virtual routes.
    pub routes: Vec<Item>,
    /// Virtual rules.
    pub rules: Vec<Item>,
    /// Counters since the role's first start, or since they were reset.
    pub counters: Statistics,
    /// Settings that the dump files print.
    pub settings: Settings,
    /// The last transitions and notable events, oldest first.
    pub history: Vec<Record>,
}

impl Instance {
    /// The other routers that are MASTER, or would become so, because adverts are not received or accepted.
    pub fn rivals(&self) -> impl Iterator<Item = IpAddr> {
        self.advertising_rivals().chain(self.silent_masters().map(|it| it.address))
    }

    fn advertising_rivals(&self) -> impl Iterator<Item = IpAddr> {
        let second = self.second_master.iter().map(|it| it.address);
        second.chain(self.rejected.iter().map(|it| it.address))
    }

    /// Routers that also hold its addresses, but send no adverts.
    pub fn silent_masters(&self) -> impl Iterator<Item = &Duplicate> {
        self.duplicates
            .iter()
            .filter(|it| self.advertising_rivals().all(|other| other != it.address))
    }

    /// Whether it has [rivals](Self::rivals).
    pub fn is_split(&self) -> bool {
        self.rivals().next().is_some()
    }

    /// The addresses that a MASTER lacks.
    pub fn missing_addresses(&self) -> impl Iterator<Item = &Item> {
        self.addresses.iter().filter(|it| self.state == State::Master && !it.set)
    }

    /// The routes and rules that a MASTER lacks.
    pub fn missing_routing(&self) -> impl Iterator<Item = &Item> {
        self.routes.iter().chain(&self.rules).filter(|it| self.state == State::Master && !it.set)
    }
}

/// How a BACKUP notices that its master is dead.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Takeover {
    /// The longest time from the master's death until this router takes over, in seconds.
    pub within: f64,
    /// Detection time of the BFD session with the master in seconds; without a session, only its adverts are monitored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bfd: Option<f64>,
    /// BFD reported a live master as down, and is ignored for this many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub distrusted: Option<f64>,
}

/// Another MASTER, which should yield to this router but does not.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SecondMaster {
    pub address: IpAddr,
    pub priority: u8,
    /// For how many seconds its adverts have been received.
    pub lasting: f64,
    /// What to check or do.
    pub hint: String,
}

/// A router whose adverts are rejected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rejected {
    pub address: IpAddr,
    /// The reason, as in the log.
    pub reason: String,
    /// What to check or do, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// For how many seconds its adverts have been rejected.
    pub lasting: f64,
    /// Seconds since the last one.
    pub heard_ago: f64,
}

/// Another router that holds a virtual IP, as its ARP replies show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duplicate {
    pub address: IpAddr,
    /// A virtual IP for which it sends ARP replies.
    pub holds: IpAddr,
    /// What was wrong with an advert that it sent earlier, as in the log.
    pub sign: String,
    /// What to check or do, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// When it was found.
    pub since: Timestamp,
}

/// A firewall rule that drops adverts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppingRule {
    /// What it drops and where, in one sentence.
    pub what: String,
    pub consequence: String,
    /// The command that lets adverts pass.
    pub command: String,
    /// When it was found.
    pub since: Timestamp,
}

/// The priority sum.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Priority {
    /// As configured, 1..=255.
    pub base: u8,
    /// The priority in use, 1..=255.
    pub effective: u8,
    /// The sum before it is limited to 1..=254.
    pub total: i64,
    /// The terms of the sum, including those that are currently 0.
    pub terms: Vec<Term>,
}

/// One tracked object in the priority sum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Term {
    /// `script`, `interface`, `file`, `process`, `bfd`, `source address`.
    pub kind: String,
    pub name: String,
    /// Up, down, unknown, or a number.
    pub state: String,
    /// The configured weight; `None` where a failure means FAULT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<i32>,
    /// Whether the weight is reversed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reverse: bool,
    /// Its current value in the sum.
    pub adds: i64,
}

/// Another router with the same VRID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    pub address: IpAddr,
    /// The priority in its last advert; `None` if none was received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Its interval in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<f64>,
    /// Seconds since its last advert; `None` if none was received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_ago: Option<f64>,
    /// Whether the configuration names it as a unicast peer.
    #[serde(default)]
    pub configured: bool,
}

/// Addresses that all nodes have at the same time, and whether the routers send clients to this one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Announcement {
    /// Its name in the configuration.
    pub name: String,
    pub state: AnnouncementState,
    /// When the state last changed.
    pub since: Timestamp,
    /// The reason for the last change, in one sentence.
    pub cause: String,
    /// The current failures.
    pub faults: Vec<String>,
    /// The tracked objects whose state is still unknown.
    pub waiting_for: Vec<String>,
    /// Whether it stays withdrawn until an operator allows it again.
    pub withdrawn_by_operator: bool,
    /// Why the announcement reaches no router, if that is the case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unheard: Option<String>,
    /// Its addresses; `set`: the routing daemon finds them.
    pub addresses: Vec<Item>,
    /// The last events, oldest first.
    pub history: Vec<Record>,
}

impl Announcement {
    /// Whether the announcement reaches the routers.
    pub fn reaches_routers(&self) -> bool {
        self.state == AnnouncementState::Announced && self.unheard.is_none()
    }

    /// The addresses that the routing daemon does not find, although it is announced.
    pub fn missing_addresses(&self) -> impl Iterator<Item = &Item> {
        self.addresses.iter().filter(|it| self.state == AnnouncementState::Announced && !it.set)
    }
}

/// Whether routers send clients to this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum AnnouncementState {
    #[default]
    Withdrawn,
    Announced,
    /// No longer announced, but this node still serves the remaining traffic.
    Draining,
}

impl AnnouncementState {
    /// The name for display: `ANNOUNCED`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Withdrawn => "WITHDRAWN",
            Self::Announced => "ANNOUNCED",
            Self::Draining => "DRAINING",
        }
    }
}

/// An address, route or rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Item {
    /// As in the configuration and Keepalived's dump files, without the trailing `set`.
    pub text: String,
    /// Whether we have added it to the kernel.
    pub set: bool,
    /// Whether it is left out of the adverts (`virtual_ipaddress_excluded`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub excluded: bool,
    /// How often it was restored after others removed it.
    pub repaired: u32,
}

impl Item {
    /// The bare address, without prefix length, interface and labels.
    pub fn address(&self) -> &str {
        self.text.split(['/', ' ']).next().unwrap_or_default()
    }
}

/// A sync group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    pub state: State,
    /// Its members' names.
    pub members: Vec<String>,
    pub members_fault: u32,
    pub members_init: u32,
    /// Objects tracked by the group.
    pub terms: Vec<Term>,
    /// Whether mail is sent for it.
    pub smtp_alert: bool,
}

/// A tracked object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tracker {
    /// `script`, `file`, `process`, `interface`, `bfd`.
    pub kind: String,
    pub name: String,
    /// Up, down, unknown, or a number.
    pub state: String,
    /// Details such as the last exit status, in one sentence.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The last line that a script printed when it last failed. Only for root: see [`crate::daemon::Status::withhold`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub output: String,
    /// When the state last changed.
    pub since: Timestamp,
    /// Details of its last failure, also after it has recovered.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
    /// It is a proxy that was stopped on purpose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// When it has changed in the last ten minutes, oldest first. Planned stops and their ends are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Timestamp>,
}

impl Tracker {
    /// [`Self::detail`], followed by [`Self::output`] if there is any.
    #[must_use]
    pub fn explanation(&self) -> String {
        match self.output.as_str() {
            "" => self.detail.clone(),
            output => format!("{}: {output}", self.detail),
        }
    }

    /// The noun for it in messages. For a proxy, that is the tracked part (`backend` for `backend shop`).
    #[must_use]
    pub fn noun(&self) -> &str {
        match self.name.split_once(' ') {
            Some((part, _)) if self.kind == "proxy" => part,
            _ => &self.kind,
        }
    }
}

/// A BFD session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    /// Its name in the configuration, if it is there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The neighbour's address.
    pub neighbor: IpAddr,
    /// Its interface, if it is bound to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// `AdminDown`, `Down`, `Init` or `Up`.
    pub state: String,
    /// When the state last changed.
    pub since: Timestamp,
    /// Why it last went down.
    pub diagnostic: String,
    /// The negotiated transmit interval in seconds; `None`: no packets are sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<f64>,
    /// The session goes down after this many seconds without a packet; `None` while no packets arrive from the
    /// neighbour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detection_time: Option<f64>,
    /// Packets sent.
    pub sent: u64,
    /// Packets received.
    pub received: u64,
    /// How often it went down.
    pub failures: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Interface {
    pub name: String,
    /// The kernel's index; `None` while it does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// Whether it is up and has a carrier.
    pub up: bool,
    /// MTU in bytes.
    pub mtu: u32,
    /// Hardware address.
    pub mac: String,
    /// First IPv4 address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv4: Option<IpAddr>,
    /// First IPv6 link-local address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<IpAddr>,
    /// Instances that depend on it.
    pub instances: Vec<String>,
}

/// Settings of an instance, for the dump files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// `nopreempt`.
    pub nopreempt: bool,
    /// `preempt_delay` in seconds.
    pub preempt_delay: f64,
    /// `accept`.
    pub accept: bool,
    /// `vrrp_strict` or `strict_mode`.
    pub strict: bool,
    /// `dont_track_primary`.
    pub dont_track_primary: bool,
    /// `skip_check_adv_addr`.
    pub skip_check_adv_addr: bool,
    /// `promote_secondaries`.
    pub promote_secondaries: bool,
    /// Name of the VMAC interface; empty without one.
    pub vmac_interface: String,
    /// `garp_master_delay` in seconds.
    pub garp_delay: f64,
    /// `garp_master_repeat`.
    pub garp_repeat: u32,
    /// `garp_master_refresh` in seconds, 0 for none.
    pub garp_refresh: f64,
    /// `garp_master_refresh_repeat`.
    pub garp_refresh_repeat: u32,
    /// `garp_lower_prio_delay` in seconds.
    pub garp_lower_prio_delay: f64,
    /// `garp_lower_prio_repeat`.
    pub garp_lower_prio_repeat: u32,
    /// `lower_prio_no_advert`.
    pub lower_prio_no_advert: bool,
    /// `higher_prio_send_advert`.
    pub higher_prio_send_advert: bool,
    /// `down_timer_adverts`.
    pub down_timer_adverts: u32,
    /// `smtp_alert`.
    pub smtp_alert: bool,
    /// `notify_deleted` is present.
    pub notify_deleted: bool,
    /// `notify_priority_changes`.
    pub notify_priority_changes: bool,
    /// Keepalived's `auth_type` number: 0 none, 1 PASS, 2 AH.
    pub auth_type: u8,
    /// Whether adverts carry the HMAC extension (`auth_hmac`).
    pub auth_hmac: bool,
    /// Multicast group, or `None` for unicast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multicast: Option<IpAddr>,
    /// `notify_*` commands: key in `keepalived.json` (`script_master`, …) and program.
    pub scripts: Vec<(String, String)>,
    /// Tracked interfaces other than its own.
    pub track_interfaces: Vec<String>,
    /// Scripts tracked.
    pub track_scripts: Vec<String>,
    /// Processes tracked.
    pub track_processes: Vec<String>,
}
