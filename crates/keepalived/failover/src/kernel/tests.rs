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
use crate::plan::{Holding, Machine};
use crate::report::What;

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

struct Bench {
    kernel: Shared,
    state: KernelState,
    /// What the state store has.
    kept: Option<Vec<String>>,
}

impl Bench {
    fn new() -> Self {
        Self::with(FakeKernel::with_links(2))
    }

    fn with(kernel: FakeKernel) -> Self {
        let kernel = Shared(Rc::new(RefCell::new(kernel)));
        let state = KernelState::new(Box::new(kernel.clone())).unwrap();
        Self { kernel, state, kept: None }
    }

    /// Simulates a crash and restart of the role.
    fn die(&mut self) {
        self.state = KernelState::new(Box::new(self.kernel.clone())).unwrap();
        self.state.inherit(self.kept.as_deref().unwrap_or_default());
    }

    /// Sends all requests and handles the resulting events.
    fn settle(&mut self, now: Time) {
        for _ in 0..100 {
            while self.state.has_work() {
                self.state.flush(now);
                self.kept = self.state.unmarked().or(self.kept.take());
            }
            let events = self.kernel.0.borrow_mut().take_events();
            if events.is_empty() {
                return;
            }
            self.hear(events, now);
        }
        panic!("the events never end");
    }

    fn hear(&mut self, events: Vec<MonitorEvent>, now: Time) {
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
                MonitorEvent::Overrun => self.read_again(now),
                MonitorEvent::RouteAdded(route) => self.state.route_added(&route),
                MonitorEvent::RuleAdded(_) => self.state.rule_added(),
                MonitorEvent::PathFilter(_) => {}
            }
        }
    }

    fn read_again(&mut self, now: Time) {
        let read = self.state.read_again(now);
        self.state.was_done(Goal::Known, read.is_ok(), now);
    }

    /// Advances the time until the desired state is reached, and returns that time.
    fn pursue(&mut self, mut now: Time) -> Time {
        for _ in 0..1000 {
            self.settle(now);
            let Some(next) = self.state.poll_timeout() else { return now };
            now = now.max(next);
            for goal in self.state.handle_timeout(now) {
                assert_eq!(goal, Goal::Known);
                self.read_again(now);
            }
        }
        panic!("the desired state is never reached: {:?}", self.state.told());
    }

    /// Applies a request as another program would.
    fn other_hand(&mut self, request: Request) {
        assert_eq!(self.kernel.0.borrow_mut().apply(&[request]), [Ok(())]);
    }

    /// A copy of the kernel, without its injected faults.
    fn look(&self) -> FakeKernel {
        let mut kernel = self.kernel.0.borrow().clone();
        kernel.relent();
        kernel
    }

    fn addresses(&self) -> BTreeSet<String> {
        let all = self.look().addresses().unwrap();
        all.iter().map(|a| format!("{}/{}@{}", a.ip, a.prefix_len, a.ifindex)).collect()
    }

    fn routes(&self) -> usize {
        let all = self.look().routes().unwrap();
        all.iter().filter(|route| route.protocol == netlink::ROUTE_PROTO).count()
    }

    fn requests(&self) -> usize {
        self.kernel.0.borrow().counts().1
    }

    /// The addresses in the kernel's order.
    fn order(&self) -> Vec<String> {
        self.look().addresses().unwrap().iter().map(|it| it.ip.to_string()).collect()
    }

    /// Adds an address as another program would.
    fn add_others(&mut self, ip: &str, prefix: u8, now: Time) {
        let address = Address { proto: 0, ..Address::new(1, ip.parse().unwrap(), prefix) };
        self.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
        self.settle(now);
    }

    fn remove(&mut self, ip: &str, prefix: u8, now: Time) {
        self.other_hand(Request::DelAddress(Address::new(1, ip.parse().unwrap(), prefix)));
        self.settle(now);
    }
}

fn at(seconds: u64) -> Time {
    Time::from_millis(1000 * seconds)
}

