//! The life of a request, phase by phase:
//!
//! | phase | who may answer early | time-out | letters |
//! |---|---|---|---|
//! | head | we: 400, 408 | `http-request`, `http-keep-alive`, `client` between its pieces | `CR` `cR` `PR` |
//! | frontend's rules | `tcp-request content`, `http-request`, statistics, `redirect` | `inspect-delay`, `tarpit` | `PR` `PT` `LR` |
//! | backend's rules | likewise | likewise | likewise |
//! | server | we: 503 | `queue`, `connect` | `sQ` `SC` `sC` `RC` |
//! | response's head | we: 502, 504 | `server`, `client` for the body | `SH` `sH` `PH` `cD` |
//! | bodies | nobody | `server`, `client` | `SD` `sD` `CD` `cD` |

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use balance::stick::Data;
use haproxy_cfg::model::action::{Action, Reply, Rule};
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::spoe::Event;
use http::Head;
use http::h1::{self, Framing, Limits, Parsed};
use http::h2::PREFACE;
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_transport::framing;
use proxy_transport::mux::websocket;
use proxy_transport::side::{Gone, unless_gone};
use proxy_transport::transport::Stream;
use sample::inputs::Bytes;

use crate::body::flow::Halt;
use crate::filters::reports;
use crate::filters::script::action::{self, Inspection, Said};
use crate::filters::script::service::Service;
use crate::filters::script::task::Claim;
use crate::filters::spoe::Arrived;
use crate::rules::{self, Received, Verdict};
use crate::session::connection::{ClientProtocol, End, Session};
use crate::session::task::{Phase, boxed};
use crate::state::control::ACME_PATH;
use crate::state::sessions::Served;
use crate::state::{Counted, ProxyState, count};
use crate::txn::{Rewriting, Transaction, headers, local_response, size};
use crate::upstream::cookie;
use crate::upstream::select::{Affinity, PersistRule};

/// What is left to do for a request. The default is for one without a body that nobody else waits for.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    /// Of the request's body: not read yet.
    pub body: Framing,
    /// Another request may follow on the client's connection.
    pub keep_alive: bool,
    /// The client waits for `100 Continue`.
    pub expects: bool,
    /// It asks for another protocol.
    pub upgrade: bool,
    /// As it was before the rules.
    pub websocket_key: Option<websocket::Key>,
    /// The client may still be sending what nobody wants to read.
    pub unread: bool,
    /// It has a body, whose end is waited for if the answer comes early.
    pub is_upload: bool,
    /// The client closed its connection before the body was complete.
    pub gone: bool,
    /// It wants only the head of the answer, whatever the server is asked.
    pub head_only: bool,
    /// A server may have carried it out: the client must not be told to send it again.
    pub is_delivered: bool,
}

impl Session {
    /// Serves the first request, unless the client speaks HTTP/2.
    pub(crate) async fn first_request(mut self: Box<Self>) -> Phase {
        self.txn.record.http = true;
        if matches!(self.speaks, ClientProtocol::Any | ClientProtocol::Http1)
            && let Some(rest) = self.next().await
        {
            // `mode tcp` told of the connection when it came.
            if self.txn.front.config.mode == Mode::Http {
                self.log_arrival();
            }
            // On the heap, and only now: a client that says nothing holds no room for it.
            let goes_on = Box::into_pin(boxed(|| self.one(rest))).await;
            return self.after_request(goes_on);
        }
        if self.speaks != ClientProtocol::Http2 {
            return Phase::Ended;
        }
        // What rules of `mode tcp` have tracked and set is not for the streams: each runs them anew.
        self.txn.end_request();
        if let Some(served) = &self.txn.served {
            served.goes_nowhere();
        }
        Phase::busy(|| async move {
            self.streams().await;
            Phase::Ended
        })
    }

    /// Serves a request of which the first bytes have come.
    pub(crate) async fn later_request(mut self: Box<Self>) -> Phase {
        if let Some(served) = &self.txn.served {
            served.goes_on();
        }
        let Some(rest) = self.next().await else { return Phase::Ended };
        self.log_arrival();
        let goes_on = self.one(rest).await;
        self.after_request(goes_on)
    }

