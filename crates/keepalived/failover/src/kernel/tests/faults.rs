//! After any temporary failure, the kernel reaches the desired state and no pre-existing object is lost.

use netlink::{Network, NextHop, ROUTE_PROTO, RouteMode};
use nix::errno::Errno;
use proptest::prelude::*;

use super::*;

fn no_room() -> KernelError {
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
fn a_route_comes_back_although_we_added_an_address_before_we_heard_that_the_last_one_went() {
    let mut bench = Bench::new();
    bench.add_others("198.51.100.1", 24, at(1));
    bench.state.define(A, holding("virtual_routes {\n 203.0.113.0/24 dev eth0\n}"));
    bench.state.define(B, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.other_hand(Request::DelAddress(foreign(1, [198, 51, 100, 1])));
    assert_eq!(bench.routes(), 0);
    bench.state.hold(B);
    bench.pursue(at(2));
    assert_eq!(bench.routes(), 1);
}

#[test]
fn an_address_comes_back_although_we_heard_neither_that_it_came_nor_that_it_went() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["2001:db8::7/64"]));
    bench.state.hold(A);
    bench.state.flush(at(1));
    bench.other_hand(Request::DelAddress(Address::new(1, "2001:db8::7".parse().unwrap(), 64)));
    bench.kernel.0.borrow_mut().lose_events();
    bench.pursue(at(2));
    assert_eq!(bench.addresses(), set(&["2001:db8::7/64@1"]));
}

#[test]
fn what_is_refused_comes_when_it_can() {
    let mut bench = Bench::new();
    bench.state.define(A, holding(" virtual_ipaddress_excluded {\n 2001:db8::7/64\n }"));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().set_ipv6(1, false);
    bench.settle(at(2));
    assert!(bench.addresses().is_empty());
    assert!(!bench.state.state_of(A, What::Address, 0).0);
    bench.kernel.0.borrow_mut().set_ipv6(1, true);
    bench.pursue(at(2));
    assert_eq!(bench.addresses(), set(&["2001:db8::7/64@1"]));
    let told = bench.state.told();
    assert!(
        matches!(
            told[..],
            [KernelNotice::Removed { .. }, KernelNotice::Refused { .. }, KernelNotice::Set { .. }]
        ),
        "{told:?}"
    );
}

#[test]
fn a_route_that_is_back_before_its_removal_is_heard_of_stays_ours() {
    let mut bench = Bench::new();
    bench.state.define(A, holding(" virtual_routes {\n 203.0.113.0/24 dev eth0\n }"));
    bench.state.hold(A);
    bench.settle(at(1));
    let route = bench.look().routes().unwrap().pop().unwrap();
    bench.other_hand(Request::DelRoute(route));
    let late = bench.kernel.0.borrow_mut().take_events();
    bench.read_again(at(2));
    bench.settle(at(2));
    assert_eq!(bench.routes(), 1);
    bench.hear(late, at(2));
    bench.state.withdraw(A);
    bench.settle(at(2));
    assert_eq!(bench.routes(), 0);
}

#[test]
fn an_event_shortens_the_pause() {
    let mut bench = Bench::new();
    bench.kernel.0.borrow_mut().set_ipv6(1, false);
    bench.state.define(A, holding(" virtual_ipaddress_excluded {\n 2001:db8::7/64\n }"));
    bench.state.hold(A);
    bench.settle(at(1));
    // Let the backoff grow.
    let mut now = at(1);
    for _ in 0..9 {
        now = bench.state.poll_timeout().unwrap();
        bench.state.handle_timeout(now);
        bench.settle(now);
    }
    assert!(bench.state.poll_timeout().unwrap() > now + Duration::from_secs(20));
    bench.kernel.0.borrow_mut().set_ipv6(1, true);
    let now = now + Duration::from_secs(1);
    bench.kernel.0.borrow_mut().set_carrier(1, true);
    assert_eq!(bench.pursue(now), now);
    assert!(!bench.addresses().is_empty());
}

#[test]
fn a_removal_that_fails_is_repeated() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().refuse_next(no_room());
    bench.state.withdraw(A);
    bench.settle(at(2));
    assert!(!bench.addresses().is_empty());
    assert_eq!(bench.state.stuck().count(), 1);
    assert!(matches!(bench.state.told()[..], [KernelNotice::Stays { .. }]));
    assert_eq!(bench.pursue(at(2)), at(2) + Duration::from_millis(100));
    assert!(bench.addresses().is_empty());
    assert_eq!(bench.state.stuck().count(), 0);
}

