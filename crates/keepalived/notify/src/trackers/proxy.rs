//! `track_proxy`: decides which parts of the local proxies can serve. No I/O.
//!
//! A connection passes through these states:
//!
//! 1. Silent: no report yet. Parts that were up stay up for at most the grace period.
//! 2. Serving: the proxy has reported its parts.
//! 3. Leaving: the proxy is stopping, and waits to be released.
//! 4. Released: another proxy serves the same parts, or the VRRP role has handed over.
//!
//! Each proxy is polled every second, and counts as hung after [`MAX_MISSED_BEATS`] seconds without a response.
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

/// How often proxies are asked for a sign of life.
const BEAT: Duration = Duration::from_secs(1);
/// So many beats later one that has not answered hangs. Beats are counted instead of time: if we were
/// held up ourselves, it has had no chance to answer.
const MAX_MISSED_BEATS: u8 = 4;
/// The longest grace after a handover in which nobody took over: about an election. Another node may be ready a
/// moment later, which a MASTER does not hear, and this proxy may never come back.
const LONGEST_IN_VAIN: Duration = Duration::from_secs(4);
/// This many worker crashes within [`CRASH_LOOP_WINDOW`] are a crash loop.
const CRASH_LOOP_COUNT: usize = 3;
/// A crash loop ends after this time without a crash.
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);

/// What has to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A part's state.
    Report(TrackerReport),
    /// The last proxy that serves these parts waits until the VRRP role has handed over.
    HandOver(Vec<Part>),
    /// That proxy has stopped waiting, or may stop now.
    HandedOver,
    /// Tell this proxy that it may stop.
    Release(Peer),
    /// Ask this proxy again what it can serve.
    Ask(Peer),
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

/// A proxy, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// It has not said anything yet: it starts, or takes the place of one that died.
    Silent { until: Instant },
    /// It should have said something, or its threads stand still.
    Hanging,
    /// It serves these parts.
    Serving(Vec<Part>),
    /// It serves them until it is released. `asked`: the VRRP role hands over.
    Leaving { parts: Vec<Part>, asked: bool },
    /// It may stop. `told`: it knows.
    Released { told: bool },
}

impl State {
    /// It has said what it serves, and that counts.
    fn speaks(&self) -> bool {
        matches!(self, Self::Serving(_) | Self::Leaving { .. })
    }
}

/// A connection to a proxy.
#[derive(Debug)]
struct Proxy {
    state: State,
    /// Beats since it was asked, if it owes an answer.
    owes: Option<u8>,
}

/// A part that is tracked.
#[derive(Debug)]
struct Tracked {
    part: Part,
    up: Option<bool>,
    /// What was reported last, if by this process.
    finding: Option<ProxyFinding>,
    reported: bool,
    /// A proxy that ran could not serve it, and it has been down since.
    has_failed: bool,
}

/// All parts that are tracked, and the proxies.
#[derive(Debug, Default)]
pub(crate) struct ProxyTrackers {
    grace: Duration,
    tracked: Vec<Tracked>,
    peers: BTreeMap<Peer, Proxy>,
    /// Those who have yet to be asked for the parts that are tracked since a reload.
    unasked: Vec<Peer>,
    /// Those who have not answered that yet.
    outdated: BTreeSet<Peer>,
    next_beat: Option<Instant>,
    /// The VRRP role hands over.
    handing_over: bool,
    /// Until when a loss may be the work of a notify script that runs.
    script_until: Option<Instant>,
    /// Until when such a loss is not reported, or one for which nobody took over.
    excused_until: Option<Instant>,
    crashes: Crashes,
    /// The last proxy that exited had announced it.
    was_stopped: bool,
}

