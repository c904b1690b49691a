//! The life of a session in `mode tcp`: inspection → backend → server → bytes both ways → log.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::spoe::Event;
use http::h1::{self, Framing, Limits};
use http::h2::PREFACE;
use http::{Head, Version};
use proxy_io::clock::{self, Millis, NEVER};
use sample::Needs;

use super::connection::{End, Session};
use super::http::response::Coming;
use super::udp::Route;
use crate::body::flow::{Exchange, Flow, Halt, SilenceLimits};
use crate::body::meter::Meter;
use crate::filters::script::filter::Sieve;
use crate::filters::script::task::Claim;
use crate::filters::spoe::Arrived;
use crate::state::{Counted, ProxyState};
use crate::txn::{Opening, Transaction};

/// How long the first bytes may take that a client sends as soon as it is connected.
const OPENING: Millis = 10;

impl Transaction {
    /// How large a head may be.
    pub(crate) fn limits(&self) -> Limits {
        let tune = &self.world.config.global.tune;
        Limits { head: tune.buffer.saturating_sub(tune.rewrite), fields: tune.header_fields }
    }

    /// Takes the request that these bytes begin with, if any. `true`: more bytes may make one of them.
    pub(crate) fn read_opening(&mut self, bytes: &[u8]) -> bool {
        if bytes.starts_with(&PREFACE[..18]) {
            self.request.begin_request(b"PRI", b"*", Version::Http2);
            return false;
        }
        let limits = self.limits();
        let is_partial = match h1::parse_request(bytes, &mut self.request, &limits, false) {
            Ok(Some(_)) => return false,
            Ok(None) => true,
            Err(_) => false,
        };
        self.request.clear();
        is_partial
    }
}

impl Session {
    /// Serves the connection. Returns it if it is HTTP.
    pub(crate) async fn tcp(mut self: Box<Self>) -> Option<Box<Self>> {
        self.txn.take_number();
        self.log_arrival();
        let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
        let mut refused = false;
        match self.stream(&mut up, &mut down).await {
            Ok(true) => return Some(self),
            Ok(false) => {}
            // As HAProxy: the client sees the end of the stream, not a reset.
            Err(End::Answer(_) | End::Close) => refused = true,
        }
        if self.txn.front.config.options.dont_log_null && up.data == 0 && self.is_silent().await {
            self.txn.overrides.log_level = Some(None);
        }
        // Once the upload has begun, `up` has counted what is still in the buffer.
        if refused && up.data == 0 {
            self.count_unsent(Framing::UntilClose);
        }
        self.txn.counted = (up.told(), down.told());
        let is_unwanted = refused && self.is_unwanted();
        self.conclude(up.data, down.data);
        if is_unwanted {
            self.turn_away().await;
        } else if refused || up.is_cut() {
            self.part(true).await;
            if down.is_whole() {
                self.see_off().await;
            }
        }
        None
    }

    /// A rule has rejected the connection, and no script has told the client why.
    fn is_unwanted(&self) -> bool {
        self.txn.record.termination.starts_with(b"PR")
            && self.txn.front.config.mode != Mode::Udp
            && !self.txn.script_answered
    }

    /// Closes without waiting for the client, which would keep its place of `maxconn` meanwhile.
    async fn turn_away(&mut self) {
        let Self { client, timer, txn, .. } = self;
        if txn.front.config.options.no_linger {
            return client.stream.reset_on_drop();
        }
        let _ = timer.within(clock::now(), client.stream.close()).await;
        // What stays unread makes the system send a reset.
        client.input.clear();
        let _ = timer.within(clock::now(), client.input.fill(&mut client.stream)).await;
    }

    /// The client has sent nothing, not even what nobody has read yet.
    async fn is_silent(&mut self) -> bool {
        let Self { client, timer, .. } = self;
        client.input.is_empty()
            && !matches!(
                timer.within(clock::now(), client.input.fill(&mut client.stream)).await,
                Ok(Ok(1..))
            )
    }

