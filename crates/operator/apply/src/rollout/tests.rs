//! Runs the state machine against nodes with real files and stores, and simulated services.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::health::{Health, Subject};
use crate::node::change;
use crate::node::change::{Change, Loaded, Side};
use crate::node::store::Store;
use crate::protocol::{Content, Kind, NewFile};

/// A configuration whose server does not accept connections.
const BAD: &str = "bad";
const MASTER: Node = 0;

struct FakeNode {
    root: TempDir,
    store: Store,
    /// Every content that its proxy has run, the current one last.
    ran: Vec<String>,
    holds_address: bool,
    reviewed: Change,
}

impl FakeNode {
    fn new(holds_address: bool) -> Self {
        // Use tmpfs, because each run syncs files a few dozen times.
        let root = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let store = Store::at(root.path().join("apply"));
        let node = Self {
            root,
            store,
            ran: vec!["old".into()],
            holds_address,
            reviewed: Change::default(),
        };
        fs::write(node.path(), "old").unwrap();
        node
    }

    fn path(&self) -> PathBuf {
        self.root.path().join("haproxy.cfg")
    }

    fn running(&self) -> &str {
        self.ran.last().unwrap()
    }

    fn loaded(&self) -> Loaded {
        Loaded { files: [(self.path(), Some(content(self.running())))].into(), ..Loaded::default() }
    }

    fn reload(&mut self) {
        self.ran.push(fs::read_to_string(self.path()).unwrap());
    }

    fn review(&mut self, text: &str) {
        let staged = [(self.path(), NewFile { content: content(text), mode: 0o644 })].into();
        let (mut change, unfinished) = (Change::default(), self.store.unfinished().unwrap());
        change
            .add((Kind::Proxy, &self.loaded()), [self.path()].into(), &staged, &unfinished)
            .unwrap();
        self.reviewed = change;
    }

    fn health(&self, is_bad: bool) -> Health {
        let server = Subject { failure: is_bad.then(|| "is DOWN".into()), ..Subject::default() };
        Health {
            subjects: [("server".into(), server)].into(),
            holds: BTreeSet::from_iter(self.holds_address.then(|| "198.51.100.1".into())),
            is_backup: !self.holds_address,
            ..Health::default()
        }
    }

    /// `dies_before_reload`: the node's process dies between writing and reloading.
    fn handle(&mut self, request: Request, dies_before_reload: bool) -> Reply {
        let health = self.health(self.running() == BAD);
        let (number, side) = match request {
            Request::Prepare { header } => {
                let earlier = self.store.unfinished_baseline()?;
                let (is_continuation, baseline) = (earlier.is_some(), earlier.unwrap_or(health));
                self.store.create(&header, &self.reviewed, &baseline)?;
                return Ok(Response::Prepared { baseline, is_continuation });
            }
            Request::Discard { number } => {
                return self.store.discard(number).map(|()| Response::Done);
            }
            Request::Mark { number, state } => {
                return self.store.mark(number, state).map(|()| Response::Done);
            }
            Request::Observe => return Ok(Response::Health(health)),
            Request::Probe => return Ok(Response::Health(self.health(false))),
            Request::Activate { number } => (number, Side::New),
            Request::Restore { number, .. } => (number, Side::Old),
            other => panic!("{other:?}"),
        };
        let change = self.store.change(number)?;
        change.install(side, |_, _| Err("an unknown content".into()))?;
        if !dies_before_reload && change.missing_in((Kind::Proxy, &self.loaded()), side).is_some() {
            self.reload();
        }
        Ok(Response::Switched(Switched::default()))
    }
}

fn content(text: &str) -> Content {
    text.as_bytes().to_vec().into()
}

/// A fault that is injected at a request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The coordinator dies before it.
    Kill,
    /// All machines lose power during it, and start with the files on disk.
    Reboot,
    /// The connection to its node is lost.
    Disconnect,
}

struct Group {
    nodes: Vec<FakeNode>,
    /// The fault, and the number of requests before it.
    fault: Option<(Fault, usize)>,
    /// The requests that write files, in order.
    switches: Vec<Node>,
    runs: usize,
}

