//! Plans against the fake IPVS: reaching any desired state, ownership of services, and changes by other programs.

use std::net::SocketAddr;

use netlink::KernelError;
use netlink::ipvs::{
    Destination, Drift, FakeIpvs, Forwarding, HeldServices, IpvsKernel as _, Request, Service,
    ServiceKey, SyncDaemon, SyncRole, Table, Timeouts, UnknownDestinations, drift, plan, plan_for,
};
use nix::errno::Errno;
use proptest::prelude::*;
use standfast_netlink as netlink;

use crate::ipvs_support;
use crate::ipvs_support::{build, key, request, socket, strays, table, walk};

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn plan_reaches_any_desired_state(
        foreign in table(),
        sequence in proptest::collection::vec((table(), strays()), 1..5),
    ) {
        let mut kernel = FakeIpvs::with_table(foreign);
        walk(&mut kernel, &sequence);
    }

    #[test]
    fn every_request_of_a_plan_is_needed(
        from in table(), to in table(), mode in strays(), ours in any::<bool>(),
    ) {
        let mut held = HeldServices::new();
        if ours {
            from.services().for_each(|(key, _)| held.hold(*key));
        }
        let requests = plan(&from, &held, &to, mode).requests;
        let after = |requests: &[Request]| {
            let mut kernel = FakeIpvs::with_table(from.clone());
            kernel.apply(requests);
            kernel.contents().clone()
        };
        let reached = after(&requests);
        for left_out in 0..requests.len() {
            let mut fewer = requests.clone();
            fewer.remove(left_out);
            prop_assert_ne!(&after(&fewer), &reached, "{:?} is not needed", requests[left_out]);
        }
    }

    #[test]
    fn partial_plan_is_subset_of_full_plan(
        from in table(), to in table(), mode in strays(), pick in 0..64_u32,
    ) {
        let mut held = HeldServices::new();
        from.services().for_each(|(key, _)| held.hold(*key));
        let keys: Vec<_> = ipvs_support::keys()
            .into_iter()
            .enumerate()
            .filter_map(|(n, key)| (pick & 1 << n != 0).then_some(key))
            .collect();
        let all = plan(&from, &held, &to, mode).requests;
        let some = plan_for(&keys, &from, &held, &to, mode).requests;
        let part: Vec<_> = all
            .into_iter()
            .filter(|request| request.service().is_some_and(|key| keys.contains(key)))
            .collect();
        prop_assert_eq!(some, part);
    }

    #[test]
    fn foreign_changes_are_reported_and_reverted(
        wanted in table(), foreign_changes in proptest::collection::vec(request(), 0..12),
    ) {
        let mut kernel = FakeIpvs::new();
        let (mut held, mut mirror) = (HeldServices::new(), Table::new());
        let plan1 = plan(&mirror, &held, &wanted, UnknownDestinations::Keep);
        let results = kernel.apply(&plan1.requests);
        held.settle(plan1, &results, &mut mirror);
        prop_assert_eq!(&mirror, &wanted);

        kernel.apply(&foreign_changes);
        let found = kernel.table().unwrap();
        let differences = drift(&mirror, &found, &held);
        let ours = |table: &Table| -> Vec<_> {
            let ours = table.services().filter(|(key, _)| wanted.get(key).is_some());
            ours.map(|(key, entry)| (*key, entry.clone())).collect()
        };
        prop_assert_eq!(differences.is_empty(), ours(&found) == ours(&wanted));
        let lines: Vec<_> = differences.iter().map(Drift::to_string).collect();
        prop_assert!(lines.iter().all(|line| line.contains("another program")), "{:?}", lines);

        mirror = found;
        let repair = plan(&mirror, &held, &wanted, UnknownDestinations::Keep);
        prop_assert_eq!(repair.is_empty(), differences.is_empty());
        let concerned = |request: &Request| {
            differences.iter().any(|it| Some(it.service()) == request.service())
        };
        prop_assert!(repair.requests.iter().all(concerned));
        let results = kernel.apply(&repair.requests);
        held.settle(repair, &results, &mut mirror);
        prop_assert_eq!(ours(&kernel.table().unwrap()), ours(&wanted));
        prop_assert!(drift(&wanted, &mirror, &held).is_empty());
    }

    #[test]
    fn mirror_matches_kernel_after_refused_requests(
        from in table(), to in table(), mode in strays(), flaws in proptest::collection::vec(any::<bool>(), 0..12),
    ) {
        let mut kernel = FakeIpvs::with_table(from.clone());
        let (mut held, mut mirror) = (HeldServices::new(), from);
        let first = plan(&mirror, &held, &to, mode);
        let (count, mut wrong) = (first.requests.len(), 0);
        let mut results = Vec::new();
        for (n, request) in first.requests.iter().enumerate() {
            if flaws.get(n).copied().unwrap_or(false) {
                let error = KernelError::Refused { errno: Errno::ENOMEM, message: None };
                kernel.refuse_next(error);
                wrong += 1;
            }
            results.extend(kernel.apply(std::slice::from_ref(request)));
        }
        prop_assert_eq!(results.len(), count);
        let settled = held.settle(first, &results, &mut mirror);
        prop_assert!(!settled.uncertain);
        prop_assert_eq!(settled.failures.len(), wrong);
        prop_assert_eq!(&mirror, kernel.contents());
        // A retry succeeds.
        let second = plan(&mirror, &held, &to, mode);
        prop_assert!(second.requests.len() >= wrong);
        let results = kernel.apply(&second.requests);
        let settled = held.settle(second, &results, &mut mirror);
        prop_assert_eq!(settled.failures, vec![]);
        prop_assert!(plan(&mirror, &held, &to, mode).is_empty());
        prop_assert_eq!(&mirror, kernel.contents());
    }
}

