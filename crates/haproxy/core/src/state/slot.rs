//! Server slots. A slot permits one request; when dropped, it is handed to the next queued request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use proxy_io::clock::Millis;
use proxy_io::lock::lock;
use proxy_select::select::{Algorithm, Assignment, SelectionCriteria, Ticket, Unavailable};
use tokio::sync::oneshot;

use super::sessions::{SessionHandle, Timer};
use super::{CountedSession, IndexedServer, ProxyState, ServerState, Servers, time};
use crate::pool::spec::ConnectSpec;

/// The deadline of a request that must not queue for a slot.
pub(crate) const NO_WAIT: Millis = 0;

thread_local! {
    /// Backends in which requests of this thread may be queued, by memory address.
    static QUEUED_BACKENDS: RefCell<BTreeMap<usize, Weak<ProxyState>>> = const { RefCell::new(BTreeMap::new()) };
}

/// A permit to use a server.
#[derive(Debug)]
pub(crate) struct Slot {
    back: Arc<ProxyState>,
    indexed_server: IndexedServer,
    /// Counts as a session of the server.
    session: Option<CountedSession>,
}

/// Why there is no slot.
#[derive(Clone, Debug)]
pub(crate) enum NoSlot {
    /// No server can be used.
    NoServer,
    /// `maxqueue`: the queue of the only eligible server is full.
    Full(Option<Arc<ServerState>>),
    /// `timeout queue`; with the server, if the request waited for a specific one.
    Timeout(Option<Arc<ServerState>>),
}

/// A queued request, as seen by the tasks that release slots.
#[derive(Debug)]
pub struct Waiter {
    sender: oneshot::Sender<IndexedServer>,
    handle: Option<Arc<SessionHandle>>,
}

/// An entry in the queue, which is removed when this is dropped.
struct QueueEntry<'a> {
    back: &'a Arc<ProxyState>,
    ticket: Ticket,
    receiver: oneshot::Receiver<IndexedServer>,
    /// The server that is waited for; `None`: any.
    server: Option<IndexedServer>,
    /// [`Servers::dequeued`] when the request was queued.
    dequeued: u32,
    /// `%sq` and `%bq`
    queued: &'a mut [u32; 2],
}

impl QueueEntry<'_> {
    /// Leaves the queue, and records the position at which the request was served, or would have been next. With
    /// priorities that differs from the position at which it entered.
    fn leave(&mut self) {
        let mut pool = lock(&self.back.pool);
        let was_waiting = pool.withdraw(self.ticket);
        let dequeued = match &self.server {
            Some((index, server)) => {
                pool.find(*index, |it| it.is(server)).map(|index| pool.dequeued(Some(index)))
            }
            None => Some(pool.dequeued(None)),
        };
        let served = dequeued.map_or(0, |now| now.wrapping_sub(self.dequeued));
        let position = served.saturating_add(was_waiting.into()).max(1);
        *self.queued = if self.server.is_some() { [position, 0] } else { [0, position] };
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        self.leave();
        lock(&self.back.waiters).remove(&self.ticket);
        // A slot that arrived after the client left goes to the next request. Close the channel first, or a slot might
        // arrive between this check and the drop.
        self.receiver.close();
        if let Ok(assigned) = self.receiver.try_recv() {
            self.back.hand_over(self.back.release(&assigned));
        }
    }
}

impl Slot {
    fn new(back: &Arc<ProxyState>, assigned: IndexedServer) -> Self {
        let session = CountedSession::start(&assigned.1.counters);
        assigned.1.idle.record_demand(assigned.1.counters.sessions.load(Ordering::Relaxed));
        Self { back: Arc::clone(back), indexed_server: assigned, session: Some(session) }
    }

