//! Decides when a child that crashed or could not be started is restarted, and when to give up. It reads no clock.

use std::collections::VecDeque;
use std::time::Duration;

/// The period in which crashes are counted. A role that ran this long is considered stable.
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum delay between restarts.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// The number of crashes within [`WINDOW`] at which an essential role is given up.
const ESSENTIAL_MAX_CRASHES: usize = 5;
/// After this many failed starts of an essential role (six seconds), another node has taken over.
const ESSENTIAL_FAILOVER_STARTS: u32 = 7;
/// After this many failed starts (five minutes), the cause may be the daemon or its control group. If the daemon exits,
/// the service manager restarts it in an empty group.
const ESSENTIAL_MAX_STARTS: u32 = 31;

/// A worker that ran for less than this is restarted after this delay, any other at once.
const WORKER_DELAY: Duration = Duration::from_secs(1);
/// After this many consecutive failed starts the master exits, because its sockets queue clients that no worker serves.
const WORKER_MAX_STARTS: u32 = 10;

/// How a kind of child is restarted.
///
/// | policy | delay after a crash | delay after a failed spawn | limit |
/// |---|---|---|---|
/// | `EssentialRole` | 0, 100, 200, 400 ms | 100 ms, doubling to 12.8 s | 5 crashes in a minute, or 31 failed spawns |
/// | `OptionalRole` | 0, then 1 s, doubling to 60 s | as after a crash | none |
/// | `ProxyWorker` | 0, or 1 s if it ran for less than that | 1 s | 10 exits while loading |
///
/// A role's first restart is immediate: adverts must continue before another node misses them, and checks must detect
/// failed servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// A role without which the daemon exits, so that another node takes over.
    EssentialRole,
    /// Any other role.
    OptionalRole,
    /// The worker of the proxy's master.
    ProxyWorker,
}

/// The reaction to a crash or a failed spawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The time until the next start.
    pub delay: Duration,
    /// The policy's limit is reached. Only a master with `no-exit-on-failure` continues regardless.
    pub give_up: bool,
}

impl Decision {
    fn after(delay: Duration) -> Self {
        Self { delay, give_up: false }
    }
}

/// The restart history of one child. Times are on any monotonic clock.
#[derive(Debug)]
pub struct Restarts {
    policy: Policy,
    /// The times of an essential role's crashes within [`WINDOW`].
    recent_crashes: VecDeque<Duration>,
    /// Crashes since the child last ran for a whole [`WINDOW`].
    consecutive_crashes: u32,
    total_crashes: u32,
    /// Failed starts since the last successful one.
    failed_starts: u32,
}

impl Restarts {
    pub fn new(policy: Policy) -> Self {
        let recent_crashes = VecDeque::new();
        Self { policy, recent_crashes, consecutive_crashes: 0, total_crashes: 0, failed_starts: 0 }
    }

    /// Records a successful start: a role was spawned, or a worker serves.
    pub fn started(&mut self) {
        self.failed_starts = 0;
    }

    /// Records that no process could be created. Memory, processes or descriptors are used up, often by whatever ended
    /// the last child, and usually become available again.
    pub fn spawn_failed(&mut self, now: Duration) -> Decision {
        match self.policy {
            Policy::EssentialRole => {
                self.failed_starts += 1;
                let delay = Duration::from_millis(50 << self.failed_starts.min(8));
                Decision { delay, give_up: self.failed_starts >= ESSENTIAL_MAX_STARTS }
            }
            // The uptime of the last process does not count, so that the delays grow.
            Policy::OptionalRole => self.crashed(Duration::ZERO, now),
            Policy::ProxyWorker => Decision::after(WORKER_DELAY),
        }
    }

    /// Records that a worker exited while loading a configuration that had worked before. [`Self::crashed`] follows.
    pub fn load_failed(&mut self) {
        self.failed_starts = self.failed_starts.saturating_add(1);
    }

    /// Records that a child crashed at `now`, after running for `uptime`.
    pub fn crashed(&mut self, uptime: Duration, now: Duration) -> Decision {
        self.total_crashes = self.total_crashes.saturating_add(1);
        if uptime >= WINDOW {
            self.consecutive_crashes = 0;
        }
        self.consecutive_crashes = self.consecutive_crashes.saturating_add(1);
        match self.policy {
            Policy::EssentialRole => {
                self.recent_crashes.retain(|&then| now.saturating_sub(then) <= WINDOW);
                self.recent_crashes.push_back(now);
                let delay = match self.recent_crashes.len() {
                    1 => Duration::ZERO,
                    n => Duration::from_millis(25 << n.min(5)),
                };
                Decision { delay, give_up: self.recent_crashes.len() >= ESSENTIAL_MAX_CRASHES }
            }
            Policy::OptionalRole => Decision::after(match self.consecutive_crashes {
                1 => Duration::ZERO,
                n => Duration::from_secs(1 << (n - 2).min(6)).min(MAX_DELAY),
            }),
            Policy::ProxyWorker => Decision {
                delay: if uptime < WORKER_DELAY { WORKER_DELAY } else { Duration::ZERO },
                give_up: self.failed_starts >= WORKER_MAX_STARTS,
            },
        }
    }

