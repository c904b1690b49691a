//! The engine's events: typed records with their cause. Their texts are in `text.rs`.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{RouterId, TrackKind, TrackerState};
use crate::time::Now;

/// States of a virtual router (RFC 9568 §6.4; FAULT is for one that cannot work).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum State {
    /// Not started yet.
    #[default]
    Init,
    /// Another router has the addresses, or the election is still running.
    Backup,
    /// This router has the addresses.
    Master,
    /// The router cannot operate.
    Fault,
}

impl State {
    /// The name in logs and scripts.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Init => "INIT",
            Self::Backup => "BACKUP",
            Self::Master => "MASTER",
            Self::Fault => "FAULT",
        }
    }
}

impl std::fmt::Display for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.word())
    }
}

/// An event. `Display` gives the log line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    pub time: Now,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<RouterId>,
    /// Name of the router or group concerned; empty if there is none.
    pub name: String,
    pub kind: EventKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Normal operation.
    Info,
    /// The router works, but something needs attention.
    Warning,
    /// The router does not work.
    Error,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
pub enum EventKind {
    /// The state changed.
    Transition { from: State, to: State, cause: Cause },
    /// All members of a sync group change to this state.
    GroupTransition {
        to: State,
        /// The member that caused it; `None` if the group itself did.
        member: Option<String>,
    },
    /// The effective priority changed.
    PriorityChanged {
        from: u8,
        to: u8,
        /// The sum before it is limited to 1..=254.
        total: i64,
        /// The terms of the sum.
        terms: Vec<Term>,
    },
    /// The master-down timer expired.
    AdvertTimeout {
        /// The reason, as in the resulting transition.
        cause: Cause,
        /// Group members that are not ready for MASTER, so that this one waits.
        held_back_by: Vec<String>,
    },
    /// BACKUP: the method for detecting a master failure has changed.
    MasterWatched {
        master: IpAddr,
        /// By a BFD session; otherwise by missing adverts alone.
        by_bfd: bool,
        /// The maximum time from its failure until we take over.
        within: Duration,
    },
    /// BFD reported the loss of a master that was alive.
    FalseAlarm {
        master: IpAddr,
        /// How long BFD is now ignored.
        lasting: Duration,
    },
    /// BACKUP: the master resigns.
    MasterResigned {
        from: IpAddr,
        /// Time until we take over, unless another advert arrives.
        skew: Duration,
    },
    /// BACKUP: the master has a lower priority than ours; its adverts are ignored.
    DiscardingLower { from: IpAddr, theirs: u8, ours: u8 },
    /// MASTER: another router resigns.
    OtherResigned { from: IpAddr },
    /// MASTER: an advert that we must yield to.
    HigherPriority { from: IpAddr, theirs: u8, ours: u8 },
    /// MASTER: an advert from a router that must yield to us.
    LowerPriority {
        from: IpAddr,
        theirs: u8,
        ours: u8,
        /// Whether we responded with an advert.
        answered: bool,
    },
    /// Two routers are MASTER at once.
    SecondMaster {
        address: IpAddr,
        priority: u8,
        /// How its advert differs from ours.
        differs: Vec<Difference>,
        /// How long this has lasted.
        lasting: Duration,
    },
    /// Another router has the same priority, so the higher address wins.
    SamePriority { address: IpAddr, priority: u8 },
    /// An advert for this router was rejected. One event per reason and sender, until the sender is
    /// accepted again or five minutes have passed.
    Rejected { from: IpAddr, reason: Rejection },
    /// It became MASTER without ever receiving an advert.
    NobodyHeard {
        /// How long it waited.
        listened: Duration,
        /// Configured unicast peers; empty with multicast.
        peers: Vec<IpAddr>,
        interface: String,
    },
    /// The first advert from a router.
    PeerSeen { address: IpAddr, priority: u8 },
    /// BACKUP: another router is master now.
    MasterChanged {
        /// The previous master.
        from: Option<IpAddr>,
        /// The new master.
        to: IpAddr,
        priority: u8,
    },
    /// MASTER with `nopreempt`: our adverts were so late that another router must have taken over.
    LateMaster {
        /// Time since our last advert.
        silent: Duration,
        /// The time after which others take over.
        limit: Duration,
    },
    /// Another router is also configured as address owner.
    TwoOwners {
        address: IpAddr,
        /// We use priority 254 until it is gone.
        we_give_way: bool,
    },
    /// An advert with our source address and our priority: a loop, or two machines with one
    /// address.
    PossibleLoop { address: IpAddr },
    /// The address list of an accepted advert differs from ours.
    AddressListDiffers {
        from: IpAddr,
        /// Our addresses that it does not list.
        missing: Vec<IpAddr>,
        /// Listed addresses that are not ours.
        extra: Vec<IpAddr>,
    },
    /// v3: an accepted advert has a different interval.
    IntervalDiffers { from: IpAddr, theirs: Duration, ours: Duration },
    /// v3 BACKUP: the master's interval is used from now on.
    IntervalLearned { from: Duration, to: Duration },
    /// A unicast peer uses the checksum of Keepalived before 1.3.7; we use it for this peer too.
    OldChecksum { from: IpAddr },
    /// `auth_hmac`: the clock offset exceeds half of the window.
    ClockSkew { from: IpAddr, skew: Duration, window: Duration },
    /// A lower-priority advert was received; its sender is preempted after the delay.
    PreemptDelayStarted { from: IpAddr, delay: Duration },
    /// An equal or higher priority was received, so there is nothing to preempt.
    PreemptDelayStopped,
    /// The router resigned (sent priority 0), and waits for a successor's advert.
    Yielding {
        why: YieldReason,
        /// The maximum wait.
        longest: Duration,
    },
    /// A successor has advertised, or must have taken over.
    Yielded {
        /// The successor, if its advert was received.
        successor: Option<IpAddr>,
        /// How long this took.
        after: Duration,
    },
    /// A handover found no successor; this router stays MASTER.
    HandoverFailed {
        /// How long it waited.
        waited: Duration,
    },
    /// The router does not preempt (as with `nopreempt`) until the master fails or the handover is undone.
    HandedOver,
    /// The router took over from its successor after a BFD loss, and the successor has not returned.
    HandoverEnded {
        /// The previous master.
        successor: IpAddr,
    },
    /// The router rejoins the election.
    Reclaimed,
    /// State restored after a crash.
    Resumed { state: State },
    /// A reload added this router.
    Added,
    /// A reload changed this router.
    Changed {
        /// Its previous name, if it was renamed.
        old_name: Option<String>,
    },
    /// A reload removed this router.
    Removed,
    /// All AH sequence numbers are used; another router must take over.
    SequenceExhausted,
    /// An advert for an unknown virtual router id.
    UnknownVrid { from: IpAddr, vrid: u8 },
}

