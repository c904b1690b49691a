//! Reads a request, and serves it: the top of the request path.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use haproxy_cfg::Change;
use haproxy_cfg::model::action::{BodyAmount, Content};
use haproxy_cfg::model::proxy::Mode;
use http::Head;
use http::h1::{self, Framing, Parsed};
use http::h2::PREFACE;
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_select::stick::Data;
use proxy_transport::framing;
use proxy_transport::mux::glitches::Penalty;
use proxy_transport::mux::websocket;
use sample::termination::{Cause, Phase};

use crate::filters::script::task::TaskGuard;
use crate::session::connection::{ConnectionState, boxed};
use crate::session::{ClientProtocol, Session};
use crate::state::sessions::SessionHandle;
use crate::txn::termination::{Abort, Halt};
use crate::txn::{Rewriting, headers, local_response, pages, size};

/// The progress of one request. The default describes a request without a body that no client waits for.
#[derive(Debug, Default)]
pub(crate) struct RequestState {
    /// The framing of the part of the body that has not been read yet.
    pub body: Framing,
    /// Another request may follow on the client's connection.
    pub keep_alive: bool,
    /// The client waits for `100 Continue`.
    pub expects_continue: bool,
    /// The request asks for a protocol upgrade.
    pub upgrade: bool,
    /// The WebSocket key as the client sent it, before rules ran.
    pub websocket_key: Option<websocket::Key>,
    /// The client may still be sending bytes that will not be read.
    pub has_unread: bool,
    /// The request has a body, whose end is waited for after an early response.
    pub is_upload: bool,
    /// The client closed its connection before the body was complete.
    pub client_aborted: bool,
    /// The client sent HEAD and expects no body, whatever method the server gets.
    pub head_only: bool,
    /// A server may have executed the request, so the client must not be told to resend it.
    pub may_be_processed: bool,
}

impl Session {
    /// Serves the first request, unless the client speaks HTTP/2.
    pub(crate) async fn serve_first_request(mut self: Box<Self>) -> ConnectionState {
        self.txn.record.http = true;
        if matches!(self.protocol, ClientProtocol::Any | ClientProtocol::Http1)
            && let Some(state) = self.read_request().await
        {
            self.txn.count_http_session(false);
            // In `mode tcp` the connection was logged when it arrived.
            if self.txn.front.config.mode == Mode::Http {
                self.txn.log_accept();
            }
            // Boxed, and only now, so that a silent client holds no memory for this future.
            let keep_alive = Box::into_pin(boxed(|| self.serve_request(state))).await;
            return self.after_request(keep_alive);
        }
        self.txn.count_http_session(self.protocol == ClientProtocol::Http2);
        if self.protocol != ClientProtocol::Http2 {
            return ConnectionState::Closed;
        }
        // Streams do not inherit what `mode tcp` rules have tracked and set: each runs them again.
        self.txn.end_request();
        if let Some(handle) = &self.txn.handle {
            handle.end_request();
        }
        ConnectionState::busy(|| async move {
            self.serve_multiplexed().await;
            ConnectionState::Closed
        })
    }

    /// Serves a later request of the connection, whose first bytes have arrived.
    pub(crate) async fn serve_next_request(mut self: Box<Self>) -> ConnectionState {
        if let Some(handle) = &self.txn.handle {
            handle.start_request();
        }
        let Some(state) = self.read_request().await else { return ConnectionState::Closed };
        self.txn.log_accept();
        let keep_alive = self.serve_request(state).await;
        self.after_request(keep_alive)
    }

    fn after_request(mut self: Box<Self>, keep_alive: bool) -> ConnectionState {
        if keep_alive {
            return ConnectionState::Idle(self.into());
        }
        // Return the request's buffers to the thread.
        self.txn.take_rule_state();
        ConnectionState::Closed
    }

    /// Serves the single request of an HTTP/2 or HTTP/3 stream, whose head has already arrived.
    pub(crate) async fn serve_stream(&mut self, parsed: Parsed) {
        self.txn.record.http = true;
        let now = clock::now();
        self.txn.record.idle = (now - self.ready_at) as i64;
        self.txn.record.requested = clock::date(now);
        self.txn.record.request = 0;
        self.txn.response = Head::from_pool();
        if self.txn.request.method().is_empty() {
            self.reject_malformed(Cause::ProxyAbort, 400).await;
        } else {
            let state = RequestState { keep_alive: false, ..self.init_request(&parsed) };
            self.txn.log_accept();
            self.serve_request(state).await;
        }
    }

