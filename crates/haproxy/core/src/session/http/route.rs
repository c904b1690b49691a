//! The phases of a request between its head and its server: the frontend's rules, the choice of the backend, and the
//! backend's rules.

use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::action::{Action, BodyAmount, Rule};
use haproxy_cfg::model::proxy::Stats;
use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock;
use proxy_select::stick::Data;
use proxy_transport::framing;
use proxy_transport::sockopt::Disconnect;
use sample::inputs::{Bytes, Waiting};
use sample::termination::{Cause, CookieStates, Phase, ResponseCookie};

use super::misdirected;
use super::request::RequestState;
use crate::filters::spoe::{self, Agents};
use crate::filters::{cache, reports, unless_rule_failed};
use crate::session::Session;
use crate::session::rule_lists::{Outcome, RuleList, VisibleData};
use crate::state::control::ACME_PATH;
use crate::state::{CountedSession, ProxyState};
use crate::txn::conditions::{self, Received};
use crate::txn::termination::Abort;
use crate::txn::{Transaction, headers, local_response};
use crate::upstream::affinity::{Affinity, PersistRule};
use crate::upstream::cookie;

impl Session {
    /// Runs everything before server selection. Returns the backend, and the guard that counts the session in it.
    ///
    /// # Errors
    /// The request gets a response, or ends, without a server.
    pub(crate) async fn route_request(
        &mut self,
        state: &mut RequestState,
    ) -> Result<(Arc<ProxyState>, Option<CountedSession>), Abort> {
        if spoe::is_too_large(&self.txn) {
            return Err(self.refuse_before_rules(400));
        }
        if misdirected::is_misdirected(&self.txn) {
            return Err(self.refuse_before_rules(421));
        }
        if self.txn.generation.features.has_acme {
            self.acme_challenge().await?;
        }
        self.check_password().await?;

        let front = Arc::clone(&self.txn.front);
        let is_inspected = std::mem::take(&mut self.txn.inspected);
        if !is_inspected {
            self.run_phases(&front, &front.phases.frontend_content, state).await?;
        }
        self.txn.count_request();
        let outcome = self.run_phases(&front, &front.phases.frontend_http, state).await?;
        self.end_rules(outcome)?;

        let back = match self.txn.back.clone().filter(|_| is_inspected) {
            _ if self.txn.is_report => Arc::clone(&front),
            Some(chosen) => chosen,
            None if cache::is_cached(&self.txn) => Arc::clone(&front),
            None => self.choose_backend()?,
        };
        let counted = self.txn.back.as_ref().map(|back| CountedSession::start(&back.back));
        // As in HAProxy, before the backend's rules rewrite the path or remove a header.
        let persist = PersistRule::of(&self.txn, &back);
        if !Arc::ptr_eq(&front, &back) {
            let outcome = self.run_phases(&back, &back.phases.backend_http, state).await?;
            self.end_rules(outcome)?;
        }
        cache::admit_to_cache(&mut self.txn, &back.config);
        self.prepare_request(&front, &back, persist);
        Ok((back, counted))
    }

    fn refuse_before_rules(&mut self, status: u16) -> Abort {
        self.txn.count_request();
        self.txn.count_front(|counters| &counters.request_errors);
        self.txn.set_termination(Cause::ProxyAbort, Phase::Request);
        self.txn.error(status)
    }

    /// Aborts a request that passed a proxy's phases although it was cancelled or an expression failed.
    fn end_rules(&mut self, outcome: Outcome) -> Result<(), Abort> {
        if outcome == Outcome::Service {
            return Ok(());
        }
        self.check_rules_cancelled()?;
        cache::recheck_hit(&mut self.txn);
        unless_rule_failed(&mut self.txn)
    }

    /// A rule whose wait was cancelled has not decided whether the request may pass. A stream that its client has reset gets no
    /// response, and later rules still count it.
    fn check_rules_cancelled(&mut self) -> Result<(), Abort> {
        if self.txn.is_stream_reset() { Ok(()) } else { self.txn.check_cancelled(Phase::Request) }
    }

    /// Responds to a CA's request for an `http-01` token, before any rule sees it.
    async fn acme_challenge(&mut self) -> Result<(), Abort> {
        let Transaction { generation, request, response, trace, .. } = &mut self.txn;
        if request.path().starts_with(ACME_PATH)
            && let Some(control) = generation.process.control
            // A dry run queries no other node.
            && let Some(body) = control.acme_challenge(&generation.config, request, response, trace.is_none()).await
        {
            self.txn.mark_local_response();
            return Err(Abort::Respond(Some(body)));
        }
        Ok(())
    }