const WEB: &str = "TCP 198.51.100.1:80";

fn server(host: u8) -> SocketAddr {
    SocketAddr::from(([198, 51, 100, host], 80))
}

fn nat(weight: u32) -> Destination {
    Destination::new(Forwarding::Nat, weight)
}

fn web(scheduler: &str, servers: &[(u8, u32)]) -> Table {
    let mut table = Table::new();
    let entry = table.insert(key(WEB), Service::new(scheduler));
    for (host, weight) in servers {
        entry.insert(server(*host), nat(*weight));
    }
    table
}

struct Fixture {
    kernel: FakeIpvs,
    held: HeldServices,
    mirror: Table,
}

impl Fixture {
    fn new(foreign: Table) -> Self {
        let mut kernel = FakeIpvs::with_table(foreign);
        let mirror = kernel.table().unwrap();
        Self { kernel, held: HeldServices::new(), mirror }
    }

    fn converge(&mut self, desired: &Table, strays: UnknownDestinations) -> netlink::ipvs::Plan {
        let plan = plan(&self.mirror, &self.held, desired, strays);
        let copy = plan.clone();
        let results = self.kernel.apply(&plan.requests);
        let settled = self.held.settle(plan, &results, &mut self.mirror);
        assert_eq!(settled, Default::default());
        copy
    }

    fn servers(&self) -> Vec<(u8, u32)> {
        let Some(entry) = self.kernel.contents().get(&key(WEB)) else { return Vec::new() };
        let host = |address: &SocketAddr| match address {
            SocketAddr::V4(address) => address.ip().octets()[3],
            SocketAddr::V6(_) => 0,
        };
        entry.destinations().map(|(address, it)| (host(&address), it.weight)).collect()
    }
}

#[test]
fn one_changed_server_is_one_request() {
    let mut wanted = Table::new();
    for service in 0..1000_u32 {
        let key = ServiceKey::mark(netlink::Family::V4, service + 1);
        let entry = wanted.insert(key, Service::new("wlc"));
        for host in 1..=10 {
            entry.insert(server(host), nat(1));
        }
    }
    let mut fixture = Fixture::new(Table::new());
    assert_eq!(fixture.converge(&wanted, UnknownDestinations::Keep).requests.len(), 11_000);
    let seven = key("FWM 700");
    wanted.get_mut(&seven).unwrap().insert(server(4), nat(2));
    let plan = fixture.converge(&wanted, UnknownDestinations::Keep);
    assert_eq!(plan.requests, [Request::SetDestination(seven, server(4), nat(2))]);
}

#[test]
fn servers_are_added_and_raised_before_others_are_lowered_and_removed() {
    let mut fixture = Fixture::new(Table::new());
    fixture.converge(&web("wlc", &[(1, 1), (2, 1), (3, 0)]), UnknownDestinations::Keep);
    let plan = fixture.converge(&web("wlc", &[(1, 0), (3, 1), (4, 1)]), UnknownDestinations::Keep);
    let web = key(WEB);
    let expected = [
        Request::NewDestination(web, server(4), nat(1)),
        Request::SetDestination(web, server(3), nat(1)),
        Request::SetDestination(web, server(1), nat(0)),
        Request::DelDestination(web, server(2)),
    ];
    assert_eq!(plan.requests, expected);
}

