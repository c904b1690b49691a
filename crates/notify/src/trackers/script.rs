//! `vrrp_script`: schedules runs and evaluates their results.

use std::time::{Duration, Instant};

use sys::script::{
    CHECK_ENDS_WITHIN, Cancelled, KILL_CHECK_AFTER, NotStarted, Obstacle, OnParentExit,
};

use crate::engine::{Outbox, Purpose};
use crate::event::{
    KnownTrackers, Outcome, Report, Run, TrackKind, TrackerDetail, TrackerId, TrackerReport,
    TrackerState,
};
use crate::jobs::{JobId, Jobs, Limits};
use crate::settings::{Occasion, ScriptTrackerConfig, WorkerConfig};
use crate::trackers::{Trackers, known_of};

/// With at least this many scripts, their second runs are spread over the interval, so that they do
/// not all start at once.
const SPREAD_FROM: usize = 8;

/// Maximum number of scripts started per turn.
const MAX_PER_TURN: usize = 32;

/// So long a script's file may be open for writing, or be replaced, before that counts as a failure.
const REPLACEMENT: Duration = Duration::from_secs(10);

/// How long no check starts after an interruption.
const INTERRUPTION: Duration = CHECK_ENDS_WITHIN.saturating_add(Duration::from_millis(300));

/// So long after the end of a process a script that asks for it looks again. `systemctl restart` has started the
/// next one by then: on all nodes at once, a failure would leave the addresses to nobody for an election.
const RESTART: Duration = Duration::from_millis(500);

/// A script, its results and its next start.
#[derive(Debug)]
pub(crate) struct ScriptTracker {
    config: ScriptTrackerConfig,
    up: Option<bool>,
    /// Until it has a state: what it had under its former name.
    presumed: Option<bool>,
    /// The last result and its number of consecutive occurrences.
    last: Option<bool>,
    in_a_row: u32,
    /// The next result counts at once, whatever `rise` and `fall` are.
    one_is_enough: bool,
    reported: bool,
    /// The reason for the current state.
    decided: Option<TrackerDetail>,
    next_start: Instant,
    /// Position of the second run within the interval, 0 < share ≤ 1.
    share: f64,
    running: bool,
    /// Since when it cannot be started, while that may be a replacement of its file.
    unstartable_since: Option<Instant>,
}

impl ScriptTracker {
    /// Creates tracker number `index` of `count`, which starts now.
    pub(crate) fn new(
        config: ScriptTrackerConfig,
        now: Instant,
        index: usize,
        count: usize,
    ) -> Self {
        // The second run starts between half an interval and a whole one after the first, so that
        // no result is later than configured.
        let share = if count < SPREAD_FROM {
            1.0
        } else {
            0.5 + 0.5 * (index % count + 1) as f64 / count as f64
        };
        let one_is_enough = !config.init_fail;
        Self {
            config,
            up: None,
            presumed: None,
            last: None,
            in_a_row: 0,
            one_is_enough,
            reported: false,
            decided: None,
            next_start: now,
            share,
            running: false,
            unstartable_since: None,
        }
    }

    /// Keeps the state of an earlier definition until there is a new one. It is reported again.
    pub(crate) fn carry_over(&mut self, earlier: &Self) -> Option<TrackerReport> {
        self.recall(earlier.up?);
        earlier.decided.clone().map(|detail| self.report(detail))
    }

    /// Keeps the state of an earlier process until there is a new one.
    fn recall(&mut self, up: bool) {
        self.up = Some(up);
        self.reported = true;
        self.one_is_enough = false;
    }

    /// The report before the first run: with `init_fail` it is down initially.
    pub(crate) fn initial_report(&mut self) -> Option<TrackerReport> {
        if self.one_is_enough || self.up.is_some() {
            return None;
        }
        self.up = Some(false);
        Some(self.report(TrackerDetail::InitFail))
    }

    /// When the next run is due; `None` during a run.
    pub(crate) fn next_start(&self) -> Option<Instant> {
        (!self.running).then_some(self.next_start)
    }

    /// The last result is not true any more: the next run starts soon.
    fn look_soon(&mut self, now: Instant) {
        if self.last == Some(true) && !self.running {
            self.next_start = self.next_start.min(now + RESTART);
        }
    }