/// The objects of an instance with these configuration lines.
fn holding(lines: &str) -> Holding {
    let text = format!("vrrp_instance A {{\n interface eth0\n virtual_router_id 1\n{lines}\n}}\n");
    let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
    let model =
        keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model;
    Holding::of(&model.vrrp[0])
}

fn vips(list: &[&str]) -> Holding {
    holding(&format!(" virtual_ipaddress {{\n{}\n }}", list.join("\n")))
}

fn set(list: &[&str]) -> BTreeSet<String> {
    list.iter().map(|s| (*s).to_owned()).collect()
}

#[test]
fn held_things_come_and_go_together() {
    let mut bench = Bench::new();
    bench.state.define(
        A,
        holding(
            " virtual_ipaddress {\n 198.51.100.7/24\n 198.51.100.8/24 dev eth1\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.1 dev eth0\n }
 virtual_rules {\n from 203.0.113.0/24 table 5 priority 100\n }",
        ),
    );
    bench.settle(at(1));
    assert!(bench.addresses().is_empty());
    bench.state.hold(A);
    bench.settle(at(1));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1", "198.51.100.8/24@2"]));
    assert_eq!(bench.routes(), 1);
    assert_eq!(bench.kernel.rules().unwrap().len(), 1);
    assert!(bench.state.state_of(A, What::Rule, 0).0);
    bench.state.withdraw(A);
    bench.settle(at(2));
    assert!(bench.addresses().is_empty());
    assert_eq!((bench.routes(), bench.kernel.rules().unwrap().len()), (0, 0));
    assert_eq!(bench.state.told(), []);
}

#[test]
fn the_machines_address_is_a_source_also_if_it_is_listed_as_virtual() {
    let source = |bench: &Bench| Machine::source(&bench.state, "eth0", vrrp::Family::V4);
    for kernel in [FakeKernel::with_links(1), FakeKernel::with_links(1).without_marks()] {
        let mut bench = Bench::with(kernel);
        let own: IpAddr = "198.51.100.1".parse().unwrap();
        bench.state.note_virtual(std::iter::once(own));
        bench.state.define(A, vips(&["198.51.100.1/24"]));
        bench.state.hold(A);
        bench.settle(at(1));
        assert_eq!(source(&bench), None, "we have added it");
        bench.state.withdraw(A);
        bench.settle(at(1));
        let address = Address { proto: 0, ..Address::new(1, own, 24) };
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
        for _ in 0..2 {
            bench.settle(at(2));
            assert_eq!(source(&bench), Some(own));
            bench.state.hold(A);
        }
    }
}

