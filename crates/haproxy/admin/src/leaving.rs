//! The clients of addresses that leave this machine. HTTP clients are asked to reconnect, which takes them to the node
//! that has the address next; all others continue until they end or are closed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use control::proxy::{AddressAction, Flow, LEAVING_LEASE};
use proxy_core::logger::level;
use proxy_core::state::sessions::SessionHandle;
use proxy_core::state::{Generation, Process};
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_io::timer::Cancellation as _;
use sample::termination::Cause;
use sys::clock::Clock;
use tokio::sync::Notify;

/// How long an address leaves before its idle HTTP connections are closed. By then active clients have learnt from a
/// response that their connection ends, which cannot race with a request. It is not a round number, or the close would
/// race with clients that poll.
const IDLE_CLOSE_DELAY: Duration = Duration::from_millis(7300);

/// The addresses that are leaving: an extension of the process.
#[derive(Debug, Default)]
struct Leases {
    all: Mutex<HashMap<IpAddr, Lease>>,
    /// Wakes [`run_timer`].
    granted: Notify,
}

#[derive(Debug)]
struct Lease {
    since: Instant,
    until: Instant,
    /// The last request for it found clients, here or in a former worker.
    had_clients: bool,
}

/// Applies an action to the clients of these addresses. Returns their number, and those that are not TCP.
/// `in_former_workers`: how many more there are in the workers that this one has replaced.
pub(crate) fn apply(
    generation: &Generation,
    addresses: &[IpAddr],
    action: AddressAction,
    in_former_workers: u32,
    now: Instant,
) -> (u32, Vec<Flow>) {
    let (process, addresses) = (&generation.process, HashSet::from_iter(addresses.iter().copied()));
    let clients = process.clients.on_addresses(|ip| addresses.contains(&ip));
    let count = clients.len() as u32 + in_former_workers;
    match action {
        AddressAction::Count => {}
        AddressAction::Leave => {
            let overdue = renew(process, &addresses, count > 0, now);
            for client in &clients {
                client.set_leaving(true);
                let is_overdue =
                    client.local_address().is_some_and(|it| overdue.contains(&it.ip()));
                if is_overdue && !client.is_closing() {
                    client.close_when_idle();
                }
            }
        }
        AddressAction::Stay => end_leases(process, |ip, _| addresses.contains(&ip)),
        AddressAction::Close { opened_before } => {
            let age = Duration::from_nanos(Clock::Monotonic.now().saturating_sub(opened_before));
            let older = clients.iter().filter(|it| clock::instant(it.since()).elapsed() >= age);
            let older: Vec<_> = older.cloned().collect();
            close(generation, &older, "leaving this machine");
            end_leases(process, |ip, _| addresses.contains(&ip));
        }
    }
    let flows = clients.iter().filter(|it| it.endpoint.as_ref().is_some_and(|it| it.is_datagram()));
    let flows =
        flows.filter_map(|it| Some(Flow { local: it.local_address()?, client: it.client()? }));
    (count, flows.collect())
}

/// Marks a new connection if its address is leaving.
#[inline]
pub(crate) fn mark_new_client(process: &Process, client: &SessionHandle) {
    if has_addresses(process)
        && let Some(local) = client.local_address()
    {
        // Locked meanwhile, so that a lease that ends finds the mark.
        let leases = lock(&process.extension::<Leases>().all);
        client.set_leaving(leases.contains_key(&local.ip()));
    }
}

/// Whether any address is leaving.
#[inline]
pub(crate) fn has_addresses(process: &Process) -> bool {
    process.draining.has_leaving_addresses.load(Relaxed)
}

/// Whether this address is leaving.
pub(crate) fn has_address(process: &Process, address: IpAddr) -> bool {
    lock(&process.extension::<Leases>().all).contains_key(&address)
}