    /// A reload: who has mended what a failed check found need not wait for the end of its interval.
    fn try_again(&mut self, now: Instant) {
        if self.up == Some(false) && !self.running {
            self.next_start = self.next_start.min(now);
        }
    }

    /// A run was started, or failed to start.
    pub(crate) fn started(&mut self, now: Instant) {
        self.running = true;
        let interval = self.config.interval.max(Duration::from_millis(1));
        // The interval is from start to start; a late start does not cause a burst.
        let wanted = self.next_start + interval.mul_f64(self.share);
        self.share = 1.0;
        self.next_start = if wanted <= now { now + interval } else { wanted };
    }

    /// The process has ended: the next run may start. After a run that took longer than the
    /// interval, it starts at the next multiple of it.
    pub(crate) fn ended(&mut self, now: Instant) {
        self.running = false;
        let interval = self.config.interval.max(Duration::from_millis(1));
        if self.next_start < now {
            let behind = (now - self.next_start).as_secs_f64() / interval.as_secs_f64();
            self.next_start += interval.mul_f64(behind.ceil());
        }
    }

    /// The process has ended because its time was over. By default the timeout is the interval: to leave out the run
    /// that has just become due would double the time for `fall` failures.
    fn timed_out(&mut self, now: Instant) {
        self.running = false;
        self.next_start = self.next_start.max(now);
    }

    /// Processes a result: at the end of the run, or after a timeout.
    pub(crate) fn result(&mut self, run: Run) -> Option<TrackerReport> {
        if !matches!(run.outcome, Outcome::NotStarted(_)) {
            self.unstartable_since = None;
        }
        let success = run.outcome.is_success();
        self.in_a_row =
            if self.last == Some(success) { self.in_a_row.saturating_add(1) } else { 1 };
        self.last = Some(success);
        let needed = if success { self.config.rise } else { self.config.fall };
        let decided = self.one_is_enough || self.in_a_row >= needed;
        if self.up == Some(success) && !self.is_another_reason(&run) {
            return None;
        }
        if !decided && self.up != Some(success) {
            return None;
        }
        self.one_is_enough = false;
        self.up = Some(success);
        Some(self.report(TrackerDetail::ScriptRun { run, in_a_row: self.in_a_row }))
    }

    /// The program could not be started. A lack of processes or memory is the machine's, and says nothing of
    /// what the script checks: on all nodes at once it would take the addresses away. Nor does the moment in which
    /// `cp` or `scp` writes a new version, or in which a script that has just succeeded cannot be started.
    /// Nor does `chmod -x`, `chmod 700` or `rm`, however long it lasts: in Keepalived that switches a check off.
    fn not_started(&mut self, error: NotStarted, now: Instant) -> Option<TrackerReport> {
        if error.obstacle == Obstacle::Shortage {
            return None;
        }
        let up = self.up.or(self.presumed);
        let is_off = error.obstacle == Obstacle::Unrunnable && up == Some(true);
        // Before its first run it is what an earlier process or definition has found.
        let may_pass =
            is_off || error.obstacle == Obstacle::BeingWritten || self.last.or(up) == Some(true);
        if may_pass && self.unstartable_since.is_none() {
            log::warn!("check {} has no result and stays as it is: {error}", self.config.name);
        }
        if is_off {
            self.unstartable_since = Some(now);
        }
        if may_pass && now < *self.unstartable_since.get_or_insert(now) + REPLACEMENT {
            return None;
        }
        let (outcome, took) = (Outcome::NotStarted(error.reason), Some(Duration::ZERO));
        self.result(Run { outcome, took, last_line: String::new() })
    }

    /// Whether it still fails, but for another reason than the reported one. Numbers are ignored,
    /// because many scripts print how long they waited.
    fn is_another_reason(&mut self, run: &Run) -> bool {
        let words = |last_line: &str| last_line.replace(|c: char| c.is_ascii_digit(), "");
        match &self.decided {
            _ if run.outcome.is_success() => false,
            Some(TrackerDetail::ScriptRun { run: told, .. }) => {
                told.outcome != run.outcome
                    || !run.last_line.is_empty() && words(&told.last_line) != words(&run.last_line)
            }
            Some(_) => true,
            // An earlier process has reported it.
            None => {
                let run = run.clone();
                self.decided = Some(TrackerDetail::ScriptRun { run, in_a_row: self.in_a_row });
                false
            }
        }
    }

