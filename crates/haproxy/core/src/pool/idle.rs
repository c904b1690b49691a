//! Idle server connections, kept for later requests. Each thread has its own list; if that has none, the thread takes
//! one from another (`tune.idle-pool.shared`, `pool-low-conn`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::thread::current_number;

use super::connection::ServerConnection;
use super::spec::{ConnectSpec, Protocol};

/// The number of lists per server. If there are more threads, some share a list.
const LISTS: usize = 64;
/// A peak in demand counts for at least this long.
const PERIOD: Millis = 5000;

/// For each list, the servers that may have idle connections in it, so that no thread has to scan all servers.
static OCCUPIED: [Mutex<Vec<Weak<IdlePool>>>; LISTS] = [const { Mutex::new(Vec::new()) }; LISTS];

/// Closes this thread's idle connections that have expired or that their servers closed. Call it once a second.
pub fn purge() {
    let mut servers = std::mem::take(&mut *lock(&OCCUPIED[own_index()]));
    servers.retain(|idle| idle.upgrade().is_some_and(|idle| idle.purge()));
    lock(&OCCUPIED[own_index()]).append(&mut servers);
}

/// The idle connections of one server.
#[derive(Debug, Default)]
pub struct IdlePool {
    count: AtomicU32,
    /// The server was removed: no more connections are kept.
    closed: AtomicBool,
    /// How many times the pool was cleared.
    epoch: AtomicU32,
    /// The number of idle HTTP/2 connections beyond the first of each thread.
    extra_multiplexed: AtomicU32,
    /// See [`Self::negotiated_http2`].
    http2: AtomicBool,
    demand: Demand,
    /// Allocated for the first idle connection: most servers of a large configuration never have one.
    lists: OnceLock<Box<[List]>>,
}

/// How many concurrent connections a server needs. No more are kept: clients that send one request each would leave a
/// connection behind per request, and tie up all processes of a server that has one per connection.
#[derive(Debug, Default)]
struct Demand {
    /// The peak of concurrent requests in this period.
    current: AtomicU32,
    /// The peak of earlier periods, halved after each period that needed less.
    previous: AtomicU32,
    /// When this period started.
    since: AtomicU64,
}

impl Demand {
    fn raise(&self, requests: u32) {
        if requests > self.current.load(Ordering::Relaxed) {
            self.current.fetch_max(requests, Ordering::Relaxed);
        }
    }

    fn read(&self, now: Millis) -> u32 {
        let since = self.since.load(Ordering::Relaxed);
        let relaxed = Ordering::Relaxed;
        if now >= since + PERIOD
            && self.since.compare_exchange(since, now, relaxed, relaxed).is_ok()
        {
            let last = self.current.swap(0, relaxed);
            self.previous.store(last.max(self.previous.load(relaxed) / 2), relaxed);
        }
        self.current.load(relaxed).max(self.previous.load(relaxed))
    }
}

/// Represents an idle HTTP/2 connection until its thread drops this. It is counted unless it is private to one client.
#[derive(Debug)]
pub(crate) struct IdleMultiplexed(Option<Arc<IdlePool>>);

impl IdleMultiplexed {
    /// For a connection that only its client may use.
    pub(crate) const PRIVATE: Self = Self(None);
}

