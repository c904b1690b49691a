//! Connections to a server that wait for later requests. Each thread has its own; when it has none it
//! takes one of another thread's (`tune.idle-pool.shared`, `pool-low-conn`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::thread::here;

use super::connection::Held;
use super::spec::{ConnectSpec, Protocol};

/// So many lists a server has; where there are more threads, some share one.
const LISTS: usize = 64;
/// What was needed at once counts for at least so long.
const PERIOD: Millis = 5000;

/// For each list, the servers at which something may wait in it: no thread has to look at all servers.
static OCCUPIED: [Mutex<Vec<Weak<Idle>>>; LISTS] = [const { Mutex::new(Vec::new()) }; LISTS];

/// Closes this thread's connections whose time is over, and those that their servers closed. To be called once a second.
pub fn purge() {
    let mut servers = std::mem::take(&mut *lock(&OCCUPIED[own()]));
    servers.retain(|idle| idle.upgrade().is_some_and(|idle| idle.purge()));
    lock(&OCCUPIED[own()]).append(&mut servers);
}

/// What waits at one server.
#[derive(Debug, Default)]
pub struct Idle {
    count: AtomicU32,
    /// The server has gone: nothing waits for it any more.
    closed: AtomicBool,
    /// How many times all of them ended at once.
    emptied: AtomicU32,
    /// How many connections of HTTP/2 wait besides the first of each thread.
    further: AtomicU32,
    /// See [`Self::agrees_on_http2`].
    http2: AtomicBool,
    need: Need,
    /// Made with the first connection that waits: most servers of a large file never have one.
    lists: OnceLock<Box<[List]>>,
}

/// How many connections a server needs at once. More are not kept: clients that ask once each would leave one
/// behind for each request, and with them all processes of a server that has one for each connection.
#[derive(Debug, Default)]
struct Need {
    /// The most requests at once in this period.
    now: AtomicU32,
    /// In those before it; half as much after each that needed less.
    before: AtomicU32,
    /// When this period began.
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

/// A connection of HTTP/2 that waits, until its thread drops this. It is counted unless it waits for one client.
#[derive(Debug)]
pub(crate) struct SharedWaiting(Option<Arc<Idle>>);

impl SharedWaiting {
    /// One that nobody but its client may use.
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

/// Alone in its cache line, or threads would wait for each other.
#[derive(Debug, Default)]
#[repr(align(64))]
struct List {
    links: Mutex<VecDeque<Held>>,
    /// How many connections of HTTP/2 wait too.
    shared: AtomicU32,
    /// It is in [`OCCUPIED`]. This changes only while `links` is locked.
    is_listed: AtomicBool,
}

/// The list of this thread.
fn own() -> usize {
    here() as usize % LISTS
}

impl Idle {
    /// The server chose HTTP/2 in its last handshake of TLS.
    pub(crate) fn agrees_on_http2(&self) -> bool {
        self.http2.load(Ordering::Relaxed)
    }

    /// A handshake is over.
    pub(crate) fn note_agreement(&self, http2: bool) {
        self.http2.store(http2, Ordering::Relaxed);
    }

    /// The server has gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Changes when all that wait are closed: what was connected before is to end.
    pub(crate) fn emptied(&self) -> u32 {
        self.emptied.load(Ordering::Relaxed)
    }

    /// How many wait.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// So many requests are at the server now.
    pub(crate) fn needed(&self, requests: u32) {
        self.need.raise(requests);
    }

    /// As many connections as the server needed at once lately, and `low` (`pool-low-conn`).
    fn most(&self, low: u32) -> u32 {
        self.need.read(clock::now()).saturating_add(low)
    }

    fn own_list(&self) -> &List {
        &self.lists.get_or_init(|| (0..LISTS).map(|_| List::default()).collect())[own()]
    }

    /// A connection of HTTP/2 is free. `None`: nobody needs it any more. Each thread keeps one in any case, since it
    /// cannot take those of others. `high` (`pool-max-conn`) limits the further ones.
    pub(crate) fn keep_shared(self: &Arc<Self>, low: u32, high: u32) -> Option<SharedWaiting> {
        let is_first = self.own_list().shared.fetch_add(1, Ordering::Relaxed) == 0;
        let waiting = SharedWaiting(Some(Arc::clone(self)));
        (is_first
            || self.further.fetch_add(1, Ordering::Relaxed)
                < self.most(low).min(high).saturating_sub(1))
        .then_some(waiting)
    }

    /// A connection that was made in this way and carried at least so many requests: the one that was
    /// used last. Other threads' connections only while more than `low` wait; `None`: never.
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
            // Who is busy with its list needs it itself.
            let mut link = self.find(&mut *list.links.try_lock().ok()?, spec, least)?;
            link.side.stream.come_here().ok()?;
            // What came unasked its own thread may not have noticed yet.
            link.side.stream.is_silent().then_some(link)
        })
    }

    /// A request gets a new connection although others may wait. Each of an application of FastCGI occupies one of its
    /// few processes: one ends, or the request might wait for that process.
    pub(crate) fn make_way(&self, spec: &ConnectSpec) {
        if let Protocol::FastCgi(_) = spec.protocol {
            drop(self.take(spec, 0, Some(0)));
        }
    }

    /// Closes connections of any thread until no more than `most` wait.
    pub(crate) fn trim(&self, most: u32) {
        let lists = self.lists.get().into_iter().flatten();
        for list in lists.take_while(|_| self.count() > most) {
            let mut links = lock(&list.links);
            while self.count() > most && links.pop_front().is_some() {
                self.count.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    /// Closes one connection that was made in this way, of this thread if it has one.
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

    /// Keeps a connection for later requests, if it may be needed: each thread keeps one in any case.
    /// `requests` are at the server, the one that ends among them.
    pub(crate) fn keep(self: &Arc<Self>, link: Held, requests: u32, low: u32) {
        let List { links, is_listed, .. } = self.own_list();
        let mut list = lock(links);
        // Looked at with the lock, so that `close` finds what was put there before.
        if self.closed.load(Ordering::Relaxed) {
            return;
        }
        while !list.is_empty() && self.count() + requests > self.most(low) {
            // It gives way if the server has closed it, which nobody has noticed yet. Or if it was made for another
            // client (PROXY header) or engine of SPOE, which may have gone, or before a reload that may have made it useless.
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

    /// [`purge`] for this server. `true`: some still wait.
    fn purge(&self) -> bool {
        let List { links, is_listed, .. } = self.own_list();
        let mut list = lock(links);
        let before = list.len();
        list.retain_mut(|link| link.kept_until > clock::now() && link.is_alive());
        self.count.fetch_sub((before - list.len()) as u32, Ordering::Relaxed);
        is_listed.store(!list.is_empty(), Ordering::Relaxed);
        !list.is_empty()
    }

    /// Closes all, also those that are still in use once they would wait: the server is not there any
    /// more.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.empty();
    }

    /// Closes all that wait now: the server is to get no requests over them any more.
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