#[test]
fn scheduler_thresholds_and_method_are_changed_in_place() {
    let mut fixture = Fixture::new(Table::new());
    fixture.converge(&web("wlc", &[(1, 1)]), UnknownDestinations::Keep);
    let mut wanted = web("rr", &[]);
    let changed = Destination { upper: 100, lower: 50, ..Destination::new(Forwarding::Dr, 1) };
    wanted.get_mut(&key(WEB)).unwrap().insert(server(1), changed);
    let plan = fixture.converge(&wanted, UnknownDestinations::Keep);
    let expected = [
        Request::SetService(key(WEB), Service::new("rr")),
        Request::SetDestination(key(WEB), server(1), changed),
    ];
    assert_eq!(plan.requests, expected);
}

#[test]
fn strays_of_adopted_service_are_kept_or_removed_as_requested() {
    for (strays, left) in [
        (UnknownDestinations::Keep, vec![(1, 1), (9, 7)]),
        (UnknownDestinations::Remove, vec![(1, 1)]),
    ] {
        let mut fixture = Fixture::new(web("rr", &[(1, 5), (9, 7)]));
        let wanted = web("wlc", &[(1, 1)]);
        let plan = fixture.converge(&wanted, strays);
        assert_eq!(plan.adopted, [key(WEB)]);
        assert_eq!(plan.strays, [(key(WEB), server(9), nat(7))]);
        assert_eq!(fixture.servers(), left);
        assert_eq!(fixture.kernel.contents().get(&key(WEB)).unwrap().service.scheduler, "wlc");
        // Once the service is ours it is not reported again, and later strays are removed.
        let add = Request::NewDestination(key(WEB), server(8), nat(1));
        fixture.kernel.apply(std::slice::from_ref(&add));
        fixture.mirror = fixture.kernel.table().unwrap();
        let plan = fixture.converge(&wanted, strays);
        assert_eq!(plan.requests, [Request::DelDestination(key(WEB), server(8))]);
        assert_eq!((plan.adopted, plan.strays), (vec![], vec![]));
        assert_eq!(fixture.servers(), left);
        // Finally the whole service is removed.
        fixture.converge(&Table::new(), strays);
        assert!(fixture.kernel.contents().is_empty());
    }
}

#[test]
fn stray_that_was_once_desired_is_removed_afterwards() {
    let mut fixture = Fixture::new(web("wlc", &[(9, 7)]));
    fixture.converge(&web("wlc", &[(1, 1)]), UnknownDestinations::Keep);
    fixture.converge(&web("wlc", &[(1, 1), (9, 1)]), UnknownDestinations::Keep);
    assert_eq!(fixture.servers(), [(1, 1), (9, 1)]);
    fixture.converge(&web("wlc", &[(1, 1)]), UnknownDestinations::Keep);
    assert_eq!(fixture.servers(), [(1, 1)]);
}

#[test]
fn excluded_stray_is_removed() {
    let excluding = |hosts: &[u8]| {
        let mut wanted = web("wlc", &[(1, 1)]);
        let entry = wanted.get_mut(&key(WEB)).unwrap();
        hosts.iter().for_each(|host| entry.exclude(server(*host)));
        wanted
    };
    let mut fixture = Fixture::new(web("wlc", &[(7, 1), (8, 1), (9, 1)]));
    let plan = fixture.converge(&excluding(&[7, 1]), UnknownDestinations::Keep);
    assert_eq!(plan.strays, [(key(WEB), server(8), nat(1)), (key(WEB), server(9), nat(1))]);
    assert_eq!(fixture.servers(), [(1, 1), (8, 1), (9, 1)]);
    // This also applies if the exclusion is added later.
    fixture.converge(&excluding(&[8]), UnknownDestinations::Keep);
    assert_eq!(fixture.servers(), [(1, 1), (9, 1)]);
}

#[test]
fn entries_held_before_restart_are_removed_when_not_desired() {
    let mut fixture = Fixture::new(web("wlc", &[(1, 1), (2, 1), (9, 1)]));
    fixture.held.hold(key(WEB));
    fixture.held.tolerate(key(WEB), server(9));
    fixture.converge(&web("wlc", &[(1, 1)]), UnknownDestinations::Keep);
    assert_eq!(fixture.servers(), [(1, 1), (9, 1)]);
    fixture.converge(&Table::new(), UnknownDestinations::Keep);
    assert!(fixture.kernel.contents().is_empty());
    assert_eq!(fixture.held, HeldServices::new());
}

#[test]
fn released_service_stays_unchanged() {
    let mut fixture = Fixture::new(Table::new());
    fixture.converge(&web("wlc", &[(1, 1)]), UnknownDestinations::Keep);
    fixture.held.release(&key(WEB));
    assert!(fixture.converge(&Table::new(), UnknownDestinations::Keep).is_empty());
    assert_eq!(fixture.servers(), [(1, 1)]);
}

