//! Keeps the kernel's table in sync with the core: applies changes, checks the table periodically,
//! retries rejected requests and flushes it at shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::Severity;
use netlink::ipvs::{DestinationState, ServiceKey, SyncDaemon, SyncRole, Table, Timeouts};

use crate::balancer::{Balancer, Retry, now};
use crate::core::Input;
use crate::kernel::Outcome;

/// How often the kernel's table is compared with ours.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// Pause between the parts of a long comparison.
const COMPARE_PAUSE: Duration = Duration::from_millis(100);
/// Initial backoff after the kernel refused a request; doubled up to [`COMPARE_INTERVAL`].
const FIRST_RETRY: Duration = Duration::from_millis(500);
/// How often connections of draining servers are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses between the attempts to remove our services at shutdown.
const LAST_ATTEMPTS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_millis(500),
];

/// The deadlines of the periodic work on the table.
#[derive(Debug)]
pub(crate) struct Maintenance {
    /// The next drift check; `None` without IPVS.
    compare_at: Option<Duration>,
    /// The next count of the connections of draining servers.
    pub(crate) count_at: Option<Duration>,
    /// The next retry of refused requests.
    refused: Retry,
    /// Services were taken over, and their unknown servers have not been reported yet.
    has_adopted: bool,
}

impl Maintenance {
    pub(crate) fn new() -> Self {
        let refused = Retry::new(FIRST_RETRY, COMPARE_INTERVAL);
        Self { compare_at: None, count_at: None, refused, has_adopted: false }
    }

    /// Starts the drift checks, once the table is open and up to date.
    pub(crate) fn begin(&mut self) {
        self.compare_at = Some(now().mono + COMPARE_INTERVAL);
    }

    /// Stops the drift checks.
    pub(crate) fn end(&mut self) {
        self.compare_at = None;
    }

    /// Schedules a connection count no later than `at`. An earlier one stays, so that frequent DNS responses cannot
    /// postpone it.
    fn count_by(&mut self, at: Duration) {
        self.count_at = Some(self.count_at.map_or(at, |due| due.min(at)));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        [self.compare_at, self.count_at, self.refused.at()].into_iter().flatten().min()
    }
}

impl Balancer {
    /// Runs the retries, drift checks and counts that are due.
    pub(crate) fn maintain_table(&mut self) {
        let now = now().mono;
        if self.maintenance.refused.take_due(now) {
            self.retry_refused();
        }
        if self.maintenance.compare_at.is_some_and(|at| at <= now) {
            self.check_drift();
        }
        if self.maintenance.count_at.take_if(|at| *at <= now).is_some() {
            self.count_connections();
        }
    }

    /// Applies changed services to the kernel.
    pub(crate) fn apply_changes(&mut self) {
        let keys = self.core.take_changes();
        let (wanted, unwanted): (BTreeSet<_>, BTreeSet<_>) =
            keys.into_iter().partition(|key| self.core.desired().get(key).is_some());
        // Between adding new services and removing old ones, update the marks so that packets move to the new ones.
        for (keys, updates_marks) in [(wanted, !unwanted.is_empty()), (unwanted, false)] {
            if !keys.is_empty() {
                let outcome = self.kernel.sync_services(&keys, self.core.desired());
                self.report_outcome(outcome);
            }
            if updates_marks {
                self.set_marks();
            }
        }
    }

    /// Schedules a retry if the kernel has refused something.
    pub(crate) fn schedule_retry(&mut self) {
        if !self.kernel.has_refused() {
            self.maintenance.refused.reset();
        } else if self.maintenance.refused.at().is_none() {
            self.maintenance.refused.schedule();
        }
    }

    /// Retries what the kernel refused.
    pub(crate) fn retry_refused(&mut self) {
        self.maintenance.refused.cancel();
        let outcome = self.kernel.retry_refused(self.core.desired());
        self.report_outcome(outcome);
    }

    /// Checks the table for changes by others.
    pub(crate) fn check_drift(&mut self) {
        self.set_marks();
        let outcome = self.kernel.check_drift(self.core.desired());
        let wait = if self.kernel.is_checking_drift() { COMPARE_PAUSE } else { COMPARE_INTERVAL };
        self.maintenance.compare_at = Some(now().mono + wait);
        self.report_outcome(outcome);
    }

    /// Applies `lvs_timeouts`. A timeout that a reload has removed gets its original value back.
    pub(crate) fn set_timeouts(&mut self) {
        let lvs = &self.global.lvs;
        let seconds = |time: Option<Duration>| {
            time.map_or(0, |time| u32::try_from(time.as_secs()).unwrap_or(u32::MAX))
        };
        let mut wanted = [lvs.timeout_tcp, lvs.timeout_tcp_fin, lvs.timeout_udp].map(seconds);
        if let Some(Timeouts { tcp, tcp_fin, udp }) = self.kernel.timeouts() {
            let mut replaced = self.store.kept().replaced_timeouts;
            let each = wanted.iter_mut().zip(&mut replaced).zip([tcp, tcp_fin, udp]);
            for ((wanted, replaced), found) in each {
                if *wanted == 0 {
                    *wanted = std::mem::take(replaced);
                } else if *replaced == 0 {
                    *replaced = found;
                }
            }
            if let Err(error) = self.store.update(|kept| kept.replaced_timeouts = replaced) {
                log::error!("state store: {error}");
            }
        }
        let [tcp, tcp_fin, udp] = wanted;
        let outcome = self.kernel.set_timeouts(Timeouts { tcp, tcp_fin, udp });
        self.report_outcome(outcome);
    }