#[test]
fn a_removal_that_failed_does_not_take_what_is_wanted_again() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().refuse_next(no_room());
    bench.state.withdraw(A);
    bench.settle(at(2));
    bench.state.hold(A);
    bench.pursue(at(2));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
    bench.state.withdraw(A);
    bench.pursue(at(3));
    assert!(bench.addresses().is_empty());
}

#[test]
fn a_lost_answer_leaves_nothing_behind() {
    for kernel in [FakeKernel::with_links(1), FakeKernel::with_links(1).without_marks()] {
        let mut bench = Bench::with(kernel);
        bench.state.define(A, vips(&["198.51.100.7/24"]));
        bench.kernel.0.borrow_mut().refuse_next(KernelError::Overrun);
        bench.state.hold(A);
        bench.settle(at(1));
        bench.state.withdraw(A);
        bench.pursue(at(1));
        assert!(bench.addresses().is_empty());
    }
}

#[test]
fn what_stood_before_stays() {
    for priority in [100, 255] {
        let mut bench = Bench::new();
        bench.other_hand(add(foreign(1, [198, 51, 100, 1])));
        let default = Route {
            protocol: 3,
            ..Route::new(
                Network::everything(Family::V4),
                vec![NextHop::via_dev([198, 51, 100, 254].into(), 1)],
            )
        };
        bench.other_hand(Request::AddRoute(default));
        bench.settle(at(1));
        let lines = format!(
            " priority {priority}\n virtual_ipaddress {{\n 198.51.100.1/24\n }}
 virtual_routes {{\n default via 198.51.100.254 dev eth0\n }}"
        );
        bench.state.define(A, holding(&lines));
        bench.state.sweep(A);
        for second in 1..4 {
            bench.state.hold(A);
            bench.pursue(at(second));
            assert!(bench.state.state_of(A, What::Address, 0).0);
            assert!(bench.state.state_of(A, What::Route, 0).0);
            bench.state.withdraw(A);
            bench.pursue(at(second));
            let there = bench.kernel.addresses().unwrap();
            assert_eq!(there.iter().map(|a| a.proto).collect::<Vec<_>>(), [0]);
            assert_eq!(bench.kernel.routes().unwrap().len(), 1);
            if second == 2 {
                bench.die();
                bench.state.define(A, holding(&lines));
                bench.state.sweep(A);
            }
        }
        assert_eq!(bench.state.told(), []);
    }
}

/// Keepalived was killed, or an administrator added the address: a BACKUP must not reply for the MASTER.
#[test]
fn a_virtual_address_of_somebody_else_goes_with_the_state() {
    for kernel in [FakeKernel::with_links(1), FakeKernel::with_links(1).without_marks()] {
        for priority in [100, 255] {
            let mut bench = Bench::with(kernel.clone());
            bench.other_hand(add(foreign(1, [198, 51, 100, 1])));
            let lines =
                format!(" priority {priority}\n virtual_ipaddress {{\n 198.51.100.7/24\n }}");
            bench.state.define(A, holding(&lines));
            for at_the_start in [true, false] {
                bench.other_hand(Request::AddAddress {
                    address: foreign(1, [198, 51, 100, 7]),
                    mode: AddMode::Replace,
                });
                bench.settle(at(1));
                if at_the_start {
                    bench.state.sweep(A);
                } else {
                    bench.state.hold(A);
                    bench.settle(at(2));
                    assert_eq!(bench.addresses().len(), 2);
                    bench.state.withdraw(A);
                }
                bench.pursue(at(3));
                assert_eq!(bench.addresses().len(), 1, "{priority} {at_the_start}");
            }
        }
    }
}

/// The state store was lost with a killed daemon.
#[test]
fn a_leftover_route_or_rule_is_known_by_a_private_protocol() {
    for (protocol, left) in [(77, 0), (4, 1)] {
        let lines = format!(
            "virtual_routes {{\n 203.0.113.0/24 dev eth0 protocol {protocol}\n}}
 virtual_rules {{\n from 203.0.113.1 table 7 priority 70 protocol {protocol}\n}}"
        );
        let mut killed = Bench::new();
        killed.state.define(A, holding(&lines));
        killed.state.hold(A);
        killed.settle(at(1));
        let mut bench = Bench::with(killed.look());
        bench.state.define(A, holding(&lines));
        bench.state.sweep(A);
        bench.pursue(at(2));
        assert_eq!(bench.look().routes().unwrap().len(), left);
        assert_eq!(bench.look().rules().unwrap().len(), left);
    }
}

