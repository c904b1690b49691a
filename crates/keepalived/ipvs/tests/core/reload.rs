//! How a reload and a process restart affect virtual and real servers. The sequences named "as 2.2.7" were observed
//! with Keepalived 2.2.7 on a kernel with IPVS.

use standfast_ipvs::core::{Input, Weight};

use crate::harness::{Harness, OperatorCommand, rs, rs_with, secs, vs, vs_on};
use crate::{A, B, C, VS, two};

#[test]
fn a_reload_of_the_same_file_does_nothing() {
    let text = format!(
        "{}{}",
        two("quorum 2\nsorry_server 203.0.113.99 80\nha_suspend"),
        vs_on("198.51.100.2 80", " real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n")
    );
    let mut harness = Harness::new(&text);
    harness.resolve_to("web.example.com", &["203.0.113.21"]);
    harness.down(A, 0);
    harness.take_full_log();
    harness.changed = 0;
    let checks: Vec<_> = harness.checks.keys().copied().collect();
    harness.reload(&text);
    assert!(harness.take_full_log().is_empty());
    assert_eq!(harness.changed, 0);
    assert_eq!(harness.checks.keys().copied().collect::<Vec<_>>(), checks);
}

#[test]
fn removed_servers_leave_the_table_and_are_reported_as_2_2_7() {
    let text = format!("{}{}", two(""), vs_on("198.51.100.2 80", &rs(14, "")));
    let mut harness = Harness::new(&text);
    harness.take_log();
    harness.reload(&vs(&rs(11, "")));
    assert_eq!(
        harness.take_log(),
        [
            "Removing Virtual Server [198.51.100.2]:tcp:80",
            "Removing service [203.0.113.14]:tcp:80 from VS [198.51.100.2]:tcp:80",
            "run down 14",
            "fifo RS [203.0.113.14]:tcp:80 [198.51.100.2]:tcp:80 DOWN",
            "VS [198.51.100.2]:tcp:80 is down",
            "run quorum_down",
            "fifo VS [198.51.100.2]:tcp:80 DOWN",
            "Removing service [203.0.113.12]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "run down 12",
            "fifo RS [203.0.113.12]:tcp:80 [198.51.100.1]:tcp:80 DOWN",
        ]
    );
    assert_eq!(harness.table(), ["TCP 198.51.100.1:80 rr", "-> 203.0.113.11:80 1"]);
    assert_eq!(harness.checks.len(), 1);
}

#[test]
fn removed_down_server_sends_no_notification_as_2_2_7() {
    let mut harness = Harness::new(&vs(&format!("{}{}", rs(11, ""), rs(12, "inhibit_on_failure"))));
    harness.down(B, 0);
    harness.take_log();
    harness.reload(&vs(&rs(11, "")));
    assert_eq!(
        harness.take_log(),
        ["Removing (inhibited) service [203.0.113.12]:tcp:80 from VS [198.51.100.1]:tcp:80"]
    );
    assert_eq!(harness.servers(), [format!("{A} 1")]);
}

#[test]
fn a_failed_server_stays_out_and_returns_with_its_new_weight_as_2_2_7() {
    let mut harness = Harness::new(&two(""));
    harness.down(B, 0);
    harness.take_log();
    harness.reload(&vs(&format!("{}{}", rs(11, "weight 5"), rs(12, "weight 7"))));
    let changed = |from, to, state: &str, n| {
        format!(
            "Changing weight from {from} to {to} for {state}active service [203.0.113.{n}]:tcp:80 of \
             VS [198.51.100.1]:tcp:80"
        )
    };
    assert_eq!(harness.take_log(), [changed(1, 5, "", 11), changed(1, 7, "in", 12)]);
    assert_eq!(harness.servers(), [format!("{A} 5")]);
    harness.up(B, 0);
    assert_eq!(harness.servers(), [format!("{A} 5"), format!("{B} 7")]);
}

