//! The engine: inputs in, outputs out, for all virtual routers of a process.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::ops::{Index, IndexMut};

use crate::acceptance::{Advert, Packet, examine};
use crate::config::{
    Auth, Config, Family, InterfaceId, RouterConfig, RouterId, Track, TrackerId, TrackerState,
    Transport,
};
use crate::event::{Event, EventKind, Rejection, State};
use crate::fitness::Fitness;
use crate::groups::Group;
use crate::io::{Datagram, Input, Notify, NotifyKind, Output, Source, Subject};
use crate::peers::{Peers, SenderProblem};
use crate::priority::Trackers;
use crate::record::Recorder;
use crate::router::Router;
use crate::stats::Statistics;
use crate::time::{Now, Time};
use crate::timers::{Queue, Timer};

/// All virtual routers and sync groups of a process.
#[derive(Debug)]
pub struct Engine {
    pub(crate) routers: Routers,
    /// Routers in the order of the configuration.
    pub(crate) order: Vec<RouterId>,
    pub(crate) groups: Vec<Group>,
    pub(crate) trackers: Trackers,
    /// [`Config::needs`]
    pub(crate) needs: Vec<Track>,
    pub(crate) fitness: Fitness,
    /// The routers that track an object, directly or through their group.
    pub(crate) watchers: HashMap<TrackerId, Vec<RouterId>>,
    /// The routers that an advert may be for.
    pub(crate) receivers: HashMap<ReceiveKey, Vec<RouterId>>,
    queue: Queue,
    outputs: VecDeque<Output>,
    /// Senders of adverts for unknown routers, to report each one once.
    unknown_senders: Peers,
    pub(crate) log_unknown_vrids: bool,
    pub(crate) now: Now,
    pub(crate) started: bool,
    pub(crate) stopping: bool,
    pub(crate) stopped: bool,
    pub(crate) recorder: Option<Box<Recorder>>,
}

/// The key for received adverts: interface (`None` for any), IP version, virtual router id.
pub(crate) type ReceiveKey = (Option<InterfaceId>, Family, u8);

impl Engine {
    /// Creates an engine in which every router is in INIT until [`Input::Start`].
    pub fn new(config: Config, now: Now) -> Self {
        let mut engine = Self {
            routers: Routers::default(),
            order: Vec::new(),
            groups: Vec::new(),
            trackers: Trackers::new(),
            needs: Vec::new(),
            fitness: Fitness::default(),
            watchers: HashMap::new(),
            receivers: HashMap::new(),
            queue: Queue::default(),
            outputs: VecDeque::new(),
            unknown_senders: Peers::new(&Transport::multicast(Family::V4)),
            log_unknown_vrids: config.log_unknown_vrids,
            now,
            started: false,
            stopping: false,
            stopped: false,
            recorder: None,
        };
        engine.configure(config);
        engine.check_invariants();
        engine
    }

    /// Processes an input.
    pub fn handle(&mut self, input: Input<'_>, now: Now) {
        self.set_now(now);
        self.record_input(&input);
        match input {
            Input::Start => self.start(),
            Input::Packet { interface, datagram } => self.packet(interface, datagram),
            Input::Tracker { id, state } => self.apply_changes([(id, state)], []),
            Input::SourceAddress { router, address } => {
                self.apply_changes([], [(router, Ok(address))]);
            }
            Input::Obstacle { router, text } => self.apply_changes([], [(router, Err(text))]),
            Input::Changes(changes) => self.apply_changes(changes.trackers, changes.sources),
            Input::Path { path, state } => self.path(path, state),
            Input::Reload(config) => self.reload(*config),
            Input::Stop if !self.stopping => self.stop(),
            Input::Release if !self.stopped => self.release(),
            Input::Handover { router } if self.operable(router) => self.hand_over(router),
            Input::Reclaim { router } if self.operable(router) => self.reclaim(router),
            Input::Followed { router } if self.operable(router) => {
                self.announce_for_follower(router);
            }
            Input::Missed { router } if self.operable(router) => self.announce_when_missed(router),
            Input::Stop
            | Input::Release
            | Input::Handover { .. }
            | Input::Reclaim { .. }
            | Input::Followed { .. }
            | Input::Missed { .. } => {}
        }
        self.check_invariants();
    }

