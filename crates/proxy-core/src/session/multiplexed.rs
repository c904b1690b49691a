//! An HTTP/2 or HTTP/3 client connection. Each stream runs concurrently as a session with one request. The connection
//! itself only starts streams, enforces idle timeouts and closes.

mod worker;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use http::h1::Parsed;
use http::h2::{Reason, Role};
use proxy_io::clock::{self, Millis};
use proxy_io::memory;
use proxy_io::thread::here;
use proxy_transport::driver::{Carrier, News};
use proxy_transport::mux;
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;

use self::worker::Streams;
use super::Session;
use crate::state::sessions::{Listed, Timer};
use crate::txn::TrackedEntries;

/// How long a client without open streams may take to close after GOAWAY.
const PARTING: Millis = 1000;

impl Session {
    /// Serves all streams of the connection.
    pub(crate) async fn streams(&mut self) {
        let side = std::mem::replace(&mut self.client, Side::new(Stream::nowhere()));
        let settings = mux::settings(&self.txn.world.config.global.tune, Role::Server);
        let mut carrier = Carrier::new(side, Role::Server, settings);
        let streams = Streams::default();
        let mut quiet = clock::now();
        // Since when output has been waiting that the client does not read.
        let mut stuck = None;
        // Until when a client that timed out may receive the final GOAWAY.
        let mut farewell = None;
        // Until when the connection stays open for the rest of a response.
        let mut respite = 0;
        // The connection timed out, and the client was asked to close.
        let mut is_expired = false;
        // When the client was asked to close, for whatever reason.
        let mut asked = None;
        loop {
            let news = poll_fn(|context| {
                while streams.poll_ended(context) == Poll::Ready(true) {
                    quiet = clock::now();
                    // The time that a stream took does not count as idle time.
                    self.ready = quiet;
                }
                let stopping = !self.txn.renew() || self.is_stopping();
                if stopping {
                    carrier.part();
                } else if let Some(served) = &self.txn.served {
                    served.stay_with_streams(|| streams.has_older(self.txn.world.generation));
                }
                let news = carrier.poll(context);
                let malformed = carrier.take_malformed();
                (0..malformed.requests).for_each(|_| self.tell_malformed(true));
                if malformed.is_fatal {
                    self.tell_malformed(false);
                }
                if let Poll::Ready(news) = news {
                    return Poll::Ready(Some(news));
                }
                // Active streams have their own timeouts, but a new stream does not restart this wait.
                let is_stuck = (streams.is_empty() || stuck.is_some()) && carrier.is_stuck();
                stuck = is_stuck.then(|| stuck.unwrap_or_else(clock::now));
                let stuck = stuck.filter(|_| streams.is_empty());
                if stuck.is_some() {
                    quiet = clock::now();
                }
                asked = (stopping || is_expired).then(|| asked.unwrap_or_else(clock::now));
                let deadline = farewell.unwrap_or_else(|| {
                    let until = self.patience_with(&carrier, quiet, stuck, asked);
                    until.max(respite).max(carrier.notice_ends().unwrap_or(0))
                });
                self.timer.poll(context, deadline).map(|_| None)
            });
            match news.await {
                Some(News::Opened(id)) => {
                    if let Some((session, parsed)) = self.begin_stream(carrier.stream(id)) {
                        streams.begin(session, parsed);
                    }
                }
                Some(News::Over) => break,
                None if farewell.is_some() => break,
                None if stuck.is_none() && self.still_receives(&carrier) => {
                    respite = clock::now() + PARTING;
                }
                None if stuck.is_none() && !is_expired && carrier.needs_notice() => {
                    carrier.part();
                    is_expired = true;
                }
                None => {
                    carrier.end(Reason::NoError);
                    farewell = Some(clock::now() + PARTING);
                }
            }
        }
        // A client that is still connected may still be sending, and must receive the GOAWAY.
        let speaks = !carrier.is_silent();
        self.client = carrier.into_side();
        self.part(speaks).await;
        if speaks && !self.txn.first {
            self.see_off().await;
        }
        self.client = Side::new(Stream::nowhere());
        // The streams notice that the client is gone, and finish.
        while poll_fn(|context| streams.poll_ended(context)).await {}
    }

