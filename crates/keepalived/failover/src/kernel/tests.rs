//! The kernel state against the in-memory kernel.

mod faults;
mod reload;
mod statics;
mod strays;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use netlink::{
    AddMode, Address, FakeKernel, Family, Kernel, KernelError, Link, MonitorEvent, Request, Route,
    Rule,
};
use vrrp::{RouterId, Time};

use super::*;

/// A fake kernel that the test and the code under test share.
#[derive(Clone)]
struct Shared(Rc<RefCell<FakeKernel>>);

impl Kernel for Shared {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        self.0.borrow_mut().apply(requests)
    }
    fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        self.0.borrow_mut().links()
    }
    fn addresses(&mut self) -> Result<Vec<Address>, KernelError> {
        self.0.borrow_mut().addresses()
    }
    fn routes(&mut self) -> Result<Vec<Route>, KernelError> {
        self.0.borrow_mut().routes()
    }
    fn rules(&mut self) -> Result<Vec<Rule>, KernelError> {
        self.0.borrow_mut().rules()
    }
}

const A: Owner = Owner::Router(RouterId(1));
const B: Owner = Owner::Router(RouterId(2));

struct Fixture {
    kernel: Shared,
    state: KernelState,
    /// What the state store has.
    saved: Option<Vec<String>>,
}

impl Fixture {
    fn new() -> Self {
        Self::with(FakeKernel::with_links(2))
    }

    fn with(kernel: FakeKernel) -> Self {
        let kernel = Shared(Rc::new(RefCell::new(kernel)));
        let state = KernelState::new(Box::new(kernel.clone())).unwrap();
        Self { kernel, state, saved: None }
    }

    /// Simulates a crash and restart of the role.
    fn crash(&mut self) {
        self.state = KernelState::new(Box::new(self.kernel.clone())).unwrap();
        self.state.inherit(self.saved.as_deref().unwrap_or_default());
    }

    /// Sends all requests and handles the resulting events.
    fn settle(&mut self, now: Time) {
        for _ in 0..100 {
            while self.state.has_work() {
                self.state.flush(now);
                self.saved = self.state.take_unmarked().or(self.saved.take());
            }
            let events = self.kernel.0.borrow_mut().take_events();
            if events.is_empty() {
                return;
            }
            self.handle_events(events, now);
        }
        panic!("the events never end");
    }

    fn handle_events(&mut self, events: Vec<MonitorEvent>, now: Time) {
        for event in events {
            match event {
                MonitorEvent::LinkChanged(link) => {
                    self.state.link_changed(link);
                }
                MonitorEvent::LinkRemoved(link) => {
                    self.state.link_removed(link.index);
                }
                MonitorEvent::AddressAdded(address) => self.state.address_added(address, now),
                MonitorEvent::AddressRemoved(address) => {
                    self.state.address_removed(&address, None, now);
                }
                MonitorEvent::RouteRemoved(route) => self.state.route_removed(&route, None, now),
                MonitorEvent::RuleRemoved(rule) => self.state.rule_removed(&rule, None, now),
                MonitorEvent::Overrun => self.resync(now),
                MonitorEvent::RouteAdded(route) => self.state.route_added(&route),
                MonitorEvent::RuleAdded(_) => self.state.rule_added(),
                MonitorEvent::PathFilter(_) => {}
            }
        }
    }

    fn resync(&mut self, now: Time) {
        let read = self.state.resync(now);
        self.state.record_attempt(Goal::Resync, read.is_ok(), now);
    }

    /// Advances the time until the desired state is reached, and returns that time.
    fn converge(&mut self, mut now: Time) -> Time {
        for _ in 0..1000 {
            self.settle(now);
            let Some(next) = self.state.poll_timeout() else { return now };
            now = now.max(next);
            for goal in self.state.handle_timeout(now) {
                assert_eq!(goal, Goal::Resync);
                self.resync(now);
            }
        }
        panic!("the desired state is never reached: {:?}", self.state.take_notices());
    }

    /// Applies a request as another program would.
    fn apply_external(&mut self, request: Request) {
        assert_eq!(self.kernel.0.borrow_mut().apply(&[request]), [Ok(())]);
    }

    /// A copy of the kernel, without its injected faults.
    fn snapshot(&self) -> FakeKernel {
        let mut kernel = self.kernel.0.borrow().clone();
        kernel.clear_errors();
        kernel
    }

