//! Tracking: scripts, interfaces and files that change the priority or cause FAULT.

use std::time::Duration;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP, scripts};
use crate::differential::stage::{Stage, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("script_without_weight_causes_fault", script_fault).scripts(),
    Scenario::new("script_with_negative_weight", |stage| script_weight(stage, -60, 150, 90))
        .scripts(),
    Scenario::new("script_with_positive_weight", |stage| script_weight(stage, 60, 150, 90))
        .scripts(),
    Scenario::new("script_with_negative_weight_in_reverse", |stage| script_reverse(stage, 90, -60))
        .scripts(),
    Scenario::new("script_with_positive_weight_in_reverse", |stage| script_reverse(stage, 150, 60))
        .scripts(),
    Scenario::new("script_needs_fall_failures_and_rise_successes", rise_fall).scripts(),
    Scenario::new("script_that_hangs_fails", script_timeout).scripts(),
    Scenario::new("interface_without_weight_causes_fault", interface_fault).links(2),
    Scenario::new("polled_interface_causes_fault", polled_interface).links(2),
    Scenario::new("interface_with_weight", interface_weight).links(2),
    Scenario::new("master_with_unusable_config_yields_to_nopreempt", unusable_config)
        .beside_keepalived(),
    Scenario::new("file_with_weight", file_weight),
    Scenario::new("file_without_weight_causes_fault", file_fault),
    Scenario::new("weight_ends_at_the_limits", limits).alone(),
];

/// The script fails while `/tmp/bad` exists.
const SCRIPT: &str = "#!/bin/sh\ntest ! -e /tmp/bad\n";

fn script(parameters: &str) -> String {
    format!(
        "global_defs {{\n{}}}\n\
         vrrp_script chk {{\n  script /run/check.sh\n  interval 1\n  timeout 1\n{parameters}}}\n",
        scripts(),
    )
}

/// n1 runs the script and has 150, n2 has 120.
fn pair(stage: &mut Stage, high: &Conf, election_time: Duration) -> Conf {
    let low = Conf::v3().priority(120);
    stage.lab.write(1, "/run/check.sh", SCRIPT).expect("write");
    let started = stage.start(1, high);
    stage.wait_acquired(1, VIP, started, election_time);
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    low
}

fn break_script(stage: &Stage) -> Duration {
    let at = stage.lab.now();
    stage.lab.write(1, "/tmp/bad", "").expect("write");
    at
}

fn fix_script(stage: &Stage) -> Duration {
    let at = stage.lab.now();
    std::fs::remove_file(stage.lab.node(1).outer_path("/tmp/bad")).expect("remove");
    at
}

/// Removes an interface that only a static rule refers to.
fn unusable_config(stage: &mut Stage) {
    let high =
        Conf::v3().priority(150).preceded_by("static_rules {\n iif side table 5 priority 500\n}\n");
    let low = Conf::v3().priority(120).with("nopreempt");
    stage.lab.node(1).command("ip link add side type veth peer name other").expect("ip");
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    let gone = stage.lab.now();
    stage.lab.node(1).command("ip link del side").expect("ip");
    let taken = stage.wait_acquired(2, VIP, gone, low.down());
    stage.wait_released(1, VIP, gone, low.down());
    stage.wait_adverts(2, 5, low.interval());
    stage.assert_unchanged(2, VIP, taken + low.interval());
    stage.assert_holds(1, VIP, false);
}

fn script_fault(stage: &mut Stage) {
    let high =
        Conf::v3().priority(150).preceded_by(script("")).with("track_script {\n    chk\n  }");
    let low = pair(stage, &high, high.down() + s(1.0));
    let broken = break_script(stage);
    stage.wait_log(1, "Entering FAULT STATE", broken, s(2.0));
    let (resigned, _) = stage.wait_advert(1, broken, s(0.0), "priority 0", |it| it.priority == 0);
    stage.wait_released(1, VIP, broken, s(0.0));
    stage.wait_acquired(2, VIP, resigned, low.skew());
    let fixed = fix_script(stage);
    stage.wait_acquired(1, VIP, fixed, s(1.0) + high.down());
    stage.wait_released(2, VIP, fixed, s(1.0) + high.down());
}

