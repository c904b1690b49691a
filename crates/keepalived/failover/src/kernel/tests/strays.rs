//! Virtual addresses that others set on a node that is not MASTER.

use super::*;

/// The first is the machine's own, and the last is on another link.
#[test]
fn manually_added_address_is_reported_with_any_prefix() {
    let mut fixture = Fixture::new();
    let lines = " virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.7/24\n 198.51.100.8/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }";
    fixture.state.set_virtual(objects(lines).addresses.iter().map(|it| it.kernel.ip));
    fixture.state.define(A, objects(lines));
    for (link, ip, prefix) in [
        (1, "198.51.100.1", 24),
        (1, "198.51.100.7", 32),
        (1, "2001:db8::7", 64),
        (2, "198.51.100.8", 24),
    ] {
        let address = Address { proto: 0, ..Address::new(link, ip.parse().unwrap(), prefix) };
        fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    fixture.settle(at(1));
    let strays = fixture.state.strays(A);
    let notices: Vec<_> = strays.iter().map(|(ip, link)| format!("{ip} {link}")).collect();
    assert_eq!(notices, ["198.51.100.7 eth0", "2001:db8::7 eth0"]);
}

#[test]
fn our_own_address_is_not_a_stray() {
    let mut fixture = Fixture::with(FakeKernel::with_links(2).without_marks());
    for owner in [A, B] {
        fixture.state.define(owner, vips(&["203.0.113.7/24 dev eth1"]));
    }
    fixture.state.hold(A);
    fixture.settle(at(1));
    assert!(fixture.state.strays(A).is_empty() && fixture.state.strays(B).is_empty());
    fixture.state.withdraw(A);
    assert!(fixture.state.strays(A).is_empty());
}

/// Sets addresses as a network manager does. 169.254.0.0/16 gets the scope of the link.
fn set_by_others(fixture: &mut Fixture, ips: &[&str]) {
    for ip in ips {
        let scope = if ip.starts_with("169.254.") { 253 } else { 0 };
        let address = Address { proto: 0, scope, ..Address::new(1, ip.parse().unwrap(), 24) };
        fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    fixture.settle(at(1));
}

#[test]
fn virtual_address_belongs_to_the_host_only_if_sole_or_static() {
    type List<'a> = &'a [&'a str];
    let (vip, second, own) = ("198.51.100.7", "198.51.100.8", "198.51.100.1");
    let cases: [(List<'_>, List<'_>, List<'_>, &str); 8] = [
        (&[vip], &[], &[vip], vip),
        (&[vip, own], &[], &[own], own),
        (&[vip, "203.0.113.1"], &[], &["203.0.113.1"], "203.0.113.1"),
        (&[vip, second], &[], &[vip], vip),
        (&[vip, "169.254.0.1"], &[], &[vip, "169.254.0.1"], vip),
        (&[vip, "2001:db8::1"], &[], &[vip, "2001:db8::1"], vip),
        (&[vip], &["198.51.100.1/24"], &[own], own),
        (&[vip, own], &["198.51.100.7/24"], &[vip, own], own),
    ];
    for (before, statics, after, source) in cases {
        for is_owner in [false, true] {
            let needs_subnet = is_owner && before.contains(&"203.0.113.1");
            let (after, source) = if needs_subnet { (before, vip) } else { (after, source) };
            let mut fixture = Fixture::new();
            set_by_others(&mut fixture, before);
            fixture.state.set_virtual([vip, second].map(|it| it.parse().unwrap()).into_iter());
            fixture.state.define(Owner::Static, ObjectSet { is_static: true, ..vips(statics) });
            let lines = vips(&["198.51.100.7/24", "198.51.100.8/24"]);
            fixture.state.define(A, ObjectSet { is_owner, ..lines });
            fixture.state.hold(Owner::Static);
            fixture.state.sweep(A);
            fixture.settle(at(2));
            let expected = after.iter().map(|it| format!("{it}/24@1")).collect();
            assert_eq!(fixture.addresses(), expected, "{before:?} {statics:?} {is_owner}");
            let chosen = fixture.state.source_address("eth0", Family::V4);
            assert_eq!(chosen, source.parse().ok(), "{before:?} {statics:?} {is_owner}");
        }
    }
}

#[test]
fn master_releases_its_only_address_once_another_is_added() {
    for is_owner in [false, true] {
        let mut fixture = Fixture::new();
        set_by_others(&mut fixture, &["198.51.100.7"]);
        fixture.state.set_virtual("198.51.100.7".parse().into_iter());
        fixture.state.define(A, ObjectSet { is_owner, ..vips(&["198.51.100.7/24"]) });
        fixture.state.hold(A);
        fixture.settle(at(1));
        set_by_others(&mut fixture, &["198.51.100.1"]);
        assert_eq!(fixture.addresses().len(), 2);
        fixture.state.withdraw(A);
        assert_eq!(fixture.state.take_misordered(), [1].into(), "promote_secondaries is needed");
        fixture.settle(at(2));
        assert_eq!(fixture.addresses(), set(&["198.51.100.1/24@1"]), "{is_owner}");
    }
}

#[test]
fn an_owner_keeps_only_its_sole_and_static_addresses() {
    let own = ["198.51.100.1/24", "198.51.100.8/24", "2001:db8::7/64"];
    let all = [own[0], "198.51.100.7/24", own[1], own[2]];
    for (has_other_ipv6, was_master) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let mut fixture = Fixture::new();
        for line in all.into_iter().chain(has_other_ipv6.then_some("2001:db8::1/64")) {
            let (ip, prefix) = line.split_once('/').unwrap();
            let address = Address::new(1, ip.parse().unwrap(), prefix.parse().unwrap());
            let address = Address { proto: 0, ..address };
            fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
        }
        fixture.settle(at(1));
        fixture.state.define(Owner::Static, ObjectSet { is_static: true, ..vips(&[own[1]]) });
        let excluded = format!(" virtual_ipaddress_excluded {{\n {}\n }}", all[3]);
        let lines = format!(" virtual_ipaddress {{\n {}\n }}\n{excluded}", all[..3].join("\n"));
        fixture.state.define(A, ObjectSet { is_owner: true, ..objects(&lines) });
        fixture.state.hold(Owner::Static);
        if was_master {
            fixture.state.hold(A);
            fixture.settle(at(2));
            fixture.state.withdraw(A);
        } else {
            fixture.state.sweep(A);
        }
        fixture.settle(at(3));
        fixture.state.withdraw(Owner::Static);
        fixture.settle(at(4));
        let ipv6 = if has_other_ipv6 { "2001:db8::1/64" } else { own[2] };
        let expected = [own[1], ipv6].map(|it| format!("{it}@1"));
        assert_eq!(fixture.addresses(), expected.into(), "{has_other_ipv6} {was_master}");
    }
}

#[test]
fn master_adds_its_ipv6_address_when_the_one_with_another_prefix_is_removed() {
    let mut fixture = Fixture::new();
    let address = Address { proto: 0, ..Address::new(1, "2001:db8::7".parse().unwrap(), 64) };
    fixture
        .apply_external(Request::AddAddress { address: address.clone(), mode: AddMode::Exclusive });
    fixture.settle(at(1));
    fixture.state.define(A, vips(&["2001:db8::7/128"]));
    fixture.state.hold(A);
    fixture.settle(at(2));
    fixture.apply_external(Request::DelAddress(address));
    fixture.settle(at(3));
    assert!(fixture.addresses().contains("2001:db8::7/128@1"));
    assert_eq!(fixture.state.take_lost_addresses().len(), 1);
    fixture.state.withdraw(A);
    fixture.settle(at(4));
    assert!(fixture.addresses().is_empty());
}

#[test]
fn an_ipv6_address_with_two_prefixes_stays_while_one_owner_holds_it() {
    let mut fixture = Fixture::new();
    for (owner, line) in [(A, "2001:db8::7/64"), (B, "2001:db8::7/128")] {
        fixture.state.define(owner, vips(&[line]));
        fixture.state.hold(owner);
    }
    fixture.settle(at(1));
    fixture.state.withdraw(A);
    fixture.settle(at(2));
    assert!(fixture.addresses().contains("2001:db8::7/128@1"));
}

#[test]
fn wide_rule_behind_a_narrow_one_is_removed_too() {
    let wide = "from 198.51.100.0/24 table 5 priority 100\n";
    let narrow = "from 198.51.100.0/24 iif eth1 table 5 priority 100\n";
    // A reload adds the wide rule, so the kernel has it last, whatever the configured order.
    for both in [[narrow, wide], [wide, narrow]] {
        let mut fixture = Fixture::new();
        fixture.state.define(A, objects(&format!(" virtual_rules {{\n{narrow}}}")));
        fixture.state.hold(A);
        fixture.settle(at(1));
        fixture.state.define(A, objects(&format!(" virtual_rules {{\n{}}}", both.concat())));
        fixture.settle(at(2));
        assert_eq!(fixture.kernel.rules().unwrap().len(), 2);
        fixture.state.withdraw(A);
        fixture.settle(at(3));
        assert_eq!(fixture.kernel.rules().unwrap(), []);
    }
}
