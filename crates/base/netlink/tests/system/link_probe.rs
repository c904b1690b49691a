//! The probe of a drain against real firewalls. This namespace is the old master, and the other end of its uplink sends.

use std::collections::HashSet;
use std::net::{IpAddr, TcpListener};
use std::time::Duration;

use standfast_netlink::Family;
use standfast_netlink::conntrack::Conntrack;
use sys::arp::{Frame, FrameSocket};
use sys::link_probe::{self, Arrival, Receiver, Sample, Stage};
use sys::link_state::index_of;

use crate::namespace::{inside, run, veth};

const OWN_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];
const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
const OWN: [(&str, u8); 2] = [("198.51.100.11", 24), ("2001:db8::11", 64)];
const VIRTUAL: [&str; 2] = ["198.51.100.100", "2001:db8::100"];
/// Behind the default route.
const CLIENTS: [&str; 2] = ["203.0.113.9", "2001:db8:1::9"];

const STATEFUL: &str = "
    chain input { type filter hook input priority 0; policy drop;
        ct state invalid drop;
        tcp flags & (fin | syn | rst | ack) != syn ct state new drop;
        ct state established, related accept;
        ip saddr 203.0.113.200 ip daddr 198.51.100.100 tcp dport 80 ct state new accept;
    };
    chain output { type filter hook output priority 0; policy drop; };";

const LIKE_UFW: &str = "
    chain not_local { fib daddr type { local, multicast, broadcast } return; drop; };
    chain input { type filter hook input priority 0; policy drop;
        iif lo accept;
        rt type 0 drop;
        ct state invalid drop;
        jump not_local;
        ct state related, established accept;
        tcp dport 80 ct state new limit rate 6/minute accept;
    };
    chain forward { type filter hook forward priority 0; policy drop; };";

const LIKE_FIREWALLD: &str = "
    chain prerouting { type filter hook prerouting priority 10;
        fib saddr . mark . iif oif missing drop;
    };
    chain translation { type nat hook prerouting priority -90;
        fib daddr type local tcp dport 80 redirect to 8080;
    };
    chain input { type filter hook input priority 10;
        ct state established, related accept;
        ct status dnat accept;
        ct state invalid drop;
        iifname uplink tcp dport 80 ct state new, untracked accept;
        reject with icmpx admin-prohibited;
    };";

const STATELESS: &str = "
    chain input { type filter hook input priority 0; policy drop; tcp dport 80 accept; };";

const UNTRACKED: &str = "
    chain raw { type filter hook prerouting priority raw; tcp dport 80 notrack; };
    chain input { type filter hook input priority 0; policy drop;
        ct state invalid drop;
        ct state established accept;
        tcp dport 80 ct state untracked accept;
    };";

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

struct Master {
    _service: TcpListener,
    receiver: Receiver,
    conntrack: Conntrack,
    sender: FrameSocket,
    token: u64,
}

