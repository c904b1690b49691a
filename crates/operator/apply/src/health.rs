//! Decides whether a node is worse after a change than before it. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a new failure must last. Trackers and checks may fail briefly after a reload.
pub(super) const PERSISTENCE: Duration = Duration::from_secs(2);

/// One observation of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Health {
    /// Everything that can fail, by name: `server app/web1`, `vrrp_instance VI_1`.
    pub(super) subjects: BTreeMap<String, Subject>,
    /// The requests of each proxy and each backend since their start.
    pub(super) counters: BTreeMap<String, Count>,
    /// The virtual IPs of which the node is MASTER.
    pub(super) holds: BTreeSet<String>,
    /// The node has virtual IPs and holds none, so clients do not reach it.
    pub(super) is_backup: bool,
    /// A check, a probe or an election has no result yet.
    pub(super) is_undecided: bool,
}

/// A server, listener, instance or service that can fail.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Subject {
    /// The address of a server or a listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<String>,
    /// The description of its failure. A server that an operator has taken out of service has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<String>,
    /// It may be added in a failed state, like a backend whose servers are all disabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) may_start_failed: bool,
}

/// A number of requests, and of the failed ones among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Count {
    pub(super) requests: u64,
    pub(super) errors: u64,
}

impl Count {
    fn share(self) -> f64 {
        (self.errors as f64 / self.requests.max(1) as f64).min(1.0)
    }

    /// Whether the errors significantly exceed the share `usual` of requests that failed before.
    fn exceeds(self, usual: f64) -> bool {
        let (requests, share) = (self.requests as f64, (1.5 * usual + 0.02).min(1.0));
        let deviation = (requests * share * (1.0 - share)).sqrt();
        self.errors.min(self.requests) as f64 >= requests * share + 3.0 * deviation + 3.0
    }
}

/// Monitors the health of one node during a change.
#[derive(Debug)]
pub(super) struct Monitor {
    baseline: Health,
    /// The addresses that failed in the baseline.
    failed_addresses: BTreeSet<String>,
    /// The baseline is from an earlier run, and the node may have had new files since.
    is_continuation: bool,
    is_activated: bool,
    latest: Health,
    /// The requests between the baseline and the activation.
    before: BTreeMap<String, Count>,
    /// The requests since the activation.
    after: BTreeMap<String, Count>,
    /// The subjects with a new failure, and when each failure was first seen.
    suspects: BTreeMap<String, Duration>,
}

impl Monitor {
    pub(super) fn new(baseline: Health, is_continuation: bool) -> Self {
        let failed = baseline.subjects.values().filter(|it| it.failure.is_some());
        Self {
            failed_addresses: failed.filter_map(|it| it.address.clone()).collect(),
            latest: if is_continuation { Health::default() } else { baseline.clone() },
            baseline,
            is_continuation,
            is_activated: false,
            before: BTreeMap::new(),
            after: BTreeMap::new(),
            suspects: BTreeMap::new(),
        }
    }

    pub(super) fn baseline(&self) -> &Health {
        &self.baseline
    }

    pub(super) fn latest(&self) -> &Health {
        &self.latest
    }

    /// The number of requests that the node has served since the baseline, with the old files.
    pub(super) fn recent_requests(&self) -> u64 {
        self.before.values().map(|it| it.requests).sum()
    }

    /// Whether a new failure has not lasted long enough for a verdict.
    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// From now on, failures count against the new files.
    pub(super) fn activate(&mut self) {
        self.is_activated = true;
        if self.is_continuation {
            // The interrupted change may have caused these errors.
            self.before.clear();
        }
    }

    /// Records an observation.
    ///
    /// # Errors
    /// A description of what has become worse.
    pub(super) fn observe(&mut self, health: Health, now: Duration) -> Result<(), String> {
        let sums = if self.is_activated { &mut self.after } else { &mut self.before };
        for (name, count) in &health.counters {
            let earlier = self.latest.counters.get(name).copied();
            // Counters restart with a new worker.
            let Some(earlier) = earlier.filter(|it| it.requests <= count.requests) else {
                continue;
            };
            let sum = sums.entry(name.clone()).or_default();
            sum.requests += count.requests - earlier.requests;
            sum.errors += count.errors.saturating_sub(earlier.errors);
        }
        let result = if self.is_activated { self.check_subjects(&health, now) } else { Ok(()) };
        self.latest = health;
        result.and_then(|()| self.check_error_rates())
    }