    /// `monitor-uri`: responds at once, and never logs.
    pub(in crate::session) fn monitor(&mut self, front: &ProxyState) -> Result<(), Abort> {
        let Some((uri, fails)) = &front.config.monitor else { return Ok(()) };
        // A path matches both origin-form and absolute-form targets; a full URI matches only the absolute form.
        let request = &self.txn.request;
        let requested =
            if uri.starts_with('/') { request.path_and_query() } else { request.target() };
        if requested != uri.as_bytes() {
            return Ok(());
        }
        let failed =
            fails.iter().any(|fail| conditions::holds(Some(fail), &self.txn, Received::default()));
        self.txn.overrides.log_level = Some(None);
        unless_rule_failed(&mut self.txn)?;
        self.txn.mark_local_response();
        Err(self.txn.error(if failed { 503 } else { 200 }))
    }

    /// `option http-buffer-request`: waits for the body, for agents and rules to see.
    pub(in crate::session) async fn buffer_request(
        &mut self,
        proxy: &ProxyState,
        state: &mut RequestState,
    ) -> Result<(), Abort> {
        self.txn.overrides.waiting = Some(Waiting::RequestBody);
        self.wait_for_body(
            clock::span(proxy.config.timeouts.request),
            BodyAmount::default(),
            state,
        )
        .await?;
        self.txn.overrides.waiting.take_if(|_| !state.client_aborted);
        // The request has arrived when its body has.
        self.txn.record.request = self.request_elapsed();
        Ok(())
    }

    /// `http-request`, or `stats http-request`
    pub(in crate::session) async fn run_request_rules(
        &mut self,
        proxy: &ProxyState,
        rules: &[Rule],
        state: &mut RequestState,
    ) -> Result<Outcome, Abort> {
        self.run_rules(proxy, rules, &mut RequestRules { proxy, state }).await
    }

    /// `option http-restrict-req-hdr-names`
    pub(in crate::session) fn restrict_header_names(
        &mut self,
        proxy: &ProxyState,
    ) -> Result<(), Abort> {
        let is_plain = |name: &[u8]| name.iter().all(|b| b.is_ascii_alphanumeric() || *b == b'-');
        let txn = &mut self.txn;
        if proxy.config.options.restrict_names == Some(false) {
            txn.request.retain(|name, _| is_plain(name));
        } else if !txn.request.headers().all(|(name, _)| is_plain(name)) {
            txn.count_denied_request(proxy);
            txn.count(Data::ErrorCount, 1);
            txn.set_termination(Cause::ProxyAbort, Phase::Request);
            return Err(txn.error(403));
        }
        Ok(())
    }

    /// `stats uri`: the page's own rules, then the page.
    pub(in crate::session) async fn serve_stats(
        &mut self,
        proxy: &ProxyState,
        page: &Stats,
        state: &mut RequestState,
    ) -> Result<(), Abort> {
        self.txn.record.server = Some("<STATS>".into());
        if self.run_request_rules(proxy, &page.rules, state).await? == Outcome::Service {
            return Ok(());
        }
        if reports::reads_body(page, &self.txn) {
            self.wait_for_body(
                clock::span(proxy.config.timeouts.request),
                BodyAmount::default(),
                state,
            )
            .await?;
        }
        self.txn.mark_local_response();
        let input = self.client.input.bytes();
        let body =
            framing::is_complete(input, state.body).then(|| framing::payload(input, state.body));
        reports::statistics(&mut self.txn, &mut self.timer, proxy, page, body.as_deref()).await
    }

    /// `redirect`
    pub(in crate::session) fn redirect(&mut self, proxy: &ProxyState) -> Result<(), Abort> {
        let txn = &mut self.txn;
        for (redirect, when) in &proxy.config.redirects {
            if conditions::applies(when, txn, Received::default())
                && let Some(body) = local_response::redirect(txn, redirect, Received::default())
            {
                // The error that follows is one of the request, not of a server's response.
                if txn.record.rule_error.get().is_some() {
                    txn.response.clear();
                    break;
                }
                txn.mark_local_response();
                return Err(Abort::Respond(Some(body)));
            }
        }
        Ok(())
    }