    /// Serves one request. Returns whether another may follow on the connection.
    async fn serve_request(&mut self, mut state: RequestState) -> bool {
        let mut was_served = true;
        if let Err(abort) = self.handle_request(&mut state).await {
            was_served = false;
            self.send_local_response(abort, &mut state).await;
        }
        if let Some(handle) = &self.txn.handle {
            handle.end_request();
        }
        if !state.keep_alive {
            self.close_after_last_request(&state, was_served).await;
            return false;
        }
        true
    }

    /// Routes a request whose head has been read, and forwards it and its response.
    async fn handle_request(&mut self, state: &mut RequestState) -> Result<(), Abort> {
        let task_guard = TaskGuard::of(&self.txn);
        let (back, counted) = self.route_request(state).await?;
        let task_guard = task_guard.filter(|_| TaskGuard::is_needed(&self.txn, &back));
        self.buffer_body_for_url_param(&back, state).await?;
        self.apply_marks();
        if state.client_aborted {
            self.txn.count_front(|counters| &counters.request_errors);
            self.txn.record_halt(Halt::ClientAbort, Phase::Request);
            if self.has(Change::AbortedBody) {
                self.txn.record.status = 400;
            }
            return Err(Abort::Close);
        }
        self.forward(&back, counted, task_guard, state).await
    }

    /// Reads the next request up to the end of its head. `None`: the connection ends.
    pub(crate) async fn read_request(&mut self) -> Option<RequestState> {
        let parsed = self.read_request_head().await?;
        if parsed.framing != Framing::None
            && !framing::is_complete(self.client.input.bytes(), parsed.framing)
        {
            self.client.transport.acknowledge();
        }
        Some(self.init_request(&parsed))
    }

    /// Starts a request whose head has been parsed, in the newest generation if possible.
    fn init_request(&mut self, parsed: &Parsed) -> RequestState {
        let is_current = self.txn.migrate();
        let version = self.txn.generation.config.global.version;
        if version.has(Change::RootPath) && http::url::implies_root(&self.txn.request) {
            let target = [self.txn.request.target(), b"/"].concat();
            self.txn.request.set_target(&target);
        }
        self.record_request();
        self.txn.expose_client_stream(&mut self.client.transport);
        RequestState {
            body: parsed.framing,
            keep_alive: parsed.keep_alive && is_current && !self.is_stopping(),
            expects_continue: parsed.expects_continue,
            upgrade: parsed.upgrade,
            websocket_key: if parsed.upgrade { websocket::key_of(&self.txn.request) } else { None },
            has_unread: false,
            is_upload: !matches!(parsed.framing, Framing::None | Framing::Length(0)),
            client_aborted: false,
            head_only: self.txn.request.method() == b"HEAD",
            may_be_processed: false,
        }
    }

