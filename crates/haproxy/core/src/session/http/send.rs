//! Sends a request to a server and reads the response head. Retries a failed request as `retry-on` allows.

use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::fcgi::Application;
use http::h1::{self, Framing, Parsed};
use http::spelling::Names;
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_select::stick::Data;
use proxy_transport::mux::glitches::Penalty;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use proxy_transport::{framing, mux};
use sample::termination::{Cause, Phase};

use super::request::RequestState;
use crate::body::bandwidth::BandwidthLimiter;
use crate::body::compress::BodyCompressor;
use crate::body::flow::{Exchange, Flow};
use crate::filters::script::{filter, service};
use crate::filters::unless_rule_failed;
use crate::pool::connection::ServerConnection;
use crate::pool::spec::{ConnectSpec, Protocol};
use crate::session::Session;
use crate::state::slot::Slot;
use crate::state::{ProxyState, health};
use crate::txn::termination::{Abort, Halt};
use crate::txn::{Transaction, headers, size};
use crate::upstream::connect::{self, requester};
use crate::upstream::select::Attempts;
use crate::upstream::{fcgi, private, stick};

/// The initial window of an HTTP/2 stream: how much of a body most servers accept before they examine the request.
const INITIAL_STREAM_WINDOW: usize = 65536;

/// A response whose head has arrived. The head is in [`Transaction::response`].
#[derive(Debug)]
pub(crate) struct ServerResponse {
    pub connection: Box<ServerConnection>,
    pub slot: Option<Slot>,
    /// The request's flow, which may still be sending.
    pub up: Flow,
    /// The framing and connection properties from the response head.
    pub parsed: Parsed,
    /// The size of the interim (1xx) responses.
    pub interim_bytes: u64,
}

/// How a request is sent to a server, apart from its headers.
#[derive(Clone, Copy, Debug)]
struct RequestOptions {
    /// The server connection may stay open.
    keep_server: bool,
    /// The request asks for a protocol upgrade.
    upgrade: bool,
    framing: Framing,
    /// The length of the body, for FastCGI. `None`: unknown.
    length: Option<u64>,
}

/// What decides whether a request that has failed is sent again.
struct RetryState {
    options: RequestOptions,
    /// The method allows sending the request twice, and the configuration does not forbid that.
    is_idempotent: bool,
    is_bodiless: bool,
    /// `retry-on` names a failure after the request was sent, and `retries` allows another attempt.
    may_retry: bool,
    /// All of the request had arrived before any of it was sent.
    was_fully_buffered: bool,
    /// The request was already resent once because its connection had closed.
    was_resent: bool,
}

/// Why an attempt produced no response for the client.
struct AttemptFailure {
    halt: Halt,
    /// `retry-on` asks for another attempt, and one is possible.
    is_retried: bool,
    /// The server has responded, with a status that `retry-on` names.
    has_responded: bool,
    /// The server's sessions were shut down.
    is_shut_down: bool,
    /// No byte of a response has arrived.
    is_empty: bool,
    /// The server closed a reused connection just now, or a new one had no free stream. That is not the server's fault.
    is_stale: bool,
    /// An HTTP/2 server has refused the stream without processing it.
    is_refused: bool,
    /// The connection had no room for another stream.
    is_over_stream_limit: bool,
    /// Nothing of the request has gone out.
    is_unsent: bool,
}

impl AttemptFailure {
    /// Whether the request goes to the same server once more, whatever `retry-on` says: the connection was stale, and the
    /// server cannot have executed the request, or may execute it twice.
    fn allows_resending(&self, retry_state: &RetryState, up: &Flow) -> bool {
        let is_safe = self.is_unsent
            || retry_state.is_bodiless && retry_state.is_idempotent
            || self.is_refused && (retry_state.is_bodiless || up.can_replay());
        self.is_stale && !self.is_shut_down && is_safe
    }
}

/// Whether the connection is an HTTP/2 stream, as opposed to FastCGI or HTTP/1.
fn is_http2(connection: &ServerConnection) -> bool {
    matches!(&connection.side.transport, Transport::Multiplexed(it) if !it.is_fastcgi())
}

