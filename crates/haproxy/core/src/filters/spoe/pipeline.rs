//! Connections to agents that accept several queries at a time (`option pipelining`). Each belongs to a thread, whose
//! sessions share it; ACKs may arrive in any order.
//!
//! As in HAProxy, another connection is opened only when more queries are waiting than were acknowledged in the last
//! second.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use proxy_io::clock::{self, Millis};
use proxy_transport::side::Side;
use tokio::sync::oneshot;

use super::acquire::{Claim, ClaimState};
use super::frame::{self, Action, Frame, Status};
use super::{EngineState, ErrorCode};
use crate::pool::connection::{AgentCapabilities, ServerConnection};
use crate::state::Generation;
use crate::state::sessions::Timer;
use crate::state::slot::Slot;

thread_local! {
    /// This thread's pipelined connections.
    static PIPELINES: RefCell<Vec<Rc<Pipeline>>> = const { RefCell::new(Vec::new()) };
}

type AckResult = Result<Vec<Action>, Status>;

/// A pipelined connection to an agent.
#[derive(Debug)]
pub(super) struct Pipeline {
    engine: Arc<EngineState>,
    agreed: AgentCapabilities,
    /// The connection's slot at the agent's server. `emptied` is how often that server's idle pool had been emptied at
    /// the start.
    slot: Slot,
    emptied: u32,
    started: Millis,
    claim: Arc<Claim>,
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The bytes to send.
    out: Vec<u8>,
    /// The sequence number of the next query.
    next: u64,
    /// The waiter for each ACK. A cancelled query stays here until its ACK arrives, or a stalled agent would get ever
    /// more queries.
    waiting: HashMap<(u64, u64), oneshot::Sender<AckResult>>,
    /// When data was last received from the agent.
    last_received: Millis,
    /// The connection accepts no more queries.
    closing: bool,
    /// See [`Pipeline::yield_slot`].
    yields_slot: bool,
    /// Wakes the connection's task when there is something to send.
    waker: Option<Waker>,
}

/// A query in progress. Dropping it cancels the wait for its ACK.
struct PendingQuery<'a> {
    pipeline: &'a Pipeline,
    since: Millis,
    acked: bool,
}

impl Drop for PendingQuery<'_> {
    fn drop(&mut self) {
        if self.acked {
            return;
        }
        // An agent that has sent nothing since the query may be hung.
        if self.pipeline.state.borrow().last_received <= self.since {
            self.pipeline.close();
        } else {
            self.pipeline.yield_slot();
        }
    }
}

/// Closes this thread's connections whose engines are not in the active generation. They hold server slots for which
/// the active engines would wait.
pub fn close_old_pipelines(generation: &Generation) {
    PIPELINES.with_borrow(|pipelines| {
        let engines = || generation.proxies.iter().flat_map(|proxy| super::engines(proxy));
        let is_old =
            |pipeline: &&Rc<Pipeline>| !engines().any(|it| Arc::ptr_eq(it, &pipeline.engine));
        pipelines.iter().filter(is_old).for_each(|pipeline| pipeline.close());
    });
}

impl Pipeline {
    /// Takes over a connection, and spawns its task.
    pub(super) fn start(
        engine: &Arc<EngineState>,
        connection: Box<ServerConnection>,
        slot: Slot,
    ) -> Rc<Self> {
        let emptied = slot.server().idle.epoch();
        let (engine, agreed) = (Arc::clone(engine), connection.agent_capabilities);
        let state = RefCell::new(State { last_received: clock::now(), ..State::default() });
        let (started, claim) = (clock::now(), Claim::of(&engine, ClaimState::Holding));
        let pipeline = Rc::new(Self { engine, agreed, slot, emptied, started, claim, state });
        PIPELINES.with_borrow_mut(|pipelines| pipelines.push(Rc::clone(&pipeline)));
        tokio::task::spawn_local(Rc::clone(&pipeline).run(connection));
        pipeline.engine.freed.notify_waiters();
        pipeline
    }

    /// This thread's connection with the fewest queries, if it has room for another. Ignores those that started before
    /// `since`.
    pub(super) fn find(engine: &Arc<EngineState>, since: Option<Millis>) -> Option<Rc<Self>> {
        PIPELINES.with_borrow(|pipelines| {
            let own = pipelines
                .iter()
                .filter(|pipeline| Arc::ptr_eq(&pipeline.engine, engine) && pipeline.has_room());
            let own = own.filter(|pipeline| since.is_none_or(|since| pipeline.started >= since));
            own.min_by_key(|pipeline| pipeline.state.borrow().waiting.len()).cloned()
        })
    }

    fn has_room(&self) -> bool {
        let state = self.state.borrow();
        self.may_stay()
            && !state.closing
            && state.waiting.len() < self.engine.config.max_waiting_frames
    }

    /// Whether the server's idle pool has not been emptied since the connection started.
    fn may_stay(&self) -> bool {
        self.slot.server().idle.epoch() == self.emptied
    }

