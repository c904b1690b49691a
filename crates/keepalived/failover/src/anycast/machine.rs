//! Decides when the addresses of an `announce_instance` are announced to the routers. No I/O, no clock.
//!
//! ```text
//!               all dependencies are up
//!  WITHDRAWN ────────────────────────────────► ANNOUNCED
//!      ▲  ▲                                     │    │
//!      │  └───── something fails ───────────────┘    │ the node stops, its proxy stops,
//!      └──── drain_time is over ──── DRAINING ◄──────┘ or an operator withdraws it
//! ```
//!
//! While DRAINING, the route is already withdrawn and the node serves the remaining traffic. If the cause ends
//! during that time, the instance is ANNOUNCED again immediately.

use std::time::Duration;

use control::snapshot::AnnouncementState;
use serde::{Deserialize, Serialize};
use vrrp::{FaultReason, Now, Time, Track, TrackerState};

use crate::plan::anycast::Settings;

/// Why an instance is withdrawn although its dependencies are up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Halt {
    Operator,
    /// The proxy that serves it is stopping.
    Proxy,
    /// This node is stopping.
    Stop,
}

impl Halt {
    const fn cause(self) -> &'static str {
        match self {
            Self::Operator => "an operator withdrew it",
            Self::Proxy => "the proxy is stopping",
            Self::Stop => "this node is stopping",
        }
    }
}

/// The state of an instance, which is saved for the next process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstanceState {
    pub(crate) name: String,
    pub(crate) state: AnnouncementState,
    /// The Unix time of the last change.
    pub(crate) since: Duration,
    pub(crate) cause: String,
    pub(crate) halt: Option<Halt>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) name: String,
    pub(crate) from: AnnouncementState,
    pub(crate) to: AnnouncementState,
    pub(crate) cause: String,
}

#[derive(Debug)]
struct Instance {
    settings: Settings,
    status: InstanceState,
    /// The end of DRAINING.
    until: Option<Time>,
}

pub(crate) type TrackerLookup<'a> = &'a dyn Fn(&Track) -> TrackerState;

#[derive(Debug, Default)]
pub(crate) struct Machine {
    instances: Vec<Instance>,
    /// The states from an earlier process, until the first configuration.
    resumed: Vec<InstanceState>,
    /// The startup delay is running.
    is_delayed: bool,
}

impl Machine {
    /// Resumes with the states of an earlier process.
    pub(crate) fn resume(statuses: &[InstanceState]) -> Self {
        // A stop applied only to the earlier process.
        let lasting = |it: &InstanceState| {
            let halt = it.halt.filter(|halt| *halt != Halt::Stop);
            InstanceState { halt, ..it.clone() }
        };
        Self { resumed: statuses.iter().map(lasting).collect(), ..Self::default() }
    }

    /// Applies a configuration. An instance inherits the state of the one that had its addresses, so a rename neither
    /// reaches the routers nor ends a handover. The name decides only if several or none match, because it may have
    /// been reused.
    pub(crate) fn configure(&mut self, wanted: impl Iterator<Item = Settings>, now: Now) {
        let (known, resumed) =
            (std::mem::take(&mut self.instances), std::mem::take(&mut self.resumed));
        let new = || InstanceState {
            name: String::new(),
            state: AnnouncementState::Withdrawn,
            since: now.unix,
            cause: String::new(),
            halt: None,
        };
        self.instances = wanted
            .map(|settings| {
                let shares = |it: &&Instance| {
                    it.settings.addresses.iter().any(|address| settings.addresses.contains(address))
                };
                let named = known.iter().find(|it| it.settings.name == settings.name);
                let before = named.into_iter().chain(&known).find(shares).or(named);
                let status = before
                    .map(|it| &it.status)
                    .or_else(|| resumed.iter().find(|it| it.name == settings.name))
                    .map_or_else(new, InstanceState::clone);
                let status = InstanceState { name: settings.name.clone(), ..status };
                Instance { settings, status, until: before.and_then(|it| it.until) }
            })
            .collect();
    }