impl Session {
    /// Sends the request to a server of the backend, and waits for the head of the response. A failed request is sent again as
    /// far as that is safe and `retry-on` allows it.
    ///
    /// # Errors
    /// No server has responded.
    pub(super) async fn send_with_retries(
        &mut self,
        back: &Arc<ProxyState>,
        keep_server: bool,
        state: &mut RequestState,
    ) -> Result<ServerResponse, Abort> {
        let mut attempts = Attempts::new(&self.txn, back);
        let (mut connection, mut slot) =
            self.acquire_connection(back, &mut attempts, state.body).await?;
        // Check now: by the time of the response rules, the server has executed the request.
        unless_rule_failed(&mut self.txn)?;
        let (mut up, mut retry_state) =
            self.start_request(back, &mut connection, keep_server, &attempts, state)?;
        let mut interim_bytes = 0;
        let abort = loop {
            let started = clock::now();
            (self.client.last_activity, connection.side.last_activity) = (started, started);
            self.txn.expose_server_stream(&mut connection);
            let head = self
                .read_response_head(
                    back,
                    &mut connection,
                    &mut up,
                    state.upgrade,
                    &mut interim_bytes,
                )
                .await;
            if head.is_ok() {
                self.record_response(back, slot.as_ref(), started);
            } else if head == Err(Halt::BadServer) {
                self.txn.count_server_glitch(&mut connection);
            }
            let failure = match self.classify(back, head, &connection, &up, &retry_state, &attempts)
            {
                Ok(parsed) => {
                    // Not earlier: clients would stick to a server that accepts them and never responds.
                    stick::store_server(&self.txn, attempts.keys);
                    up.disable_replay();
                    if private::is_connection_auth(
                        &connection,
                        &self.txn.request,
                        &self.txn.response,
                    ) {
                        connection.keep_private();
                    }
                    return Ok(ServerResponse { connection, slot, up, parsed, interim_bytes });
                }
                Err(failure) => failure,
            };

            if failure.allows_resending(&retry_state, &up)
                && let Some(fresh) = self
                    .reconnect(back, retry_state.was_resent || failure.is_over_stream_limit)
                    .await
            {
                (connection, retry_state.was_resent) = (fresh, true);
                self.resend(
                    back,
                    &mut connection,
                    &mut up,
                    retry_state.options,
                    failure.is_unsent,
                )?;
                continue;
            }
            self.report_server_failure(back, slot.as_ref(), &failure, state.upgrade);
            self.txn.response.clear();
            if !failure.is_retried {
                let was_received = interim_bytes > 0
                    || matches!(&connection.side.transport, Transport::Multiplexed(it) if it.has_failed());
                drop((connection, slot));
                break self.give_up(&failure, &retry_state, was_received, &up, state);
            }

            self.dispatch(back, &mut attempts).retry_request(slot.as_ref());
            drop((connection, slot));
            if let Some(handle) = &self.txn.handle {
                handle.clear_server_cancellation();
            }
            (connection, slot) =
                match self.acquire_connection(back, &mut attempts, Framing::None).await {
                    Ok(acquired) => acquired,
                    Err(abort) => break abort,
                };
            match self.build_request_head(&mut connection, back, retry_state.options) {
                Ok(head) => up.replay(head),
                Err(abort) => break abort,
            }
        };
        state.keep_alive &= up.is_complete();
        state.has_unread = !up.is_complete();
        self.txn.record.bytes_uploaded += up.data;
        Err(abort)
    }

