//! The firewall on the real kernel, with real packets, cross-checked with `nft list`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use netlink::nftables::{
    Closed, Disposition, Firewall, Marked, Marks, Nftables, NftablesOptions, Packet, Ruleset, Vmac,
    Watch,
};
use netlink::{AddMode, Address, AddressFlags, Family, Kernel as _, Netlink, Request};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike as _};
use standfast_netlink as netlink;

use crate::namespace::{inside, run, veth};
use crate::peer::Peer;

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn closed(text: &str) -> Closed {
    Closed { ip: ip(text), ifindex: None }
}

fn closed_on(text: &str, ifindex: u32) -> Closed {
    Closed { ip: ip(text), ifindex: Some(ifindex) }
}

fn firewall(closed: &[Closed], vmacs: &[Vmac]) -> Firewall {
    let (closed, vmacs) = (closed.iter().copied().collect(), vmacs.iter().copied().collect());
    Firewall { closed, vmacs, ..Firewall::default() }
}

fn nftables() -> Nftables {
    Nftables::open(NftablesOptions::default()).expect("nftables")
}

/// On one line, without the rules that disable a saved copy.
fn ruleset() -> String {
    let text = run("nft list ruleset");
    let lines = text.lines().filter(|line| !line.contains("@saved_copy return"));
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn index(kernel: &mut Netlink, name: &str) -> u32 {
    let links = kernel.links().expect("links");
    links.into_iter().find(|link| link.name == name).expect("the interface exists").index
}

fn add(kernel: &mut Netlink, ifindex: u32, address: &str, prefix_len: u8) {
    let mut address = Address::new(ifindex, ip(address), prefix_len);
    if address.ip.is_ipv6() {
        address.flags |= AddressFlags::NODAD;
    }
    let request = Request::AddAddress { address, mode: AddMode::Exclusive };
    assert_eq!(kernel.apply(&[request]), [Ok(())]);
}

#[test]
fn tables_are_listed_as_documented() {
    inside(|| {
        let (v0, v1) = (3, 2);
        let options =
            NftablesOptions { priority: 10, counters: true, ..NftablesOptions::default() };
        let mut nftables = Nftables::open(options).expect("nftables");
        let vmac = |family| Vmac { family, ifindex: v1, parent: v0 };
        let wanted = firewall(
            &[
                closed("198.51.100.9"),
                closed_on("198.51.100.10", v0),
                closed("2001:db8::9"),
                closed_on("fe80::9", v0),
            ],
            &[vmac(Family::V4), vmac(Family::V6)],
        );
        nftables.apply(&wanted).expect("it is installed");
        let text = ruleset();
        for expected in [
            "set closed { type ipv4_addr elements = { 198.51.100.9 } }",
            "set closed_on { type ipv4_addr . iface_index elements = { 198.51.100.10 . 1073741827 } }",
            "map vmac_parent { typeof oif : meta length elements = { 1073741826 : 3 } }",
            "chain output { type filter hook output priority filter + 10; policy accept; \
             ip protocol igmp dup to ip daddr device oif ^ 1073741824 map @vmac_parent counter packets",
            "ip saddr @closed counter packets 0 bytes 0 drop",
            "ip saddr . oif ^ 1073741824 @closed_on counter packets 0 bytes 0 drop",
            "chain input { type filter hook input priority filter + 10; policy accept; \
             ip daddr @closed counter packets 0 bytes 0 drop \
             ip daddr . iif ^ 1073741824 @closed_on counter packets 0 bytes 0 drop } }",
            "set closed { type ipv6_addr elements = { 2001:db8::9 } }",
            "set closed_on { type ipv6_addr . iface_index elements = { fe80::9 . 1073741827 } }",
            "set vmacs { type iface_index elements = { 1073741826 } }",
            "icmpv6 type mld2-listener-report dup to ip6 daddr device oif ^ 1073741824 map @vmac_parent",
            "icmpv6 type nd-router-solicit oif ^ 1073741824 == @vmacs counter packets",
            "ip6 daddr @closed counter packets 0 bytes 0 drop",
        ] {
            assert!(text.contains(expected), "no {expected:?} in\n{text}");
        }
        nftables.remove().expect("it is removed");
        assert_eq!(ruleset(), "");
    });
}

#[test]
fn elements_are_updated_and_foreign_tables_stay() {
    inside(|| {
        run("nft add table ip other");
        let mut nftables = nftables();
        nftables.apply(&firewall(&[closed("198.51.100.1"), closed("198.51.100.2")], &[])).unwrap();
        assert!(ruleset().contains("elements = { 198.51.100.1, 198.51.100.2 }"));
        let handle = || {
            let text = run("nft -a list table ip keepalived");
            text.lines().next().expect("a line").to_owned()
        };
        let before = handle();
        nftables.apply(&firewall(&[closed("198.51.100.2"), closed("198.51.100.3")], &[])).unwrap();
        assert!(ruleset().contains("elements = { 198.51.100.2, 198.51.100.3 }"));
        assert_eq!(handle(), before, "the table was kept, not replaced");
        assert!(!ruleset().contains("ip6"), "an unused family has no table");
        let vmac = |parent| Vmac { family: Family::V4, ifindex: 7, parent };
        nftables.apply(&firewall(&[], &[vmac(1)])).unwrap();
        nftables.apply(&firewall(&[], &[vmac(2)])).unwrap();
        let text = ruleset();
        assert!(text.contains("elements = { 1073741831 : 2 }"), "{text}");
        nftables.apply(&Firewall::default()).unwrap();
        assert_eq!(ruleset(), "table ip other { }");
    });
}

#[test]
fn packets_to_ranges_are_marked() {
    inside(|| {
        let marked = |range: (&str, &str), port: u16, mark| Marked {
            protocol: 6,
            first: ip(range.0),
            last: ip(range.1),
            port: port.try_into().ok(),
            mark,
        };
        let one = marked(("198.51.100.1", "198.51.100.1"), 80, 1000);
        let many = marked(("198.51.100.3", "198.51.100.20"), 80, 1001);
        let any = marked(("198.51.100.64", "198.51.100.127"), 0, 1002);
        let six = marked(("2001:db8::1", "2001:db8::9"), 443, 1003);
        let options = NftablesOptions { table: "marks".into(), ..NftablesOptions::default() };
        let mut nftables = Nftables::open(options).expect("nftables");
        nftables.apply(&Marks { packets: [one, many, any, six].into() }).expect("installed");
        let text = ruleset();
        for expected in [
            "map tcp_ports { type ipv4_addr . inet_service : mark \
             flags interval elements = { 198.51.100.1 . 80 : 0x000003e8, \
             198.51.100.3-198.51.100.20 . 80 : 0x000003e9 } }",
            "map tcp_addresses { type ether_type . ipv4_addr : mark flags interval elements = { \
             ip . 198.51.100.64/26 : 0x000003ea } }",
            "chain input { type filter hook input priority filter - 1; policy accept; \
             meta mark set ip daddr . tcp dport map @tcp_ports return",
            "meta l4proto tcp meta mark set meta protocol . ip daddr map @tcp_addresses return",
            "chain output { type filter hook output priority mangle; policy accept;",
            "elements = { 2001:db8::1-2001:db8::9 . 443 : 0x000003eb }",
        ] {
            assert!(text.contains(expected), "no {expected:?} in\n{text}");
        }
        // Replace a range with one that overlaps it.
        let other = marked(("198.51.100.10", "198.51.100.30"), 80, 1001);
        nftables.apply(&Marks { packets: [one, other].into() }).expect("changed");
        let text = ruleset();
        assert!(text.contains("198.51.100.10-198.51.100.30 . 80 : 0x000003e9 }"), "{text}");
        assert!(!text.contains("ip6") && !text.contains("100.64"), "{text}");
        // A large group is replaced in one transaction too, so that a restarted process leaves no gap.
        let single = |n: u32| {
            let ip = IpAddr::from(Ipv4Addr::from_bits(0xc633_0000 + 2 * n));
            Marked { first: ip, last: ip, ..one }
        };
        let large = Marks { packets: (0..20_000).map(single).collect() };
        nftables.apply(&large).expect("many");
        nftables.invalidate();
        nftables.apply(&large).expect("all at once");
        nftables.remove().expect("removed");
        assert_eq!(ruleset(), "");
    });
}

#[test]
fn a_table_left_by_an_earlier_daemon_is_replaced_at_once() {
    inside(|| {
        run("nft add table ip keepalived");
        run("nft add set ip keepalived vips { type ipv4_addr; }");
        let mut first = nftables();
        first.apply(&firewall(&[closed("198.51.100.1")], &[])).unwrap();
        assert!(!ruleset().contains("vips"));
        drop(first);
        let mut second = nftables();
        second.apply(&firewall(&[closed("198.51.100.2")], &[])).unwrap();
        assert!(ruleset().contains("elements = { 198.51.100.2 }"));
        let mut third = nftables();
        third.apply(&Firewall::default()).unwrap();
        assert_eq!(ruleset(), "", "also when nothing is wanted any more");
        nftables().apply(&firewall(&[closed("198.51.100.1")], &[])).unwrap();
        run("nft add table ip6 keepalived");
        run("nft add set ip6 keepalived vips { type ipv6_addr; }");
        for _ in 0..2 {
            nftables().remove_leftovers().unwrap();
            assert_eq!(ruleset(), "");
        }
        run("nft add table ip keepalived");
        nftables().remove_leftovers().unwrap();
        assert_ne!(ruleset(), "", "an administrator's own table");
    });
}

#[test]
fn refused_change_is_reported_and_repaired_by_next_apply() {
    inside(|| {
        let mut nftables = nftables();
        nftables.apply(&firewall(&[closed("198.51.100.1")], &[])).unwrap();
        run("nft delete table ip keepalived");
        let wanted = firewall(&[closed("198.51.100.1"), closed("198.51.100.2")], &[]);
        let error = nftables.apply(&wanted).expect_err("the table is gone");
        assert_eq!(error.errno(), Some(nix::errno::Errno::ENOENT));
        nftables.apply(&wanted).expect("now it is replaced as a whole");
        assert!(ruleset().contains("elements = { 198.51.100.1, 198.51.100.2 }"));
    });
}

#[test]
fn foreign_flush_is_detected_and_repaired() {
    inside(|| {
        let (mut nftables, mut watch) = (nftables(), Watch::open().unwrap());
        let wanted = firewall(&[closed("198.51.100.1")], &[]);
        nftables.apply(&wanted).unwrap();
        // The first change replaces any existing table, and its events have all arrived when it returns.
        assert!(watch.saw_removal("keepalived"));
        run("nft add table ip other");
        run("nft delete table ip other");
        assert!(!watch.saw_removal("keepalived"));
        run("nft flush ruleset");
        assert!(watch.saw_removal("keepalived"));
        nftables.invalidate();
        nftables.apply(&wanted).unwrap();
        assert!(ruleset().contains("elements = { 198.51.100.1 }"));
        // A flush that is not read before the next change, even one that changes nothing.
        run("nft flush ruleset");
        nftables.apply_watched(&wanted, Some(&mut watch)).unwrap();
        assert!(ruleset().contains("elements = { 198.51.100.1 }"));
        assert!(!watch.saw_removal("keepalived"), "our own changes are not reported");
    });
}

#[test]
fn removed_parts_of_table_are_restored() {
    inside(|| {
        let (mut nftables, mut watch) = (nftables(), Watch::open().unwrap());
        let wanted = firewall(&[closed("198.51.100.1")], &[]);
        nftables.apply_watched(&wanted, Some(&mut watch)).unwrap();
        let whole = ruleset();
        for what in ["table ip keepalived", "chain ip keepalived input", "set ip keepalived closed"]
        {
            run(&format!("nft flush {what}"));
            nftables.apply_watched(&wanted, Some(&mut watch)).unwrap();
            assert_eq!(ruleset(), whole, "{what}");
        }
        run("nft add table inet keepalived");
        run("nft add chain inet keepalived theirs");
        run("nft add rule inet keepalived theirs accept");
        run("nft flush table inet keepalived");
        assert!(!watch.saw_removal("keepalived"), "we have no table of that family");
    });
}

#[test]
fn five_thousand_addresses_fit() {
    inside(|| {
        let mut nftables = nftables();
        let all = (0..5000_u32).flat_map(|n| {
            let v6 = format!("2001:db8::{n:x}");
            [
                Closed { ip: Ipv4Addr::from_bits(0xc633_0000 + n).into(), ifindex: None },
                closed_on(&v6, 1),
            ]
        });
        let wanted = Firewall { closed: all.collect(), ..Firewall::default() };
        let start = Instant::now();
        nftables.apply(&wanted).expect("installed");
        println!("10,000 addresses closed in {:?}", start.elapsed());
        let count = |table: &str, set: &str| {
            run(&format!("nft list set {table} keepalived {set}")).matches(['.', ':']).count()
        };
        assert!(count("ip", "closed") >= 15_000);
        assert!(count("ip6", "closed_on") >= 15_000);
        let mut more = wanted.clone();
        more.closed.insert(closed("203.0.113.1"));
        let start = Instant::now();
        nftables.apply(&more).expect("one more");
        println!("one more in {:?}", start.elapsed());
        nftables.remove().expect("removed");
        assert_eq!(ruleset(), "");
    });
}

/// Sends from the peer to an address of this namespace, at most `tries` times, and returns whether a packet arrives.
/// The first packets may be lost while the address is resolved.
fn arrives(peer: &Peer, to: &str, tries: u32) -> bool {
    let to = ip(to);
    let any: IpAddr = if to.is_ipv4() { ip("0.0.0.0") } else { ip("::") };
    let receiver = UdpSocket::bind((any, 0)).expect("a port");
    let port = receiver.local_addr().expect("its number").port();
    receiver.set_read_timeout(Some(Duration::from_millis(300))).expect("timeout");
    let mut buffer = [0; 16];
    for _ in 0..tries {
        peer.run(move || {
            let sender = UdpSocket::bind((any, 0)).expect("a port");
            sender.send_to(b"hello", SocketAddr::new(to, port)).expect("it can be sent");
        });
        if receiver.recv_from(&mut buffer).is_ok() {
            return true;
        }
    }
    false
}

#[test]
fn closed_addresses_drop_packets_but_are_resolved() {
    inside(|| {
        veth("v0", "v1");
        let peer = Peer::new();
        peer.move_interface("v1");
        peer.run(|| {
            run("ip link set v1 up");
            run("ip address add 198.51.100.1/24 dev v1");
            run("ip address add 2001:db8::1/64 dev v1 nodad");
        });
        let mut kernel = Netlink::open().expect("netlink");
        let v0 = index(&mut kernel, "v0");
        for host in [2, 9, 10] {
            add(&mut kernel, v0, &format!("198.51.100.{host}"), 24);
            add(&mut kernel, v0, &format!("2001:db8::{host}"), 64);
        }
        let mut nftables = nftables();
        let wanted = firewall(
            &[
                closed("198.51.100.9"),
                closed_on("198.51.100.10", v0),
                closed("2001:db8::9"),
                closed_on("2001:db8::10", v0),
            ],
            &[],
        );
        nftables.apply(&wanted).expect("installed");
        for open in ["198.51.100.2", "2001:db8::2"] {
            assert!(arrives(&peer, open, 40), "{open}");
        }
        for blocked in ["198.51.100.9", "198.51.100.10", "2001:db8::9", "2001:db8::10"] {
            assert!(!arrives(&peer, blocked, 3), "{blocked}");
        }
        let neighbours = peer.run(|| run("ip neighbour show"));
        for blocked in ["198.51.100.9", "2001:db8::9", "2001:db8::10"] {
            let entry = neighbours.lines().find(|line| line.starts_with(&format!("{blocked} ")));
            assert!(entry.is_some_and(|line| line.contains("lladdr")), "{blocked} in {neighbours}");
        }
        // An entry for another interface does not affect this one.
        nftables.apply(&firewall(&[closed_on("198.51.100.9", v0 + 100)], &[])).expect("changed");
        for open in ["198.51.100.9", "198.51.100.10", "2001:db8::9", "2001:db8::10"] {
            assert!(arrives(&peer, open, 40), "{open}");
        }
    });
}

/// The source MACs of frames with a membership report (IGMP, or MLD after its hop-by-hop header) for a group.
fn reports(frames: &[Vec<u8>], group: IpAddr) -> Vec<[u8; 6]> {
    let needle: Vec<u8> = match group {
        IpAddr::V4(group) => group.octets().to_vec(),
        IpAddr::V6(group) => group.octets().to_vec(),
    };
    let is_report = |frame: &&Vec<u8>| {
        let (ethertype, body) = (frame.get(12..14), frame.get(34..).unwrap_or_default());
        let kind = match ethertype {
            Some([0x08, 0x00]) => frame.get(23) == Some(&2),
            Some([0x86, 0xdd]) => frame.get(20) == Some(&0) && frame.get(62) == Some(&143),
            _ => false,
        };
        kind && body.windows(needle.len()).any(|window| window == needle)
    };
    frames.iter().filter(is_report).filter_map(|frame| frame[6..12].try_into().ok()).collect()
}

#[test]
fn reports_of_a_vmac_leave_by_its_parent() {
    inside(|| {
        veth("v0", "v1");
        let peer = Peer::new();
        peer.move_interface("v1");
        peer.run(|| run("ip link set v1 up"));
        let mut kernel = Netlink::open().expect("netlink");
        let parent = index(&mut kernel, "v0");
        let links = kernel.links().expect("links");
        let parent_mac = links.iter().find(|link| link.index == parent).map(|it| &it.hw_address);
        let parent_mac: [u8; 6] = parent_mac.expect("v0").as_slice().try_into().expect("a MAC");
        let vmac = [0, 0, 0x5e, 0, 1, 51];
        let create =
            Request::CreateMacvlan { parent, name: "vrrp.51".into(), mac: vmac, group: None };
        assert_eq!(kernel.apply(&[create]), [Ok(())]);
        let ifindex = index(&mut kernel, "vrrp.51");
        assert_eq!(kernel.apply(&[Request::SetLinkUp { ifindex }]), [Ok(())]);
        add(&mut kernel, ifindex, "198.51.100.51", 32);

        // Without the firewall the virtual MAC is visible, which shows that the test can detect it.
        let seen = sources(&peer, ifindex, 71);
        assert_eq!(seen, [vmac, vmac]);

        let mut nftables = nftables();
        let both = [Family::V4, Family::V6].map(|family| Vmac { family, ifindex, parent });
        nftables.apply(&firewall(&[], &both)).expect("installed");
        let seen = sources(&peer, ifindex, 72);
        assert_eq!(seen, [parent_mac, parent_mac]);
    });
}

/// Joins an IPv4 and an IPv6 group on an interface, and returns the source MACs of the first reports that the peer
/// receives.
fn sources(peer: &Peer, ifindex: u32, number: u8) -> [[u8; 6]; 2] {
    let v4 = Ipv4Addr::new(239, 1, 1, number);
    let v6 = format!("ff02::1:{number:x}").parse().expect("a group");
    let (ready, started) = std::sync::mpsc::channel();
    let (done, found) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            peer.run(move || {
                let ethernet = SockProtocol::EthAll;
                let fd = socket(AddressFamily::Packet, SockType::Raw, SockFlag::empty(), ethernet)
                    .expect("packet socket");
                let timeout = TimeVal::milliseconds(200);
                setsockopt(&fd, sockopt::ReceiveTimeout, &timeout).expect("timeout");
                ready.send(()).expect("the test waits");
                let mut frames = Vec::new();
                let mut buffer = [0; 2048];
                let deadline = Instant::now() + Duration::from_secs(20);
                while Instant::now() < deadline {
                    let fd = std::os::fd::AsRawFd::as_raw_fd(&fd);
                    if let Ok(len) = recv(fd, &mut buffer, MsgFlags::empty()) {
                        frames.push(buffer[..len].to_vec());
                    }
                    let groups = [IpAddr::V4(v4), IpAddr::V6(v6)];
                    let firsts = groups.map(|group| reports(&frames, group).first().copied());
                    if let [Some(one), Some(two)] = firsts {
                        done.send([one, two]).expect("the test waits");
                        return;
                    }
                }
                panic!("no reports among {} frames", frames.len());
            });
        });
        started.recv().expect("the peer listens");
        let one = UdpSocket::bind("0.0.0.0:0").expect("a socket");
        one.join_multicast_v4(&v4, &Ipv4Addr::new(198, 51, 100, 51)).expect("joined");
        let two = UdpSocket::bind("[::]:0").expect("a socket");
        two.join_multicast_v6(&v6, ifindex).expect("joined");
        let result = found.recv().expect("reports were seen");
        drop((one, two));
        result
    })
}

