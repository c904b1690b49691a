//! After any temporary failure, the kernel reaches the desired state and no pre-existing object is lost.

use netlink::{Network, NextHop, ROUTE_PROTO, RouteMode};
use nix::errno::Errno;
use proptest::prelude::*;

use super::*;

fn no_buffer_space() -> KernelError {
    KernelError::Refused { errno: Errno::ENOBUFS, message: None }
}

/// An address of another program.
fn foreign(ifindex: u32, ip: [u8; 4]) -> Address {
    Address { proto: 0, ..Address::new(ifindex, ip.into(), 24) }
}

fn add(address: Address) -> Request {
    Request::AddAddress { address, mode: AddMode::Exclusive }
}

#[test]
fn route_is_restored_if_we_add_an_address_before_the_removal_event_of_the_last_one() {
    let mut fixture = Fixture::new();
    fixture.add_external("198.51.100.1", 24, at(1));
    fixture.state.define(A, objects("virtual_routes {\n 203.0.113.0/24 dev eth0\n}"));
    fixture.state.define(B, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.apply_external(Request::DelAddress(foreign(1, [198, 51, 100, 1])));
    assert_eq!(fixture.routes(), 0);
    fixture.state.hold(B);
    fixture.converge(at(2));
    assert_eq!(fixture.routes(), 1);
}

#[test]
fn address_is_restored_if_both_its_events_are_lost() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["2001:db8::7/64"]));
    fixture.state.hold(A);
    fixture.state.flush(at(1));
    fixture.apply_external(Request::DelAddress(Address::new(
        1,
        "2001:db8::7".parse().unwrap(),
        64,
    )));
    fixture.kernel.0.borrow_mut().lose_events();
    fixture.converge(at(2));
    assert_eq!(fixture.addresses(), set(&["2001:db8::7/64@1"]));
}

#[test]
fn refused_address_is_added_when_possible() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, objects(" virtual_ipaddress_excluded {\n 2001:db8::7/64\n }"));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.kernel.0.borrow_mut().set_ipv6(1, false);
    fixture.settle(at(2));
    assert!(fixture.addresses().is_empty());
    assert!(!fixture.state.state_of(A, ObjectKind::Address, 0).0);
    fixture.kernel.0.borrow_mut().set_ipv6(1, true);
    fixture.converge(at(2));
    assert_eq!(fixture.addresses(), set(&["2001:db8::7/64@1"]));
    let notices = fixture.state.take_notices();
    assert!(
        matches!(
            notices[..],
            [
                KernelNotice::Removed { .. },
                KernelNotice::Refused { .. },
                KernelNotice::Added { .. }
            ]
        ),
        "{notices:?}"
    );
}

#[test]
fn route_restored_before_its_removal_event_stays_ours() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, objects(" virtual_routes {\n 203.0.113.0/24 dev eth0\n }"));
    fixture.state.hold(A);
    fixture.settle(at(1));
    let route = fixture.snapshot().routes().unwrap().pop().unwrap();
    fixture.apply_external(Request::DelRoute(route));
    let late = fixture.kernel.0.borrow_mut().take_events();
    fixture.resync(at(2));
    fixture.settle(at(2));
    assert_eq!(fixture.routes(), 1);
    fixture.handle_events(late, at(2));
    fixture.state.withdraw(A);
    fixture.settle(at(2));
    assert_eq!(fixture.routes(), 0);
}

#[test]
fn event_shortens_the_backoff() {
    let mut fixture = Fixture::new();
    fixture.kernel.0.borrow_mut().set_ipv6(1, false);
    fixture.state.define(A, objects(" virtual_ipaddress_excluded {\n 2001:db8::7/64\n }"));
    fixture.state.hold(A);
    fixture.settle(at(1));
    // Let the backoff grow.
    let mut now = at(1);
    for _ in 0..9 {
        now = fixture.state.poll_timeout().unwrap();
        fixture.state.handle_timeout(now);
        fixture.settle(now);
    }
    assert!(fixture.state.poll_timeout().unwrap() > now + Duration::from_secs(20));
    fixture.kernel.0.borrow_mut().set_ipv6(1, true);
    let now = now + Duration::from_secs(1);
    fixture.kernel.0.borrow_mut().set_carrier(1, true);
    assert_eq!(fixture.converge(now), now);
    assert!(!fixture.addresses().is_empty());
}