    /// The stream itself. `true`: it is HTTP.
    async fn stream(&mut self, up: &mut Flow, down: &mut Flow) -> Result<bool, End> {
        let claim = Claim::of(&self.txn);
        let Some(back) = self.decide_stream().await? else { return Ok(true) };
        let claim = claim.filter(|_| Claim::is_needed(&self.txn, &back));
        let _session = Counted::begin(&back.back);
        let (mut link, _slot) = {
            let mut attempts = self.attempts(&back);
            // A stream has no `%TR`: as in HAProxy, the time that its rules took is part of `%Tw`.
            let ready = self.txn.accepted + self.txn.record.handshake.max(0) as Millis;
            attempts.began = attempts.began.min(ready);
            let reached = self.reach(&back, &mut attempts, Framing::None).await?;
            self.remember(attempts.keys);
            reached
        };
        self.txn.turn_to_response();
        if self.txn.front.config.options.log_early {
            self.log_early();
        }
        self.txn.payload.clear();
        self.txn.request = Head::default();
        self.begin_filtered_response()?;
        for event in [Event::ServerSession, Event::TcpResponse] {
            let body = Arrived(Some(&link.side), Framing::None);
            self.announce(Some(&back), event, body).await?;
        }
        // The upload goes on while rules wait for the answer.
        up.head.extend_from_slice(&std::mem::take(&mut self.txn.ahead));
        up.brake = self.txn.brakes[0].take();
        if back.config.mode != Mode::Udp {
            up.sieve = Sieve::new(&self.txn, false, Framing::UntilClose);
        }
        let (rules, delay) = &back.config.answer_rules;
        let mut coming = Coming { server: &mut link.side, up, framing: Framing::UntilClose };
        self.answer_rules(&back, rules, *delay, &mut coming).await?;
        drop(claim);
        self.mark();
        self.remember_answer(&back, &coming);
        if let Some(sieve) = &up.sieve {
            sieve.refresh(&self.txn);
        }
        if back.config.mode != Mode::Udp {
            up.ends_by_reset = back.config.options.no_linger;
            down.sieve = Sieve::new(&self.txn, true, Framing::UntilClose);
        }
        let limits = self.silence_limits(&back, true);
        up.meter = Meter::new(&self.txn, false);
        if let Some(mut later) = self.txn.brakes[0].take() {
            up.brake.get_or_insert_default().append(&mut later);
        }
        down.meter = Meter::new(&self.txn, true);
        down.brake = self.txn.brakes[1].take();
        let mut exchange =
            Exchange { client: &mut self.client, server: &mut link.side, up, limits };
        let ended = {
            let mut finish = pin!(exchange.finish(down, &mut self.timer));
            let mut route = Route::new(&back);
            let (txn, affinity, to) = (&self.txn, &self.affinity, &link.spec.to);
            poll_fn(move |context| {
                route.look(txn, affinity.as_ref(), to);
                finish.as_mut().poll(context)
            })
            .await
        };
        match ended {
            // Datagrams have no other end.
            Err(Halt::ClientTimeout | Halt::ServerTimeout) if back.config.mode == Mode::Udp => {}
            Err(halt @ (Halt::ClientTimeout | Halt::ServerTimeout)) => {
                self.halted(halt, b'D');
                if halt == Halt::ServerTimeout {
                    self.flush_client().await;
                }
                self.client.stream.say_farewell();
            }
            Err(halt) => self.halted(halt, b'D'),
            Ok(()) => link.has_uploaded = true,
        }
        if self.txn.front.config.options.no_linger {
            self.client.stream.reset_on_drop();
        }
        if back.config.options.no_linger {
            link.side.stream.reset_on_drop();
        }
        Ok(false)
    }

    /// Everything that is decided before a server is asked. `None`: it is HTTP.
    ///
    /// # Errors
    /// The connection ends without a server.
    pub(crate) async fn decide_stream(&mut self) -> Result<Option<Arc<ProxyState>>, End> {
        let decided = self.find_backend().await;
        self.mark();
        self.txn.opening = Opening::Settled;
        if !matches!(decided, Ok(Some(_))) {
            // Who serves it as HTTP reads the request again.
            self.txn.request = Head::default();
        }
        decided
    }

    /// Looks for a request at the beginning of the stream, and leaves it there. `complete`: more bytes are not
    /// waited for.
    pub(crate) fn look_ahead(&mut self, complete: bool) {
        let input = &self.client.input;
        let may_follow = self.txn.read_opening(input.bytes()) && !complete && !input.is_full();
        self.txn.opening = if may_follow { Opening::Partial } else { Opening::Settled };
    }

