//! State of virtual servers, real servers and checks, and the weights and quorum computed from it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use ipvs_checks::CheckId;
use keepalived_conf::model::checker::CheckerKind;
use netlink::ipvs::{Destination, Endpoint, Forwarding};
use probe::Weight;
use serde::{Deserialize, Serialize};

use super::io::Now;
use super::plan::{CheckPlan, MAX_WEIGHT, RsPlan, VsPlan, server_name};
use super::save::SavedCheck;

/// A virtual server.
#[derive(Debug)]
pub(super) struct VirtualServer {
    pub(super) plan: Arc<VsPlan>,
    /// Whether it has its quorum.
    pub(super) up: bool,
    /// Whether its quorum was ever decided: this waits for the first result of every DNS lookup.
    pub(super) begun: bool,
    /// Whether it is new, and has not had its quorum yet.
    pub(super) starting: bool,
    /// The sorry server last reported as in use, and whether it keeps weight 0 afterwards.
    pub(super) shown_sorry: Option<(Arc<str>, bool)>,
    /// Whether its checks are suspended (`ha_suspend`).
    pub(super) suspended: bool,
    /// When its state last changed.
    pub(super) since: Now,
    /// The reason for that change.
    pub(super) cause: Box<str>,
    /// Its servers, in configuration order; those of one name together.
    pub(super) servers: Vec<RealServer>,
    pub(super) dns: LazyDnsState,
}

/// The state of a virtual server that concerns real servers with DNS names.
#[derive(Debug)]
pub(super) struct DnsState {
    /// Servers that a name does not resolve to any more, as long as they have connections.
    pub(super) leaving: BTreeMap<SocketAddr, Leaving>,
    /// Servers that were up when a reload removed them, kept until the new names are resolved.
    pub(super) replaced: BTreeMap<SocketAddr, Forwarding>,
    /// The failed checks of servers that left their name and were reported as down, oldest first. Successes are not
    /// kept, because these servers are no longer checked.
    pub(super) absent: VecDeque<(SocketAddr, Vec<SavedCheck>)>,
}

impl DnsState {
    const fn new() -> Self {
        Self { leaving: BTreeMap::new(), replaced: BTreeMap::new(), absent: VecDeque::new() }
    }

    fn is_empty(&self) -> bool {
        let Self { leaving, replaced, absent } = self;
        leaving.len() + replaced.len() + absent.len() == 0
    }
}

/// A [`DnsState`] that is allocated when it is first changed. Most virtual servers have no names.
#[derive(Debug, Default)]
pub(super) struct LazyDnsState(Option<Box<DnsState>>);

impl LazyDnsState {
    pub(super) fn free_if_empty(&mut self) {
        self.0.take_if(|state| state.is_empty());
    }
}

impl Deref for LazyDnsState {
    type Target = DnsState;

    fn deref(&self) -> &DnsState {
        static EMPTY: DnsState = DnsState::new();
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}

impl DerefMut for LazyDnsState {
    fn deref_mut(&mut self) -> &mut DnsState {
        self.0.get_or_insert_with(|| Box::new(DnsState::new()))
    }
}

/// A server that gets no new clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Leaving {
    pub(super) forwarding: Forwarding,
    /// On the monotonic clock.
    pub(super) since: Duration,
    /// Since when there has been no established connection, on the monotonic clock.
    pub(super) quiet: Option<Duration>,
}

/// A real server: one address. There can be tens of thousands: rarely used data is boxed.
#[derive(Debug)]
pub(super) struct RealServer {
    /// Index of its block in [`VsPlan::servers`].
    pub(super) plan: u32,
    pub(super) endpoint: Endpoint,
    /// The weight of its SRV record.
    pub(super) srv_weight: Option<u16>,
    /// Whether it is up: every check succeeds.
    pub(super) alive: bool,
    /// Whether it was reported as down.
    pub(super) reported_down: bool,
    /// Whether it has joined since the quorum was last decided.
    pub(super) is_new: bool,
    /// It is down only because its checks cannot run, and no other server is up, so it still gets clients.
    pub(super) is_last_resort: bool,
    pub(super) change: Arc<Change>,
    pub(super) checks: Box<[Check]>,
    pub(super) operator_override: Option<Box<Override>>,
}

