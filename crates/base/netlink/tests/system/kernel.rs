//! Requests, dumps and the monitor on the real kernel, in network namespaces, cross-checked with `ip`.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use netlink::{
    AddMode, Address, AddressFlags, Encap, Family, Groups, Kernel as _, KernelError, Link,
    LinkFlags, LinkKind, Metric, Monitor, MonitorEvent, Netlink, Network, NextHop, ROUTE_PROTO,
    ReceiveBuffer, Request, Route, RouteKind, RouteMode, RouterPreference, Rule, RuleAction,
};
use nix::errno::Errno;
use standfast_netlink as netlink;

use crate::namespace::{inside, run, veth};

fn open() -> Netlink {
    Netlink::open().expect("netlink")
}

#[track_caller]
fn apply_ok(kernel: &mut Netlink, request: Request) {
    let mut results = kernel.apply(std::slice::from_ref(&request));
    if let Some(Err(error)) = results.pop() {
        panic!("{request:?}: {error}");
    }
}

fn link(kernel: &mut Netlink, name: &str) -> Link {
    kernel.link(name).expect("a response").expect("the interface exists")
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn prefix(text: &str) -> Network {
    let (address, len) = text.split_once('/').expect("a prefix");
    Network::new(ip(address), len.parse().expect("a length"))
}

fn add(address: &Address) -> Request {
    Request::AddAddress { address: address.clone(), mode: AddMode::Exclusive }
}

#[test]
fn addresses_with_every_option_are_added_and_removed() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let v0 = link(&mut kernel, "v0").index;
        let plain = Address::new(v0, ip("198.51.100.1"), 32);
        let rich = Address {
            broadcast: Some([198, 51, 100, 255].into()),
            label: Some("v0:vip".into()),
            scope: 253,
            flags: AddressFlags::NOPREFIXROUTE,
            preferred_lft: 0,
            ..Address::new(v0, ip("198.51.100.2"), 24)
        };
        let peer = Address {
            peer: Some(ip("203.0.113.9")),
            valid_lft: 1000,
            preferred_lft: 500,
            metric: 1000,
            ..Address::new(v0, ip("203.0.113.1"), 32)
        };
        let v6 = Address {
            flags: AddressFlags::NODAD | AddressFlags::HOME | AddressFlags::NOPREFIXROUTE,
            preferred_lft: 0,
            ..Address::new(v0, ip("2001:db8::1"), 128)
        };
        let v6_peer = Address {
            peer: Some(ip("2001:db8::9")),
            flags: AddressFlags::NODAD,
            ..Address::new(v0, ip("2001:db8::2"), 128)
        };
        let all = [plain, rich, peer, v6, v6_peer];
        for address in &all {
            apply_ok(&mut kernel, add(address));
        }
        let dumped = kernel.addresses().expect("addresses");
        for wanted in &all {
            let actual =
                dumped.iter().find(|actual| actual.ip == wanted.ip).expect("the address exists");
            assert_eq!(actual.prefix_len, wanted.prefix_len);
            assert_eq!(actual.peer, wanted.peer);
            assert_eq!(actual.broadcast, wanted.broadcast);
            assert_eq!(actual.scope, wanted.scope);
            assert!(wanted.metric == 0 || actual.metric == wanted.metric);
            assert_eq!(actual.flags & AddressFlags::SETTABLE, wanted.flags, "{wanted:?}");
            assert!(wanted.label.is_none() || actual.label == wanted.label);
            assert!(actual.is_ours(), "the kernel keeps the mark");
        }
        let text = run("ip -o address show dev v0");
        for expected in [
            "198.51.100.1/32 scope global proto 0x5f v0",
            "198.51.100.2/24 brd 198.51.100.255 scope link deprecated noprefixroute proto 0x5f v0:vip",
            "203.0.113.1 peer 203.0.113.9/32",
            "2001:db8::1/128 scope global nodad home deprecated noprefixroute",
            "2001:db8::2 peer 2001:db8::9/128 scope global nodad",
        ] {
            // Older versions of ip do not print the mark.
            let without_mark = expected.replace(" proto 0x5f", "");
            let found = text.contains(expected) || text.contains(&without_mark);
            assert!(found, "no {expected:?} in\n{text}");
        }
        let deletes: Vec<_> = all.iter().cloned().map(Request::DelAddress).collect();
        assert!(kernel.apply(&deletes).iter().all(Result::is_ok));
        let left = kernel.addresses().expect("addresses");
        assert!(left.iter().all(|left| all.iter().all(|gone| gone.ip != left.ip)), "{left:?}");
        let again = kernel.apply(&deletes);
        assert!(again.iter().all(|it| it.as_ref().is_err_and(KernelError::already_gone)));
    });
}

