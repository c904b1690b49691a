//! Connections to agents that take several questions at a time (`option pipelining`). Each belongs to a thread, whose
//! sessions share it; answers may come in any order.
//!
//! As in HAProxy another connection is made only when more questions wait than were answered in the last second.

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
    /// Those of this thread that take more questions.
    static LINES: RefCell<Vec<Rc<Line>>> = const { RefCell::new(Vec::new()) };
}

type Answer = Result<Vec<Action>, Status>;

/// A connection to an agent.
#[derive(Debug)]
pub(super) struct Line {
    engine: Arc<EngineState>,
    agreed: Agreed,
    /// What it takes at the agent's server, and what was said to that until it began.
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
    /// The number of the next question.
    next: u64,
    /// Who waits for which answer. Who has given up is here until the answer comes, or the agent would get ever
    /// more of what it does not answer.
    waiting: HashMap<(u64, u64), oneshot::Sender<Answer>>,
    /// When the agent said something last.
    heard: Millis,
    /// It takes no more questions.
    over: bool,
    /// See [`Line::make_way`].
    makes_way: bool,
    /// Whom to wake when there is something to send.
    waker: Option<Waker>,
}

/// A question that is asked: nobody waits for its answer once this is dropped.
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
        // An agent that says nothing at all may never do so again.
        if self.line.state.borrow().heard <= self.since {
            self.line.end();
        } else {
            self.line.make_way();
        }
    }
}

/// Ends the connections of this thread whose engines the configuration in force does not have. They hold slots at their
/// servers, which its own engines would wait for.
pub fn end_former(world: &World) {
    LINES.with_borrow(|lines| {
        let engines = || world.proxies.iter().flat_map(|proxy| super::engines(proxy));
        let is_former = |line: &&Rc<Line>| !engines().any(|it| Arc::ptr_eq(it, &line.engine));
        lines.iter().filter(is_former).for_each(|line| line.end());
    });
}

impl Line {
    /// Takes a connection over.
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

    /// The connection of this thread that has the fewest questions, if it takes one more. None that began before `since`.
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

    /// Its server has not been told to close its connections.
    fn may_stay(&self) -> bool {
        self.slot.server().idle.emptied() == self.emptied
    }

    /// Asks a question about the request with this number.
    ///
    /// # Errors
    /// It is too large, or the connection has ended.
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

    /// Gives up its slot if no other is free: another thread or engine may have no connection at all, such as that of the
    /// other side of a reload. After the last answer its connection waits for whoever gets the slot.
    ///
    /// New questions have to wait for that answer. So a busy connection goes on until somebody needs its slot.
    pub(super) fn make_way(&self) {
        let is_idle = || self.state.borrow().waiting.values().all(oneshot::Sender::is_closed);
        if self.slot.is_last() && (is_idle() || self.claim.has_rival()) {
            self.state.borrow_mut().makes_way = true;
            self.end();
        }
    }

    /// Takes no more questions, and closes the connection when nobody waits any more.
    fn end(&self) {
        let mut state = self.state.borrow_mut();
        state.over = true;
        state.waker.take().inspect(Waker::wake_by_ref);
    }

    /// Moves questions and answers, until the connection is over.
    async fn carry(self: Rc<Self>, mut link: Held) {
        let (mut timer, mut sent) = (Timer::default(), 0);
        let usual = self.slot.server().config.pool_purge.as_millis() as Millis;
        let patience = link.patience.unwrap_or(usual);
        let mut used = clock::now();
        let status = loop {
            // It is looked at each second: nobody may need it any more.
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
        // It may have gone already.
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
                                // Who has given up does not need it.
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
