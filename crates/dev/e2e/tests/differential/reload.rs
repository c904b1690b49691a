//! SIGHUP applies the changes and leaves everything else untouched.

use std::time::Duration;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP};
use crate::differential::packets::announced;
use crate::differential::stage::{Stage, ip, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("unchanged_file_has_no_effect", unchanged),
    Scenario::new("address_added", added),
    Scenario::new("address_removed", removed),
    Scenario::new("removed_address_is_no_longer_announced", unannounced).standfast_only(),
    Scenario::new("address_that_another_instance_keeps_is_still_announced", kept).standfast_only(),
    Scenario::new("priority_lowered", priority),
    Scenario::new("interval_changed", interval),
    Scenario::new("instance_added_and_removed", instances),
    Scenario::new("unknown_keyword_changes_nothing", unknown_keyword),
    Scenario::new("broken_file_keeps_the_address", broken).alone(),
    Scenario::new("missing_file_keeps_the_address", missing).alone(),
    Scenario::new("ten_reloads_in_a_row", storm),
];

/// n1 is master with 150, n2 backup with 100.
fn pair(stage: &mut Stage) -> (Conf, Conf) {
    let (high, low) = (Conf::v3().priority(150), Conf::v3());
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    (high, low)
}

/// Writes the file and sends SIGHUP. Returns the time.
fn reload(stage: &Stage, node: usize, text: &str) -> Duration {
    stage.lab.write(node, "/run/keepalived.conf", text).expect("write");
    let at = stage.lab.now();
    stage.lab.daemon(node).reload();
    at
}

fn assert_no_priority_0(stage: &Stage, node: usize, since: Duration) {
    let has_resigned = stage.lab.adverts(node, since).into_iter().any(|(_, it)| it.priority == 0);
    assert!(!has_resigned, "n{node} sent priority 0");
}

fn unchanged(stage: &mut Stage) {
    let (high, low) = pair(stage);
    let reloaded = reload(stage, 1, &high.to_string());
    reload(stage, 2, &low.to_string());
    stage.wait_adverts(1, 8, high.interval());
    stage.assert_unchanged(1, VIP, reloaded);
    stage.assert_unchanged(2, VIP, reloaded);
    assert_no_priority_0(stage, 1, reloaded);
    // Adverts continue without a pause.
    let sent = stage.lab.adverts(1, reloaded);
    let pause = sent.windows(2).map(|pair| pair[1].0 - pair[0].0).max().expect("several");
    assert!(pause < high.interval() * 2 + s(0.2) + e2e::stalled(), "a pause of {pause:?}");
}

fn added(stage: &mut Stage) {
    const NEW: &str = "198.51.100.101";
    let (high, low) = pair(stage);
    let [high, low] = [high, low].map(|conf| conf.vips(&[VIP, NEW]));
    reload(stage, 2, &low.to_string());
    let reloaded = reload(stage, 1, &high.to_string());
    stage.wait_acquired(1, NEW, reloaded, s(0.5));
    stage.assert_unchanged(1, VIP, reloaded);
    stage.wait_advert(1, reloaded, s(0.5), "both addresses", |it| {
        it.addresses == [ip(VIP), ip(NEW)]
    });
    stage.wait_adverts(1, 5, high.interval());
    stage.assert_unchanged(2, VIP, reloaded);
    assert_no_priority_0(stage, 1, reloaded);
}

/// Queued announcements would draw clients away from the machine that has the address now.
fn unannounced(stage: &mut Stage) {
    const OLD: &str = "198.51.100.101";
    let conf = Conf::v3()
        .preceded_by("global_defs {\n  vrrp_garp_interval 0.1\n}")
        .with("garp_master_repeat 100")
        .vips(&[VIP, OLD]);
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, OLD, started, conf.down());
    let conf = conf.vips(&[VIP]);
    let reloaded = reload(stage, 1, &conf.to_string());
    stage.wait_released(1, OLD, reloaded, s(0.5));
    stage.wait_adverts(1, 1, conf.interval());
    let gone = stage.lab.now();
    stage.wait_adverts(1, 4, conf.interval());
    assert!(!announced(stage, 1, VIP, gone).is_empty(), "the other one is still announced");
    assert_eq!(announced(stage, 1, OLD, gone).len(), 0);
}

fn kept(stage: &mut Stage) {
    const SHARED: &str = "198.51.100.101";
    let conf =
        Conf::v3().preceded_by("global_defs {\n  vrrp_garp_interval 0.1\n}").vips(&[VIP, SHARED]);
    let other = Conf::v3()
        .name("B", 52)
        .with("garp_master_repeat 100")
        .with("garp_master_delay 0")
        .vips(&[SHARED]);
    let started = stage.start_text(1, &format!("{conf}{other}"));
    stage.wait_acquired(1, SHARED, started, conf.down());
    let conf = conf.vips(&[VIP]);
    reload(stage, 1, &format!("{conf}{other}"));
    stage.wait_adverts(1, 4, conf.interval());
    let since = stage.lab.now();
    stage.wait_adverts(1, 8, conf.interval());
    assert!(!announced(stage, 1, SHARED, since).is_empty());
}

