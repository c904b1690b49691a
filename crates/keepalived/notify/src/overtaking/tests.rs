//! Each test reports notifications and ends of scripts in a chosen order.

use super::*;
use crate::event::NotifyKind::{self, Backup, Fault, Master, MasterRxLowerPri};
use crate::event::{NotifyScript, StateChange};

const NOTHING: [&str; 0] = [];

fn notification(name: &str, kind: NotifyKind, programs: &[&str]) -> Notification {
    let script =
        |it: &&str| NotifyScript { command: ScriptCommand::new(it), with_arguments: false };
    Notification {
        subject: Subject::Instance(name.to_owned()),
        happening: StateChange::Vrrp(kind),
        priority: 100,
        scripts: programs.iter().map(script).collect(),
        fifo: true,
    }
}

#[derive(Default)]
struct Bench {
    overtaking: Overtaking,
    running: Vec<ScriptRun>,
}

impl Bench {
    fn enter(&mut self, name: &str, kind: NotifyKind, programs: &[&str]) {
        self.running.extend(self.overtaking.notified(&notification(name, kind, programs)));
    }

    /// Ends the oldest run of a program, and returns the programs that are repeated.
    fn end(&mut self, program: &str) -> Vec<String> {
        let index = self.running.iter().position(|it| it.command == ScriptCommand::new(program));
        let ended = self.running.remove(index.expect("it runs"));
        let before = self.running.len();
        self.running.extend(self.overtaking.ended(ended.id).into_iter().map(|(_, run)| run));
        self.running[before..].iter().map(|it| it.command.program.display().to_string()).collect()
    }

    /// The BACKUP script of `A` is still running, and its MASTER script has ended.
    fn overtaken() -> Self {
        let mut bench = Self::default();
        bench.enter("A", Backup, &["backup"]);
        bench.enter("A", Master, &["master"]);
        assert_eq!(bench.end("master"), NOTHING);
        bench
    }

    fn is_empty(&self) -> bool {
        self.overtaking.subjects.is_empty() && self.overtaking.owners.is_empty()
    }
}

#[test]
fn scripts_that_end_in_order_run_once() {
    let mut bench = Bench::default();
    bench.enter("A", Backup, &["backup"]);
    bench.enter("A", Master, &["master"]);
    assert_eq!(bench.end("backup"), NOTHING);
    assert_eq!(bench.end("master"), NOTHING);
    assert!(bench.is_empty());
}

#[test]
fn an_outlasted_script_runs_once_more() {
    let mut bench = Bench::overtaken();
    assert_eq!(bench.end("backup"), ["master"]);
    assert_eq!(bench.end("master"), NOTHING);
    assert!(bench.is_empty());
}

#[test]
fn a_script_that_still_runs_is_not_started_twice() {
    let mut bench = Bench::default();
    bench.enter("A", Backup, &["backup"]);
    bench.enter("A", Master, &["service", "master"]);
    assert_eq!(bench.end("master"), NOTHING);
    assert_eq!(bench.end("backup"), ["master"]);
}

#[test]
fn a_state_without_scripts_repeats_nothing() {
    let mut bench = Bench::overtaken();
    bench.enter("A", Fault, &[]);
    assert_eq!(bench.end("backup"), NOTHING);
    assert!(bench.is_empty());
}

#[test]
fn other_subjects_and_events_change_nothing() {
    let mut bench = Bench::overtaken();
    bench.enter("B", Fault, &["fault"]);
    bench.enter("A", MasterRxLowerPri, &["lower"]);
    bench.enter("A", Master, &[]);
    assert_eq!(bench.end("fault"), NOTHING);
    assert_eq!(bench.end("lower"), NOTHING);
    assert_eq!(bench.end("backup"), ["master"]);
}

#[test]
fn a_script_that_hangs_does_not_prevent_a_repeat() {
    let mut bench = Bench::default();
    bench.enter("A", Fault, &["hangs"]);
    bench.enter("A", Master, &["master"]);
    bench.enter("A", Backup, &["backup"]);
    bench.enter("A", Master, &["master"]);
    let latest = bench.running.pop().unwrap();
    assert!(bench.overtaking.ended(latest.id).is_empty());
    assert_eq!(bench.end("backup"), ["master"]);
}

#[test]
fn repeats_end_with_the_flapping() {
    let mut bench = Bench::default();
    for _ in 0..10 {
        bench.enter("A", Backup, &["backup"]);
        bench.enter("A", Master, &["master"]);
    }
    for _ in 0..10 {
        assert_eq!(bench.end("master"), NOTHING);
    }
    assert_eq!(bench.end("backup"), ["master"]);
    for _ in 0..9 {
        assert_eq!(bench.end("backup"), NOTHING);
    }
    assert_eq!(bench.end("master"), NOTHING);
    assert!(bench.is_empty());
}

#[test]
fn a_script_that_never_ran_causes_no_repeat() {
    let mut bench = Bench::overtaken();
    bench.overtaking.cancelled(bench.running[0].id);
    assert!(bench.is_empty());
}

#[test]
fn a_repeat_follows_the_name_and_scripts_of_a_reload() {
    for (has_failed, expected) in [(false, "new"), (true, "fault")] {
        let mut bench = Bench::overtaken();
        let before = Subject::Instance("A".to_owned());
        bench.overtaking.redefine(vec![(before, notification("B", Master, &["new"]))]);
        if has_failed {
            bench.enter("B", Fault, &["fault"]);
            assert_eq!(bench.end("fault"), NOTHING);
        }
        assert_eq!(bench.end("backup"), [expected]);
        assert_eq!(bench.end(expected), NOTHING);
        assert!(bench.is_empty());
    }
}