#[test]
fn a_removal_that_fails_is_repeated() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.kernel.0.borrow_mut().refuse_next(no_buffer_space());
    fixture.state.withdraw(A);
    fixture.settle(at(2));
    assert!(!fixture.addresses().is_empty());
    assert_eq!(fixture.state.stuck().count(), 1);
    assert!(matches!(fixture.state.take_notices()[..], [KernelNotice::RemovalFailed { .. }]));
    assert_eq!(fixture.converge(at(2)), at(2) + Duration::from_millis(100));
    assert!(fixture.addresses().is_empty());
    assert_eq!(fixture.state.stuck().count(), 0);
}

#[test]
fn failed_removal_is_cancelled_if_the_address_is_held_again() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.kernel.0.borrow_mut().refuse_next(no_buffer_space());
    fixture.state.withdraw(A);
    fixture.settle(at(2));
    fixture.state.hold(A);
    fixture.converge(at(2));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
    fixture.state.withdraw(A);
    fixture.converge(at(3));
    assert!(fixture.addresses().is_empty());
}

#[test]
fn lost_response_leaves_no_address_behind() {
    for kernel in [FakeKernel::with_links(1), FakeKernel::with_links(1).without_marks()] {
        let mut fixture = Fixture::with(kernel);
        fixture.state.define(A, vips(&["198.51.100.7/24"]));
        fixture.kernel.0.borrow_mut().refuse_next(KernelError::Overrun);
        fixture.state.hold(A);
        fixture.settle(at(1));
        fixture.state.withdraw(A);
        fixture.converge(at(1));
        assert!(fixture.addresses().is_empty());
    }
}

#[test]
fn preexisting_objects_are_kept() {
    for priority in [100, 255] {
        let mut fixture = Fixture::new();
        fixture.apply_external(add(foreign(1, [198, 51, 100, 1])));
        let default = Route {
            protocol: 3,
            ..Route::new(
                Network::everything(Family::V4),
                vec![NextHop::via_dev([198, 51, 100, 254].into(), 1)],
            )
        };
        fixture.apply_external(Request::AddRoute(default));
        fixture.settle(at(1));
        let lines = format!(
            " priority {priority}\n virtual_ipaddress {{\n 198.51.100.1/24\n }}
 virtual_routes {{\n default via 198.51.100.254 dev eth0\n }}"
        );
        fixture.state.define(A, objects(&lines));
        fixture.state.sweep(A);
        for second in 1..4 {
            fixture.state.hold(A);
            fixture.converge(at(second));
            assert!(fixture.state.state_of(A, ObjectKind::Address, 0).0);
            assert!(fixture.state.state_of(A, ObjectKind::Route, 0).0);
            fixture.state.withdraw(A);
            fixture.converge(at(second));
            let existing = fixture.kernel.addresses().unwrap();
            assert_eq!(existing.iter().map(|a| a.proto).collect::<Vec<_>>(), [0]);
            assert_eq!(fixture.kernel.routes().unwrap().len(), 1);
            if second == 2 {
                fixture.crash();
                fixture.state.define(A, objects(&lines));
                fixture.state.sweep(A);
            }
        }
        assert_eq!(fixture.state.take_notices(), []);
    }
}