    fn report(&mut self, detail: TrackerDetail) -> TrackerReport {
        let first = !std::mem::replace(&mut self.reported, true);
        self.decided = Some(detail.clone());
        TrackerReport {
            id: TrackerId { kind: TrackKind::Script, name: self.config.name.clone() },
            state: if self.up == Some(true) { TrackerState::Up } else { TrackerState::Down },
            first,
            detail,
        }
    }
}

/// All script trackers and their running processes.
#[derive(Debug, Default)]
pub(crate) struct ScriptTrackers {
    slots: Vec<Slot>,
    next_serial: u64,
    /// Runs of former definitions, by serial number and name.
    cancelled: Cancelled<String>,
    /// The lack of processes or memory is in the log.
    told_shortage: bool,
}

#[derive(Debug)]
struct Slot {
    /// Distinguishes a run's tracker from one of the same name that replaced it.
    serial: u64,
    tracker: ScriptTracker,
    job: Option<JobId>,
    /// The result of this run is already processed, because it timed out.
    judged: bool,
    /// The role was told that it cannot be run.
    unrunnable: bool,
}

impl Slot {
    /// When its next run may start; `None` during a run.
    fn next_start(&self, cancelled: &Cancelled<String>) -> Option<Instant> {
        let (due, config) = (self.tracker.next_start()?, &self.tracker.config);
        let is_new = self.tracker.last.is_none();
        let awaited = cancelled.awaited_until(&config.name, &config.command.program, is_new);
        Some(awaited.map_or(due, |until| due.max(until)))
    }

    /// Tells when it begins or ceases to be unrunnable. `error`: why its last start has failed.
    fn tell_if_unrunnable(&mut self, error: Option<&NotStarted>, outbox: &mut Outbox) {
        let error = error.filter(|it| it.obstacle == Obstacle::Unrunnable);
        if std::mem::replace(&mut self.unrunnable, error.is_some()) != error.is_some() {
            let name = self.tracker.config.name.clone();
            outbox.put(Report::CheckUnrunnable { name, reason: error.map(ToString::to_string) });
        }
    }
}

impl ScriptTrackers {
    /// Applies new definitions: equal ones are kept, changed ones restart with their current state.
    pub(crate) fn configure(
        &mut self,
        worker: &WorkerConfig,
        earlier: &KnownTrackers,
        jobs: &mut Jobs<Purpose>,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let configs = &worker.scripts;
        let mut old = std::mem::take(&mut self.slots);
        for (index, config) in configs.iter().enumerate() {
            let known = old.iter().position(|slot| slot.tracker.config.name == config.name);
            let known = known.map(|known| old.swap_remove(known));
            let slot = match known {
                Some(mut slot) if slot.tracker.config == *config => {
                    slot.tracker.try_again(now);
                    slot
                }
                known => {
                    let mut tracker = ScriptTracker::new(config.clone(), now, index, configs.len());
                    // `init_fail` is for the start: later it would take the addresses from a healthy MASTER.
                    tracker.one_is_enough |= worker.occasion != Occasion::Start;
                    tracker.presumed = worker.succeeded.contains(&config.name).then_some(true);
                    if let Some(state) = known_of(earlier, TrackKind::Script, &config.name) {
                        tracker.recall(state == TrackerState::Up);
                    }
                    let kept = known.as_ref().filter(|_| !worker.forgotten.contains(&config.name));
                    let carried = kept.and_then(|old| tracker.carry_over(&old.tracker));
                    if let Some(report) = carried.or_else(|| tracker.initial_report()) {
                        outbox.put(Report::Tracker(report));
                    }
                    let unrunnable = known.as_ref().is_some_and(|old| old.unrunnable);
                    old.extend(known);
                    self.next_serial += 1;
                    Slot { serial: self.next_serial, tracker, job: None, judged: false, unrunnable }
                }
            };
            self.slots.push(slot);
        }
        for gone in old {
            if let Some(job) = gone.job {
                jobs.terminate(job, now);
                let config = gone.tracker.config;
                self.cancelled.add(gone.serial, config.name, config.command.program, now);
            }
        }
    }