/// Why a router resigned but keeps its addresses for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum YieldReason {
    Stop,
    Handover,
}

/// Why a state changed. It is saved with the router.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "because")]
pub enum Cause {
    /// The router has started.
    Started,
    /// The router owns the addresses.
    Owner,
    /// No advert was accepted within the master-down time.
    MasterDown {
        /// The last master and its priority, if any.
        last: Option<(IpAddr, u8)>,
        /// Time since the last advert.
        silent: Duration,
    },
    /// BFD lost the master, and it did not respond to probes.
    PathLost {
        /// The last master.
        master: IpAddr,
        priority: u8,
        /// How long no BFD packet was received.
        detection: Duration,
        /// Time since the last advert.
        silent: Duration,
    },
    /// Adverts were received, but all were rejected.
    MasterRejected {
        from: IpAddr,
        /// Why the last one was rejected.
        reason: Rejection,
        /// Time since the last accepted advert.
        silent: Duration,
    },
    /// The master resigned (priority 0) and no other router took over.
    MasterResigned {
        /// The former master.
        from: IpAddr,
    },
    /// The master has a lower priority than ours.
    Preempted {
        /// The former master.
        from: IpAddr,
        theirs: u8,
        ours: u8,
        /// If we were handed over: the priority that the master had before its checks failed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fell_from: Option<u8>,
    },
    /// An advert with a higher priority was received.
    HigherPriority { from: IpAddr, theirs: u8, ours: u8 },
    /// An advert with an equal priority was received from a higher address.
    HigherAddress { from: IpAddr, priority: u8 },
    /// Another address owner advertises.
    TwoOwners { from: IpAddr },
    /// The router cannot operate.
    Fault { reasons: Vec<FaultReason> },
    /// The last fault was cleared.
    FaultCleared,
    /// A sync group follows this member.
    Group { group: String, member: String },
    /// With `nopreempt`: our adverts were this late.
    LateMaster {
        /// Time since our last advert.
        silent: Duration,
    },
    /// Handed over to another node.
    Handover {
        /// The successor, if its advert was received.
        successor: Option<IpAddr>,
    },
    /// The router rejoins the election after a handover.
    Reclaimed,
    /// A planned stop.
    Stopped,
    /// An unplanned stop.
    Released,
    /// No longer configured.
    Removed,
    /// All AH sequence numbers are used.
    SequenceExhausted,
    /// It was in this state before a crash.
    Resumed,
}

