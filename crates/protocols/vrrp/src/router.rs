//! The state of a virtual router, and the times computed from it.

use std::net::IpAddr;
use std::time::Duration;

use crate::auth::Keys;
use crate::config::{Auth, Family, RouterConfig, RouterId, Transport, Version};
use crate::event::{Cause, Difference, FaultReason, State, Term, YieldReason};
use crate::handover::BestPriorities;
use crate::path::{LostMaster, Watch};
use crate::peers::{Peers, RejectedSender};
use crate::save::RouterKey;
use crate::snapshot::TransitionRecord;
use crate::stats::Statistics;
use crate::time::Time;
use crate::timers::Timers;

/// Added to the maximum skew time while a router waits for its successor: for transmission and
/// scheduling.
pub(crate) const YIELD_MARGIN: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) id: RouterId,
    /// Normalised: see [`normalise`].
    pub(crate) config: RouterConfig,
    /// Index of its sync group.
    pub(crate) group: Option<usize>,
    pub(crate) state: State,
    /// BACKUP whose master-down timer expired while its group is not ready.
    pub(crate) wants_master: bool,
    /// It was reported that the group is not ready.
    pub(crate) reported_held_back: bool,
    /// Resigned and waiting for the successor. The state is still MASTER.
    pub(crate) yielding: Option<Yielding>,
    pub(crate) handed_over: bool,
    /// While it is handed over, from the first advert on.
    pub(crate) best: Option<BestPriorities>,
    /// Stopped: no further events.
    pub(crate) stopped: bool,
    pub(crate) timers: Timers,
    pub(crate) source: Option<IpAddr>,
    /// Why it has no source, if the reason is not a missing address.
    pub(crate) obstacle: Option<String>,
    pub(crate) effective: u8,
    /// The node is unfit, as of the last assessment.
    pub(crate) is_unfit: bool,
    /// The priority that it would have if the node were fit, as an offer states it.
    pub(crate) rank: u8,
    /// The rank that its unfit master has just stated.
    pub(crate) offered_rank: Option<u8>,
    /// While unfit and MASTER: when it offers its addresses next.
    pub(crate) offer_at: Time,
    /// When its priority last dropped while it was MASTER.
    pub(crate) dropped_at: Option<Time>,
    pub(crate) total: i64,
    pub(crate) terms: Vec<Term>,
    pub(crate) faults: Vec<FaultReason>,
    pub(crate) waiting_for: Vec<String>,
    /// It has waited in INIT since its last other state.
    pub(crate) waited: bool,
    /// Another router of this engine with the same VRID on the same interface.
    pub(crate) duplicate_of: Option<String>,
    /// The last master seen while BACKUP: address and priority.
    pub(crate) master: Option<(IpAddr, u8)>,
    /// The master's interval (v3: learned), or ours.
    pub(crate) master_interval: Duration,
    /// When the last advert was accepted, or BACKUP started.
    pub(crate) silent_since: Time,
    /// The reason for taking over when the master-down timer expires, if not missing adverts.
    pub(crate) pending: Option<Cause>,
    pub(crate) preempt_at: Option<Time>,
    /// BFD monitoring of the path to the master.
    pub(crate) watch: Watch,
    /// While MASTER: the previous master, if BFD lost it. Separate from the cause, which differs for a member that
    /// follows its group.
    pub(crate) lost_by_bfd: Option<LostMaster>,
    /// The lower-priority master whose adverts we ignore; reported once.
    pub(crate) discarding: Option<IpAddr>,
    /// For an owner: after this time, another owner's advert makes it use priority 254.
    pub(crate) rival_owner: Option<Time>,
    /// An owner that yields to another owner.
    pub(crate) acting_254: bool,
    pub(crate) rival: Option<Rival>,
    /// How many other masters it rejected when its last advert was due.
    pub(crate) rejected_rivals: usize,
    /// A router with our priority; reported once.
    pub(crate) equal: Option<IpAddr>,
    /// Another master that this router must yield to, after its group has decided.
    pub(crate) contest: Option<Contest>,
    pub(crate) last_advert: Option<Time>,
    /// The priorities in its last two adverts, which a loop in the network may still bring back.
    pub(crate) last_priorities: [Option<u8>; 2],
    pub(crate) started_at: Time,
    pub(crate) has_received_advert: bool,
    pub(crate) reported_no_adverts: bool,
    pub(crate) peers: Peers,
    /// Last AH sequence number sent or accepted: shared by all routers of a VRID.
    pub(crate) ah_sequence: u32,
    /// It was restored from an earlier process, and other routers have continued since.
    pub(crate) ah_stale: bool,
    /// Its sender; `None` if we sent it.
    pub(crate) ah_from: Option<IpAddr>,
    pub(crate) ip_id: u16,
    pub(crate) hmac_sent: u64,
    pub(crate) last_transition: Option<TransitionRecord>,
    pub(crate) stats: Statistics,
    pub(crate) keys: Keys,
    /// Our advert, cached except for the parts that change.
    pub(crate) template: Option<wire::vrrp::Repr>,
}

