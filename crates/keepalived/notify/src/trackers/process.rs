//! `vrrp_track_process`: counts matching processes and delays state changes. No I/O.

use std::collections::BTreeSet;
use std::time::Instant;

use keepalived_conf::model::TrackProcess;
use keepalived_conf::model::track::ParamMatch;

use crate::event::{TrackKind, TrackerDetail, TrackerId, TrackerReport, TrackerState};

/// Maximum length of a name in `comm`.
const COMM_BYTES: usize = 15;

/// The name and arguments of a process.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct ProcessNames {
    /// Its name in the kernel, at most 15 bytes.
    pub(crate) comm: String,
    /// Its arguments, including the zeroth; empty for kernel threads and zombies.
    pub(crate) argv: Vec<String>,
    /// The arguments cannot be read now. A tracker that counted the process keeps counting it.
    pub(crate) unread: bool,
}

/// Whether a process is counted.
fn matches(wanted: &TrackProcess, seen: &ProcessNames) -> bool {
    let name = wanted.process.as_str();
    let command = seen.argv.first().map(String::as_str).unwrap_or_default();
    let name_matches = if wanted.full_command {
        command == name
    } else {
        let basename = command.rsplit('/').next().unwrap_or(command);
        // Long names are truncated in `comm`, which is used only if the full name is not available.
        basename == name
            || (command == name && wanted.param_match.is_some())
            || seen.comm == name
            || (seen.argv.is_empty()
                && name.len() > COMM_BYTES
                && name.as_bytes().starts_with(seen.comm.as_bytes())
                && seen.comm.len() == COMM_BYTES)
    };
    name_matches && params_match(wanted, seen.argv.get(1..).unwrap_or_default())
}

fn params_match(wanted: &TrackProcess, params: &[String]) -> bool {
    match wanted.param_match {
        None => true,
        Some(ParamMatch::Exact) => params == wanted.params,
        Some(ParamMatch::Partial) => params.starts_with(&wanted.params),
        Some(ParamMatch::Initial) => match wanted.params.split_last() {
            None => true,
            Some((last, initial)) => {
                params.starts_with(initial)
                    && params.get(initial.len()).is_some_and(|param| param.starts_with(last))
            }
        },
    }
}

fn within_quorum(wanted: &TrackProcess, count: u32) -> bool {
    // `quorum_max 0` means that none may run, whatever the default quorum is.
    let enough = wanted.quorum_max == Some(0) || count >= wanted.quorum;
    enough && wanted.quorum_max.is_none_or(|most| count <= most)
}

#[derive(Debug)]
pub(crate) struct ProcessTracker {
    config: TrackProcess,
    matching: BTreeSet<u32>,
    up: Option<bool>,
    /// The count when it last agreed with `up`.
    steady_count: u32,
    reported: bool,
    /// When a pending change is reported, unless it is reverted before.
    pending: Option<Instant>,
}

impl ProcessTracker {
    /// Creates a tracker without processes, which may replace another one after a reload.
    pub(crate) fn new(config: TrackProcess, replaces: Option<&Self>) -> Self {
        Self {
            config,
            matching: BTreeSet::new(),
            up: None,
            steady_count: 0,
            reported: replaces.is_some_and(|earlier| earlier.reported),
            pending: None,
        }
    }

    /// Sets the state reported by an earlier process, which stays until its delay has passed.
    pub(crate) fn recall(&mut self, up: bool) {
        self.up = Some(up);
        self.steady_count = if up { self.config.quorum } else { 0 };
        self.reported = true;
    }

    pub(crate) fn config(&self) -> &TrackProcess {
        &self.config
    }

