//! `vrrp_script`: schedules runs and evaluates their results.

use std::time::{Duration, Instant};

use sys::script::{
    CHECK_ENDS_WITHIN, Cancelled, KILL_CHECK_AFTER, NotStarted, OnParentExit, StartFailure,
};

use crate::engine::{Outbox, Purpose};
use crate::event::{
    KnownTrackers, Outcome, Report, Run, TrackKind, TrackerDetail, TrackerId, TrackerReport,
    TrackerState,
};
use crate::jobs::{JobId, Jobs, Limits};
use crate::settings::{ConfigReason, ScriptTrackerConfig, WorkerConfig};
use crate::trackers::{Trackers, known_of};

/// With at least this many scripts, their second runs are spread over the interval, so that they do
/// not all start at once.
const SPREAD_FROM: usize = 8;

/// Maximum number of scripts started per turn.
const MAX_PER_TURN: usize = 32;

/// How long a script that has run before may fail to start until it counts as unrunnable, in case its file is being
/// replaced.
const REPLACEMENT_GRACE: Duration = Duration::from_secs(3);
/// That grace period while its file is open for writing, as during `scp`.
const UPLOAD_GRACE: Duration = Duration::from_secs(10);
/// Maximum time until a script that failed to start is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// How long no check starts after an interruption.
const INTERRUPTION: Duration = CHECK_ENDS_WITHIN.saturating_add(Duration::from_millis(300));

/// Delay between the exit of a process and the next run of a liveness check for it. `systemctl restart` has started the
/// new process by then. A failure on all nodes at once would leave the addresses without a MASTER for an election.
const RECHECK_DELAY: Duration = Duration::from_millis(500);

/// A script, its results and its next start.
#[derive(Debug)]
pub(crate) struct ScriptTracker {
    config: ScriptTrackerConfig,
    up: Option<bool>,
    /// The last result and its number of consecutive occurrences.
    last: Option<bool>,
    in_a_row: u32,
    /// The next result counts at once, whatever `rise` and `fall` are.
    next_result_decides: bool,
    reported: bool,
    /// The reason for the current state.
    decided: Option<TrackerDetail>,
    next_start: Instant,
    /// Position of the second run within the interval, 0 < share ≤ 1.
    share: f64,
    running: bool,
    /// The last reported line of output.
    output: String,
    /// When it first failed to start, during the grace period for replacing its file.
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
        let next_result_decides = !config.init_fail;
        Self {
            config,
            up: None,
            last: None,
            in_a_row: 0,
            next_result_decides,
            reported: false,
            decided: None,
            next_start: now,
            share,
            running: false,
            output: String::new(),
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
        self.next_result_decides = false;
    }

    /// The report before the first run: with `init_fail` it is down initially.
    pub(crate) fn initial_report(&mut self) -> Option<TrackerReport> {
        if self.next_result_decides || self.up.is_some() {
            return None;
        }
        self.up = Some(false);
        Some(self.report(TrackerDetail::InitFail))
    }

    /// When the next run is due; `None` during a run.
    pub(crate) fn next_start(&self) -> Option<Instant> {
        (!self.running).then_some(self.next_start)
    }

    /// Schedules the next run early, because the last result is outdated.
    fn check_soon(&mut self, now: Instant) {
        if self.last == Some(true) && !self.running {
            self.next_start = self.next_start.min(now + RECHECK_DELAY);
        }
    }

    /// At a reload, runs a failed check at once: the operator may have fixed the cause.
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

    /// The process has ended after a timeout. By default the timeout equals the interval, so skipping the run that has
    /// just become due would double the time for `fall` failures.
    fn timed_out(&mut self, now: Instant) {
        self.running = false;
        self.next_start = self.next_start.max(now);
    }

    /// Processes a result: at the end of the run, or after a timeout.
    pub(crate) fn result(&mut self, run: Run) -> Option<TrackerReport> {
        self.unstartable_since = None;
        let success = run.outcome.is_success();
        self.in_a_row =
            if self.last == Some(success) { self.in_a_row.saturating_add(1) } else { 1 };
        self.last = Some(success);
        let needed = if success { self.config.rise } else { self.config.fall };
        let decided = self.next_result_decides || self.in_a_row >= needed;
        if self.up == Some(success) && !self.has_new_failure_reason(&run) {
            return None;
        }
        if !decided && self.up != Some(success) {
            return None;
        }
        self.next_result_decides = false;
        self.up = Some(success);
        Some(self.report(TrackerDetail::ScriptRun { run, in_a_row: self.in_a_row }))
    }

