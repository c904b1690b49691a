//! `tcp-request content`: rules that inspect a request or the first bytes of a stream, and wait up to `inspect-delay`
//! for more.

use haproxy_cfg::model::action::{Action, Rule};
use haproxy_cfg::model::proxy::Mode;
use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::framing;
use proxy_transport::sockopt::Disconnect;
use sample::Needs;
use sample::inputs::Bytes;

use super::Session;
use super::http::request::Rest;
use super::rule_lists::{Outcome, RuleList, ScriptLimits, Visible};
use crate::filters::script;
use crate::filters::script::action::Said;
use crate::filters::spoe::Agents;
use crate::rules;
use crate::state::ProxyState;
use crate::txn::Opening;
use crate::txn::conditions::Received;
use crate::txn::termination::End;

/// One run of `tcp-request content` rules.
struct Content<'a> {
    proxy: &'a ProxyState,
    /// The HTTP request's state. For a TCP stream it has no body.
    rest: &'a mut Rest,
    /// The end of `inspect-delay`; without one, the start of the run.
    deadline: Millis,
    /// No more bytes are waited for.
    is_complete: bool,
    /// The termination state if the client has disconnected or timed out. The remaining rules run first.
    lost: Option<&'static [u8; 2]>,
}

impl Session {
    /// Runs the proxy's `tcp-request content`.
    ///
    /// # Errors
    /// A rule ended the session, the client reset it, or `timeout client` expired.
    pub(super) async fn inspect(
        &mut self,
        proxy: &ProxyState,
        rest: &mut Rest,
    ) -> Result<Outcome, End> {
        let (rules, delay) = &proxy.config.content_rules;
        let deadline =
            clock::now().saturating_add(delay.map_or(0, |delay| delay.as_millis() as Millis));
        let is_http = self.txn.record.http;
        self.txn.opening = if is_http { Opening::Headed } else { Opening::Unread };
        if rules.iter().any(has_script) {
            self.txn.show_body(&mut self.client, rest.body);
        }
        let mut list = Content { proxy, rest, deadline, is_complete: is_http, lost: None };
        // Where bytes have arrived already, rules must neither see an empty stream nor run twice.
        let reads = |rule: &Rule| {
            delay.is_some()
                || has_script(rule)
                || rule.needs.intersects(Needs::PAYLOAD | Needs::HEAD)
        };
        if !is_http && self.client.input.is_empty() && rules.iter().any(reads) {
            // No peek before the read: the kernel reports a reset only once.
            let first = self.client.input.fill(&mut self.client.stream);
            if let Ok(read) = self.timer.within(clock::now(), first).await {
                list.is_complete = !matches!(read, Ok(1..)) || list.is_datagram();
                list.lost = read.is_err().then_some(b"CR");
            }
        }
        let outcome = self.run_rules(proxy, rules, &mut list).await;
        self.txn.opening = Opening::Settled;
        match (outcome?, list.lost) {
            (Outcome::Passed | Outcome::Service, Some(letters)) => {
                self.txn.letters(letters);
                Err(End::Close)
            }
            (outcome, _) => Ok(outcome),
        }
    }

    /// Waits for the body, because a `tcp-request content` rule needs it.
    ///
    /// # Errors
    /// The body's framing is invalid.
    async fn gather_for_inspection(
        &mut self,
        deadline: Millis,
        rest: &mut Rest,
    ) -> Result<(), End> {
        self.gather(deadline.saturating_sub(clock::now()), None, rest).await?;
        self.txn.record.request = self.since_request();
        // A full buffer ends the inspection, and a dry run does not wait.
        if (rest.body == Framing::None
            || framing::is_complete(self.client.input.bytes(), rest.body))
            && self.txn.trace.is_none()
            && self.txn.world.config.global.written_for.is_at_least(2, 8)
        {
            self.txn.opening = Opening::Whole;
        }
        Ok(())
    }

    /// Parses a request at the start of the stream without consuming it. `complete`: no more bytes are waited for.
    pub(crate) fn look_ahead(&mut self, complete: bool) {
        let input = &self.client.input;
        let may_follow = self.txn.read_opening(input.bytes()) && !complete && !input.is_full();
        self.txn.opening = if may_follow { Opening::Partial } else { Opening::Settled };
    }

    /// Exposes the request to scripts and agents if its head has arrived. They may not need it, so this does not wait.
    /// A rule that does need it has it parsed again.
    pub(crate) fn show_opening(&mut self) {
        self.look_ahead(true);
        self.txn.opening = Opening::Unread;
    }
}

