//! Static addresses come before the virtual ones of their subnet.

use super::*;

#[test]
fn an_interface_that_appears_gets_its_addresses_in_order() {
    let mut fixture = Fixture::new();
    let owners = [Owner::Static].into_iter().chain((1..8).map(|id| Owner::Router(RouterId(id))));
    let ordered: Vec<_> = (1..=8).map(|host| format!("198.51.100.{host}")).collect();
    for (owner, ip) in owners.zip(&ordered) {
        fixture.state.define(owner, vips(&[&format!("{ip}/24 dev eth7")]));
        fixture.state.hold(owner);
    }
    fixture.settle(at(1));
    fixture.kernel.0.borrow_mut().rename(2, "eth7");
    fixture.settle(at(2));
    assert_eq!(fixture.order(), ordered);
}

#[test]
fn restored_static_address_becomes_primary_again() {
    let mut fixture = Fixture::new();
    fixture.state.define(Owner::Static, vips(&["198.51.100.1/24", "198.51.100.2/24"]));
    fixture.state.define(A, vips(&["198.51.100.100/24"]));
    fixture.state.hold(Owner::Static);
    fixture.state.hold(A);
    fixture.settle(at(1));
    assert!(fixture.state.take_misordered().is_empty());
    fixture.remove("198.51.100.1", 24, at(2));
    assert_eq!(fixture.state.take_misordered(), [1].into());
    fixture.state.move_behind_host_address(1, at(2));
    fixture.settle(at(2));
    assert_eq!(fixture.order(), ["198.51.100.1", "198.51.100.2", "198.51.100.100"]);
    // A secondary address does not become primary.
    fixture.state.take_misordered();
    fixture.remove("198.51.100.2", 24, at(3));
    assert!(fixture.state.take_misordered().is_empty());
}

#[test]
fn untracked_route_survives_the_reordering_of_its_source() {
    let mut fixture = Fixture::new();
    let lines = " virtual_ipaddress {\n 198.51.100.100/24\n }
 virtual_routes {\n 203.0.113.0/24 dev eth0 src 198.51.100.100 no_track\n }";
    fixture.state.define(Owner::Static, vips(&["198.51.100.1/24"]));
    fixture.state.define(A, objects(lines));
    fixture.state.hold(Owner::Static);
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.remove("198.51.100.1", 24, at(2));
    let routes = fixture.snapshot().routes().unwrap();
    fixture.state.move_behind_host_address(1, at(2));
    fixture.state.flush(at(2));
    assert_eq!(fixture.routes(), 0);
    // Newer kernels report the routes that are removed with their source.
    fixture.handle_events(routes.into_iter().map(MonitorEvent::RouteRemoved).collect(), at(2));
    fixture.converge(at(2));
    assert_eq!(fixture.order(), ["198.51.100.1", "198.51.100.100"]);
    assert_eq!(fixture.routes(), 1);
}

/// The machine has just removed its `2001:db8::7/64`, which is configured without a prefix.
fn without_host_ipv6_address() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.add_external("2001:db8::7", 64, at(1));
    fixture.state.define(Owner::Static, ObjectSet { is_static: true, ..vips(&["2001:db8::7"]) });
    fixture.state.hold(Owner::Static);
    fixture.settle(at(1));
    fixture.remove("2001:db8::7", 64, at(2));
    fixture
}

#[test]
fn an_ipv6_address_that_the_machine_had_with_another_prefix_is_put_back() {
    let mut fixture = without_host_ipv6_address();
    assert_eq!(fixture.converge(at(2)), at(4));
    assert_eq!(fixture.addresses(), set(&["2001:db8::7/128@1"]));
}

#[test]
fn ifup_gets_time_to_add_the_address_with_its_own_prefix() {
    let mut fixture = without_host_ipv6_address();
    fixture.kernel.0.borrow_mut().set_down(1);
    for second in 2..10 {
        if second == 9 {
            fixture.apply_external(Request::SetLinkUp { ifindex: 1 });
        }
        fixture.settle(at(second));
        fixture.state.handle_timeout(at(second));
        fixture.settle(at(second));
    }
    fixture.add_external("2001:db8::7", 64, at(9));
    fixture.converge(at(9));
    assert_eq!(fixture.addresses(), set(&["2001:db8::7/64@1"]));
    assert!(fixture.state.state_of(Owner::Static, ObjectKind::Address, 0).0);
}