    /// `lvs_sync_daemon` without an instance: both daemons run here. With an instance the failover
    /// role runs them, and daemons that are not configured are left alone.
    pub(crate) fn set_daemons(&mut self, were_ours: bool) {
        let daemons = self.wanted_daemons();
        let theirs = daemons.is_empty() && self.global.vrrp.lvs_sync_daemon.is_some();
        let ours = (were_ours && !theirs) || !daemons.is_empty();
        let outcome = self.kernel.set_daemons(ours.then_some(daemons));
        self.report_outcome(outcome);
    }

    pub(crate) fn wanted_daemons(&self) -> Vec<SyncDaemon> {
        let Some(wanted) = &self.global.vrrp.lvs_sync_daemon else { return Vec::new() };
        if wanted.instance.is_some() {
            return Vec::new();
        }
        let daemon = |role| SyncDaemon {
            max_len: wanted.max_len,
            port: wanted.port,
            ttl: wanted.ttl,
            group: wanted.group,
            ..SyncDaemon::new(role, wanted.interface.text.clone(), wanted.id.unwrap_or(0))
        };
        vec![daemon(SyncRole::Master), daemon(SyncRole::Backup)]
    }

    /// Counts the connections of draining servers. Without IPVS there are none.
    fn count_connections(&mut self) {
        let draining = self.core.draining();
        if draining.is_empty() {
            return;
        }
        self.schedule_count();
        let open = self.kernel.is_open();
        if !open && (self.ipvs.was_open || self.ipvs.problem.is_none()) {
            return;
        }
        let mut known = BTreeMap::<ServiceKey, Vec<DestinationState>>::new();
        for drain in draining {
            let (mut active, mut inactive) = (0_u64, 0_u64);
            for (key, address) in drain.destinations.iter().filter(|_| open) {
                if !known.contains_key(key) {
                    match self.kernel.connections(key) {
                        Ok(states) => known.insert(*key, states),
                        Err(error) => {
                            log::warn!("cannot count the connections of {key}: {error}");
                            return;
                        }
                    };
                }
                let states = known.get(key).map(Vec::as_slice).unwrap_or_default();
                for state in states.iter().filter(|state| state.address == *address) {
                    active += u64::from(state.active);
                    inactive += u64::from(state.inactive);
                }
            }
            let (service, server) = (drain.service, drain.server);
            self.core.handle(Input::Connections { service, server, active, inactive }, now());
        }
    }

    /// Schedules the next connection count.
    pub(crate) fn schedule_count(&mut self) {
        self.maintenance.count_by(now().mono + COUNT_INTERVAL);
    }

    /// Logs and records the result of an update.
    pub(crate) fn report_outcome(&mut self, mut outcome: Outcome) {
        for text in outcome.take_refused() {
            self.frame.record_event(
                Severity::Error,
                None,
                "kernel-refused",
                format!("IPVS: {text}"),
                None,
            );
        }
        for text in outcome.repaired {
            let text = format!("IPVS: {text}; reverted");
            let hint = "change keepalived.conf, or use `standfast server`".to_owned();
            self.frame.record_event(Severity::Warning, None, "repaired", text, Some(hint));
        }
        if !outcome.adopted.is_empty() && !self.store.resumed {
            let count = outcome.adopted.len();
            let (subject, verb) = if count == 1 { ("service", "is") } else { ("services", "are") };
            let text = format!("IPVS: {count} existing {subject} {verb} now managed by Standfast");
            self.frame.record_event(Severity::Info, None, "adopted", text, None);
        }
        self.maintenance.has_adopted |= !outcome.adopted.is_empty();
        if let Some(error) = outcome.lost {
            self.lose_ipvs(&error);
        }
    }

    /// Warns of unknown servers in services that were taken over, once all names are resolved.
    pub(crate) fn report_strays(&mut self) {
        if !self.maintenance.has_adopted || self.core.awaits_names() {
            return;
        }
        self.maintenance.has_adopted = false;
        let strays: Vec<String> =
            self.kernel.strays().map(|(key, at)| format!("{at} of {key}")).collect();
        if strays.is_empty() {
            return;
        }
        let text = format!(
            "IPVS: servers that are not in the configuration stay in the table without health checks: {}",
            strays.join(", ")
        );
        let hint =
            "if they are left over from a killed daemon, remove them with `ipvsadm -d`".to_owned();
        self.frame.record_event(Severity::Warning, None, "strays", text, Some(hint));
    }

    /// Removes our services from the kernel. This is retried, because no other process will do it.
    /// Returns whether none is left.
    pub(crate) fn clear_table(&mut self) -> bool {
        let mut problem = None;
        for pause in LAST_ATTEMPTS {
            if !self.kernel.has_services() {
                return true;
            }
            std::thread::sleep(pause);
            if !self.kernel.is_open() {
                match (self.ipvs.opener)(false) {
                    Ok(ipvs) => self.kernel.open(ipvs),
                    Err(unavailable) => {
                        problem = Some(unavailable.problem);
                        continue;
                    }
                }
            }
            let outcome = self.kernel.sync_all(&Table::new());
            self.report_outcome(outcome);
        }
        if !self.kernel.has_services() {
            return true;
        }
        let problem = problem.or_else(|| self.kernel.refusals().into_iter().next());
        let text = format!(
            "IPVS: virtual servers were left in the table: {}",
            problem.unwrap_or_default()
        );
        let hint = "`ipvsadm -Ln` shows them, `ipvsadm -D` removes them".to_owned();
        self.frame.record_event(Severity::Error, None, "left-behind", text, Some(hint));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_scheduling_does_not_postpone_the_count() {
        let mut maintenance = Maintenance::new();
        (1..9).map(Duration::from_secs).for_each(|at| maintenance.count_by(at));
        assert_eq!(maintenance.poll_timeout(), Some(Duration::from_secs(1)));
    }
}
