//! A keep-alive connection between two requests. Most connections are idle most of the time, so this holds only
//! connection state and nothing of a request.

use std::task::{Context, Poll, ready};

use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;

use super::{ClientProtocol, Session};
use crate::state::CountedSession;
use crate::state::draining::CLOSE_GRACE;
use crate::state::sessions::{SessionHandle, Timer};
use crate::txn::{SessionState, Transaction};
use crate::upstream::private::PrivateConnections;

/// A session without a request.
#[derive(Debug)]
pub(crate) struct IdleSession {
    state: SessionState,
    stream: Transport,
    timer: Timer,
    ready_at: Millis,
    extras: Option<Box<Extras>>,
    counted: Option<CountedSession>,
}

/// State that few idle connections have.
#[derive(Debug, Default)]
struct Extras {
    /// Pipelined bytes of the next request.
    input: Buffer,
    private_connections: PrivateConnections,
}

impl From<Box<Session>> for IdleSession {
    /// Drops the state of the finished request.
    fn from(mut session: Box<Session>) -> Self {
        // `Transaction::into_session_state` would copy the whole transaction out of the box first.
        let rule_state = session.txn.take_rule_state();
        let Transaction { generation, front, client, handle, .. } = session.txn;
        let state = SessionState { generation, front, client, handle, rule_state };
        let Session { client, timer, private_connections, registration: (counted, _), .. } =
            *session;
        let Side { transport: stream, input, .. } = client;
        let is_empty = input.is_empty() && private_connections.is_empty();
        let extras = (!is_empty).then(|| Box::new(Extras { input, private_connections }));
        Self { state, stream, timer, ready_at: clock::now(), extras, counted }
    }
}

impl IdleSession {
    /// Waits for the first bytes of the next request. `None`: the connection ends, without a log line.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Buffer>> {
        let input = ready!(self.poll_input(context));
        if input.is_none() {
            self.stream.send_close_notify();
        }
        Poll::Ready(input)
    }

    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Option<Buffer>> {
        let mut input = self.extras.as_mut().map(|extras| std::mem::take(&mut extras.input));
        let input = input.get_or_insert_default();
        if !input.is_empty() {
            return Poll::Ready(Some(std::mem::take(input)));
        }
        if let Poll::Ready(read) = input.poll_fill(context, &mut self.stream) {
            return Poll::Ready(matches!(read, Ok(1..)).then(|| std::mem::take(input)));
        }
        let timeouts = &self.state.front().config.timeouts;
        let client = clock::span(timeouts.client);
        let mut timeout = clock::span(timeouts.keep_alive.or(timeouts.request)).min(client);
        // Serve a request that is already in flight: the client could not know that the connection is closing.
        if self.should_close() && !self.stream.has_unread() {
            timeout = timeout.min(CLOSE_GRACE);
        }
        self.timer.poll(context, self.ready_at.saturating_add(timeout)).map(|_| None)
    }

    /// `option idle-close-on-response`: whether the connection closes only with its next response. That no longer holds
    /// once `hard-stop-after` has expired for its generation.
    fn closes_on_response(&self) -> bool {
        let overdue = || *self.state.generation.process.draining.overdue.borrow();
        self.state.front().config.options.idle_close_on_response
            && !self.state.handle().is_some_and(|it| it.is_older(overdue()))
    }

    /// Whether this idle connection should close, because the process is stopping or the session was asked to close.
    fn should_close(&self) -> bool {
        let is_closing = self.state.handle().is_some_and(SessionHandle::is_closing);
        !self.closes_on_response() && (is_closing || self.state.is_stopping())
    }

    /// Whether a reload calls for [`Self::adopt_generation`].
    pub(crate) fn take_reload_notice(&self) -> bool {
        self.state.handle().is_some_and(SessionHandle::take_reload_notice)
    }

    /// Migrates to the active generation. If that is impossible, the connection closes as at a stop: a much later
    /// request would follow withdrawn rules, to servers that may be gone.
    pub(crate) fn adopt_generation(self) -> Self {
        let mut txn = self.state.into_transaction(true, self.ready_at);
        let is_current = txn.migrate();
        let state = txn.into_session_state();
        if let Some(handle) = state.handle().filter(|_| !is_current) {
            handle.close_when_idle();
        }
        Self { state, ..self }
    }

    /// Creates the session for the next request, whose first bytes are `input`.
    pub(crate) fn resume(self, input: Buffer) -> Box<Session> {
        let Self { state, stream, timer, ready_at, extras: more, counted } = self;
        let Extras { private_connections, .. } = more.map(|extras| *extras).unwrap_or_default();
        let is_independent = state.front().config.options.independent_streams;
        let client = Side { input, is_independent, ..Side::new(stream) };
        let mut session = Session::for_request(state, ready_at, client, timer, (counted, None));
        session.private_connections = private_connections;
        session.protocol = ClientProtocol::Http1;
        session
    }
}
