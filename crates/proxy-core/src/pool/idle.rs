//! Idle server connections, kept for later requests. Each thread has its own list; if that has none, the thread takes
//! one from another (`tune.idle-pool.shared`, `pool-low-conn`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::thread::here;

use super::connection::Held;
use super::spec::{ConnectSpec, Protocol};

/// The number of lists per server. If there are more threads, some share a list.
const LISTS: usize = 64;
/// A peak in demand counts for at least this long.
const PERIOD: Millis = 5000;

/// For each list, the servers that may have idle connections in it, so that no thread has to scan all servers.
static OCCUPIED: [Mutex<Vec<Weak<Idle>>>; LISTS] = [const { Mutex::new(Vec::new()) }; LISTS];

/// Closes this thread's idle connections that have expired or that their servers closed. Call it once a second.
pub fn purge() {
    let mut servers = std::mem::take(&mut *lock(&OCCUPIED[own()]));
    servers.retain(|idle| idle.upgrade().is_some_and(|idle| idle.purge()));
    lock(&OCCUPIED[own()]).append(&mut servers);
}

/// The idle connections of one server.
#[derive(Debug, Default)]
pub struct Idle {
    count: AtomicU32,
    /// The server was removed: no more connections are kept.
    closed: AtomicBool,
    /// How many times the pool was cleared.
    emptied: AtomicU32,
    /// The number of idle HTTP/2 connections beyond the first of each thread.
    further: AtomicU32,
    /// See [`Self::negotiated_http2`].
    http2: AtomicBool,
    need: Need,
    /// Allocated for the first idle connection: most servers of a large configuration never have one.
    lists: OnceLock<Box<[List]>>,
}

/// How many concurrent connections a server needs. No more are kept: clients that send one request each would leave a
/// connection behind per request, and tie up all processes of a server that has one per connection.
#[derive(Debug, Default)]
struct Need {
    /// The peak of concurrent requests in this period.
    now: AtomicU32,
    /// The peak of earlier periods, halved after each period that needed less.
    before: AtomicU32,
    /// When this period started.
    since: AtomicU64,
}

impl Need {
    fn raise(&self, requests: u32) {
        if requests > self.now.load(Ordering::Relaxed) {
            self.now.fetch_max(requests, Ordering::Relaxed);
        }
    }

    fn read(&self, now: Millis) -> u32 {
        let since = self.since.load(Ordering::Relaxed);
        let relaxed = Ordering::Relaxed;
        if now >= since + PERIOD
            && self.since.compare_exchange(since, now, relaxed, relaxed).is_ok()
        {
            let last = self.now.swap(0, relaxed);
            self.before.store(last.max(self.before.load(relaxed) / 2), relaxed);
        }
        self.now.load(relaxed).max(self.before.load(relaxed))
    }
}

/// Stands for an idle HTTP/2 connection until its thread drops this. It is counted unless it is private to one client.
#[derive(Debug)]
pub(crate) struct SharedWaiting(Option<Arc<Idle>>);

impl SharedWaiting {
    /// For a connection that only its client may use.
    pub(crate) const PRIVATE: Self = Self(None);
}

