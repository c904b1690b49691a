//! Virtual addresses that others set on a node that is not MASTER.

use super::*;

/// The first is the machine's own, and the last is on another link.
#[test]
fn an_address_set_by_hand_is_told_with_any_prefix() {
    let mut bench = Bench::new();
    let lines = " virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.7/24\n 198.51.100.8/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }";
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

#[test]
fn only_an_additional_address_of_an_owner_is_a_stray() {
    let mut bench = Bench::new();
    for host in [1, 7, 8] {
        let address = Address::new(1, [198, 51, 100, host].into(), 24);
        // The last is from the machine's network configuration.
        let broadcast = (host == 8).then(|| [198, 51, 100, 255].into());
        let address = Address { proto: 0, broadcast, ..address };
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    let owned = Holding {
        of_the_machine: true,
        ..vips(&["198.51.100.1/24", "198.51.100.7/24", "198.51.100.8/24"])
    };
    bench.state.define(A, owned);
    bench.settle(at(1));
    let told: Vec<_> = bench.state.strays(A).iter().map(|(ip, _)| ip.to_string()).collect();
    assert_eq!(told, ["198.51.100.7"]);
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
    // A reload adds the wide one: the kernel has it last, wherever the file does.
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
