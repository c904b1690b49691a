//! Sends a request to a server and reads the response head. Retries a failed request as `retry-on` allows.

use std::sync::Arc;
use std::time::Duration;

use balance::stick::Data;
use haproxy_cfg::model::fcgi::Application;
use http::h1::{self, Framing, Parsed};
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;
use proxy_transport::{framing, mux};

use super::request::Rest;
use crate::body::bandwidth::Brake;
use crate::body::flow::{Exchange, Flow};
use crate::filters::script::filter;
use crate::filters::{auth, unless_rule_failed};
use crate::pool::connection::{Held, Link};
use crate::pool::spec::{ConnectSpec, Protocol};
use crate::session::Session;
use crate::state::slot::Slot;
use crate::state::{ProxyState, health};
use crate::txn::termination::{End, Halt};
use crate::txn::{Transaction, headers, size};
use crate::upstream::connect::{self, visitor};
use crate::upstream::select::Attempts;
use crate::upstream::{fcgi, private, stick};

/// The initial window of an HTTP/2 stream: how much of a body most servers accept before they examine the request.
const UNASKED: usize = 65536;

/// A response whose head has arrived. The head is in [`Transaction::response`].
#[derive(Debug)]
pub(crate) struct Asked {
    /// The connection to the server.
    pub link: Held,
    /// The request's slot on the server.
    pub slot: Option<Slot>,
    /// The request's flow, which may still be sending.
    pub up: Flow,
    /// The framing and connection properties from the response head.
    pub parsed: Parsed,
    /// The size of the interim (1xx) responses.
    pub interim: u64,
}

/// How a request is sent to a server, apart from its headers.
#[derive(Clone, Copy, Debug)]
struct Form {
    /// The server connection may stay open.
    keep_server: bool,
    /// The request asks for a protocol upgrade.
    upgrade: bool,
    /// The framing of the body.
    framing: Framing,
    /// The length of the body, for FastCGI. `None`: unknown.
    length: Option<u64>,
}

/// What decides whether a request that has failed is sent again.
struct Replay {
    form: Form,
    /// The method allows sending the request twice, and the configuration does not forbid that.
    is_idempotent: bool,
    is_bodiless: bool,
    /// `retry-on` names a failure after the request was sent, and `retries` allows another attempt.
    may_retry: bool,
    /// All of the request had arrived before any of it was sent.
    came_whole: bool,
    /// The request was already resent once because its connection had closed.
    was_resent: bool,
}

/// Why an attempt produced no response for the client.
struct Failed {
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
    is_crowded: bool,
    /// Nothing of the request has gone out.
    is_unsent: bool,
}

impl Failed {
    /// Whether the request goes to the same server once more, whatever `retry-on` says: the connection was stale, and the
    /// server cannot have executed the request, or may execute it twice.
    fn allows_resending(&self, replay: &Replay, up: &Flow) -> bool {
        let is_safe = self.is_unsent
            || replay.is_bodiless && replay.is_idempotent
            || self.is_refused && (replay.is_bodiless || up.can_repeat());
        self.is_stale && !self.is_shut_down && is_safe
    }
}

