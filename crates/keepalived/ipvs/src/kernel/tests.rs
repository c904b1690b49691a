//! Tests for large tables (partial reads, batching, reports of many errors) and for retries of
//! rejected requests.

use std::sync::Mutex;

use netlink::Family;
use netlink::ipvs::{
    Destination, Entry, FakeIpvs, Forwarding, IpvsKernel, SyncDaemon, SyncRole, Timeouts,
};
use nix::errno::Errno;

use super::*;

/// More services than one drift check reads.
const MANY: u32 = 600;

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<FakeIpvs>>);

impl IpvsKernel for Shared {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        self.0.lock().unwrap().apply(requests)
    }
    fn services(&mut self) -> Result<Vec<ServiceState>, KernelError> {
        self.0.lock().unwrap().services()
    }
    fn service(&mut self, key: &ServiceKey) -> Result<Option<ServiceState>, KernelError> {
        self.0.lock().unwrap().service(key)
    }
    fn destinations(&mut self, key: &ServiceKey) -> Result<Vec<DestinationState>, KernelError> {
        self.0.lock().unwrap().destinations(key)
    }
    fn timeouts(&mut self) -> Result<Timeouts, KernelError> {
        self.0.lock().unwrap().timeouts()
    }
    fn daemons(&mut self) -> Result<Vec<SyncDaemon>, KernelError> {
        self.0.lock().unwrap().daemons()
    }
    fn interface_index(&mut self, name: &str) -> Option<u32> {
        self.0.lock().unwrap().interface_index(name)
    }
}

fn key(n: u32) -> ServiceKey {
    ServiceKey::mark(Family::V4, n + 1)
}

fn server(n: u8) -> SocketAddr {
    SocketAddr::from(([203, 0, 113, n], 80))
}

fn wanted(scheduler: &str) -> Table {
    let mut table = Table::new();
    for n in 0..MANY {
        let mut entry = Entry::new(Service::new(scheduler));
        for host in [3, 1, 2] {
            entry.insert(server(host), Destination::new(Forwarding::Nat, 1));
        }
        table.put(key(n), Arc::new(entry));
    }
    table
}

fn opened() -> (Kernel, Shared) {
    let shared = Shared::default();
    let mut kernel = Kernel::new(HeldServices::new());
    kernel.open(Box::new(shared.clone()));
    (kernel, shared)
}

#[test]
fn large_table_is_applied_in_parts_and_the_mirror_matches_the_kernel() {
    let (mut kernel, shared) = opened();
    let table = wanted("rr");
    let mut outcome = kernel.sync_all(&table);
    assert_eq!(outcome.take_refused().count(), 0);
    assert_eq!((shared.0.lock().unwrap().contents(), kernel.mirror()), (&table, &table));
    let requests = shared.0.lock().unwrap().counts().requests;
    assert_eq!(requests, MANY as usize * 4);
    kernel.sync_all(&Table::new());
    assert!(shared.0.lock().unwrap().contents().is_empty() && kernel.mirror().is_empty());
    assert!(!kernel.has_services());
}

#[test]
fn first_refusals_are_reported_and_the_rest_are_counted() {
    let (mut kernel, shared) = opened();
    shared.0.lock().unwrap().without_scheduler("rr");
    let mut outcome = kernel.sync_all(&wanted("rr"));
    let refused: Vec<String> = outcome.take_refused().collect();
    assert_eq!(refused.len(), MAX_REPORTED + 1);
    let more = MANY as usize - MAX_REPORTED;
    assert_eq!(refused[MAX_REPORTED], format!("{more} more requests were refused"));
}

#[test]
fn drift_check_finds_an_external_change_in_any_service() {
    let (mut kernel, shared) = opened();
    let table = wanted("rr");
    kernel.sync_all(&table);
    for (n, request) in [
        Request::DelDestination(key(MANY - 1), server(2)),
        Request::SetDestination(key(MANY / 2), server(1), Destination::new(Forwarding::Nat, 9)),
        Request::NewDestination(key(0), server(9), Destination::new(Forwarding::Nat, 1)),
        Request::DelService(key(1)),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(shared.0.lock().unwrap().apply(&[request]), [Ok(())]);
        let mut steps = 0;
        // The comparison finishes a round however slow each step is.
        while kernel.repaired() == n as u64 {
            steps += 1;
            assert!(steps <= MANY, "{n} is not found");
            assert!(kernel.check_drift(&table).lost.is_none());
        }
        assert_eq!(shared.0.lock().unwrap().contents(), &table);
    }
    let before = shared.0.lock().unwrap().counts().requests;
    while kernel.is_checking_drift() {
        kernel.check_drift(&table);
    }
    kernel.check_drift(&table);
    assert_eq!(shared.0.lock().unwrap().counts().requests, before);
}

/// One service with these servers.
fn small(hosts: &[u8]) -> Table {
    let mut entry = Entry::new(Service::new("rr"));
    for host in hosts {
        entry.insert(server(*host), Destination::new(Forwarding::Nat, 1));
    }
    let mut table = Table::new();
    table.put(key(0), Arc::new(entry));
    table
}

fn enobufs() -> KernelError {
    KernelError::Refused { errno: Errno::ENOBUFS, message: None }
}

#[test]
fn refused_requests_are_retried_until_they_succeed() {
    let (mut kernel, shared) = opened();
    kernel.sync_all(&small(&[1, 2]));
    let keys = BTreeSet::from([key(0)]);
    // Add a server, remove servers, then remove the whole service.
    for wanted in [small(&[1, 2, 3]), small(&[3]), Table::new()] {
        assert!(!kernel.has_refused());
        for _ in 0..2 {
            shared.0.lock().unwrap().refuse_next(enobufs());
        }
        assert!(kernel.sync_services(&keys, &wanted).refused.len() <= 2);
        assert!(kernel.has_refused() && !kernel.refusals().is_empty());
        for _ in 0..2 {
            kernel.retry_refused(&wanted);
        }
        assert_eq!(shared.0.lock().unwrap().contents(), &wanted);
        assert!(!kernel.has_refused() && kernel.refusals().is_empty());
    }
    assert!(!kernel.has_services());
}