    /// Acquires a slot of a server, at once or after queueing. From then on `handle` is cancelled together with that
    /// server's sessions.
    pub(crate) async fn acquire(
        back: &Arc<ProxyState>,
        criteria: &SelectionCriteria,
        handle: Option<&Arc<SessionHandle>>,
        timer: &mut Timer,
        deadline: Millis,
        queued: &mut [u32; 2],
    ) -> Result<Self, NoSlot> {
        let (mut waiting, server) = {
            let mut pool = lock(&back.pool);
            // `del server` may have moved the servers.
            let server = criteria.server.and_then(|index| {
                let wanted = back.servers.get(index)?;
                pool.find(index, |it| it.is(wanted))
            });
            let criteria = &SelectionCriteria { server, ..*criteria };
            match pool.assign(criteria, time()) {
                Assignment::Server(index) => {
                    let assigned = back.assign(&pool, index, handle);
                    drop(pool);
                    return assigned
                        .map(|assigned| Self::new(back, assigned))
                        .ok_or(NoSlot::NoServer);
                }
                Assignment::Unavailable(Unavailable::NoServer) => return Err(NoSlot::NoServer),
                Assignment::Unavailable(Unavailable::QueueFull(index)) => {
                    return Err(NoSlot::Full(pool.handle(index).cloned()));
                }
                Assignment::Wait(ticket) => {
                    let (sender, receiver) = oneshot::channel();
                    let waiter = Waiter { sender, handle: handle.cloned() };
                    lock(&back.waiters).insert(ticket, waiter);
                    let index = pool.waits_for(ticket);
                    let server = index.and_then(|index| pool.handle(index)).cloned();
                    let (counters, now) = match (&server, index) {
                        (Some(server), Some(index)) => (&server.counters, pool.queued_at(index)),
                        _ => (&back.back, pool.queued()),
                    };
                    counters.queued_max.fetch_max(now as u32, Ordering::Relaxed);
                    let (at, dequeued) = (index.zip(server.clone()), pool.dequeued(index));
                    (QueueEntry { back, ticket, receiver, server: at, dequeued, queued }, server)
                }
            }
        };
        QUEUED_BACKENDS.with_borrow_mut(|all| {
            all.entry(Arc::as_ptr(back).addr()).or_insert_with(|| Arc::downgrade(back));
        });
        // With `minconn`, this additional request may have raised the number of slots.
        back.serve_queue();
        match timer.within(deadline, &mut waiting.receiver).await {
            Ok(Ok(assigned)) => Ok(Self::new(back, assigned)),
            Ok(Err(_)) => Err(NoSlot::NoServer),
            // The slot may have arrived at the last moment.
            Err(_) => match waiting.receiver.try_recv() {
                Ok(assigned) => Ok(Self::new(back, assigned)),
                Err(_) => Err(NoSlot::Timeout(server)),
            },
        }
    }

    /// Reports the server's time to first byte, or its failure, for `balance leasttime`.
    pub(crate) fn report(&self, took: Duration, failed: bool) {
        if self.back.config.balance.algorithm == Algorithm::LeastTime {
            let mut pool = lock(&self.back.pool);
            if let Some(index) =
                pool.find(self.indexed_server.0, |it| it.is(&self.indexed_server.1))
            {
                pool.report(index, took, failed);
            }
        }
    }

    /// Whether the server has a `maxconn` and no slot is free.
    pub(crate) fn is_last(&self) -> bool {
        if self.server().config.maxconn == 0 {
            return false;
        }
        let pool = lock(&self.back.pool);
        let index = pool.find(self.indexed_server.0, |it| it.is(&self.indexed_server.1));
        index.is_some_and(|at| pool.limit(at).is_some_and(|limit| pool.served(at) >= limit))
    }