/// A router that resigned and waits for its successor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Yielding {
    pub(crate) why: YieldReason,
    pub(crate) since: Time,
    /// Its addresses are withdrawn already.
    pub(crate) has_withdrawn: bool,
}

/// A second master that must yield to us.
#[derive(Clone, Debug)]
pub(crate) struct Rival {
    pub(crate) address: IpAddr,
    pub(crate) priority: u8,
    /// How its advert differs from ours.
    pub(crate) differs: Vec<Difference>,
    pub(crate) first: Time,
    pub(crate) last: Time,
    pub(crate) reported_at: Option<Time>,
}

/// State while the group decides whether to yield to another master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contest {
    /// After this time, the other master's next advert decides.
    pub(crate) turn: Time,
    pub(crate) last: Time,
}

impl Router {
    pub(crate) fn new(id: RouterId, config: RouterConfig, now: Time) -> Self {
        let config = normalise(config);
        let mut router = Self {
            id,
            group: None,
            state: State::Init,
            wants_master: false,
            reported_held_back: false,
            yielding: None,
            handed_over: false,
            best: None,
            stopped: false,
            timers: Timers::default(),
            source: config.source,
            obstacle: None,
            effective: config.priority.get(),
            is_unfit: false,
            rank: config.priority.get(),
            offered_rank: None,
            offer_at: now,
            dropped_at: None,
            total: i64::from(config.priority.get()),
            terms: Vec::new(),
            faults: Vec::new(),
            waiting_for: Vec::new(),
            waited: false,
            duplicate_of: None,
            master: None,
            master_interval: config.advert_interval,
            silent_since: now,
            pending: None,
            preempt_at: None,
            watch: Watch::default(),
            lost_by_bfd: None,
            discarding: None,
            rival_owner: None,
            acting_254: false,
            rival: None,
            rejected_rivals: 0,
            equal: None,
            contest: None,
            last_advert: None,
            last_priorities: [None; 2],
            started_at: now,
            has_received_advert: false,
            reported_no_adverts: false,
            peers: Peers::new(&config.transport),
            ah_sequence: 0,
            ah_stale: false,
            ah_from: None,
            ip_id: 0,
            hmac_sent: 0,
            last_transition: None,
            stats: Statistics::default(),
            keys: Keys::default(),
            template: None,
            config,
        };
        router.prepare();
        router
    }

    /// Applies a new configuration to the same router. Learned data is kept.
    pub(crate) fn reconfigure(&mut self, config: RouterConfig) {
        if let Some(best) = &mut self.best
            && (self.config.priority, &self.config.tracks) != (config.priority, &config.tracks)
        {
            // A priority change by reload is not a failure. The next advert sets the value again.
            best.ours = 0;
        }
        self.config = normalise(config);
        self.source = self.config.source.or(self.source).filter(|_| self.obstacle.is_none());
        self.peers.configure(&self.config.transport);
        if self.config.version == Version::V2 || self.master.is_none() {
            self.master_interval = self.config.advert_interval;
        }
        if self.config.priority.get() != 255 {
            self.acting_254 = false;
        }
        self.prepare();
    }