#[test]
fn a_service_that_vanished_is_created_again_or_forgotten() {
    let mut fixture = Fixture::new(Table::new());
    let wanted = web("wlc", &[(1, 1), (2, 1)]);
    fixture.converge(&wanted, UnknownDestinations::Keep);
    fixture.kernel.apply(&[Request::Flush]);
    fixture.mirror = fixture.kernel.table().unwrap();
    assert_eq!(fixture.converge(&wanted, UnknownDestinations::Keep).requests, build(&wanted));
    fixture.kernel.apply(&[Request::Flush]);
    fixture.mirror = fixture.kernel.table().unwrap();
    // The kernel's list may be incomplete, so the removal is still sent.
    let removal = fixture.converge(&Table::new(), UnknownDestinations::Keep);
    assert_eq!(removal.requests, [Request::DelService(key(WEB))]);
    assert_eq!(fixture.held, HeldServices::new());
}

#[test]
fn a_service_that_the_kernel_refuses_is_one_failure() {
    let mut kernel = FakeIpvs::new();
    kernel.without_scheduler("mh");
    let (mut held, mut mirror) = (HeldServices::new(), Table::new());
    let plan = plan(&mirror, &held, &web("mh", &[(1, 1), (2, 1)]), UnknownDestinations::Keep);
    let results = kernel.apply(&plan.requests);
    let settled = held.settle(plan, &results, &mut mirror);
    let [(Request::NewService(..), error)] = settled.failures.as_slice() else {
        panic!("{:?}", settled.failures)
    };
    assert_eq!(error.errno(), Some(Errno::ENOENT));
    assert!(!settled.uncertain);
    assert_eq!((held, mirror), (HeldServices::new(), Table::new()));
}

#[test]
fn concurrent_changes_and_lost_responses_make_result_uncertain() {
    // Another program has created the service first.
    let mut kernel = FakeIpvs::with_table(web("rr", &[]));
    let (mut held, mut mirror) = (HeldServices::new(), Table::new());
    let wanted = web("wlc", &[(1, 1)]);
    let first = plan(&mirror, &held, &wanted, UnknownDestinations::Keep);
    let results = kernel.apply(&first.requests);
    let settled = held.settle(first, &results, &mut mirror);
    assert!(settled.uncertain && settled.failures.is_empty());
    mirror = kernel.table().unwrap();
    let second = plan(&mirror, &held, &wanted, UnknownDestinations::Keep);
    assert_eq!(second.requests, [Request::SetService(key(WEB), Service::new("wlc"))]);
    // The kernel executed the request, but the response was lost.
    kernel.apply(&second.requests);
    let settled = held.settle(second, &[Err(KernelError::Overrun)], &mut mirror);
    assert!(settled.uncertain && settled.failures.is_empty());
    mirror = kernel.table().unwrap();
    assert!(plan(&mirror, &held, &wanted, UnknownDestinations::Keep).is_empty());
    // A missing result also counts as a lost response.
    let third = plan(&mirror, &held, &web("rr", &[(1, 1)]), UnknownDestinations::Keep);
    assert!(held.settle(third, &[], &mut mirror).uncertain);
}

#[test]
fn removing_missing_entry_succeeds() {
    let mut fixture = Fixture::new(Table::new());
    fixture.converge(&web("wlc", &[(1, 1), (2, 1)]), UnknownDestinations::Keep);
    fixture.kernel.apply(&[Request::DelDestination(key(WEB), server(2))]);
    // The mirror is stale; `converge` asserts that nothing failed.
    fixture.converge(&web("wlc", &[(1, 1)]), UnknownDestinations::Keep);
    fixture.kernel.apply(&[Request::Flush]);
    fixture.converge(&Table::new(), UnknownDestinations::Keep);
    assert_eq!((fixture.held, fixture.mirror), (HeldServices::new(), Table::new()));
}

