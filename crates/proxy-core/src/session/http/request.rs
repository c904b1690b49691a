//! Reads a request, and serves it: the top of the request path.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use balance::stick::Data;
use haproxy_cfg::model::action::Content;
use haproxy_cfg::model::proxy::Mode;
use http::Head;
use http::h1::{self, Framing, Parsed};
use http::h2::PREFACE;
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::framing;
use proxy_transport::mux::websocket;

use crate::filters::script::task::Claim;
use crate::session::connection::{Task, boxed};
use crate::session::{ClientProtocol, Session};
use crate::state::count;
use crate::state::sessions::Served;
use crate::txn::termination::{End, Halt};
use crate::txn::{Rewriting, headers, local_response, pages, size};

/// The progress of one request. The default describes a request without a body that no client waits for.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    /// The framing of the part of the body that has not been read yet.
    pub body: Framing,
    /// Another request may follow on the client's connection.
    pub keep_alive: bool,
    /// The client waits for `100 Continue`.
    pub expects: bool,
    /// The request asks for a protocol upgrade.
    pub upgrade: bool,
    /// The WebSocket key as the client sent it, before rules ran.
    pub websocket_key: Option<websocket::Key>,
    /// The client may still be sending bytes that will not be read.
    pub unread: bool,
    /// The request has a body, whose end is waited for after an early response.
    pub is_upload: bool,
    /// The client closed its connection before the body was complete.
    pub gone: bool,
    /// The client sent HEAD and expects no body, whatever method the server gets.
    pub head_only: bool,
    /// A server may have executed the request, so the client must not be told to resend it.
    pub is_delivered: bool,
}

impl Session {
    /// Serves the first request, unless the client speaks HTTP/2.
    pub(crate) async fn first_request(mut self: Box<Self>) -> Task {
        self.txn.record.http = true;
        if matches!(self.speaks, ClientProtocol::Any | ClientProtocol::Http1)
            && let Some(rest) = self.next().await
        {
            // In `mode tcp` the connection was logged when it arrived.
            if self.txn.front.config.mode == Mode::Http {
                self.txn.log_arrival();
            }
            // Boxed, and only now, so that a silent client holds no memory for this future.
            let goes_on = Box::into_pin(boxed(|| self.one(rest))).await;
            return self.after_request(goes_on);
        }
        if self.speaks != ClientProtocol::Http2 {
            return Task::Ended;
        }
        // Streams do not inherit what `mode tcp` rules have tracked and set: each runs them again.
        self.txn.end_request();
        if let Some(served) = &self.txn.served {
            served.goes_nowhere();
        }
        Task::busy(|| async move {
            self.streams().await;
            Task::Ended
        })
    }

    /// Serves a later request of the connection, whose first bytes have arrived.
    pub(crate) async fn later_request(mut self: Box<Self>) -> Task {
        if let Some(served) = &self.txn.served {
            served.goes_on();
        }
        let Some(rest) = self.next().await else { return Task::Ended };
        self.txn.log_arrival();
        let goes_on = self.one(rest).await;
        self.after_request(goes_on)
    }

    fn after_request(mut self: Box<Self>, goes_on: bool) -> Task {
        if goes_on {
            return Task::Waiting(self.into());
        }
        // Return the request's buffers to the thread.
        self.txn.leave();
        Task::Ended
    }