#[test]
fn refusals_carry_errno_and_kernel_message() {
    inside(|| {
        let mut kernel = open();
        let lo = link(&mut kernel, "lo").index;
        let good = Address::new(lo, ip("198.51.100.1"), 32);
        let destination = prefix("203.0.113.0/24");
        let unreachable = Route::new(destination, vec![NextHop::via(ip("192.0.2.1"))]);
        let long = Address { label: Some("a label that is too long".into()), ..good.clone() };
        let results = kernel.apply(&[
            add(&good),
            add(&good),
            add(&Address { ifindex: 9999, ..good.clone() }),
            add(&long),
            Request::AddRoute(unreachable),
            Request::DelAddress(good.clone()),
        ]);
        assert_eq!(results[0], Ok(()));
        assert!(results[1].as_ref().is_err_and(KernelError::already_exists));
        assert_eq!(results[2].as_ref().unwrap_err().errno(), Some(Errno::ENODEV));
        assert!(matches!(results[3], Err(KernelError::Unsupported(_))));
        let text = results[4].as_ref().unwrap_err().to_string();
        assert!(text.contains("Nexthop has invalid gateway"), "{text}");
        assert_eq!(results[5], Ok(()), "requests after a refusal are executed");
    });
}

/// Routes and their expected form in the output of `ip`.
fn routes(v0: u32, v1: u32) -> Vec<(Route, &'static str)> {
    let via = NextHop::via_dev(ip("198.51.100.254"), v0);
    let to = |text: &str, hop: NextHop| Route::new(prefix(text), vec![hop]);
    let kind = |text: &str, kind: RouteKind| {
        let mut route = Route::new(prefix(text), vec![]);
        route.kind = kind;
        route
    };
    let mut metrics = to("203.0.113.16/28", via.clone());
    metrics.metrics.values = [
        (Metric::Mtu, 1400),
        (Metric::AdvMss, 1360),
        (Metric::HopLimit, 9),
        (Metric::InitCwnd, 20),
        (Metric::InitRwnd, 21),
        (Metric::RtoMin, 250),
        (Metric::QuickAck, 1),
        (Metric::Features, 1),
        (Metric::FastOpenNoCookie, 1),
        (Metric::Window, 9000),
        (Metric::Reordering, 5),
    ]
    .into();
    metrics.metrics.locked = [Metric::Mtu].into();
    metrics.metrics.congestion_control = Some("cubic".into());
    let mut onlink = to("203.0.113.32/28", NextHop::via_dev(ip("192.0.2.1"), v1));
    onlink.hops[0].onlink = true;
    let weighted = |gateway: &str, dev: u32, weight: u16| NextHop {
        weight,
        onlink: true,
        ..NextHop::via_dev(ip(gateway), dev)
    };
    let tunnel = NextHop {
        encap: Some(Encap::Ip {
            family: Family::V4,
            id: Some(7),
            destination: Some(ip("192.0.2.9")),
            source: None,
            ttl: Some(12),
            tos: None,
            flags: None,
        }),
        ..NextHop::dev(v0)
    };
    let tunnel6 = NextHop {
        encap: Some(Encap::Ip {
            family: Family::V6,
            id: Some(8),
            destination: Some(ip("2001:db8::99")),
            source: None,
            ttl: Some(13),
            tos: None,
            flags: None,
        }),
        ..NextHop::dev(v0)
    };
    let mut v6 = to("2001:db8:1::/48", NextHop::via_dev(ip("fe80::1"), v0));
    v6.metric = Some(77);
    v6.pref = Some(RouterPreference::High);
    v6.expires = Some(1000);
    v6.source = Some(prefix("2001:db8:ff::/48"));
    vec![
        (to("203.0.113.1/32", NextHop::dev(v0)), "203.0.113.1 dev v0 proto keepalived"),
        (
            Route {
                prefsrc: Some(ip("198.51.100.1")),
                metric: Some(5),
                tos: 0x10,
                table: 70_000,
                ..to("203.0.113.2/32", via.clone())
            },
            "203.0.113.2 tos 0x10 via 198.51.100.254 dev v0 table 70000 proto keepalived \
             src 198.51.100.1 metric 5",
        ),
        (
            metrics,
            "203.0.113.16/28 via 198.51.100.254 dev v0 proto keepalived mtu lock 1400 window 9000 \
             advmss 1360 reordering 5 hoplimit 9 initcwnd 20 features ecn rto_min 250ms \
             initrwnd 21 quickack 1 congctl cubic fastopen_no_cookie 1",
        ),
        (onlink, "203.0.113.32/28 via 192.0.2.1 dev v1 proto keepalived onlink"),
        (
            Route::new(
                prefix("203.0.113.48/28"),
                vec![weighted("192.0.2.1", v0, 3), weighted("192.0.2.2", v1, 256)],
            ),
            "203.0.113.48/28 proto keepalived nexthop via 192.0.2.1 dev v0 weight 3 onlink \
             nexthop via 192.0.2.2 dev v1 weight 256 onlink",
        ),
        (
            to("203.0.113.64/28", NextHop::via_dev(ip("fe80::2"), v0)),
            "203.0.113.64/28 via inet6 fe80::2 dev v0 proto keepalived",
        ),
        (kind("203.0.113.80/28", RouteKind::Blackhole), "blackhole 203.0.113.80/28 proto"),
        (kind("203.0.113.96/28", RouteKind::Unreachable), "unreachable 203.0.113.96/28 proto"),
        (kind("203.0.113.112/28", RouteKind::Prohibit), "prohibit 203.0.113.112/28 proto"),
        (kind("203.0.113.128/28", RouteKind::Throw), "throw 203.0.113.128/28 proto"),
        (
            to("203.0.113.144/28", tunnel),
            "203.0.113.144/28 encap ip id 7 src 0.0.0.0 dst 192.0.2.9 ttl 12 tos 0 dev v0",
        ),
        (v6, "2001:db8:1::/48 from 2001:db8:ff::/48 via fe80::1 dev v0 proto keepalived metric 77"),
        (
            Route::new(
                prefix("2001:db8:2::/48"),
                vec![NextHop::via_dev(ip("fe80::1"), v0), NextHop::via_dev(ip("fe80::2"), v1)],
            ),
            "2001:db8:2::/48 proto keepalived metric 1024 pref medium nexthop via fe80::1 dev v0 \
             weight 1 nexthop via fe80::2 dev v1 weight 1",
        ),
        (
            kind("2001:db8:3::/48", RouteKind::Blackhole),
            "blackhole 2001:db8:3::/48 dev lo proto keepalived metric 1024",
        ),
        (
            to("2001:db8:4::/48", tunnel6),
            "2001:db8:4::/48 encap ip6 id 8 src :: dst 2001:db8::99 hoplimit 13 tc 0 dev v0",
        ),
        (to("0.0.0.0/0", via), "default via 198.51.100.254 dev v0 proto keepalived"),
    ]
}