#[test]
fn service_missing_from_a_dump_is_not_treated_as_removed() {
    let (mut kernel, shared) = opened();
    kernel.sync_all(&small(&[1]));
    shared.0.lock().unwrap().omit_from_next_list(key(0));
    assert_eq!(kernel.check_drift(&small(&[1])).repaired, [""; 0]);
    shared.0.lock().unwrap().omit_from_next_list(key(0));
    kernel.sync_all(&Table::new());
    assert!(shared.0.lock().unwrap().contents().is_empty() && !kernel.has_services());
}

#[test]
fn service_missing_from_a_dump_is_counted_and_not_added_again() {
    let (mut kernel, shared) = opened();
    kernel.sync_all(&small(&[1]));
    shared.0.lock().unwrap().omit_from_next_list(key(0));
    let mut counter_reader = kernel.counter_reader(&BTreeSet::from([key(0), key(1)]));
    kernel.continue_counting(&mut counter_reader, None);
    assert_eq!(counter_reader.counted.len(), 1);
    let before = shared.0.lock().unwrap().counts().requests;
    shared.0.lock().unwrap().omit_from_next_list(key(0));
    kernel.sync_all(&small(&[1]));
    assert_eq!(shared.0.lock().unwrap().counts().requests, before);
}

#[test]
fn refused_request_is_dropped_when_no_longer_needed() {
    let (mut kernel, shared) = opened();
    shared.0.lock().unwrap().without_scheduler("rr");
    kernel.sync_all(&small(&[1]));
    assert!(kernel.has_refused());
    kernel.sync_services(&BTreeSet::from([key(0)]), &Table::new());
    assert!(!kernel.has_refused() && kernel.refusals().is_empty());
}

#[test]
fn table_is_read_again_after_lost_responses() {
    let (mut kernel, shared) = opened();
    for _ in 0..100 {
        shared.0.lock().unwrap().refuse_next(KernelError::Overrun);
    }
    let table = small(&[1, 2]);
    kernel.sync_all(&table);
    let mut attempts = 0;
    while kernel.has_refused() {
        assert!(!kernel.refusals().is_empty());
        kernel.retry_refused(&table);
        attempts += 1;
        assert!(attempts < 100);
    }
    assert!(attempts > 0);
    assert_eq!(shared.0.lock().unwrap().contents(), &table);
}

#[test]
fn refused_timeouts_and_daemons_are_retried() {
    let (mut kernel, shared) = opened();
    let roles = |shared: &Shared| -> Vec<SyncRole> {
        let running = shared.0.lock().unwrap().daemons().unwrap();
        running.iter().map(|daemon| daemon.role).collect()
    };
    let wanted = Timeouts { tcp: 77, ..Timeouts::default() };
    shared.0.lock().unwrap().refuse_next(enobufs());
    assert_eq!(kernel.set_timeouts(wanted).refused.len(), 1);
    // The interface does not exist yet.
    shared.0.lock().unwrap().with_interfaces([]);
    let daemon = |role| SyncDaemon::new(role, "eth1", 7);
    let both = [daemon(SyncRole::Master), daemon(SyncRole::Backup)];
    assert_eq!(kernel.set_daemons(Some(both.to_vec())).refused.len(), 2);
    assert_eq!(shared.0.lock().unwrap().timeouts().unwrap().tcp, 77);
    assert!(kernel.has_refused());
    assert_eq!(kernel.retry_refused(&Table::new()).refused, [""; 0], "reported only once");
    assert_eq!(kernel.refusals().len(), 2);
    shared.0.lock().unwrap().with_interfaces(["eth1"]);
    kernel.retry_refused(&Table::new());
    assert!(!kernel.has_refused());
    assert_eq!(roles(&shared), [SyncRole::Master, SyncRole::Backup]);
    // The daemons are restarted once after their interface was recreated.
    shared.0.lock().unwrap().with_interfaces(["eth1"]);
    let before = shared.0.lock().unwrap().counts().requests;
    for _ in 0..2 {
        kernel.check_drift(&Table::new());
        assert_eq!(shared.0.lock().unwrap().counts().requests, before + 4);
    }
    assert_eq!(roles(&shared), [SyncRole::Master, SyncRole::Backup]);
    // A drift check restarts a daemon that another program stopped, but only while we manage the daemons.
    let stop = Request::StopDaemon(SyncRole::Master);
    assert_eq!(shared.0.lock().unwrap().apply(std::slice::from_ref(&stop)), [Ok(())]);
    kernel.check_drift(&Table::new());
    assert_eq!(roles(&shared).len(), 2);
    kernel.set_daemons(None);
    assert_eq!(shared.0.lock().unwrap().apply(&[stop]), [Ok(())]);
    kernel.check_drift(&Table::new());
    assert_eq!(roles(&shared), [SyncRole::Backup]);
}

#[test]
fn refused_destination_is_reported_with_the_reason() {
    let request = Request::NewDestination(
        "TCP 198.51.100.1:80".parse().unwrap(),
        "203.0.113.2:80".parse().unwrap(),
        Destination { lower: 5, ..Destination::new(Forwarding::Nat, 1) },
    );
    let text = explain(&request, &KernelError::Refused { errno: Errno::ERANGE, message: None });
    assert!(text.contains("the lower threshold 5 is above"), "{text}");
}
