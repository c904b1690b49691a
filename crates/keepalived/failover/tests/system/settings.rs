//! Kernel settings that an administrator changes while the role runs.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use control::supervisor::{FromRole, ToRole};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use crate::reload::{Fifo, reload};
use crate::{Node, WAIT_LIMIT, instance, ip};

pub(crate) const TESTS: &[(&str, fn())] = &[
    ("vmac_gets_ipv6_back", vmac_gets_ipv6_back),
    ("refused_ipv6_is_a_fault", refused_ipv6_is_a_fault),
    ("ipv6_lost_on_the_parent_causes_a_fault", ipv6_lost_on_the_parent_causes_a_fault),
    ("vmac_follows_the_ipv6_state_of_its_parent", vmac_follows_the_ipv6_state_of_its_parent),
    ("protodown_is_a_fault", protodown_is_a_fault),
    ("router_without_a_socket_does_not_take_over", router_without_a_socket_does_not_take_over),
    ("a_changed_fault_outlasts_a_crash", a_changed_fault_outlasts_a_crash),
    ("unknown_saved_cause_loses_no_address", unknown_saved_cause_loses_no_address),
    ("a_loosened_filter_outlasts_a_stop", a_loosened_filter_outlasts_a_stop),
    ("a_tightened_filter_outlasts_a_stop", a_tightened_filter_outlasts_a_stop),
    ("others_keep_their_rp_filter", others_keep_their_rp_filter),
    ("backup_vmac_ignores_a_new_default_rp_filter", backup_vmac_ignores_a_new_default_rp_filter),
    ("backup_keeps_no_loose_filter", backup_keeps_no_loose_filter),
    ("inherited_vmac_keeps_no_filter", inherited_vmac_keeps_no_filter),
    ("lost_events_leave_no_filter", lost_events_leave_no_filter),
    ("another_daemon_keeps_its_arp_settings", another_daemon_keeps_its_arp_settings),
];

fn disable_ipv6(name: &str, value: &str) {
    sys::sysctl::write(&format!("net/ipv6/conf/{name}/disable_ipv6"), value).unwrap();
}

/// `sysctl -p` writes `all/disable_ipv6` again. A BACKUP would miss adverts, and a MASTER lose its addresses.
fn vmac_gets_ipv6_back() {
    let switch_off = || {
        disable_ipv6("all", "1");
        disable_ipv6("near", "0");
    };
    let text = instance("A", 51, "fe80::7/64\n }\n use_vmac\n track_script {");
    ip("address add fe80::1/64 dev near nodad");
    let mut backup = Node::start(&text.replace("advert_int 0.1", "advert_int 40"));
    backup.await_message(&FromRole::Ready);
    switch_off();
    let deadline = Instant::now() + WAIT_LIMIT;
    while sys::sysctl::read("net/ipv6/conf/vrrp.51/disable_ipv6").unwrap() != "0" {
        assert!(Instant::now() < deadline, "IPv6 stays off");
        std::thread::sleep(Duration::from_millis(5));
    }
    backup.send(&ToRole::Stop, &[]);
    backup.await_exit();
    let mut master = Node::start(&text);
    master.await_address("fe80::7", true);
    switch_off();
    master.await_address("fe80::7", true);
}

/// The machine's routes are gone too. A MASTER would keep its addresses, but reach no client outside their subnet.
fn ipv6_lost_on_the_parent_causes_a_fault() {
    let text = "vrrp_sync_group G {\n group {\n A\n B\n }\n}\n".to_owned()
        + &instance("A", 51, "fe80::7/64\n }\n use_vmac\n track_script {")
        + &instance("B", 52, "198.51.100.100/24");
    let mut node = Node::start(&text);
    node.await_address("fe80::7", true);
    node.await_address("198.51.100.100", true);
    disable_ipv6("all", "1");
    node.await_address("198.51.100.100", false);
    node.crash(&text);
    node.await_message(&FromRole::Ready);
    let setting = sys::sysctl::read("net/ipv6/conf/vrrp.51/disable_ipv6").unwrap();
    assert_eq!(setting, "1", "a restart must not enable IPv6");
    disable_ipv6("near", "0");
    ip("address add fe80::1/64 dev near nodad");
    node.await_address("fe80::7", true);
}