    /// Frames the request for this connection, and returns the flow that sends it. From now on that flow reads the body.
    fn start_request(
        &mut self,
        back: &ProxyState,
        connection: &mut ServerConnection,
        keep_server: bool,
        attempts: &Attempts,
        state: &mut RequestState,
    ) -> Result<(Flow, RetryState), Abort> {
        let retry = &back.config.retry_on;
        let retries_responses =
            retry.empty || retry.junk || retry.timeout || !retry.statuses.is_empty();
        // `disable-l7-retry` and `retry-on none` declare that it is not idempotent, whatever its method.
        let is_idempotent = matches!(self.txn.request.method(), b"GET" | b"HEAD" | b"OPTIONS")
            && !self.txn.overrides.no_retry
            && (retries_responses || retry.connect);

        let unchunked = framing::unchunk(&self.txn.request, &mut self.client.input, state.body);
        state.body = unchunked.map_or(state.body, Framing::Length);
        let sent = filter::framing(&self.txn, false, state.body);
        // An upgrade was judged safe only for the original body, and a service has its copy of the headers already.
        let is_compressible = !state.upgrade && service::requested(&self.txn).is_none();
        let compressor = is_compressible
            .then(|| BodyCompressor::for_request(&mut self.txn, &back.config, sent))
            .flatten();
        let sent = if compressor.is_some() { Framing::Chunked } else { sent };
        headers::set_framing(&mut self.txn.request, sent);
        let is_bodiless = matches!(state.body, Framing::None | Framing::Length(0));
        let framing = std::mem::take(&mut state.body);
        let length = back.config.application.as_ref().filter(|_| sent == framing);
        let length = length.and_then(|_| fcgi::body_length(self.client.input.bytes(), framing));
        // The head keeps its length: between two streams, the chunks are only internal.
        let has_trailers = matches!(framing, Framing::Length(1..))
            && unchunked.is_none()
            && is_http2(connection)
            && self.client.await_trailers();
        let [framing, sent] = if has_trailers { [Framing::Chunked; 2] } else { [framing, sent] };

        let mut up = Flow::message(framing);
        up.compressor = compressor;
        up.limiter = BandwidthLimiter::take(&mut self.txn, false);
        up.may_splice = !self.txn.generation.config.global.no_splice;
        if unchunked == Some(0) {
            filter::filter_end(&mut self.txn, false, &[])?;
        } else if !is_bodiless {
            up.filter = filter::for_body(&self.txn, false, sent);
        }
        if state.upgrade && up.filter.is_some() {
            // The upgrade was judged safe for the original body, which the filter may change.
            self.txn.request.remove(b"upgrade");
            state.upgrade = false;
        }
        // Rules may have removed the headers that ask for the upgrade.
        let request = &self.txn.request;
        let upgrade = state.upgrade
            && (request.method() == b"CONNECT" || http::h2::protocol(request).is_some());
        let options = RequestOptions { keep_server, upgrade, framing: sent, length };
        up.head = self
            .build_request_head(connection, back, options)
            .inspect_err(|_| state.body = framing)?;
        state.may_be_processed = true;
        if framing == Framing::Chunked {
            up.body.drop_trailers(match back.config.options.drop_request_trailers {
                true => Names::all(),
                false => self.txn.request.claimed().clone(),
            });
        }

        let buffer = self.txn.generation.config.global.tune.buffer;
        let may_retry = retries_responses && attempts.left > 0 && !self.txn.overrides.no_retry;
        // An HTTP/2 server may refuse the stream because of the requests before it.
        if !is_bodiless && is_http2(connection) {
            up.enable_replay(buffer + INITIAL_STREAM_WINDOW);
        } else if may_retry {
            up.enable_replay(buffer);
        }
        let was_fully_buffered = may_retry && self.client.has_all_of(framing, buffer);
        Ok((
            up,
            RetryState {
                options,
                is_idempotent,
                is_bodiless,
                may_retry,
                was_fully_buffered,
                was_resent: false,
            },
        ))
    }

    /// Records the response time for the log, and the status for `balance leasttime` and `observe`.
    fn record_response(&mut self, back: &ProxyState, slot: Option<&Slot>, started: Millis) {
        let (status, elapsed) = (self.txn.response.status(), clock::now() - started);
        self.txn.record.response = elapsed as i64;
        if let Some(slot) = slot {
            slot.report(Duration::from_millis(elapsed), status >= 500);
            health::observe_response(&self.txn.generation, back, slot.server(), Ok(status));
        }
    }