/// As after a start with the new priority, only the first address of the interface stays.
#[test]
fn a_router_that_is_the_owner_no_more_gives_its_address_up() {
    let mut bench = Bench::new();
    bench.other_hand(add(foreign(1, [198, 51, 100, 1])));
    bench.other_hand(add(foreign(1, [198, 51, 100, 7])));
    bench.settle(at(1));
    let lines = " virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.7/24\n }";
    bench.state.note_virtual([1, 7].map(|last| [198, 51, 100, last].into()).into_iter());
    bench.state.define(A, holding(&format!(" priority 255\n{lines}")));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.state.define(A, holding(lines));
    bench.settle(at(2));
    assert_eq!(bench.addresses().len(), 2);
    bench.state.withdraw(A);
    bench.pursue(at(3));
    assert_eq!(bench.addresses().len(), 1);
}

/// IPv6 was switched off and on, or the address was removed by mistake: it is restored as the machine's own.
#[test]
fn what_stood_before_and_was_lost_is_put_back_to_stay() {
    for (priority, left) in [(255, 1), (100, 0)] {
        let mut bench = Bench::new();
        let own = foreign(1, [198, 51, 100, 1]);
        bench.other_hand(add(own.clone()));
        bench.settle(at(1));
        let vip = " virtual_ipaddress {\n 198.51.100.1/24\n }";
        bench.state.define(A, holding(&format!(" priority {priority}\n{vip}")));
        bench.state.hold(A);
        bench.settle(at(1));
        bench.other_hand(Request::DelAddress(own));
        bench.pursue(at(2));
        assert_eq!(bench.addresses().len(), 1, "it is put back");
        bench.state.withdraw(A);
        bench.pursue(at(3));
        assert_eq!(bench.addresses().len(), left, "priority {priority}");
    }
}

/// `ifdown` removes the address, and then sets the link down. `ifup` fails if it finds the address.
#[test]
fn an_owner_lets_ifdown_remove_the_machines_address() {
    let mut bench = Bench::new();
    let own = foreign(1, [198, 51, 100, 1]);
    bench.other_hand(add(own.clone()));
    bench.settle(at(1));
    bench.state.define(A, holding(" priority 255\n virtual_ipaddress {\n 198.51.100.1/24\n }"));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.other_hand(Request::DelAddress(own.clone()));
    bench.settle(at(2));
    bench.state.withdraw(A);
    bench.pursue(at(2));
    bench.other_hand(add(own));
}

/// Without `promote_secondaries` it would be removed with the virtual one.
#[test]
fn an_owners_own_address_that_is_back_behind_a_virtual_one_is_noted() {
    let mut bench = Bench::new();
    let own = foreign(1, [198, 51, 100, 1]);
    bench.other_hand(add(own.clone()));
    bench.settle(at(1));
    let lines = " priority 255\n virtual_ipaddress {\n 198.51.100.1/24\n 198.51.100.100/24\n }";
    bench.state.define(A, holding(lines));
    bench.state.hold(A);
    bench.settle(at(1));
    assert!(bench.state.overtaken().is_empty());
    bench.other_hand(Request::DelAddress(own));
    bench.pursue(at(2));
    assert_eq!(bench.state.overtaken(), [1].into());
}

/// Here `static_ipaddress` repeats the machine's address, so it is held in every state.
#[test]
fn a_static_address_of_the_machine_is_not_put_back_while_its_link_is_off() {
    let mut bench = Bench::new();
    let own = foreign(1, [198, 51, 100, 1]);
    bench.other_hand(add(own.clone()));
    bench.settle(at(1));
    let statics = Holding { is_static: true, ..vips(&["198.51.100.1/24"]) };
    bench.state.define(Owner::Static, statics);
    bench.state.hold(Owner::Static);
    bench.settle(at(1));
    bench.other_hand(Request::DelAddress(own));
    bench.settle(at(2));
    bench.kernel.0.borrow_mut().set_down(1);
    for seconds in 2..60 {
        bench.state.handle_timeout(at(seconds));
        bench.settle(at(seconds));
        assert_eq!(bench.addresses(), set(&[]));
    }
    bench.other_hand(Request::SetLinkUp { ifindex: 1 });
    assert_eq!(bench.pursue(at(60)), at(60));
    assert_eq!(bench.addresses(), set(&["198.51.100.1/24@1"]));
}