/// The advertised priority is `good` while the script succeeds, and `bad` while it fails.
fn script_weight(stage: &mut Stage, weight: i32, good: u8, bad: u8) {
    let base = if weight > 0 { bad } else { good };
    let high = Conf::v3()
        .priority(base)
        .preceded_by(script(&format!("  weight {weight}\n")))
        .with("track_script {\n    chk\n  }");
    pair(stage, &high, high.down() * 2 + s(2.0));
    stage.wait_advert(1, s(0.0), s(2.0), "the good priority", |it| it.priority == good);
    let broken = break_script(stage);
    stage.wait_released(1, VIP, broken, s(2.0) + high.down());
    stage.wait_acquired(2, VIP, broken, s(2.0) + high.down());
    stage.wait_log(1, &format!("Changing effective priority from {good} to {bad}"), broken, s(0.0));
    let (_, advert) = stage.wait_advert(2, broken, s(0.0), "its own priority", |_| true);
    assert_eq!(advert.priority, 120);
    // No priority 0 advert: the node was preempted, and did not stop.
    assert!(stage.lab.adverts(1, broken).iter().all(|(_, it)| it.priority != 0));
    let fixed = fix_script(stage);
    stage.wait_acquired(1, VIP, fixed, s(1.0) + high.down());
    stage.wait_log(1, &format!("Changing effective priority from {bad} to {good}"), fixed, s(0.0));
}

/// `reverse` inverts the sign: a negative weight is added while the script fails, and a positive one is subtracted
/// while it succeeds.
fn script_reverse(stage: &mut Stage, base: u8, weight: i32) {
    let high = Conf::v3()
        .priority(base)
        .preceded_by(script(&format!("  weight {weight} reverse\n")))
        .with("track_script {\n    chk\n  }");
    stage.lab.write(1, "/tmp/bad", "").expect("write");
    pair(stage, &high, high.down() * 2 + s(2.0));
    stage.wait_advert(1, s(0.0), s(2.0), "priority 150", |it| it.priority == 150);
    let fixed = fix_script(stage);
    stage.wait_acquired(2, VIP, fixed, s(2.0) + high.down());
    stage.wait_log(1, "Changing effective priority from 150 to 90", fixed, s(0.0));
}

fn rise_fall(stage: &mut Stage) {
    let high = Conf::v3()
        .priority(150)
        .preceded_by(script("  fall 3\n  rise 2\n"))
        .with("track_script {\n    chk\n  }");
    pair(stage, &high, high.down() + s(1.0));
    let broken = break_script(stage);
    let fault = stage.wait_log(1, "Entering FAULT STATE", broken, s(4.0));
    // The third failure, so at least two intervals after the first.
    assert!(fault - broken + e2e::stalled() >= s(1.9), "FAULT after {:?}", fault - broken);
    let fixed = fix_script(stage);
    let back = stage.wait_log(1, "Entering BACKUP STATE", fixed, s(3.0));
    assert!(back - fixed + e2e::stalled() >= s(0.9), "back after {:?}", back - fixed);
}

fn script_timeout(stage: &mut Stage) {
    let slow = "#!/bin/sh\nif test -e /tmp/bad; then exec sleep 30; fi\n";
    let high =
        Conf::v3().priority(150).preceded_by(script("")).with("track_script {\n    chk\n  }");
    let low = Conf::v3().priority(120);
    stage.lab.write(1, "/run/check.sh", slow).expect("write");
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down() + s(1.0));
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    let broken = break_script(stage);
    stage.wait_log(1, "Entering FAULT STATE", broken, s(3.0));
    stage.wait_acquired(2, VIP, broken, s(3.0));
}

