//! Invalid packets, and packets for other routers, change nothing.

use lab::crafted::CraftedAdvert;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP};
use crate::differential::stage::{Stage, assert_duration, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("valid_advert_of_higher_priority_wins", valid_advert_wins).alone(),
    Scenario::new("wrong_time_to_live", |stage| invalid_advert_is_ignored(stage, |it| it.ttl = 64))
        .alone(),
    Scenario::new("wrong_checksum", |stage| {
        invalid_advert_is_ignored(stage, |it| it.checksum_error = 1);
    })
    .alone(),
    Scenario::new("wrong_version", |stage| invalid_advert_is_ignored(stage, |it| it.version = 2))
        .alone(),
    Scenario::new("unknown_version", |stage| invalid_advert_is_ignored(stage, |it| it.version = 7))
        .alone(),
    Scenario::new("wrong_type", |stage| invalid_advert_is_ignored(stage, |it| it.kind = 2)).alone(),
    Scenario::new("other_virtual_router", |stage| {
        invalid_advert_is_ignored(stage, |it| it.vrid = 99);
    })
    .alone(),
    Scenario::new("truncated", |stage| invalid_advert_is_ignored(stage, |it| it.max_len = 10))
        .alone(),
    Scenario::new("nearly_empty", |stage| invalid_advert_is_ignored(stage, |it| it.max_len = 3))
        .alone(),
    Scenario::new("rejected_packets_do_not_silence_a_master", not_silenced).alone(),
    Scenario::new("priority_0_from_another_node_triggers_an_advert", priority_0).alone(),
];

fn valid_advert() -> CraftedAdvert {
    CraftedAdvert::v3(51, 200, 20, VIP.parse().expect("an address"))
}

fn start_master(stage: &mut Stage) -> Conf {
    let conf = Conf::v3().priority(150);
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    conf
}

/// Shows that crafted adverts are received at all, so that the other scenarios can fail.
fn valid_advert_wins(stage: &mut Stage) {
    let conf = start_master(stage);
    let sent = stage.send_advert(&valid_advert());
    stage.wait_released(1, VIP, sent, s(0.0));
    let back = stage.wait_acquired(1, VIP, sent, conf.down());
    assert_duration(back - sent, conf.down());
}

fn invalid_advert_is_ignored(stage: &mut Stage, corrupt: impl Fn(&mut CraftedAdvert)) {
    let conf = start_master(stage);
    let mut advert = valid_advert();
    corrupt(&mut advert);
    let since = stage.lab.now();
    for _ in 0..5 {
        stage.send_advert(&advert);
        stage.wait_adverts(1, 1, conf.interval() * 2);
    }
    stage.assert_unchanged(1, VIP, since);
    assert!(stage.lab.daemon(1).running());
}

/// Keepalived restarts its advertisement timer on every packet for its virtual router, even a rejected one, and so
/// stops sending. Standfast ignores rejected packets.
fn not_silenced(stage: &mut Stage) {
    let conf = start_master(stage);
    let mut advert = valid_advert();
    advert.checksum_error = 1;
    let since = stage.lab.now();
    let end = since + s(2.0);
    while stage.lab.now() < end {
        stage.send_advert(&advert);
        std::thread::sleep(s(0.05));
    }
    let sent = stage.lab.adverts(1, since).into_iter().filter(|(at, _)| *at < end).count();
    if stage.first.is_standfast() {
        let missed = e2e::stalled().div_duration_f64(conf.interval()) as usize;
        assert!(sent + missed >= 8, "only {sent} advertisements in 2 s");
    }
    stage.wait_adverts(1, 2, conf.interval());
    stage.assert_unchanged(1, VIP, since);
}

/// A master that receives priority 0 from another node sends an advert at once (RFC 9568, section 6.4.3).
fn priority_0(stage: &mut Stage) {
    let conf = start_master(stage);
    let mut advert = valid_advert();
    advert.priority = 0;
    let since = stage.send_advert(&advert);
    let (advertised, _) =
        stage.wait_advert(1, since, s(0.0), "its priority", |it| it.priority == 150);
    assert_duration(advertised - since, s(0.0));
    stage.wait_adverts(1, 2, conf.interval());
    stage.assert_unchanged(1, VIP, since);
}
