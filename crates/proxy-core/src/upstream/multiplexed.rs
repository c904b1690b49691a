//! Multiplexed (HTTP/2 and FastCGI) connections to servers. Each carries requests of many clients of its thread, and
//! closes when it has been idle for a while.
//!
//! As in HAProxy, a connection serves one client at a time unless the configuration has `http-reuse always`, and as
//! with HTTP/1, a client's first request does not rely on an idle connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use haproxy_cfg::model::proxy::Reuse;
use http::h2::Reason;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_transport::driver::{Carrier, News};
use proxy_transport::linger::Lingering;
use proxy_transport::mux::{Codec, Shared, Stream};
use proxy_transport::side::Side;
use sample::inputs::Connection;

use crate::pool::idle::{Idle, SharedWaiting};
use crate::pool::spec::ConnectSpec;
use crate::state::sessions::Timer;

/// The maximum size of the frames that close a connection, including TLS overhead.
const FAREWELL: u32 = 256;

/// The longest wait for a server that stops reading from a connection that we have closed.
const LAST_PAUSE: Millis = 60_000;

thread_local! {
    /// This thread's connections that accept more requests. They are indexed because each client with a long stream has
    /// one: too many to scan for each request.
    static UPSTREAMS: RefCell<BTreeMap<Key, Rc<Upstream>>> = const { RefCell::new(BTreeMap::new()) };
    /// The number of the next connection.
    static BEGUN: Cell<u64> = const { Cell::new(0) };
}

/// The client that can find a connection, its digest, and its number. Each connection is listed for its last client,
/// and also for `None` while other clients may take it.
type Key = (Option<Client>, u64, u64);

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Upstream {
    shared: Arc<Mutex<Shared>>,
    waits: Waits,
    /// [`ConnectSpec::digest`]
    digest: u64,
    /// The creation order. The oldest connection is used first, so that surplus ones expire.
    number: u64,
}

/// The number of a client's connection.
pub(crate) type Client = u64;

/// The client that asks for a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visitor {
    pub(crate) client: Client,
    /// `http-reuse`; `Never` for a request that may authenticate its connection.
    pub reuse: Reuse,
    /// It is the client's first request.
    pub first: bool,
    /// `max-session-srv-conns`
    pub most_own: usize,
}

/// The settings and state that decide which later requests may reuse a connection.
#[derive(Debug)]
pub struct Waits {
    /// The spec that a request must match.
    pub spec: ConnectSpec,
    /// What expressions see of the connection.
    pub connection: Arc<Connection>,
    /// The server's idle pool. The connection is not kept if the pool is closed, or needs fewer connections.
    pub idle: Arc<Idle>,
    /// `pool-low-conn`
    pub low: u32,
    /// `pool-max-conn`
    pub high: u32,
    /// `max-session-srv-conns`
    pub most_own: usize,
    /// How long the connection may stay idle.
    pub delay: Millis,
    /// The client of the last request.
    pub client: Cell<Client>,
    /// `http-reuse`
    pub reuse: Reuse,
    /// That client has gone, or another of its private connections has evicted this one.
    pub left: Cell<bool>,
    /// How many requests the connection has carried.
    pub uses: Cell<u32>,
    /// The most requests that it may carry, from `max-reuse`.
    pub most: u32,
}

/// How a connection is closed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ending {
    /// How long the server may pause before it reads the remaining data.
    pub patience: Millis,
    /// Close without a reset, although that holds our port for a minute.
    pub in_order: bool,
}

/// Takes over a connection, and returns a stream for its first request. Without `reuse_state`, the connection closes
/// after that request.
pub fn begin(side: Side, codec: Codec, waits: Option<Waits>, ending: Ending) -> Stream {
    let carrier = Carrier::to_server(side, codec);
    let shared = Arc::clone(carrier.shared());
    let stream = Stream::to_server(Arc::clone(&shared));
    let upstream = waits.map(|waits| Upstream::listed(shared, waits));
    tokio::task::spawn_local(carry(carrier, upstream, ending));
    stream
}

/// Releases the private connections of a client whose connection has ended.
pub(crate) fn leave(client: Client) {
    // A thread that is exiting has none left.
    let _ = UPSTREAMS.try_with(|upstreams| {
        let own = (Some(client), 0, 0)..=(Some(client), u64::MAX, u64::MAX);
        for (_, upstream) in upstreams.borrow().range(own) {
            let mut shared = lock(&upstream.shared);
            if upstream.waits.reuse == Reuse::Never || shared.private {
                upstream.waits.left.set(true);
                shared.wake_carrier();
            }
        }
    });
}

