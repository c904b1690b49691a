//! `tcp-response content` and `http-response`: rules that inspect what a server sends, and may wait for more.

use std::borrow::Cow;
use std::time::Duration;

use haproxy_cfg::model::action::{Action, BodyAmount, Rule};
use haproxy_cfg::model::proxy::Mode;
use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::framing;
use proxy_transport::side::Side;
use proxy_transport::sockopt::Disconnect;
use sample::inputs::Bytes;
use sample::termination::{Cause, Phase};

use super::Session;
use super::rule_lists::{RuleList, ScriptLimits, VisibleData};
use crate::body::flow::{self, Flow};
use crate::filters::script::action::ChannelChanges;
use crate::filters::spoe::Agents;
use crate::rules;
use crate::state::ProxyState;
use crate::txn::Transaction;
use crate::txn::conditions::Received;
use crate::txn::termination::{Abort, Halt};
use crate::upstream::stick;

/// A response, or a server's TCP stream, that rules inspect before it is forwarded.
#[derive(Debug)]
pub(super) struct IncomingResponse<'a> {
    /// The server's connection.
    pub(super) server: &'a mut Side,
    /// The rest of the request, which is forwarded while rules wait.
    pub(super) up: &'a mut Flow,
    pub(super) framing: Framing,
}

/// One run of response rules.
struct ResponseRules<'a, 'b> {
    incoming: &'a mut IncomingResponse<'b>,
    /// Whether the list has an `inspect-delay`.
    has_delay: bool,
    /// Until when rules wait for more bytes.
    deadline: Millis,
    /// The wait is over: the server has closed, or the deadline has passed.
    is_over: bool,
    is_datagram: bool,
    is_http: bool,
    /// How many bytes of the body rules see at most.
    max_body: usize,
}

impl Session {
    /// Runs rules of `proxy` on what its server sends. `delay` is the list's `inspect-delay`.
    ///
    /// # Errors
    /// The client does not get the response.
    pub(super) async fn run_response_rules(
        &mut self,
        proxy: &ProxyState,
        rules: &[Rule],
        delay: Option<Duration>,
        incoming: &mut IncomingResponse<'_>,
    ) -> Result<(), Abort> {
        if rules.is_empty() {
            return Ok(());
        }
        let mut list = ResponseRules {
            incoming,
            has_delay: delay.is_some(),
            deadline: clock::now() + delay.map_or(0, |delay| delay.as_millis() as Millis),
            is_over: false,
            is_datagram: proxy.config.mode == Mode::Udp,
            is_http: self.txn.record.http,
            max_body: self.head_limits().head.saturating_sub(self.txn.response.size()),
        };
        self.run_rules(proxy, rules, &mut list).await.map(drop)
    }

    /// `stick store-response`, with as much of the response as has arrived.
    pub(super) fn store_response(&self, back: &ProxyState, incoming: &IncomingResponse<'_>) {
        let data = incoming.data();
        let received = ResponseRules::received(Bytes { data: &data, complete: true });
        stick::store_server(&self.txn, stick::stick_keys(&self.txn, back, received));
    }

    /// The SPOE agents, with access to what the server sends.
    pub(super) fn response_agents<'a>(
        &'a mut self,
        server: &'a mut Side,
        framing: Framing,
    ) -> Agents<'a> {
        Agents {
            txn: &mut self.txn,
            timer: &mut self.timer,
            source: server,
            framing,
            is_response: true,
        }
    }
}

impl IncomingResponse<'_> {
    /// The part of the body that has arrived.
    pub(super) fn data(&self) -> Cow<'_, [u8]> {
        framing::payload(self.server.input.bytes(), self.framing)
    }
}

impl ResponseRules<'_, '_> {
    /// Whether no more is waited for when the body has `length` bytes of data.
    fn is_complete(&self, length: usize) -> bool {
        let input = &self.incoming.server.input;
        self.is_over
            || length >= self.max_body
            || framing::is_complete(input.bytes(), self.incoming.framing)
    }

    /// A rule whose wait was cancelled has not decided whether the response may pass. A stream that its client has reset gets
    /// no response, and later rules still count it.
    fn check_cancelled(txn: &mut Transaction) -> Result<(), Abort> {
        if txn.cancellation().is_none() || txn.is_stream_reset() {
            return Ok(());
        }
        txn.record.response = -1;
        txn.set_termination(Cause::Killed, Phase::Headers);
        Err(txn.error(502))
    }

