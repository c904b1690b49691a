//! `track_proxy`: decides which parts of the local proxies can serve. No I/O.
//!
//! A connection passes through these states:
//!
//! 1. Silent: no report yet. Parts that were up stay up for at most the grace period.
//! 2. Serving: the proxy has reported its parts.
//! 3. Leaving: the proxy is stopping, and waits to be released.
//! 4. Released: another proxy serves the same parts, or the VRRP role has handed over.
//!
//! Each proxy is polled every second, and counts as hung after [`MAX_MISSED_POLLS`] seconds without a response.
//!
//! A part that is lost while a notify script runs gets the grace period to recover, without a handover. Many such
//! scripts restart the proxy, so each transition would otherwise cause the next one. The grace period also applies
//! after a handover in which no node took over, because a FAULT would add an election to a restart.
//!
//! The grace period hides the crash of a worker that is replaced in time. [`CRASH_LOOP_COUNT`] such crashes within
//! [`CRASH_LOOP_WINDOW`] are reported as a crash loop, which makes the node unfit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use control::proxy::Part;

use crate::event::{
    ProxyFinding, TrackKind, TrackerDetail, TrackerId, TrackerReport, TrackerState,
};

/// The number of a connection to a proxy.
pub(crate) type Peer = u64;

/// The interval for polling proxies.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A proxy that has not responded for this many polls is hung. Polls are counted instead of time, because the proxy has
/// had no chance to respond if this process was stalled.
const MAX_MISSED_POLLS: u8 = 4;
/// The maximum grace period after a handover in which no node took over: about one election. Another node may become
/// ready a moment later, which a MASTER cannot detect, and the proxy may never return.
const MAX_GRACE_WITHOUT_TAKEOVER: Duration = Duration::from_secs(4);
/// This many worker crashes within [`CRASH_LOOP_WINDOW`] are a crash loop.
const CRASH_LOOP_COUNT: usize = 3;
/// A crash loop ends after this time without a crash.
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);

/// An action for the I/O side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A part's state.
    Report(TrackerReport),
    /// The last proxy that serves these parts waits until the VRRP role has handed over.
    HandOver(Vec<Part>),
    /// That proxy has stopped waiting, or may stop now.
    HandedOver,
    /// Allow this proxy to stop.
    Release(Peer),
    /// Query this proxy for the parts that it can serve.
    Query(Peer),
    /// A crash loop has started (`true`) or ended.
    CrashLoop(bool),
}

/// Counts the worker crashes that the grace period hides.
#[derive(Debug, Default)]
struct Crashes {
    /// A serving worker has exited without announcing it, and its replacement has not reported yet.
    awaits_replacement: bool,
    /// A replacement has reported since the last call of [`Crashes::settle`].
    was_replaced: bool,
    /// The times of the crashes within [`CRASH_LOOP_WINDOW`].
    recent: Vec<Instant>,
    /// When the current crash loop ends.
    loop_until: Option<Instant>,
}

impl Crashes {
    /// Returns the start or end of a crash loop.
    fn settle(&mut self, now: Instant) -> Option<Action> {
        let was_looping = self.loop_until.is_some();
        self.loop_until.take_if(|until| *until <= now);
        if std::mem::take(&mut self.was_replaced) {
            self.recent.retain(|at| now < *at + CRASH_LOOP_WINDOW);
            self.recent.push(now);
            if self.loop_until.is_some() || self.recent.len() >= CRASH_LOOP_COUNT {
                self.loop_until = Some(now + CRASH_LOOP_WINDOW);
            }
        }
        let is_looping = self.loop_until.is_some();
        (is_looping != was_looping).then_some(Action::CrashLoop(is_looping))
    }
}

/// The known state of a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// It has not reported yet: it is starting, or replaces one that died.
    Silent { until: Instant },
    /// Its report is overdue, or its threads are stalled.
    Hanging,
    /// It serves these parts.
    Serving(Vec<Part>),
    /// It serves the parts until it is released. `requested`: the handover was requested from the VRRP role.
    Leaving { parts: Vec<Part>, requested: bool },
    /// It may stop. `notified`: the release was sent.
    Released { notified: bool },
}

