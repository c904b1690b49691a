//! Addresses, their VMACs, routes and rules.

use std::net::IpAddr;
use std::time::Duration;

use keepalived_conf::diagnostic::Language;
use keepalived_conf::lower::{BuiltinNames, NameKind, NameTables, lower};
use keepalived_conf::model::vrrp::OwnDevice;
use keepalived_conf::model::{Family, Instance};
use keepalived_conf::{Options, load_text};
use netlink::{AddressFlags, FOREVER, Metric, RouteKind, RouteMode, RuleAction};

use crate::lowering::{codes, instance, read, router};

#[test]
fn addresses_beyond_the_advert_limit_are_excluded() {
    let list: String = (0..300).map(|n| format!("10.0.{}.{}/32\n", n / 200, n % 200)).collect();
    let text = format!(
        "vrrp_instance V {{\n interface eth0\n virtual_router_id 5\n virtual_ipaddress {{\n{list}}}\n \
         virtual_ipaddress_excluded {{\n 10.9.9.9\n }}\n}}\n"
    );
    let lowered = read(&text);
    let i = &lowered.model.vrrp[0];
    assert_eq!((i.vips.len(), i.excluded.len()), (255, 46));
    assert_eq!(i.excluded[0].ip(), "10.0.1.55".parse::<IpAddr>().unwrap());
    assert_eq!(codes(&lowered), [Language::OutOfRange]);
}

#[test]
fn a_misspelt_option_does_not_take_the_next_one_for_its_value() {
    let lowered = read("static_ipaddress {\n 192.0.2.1 lable dev eth1\n}\n");
    assert_eq!(lowered.model.static_addresses[0].to_string_for_test(), "192.0.2.1/32 eth1");
}

#[test]
fn addresses_and_their_options() {
    let text = "static_ipaddress {\n 192.0.2.1\n 192.0.2.2/24 brd + dev eth1 scope link label eth1:v\n \
                2001:db8::1\n 2001:db8::2/64 home preferred_lft 60 -nodad\n 192.0.2.3/33\n \
                192.0.2.4/24 wobble\n host/24\n 2001:db8::3/128 preferred_lft forever\n}\n";
    let lowered = read(text);
    let a = &lowered.model.static_addresses;
    assert_eq!(
        codes(&lowered),
        [Language::OutOfRange, Language::UnknownOption, Language::BadAddress]
    );
    assert_eq!(a[0].to_string_for_test(), "192.0.2.1/32 eth0");
    assert_eq!(a[1].to_string_for_test(), "192.0.2.2/24 eth1");
    assert_eq!((a[1].kernel.scope, a[1].kernel.label.as_deref()), (253, Some("eth1:v")));
    assert_eq!(a[2].kernel.preferred_lft, 0, "a /128 is no source address");
    assert_eq!(a[3].kernel.preferred_lft, 60);
    assert_eq!((a[2].kernel.flags, a[3].kernel.flags), (AddressFlags::NODAD, AddressFlags::HOME));
    assert_eq!(a[4].network.prefix, 32);
    assert_eq!((a.len(), a[6].kernel.preferred_lft), (7, FOREVER));
}

trait ForTest {
    fn to_string_for_test(&self) -> String;
}

impl ForTest for keepalived_conf::model::Address {
    fn to_string_for_test(&self) -> String {
        format!("{} {}", self.network, self.interface.as_deref().unwrap_or("-"))
    }
}

#[test]
fn a_broadcast_address_needs_host_bits() {
    let lowered = read(
        "static_ipaddress {\n 192.0.2.1 brd +\n 192.0.2.2/31 brd -\n 192.0.2.4/30 brd +\n \
         192.0.2.9 brd 192.0.2.255\n}\n",
    );
    let broadcasts: Vec<_> =
        lowered.model.static_addresses.iter().map(|a| a.kernel.broadcast).collect();
    let ip = |last| Some([192, 0, 2, last].into());
    assert_eq!(broadcasts, [None, None, ip(7), ip(255)]);
    assert_eq!(codes(&lowered), [Language::NoEffect, Language::NoEffect]);
}

