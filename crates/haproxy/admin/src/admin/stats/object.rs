//! The objects of the statistics (frontends, listeners, servers, backends), and their selection.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::bind::{Endpoint, padded_abstract_name};
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::{Host, Server};
use haproxy_cfg::{Change, Version};
use proxy_core::state::{
    Counters, Generation, ListenerState, NO_CLIENTS, ProxyState, ServerState, time,
};
use proxy_io::lock::lock;
use proxy_select::health::State;
use proxy_transport::mux::statistics::Statistic;

use super::column::{B, F, L, S};
use super::condition::Condition;
use super::value::{Value, number, of, some, text};
use super::view::{CheckView, HealthView, PoolView, seconds};

/// The kind of an object, with its number in column `type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Frontend = 0,
    Backend = 1,
    Server = 2,
    Listener = 3,
}

impl Kind {
    pub(super) fn bit(self) -> u8 {
        [F, B, S, L][self as usize]
    }

    pub(super) fn letter(self) -> char {
        ['F', 'B', 'S', 'L'][self as usize]
    }

    pub(super) fn word(self) -> &'static str {
        ["Frontend", "Backend", "Server", "Listener"][self as usize]
    }
}

/// An object with the data for its columns. Data behind a lock is read on first use, because the metrics visit each
/// object once per column.
pub(crate) struct Object<'a> {
    pub(crate) kind: Kind,
    generation: &'a Generation,
    pub(crate) proxy: &'a ProxyState,
    pub(crate) counters: &'a Counters,
    pub(crate) server: Option<&'a ServerState>,
    /// The index of the server in its backend.
    server_index: usize,
    pub(crate) listening: Option<&'a ListenerState>,
    health: OnceCell<Box<HealthView>>,
    pool: OnceCell<PoolView>,
    /// Addresses, cookies and algorithms are shown.
    show_legends: bool,
}

/// Selects the objects to show.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// These proxies by name; empty: all.
    pub(crate) proxies: Vec<String>,
    /// Only proxies whose name contains this lower-case text, in any case.
    pub(crate) name_part: String,
    /// Only proxies in which something has a problem.
    pub(crate) problems: bool,
    /// The proxy with this id.
    pub(crate) proxy: Option<u32>,
    /// Kinds: 1 frontends, 2 backends, 4 servers, 8 listeners.
    pub(crate) kinds: u8,
    /// The server with this id.
    pub(crate) server: Option<u32>,
    /// Without servers that are down.
    pub(crate) up: bool,
    /// Without servers in maintenance.
    pub(crate) no_maintenance: bool,
    /// With addresses, cookies and algorithms.
    pub(crate) show_legends: bool,
    /// With proxies that are `disabled`.
    pub(crate) disabled: bool,
}

impl Default for Selection {
    fn default() -> Self {
        Self {
            proxies: Vec::new(),
            name_part: String::new(),
            problems: false,
            proxy: None,
            kinds: F | B | S | L,
            server: None,
            up: false,
            no_maintenance: false,
            show_legends: false,
            disabled: false,
        }
    }
}

impl Selection {
    /// Whether the proxy is selected, whatever its state.
    pub(super) fn has_proxy(&self, proxy: &ProxyState) -> bool {
        let config = &proxy.config;
        (self.disabled || !config.disabled)
            && (self.proxies.is_empty() || self.proxies.iter().any(|name| **name == *config.name))
            && self.proxy.is_none_or(|id| id == config.id)
            && (self.name_part.is_empty()
                || config.name.to_ascii_lowercase().contains(&self.name_part))
    }

    fn has_server(&self, server: &ServerState) -> bool {
        self.server.is_none_or(|id| id == server.config.id)
            && !(self.up && lock(&server.health).state() == State::Stopped)
            && !(self.no_maintenance && lock(&server.health).is_maintained())
    }
}

/// The selected objects, in configuration order.
pub(crate) fn objects<'a>(
    generation: &'a Generation,
    wanted: &Selection,
) -> impl Iterator<Item = Object<'a>> {
    proxy_io::clock::tick();
    let has_problem = |proxy| {
        objects_of(generation, proxy, &Selection::default())
            .any(|it| Condition::of(&it).is_problem())
    };
    let proxies = generation.proxies.iter().filter(move |it| !wanted.problems || has_problem(it));
    proxies.flat_map(move |proxy| objects_of(generation, proxy, wanted))
}