/// Whether a leaving address has clients, here or in a former worker.
pub(crate) fn has_clients(process: &Process) -> bool {
    lock(&process.extension::<Leases>().all).values().any(|it| it.had_clients)
        || !leaving_clients(process).is_empty()
}

/// Closes the connections of all leaving addresses, because the process cannot wait for them any longer.
pub(crate) fn close_all(generation: &Generation) {
    close(generation, &leaving_clients(&generation.process), "leaving a proxy that must stop");
}

/// Closes the connections of addresses that this machine no longer has.
pub(crate) fn close_lost(generation: &Generation, addresses: &HashSet<IpAddr>) {
    let clients = generation.process.clients.on_addresses(|ip| addresses.contains(&ip));
    close(generation, &clients, "no longer on this machine");
}

/// Ends the leases that are not renewed, for example because the daemon has died.
pub(crate) async fn run_timer(process: Arc<Process>) {
    loop {
        process.extension::<Leases>().granted.notified().await;
        while has_addresses(&process) {
            tokio::time::sleep(LEAVING_LEASE / 10).await;
            let now = Instant::now();
            end_leases(&process, |_, lease| lease.until <= now);
        }
    }
}

fn leaving_clients(process: &Process) -> Vec<Arc<SessionHandle>> {
    let addresses: HashSet<_> = lock(&process.extension::<Leases>().all).keys().copied().collect();
    match addresses.is_empty() {
        true => Vec::new(),
        false => process.clients.on_addresses(|ip| addresses.contains(&ip)),
    }
}

/// Starts or extends leases. Returns the addresses that have been leaving for [`IDLE_CLOSE_DELAY`].
fn renew(
    process: &Process,
    addresses: &HashSet<IpAddr>,
    had_clients: bool,
    now: Instant,
) -> HashSet<IpAddr> {
    let leases = process.extension::<Leases>();
    let (mut all, mut overdue) = (lock(&leases.all), HashSet::new());
    for &ip in addresses {
        let since = all.get(&ip).map_or(now, |it| it.since);
        all.insert(ip, Lease { since, until: now + LEAVING_LEASE, had_clients });
        overdue.extend((now >= since + IDLE_CLOSE_DELAY).then_some(ip));
    }
    process.draining.has_leaving_addresses.store(!all.is_empty(), Relaxed);
    leases.granted.notify_one();
    overdue
}

fn end_leases(process: &Process, has_ended: impl Fn(IpAddr, &Lease) -> bool) {
    let mut all = lock(&process.extension::<Leases>().all);
    let ended: HashMap<_, _> = all.extract_if(|ip, lease| has_ended(*ip, lease)).collect();
    process.draining.has_leaving_addresses.store(!all.is_empty(), Relaxed);
    drop(all);
    if !ended.is_empty() {
        let clients = process.clients.on_addresses(|ip| ended.contains_key(&ip));
        clients.iter().for_each(|client| client.set_leaving(false));
    }
}

/// Closes these connections and their server connections, as `shutdown session` does. `reason` describes their addresses.
fn close(generation: &Generation, clients: &[Arc<SessionHandle>], reason: &str) {
    let open: Vec<_> = clients.iter().filter(|it| it.cause() != Some(Cause::Killed)).collect();
    // The youngest first, so that a queued session does not get the slot of a cancelled one.
    for client in open.iter().rev() {
        // A request that ends at this moment clears its cancellation.
        client.close_when_idle();
        client.cancel(Cause::Killed);
    }
    let addresses: BTreeSet<_> =
        open.iter().filter_map(|it| Some(it.local_address()?.ip())).collect();
    let Some(first) = addresses.first() else { return };
    let subject = match addresses.len() {
        1 => format!("{first} is"),
        count => format!("{first} and {} more address(es) are", count - 1),
    };
    let text = format!("{subject} {reason}: closing {} connection(s).", open.len());
    log::warn!("{text}");
    generation.logger().process_event(&generation.config.global, level::WARNING, &text);
}