    /// Decides whether the result of an attempt is a response for the client, and otherwise what kind of failure it is.
    fn classify(
        &self,
        back: &ProxyState,
        head: Result<Parsed, Halt>,
        connection: &ServerConnection,
        up: &Flow,
        retry_state: &RetryState,
        attempts: &Attempts,
    ) -> Result<Parsed, AttemptFailure> {
        let (retry, global) = (&back.config.retry_on, &self.txn.generation.config.global);
        // As in HAProxy, a server whose sessions are shut down is like one that has closed the connection.
        let is_shut_down = self.txn.handle.as_ref().is_some_and(|it| it.has_lost_server());
        let head = match head {
            Err(Halt::ServerTimeout | Halt::ClientTimeout) if is_shut_down => {
                Err(Halt::ServerAbort)
            }
            head => head,
        };
        // As in HAProxy, no second server gets a request that went out before all of it had arrived. The exception is a
        // connection that is lost before the end of the body: then no server has the whole request.
        let is_safe = retry_state.was_fully_buffered
            || retry_state.may_retry
                && matches!(head, Err(Halt::ServerAbort))
                && !up.body.is_done();
        let may_retry = is_safe
            && attempts.left > 0
            && up.can_replay_within(global.tune.buffer)
            && (self.txn.cancellation().is_none() || is_shut_down);
        let is_empty = connection.side.input.is_empty();
        let (halt, matches_retry_on) = match head {
            Ok(_) if may_retry && retry.statuses.contains(&self.txn.response.status()) => {
                (Halt::BadServer, true)
            }
            Ok(parsed) => return Ok(parsed),
            // The server has closed in the middle of a head.
            Err(Halt::ServerAbort) if !is_empty && !is_shut_down => (Halt::ServerAbort, retry.junk),
            Err(Halt::ServerAbort) => (Halt::ServerAbort, retry.empty),
            Err(Halt::BadServer) => (Halt::BadServer, retry.junk),
            Err(Halt::ServerTimeout) => (Halt::ServerTimeout, retry.timeout),
            Err(halt) => (halt, false),
        };
        let [is_refused, is_over_stream_limit, is_unsent] = match &connection.side.transport {
            Transport::Multiplexed(it) => {
                [it.is_turned_away(), it.is_crowded_out(), it.failed_to_open()]
            }
            _ => [false; 3],
        };
        Err(AttemptFailure {
            halt,
            is_retried: matches_retry_on && may_retry,
            has_responded: head.is_ok(),
            is_shut_down,
            is_empty,
            is_stale: halt == Halt::ServerAbort
                && is_empty
                && (connection.reused || is_refused || is_over_stream_limit),
            is_refused,
            is_over_stream_limit,
            is_unsent,
        })
    }

    /// Starts the request again on a new connection to the same server.
    fn resend(
        &mut self,
        back: &ProxyState,
        connection: &mut ServerConnection,
        up: &mut Flow,
        options: RequestOptions,
        is_unsent: bool,
    ) -> Result<(), Abort> {
        connection.record_in(&mut self.txn);
        let head = self.build_request_head(connection, back, options)?;
        if up.can_replay() {
            up.replay(head);
        } else if is_unsent {
            up.reroute(head);
        } else {
            *up = Flow::message(Framing::None);
            up.head = head;
        }
        Ok(())
    }

    /// Counts a failure for `balance leasttime` and `observe`, if it is the server's fault.
    fn report_server_failure(
        &self,
        back: &ProxyState,
        slot: Option<&Slot>,
        failure: &AttemptFailure,
        is_upgrade: bool,
    ) {
        // A server that offers no tunnels has not received the request. Any client can cause this.
        let is_withheld = failure.is_unsent && is_upgrade;
        let is_excused = failure.has_responded || failure.is_stale || is_withheld;
        let Some(slot) = slot.filter(|_| !is_excused && self.is_server_fault(failure.halt)) else {
            return;
        };
        slot.report(Duration::ZERO, true);
        let error = match failure.halt {
            Halt::ServerAbort => "Close from server (http)",
            Halt::ServerTimeout => "Read timeout (http)",
            _ => "Invalid http response (headers)",
        };
        health::observe_response(&self.txn.generation, back, slot.server(), Err(error));
    }