    fn addresses(&self) -> BTreeSet<String> {
        let all = self.snapshot().addresses().unwrap();
        all.iter().map(|a| format!("{}/{}@{}", a.ip, a.prefix_len, a.ifindex)).collect()
    }

    fn routes(&self) -> usize {
        let all = self.snapshot().routes().unwrap();
        all.iter().filter(|route| route.protocol == netlink::ROUTE_PROTO).count()
    }

    fn requests(&self) -> usize {
        self.kernel.0.borrow().counts().1
    }

    /// The addresses in the kernel's order.
    fn order(&self) -> Vec<String> {
        self.snapshot().addresses().unwrap().iter().map(|it| it.ip.to_string()).collect()
    }

    /// Adds an address as another program would.
    fn add_external(&mut self, ip: &str, prefix: u8, now: Time) {
        let address = Address { proto: 0, ..Address::new(1, ip.parse().unwrap(), prefix) };
        self.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
        self.settle(now);
    }

    fn remove(&mut self, ip: &str, prefix: u8, now: Time) {
        self.apply_external(Request::DelAddress(Address::new(1, ip.parse().unwrap(), prefix)));
        self.settle(now);
    }
}

fn at(seconds: u64) -> Time {
    Time::from_millis(1000 * seconds)
}

/// The objects of an instance with these configuration lines.
fn objects(lines: &str) -> ObjectSet {
    let text = format!("vrrp_instance A {{\n interface eth0\n virtual_router_id 1\n{lines}\n}}\n");
    let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
    let model =
        keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model;
    ObjectSet::of(&model.vrrp[0])
}

fn vips(list: &[&str]) -> ObjectSet {
    objects(&format!(" virtual_ipaddress {{\n{}\n }}", list.join("\n")))
}

fn set(list: &[&str]) -> BTreeSet<String> {
    list.iter().map(|s| (*s).to_owned()).collect()
}

#[test]
fn held_objects_are_added_and_removed_together() {
    let mut fixture = Fixture::new();
    fixture.state.define(
        A,
        objects(
            " virtual_ipaddress {\n 198.51.100.7/24\n 198.51.100.8/24 dev eth1\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.1 dev eth0\n }
 virtual_rules {\n from 203.0.113.0/24 table 5 priority 100\n }",
        ),
    );
    fixture.settle(at(1));
    assert!(fixture.addresses().is_empty());
    fixture.state.hold(A);
    fixture.settle(at(1));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1", "198.51.100.8/24@2"]));
    assert_eq!(fixture.routes(), 1);
    assert_eq!(fixture.kernel.rules().unwrap().len(), 1);
    assert!(fixture.state.state_of(A, ObjectKind::Rule, 0).0);
    fixture.state.withdraw(A);
    fixture.settle(at(2));
    assert!(fixture.addresses().is_empty());
    assert_eq!((fixture.routes(), fixture.kernel.rules().unwrap().len()), (0, 0));
    assert_eq!(fixture.state.take_notices(), []);
}

#[test]
fn host_address_is_a_source_even_if_listed_as_virtual() {
    let source = |fixture: &Fixture| fixture.state.source_address("eth0", Family::V4);
    for kernel in [FakeKernel::with_links(1), FakeKernel::with_links(1).without_marks()] {
        let mut fixture = Fixture::with(kernel);
        let own: IpAddr = "198.51.100.1".parse().unwrap();
        fixture.state.set_virtual(std::iter::once(own));
        fixture.state.define(A, vips(&["198.51.100.1/24"]));
        fixture.state.hold(A);
        fixture.settle(at(1));
        assert_eq!(source(&fixture), None, "we have added it");
        fixture.state.withdraw(A);
        fixture.settle(at(1));
        let address = Address { proto: 0, ..Address::new(1, own, 24) };
        fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
        for _ in 0..2 {
            fixture.settle(at(2));
            assert_eq!(source(&fixture), Some(own));
            fixture.state.hold(A);
        }
    }
}

