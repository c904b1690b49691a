//! The order in which nodes change their files, as a state machine without I/O.
//!
//! ```text
//!  apply      prepare all ─► per node, backups first: (probe,) activate, verify ─► watch ─► mark all applied
//!                 │ fails                 │ fails, or health is worse                │
//!                 ▼                       ▼                                          │
//!             discard all      restore each, the last activated first ◄──────────────┘
//!                                         ▼
//!                                  mark all undone
//!                                         ▲
//!  rollback   mark all unfinished ─► restore each, backups first
//! ```
//!
//! No live file changes until every node has stored the version as unfinished, and no node marks it otherwise until all
//! have the same files. So whatever interrupts a run, the nodes' histories show what is left to do: see [`completions`]
//! and [`to_undo`].

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use sorting::Arrange as _;

use super::health::{Monitor, PERSISTENCE};
use super::protocol::{Header, Reply, Request, Response, State, Switched, Version};

/// The pause between two observations.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long traffic is measured before the first change.
const BASELINE: Duration = Duration::from_secs(1);
/// How long a node is observed before the next one is changed.
const VERIFICATION: Duration = Duration::from_secs(2);
/// How much longer a phase waits for checks and elections that have no result yet.
const EXTENSION: Duration = Duration::from_secs(10);

/// A node, by its index.
type Node = usize;

/// What the caller does next.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Wait, send the requests, and pass all replies to [`Rollout::handle`].
    Send {
        after: Duration,
        requests: Vec<(Node, Request)>,
    },
    Done(Outcome),
}

/// The outcome of a run. The texts give the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All nodes have the requested files.
    Complete,
    /// No live file was changed.
    Refused(String),
    /// The change failed, and all nodes have their previous files.
    RolledBack(String),
    /// The nodes may have different files.
    Unfinished(String),
}

/// The settings of `standfast apply`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Policy {
    /// How long all nodes are observed after the last one was changed.
    pub(super) watch: Duration,
    /// Worse health is reported, and does not stop the change.
    pub(super) force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Preparing,
    Discarding,
    Measuring,
    Probing(Node),
    Activating(Node),
    Verifying(Node),
    Watching,
    Committing,
    Ranking,
    Reopening,
    Restoring,
    Closing,
}

/// One run of `apply` or `rollback`.
#[derive(Debug)]
pub(super) struct Rollout {
    names: Vec<String>,
    /// The nodes that take part, each with the number of its version.
    numbers: BTreeMap<Node, u64>,
    policy: Policy,
    phase: Phase,
    /// When the phase began.
    since: Duration,
    monitors: BTreeMap<Node, Monitor>,
    /// When two nodes were first seen to hold the same virtual IP.
    split_since: Option<Duration>,
    /// The nodes that were asked to activate, in that order.
    activated: Vec<Node>,
    to_restore: VecDeque<Node>,
    /// Why the change is being discarded or rolled back automatically.
    failure: Option<String>,
    /// The errors of nodes that could not be restored.
    unrestored: Vec<String>,
    /// `--force`: the nodes whose worse health was reported.
    warned: Vec<Option<Node>>,
    progress: Vec<String>,
}

impl Rollout {
    /// Starts to apply the change that all nodes have reviewed. `headers` has one entry per node.
    pub(super) fn apply(names: Vec<String>, headers: Vec<Header>, policy: Policy) -> (Self, Step) {
        let numbers = headers.iter().map(|it| it.number).enumerate().collect();
        let requests = headers.into_iter().map(|header| Request::Prepare { header }).enumerate();
        let step = Step::Send { after: Duration::ZERO, requests: requests.collect() };
        (Self::new(names, numbers, policy, Phase::Preparing), step)
    }

    /// Starts to undo the versions of [`to_undo`].
    pub(super) fn rollback(names: Vec<String>, numbers: BTreeMap<Node, u64>) -> (Self, Step) {
        let rollout = Self::new(names, numbers, Policy::default(), Phase::Ranking);
        let step = rollout.send_to_all(Duration::ZERO, |_| Request::Observe);
        (rollout, step)
    }

    fn new(names: Vec<String>, numbers: BTreeMap<Node, u64>, policy: Policy, phase: Phase) -> Self {
        Self {
            names,
            numbers,
            policy,
            phase,
            since: Duration::ZERO,
            monitors: BTreeMap::new(),
            split_since: None,
            activated: Vec::new(),
            to_restore: VecDeque::new(),
            failure: None,
            unrestored: Vec::new(),
            warned: Vec::new(),
            progress: Vec::new(),
        }
    }

