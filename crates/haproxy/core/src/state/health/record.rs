//! Check results for the statistics: the last verdicts, failure counts and downtime.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use proxy_io::clock::Millis;
use proxy_io::lock::lock;
use proxy_select::Time;
use proxy_select::health::Verdict;
use tokio::sync::Notify;

/// The check results of one server.
#[derive(Debug, Default)]
pub struct Record {
    /// The generation since which the server has this address and check; 0: from the start. The results do not apply to
    /// earlier sessions, so `on-marked-down` and `on-marked-up` spare those.
    pub(super) since: u64,
    /// The last check (`check_status`, `check_code`, `check_duration`, `last_chk`, `check_desc`);
    /// `None`: `INI`, there was none yet.
    pub check: Mutex<Option<Verdict>>,
    /// The agent's last response (`agent_status` and so on).
    pub agent: Mutex<Option<Verdict>>,
    /// A check is running: `check_status` starts with `* `.
    pub checking: AtomicBool,
    /// An agent check is running.
    pub querying_agent: AtomicBool,
    /// Checks that failed while the server was up (`chkfail`).
    pub failures: AtomicU32,
    /// How often traffic errors took the server down or failed a check (`hanafail`).
    pub traffic_failures: AtomicU32,
    /// Consecutive connection failures that `observe` has seen, regardless of check results meanwhile.
    pub(super) failed_connections: AtomicU32,
    /// A handshake for traffic may have failed since the last check started, with this server or one that tracks it.
    pub suspects_tls_sessions: AtomicBool,
    /// The server's downtime.
    pub outages: Arc<Outages>,
    /// The server's SRV record had weight 0 in the last DNS response.
    pub has_zero_srv_weight: AtomicBool,
    /// `Generation::loaded_id` of the latest scripts that have read the server's state, plus one; otherwise 0.
    pub read_by_scripts: AtomicU64,
    /// The last check could not be run, and that has been logged.
    pub is_postponed: AtomicBool,
    /// Notified to bring the next check forward, as after traffic errors.
    pub check_soon: Notify,
    /// Checks started since the last one completed.
    pub attempts: AtomicU32,
    /// The inner lock is held while its `external-check` runs.
    pub command: Mutex<Arc<tokio::sync::Mutex<()>>>,
    /// When the next check is due, so that frequent reloads cannot postpone it.
    pub next_check: Mutex<Option<Millis>>,
    /// When the next agent check is due, for the same reason.
    pub next_agent_check: Mutex<Option<Millis>>,
}

impl Record {
    /// The record for a server whose address or check changes in generation `since`. Only the counters are kept.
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

    /// Whether the running check survives a reload. A reload normally aborts it and checks again at once, but not the
    /// third attempt: reloads may come faster than a server responds or times out.
    pub fn outlasts_reloads(&self) -> bool {
        self.attempts.load(Ordering::Relaxed) >= 3
    }
}

/// How often and how long a server or a backend was down.
#[derive(Debug, Default)]
pub struct Outages {
    /// How often it went down (`chkdown`).
    pub count: AtomicU32,
    /// The milliseconds of all finished outages.
    total: AtomicU64,
    /// When the current outage started, plus one; 0: there is none.
    since: AtomicU64,
    /// When the last outage started or ended.
    changed: AtomicU64,
    /// The current outage is included in `count`.
    is_counted: AtomicBool,
    /// When `lastchg` was loaded from a `stats-file`, and its value.
    preloaded: OnceLock<(Time, Duration)>,
}

impl Outages {
    /// Sets whether the server or backend is down, and returns whether that is a change. The end of an uncounted outage
    /// is one too: the previous process may have reported its start.
    pub fn set(&self, down: bool, now: Time) -> bool {
        let has_changed = self.is_counted.swap(down, Ordering::Relaxed) != down;
        if down {
            self.start(now);
        } else if let Some(since) = self.since.swap(0, Ordering::Relaxed).checked_sub(1) {
            self.total.fetch_add(now.as_millis().saturating_sub(since), Ordering::Relaxed);
            self.changed.store(now.as_millis(), Ordering::Relaxed);
            return true;
        }
        if has_changed && down {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        has_changed
    }

    /// Starts the downtime without counting a failure, as for a server that is down from the start. Returns whether it
    /// was up.
    pub(super) fn start(&self, now: Time) -> bool {
        let now = now.as_millis();
        let was_up =
            self.since.compare_exchange(0, now + 1, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if was_up {
            self.changed.store(now, Ordering::Relaxed);
        }
        was_up
    }

    /// The total downtime (`downtime`).
    pub fn total(&self, now: Time) -> Duration {
        let present = match self.since.load(Ordering::Relaxed) {
            0 => 0,
            since => now.as_millis().saturating_sub(since - 1),
        };
        Duration::from_millis(self.total.load(Ordering::Relaxed) + present)
    }

    /// Records that at `now`, the last state change was already this old.
    pub fn preload_age(&self, age: Duration, now: Time) {
        let _ = self.preloaded.set((now, age));
    }

    /// The time since the last state change (`lastchg`), if this process saw the last one at `changed`.
    pub fn age(&self, changed: Time, now: Time) -> Duration {
        match self.preloaded.get() {
            Some(&(at, age)) if changed <= at => age + now.since(at),
            _ => now.since(changed),
        }
    }

    /// When the last outage started or ended (`lastchg` of a backend).
    pub fn changed(&self) -> Time {
        Time::from_millis(self.changed.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_an_inherited_outage_is_a_change() {
        let at = Time::from_millis;
        let outages = Outages::default();
        assert!(outages.start(at(0)));
        assert!(outages.set(false, at(5)));
        assert!(!outages.set(false, at(6)));
        assert_eq!(outages.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn downtime_adds_up() {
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