    /// Waits for a request and reads its head. `None`: the connection ends.
    async fn read_request_head(&mut self) -> Option<Parsed> {
        let config = &self.txn.front.config;
        let lenient = config.options.accept_invalid_request;
        let limits = self.head_limits();
        let mut client_timeout = clock::span(config.timeouts.client);
        let mut request_timeout = clock::span(config.timeouts.request);
        let (mut started, mut last_read) = (None, clock::now());
        loop {
            if !self.client.input.is_empty() {
                let started = *started.get_or_insert_with(|| {
                    self.txn.request = Head::from_pool();
                    self.txn.response = Head::from_pool();
                    let now = clock::tick();
                    self.txn.record.idle = (now - self.ready_at) as i64;
                    now
                });
                match h1::parse_request(
                    self.client.input.bytes(),
                    &mut self.txn.request,
                    &limits,
                    lenient,
                ) {
                    Ok(Some(_))
                        if h1::has_invalid_target_form(&self.txn.request)
                            && self.has(Change::FormlessTarget) =>
                    {
                        return Box::pin(self.reject_malformed(Cause::ProxyAbort, 400)).await;
                    }
                    Ok(Some(parsed)) if self.has_forbidden_http10_body(&parsed) => {
                        return Box::pin(self.reject_malformed(Cause::ProxyAbort, 413)).await;
                    }
                    Ok(Some(parsed)) if self.has_invalid_body(&parsed) => {
                        return Box::pin(self.reject_malformed(Cause::ProxyAbort, 400)).await;
                    }
                    Ok(Some(mut parsed)) => {
                        parsed.keep_alive |= self.txn.tolerates_two_lengths(&parsed);
                        match lenient.then(|| self.count_tolerated_violation(&limits)).flatten() {
                            Some(Penalty::Kill) => {
                                self.txn.expose_client_stream(&mut self.client.transport);
                                self.log_malformed(Cause::ProxyAbort, 400);
                                return None;
                            }
                            Some(Penalty::Drain) => parsed.keep_alive = false,
                            None => {}
                        }
                        self.client.input.consume(parsed.length);
                        self.txn.record.requested = clock::date(started);
                        self.txn.record.request = (clock::now() - started) as i64;
                        return Some(parsed);
                    }
                    Ok(None) if !self.client.input.is_full() => self.client.transport.acknowledge(),
                    Ok(None) => {
                        return Box::pin(self.reject_malformed(Cause::ProxyAbort, 400)).await;
                    }
                    Err(_) if self.detect_http2_preface() => return None,
                    Err(malformed) => {
                        let bytes = self.client.input.bytes();
                        self.txn.capture_invalid(&self.txn.front, false, malformed, bytes);
                        let status = self.status_for(malformed);
                        return Box::pin(self.reject_malformed(Cause::ProxyAbort, status)).await;
                    }
                }
            }
            let (client, handle) = (&mut self.client, self.txn.handle.as_deref());
            let more =
                poll_fn(|context| match client.input.poll_fill(context, &mut client.transport) {
                    Poll::Pending if handle.is_some_and(SessionHandle::take_reload_notice) => {
                        Poll::Ready(None)
                    }
                    read => read.map(Some),
                });
            let since = started.filter(|_| !self.txn.is_first_request).unwrap_or(self.ready_at);
            let until =
                since.saturating_add(request_timeout).min(last_read.saturating_add(client_timeout));
            match self.timer.within(until, more).await {
                Ok(Some(Ok(length))) if length > 0 => last_read = clock::now(),
                // Clients that never finish a head may hold all of `maxconn`, and be the reason for the reload.
                Ok(None) => {
                    if let Some((client, request)) = self.newer_timeouts() {
                        (client_timeout, request_timeout) =
                            (client_timeout.min(client), request_timeout.min(request));
                    }
                }
                _ if self.txn.cancellation().is_some() => return None,
                Ok(_) => return Box::pin(self.reject_malformed(Cause::ClientAbort, 400)).await,
                Err(_) => return Box::pin(self.reject_malformed(Cause::ClientTimeout, 408)).await,
            }
        }
    }

    /// Counts a glitch if the request in the input buffer was accepted only because the parser is lenient.
    fn count_tolerated_violation(&mut self, limits: &h1::Limits) -> Option<Penalty> {
        let input = self.client.input.bytes();
        let is_violation = self.txn.watches_client_glitches()
            && h1::parse_request(input, &mut Head::default(), limits, false).is_err();
        is_violation.then(|| self.txn.count_client_glitch())?
    }

    /// The status of the response to the unparsable request in the input buffer.
    fn status_for(&self, malformed: h1::Malformed) -> u16 {
        match malformed.status {
            _ if self.has_http2_preface() && self.has(Change::RefusedPreface) => 405,
            414 | 431 if !self.has(Change::OversizedHead) => 400,
            status => status,
        }
    }

    fn has_http2_preface(&self) -> bool {
        // The HTTP/1 parser stops at the first empty line.
        self.client.input.bytes().starts_with(&PREFACE[..18])
    }

