//! Detects machine-wide events that explain the routers' behaviour: stalls and clock steps.

use std::time::Duration;

use control::{Record, Severity, Timestamp, span};
use role::{log_record, timestamp};
use vrrp::{Now, Time};

use crate::role::Role;

/// A standstill that is shorter is no news, however short the intervals are.
const STILL: Duration = Duration::from_millis(200);
/// The clock is corrected by less all the time.
const STEP: f64 = 1.0;
/// Clients are told of a mishap for so long, in seconds.
const TOLD: f64 = 600.0;

const STOOD_STILL: &str = "stood-still";
const CLOCK_SET: &str = "clock-set";
/// To read the processor time takes a system call, so a reading serves the turns of this time.
const READING: Duration = Duration::from_secs(1);

/// Tells a standstill in the middle of a turn from long work, by the processor time that the process has `used`.
#[derive(Debug, Default)]
pub(crate) struct Stopwatch {
    /// When the turn began.
    begun: Option<Time>,
    /// The last reading of the processor time, and when the next one is due.
    used: Duration,
    next_reading: Option<Time>,
}

impl Stopwatch {
    pub(crate) fn start(&mut self, now: Time, used: impl FnOnce() -> Duration) {
        self.begun = Some(now);
        if self.next_reading.is_none_or(|due| due <= now) {
            self.used = used();
            self.next_reading = Some(now + READING);
        }
    }

    /// If the turn was long: for how much of it the process did not run, at least.
    pub(crate) fn stop(&mut self, now: Time, used: impl FnOnce() -> Duration) -> Option<Duration> {
        let took = Duration::from_nanos(now.nanos().saturating_sub(self.begun.take()?.nanos()));
        (took >= STILL).then(|| took.saturating_sub(used().saturating_sub(self.used)))
    }
}

impl Role {
    /// Notices that this process did not run although it was due: `late` is the time from then until now.
    pub(crate) fn notice_standstill(&mut self, late: Duration) {
        // This is asked at each turn of the loop, and there may be a thousand routers.
        if late < STILL {
            return;
        }
        let intervals = self.plan.routers.iter().map(|router| router.model.advert_interval);
        let Some(shortest) = intervals.min() else { return };
        // The others have waited for one advert already when ours is due, and take over after three.
        if late < 2 * shortest {
            return;
        }
        self.mishap(
            STOOD_STILL,
            format!("this node stalled for {}", span(late.as_secs_f64())),
            "the machine was suspended, or the daemon was stopped, blocked in the kernel or \
             starved of CPU time: another node may have taken over",
            "check for a hypervisor snapshot or migration, then for high load: `vmstat 1` \
             (columns r, st); vrrp_rt_priority gives the daemon priority over other programs",
        );
    }

    /// Notices that somebody set the clock.
    pub(crate) fn notice_clock(&mut self, now: Now) {
        let booted = now.unix.as_secs_f64() - Duration::from_nanos(now.mono.nanos()).as_secs_f64();
        let step = self.booted.replace(booted).map_or(0.0, |before| booted - before);
        if step.abs() < STEP {
            return;
        }
        let way = if step > 0.0 { "forward" } else { "back" };
        self.mishap(
            CLOCK_SET,
            format!("the clock was set {way} by {}", span(step)),
            "VRRP timers do not depend on it, but auth_hmac, certificates and logs do",
            "synchronise it with NTP: `timedatectl set-ntp true`, `chronyc tracking`",
        );
    }

    fn mishap(&mut self, kind: &str, message: String, cause: &str, hint: &str) {
        let record = Record {
            seq: 0,
            time: timestamp(self.now().unix),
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
        self.frame.add_record(record);
    }

    /// Those of the last minutes.
    pub(crate) fn mishaps(&self, now: Timestamp) -> Vec<Record> {
        let is_it = |record: &Record| {
            [STOOD_STILL, CLOCK_SET].contains(&&*record.kind) && record.time.until(now) < TOLD
        };
        self.frame.records.of("").into_iter().filter(is_it).collect()
    }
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