    /// The lines for the operator since the last call.
    pub(super) fn take_progress(&mut self) -> Vec<String> {
        std::mem::take(&mut self.progress)
    }

    /// Takes the replies to the last step. `now` is a monotonic time.
    pub(super) fn handle(&mut self, replies: Vec<(Node, Reply)>, now: Duration) -> Step {
        let (mut responses, mut errors) = (Vec::new(), Vec::new());
        for (node, reply) in replies {
            match reply {
                Ok(response) => responses.push((node, response)),
                Err(error) => errors.push(format!("{}: {error}", self.names[node])),
            }
        }
        let error = (!errors.is_empty()).then(|| errors.join("\n"));
        let worse = self.record(responses, now);
        let elapsed = now - self.since;
        match (self.phase, error.or(worse)) {
            (Phase::Preparing | Phase::Measuring, Some(error)) => self.discard(error),
            (Phase::Preparing, None) => {
                self.enter(Phase::Measuring, now);
                self.observe(Duration::ZERO)
            }
            (Phase::Discarding, _) => Step::Done(Outcome::Refused(self.take_failure())),
            (Phase::Measuring, None) if elapsed < BASELINE => self.observe(INTERVAL),
            (Phase::Measuring, None) => self.next_node(now),
            (
                Phase::Probing(_) | Phase::Activating(_) | Phase::Verifying(_) | Phase::Watching,
                Some(failure),
            ) => self.start_automatic_rollback(failure),
            (Phase::Probing(node), None) if self.is_waiting(Duration::ZERO, elapsed) => {
                Step::Send { after: INTERVAL, requests: vec![(node, Request::Probe)] }
            }
            (Phase::Probing(node), None) => self.activate(node, now),
            (Phase::Activating(node), None) => {
                self.enter(Phase::Verifying(node), now);
                self.observe(Duration::ZERO)
            }
            (Phase::Verifying(_), None) if self.is_waiting(VERIFICATION, elapsed) => {
                self.observe(INTERVAL)
            }
            (Phase::Verifying(node), None) => {
                self.progress.push(format!("{}: verified", self.names[node]));
                self.next_node(now)
            }
            (Phase::Watching, None) if self.is_waiting(self.policy.watch, elapsed) => {
                self.observe(INTERVAL)
            }
            (Phase::Watching, None) => self.mark(Phase::Committing, State::Applied),
            (Phase::Ranking, Some(error)) => Step::Done(Outcome::Refused(error)),
            (Phase::Ranking, None) => self.mark(Phase::Reopening, State::Unfinished),
            (Phase::Reopening, None) => {
                self.to_restore = self.backups_first().into();
                self.restore_next()
            }
            // After a failure, restore as many nodes as possible. A rollback on request stops before the next node.
            (Phase::Restoring, Some(error)) if self.failure.is_some() => {
                self.unrestored.push(error);
                self.restore_next()
            }
            (Phase::Restoring, None) => self.restore_next(),
            (Phase::Committing | Phase::Closing, None) => Step::Done(match self.failure.take() {
                Some(failure) => Outcome::RolledBack(failure),
                None => Outcome::Complete,
            }),
            (
                Phase::Committing | Phase::Reopening | Phase::Restoring | Phase::Closing,
                Some(error),
            ) => self.end_unfinished(error),
        }
    }

    /// Records responses; returns a description of what has become worse.
    fn record(&mut self, responses: Vec<(Node, Response)>, now: Duration) -> Option<String> {
        let mut worse = Vec::new();
        for (node, response) in responses {
            let name = &self.names[node];
            match (response, self.monitors.get_mut(&node)) {
                (Response::Prepared { baseline, is_continuation }, _) => {
                    self.monitors.insert(node, Monitor::new(baseline, is_continuation));
                }
                (Response::Health(health), None) => {
                    self.monitors.insert(node, Monitor::new(health, false));
                }
                (Response::Health(health), Some(monitor)) => {
                    let verdict = match self.phase {
                        Phase::Probing(_) => monitor.check_subjects(&health, now),
                        _ => monitor.observe(health, now),
                    };
                    worse.extend(verdict.err().map(|it| (Some(node), format!("{name}: {it}"))));
                }
                (Response::Switched(switched), _) => {
                    let verb = if self.phase == Phase::Restoring { "restored" } else { "wrote" };
                    self.progress.push(format!("{name}: {}", describe(verb, &switched)));
                }
                _ => {}
            }
        }
        worse.extend(self.split_brain(now).map(|it| (None, it)));
        if !self.policy.force {
            return worse.into_iter().next().map(|(_, text)| text);
        }
        for (node, text) in worse {
            if !self.warned.contains(&node) {
                self.warned.push(node);
                self.progress.push(format!("warning: {text}; continuing because of --force"));
            }
        }
        None
    }