    /// Starts or ends the startup delay, during which withdrawn instances stay withdrawn.
    pub(crate) fn set_delayed(&mut self, is_delayed: bool) {
        self.is_delayed = is_delayed;
    }

    /// Evaluates all instances, and returns their state changes.
    pub(crate) fn update(&mut self, lookup: TrackerLookup<'_>, now: Now) -> Vec<Change> {
        let is_delayed = self.is_delayed;
        let all = self.instances.iter_mut();
        let free = all.filter(|it| !is_delayed || it.status.state != AnnouncementState::Withdrawn);
        free.filter_map(|it| it.update(lookup, now)).collect()
    }

    /// Withdraws an instance as planned, until [`Self::release`]. `false`: there is none of this name.
    pub(crate) fn halt(&mut self, name: &str, halt: Halt) -> bool {
        let found = self.instances.iter_mut().find(|it| it.status.name == name);
        let Some(Instance { status, .. }) = found else { return false };
        // An operator's withdrawal outlasts the proxy's return, and no command cancels a stop.
        if status.halt.is_none_or(|present| present == Halt::Proxy) {
            status.halt = Some(halt);
        }
        true
    }

    /// Lets an instance be announced again, if it was withdrawn for this reason.
    pub(crate) fn release(&mut self, name: &str, halt: Halt) {
        for it in self.instances.iter_mut().filter(|it| it.status.name == name) {
            let ended = it.status.halt.take_if(|present| *present == halt);
            if ended == Some(Halt::Operator) && it.status.cause == halt.cause() {
                // This is shown only if the instance cannot be announced now.
                "the handover was undone, but this node cannot serve"
                    .clone_into(&mut it.status.cause);
            }
        }
    }

    /// Withdraws all instances permanently. Draining ends within `limit`.
    pub(crate) fn stop(&mut self, limit: Duration) {
        for it in &mut self.instances {
            it.status.halt = Some(Halt::Stop);
            it.settings.drain_time = it.settings.drain_time.min(limit);
        }
    }

    /// When to call [`Self::update`] again.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.instances.iter().filter_map(|it| it.until).min()
    }

    /// Each instance with its faults, and the results that it waits for.
    pub(crate) fn explain(
        &self,
        lookup: TrackerLookup<'_>,
    ) -> Vec<(&InstanceState, Vec<String>, Vec<String>)> {
        let each = self.instances.iter().map(|it| {
            let mut awaited = it.awaited(lookup);
            if self.is_delayed {
                awaited.push("the end of the startup delay".to_owned());
            }
            (&it.status, it.faults(lookup), awaited)
        });
        each.collect()
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &InstanceState> {
        self.instances.iter().map(|it| &it.status)
    }
}

impl Instance {
    fn update(&mut self, lookup: TrackerLookup<'_>, now: Now) -> Option<Change> {
        let (to, cause) = self.next(lookup, now)?;
        self.until =
            (to == AnnouncementState::Draining).then(|| now.mono + self.settings.drain_time);
        let status = &mut self.status;
        let from = std::mem::replace(&mut status.state, to);
        (status.since, status.cause) = (now.unix, cause.clone());
        Some(Change { name: status.name.clone(), from, to, cause })
    }

    /// The state that it changes to, and why.
    fn next(&mut self, lookup: TrackerLookup<'_>, now: Now) -> Option<(AnnouncementState, String)> {
        let halt = self.status.halt.map(|halt| halt.cause().to_owned());
        match (self.status.state, halt) {
            (AnnouncementState::Draining | AnnouncementState::Withdrawn, None)
                if self.works(lookup) =>
            {
                Some((AnnouncementState::Announced, "all its dependencies are up".to_owned()))
            }
            (AnnouncementState::Draining, _) => {
                // An earlier process did not save the deadline, and a stop may shorten it.
                let latest = now.mono + self.settings.drain_time;
                let until = self.until.map_or(latest, |until| until.min(latest));
                self.until = Some(until);
                (until <= now.mono)
                    .then(|| (AnnouncementState::Withdrawn, self.status.cause.clone()))
            }
            (AnnouncementState::Announced, Some(cause)) => {
                Some((AnnouncementState::Draining, cause))
            }
            (AnnouncementState::Announced, None) => {
                let faults = self.faults(lookup);
                (!faults.is_empty()).then(|| (AnnouncementState::Withdrawn, faults.join("; ")))
            }
            (AnnouncementState::Withdrawn, _) => None,
        }
    }

