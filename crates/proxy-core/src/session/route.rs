//! Routing that TCP streams and HTTP requests share: runs a proxy's phases, chooses the backend, and acquires a server
//! connection.

use std::sync::Arc;

use haproxy_cfg::model::proxy::{BackendChoice, Mode, Switch};
use haproxy_cfg::model::spoe::Event;
use http::h1::Framing;
use proxy_io::clock::{self, NEVER};
use sample::inputs::Bytes;

use super::Session;
use super::http::request::Rest;
use super::rule_lists::Outcome;
use crate::body::bandwidth::Brake;
use crate::body::flow::{Flow, SilenceLimits};
use crate::body::meter::Meter;
use crate::filters::script::{filter, service};
use crate::filters::{cache, reports, unless_rule_failed};
use crate::pool::connection::Held;
use crate::state::phases::RequestPhase;
use crate::state::slot::Slot;
use crate::state::{ProxyState, count};
use crate::txn::Transaction;
use crate::txn::conditions::{self, Received, text};
use crate::txn::termination::End;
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
        rest: &mut Rest,
    ) -> Result<Outcome, End> {
        for phase in phases {
            match *phase {
                RequestPhase::LuaFilters => filter::begin_filters(&mut self.txn, proxy)?,
                RequestPhase::Spoe(event) => {
                    self.request_agents(rest.body).announce(Some(proxy), event).await?
                }
                // As in HAProxy, this event is not replayed after a frontend in `mode http`.
                RequestPhase::MissedSpoe(Event::FrontendHttp)
                    if self.txn.front.config.mode == Mode::Http => {}
                RequestPhase::MissedSpoe(event) => {
                    self.request_agents(rest.body).catch_up(proxy, event).await?
                }
                RequestPhase::TcpRequestContent => {
                    let counted = self.txn.tracked.following();
                    let outcome = self.inspect(proxy, rest).await?;
                    if !self.txn.record.http && outcome == Outcome::Http {
                        return Ok(outcome);
                    }
                    // The request was counted after the frontend's rules, but not in the entries that a backend tracks.
                    if self.txn.record.http && !Arc::ptr_eq(proxy, &self.txn.front) {
                        self.txn.tracked.count_request_without(counted);
                    }
                }
                RequestPhase::MonitorUri => self.monitor(proxy)?,
                RequestPhase::BufferRequest => self.buffer_request(proxy, rest).await?,
                RequestPhase::ShowBody => self.txn.show_body(&mut self.client, rest.body),
                RequestPhase::HttpRequest => {
                    if self.request_rules(proxy, &proxy.config.request_rules, rest).await?
                        == Outcome::Service
                    {
                        return Ok(Outcome::Service);
                    }
                }
                RequestPhase::RestrictHeaderNames => self.restrict_header_names(proxy)?,
                RequestPhase::Stats => {
                    if let Some(page) = reports::page_for(&proxy.config, &self.txn.request) {
                        Box::pin(self.statistics(proxy, page, rest)).await?;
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
    pub(crate) fn choose_backend(&mut self) -> Result<Arc<ProxyState>, End> {
        let front = Arc::clone(&self.txn.front);
        let txn = &self.txn;
        let payload = Bytes { data: self.client.input.bytes(), complete: true };
        let received = Received { payload: Some(payload), ..Received::default() };
        let is_open = |place: usize| is_open(place, txn, received);
        let take = |switch: &Switch| {
            let place = match &switch.to {
                BackendChoice::Known(place) => Some(*place),
                BackendChoice::Named(name) => {
                    let name = text(name, txn, received);
                    std::str::from_utf8(&name)
                        .ok()
                        .and_then(|name| txn.world.backends.get(name).copied())
                }
            };
            place.is_none_or(is_open).then_some(place)
        };
        let lines = &front.config.switching;
        let chosen = conditions::first_applying(lines, |it| &it.when, txn, received, take);
        let usual = || front.config.default_backend.filter(|place| is_open(*place));
        let place = chosen.flatten().or_else(usual);
        unless_rule_failed(&mut self.txn)?;
        let txn = &self.txn;
        // A service of the frontend responds instead of a backend.
        let place = place.filter(|_| service::requested(&self.txn).is_none());
        if let (None, Some(trace), Some(line)) =
            (chosen.flatten(), &txn.trace, front.config.places.default_backend)
        {
            trace.chose(line, true);
        }
        let back = match place.and_then(|place| txn.world.proxies.get(place)) {
            Some(back) => Arc::clone(back),
            None if front.config.kind.is_backend() || service::requested(&self.txn).is_some() => {
                front
            }
            None => {
                self.txn.letters(b"SC");
                self.txn.record.request = -1;
                return Err(self.txn.error(503));
            }
        };
        cache::admit_to_cache(&mut self.txn, &back.config);
        if cache::is_cached(&self.txn) {
            return Ok(Arc::clone(&self.txn.front));
        }
        self.txn.record.backend = Some(Arc::clone(&back.config.name));
        if let Some(served) = &self.txn.served {
            served.goes_to(&back, None);
        }
        self.txn.back = Some(Arc::clone(&back));
        let datagrams = |proxy: &ProxyState| proxy.config.mode == Mode::Udp;
        let fits = !self.txn.record.http
            || back.config.mode == Mode::Http
            || service::requested(&self.txn).is_some();
        if !fits || datagrams(&back) != datagrams(&self.txn.front) {
            self.txn.letters(b"IR");
            return Err(End::Close);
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
    ) -> Result<(Held, Option<Slot>), End> {
        // Rules whose wait was cancelled have not decided whether the request may pass.
        self.txn.unless_cut(b'R')?;
        if let Some(link) = service::begin(&mut self.txn) {
            (self.txn.record.queue, self.txn.record.connect) = (0, 0);
            self.txn.letters(b"LR");
            count(&self.txn.front.front.intercepted);
            return Ok((link, None));
        }
        let mut dispatch = self.dispatch(back, attempts);
        let criteria = dispatch.wish();
        unless_rule_failed(dispatch.txn)?;
        dispatch.acquire(criteria, body).await
    }

    /// Gives both directions their `option contstats` meters and bandwidth limits. Rules of the response may limit what the
    /// client still sends, as over a WebSocket.
    pub(super) fn attach_meters(&mut self, up: &mut Flow, down: &mut Flow) {
        up.meter = Meter::new(&self.txn, false);
        if let Some(mut later) = Brake::take(&mut self.txn, false) {
            up.brake.get_or_insert_default().append(&mut later);
        }
        down.meter = Meter::new(&self.txn, true);
        down.brake = Brake::take(&mut self.txn, true);
    }

    /// The parts of the session that server selection needs.
    pub(crate) fn dispatch<'a>(
        &'a mut self,
        back: &'a Arc<ProxyState>,
        attempts: &'a mut Attempts,
    ) -> Dispatch<'a> {
        let Self { txn, client, timer, affinity, own, .. } = self;
        Dispatch { txn, client, timer, affinity, own, back, attempts }
    }

    /// The inactivity timeouts of client and server. `tunnel`: bytes are forwarded without inspection.
    pub(crate) fn silence_limits(&self, back: &ProxyState, tunnel: bool) -> SilenceLimits {
        // UDP has no end of stream to pass on to the server.
        let may_listen = back.config.mode != Mode::Udp;
        // UDP sessions end only by timeout. A `timeout tunnel` of an hour in `defaults` would exhaust `maxconn`.
        let usual = back.config.timeouts.tunnel.filter(|_| back.config.mode != Mode::Udp);
        let (front, back) = (&self.txn.front.config.timeouts, &back.config.timeouts);
        let overrides = &self.txn.overrides.timeouts;
        let span = clock::span;
        let both = match (tunnel, overrides.1.unwrap_or_else(|| span(usual))) {
            (true, both) if both < NEVER => Some(both),
            _ => None,
        };
        let client = both.unwrap_or_else(|| self.txn.client_timeout());
        let server = match service::requested(&self.txn).is_some() || self.txn.is_report {
            // An internal service has no timeout.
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
            may_leave: self.txn.aborts_on_close(),
            may_listen,
            request_first: back.request_first && !tunnel,
        }
    }
}

/// Whether a rule may send this request to the backend at `index`.
fn is_open(place: usize, txn: &Transaction, received: Received<'_>) -> bool {
    let is_hidden = txn.world.config.passes_over(place);
    let mut forced = txn.front.config.forced_switches.iter();
    !is_hidden || forced.any(|when| conditions::applies(when, txn, received))
}