#[test]
fn new_server_is_added_at_once_or_with_alpha_after_a_success_as_2_2_7() {
    let mut harness = Harness::new(&vs(&rs(11, "")));
    harness.take_log();
    harness.reload(&two(""));
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
    assert_eq!(
        harness.take_log(),
        ["service [203.0.113.12]:tcp:80 is new in VS [198.51.100.1]:tcp:80"]
    );
    harness.reload(&vs(&format!("alpha\n{}{}{}", rs(11, ""), rs(12, ""), rs(13, ""))));
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
    harness.take_log();
    harness.down(C, 0);
    assert_eq!(harness.take_log()[2], "fifo RS [203.0.113.13]:tcp:80 [198.51.100.1]:tcp:80 DOWN");
    harness.up(C, 0);
    assert_eq!(harness.servers().len(), 3);
}

#[test]
fn a_changed_check_of_a_server_that_is_up_changes_nothing_yet_as_2_2_7() {
    for alpha in ["", "alpha\n"] {
        let text = |check: &str| vs(&format!("{alpha}{}", rs_with(11, "", check)));
        let mut harness = Harness::new(&text("TCP_CHECK {\n }"));
        harness.up(A, 0);
        harness.take_log();
        let before = harness.checks_of(A);
        harness.reload(&text("TCP_CHECK {\n connect_port 81\n }"));
        assert!(harness.take_log().is_empty(), "{alpha:?}");
        assert_eq!(harness.servers(), [format!("{A} 1")]);
        assert_ne!(harness.checks_of(A), before);
        harness.down(A, 0);
        assert!(harness.servers().is_empty());
    }
}

#[test]
fn a_changed_check_of_a_server_that_is_down_starts_over_as_2_2_7() {
    for (alpha, is_in_table) in [("", true), ("alpha\n", false)] {
        let text = |check: &str| vs(&format!("{alpha}{}", rs_with(11, "", check)));
        let mut harness = Harness::new(&text("TCP_CHECK {\n }"));
        harness.down(A, 0);
        harness.take_log();
        harness.reload(&text("TCP_CHECK {\n connect_port 81\n }"));
        assert_eq!(harness.servers() == [format!("{A} 1")], is_in_table, "{alpha:?}");
        let log = harness.take_log();
        if is_in_table {
            assert_eq!(
                log[..3],
                [
                    "Adding service [203.0.113.11]:tcp:80 to VS [198.51.100.1]:tcp:80",
                    "run up 11",
                    "fifo RS [203.0.113.11]:tcp:80 [198.51.100.1]:tcp:80 UP",
                ]
            );
        } else {
            assert!(log.is_empty(), "{log:?}");
            harness.up(A, 0);
            assert_eq!(harness.servers(), [format!("{A} 1")]);
        }
    }
}

#[test]
fn a_server_comes_back_when_its_failed_check_is_dropped_as_2_2_7() {
    for alpha in ["", "alpha\n"] {
        let text = |checks: &str| vs(&format!("{alpha}{}", rs_with(11, "", checks)));
        let mut harness = Harness::new(&text("TCP_CHECK {\n }\n PING_CHECK {\n }"));
        harness.up(A, 1);
        harness.down(A, 0);
        harness.take_log();
        harness.reload(&text("PING_CHECK {\n }"));
        assert_eq!(harness.servers(), [format!("{A} 1")], "{alpha:?}");
        assert_eq!(harness.take_log()[1], "run up 11");
    }
}