/// When a real server got its state, and why. Servers that start or fail together share it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) since: Now,
    /// Empty for the initial state.
    pub(super) cause: String,
}

/// A check of a real server.
#[derive(Debug)]
pub(super) struct Check {
    pub(super) id: CheckId,
    pub(super) plan: Arc<CheckPlan>,
    /// Its last result; initially set by `alpha`. If it cannot run: whether its server is needed.
    pub(super) up: bool,
    pub(super) doubt: Doubt,
    /// Its last probe could not run: `up` may be outdated.
    pub(super) is_skipped: bool,
    /// It failed although the server responded.
    pub(super) has_response: bool,
    /// Whether it had a result.
    pub(super) has_run: bool,
    pub(super) adjust: Option<Weight>,
    pub(super) since: Now,
    pub(super) detail: String,
}

/// Whether a check cannot run, and its last result before that. Servers with a lower value are used first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Doubt {
    /// The check runs.
    #[default]
    None,
    /// It had succeeded, or had no result.
    Unchecked,
    /// It had failed.
    HadFailed,
}

/// An operator's override for a real server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Override {
    pub(super) order: OverrideKind,
    /// When it was set.
    pub(super) since: Now,
}

/// The override and its progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum OverrideKind {
    Weight(u32),
    Draining {
        /// On the monotonic clock.
        deadline: Option<Duration>,
        /// Connections at the last count.
        open: Option<u64>,
        /// Since when there has been no established connection, on the monotonic clock.
        quiet: Option<Duration>,
    },
    Drained,
    Disabled,
}

impl VirtualServer {
    /// A virtual server without servers yet.
    pub(super) fn new(plan: Arc<VsPlan>, now: Now) -> Self {
        Self {
            plan,
            up: false,
            begun: false,
            starting: true,
            shown_sorry: None,
            suspended: false,
            since: now,
            cause: Box::default(),
            servers: Vec::new(),
            dns: LazyDnsState::default(),
        }
    }

    /// The block of a real server.
    pub(super) fn plan_of(&self, server: &RealServer) -> &RsPlan {
        &self.plan.servers[server.block()]
    }

    /// Its name in logs: `[10.0.0.2]:tcp:80`.
    pub(super) fn name_of(&self, server: &RealServer) -> String {
        server_name(server.address(), self.plan.protocol)
    }

    /// The total weight of the servers that are up.
    pub(super) fn weight(&self) -> u64 {
        let serving = self.servers.iter().filter(|server| server.alive);
        serving.map(|server| server.quorum_weight(self.plan_of(server))).sum()
    }

    /// The lowest [`Doubt`] that must be accepted to reach the quorum. Only real results count, not assumed ones. It is
    /// `Doubt::None` if a server fails with a response: then the checks work, and the quorum may really be lost.
    pub(super) fn accepted_doubt(&self) -> Doubt {
        let responds = |check: &Check| check.has_response && !check.is_skipped;
        let has_runnable_checks =
            |server: &&RealServer| server.checks.iter().all(|it| it.doubt == Doubt::None);
        if self
            .servers
            .iter()
            .filter(has_runnable_checks)
            .any(|server| server.checks.iter().any(responds))
        {
            return Doubt::None;
        }
        let is_enough = |max_doubt: &Doubt| {
            let passes = |check: &Check| match check.doubt {
                Doubt::None => check.up && check.has_run && !check.is_skipped,
                doubt => doubt <= *max_doubt,
            };
            let servers = self.servers.iter().filter(|server| server.checks.iter().all(passes));
            let weight: u64 = servers.map(|it| it.quorum_weight(self.plan_of(it))).sum();
            weight >= self.quorum().0.into()
        };
        [Doubt::None, Doubt::Unchecked].into_iter().find(is_enough).unwrap_or(Doubt::HadFailed)
    }

