//! The phases of all routers, and the commands that wait for them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use control::Timestamp;
use control::drain::exchange::{Acceptance, Message};
use control::drain::{DrainEnd, DrainOutcome, Forwarding, HandoverPreview, exchange};
use control::proxy::{RELEASE_WITHIN, STOP_DRAIN_LIMIT};
use vrrp::{Engine, Now, RouterId, State, Time};

use crate::drain::Drain;
use crate::leases::Leases;
use crate::offer::Offer;
use crate::{
    Event, Host, Input, Kept, MAX_DEADLINE, Output, Progress, Proof, SavedDrain, SavedDrains,
    Scope, Survey, Timer, tolerated_silence,
};

/// The longest that a command waits for the other nodes.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest that a move without forwarding waits for open connections to end. That comes before the resignation,
/// because the successor resets every connection whose packets reach it.
const GRACE: Duration = Duration::from_secs(2);
/// How long an invitation outlasts the expected preemption, and an offer its last invitation.
const INVITATION_MARGIN: Duration = Duration::from_millis(1500);
/// How long addresses stay after a successor's first advert, which it sends before it has added them one by one: the
/// minimum, the time per address, and the maximum.
const LINGER: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(2), Duration::from_secs(1)];
/// The longest wait for connections to be closed, without a drain and after one.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between surveys during a drain.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause between surveys until the switch is complete. QUIC connections stall if they are not listed.
const SWITCHING_INTERVAL: Duration = Duration::from_millis(100);
/// The longest drain of a daemon that stops. The unit's `TimeoutStopSec` allows for it.
const DAEMON_STOP_LIMIT: Duration = Duration::from_secs(20);
/// The longest drain for a proxy that stops. The proxy waits a little longer.
const PROXY_STOP_LIMIT: Duration = STOP_DRAIN_LIMIT.saturating_sub(Duration::from_secs(5));
/// With long intervals, a successor takes longer than the proxy waits. The proxy is released just before: one that
/// exits by itself has failed, and a restart would cost an election.
const PROXY_TIMEOUT: Duration = RELEASE_WITHIN.saturating_sub(Duration::from_millis(250));

const NOT_INVITED: &str = "the new master has not asked for a drain in time: it is outside the \
                           group, or took over at once, as with priority 255";

/// The moves of this node's routers, and its forwarding for other nodes.
#[derive(Debug)]
pub struct Handover<C> {
    /// `Message::sender`
    sender: u64,
    moves: BTreeMap<RouterId, Move>,
    outcomes: BTreeMap<RouterId, DrainOutcome>,
    requests: Vec<Request<C>>,
    /// The routers that are about to preempt, and until when their masters are invited.
    invitations: BTreeMap<RouterId, Time>,
    leases: Leases,
    surveys: Surveys,
    /// The addresses of each [`Output::Close`] that has no result yet, and the last id.
    closes: (BTreeMap<u64, Vec<IpAddr>>, u64),
    /// Set while the daemon stops: whether the addresses stay.
    stop: Option<bool>,
    /// Set while a proxy waits: the routers that depend on it, and until when it waits for their successors.
    proxy: Option<(Vec<RouterId>, Time)>,
    /// The routers that only the proxy's stop has handed over, and that rejoin the election once it is down. Each has
    /// all its names since then, because the next process may start with the configuration before a reload.
    returning: BTreeMap<RouterId, Vec<String>>,
    /// The last [`Output::Keep`] and [`Output::Save`].
    kept: Kept,
    saved: (Option<SavedDrains>, Vec<String>),
    outputs: VecDeque<Output<C>>,
    timeout: Option<Time>,
}

#[derive(Debug)]
struct Move {
    name: String,
    phase: Phase,
    /// The addresses that leave the machine.
    addresses: Vec<IpAddr>,
    /// The result of the last survey.
    connections: Option<u64>,
    /// A handover or a stop waits for it, not only a dry run or an invitation.
    is_planned: bool,
    invited_until: Option<Time>,
    /// A service manager waits, so a drain ends no later than this.
    latest: Option<Time>,
    /// A proxy that stops waits as long as the addresses are leaving.
    holds_proxy: bool,
}

#[derive(Debug)]
enum Phase {
    /// MASTER. The other nodes are asked to forward.
    Offered(Offer),
    /// MASTER. There will be no drain, so connections get time to end if the move is planned.
    Grace { obstacle: String, since: Time },
    /// It resigns, and waits for a successor: with an agreed offer, or with an obstacle.
    Yielding(Result<Offer, String>),
    /// The successor is adding the addresses, so they stay for a moment.
    Lingering { obstacle: String, until: Time },
    /// The addresses are on no interface, but their connections continue.
    Draining(Drain),
    /// Waits for the result of the [`Output::Close`] with this id.
    Closing { id: u64, until: Time, after: After },
}

/// What precedes [`Phase::Closing`].
#[derive(Debug)]
enum After {
    /// The drain stays in place, so that peers learn of the close.
    Drain(Drain, DrainEnd, String),
    /// The addresses stay, so that peers learn of the close. An unplanned move has no obstacle.
    Lingering(Option<String>),
    /// The addresses are gone.
    Removal(Option<String>),
}

/// A command that waits.
#[derive(Debug)]
struct Request<C> {
    goal: Goal<C>,
    routers: Vec<RouterId>,
    since: Time,
}

#[derive(Debug)]
enum Goal<C> {
    Handover,
    /// `is_extended`: the supervisor knows of the grace period.
    Stop {
        grace: Duration,
        is_extended: bool,
    },
    Preview {
        client: C,
        deadline: Duration,
    },
    /// `silent`: the nodes that have not responded to the invitation. `promised`: an offer for these will come.
    Reclaim {
        client: C,
        silent: Vec<IpAddr>,
        promised: HashSet<IpAddr>,
    },
}

#[derive(Debug, Default)]
struct Surveys {
    /// When the running survey started.
    running: Option<Time>,
    due: Option<Time>,
    /// The last message had offers or invitations, so the other nodes wait for another.
    owes_message: bool,
    /// [`Survey::has_transparent`]
    has_transparent: bool,
}