#[test]
fn routes_of_every_kind_are_added_and_removed() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let (v0, v1) = (link(&mut kernel, "v0").index, link(&mut kernel, "v1").index);
        apply_ok(&mut kernel, add(&Address::new(v0, ip("198.51.100.1"), 24)));
        for (route, expected) in routes(v0, v1) {
            apply_ok(&mut kernel, Request::AddRoute(route.clone()));
            let show = format!("ip -{} route show table all", version(&route));
            let text = squeezed(&run(&show));
            assert!(text.contains(expected), "no {expected:?} in {text}");

            let dumped = ours(&mut kernel);
            let [actual] = dumped.as_slice() else { panic!("{route:?} became {dumped:#?}") };
            assert_eq!(comparable_fields(actual), comparable_fields(&route));

            apply_ok(&mut kernel, Request::DelRoute(route.clone()));
            let text = run(&show);
            assert!(!text.contains("keepalived"), "{text} after removing {route:?}");
        }
    });
}

/// The routes that carry our protocol number.
fn ours(kernel: &mut Netlink) -> Vec<Route> {
    let all = kernel.routes().expect("routes");
    all.into_iter().filter(|route| route.protocol == ROUTE_PROTO).collect()
}

/// The fields that the kernel reports as requested. It fills the others with defaults, and gives rejecting IPv6 routes
/// a hop through the loopback interface.
fn comparable_fields(route: &Route) -> impl PartialEq + std::fmt::Debug {
    let hops = route.hops.iter().filter(|hop| hop.gateway.is_some() || hop.encap.is_some());
    let hops: Vec<_> = hops.map(|hop| (hop.gateway, hop.encap.clone())).collect();
    (route.destination, route.kind, route.prefsrc, hops, route.metrics.clone())
}

