//! Virtual addresses that others set on a node that is not MASTER.

use super::*;

/// The first is the machine's own, and the last is on another link.
#[test]
fn an_address_set_by_hand_is_told_with_any_prefix() {
    let mut bench = Bench::new();
    let lines = " virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.7/24\n 198.51.100.8/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }";
    bench.state.note_virtual(holding(lines).addresses.iter().map(|it| it.kernel.ip));
    bench.state.define(A, holding(lines));
    for (link, ip, prefix) in [
        (1, "198.51.100.1", 24),
        (1, "198.51.100.7", 32),
        (1, "2001:db8::7", 64),
        (2, "198.51.100.8", 24),
    ] {
        let address = Address { proto: 0, ..Address::new(link, ip.parse().unwrap(), prefix) };
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    bench.settle(at(1));
    let strays = bench.state.strays(A);
    let told: Vec<_> = strays.iter().map(|(ip, link)| format!("{ip} {link}")).collect();
    assert_eq!(told, ["198.51.100.7 eth0", "2001:db8::7 eth0"]);
}

#[test]
fn an_address_of_ours_is_no_stray() {
    let mut bench = Bench::with(FakeKernel::with_links(2).without_marks());
    for owner in [A, B] {
        bench.state.define(owner, vips(&["203.0.113.7/24 dev eth1"]));
    }
    bench.state.hold(A);
    bench.settle(at(1));
    assert!(bench.state.strays(A).is_empty() && bench.state.strays(B).is_empty());
    bench.state.withdraw(A);
    assert!(bench.state.strays(A).is_empty());
}

/// Sets addresses as a network manager does. 169.254.0.0/16 gets the scope of the link.
fn set_by_others(bench: &mut Bench, ips: &[&str]) {
    for ip in ips {
        let scope = if ip.starts_with("169.254.") { 253 } else { 0 };
        let address = Address { proto: 0, scope, ..Address::new(1, ip.parse().unwrap(), 24) };
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    bench.settle(at(1));
}

#[test]
fn a_virtual_address_is_the_machines_only_if_it_is_alone_or_static() {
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
            let mut bench = Bench::new();
            set_by_others(&mut bench, before);
            bench.state.note_virtual([vip, second].map(|it| it.parse().unwrap()).into_iter());
            bench.state.define(Owner::Static, Holding { is_static: true, ..vips(statics) });
            let lines = vips(&["198.51.100.7/24", "198.51.100.8/24"]);
            bench.state.define(A, Holding { is_owner, ..lines });
            bench.state.hold(Owner::Static);
            bench.state.sweep(A);
            bench.settle(at(2));
            let expected = after.iter().map(|it| format!("{it}/24@1")).collect();
            assert_eq!(bench.addresses(), expected, "{before:?} {statics:?} {is_owner}");
            let chosen = Machine::source(&bench.state, "eth0", vrrp::Family::V4);
            assert_eq!(chosen, source.parse().ok(), "{before:?} {statics:?} {is_owner}");
        }
    }
}

#[test]
fn a_master_gives_up_its_only_address_once_another_has_come() {
    for is_owner in [false, true] {
        let mut bench = Bench::new();
        set_by_others(&mut bench, &["198.51.100.7"]);
        bench.state.note_virtual("198.51.100.7".parse().into_iter());
        bench.state.define(A, Holding { is_owner, ..vips(&["198.51.100.7/24"]) });
        bench.state.hold(A);
        bench.settle(at(1));
        set_by_others(&mut bench, &["198.51.100.1"]);
        assert_eq!(bench.addresses().len(), 2);
        bench.state.withdraw(A);
        assert_eq!(bench.state.overtaken(), [1].into(), "promote_secondaries is needed");
        bench.settle(at(2));
        assert_eq!(bench.addresses(), set(&["198.51.100.1/24@1"]), "{is_owner}");
    }
}

