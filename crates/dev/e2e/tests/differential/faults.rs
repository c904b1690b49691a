//! Faults: pulled cables, silent packet loss, killed processes and addresses that another program
//! removes.

use lab::journal::{contains, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP, VIP6};
use crate::differential::differences::{Difference, shows};
use crate::differential::packets::announced;
use crate::differential::stage::{Stage, assert_duration, ip, s};

/// The hooks for both directions.
const BOTH: &[&str] = &["input", "output"];
/// The only traffic that firewalld accepts while it reloads.
const ESTABLISHED: &str = "ct state established,related accept";
/// Rules that arrive just too late for a BFD session: only the packets after its loss pass (a state other than Up).
const JUST_TOO_LATE: &str = "iif lo accept; udp dport 8784 @th,72,2 != 3 accept";

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("cable_pulled_and_back", |stage| cable(stage, &Conf::v3(), VIP)),
    Scenario::new("cable_pulled_and_back_ipv6", |stage| cable(stage, &Conf::v3_ipv6(), VIP6)),
    Scenario::new("cable_pulled_with_the_usual_file", usual_file),
    Scenario::new("cable_pulled_with_fast_takeover", fast_takeover),
    Scenario::new("firewalld_reloads_on_the_master", |stage| {
        filter_closes(stage, 1, BOTH, ESTABLISHED);
    }),
    Scenario::new("firewalld_reloads_on_the_backup", |stage| {
        filter_closes(stage, 2, BOTH, ESTABLISHED);
    }),
    Scenario::new("firewall_of_the_backup_is_flushed", |stage| filter_closes(stage, 2, BOTH, "")),
    Scenario::new("ufw_reloads_on_the_backup", |stage| filter_closes(stage, 2, &["input"], "")),
    Scenario::new("ufw_reloads_on_the_master", |stage| filter_closes(stage, 1, &["input"], "")),
    Scenario::new("ufw_lets_bfd_in_before_adverts", |stage| {
        filter_closes(stage, 2, &["input"], JUST_TOO_LATE);
    }),
    Scenario::new("backup_is_moved_by_its_hypervisor", backup_moved),
    Scenario::new("backup_takes_over_and_fails_unnoticed", |stage| fails_unnoticed(stage, false))
        .links(2)
        .standfast_only(),
    Scenario::new("backup_with_a_bfd_instance_fails_unnoticed", |stage| {
        fails_unnoticed(stage, true);
    })
    .links(2)
    .standfast_only(),
    Scenario::new("udev_gives_a_vmac_a_strict_filter", strict_filter).alone(),
    Scenario::new("silent_network", silent_network),
    Scenario::new("rule_for_the_source_of_adverts", source_rule).alone(),
    Scenario::new("role_killed_while_master", role_killed),
    Scenario::new("role_killed_while_backup", backup_role_killed),
    Scenario::new("parent_killed", parent_killed),
    Scenario::new("master_killed_and_started_again", killed_and_started).standfast_only(),
    Scenario::new("address_deleted_by_another_program", address_deleted),
    Scenario::new("address_deleted_while_backup_is_away", address_deleted_alone),
    Scenario::new("own_address_removed_and_back", own_address).alone(),
    Scenario::new("unicast_source_is_away_for_a_moment", source_away).standfast_only(),
    Scenario::new("priority_255_loses_its_address", priority_255_loses_its_address),
    Scenario::new("vip_set_by_hand_is_no_source", vip_by_hand),
    Scenario::new("direct_cable_dies_with_the_master", direct_cable).links(2).alone(),
    Scenario::new("interface_set_down_and_up", interface_down),
    Scenario::new("client_sees_planned_stop", planned_stop),
];

/// Starts n1 as master with priority 150 and n2 as backup with 100. Returns both configurations.
fn pair(stage: &mut Stage, conf: &Conf, vip: &str) -> (Conf, Conf) {
    let (high, low) = (conf.clone().priority(150), conf.clone());
    let started = stage.start(1, &high);
    stage.wait_acquired(1, vip, started, high.down());
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    stage.assert_unchanged(2, vip, started);
    (high, low)
}