/// Runs these `nft` commands, and evaluates a packet from 192.0.2.2 that arrives on v0.
fn evaluate(commands: &[&str], protocol: u8) -> Disposition {
    run("nft flush ruleset");
    run("nft add table inet f");
    for command in commands {
        run(&format!("nft add {command}"));
    }
    let header = [0x45, 0, 0, 40, 0, 0, 0, 0, 255, protocol, 0, 0, 192, 0, 2, 2, 224, 0, 0, 18];
    let transport = [0x21, 51, 100, 1, 0, 80, 0, 0];
    Ruleset::read().expect("the rules").evaluate(&Packet {
        family: Family::V4,
        interface: ("v0", 2),
        is_outgoing: false,
        protocol,
        is_new: true,
        network: &header.map(Some),
        transport: &transport.map(Some),
    })
}

#[test]
fn foreign_rules_are_evaluated_without_sending_a_packet() {
    inside(|| {
        const STRICT: &str =
            "chain inet f input { type filter hook input priority 0 ; policy drop ; }";
        let usual = [
            STRICT,
            "rule inet f input ct state established,related accept",
            "rule inet f input iifname lo accept",
            "rule inet f input ip protocol { icmp, igmp } accept",
            "rule inet f input tcp dport { 22, 80-90 } accept",
            "rule inet f input ct state vmap { invalid : drop, established : accept }",
        ];
        match evaluate(&usual, 112) {
            Disposition::Dropped(location) => {
                assert_eq!(
                    (location.family, &*location.table, &*location.chain),
                    ("inet", "f", "input")
                );
                assert_eq!(location.rule, None, "it is the policy");
            }
            other => panic!("{other:?}"),
        }
        for rule in [
            "ip protocol vrrp accept",
            "meta l4proto 112 accept",
            "meta l4proto { 89, 112 } accept",
            "ip daddr 224.0.0.0/24 accept",
            "ip daddr { 224.0.0.0/8, 10.0.0.0/8 } accept",
            "iifname v* accept",
            "ip saddr 192.0.2.0-192.0.2.9 counter log accept",
            "meta l4proto vmap { vrrp : accept }",
        ] {
            let rule = format!("rule inet f input {rule}");
            let rules: Vec<&str> = usual.into_iter().chain([rule.as_str()]).collect();
            assert_eq!(evaluate(&rules, 112), Disposition::Passes, "{rule}");
        }
        let limited = [STRICT, "rule inet f input limit rate 5/second accept"];
        assert_eq!(evaluate(&limited, 112), Disposition::Unknown);
        let open = "chain inet f input { type filter hook input priority 0 ; }";
        let rules = [
            open,
            "chain inet f checks",
            "rule inet f checks ip protocol vrrp reject",
            "rule inet f input jump checks",
        ];
        assert!(
            matches!(evaluate(&rules, 112), Disposition::Dropped(location) if location.rule.is_some())
        );
        assert_eq!(evaluate(&rules, 89), Disposition::Passes);
    });
}

#[test]
fn the_guard_against_saved_copies_does_not_hide_our_drops() {
    inside(|| {
        nftables().apply(&firewall(&[closed("198.51.100.1")], &[])).unwrap();
        let header = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 198, 51, 100, 9, 198, 51, 100, 1];
        let result = Ruleset::read().expect("the rules").evaluate(&Packet {
            family: Family::V4,
            interface: ("lo", 1),
            is_outgoing: false,
            protocol: 17,
            is_new: true,
            network: &header.map(Some),
            transport: &[],
        });
        assert!(matches!(result, Disposition::Dropped(_)), "{result:?}");
    });
}
