//! Decides when a check is probed, and when results change its state. No I/O, no clock, no
//! randomness.
//!
//! ```text
//!  start ─ 0..warmup ─► probe ─ ok ─ delay_loop ─► probe ─ fails ─ delay_before_retry ─► probe … retry times,
//!                                                                      then down: delay_loop ─► probe
//!  while down:          probe ─ fails ─ delay_before_retry ─► probe ─ ok: up ─ delay_loop ─► probe
//! ```
//!
//! Delays count from the end of one probe to the start of the next; for scripts from start to
//! start.

use std::time::Duration;

use keepalived_conf::model::checker::Timing;
use tokio::time::Instant;

use crate::event::State;
use crate::spec::Start;

/// Longest pause after a probe that took longer than its delay.
const OVERRUN_PAUSE: Duration = Duration::from_secs(1);

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// How a result changes the check's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It came up, or its first result is a success.
    Up,
    /// It went down after this many retries.
    Down {
        /// Retries before this failure.
        retries: u32,
    },
    /// It failed and will be retried.
    Attempt {
        /// Consecutive failures, from 1.
        number: u32,
    },
    /// Nothing changed.
    Same,
}

/// The timing of one check.
#[derive(Clone, Debug)]
pub struct Schedule {
    settings: Timing,
    state: State,
    phase: Phase,
    /// The next step to probe.
    step: u32,
    /// Consecutive successes.
    passed: u32,
    /// Consecutive failures, up to the number that takes the check down.
    failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Waiting(Instant),
    /// The start time of the probe.
    Probing(Instant),
    Suspended,
}

impl Schedule {
    /// Starts a check. `spread`, random between 0 and 1, is the share of the warm-up before the
    /// first probe.
    pub fn new(settings: Timing, start: Start, spread: f64, now: Instant) -> Self {
        let state = match start {
            Start::Fresh => State::Unknown,
            Start::Resumed { up: true } => State::Up,
            Start::Resumed { up: false } => State::Down,
        };
        let mut schedule =
            Self { settings, state, phase: Phase::Suspended, step: 0, passed: 0, failures: 0 };
        match start {
            Start::Fresh => schedule.wait_within(settings.warmup, spread, now),
            Start::Resumed { .. } => schedule.resume(spread, now),
        }
        schedule
    }

    /// Up, down, or no result yet.
    pub fn state(&self) -> State {
        self.state
    }

    /// The current step, or the next one.
    pub fn step(&self) -> u32 {
        self.step
    }

    /// When the next probe is due; `None` during a probe and while suspended.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::Waiting(at) => Some(at),
            Phase::Probing(_) | Phase::Suspended => None,
        }
    }

    /// Starts a probe if one is due and returns its step. Its result goes to
    /// [`Self::handle_result`].
    pub fn handle_timeout(&mut self, now: Instant) -> Option<u32> {
        match self.phase {
            Phase::Waiting(at) if at <= now => {
                self.phase = Phase::Probing(now);
                Some(self.step)
            }
            _ => None,
        }
    }

    /// A probe has ended. Ignored while suspended.
    pub fn handle_result(&mut self, is_success: bool, now: Instant) -> Verdict {
        let Phase::Probing(started) = self.phase else { return Verdict::Same };
        let (verdict, delay) = if is_success { self.success() } else { self.failure() };
        let spent = if self.settings.from_start {
            now.saturating_duration_since(started)
        } else {
            Duration::ZERO
        };
        // A probe that took longer than its delay is followed by a short pause.
        let rest = delay.checked_sub(spent).unwrap_or(delay.min(OVERRUN_PAUSE));
        self.wait(rest, now);
        verdict
    }

    /// A value was reported for a check without probes: there are no retries.
    pub fn handle_reported(&mut self, is_success: bool) -> Verdict {
        let state = if is_success { State::Up } else { State::Down };
        match (std::mem::replace(&mut self.state, state) == state, is_success) {
            (true, _) => Verdict::Same,
            (false, true) => Verdict::Up,
            (false, false) => Verdict::Down { retries: 0 },
        }
    }

    /// The probe could not run for a local reason: it is repeated, and the state is kept.
    pub fn local_failure(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Probing(_)) {
            self.wait(self.settings.delay_loop, now);
        }
    }

    /// No probe starts before `until`. The result of a running one is ignored.
    pub fn postpone(&mut self, until: Instant) {
        self.phase = match self.phase {
            Phase::Waiting(at) => Phase::Waiting(at.max(until)),
            Phase::Probing(_) => Phase::Waiting(until),
            Phase::Suspended => Phase::Suspended,
        };
    }

    /// Stops probing. The result of a running probe is ignored.
    pub fn suspend(&mut self) {
        self.phase = Phase::Suspended;
    }

    /// Resumes probing, within `delay_loop` at the latest, because clients are already arriving. `spread` as in
    /// [`Self::new`].
    pub fn resume(&mut self, spread: f64, now: Instant) {
        if self.phase == Phase::Suspended {
            self.wait_within(self.settings.warmup.min(self.settings.delay_loop), spread, now);
        }
    }

    pub fn is_suspended(&self) -> bool {
        self.phase == Phase::Suspended
    }

    fn success(&mut self) -> (Verdict, Duration) {
        let Timing { steps, delay_loop, fast_recovery, .. } = self.settings;
        self.failures = 0;
        self.step = (self.step + 1) % steps.max(1);
        if self.state == State::Up {
            return (Verdict::Same, delay_loop);
        }
        self.passed += 1;
        if self.passed >= steps {
            self.state = State::Up;
            return (Verdict::Up, delay_loop);
        }
        (Verdict::Same, if fast_recovery { Duration::ZERO } else { delay_loop })
    }

    fn failure(&mut self) -> (Verdict, Duration) {
        let Timing { retry, delay_loop, delay_before_retry, retry_when_down, .. } = self.settings;
        self.passed = 0;
        let before = self.state;
        let is_retried = match before {
            // No success yet.
            State::Unknown => false,
            State::Up => self.failures < retry,
            State::Down => retry_when_down && self.failures < retry,
        };
        if is_retried {
            self.failures += 1;
            let number = self.failures;
            let verdict =
                if before == State::Up { Verdict::Attempt { number } } else { Verdict::Same };
            return (verdict, delay_before_retry);
        }
        let retries = std::mem::take(&mut self.failures);
        self.state = State::Down;
        let verdict = if before == State::Down { Verdict::Same } else { Verdict::Down { retries } };
        (verdict, delay_loop)
    }

    fn wait_within(&mut self, max: Duration, spread: f64, now: Instant) {
        let share = if spread.is_finite() { spread.clamp(0.0, 1.0) } else { 0.0 };
        self.wait(max.min(YEAR).mul_f64(share), now);
    }

    fn wait(&mut self, delay: Duration, now: Instant) {
        self.phase = Phase::Waiting(after(now, delay));
    }
}

/// Adds a delay, at least 1 ms (to avoid a busy loop) and at most a year (to avoid overflow).
fn after(now: Instant, delay: Duration) -> Instant {
    const MIN_DELAY: Duration = Duration::from_millis(1);
    now + delay.clamp(MIN_DELAY, YEAR)
}