    /// `timeout client` and `timeout http-request` of this frontend, if it has been reloaded.
    fn newer_timeouts(&self) -> Option<(Millis, Millis)> {
        let generation = self.txn.generation.process.newer(&self.txn.generation)?;
        let timeouts = &generation.frontend(&self.txn.front.config.name)?.config.timeouts;
        Some((clock::span(timeouts.client), clock::span(timeouts.request)))
    }

    /// Whether the unparsable input is the HTTP/2 preface. If so, switches the session's protocol.
    fn detect_http2_preface(&mut self) -> bool {
        let is_preface = self.protocol == ClientProtocol::Any
            && self.txn.is_first_request
            && self.has_http2_preface();
        if is_preface {
            self.protocol = ClientProtocol::Http2;
        }
        is_preface
    }

    /// Whether this is an HTTP/1.0 GET, HEAD or DELETE with a body. Old servers expect none, and would take it for the
    /// next request.
    fn has_forbidden_http10_body(&self, parsed: &Parsed) -> bool {
        let request = &self.txn.request;
        request.version() == http::Version::Http10
            && !matches!(parsed.framing, Framing::None | Framing::Length(0))
            && matches!(request.method(), b"GET" | b"HEAD" | b"DELETE")
            && !self.txn.generation.config.global.any_payload
    }

    /// Whether the body bytes that arrived with the head have invalid framing.
    fn has_invalid_body(&self, parsed: &Parsed) -> bool {
        framing::is_broken(&self.client.input.bytes()[parsed.length..], parsed.framing)
    }

    /// Records the request for the log as the client sent it.
    fn record_request(&mut self) {
        let txn = &mut self.txn;
        // A session that started in `mode tcp` already has its number.
        if !txn.inspected {
            txn.assign_number();
        }
        let front = &txn.front;
        let request = &txn.request;
        let max_length = txn.generation.config.global.tune.logged_uri;
        let mut line = Text::default();
        line.reserve(request.method().len() + request.target().len() + " HTTP/1.1 ".len());
        line.extend_from_slice(request.method());
        line.push(b' ');
        line.extend_from_slice(request.target());
        line.push(b' ');
        line.extend_from_slice(request.version().name().as_bytes());
        line.truncate(max_length);
        txn.record.request_line = Some(line.into());
        txn.record.to_proxy = front.config.options.use_proxy_header
            && !matches!(request.target().first(), Some(b'/' | b'*'));
        txn.record.bytes_uploaded = size(request);
        txn.rewriting[0].original_size =
            Rewriting::buffer_usage(request, txn.record.bytes_uploaded);
        headers::capture(&front.config.captured_request, request, &mut txn.captured_request);
    }

    /// Whether the client has sent nothing to respond to.
    fn received_nothing(&self) -> bool {
        self.client.input.is_empty() && self.protocol != ClientProtocol::Http2
    }

    /// Counts and logs a request that was malformed, incomplete or late.
    pub(crate) fn log_malformed(&mut self, cause: Cause, status: u16) {
        let config = Arc::clone(&self.txn.front.config);
        let silent = self.received_nothing();
        self.txn.set_termination(cause, Phase::Request);
        self.txn.request.clear();
        self.txn.record.status = status;
        self.txn.record.active = self.request_elapsed();
        self.txn.record.unique_id = RefCell::default();
        if !silent {
            self.txn.start_tracing();
        }
        let ignored = silent && config.options.ignore_probes;
        if ignored || silent && config.options.dont_log_null {
            self.txn.overrides.log_level = Some(None);
        }
        if !ignored {
            self.txn.assign_number();
            self.txn.count_front(|counters| &counters.request_errors);
            self.txn.count(Data::RequestCount, 1);
            // A timeout is not a client error: browsers open connections in advance.
            if cause != Cause::ClientTimeout {
                self.txn.count(Data::ErrorCount, 1);
            }
            self.txn.count_front_request(self.protocol == ClientProtocol::Http2);
            self.txn.front.front.count_response(status);
        }
        self.txn.malformed = true;
        self.finish_and_log(0, 0);
    }