    /// Reports a virtual IP that several nodes have newly held for [`PERSISTENCE`]. No single node can detect that if
    /// the new file has another VRID.
    fn split_brain(&mut self, now: Duration) -> Option<String> {
        if !matches!(self.phase, Phase::Verifying(_) | Phase::Watching) {
            return None;
        }
        let mut holders: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (node, monitor) in &self.monitors {
            for address in &monitor.latest().holds {
                holders.entry(address).or_default().push(&self.names[*node]);
            }
        }
        let held_before = |address: &str| {
            self.monitors.values().filter(|it| it.baseline().holds.contains(address)).count()
        };
        let found = holders.iter().find(|(it, nodes)| nodes.len() > held_before(it).max(1));
        let text = found.map(|(it, nodes)| format!("{} are MASTER of {it}", nodes.join(" and ")));
        self.split_since = text.as_ref().map(|_| self.split_since.unwrap_or(now));
        text.filter(|_| self.split_since.is_some_and(|since| now - since >= PERSISTENCE))
    }

    /// Whether a phase that lasts at least `minimum` continues.
    fn is_waiting(&self, minimum: Duration, elapsed: Duration) -> bool {
        let is_suspect =
            self.split_since.is_some() || self.monitors.values().any(Monitor::has_suspects);
        let is_undecided = match self.phase {
            Phase::Verifying(node) => self.monitors[&node].latest().is_undecided,
            Phase::Watching => self.monitors.values().any(|it| it.latest().is_undecided),
            _ => false,
        };
        let is_inconclusive = !self.policy.force && (is_suspect || is_undecided);
        elapsed < minimum || is_inconclusive && elapsed < minimum + EXTENSION
    }

    /// The nodes by the number of their virtual IPs, and then by their traffic.
    fn backups_first(&self) -> Vec<Node> {
        let mut nodes: Vec<_> = self.monitors.iter().collect();
        nodes.arrange_by_key(|(_, it)| {
            (it.latest().holds.len(), !it.latest().is_backup, it.recent_requests())
        });
        nodes.into_iter().map(|(node, _)| *node).collect()
    }

    /// The order is decided again for each node, because there may have been a failover.
    fn next_node(&mut self, now: Duration) -> Step {
        match self.backups_first().into_iter().find(|it| !self.activated.contains(it)) {
            Some(node) if self.monitors[&node].latest().is_backup => self.activate(node, now),
            // Clients would notice a wrong address on this node.
            Some(node) => {
                self.enter(Phase::Probing(node), now);
                Step::Send { after: Duration::ZERO, requests: vec![(node, Request::Probe)] }
            }
            None => {
                let seconds = self.policy.watch.as_secs_f64();
                self.progress.push(format!("watching health and errors for {seconds} s"));
                self.enter(Phase::Watching, now);
                self.observe(Duration::ZERO)
            }
        }
    }

    fn activate(&mut self, node: Node, now: Duration) -> Step {
        let mut role = "";
        if let Some(monitor) = self.monitors.get_mut(&node) {
            monitor.activate();
            role = match monitor.latest() {
                health if health.is_backup => " (backup)",
                health if !health.holds.is_empty() => " (master)",
                _ => "",
            };
        }
        self.progress.push(format!("{}{role}: applying", self.names[node]));
        self.activated.push(node);
        self.enter(Phase::Activating(node), now);
        let request = Request::Activate { number: self.numbers[&node] };
        Step::Send { after: Duration::ZERO, requests: vec![(node, request)] }
    }

    fn discard(&mut self, error: String) -> Step {
        (self.phase, self.failure) = (Phase::Discarding, Some(error));
        self.send_to_all(Duration::ZERO, |number| Request::Discard { number })
    }

