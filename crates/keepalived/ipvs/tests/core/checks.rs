//! The state and the weight of a real server with one or several checks. The sequences named "as 2.2.7" were observed
//! with Keepalived 2.2.7 on a kernel with IPVS.

use standfast_ipvs::core::{CheckResult, Input, Weight};

use crate::harness::{Harness, rs, rs_with, vs, vs_on};
use crate::{A, B, two};

/// Keepalived 2.2.7 reports it once for each check.
#[test]
fn server_that_starts_down_is_reported_once() {
    let text = vs(&format!("alpha\n{}", rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }")));
    let mut harness = Harness::new(&text);
    harness.down(A, 0);
    assert_eq!(harness.take_log().len(), 3);
    harness.down(A, 1);
    assert!(harness.take_log().is_empty());
    harness.up(A, 0);
    assert!(harness.take_log().is_empty(), "one check is still down");
    harness.up(A, 1);
    assert_eq!(
        harness.take_log()[0],
        "Adding service [203.0.113.11]:tcp:80 to VS [198.51.100.1]:tcp:80"
    );
}

#[test]
fn a_server_is_up_only_when_all_its_checks_are() {
    let text = vs(&rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }"));
    let mut harness = Harness::new(&text);
    harness.take_log();
    harness.down(A, 0);
    assert_eq!(harness.take_log().len(), 6);
    harness.down(A, 1);
    harness.up(A, 0);
    assert!(harness.take_log().is_empty());
    assert!(harness.servers().is_empty());
    harness.up(A, 1);
    assert_eq!(harness.servers(), [format!("{A} 1")]);
}

#[test]
fn weight_changes_by_checks_affect_the_quorum_as_2_2_7() {
    let misc = "MISC_CHECK {\n misc_path \"check\"\n misc_dynamic\n }";
    let text = vs(&format!(
        "quorum 10\nsorry_server 203.0.113.99 80\n{}{}",
        rs_with(11, "weight 10", misc),
        rs_with(12, "weight 10", misc)
    ));
    let mut harness = Harness::new(&text);
    harness.take_log();
    harness.report_weight(A, 0, Some(Weight::Set(20)));
    assert_eq!(
        harness.take_log(),
        ["Changing weight from 10 to 20 for active service [203.0.113.11]:tcp:80 of VS \
          [198.51.100.1]:tcp:80"]
    );
    assert_eq!(harness.servers(), [format!("{A} 20"), format!("{B} 10")]);
    harness.report_weight(A, 0, Some(Weight::Set(0)));
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 10")]);
    harness.take_log();
    harness.report_weight(B, 0, Some(Weight::Set(5)));
    assert_eq!(harness.take_log()[1], "Lost quorum 10-0=10 > 5 for VS [198.51.100.1]:tcp:80");
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
    harness.report_weight(B, 0, None);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 10")]);
}

/// Keepalived #2720: the weight that a killed check had added was kept, and accumulated.
#[test]
fn failures_of_a_check_leave_no_weight_behind() {
    let misc = "MISC_CHECK {\n misc_path \"check\"\n misc_dynamic\n }";
    let mut harness = Harness::new(&vs(&rs_with(11, "weight 10", misc)));
    for _ in 0..5 {
        harness.report_weight(A, 0, Some(Weight::Set(30)));
        harness.down(A, 0);
    }
    harness.up(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 10")]);
}

#[test]
fn contributions_of_several_checks_add_up_within_bounds() {
    let mut harness =
        Harness::new(&vs(&rs_with(11, "weight 10", "TCP_CHECK {\n }\n PING_CHECK {\n }")));
    harness.report_weight(A, 0, Some(Weight::Add(-400)));
    assert_eq!(harness.servers(), [format!("{A} 0")]);
    harness.report_weight(A, 1, Some(Weight::Add(395)));
    assert_eq!(harness.servers(), [format!("{A} 5")]);
    harness.report_weight(A, 1, Some(Weight::Add(i64::MAX)));
    harness.report_weight(A, 0, Some(Weight::Add(i64::MAX)));
    assert_eq!(harness.servers(), [format!("{A} 2147483647")]);
}

#[test]
fn ha_suspend_suspends_checks_until_the_address_is_local_as_2_2_7() {
    let mut harness = Harness::new(&two("ha_suspend"));
    assert_eq!(harness.servers().len(), 2, "servers stay in the table while suspended");
    assert_eq!(harness.suspended.len(), 2);
    harness.take_log();
    let ip = "198.51.100.1".parse().unwrap();
    harness.input(Input::Address { ip, present: true });
    assert!(harness.suspended.is_empty());
    assert_eq!(harness.take_log(), ["Activating healthcheckers for VS [198.51.100.1]:tcp:80"]);
    harness.input(Input::Address { ip, present: true });
    assert!(harness.take_log().is_empty());
    harness.input(Input::Address { ip: "198.51.100.9".parse().unwrap(), present: true });
    harness.input(Input::Address { ip, present: false });
    assert_eq!(harness.suspended.len(), 2);
    assert_eq!(harness.servers().len(), 2);
}

#[test]
fn ha_suspend_is_ignored_for_marks_as_2_2_7() {
    let group = "virtual_server_group G {\n 198.51.100.1 80\n fwmark 7\n}\n";
    let text =
        |what: &str| format!("{group}{}", vs_on(what, &format!("ha_suspend\n{}", rs(11, ""))));
    for what in ["group G", "fwmark 9"] {
        let harness = Harness::new(&text(what));
        assert!(harness.suspended.is_empty(), "{what}");
        assert_eq!(harness.scripts.clone().plan(&text(what)).notes.len(), 1);
    }
}

#[test]
fn a_check_that_cannot_run_fails_unless_that_empties_the_pool() {
    for more in ["", "alpha", "sorry_server 203.0.113.99 80"] {
        let mut harness = Harness::new(&two(more));
        harness.unable(A, 0);
        assert!(harness.servers().contains(&format!("{A} 1")), "no other server has passed yet");
        harness.take_log();
        harness.up(B, 0);
        assert_eq!(harness.servers(), [format!("{B} 1")], "{more}");
        assert!(harness.take_log().contains(&"run down 11".to_owned()));
        harness.down(B, 0);
        assert_eq!(harness.servers(), [format!("{A} 1")], "{more}");
        assert!(!harness.take_log().contains(&"run quorum_down".to_owned()));
        let mut harness = Harness::resumed(&two(more), &harness.core.save(), harness.now);
        harness.up(B, 0);
        assert_eq!(harness.servers(), [format!("{B} 1")], "{more}");
        harness.up(A, 0);
        assert_eq!(harness.servers().len(), 2);
    }
}

#[test]
fn check_that_cannot_run_does_not_lose_the_quorum() {
    let mut harness = Harness::new(&two("quorum 2\nsorry_server 203.0.113.99 80"));
    harness.up(B, 0);
    harness.unable(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn a_script_that_vanishes_for_all_servers_changes_nothing() {
    const DEAD: &str = "203.0.113.13:80";
    let mut harness = Harness::new(&vs(&[11, 12, 13].map(|n| rs(n, "")).concat()));
    harness.up(A, 0);
    harness.up(B, 0);
    harness.down(DEAD, 0);
    harness.take_log();
    for server in [A, B, DEAD] {
        harness
            .input(Input::Check { id: harness.checks_of(server)[0], result: CheckResult::Skipped });
    }
    for server in [A, B, DEAD] {
        harness.unable(server, 0);
        assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
    }
    assert!(!harness.take_log().iter().any(|line| line.starts_with("run ")));
}

#[test]
fn a_server_that_fails_another_check_is_never_kept() {
    let mut harness = Harness::new(&vs(&rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }")));
    harness.down(A, 1);
    harness.unable(A, 0);
    assert!(harness.servers().is_empty());
    harness.up(A, 1);
    assert_eq!(harness.servers(), [format!("{A} 1")]);
}

#[test]
fn unable_check_fails_beside_a_bad_response_but_the_table_is_not_emptied() {
    for (more, left) in [("", A), ("sorry_server 203.0.113.99 80", "203.0.113.99:80")] {
        let mut harness = Harness::new(&two(more));
        let result = CheckResult::Down { failure: "HTTP 503".into(), has_response: true };
        harness.input(Input::Check { id: harness.checks_of(B)[0], result });
        harness.unable(A, 0);
        assert!(harness.take_log().contains(&"run down 11".to_owned()));
        assert_eq!(harness.servers(), [format!("{left} 1")]);
        harness.up(B, 0);
        assert_eq!(harness.servers(), [format!("{B} 1")]);
    }
}