/// What matters is whether the parent loses routes now, not its state at the start.
fn vmac_follows_the_ipv6_state_of_its_parent() {
    let text = "vrrp_sync_group G {\n group {\n A\n B\n }\n}\n".to_owned()
        + &instance("A", 51, "fe80::7/64\n }\n use_vmac\n track_script {")
        + &instance("B", 52, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    // The role checks IPv6 right after `rp_filter`, so the second reset shows that the first check has ended.
    let await_check = |node: &mut Node| {
        let filter = "net/ipv4/conf/all/rp_filter";
        for _ in 0..2 {
            sys::sysctl::write(filter, "2").unwrap();
            node.await_until(|_| sys::sysctl::read(filter).unwrap() == "0");
        }
    };
    let mut node = Node::start(&text);
    node.await_address("fe80::7", true);
    disable_ipv6("near", "1");
    await_check(&mut node);
    disable_ipv6("all", "1");
    node.await_address("fe80::7", true);
    node.await_address("198.51.100.100", true);
    disable_ipv6("near", "0");
    await_check(&mut node);
    disable_ipv6("all", "1");
    node.await_address("198.51.100.100", false);
}

/// In a container IPv6 cannot be enabled. The sync group has to move, or no node has its IPv6 address.
fn refused_ipv6_is_a_fault() {
    // The mounts are those of this thread, and end with it.
    let container = || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let outside = File::options().write(true).open("/proc/sys/net/ipv6/conf/all/disable_ipv6");
        let outside = outside.unwrap();
        for arguments in ["--make-rprivate /", "-o bind,ro /proc/sys /proc/sys"] {
            assert!(Command::new("mount").args(arguments.split(' ')).status().unwrap().success());
        }
        let text = "vrrp_sync_group G {\n group {\n A\n B\n }\n}\n".to_owned()
            + &instance("A", 51, "fe80::7/64\n }\n use_vmac\n track_script {")
            + &instance("B", 52, "198.51.100.100/24");
        let mut node = Node::start(&text);
        node.await_address("fe80::7", true);
        for (setting, holds) in [(b"1", false), (b"0", true)] {
            node.await_address("198.51.100.100", !holds);
            outside.write_all_at(setting, 0).unwrap();
            node.await_address("198.51.100.100", holds);
        }
        node.await_address("fe80::7", true);
    };
    std::thread::spawn(container).join().unwrap();
}

/// The VMAC sends nothing, while adverts continue through its parent.
fn protodown_is_a_fault() {
    let vips = "198.51.100.100/24\n }\n use_vmac\n vmac_xmit_base\n track_script {";
    let mut node = Node::start(&instance("A", 51, vips));
    node.await_address("198.51.100.100", true);
    ip("link set vrrp.51 protodown on");
    node.await_address("198.51.100.100", false);
    ip("link set vrrp.51 protodown off");
    node.await_address("198.51.100.100", true);
}

/// It would be a second MASTER, and its announcements would draw the clients of the first.
fn router_without_a_socket_does_not_take_over() {
    let memberships = "/proc/sys/net/ipv4/igmp_max_memberships";
    std::fs::write(memberships, "0").unwrap();
    let fifo = Fifo::new();
    let text = fifo.setting.clone() + &instance("A", 51, "198.51.100.100/24");
    let mut node = Node::start(&text);
    let output = fifo.read_until(&["\"A\" FAULT"]);
    assert!(!output.contains("MASTER") && !node.has("198.51.100.100"), "{output}");
    let text = text + &instance("last", 52, "198.51.100.101/24");
    reload(&node, &text);
    let output = fifo.read_until(&["\"last\" FAULT"]);
    assert!(!output.contains("\"A\""), "a reload must not end the fault: {output}");
    node.await_message(&FromRole::Reloaded { generation: 2 });
    node.crash(&text);
    node.await_message(&FromRole::Ready);
    reload(&node, &(text + &instance("later", 53, "198.51.100.102/24")));
    let output = fifo.read_until(&["\"later\" FAULT"]);
    assert!(!output.contains("\"A\""), "a restart must not end the fault: {output}");
    std::fs::write(memberships, "20").unwrap();
    node.await_address("198.51.100.100", true);
}

/// The interface appears, but its socket fails: the router stays in FAULT, without an event that would save it.
fn a_changed_fault_outlasts_a_crash() {
    let fifo = Fifo::new();
    let text = fifo.setting.clone()
        + &instance("A", 51, "203.0.113.100/24").replace("near", "late")
        + &instance("B", 52, "198.51.100.100/24\n }\n track_interface {\n late");
    let mut node = Node::start(&text);
    fifo.read_until(&["\"A\" FAULT", "\"B\" FAULT"]);
    node.await_message(&FromRole::Ready);
    std::fs::write("/proc/sys/net/ipv4/igmp_max_memberships", "0").unwrap();
    ip("link add late type veth peer name other");
    ip("address add 203.0.113.1/24 dev late");
    ip("link set other up");
    ip("link set late up");
    let output = fifo.read_until(&["\"B\" MASTER"]);
    assert!(!output.contains("\"A\""), "{output}");
    node.crash(&text);
    node.await_message(&FromRole::Ready);
    reload(&node, &(text + &instance("last", 53, "198.51.100.101/24")));
    let output = fifo.read_until(&["\"last\" FAULT"]);
    assert!(!output.contains("\"A\""), "{output}");
}

