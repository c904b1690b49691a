//! Server slots. A slot permits one request; when dropped, it is handed to the next queued request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use balance::select::{Algorithm, Answer, SelectionCriteria, Ticket, Unavailable};
use proxy_io::clock::Millis;
use proxy_io::lock::lock;
use tokio::sync::oneshot;

use super::sessions::{Served, Timer};
use super::{Counted, ProxyState, Seat, ServerState, Servers, time};
use crate::pool::spec::ConnectSpec;

/// The deadline of a request that must not queue for a slot.
pub(crate) const AT_ONCE: Millis = 0;

thread_local! {
    /// Backends in which requests of this thread may be queued, by memory address.
    static AWAITED: RefCell<BTreeMap<usize, Weak<ProxyState>>> = const { RefCell::new(BTreeMap::new()) };
}

/// A permit to use a server.
#[derive(Debug)]
pub(crate) struct Slot {
    back: Arc<ProxyState>,
    seat: Seat,
    /// Counts as a session of the server.
    session: Option<Counted>,
}

/// Why there is no slot.
#[derive(Clone, Debug)]
pub(crate) enum NoSlot {
    /// No server can be used.
    Nobody,
    /// `maxqueue`: the queue of the only eligible server is full.
    Full(Option<Arc<ServerState>>),
    /// `timeout queue`; with the server, if the request waited for a specific one.
    Timeout(Option<Arc<ServerState>>),
}

/// A queued request, as seen by the tasks that release slots.
#[derive(Debug)]
pub struct Waiter {
    turn: oneshot::Sender<Seat>,
    served: Option<Arc<Served>>,
}

/// An entry in the queue, which is removed when this is dropped.
struct Waiting<'a> {
    back: &'a Arc<ProxyState>,
    ticket: Ticket,
    turn: oneshot::Receiver<Seat>,
    /// The server that is waited for; `None`: any.
    at: Option<Seat>,
    /// [`Servers::dequeued`] when the request was queued.
    dequeued: u32,
    /// `%sq` and `%bq`
    queued: &'a mut [u32; 2],
}

impl Waiting<'_> {
    /// Leaves the queue, and records the position at which the request was served, or would have been next. With
    /// priorities that differs from the position at which it entered.
    fn leave(&mut self) {
        let mut pool = lock(&self.back.pool);
        let was_waiting = pool.withdraw(self.ticket);
        let dequeued = match &self.at {
            Some((place, server)) => {
                pool.find(*place, |it| it.is(server)).map(|place| pool.dequeued(Some(place)))
            }
            None => Some(pool.dequeued(None)),
        };
        let served = dequeued.map_or(0, |now| now.wrapping_sub(self.dequeued));
        let turn = served.saturating_add(was_waiting.into()).max(1);
        *self.queued = if self.at.is_some() { [turn, 0] } else { [0, turn] };
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.leave();
        lock(&self.back.waiters).remove(&self.ticket);
        // A slot that arrived after the client left goes to the next request. Close the channel first, or a slot might
        // arrive between this check and the drop.
        self.turn.close();
        if let Ok(seat) = self.turn.try_recv() {
            self.back.hand_over(self.back.release(&seat));
        }
    }
}

impl Slot {
    fn new(back: &Arc<ProxyState>, seat: Seat) -> Self {
        let session = Counted::begin(&seat.1.counters);
        seat.1.idle.needed(seat.1.counters.sessions.load(Ordering::Relaxed));
        Self { back: Arc::clone(back), seat, session: Some(session) }
    }