impl State {
    /// Whether it has reported its parts, and the report is still valid.
    fn has_reported(&self) -> bool {
        matches!(self, Self::Serving(_) | Self::Leaving { .. })
    }
}

/// A connection to a proxy.
#[derive(Debug)]
struct Proxy {
    state: State,
    /// The number of polls since an unanswered query.
    missed_polls: Option<u8>,
}

/// A part that is tracked.
#[derive(Debug)]
struct Tracked {
    part: Part,
    up: Option<bool>,
    /// The last finding that this process reported.
    finding: Option<ProxyFinding>,
    reported: bool,
    /// A running proxy could not serve it, and it has been down since.
    has_failed: bool,
}

/// All parts that are tracked, and the proxies.
#[derive(Debug, Default)]
pub(crate) struct ProxyTrackers {
    grace: Duration,
    tracked: Vec<Tracked>,
    peers: BTreeMap<Peer, Proxy>,
    /// Proxies that must be queried again, because a reload changed the tracked parts.
    to_query: Vec<Peer>,
    /// Proxies that have not responded to that query yet.
    outdated: BTreeSet<Peer>,
    next_poll: Option<Instant>,
    /// A handover is in progress.
    handing_over: bool,
    /// Until this time a lost part may be caused by a running notify script.
    script_until: Option<Instant>,
    /// Until this time a lost part is not reported, if a script caused it or no node took over.
    grace_until: Option<Instant>,
    crashes: Crashes,
    /// The last proxy that exited had announced it.
    was_stopped: bool,
}

impl ProxyTrackers {
    /// Sets the tracked parts, and keeps the state of known ones. `grace`: how long a proxy may be silent.
    pub(crate) fn configure(&mut self, parts: &[Part], grace: Duration) {
        self.grace = grace;
        if !self.tracks(parts) {
            for (peer, Proxy { state, missed_polls }) in &mut self.peers {
                // A new query would delay the stop of a released proxy.
                if !matches!(state, State::Released { .. }) {
                    missed_polls.get_or_insert(0);
                    self.to_query.push(*peer);
                    self.outdated.insert(*peer);
                }
            }
        }
        let mut old = std::mem::take(&mut self.tracked);
        self.tracked = parts
            .iter()
            .map(|part| match old.iter().position(|it| it.part == *part) {
                Some(index) => old.swap_remove(index),
                None => Tracked {
                    part: part.clone(),
                    up: None,
                    finding: None,
                    reported: false,
                    has_failed: false,
                },
            })
            .collect();
    }

    /// Whether exactly these parts are tracked.
    pub(crate) fn tracks(&self, parts: &[Part]) -> bool {
        self.tracked.iter().map(|it| &it.part).eq(parts)
    }

    /// Sets the state that an earlier process reported.
    pub(crate) fn recall(&mut self, part: &Part, up: bool) {
        if let Some(tracked) = self.tracked.iter_mut().find(|it| it.part == *part) {
            (tracked.up, tracked.reported) = (Some(up), true);
        }
        // The earlier process may have died during a handover, whose end must still be reported.
        self.handing_over = true;
    }

    /// A connection to a proxy was opened.
    pub(crate) fn connected(&mut self, peer: Peer, now: Instant) {
        let state = State::Silent { until: now + self.grace };
        self.peers.insert(peer, Proxy { state, missed_polls: Some(0) });
    }

    /// A proxy reports the parts that it can serve, and whether it is stopping.
    pub(crate) fn handle_report(&mut self, peer: Peer, parts: Vec<Part>, leaving: bool) {
        let Some(Proxy { state, missed_polls }) = self.peers.get_mut(&peer) else { return };
        *missed_polls = None;
        self.outdated.remove(&peer);
        if matches!(state, State::Silent { .. }) {
            self.crashes.was_replaced |= std::mem::take(&mut self.crashes.awaits_replacement);
        }
        *state = match state {
            State::Released { notified } => State::Released { notified: *notified },
            State::Leaving { requested, .. } => State::Leaving { parts, requested: *requested },
            _ if leaving => State::Leaving { parts, requested: false },
            _ => State::Serving(parts),
        };
    }

