//! All BFD sessions of this node: the configured ones here, and those for fast takeover in `takeover` and `watch`.
//!
//! The sessions run in the timing thread with VRRP, so a router that tracks one reacts in the same turn. Other roles
//! are notified through the supervisor.

mod path_status;
mod reception;
mod sockets;
mod takeover;
mod watch;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::time::Duration;

use bfd::{
    Arrival, Cause, Change, Hops, Key, Output, Rejection, Saved, SessionId, Sessions, Settings,
    State,
};
use control::Severity;
use control::snapshot::Session;
use control::supervisor::FromRole;
use keepalived_conf::model::BfdInstance;
use role::{Frame, timestamp};
use sys::event_loop::EventLoop;
use vrrp::{Family, Now, Time, TrackKind, TrackerState};

use self::path_status::PathStatus;
use self::reception::Reception;
use self::sockets::Sockets;
pub(crate) use self::takeover::inputs_for_masters;
use self::watch::{REPLACEMENT_TIME, Watch};
use crate::plan::{Ids, Plan};
use crate::tracking::{Observation, Trackers};
use crate::view::View;

/// Event loop tokens of the receiving sockets.
pub(crate) const TOKENS: RangeInclusive<u64> = 16..=21;
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A session for the state store, with the name of its interface: interface ids differ between processes.
pub(crate) type SavedSession = (Saved, Option<String>);

/// The state of a configured session, for those that track it.
pub(crate) struct SessionReport {
    pub(crate) for_routers: Option<Observation>,
    /// The message that the supervisor passes to the health checkers.
    pub(crate) for_checkers: Option<FromRole>,
}

impl SessionReport {
    fn new(instance: &BfdInstance, works: Option<bool>, detail: String) -> Self {
        let (name, state) = (&instance.name.text, tracker_state(works));
        let up = works.filter(|_| instance.to_checkers);
        Self {
            for_routers: instance
                .to_vrrp
                .then(|| Observation::new(TrackKind::Bfd, name, state, detail)),
            for_checkers: up.map(|up| FromRole::Session { name: name.clone(), up }),
        }
    }
}

pub(crate) struct Bfd {
    sessions: Sessions,
    /// Selects the sessions that monitor masters.
    watch: Watch,
    reception: Reception,
    sockets: Sockets,
    /// The `bfd_instance` of each configured session.
    names: HashMap<SessionId, String>,
    /// The reported state of each configured session.
    statuses: HashMap<SessionId, PathStatus>,
    /// Neighbours whose rejected packets have caused a warning.
    rejected: HashSet<IpAddr>,
    /// When a rejected packet was last logged, and how many were rejected since.
    last_rejection: Option<(Time, u64)>,
    /// The sessions of the previous process, until [`Self::configure`].
    previous: Vec<SavedSession>,
    /// Between [`Self::start_busy`] and [`Self::end_busy`].
    is_busy: bool,
    /// When neighbours were asked to wait for the next process.
    replaced_at: Option<Time>,
    /// `--no_bfd`
    is_disabled: bool,
}

impl Bfd {
    pub(crate) fn new(previous: Vec<SavedSession>, is_disabled: bool) -> Self {
        Self {
            // Hash maps get their keys from the system's source of randomness.
            sessions: Sessions::new(RandomState::new().hash_one(0)),
            watch: Watch::default(),
            reception: Reception::default(),
            sockets: Sockets::default(),
            names: HashMap::new(),
            statuses: HashMap::new(),
            rejected: HashSet::new(),
            last_rejection: None,
            previous,
            is_busy: false,
            replaced_at: None,
            is_disabled,
        }
    }