    /// The total weight if no probe of a new server had a result yet. At first all servers are new.
    pub(super) fn assumed_weight(&self) -> u64 {
        let weight = |server: &RealServer| {
            let plan = self.plan_of(server);
            if server.is_new || !self.begun {
                server.assumed_weight(plan)
            } else if server.alive {
                server.quorum_weight(plan)
            } else {
                0
            }
        };
        self.servers.iter().map(weight).sum()
    }

    /// Whether it lacks its first quorum only because servers have no result yet.
    pub(super) fn may_start_up(&self) -> bool {
        let candidates = self.servers.iter().filter(|server| server.alive || server.is_undecided());
        let weights = candidates.map(|server| server.quorum_weight(self.plan_of(server)));
        let (quorum, hysteresis) = self.quorum();
        self.starting && weights.sum::<u64>() >= u64::from(quorum) + u64::from(hysteresis)
    }

    /// `quorum`, at least 1, and `hysteresis`, below it.
    pub(super) fn quorum(&self) -> (u32, u32) {
        (self.plan.model.quorum, self.plan.model.hysteresis)
    }

    /// Whether the sorry server is in use.
    pub(super) fn is_sorry(&self) -> bool {
        self.begun && !self.up && self.plan.sorry.is_some()
    }

    /// The desired kernel destination of a server; `None`: none. `sorry`: the sorry server replaces
    /// it.
    pub(super) fn destination(&self, server: &RealServer, sorry: bool) -> Option<Destination> {
        let plan = self.plan_of(server);
        let settings = &plan.settings.model;
        let out = settings.inhibit_on_failure.then_some(0);
        let weight = match server.override_kind() {
            // Despite `inhibit_on_failure`, remove it if weight 0 would still let clients reach it.
            Some(OverrideKind::Drained | OverrideKind::Disabled) => {
                out.filter(|_| self.plan.can_drain_by_weight())
            }
            // Open connections continue, even while the sorry server takes new ones.
            Some(OverrideKind::Draining { .. }) if server.alive => Some(0),
            // It may have connections from the time of an earlier daemon.
            Some(OverrideKind::Draining { .. } | OverrideKind::Weight(0))
                if server.is_undecided() =>
            {
                Some(0)
            }
            _ if !server.alive && !server.is_last_resort || sorry => out,
            _ => Some(server.weight(plan)),
        };
        Some(Destination {
            forwarding: settings.forwarding,
            weight: weight?,
            upper: settings.upper_threshold,
            lower: settings.lower_threshold,
        })
    }
}

impl RealServer {
    pub(super) fn address(&self) -> SocketAddr {
        self.endpoint.into()
    }

    /// Index of its block in [`VsPlan::servers`].
    pub(super) fn block(&self) -> usize {
        self.plan as usize
    }

    /// The operator's override.
    pub(super) fn override_kind(&self) -> Option<OverrideKind> {
        self.operator_override.as_ref().map(|it| it.order)
    }

    /// Whether it is down only because it starts down (`alpha`), and has no result yet.
    pub(super) fn is_undecided(&self) -> bool {
        !self.alive && !self.reported_down
    }

    /// Whether the operator lets it have new clients.
    pub(super) fn may_get_clients(&self) -> bool {
        matches!(self.override_kind(), None | Some(OverrideKind::Weight(1..)))
    }

    /// Whether it waits for the end of its connections.
    pub(super) fn is_draining(&self) -> bool {
        matches!(self.override_kind(), Some(OverrideKind::Draining { .. }))
    }

    /// The configured weight, or the SRV record's if none is configured. SRV weight 0 becomes 1:
    /// there it means the lowest weight, not none.
    pub(super) fn configured(&self, plan: &RsPlan) -> u32 {
        match self.srv_weight {
            Some(weight) if plan.has_default_weight => weight.max(1).into(),
            _ => plan.weight,
        }
    }

