//! The output of `standfast status --check` when a Keepalived peer rejects our adverts, takes the
//! address and then stops sending.

use lab::journal::{contains, eventually};
use lab::packet::Packet;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP};
use crate::differential::stage::{Stage, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("silent_master_with_another_password", |stage| {
        silent_master(stage, &password("ours"), &password("theirs"));
    })
    .beside_keepalived(),
    Scenario::new("silent_master_with_other_addresses", |stage| {
        silent_master(stage, &Conf::v2(), &Conf::v2().vips(&[VIP, "198.51.100.101"]));
    })
    .beside_keepalived(),
    Scenario::new("no_arp_probe_with_a_virtual_mac", virtual_mac).beside_keepalived(),
];

fn password(word: &str) -> Conf {
    Conf::v2().with(format!("authentication {{\n auth_type PASS\n auth_pass {word}\n }}"))
}

/// Starts both nodes with mismatched configurations, so that both become MASTER.
fn split(stage: &mut Stage, ours: &Conf, theirs: &Conf) {
    let started = stage.start(1, &ours.clone().priority(150));
    stage.wait_acquired(1, VIP, started, ours.down());
    let started = stage.start(2, theirs);
    stage.wait_acquired(2, VIP, started, theirs.down() * 2);
}

/// Waits until `standfast status --check` on the first machine prints `wanted`.
#[track_caller]
fn wait_for_check(stage: &Stage, wanted: &str) {
    let check = ["/run/lab/standfast", "status", "--check"];
    let output = || stage.lab.node(1).output(&check).expect("it runs");
    eventually(wanted, s(20.0), || contains(output(), wanted));
}

fn silent_master(stage: &mut Stage, ours: &Conf, theirs: &Conf) {
    const CRITICAL: &str = "CRITICAL: A: 198.51.100.2 is MASTER as well";
    split(stage, ours, theirs);
    let found = format!("198.51.100.2 also replies to ARP for {VIP}");
    assert!(stage.lab.daemon(1).wait_line(&found, s(0.0), s(20.0)).is_some(), "not `{found}`");
    wait_for_check(stage, CRITICAL);

    // A restarted role must detect the other master without any advert.
    let role = stage.lab.daemon(1).roles()[0];
    kill(Pid::from_raw(role), Signal::SIGKILL).expect("kill");
    wait_for_check(stage, CRITICAL);

    stage.stop(2);
    stage.start(2, ours);
    wait_for_check(stage, "OK: ");
}

/// No ARP probe is sent with a VMAC, because the reply would move the switch's entry to the other node.
fn virtual_mac(stage: &mut Stage) {
    let conf = |word| password(word).with("use_vmac");
    split(stage, &conf("ours"), &conf("theirs"));
    stage.wait_adverts(1, 5, Conf::v2().interval());
    let is_probe = |it: &Packet| matches!(it, Packet::Arp(arp) if arp.sender.is_unspecified());
    assert!(
        !stage.lab.frames().with_entries(|frames| frames.iter().any(|it| is_probe(&it.packet)))
    );
}