/// A downgrade finds causes that it does not know.
fn unknown_saved_cause_loses_no_address() {
    let text = instance("A", 51, "198.51.100.100/24");
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    // The role saves its state before it responds.
    reload(&node, &text);
    node.await_message(&FromRole::Reloaded { generation: 2 });
    node.role.kill().unwrap();
    node.role.wait().unwrap();
    let path = node.directory.path().join("store");
    let mut store = std::fs::read(&path).unwrap();
    let key = b"\"because\":\"";
    let ends: Vec<_> = (0..store.len()).filter(|&end| store[..end].ends_with(key)).collect();
    assert!(!ends.is_empty());
    for end in ends {
        store[end] = b'?';
    }
    std::fs::write(path, store).unwrap();
    node.crash(&text);
    node.await_message(&FromRole::Ready);
    assert!(!node.was_removed("198.51.100.100"));
}

/// Restoring a strict filter at a stop would drop asymmetrically routed packets.
fn a_loosened_filter_outlasts_a_stop() {
    let key = |name: &str| format!("net/ipv4/conf/{name}/rp_filter");
    let level = |name: &str| sys::sysctl::read(&key(name)).unwrap();
    let text = instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    for (loosened, after) in [("all", ["2", "0"]), ("near", ["1", "2"])] {
        for (name, value) in [("near", "0"), ("all", "1")] {
            sys::sysctl::write(&key(name), value).unwrap();
        }
        let mut node = Node::start(&text);
        node.await_address("198.51.100.100", true);
        sys::sysctl::write(&key(loosened), "2").unwrap();
        node.await_until(|_| level("all") == "0");
        node.send(&ToRole::Stop, &[]);
        node.await_exit();
        assert_eq!(["all", "near"].map(level), after, "{loosened}");
    }
}

/// The loose filter that we copied to the other interfaces would override the strict one of `all`.
fn a_tightened_filter_outlasts_a_stop() {
    let key = |name: &str| format!("net/ipv4/conf/{name}/rp_filter");
    let level = |name: &str| sys::sysctl::read(&key(name)).unwrap();
    for (name, value) in [("default", "0"), ("near", "0"), ("all", "2")] {
        sys::sysctl::write(&key(name), value).unwrap();
    }
    let (mut node, _) = backup_with_vmac();
    sys::sysctl::write(&key("all"), "1").unwrap();
    node.await_until(|_| level("all") == "0");
    // The role saves its state before it responds.
    node.send(&ToRole::ReloadRefused { reason: String::new() }, &[]);
    node.await_message(&FromRole::RefusalNoted);
    let text = instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    node.crash(&text.replace("advert_int 0.1", "advert_int 40"));
    node.await_message(&FromRole::Ready);
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    assert_eq!(["all", "default", "near"].map(level), ["1", "0", "0"]);
}