    fn after_request(mut self: Box<Self>, goes_on: bool) -> Phase {
        if goes_on {
            return Phase::Waiting(self.into());
        }
        // What the thread lent for the request goes back.
        self.txn.leave();
        Phase::Ended
    }

    /// Serves the only request of a stream of HTTP/2, whose head came already.
    pub(crate) async fn only(&mut self, parsed: Parsed) {
        self.txn.record.http = true;
        let now = clock::now();
        self.txn.record.idle = (now - self.ready) as i64;
        self.txn.record.requested = clock::date(now);
        self.txn.record.request = 0;
        self.txn.response = Head::spare();
        if self.txn.request.method().is_empty() {
            self.refuse(b"PR", 400).await;
        } else {
            let rest = Rest { keep_alive: false, ..self.begin(&parsed) };
            self.log_arrival();
            self.one(rest).await;
        }
    }

    /// Serves one request. `true`: another one may follow.
    async fn one(&mut self, mut rest: Rest) -> bool {
        let mut was_served = true;
        if let Err(end) = self.request(&mut rest).await {
            was_served = false;
            self.answer(end, &mut rest).await;
        }
        if let Some(served) = &self.txn.served {
            served.goes_nowhere();
        }
        if !rest.keep_alive {
            self.after_last(&rest, was_served).await;
            return false;
        }
        true
    }

    /// The next request. `None`: the connection ends.
    pub(crate) async fn next(&mut self) -> Option<Rest> {
        let parsed = self.head().await?;
        if parsed.framing != Framing::None
            && !framing::is_complete(self.client.input.bytes(), parsed.framing)
        {
            // The client may hold the body back until the head is acknowledged (Nagle), which our system puts off.
            let _ = self.client.stream.options().map(|socket| socket.set_tcp_quickack(true));
        }
        Some(self.begin(&parsed))
    }

    /// The head of a request is there.
    fn begin(&mut self, parsed: &Parsed) -> Rest {
        let in_force = self.txn.renew();
        let version = self.txn.world.config.global.written_for;
        if http::url::implies_root(&self.txn.request) && version.is_at_least(3, 0) {
            let target = [self.txn.request.target(), b"/"].concat();
            self.txn.request.set_target(&target);
        }
        self.note_request();
        Rest {
            body: parsed.framing,
            keep_alive: parsed.keep_alive && in_force && !self.is_stopping(),
            expects: parsed.expects_continue,
            upgrade: parsed.upgrade,
            websocket_key: if parsed.upgrade { websocket::key_of(&self.txn.request) } else { None },
            unread: false,
            is_upload: !matches!(parsed.framing, Framing::None | Framing::Length(0)),
            gone: false,
            head_only: self.txn.request.method() == b"HEAD",
            is_delivered: false,
        }
    }

    /// One request, from its head to the end of its response.
    async fn request(&mut self, rest: &mut Rest) -> Result<(), End> {
        let claim = Claim::of(&self.txn);
        let (back, session) = self.decide(rest).await?;
        let claim = claim.filter(|_| Claim::is_needed(&self.txn, &back));
        self.look_for_parameter(&back, rest).await?;
        self.mark();
        if rest.gone {
            self.txn.count_front(|counters| &counters.request_errors);
            self.halted(Halt::Client, b'R');
            return Err(End::Close);
        }
        self.exchange(&back, session, claim, rest).await
    }

    /// `balance url_param`: what the URL does not say may stand in the body.
    async fn look_for_parameter(&mut self, back: &ProxyState, rest: &mut Rest) -> Result<(), End> {
        let Some(name) = &back.config.balance.body_parameter else { return Ok(()) };
        let query = self.txn.request.query().unwrap_or_default();
        if self.txn.request.asked_method() != b"POST"
            || self.affinity.is_some_and(|affinity| affinity.server.is_some())
            || http::url::parameter(query, name.as_bytes(), b'&').is_some()
        {
            return Ok(());
        }
        self.body(clock::span(back.config.timeouts.request), None, rest).await?;
        let body = framing::payload(self.client.input.bytes(), rest.body);
        self.txn.payload = body.into_owned();
        Ok(())
    }