/// `ip address flush` loops until no address is left, and fails after ten rounds.
#[test]
fn a_flush_comes_to_its_end() {
    // The netlink ports of two removals, the time between them, and when the address is back.
    for (ports, apart, back) in
        [([7, 7], 5, 205), ([7, 8], 5, 5), ([7, 7], 100, 100), ([7, 7], 900, 900)]
    {
        let mut bench = Bench::new();
        bench.state.define(A, vips(&["198.51.100.7/24"]));
        bench.state.hold(A);
        bench.settle(at(1));
        let after = |millis: u64| Time::from_millis(2000 + millis);
        for (port, now) in ports.into_iter().zip([after(0), after(apart)]) {
            let address = foreign(1, [198, 51, 100, 7]);
            bench.other_hand(Request::DelAddress(address.clone()));
            bench.kernel.0.borrow_mut().take_events();
            bench.state.address_removed(&address, Some(port), now);
            bench.settle(now);
        }
        assert_eq!(bench.pursue(after(apart)), after(back), "{ports:?} {apart}");
        assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
    }
}

/// The kernel does not report who removed an IPv6 address.
#[test]
fn a_flush_of_ipv6_comes_to_its_end() {
    for (apart, back) in [(5, 205), (100, 100)] {
        let mut bench = Bench::new();
        bench.state.define(A, vips(&["2001:db8::7/64"]));
        bench.state.hold(A);
        bench.settle(at(1));
        let after = |millis: u64| Time::from_millis(2000 + millis);
        for now in [after(0), after(apart)] {
            bench.remove("2001:db8::7", 64, now);
        }
        assert_eq!(bench.pursue(after(apart)), after(back), "{apart}");
        assert_eq!(bench.addresses(), set(&["2001:db8::7/64@1"]));
    }
}

#[test]
fn the_machine_takes_its_own_address_over() {
    for (priority, left) in [(255, 1), (100, 0)] {
        let mut bench = Bench::new();
        let vip = " virtual_ipaddress {\n 198.51.100.1/24\n }";
        bench.state.define(A, holding(&format!(" priority {priority}\n{vip}")));
        bench.state.hold(A);
        bench.settle(at(1));
        // A network manager replaces the existing address.
        let address = foreign(1, [198, 51, 100, 1]);
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Replace });
        bench.settle(at(2));
        bench.state.withdraw(A);
        bench.settle(at(3));
        assert_eq!(bench.addresses().len(), left, "priority {priority}");
    }
}

#[test]
fn without_marks_the_state_store_remembers() {
    let mut bench = Bench::with(FakeKernel::with_links(1).without_marks());
    bench.other_hand(add(foreign(1, [198, 51, 100, 1])));
    bench.settle(at(1));
    bench.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    assert_eq!(bench.kept.as_ref().map(Vec::len), Some(1));
    // One process crashes as MASTER, and the next one while the kernel refuses the removal.
    bench.die();
    bench.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(2));
    bench.kernel.0.borrow_mut().refuse_next(no_room());
    bench.state.withdraw(A);
    bench.settle(at(3));
    assert_eq!(bench.addresses().len(), 2);
    bench.die();
    bench.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    bench.state.sweep(A);
    bench.pursue(at(4));
    assert_eq!(bench.addresses(), set(&["198.51.100.1/24@1"]));
    assert_eq!(bench.kept, Some(Vec::new()));
}

#[test]
fn without_marks_or_memory_an_interface_keeps_its_first_address() {
    let mut bench = Bench::with(FakeKernel::with_links(1).without_marks());
    bench.state.note_virtual([1, 7].map(|last| [198, 51, 100, last].into()).into_iter());
    bench.other_hand(add(foreign(1, [198, 51, 100, 1])));
    bench.other_hand(add(foreign(1, [198, 51, 100, 7])));
    bench.settle(at(1));
    bench.state.define(A, vips(&["198.51.100.1/24", "198.51.100.7/24"]));
    bench.state.sweep(A);
    bench.settle(at(1));
    assert_eq!(bench.addresses(), set(&["198.51.100.1/24@1"]));
}