fn version(route: &Route) -> u8 {
    if route.family() == Family::V4 { 4 } else { 6 }
}

fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn routes_are_placed_and_replaced() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let v0 = link(&mut kernel, "v0").index;
        apply_ok(&mut kernel, add(&Address::new(v0, ip("198.51.100.1"), 24)));
        let by = |host: u8, mode: RouteMode| {
            let hop = NextHop::via_dev([198, 51, 100, host].into(), v0);
            Route { table: 100, mode, ..Route::new(prefix("203.0.113.0/24"), vec![hop]) }
        };
        let order = |kernel: &mut Netlink| -> Vec<IpAddr> {
            let routes = kernel.routes().expect("routes");
            let in_table = routes.iter().filter(|route| route.table == 100);
            in_table.filter_map(|route| route.hops[0].gateway).collect()
        };
        assert_eq!(order(&mut kernel), Vec::<IpAddr>::new(), "a table that does not exist");
        apply_ok(&mut kernel, Request::AddRoute(by(2, RouteMode::Add)));
        let refused = kernel.apply(&[Request::AddRoute(by(3, RouteMode::Add))]);
        assert!(refused[0].as_ref().is_err_and(KernelError::already_exists));
        apply_ok(&mut kernel, Request::AddRoute(by(3, RouteMode::Prepend)));
        apply_ok(&mut kernel, Request::AddRoute(by(4, RouteMode::Append)));
        let gateways = |hosts: &[u8]| -> Vec<IpAddr> {
            hosts.iter().map(|host| IpAddr::from([198, 51, 100, *host])).collect()
        };
        assert_eq!(order(&mut kernel), gateways(&[3, 2, 4]));
        apply_ok(&mut kernel, Request::AddRoute(by(5, RouteMode::Replace)));
        assert_eq!(order(&mut kernel), gateways(&[5, 2, 4]));
        assert_eq!(ours(&mut kernel).len(), 3);
    });
}

fn rules() -> Vec<(Rule, &'static str)> {
    let base = |priority: u32| Rule {
        priority: Some(priority),
        ..Rule::new(Family::V4, RuleAction::Lookup(100))
    };
    let v6 = |priority: u32| Rule { family: Family::V6, ..base(priority) };
    let action = |priority: u32, action: RuleAction| Rule { action, ..base(priority) };
    vec![
        (
            Rule {
                from: Some(prefix("198.51.100.0/24")),
                to: Some(prefix("203.0.113.1/32")),
                invert: true,
                ..base(500)
            },
            "500: not from 198.51.100.0/24 to 203.0.113.1 lookup 100 proto keepalived",
        ),
        (
            Rule { iif: Some("lo".into()), oif: Some("v9".into()), tos: 0x10, ..base(501) },
            "501: from all tos 0x10 iif lo oif v9 [detached] lookup 100 proto keepalived",
        ),
        (
            Rule { fwmark: Some((0x1f, 0xff)), action: RuleAction::Lookup(70_000), ..base(502) },
            "502: from all fwmark 0x1f/0xff lookup 70000 proto keepalived",
        ),
        (
            Rule {
                uid_range: Some(0..=0),
                ip_proto: Some(6),
                sport: Some(80..=90),
                dport: Some(443..=443),
                ..base(503)
            },
            "503: from all uidrange 0-0 ipproto tcp sport 80-90 dport 443 lookup 100",
        ),
        (
            Rule { suppress_prefixlength: Some(8), suppress_ifgroup: Some(9), ..base(504) },
            "504: from all lookup 100 suppress_prefixlength 8 suppress_ifgroup 9",
        ),
        (
            Rule { tun_id: Some(77), ..base(505) },
            "505: from all tun_id 77 lookup 100 proto keepalived",
        ),
        (action(506, RuleAction::Blackhole), "506: from all blackhole proto keepalived"),
        (action(507, RuleAction::Unreachable), "507: from all unreachable proto keepalived"),
        (action(508, RuleAction::Prohibit), "508: from all prohibit proto keepalived"),
        (action(509, RuleAction::Nop), "509: from all nop proto keepalived"),
        (action(510, RuleAction::Goto(32766)), "510: from all goto 32766 proto keepalived"),
        (Rule { from: Some(prefix("2001:db8::/32")), ..v6(511) }, "511: from 2001:db8::/32 lookup"),
    ]
}