/// The selected objects of one proxy: frontend, listeners, servers, backend. The caller applies
/// [`Selection::problems`].
pub(super) fn objects_of<'a>(
    generation: &'a Generation,
    proxy: &'a ProxyState,
    wanted: &Selection,
) -> impl Iterator<Item = Object<'a>> {
    let config = &proxy.config;
    let kinds = if wanted.has_proxy(proxy) { wanted.kinds } else { 0 };
    let in_front = |kind: u8| config.kind.is_frontend() && kinds & kind != 0;
    let in_back = |kind: u8| config.kind.is_backend() && kinds & kind != 0;
    let object = move |kind, counters: &'a Counters| Object {
        kind,
        generation,
        proxy,
        counters,
        server: None,
        server_index: 0,
        listening: None,
        health: OnceCell::new(),
        pool: OnceCell::new(),
        show_legends: wanted.show_legends,
    };
    let sockets =
        if in_front(L) && config.options.socket_stats { &proxy.listeners[..] } else { &[] };
    let sockets = sockets.iter().filter(|it| wanted.server.is_none_or(|id| id == it.id));
    let sockets = sockets
        .map(move |it| Object { listening: Some(it), ..object(Kind::Listener, &it.counters) });
    let servers = proxy.servers.range(0..if in_back(S) { proxy.servers.len() } else { 0 });
    let servers = servers.enumerate().filter(|(_, it)| wanted.has_server(it));
    let servers = servers.map(move |(index, it)| Object {
        server: Some(it),
        server_index: index,
        ..object(Kind::Server, &it.counters)
    });
    let front = in_front(F).then(|| object(Kind::Frontend, &proxy.front));
    let back = in_back(B).then(|| object(Kind::Backend, &proxy.back));
    front.into_iter().chain(sockets).chain(servers).chain(back)
}

/// How many sessions a frontend may have.
pub(crate) fn frontend_limit(generation: &Generation, proxy: &ProxyState) -> u32 {
    match proxy.maxconn.load(Relaxed) {
        0 => proxy.config.maxconn.unwrap_or_else(|| generation.process.hard_maxconn.load(Relaxed)),
        NO_CLIENTS => 0,
        limit => limit,
    }
}

/// The address of a server, as the statistics show it.
pub(crate) fn address(server: &ServerState) -> String {
    let port = server.port_or_offset();
    match (&server.config.address.host, server.address_without_client().map(|at| at.ip())) {
        (Host::Unix(_) | Host::Abstract(_), _) => "unix".to_owned(),
        (_, Some(ip)) if ip.is_ipv6() => format!("[{ip}]:{port}"),
        (_, Some(ip)) => format!("{ip}:{port}"),
        (_, None) => String::new(),
    }
}