    /// Applies a configuration. A session that is in both stays up, and negotiates its new timers. At the first start a
    /// path counts as down until its session is up; later a new session gets a grace period.
    pub(crate) fn configure(
        &mut self,
        is_first_start: bool,
        plan: &Plan,
        trackers: &Trackers,
        ids: &mut Ids,
        now: Time,
    ) -> Vec<SessionReport> {
        let previous = std::mem::take(&mut self.previous);
        // End old sessions first: a neighbour treats a new session as a failure while the old one is up.
        let wanted: HashSet<Key> = plan.sessions.iter().map(key).collect();
        for id in std::mem::take(&mut self.names).into_keys() {
            if self.sessions.session(id).is_some_and(|it| !wanted.contains(it.key())) {
                self.sessions.remove(id, now);
            }
        }
        let (mut statuses, mut reports) = (std::mem::take(&mut self.statuses), Vec::new());
        for instance in &plan.sessions {
            if self.is_disabled {
                let detail = "BFD is disabled (--no_bfd)".to_owned();
                reports.push(SessionReport::new(instance, Some(false), detail));
                continue;
            }
            let (key, settings) = (key(instance), settings(instance));
            let id = match previous.iter().find(|(saved, _)| saved.key == key) {
                Some((saved, _)) => self.sessions.resume(saved, settings, now),
                None => self.sessions.add(key, settings, now),
            };
            self.names.insert(id, instance.name.text.clone());
            let Some(session) = self.sessions.session(id) else { continue };
            let known = trackers.state(TrackKind::Bfd, &instance.name);
            let mut status = statuses.remove(&id).unwrap_or_else(|| {
                let known = known.filter(|state| *state != TrackerState::Unknown);
                match is_first_start {
                    true => PathStatus::default(),
                    false => {
                        PathStatus::with_grace(known.map(|it| it == TrackerState::Up), session, now)
                    }
                }
            });
            status.update(session.state(), session.neighbor_ended(), session, now);
            self.statuses.insert(id, status);
            let reason = status.wait_reason(session);
            let has_changed = reason.is_some() || known != Some(tracker_state(status.works));
            let detail =
                reason.unwrap_or_else(|| format!("no packet from {} yet", instance.neighbor));
            let report = SessionReport::new(instance, status.works, detail);
            reports.push(SessionReport {
                for_routers: report.for_routers.filter(|_| has_changed),
                ..report
            });
        }
        self.configure_watch(previous, plan, ids, now);
        reports
    }

    /// At a reload, a renamed session keeps its state. One that is now only for checkers becomes unknown, because
    /// routers get no more updates of it.
    pub(crate) fn state_after_reload(
        &self,
        instance: &BfdInstance,
        trackers: &Trackers,
    ) -> Option<Observation> {
        let observation =
            |state, detail| Observation::new(TrackKind::Bfd, &instance.name, state, detail);
        let is_new = trackers.get(TrackKind::Bfd, &instance.name).is_none();
        if !instance.to_vrrp {
            let detail = "it is used by checkers only".to_owned();
            return (!is_new).then(|| observation(TrackerState::Unknown, detail));
        }
        let session = self.sessions.iter().find(|it| *it.key() == key(instance))?;
        let old = trackers.get(TrackKind::Bfd, self.names.get(&session.id())?)?;
        is_new.then(|| observation(old.state, old.detail.clone()))
    }

    /// Opens the ports that sessions need. A port that another program uses is retried.
    pub(crate) fn open_sockets(&mut self, view: View<'_>, frame: &mut Frame) {
        let needed = self.sessions.iter().map(|session| (session.key().hops, session.key().remote));
        let needed = needed.chain(self.takeover_ports(view.engine));
        // Without configured sessions, a busy port is not an error.
        let severity = if view.plan.sessions.is_empty() { Severity::Info } else { Severity::Error };
        for error in self.sockets.open(needed, view.events, view.now().mono) {
            let hint = "only one program on a machine can run BFD: Keepalived, FRR's bfdd, BIRD or Standfast";
            frame.record_event(severity, None, "bfd-port", error, Some(hint.to_owned()));
        }
    }

    /// Asks neighbours for a longer detection time. Returns `false`, and needs no [`Self::end_busy`], if they have
    /// already been asked.
    pub(crate) fn start_busy(&mut self, now: Time) -> bool {
        let is_replaced = self.replaced_at.is_some_and(|at| now.since(at) < REPLACEMENT_TIME);
        if is_replaced || std::mem::replace(&mut self.is_busy, true) {
            return false;
        }
        self.sessions.set_busy(true, now);
        true
    }

    pub(crate) fn end_busy(&mut self, now: Time) {
        self.is_busy = false;
        self.sessions.set_busy(false, now);
    }

    /// Asks neighbours to wait until another process has replaced this one.
    pub(crate) fn prepare_replacement(&mut self, now: Time) {
        self.end_incoming(now);
        self.replaced_at = Some(now);
        self.sessions.set_busy(true, now);
    }

    /// Prepares a planned exit. Configured sessions stop silently, as in Keepalived: after AdminDown a neighbour would
    /// keep relying on this machine, even when it is switched off.
    pub(crate) fn stop(&mut self, now: Time) {
        for &id in self.names.keys() {
            self.sessions.remove_silently(id);
        }
        for id in self.sessions.iter().map(bfd::Session::id).collect::<Vec<_>>() {
            self.sessions.remove(id, now);
        }
    }

    /// The tokens of the sockets that must be read in each turn, because they do not wake the event loop.
    pub(crate) fn polled_tokens(&self) -> Vec<u64> {
        self.sockets.polled_tokens()
    }

