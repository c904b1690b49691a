//! Forwards a request to a server and its response to the client, both at the same time.

use std::sync::Arc;

use haproxy_cfg::model::proxy::{Algorithm, ConnectionMode, Reuse};
use http::Head;
use http::h1::{Framing, Parsed};
use proxy_transport::framing;
use proxy_transport::mux::websocket;
use proxy_transport::transport::Transport;
use sample::Origin;
use sample::termination::Phase;

use super::request::RequestState;
use super::response_framing::{FramingInputs, ReadAs, frame_response, is_grpc};
use super::send::ServerResponse;
use crate::body::compress::{self, BodyCompressor};
use crate::body::flow::{Exchange, Flow, InactivityTimeouts, Remainder};
use crate::filters::script::task::TaskGuard;
use crate::filters::script::{filter, service};
use crate::filters::{cache, reports};
use crate::pool::connection::ServerConnection;
use crate::pool::spec::Protocol;
use crate::session::Session;
use crate::session::response_rules::IncomingResponse;
use crate::state::slot::Slot;
use crate::state::{CountedSession, ProxyState};
use crate::txn::termination::{Abort, Halt};
use crate::txn::{Rewriting, Transaction, headers, size};
use crate::upstream::{connect, fcgi};

/// Whether `timeout tunnel` applies to a response that ends only with its connection, as an event stream may.
fn uses_tunnel_timeout(txn: &Transaction, back: &ProxyState) -> bool {
    !txn.generation.config.global.version.has(haproxy_cfg::Change::OpenEndedResponse)
        || txn.front.config.compresses_or_caches()
        || back.config.compresses_or_caches()
}

/// Properties of a response as the server sent it, before rules change it.
struct OriginalResponse {
    /// The compression that the client accepts, if this response may get it.
    coding: Option<Algorithm>,
    /// The bytes of its heads, as the log counts them.
    size: u64,
    /// It has `Transfer-Encoding: chunked`.
    declares_chunks: bool,
    /// The configuration and both heads allow reusing the server connection.
    keeps_server: bool,
}

/// How a response is forwarded.
#[derive(Clone, Copy)]
struct ForwardPlan {
    limits: InactivityTimeouts,
    /// It switches to another protocol.
    is_upgrade: bool,
    /// The client's connection ends with it.
    is_last: bool,
    /// Its body ends when the server closes.
    is_open_ended: bool,
    /// Only the end of the client's connection marks the end of its body.
    ends_with_close: bool,
}

impl Session {
    /// Gets the response to a routed request, from a server or from the proxy itself, and forwards both bodies.
    /// `counted` is held until the response ends, and `task_guard` until its rules have run.
    ///
    /// # Errors
    /// The client gets a local response, or none.
    pub(super) async fn forward(
        &mut self,
        back: &Arc<ProxyState>,
        counted: Option<CountedSession>,
        task_guard: Option<TaskGuard>,
        state: &mut RequestState,
    ) -> Result<(), Abort> {
        let is_bodiless = matches!(state.body, Framing::None | Framing::Length(0));
        let keep_server = self.may_keep_server(back, state, is_bodiless);
        let coding =
            compress::negotiate(&self.txn.front.config, &back.config, &mut self.txn.request);
        filter::filter_head(&mut self.txn, &mut self.timer, false, is_bodiless).await?;
        if is_bodiless || cache::is_cached(&self.txn) || self.txn.is_report {
            filter::filter_end(&mut self.txn, false, &[])?;
        }

        let local = reports::report(&mut self.txn, state.head_only)
            .or_else(|| cache::cached_response(&mut self.txn, &self.client, state.head_only));
        let mut server_response = match local {
            Some((side, framing)) => self.internal_response(side, framing, state),
            None => self.send_with_retries(back, keep_server, state).await?,
        };
        let original = self.record_original_response(back, &server_response, coding, keep_server);
        if let Err(abort) = self.check_response(back, &mut server_response, task_guard, state).await
        {
            self.discard_response(back, server_response, &original, &abort, state);
            return Err(abort);
        }

        let (mut down, plan) = self.start_response(back, &mut server_response, &original, state);
        let (client, server) = (&mut self.client, &mut server_response.connection.side);
        let mut exchange =
            Exchange { client, server, up: &mut server_response.up, limits: plan.limits };
        let mut ended = exchange.finish(&mut down, &mut self.timer).await;
        let (mut up, remainder) =
            self.release_server(back, server_response, &mut down, ended.is_ok(), &original, plan);
        if let Some(mut remainder) = remainder {
            let delivering = remainder.deliver(
                &mut self.client,
                (&mut up, &mut down),
                plan.limits,
                &mut self.timer,
            );
            ended = Box::pin(delivering).await;
        }

        let skips_body = self.end_response((&up, &down), ended, plan, state);
        drop(counted);
        self.txn.count_response();
        self.txn.record.active = self.request_elapsed();
        self.txn.count_spliced([up.spliced, down.spliced]);
        self.txn.counted_bytes = (up.reported_bytes(), down.reported_bytes());
        self.finish_and_log(up.data, original.size + down.data);
        self.reset_if_incomplete(&down, ended, plan, state).await;
        if up.is_complete() && down.is_complete() {
            service::finish(&mut self.txn, &mut self.timer).await;
        }
        if skips_body {
            let timeout = self.txn.client_timeout();
            state.keep_alive =
                Box::pin(up.discard_body(&mut self.client, &mut self.timer, timeout)).await;
            state.has_unread = !state.keep_alive;
            // The upload has already had its timeout.
            state.is_upload = false;
        }
        Ok(())
    }