impl Move {
    fn new(name: String, addresses: Vec<IpAddr>, phase: Phase) -> Self {
        let (connections, is_planned, invited_until, latest, holds_proxy) = Default::default();
        Self { name, phase, addresses, connections, is_planned, invited_until, latest, holds_proxy }
    }

    fn drain(&self) -> Option<&Drain> {
        match &self.phase {
            Phase::Draining(it) | Phase::Closing { after: After::Drain(it, ..), .. } => Some(it),
            _ => None,
        }
    }

    fn offer(&self) -> Option<&Offer> {
        match &self.phase {
            Phase::Offered(it) | Phase::Yielding(Ok(it)) => Some(it),
            _ => self.drain().map(|it| &it.offer),
        }
    }

    fn offer_mut(&mut self) -> Option<&mut Offer> {
        match &mut self.phase {
            Phase::Offered(it) | Phase::Yielding(Ok(it)) => Some(it),
            Phase::Draining(it) | Phase::Closing { after: After::Drain(it, ..), .. } => {
                Some(&mut it.offer)
            }
            _ => None,
        }
    }

    /// Whether the router has withdrawn its addresses.
    fn has_left(&self) -> bool {
        !matches!(self.phase, Phase::Offered(_) | Phase::Grace { .. } | Phase::Yielding(_))
    }

    fn is_lingering(&self) -> bool {
        matches!(
            self.phase,
            Phase::Lingering { .. } | Phase::Closing { after: After::Lingering(_), .. }
        )
    }

    /// Whether HTTP clients are asked to reconnect. Before a drain they would only come back to this node.
    fn moves_clients(&self) -> bool {
        match self.phase {
            Phase::Offered(_) | Phase::Yielding(Ok(_)) => self.holds_proxy,
            Phase::Grace { .. } | Phase::Lingering { .. } => self.is_planned,
            Phase::Yielding(Err(_)) | Phase::Draining(_) => true,
            Phase::Closing { .. } => false,
        }
    }

    fn is_surveyed(&self) -> bool {
        self.offer().is_some() || self.moves_clients()
    }

    fn is_switching(&self) -> bool {
        self.is_surveyed() && self.drain().is_none_or(Drain::is_switching)
    }

    fn set_deadline(&mut self, at: Time) {
        if let Phase::Draining(drain) = &mut self.phase {
            drain.progress.deadline = self.latest.map_or(at, |latest| at.min(latest));
        }
    }

    fn end_by(&mut self, latest: Time) {
        self.latest = Some(self.latest.map_or(latest, |it| it.min(latest)));
        if let Some(deadline) = self.drain().map(|it| it.progress.deadline) {
            self.set_deadline(deadline);
        }
    }

    /// Withdraws the offer, or interrupts the drain.
    fn fail(&mut self, obstacle: String, now: Time) {
        match &mut self.phase {
            Phase::Offered(_) => {
                (self.phase, self.connections) = (Phase::Grace { obstacle, since: now }, None);
            }
            Phase::Yielding(plan @ Ok(_)) => *plan = Err(obstacle),
            Phase::Draining(drain) => drain.interrupt(obstacle),
            _ => {}
        }
    }
}

impl<C> Handover<C> {
    /// `sender` distinguishes this daemon's messages from those of other daemons, and of earlier ones on this node.
    pub fn new(sender: u64) -> Self {
        Self {
            sender,
            moves: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            requests: Vec::new(),
            invitations: BTreeMap::new(),
            leases: Leases::default(),
            surveys: Surveys::default(),
            closes: Default::default(),
            stop: None,
            proxy: None,
            returning: BTreeMap::new(),
            kept: Kept::default(),
            saved: Default::default(),
            outputs: VecDeque::new(),
            timeout: None,
        }
    }

    /// Continues after the last [`Output::Save`] of an earlier process. [`Input::Holding`] must follow.
    pub fn resume(&mut self, drains: Option<SavedDrains>, returning: Vec<String>, engine: &Engine) {
        self.saved = (drains.clone(), returning.clone());
        for name in returning {
            if let Some(router) = engine.find(&name) {
                self.returning.entry(router).or_default().push(name);
            }
        }
        let Some(SavedDrains { sender, drains }) = drains else { return };
        (self.sender, self.surveys.due) = (sender, Some(Time::ZERO));
        for SavedDrain { instance, endpoints, progress } in drains {
            let Some(router) = engine.find(&instance) else { continue };
            let offer = Offer::resumed(endpoints);
            let (addresses, phase) =
                (offer.addresses(), Phase::Draining(Drain::new(offer, progress)));
            self.moves.insert(router, Move::new(instance, addresses, phase));
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, input: Input<C>, host: &dyn Host, now: Now) {
        let (engine, mono) = (host.engine(), now.mono);
        self.timeout = Some(mono);
        match input {
            Input::Handover { router, deadline } => {
                for member in engine.members(router) {
                    self.returning.remove(&member);
                    if let (Some(it), Some(deadline)) = (self.moves.get_mut(&member), deadline) {
                        it.set_deadline(mono + deadline.min(MAX_DEADLINE));
                    }
                }
                self.hand_over(router, deadline, host, mono);
            }
            Input::Preview { router, deadline, client } => {
                let mut routers = engine.members(router);
                routers.retain(|&it| engine.holds(it));
                routers.iter().for_each(|&it| self.offer(it, deadline, false, host, mono));
                let limits = routers.iter().map(|&it| limit(it, deadline, host));
                let goal = Goal::Preview { client, deadline: limits.max().unwrap_or_default() };
                self.requests.push(Request { goal, routers, since: mono });
            }
            Input::Reclaim { router, client } => self.reclaim(router, client, host, mono),
            Input::Stop { grace, keeps_addresses } => self.stop(grace, keeps_addresses, host, mono),
            Input::ProxyStops(dependents) => self.proxy_stops(dependents, host, mono),
            Input::ProxyGone => {
                self.proxy = None;
                for router in std::mem::take(&mut self.returning).into_keys() {
                    self.cancel(router);
                    self.outputs.push_back(Output::Reclaim { router, client: None });
                }
            }
            Input::Preempting(router) => {
                let expected = engine.router(router).and_then(|it| it.master_down_at);
                if let Some(at) = expected.filter(|_| !host.other_nodes().is_empty()) {
                    self.invite(router, at, engine);
                }
            }
            Input::Holding => self.holding(host, now),
            Input::Withdraw { router, is_followed } => {
                self.withdraw(router, is_followed, host, now);
            }
            Input::Interrupt(reason) => self.interrupt(&reason, mono),
            Input::Surveyed(result) => self.surveyed(result, host, mono),
            Input::Closed { id, count } => {
                self.closes.0.remove(&id);
                let is_match =
                    |it: &Move| matches!(it.phase, Phase::Closing { id: it, .. } if it == id);
                if let Some((&router, _)) = self.moves.iter().find(|(_, it)| is_match(it)) {
                    self.finish(router, Some(count), host, now);
                }
            }
            Input::Message { message, client } => self.accept(message, client, host, mono),
            Input::Forwarding { sender, addresses } => self.leases.installed(sender, addresses),
            Input::Response { node, sequence, result, proofs } => {
                self.responded((node, sequence), &result, &proofs, mono);
            }
        }
    }

    /// Follows the engine, and ends the waits that are over.
    pub fn handle_timeout(&mut self, host: &dyn Host, now: Now) {
        let mut timer = Timer { now: now.mono, next: None };
        self.leases.advance(&mut timer, &mut self.outputs);
        if self.surveys.has_transparent {
            self.require_gateways(host.engine(), now.mono);
        }
        for router in Vec::from_iter(self.moves.keys().copied()) {
            self.advance_move(router, host, now, &mut timer);
        }
        for request in std::mem::take(&mut self.requests) {
            self.advance_request(request, host, &mut timer);
        }
        self.advance_proxy(host, &mut timer);
        self.start_survey(&mut timer);
        self.timeout = timer.next;
    }

    /// When [`Self::handle_timeout`] is due.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.timeout
    }