    /// Stops waking the event loop for packets, if all sessions allow that.
    pub(crate) fn update_polling(&mut self, events: &EventLoop) {
        let may_poll = self.sessions.iter().all(bfd::Session::may_read_late);
        self.sockets.set_polled(may_poll && self.sessions.iter().next().is_some(), events);
    }

    /// How often to call [`Self::receive`] in a turn. The limit keeps a flood from delaying the timers, but allows four
    /// packets per session: a session with unread packets would expire.
    pub(crate) fn max_batches(&self) -> usize {
        8 + (4 * self.sessions.iter().count()).div_ceil(sockets::BATCH)
    }

    /// Receives one batch of packets. Returns whether more may be waiting.
    pub(crate) fn receive(
        &mut self,
        token: u64,
        view: View<'_>,
        ids: &mut Ids,
        frame: &mut Frame,
    ) -> bool {
        let Now { mono: now, unix } = view.now();
        let mut rejected = Vec::new();
        let more = self.sockets.receive(token, |hops, packet| {
            let link = view.kernel.link_at(packet.ifindex);
            let (Some(from), Some(to), Some(ttl), Some(link)) =
                (packet.source, packet.destination, packet.hop_limit, link)
            else {
                return;
            };
            let interface = ids.interface(&link.name);
            let age = packet.stamp.map_or(Duration::ZERO, |stamp| unix.saturating_sub(stamp));
            let (at, payload) = (now - age, packet.bytes);
            let arrival = Arrival { hops, interface, from, to, ttl, at, payload };
            if let Err(reason) = self.sessions.handle(&arrival, now) {
                rejected.push((from, reason));
            }
        });
        for (from, reason) in rejected {
            self.log_rejection(from, reason, frame, now);
        }
        more
    }