    /// Closes idle connections that could keep the server from accepting this request's new connection. `is_shared`:
    /// threads take each other's idle connections (`tune.idle-pool.shared`).
    pub(crate) fn evict_idle(&self, spec: &ConnectSpec, is_shared: bool) {
        let server = self.server();
        let ServerState { config, idle, .. } = &**server;
        idle.evict_fastcgi(spec);
        if !config.strict_maxconn && (config.maxconn == 0 || !is_shared) || idle.count() == 0 {
            return;
        }
        let pool = lock(&self.back.pool);
        let index = pool.find(self.indexed_server.0, |it| it.is(server));
        let free = index.and_then(|at| Some(pool.limit(at)?.saturating_sub(pool.served(at))));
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
    pub(crate) fn is_out_of_rotation(&self) -> bool {
        let pool = lock(&self.back.pool);
        let (index, in_use) =
            (pool.find(self.indexed_server.0, |it| it.is(&self.indexed_server.1)), pool.in_use());
        !in_use.is_empty() && index.is_none_or(|index| in_use.binary_search(&index).is_err())
    }

    /// The server and its index in the backend.
    pub(crate) fn indexed_server(&self) -> &IndexedServer {
        &self.indexed_server
    }

    pub(crate) fn server(&self) -> &Arc<ServerState> {
        &self.indexed_server.1
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // End the session before the next one starts on another thread, or `smax` would exceed `maxconn`.
        self.session = None;
        self.back.hand_over(self.back.release(&self.indexed_server));
    }
}

/// Updates a pool with the progress of its servers' slow starts.
pub(crate) fn update_slow_starts(pool: &mut Servers) {
    let mut index = 0;
    while let Some(server) = pool.handle(index) {
        let throttle = lock(&server.health).throttle(time());
        pool.set_throttle(index, throttle);
        index += 1;
    }
}

/// Advances slow starts in backends with queued requests; call it once a second. The check thread does not do so for a
/// pool that a reload has replaced, nor in a stopping process.
pub fn advance_queued_slow_starts() {
    QUEUED_BACKENDS.with_borrow_mut(|all| {
        all.retain(|_, back| {
            let Some(back) = back.upgrade() else { return false };
            if back.servers.iter().all(|it| it.config.slow_start.is_none()) {
                return false;
            }
            update_slow_starts(&mut lock(&back.pool));
            back.serve_queue();
            lock(&back.pool).queued_anywhere() > 0
        });
    });
}

/// The next queued request, and the server assigned to it.
type NextWaiter = Option<(Ticket, IndexedServer)>;

impl ProxyState {
    /// Assigns free slots to queued requests. Call it after each change of servers.
    pub fn serve_queue(&self) {
        loop {
            let next = {
                let mut pool = lock(&self.pool);
                let next = pool.next(time());
                self.assign_next(&pool, next)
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
    fn release(&self, (index, server): &IndexedServer) -> NextWaiter {
        let mut pool = lock(&self.pool);
        let next = match pool.find(*index, |it| it.is(server)) {
            Some(index) => pool.release(index, time()),
            // The server is gone, and its slots with it.
            None => pool.next(time()),
        };
        self.assign_next(&pool, next)
    }

    fn assign_next(&self, pool: &Servers, next: Option<(Ticket, usize)>) -> NextWaiter {
        let (ticket, index) = next?;
        let waiters = lock(&self.waiters);
        let handle = waiters.get(&ticket).and_then(|waiter| waiter.handle.as_ref());
        Some((ticket, self.assign(pool, index, handle)?))
    }

    /// Records that the pool has assigned a slot at this index. This happens under the pool's lock: a thread that next
    /// takes the server out and cancels its sessions must find this one too, although its task may not have run yet.
    fn assign(
        &self,
        pool: &Servers,
        index: usize,
        handle: Option<&Arc<SessionHandle>>,
    ) -> Option<IndexedServer> {
        let server = pool.handle(index)?;
        if let Some(handle) = handle {
            handle.set_target(self, Some(server));
        }
        Some((index, Arc::clone(server)))
    }

    /// Sends a slot to a queued request. If that request is gone, the next one gets the slot.
    fn hand_over(&self, mut next: NextWaiter) {
        while let Some((ticket, assigned)) = next {
            let waiter = lock(&self.waiters).remove(&ticket);
            let refused = match waiter {
                Some(waiter) => waiter.sender.send(assigned).err(),
                None => Some(assigned),
            };
            let Some(assigned) = refused else { return };
            next = self.release(&assigned);
        }
    }
}