    /// Whether the kernel is still sending the rest of a response. After a close it would reply to the client's next
    /// frame with a reset, and discard that rest.
    fn still_receives(&self, carrier: &Carrier) -> bool {
        let is_in_time = |pause| pause < self.txn.client_timeout();
        self.txn.cut().is_none() && carrier.unsent_for().is_some_and(is_in_time)
    }

    /// When the connection times out if nothing more happens.
    fn patience_with(
        &self,
        carrier: &Carrier,
        quiet: Millis,
        stuck: Option<Millis>,
        asked: Option<Millis>,
    ) -> Millis {
        let times = &self.txn.front.config.timeouts;
        let client = clock::span(times.client);
        if let Some(since) = stuck {
            return since.max(carrier.last()).saturating_add(client);
        }
        if carrier.streams() > 0 {
            return clock::NEVER;
        }
        // A refused upload keeps the connection open, but not after the client was asked to close.
        let discarded = carrier.last_discard().unwrap_or(0).min(asked.unwrap_or(clock::NEVER));
        let quiet = quiet.max(discarded);
        let own = if self.txn.first { None } else { times.keep_alive }.or(times.request);
        // A client that was asked to close cannot stay forever by sending `PING`.
        let heard = carrier.last().min(asked.unwrap_or(clock::NEVER));
        let until = match own {
            Some(idle) => quiet.saturating_add(clock::span(Some(idle))),
            // Without a keep-alive or request timeout, any frame keeps the connection open.
            None => quiet.max(heard).saturating_add(client),
        };
        until.min(if asked.is_some() {
            quiet.max(carrier.last()).saturating_add(PARTING)
        } else {
            clock::NEVER
        })
    }

    /// Logs and counts a stream or connection that ended on malformed input, like any malformed request. Stick tables
    /// count only a stream: a monitor that sends HTTP/1 here must not be banned for it.
    fn tell_malformed(&self, is_stream: bool) {
        self.txn.variables.borrow_mut().refresh();
        let mut txn = self.txn.of_stream(self.ready);
        if !is_stream {
            txn.tracked = TrackedEntries::default();
        }
        txn.record.http = true;
        let nowhere = Side::new(Stream::nowhere());
        let mut session = Self::new(txn, nowhere, Timer::default(), (None, None));
        session.speaks = self.speaks;
        session.note_malformed(b"PR", 0);
    }

    /// Creates the session for a new stream, with its request head. `None`: the stream is not served.
    fn begin_stream(&mut self, mut stream: mux::Stream) -> Option<(Box<Self>, Parsed)> {
        if stream.is_reset() {
            // An invalid frame arrived with the head. A session would miss that reset, and contact a server.
            self.tell_malformed(true);
            return None;
        }
        if memory::refuses_stream() {
            stream.close();
            return None;
        }
        let (request, parsed) = stream.take_head()?;
        self.txn.renew();
        let process = Arc::clone(&self.txn.world.process);
        let mut state = self.txn.stream_state();
        if let Some(known) = &mut state.client.transport
            && let Some(now) = stream.transport()
        {
            **known = now;
        }
        let socket = self.txn.served.as_ref().and_then(|served| served.socket.clone());
        let served = process.clients.enter(
            state.world.generation,
            &state.front,
            socket,
            state.client.source,
            here(),
        );
        stream.belongs_to(Arc::clone(&served) as _);
        state.served = Some(Arc::clone(&served));
        let timer = Timer::for_session(Some(Arc::clone(&served)));
        let client = Side::new(Stream::Http2(Box::new(stream)));
        let counted = (None, Some(Listed::new(process, served)));
        let mut session = Self::of_request(state, self.ready, client, timer, counted);
        session.txn.inherit(&self.txn);
        session.txn.variables.get_mut().share_with(self.txn.variables.get_mut());
        session.txn.request = request;
        mux::websocket::remove_placeholder(&mut session.txn.request);
        session.speaks = self.speaks;
        session.own = self.own.share();
        self.ready = clock::now();
        self.txn.first = false;
        Some((session, parsed))
    }
}