    /// Whether the request and the configuration allow the server connection to stay open. The frontend's connection
    /// mode applies to both sides, the backend's only to servers.
    fn may_keep_server(&self, back: &ProxyState, state: &RequestState, is_bodiless: bool) -> bool {
        let request = &self.txn.request;
        let mode = self.txn.front.config.options.connection.max(back.config.options.connection);
        (mode == ConnectionMode::KeepAlive || headers::keeps_alive(request))
            && !headers::closes(request)
            && allows_server_reuse(request, state, is_bodiless)
    }

    /// Counts a response, and records the properties that rules may change.
    fn record_original_response(
        &mut self,
        back: &ProxyState,
        server_response: &ServerResponse,
        coding: Option<Algorithm>,
        keep_server: bool,
    ) -> OriginalResponse {
        let (txn, parsed) = (&mut self.txn, &server_response.parsed);
        txn.record.server_status = txn.response.status();
        txn.count_server_status();
        service::merge_variables(txn);
        // In a response to HEAD, chunked framing only means that the stream has not ended yet.
        let coding = coding.filter(|_| {
            txn.request.method() != b"HEAD"
                && compress::is_compressible(
                    &txn.front.config,
                    &back.config,
                    &txn.response,
                    parsed.framing,
                )
        });
        let is_chunked = parsed.framing == Framing::Chunked;
        let head_size = size(&txn.response);
        txn.rewriting[1].original_size = Rewriting::buffer_usage(&txn.response, head_size);
        if let Protocol::FastCgi(_) = server_response.connection.spec.protocol {
            fcgi::add_date(&mut txn.response);
        }
        OriginalResponse {
            coding,
            // HAProxy counts one byte for the end of the chunks.
            size: head_size + server_response.interim_bytes + u64::from(is_chunked),
            declares_chunks: is_chunked
                && !parsed.upgrade
                && txn.response.has(b"transfer-encoding"),
            keeps_server: keep_server && parsed.keep_alive,
        }
    }

    /// Runs rules and Lua filters on the response.
    async fn check_response(
        &mut self,
        back: &Arc<ProxyState>,
        server_response: &mut ServerResponse,
        task_guard: Option<TaskGuard>,
        state: &RequestState,
    ) -> Result<(), Abort> {
        let ServerResponse { connection, slot, up, parsed, .. } = server_response;
        // What follows in another protocol is not a body that rules could wait for.
        let framing = if parsed.upgrade { Framing::None } else { parsed.framing };
        filter::start_response(&mut self.txn)?;
        self.process_response(
            back,
            slot.is_some(),
            &mut IncomingResponse { server: &mut connection.side, up, framing },
        )
        .await?;
        drop(task_guard);
        let is_bodiless = matches!(parsed.framing, Framing::None | Framing::Length(0));
        filter::filter_head(&mut self.txn, &mut self.timer, true, is_bodiless).await?;
        if !parsed.upgrade && (is_bodiless || self.withholds_body(parsed, state)) {
            filter::filter_end(&mut self.txn, true, &[])?;
        }
        Ok(())
    }

    /// Whether the client expects no body, whatever the server sends. Rules may have changed the method or the status.
    fn withholds_body(&self, parsed: &Parsed, state: &RequestState) -> bool {
        !parsed.upgrade && (state.head_only || headers::is_bodiless(self.txn.response.status()))
    }

