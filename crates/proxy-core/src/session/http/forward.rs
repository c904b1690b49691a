//! A request on its way to a server and the response on its way back, both at the same time.

use std::sync::Arc;

use haproxy_cfg::model::proxy::{ConnectionMode, Reuse};
use http::Head;
use http::h1::{self, Framing};
use proxy_transport::framing;
use proxy_transport::mux::websocket;
use proxy_transport::transport::Stream;

use super::request::Rest;
use super::response::Coming;
use super::send::Asked;
use crate::body::compress::{self, BodyCompressor};
use crate::body::flow::{Exchange, Flow, Halt, Remainder};
use crate::body::meter::Meter;
use crate::filters::script::filter::{self, Sieve};
use crate::filters::script::task::Claim;
use crate::session::connection::{End, Session};
use crate::state::slot::Slot;
use crate::state::{Counted, ProxyState};
use crate::txn::{Rewriting, Transaction, headers, size};
use crate::upstream::connect::{self, Held};
use crate::upstream::spec::Protocol;

fn is_grpc(response: &Head) -> bool {
    response.get(b"content-type").is_some_and(|kind| kind.starts_with(b"application/grpc"))
}

/// A rule has taken `Transfer-Encoding` out of an answer in chunks, for clients that cannot read them.
fn refuses_chunks(txn: &Transaction) -> bool {
    !txn.response.has(b"transfer-encoding")
        && txn.filters.is_none()
        && txn.world.config.global.written_for.is_at_least(3, 0)
}

/// Whether `timeout tunnel` counts for an answer that ends only with its connection, as streams of events may.
fn is_timed_as_tunnel(txn: &Transaction, back: &ProxyState) -> bool {
    !txn.world.config.global.written_for.is_at_least(3, 0)
        || txn.front.config.compresses_or_caches()
        || back.config.compresses_or_caches()
}

impl Session {
    /// Writes a head as the other side wants to see it (`h1-case-adjust`).
    pub(crate) fn write(&self, adjust: bool, head: &Head, out: &mut Vec<u8>) {
        let names = &self.txn.world.config.global.header_case[..];
        h1::Writer { case: if adjust { names } else { &[] } }.write(head, out);
    }

    /// Begins an answer: its head goes into `out` or, where heads have a way of their own, ahead of it.
    pub(crate) fn begin_answer(&mut self, framing: Framing, out: &mut Vec<u8>) {
        let adjust = self.txn.front.config.options.adjust_case_client;
        match &mut self.client.stream {
            Stream::Http2(stream) => stream.begin(&self.txn.response, framing),
            _ => self.write(adjust, &self.txn.response, out),
        }
    }