impl Drop for IdleMultiplexed {
    fn drop(&mut self) {
        if let Some(idle) = &self.0
            && idle.own_list().multiplexed.fetch_sub(1, Ordering::Relaxed) > 1
        {
            idle.extra_multiplexed.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// One thread's idle connections. It has its own cache line, or threads would contend for it.
#[derive(Debug, Default)]
#[repr(align(64))]
struct List {
    connections: Mutex<VecDeque<Box<ServerConnection>>>,
    /// The number of idle HTTP/2 connections.
    multiplexed: AtomicU32,
    /// The list is in [`OCCUPIED`]. This changes only while `connections` is locked.
    is_listed: AtomicBool,
}

/// The index of this thread's list.
fn own_index() -> usize {
    current_number() as usize % LISTS
}

impl IdlePool {
    /// Whether the server chose HTTP/2 in its last TLS handshake.
    pub(crate) fn negotiated_http2(&self) -> bool {
        self.http2.load(Ordering::Relaxed)
    }

    /// Records the protocol that a handshake negotiated.
    pub(crate) fn set_negotiated_http2(&self, http2: bool) {
        self.http2.store(http2, Ordering::Relaxed);
    }

    /// Whether the server was removed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// A number that changes when the pool is cleared. Connections made before that must be closed.
    pub(crate) fn epoch(&self) -> u32 {
        self.epoch.load(Ordering::Relaxed)
    }

    /// The number of idle connections.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Records the current number of requests at the server.
    pub(crate) fn record_demand(&self, requests: u32) {
        self.demand.raise(requests);
    }

    /// The number of connections to keep: the recent peak demand plus `low` (`pool-low-conn`).
    fn limit(&self, low: u32) -> u32 {
        self.demand.read(clock::now()).saturating_add(low)
    }

    fn own_list(&self) -> &List {
        &self.lists.get_or_init(|| (0..LISTS).map(|_| List::default()).collect())[own_index()]
    }

    /// Registers an idle HTTP/2 connection. `None`: it is not needed. Each thread always keeps one, since it cannot
    /// take those of others. `high` (`pool-max-conn`) limits the additional ones.
    pub(crate) fn keep_multiplexed(
        self: &Arc<Self>,
        low: u32,
        high: u32,
    ) -> Option<IdleMultiplexed> {
        let is_first = self.own_list().multiplexed.fetch_add(1, Ordering::Relaxed) == 0;
        let waiting = IdleMultiplexed(Some(Arc::clone(self)));
        (is_first
            || self.extra_multiplexed.fetch_add(1, Ordering::Relaxed)
                < self.limit(low).min(high).saturating_sub(1))
        .then_some(waiting)
    }

    /// Takes the most recently used connection that matches `spec` and has carried at least `min_uses` requests. Those
    /// of other threads are taken only while more than `low` are idle; `None`: never.
    pub(crate) fn take(
        &self,
        spec: &ConnectSpec,
        min_uses: u32,
        low: Option<u32>,
    ) -> Option<Box<ServerConnection>> {
        if self.count() == 0 {
            return None;
        }
        let lists = self.lists.get()?;
        let own = own_index();
        if let Some(connection) = self.find(&mut lock(&lists[own].connections), spec, min_uses) {
            return Some(connection);
        }
        let low = low?;
        let others = lists[own + 1..].iter().chain(&lists[..own]);
        others.into_iter().take_while(|_| self.count() > low).find_map(|list| {
            // A thread that is using its list needs those connections itself.
            let mut connection =
                self.find(&mut *list.connections.try_lock().ok()?, spec, min_uses)?;
            connection.side.transport.move_to_this_thread().ok()?;
            // The owning thread may not have noticed unsolicited data yet.
            connection.side.transport.is_idle().then_some(connection)
        })
    }

    /// Closes an idle FastCGI connection because a request gets a new one. Each connection occupies one of the
    /// application's few processes, and the request might otherwise wait for that process.
    pub(crate) fn evict_fastcgi(&self, spec: &ConnectSpec) {
        if let Protocol::FastCgi(_) = spec.protocol {
            drop(self.take(spec, 0, Some(0)));
        }
    }

    /// Closes connections of any thread until at most `limit` are idle.
    pub(crate) fn trim(&self, limit: u32) {
        let lists = self.lists.get().into_iter().flatten();
        for list in lists.take_while(|_| self.count() > limit) {
            let mut connections = lock(&list.connections);
            while self.count() > limit && connections.pop_front().is_some() {
                self.count.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    /// Closes one connection that matches `spec`, preferably of this thread.
    pub(crate) fn close_one(&self, spec: &ConnectSpec) {
        let Some(lists) = self.lists.get() else { return };
        let (before, from_own) = lists.split_at(own_index());
        let connection = from_own.iter().chain(before).find_map(|list| {
            let mut connections = lock(&list.connections);
            let at = connections.iter().position(|connection| connection.spec == *spec)?;
            self.count.fetch_sub(1, Ordering::Relaxed);
            connections.remove(at)
        });
        drop(connection);
    }

    fn find(
        &self,
        list: &mut VecDeque<Box<ServerConnection>>,
        spec: &ConnectSpec,
        min_uses: u32,
    ) -> Option<Box<ServerConnection>> {
        for at in (0..list.len()).rev() {
            if list[at].uses < min_uses || list[at].spec != *spec {
                continue;
            }
            let mut connection = list.swap_remove_back(at)?;
            self.count.fetch_sub(1, Ordering::Relaxed);
            if connection.is_alive() {
                return Some(connection);
            }
        }
        None
    }

    /// Keeps a connection for later requests if it may be needed; each thread always keeps one. `requests` is the
    /// number of requests at the server, including the one that ends.
    pub(crate) fn keep(
        self: &Arc<Self>,
        connection: Box<ServerConnection>,
        requests: u32,
        low: u32,
    ) {
        let List { connections, is_listed, .. } = self.own_list();
        let mut list = lock(connections);
        // Checked under the lock, so that `close` finds everything that was added before it.
        if self.closed.load(Ordering::Relaxed) {
            return;
        }
        while !list.is_empty() && self.count() + requests > self.limit(low) {
            // The oldest connection is evicted if the server has closed it unnoticed, if it was made for another client
            // (PROXY header) or SPOE engine, which may be gone, or if it predates a reload, which may have made it
            // useless.
            let ConnectSpec { header, hello, generation_id, .. } = &connection.spec;
            let is_as_good = |it: &ConnectSpec| {
                it.header == *header && it.hello == *hello && it.generation_id >= *generation_id
            };
            if list.front_mut().is_some_and(|it| is_as_good(&it.spec) && it.is_alive()) {
                return;
            }
            list.pop_front();
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        list.push_back(connection);
        if !is_listed.load(Ordering::Relaxed) {
            is_listed.store(true, Ordering::Relaxed);
            lock(&OCCUPIED[own_index()]).push(Arc::downgrade(self));
        }
    }

    /// [`purge`] for this server. Returns whether idle connections remain.
    fn purge(&self) -> bool {
        let List { connections, is_listed, .. } = self.own_list();
        let mut list = lock(connections);
        let before = list.len();
        list.retain_mut(|connection| connection.kept_until > clock::now() && connection.is_alive());
        self.count.fetch_sub((before - list.len()) as u32, Ordering::Relaxed);
        is_listed.store(!list.is_empty(), Ordering::Relaxed);
        !list.is_empty()
    }

    /// Closes all idle connections, and those in use once they become idle, because the server was removed.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.clear();
    }

    /// Closes all idle connections, because the server must get no more requests over them.
    pub fn clear(&self) {
        self.epoch.fetch_add(1, Ordering::Relaxed);
        self.close_idle();
    }

    pub(crate) fn close_idle(&self) {
        for list in self.lists.get().into_iter().flatten() {
            let connections = std::mem::take(&mut *lock(&list.connections));
            self.count.fetch_sub(connections.len() as u32, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use proxy_transport::side::Side;
    use proxy_transport::transport::Transport;

    use super::*;
    use crate::pool::connection::ServerConnection;

    #[test]
    fn connections_of_earlier_clients_are_evicted_when_demand_falls() {
        let idle = Arc::new(IdlePool::default());
        let keep = |client, low| {
            let mut connection = ServerConnection::internal(Side::new(Transport::disconnected()));
            connection.spec.header = vec![client];
            connection.kept_until = clock::NEVER;
            idle.keep(connection, 1, low);
        };
        (0..10).for_each(|client| keep(client, 10));
        assert_eq!(idle.count(), 10);
        keep(10, 2);
        assert_eq!(idle.count(), 2);
    }

    #[test]
    fn demand_decays_to_the_recent_peak() {
        let demand = Demand::default();
        (1..=100).for_each(|requests| demand.raise(requests));
        assert_eq!(demand.read(0), 100);
        for (period, needed) in [(1, 100), (2, 50), (3, 25)] {
            assert_eq!(demand.read(period * PERIOD), needed);
        }
        demand.raise(40);
        assert_eq!(demand.read(3 * PERIOD), 40);
        assert_eq!((demand.read(4 * PERIOD), demand.read(5 * PERIOD)), (40, 20));
    }
}