#[test]
fn the_machines_address_stands_before_ours() {
    let mut bench = Bench::new();
    bench.add_others("198.51.100.1", 24, at(1));
    bench.state.define(A, vips(&["198.51.100.100/24", "198.51.100.101/24", "203.0.113.1/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    // Another subnet does not matter.
    bench.add_others("192.0.2.1", 24, at(2));
    assert!(bench.state.overtaken().is_empty());
    // The machine's network is restarted.
    for seconds in [3, 4] {
        bench.remove("198.51.100.1", 24, at(seconds));
        bench.add_others("198.51.100.1", 24, at(seconds));
        assert_eq!(bench.state.overtaken(), [1].into());
        bench.state.let_the_machine_first(1, at(seconds));
        bench.settle(at(seconds));
        let ordered =
            ["203.0.113.1", "192.0.2.1", "198.51.100.1", "198.51.100.100", "198.51.100.101"];
        assert_eq!(bench.order(), ordered);
    }
    bench.add_others("198.51.100.2", 24, at(5));
    assert!(bench.state.overtaken().is_empty(), "the first one is the machine's");
    assert_eq!(bench.state.told(), []);
    // A primary address is removed, and another instance has the secondary one.
    bench.state.define(B, vips(&["203.0.113.2/24"]));
    bench.state.hold(B);
    bench.settle(at(6));
    bench.state.withdraw(A);
    assert_eq!(bench.state.overtaken(), [1].into());
}

#[test]
fn a_new_address_in_their_subnet_moves_none_of_ours() {
    let mut bench = Bench::new();
    bench.state.define(Owner::Static, vips(&["198.51.100.1/24"]));
    bench.state.define(A, vips(&["198.51.100.100/24", "203.0.113.10/28", "192.0.2.1/32"]));
    bench.state.hold(Owner::Static);
    bench.state.hold(A);
    bench.settle(at(1));
    let mut ordered = bench.order();
    let requests = bench.requests();
    for (ip, prefix) in [("198.51.100.50", 24), ("203.0.113.12", 28), ("192.0.2.2", 32)] {
        // In the second round, the address returns.
        for seconds in [2, 3] {
            bench.add_others(ip, prefix, at(seconds));
            assert_eq!(bench.state.overtaken().len(), usize::from(prefix < 32), "{ip}");
            bench.state.let_the_machine_first(1, at(seconds));
            bench.settle(at(seconds));
            assert_eq!(bench.order(), [&ordered[..], &[ip.to_owned()]].concat());
            bench.remove(ip, prefix, at(seconds));
        }
        bench.add_others(ip, prefix, at(4));
        bench.state.overtaken();
        ordered.push(ip.to_owned());
    }
    // Only the test's own requests: each address was added three times and removed twice.
    assert_eq!(bench.requests() - requests, 3 * 5);
}

#[test]
fn an_address_that_two_hold_stays_until_both_have_let_go() {
    let mut bench = Bench::new();
    for owner in [A, B] {
        bench.state.define(owner, vips(&["198.51.100.7/24"]));
        bench.state.hold(owner);
    }
    bench.settle(at(1));
    bench.state.withdraw(A);
    bench.settle(at(1));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
    bench.state.withdraw(B);
    bench.settle(at(1));
    assert!(bench.addresses().is_empty());
}

#[test]
fn an_address_leaves_only_if_the_machine_would_not_have_it_any_more() {
    let mut bench = Bench::new();
    let [alone, shared, twice] = [7, 8, 9].map(|host| IpAddr::from([198, 51, 100, host]));
    bench.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24", "198.51.100.9/24"]));
    bench.state.define(B, vips(&["198.51.100.8/24"]));
    bench.state.hold(A);
    bench.state.hold(B);
    let address = Address::new(2, twice, 32);
    bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
    bench.settle(at(1));
    assert_eq!(bench.state.leaving_addresses(A), [alone]);
    bench.state.withdraw(B);
    bench.settle(at(1));
    assert_eq!(bench.state.leaving_addresses(A), [alone, shared]);
    assert!(bench.state.leaving_addresses(B).is_empty());
}

#[test]
fn what_others_remove_is_back_at_once_and_told() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24 no_track"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.remove("198.51.100.7", 24, at(2));
    bench.remove("198.51.100.8", 24, at(2));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
    let told = bench.state.told();
    assert!(
        matches!(&told[..], [KernelNotice::Removed { owner, times: 1, slowed: false, .. }] if *owner == A),
        "{told:?}"
    );
    assert_eq!(bench.state.state_of(A, What::Address, 0), (true, 1));
    assert_eq!(bench.state.state_of(A, What::Address, 1), (false, 0));
}

#[test]
fn a_hand_that_removes_again_and_again_is_met_once_a_second() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    for _ in 0..10 {
        bench.remove("198.51.100.7", 24, at(2));
        assert!(!bench.addresses().is_empty());
    }
    assert_eq!(bench.state.told().len(), 10);
    bench.remove("198.51.100.7", 24, at(2));
    assert!(bench.addresses().is_empty());
    assert!(matches!(
        bench.state.told()[..],
        [KernelNotice::Removed { slowed: true, times: 11, .. }]
    ));
    assert_eq!(bench.state.poll_timeout(), Some(at(3)));
    bench.state.handle_timeout(at(3));
    bench.settle(at(3));
    assert!(!bench.addresses().is_empty());
    assert_eq!(bench.state.poll_timeout(), None);
    // Delayed repairs are not all reported, and after a quiet period the next repair is immediate.
    bench.remove("198.51.100.7", 24, at(4));
    assert_eq!(bench.state.told(), []);
    bench.state.handle_timeout(at(5));
    bench.settle(at(5));
    bench.remove("198.51.100.7", 24, at(300));
    assert!(!bench.addresses().is_empty());
}

#[test]
fn a_repair_that_was_put_off_does_not_outlive_its_holder() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    for _ in 0..11 {
        bench.remove("198.51.100.7", 24, at(2));
    }
    bench.state.withdraw(A);
    assert_eq!(bench.state.poll_timeout(), None);
    bench.state.handle_timeout(at(9));
    bench.settle(at(9));
    assert!(bench.addresses().is_empty());
}