fn cable(stage: &mut Stage, conf: &Conf, vip: &str) {
    let (high, low) = pair(stage, conf, vip);
    let pulled = stage.lab.pull(1, 0).expect("pull");
    let last = stage.last_advert(1, pulled);
    // The master loses its carrier and releases the address. The backup waits for its full timer.
    stage.wait_released(1, vip, pulled, s(0.0));
    stage.wait_log(1, "Entering FAULT STATE", pulled, s(0.0));
    let taken = stage.wait_acquired(2, vip, pulled, low.down());
    assert_duration(taken - last, low.down());
    let plugged = stage.lab.plug(1, 0).expect("plug");
    stage.wait_acquired(1, vip, plugged, high.down());
    stage.wait_released(2, vip, plugged, high.down());
    stage.wait_adverts(1, 3, high.interval());
    stage.assert_holds(1, vip, true);
    stage.assert_holds(2, vip, false);
}

/// Waits until n2 monitors its master by BFD, if this pair supports that.
fn wait_for_bfd(stage: &Stage) {
    if stage.uses_bfd() {
        let status = || stage.lab.node(2).command("/run/lab/standfast status").unwrap_or_default();
        eventually("n2 uses BFD", s(10.0), || contains(status(), "s (BFD) if the master fails"));
    }
}

/// A machine's firewall drops all packets at its `hooks` for a second, except those that `passes` accepts. No takeover
/// happens.
fn filter_closes(stage: &mut Stage, node: usize, hooks: &[&str], passes: &str) {
    let nft = |stage: &Stage, text: &str| {
        stage.lab.node(node).run_with_input(&["nft", "-f", "-"], text).expect("nft");
    };
    let table = |name: &str, policy: &str, rule: &str| {
        let chain = |hook| {
            format!(
                "chain {hook} {{ type filter hook {hook} priority 0; policy {policy}; {rule}\n}}\n"
            )
        };
        format!(
            "table inet {name} {{\n{}}}\n",
            hooks.iter().map(chain).collect::<Vec<_>>().concat()
        )
    };
    nft(stage, &table("usual", "accept", ESTABLISHED));
    let (high, _) = pair(stage, &Conf::fast(), VIP);
    wait_for_bfd(stage);
    let closed = stage.lab.now();
    nft(stage, &table("closed", "drop", passes));
    std::thread::sleep(s(1.0));
    nft(stage, "delete table inet closed\n");
    stage.wait_adverts(1, 1, high.interval());
    stage.assert_unchanged(2, VIP, closed);
}

/// The backup is suspended, and resumes shortly before its network does. No takeover happens.
fn backup_moved(stage: &mut Stage) {
    let (high, _) = pair(stage, &Conf::fast(), VIP);
    wait_for_bfd(stage);
    let (role, stopped) = (role(stage, 2), stage.lab.now());
    kill(role, Signal::SIGSTOP).expect("stop");
    stage.lab.mute(2, 0).expect("cut off");
    std::thread::sleep(s(0.6));
    kill(role, Signal::SIGCONT).expect("continue");
    std::thread::sleep(s(0.5));
    stage.lab.unmute(2, 0).expect("reconnect");
    stage.wait_adverts(1, 1, high.interval());
    stage.assert_unchanged(2, VIP, stopped);
}

/// The master is cut off briefly, while the backup takes over the clients and enters FAULT. The master receives no
/// advert from it, but must still announce the address again.
fn fails_unnoticed(stage: &mut Stage, has_session: bool) {
    let conf = Conf::fast().with("garp_master_delay 0").with("track_interface {\n eth1\n }");
    let towards = |node: u8| {
        let timers = "min_rx 100\n min_tx 100";
        let session = format!("bfd_instance P {{\n neighbor_ip 198.51.100.{node}\n {timers}\n}}");
        conf.clone().preceded_by(if has_session { &session } else { "" })
    };
    let (high, low) = (towards(2).priority(150), towards(1));
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, high.interval());
    stage.assert_unchanged(2, VIP, started);
    wait_for_bfd(stage);
    let cut = stage.lab.mute(1, 0).expect("cut off");
    stage.wait_acquired(2, VIP, cut, low.down());
    let pulled = stage.lab.pull(2, 1).expect("pull");
    stage.wait_released(2, VIP, pulled, s(2.0));
    let back = stage.lab.unmute(1, 0).expect("reconnect");
    let again = || announced(stage, 1, VIP, back).pop();
    eventually("n1 announces the address again", s(10.0), again);
}