    /// Whether this part needs a successful health check to come up again. A new proxy assumes that all servers are UP,
    /// even those that the last one could not reach, so the address could move to a node that cannot serve.
    pub(crate) fn needs_health_check(&self, part: &Part) -> bool {
        self.tracked.iter().any(|it| it.part == *part && it.has_failed)
    }

    /// Restores that requirement from an earlier process.
    pub(crate) fn require_health_check(&mut self, part: &Part) {
        if let Some(tracked) = self.tracked.iter_mut().find(|it| it.part == *part) {
            tracked.has_failed = true;
        }
    }

    /// A proxy reports that its threads are stalled.
    pub(crate) fn stalled(&mut self, peer: Peer) {
        if let Some(proxy) = self.peers.get_mut(&peer) {
            *proxy = Proxy { state: State::Hanging, missed_polls: None };
        }
    }

    /// The connection to a proxy was closed.
    pub(crate) fn closed(&mut self, peer: Peer) {
        let state = self.peers.remove(&peer).map(|proxy| proxy.state);
        self.crashes.awaits_replacement |= matches!(state, Some(State::Serving(_)));
        match state {
            Some(State::Leaving { .. } | State::Released { .. }) => self.was_stopped = true,
            Some(State::Serving(_) | State::Hanging) => self.was_stopped = false,
            // A master that is exiting still accepts connections.
            Some(State::Silent { .. }) | None => {}
        }
        self.outdated.remove(&peer);
    }

    /// The VRRP role has finished the handover. `still_master`: an instance is still MASTER.
    pub(crate) fn handed_over(&mut self, still_master: bool, now: Instant) {
        for Proxy { state, .. } in self.peers.values_mut() {
            if matches!(state, State::Leaving { requested: true, .. }) {
                *state = State::Released { notified: false };
                if still_master {
                    self.grace_until
                        .get_or_insert(now + self.grace.min(MAX_GRACE_WITHOUT_TAKEOVER));
                }
            }
        }
    }

    /// A running notify script may restart a proxy until this time; `None` if no script is running.
    pub(crate) fn script_runs(&mut self, until: Option<Instant>) {
        self.script_until = until;
    }

    /// Whether parts are lost, and the notify script that presumably caused it is still running.
    pub(crate) fn is_restarted_by_script(&self, now: Instant) -> bool {
        self.grace_until.is_some() && self.script_until.is_some_and(|until| now < until)
    }