    /// Processes due timers. Call it at [`Engine::poll_timeout`]; an earlier call does nothing.
    pub fn handle_timeout(&mut self, now: Now) {
        self.set_now(now);
        self.record_timeout();
        while let Some((at, id)) = self.queue.first()
            && at <= self.now.mono
        {
            // This ends, because every timer is set to a later time.
            let Some((timer, due)) = self.take_due(id) else { break };
            match timer {
                Timer::Advert => self.advert_due(id, due),
                Timer::MasterDown => self.master_down(id),
                Timer::Yield => self.yield_over(id),
                Timer::Turn => self.advertise_in_turn(id),
                Timer::Path => self.path_due(id),
                Timer::Reminder => self.remind(id),
                Timer::StandIn => self.stand_in_over(id),
                Timer::GarpSecond
                | Timer::GarpRivalGone
                | Timer::GarpLast
                | Timer::GarpLowerPrio
                | Timer::GarpRefresh => {
                    self.announce_due(id, timer);
                }
            }
        }
        self.check_invariants();
    }

    /// When to call [`Engine::handle_timeout`], on the monotonic clock.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.queue.first().map(|(at, _)| at)
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The outputs that [`Self::poll_output`] has yet to return.
    pub fn pending_outputs(&self) -> impl Iterator<Item = &Output> {
        self.outputs.iter()
    }