/// A network manager removes the master's own address and adds it again. No takeover may happen: the master would not
/// notice it, and the clients would stay with the backup.
fn source_away(stage: &mut Stage) {
    let high = Conf::fast().unicast(1, &[1, 2]).priority(150);
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    stage.start(2, &Conf::fast().unicast(2, &[1, 2]));
    wait_for_bfd(stage);
    let removed = stage.lab.now();
    stage.lab.node(1).command("ip address del 198.51.100.1/24 dev eth0").expect("ip");
    std::thread::sleep(s(1.0));
    stage.lab.node(1).command("ip address add 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_adverts(1, 1, high.interval());
    stage.assert_unchanged(2, VIP, removed);
}

/// The master loses its own address, and an administrator sets the VIP there before that is back. The other node has
/// the VIP by then, so its kernel would drop adverts from it.
fn vip_by_hand(stage: &mut Stage) {
    let (high, low) = pair(stage, &Conf::v3(), VIP);
    let removed = stage.lab.now();
    stage.lab.node(1).command("ip address del 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_acquired(2, VIP, removed, low.down());
    stage.wait_released(1, VIP, removed, s(0.0));
    let back = stage.lab.now();
    for address in [&format!("{VIP}/32"), "198.51.100.1/24"] {
        stage.lab.node(1).command(&format!("ip address add {address} dev eth0")).expect("ip");
    }
    stage.wait_released(2, VIP, back, high.down());
}

/// Many users give the preferred node priority 255, although its VIP floats like any other. Losing its own address also
/// removes its routes.
fn priority_255_loses_its_address(stage: &mut Stage) {
    let backup = Conf::v3();
    // With a longer prefix the VIP is not removed together with the node's own address.
    let preferred = backup.clone().vips(&[&format!("{VIP}/32")]).priority(255);
    let started = stage.start(1, &preferred);
    stage.wait_acquired(1, VIP, started, preferred.down());
    let listening = stage.start(2, &backup);
    stage.wait_backup(2, listening);
    stage.wait_adverts(1, 2, preferred.interval());
    let removed = stage.lab.now();
    stage.lab.node(1).command("ip address del 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_acquired(2, VIP, removed, backup.down());
    stage.wait_released(1, VIP, removed, s(0.0));
    let back = stage.lab.now();
    stage.lab.node(1).command("ip address add 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_released(2, VIP, back, preferred.down());
}

/// Sets a strict `rp_filter` on the VMAC, as udev does on each new interface if `sysctl.d` says so.
fn strict_filter(stage: &mut Stage) {
    const FILE: &str = "/proc/sys/net/ipv4/conf/v0/rp_filter";
    let conf = Conf::v3().with("use_vmac v0");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let node = stage.lab.node(1);
    node.run_with_input(&["tee", FILE], "1\n").expect("the setting");
    let expected = if shows(&stage.subject(1), Difference::RestoresAddress) { "0" } else { "1" };
    let has_value =
        || (node.command(&format!("cat {FILE}")).ok()?.trim() == expected).then_some(());
    eventually(&format!("rp_filter is {expected}"), s(5.0), has_value);
}

/// With one advert per second and no BFD, a short gap causes no failover, and a failover takes three intervals.
fn usual_file(stage: &mut Stage) {
    let (high, low) = pair(stage, &Conf::v2(), VIP);
    let cut = stage.lab.mute(1, 0).expect("cut off");
    std::thread::sleep(s(0.5));
    stage.lab.unmute(1, 0).expect("reconnect");
    stage.wait_adverts(1, 1, high.interval());
    stage.assert_unchanged(2, VIP, cut);
    for node in [1, 2] {
        let sockets = stage.lab.node(node).command("ss -Huan").expect("ss");
        assert_eq!(sockets.trim(), "", "UDP sockets of n{node}");
    }
    let pulled = stage.lab.pull(1, 0).expect("pull");
    let last = stage.last_advert(1, pulled);
    assert_duration(stage.wait_acquired(2, VIP, pulled, low.down()) - last, low.down());
}

fn fast_takeover(stage: &mut Stage) {
    let (_, low) = pair(stage, &Conf::fast(), VIP);
    wait_for_bfd(stage);
    let pulled = stage.lab.pull(1, 0).expect("pull");
    let last = stage.last_advert(1, pulled);
    let taken = stage.wait_acquired(2, VIP, pulled, low.down());
    if stage.uses_bfd() {
        assert!(taken - pulled < s(1.0) + e2e::stalled(), "taken over after {:?}", taken - pulled);
    } else {
        assert_duration(taken - last, low.down());
    }
}

/// Neither node sees a fault. Both are master until the network is back, and then the higher priority wins.
fn silent_network(stage: &mut Stage) {
    let (high, low) = pair(stage, &Conf::v3(), VIP);
    let cut = stage.lab.mute(1, 0).expect("cut off");
    let last = stage.last_advert(1, cut);
    let taken = stage.wait_acquired(2, VIP, cut, low.down());
    assert_duration(taken - last, low.down());
    stage.wait_adverts(1, 2, high.interval());
    stage.assert_unchanged(1, VIP, cut);
    let healed = stage.lab.unmute(1, 0).expect("reconnect");
    stage.wait_released(2, VIP, healed, high.interval());
    stage.assert_unchanged(1, VIP, cut);
}

/// A gateway routes its network's traffic to an uplink. Adverts to its peer must not take that route.
fn source_rule(stage: &mut Stage) {
    let conf = Conf::v3()
        .unicast(1, &[1, 2])
        .with("virtual_routes {\n default via 198.51.100.253 table 9\n }")
        .with("virtual_rules {\n from 198.51.100.0/24 table 9 priority 5\n }");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    stage.wait_adverts(1, 3, conf.interval());
}

/// The pid of the VRRP process.
fn role(stage: &Stage, node: usize) -> Pid {
    let roles = stage.lab.daemon(node).roles();
    assert_eq!(roles.len(), 1, "one child, the VRRP process: {roles:?}");
    Pid::from_raw(roles[0])
}

fn role_killed(stage: &mut Stage) {
    let (high, _) = pair(stage, &Conf::v3(), VIP);
    let old = role(stage, 1);
    let killed = stage.lab.now();
    kill(old, Signal::SIGKILL).expect("kill");
    let (_, advert) =
        stage.wait_advert(1, killed, high.down() + s(2.0), "the old priority", |it| {
            it.priority == 150
        });
    assert_eq!(advert.addresses, [ip(VIP)]);
    stage.wait_adverts(1, 5, high.interval());
    assert_ne!(role(stage, 1), old);
    stage.assert_holds(1, VIP, true);
    stage.assert_holds(2, VIP, false);
    if shows(&stage.first, Difference::SurvivesKill) {
        stage.assert_unchanged(1, VIP, killed);
        stage.assert_unchanged(2, VIP, killed);
        let has_resigned = stage.lab.adverts(1, killed).into_iter().any(|(_, it)| it.priority == 0);
        assert!(!has_resigned, "priority 0 was sent although the node stayed MASTER");
    }
}

fn backup_role_killed(stage: &mut Stage) {
    let (high, low) = pair(stage, &Conf::v3(), VIP);
    let killed = stage.lab.now();
    kill(role(stage, 2), Signal::SIGKILL).expect("kill");
    stage.wait_adverts(1, 8, high.interval());
    stage.assert_unchanged(2, VIP, killed);
    stage.assert_unchanged(1, VIP, killed);
    // The restarted backup can still take over.
    let stopping = stage.stop(1);
    stage.wait_acquired(2, VIP, stopping, low.down());
}

/// The VRRP process must exit when its parent dies.
fn parent_killed(stage: &mut Stage) {
    let (_, low) = pair(stage, &Conf::v3(), VIP);
    let killed = stage.lab.now();
    stage.lab.daemon(1).signal(Signal::SIGKILL);
    stage.wait_released(1, VIP, killed, s(0.5));
    let (resigned, _) = stage.wait_advert(1, killed, s(0.0), "priority 0", |it| it.priority == 0);
    let taken = stage.wait_acquired(2, VIP, killed, low.skew());
    assert_duration(taken - resigned, low.skew());
}

/// The kernel of n1 keeps responding for the address, and may keep the clients, until the next daemon removes it.
fn killed_and_started(stage: &mut Stage) {
    let conf = Conf::fast().with("nopreempt").with("garp_master_delay 60");
    let (high, low) = pair(stage, &conf, VIP);
    wait_for_bfd(stage);
    let killed = stage.lab.now();
    let daemon = stage.lab.daemon(1);
    // Stop all processes first, or one would notice the death of another and remove the address.
    for pid in daemon.tree() {
        kill(Pid::from_raw(pid), Signal::SIGSTOP).expect("a process of the daemon");
    }
    daemon.kill_tree();
    stage.wait_acquired(2, VIP, killed, low.down());
    stage.wait_adverts(2, 1, low.interval());
    let started = stage.start(1, &high);
    let removed = stage.wait_released(1, VIP, started, s(2.0));
    let again = || announced(stage, 2, VIP, removed).pop();
    eventually("n2 announces the address again", s(5.0), again);
}

fn address_deleted(stage: &mut Stage) {
    let (high, _) = pair(stage, &Conf::v3(), VIP);
    let deleted = stage.lab.now();
    stage.lab.node(1).command(&format!("ip addr del {VIP}/32 dev eth0")).expect("ip");
    let lost = stage.wait_released(1, VIP, deleted, s(0.0));
    let back = stage.wait_acquired(1, VIP, deleted, high.down() + high.interval());
    stage.wait_adverts(1, 3, high.interval());
    stage.assert_holds(1, VIP, true);
    stage.assert_holds(2, VIP, false);
    let has_resigned = stage.lab.adverts(1, deleted).into_iter().any(|(_, it)| it.priority == 0);
    if shows(&stage.first, Difference::RestoresAddress) {
        assert_duration(back - deleted, s(0.0));
        assert!(back - lost < high.skew() * 4 + e2e::stalled(), "put back after {:?}", back - lost);
        assert!(!has_resigned, "priority 0 was sent although the node stayed MASTER");
        stage.assert_unchanged(2, VIP, deleted);
    } else {
        assert!(has_resigned, "Keepalived gives up for one cycle");
    }
}

fn address_deleted_alone(stage: &mut Stage) {
    let (high, _) = pair(stage, &Conf::v3(), VIP);
    stage.stop(2);
    let deleted = stage.lab.now();
    stage.lab.node(1).command(&format!("ip addr del {VIP}/32 dev eth0")).expect("ip");
    stage.wait_acquired(1, VIP, deleted, high.down() + high.interval());
    stage.wait_adverts(1, 2, high.interval());
    stage.assert_holds(1, VIP, true);
}

/// Without an address of its own there is no source for the advertisements.
fn own_address(stage: &mut Stage) {
    let conf = Conf::v3().priority(150);
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let node = stage.lab.node(1);
    let removed = stage.lab.now();
    node.command("ip addr del 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_log(1, "Entering FAULT STATE", removed, s(0.5));
    stage.wait_released(1, VIP, removed, s(0.5));
    let restored = stage.lab.now();
    stage.lab.node(1).command("ip addr add 198.51.100.1/24 dev eth0").expect("ip");
    stage.wait_acquired(1, VIP, restored, conf.down());
}

/// Adverts use a dedicated cable. When the master is powered off, the backup loses the carrier there, and its network
/// manager removes the address.
fn direct_cable(stage: &mut Stage) {
    let conf = Conf::v3().vips(&[&format!("{VIP} dev eth1")]).with("dont_track_primary");
    let (high, low) = (conf.clone().unicast(1, &[1, 2]).priority(150), conf.unicast(2, &[1, 2]));
    let started = stage.start(1, &high);
    stage.wait_acquired(1, VIP, started, high.down());
    let listening = stage.start(2, &low);
    stage.wait_backup(2, listening);
    let pulled = stage.lab.pull(2, 0).expect("pull");
    stage.lab.node(2).command("ip addr del 198.51.100.2/24 dev eth0").expect("ip");
    stage.wait_acquired(2, VIP, pulled, low.down());
}

fn interface_down(stage: &mut Stage) {
    let (high, low) = pair(stage, &Conf::v3(), VIP);
    let down = stage.lab.now();
    stage.lab.node(1).command("ip link set eth0 down").expect("ip");
    stage.wait_acquired(2, VIP, down, low.down());
    stage.wait_released(1, VIP, down, s(0.5));
    let up = stage.lab.now();
    stage.lab.node(1).command("ip link set eth0 up").expect("ip");
    stage.wait_acquired(1, VIP, up, high.down());
    stage.wait_released(2, VIP, up, high.down());
}

/// What the client sees of a planned stop.
fn planned_stop(stage: &mut Stage) {
    let (_, low) = pair(stage, &Conf::v3(), VIP);
    let meter = stage.lab.meter(ip(VIP), s(0.001)).expect("meter");
    assert!(meter.wait_reply(stage.lab.now(), s(2.0)).is_some(), "the address responds");
    let stopping = stage.stop(1);
    let taken = stage.wait_acquired(2, VIP, stopping, low.skew());
    assert!(meter.wait_reply(taken + s(0.02), s(3.0)).is_some(), "the new master responds");
    let outage = meter.outage_since(stopping).longest;
    if shows(&stage.first, Difference::MakesBeforeBreak) {
        assert!(
            outage < low.skew() + e2e::stalled(),
            "make before break, yet an outage of {outage:?}"
        );
    } else {
        // The address is removed just before or after the priority 0 advert, and the backup waits for its skew time.
        assert_duration(outage, low.skew());
    }
}
