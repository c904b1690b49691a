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

use super::{connect, joined, make, visitor};
use crate::pool::connection::{Failure, Held, NoLink};
use crate::pool::spec::{ConnectSpec, Protocol};
use crate::state::sessions::Timer;
use crate::state::{ProxyState, ServerState, count};
use crate::txn::Transaction;
use crate::upstream::multiplexed::{self, Client};

/// Requests join an attempt for this long after its start. After that it may be stuck, while a new one would succeed.
const OPEN_FOR: Millis = 1000;

/// The client that may join an attempt (`None`: any), whether the connection stays private, and its
/// [`ConnectSpec::digest`].
type Key = (Option<Client>, bool, u64);

thread_local! {
    /// This thread's newest attempt for each key.
    static COMING: RefCell<BTreeMap<Key, Rc<Coming>>> = const { RefCell::new(BTreeMap::new()) };
    /// The servers, by the address of their idle pool, for which this thread continues an attempt whose requests were
    /// all cancelled.
    static SPARES: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

/// A connection attempt in progress.
struct Coming {
    spec: ConnectSpec,
    began: Millis,
    /// The client that started the attempt.
    client: Client,
    /// The connection's first stream, until a request of that client takes it.
    link: Cell<Option<Held>>,
    outcome: OnceCell<Result<Arc<Connection>, NoLink>>,
    /// The failure has been reported to a request.
    is_blamed: Cell<bool>,
    /// The waiting requests. `None`: a free entry.
    seats: RefCell<Vec<Option<Waker>>>,
    /// Notified when a request stops waiting.
    freed: Notify,
}

/// A request's entry among the waiters of an attempt.
struct Seat(Rc<Coming>, usize);

impl Coming {
    /// Adds a waiter. `None`: `max` requests are waiting already, or the attempt is too old.
    fn seat(self: &Rc<Self>, most: usize) -> Option<Seat> {
        let mut seats = self.seats.borrow_mut();
        let place = seats.iter().position(Option::is_none).unwrap_or(seats.len());
        if place >= most || self.began + OPEN_FOR <= clock::now() {
            return None;
        }
        if place == seats.len() {
            seats.push(None);
        }
        seats[place] = Some(Waker::noop().clone());
        Some(Seat(Rc::clone(self), place))
    }

    /// Returns when no request waits for the attempt.
    async fn deserted(&self) {
        while self.seats.borrow().iter().any(Option::is_some) {
            self.freed.notified().await;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.seats.borrow_mut()[self.1] = None;
        self.0.freed.notify_one();
    }
}

/// Like [`connect`], but may return a stream of a connection that other requests wait for too. The future is just as
/// large, and should be boxed.
///
/// # Errors
/// See [`NoLink`]. All waiters get the same error.
pub(crate) async fn connect_or_join(
    spec: ConnectSpec,
    txn: &Transaction,
    back: &Arc<ProxyState>,
    server: Option<&Arc<ServerState>>,
    timer: &mut Timer,
) -> Result<Held, Failure> {
    let visitor = visitor(txn, back);
    if let Some(server) = server
        && let Some(seat) = seat(&spec, txn, back, server)
    {
        let Seat(coming, place) = &seat;
        let outcome = poll_fn(|context| {
            coming.seats.borrow_mut()[*place] = Some(context.waker().clone());
            coming.outcome.get().cloned().map_or(Poll::Pending, Poll::Ready)
        });
        // The task enforces `timeout connect`.
        let made = timer.within(NEVER, outcome).await.map_err(|_| NoLink::Timeout)?;
        let made =
            made.map_err(|why| Failure { why, is_shared: coming.is_blamed.replace(true) })?;
        if coming.client == visitor.client
            && let Some(link) = coming.link.take()
        {
            return Ok(link);
        }
        // Join no older connection: a request that is repeated because such a connection was closed has no further
        // retry.
        if let Some(found) = multiplexed::join_if(&spec, &visitor, |it| Arc::ptr_eq(it, &made)) {
            let mut link = joined(&spec, found);
            link.reused = true;
            count(&server.counters.reuses);
            count(&back.back.reuses);
            return Ok(link);
        }
    }
    Ok(make(spec, &txn.world, back, server.map(Arc::as_ref), Some(visitor), timer).await?)
}

/// Joins a connection attempt, starting one if necessary. `None`: the connection would not be shared.
fn seat(
    spec: &ConnectSpec,
    txn: &Transaction,
    back: &Arc<ProxyState>,
    server: &Arc<ServerState>,
) -> Option<Seat> {
    let streams = match spec.protocol {
        Protocol::Http2(settings) => settings.streams,
        Protocol::Agreed(settings) if server.idle.agrees_on_http2() => settings.streams,
        _ => return None,
    };
    let uses = u32::try_from(server.config.max_reuse).map_or(u32::MAX, |most| most + 1);
    let most = streams.min(uses) as usize;
    // Nothing but `timeout connect` is sure to end the task.
    let is_endless = back.config.timeouts.connect.is_none();
    if most < 2 || is_endless || server.config.pool_max == 0 || !txn.record.http {
        return None;
    }
    let visitor = visitor(txn, back);
    let client = (visitor.reuse != Reuse::Always).then_some(visitor.client);
    let key = (client, visitor.reuse == Reuse::Never, spec.digest());
    let fits = |it: &ConnectSpec| it == spec && it.timeout == spec.timeout;
    let found = COMING.with_borrow(|all| all.get(&key).filter(|it| fits(&it.spec))?.seat(most));
    if found.is_some() {
        return found;
    }
    let coming = Rc::new(Coming {
        spec: spec.clone(),
        began: clock::now(),
        client: visitor.client,
        link: Cell::default(),
        outcome: OnceCell::new(),
        is_blamed: Cell::new(false),
        seats: RefCell::default(),
        freed: Notify::new(),
    });
    COMING.with_borrow_mut(|all| all.insert(key, Rc::clone(&coming)));
    let seat = coming.seat(most);
    let (world, back, server) = (Arc::clone(&txn.world), Arc::clone(back), Arc::clone(server));
    tokio::task::spawn_local(async move {
        let (spec, mut timer) = (coming.spec.clone(), Timer::default());
        let (pool, mut is_spare) = (Arc::as_ptr(&server.idle).addr(), false);
        let unwanted = async {
            coming.deserted().await;
            // A private connection would be useless if its client has gone.
            is_spare =
                visitor.reuse != Reuse::Never && SPARES.with_borrow_mut(|all| all.insert(pool));
            if is_spare {
                pending::<()>().await;
            }
        };
        let connecting = connect(spec, &world, &back, Some(&server), Some(visitor), &mut timer);
        let made = tokio::select! {
            biased;
            () = unwanted => Err(NoLink::Timeout),
            made = connecting => made,
        };
        if is_spare {
            SPARES.with_borrow_mut(|all| all.remove(&pool));
        }
        let _ = coming.outcome.set(made.map(|link| {
            let connection = Arc::clone(&link.connection);
            coming.link.set(Some(link));
            connection
        }));
        COMING.with_borrow_mut(|all| {
            if all.get(&key).is_some_and(|it| Rc::ptr_eq(it, &coming)) {
                all.remove(&key);
            }
        });
        coming.seats.borrow().iter().flatten().for_each(Waker::wake_by_ref);
    });
    seat
}