    /// The next action.
    pub fn poll_output(&mut self) -> Option<Output<C>> {
        // A survey needs the kernel objects of its offers.
        if !matches!(self.outputs.front(), None | Some(Output::Survey(_))) {
            return self.outputs.pop_front();
        }
        let (kept, saved) = (self.wanted_in_kernel(), self.wanted_in_store());
        if kept != self.kept {
            self.kept = kept.clone();
            Some(Output::Keep(kept))
        } else if saved != self.saved {
            self.saved = saved.clone();
            Some(Output::Save(saved.0, saved.1))
        } else {
            self.outputs.pop_front()
        }
    }

    /// Whether connections are still served or being closed, or the other nodes still assume so. A role that stops
    /// waits until this is false.
    pub fn is_busy(&self) -> bool {
        self.surveys.owes_message || self.moves.values().any(Move::has_left)
    }

    /// Whether the router has left, and it is not known yet whether its connections are kept.
    pub fn is_undecided(&self, router: RouterId) -> bool {
        let is_kept = |it: &Move| matches!(&it.phase, Phase::Draining(it) if it.is_confirmed());
        self.moves.get(&router).is_some_and(|it| it.has_left() && !is_kept(it))
    }

    /// The routers that have left, but whose addresses are still on their interfaces.
    pub fn lingering(&self) -> impl Iterator<Item = RouterId> {
        self.moves.iter().filter(|(_, it)| it.is_lingering()).map(|(router, _)| *router)
    }

    /// Whether a proxy that was told to stop has caused anything that [`Input::ProxyGone`] ends.
    pub fn awaits_proxy(&self) -> bool {
        self.proxy.is_some() || !self.returning.is_empty()
    }

    /// The router's drain in progress.
    pub fn drain(&self, router: RouterId, now: Time) -> Option<control::drain::Drain> {
        let it = self.moves.get(&router)?;
        let Progress { since, deadline, successor } = it.drain()?.progress;
        let (addresses, connections) = (it.addresses.clone(), it.connections);
        let deadline_in = deadline.since(now).as_secs_f64();
        Some(control::drain::Drain { addresses, successor, since, deadline_in, connections })
    }

    /// How the router's last planned move has ended for its connections.
    pub fn outcome(&self, router: RouterId) -> Option<&DrainOutcome> {
        self.outcomes.get(&router)
    }

    /// The nodes for which the packets of some of these addresses are forwarded.
    pub fn forwarding(&self, addresses: &[IpAddr], now: Time) -> Vec<Forwarding> {
        self.leases.of(addresses, now)
    }

    // ---- commands ---------------------------------------------------------------------------

    fn hand_over(
        &mut self,
        router: RouterId,
        deadline: Option<Duration>,
        host: &dyn Host,
        now: Time,
    ) {
        let engine = host.engine();
        let mut routers = engine.members(router);
        routers.retain(|&it| is_serving(engine, it));
        if !routers.is_empty() && self.handover_of(router).is_none() {
            routers.iter().for_each(|&it| self.offer(it, deadline, true, host, now));
            self.requests.push(Request { goal: Goal::Handover, routers, since: now });
        }
    }

    /// The index of the request that hands this router over.
    fn handover_of(&self, router: RouterId) -> Option<usize> {
        let is_match =
            |it: &Request<C>| matches!(it.goal, Goal::Handover) && it.routers.contains(&router);
        self.requests.iter().position(is_match)
    }

    /// Cancels a handover that has not resigned yet. Returns whether there was one.
    fn cancel(&mut self, router: RouterId) -> bool {
        let Some(index) = self.handover_of(router) else { return false };
        let Request { routers, .. } = self.requests.remove(index);
        for router in routers.iter().filter(|_| self.stop.is_none()) {
            self.moves.entry(*router).and_modify(|it| {
                (it.is_planned, it.latest, it.holds_proxy) = (false, None, false);
            });
        }
        self.outputs.push_back(Output::Cancelled(routers));
        true
    }

    /// Unlike a preemption, this has no timer during which the master could make its offer, so it waits for that.
    fn reclaim(&mut self, router: RouterId, client: C, host: &dyn Host, now: Time) {
        let (engine, silent) = (host.engine(), host.other_nodes());
        if engine.is_handed_over(router) && engine.master(router).is_some() && !silent.is_empty() {
            self.invite(router, now + AGREEMENT_TIMEOUT, engine);
            let goal = Goal::Reclaim { client, silent, promised: HashSet::new() };
            self.requests.push(Request { goal, routers: engine.members(router), since: now });
        } else {
            let client = Some((client, self.cancel(router)));
            self.outputs.push_back(Output::Reclaim { router, client });
        }
    }