#[test]
fn host_address_is_moved_before_virtual_ones() {
    let mut fixture = Fixture::new();
    fixture.add_external("198.51.100.1", 24, at(1));
    fixture.state.define(A, vips(&["198.51.100.100/24", "198.51.100.101/24", "203.0.113.1/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    // Another subnet does not matter.
    fixture.add_external("192.0.2.1", 24, at(2));
    assert!(fixture.state.take_misordered().is_empty());
    // The machine's network is restarted.
    for seconds in [3, 4] {
        fixture.remove("198.51.100.1", 24, at(seconds));
        fixture.add_external("198.51.100.1", 24, at(seconds));
        assert_eq!(fixture.state.take_misordered(), [1].into());
        fixture.state.move_behind_host_address(1, at(seconds));
        fixture.settle(at(seconds));
        let ordered =
            ["203.0.113.1", "192.0.2.1", "198.51.100.1", "198.51.100.100", "198.51.100.101"];
        assert_eq!(fixture.order(), ordered);
    }
    fixture.add_external("198.51.100.2", 24, at(5));
    assert!(fixture.state.take_misordered().is_empty(), "the first one is the machine's");
    assert_eq!(fixture.state.take_notices(), []);
    // A primary address is removed, and another instance has the secondary one.
    fixture.state.define(B, vips(&["203.0.113.2/24"]));
    fixture.state.hold(B);
    fixture.settle(at(6));
    fixture.state.withdraw(A);
    assert_eq!(fixture.state.take_misordered(), [1].into());
}

#[test]
fn new_secondary_address_does_not_reorder_ours() {
    let mut fixture = Fixture::new();
    fixture.state.define(Owner::Static, vips(&["198.51.100.1/24"]));
    fixture.state.define(A, vips(&["198.51.100.100/24", "203.0.113.10/28", "192.0.2.1/32"]));
    fixture.state.hold(Owner::Static);
    fixture.state.hold(A);
    fixture.settle(at(1));
    let mut ordered = fixture.order();
    let requests = fixture.requests();
    for (ip, prefix) in [("198.51.100.50", 24), ("203.0.113.12", 28), ("192.0.2.2", 32)] {
        // In the second round, the address returns.
        for seconds in [2, 3] {
            fixture.add_external(ip, prefix, at(seconds));
            assert_eq!(fixture.state.take_misordered().len(), usize::from(prefix < 32), "{ip}");
            fixture.state.move_behind_host_address(1, at(seconds));
            fixture.settle(at(seconds));
            assert_eq!(fixture.order(), [&ordered[..], &[ip.to_owned()]].concat());
            fixture.remove(ip, prefix, at(seconds));
        }
        fixture.add_external(ip, prefix, at(4));
        fixture.state.take_misordered();
        ordered.push(ip.to_owned());
    }
    // Only the test's own requests: each address was added three times and removed twice.
    assert_eq!(fixture.requests() - requests, 3 * 5);
}

#[test]
fn shared_address_stays_until_both_owners_withdraw() {
    let mut fixture = Fixture::new();
    for owner in [A, B] {
        fixture.state.define(owner, vips(&["198.51.100.7/24"]));
        fixture.state.hold(owner);
    }
    fixture.settle(at(1));
    fixture.state.withdraw(A);
    fixture.settle(at(1));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
    fixture.state.withdraw(B);
    fixture.settle(at(1));
    assert!(fixture.addresses().is_empty());
}

#[test]
fn address_is_leaving_only_if_the_machine_would_lose_it() {
    let mut fixture = Fixture::new();
    let [alone, shared, twice] = [7, 8, 9].map(|host| IpAddr::from([198, 51, 100, host]));
    fixture.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24", "198.51.100.9/24"]));
    fixture.state.define(B, vips(&["198.51.100.8/24"]));
    fixture.state.hold(A);
    fixture.state.hold(B);
    let address = Address::new(2, twice, 32);
    fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
    fixture.settle(at(1));
    assert_eq!(fixture.state.leaving_addresses(A), [alone]);
    fixture.state.withdraw(B);
    fixture.settle(at(1));
    assert_eq!(fixture.state.leaving_addresses(A), [alone, shared]);
    assert!(fixture.state.leaving_addresses(B).is_empty());
}

#[test]
fn removed_address_is_restored_immediately_and_reported() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24 no_track"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.remove("198.51.100.7", 24, at(2));
    fixture.remove("198.51.100.8", 24, at(2));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
    let notices = fixture.state.take_notices();
    assert!(
        matches!(&notices[..], [KernelNotice::Removed { owner, times: 1, slowed: false, .. }] if *owner == A),
        "{notices:?}"
    );
    assert_eq!(fixture.state.state_of(A, ObjectKind::Address, 0), (true, 1));
    assert_eq!(fixture.state.state_of(A, ObjectKind::Address, 1), (false, 0));
}

#[test]
fn repeated_removals_are_repaired_once_a_second() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    for _ in 0..10 {
        fixture.remove("198.51.100.7", 24, at(2));
        assert!(!fixture.addresses().is_empty());
    }
    assert_eq!(fixture.state.take_notices().len(), 10);
    fixture.remove("198.51.100.7", 24, at(2));
    assert!(fixture.addresses().is_empty());
    assert!(matches!(
        fixture.state.take_notices()[..],
        [KernelNotice::Removed { slowed: true, times: 11, .. }]
    ));
    assert_eq!(fixture.state.poll_timeout(), Some(at(3)));
    fixture.state.handle_timeout(at(3));
    fixture.settle(at(3));
    assert!(!fixture.addresses().is_empty());
    assert_eq!(fixture.state.poll_timeout(), None);
    // Delayed repairs are not all reported, and after a quiet period the next repair is immediate.
    fixture.remove("198.51.100.7", 24, at(4));
    assert_eq!(fixture.state.take_notices(), []);
    fixture.state.handle_timeout(at(5));
    fixture.settle(at(5));
    fixture.remove("198.51.100.7", 24, at(300));
    assert!(!fixture.addresses().is_empty());
}

#[test]
fn withdrawal_cancels_a_postponed_repair() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    for _ in 0..11 {
        fixture.remove("198.51.100.7", 24, at(2));
    }
    fixture.state.withdraw(A);
    assert_eq!(fixture.state.poll_timeout(), None);
    fixture.state.handle_timeout(at(9));
    fixture.settle(at(9));
    assert!(fixture.addresses().is_empty());
}