/// As in Keepalived, whose adverts must list the same addresses.
#[test]
fn invalid_option_drops_the_address_or_only_the_option() {
    for (line, is_set) in [
        ("192.0.2.1/24 dev", false),
        ("192.0.2.1/24 dev eth0 label", false),
        ("192.0.2.1/24 dev eth0 dev eth1", false),
        ("192.0.2.1/24 brd 192.0.2.256", false),
        ("192.0.2.1/24 brd 192.0.2.255/24", false),
        ("2001:db8::1/64 brd +", false),
        ("192.0.2.1/24 peer gateway", true),
        ("192.0.2.1/24 peer 2001:db8::1", true),
        ("192.0.2.1/24 scope globl", true),
        ("192.0.2.1/24 track_group", true),
    ] {
        let lowered = read(&format!("static_ipaddress {{\n {line}\n}}\n"));
        let set =
            lowered.model.static_addresses.iter().map(|a| (a.kernel.prefix_len, a.kernel.peer));
        assert_eq!(set.collect::<Vec<_>>(), Vec::from_iter(is_set.then_some((24, None))), "{line}");
        assert_eq!(codes(&lowered).len(), 1, "{line}");
    }
}

#[test]
fn vmac_names_and_macs() {
    let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 5\n use_vmac\n virtual_ipaddress {\n 192.0.2.1\n }\n}\n\
                vrrp_instance B {\n interface eth0\n virtual_router_id 5\n use_vmac\n virtual_ipaddress {\n fe80::1\n }\n}\n\
                vrrp_instance C {\n interface eth0\n virtual_router_id 6\n use_vmac vip 02:00:00:00:01\n virtual_ipaddress {\n 192.0.2.2\n }\n}\n";
    let lowered = read(text);
    let device = |n: usize| lowered.model.vrrp[n].own_device.as_ref().expect("a device");
    assert_eq!(
        (device(0).name(), device(1).name(), device(2).name()),
        ("vrrp.5", "vrrp6.5", "vip")
    );
    assert!(matches!(device(2), OwnDevice::Vmac { mac: Some([2, 0, 0, 0, 1, 6]), .. }));
}

/// The names match Keepalived's.
#[test]
fn each_vmac_has_a_name_of_its_own() {
    let names = |globals: &str, lines: [&str; 2]| {
        let instance = |name: &str, vrid: u8, line: &str| {
            format!(
                "vrrp_instance {name} {{\n interface eth{vrid}\n virtual_router_id {vrid}\n {line}
 virtual_ipaddress {{\n 192.0.2.{vrid}\n 198.51.100.{vrid} dev eth7 use_vmac\n }}\n}}\n"
            )
        };
        let [a, b] = [instance("A", 1, lines[0]), instance("B", 2, lines[1])];
        let lowered = read(&format!("global_defs {{\n{globals}\n}}\n{a}{b}"));
        let addresses = lowered.model.vrrp.iter().flat_map(Instance::all_addresses);
        let devices: Vec<_> = addresses.map(|it| it.device().unwrap()).collect();
        (devices.join(" "), codes(&lowered))
    };
    let duplicate = names("", ["use_vmac vip", "use_vmac vip"]);
    assert_eq!(duplicate, ("vip vrrp.1 vrrp.2 vrrp1.2".to_owned(), vec![Language::Conflict]));
    let (taken, _) = names("", ["use_vmac", "use_vmac vrrp.1"]);
    assert_eq!(taken, "vrrp1.1 vrrp2.1 vrrp.1 vrrp.2");
    let (long, _) = names(" vmac_prefix external-vips", ["use_vmac", "use_vmac"]);
    assert_eq!(long, "external-vips.1 external-vip1.1 external-vips.2 external-vip1.2");
}

/// The names and their assignment to addresses match Keepalived's.
#[test]
fn vmacs_of_addresses() {
    let globals = "global_defs {\n vmac_prefix own\n vmac_addr_prefix oth\n}\n";
    let vips = "198.51.100.100
 198.51.100.101 use_vmac
 198.51.100.102 dev eth0 use_vmac
 203.0.113.100 dev eth1 use_vmac
 203.0.113.101 dev eth1
 192.0.2.100 dev eth2
 }
 virtual_ipaddress_excluded {
 2001:db8::5 dev eth1
 2001:db8::6 use_vmac
 2001:db8::7";
    let devices = |lines: &str| -> Vec<String> {
        let model = read(&format!(
            "{globals}vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n{lines}
 virtual_ipaddress {{\n{vips}\n }}\n}}\n"
        ))
        .model;
        model.vrrp[0].all_addresses().map(|it| it.device().unwrap().to_owned()).collect()
    };
    let expected = "eth0 oth.51 oth.51 oth1.51 eth1 eth2 eth1 oth6.51 eth0";
    assert_eq!(devices("").join(" "), expected);
    let expected = "own.51 own.51 own.51 oth.51 eth1 eth2 eth1 oth6.51 eth0";
    assert_eq!(devices(" use_vmac").join(" "), expected);
    let expected = "eth0 oth.51 oth.51 oth1.51 oth1.51 oth2.51 oth6.51 oth3.51 oth3.51";
    assert_eq!(devices(" use_vmac_addr").join(" "), expected);
}