#[test]
fn routes_come_back_with_the_last_address() {
    let mut bench = Bench::new();
    bench.other_hand(add(foreign(2, [203, 0, 113, 1])));
    bench.settle(at(1));
    bench.state.define(A, holding(" virtual_routes {\n default via 203.0.113.254 dev eth1\n }"));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.other_hand(Request::DelAddress(foreign(2, [203, 0, 113, 1])));
    assert_eq!(bench.routes(), 0);
    bench.other_hand(add(foreign(2, [203, 0, 113, 1])));
    bench.pursue(at(2));
    assert_eq!(bench.routes(), 1);
}

#[test]
fn the_interface_of_a_container_does_not_concern_a_gateway_in_our_subnet() {
    // The removed interface, the gateway, and whether the route is requested again.
    for (gone, gateway, again) in
        [(2, "198.51.100.9", 0), (1, "198.51.100.9", 1), (2, "203.0.113.9", 1)]
    {
        let mut bench = Bench::new();
        bench.other_hand(add(foreign(1, [198, 51, 100, 1])));
        let route = format!(" virtual_routes {{\n 203.0.113.128/25 via {gateway}\n }}");
        bench.state.define(A, holding(&route));
        bench.state.hold(A);
        bench.settle(at(0));
        bench.other_hand(Request::DelLink { ifindex: gone });
        let before = bench.requests();
        bench.settle(at(1));
        assert_eq!(bench.requests() - before, again, "{gone} {gateway}");
    }
}

#[test]
fn a_changed_route_comes_back_when_the_change_is_taken_back() {
    let mut bench = Bench::new();
    bench.state.define(A, holding(" virtual_routes {\n 203.0.113.128/25 dev eth0\n }"));
    bench.state.hold(A);
    bench.settle(at(1));
    let ours = bench.look().routes().unwrap().remove(0);
    let theirs = Route {
        kind: netlink::RouteKind::Blackhole,
        hops: Vec::new(),
        mode: RouteMode::Replace,
        ..ours.clone()
    };
    bench.other_hand(Request::AddRoute(theirs.clone()));
    bench.settle(at(2));
    bench.other_hand(Request::DelRoute(theirs));
    bench.pursue(at(3));
    assert_eq!(bench.look().routes().unwrap(), [ours]);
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
    Steal(usize),
    /// Another program flushes our routes and rules.
    Flush,
    Time(u64),
    Die,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..3_usize).prop_map(Step::Hold),
        3 => (0..3_usize).prop_map(Step::Withdraw),
        2 => (0..3_usize, 0..HOLDINGS.len()).prop_map(|(owner, what)| Step::Define(owner, what)),
        3 => (1..8_usize, any::<bool>()).prop_map(|(count, lost)| Step::Refuse(count, lost)),
        1 => Just(Step::FailDump),
        2 => Just(Step::LoseEvents),
        2 => any::<bool>().prop_map(Step::Ipv6),
        2 => (1..3_u32, any::<bool>()).prop_map(|(link, up)| Step::Link(link, up)),
        2 => (0..8_usize).prop_map(Step::Steal),
        1 => Just(Step::Flush),
        3 => (1..20_000_u64).prop_map(Step::Time),
        1 => Just(Step::Die),
    ]
}

