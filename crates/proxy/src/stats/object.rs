//! One object of the statistics (a frontend, a server, a backend) at one moment, and which are wanted.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use balance::Time;
use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::{Host, Port, Server};

use super::column::{B, F, L, S};
use super::value::{Value, count, number, of, some, text};
use super::view::{CheckView, HealthView, PoolView};
use crate::state::{Counters, Listening, NOBODY, ProxyState, ServerState, World};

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

/// An object with everything that its columns show.
pub(crate) struct Object<'a> {
    pub(crate) kind: Kind,
    pub(crate) proxy: &'a ProxyState,
    pub(crate) counters: &'a Counters,
    pub(crate) server: Option<&'a ServerState>,
    pub(crate) listening: Option<&'a Listening>,
    pub(crate) health: Option<HealthView>,
    pub(crate) status: String,
    pub(super) limit: Option<u32>,
    pub(super) queued: u32,
    pub(crate) weight: u32,
    pub(super) user_weight: u32,
    pub(super) active: u32,
    pub(super) backup: u32,
    pub(super) changed: u32,
    pub(super) downtime: Option<u32>,
    pub(super) idle: u32,
    pub(crate) address: String,
    pub(super) cookie: String,
    /// Addresses, cookies and algorithms are shown.
    pub(super) open: bool,
    now: Time,
}

/// Which objects are wanted.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// These proxies by name; empty: all.
    pub(crate) proxies: Vec<String>,
    /// The proxy of this number.
    pub(crate) proxy: Option<u32>,
    /// Kinds: 1 frontends, 2 backends, 4 servers, 8 listeners.
    pub(crate) kinds: u8,
    /// The server of this number.
    pub(crate) server: Option<u32>,
    /// Without servers that are down.
    pub(crate) up: bool,
    /// Without servers in maintenance.
    pub(crate) no_maintenance: bool,
    /// With addresses, cookies and algorithms.
    pub(crate) open: bool,
}

impl Default for Selection {
    fn default() -> Self {
        Self {
            proxies: Vec::new(),
            proxy: None,
            kinds: F | B | S | L,
            server: None,
            up: false,
            no_maintenance: false,
            open: false,
        }
    }
}

/// The objects that are wanted, in the order of the file: frontend, servers, backend.
pub(crate) fn objects<'a>(world: &'a World, wanted: &Selection) -> Vec<Object<'a>> {
    let now = Time::from_millis(crate::clock::tick());
    let mut all = Vec::new();
    for proxy in &world.proxies {
        let config = &proxy.config;
        let named =
            wanted.proxies.is_empty() || wanted.proxies.iter().any(|name| **name == *config.name);
        if config.disabled || !named || wanted.proxy.is_some_and(|id| id != config.id) {
            continue;
        }
        if config.kind.is_frontend() && wanted.kinds & F != 0 {
            all.push(frontend(world, proxy, wanted, now));
        }
        if config.options.socket_stats && config.kind.is_frontend() && wanted.kinds & L != 0 {
            let sockets = proxy.listening.iter();
            let sockets = sockets.filter(|it| wanted.server.is_none_or(|id| id == it.id));
            all.extend(sockets.map(|it| listener(proxy, it, wanted, now)));
        }
        if !config.kind.is_backend() || wanted.kinds & (S | B) == 0 {
            continue;
        }
        let pool = PoolView::of(proxy);
        for (place, server) in proxy.servers.iter().enumerate() {
            let health = HealthView::of(server, now);
            let hidden = wanted.server.is_some_and(|id| id != server.config.id)
                || (wanted.up && !health.up)
                || (wanted.no_maintenance && health.maintenance);
            if wanted.kinds & S != 0 && !hidden {
                all.push(server_object(proxy, server, health, &pool, place, wanted, now));
            }
        }
        if wanted.kinds & B != 0 {
            all.push(backend(proxy, wanted, &pool, now));
        }
    }
    all
}

