//! The quorum: when a virtual server is up, and when its sorry server replaces the others. The sequences named "as
//! 2.2.7" were observed with Keepalived 2.2.7 on a kernel with IPVS.

use standfast_ipvs::core::Weight;

use crate::harness::{Harness, rs, rs_with, vs, vs_on};
use crate::{A, B, C, two};

fn three(body: &str) -> String {
    vs(&format!("{body}\n{}{}{}", rs(11, ""), rs(12, ""), rs(13, "")))
}

#[test]
fn servers_start_up_and_only_the_quorum_is_reported_as_2_2_7() {
    let mut harness = Harness::new(&three("quorum 2"));
    assert_eq!(
        harness.take_log(),
        [
            "Gained quorum 2+0=2 <= 3 for VS [198.51.100.1]:tcp:80",
            "run quorum_up",
            "fifo VS [198.51.100.1]:tcp:80 UP",
        ]
    );
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1"), format!("{C} 1")]);
    harness.all_up(A);
    assert!(harness.take_log().is_empty());
}

#[test]
fn a_first_failure_takes_a_server_out_and_a_success_brings_it_back_as_2_2_7() {
    let mut harness = Harness::new(&two(""));
    harness.take_log();
    harness.down(A, 0);
    assert_eq!(
        harness.take_log(),
        [
            "Removing service [203.0.113.11]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "run down 11",
            "fifo RS [203.0.113.11]:tcp:80 [198.51.100.1]:tcp:80 DOWN",
        ]
    );
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    harness.up(A, 0);
    assert_eq!(
        harness.take_log(),
        [
            "Adding service [203.0.113.11]:tcp:80 to VS [198.51.100.1]:tcp:80",
            "run up 11",
            "fifo RS [203.0.113.11]:tcp:80 [198.51.100.1]:tcp:80 UP",
        ]
    );
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn one_result_changes_one_service() {
    let text = format!("{}{}", two(""), vs_on("198.51.100.2 80", &rs(13, "")));
    let mut harness = Harness::new(&text);
    harness.changed = 0;
    harness.down(A, 0);
    assert_eq!(harness.changed, 1);
    harness.down(A, 0);
    assert_eq!(harness.changed, 1, "a second failure changes nothing");
}

#[test]
fn quorum_is_lost_below_and_gained_at_the_threshold_as_2_2_7() {
    let mut harness = Harness::new(&three("quorum 2"));
    harness.down(A, 0);
    harness.take_log();
    harness.down(B, 0);
    assert_eq!(
        harness.take_log(),
        [
            "Removing service [203.0.113.12]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "run down 12",
            "fifo RS [203.0.113.12]:tcp:80 [198.51.100.1]:tcp:80 DOWN",
            "Lost quorum 2-0=2 > 1 for VS [198.51.100.1]:tcp:80",
            "run quorum_down",
            "fifo VS [198.51.100.1]:tcp:80 DOWN",
        ]
    );
    assert_eq!(harness.servers(), [format!("{C} 1")], "without a sorry server the rest stays");
    harness.up(B, 0);
    let log = harness.take_log();
    assert_eq!(log[0], "Adding service [203.0.113.12]:tcp:80 to VS [198.51.100.1]:tcp:80");
    assert_eq!(log[3], "Gained quorum 2+0=2 <= 2 for VS [198.51.100.1]:tcp:80");
    assert_eq!(log[5], "fifo VS [198.51.100.1]:tcp:80 UP");
}

#[test]
fn hysteresis_delays_both_transitions_of_the_sorry_server_as_2_2_7() {
    let mut harness = Harness::new(&three("quorum 2\nhysteresis 1\nsorry_server 203.0.113.99 80"));
    assert_eq!(harness.take_log()[0], "Gained quorum 2+1=3 <= 3 for VS [198.51.100.1]:tcp:80");
    harness.down(A, 0);
    harness.down(B, 0);
    assert!(!harness.take_log().iter().any(|line| line.contains("quorum")));
    assert_eq!(harness.servers(), [format!("{C} 1")]);
    harness.down(C, 0);
    assert_eq!(
        harness.take_log()[3..],
        [
            "Lost quorum 2-1=1 > 0 for VS [198.51.100.1]:tcp:80",
            "run quorum_down",
            "fifo VS [198.51.100.1]:tcp:80 DOWN",
            "Adding sorry server [203.0.113.99]:tcp:80 to VS [198.51.100.1]:tcp:80",
            "Removing alive servers from the pool for VS [198.51.100.1]:tcp:80",
        ]
    );
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
    harness.up(C, 0);
    harness.up(B, 0);
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"], "servers that are up wait for the quorum");
    harness.take_log();
    harness.up(A, 0);
    assert_eq!(
        harness.take_log()[3..],
        [
            "Gained quorum 2+1=3 <= 3 for VS [198.51.100.1]:tcp:80",
            "run quorum_up",
            "fifo VS [198.51.100.1]:tcp:80 UP",
            "Removing sorry server [203.0.113.99]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "Adding alive servers to the pool for VS [198.51.100.1]:tcp:80",
        ]
    );
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1"), format!("{C} 1")]);
}

#[test]
fn inhibited_servers_and_sorry_servers_stay_with_weight_zero_as_2_2_7() {
    let text =
        two("quorum 2\nsorry_server 203.0.113.99 80\nsorry_server_inhibit\ninhibit_on_failure");
    let mut harness = Harness::new(&text);
    let sorry = |weight| format!("203.0.113.99:80 {weight}");
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1"), sorry(0)]);
    harness.take_log();
    harness.down(A, 0);
    let log = harness.take_log();
    assert_eq!(log[0], "Disabling service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80");
    assert_eq!(log[6], "Enabling sorry server [203.0.113.99]:tcp:80 to VS [198.51.100.1]:tcp:80");
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 0"), sorry(1)]);
    harness.down(B, 0);
    harness.up(B, 0);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 0"), sorry(1)]);
    harness.take_log();
    harness.up(A, 0);
    let log = harness.take_log();
    assert_eq!(log[0], "Enabling service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80");
    assert_eq!(
        log[6],
        "Disabling sorry server [203.0.113.99]:tcp:80 from VS [198.51.100.1]:tcp:80"
    );
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1"), sorry(0)]);
}

#[test]
fn alpha_starts_without_servers_and_reports_the_first_result_as_2_2_7() {
    let mut harness = Harness::new(&two("alpha"));
    assert!(harness.take_log().is_empty(), "no initial quorum_down without a sorry server");
    assert!(harness.servers().is_empty());
    harness.down(B, 0);
    assert_eq!(
        harness.take_log(),
        [
            "Starting with service [203.0.113.12]:tcp:80 of VS [198.51.100.1]:tcp:80 down",
            "run down 12",
            "fifo RS [203.0.113.12]:tcp:80 [198.51.100.1]:tcp:80 DOWN",
        ]
    );
    harness.up(A, 0);
    assert_eq!(
        harness.take_log(),
        [
            "Adding service [203.0.113.11]:tcp:80 to VS [198.51.100.1]:tcp:80",
            "run up 11",
            "fifo RS [203.0.113.11]:tcp:80 [198.51.100.1]:tcp:80 UP",
            "Gained quorum 1+0=1 <= 1 for VS [198.51.100.1]:tcp:80",
            "run quorum_up",
            "fifo VS [198.51.100.1]:tcp:80 UP",
        ]
    );
}

#[test]
fn alpha_with_a_sorry_server_reports_the_initial_down_state_as_2_2_7() {
    let mut harness = Harness::new(&two("alpha\nsorry_server 203.0.113.99 80"));
    assert_eq!(
        harness.take_log(),
        [
            "Starting with quorum down 1-0=1 > 0 for VS [198.51.100.1]:tcp:80",
            "run quorum_down",
            "fifo VS [198.51.100.1]:tcp:80 DOWN",
            "Adding sorry server [203.0.113.99]:tcp:80 to VS [198.51.100.1]:tcp:80",
            "Removing alive servers from the pool for VS [198.51.100.1]:tcp:80",
        ]
    );
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
}

#[test]
fn alpha_with_inhibit_starts_in_the_table_with_weight_zero_as_2_2_7() {
    let mut harness = Harness::new(&two("alpha\ninhibit_on_failure"));
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 0")]);
    harness.up(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 0")]);
}

#[test]
fn server_with_weight_zero_does_not_count_as_2_2_7() {
    let text =
        vs(&format!("sorry_server 203.0.113.99 80\n{}{}", rs(11, "weight 0"), rs(12, "weight 1")));
    let mut harness = Harness::new(&text);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    harness.down(B, 0);
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
    harness.up(B, 0);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
}

/// Keepalived 2.2.7 computes a hysteresis of 4294967295 here.
#[test]
fn sorry_server_is_used_if_all_weights_are_zero() {
    let text = vs(&format!("sorry_server 203.0.113.99 80\n{}", rs(11, "weight 0")));
    let mut harness = Harness::new(&text);
    assert_eq!(
        harness.take_log()[0],
        "Starting with quorum down 1-0=1 > 0 for VS [198.51.100.1]:tcp:80"
    );
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
}

const FILE: &str = "track_file load {\n file /run/load\n}\n";

#[test]
fn quorum_waits_for_file_checks_as_2_2_7() {
    let server = rs_with(11, "weight 0", "FILE_CHECK {\n track_file load\n weight 1\n }");
    let text =
        FILE.to_owned() + &vs(&format!("sorry_server 203.0.113.99 80\n{server}{}", rs(12, "")));
    // 2.2.7 reads the value before it starts, so it never reports a transient quorum.
    let mut harness = Harness::new(&text);
    assert!(harness.take_log().is_empty());
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    harness.down(B, 0);
    assert!(harness.take_log().iter().all(|line| !line.contains("quorum")));
    harness.report_weight(A, 0, Some(Weight::Add(3)));
    let log = harness.take_log();
    assert!(log.iter().any(|line| line.starts_with("Gained quorum 1+0=1 <= 3")), "{log:?}");
    assert_eq!(harness.servers(), [format!("{A} 3")]);
}

#[test]
fn quorum_lost_by_a_file_at_the_start_is_reported_once() {
    let server = rs_with(11, "", "FILE_CHECK {\n track_file load\n }");
    let text = FILE.to_owned() + &vs(&format!("sorry_server 203.0.113.99 80\n{server}"));
    let mut harness = Harness::new(&text);
    harness.down(A, 0);
    let log = harness.take_log();
    let quorum: Vec<&String> = log.iter().filter(|line| line.contains("fifo VS")).collect();
    assert_eq!(quorum, ["fifo VS [198.51.100.1]:tcp:80 DOWN"], "{log:?}");
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
}

#[test]
fn a_sorry_server_of_the_other_family_empties_no_service() {
    let sorry = "quorum 2\nsorry_server 2001:db8::99 80";
    let text = vs(&format!("{sorry}\n{}{}", rs(11, ""), rs(12, "")));
    let mut harness = Harness::new(&text);
    harness.down(A, 0);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    assert!(!harness.take_log().iter().any(|line| line.contains("sorry server")));
    let tunnel = text.replace("2001:db8::99 80", "2001:db8::99 80\nsorry_server_lvs_method TUN");
    let mut harness = Harness::new(&tunnel);
    harness.down(A, 0);
    assert_eq!(harness.servers(), ["[2001:db8::99]:80 1 TUN"]);
    // In a group it replaces the servers only in the services of its family.
    let group = "virtual_server_group G {\n 198.51.100.1 80\n fwmark 7 inet6\n}\n";
    let text = text.replace("198.51.100.1 80", "group G");
    let mut harness = Harness::new(&format!("{group}{text}"));
    harness.down(A, 0);
    assert_eq!(
        harness.table(),
        [
            "TCP 198.51.100.1:80 rr".to_owned(),
            format!("-> {B} 1"),
            "FWM 7 IPv6 rr".to_owned(),
            "-> [2001:db8::99]:80 1".to_owned(),
        ]
    );
}