impl Object<'_> {
    /// Its name in column `svname`.
    pub(crate) fn name(&self) -> Cow<'_, str> {
        match (self.server, self.listening, self.kind) {
            (Some(server), ..) => Cow::Borrowed(&server.config.name),
            (_, Some(socket), _) => socket.display_name(),
            (.., Kind::Frontend) => Cow::Borrowed("FRONTEND"),
            _ => Cow::Borrowed("BACKEND"),
        }
    }

    /// The HAProxy version in effect.
    pub(super) fn version(&self) -> Version {
        self.generation.config.global.version
    }

    /// The health of a server. `None` for other objects.
    pub(crate) fn health(&self) -> Option<&HealthView> {
        let server = self.server?;
        Some(self.health.get_or_init(|| Box::new(HealthView::of(server, time()))))
    }

    /// The pool state of a backend or a server.
    pub(crate) fn pool(&self) -> &PoolView {
        self.pool.get_or_init(|| match self.kind {
            Kind::Server => PoolView::of_server(self.proxy, self.server_index),
            _ => PoolView::of_backend(self.proxy),
        })
    }

    /// `status`
    pub(crate) fn status(&self) -> &str {
        let is_paused = self.proxy.paused.load(Relaxed);
        let is_full = || self.limit().is_some_and(|limit| self.counters.maxconn_usage() >= limit);
        match self.kind {
            Kind::Frontend if self.proxy.config.is_shut_down || self.proxy.config.disabled => {
                "STOP"
            }
            Kind::Frontend if is_paused => "PAUSED",
            // A new UDP client replaces the idlest one.
            Kind::Frontend if self.proxy.config.mode == Mode::Udp && self.limit() != Some(0) => {
                "OPEN"
            }
            Kind::Frontend if is_full() => "FULL",
            Kind::Listener if is_paused => "WAITING",
            Kind::Listener if self.limit() != Some(0) && is_full() => "FULL",
            Kind::Frontend | Kind::Listener => "OPEN",
            Kind::Backend if !self.proxy.config.expects_servers() => "UP",
            Kind::Backend if self.pool().active + self.pool().backup > 0 => "UP",
            Kind::Backend => "DOWN",
            Kind::Server => self.health().map_or("", |health| &health.status),
        }
    }

    /// `slim`
    pub(super) fn limit(&self) -> Option<u32> {
        match self.kind {
            Kind::Frontend => Some(frontend_limit(self.generation, self.proxy)),
            Kind::Listener => self.listening.map(|it| it.limit.unwrap_or(0)),
            Kind::Backend => Some(self.pool().limit),
            Kind::Server => Some(self.pool().limit).filter(|limit| *limit > 0),
        }
    }

    /// The overrides of a server.
    pub(crate) fn overrides(&self) -> control::overrides::Effect {
        let effect =
            |server| self.generation.process.overrides.records().effect(self.proxy, server);
        self.server.map(effect).unwrap_or_default()
    }

    /// `lastchg`
    pub(crate) fn changed(&self) -> u32 {
        match self.health() {
            Some(health) => health.changed,
            None => seconds(self.proxy.outages.age(self.proxy.outages.changed(), time())),
        }
    }

    /// The number of idle connections to a server.
    pub(super) fn idle(&self) -> u32 {
        self.server.map_or(0, |server| server.idle.count())
    }

    /// The address of a server or a listener.
    pub(crate) fn address(&self) -> String {
        match self.listening.map(|it| &it.endpoint) {
            Some(Endpoint::Ip(address)) => address.to_string(),
            Some(_) => "unix".to_owned(),
            None => self.server.map(address).unwrap_or_default(),
        }
    }

    /// The name of a backend's cookie, or a server's cookie value.
    pub(super) fn cookie(&self) -> Cow<'_, str> {
        let cookie = match (self.server, &self.proxy.config.cookie) {
            (Some(server), Some(settings)) => server.cookie(settings),
            (Some(server), None) => server.config.cookie.as_deref().map(Cow::Borrowed),
            (None, settings) => settings.as_ref().map(|it| Cow::Borrowed(&*it.name)),
        };
        cookie.unwrap_or_default()
    }

    /// `sid`
    pub(super) fn id(&self) -> u32 {
        let socket = self.listening.map_or(0, |socket| socket.id);
        self.server.map_or(socket, |server| server.config.id)
    }

    pub(super) fn http(&self) -> bool {
        self.proxy.config.mode == Mode::Http
    }

    /// A counter that only HTTP has.
    pub(super) fn if_http(&self, counter: &AtomicU64) -> Value {
        if self.http() { number(counter) } else { Value::None }
    }

    /// An HTTP/2 counter.
    pub(super) fn multiplexed(&self, statistic: Statistic) -> Value {
        Value::Number(self.counters.multiplexed.read(statistic) as i64)
    }

    /// An HTTP/1 counter: the count of all versions, less those of the `others`.
    pub(super) fn h1_without(&self, all: fn(&Counters) -> u64, others: [Statistic; 2]) -> Value {
        let others: u64 = others.into_iter().map(|it| self.counters.multiplexed.read(it)).sum();
        Value::Number(if self.http() {
            all(self.counters).saturating_sub(others) as i64
        } else {
            0
        })
    }

    /// The current HTTP/1 sessions. A frontend has a session for each connection, a backend for each stream.
    pub(super) fn h1_sessions(&self) -> Value {
        let others = match self.kind {
            Kind::Backend => [Statistic::H2OpenStreams, Statistic::H3OpenStreams],
            _ => [Statistic::H2OpenConnections, Statistic::H3OpenConnections],
        };
        self.h1_without(|it| it.sessions.load(Relaxed).into(), others)
    }

    /// An HTTP/1 counter, which is 0 in TCP mode.
    pub(super) fn h1(&self, counter: fn(&Counters) -> u64) -> Value {
        Value::Number(if self.http() { counter(self.counters) as i64 } else { 0 })
    }

    /// The health of all servers of its backend.
    pub(super) fn servers(&self) -> Vec<HealthView> {
        self.proxy.servers.iter().map(|server| HealthView::of(server, time())).collect()
    }

    /// Reads a value from a server's configuration.
    pub(super) fn server(&self, read: fn(&Server) -> Value) -> Value {
        self.server.map_or(Value::None, |server| read(&server.config))
    }

    /// Reads a value that only a server with checks has.
    pub(super) fn checked(&self, read: fn(&HealthView) -> u32) -> Value {
        match (self.server, self.health()) {
            (Some(server), Some(health)) if server.config.check.enabled => of(read(health)),
            _ => Value::None,
        }
    }

    /// Reads a value from the last health check.
    pub(super) fn check(&self, read: fn(&CheckView) -> Value) -> Value {
        self.health().and_then(|health| health.check.as_ref()).map_or(Value::None, read)
    }

    /// Reads a value from the last agent check.
    pub(super) fn agent(&self, read: fn(&CheckView) -> Value) -> Value {
        self.health().and_then(|health| health.agent.as_ref()).map_or(Value::None, read)
    }

    /// Text that is only shown with `show_legends`.
    pub(super) fn legend_text(&self, shown: &str) -> Value {
        if self.show_legends && !shown.is_empty() { text(shown) } else { Value::None }
    }
}

