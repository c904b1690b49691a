//! A session in `mode tcp` or `mode udp`: inspect → choose a backend → connect → forward both ways → log.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::spoe::Event;
use http::Head;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use sample::Needs;

use super::Session;
use super::http::request::Rest;
use super::response_rules::Coming;
use super::rule_lists::Outcome;
use super::udp::Route;
use crate::body::bandwidth::Brake;
use crate::body::flow::{Exchange, Flow};
use crate::filters::script::task::Claim;
use crate::filters::script::{self, filter};
use crate::state::phases::ResponsePhase;
use crate::state::{Counted, ProxyState};
use crate::txn::Opening;
use crate::txn::termination::{End, Halt};
use crate::upstream::select::Attempts;
use crate::upstream::stick;

/// How long to wait for bytes that a client sends right after connecting.
const OPENING: Millis = 10;

impl Session {
    /// Serves the connection. Returns the session if it switches to HTTP.
    pub(crate) async fn tcp(mut self: Box<Self>) -> Option<Box<Self>> {
        self.txn.take_number();
        self.txn.log_arrival();
        let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
        let mut refused = false;
        match self.stream(&mut up, &mut down).await {
            Ok(true) => return Some(self),
            Ok(false) => {}
            // As in HAProxy, the client sees the end of the stream, not a reset.
            Err(End::Answer(_) | End::Close) => refused = true,
        }
        if self.txn.front.config.options.dont_log_null && up.data == 0 && self.is_silent().await {
            self.txn.overrides.log_level = Some(None);
        }
        // Once the upload has begun, `up` has counted what is still in the buffer.
        if refused && up.data == 0 {
            self.txn.count_unsent(&self.client.input, Framing::UntilClose);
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

    /// Whether a rule has rejected the connection, and no script has sent the client a response.
    fn is_unwanted(&self) -> bool {
        self.txn.record.termination.starts_with(b"PR")
            && self.txn.front.config.mode != Mode::Udp
            && !script::has_responded(&self.txn)
    }

    /// Closes without waiting for the client, which would hold its `maxconn` slot meanwhile.
    async fn turn_away(&mut self) {
        let Self { client, timer, txn, .. } = self;
        if txn.front.config.options.no_linger {
            return client.stream.reset_on_drop();
        }
        let _ = timer.within(clock::now(), client.stream.close()).await;
        // Unread bytes would make the kernel send a reset.
        client.input.clear();
        let _ = timer.within(clock::now(), client.input.fill(&mut client.stream)).await;
    }

    /// Whether the client has sent nothing, including bytes that are still in the socket.
    async fn is_silent(&mut self) -> bool {
        let Self { client, timer, .. } = self;
        client.input.is_empty()
            && !matches!(
                timer.within(clock::now(), client.input.fill(&mut client.stream)).await,
                Ok(Ok(1..))
            )
    }

    /// Routes the stream, connects to a server and forwards both directions. `true`: it switches to HTTP instead.
    async fn stream(&mut self, up: &mut Flow, down: &mut Flow) -> Result<bool, End> {
        let claim = Claim::of(&self.txn);
        let Some(back) = self.decide_stream().await? else { return Ok(true) };
        let claim = claim.filter(|_| Claim::is_needed(&self.txn, &back));
        let _session = Counted::begin(&back.back);
        let (mut link, _slot) = {
            let mut attempts = Attempts::new(&self.txn, &back);
            // A stream has no `%TR`: as in HAProxy, the time that its rules took is part of `%Tw`.
            let ready = self.txn.accepted + self.txn.record.handshake.max(0) as Millis;
            attempts.began = attempts.began.min(ready);
            let reached = self.acquire_connection(&back, &mut attempts, Framing::None).await?;
            stick::remember(&self.txn, attempts.keys);
            reached
        };
        self.txn.turn_to_response();
        if self.txn.front.config.options.log_early {
            self.txn.log_early();
        }
        self.txn.payload.clear();
        self.txn.request = Head::default();
        filter::begin_filtered_response(&mut self.txn)?;
        for event in [Event::ServerSession, Event::TcpResponse] {
            self.response_agents(&mut link.side, Framing::None)
                .announce(Some(&back), event)
                .await?;
        }
        // The upload continues while rules wait for the response.
        up.head.extend_from_slice(&script::take_for_server(&mut self.txn));
        up.brake = Brake::take(&mut self.txn, false);
        if back.config.mode != Mode::Udp {
            up.sieve = filter::for_body(&self.txn, false, Framing::UntilClose);
        }
        let (rules, delay) = &back.config.answer_rules;
        let mut coming = Coming { server: &mut link.side, up, framing: Framing::UntilClose };
        self.response_rules(&back, rules, *delay, &mut coming).await?;
        drop(claim);
        self.mark();
        if back.phases.response.contains(&ResponsePhase::StoreResponse) {
            self.store_response(&back, &coming);
        }
        if let Some(sieve) = &up.sieve {
            sieve.refresh(&self.txn);
        }
        if back.config.mode != Mode::Udp {
            up.ends_by_reset = back.config.options.no_linger;
            down.sieve = filter::for_body(&self.txn, true, Framing::UntilClose);
        }
        let limits = self.silence_limits(&back, true);
        self.attach_meters(up, down);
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
            // A timeout is the normal end of a UDP session.
            Err(Halt::ClientTimeout | Halt::ServerTimeout) if back.config.mode == Mode::Udp => {}
            Err(halt @ (Halt::ClientTimeout | Halt::ServerTimeout)) => {
                self.txn.halted(halt, b'D');
                if halt == Halt::ServerTimeout {
                    self.flush_client().await;
                }
                self.client.stream.say_farewell();
            }
            Err(halt) => self.txn.halted(halt, b'D'),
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

    /// Runs everything before server selection, and returns the backend. `None`: the connection switches to HTTP.
    ///
    /// # Errors
    /// The connection ends without a server.
    pub(crate) async fn decide_stream(&mut self) -> Result<Option<Arc<ProxyState>>, End> {
        let decided = self.find_backend().await;
        self.mark();
        self.txn.opening = Opening::Settled;
        if !matches!(decided, Ok(Some(_))) {
            // The HTTP path parses the request again.
            self.txn.request = Head::default();
        }
        decided
    }

    /// Ends the inspection. From now on, expressions find a request only in the bytes that have already arrived.
    fn end_inspection(&mut self) {
        self.txn.opening = Opening::Settled;
        let asked = self.txn.world.config.needs.intersects(Needs::HEAD);
        if asked && !self.client.input.is_empty() && self.txn.request.method().is_empty() {
            self.look_ahead(true);
        }
    }

    /// Briefly waits for the client's first bytes, if the choice of backend or server needs them and no rule has waited
    /// for them.
    async fn hear_opening(&mut self, needs: Needs) {
        let is_asked = needs.intersects(Needs::PAYLOAD | Needs::HEAD);
        if self.client.input.is_empty() && (is_asked || needs.contains(Needs::SCRIPT)) {
            // A script may not need the bytes, so it gets only those that have arrived.
            let time = if is_asked { OPENING } else { 0 };
            let Self { client, timer, .. } = self;
            let opening = client.input.fill(&mut client.stream);
            // The next read detects a timeout or an orderly close.
            let read = timer.within(clock::now() + time, opening).await;
            client.failed |= matches!(read, Ok(Err(_)));
        }
    }

    async fn find_backend(&mut self) -> Result<Option<Arc<ProxyState>>, End> {
        let (front, no_request) = (Arc::clone(&self.txn.front), &mut Rest::default());
        if self.run_phases(&front, &front.phases.frontend_content, no_request).await?
            == Outcome::Http
        {
            self.txn.inspected = true;
            return Ok(None);
        }
        self.hear_opening(front.config.backend_needs()).await;
        self.end_inspection();
        let back = self.choose_backend()?;
        if back.config.mode == Mode::Http
            || !Arc::ptr_eq(&front, &back)
                && self.run_phases(&back, &back.phases.backend_tcp, no_request).await?
                    == Outcome::Http
        {
            self.txn.inspected = true;
            return Ok(None);
        }
        self.hear_opening(back.config.server_needs()).await;
        self.end_inspection();
        self.txn.payload = self.client.input.bytes().to_vec();
        Ok(Some(back))
    }
}
