//! Requests that will share an HTTP/2 connection wait for the same connection attempt. Otherwise a server that has just
//! closed its connection, or has stalled, would get a connection and a TLS handshake for each request.
//!
//! A separate task connects, because the first request may be cancelled before a busy server responds. But an attempt
//! without waiting requests counts for no `maxconn`, so a thread continues only one such attempt per server.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use haproxy_cfg::model::proxy::Reuse;
use proxy_io::clock::{self, Millis, NEVER};
use sample::inputs::Connection;
use tokio::sync::Notify;

use super::{connect, establish, from_stream, requester};
use crate::pool::connection::{ConnectError, Failure, ServerConnection};
use crate::pool::spec::{ConnectSpec, Protocol};
use crate::state::sessions::Timer;
use crate::state::{ProxyState, ServerState, count};
use crate::txn::Transaction;
use crate::upstream::multiplexed::{self, ClientId};

/// Requests join an attempt for this long after its start. After that it may be stuck, while a new one would succeed.
const JOIN_WINDOW: Millis = 1000;

/// The client that may join an attempt (`None`: any), whether the connection stays private, and its
/// [`ConnectSpec::digest`].
type Key = (Option<ClientId>, bool, u64);

thread_local! {
    /// This thread's newest attempt for each key.
    static PENDING: RefCell<BTreeMap<Key, Rc<PendingConnection>>> = const { RefCell::new(BTreeMap::new()) };
    /// The servers, by the address of their idle pool, for which this thread continues an attempt whose requests were
    /// all cancelled.
    static SPARES: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

/// A connection attempt in progress.
struct PendingConnection {
    spec: ConnectSpec,
    started: Millis,
    /// The client that started the attempt.
    client: ClientId,
    /// The connection's first stream, until a request of that client takes it.
    first_stream: Cell<Option<Box<ServerConnection>>>,
    outcome: OnceCell<Result<Arc<Connection>, ConnectError>>,
    /// The failure has been reported to a request.
    failure_reported: Cell<bool>,
    /// The waiting requests. `None`: a free entry.
    waiters: RefCell<Vec<Option<Waker>>>,
    /// Notified when a request stops waiting.
    freed: Notify,
}

/// A request's entry among the waiters of an attempt.
struct Waiter(Rc<PendingConnection>, usize);

impl PendingConnection {
    /// Adds a waiter. `None`: `max` requests are waiting already, or the attempt is too old.
    fn add_waiter(self: &Rc<Self>, max: usize) -> Option<Waiter> {
        let mut waiters = self.waiters.borrow_mut();
        let index = waiters.iter().position(Option::is_none).unwrap_or(waiters.len());
        if index >= max || self.started + JOIN_WINDOW <= clock::now() {
            return None;
        }
        if index == waiters.len() {
            waiters.push(None);
        }
        waiters[index] = Some(Waker::noop().clone());
        Some(Waiter(Rc::clone(self), index))
    }

    /// Returns when no request waits for the attempt.
    async fn abandoned(&self) {
        while self.waiters.borrow().iter().any(Option::is_some) {
            self.freed.notified().await;
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.waiters.borrow_mut()[self.1] = None;
        self.0.freed.notify_one();
    }
}

/// Like [`connect`], but may return a stream of a connection that other requests wait for too. The future is just as
/// large, and should be boxed.
///
/// # Errors
/// See [`ConnectError`]. All waiters get the same error.
pub(crate) async fn connect_or_join(
    spec: ConnectSpec,
    txn: &Transaction,
    back: &Arc<ProxyState>,
    server: Option<&Arc<ServerState>>,
    timer: &mut Timer,
) -> Result<Box<ServerConnection>, Failure> {
    let requested_by = requester(txn, back);
    if let Some(server) = server
        && let Some(waiter) = join_or_start(&spec, txn, back, server)
    {
        let Waiter(attempt, index) = &waiter;
        let outcome = poll_fn(|context| {
            attempt.waiters.borrow_mut()[*index] = Some(context.waker().clone());
            attempt.outcome.get().cloned().map_or(Poll::Pending, Poll::Ready)
        });
        // The task enforces `timeout connect`.
        let result = timer.within(NEVER, outcome).await.map_err(|_| ConnectError::Timeout)?;
        let result = result.map_err(|reason| Failure {
            reason,
            is_shared: attempt.failure_reported.replace(true),
        })?;
        if attempt.client == requested_by.client
            && let Some(connection) = attempt.first_stream.take()
        {
            return Ok(connection);
        }
        // Join no older connection: a request that is repeated because such a connection was closed has no further
        // retry.
        if let Some(found) =
            multiplexed::join_if(&spec, &requested_by, |it| Arc::ptr_eq(it, &result))
        {
            let mut connection = from_stream(&spec, found);
            connection.reused = true;
            count(&server.counters.reuses);
            count(&back.back.reuses);
            return Ok(connection);
        }
    }
    Ok(establish(spec, &txn.generation, back, server.map(Arc::as_ref), Some(requested_by), timer)
        .await?)
}

/// Joins a connection attempt, starting one if necessary. `None`: the connection would not be shared.
fn join_or_start(
    spec: &ConnectSpec,
    txn: &Transaction,
    back: &Arc<ProxyState>,
    server: &Arc<ServerState>,
) -> Option<Waiter> {
    let streams = match spec.protocol {
        Protocol::Http2(settings) => settings.streams,
        Protocol::Negotiated(settings) if server.idle.negotiated_http2() => settings.streams,
        _ => return None,
    };
    let uses = u32::try_from(server.config.max_reuse).map_or(u32::MAX, |max| max + 1);
    let max = streams.min(uses) as usize;
    // Nothing but `timeout connect` is sure to end the task.
    let is_endless = back.config.timeouts.connect.is_none();
    if max < 2 || is_endless || server.config.pool_max == 0 || !txn.record.http {
        return None;
    }
    let requested_by = requester(txn, back);
    let client = (requested_by.reuse != Reuse::Always).then_some(requested_by.client);
    let key = (client, requested_by.reuse == Reuse::Never, spec.digest());
    let fits = |it: &ConnectSpec| it == spec && it.timeout == spec.timeout;
    let found =
        PENDING.with_borrow(|all| all.get(&key).filter(|it| fits(&it.spec))?.add_waiter(max));
    if found.is_some() {
        return found;
    }
    let attempt = Rc::new(PendingConnection {
        spec: spec.clone(),
        started: clock::now(),
        client: requested_by.client,
        first_stream: Cell::default(),
        outcome: OnceCell::new(),
        failure_reported: Cell::new(false),
        waiters: RefCell::default(),
        freed: Notify::new(),
    });
    PENDING.with_borrow_mut(|all| all.insert(key, Rc::clone(&attempt)));
    let waiter = attempt.add_waiter(max);
    let (generation, back, server) =
        (Arc::clone(&txn.generation), Arc::clone(back), Arc::clone(server));
    tokio::task::spawn_local(async move {
        let (spec, mut timer) = (attempt.spec.clone(), Timer::default());
        let (pool, mut is_spare) = (Arc::as_ptr(&server.idle).addr(), false);
        let unwanted = async {
            attempt.abandoned().await;
            // A private connection would be useless if its client has gone.
            is_spare = requested_by.reuse != Reuse::Never
                && SPARES.with_borrow_mut(|all| all.insert(pool));
            if is_spare {
                pending::<()>().await;
            }
        };
        let connecting =
            connect(spec, &generation, &back, Some(&server), Some(requested_by), &mut timer);
        let result = tokio::select! {
            biased;
            () = unwanted => Err(ConnectError::Timeout),
            result = connecting => result,
        };
        if is_spare {
            SPARES.with_borrow_mut(|all| all.remove(&pool));
        }
        let _ = attempt.outcome.set(result.map(|connection| {
            let info = Arc::clone(&connection.info);
            attempt.first_stream.set(Some(connection));
            info
        }));
        PENDING.with_borrow_mut(|all| {
            if all.get(&key).is_some_and(|it| Rc::ptr_eq(it, &attempt)) {
                all.remove(&key);
            }
        });
        attempt.waiters.borrow().iter().flatten().for_each(Waker::wake_by_ref);
    });
    waiter
}