    /// Routers, in the order of the configuration.
    pub fn routers(&self) -> impl Iterator<Item = RouterId> + '_ {
        self.order.iter().copied()
    }

    /// The router of that name.
    pub fn find(&self, name: &str) -> Option<RouterId> {
        self.routers().find(|&id| self.routers[id].config.name == name)
    }

    /// Effective configuration of a router: as configured, with adjustments (rounded intervals,
    /// `vrrp_strict` and so on).
    pub fn config(&self, router: RouterId) -> Option<&RouterConfig> {
        Some(&self.routers.get(router)?.config)
    }

    /// The address from which a router sends its adverts.
    pub fn source(&self, router: RouterId) -> Option<IpAddr> {
        self.routers.get(router)?.source
    }

    /// The addresses of the routers that this one has received adverts from, and of its unicast peers.
    pub fn peers(&self, router: RouterId) -> impl Iterator<Item = IpAddr> {
        self.routers.get(router).into_iter().flat_map(|it| it.peers.iter()).map(|it| it.address)
    }

    /// The name of a router's sync group.
    pub fn group_name(&self, router: RouterId) -> Option<&str> {
        Some(&self.groups.get(self.routers.get(router)?.group?)?.config.name)
    }

    pub fn state(&self, router: RouterId) -> Option<State> {
        Some(self.routers.get(router)?.state)
    }

    /// Whether a router has resigned, and waits for its successor.
    pub fn is_yielding(&self, router: RouterId) -> bool {
        self.routers.get(router).is_some_and(|router| router.yielding.is_some())
    }

    /// The routers that change state together with this one: its sync group, or only itself. Empty if it is unknown.
    pub fn members(&self, router: RouterId) -> Vec<RouterId> {
        self.routers.get(router).map_or_else(Vec::new, |_| self.unit(router))
    }

    /// Whether a router was handed over, and is BACKUP or has entered FAULT since.
    pub fn is_handed_over(&self, router: RouterId) -> bool {
        self.routers
            .get(router)
            .is_some_and(|it| it.handed_over && matches!(it.state, State::Backup | State::Fault))
    }

    /// The master that a BACKUP follows, by the source address of its adverts.
    pub fn master(&self, router: RouterId) -> Option<IpAddr> {
        Some(self.routers.get(router)?.master?.0)
    }

    /// Whether a router must have its addresses.
    pub fn holds(&self, router: RouterId) -> bool {
        self.routers.get(router).is_some_and(Router::holds)
    }

    /// Sets all counters to zero (Keepalived's `SIGSTATS_CLEAR`).
    pub fn clear_statistics(&mut self) {
        for router in self.routers.iter_mut() {
            let master_reason = router.stats.master_reason;
            router.stats = Statistics { master_reason, ..Statistics::default() };
        }
    }

    pub(crate) fn set_now(&mut self, now: Now) {
        if now.unix < self.now.unix {
            self.routers.iter_mut().for_each(|router| router.forget_future_stamps(now));
        }
        // The monotonic clock must not go back; if it does, the previous time is kept.
        self.now = Now { mono: now.mono.max(self.now.mono), unix: now.unix };
    }

    fn operable(&self, router: RouterId) -> bool {
        self.started && !self.stopping && self.routers.get(router).is_some()
    }

    fn start(&mut self) {
        if self.stopping {
            return;
        }
        if self.started {
            return self.restart_successor_wait();
        }
        // The initial priorities are not reported as changes.
        self.reassess_all();
        self.started = true;
        let mono = self.now.mono;
        for router in self.routers.iter_mut() {
            router.started_at = mono;
        }
        self.reassess_all();
    }

    /// Stores all changes first, and then reassesses the affected routers.
    fn apply_changes(
        &mut self,
        trackers: impl IntoIterator<Item = (TrackerId, TrackerState)>,
        sources: impl IntoIterator<Item = (RouterId, Source)>,
    ) {
        let mut watchers: Vec<RouterId> = Vec::new();
        let mut has_changed = false;
        for (id, state) in trackers {
            if self.trackers.insert(id, state) != Some(state) {
                has_changed = true;
                watchers.extend(self.watchers.get(&id).into_iter().flatten());
            }
        }
        let mut moved = Vec::new();
        for (id, source) in sources {
            if self.set_source(id, source) {
                moved.push(id);
            }
        }
        if self.stopping {
            return;
        }
        if has_changed && self.assess_fitness() {
            self.reassess_all();
            self.start_owners();
        }
        for id in watchers {
            self.reassess(id);
        }
        for id in moved {
            self.reassess(id);
            self.watch_master(id);
        }
    }

    /// Returns whether the source has changed.
    fn set_source(&mut self, id: RouterId, source: Source) -> bool {
        let Some(router) = self.routers.get_mut(id) else { return false };
        let (address, obstacle) = match source {
            Ok(address) => (address.filter(|it| Family::of(it) == router.config.family), None),
            Err(text) => (None, Some(text)),
        };
        if router.source == address && router.obstacle == obstacle {
            return false;
        }
        if address.is_none() && router.holds() && router.yielding.is_none() && !self.stopping {
            // Resign with the old address, which may still work.
            self.resign(id);
        }
        self.routers[id].source = address;
        self.routers[id].obstacle = obstacle;
        true
    }

    fn packet(&mut self, interface: InterfaceId, datagram: Datagram<'_>) {
        let Some(packet) = Packet::find(datagram) else { return };
        if !self.started || self.stopped {
            return;
        }
        let Some(id) = self.addressee(interface, &packet) else {
            self.report_unknown_vrid(&packet);
            return;
        };
        let router = &mut self.routers[id];
        if !matches!(router.state, State::Backup | State::Master) {
            return;
        }
        if router.source == Some(packet.from) && self.may_be_own(id, &packet) {
            return;
        }
        self.record_arrival();
        // If we were suspended for too long, the advert must be handled as BACKUP.
        self.stepped_down_late(id);
        self.routers[id].stats.advert_rcvd += 1;
        let verdict = examine(&self.routers[id], &packet, self.now);
        self.record_advert(id, packet.from, &verdict);
        self.handle_verdict(id, packet.from, verdict);
    }

    /// Acts on an advert that was accepted or rejected.
    pub(crate) fn handle_verdict(
        &mut self,
        id: RouterId,
        from: IpAddr,
        verdict: Result<Advert, Rejection>,
    ) {
        match verdict {
            Ok(advert) => {
                self.learn(id, &advert);
                self.accepted(id, &advert);
            }
            Err(reason) => self.reject(id, from, reason),
        }
    }

    /// The router that an advert is for. Of several unicast ones, the one with the destination
    /// address, and of these the one that has the sender as peer.
    fn addressee(&self, interface: InterfaceId, packet: &Packet<'_>) -> Option<RouterId> {
        let (family, vrid) = (packet.family(), packet.vrrp.vrid());
        let on_interface = self.receivers.get(&(Some(interface), family, vrid));
        let on_any_interface = self.receivers.get(&(None, family, vrid));
        let fit = |&id: &RouterId| {
            let router = &self.routers[id];
            match &router.config.transport {
                Transport::Multicast { group } => 2 * u8::from(*group == packet.to),
                Transport::Unicast { peers } => {
                    let ours = router.source == Some(packet.to);
                    let theirs = peers.iter().any(|peer| peer.address == packet.from);
                    2 * u8::from(ours) + u8::from(theirs)
                }
            }
        };
        let candidates = on_interface.into_iter().chain(on_any_interface).flatten().copied();
        candidates.max_by_key(|id| (fit(id), std::cmp::Reverse(*id)))
    }

    /// Updates what is known about the sender of an accepted advert.
    fn learn(&mut self, id: RouterId, advert: &Advert) {
        let (now, from) = (self.now.mono, advert.from);
        let router = &mut self.routers[id];
        if let Some(sequence) = advert.ah_sequence {
            router.ah_sequence = sequence;
            router.ah_stale = false;
            router.ah_from = Some(from);
        }
        if let Some((stamp, off)) = advert.hmac {
            router.peers.set_last_stamp(from, stamp);
            if let crate::config::Auth::Hmac(config) = &router.config.auth
                && off > config.time_window / 2
            {
                let window = config.time_window;
                if router.peers.should_report(from, SenderProblem::Clock, now) {
                    self.event(id, EventKind::ClockSkew { from, skew: off, window });
                }
            }
        }
        let router = &mut self.routers[id];
        if let Some(old) = advert.old_checksum
            && let Some(peer) = router.peers.find_mut(from)
            && std::mem::replace(&mut peer.old_checksum, old) != old
            && old
        {
            self.event(id, EventKind::OldChecksum { from });
        }
        let router = &mut self.routers[id];
        if let Some(list) = &advert.list_differs {
            router.stats.addr_list_err += 1;
            if router.peers.should_report(from, SenderProblem::AddressList, now) {
                let (missing, extra) = (list.missing.clone(), list.extra.clone());
                self.event(id, EventKind::AddressListDiffers { from, missing, extra });
            }
        }
        let router = &mut self.routers[id];
        let (theirs, ours) = (advert.interval, router.config.advert_interval);
        if theirs != ours && advert.priority > 0 {
            router.stats.advert_interval_err += 1;
            if router.peers.should_report(from, SenderProblem::Interval, now) {
                self.event(id, EventKind::IntervalDiffers { from, theirs, ours });
            }
        }
    }

    fn reject(&mut self, id: RouterId, from: IpAddr, reason: Rejection) {
        let router = &mut self.routers[id];
        router.stats.count(&reason);
        router.peers.rejected(from, &reason, self.now.mono);
        if router.peers.should_report(from, SenderProblem::from(&reason), self.now.mono) {
            self.event(id, EventKind::Rejected { from, reason });
        }
    }

    /// Whether an advert with our source address may be our own, looped back. If not, it is processed, as in
    /// Keepalived: copied configurations have the same `mcast_src_ip` on all nodes.
    fn may_be_own(&mut self, id: RouterId, packet: &Packet<'_>) -> bool {
        let (address, now) = (packet.from, self.now.mono);
        let router = &mut self.routers[id];
        let priority = packet.vrrp.priority();
        if router.state == State::Master && priority == router.priority_as_master() {
            if router.peers.should_report(address, SenderProblem::Loop, now) {
                self.event(id, EventKind::PossibleLoop { address });
            }
            return true;
        }
        // A resignation, a probe, or an advert from before the priority or the state changed.
        let was_just_sent = router.last_priorities.contains(&Some(priority))
            && router
                .last_advert
                .is_some_and(|last| now.since(last) < router.config.advert_interval);
        // The peer list may include this node, and no other machine can have our unicast source. Any host could replay
        // an advert that we have signed.
        was_just_sent
            || router.config.transport.is_unicast()
            || matches!(router.config.auth, Auth::Hmac(_))
    }

    fn report_unknown_vrid(&mut self, packet: &Packet<'_>) {
        let (from, vrid) = (packet.from, packet.vrrp.vrid());
        if self.log_unknown_vrids
            && self.unknown_senders.should_report(from, SenderProblem::Interval, self.now.mono)
        {
            let kind = EventKind::UnknownVrid { from, vrid };
            let event = Event { time: self.now, router: None, name: String::new(), kind };
            self.out(Output::Event(event));
        }
    }

    fn take_due(&mut self, id: RouterId) -> Option<(Timer, Time)> {
        let now = self.now.mono;
        let timers = &mut self.routers[id].timers;
        let before = timers.next();
        let due = timers.take_due(now);
        let after = timers.next();
        self.queue.update(id, before, after);
        due
    }

    /// Sets or clears a timer.
    pub(crate) fn arm(&mut self, id: RouterId, timer: Timer, at: Option<Time>) {
        let timers = &mut self.routers[id].timers;
        let before = timers.next();
        timers.set(timer, at);
        let after = timers.next();
        self.queue.update(id, before, after);
    }

    /// Clears all timers of a router.
    pub(crate) fn disarm_all(&mut self, id: RouterId) {
        let timers = &mut self.routers[id].timers;
        let before = timers.next();
        timers.clear();
        self.queue.update(id, before, None);
    }

    pub(crate) fn out(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Emits an event about a router.
    pub(crate) fn event(&mut self, id: RouterId, kind: EventKind) {
        if matches!(kind, EventKind::Transition { .. }) {
            self.record_moment();
        }
        let name = self.routers[id].config.name.clone();
        self.out(Output::Event(Event { time: self.now, router: Some(id), name, kind }));
    }

    /// Emits an event about an ordinary advert, unless there were too many recently.
    pub(crate) fn log_advert(&mut self, id: RouterId, kind: EventKind) {
        if self.routers[id].peers.may_log_advert(self.now.mono) {
            self.event(id, kind);
        }
    }

    /// Emits an event about a group.
    pub(crate) fn group_event(&mut self, group: usize, kind: EventKind) {
        let name = self.groups[group].config.name.clone();
        self.out(Output::Event(Event { time: self.now, router: None, name, kind }));
    }

    /// Emits a notification about a router.
    pub(crate) fn notify(&mut self, id: RouterId, kind: NotifyKind) {
        let router = &self.routers[id];
        let (name, priority) = (router.config.name.clone(), router.effective);
        let subject = Subject::Instance;
        self.out(Output::Notify(Notify { subject, router: Some(id), name, kind, priority }));
    }

    /// Emits a notification about a group.
    pub(crate) fn notify_group(&mut self, group: usize, kind: NotifyKind) {
        let name = self.groups[group].config.name.clone();
        let subject = Subject::Group;
        self.out(Output::Notify(Notify { subject, router: None, name, kind, priority: 0 }));
    }

    /// Checks the engine's invariants, in debug builds only.
    pub(crate) fn check_invariants(&self) {
        // With very many routers the checks would dominate the run time.
        if !cfg!(debug_assertions) || self.order.len() > 64 {
            return;
        }
        let mut waiting = 0;
        for &id in &self.order {
            let router = &self.routers[id];
            let name = &router.config.name;
            let next = router.timers.next();
            waiting += usize::from(next.is_some());
            debug_assert!(
                next.is_none_or(|at| self.queue.contains(at, id)),
                "{name}: timer is not in the queue"
            );
            let timer = |timer| router.timers.at(timer).is_some();
            let (advert, down) = (timer(Timer::Advert), timer(Timer::MasterDown));
            match router.state {
                State::Init | State::Fault => {
                    debug_assert!(next.is_none(), "{name}: idle router has a timer");
                }
                State::Backup => {
                    debug_assert!(
                        down && !advert,
                        "{name}: BACKUP needs the master-down timer and no advert timer"
                    );
                }
                State::Master if router.yielding.is_some() => {
                    debug_assert!(
                        timer(Timer::Yield) && !advert && !down,
                        "{name}: yielding router needs the yield timer only"
                    );
                }
                State::Master => debug_assert!(
                    advert && !down,
                    "{name}: MASTER needs the advert timer and no master-down timer"
                ),
            }
            debug_assert!(router.yielding.is_none() || router.state == State::Master);
            debug_assert!(!router.wants_master || router.state == State::Backup);
            debug_assert!(!router.stopped || router.state == State::Init);
            debug_assert!(
                (router.state == State::Fault) != router.faults.is_empty()
                    || !self.started
                    || self.stopping
            );
            let Some(group) = router.group else { continue };
            debug_assert!(self.groups[group].members.contains(&id));
        }
        debug_assert_eq!(waiting, self.queue.len(), "timers without a router");
    }
}

