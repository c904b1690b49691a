//! The state and the weight of a real server with one or several checks. The sequences named "as 2.2.7"
//! were seen with Keepalived 2.2.7 on a kernel with IPVS.

use standfast_balancer::core::{CheckResult, Input, Weight};

use crate::world::{World, rs, rs_with, vs, vs_on};
use crate::{A, B, two};

/// Keepalived 2.2.7 tells it once for each check.
#[test]
fn a_server_that_starts_down_is_told_of_once() {
    let text = vs(&format!("alpha\n{}", rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }")));
    let mut world = World::new(&text);
    world.down(A, 0);
    assert_eq!(world.told().len(), 3);
    world.down(A, 1);
    assert!(world.told().is_empty());
    world.up(A, 0);
    assert!(world.told().is_empty(), "one check is still down");
    world.up(A, 1);
    assert_eq!(world.told()[0], "Adding service [203.0.113.11]:tcp:80 to VS [198.51.100.1]:tcp:80");
}

#[test]
fn a_server_is_up_only_when_all_its_checks_are() {
    let text = vs(&rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }"));
    let mut world = World::new(&text);
    world.told();
    world.down(A, 0);
    assert_eq!(world.told().len(), 6);
    world.down(A, 1);
    world.up(A, 0);
    assert!(world.told().is_empty());
    assert!(world.servers().is_empty());
    world.up(A, 1);
    assert_eq!(world.servers(), [format!("{A} 1")]);
}

#[test]
fn checks_change_weights_and_with_them_the_quorum_as_2_2_7() {
    let misc = "MISC_CHECK {\n misc_path \"check\"\n misc_dynamic\n }";
    let text = vs(&format!(
        "quorum 10\nsorry_server 203.0.113.99 80\n{}{}",
        rs_with(11, "weight 10", misc),
        rs_with(12, "weight 10", misc)
    ));
    let mut world = World::new(&text);
    world.told();
    world.weigh(A, 0, Some(Weight::Set(20)));
    assert_eq!(
        world.told(),
        ["Changing weight from 10 to 20 for active service [203.0.113.11]:tcp:80 of VS \
          [198.51.100.1]:tcp:80"]
    );
    assert_eq!(world.servers(), [format!("{A} 20"), format!("{B} 10")]);
    world.weigh(A, 0, Some(Weight::Set(0)));
    assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 10")]);
    world.told();
    world.weigh(B, 0, Some(Weight::Set(5)));
    assert_eq!(world.told()[1], "Lost quorum 10-0=10 > 5 for VS [198.51.100.1]:tcp:80");
    assert_eq!(world.servers(), ["203.0.113.99:80 1"]);
    world.weigh(B, 0, None);
    assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 10")]);
}

/// Keepalived #2720: what a killed check had added stayed, and grew.
#[test]
fn failures_of_a_check_leave_no_weight_behind() {
    let misc = "MISC_CHECK {\n misc_path \"check\"\n misc_dynamic\n }";
    let mut world = World::new(&vs(&rs_with(11, "weight 10", misc)));
    for _ in 0..5 {
        world.weigh(A, 0, Some(Weight::Set(30)));
        world.down(A, 0);
    }
    world.up(A, 0);
    assert_eq!(world.servers(), [format!("{A} 10")]);
}

#[test]
fn contributions_of_several_checks_add_up_within_bounds() {
    let mut world =
        World::new(&vs(&rs_with(11, "weight 10", "TCP_CHECK {\n }\n PING_CHECK {\n }")));
    world.weigh(A, 0, Some(Weight::Add(-400)));
    assert_eq!(world.servers(), [format!("{A} 0")]);
    world.weigh(A, 1, Some(Weight::Add(395)));
    assert_eq!(world.servers(), [format!("{A} 5")]);
    world.weigh(A, 1, Some(Weight::Add(i64::MAX)));
    world.weigh(A, 0, Some(Weight::Add(i64::MAX)));
    assert_eq!(world.servers(), [format!("{A} 2147483647")]);
}

#[test]
fn ha_suspend_lets_checks_wait_for_the_address_as_2_2_7() {
    let mut world = World::new(&two("ha_suspend"));
    assert_eq!(world.servers().len(), 2, "servers are in the table meanwhile");
    assert_eq!(world.suspended.len(), 2);
    world.told();
    let ip = "198.51.100.1".parse().unwrap();
    world.input(Input::Address { ip, present: true });
    assert!(world.suspended.is_empty());
    assert_eq!(world.told(), ["Activating healthcheckers for VS [198.51.100.1]:tcp:80"]);
    world.input(Input::Address { ip, present: true });
    assert!(world.told().is_empty());
    world.input(Input::Address { ip: "198.51.100.9".parse().unwrap(), present: true });
    world.input(Input::Address { ip, present: false });
    assert_eq!(world.suspended.len(), 2);
    assert_eq!(world.servers().len(), 2);
}

#[test]
fn ha_suspend_means_nothing_with_marks_as_2_2_7() {
    let group = "virtual_server_group G {\n 198.51.100.1 80\n fwmark 7\n}\n";
    let text =
        |what: &str| format!("{group}{}", vs_on(what, &format!("ha_suspend\n{}", rs(11, ""))));
    for what in ["group G", "fwmark 9"] {
        let world = World::new(&text(what));
        assert!(world.suspended.is_empty(), "{what}");
        assert_eq!(world.scripts.clone().plan(&text(what)).notes.len(), 1);
    }
}

#[test]
fn a_check_that_cannot_run_fails_unless_that_empties_the_pool() {
    for more in ["", "alpha", "sorry_server 203.0.113.99 80"] {
        let mut world = World::new(&two(more));
        world.unable(A, 0);
        assert!(world.servers().contains(&format!("{A} 1")), "no other server has passed yet");
        world.told();
        world.up(B, 0);
        assert_eq!(world.servers(), [format!("{B} 1")], "{more}");
        assert!(world.told().contains(&"run down 11".to_owned()));
        world.down(B, 0);
        assert_eq!(world.servers(), [format!("{A} 1")], "{more}");
        assert!(!world.told().contains(&"run quorum_down".to_owned()));
        let mut world = World::resumed(&two(more), &world.core.save(), world.now);
        world.up(B, 0);
        assert_eq!(world.servers(), [format!("{B} 1")], "{more}");
        world.up(A, 0);
        assert_eq!(world.servers().len(), 2);
    }
}

#[test]
fn a_check_that_cannot_run_does_not_cost_the_quorum() {
    let mut world = World::new(&two("quorum 2\nsorry_server 203.0.113.99 80"));
    world.up(B, 0);
    world.unable(A, 0);
    assert_eq!(world.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn a_script_that_vanishes_for_all_servers_changes_nothing() {
    const DEAD: &str = "203.0.113.13:80";
    let mut world = World::new(&vs(&[11, 12, 13].map(|n| rs(n, "")).concat()));
    world.up(A, 0);
    world.up(B, 0);
    world.down(DEAD, 0);
    world.told();
    for server in [A, B, DEAD] {
        world.input(Input::Check { id: world.checks_of(server)[0], result: CheckResult::Skipped });
    }
    for server in [A, B, DEAD] {
        world.unable(server, 0);
        assert_eq!(world.servers(), [format!("{A} 1"), format!("{B} 1")]);
    }
    assert!(!world.told().iter().any(|line| line.starts_with("run ")));
}

#[test]
fn a_server_that_fails_another_check_is_never_kept() {
    let mut world = World::new(&vs(&rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }")));
    world.down(A, 1);
    world.unable(A, 0);
    assert!(world.servers().is_empty());
    world.up(A, 1);
    assert_eq!(world.servers(), [format!("{A} 1")]);
}

#[test]
fn beside_a_bad_response_it_is_down_but_the_table_is_not_emptied() {
    for (more, left) in [("", A), ("sorry_server 203.0.113.99 80", "203.0.113.99:80")] {
        let mut world = World::new(&two(more));
        let result = CheckResult::Down { failure: "HTTP 503".into(), has_response: true };
        world.input(Input::Check { id: world.checks_of(B)[0], result });
        world.unable(A, 0);
        assert!(world.told().contains(&"run down 11".to_owned()));
        assert_eq!(world.servers(), [format!("{left} 1")]);
        world.up(B, 0);
        assert_eq!(world.servers(), [format!("{B} 1")]);
    }
}
