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
    /// Another router has the addresses, or it waits to find out.
    Backup,
    /// This router has the addresses.
    Master,
    /// It cannot work.
    Fault,
}

impl State {
    /// The word in logs and scripts.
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
    /// When.
    pub time: Now,
    /// The router concerned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<RouterId>,
    /// Name of the router or group concerned; empty if there is none.
    pub name: String,
    /// What happened.
    pub kind: EventKind,
}

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Normal operation.
    Info,
    /// It works, but not as it should.
    Warning,
    /// It does not work.
    Error,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
pub enum EventKind {
    /// The state changed.
    Transition {
        /// Before.
        from: State,
        /// After.
        to: State,
        /// Why.
        cause: Cause,
    },
    /// All members of a sync group change to this state.
    GroupTransition {
        /// After.
        to: State,
        /// The member that caused it; `None` if the group itself did.
        member: Option<String>,
    },
    /// The effective priority changed.
    PriorityChanged {
        /// Before.
        from: u8,
        /// After.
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
    /// BACKUP: the way in which a loss of the master is noticed has changed.
    MasterWatched {
        /// The master.
        master: IpAddr,
        /// By a BFD session; otherwise by missing adverts alone.
        by_bfd: bool,
        /// The longest time from its death until we take over.
        within: Duration,
    },
    /// BFD lost a master that was still there.
    FalseAlarm {
        /// The master.
        master: IpAddr,
        /// How long adverts alone count now.
        lasting: Duration,
    },
    /// BACKUP: the master resigns.
    MasterResigned {
        /// Who.
        from: IpAddr,
        /// Time until we take over, unless another advert arrives.
        skew: Duration,
    },
    /// BACKUP: the master has a lower priority than ours; its adverts are ignored.
    DiscardingLower {
        /// Who.
        from: IpAddr,
        /// Its priority.
        theirs: u8,
        /// Ours.
        ours: u8,
    },
    /// MASTER: another router resigns.
    OtherResigned {
        /// Who.
        from: IpAddr,
    },
    /// MASTER: an advert that we must yield to.
    HigherPriority {
        /// Who.
        from: IpAddr,
        /// Its priority.
        theirs: u8,
        /// Our effective priority.
        ours: u8,
    },
    /// MASTER: an advert that must yield to us.
    LowerPriority {
        /// Who.
        from: IpAddr,
        /// Its priority.
        theirs: u8,
        /// Our effective priority.
        ours: u8,
        /// Whether we answered with an advert.
        answered: bool,
    },
    /// Two routers are MASTER at once.
    SecondMaster {
        /// The other.
        address: IpAddr,
        /// Its priority.
        priority: u8,
        /// How its advert differs from ours.
        differs: Vec<Difference>,
        /// How long this has lasted.
        lasting: Duration,
    },
    /// Another router has the same priority: their addresses decide, whatever was wanted.
    SamePriority {
        /// The other.
        address: IpAddr,
        /// The priority of both.
        priority: u8,
    },
    /// An advert for this router was rejected. One event per reason and sender, until the sender is
    /// accepted again or five minutes have passed.
    Rejected {
        /// Who.
        from: IpAddr,
        /// Why.
        reason: Rejection,
    },
    /// It became MASTER without ever receiving an advert.
    NobodyHeard {
        /// How long it waited.
        listened: Duration,
        /// Configured unicast peers; empty with multicast.
        peers: Vec<IpAddr>,
        /// Its interface.
        interface: String,
    },
    /// The first advert from a router.
    PeerSeen {
        /// Who.
        address: IpAddr,
        /// Its priority.
        priority: u8,
    },
    /// BACKUP: another router is master now.
    MasterChanged {
        /// The master before.
        from: Option<IpAddr>,
        /// The master now.
        to: IpAddr,
        /// Its priority.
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
        /// The other.
        address: IpAddr,
        /// We use priority 254 until it is gone.
        we_give_way: bool,
    },
    /// An advert with our source address and our priority: a loop, or two machines with one
    /// address.
    PossibleLoop {
        /// The address.
        address: IpAddr,
    },
    /// The address list of an accepted advert differs from ours.
    AddressListDiffers {
        /// Who.
        from: IpAddr,
        /// Our addresses that it does not list.
        missing: Vec<IpAddr>,
        /// Listed addresses that are not ours.
        extra: Vec<IpAddr>,
    },
    /// v3: an accepted advert has a different interval.
    IntervalDiffers {
        /// Who.
        from: IpAddr,
        /// Its interval.
        theirs: Duration,
        /// Ours.
        ours: Duration,
    },
    /// v3 BACKUP: the master's interval is used from now on.
    IntervalLearned {
        /// Before.
        from: Duration,
        /// After.
        to: Duration,
    },
    /// A unicast peer uses the checksum of Keepalived before 1.3.7; we use it for this peer too.
    OldChecksum {
        /// Who.
        from: IpAddr,
    },
    /// `auth_hmac`: the clock offset exceeds half of the window.
    ClockSkew {
        /// Who.
        from: IpAddr,
        /// By how much.
        skew: Duration,
        /// The window.
        window: Duration,
    },
    /// A lower-priority master was heard; it is preempted after the delay.
    PreemptDelayStarted {
        /// Who.
        from: IpAddr,
        /// The delay.
        delay: Duration,
    },
    /// An equal or higher priority was heard, so there is nothing to preempt.
    PreemptDelayStopped,
    /// It resigned (sent priority 0), and waits until a successor is heard.
    Yielding {
        /// Why.
        why: YieldReason,
        /// The maximum wait.
        longest: Duration,
    },
    /// A successor was heard, or must have taken over.
    Yielded {
        /// The successor, if one was heard.
        successor: Option<IpAddr>,
        /// How long this took.
        after: Duration,
    },
    /// A handover found no successor; this router stays MASTER.
    HandoverFailed {
        /// How long it waited.
        waited: Duration,
    },
    /// The router does not preempt (as with `nopreempt`) until the master fails or it is told to
    /// reclaim.
    HandedOver,
    /// The router took over from its successor because of BFD, and that has not come back.
    HandoverEnded {
        /// Who was MASTER before.
        successor: IpAddr,
    },
    /// It takes part in elections again.
    Reclaimed,
    /// State restored after a crash.
    Resumed {
        /// The state.
        state: State,
    },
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
    UnknownVrid {
        /// Who.
        from: IpAddr,
        /// The id.
        vrid: u8,
    },
}

/// Why a router resigned but keeps its addresses for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum YieldReason {
    /// A planned stop.
    Stop,
    /// A handover.
    Handover,
}

