//! Detects machine-wide events that explain the routers' behaviour: stalls and clock steps.

use std::time::Duration;

use control::{Record, Records, Severity, Timestamp, span};
use role::{Frame, log_record, timestamp};
use sys::clock::{cpu_time, unix_now};
use vrrp::{Now, Time};

use crate::plan::Plan;

/// Shorter stalls are never reported, however short the advert intervals are.
const MIN_STALL: Duration = Duration::from_millis(200);
/// The smallest clock step that is reported, in seconds. Smaller corrections are normal.
const MIN_STEP: f64 = 1.0;
/// How long the status shows an event, in seconds.
const SHOWN_FOR: f64 = 600.0;
/// Reading the CPU time takes a system call, so a reading is reused for this long.
const READING_INTERVAL: Duration = Duration::from_secs(1);

/// The kinds of the records.
const STALL: &str = "stood-still";
const CLOCK_STEP: &str = "clock-set";

#[derive(Debug, Default)]
pub(crate) struct Stalls {
    stopwatch: Stopwatch,
    /// The boot time by the wall clock, in seconds. It changes when the clock is set.
    booted: Option<f64>,
}

impl Stalls {
    /// Starts a turn of the event loop, which woke up `late` after its deadline.
    pub(crate) fn start_turn(&mut self, now: Time, late: Duration, plan: &Plan, frame: &mut Frame) {
        self.stopwatch.start(now, cpu_time);
        report_stall(late, plan, frame);
    }

    pub(crate) fn end_turn(&mut self, now: Time, plan: &Plan, frame: &mut Frame) {
        if let Some(stall) = self.stopwatch.stop(now, cpu_time) {
            report_stall(stall, plan, frame);
        }
    }

    /// Reports it if the wall clock was set since the last call.
    pub(crate) fn check_clock(&mut self, now: Now, frame: &mut Frame) {
        let booted = now.unix.as_secs_f64() - Duration::from_nanos(now.mono.nanos()).as_secs_f64();
        let step = self.booted.replace(booted).map_or(0.0, |before| booted - before);
        if step.abs() < MIN_STEP {
            return;
        }
        let direction = if step > 0.0 { "forward" } else { "back" };
        report(
            CLOCK_STEP,
            format!("the clock was set {direction} by {}", span(step)),
            "VRRP timers do not depend on it, but auth_hmac, certificates and logs do",
            "synchronise it with NTP: `timedatectl set-ntp true`, `chronyc tracking`",
            frame,
        );
    }
}

/// Distinguishes a stall during a turn from long work, by the CPU time that the process has `used`.
#[derive(Debug, Default)]
struct Stopwatch {
    started: Option<Time>,
    /// The last reading of the CPU time, and when the next one is due.
    used: Duration,
    next_reading: Option<Time>,
}

impl Stopwatch {
    fn start(&mut self, now: Time, used: impl FnOnce() -> Duration) {
        self.started = Some(now);
        if self.next_reading.is_none_or(|due| due <= now) {
            self.used = used();
            self.next_reading = Some(now + READING_INTERVAL);
        }
    }

    /// If the turn was long, a lower bound for the time in which the process did not run.
    fn stop(&mut self, now: Time, used: impl FnOnce() -> Duration) -> Option<Duration> {
        let took = Duration::from_nanos(now.nanos().saturating_sub(self.started.take()?.nanos()));
        (took >= MIN_STALL).then(|| took.saturating_sub(used().saturating_sub(self.used)))
    }
}

/// Reports a stall that was long enough for another node to take over.
fn report_stall(stall: Duration, plan: &Plan, frame: &mut Frame) {
    // This runs in each turn of the loop, and there may be a thousand routers.
    if stall < MIN_STALL {
        return;
    }
    let shortest = plan.routers.iter().map(|router| router.model.advert_interval).min();
    // When our advert is due, the other nodes have already waited one interval, and they take over after three.
    if shortest.is_some_and(|shortest| stall >= 2 * shortest) {
        report(
            STALL,
            format!("this node stalled for {}", span(stall.as_secs_f64())),
            "the machine was suspended, or the daemon was stopped, blocked in the kernel or \
             starved of CPU time: another node may have taken over",
            "check for a hypervisor snapshot or migration, then for high load: `vmstat 1` \
             (columns r, st); vrrp_rt_priority gives the daemon priority over other programs",
            frame,
        );
    }
}

fn report(kind: &str, message: String, cause: &str, hint: &str, frame: &mut Frame) {
    let record = Record {
        seq: 0,
        time: timestamp(unix_now()),
        severity: Severity::Warning,
        subject: None,
        kind: kind.to_owned(),
        from: None,
        to: None,
        message,
        cause: Some(cause.to_owned()),
        hint: Some(hint.to_owned()),
    };
    log_record(&record);
    frame.add_record(record);
}

/// The stalls and clock steps of the last minutes.
pub(crate) fn recent_stalls(records: &Records, now: Timestamp) -> Vec<Record> {
    let is_shown =
        |it: &Record| [STALL, CLOCK_STEP].contains(&&*it.kind) && it.time.until(now) < SHOWN_FOR;
    records.of("").into_iter().filter(is_shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_turn_is_a_stall_unless_it_used_cpu_time() {
        let ms = Duration::from_millis;
        let mut watch = Stopwatch::default();
        let mut turn = |[from, to]: [u64; 2], [before, after]: [u64; 2]| {
            watch.start(Time(0) + ms(from), || ms(before));
            watch.stop(Time(0) + ms(to), || ms(after))
        };
        assert_eq!(turn([0, 1], [50, 51]), None);
        assert_eq!(turn([10, 3010], [51, 3051]), Some(ms(0)));
        assert_eq!(turn([4000, 7000], [3051, 3052]), Some(ms(2999)));
    }
}
