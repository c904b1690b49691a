//! External changes to addresses, routes and rules: desired objects are restored, and pre-existing ones are kept.

#[path = "overrun.rs"]
pub(crate) mod overrun;

use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::time::{Duration, Instant};

use control::supervisor::{FromRole, Launch, Options, ToRole};
use netlink::Kernel as _;
use netlink::nftables::Watch;
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, socket};
use sys::channel::Incoming;

use crate::{Listener, Node, WAIT_LIMIT, encoded, instance, ip, wait};

/// An owner's address and the default route belong to the machine. They survive a lost carrier, a crash and a stop.
pub(crate) fn preexisting_objects_survive() {
    ip("route add default via 198.51.100.254 dev near");
    ip("address add 203.0.113.1/24 dev near");
    ip("rule add from 203.0.113.0/24 table 5 priority 500 protocol static");
    let text = "static_ipaddress {\n 203.0.113.1/24 dev near\n}
static_rules {\n from 203.0.113.0/24 table 5 priority 500\n}\n"
        .to_owned()
        + &instance(
            "A",
            51,
            "198.51.100.1/24\n 198.51.100.100/24\n }\n virtual_routes {
 default via 198.51.100.254 dev near",
        )
        .replace("priority 200", "priority 255");
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    ip("link set far down");
    node.await_address("198.51.100.100", false);
    ip("link set far up");
    node.await_address("198.51.100.100", true);
    node.crash(&text);
    node.await_message(&FromRole::Ready);
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    for address in ["198.51.100.1", "203.0.113.1"] {
        assert!(node.has(address) && !node.was_removed(address), "{address}");
    }
    assert!(!node.has("198.51.100.100"));
    assert!(node.has_route("0.0.0.0/0"));
    assert!(node.kernel.rules().unwrap().iter().any(|rule| rule.priority == Some(500)));
}

/// The host's network configuration sets the virtual IP first. The kernel would remove the secondary address with it.
pub(crate) fn primary_virtual_address_is_removed_as_a_leftover() {
    let (vip, own) = ("198.51.100.100", "198.51.100.1");
    for name in ["all", "near"] {
        sys::sysctl::swap(&format!("net/ipv4/conf/{name}/promote_secondaries"), "0").unwrap();
    }
    ip("link add side type veth peer name other");
    // `side` is down, so the instance stays in FAULT.
    let text = |vip: &str| instance("A", 51, &format!("{vip}/24\n }}\n track_interface {{\n side"));
    for occasion in ["start", "late address", "reload"] {
        ip("-4 address flush dev near");
        ip(&format!("address add {vip}/24 dev near"));
        ip("route add default via 198.51.100.254 dev near");
        if occasion != "late address" {
            ip(&format!("address add {own}/24 dev near"));
        }
        let mut node =
            Node::start(&text(if occasion == "reload" { "198.51.100.101" } else { vip }));
        node.await_message(&FromRole::Ready);
        assert_eq!(node.has(vip), occasion != "start", "{occasion}");
        if occasion == "late address" {
            ip(&format!("address add {own}/24 dev near"));
        } else if occasion == "reload" {
            let file = sys::memfd::sealed("test", &encoded(&text(vip))).unwrap();
            node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
        }
        node.await_address(vip, false);
        node.send(&ToRole::Stop, &[]);
        node.await_exit();
        assert!(node.has(own) && !node.was_removed(own), "{occasion}");
        assert!(node.has_route("0.0.0.0/0"), "{occasion}");
    }
}

/// The whole daemon is killed. The next one cannot be MASTER, so another node has the address.
pub(crate) fn an_owner_in_fault_keeps_no_leftovers() {
    let owner = |vips| instance("A", 51, vips).replace("priority 200", "priority 255");
    Node::start(&owner("198.51.100.100/24")).await_address("198.51.100.100", true);
    ip("link add side type veth peer name other");
    let mut node = Node::start(&owner("198.51.100.100/24\n }\n track_interface {\n side"));
    node.await_address("198.51.100.100", false);
    assert!(node.has("198.51.100.1"));
}

