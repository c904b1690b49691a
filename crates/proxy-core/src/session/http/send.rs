//! Asks servers until one has answered: a request that failed may be repeated, as `retry-on` says.

use std::sync::Arc;
use std::time::Duration;

use balance::stick::Data;
use http::h1::{self, Framing, Parsed};
use proxy_io::buffer::Text;
use proxy_io::clock;
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;
use proxy_transport::{framing, mux};

use super::request::Rest;
use crate::body::flow::{Exchange, Flow, Halt};
use crate::filters::script::filter::{self, Sieve};
use crate::session::connection::{End, Session};
use crate::state::slot::Slot;
use crate::state::{ProxyState, health};
use crate::txn::{Transaction, headers, size};
use crate::upstream::connect::{self, Held, Link, visitor};
use crate::upstream::spec::{ConnectSpec, Protocol};
use crate::upstream::{fcgi, private};

/// So much of a body most servers of HTTP/2 let come before they have looked at its request: the first window of a stream.
const UNASKED: usize = 65536;

/// A request that a server has answered: the answer's head stands in [`Transaction::response`].
#[derive(Debug)]
pub(crate) struct Asked {
    /// The connection to the server.
    pub link: Held,
    /// What it takes there.
    pub slot: Option<Slot>,
    /// The request, which may still be on its way.
    pub up: Flow,
    /// What the answer's head says of its body.
    pub parsed: Parsed,
    /// Bytes of answers before the final one.
    pub interim: u64,
}

/// What a server is told beside the fields of a request.
#[derive(Clone, Copy, Debug)]
struct Form {
    /// Its connection may stay open.
    keep_server: bool,
    /// Another protocol is asked for.
    upgrade: bool,
    /// Of the body.
    framing: Framing,
    /// How long the body is, for applications of FastCGI; `None`: nobody knows.
    length: Option<u64>,
}

/// It is a stream of HTTP/2, and none of FastCGI.
fn is_http2(link: &Link) -> bool {
    matches!(&link.side.stream, Stream::Http2(it) if !it.is_script())
}