    /// Ends a request that is not sent again. `was_received`: the server has shown that it got the request.
    fn give_up(
        &mut self,
        failure: &AttemptFailure,
        retry_state: &RetryState,
        was_received: bool,
        up: &Flow,
        state: &mut RequestState,
    ) -> Abort {
        // As in HAProxy, the client's connection closes without a response, so that the client sends the request again. But a
        // server may still execute it if it has received it, or if its sessions were shut down.
        let may_be_executed = was_received || failure.is_shut_down;
        // A server that is stopping may still accept a connection: our own resend must not prevent the client's retry.
        let closed_again = retry_state.was_resent
            && retry_state.is_idempotent
            && failure.halt == Halt::ServerAbort
            && failure.is_empty;
        let is_silent = (failure.is_stale || closed_again)
            && !self.txn.is_first_request
            && (retry_state.is_idempotent || !may_be_executed);
        // In HTTP/3, HAProxy does not claim that the request was not processed.
        let is_http3 = self.txn.request.version() == http::Version::Http3;
        state.may_be_processed = !is_silent || is_http3 && !retry_state.is_idempotent;
        let abort = self.abort_for_failure(failure.halt, is_silent, up.is_complete());
        up.filter.as_ref().and_then(|it| it.response(&mut self.txn)).unwrap_or(abort)
    }

    /// The FastCGI parameters of the request, whose body has this length.
    ///
    /// # Errors
    /// The length is unknown, or the request cannot be expressed in FastCGI.
    fn fastcgi_parameters(
        &mut self,
        application: &Application,
        length: Option<u64>,
    ) -> Result<Vec<u8>, Abort> {
        let Some(length) = length else {
            self.txn.set_termination(Cause::ProxyAbort, Phase::Headers);
            return Err(self.txn.error(400));
        };
        let parameters = fcgi::parameters(&self.txn, application, length);
        unless_rule_failed(&mut self.txn)?;
        parameters.map_err(|_| {
            self.txn.set_termination(Cause::InternalError, Phase::Headers);
            self.txn.error(500)
        })
    }

    /// Wraps a response that the proxy produces itself. Its head is in [`Transaction::response`], and `side` has its
    /// body.
    pub(crate) fn internal_response(
        &mut self,
        side: Side,
        framing: Framing,
        state: &mut RequestState,
    ) -> ServerResponse {
        // The request body is not read.
        self.txn.count_unsent(&self.client.input, state.body);
        let mut up = Flow::message(Framing::None);
        if !framing::consume(&mut self.client.input, std::mem::take(&mut state.body)) {
            up.abandon();
            // The end of the body can no longer be found.
            state.keep_alive = false;
        }
        let parsed = Parsed {
            length: 0,
            framing,
            keep_alive: false,
            closes_for_two_lengths: false,
            upgrade: false,
            expects_continue: false,
        };
        ServerResponse {
            connection: ServerConnection::internal(side),
            slot: None,
            up,
            parsed,
            interim_bytes: 0,
        }
    }

    /// Gets a new connection to the same server. `is_dedicated`: do not share it with other waiting requests, which
    /// could exceed the server's stream limit again. Only a request that follows others on a connection is resent once
    /// more.
    async fn reconnect(
        &mut self,
        back: &Arc<ProxyState>,
        is_dedicated: bool,
    ) -> Option<Box<ServerConnection>> {
        let (txn, timer) = (&self.txn, &mut self.timer);
        let server = txn.server.as_deref();
        let spec = ConnectSpec::new(txn, back, server).ok()?;
        let fresh = match is_dedicated {
            true => connect::connect(
                spec,
                &txn.generation,
                back,
                server,
                Some(requester(txn, back)),
                timer,
            )
            .await
            .ok()?,
            false => {
                Box::pin(connect::connect_or_join(spec, txn, back, txn.server.as_ref(), timer))
                    .await
                    .ok()?
            }
        };
        connect::wait_for_settings(&fresh, back, true, timer).await.ok()?;
        Some(fresh)
    }

