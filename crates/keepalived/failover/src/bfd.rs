//! The configured BFD sessions, and the reactions to their state changes.
//!
//! The sessions run in the timing thread with VRRP, so a router that tracks one reacts in the same loop iteration.
//! Other roles are notified through the supervisor. Other modules may add sessions to [`Sessions::bfd`] at any
//! time, and receive their changes in [`Role::session_changed`].

mod path_status;
mod reception;
mod sockets;
pub(crate) mod takeover;
pub(crate) mod watch;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::time::Duration;

use bfd::{
    Arrival, Cause, Change, Hops, Key, Output, Rejection, Saved, SessionId, Settings, State,
    Stranger,
};
use control::Severity;
use control::snapshot::Session;
use control::supervisor::FromRole;
use keepalived_conf::model::BfdInstance;
use role::timestamp;
use vrrp::{Now, TrackKind, TrackerState};

use self::path_status::PathStatus;
use self::reception::Reception;
use self::sockets::Sockets;
use crate::bfd::watch::{REPLACEMENT_TIME, Watch};
use crate::role::Role;

/// Event loop tokens of the receiving sockets.
pub(crate) const TOKENS: RangeInclusive<u64> = 16..=21;

/// Interval for logging refused packets.
const REFUSAL_AGAIN: Duration = Duration::from_secs(60);

/// A session as the next process needs it, and the name of its interface: our ids of interfaces
/// are our own.
pub(crate) type SavedSession = (Saved, Option<String>);

/// All BFD sessions of this node.
pub(crate) struct Sessions {
    /// The machines of all sessions, whoever wants them.
    pub(crate) bfd: bfd::Sessions,
    /// Those by which masters are watched.
    pub(crate) watch: Watch,
    /// Whether this machine could hear them.
    pub(crate) hearing: Reception,
    sockets: Sockets,
    /// The `bfd_instance` of each session that the configuration has.
    names: HashMap<SessionId, String>,
    /// What was told of each of them.
    standings: HashMap<SessionId, PathStatus>,
    /// Neighbours whose packets are refused, which was told.
    refused: HashSet<IpAddr>,
    /// When a refused packet was logged last, and how many were refused since.
    refusals: Option<(vrrp::Time, u64)>,
    /// Those of the process before, until ours begin.
    earlier: Vec<SavedSession>,
    /// We are inside of [`Role::keeping_sessions`].
    are_kept: bool,
    /// When neighbours were asked to wait for the next process.
    replaced_at: Option<vrrp::Time>,
}

impl Sessions {
    pub(crate) fn new(earlier: Vec<SavedSession>) -> Self {
        Self {
            // Hash maps get their keys from the system's source of randomness.
            bfd: bfd::Sessions::new(RandomState::new().hash_one(0)),
            watch: Watch::default(),
            hearing: Reception::default(),
            sockets: Sockets::default(),
            names: HashMap::new(),
            standings: HashMap::new(),
            refused: HashSet::new(),
            refusals: None,
            earlier,
            are_kept: false,
            replaced_at: None,
        }
    }

    /// What keeps sessions from working.
    pub(crate) fn notices(&self) -> Vec<String> {
        self.sockets.notices()
    }

    /// When something is due.
    pub(crate) fn poll_timeout(&self) -> Option<vrrp::Time> {
        let timers =
            [self.bfd.poll_timeout(), self.sockets.poll_timeout(), self.watch.poll_timeout()];
        let standings = self.standings.values().map(PathStatus::poll_timeout);
        timers.into_iter().chain(standings).flatten().min()
    }
}

