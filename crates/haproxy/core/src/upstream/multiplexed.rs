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
use proxy_transport::driver::{Driver, DriverEvent};
use proxy_transport::linger::Lingering;
use proxy_transport::mux::{Shared, Stream};
use proxy_transport::side::Side;
use sample::inputs::Connection;

use crate::pool::idle::{IdleMultiplexed, IdlePool};
use crate::pool::spec::ConnectSpec;
use crate::state::sessions::Timer;

/// The maximum size of the frames that close a connection, including TLS overhead.
const MAX_CLOSING_BYTES: u32 = 256;

/// The longest wait for a server that stops reading from a connection that we have closed.
const MAX_LINGER: Millis = 60_000;

thread_local! {
    /// This thread's connections that accept more requests. They are indexed because each client with a long stream has
    /// one: too many to scan for each request.
    static UPSTREAMS: RefCell<BTreeMap<Key, Rc<Upstream>>> = const { RefCell::new(BTreeMap::new()) };
    static NEXT_NUMBER: Cell<u64> = const { Cell::new(0) };
}

/// The client that can find a connection, its digest, and its number. Each connection is listed for its last client,
/// and also for `None` while other clients may take it.
type Key = (Option<ClientId>, u64, u64);

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Upstream {
    shared: Arc<Mutex<Shared>>,
    reuse_state: ReuseState,
    /// [`ConnectSpec::digest`]
    digest: u64,
    /// The creation order. The oldest connection is used first, so that surplus ones expire.
    number: u64,
}

/// The number of a client's connection.
pub(crate) type ClientId = u64;

/// The client that asks for a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(crate) client: ClientId,
    /// `http-reuse`; `Never` for a request that may authenticate its connection.
    pub reuse: Reuse,
    /// It is the client's first request.
    pub first: bool,
    /// `max-session-srv-conns`
    pub max_private: usize,
}

/// The settings and state that decide which later requests may reuse a connection.
#[derive(Debug)]
pub struct ReuseState {
    /// The spec that a request must match.
    pub spec: ConnectSpec,
    /// What expressions see of the connection.
    pub connection: Arc<Connection>,
    /// The server's idle pool. The connection is not kept if the pool is closed, or needs fewer connections.
    pub idle: Arc<IdlePool>,
    /// `pool-low-conn`
    pub pool_low: u32,
    /// `pool-max-conn`
    pub pool_max: u32,
    /// `max-session-srv-conns`
    pub max_private: usize,
    /// How long the connection may stay idle.
    pub idle_timeout: Millis,
    /// The client of the last request.
    pub client: Cell<ClientId>,
    /// `http-reuse`
    pub reuse: Reuse,
    /// That client has gone, or another of its private connections has evicted this one.
    pub released: Cell<bool>,
    /// How many requests the connection has carried.
    pub uses: Cell<u32>,
    /// The maximum number of requests that it may carry, from `max-reuse`.
    pub max_uses: u32,
}

/// How a connection is closed.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClosePolicy {
    /// How long the server may pause before it reads the remaining data.
    pub timeout: Millis,
    /// Close without a reset, although that holds our port for a minute.
    pub graceful: bool,
}

/// Takes over a connection, and returns a stream for its first request. Without `reuse_state`, the connection closes
/// after that request.
pub fn start(driver: Driver, reuse_state: Option<ReuseState>, close_policy: ClosePolicy) -> Stream {
    let shared = Arc::clone(driver.shared());
    let stream = Stream::to_server(Arc::clone(&shared));
    let upstream = reuse_state.map(|reuse_state| Upstream::register(shared, reuse_state));
    tokio::task::spawn_local(drive(driver, upstream, close_policy));
    stream
}

/// Releases the private connections of a client whose connection has ended.
pub(crate) fn release_client(client: ClientId) {
    // A thread that is exiting has none left.
    let _ = UPSTREAMS.try_with(|upstreams| {
        let own = (Some(client), 0, 0)..=(Some(client), u64::MAX, u64::MAX);
        for (_, upstream) in upstreams.borrow().range(own) {
            let mut shared = lock(&upstream.shared);
            if upstream.reuse_state.reuse == Reuse::Never || shared.private {
                upstream.reuse_state.released.set(true);
                shared.wake_driver();
            }
        }
    });
}

/// The first result of `select` for this client's private connections that accept another request, newest first.
/// `is_login` selects the authenticated connections; otherwise those of `http-reuse never`.
pub(crate) fn find_private<T>(
    client: ClientId,
    is_login: bool,
    select: impl Fn(&ConnectSpec) -> Option<T>,
) -> Option<T> {
    let requester = &Requester { client, reuse: Reuse::Never, first: false, max_private: 0 };
    let is_wanted = |it: &Upstream| {
        let is_own =
            if is_login { lock(&it.shared).private } else { it.reuse_state.reuse == Reuse::Never };
        is_own && !it.reuse_state.idle.is_closed() && it.is_usable_by(requester)
    };
    let client = Some(client);
    let mut own: Vec<Rc<Upstream>> = UPSTREAMS.with_borrow(|all| {
        let listed = all.range((client, 0, 0)..=(client, u64::MAX, u64::MAX));
        listed.filter(|(_, it)| is_wanted(it)).map(|(_, it)| Rc::clone(it)).collect()
    });
    own.sort_unstable_by_key(|it| it.number);
    own.iter().rev().find_map(|it| select(&it.reuse_state.spec))
}