    /// Drops a response that the client does not get. Keeps the server connection if all of the response has arrived.
    fn discard_response(
        &mut self,
        back: &ProxyState,
        server_response: ServerResponse,
        original: &OriginalResponse,
        abort: &Abort,
        state: &mut RequestState,
    ) {
        let ServerResponse { mut connection, slot, up, parsed, .. } = server_response;
        self.txn.record.response = -1;
        self.txn.record.bytes_uploaded += up.data;
        // The rest of the request's body must not be taken for the next request.
        state.keep_alive &= up.is_complete();
        state.has_unread |= !up.is_complete();
        let is_replaced = !matches!(abort, Abort::Close) && up.is_complete();
        connection.has_uploaded = is_replaced && up.data > 0;
        if is_replaced
            && slot.is_some()
            && original.keeps_server
            && matches!(
                connection.side.transport,
                Transport::Plain(_) | Transport::Tls(..) | Transport::LegacyTls(..)
            )
            && framing::consume(&mut connection.side.input, parsed.framing)
            && connection.side.input.is_empty()
        {
            self.recycle_connection(connection, slot.as_ref(), back);
        } else {
            // Before the slot: the next request must not find the server at its limit.
            drop(connection);
        }
    }

    /// Finishes the head of the response, and returns the flow that sends it with its body.
    fn start_response(
        &mut self,
        back: &Arc<ProxyState>,
        server_response: &mut ServerResponse,
        original: &OriginalResponse,
        state: &mut RequestState,
    ) -> (Flow, ForwardPlan) {
        if let Some(key) = &state.websocket_key {
            websocket::add_accept(&mut self.txn.response, key);
        }
        let (mut down, framing) = self.apply_framing(back, server_response, original, state);
        self.write_response_head(framing, &mut down.head);
        self.log_response(original.size);
        self.attach_meters(&mut server_response.up, &mut down);

        let ServerResponse { connection, slot, up, parsed, .. } = &*server_response;
        if !parsed.upgrade && slot.as_ref().is_some_and(|slot| slot.server().config.maxconn > 0) {
            down.read_ahead_limit = self.txn.generation.config.global.tune.buffer;
        }
        let is_open_ended = parsed.framing == Framing::UntilClose
            && up.is_done()
            && !down.discards_body
            && !matches!(connection.side.transport, Transport::Multiplexed(_));
        let is_tunnel = parsed.upgrade || (is_open_ended && uses_tunnel_timeout(&self.txn, back));
        let mut limits = self.inactivity_timeouts(back, is_tunnel);
        // A browser that has disconnected must not hold its server until `timeout tunnel`.
        limits.abort_on_close |= is_open_ended && self.is_multiplexed();
        // A client that disconnects after the response to its HEAD aborts nothing: a script runs to its end.
        limits.abort_on_close &= !(down.discards_body && self.txn.request.method() == b"HEAD");

        // A last response that has arrived completely shares its packet with the FIN.
        let is_last = !state.keep_alive && !parsed.upgrade;
        if is_last
            && up.is_complete()
            && down.limiter.is_none()
            && down.filter.is_none()
            && framing::is_complete(connection.side.input.bytes(), parsed.framing)
        {
            self.client.transport.cork();
        }
        // Only the way the connection closes shows the client whether such a body is complete. The reset is armed now,
        // so that it is also sent if this task or the process is killed.
        let ends_with_close = (framing == Framing::UntilClose || down.unchunks)
            && !(parsed.upgrade || down.discards_body);
        if ends_with_close {
            self.client.transport.reset_on_drop();
        }
        (
            down,
            ForwardPlan {
                limits,
                is_upgrade: parsed.upgrade,
                is_last,
                is_open_ended,
                ends_with_close,
            },
        )
    }

    /// Logs a response whose head has this size, with `option logasap` or the step `response`.
    fn log_response(&mut self, size: u64) {
        self.txn.record.bytes_read += size;
        if self.txn.front.config.options.log_early {
            self.txn.record.active = self.request_elapsed();
            self.txn.log_early(Origin::Response);
        }
        self.txn.log_step(Origin::Response);
        // The head is counted at the end, with the body.
        self.txn.record.bytes_read -= size;
    }

