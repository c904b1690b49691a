//! A session in `mode tcp` or `mode udp`: inspect → choose a backend → connect → forward both ways → log.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::spoe::Event;
use http::Head;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use sample::termination::{Cause, Phase, Termination};
use sample::{Needs, Origin};

use super::Session;
use super::http::request::RequestState;
use super::response_rules::IncomingResponse;
use super::rule_lists::Outcome;
use super::udp::UdpWatch;
use crate::body::bandwidth::BandwidthLimiter;
use crate::body::flow::{Exchange, Flow};
use crate::filters::script::task::TaskGuard;
use crate::filters::script::{self, filter};
use crate::state::phases::ResponsePhase;
use crate::state::{CountedSession, ProxyState};
use crate::txn::InspectState;
use crate::txn::termination::{Abort, Halt};
use crate::upstream::select::Attempts;
use crate::upstream::stick;

/// How long to wait for bytes that a client sends right after connecting.
const FIRST_BYTES_TIMEOUT: Millis = 10;

impl Session {
    /// Serves the connection. Returns the session if it switches to HTTP.
    pub(crate) async fn serve_tcp(mut self: Box<Self>) -> Option<Box<Self>> {
        let _slot = self.take_udp_slot();
        self.txn.assign_number();
        self.txn.log_accept();
        let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
        let mut refused = false;
        match self.forward_tcp(&mut up, &mut down).await {
            Ok(true) => return Some(self),
            Ok(false) => {}
            // As in HAProxy, the client sees the end of the stream, not a reset.
            Err(Abort::Respond(_) | Abort::Close) => refused = true,
        }
        if self.txn.front.config.options.dont_log_null
            && up.data == 0
            && self.has_sent_nothing().await
        {
            self.txn.overrides.log_level = Some(None);
        }
        // Once the upload has begun, `up` has counted what is still in the buffer.
        if refused && up.data == 0 {
            self.txn.count_unsent(&self.client.input, Framing::UntilClose);
        }
        self.txn.counted_bytes = (up.reported_bytes(), down.reported_bytes());
        let is_rejected = refused && self.is_rejected();
        self.finish_and_log(up.data, down.data);
        if is_rejected {
            self.close_immediately().await;
        } else if refused || up.is_abandoned() {
            self.lingering_close(true).await;
            if down.is_complete() {
                self.linger_until_delivered().await;
            }
        }
        None
    }

    /// Whether a rule has rejected the connection, and no script has sent the client a response.
    fn is_rejected(&self) -> bool {
        self.txn.record.termination == Termination::new(Cause::ProxyAbort, Phase::Request)
            && self.txn.front.config.mode != Mode::Udp
            && !script::has_responded(&self.txn)
    }

    /// Closes without waiting for the client, which would hold its `maxconn` slot meanwhile.
    async fn close_immediately(&mut self) {
        let Self { client, timer, txn, .. } = self;
        if txn.front.config.options.no_linger {
            return client.transport.reset_on_drop();
        }
        let _ = timer.within(clock::now(), client.transport.close()).await;
        // Unread bytes would make the kernel send a reset.
        client.input.clear();
        let _ = timer.within(clock::now(), client.input.fill(&mut client.transport)).await;
    }

    /// Whether the client has sent nothing, including bytes that are still in the socket.
    async fn has_sent_nothing(&mut self) -> bool {
        let Self { client, timer, .. } = self;
        client.input.is_empty()
            && !matches!(
                timer.within(clock::now(), client.input.fill(&mut client.transport)).await,
                Ok(Ok(1..))
            )
    }