    fn works(&self, lookup: TrackerLookup<'_>) -> bool {
        self.faults(lookup).is_empty() && self.awaited(lookup).is_empty()
    }

    fn faults(&self, lookup: TrackerLookup<'_>) -> Vec<String> {
        let fails = self.settings.needs.iter().filter_map(|track| {
            let state = lookup(track);
            let (kind, name) = (track.kind, track.name.clone());
            track.fails(state).then_some(FaultReason::Tracker { kind, name, state, group: None })
        });
        fails.map(|reason| reason.to_string()).collect()
    }

    /// Tracked objects without a result yet.
    fn awaited(&self, lookup: TrackerLookup<'_>) -> Vec<String> {
        let unknown = |track: &&Track| lookup(track) == TrackerState::Unknown;
        let unknown = self.settings.needs.iter().filter(unknown);
        unknown.map(|track| format!("{} {}", track.kind, track.name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use AnnouncementState::{Announced, Draining, Withdrawn};
    use vrrp::{TrackKind, TrackerId};

    use super::*;

    fn at(millis: u64) -> Now {
        Now::new(Time::from_millis(millis), Duration::from_millis(millis))
    }

    fn web() -> Settings {
        let track = Track {
            id: TrackerId(1),
            kind: TrackKind::Script,
            name: "chk".into(),
            weight: None,
            reverse: false,
            holds_init: true,
        };
        let addresses = vec![[203, 0, 113, 80].into()];
        Settings {
            name: "web".into(),
            addresses,
            needs: vec![track],
            drain_time: Duration::from_secs(2),
        }
    }

    /// A machine, and the state of its script.
    struct Node {
        machine: Machine,
        script: Cell<TrackerState>,
    }

    impl Node {
        fn new(machine: Machine, script: TrackerState) -> Self {
            let mut node = Self { machine, script: Cell::new(script) };
            node.machine.configure([web()].into_iter(), at(0));
            node
        }

        fn becomes(&mut self, millis: u64) -> Option<(AnnouncementState, String)> {
            let changes = self.machine.update(&|_| self.script.get(), at(millis));
            assert!(changes.len() <= 1);
            changes.into_iter().next().map(|change| (change.to, change.cause))
        }
    }

    #[test]
    fn instance_is_announced_while_its_dependencies_are_up() {
        let mut node = Node::new(Machine::default(), TrackerState::Unknown);
        assert_eq!(node.becomes(0), None, "nothing is known yet");
        node.script.set(TrackerState::Up);
        assert_eq!(node.becomes(10).unwrap().0, Announced);
        // A reload brings a script that has not run yet.
        node.script.set(TrackerState::Unknown);
        assert_eq!(node.becomes(20), None);
        node.script.set(TrackerState::Down);
        assert_eq!(node.becomes(30), Some((Withdrawn, "script chk is down".into())));
        assert_eq!(node.becomes(40), None);
    }

    #[test]
    fn planned_withdrawal_drains_first() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        node.becomes(0);
        assert!(
            node.machine.halt("web", Halt::Operator) && !node.machine.halt("x", Halt::Operator)
        );
        assert_eq!(node.becomes(100).unwrap().0, Draining);
        assert_eq!(node.machine.poll_timeout(), Some(Time::from_millis(2100)));
        node.script.set(TrackerState::Down);
        assert_eq!(node.becomes(2099), None);
        assert_eq!(node.becomes(2100), Some((Withdrawn, "an operator withdrew it".into())));
        node.script.set(TrackerState::Up);
        // The proxy returns, but the operator's withdrawal stays.
        node.machine.release("web", Halt::Proxy);
        assert_eq!(node.becomes(3000), None);
        node.machine.release("web", Halt::Operator);
        assert_eq!(node.becomes(3000).unwrap().0, Announced);
        node.machine.stop(Duration::from_millis(500));
        assert_eq!(node.becomes(4000).unwrap().0, Draining);
        assert_eq!(node.becomes(4500).unwrap().0, Withdrawn);
    }

    #[test]
    fn draining_ends_when_its_cause_ends() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        node.becomes(0);
        node.machine.halt("web", Halt::Proxy);
        assert_eq!(node.becomes(100).unwrap().0, Draining);
        node.script.set(TrackerState::Down);
        node.machine.release("web", Halt::Proxy);
        assert_eq!(node.becomes(200), None);
        node.script.set(TrackerState::Up);
        assert_eq!(node.becomes(300).unwrap().0, Announced);
        assert_eq!(node.machine.poll_timeout(), None);
    }

    #[test]
    fn stop_shortens_draining_and_cannot_be_cancelled() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        node.becomes(0);
        node.machine.halt("web", Halt::Operator);
        assert_eq!(node.becomes(100).unwrap().0, Draining);
        node.machine.stop(Duration::from_millis(500));
        node.machine.halt("web", Halt::Operator);
        node.machine.release("web", Halt::Operator);
        assert_eq!(node.becomes(200), None);
        assert_eq!(node.becomes(700).unwrap().0, Withdrawn);
    }