    /// Prepares the constant parts of adverts.
    fn prepare(&mut self) {
        self.keys = Keys::new(&self.config.auth);
        self.template = crate::advert::template(self);
    }

    /// Its identifier across reloads. Its source may have been set or changed since it was configured.
    pub(crate) fn key(&self) -> RouterKey {
        let mut key = RouterKey::of(&self.config);
        if self.config.transport.is_unicast() {
            key.unicast_source = self.source.or(key.unicast_source);
        }
        key
    }

    /// Whether it must have its addresses.
    pub(crate) fn holds(&self) -> bool {
        self.state == State::Master && !self.yielding.is_some_and(|it| it.has_withdrawn)
    }

    /// Whether it is the address owner and has priority 255.
    pub(crate) fn is_owner(&self) -> bool {
        self.effective == 255
    }

    /// Whether it preempts a lower priority.
    pub(crate) fn preempts(&self) -> bool {
        self.config.preempt && !self.handed_over && !self.is_unfit
    }

    /// Why it takes over from the sender of this advert, if it does. Notes the priorities after a handover.
    pub(crate) fn preemption(&mut self, from: IpAddr, theirs: u8) -> Option<Cause> {
        let ours = self.effective;
        // The replacement of a failed master is compared with that master: it may have failed too.
        let has_failed = self.discarding.is_some() || self.preempt_at.is_some();
        let before = self.best.filter(|best| best.master == from || has_failed);
        self.best = self.handed_over.then(|| BestPriorities::after(before, from, theirs, ours));
        let preempts = theirs < ours
            && self.config.preempt
            // After a reload: the first result may be a FAULT.
            && self.waiting_for.is_empty()
            && self.best.is_none_or(|best| best.has_master_failed(theirs, ours));
        let fell_from = self.best.map(|best| best.theirs);
        preempts.then_some(Cause::Preempted { from, theirs, ours, fell_from })
    }

    /// The master and the priority of its last advert before any resignation, even if we discard its adverts. That can
    /// last while another member blocks the sync group.
    pub(crate) fn last_seen_master(&self) -> Option<(IpAddr, u8)> {
        let address = self.master.map(|(address, _)| address).or(self.discarding)?;
        let peer = self.peers.find(address).filter(|_| self.discarding == Some(address));
        let priority = peer.and_then(|peer| peer.priority).filter(|priority| *priority > 0);
        priority.map(|priority| (address, priority)).or(self.master)
    }

    /// Clears a running `preempt_delay`, unless the router is only a stand-in, which must not postpone the preemption.
    pub(crate) fn end_preempt_delay(&mut self) {
        self.preempt_at = self.preempt_at.filter(|_| self.spared_master().is_some());
    }

    /// Ends a handover. Returns whether there was one.
    pub(crate) fn end_handover(&mut self) -> bool {
        self.best = None;
        std::mem::take(&mut self.handed_over)
    }

    /// Skew_Time (RFC 3768 §6.1, RFC 9568 §6.1) of a router with that priority.
    pub(crate) fn skew_of(&self, priority: u8) -> Duration {
        self.skew_with(self.master_interval, priority)
    }

    /// Skew_Time for this advert interval and priority.
    fn skew_with(&self, interval: Duration, priority: u8) -> Duration {
        let unit = match self.config.version {
            Version::V2 => Duration::from_secs(1),
            Version::V3 => interval,
        };
        unit * (256 - u32::from(priority)) / 256
    }

    /// Our Skew_Time.
    pub(crate) fn skew(&self) -> Duration {
        self.skew_at(self.effective)
    }

    /// Our Skew_Time at this priority. A handed-over router waits for a third router, and a fraction of its priority
    /// separates it from other handed-over routers.
    pub(crate) fn skew_at(&self, priority: u8) -> Duration {
        if !self.lets_third_go_first() {
            return self.skew_of(priority);
        }
        let longest = self.skew_of(0);
        longest.saturating_sub(longest.saturating_sub(self.skew_of(priority)) / 16)
    }