impl Drop for SharedWaiting {
    fn drop(&mut self) {
        if let Some(idle) = &self.0
            && idle.own_list().shared.fetch_sub(1, Ordering::Relaxed) > 1
        {
            idle.further.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// One thread's idle connections. It has its own cache line, or threads would contend for it.
#[derive(Debug, Default)]
#[repr(align(64))]
struct List {
    links: Mutex<VecDeque<Held>>,
    /// The number of idle HTTP/2 connections.
    shared: AtomicU32,
    /// The list is in [`OCCUPIED`]. This changes only while `connections` is locked.
    is_listed: AtomicBool,
}

/// The index of this thread's list.
fn own() -> usize {
    here() as usize % LISTS
}

impl Idle {
    /// Whether the server chose HTTP/2 in its last TLS handshake.
    pub(crate) fn agrees_on_http2(&self) -> bool {
        self.http2.load(Ordering::Relaxed)
    }

    /// Records the protocol that a handshake negotiated.
    pub(crate) fn note_agreement(&self, http2: bool) {
        self.http2.store(http2, Ordering::Relaxed);
    }

    /// Whether the server was removed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// A number that changes when the pool is cleared. Connections made before that must be closed.
    pub(crate) fn emptied(&self) -> u32 {
        self.emptied.load(Ordering::Relaxed)
    }

    /// The number of idle connections.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Records the current number of requests at the server.
    pub(crate) fn needed(&self, requests: u32) {
        self.need.raise(requests);
    }

    /// The number of connections to keep: the recent peak demand plus `low` (`pool-low-conn`).
    fn most(&self, low: u32) -> u32 {
        self.need.read(clock::now()).saturating_add(low)
    }

    fn own_list(&self) -> &List {
        &self.lists.get_or_init(|| (0..LISTS).map(|_| List::default()).collect())[own()]
    }

    /// Registers an idle HTTP/2 connection. `None`: it is not needed. Each thread always keeps one, since it cannot
    /// take those of others. `high` (`pool-max-conn`) limits the additional ones.
    pub(crate) fn keep_shared(self: &Arc<Self>, low: u32, high: u32) -> Option<SharedWaiting> {
        let is_first = self.own_list().shared.fetch_add(1, Ordering::Relaxed) == 0;
        let waiting = SharedWaiting(Some(Arc::clone(self)));
        (is_first
            || self.further.fetch_add(1, Ordering::Relaxed)
                < self.most(low).min(high).saturating_sub(1))
        .then_some(waiting)
    }

    /// Takes the most recently used connection that matches `spec` and has carried at least `min_uses` requests. Those
    /// of other threads are taken only while more than `low` are idle; `None`: never.
    pub(crate) fn take(&self, spec: &ConnectSpec, least: u32, low: Option<u32>) -> Option<Held> {
        if self.count() == 0 {
            return None;
        }
        let lists = self.lists.get()?;
        let own = own();
        if let Some(link) = self.find(&mut lock(&lists[own].links), spec, least) {
            return Some(link);
        }
        let low = low?;
        let others = lists[own + 1..].iter().chain(&lists[..own]);
        others.into_iter().take_while(|_| self.count() > low).find_map(|list| {
            // A thread that is using its list needs those connections itself.
            let mut link = self.find(&mut *list.links.try_lock().ok()?, spec, least)?;
            link.side.stream.come_here().ok()?;
            // The owning thread may not have noticed unsolicited data yet.
            link.side.stream.is_silent().then_some(link)
        })
    }

    /// Closes an idle FastCGI connection because a request gets a new one. Each connection occupies one of the
    /// application's few processes, and the request might otherwise wait for that process.
    pub(crate) fn make_way(&self, spec: &ConnectSpec) {
        if let Protocol::FastCgi(_) = spec.protocol {
            drop(self.take(spec, 0, Some(0)));
        }
    }

    /// Closes connections of any thread until at most `limit` are idle.
    pub(crate) fn trim(&self, most: u32) {
        let lists = self.lists.get().into_iter().flatten();
        for list in lists.take_while(|_| self.count() > most) {
            let mut links = lock(&list.links);
            while self.count() > most && links.pop_front().is_some() {
                self.count.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    /// Closes one connection that matches `spec`, preferably of this thread.
    pub(crate) fn close_one(&self, spec: &ConnectSpec) {
        let Some(lists) = self.lists.get() else { return };
        let (before, from_own) = lists.split_at(own());
        let link = from_own.iter().chain(before).find_map(|list| {
            let mut links = lock(&list.links);
            let at = links.iter().position(|link| link.spec == *spec)?;
            self.count.fetch_sub(1, Ordering::Relaxed);
            links.remove(at)
        });
        drop(link);
    }

    fn find(&self, list: &mut VecDeque<Held>, spec: &ConnectSpec, least: u32) -> Option<Held> {
        for at in (0..list.len()).rev() {
            if list[at].uses < least || list[at].spec != *spec {
                continue;
            }
            let mut link = list.swap_remove_back(at)?;
            self.count.fetch_sub(1, Ordering::Relaxed);
            if link.is_alive() {
                return Some(link);
            }
        }
        None
    }

    /// Keeps a connection for later requests if it may be needed; each thread always keeps one. `requests` is the
    /// number of requests at the server, including the one that ends.
    pub(crate) fn keep(self: &Arc<Self>, link: Held, requests: u32, low: u32) {
        let List { links, is_listed, .. } = self.own_list();
        let mut list = lock(links);
        // Checked under the lock, so that `close` finds everything that was added before it.
        if self.closed.load(Ordering::Relaxed) {
            return;
        }
        while !list.is_empty() && self.count() + requests > self.most(low) {
            // The oldest connection is evicted if the server has closed it unnoticed, if it was made for another client
            // (PROXY header) or SPOE engine, which may be gone, or if it predates a reload, which may have made it
            // useless.
            let ConnectSpec { header, hello, generation, .. } = &link.spec;
            let is_as_good = |it: &ConnectSpec| {
                it.header == *header && it.hello == *hello && it.generation >= *generation
            };
            if list.front_mut().is_some_and(|it| is_as_good(&it.spec) && it.is_alive()) {
                return;
            }
            list.pop_front();
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        list.push_back(link);
        if !is_listed.load(Ordering::Relaxed) {
            is_listed.store(true, Ordering::Relaxed);
            lock(&OCCUPIED[own()]).push(Arc::downgrade(self));
        }
    }

    /// [`purge`] for this server. Returns whether idle connections remain.
    fn purge(&self) -> bool {
        let List { links, is_listed, .. } = self.own_list();
        let mut list = lock(links);
        let before = list.len();
        list.retain_mut(|link| link.kept_until > clock::now() && link.is_alive());
        self.count.fetch_sub((before - list.len()) as u32, Ordering::Relaxed);
        is_listed.store(!list.is_empty(), Ordering::Relaxed);
        !list.is_empty()
    }

    /// Closes all idle connections, and those in use once they become idle, because the server was removed.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.empty();
    }

    /// Closes all idle connections, because the server must get no more requests over them.
    pub fn empty(&self) {
        self.emptied.fetch_add(1, Ordering::Relaxed);
        self.close_waiting();
    }

    pub(crate) fn close_waiting(&self) {
        for list in self.lists.get().into_iter().flatten() {
            let links = std::mem::take(&mut *lock(&list.links));
            self.count.fetch_sub(links.len() as u32, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use proxy_transport::side::Side;
    use proxy_transport::transport::Stream;

    use super::*;
    use crate::pool::connection::Link;

    #[test]
    fn connections_of_former_clients_get_fewer_when_fewer_are_needed() {
        let idle = Arc::new(Idle::default());
        let keep = |client, low| {
            let mut link = Link::inside(Side::new(Stream::nowhere()));
            link.spec.header = vec![client];
            link.kept_until = clock::NEVER;
            idle.keep(link, 1, low);
        };
        (0..10).for_each(|client| keep(client, 10));
        assert_eq!(idle.count(), 10);
        keep(10, 2);
        assert_eq!(idle.count(), 2);
    }

    #[test]
    fn no_more_is_needed_than_was_needed_lately() {
        let need = Need::default();
        (1..=100).for_each(|requests| need.raise(requests));
        assert_eq!(need.read(0), 100);
        for (period, needed) in [(1, 100), (2, 50), (3, 25)] {
            assert_eq!(need.read(period * PERIOD), needed);
        }
        need.raise(40);
        assert_eq!(need.read(3 * PERIOD), 40);
        assert_eq!((need.read(4 * PERIOD), need.read(5 * PERIOD)), (40, 20));
    }
}
