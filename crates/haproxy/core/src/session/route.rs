//! Routing that TCP streams and HTTP requests share: runs a proxy's phases, chooses the backend, and acquires a server
//! connection.

use std::sync::Arc;

use haproxy_cfg::model::proxy::{Mode, Switch};
use haproxy_cfg::model::spoe::Event;
use http::h1::Framing;
use proxy_io::clock::{self, NEVER};
use sample::Origin;
use sample::inputs::{Bytes, Inputs};
use sample::path_forms::PathForms;
use sample::termination::{Cause, Phase};

use super::Session;
use super::http::request::RequestState;
use super::rule_lists::Outcome;
use crate::body::bandwidth::BandwidthLimiter;
use crate::body::flow::{Flow, InactivityTimeouts};
use crate::body::meter::Meter;
use crate::filters::script::{filter, service};
use crate::filters::{cache, reports, unless_rule_failed};
use crate::pool::connection::ServerConnection;
use crate::state::phases::RequestPhase;
use crate::state::slot::Slot;
use crate::state::{ProxyState, count};
use crate::txn::conditions::{self, Received};
use crate::txn::termination::Abort;
use crate::txn::{Transaction, path_forms};
use crate::upstream::select::{Attempts, Dispatch};

impl Session {
    /// Runs phases of `proxy` in their order, until one of them ends the list.
    ///
    /// # Errors
    /// The request gets a response, or ends, without a server.
    pub(super) async fn run_phases(
        &mut self,
        proxy: &Arc<ProxyState>,
        phases: &[RequestPhase],
        state: &mut RequestState,
    ) -> Result<Outcome, Abort> {
        for phase in phases {
            match *phase {
                RequestPhase::Tracing => self.txn.start_tracing(),
                RequestPhase::LuaFilters => filter::start_filters(&mut self.txn, proxy)?,
                RequestPhase::Spoe(event) => {
                    self.request_agents(state.body).notify_event(Some(proxy), event).await?;
                }
                // As in HAProxy, this event is not replayed after a frontend in `mode http`.
                RequestPhase::MissedSpoe(Event::FrontendHttp)
                    if self.txn.front.config.mode == Mode::Http => {}
                RequestPhase::MissedSpoe(event) => {
                    self.request_agents(state.body).notify_missed_event(proxy, event).await?;
                }
                RequestPhase::TcpRequestContent => {
                    let tracked_before = self.txn.tracked.active_mask();
                    let outcome = self.run_content_rules(proxy, state).await?;
                    if !self.txn.record.http && outcome == Outcome::SwitchToHttp {
                        return Ok(outcome);
                    }
                    // The request was counted after the frontend's rules, but not in the entries that a backend tracks.
                    if self.txn.record.http && !Arc::ptr_eq(proxy, &self.txn.front) {
                        self.txn.tracked.count_request_except(tracked_before);
                    }
                }
                RequestPhase::MonitorUri => self.monitor(proxy)?,
                RequestPhase::LogRequest => self.txn.log_step(Origin::Request),
                RequestPhase::BufferRequest => self.buffer_request(proxy, state).await?,
                RequestPhase::ShowBody => self.txn.expose_body(&mut self.client, state.body),
                RequestPhase::HttpRequest => {
                    if self.run_request_rules(proxy, &proxy.config.request_rules, state).await?
                        == Outcome::Service
                    {
                        return Ok(Outcome::Service);
                    }
                }
                RequestPhase::RestrictHeaderNames => self.restrict_header_names(proxy)?,
                RequestPhase::Stats => {
                    if let Some(page) = reports::page_for(&proxy.config, &self.txn.request) {
                        Box::pin(self.serve_stats(proxy, page, state)).await?;
                        return Ok(Outcome::Service);
                    }
                }
                RequestPhase::Redirect => self.redirect(proxy)?,
            }
        }
        Ok(Outcome::Passed)
    }