#[test]
fn old_news_of_our_own_removal_is_no_theft() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.state.withdraw(A);
    bench.state.flush(at(2));
    // MASTER again before the monitor has reported the removal.
    bench.state.hold(A);
    bench.state.flush(at(2));
    let before = bench.requests();
    bench.settle(at(2));
    assert_eq!(bench.state.told(), []);
    assert_eq!(bench.requests(), before);
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
}

#[test]
fn late_news_of_what_we_added_and_removed_hides_nothing() {
    let held = holding(
        " virtual_ipaddress {\n 198.51.100.7/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.1 dev eth0\n }
 virtual_rules {\n from 203.0.113.0/24 table 5 priority 100\n }",
    );
    // MASTER again after this many events.
    for heard in 0..=8 {
        let mut bench = Bench::new();
        bench.state.define(A, held.clone());
        bench.state.hold(A);
        bench.state.flush(at(1));
        bench.state.withdraw(A);
        bench.state.flush(at(1));
        let mut events = bench.kernel.0.borrow_mut().take_events();
        assert_eq!(events.len(), 8);
        let later = events.split_off(heard);
        bench.hear(events, at(1));
        bench.state.hold(A);
        bench.state.flush(at(1));
        bench.hear(later, at(1));
        bench.settle(at(1));
        assert_eq!(
            bench.addresses(),
            set(&["198.51.100.7/24@1", "2001:db8::7/64@1"]),
            "after {heard} events"
        );
        assert_eq!((bench.routes(), bench.kernel.rules().unwrap().len()), (1, 1));
        assert_eq!(bench.state.told(), []);
        bench.state.withdraw(A);
        bench.settle(at(2));
        assert!(bench.addresses().is_empty());
    }
}

#[test]
fn a_rule_that_others_remove_while_we_remove_its_neighbour_is_back() {
    let mut bench = Bench::new();
    for (owner, from) in [(A, "198.51.100.0/24"), (B, "203.0.113.0/24")] {
        let rule = format!(" virtual_rules {{\n from {from} table 5 priority 100\n }}");
        bench.state.define(owner, holding(&rule));
        bench.state.hold(owner);
        bench.settle(at(1));
    }
    let wanted = bench.kernel.rules().unwrap().pop().unwrap();
    bench.other_hand(Request::DelRule(wanted.clone()));
    bench.state.withdraw(A);
    bench.settle(at(2));
    assert_eq!(bench.kernel.rules().unwrap(), [wanted]);
}

#[test]
fn a_reload_sends_the_difference_only() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    let before = bench.requests();
    bench.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24"]));
    bench.settle(at(2));
    assert_eq!(bench.requests(), before);
    bench.state.define(A, vips(&["198.51.100.9/24", "198.51.100.8/24"]));
    bench.settle(at(3));
    assert_eq!(bench.requests(), before + 2);
    assert_eq!(bench.addresses(), set(&["198.51.100.8/24@1", "198.51.100.9/24@1"]));
    assert_eq!(bench.state.told(), []);
}