/// The first result of `look` for this client's private connections that accept another request, newest first.
/// `is_login` selects the authenticated connections; otherwise those of `http-reuse never`.
pub(crate) fn find_own<T>(
    client: Client,
    is_login: bool,
    look: impl Fn(&ConnectSpec) -> Option<T>,
) -> Option<T> {
    let visitor = &Visitor { client, reuse: Reuse::Never, first: false, most_own: 0 };
    let is_wanted = |it: &Upstream| {
        let is_own =
            if is_login { lock(&it.shared).private } else { it.waits.reuse == Reuse::Never };
        is_own && !it.waits.idle.is_closed() && it.is_for(visitor)
    };
    let client = Some(client);
    let mut own: Vec<Rc<Upstream>> = UPSTREAMS.with_borrow(|all| {
        let listed = all.range((client, 0, 0)..=(client, u64::MAX, u64::MAX));
        listed.filter(|(_, it)| is_wanted(it)).map(|(_, it)| Rc::clone(it)).collect()
    });
    own.sort_unstable_by_key(|it| it.number);
    own.iter().rev().find_map(|it| look(&it.waits.spec))
}

impl Upstream {
    /// Registers a connection that carries its first request.
    fn listed(shared: Arc<Mutex<Shared>>, waits: Waits) -> Rc<Self> {
        let (digest, number) = (waits.spec.digest(), BEGUN.replace(BEGUN.get() + 1));
        let upstream = Rc::new(Self { shared, waits, digest, number });
        upstream.list(Some(upstream.waits.client.get()));
        if upstream.waits.reuse == Reuse::Always {
            upstream.list(None);
        }
        upstream
    }

    fn list(self: &Rc<Self>, client: Option<Client>) {
        let key = (client, self.digest, self.number);
        UPSTREAMS.with_borrow_mut(|all| all.insert(key, Rc::clone(self)));
    }

    fn unlist(&self, client: Option<Client>) {
        UPSTREAMS.with_borrow_mut(|all| all.remove(&(client, self.digest, self.number)));
    }

    /// Marks the connection as idle. `None`: it is no longer needed.
    fn wait(self: &Rc<Self>) -> Option<SharedWaiting> {
        let waits = &self.waits;
        if waits.uses.get() >= waits.most {
            return None;
        }
        if self.is_own() {
            return self.finds_place().then_some(SharedWaiting::PRIVATE);
        }
        waits.idle.keep_shared(waits.low, waits.high).inspect(|_| self.list(None))
    }

    /// Whether the connection may stay idle beside its client's other private ones: a client can cause one for each
    /// server and SNI name. A connection on which the server has asked for authentication evicts another.
    fn finds_place(&self) -> bool {
        let client = Some(self.waits.client.get());
        let is_private = |it: &Self| lock(&it.shared).private;
        let is_free = |it: &Self| {
            let shared = lock(&it.shared);
            !shared.is_used() && shared.has_room() && !it.waits.left.get()
        };
        UPSTREAMS.with_borrow(|all| {
            let others = all.range((client, 0, 0)..=(client, u64::MAX, u64::MAX));
            let others = others.map(|(_, it)| &**it);
            let others = others.filter(|it| it.number != self.number && it.is_own() && is_free(it));
            if others.clone().count() < self.waits.most_own {
                return true;
            }
            let least = others.min_by_key(|it| (is_private(it), it.number));
            let Some(least) = least.filter(|_| is_private(self)) else { return false };
            least.waits.left.set(true);
            lock(&least.shared).wake_carrier();
            true
        })
    }

    /// Whether only the last client may use the connection.
    fn is_own(&self) -> bool {
        self.waits.reuse == Reuse::Never || lock(&self.shared).private
    }

    /// Whether this client may use the connection now.
    fn is_for(&self, visitor: &Visitor) -> bool {
        let (waits, shared) = (&self.waits, lock(&self.shared));
        if waits.uses.get() >= waits.most || !shared.has_room() {
            return false;
        }
        let was_last = waits.client.get() == visitor.client;
        if waits.reuse == Reuse::Never || shared.private {
            return was_last;
        }
        match visitor.reuse {
            Reuse::Always => true,
            Reuse::Never => false,
            _ if was_last => true,
            _ if shared.is_used() => false,
            Reuse::Safe => !visitor.first,
            Reuse::Aggressive => !visitor.first || waits.uses.get() > 1,
        }
    }
}

/// Opens a stream on a connection that matches `spec` and accepts another request.
pub(crate) fn join(spec: &ConnectSpec, visitor: &Visitor) -> Option<(Stream, Arc<Connection>)> {
    join_if(spec, visitor, |_| true)
}

