//! Master election and its timing: versions, address families, multicast and unicast,
//! authentication, preemption.

use std::time::Duration;

use lab::journal::{contains, eventually, satisfies};

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP, VIP6, VIP6_LOCAL};
use crate::differential::stage::{Stage, assert_duration, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("v3_ipv4_multicast", |stage| life_cycle(stage, |_| Conf::v3())),
    Scenario::new("v3_ipv6_multicast", |stage| life_cycle(stage, |_| Conf::v3_ipv6())),
    Scenario::new("v3_ipv4_unicast", |stage| life_cycle(stage, |n| Conf::v3().unicast(n, &[1, 2]))),
    Scenario::new("v3_ipv6_unicast", |stage| {
        life_cycle(stage, |n| Conf::v3_ipv6().unicast(n, &[1, 2]));
    }),
    Scenario::new("v2_ipv4_multicast", |stage| life_cycle(stage, |_| Conf::v2())),
    Scenario::new("v2_ipv4_unicast", |stage| life_cycle(stage, |n| Conf::v2().unicast(n, &[1, 2]))),
    Scenario::new("v2_password", |stage| life_cycle(stage, |_| Conf::v2().with(PASS))),
    Scenario::new("v2_authentication_header", |stage| life_cycle(stage, |_| Conf::v2().with(AH))),
    Scenario::new("v2_authentication_header_unicast", |stage| {
        life_cycle(stage, |n| Conf::v2().with(AH).unicast(n, &[1, 2]));
    }),
    // Keepalived 2.2.7 does not know the keyword yet.
    Scenario::new("v3_checksum_without_pseudo_header", |stage| {
        life_cycle(stage, |_| Conf::v3().with("v3_checksum_as_v2"));
    })
    .standfast_only(),
    Scenario::new("both_start_together", together),
    Scenario::new("wrong_password_is_rejected", wrong_password),
    Scenario::new("wrong_key_is_rejected", wrong_key),
    Scenario::new("other_interval_in_v2_is_rejected", other_interval),
    Scenario::new("other_interval_in_v3_is_adopted", adopted_interval),
    Scenario::new("equal_priority_higher_address_wins", equal_priority),
    Scenario::new("nopreempt_waits", nopreempt),
    Scenario::new("preempt_delay", preempt_delay),
    Scenario::new("owner_is_master_at_once", owner),
    Scenario::new("owner_with_a_second_address_returns", |stage| {
        stage.lab.node(1).command("ip address add 198.51.100.11/24 dev eth0").expect("ip");
        owner_returns(stage, |conf, _| conf);
    }),
    Scenario::new("owner_with_a_second_subnet_returns", |stage| {
        stage.lab.node(1).command("ip address add 203.0.113.1/24 dev eth0").expect("ip");
        stage
            .lab
            .node(2)
            .run_with_input(&["tee", "/proc/sys/net/ipv4/conf/eth0/rp_filter"], "1\n")
            .expect("the setting");
        owner_returns(stage, |conf, _| conf);
    })
    .standfast_only(),
    Scenario::new("owner_with_one_address_returns", |stage| owner_returns(stage, |conf, _| conf))
        .standfast_only(),
    Scenario::new("owner_awaits_its_only_address", owner_awaits_its_address).standfast_only(),
    Scenario::new("owner_with_one_address_returns_unicast", |stage| {
        owner_returns(stage, |conf, node| conf.unicast(node, &[1, 2]));
    })
    .standfast_only(),
    Scenario::new("ipv6_owner_boots_while_its_address_is_held", ipv6_owner_boots),
    Scenario::new("three_nodes_in_order", three_nodes).nodes(3),
    Scenario::new("split_brain_heals", split_brain),
    Scenario::new("two_instances_share_the_load", active_active),
];

const PASS: &str = "authentication {\n    auth_type PASS\n    auth_pass secret12\n  }";
const AH: &str = "authentication {\n    auth_type AH\n    auth_pass secret12\n  }";