    /// Everything that is decided before a server is asked: the rules of the frontend, the backend, and
    /// its rules.
    ///
    /// # Errors
    /// The request is answered, or ends, without a server.
    pub(crate) async fn decide(
        &mut self,
        rest: &mut Rest,
    ) -> Result<(Arc<ProxyState>, Option<Counted>), End> {
        self.check_size_for_agents()?;
        let front = Arc::clone(&self.txn.front);
        self.acme_challenge().await?;
        let inspected = std::mem::take(&mut self.txn.inspected);
        if !inspected {
            self.begin_filters(&front)?;
            for event in [Event::ClientSession, Event::FrontendTcp] {
                self.announce(None, event, Arrived(None, rest.body)).await?;
            }
            self.inspect_request(&front, rest).await?;
        }
        self.count_request();
        self.monitor(&front)?;
        self.buffer_request(&front, rest).await?;
        self.announce(None, Event::FrontendHttp, Arrived(None, rest.body)).await?;
        self.rules(&front, rest).await?;

        let back = match self.txn.back.clone().filter(|_| inspected) {
            // No server will be asked.
            _ if self.txn.reporting.is_some() => Arc::clone(&front),
            Some(chosen) => chosen,
            None if self.txn.is_cached() => Arc::clone(&front),
            None => self.choose_backend()?,
        };
        let session = self.txn.back.as_ref().map(|back| Counted::begin(&back.back));
        // As in HAProxy, before the backend's rules rewrite the path or remove a field.
        let persist = PersistRule::of(&self.txn, &back);
        if !Arc::ptr_eq(&front, &back) {
            self.begin_filters(&back)?;
            self.buffer_request(&back, rest).await?;
            self.catch_up(&back, Event::ClientSession, Arrived(None, rest.body)).await?;
            self.announce(Some(&back), Event::BackendTcp, Arrived(None, rest.body)).await?;
            let counted = self.txn.tracked.following();
            self.inspect_request(&back, rest).await?;
            self.txn.tracked.count_request_without(counted);
            // As in HAProxy: behind a frontend of `mode http` that event is over.
            if front.config.mode != Mode::Http {
                self.catch_up(&back, Event::FrontendHttp, Arrived(None, rest.body)).await?;
            }
            self.announce(Some(&back), Event::BackendHttp, Arrived(None, rest.body)).await?;
            self.rules(&back, rest).await?;
        }
        self.txn.admit_to_cache(&back.config);
        self.prepare(&front, &back, persist);
        Ok((back, session))
    }

    /// Responds to a CA's request for an `http-01` token, before any rule sees it.
    async fn acme_challenge(&mut self) -> Result<(), End> {
        let Transaction { world, request, response, trace, .. } = &mut self.txn;
        let uses_acme = !(world.config.managed.is_empty() && world.config.nodes.is_empty());
        if uses_acme
            && request.path().starts_with(ACME_PATH)
            && let Some(control) = world.process.control
            // A dry run asks no other node.
            && let Some(body) = control.acme_challenge(&world.config, request, response, trace.is_none()).await
        {
            self.answer_here();
            return Err(End::Answer(Some(body)));
        }
        Ok(())
    }