/// Keepalived was killed, or an administrator added the address: a BACKUP must not reply for the MASTER.
#[test]
fn virtual_address_added_by_others_is_removed_unless_held() {
    for kernel in [FakeKernel::with_links(1), FakeKernel::with_links(1).without_marks()] {
        for priority in [100, 255] {
            let mut fixture = Fixture::with(kernel.clone());
            fixture.apply_external(add(foreign(1, [198, 51, 100, 1])));
            let lines =
                format!(" priority {priority}\n virtual_ipaddress {{\n 198.51.100.7/24\n }}");
            fixture.state.define(A, objects(&lines));
            for at_the_start in [true, false] {
                fixture.apply_external(Request::AddAddress {
                    address: foreign(1, [198, 51, 100, 7]),
                    mode: AddMode::Replace,
                });
                fixture.settle(at(1));
                if at_the_start {
                    fixture.state.sweep(A);
                } else {
                    fixture.state.hold(A);
                    fixture.settle(at(2));
                    assert_eq!(fixture.addresses().len(), 2);
                    fixture.state.withdraw(A);
                }
                fixture.converge(at(3));
                assert_eq!(fixture.addresses().len(), 1, "{priority} {at_the_start}");
            }
        }
    }
}

/// The state store was lost with a killed daemon.
#[test]
fn leftover_route_or_rule_is_recognised_by_a_private_protocol() {
    for (protocol, left) in [(77, 0), (4, 1)] {
        let lines = format!(
            "virtual_routes {{\n 203.0.113.0/24 dev eth0 protocol {protocol}\n}}
 virtual_rules {{\n from 203.0.113.1 table 7 priority 70 protocol {protocol}\n}}"
        );
        let mut killed = Fixture::new();
        killed.state.define(A, objects(&lines));
        killed.state.hold(A);
        killed.settle(at(1));
        let mut fixture = Fixture::with(killed.snapshot());
        fixture.state.define(A, objects(&lines));
        fixture.state.sweep(A);
        fixture.converge(at(2));
        assert_eq!(fixture.snapshot().routes().unwrap().len(), left);
        assert_eq!(fixture.snapshot().rules().unwrap().len(), left);
    }
}

/// As after a start with the new priority, only the first address of the interface stays.
#[test]
fn former_owner_releases_its_address() {
    let mut fixture = Fixture::new();
    fixture.apply_external(add(foreign(1, [198, 51, 100, 1])));
    fixture.apply_external(add(foreign(1, [198, 51, 100, 7])));
    fixture.settle(at(1));
    let lines = " virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.7/24\n }";
    fixture.state.set_virtual([1, 7].map(|last| [198, 51, 100, last].into()).into_iter());
    fixture.state.define(A, objects(&format!(" priority 255\n{lines}")));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.state.define(A, objects(lines));
    fixture.settle(at(2));
    assert_eq!(fixture.addresses().len(), 2);
    fixture.state.withdraw(A);
    fixture.converge(at(3));
    assert_eq!(fixture.addresses().len(), 1);
}

/// IPv6 was switched off and on, or the address was removed by mistake: it is restored as the machine's own.
#[test]
fn restored_preexisting_address_outlasts_a_withdrawal() {
    for (priority, left) in [(255, 1), (100, 0)] {
        let mut fixture = Fixture::new();
        let own = foreign(1, [198, 51, 100, 1]);
        fixture.apply_external(add(own.clone()));
        fixture.settle(at(1));
        let vip = " virtual_ipaddress {\n 198.51.100.1/24\n }";
        fixture.state.define(A, objects(&format!(" priority {priority}\n{vip}")));
        fixture.state.hold(A);
        fixture.settle(at(1));
        fixture.apply_external(Request::DelAddress(own));
        fixture.converge(at(2));
        assert_eq!(fixture.addresses().len(), 1, "it is put back");
        fixture.state.withdraw(A);
        fixture.converge(at(3));
        assert_eq!(fixture.addresses().len(), left, "priority {priority}");
    }
}

/// `ifdown` removes the address, and then sets the link down. `ifup` fails if it finds the address.
#[test]
fn an_owner_lets_ifdown_remove_the_machines_address() {
    let mut fixture = Fixture::new();
    let own = foreign(1, [198, 51, 100, 1]);
    fixture.apply_external(add(own.clone()));
    fixture.settle(at(1));
    fixture.state.define(A, objects(" priority 255\n virtual_ipaddress {\n 198.51.100.1/24\n }"));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.apply_external(Request::DelAddress(own.clone()));
    fixture.settle(at(2));
    fixture.state.withdraw(A);
    fixture.converge(at(2));
    fixture.apply_external(add(own));
}