    fn stop(&mut self, grace: Duration, keeps_addresses: bool, host: &dyn Host, now: Time) {
        self.stop = Some(keeps_addresses);
        let engine = host.engine();
        let routers = engine.routers().filter(|&it| !keeps_addresses && is_serving(engine, it));
        let routers: Vec<_> = routers.collect();
        routers.iter().for_each(|&it| self.offer(it, None, true, host, now));
        self.moves.values_mut().for_each(|it| it.end_by(now + DAEMON_STOP_LIMIT));
        if self.moves.values().any(|it| it.offer().is_some()) {
            let exit = DAEMON_STOP_LIMIT + DRAIN_CLOSE_TIMEOUT;
            self.outputs.push_back(Output::ExtendStop { resignation: AGREEMENT_TIMEOUT, exit });
        }
        let goal = Goal::Stop { grace: grace.min(GRACE), is_extended: false };
        self.requests.push(Request { goal, routers, since: now });
    }

    fn proxy_stops(&mut self, dependents: Vec<RouterId>, host: &dyn Host, now: Time) {
        let engine = host.engine();
        // Collect these first, because the first member's handover includes its whole sync group.
        let is_new = |it: &&RouterId| is_serving(engine, **it) && self.handover_of(**it).is_none();
        for router in Vec::from_iter(dependents.iter().filter(is_new).copied()) {
            self.returning.insert(router, vec![name_of(engine, router)]);
            self.hand_over(router, None, host, now);
        }
        for member in dependents.iter().flat_map(|&it| engine.members(it)) {
            if let Some(it) = self.moves.get_mut(&member) {
                it.end_by(now + PROXY_STOP_LIMIT);
                it.holds_proxy = true;
            }
        }
        self.survey_soon();
        let earlier = self.proxy.take().into_iter().flat_map(|(routers, _)| routers);
        self.proxy = Some((earlier.chain(dependents).collect(), now + PROXY_TIMEOUT));
    }

    /// Asks the other nodes to forward the connections of a MASTER once it has moved, or records why they cannot. The
    /// offer of a planned move is not replaced.
    fn offer(
        &mut self,
        router: RouterId,
        deadline: Option<Duration>,
        is_planned: bool,
        host: &dyn Host,
        now: Time,
    ) {
        let is_final = |it: &Move| it.is_planned || !is_planned && it.offer().is_some();
        if self.moves.get(&router).is_some_and(is_final) {
            return;
        }
        let before = self.moves.remove(&router);
        let (addresses, phase) = match plan(router, deadline, host) {
            Ok(new) => {
                let old = before.as_ref().and_then(Move::offer);
                let old = old.filter(|it| it.endpoints == new.endpoints).cloned();
                let (limit, mut offer) = (new.limit, old.unwrap_or(new));
                offer.limit = limit;
                (offer.addresses(), Phase::Offered(offer))
            }
            Err(obstacle) => {
                (host.leaving_addresses(router), Phase::Grace { obstacle, since: now })
            }
        };
        let invited_until = before.and_then(|it| it.invited_until);
        let it = Move::new(name_of(host.engine(), router), addresses, phase);
        self.moves.insert(router, Move { is_planned, invited_until, ..it });
        self.survey_soon();
    }

    fn interrupt(&mut self, reason: &str, now: Time) {
        self.moves.values_mut().for_each(|it| it.fail(reason.to_owned(), now));
    }

    /// Ends the request if it has nothing to wait for, and keeps it otherwise.
    fn advance_request(&mut self, mut request: Request<C>, host: &dyn Host, timer: &mut Timer) {
        let is_ready = match request.goal {
            Goal::Handover => self.may_resign(&request, GRACE, host, timer),
            Goal::Stop { grace, .. } => self.may_resign(&request, grace, host, timer),
            Goal::Preview { .. } => {
                let nodes = host.other_nodes();
                let mut offers =
                    request.routers.iter().filter_map(|it| self.moves.get(it)?.offer());
                offers.all(|it| it.is_decided(&nodes))
                    || !timer.waits_for(request.since + AGREEMENT_TIMEOUT)
            }
            Goal::Reclaim { ref silent, ref promised, .. } => {
                let is_ready = |ip| match promised.contains(&ip) {
                    true => self.leases.has_offer(ip),
                    false => silent.is_empty() || !promised.is_empty(),
                };
                request.routers.iter().flat_map(|&it| host.configured_addresses(it)).all(is_ready)
                    || !timer.waits_for(request.since + AGREEMENT_TIMEOUT)
            }
        };
        if let Goal::Stop { grace, is_extended: is_extended @ false } = &mut request.goal
            && self.moves.values().any(|it| it.offer().is_none() && it.connections > Some(0))
        {
            *is_extended = true;
            self.outputs
                .push_back(Output::ExtendStop { resignation: Duration::ZERO, exit: *grace });
        }
        if !is_ready {
            return self.requests.push(request);
        }
        let Request { goal, routers, since } = request;
        let output = match goal {
            Goal::Handover => {
                self.start_yielding(&routers, timer.now);
                Output::Resign(routers)
            }
            Goal::Stop { .. } => {
                self.start_yielding(&routers, timer.now);
                Output::Stop { waited: timer.now.since(since) }
            }
            Goal::Preview { client, deadline } => self.preview(&routers, deadline, client, host),
            Goal::Reclaim { client, .. } => {
                Output::Reclaim { router: routers[0], client: Some((client, false)) }
            }
        };
        self.outputs.push_back(output);
    }