impl Role {
    /// Starts the sessions of the configuration, or applies a new one: a session that is in both
    /// stays up, and tells its neighbour other timers. At the first start a path counts as down until
    /// its session is up; later a new session changes nothing before its neighbour could answer.
    pub(crate) fn configure_sessions(&mut self, is_first_start: bool) {
        let now = self.now().mono;
        let earlier = std::mem::take(&mut self.sessions.earlier);
        // Farewells first: a neighbour that hears a new session while the old one is up takes that for a failure.
        let wanted: HashSet<Key> = self.plan.sessions.iter().map(key).collect();
        for id in std::mem::take(&mut self.sessions.names).into_keys() {
            if self.sessions.bfd.session(id).is_some_and(|it| !wanted.contains(it.key())) {
                self.sessions.bfd.remove(id, now);
            }
        }
        let mut standings = std::mem::take(&mut self.sessions.standings);
        for instance in self.plan.sessions.clone() {
            let name = instance.name.text.clone();
            let known = self.trackers.get(TrackKind::Bfd, &name).map(|fact| fact.state);
            if self.frame.launch.options.no_bfd {
                let detail = "BFD is disabled (--no_bfd)".to_owned();
                self.session_is(&instance, Some(false), detail);
                continue;
            }
            let (key, settings) = (key(&instance), settings(&instance));
            let bfd = &mut self.sessions.bfd;
            let id = match earlier.iter().find(|(saved, _)| saved.key == key) {
                Some((saved, _)) => bfd.resume(saved, settings, now),
                None => bfd.add(key, settings, now),
            };
            self.sessions.names.insert(id, name);
            let Some(session) = bfd.session(id) else { continue };
            let mut standing = standings.remove(&id).unwrap_or_else(|| {
                let known = known.filter(|state| *state != TrackerState::Unknown);
                let known = known.map(|state| state == TrackerState::Up);
                match is_first_start {
                    true => PathStatus::default(),
                    false => PathStatus::with_grace(known, session, now),
                }
            });
            standing.update(session.state(), session.neighbor_ended(), session, now);
            self.sessions.standings.insert(id, standing);
            let waits = standing.wait_reason(session);
            if waits.is_some() || known != Some(tracker_state(standing.works)) {
                let unheard = || format!("no packet from {} yet", instance.neighbor);
                self.session_is(&instance, standing.works, waits.unwrap_or_else(unheard));
            } else {
                self.pass_session_on(&instance, standing.works);
            }
        }
        let others = earlier.into_iter().filter_map(|(mut saved, interface)| {
            saved.key.interface = Some(self.ids.interface(&interface?));
            Some(saved)
        });
        let others = others.collect();
        self.reconsider_paths(others);
        self.open_session_sockets();
        self.carry_out_sessions();
    }

    /// At a reload: what is known of a session holds under its new name too. Of one that is now for checkers
    /// alone, routers hear no more: its last state must not count for ever.
    pub(crate) fn follow_renamed_sessions(&mut self) {
        for instance in self.plan.sessions.clone() {
            let is_new = self.trackers.get(TrackKind::Bfd, &instance.name).is_none();
            if !instance.to_vrrp {
                if !is_new {
                    let detail = "it is used by checkers only".to_owned();
                    self.tracker_is(TrackKind::Bfd, &instance.name, TrackerState::Unknown, detail);
                }
                continue;
            }
            let session = self.sessions.bfd.iter().find(|it| *it.key() == key(&instance));
            let old_name = session.and_then(|it| self.sessions.names.get(&it.id()));
            let known = old_name.and_then(|name| self.trackers.get(TrackKind::Bfd, name));
            if is_new && let Some(known) = known.cloned() {
                self.tracker_is(TrackKind::Bfd, &instance.name, known.state, known.detail);
            }
        }
    }

    /// Opens the ports that sessions need; one that another program has is tried again.
    fn open_session_sockets(&mut self) {
        let now = self.now().mono;
        let needed =
            self.sessions.bfd.iter().map(|session| (session.key().hops, session.key().remote));
        let needed = needed.chain(self.watched_ports()).collect::<Vec<_>>().into_iter();
        // What nobody has configured is no error if it cannot be.
        let is_wanted = !self.plan.sessions.is_empty();
        let severity = if is_wanted { Severity::Error } else { Severity::Info };
        for complaint in self.sessions.sockets.open(needed, &self.events, now) {
            let hint = "only one program on a machine can run BFD: Keepalived, FRR's bfdd, BIRD or Standfast";
            let kind = "bfd-port";
            self.frame.note(severity, None, kind, complaint, Some(hint.to_owned()));
        }
    }

