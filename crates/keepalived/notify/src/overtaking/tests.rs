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
        change: StateChange::Vrrp(kind),
        priority: 100,
        scripts: programs.iter().map(script).collect(),
        fifo: true,
    }
}

#[derive(Default)]
struct Fixture {
    overtaking: Overtaking,
    running: Vec<ScriptRun>,
}

impl Fixture {
    fn enter(&mut self, name: &str, kind: NotifyKind, programs: &[&str]) {
        self.running.extend(self.overtaking.notified(&notification(name, kind, programs)));
    }

    /// Ends the oldest run of a program, and returns the programs that are repeated.
    fn end(&mut self, program: &str) -> Vec<String> {
        let index = self.running.iter().position(|it| it.command == ScriptCommand::new(program));
        let ended = self.running.remove(index.expect("the program is running"));
        let before = self.running.len();
        self.running.extend(self.overtaking.ended(ended.id).into_iter().map(|(_, run)| run));
        self.running[before..].iter().map(|it| it.command.program.display().to_string()).collect()
    }

    /// The BACKUP script of `A` is still running, and its MASTER script has ended.
    fn overtaken() -> Self {
        let mut fixture = Self::default();
        fixture.enter("A", Backup, &["backup"]);
        fixture.enter("A", Master, &["master"]);
        assert_eq!(fixture.end("master"), NOTHING);
        fixture
    }

    fn is_empty(&self) -> bool {
        self.overtaking.subjects.is_empty() && self.overtaking.owners.is_empty()
    }
}

#[test]
fn scripts_that_end_in_order_run_once() {
    let mut fixture = Fixture::default();
    fixture.enter("A", Backup, &["backup"]);
    fixture.enter("A", Master, &["master"]);
    assert_eq!(fixture.end("backup"), NOTHING);
    assert_eq!(fixture.end("master"), NOTHING);
    assert!(fixture.is_empty());
}

#[test]
fn an_outlasted_script_runs_once_more() {
    let mut fixture = Fixture::overtaken();
    assert_eq!(fixture.end("backup"), ["master"]);
    assert_eq!(fixture.end("master"), NOTHING);
    assert!(fixture.is_empty());
}

#[test]
fn a_script_that_still_runs_is_not_started_twice() {
    let mut fixture = Fixture::default();
    fixture.enter("A", Backup, &["backup"]);
    fixture.enter("A", Master, &["service", "master"]);
    assert_eq!(fixture.end("master"), NOTHING);
    assert_eq!(fixture.end("backup"), ["master"]);
}

#[test]
fn a_state_without_scripts_repeats_nothing() {
    let mut fixture = Fixture::overtaken();
    fixture.enter("A", Fault, &[]);
    assert_eq!(fixture.end("backup"), NOTHING);
    assert!(fixture.is_empty());
}

#[test]
fn other_subjects_and_events_change_nothing() {
    let mut fixture = Fixture::overtaken();
    fixture.enter("B", Fault, &["fault"]);
    fixture.enter("A", MasterRxLowerPri, &["lower"]);
    fixture.enter("A", Master, &[]);
    assert_eq!(fixture.end("fault"), NOTHING);
    assert_eq!(fixture.end("lower"), NOTHING);
    assert_eq!(fixture.end("backup"), ["master"]);
}

#[test]
fn a_script_that_hangs_does_not_prevent_a_repeat() {
    let mut fixture = Fixture::default();
    fixture.enter("A", Fault, &["hangs"]);
    fixture.enter("A", Master, &["master"]);
    fixture.enter("A", Backup, &["backup"]);
    fixture.enter("A", Master, &["master"]);
    let latest = fixture.running.pop().unwrap();
    assert!(fixture.overtaking.ended(latest.id).is_empty());
    assert_eq!(fixture.end("backup"), ["master"]);
}

#[test]
fn repeats_stop_when_the_flapping_stops() {
    let mut fixture = Fixture::default();
    for _ in 0..10 {
        fixture.enter("A", Backup, &["backup"]);
        fixture.enter("A", Master, &["master"]);
    }
    for _ in 0..10 {
        assert_eq!(fixture.end("master"), NOTHING);
    }
    assert_eq!(fixture.end("backup"), ["master"]);
    for _ in 0..9 {
        assert_eq!(fixture.end("backup"), NOTHING);
    }
    assert_eq!(fixture.end("master"), NOTHING);
    assert!(fixture.is_empty());
}

#[test]
fn a_script_that_never_ran_causes_no_repeat() {
    let mut fixture = Fixture::overtaken();
    fixture.overtaking.cancelled(fixture.running[0].id);
    assert!(fixture.is_empty());
}

#[test]
fn a_repeat_follows_the_name_and_scripts_of_a_reload() {
    for (has_failed, expected) in [(false, "new"), (true, "fault")] {
        let mut fixture = Fixture::overtaken();
        let before = Subject::Instance("A".to_owned());
        fixture.overtaking.redefine(vec![(before, notification("B", Master, &["new"]))]);
        if has_failed {
            fixture.enter("B", Fault, &["fault"]);
            assert_eq!(fixture.end("fault"), NOTHING);
        }
        assert_eq!(fixture.end("backup"), [expected]);
        assert_eq!(fixture.end(expected), NOTHING);
        assert!(fixture.is_empty());
    }
}