    /// For each block of this server: the configured weight, and the sum of its checks' adjustments.
    fn blocks(&self, plan: &RsPlan) -> impl Iterator<Item = (i64, i64)> {
        let further = plan.settings.model.other_weights().iter().copied();
        let weights = std::iter::once(self.configured(plan)).chain(further);
        weights.map(i64::from).enumerate().map(|(block, base)| {
            let own = self.checks.iter().filter(|check| check.plan.checker.block == block);
            let adds = own.filter_map(|check| match check.adjust? {
                Weight::Set(weight) => Some(i64::from(weight) - base),
                Weight::Add(more) => Some(more),
            });
            (base, adds.fold(0, i64::saturating_add))
        })
    }

    /// The amount that its checks add to the configured weight. If several blocks are adjusted, the lowest result
    /// applies.
    pub(super) fn added(&self, plan: &RsPlan) -> i64 {
        let changed = self.blocks(plan).filter(|(_, added)| *added != 0);
        let lowest = changed.map(|(base, added)| base.saturating_add(added)).min();
        lowest.map_or(0, |weight| weight.saturating_sub(self.configured(plan).into()))
    }

    /// Its weight while it is up. Drained and disabled servers have weight 0, also for the quorum,
    /// because they accept no new clients.
    pub(super) fn weight(&self, plan: &RsPlan) -> u32 {
        match self.override_kind() {
            Some(OverrideKind::Weight(weight)) => weight,
            Some(
                OverrideKind::Draining { .. } | OverrideKind::Drained | OverrideKind::Disabled,
            ) => 0,
            None => adjusted(self.configured(plan).into(), self.added(plan)),
        }
    }

    /// Its weight for the quorum while it is up. As in Keepalived, each of its blocks counts.
    fn quorum_weight(&self, plan: &RsPlan) -> u64 {
        let weight = self.weight(plan);
        let is_for_all = weight == 0 || self.operator_override.is_some();
        let of_block = |(base, added)| if is_for_all { weight } else { adjusted(base, added) };
        self.blocks(plan).map(of_block).map(u64::from).sum()
    }

    /// Its weight for the quorum if probes without `alpha` are assumed to pass. File checks are known from the start.
    fn assumed_weight(&self, plan: &RsPlan) -> u64 {
        let is_assumed = |check: &Check| {
            let checker = &check.plan.checker;
            !checker.schedule.alpha && !matches!(checker.kind, CheckerKind::File(_))
        };
        let is_dynamic = |check: &Check| is_assumed(check) && check.adjust.is_some();
        if !self.checks.iter().all(|check| check.up || is_assumed(check)) {
            0
        } else if self.operator_override.is_none() && self.checks.iter().any(is_dynamic) {
            self.blocks(plan).map(|(base, _)| base.unsigned_abs()).sum()
        } else {
            self.quorum_weight(plan)
        }
    }

    /// Whether every check succeeds.
    pub(super) fn checks_pass(&self) -> bool {
        self.checks.iter().all(|check| check.up)
    }
}

impl Override {
    /// The override as text.
    pub(super) fn describe(&self) -> String {
        match self.order {
            OverrideKind::Weight(weight) => format!("weight {weight}"),
            OverrideKind::Draining { .. } => "drain".to_owned(),
            OverrideKind::Drained => "drained".to_owned(),
            OverrideKind::Disabled => "disabled".to_owned(),
        }
    }

    /// When a drain ends in any case.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.order {
            OverrideKind::Draining { deadline, .. } => deadline,
            _ => None,
        }
    }
}

/// The sum of a weight and an adjustment, clamped to the kernel's range.
fn adjusted(base: i64, added: i64) -> u32 {
    u32::try_from(base.saturating_add(added).clamp(0, i64::from(MAX_WEIGHT))).unwrap_or(0)
}