    /// Builds the request head for this server. Returns no bytes on a multiplexed transport, which has already taken
    /// the head.
    ///
    /// # Errors
    /// The request cannot be expressed in the server's protocol.
    fn build_request_head(
        &mut self,
        connection: &mut ServerConnection,
        back: &ProxyState,
        options: RequestOptions,
    ) -> Result<Text, Abort> {
        let (Some(name), Some(server)) = (&back.config.name_header, &self.txn.server) else {
            return self.encode_request_head(connection, back, options);
        };
        let name = name.as_bytes();
        self.txn.request.claim(name);
        let before: Vec<Vec<u8>> = self.txn.request.all(name).map(<[u8]>::to_vec).collect();
        self.txn.request.set(name, server.config.name.as_bytes());
        let head = self.encode_request_head(connection, back, options);
        // Only this server sees its name: the next attempt takes its `sni` from the request again.
        self.txn.request.remove(name);
        for value in &before {
            self.txn.request.add(name, value);
        }
        head
    }

    /// Like [`Self::build_request_head`], without `http-send-name-header`.
    fn encode_request_head(
        &mut self,
        connection: &mut ServerConnection,
        back: &ProxyState,
        RequestOptions { keep_server, mut upgrade, framing, length }: RequestOptions,
    ) -> Result<Text, Abort> {
        if upgrade && is_http2(connection) && !matches!(self.txn.request.method(), b"GET" | b"POST")
        {
            // The next proxy turns an extended `CONNECT` into a `GET`, so an `OPTIONS` that rules allow without a login
            // would fetch the page. `kubectl exec` needs its `POST`.
            self.txn.request.remove(b"upgrade");
            upgrade = self.txn.request.method() == b"CONNECT";
        }
        connection.side.read_for(&self.client);
        let keep_alive = keep_server || back.config.options.pretend_keep_alive && !upgrade;
        let parameters = match (connection.spec.protocol, &back.config.application) {
            (Protocol::FastCgi(_), Some(application)) => {
                Some(self.fastcgi_parameters(application, length)?)
            }
            _ => None,
        };
        headers::to_server(&mut self.txn.request, keep_alive, upgrade);
        let mut head = Text::default();
        if let Transport::Multiplexed(stream) = &mut connection.side.transport {
            match parameters {
                Some(parameters) => {
                    let head_only = self.txn.request.method() == b"HEAD";
                    stream.send_fastcgi_request(&parameters, head_only, framing);
                }
                // A `CONNECT` cannot have a body.
                None if upgrade && matches!(framing, Framing::None | Framing::Length(0)) => {
                    stream.send_head(&self.txn.request, Framing::UntilClose);
                }
                None => {
                    // Only a client can ask for a tunnel. Headers that rules added must not turn the request into a
                    // `CONNECT`.
                    self.txn.request.remove(b"upgrade");
                    stream.send_head(&self.txn.request, framing);
                }
            }
        } else {
            if upgrade {
                mux::websocket::add_key(&mut self.txn.request);
            }
            if framing == Framing::Chunked {
                // The head may still have a length if an earlier attempt went to an HTTP/2 server.
                headers::set_framing(&mut self.txn.request, framing);
            }
            self.encode_head(back.config.options.adjust_case_server, &self.txn.request, &mut head);
        }
        Ok(head)
    }