impl Session {
    /// Sends a request to a server of the backend, and waits for the head of the answer.
    ///
    /// # Errors
    /// Nobody has answered.
    pub(crate) async fn ask(
        &mut self,
        back: &Arc<ProxyState>,
        keep_server: bool,
        rest: &mut Rest,
    ) -> Result<Asked, End> {
        let retry = &back.config.retry_on;
        let mut attempts = self.attempts(back);
        let (mut link, mut slot) = self.reach(back, &mut attempts, rest.body).await?;
        // Not only at the rules for the answer, when the server has carried the request out.
        self.unless_rule_failed()?;
        let answers = retry.empty || retry.junk || retry.timeout || !retry.statuses.is_empty();
        // `disable-l7-retry` and `retry-on none` tell that it is not, whatever its method.
        let idempotent = matches!(self.txn.request.method(), b"GET" | b"HEAD" | b"OPTIONS")
            && !self.txn.overrides.no_retry
            && (answers || retry.connect);
        let unchunked = framing::unchunk(&self.txn.request, &mut self.client.input, rest.body);
        rest.body = unchunked.map_or(rest.body, Framing::Length);
        let sent = filter::framing(&self.txn, false, rest.body);
        headers::frame(&mut self.txn.request, sent);
        let bodiless = matches!(rest.body, Framing::None | Framing::Length(0));
        let framing = std::mem::take(&mut rest.body);
        let input = self.client.input.bytes();
        let length = back.config.application.as_ref().filter(|_| sent == framing);
        let length = length.and_then(|_| fcgi::length(input, framing));
        // The head keeps its length: between two streams the chunks are ours alone.
        let has_trailers = matches!(framing, Framing::Length(1..))
            && unchunked.is_none()
            && is_http2(&link)
            && self.client.await_trailers();
        let [framing, sent] = if has_trailers { [Framing::Chunked; 2] } else { [framing, sent] };
        let mut up = Flow::message(framing);
        up.body.drop_trailers(back.config.options.drop_request_trailers || self.txn.drops_trailers);
        up.brake = self.txn.brakes[0].take();
        if unchunked == Some(0) {
            self.filter_end(false, &[])?;
        } else if !bodiless {
            up.sieve = Sieve::new(&self.txn, false, sent);
        }
        if rest.upgrade && up.sieve.is_some() {
            // What a filter makes of the body is not what was found harmless.
            self.txn.request.remove(b"upgrade");
            rest.upgrade = false;
        }
        // Rules may have taken away the fields that ask for it.
        let request = &self.txn.request;
        let upgrade = rest.upgrade
            && (request.method() == b"CONNECT" || http::h2::protocol(request).is_some());
        let form = Form { keep_server, upgrade, framing: sent, length };
        match self.head_for(&mut link, back, form).await {
            Ok(head) => up.head = head,
            Err(end) => {
                rest.body = framing;
                return Err(end);
            }
        }
        rest.is_delivered = true;
        let most = self.txn.world.config.global.tune.buffer;
        let may_retry = answers && attempts.left > 0 && !self.txn.overrides.no_retry;
        // A server of HTTP/2 may have had enough with the requests before this one.
        if !bodiless && is_http2(&link) {
            up.keep(most + UNASKED);
        } else if may_retry {
            up.keep(most);
        }
        let came_whole = may_retry && self.client.has_all_of(framing, most);
        let (mut interim, mut was_repeated) = (0, false);
        loop {
            let began = clock::now();
            (self.client.last, link.side.last) = (began, began);
            let heard = self.hear(back, &mut link, &mut up, rest.upgrade, &mut interim).await;
            let is_cut = self.timer.cut().is_some();
            // As in HAProxy, a server whose sessions are shut down is like one that has closed the connection.
            let is_lost = self.txn.served.as_ref().is_some_and(|it| it.has_lost_server());
            let heard = match heard {
                Err(Halt::ServerTimeout | Halt::ClientTimeout) if is_lost => Err(Halt::Server),
                heard => heard,
            };
            // As in HAProxy, no second server gets a request that went out before all of it had come; but for one
            // whose connection is lost before the end of the body, which no server has then.
            let is_safe =
                came_whole || may_retry && matches!(heard, Err(Halt::Server)) && !up.body.is_done();
            let may_repeat =
                is_safe && attempts.left > 0 && up.can_repeat_within(most) && (!is_cut || is_lost);
            let nothing = link.side.input.is_empty();
            let answered = heard.is_ok();
            let (failed, again) = match heard {
                Ok(parsed) => {
                    let status = self.txn.response.status();
                    let took = clock::now() - began;
                    self.txn.record.response = took as i64;
                    if let Some(slot) = &slot {
                        slot.report(Duration::from_millis(took), status >= 500);
                        let world = &self.txn.world;
                        let server = slot.server();
                        health::observed_answer(world, back, server, Ok(status));
                    }
                    if !(may_repeat && retry.statuses.contains(&status)) {
                        // Not before: clients would stick to a server that accepts them and never answers.
                        self.remember(attempts.keys);
                        up.forget();
                        if private::is_login(&link, &self.txn.request, &self.txn.response) {
                            link.keep_private();
                        }
                        return Ok(Asked { link, slot, up, parsed, interim });
                    }
                    (Halt::BadServer, true)
                }
                // The server has closed in the middle of a head.
                Err(Halt::Server)
                    if !nothing
                        && !is_lost
                        && self.txn.world.config.global.written_for.is_at_least(3, 0) =>
                {
                    (Halt::Server, retry.junk)
                }
                Err(Halt::Server) => (Halt::Server, retry.empty),
                Err(Halt::BadServer) => (Halt::BadServer, retry.junk),
                Err(Halt::ServerTimeout) => (Halt::ServerTimeout, retry.timeout),
                Err(halt) => (halt, false),
            };
            // A kept connection may have been closed by the server just now, a new one be full: that is nobody's fault.
            let is_full = || matches!(&link.side.stream, Stream::Http2(it) if it.is_crowded_out());
            let is_turned_away =
                matches!(&link.side.stream, Stream::Http2(it) if it.is_turned_away());
            let closed =
                failed == Halt::Server && nothing && (link.reused || is_turned_away || is_full());
            let unsent = matches!(&link.side.stream, Stream::Http2(it) if it.is_nowhere());
            if closed
                && !is_lost
                && (unsent
                    || bodiless && idempotent
                    || is_turned_away && (bodiless || up.can_repeat()))
                && let Some(fresh) = self.fresh_link(back, was_repeated || is_full()).await
            {
                (link, was_repeated) = (fresh, true);
                link.show(&mut self.txn);
                let head = self.head_for(&mut link, back, form).await?;
                if up.can_repeat() {
                    up.repeat(head);
                } else if unsent {
                    up.turn(head);
                } else {
                    up = Flow::message(Framing::None);
                    up.head = head;
                }
                continue;
            }
            // A server that offers no tunnels was not asked. Any client can bring this about.
            let is_withheld = unsent && rest.upgrade;
            let at_fault = !answered && !closed && !is_withheld && self.blames_server(failed);
            if let Some(slot) = slot.as_ref().filter(|_| at_fault) {
                slot.report(Duration::ZERO, true);
                let error = match failed {
                    Halt::Server => "Close from server (http)",
                    Halt::ServerTimeout => "Read timeout (http)",
                    _ => "Invalid http response (headers)",
                };
                let world = &self.txn.world;
                health::observed_answer(world, back, slot.server(), Err(error));
            }
            self.txn.response.clear();
            let ended = if again && may_repeat {
                self.repeat(back, slot.as_ref(), &mut attempts);
                drop((link, slot));
                if let Some(served) = &self.txn.served {
                    served.outlive_server();
                }
                match self.reach(back, &mut attempts, Framing::None).await {
                    Ok(reached) => {
                        (link, slot) = reached;
                        match self.head_for(&mut link, back, form).await {
                            Ok(head) => {
                                up.repeat(head);
                                continue;
                            }
                            Err(end) => end,
                        }
                    }
                    Err(end) => end,
                }
            } else {
                // As HAProxy does: a client whose connection just closes sends its request again. But a server may
                // carry it out whose sessions are shut down, or that has shown that it has got it.
                let is_taken = is_lost
                    || interim > 0
                    || matches!(&link.side.stream, Stream::Http2(it) if it.has_failed());
                drop((link, slot));
                // A server that is ending may still accept a connection: our own try must not cost the client its one.
                let closed_again = was_repeated && idempotent && failed == Halt::Server && nothing;
                let silent =
                    (closed || closed_again) && !self.txn.first && (idempotent || !is_taken);
                // In HTTP/3 HAProxy does not claim that nothing was done with it.
                let is_http3 = self.txn.request.version() == http::Version::Http3;
                rest.is_delivered = !silent || is_http3 && !idempotent;
                let end = self.failed(failed, silent, up.is_whole());
                up.sieve.as_ref().and_then(|it| it.answer(&mut self.txn)).unwrap_or(end)
            };
            rest.keep_alive &= up.is_whole();
            rest.unread = !up.is_whole();
            self.txn.record.bytes_uploaded += up.data;
            return Err(ended);
        }
    }