#[test]
fn late_event_of_our_own_removal_is_ignored() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.state.withdraw(A);
    fixture.state.flush(at(2));
    // MASTER again before the monitor has reported the removal.
    fixture.state.hold(A);
    fixture.state.flush(at(2));
    let before = fixture.requests();
    fixture.settle(at(2));
    assert_eq!(fixture.state.take_notices(), []);
    assert_eq!(fixture.requests(), before);
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
}

#[test]
fn late_events_of_our_own_changes_lose_no_object() {
    let held = objects(
        " virtual_ipaddress {\n 198.51.100.7/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.1 dev eth0\n }
 virtual_rules {\n from 203.0.113.0/24 table 5 priority 100\n }",
    );
    // MASTER again after this many events.
    for handled in 0..=8 {
        let mut fixture = Fixture::new();
        fixture.state.define(A, held.clone());
        fixture.state.hold(A);
        fixture.state.flush(at(1));
        fixture.state.withdraw(A);
        fixture.state.flush(at(1));
        let mut events = fixture.kernel.0.borrow_mut().take_events();
        assert_eq!(events.len(), 8);
        let later = events.split_off(handled);
        fixture.handle_events(events, at(1));
        fixture.state.hold(A);
        fixture.state.flush(at(1));
        fixture.handle_events(later, at(1));
        fixture.settle(at(1));
        assert_eq!(
            fixture.addresses(),
            set(&["198.51.100.7/24@1", "2001:db8::7/64@1"]),
            "after {handled} events"
        );
        assert_eq!((fixture.routes(), fixture.kernel.rules().unwrap().len()), (1, 1));
        assert_eq!(fixture.state.take_notices(), []);
        fixture.state.withdraw(A);
        fixture.settle(at(2));
        assert!(fixture.addresses().is_empty());
    }
}

#[test]
fn rule_removed_by_others_during_our_own_removal_is_restored() {
    let mut fixture = Fixture::new();
    for (owner, from) in [(A, "198.51.100.0/24"), (B, "203.0.113.0/24")] {
        let rule = format!(" virtual_rules {{\n from {from} table 5 priority 100\n }}");
        fixture.state.define(owner, objects(&rule));
        fixture.state.hold(owner);
        fixture.settle(at(1));
    }
    let wanted = fixture.kernel.rules().unwrap().pop().unwrap();
    fixture.apply_external(Request::DelRule(wanted.clone()));
    fixture.state.withdraw(A);
    fixture.settle(at(2));
    assert_eq!(fixture.kernel.rules().unwrap(), [wanted]);
}