impl ProxyTrackers {
    /// Tracks these parts; what is known of them stays. `grace`: how long a proxy may be silent.
    pub(crate) fn configure(&mut self, parts: &[Part], grace: Duration) {
        self.grace = grace;
        if !self.tracks(parts) {
            for (peer, Proxy { state, owes }) in &mut self.peers {
                // Who watches it again would hold it up.
                if !matches!(state, State::Released { .. }) {
                    owes.get_or_insert(0);
                    self.unasked.push(*peer);
                    self.outdated.insert(*peer);
                }
            }
        }
        let mut old = std::mem::take(&mut self.tracked);
        self.tracked = parts
            .iter()
            .map(|part| match old.iter().position(|it| it.part == *part) {
                Some(place) => old.swap_remove(place),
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
        // It may have died while a proxy waited for it: the next one has to hear of the end.
        self.handing_over = true;
    }

    /// A proxy answers.
    pub(crate) fn connected(&mut self, peer: Peer, now: Instant) {
        let state = State::Silent { until: now + self.grace };
        self.peers.insert(peer, Proxy { state, owes: Some(0) });
    }

    /// A proxy says what it can serve, and whether it was told to stop.
    pub(crate) fn told(&mut self, peer: Peer, parts: Vec<Part>, leaving: bool) {
        let Some(Proxy { state, owes }) = self.peers.get_mut(&peer) else { return };
        *owes = None;
        self.outdated.remove(&peer);
        if matches!(state, State::Silent { .. }) {
            self.crashes.was_replaced |= std::mem::take(&mut self.crashes.awaits_replacement);
        }
        *state = match state {
            State::Released { told } => State::Released { told: *told },
            State::Leaving { asked, .. } => State::Leaving { parts, asked: *asked },
            _ if leaving => State::Leaving { parts, asked: false },
            _ => State::Serving(parts),
        };
    }

    /// Whether only a check can bring this part back. A new proxy takes all servers for UP, also those that the last
    /// one could not reach: the address would come to a node that cannot serve.
    pub(crate) fn doubts(&self, part: &Part) -> bool {
        self.tracked.iter().any(|it| it.part == *part && it.has_failed)
    }

    /// Goes on with such a doubt of an earlier process.
    pub(crate) fn doubt(&mut self, part: &Part) {
        if let Some(tracked) = self.tracked.iter_mut().find(|it| it.part == *part) {
            tracked.has_failed = true;
        }
    }

    /// A proxy says that its threads stand still.
    pub(crate) fn stalled(&mut self, peer: Peer) {
        if let Some(proxy) = self.peers.get_mut(&peer) {
            *proxy = Proxy { state: State::Hanging, owes: None };
        }
    }

    /// A proxy has ended.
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

    /// The VRRP role has handed over what it could. `in_vain`: an instance is MASTER all the same.
    pub(crate) fn handed_over(&mut self, in_vain: bool, now: Instant) {
        for Proxy { state, .. } in self.peers.values_mut() {
            if matches!(state, State::Leaving { asked: true, .. }) {
                *state = State::Released { told: false };
                if in_vain {
                    self.excused_until.get_or_insert(now + self.grace.min(LONGEST_IN_VAIN));
                }
            }
        }
    }

    /// A notify script runs, and counts until then; `None`: there is none.
    pub(crate) fn script_runs(&mut self, until: Option<Instant>) {
        self.script_until = until;
    }

    /// Whether parts are lost, and the notify script that is taken for the cause still runs.
    pub(crate) fn is_excused_by_script(&self, now: Instant) -> bool {
        self.excused_until.is_some() && self.script_until.is_some_and(|until| now < until)
    }

    /// When to call [`ProxyTrackers::settle`] again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        [self.silent_until(), self.next_beat, self.excused_until, self.crashes.loop_until]
            .into_iter()
            .flatten()
            .min()
    }

    /// Begins or ends the grace for parts that were up, and that nobody stays to serve. It is not prolonged.
    fn excuse(&mut self, unserved: &[Part], now: Instant) {
        let is_lost = |it: &Tracked| it.up == Some(true) && unserved.contains(&it.part);
        // The scripts of a handover are its effect.
        let by_script = !self.handing_over && self.script_until.is_some_and(|until| now < until);
        let until = self.excused_until.or(by_script.then(|| now + self.grace));
        self.excused_until = until.filter(|until| now < *until && self.tracked.iter().any(is_lost));
    }

    /// When the first of those who have not said anything yet should have.
    fn silent_until(&self) -> Option<Instant> {
        let silent = self.peers.values().filter_map(|proxy| match proxy.state {
            State::Silent { until } => Some(until),
            _ => None,
        });
        silent.min()
    }

    /// Asks for signs of life, and gives up those who owe one for too long.
    fn beat(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.next_beat.take_if(|at| *at <= now).is_some() {
            for (peer, Proxy { state, owes }) in &mut self.peers {
                match (&state, &mut *owes) {
                    // Who watches it again would hold it up.
                    (State::Released { .. }, _) => {}
                    (_, Some(beats)) => {
                        *beats = beats.saturating_add(1);
                        if *beats >= MAX_MISSED_BEATS && !matches!(state, State::Silent { .. }) {
                            *state = State::Hanging;
                        }
                    }
                    (_, None) => {
                        *owes = Some(0);
                        actions.push(Action::Ask(*peer));
                    }
                }
            }
        }
        if self.peers.is_empty() {
            self.next_beat = None;
        } else {
            self.next_beat.get_or_insert(now + BEAT);
        }
    }

    /// Decides, after anything has changed.
    pub(crate) fn settle(&mut self, now: Instant) -> Vec<Action> {
        let mut actions: Vec<Action> = self.unasked.drain(..).map(Action::Ask).collect();
        self.beat(now, &mut actions);
        for Proxy { state, .. } in self.peers.values_mut() {
            if matches!(state, State::Silent { until } if *until <= now) {
                *state = State::Hanging;
            }
        }
        // Without a replacement within the grace period, the parts are reported as down instead.
        self.crashes.awaits_replacement &= self.silent_until().is_some();
        actions.extend(self.crashes.settle(now));
        let mut outdated = self.outdated.iter().filter_map(|peer| self.peers.get(peer));
        let awaits = self.silent_until().is_some() || outdated.any(|it| it.state.speaks());
        let stays = |part: &Part| {
            self.peers
                .values()
                .any(|it| matches!(&it.state, State::Serving(parts) if parts.contains(part)))
        };
        // Parts that nobody would serve without those who leave.
        let alone: Vec<Part> =
            self.tracked.iter().map(|it| &it.part).filter(|part| !stays(part)).cloned().collect();
        self.excuse(&alone, now);
        let restarts = self.excused_until.is_some();
        let mut needed = Vec::new();
        let mut released = Vec::new();
        for (peer, Proxy { state, .. }) in &mut self.peers {
            let State::Leaving { parts, asked } = state else { continue };
            let mut lost = parts.iter().filter(|part| alone.contains(part)).cloned().peekable();
            if lost.peek().is_none() || (restarts && !awaits) {
                released.push(*peer);
            } else if !awaits && !std::mem::replace(asked, true) {
                needed.extend(lost);
            }
        }
        for peer in released {
            let state = State::Released { told: false };
            self.peers.insert(peer, Proxy { state, owes: None });
        }
        let awaits = awaits || restarts;
        self.report(awaits, &mut actions);
        if !needed.is_empty() {
            self.handing_over = true;
            actions.push(Action::HandOver(needed));
        }
        let asked = |it: &Proxy| matches!(it.state, State::Leaving { asked: true, .. });
        if self.handing_over && !awaits && !self.peers.values().any(asked) {
            self.handing_over = false;
            actions.push(Action::HandedOver);
        }
        // Last, so that the parts are reported before the proxy stops.
        for (peer, Proxy { state, .. }) in &mut self.peers {
            if let State::Released { told } = state
                && !std::mem::replace(told, true)
            {
                actions.push(Action::Release(*peer));
            }
        }
        actions
    }

    fn report(&mut self, awaits: bool, actions: &mut Vec<Action>) {
        let states = || self.peers.values().map(|proxy| &proxy.state);
        for tracked in &mut self.tracked {
            let up = states().any(|state| match state {
                State::Serving(parts) | State::Leaving { parts, .. } => {
                    parts.contains(&tracked.part)
                }
                State::Silent { .. } | State::Hanging | State::Released { .. } => false,
            });
            if !up && awaits {
                continue;
            }
            let finding = match up {
                true => ProxyFinding::Serves,
                false if states().any(State::speaks) => ProxyFinding::CannotServe,
                false if states().any(|state| *state == State::Hanging) => ProxyFinding::Hangs,
                false if states().next().is_some() => ProxyFinding::Stops,
                false if self.was_stopped => ProxyFinding::Stopped,
                false => ProxyFinding::NotRunning,
            };
            tracked.has_failed =
                !up && (tracked.has_failed || finding == ProxyFinding::CannotServe);
            // What stays down may do so for another reason.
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

    /// What was decided, in short: `+haproxy` up, `-haproxy` down.
    fn decide(trackers: &mut ProxyTrackers, now: Instant) -> Vec<String> {
        let short = |action| match action {
            Action::Report(report) => {
                let sign = if report.state == TrackerState::Up { '+' } else { '-' };
                format!("{sign}{}", report.id.name)
            }
            Action::HandOver(parts) => format!("hand over {}", parts.len()),
            Action::HandedOver => "handed over".to_owned(),
            Action::Release(peer) => format!("release {peer}"),
            Action::Ask(peer) => format!("ask {peer}"),
            Action::CrashLoop(is_looping) => format!("crash loop {is_looping}"),
        };
        trackers.settle(now).into_iter().map(short).collect()
    }

    /// Trackers with a proxy, number 1, that serves everything.
    fn serving(now: Instant) -> ProxyTrackers {
        let mut trackers = trackers();
        trackers.connected(1, now);
        assert_eq!(decide(&mut trackers, now), [""; 0], "nothing is known yet");
        trackers.told(1, both(), false);
        assert_eq!(decide(&mut trackers, now), ["+haproxy", "+backend app"]);
        trackers
    }

    #[test]
    fn without_a_proxy_everything_is_down_at_once() {
        let mut trackers = trackers();
        assert_eq!(decide(&mut trackers, Instant::now()), ["-haproxy", "-backend app"]);
        assert_eq!(decide(&mut trackers, Instant::now()), [""; 0], "once");
    }

    #[test]
    fn only_an_announced_exit_is_a_planned_stop() {
        let now = Instant::now();
        for (announces, expected) in
            [(true, ProxyFinding::Stopped), (false, ProxyFinding::NotRunning)]
        {
            let mut trackers = serving(now);
            trackers.told(1, both(), announces);
            trackers.closed(1);
            trackers.settle(now);
            assert_eq!(trackers.tracked[0].finding, Some(expected));
        }
    }

    #[test]
    fn a_backend_that_loses_its_servers_is_down_alone() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.told(1, vec![Part::Proxy], false);
        assert_eq!(decide(&mut trackers, now), ["-backend app"]);
        trackers.told(1, both(), false);
        assert_eq!(decide(&mut trackers, now), ["+backend app"]);
    }

    #[test]
    fn a_death_is_told_at_once_unless_somebody_takes_the_place() {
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
        trackers.told(2, both(), false);
        assert_eq!(decide(&mut trackers, now + GRACE - TICK), ["ask 2"]);
        assert_eq!(trackers.silent_until(), None);

        // And that one does not get on.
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
        trackers.told(peer + 1, both(), false);
        actions.extend(decide(trackers, now));
        actions.retain(|it| !it.starts_with("ask"));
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
        assert_eq!(decide(&mut trackers, at(200) - TICK), ["ask 6"]);
        assert_eq!(trackers.deadline(), Some(at(200)));
        assert_eq!(decide(&mut trackers, at(200)), ["crash loop false"]);
        assert_eq!(replace(&mut trackers, 6, at(201)), [""; 0]);
    }

    #[test]
    fn planned_replacements_and_reported_failures_are_not_a_crash_loop() {
        let now = Instant::now();
        let mut trackers = serving(now);
        for peer in 1..=5 {
            trackers.told(peer, both(), true);
            assert_eq!(replace(&mut trackers, peer, now), [""; 0]);
        }
        for peer in 6..=10 {
            trackers.closed(peer);
            assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app"]);
            assert_eq!(replace(&mut trackers, peer, now), ["+haproxy", "+backend app"]);
        }
    }

    #[test]
    fn a_successor_lets_the_old_proxy_go_without_a_handover() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.connected(2, now);
        trackers.told(1, both(), true);
        assert_eq!(decide(&mut trackers, now), [""; 0], "the new one has not spoken yet");
        trackers.told(2, both(), false);
        assert_eq!(decide(&mut trackers, now), ["release 1"]);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
    }

    #[test]
    fn a_planned_stop_waits_for_the_handover() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.told(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        assert_eq!(decide(&mut trackers, now), [""; 0], "once, and it serves meanwhile");
        trackers.handed_over(false, now);
        let all = ["-haproxy", "-backend app", "handed over", "release 1"];
        assert_eq!(decide(&mut trackers, now), all);
    }

    /// The proxy has stopped, and nobody took over.
    fn left_in_vain(grace: Duration, now: Instant) -> ProxyTrackers {
        let mut trackers = serving(now);
        trackers.configure(&both(), grace);
        trackers.told(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.handed_over(true, now);
        assert_eq!(decide(&mut trackers, now), ["release 1"]);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        trackers
    }

    #[test]
    fn a_restart_for_which_nobody_took_over_is_no_failure() {
        let now = Instant::now();
        let mut trackers = left_in_vain(GRACE, now);
        trackers.connected(2, now);
        trackers.told(2, both(), false);
        assert_eq!(decide(&mut trackers, now), ["handed over"]);
    }

    #[test]
    fn a_stop_for_which_nobody_took_over_counts_after_the_grace_or_an_election() {
        let now = Instant::now();
        for (grace, wait) in [(GRACE, GRACE), (GRACE * 30, LONGEST_IN_VAIN)] {
            let mut trackers = left_in_vain(grace, now);
            assert_eq!(trackers.deadline(), Some(now + wait));
            let all = ["-haproxy", "-backend app", "handed over"];
            assert_eq!(decide(&mut trackers, now + wait), all);
        }
    }

    #[test]
    fn a_restart_by_a_notify_script_is_no_failure() {
        let now = Instant::now();
        let restarting = || {
            let mut trackers = serving(now);
            trackers.script_runs(Some(now + 2 * GRACE));
            trackers.told(1, both(), true);
            assert_eq!(decide(&mut trackers, now), ["release 1"]);
            trackers.closed(1);
            assert_eq!(decide(&mut trackers, now), [""; 0]);
            trackers
        };
        let mut trackers = restarting();
        trackers.connected(2, now);
        trackers.told(2, both(), false);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        // Without a script, the next loss counts at once.
        trackers.script_runs(None);
        trackers.closed(2);
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app"]);
        // It does not come back, and the script does not end.
        let mut trackers = restarting();
        assert_eq!(trackers.deadline(), Some(now + GRACE));
        assert_eq!(decide(&mut trackers, now + GRACE), ["-haproxy", "-backend app"]);
    }

    #[test]
    fn the_scripts_of_a_handover_do_not_cut_it_short() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.told(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.script_runs(Some(now + GRACE));
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        trackers.handed_over(false, now);
        let all = ["-haproxy", "-backend app", "handed over", "release 1"];
        assert_eq!(decide(&mut trackers, now), all);
    }

    #[test]
    fn a_proxy_that_does_not_wait_any_longer_is_down() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.told(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.closed(1);
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app", "handed over"]);
        trackers.handed_over(false, now);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
    }

    #[test]
    fn what_is_known_survives_a_reload_and_a_restart() {
        let now = Instant::now();
        let mut trackers = serving(now);
        trackers.configure(&[backend(), Part::Frontend("web".into())], GRACE);
        assert_eq!(decide(&mut trackers, now), ["ask 1"]);
        trackers.told(1, vec![backend()], false);
        assert_eq!(decide(&mut trackers, now), ["-frontend web"]);
        let mut resumed = self::trackers();
        resumed.recall(&Part::Proxy, true);
        resumed.connected(1, now);
        resumed.told(1, both(), false);
        assert_eq!(decide(&mut resumed, now), ["+backend app", "handed over"]);
    }

    #[test]
    fn a_proxy_that_gives_no_sign_of_life_is_down_until_it_does() {
        let mut now = Instant::now();
        let mut trackers = serving(now);
        let mut beat = |trackers: &mut ProxyTrackers| {
            assert_eq!(trackers.deadline(), Some(now + BEAT));
            now += BEAT;
            decide(trackers, now)
        };
        for _ in 0..20 {
            assert_eq!(beat(&mut trackers), ["ask 1"]);
            trackers.told(1, both(), false);
        }
        assert_eq!(beat(&mut trackers), ["ask 1"]);
        for _ in 1..MAX_MISSED_BEATS {
            assert_eq!(beat(&mut trackers), [""; 0]);
        }
        assert_eq!(beat(&mut trackers), ["-haproxy", "-backend app"]);
        assert_eq!(beat(&mut trackers), [""; 0]);
        trackers.told(1, both(), false);
        assert_eq!(beat(&mut trackers), ["ask 1", "+haproxy", "+backend app"]);
        trackers.stalled(1);
        assert_eq!(beat(&mut trackers), ["ask 1", "-haproxy", "-backend app"]);
    }

    #[test]
    fn who_was_held_up_itself_gives_a_proxy_its_time() {
        let now = Instant::now();
        let mut trackers = serving(now);
        assert_eq!(decide(&mut trackers, now + BEAT), ["ask 1"]);
        assert_eq!(decide(&mut trackers, now + 1000 * BEAT), [""; 0]);
        trackers.told(1, both(), false);
        assert_eq!(decide(&mut trackers, now + 1001 * BEAT), ["ask 1"]);
    }

    /// The VRRP role dies while a proxy waits for its handover.
    #[test]
    fn the_next_role_hears_that_no_proxy_waits_any_more() {
        let now = Instant::now();
        let resumed = || {
            let mut trackers = trackers();
            both().iter().for_each(|part| trackers.recall(part, true));
            trackers
        };
        // The proxy has gone meanwhile.
        let mut trackers = resumed();
        assert_eq!(decide(&mut trackers, now), ["-haproxy", "-backend app", "handed over"]);
        // It still waits.
        let mut trackers = resumed();
        trackers.connected(1, now);
        assert_eq!(decide(&mut trackers, now), [""; 0]);
        trackers.told(1, both(), true);
        assert_eq!(decide(&mut trackers, now), ["hand over 2"]);
        trackers.handed_over(false, now);
        let all = ["-haproxy", "-backend app", "handed over", "release 1"];
        assert_eq!(decide(&mut trackers, now), all);
    }
}