    /// Records a crash whose cause is probably permanent.
    pub fn crashed_permanently(&mut self, uptime: Duration, now: Duration) -> Decision {
        Decision { delay: MAX_DELAY, ..self.crashed(uptime, now) }
    }

    /// Resets the backoff, because the configuration has changed.
    pub fn reset_backoff(&mut self) {
        self.consecutive_crashes = 0;
    }

    /// Whether an essential role could not be started for so long that another node has taken over.
    pub fn has_failed_over(&self) -> bool {
        self.failed_starts >= ESSENTIAL_FAILOVER_STARTS
    }

    /// Whether the limit is reached if the next worker fails to load too.
    pub fn is_last_attempt(&self) -> bool {
        self.failed_starts == WORKER_MAX_STARTS - 1
    }

    pub fn total_crashes(&self) -> u32 {
        self.total_crashes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: Duration = Duration::ZERO;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn essential_role_restarts_at_once_and_is_given_up_at_the_fifth_crash_in_a_minute() {
        let mut restarts = Restarts::new(Policy::EssentialRole);
        for (at, delay) in [(0, 0), (10, 100), (20, 200), (30, 400)] {
            assert_eq!(restarts.crashed(ms(10), ms(at)), Decision::after(ms(delay)));
        }
        assert!(restarts.crashed(ms(10), ms(40)).give_up);
        assert_eq!(restarts.total_crashes(), 5);
    }

    #[test]
    fn failed_spawn_of_an_essential_role_is_not_a_crash() {
        let mut restarts = Restarts::new(Policy::EssentialRole);
        let mut now = ZERO;
        assert_eq!(restarts.crashed(ZERO, now), Decision::after(ZERO));
        let mut last = now;
        while !restarts.has_failed_over() {
            last = now;
            let decision = restarts.spawn_failed(now);
            assert!(!decision.give_up);
            now += decision.delay;
        }
        assert_eq!(last.as_secs(), 6);
        while let Decision { delay, give_up: false } = restarts.spawn_failed(now) {
            now += delay;
        }
        assert_eq!(now.as_secs() / 60, 5);
        restarts.started();
        assert!(!restarts.has_failed_over());
        assert_eq!(restarts.spawn_failed(now), Decision::after(ms(100)));
        assert_eq!(restarts.total_crashes(), 1);
    }

    #[test]
    fn failed_spawns_of_an_optional_role_back_off() {
        let mut restarts = Restarts::new(Policy::OptionalRole);
        let expected = [0, 1000, 2000].map(ms).map(Decision::after);
        assert_eq!([(); 3].map(|()| restarts.spawn_failed(10 * WINDOW)), expected);
    }

    #[test]
    fn occasional_crashes_are_restarted_at_once() {
        let hour = Duration::from_secs(3600);
        for policy in [Policy::EssentialRole, Policy::OptionalRole, Policy::ProxyWorker] {
            let mut restarts = Restarts::new(policy);
            for hours in 1..=100 {
                assert_eq!(restarts.crashed(hour, hours * hour), Decision::after(ZERO));
                restarts.started();
            }
        }
    }

    #[test]
    fn optional_role_is_restarted_forever_with_growing_delays() {
        let mut restarts = Restarts::new(Policy::OptionalRole);
        let mut now = Duration::from_secs(1000);
        let mut delays = Vec::new();
        for _ in 0..100 {
            restarts.started();
            now += ms(10);
            let decision = restarts.crashed(ms(10), now);
            assert!(!decision.give_up);
            delays.push(decision.delay.as_secs());
            now += decision.delay;
        }
        assert_eq!(delays[..10], [0, 1, 2, 4, 8, 16, 32, 60, 60, 60]);
        assert!(delays[10..].iter().all(|delay| *delay == 60));
        // A stable run resets the backoff, and so does a new configuration.
        now += WINDOW;
        assert_eq!(restarts.crashed(WINDOW, now), Decision::after(ZERO));
        assert_eq!(restarts.crashed(ZERO, now), Decision::after(ms(1000)));
        restarts.reset_backoff();
        assert_eq!(restarts.crashed(ZERO, now), Decision::after(ZERO));
        assert_eq!(restarts.crashed_permanently(ZERO, now), Decision::after(MAX_DELAY));
        assert_eq!(restarts.total_crashes(), 104);
    }

    #[test]
    fn worker_is_restarted_at_most_once_a_second() {
        let mut restarts = Restarts::new(Policy::ProxyWorker);
        for _ in 0..100 {
            assert_eq!(restarts.crashed(ms(999), ZERO), Decision::after(ms(1000)));
            assert_eq!(restarts.crashed(ms(1000), ZERO), Decision::after(ZERO));
            assert_eq!(restarts.spawn_failed(ZERO), Decision::after(ms(1000)));
        }
    }

    #[test]
    fn worker_is_given_up_after_ten_consecutive_failed_loads() {
        let mut restarts = Restarts::new(Policy::ProxyWorker);
        for attempt in 1..=12 {
            assert_eq!(restarts.is_last_attempt(), attempt == 10);
            restarts.load_failed();
            let expected = Decision { delay: ms(1000), give_up: attempt >= 10 };
            assert_eq!(restarts.crashed(ZERO, ZERO), expected);
        }
        restarts.started();
        assert!(!restarts.crashed(ZERO, ZERO).give_up);
    }
}