    /// Waits for a request and reads its head. `None`: the connection ends.
    async fn head(&mut self) -> Option<Parsed> {
        let config = &self.txn.front.config;
        let lenient = config.options.accept_invalid_request;
        let limits = self.limits();
        let mut silence = clock::span(config.timeouts.client);
        let mut whole = clock::span(config.timeouts.request);
        let (mut began, mut heard) = (None, clock::now());
        loop {
            if !self.client.input.is_empty() {
                let began = *began.get_or_insert_with(|| {
                    self.txn.request = Head::spare();
                    self.txn.response = Head::spare();
                    let now = clock::tick();
                    self.txn.record.idle = (now - self.ready) as i64;
                    now
                });
                match h1::parse_request(
                    self.client.input.bytes(),
                    &mut self.txn.request,
                    &limits,
                    lenient,
                ) {
                    Ok(Some(_))
                        if lenient
                            && h1::has_formless_target(&self.txn.request)
                            && self.txn.world.config.global.written_for.is_at_least(3, 0) =>
                    {
                        return Box::pin(self.refuse(b"PR", 400)).await;
                    }
                    Ok(Some(parsed)) if self.has_odd_payload(&parsed) => {
                        return Box::pin(self.refuse(b"PR", 413)).await;
                    }
                    Ok(Some(parsed)) if self.has_broken_payload(&parsed) => {
                        return Box::pin(self.refuse(b"PR", 400)).await;
                    }
                    Ok(Some(parsed)) => {
                        self.client.input.consume(parsed.length);
                        self.txn.record.requested = clock::date(began);
                        self.txn.record.request = (clock::now() - began) as i64;
                        return Some(parsed);
                    }
                    Ok(None) if !self.client.input.is_full() => {}
                    Ok(None) => return Box::pin(self.refuse(b"PR", 400)).await,
                    Err(_) if self.goes_over() => return None,
                    Err(malformed) => {
                        let bytes = self.client.input.bytes();
                        self.txn.front.errors.keep(&self.txn, false, malformed, bytes);
                        return Box::pin(self.refuse(b"PR", malformed.status)).await;
                    }
                }
            }
            let (client, served) = (&mut self.client, self.txn.served.as_deref());
            let more =
                poll_fn(|context| match client.input.poll_fill(context, &mut client.stream) {
                    Poll::Pending if served.is_some_and(Served::take_reminder) => Poll::Ready(None),
                    read => read.map(Some),
                });
            let since = began.filter(|_| !self.txn.first).unwrap_or(self.ready);
            let until = since.saturating_add(whole).min(heard.saturating_add(silence));
            match self.timer.within(until, more).await {
                Ok(Some(Ok(length))) if length > 0 => heard = clock::now(),
                // Clients that never end a head may hold all of `maxconn`, and be the reason for the reload.
                Ok(None) => {
                    if let Some((client, request)) = self.newer_timeouts() {
                        (silence, whole) = (silence.min(client), whole.min(request));
                    }
                }
                _ if self.timer.cut().is_some() => return None,
                Ok(_) => return Box::pin(self.refuse(b"CR", 400)).await,
                Err(_) => return Box::pin(self.refuse(b"cR", 408)).await,
            }
        }
    }

    /// `timeout client` and `timeout http-request` of this frontend, if it has been reloaded.
    fn newer_timeouts(&self) -> Option<(Millis, Millis)> {
        let world = self.txn.world.process.newer(&self.txn.world)?;
        let place = world.frontends.get(&self.txn.front.config.name)?;
        let times = &world.proxies[*place].config.timeouts;
        Some((clock::span(times.client), clock::span(times.request)))
    }

    /// What came is no request, but how a client of HTTP/2 begins.
    fn goes_over(&mut self) -> bool {
        let begins = self.speaks == ClientProtocol::Any
            && self.txn.first
            && self.client.input.bytes().starts_with(&PREFACE[..18]);
        if begins {
            self.speaks = ClientProtocol::Http2;
        }
        begins
    }

    /// Old servers look for no body after these requests of HTTP/1.0: they would take it for the next
    /// request.
    fn has_odd_payload(&self, parsed: &Parsed) -> bool {
        let request = &self.txn.request;
        request.version() == http::Version::Http10
            && !matches!(parsed.framing, Framing::None | Framing::Length(0))
            && matches!(request.method(), b"GET" | b"HEAD" | b"DELETE")
            && !self.txn.world.config.global.any_payload
    }

    /// What came of the body together with the head cannot be one.
    fn has_broken_payload(&self, parsed: &Parsed) -> bool {
        framing::is_broken(&self.client.input.bytes()[parsed.length..], parsed.framing)
    }