#[test]
fn rules_of_every_kind_are_added_and_removed() {
    inside(|| {
        let mut kernel = open();
        for (rule, expected) in rules() {
            apply_ok(&mut kernel, Request::AddRule(rule.clone()));
            let again = kernel.apply(&[Request::AddRule(rule.clone())]);
            assert!(again[0].as_ref().is_err_and(KernelError::already_exists), "{again:?}");
            let version = if rule.family == Family::V4 { 4 } else { 6 };
            let text = squeezed(&run(&format!("ip -{version} rule show")));
            assert!(text.contains(expected), "no {expected:?} in {text}");
            let dumped = kernel.rules().expect("rules");
            assert!(dumped.contains(&rule), "{rule:#?} is not in {dumped:#?}");
            apply_ok(&mut kernel, Request::DelRule(rule.clone()));
            assert!(!kernel.rules().expect("rules").contains(&rule));
        }
        // Kernels without realms or l3mdev refuse these rules; they must never be misinterpreted.
        let realms = Rule {
            realms: Some(0x1_0002),
            priority: Some(600),
            ..Rule::new(Family::V4, RuleAction::Lookup(100))
        };
        let l3mdev = Rule {
            l3mdev: true,
            priority: Some(1000),
            ..Rule::new(Family::V4, RuleAction::Lookup(0))
        };
        for rule in [realms, l3mdev] {
            if kernel.apply(&[Request::AddRule(rule.clone())])[0].is_ok() {
                assert!(kernel.rules().expect("rules").contains(&rule));
            }
        }
    });
}

#[test]
fn a_macvlan_is_made_changed_and_removed() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let parent = link(&mut kernel, "v0").index;
        let mac = [0, 0, 0x5e, 0, 1, 51];
        let create = Request::CreateMacvlan { parent, name: "vrrp.51".into(), mac, group: Some(5) };
        apply_ok(&mut kernel, create);
        let vmac = link(&mut kernel, "vrrp.51");
        assert_eq!(vmac.kind, LinkKind::Macvlan);
        let text = run("ip -d link show vrrp.51");
        assert!(text.contains("vrrp.51@v0") && text.contains("macvlan mode private"), "{text}");
        assert!(text.contains("group 5"), "{text}");
        assert_eq!(vmac.hw_address, mac);
        assert!(!vmac.flags.contains(LinkFlags::UP));
        let ifindex = vmac.index;
        apply_ok(&mut kernel, Request::WithoutLinkLocal { ifindex });
        apply_ok(&mut kernel, Request::SetLinkUp { ifindex });
        let vmac = link(&mut kernel, "vrrp.51");
        assert!(vmac.is_running());
        let all = kernel.addresses().expect("addresses");
        assert!(all.iter().all(|address| address.ifindex != ifindex), "no link-local address");
        apply_ok(&mut kernel, Request::DelLink { ifindex });
        assert!(kernel.links().expect("links").iter().all(|link| link.index != ifindex));
        let veth = link(&mut kernel, "v0");
        assert_eq!((veth.kind, veth.mtu), (LinkKind::Other, 1500));
        assert!(link(&mut kernel, "lo").flags.contains(LinkFlags::LOOPBACK));
    });
}

