//! What checks leave for the statistics: the last verdicts, failures, and how long something was down.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use balance::Time;
use balance::health::Verdict;
use proxy_io::lock::lock;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Of one server.
#[derive(Debug, Default)]
pub struct Record {
    /// The generation since which the server has this address and check; 0: from the start. Its results say nothing of
    /// earlier sessions, so `on-marked-down` and `on-marked-up` spare these.
    pub(super) since: u64,
    /// The last check (`check_status`, `check_code`, `check_duration`, `last_chk`, `check_desc`);
    /// `None`: `INI`, there was none yet.
    pub check: Mutex<Option<Verdict>>,
    /// The last answer of the agent (`agent_status` and so on).
    pub agent: Mutex<Option<Verdict>>,
    /// A check is under way: `check_status` begins with `* `.
    pub checking: AtomicBool,
    /// Likewise, the agent is being asked.
    pub asking: AtomicBool,
    /// Checks that failed while it was up (`chkfail`).
    pub failures: AtomicU32,
    /// Errors in traffic took it down or made a check fail (`hanafail`).
    pub traffic_failures: AtomicU32,
    /// Connections that `observe` saw fail since the last one was made, whatever checks have said meanwhile.
    pub(super) failed_connections: AtomicU32,
    /// A handshake for traffic may have failed since the last check began, here or at a server that tracks this one.
    pub doubts_sessions: AtomicBool,
    /// When it was down.
    pub outages: Arc<Outages>,
    /// Its SRV record had the weight 0 in the last answer.
    pub is_emptied_by_record: AtomicBool,
    /// `World::loaded` of the latest scripts that have read the server's state, plus one; else 0.
    pub read_by_scripts: AtomicU64,
    /// The last check could not be made, and that has been told.
    pub put_off: AtomicBool,
    /// The next check is to come early: there were errors in traffic.
    pub soon: Notify,
    /// Checks that were begun since the last one came to its end.
    pub attempts: AtomicU32,
    /// The inner lock is held while its `external-check` runs.
    pub command: Mutex<Arc<tokio::sync::Mutex<()>>>,
    /// When the next check is due, so that frequent reloads cannot put it off.
    pub next_check: Mutex<Option<Instant>>,
    /// Likewise, the next question to the agent.
    pub next_question: Mutex<Option<Instant>>,
}

impl Record {
    /// For a server that has another address or check from this generation on: only the counters are kept.
    pub(crate) fn for_other_check(&self, since: u64) -> Self {
        Self {
            since,
            failures: self.failures.load(Ordering::Relaxed).into(),
            traffic_failures: self.traffic_failures.load(Ordering::Relaxed).into(),
            outages: Arc::clone(&self.outages),
            command: Mutex::new(Arc::clone(&lock(&self.command))),
            ..Self::default()
        }
    }

    /// A reload breaks off the check that is under way, to check again at once. The third attempt
    /// outlasts reloads: they may follow each other faster than a server answers, or than its time runs out.
    pub fn outlasts_reloads(&self) -> bool {
        self.attempts.load(Ordering::Relaxed) >= 3
    }
}

/// How often and how long a server or a backend was down.
#[derive(Debug, Default)]
pub struct Outages {
    /// How often it went down (`chkdown`).
    pub count: AtomicU32,
    /// Milliseconds of all that are over.
    total: AtomicU64,
    /// When the present one began, plus one; 0: there is none.
    since: AtomicU64,
    /// When the last one began or ended.
    changed: AtomicU64,
    /// The present one is counted.
    is_counted: AtomicBool,
}

impl Outages {
    /// It is now down or not. Returns whether that is new. So is the end of one that was not counted: the process
    /// before this one may have told of its beginning.
    pub fn set(&self, down: bool, now: Time) -> bool {
        let is_news = self.is_counted.swap(down, Ordering::Relaxed) != down;
        if down {
            self.begin(now);
        } else if let Some(since) = self.since.swap(0, Ordering::Relaxed).checked_sub(1) {
            self.total.fetch_add(now.as_millis().saturating_sub(since), Ordering::Relaxed);
            self.changed.store(now.as_millis(), Ordering::Relaxed);
            return true;
        }
        if is_news && down {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        is_news
    }

    /// It is down, perhaps from the start: the time runs, and no failure is counted. Returns whether it was up.
    pub(super) fn begin(&self, now: Time) -> bool {
        let now = now.as_millis();
        let was_up =
            self.since.compare_exchange(0, now + 1, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if was_up {
            self.changed.store(now, Ordering::Relaxed);
        }
        was_up
    }

    /// All of them together (`downtime`).
    pub fn total(&self, now: Time) -> Duration {
        let present = match self.since.load(Ordering::Relaxed) {
            0 => 0,
            since => now.as_millis().saturating_sub(since - 1),
        };
        Duration::from_millis(self.total.load(Ordering::Relaxed) + present)
    }

    /// When the last one began or ended (`lastchg` of a backend).
    pub fn changed(&self) -> Time {
        Time::from_millis(self.changed.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_an_inherited_outage_is_news() {
        let at = Time::from_millis;
        let outages = Outages::default();
        assert!(outages.begin(at(0)));
        assert!(outages.set(false, at(5)));
        assert!(!outages.set(false, at(6)));
        assert_eq!(outages.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_time_that_something_was_down_adds_up() {
        let at = Time::from_millis;
        let outages = Outages::default();
        assert!(!outages.set(false, at(0)));
        assert!(outages.set(true, at(0)));
        assert!(!outages.set(true, at(5)));
        assert_eq!(outages.total(at(7)), Duration::from_millis(7));
        assert!(outages.set(false, at(10)));
        assert!(outages.set(true, at(100)));
        assert_eq!(outages.total(at(101)), Duration::from_millis(11));
        assert_eq!(outages.count.load(Ordering::Relaxed), 2);
        assert_eq!(outages.changed(), at(100));
    }
}
