//! Forwards a request to a server and its response to the client, both at the same time.

use std::sync::Arc;

use haproxy_cfg::model::proxy::{Algorithm, ConnectionMode, Reuse};
use http::Head;
use http::h1::{Framing, Parsed};
use proxy_transport::framing;
use proxy_transport::mux::websocket;
use proxy_transport::transport::Stream;

use super::request::Rest;
use super::send::Asked;
use crate::body::compress::{self, BodyCompressor};
use crate::body::flow::{Exchange, Flow, Remainder, SilenceLimits};
use crate::filters::script::task::Claim;
use crate::filters::script::{filter, service};
use crate::filters::{cache, reports};
use crate::pool::connection::Held;
use crate::pool::spec::Protocol;
use crate::session::Session;
use crate::session::response_rules::Coming;
use crate::state::slot::Slot;
use crate::state::{Counted, ProxyState};
use crate::txn::termination::{End, Halt};
use crate::txn::{Rewriting, Transaction, headers, size};
use crate::upstream::{connect, fcgi};

fn is_grpc(response: &Head) -> bool {
    response.get(b"content-type").is_some_and(|kind| kind.starts_with(b"application/grpc"))
}

/// Whether a rule has removed `Transfer-Encoding` from a chunked response, for clients that cannot read chunks.
fn refuses_chunks(txn: &Transaction) -> bool {
    !txn.response.has(b"transfer-encoding")
        && !filter::are_active(txn)
        && txn.world.config.global.written_for.is_at_least(3, 0)
}

/// Whether `timeout tunnel` applies to a response that ends only with its connection, as an event stream may.
fn is_timed_as_tunnel(txn: &Transaction, back: &ProxyState) -> bool {
    !txn.world.config.global.written_for.is_at_least(3, 0)
        || txn.front.config.compresses_or_caches()
        || back.config.compresses_or_caches()
}

/// Properties of a response as the server sent it, before rules change it.
struct Original {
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
struct Plan {
    limits: SilenceLimits,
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
    /// Gets the response to a routed request, from a server or from the proxy itself, and forwards both bodies. The
    /// backend's `session` ends with the response, and the `claim` on Lua tasks with the response's rules.
    ///
    /// # Errors
    /// The client gets a local response, or none.
    pub(super) async fn forward(
        &mut self,
        back: &Arc<ProxyState>,
        session: Option<Counted>,
        claim: Option<Claim>,
        rest: &mut Rest,
    ) -> Result<(), End> {
        let is_bodiless = matches!(rest.body, Framing::None | Framing::Length(0));
        let keep_server = self.may_keep_server(back, rest, is_bodiless);
        let coding = compress::coding(&self.txn.front.config, &back.config, &mut self.txn.request);
        filter::filter_head(&mut self.txn, &mut self.timer, false, is_bodiless).await?;
        if is_bodiless || cache::is_cached(&self.txn) || self.txn.is_report {
            filter::filter_end(&mut self.txn, false, &[])?;
        }

        let local = reports::report(&mut self.txn, rest.head_only)
            .or_else(|| cache::recall(&mut self.txn, &self.client, rest.head_only));
        let mut asked = match local {
            Some((side, framing)) => self.answered_inside(side, framing, rest),
            None => self.send_with_retries(back, keep_server, rest).await?,
        };
        let original = self.note_response(back, &asked, coding, keep_server);
        if let Err(end) = self.check_response(back, &mut asked, claim, rest).await {
            self.discard_response(back, asked, &original, &end, rest);
            return Err(end);
        }

        let (mut down, plan) = self.start_response(back, &mut asked, &original, rest);
        let (client, server) = (&mut self.client, &mut asked.link.side);
        let mut exchange = Exchange { client, server, up: &mut asked.up, limits: plan.limits };
        let mut ended = exchange.finish(&mut down, &mut self.timer).await;
        let (mut up, remainder) =
            self.release_server(back, asked, &mut down, ended.is_ok(), &original, plan);
        if let Some(mut remainder) = remainder {
            let delivering = remainder.deliver(
                &mut self.client,
                (&mut up, &mut down),
                plan.limits,
                &mut self.timer,
            );
            ended = Box::pin(delivering).await;
        }

        let skips_body = self.end_response((&up, &down), ended, plan, rest);
        drop(session);
        self.txn.responded();
        self.txn.record.active = self.since_request();
        self.txn.counted = (up.told(), down.told());
        self.conclude(up.data, original.size + down.data);
        self.reset_if_incomplete(&down, ended, plan, rest).await;
        if up.is_whole() && down.is_whole() {
            service::finish(&mut self.txn, &mut self.timer).await;
        }
        if skips_body {
            let timeout = self.txn.client_timeout();
            rest.keep_alive = Box::pin(up.skip(&mut self.client, &mut self.timer, timeout)).await;
            rest.unread = !rest.keep_alive;
            // The upload has already had its timeout.
            rest.is_upload = false;
        }
        Ok(())
    }