/// Routers by id. Ids within the engine (`order`, `receivers`, groups, queue) are always valid; ids
/// from callers are looked up with `get`.
#[derive(Debug, Default)]
pub(crate) struct Routers(Vec<Option<Box<Router>>>);

impl Routers {
    pub(crate) fn get(&self, id: RouterId) -> Option<&Router> {
        self.0.get(id.0 as usize)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, id: RouterId) -> Option<&mut Router> {
        self.0.get_mut(id.0 as usize)?.as_deref_mut()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Router> {
        self.0.iter_mut().flatten().map(Box::as_mut)
    }

    pub(crate) fn add(&mut self, config: RouterConfig, now: Time) -> RouterId {
        let id = RouterId(self.0.len() as u32); // fewer than 2^32 are ever configured
        self.0.push(Some(Box::new(Router::new(id, config, now))));
        id
    }

    pub(crate) fn remove(&mut self, id: RouterId) {
        if let Some(slot) = self.0.get_mut(id.0 as usize) {
            *slot = None;
        }
    }
}

impl Index<RouterId> for Routers {
    type Output = Router;

    fn index(&self, id: RouterId) -> &Router {
        self.get(id).unwrap_or_else(|| unreachable!("{id:?} was removed"))
    }
}

impl IndexMut<RouterId> for Routers {
    fn index_mut(&mut self, id: RouterId) -> &mut Router {
        self.get_mut(id).unwrap_or_else(|| unreachable!("{id:?} was removed"))
    }
}
