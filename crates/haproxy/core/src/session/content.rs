//! `tcp-request content`: rules that inspect a request or the first bytes of a stream, and wait up to `inspect-delay`
//! for more.

use haproxy_cfg::model::action::{Action, BodyAmount, Rule};
use haproxy_cfg::model::proxy::Mode;
use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::framing;
use proxy_transport::sockopt::Disconnect;
use sample::Needs;
use sample::inputs::Bytes;
use sample::termination::{Cause, Phase};

use super::Session;
use super::http::request::RequestState;
use super::rule_lists::{Outcome, RuleList, ScriptLimits, VisibleData};
use crate::filters::script;
use crate::filters::script::action::ChannelChanges;
use crate::filters::spoe::Agents;
use crate::rules;
use crate::state::ProxyState;
use crate::txn::InspectState;
use crate::txn::conditions::Received;
use crate::txn::termination::Abort;

/// One run of `tcp-request content` rules.
struct ContentRules<'a> {
    proxy: &'a ProxyState,
    /// The HTTP request's state. For a TCP stream it has no body.
    state: &'a mut RequestState,
    /// The end of `inspect-delay`; without one, the start of the run.
    deadline: Millis,
    /// No more bytes are waited for.
    is_complete: bool,
    /// The termination cause if the client has disconnected or timed out. The remaining rules run first.
    client_failure: Option<Cause>,
}

impl Session {
    /// Runs the proxy's `tcp-request content`.
    ///
    /// # Errors
    /// A rule ended the session, the client reset it, or `timeout client` expired.
    pub(super) async fn run_content_rules(
        &mut self,
        proxy: &ProxyState,
        state: &mut RequestState,
    ) -> Result<Outcome, Abort> {
        let (rules, delay) = &proxy.config.content_rules;
        let deadline =
            clock::now().saturating_add(delay.map_or(0, |delay| delay.as_millis() as Millis));
        let is_http = self.txn.record.http;
        self.txn.inspect_state =
            if is_http { InspectState::HeadComplete } else { InspectState::Unparsed };
        if rules.iter().any(has_script) {
            self.txn.expose_body(&mut self.client, state.body);
        }
        let mut list =
            ContentRules { proxy, state, deadline, is_complete: is_http, client_failure: None };
        // Where bytes have arrived already, rules must neither see an empty stream nor run twice.
        let needs_data = |rule: &Rule| {
            delay.is_some()
                || has_script(rule)
                || rule.needs.intersects(Needs::PAYLOAD | Needs::HEAD)
        };
        if !is_http && self.client.input.is_empty() && rules.iter().any(needs_data) {
            // No peek before the read: the kernel reports a reset only once.
            let first = self.client.input.fill(&mut self.client.transport);
            if let Ok(read) = self.timer.within(clock::now(), first).await {
                list.is_complete = !matches!(read, Ok(1..)) || list.is_datagram();
                list.client_failure = read.is_err().then_some(Cause::ClientAbort);
            }
        }
        let outcome = self.run_rules(proxy, rules, &mut list).await;
        self.txn.inspect_state = InspectState::Settled;
        match (outcome?, list.client_failure) {
            (Outcome::Passed | Outcome::Service, Some(cause)) => {
                self.txn.set_termination(cause, Phase::Request);
                Err(Abort::Close)
            }
            (outcome, _) => Ok(outcome),
        }
    }

    /// Waits for the body, because a `tcp-request content` rule needs it.
    ///
    /// # Errors
    /// The body's framing is invalid.
    async fn buffer_body_for_inspection(
        &mut self,
        deadline: Millis,
        state: &mut RequestState,
    ) -> Result<(), Abort> {
        self.buffer_body(deadline.saturating_sub(clock::now()), BodyAmount::default(), state)
            .await?;
        self.txn.record.request = self.request_elapsed();
        // A full buffer ends the inspection, and a dry run does not wait.
        if (state.body == Framing::None
            || framing::is_complete(self.client.input.bytes(), state.body))
            && self.txn.trace.is_none()
            && self.txn.generation.config.global.version.has(haproxy_cfg::Change::WaitEndWaits)
        {
            self.txn.inspect_state = InspectState::RequestComplete;
        }
        Ok(())
    }

    /// Parses a request at the start of the stream without consuming it. `complete`: no more bytes are waited for.
    pub(crate) fn peek_request(&mut self, complete: bool) {
        let input = &self.client.input;
        let may_follow =
            self.txn.parse_leading_request(input.bytes()) && !complete && !input.is_full();
        self.txn.inspect_state =
            if may_follow { InspectState::PartialHead } else { InspectState::Settled };
    }

    /// Exposes the request to scripts and agents if its head has arrived. They may not need it, so this does not wait.
    /// A rule that does need it has it parsed again.
    pub(crate) fn expose_request_head(&mut self) {
        self.peek_request(true);
        self.txn.inspect_state = InspectState::Unparsed;
    }
}