#[test]
fn an_owner_keeps_only_its_sole_and_static_addresses() {
    let own = ["198.51.100.1/24", "198.51.100.8/24", "2001:db8::7/64"];
    let all = [own[0], "198.51.100.7/24", own[1], own[2]];
    for (has_other_ipv6, was_master) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let mut bench = Bench::new();
        for line in all.into_iter().chain(has_other_ipv6.then_some("2001:db8::1/64")) {
            let (ip, prefix) = line.split_once('/').unwrap();
            let address = Address::new(1, ip.parse().unwrap(), prefix.parse().unwrap());
            let address = Address { proto: 0, ..address };
            bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
        }
        bench.settle(at(1));
        bench.state.define(Owner::Static, Holding { is_static: true, ..vips(&[own[1]]) });
        let excluded = format!(" virtual_ipaddress_excluded {{\n {}\n }}", all[3]);
        let lines = format!(" virtual_ipaddress {{\n {}\n }}\n{excluded}", all[..3].join("\n"));
        bench.state.define(A, Holding { is_owner: true, ..holding(&lines) });
        bench.state.hold(Owner::Static);
        if was_master {
            bench.state.hold(A);
            bench.settle(at(2));
            bench.state.withdraw(A);
        } else {
            bench.state.sweep(A);
        }
        bench.settle(at(3));
        bench.state.withdraw(Owner::Static);
        bench.settle(at(4));
        let ipv6 = if has_other_ipv6 { "2001:db8::1/64" } else { own[2] };
        let expected = [own[1], ipv6].map(|it| format!("{it}@1"));
        assert_eq!(bench.addresses(), expected.into(), "{has_other_ipv6} {was_master}");
    }
}

#[test]
fn a_master_sets_its_ipv6_address_when_that_with_another_prefix_goes() {
    let mut bench = Bench::new();
    let address = Address { proto: 0, ..Address::new(1, "2001:db8::7".parse().unwrap(), 64) };
    bench.other_hand(Request::AddAddress { address: address.clone(), mode: AddMode::Exclusive });
    bench.settle(at(1));
    bench.state.define(A, vips(&["2001:db8::7/128"]));
    bench.state.hold(A);
    bench.settle(at(2));
    bench.other_hand(Request::DelAddress(address));
    bench.settle(at(3));
    assert!(bench.addresses().contains("2001:db8::7/128@1"));
    assert_eq!(bench.state.lost_addresses().len(), 1);
    bench.state.withdraw(A);
    bench.settle(at(4));
    assert!(bench.addresses().is_empty());
}

#[test]
fn an_ipv6_address_with_two_prefixes_stays_while_one_owner_holds_it() {
    let mut bench = Bench::new();
    for (owner, line) in [(A, "2001:db8::7/64"), (B, "2001:db8::7/128")] {
        bench.state.define(owner, vips(&[line]));
        bench.state.hold(owner);
    }
    bench.settle(at(1));
    bench.state.withdraw(A);
    bench.settle(at(2));
    assert!(bench.addresses().contains("2001:db8::7/128@1"));
}

#[test]
fn a_wide_rule_behind_a_narrow_one_goes_too() {
    let wide = "from 198.51.100.0/24 table 5 priority 100\n";
    let narrow = "from 198.51.100.0/24 iif eth1 table 5 priority 100\n";
    // A reload adds the wide rule, so the kernel has it last, whatever the configured order.
    for both in [[narrow, wide], [wide, narrow]] {
        let mut bench = Bench::new();
        bench.state.define(A, holding(&format!(" virtual_rules {{\n{narrow}}}")));
        bench.state.hold(A);
        bench.settle(at(1));
        bench.state.define(A, holding(&format!(" virtual_rules {{\n{}}}", both.concat())));
        bench.settle(at(2));
        assert_eq!(bench.kernel.rules().unwrap().len(), 2);
        bench.state.withdraw(A);
        bench.settle(at(3));
        assert_eq!(bench.kernel.rules().unwrap(), []);
    }
}