    /// Serves the single request of an HTTP/2 or HTTP/3 stream, whose head has already arrived.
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
            self.txn.log_arrival();
            self.one(rest).await;
        }
    }

    /// Serves one request. Returns whether another may follow on the connection.
    async fn one(&mut self, mut rest: Rest) -> bool {
        let mut was_served = true;
        if let Err(end) = self.handle_request(&mut rest).await {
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

    /// Routes a request whose head has been read, and forwards it and its response.
    async fn handle_request(&mut self, rest: &mut Rest) -> Result<(), End> {
        let claim = Claim::of(&self.txn);
        let (back, session) = self.route_request(rest).await?;
        let claim = claim.filter(|_| Claim::is_needed(&self.txn, &back));
        self.look_for_parameter(&back, rest).await?;
        self.mark();
        if rest.gone {
            self.txn.count_front(|counters| &counters.request_errors);
            self.txn.halted(Halt::Client, b'R');
            return Err(End::Close);
        }
        self.forward(&back, session, claim, rest).await
    }

    /// Reads the next request up to the end of its head. `None`: the connection ends.
    pub(crate) async fn next(&mut self) -> Option<Rest> {
        let parsed = self.head().await?;
        if parsed.framing != Framing::None
            && !framing::is_complete(self.client.input.bytes(), parsed.framing)
        {
            // The client may hold the body back until the head is acknowledged (Nagle), and the kernel delays that ACK.
            let _ = self.client.stream.options().map(|socket| socket.set_tcp_quickack(true));
        }
        Some(self.begin(&parsed))
    }

    /// Starts a request whose head has been parsed, in the newest generation if possible.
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
                        self.txn.keep_invalid(&self.txn.front, false, malformed, bytes);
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
                // Clients that never finish a head may hold all of `maxconn`, and be the reason for the reload.
                Ok(None) => {
                    if let Some((client, request)) = self.newer_timeouts() {
                        (silence, whole) = (silence.min(client), whole.min(request));
                    }
                }
                _ if self.txn.cut().is_some() => return None,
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

    /// Whether the unparsable input is the HTTP/2 preface. If so, switches the session's protocol.
    fn goes_over(&mut self) -> bool {
        let begins = self.speaks == ClientProtocol::Any
            && self.txn.first
            && self.client.input.bytes().starts_with(&PREFACE[..18]);
        if begins {
            self.speaks = ClientProtocol::Http2;
        }
        begins
    }

    /// Whether this is an HTTP/1.0 GET, HEAD or DELETE with a body. Old servers expect none, and would take it for the
    /// next request.
    fn has_odd_payload(&self, parsed: &Parsed) -> bool {
        let request = &self.txn.request;
        request.version() == http::Version::Http10
            && !matches!(parsed.framing, Framing::None | Framing::Length(0))
            && matches!(request.method(), b"GET" | b"HEAD" | b"DELETE")
            && !self.txn.world.config.global.any_payload
    }

    /// Whether the body bytes that arrived with the head have invalid framing.
    fn has_broken_payload(&self, parsed: &Parsed) -> bool {
        framing::is_broken(&self.client.input.bytes()[parsed.length..], parsed.framing)
    }

    /// Records the request for the log as the client sent it.
    fn note_request(&mut self) {
        let txn = &mut self.txn;
        // A session that started in `mode tcp` already has its number.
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

    /// Whether the client has sent nothing to respond to.
    fn said_nothing(&self) -> bool {
        self.client.input.is_empty() && self.speaks != ClientProtocol::Http2
    }

    /// Counts and logs a request that was malformed, incomplete or late.
    pub(crate) fn note_malformed(&mut self, letters: &[u8; 2], status: u16) {
        let config = Arc::clone(&self.txn.front.config);
        let silent = self.said_nothing();
        self.txn.letters(letters);
        self.txn.request.clear();
        self.txn.record.status = status;
        self.txn.record.active = self.since_request();
        self.txn.record.unique_id = RefCell::default();
        let ignored = silent && config.options.ignore_probes;
        if ignored || silent && config.options.dont_log_null {
            self.txn.overrides.log_level = Some(None);
        }
        if !ignored {
            self.txn.take_number();
            self.txn.count_front(|counters| &counters.request_errors);
            self.txn.count(Data::RequestCount, 1);
            // A timeout is not a client error: browsers open connections in advance.
            if letters != b"cR" {
                self.txn.count(Data::ErrorCount, 1);
            }
            count(&self.txn.front.front.requests_total);
            self.txn.front.front.request_rate.count();
            self.txn.front.front.response(status);
        }
        self.txn.malformed = true;
        self.conclude(0, 0);
    }

    /// Logs a malformed or late request, responds with `status` and closes. Always returns `None`.
    pub(crate) async fn refuse(&mut self, letters: &[u8; 2], status: u16) -> Option<Parsed> {
        let config = Arc::clone(&self.txn.front.config);
        let silent = self.said_nothing();
        let gone = silent && letters == b"CR";
        let ignored = silent && config.options.ignore_probes;
        self.note_malformed(letters, status);
        self.client.input.clear();
        let muted = config.errors.iter().any(|(of, reply)| {
            *of == status && matches!(&reply.content, Content::Raw(raw) if raw.is_empty())
        });
        if gone || muted || ignored {
            self.client.stream.say_farewell();
        } else {
            if self.speaks == ClientProtocol::Http2 {
                let page = local_response::page(&mut self.txn.response, status);
                let framing = Framing::Length(page.len() as u64);
                self.begin_answer(framing, &mut Vec::new());
                self.send(&page).await;
            } else {
                self.send(&pages::raw(status)).await;
            }
            self.part(true).await;
        }
        None
    }

    /// Sends `100 Continue` if needed, and waits until the request body is complete, has `min_bytes` or fills the
    /// buffer.
    ///
    /// # Errors
    /// The body timed out, or its framing is invalid.
    pub(crate) async fn body(
        &mut self,
        time: Millis,
        least: Option<u64>,
        rest: &mut Rest,
    ) -> Result<(), End> {
        // A rule may have removed the header, for clients that ask for a 100 but cannot read one.
        if rest.body != Framing::None
            && self.txn.request.has(b"expect")
            && std::mem::take(&mut rest.expects)
        {
            let head = Head::response(100, b"Continue", http::Version::Http11);
            self.txn.record.bytes_read += size(&head);
            self.tell(&head).await;
            self.txn.request.remove(b"expect");
        }
        if self.gather(time, least, rest).await? {
            return Ok(());
        }
        self.txn.record.request = -1;
        self.txn.count_front(|counters| &counters.request_errors);
        self.txn.letters(b"cR");
        Err(self.txn.error(408))
    }

    /// Reads the body, or `min_bytes` of it, into the input buffer. `false`: `timeout` or `timeout client` expired.
    ///
    /// # Errors
    /// The body's framing is invalid.
    pub(crate) async fn gather(
        &mut self,
        time: Millis,
        least: Option<u64>,
        rest: &mut Rest,
    ) -> Result<bool, End> {
        if rest.body == Framing::None {
            return Ok(true);
        }
        let deadline = clock::now().saturating_add(time);
        let silence = self.txn.client_timeout();
        let came = |input: &[u8]| framing::payload(input, rest.body).len() as u64;
        // Wait only for what fits in a buffer beside the head, not for the rest of a slow upload.
        let room = self.limits().head.saturating_sub(self.txn.request.size());
        let wanted = least.unwrap_or(u64::MAX).min(room as u64);
        let mut in_time = true;
        self.client.read_for_rules();
        while !framing::is_complete(self.client.input.bytes(), rest.body)
            && came(self.client.input.bytes()) < wanted
        {
            if framing::is_broken(self.client.input.bytes(), rest.body) {
                self.txn.count_front(|counters| &counters.request_errors);
                self.txn.letters(b"PR");
                return Err(self.txn.error(400));
            }
            framing::merge_chunks(&mut self.client.input, rest.body);
            // Only trailers can fill it now.
            if self.client.input.is_full() {
                break;
            }
            let more = self.client.input.fill(&mut self.client.stream);
            let until = deadline.min(clock::now().saturating_add(silence));
            match self.timer.within(until, more).await {
                Ok(Ok(1..)) => {}
                Ok(_) => {
                    rest.gone = true;
                    break;
                }
                Err(Elapsed) => {
                    in_time = false;
                    break;
                }
            }
        }
        self.txn.show_body(&mut self.client, rest.body);
        Ok(in_time)
    }
}