/// The first address exists before the start.
const HOLDINGS: [&str; 4] = [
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
fn contents(bench: &mut Bench) -> (BTreeSet<String>, usize, usize) {
    let rules = bench.kernel.rules().unwrap();
    (bench.addresses(), bench.routes(), rules.iter().filter(|r| r.protocol == ROUTE_PROTO).count())
}

fn play(steps: &[Step], marks: bool, dies: bool) {
    let kernel = FakeKernel::with_links(2);
    let mut bench = Bench::with(if marks { kernel } else { kernel.without_marks() });
    let own = foreign(1, [198, 51, 100, 1]);
    bench.other_hand(add(own.clone()));
    bench.settle(at(1));
    let mut now = at(1);
    let mut wanted = [(0, false), (1, false), (3, false)];
    let mut own_is_there = true;
    // With other static addresses and not that one, the machine does not depend on it.
    let mut own_may_go = false;
    let has_own = |bench: &mut Bench| bench.addresses().contains("198.51.100.1/24@1");
    for (owner, (what, _)) in OWNERS.into_iter().zip(wanted) {
        bench.state.define(owner, holding(HOLDINGS[what]));
    }
    for step in steps {
        let kernel = bench.kernel.clone();
        match *step {
            Step::Hold(owner) => {
                wanted[owner].1 = true;
                bench.state.hold(OWNERS[owner]);
            }
            Step::Withdraw(owner) => {
                wanted[owner].1 = false;
                bench.state.withdraw(OWNERS[owner]);
            }
            // A crash between a reload and its removals leaves the objects that only the old configuration had.
            Step::Define(owner, what) if !dies => {
                wanted[owner].0 = what;
                own_may_go |= OWNERS[owner] == Owner::Static && what != 0;
                bench.state.define(OWNERS[owner], holding(HOLDINGS[what]));
            }
            Step::Refuse(count, lost) => {
                for _ in 0..count {
                    let error = if lost { KernelError::Overrun } else { no_room() };
                    kernel.0.borrow_mut().refuse_next(error);
                }
            }
            Step::FailDump => kernel.0.borrow_mut().fail_next_dump(KernelError::Unstable),
            Step::LoseEvents => kernel.0.borrow_mut().lose_events(),
            Step::Ipv6(on) => kernel.0.borrow_mut().set_ipv6(1, on),
            Step::Link(ifindex, up) => {
                kernel.0.borrow_mut().relent();
                if up {
                    bench.other_hand(Request::SetLinkUp { ifindex });
                } else {
                    kernel.0.borrow_mut().set_down(ifindex);
                }
            }
            Step::Steal(which) => {
                kernel.0.borrow_mut().relent();
                let there = bench.kernel.addresses().unwrap();
                if let Some(address) = there.get(which) {
                    own_is_there &= address.ip != own.ip;
                    bench.other_hand(Request::DelAddress(address.clone()));
                }
            }
            Step::Flush => {
                kernel.0.borrow_mut().relent();
                for route in bench.kernel.routes().unwrap() {
                    bench.other_hand(Request::DelRoute(route));
                }
                for rule in bench.kernel.rules().unwrap() {
                    bench.other_hand(Request::DelRule(rule));
                }
            }
            Step::Time(millis) => {
                now += Duration::from_millis(millis);
                for goal in bench.state.handle_timeout(now) {
                    assert_eq!(goal, Goal::Known);
                    bench.read_again(now);
                }
            }
            Step::Die if dies => {
                kernel.0.borrow_mut().relent();
                kernel.0.borrow_mut().take_events();
                bench.die();
                for (owner, (what, held)) in OWNERS.into_iter().zip(wanted) {
                    bench.state.define(owner, holding(HOLDINGS[what]));
                    if held {
                        bench.state.hold(owner);
                    }
                }
                for owner in OWNERS {
                    bench.state.sweep(owner);
                }
            }
            Step::Define(..) | Step::Die => {}
        }
        bench.settle(now);
        assert!(!own_is_there || own_may_go || has_own(&mut bench), "{step:?}");
    }
    {
        let mut kernel = bench.kernel.0.borrow_mut();
        kernel.relent();
        kernel.set_ipv6(1, true);
    }
    for ifindex in [1, 2] {
        bench.other_hand(Request::SetLinkUp { ifindex });
    }
    let end = bench.pursue(now);
    assert!(end.since(now) <= Duration::from_secs(31), "{:?}", end.since(now));
    // The state of a kernel that had no faults.
    let mut ideal = Bench::new();
    if own_is_there && (!own_may_go || has_own(&mut bench)) {
        ideal.other_hand(add(own));
    }
    for (owner, (what, held)) in OWNERS.into_iter().zip(wanted) {
        ideal.state.define(owner, holding(HOLDINGS[what]));
        if held {
            ideal.state.hold(owner);
        }
    }
    ideal.pursue(at(1));
    assert_eq!(contents(&mut bench), contents(&mut ideal));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn in_the_end_everything_is_as_wanted(
        steps in proptest::collection::vec(step(), 1..30),
        marks in any::<bool>(),
        dies in any::<bool>(),
    ) {
        play(&steps, marks, dies);
    }
}
