//! A client between two requests. Most are here most of the time, so there is only what their connection
//! needs as long as it stands, and nothing of a request.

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

/// What few clients have.
#[derive(Debug, Default)]
struct More {
    /// The next request came before the last one had ended.
    input: Buffer,
    own: OwnLinks,
}

impl From<Box<Session>> for Waiting {
    /// Forgets the request, which has ended.
    fn from(mut session: Box<Session>) -> Self {
        // `Transaction::rest` would copy the whole transaction out of the box first.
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
    /// Waits for the first bytes of the next request. `None`: the connection ends, of which nobody hears.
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
        // A request that is on its way already is answered: the client could not know that it was the last one.
        if self.is_to_end() && !self.stream.has_unread() {
            time = time.min(RESPITE);
        }
        self.timer.poll(context, self.ready.saturating_add(time)).map(|_| None)
    }

    /// `option idle-close-on-response`: it ends with its next answer, and not before, unless the time of its
    /// configuration is over.
    fn is_patient(&self) -> bool {
        let overdue = || *self.state.world.process.former.overdue.borrow();
        self.state.front().config.options.idle_close_on_response
            && !self.state.served().is_some_and(|it| it.is_older(overdue()))
    }

    /// The process stops, and nothing is asked of us.
    fn is_to_end(&self) -> bool {
        let is_parting = self.state.served().is_some_and(Served::is_parting);
        !self.is_patient() && (is_parting || self.state.is_stopping())
    }

    /// Whether it is time to [catch up](Self::catch_up).
    pub(crate) fn take_reminder(&self) -> bool {
        self.state.served().is_some_and(Served::take_reminder)
    }

    /// Goes over to the configuration in force. If it cannot, it ends as at a stop: a request that comes much later
    /// would go by rules that are withdrawn, to servers that may be gone.
    pub(crate) fn catch_up(self) -> Self {
        let mut txn = self.state.next(true, self.ready);
        let is_in_force = txn.renew();
        let state = txn.rest();
        if let Some(served) = state.served().filter(|_| !is_in_force) {
            served.part();
        }
        Self { state, ..self }
    }

    /// The next request, of which these bytes have come.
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