    /// Whether each router has an agreed offer, or has had its grace period.
    fn may_resign(
        &mut self,
        request: &Request<C>,
        grace: Duration,
        host: &dyn Host,
        timer: &mut Timer,
    ) -> bool {
        let (nodes, mut is_ready) = (host.other_nodes(), true);
        for router in &request.routers {
            let Some(it) = self.moves.get_mut(router) else { continue };
            if let Phase::Offered(offer) = &it.phase {
                if !offer.is_decided(&nodes) && timer.waits_for(request.since + AGREEMENT_TIMEOUT) {
                    is_ready = false;
                } else if let Some(obstacle) = offer.obstacle(&nodes) {
                    it.fail(obstacle, timer.now);
                    self.surveys.due = Some(Time::ZERO);
                }
            }
            if let Phase::Grace { since, .. } = it.phase {
                let is_idle = it.addresses.is_empty() || it.connections == Some(0);
                is_ready &= is_idle || !timer.waits_for(since + grace);
            }
        }
        is_ready
    }

    fn start_yielding(&mut self, routers: &[RouterId], now: Time) {
        for router in routers {
            let Some(mut it) = self.moves.remove(router) else { continue };
            it.phase = match it.phase {
                Phase::Offered(offer) => Phase::Yielding(Ok(offer)),
                Phase::Grace { obstacle, .. } => Phase::Yielding(Err(obstacle)),
                other => other,
            };
            // The proxy counts its timeout only while no address is leaving.
            if let Some((_, until)) = self.proxy.as_mut().filter(|_| it.holds_proxy) {
                *until = now + PROXY_TIMEOUT;
            }
            self.moves.insert(*router, it);
        }
    }

    fn preview(
        &self,
        routers: &[RouterId],
        deadline: Duration,
        client: C,
        host: &dyn Host,
    ) -> Output<C> {
        let nodes = host.other_nodes();
        let (mut addresses, mut obstacles) = (Vec::new(), Vec::new());
        let mut forwarders = BTreeSet::new();
        for (&router, it) in routers.iter().filter_map(|it| self.moves.get_key_value(it)) {
            let leaving = host.leaving_addresses(router);
            let obstacle = match &it.phase {
                Phase::Grace { obstacle, .. } | Phase::Yielding(Err(obstacle)) => {
                    Some(obstacle.clone())
                }
                _ => it.offer().and_then(|it| it.obstacle(&nodes)),
            };
            obstacles.extend(obstacle.map(|it| (leaving.is_empty(), it)));
            forwarders.extend(it.offer().into_iter().flat_map(Offer::forwarders).cloned());
            addresses.extend(leaving);
        }
        // A member without addresses has no connections to lose.
        let obstacle =
            obstacles.into_iter().find(|(is_empty, _)| !is_empty || addresses.is_empty());
        let preview = HandoverPreview {
            instances: routers.iter().map(|&it| name_of(host.engine(), it)).collect(),
            open: Vec::new(),
            deadline: deadline.as_secs_f64(),
            forwarders: forwarders.into_iter().collect(),
            obstacle: obstacle.map(|(_, it)| it),
        };
        Output::Preview { client, preview, addresses }
    }

    /// Lets the proxy stop once no router needs it.
    fn advance_proxy(&mut self, host: &dyn Host, timer: &mut Timer) {
        let Some((dependents, until)) = &self.proxy else { return };
        let (engine, has_time) = (host.engine(), timer.waits_for(*until));
        let needs_proxy = |router: &RouterId| match self.moves.get(router) {
            Some(it @ Move { phase: Phase::Offered(_) | Phase::Grace { .. }, .. }) => it.is_planned,
            Some(Move { phase: Phase::Yielding(_), .. }) => has_time,
            Some(it) if it.is_lingering() => true,
            _ => has_time && engine.is_yielding(*router),
        };
        // A BACKUP may have become MASTER meanwhile, if the other node's proxy stops too.
        let in_vain = dependents.iter().any(|&it| engine.state(it) == Some(State::Master));
        // An anycast drain may outlast the proxy's timeout, unless that would harm a router that is still MASTER.
        let is_announced = host.is_anycast_draining() && (has_time || !in_vain);
        if !is_announced && !dependents.iter().any(needs_proxy) {
            self.proxy = None;
            self.outputs.push_back(Output::ReleaseProxy { is_still_master: in_vain });
        }
    }

    // ---- phases -----------------------------------------------------------------------------

    /// Ends the closes and drains of addresses that a router holds again.
    fn holding(&mut self, host: &dyn Host, now: Now) {
        let engine = host.engine();
        self.outcomes.retain(|&router, _| engine.config(router).is_some());
        for (&router, names) in &mut self.returning {
            let name = engine.config(router).map(|it| &it.name).filter(|it| !names.contains(it));
            names.extend(name.cloned());
        }
        if self.moves.is_empty() && self.closes.0.is_empty() {
            return;
        }
        let masters = engine.routers().filter(|&it| engine.holds(it));
        let held: HashSet<_> = masters.flat_map(|it| host.configured_addresses(it)).collect();
        for (&id, addresses) in &mut self.closes.0 {
            let back = addresses.extract_if(.., |ip| held.contains(ip));
            self.outputs.extend(back.map(|address| Output::Spare { id, address }));
        }
        for router in Vec::from_iter(self.moves.keys().copied()) {
            let Some(it) = self.moves.get_mut(&router) else { continue };
            match engine.config(router) {
                Some(config) => it.name.clone_from(&config.name),
                None => it.fail("a reload has removed the instance".to_owned(), now.mono),
            }
            if engine.holds(router) && !it.has_left() {
                // A reload may have changed the leaving addresses, and the nodes' probes do not cover the new ones.
                match (it.offer_mut(), host.endpoints(router)) {
                    (Some(offer), Ok(new)) if new != offer.endpoints => {
                        *offer = Offer::new(new, offer.limit);
                    }
                    (_, Err(obstacle)) => it.fail(obstacle, now.mono),
                    _ => {}
                }
                it.addresses =
                    it.offer().map_or_else(|| host.leaving_addresses(router), Offer::addresses);
                continue;
            }
            it.addresses.retain(|ip| !held.contains(ip));
            if let Some(offer) = it.offer_mut() {
                offer.endpoints.retain(|it| !held.contains(&it.ip));
            }
            if engine.holds(router) || it.drain().is_some() && it.addresses.is_empty() {
                let Some(it) = self.remove(router).filter(|it| it.drain().is_some()) else {
                    continue;
                };
                let end = (DrainEnd::Returned, "this node is MASTER again");
                self.record_drain(router, it.name, end, 0, now);
            }
        }
    }