    /// Whether it is handed over, and there may be a third router. Backups are silent, so only a peer list rules that
    /// out. False with weighted checks: a lower priority may then mean that the third router has failed.
    pub(crate) fn lets_third_go_first(&self) -> bool {
        self.handed_over
            && self.terms.iter().all(|term| term.weight.is_none())
            && match &self.config.transport {
                Transport::Unicast { peers } => {
                    peers.iter().filter(|peer| Some(peer.address) != self.source).count() > 1
                }
                Transport::Multicast { .. } => true,
            }
    }

    /// Master_Down_Interval (RFC 3768 §6.1; Active_Down_Interval in RFC 9568 §6.1), with
    /// `down_timer_adverts` in place of 3.
    pub(crate) fn down_time(&self) -> Duration {
        self.master_interval * u32::from(self.config.down_timer_adverts) + self.skew()
    }

    /// Why the master-down timer expired after this time: adverts may have been received but
    /// rejected.
    pub(crate) fn silence(&self, silent: Duration, now: Time) -> Cause {
        match self.rejected_now(now).last() {
            Some(rejected) => Cause::MasterRejected {
                from: rejected.address,
                reason: rejected.reason.clone(),
                silent,
            },
            None => Cause::MasterDown { last: self.master, silent },
        }
    }

    /// Routers whose adverts are currently received but rejected. A single one may have been a
    /// duplicate or late packet.
    pub(crate) fn rejected_now(&self, now: Time) -> impl Iterator<Item = &RejectedSender> {
        let recent = self.down_time();
        let all = self.peers.all_rejected().iter();
        all.filter(move |rejected| rejected.is_sending(recent, now))
    }

    /// A second master that must yield to us and does not: its first advert may have crossed ours.
    pub(crate) fn rival_now(&self, now: Time) -> Option<&Rival> {
        let recent = self.down_time();
        self.rival
            .as_ref()
            .filter(|rival| rival.first < rival.last && now.since(rival.last) <= recent)
    }

    /// How long a resigned router waits for its successor: the skew time of the lowest priority,
    /// plus a margin.
    pub(crate) fn yield_time(&self) -> Duration {
        self.skew_with(self.config.advert_interval, 1) + YIELD_MARGIN
    }

    /// The delay after which a MASTER with `nopreempt` must assume that another router took over.
    pub(crate) fn late_limit(&self) -> Duration {
        let skew = self.skew_with(self.config.advert_interval, self.config.timer_expired_backup);
        self.config.advert_interval * u32::from(self.config.down_timer_adverts) + skew
    }

    /// Name of its interface, or an empty string.
    pub(crate) fn interface_name(&self) -> &str {
        self.config.interface.as_ref().map_or("", |interface| &interface.name)
    }

    /// Addresses that fit into an advert: at most 255, limited by the MTU.
    pub(crate) fn advertised(&self) -> &[IpAddr] {
        let reserved = match self.config.auth {
            Auth::None | Auth::Pass(_) => 0,
            Auth::Ah(_) => wire::ah::HEADER_LEN,
            Auth::Hmac(_) => wire::hmac_ext::TRAILER_LEN,
        };
        let version = self.config.version.number();
        let mtu = self.config.mtu as usize;
        let room = wire::vrrp::Addresses::capacity(self.config.family, version, mtu, reserved);
        &self.config.addresses[..self.config.addresses.len().min(room)]
    }
}

impl RouterKey {
    /// The key of a configured router.
    pub fn of(config: &RouterConfig) -> Self {
        Self {
            vrid: config.vrid.get(),
            family: config.family,
            interface: config.interface.as_ref().map(|interface| interface.name.clone()),
            unicast_source: match config.transport {
                Transport::Unicast { .. } => config.source,
                Transport::Multicast { .. } => None,
            },
        }
    }

    /// How well two keys match: `None` if they are different routers. If the unicast source has
    /// changed the names decide.
    pub(crate) fn match_quality(&self, name: &str, other: &Self, other_name: &str) -> Option<u8> {
        let vrid_of = |key: &Self| (key.vrid, key.family);
        let (same_source, same_name) =
            (self.unicast_source == other.unicast_source, name == other_name);
        let same = vrid_of(self) == vrid_of(other)
            && self.interface == other.interface
            && (same_source || same_name);
        same.then_some(u8::from(same_source) * 2 + u8::from(same_name))
    }
}