impl Master {
    fn new() -> Self {
        veth("uplink", "other");
        run("ip link set uplink address 02:00:00:00:00:01");
        for (address, prefix) in OWN {
            let flags = if ip(address).is_ipv6() { "nodad" } else { "" };
            run(&format!("ip addr add {address}/{prefix} dev uplink {flags}"));
        }
        run(&format!("ip addr add {} dev uplink", VIRTUAL[0]));
        run(&format!("ip addr add {} dev uplink nodad", VIRTUAL[1]));
        // A TUN device needs access to /dev/net/tun, and any other device is the same to a firewall.
        veth("keeper", "unused");
        let mut receiver = Receiver::open().expect("a packet socket");
        for family in FAMILIES {
            let stand_in = link_probe::stand_in(family);
            run(&format!("ip route add local {stand_in} dev keeper table local metric 1000"));
            receiver.listen(family).expect("a raw socket");
        }
        // It counts what a firewall's output chain would hide, except the kernel's own neighbour discovery.
        run("nft table inet sent { chain output { type filter hook output priority -500;
             icmpv6 type 130-143 accept; counter; }; }");
        Self {
            _service: TcpListener::bind("[::]:80").expect("a listener"),
            receiver,
            conntrack: Conntrack::open().expect("a netlink socket"),
            sender: FrameSocket::open().expect("a packet socket"),
            token: 0,
        }
    }

    fn add_default_routes(&self) {
        run("ip route add default via 198.51.100.1");
        run("ip route add default via 2001:db8::1");
    }

    fn firewall(&self, chains: &str) {
        run(&format!(
            "nft table inet filter; delete table inet filter; table inet filter {{ {chains} }}"
        ));
    }

    fn sample(&mut self, family: Family, clients: &[&str]) -> Sample {
        let subnets = OWN.map(|(address, prefix)| (ip(address), prefix));
        let is_local = |it| subnets.iter().any(|own| own.0 == it);
        let sample = Sample::new(family, 80, clients.iter().map(|it| ip(it)), subnets, is_local);
        self.conntrack.establish(sample.source, sample.destination).expect("an entry");
        sample
    }

    /// Sends a probe, and waits for the frames of these stages. No other may arrive.
    #[track_caller]
    fn expect(&mut self, sample: Sample, stages: &[Stage], context: &str) {
        self.token += 1;
        let (token, family) = (self.token, Family::of(&sample.source.ip()));
        let address = ip(VIRTUAL[usize::from(family == Family::V6)]);
        // The segment is first, so it has been handled when the other frame arrives.
        let frames = [
            sample.frame(OTHER_MAC, OWN_MAC, token).expect("a valid sample"),
            link_probe::frame(OTHER_MAC, OWN_MAC, address, token),
        ];
        let [ifindex, uplink] = ["other", "uplink"].map(|it| index_of(it).expect("the interface"));
        let failures = self.sender.send(&frames.each_ref().map(|bytes| Frame { ifindex, bytes }));
        assert!(failures.is_empty(), "{failures:?}");
        let expected: HashSet<_> =
            stages.iter().map(|&stage| Arrival { ifindex: uplink, family, token, stage }).collect();
        let mut arrivals = HashSet::new();
        for _ in 0..2000 {
            arrivals.extend(self.receiver.receive());
            if arrivals.is_superset(&expected) {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(arrivals, expected, "{sample:?} with {context}");
    }

    /// Probes repeatedly in both families, as an offer does.
    #[track_caller]
    fn expect_both(&mut self, clients: &[&str], stages: &[Stage], context: &str) {
        for family in FAMILIES.repeat(2) {
            let sample = self.sample(family, clients);
            for _ in 0..3 {
                self.expect(sample, stages, context);
            }
        }
    }

    #[track_caller]
    fn assert_nothing_was_sent(&self) {
        let counter = run("nft list table inet sent");
        assert!(counter.contains("counter packets 0 "), "{counter}");
    }
}

const PASSES: &[Stage] = &[Stage::Link, Stage::Socket];
const IS_DROPPED: &[Stage] = &[Stage::Link];

fn set_rp_filter(value: u8) {
    for interface in ["all", "uplink"] {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/rp_filter");
        std::fs::write(path, value.to_string()).expect("a setting of the namespace");
    }
}

#[test]
fn probe_passes_common_firewalls_and_causes_no_response() {
    inside(|| {
        let mut master = Master::new();
        for clients in [&[][..], &CLIENTS] {
            for firewall in ["", STATEFUL, LIKE_UFW, LIKE_FIREWALLD, STATELESS, UNTRACKED] {
                master.firewall(firewall);
                for rp_filter in 0..=2 {
                    set_rp_filter(rp_filter);
                    let context = format!("rp_filter {rp_filter} and {firewall}");
                    master.expect_both(clients, PASSES, &context);
                }
            }
            if clients.is_empty() {
                master.add_default_routes();
            }
        }
        master.assert_nothing_was_sent();
    });
}

#[test]
fn probe_is_dropped_where_forwarded_packets_are() {
    inside(|| {
        let mut master = Master::new();
        for rules in [
            "iif != lo fib daddr . iif type != { local, broadcast, multicast } drop",
            "ip ttl < 2 drop; ip6 hoplimit < 2 drop",
            "ether saddr != 02:00:00:00:00:09 drop",
        ] {
            for hook in ["prerouting", "input"] {
                let chain =
                    format!("chain early {{ type filter hook {hook} priority -1; {rules}; }};");
                for rest in ["", STATEFUL] {
                    let firewall = format!("{chain} {rest}");
                    master.firewall(&firewall);
                    master.expect_both(&[], IS_DROPPED, &firewall);
                }
            }
        }
        master.firewall("");
        master.expect_both(&[], PASSES, "no firewall");
        master.assert_nothing_was_sent();
    });
}

#[test]
fn stateful_firewall_needs_the_conntrack_entry() {
    inside(|| {
        let mut master = Master::new();
        master.firewall(STATEFUL);
        for family in FAMILIES {
            let mut sample = master.sample(family, &[]);
            sample.source.set_port(5000);
            master.expect(sample, IS_DROPPED, "no entry");
        }
    });
}

#[test]
fn stateless_firewall_for_some_sources_needs_a_real_client() {
    inside(|| {
        let mut master = Master::new();
        master.add_default_routes();
        master.firewall(
            "chain input { type filter hook input priority 0; policy drop;
                ip saddr 203.0.113.0/24 tcp dport 80 accept;
                ip6 saddr 2001:db8:1::/48 tcp dport 80 accept;
            };",
        );
        master.expect_both(&CLIENTS, PASSES, "a client");
        master.expect_both(&[], IS_DROPPED, "a neighbour");
    });
}

#[test]
fn strict_rp_filter_drops_a_client_of_another_interface() {
    inside(|| {
        let mut master = Master::new();
        run("ip route add 203.0.113.0/24 dev unused");
        let sample = master.sample(Family::V4, &CLIENTS);
        for (rp_filter, stages) in [(1, IS_DROPPED), (2, PASSES)] {
            set_rp_filter(rp_filter);
            master.expect(sample, stages, &format!("rp_filter {rp_filter}"));
        }
    });
}

#[test]
fn probe_arrives_on_the_parent_of_a_vmac() {
    inside(|| {
        let mut master = Master::new();
        run(
            "ip link add vrrp.1 link uplink address 00:00:5e:00:01:01 up type macvlan mode private",
        );
        run(&format!("ip addr del {}/32 dev uplink", VIRTUAL[0]));
        run(&format!("ip addr add {}/24 dev vrrp.1", VIRTUAL[0]));
        set_rp_filter(1);
        master.expect_both(&[], PASSES, "no firewall");
        master.firewall(
            "chain input { type filter hook input priority 0; policy drop; iif vrrp.1 accept; };",
        );
        master.expect_both(&[], IS_DROPPED, "a rule for the VMAC");
    });
}