    fn withdraw(&mut self, router: RouterId, is_followed: bool, host: &dyn Host, now: Now) {
        let engine = host.engine();
        let (nodes, is_yielding) = (host.other_nodes(), engine.is_yielding(router));
        let plan = match self.moves.get(&router).map(|it| &it.phase) {
            Some(Phase::Lingering { .. } | Phase::Closing { after: After::Lingering(_), .. }) => {
                return;
            }
            // A resumed engine withdraws the addresses of every BACKUP.
            Some(Phase::Draining(_) | Phase::Closing { .. }) => {
                return self.outputs.push_back(Output::Remove(router));
            }
            _ if self.stop == Some(true) => return drop(self.remove(router)),
            // A preemption does not wait for the responses, but the master has to prove the path all the same.
            Some(Phase::Offered(offer)) => match offer.obstacle(&nodes) {
                Some(obstacle) if offer.is_decided(&nodes) => Err(obstacle),
                _ => Ok(offer.clone()),
            },
            Some(Phase::Yielding(plan)) => plan.clone(),
            Some(Phase::Grace { obstacle, .. }) => Err(obstacle.clone()),
            None => Err(plan(router, None, host).err().unwrap_or_else(|| NOT_INVITED.to_owned())),
        };
        let mut it = self.remove(router).unwrap_or_else(|| {
            Move::new(name_of(engine, router), Vec::new(), Phase::Yielding(plan.clone()))
        });
        self.outcomes.remove(&router);
        let obstacle = match plan {
            // A member of a sync group moves with the others, even if its successor's advert is lost.
            Ok(offer)
                if is_followed || is_yielding || engine.state(router) == Some(State::Backup) =>
            {
                return self.start_drain(router, it, offer, host, now);
            }
            plan => plan.err().filter(|_| is_followed || is_yielding),
        };
        it.addresses = host.resettable_addresses(router);
        let is_exclusive = engine.config(router).is_some_and(|it| it.is_exclusive);
        it.phase = match obstacle {
            // With a VMAC both would respond from one MAC address, and switches would follow the last response.
            Some(obstacle) if is_followed && !is_exclusive && !host.has_vmac(router) => {
                let [min, per_address, max] = LINGER;
                let count = host.configured_addresses(router).len() as u32;
                Phase::Lingering {
                    obstacle,
                    until: now.mono + (min + per_address * count).min(max),
                }
            }
            // The handover is cancelled if there is no successor, and then all connections continue.
            Some(obstacle) if is_yielding && self.stop.is_none() => {
                self.outputs.push_back(Output::Remove(router));
                Phase::Yielding(Err(obstacle))
            }
            // A stop without a successor has time to close all connections.
            _ if self.stop.is_some() && !is_exclusive && !is_followed => {
                return self.close(router, it, After::Lingering(obstacle), host, now);
            }
            _ => {
                if !it.addresses.is_empty() {
                    let addresses = it.addresses.clone();
                    self.outputs.push_back(Output::Reset { router, addresses, is_followed });
                }
                self.outputs.push_back(Output::Remove(router));
                return self.close(router, it, After::Removal(obstacle), host, now);
            }
        };
        self.moves.insert(router, it);
    }

    /// The addresses are removed at once, or they would answer neighbour solicitations. Late packets are still served.
    fn start_drain(
        &mut self,
        router: RouterId,
        mut it: Move,
        offer: Offer,
        host: &dyn Host,
        now: Now,
    ) {
        let engine = host.engine();
        let deadline = (now.mono + offer.limit).min(it.latest.unwrap_or(Time(u64::MAX)));
        let progress =
            Progress { since: timestamp(now), deadline, successor: engine.master(router) };
        let mut drain = Drain::new(offer, progress);
        if !engine.is_yielding(router) {
            drain.succeeded(tolerated_silence(engine, router), now.mono);
        }
        it.phase = Phase::Draining(drain);
        let event = Event::DrainStarted { name: it.name.clone(), limit: deadline.since(now.mono) };
        self.outputs.extend([Output::Remove(router), Output::Event(event)]);
        self.moves.insert(router, it);
    }

    /// With transparent connections a sync group drains as a whole or not at all: any member may be their gateway.
    fn require_gateways(&mut self, engine: &Engine, now: Time) {
        let undrained =
            self.moves.iter().filter(|(_, it)| it.offer().is_none() && !it.addresses.is_empty());
        for (router, name) in
            Vec::from_iter(undrained.map(|(router, it)| (*router, it.name.clone())))
        {
            for member in engine.members(router) {
                if let Some(it) = self.moves.get_mut(&member).filter(|it| it.offer().is_some()) {
                    it.fail(
                        format!("servers may respond through {name} (usesrc), which cannot drain"),
                        now,
                    );
                }
            }
        }
    }

    fn advance_move(&mut self, router: RouterId, host: &dyn Host, now: Now, timer: &mut Timer) {
        let engine = host.engine();
        let is_previewed = || self.requests.iter().any(|it| it.routers.contains(&router));
        let Some(it) = self.moves.get_mut(&router) else { return };
        let after = match &mut it.phase {
            Phase::Offered(_) | Phase::Grace { .. } => {
                let is_invited = it.invited_until.is_some_and(|until| timer.waits_for(until));
                if !(engine.holds(router) && (it.is_planned || is_invited || is_previewed())) {
                    self.remove(router);
                }
                return;
            }
            Phase::Yielding(_) if engine.is_yielding(router) => return,
            // The STOP scripts come before the resignation. Otherwise the handover has failed.
            Phase::Yielding(_) if engine.holds(router) && self.stop.is_some() => return,
            Phase::Yielding(_) if engine.holds(router) => return drop(self.remove(router)),
            // Exclusive addresses are gone already.
            Phase::Yielding(plan) => After::Removal(plan.clone().err()),
            Phase::Lingering { until, .. } if timer.waits_for(*until) => return,
            Phase::Lingering { obstacle, .. } => {
                it.addresses = host.resettable_addresses(router);
                After::Lingering(Some(std::mem::take(obstacle)))
            }
            Phase::Draining(drain) => {
                let is_idle = it.connections == Some(0) && !self.surveys.has_transparent;
                drain.progress.successor = engine.master(router).or(drain.progress.successor);
                if !drain.has_successor() && !engine.is_yielding(router) {
                    drain.succeeded(tolerated_silence(engine, router), now.mono);
                }
                let Some((end, reason)) = drain.end(is_idle, timer) else { return };
                After::Drain(drain.clone(), end, reason)
            }
            Phase::Closing { until, .. } if timer.waits_for(*until) => return,
            Phase::Closing { .. } => return self.finish(router, None, host, now),
        };
        if let Some(it) = self.remove(router) {
            self.close(router, it, after, host, now);
            // Register the timeout of the new phase.
            self.advance_move(router, host, now, timer);
        }
    }

