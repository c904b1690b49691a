//! The core: its state, its inputs, and state changes of checks and real servers.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use control::overrides::Override;
use ipvs_checks::CheckId;
use netlink::ipvs::{ServiceKey, Table};
use notify::event::Subject;
use notify::mail::text::ServerCause;
use notify::mail::{self, Mail};

use super::event::{DownCause, Event, EventKind, Notice, Server, UpCause, WeightCause};
use super::io::{CheckRequest, CheckResult, Input, Lookup, Now, Output};
use super::key::VsKey;
use super::marks::MarkNumbers;
use super::matching::Overrides;
use super::plan::{CheckPlan, Plan, VsPlan, destination};
use super::resolved::QueryState;
use super::save::{Memory, SavedCheck, SavedService};
use super::server::{Change, Check, Doubt, RealServer, VirtualServer};
use super::text;

/// All virtual servers of a process.
#[derive(Debug)]
pub struct Core {
    pub(super) virtual_servers: Vec<VirtualServer>,
    pub(super) init_notifies: bool,
    pub(super) no_checker_mail: bool,
    /// Virtual server and address of each check.
    pub(super) checks: HashMap<CheckId, (usize, SocketAddr)>,
    next_check: u64,
    /// The latest change of a real server, for the next one to share.
    last_change: Arc<Change>,
    /// Check states of servers that may reappear elsewhere after a reload or restart. Empty once
    /// every server is placed.
    pub(super) memory: Memory,
    /// DNS results.
    pub(super) lookups: BTreeMap<Lookup, QueryState>,
    /// This host's addresses.
    pub(super) addresses: HashSet<IpAddr>,
    /// Each service with each of its virtual servers, sorted.
    owners: Vec<(ServiceKey, usize)>,
    pub(super) desired: Table,
    /// Virtual servers whose services may have changed.
    pub(super) dirty: BTreeSet<usize>,
    /// Services that no longer belong to a virtual server.
    pub(super) orphans: BTreeSet<ServiceKey>,
    /// Services that changed since [`Core::take_changes`].
    pub(super) changed: BTreeSet<ServiceKey>,
    /// Virtual servers that changed since [`Core::take_unsaved`].
    pub(super) unsaved: BTreeSet<usize>,
    /// The operators' overrides.
    pub(super) overrides: Overrides,
    /// Drain deadlines, earliest first.
    pub(super) deadlines: BTreeSet<(Duration, usize, SocketAddr)>,
    pub(super) pending: VecDeque<Output>,
    pub(super) outputs: VecDeque<Output>,
    pub(super) now: Now,
    pub(super) stopping: bool,
    /// Stopped, with everything removed.
    pub(super) stopped: bool,
}

/// A destination whose connection count is needed ([`Input::Connections`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draining {
    pub service: VsKey,
    pub server: SocketAddr,
    /// Its kernel destinations, to be summed.
    pub destinations: Vec<(ServiceKey, SocketAddr)>,
}

impl Core {
    /// Creates a core; [`Core::poll_output`] returns the first actions.
    ///
    /// `saved` is the result of [`Core::save`] in an earlier process: servers keep their state, no
    /// notifications are sent, and the desired table is the same. `overrides`: as in [`Core::set_overrides`].
    #[must_use]
    pub fn new(plan: Plan, saved: &[SavedService], overrides: &[Override], now: Now) -> Self {
        let mut core = Self {
            virtual_servers: Vec::with_capacity(plan.virtual_servers.len()),
            init_notifies: plan.init_notifies,
            no_checker_mail: plan.no_checker_mail,
            checks: HashMap::new(),
            next_check: 0,
            last_change: Arc::default(),
            memory: Memory::default(),
            lookups: BTreeMap::new(),
            addresses: HashSet::new(),
            owners: Vec::new(),
            desired: Table::new(),
            dirty: BTreeSet::new(),
            orphans: BTreeSet::new(),
            changed: BTreeSet::new(),
            unsaved: BTreeSet::new(),
            overrides: Overrides::new(overrides, now),
            deadlines: BTreeSet::new(),
            pending: VecDeque::new(),
            outputs: VecDeque::new(),
            now,
            stopping: false,
            stopped: false,
        };
        saved.iter().for_each(|service| service.remember(&mut core.memory));
        let mut saved = SavedService::by_key(saved);
        for vs in plan.virtual_servers {
            let earlier = saved.get_mut(&vs.key).and_then(VecDeque::pop_front);
            core.add_service(vs, earlier, false);
        }
        core.index();
        for v in 0..core.virtual_servers.len() {
            core.apply_overrides(v);
            let begun = core.virtual_servers[v].begun;
            core.update_quorum(v, !begun);
            core.touch(v);
        }
        core.prune_memory();
        core.flush();
        core
    }

