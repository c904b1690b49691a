//! Decides when a crashed role is restarted, and when to give up.

use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of crashes within [`WINDOW`].
const MANY: usize = 5;
/// The period for counting crashes. A role that ran this long is considered stable.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum backoff between restarts.
const LONGEST: Duration = Duration::from_secs(60);

/// After so many attempts to start an essential role, six seconds, another node has taken over.
const TAKEN_OVER: u32 = 7;
/// After so many, five minutes, the reason may lie in the daemon or its group of processes: a service manager
/// starts it anew in an empty one.
const HOPELESS: u32 = 31;

/// The reaction to a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Restart it with its saved state after this time. The first restart is immediate: adverts
    /// must continue before another node misses them, and checks must detect failed servers.
    Again(Duration),
    /// It crashes repeatedly. Remove its addresses, so that another node takes over.
    GiveUp,
}

/// The restart history of a role.
#[derive(Debug)]
pub(crate) struct Respawn {
    /// Whether to give up after too many crashes.
    gives_up: bool,
    /// When it was last started.
    began: Duration,
    deaths: VecDeque<Duration>,
    /// Consecutive crashes shortly after the start.
    streak: u32,
    total: u32,
    /// Consecutive attempts to start it that failed.
    attempts: u32,
}

impl Respawn {
    /// Creates an empty history. A role that `gives_up` is not restarted after five crashes in a
    /// minute; others are restarted forever, with a backoff of up to a minute.
    pub(crate) fn new(gives_up: bool) -> Self {
        let (began, deaths) = (Duration::ZERO, VecDeque::new());
        Self { gives_up, began, deaths, streak: 0, total: 0, attempts: 0 }
    }

    /// Registers a start at `now`, on any monotonic clock.
    pub(crate) fn begins(&mut self, now: Duration) {
        self.began = now;
        self.attempts = 0;
    }

    /// Registers that it could not be started at `now`. Memory, processes or descriptors are used up, often by
    /// whatever ended it, and mostly come back.
    pub(crate) fn could_not_begin(&mut self, now: Duration) -> Verdict {
        if !self.gives_up {
            // How long it ran before does not count: the pauses grow.
            self.began = now;
            return self.died(now);
        }
        self.attempts += 1;
        match self.attempts {
            HOPELESS.. => Verdict::GiveUp,
            // 100, 200, 400 ms and so on to 12.8 s.
            n => Verdict::Again(Duration::from_millis(50 << n.min(8))),
        }
    }

    /// Whether it could not be started for so long that another node has taken over.
    pub(crate) fn is_replaced(&self) -> bool {
        self.attempts >= TAKEN_OVER
    }

    /// Registers a crash at `now`.
    pub(crate) fn died(&mut self, now: Duration) -> Verdict {
        self.total = self.total.saturating_add(1);
        if now.saturating_sub(self.began) >= WINDOW {
            self.streak = 0;
        }
        self.streak = self.streak.saturating_add(1);
        if !self.gives_up {
            return Verdict::Again(match self.streak {
                1 => Duration::ZERO,
                n => Duration::from_secs(1 << (n - 2).min(6)).min(LONGEST),
            });
        }
        while self.deaths.front().is_some_and(|&then| now.saturating_sub(then) > WINDOW) {
            self.deaths.pop_front();
        }
        self.deaths.push_back(now);
        match self.deaths.len() {
            n if n >= MANY => Verdict::GiveUp,
            1 => Verdict::Again(Duration::ZERO),
            // Backoff: 100, 200, 400 ms.
            n => Verdict::Again(Duration::from_millis(25 << n.min(5))),
        }
    }

    /// Registers a crash whose cause is probably permanent.
    pub(crate) fn died_hopelessly(&mut self, now: Duration) -> Verdict {
        match self.died(now) {
            Verdict::Again(_) => Verdict::Again(LONGEST),
            Verdict::GiveUp => Verdict::GiveUp,
        }
    }

    /// Resets the backoff, because something has changed.
    pub(crate) fn reset_backoff(&mut self) {
        self.streak = 0;
    }

    /// Number of crashes since the start.
    pub(crate) fn total(&self) -> u32 {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_death_is_mended_at_once_and_the_fifth_in_a_minute_ends_it() {
        let mut respawn = Respawn::new(true);
        let at = |ms| Duration::from_millis(ms);
        assert_eq!(respawn.died(at(0)), Verdict::Again(Duration::ZERO));
        assert_eq!(respawn.died(at(10)), Verdict::Again(at(100)));
        assert_eq!(respawn.died(at(20)), Verdict::Again(at(200)));
        assert_eq!(respawn.died(at(30)), Verdict::Again(at(400)));
        assert_eq!(respawn.died(at(40)), Verdict::GiveUp);
        assert_eq!(respawn.total(), 5);
    }

    #[test]
    fn a_start_that_fails_is_no_death() {
        let mut respawn = Respawn::new(true);
        let mut now = Duration::ZERO;
        assert_eq!(respawn.died(now), Verdict::Again(Duration::ZERO));
        let mut last = now;
        while !respawn.is_replaced() {
            last = now;
            let Verdict::Again(pause) = respawn.could_not_begin(now) else { panic!("it gave up") };
            now += pause;
        }
        assert_eq!(last.as_secs(), 6);
        while let Verdict::Again(pause) = respawn.could_not_begin(now) {
            now += pause;
        }
        assert_eq!(now.as_secs() / 60, 5);
        respawn.begins(now);
        assert!(!respawn.is_replaced());
        assert_eq!(respawn.could_not_begin(now), Verdict::Again(Duration::from_millis(100)));
        assert_eq!(respawn.total(), 1);
        // One that does not give up had a long life: there is a pause all the same.
        let mut respawn = Respawn::new(false);
        let pauses = [0, 1, 2].map(Duration::from_secs).map(Verdict::Again);
        assert_eq!([(); 3].map(|()| respawn.could_not_begin(now + WINDOW)), pauses);
    }

    #[test]
    fn a_death_now_and_then_is_not_many() {
        for gives_up in [true, false] {
            let mut respawn = Respawn::new(gives_up);
            for hour in 0..100 {
                let now = Duration::from_secs(3600 * hour);
                assert_eq!(respawn.died(now), Verdict::Again(Duration::ZERO));
                respawn.begins(now);
            }
        }
    }

    #[test]
    fn one_that_does_not_give_up_tries_for_ever_after_growing_pauses() {
        let mut respawn = Respawn::new(false);
        let mut now = Duration::from_secs(1000);
        let mut pauses = Vec::new();
        for _ in 0..100 {
            respawn.begins(now);
            now += Duration::from_millis(10);
            let Verdict::Again(pause) = respawn.died(now) else { panic!("it gave up") };
            pauses.push(pause.as_secs());
            now += pause;
        }
        assert_eq!(pauses[..10], [0, 1, 2, 4, 8, 16, 32, 60, 60, 60]);
        assert!(pauses[10..].iter().all(|pause| *pause == 60));
        // A good life, or a new configuration, and it begins anew.
        respawn.begins(now);
        assert_eq!(respawn.died(now + WINDOW), Verdict::Again(Duration::ZERO));
        respawn.begins(now + WINDOW);
        assert_eq!(respawn.died(now + WINDOW), Verdict::Again(Duration::from_secs(1)));
        respawn.reset_backoff();
        assert_eq!(respawn.died(now + WINDOW), Verdict::Again(Duration::ZERO));
        assert_eq!(respawn.died_hopelessly(now + WINDOW), Verdict::Again(LONGEST));
        assert_eq!(respawn.total(), 104);
    }
}