#[test]
fn releasing_bridge_port_does_not_report_link_removal() {
    inside(|| {
        veth("v0", "v1");
        run("ip link add br0 type bridge");
        let mut kernel = open();
        let mut monitor = Monitor::open().expect("monitor");
        run("ip link set v0 master br0");
        run("ip link set v0 nomaster");
        let events: Vec<_> = monitor.by_ref().collect();
        assert!(
            events
                .iter()
                .any(|event| matches!(event, MonitorEvent::LinkChanged(link) if link.name == "v0"))
        );
        // The kernel's "removed" event is about the bridge port, not the interface.
        assert!(!events.iter().any(|event| matches!(event, MonitorEvent::LinkRemoved(_))));
        link(&mut kernel, "v0");
    });
}

#[test]
fn the_monitor_reports_every_change_once() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let v0 = link(&mut kernel, "v0").index;
        // The new interfaces cause events of their own for a while: carrier and link-local addresses.
        let mut monitor = Monitor::open().expect("monitor");
        let address = Address::new(v0, ip("198.51.100.1"), 24);
        let hop = NextHop::via_dev(ip("198.51.100.9"), v0);
        let route = Route::new(prefix("203.0.113.0/24"), vec![hop]);
        // In the form that the kernel reports.
        let route = Route { table: 254, scope: Some(0), ..route };
        let rule = Rule { priority: Some(500), ..Rule::new(Family::V6, RuleAction::Lookup(100)) };
        for request in [
            add(&address),
            Request::AddRoute(route.clone()),
            Request::AddRule(rule.clone()),
            Request::DelRule(rule.clone()),
            Request::DelRoute(route.clone()),
            Request::DelAddress(address.clone()),
        ] {
            apply_ok(&mut kernel, request);
        }
        let events: Vec<_> = monitor.by_ref().collect();
        let count =
            |wanted: &dyn Fn(&MonitorEvent) -> bool| events.iter().filter(|e| wanted(e)).count();
        assert_eq!(
            count(&|e| matches!(e, MonitorEvent::AddressAdded(it) if it.ip == address.ip)),
            1
        );
        assert_eq!(
            count(&|e| matches!(e, MonitorEvent::AddressRemoved(it) if it.ip == address.ip)),
            1
        );
        assert_eq!(count(&|e| *e == MonitorEvent::RouteAdded(route.clone())), 1);
        assert_eq!(count(&|e| *e == MonitorEvent::RouteRemoved(route.clone())), 1);
        assert_eq!(count(&|e| *e == MonitorEvent::RuleAdded(rule.clone())), 1);
        assert_eq!(count(&|e| *e == MonitorEvent::RuleRemoved(rule.clone())), 1);
        run("ip link set v1 down");
        let down = |event: MonitorEvent| matches!(event, MonitorEvent::LinkChanged(link) if link.index == v0 && !link.is_running());
        await_event(&mut monitor, down);
        run("ip link delete v0");
        let removed = |event| matches!(event, MonitorEvent::LinkRemoved(link) if link.index == v0);
        await_event(&mut monitor, removed);
    });
}