impl Upstream {
    /// Registers a connection that carries its first request.
    fn register(shared: Arc<Mutex<Shared>>, reuse_state: ReuseState) -> Rc<Self> {
        let (digest, number) =
            (reuse_state.spec.digest(), NEXT_NUMBER.replace(NEXT_NUMBER.get() + 1));
        let upstream = Rc::new(Self { shared, reuse_state, digest, number });
        upstream.list(Some(upstream.reuse_state.client.get()));
        if upstream.reuse_state.reuse == Reuse::Always {
            upstream.list(None);
        }
        upstream
    }

    fn list(self: &Rc<Self>, client: Option<ClientId>) {
        let key = (client, self.digest, self.number);
        UPSTREAMS.with_borrow_mut(|all| all.insert(key, Rc::clone(self)));
    }

    fn unlist(&self, client: Option<ClientId>) {
        UPSTREAMS.with_borrow_mut(|all| all.remove(&(client, self.digest, self.number)));
    }

    /// Marks the connection as idle. `None`: it is no longer needed.
    fn become_idle(self: &Rc<Self>) -> Option<IdleMultiplexed> {
        let reuse_state = &self.reuse_state;
        if reuse_state.uses.get() >= reuse_state.max_uses {
            return None;
        }
        if self.is_single_client() {
            return self.fits_private_limit().then_some(IdleMultiplexed::PRIVATE);
        }
        reuse_state
            .idle
            .keep_multiplexed(reuse_state.pool_low, reuse_state.pool_max)
            .inspect(|_| self.list(None))
    }

    /// Whether the connection may stay idle beside its client's other private ones: a client can cause one for each
    /// server and SNI name. A connection on which the server has asked for authentication evicts another.
    fn fits_private_limit(&self) -> bool {
        let client = Some(self.reuse_state.client.get());
        let is_private = |it: &Self| lock(&it.shared).private;
        let is_free = |it: &Self| {
            let shared = lock(&it.shared);
            !shared.is_used() && shared.has_room() && !it.reuse_state.released.get()
        };
        UPSTREAMS.with_borrow(|all| {
            let others = all.range((client, 0, 0)..=(client, u64::MAX, u64::MAX));
            let others = others.map(|(_, it)| &**it);
            let others = others
                .filter(|it| it.number != self.number && it.is_single_client() && is_free(it));
            if others.clone().count() < self.reuse_state.max_private {
                return true;
            }
            let victim = others.min_by_key(|it| (is_private(it), it.number));
            let Some(victim) = victim.filter(|_| is_private(self)) else { return false };
            victim.reuse_state.released.set(true);
            lock(&victim.shared).wake_driver();
            true
        })
    }

    /// Whether only the last client may use the connection.
    fn is_single_client(&self) -> bool {
        self.reuse_state.reuse == Reuse::Never || lock(&self.shared).private
    }

    /// Whether this client may use the connection now.
    fn is_usable_by(&self, requester: &Requester) -> bool {
        let (reuse_state, shared) = (&self.reuse_state, lock(&self.shared));
        if reuse_state.uses.get() >= reuse_state.max_uses || !shared.has_room() {
            return false;
        }
        let was_last = reuse_state.client.get() == requester.client;
        if reuse_state.reuse == Reuse::Never || shared.private {
            return was_last;
        }
        match requester.reuse {
            Reuse::Always => true,
            Reuse::Never => false,
            _ if was_last => true,
            _ if shared.is_used() => false,
            Reuse::Safe => !requester.first,
            Reuse::Aggressive => !requester.first || reuse_state.uses.get() > 1,
        }
    }
}

/// Opens a stream on a connection that matches `spec` and accepts another request.
pub(crate) fn join(spec: &ConnectSpec, requester: &Requester) -> Option<(Stream, Arc<Connection>)> {
    join_if(spec, requester, |_| true)
}