#[test]
fn an_address_that_gets_another_prefix_never_blinks() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.state.define(A, vips(&["198.51.100.7/32"]));
    bench.state.flush(at(2));
    let events = bench.kernel.0.borrow_mut().take_events();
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
fn what_changes_its_owner_and_its_form_at_once_is_there() {
    let objects = |prefix: u8, mtu: u32| {
        holding(&format!(
            " virtual_ipaddress {{\n 2001:db8::7/{prefix}\n }}
 virtual_routes {{\n 203.0.113.0/24 dev eth0 mtu {mtu}\n }}"
        ))
    };
    for (from, to) in [(A, B), (B, A)] {
        let mut bench = Bench::new();
        for form in [
            [(from, objects(64, 1400)), (to, vips(&[]))],
            [(to, objects(112, 1300)), (from, vips(&[]))],
        ] {
            for (owner, holding) in form {
                bench.state.define(owner, holding);
                bench.state.hold(owner);
            }
            bench.settle(at(1));
        }
        assert_eq!((bench.addresses(), bench.routes()), (set(&["2001:db8::7/112@1"]), 1));
    }
}

#[test]
fn a_label_takes_the_address_away_first() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.state.define(A, vips(&["198.51.100.7/24 label eth0:1"]));
    bench.settle(at(2));
    let all = bench.kernel.addresses().unwrap();
    assert_eq!(all.len(), 1);
    assert_eq!(all[0].label.as_deref(), Some("eth0:1"));
    assert_eq!(bench.state.told(), []);
}

#[test]
fn an_interface_that_goes_and_comes_gets_everything_back() {
    let mut bench = Bench::new();
    bench.state.define(
        A,
        holding(
            " virtual_ipaddress {\n 198.51.100.7/24\n }
 virtual_routes {\n 203.0.113.0/24 via 198.51.100.1 dev eth0\n }",
        ),
    );
    bench.state.hold(A);
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().set_down(1);
    bench.settle(at(2));
    bench.other_hand(Request::SetLinkUp { ifindex: 1 });
    assert_eq!(bench.pursue(at(3)), at(3));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
    assert_eq!(bench.routes(), 1);
}

#[test]
fn an_interface_that_is_made_anew_has_another_number() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24 dev x0"]));
    bench.state.hold(A);
    bench.settle(at(1));
    assert!(bench.addresses().is_empty());
    for _ in 0..2 {
        bench.other_hand(Request::CreateMacvlan {
            parent: 1,
            name: "x0".into(),
            mac: [2, 0, 0, 0, 0, 51],
            group: None,
        });
        bench.settle(at(2));
        let ifindex = bench.state.index_of("x0").unwrap();
        assert_eq!(bench.addresses(), set(&[&format!("198.51.100.7/24@{ifindex}")]));
        bench.other_hand(Request::DelLink { ifindex });
        bench.settle(at(3));
        assert!(bench.addresses().is_empty());
    }
    assert_eq!(bench.state.told(), []);
}

#[test]
fn nothing_stays_on_an_interface_that_takes_another_name() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().rename(1, "other");
    bench.settle(at(2));
    assert!(bench.addresses().is_empty());
    bench.kernel.0.borrow_mut().rename(1, "eth0");
    bench.settle(at(3));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1"]));
    assert_eq!(bench.state.told(), []);
}

#[test]
fn after_an_overrun_what_is_missing_is_put_back() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24", "198.51.100.8/24"]));
    bench.state.hold(A);
    bench.settle(at(1));
    bench.other_hand(Request::DelAddress(Address::new(1, [198, 51, 100, 8].into(), 24)));
    bench.kernel.0.borrow_mut().lose_events();
    // The dump may fail too.
    for error in [KernelError::TimedOut, KernelError::Unstable] {
        bench.kernel.0.borrow_mut().fail_next_dump(error);
    }
    assert_eq!(bench.pursue(at(2)), at(2) + Duration::from_millis(300));
    assert_eq!(bench.addresses(), set(&["198.51.100.7/24@1", "198.51.100.8/24@1"]));
    assert_eq!(bench.state.told().len(), 1);
}