/// Without `promote_secondaries` it would be removed with the virtual one.
#[test]
fn owner_address_restored_behind_a_virtual_one_is_detected() {
    let mut fixture = Fixture::new();
    let own = foreign(1, [198, 51, 100, 1]);
    fixture.apply_external(add(own.clone()));
    fixture.settle(at(1));
    let lines = " priority 255\n virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.100/24\n }";
    fixture.state.define(A, objects(lines));
    fixture.state.hold(A);
    fixture.settle(at(1));
    assert!(fixture.state.take_misordered().is_empty());
    fixture.apply_external(Request::DelAddress(own));
    fixture.converge(at(2));
    assert_eq!(fixture.state.take_misordered(), [1].into());
}

/// Here `static_ipaddress` repeats the machine's address, so it is held in every state.
#[test]
fn static_host_address_is_not_restored_while_its_link_is_down() {
    let mut fixture = Fixture::new();
    let own = foreign(1, [198, 51, 100, 1]);
    fixture.apply_external(add(own.clone()));
    fixture.settle(at(1));
    let statics = ObjectSet { is_static: true, ..vips(&["198.51.100.1/24"]) };
    fixture.state.define(Owner::Static, statics);
    fixture.state.hold(Owner::Static);
    fixture.settle(at(1));
    fixture.apply_external(Request::DelAddress(own));
    fixture.settle(at(2));
    fixture.kernel.0.borrow_mut().set_down(1);
    for seconds in 2..60 {
        fixture.state.handle_timeout(at(seconds));
        fixture.settle(at(seconds));
        assert_eq!(fixture.addresses(), set(&[]));
    }
    fixture.apply_external(Request::SetLinkUp { ifindex: 1 });
    assert_eq!(fixture.converge(at(60)), at(60));
    assert_eq!(fixture.addresses(), set(&["198.51.100.1/24@1"]));
}

/// `ip address flush` loops until no address is left, and fails after ten rounds.
#[test]
fn repair_waits_for_an_address_flush() {
    // The netlink ports of two removals, the time between them, and when the address is back.
    for (ports, apart, back) in
        [([7, 7], 5, 205), ([7, 8], 5, 5), ([7, 7], 100, 100), ([7, 7], 900, 900)]
    {
        let mut fixture = Fixture::new();
        fixture.state.define(A, vips(&["198.51.100.7/24"]));
        fixture.state.hold(A);
        fixture.settle(at(1));
        let after = |millis: u64| Time::from_millis(2000 + millis);
        for (port, now) in ports.into_iter().zip([after(0), after(apart)]) {
            let address = foreign(1, [198, 51, 100, 7]);
            fixture.apply_external(Request::DelAddress(address.clone()));
            fixture.kernel.0.borrow_mut().take_events();
            fixture.state.address_removed(&address, Some(port), now);
            fixture.settle(now);
        }
        assert_eq!(fixture.converge(after(apart)), after(back), "{ports:?} {apart}");
        assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
    }
}

/// The kernel does not report who removed an IPv6 address.
#[test]
fn repair_waits_for_an_ipv6_address_flush() {
    for (apart, back) in [(5, 205), (100, 100)] {
        let mut fixture = Fixture::new();
        fixture.state.define(A, vips(&["2001:db8::7/64"]));
        fixture.state.hold(A);
        fixture.settle(at(1));
        let after = |millis: u64| Time::from_millis(2000 + millis);
        for now in [after(0), after(apart)] {
            fixture.remove("2001:db8::7", 64, now);
        }
        assert_eq!(fixture.converge(after(apart)), after(back), "{apart}");
        assert_eq!(fixture.addresses(), set(&["2001:db8::7/64@1"]));
    }
}