    /// Waits for the final response head, and forwards interim responses to the client.
    async fn read_response_head(
        &mut self,
        back: &ProxyState,
        connection: &mut ServerConnection,
        up: &mut Flow,
        upgrade: bool,
        interim_bytes: &mut u64,
    ) -> Result<Parsed, Halt> {
        // The final head may come together with an interim one.
        let mut has_buffered = false;
        loop {
            if !std::mem::take(&mut has_buffered) {
                let limits = self.inactivity_timeouts(back, false);
                let (client, server) = (&mut self.client, &mut connection.side);
                let mut exchange = Exchange { client, server, up: &mut *up, limits };
                match exchange.read_response(&mut self.timer).await {
                    // As in HAProxy, a service that need not wait responds to a client that has half-closed.
                    Err(Halt::ClientAbort) if service::take_first_turn(&mut self.txn) => {
                        tokio::task::yield_now().await;
                        continue;
                    }
                    Err(halt) => return Err(halt),
                    Ok(0) => return Err(Halt::ServerAbort),
                    Ok(_) => {}
                }
            }
            let lenient = back.config.options.accept_invalid_response;
            let limits = self.head_limits();
            let Transaction { request, response, .. } = &mut self.txn;
            let input = connection.side.input.bytes();
            let read = match &mut connection.side.transport {
                Transport::Multiplexed(stream) => {
                    match mux::take_response(stream, request, response) {
                        Some(parsed) => Ok(Some(parsed)),
                        None if stream.is_broken() => return Err(Halt::BadServer),
                        None => return Err(Halt::ServerAbort),
                    }
                }
                _ => h1::parse_response(input, response, request.method(), &limits, lenient),
            };
            let mut parsed = match read {
                Ok(None) if !connection.side.input.is_full() => continue,
                Ok(Some(parsed)) => parsed,
                Ok(None) => return Err(Halt::BadServer),
                Err(malformed) => {
                    self.txn.capture_invalid(back, true, malformed, input);
                    return Err(Halt::BadServer);
                }
            };
            // Nothing has been forwarded yet, so the client can still get an error page.
            if framing::is_broken(&input[parsed.length..], parsed.framing) {
                return Err(Halt::BadServer);
            }
            // The upgrade was not requested, or the server does not implement the protocol.
            if response.status() == 101 && !upgrade
                || headers::has_bad_websocket_accept(request, response)
            {
                return Err(Halt::BadServer);
            }
            parsed.keep_alive |= self.txn.tolerates_two_lengths(&parsed);
            match lenient.then(|| self.count_tolerated_response(connection)).flatten() {
                Some(Penalty::Kill) => return Err(Halt::ServerAbort),
                Some(Penalty::Drain) => parsed.keep_alive = false,
                None => {}
            }
            connection.side.input.consume(parsed.length);
            connection.side.last_activity = clock::now();
            if !matches!(self.txn.response.status(), 100 | 102..=199) {
                return Ok(parsed);
            }
            *interim_bytes += size(&self.txn.response);
            let head = std::mem::take(&mut self.txn.response);
            self.send_interim_response(&head).await;
            self.txn.response = head;
            has_buffered = !connection.side.input.is_empty();
        }
    }

    /// Counts a glitch if the HTTP/1 response in the input buffer was accepted only because the parser is lenient.
    fn count_tolerated_response(&mut self, connection: &mut ServerConnection) -> Option<Penalty> {
        let (input, method) = (connection.side.input.bytes(), self.txn.request.method());
        let limits = self.head_limits();
        let is_violation = self.txn.watches_server_glitches()
            && !matches!(connection.side.transport, Transport::Multiplexed(_))
            && h1::parse_response(input, &mut http::Head::default(), method, &limits, false)
                .is_err();
        is_violation.then(|| self.txn.count_server_glitch(connection))?
    }

    /// Whether a failure is the server's fault. A cancelled session times out at once, however fast its server is.
    fn is_server_fault(&self, failure: Halt) -> bool {
        matches!(failure, Halt::ServerAbort | Halt::BadServer | Halt::ServerTimeout)
            && self.txn.cancellation().is_none()
    }

    /// Records a failure that left the request without a response, and chooses the error page. `silent`: close without
    /// one.
    fn abort_for_failure(&mut self, failure: Halt, silent: bool, is_request_sent: bool) -> Abort {
        if failure == Halt::ClientAbort && !is_request_sent {
            self.txn.record_halt(failure, Phase::Data);
            return Abort::Close;
        }
        let status = match failure {
            _ if self.txn.cancellation().is_some() => 502,
            Halt::ServerTimeout => 504,
            Halt::ClientTimeout => 408,
            Halt::ClientAbort | Halt::BadClient => 400,
            Halt::ServerAbort | Halt::BadServer => 502,
        };
        if self.is_server_fault(failure) {
            self.txn.count(Data::FailureCount, 1);
        }
        self.txn.record_halt(failure, if status == 408 { Phase::Data } else { Phase::Headers });
        if silent { Abort::Close } else { self.txn.error(status) }
    }
}