    /// Sends a query for the request with this number, and waits for the ACK.
    ///
    /// # Errors
    /// The payload is too large, or the connection has ended.
    pub(super) async fn query(
        &self,
        request: u64,
        payload: &[u8],
    ) -> Result<Vec<Action>, ErrorCode> {
        let (sender, response) = oneshot::channel();
        {
            let mut state = self.state.borrow_mut();
            let ids = frame::ids(request, state.next);
            let notification =
                frame::notify(ids, payload, self.agreed).map_err(|_| ErrorCode::TOO_BIG)?;
            state.next += 1;
            state.out.extend_from_slice(&notification);
            state.waiting.insert(ids, sender);
            state.waker.take().inspect(Waker::wake_by_ref);
        }
        let mut pending = PendingQuery { pipeline: self, since: clock::now(), acked: false };
        let response = response.await.unwrap_or(Err(Status::IO));
        pending.acked = true;
        response.map_err(ErrorCode::from)
    }

    /// Gives up the slot if no other is free: another thread or engine, such as one on the other side of a reload, may
    /// have no connection at all. After the last ACK, the connection goes to the idle pool for the next holder of the
    /// slot.
    ///
    /// New queries have to wait for that ACK, so a busy connection continues until its slot is needed.
    pub(super) fn yield_slot(&self) {
        let is_idle = || self.state.borrow().waiting.values().all(oneshot::Sender::is_closed);
        if self.slot.is_last() && (is_idle() || self.claim.is_contended()) {
            self.state.borrow_mut().yields_slot = true;
            self.close();
        }
    }

    /// Stops accepting queries, and closes the connection when no query is waiting.
    fn close(&self) {
        let mut state = self.state.borrow_mut();
        state.closing = true;
        state.waker.take().inspect(Waker::wake_by_ref);
    }

    /// Sends queries and receives ACKs until the connection ends.
    async fn run(self: Rc<Self>, mut connection: Box<ServerConnection>) {
        let (mut timer, mut sent) = (Timer::default(), 0);
        let default_timeout = self.slot.server().config.pool_purge.as_millis() as Millis;
        let idle_timeout = connection.idle_timeout.unwrap_or(default_timeout);
        let mut used = clock::now();
        let status = loop {
            // Check every second whether the connection is still needed.
            let next_check = clock::now() + 1000;
            let polled = poll_fn(|context| {
                if let Poll::Ready(status) = self.poll(context, &mut connection.side, &mut sent) {
                    return Poll::Ready(Some(status));
                }
                timer.poll(context, next_check).map(|_| None)
            });
            if let Some(status) = polled.await {
                break status;
            }
            if self.slot.is_out_of_rotation() {
                self.close();
            }
            let state = self.state.borrow();
            used = used.max(state.last_received);
            if state.waiting.values().any(|waiter| !waiter.is_closed()) {
                used = clock::now();
            }
            let idle = used + idle_timeout <= clock::now() || !self.may_stay();
            if idle && state.waiting.values().all(oneshot::Sender::is_closed) {
                break Status::TIMEOUT;
            }
        };
        PIPELINES.with_borrow_mut(|pipelines| pipelines.retain(|other| !Rc::ptr_eq(other, &self)));
        let waiting = {
            let mut state = self.state.borrow_mut();
            state.closing = true;
            std::mem::take(&mut state.waiting)
        };
        let is_reusable = status == Status::TIMEOUT && waiting.is_empty() && self.may_stay();
        if is_reusable && self.state.borrow().yields_slot {
            return self.engine.keep_idle(connection, self.slot.server());
        }
        for waiter in waiting.into_values() {
            let _ = waiter.send(Err(status));
        }
        // The agent may have closed already.
        let disconnect = frame::disconnect(status);
        let sending = connection.side.transport.send(&disconnect);
        let _ = timer.within(clock::now() + 1000, sending).await;
    }

    /// Ready when the connection is over, with the reason.
    fn poll(&self, context: &mut Context<'_>, side: &mut Side, sent: &mut usize) -> Poll<Status> {
        let mut state = self.state.borrow_mut();
        while *sent < state.out.len() {
            match side.transport.poll_send(context, &state.out[*sent..], b"") {
                Poll::Ready(Ok(length)) => *sent += length,
                Poll::Ready(Err(_)) => return Poll::Ready(Status::IO),
                Poll::Pending => break,
            }
        }
        if *sent == state.out.len() {
            state.out.clear();
            *sent = 0;
            if let Poll::Ready(Err(_)) = side.transport.poll_flush(context) {
                return Poll::Ready(Status::IO);
            }
        }
        loop {
            match frame::read(side.input.bytes(), self.agreed.max_frame_size) {
                Err(status) => return Poll::Ready(status),
                Ok(Some((frame, length))) => {
                    side.input.consume(length);
                    match frame {
                        Frame::Ack { ids, actions } => {
                            if let Some(waiter) = state.waiting.remove(&ids) {
                                // The query may have been cancelled.
                                let _ = waiter.send(Ok(actions));
                            }
                        }
                        Frame::Disconnect(status) => return Poll::Ready(status),
                        Frame::Hello(_) | Frame::Other => {}
                    }
                }
                Ok(None) => match side.input.poll_fill(context, &mut side.transport) {
                    Poll::Ready(Ok(1..)) => state.last_received = clock::now(),
                    Poll::Ready(_) => return Poll::Ready(Status::IO),
                    Poll::Pending => break,
                },
            }
        }
        if state.closing && state.waiting.values().all(oneshot::Sender::is_closed) {
            return Poll::Ready(Status::TIMEOUT);
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}