    /// When to call [`ProxyTrackers::settle`] again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        [self.silent_until(), self.next_poll, self.grace_until, self.crashes.loop_until]
            .into_iter()
            .flatten()
            .min()
    }

    /// Starts or ends the grace period for parts that were up and that no remaining proxy serves. It is never extended.
    fn update_grace_period(&mut self, unserved: &[Part], now: Instant) {
        let is_lost = |it: &Tracked| it.up == Some(true) && unserved.contains(&it.part);
        // Scripts that run during a handover are its effect, not the cause.
        let by_script = !self.handing_over && self.script_until.is_some_and(|until| now < until);
        let until = self.grace_until.or(by_script.then(|| now + self.grace));
        self.grace_until = until.filter(|until| now < *until && self.tracked.iter().any(is_lost));
    }

    /// The earliest deadline of a proxy that has not reported yet.
    fn silent_until(&self) -> Option<Instant> {
        let silent = self.peers.values().filter_map(|proxy| match proxy.state {
            State::Silent { until } => Some(until),
            _ => None,
        });
        silent.min()
    }

    /// Polls the proxies, and marks those with an overdue response as hung.
    fn poll_proxies(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.next_poll.take_if(|at| *at <= now).is_some() {
            for (peer, Proxy { state, missed_polls }) in &mut self.peers {
                match (&state, &mut *missed_polls) {
                    // A new query would delay the stop of a released proxy.
                    (State::Released { .. }, _) => {}
                    (_, Some(missed)) => {
                        *missed = missed.saturating_add(1);
                        if *missed >= MAX_MISSED_POLLS && !matches!(state, State::Silent { .. }) {
                            *state = State::Hanging;
                        }
                    }
                    (_, None) => {
                        *missed_polls = Some(0);
                        actions.push(Action::Query(*peer));
                    }
                }
            }
        }
        if self.peers.is_empty() {
            self.next_poll = None;
        } else {
            self.next_poll.get_or_insert(now + POLL_INTERVAL);
        }
    }

    /// Returns the actions that are due. Call it after every change.
    pub(crate) fn settle(&mut self, now: Instant) -> Vec<Action> {
        let mut actions: Vec<Action> = self.to_query.drain(..).map(Action::Query).collect();
        self.poll_proxies(now, &mut actions);
        for Proxy { state, .. } in self.peers.values_mut() {
            if matches!(state, State::Silent { until } if *until <= now) {
                *state = State::Hanging;
            }
        }
        // Without a replacement within the grace period, the parts are reported as down instead.
        self.crashes.awaits_replacement &= self.silent_until().is_some();
        actions.extend(self.crashes.settle(now));
        let mut outdated = self.outdated.iter().filter_map(|peer| self.peers.get(peer));
        let is_pending =
            self.silent_until().is_some() || outdated.any(|it| it.state.has_reported());
        let stays = |part: &Part| {
            self.peers
                .values()
                .any(|it| matches!(&it.state, State::Serving(parts) if parts.contains(part)))
        };
        // Parts that no proxy would serve after the leaving ones have stopped.
        let unserved: Vec<Part> =
            self.tracked.iter().map(|it| &it.part).filter(|part| !stays(part)).cloned().collect();
        self.update_grace_period(&unserved, now);
        let restarts = self.grace_until.is_some();
        let mut needed = Vec::new();
        let mut released = Vec::new();
        for (peer, Proxy { state, .. }) in &mut self.peers {
            let State::Leaving { parts, requested } = state else { continue };
            let mut lost = parts.iter().filter(|part| unserved.contains(part)).cloned().peekable();
            if lost.peek().is_none() || (restarts && !is_pending) {
                released.push(*peer);
            } else if !is_pending && !std::mem::replace(requested, true) {
                needed.extend(lost);
            }
        }
        for peer in released {
            let state = State::Released { notified: false };
            self.peers.insert(peer, Proxy { state, missed_polls: None });
        }
        let is_pending = is_pending || restarts;
        self.report(is_pending, &mut actions);
        if !needed.is_empty() {
            self.handing_over = true;
            actions.push(Action::HandOver(needed));
        }
        let is_waiting = |it: &Proxy| matches!(it.state, State::Leaving { requested: true, .. });
        if self.handing_over && !is_pending && !self.peers.values().any(is_waiting) {
            self.handing_over = false;
            actions.push(Action::HandedOver);
        }
        // Last, so that the parts are reported before the proxy stops.
        for (peer, Proxy { state, .. }) in &mut self.peers {
            if let State::Released { notified } = state
                && !std::mem::replace(notified, true)
            {
                actions.push(Action::Release(*peer));
            }
        }
        actions
    }

    fn report(&mut self, is_pending: bool, actions: &mut Vec<Action>) {
        let states = || self.peers.values().map(|proxy| &proxy.state);
        for tracked in &mut self.tracked {
            let up = states().any(|state| match state {
                State::Serving(parts) | State::Leaving { parts, .. } => {
                    parts.contains(&tracked.part)
                }
                State::Silent { .. } | State::Hanging | State::Released { .. } => false,
            });
            if !up && is_pending {
                continue;
            }
            let finding = match up {
                true => ProxyFinding::Serving,
                false if states().any(State::has_reported) => ProxyFinding::CannotServe,
                false if states().any(|state| *state == State::Hanging) => ProxyFinding::Hung,
                false if states().next().is_some() => ProxyFinding::Stopping,
                false if self.was_stopped => ProxyFinding::Stopped,
                false => ProxyFinding::NotRunning,
            };
            tracked.has_failed =
                !up && (tracked.has_failed || finding == ProxyFinding::CannotServe);
            // A part that stays down is reported again if the reason changes.
            if tracked.up == Some(up) && (up || tracked.finding == Some(finding)) {
                continue;
            }
            (tracked.up, tracked.finding) = (Some(up), Some(finding));
            actions.push(Action::Report(TrackerReport {
                id: TrackerId { kind: TrackKind::Proxy, name: tracked.part.to_string() },
                state: if up { TrackerState::Up } else { TrackerState::Down },
                first: !std::mem::replace(&mut tracked.reported, true),
                detail: TrackerDetail::Proxy(finding),
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(2);
    const TICK: Duration = Duration::from_millis(1);

    fn backend() -> Part {
        Part::Backend("app".into())
    }

    fn both() -> Vec<Part> {
        vec![Part::Proxy, backend()]
    }

    fn trackers() -> ProxyTrackers {
        let mut trackers = ProxyTrackers::default();
        trackers.configure(&both(), GRACE);
        trackers
    }

    /// The due actions in short form: `+haproxy` is up, `-haproxy` is down.
    fn decide(trackers: &mut ProxyTrackers, now: Instant) -> Vec<String> {
        let short = |action| match action {
            Action::Report(report) => {
                let sign = if report.state == TrackerState::Up { '+' } else { '-' };
                format!("{sign}{}", report.id.name)
            }
            Action::HandOver(parts) => format!("hand over {}", parts.len()),
            Action::HandedOver => "handed over".to_owned(),
            Action::Release(peer) => format!("release {peer}"),
            Action::Query(peer) => format!("query {peer}"),
            Action::CrashLoop(is_looping) => format!("crash loop {is_looping}"),
        };
        trackers.settle(now).into_iter().map(short).collect()
    }

    /// Trackers with a proxy, number 1, that serves everything.
    fn serving(now: Instant) -> ProxyTrackers {
        let mut trackers = trackers();
        trackers.connected(1, now);
        assert_eq!(decide(&mut trackers, now), [""; 0], "nothing is known yet");
        trackers.handle_report(1, both(), false);
        assert_eq!(decide(&mut trackers, now), ["+haproxy", "+backend app"]);
        trackers
    }

    #[test]
    fn without_a_proxy_everything_is_down_at_once() {
        let mut trackers = trackers();
        assert_eq!(decide(&mut trackers, Instant::now()), ["-haproxy", "-backend app"]);
        assert_eq!(decide(&mut trackers, Instant::now()), [""; 0], "reported only once");
    }

    #[test]
    fn only_an_announced_exit_is_a_planned_stop() {
        let now = Instant::now();
        for (announces, expected) in
            [(true, ProxyFinding::Stopped), (false, ProxyFinding::NotRunning)]
        {
            let mut trackers = serving(now);
            trackers.handle_report(1, both(), announces);
            trackers.closed(1);
            trackers.settle(now);
            assert_eq!(trackers.tracked[0].finding, Some(expected));
        }
    }

    #[test]
    fn backend_without_servers_goes_down_alone() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.handle_report(1, vec![Part::Proxy], false);
        assert_eq!(decide(&mut trackers, now), ["-backend app"]);
        trackers.handle_report(1, both(), false);
        assert_eq!(decide(&mut trackers, now), ["+backend app"]);
    }

    #[test]
    fn crash_is_reported_at_once_unless_a_replacement_connects() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app"]);

        // The master starts another worker.
        let mut trackers = serving(now);
        trackers.closed(1);
        trackers.connected(2, now);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        assert_eq!(trackers.silent_until(), Some(now + GRACE));
        trackers.handle_report(2, both(), false);
        assert_eq!(decide(&mut trackers, now + GRACE - TICK), ["query 2"]);
        assert_eq!(trackers.silent_until(), None);

        // The next worker never reports.
        trackers.closed(2);
        trackers.connected(3, now);
        assert_eq!(decide(&mut trackers, now + GRACE - TICK), [""; 0]);
        assert_eq!(decide(&mut trackers, now + GRACE), ["-haproxy", "-backend app"]);
    }

    /// Worker `peer` exits, and the next one reports within the grace period. Polls are left out of the result.
    fn replace(trackers: &mut ProxyTrackers, peer: Peer, now: Instant) -> Vec<String> {
        trackers.closed(peer);
        trackers.connected(peer + 1, now);
        let mut actions = decide(trackers, now);
        trackers.handle_report(peer + 1, both(), false);
        actions.extend(decide(trackers, now));
        actions.retain(|it| !it.starts_with("query"));
        actions
    }

    #[test]
    fn three_crashes_in_a_minute_are_a_crash_loop_until_a_minute_passes_without_one() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut trackers = serving(start);
        // No three of these are within a minute.
        for (peer, second) in [(1, 0), (2, 30), (3, 60)] {
            assert_eq!(replace(&mut trackers, peer, at(second)), [""; 0]);
        }
        assert_eq!(replace(&mut trackers, 4, at(89)), ["crash loop true"]);
        // A single further crash extends it.
        assert_eq!(replace(&mut trackers, 5, at(140)), [""; 0]);
        assert_eq!(decide(&mut trackers, at(200) - TICK), ["query 6"]);
        assert_eq!(trackers.deadline(), Some(at(200)));
        assert_eq!(decide(&mut trackers, at(200)), ["crash loop false"]);
        assert_eq!(replace(&mut trackers, 6, at(201)), [""; 0]);
    }

    #[test]
    fn planned_replacements_and_reported_failures_are_not_a_crash_loop() {
        let now = Instant::now();
        let mut trackers = serving(now);
        for peer in 1..=5 {
            trackers.handle_report(peer, both(), true);
            assert_eq!(replace(&mut trackers, peer, now), [""; 0]);
        }
        for peer in 6..=10 {
            trackers.closed(peer);
            assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app"]);
            assert_eq!(replace(&mut trackers, peer, now), ["+haproxy", "+backend app"]);
        }
    }

    #[test]
    fn successor_releases_the_old_proxy_without_a_handover() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.connected(2, now);
        trackers.handle_report(1, both(), true);
        assert_eq!(decide(&mut trackers, now), [""; 0], "the new proxy has not reported yet");
        trackers.handle_report(2, both(), false);
        assert_eq!(decide(&mut trackers, now), ["release 1"]);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
    }

    #[test]
    fn a_planned_stop_waits_for_the_handover() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.handle_report(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        assert_eq!(decide(&mut trackers, now), [""; 0], "requested once, and the parts stay up");
        trackers.handed_over(false, now);
        let all = ["-haproxy", "-backend app", "handed over", "release 1"];
        assert_eq!(decide(&mut trackers, now), all);
    }

    /// The proxy has stopped, and no node took over.
    fn stopped_without_takeover(grace: Duration, now: Instant) -> ProxyTrackers {
        let mut trackers = serving(now);
        trackers.configure(&both(), grace);
        trackers.handle_report(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.handed_over(true, now);
        assert_eq!(decide(&mut trackers, now), ["release 1"]);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        trackers
    }

    #[test]
    fn restart_without_takeover_is_not_a_failure() {
        let now = Instant::now();
        let mut trackers = stopped_without_takeover(GRACE, now);
        trackers.connected(2, now);
        trackers.handle_report(2, both(), false);
        assert_eq!(decide(&mut trackers, now), ["handed over"]);
    }

    #[test]
    fn stop_without_takeover_is_reported_after_the_grace_period_or_an_election() {
        let now = Instant::now();
        for (grace, wait) in [(GRACE, GRACE), (GRACE * 30, MAX_GRACE_WITHOUT_TAKEOVER)] {
            let mut trackers = stopped_without_takeover(grace, now);
            assert_eq!(trackers.deadline(), Some(now + wait));
            let all = ["-haproxy", "-backend app", "handed over"];
            assert_eq!(decide(&mut trackers, now + wait), all);
        }
    }

    #[test]
    fn restart_by_a_notify_script_is_not_a_failure() {
        let now = Instant::now();
        let restarting = || {
            let mut trackers = serving(now);
            trackers.script_runs(Some(now + 2 * GRACE));
            trackers.handle_report(1, both(), true);
            assert_eq!(decide(&mut trackers, now), ["release 1"]);
            trackers.closed(1);
            assert_eq!(decide(&mut trackers, now), [""; 0]);
            trackers
        };
        let mut trackers = restarting();
        trackers.connected(2, now);
        trackers.handle_report(2, both(), false);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        // Without a script, the next loss counts at once.
        trackers.script_runs(None);
        trackers.closed(2);
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app"]);
        // The proxy does not return, and the script does not end.
        let mut trackers = restarting();
        assert_eq!(trackers.deadline(), Some(now + GRACE));
        assert_eq!(decide(&mut trackers, now + GRACE), ["-haproxy", "-backend app"]);
    }

    #[test]
    fn scripts_during_a_handover_do_not_end_it_early() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.handle_report(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.script_runs(Some(now + GRACE));
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        trackers.handed_over(false, now);
        let all = ["-haproxy", "-backend app", "handed over", "release 1"];
        assert_eq!(decide(&mut trackers, now), all);
    }

    #[test]
    fn proxy_that_exits_during_the_handover_is_down() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.handle_report(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app", "handed over"]);
        trackers.handed_over(false, now);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
    }

    #[test]
    fn state_survives_a_reload_and_a_restart() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.configure(&[backend(), Part::Frontend("web".into())], GRACE);
        assert_eq!(decide(&mut trackers, now), ["query 1"]);
        trackers.handle_report(1, vec![backend()], false);
        assert_eq!(decide(&mut trackers, now), ["-frontend web"]);
        let mut resumed = self::trackers();
        resumed.recall(&Part::Proxy, true);
        resumed.connected(1, now);
        resumed.handle_report(1, both(), false);
        assert_eq!(decide(&mut resumed, now), ["+backend app", "handed over"]);
    }

    #[test]
    fn unresponsive_proxy_is_down_until_it_responds() {
        let mut now = Instant::now();
        let mut trackers = serving(now);
        let mut poll = |trackers: &mut ProxyTrackers| {
            assert_eq!(trackers.deadline(), Some(now + POLL_INTERVAL));
            now += POLL_INTERVAL;
            decide(trackers, now)
        };
        for _ in 0..20 {
            assert_eq!(poll(&mut trackers), ["query 1"]);
            trackers.handle_report(1, both(), false);
        }
        assert_eq!(poll(&mut trackers), ["query 1"]);
        for _ in 1..MAX_MISSED_POLLS {
            assert_eq!(poll(&mut trackers), [""; 0]);
        }
        assert_eq!(poll(&mut trackers), ["-haproxy", "-backend app"]);
        assert_eq!(poll(&mut trackers), [""; 0]);
        trackers.handle_report(1, both(), false);
        assert_eq!(poll(&mut trackers), ["query 1", "+haproxy", "+backend app"]);
        trackers.stalled(1);
        assert_eq!(poll(&mut trackers), ["query 1", "-haproxy", "-backend app"]);
    }

    #[test]
    fn own_stall_does_not_mark_the_proxy_as_hung() {
        let now = Instant::now();
        let mut trackers = serving(now);
        assert_eq!(decide(&mut trackers, now + POLL_INTERVAL), ["query 1"]);
        assert_eq!(decide(&mut trackers, now + 1000 * POLL_INTERVAL), [""; 0]);
        trackers.handle_report(1, both(), false);
        assert_eq!(decide(&mut trackers, now + 1001 * POLL_INTERVAL), ["query 1"]);
    }

    /// The VRRP role dies while a proxy waits for its handover.
    #[test]
    fn restarted_role_is_notified_that_the_handover_ended() {
        let now = Instant::now();
        let resumed = || {
            let mut trackers = trackers();
            both().iter().for_each(|part| trackers.recall(part, true));
            trackers
        };
        // The proxy has exited meanwhile.
        let mut trackers = resumed();
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app", "handed over"]);
        // The proxy is still waiting.
        let mut trackers = resumed();
        trackers.connected(1, now);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        trackers.handle_report(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.handed_over(false, now);
        let all = ["-haproxy", "-backend app", "handed over", "release 1"];
        assert_eq!(decide(&mut trackers, now), all);
    }
}
