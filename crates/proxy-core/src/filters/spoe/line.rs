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

use super::frame::{self, Action, Frame, Status};
use super::way::{Claim, Stage};
use super::{Code, EngineState};
use crate::pool::connection::{Agreed, Held};
use crate::state::World;
use crate::state::sessions::Timer;
use crate::state::slot::Slot;

thread_local! {
    /// This thread's pipelined connections.
    static LINES: RefCell<Vec<Rc<Line>>> = const { RefCell::new(Vec::new()) };
}

type Answer = Result<Vec<Action>, Status>;

/// A pipelined connection to an agent.
#[derive(Debug)]
pub(super) struct Line {
    engine: Arc<EngineState>,
    agreed: Agreed,
    /// The connection's slot at the agent's server. `emptied` is how often that server's idle pool had been emptied at
    /// the start.
    slot: Slot,
    emptied: u32,
    began: Millis,
    claim: Arc<Claim>,
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    /// What is to be sent.
    out: Vec<u8>,
    /// The sequence number of the next query.
    next: u64,
    /// The waiter for each ACK. A cancelled query stays here until its ACK arrives, or a stalled agent would get ever
    /// more queries.
    waiting: HashMap<(u64, u64), oneshot::Sender<Answer>>,
    /// When data was last received from the agent.
    heard: Millis,
    /// The connection accepts no more queries.
    over: bool,
    /// See [`Pipeline::yield_slot`].
    makes_way: bool,
    /// Wakes the connection's task when there is something to send.
    waker: Option<Waker>,
}

/// A query in progress. Dropping it cancels the wait for its ACK.
struct Asking<'a> {
    line: &'a Line,
    since: Millis,
    answered: bool,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        if self.answered {
            return;
        }
        // An agent that has sent nothing since the query may be hung.
        if self.line.state.borrow().heard <= self.since {
            self.line.end();
        } else {
            self.line.make_way();
        }
    }
}

/// Closes this thread's connections whose engines are not in the active generation. They hold server slots for which
/// the active engines would wait.
pub fn end_former(world: &World) {
    LINES.with_borrow(|lines| {
        let engines = || world.proxies.iter().flat_map(|proxy| super::engines(proxy));
        let is_former = |line: &&Rc<Line>| !engines().any(|it| Arc::ptr_eq(it, &line.engine));
        lines.iter().filter(is_former).for_each(|line| line.end());
    });
}

impl Line {
    /// Takes over a connection, and spawns its task.
    pub(super) fn begin(engine: &Arc<EngineState>, link: Held, slot: Slot) -> Rc<Self> {
        let emptied = slot.server().idle.emptied();
        let (engine, agreed) = (Arc::clone(engine), link.agreed);
        let state = RefCell::new(State { heard: clock::now(), ..State::default() });
        let (began, claim) = (clock::now(), Claim::of(&engine, Stage::Holds));
        let line = Rc::new(Self { engine, agreed, slot, emptied, began, claim, state });
        LINES.with_borrow_mut(|lines| lines.push(Rc::clone(&line)));
        tokio::task::spawn_local(Rc::clone(&line).carry(link));
        line.engine.freed.notify_waiters();
        line
    }

    /// This thread's connection with the fewest queries, if it has room for another. Ignores those that started before
    /// `since`.
    pub(super) fn find(engine: &Arc<EngineState>, since: Option<Millis>) -> Option<Rc<Self>> {
        LINES.with_borrow(|lines| {
            let own =
                lines.iter().filter(|line| Arc::ptr_eq(&line.engine, engine) && line.has_room());
            let own = own.filter(|line| since.is_none_or(|since| line.began >= since));
            own.min_by_key(|line| line.state.borrow().waiting.len()).cloned()
        })
    }

    fn has_room(&self) -> bool {
        let state = self.state.borrow();
        self.may_stay() && !state.over && state.waiting.len() < self.engine.config.most_waiting
    }

    /// Whether the server's idle pool has not been emptied since the connection started.
    fn may_stay(&self) -> bool {
        self.slot.server().idle.emptied() == self.emptied
    }

    /// Sends a query for the request with this number, and waits for the ACK.
    ///
    /// # Errors
    /// The payload is too large, or the connection has ended.
    pub(super) async fn ask(&self, request: u64, payload: &[u8]) -> Result<Vec<Action>, Code> {
        let (sender, answer) = oneshot::channel();
        {
            let mut state = self.state.borrow_mut();
            let of = frame::ids(request, state.next);
            let question = frame::notify(of, payload, self.agreed).map_err(|_| Code::TOO_BIG)?;
            state.next += 1;
            state.out.extend_from_slice(&question);
            state.waiting.insert(of, sender);
            state.waker.take().inspect(Waker::wake_by_ref);
        }
        let mut asking = Asking { line: self, since: clock::now(), answered: false };
        let answer = answer.await.unwrap_or(Err(Status::IO));
        asking.answered = true;
        answer.map_err(Code::from)
    }

