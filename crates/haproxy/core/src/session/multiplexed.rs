//! An HTTP/2 or HTTP/3 client connection. Each stream runs concurrently as a session with one request. The connection
//! itself only starts streams, enforces idle timeouts and closes.

mod worker;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use haproxy_cfg::model::global::LoggedErrors;
use http::h1::Parsed;
use http::h2::{Reason, Role};
use proxy_io::clock::{self, Millis};
use proxy_io::memory::StreamReservation;
use proxy_io::thread::current_number;
use proxy_select::stick::Data;
use proxy_transport::driver::{Driver, DriverEvent, Supervision};
use proxy_transport::mux;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use sample::inputs::{StreamProbe, Streams};
use sample::termination::Cause;

use self::worker::ActiveStreams;
use super::Session;
use crate::state::sessions::{SessionRegistration, Timer};
use crate::txn::TrackedEntries;

/// How long a client without open streams may take to close after GOAWAY.
const CLOSE_GRACE: Millis = 1000;

impl Session {
    /// Serves all streams of the connection.
    pub(crate) async fn serve_multiplexed(&mut self) {
        let side = std::mem::replace(&mut self.client, Side::new(Transport::disconnected()));
        let mut settings = mux::settings(&self.txn.generation.config.global.tune, Role::Server);
        settings.widens_tunnels = self.has(haproxy_cfg::Change::TunnelWindow);
        let mut driver = Driver::new(side, Role::Server, settings);
        driver.supervise(self.supervision());
        if let Some(handle) = &self.txn.handle {
            handle.wake_when_leaving();
        }
        let streams = ActiveStreams::default();
        let mut idle_since = clock::now();
        // Since when output has been waiting that the client does not read.
        let mut stalled_since = None;
        // Until when a client that timed out may receive the final GOAWAY.
        let mut close_deadline = None;
        // Until when the connection stays open for the rest of a response.
        let mut delivery_deadline = 0;
        // The connection timed out, and the client was asked to close.
        let mut is_expired = false;
        // When the client was asked to close, for whatever reason.
        let mut goaway_at = None;
        loop {
            let event = poll_fn(|context| {
                while streams.poll_ended(context) == Poll::Ready(true) {
                    idle_since = clock::now();
                    // The time that a stream took does not count as idle time.
                    self.ready_at = idle_since;
                }
                let stopping = !self.txn.migrate() || self.is_stopping();
                if stopping {
                    driver.go_away();
                } else if let Some(handle) = &self.txn.handle {
                    handle.drain_old_streams(|| streams.has_older(self.txn.generation.id));
                }
                // A new connection gets to send a request first, or its client might reconnect forever.
                if self.is_leaving() && !self.txn.is_first_request {
                    driver.go_away();
                }
                let event = driver.poll(context);
                self.txn.count(Data::GlitchCount, driver.take_glitches().into());
                let malformed = driver.take_malformed();
                (0..malformed.requests)
                    .for_each(|_| self.report_malformed(true, Some(driver.probe())));
                if malformed.is_fatal {
                    self.report_malformed(false, Some(driver.probe()));
                }
                if let Poll::Ready(event) = event {
                    return Poll::Ready(Some(event));
                }
                // Active streams have their own timeouts, but a new stream does not restart this wait.
                let is_stalled =
                    (streams.is_empty() || stalled_since.is_some()) && driver.is_stuck();
                stalled_since = is_stalled.then(|| stalled_since.unwrap_or_else(clock::now));
                let stalled_since = stalled_since.filter(|_| streams.is_empty());
                if stalled_since.is_some() {
                    idle_since = clock::now();
                }
                goaway_at = (stopping || is_expired).then(|| goaway_at.unwrap_or_else(clock::now));
                let deadline = close_deadline.unwrap_or_else(|| {
                    let until = self.idle_deadline(&driver, idle_since, stalled_since, goaway_at);
                    until.max(delivery_deadline).max(driver.notice_ends().unwrap_or(0))
                });
                self.timer.poll(context, deadline.min(driver.refusal_deadline())).map(|_| None)
            });
            match event.await {
                Some(DriverEvent::Opened(id)) => {
                    if let Some((session, parsed, memory)) = self.accept_stream(driver.stream(id)) {
                        streams.spawn(session, parsed, memory);
                    }
                }
                Some(DriverEvent::Closed) => break,
                None if driver.refusal_deadline() <= clock::now() => driver.refuse_new_streams(),
                None if close_deadline.is_some() => break,
                None if stalled_since.is_none() && self.is_still_delivering(&driver) => {
                    delivery_deadline = clock::now() + CLOSE_GRACE;
                }
                None if stalled_since.is_none() && !is_expired && driver.needs_notice() => {
                    driver.go_away();
                    is_expired = true;
                }
                None => {
                    if let Some(cause) = self.txn.cancellation() {
                        driver.set_abort_cause(cause);
                    }
                    driver.end(Reason::NoError);
                    close_deadline = Some(clock::now() + CLOSE_GRACE);
                }
            }
        }
        // A client that is still connected may still be sending, and must receive the GOAWAY.
        let may_still_send = !driver.is_read_closed();
        self.client = driver.into_side();
        self.lingering_close(may_still_send).await;
        if may_still_send && !self.txn.is_first_request {
            self.linger_until_delivered().await;
        }
        self.client = Side::new(Transport::disconnected());
        // The streams notice that the client is gone, and finish.
        while poll_fn(|context| streams.poll_ended(context)).await {}
    }