/// Like [`join`], but only on a connection that `fits`.
pub(crate) fn join_if(
    spec: &ConnectSpec,
    visitor: &Visitor,
    fits: impl Fn(&Arc<Connection>) -> bool,
) -> Option<(Stream, Arc<Connection>)> {
    let digest = spec.digest();
    let upstream = UPSTREAMS.with_borrow(|all| {
        let listed = |client: Option<Client>| {
            all.range((client, digest, 0)..=(client, digest, u64::MAX)).map(|(_, it)| it)
        };
        let suits = |it: &Upstream| {
            it.waits.spec == *spec && fits(&it.waits.connection) && it.is_for(visitor)
        };
        let find = |client| listed(client).find(|it| suits(it));
        // Prefer the client's private connections: it may have authenticated there. One that was opened for that comes
        // before one that a late 401 has made private.
        let own = listed(Some(visitor.client))
            .filter(|it| it.is_own() && suits(it))
            .min_by_key(|it| it.waits.reuse != Reuse::Never);
        let found = own.or_else(|| match visitor.reuse {
            Reuse::Safe if visitor.first => find(Some(visitor.client)),
            Reuse::Always => find(None).or_else(|| find(Some(visitor.client))),
            _ => find(Some(visitor.client)).or_else(|| find(None)),
        });
        found.cloned()
    })?;
    let waits = &upstream.waits;
    let before = waits.client.replace(visitor.client);
    if before != visitor.client {
        lock(&upstream.shared).change_client();
        upstream.unlist(Some(before));
        upstream.list(Some(visitor.client));
    }
    waits.uses.set(waits.uses.get() + 1);
    Some((Stream::to_server(Arc::clone(&upstream.shared)), Arc::clone(&waits.connection)))
}

/// Drives the connection until it ends.
pub(crate) async fn carry(mut carrier: Carrier, upstream: Option<Rc<Upstream>>, ending: Ending) {
    let mut timer = Timer::default();
    let mut used = clock::now();
    let (mut waiting, mut ended, mut place) = (None, false, None::<Lingering>);
    let is_left =
        |upstream: &Option<Rc<Upstream>>| upstream.as_ref().is_some_and(|it| it.waits.left.get());
    loop {
        // Check every second: the server may have been removed.
        let look = clock::now() + 1000;
        let news = poll_fn(|context| {
            if let Poll::Ready(news) = carrier.poll(context) {
                return Poll::Ready(Some(news));
            }
            // The connection has become idle, or is in use again.
            let is_news = match carrier.is_used() {
                true => waiting.is_some(),
                false => waiting.is_none() || is_left(&upstream),
            };
            if is_news && !ended {
                return Poll::Ready(None);
            }
            timer.poll(context, look).map(|_| None)
        });
        if news.await == Some(News::Over) {
            break;
        }
        if carrier.is_used() {
            used = clock::now();
            if let (Some(_), Some(upstream)) = (waiting.take(), &upstream)
                && upstream.waits.reuse != Reuse::Always
            {
                upstream.unlist(None);
            }
            continue;
        }
        if ended {
            place = place.or_else(Lingering::begin);
        }
        let may_linger = place.is_some() && !lock(carrier.shared()).is_given_up;
        let patience = if may_linger { ending.patience } else { 0 };
        if ended && used.max(carrier.last()).saturating_add(patience) <= clock::now() {
            // Otherwise the kernel would keep the data that the server does not read.
            carrier.reset_on_drop();
            break;
        }
        let over = upstream.as_ref().is_none_or(|upstream| {
            let waits = &upstream.waits;
            waiting = waiting.take().or_else(|| upstream.wait());
            waiting.is_none()
                || waits.left.get()
                || waits.idle.is_closed()
                || !carrier.is_open()
                || used + waits.delay <= clock::now()
        });
        if over {
            carrier.end(Reason::NoError);
            ended = true;
        }
    }
    if let Some(upstream) = upstream {
        upstream.unlist(Some(upstream.waits.client.get()));
        upstream.unlist(None);
    }
    let is_given_up = lock(carrier.shared()).is_given_up;
    let mut side = carrier.into_side();
    // A server that has responded early may still be reading an upload, whose rest a reset would discard. But the
    // kernel must not deliver a cancelled request later.
    let under_way = side.stream.options().and_then(|it| sys::accept::unacknowledged(&*it).ok());
    if ending.in_order || under_way.is_none_or(|bytes| bytes > FAREWELL && !is_given_up) {
        let _ = timer.within(clock::now() + 1000, side.stream.close()).await;
        if let Some(_place) = place.or_else(Lingering::begin) {
            see_off(&mut side, &mut timer, ending.patience.min(LAST_PAUSE)).await;
        }
    } else if !side.stream.is_closed_there() {
        // As with HTTP/1: without a reset, the ports to this server would run out under load.
        side.stream.reset_on_drop();
    }
}

/// If the kernel still has data for the server, waits until the server closes, or has read nothing for `timeout`. A
/// closed socket would respond to the server's next frame with a reset, and discard the rest.
async fn see_off(side: &mut Side, timer: &mut Timer, patience: Millis) {
    let Some(mut took) = side.last_taken() else { return };
    while clock::now() < took + patience {
        side.input.clear();
        let heard = timer.within(clock::now() + 1000, side.input.fill(&mut side.stream));
        if matches!(heard.await, Ok(Ok(0) | Err(_))) {
            return;
        }
        // A server that sends fast must not monopolize the thread.
        tokio::task::yield_now().await;
        took = side.last_taken().unwrap_or(took);
    }
}

#[cfg(test)]
mod tests;
