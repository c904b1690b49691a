//! Static addresses come before the virtual ones of their subnet.

use super::*;

#[test]
fn an_interface_that_appears_gets_its_addresses_in_order() {
    let mut bench = Bench::new();
    let owners = [Owner::Static].into_iter().chain((1..8).map(|id| Owner::Router(RouterId(id))));
    let ordered: Vec<_> = (1..=8).map(|host| format!("198.51.100.{host}")).collect();
    for (owner, ip) in owners.zip(&ordered) {
        bench.state.define(owner, vips(&[&format!("{ip}/24 dev eth7")]));
        bench.state.hold(owner);
    }
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().rename(2, "eth7");
    bench.settle(at(2));
    assert_eq!(bench.order(), ordered);
}

#[test]
fn one_that_is_restored_begins_its_subnet_again() {
    let mut bench = Bench::new();
    bench.state.define(Owner::Static, vips(&["198.51.100.1/24", "198.51.100.2/24"]));
    bench.state.define(A, vips(&["198.51.100.100/24"]));
    bench.state.hold(Owner::Static);
    bench.state.hold(A);
    bench.settle(at(1));
    assert!(bench.state.overtaken().is_empty());
    bench.remove("198.51.100.1", 24, at(2));
    assert_eq!(bench.state.overtaken(), [1].into());
    bench.state.let_the_machine_first(1, at(2));
    bench.settle(at(2));
    assert_eq!(bench.order(), ["198.51.100.1", "198.51.100.2", "198.51.100.100"]);
    // A secondary address does not become primary.
    bench.state.overtaken();
    bench.remove("198.51.100.2", 24, at(3));
    assert!(bench.state.overtaken().is_empty());
}

#[test]
fn an_untracked_route_stays_when_its_source_goes_behind() {
    let mut bench = Bench::new();
    let lines = " virtual_ipaddress {\n 198.51.100.100/24\n }
 virtual_routes {\n 203.0.113.0/24 dev eth0 src 198.51.100.100 no_track\n }";
    bench.state.define(Owner::Static, vips(&["198.51.100.1/24"]));
    bench.state.define(A, holding(lines));
    bench.state.hold(Owner::Static);
    bench.state.hold(A);
    bench.settle(at(1));
    bench.remove("198.51.100.1", 24, at(2));
    let routes = bench.look().routes().unwrap();
    bench.state.let_the_machine_first(1, at(2));
    bench.state.flush(at(2));
    assert_eq!(bench.routes(), 0);
    // Newer kernels report the routes that are removed with their source.
    bench.hear(routes.into_iter().map(MonitorEvent::RouteRemoved).collect(), at(2));
    bench.pursue(at(2));
    assert_eq!(bench.order(), ["198.51.100.1", "198.51.100.100"]);
    assert_eq!(bench.routes(), 1);
}

/// The machine has just removed its `2001:db8::7/64`, which is configured without a prefix.
fn without_the_machines_ipv6_address() -> Bench {
    let mut bench = Bench::new();
    bench.add_others("2001:db8::7", 64, at(1));
    bench.state.define(Owner::Static, Holding { is_static: true, ..vips(&["2001:db8::7"]) });
    bench.state.hold(Owner::Static);
    bench.settle(at(1));
    bench.remove("2001:db8::7", 64, at(2));
    bench
}

#[test]
fn an_ipv6_address_that_the_machine_had_with_another_prefix_is_put_back() {
    let mut bench = without_the_machines_ipv6_address();
    assert_eq!(bench.pursue(at(2)), at(4));
    assert_eq!(bench.addresses(), set(&["2001:db8::7/128@1"]));
}

#[test]
fn ifup_has_time_to_set_it_with_its_own_prefix() {
    let mut bench = without_the_machines_ipv6_address();
    bench.kernel.0.borrow_mut().set_down(1);
    for second in 2..10 {
        if second == 9 {
            bench.other_hand(Request::SetLinkUp { ifindex: 1 });
        }
        bench.settle(at(second));
        bench.state.handle_timeout(at(second));
        bench.settle(at(second));
    }
    bench.add_others("2001:db8::7", 64, at(9));
    bench.pursue(at(9));
    assert_eq!(bench.addresses(), set(&["2001:db8::7/64@1"]));
    assert!(bench.state.state_of(Owner::Static, What::Address, 0).0);
}