    /// Compares the subjects of an observation or a probe with the baseline.
    ///
    /// # Errors
    /// A new failure that has lasted for [`PERSISTENCE`].
    pub(super) fn check_subjects(&mut self, health: &Health, now: Duration) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.suspects);
        for (name, subject) in &health.subjects {
            let Some(failure) = &subject.failure else { continue };
            let has_failed_before = match self.baseline.subjects.get(name) {
                Some(before) => before.failure.is_some(),
                None if subject.may_start_failed => true,
                // It may have been renamed.
                None => subject.address.iter().any(|it| self.failed_addresses.contains(it)),
            };
            if has_failed_before {
                continue;
            }
            let since = earlier.get(name).copied().unwrap_or(now);
            if now - since >= PERSISTENCE {
                return Err(format!("{name} {failure}"));
            }
            self.suspects.insert(name.clone(), since);
        }
        Ok(())
    }

    fn check_error_rates(&self) -> Result<(), String> {
        for (name, count) in &self.after {
            let earlier = [self.baseline.counters.get(name), self.before.get(name)];
            let usual = earlier.into_iter().flatten().map(|it| it.share()).fold(0.0, f64::max);
            if count.exceeds(usual) {
                let (errors, requests) = (count.errors.min(count.requests), count.requests);
                let percent = usual * 100.0;
                return Err(format!(
                    "{errors} of {requests} requests to {name} failed (before: {percent:.0} %)"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(all: &[(&str, &str, bool)]) -> Health {
        let subject = |&(name, address, fails): &(&str, &str, bool)| {
            let failure = fails.then(|| "is DOWN".to_owned());
            (
                name.to_owned(),
                Subject { address: Some(address.to_owned()), failure, may_start_failed: false },
            )
        };
        Health { subjects: all.iter().map(subject).collect(), ..Health::default() }
    }

    fn counted(requests: u64, errors: u64) -> Health {
        Health {
            counters: [("app".into(), Count { requests, errors })].into(),
            ..Health::default()
        }
    }

    #[test]
    fn only_new_failures_count() {
        let baseline = servers(&[("a", ":1", false), ("b", ":2", true)]);
        for (after, is_worse) in [
            (("a", ":1", true), true),
            (("a", ":2", true), true),
            (("new", ":3", true), true),
            (("b", ":3", true), false),
            (("renamed", ":2", true), false),
            (("new", ":3", false), false),
        ] {
            let mut monitor = Monitor::new(baseline.clone(), false);
            monitor.activate();
            assert_eq!(monitor.observe(servers(&[after]), Duration::ZERO), Ok(()));
            assert_eq!(monitor.has_suspects(), is_worse, "{after:?}");
            let verdict = monitor.observe(servers(&[after]), PERSISTENCE);
            assert_eq!(verdict.err(), is_worse.then(|| format!("{} is DOWN", after.0)));
        }
    }

    #[test]
    fn a_brief_failure_is_ignored() {
        let mut monitor = Monitor::new(Health::default(), false);
        monitor.activate();
        for (second, fails) in (0..).zip([true, true, false, true, true, false]) {
            let health = servers(&[("a", ":1", fails)]);
            assert_eq!(monitor.observe(health, Duration::from_secs(second)), Ok(()));
        }
    }

    #[test]
    fn errors_count_if_their_share_rises() {
        // The counters at the baseline, at the activation, and after it.
        for (baseline, activation, after, is_worse) in [
            ((1000, 0), (1100, 0), (1105, 5), true),
            ((1000, 0), (1100, 0), (1102, 2), false),
            ((1000, 0), (1100, 0), (2100, 20), false),
            ((1000, 0), (1100, 0), (2100, 100), true),
            // The errors began before the change.
            ((1000, 0), (1100, 50), (1200, 105), false),
            ((1000, 1000), (1000, 1000), (1100, 1100), false),
            // A new worker counts from zero.
            ((1000, 0), (1100, 0), (10, 0), false),
        ] {
            let mut monitor = Monitor::new(counted(baseline.0, baseline.1), false);
            monitor.observe(counted(activation.0, activation.1), Duration::ZERO).unwrap();
            monitor.activate();
            let verdict = monitor.observe(counted(after.0, after.1), Duration::ZERO);
            assert_eq!(verdict.is_err(), is_worse, "{after:?}: {verdict:?}");
        }
    }

    #[test]
    fn errors_of_an_interrupted_change_do_not_raise_the_baseline() {
        let mut monitor = Monitor::new(counted(1000, 0), true);
        monitor.observe(counted(2000, 1000), Duration::ZERO).unwrap();
        monitor.observe(counted(2100, 1100), Duration::ZERO).unwrap();
        monitor.activate();
        let verdict = monitor.observe(counted(2200, 1200), Duration::ZERO);
        assert_eq!(verdict.unwrap_err(), "100 of 100 requests to app failed (before: 0 %)");
    }
}
