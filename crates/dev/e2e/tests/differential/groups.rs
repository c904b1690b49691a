//! Sync groups: instances that move together.

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP};
use crate::differential::stage::{Stage, s};

/// The virtual address of the second instance, on eth1.
const VIP_B: &str = "203.0.113.100";

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("both_members_become_master", together).links(2),
    Scenario::new("one_cable_moves_both", one_cable).links(2),
    Scenario::new("one_silent_link_moves_both", one_silent_link).links(2),
    Scenario::new("planned_stop_moves_both", planned_stop).links(2),
    Scenario::new("tracking_of_the_group", group_tracking).links(2),
    Scenario::new("tracking_of_a_member", member_tracking).links(2),
];

fn group(priority: u8, extra: &str) -> (Conf, String) {
    let a = Conf::v3().priority(priority);
    let b = Conf::v3().priority(priority).name("B", 52).on("eth1").vips(&[VIP_B]);
    let group = format!("vrrp_sync_group G {{\n  group {{\n    A\n    B\n  }}\n{extra}}}\n");
    let text = format!("{group}{a}{b}");
    (a, text)
}

fn pair(stage: &mut Stage) -> (Conf, Conf) {
    let ((high, one), (low, two)) = (group(150, ""), group(100, ""));
    let started = stage.start_text(1, &one);
    stage.wait_acquired(1, VIP, started, high.down());
    stage.wait_acquired(1, VIP_B, started, high.down());
    let listening = stage.start_text(2, &two);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 12, high.interval());
    stage.assert_unchanged(2, VIP, started);
    stage.assert_unchanged(2, VIP_B, started);
    (high, low)
}

fn together(stage: &mut Stage) {
    pair(stage);
}

fn assert_moved(stage: &Stage, since: std::time::Duration, low: &Conf) {
    stage.wait_acquired(2, VIP, since, low.down() * 2);
    stage.wait_acquired(2, VIP_B, since, low.down() * 2);
    stage.wait_released(1, VIP, since, s(0.5));
    stage.wait_released(1, VIP_B, since, s(0.5));
}

fn one_cable(stage: &mut Stage) {
    let (high, low) = pair(stage);
    let pulled = stage.lab.pull(1, 1).expect("pull");
    assert_moved(stage, pulled, &low);
    stage.wait_adverts(2, 6, low.interval());
    stage.assert_holds(1, VIP, false);
    let plugged = stage.lab.plug(1, 1).expect("plug");
    stage.wait_acquired(1, VIP, plugged, high.down() * 2);
    stage.wait_acquired(1, VIP_B, plugged, high.down() * 2);
    stage.wait_released(2, VIP, plugged, high.down() * 2);
    stage.wait_released(2, VIP_B, plugged, high.down() * 2);
}

/// The backup receives adverts for only one of two instances. Its group must not take over just the other.
fn one_silent_link(stage: &mut Stage) {
    let (high, _) = pair(stage);
    let cut = stage.lab.mute(1, 1).expect("cut off");
    stage.wait_adverts(1, 16, high.interval());
    // n2 still receives adverts for A, so B cannot become MASTER: all members must be ready.
    stage.assert_unchanged(2, VIP, cut);
    stage.assert_unchanged(2, VIP_B, cut);
    stage.assert_holds(1, VIP, true);
    stage.assert_holds(1, VIP_B, true);
}

fn planned_stop(stage: &mut Stage) {
    let (_, low) = pair(stage);
    let stopping = stage.stop(1);
    stage.wait_acquired(2, VIP, stopping, low.skew());
    stage.wait_acquired(2, VIP_B, stopping, low.skew());
    stage.assert_holds(1, VIP, false);
    stage.assert_holds(1, VIP_B, false);
}

/// A file tracked by the group takes all members into FAULT.
fn group_tracking(stage: &mut Stage) {
    let file = "track_file f {\n  file /tmp/track\n}\n";
    let extra = "  track_file {\n    f weight 1\n  }\n";
    let ((high, one), (low, two)) = (group(150, extra), group(100, ""));
    stage.lab.write(1, "/tmp/track", "0").expect("write");
    let started = stage.start_text(1, &format!("{file}{one}"));
    stage.wait_acquired(1, VIP, started, high.down());
    stage.wait_acquired(1, VIP_B, started, high.down());
    let listening = stage.start_text(2, &two);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    let failed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "-254").expect("write");
    assert_moved(stage, failed, &low);
}

/// A file that a member tracks with its default weight: any number but 0 is a fault of the group.
fn member_tracking(stage: &mut Stage) {
    let ((high, one), (low, two)) = (group(150, ""), group(100, ""));
    let one = one.replacen("interface eth0", "interface eth0\n  track_file {\n    f\n  }", 1);
    stage.lab.write(1, "/tmp/track", "0").expect("write");
    let started = stage.start_text(1, &format!("track_file f {{\n  file /tmp/track\n}}\n{one}"));
    stage.wait_acquired(1, VIP, started, high.down());
    let listening = stage.start_text(2, &two);
    stage.wait_backup(2, listening);
    let failed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "1").expect("write");
    assert_moved(stage, failed, &low);
}