    /// Request out, response in, both at the same time.
    pub(crate) async fn exchange(
        &mut self,
        back: &Arc<ProxyState>,
        session: Option<Counted>,
        claim: Option<Claim>,
        rest: &mut Rest,
    ) -> Result<(), End> {
        // The frontend's word counts on both sides, the backend's only towards servers.
        let mode = self.txn.front.config.options.connection;
        let closes_client = mode == ConnectionMode::Close;
        let closes_server = mode.max(back.config.options.connection) != ConnectionMode::KeepAlive
            && !headers::keeps_alive(&self.txn.request);
        let bodiless = matches!(rest.body, Framing::None | Framing::Length(0));
        let sure = may_be_followed(&self.txn.request, rest, bodiless);
        let keep_server = !closes_server && !headers::closes(&self.txn.request) && sure;
        let coding = compress::coding(&self.txn.front.config, &back.config, &mut self.txn.request);
        self.filter_head(false, bodiless).await?;
        if bodiless || self.txn.is_cached() || self.txn.reporting.is_some() {
            self.filter_end(false, &[])?;
        }
        let asked = match self.report(rest).or_else(|| self.recall(rest)) {
            Some(own) => own,
            None => self.ask(back, keep_server, rest).await?,
        };
        let Asked { mut link, slot, mut up, parsed, interim } = asked;
        self.txn.record.server_status = self.txn.response.status();
        self.judge_answer();
        crate::filters::script::service::learn(&mut self.txn);
        // As HAProxy: by what the server sent, whatever rules make of it.
        let coding = coding.filter(|_| {
            let Transaction { front, request, response, .. } = &self.txn;
            // The chunks of an answer to `HEAD` only stand for a stream that has not ended yet.
            request.method() != b"HEAD"
                && compress::may_be(&front.config, &back.config, response, parsed.framing)
        });
        // What came counts, not what rules make of it; the end of chunks is a byte.
        let chunks = u64::from(parsed.framing == Framing::Chunked);
        let came = size(&self.txn.response);
        let counted = came + interim + chunks;
        self.txn.rewriting[1].came = Rewriting::taken(&self.txn.response, came);
        if let Protocol::FastCgi(_) = link.spec.protocol {
            crate::upstream::fcgi::complete(&mut self.txn.response);
        }
        // What follows in another protocol is no body that rules could wait for.
        let framing = if parsed.upgrade { Framing::None } else { parsed.framing };
        let said_chunked =
            framing == Framing::Chunked && self.txn.response.has(b"transfer-encoding");
        let mut coming = Coming { server: &mut link.side, up: &mut up, framing };
        let mut passed = self.begin_filtered_response();
        if passed.is_ok() {
            passed = self.response_rules(back, slot.is_some(), &mut coming).await;
        }
        drop(claim);
        let bodiless = matches!(parsed.framing, Framing::None | Framing::Length(0));
        if passed.is_ok() {
            passed = self.filter_head(true, bodiless).await;
        }
        let upgraded = parsed.upgrade;
        // Rules may have changed method and status, and with them whether the client expects a body.
        let status = self.txn.response.status();
        let mute = !upgraded && (rest.head_only || headers::is_bodiless(status));
        if passed.is_ok() && !upgraded && (bodiless || mute) {
            passed = self.filter_end(true, &[]);
        }
        if let Err(end) = passed {
            // The client never saw the server's answer: no time belongs to it.
            self.txn.record.response = -1;
            self.txn.record.bytes_uploaded += up.data;
            // The rest of the request's body must not be taken for the next request.
            rest.keep_alive &= up.is_whole();
            rest.unread |= !up.is_whole();
            let is_replaced = !matches!(end, End::Close);
            link.has_uploaded = is_replaced && up.is_whole() && up.data > 0;
            // What the server said is here, and nobody wants it: its connection may take another request.
            if is_replaced
                && slot.is_some()
                && up.is_whole()
                && keep_server
                && parsed.keep_alive
                && matches!(link.side.stream, Stream::Plain(_) | Stream::Tls(..))
                && framing::consume(&mut link.side.input, parsed.framing)
                && link.side.input.is_empty()
            {
                self.put_back(link, slot.as_ref(), back);
            }
            return Err(end);
        }
        if let Some(key) = &rest.websocket_key {
            websocket::add_answer(&mut self.txn.response, key);
        }
        // How the body goes on: filters may change its length.
        let sent = filter::framing(&self.txn, true, parsed.framing);
        let close = (closes_client && !headers::keeps_alive(&self.txn.response))
            || headers::closes(&self.txn.response)
            || (!upgraded && sent == Framing::UntilClose)
            // Chunks are not for HTTP/1.0: who sees them may not find their end.
            || (parsed.framing == Framing::Chunked
                && self.txn.response.version() == http::Version::Http10);
        rest.keep_alive = rest.keep_alive && !close && !upgraded && self.may_stay();
        let is_http2 = matches!(self.client.stream, Stream::Http2(_));
        let unchunks =
            said_chunked && !mute && !is_http2 && coding.is_none() && refuses_chunks(&self.txn);
        rest.keep_alive &= !unchunks;
        match sent {
            _ if upgraded => {}
            _ if unchunks => headers::frame(&mut self.txn.response, Framing::UntilClose),
            _ if status == 204 => headers::frame(&mut self.txn.response, Framing::None),
            Framing::None if mute => {}
            // That only stands for a stream that has not ended yet: the server has not said so.
            Framing::Chunked | Framing::UntilClose
                if mute && matches!(link.side.stream, Stream::Http2(_)) => {}
            // Its stream has ended; trailers that stand alone (gRPC) get no field that their server did not send.
            Framing::None if is_http2 && !self.txn.response.has(b"content-length") => {}
            Framing::None => headers::frame(&mut self.txn.response, Framing::Length(0)),
            framing => headers::frame(&mut self.txn.response, framing),
        }
        let compressor = coding
            .filter(|_| !headers::is_bodiless(status))
            .and_then(|coding| BodyCompressor::begin(coding, &mut self.txn, back, sent));
        headers::to_client(
            &mut self.txn.response,
            rest.keep_alive,
            self.txn.request.version(),
            upgraded,
        );
        self.txn.record.status = status;
        // The head keeps its length: between two streams the chunks are ours alone. What is compressed goes in chunks anyway.
        let has_trailers = (is_http2 || compressor.is_some())
            && !mute
            && matches!(parsed.framing, Framing::Length(_))
            && link.side.await_trailers();
        let mut down = match upgraded {
            true => Flow::tunnel(),
            false if has_trailers => Flow::message(Framing::Chunked),
            // Its end does not wait for the rest of the request: who is refused may never send that.
            false if parsed.framing == Framing::UntilClose && !mute && !up.is_done() => {
                Flow::tunnel()
            }
            false => Flow::message(parsed.framing),
        };
        down.body.drop_trailers(self.txn.front.config.options.drop_response_trailers);
        down.compressor = compressor.filter(|_| !mute);
        down.mute = mute;
        down.unchunks = unchunks;
        // A call is over with its status. Neither grpc-js as a server nor grpc-go as a client need say so with a reset.
        down.ends_request = is_http2
            && !upgraded
            && !up.is_done()
            && matches!(link.side.stream, Stream::Http2(_))
            && is_grpc(&self.txn.response);
        down.copies = self.txn.copies(parsed.framing, sent);
        if upgraded {
            up.open(self.txn.record.server_status == 101);
        }
        let framing = match (mute, &down.compressor) {
            // Nobody knows its length: the stream ends when the server has said all, as with HAProxy.
            // An early answer would wait for the rest of the request then, which may never come.
            (true, _) if sent == Framing::Chunked && up.is_done() => Framing::UntilClose,
            (true, _) => Framing::None,
            (false, Some(_)) => Framing::Chunked,
            (false, None) if has_trailers => Framing::Chunked,
            (false, None) => sent,
        };
        if !(upgraded || bodiless || mute) {
            down.sieve = Sieve::new(&self.txn, true, framing);
        }
        self.begin_answer(framing, &mut down.head);
        if self.txn.front.config.options.log_early {
            self.txn.record.bytes_read = counted;
            self.txn.record.active = self.since_request();
            self.log_early();
            self.txn.record.bytes_read = 0;
        }

        let is_open_ended = parsed.framing == Framing::UntilClose
            && (up.is_done() || !back.config.timeouts.request_first)
            && !mute
            && !matches!(link.side.stream, Stream::Http2(_));
        let is_tunnel = upgraded || (is_open_ended && is_timed_as_tunnel(&self.txn, back));
        let mut limits = self.silence_limits(back, is_tunnel);
        // A browser that has left must not hold its server until `timeout tunnel`.
        limits.may_leave |= is_open_ended && is_http2;
        // Who leaves with the head that it has asked for gives nothing up: the script goes on to its end.
        limits.may_leave &= !(mute && self.txn.request.method() == b"HEAD");
        up.meter = Meter::new(&self.txn, false);
        // Rules of the answer may limit what the client still sends, as over a WebSocket.
        if let Some(mut later) = self.txn.brakes[0].take() {
            up.brake.get_or_insert_default().append(&mut later);
        }
        down.meter = Meter::new(&self.txn, true);
        down.brake = self.txn.brakes[1].take();
        if !upgraded && slot.as_ref().is_some_and(|slot| slot.server().config.maxconn > 0) {
            down.ahead = self.txn.world.config.global.tune.buffer;
        }
        // A last answer that is here as a whole shares its packet with the end of the connection.
        let is_last = !rest.keep_alive && !upgraded;
        if is_last
            && up.is_whole()
            && down.brake.is_none()
            && down.sieve.is_none()
            && framing::is_complete(link.side.input.bytes(), parsed.framing)
        {
            self.client.stream.cork();
        }
        // Only the way in which the connection ends tells the client whether such a body is complete. The reset is set up
        // now, so that it also follows if this task or the process is killed.
        let ends_with_close = (framing == Framing::UntilClose || unchunks) && !(upgraded || mute);
        if ends_with_close {
            self.client.stream.reset_on_drop();
        }
        let mut exchange =
            Exchange { client: &mut self.client, server: &mut link.side, up: &mut up, limits };
        let mut ended = exchange.finish(&mut down, &mut self.timer).await;
        let (mut remainder, mut is_clean) = (None, link.side.input.is_empty());
        if ended.is_ok() && !down.is_done() {
            let (taken, is_all) = Remainder::take(&mut down, &mut link.side);
            (remainder, is_clean) = (Some(taken), is_all);
        }
        link.has_uploaded = ended.is_ok() && up.is_whole() && up.data > 0;
        // Streams are for one request; where they share a connection, it waits by itself.
        let single = match &mut link.side.stream {
            Stream::Http2(stream) => !stream.renew(),
            _ => false,
        };
        let whole = up.is_whole() && (down.is_whole() || remainder.is_some());
        // A service in Lua answers once.
        let goes_on = keep_server && parsed.keep_alive && !upgraded && self.txn.service.is_none();
        if whole && !single && goes_on && is_clean {
            self.put_back(link, slot.as_ref(), back);
            drop(slot);
        } else if whole && single {
            connect::let_end(link, slot, &self.txn, back, limits.server);
        } else {
            drop((link, slot));
        }
        if let Some(mut remainder) = remainder {
            // It does not end with the sessions of the server that it has left.
            if let Some(served) = &self.txn.served {
                served.goes_to(back, None);
            }
            let flows = (&mut up, &mut down);
            ended =
                Box::pin(remainder.deliver(&mut self.client, flows, limits, &mut self.timer)).await;
        }
        let is_cut = ends_with_close && !down.is_done();
        if ends_with_close
            && !is_cut
            && let Some(socket) = self.client.stream.options()
        {
            sys::closing::in_order(&*socket);
        }
        // Also without a cork: the end must leave before a reset for bytes that the client sends just now.
        if is_last && ended.is_ok() {
            self.client.stream.uncork();
        }
        if let Err(halt) = ended {
            self.halted(halt, b'D');
            rest.keep_alive = false;
            // Clients of gRPC take the usual CANCEL for their own wish, and do not call again.
            // One that seems to have left may still listen, and must not take a part for the whole.
            if let Stream::Http2(stream) = &self.client.stream
                && (is_grpc(&self.txn.response) || is_cut || is_open_ended && halt == Halt::Client)
            {
                stream.fail();
            }
        }
        // The server takes no more of the body, but the client was told that it may ask again. One that waited for
        // `100 Continue` may never send the body.
        let skips = rest.keep_alive && up.is_cut() && !rest.expects;
        rest.keep_alive &= up.is_whole();
        rest.unread = up.is_cut() || !upgraded && !up.is_whole();
        // A request that was sent ahead, and that nobody will read, must not cost the end of this answer.
        if !rest.keep_alive && !is_http2 && ended.is_ok() {
            rest.unread |= self.client.has_said_more();
        }
        drop(session);
        self.responded();
        self.txn.record.active = self.since_request();
        self.txn.counted = (up.told(), down.told());
        self.conclude(up.data, counted + down.data);
        // `option nolinger`: the system shall not keep megabytes for a client that takes nothing.
        let is_dropped = ended == Err(Halt::ClientTimeout)
            && !is_http2
            && self.txn.front.config.options.no_linger;
        if is_dropped || is_cut && !is_http2 {
            if matches!(ended, Err(Halt::Server | Halt::ServerTimeout | Halt::BadServer)) {
                Box::pin(self.drain_to_client()).await;
            }
            self.client.stream.reset_on_drop();
            self.client.stream = Stream::nowhere();
            rest.unread = false;
        }
        if let Some(service) = &mut self.txn.service
            && up.is_whole()
            && down.is_whole()
        {
            service.finish(&mut self.timer).await;
        }
        if skips {
            let silence = self.txn.client_timeout();
            rest.keep_alive = Box::pin(up.skip(&mut self.client, &mut self.timer, silence)).await;
            rest.unread = !rest.keep_alive;
            // It has had its time.
            rest.is_upload = false;
        }
        Ok(())
    }