pub(crate) fn address_is_restored_when_ipv6_returns() {
    let vips = "198.51.100.100/24\n }\n virtual_ipaddress_excluded {\n 2001:db8::7/64";
    let off = "net/ipv6/conf/near/disable_ipv6";
    sys::sysctl::swap(off, "1").unwrap();
    let mut listener = Listener::new();
    let mut node = Node::start(&instance("A", 51, vips));
    node.await_address("198.51.100.100", true);
    // By then the kernel has refused it.
    listener.await_advert(3);
    assert!(!node.has("2001:db8::7"));
    sys::sysctl::swap(off, "0").unwrap();
    node.await_address("2001:db8::7", true);
    ip("link set near mtu 1200");
    node.await_address("2001:db8::7", false);
    let received = listener.received.len();
    listener.await_advert(received + 3);
    ip("link set near mtu 1500");
    node.await_address("2001:db8::7", true);
    assert!(!node.was_removed("198.51.100.100"));
}

/// New interfaces start without IPv6 here. The VMAC follows its parent's MTU down, but not up, so the role must restore
/// it. Meanwhile the whole sync group has to move to another node.
pub(crate) fn a_virtual_mac_keeps_ipv6() {
    let off = "net/ipv6/conf/default/disable_ipv6";
    sys::sysctl::swap(off, "1").unwrap();
    let vips = "fe80::7\n }\n use_vmac\n virtual_ipaddress_excluded {\n 2001:db8::7/64";
    let text = "vrrp_sync_group G {\n group {\n A\n B\n }\n}\n".to_owned()
        + &instance("A", 51, vips)
        + &instance("B", 52, "198.51.100.100/24");
    let mut node = Node::start(&text);
    node.await_address("2001:db8::7", true);
    node.await_address("198.51.100.100", true);
    let arp_ignore = sys::sysctl::read("net/ipv4/conf/vrrp.51/arp_ignore").unwrap();
    assert_eq!(arp_ignore, "1", "the VMAC would reply for the machine's IPv4 address");
    // The parent too gets the default when its MTU is back.
    sys::sysctl::swap(off, "0").unwrap();
    ip("link set near mtu 1200");
    node.await_address("2001:db8::7", false);
    node.await_address("198.51.100.100", false);
    ip("link set near mtu 1500");
    node.await_address("2001:db8::7", true);
}