    /// One that the frontend's `tcp-request content` has let in counts: who is refused there for too many
    /// requests is let in again when it has made fewer.
    pub(crate) fn count_request(&self) {
        let front = &self.txn.front.front;
        front.request_rate.count();
        count(&front.requests_total);
        self.txn.count(Data::RequestCount, 1);
    }

    /// Keeps what logs tell of the request as it came.
    fn note_request(&mut self) {
        let txn = &mut self.txn;
        // One that began in `mode tcp` has its number.
        if !txn.inspected {
            txn.take_number();
        }
        let front = &txn.front;
        let request = &txn.request;
        let most = txn.world.config.global.tune.logged_uri;
        let mut line = Text::default();
        line.reserve(request.method().len() + request.target().len() + " HTTP/1.1 ".len());
        line.extend_from_slice(request.method());
        line.push(b' ');
        line.extend_from_slice(request.target());
        line.push(b' ');
        line.extend_from_slice(request.version().name().as_bytes());
        line.truncate(most);
        txn.record.request_line = Some(line.into());
        txn.record.to_proxy = front.config.options.use_proxy_header
            && !matches!(request.target().first(), Some(b'/' | b'*'));
        txn.record.bytes_uploaded = size(request);
        txn.rewriting[0].came = Rewriting::taken(request, txn.record.bytes_uploaded);
        headers::capture(&front.config.captured_request, request, &mut txn.captured_request);
    }

    /// `monitor-uri`: answered at once, and never logged.
    fn monitor(&mut self, front: &ProxyState) -> Result<(), End> {
        let Some((uri, fails)) = &front.config.monitor else { return Ok(()) };
        // A path is found in requests of either form, a whole URI only in those to a proxy.
        let request = &self.txn.request;
        let asked = if uri.starts_with('/') { request.path_and_query() } else { request.target() };
        if asked != uri.as_bytes() {
            return Ok(());
        }
        let failed =
            fails.iter().any(|fail| rules::holds(Some(fail), &self.txn, Received::default()));
        self.txn.overrides.log_level = Some(None);
        self.unless_rule_failed()?;
        self.answer_here();
        Err(self.error(if failed { 503 } else { 200 }))
    }

    /// `option http-buffer-request`: waits for the body, which agents and rules are to judge.
    async fn buffer_request(&mut self, proxy: &ProxyState, rest: &mut Rest) -> Result<(), End> {
        let config = &proxy.config;
        if config.options.buffer_request {
            self.body(clock::span(config.timeouts.request), None, rest).await?;
            // The request is there when its body is.
            self.txn.record.request = self.since_request();
        } else {
            self.show_body(rest.body);
        }
        Ok(())
    }

    /// `http-request`, then the statistics, then `redirect`.
    async fn rules(&mut self, proxy: &ProxyState, rest: &mut Rest) -> Result<(), End> {
        let config = &proxy.config;
        if self.request_rules(proxy, &config.request_rules, rest).await? {
            return Ok(());
        }
        if let Some(reject) = config.options.restrict_names {
            let plain = |name: &[u8]| name.iter().all(|b| b.is_ascii_alphanumeric() || *b == b'-');
            let request = &mut self.txn.request;
            if !reject {
                request.retain(|name, _| plain(name));
            } else if !request.fields().all(|(name, _)| plain(name)) {
                self.denied(proxy);
                self.txn.count(Data::ErrorCount, 1);
                self.letters(b"PR");
                return Err(self.error(403));
            }
        }
        if let Some(page) = reports::page_for(config, &self.txn.request) {
            self.txn.record.server = Some("<STATS>".into());
            if self.request_rules(proxy, &page.rules, rest).await? {
                return Ok(());
            }
            if reports::reads_body(page, &self.txn) {
                self.body(clock::span(config.timeouts.request), None, rest).await?;
            }
            self.answer_here();
            let input = self.client.input.bytes();
            let body = framing::is_complete(input, rest.body)
                .then(|| framing::payload(input, rest.body).into_owned());
            return Box::pin(self.statistics(proxy, page, body.as_deref())).await;
        }
        for (redirect, when) in &config.redirects {
            if rules::applies(when, &self.txn, Received::default())
                && let Some(body) =
                    local_response::redirect(&mut self.txn, redirect, Received::default())
            {
                // The head of the redirect is not that of a server's response.
                if self.txn.record.rule_error.get().is_some() {
                    self.txn.response.clear();
                    break;
                }
                self.answer_here();
                return Err(End::Answer(Some(body)));
            }
        }
        self.unless_rule_failed()
    }

