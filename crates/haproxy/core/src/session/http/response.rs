//! The phases of a response between its head and its forwarding: rules, cookies and `http-after-response`.

use std::borrow::Cow;
use std::sync::Arc;

use http::h1::Framing;
use sample::Needs;
use sample::inputs::Bytes;
use sample::termination::{Cause, Phase};

use crate::filters::{auth, reports};
use crate::logger::level;
use crate::rules;
use crate::session::Session;
use crate::session::response_rules::IncomingResponse;
use crate::state::ProxyState;
use crate::state::phases::ResponsePhase;
use crate::txn::conditions::Received;
use crate::txn::termination::Abort;
use crate::txn::verdict::Verdict;
use crate::txn::{Transaction, checkcache, headers};
use crate::upstream::cookie;

impl Session {
    /// Runs the backend's and the frontend's phases on a response. `has_slot`: a server sent it.
    ///
    /// # Errors
    /// The client gets another response, or none.
    pub(super) async fn process_response(
        &mut self,
        back: &Arc<ProxyState>,
        has_slot: bool,
        incoming: &mut IncomingResponse<'_>,
    ) -> Result<(), Abort> {
        let front = Arc::clone(&self.txn.front);
        let is_listen = Arc::ptr_eq(&front, back);
        let txn = &mut self.txn;
        txn.enter_response_phase();
        // Headers are captured as the server sent them.
        headers::capture(
            &front.config.captured_response,
            &txn.response,
            &mut txn.captured_response,
        );
        let reads_body = txn.generation.config.needs.contains(Needs::BODY);
        if reads_body && incoming.framing != Framing::None {
            incoming.server.read_arrived_body();
        }

        for phase in &back.phases.response {
            match *phase {
                ResponsePhase::Spoe(event) => {
                    self.response_agents(incoming.server, incoming.framing)
                        .notify_event(Some(back), event)
                        .await?;
                }
                ResponsePhase::TcpResponseContent => {
                    let (rules, delay) = &back.config.tcp_response_rules;
                    self.run_response_rules(back, rules, *delay, incoming).await?;
                }
                ResponsePhase::StoreResponse => self.store_response(back, incoming),
                ResponsePhase::HttpResponse => self.run_http_response_rules(back, incoming).await?,
            }
        }
        if !is_listen && front.phases.response.contains(&ResponsePhase::HttpResponse) {
            self.run_http_response_rules(&front, incoming).await?;
        }
        self.apply_marks();
        self.handle_cookies(back, has_slot)?;

        let proxies = [back, &front];
        let proxies = if is_listen { &proxies[..1] } else { &proxies };
        let is_read =
            reads_body && proxies.iter().any(|proxy| !proxy.config.after_rules.is_empty());
        let data = if is_read { incoming.data() } else { Cow::default() };
        self.run_after_response_rules(proxies, &data)
            .inspect_err(|_| self.txn.set_termination(Cause::ProxyAbort, Phase::Headers))
    }

    async fn run_http_response_rules(
        &mut self,
        proxy: &ProxyState,
        incoming: &mut IncomingResponse<'_>,
    ) -> Result<(), Abort> {
        if !reports::uses_response_rules(&self.txn) {
            return Ok(());
        }
        self.run_response_rules(proxy, &proxy.config.response_rules, None, incoming).await
    }

    /// `capture cookie`, the persistence `cookie`, and `option checkcache`.
    ///
    /// # Errors
    /// `option checkcache` blocks the response.
    fn handle_cookies(&mut self, back: &ProxyState, has_slot: bool) -> Result<(), Abort> {
        let Transaction { front, server, request, response, record, .. } = &mut self.txn;
        // Our own cookie is no reason to block a response.
        let is_suspect =
            back.config.options.check_cache && checkcache::leaks_cookie(request, response);
        // The log has the cookie as the server set it.
        if let Some((name, is_prefix, length)) = &front.config.captured_cookie {
            record.response_cookie =
                headers::capture_cookie(response, b"set-cookie", name, *is_prefix, *length);
        }
        if let (Some(cookie), Some(server)) = (&back.config.cookie, &*server)
            && has_slot
            && cookie::is_managed(cookie)
        {
            let client = (self.cookie_dates, self.affinity.unwrap_or_default());
            record.cookie_states.response =
                cookie::write(cookie, client, server.cookie(cookie).as_deref(), request, response);
        }
        // `cookie … nocache` may have made the response private.
        if !is_suspect || !checkcache::leaks_cookie(request, response) {
            return Ok(());
        }
        let (name, server) = (&back.config.name, server.as_ref().map_or("", |it| &it.config.name));
        let text =
            format!("Blocking cacheable cookie in response from instance {name}, server {server}.");
        log::error!("{text}");
        self.txn.generation.logger().event(&back.config.logs, level::ALERT, &text);
        self.txn.count_denied_response();
        self.txn.set_termination(Cause::ProxyAbort, Phase::Headers);
        Err(self.txn.error(502))
    }

    /// Runs `http-after-response`, which also sees local responses. `data` is the part of the body that has arrived.
    ///
    /// # Errors
    /// Another response replaces this one, for example because a header does not fit.
    pub(super) fn run_after_response_rules(
        &mut self,
        proxies: &[&Arc<ProxyState>],
        data: &[u8],
    ) -> Result<(), Abort> {
        let received = Received { body: Bytes { data, complete: true }, ..Received::default() };
        // Not earlier: a cache has its copy by now, and must not store one client's cookies.
        auth::add_given_headers(&mut self.txn);
        for proxy in proxies {
            if let Verdict::Respond { body, .. } = rules::run_without_waiting(
                &proxy.config.after_rules,
                &mut 0,
                &mut self.txn,
                received,
            ) {
                return Err(Abort::Respond(body));
            }
        }
        Ok(())
    }
}