#[test]
fn the_machine_takes_its_own_address_over() {
    for (priority, left) in [(255, 1), (100, 0)] {
        let mut fixture = Fixture::new();
        let vip = " virtual_ipaddress {\n 198.51.100.1/24\n }";
        fixture.state.define(A, objects(&format!(" priority {priority}\n{vip}")));
        fixture.state.hold(A);
        fixture.settle(at(1));
        // A network manager replaces the existing address.
        let address = foreign(1, [198, 51, 100, 1]);
        fixture.apply_external(Request::AddAddress { address, mode: AddMode::Replace });
        fixture.settle(at(2));
        fixture.state.withdraw(A);
        fixture.settle(at(3));
        assert_eq!(fixture.addresses().len(), left, "priority {priority}");
    }
}

#[test]
fn without_marks_the_state_store_remembers() {
    let mut fixture = Fixture::with(FakeKernel::with_links(1).without_marks());
    fixture.apply_external(add(foreign(1, [198, 51, 100, 1])));
    fixture.settle(at(1));
    fixture.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    assert_eq!(fixture.saved.as_ref().map(Vec::len), Some(1));
    // One process crashes as MASTER, and the next one while the kernel refuses the removal.
    fixture.crash();
    fixture.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(2));
    fixture.kernel.0.borrow_mut().refuse_next(no_buffer_space());
    fixture.state.withdraw(A);
    fixture.settle(at(3));
    assert_eq!(fixture.addresses().len(), 2);
    fixture.crash();
    fixture.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    fixture.state.sweep(A);
    fixture.converge(at(4));
    assert_eq!(fixture.addresses(), set(&["198.51.100.1/24@1"]));
    assert_eq!(fixture.saved, Some(Vec::new()));
}

#[test]
fn without_marks_or_saved_state_an_interface_keeps_its_first_address() {
    let mut fixture = Fixture::with(FakeKernel::with_links(1).without_marks());
    fixture.state.set_virtual([1, 7].map(|last| [198, 51, 100, last].into()).into_iter());
    fixture.apply_external(add(foreign(1, [198, 51, 100, 1])));
    fixture.apply_external(add(foreign(1, [198, 51, 100, 7])));
    fixture.settle(at(1));
    fixture.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    fixture.state.sweep(A);
    fixture.settle(at(1));
    assert_eq!(fixture.addresses(), set(&["198.51.100.1/24@1"]));
}

#[test]
fn routes_come_back_with_the_last_address() {
    let mut fixture = Fixture::new();
    fixture.apply_external(add(foreign(2, [203, 0, 113, 1])));
    fixture.settle(at(1));
    fixture.state.define(A, objects(" virtual_routes {\n default via 203.0.113.254 dev eth1\n }"));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.apply_external(Request::DelAddress(foreign(2, [203, 0, 113, 1])));
    assert_eq!(fixture.routes(), 0);
    fixture.apply_external(add(foreign(2, [203, 0, 113, 1])));
    fixture.converge(at(2));
    assert_eq!(fixture.routes(), 1);
}

#[test]
fn removal_of_a_container_interface_does_not_affect_a_local_gateway() {
    // The removed interface, the gateway, and whether the route is requested again.
    for (gone, gateway, again) in
        [(2, "198.51.100.9", 0), (1, "198.51.100.9", 1), (2, "203.0.113.9", 1)]
    {
        let mut fixture = Fixture::new();
        fixture.apply_external(add(foreign(1, [198, 51, 100, 1])));
        let route = format!(" virtual_routes {{\n 203.0.113.128/25 via {gateway}\n }}");
        fixture.state.define(A, objects(&route));
        fixture.state.hold(A);
        fixture.settle(at(0));
        fixture.apply_external(Request::DelLink { ifindex: gone });
        let before = fixture.requests();
        fixture.settle(at(1));
        assert_eq!(fixture.requests() - before, again, "{gone} {gateway}");
    }
}