/// The life cycle of a pair with priorities 150 (n1) and 100 (n2): n1 becomes master, stops, and returns.
fn life_cycle(stage: &mut Stage, conf: impl Fn(usize) -> Conf) {
    let (high, low) = (conf(1).priority(150), conf(2));
    let vip = if low.vips[0].contains(':') { VIP6 } else { VIP };
    let local = low.vips.iter().find(|it| *it == VIP6_LOCAL);

    let started = stage.start(1, &high);
    let first = stage.wait_acquired(1, vip, started, high.down());
    stage.assert_duration_since_start(1, first, high.down());
    stage.start(2, &low);
    let (_, advert) =
        stage.wait_advert(1, started, s(0.0), "priority 150", |it| it.priority == 150);
    assert_eq!((advert.version, advert.vrid, advert.kind), (high.version, 51, 1));
    // Keepalived 2.2.7 sends unicast IPv6 with the kernel's hop limit of 64; RFC 9568 wants 255.
    let unicast_ipv6 = advert.to.is_ipv6() && !advert.to.is_multicast();
    if stage.first.is_standfast() || !unicast_ipv6 {
        assert_eq!(advert.ttl, 255, "time to live");
    }
    assert_eq!(advert.tos, 0xc0, "class of service");
    let plain = high.lines.iter().any(|it| it == "v3_checksum_as_v2");
    assert_eq!(
        (advert.checksum_ok, advert.checksum_ok_plain),
        (!plain, plain || high.version == 2)
    );
    if let Some(local) = local {
        stage.assert_holds(1, local, true);
    }
    // The backup receives adverts, so nothing changes even after its timer would have expired.
    stage.wait_adverts(1, 6, high.interval());
    stage.assert_unchanged(2, vip, started);

    // A planned stop sends priority 0, and the backup waits only for its skew time.
    let stopping = stage.stop(1);
    let (resigned, _) = stage.wait_advert(1, stopping, s(0.0), "priority 0", |it| it.priority == 0);
    let second = stage.wait_acquired(2, vip, stopping, low.skew());
    assert_duration(second - resigned, low.skew());
    stage.assert_holds(1, vip, false);

    // The old master comes back and preempts, because its priority is higher.
    let back = stage.start(1, &high);
    let third = stage.wait_acquired(1, vip, back, high.down());
    stage.assert_duration_since_start(1, third, high.down());
    let lost = stage.wait_released(2, vip, back, s(0.0));
    let (advertised, _) =
        stage.wait_advert(1, back, s(0.0), "priority 150", |it| it.priority == 150);
    assert!(lost >= advertised, "n2 released the address before the first advert of n1");
    stage.stop(2);
    stage.stop(1);
    stage.assert_holds(1, vip, false);
}

/// Whichever node starts first, n1 ends up with the address and n2 without it.
fn together(stage: &mut Stage) {
    let (high, low) = (Conf::v3().priority(150), Conf::v3());
    let started = stage.start(2, &low);
    stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    stage.wait_adverts(1, 6, high.interval());
    stage.assert_holds(1, VIP, true);
    stage.assert_holds(2, VIP, false);
}

/// Two nodes that reject each other's adverts are both master.
fn both_masters(stage: &mut Stage, one: &Conf, two: &Conf) {
    let started = stage.start(1, one);
    stage.start(2, two);
    stage.wait_acquired(1, VIP, started, one.down());
    stage.wait_acquired(2, VIP, started, two.down());
    // Keepalived restarts its advert timer when it rejects a packet, so one node may be silent. Count the adverts of
    // either node.
    for _ in 0..3 {
        stage.wait_any_advert(one.interval());
    }
    stage.assert_holds(1, VIP, true);
    stage.assert_holds(2, VIP, true);
}

fn wrong_password(stage: &mut Stage) {
    let other = PASS.replace("secret12", "secret13");
    both_masters(stage, &Conf::v2().with(PASS).priority(150), &Conf::v2().with(other));
}

fn wrong_key(stage: &mut Stage) {
    let other = AH.replace("secret12", "secret13");
    both_masters(stage, &Conf::v2().with(AH).priority(150), &Conf::v2().with(other));
}

fn other_interval(stage: &mut Stage) {
    let two = Conf { advert: 2.0, ..Conf::v2() };
    both_masters(stage, &Conf::v2().priority(150), &two);
}

/// A version 3 backup uses the master's interval for its own timer.
fn adopted_interval(stage: &mut Stage) {
    let master = Conf { advert: 0.5, ..Conf::v3() }.priority(150);
    let backup = Conf::v3();
    let started = stage.start(1, &master);
    stage.wait_acquired(1, VIP, started, master.down());
    let listening = stage.start(2, &backup);
    // Its own interval would give the master 0.72 s; the master's gives it 1.8 s.
    stage.wait_adverts(1, 3, master.interval());
    stage.assert_unchanged(2, VIP, listening);
    let cut = stage.lab.mute(1, 0).expect("cut off");
    let last = stage.last_advert(1, cut);
    let down = master.interval() * 3 + backup.skew().mul_f64(0.5 / 0.2);
    assert_duration(stage.wait_acquired(2, VIP, cut, down) - last, down);
}