fn frontend<'a>(world: &World, proxy: &'a ProxyState, wanted: &Selection, now: Time) -> Object<'a> {
    let limit = frontend_limit(world, proxy);
    let status = if proxy.config.is_shut_down {
        "STOP"
    } else if proxy.paused.load(Relaxed) {
        "PAUSED"
    } else if proxy.front.sessions.load(Relaxed) >= limit {
        "FULL"
    } else {
        "OPEN"
    };
    Object {
        limit: Some(limit),
        status: status.to_owned(),
        ..plain(Kind::Frontend, proxy, &proxy.front, wanted, now)
    }
}

fn listener<'a>(
    proxy: &'a ProxyState,
    listening: &'a Listening,
    wanted: &Selection,
    now: Time,
) -> Object<'a> {
    let limit = listening.limit.unwrap_or(0);
    let status = if proxy.paused.load(Relaxed) {
        "WAITING"
    } else if limit > 0 && listening.counters.sessions.load(Relaxed) >= limit {
        "FULL"
    } else {
        "OPEN"
    };
    Object {
        listening: Some(listening),
        limit: Some(limit),
        status: status.to_owned(),
        address: match &listening.endpoint {
            Endpoint::Ip(address) => address.to_string(),
            _ => "unix".to_owned(),
        },
        ..plain(Kind::Listener, proxy, &listening.counters, wanted, now)
    }
}

/// How many sessions a frontend may have.
pub(crate) fn frontend_limit(world: &World, proxy: &ProxyState) -> u32 {
    match proxy.maxconn.load(Relaxed) {
        0 => proxy.config.maxconn.unwrap_or_else(|| world.process.maxconn.load(Relaxed)),
        NOBODY => 0,
        limit => limit,
    }
}

fn server_object<'a>(
    proxy: &'a ProxyState,
    server: &'a ServerState,
    health: HealthView,
    pool: &PoolView,
    place: usize,
    wanted: &Selection,
    now: Time,
) -> Object<'a> {
    let config = &server.config;
    let seen = pool.servers.get(place).copied().unwrap_or_default();
    let cookie = match &proxy.config.cookie {
        Some(settings) => server.cookie(settings),
        None => config.cookie.as_deref().map(std::borrow::Cow::Borrowed),
    };
    Object {
        server: Some(server),
        status: health.status.clone(),
        limit: (seen.maxconn > 0).then_some(seen.maxconn),
        queued: seen.queued,
        weight: seen.weight,
        user_weight: seen.user_weight,
        active: u32::from(!config.backup),
        backup: u32::from(config.backup),
        changed: health.changed,
        downtime: config.check.enabled.then_some(health.downtime),
        idle: server.idle.count(),
        address: address(server),
        cookie: cookie.map(std::borrow::Cow::into_owned).unwrap_or_default(),
        health: Some(health),
        ..plain(Kind::Server, proxy, &server.counters, wanted, now)
    }
}

fn backend<'a>(
    proxy: &'a ProxyState,
    wanted: &Selection,
    pool: &PoolView,
    now: Time,
) -> Object<'a> {
    let up = pool.active + pool.backup > 0 || proxy.servers.is_empty();
    Object {
        status: if up { "UP" } else { "DOWN" }.to_owned(),
        limit: Some(pool.fullconn),
        queued: pool.queued,
        weight: pool.weight,
        user_weight: pool.user_weight,
        active: pool.active,
        backup: pool.backup,
        changed: whole(now.since(proxy.outages.changed())),
        downtime: (!proxy.servers.is_empty()).then(|| whole(proxy.outages.total(now))),
        cookie: proxy.config.cookie.as_ref().map(|cookie| cookie.name.clone()).unwrap_or_default(),
        ..plain(Kind::Backend, proxy, &proxy.back, wanted, now)
    }
}

fn plain<'a>(
    kind: Kind,
    proxy: &'a ProxyState,
    counters: &'a Counters,
    wanted: &Selection,
    now: Time,
) -> Object<'a> {
    Object {
        kind,
        proxy,
        counters,
        server: None,
        listening: None,
        health: None,
        status: String::new(),
        limit: None,
        queued: 0,
        weight: 0,
        user_weight: 0,
        active: 0,
        backup: 0,
        changed: 0,
        downtime: None,
        idle: 0,
        address: String::new(),
        cookie: String::new(),
        open: wanted.open,
        now,
    }
}