#[test]
fn replaced_route_is_restored_when_the_replacement_is_removed() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, objects(" virtual_routes {\n 203.0.113.128/25 dev eth0\n }"));
    fixture.state.hold(A);
    fixture.settle(at(1));
    let ours = fixture.snapshot().routes().unwrap().remove(0);
    let theirs = Route {
        kind: netlink::RouteKind::Blackhole,
        hops: Vec::new(),
        mode: RouteMode::Replace,
        ..ours.clone()
    };
    fixture.apply_external(Request::AddRoute(theirs.clone()));
    fixture.settle(at(2));
    fixture.apply_external(Request::DelRoute(theirs));
    fixture.converge(at(3));
    assert_eq!(fixture.snapshot().routes().unwrap(), [ours]);
}

// ---- random faults ------------------------------------------------------------------------------

#[derive(Clone, Debug)]
enum Step {
    Hold(usize),
    Withdraw(usize),
    /// Another configuration for an owner.
    Define(usize, usize),
    /// The next requests are refused, or only their responses are lost.
    Refuse(usize, bool),
    FailDump,
    LoseEvents,
    Ipv6(bool),
    Link(u32, bool),
    /// Another program removes one of the existing addresses.
    RemoveAddress(usize),
    /// Another program flushes our routes and rules.
    Flush,
    Time(u64),
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..3_usize).prop_map(Step::Hold),
        3 => (0..3_usize).prop_map(Step::Withdraw),
        2 => (0..3_usize, 0..OBJECT_SETS.len()).prop_map(|(owner, config)| Step::Define(owner, config)),
        3 => (1..8_usize, any::<bool>()).prop_map(|(count, lost)| Step::Refuse(count, lost)),
        1 => Just(Step::FailDump),
        2 => Just(Step::LoseEvents),
        2 => any::<bool>().prop_map(Step::Ipv6),
        2 => (1..3_u32, any::<bool>()).prop_map(|(link, up)| Step::Link(link, up)),
        2 => (0..8_usize).prop_map(Step::RemoveAddress),
        1 => Just(Step::Flush),
        3 => (1..20_000_u64).prop_map(Step::Time),
        1 => Just(Step::Crash),
    ]
}

/// The first address exists before the start.
const OBJECT_SETS: [&str; 4] = [
    " virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.7/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }",
    " virtual_ipaddress {\n 198.51.100.7/24\n 198.51.100.8/32 dev eth1\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.254 dev eth0\n }
 virtual_rules {\n from 203.0.113.0/24 table 5 priority 100\n }",
    " virtual_ipaddress {\n 198.51.100.7/24 label eth0:1\n }
 virtual_routes {\n 203.0.113.0/25 dev eth1\n 203.0.113.128/25 via 198.51.100.254 src 198.51.100.7 dev eth0\n }",
    " virtual_ipaddress {\n 198.51.100.9/24\n }",
];

const OWNERS: [Owner; 3] = [Owner::Static, A, B];

/// The final state: addresses, our routes, our rules.
fn contents(fixture: &mut Fixture) -> (BTreeSet<String>, usize, usize) {
    let rules = fixture.kernel.rules().unwrap();
    (
        fixture.addresses(),
        fixture.routes(),
        rules.iter().filter(|r| r.protocol == ROUTE_PROTO).count(),
    )
}