/// Both are master while they are isolated. Afterwards the node with the higher address stays master.
fn equal_priority(stage: &mut Stage) {
    let conf = Conf::v3();
    stage.lab.mute(1, 0).expect("cut off");
    let started = stage.start(1, &conf);
    stage.start(2, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    stage.wait_acquired(2, VIP, started, conf.down());
    let healed = stage.lab.unmute(1, 0).expect("reconnect");
    stage.wait_released(1, VIP, healed, conf.interval());
    stage.wait_adverts(2, 3, conf.interval());
    stage.assert_unchanged(2, VIP, healed);
}

fn nopreempt(stage: &mut Stage) {
    let (high, low) = (Conf::v3().priority(150).with("nopreempt"), Conf::v3());
    let started = stage.start(2, &low);
    stage.wait_acquired(2, VIP, started, low.down());
    let late = stage.start(1, &high);
    stage.wait_log(1, "Entering BACKUP STATE", late, s(2.0));
    stage.wait_adverts(2, 8, low.interval());
    stage.assert_unchanged(1, VIP, late);
    // It takes over when the master goes.
    let stopping = stage.stop(2);
    let (resigned, _) = stage.wait_advert(2, stopping, s(0.0), "priority 0", |it| it.priority == 0);
    assert_duration(stage.wait_acquired(1, VIP, stopping, high.skew()) - resigned, high.skew());
}

fn preempt_delay(stage: &mut Stage) {
    let delay = Duration::from_secs(2);
    let (high, low) = (Conf::v3().priority(150).with("preempt_delay 2"), Conf::v3());
    let started = stage.start(2, &low);
    stage.wait_acquired(2, VIP, started, low.down());
    let late = stage.start(1, &high);
    let master = stage.wait_acquired(1, VIP, late, delay + high.down());
    assert!(master - late >= delay, "preempted after {:?}", master - late);
    stage.wait_released(2, VIP, late, delay);
}

fn owner(stage: &mut Stage) {
    let (owner, backup) = (Conf::v3().priority(255), Conf::v3());
    let started = stage.start(2, &backup);
    stage.wait_acquired(2, VIP, started, backup.down());
    let late = stage.start(1, &owner);
    stage.assert_duration_since_start(1, stage.wait_acquired(1, VIP, late, s(0.0)), s(0.0));
    stage.wait_advert(1, late, s(0.0), "priority 255", |it| it.priority == 255);
    stage.wait_released(2, VIP, late, s(0.0));
}

/// The virtual IP is the owner's real address. The backup must receive the owner's adverts while it holds that address
/// itself.
fn owner_returns(stage: &mut Stage, on_node: fn(Conf, usize) -> Conf) {
    const OWNED: &str = "198.51.100.1";
    stage
        .lab
        .node(1)
        .run_with_input(&["tee", "/proc/sys/net/ipv4/conf/eth0/promote_secondaries"], "1\n")
        .expect("the setting");
    let conf = Conf::v3().vips(&["198.51.100.1/24"]);
    let (owner, backup) = (on_node(conf.clone().priority(255), 1), on_node(conf, 2));
    let started = stage.start(1, &owner);
    stage.wait_advert(1, started, owner.down(), "priority 255", |it| it.priority == 255);
    let listening = stage.start(2, &backup);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, owner.interval());
    let pulled = stage.lab.pull(1, 0).expect("pull");
    stage.wait_acquired(2, OWNED, pulled, backup.down());
    let back = stage.lab.plug(1, 0).expect("plug");
    stage.wait_released(2, OWNED, back, backup.down());
}