/// `status`
pub(super) fn status(object: &Object<'_>) -> Value {
    match object.kind == Kind::Backend && object.proxy.config.is_unpublished {
        true => Value::Text(format!("{} (UNPUB)", object.status())),
        false => text(object.status()),
    }
}

/// `downtime`
pub(super) fn downtime(object: &Object<'_>) -> Value {
    match object.kind {
        Kind::Server => object.checked(|health| health.downtime),
        _ if !object.proxy.config.expects_servers() => Value::None,
        _ => of(seconds(object.proxy.outages.total(time()))),
    }
}

/// `chkdown`
pub(super) fn times_down(object: &Object<'_>) -> Value {
    match object.kind {
        Kind::Backend => of(object.proxy.outages.count.load(Relaxed)),
        _ => object.checked(|health| health.times_down),
    }
}

/// `hanafail`: only with `observe`.
pub(super) fn traffic_failures(object: &Object<'_>) -> Value {
    let observed = object.server.is_some_and(|server| server.config.observe.is_some());
    if observed { object.checked(|health| health.traffic_failures) } else { Value::None }
}

/// `req_tot`: frontends have this column in TCP mode too.
pub(super) fn requests(object: &Object<'_>) -> Value {
    match object.kind {
        Kind::Frontend => number(&object.counters.requests_total),
        _ => object.if_http(&object.counters.requests_total),
    }
}

/// `conn_tot`: a listener counts each connection as a session.
pub(super) fn connections(object: &Object<'_>) -> Value {
    match object.kind {
        Kind::Listener if !object.version().has(Change::ProtocolStatistics) => Value::None,
        Kind::Listener => number(&object.counters.sessions_total),
        _ => number(&object.counters.connections_total),
    }
}

/// `proto`. The protocol of an inherited descriptor is not recorded.
pub(super) fn protocol(object: &Object<'_>) -> Value {
    let Some(endpoint) = object.listening.map(|it| &it.endpoint) else { return Value::None };
    let bind = object.proxy.config.binds.iter().find(|bind| bind.endpoints.contains(endpoint));
    let with_family =
        |name, at: &SocketAddr| Value::Text(format!("{name}{}", if at.is_ipv4() { 4 } else { 6 }));
    match endpoint {
        Endpoint::Ip(at) | Endpoint::Datagram(at) if bind.is_some_and(|it| it.quic.is_some()) => {
            with_family("quic", at)
        }
        Endpoint::Ip(at) => with_family("tcpv", at),
        Endpoint::Datagram(at) => with_family("udp", at),
        Endpoint::Unix(_) => text("unix_stream"),
        Endpoint::Abstract(name) if name.len() < padded_abstract_name("").len() => {
            text("abnsz_stream")
        }
        Endpoint::Abstract(_) => text("abns_stream"),
        Endpoint::Descriptor(_) => Value::None,
    }
}

/// `tracked`
pub(super) fn tracked(server: &Server) -> Value {
    match &server.track {
        Some((backend, server)) => Value::Text(format!("{backend}/{server}")),
        None => Value::None,
    }
}

/// `lastsess`: seconds, or −1.
pub(super) fn last_session(object: &Object<'_>) -> Value {
    match object.counters.last_session.load(Relaxed) {
        -1 => of(-1),
        last => of((time().as_millis().cast_signed() - last).max(0) / 1000),
    }
}

/// `qtime`, `ctime`, `rtime`, `ttime`: the average over about 1024 sessions, or over all if there were fewer.
pub(super) fn average(object: &Object<'_>, which: usize) -> Value {
    let counters = object.counters;
    let sum = counters.times.sums[which].load(Relaxed);
    let all = if object.http() { &counters.requests_total } else { &counters.sessions_total };
    some(u32::try_from(sum.div_ceil(all.load(Relaxed).clamp(1, 1024))).ok())
}