impl Content<'_> {
    /// A datagram is complete by itself: the next one is not a part of it.
    fn is_datagram(&self) -> bool {
        self.proxy.config.mode == Mode::Udp
    }

    /// Waits for more bytes of a stream, until `inspect-delay` or `timeout client` expires.
    async fn read_more(&mut self, session: &mut Session) -> Result<(), End> {
        let Session { txn, client, timer, .. } = session;
        let timeout = clock::now().saturating_add(txn.client_timeout());
        let more = client.input.fill(&mut client.stream);
        self.is_complete = match timer.within(self.deadline.min(timeout), more).await {
            Ok(Ok(0)) => true,
            Ok(Ok(_)) => self.is_datagram(),
            Ok(Err(_)) => {
                txn.letters(b"CR");
                return Err(End::Close);
            }
            Err(Elapsed) => {
                let is_silent = timeout < self.deadline && txn.cut().is_none();
                self.lost = is_silent.then_some(b"cR");
                true
            }
        };
        if txn.opening == Opening::Partial {
            txn.opening = Opening::Unread;
        }
        Ok(())
    }
}

impl RuleList for Content<'_> {
    fn resume(&mut self, session: &mut Session, remaining: &[Rule]) -> Result<bool, End> {
        self.is_complete |= session.client.input.has_enough(session.limits().head);
        if session.txn.opening == Opening::Unread && remaining.iter().any(has_script) {
            session.show_opening();
        }
        Ok(!remaining.is_empty())
    }

    fn visible<'a>(&'a self, client: &'a Buffer) -> Visible<'a> {
        Visible {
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
        at: usize,
        may_restart: bool,
    ) -> Result<usize, End> {
        let next =
            if may_restart && rules::starts_over(self.deadline, &session.txn) { 0 } else { at };
        match session.txn.opening {
            // An action that waits needs more bytes of the stream, whatever is known of a request.
            _ if !may_restart => self.read_more(session).await?,
            Opening::Unread if looks_at_head(&rules[at]) => {
                session.look_ahead(self.is_complete);
                return Ok(at);
            }
            Opening::Headed => {
                session.txn.opening = Opening::Settled;
                session.gather_for_inspection(self.deadline, self.rest).await?;
                return Ok(at);
            }
            Opening::Whole => {
                session.txn.opening = Opening::Settled;
                session.delay(self.deadline, b'R').await?;
                session.txn.record.request = session.since_request();
            }
            // Input ended, so the rule does not match.
            _ if self.is_complete => return Ok(at + 1),
            _ => self.read_more(session).await?,
        }
        Ok(next)
    }

    fn respond(&self, session: &mut Session, _: &Action, is_denied: bool) {
        if is_denied {
            session.txn.count_front(|counters| &counters.denied_requests);
        }
        session.txn.letters(if is_denied { b"PR" } else { b"LR" });
    }

    fn reject(&self, session: &mut Session, disconnect: Disconnect) {
        let txn = &mut session.txn;
        txn.count_front(|counters| &counters.denied_requests);
        txn.letters(b"PR");
        txn.record.request = -1;
        // A request that has reached a backend was a valid one.
        if txn.back.is_none() {
            txn.record.request_line = None;
        }
        session.reject(disconnect);
    }

    fn agents<'a>(&'a mut self, session: &'a mut Session) -> Agents<'a> {
        if session.txn.opening == Opening::Unread {
            session.show_opening();
        }
        session.request_agents(self.rest.body)
    }

    fn script_limits(&self) -> ScriptLimits {
        let deadline = self.proxy.config.content_rules.1.map(|_| self.deadline);
        ScriptLimits { reads_client: !self.is_complete && !self.is_datagram(), deadline }
    }

    fn after_script(&mut self, session: &mut Session, said: Said) -> Vec<u8> {
        if said.is_broken {
            (self.lost, self.is_complete) = (Some(b"CR"), true);
        }
        if let Some(edited) = said.edited {
            session.client.input.replace(&edited);
            if session.txn.opening == Opening::Unread {
                session.show_opening();
            }
        }
        let [for_server, for_client] = said.sent;
        script::keep_for_server(&mut session.txn, for_server);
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
fn looks_at_head(rule: &Rule) -> bool {
    rule.needs.intersects(Needs::HEAD)
}
