//! Checks whether the local firewall drops adverts. The check runs when another router goes silent or seems not to
//! receive our adverts, or when sending fails. A ruleset can be large, so a separate thread reads it.

use std::sync::mpsc::TryRecvError;
use std::time::Duration;

use control::{Severity, Timestamp, snapshot};
use keepalived_conf::adverts::{Adverts, Barrier};
use netlink::KernelError;
use netlink::nftables::Ruleset;
use role::timestamp;
use sys::queue::{Receiver, channel};
use vrrp::{Cause, Event, EventKind, State, Time};

use crate::plan::source;
use crate::role::Role;

/// Barriers are looked at again after this time, until they are gone; so are rules that changed too fast.
const AGAIN: Duration = Duration::from_secs(3);

/// What is known of the firewall.
#[derive(Debug, Default)]
pub(crate) struct Barriers {
    found: Vec<(Barrier, Timestamp)>,
    /// The thread that looks.
    looking: Option<Receiver<Result<Vec<Barrier>, KernelError>>>,
    again: Option<Time>,
}

/// What is new since the last look.
#[derive(Debug, Default, PartialEq, Eq)]
struct News {
    appeared: Vec<Barrier>,
    all_gone: bool,
    /// Another look is needed.
    again: bool,
}

impl Barriers {
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.again
    }

    /// Asks for a look, but not at once: a firewall that is being loaded drops everything for a moment.
    pub(crate) fn look_soon(&mut self, now: Time) {
        self.again.get_or_insert(now + AGAIN);
    }

    /// Those that concern an instance.
    pub(crate) fn of(&self, instance: &str) -> Vec<snapshot::Barrier> {
        let concerns = |it: &&(Barrier, Timestamp)| it.0.instances.iter().any(|it| it == instance);
        let shown = |(barrier, since): &(Barrier, Timestamp)| snapshot::Barrier {
            what: barrier.to_string(),
            consequence: barrier.consequence().to_owned(),
            command: barrier.remedy(),
            since: *since,
        };
        self.found.iter().filter(concerns).map(shown).collect()
    }

    /// Takes the result of a look. One that failed says nothing: what was known stays.
    fn learn(&mut self, seen: Result<Vec<Barrier>, KernelError>, at: Timestamp) -> News {
        let now = match seen {
            Ok(now) => now,
            Err(error) => {
                log::debug!("cannot read the firewall rules: {error}");
                // Where there are no rules to read, there will be none soon.
                let is_lasting =
                    matches!(error, KernelError::Refused { .. } | KernelError::Socket(_));
                let again = !self.found.is_empty() || !is_lasting;
                return News { again, ..News::default() };
            }
        };
        let before = std::mem::take(&mut self.found);
        let mut news = News { all_gone: now.is_empty() && !before.is_empty(), ..News::default() };
        for barrier in now {
            let since = before.iter().find(|(old, _)| *old == barrier).map(|(_, since)| *since);
            if since.is_none() {
                news.appeared.push(barrier.clone());
            }
            self.found.push((barrier, since.unwrap_or(at)));
        }
        news.again = !self.found.is_empty();
        news
    }
}

/// Whether adverts that do not arrive may have caused this.
fn may_be_deaf(kind: &EventKind) -> bool {
    match kind {
        EventKind::Transition { to: State::Master, cause, .. } => {
            matches!(cause, Cause::MasterDown { .. } | Cause::PathLost { .. })
        }
        EventKind::NobodyHeard { .. } | EventKind::SecondMaster { .. } => true,
        _ => false,
    }
}

impl Role {
    /// Looks at the firewall if it may have caused this event.
    pub(crate) fn suspect_firewall(&mut self, event: &Event) {
        if may_be_deaf(&event.kind) {
            self.look_at_firewall();
        }
    }

    fn look_at_firewall(&mut self) {
        self.barriers.again = None;
        if self.barriers.looking.is_some() || self.frame.is_stopping() {
            return;
        }
        let index = |name: &str| self.kernel.index_of(name).unwrap_or(0);
        let adverts = Adverts::of(&self.model, index, |it| source(it, &self.kernel));
        let (tell, answer) = channel();
        let waker = self.events.waker();
        let look = move || {
            let _ = tell.send(Ruleset::read().map(|rules| adverts.barriers(&rules)));
            waker.wake();
        };
        match std::thread::Builder::new().name("firewall".into()).spawn(look) {
            Ok(_) => self.barriers.looking = Some(answer),
            Err(error) => log::debug!("cannot check the firewall: {error}"),
        }
    }

    /// Takes the answer of the thread, if there is one.
    pub(crate) fn firewall_was_seen(&mut self) {
        let Some(looking) = &self.barriers.looking else { return };
        let seen = match looking.try_recv() {
            Ok(seen) => seen,
            Err(TryRecvError::Empty) => return,
            // The thread is gone without a word.
            Err(TryRecvError::Disconnected) => Err(KernelError::TimedOut),
        };
        self.barriers.looking = None;
        let at = timestamp(self.now().unix);
        let news = self.barriers.learn(seen, at);
        for barrier in news.appeared {
            let text = format!("{barrier}; {}", barrier.consequence());
            let remedy = Some(barrier.remedy());
            self.frame.note(Severity::Error, None, "firewall-drops", text, remedy);
        }
        if news.all_gone {
            let text = "the firewall no longer drops adverts".to_owned();
            self.frame.note(Severity::Info, None, "firewall-passes", text, None);
        }
        if news.again {
            self.barriers.again = Some(self.now().mono + AGAIN);
        }
    }

    pub(crate) fn look_again(&mut self, now: Time) {
        if self.barriers.again.is_some_and(|at| at <= now) {
            self.look_at_firewall();
        }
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
        assert!(may_be_deaf(&master(by_bfd)));
        assert!(may_be_deaf(&master(Cause::MasterDown { last: None, silent })));
        assert!(!may_be_deaf(&master(Cause::MasterResigned { from })));
    }

    #[test]
    fn failed_check_keeps_known_rules() {
        let (table, chain) = ("filter".into(), "input".into());
        let barrier = Barrier {
            instances: vec!["WEB".into()],
            interface: "eth0".into(),
            leaves: false,
            protocol: 112,
            place: RuleLocation { family: "inet", table, chain, rule: None },
        };
        let at = Timestamp::from_micros;
        let mut barriers = Barriers::default();
        let look_again = News { again: true, ..News::default() };
        assert_eq!(barriers.learn(Err(KernelError::Unstable), at(1)), look_again);
        let appeared = vec![barrier.clone()];
        let news = barriers.learn(Ok(appeared.clone()), at(2));
        assert_eq!(news, News { appeared, again: true, ..News::default() });
        assert_eq!(barriers.learn(Err(KernelError::Unstable), at(3)), look_again);
        assert_eq!(barriers.learn(Ok(vec![barrier]), at(4)), look_again);
        assert_eq!(barriers.of("WEB")[0].since, at(2));
        let gone = News { all_gone: true, ..News::default() };
        assert_eq!(barriers.learn(Ok(Vec::new()), at(5)), gone);
    }
}