#[test]
fn a_reload_sends_the_difference_only() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    let before = fixture.requests();
    fixture.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24"]));
    fixture.settle(at(2));
    assert_eq!(fixture.requests(), before);
    fixture.state.define(A, vips(&["198.51.100.9/24", "198.51.100.8/24"]));
    fixture.settle(at(3));
    assert_eq!(fixture.requests(), before + 2);
    assert_eq!(fixture.addresses(), set(&["198.51.100.8/24@1", "198.51.100.9/24@1"]));
    assert_eq!(fixture.state.take_notices(), []);
}

#[test]
fn prefix_change_adds_before_it_removes() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.state.define(A, vips(&["198.51.100.7/32"]));
    fixture.state.flush(at(2));
    let events = fixture.kernel.0.borrow_mut().take_events();
    let words: Vec<_> = events
        .iter()
        .filter_map(|event| match event {
            MonitorEvent::AddressAdded(a) => Some(("added", a.prefix_len)),
            MonitorEvent::AddressRemoved(a) => Some(("removed", a.prefix_len)),
            _ => None,
        })
        .collect();
    assert_eq!(words, [("added", 32), ("removed", 24)]);
}

#[test]
fn object_survives_a_simultaneous_change_of_owner_and_attributes() {
    let objects = |prefix: u8, mtu: u32| {
        objects(&format!(
            " virtual_ipaddress {{\n 2001:db8::7/{prefix}\n }}
 virtual_routes {{\n 203.0.113.0/24 dev eth0 mtu {mtu}\n }}"
        ))
    };
    for (from, to) in [(A, B), (B, A)] {
        let mut fixture = Fixture::new();
        for object in [
            [(from, objects(64, 1400)), (to, vips(&[]))],
            [(to, objects(112, 1300)), (from, vips(&[]))],
        ] {
            for (owner, objects) in object {
                fixture.state.define(owner, objects);
                fixture.state.hold(owner);
            }
            fixture.settle(at(1));
        }
        assert_eq!((fixture.addresses(), fixture.routes()), (set(&["2001:db8::7/112@1"]), 1));
    }
}

#[test]
fn label_change_replaces_the_address() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.state.define(A, vips(&["198.51.100.7/24 label eth0:1"]));
    fixture.settle(at(2));
    let all = fixture.kernel.addresses().unwrap();
    assert_eq!(all.len(), 1);
    assert_eq!(all[0].label.as_deref(), Some("eth0:1"));
    assert_eq!(fixture.state.take_notices(), []);
}

#[test]
fn objects_are_restored_after_a_link_flap() {
    let mut fixture = Fixture::new();
    fixture.state.define(
        A,
        objects(
            " virtual_ipaddress {\n 198.51.100.7/24\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.1 dev eth0\n }",
        ),
    );
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.kernel.0.borrow_mut().set_down(1);
    fixture.settle(at(2));
    fixture.apply_external(Request::SetLinkUp { ifindex: 1 });
    assert_eq!(fixture.converge(at(3)), at(3));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
    assert_eq!(fixture.routes(), 1);
}

#[test]
fn recreated_interface_gets_its_address_under_the_new_index() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24 dev x0"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    assert!(fixture.addresses().is_empty());
    for _ in 0..2 {
        fixture.apply_external(Request::CreateMacvlan {
            parent: 1,
            name: "x0".into(),
            mac: [2, 0, 0, 0, 0, 51],
            group: None,
        });
        fixture.settle(at(2));
        let ifindex = fixture.state.index_of("x0").unwrap();
        assert_eq!(fixture.addresses(), set(&[&format!("198.51.100.7/24@{ifindex}")]));
        fixture.apply_external(Request::DelLink { ifindex });
        fixture.settle(at(3));
        assert!(fixture.addresses().is_empty());
    }
    assert_eq!(fixture.state.take_notices(), []);
}

#[test]
fn address_is_removed_from_a_renamed_interface() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.kernel.0.borrow_mut().rename(1, "other");
    fixture.settle(at(2));
    assert!(fixture.addresses().is_empty());
    fixture.kernel.0.borrow_mut().rename(1, "eth0");
    fixture.settle(at(3));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1"]));
    assert_eq!(fixture.state.take_notices(), []);
}