    /// Gathers the inputs of [`frame_response`], and applies its result to the headers and the client's keep-alive.
    /// Returns the flow of the body, and the framing with which the head is written.
    fn apply_framing(
        &mut self,
        back: &Arc<ProxyState>,
        server_response: &mut ServerResponse,
        original: &OriginalResponse,
        state: &mut RequestState,
    ) -> (Flow, Framing) {
        let ServerResponse { connection, up, parsed, .. } = server_response;
        let (status, omits_body) = (self.txn.response.status(), self.withholds_body(parsed, state));
        let to_stream = self.is_multiplexed();
        let filtered = filter::framing(&self.txn, true, parsed.framing);
        let coding = original.coding.filter(|_| !headers::is_bodiless(status));
        let compressor =
            coding.and_then(|coding| BodyCompressor::for_response(coding, &mut self.txn, back));
        // Only a stream or a chunked body, such as a compressed one, can carry trailers.
        let has_trailers = (to_stream || compressor.is_some())
            && !omits_body
            && matches!(parsed.framing, Framing::Length(_))
            && connection.side.await_trailers();
        let inputs = FramingInputs {
            received: parsed.framing,
            filtered,
            is_upgrade: parsed.upgrade,
            omits_body,
            to_stream,
            from_stream: matches!(connection.side.transport, Transport::Multiplexed(_)),
            is_request_done: up.is_done(),
            keep_alive: state.keep_alive,
            has_httpclose: self.txn.front.config.options.connection == ConnectionMode::Close,
            may_unchunk: original.declares_chunks
                && original.coding.is_none()
                && !filter::are_active(&self.txn),
            is_compressed: compressor.is_some(),
            has_trailers,
        };
        let framing = frame_response(&self.txn.response, inputs);

        state.keep_alive = framing.keep_alive && self.may_keep_alive();
        let Transaction { request, response, record, .. } = &mut self.txn;
        if let Some(declared) = framing.declared {
            headers::set_framing(response, declared);
        }
        if let Some(compressor) = &compressor {
            compressor.update_response_head(response, filtered);
        }
        headers::to_client(response, state.keep_alive, request.version(), parsed.upgrade);
        record.status = status;

        let mut down = match framing.read {
            ReadAs::Message(framing) => Flow::message(framing),
            ReadAs::Tunnel => Flow::tunnel(),
        };
        if self.txn.front.config.options.drop_response_trailers {
            down.body.drop_trailers(http::spelling::Names::all());
        }
        down.compressor = compressor.filter(|_| !omits_body);
        (down.discards_body, down.unchunks) = (omits_body, framing.unchunks);
        down.ends_request = framing.ends_request;
        down.copies = cache::copies(&mut self.txn, parsed.framing, filtered);
        if parsed.upgrade {
            up.open_tunnel(self.txn.record.server_status == 101);
        }
        if framing.forwards_body {
            down.filter = filter::for_body(&self.txn, true, framing.written);
        }
        (down, framing.written)
    }

    /// Returns the server connection to its pool or closes it, and frees its slot. Returns the request's flow, and any
    /// response bytes that were read ahead and still have to reach the client.
    fn release_server(
        &mut self,
        back: &ProxyState,
        server_response: ServerResponse,
        down: &mut Flow,
        has_succeeded: bool,
        original: &OriginalResponse,
        plan: ForwardPlan,
    ) -> (Flow, Option<Box<Remainder>>) {
        let ServerResponse { mut connection, slot, up, .. } = server_response;
        let (mut remainder, mut is_clean) = (None, connection.side.input.is_empty());
        if has_succeeded && !down.is_done() {
            let (taken, is_all) = Remainder::take(down, &mut connection.side);
            (remainder, is_clean) = (Some(taken), is_all);
        }
        connection.has_uploaded = has_succeeded && up.is_complete() && up.data > 0;
        // A stream serves one request. Its connection waits for others by itself.
        let is_single_use = match &mut connection.side.transport {
            Transport::Multiplexed(stream) => !stream.renew(),
            _ => false,
        };
        let is_complete = up.is_complete() && (down.is_complete() || remainder.is_some());
        // A Lua service responds once.
        let is_reusable =
            original.keeps_server && !plan.is_upgrade && service::requested(&self.txn).is_none();
        if is_complete && !is_single_use && is_reusable && is_clean {
            self.recycle_connection(connection, slot.as_ref(), back);
            drop(slot);
        } else if is_complete && is_single_use {
            connect::linger_stream(connection, slot, &self.txn, back, plan.limits.server);
        } else {
            drop((connection, slot));
        }
        // Shutting down the server's sessions no longer affects this one.
        if let Some(handle) = self.txn.handle.as_ref().filter(|_| remainder.is_some()) {
            handle.set_target(back, None);
        }
        (up, remainder)
    }