fn removed(stage: &mut Stage) {
    const OLD: &str = "198.51.100.101";
    let (high, low) = (Conf::v3().priority(150).vips(&[VIP, OLD]), Conf::v3().vips(&[VIP, OLD]));
    let started = stage.start(1, &high);
    stage.wait_acquired(1, OLD, started, high.down());
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    let [high, low] = [high, low].map(|conf| conf.vips(&[VIP]));
    let reloaded = reload(stage, 1, &high.to_string());
    reload(stage, 2, &low.to_string());
    stage.wait_released(1, OLD, reloaded, s(0.5));
    stage.wait_advert(1, reloaded, s(0.5), "one address", |it| it.addresses == [ip(VIP)]);
    stage.wait_adverts(1, 5, high.interval());
    stage.assert_unchanged(1, VIP, reloaded);
    stage.assert_unchanged(2, VIP, reloaded);
}

fn priority(stage: &mut Stage) {
    let (high, low) = pair(stage);
    let reloaded = reload(stage, 1, &high.clone().priority(50).to_string());
    stage.wait_advert(1, reloaded, s(0.5), "priority 50", |it| it.priority == 50);
    stage.wait_acquired(2, VIP, reloaded, low.down());
    stage.wait_released(1, VIP, reloaded, low.down());
    let reloaded = reload(stage, 1, &high.to_string());
    stage.wait_acquired(1, VIP, reloaded, high.down());
}

fn interval(stage: &mut Stage) {
    let (high, _) = pair(stage);
    let slower = Conf { advert: 0.4, ..high };
    let reloaded = reload(stage, 1, &slower.to_string());
    let (changed, _) =
        stage.wait_advert(1, reloaded, s(0.5), "interval 40", |it| it.interval == 40);
    stage.wait_adverts(1, 6, slower.interval());
    stage.assert_unchanged(1, VIP, reloaded);
    stage.assert_unchanged(2, VIP, reloaded);
    let sent = stage.lab.adverts(1, changed + s(0.5));
    let shortest = sent.windows(2).map(|pair| pair[1].0 - pair[0].0).min().expect("several");
    assert!(shortest + e2e::stalled() > s(0.3), "two within {shortest:?}");
}

fn instances(stage: &mut Stage) {
    const OTHER: &str = "198.51.100.200";
    let (high, _) = pair(stage);
    let other = Conf::v3().priority(150).name("B", 52).vips(&[OTHER]);
    let reloaded = reload(stage, 1, &format!("{high}{other}"));
    stage.wait_acquired(1, OTHER, reloaded, other.down());
    let reloaded = reload(stage, 1, &high.to_string());
    stage.wait_released(1, OTHER, reloaded, s(0.5));
    let is_priority_0 = |it: &lab::packet::Advert| it.vrid == 52 && it.priority == 0;
    stage.wait_advert(1, reloaded, s(0.5), "priority 0 of the other", is_priority_0);
    stage.wait_adverts(1, 3, high.interval());
    stage.assert_unchanged(1, VIP, reloaded);
    stage.assert_unchanged(2, VIP, reloaded);
}

fn unknown_keyword(stage: &mut Stage) {
    let (high, _) = pair(stage);
    let reloaded = reload(stage, 1, &high.clone().with("no_such_word 5").to_string());
    stage.wait_adverts(1, 8, high.interval());
    stage.assert_unchanged(1, VIP, reloaded);
    stage.assert_unchanged(2, VIP, reloaded);
    assert_no_priority_0(stage, 1, reloaded);
}

/// With an unusable file, Standfast keeps the running configuration and Keepalived 2.2.7 exits.
fn broken(stage: &mut Stage) {
    let conf = Conf::v3().priority(150);
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let wrong = Conf { interface: "eth7", ..conf.clone() };
    let reloaded = reload(stage, 1, &wrong.to_string());
    if stage.first.is_standfast() {
        stage.wait_adverts(1, 8, conf.interval());
        stage.assert_unchanged(1, VIP, reloaded);
        assert_no_priority_0(stage, 1, reloaded);
        assert!(stage.lab.daemon(1).running());
    } else {
        assert!(stage.lab.daemon(1).wait_exit(s(8.0)).is_some(), "Keepalived ends");
    }
}

/// Without a file, Standfast keeps the running configuration and Keepalived removes the address.
fn missing(stage: &mut Stage) {
    let conf = Conf::v3().priority(150);
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    std::fs::remove_file(stage.lab.node(1).outer_path("/run/keepalived.conf")).expect("remove");
    let reloaded = stage.lab.now();
    stage.lab.daemon(1).reload();
    if stage.first.is_standfast() {
        stage.wait_adverts(1, 8, conf.interval());
        stage.assert_unchanged(1, VIP, reloaded);
    } else {
        stage.wait_released(1, VIP, reloaded, s(1.0));
    }
}

fn storm(stage: &mut Stage) {
    let (high, _) = pair(stage);
    let reloaded = stage.lab.now();
    for _ in 0..10 {
        stage.lab.daemon(1).reload();
        stage.lab.daemon(2).reload();
    }
    stage.wait_adverts(1, 10, high.interval());
    stage.assert_unchanged(1, VIP, reloaded);
    stage.assert_unchanged(2, VIP, reloaded);
    assert!(stage.lab.daemon(1).running() && stage.lab.daemon(2).running());
}
