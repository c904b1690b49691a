//! What happens to a response before the client gets it: rules, cookies, captures; and answers of our
//! own.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::action::Rule;
use haproxy_cfg::model::proxy::{ConnectionMode, Mode};
use haproxy_cfg::model::spoe::Event;
use haproxy_cfg::model::stick::StickKind;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::framing;
use proxy_transport::side::Side;
use proxy_transport::transport::{Disconnect, Stream};
use sample::Needs;
use sample::inputs::Bytes;

use super::request::Rest;
use crate::body::flow::{self, Flow, Halt};
use crate::filters::script::action::{self, Inspection, Said};
use crate::filters::spoe::Arrived;
use crate::rules::{self, Received, Verdict};
use crate::session::connection::{End, Session};
use crate::state::log::level;
use crate::state::{ProxyState, count};
use crate::txn::{Opening, Transaction, checkcache, headers, size};
use crate::upstream::cookie;

/// How long an unread rest of a request is thrown away, so that the client can read our answer.
const LINGER: Millis = 1000;
/// The same at most for the client of a WebSocket that goes on talking: the end of what its server said may still be
/// on its way, and a reset would destroy it. And for an upload that goes on: many clients read only after it.
const LONGEST_LINGER: Millis = 30_000;
/// How long a client may pause at most while it takes the rest of a connection that has ended.
const LAST_PAUSE: Millis = 30_000;

/// An answer whose head is there.
#[derive(Debug)]
pub(crate) struct Coming<'a> {
    /// Who sends it.
    pub server: &'a mut Side,
    /// The rest of the request.
    pub up: &'a mut Flow,
    /// Of its body.
    pub framing: Framing,
}

impl Session {
    /// `tcp-response content`, `http-response`, cookies, `http-after-response`.
    pub(crate) async fn response_rules(
        &mut self,
        back: &Arc<ProxyState>,
        has_slot: bool,
        coming: &mut Coming<'_>,
    ) -> Result<(), End> {
        let front = Arc::clone(&self.txn.front);
        let both = [back, &front];
        let both = if Arc::ptr_eq(&front, back) { &both[..1] } else { &both };
        let txn = &mut self.txn;
        txn.turn_to_response();
        // As the server sent them.
        headers::capture(
            &front.config.captured_response,
            &txn.response,
            &mut txn.captured_response,
        );
        if coming.framing != Framing::None && txn.world.config.needs.contains(Needs::BODY) {
            coming.server.take_what_came();
        }
        for event in [Event::ServerSession, Event::TcpResponse] {
            let body = Arrived(Some(&*coming.server), coming.framing);
            self.announce(Some(back), event, body).await?;
        }
        let (rules, delay) = &back.config.answer_rules;
        self.answer_rules(back, rules, *delay, coming).await?;
        // By what the server sent: rules may take the key away.
        self.remember_answer(back, coming);
        let body = Arrived(Some(&*coming.server), coming.framing);
        self.announce(Some(back), Event::HttpResponse, body).await?;
        if self.txn.reporting.as_ref().is_none_or(|it| it.report.is_ruled()) {
            for proxy in both {
                self.answer_rules(proxy, &proxy.config.response_rules, None, coming).await?;
            }
        }
        let leaks = |txn: &Transaction| checkcache::leaks_cookie(&txn.request, &txn.response);
        // Our own cookie is no reason to block an answer.
        let is_suspect = back.config.options.check_cache && leaks(&self.txn);
        self.mark();
        // The log has the cookie as the server set it.
        if let Some((name, begins, length)) = &front.config.captured_cookie {
            self.txn.record.response_cookie =
                headers::cookie(&self.txn.response, b"set-cookie", name, *begins, *length);
        }
        if let (Some(cookie), Some(server)) = (&back.config.cookie, self.txn.server.clone())
            && has_slot
            && cookie::is_managed(cookie)
        {
            let affinity = self.affinity.unwrap_or_default();
            let id = server.cookie(cookie);
            let Transaction { request, response, record, .. } = &mut self.txn;
            record.termination[3] = cookie::write(
                cookie,
                (self.cookie_dates, affinity),
                id.as_deref(),
                request,
                response,
            );
        }
        // `cookie … nocache` may have made it private.
        if is_suspect && leaks(&self.txn) {
            let server = self.txn.server.as_ref().map_or("", |server| &server.config.name);
            let name = &back.config.name;
            let text = format!(
                "Blocking cacheable cookie in response from instance {name}, server {server}."
            );
            log::error!("{text}");
            self.txn.world.logger().event(&back.config.logs, level::ALERT, &text);
            self.txn.denied_response();
            self.letters(b"PH");
            return Err(self.error(502));
        }
        let is_read = self.txn.world.config.needs.contains(Needs::BODY)
            && both.iter().any(|proxy| !proxy.config.after_rules.is_empty());
        let data = is_read.then(|| framing::payload(coming.server.input.bytes(), coming.framing));
        self.after_rules(both, data.as_deref().unwrap_or_default())
            .inspect_err(|_| self.letters(b"PH"))
    }