    /// Acquires a slot of a server, at once or after queueing. From then on `handle` is cancelled together with that
    /// server's sessions.
    ///
    /// # Errors
    /// See [`NoSlot`].
    pub(crate) async fn take(
        back: &Arc<ProxyState>,
        wish: &SelectionCriteria,
        served: Option<&Arc<Served>>,
        timer: &mut Timer,
        deadline: Millis,
        queued: &mut [u32; 2],
    ) -> Result<Self, NoSlot> {
        let (mut waiting, server) = {
            let mut pool = lock(&back.pool);
            // `del server` may have moved the servers.
            let server = wish.server.and_then(|place| {
                let wanted = back.servers.get(place)?;
                pool.find(place, |it| it.is(wanted))
            });
            let wish = &SelectionCriteria { server, ..*wish };
            match pool.ask(wish, time()) {
                Answer::Server(place) => {
                    let seat = back.seat(&pool, place, served);
                    drop(pool);
                    return seat.map(|seat| Self::new(back, seat)).ok_or(NoSlot::Nobody);
                }
                Answer::Nobody(Unavailable::NoServer) => return Err(NoSlot::Nobody),
                Answer::Nobody(Unavailable::QueueFull(place)) => {
                    return Err(NoSlot::Full(pool.who(place).cloned()));
                }
                Answer::Wait(ticket) => {
                    let (sender, turn) = oneshot::channel();
                    let waiter = Waiter { turn: sender, served: served.cloned() };
                    lock(&back.waiters).insert(ticket, waiter);
                    let place = pool.waits_for(ticket);
                    let server = place.and_then(|place| pool.who(place)).cloned();
                    let (counters, now) = match (&server, place) {
                        (Some(server), Some(place)) => (&server.counters, pool.queued_at(place)),
                        _ => (&back.back, pool.queued()),
                    };
                    counters.queued_max.fetch_max(now as u32, Ordering::Relaxed);
                    let (at, dequeued) = (place.zip(server.clone()), pool.dequeued(place));
                    (Waiting { back, ticket, turn, at, dequeued, queued }, server)
                }
            }
        };
        AWAITED.with_borrow_mut(|all| {
            all.entry(Arc::as_ptr(back).addr()).or_insert_with(|| Arc::downgrade(back));
        });
        // With `minconn`, this additional request may have raised the number of slots.
        back.serve_queue();
        match timer.within(deadline, &mut waiting.turn).await {
            Ok(Ok(seat)) => Ok(Self::new(back, seat)),
            Ok(Err(_)) => Err(NoSlot::Nobody),
            // The slot may have arrived at the last moment.
            Err(_) => match waiting.turn.try_recv() {
                Ok(seat) => Ok(Self::new(back, seat)),
                Err(_) => Err(NoSlot::Timeout(server)),
            },
        }
    }

    /// Reports the server's time to first byte, or its failure, for `balance leasttime`.
    pub(crate) fn report(&self, took: Duration, failed: bool) {
        if self.back.config.balance.algorithm == Algorithm::LeastTime {
            let mut pool = lock(&self.back.pool);
            if let Some(place) = pool.find(self.seat.0, |it| it.is(&self.seat.1)) {
                pool.report(place, took, failed);
            }
        }
    }

    /// Whether the server has a `maxconn` and no slot is free.
    pub(crate) fn is_last(&self) -> bool {
        if self.server().config.maxconn == 0 {
            return false;
        }
        let pool = lock(&self.back.pool);
        let place = pool.find(self.seat.0, |it| it.is(&self.seat.1));
        place.is_some_and(|at| pool.limit(at).is_some_and(|limit| pool.served(at) >= limit))
    }

    /// Closes idle connections that could keep the server from accepting this request's new connection. `is_shared`:
    /// threads take each other's idle connections (`tune.idle-pool.shared`).
    pub(crate) fn make_way(&self, spec: &ConnectSpec, is_shared: bool) {
        let server = self.server();
        let ServerState { config, idle, .. } = &**server;
        idle.make_way(spec);
        if !config.strict_maxconn && (config.maxconn == 0 || !is_shared) || idle.count() == 0 {
            return;
        }
        let pool = lock(&self.back.pool);
        let place = pool.find(self.seat.0, |it| it.is(server));
        let free = place.and_then(|at| Some(pool.limit(at)?.saturating_sub(pool.served(at))));
        // Read under the lock, so that no slot is assigned meanwhile.
        let waiting = idle.count();
        drop(pool);
        match free {
            Some(free) if config.strict_maxconn => idle.trim(free),
            // Close only the one that the new connection replaces: requests that have just got their slots need the
            // others.
            Some(free) if waiting > free.max(config.pool_low) => idle.close_one(spec),
            _ => {}
        }
    }