fn run_steps(steps: &[Step], marks: bool, crashes: bool) {
    let kernel = FakeKernel::with_links(2);
    let mut fixture = Fixture::with(if marks { kernel } else { kernel.without_marks() });
    let own = foreign(1, [198, 51, 100, 1]);
    fixture.apply_external(add(own.clone()));
    fixture.settle(at(1));
    let mut now = at(1);
    let mut wanted = [(0, false), (1, false), (3, false)];
    let mut own_exists = true;
    // With other static addresses and not that one, the machine does not depend on it.
    let mut own_may_go = false;
    let has_own = |fixture: &mut Fixture| fixture.addresses().contains("198.51.100.1/24@1");
    for (owner, (config, _)) in OWNERS.into_iter().zip(wanted) {
        fixture.state.define(owner, objects(OBJECT_SETS[config]));
    }
    for step in steps {
        let kernel = fixture.kernel.clone();
        match *step {
            Step::Hold(owner) => {
                wanted[owner].1 = true;
                fixture.state.hold(OWNERS[owner]);
            }
            Step::Withdraw(owner) => {
                wanted[owner].1 = false;
                fixture.state.withdraw(OWNERS[owner]);
            }
            // A crash between a reload and its removals leaves the objects that only the old configuration had.
            Step::Define(owner, config) if !crashes => {
                wanted[owner].0 = config;
                own_may_go |= OWNERS[owner] == Owner::Static && config != 0;
                fixture.state.define(OWNERS[owner], objects(OBJECT_SETS[config]));
            }
            Step::Refuse(count, lost) => {
                for _ in 0..count {
                    let error = if lost { KernelError::Overrun } else { no_buffer_space() };
                    kernel.0.borrow_mut().refuse_next(error);
                }
            }
            Step::FailDump => kernel.0.borrow_mut().fail_next_dump(KernelError::Unstable),
            Step::LoseEvents => kernel.0.borrow_mut().lose_events(),
            Step::Ipv6(on) => kernel.0.borrow_mut().set_ipv6(1, on),
            Step::Link(ifindex, up) => {
                kernel.0.borrow_mut().clear_errors();
                if up {
                    fixture.apply_external(Request::SetLinkUp { ifindex });
                } else {
                    kernel.0.borrow_mut().set_down(ifindex);
                }
            }
            Step::RemoveAddress(which) => {
                kernel.0.borrow_mut().clear_errors();
                let existing = fixture.kernel.addresses().unwrap();
                if let Some(address) = existing.get(which) {
                    own_exists &= address.ip != own.ip;
                    fixture.apply_external(Request::DelAddress(address.clone()));
                }
            }
            Step::Flush => {
                kernel.0.borrow_mut().clear_errors();
                for route in fixture.kernel.routes().unwrap() {
                    fixture.apply_external(Request::DelRoute(route));
                }
                for rule in fixture.kernel.rules().unwrap() {
                    fixture.apply_external(Request::DelRule(rule));
                }
            }
            Step::Time(millis) => {
                now += Duration::from_millis(millis);
                for goal in fixture.state.handle_timeout(now) {
                    assert_eq!(goal, Goal::Resync);
                    fixture.resync(now);
                }
            }
            Step::Crash if crashes => {
                kernel.0.borrow_mut().clear_errors();
                kernel.0.borrow_mut().take_events();
                fixture.crash();
                for (owner, (config, held)) in OWNERS.into_iter().zip(wanted) {
                    fixture.state.define(owner, objects(OBJECT_SETS[config]));
                    if held {
                        fixture.state.hold(owner);
                    }
                }
                for owner in OWNERS {
                    fixture.state.sweep(owner);
                }
            }
            Step::Define(..) | Step::Crash => {}
        }
        fixture.settle(now);
        assert!(!own_exists || own_may_go || has_own(&mut fixture), "{step:?}");
    }
    {
        let mut kernel = fixture.kernel.0.borrow_mut();
        kernel.clear_errors();
        kernel.set_ipv6(1, true);
    }
    for ifindex in [1, 2] {
        fixture.apply_external(Request::SetLinkUp { ifindex });
    }
    let end = fixture.converge(now);
    assert!(end.since(now) <= Duration::from_secs(31), "{:?}", end.since(now));
    // The state of a kernel that had no faults.
    let mut ideal = Fixture::new();
    if own_exists && (!own_may_go || has_own(&mut fixture)) {
        ideal.apply_external(add(own));
    }
    for (owner, (config, held)) in OWNERS.into_iter().zip(wanted) {
        ideal.state.define(owner, objects(OBJECT_SETS[config]));
        if held {
            ideal.state.hold(owner);
        }
    }
    ideal.converge(at(1));
    assert_eq!(contents(&mut fixture), contents(&mut ideal));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn desired_state_is_eventually_reached(
        steps in proptest::collection::vec(step(), 1..30),
        marks in any::<bool>(),
        crashes in any::<bool>(),
    ) {
        run_steps(&steps, marks, crashes);
    }
}