/// As with DHCP, the daemon starts before the owner has its only address.
fn owner_awaits_its_address(stage: &mut Stage) {
    const OWNED: &str = "198.51.100.1";
    let conf = Conf::v3().vips(&["198.51.100.1/24"]);
    stage.lab.node(1).command("ip address del 198.51.100.1/24 dev eth0").expect("ip");
    let waiting = stage.start(1, &conf.clone().priority(255));
    stage.wait_log(1, "FAULT", waiting, s(2.0));
    let started = stage.start(2, &conf);
    stage.wait_acquired(2, OWNED, started, conf.down());
    let added = stage.lab.now();
    stage.lab.node(1).command("ip address add 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_advert(1, added, s(1.0), "priority 255", |it| it.priority == 255);
}

/// The owner's network configuration adds the address before the daemon starts, and detects a duplicate.
fn ipv6_owner_boots(stage: &mut Stage) {
    let conf = Conf::v3_ipv6().vips(&[VIP6_LOCAL, &format!("{VIP6}/64")]);
    let started = stage.start(2, &conf);
    stage.wait_acquired(2, VIP6, started, conf.down());
    let shown = |stage: &Stage| {
        stage.lab.node(1).command(&format!("ip -6 address show dev eth0 to {VIP6}")).expect("ip")
    };
    let node = stage.lab.node(1);
    for key in ["accept_dad", "dad_transmits"] {
        node.run_with_input(&["tee", &format!("/proc/sys/net/ipv6/conf/eth0/{key}")], "1\n")
            .expect("the setting");
    }
    node.command(&format!("ip address add {VIP6}/64 dev eth0")).expect("ip");
    eventually("a duplicate is detected", s(10.0), || contains(shown(stage), "dadfailed"));
    let late = stage.start(1, &conf.priority(255));
    stage.wait_released(2, VIP6, late, s(1.0));
    let works = |text: &String| text.contains(VIP6) && !text.contains("tentative");
    eventually("the address is usable", s(10.0), || satisfies(shown(stage), works));
}

fn three_nodes(stage: &mut Stage) {
    let conf = |n: usize| Conf::v3().priority([200, 150, 100][n - 1]);
    let started = stage.start(1, &conf(1));
    stage.wait_acquired(1, VIP, started, conf(1).down());
    for node in [2, 3] {
        let listening = stage.start(node, &conf(node));
        stage.wait_backup(node, listening);
    }
    stage.wait_adverts(1, 6, conf(1).interval());
    stage.assert_unchanged(2, VIP, started);
    stage.assert_unchanged(3, VIP, started);
    let cut = stage.lab.pull(1, 0).expect("pull");
    stage.wait_acquired(2, VIP, cut, conf(2).down());
    stage.wait_adverts(2, 3, conf(2).interval());
    let cut = stage.lab.pull(2, 0).expect("pull");
    stage.wait_acquired(3, VIP, cut, conf(3).down());
    stage.assert_unchanged(3, "198.51.100.3", cut);
    let plugged = stage.lab.plug(2, 0).expect("plug");
    stage.wait_acquired(2, VIP, plugged, conf(2).down());
    stage.wait_released(3, VIP, plugged, conf(2).down());
}

fn split_brain(stage: &mut Stage) {
    let (high, low) = (Conf::v3().priority(150), Conf::v3());
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    // Start n2 only now: in a simultaneous start it could be MASTER briefly, which would look like the split.
    stage.start(2, &low);
    stage.wait_adverts(1, 3, high.interval());
    let cut = stage.lab.mute(2, 0).expect("cut off");
    stage.wait_acquired(2, VIP, cut, low.down());
    stage.assert_holds(1, VIP, true);
    let healed = stage.lab.unmute(2, 0).expect("reconnect");
    stage.wait_released(2, VIP, healed, high.interval());
    stage.wait_adverts(1, 3, high.interval());
    stage.assert_unchanged(1, VIP, healed);
    stage.assert_unchanged(2, "198.51.100.2", started);
}

/// Each node is master of one instance and backup of the other.
fn active_active(stage: &mut Stage) {
    const OTHER: &str = "198.51.100.200";
    let a = |priority| Conf::v3().priority(priority);
    let b = |priority| Conf::v3().priority(priority).name("B", 52).vips(&[OTHER]);
    let started = stage.start_text(1, &format!("{}{}", a(150), b(100)));
    stage.wait_acquired(1, VIP, started, a(150).down());
    stage.wait_acquired(1, OTHER, started, b(100).down());
    let second = stage.start_text(2, &format!("{}{}", a(100), b(150)));
    stage.wait_acquired(2, OTHER, second, b(150).down());
    stage.wait_released(1, OTHER, second, b(150).down());
    stage.wait_adverts(1, 6, a(150).interval());
    stage.assert_unchanged(2, VIP, started);
    stage.assert_unchanged(1, VIP, second);
    let cut = stage.lab.pull(1, 0).expect("pull");
    stage.wait_acquired(2, VIP, cut, a(100).down());
    stage.assert_unchanged(2, OTHER, cut);
}