#[test]
fn missing_address_is_restored_after_an_overrun() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24"]));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.apply_external(Request::DelAddress(Address::new(1, [198, 51, 100, 8].into(), 24)));
    fixture.kernel.0.borrow_mut().lose_events();
    // The dump may fail too.
    for error in [KernelError::TimedOut, KernelError::Unstable] {
        fixture.kernel.0.borrow_mut().fail_next_dump(error);
    }
    assert_eq!(fixture.converge(at(2)), at(2) + Duration::from_millis(300));
    assert_eq!(fixture.addresses(), set(&["198.51.100.7/24@1", "198.51.100.8/24@1"]));
    assert_eq!(fixture.state.take_notices().len(), 1);
}

#[test]
fn sweep_removes_leftovers_but_not_unrelated_addresses() {
    let mut fixture = Fixture::new();
    for ip in [[198, 51, 100, 7], [198, 51, 100, 66]] {
        let address = Address::new(1, ip.into(), 24);
        fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    fixture.settle(at(1));
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.sweep(A);
    fixture.settle(at(1));
    assert_eq!(fixture.addresses(), set(&["198.51.100.66/24@1"]));
}

/// The kernel lists IPv6 addresses newest first, and other interfaces may have virtual addresses only.
#[test]
fn only_the_first_ipv4_address_of_the_instance_interface_belongs_to_the_host() {
    let mut fixture = Fixture::new();
    let left = [(1, "198.51.100.1", 24), (1, "2001:db8::7", 64), (2, "203.0.113.7", 24)];
    for (link, ip, prefix) in left {
        let address = Address { proto: 0, ..Address::new(link, ip.parse().unwrap(), prefix) };
        fixture.apply_external(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    fixture.settle(at(1));
    let all = ["198.51.100.1/24", "203.0.113.7/24 dev eth1"].join("\n");
    let lines = format!(
        " virtual_ipaddress {{\n{all}\n }}\n virtual_ipaddress_excluded {{\n2001:db8::7/64\n }}"
    );
    fixture.state.define(A, objects(&lines));
    fixture.state.sweep(A);
    fixture.settle(at(1));
    assert_eq!(fixture.addresses(), set(&["198.51.100.1/24@1"]));
}

#[test]
fn restart_as_master_sends_no_request() {
    let mut fixture = Fixture::new();
    let held = objects(
        " virtual_ipaddress {\n 198.51.100.7/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }",
    );
    fixture.state.define(A, held.clone());
    fixture.state.hold(A);
    fixture.settle(at(1));
    let before = fixture.requests();
    fixture.state = KernelState::new(Box::new(fixture.kernel.clone())).unwrap();
    fixture.state.define(A, held.clone());
    fixture.state.hold(A);
    fixture.settle(at(2));
    assert_eq!(fixture.requests(), before);
    assert!(fixture.state.state_of(A, ObjectKind::Address, 1).0);
    fixture.state.withdraw(A);
    fixture.settle(at(3));
    assert!(fixture.addresses().is_empty());
}

#[test]
fn refusal_is_reported_once() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    for _ in 0..2 {
        fixture.kernel.0.borrow_mut().refuse_next(KernelError::Unsupported("this"));
        fixture.state.hold(A);
        fixture.settle(at(1));
    }
    assert!(matches!(fixture.state.take_notices()[..], [KernelNotice::Refused { .. }]));
    fixture.state.hold(A);
    fixture.settle(at(2));
    assert!(fixture.state.state_of(A, ObjectKind::Address, 0).0);
}

#[test]
fn a_forgotten_owner_leaves_nothing() {
    let mut fixture = Fixture::new();
    fixture.state.define(A, vips(&["198.51.100.7/24"]));
    fixture.state.hold(A);
    fixture.state.forget(A);
    fixture.settle(at(1));
    assert!(fixture.addresses().is_empty());
    assert!(fixture.state.held.is_empty());
}

#[test]
fn batch_holds_at_most_32_ipv6_addresses() {
    let mut fixture = Fixture::new();
    let all: Vec<String> = (1..=40).map(|last| format!("2001:db8::{last}")).collect();
    fixture.state.define(A, vips(&[&all.join("\n")]));
    fixture.state.hold(A);
    for existing in [32, 40] {
        fixture.state.flush(at(1));
        assert_eq!(fixture.addresses().len(), existing);
    }
}