    /// `stick store-response`, with as much of the answer as has come.
    pub(crate) fn remember_answer(&self, back: &ProxyState, coming: &Coming<'_>) {
        if back.config.stick_rules.iter().any(|rule| rule.kind == StickKind::StoreResponse) {
            let data = framing::payload(coming.server.input.bytes(), coming.framing);
            let bytes = Bytes { data: &data, complete: true };
            let received = Received { payload: Some(bytes), body: bytes };
            self.remember(self.stick_keys(back, received));
        }
    }

    /// Runs rules of this proxy that look at an answer, and waits for what they want to see of it.
    ///
    /// # Errors
    /// The client does not get it.
    pub(crate) async fn answer_rules(
        &mut self,
        proxy: &ProxyState,
        rules: &[Rule],
        delay: Option<Duration>,
        coming: &mut Coming<'_>,
    ) -> Result<(), End> {
        let began = clock::now();
        let mut deadline = began + delay.map_or(0, |delay| delay.as_millis() as Millis);
        let (mut at, mut over, mut least) = (0, false, None);
        let room = self.limits().head.saturating_sub(self.txn.response.size());
        while at < rules.len() || least.is_some() {
            // A rule whose wait was broken off has not said whether the answer may pass. A stream that is given up gets
            // none, and still counts.
            if self.timer.cut().is_some() && !self.is_given_up() {
                self.txn.record.response = -1;
                self.letters(b"KH");
                return Err(self.error(502));
            }
            let input = &coming.server.input;
            let data = framing::payload(input.bytes(), coming.framing);
            // A datagram is whole, and the next one another matter.
            over |= proxy.config.mode == Mode::Udp && !input.is_empty();
            let complete =
                over || data.len() >= room || framing::is_complete(input.bytes(), coming.framing);
            let enough = complete || least.is_some_and(|least| data.len() as u64 >= least);
            let bytes = Bytes { data: &data, complete };
            let opening = self.txn.opening;
            if delay.is_some() && self.txn.record.http && !complete {
                // A test of `res.body` that does not match waits for more, up to `inspect-delay`.
                self.txn.opening = Opening::Answered;
            }
            let mut verdict = match least {
                Some(_) if !enough => Verdict::Wait,
                _ => {
                    least = None;
                    rules::run(
                        rules,
                        &mut at,
                        &mut self.txn,
                        Received { payload: Some(bytes), body: bytes },
                    )
                }
            };
            self.txn.opening = opening;
            if let Verdict::Script(action) = verdict {
                let received = Received { payload: Some(bytes), body: bytes };
                let (txn, mut said) = (&mut self.txn, Said::default());
                let inspection = Inspection { stream: None, deadline: delay.map(|_| deadline) };
                let running =
                    action::run(action, txn, received, &mut self.timer, &mut said, inspection);
                verdict = Box::pin(running).await;
                if let Some(edited) = said.edited {
                    coming.server.input.replace(&edited);
                }
                let [answer, ahead] = said.sent;
                coming.up.head.extend_from_slice(&answer);
                if !ahead.is_empty() {
                    Box::pin(self.send(&ahead)).await;
                }
            }
            match verdict {
                Verdict::Pass => at = rules.len(),
                Verdict::Answer { body, denied } => {
                    if denied {
                        self.txn.denied_response();
                    }
                    self.letters(if denied { b"PH" } else { b"LH" });
                    return Err(End::Answer(body));
                }
                Verdict::Reject(ending) => {
                    self.txn.denied_response();
                    self.letters(b"PD");
                    self.txn.record.response = -1;
                    if ending != Disconnect::Reset {
                        self.reject(ending);
                    }
                    return Err(End::Close);
                }
                Verdict::Part => {
                    // What it said before can still be read.
                    if let Some(server) = coming.server.stream.options() {
                        let _ = server.shutdown(std::net::Shutdown::Both);
                    }
                    coming.up.abandon();
                    at = rules.len();
                }
                Verdict::Body(time, size) => {
                    deadline = clock::now().saturating_add(clock::span(time));
                    // This rule has its own time, whatever a rule before it has waited for in vain.
                    (least, over) = (Some(size.unwrap_or(u64::MAX)), false);
                }
                Verdict::SendGroup(engine, group) => {
                    let body = Arrived(Some(&*coming.server), coming.framing);
                    self.send_group(proxy, engine, group, body).await?;
                }
                Verdict::Pause(time) if coming.up.is_done() => {
                    self.delay(clock::now() + time, b'H').await?;
                }
                Verdict::Pause(time) => self.timer.until(clock::now() + time).await,
                Verdict::Wait if complete => at += 1,
                Verdict::Wait | Verdict::WaitHere
                    if framing::is_broken(coming.server.input.bytes(), coming.framing) =>
                {
                    self.halted(Halt::BadServer, b'H');
                    return Err(self.error(502));
                }
                Verdict::Wait | Verdict::WaitHere => {
                    if matches!(verdict, Verdict::Wait)
                        && delay.is_some()
                        && rules::starts_over(deadline, &self.txn)
                    {
                        at = 0;
                    }
                    framing::merge_chunks(&mut coming.server.input, coming.framing);
                    // Only trailers can fill it now.
                    if coming.server.input.is_full() {
                        over = true;
                        continue;
                    }
                    // However long a rule waits for a body, the server must not be silent.
                    let back = self.txn.back.as_ref().filter(|_| least.is_some());
                    let silence = back.map(|back| self.silence_limits(back, false).server);
                    let silent = clock::now().saturating_add(silence.unwrap_or(Millis::MAX));
                    let may_leave = self.aborts_on_close();
                    let client = (&mut self.client, may_leave);
                    let time = (&mut self.timer, deadline.min(silent));
                    match flow::more(client, coming.server, coming.up, time).await {
                        Ok(Ok(length)) => over = length == 0,
                        Ok(Err(halt)) => return Err(self.upload_halted(halt, coming.up)),
                        Err(Elapsed) if least.is_some() => {
                            self.txn.record.response = -1;
                            self.letters(b"sR");
                            return Err(self.error(504));
                        }
                        Err(Elapsed) => {
                            self.unless_given_up(b'H')?;
                            over = true;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The client's direction has failed while a rule waited for the answer.
    fn upload_halted(&mut self, halt: Halt, up: &Flow) -> End {
        let is_http = self.txn.record.http;
        self.halted(halt, if is_http && halt == Halt::Client { b'H' } else { b'D' });
        let sieve = up.sieve.as_ref().filter(|_| is_http);
        sieve.and_then(|it| it.answer(&mut self.txn)).unwrap_or(End::Close)
    }

    /// `http-after-response`: for every response, also our own. `data`: what has come of its body.
    ///
    /// # Errors
    /// What a rule adds has no room: another answer takes its place.
    fn after_rules(&mut self, proxies: &[&Arc<ProxyState>], data: &[u8]) -> Result<(), End> {
        let received = Received { body: Bytes { data, complete: true }, ..Received::default() };
        // Not before: a cache has its copy, and must not have one client's cookies.
        if let Some(given) = self.txn.given.take() {
            for (name, value) in given.fields() {
                self.txn.response.add(name, value);
            }
        }
        for proxy in proxies {
            let (rules, mut at) = (&proxy.config.after_rules, 0);
            while at < rules.len() {
                let mut verdict = rules::run(rules, &mut at, &mut self.txn, received);
                if let Verdict::Script(action) = verdict {
                    verdict = action::run_at_once(action, &mut self.txn, received);
                    if matches!(verdict, Verdict::Pass) {
                        break;
                    }
                }
                match verdict {
                    Verdict::Wait => at += 1,
                    Verdict::Answer { body, .. } => return Err(End::Answer(body)),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// `http-after-response` for an answer of our own. Returns it, or the one that has taken its place.
    pub(crate) fn own_rules(&mut self, end: End) -> End {
        let End::Answer(Some(body)) = &end else { return end };
        self.txn.turn_to_response();
        let front = Arc::clone(&self.txn.front);
        let back = self.txn.back.clone().filter(|back| !Arc::ptr_eq(back, &front));
        let both: Vec<_> = back.iter().chain([&front]).collect();
        self.after_rules(&both, body).err().unwrap_or(end)
    }

    /// Whether an answer that begins now may invite another request: a stop or a reload may have come since its own.
    pub(crate) fn may_stay(&mut self) -> bool {
        let newer = self.txn.world.process.newer(&self.txn.world);
        !self.is_stopping() && newer.is_none_or(|world| self.txn.front_in(&world).is_some())
    }

    /// Sends an answer of our own.
    pub(crate) async fn answer(&mut self, end: End, rest: &mut Rest) {
        self.count_unsent(rest.body);
        let before = self.txn.response.status();
        let End::Answer(Some(body)) = self.own_rules(end) else {
            // A stream that just closes counts as refused, and its client sends again what a server has carried out.
            if let Stream::Http2(stream) = &self.client.stream
                && rest.is_delivered
            {
                stream.fail();
            }
            rest.keep_alive = false;
            self.responded();
            self.txn.record.active = self.since_request();
            self.conclude(0, 0);
            return;
        };
        let front = Arc::clone(&self.txn.front);
        // The client may go on only where the next request begins in what came already.
        let read = framing::consume(&mut self.client.input, rest.body);
        rest.unread |= !read;
        let status = self.txn.response.status();
        let bodiless = headers::is_bodiless(status);
        match status {
            204 => headers::frame(&mut self.txn.response, Framing::None),
            _ if bodiless => {}
            _ => headers::frame(&mut self.txn.response, Framing::Length(body.len() as u64)),
        }
        rest.keep_alive &= read
            // Who is shut down gives up its place.
            && self.timer.cut() != Some(b'K')
            && !headers::closes(&self.txn.response)
            && (front.config.options.connection < ConnectionMode::Close || headers::keeps_alive(&self.txn.response));
        rest.keep_alive = rest.keep_alive && self.may_stay();
        let body = if rest.head_only || bodiless { Vec::new() } else { body };
        let framing = Framing::Length(body.len() as u64);
        let counted = size(&self.txn.response) + body.len() as u64;
        headers::to_client(
            &mut self.txn.response,
            rest.keep_alive,
            self.txn.request.version(),
            false,
        );
        if self.txn.record.status == 0 || status != before {
            self.txn.record.status = status;
        }
        let mut out = Vec::with_capacity(512 + body.len());
        self.begin_answer(framing, &mut out);
        out.extend(body);
        self.responded();
        self.txn.record.active = self.since_request();
        self.mark();
        // A last one ends as that of a server does: bytes that the client has sent since must not cost its end.
        let is_corked = !rest.keep_alive && self.client.stream.cork();
        if !self.give(&out).await {
            rest.keep_alive = false;
        } else if is_corked {
            self.client.stream.uncork();
            rest.unread |= self.client.has_said_more();
        }
        self.conclude(0, counted);
    }

    /// What has come of a body counts as uploaded, although no server gets it.
    pub(crate) fn count_unsent(&mut self, body: Framing) {
        let came = framing::payload(self.client.input.bytes(), body);
        self.txn.record.bytes_uploaded += came.len() as u64;
    }

    /// Sends all of it to the client, who may be slow, but not silent. `false`: it has gone.
    async fn give(&mut self, mut bytes: &[u8]) -> bool {
        let silence = self.txn.client_timeout();
        let Self { client, timer, .. } = self;
        let mut moved = clock::now();
        loop {
            let step = poll_fn(|context| match bytes {
                [] => client.stream.poll_flush(context).map_ok(|()| 0),
                _ => client.stream.poll_send(context, bytes, b""),
            });
            match timer.within(moved.saturating_add(silence), step).await {
                Ok(Ok(_)) if bytes.is_empty() => return true,
                Ok(Ok(length)) => (bytes, moved) = (&bytes[length..], clock::now()),
                Ok(Err(_)) => return false,
                Err(Elapsed) => match client.last_taken() {
                    Some(taken) if taken > moved && timer.cut().is_none() => moved = taken,
                    _ => return false,
                },
            }
        }
    }

    /// Stick tables count what the server answers, whatever rules make of it.
    pub(crate) fn judge_answer(&self) {
        for data in rules::counters_of(&self.txn) {
            self.txn.count(data, 1);
        }
    }

    /// A response has begun, or none will. Proxies count the status that the log tells, the server the one that it
    /// sent: a page for errors must not hide them.
    pub(crate) fn responded(&self) {
        let txn = &self.txn;
        let back = txn.back.as_ref().map(|back| &back.back);
        let server = txn.server.as_ref().map(|server| &server.counters);
        for counters in [Some(&txn.front.front), back].into_iter().flatten() {
            counters.response(txn.record.status);
        }
        if let Some(server) = server.filter(|_| txn.record.server_status != 0) {
            server.response(txn.record.server_status);
        }
        for counters in [back, server].into_iter().flatten() {
            count(&counters.requests_total);
        }
    }

    /// When a server has broken off or timed out, TLS may still hold the last of what it said. That goes on as long as
    /// the client takes something.
    pub(crate) async fn flush_client(&mut self) {
        if !matches!(self.client.stream, Stream::Tls(..)) {
            return;
        }
        let longest = self.txn.client_timeout().min(LAST_PAUSE);
        let Self { client, timer, .. } = self;
        let mut deadline = client.moved() + longest;
        loop {
            let flushed = poll_fn(|context| client.stream.poll_flush(context));
            if timer.within(deadline, flushed).await.is_ok() || timer.cut().is_some() {
                return;
            }
            deadline = client.last_taken().map_or(0, |took| took + longest);
            if deadline <= clock::now() {
                return;
            }
        }
    }

    /// Waits until the client has received what was written, which a reset would discard, or stops taking it.
    pub(crate) async fn drain_to_client(&mut self) {
        self.flush_client().await;
        let longest = self.txn.client_timeout().min(LAST_PAUSE);
        let Self { client, timer, .. } = self;
        let mut pause = 1;
        while timer.cut().is_none() && client.backlog().is_some_and(|it| it.pause < longest) {
            timer.until(clock::now() + pause).await;
            pause = (2 * pause).min(LINGER / 4);
        }
    }

    /// Ends the connection after its last request.
    pub(crate) async fn after_last(&mut self, rest: &Rest, was_served: bool) {
        self.flush_client().await;
        self.part_after(rest.unread, rest.is_upload).await;
        if was_served && rest.unread {
            self.see_off().await;
        }
    }

    /// Closes the connection so that the client can read all that we said. What it still sends is
    /// thrown away for a moment, or a reset would overtake our words.
    pub(crate) fn part(&mut self, unread: bool) -> impl Future<Output = ()> {
        self.part_after(unread, false)
    }

    /// As [`Self::part`]. `is_upload`: what is unread may be the body of the request.
    async fn part_after(&mut self, unread: bool, is_upload: bool) {
        if let Stream::Http2(stream) = &mut self.client.stream {
            return stream.close();
        }
        let plain = matches!(self.client.stream, Stream::Plain(_));
        if plain && !unread {
            return;
        }
        // The end of an answer that found no room has as much time as the rest of it had.
        let patience = self.client.moved().saturating_add(self.txn.client_timeout());
        let sent = poll_fn(|context| self.client.stream.poll_sent(context));
        let _ = self.timer.within(patience, sent).await;
        // A client that reads nothing more is not waited for.
        let mut deadline = clock::now() + LINGER;
        let longest = match self.txn.record.status {
            101 => LONGEST_LINGER,
            // There is no answer, or the client has used up its time.
            0 | 408 => LINGER,
            // A denied client keeps its place of `maxconn` no longer with a slow body than with a slow head.
            _ if is_upload && self.timer.cut().is_none() => {
                clock::span(self.txn.front.config.timeouts.request).clamp(LINGER, LONGEST_LINGER)
            }
            _ => LINGER,
        };
        let latest = clock::now() + longest;
        let closed = self.timer.within(deadline, self.client.stream.close()).await;
        if !matches!(closed, Ok(Ok(()))) || !unread {
            return;
        }
        self.client.input.clear();
        while let Ok(Ok(1..)) =
            self.timer.within(deadline, self.client.input.fill(&mut self.client.stream)).await
        {
            self.client.input.clear();
            // A fast client must not keep the thread.
            tokio::task::yield_now().await;
            if clock::now() >= latest {
                return;
            }
            deadline = latest.min(clock::now() + LINGER);
        }
    }

    /// After [`Self::part`], for a client that was served and may go on talking: the socket stays open as long as the
    /// client takes what the system still has for it.
    pub(crate) async fn see_off(&mut self) {
        let fin = clock::span(self.txn.front.config.timeouts.client_fin);
        let longest = self.txn.client_timeout().min(fin).min(LAST_PAUSE);
        let Self { client, timer, .. } = self;
        while timer.cut().is_none() && client.backlog().is_some_and(|it| it.pause < longest) {
            client.input.clear();
            let heard = timer.within(clock::now() + LINGER, client.input.fill(&mut client.stream));
            if matches!(heard.await, Ok(Ok(0) | Err(_))) {
                return;
            }
        }
    }
}