    /// Records how the transfer has `ended`, and decides whether another request may follow. Returns whether the rest of the
    /// request's body must be read and dropped first.
    fn end_response(
        &mut self,
        (up, down): (&Flow, &Flow),
        ended: Result<(), Halt>,
        plan: ForwardPlan,
        state: &mut RequestState,
    ) -> bool {
        let is_truncated = plan.ends_with_close && !down.is_done();
        if plan.ends_with_close
            && !is_truncated
            && let Some(socket) = self.client.transport.options()
        {
            sys::closing::set_graceful(&*socket);
        }
        // Also without a cork: the FIN must leave before a reset for bytes that the client is sending just now.
        if plan.is_last && ended.is_ok() {
            self.client.transport.uncork();
        }
        if let Err(halt) = ended {
            self.txn.record_halt(halt, Phase::Data);
            state.keep_alive = false;
            // gRPC clients take the usual CANCEL for their own cancellation, and do not retry. A client that seems to
            // have disconnected may still be reading, and must not take a truncated body for a complete one.
            if let Transport::Multiplexed(stream) = &self.client.transport
                && (is_grpc(&self.txn.response)
                    || is_truncated
                    || plan.is_open_ended && halt == Halt::ClientAbort)
            {
                stream.fail();
            }
        }
        // The server takes no more of the body, but the response has promised keep-alive. A client that waited for
        // `100 Continue` may never send the body.
        let skips_body = state.keep_alive && up.is_abandoned() && !state.expects_continue;
        state.keep_alive &= up.is_complete();
        state.has_unread = up.is_abandoned() || !plan.is_upgrade && !up.is_complete();
        // An unread pipelined request must not cause a reset that destroys the end of this response.
        if !state.keep_alive && !self.is_multiplexed() && ended.is_ok() {
            state.has_unread |= self.client.has_more_input();
        }
        skips_body
    }

    /// Resets the client's connection if a clean close would make a truncated body look complete. With `option nolinger` also
    /// after a client timeout, so that the kernel does not keep megabytes for a client that reads nothing.
    async fn reset_if_incomplete(
        &mut self,
        down: &Flow,
        ended: Result<(), Halt>,
        plan: ForwardPlan,
        state: &mut RequestState,
    ) {
        let is_truncated = plan.ends_with_close && !down.is_done();
        let is_dropped =
            ended == Err(Halt::ClientTimeout) && self.txn.front.config.options.no_linger;
        if !(is_truncated || is_dropped) || self.is_multiplexed() {
            return;
        }
        if matches!(ended, Err(Halt::ServerAbort | Halt::ServerTimeout | Halt::BadServer)) {
            Box::pin(self.drain_to_client()).await;
        }
        self.client.transport.reset_on_drop();
        self.client.transport = Transport::disconnected();
        state.has_unread = false;
    }

    /// Whether the client's request is a stream of HTTP/2 or HTTP/3.
    fn is_multiplexed(&self) -> bool {
        matches!(self.client.transport, Transport::Multiplexed(_))
    }

    /// Keeps a server connection for a later request: in the server's pool, or privately for this client.
    pub(crate) fn recycle_connection(
        &mut self,
        mut connection: Box<ServerConnection>,
        slot: Option<&Slot>,
        back: &ProxyState,
    ) {
        connection.uses += 1;
        match slot {
            Some(slot) if !connection.private && back.config.reuse != Reuse::Never => {
                connect::keep_idle(connection, slot.server());
            }
            // A private idle connection could not be closed to make room for another client's.
            Some(slot) if !connection.private && slot.server().config.strict_maxconn => {
                drop(connection);
            }
            // A FastCGI application has few processes. One that waits for this client could serve no other.
            _ if matches!(connection.spec.protocol, Protocol::FastCgi(_)) => drop(connection),
            _ => {
                connection.pool = slot.map(|slot| std::sync::Arc::downgrade(&slot.server().idle));
                self.private_connections
                    .keep(connection, self.txn.front.config.max_session_server_connections);
            }
        }
    }
}

/// Whether the server connection is safe for another request after this one.
fn allows_server_reuse(request: &Head, state: &RequestState, bodiless: bool) -> bool {
    // A server that overlooks a body after `Upgrade` takes it for the beginning of the next request.
    if state.upgrade && !bodiless {
        return false;
    }
    // `keep-alive` is not added after `Connection: upgrade`: some servers (uvicorn) read only the last such header.
    let may_request_keep_alive = !state.upgrade || request.method() == b"CONNECT";
    // An HTTP/1.0 server closes unless asked for keep-alive. It may not know chunks, and take them for requests.
    request.version() != http::Version::Http10
        || (may_request_keep_alive && state.body != Framing::Chunked)
}
