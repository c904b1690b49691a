//! Requests that will share a connection of HTTP/2 wait for the same one while it is made. Or a server that has just
//! closed its connection, or stands still, would get a connection and a handshake of TLS for each request.
//!
//! A task of its own makes it: the request that asked first may be given up sooner than a busy server answers.
//! But a connection that no request waits for counts for no `maxconn`: a thread goes on with only one for each server.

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

/// So long after its beginning a connection gets further requests to wait for it: then it may be stuck, and a new one not.
const OPEN_FOR: Millis = 1000;

/// Who may wait for a connection (`None`: all), whether it stays that client's own, and its [`ConnectSpec::digest`].
type Key = (Option<Client>, bool, u64);

thread_local! {
    /// The newest of this thread for each key.
    static COMING: RefCell<BTreeMap<Key, Rc<Coming>>> = const { RefCell::new(BTreeMap::new()) };
    /// The servers to which this thread makes one whose requests were all given up, by where their pools stand.
    static SPARES: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

/// A connection that is being made.
struct Coming {
    spec: ConnectSpec,
    began: Millis,
    /// Who asked first.
    client: Client,
    /// Its first stream, until a request of that client takes it.
    link: Cell<Option<Held>>,
    outcome: OnceCell<Result<Arc<Connection>, NoLink>>,
    /// A request has heard that it failed.
    is_blamed: Cell<bool>,
    /// Who waits for it; `None`: a place that is free again.
    seats: RefCell<Vec<Option<Waker>>>,
    /// A place has become free.
    freed: Notify,
}

/// The place of a request that waits.
struct Seat(Rc<Coming>, usize);

impl Coming {
    /// `None`: `most` requests wait already, or it takes too long.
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

    /// Until no request waits for it.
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

/// As [`connect`], for a request that has found no connection; but it may get a stream of one that others wait for too.
/// It is as large, and belongs on the heap.
///
/// # Errors
/// See [`NoLink`]. All who have waited get the same.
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
        // The task keeps to `timeout connect`.
        let made = timer.within(NEVER, outcome).await.map_err(|_| NoLink::Timeout)?;
        let made =
            made.map_err(|why| Failure { why, is_shared: coming.is_blamed.replace(true) })?;
        if coming.client == visitor.client
            && let Some(link) = coming.link.take()
        {
            return Ok(link);
        }
        // No older one: who is repeated because such a one had been closed has no further try.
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

/// A place at a connection that is being made, which is begun if need be. `None`: it would not be shared.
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
            // One that stays a client's own would wait in vain if that client has gone.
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