impl Group {
    fn new() -> Self {
        let nodes = (0..3).map(|it| FakeNode::new(it == MASTER)).collect();
        Self { nodes, fault: None, switches: Vec::new(), runs: 0 }
    }

    fn histories(&self) -> Vec<Vec<Version>> {
        self.nodes.iter().map(|it| it.store.history().unwrap()).collect()
    }

    fn names() -> Vec<String> {
        ["lb1", "lb2", "lb3"].map(String::from).into()
    }

    fn apply(&mut self, text: &str) -> Option<Outcome> {
        self.apply_with(text, Policy::default())
    }

    fn apply_with(&mut self, text: &str, policy: Policy) -> Option<Outcome> {
        for (node, request) in completions(&self.histories()) {
            self.nodes[node].handle(request, false).unwrap();
        }
        self.nodes.iter_mut().for_each(|it| it.review(text));
        if !has_unfinished_version(self) && self.nodes.iter().all(|it| it.reviewed.0.is_empty()) {
            return Some(Outcome::Complete);
        }
        self.runs += 1;
        let header = Header {
            number: next_number(&self.histories()),
            id: self.runs.to_string(),
            ..Header::default()
        };
        self.drive(Rollout::apply(Self::names(), vec![header; 3], policy))
    }

    fn rollback(&mut self) -> Option<Outcome> {
        let histories = self.histories();
        let numbers = to_undo(&histories).into_iter().map(|(node, it)| (node, it.number)).collect();
        self.drive(Rollout::rollback(Self::names(), numbers))
    }

    /// `None`: the coordinator has died.
    fn drive(&mut self, (mut rollout, mut step): (Rollout, Step)) -> Option<Outcome> {
        let (mut now, mut lost) = (Duration::ZERO, None);
        for _ in 0..1000 {
            let (after, requests) = match step {
                Step::Send { after, requests } => (after, requests),
                Step::Done(outcome) => return Some(outcome),
            };
            now += after;
            let mut replies = Vec::new();
            for (node, request) in requests {
                match self.fault.take_if(|(_, before)| *before == 0) {
                    Some((Fault::Kill, _)) => return None,
                    Some((Fault::Reboot, _)) => {
                        self.nodes[node].handle(request, true).unwrap();
                        self.nodes.iter_mut().for_each(FakeNode::reload);
                        return None;
                    }
                    Some((Fault::Disconnect, _)) => {
                        self.nodes[node].handle(request.clone(), true).unwrap();
                        lost = Some(node);
                    }
                    None => self.fault.iter_mut().for_each(|(_, before)| *before -= 1),
                }
                if matches!(request, Request::Activate { .. } | Request::Restore { .. }) {
                    self.switches.push(node);
                }
                let reply = match lost == Some(node) {
                    true => Err("lost".to_owned()),
                    false => self.nodes[node].handle(request, false),
                };
                replies.push((node, reply));
            }
            step = rollout.handle(replies, now);
        }
        panic!("the rollout does not end");
    }

    #[track_caller]
    fn assert_runs(&self, text: &str, case: &str) {
        for node in &self.nodes {
            let on_disk = change::read(&node.path()).unwrap();
            assert_eq!((node.running(), on_disk), (text, Some(content(text))), "{case}");
            assert!(node.store.unfinished().unwrap().is_empty(), "{case}");
        }
    }
}

/// Calls `check` with a group whose `run` was interrupted, for each fault at each request. The group runs "old" and,
/// before that, ran "older".
fn interrupt_at_each_request(
    run: impl Fn(&mut Group) -> Option<Outcome>,
    check: impl Fn(&mut Group, &str),
) {
    for fault in [Fault::Kill, Fault::Reboot, Fault::Disconnect] {
        let interrupted = (0..200).take_while(|before| {
            let mut group = Group::new();
            for text in ["older", "old"] {
                assert_eq!(group.apply(text), Some(Outcome::Complete));
            }
            group.fault = Some((fault, *before));
            run(&mut group);
            let has_happened = group.fault.take().is_none();
            if has_happened {
                check(&mut group, &format!("{fault:?} at request {before}"));
            }
            has_happened
        });
        assert!((10..200).contains(&interrupted.count()));
    }
}

fn has_unfinished_version(group: &Group) -> bool {
    group.histories().iter().any(|it| newest(it, State::Unfinished).is_some())
}

