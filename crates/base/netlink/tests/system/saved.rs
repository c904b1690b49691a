//! Rulesets that an administrator saves with `nft list ruleset` while our tables are installed.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::Duration;

use netlink::nftables::{
    ArpGuard, Closed, Detour, Firewall, Flow, ForwardingRules, Marked, Marks, Nftables,
    NftablesOptions, TCP, UDP, Vmac, Watch,
};
use netlink::{Family, Kernel as _, Netlink};
use standfast_netlink as netlink;

use crate::forwarder::{HOSTS, Lan, TIMEOUT, VIPS, service, uninterrupted};
use crate::namespace::{inside, run};
use crate::peer::Peer;

/// An administrator's table that drops the packets that our rules have marked.
const USER_TABLE: &str = "table inet user {
    chain input { type filter hook input priority 10; meta mark != 0 drop; }
}
";

fn vips() -> [IpAddr; 2] {
    VIPS.map(|it| it.parse().unwrap())
}

fn index(name: &str) -> u32 {
    Netlink::open().unwrap().link(name).unwrap().unwrap().index
}

#[track_caller]
fn load(ruleset: &str) {
    let mut nft = Command::new("nft");
    let mut nft =
        nft.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    nft.stdin.take().unwrap().write_all(ruleset.as_bytes()).unwrap();
    let output = nft.wait_with_output().unwrap();
    assert!(output.status.success(), "{}\n{ruleset}", String::from_utf8_lossy(&output.stderr));
}

fn firewall([parent, ifindex]: [u32; 2]) -> Firewall {
    let closed = |ip| [None, Some(ifindex)].map(|ifindex| Closed { ip, ifindex });
    Firewall {
        closed: vips().into_iter().flat_map(closed).collect(),
        vmacs: [Family::V4, Family::V6].map(|family| Vmac { family, ifindex, parent }).into(),
        ..Firewall::default()
    }
}

fn marks() -> Marks {
    let mut packets = BTreeSet::new();
    for ip in vips() {
        for (protocol, port) in [TCP, UDP, 132].into_iter().flat_map(|it| [(it, 0_u16), (it, 80)]) {
            packets.insert(Marked {
                protocol,
                first: ip,
                last: ip,
                port: port.try_into().ok(),
                mark: 7,
            });
        }
    }
    Marks { packets }
}

fn options(table: &str) -> NftablesOptions {
    NftablesOptions { table: table.to_owned(), counters: true, ..NftablesOptions::default() }
}