impl ContentRules<'_> {
    /// A datagram is complete by itself: the next one is not a part of it.
    fn is_datagram(&self) -> bool {
        self.proxy.config.mode == Mode::Udp
    }

    /// Waits for more bytes of a stream, until `inspect-delay` or `timeout client` expires.
    async fn read_more(&mut self, session: &mut Session) -> Result<(), Abort> {
        let Session { txn, client, timer, .. } = session;
        let timeout = clock::now().saturating_add(txn.client_timeout());
        let more = client.input.fill(&mut client.transport);
        self.is_complete = match timer.within(self.deadline.min(timeout), more).await {
            Ok(Ok(0)) => true,
            Ok(Ok(_)) => self.is_datagram(),
            Ok(Err(_)) => {
                txn.set_termination(Cause::ClientAbort, Phase::Request);
                return Err(Abort::Close);
            }
            Err(Elapsed) => {
                let is_silent = timeout < self.deadline && txn.cancellation().is_none();
                self.client_failure = is_silent.then_some(Cause::ClientTimeout);
                true
            }
        };
        if txn.inspect_state == InspectState::PartialHead {
            txn.inspect_state = InspectState::Unparsed;
        }
        Ok(())
    }
}

impl RuleList for ContentRules<'_> {
    fn resume(&mut self, session: &mut Session, remaining: &[Rule]) -> Result<bool, Abort> {
        self.is_complete |= session.client.input.has_enough(session.head_limits().head);
        if session.txn.inspect_state == InspectState::Unparsed && remaining.iter().any(has_script) {
            session.expose_request_head();
        }
        Ok(!remaining.is_empty())
    }

    fn visible<'a>(&'a self, client: &'a Buffer) -> VisibleData<'a> {
        VisibleData {
            data: client.bytes().into(),
            is_complete: self.is_complete,
            awaits_response_body: false,
        }
    }

    fn received(bytes: Bytes<'_>) -> Received<'_> {
        Received { payload: Some(bytes), ..Received::default() }
    }

    async fn wait(
        &mut self,
        session: &mut Session,
        rules: &[Rule],
        index: usize,
        may_restart: bool,
    ) -> Result<usize, Abort> {
        let next = if may_restart && rules::restarts_after_wait(self.deadline, &session.txn) {
            0
        } else {
            index
        };
        match session.txn.inspect_state {
            // An action that waits needs more bytes of the stream, whatever is known of a request.
            _ if !may_restart => self.read_more(session).await?,
            InspectState::Unparsed if needs_head(&rules[index]) => {
                session.peek_request(self.is_complete);
                return Ok(index);
            }
            InspectState::HeadComplete => {
                session.txn.inspect_state = InspectState::Settled;
                session.buffer_body_for_inspection(self.deadline, self.state).await?;
                return Ok(index);
            }
            InspectState::RequestComplete => {
                session.txn.inspect_state = InspectState::Settled;
                session.delay(self.deadline, Phase::Request).await?;
                session.txn.record.request = session.request_elapsed();
            }
            // Input ended, so the rule does not match.
            _ if self.is_complete => return Ok(index + 1),
            _ => self.read_more(session).await?,
        }
        Ok(next)
    }

    fn respond(&self, session: &mut Session, _: &Action, is_denied: bool) {
        if is_denied {
            session.txn.count_front(|counters| &counters.denied_requests);
        }
        let cause = if is_denied { Cause::ProxyAbort } else { Cause::LocalResponse };
        session.txn.set_termination(cause, Phase::Request);
    }

    fn reject(&self, session: &mut Session, disconnect: Disconnect) {
        let txn = &mut session.txn;
        txn.count_front(|counters| &counters.denied_requests);
        txn.set_termination(Cause::ProxyAbort, Phase::Request);
        txn.record.request = -1;
        // A request that has reached a backend was a valid one.
        if txn.back.is_none() {
            txn.record.request_line = None;
        }
        session.reject(disconnect);
    }

    fn agents<'a>(&'a mut self, session: &'a mut Session) -> Agents<'a> {
        if session.txn.inspect_state == InspectState::Unparsed {
            session.expose_request_head();
        }
        session.request_agents(self.state.body)
    }

    fn script_limits(&self) -> ScriptLimits {
        let deadline = self.proxy.config.content_rules.1.map(|_| self.deadline);
        ScriptLimits { reads_client: !self.is_complete && !self.is_datagram(), deadline }
    }

    fn after_script(&mut self, session: &mut Session, effects: ChannelChanges) -> Vec<u8> {
        if effects.is_broken {
            (self.client_failure, self.is_complete) = (Some(Cause::ClientAbort), true);
        }
        if let Some(edited) = effects.edited {
            session.client.input.replace(&edited);
            if session.txn.inspect_state == InspectState::Unparsed {
                session.expose_request_head();
            }
        }
        let [for_server, for_client] = effects.sent;
        script::buffer_for_server(&mut session.txn, for_server);
        for_client
    }

    fn resolve_deadline(&self) -> Option<Millis> {
        // With no time left, HAProxy may still have a cached response. We have no cache, so we query.
        Some(if clock::now() < self.deadline { self.deadline } else { clock::NEVER })
    }
}

/// Whether a rule runs a script, as its action or as a fetch, or generates the unique id. Such a rule may read
/// anything.
fn has_script(rule: &Rule) -> bool {
    matches!(rule.action, Action::Script { .. }) || rule.needs.intersects(Needs::SCRIPT)
}

/// Whether a rule reads the request head.
fn needs_head(rule: &Rule) -> bool {
    rule.needs.intersects(Needs::HEAD)
}
