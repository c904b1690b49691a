//! The order of records, local records, and the limits.

use control::overrides::{Action, Override};
use standfast_overrides::Set;
use standfast_overrides::set::{Full, INERT, LIMIT, describe};

use crate::support::{DRAIN, at, record};

const WEIGHT: Action = Action::Weight { weight: Some(5) };

fn issue(set: &mut Set, writer: &str, record: Override) {
    set.issue(writer, &[record], at(0)).unwrap();
}

fn local(action: Action, target: &str) -> Override {
    Override { local: true, ..record(action, target) }
}

fn listed(set: &Set, seconds: u64) -> Vec<String> {
    set.list(at(seconds)).iter().map(describe).collect()
}

#[test]
fn the_latest_record_of_each_property_wins() {
    let mut set = Set::default();
    for action in [Action::Disable, WEIGHT, DRAIN] {
        issue(&mut set, "a", record(action, "app/1"));
    }
    assert_eq!(listed(&set, 0), ["weight 5 for app/1", "drain app/1"]);
    issue(&mut set, "a", record(Action::Enable, "app/1"));
    assert_eq!((set.list(at(0)), set.commands(at(0))), (vec![], Set::default().commands(at(0))));
}

#[test]
fn an_undo_stays_while_it_may_cover_an_address() {
    let mut set = Set::default();
    issue(&mut set, "a", record(DRAIN, "198.51.100.1:80"));
    issue(&mut set, "a", record(Action::Enable, "app/1"));
    for n in 0..2 * INERT {
        issue(&mut set, "a", record(Action::Enable, &format!("203.0.113.{n}")));
    }
    assert_eq!(listed(&set, 0), ["drain 198.51.100.1:80", "enable app/1"]);
    issue(&mut set, "a", record(Action::Enable, "198.51.100.1"));
    assert_eq!((set.list(at(0)).len(), set.records().count()), (0, INERT));
}

#[test]
fn returning_node_does_not_restore_a_record_after_its_undo_was_dropped() {
    let mut here = Set::default();
    issue(&mut here, "a", record(DRAIN, "app/1"));
    let mut away = here.clone();
    for n in 1..=INERT + 1 {
        issue(&mut here, "a", record(Action::Enable, &format!("app/{n}")));
    }
    assert!(here.records().all(|it| it.target.to_string() != "app/1"));
    assert_eq!(here.merge(&away.share(at(0)), at(0)), []);
    away.merge(&here.share(at(0)), at(0));
    assert_eq!((here.list(at(0)), away.list(at(0))), (vec![], vec![]));
}

#[test]
fn durations_survive_a_clock_that_is_off_by_an_hour() {
    let (mut here, mut there) = (Set::default(), Set::default());
    let drain = record(Action::Drain { deadline: Some(at(30)) }, "app/1");
    issue(&mut here, "a", Override { until: Some(at(60)), ..drain });
    let received = there.merge(&here.share(at(10)), at(3610)).remove(0);
    assert_eq!(received.action, Action::Drain { deadline: Some(at(3630)) });
    assert_eq!((received.at, received.until), (at(3600), Some(at(3660))));
    assert_eq!(here.commands(at(59)), there.commands(at(3659)));
    assert_eq!((listed(&there, 3659).len(), listed(&there, 3660).len()), (1, 0));
}

#[test]
fn local_record_hides_shared_ones_until_a_later_one_arrives() {
    let (mut here, mut there) = (Set::default(), Set::default());
    issue(&mut here, "a", record(Action::Disable, "app/1"));
    issue(&mut here, "a", record(WEIGHT, "app/2"));
    let commands = here.commands(at(0));
    issue(&mut here, "a", Override { until: Some(at(60)), ..local(DRAIN, "app/1") });
    issue(&mut here, "a", local(DRAIN, "app/3"));
    assert_eq!(
        listed(&here, 0),
        ["disable app/1", "weight 5 for app/2", "drain app/1", "drain app/3"]
    );
    assert_eq!(listed(&here, 60), ["disable app/1", "weight 5 for app/2", "drain app/3"]);
    assert_ne!(here.commands(at(60)), commands);
    // Its counter is lower than any here, but it arrives later.
    issue(&mut there, "b", record(Action::Enable, "app/3"));
    here.merge(&there.share(at(0)), at(0));
    there.merge(&here.share(at(0)), at(0));
    assert_eq!((here.commands(at(60)), there.commands(at(0))), (commands.clone(), commands));
    issue(&mut here, "a", local(Action::Enable, "app/1"));
    assert_eq!(listed(&here, 0), ["weight 5 for app/2"]);
}

#[test]
fn concurrent_command_that_loses_is_reported_as_superseded() {
    let (mut here, mut there) = (Set::default(), Set::default());
    let (drain, disable) = (record(DRAIN, "app/1"), record(Action::Disable, "app/1"));
    let ours = here.issue("a", std::slice::from_ref(&drain), at(0)).unwrap().unwrap();
    let theirs = there.issue("b", std::slice::from_ref(&disable), at(0)).unwrap().unwrap();
    there.merge(&here.share(at(0)), at(0));
    here.merge(&there.share(at(0)), at(0));
    assert_eq!(here.superseding(&ours, &drain), Some(&disable));
    assert_eq!(there.superseding(&theirs, &disable), None);
}

#[test]
fn beyond_the_limit_only_replacing_and_undoing_is_accepted() {
    let mut set = Set::default();
    let all: Vec<_> = (0..LIMIT).map(|n| record(DRAIN, &format!("app/{n}"))).collect();
    set.issue("a", &all, at(0)).unwrap();
    let before = set.clone();
    assert_eq!(set.issue("a", &[record(DRAIN, "app/more")], at(0)), Err(Full));
    assert_eq!(set, before);
    issue(&mut set, "a", record(Action::Disable, "app/1"));
    issue(&mut set, "a", record(Action::Enable, "198.51.100.1"));
    assert_eq!(set.list(at(0)).len(), LIMIT + 1);
}

#[test]
fn across_a_partition_the_later_command_wins() {
    let (mut here, mut there) = (Set::default(), Set::default());
    here.issue("a", &[record(DRAIN, "app/1")], at(10)).unwrap();
    here.issue("a", &[record(Action::Enable, "app/1")], at(20)).unwrap();
    there.issue("b", &[record(DRAIN, "app/1")], at(30)).unwrap();
    here.merge(&there.share(at(40)), at(40));
    there.merge(&here.share(at(40)), at(40));
    assert_eq!([listed(&here, 40), listed(&there, 40)], [["drain app/1"], ["drain app/1"]]);
}

#[test]
fn node_with_a_slow_clock_replaces_records_that_it_has_seen() {
    let (mut here, mut there) = (Set::default(), Set::default());
    here.issue("a", &[record(DRAIN, "app/1")], at(3610)).unwrap();
    there.merge(&here.share(at(3610)), at(10));
    there.issue("b", &[record(Action::Disable, "app/1")], at(20)).unwrap();
    here.merge(&there.share(at(20)), at(3620));
    assert_eq!(listed(&here, 3620), ["disable app/1"]);
}