    /// Handles an input.
    pub fn handle(&mut self, input: Input, now: Now) {
        self.now = now;
        if self.stopping {
            return;
        }
        match input {
            Input::Check { id, result } => self.check_result(id, result),
            Input::Resolved { lookup, answers } => self.resolved(&lookup, answers),
            Input::LookupFailed { lookup, reason } => self.lookup_failed(&lookup, reason),
            Input::Connections { service, server, active, inactive } => {
                self.connections(&service, server, active, inactive);
            }
            Input::Address { ip, present } => self.address(ip, present),
            Input::Reload(plan) => self.reload(*plan),
            Input::Stop { keep } => self.stop(keep),
        }
        self.flush();
    }

    /// When to call [`Core::handle_timeout`], on the monotonic clock.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        let expiry = self.overrides.next_expiry().filter(|_| !self.stopping);
        self.deadlines.first().map(|(deadline, ..)| *deadline).into_iter().chain(expiry).min()
    }

    /// Handles expired deadlines.
    pub fn handle_timeout(&mut self, now: Now) {
        self.now = now;
        self.expire_overrides();
        self.end_overdue_drains();
        self.flush();
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            // The start queues an output for each check and each virtual server, so free that memory.
            self.outputs.shrink_to_fit();
        }
        self.outputs.pop_front()
    }

    /// The checks without a result that the queued outputs will start.
    pub(crate) fn new_checks(&self) -> impl Iterator<Item = &CheckRequest> {
        self.outputs.iter().filter_map(|output| match output {
            Output::StartCheck(request) if request.resumed.is_none() => Some(request),
            _ => None,
        })
    }

    /// The draining servers, and those that left a DNS name. While there are any, report their connections periodically.
    #[must_use]
    pub fn draining(&self) -> Vec<Draining> {
        let mut list = Vec::new();
        for vs in &self.virtual_servers {
            let draining = vs.servers.iter().filter(|server| server.is_draining());
            let draining = draining
                .map(|server| (server.address(), vs.plan_of(server).settings.model.forwarding));
            let leaving = vs.dns.leaving.iter().map(|(address, it)| (*address, it.forwarding));
            for (server, forwarding) in draining.chain(leaving) {
                // Skip destinations that belong to another block of this address, which keeps its clients.
                let belongs_to_other_block =
                    |at: SocketAddr| at != server && vs.servers.iter().any(|it| it.address() == at);
                let destination_in = |key: &ServiceKey| {
                    Some((
                        *key,
                        destination(key, server, forwarding)
                            .filter(|at| !belongs_to_other_block(*at))?,
                    ))
                };
                list.push(Draining {
                    service: vs.plan.key.clone(),
                    server,
                    destinations: vs
                        .plan
                        .services
                        .iter()
                        .filter_map(|(k, _)| destination_in(k))
                        .collect(),
                });
            }
        }
        list
    }

    /// The virtual servers' settings, in configuration order.
    pub fn plans(&self) -> impl ExactSizeIterator<Item = &Arc<VsPlan>> {
        self.virtual_servers.iter().map(|vs| &vs.plan)
    }

    /// The marks of groups.
    pub fn mark_numbers(&self) -> MarkNumbers {
        let number = |plan: &Arc<VsPlan>| Some((plan.key.clone(), plan.marking.as_ref()?.mark));
        self.plans().filter_map(number).collect()
    }

    /// Appends a virtual server with its real servers. `reload`: others are already running.
    pub(super) fn add_service(
        &mut self,
        plan: Arc<VsPlan>,
        saved: Option<&SavedService>,
        reload: bool,
    ) {
        let v = self.virtual_servers.len();
        let mut vs = VirtualServer::new(plan, self.now);
        vs.suspended = !self.is_local(&vs.plan);
        self.virtual_servers.push(vs);
        if reload {
            self.event(v, None, EventKind::VirtualServerAdded, None);
        }
        if let Some(saved) = saved {
            self.restore(v, saved);
        }
        self.start_lookups(v);
        self.populate(v, false, saved);
    }

    /// Whether the checks of a virtual server may run (`ha_suspend`).
    pub(super) fn is_local(&self, plan: &VsPlan) -> bool {
        plan.suspend_without.as_ref().is_none_or(|ranges| {
            self.addresses.iter().any(|ip| ranges.iter().any(|(a, b)| a <= ip && ip <= b))
        })
    }

    /// Rebuilds the indexes of services and checks.
    pub(super) fn index(&mut self) {
        self.owners.clear();
        self.checks.clear();
        self.deadlines.clear();
        for (v, vs) in self.virtual_servers.iter().enumerate() {
            self.owners.extend(vs.plan.services.iter().map(|(key, _)| (*key, v)));
            for server in &vs.servers {
                self.checks.extend(server.checks.iter().map(|ck| (ck.id, (v, server.address()))));
                let deadline = server.operator_override.as_ref().and_then(|it| it.deadline());
                self.deadlines.extend(deadline.map(|at| (at, v, server.address())));
            }
        }
        self.owners.sort_unstable();
        self.owners.shrink_to_fit();
    }

    /// The virtual servers of a service, in configuration order.
    pub(super) fn owners_of(&self, key: &ServiceKey) -> impl Iterator<Item = usize> + Clone {
        let from = &self.owners[self.owners.partition_point(|(other, _)| other < key)..];
        from.iter().take_while(move |(other, _)| other == key).map(|(_, v)| *v)
    }

    /// Creates a server and starts its checks. No notification is sent, except with
    /// `rs_init_notifies`.
    pub(super) fn new_server(
        &mut self,
        v: usize,
        plan: u32,
        address: SocketAddr,
        srv_weight: Option<u16>,
    ) -> RealServer {
        let vs = &self.virtual_servers[v];
        let checks = vs.plan.servers[plan as usize].checks.to_vec();
        let mut started = Vec::with_capacity(checks.len());
        for check in checks {
            let known = self.memory.recall(address, check.fingerprint);
            started.push(self.start_check(v, address, check, known));
        }
        let mut server = RealServer {
            plan,
            endpoint: address.into(),
            srv_weight,
            alive: false,
            reported_down: false,
            is_new: true,
            is_last_resort: false,
            change: self.change(self.now, String::new()),
            checks: started.into_boxed_slice(),
            operator_override: None,
        };
        server.alive = server.checks_pass();
        server
    }

    /// Creates the record of a state change, shared with the previous one if they are equal.
    pub(super) fn change(&mut self, since: Now, cause: String) -> Arc<Change> {
        let change = Change { since, cause };
        if *self.last_change != change {
            self.last_change = Arc::new(change);
        }
        Arc::clone(&self.last_change)
    }

    /// Starts a check. `known`: the state of an earlier equivalent check.
    pub(super) fn start_check(
        &mut self,
        v: usize,
        server: SocketAddr,
        plan: Arc<CheckPlan>,
        known: Option<SavedCheck>,
    ) -> Check {
        let id = CheckId(self.next_check);
        self.next_check += 1;
        self.checks.insert(id, (v, server));
        let vs = &self.virtual_servers[v];
        self.pending.push_back(Output::StartCheck(CheckRequest {
            id,
            service: vs.plan.name.clone(),
            server,
            check: plan.clone(),
            resumed: known
                .as_ref()
                .filter(|it| it.has_run && it.doubt == Doubt::None)
                .map(|it| it.up),
            suspended: vs.suspended,
        }));
        match known {
            Some(SavedCheck {
                up, has_run, adjust, since, detail, doubt, has_response, ..
            }) => Check {
                id,
                plan,
                up,
                has_run,
                adjust,
                since,
                detail,
                doubt,
                has_response,
                is_skipped: false,
            },
            None => Check {
                id,
                up: !plan.checker.schedule.alpha,
                has_run: false,
                detail: String::new(),
                doubt: Doubt::None,
                has_response: false,
                is_skipped: false,
                plan,
                adjust: None,
                since: self.now,
            },
        }
    }

    pub(super) fn stop_check(&mut self, id: CheckId) {
        if self.checks.remove(&id).is_some() {
            self.pending.push_back(Output::StopCheck(id));
        }
    }

    fn check_result(&mut self, id: CheckId, result: CheckResult) {
        let Some(&(v, address)) = self.checks.get(&id) else { return };
        let vs = &mut self.virtual_servers[v];
        let Some(s) = vs.servers.iter().position(|server| server.address() == address) else {
            return;
        };
        let Some(c) = vs.servers[s].checks.iter().position(|check| check.id == id) else {
            return;
        };
        let server = &mut vs.servers[s];
        let before = server.weight(&vs.plan.servers[server.block()]);
        let check = &mut server.checks[c];
        let (was_up, first) = (check.up, !check.has_run || check.doubt != Doubt::None);
        let keyword = check.plan.keyword();
        check.is_skipped = result == CheckResult::Skipped;
        let has_response = matches!(result, CheckResult::Down { has_response: true, .. });
        let (up, detail, adjust) = match result {
            CheckResult::Up { weight, detail } => (true, detail, weight),
            CheckResult::Down { failure, .. } => (false, failure, None),
            CheckResult::Skipped => return,
            CheckResult::Unable { reason } => return self.check_unable(v, s, c, reason),
        };
        check.has_run = true;
        check.doubt = Doubt::None;
        check.has_response = has_response;
        check.up = up;
        // A failing check keeps its weight adjustment; it sends a new one when it recovers.
        check.adjust = if up { adjust } else { check.adjust };
        check.detail.clone_from(&detail);
        if was_up != up || first {
            check.since = self.now;
        }
        let passes = server.checks_pass();
        let changes = server.alive != passes;
        if was_up != up || first {
            let mail = was_up != up && (changes || !self.no_checker_mail);
            let kind = if up {
                EventKind::CheckUp { check: keyword, detail: detail.clone(), first }
            } else {
                EventKind::CheckDown { check: keyword, failure: detail.clone() }
            };
            self.emit_check_event(v, s, c, kind, passes, mail);
        }
        match (up, changes) {
            (true, true) => self.server_up(v, s, UpCause::Check(keyword)),
            (false, true) => {
                let cause = DownCause::Check { check: keyword, failure: detail };
                self.server_down(v, s, cause);
            }
            (false, false) if first && !self.virtual_servers[v].servers[s].reported_down => {
                let cause = DownCause::Alpha { check: keyword, failure: detail };
                self.server_down(v, s, cause);
            }
            _ => {}
        }
        self.weight_event(v, s, before, WeightCause::Check(keyword));
        self.touch(v);
        let begun = self.virtual_servers[v].begun;
        self.update_quorum(v, !begun);
    }

    /// Handles a check that cannot run. [`Self::resolve_unable_checks`] decides what that means for its server.
    fn check_unable(&mut self, v: usize, s: usize, c: usize, reason: String) {
        let check = &mut self.virtual_servers[v].servers[s].checks[c];
        if check.doubt == Doubt::None {
            let had_failed = check.has_run && !check.up;
            check.doubt = if had_failed { Doubt::HadFailed } else { Doubt::Unchecked };
            check.has_run = true;
            check.since = self.now;
        }
        check.detail.clone_from(&reason);
        let keyword = check.plan.keyword();
        self.event(v, Some(s), EventKind::CheckUnable { check: keyword, reason }, None);
        self.touch(v);
        let begun = self.virtual_servers[v].begun;
        self.update_quorum(v, !begun);
    }

    /// Checks that cannot run fail, unless the quorum needs their servers. They never empty the kernel's table.
    pub(super) fn resolve_unable_checks(&mut self, v: usize) {
        let mut accepted = None;
        for s in 0..self.virtual_servers[v].servers.len() {
            let vs = &mut self.virtual_servers[v];
            let in_doubt = |check: &Check| check.doubt != Doubt::None;
            let Some(c) = vs.servers[s].checks.iter().position(in_doubt) else { continue };
            let accepted = *accepted.get_or_insert_with(|| vs.accepted_doubt());
            let server = &mut vs.servers[s];
            for check in server.checks.iter_mut().filter(|check| in_doubt(check)) {
                check.up = check.doubt <= accepted;
            }
            let check = &server.checks[c];
            if !server.alive && server.checks_pass() {
                let cause = UpCause::Unable(check.plan.keyword());
                self.server_up(v, s, cause);
            } else if (server.alive || !server.reported_down)
                && let Some(c) = server.checks.iter().position(|it| in_doubt(it) && !it.up)
            {
                let (check, failure) =
                    (server.checks[c].plan.keyword(), server.checks[c].detail.clone());
                let kind = EventKind::CheckDown { check, failure: failure.clone() };
                self.emit_check_event(v, s, c, kind, false, true);
                self.server_down(v, s, DownCause::Check { check, failure });
            }
        }
        let vs = &mut self.virtual_servers[v];
        let is_empty = accepted.is_some() && vs.weight() == 0;
        let mut has_changed = false;
        for server in &mut vs.servers {
            let is_last_resort = is_empty
                && !server.alive
                && server.checks.iter().all(|it| it.up || it.doubt != Doubt::None);
            has_changed |=
                std::mem::replace(&mut server.is_last_resort, is_last_resort) != is_last_resort;
        }
        if has_changed {
            self.touch(v);
        }
    }

    /// Updates a server's state after its checks changed.
    pub(super) fn update_server(&mut self, v: usize, s: usize, cause: UpCause) {
        let server = &self.virtual_servers[v].servers[s];
        match (server.alive, server.checks_pass()) {
            (false, true) => self.server_up(v, s, cause),
            (true, false) => self.server_down(v, s, DownCause::Reload),
            _ => {}
        }
    }

    /// Drops saved check states of removed servers, unless a pending DNS lookup may bring them
    /// back.
    pub(super) fn prune_memory(&mut self) {
        let mut named = self.virtual_servers.iter().filter(|vs| vs.plan.named);
        let awaited =
            |vs: &VirtualServer| vs.plan.servers.iter().any(|server| self.is_awaited(server));
        if !self.memory.is_empty() && !named.any(awaited) {
            self.memory = Memory::default();
        }
    }

    /// A server came up.
    pub(super) fn server_up(&mut self, v: usize, s: usize, cause: UpCause) {
        let change = self.change(self.now, text::up_cause(cause));
        let vs = &mut self.virtual_servers[v];
        let inhibit = vs.plan_of(&vs.servers[s]).settings.model.inhibit_on_failure;
        let server = &mut vs.servers[s];
        server.alive = true;
        server.reported_down = false;
        server.change = change;
        let kind = EventKind::ServerUp { cause, inhibit };
        let mut notice = self.server_notice(v, s, true);
        if matches!(cause, UpCause::Name | UpCause::Unable(_)) {
            notice.mail = self.server_mail(v, s, true, ServerCause::Other(&text::up_cause(cause)));
        }
        self.event(v, Some(s), kind, Some(notice));
        self.touch(v);
    }

    /// A server went down.
    pub(super) fn server_down(&mut self, v: usize, s: usize, cause: DownCause) {
        let change = self.change(self.now, text::down_cause(&cause));
        let vs = &mut self.virtual_servers[v];
        let inhibit = vs.plan_of(&vs.servers[s]).settings.model.inhibit_on_failure;
        let server = &mut vs.servers[s];
        server.alive = false;
        let was_reported = std::mem::replace(&mut server.reported_down, true);
        server.change = change;
        let notice = (!was_reported).then(|| self.server_notice(v, s, false));
        self.event(v, Some(s), EventKind::ServerDown { cause, inhibit }, notice);
        self.touch(v);
    }

    /// Emits an event if the weight changed.
    pub(super) fn weight_event(&mut self, v: usize, s: usize, from: u32, cause: WeightCause) {
        let vs = &self.virtual_servers[v];
        let server = &vs.servers[s];
        let to = server.weight(vs.plan_of(server));
        if from != to {
            let active = server.alive;
            self.event(v, Some(s), EventKind::WeightChanged { from, to, active, cause }, None);
            self.touch(v);
        }
    }

    /// The notifications of a server's state change. Mail is sent for the check instead.
    pub(super) fn server_notice(&self, v: usize, s: usize, up: bool) -> Notice {
        let vs = &self.virtual_servers[v];
        let server = &vs.servers[s];
        let plan = &vs.plan_of(server).settings;
        Notice {
            subject: Subject::RealServer {
                server: vs.name_of(server),
                of: vs.plan.name.to_string(),
            },
            up,
            script: if up { plan.notify_up } else { plan.notify_down },
            fifo: true,
            mail: None,
        }
    }

    /// Emits an event about a check, with mail if `mail`.
    fn emit_check_event(
        &mut self,
        v: usize,
        s: usize,
        c: usize,
        kind: EventKind,
        server_up: bool,
        mail: bool,
    ) {
        let check = &self.virtual_servers[v].servers[s].checks[c];
        let detail = if check.up { None } else { Some(check.detail.as_str()) };
        let cause = ServerCause::Check { kind: &check.plan.checker.kind, detail };
        let mail = if mail { self.server_mail(v, s, server_up, cause) } else { None };
        let notice = mail.map(|mail| Notice {
            script: None,
            fifo: false,
            mail: Some(mail),
            ..self.server_notice(v, s, server_up)
        });
        self.event(v, Some(s), kind, notice);
    }

    /// The mail about a server, if configured.
    pub(super) fn server_mail(
        &self,
        v: usize,
        s: usize,
        up: bool,
        cause: ServerCause<'_>,
    ) -> Option<Mail> {
        let vs = &self.virtual_servers[v];
        let server = &vs.servers[s];
        let wanted = vs.plan_of(server).settings.model.smtp_alert;
        wanted.then(|| mail::text::real_server(&vs.name_of(server), &vs.plan.name, up, cause))
    }

    /// Emits an event.
    pub(super) fn event(
        &mut self,
        v: usize,
        s: Option<usize>,
        kind: EventKind,
        notice: Option<Notice>,
    ) {
        let vs = &self.virtual_servers[v];
        let server = s.map(|s| &vs.servers[s]);
        self.pending.push_back(Output::Event(Box::new(Event {
            time: self.now,
            service: vs.plan.key.clone(),
            service_name: vs.plan.name.clone(),
            service_label: vs.plan.label.clone(),
            server: server.map(|server| Server {
                address: server.address(),
                name: vs.name_of(server).into(),
            }),
            kind,
            notice,
        })));
    }

    fn address(&mut self, ip: IpAddr, present: bool) {
        let changed = if present { self.addresses.insert(ip) } else { self.addresses.remove(&ip) };
        if !changed {
            return;
        }
        for v in 0..self.virtual_servers.len() {
            self.suspend_or_resume(v);
        }
    }

    /// Suspends or resumes the checks of a virtual server, depending on this host's addresses.
    pub(super) fn suspend_or_resume(&mut self, v: usize) {
        let suspended = !self.is_local(&self.virtual_servers[v].plan);
        let vs = &mut self.virtual_servers[v];
        if vs.suspended == suspended {
            return;
        }
        vs.suspended = suspended;
        let ids = vs.servers.iter().flat_map(|server| &server.checks).map(|check| check.id);
        let outputs = ids.map(|id| match suspended {
            true => Output::SuspendCheck(id),
            false => Output::ResumeCheck(id),
        });
        self.pending.extend(outputs);
        let kind = if suspended { EventKind::ChecksSuspended } else { EventKind::ChecksResumed };
        self.event(v, None, kind, None);
    }

    /// Checks the core's invariants. Called after every step in debug builds, if there are at most
    /// 64 virtual servers.
    ///
    /// # Panics
    /// An invariant is violated.
    pub fn check_invariants(&self) {
        if self.virtual_servers.len() > 64 {
            return;
        }
        for vs in &self.virtual_servers {
            let mut seen = HashSet::new();
            for server in &vs.servers {
                assert!(seen.insert(server.address()), "{} appears twice", server.address());
                assert_eq!(
                    server.alive,
                    server.checks_pass(),
                    "the state of {} differs from its checks",
                    server.address()
                );
                let wanted = vs.destination(server, vs.is_sorry());
                assert!(
                    server.alive
                        || server.is_last_resort
                        || wanted.is_none_or(|wanted| wanted.weight == 0),
                    "{} is down but has a weight",
                    server.address()
                );
            }
            let have = vs.weight();
            let (quorum, hysteresis) = vs.quorum();
            assert!(hysteresis < quorum, "hysteresis of {}", vs.plan.name);
            let awaited = self.awaits_results(vs);
            if vs.begun && !awaited && !self.stopping {
                let least = u64::from(quorum - hysteresis);
                assert!(!vs.up || have > 0 && have >= least, "{} is up with {have}", vs.plan.name);
                let most = u64::from(quorum) + u64::from(hysteresis);
                assert!(vs.up || have < most, "{} is down with {have}", vs.plan.name);
            }
        }
        assert!(self.dirty.is_empty() && self.orphans.is_empty(), "changes were not flushed");
        for (key, _) in &self.owners {
            assert_eq!(self.desired.get(key), self.entry(key).as_ref(), "{key}");
        }
        for (key, _) in self.desired.services() {
            assert!(self.owners_of(key).next().is_some(), "{key} has no virtual server");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drained_output_queues_free_their_memory() {
        let mut core = Core::new(Plan::default(), &[], &[], Now::default());
        core.handle(Input::Stop { keep: false }, Now::default());
        assert_ne!(std::iter::from_fn(|| core.poll_output()).count(), 0);
        assert_eq!((core.pending.capacity(), core.outputs.capacity()), (0, 0));
    }
}