    /// Starts due scripts; if there are very many, only some, so that notifications are not
    /// delayed.
    pub(crate) fn start_due(
        &mut self,
        jobs: &mut Jobs<Purpose>,
        trackers: &mut Trackers,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let cancelled = &self.cancelled;
        let due = |slot: &&mut Slot| slot.next_start(cancelled).is_some_and(|at| at <= now);
        for slot in self.slots.iter_mut().filter(due).take(MAX_PER_TURN) {
            if slot.tracker.last.is_none() {
                // A first run may have waited: the interval counts from now.
                slot.tracker.next_start = now;
            }
            if slot.tracker.config.liveness.is_some()
                && let Some(run) = trackers.answer(&slot.tracker.config.name, outbox, now)
            {
                slot.tell_if_unrunnable(None, outbox);
                slot.tracker.started(now);
                slot.tracker.ended(now);
                if let Some(report) = slot.tracker.result(run) {
                    outbox.put(Report::Tracker(report));
                }
                continue;
            }
            let config = &slot.tracker.config;
            let purpose = Purpose::Tracker(slot.serial);
            let limit = Some(config.timeout);
            let terms = Limits {
                limit,
                kill_after: KILL_CHECK_AFTER,
                on_parent_exit: OnParentExit::Terminate,
                heard: true,
                may_detach: false,
            };
            let started = jobs.start(&config.command, terms, purpose, now);
            slot.tracker.started(now);
            slot.judged = false;
            slot.tell_if_unrunnable(started.as_ref().err(), outbox);
            match started {
                Ok(job) => {
                    slot.job = Some(job);
                    self.told_shortage = false;
                }
                Err(error) => {
                    slot.tracker.ended(now);
                    if error.obstacle == Obstacle::Shortage
                        && !std::mem::replace(&mut self.told_shortage, true)
                    {
                        log::error!("checks stay as they are: {}", error.reason);
                    }
                    if let Some(report) = slot.tracker.not_started(error, now) {
                        outbox.put(Report::Tracker(report));
                    }
                }
            }
        }
    }

    /// A process ended that this script asks for: it looks again soon.
    pub(crate) fn look_soon(&mut self, script: &str, now: Instant) {
        let slot = self.slots.iter_mut().find(|slot| slot.tracker.config.name == script);
        if let Some(slot) = slot {
            slot.tracker.look_soon(now);
        }
    }