fn await_event(monitor: &mut Monitor, wanted: impl Fn(MonitorEvent) -> bool) {
    use std::os::fd::AsFd as _;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    let deadline = Instant::now() + Duration::from_secs(10);
    while Instant::now() < deadline {
        if monitor.by_ref().any(&wanted) {
            return;
        }
        let mut fds = [PollFd::new(monitor.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::from(100_u8)).expect("poll");
    }
    panic!("the event did not arrive");
}

#[test]
fn monitor_reports_only_subscribed_groups() {
    inside(|| {
        let mut kernel = open();
        let lo = link(&mut kernel, "lo").index;
        let mut monitor =
            Monitor::with(Groups::ADDRESSES_V6, ReceiveBuffer::default()).expect("monitor");
        apply_ok(&mut kernel, add(&Address::new(lo, ip("198.51.100.1"), 32)));
        apply_ok(&mut kernel, add(&Address::new(lo, ip("2001:db8::1"), 128)));
        let events: Vec<_> = monitor.by_ref().collect();
        // Once as added, perhaps once more as usable.
        let expected = |event: &MonitorEvent| matches!(event, MonitorEvent::AddressAdded(only) if only.ip == ip("2001:db8::1"));
        assert!(!events.is_empty() && events.iter().all(expected), "{events:?}");
    });
}

#[test]
fn overrun_is_reported_and_dump_is_complete() {
    inside(|| {
        let mut kernel = open();
        let lo = link(&mut kernel, "lo").index;
        let buffer = ReceiveBuffer { bytes: Some(8192), force: false };
        let mut monitor = Monitor::with(Groups::all(), buffer).expect("monitor");
        let adds: Vec<_> = (0..500_u32)
            .map(|n| {
                add(&Address::new(lo, std::net::Ipv4Addr::from_bits(0xc633_6400 + n).into(), 32))
            })
            .collect();
        assert!(kernel.apply(&adds).iter().all(Result::is_ok));
        let overrun = monitor.by_ref().any(|event| event == MonitorEvent::Overrun);
        assert!(overrun, "500 events cannot fit into 8 KiB");
        assert_eq!(monitor.next(), None, "events older than the dump are discarded");
        let addresses = kernel.addresses().expect("addresses");
        assert_eq!(addresses.iter().filter(|address| address.is_ours()).count(), 500);
    });
}

#[test]
fn small_receive_buffer_loses_no_response() {
    inside(|| {
        let buffer = ReceiveBuffer { bytes: Some(4096), force: false };
        let mut kernel = Netlink::with(buffer).expect("netlink");
        let lo = link(&mut kernel, "lo").index;
        let adds: Vec<_> = (0..1000_u32)
            .map(|n| {
                add(&Address::new(
                    lo,
                    std::net::Ipv4Addr::from_bits(0xc633_6400 + n / 2).into(),
                    32,
                ))
            })
            .collect();
        let results = kernel.apply(&adds);
        for (position, result) in results.iter().enumerate() {
            match position % 2 {
                0 => assert_eq!(*result, Ok(()), "{position}"),
                _ => assert!(result.as_ref().is_err_and(KernelError::already_exists)),
            }
        }
    });
}

/// [`netlink::FakeKernel`] behaves the same way.
#[test]
fn routes_are_removed_with_their_address_or_interface() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let v0 = link(&mut kernel, "v0").index;
        let address = Address::new(v0, ip("198.51.100.1"), 32);
        let other = Address::new(v0, ip("198.51.100.2"), 32);
        apply_ok(&mut kernel, add(&address));
        apply_ok(&mut kernel, add(&other));
        let from = Route {
            prefsrc: Some(address.ip),
            ..Route::new(prefix("203.0.113.0/28"), vec![NextHop::dev(v0)])
        };
        let through = Route::new(prefix("203.0.113.16/28"), vec![NextHop::dev(v0)]);
        apply_ok(&mut kernel, Request::AddRoute(from));
        apply_ok(&mut kernel, Request::AddRoute(through.clone()));
        assert_eq!(ours(&mut kernel).len(), 2);
        apply_ok(&mut kernel, Request::DelAddress(address));
        assert_eq!(ours(&mut kernel).len(), 1);
        run("ip link set v0 down");
        assert_eq!(ours(&mut kernel), []);
        apply_ok(&mut kernel, Request::SetLinkUp { ifindex: v0 });
        apply_ok(&mut kernel, Request::AddRoute(through));
        apply_ok(&mut kernel, Request::DelAddress(other));
        assert_eq!(ours(&mut kernel), [], "removing the last IPv4 address removes all routes");
    });
}

#[test]
fn five_thousand_addresses_are_added_and_removed() {
    inside(|| {
        veth("v0", "v1");
        let mut kernel = open();
        let v0 = link(&mut kernel, "v0").index;
        let address =
            |n: u32| Address::new(v0, std::net::Ipv4Addr::from_bits(0xcb00_0000 + n).into(), 32);
        let adds: Vec<Request> = (0..5000).map(|n| add(&address(n))).collect();
        let removals: Vec<Request> = (0..5000).map(|n| Request::DelAddress(address(n))).collect();
        for (batch, left) in [(adds, 5000), (removals, 0)] {
            assert!(kernel.apply(&batch).iter().all(Result::is_ok));
            let addresses = kernel.addresses().expect("addresses");
            assert_eq!(addresses.iter().filter(|address| address.is_ours()).count(), left);
        }
    });
}
