//! A keep-alive connection between two requests. Most connections are idle most of the time, so this holds only
//! connection state and nothing of a request.

use std::task::{Context, Poll, ready};

use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;

use super::{ClientProtocol, Session};
use crate::state::Counted;
use crate::state::draining::RESPITE;
use crate::state::sessions::{Served, Timer};
use crate::txn::{SessionState, Transaction};
use crate::upstream::private::OwnLinks;

/// A session without a request.
#[derive(Debug)]
pub(crate) struct Waiting {
    state: SessionState,
    stream: Stream,
    timer: Timer,
    ready: Millis,
    more: Option<Box<More>>,
    counted: Option<Counted>,
}

/// State that few idle connections have.
#[derive(Debug, Default)]
struct More {
    /// Pipelined bytes of the next request.
    input: Buffer,
    own: OwnLinks,
}

impl From<Box<Session>> for Waiting {
    /// Drops the state of the finished request.
    fn from(mut session: Box<Session>) -> Self {
        // `Transaction::into_session_state` would copy the whole transaction out of the box first.
        let added = session.txn.leave();
        let Transaction { world, front, client, served, .. } = session.txn;
        let state = SessionState { world, front, client, served, added };
        let Session { client, timer, own, counted: (counted, _), .. } = *session;
        let Side { stream, input, .. } = client;
        let nothing = input.is_empty() && own.is_empty();
        let more = (!nothing).then(|| Box::new(More { input, own }));
        Self { state, stream, timer, ready: clock::now(), more, counted }
    }
}

impl Waiting {
    /// Waits for the first bytes of the next request. `None`: the connection ends, without a log line.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Buffer>> {
        let input = ready!(self.poll_input(context));
        if input.is_none() {
            self.stream.say_farewell();
        }
        Poll::Ready(input)
    }

    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Option<Buffer>> {
        let mut input = self.more.as_mut().map(|more| std::mem::take(&mut more.input));
        let input = input.get_or_insert_default();
        if !input.is_empty() {
            return Poll::Ready(Some(std::mem::take(input)));
        }
        if let Poll::Ready(read) = input.poll_fill(context, &mut self.stream) {
            return Poll::Ready(matches!(read, Ok(1..)).then(|| std::mem::take(input)));
        }
        let times = &self.state.front().config.timeouts;
        let client = clock::span(times.client);
        let mut time = clock::span(times.keep_alive.or(times.request)).min(client);
        // Serve a request that is already in flight: the client could not know that the connection is closing.
        if self.is_to_end() && !self.stream.has_unread() {
            time = time.min(RESPITE);
        }
        self.timer.poll(context, self.ready.saturating_add(time)).map(|_| None)
    }

    /// `option idle-close-on-response`: whether the connection closes only with its next response. That no longer holds
    /// once `hard-stop-after` has expired for its generation.
    fn is_patient(&self) -> bool {
        let overdue = || *self.state.world.process.former.overdue.borrow();
        self.state.front().config.options.idle_close_on_response
            && !self.state.served().is_some_and(|it| it.is_older(overdue()))
    }

    /// Whether this idle connection should close, because the process is stopping or the session was asked to close.
    fn is_to_end(&self) -> bool {
        let is_parting = self.state.served().is_some_and(Served::is_parting);
        !self.is_patient() && (is_parting || self.state.is_stopping())
    }

    /// Whether a reload calls for [`Self::adopt_generation`].
    pub(crate) fn take_reminder(&self) -> bool {
        self.state.served().is_some_and(Served::take_reminder)
    }

    /// Migrates to the active generation. If that is impossible, the connection closes as at a stop: a much later
    /// request would follow withdrawn rules, to servers that may be gone.
    pub(crate) fn catch_up(self) -> Self {
        let mut txn = self.state.next(true, self.ready);
        let is_in_force = txn.renew();
        let state = txn.rest();
        if let Some(served) = state.served().filter(|_| !is_in_force) {
            served.part();
        }
        Self { state, ..self }
    }

    /// Creates the session for the next request, whose first bytes are `input`.
    pub(crate) fn begin(self, input: Buffer) -> Box<Session> {
        let Self { state, stream, timer, ready, more, counted } = self;
        let More { own, .. } = more.map(|more| *more).unwrap_or_default();
        let listens = state.front().config.options.independent_streams;
        let client = Side { input, listens, ..Side::new(stream) };
        let mut session = Session::of_request(state, ready, client, timer, (counted, None));
        session.own = own;
        session.speaks = ClientProtocol::Http1;
        session
    }
}