    /// The node that was changed last may be failing clients now. Nodes that were not changed follow, because their
    /// files may have been edited in place.
    fn start_automatic_rollback(&mut self, failure: String) -> Step {
        self.progress.push("going back to the previous files".to_owned());
        self.failure = Some(failure);
        let untouched = self.numbers.keys().filter(|it| !self.activated.contains(it));
        self.to_restore = self.activated.iter().rev().chain(untouched).copied().collect();
        self.restore_next()
    }

    fn restore_next(&mut self) -> Step {
        self.phase = Phase::Restoring;
        match self.to_restore.pop_front() {
            Some(node) => {
                let (number, is_automatic) = (self.numbers[&node], self.failure.is_some());
                let requests = vec![(node, Request::Restore { number, is_automatic })];
                Step::Send { after: Duration::ZERO, requests }
            }
            None if self.unrestored.is_empty() => self.mark(Phase::Closing, State::Undone),
            None => self.end_unfinished(self.unrestored.join("\n")),
        }
    }

    fn end_unfinished(&mut self, error: String) -> Step {
        let failure = self.failure.take().filter(|it| *it != error);
        let lines: Vec<_> = failure.into_iter().chain([error]).collect();
        Step::Done(Outcome::Unfinished(lines.join("\n")))
    }

    fn mark(&mut self, phase: Phase, state: State) -> Step {
        self.phase = phase;
        self.send_to_all(Duration::ZERO, |number| Request::Mark { number, state })
    }

    fn observe(&self, after: Duration) -> Step {
        self.send_to_all(after, |_| Request::Observe)
    }

    fn send_to_all(&self, after: Duration, request: impl Fn(u64) -> Request) -> Step {
        let requests = self.numbers.iter().map(|(node, number)| (*node, request(*number)));
        Step::Send { after, requests: requests.collect() }
    }

    fn enter(&mut self, phase: Phase, now: Duration) {
        (self.phase, self.since) = (phase, now);
    }

    fn take_failure(&mut self) -> String {
        self.failure.take().unwrap_or_default()
    }
}

fn describe(verb: &str, Switched { written, reloaded }: &Switched) -> String {
    let files = match written {
        0 => "files already in place".to_owned(),
        1 => format!("{verb} 1 file"),
        many => format!("{verb} {many} files"),
    };
    let services: Vec<_> = reloaded.iter().map(ToString::to_string).collect();
    match services.is_empty() {
        true => format!("{files}, nothing to reload"),
        false => format!("{files}, reloaded {}", services.join(" and ")),
    }
}

/// The newest version of a history that has this state.
pub(super) fn newest(history: &[Version], state: State) -> Option<&Header> {
    history.iter().rev().find(|it| it.state == state).map(|it| &it.header)
}

/// The number for a new version.
pub(super) fn next_number(histories: &[Vec<Version>]) -> u64 {
    histories.iter().flatten().map(|it| it.header.number).max().unwrap_or(0) + 1
}

/// The requests that precede a new change. A version that one node has marked as applied runs on all nodes: a run was
/// interrupted while it marked them.
pub(super) fn completions(histories: &[Vec<Version>]) -> Vec<(Node, Request)> {
    let is_applied = |header: &&Header| {
        histories.iter().flatten().any(|it| it.state == State::Applied && it.header.id == header.id)
    };
    let complete = |(node, history): (Node, &Vec<Version>)| {
        let number = newest(history, State::Unfinished).filter(is_applied)?.number;
        Some((node, Request::Mark { number, state: State::Applied }))
    };
    histories.iter().enumerate().filter_map(complete).collect()
}

/// What a rollback undoes on each node: everything that is unfinished, or else the newest applied version.
pub(super) fn to_undo(histories: &[Vec<Version>]) -> BTreeMap<Node, &Header> {
    let all = |state| histories.iter().filter_map(move |it| newest(it, state));
    let mut chosen: Vec<_> = all(State::Unfinished).collect();
    if chosen.is_empty() {
        chosen.extend(all(State::Applied).max_by_key(|it| (it.number, &it.id)));
    }
    let is_chosen = |header: &&Header| chosen.iter().any(|it| it.id == header.id);
    let versions = histories.iter().enumerate().filter_map(|(node, history)| {
        let applied = || newest(history, State::Applied).filter(is_chosen);
        Some((node, newest(history, State::Unfinished).or_else(applied)?))
    });
    versions.collect()
}