    /// Warns once if rejected packets keep a session from coming up. Others are logged once a minute: a neighbour sends
    /// many for a session that no longer exists here.
    fn log_rejection(&mut self, from: IpAddr, reason: Rejection, frame: &mut Frame, now: Time) {
        let text = format!("BFD packet from {from} rejected: {reason}");
        let is_waiting = |it: &bfd::Session| it.key().remote == from && it.state() != State::Up;
        if reason != Rejection::UnknownSession
            && self.sessions.iter().any(is_waiting)
            && self.rejected.insert(from)
        {
            return frame.record_event(Severity::Warning, None, "bfd-refused", text, None);
        }
        match &mut self.last_rejection {
            Some((last, more)) if now.since(*last) < REJECTION_LOG_INTERVAL => *more += 1,
            last => match last.replace((now, 0)) {
                Some((_, more @ 1..)) => log::debug!("{text} (and {more} more before it)"),
                _ => log::debug!("{text}"),
            },
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let timers =
            [self.sessions.poll_timeout(), self.sockets.poll_timeout(), self.watch.poll_timeout()];
        let statuses = self.statuses.values().map(PathStatus::poll_timeout);
        timers.into_iter().chain(statuses).flatten().min()
    }

    pub(crate) fn handle_timeout(&mut self, now: Time) {
        self.sessions.handle_timeout(now);
        self.sessions.send_early(now);
    }

    /// Opens ports again that were busy, if that is due.
    pub(crate) fn retry_sockets(&mut self, view: View<'_>, frame: &mut Frame, now: Time) {
        if self.sockets.poll_timeout().is_some_and(|at| at <= now) {
            self.open_sockets(view, frame);
        }
    }

    /// Reports the sessions as down that have not come up within their grace period.
    pub(crate) fn end_grace_periods(
        &mut self,
        plan: &Plan,
        frame: &mut Frame,
        now: Time,
    ) -> Vec<SessionReport> {
        let mut reports = Vec::new();
        for (id, status) in &mut self.statuses {
            if status.poll_timeout().is_some_and(|at| at <= now)
                && let Some(session) = self.sessions.session(*id)
                && status.update(session.state(), session.neighbor_ended(), session, now)
                && status.works == Some(false)
                && let Some(name) = self.names.get(id)
                && let Some(instance) = plan.sessions.iter().find(|it| it.name.text == *name)
            {
                let detail = format!("{} does not respond", instance.neighbor);
                let text = format!("({name}) counts as down: {detail}");
                frame.record_event(Severity::Warning, None, "tracker-down", text, None);
                reports.push(SessionReport::new(instance, Some(false), detail));
            }
        }
        reports
    }

    /// Sends the pending packets, and returns the pending state changes. Pass each to [`Self::session_changed`] and
    /// [`Self::path_changed`].
    pub(crate) fn flush(&mut self, view: View<'_>, ids: &Ids) -> Vec<Change> {
        let (mut packets, mut changes) = (Vec::new(), Vec::new());
        while let Some(output) = self.sessions.poll_output() {
            match output {
                Output::Transmit(packet) => packets.push(packet),
                Output::Change(change) => changes.push(change),
                Output::SessionRequest(stranger) => self.accept(&stranger, view),
            }
        }
        if !packets.is_empty() {
            self.sockets.send(&packets, |key| view.kernel.index_of(interface_name(key, ids)?));
        }
        changes
    }

    /// Logs the state change of a configured session. Returns a report unless the change is only a step of the
    /// handshake.
    pub(crate) fn session_changed(
        &mut self,
        change: &Change,
        view: View<'_>,
        frame: &mut Frame,
    ) -> Option<SessionReport> {
        let name = self.names.get(&change.session)?;
        let status = self.statuses.get_mut(&change.session)?;
        let session = self.sessions.session(change.session)?;
        let ended = change.cause == Cause::NeighborAdminDown;
        let has_changed = status.update(change.to, ended, session, view.now().mono);
        let (is_up, was_up) = (change.to == State::Up, change.from == State::Up);
        if !is_up && !was_up && !has_changed {
            log::debug!("({name}) Entering {} state", change.to);
            return None;
        }
        self.rejected.remove(&change.key.remote);
        let (severity, kind) = match status.works {
            _ if is_up => (Severity::Info, "tracker-up"),
            Some(false) => (Severity::Warning, "tracker-down"),
            _ => (Severity::Info, "bfd-waits"),
        };
        let text = format!("({name}) Entering {} state ({})", change.to, change.cause);
        frame.record_event(severity, None, kind, text, None);
        let instance = view.plan.sessions.iter().find(|it| it.name.text == *name)?;
        let cause = || format!("{}: {}", change.key.remote, change.cause);
        Some(SessionReport::new(
            instance,
            status.works,
            status.wait_reason(session).unwrap_or_else(cause),
        ))
    }

    /// All sessions for the state store, if one has changed since the last call.
    pub(crate) fn take_unsaved(&mut self, ids: &Ids) -> Option<Vec<SavedSession>> {
        let save =
            |it: &bfd::Session| (it.save(), interface_name(it.key(), ids).map(str::to_owned));
        self.sessions.unsaved().then(|| self.sessions.iter().map(save).collect())
    }

    pub(crate) fn has_session_up(&self) -> bool {
        self.sessions.iter().any(|session| session.state() == State::Up)
    }

    /// The problems that keep sessions from working, for `status`.
    pub(crate) fn notices(&self) -> Vec<String> {
        self.sockets.notices()
    }

    /// All sessions, for `status`.
    pub(crate) fn report(&self, ids: &Ids, now: Now) -> Vec<Session> {
        let list = self.sessions.iter().map(|session| {
            let (key, counters) = (session.key(), session.counters());
            let reason = self.statuses.get(&session.id()).and_then(|it| it.wait_reason(session));
            Session {
                name: self.names.get(&session.id()).cloned(),
                neighbor: key.remote,
                interface: interface_name(key, ids).map(str::to_owned),
                state: session.state().to_string(),
                since: timestamp(now.unix.saturating_sub(now.mono.since(session.since()))),
                diagnostic: reason.unwrap_or_else(|| session.diagnostic().to_string()),
                interval: session.interval().map(|it| it.as_secs_f64()),
                detection_time: session.detection_time().map(|it| it.as_secs_f64()),
                sent: counters.sent,
                received: counters.received,
                failures: counters.failures,
            }
        });
        list.collect()
    }
}

fn interface_name<'a>(key: &Key, ids: &'a Ids) -> Option<&'a str> {
    ids.interface_name(key.interface?)
}

fn unspecified(family: Family) -> IpAddr {
    match family {
        Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
        Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
    }
}

fn tracker_state(works: Option<bool>) -> TrackerState {
    match works {
        None => TrackerState::Unknown,
        Some(true) => TrackerState::Up,
        Some(false) => TrackerState::Down,
    }
}

/// The key of a configured session. It has no interface, because its packets are routed.
fn key(instance: &BfdInstance) -> Key {
    Key {
        hops: if instance.multihop { Hops::Multiple } else { Hops::Single },
        interface: None,
        local: instance.source.unwrap_or(unspecified(Family::of(&instance.neighbor))),
        remote: instance.neighbor,
    }
}

fn settings(instance: &BfdInstance) -> Settings {
    // The neighbour's packets are expected to start with the same TTL as ours.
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