    /// Runs a list of this proxy's rules on the request. `true`: a service answers it.
    async fn request_rules(
        &mut self,
        proxy: &ProxyState,
        list: &[Rule],
        rest: &mut Rest,
    ) -> Result<bool, End> {
        let mut at = 0;
        loop {
            // A rule whose wait was broken off has not said whether others may answer. A stream that is given up gets no
            // answer, and still counts.
            if !self.is_given_up() {
                self.unless_cut(b'R')?;
            }
            let complete = rest.body == Framing::None;
            let bytes = self.client.input.bytes();
            let body = framing::payload(bytes, rest.body);
            let received =
                Received { body: Bytes { data: &body, complete }, ..Received::default() };
            let mut verdict = rules::run(list, &mut at, &mut self.txn, received);
            if let Verdict::Script(action) = verdict {
                let (txn, mut said) = (&mut self.txn, Said::default());
                let none = Inspection::default();
                let running = action::run(action, txn, received, &mut self.timer, &mut said, none);
                verdict = Box::pin(running).await;
            }
            match verdict {
                Verdict::Pass => return Ok(false),
                Verdict::Service(name) => {
                    self.txn.service = Some(Service::new(name));
                    return Ok(true);
                }
                Verdict::Body(time, least) => {
                    self.body(clock::span(time), least, rest).await?;
                    self.txn.record.request = self.since_request();
                }
                // What is not there now is not there.
                Verdict::Wait | Verdict::WaitHere => at += 1,
                Verdict::Answer { body, denied } => {
                    if denied {
                        self.denied(proxy);
                    }
                    // The action decides, whatever status its page has.
                    let action = list.iter().take(at).next_back().map(|rule| &rule.action);
                    if denied || matches!(action, Some(Action::Authenticate(_))) {
                        self.txn.count(Data::ErrorCount, 1);
                    }
                    if denied {
                        self.letters(b"PR");
                    } else {
                        self.answer_here();
                    }
                    return Err(End::Answer(body));
                }
                Verdict::Tarpit(reply) => return Err(self.tarpit(proxy, reply).await),
                Verdict::Reject(ending) => {
                    self.denied(proxy);
                    self.letters(b"PR");
                    self.txn.record.request = -1;
                    self.reject(ending);
                    return Err(End::Close);
                }
                Verdict::Prometheus => {
                    self.answer_here();
                    return reports::metrics(&mut self.txn).map(|()| true);
                }
                Verdict::Ask(service) => {
                    if let Err(end) = Box::pin(self.authorize(service)).await {
                        // Who has gone was not refused.
                        if !matches!(end, End::Close) {
                            self.denied(proxy);
                        }
                        return Err(end);
                    }
                }
                Verdict::Resolve(action, name) => Box::pin(self.do_resolve(action, name)).await?,
                Verdict::SendGroup(engine, group) => {
                    self.send_group(proxy, engine, group, Arrived(None, rest.body)).await?;
                }
                Verdict::Hint => self.hint().await,
                Verdict::Pause(time) => self.delay(clock::now() + time, b'R').await?,
                Verdict::ExpectProxy
                | Verdict::ExpectNetscaler
                | Verdict::Http(_)
                | Verdict::Part => {}
                Verdict::Script(_) | Verdict::Go => {}
            }
        }
    }

    /// We answer, and no server does. The frontend counts what it did not pass to a backend.
    fn answer_here(&mut self) {
        self.letters(b"LR");
        if self.txn.back.is_none() {
            count(&self.txn.front.front.intercepted);
        }
    }

