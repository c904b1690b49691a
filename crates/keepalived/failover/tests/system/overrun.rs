//! Recovery from lost netlink events and from a lack of descriptors.

use std::net::IpAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use netlink::Kernel as _;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use crate::{Node, WAIT_LIMIT, instance, ip};

/// An interface returns with its index, but without its groups. A node without them becomes a second MASTER.
pub(crate) fn groups_are_rejoined_after_lost_events() {
    let groups = ["224.0.0.18", "ff02::12"].map(|it| (50, it.parse::<IpAddr>().unwrap()));
    let await_groups = || {
        let deadline = Instant::now() + WAIT_LIMIT;
        while !groups.iter().all(|it| sys::memberships::all().contains(it)) {
            assert!(Instant::now() < deadline, "the groups are not joined");
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let recreate = || {
        ip("link del near");
        ip("link add near index 50 up type veth peer name far");
    };
    recreate();
    let node =
        Node::start(&(instance("A", 51, "198.51.100.100") + &instance("B", 52, "2001:db8::7")));
    await_groups();
    let role = Pid::from_raw(node.role.id().try_into().unwrap());
    kill(role, Signal::SIGSTOP).unwrap();
    waitpid(role, Some(WaitPidFlag::WUNTRACED)).unwrap();
    for level in ["1", "0"].repeat(30_000) {
        sys::sysctl::write("net/ipv4/conf/far/rp_filter", level).unwrap();
    }
    recreate();
    kill(role, Signal::SIGCONT).unwrap();
    await_groups();
}

/// Without `arp_ignore` the VMAC of a BACKUP answers for the machine's address, and draws the clients to itself.
pub(crate) fn settings_outlast_a_shortage() {
    sys::sysctl::write("net/ipv4/conf/default/arp_ignore", "0").unwrap();
    let mut node =
        Node::start(&instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {"));
    node.await_address("198.51.100.100", true);
    let role = format!("--pid={}", node.role.id());
    let limit = |option: &str| {
        assert!(Command::new("prlimit").arg(&role).arg(option).status().unwrap().success());
    };
    let is_created = |link: &netlink::Link| {
        link.name == "vrrp.51" && link.flags.contains(netlink::LinkFlags::UP)
    };
    limit("--nofile=3:");
    ip("link del vrrp.51");
    node.await_until(|node| node.kernel.links().unwrap().iter().any(is_created));
    limit("--nofile=1024:");
    let deadline = Instant::now() + WAIT_LIMIT;
    while sys::sysctl::read("net/ipv4/conf/vrrp.51/arp_ignore").unwrap() != "1" {
        assert!(Instant::now() < deadline, "the setting is not made");
        std::thread::sleep(Duration::from_millis(5));
    }
}