/// Sends a datagram to each virtual IP as a local address, and returns the sockets that should receive them.
fn send_to_vips() -> [UdpSocket; 2] {
    vips().map(|ip| {
        run(&format!("ip address replace {ip} dev lo nodad"));
        run(&format!("ip route replace local {ip} dev lo"));
        let socket = UdpSocket::bind((ip, 80)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.send_to(b"?", (ip, 80)).unwrap();
        socket
    })
}

/// Installs every table but the forwarder's. The result owns those of a drain.
fn install() -> (ArpGuard, Detour) {
    load(USER_TABLE);
    let indexes @ [parent, _] = ["eth0", "vrrp.51"].map(index);
    Nftables::open(options("keepalived")).unwrap().apply(&firewall(indexes)).unwrap();
    Nftables::open(options("keepalived_ipvs")).unwrap().apply(&marks()).unwrap();
    let vip = Ipv4Addr::new(198, 51, 100, 100);
    let mut guard = ArpGuard::create("standfast_drain_1".to_owned()).unwrap();
    guard.offer([vip].into()).unwrap();
    guard.hide([(vip, Ipv4Addr::new(198, 51, 100, 11))].into()).unwrap();
    let mut detour = Detour::create("standfast_drain_1".to_owned()).unwrap();
    detour.divert(vips().map(|ip| (ip, parent)).into()).unwrap();
    for (vip, own) in VIPS.into_iter().zip(["198.51.100.11", "2001:db8::11"]) {
        run(&format!("ip route replace local {vip} dev lo src {own}"));
    }
    (guard, detour)
}

/// Sends a SYN and ignores the result.
fn send_syn(ip: &str) {
    let _ = TcpStream::connect_timeout(&service(ip), Duration::from_millis(10));
}

/// The ruleset of a node that has all our tables, with elements in every set.
fn full_ruleset() -> String {
    let lan = Lan::new();
    lan.add_vmac();
    Lan::announce(1);
    let _server = TcpListener::bind("[::]:80").unwrap();
    let clients = HOSTS.map(|host| UdpSocket::bind((host, 0)).unwrap());
    let flows = [0, 1].map(|at| Flow {
        protocol: UDP,
        local: service(VIPS[at]),
        peer: clients[at].local_addr().unwrap(),
    });
    let rules = ForwardingRules {
        theirs: flows.into(),
        switching: VIPS.map(service).into(),
        servers: HOSTS.map(service).into(),
        ours: flows.into(),
        addresses: vips().into(),
        vmacs: [[0, 0, 0x5e, 0, 1, 51]].into(),
    };
    let _tables = (lan.forwarder(1, rules), lan.nodes[1].run(install));
    let save = |_| {
        lan.nodes[1].run(|| VIPS.into_iter().chain(HOSTS).for_each(send_syn));
        VIPS.into_iter().for_each(send_syn);
        for (client, vip) in clients.iter().zip(vips()) {
            for port in [80, 81] {
                client.send_to(&[0; 2000], (vip, port)).unwrap();
            }
        }
        lan.nodes[1].run(|| run("nft list ruleset"))
    };
    let is_full = |text: &String| {
        let count = |pattern| text.matches(pattern).count();
        count("\tset ") + count("\tmap ") == count("elements = ")
    };
    (0..100).map(save).find(is_full).unwrap_or_else(|| panic!("an empty set in\n{}", save(0)))
}

#[test]
fn every_table_loads_at_boot_and_has_no_effect() {
    inside(|| {
        // Whether a hook's device must exist depends on the kernel. Nothing else may name an interface.
        let saved = full_ruleset().replace("ingress device \"eth0\"", "ingress device \"lo\"");
        Peer::new().run(move || {
            load(&saved);
            let tables = run("nft list tables");
            assert!(tables.contains("inet user") && !tables.contains("standfast"), "{tables}");
            for socket in send_to_vips() {
                uninterrupted(|| socket.recv(&mut [0])).unwrap();
            }
        });
    });
}

#[test]
fn installed_marks_have_their_effect() {
    inside(|| {
        run("nft add table inet seen");
        run("nft add set inet seen ports { type inet_service ; flags dynamic ; }");
        run("nft add chain inet seen input { type filter hook input priority 10 ; }");
        run("nft add rule inet seen input meta mark 7 add @ports { udp dport }");
        let mut marks = marks();
        let mut tables = Nftables::open(options("keepalived_ipvs")).unwrap();
        let sockets = send_to_vips();
        for has_port in [true, false] {
            let packets =
                marks.packets.extract_if(.., |it| it.port.is_some() == has_port).collect();
            tables.apply(&Marks { packets }).unwrap();
            for socket in &sockets {
                run("nft flush set inet seen ports");
                socket.send_to(b"?", socket.local_addr().unwrap()).unwrap();
                assert!((0..1000).any(|_| run("nft list set inet seen ports").contains("{ 80 }")));
            }
        }
    });
}

#[test]
fn loading_over_live_tables_is_repaired() {
    inside(|| {
        let indexes = [1, 2];
        let mut watches = [0, 1].map(|_| Watch::open().unwrap());
        let mut filter = Nftables::open(options("keepalived")).unwrap();
        let mut marker = Nftables::open(options("keepalived_ipvs")).unwrap();
        let mut apply = |firewall: &Firewall| {
            filter.apply_watched(firewall, Some(&mut watches[0])).unwrap();
            marker.apply_watched(&marks(), Some(&mut watches[1])).unwrap();
            let tables =
                ["ip keepalived", "ip6 keepalived", "ip keepalived_ipvs", "ip6 keepalived_ipvs"];
            tables.map(|it| run(&format!("nft --stateless list table {it}")))
        };
        apply(&firewall(indexes));
        let saved = run("nft list ruleset");
        let backup = Firewall { closed: [].into(), ..firewall(indexes) };
        let expected = apply(&backup);
        for start in ["flush ruleset\n", ""] {
            load(&format!("{start}{saved}"));
            assert_eq!(apply(&backup), expected);
        }
    });
}