    #[test]
    fn undone_handover_is_not_reported_as_the_cause() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        node.becomes(0);
        node.machine.halt("web", Halt::Operator);
        node.becomes(100);
        node.script.set(TrackerState::Down);
        node.machine.release("web", Halt::Operator);
        assert!(node.becomes(2100).unwrap().1.contains("was undone"));
    }

    #[test]
    fn renamed_instance_keeps_its_state() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        node.becomes(0);
        node.script.set(TrackerState::Unknown);
        let other = Settings { name: "other".into(), addresses: Vec::new(), ..web() };
        node.machine
            .configure([Settings { name: "www".into(), ..web() }, other].into_iter(), at(10));
        let states: Vec<_> = node.machine.statuses().map(|it| it.state).collect();
        assert_eq!(states, [Announced, Withdrawn]);
        assert!(node.machine.halt("www", Halt::Operator));
        assert_eq!(node.becomes(100).unwrap().0, Draining);
        node.script.set(TrackerState::Up);
        node.machine.configure([web()].into_iter(), at(200));
        assert_eq!(node.becomes(2100).unwrap().0, Withdrawn);
        assert_eq!(node.becomes(2200), None);
    }

    #[test]
    fn handover_follows_the_addresses_and_not_the_name() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        let other = |name: &str, host: u8| Settings {
            name: name.into(),
            addresses: vec![[203, 0, 113, host].into()],
            ..web()
        };
        node.machine.halt("web", Halt::Operator);
        node.machine.configure([web(), other("new", 81)].into_iter(), at(0));
        assert_eq!(node.becomes(0).unwrap().0, Announced);
        // The second instance takes the name of the withdrawn one, and then gets another address.
        for host in [81, 82] {
            node.machine.configure([other("old", 80), other("web", host)].into_iter(), at(10));
            assert_eq!(node.becomes(10), None);
            let states: Vec<_> = node.machine.statuses().map(|it| it.state).collect();
            assert_eq!(states, [Withdrawn, Announced]);
        }
    }

    #[test]
    fn next_process_resumes_the_state() {
        let mut node = Node::new(Machine::default(), TrackerState::Up);
        node.becomes(0);
        let left: Vec<_> = node.machine.statuses().cloned().collect();
        let mut next = Node::new(Machine::resume(&left), TrackerState::Unknown);
        assert_eq!(next.becomes(50), None);
        assert_eq!(next.machine.statuses().next().unwrap().state, Announced);

        node.machine.halt("web", Halt::Operator);
        node.becomes(100);
        let left: Vec<_> = node.machine.statuses().cloned().collect();
        let mut next = Node::new(Machine::resume(&left), TrackerState::Up);
        assert_eq!(next.becomes(200), None);
        assert_eq!(next.becomes(2200).unwrap().0, Withdrawn);
        assert_eq!(next.becomes(2300), None, "still withdrawn by the operator");
    }
}