    /// Applies `use_backend` and `default_backend`. A `listen` is its own backend. So is a frontend whose cache has a
    /// guarded page of the chosen backend for this request.
    ///
    /// # Errors
    /// There is no backend for this request.
    pub(crate) fn choose_backend(&mut self) -> Result<Arc<ProxyState>, Abort> {
        let front = Arc::clone(&self.txn.front);
        let may_refuse = self.txn.generation.features.has_refusing_backend;
        if may_refuse {
            path_forms::update(&mut self.txn);
        }
        let txn = &self.txn;
        let payload = Bytes { data: self.client.input.bytes(), complete: true };
        let received = Received { payload: Some(payload), ..Received::default() };
        let config = &txn.generation.config;
        let can_select = |index: usize| is_selectable(index, txn, received);
        let take = |switch: &Switch, inputs: &Inputs<'_>| {
            let index = path_forms::backend_index(&switch.to, txn, inputs);
            index.is_none_or(can_select).then_some(index)
        };
        let (chosen, of_other_forms) = match txn
            .extensions
            .get::<PathForms>()
            .filter(|_| may_refuse)
        {
            Some(forms) => path_forms::choose_backends(forms, txn, &received.inputs(txn), take),
            None => {
                let (lines, take) = (&front.config.switching, |it| take(it, &received.inputs(txn)));
                (conditions::first_applying(lines, |it| &it.when, txn, received, take), Vec::new())
            }
        };
        let default =
            || config.index_of(front.config.default_backend?).filter(|it| can_select(*it));
        let mut others = of_other_forms.into_iter().filter_map(|it| it.flatten().or_else(default));
        let refusing = others.find(|index| config.proxies[*index].refuses_all());
        let index = refusing.or(chosen.flatten()).or_else(default);
        unless_rule_failed(&mut self.txn)?;
        let txn = &self.txn;
        // A service of the frontend responds instead of a backend.
        let index = index.filter(|_| service::requested(&self.txn).is_none());
        if let (None, Some(trace), Some(line)) =
            (chosen.flatten(), &txn.trace, front.config.spans.default_backend)
        {
            trace.record_choice(line, true);
        }
        let back = match index.and_then(|index| txn.generation.proxies.get(index)) {
            Some(back) => Arc::clone(back),
            None if front.config.kind.is_backend() || service::requested(&self.txn).is_some() => {
                front
            }
            None => {
                self.txn.set_termination(Cause::ServerAbort, Phase::Connect);
                self.txn.record.request = -1;
                return Err(self.txn.error(503));
            }
        };
        cache::admit_to_cache(&mut self.txn, &back.config);
        if cache::is_cached(&self.txn) {
            return Ok(Arc::clone(&self.txn.front));
        }
        self.txn.record.backend = Some(Arc::clone(&back.config.name));
        if let Some(handle) = &self.txn.handle {
            handle.set_target(&back, None);
        }
        self.txn.back = Some(Arc::clone(&back));
        let datagrams = |proxy: &ProxyState| proxy.config.mode == Mode::Udp;
        let is_compatible = !self.txn.record.http
            || back.config.mode == Mode::Http
            || service::requested(&self.txn).is_some();
        if !is_compatible || datagrams(&back) != datagrams(&self.txn.front) {
            self.txn.set_termination(Cause::InternalError, Phase::Request);
            return Err(Abort::Close);
        }
        Ok(back)
    }

    /// Gets a connection to a server of the backend, and the slot that it takes. `body` is the framing of the request's
    /// body, if none of that has gone to a server yet.
    ///
    /// # Errors
    /// No server can be reached.
    pub(super) async fn acquire_connection(
        &mut self,
        back: &Arc<ProxyState>,
        attempts: &mut Attempts,
        body: Framing,
    ) -> Result<(Box<ServerConnection>, Option<Slot>), Abort> {
        // Rules whose wait was cancelled have not decided whether the request may pass.
        self.txn.check_cancelled(Phase::Request)?;
        if let Some(connection) = service::start(&mut self.txn) {
            (self.txn.record.queue, self.txn.record.connect) = (0, 0);
            self.txn.set_termination(Cause::LocalResponse, Phase::Request);
            count(&self.txn.front.front.intercepted);
            self.txn.log_step(Origin::Connect);
            return Ok((connection, None));
        }
        let mut dispatch = self.dispatch(back, attempts);
        let criteria = dispatch.selection_criteria();
        unless_rule_failed(dispatch.txn)?;
        dispatch.acquire(criteria, body).await.inspect(|_| dispatch.txn.log_step(Origin::Connect))
    }

    /// Gives both directions their `option contstats` meters and bandwidth limits. Rules of the response may limit what the
    /// client still sends, as over a WebSocket.
    pub(super) fn attach_meters(&mut self, up: &mut Flow, down: &mut Flow) {
        let may_splice = !self.txn.generation.config.global.no_splice;
        (up.may_splice, down.may_splice) = (may_splice, may_splice);
        up.meter = Meter::new(&self.txn, false);
        if let Some(mut later) = BandwidthLimiter::take(&mut self.txn, false) {
            up.limiter.get_or_insert_default().append(&mut later);
        }
        down.meter = Meter::new(&self.txn, true);
        down.limiter = BandwidthLimiter::take(&mut self.txn, true);
    }

    /// The parts of the session that server selection needs.
    pub(crate) fn dispatch<'a>(
        &'a mut self,
        back: &'a Arc<ProxyState>,
        attempts: &'a mut Attempts,
    ) -> Dispatch<'a> {
        let Self { txn, client, timer, affinity, private_connections, .. } = self;
        Dispatch { txn, client, timer, affinity, private: private_connections, back, attempts }
    }

    /// The inactivity timeouts of client and server. `tunnel`: bytes are forwarded without inspection.
    pub(crate) fn inactivity_timeouts(
        &self,
        back: &ProxyState,
        tunnel: bool,
    ) -> InactivityTimeouts {
        // UDP has no end of stream to pass on to the server.
        let half_close_on_timeout = back.config.mode != Mode::Udp;
        // UDP sessions end only by timeout. A `timeout tunnel` of an hour in `defaults` would exhaust `maxconn`.
        let default = back.config.timeouts.tunnel.filter(|_| back.config.mode != Mode::Udp);
        let (front, back) = (&self.txn.front.config.timeouts, &back.config.timeouts);
        let overrides = &self.txn.overrides.timeouts;
        let span = clock::span;
        let tunnel_timeout = match (tunnel, overrides.1.unwrap_or_else(|| span(default))) {
            (true, tunnel_timeout) if tunnel_timeout < NEVER => Some(tunnel_timeout),
            _ => None,
        };
        let client = tunnel_timeout.unwrap_or_else(|| self.txn.client_timeout());
        let server = match service::requested(&self.txn).is_some() || self.txn.is_report {
            // An internal service has no timeout.
            true => NEVER,
            false => tunnel_timeout.or(overrides.0).unwrap_or_else(|| span(back.server)),
        };
        let fin = |configured: Option<std::time::Duration>, default| {
            configured.map_or(default, |configured| configured.as_millis() as u64)
        };
        let version = self.txn.generation.config.global.version;
        InactivityTimeouts {
            client,
            server,
            client_fin: fin(front.client_fin, client),
            server_fin: fin(back.server_fin, server),
            abort_on_close: self.txn.aborts_on_close(),
            half_close_on_timeout,
            is_tunnel: tunnel,
            allows_endless_calls: !version.has(haproxy_cfg::Change::ClientTimeoutInCalls),
        }
    }
}

/// Whether a rule may send this request to the backend at `index`.
fn is_selectable(index: usize, txn: &Transaction, received: Received<'_>) -> bool {
    let is_hidden = txn.generation.config.skips_backend(index);
    let mut forced = txn.front.config.forced_switches.iter();
    !is_hidden || forced.any(|when| conditions::applies(when, txn, received))
}