/// The VMAC is set up for the families of the addresses that are known to be on it.
#[test]
fn an_address_may_name_the_vmac_of_its_instance() {
    let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 5\n use_vmac vip
 virtual_ipaddress {\n 192.0.2.1 dev vip\n }\n virtual_ipaddress_excluded {\n 2001:db8::1 dev vip\n }\n}\n";
    let model = read(text).model;
    let vmacs: Vec<_> = model.vrrp[0].all_addresses().map(|it| it.vmac.as_deref()).collect();
    assert_eq!(vmacs, [Some("vip"); 2]);
}

/// The kernel allows each MAC only once per parent interface.
#[test]
fn routers_share_a_vmac_with_the_same_mac() {
    let router = |name: &str, interface: &str, lines: &str| {
        format!(
            "vrrp_instance {name} {{\n interface {interface}\n virtual_router_id 5\n{lines}\n}}\n"
        )
    };
    let model = read(
        &(router("A", "eth0", " virtual_ipaddress {\n 192.0.2.1 dev eth1 use_vmac\n }")
            + &router("B", "eth1", " use_vmac vip\n virtual_ipaddress {\n 192.0.2.2\n }")),
    )
    .model;
    assert_eq!(model.vrrp[0].vips[0].device(), Some("vip"));
    assert_eq!(model.address_vmacs, []);
}