    /// Routes the stream, connects to a server and forwards both directions. `true`: it switches to HTTP instead.
    async fn forward_tcp(&mut self, up: &mut Flow, down: &mut Flow) -> Result<bool, Abort> {
        let task_guard = TaskGuard::of(&self.txn);
        let Some(back) = self.route_tcp().await? else { return Ok(true) };
        let task_guard = task_guard.filter(|_| TaskGuard::is_needed(&self.txn, &back));
        let _session = CountedSession::start(&back.back);
        let (mut connection, _slot) = {
            let mut attempts = Attempts::new(&self.txn, &back);
            // A stream has no `%TR`: as in HAProxy, the time that its rules took is part of `%Tw`.
            let ready = self.txn.accepted + self.txn.record.handshake.max(0) as Millis;
            attempts.started = attempts.started.min(ready);
            let acquired = self.acquire_connection(&back, &mut attempts, Framing::None).await?;
            stick::store_server(&self.txn, attempts.keys);
            acquired
        };
        self.txn.enter_response_phase();
        if self.txn.front.config.options.log_early {
            self.txn.log_early(Origin::Connect);
        }
        self.txn.payload.clear();
        self.txn.request = Head::default();
        filter::start_response(&mut self.txn)?;
        for event in [Event::ServerSession, Event::TcpResponse] {
            self.response_agents(&mut connection.side, Framing::None)
                .notify_event(Some(&back), event)
                .await?;
        }
        // The upload continues while rules wait for the response.
        up.head.extend_from_slice(&script::take_for_server(&mut self.txn));
        up.limiter = BandwidthLimiter::take(&mut self.txn, false);
        if back.config.mode != Mode::Udp {
            up.filter = filter::for_body(&self.txn, false, Framing::UntilClose);
        }
        let (rules, delay) = &back.config.tcp_response_rules;
        let mut incoming =
            IncomingResponse { server: &mut connection.side, up, framing: Framing::UntilClose };
        self.run_response_rules(&back, rules, *delay, &mut incoming).await?;
        drop(task_guard);
        self.apply_marks();
        if back.phases.response.contains(&ResponsePhase::StoreResponse) {
            self.store_response(&back, &incoming);
        }
        if let Some(filter) = &up.filter {
            filter.refresh(&self.txn);
        }
        if back.config.mode != Mode::Udp {
            up.ends_by_reset = back.config.options.no_linger;
            down.filter = filter::for_body(&self.txn, true, Framing::UntilClose);
        }
        let limits = self.inactivity_timeouts(&back, true);
        self.attach_meters(up, down);
        let mut exchange =
            Exchange { client: &mut self.client, server: &mut connection.side, up, limits };
        let ended = {
            let mut finish = pin!(exchange.finish(down, &mut self.timer));
            let mut watch = UdpWatch::new(&back);
            let (txn, affinity, to) = (&self.txn, &self.affinity, &connection.spec.to);
            poll_fn(move |context| {
                watch.check(txn, affinity.as_ref(), to);
                finish.as_mut().poll(context)
            })
            .await
        };
        match ended {
            // A timeout is the normal end of a UDP session.
            Err(Halt::ClientTimeout | Halt::ServerTimeout) if back.config.mode == Mode::Udp => {}
            Err(halt @ (Halt::ClientTimeout | Halt::ServerTimeout)) => {
                self.txn.record_halt(halt, Phase::Data);
                if halt == Halt::ServerTimeout {
                    self.flush_client().await;
                }
                self.client.transport.send_close_notify();
            }
            Err(halt) => self.txn.record_halt(halt, Phase::Data),
            Ok(()) => connection.has_uploaded = true,
        }
        if self.txn.front.config.options.no_linger {
            self.client.transport.reset_on_drop();
        }
        if back.config.options.no_linger {
            connection.side.transport.reset_on_drop();
        }
        Ok(false)
    }

    /// Runs everything before server selection, and returns the backend. `None`: the connection switches to HTTP.
    ///
    /// # Errors
    /// The connection ends without a server.
    pub(crate) async fn route_tcp(&mut self) -> Result<Option<Arc<ProxyState>>, Abort> {
        let routed = self.find_backend().await;
        self.apply_marks();
        self.txn.inspect_state = InspectState::Settled;
        if !matches!(routed, Ok(Some(_))) {
            // The HTTP path parses the request again.
            self.txn.request = Head::default();
        }
        routed
    }

    /// Ends the inspection. From now on, expressions find a request only in the bytes that have already arrived.
    fn end_inspection(&mut self) {
        self.txn.inspect_state = InspectState::Settled;
        let needs_head = self.txn.generation.config.needs.intersects(Needs::HEAD);
        if needs_head && !self.client.input.is_empty() && self.txn.request.method().is_empty() {
            self.peek_request(true);
        }
    }

    /// Briefly waits for the client's first bytes, if the choice of backend or server needs them and no rule has waited
    /// for them.
    async fn read_first_bytes(&mut self, needs: Needs) {
        let is_needed = needs.intersects(Needs::PAYLOAD | Needs::HEAD);
        if self.client.input.is_empty() && (is_needed || needs.contains(Needs::SCRIPT)) {
            // A script may not need the bytes, so it gets only those that have arrived.
            let time = if is_needed { FIRST_BYTES_TIMEOUT } else { 0 };
            let Self { client, timer, .. } = self;
            let first_read = client.input.fill(&mut client.transport);
            // The next read detects a timeout or an orderly close.
            let read = timer.within(clock::now() + time, first_read).await;
            client.failed |= matches!(read, Ok(Err(_)));
        }
    }

    async fn find_backend(&mut self) -> Result<Option<Arc<ProxyState>>, Abort> {
        let (front, no_request) = (Arc::clone(&self.txn.front), &mut RequestState::default());
        if self.run_phases(&front, &front.phases.frontend_content, no_request).await?
            == Outcome::SwitchToHttp
        {
            self.txn.inspected = true;
            return Ok(None);
        }
        self.read_first_bytes(front.config.backend_needs()).await;
        self.end_inspection();
        self.check_password().await?;
        let back = self.choose_backend()?;
        if back.config.mode == Mode::Http
            || !Arc::ptr_eq(&front, &back)
                && self.run_phases(&back, &back.phases.backend_tcp, no_request).await?
                    == Outcome::SwitchToHttp
        {
            self.txn.inspected = true;
            return Ok(None);
        }
        self.read_first_bytes(back.config.server_needs()).await;
        self.end_inspection();
        self.check_password().await?;
        self.txn.payload = self.client.input.bytes().to_vec();
        Ok(Some(back))
    }
}