    /// A rule of this proxy denied the request.
    fn denied(&mut self, proxy: &ProxyState) {
        self.txn.capture_cookie();
        self.txn.count_front(|counters| &counters.denied_requests);
        if !Arc::ptr_eq(&proxy.front, &self.txn.front.front) {
            count(&proxy.back.denied_requests);
        }
    }

    /// Lets the client wait, then refuses.
    async fn tarpit(&mut self, proxy: &ProxyState, reply: &Reply) -> End {
        let began = clock::now();
        self.denied(proxy);
        self.txn.count(Data::ErrorCount, 1);
        self.letters(b"PT");
        if let Stream::Http2(stream) = &self.client.stream {
            stream.ignore_body();
        }
        let time = self.txn.tarpit_timeout(&proxy.config);
        let over = self.timer.until(began.saturating_add(time));
        let client =
            self.txn.may_leave_tarpit(&proxy.config).then_some((&mut self.client, Gone::Anyhow));
        unless_gone(client, over).await;
        self.txn.record.request = -1;
        self.txn.record.queue = (clock::now() - began) as i64;
        End::Answer(local_response::reply(&mut self.txn, reply))
    }

    /// Sends a head before that of the answer itself.
    pub(crate) async fn tell(&mut self, head: &Head) {
        if let Stream::Http2(stream) = &mut self.client.stream {
            return stream.tell(head);
        }
        let mut text = Text::default();
        self.write(self.txn.front.config.options.adjust_case_client, head, &mut text);
        self.send(&text).await;
    }

    /// Sends something before the answer itself. A client that does not take it is cut off, which is noticed
    /// when it is to get its answer.
    pub(crate) async fn send(&mut self, text: &[u8]) {
        let limits = self.txn.client_timeout();
        let deadline = clock::now().saturating_add(limits);
        let sent = self.timer.within(deadline, self.client.stream.send(text)).await;
        self.client.failed |= !matches!(sent, Ok(Ok(())));
        if sent.is_err()
            && let Some(socket) = self.client.stream.options()
        {
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }

    /// Tells the client what `early-hint` has for it.
    async fn hint(&mut self) {
        let hints = std::mem::take(&mut self.txn.hints);
        if self.txn.request.version() != http::Version::Http10 {
            self.txn.record.bytes_read += size(&hints);
            self.tell(&hints).await;
        }
    }

    /// What we add to a request before it goes to a server, and what only concerns us.
    fn prepare(&mut self, front: &ProxyState, back: &ProxyState, persist: Option<PersistRule>) {
        self.txn.capture_cookie();
        let mut affinity = Affinity::by_rule(&self.txn, back, persist);
        if let Some(cookie) = &back.config.cookie {
            let letter;
            (self.cookie_dates, letter) =
                cookie::read(cookie, back, &mut affinity, &mut self.txn.request);
            if cookie::is_managed(cookie) {
                self.txn.record.termination[2..].copy_from_slice(&[letter, b'N']);
            }
        }
        self.affinity = Some(affinity);
        if let Some((_, header)) = &front.config.unique_id {
            // It is made now at the latest, whether it is sent or not.
            let id = self.txn.plain().unique_id();
            if let Some(header) = header {
                self.txn.request.add(header.as_bytes(), &id.unwrap_or_default());
            }
        }
        headers::forwarded(&front.config, &back.config, &mut self.txn);
    }

    /// Milliseconds since the first byte of the request.
    pub(crate) fn since_request(&self) -> i64 {
        (clock::now() - self.ready) as i64 - self.txn.record.idle
    }

    pub(crate) fn limits(&self) -> Limits {
        self.txn.limits()
    }

    /// Clients are told to ask elsewhere: the process stops, or this one's turn to go has come.
    pub(crate) fn is_stopping(&self) -> bool {
        self.txn.world.sends_away() || self.txn.served.as_deref().is_some_and(Served::is_parting)
    }
}