    /// Waits for more bytes, and forwards the request meanwhile. `is_required`: a timeout ends the session with 504.
    async fn read_more(&mut self, session: &mut Session, is_required: bool) -> Result<(), Abort> {
        let IncomingResponse { server, up, framing } = &mut *self.incoming;
        if framing::is_broken(server.input.bytes(), *framing) {
            session.txn.record_halt(Halt::BadServer, Phase::Headers);
            return Err(session.txn.error(502));
        }
        framing::merge_chunks(&mut server.input, *framing);
        // Only trailers can fill the buffer now.
        if server.input.is_full() {
            self.is_over = true;
            return Ok(());
        }
        // However long a rule waits for a body, `timeout server` applies.
        let back = session.txn.back.as_ref().filter(|_| is_required);
        let timeout =
            back.map_or(Millis::MAX, |back| session.inactivity_timeouts(back, false).server);
        let deadline = self.deadline.min(clock::now().saturating_add(timeout));
        let Session { txn, client, timer, .. } = session;
        match flow::read_more_response(
            (client, txn.aborts_on_close()),
            server,
            up,
            (timer, deadline),
        )
        .await
        {
            Ok(Ok(length)) => self.is_over = length == 0,
            Ok(Err(halt)) => {
                txn.record_halt(
                    halt,
                    if self.is_http && halt == Halt::ClientAbort {
                        Phase::Headers
                    } else {
                        Phase::Data
                    },
                );
                let filter = up.filter.as_ref().filter(|_| self.is_http);
                return Err(filter.and_then(|it| it.response(txn)).unwrap_or(Abort::Close));
            }
            Err(Elapsed) if is_required => {
                txn.record.response = -1;
                txn.set_termination(Cause::ServerTimeout, Phase::Request);
                return Err(txn.error(504));
            }
            Err(Elapsed) => {
                txn.check_stream_reset(Phase::Headers)?;
                self.is_over = true;
            }
        }
        Ok(())
    }
}

impl RuleList for ResponseRules<'_, '_> {
    fn resume(&mut self, session: &mut Session, remaining: &[Rule]) -> Result<bool, Abort> {
        if !remaining.is_empty() {
            Self::check_cancelled(&mut session.txn)?;
        }
        // A datagram is complete by itself: the next one is not a part of it.
        self.is_over |= self.is_datagram && !self.incoming.server.input.is_empty();
        Ok(!remaining.is_empty())
    }

    fn visible<'a>(&'a self, _: &'a Buffer) -> VisibleData<'a> {
        let data = self.incoming.data();
        let is_complete = self.is_complete(data.len());
        VisibleData {
            data,
            is_complete,
            awaits_response_body: self.has_delay && self.is_http && !is_complete,
        }
    }

    fn received(bytes: Bytes<'_>) -> Received<'_> {
        Received { payload: Some(bytes), body: bytes }
    }

    async fn wait(
        &mut self,
        session: &mut Session,
        _: &[Rule],
        index: usize,
        may_restart: bool,
    ) -> Result<usize, Abort> {
        if may_restart && self.is_complete(self.incoming.data().len()) {
            // Input ended, so the rule does not match.
            return Ok(index + 1);
        }
        let restarts = may_restart
            && self.has_delay
            && rules::restarts_after_wait(self.deadline, &session.txn);
        self.read_more(session, false).await?;
        Ok(if restarts { 0 } else { index })
    }

    fn respond(&self, session: &mut Session, _: &Action, is_denied: bool) {
        if is_denied {
            session.txn.count_denied_response();
        }
        let cause = if is_denied { Cause::ProxyAbort } else { Cause::LocalResponse };
        session.txn.set_termination(cause, Phase::Headers);
    }

    fn reject(&self, session: &mut Session, disconnect: Disconnect) {
        session.txn.count_denied_response();
        session.txn.set_termination(Cause::ProxyAbort, Phase::Data);
        session.txn.record.response = -1;
        if disconnect != Disconnect::Reset {
            session.reject(disconnect);
        }
    }

    fn agents<'a>(&'a mut self, session: &'a mut Session) -> Agents<'a> {
        session.response_agents(self.incoming.server, self.incoming.framing)
    }

    fn script_limits(&self) -> ScriptLimits {
        ScriptLimits { reads_client: false, deadline: self.has_delay.then_some(self.deadline) }
    }

    fn after_script(&mut self, _: &mut Session, effects: ChannelChanges) -> Vec<u8> {
        if let Some(edited) = effects.edited {
            self.incoming.server.input.replace(&edited);
        }
        let [for_server, for_client] = effects.sent;
        self.incoming.up.head.extend_from_slice(&for_server);
        for_client
    }

    async fn wait_for_body(
        &mut self,
        session: &mut Session,
        time: Option<Duration>,
        BodyAmount { at_least, capacity }: BodyAmount,
    ) -> Result<(), Abort> {
        let large = capacity.unwrap_or(0) as usize;
        self.max_body = self.max_body.max(large.saturating_sub(session.txn.response.size()));
        // This rule has its own timeout, even if an earlier wait has expired.
        (self.deadline, self.is_over) = (clock::now().saturating_add(clock::span(time)), false);
        loop {
            Self::check_cancelled(&mut session.txn)?;
            let length = self.incoming.data().len();
            if self.is_complete(length) || at_least.is_some_and(|least| length as u64 >= least) {
                return Ok(());
            }
            self.incoming.server.input.grow(large);
            self.read_more(session, true).await?;
        }
    }

    async fn pause(&mut self, session: &mut Session, until: Millis) -> Result<(), Abort> {
        if self.incoming.up.is_done() {
            return session.delay(until, Phase::Headers).await;
        }
        session.timer.until(until).await;
        Ok(())
    }

    fn close_server(&mut self) {
        // What the server has sent can still be read.
        if let Some(socket) = self.incoming.server.transport.options() {
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
        self.incoming.up.abandon();
    }
}
