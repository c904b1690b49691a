//! Event rates as HAProxy computes them: the current period, plus the part of the previous period that a sliding
//! window still covers.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use crate::Time;

/// Events in a sliding period. All its users give the same period. Threads may count at the same time.
#[derive(Debug, Default)]
pub struct Rate {
    /// When the running period began, in milliseconds that wrap around. Its lowest bit says that a
    /// thread is turning the page just now.
    began: AtomicU32,
    now: AtomicU32,
    before: AtomicU32,
}

/// Periods are at least a millisecond, so that nothing divides by 0.
fn millis(period: Duration) -> u32 {
    u32::try_from(period.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// How long ago a period began. A thread may have read the clock before another one, which has begun the period.
fn age(began: u32, now: u32) -> u32 {
    /// No thread is so late.
    const LATE: u32 = 60_000;
    let began = began & !1;
    // 0: nothing was counted yet.
    if began != 0 && began.wrapping_sub(now) < LATE { 0 } else { now.wrapping_sub(began) }
}

impl Rate {
    /// Counts `events`. Returns how many the running period has.
    pub fn add(&self, events: u32, period: Duration, now: Time) -> u32 {
        let period = millis(period);
        let now = now.as_millis() as u32;
        let began = self.began.load(Relaxed);
        // The first period begins with the first event, not with the clock.
        let is_new = began == 0 && self.now.load(Relaxed) == 0;
        let over = is_new || age(began, now) >= period;
        // Who finds the page being turned adds to either side: that is exact enough.
        if !over
            || began & 1 == 1
            || self.began.compare_exchange(began, began | 1, Relaxed, Relaxed).is_err()
        {
            return self.now.fetch_add(events, Relaxed).wrapping_add(events);
        }
        let last = self.now.swap(events, Relaxed);
        let mut next = began.wrapping_add(period);
        if is_new || now.wrapping_sub(next) >= period {
            // At least a whole period without events.
            self.before.store(0, Relaxed);
            next = now;
        } else {
            self.before.store(last, Relaxed);
        }
        self.began.store(next & !1, Relaxed);
        events
    }

    /// How many there were in the last `period`.
    pub fn read(&self, period: Duration, now: Time) -> u32 {
        match self.weighed(period, now) {
            // A single event does not flicker between 0 and 1.
            (0, before @ ..=1, _) => before,
            (.., sum) => sum,
        }
    }

    /// Whether there were so many in the last `period`. The single event of a limit of 1 counts for one period, not
    /// for two as in [`Self::read`].
    pub fn reaches(&self, limit: u32, period: Duration, now: Time) -> bool {
        self.weighed(period, now).2 >= limit
    }

    /// Events of the running period, of the one before, and of the last `period` up to now: those before count for
    /// the part that it covers of their time.
    fn weighed(&self, period: Duration, now: Time) -> (u32, u32, u32) {
        let period = i64::from(millis(period));
        let age = i64::from(age(self.began.load(Relaxed), now.as_millis() as u32));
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

    /// For another process: how long ago the running period began in milliseconds, its events, and those
    /// of the period before.
    pub fn parts(&self, now: Time) -> [u32; 3] {
        let age = age(self.began.load(Relaxed), now.as_millis() as u32);
        [age, self.now.load(Relaxed), self.before.load(Relaxed)]
    }

    /// Goes on where another process was.
    pub fn follow(&self, [age, current, before]: [u32; 3], now: Time) {
        self.before.store(before, Relaxed);
        self.now.store(current, Relaxed);
        // Without events no period has begun, and the age says only what the other clock shows.
        let is_new = current == 0 && before == 0;
        let began = if is_new { 0 } else { (now.as_millis() as u32).wrapping_sub(age) & !1 };
        self.began.store(began, Relaxed);
    }

    /// Forgets all, and counts from `value` on.
    pub fn reset(&self, value: u32, now: Time) {
        self.before.store(0, Relaxed);
        self.now.store(value, Relaxed);
        self.began.store(now.as_millis() as u32 & !1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_read_the_clock_before_the_period_began_loses_no_event() {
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

    /// HAProxy 3.0 tells of one as if it had begun when its clock is 0, which is 20 seconds after its start.
    #[test]
    fn a_rate_in_which_a_peer_has_counted_nothing_begins_with_the_first_event() {
        let (rate, second) = (Rate::default(), Duration::from_secs(1));
        let at = |seconds: u64| Time::from_millis(10_000 + 1000 * seconds);
        rate.follow([15_000_u32.wrapping_neg(), 0, 0], at(0));
        for now in 0..10 {
            rate.add(5, second, at(now));
        }
        assert_eq!(rate.read(second, at(10)), 5);
    }

    #[test]
    fn a_limit_of_one_lets_one_through_each_period() {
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