/// Whether the connection is an HTTP/2 stream, as opposed to FastCGI or HTTP/1.
fn is_http2(link: &Link) -> bool {
    matches!(&link.side.stream, Stream::Http2(it) if !it.is_script())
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
        rest: &mut Rest,
    ) -> Result<Asked, End> {
        let mut attempts = Attempts::new(&self.txn, back);
        let (mut link, mut slot) = self.acquire_connection(back, &mut attempts, rest.body).await?;
        // Check now: by the time of the response rules, the server has executed the request.
        unless_rule_failed(&mut self.txn)?;
        let (mut up, mut replay) =
            self.start_request(back, &mut link, keep_server, &attempts, rest)?;
        let mut interim = 0;
        let end = loop {
            let began = clock::now();
            (self.client.last, link.side.last) = (began, began);
            let head =
                self.read_response_head(back, &mut link, &mut up, rest.upgrade, &mut interim).await;
            if head.is_ok() {
                self.record_response(back, slot.as_ref(), began);
            }
            let failed = match self.classify(back, head, &link, &up, &replay, &attempts) {
                Ok(parsed) => {
                    // Not earlier: clients would stick to a server that accepts them and never responds.
                    stick::remember(&self.txn, attempts.keys);
                    up.forget();
                    if private::is_login(&link, &self.txn.request, &self.txn.response) {
                        link.keep_private();
                    }
                    return Ok(Asked { link, slot, up, parsed, interim });
                }
                Err(failed) => failed,
            };

            if failed.allows_resending(&replay, &up)
                && let Some(fresh) =
                    self.fresh_link(back, replay.was_resent || failed.is_crowded).await
            {
                (link, replay.was_resent) = (fresh, true);
                self.resend(back, &mut link, &mut up, replay.form, failed.is_unsent)?;
                continue;
            }
            self.blame_server(back, slot.as_ref(), &failed, rest.upgrade);
            self.txn.response.clear();
            if !failed.is_retried {
                let was_received = interim > 0
                    || matches!(&link.side.stream, Stream::Http2(it) if it.has_failed());
                drop((link, slot));
                break self.give_up(&failed, &replay, was_received, &up, rest);
            }

            self.dispatch(back, &mut attempts).repeat(slot.as_ref());
            drop((link, slot));
            if let Some(served) = &self.txn.served {
                served.outlive_server();
            }
            (link, slot) = match self.acquire_connection(back, &mut attempts, Framing::None).await {
                Ok(acquired) => acquired,
                Err(end) => break end,
            };
            match self.head_for(&mut link, back, replay.form) {
                Ok(head) => up.repeat(head),
                Err(end) => break end,
            }
        };
        rest.keep_alive &= up.is_whole();
        rest.unread = !up.is_whole();
        self.txn.record.bytes_uploaded += up.data;
        Err(end)
    }

    /// Frames the request for this connection, and returns the flow that sends it. From now on that flow reads the body.
    fn start_request(
        &mut self,
        back: &ProxyState,
        link: &mut Held,
        keep_server: bool,
        attempts: &Attempts,
        rest: &mut Rest,
    ) -> Result<(Flow, Replay), End> {
        let retry = &back.config.retry_on;
        let retries_responses =
            retry.empty || retry.junk || retry.timeout || !retry.statuses.is_empty();
        // `disable-l7-retry` and `retry-on none` declare that it is not idempotent, whatever its method.
        let is_idempotent = matches!(self.txn.request.method(), b"GET" | b"HEAD" | b"OPTIONS")
            && !self.txn.overrides.no_retry
            && (retries_responses || retry.connect);

        let unchunked = framing::unchunk(&self.txn.request, &mut self.client.input, rest.body);
        rest.body = unchunked.map_or(rest.body, Framing::Length);
        let sent = filter::framing(&self.txn, false, rest.body);
        headers::frame(&mut self.txn.request, sent);
        let is_bodiless = matches!(rest.body, Framing::None | Framing::Length(0));
        let framing = std::mem::take(&mut rest.body);
        let length = back.config.application.as_ref().filter(|_| sent == framing);
        let length = length.and_then(|_| fcgi::length(self.client.input.bytes(), framing));
        // The head keeps its length: between two streams, the chunks are only internal.
        let has_trailers = matches!(framing, Framing::Length(1..))
            && unchunked.is_none()
            && is_http2(link)
            && self.client.await_trailers();
        let [framing, sent] = if has_trailers { [Framing::Chunked; 2] } else { [framing, sent] };

        let mut up = Flow::message(framing);
        up.body.drop_trailers(
            back.config.options.drop_request_trailers || auth::drops_trailers(&self.txn),
        );
        up.brake = Brake::take(&mut self.txn, false);
        if unchunked == Some(0) {
            filter::filter_end(&mut self.txn, false, &[])?;
        } else if !is_bodiless {
            up.sieve = filter::for_body(&self.txn, false, sent);
        }
        if rest.upgrade && up.sieve.is_some() {
            // The upgrade was judged safe for the original body, which the filter may change.
            self.txn.request.remove(b"upgrade");
            rest.upgrade = false;
        }
        // Rules may have removed the headers that ask for the upgrade.
        let request = &self.txn.request;
        let upgrade = rest.upgrade
            && (request.method() == b"CONNECT" || http::h2::protocol(request).is_some());
        let form = Form { keep_server, upgrade, framing: sent, length };
        up.head = self.head_for(link, back, form).inspect_err(|_| rest.body = framing)?;
        rest.is_delivered = true;

        let buffer = self.txn.world.config.global.tune.buffer;
        let may_retry = retries_responses && attempts.left > 0 && !self.txn.overrides.no_retry;
        // An HTTP/2 server may refuse the stream because of the requests before it.
        if !is_bodiless && is_http2(link) {
            up.keep(buffer + UNASKED);
        } else if may_retry {
            up.keep(buffer);
        }
        let came_whole = may_retry && self.client.has_all_of(framing, buffer);
        Ok((
            up,
            Replay { form, is_idempotent, is_bodiless, may_retry, came_whole, was_resent: false },
        ))
    }

    /// Records the response time for the log, and the status for `balance leasttime` and `observe`.
    fn record_response(&mut self, back: &ProxyState, slot: Option<&Slot>, began: Millis) {
        let (status, took) = (self.txn.response.status(), clock::now() - began);
        self.txn.record.response = took as i64;
        if let Some(slot) = slot {
            slot.report(Duration::from_millis(took), status >= 500);
            health::observed_answer(&self.txn.world, back, slot.server(), Ok(status));
        }
    }

    /// Decides whether the result of an attempt is a response for the client, and otherwise what kind of failure it is.
    fn classify(
        &self,
        back: &ProxyState,
        head: Result<Parsed, Halt>,
        link: &Link,
        up: &Flow,
        replay: &Replay,
        attempts: &Attempts,
    ) -> Result<Parsed, Failed> {
        let (retry, global) = (&back.config.retry_on, &self.txn.world.config.global);
        // As in HAProxy, a server whose sessions are shut down is like one that has closed the connection.
        let is_shut_down = self.txn.served.as_ref().is_some_and(|it| it.has_lost_server());
        let head = match head {
            Err(Halt::ServerTimeout | Halt::ClientTimeout) if is_shut_down => Err(Halt::Server),
            head => head,
        };
        // As in HAProxy, no second server gets a request that went out before all of it had arrived. The exception is a
        // connection that is lost before the end of the body: then no server has the whole request.
        let is_safe = replay.came_whole
            || replay.may_retry && matches!(head, Err(Halt::Server)) && !up.body.is_done();
        let may_retry = is_safe
            && attempts.left > 0
            && up.can_repeat_within(global.tune.buffer)
            && (self.txn.cut().is_none() || is_shut_down);
        let is_empty = link.side.input.is_empty();
        let (halt, is_named) = match head {
            Ok(_) if may_retry && retry.statuses.contains(&self.txn.response.status()) => {
                (Halt::BadServer, true)
            }
            Ok(parsed) => return Ok(parsed),
            // The server has closed in the middle of a head.
            Err(Halt::Server)
                if !is_empty && !is_shut_down && global.written_for.is_at_least(3, 0) =>
            {
                (Halt::Server, retry.junk)
            }
            Err(Halt::Server) => (Halt::Server, retry.empty),
            Err(Halt::BadServer) => (Halt::BadServer, retry.junk),
            Err(Halt::ServerTimeout) => (Halt::ServerTimeout, retry.timeout),
            Err(halt) => (halt, false),
        };
        let [is_refused, is_crowded, is_unsent] = match &link.side.stream {
            Stream::Http2(it) => [it.is_turned_away(), it.is_crowded_out(), it.is_nowhere()],
            _ => [false; 3],
        };
        Err(Failed {
            halt,
            is_retried: is_named && may_retry,
            has_responded: head.is_ok(),
            is_shut_down,
            is_empty,
            is_stale: halt == Halt::Server && is_empty && (link.reused || is_refused || is_crowded),
            is_refused,
            is_crowded,
            is_unsent,
        })
    }

    /// Starts the request again on a new connection to the same server.
    fn resend(
        &mut self,
        back: &ProxyState,
        link: &mut Held,
        up: &mut Flow,
        form: Form,
        is_unsent: bool,
    ) -> Result<(), End> {
        link.show(&mut self.txn);
        let head = self.head_for(link, back, form)?;
        if up.can_repeat() {
            up.repeat(head);
        } else if is_unsent {
            up.turn(head);
        } else {
            *up = Flow::message(Framing::None);
            up.head = head;
        }
        Ok(())
    }

    /// Counts a failure for `balance leasttime` and `observe`, if it is the server's fault.
    fn blame_server(
        &self,
        back: &ProxyState,
        slot: Option<&Slot>,
        failed: &Failed,
        is_upgrade: bool,
    ) {
        // A server that offers no tunnels has not got the request. Any client can cause this.
        let is_withheld = failed.is_unsent && is_upgrade;
        let is_excused = failed.has_responded || failed.is_stale || is_withheld;
        let Some(slot) = slot.filter(|_| !is_excused && self.blames_server(failed.halt)) else {
            return;
        };
        slot.report(Duration::ZERO, true);
        let error = match failed.halt {
            Halt::Server => "Close from server (http)",
            Halt::ServerTimeout => "Read timeout (http)",
            _ => "Invalid http response (headers)",
        };
        health::observed_answer(&self.txn.world, back, slot.server(), Err(error));
    }

    /// Ends a request that is not sent again. `was_received`: the server has shown that it got the request.
    fn give_up(
        &mut self,
        failed: &Failed,
        replay: &Replay,
        was_received: bool,
        up: &Flow,
        rest: &mut Rest,
    ) -> End {
        // As in HAProxy, the client's connection closes without a response, so that the client sends the request again. But a
        // server may still execute it if it has received it, or if its sessions were shut down.
        let may_be_executed = was_received || failed.is_shut_down;
        // A server that is stopping may still accept a connection: our own second try must not cost the client its retry.
        let closed_again = replay.was_resent
            && replay.is_idempotent
            && failed.halt == Halt::Server
            && failed.is_empty;
        let is_silent = (failed.is_stale || closed_again)
            && !self.txn.first
            && (replay.is_idempotent || !may_be_executed);
        // In HTTP/3, HAProxy does not claim that the request was not processed.
        let is_http3 = self.txn.request.version() == http::Version::Http3;
        rest.is_delivered = !is_silent || is_http3 && !replay.is_idempotent;
        let end = self.failed(failed.halt, is_silent, up.is_whole());
        up.sieve.as_ref().and_then(|it| it.answer(&mut self.txn)).unwrap_or(end)
    }

    /// The FastCGI parameters of the request, whose body has this length.
    ///
    /// # Errors
    /// The length is unknown, or the request cannot be expressed in FastCGI.
    fn fastcgi_parameters(
        &mut self,
        application: &Application,
        length: Option<u64>,
    ) -> Result<Vec<u8>, End> {
        let Some(length) = length else {
            self.txn.letters(b"PH");
            return Err(self.txn.error(400));
        };
        let parameters = fcgi::parameters(&self.txn, application, length);
        unless_rule_failed(&mut self.txn)?;
        parameters.map_err(|_| {
            self.txn.letters(b"IH");
            self.txn.error(500)
        })
    }

    /// Wraps a response that the proxy produces itself. Its head is in [`Transaction::response`], and `side` has its
    /// body.
    pub(crate) fn answered_inside(
        &mut self,
        side: Side,
        framing: Framing,
        rest: &mut Rest,
    ) -> Asked {
        // The request body is not read.
        self.txn.count_unsent(&self.client.input, rest.body);
        let mut up = Flow::message(Framing::None);
        if !framing::consume(&mut self.client.input, std::mem::take(&mut rest.body)) {
            up.abandon();
            // The end of the body can no longer be found.
            rest.keep_alive = false;
        }
        let parsed = Parsed {
            length: 0,
            framing,
            keep_alive: false,
            upgrade: false,
            expects_continue: false,
        };
        Asked { link: Link::inside(side), slot: None, up, parsed, interim: 0 }
    }

    /// Gets a new connection to the same server. `is_dedicated`: do not share it with other waiting requests, which
    /// could exceed the server's stream limit again. Only a request that follows others on a connection is resent once
    /// more.
    async fn fresh_link(&mut self, back: &Arc<ProxyState>, alone: bool) -> Option<Held> {
        let (txn, timer) = (&self.txn, &mut self.timer);
        let server = txn.server.as_deref();
        let spec = ConnectSpec::new(txn, back, server).ok()?;
        let fresh = match alone {
            true => {
                connect::connect(spec, &txn.world, back, server, Some(visitor(txn, back)), timer)
                    .await
                    .ok()?
            }
            false => {
                Box::pin(connect::connect_or_join(spec, txn, back, txn.server.as_ref(), timer))
                    .await
                    .ok()?
            }
        };
        connect::greeted(&fresh, back, true, timer).await.ok()?;
        Some(fresh)
    }

    /// Builds the request head for this server. Returns no bytes on a multiplexed transport, which has already taken
    /// the head.
    ///
    /// # Errors
    /// The request cannot be expressed in the server's protocol.
    fn head_for(&mut self, link: &mut Held, back: &ProxyState, form: Form) -> Result<Text, End> {
        let (Some(name), Some(server)) = (&back.config.name_header, &self.txn.server) else {
            return self.begin_request(link, back, form);
        };
        let name = name.as_bytes();
        let before: Vec<Vec<u8>> = self.txn.request.all(name).map(<[u8]>::to_vec).collect();
        self.txn.request.set(name, server.config.name.as_bytes());
        let head = self.begin_request(link, back, form);
        // Only this server sees its name: the next try takes its `sni` from the request again.
        self.txn.request.remove(name);
        for value in &before {
            self.txn.request.add(name, value);
        }
        head
    }

    /// Like [`Self::build_request_head`], without `http-send-name-header`.
    fn begin_request(
        &mut self,
        link: &mut Held,
        back: &ProxyState,
        Form { keep_server, mut upgrade, framing, length }: Form,
    ) -> Result<Text, End> {
        if upgrade && is_http2(link) && !matches!(self.txn.request.method(), b"GET" | b"POST") {
            // The next proxy turns an extended `CONNECT` into a `GET`, so an `OPTIONS` that rules allow without a login
            // would fetch the page. `kubectl exec` needs its `POST`.
            self.txn.request.remove(b"upgrade");
            upgrade = self.txn.request.method() == b"CONNECT";
        }
        link.side.read_for(&self.client);
        let keep_alive = keep_server || back.config.options.pretend_keep_alive && !upgrade;
        let parameters = match (link.spec.protocol, &back.config.application) {
            (Protocol::FastCgi(_), Some(application)) => {
                Some(self.fastcgi_parameters(application, length)?)
            }
            _ => None,
        };
        headers::to_server(&mut self.txn.request, keep_alive, upgrade);
        let mut head = Text::default();
        if let Stream::Http2(stream) = &mut link.side.stream {
            match parameters {
                Some(parameters) => {
                    let head_only = self.txn.request.method() == b"HEAD";
                    stream.begin_script(&parameters, head_only, framing);
                }
                // A `CONNECT` cannot have a body.
                None if upgrade && matches!(framing, Framing::None | Framing::Length(0)) => {
                    stream.begin(&self.txn.request, Framing::UntilClose);
                }
                None => {
                    // Only a client can ask for a tunnel. Headers that rules added must not turn the request into a
                    // `CONNECT`.
                    self.txn.request.remove(b"upgrade");
                    stream.begin(&self.txn.request, framing);
                }
            }
        } else {
            if upgrade {
                mux::websocket::add_key(&mut self.txn.request);
            }
            if framing == Framing::Chunked {
                // The head may still have a length if an earlier attempt went to an HTTP/2 server.
                headers::frame(&mut self.txn.request, framing);
            }
            self.write(back.config.options.adjust_case_server, &self.txn.request, &mut head);
        }
        Ok(head)
    }

    /// Waits for the final response head, and forwards interim responses to the client.
    async fn read_response_head(
        &mut self,
        back: &ProxyState,
        link: &mut Held,
        up: &mut Flow,
        upgrade: bool,
        interim: &mut u64,
    ) -> Result<Parsed, Halt> {
        // The final head may come together with an interim one.
        let mut unseen = false;
        loop {
            if !std::mem::take(&mut unseen) {
                let limits = self.silence_limits(back, false);
                let (client, server) = (&mut self.client, &mut link.side);
                let mut exchange = Exchange { client, server, up: &mut *up, limits };
                if exchange.answer(&mut self.timer).await? == 0 {
                    return Err(Halt::Server);
                }
            }
            let lenient = back.config.options.accept_invalid_response;
            let limits = self.limits();
            let Transaction { request, response, .. } = &mut self.txn;
            let input = link.side.input.bytes();
            let read = match &mut link.side.stream {
                Stream::Http2(stream) => match mux::answer(stream, request, response) {
                    Some(parsed) => Ok(Some(parsed)),
                    None if stream.is_broken() => return Err(Halt::BadServer),
                    None => return Err(Halt::Server),
                },
                _ => h1::parse_response(input, response, request.method(), &limits, lenient),
            };
            let parsed = match read {
                Ok(None) if !link.side.input.is_full() => continue,
                Ok(Some(parsed)) => parsed,
                Ok(None) => return Err(Halt::BadServer),
                Err(malformed) => {
                    self.txn.keep_invalid(back, true, malformed, input);
                    return Err(Halt::BadServer);
                }
            };
            // Nothing has been forwarded yet, so the client can still get an error page.
            if framing::is_broken(&input[parsed.length..], parsed.framing) {
                return Err(Halt::BadServer);
            }
            // The upgrade was not requested, or the server does not implement the protocol.
            if response.status() == 101 && !upgrade || headers::lacks_key(request, response) {
                return Err(Halt::BadServer);
            }
            link.side.input.consume(parsed.length);
            link.side.last = clock::now();
            if !matches!(self.txn.response.status(), 100 | 102..=199) {
                return Ok(parsed);
            }
            *interim += size(&self.txn.response);
            let head = std::mem::take(&mut self.txn.response);
            self.tell(&head).await;
            self.txn.response = head;
            unseen = !link.side.input.is_empty();
        }
    }

    /// Whether a failure is the server's fault. A cancelled session times out at once, however fast its server is.
    fn blames_server(&self, failed: Halt) -> bool {
        matches!(failed, Halt::Server | Halt::BadServer | Halt::ServerTimeout)
            && self.txn.cut().is_none()
    }

    /// Records a failure that left the request without a response, and chooses the error page. `silent`: close without
    /// one.
    fn failed(&mut self, failed: Halt, silent: bool, whole: bool) -> End {
        if failed == Halt::Client && !whole {
            self.txn.halted(failed, b'D');
            return End::Close;
        }
        let status = match failed {
            _ if self.txn.cut().is_some() => 502,
            Halt::ServerTimeout => 504,
            Halt::ClientTimeout => 408,
            Halt::Client | Halt::BadClient => 400,
            Halt::Server | Halt::BadServer => 502,
        };
        if self.blames_server(failed) {
            self.txn.count(Data::FailureCount, 1);
        }
        self.txn.halted(failed, if status == 408 { b'D' } else { b'H' });
        if silent { End::Close } else { self.txn.error(status) }
    }
}