    /// Shows scripts and agents the request, if its head has come. Nobody knows whether they ask for it, so it is not waited for,
    /// and a rule that does ask has it read again.
    pub(crate) fn show_opening(&mut self) {
        self.look_ahead(true);
        self.txn.opening = Opening::Unread;
    }

    /// The inspection is over: who looks for a request from now on finds it in what has come, or not at all.
    fn end_inspection(&mut self) {
        self.txn.opening = Opening::Settled;
        let asked = self.txn.world.config.needs.intersects(Needs::HEAD);
        if asked && !self.client.input.is_empty() && self.txn.request.method().is_empty() {
            self.look_ahead(true);
        }
    }

    /// Where what the client says chooses the backend or the server, and no rule has waited for it, that much is read
    /// which comes with the connection itself.
    async fn hear_opening(&mut self, needs: Needs) {
        let is_asked = needs.intersects(Needs::PAYLOAD | Needs::HEAD);
        if self.client.input.is_empty() && (is_asked || needs.contains(Needs::SCRIPT)) {
            // Nobody knows whether a script asks for it: it gets what is there.
            let time = if is_asked { OPENING } else { 0 };
            let Self { client, timer, .. } = self;
            let opening = client.input.fill(&mut client.stream);
            // Silence and proper ends are seen by who reads next.
            let read = timer.within(clock::now() + time, opening).await;
            client.failed |= matches!(read, Ok(Err(_)));
        }
    }

    async fn find_backend(&mut self) -> Result<Option<Arc<ProxyState>>, End> {
        let front = Arc::clone(&self.txn.front);
        self.begin_filters(&front)?;
        for event in [Event::ClientSession, Event::FrontendTcp] {
            self.announce(None, event, Arrived(None, Framing::None)).await?;
        }
        if self.inspect(&front, None).await? {
            self.txn.inspected = true;
            return Ok(None);
        }
        self.hear_opening(front.config.backend_needs()).await;
        self.end_inspection();
        let back = self.choose_backend()?;
        if back.config.mode != Mode::Http && !Arc::ptr_eq(&front, &back) {
            self.begin_filters(&back)?;
            self.catch_up(&back, Event::ClientSession, Arrived(None, Framing::None)).await?;
            self.announce(Some(&back), Event::BackendTcp, Arrived(None, Framing::None)).await?;
        }
        if back.config.mode == Mode::Http
            || !Arc::ptr_eq(&front, &back) && self.inspect(&back, None).await?
        {
            self.txn.inspected = true;
            return Ok(None);
        }
        self.hear_opening(back.config.server_needs()).await;
        self.end_inspection();
        self.txn.payload = self.client.input.bytes().to_vec();
        Ok(Some(back))
    }

    /// How long client and server may be silent; `tunnel`: nobody inspects what goes through.
    pub(crate) fn silence_limits(&self, back: &ProxyState, tunnel: bool) -> SilenceLimits {
        // Datagrams have no end that the server could be told.
        let may_listen = back.config.mode != Mode::Udp;
        // Sessions of datagrams end only by silence: an hour for tunnels in `defaults` would use up `maxconn`.
        let usual = back.config.timeouts.tunnel.filter(|_| back.config.mode != Mode::Udp);
        let (front, back) = (&self.txn.front.config.timeouts, &back.config.timeouts);
        let overrides = &self.txn.overrides.timeouts;
        let span = clock::span;
        let both = match (tunnel, overrides.1.unwrap_or_else(|| span(usual))) {
            (true, both) if both < NEVER => Some(both),
            _ => None,
        };
        let client = both.unwrap_or_else(|| self.txn.client_timeout());
        let server = match self.txn.service.is_some() || self.txn.reporting.is_some() {
            // A service of our own takes the time that it needs.
            true => NEVER,
            false => both.or(overrides.0).unwrap_or_else(|| span(back.server)),
        };
        let fin = |own: Option<std::time::Duration>, usual| {
            own.map_or(usual, |own| own.as_millis() as u64)
        };
        SilenceLimits {
            client,
            server,
            client_fin: fin(front.client_fin, client),
            server_fin: fin(back.server_fin, server),
            may_leave: self.aborts_on_close(),
            may_listen,
            request_first: back.request_first && !tunnel,
        }
    }
}