    /// Whether new requests now go to other servers, and none to this slot's server.
    pub(crate) fn is_passed_over(&self) -> bool {
        let pool = lock(&self.back.pool);
        let (place, in_use) = (pool.find(self.seat.0, |it| it.is(&self.seat.1)), pool.in_use());
        !in_use.is_empty() && place.is_none_or(|place| !in_use.contains(&place))
    }

    /// The server and its index in the backend.
    pub(crate) fn seat(&self) -> &Seat {
        &self.seat
    }

    /// The server.
    pub(crate) fn server(&self) -> &Arc<ServerState> {
        &self.seat.1
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // End the session before the next one starts on another thread, or `smax` would exceed `maxconn`.
        self.session = None;
        self.back.hand_over(self.back.release(&self.seat));
    }
}

/// Updates a pool with the progress of its servers' slow starts.
pub(crate) fn follow_slow_starts(pool: &mut Servers) {
    let mut place = 0;
    while let Some(server) = pool.who(place) {
        let throttle = lock(&server.health).throttle(time());
        pool.set_throttle(place, throttle);
        place += 1;
    }
}

/// Advances slow starts in backends with queued requests; call it once a second. The check thread does not do so for a
/// pool that a reload has replaced, nor in a stopping process.
pub fn warm_up_awaited() {
    AWAITED.with_borrow_mut(|all| {
        all.retain(|_, back| {
            let Some(back) = back.upgrade() else { return false };
            if back.servers.iter().all(|it| it.config.slow_start.is_none()) {
                return false;
            }
            follow_slow_starts(&mut lock(&back.pool));
            back.serve_queue();
            lock(&back.pool).queued_anywhere() > 0
        });
    });
}

/// The next queued request, and the server assigned to it.
type Next = Option<(Ticket, Seat)>;

impl ProxyState {
    /// Assigns free slots to queued requests. Call it after each change of servers.
    pub fn serve_queue(&self) {
        loop {
            let next = {
                let mut pool = lock(&self.pool);
                let next = pool.next(time());
                self.seated(&pool, next)
            };
            if next.is_none() {
                return;
            }
            self.hand_over(next);
        }
    }

    /// Fails these queued requests because there is no server for them.
    pub(crate) fn refuse(&self, tickets: &[Ticket]) {
        for ticket in tickets {
            lock(&self.waiters).remove(ticket);
        }
    }

    /// Frees a slot. Returns the queued request that gets it.
    fn release(&self, (place, server): &Seat) -> Next {
        let mut pool = lock(&self.pool);
        let next = match pool.find(*place, |it| it.is(server)) {
            Some(place) => pool.give_back(place, time()),
            // The server is gone, and its slots with it.
            None => pool.next(time()),
        };
        self.seated(&pool, next)
    }

    fn seated(&self, pool: &Servers, next: Option<(Ticket, usize)>) -> Next {
        let (ticket, place) = next?;
        let waiters = lock(&self.waiters);
        let served = waiters.get(&ticket).and_then(|waiter| waiter.served.as_ref());
        Some((ticket, self.seat(pool, place, served)?))
    }

    /// Records that the pool has assigned a slot at this index. This happens under the pool's lock: a thread that next
    /// takes the server out and cancels its sessions must find this one too, although its task may not have run yet.
    fn seat(&self, pool: &Servers, place: usize, served: Option<&Arc<Served>>) -> Option<Seat> {
        let server = pool.who(place)?;
        if let Some(served) = served {
            served.goes_to(self, Some(server));
        }
        Some((place, Arc::clone(server)))
    }

    /// Sends a slot to a queued request. If that request is gone, the next one gets the slot.
    fn hand_over(&self, mut next: Next) {
        while let Some((ticket, seat)) = next {
            let waiter = lock(&self.waiters).remove(&ticket);
            let refused = match waiter {
                Some(waiter) => waiter.turn.send(seat).err(),
                None => Some(seat),
            };
            let Some(seat) = refused else { return };
            next = self.release(&seat);
        }
    }
}