#[test]
fn a_default_route_may_name_its_network_too() {
    let routes = |to: &str| {
        let text = format!("static_routes {{\n {to} via 192.0.2.1 dev eth0\n}}\n");
        let routes = read(&text).model.static_routes;
        routes.iter().map(|it| it.destination.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(routes("default 0.0.0.0/0"), routes("default"));
    assert!(routes("default 192.0.2.7").is_empty());
}

#[test]
fn route_that_keepalived_never_installs_is_dropped() {
    for (line, is_set, complaints) in [
        ("192.0.2.9/24 via 192.0.2.1 dev eth0", false, 0),
        ("default via 192.0.2.1/24", false, 1),
        ("default via 192.0.2.1 src 192.0.2.9/24", false, 1),
        ("default nexthop via 192.0.2.1/24 nexthop via 192.0.2.2", false, 1),
        ("default from 192.0.2.9 via 192.0.2.1", false, 1),
        ("192.0.2.9 via 192.0.2.1", true, 0),
        // The kernel clears these bits itself.
        ("2001:db8::9/64 from 2001:db8:1::/64 dev eth0", true, 0),
    ] {
        let lowered = read(&format!("static_routes {{\n {line}\n}}\n"));
        assert_eq!(lowered.model.static_routes.len(), usize::from(is_set), "{line}");
        assert_eq!(lowered.diagnostics.len(), usize::from(!is_set), "{line}");
        assert_eq!(codes(&lowered).len(), complaints, "{line}");
    }
}

#[test]
fn routes() {
    let lowered = read(
        "static_routes {\n 10.1.0.0/16 via 192.0.2.1 dev eth0 table 77 metric 5 src 192.0.2.9\n \
         blackhole 10.2.0.0/16\n default via fe80::1 dev eth0\n inet6 default dev eth0\n \
         10.3.0.0/16 via 192.0.2.1 or 192.0.2.2 dev eth0\n 10.4.0.0/16 via nowhere\n \
         10.5.0.0/16 table nosuch\n 2001:db8::/64 src 192.0.2.1 dev eth0\n dev eth0\n \
         10.6.0.0/16 dev eth0 mtu lock 1400 append scope host protocol static\n \
         10.7.0.0/16 nexthop via 192.0.2.1 weight 2 nexthop dev eth1 onlink\n 10.8.0.0/16 dev eth0 what\n}\n",
    );
    let r = &lowered.model.static_routes;
    assert_eq!(r.len(), 7);
    assert_eq!(
        (r[0].table, r[0].metric, r[0].hops[0].gateway),
        (77, Some(5), Some("192.0.2.1".parse().unwrap()))
    );
    assert_eq!(
        (r[1].kind, r[1].destination.to_string()),
        (RouteKind::Blackhole, "10.2.0.0/16".to_owned())
    );
    assert_eq!((r[2].family(), r[3].family()), (Family::V6, Family::V6));
    let hops: Vec<_> = r[4]
        .hops
        .iter()
        .map(|n| (n.gateway.unwrap().to_string(), n.interface.as_deref()))
        .collect();
    assert_eq!(
        hops,
        [("192.0.2.1".to_owned(), Some("eth0")), ("192.0.2.2".to_owned(), Some("eth0"))]
    );
    assert_eq!((r[5].mode, r[5].scope, r[5].protocol), (RouteMode::Append, Some(254), 4));
    assert!(r[5].metrics.locked.contains(&Metric::Mtu));
    assert_eq!(r[5].metrics.values, [(Metric::Mtu, 1400)].into());
    assert_eq!((r[6].hops.len(), r[6].hops[0].weight, r[6].hops[1].onlink), (2, 2, true));
    // Only IPv6 has these options.
    let text = "static_routes {\n default dev eth0 pref high\n default dev eth0 expires 9\n}\n";
    let families: Vec<_> = read(text).model.static_routes.iter().map(|it| it.family()).collect();
    assert_eq!(families, [Family::V6; 2]);
    let anycast = read("static_routes {\n anycast 192.0.2.0/24 dev eth0\n}\n");
    assert_eq!(anycast.model.static_routes[0].kind, RouteKind::Anycast);
}

#[test]
fn rules() {
    let lowered = read(
        "static_rules {\n from 10.0.0.0/8 table 5\n to 10.0.0.0/8 lookup main priority 7\n \
         from 10.0.0.0/8 priority 5 goto 3\n from 10.0.0.0/8\n fwmark 5/0xff iif eth0 table 9 priority 1\n \
         from 10.0.0.0/8 l3mdev table 4\n from 10.2./16 table 5\n sport 80 table 5 priority 6\n \
         to 2001:db8::/32 from 10.0.0.0/8 table 4\n from all blackhole\n}\n",
    );
    let r = &lowered.model.static_rules;
    let priorities: Vec<_> = r.iter().filter_map(|r| r.priority).collect();
    assert_eq!(priorities, [16384, 7, 1, 6, 16383]);
    assert_eq!(r[1].action, RuleAction::Lookup(254));
    assert_eq!((r[2].fwmark, r[2].iif.as_deref()), (Some((5, 255)), Some("eth0")));
    assert_eq!(r[3].sport, Some(80..=80), "a single port is a range of one");
    assert_eq!(r[4].action, RuleAction::Blackhole);
    let typed = read("static_rules {\n from 10.0.0.0/8 type prohibit priority 5\n}\n");
    assert_eq!(typed.model.static_rules[0].action, RuleAction::Prohibit);
    let all = read("static_rules {\n to default6 table 5 priority 5\n}\n");
    let r = &all.model.static_rules[0];
    assert_eq!((r.family, r.to), (Family::V6, None));
    let octal = read("static_rules {\n fwmark 010/077 table 010 priority 0100 ipproto 017\n}\n");
    let r = &octal.model.static_rules[0];
    assert_eq!((r.fwmark, r.action, r.priority), (Some((8, 63)), RuleAction::Lookup(8), Some(64)));
    assert_eq!(r.ip_proto, Some(17), "this one is decimal");
}

#[test]
fn rules_get_the_prefixes_and_priorities_that_keepalived_gives_them() {
    let lowered = read(
        "static_rules {\n from 192.0.2.0/24; table 5\n from 2001:db8::/64 table 5\n \
         from 192.0.2.9/33 table 5\n}\n",
    );
    let rules = lowered.model.static_rules.iter();
    let rules: Vec<_> = rules.map(|r| (r.from.unwrap().prefix, r.priority.unwrap())).collect();
    assert_eq!(rules, [(24, 16384), (64, 16384), (32, 16383)]);
}

#[test]
fn table_names_of_the_host_are_resolved() {
    struct Machine;
    impl NameTables for Machine {
        fn lookup(&self, kind: NameKind, name: &str) -> Option<u32> {
            (kind == NameKind::Table && name == "blue").then_some(1234)
        }
    }
    let loaded =
        load_text("static_routes {\n 10.0.0.0/8 dev eth0 table blue\n}\n", &Options::default());
    assert_eq!(lower(&loaded.tree, &Machine).model.static_routes[0].table, 1234);
    assert_eq!(codes(&lower(&loaded.tree, &BuiltinNames)), [Language::UnknownName]);
}

#[test]
fn announced_address_must_be_a_plain_host_address() {
    let text = |address: &str, tracked: &str| {
        format!(
            "vrrp_script chk {{\n script /bin/true\n weight 5\n}}\nannounce_instance web {{\n \
             virtual_ipaddress {{\n 198.51.100.80\n {address}\n }}\n track_script {{\n chk {tracked}\n }}\n}}\n"
        )
    };
    let lowered = read(&text("2001:db8::80", ""));
    assert_eq!(codes(&lowered), []);
    let [web] = &lowered.model.announcements[..] else { panic!("{lowered:?}") };
    assert_eq!((web.addresses.len(), web.drain_time), (2, Duration::from_secs(2)));
    assert_eq!(web.tracks.scripts[0].weight.value, 0, "there is no priority");
    assert_eq!(codes(&read(&text("", "weight 7"))), [Language::NoEffect]);
    for invalid in ["198.51.100.0/24", "198.51.100.81 dev eth0"] {
        let lowered = read(&text(invalid, ""));
        assert_eq!(codes(&lowered), [Language::BadAddress], "{invalid}");
        assert_eq!(lowered.model.announcements[0].addresses.len(), 1);
    }
    let router = router("").replace(" V ", " web ");
    let both = read(&(text("", "") + &router));
    assert!(codes(&both).contains(&Language::Conflict), "{both:?}");
    assert!(both.model.announcements.is_empty());
}

#[test]
fn prefix_length_uses_its_leading_digits() {
    let address = |written: &str| {
        let lowered = read(&format!("static_ipaddress {{\n {written} dev eth0\n}}\n"));
        assert_eq!(codes(&lowered), [Language::OutOfRange], "{written}");
        lowered.model.static_addresses[0].network.to_string()
    };
    assert_eq!(address("192.0.2.1/24;"), "192.0.2.1/24");
    assert_eq!(address("192.0.2.1/x"), "192.0.2.1/32");
    assert_eq!(address("192.0.2.1/240"), "192.0.2.1/32");
}

#[test]
fn times_of_routes_have_a_unit_and_limits() {
    let rtt = |time: &str| {
        let (i, reported) =
            instance(&format!("virtual_routes {{\n 203.0.113.0/24 via 192.0.2.9 rtt {time}\n }}"));
        (i.routes[0].entry.metrics.values[&Metric::Rtt], reported)
    };
    for (time, units) in [("300ms", 2400), ("0.5s", 4000), ("2SECS", 16_000), ("2400", 2400)] {
        assert_eq!(rtt(time), (units, vec![]), "{time}");
    }
    // As in Keepalived, the minimum is 200 ms. A bare 200 is in kernel units, and so below it.
    assert_eq!(rtt("200"), (1600, vec![Language::OutOfRange]));
    assert_eq!(rtt("200s"), (960_000, vec![Language::OutOfRange]));
}

/// As in Keepalived. With such a name or MAC the instance would stay in FAULT.
#[test]
fn a_name_or_a_mac_that_the_kernel_refuses_is_not_used() {
    let usual = instance("use_vmac").0.own_device;
    for word in ["eth0:1", "vip/5", "11:22:33:44:55:66", "01:00:5e:00:01"] {
        let (i, reported) = instance(&format!("use_vmac {word}"));
        assert_eq!((&i.own_device, reported.len()), (&usual, 1), "{word}");
    }
}

/// The kernel would refuse the address.
#[test]
fn empty_label_is_ignored() {
    let (i, _) = instance("virtual_ipaddress {\n 192.0.2.2 label \"\"\n }");
    assert_eq!((i.vips.len(), i.vips[0].kernel.label.as_deref()), (2, None));
}

#[test]
fn the_mark_0_selects_packets_only_with_a_mask() {
    for (mark, selected) in [
        ("0", None),
        ("0x0", None),
        ("0/0xffffffff", Some((0, u32::MAX))),
        ("1", Some((1, u32::MAX))),
    ] {
        let lowered = read(&format!("static_rules {{\n fwmark {mark} table 7 priority 7\n}}\n"));
        assert_eq!(lowered.model.static_rules[0].normalised().fwmark, selected, "{mark}");
    }
}

#[test]
fn options_after_a_nexthop_are_reported() {
    let hops = "nexthop via 192.0.2.1 nexthop via 192.0.2.2";
    for (line, warnings) in [(format!("table 7 {hops}"), 0), (format!("{hops} table 7"), 1)] {
        let lowered = read(&format!("static_routes {{\n default {line}\n}}\n"));
        assert_eq!(lowered.diagnostics.len(), warnings, "{line}");
    }
}