    /// Handles the persistence cookie, and adds the unique id and forwarding headers for the server.
    fn prepare_request(
        &mut self,
        front: &ProxyState,
        back: &ProxyState,
        persist: Option<PersistRule>,
    ) {
        self.txn.capture_cookie();
        let mut affinity = Affinity::by_rule(&self.txn, back, persist);
        if let Some(cookie) = &back.config.cookie {
            let cookie_state;
            (self.cookie_dates, cookie_state) =
                cookie::read(cookie, back, &mut affinity, &mut self.txn.request);
            if cookie::is_managed(cookie) {
                self.txn.record.cookie_states =
                    CookieStates { request: cookie_state, response: ResponseCookie::Absent };
            }
        }
        self.affinity = Some(affinity);
        if let Some((_, header)) = &front.config.unique_id {
            // It is made now at the latest, whether it is sent or not.
            let id = self.txn.plain_inputs().unique_id();
            if let Some(header) = header {
                self.txn.request.claim(header.as_bytes());
                self.txn.request.add(header.as_bytes(), &id.unwrap_or_default());
            }
        }
        headers::add_forwarding_headers(&front.config, &back.config, &mut self.txn);
    }

    /// `balance url_param`: reads the body of a POST whose URL lacks the parameter.
    pub(super) async fn buffer_body_for_url_param(
        &mut self,
        back: &ProxyState,
        state: &mut RequestState,
    ) -> Result<(), Abort> {
        let Some(name) = &back.config.balance.body_parameter else { return Ok(()) };
        let query = self.txn.request.query().unwrap_or_default();
        if self.txn.request.original_method() != b"POST"
            || self.affinity.is_some_and(|affinity| affinity.server.is_some())
            || http::url::parameter(query, name.as_bytes(), b'&').is_some()
        {
            return Ok(());
        }
        self.wait_for_body(clock::span(back.config.timeouts.request), BodyAmount::default(), state)
            .await?;
        let body = framing::payload(self.client.input.bytes(), state.body);
        self.txn.payload = body.into_owned();
        Ok(())
    }
}

/// One run of `http-request` rules.
struct RequestRules<'a> {
    proxy: &'a ProxyState,
    state: &'a mut RequestState,
}

impl RuleList for RequestRules<'_> {
    fn resume(&mut self, session: &mut Session, remaining: &[Rule]) -> Result<bool, Abort> {
        session.check_rules_cancelled()?;
        Ok(!remaining.is_empty())
    }

    fn visible<'a>(&'a self, client: &'a Buffer) -> VisibleData<'a> {
        let data = framing::payload(client.bytes(), self.state.body);
        VisibleData {
            data,
            is_complete: self.state.body == Framing::None,
            awaits_response_body: false,
        }
    }

    fn received(body: Bytes<'_>) -> Received<'_> {
        Received { body, ..Received::default() }
    }

    /// Only `wait-for-body` waits here: a rule that needs more does not match.
    async fn wait(
        &mut self,
        _: &mut Session,
        _: &[Rule],
        index: usize,
        _: bool,
    ) -> Result<usize, Abort> {
        Ok(index + 1)
    }

    fn respond(&self, session: &mut Session, action: &Action, is_denied: bool) {
        let txn = &mut session.txn;
        // The action decides, whatever status its page has.
        if is_denied || matches!(action, Action::Authenticate(_)) {
            txn.count(Data::ErrorCount, 1);
        }
        if is_denied {
            txn.count_denied_request(self.proxy);
            txn.set_termination(Cause::ProxyAbort, Phase::Request);
        } else {
            txn.mark_local_response();
        }
    }

    fn reject(&self, session: &mut Session, disconnect: Disconnect) {
        session.txn.count_denied_request(self.proxy);
        session.txn.set_termination(Cause::ProxyAbort, Phase::Request);
        session.txn.record.request = -1;
        session.reject(disconnect);
    }

    fn agents<'a>(&'a mut self, session: &'a mut Session) -> Agents<'a> {
        session.request_agents(self.state.body)
    }

    async fn wait_for_body(
        &mut self,
        session: &mut Session,
        time: Option<Duration>,
        amount: BodyAmount,
    ) -> Result<(), Abort> {
        session.wait_for_body(clock::span(time), amount, self.state).await?;
        session.txn.record.request = session.request_elapsed();
        Ok(())
    }
}
