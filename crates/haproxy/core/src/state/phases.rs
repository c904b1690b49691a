//! The phases that a proxy has. They are listed when its generation is built, and a request walks these lists, so a
//! feature that a proxy does not use costs it nothing.

use haproxy_cfg::model::proxy::Kind;
use haproxy_cfg::model::spoe::Event;
use haproxy_cfg::model::stick::StickKind;
use haproxy_cfg::model::{Config, Proxy};
use sample::{Needs, Origin};

use super::descriptors::{fixed_descriptors, udp_sessions};

/// A step between reading a request and selecting its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestPhase {
    /// `tracing-sample`
    Tracing,
    /// `filter lua.name` starts.
    LuaFilters,
    /// `filter spoe`: an event for the agents of the frontend, and of the backend once there is one.
    Spoe(Event),
    /// An event of the frontend, for the agents of a `listen` section that serves as another proxy's backend.
    MissedSpoe(Event),
    /// `tcp-request content`
    TcpRequestContent,
    /// `monitor-uri`
    MonitorUri,
    /// `log-steps request`
    LogRequest,
    /// `option http-buffer-request`
    BufferRequest,
    /// Exposes the part of the body that has arrived to expressions.
    ShowBody,
    /// `http-request`
    HttpRequest,
    /// `option http-restrict-req-hdr-names`
    RestrictHeaderNames,
    /// `stats uri`
    Stats,
    /// `redirect`
    Redirect,
}

/// A step of the backend between reading the head of a response and the frontend's `http-response`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponsePhase {
    /// `filter spoe`: an event for the agents of the frontend and the backend.
    Spoe(Event),
    /// `tcp-response content`
    TcpResponseContent,
    /// `stick store-response`
    StoreResponse,
    /// `http-response`
    HttpResponse,
}

/// The phases of one proxy, each list in HAProxy's order.
#[derive(Debug)]
pub(crate) struct Phases {
    /// As a frontend, for a TCP stream or an HTTP request.
    pub(crate) frontend_content: Box<[RequestPhase]>,
    /// As a frontend, for an HTTP request that has passed the list above.
    pub(crate) frontend_http: Box<[RequestPhase]>,
    /// As the backend of another proxy, for a TCP stream.
    pub(crate) backend_tcp: Box<[RequestPhase]>,
    /// As the backend of another proxy, for an HTTP request.
    pub(crate) backend_http: Box<[RequestPhase]>,
    /// For an HTTP response.
    pub(crate) response: Box<[ResponsePhase]>,
}

/// What a whole configuration uses, as far as that adds phases to proxies that do not name it themselves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Features {
    /// A proxy has `filter spoe`.
    pub(crate) has_agents: bool,
    /// An expression reads bodies. `req.len` counts too, but does not make rules wait for the body.
    pub(crate) reads_bodies: bool,
    /// A CA or another node may ask for the token of an ACME challenge.
    pub(crate) has_acme: bool,
    /// See [`fixed_descriptors`]. Counted when the files are loaded.
    pub(crate) fixed_descriptors: u64,
    /// See [`udp_sessions`].
    pub(crate) udp_sessions: u64,
    /// A backend refuses every request, so `use_backend` can act as an access rule.
    pub(crate) has_refusing_backend: bool,
}

impl Features {
    pub(crate) fn of(config: &Config) -> Self {
        let loaded = Self {
            has_agents: config.proxies.iter().any(|proxy| !proxy.engines.is_empty()),
            fixed_descriptors: fixed_descriptors(config),
            udp_sessions: udp_sessions(config),
            has_refusing_backend: config.proxies.iter().any(|proxy| proxy.refuses_all()),
            ..Self::default()
        };
        loaded.amended(config)
    }

    /// The features after a command, which cannot add agents or frontends.
    pub(crate) fn amended(self, config: &Config) -> Self {
        Self {
            reads_bodies: config.needs.intersects(Needs::BODY | Needs::MAY_CHANGE),
            has_acme: !config.managed.is_empty() || !config.acme_nodes.is_empty(),
            ..self
        }
    }
}