impl Cause {
    /// Whether the previous master is alive, and so keeps the addresses for a moment after this takeover.
    pub(crate) const fn previous_master_is_alive(&self) -> bool {
        matches!(
            self,
            Self::MasterResigned { .. }
                | Self::Preempted { .. }
                | Self::Reclaimed
                | Self::Group { .. }
        )
    }
}

/// Why a router is in FAULT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "fault")]
pub enum FaultReason {
    /// A tracked object is down (or, with `reverse`, up; or has a value that means failure).
    Tracker {
        kind: TrackKind,
        name: String,
        state: TrackerState,
        /// The sync group that tracks it, if not the router itself.
        group: Option<String>,
    },
    /// There is no source address for adverts.
    NoSourceAddress {
        /// [`Input::Obstacle`](crate::Input::Obstacle).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        obstacle: Option<String>,
    },
    /// Unicast without a peer.
    NoPeers,
    /// Another router uses the same VRID on the same interface.
    DuplicateVrid { other: String },
    /// An error in the configuration.
    Configuration { text: String },
    /// Another member of the sync group is in FAULT.
    GroupMember { group: String, member: String },
}

/// Why an advert was rejected, in the order of the checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "rejected")]
pub enum Rejection {
    /// Protocol 51, but AH is not configured.
    UnexpectedAh,
    /// Protocol 112, but AH is configured.
    MissingAh,
    /// Shorter or longer than its header states.
    Length {
        /// Received length in bytes.
        got: usize,
        /// Expected length in bytes.
        expected: usize,
    },
    /// TTL or hop limit outside the limits.
    Ttl { got: u8, min: u8, max: u8 },
    /// A different version.
    Version { got: u8, expected: u8 },
    /// `auth_hmac`: no trailer.
    HmacMissing,
    /// `auth_hmac`: an invalid trailer.
    HmacMalformed,
    /// `auth_hmac`: an unknown key id.
    HmacUnknownKey { id: u8 },
    /// `auth_hmac`: an invalid MAC (another secret, or forged).
    HmacInvalid,
    /// `auth_hmac`: the timestamp is outside the window.
    HmacStale { off: Duration, window: Duration },
    /// `auth_hmac`: the timestamp is not greater than the sender's last.
    HmacReplay,
    /// v2: an invalid authentication type.
    AuthTypeInvalid { got: u8 },
    /// v2: a different authentication type.
    AuthTypeMismatch { got: u8, expected: u8 },
    /// v2: a wrong password.
    Password,
    /// AH: an invalid header.
    AhMalformed,
    /// AH: an invalid value (another password, or modified in transit).
    AhInvalid,
    /// AH: a sequence number that is not greater than the last.
    AhReplay { got: u32, last: u32 },
    /// v2: a different interval.
    Interval {
        /// In seconds.
        got: u8,
        /// In seconds.
        expected: u8,
    },
    /// Not an advertisement.
    Type { got: u8 },
    /// Wrong checksum.
    Checksum {
        /// The format in which it would be valid.
        matches: Option<ChecksumKind>,
    },
    /// A multicast advert for a unicast router.
    MulticastUnexpected,
    /// A unicast advert for a multicast router.
    UnicastUnexpected,
    /// `check_unicast_src`: not from a configured peer.
    UnknownPeer,
    /// The source is not a valid router address.
    Source,
    /// It lists none of our addresses: another group on the link has our VRID.
    OtherGroup,
}

/// Checksum formats of v3 over IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChecksumKind {
    /// With a pseudo-header: RFC 5798 as Keepalived reads it.
    PseudoHeader,
    /// Over the message alone: RFC 9568 §5.2.8, and VRRPv2.
    MessageOnly,
    /// With the multicast group in the pseudo-header of a unicast advert: Keepalived before 1.3.7.
    OldUnicast,
}

/// How an advert differs from ours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "differs")]
pub enum Difference {
    Interval {
        theirs: Duration,
        ours: Duration,
    },
    Addresses {
        /// Our addresses that it does not list.
        missing: Vec<IpAddr>,
        /// Listed addresses that are not ours.
        extra: Vec<IpAddr>,
    },
    /// No difference: one of the routers should yield, so adverts are lost in one direction.
    Nothing,
}

/// One term of the priority sum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub kind: TrackKind,
    pub name: String,
    pub state: TrackerState,
    /// The configured weight; `None` where a failure means FAULT.
    pub weight: Option<i32>,
    pub reverse: bool,
    /// Its current contribution to the priority.
    pub adds: i64,
}