    /// The statistics and limits of this connection.
    fn supervision(&self) -> Supervision<'_> {
        let (front, generation) = (&self.txn.front, &self.txn.generation);
        let listener = front.listeners.iter().find(|it| it.id == self.txn.client.listener);
        Supervision {
            statistics: Some(&front.front.multiplexed),
            glitch_limit: match self.is_http3() {
                true => generation.glitch_limit(|it| it.quic_client),
                false => generation.glitch_limit(|it| it.h2_client),
            },
            idle_ping: listener.and_then(|it| it.access.idle_ping),
        }
    }

    fn is_http3(&self) -> bool {
        self.txn.client.tls.as_ref().is_some_and(|tls| tls.alpn.as_deref() == Some(b"h3"))
    }

    /// Whether the kernel is still sending the rest of a response. After a close it would reply to the client's next
    /// frame with a reset, and discard that rest.
    fn is_still_delivering(&self, driver: &Driver) -> bool {
        let is_in_time = |pause| pause < self.txn.client_timeout();
        self.txn.cancellation().is_none() && driver.unsent_for().is_some_and(is_in_time)
    }

    /// When the connection times out if nothing more happens.
    fn idle_deadline(
        &self,
        driver: &Driver,
        idle_since: Millis,
        stalled_since: Option<Millis>,
        goaway_at: Option<Millis>,
    ) -> Millis {
        let timeouts = &self.txn.front.config.timeouts;
        let client = clock::span(timeouts.client);
        if let Some(since) = stalled_since {
            return since.max(driver.last_activity()).saturating_add(client);
        }
        if driver.streams() > 0 {
            return clock::NEVER;
        }
        // A refused upload keeps the connection open, but not after the client was asked to close.
        let discarded = driver.last_discard().unwrap_or(0).min(goaway_at.unwrap_or(clock::NEVER));
        let idle_since = idle_since.max(discarded);
        let idle_timeout =
            if self.txn.is_first_request { None } else { timeouts.keep_alive }.or(timeouts.request);
        // A client that was asked to close cannot stay forever by sending `PING`.
        let last_activity = driver.last_activity().min(goaway_at.unwrap_or(clock::NEVER));
        let until = match idle_timeout {
            Some(idle) => idle_since.saturating_add(clock::span(Some(idle))),
            // Without a keep-alive or request timeout, any frame keeps the connection open.
            None => idle_since.max(last_activity).saturating_add(client),
        };
        until.min(if goaway_at.is_some() {
            idle_since.max(driver.last_activity()).saturating_add(CLOSE_GRACE)
        } else {
            clock::NEVER
        })
    }

    /// Logs and counts a stream or connection that ended on malformed input, like any malformed request. Stick tables
    /// count only a stream: a monitor that sends HTTP/1 here must not be banned for it.
    fn report_malformed(&self, is_stream: bool, client: Option<Arc<dyn StreamProbe>>) {
        self.txn.variables.borrow_mut().refresh();
        let mut txn = self.txn.for_stream(self.ready_at);
        if !is_stream {
            txn.tracked = TrackedEntries::default();
        }
        txn.record.http = true;
        txn.record.streams = Some(Box::new(Streams { client, server: None }));
        let level = if is_stream { LoggedErrors::Stream } else { LoggedErrors::Connection };
        if level > txn.generation.config.global.tune.h2_logged_errors && !self.is_http3() {
            txn.overrides.log_level = Some(None);
        }
        let no_client = Side::new(Transport::disconnected());
        let mut session = Self::new(txn, no_client, Timer::default(), (None, None));
        session.protocol = self.protocol;
        session.log_malformed(Cause::ProxyAbort, 0);
    }

    /// Creates the session for a new stream, with its request head. `None`: the stream is not served.
    fn accept_stream(
        &mut self,
        mut stream: mux::Stream,
    ) -> Option<(Box<Self>, Parsed, StreamReservation)> {
        if stream.is_reset() {
            // An invalid frame arrived with the head. A session would miss that reset, and contact a server.
            self.report_malformed(true, stream.probe());
            return None;
        }
        let Some(memory) = StreamReservation::new() else {
            stream.close();
            return None;
        };
        let (request, parsed) = stream.take_head()?;
        self.txn.migrate();
        let process = Arc::clone(&self.txn.generation.process);
        let mut state = self.txn.stream_state();
        if let Some(known) = &mut state.client.transport
            && let Some(now) = stream.transport()
        {
            **known = now;
        }
        let endpoint = self.txn.handle.as_ref().and_then(|it| it.endpoint.as_ref()?.for_streams());
        let handle = process.clients.register(
            state.generation.id,
            &state.front,
            endpoint,
            state.client.source,
            current_number(),
        );
        stream.set_session(Arc::clone(&handle) as _);
        state.handle = Some(Arc::clone(&handle));
        let timer = Timer::for_session(Some(Arc::clone(&handle)));
        let client = Side::new(Transport::Multiplexed(Box::new(stream)));
        let registration = (None, Some(SessionRegistration::new(process, handle)));
        let mut session = Self::for_request(state, self.ready_at, client, timer, registration);
        session.txn.inherit(&self.txn);
        session.txn.variables.get_mut().share_with(self.txn.variables.get_mut());
        session.txn.request = request;
        mux::websocket::remove_placeholder(&mut session.txn.request);
        session.protocol = self.protocol;
        session.private_connections = self.private_connections.share();
        self.ready_at = clock::now();
        self.txn.is_first_request = false;
        Some((session, parsed, memory))
    }
}