    /// Does work that may take longer than the detection time of a `bfd_instance`: 50 ms by default.
    pub(crate) fn keeping_sessions<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let now = self.now().mono;
        // The end of this work must not end the wait for the next process.
        let is_replaced =
            self.sessions.replaced_at.is_some_and(|at| now.since(at) < REPLACEMENT_TIME);
        if is_replaced || std::mem::replace(&mut self.sessions.are_kept, true) {
            return work(self);
        }
        self.tell_sessions_busy(true);
        let result = work(self);
        self.sessions.are_kept = false;
        self.tell_sessions_busy(false);
        result
    }

    /// Asks neighbours to wait until another process has taken our place.
    pub(crate) fn keep_sessions_for_successor(&mut self) {
        self.sessions.replaced_at = Some(self.now().mono);
        self.tell_sessions_busy(true);
    }

    /// See [`bfd::Sessions::set_busy`].
    fn tell_sessions_busy(&mut self, is_busy: bool) {
        let now = self.now().mono;
        self.sessions.bfd.set_busy(is_busy, now);
        self.carry_out_sessions();
    }

    /// Reads packets that do not wake us.
    pub(crate) fn receive_quiet_sessions(&mut self) {
        for token in self.sessions.sockets.polled_tokens() {
            self.receive_sessions(token);
        }
    }

    pub(crate) fn receive_sessions(&mut self, token: u64) {
        // Limited, so that a flood does not delay the timers. But there is room for four packets of each session: one
        // whose packets stay unread would expire.
        let batches = 8 + (4 * self.sessions.bfd.iter().count()).div_ceil(sockets::BATCH);
        for _ in 0..batches {
            let Now { mono: now, unix } = self.now();
            let (sessions, ids, kernel) = (&mut self.sessions, &mut self.ids, &self.kernel);
            let bfd = &mut sessions.bfd;
            let mut refused = Vec::new();
            let more = sessions.sockets.receive(token, |hops, packet| {
                let (Some(from), Some(to), Some(ttl), Some(link)) = (
                    packet.source,
                    packet.destination,
                    packet.hop_limit,
                    kernel.link_at(packet.ifindex),
                ) else {
                    return;
                };
                let interface = ids.interface(&link.name);
                let age = packet.stamp.map_or(Duration::ZERO, |stamp| unix.saturating_sub(stamp));
                let (at, payload) = (now - age, packet.bytes);
                let arrival = Arrival { hops, interface, from, to, ttl, at, payload };
                if let Err(reason) = bfd.handle(&arrival, now) {
                    refused.push((from, reason));
                }
            });
            for (from, reason) in refused {
                self.session_refuses(from, reason);
            }
            self.carry_out_session_outputs();
            if !more {
                break;
            }
        }
        // Only once: it may save all sessions.
        self.carry_out_sessions();
    }

    /// Tells once why a session with a neighbour that is heard does not come up.
    fn session_refuses(&mut self, from: IpAddr, reason: Rejection) {
        let text = format!("BFD packet from {from} rejected: {reason}");
        let waits =
            |session: &bfd::Session| session.key().remote == from && session.state() != State::Up;
        if reason == Rejection::UnknownSession
            || !self.sessions.bfd.iter().any(waits)
            || !self.sessions.refused.insert(from)
        {
            self.log_refusal(&text);
            return;
        }
        self.frame.note(Severity::Warning, None, "bfd-refused", text, None);
    }

    /// Logs one refused packet a minute: a neighbour that still has a session which is gone here sends many.
    fn log_refusal(&mut self, text: &str) {
        let now = self.now().mono;
        match &mut self.sessions.refusals {
            Some((last, more)) if now.since(*last) < REFUSAL_AGAIN => *more += 1,
            refusals => match refusals.replace((now, 0)) {
                Some((_, more @ 1..)) => log::debug!("{text} (and {more} more before it)"),
                _ => log::debug!("{text}"),
            },
        }
    }

    /// Does what is due.
    pub(crate) fn session_timers(&mut self) {
        let now = self.now().mono;
        self.sessions.bfd.handle_timeout(now);
        self.sessions.bfd.use_the_moment(now);
        self.path_timers();
        if self.sessions.sockets.poll_timeout().is_some_and(|at| at <= now) {
            self.open_session_sockets();
        }
        self.carry_out_sessions();
        self.together(|role| role.end_patience(now));
    }

    /// Sessions that had time to come up, and did not, count as down.
    fn end_patience(&mut self, now: vrrp::Time) {
        let sessions = &mut self.sessions;
        let mut down = Vec::new();
        for (id, standing) in &mut sessions.standings {
            if standing.poll_timeout().is_some_and(|at| at <= now)
                && let Some(session) = sessions.bfd.session(*id)
                && standing.update(session.state(), session.neighbor_ended(), session, now)
                && standing.works == Some(false)
            {
                down.extend(sessions.names.get(id).cloned());
            }
        }
        for name in down {
            let Some(instance) = self.plan.sessions.iter().find(|it| it.name == *name) else {
                continue;
            };
            let (instance, detail) =
                (instance.clone(), format!("{} does not respond", instance.neighbor));
            let text = format!("({name}) counts as down: {detail}");
            self.frame.note(Severity::Warning, None, "tracker-down", text, None);
            self.session_is(&instance, Some(false), detail);
        }
    }

    /// Carries out all outputs of the sessions: packets first.
    fn carry_out_session_outputs(&mut self) {
        let (mut packets, mut changes) = (Vec::new(), Vec::new());
        while let Some(output) = self.sessions.bfd.poll_output() {
            match output {
                Output::Transmit(packet) => packets.push(packet),
                Output::Change(change) => changes.push(change),
                Output::Stranger(stranger) => self.session_wanted(&stranger),
            }
        }
        if !packets.is_empty() {
            let (ids, kernel) = (&self.ids, &self.kernel);
            let index_of = |key: &Key| kernel.index_of(ids.interface_name(key.interface?)?);
            self.sessions.sockets.send(&packets, index_of);
        }
        // Trackers first: the session that has lost a master may lower the priority with which it is asked.
        self.together(|role| changes.iter().for_each(|change| role.session_changed(change)));
        changes.iter().for_each(|change| self.path_changed(change));
    }

    /// Carries out all outputs of the sessions, and saves the sessions if one has changed.
    pub(crate) fn carry_out_sessions(&mut self) {
        self.carry_out_session_outputs();
        if self.sessions.bfd.unsaved() {
            let name = |key: &Key| self.ids.interface_name(key.interface?).map(str::to_owned);
            let all = self.sessions.bfd.iter().map(|it| (it.save(), name(it.key())));
            self.store.put_sessions(&all.collect::<Vec<_>>());
        }
        let sessions = &mut self.sessions;
        let is_quiet = sessions.bfd.iter().all(bfd::Session::may_read_late);
        let exist = sessions.bfd.iter().next().is_some();
        sessions.sockets.set_polled(exist && is_quiet, &self.events);
    }

    /// Somebody for whom there is no session would like to have one.
    fn session_wanted(&mut self, stranger: &Stranger) {
        self.path_wanted(stranger);
    }

    /// A session has another state.
    fn session_changed(&mut self, change: &Change) {
        let Some(name) = self.sessions.names.get(&change.session).cloned() else { return };
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        let (Some(standing), Some(session)) =
            (sessions.standings.get_mut(&change.session), sessions.bfd.session(change.session))
        else {
            return;
        };
        let ended = change.cause == Cause::NeighborAdminDown;
        let is_news = standing.update(change.to, ended, session, now);
        let (works, waits) = (standing.works, standing.wait_reason(session));
        let (up, was_up) = (change.to == State::Up, change.from == State::Up);
        if !up && !was_up && !is_news {
            log::debug!("({name}) Entering {} state", change.to);
            return;
        }
        sessions.refused.remove(&change.key.remote);
        let (severity, kind) = match works {
            _ if up => (Severity::Info, "tracker-up"),
            Some(false) => (Severity::Warning, "tracker-down"),
            _ => (Severity::Info, "bfd-waits"),
        };
        let text = format!("({name}) Entering {} state ({})", change.to, change.cause);
        self.frame.note(severity, None, kind, text, None);
        let instance = self.plan.sessions.iter().find(|it| it.name == *name).cloned();
        if let Some(instance) = instance {
            let detail =
                waits.unwrap_or_else(|| format!("{}: {}", change.key.remote, change.cause));
            self.session_is(&instance, works, detail);
        }
    }

    /// Tells everybody who follows the session whether its path works.
    fn session_is(&mut self, instance: &BfdInstance, works: Option<bool>, detail: String) {
        if instance.to_vrrp {
            self.tracker_is(TrackKind::Bfd, &instance.name, tracker_state(works), detail);
        }
        self.pass_session_on(instance, works);
    }

    fn pass_session_on(&mut self, instance: &BfdInstance, works: Option<bool>) {
        if let Some(up) = works.filter(|_| instance.to_checkers) {
            self.frame.send(&FromRole::Session { name: instance.name.text.clone(), up });
        }
    }

    /// All sessions for clients.
    pub(crate) fn session_list(&self) -> Vec<Session> {
        let now = self.now();
        let list = self.sessions.bfd.iter().map(|session| {
            let (key, counters) = (session.key(), session.counters());
            let standing = self.sessions.standings.get(&session.id());
            let waits = standing.and_then(|standing| standing.wait_reason(session));
            Session {
                name: self.sessions.names.get(&session.id()).cloned(),
                neighbor: key.remote,
                interface: key
                    .interface
                    .and_then(|id| self.ids.interface_name(id))
                    .map(str::to_owned),
                state: session.state().to_string(),
                since: timestamp(now.unix.saturating_sub(now.mono.since(session.since()))),
                diagnostic: waits.unwrap_or_else(|| session.diagnostic().to_string()),
                interval: session.interval().map(|it| it.as_secs_f64()),
                detection_time: session.detection_time().map(|it| it.as_secs_f64()),
                sent: counters.sent,
                received: counters.received,
                failures: counters.failures,
            }
        });
        list.collect()
    }

    /// A planned end. Sessions of the configuration fall silent, as Keepalived's do: after AdminDown a neighbour
    /// would go on counting on this machine, also when it is switched off.
    pub(crate) fn end_sessions(&mut self) {
        let now = self.now().mono;
        for &id in self.sessions.names.keys() {
            self.sessions.bfd.abandon(id);
        }
        for id in self.sessions.bfd.iter().map(bfd::Session::id).collect::<Vec<_>>() {
            self.sessions.bfd.remove(id, now);
        }
        self.carry_out_sessions();
    }
}

fn tracker_state(works: Option<bool>) -> TrackerState {
    match works {
        None => TrackerState::Unknown,
        Some(true) => TrackerState::Up,
        Some(false) => TrackerState::Down,
    }
}

/// What a configured session is between. Its packets take the way that the routes say.
fn key(instance: &BfdInstance) -> Key {
    let any = match instance.neighbor {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    Key {
        hops: if instance.multihop { Hops::Multiple } else { Hops::Single },
        interface: None,
        local: instance.source.unwrap_or(any),
        remote: instance.neighbor,
    }
}

fn settings(instance: &BfdInstance) -> Settings {
    // The neighbour's packets are expected to begin with the same TTL as ours.
    let least_ttl = match u8::try_from(instance.max_hops) {
        Ok(hops) if hops < u8::MAX => instance.ttl.saturating_sub(hops),
        _ => 0,
    };
    Settings {
        min_tx: instance.min_tx.into(),
        min_rx: instance.min_rx.into(),
        idle_tx: instance.idle_tx.into(),
        multiplier: instance.multiplier,
        passive: instance.passive,
        ttl: instance.ttl,
        least_ttl,
        sparing: false,
    }
}