/// Where a server is, as statistics show it.
pub(crate) fn address(server: &ServerState) -> String {
    let now = server.address();
    match (&server.config.address.host, now) {
        (Host::Unix(_) | Host::Abstract(_), _) => "unix".to_owned(),
        (_, Some(address)) => address.to_string(),
        (Host::AsAsked, None) => match server.config.address.port {
            Port::Fixed(port) => format!("0.0.0.0:{port}"),
            Port::Offset(_) => "0.0.0.0:0".to_owned(),
        },
        (_, None) => String::new(),
    }
}

impl Object<'_> {
    /// Its name in column `svname`.
    pub(crate) fn name(&self) -> Cow<'_, str> {
        match (self.server, self.listening, self.kind) {
            (Some(server), ..) => Cow::Borrowed(&server.config.name),
            (_, Some(socket), _) => socket.title(),
            (.., Kind::Frontend) => Cow::Borrowed("FRONTEND"),
            _ => Cow::Borrowed("BACKEND"),
        }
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

    /// A counter of HTTP/1, which is nothing in TCP mode.
    pub(super) fn h1(&self, counter: fn(&Counters) -> u64) -> Value {
        Value::Number(if self.http() { counter(self.counters) as i64 } else { 0 })
    }

    /// The health of all servers of its backend.
    pub(super) fn servers(&self) -> Vec<HealthView> {
        self.proxy.servers.iter().map(|server| HealthView::of(server, self.now)).collect()
    }

    /// Something of a server's configuration.
    pub(super) fn server(&self, read: fn(&Server) -> Value) -> Value {
        self.server.map_or(Value::None, |server| read(&server.config))
    }

    /// Something that only a server with checks has.
    pub(super) fn checked(&self, read: fn(&HealthView) -> u32) -> Value {
        match (self.server, &self.health) {
            (Some(server), Some(health)) if server.config.check.enabled => of(read(health)),
            _ => Value::None,
        }
    }

    /// Something of the last check.
    pub(super) fn check(&self, read: fn(&CheckView) -> Value) -> Value {
        self.health.as_ref().and_then(|health| health.check.as_ref()).map_or(Value::None, read)
    }

    /// Something of the agent's last answer.
    pub(super) fn agent(&self, read: fn(&CheckView) -> Value) -> Value {
        self.health.as_ref().and_then(|health| health.agent.as_ref()).map_or(Value::None, read)
    }

    /// Text that not everybody may see.
    pub(super) fn open_text(&self, shown: &str) -> Value {
        if self.open && !shown.is_empty() { text(shown) } else { Value::None }
    }
}

/// `chkdown`
pub(super) fn times_down(object: &Object<'_>) -> Value {
    match object.kind {
        Kind::Backend => of(object.proxy.outages.count.load(Relaxed)),
        _ => object.checked(|health| health.times_down),
    }
}

/// Whole seconds.
fn whole(time: std::time::Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX)
}

/// `hanafail`: only with `observe`.
pub(super) fn traffic_failures(object: &Object<'_>) -> Value {
    let observed = object.server.is_some_and(|server| server.config.observe.is_some());
    if observed { object.checked(|health| health.traffic_failures) } else { Value::None }
}

/// `req_tot`: also frontends in TCP mode have the column.
pub(super) fn requests(object: &Object<'_>) -> Value {
    match object.kind {
        Kind::Frontend => number(&object.counters.requests_total),
        _ => object.if_http(&object.counters.requests_total),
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
        ..0 => of(-1),
        last => count(object.now.as_millis().saturating_sub(last.unsigned_abs()) / 1000),
    }
}

/// `qtime`, `ctime`, `rtime`, `ttime`: the average over about 1024 sessions, or over all if there were fewer.
pub(super) fn average(object: &Object<'_>, which: usize) -> Value {
    let counters = object.counters;
    let sum = counters.times.sums[which].load(Relaxed);
    let all = if object.http() { &counters.requests_total } else { &counters.sessions_total };
    some(u32::try_from(sum.div_ceil(all.load(Relaxed).clamp(1, 1024))).ok())
}
