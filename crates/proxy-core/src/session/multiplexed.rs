//! A client's connection of HTTP/2: each of its streams lives as a session with one request, and many at
//! once. What the connection itself does here is to begin them, to wait, and to part.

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

/// How long a client that was told to go may take to do so, when nothing is asked of us any more.
const PARTING: Millis = 1000;

impl Session {
    /// Serves all streams of the connection.
    pub(crate) async fn streams(&mut self) {
        let side = std::mem::replace(&mut self.client, Side::new(Stream::nowhere()));
        let settings = mux::settings(&self.txn.world.config.global.tune, Role::Server);
        let mut carrier = Carrier::new(side, Role::Server, settings);
        let streams = Streams::default();
        let mut quiet = clock::now();
        // Since when something waits that the client has not taken.
        let mut stuck = None;
        // Until when a client whose time is over may hear why.
        let mut farewell = None;
        // Until when it stays for the rest of an answer.
        let mut respite = 0;
        // Its time is over, and it was asked to go.
        let mut is_expired = false;
        // When it was asked to go, for whatever reason.
        let mut asked = None;
        loop {
            let news = poll_fn(|context| {
                while streams.poll_ended(context) == Poll::Ready(true) {
                    quiet = clock::now();
                    // The time that a stream took is no time in which the connection was idle.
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
                // Streams that are served have their own time-outs, but a new one does not begin the wait anew.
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
        // Unless it has gone it may still be speaking, and must hear why we go.
        let speaks = !carrier.is_silent();
        self.client = carrier.into_side();
        self.part(speaks).await;
        if speaks && !self.txn.first {
            self.see_off().await;
        }
        self.client = Side::new(Stream::nowhere());
        // They know that the client has gone, and conclude.
        while poll_fn(|context| streams.poll_ended(context)).await {}
    }

    /// The system still sends the rest of an answer. If we closed, it would answer the client's next frame with a
    /// reset, and throw that rest away.
    fn still_receives(&self, carrier: &Carrier) -> bool {
        let is_in_time = |pause| pause < self.txn.client_timeout();
        self.txn.cut().is_none() && carrier.unsent_for().is_some_and(is_in_time)
    }

    /// Until when the connection may be silent.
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
        // An upload that was refused keeps the connection, but not once the client was asked to go.
        let discarded = carrier.last_discard().unwrap_or(0).min(asked.unwrap_or(clock::NEVER));
        let quiet = quiet.max(discarded);
        let own = if self.txn.first { None } else { times.keep_alive }.or(times.request);
        // Who was asked to go cannot stay for ever by `PING`.
        let heard = carrier.last().min(asked.unwrap_or(clock::NEVER));
        let until = match own {
            Some(idle) => quiet.saturating_add(clock::span(Some(idle))),
            // Without a time-out for waiting a client may say that it is still there.
            None => quiet.max(heard).saturating_add(client),
        };
        until.min(if asked.is_some() {
            quiet.max(carrier.last()).saturating_add(PARTING)
        } else {
            clock::NEVER
        })
    }

    /// A stream or the connection was ended because what came is no request: log and counters know it as any other one.
    /// Stick tables hear only of a stream: a monitor that speaks HTTP/1 here must not be banned for it.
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

    /// A session for one stream, with the head of its request.
    fn begin_stream(&mut self, mut stream: mux::Stream) -> Option<(Box<Self>, Parsed)> {
        if stream.is_reset() {
            // A wrong frame came with the head. A session would not hear of that reset, and would ask a server.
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