#[test]
fn toggling_alpha_restarts_no_check() {
    let mut harness = Harness::new(&two(""));
    harness.down(A, 0);
    let before: Vec<_> = harness.checks.keys().copied().collect();
    harness.reload(&two("alpha"));
    harness.reload(&two(""));
    assert_eq!(harness.checks.keys().copied().collect::<Vec<_>>(), before);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn removing_alpha_adds_servers_without_a_result_as_2_2_7() {
    for more in ["", "delay_loop 3"] {
        let mut harness = Harness::new(&two("ha_suspend\nalpha"));
        assert!(harness.servers().is_empty());
        harness.reload(&two(&format!("ha_suspend\n{more}")));
        assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")], "{more}");
    }
}

#[test]
fn a_moved_check_keeps_its_state() {
    let text = |checks: &str| vs(&rs_with(11, "", checks));
    let mut harness = Harness::new(&text("TCP_CHECK {\n }\n PING_CHECK {\n }"));
    harness.down(A, 0);
    let mut before = harness.checks_of(A);
    harness.take_log();
    harness.reload(&text("PING_CHECK {\n }\n TCP_CHECK {\n }"));
    before.sort_unstable();
    let mut after = harness.checks_of(A);
    after.sort_unstable();
    assert_eq!(before, after);
    assert!(harness.take_log().is_empty() && harness.servers().is_empty());
}

#[test]
fn changed_quorum_is_evaluated_at_once_as_2_2_7() {
    let text = |quorum: &str| vs(&format!("{quorum}\n{}{}{}", rs(11, ""), rs(12, ""), rs(13, "")));
    let mut harness = Harness::new(&text("quorum 3"));
    harness.down(A, 0);
    harness.take_log();
    harness.reload(&text("quorum 1"));
    assert_eq!(
        harness.take_log(),
        [
            "Gained quorum 1+0=1 <= 2 for VS [198.51.100.1]:tcp:80",
            "run quorum_up",
            "fifo VS [198.51.100.1]:tcp:80 UP",
        ]
    );
    harness.reload(&text("quorum 3"));
    assert_eq!(
        harness.take_log(),
        [
            "Starting with quorum down 3-0=3 > 2 for VS [198.51.100.1]:tcp:80",
            "run quorum_down",
            "fifo VS [198.51.100.1]:tcp:80 DOWN",
        ]
    );
}

#[test]
fn sorry_server_can_be_added_changed_and_removed() {
    let text = |sorry: &str| two(&format!("quorum 2\n{sorry}"));
    let mut harness = Harness::new(&text(""));
    harness.down(A, 0);
    harness.take_log();
    harness.reload(&text("sorry_server 203.0.113.99 80"));
    assert_eq!(
        harness.take_log(),
        [
            "Starting with quorum down 2-0=2 > 1 for VS [198.51.100.1]:tcp:80",
            "run quorum_down",
            "fifo VS [198.51.100.1]:tcp:80 DOWN",
            "Adding sorry server [203.0.113.99]:tcp:80 to VS [198.51.100.1]:tcp:80",
            "Removing alive servers from the pool for VS [198.51.100.1]:tcp:80",
        ]
    );
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
    harness.reload(&text("sorry_server 203.0.113.98 80"));
    assert_eq!(
        harness.take_log(),
        [
            "Removing sorry server [203.0.113.99]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "Adding sorry server [203.0.113.98]:tcp:80 to VS [198.51.100.1]:tcp:80",
        ]
    );
    assert_eq!(harness.servers(), ["203.0.113.98:80 1"]);
    harness.reload(&text(""));
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    assert_eq!(
        harness.take_log()[0],
        "Removing sorry server [203.0.113.98]:tcp:80 from VS [198.51.100.1]:tcp:80"
    );
}

/// Keepalived reports a transient loss of quorum here.
#[test]
fn replacing_all_servers_keeps_the_quorum() {
    let mut harness = Harness::new(&vs(&rs(11, "")));
    harness.take_log();
    harness.reload(&vs(&rs(12, "")));
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    assert!(
        !harness
            .take_log()
            .iter()
            .any(|line| line.contains("VS [198.51.100.1]:tcp:80 DOWN")
                && line.starts_with("fifo VS"))
    );
}

/// Keepalived 2.2.7 leaves an empty service behind.
#[test]
fn a_member_that_leaves_a_group_leaves_the_kernel() {
    let group = |members: &str| {
        format!("virtual_server_group G {{\n {members}\n}}\n{}", vs_on("group G", &rs(11, "")))
    };
    let mut harness = Harness::new(&group("198.51.100.1-3 80"));
    assert_eq!(harness.table().len(), 6);
    harness.changed = 0;
    harness.reload(&group("198.51.100.1 80\n 198.51.100.3-4 80"));
    assert_eq!(harness.changed, 2);
    let services: Vec<_> =
        harness.table().into_iter().filter(|line| line.starts_with("TCP")).collect();
    assert_eq!(
        services,
        ["TCP 198.51.100.1:80 rr", "TCP 198.51.100.3:80 rr", "TCP 198.51.100.4:80 rr"]
    );
}

#[test]
fn empty_group_is_ignored_as_2_2_7() {
    let group = |members: &str| format!("virtual_server_group G {{\n {members}\n}}\n");
    let (empty, full, server) =
        (group(""), group("198.51.100.1 80"), vs_on("group G", &rs(11, "")));
    assert_eq!(Harness::new(&format!("{empty}{server}")).take_log(), [""; 0]);
    let mut harness = Harness::new(&format!("{empty}{full}{server}"));
    assert_eq!(harness.servers(), [format!("{A} 1")]);
    harness.take_log();
    harness.reload(&format!("{server}{empty}"));
    assert!(harness.take_log().contains(&"fifo VS [G]:0 DOWN".to_owned()));
    assert!(harness.table().is_empty() && harness.checks.is_empty());
}

/// Keepalived ignores these changes.
#[test]
fn changed_thresholds_scheduler_and_method_are_applied() {
    let mut harness = Harness::new(&vs(&rs(11, "")));
    let text = vs(&rs(11, "uthreshold 20\n lthreshold 10\n lvs_method DR"));
    harness.reload(&text.replace("lb_algo rr", "lb_algo wlc\n persistence_timeout 60"));
    assert_eq!(harness.table(), ["TCP 198.51.100.1:80 wlc", "-> 203.0.113.11:80 1 DR"]);
    let (_, entry) = harness.kernel.services().next().unwrap();
    let (_, destination) = entry.destinations().next().unwrap();
    assert_eq!((destination.upper, destination.lower), (20, 10));
    assert_eq!(entry.service.persistence.unwrap().timeout, 60);
}

#[test]
fn inhibit_can_be_toggled_as_2_2_7() {
    let inhibited = |n, on: bool| rs(n, if on { "inhibit_on_failure" } else { "" });
    let text = |on: bool| {
        let servers = [(11, on), (12, on), (13, !on), (14, !on)];
        vs(&servers.map(|(n, on)| inhibited(n, on)).concat())
    };
    let mut harness = Harness::new(&text(false));
    harness.down(B, 0);
    harness.down("203.0.113.14:80", 0);
    let server = |n: u8, weight: u8| format!("203.0.113.{n}:80 {weight}");
    assert_eq!(harness.servers(), [server(11, 1), server(13, 1), server(14, 0)]);
    harness.reload(&text(true));
    assert_eq!(harness.servers(), [server(11, 1), server(12, 0), server(13, 1)]);
}

#[test]
fn ha_suspend_can_be_toggled() {
    let mut harness = Harness::new(&two(""));
    harness.reload(&two("ha_suspend"));
    assert_eq!(harness.suspended.len(), 2);
    harness.reload(&two(""));
    assert!(harness.suspended.is_empty());
}

#[test]
fn replacing_addresses_by_a_name_keeps_the_quorum() {
    let text = |server: &str| vs(&format!("sorry_server 203.0.113.99 80\n{server}"));
    let mut harness = Harness::new(&text(&rs(11, "")));
    harness.take_log();
    harness.reload(&text(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n"));
    harness.resolve_to("web.example.com", &["203.0.113.11", "203.0.113.12"]);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
    assert!(!harness.take_log().iter().any(|line| line.contains("quorum")));
    harness.reload(&text(" real_server other.example.com 80 {\n TCP_CHECK {\n }\n }\n"));
    harness.take_log();
    harness.fail_lookup("other.example.com");
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
}

#[test]
fn unused_names_are_no_longer_resolved() {
    let name = |name: &str| format!(" real_server {name} 80 {{\n TCP_CHECK {{\n }}\n }}\n");
    let mut harness = Harness::new(&vs(&name("a.example.com")));
    harness.resolve_to("a.example.com", &["203.0.113.11"]);
    harness.reload(&vs(&format!("{}{}", name("a.example.com"), name("b.example.com"))));
    assert_eq!(harness.lookups.len(), 2);
    assert_eq!(harness.servers(), [format!("{A} 1")], "known addresses stay");
    harness.resolve_to("b.example.com", &["203.0.113.12"]);
    harness.reload(&vs(&name("b.example.com")));
    assert_eq!(harness.lookups.len(), 1);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn overrides_survive_a_reload_and_conflicts_are_reported() {
    let mut harness = Harness::new(&two(""));
    harness.command(VS, A, OperatorCommand::Disable);
    harness.command(VS, B, OperatorCommand::Weight(5));
    harness.take_log();
    harness.reload(&vs(&format!("{}{}", rs(11, "weight 3"), rs(12, "weight 5"))));
    assert_eq!(harness.servers(), [format!("{B} 5")]);
    assert_eq!(
        harness.take_log(),
        ["service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80 keeps its operator override \
         (disabled); the configured weight is now 3 (was 1)"],
        "the other override equals the configured weight"
    );
    harness.reload(&vs(&rs(12, "weight 5")));
    assert_eq!(
        harness.take_log()[0],
        "service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80 was removed from the \
         configuration; its override (disabled) applies again if it returns"
    );
    harness.reload(&vs(&format!("{}{}", rs(11, "weight 3"), rs(12, "weight 5"))));
    assert_eq!(harness.servers(), [format!("{B} 5")]);
}

#[test]
fn override_applies_again_when_an_address_returns_to_dns() {
    let name = " real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n";
    let mut harness = Harness::new(&vs(name));
    harness.resolve_to("web.example.com", &["203.0.113.11", "203.0.113.12"]);
    harness.command(VS, A, OperatorCommand::Drain { deadline: Some(secs(60)) });
    harness.resolve_to("web.example.com", &["203.0.113.12"]);
    harness.connections(VS, A, 0, 0);
    assert_eq!(harness.core.poll_timeout(), None);
    harness.resolve_to("web.example.com", &["203.0.113.11", "203.0.113.12"]);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    harness.command(VS, A, OperatorCommand::Enable);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn drain_continues_while_its_server_is_missing_from_dns() {
    let text = vs(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n");
    let both = ["203.0.113.11", "203.0.113.12"];
    let (draining, drained) = ([format!("{A} 0"), format!("{B} 1")], [format!("{B} 1")]);
    let missing = |text: &str| {
        let mut harness = Harness::new(text);
        harness.resolve_to("web.example.com", &both);
        harness.command(VS, A, OperatorCommand::Drain { deadline: Some(secs(60)) });
        harness.connections(VS, A, 3, 0);
        harness.resolve_to("web.example.com", &both[1..]);
        harness
    };
    // `drain --wait` treats a server that is not listed as drained.
    let shown =
        |harness: &Harness| harness.core.snapshot(&mut (), harness.now)[0].real_servers.len();

    let mut harness = missing(&text);
    harness.resolve_to("web.example.com", &both);
    assert_eq!(harness.servers(), draining, "after it returned to DNS");

    let persistent = text.replace(" real_server", " persistence_timeout 50\n real_server");
    for text in [&text, &persistent] {
        let harness = missing(text);
        let successor = harness.successor(text, &harness.core.save());
        for mut harness in [harness, successor] {
            assert_eq!(harness.servers(), draining, "{text}");
            assert_eq!(shown(&harness), 2);
            harness.pass(secs(60));
            assert_eq!(harness.servers(), drained, "the deadline: {text}");
            assert_eq!(shown(&harness), 1);
        }
    }

    let mut harness = missing(&text);
    harness.command(VS, A, OperatorCommand::Enable);
    assert_eq!(harness.servers(), draining, "no new clients without a name");
    harness.connections(VS, A, 0, 0);
    assert_eq!(harness.servers(), drained);
}

#[test]
fn drain_deadline_survives_a_reload() {
    let mut harness =
        Harness::new(&format!("{}{}", vs_on("198.51.100.2 80", &rs(14, "")), two("")));
    harness.command(VS, A, OperatorCommand::Drain { deadline: Some(secs(30)) });
    harness.reload(&two(""));
    harness.pass(secs(30));
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn restart_resumes_without_notifications() {
    let text = format!(
        "{}{}",
        vs(&format!(
            "quorum 2\nsorry_server 203.0.113.99 80\n{}{}{}",
            rs(11, "weight 10"),
            rs(12, "inhibit_on_failure"),
            rs(13, "")
        )),
        vs_on(
            "198.51.100.2 80",
            " real_server web.example.com 80 {\n alpha\n TCP_CHECK {\n }\n }\n"
        )
    );
    let mut harness = Harness::new(&text);
    harness.resolve_to("web.example.com", &["203.0.113.21", "203.0.113.22"]);
    harness.up("203.0.113.21", 0);
    harness.down(B, 0);
    harness.report_weight(A, 0, Some(Weight::Add(-3)));
    harness.command(VS, C, OperatorCommand::Drain { deadline: Some(secs(30)) });
    let saved = harness.core.save();
    let bytes = postcard::to_stdvec(&saved).unwrap();
    let saved: Vec<_> = postcard::from_bytes(&bytes).unwrap();
    let mut successor = harness.successor(&text, &saved);
    assert_eq!(successor.take_full_log(), Vec::<String>::new());
    assert_eq!(successor.table(), harness.table());
    assert_eq!(successor.core.save(), saved);
    let resumed: Vec<_> =
        successor.checks.values().map(|it| (it.server.to_string(), it.resumed)).collect();
    assert_eq!(
        resumed,
        [
            (A.to_owned(), Some(true)),
            (B.to_owned(), Some(false)),
            (C.to_owned(), None),
            ("203.0.113.21:80".to_owned(), Some(true)),
            ("203.0.113.22:80".to_owned(), None),
        ]
    );
    successor.pass(secs(30));
    assert!(successor.take_log()[0].starts_with("Drained service [203.0.113.13]:tcp:80"));
    successor.up(B, 0);
    assert_eq!(
        successor.take_log()[0],
        "Enabling service [203.0.113.12]:tcp:80 of VS [198.51.100.1]:tcp:80"
    );
}

#[test]
fn restart_with_changed_configuration_restores_matching_servers() {
    let mut harness = Harness::new(&two(""));
    harness.down(A, 0);
    harness.down(B, 0);
    let saved = harness.core.save();
    let mut successor =
        Harness::resumed(&vs(&format!("{}{}", rs(11, ""), rs(13, ""))), &saved, harness.now);
    assert_eq!(successor.servers(), [format!("{C} 1")]);
    assert_eq!(
        successor.take_log()[0],
        "Gained quorum 1+0=1 <= 1 for VS [198.51.100.1]:tcp:80",
        "it was down before"
    );
}

#[test]
fn overrides_survive_a_crash_and_changed_checks() {
    let mut harness = Harness::new(&two(""));
    harness.command(VS, A, OperatorCommand::Disable);
    let other = vs(&format!("{}{}", rs_with(11, "", "PING_CHECK {\n }"), rs(12, "")));
    let successor = harness.successor(&other, &harness.core.save());
    assert_eq!(successor.servers(), [format!("{B} 1")]);
}

#[test]
fn servers_that_differ_only_in_an_ignored_port_are_merged() {
    let text = "virtual_server fwmark 5 {\n lb_algo rr\n lb_kind DR\n \
                real_server 203.0.113.11 80 {\n TCP_CHECK {\n }\n }\n \
                real_server 203.0.113.11 81 {\n TCP_CHECK {\n }\n }\n}\n";
    let mut harness = Harness::new(text);
    assert_eq!(harness.checks.len(), 2, "one server, with the checks of both");
    harness.take_log();
    harness.reload(text);
    assert!(harness.take_full_log().is_empty());
}

#[test]
fn only_changed_virtual_servers_are_saved() {
    let text = format!("{}{}", two(""), vs_on("198.51.100.2 80", &rs(14, "")));
    let mut harness = Harness::new(&text);
    let unsaved_indexes = |harness: &mut Harness| -> Vec<usize> {
        harness.core.take_unsaved().map(|(index, _)| index).collect()
    };
    assert_eq!(unsaved_indexes(&mut harness), [0, 1]);
    assert!(unsaved_indexes(&mut harness).is_empty());
    harness.down("203.0.113.14:80", 0);
    assert_eq!(unsaved_indexes(&mut harness), [1]);
    harness.command(VS, A, OperatorCommand::Weight(3));
    assert_eq!(unsaved_indexes(&mut harness), [0]);
    harness.input(Input::Address { ip: "198.51.100.1".parse().unwrap(), present: true });
    assert!(unsaved_indexes(&mut harness).is_empty());
}

#[test]
fn removing_a_duplicate_block_does_not_report_the_virtual_server_down_as_2_2_7() {
    let first = vs(&rs(11, ""));
    let mut harness = Harness::new(&format!("{first}{}", vs(&rs(12, ""))));
    harness.take_log();
    harness.reload(&first);
    let log = harness.take_log();
    assert!(log.iter().any(|line| line.starts_with("fifo RS [203.0.113.12]")), "{log:?}");
    assert!(!log.iter().any(|line| line.starts_with("fifo VS")), "{log:?}");
}