#[test]
fn backups_go_first_in_both_directions() {
    let mut group = Group::new();
    assert_eq!(group.apply("new"), Some(Outcome::Complete));
    group.assert_runs("new", "");
    assert_eq!(group.rollback(), Some(Outcome::Complete));
    group.assert_runs("old", "");
    assert_eq!(group.switches, [1, 2, MASTER, 1, 2, MASTER]);
    assert!(to_undo(&group.histories()).is_empty());
}

#[test]
fn a_bad_file_never_reaches_the_master() {
    let mut group = Group::new();
    fs::write(group.nodes[MASTER].path(), BAD).unwrap();
    assert_eq!(group.apply(BAD), Some(Outcome::RolledBack("lb2: server is DOWN".into())));
    group.assert_runs("old", "");
    assert_eq!(group.nodes.iter().map(|it| it.ran.len()).collect::<Vec<_>>(), [1, 3, 1]);
}

#[test]
fn force_keeps_a_bad_file() {
    let mut group = Group::new();
    let policy = Policy { force: true, ..Policy::default() };
    assert_eq!(group.apply_with(BAD, policy), Some(Outcome::Complete));
    group.assert_runs(BAD, "");
}

#[test]
fn an_interrupted_apply_can_be_finished_and_then_undone() {
    interrupt_at_each_request(
        |group| group.apply("new"),
        |group, case| {
            assert_eq!(group.apply("new"), Some(Outcome::Complete), "{case}");
            group.assert_runs("new", case);
            assert_eq!(group.rollback(), Some(Outcome::Complete), "{case}");
            group.assert_runs("old", case);
        },
    );
}

#[test]
fn an_interrupted_apply_can_be_undone() {
    interrupt_at_each_request(
        |group| group.apply("new"),
        |group, case| {
            if has_unfinished_version(group) || group.nodes[MASTER].running() == "new" {
                assert_eq!(group.rollback(), Some(Outcome::Complete), "{case}");
            }
            group.assert_runs("old", case);
            assert_eq!(group.rollback(), Some(Outcome::Complete), "{case}");
            group.assert_runs("older", case);
        },
    );
}

#[test]
fn a_bad_file_is_still_rolled_back_after_an_interruption() {
    interrupt_at_each_request(
        |group| group.apply(BAD),
        |group, case| {
            assert!(matches!(group.apply(BAD), Some(Outcome::RolledBack(_))), "{case}");
            group.assert_runs("old", case);
            assert!(group.nodes[MASTER].ran.iter().all(|it| it != BAD), "{case}");
        },
    );
}

#[test]
fn an_interrupted_rollback_goes_back_only_one_version() {
    interrupt_at_each_request(Group::rollback, |group, case| {
        if has_unfinished_version(group) || group.nodes[MASTER].running() == "old" {
            assert_eq!(group.rollback(), Some(Outcome::Complete), "{case}");
        }
        group.assert_runs("older", case);
    });
}

#[test]
fn the_order_follows_a_failover_and_two_masters_are_worse() {
    let observed = |holders: &[Node]| {
        let health = |node| FakeNode::new(holders.contains(&node)).health(false);
        (0..3).map(|node| (node, Ok(Response::Health(health(node))))).collect::<Vec<_>>()
    };
    let (mut rollout, _) =
        Rollout::apply(Group::names(), vec![Header::default(); 3], Policy::default());
    let mut at = |second, replies| match rollout.handle(replies, Duration::from_secs(second)) {
        Step::Send { mut requests, .. } => requests.remove(0),
        Step::Done(outcome) => panic!("{outcome:?}"),
    };
    let activate = Request::Activate { number: 0 };
    at(0, observed(&[0]));
    assert_eq!(at(1, observed(&[0])), (1, activate.clone()));
    at(1, Vec::new());
    assert_eq!(at(3, observed(&[2])), (0, activate));
    at(3, Vec::new());
    assert_eq!(at(5, observed(&[0, 2])), (0, Request::Observe));
    assert_eq!(at(7, observed(&[0, 2])), (0, Request::Restore { number: 0, is_automatic: true }));
    assert_eq!(rollout.failure.as_deref(), Some("lb1 and lb3 are MASTER of 198.51.100.1"));
}
