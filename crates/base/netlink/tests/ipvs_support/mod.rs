//! Random IPVS tables and requests over a few keys, so that they collide, and the invariants that a plan must keep on
//! any kernel.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use netlink::Family;
use netlink::ipvs::{
    Destination, Forwarding, Granularity, HeldServices, IpvsKernel, Persistence, Plan, Request,
    SchedulerFlags, Service, ServiceKey, Table, Tunnel, TunnelChecksum, UnknownDestinations, plan,
};
use proptest::prelude::*;
use standfast_netlink as netlink;

/// The schedulers that every kernel with IPVS has; "twos" is often missing.
pub(crate) const SCHEDULERS: [&str; 13] =
    ["rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "mh", "dh", "fo", "ovf", "sed", "nq"];

pub(crate) fn socket(text: &str) -> SocketAddr {
    text.parse().expect("address and port")
}

pub(crate) fn key(text: &str) -> ServiceKey {
    text.parse().expect("a service")
}

/// The service keys that all random tables use.
pub(crate) fn keys() -> Vec<ServiceKey> {
    let texts = [
        "TCP 198.51.100.1:80",
        "UDP 198.51.100.1:80",
        "SCTP 198.51.100.2:80",
        "TCP [2001:db8::1]:80",
        "FWM 1",
        "FWM 1 IPv6",
    ];
    texts.into_iter().map(key).collect()
}

pub(crate) fn service(family: Family) -> impl Strategy<Value = Service> {
    let granularity = match family {
        Family::V4 => 8..=32_u8,
        Family::V6 => 1..=128_u8,
    };
    let persistence = proptest::option::of((1..1000_u32, granularity));
    let scheduler = proptest::sample::select(&SCHEDULERS[..]);
    (scheduler, 0..8_u32, any::<bool>(), persistence, proptest::option::weighted(0.1, Just("sip")))
        .prop_map(move |(scheduler, flags, one_packet, persistence, engine)| Service {
            scheduler: scheduler.to_owned(),
            flags: SchedulerFlags::from_bits_truncate(flags << 3),
            one_packet,
            persistence: persistence.map(|(timeout, len)| Persistence {
                timeout,
                granularity: Granularity::prefix(family, len),
            }),
            engine: engine.map(str::to_owned),
        })
}

fn tunnel() -> impl Strategy<Value = Tunnel> {
    let checksum = || prop_oneof![Just(TunnelChecksum::None), Just(TunnelChecksum::Full)];
    let any_checksum = prop_oneof![checksum(), Just(TunnelChecksum::Remote)];
    prop_oneof![
        Just(Tunnel::Ipip),
        (1..3_u16, any_checksum).prop_map(|(port, checksum)| Tunnel::Gue { port, checksum }),
        checksum().prop_map(|checksum| Tunnel::Gre { checksum }),
    ]
}

/// A destination that a service of this family can have.
pub(crate) fn destination(family: Family) -> impl Strategy<Value = (SocketAddr, Destination)> {
    let addresses = vec![
        (Family::V4, socket("198.51.100.11:80")),
        (Family::V4, socket("198.51.100.11:81")),
        (Family::V4, socket("198.51.100.12:80")),
        (Family::V4, socket("198.51.100.13:0")),
        (Family::V6, socket("[2001:db8::11]:80")),
        (Family::V6, socket("[2001:db8::12]:80")),
    ];
    let forwarding = prop_oneof![
        Just(Forwarding::Nat),
        Just(Forwarding::Dr),
        tunnel().prop_map(Forwarding::Tunnel)
    ];
    (proptest::sample::select(addresses), forwarding, 0..4_u32, 0..3_u32, 0..3_u32).prop_map(
        move |((of, address), mut forwarding, weight, upper, lower)| {
            if of != family && !matches!(forwarding, Forwarding::Tunnel(_)) {
                forwarding = Forwarding::Tunnel(Tunnel::Ipip);
            }
            let lower = lower.min(upper);
            (address, Destination { forwarding, weight, upper, lower })
        },
    )
}

fn entry() -> impl Strategy<Value = (ServiceKey, Service, Vec<(SocketAddr, Destination)>)> {
    proptest::sample::select(keys()).prop_flat_map(|key| {
        let family = key.family();
        (Just(key), service(family), proptest::collection::vec(destination(family), 0..5))
    })
}

pub(crate) fn table() -> impl Strategy<Value = Table> {
    proptest::collection::vec(entry(), 0..5).prop_map(|entries| {
        let mut table = Table::new();
        for (key, service, destinations) in entries {
            let entry = table.insert(key, service);
            for (address, destination) in destinations {
                entry.insert(address, destination);
            }
        }
        table
    })
}

pub(crate) fn strays() -> impl Strategy<Value = UnknownDestinations> {
    prop_oneof![Just(UnknownDestinations::Keep), Just(UnknownDestinations::Remove)]
}

/// A valid or invalid request.
pub(crate) fn request() -> impl Strategy<Value = Request> {
    let service_request = proptest::sample::select(keys()).prop_flat_map(|key| {
        let invalid = service(key.family()).prop_map(|mut service| {
            service.scheduler = "unheard-of".to_owned();
            service
        });
        let service = prop_oneof![9 => service(key.family()), 1 => invalid];
        (service, any::<bool>()).prop_map(move |(service, new)| {
            if new { Request::NewService(key, service) } else { Request::SetService(key, service) }
        })
    });
    let removal = prop_oneof![
        8 => proptest::sample::select(keys()).prop_map(Request::DelService),
        1 => Just(Request::Flush),
    ];
    prop_oneof![3 => service_request, 6 => destination_request(), 1 => removal]
}

fn destination_request() -> impl Strategy<Value = Request> {
    let families = prop_oneof![Just(Family::V4), Just(Family::V6)];
    // Use both families, so that some destinations are invalid for the service.
    let destination = families.prop_flat_map(destination);
    (proptest::sample::select(keys()), destination, 0..20_u8, 0..3_u8).prop_map(
        |(key, (mut address, mut destination), flaw, verb)| {
            match flaw {
                0 => destination.weight = 1 << 31,
                1 => (destination.upper, destination.lower) = (1, 2),
                2 => {
                    let checksum = TunnelChecksum::None;
                    let tunnel = Tunnel::Gue { port: 0, checksum };
                    destination.forwarding = Forwarding::Tunnel(tunnel);
                }
                3 => address = socket("224.0.0.1:80"),
                4 => address = socket("[fe80::1]:80"),
                5 => address = socket("0.0.0.0:80"),
                _ => {}
            }
            match verb {
                0 => Request::SetDestination(key, address, destination),
                1 => Request::DelDestination(key, address),
                _ => Request::NewDestination(key, address, destination),
            }
        },
    )
}

/// The requests that create a table from an empty one.
pub(crate) fn build(table: &Table) -> Vec<Request> {
    plan(&Table::new(), &HeldServices::new(), table, UnknownDestinations::Remove).requests
}

/// Whether a service has a server that takes new connections.
fn serves(table: &Table, key: &ServiceKey) -> bool {
    table
        .get(key)
        .is_some_and(|entry| entry.destinations().any(|(_, destination)| destination.weight > 0))
}

/// Applies a sequence of desired states to a kernel, and checks the plan's invariants at each.
pub(crate) fn walk(kernel: &mut impl IpvsKernel, sequence: &[(Table, UnknownDestinations)]) {
    let mut held = HeldServices::new();
    let mut mirror = kernel.table().expect("the kernel's table");
    for (desired, strays) in sequence {
        let before = mirror.clone();
        let plan = plan(&before, &held, desired, *strays);
        check_plan(&plan, &before, &held, desired);
        let results = kernel.apply(&plan.requests);
        let settled = held.settle(plan, &results, &mut mirror);
        assert_eq!(settled, Default::default(), "from {before:#?} to {desired:#?}");
        let fresh = kernel.table().expect("the kernel's table");
        assert_eq!(mirror, fresh, "the mirror must match the kernel");
        check_result(&fresh, &before, &held, desired);
        let again = netlink::ipvs::plan(&fresh, &held, desired, *strays);
        assert!(again.is_empty(), "not idempotent: {:#?}", again.requests);
    }
}

/// Checks a plan before it is applied.
fn check_plan(plan: &Plan, before: &Table, held: &HeldServices, desired: &Table) {
    let mut state = before.clone();
    let mut touched = BTreeSet::new();
    for request in &plan.requests {
        let key = request.service().expect("a plan is about services");
        assert!(
            desired.get(key).is_some() || held.contains(key),
            "{request:?} affects a foreign service"
        );
        if let Request::DelService(key) = request {
            assert!(desired.get(key).is_none(), "{key} would lose connections and counters");
        }
        let address = match request {
            Request::NewDestination(_, address, _)
            | Request::SetDestination(_, address, _)
            | Request::DelDestination(_, address) => Some(*address),
            _ => None,
        };
        assert!(
            touched.insert((*key, address)),
            "{request:?} is the second request for this object"
        );
        let was = state.clone();
        state.absorb(request);
        assert_ne!(state, was, "{request:?} changes nothing");
        for (key, _) in desired.services() {
            if serves(before, key) && serves(desired, key) {
                assert!(serves(&state, key), "{key} has no server after {request:?}");
            }
        }
    }
}

/// Checks the state after a plan was applied.
fn check_result(fresh: &Table, before: &Table, held: &HeldServices, desired: &Table) {
    for (key, wanted) in desired.services() {
        let entry = fresh.get(key).expect("the service exists");
        assert_eq!(entry.service, wanted.service, "{key}");
        let (_, tolerated) =
            held.services().find(|(ours, _)| *ours == key).expect("the service is held");
        for (address, destination) in wanted.destinations() {
            assert_eq!(entry.get(&address), Some(destination), "{key} {address}");
        }
        for (address, destination) in entry.destinations() {
            if wanted.get(&address).is_none() {
                assert!(tolerated.contains(&address), "{key}: {address} is not wanted");
                assert_eq!(before.destination(key, &address), Some(destination), "{key} {address}");
            }
        }
    }
    for (key, entry) in before.services() {
        if desired.get(key).is_none() {
            assert!(fresh.get(key).is_none_or(|now| now == entry), "{key} is not ours");
        }
    }
    for (key, _) in held.services() {
        assert!(desired.get(key).is_some(), "{key} is held but not desired");
    }
}