impl Phases {
    pub(crate) fn of(proxy: &Proxy, features: Features) -> Self {
        use RequestPhase::*;

        let has_agents = !proxy.engines.is_empty();
        let spoe = |event| has_agents.then_some(Spoe(event));
        // The frontend's agents get these events too.
        let shared_spoe = |event| features.has_agents.then_some(Spoe(event));
        let missed_spoe =
            |event| (has_agents && proxy.kind == Kind::Listen).then_some(MissedSpoe(event));
        let tracing = proxy.tracing.is_some().then_some(Tracing);
        let lua = (!proxy.script_filters.is_empty()).then_some(LuaFilters);
        let content = (!proxy.content_rules.0.is_empty()).then_some(TcpRequestContent);
        let monitor = proxy.monitor.is_some().then_some(MonitorUri);
        let log = proxy.logs.steps.contains(Origin::Request).then_some(LogRequest);
        let body = match proxy.options.buffer_request {
            true => Some(BufferRequest),
            false => features.reads_bodies.then_some(ShowBody),
        };
        let names = proxy.options.restrict_names.is_some().then_some(RestrictHeaderNames);
        let stats = proxy.stats.is_some().then_some(Stats);
        let redirect = (!proxy.redirects.is_empty()).then_some(Redirect);
        // Also without rules, this phase ends a cancelled request before a later one responds to it.
        let rules = (!proxy.request_rules.is_empty()).then_some(HttpRequest);
        let rules = rules.or(names.or(stats).or(redirect).and(Some(HttpRequest)));

        let (is_frontend, is_backend) = (proxy.kind.is_frontend(), proxy.kind.is_backend());
        Self {
            frontend_content: list(
                is_frontend,
                [tracing, lua, spoe(Event::ClientSession), spoe(Event::FrontendTcp), content],
            ),
            frontend_http: list(
                is_frontend,
                [monitor, log, body, spoe(Event::FrontendHttp), rules, names, stats, redirect],
            ),
            backend_tcp: list(
                is_backend,
                [lua, missed_spoe(Event::ClientSession), shared_spoe(Event::BackendTcp), content],
            ),
            backend_http: list(
                is_backend,
                [
                    lua,
                    body,
                    missed_spoe(Event::ClientSession),
                    shared_spoe(Event::BackendTcp),
                    content,
                    missed_spoe(Event::FrontendHttp),
                    shared_spoe(Event::BackendHttp),
                    rules,
                    names,
                    stats,
                    redirect,
                ],
            ),
            response: response_phases(proxy, features),
        }
    }
}

/// The response phases. A frontend has them too: it acts as the backend for a cache hit or a report.
fn response_phases(proxy: &Proxy, features: Features) -> Box<[ResponsePhase]> {
    use ResponsePhase::*;

    let spoe = |event| features.has_agents.then_some(Spoe(event));
    let stores = proxy.stick_rules.iter().any(|rule| rule.kind == StickKind::StoreResponse);
    let phases = [
        spoe(Event::ServerSession),
        spoe(Event::TcpResponse),
        (!proxy.tcp_response_rules.0.is_empty()).then_some(TcpResponseContent),
        stores.then_some(StoreResponse),
        spoe(Event::HttpResponse),
        (!proxy.response_rules.is_empty()).then_some(HttpResponse),
    ];
    phases.into_iter().flatten().collect()
}

fn list<const N: usize>(applies: bool, phases: [Option<RequestPhase>; N]) -> Box<[RequestPhase]> {
    phases.into_iter().flatten().filter(|_| applies).collect()
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::{Memory, Options};

    use super::RequestPhase::*;
    use super::*;

    /// The phases of a frontend and of its backend, which have these lines.
    fn phases(frontend: &str, backend: &str) -> [Phases; 2] {
        let text = format!(
            "defaults\n mode http\nfrontend f\n bind :80\n default_backend b\n{frontend}\n\
             backend b\n server s 192.0.2.1:80\n{backend}\n"
        );
        let files = Memory::new().with("h.cfg", text);
        let config =
            haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config.unwrap();
        [0, 1].map(|index| Phases::of(&config.proxies[index], Features::of(&config)))
    }

    #[test]
    fn a_plain_proxy_has_no_phases() {
        for phases in phases("", "") {
            let Phases { frontend_content, frontend_http, backend_tcp, backend_http, response } =
                phases;
            assert_eq!([frontend_content, frontend_http, backend_tcp, backend_http].concat(), []);
            assert_eq!(*response, []);
        }
    }

    #[test]
    fn phases_have_the_order_of_haproxy_and_not_that_of_the_file() {
        let [frontend, backend] = phases(
            " redirect location /a\n monitor-uri /up\n http-request deny\n tcp-request content accept",
            " http-response set-header a b\n stats enable\n option http-buffer-request",
        );
        assert_eq!(*frontend.frontend_content, [TcpRequestContent]);
        assert_eq!(*frontend.frontend_http, [MonitorUri, HttpRequest, Redirect]);
        assert_eq!(*frontend.backend_http, []);
        assert_eq!(*backend.backend_http, [BufferRequest, HttpRequest, Stats]);
        assert_eq!(*backend.response, [ResponsePhase::HttpResponse]);
    }
}