/// A VMAC needs `all/rp_filter` to be 0, and other interfaces depend on that setting.
fn others_keep_their_rp_filter() {
    let key = |name| format!("net/ipv4/conf/{name}/rp_filter");
    let levels = |names: [&'static str; 4]| names.map(|it| sys::sysctl::read(&key(it)).unwrap());
    for (name, level) in [("default", "0"), ("near", "0"), ("far", "2"), ("all", "1")] {
        sys::sysctl::swap(&key(name), level).unwrap();
    }
    let text = instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    let mut node = Node::start(&text.replace("advert_int 0.1", "advert_int 0.25"));
    node.await_address("198.51.100.100", true);
    assert_eq!(levels(["all", "default", "near", "far"]), ["0", "1", "1", "2"]);
    // As `sysctl -p` does.
    sys::sysctl::swap(&key("all"), "1").unwrap();
    node.await_until(|_| levels(["all", "default", "near", "far"]) == ["0", "1", "1", "2"]);
    assert_eq!(sys::sysctl::read(&key("vrrp.51")).unwrap(), "0");
    // As `sysctl --system` does, if a later file overrides the distribution's.
    sys::sysctl::swap(&key("near"), "0").unwrap();
    let started = Instant::now();
    sys::sysctl::swap(&key("all"), "1").unwrap();
    std::thread::sleep(Duration::from_millis(20));
    sys::sysctl::swap(&key("all"), "0").unwrap();
    if started.elapsed() < Duration::from_millis(200) {
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(levels(["all", "default", "near", "far"]), ["0", "1", "0", "2"]);
    }
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    assert_eq!(levels(["all", "default", "near", "far"]), ["1", "0", "0", "2"]);
}

/// A BACKUP with a VMAC, and a function that reads the VMAC's `rp_filter`.
fn backup_with_vmac() -> (Node, impl Fn() -> Option<String>) {
    let text = instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    let mut node = Node::start(&text.replace("advert_int 0.1", "advert_int 40"));
    let of_vmac = |key: &str| sys::sysctl::read(&format!("net/ipv4/conf/vrrp.51/{key}")).ok();
    // The response is sent in a later turn than the settings are written.
    node.await_until(|_| of_vmac("arp_ignore").is_some_and(|it| it == "1"));
    node.send(&ToRole::ReloadRefused { reason: String::new() }, &[]);
    node.await_message(&FromRole::RefusalNoted);
    (node, move || of_vmac("rp_filter"))
}

/// The kernel silently copies `default` to interfaces that never had an address. The BACKUP would miss adverts.
fn backup_vmac_ignores_a_new_default_rp_filter() {
    sys::sysctl::swap("net/ipv4/conf/default/rp_filter", "0").unwrap();
    let (_node, level) = backup_with_vmac();
    sys::sysctl::swap("net/ipv4/conf/default/rp_filter", "1").unwrap();
    assert_eq!(level().unwrap(), "0");
    // As MASTER it would not answer ARP.
    sys::sysctl::swap("net/ipv4/conf/default/arp_filter", "1").unwrap();
    assert_eq!(sys::sysctl::read("net/ipv4/conf/vrrp.51/arp_filter").unwrap(), "0");
}

/// On an interface without addresses a loose filter drops what a strict one does: the adverts of the MASTER.
fn backup_keeps_no_loose_filter() {
    let (mut node, _) = backup_with_vmac();
    for name in ["vrrp.51", "all"] {
        let key = format!("net/ipv4/conf/{name}/rp_filter");
        sys::sysctl::swap(&key, "2").unwrap();
        node.await_until(|_| sys::sysctl::read(&key).unwrap() == "0");
    }
    assert_eq!(sys::sysctl::read("net/ipv4/conf/near/rp_filter").unwrap(), "2");
}

/// Enables the filters while the role is stopped, and waits until they are reset after `then`.
fn assert_filters_are_reset(before: impl FnOnce(), then: impl FnOnce(&mut Node, Pid)) {
    let (mut node, _) = backup_with_vmac();
    let keys = ["vrrp.51", "all"].map(|name| format!("net/ipv4/conf/{name}/rp_filter"));
    let role = Pid::from_raw(node.role.id().try_into().unwrap());
    kill(role, Signal::SIGSTOP).unwrap();
    waitpid(role, Some(WaitPidFlag::WUNTRACED)).unwrap();
    before();
    for key in &keys {
        sys::sysctl::swap(key, "1").unwrap();
    }
    then(&mut node, role);
    node.await_until(|_| keys.iter().all(|key| sys::sysctl::read(key).unwrap() == "0"));
}

/// `sysctl --system` has run between two processes.
fn inherited_vmac_keeps_no_filter() {
    let text = instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    assert_filters_are_reset(|| (), |node, _| node.crash(&text.replace("int 0.1", "int 40")));
}

fn lost_events_leave_no_filter() {
    let flood = || {
        for level in ["1", "0"].repeat(30_000) {
            sys::sysctl::write("net/ipv4/conf/far/rp_filter", level).unwrap();
        }
    };
    assert_filters_are_reset(flood, |_, role| kill(role, Signal::SIGCONT).unwrap());
}

/// Without them the parent would reply for the addresses on that daemon's VMAC. Other macvlans do not need them.
fn another_daemon_keeps_its_arp_settings() {
    let keys = ["arp_ignore", "arp_filter"].map(|key| format!("net/ipv4/conf/near/{key}"));
    ip("link add link near name other type macvlan");
    for is_vmac in ["0", "1"] {
        sys::sysctl::write("net/ipv4/conf/other/accept_local", is_vmac).unwrap();
        for key in &keys {
            sys::sysctl::write(key, "0").unwrap();
        }
        let (mut node, _) = backup_with_vmac();
        node.send(&ToRole::Stop, &[]);
        node.await_exit();
        assert_eq!(keys.each_ref().map(|key| sys::sysctl::read(key).unwrap()), [is_vmac; 2]);
    }
}