#[test]
fn leftovers_of_an_earlier_life_are_swept_and_strangers_are_not() {
    let mut bench = Bench::new();
    for ip in [[198, 51, 100, 7], [198, 51, 100, 66]] {
        let address = Address::new(1, ip.into(), 24);
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    bench.settle(at(1));
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.sweep(A);
    bench.settle(at(1));
    assert_eq!(bench.addresses(), set(&["198.51.100.66/24@1"]));
}

/// The kernel lists IPv6 addresses newest first, and other interfaces may have virtual addresses only.
#[test]
fn only_the_first_ipv4_address_where_the_instance_speaks_is_taken_for_the_machines() {
    let mut bench = Bench::new();
    let left = [(1, "198.51.100.1", 24), (1, "2001:db8::7", 64), (2, "203.0.113.7", 24)];
    for (link, ip, prefix) in left {
        let address = Address { proto: 0, ..Address::new(link, ip.parse().unwrap(), prefix) };
        bench.other_hand(Request::AddAddress { address, mode: AddMode::Exclusive });
    }
    bench.settle(at(1));
    let all = ["198.51.100.1/24", "203.0.113.7/24 dev eth1"].join("\n");
    let lines = format!(
        " virtual_ipaddress {{\n{all}\n }}\n virtual_ipaddress_excluded {{\n2001:db8::7/64\n }}"
    );
    bench.state.define(A, holding(&lines));
    bench.state.sweep(A);
    bench.settle(at(1));
    assert_eq!(bench.addresses(), set(&["198.51.100.1/24@1"]));
}

#[test]
fn a_next_life_that_holds_touches_nothing() {
    let mut bench = Bench::new();
    let held = holding(
        " virtual_ipaddress {\n 198.51.100.7/24\n }
 virtual_ipaddress_excluded {\n 2001:db8::7/64\n }",
    );
    bench.state.define(A, held.clone());
    bench.state.hold(A);
    bench.settle(at(1));
    let before = bench.requests();
    bench.state = KernelState::new(Box::new(bench.kernel.clone())).unwrap();
    bench.state.define(A, held.clone());
    bench.state.hold(A);
    bench.settle(at(2));
    assert_eq!(bench.requests(), before);
    assert!(bench.state.state_of(A, What::Address, 1).0);
    bench.state.withdraw(A);
    bench.settle(at(3));
    assert!(bench.addresses().is_empty());
}

#[test]
fn a_refusal_is_told_once() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    for _ in 0..2 {
        bench.kernel.0.borrow_mut().refuse_next(KernelError::Unsupported("this"));
        bench.state.hold(A);
        bench.settle(at(1));
    }
    assert!(matches!(bench.state.told()[..], [KernelNotice::Refused { .. }]));
    bench.state.hold(A);
    bench.settle(at(2));
    assert!(bench.state.state_of(A, What::Address, 0).0);
}

#[test]
fn a_forgotten_owner_leaves_nothing() {
    let mut bench = Bench::new();
    bench.state.define(A, vips(&["198.51.100.7/24"]));
    bench.state.hold(A);
    bench.state.forget(A);
    bench.settle(at(1));
    assert!(bench.addresses().is_empty());
    assert!(bench.state.held.is_empty());
}

#[test]
fn timers_have_their_turn_after_a_few_ipv6_addresses() {
    let mut bench = Bench::new();
    let all: Vec<String> = (1..=40).map(|last| format!("2001:db8::{last}")).collect();
    bench.state.define(A, vips(&[&all.join("\n")]));
    bench.state.hold(A);
    for there in [32, 40] {
        bench.state.flush(at(1));
        assert_eq!(bench.addresses().len(), there);
    }
}