    fn close(&mut self, router: RouterId, mut it: Move, after: After, host: &dyn Host, now: Now) {
        let timeout =
            if matches!(after, After::Drain(..)) { DRAIN_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
        self.closes.1 += 1;
        let (id, addresses) = (self.closes.1, it.addresses.clone());
        it.phase = Phase::Closing { id, until: now.mono + timeout, after };
        self.moves.insert(router, it);
        if addresses.is_empty() {
            return self.finish(router, Some(0), host, now);
        }
        self.closes.0.insert(id, addresses.clone());
        self.outputs.push_back(Output::Close { id, addresses });
    }

    /// Ends [`Phase::Closing`]. `closed`: its result, if that has come in time.
    fn finish(&mut self, router: RouterId, closed: Option<u64>, host: &dyn Host, now: Now) {
        let Some(it) = self.remove(router) else { return };
        let Phase::Closing { after, .. } = it.phase else { return };
        let (name, counted) = (it.name, it.connections.unwrap_or(0));
        let (obstacle, closed) = match after {
            After::Drain(_, end, reason) => {
                return self.record_drain(
                    router,
                    name,
                    (end, &reason),
                    closed.unwrap_or(counted),
                    now,
                );
            }
            After::Lingering(obstacle) => {
                self.outputs.push_back(Output::Remove(router));
                (obstacle, closed.unwrap_or(0).max(counted))
            }
            After::Removal(obstacle) => (obstacle, closed.unwrap_or(0).max(counted)),
        };
        // The successor or `Output::Reset` may have ended connections since the survey, so the larger number counts.
        if let Some(message) = obstacle {
            if closed > 0 || !host.other_nodes().is_empty() {
                let event = Event::NotDrained { name: name.clone(), obstacle: message.clone() };
                self.outputs.push_back(Output::Event(event));
            }
            let (time, end) = (timestamp(now), DrainEnd::NotForwarded);
            self.outcomes.insert(router, DrainOutcome { time, end, closed, message });
        }
        if closed > 0 {
            self.outputs.push_back(Output::Event(Event::Closed { name, count: closed }));
        }
    }

    fn record_drain(
        &mut self,
        router: RouterId,
        name: String,
        (end, reason): (DrainEnd, &str),
        closed: u64,
        now: Now,
    ) {
        let message = match closed {
            0 => format!("the drain has ended: {reason}"),
            _ => format!("the drain has ended, and {closed} connection(s) were closed: {reason}"),
        };
        let event = Event::DrainEnded { name, closed, message: message.clone() };
        self.outputs.push_back(Output::Event(event));
        self.outcomes.insert(router, DrainOutcome { time: timestamp(now), end, closed, message });
    }

    fn remove(&mut self, router: RouterId) -> Option<Move> {
        let removed = self.moves.remove(&router)?;
        if removed.is_surveyed() {
            self.survey_soon();
        }
        Some(removed)
    }

    fn wanted_in_kernel(&self) -> Kept {
        let mut kept = Kept::default();
        for (&router, it) in &self.moves {
            let endpoints = it.offer().map_or(&[][..], |it| &it.endpoints);
            kept.offered.extend(endpoints);
            match it.drain() {
                Some(drain) => {
                    kept.drained.extend(endpoints);
                    kept.succeeded.extend(endpoints.iter().filter(|_| drain.has_successor()));
                }
                None if it.is_planned || it.invited_until.is_some() => kept.deprecated.push(router),
                None => {}
            }
        }
        kept
    }

    fn wanted_in_store(&self) -> (Option<SavedDrains>, Vec<String>) {
        let drains = self.moves.values().filter_map(|it| {
            let Drain { offer, progress, .. } = it.drain()?;
            let (instance, endpoints) = (it.name.clone(), offer.endpoints.clone());
            Some(SavedDrain { instance, endpoints, progress: *progress })
        });
        let drains = SavedDrains { sender: self.sender, drains: drains.collect() };
        let returning = self.returning.values().flatten().cloned().collect();
        (Some(drains).filter(|it| !it.drains.is_empty()), returning)
    }

    // ---- surveys and messages ---------------------------------------------------------------

    fn survey_soon(&mut self) {
        self.surveys.due = Some(Time::ZERO);
    }

    fn start_survey(&mut self, timer: &mut Timer) {
        let surveys = &mut self.surveys;
        if surveys.running.is_some() || surveys.due.take_if(|at| !timer.waits_for(*at)).is_none() {
            return;
        }
        surveys.running = Some(timer.now);
        let scopes =
            self.moves.iter().filter(|(_, it)| it.is_surveyed()).flat_map(|(&router, it)| {
                let (is_leaving, has_moved) = (it.moves_clients(), it.drain().is_some());
                let has_probes = it.offer().is_some() && it.is_switching();
                it.addresses.iter().map(move |&address| Scope {
                    address,
                    router,
                    is_leaving,
                    has_moved,
                    has_probes,
                })
            });
        self.outputs.push_back(Output::Survey(scopes.collect()));
    }

    /// Stores the connection counts, and sends the next message.
    fn surveyed(&mut self, result: Result<Survey, String>, host: &dyn Host, now: Time) {
        let Some(started) = self.surveys.running.take() else { return };
        let survey = result.unwrap_or_else(|reason| {
            self.interrupt(&reason, now);
            Survey::default()
        });
        self.surveys.has_transparent = survey.has_transparent;
        let (sequence, mut offers) = (started.nanos(), Vec::new());
        for it in self.moves.values_mut().filter(|it| it.is_surveyed()) {
            let found: Option<Vec<_>> =
                it.addresses.iter().map(|ip| survey.addresses.get(ip)).collect();
            // The move is newer than the survey, and the next survey is due.
            let Some(found) = found else { continue };
            it.connections = Some(found.iter().map(|it| it.connections).sum());
            if let Some(obstacle) = found.iter().find_map(|it| it.obstacle.clone()) {
                it.fail(obstacle, now);
            }
            if let Phase::Draining(drain) = &mut it.phase {
                drain.surveyed(started);
            }
            let is_switching = it.is_switching();
            let deadline_in = it.drain().map(|it| it.progress.deadline.since(now));
            let Some(offer) = it.offer_mut() else { continue };
            offer.sent(sequence);
            offers.extend(offer.endpoints.iter().zip(found).map(|(endpoint, found)| {
                exchange::Offer {
                    address: endpoint.ip,
                    mac: endpoint.mac,
                    switching: is_switching.then(|| found.ports.clone()),
                    servers: if is_switching { found.servers.clone() } else { Vec::new() },
                    sample: found.sample,
                    deadline_in,
                }
            }));
        }
        let engine = host.engine();
        self.invitations
            .retain(|&it, until| now < *until && engine.state(it) == Some(State::Backup));
        let invitations: Vec<_> =
            self.invitations.keys().flat_map(|&it| host.configured_addresses(it)).collect();
        if self.moves.values().any(Move::is_switching) {
            self.surveys.due.get_or_insert(now + SWITCHING_INTERVAL);
        } else if self.moves.values().any(Move::is_surveyed) || !invitations.is_empty() {
            self.surveys.due.get_or_insert(now + INTERVAL);
        }
        let has_content = !offers.is_empty() || !invitations.is_empty();
        if std::mem::replace(&mut self.surveys.owes_message, has_content) || has_content {
            let (sender, name, flows) = (self.sender, String::new(), survey.flows);
            let message = Message { sender, sequence, name, invitations, offers, flows };
            self.outputs.push_back(Output::Send(message));
        }
    }

    fn invite(&mut self, router: RouterId, expected: Time, engine: &Engine) {
        for member in engine.members(router) {
            let until = self.invitations.entry(member).or_default();
            *until = (expected + INVITATION_MARGIN).max(*until);
        }
        self.survey_soon();
    }

    fn responded(
        &mut self,
        (node, sequence): (IpAddr, u64),
        result: &Result<Acceptance, String>,
        proofs: &HashMap<IpAddr, Proof>,
        now: Time,
    ) {
        for request in self.requests.iter_mut().filter(|it| it.since.nanos() <= sequence) {
            if let Goal::Reclaim { silent, promised, .. } = &mut request.goal {
                silent.retain(|it| *it != node);
                promised.extend(result.iter().flat_map(|it| &it.offering));
            }
        }
        let held = result.iter().flat_map(|it| &it.held).collect();
        for it in self.moves.values_mut() {
            let has_probes = it.is_switching();
            let Some(offer) = it.offer_mut() else { continue };
            let verdict = offer.responded((node, sequence), (result, &held), proofs, has_probes);
            if let (Phase::Draining(drain), Some(verdict)) = (&mut it.phase, verdict) {
                drain.master_responded(verdict, now);
            }
        }
    }

    fn accept(&mut self, message: Message, client: C, host: &dyn Host, now: Time) {
        let engine = host.engine();
        let mut routers = HashMap::new();
        for router in engine.routers() {
            for ip in host.configured_addresses(router) {
                // Several instances may have the same address.
                if engine.holds(router) || !routers.contains_key(&ip) {
                    routers.insert(ip, router);
                }
            }
        }
        let mut acceptance = Acceptance::default();
        let offered = message.offers.iter().filter_map(|it| routers.get_key_value(&it.address));
        acceptance
            .held
            .extend(offered.clone().filter(|(_, it)| engine.holds(**it)).map(|(ip, _)| ip));
        let offered: BTreeSet<_> = offered.map(|(_, router)| *router).collect();
        let length = offered.into_iter().map(|it| tolerated_silence(engine, it)).max();
        let invited = message.invitations.iter().filter_map(|ip| routers.get(ip).copied());
        for router in BTreeSet::from_iter(invited) {
            if is_serving(engine, router)
                && self.stop.is_none()
                && !self.moves.contains_key(&router)
            {
                self.offer(router, None, false, host, now);
            }
            if let Some(it) = self.moves.get_mut(&router).filter(|it| !it.has_left()) {
                it.invited_until = Some(now + INVITATION_MARGIN);
                acceptance.offering.extend(it.addresses.iter().filter(|_| it.offer().is_some()));
            }
        }
        let length = length.unwrap_or(AGREEMENT_TIMEOUT);
        self.outputs.push_back(self.leases.accept((message, acceptance, client), length, now));
    }
}

/// The offer for a MASTER.
///
/// # Errors
/// Why it cannot have a drain, whatever the other nodes respond.
fn plan(router: RouterId, deadline: Option<Duration>, host: &dyn Host) -> Result<Offer, String> {
    let limit = limit(router, deadline, host);
    if host.other_nodes().is_empty() {
        Err("this node is in no group (api_node and api_token)".to_owned())
    } else if limit.is_zero() {
        Err("the deadline is 0".to_owned())
    } else {
        Ok(Offer::new(host.endpoints(router)?, limit))
    }
}

fn limit(router: RouterId, deadline: Option<Duration>, host: &dyn Host) -> Duration {
    deadline.unwrap_or_else(|| host.drain_deadline(router)).min(MAX_DEADLINE)
}

/// Whether it is MASTER and has not resigned.
fn is_serving(engine: &Engine, router: RouterId) -> bool {
    engine.state(router) == Some(State::Master) && !engine.is_yielding(router)
}

fn name_of(engine: &Engine, router: RouterId) -> String {
    engine.config(router).map(|it| it.name.clone()).unwrap_or_default()
}

fn timestamp(now: Now) -> Timestamp {
    Timestamp::from_micros(now.unix.as_micros() as u64)
}