/// Like [`join`], but only on a connection that `fits`.
pub(crate) fn join_if(
    spec: &ConnectSpec,
    requester: &Requester,
    fits: impl Fn(&Arc<Connection>) -> bool,
) -> Option<(Stream, Arc<Connection>)> {
    let digest = spec.digest();
    let upstream = UPSTREAMS.with_borrow(|all| {
        let listed = |client: Option<ClientId>| {
            all.range((client, digest, 0)..=(client, digest, u64::MAX)).map(|(_, it)| it)
        };
        let suits = |it: &Upstream| {
            it.reuse_state.spec == *spec
                && fits(&it.reuse_state.connection)
                && it.is_usable_by(requester)
        };
        let find = |client| listed(client).find(|it| suits(it));
        // Prefer the client's private connections: it may have authenticated there. One that was opened for that comes
        // before one that a late 401 has made private.
        let own = listed(Some(requester.client))
            .filter(|it| it.is_single_client() && suits(it))
            .min_by_key(|it| it.reuse_state.reuse != Reuse::Never);
        let found = own.or_else(|| match requester.reuse {
            Reuse::Safe if requester.first => find(Some(requester.client)),
            Reuse::Always => find(None).or_else(|| find(Some(requester.client))),
            _ => find(Some(requester.client)).or_else(|| find(None)),
        });
        found.cloned()
    })?;
    let reuse_state = &upstream.reuse_state;
    let before = reuse_state.client.replace(requester.client);
    if before != requester.client {
        lock(&upstream.shared).change_client();
        upstream.unlist(Some(before));
        upstream.list(Some(requester.client));
    }
    reuse_state.uses.set(reuse_state.uses.get() + 1);
    Some((Stream::to_server(Arc::clone(&upstream.shared)), Arc::clone(&reuse_state.connection)))
}

/// Drives the connection until it ends.
pub(crate) async fn drive(
    mut driver: Driver,
    upstream: Option<Rc<Upstream>>,
    close_policy: ClosePolicy,
) {
    let mut timer = Timer::default();
    let mut used = clock::now();
    let (mut waiting, mut ended, mut permit) = (None, false, None::<Lingering>);
    let is_released = |upstream: &Option<Rc<Upstream>>| {
        upstream.as_ref().is_some_and(|it| it.reuse_state.released.get())
    };
    loop {
        // Check every second: the server may have been removed.
        let next_check = clock::now() + 1000;
        let event = poll_fn(|context| {
            if let Poll::Ready(event) = driver.poll(context) {
                return Poll::Ready(Some(event));
            }
            // The connection has become idle, or is in use again.
            let has_changed = match driver.is_used() {
                true => waiting.is_some(),
                false => waiting.is_none() || is_released(&upstream),
            };
            if has_changed && !ended {
                return Poll::Ready(None);
            }
            timer.poll(context, next_check).map(|_| None)
        });
        if event.await == Some(DriverEvent::Closed) {
            break;
        }
        if driver.is_used() {
            used = clock::now();
            if let (Some(_), Some(upstream)) = (waiting.take(), &upstream)
                && upstream.reuse_state.reuse != Reuse::Always
            {
                upstream.unlist(None);
            }
            continue;
        }
        if ended {
            permit = permit.or_else(Lingering::acquire);
        }
        let may_linger = permit.is_some() && !lock(driver.shared()).has_abandoned_request;
        let timeout = if may_linger { close_policy.timeout } else { 0 };
        if ended && used.max(driver.last_activity()).saturating_add(timeout) <= clock::now() {
            // Otherwise the kernel would keep the data that the server does not read.
            driver.reset_on_drop();
            break;
        }
        let over = upstream.as_ref().is_none_or(|upstream| {
            let reuse_state = &upstream.reuse_state;
            waiting = waiting.take().or_else(|| upstream.become_idle());
            waiting.is_none()
                || reuse_state.released.get()
                || reuse_state.idle.is_closed()
                || !driver.is_open()
                || used + reuse_state.idle_timeout <= clock::now()
        });
        if over {
            driver.end(Reason::NoError);
            ended = true;
        }
    }
    if let Some(upstream) = upstream {
        upstream.unlist(Some(upstream.reuse_state.client.get()));
        upstream.unlist(None);
    }
    let is_given_up = lock(driver.shared()).has_abandoned_request;
    let mut side = driver.into_side();
    // A server that has responded early may still be reading an upload, whose rest a reset would discard. But the
    // kernel must not deliver a cancelled request later.
    let unacked = side.transport.options().and_then(|it| sys::accept::unacknowledged(&*it).ok());
    if close_policy.graceful
        || unacked.is_none_or(|bytes| bytes > MAX_CLOSING_BYTES && !is_given_up)
    {
        let _ = timer.within(clock::now() + 1000, side.transport.close()).await;
        if let Some(_permit) = permit.or_else(Lingering::acquire) {
            lingering_close(&mut side, &mut timer, close_policy.timeout.min(MAX_LINGER)).await;
        }
    } else if !side.transport.is_closed_by_peer() {
        // As with HTTP/1: without a reset, the ports to this server would run out under load.
        side.transport.reset_on_drop();
    }
}

/// If the kernel still has data for the server, waits until the server closes, or has read nothing for `timeout`. A
/// closed socket would respond to the server's next frame with a reset, and discard the rest.
async fn lingering_close(side: &mut Side, timer: &mut Timer, timeout: Millis) {
    let Some(mut last_progress) = side.last_taken() else { return };
    while clock::now() < last_progress + timeout {
        side.input.clear();
        let received = timer.within(clock::now() + 1000, side.input.fill(&mut side.transport));
        if matches!(received.await, Ok(Ok(0) | Err(_))) {
            return;
        }
        // A server that sends fast must not monopolize the thread.
        tokio::task::yield_now().await;
        last_progress = side.last_taken().unwrap_or(last_progress);
    }
}

#[cfg(test)]
mod tests;
