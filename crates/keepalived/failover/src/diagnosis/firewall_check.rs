//! Checks whether the local firewall drops adverts. The check runs when another router goes silent or seems not to
//! receive our adverts, or when sending fails. A ruleset can be large, so a separate thread reads it.

use std::time::Duration;

use control::{Severity, Timestamp, snapshot};
use keepalived_conf::adverts::{Adverts, FirewallDrop};
use netlink::KernelError;
use netlink::nftables::Ruleset;
use role::{Frame, timestamp};
use vrrp::{Cause, Event, EventKind, State, Time};

use super::Task;
use crate::plan::source;
use crate::view::View;

/// The interval of checks while rules drop adverts, or change too fast to be read.
const INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct FirewallCheck {
    /// The rules that drop adverts, and when each was first found.
    found: Vec<(FirewallDrop, Timestamp)>,
    running: Option<Task<Result<Vec<FirewallDrop>, KernelError>>>,
    next_check: Option<Time>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    appeared: Vec<FirewallDrop>,
    all_gone: bool,
    needs_recheck: bool,
}

impl FirewallCheck {
    /// Starts a check if the firewall may have caused this event.
    pub(crate) fn handle_event(&mut self, event: &Event, view: View<'_>, frame: &Frame) {
        if suggests_lost_adverts(&event.kind) {
            self.start(view, frame);
        }
    }

    /// Schedules a check. It is delayed, because a firewall briefly drops everything while it is being loaded.
    pub(crate) fn schedule(&mut self, now: Time) {
        self.next_check.get_or_insert(now + INTERVAL);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.next_check
    }

    pub(crate) fn handle_timeout(&mut self, view: View<'_>, frame: &Frame, now: Time) {
        if self.next_check.is_some_and(|at| at <= now) {
            self.start(view, frame);
        }
    }

    fn start(&mut self, view: View<'_>, frame: &Frame) {
        self.next_check = None;
        if self.running.is_some() || frame.is_stopping() {
            return;
        }
        let index = |name: &str| view.kernel.index_of(name).unwrap_or(0);
        let adverts = Adverts::of(view.model, index, |it| source(it, view.kernel));
        let check = move || Ruleset::read().map(|rules| adverts.drops(&rules));
        match Task::spawn("firewall", view.events.waker(), check) {
            Ok(task) => self.running = Some(task),
            Err(error) => log::debug!("cannot check the firewall: {error}"),
        }
    }

    /// Takes and logs the thread's result, if there is one.
    pub(crate) fn collect(&mut self, view: View<'_>, frame: &mut Frame) {
        let Some(result) = Task::take_result(&mut self.running, Err(KernelError::TimedOut)) else {
            return;
        };
        let changes = self.record(result, timestamp(view.now().unix));
        for barrier in changes.appeared {
            let text = format!("{barrier}; {}", barrier.consequence());
            frame.record_event(
                Severity::Error,
                None,
                "firewall-drops",
                text,
                Some(barrier.remedy()),
            );
        }
        if changes.all_gone {
            let text = "the firewall no longer drops adverts".to_owned();
            frame.record_event(Severity::Info, None, "firewall-passes", text, None);
        }
        if changes.needs_recheck {
            self.next_check = Some(view.now().mono + INTERVAL);
        }
    }

    /// Records the result of a check. A failed one leaves the known rules unchanged.
    fn record(&mut self, result: Result<Vec<FirewallDrop>, KernelError>, at: Timestamp) -> Changes {
        let current = match result {
            Ok(current) => current,
            Err(error) => {
                log::debug!("cannot read the firewall rules: {error}");
                // Without access to nftables, a retry would fail too.
                let is_permanent =
                    matches!(error, KernelError::Refused { .. } | KernelError::Socket(_));
                let needs_recheck = !self.found.is_empty() || !is_permanent;
                return Changes { needs_recheck, ..Changes::default() };
            }
        };
        let before = std::mem::take(&mut self.found);
        let (all_gone, mut appeared) = (current.is_empty() && !before.is_empty(), Vec::new());
        for barrier in current {
            let since = before.iter().find(|(old, _)| *old == barrier).map(|(_, since)| *since);
            if since.is_none() {
                appeared.push(barrier.clone());
            }
            self.found.push((barrier, since.unwrap_or(at)));
        }
        Changes { appeared, all_gone, needs_recheck: !self.found.is_empty() }
    }

    /// The rules that drop an instance's adverts.
    pub(crate) fn of(&self, instance: &str) -> Vec<snapshot::DroppingRule> {
        let concerns =
            |it: &&(FirewallDrop, Timestamp)| it.0.instances.iter().any(|it| it == instance);
        let shown = |(barrier, since): &(FirewallDrop, Timestamp)| snapshot::DroppingRule {
            what: barrier.to_string(),
            consequence: barrier.consequence().to_owned(),
            command: barrier.remedy(),
            since: *since,
        };
        self.found.iter().filter(concerns).map(shown).collect()
    }
}

fn suggests_lost_adverts(kind: &EventKind) -> bool {
    match kind {
        EventKind::Transition { to: State::Master, cause, .. } => {
            matches!(cause, Cause::MasterDown { .. } | Cause::PathLost { .. })
        }
        EventKind::NobodyHeard { .. } | EventKind::SecondMaster { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use netlink::nftables::RuleLocation;

    use super::*;

    #[test]
    fn takeover_after_timeout_suggests_lost_adverts() {
        let master =
            |cause| EventKind::Transition { from: State::Backup, to: State::Master, cause };
        let silent = Duration::from_secs(1);
        let (from, detection) = ([198, 51, 100, 11].into(), Duration::from_millis(185));
        let by_bfd = Cause::PathLost { master: from, priority: 150, detection, silent };
        assert!(suggests_lost_adverts(&master(by_bfd)));
        assert!(suggests_lost_adverts(&master(Cause::MasterDown { last: None, silent })));
        assert!(!suggests_lost_adverts(&master(Cause::MasterResigned { from })));
    }

    #[test]
    fn failed_check_keeps_known_rules() {
        let (table, chain) = ("filter".into(), "input".into());
        let barrier = FirewallDrop {
            instances: vec!["WEB".into()],
            interface: "eth0".into(),
            is_outgoing: false,
            protocol: 112,
            location: RuleLocation { family: "inet", table, chain, rule: None },
        };
        let at = Timestamp::from_micros;
        let mut check = FirewallCheck::default();
        let recheck = Changes { needs_recheck: true, ..Changes::default() };
        assert_eq!(check.record(Err(KernelError::Unstable), at(1)), recheck);
        let appeared = vec![barrier.clone()];
        let changes = check.record(Ok(appeared.clone()), at(2));
        assert_eq!(changes, Changes { appeared, needs_recheck: true, ..Changes::default() });
        assert_eq!(check.record(Err(KernelError::Unstable), at(3)), recheck);
        assert_eq!(check.record(Ok(vec![barrier]), at(4)), recheck);
        assert_eq!(check.of("WEB")[0].since, at(2));
        let gone = Changes { all_gone: true, ..Changes::default() };
        assert_eq!(check.record(Ok(Vec::new()), at(5)), gone);
    }
}