/// The driver is polled for the link state every second.
fn polled_interface(stage: &mut Stage) {
    let period = s(1.0);
    let high = Conf::v3()
        .priority(150)
        .preceded_by("linkbeat_interfaces {\n  eth1 ETHTOOL\n}")
        .with("track_interface {\n    eth1\n  }");
    let low = pair(stage, &high, high.down());
    let pulled = stage.lab.pull(1, 1).expect("pull");
    stage.wait_released(1, VIP, pulled, period);
    stage.wait_acquired(2, VIP, pulled, period + low.skew());
    // Allow time for the driver to report the change too.
    stage.wait_adverts(2, 8, low.interval());
    let plugged = stage.lab.plug(1, 1).expect("plug");
    stage.wait_acquired(1, VIP, plugged, period + high.down());
}

fn interface_fault(stage: &mut Stage) {
    let high = Conf::v3().priority(150).with("track_interface {\n    eth1\n  }");
    let low = pair(stage, &high, high.down());
    let pulled = stage.lab.pull(1, 1).expect("pull");
    stage.wait_released(1, VIP, pulled, s(0.0));
    let (resigned, _) = stage.wait_advert(1, pulled, s(0.0), "priority 0", |it| it.priority == 0);
    stage.wait_acquired(2, VIP, resigned, low.skew());
    let plugged = stage.lab.plug(1, 1).expect("plug");
    stage.wait_acquired(1, VIP, plugged, high.down());
}

fn interface_weight(stage: &mut Stage) {
    let high = Conf::v3().priority(150).with("track_interface {\n    eth1 weight -60\n  }");
    pair(stage, &high, high.down());
    let pulled = stage.lab.pull(1, 1).expect("pull");
    stage.wait_log(1, "Changing effective priority from 150 to 90", pulled, s(0.0));
    stage.wait_acquired(2, VIP, pulled, high.down());
    stage.wait_released(1, VIP, pulled, high.down());
    let plugged = stage.lab.plug(1, 1).expect("plug");
    stage.wait_log(1, "Changing effective priority from 90 to 150", plugged, s(0.0));
    stage.wait_acquired(1, VIP, plugged, high.down());
}

const FILE: &str = "track_file f {\n  file /tmp/track\n  weight 2\n}\n";

/// The number in the file times the weight is added to the priority.
fn file_weight(stage: &mut Stage) {
    let high = Conf::v3().priority(150).preceded_by(FILE).with("track_file {\n    f\n  }");
    stage.lab.write(1, "/tmp/track", "5\n").expect("write");
    pair(stage, &high, high.down());
    stage.wait_advert(1, s(0.0), s(0.0), "priority 160", |it| it.priority == 160);
    let changed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "-20\n").expect("write");
    stage.wait_log(1, "Changing effective priority from 160 to 110", changed, s(0.0));
    stage.wait_acquired(2, VIP, changed, high.down());
    stage.wait_released(1, VIP, changed, high.down());
    let changed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "0\n").expect("write");
    stage.wait_acquired(1, VIP, changed, high.down());
    stage.wait_advert(1, changed, s(0.0), "priority 150", |it| it.priority == 150);
}

fn file_fault(stage: &mut Stage) {
    let file = "track_file f {\n  file /tmp/track\n  weight 0\n}\n";
    let high = Conf::v3().priority(150).preceded_by(file).with("track_file {\n    f\n  }");
    stage.lab.write(1, "/tmp/track", "0\n").expect("write");
    let low = pair(stage, &high, high.down());
    let failed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "1\n").expect("write");
    stage.wait_log(1, "Entering FAULT STATE", failed, s(0.0));
    stage.wait_acquired(2, VIP, failed, low.skew());
    let fixed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "0\n").expect("write");
    stage.wait_acquired(1, VIP, fixed, high.down());
}

/// The effective priority never leaves 1..=254.
fn limits(stage: &mut Stage) {
    let file = "track_file f {\n  file /tmp/track\n  weight 1\n}\n";
    let conf = Conf::v3().priority(150).preceded_by(file).with("track_file {\n    f\n  }");
    stage.lab.write(1, "/tmp/track", "200\n").expect("write");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    stage.wait_advert(1, started, s(0.0), "priority 254", |it| it.priority == 254);
    let changed = stage.lab.now();
    stage.lab.write(1, "/tmp/track", "-253\n").expect("write");
    stage.wait_advert(1, changed, s(0.5), "priority 1", |it| it.priority == 1);
    stage.assert_holds(1, VIP, true);
}