    /// Whether the request and the configuration allow the server connection to stay open. The frontend's connection
    /// mode applies to both sides, the backend's only to servers.
    fn may_keep_server(&self, back: &ProxyState, rest: &Rest, is_bodiless: bool) -> bool {
        let request = &self.txn.request;
        let mode = self.txn.front.config.options.connection.max(back.config.options.connection);
        (mode == ConnectionMode::KeepAlive || headers::keeps_alive(request))
            && !headers::closes(request)
            && may_be_followed(request, rest, is_bodiless)
    }

    /// Counts a response, and records the properties that rules may change.
    fn note_response(
        &mut self,
        back: &ProxyState,
        asked: &Asked,
        coding: Option<Algorithm>,
        keep_server: bool,
    ) -> Original {
        let (txn, parsed) = (&mut self.txn, &asked.parsed);
        txn.record.server_status = txn.response.status();
        txn.judge_answer();
        service::learn(txn);
        // In a response to HEAD, chunked framing only means that the stream has not ended yet.
        let coding = coding.filter(|_| {
            txn.request.method() != b"HEAD"
                && compress::may_be(&txn.front.config, &back.config, &txn.response, parsed.framing)
        });
        let is_chunked = parsed.framing == Framing::Chunked;
        let head_size = size(&txn.response);
        txn.rewriting[1].came = Rewriting::taken(&txn.response, head_size);
        if let Protocol::FastCgi(_) = asked.link.spec.protocol {
            fcgi::complete(&mut txn.response);
        }
        Original {
            coding,
            // HAProxy counts one byte for the end of the chunks.
            size: head_size + asked.interim + u64::from(is_chunked),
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
        asked: &mut Asked,
        claim: Option<Claim>,
        rest: &Rest,
    ) -> Result<(), End> {
        let Asked { link, slot, up, parsed, .. } = asked;
        // What follows in another protocol is not a body that rules could wait for.
        let framing = if parsed.upgrade { Framing::None } else { parsed.framing };
        filter::begin_filtered_response(&mut self.txn)?;
        self.process_response(
            back,
            slot.is_some(),
            &mut Coming { server: &mut link.side, up, framing },
        )
        .await?;
        drop(claim);
        let is_bodiless = matches!(parsed.framing, Framing::None | Framing::Length(0));
        filter::filter_head(&mut self.txn, &mut self.timer, true, is_bodiless).await?;
        if !parsed.upgrade && (is_bodiless || self.withholds_body(parsed, rest)) {
            filter::filter_end(&mut self.txn, true, &[])?;
        }
        Ok(())
    }

    /// Whether the client expects no body, whatever the server sends. Rules may have changed the method or the status.
    fn withholds_body(&self, parsed: &Parsed, rest: &Rest) -> bool {
        !parsed.upgrade && (rest.head_only || headers::is_bodiless(self.txn.response.status()))
    }

    /// Drops a response that the client does not get. Keeps the server connection if all of the response has arrived.
    fn discard_response(
        &mut self,
        back: &ProxyState,
        asked: Asked,
        original: &Original,
        end: &End,
        rest: &mut Rest,
    ) {
        let Asked { mut link, slot, up, parsed, .. } = asked;
        self.txn.record.response = -1;
        self.txn.record.bytes_uploaded += up.data;
        // The rest of the request's body must not be taken for the next request.
        rest.keep_alive &= up.is_whole();
        rest.unread |= !up.is_whole();
        let is_replaced = !matches!(end, End::Close) && up.is_whole();
        link.has_uploaded = is_replaced && up.data > 0;
        if is_replaced
            && slot.is_some()
            && original.keeps_server
            && matches!(link.side.stream, Stream::Plain(_) | Stream::Tls(..))
            && framing::consume(&mut link.side.input, parsed.framing)
            && link.side.input.is_empty()
        {
            self.put_back(link, slot.as_ref(), back);
        } else {
            // Before the slot: the next request must not find the server at its limit.
            drop(link);
        }
    }

    /// Finishes the head of the response, and returns the flow that sends it with its body.
    fn start_response(
        &mut self,
        back: &Arc<ProxyState>,
        asked: &mut Asked,
        original: &Original,
        rest: &mut Rest,
    ) -> (Flow, Plan) {
        if let Some(key) = &rest.websocket_key {
            websocket::add_answer(&mut self.txn.response, key);
        }
        let (mut down, framing) = self.frame_response(back, asked, original, rest);
        self.begin_answer(framing, &mut down.head);
        if self.txn.front.config.options.log_early {
            self.txn.record.bytes_read = original.size;
            self.txn.record.active = self.since_request();
            self.txn.log_early();
            self.txn.record.bytes_read = 0;
        }
        self.attach_meters(&mut asked.up, &mut down);

        let Asked { link, slot, up, parsed, .. } = &*asked;
        if !parsed.upgrade && slot.as_ref().is_some_and(|slot| slot.server().config.maxconn > 0) {
            down.ahead = self.txn.world.config.global.tune.buffer;
        }
        let is_open_ended = parsed.framing == Framing::UntilClose
            && (up.is_done() || !back.config.timeouts.request_first)
            && !down.mute
            && !matches!(link.side.stream, Stream::Http2(_));
        let is_tunnel = parsed.upgrade || (is_open_ended && is_timed_as_tunnel(&self.txn, back));
        let mut limits = self.silence_limits(back, is_tunnel);
        // A browser that has disconnected must not hold its server until `timeout tunnel`.
        limits.may_leave |= is_open_ended && self.is_multiplexed();
        // A client that disconnects after the response to its HEAD aborts nothing: a script runs to its end.
        limits.may_leave &= !(down.mute && self.txn.request.method() == b"HEAD");

        // A last response that has arrived completely shares its packet with the FIN.
        let is_last = !rest.keep_alive && !parsed.upgrade;
        if is_last
            && up.is_whole()
            && down.brake.is_none()
            && down.sieve.is_none()
            && framing::is_complete(link.side.input.bytes(), parsed.framing)
        {
            self.client.stream.cork();
        }
        // Only the way the connection closes shows the client whether such a body is complete. The reset is armed now,
        // so that it is also sent if this task or the process is killed.
        let ends_with_close =
            (framing == Framing::UntilClose || down.unchunks) && !(parsed.upgrade || down.mute);
        if ends_with_close {
            self.client.stream.reset_on_drop();
        }
        (down, Plan { limits, is_upgrade: parsed.upgrade, is_last, is_open_ended, ends_with_close })
    }

    /// Decides whether the client's connection stays open and how the body is framed for it, and sets the matching
    /// headers.
    fn frame_response(
        &mut self,
        back: &Arc<ProxyState>,
        asked: &mut Asked,
        original: &Original,
        rest: &mut Rest,
    ) -> (Flow, Framing) {
        let Asked { link, up, parsed, .. } = asked;
        let (status, mute) = (self.txn.response.status(), self.withholds_body(parsed, rest));
        let (is_multiplexed, from_stream) =
            (self.is_multiplexed(), matches!(link.side.stream, Stream::Http2(_)));
        // Filters may change the length of the body.
        let sent = filter::framing(&self.txn, true, parsed.framing);
        let unchunks = original.declares_chunks
            && !mute
            && !is_multiplexed
            && original.coding.is_none()
            && refuses_chunks(&self.txn);
        rest.keep_alive =
            rest.keep_alive && !self.closes_client(parsed, sent) && self.may_stay() && !unchunks;

        let response = &mut self.txn.response;
        match sent {
            _ if parsed.upgrade => {}
            _ if unchunks => headers::frame(response, Framing::UntilClose),
            _ if status == 204 => headers::frame(response, Framing::None),
            Framing::None if mute => {}
            // This framing only means that the stream has not ended yet. The server did not declare it.
            Framing::Chunked | Framing::UntilClose if mute && from_stream => {}
            // The stream has ended. A trailers-only response (gRPC) gets no header that its server did not send.
            Framing::None if is_multiplexed && !response.has(b"content-length") => {}
            Framing::None => headers::frame(response, Framing::Length(0)),
            framing => headers::frame(response, framing),
        }
        let coding = original.coding.filter(|_| !headers::is_bodiless(status));
        let compressor =
            coding.and_then(|coding| BodyCompressor::begin(coding, &mut self.txn, back, sent));
        headers::to_client(
            &mut self.txn.response,
            rest.keep_alive,
            self.txn.request.version(),
            parsed.upgrade,
        );
        self.txn.record.status = status;

        // The head keeps its length: between two streams, the chunks are only internal. A compressed body has chunks anyway.
        let has_trailers = (is_multiplexed || compressor.is_some())
            && !mute
            && matches!(parsed.framing, Framing::Length(_))
            && link.side.await_trailers();
        let mut down = match parsed.framing {
            _ if parsed.upgrade => Flow::tunnel(),
            _ if has_trailers => Flow::message(Framing::Chunked),
            // Its end does not wait for the rest of the request, which a refused client may never send.
            Framing::UntilClose if !mute && !up.is_done() => Flow::tunnel(),
            framing => Flow::message(framing),
        };
        down.body.drop_trailers(self.txn.front.config.options.drop_response_trailers);
        down.compressor = compressor.filter(|_| !mute);
        (down.mute, down.unchunks) = (mute, unchunks);
        // A gRPC call is over with its status. Neither grpc-js as a server nor grpc-go as a client need signal that with a reset.
        down.ends_request = is_multiplexed
            && from_stream
            && !parsed.upgrade
            && !up.is_done()
            && is_grpc(&self.txn.response);
        down.copies = cache::copies(&mut self.txn, parsed.framing, sent);
        if parsed.upgrade {
            up.open(self.txn.record.server_status == 101);
        }
        let framing = match mute {
            // Its length is unknown, so the stream ends when the server has sent everything, as with HAProxy. An early response
            // would then wait for the rest of the request, which may never come.
            true if sent == Framing::Chunked && up.is_done() => Framing::UntilClose,
            true => Framing::None,
            false if down.compressor.is_some() || has_trailers => Framing::Chunked,
            false => sent,
        };
        if !(parsed.upgrade || mute || matches!(parsed.framing, Framing::None | Framing::Length(0)))
        {
            down.sieve = filter::for_body(&self.txn, true, framing);
        }
        (down, framing)
    }

    /// Whether the client's connection takes no request after a response that is `sent` with this framing.
    fn closes_client(&self, parsed: &Parsed, sent: Framing) -> bool {
        let response = &self.txn.response;
        parsed.upgrade
            || sent == Framing::UntilClose
            || headers::closes(response)
            || (self.txn.front.config.options.connection == ConnectionMode::Close && !headers::keeps_alive(response))
            // HTTP/1.0 has no chunks: a client that gets them may not find their end.
            || (parsed.framing == Framing::Chunked && response.version() == http::Version::Http10)
    }

    /// Returns the server connection to its pool or closes it, and frees its slot. Returns the request's flow, and any
    /// response bytes that were read ahead and still have to reach the client.
    fn release_server(
        &mut self,
        back: &ProxyState,
        asked: Asked,
        down: &mut Flow,
        has_succeeded: bool,
        original: &Original,
        plan: Plan,
    ) -> (Flow, Option<Box<Remainder>>) {
        let Asked { mut link, slot, up, .. } = asked;
        let (mut remainder, mut is_clean) = (None, link.side.input.is_empty());
        if has_succeeded && !down.is_done() {
            let (taken, is_all) = Remainder::take(down, &mut link.side);
            (remainder, is_clean) = (Some(taken), is_all);
        }
        link.has_uploaded = has_succeeded && up.is_whole() && up.data > 0;
        // A stream serves one request. Its connection waits for others by itself.
        let is_single_use = match &mut link.side.stream {
            Stream::Http2(stream) => !stream.renew(),
            _ => false,
        };
        let is_whole = up.is_whole() && (down.is_whole() || remainder.is_some());
        // A Lua service responds once.
        let is_reusable =
            original.keeps_server && !plan.is_upgrade && service::requested(&self.txn).is_none();
        if is_whole && !is_single_use && is_reusable && is_clean {
            self.put_back(link, slot.as_ref(), back);
            drop(slot);
        } else if is_whole && is_single_use {
            connect::let_end(link, slot, &self.txn, back, plan.limits.server);
        } else {
            drop((link, slot));
        }
        // Shutting down the server's sessions no longer affects this one.
        if let Some(served) = self.txn.served.as_ref().filter(|_| remainder.is_some()) {
            served.goes_to(back, None);
        }
        (up, remainder)
    }

    /// Records how the transfer has `ended`, and decides whether another request may follow. Returns whether the rest of the
    /// request's body must be read and dropped first.
    fn end_response(
        &mut self,
        (up, down): (&Flow, &Flow),
        ended: Result<(), Halt>,
        plan: Plan,
        rest: &mut Rest,
    ) -> bool {
        let is_truncated = plan.ends_with_close && !down.is_done();
        if plan.ends_with_close
            && !is_truncated
            && let Some(socket) = self.client.stream.options()
        {
            sys::closing::in_order(&*socket);
        }
        // Also without a cork: the FIN must leave before a reset for bytes that the client is sending just now.
        if plan.is_last && ended.is_ok() {
            self.client.stream.uncork();
        }
        if let Err(halt) = ended {
            self.txn.halted(halt, b'D');
            rest.keep_alive = false;
            // gRPC clients take the usual CANCEL for their own cancellation, and do not retry. A client that seems to
            // have disconnected may still be reading, and must not take a truncated body for a complete one.
            if let Stream::Http2(stream) = &self.client.stream
                && (is_grpc(&self.txn.response)
                    || is_truncated
                    || plan.is_open_ended && halt == Halt::Client)
            {
                stream.fail();
            }
        }
        // The server takes no more of the body, but the response has promised keep-alive. A client that waited for
        // `100 Continue` may never send the body.
        let skips_body = rest.keep_alive && up.is_cut() && !rest.expects;
        rest.keep_alive &= up.is_whole();
        rest.unread = up.is_cut() || !plan.is_upgrade && !up.is_whole();
        // An unread pipelined request must not cause a reset that destroys the end of this response.
        if !rest.keep_alive && !self.is_multiplexed() && ended.is_ok() {
            rest.unread |= self.client.has_said_more();
        }
        skips_body
    }

    /// Resets the client's connection if a clean close would make a truncated body look complete. With `option nolinger` also
    /// after a client timeout, so that the kernel does not keep megabytes for a client that reads nothing.
    async fn reset_if_incomplete(
        &mut self,
        down: &Flow,
        ended: Result<(), Halt>,
        plan: Plan,
        rest: &mut Rest,
    ) {
        let is_truncated = plan.ends_with_close && !down.is_done();
        let is_dropped =
            ended == Err(Halt::ClientTimeout) && self.txn.front.config.options.no_linger;
        if !(is_truncated || is_dropped) || self.is_multiplexed() {
            return;
        }
        if matches!(ended, Err(Halt::Server | Halt::ServerTimeout | Halt::BadServer)) {
            Box::pin(self.drain_to_client()).await;
        }
        self.client.stream.reset_on_drop();
        self.client.stream = Stream::nowhere();
        rest.unread = false;
    }

    /// Whether the client's request is a stream of HTTP/2 or HTTP/3.
    fn is_multiplexed(&self) -> bool {
        matches!(self.client.stream, Stream::Http2(_))
    }

    /// Keeps a server connection for a later request: in the server's pool, or privately for this client.
    pub(crate) fn put_back(&mut self, mut link: Held, slot: Option<&Slot>, back: &ProxyState) {
        link.uses += 1;
        match slot {
            Some(slot) if !link.private && back.config.reuse != Reuse::Never => {
                connect::keep(link, slot.server());
            }
            // A private idle connection could not be closed to make room for another client's.
            Some(slot) if !link.private && slot.server().config.strict_maxconn => drop(link),
            // A FastCGI application has few processes. One that waits for this client could serve no other.
            _ if matches!(link.spec.protocol, Protocol::FastCgi(_)) => drop(link),
            _ => {
                link.pool = slot.map(|slot| std::sync::Arc::downgrade(&slot.server().idle));
                self.own.keep(link, self.txn.front.config.own_connections);
            }
        }
    }
}

/// Whether the server connection is safe for another request after this one.
fn may_be_followed(request: &Head, rest: &Rest, bodiless: bool) -> bool {
    // A server that overlooks a body after `Upgrade` takes it for the beginning of the next request.
    if rest.upgrade && !bodiless {
        return false;
    }
    // `keep-alive` is not added after `Connection: upgrade`: some servers (uvicorn) read only the last such header.
    let may_ask = !rest.upgrade || request.method() == b"CONNECT";
    // An HTTP/1.0 server closes unless asked for keep-alive. It may not know chunks, and take them for requests.
    request.version() != http::Version::Http10 || (may_ask && rest.body != Framing::Chunked)
}
