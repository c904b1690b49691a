//! Event rates as HAProxy computes them: the current period, plus the part of the previous period that a sliding
//! window still covers.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use crate::Time;

/// Events in a sliding period. All callers must pass the same period. Threads may count concurrently.
#[derive(Debug, Default)]
pub struct Rate {
    /// The start of the current period, in wrapping milliseconds. The lowest bit is set while a thread is rotating the
    /// periods.
    start: AtomicU32,
    now: AtomicU32,
    before: AtomicU32,
}

/// Periods are at least a millisecond, so that nothing divides by 0.
fn millis(period: Duration) -> u32 {
    u32::try_from(period.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// The time since a period started. A thread may have read the clock before another thread started the period.
fn age(start: u32, now: u32) -> u32 {
    /// The longest assumed delay of such a thread, in milliseconds.
    const MAX_DELAY: u32 = 60_000;
    let start = start & !1;
    // 0: nothing was counted yet.
    if start != 0 && start.wrapping_sub(now) < MAX_DELAY { 0 } else { now.wrapping_sub(start) }
}

impl Rate {
    /// Counts `events`. Returns the total of the current period.
    pub fn add(&self, events: u32, period: Duration, now: Time) -> u32 {
        let period = millis(period);
        let now = now.as_millis() as u32;
        let start = self.start.load(Relaxed);
        // The first period begins with the first event, not with the clock.
        let is_new = start == 0 && self.now.load(Relaxed) == 0;
        let over = is_new || age(start, now) >= period;
        // During a rotation the events may go to either period, which is accurate enough.
        if !over
            || start & 1 == 1
            || self.start.compare_exchange(start, start | 1, Relaxed, Relaxed).is_err()
        {
            return self.now.fetch_add(events, Relaxed).wrapping_add(events);
        }
        let last = self.now.swap(events, Relaxed);
        let mut next = start.wrapping_add(period);
        if is_new || now.wrapping_sub(next) >= period {
            // At least a whole period without events.
            self.before.store(0, Relaxed);
            next = now;
        } else {
            self.before.store(last, Relaxed);
        }
        self.start.store(next & !1, Relaxed);
        events
    }

    /// The number of events in the last `period`.
    pub fn read(&self, period: Duration, now: Time) -> u32 {
        match self.weighted(period, now) {
            // A single event does not flicker between 0 and 1.
            (0, before @ ..=1, _) => before,
            (.., sum) => sum,
        }
    }

    /// Whether the last `period` had at least `limit` events. With a limit of 1, a single event counts for one period,
    /// not for two as in [`Self::read`].
    pub fn reaches(&self, limit: u32, period: Duration, now: Time) -> bool {
        self.weighted(period, now).2 >= limit
    }

    /// The events of the current period, of the previous period, and of the sliding window. The window includes the
    /// previous period in proportion to their overlap.
    fn weighted(&self, period: Duration, now: Time) -> (u32, u32, u32) {
        let period = i64::from(millis(period));
        let age = i64::from(age(self.start.load(Relaxed), now.as_millis() as u32));
        let (mut current, mut past) = (self.now.load(Relaxed), self.before.load(Relaxed));
        let mut covered = period - age;
        if covered < 0 {
            covered += period;
            past = if covered >= 0 { current } else { 0 };
            current = 0;
        }
        let sum = (i64::from(past) * covered + i64::from(current) * period) / period;
        (current, past, u32::try_from(sum).unwrap_or(u32::MAX))
    }

    /// The state to send to a peer: the age of the current period in milliseconds, its events, and those of the
    /// previous period.
    pub fn parts(&self, now: Time) -> [u32; 3] {
        let age = age(self.start.load(Relaxed), now.as_millis() as u32);
        [age, self.now.load(Relaxed), self.before.load(Relaxed)]
    }

    /// Adopts the [`Self::parts`] of a peer.
    pub fn set_parts(&self, [age, current, before]: [u32; 3], now: Time) {
        self.before.store(before, Relaxed);
        self.now.store(current, Relaxed);
        // Without events no period has started, and the age only reflects the peer's clock.
        let is_new = current == 0 && before == 0;
        let start = if is_new { 0 } else { (now.as_millis() as u32).wrapping_sub(age) & !1 };
        self.start.store(start, Relaxed);
    }

    /// Discards all events and starts a new period with `value`.
    pub fn reset(&self, value: u32, now: Time) {
        self.before.store(0, Relaxed);
        self.now.store(value, Relaxed);
        self.start.store(now.as_millis() as u32 & !1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_clock_reading_loses_no_event() {
        let (rate, second) = (Rate::default(), Duration::from_secs(1));
        let at = |ms: u64| Time::from_millis(10_000 + ms);
        rate.add(500, second, at(0));
        rate.add(1, second, at(1000));
        assert_eq!(rate.read(second, at(999)), 501);
        rate.add(1, second, at(999));
        assert_eq!(rate.read(second, at(1000)), 502);
    }

    #[test]
    fn the_first_period_begins_with_the_first_event() {
        let day = Duration::from_secs(24 * 3600);
        let at = |hours: u64| Time::from_millis(hours * 3_600_000);
        for first in [0, 23, 47, 49] {
            let rate = Rate::default();
            rate.add(100, day, at(first));
            assert_eq!(rate.read(day, at(first + 23)), 100, "{first}");
            assert_eq!(rate.read(day, at(first + 36)), 50, "{first}");
        }
    }

    /// HAProxy 3.0 sends an empty rate as if its period had started at clock 0, which is 20 seconds after startup.
    #[test]
    fn empty_rate_from_peer_starts_with_first_event() {
        let (rate, second) = (Rate::default(), Duration::from_secs(1));
        let at = |seconds: u64| Time::from_millis(10_000 + 1000 * seconds);
        rate.set_parts([15_000_u32.wrapping_neg(), 0, 0], at(0));
        for now in 0..10 {
            rate.add(5, second, at(now));
        }
        assert_eq!(rate.read(second, at(10)), 5);
    }

    #[test]
    fn limit_of_one_allows_one_event_per_period() {
        let (rate, second) = (Rate::default(), Duration::from_secs(1));
        let at = |ms: u64| Time::from_millis(10_000 + ms);
        rate.add(1, second, at(0));
        assert!(rate.reaches(1, second, at(999)));
        assert!(!rate.reaches(1, second, at(1001)));
        assert_eq!(rate.read(second, at(1001)), 1, "it is shown a little longer");
        rate.add(1, second, at(1001));
        assert!(rate.reaches(1, second, at(1002)));
    }
}