    /// Replaces the counted processes after a complete scan.
    pub(crate) fn replace<'a>(&mut self, all: impl Iterator<Item = (u32, &'a ProcessNames)>) {
        let counted = all.filter(|(pid, seen)| self.is_counted(*pid, seen)).map(|(pid, _)| pid);
        self.matching = counted.collect();
    }

    /// A process changed; `None`: it has ended.
    pub(crate) fn update(&mut self, pid: u32, seen: Option<&ProcessNames>) {
        if seen.is_some_and(|seen| self.is_counted(pid, seen)) {
            self.matching.insert(pid);
        } else {
            self.matching.remove(&pid);
        }
    }

    fn is_counted(&self, pid: u32, seen: &ProcessNames) -> bool {
        matches(&self.config, seen) || seen.unread && self.counts(pid)
    }

    /// Whether a process is counted.
    fn counts(&self, pid: u32) -> bool {
        self.matching.contains(&pid)
    }

    /// The counted processes.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.matching.iter().copied()
    }

    /// The number of counted processes.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.matching.len()).unwrap_or(u32::MAX)
    }

    /// When to call [`ProcessTracker::settle`] again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pending
    }

    /// Compares the count with the quorum; reports a change after its delay. The first result is
    /// reported at once.
    pub(crate) fn settle(&mut self, now: Instant, events: bool) -> Option<TrackerReport> {
        let count = self.count();
        let up = within_quorum(&self.config, count);
        if self.up == Some(up) {
            self.pending = None;
            self.steady_count = count;
            return None;
        }
        if self.up.is_some() {
            // Select the delay: the count has increased or decreased.
            let delay = if count > self.steady_count {
                self.config.fork_delay
            } else {
                self.config.terminate_delay
            };
            if now < *self.pending.get_or_insert(now + delay) {
                return None;
            }
        }
        self.pending = None;
        self.up = Some(up);
        self.steady_count = count;
        let first = !std::mem::replace(&mut self.reported, true);
        Some(TrackerReport {
            id: TrackerId { kind: TrackKind::Process, name: self.config.name.text.clone() },
            state: if up { TrackerState::Up } else { TrackerState::Down },
            first,
            detail: TrackerDetail::Processes { count, events },
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn seen(comm: &str, argv: &[&str]) -> ProcessNames {
        let argv = argv.iter().map(|arg| (*arg).to_owned()).collect();
        ProcessNames { comm: comm.into(), argv, unread: false }
    }

    fn config(process: &str) -> TrackProcess {
        TrackProcess { process: process.to_owned(), ..TrackProcess::new("p".into()) }
    }

    #[test]
    fn names_match_by_basename_by_comm_or_by_whole_path() {
        let mut haproxy = config("haproxy");
        assert!(matches(&haproxy, &seen("haproxy", &["/usr/sbin/haproxy", "-f"])));
        assert!(matches(&haproxy, &seen("haproxy", &["/usr/bin/python3", "/opt/haproxy"])));
        assert!(matches(&haproxy, &seen("haproxy", &[])));
        assert!(!matches(&haproxy, &seen("haproxy2", &["/usr/sbin/haproxy2"])));
        haproxy.full_command = true;
        assert!(!matches(&haproxy, &seen("haproxy", &["/usr/sbin/haproxy"])));
        haproxy.process = "/usr/sbin/haproxy".into();
        assert!(matches(&haproxy, &seen("x", &["/usr/sbin/haproxy"])));
    }

    #[test]
    fn a_path_with_arguments_needs_no_full_command() {
        let mut app = config("/usr/bin/python3");
        (app.params, app.param_match) = (vec!["/opt/app.py".into()], Some(ParamMatch::Exact));
        assert!(matches(&app, &seen("python3", &["/usr/bin/python3", "/opt/app.py"])));
        assert!(!matches(&app, &seen("python3", &["/opt/bin/python3", "/opt/app.py"])));
    }

    #[test]
    fn names_longer_than_the_kernel_keeps_are_compared_in_full_where_possible() {
        let long = config("a-very-long-daemon");
        assert!(matches(&long, &seen("a-very-long-dae", &["/bin/a-very-long-daemon"])));
        assert!(!matches(&long, &seen("a-very-long-dae", &["/bin/a-very-long-daemonize"])));
        assert!(matches(&long, &seen("a-very-long-dae", &[])));
        assert!(!matches(&long, &seen("a-very", &[])));
    }

    #[test]
    fn arguments_match_exactly_initially_or_partially() {
        let mut c = config("x");
        c.params = vec!["-a".into(), "--co".into()];
        let args = |args: &[&str]| seen("x", &[&["x"], args].concat());
        let both = args(&["-a", "--co"]);
        let longer = args(&["-a", "--co", "z"]);
        let prefix = args(&["-a", "--config", "z"]);
        let table = [
            (None, [true, true, true]),
            (Some(ParamMatch::Exact), [true, false, false]),
            (Some(ParamMatch::Initial), [true, true, true]),
            (Some(ParamMatch::Partial), [true, true, false]),
        ];
        for (param_match, expected) in table {
            c.param_match = param_match;
            assert_eq!(
                [&both, &longer, &prefix].map(|s| matches(&c, s)),
                expected,
                "{param_match:?}"
            );
            let other = args(&["-b", "--co"]);
            assert_eq!(matches(&c, &other), param_match.is_none());
        }
    }

    /// A tracker that counts the given number of processes.
    fn with_count(tracker: &mut ProcessTracker, count: u32) {
        let all: Vec<(u32, ProcessNames)> =
            (1..=count).map(|pid| (pid, seen("x", &["x"]))).collect();
        tracker.replace(all.iter().map(|(pid, seen)| (*pid, seen)));
        assert_eq!(tracker.count(), count);
    }

    #[test]
    fn quorum_has_a_minimum_and_a_maximum() {
        let now = Instant::now();
        let mut c = config("x");
        (c.quorum, c.quorum_max) = (2, Some(3));
        let mut tracker = ProcessTracker::new(c.clone(), None);
        let mut states = Vec::new();
        for count in [0, 1, 2, 3, 4, 3] {
            with_count(&mut tracker, count);
            states.push(tracker.settle(now, true).map(|report| report.state));
        }
        use TrackerState::{Down, Up};
        assert_eq!(states, [Some(Down), None, Some(Up), None, Some(Down), Some(Up)]);

        (c.quorum, c.quorum_max) = (1, Some(0));
        let mut tracker = ProcessTracker::new(c, None);
        assert_eq!(tracker.settle(now, true).unwrap().state, Up);
        with_count(&mut tracker, 1);
        assert_eq!(tracker.settle(now, true).unwrap().state, Down);
    }

    #[test]
    fn changes_shorter_than_the_delay_are_not_reported() {
        let t0 = Instant::now();
        let at = |ms| t0 + Duration::from_millis(ms);
        let mut c = config("x");
        c.terminate_delay = Duration::from_millis(500);
        c.fork_delay = Duration::from_millis(100);
        let mut tracker = ProcessTracker::new(c, None);
        with_count(&mut tracker, 1);
        assert!(tracker.settle(at(0), true).unwrap().first, "the first result is reported at once");
        with_count(&mut tracker, 0);
        assert_eq!(tracker.settle(at(0), true), None);
        assert_eq!(tracker.deadline(), Some(at(500)));
        assert_eq!(tracker.settle(at(499), true), None);
        with_count(&mut tracker, 1);
        assert_eq!(tracker.settle(at(499), true), None);
        assert_eq!(tracker.deadline(), None, "the process returned within the delay");
        with_count(&mut tracker, 0);
        tracker.settle(at(1000), true);
        assert_eq!(tracker.settle(at(1500), true).unwrap().state, TrackerState::Down);
        with_count(&mut tracker, 1);
        assert_eq!(tracker.settle(at(2000), true), None);
        assert_eq!(tracker.settle(at(2100), true).unwrap().state, TrackerState::Up);
    }

    #[test]
    fn recalled_state_changes_only_after_the_delay() {
        let t0 = Instant::now();
        let mut c = config("x");
        c.terminate_delay = Duration::from_millis(500);
        let recalled = |count| {
            let mut tracker = ProcessTracker::new(c.clone(), None);
            tracker.recall(true);
            with_count(&mut tracker, count);
            tracker
        };
        assert_eq!(recalled(1).settle(t0, true), None);
        let mut gone = recalled(0);
        assert_eq!(gone.settle(t0, true), None);
        let report = gone.settle(t0 + c.terminate_delay, true).unwrap();
        assert_eq!((report.state, report.first), (TrackerState::Down, false));
    }

    #[test]
    fn process_events_update_the_count() {
        let mut tracker = ProcessTracker::new(config("x"), None);
        tracker.update(7, Some(&seen("x", &["x"])));
        tracker.update(7, Some(&seen("x", &["x"])));
        assert!(tracker.counts(7));
        assert_eq!(tracker.count(), 1);
        tracker.update(7, Some(&seen("y", &["y"])));
        assert_eq!(tracker.count(), 0, "the process executed another program");
        tracker.update(7, Some(&seen("x", &["x"])));
        tracker.update(7, None);
        assert_eq!(tracker.count(), 0);
    }

    #[test]
    fn a_process_whose_arguments_cannot_be_read_counts_as_before() {
        let mut worker = config("worker");
        (worker.params, worker.param_match) = (vec!["web".into()], Some(ParamMatch::Exact));
        let mut tracker = ProcessTracker::new(worker, None);
        let unread = ProcessNames { unread: true, ..seen("sh", &[]) };
        tracker.update(7, Some(&seen("sh", &["worker", "web"])));
        tracker.update(7, Some(&unread));
        tracker.update(8, Some(&unread));
        assert!(tracker.pids().eq([7]));
        tracker.replace([(7, &unread), (8, &unread)].into_iter());
        assert!(tracker.pids().eq([7]));
        tracker.replace([(8, &unread)].into_iter());
        assert_eq!(tracker.count(), 0, "the process has exited");
    }
}