/// As for a forwarded packet, the kernel can only send the neighbour solicitation from a link-local address.
pub(crate) fn a_virtual_mac_finds_its_neighbours() {
    ip("address add fe80::1/64 dev near nodad");
    ip("address add fe80::2/64 dev far nodad");
    ip("address add 2001:db8::9/128 dev far nodad");
    let mut node =
        Node::start(&instance("A", 51, "2001:db8::7/64\n }\n use_vmac\n track_script {"));
    node.await_address("2001:db8::7", true);
    let deadline = Instant::now() + WAIT_LIMIT;
    let known = || Command::new("ip").args(["neighbour", "show", "2001:db8::9"]).output().unwrap();
    while !String::from_utf8_lossy(&known().stdout).contains("lladdr") {
        assert!(Instant::now() < deadline, "the neighbour is not found");
        ip("neighbour replace 2001:db8::9 dev vrrp.51 use");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// `sysctl -p` may switch IPv6 on for all interfaces.
pub(crate) fn a_virtual_mac_of_ipv4_ignores_routers() {
    let mut node =
        Node::start(&instance("A", 51, "198.51.100.100\n }\n use_vmac\n track_script {"));
    node.await_address("198.51.100.100", true);
    assert_eq!(sys::sysctl::read("net/ipv6/conf/vrrp.51/accept_ra").unwrap(), "0");
}

pub(crate) fn virtual_mac_needs_no_ipv6_on_its_parent() {
    sys::sysctl::swap("net/ipv6/conf/near/disable_ipv6", "1").unwrap();
    let mut node = Node::start(&instance("A", 51, "fe80::7/64\n }\n use_vmac\n track_script {"));
    node.await_address("fe80::7", true);
}

/// The node stays MASTER throughout, so no takeover updates the neighbours.
pub(crate) fn a_new_mac_is_announced() {
    let vips = "198.51.100.100/24\n }\n dont_track_primary\n garp_master_delay 0\n track_script {";
    ip("link set near address 02:00:00:00:00:01");
    let _node = Node::start(&instance("A", 51, vips));
    await_announcement("198.51.100.100", "02:00:00:00:00:01");
    ip("link set near address 02:00:00:00:00:02");
    await_announcement("198.51.100.100", "02:00:00:00:00:02");
    ip("link set near down");
    ip("link set near address 02:00:00:00:00:03 up");
    await_announcement("198.51.100.100", "02:00:00:00:00:03");
}

/// Neighbours have learnt the former MAC from ARP requests.
pub(crate) fn new_mac_of_a_vmac_parent_is_announced() {
    let vips = "198.51.100.100/24\n }\n use_vmac\n garp_master_delay 0\n track_script {";
    let _node = Node::start(&instance("A", 51, vips));
    await_announcement("198.51.100.100", "00:00:5e:00:01:33");
    ip("neighbour flush dev far");
    ip("link set near address 02:00:00:00:00:02");
    await_announcement("198.51.100.100", "00:00:5e:00:01:33");
}

/// Waits until `far`, which sends no requests, has learnt this MAC for an address.
pub(crate) fn await_announcement(address: &str, mac: &str) {
    let deadline = Instant::now() + WAIT_LIMIT;
    let arguments = ["neighbour", "show", address, "dev", "far"];
    let known = || Command::new("ip").args(arguments).output().unwrap();
    while !String::from_utf8_lossy(&known().stdout).contains(mac) {
        assert!(Instant::now() < deadline, "{address} is not announced with {mac}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A process crashed before it could set the VMAC up.
pub(crate) fn incomplete_vmac_is_recreated() {
    ip("link add link near vrrp.51 address 00:00:5e:00:01:33 type macvlan mode private");
    let text = instance("A", 51, "198.51.100.100/24").replace("version 3", "version 3\n use_vmac");
    Node::start(&text).await_address("198.51.100.100", true);
    assert_eq!(sys::sysctl::read("net/ipv4/conf/vrrp.51/arp_ignore").unwrap(), "1");
}

/// Firewalls select their rules by interface group.
pub(crate) fn virtual_mac_inherits_the_group_of_its_parent() {
    ip("link set near group 7");
    let mut node =
        Node::start(&instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {"));
    node.await_address("198.51.100.100", true);
    let group = Command::new("ip").args(["link", "show", "group", "7"]).output().unwrap();
    assert!(String::from_utf8_lossy(&group.stdout).contains("vrrp.51"));
}

/// The kernel would answer the successor's gratuitous ARP from the virtual MAC, and switches would learn the old port.
pub(crate) fn resigning_vmac_ignores_gratuitous_arp() {
    let ignores_garp =
        || sys::sysctl::read("net/ipv4/conf/vrrp.51/drop_gratuitous_arp").unwrap() == "1";
    // An owner becomes MASTER at once, and waits an interval for a successor.
    let text = instance("A", 51, "198.51.100.100/24")
        .replace("priority 200\n advert_int 0.1", "priority 255\n advert_int 30\n use_vmac");
    let mut listener = Listener::new();
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    // A MASTER must learn that a gateway has moved.
    assert!(!ignores_garp());
    node.send(&ToRole::Stop, &[]);
    let deadline = Instant::now() + WAIT_LIMIT;
    while listener.resignations() == 0 {
        wait(listener.receiver.as_fd(), deadline);
    }
    assert!(node.has("198.51.100.100") && ignores_garp());
    // The next process finds the interface as a killed one has left it.
    drop(node);
    assert!(ignores_garp());
    let mut node = Node::start(&text);
    node.await_until(|_| !ignores_garp());
}

/// Otherwise the node would keep sending from a virtual MAC that sends no adverts, and switches would learn the old
/// port. Or it would reply to the successor's duplicate address detection.
pub(crate) fn exclusive_addresses_are_removed_immediately() {
    // An owner becomes MASTER at once, and waits an interval for a successor.
    let owner = |name, vrid, vips| {
        instance(name, vrid, vips)
            .replace("priority 200\n advert_int 0.1", "priority 255\n advert_int 40")
    };
    ip("address add fe80::1/64 dev near nodad");
    let text = owner("A", 51, "198.51.100.101/24 use_vmac")
        + &owner("B", 52, "2001:db8::102/64 -nodad")
        + &owner("C", 53, "2001:db8::103/64")
        + &owner("D", 54, "198.51.100.104/24")
            .replace("int 40", "int 40\n use_vmac\n vmac_xmit_base")
        + &owner("E", 55, "198.51.100.105/24").replace("int 40", "int 40\n use_vmac");
    let mut node = Node::start(&format!("child_wait_time 60\n{text}"));
    let exclusive = ["198.51.100.101", "2001:db8::102", "198.51.100.104"];
    let ordinary = ["2001:db8::103", "198.51.100.105"];
    for address in exclusive.iter().chain(&ordinary) {
        node.await_address(address, true);
    }
    node.send(&ToRole::Stop, &[]);
    for address in exclusive {
        node.await_address(address, false);
    }
    assert!(ordinary.iter().all(|address| node.has(address)));
}

pub(crate) fn virtual_macs_are_silent_at_a_stop() {
    virtual_macs_are_silent(|node| {
        node.send(&ToRole::Stop, &[]);
        node.await_exit();
    });
}

/// With `-V` the VMAC outlives the sockets that joined a group on it, and the kernel reports twice that they left.
pub(crate) fn a_virtual_mac_that_stays_is_silent() {
    let text = instance("A", 51, "198.51.100.100/24")
        .replace("priority 200\n advert_int 0.1", "priority 200\n advert_int 30\n use_vmac");
    let options = Options { keep_addresses: true, ..Options::default() };
    let mut node = Node::start_as(&text, Launch { options, ..Launch::default() });
    node.send(&ToRole::ReloadRefused { reason: String::new() }, &[]);
    node.await_message(&FromRole::RefusalNoted);
    let all = SockProtocol::EthAll;
    let frames = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, all).unwrap();
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    assert!(node.kernel.links().unwrap().iter().any(|link| link.name == "vrrp.51"));
    let deadline = Instant::now() + WAIT_LIMIT;
    let mut frame = [0; 80];
    // IGMP with one record: "change to include", for 224.0.0.18.
    while frame[23] != 2 || frame[46..54] != [3, 0, 0, 0, 224, 0, 0, 18] {
        wait(frames.as_fd(), deadline);
        recv(frames.as_raw_fd(), &mut frame, MsgFlags::empty()).unwrap();
        assert_ne!(frame[6..11], [0, 0, 0x5e, 0, 1], "{frame:02x?}");
    }
}

pub(crate) fn virtual_macs_are_silent_at_a_reload() {
    virtual_macs_are_silent(|node| {
        let text = instance("A", 50, "198.51.100.100/24");
        let file = sys::memfd::sealed("configuration", &encoded(&text)).unwrap();
        node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
        node.await_until(|node| {
            node.kernel.links().unwrap().iter().all(|link| !link.name.starts_with("vrrp"))
        });
    });
}

/// The kernel reports a moment later that it has left the multicast groups of removed addresses. If that came from a
/// virtual MAC, switches would send the successor's clients here.
fn virtual_macs_are_silent(remove: fn(&mut Node)) {
    ip("address add fe80::1/64 dev near nodad");
    let text = (51..55).map(|vrid| {
        instance(&format!("V{vrid}"), vrid, &format!("fe80::{vrid}/64")).replace(
            "priority 200",
            "priority 255\n use_vmac\n vmac_xmit_base\n garp_master_delay 0",
        )
    });
    let mut node = Node::start(&text.collect::<String>());
    (51..55).for_each(|vrid| node.await_address(&format!("fe80::{vrid}"), true));
    // The response is sent in a later turn than the announcements.
    node.send(&ToRole::ReloadRefused { reason: String::new() }, &[]);
    node.await_message(&FromRole::RefusalNoted);
    let all = SockProtocol::EthAll;
    let frames = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, all).unwrap();
    remove(&mut node);
    let mut frame = [0; 80];
    while recv(frames.as_raw_fd(), &mut frame, MsgFlags::MSG_DONTWAIT).is_ok() {
        assert_ne!(frame[6..11], [0, 0, 0x5e, 0, 2], "{frame:02x?}");
    }
}

/// In a container /proc/sys is read-only. Without `arp_ignore` a BACKUP's VMAC replies for the machine's own address.
pub(crate) fn settings_are_applied_in_a_container() {
    let of = |name: &str, keys: &[&str]| -> String {
        let read = |key| sys::sysctl::read(&format!("net/ipv4/conf/{name}/{key}")).unwrap();
        keys.iter().map(read).collect()
    };
    sys::sysctl::swap("net/ipv4/conf/default/rp_filter", "2").unwrap();
    let before = of("near", &["arp_ignore", "arp_filter"]);
    // The mounts are those of this thread, and end with it.
    let container = move || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        for arguments in ["--make-rprivate /", "-o bind,ro /proc/sys /proc/sys"] {
            assert!(Command::new("mount").args(arguments.split(' ')).status().unwrap().success());
        }
        let mut node =
            Node::start(&instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {"));
        node.await_address("198.51.100.100", true);
        let keys = ["arp_ignore", "accept_local", "promote_secondaries", "rp_filter"];
        assert_eq!(of("vrrp.51", &keys), "1110");
        assert_eq!(of("near", &["arp_ignore", "arp_filter"]), "11");
        node.send(&ToRole::Stop, &[]);
        node.await_exit();
        assert_eq!(of("near", &["arp_ignore", "arp_filter"]), before);
    };
    std::thread::spawn(container).join().unwrap();
}

/// Another interface has the VMAC's name, and a killed process has left a VMAC behind.
pub(crate) fn vip_is_not_added_to_a_foreign_interface() {
    let interface_of_vip = |node: &mut Node| {
        let vip = "198.51.100.100".parse::<std::net::IpAddr>().unwrap();
        let address = node.kernel.addresses().unwrap().into_iter().find(|it| it.ip == vip)?;
        let links = node.kernel.links().unwrap();
        links.into_iter().find(|link| link.index == address.ifindex).map(|link| link.name)
    };
    ip("link add vrrp.51 type bridge");
    ip("link set vrrp.51 up");
    ip("link add link near old address 00:00:5e:00:01:33 type macvlan mode private");
    ip("address add 198.51.100.100/24 dev old");
    let mut node =
        Node::start(&instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {"));
    node.await_until(|node| interface_of_vip(node).as_deref() == Some("vrrp1.51"));
}

/// The kernel silently drops an interface's routes with its last address.
pub(crate) fn routes_return_with_the_only_address() {
    ip("link add side type veth peer name other");
    ip("link set other up");
    ip("link set side up");
    ip("address add 203.0.113.1/25 dev side");
    let vips = "198.51.100.100/24\n }\n virtual_routes {\n 203.0.113.128/25 via 203.0.113.126";
    let mut node = Node::start(&instance("A", 51, vips));
    node.await_until(|node| node.has_route("203.0.113.128/25"));
    ip("address delete 203.0.113.1/25 dev side");
    assert!(!node.has_route("203.0.113.128/25"));
    ip("address add 203.0.113.1/25 dev side");
    node.await_until(|node| node.has_route("203.0.113.128/25"));
    ip("link set side down");
    assert!(!node.has_route("203.0.113.128/25"));
    ip("link set side up");
    node.await_until(|node| node.has_route("203.0.113.128/25"));
}

pub(crate) fn flushed_firewall_is_restored() {
    let nft = |arguments: &[&str]| {
        let output = Command::new("nft").args(arguments).output().expect("nft is installed");
        String::from_utf8(output.stdout).unwrap()
    };
    let mut watch = Watch::open().unwrap();
    let mut await_rules = || {
        let deadline = Instant::now() + WAIT_LIMIT;
        while !nft(&["list", "ruleset"]).contains("198.51.100.100") {
            wait(watch.as_fd(), deadline);
            watch.saw_removal("");
        }
    };
    let text = instance("A", 51, "198.51.100.100/24").replace("version 3", "version 3\n no_accept");
    let _node = Node::start(&text);
    await_rules();
    for _ in 0..2 {
        nft(&["flush", "ruleset"]);
        await_rules();
    }
    // Another daemon with the same table would undo each repair at once, so repairs must slow down.
    let is_slow = |_| {
        let flushed = Instant::now();
        nft(&["flush", "ruleset"]);
        await_rules();
        flushed.elapsed() >= Duration::from_secs(1)
    };
    assert!((0..20).any(is_slow));
}

/// A real server of direct routing has the address on `lo`, and serves it as a BACKUP.
pub(crate) fn no_accept_applies_only_to_a_master() {
    ip("address add 198.51.100.100/32 dev lo");
    ip("link add side type veth peer name other");
    ip("link set side up");
    let socket = std::net::UdpSocket::bind("198.51.100.100:0").unwrap();
    // The output chain rejects packets from a blocked address.
    let is_open = || socket.send_to(b"", "127.0.0.1:9").is_ok();
    let text = instance("A", 51, "198.51.100.100/24\n }\n no_accept\n track_interface {\n side");
    let mut watch = Watch::open().unwrap();
    let mut node = Node::start(&text);
    node.await_message(&FromRole::Ready);
    for _ in 0..2 {
        let deadline = Instant::now() + WAIT_LIMIT;
        while !is_open() {
            wait(watch.as_fd(), deadline);
            watch.saw_removal("");
        }
        ip("link set other up");
        node.await_until(|node| {
            let is_vip = |it: &netlink::Address| it.is_ours() && it.prefix_len == 24;
            node.kernel.addresses().unwrap().iter().any(is_vip)
        });
        assert!(!is_open());
        ip("link set other down");
    }
}

/// `notify_backup` still runs when the node becomes MASTER.
pub(crate) fn notify_master_waits_for_no_script() {
    let directory = tempfile::tempdir().unwrap();
    let output = directory.path().join("told");
    // It ends only after `notify_master` has run.
    let wait =
        format!("for i in `seq 400`; do test -s {} && break; sleep 0.01; done", output.display());
    let script = |first: &str, word: &str| {
        format!("\"/bin/sh -c '{first}; echo {word} >> {}'\"", output.display())
    };
    let scripts = format!(
        " notify_backup {}\n notify_master {}\n version 3",
        script(&wait, "backup"),
        script("true", "master")
    );
    let mut node =
        Node::start(&instance("A", 51, "198.51.100.100/24").replace(" version 3", &scripts));
    node.await_address("198.51.100.100", true);
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    // `notify_master` runs again if the other script ends after it, and before the stop.
    let output = std::fs::read_to_string(output).unwrap();
    assert!(
        ["master\nbackup\n", "master\nbackup\nmaster\n"].contains(&output.as_str()),
        "{output}"
    );
}

/// The kernel removes them with the address, which is put back without a transition.
pub(crate) fn routes_of_scripts_are_restored() {
    // The script adds an address to signal that the route exists.
    let script = |n: u8| {
        format!(
            " notify_master \"/bin/sh -c 'ip route add 203.0.113.{n} dev near src 198.51.100.100 \
             && ip address add 203.0.113.1{n} dev far'\"\n"
        )
    };
    let text =
        instance("A", 51, "198.51.100.100/24").replacen('\n', &format!("\n{}", script(1)), 1)
            + &instance("B", 52, "198.51.100.101/24")
            + &format!("vrrp_sync_group G {{\n group {{\n A\n B\n }}\n{}}}\n", script(2));
    let mut node = Node::start(&text);
    for done in ["203.0.113.11", "203.0.113.12"] {
        node.await_address(done, true);
        ip(&format!("address delete {done}/32 dev far"));
    }
    ip("address delete 198.51.100.100/24 dev near");
    node.await_address("203.0.113.11", true);
    node.await_address("203.0.113.12", true);
    assert!(!node.was_removed("198.51.100.101"));
}

/// The addresses take several batches, and `notify_master` may start a service on the last one.
pub(crate) fn scripts_find_all_addresses() {
    /// The script adds this address when it is done.
    const DONE: &str = "203.0.113.9";
    let directory = tempfile::tempdir().unwrap();
    let output = directory.path().join("told");
    let all: String = (1..=200).map(|last| format!("2001:db8::{last}/128\n")).collect();
    let more = format!(
        " notify_master \"/bin/sh -c 'grep -c ^20010db8 /proc/net/if_inet6 > {}; ip address add {DONE} dev near'\"\n \
         virtual_ipaddress_excluded {{\n{all} }}\n version 3",
        output.display()
    );
    let mut node =
        Node::start(&instance("A", 51, "198.51.100.100/24").replace(" version 3", &more));
    node.await_address(DONE, true);
    assert_eq!(std::fs::read_to_string(output).unwrap(), "200\n");
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
}

/// The session has been down since the start, and a reload makes the master track it.
pub(crate) fn a_dead_session_counts_once_tracked() {
    let text = |vips| {
        "bfd_instance path {\n neighbor_ip 198.51.100.2\n}\n".to_owned() + &instance("A", 51, vips)
    };
    let mut node = Node::start(&text("198.51.100.100/24"));
    node.await_address("198.51.100.100", true);
    for generation in [2, 3] {
        let tracks = if generation == 3 {
            "198.51.100.100/24\n }\n track_bfd {\n path"
        } else {
            "198.51.100.100/24"
        };
        let file = sys::memfd::sealed("configuration", &encoded(&text(tracks))).unwrap();
        node.send(&ToRole::Reload { generation }, &[file.as_fd()]);
        node.await_message(&FromRole::Reloaded { generation });
    }
    node.await_address("198.51.100.100", false);
}

/// Below an MTU of 1280 the kernel drops an interface's IPv6 groups. A node without them becomes a second MASTER.
pub(crate) fn adverts_are_received_after_a_small_mtu() {
    let is_member = || {
        let groups = std::fs::read_to_string("/proc/thread-self/net/igmp6").unwrap();
        groups.contains("ff020000000000000000000000000012")
    };
    let mut node = Node::start(&instance("A", 51, "2001:db8::7/64"));
    node.await_address("2001:db8::7", true);
    assert!(is_member());
    ip("link set near mtu 1200");
    assert!(!is_member());
    ip("link set near mtu 1500");
    // The link-local address is confirmed a second later, which causes an event.
    node.await_until(|_| is_member());
}

/// The role crashes before it has confirmed a reload. The next process starts with the previous configuration, and is
/// not MASTER when it gets the new one.
pub(crate) fn a_half_applied_reload_leaves_nothing() {
    let vips = "198.51.100.100/24\n }\n track_interface {\n far";
    let more = "\n }\n virtual_ipaddress_excluded {\n 198.51.100.101/24\n }\n virtual_routes {\n 203.0.113.0/24 dev near";
    let (old, new) = (instance("A", 51, vips), instance("A", 51, &format!("{vips}{more}")));
    let mut node = Node::start(&new);
    node.await_until(|node| node.has_route("203.0.113.0/24"));
    node.role.kill().unwrap();
    ip("link set far down");
    node.crash(&old);
    let file = sys::memfd::sealed("configuration", &encoded(&new)).unwrap();
    node.send(&ToRole::Reload { generation: 1 }, &[file.as_fd()]);
    node.await_message(&FromRole::Reloaded { generation: 1 });
    assert!(!node.has("198.51.100.101") && !node.has_route("203.0.113.0/24"));
}

/// A routing daemon does not wake a role that has no routes. Monitoring starts when a reload adds the first one.
pub(crate) fn routes_are_watched_once_there_is_one() {
    let watchers = || {
        let sockets = std::fs::read_to_string("/proc/thread-self/net/netlink").unwrap();
        // sk Eth Pid Groups
        let rows = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let groups = rows.filter(|it| it[1] == "0").map(|it| u32::from_str_radix(it[3], 16));
        groups.flatten().filter(|it| it & netlink::Groups::ROUTES_V4.bits() != 0).count()
    };
    let mut node = Node::start(&instance("A", 51, "198.51.100.100/24"));
    node.await_address("198.51.100.100", true);
    assert_eq!(watchers(), 1, "the test's own");
    let routes = "virtual_routes {\n 203.0.113.0/25 dev near no_track\n 203.0.113.0/24 dev near";
    let text = instance("A", 51, &format!("198.51.100.100/24\n }}\n {routes}"));
    let reload = |node: &mut Node, generation| {
        let file = sys::memfd::sealed("configuration", &encoded(&text)).unwrap();
        node.send(&ToRole::Reload { generation }, &[file.as_fd()]);
        node.await_until(|node| {
            node.has_route("203.0.113.0/24") && node.has_route("203.0.113.0/25")
        });
    };
    reload(&mut node, 2);
    ip("route delete 203.0.113.0/25");
    ip("route delete 203.0.113.0/24");
    node.await_until(|node| node.has_route("203.0.113.0/24"));
    assert!(!node.has_route("203.0.113.0/25"), "with `no_track` it waits for a reload");
    reload(&mut node, 3);
}

/// A MASTER that continued without its trackers would notice no failure.
pub(crate) fn role_exits_without_tracker_threads() {
    let text = instance("A", 51, "198.51.100.100/24");
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    std::fs::write(node.directory.path().join("no-threads"), "").unwrap();
    node.crash(&text);
    let channel = node.channel.take().unwrap();
    wait(channel.as_fd(), Instant::now() + WAIT_LIMIT);
    assert!(matches!(channel.receive().unwrap(), Incoming::Closed), "the role is still running");
    assert!(!node.role.wait().unwrap().success());
}