/// Applies rules that result from other settings.
pub(crate) fn normalise(mut config: RouterConfig) -> RouterConfig {
    let owner = config.priority.get() == 255;
    // §2.4 of the reference: settings that `state MASTER` and ownership disable.
    if owner || config.state_master {
        config.preempt = true;
    }
    if config.state_master || !config.preempt {
        config.preempt_delay = Duration::ZERO;
    }
    if config.strict {
        config.preempt_delay = Duration::ZERO;
        config.down_timer_adverts = 3;
        config.garp.lower_prio_repeat = 0;
        config.lower_prio_no_advert = true;
        config.higher_prio_send_advert = false;
        config.owner_ignore_adverts = true;
    }
    config.advert_interval = match config.version {
        // RFC 3768 §5.3.7: whole seconds in eight bits.
        Version::V2 => Duration::from_secs(
            config.advert_interval.as_millis().saturating_add(500).div_euclid(1000).clamp(1, 255)
                as u64,
        ),
        // RFC 9568 §5.2.7: centiseconds in twelve bits.
        Version::V3 => Duration::from_millis(
            config.advert_interval.as_millis().saturating_add(5).div_euclid(10).clamp(1, 4095)
                as u64
                * 10,
        ),
    };
    config.fast_takeover = config.allows_fast_takeover();
    config.down_timer_adverts = config.down_timer_adverts.clamp(1, 100);
    config.timer_expired_backup = config.timer_expired_backup.clamp(1, 254);
    config.garp.repeat = config.garp.repeat.max(1);
    config.garp.refresh_repeat = config.garp.refresh_repeat.max(1);
    // RFC 5798 has no authentication, and there is no AH over IPv6 here.
    match (&config.auth, config.version, config.family) {
        (Auth::Pass(_) | Auth::Ah(_), Version::V3, _) | (Auth::Ah(_), _, Family::V6) => {
            config.auth = Auth::None;
        }
        _ => {}
    }
    let family = config.family;
    config.addresses.retain(|address| Family::of(address) == family);
    config
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU8;

    use super::*;
    use crate::config::{Interface, InterfaceId};

    fn router(version: Version, priority: u8, interval: Duration) -> Router {
        let interface = Interface { id: InterfaceId(1), name: "eth0".into() };
        let vrid = NonZeroU8::new(51).unwrap();
        let mut config = RouterConfig::new("V", interface, version, Family::V4, vrid);
        config.priority = NonZeroU8::new(priority).unwrap();
        config.advert_interval = interval;
        Router::new(RouterId(0), config, Time::ZERO)
    }

    #[test]
    fn master_down_times_as_observed() {
        let micros = |router: Router| router.down_time().as_nanos() / 1000;
        assert_eq!(micros(router(Version::V2, 150, Duration::from_secs(1))), 3_414_062);
        assert_eq!(micros(router(Version::V3, 150, Duration::from_millis(500))), 1_707_031);
        assert_eq!(micros(router(Version::V3, 255, Duration::from_secs(1))), 3_003_906);
    }

    #[test]
    fn late_source_address_is_part_of_key() {
        let mut router = router(Version::V2, 100, Duration::from_secs(1));
        let address = "198.51.100.1".parse().ok();
        router.source = address;
        assert_eq!(router.key().unicast_source, None, "multicast");
        router.config.transport = Transport::Unicast { peers: Vec::new() };
        assert_eq!(router.key().unicast_source, address);
        let mut next = router.config.clone();
        (next.name, next.source) = ("W".to_owned(), address);
        assert!(router.key().match_quality("V", &RouterKey::of(&next), "W").is_some());
    }

    #[test]
    fn intervals_are_rounded_to_wire_format() {
        let of = |version, millis| {
            router(version, 100, Duration::from_millis(millis)).config.advert_interval
        };
        assert_eq!(of(Version::V2, 10), Duration::from_secs(1));
        assert_eq!(of(Version::V2, 1500), Duration::from_secs(2));
        assert_eq!(of(Version::V3, 3), Duration::from_millis(10));
        assert_eq!(of(Version::V3, 255_000), Duration::from_millis(40_950));
    }
}