    /// Gives up the slot if no other is free: another thread or engine, such as one on the other side of a reload, may
    /// have no connection at all. After the last ACK, the connection goes to the idle pool for the next holder of the
    /// slot.
    ///
    /// New queries have to wait for that ACK, so a busy connection continues until its slot is needed.
    pub(super) fn make_way(&self) {
        let is_idle = || self.state.borrow().waiting.values().all(oneshot::Sender::is_closed);
        if self.slot.is_last() && (is_idle() || self.claim.has_rival()) {
            self.state.borrow_mut().makes_way = true;
            self.end();
        }
    }

    /// Stops accepting queries, and closes the connection when no query is waiting.
    fn end(&self) {
        let mut state = self.state.borrow_mut();
        state.over = true;
        state.waker.take().inspect(Waker::wake_by_ref);
    }

    /// Sends queries and receives ACKs until the connection ends.
    async fn carry(self: Rc<Self>, mut link: Held) {
        let (mut timer, mut sent) = (Timer::default(), 0);
        let usual = self.slot.server().config.pool_purge.as_millis() as Millis;
        let patience = link.patience.unwrap_or(usual);
        let mut used = clock::now();
        let status = loop {
            // Check every second whether the connection is still needed.
            let look = clock::now() + 1000;
            let moved = poll_fn(|context| {
                if let Poll::Ready(status) = self.poll(context, &mut link.side, &mut sent) {
                    return Poll::Ready(Some(status));
                }
                timer.poll(context, look).map(|_| None)
            });
            if let Some(status) = moved.await {
                break status;
            }
            if self.slot.is_passed_over() {
                self.end();
            }
            let state = self.state.borrow();
            used = used.max(state.heard);
            if state.waiting.values().any(|waiter| !waiter.is_closed()) {
                used = clock::now();
            }
            let idle = used + patience <= clock::now() || !self.may_stay();
            if idle && state.waiting.values().all(oneshot::Sender::is_closed) {
                break Status::TIMEOUT;
            }
        };
        LINES.with_borrow_mut(|lines| lines.retain(|other| !Rc::ptr_eq(other, &self)));
        let waiting = {
            let mut state = self.state.borrow_mut();
            state.over = true;
            std::mem::take(&mut state.waiting)
        };
        let is_sound = status == Status::TIMEOUT && waiting.is_empty() && self.may_stay();
        if is_sound && self.state.borrow().makes_way {
            return self.engine.keep(link, self.slot.server());
        }
        for waiter in waiting.into_values() {
            let _ = waiter.send(Err(status));
        }
        // The agent may have closed already.
        let farewell = frame::disconnect(status);
        let parting = link.side.stream.send(&farewell);
        let _ = timer.within(clock::now() + 1000, parting).await;
    }

    /// Ready when the connection is over, with the reason.
    fn poll(&self, context: &mut Context<'_>, side: &mut Side, sent: &mut usize) -> Poll<Status> {
        let mut state = self.state.borrow_mut();
        while *sent < state.out.len() {
            match side.stream.poll_send(context, &state.out[*sent..], b"") {
                Poll::Ready(Ok(length)) => *sent += length,
                Poll::Ready(Err(_)) => return Poll::Ready(Status::IO),
                Poll::Pending => break,
            }
        }
        if *sent == state.out.len() {
            state.out.clear();
            *sent = 0;
            if let Poll::Ready(Err(_)) = side.stream.poll_flush(context) {
                return Poll::Ready(Status::IO);
            }
        }
        loop {
            match frame::read(side.input.bytes(), self.agreed.largest) {
                Err(status) => return Poll::Ready(status),
                Ok(Some((frame, length))) => {
                    side.input.consume(length);
                    match frame {
                        Frame::Ack { of, actions } => {
                            if let Some(waiter) = state.waiting.remove(&of) {
                                // The query may have been cancelled.
                                let _ = waiter.send(Ok(actions));
                            }
                        }
                        Frame::Disconnect(status) => return Poll::Ready(status),
                        Frame::Hello(_) | Frame::Other => {}
                    }
                }
                Ok(None) => match side.input.poll_fill(context, &mut side.stream) {
                    Poll::Ready(Ok(1..)) => state.heard = clock::now(),
                    Poll::Ready(_) => return Poll::Ready(Status::IO),
                    Poll::Pending => break,
                },
            }
        }
        if state.over && state.waiting.values().all(oneshot::Sender::is_closed) {
            return Poll::Ready(Status::TIMEOUT);
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}