    /// Keeps a connection whose request is over for the next one.
    pub(crate) fn put_back(&mut self, mut link: Held, slot: Option<&Slot>, back: &ProxyState) {
        link.uses += 1;
        match slot {
            Some(slot) if !link.private && back.config.reuse != Reuse::Never => {
                connect::keep(link, slot.server());
            }
            // It could not give way to the connection of another client.
            Some(slot) if !link.private && slot.server().config.strict_maxconn => drop(link),
            // An application has few processes: one that waits for this client would serve nobody else.
            _ if matches!(link.spec.protocol, Protocol::FastCgi(_)) => drop(link),
            _ => {
                link.pool = slot.map(|slot| std::sync::Arc::downgrade(&slot.server().idle));
                self.own.keep(link, self.txn.front.config.own_connections);
            }
        }
    }
}

/// Whether the connection to a server is fit for another request after this one.
fn may_be_followed(request: &Head, rest: &Rest, bodiless: bool) -> bool {
    // A server that overlooks a body after `Upgrade` takes it for the beginning of the next request.
    if rest.upgrade && !bodiless {
        return false;
    }
    // No `keep-alive` goes behind `Connection: upgrade`: some servers (uvicorn) read only the last such field.
    let may_ask = !rest.upgrade || request.method() == b"CONNECT";
    // A server of HTTP/1.0 closes unless it is asked. It may know no chunks, and take them for requests.
    request.version() != http::Version::Http10 || (may_ask && rest.body != Framing::Chunked)
}