#[test]
fn drift_is_displayed_as_log_line() {
    let mut held = HeldServices::new();
    held.hold(key(WEB));
    held.hold(key("FWM 5 IPv6"));
    let mut set = web("wlc", &[(1, 1), (2, 1)]);
    set.insert(key("FWM 5 IPv6"), Service::new("rr"));
    let mut found = web("rr", &[(1, 3), (9, 7)]);
    let changed = Destination { upper: 9, ..Destination::new(Forwarding::Dr, 3) };
    found.get_mut(&key(WEB)).unwrap().insert(server(1), changed);
    found.insert(key("UDP 198.51.100.9:53"), Service::new("rr"));
    let lines: Vec<_> = drift(&set, &found, &held).iter().map(Drift::to_string).collect();
    let expected = [
        "TCP 198.51.100.1:80: another program changed the scheduler from wlc to rr",
        "TCP 198.51.100.1:80: another program changed method from Masq to Route, weight from 1 to 3, \
         upper threshold from 0 to 9 of 198.51.100.1:80",
        "TCP 198.51.100.1:80: another program removed 198.51.100.2:80",
        "TCP 198.51.100.1:80: another program added 198.51.100.9:80 (Masq, weight 7)",
        "FWM 5 IPv6: another program removed the service",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn service_keys_round_trip_through_text() {
    for text in ["TCP 198.51.100.1:80", "SCTP [2001:db8::1]:0", "FWM 4294967295", "FWM 5 IPv6"] {
        assert_eq!(key(text).to_string(), text);
    }
    let wrong = ["", "TCP", "TCP 198.51.100.1", "FWM 0", "FWM x", "FWM 5 IPv4", "ICMP 1.2.3.4:5"];
    for text in wrong {
        assert!(text.parse::<ServiceKey>().is_err(), "{text}");
    }
    assert!("TCP 198.51.100.1:80 more".parse::<ServiceKey>().is_err());
}

#[test]
fn scope_and_flow_label_are_not_part_of_an_address() {
    let scoped = std::net::SocketAddrV6::new("2001:db8::1".parse().unwrap(), 80, 7, 3);
    let mut table = Table::new();
    let key = ServiceKey::Address {
        protocol: netlink::ipvs::Protocol::Tcp,
        address: SocketAddr::V6(scoped),
    };
    table.insert(key, Service::new("rr")).insert(SocketAddr::V6(scoped), nat(1));
    let mut kernel = FakeIpvs::with_table(Table::new());
    assert!(kernel.apply(&build(&table)).iter().all(Result::is_ok));
    let plain = socket("[2001:db8::1]:80");
    let (found, entry) = kernel.contents().services().next().unwrap();
    assert_eq!(*found, ServiceKey::address(netlink::ipvs::Protocol::Tcp, plain));
    assert_eq!(entry.destinations().map(|it| it.0).collect::<Vec<_>>(), [plain]);
    assert!(table.destination(&key, &SocketAddr::V6(scoped)).is_some());
}

#[test]
fn fake_keeps_timeouts_and_daemons_like_kernel() {
    let mut kernel = FakeIpvs::new();
    kernel.with_interfaces(["eth0"]);
    let timeouts = Timeouts { tcp: 100, tcp_fin: 0, udp: 30 };
    let master = SyncDaemon::new(SyncRole::Master, "eth0", 5);
    let backup = SyncDaemon::new(SyncRole::Backup, "eth1", 5);
    let results = kernel.apply(&[
        Request::SetTimeouts(timeouts),
        Request::StartDaemon(master.clone()),
        Request::StartDaemon(master),
        Request::StartDaemon(backup),
        Request::StopDaemon(SyncRole::Backup),
    ]);
    let errors: Vec<_> =
        results.iter().map(|it| it.as_ref().err().and_then(KernelError::errno)).collect();
    let expected = [None, None, Some(Errno::EEXIST), Some(Errno::ENODEV), Some(Errno::ESRCH)];
    assert_eq!(errors, expected);
    assert_eq!(kernel.timeouts().unwrap(), Timeouts { tcp: 100, tcp_fin: 120, udp: 30 });
    assert_eq!(kernel.daemons().unwrap().len(), 1);
    assert_eq!((kernel.counts().requests, kernel.counts().refused), (5, 3));
}

#[test]
fn real_time_forty_thousand_servers_are_planned_in_reasonable_time() {
    let mut wanted = Table::new();
    for service in 0..4000_u32 {
        let entry =
            wanted.insert(ServiceKey::mark(netlink::Family::V4, service + 1), Service::new("wlc"));
        for host in 1..=10 {
            entry.insert(server(host), nat(1));
        }
    }
    let mut fixture = Fixture::new(Table::new());
    fixture.converge(&wanted, UnknownDestinations::Keep);
    // A quadratic algorithm would take 16 million steps per plan, which would take minutes.
    let start = std::time::Instant::now();
    for _ in 0..10 {
        assert!(
            plan(&fixture.mirror, &fixture.held, &wanted, UnknownDestinations::Keep).is_empty()
        );
    }
    assert!(start.elapsed() < std::time::Duration::from_secs(30), "{:?}", start.elapsed());
    println!("plan without a change, 4,000 x 10: {:?}", start.elapsed() / 10);
}