    /// The program could not be started, which is not a result of the check. Unless processes or memory are short, the
    /// script's state becomes absent until a run gives a result.
    fn not_started(&mut self, error: NotStarted, now: Instant) -> Option<TrackerReport> {
        self.next_start = self.next_start.min(now + RETRY);
        let grace = match error.kind {
            StartFailure::Shortage => return None,
            StartFailure::BeingWritten => UPLOAD_GRACE,
            _ => REPLACEMENT_GRACE,
        };
        let has_run = self.last.is_some() || self.up == Some(true);
        if has_run && now < *self.unstartable_since.get_or_insert(now) + grace {
            return None;
        }
        (self.up, self.last, self.next_result_decides) = (None, None, true);
        let detail = TrackerDetail::Unrunnable(error.reason);
        (self.decided.as_ref() != Some(&detail)).then(|| self.report(detail))
    }

    /// Whether it still fails, but for another reason than the reported one.
    fn has_new_failure_reason(&mut self, run: &Run) -> bool {
        match &self.decided {
            _ if run.outcome.is_success() => false,
            Some(TrackerDetail::ScriptRun { run: reported_run, .. }) => {
                (&reported_run.outcome, &reported_run.reason) != (&run.outcome, &run.reason)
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
            state: match self.up {
                Some(true) => TrackerState::Up,
                Some(false) => TrackerState::Down,
                None => TrackerState::Absent,
            },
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
    /// A shortage of processes or memory has been logged.
    shortage_logged: bool,
}

#[derive(Debug)]
struct Slot {
    /// Distinguishes a run's tracker from one of the same name that replaced it.
    serial: u64,
    tracker: ScriptTracker,
    job: Option<JobId>,
    /// The result of this run is already processed, because it timed out.
    has_result: bool,
}

impl Slot {
    /// When its next run may start; `None` during a run.
    fn next_start(&self, cancelled: &Cancelled<String>) -> Option<Instant> {
        let (due, config) = (self.tracker.next_start()?, &self.tracker.config);
        let is_new = self.tracker.last.is_none();
        let awaited = cancelled.awaited_until(&config.name, &config.command.program, is_new);
        Some(awaited.map_or(due, |until| due.max(until)))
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
                    // `init_fail` applies only at the start: later it would take the addresses from a healthy MASTER.
                    tracker.next_result_decides |= worker.reason != ConfigReason::Start;
                    if let Some(state) = known_of(earlier, TrackKind::Script, &config.name) {
                        tracker.recall(state == TrackerState::Up);
                    }
                    let kept =
                        known.as_ref().filter(|_| !worker.reset_scripts.contains(&config.name));
                    let carried = kept.and_then(|old| tracker.carry_over(&old.tracker));
                    if let Some(report) = carried.or_else(|| tracker.initial_report()) {
                        outbox.put(Report::Tracker(report));
                    }
                    tracker.output = known.iter().map(|old| &*old.tracker.output).collect();
                    old.extend(known);
                    self.next_serial += 1;
                    Slot { serial: self.next_serial, tracker, job: None, has_result: false }
                }
            };
            self.slots.push(slot);
        }
        for removed in old {
            if let Some(job) = removed.job {
                jobs.terminate(job, now);
                let config = removed.tracker.config;
                self.cancelled.add(removed.serial, config.name, config.command.program, now);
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
                && let Some(run) =
                    trackers.evaluate_liveness(&slot.tracker.config.name, outbox, now)
            {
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
            let limits = Limits {
                limit,
                kill_after: KILL_CHECK_AFTER,
                on_parent_exit: OnParentExit::Terminate,
                captures_output: true,
                may_detach: false,
            };
            let started = jobs.start(&config.command, limits, purpose, now);
            slot.tracker.started(now);
            slot.has_result = false;
            match started {
                Ok(job) => {
                    slot.job = Some(job);
                    self.shortage_logged = false;
                }
                Err(error) => {
                    slot.tracker.ended(now);
                    if error.kind == StartFailure::Shortage
                        && !std::mem::replace(&mut self.shortage_logged, true)
                    {
                        log::error!("checks keep their last state: {}", error.reason);
                    }
                    if let Some(report) = slot.tracker.not_started(error, now) {
                        outbox.put(Report::Tracker(report));
                    }
                }
            }
        }
    }

    /// Schedules an early run of a liveness check whose process has exited.
    pub(crate) fn check_soon(&mut self, script: &str, now: Instant) {
        let slot = self.slots.iter_mut().find(|slot| slot.tracker.config.name == script);
        if let Some(slot) = slot {
            slot.tracker.check_soon(now);
        }
    }

    /// Reports the last line of a failed run if it has changed. It is sent separately from the result, which is logged.
    pub(crate) fn output(&mut self, serial: u64, run: &Run, line: String, outbox: &mut Outbox) {
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.serial == serial) else { return };
        if !run.outcome.is_success() && !slot.has_result && slot.tracker.output != line {
            slot.tracker.output.clone_from(&line);
            outbox.put(Report::CheckOutput { name: slot.tracker.config.name.clone(), line });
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
            run.reason = reason;
        }
        if !std::mem::replace(&mut slot.has_result, true)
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

    /// Terminates the running scripts without a result, and delays new runs. Our exit would terminate only the scripts
    /// themselves: their children would continue, and could hold a lock that the next run needs.
    pub(crate) fn interrupt(&mut self, jobs: &mut Jobs<Purpose>, now: Instant) {
        for slot in &mut self.slots {
            slot.tracker.next_start = slot.tracker.next_start.max(now + INTERRUPTION);
            if let Some(job) = slot.job {
                slot.has_result = true;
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
        let states = results.chars().map(|result| {
            let outcome = Outcome::Exited(i32::from(result == '-'));
            match tracker.result(Run { outcome, took: Some(SECOND), reason: String::new() }) {
                None => '.',
                Some(report) if report.state == TrackerState::Up => 'U',
                Some(_) => 'D',
            }
        });
        states.collect()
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
        assert_eq!(feed(&mut tracker, "-++-"), "D.UD", "the first failure reports the reason");
    }

    #[test]
    fn new_failure_reason_is_reported() {
        let mut tracker = ScriptTracker::new(config(1, 1, false), Instant::now(), 0, 1);
        let mut reported = |status, reason: &str| {
            let outcome = Outcome::Exited(status);
            tracker.result(Run { outcome, took: Some(SECOND), reason: reason.into() }).is_some()
        };
        assert!(reported(1, ""));
        assert!(!reported(1, ""));
        assert!(reported(1, "no process nginx runs"));
        assert!(reported(2, "no process nginx runs"));
        assert!(reported(0, ""));
        assert!(!reported(0, "nginx runs"));
    }

    #[test]
    fn script_that_keeps_failing_to_start_becomes_absent() {
        let now = Instant::now();
        for (obstacle, results, expected) in [
            (StartFailure::Unrunnable, "", Some(0)),
            (StartFailure::Unrunnable, "+", Some(3)),
            (StartFailure::Other, "-", Some(3)),
            (StartFailure::BeingWritten, "+", Some(10)),
            (StartFailure::Shortage, "+", None),
        ] {
            let mut tracker = ScriptTracker::new(config(2, 2, false), now, 0, 1);
            feed(&mut tracker, results);
            let error = NotStarted { reason: "no".to_owned(), kind: obstacle };
            let reports = (0..20).filter_map(|second| {
                Some((second, tracker.not_started(error.clone(), now + second * SECOND)?.state))
            });
            let absent = expected.map(|second| (second, TrackerState::Absent));
            assert_eq!(reports.collect::<Vec<_>>(), Vec::from_iter(absent), "{obstacle:?}");
            assert_eq!(feed(&mut tracker, "+"), if absent.is_some() { "U" } else { "." });
        }
    }

    #[test]
    fn a_script_that_cannot_be_started_is_soon_tried_again() {
        let now = Instant::now();
        let config = ScriptTrackerConfig { interval: 60 * SECOND, ..config(1, 1, false) };
        let mut tracker = ScriptTracker::new(config, now, 0, 1);
        tracker.started(now);
        tracker.ended(now);
        tracker.not_started(NotStarted { reason: String::new(), kind: StartFailure::Other }, now);
        assert_eq!(tracker.next_start(), Some(now + SECOND));
    }

    #[test]
    fn carried_over_state_is_reported_again_only_on_change() {
        let mut tracker = ScriptTracker::new(config(1, 2, true), Instant::now(), 0, 1);
        let mut earlier = ScriptTracker::new(config(1, 1, false), Instant::now(), 0, 1);
        assert_eq!(tracker.carry_over(&earlier), None, "there is no result yet");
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
        assert_eq!(tracker.next_start(), Some(t0 + SECOND * 4), "missed runs are skipped");
        tracker.started(t0 + SECOND * 9);
        tracker.ended(t0 + SECOND * 9);
        assert_eq!(tracker.next_start(), Some(t0 + SECOND * 10), "also after a long pause");
    }

    #[test]
    fn process_exit_triggers_an_early_check_but_never_delays_one() {
        let t0 = Instant::now();
        for (ended, next_check) in [(SECOND / 10, SECOND * 6 / 10), (SECOND * 9 / 10, SECOND)] {
            let mut tracker = ScriptTracker::new(config(1, 1, false), t0, 0, 1);
            tracker.started(t0);
            tracker.ended(t0);
            feed(&mut tracker, "+");
            tracker.check_soon(t0 + ended);
            assert_eq!(tracker.next_start(), Some(t0 + next_check));
        }
    }

    #[test]
    fn hanging_script_fails_once_per_interval() {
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