    /// No server is asked: the head of the answer stands in [`Transaction::response`], and `side` has its body.
    pub(crate) fn answered_inside(
        &mut self,
        side: Side,
        framing: Framing,
        rest: &mut Rest,
    ) -> Asked {
        // Nobody reads the request's body.
        self.count_unsent(rest.body);
        let mut up = Flow::message(Framing::None);
        if !framing::consume(&mut self.client.input, std::mem::take(&mut rest.body)) {
            up.abandon();
            // Nobody knows any more where it ends.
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

    /// A new connection to the same server. `alone`: not one that others wait for, which the server may again find
    /// too many. Only who comes after others on it is repeated once more.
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

    /// The head of the request for the server that gets it. It has gone already where heads have a way of
    /// their own.
    ///
    /// # Errors
    /// The server cannot be asked this.
    async fn head_for(
        &mut self,
        link: &mut Held,
        back: &ProxyState,
        form: Form,
    ) -> Result<Text, End> {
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

    /// The same without `http-send-name-header`.
    fn begin_request(
        &mut self,
        link: &mut Held,
        back: &ProxyState,
        Form { keep_server, mut upgrade, framing, length }: Form,
    ) -> Result<Text, End> {
        if upgrade && is_http2(link) && !matches!(self.txn.request.method(), b"GET" | b"POST") {
            // The next proxy makes a `GET` of an extended `CONNECT`: an `OPTIONS` that rules let pass without a login
            // would fetch the page. `kubectl exec` needs its `POST`.
            self.txn.request.remove(b"upgrade");
            upgrade = self.txn.request.method() == b"CONNECT";
        }
        link.side.read_for(&self.client);
        let keep_alive = keep_server || back.config.options.pretend_keep_alive && !upgrade;
        let parameters = match (link.spec.protocol, &back.config.application) {
            (Protocol::FastCgi(_), Some(application)) => {
                Some(self.parameters(application, length)?)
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
                // A `CONNECT` has no room for a body.
                None if upgrade && matches!(framing, Framing::None | Framing::Length(0)) => {
                    stream.begin(&self.txn.request, Framing::UntilClose);
                }
                None => {
                    // Only a client can ask for a tunnel. Fields that rules have added must not make a `CONNECT` of it.
                    self.txn.request.remove(b"upgrade");
                    stream.begin(&self.txn.request, framing);
                }
            }
        } else {
            if upgrade {
                mux::websocket::add_key(&mut self.txn.request);
            }
            if framing == Framing::Chunked {
                // The head may still have a length, if a server of HTTP/2 was asked before this one.
                headers::frame(&mut self.txn.request, framing);
            }
            self.write(back.config.options.adjust_case_server, &self.txn.request, &mut head);
        }
        Ok(head)
    }

    /// Waits for the final head of an answer; others go on to the client.
    async fn hear(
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
                    back.errors.keep(&self.txn, true, malformed, input);
                    return Err(Halt::BadServer);
                }
            };
            // Nothing of it has gone yet: the client can still be told.
            if framing::is_broken(&input[parsed.length..], parsed.framing) {
                return Err(Halt::BadServer);
            }
            // Nobody has asked for another protocol, or the server does not speak it.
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

    /// It is the server's fault. The time of a session that is cut is over, however fast its server is.
    fn blames_server(&self, failed: Halt) -> bool {
        matches!(failed, Halt::Server | Halt::BadServer | Halt::ServerTimeout)
            && self.timer.cut().is_none()
    }

    /// What the client gets when nobody has answered; `whole`: the server has the whole request.
    fn failed(&mut self, failed: Halt, silent: bool, whole: bool) -> End {
        if failed == Halt::Client && !whole {
            self.halted(failed, b'D');
            return End::Close;
        }
        let status = match failed {
            _ if self.timer.cut().is_some() => 502,
            Halt::ServerTimeout => 504,
            Halt::ClientTimeout => 408,
            Halt::Client | Halt::BadClient => 400,
            Halt::Server | Halt::BadServer => 502,
        };
        if self.blames_server(failed) {
            self.txn.count(Data::FailureCount, 1);
        }
        self.halted(failed, if status == 408 { b'D' } else { b'H' });
        if silent { End::Close } else { self.error(status) }
    }
}