/// Why a state changed. It is saved with the router.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "because")]
pub enum Cause {
    /// It starts.
    Started,
    /// It owns the addresses.
    Owner,
    /// No advert was accepted within the master-down time.
    MasterDown {
        /// The last master and its priority, if any.
        last: Option<(IpAddr, u8)>,
        /// Time since the last advert.
        silent: Duration,
    },
    /// BFD lost the master, and it did not answer.
    PathLost {
        /// The last master.
        master: IpAddr,
        /// Its priority.
        priority: u8,
        /// How long BFD heard nothing.
        detection: Duration,
        /// Time since the last advert.
        silent: Duration,
    },
    /// Adverts were received, but all were rejected.
    MasterRejected {
        /// Whose.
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
        /// Its priority.
        theirs: u8,
        /// Ours.
        ours: u8,
        /// If we were handed over: the priority that the master had before its checks failed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fell_from: Option<u8>,
    },
    /// A higher priority was heard.
    HigherPriority {
        /// Whose.
        from: IpAddr,
        /// Its priority.
        theirs: u8,
        /// Ours.
        ours: u8,
    },
    /// An equal priority was heard from a higher address.
    HigherAddress {
        /// Whose.
        from: IpAddr,
        /// The priority of both.
        priority: u8,
    },
    /// Another address owner was heard.
    TwoOwners {
        /// Who.
        from: IpAddr,
    },
    /// It cannot work.
    Fault {
        /// Why.
        reasons: Vec<FaultReason>,
    },
    /// The last fault was cleared.
    FaultCleared,
    /// A sync group follows this member.
    Group {
        /// The group.
        group: String,
        /// The member.
        member: String,
    },
    /// With `nopreempt`: our adverts were this late.
    LateMaster {
        /// Time since our last advert.
        silent: Duration,
    },
    /// Handed over to another node.
    Handover {
        /// The successor, if one was heard.
        successor: Option<IpAddr>,
    },
    /// It takes part in elections again after a handover.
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
    /// Whether who becomes MASTER for this reason takes over from a node that works, and has the addresses for
    /// a moment yet.
    pub(crate) const fn names_a_living_master(&self) -> bool {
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
        /// What.
        kind: TrackKind,
        /// Its name.
        name: String,
        /// Its state.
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
    DuplicateVrid {
        /// The other.
        other: String,
    },
    /// An error in the configuration.
    Configuration {
        /// Why.
        text: String,
    },
    /// Another member of the sync group is in FAULT.
    GroupMember {
        /// The group.
        group: String,
        /// The member.
        member: String,
    },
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
        /// Bytes there are.
        got: usize,
        /// Expected length in bytes.
        expected: usize,
    },
    /// TTL or hop limit outside the limits.
    Ttl {
        /// It is.
        got: u8,
        /// At least.
        min: u8,
        /// At most.
        max: u8,
    },
    /// A different version.
    Version {
        /// It is.
        got: u8,
        /// Ours.
        expected: u8,
    },
    /// `auth_hmac`: no trailer.
    HmacMissing,
    /// `auth_hmac`: an invalid trailer.
    HmacMalformed,
    /// `auth_hmac`: an unknown key id.
    HmacUnknownKey {
        /// The id.
        id: u8,
    },
    /// `auth_hmac`: an invalid MAC (another secret, or forged).
    HmacInvalid,
    /// `auth_hmac`: the timestamp is outside the window.
    HmacStale {
        /// How far.
        off: Duration,
        /// The window.
        window: Duration,
    },
    /// `auth_hmac`: the timestamp is not greater than the sender's last.
    HmacReplay,
    /// v2: an invalid authentication type.
    AuthTypeInvalid {
        /// The type.
        got: u8,
    },
    /// v2: a different authentication type.
    AuthTypeMismatch {
        /// The type.
        got: u8,
        /// Ours.
        expected: u8,
    },
    /// v2: a wrong password.
    Password,
    /// AH: an invalid header.
    AhMalformed,
    /// AH: an invalid value (another password, or modified in transit).
    AhInvalid,
    /// AH: a sequence number that is not greater than the last.
    AhReplay {
        /// It is.
        got: u32,
        /// The last.
        last: u32,
    },
    /// v2: a different interval.
    Interval {
        /// The received one, in seconds.
        got: u8,
        /// Ours, in seconds.
        expected: u8,
    },
    /// Not an advertisement.
    Type {
        /// The type.
        got: u8,
    },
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
    /// The interval.
    Interval {
        /// Theirs.
        theirs: Duration,
        /// Ours.
        ours: Duration,
    },
    /// The address list.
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
    /// What is tracked.
    pub kind: TrackKind,
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: TrackerState,
    /// The configured weight; `None` where a failure means FAULT.
    pub weight: Option<i32>,
    /// Whether the weight is reversed.
    pub reverse: bool,
    /// Its current value.
    pub adds: i64,
}