    /// Logs a malformed or late request, responds with `status` and closes. Always returns `None`.
    pub(crate) async fn reject_malformed(&mut self, cause: Cause, status: u16) -> Option<Parsed> {
        let config = Arc::clone(&self.txn.front.config);
        let silent = self.received_nothing();
        let client_aborted = silent && cause == Cause::ClientAbort;
        let ignored = silent && config.options.ignore_probes;
        if cause == Cause::ProxyAbort && self.protocol != ClientProtocol::Http2 {
            self.txn.count_client_glitch();
        }
        self.txn.expose_client_stream(&mut self.client.transport);
        self.log_malformed(cause, status);
        self.client.input.clear();
        let muted = config.errors.iter().any(|(of, reply)| {
            *of == status && matches!(&reply.content, Content::Raw(raw) if raw.is_empty())
        });
        if client_aborted || muted || ignored {
            self.client.transport.send_close_notify();
        } else {
            if self.protocol == ClientProtocol::Http2 {
                let page = local_response::page(&mut self.txn.response, status);
                let framing = Framing::Length(page.len() as u64);
                self.write_response_head(framing, &mut Vec::new());
                self.send_raw(&page).await;
            } else {
                self.send_raw(&pages::raw(status)).await;
            }
            self.lingering_close(true).await;
        }
        None
    }

    /// Sends `100 Continue` if needed, and waits until the request body is complete, has `min_bytes` or fills the
    /// buffer.
    ///
    /// # Errors
    /// The body timed out, or its framing is invalid.
    pub(crate) async fn wait_for_body(
        &mut self,
        timeout: Millis,
        amount: BodyAmount,
        state: &mut RequestState,
    ) -> Result<(), Abort> {
        // A rule may have removed the header, for clients that ask for a 100 but cannot read one.
        if state.body != Framing::None
            && self.txn.request.has(b"expect")
            && std::mem::take(&mut state.expects_continue)
        {
            let head = Head::response(100, b"Continue", http::Version::Http11);
            self.txn.record.bytes_read += size(&head);
            self.send_interim_response(&head).await;
            self.txn.request.remove(b"expect");
        }
        if self.buffer_body(timeout, amount, state).await? {
            return Ok(());
        }
        self.txn.record.request = -1;
        self.txn.count_front(|counters| &counters.request_errors);
        self.txn.set_termination(Cause::ClientTimeout, Phase::Request);
        Err(self.txn.error(408))
    }

    /// Reads the body, or `min_bytes` of it, into the input buffer. `false`: `timeout` or `timeout client` expired.
    ///
    /// # Errors
    /// The body's framing is invalid.
    pub(crate) async fn buffer_body(
        &mut self,
        timeout: Millis,
        amount: BodyAmount,
        state: &mut RequestState,
    ) -> Result<bool, Abort> {
        if state.body == Framing::None {
            return Ok(true);
        }
        let deadline = clock::now().saturating_add(timeout);
        let client_timeout = self.txn.client_timeout();
        let body_length = |input: &[u8]| framing::payload(input, state.body).len() as u64;
        // Wait only for what fits in a buffer beside the head, not for the rest of a slow upload.
        let large = amount.capacity.unwrap_or(0) as usize;
        let room = self.head_limits().head.max(large).saturating_sub(self.txn.request.size());
        let wanted = amount.at_least.unwrap_or(u64::MAX).min(room as u64);
        let mut in_time = true;
        self.client.read_for_rules();
        while !framing::is_complete(self.client.input.bytes(), state.body)
            && body_length(self.client.input.bytes()) < wanted
        {
            if framing::is_broken(self.client.input.bytes(), state.body) {
                self.txn.count_front(|counters| &counters.request_errors);
                self.txn.set_termination(Cause::ProxyAbort, Phase::Request);
                return Err(self.txn.error(400));
            }
            framing::merge_chunks(&mut self.client.input, state.body);
            // Without a large buffer, only trailers can fill it now.
            if !self.client.input.grow(large) {
                break;
            }
            let more = self.client.input.fill(&mut self.client.transport);
            let until = deadline.min(clock::now().saturating_add(client_timeout));
            match self.timer.within(until, more).await {
                Ok(Ok(1..)) => {}
                Ok(_) => {
                    state.client_aborted = true;
                    break;
                }
                Err(Elapsed) => {
                    in_time = false;
                    break;
                }
            }
        }
        self.txn.expose_body(&mut self.client, state.body);
        Ok(in_time)
    }
}