    /// Processes the result of a run that may not have ended yet.
    pub(crate) fn result(
        &mut self,
        serial: u64,
        mut run: Run,
        trackers: &Trackers,
        outbox: &mut Outbox,
    ) {
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.serial == serial) else { return };
        if run.outcome == Outcome::Exited(1)
            && let Some(reason) = trackers.processes.refusal(&slot.tracker.config.name)
        {
            run.last_line = reason;
        }
        if !std::mem::replace(&mut slot.judged, true)
            && let Some(report) = slot.tracker.result(run)
        {
            outbox.put(Report::Tracker(report));
        }
    }

    /// A run has ended.
    pub(crate) fn ended(
        &mut self,
        serial: u64,
        run: Run,
        trackers: &Trackers,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let timed_out = run.outcome == Outcome::TimedOut;
        self.result(serial, run, trackers, outbox);
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.serial == serial) {
            slot.job = None;
            if timed_out { slot.tracker.timed_out(now) } else { slot.tracker.ended(now) }
        }
        self.cancelled.ended(serial);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.slots.iter().filter_map(|slot| slot.next_start(&self.cancelled)).min()
    }

    /// Terminates the runs without a result, and starts none for a moment. The end of our process would terminate
    /// only the scripts themselves: what they have started would go on, and keep the lock of a script from its next run.
    pub(crate) fn interrupt(&mut self, jobs: &mut Jobs<Purpose>, now: Instant) {
        for slot in &mut self.slots {
            slot.tracker.next_start = slot.tracker.next_start.max(now + INTERRUPTION);
            if let Some(job) = slot.job {
                slot.judged = true;
                jobs.terminate(job, now);
            }
        }
    }

    /// Stops all trackers; running scripts are terminated.
    pub(crate) fn stop(&mut self, jobs: &mut Jobs<Purpose>, now: Instant) {
        for job in self.slots.drain(..).filter_map(|slot| slot.job) {
            jobs.terminate(job, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::ScriptCommand;

    const SECOND: Duration = Duration::from_secs(1);

    fn config(rise: u32, fall: u32, init_fail: bool) -> ScriptTrackerConfig {
        let mut config = ScriptTrackerConfig::new("s", ScriptCommand::new("/bin/true"));
        (config.rise, config.fall, config.init_fail) = (rise, fall, init_fail);
        config
    }

    fn feed(tracker: &mut ScriptTracker, results: &str) -> String {
        let told = results.chars().map(|result| {
            let outcome = Outcome::Exited(i32::from(result == '-'));
            match tracker.result(Run { outcome, took: Some(SECOND), last_line: String::new() }) {
                None => '.',
                Some(report) if report.state == TrackerState::Up => 'U',
                Some(_) => 'D',
            }
        });
        told.collect()
    }

    #[test]
    fn rise_and_fall_count_consecutive_results_and_the_first_one_decides() {
        let now = Instant::now();
        let mut tracker = ScriptTracker::new(config(3, 2, false), now, 0, 1);
        assert_eq!(feed(&mut tracker, "+-+--++-+++-+++"), "U...D.....U....");
        let mut tracker = ScriptTracker::new(config(3, 2, false), now, 0, 1);
        assert_eq!(feed(&mut tracker, "-+++"), "D..U");
    }

    #[test]
    fn init_fail_starts_down_and_needs_rise_successes() {
        let mut tracker = ScriptTracker::new(config(2, 1, true), Instant::now(), 0, 1);
        let report = tracker.initial_report().unwrap();
        assert_eq!((report.state, report.first), (TrackerState::Down, true));
        assert_eq!(tracker.initial_report(), None);
        assert_eq!(feed(&mut tracker, "-++-"), "D.UD", "the first failure says why");
    }

    #[test]
    fn a_script_that_fails_for_another_reason_says_so() {
        let mut tracker = ScriptTracker::new(config(1, 1, false), Instant::now(), 0, 1);
        let mut told = |status, last_line: &str| {
            let run = Run {
                outcome: Outcome::Exited(status),
                took: Some(SECOND),
                last_line: last_line.into(),
            };
            tracker.result(run).is_some()
        };
        assert!(told(1, "Operation not permitted"));
        assert!(!told(1, "Operation not permitted"));
        assert!(!told(1, ""), "what is not heard is no news");
        assert!(told(1, "no answer after 1001 ms"));
        assert!(!told(1, "no answer after 998 ms"));
        assert!(told(2, "no answer after 998 ms"));
        assert!(told(0, "fine"));
        assert!(!told(0, "very well"));
    }

    #[test]
    fn a_lack_of_processes_is_no_result() {
        let mut tracker = ScriptTracker::new(config(1, 1, false), Instant::now(), 0, 1);
        feed(&mut tracker, "+");
        let error = |obstacle| NotStarted { reason: "no".to_owned(), obstacle };
        let now = Instant::now();
        assert_eq!(tracker.not_started(error(Obstacle::Shortage), now), None);
        assert_eq!(
            tracker.not_started(error(Obstacle::Other), now),
            None,
            "it may be being replaced"
        );
        let later = now + REPLACEMENT;
        assert_eq!(tracker.not_started(error(Obstacle::Shortage), later), None);
        assert_eq!(
            tracker.not_started(error(Obstacle::Other), later).unwrap().state,
            TrackerState::Down
        );
    }

    #[test]
    fn a_script_may_be_written_for_a_while_each_time() {
        let now = Instant::now();
        let mut tracker = ScriptTracker::new(config(1, 1, false), now, 0, 1);
        let busy = NotStarted { reason: String::new(), obstacle: Obstacle::BeingWritten };
        for at in [now, now + REPLACEMENT] {
            feed(&mut tracker, "+");
            assert_eq!(tracker.not_started(busy.clone(), at), None);
        }
        assert_eq!(
            tracker.not_started(busy, now + 2 * REPLACEMENT).unwrap().state,
            TrackerState::Down
        );
    }

    #[test]
    fn a_script_that_is_switched_off_stays_as_it_is() {
        let now = Instant::now();
        let off = NotStarted { reason: String::new(), obstacle: Obstacle::Unrunnable };
        for (results, up) in [("+", true), ("+-", true), ("+--", false)] {
            let mut tracker = ScriptTracker::new(config(1, 2, false), now, 0, 1);
            feed(&mut tracker, results);
            for round in 0..4 {
                tracker.not_started(off.clone(), now + round * REPLACEMENT);
            }
            assert_eq!(tracker.up, Some(up), "{results}");
        }
    }

    #[test]
    fn a_carried_over_state_is_told_only_when_it_changes() {
        let mut tracker = ScriptTracker::new(config(1, 2, true), Instant::now(), 0, 1);
        let mut earlier = ScriptTracker::new(config(1, 1, false), Instant::now(), 0, 1);
        assert_eq!(tracker.carry_over(&earlier), None, "it had found nothing yet");
        feed(&mut earlier, "+");
        let report = tracker.carry_over(&earlier).unwrap();
        assert_eq!((report.state, report.first), (TrackerState::Up, false));
        assert_eq!(tracker.initial_report(), None);
        assert_eq!(feed(&mut tracker, "+--+"), "..DU");
    }

    #[test]
    fn runs_start_at_multiples_of_the_interval() {
        let t0 = Instant::now();
        let mut tracker = ScriptTracker::new(config(1, 1, false), t0, 0, 1);
        assert_eq!(tracker.next_start(), Some(t0));
        tracker.started(t0);
        assert_eq!(tracker.next_start(), None);
        tracker.ended(t0 + SECOND / 2);
        assert_eq!(tracker.next_start(), Some(t0 + SECOND));
        tracker.started(t0 + SECOND);
        tracker.ended(t0 + SECOND * 7 / 2);
        assert_eq!(tracker.next_start(), Some(t0 + SECOND * 4), "missed runs are not made up for");
        tracker.started(t0 + SECOND * 9);
        tracker.ended(t0 + SECOND * 9);
        assert_eq!(tracker.next_start(), Some(t0 + SECOND * 10), "nor after a long pause");
    }

    #[test]
    fn a_process_that_has_ended_has_time_for_a_restart_but_no_look_is_put_off() {
        let t0 = Instant::now();
        for (ended, look) in [(SECOND / 10, SECOND * 6 / 10), (SECOND * 9 / 10, SECOND)] {
            let mut tracker = ScriptTracker::new(config(1, 1, false), t0, 0, 1);
            tracker.started(t0);
            tracker.ended(t0);
            feed(&mut tracker, "+");
            tracker.look_soon(t0 + ended);
            assert_eq!(tracker.next_start(), Some(t0 + look));
        }
    }

    #[test]
    fn a_script_that_hangs_fails_once_in_each_interval() {
        let t0 = Instant::now();
        let mut tracker = ScriptTracker::new(config(1, 1, false), t0, 0, 1);
        tracker.started(t0);
        let killed = t0 + SECOND + SECOND / 1000;
        tracker.timed_out(killed);
        assert_eq!(tracker.next_start(), Some(killed));
        tracker.started(killed);
        tracker.timed_out(killed + SECOND / 2);
        assert_eq!(tracker.next_start(), Some(killed + SECOND), "after a shorter timeout");
    }

    #[test]
    fn many_scripts_are_spread_and_none_waits_longer_than_its_interval() {
        let t0 = Instant::now();
        let mut second: Vec<Duration> = (0..100)
            .map(|n| {
                let mut tracker = ScriptTracker::new(config(1, 1, false), t0, n, 100);
                tracker.started(t0);
                tracker.ended(t0);
                tracker.next_start().unwrap() - t0
            })
            .collect();
        second.dedup();
        assert_eq!(second.len(), 100);
        assert!(second.iter().all(|at| *at > SECOND / 2 && *at <= SECOND));
    }
}
