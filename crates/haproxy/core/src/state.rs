//! State that all threads of the proxy share: the process, its generations, and their proxies and servers.

pub mod activity;
pub mod control;
mod counters;
pub mod descriptors;
pub mod draining;
pub(crate) mod edit;
pub mod errors;
pub mod events;
pub mod failures;
pub mod health;
pub(crate) mod index;
pub mod latencies;
mod listener;
mod log_backends;
pub(crate) mod outage;
pub mod overrides;
pub(crate) mod phases;
pub mod recent;
pub mod sessions;
pub mod slot;
pub mod spans;
pub mod tail;
mod tunnels;
pub mod udp_budget;
pub(crate) mod view;

use std::any::Any;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::{Cookie, HashKey, Host, Port, Server};
use haproxy_cfg::model::{Config, Proxy, SharedList};
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::memory;
use proxy_select::hash::avalanche;
use proxy_select::health::Health;
use proxy_select::select::{Pool, Ticket};
use proxy_select::stick::Table;
use proxy_transport::accept::BindState;
use sample::inputs::{Call, Inputs};
use sample::{Value, raw, xxh32, xxh64};

use self::control::ControlPlane;
use self::index::{Positions, ProxyIndex, Trackers};
use self::phases::{Features, Phases};
use self::slot::Waiter;
use crate::cache::Cache;
use crate::extension::SharedExtensions;
use crate::logger::{Logger, level};
use crate::pool::idle::IdlePool;

pub use self::counters::{CountedSession, Counters, Rate, Times, count};
pub use self::listener::ListenerAccess;
pub use self::listener::ListenerState;
pub(crate) use self::tunnels::TcpListeners;

/// One configuration and the runtime state of its proxies. A reload creates a new generation, which shares what
/// [`crate::build::reload`] keeps.
#[derive(Clone, Debug)]
pub struct Generation {
    /// The generation number, starting at 1.
    pub id: u64,
    /// The last generation for which the files were read. Later ones result from commands and have the same rules.
    pub loaded_id: u64,
    pub config: Arc<Config>,
    /// The configuration as loaded, before commands changed it.
    pub loaded_config: Arc<Config>,
    /// In the order of [`Config::proxies`].
    pub proxies: SharedList<Arc<ProxyState>>,
    /// Finds proxies by name and id.
    pub(crate) index: ProxyIndex,
    /// Stick tables by name.
    pub tables: Arc<HashMap<Arc<str>, Arc<Table>>>,
    /// `cache` sections by name.
    pub caches: Arc<HashMap<Arc<str>, Arc<Cache>>>,
    /// Servers that track others.
    pub(crate) trackers: Trackers,
    /// The destinations of backends in `mode tcp`, computed at first use.
    pub(crate) tunnel_ends: OnceLock<HashSet<tunnels::TunnelEnd>>,
    /// The generation that replaced this one when the files were next loaded.
    pub replaced_by: Arc<OnceLock<u64>>,
    /// Variables of scope `proc`. Commands keep them; after a reload only earlier requests see the old ones.
    pub variables: Arc<Mutex<sample::variables::Variables>>,
    /// The `bind` lines that verify client certificates differently for different names.
    pub(crate) verifying_binds: Arc<[Arc<BindState>]>,
    /// The optional features that any of its proxies uses.
    pub(crate) features: Features,
    /// Runs a Lua fetch or converter for an expression.
    pub(crate) call_script: fn(&Self, Call<'_>, &Inputs<'_>) -> Option<Value<'static>>,
    /// The state of the whole process.
    pub process: Arc<Process>,
}

impl Generation {
    pub fn logger(&self) -> &Logger {
        &self.process.logger
    }

    /// Logs that a frontend was paused or resumed, to standard error and to its log targets.
    pub fn log_pause(&self, front: &ProxyState, paused: bool) {
        let action = if paused { "Paused" } else { "Resumed" };
        let section = if front.config.kind.is_backend() { "proxy" } else { "frontend" };
        let text = format!("{action} {section} {}.", front.config.name);
        log::warn!("{text}");
        self.logger().event(&front.config.logs, level::WARNING, &text);
    }

    /// An environment variable, after `setenv` and related directives.
    pub fn environment_variable(&self, name: &str) -> Option<String> {
        self.config.environment.value(name, || std::env::var(name).ok())
    }

    /// The backend or `listen` section of this name.
    pub fn backend(&self, name: &str) -> Option<&Arc<ProxyState>> {
        self.proxies.get(self.backend_index(name)?)
    }

    /// The index of [`Self::backend`] in [`Self::proxies`].
    pub fn backend_index(&self, name: &str) -> Option<usize> {
        self.index.backends(name).find_map(|serial| self.config.index_of(serial))
    }

    /// The frontend or `listen` section of this name.
    pub fn frontend(&self, name: &str) -> Option<&Arc<ProxyState>> {
        self.proxies.get(self.frontend_index(name)?)
    }

    /// The index of [`Self::frontend`] in [`Self::proxies`].
    pub fn frontend_index(&self, name: &str) -> Option<usize> {
        self.config.index_of(self.index.frontend(name)?)
    }

    /// All frontends and `listen` sections, in any order.
    pub fn frontends(&self) -> impl Iterator<Item = &Arc<ProxyState>> {
        self.index.frontends().filter_map(|serial| self.proxies.get(self.config.index_of(serial)?))
    }

    /// The server that this one tracks, with its backend.
    pub(crate) fn tracked_server(
        &self,
        server: &ServerState,
    ) -> Option<(&ProxyState, &ServerState)> {
        let (backend, name) = server.config.track.as_ref()?;
        let backend = self.backend(backend)?;
        Some((backend, backend.server(name)?))
    }

    pub fn servers(&self) -> impl Iterator<Item = &Arc<ServerState>> {
        self.proxies.iter().flat_map(|proxy| &proxy.servers)
    }

    /// The index in [`Self::proxies`] of the proxy with this id.
    pub fn proxy_with_id(&self, id: u32) -> Option<usize> {
        self.config.index_of(self.index.with_id(id)?)
    }

    /// The servers that track this one, with their backends, in the order of the configuration.
    pub fn followers(&self, backend: &str, server: &str) -> Vec<(&ProxyState, &ServerState)> {
        let named = self.trackers.following(backend, server).into_iter();
        let mut all: Vec<_> = named
            .filter_map(|(serial, name)| Some((self.config.index_of(serial)?, name)))
            .filter_map(|(proxy, name)| Some((proxy, self.proxies[proxy].server_index(name)?)))
            .collect();
        all.sort_unstable();
        let all = all.into_iter().map(|(proxy, index)| (&*self.proxies[proxy], index));
        all.map(|(proxy, index)| (proxy, &*proxy.servers[index])).collect()
    }
}

/// The limit of a frontend that accepts no clients. 0 cannot be used: it means no limit.
pub const NO_CLIENTS: u32 = u32::MAX;

/// Converts a `maxconn` to a frontend's limit. The largest value must not turn into [`NO_CLIENTS`].
pub(crate) fn limit_for(maxconn: Option<u32>) -> u32 {
    maxconn.unwrap_or(0).min(NO_CLIENTS - 1)
}

/// Process-wide state, which outlives generations.
#[derive(Debug, Default)]
pub struct Process {
    /// The active generation and its id.
    current: (AtomicU64, Mutex<Weak<Generation>>),
    /// The current number of client connections, without sessions in `mode udp`.
    pub connections: AtomicU32,
    /// The sessions in `mode udp`.
    pub udp: udp_budget::UdpSessions,
    /// The connections that are draining after a reload.
    pub draining: crate::state::draining::DrainState,
    /// What a soft stop waits for: listening sockets, runtime API clients that await a response, and streams that their
    /// servers have yet to end.
    pub stop_blockers: AtomicU32,
    /// The number of client connections since the start.
    pub connections_total: AtomicU64,
    /// How many of those have taken the last slot of `maxconn`.
    pub maxconn_reached: AtomicU64,
    /// Servers that `del server` has removed since the start.
    pub deleted_servers: AtomicU32,
    /// The current connection limit.
    pub maxconn: AtomicU32,
    /// The upper bound for `maxconn`: descriptors and memory are sized for it.
    pub hard_maxconn: AtomicU32,
    /// The memory limit of `-m` in megabytes; 0: unlimited.
    pub memory_limit_mb: AtomicU64,
    /// How many threads serve clients. No reload changes that.
    pub threads: u32,
    /// Requests since the start; the source of `%rt`.
    pub requests: AtomicU64,
    /// New connections in the last second.
    pub connection_rate: Rate,
    /// New sessions in the last second.
    pub session_rate: Rate,
    /// New TLS sessions in the last second.
    pub tls_rate: Rate,
    /// Tokens for expected sessions and TLS sessions: see [`Self::expect_session`].
    expected_sessions: [Arc<()>; 2],
    /// TLS sessions in the last second that needed a new key because they were not resumed.
    pub key_rate: Rate,
    /// A soft stop was requested, and is reported as such. With `grace` the process keeps serving for a while.
    pub stop_requested: AtomicBool,
    /// The process is stopping: no new connections, no keep-alive.
    pub stopping: AtomicBool,
    /// When the process started to stop.
    pub stopping_since: OnceLock<Millis>,
    /// The maximum numbers of new connections, sessions and TLS sessions per second, in that order; 0: unlimited.
    pub rate_limits: [AtomicU32; 3],

    /// The logger for all log lines.
    pub logger: Logger,
    /// `None`: the process has no control plane, as in tests of the request path.
    pub control: Option<&'static dyn ControlPlane>,
    /// The state of optional features and of the control plane.
    extensions: SharedExtensions,

    /// CPU load and output rate in the last second.
    pub activity: crate::state::activity::Activity,
    /// All current client sessions.
    pub clients: crate::state::sessions::SessionList,
    /// Notified when a connection closes, for listeners that are at their limit.
    pub connection_closed: tokio::sync::Notify,
    /// The subscribers of `standfast tail`.
    pub tails: crate::state::tail::Tails,
    /// Recent failed and slow requests.
    pub recent: recent::RecentRequests,
    /// Descriptors that idle server connections must leave free.
    pub descriptor_reserve: descriptors::DescriptorReserve,
    /// The overrides of `standfast server`.
    pub overrides: overrides::Overrides,
    /// Events for the journal.
    pub events: crate::state::events::Events,
}

impl Process {
    /// Creates the state of a new process, without a connection limit.
    pub fn new(control: Option<&'static dyn ControlPlane>) -> Self {
        let process = Self { control, threads: 1, ..Self::default() };
        process.set_hard_maxconn(u32::MAX);
        process
    }

    /// The state of type `T` that a feature keeps for the life of the process. It starts as the default.
    pub fn extension<T: Any + Default + Send + Sync>(&self) -> &T {
        self.extensions.get()
    }

    /// Sets both the connection limit and its upper bound.
    pub fn set_hard_maxconn(&self, connections: u32) {
        self.hard_maxconn.store(connections, Ordering::Relaxed);
        self.maxconn.store(connections, Ordering::Relaxed);
        self.descriptor_reserve.update_threshold();
    }

    /// Counts a client that `tcp-request connection` has accepted. It counts before its handshake, which is the work
    /// that the limits exist to bound. They do not apply to `mode udp`.
    pub fn count_session(&self, front: &ProxyState, tls: bool) {
        if front.config.mode == Mode::Udp {
            return;
        }
        self.session_rate.count();
        if tls {
            self.tls_rate.count();
        }
    }

    /// Registers an accepted client that rules have yet to admit. Until the returned tokens are dropped it counts
    /// toward `maxsessrate` and `maxsslrate`, because further clients are accepted before it is served.
    pub fn expect_session(&self, tls: bool) -> [Option<Arc<()>>; 2] {
        let token = |at: usize| {
            let is_limited = self.rate_limits[at + 1].load(Ordering::Relaxed) > 0;
            is_limited.then(|| Arc::clone(&self.expected_sessions[at]))
        };
        [token(0), if tls { token(1) } else { None }]
    }

    /// Whether the last second reached `maxconnrate`, `maxsessrate` or `maxsslrate`. [Expected](Self::expect_session)
    /// sessions count only if the caller `can_wait`, since rules may reject them all.
    pub fn is_rate_limited(&self, tls: bool, can_wait: bool) -> bool {
        let rates = [&self.connection_rate, &self.session_rate, &self.tls_rate];
        let counted = if tls { 3 } else { 2 };
        let pending = |tokens: &Arc<()>| if can_wait { Arc::strong_count(tokens) - 1 } else { 0 };
        let [sessions, tls_sessions] = self.expected_sessions.each_ref().map(pending);
        let rates = rates.into_iter().zip([0, sessions, tls_sessions]);
        rates.zip(&self.rate_limits).take(counted).any(|((rate, expected), limit)| {
            let limit = limit.load(Ordering::Relaxed);
            limit > 0 && rate.reaches(limit.saturating_sub(expected as u32))
        })
    }

    /// Makes this generation the active one, which serves new requests.
    pub fn activate(&self, generation: &Arc<Generation>) {
        let before = std::mem::replace(&mut *lock(&self.current.1), Arc::downgrade(generation));
        self.current.0.store(generation.id, Ordering::Release);
        generation.register_log_backends(before.upgrade().as_deref());
        self.availability_changed();
    }

    /// Reports that a frontend or backend may have become able or unable to serve.
    pub(crate) fn availability_changed(&self) {
        if let Some(control) = self.control {
            control.availability_changed(self);
        }
    }

    /// The active generation, if it is newer than the given one.
    pub fn newer(&self, than: &Generation) -> Option<Arc<Generation>> {
        match self.current.0.load(Ordering::Acquire) > than.id {
            true => lock(&self.current.1).upgrade(),
            false => None,
        }
    }
}

impl memory::Load for Process {
    fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    fn sessions(&self) -> usize {
        self.clients.count()
    }

    fn report_shortage(&self, text: String) {
        self.events.report_limit("memory-reached", "", || text);
    }
}

/// The servers of a backend, as the load balancing algorithm sees them.
pub type Servers = Pool<Arc<ServerState>>;
/// A server with its index in [`Servers`]. `del server` may make the index stale.
pub type IndexedServer = (usize, Arc<ServerState>);
/// Queued requests by ticket, each waiting to be assigned a server.
pub type Waiters = HashMap<Ticket, Waiter>;

/// The part of a proxy that a connection or a captured invalid message keeps, so that it does not hold the
/// configuration in memory: the identity for `show sess` and `show errors`, and the frontend's counters, in which a
/// connection is marked as draining after a reload.
#[derive(Debug)]
pub struct ProxyLabel {
    pub name: Arc<str>,
    pub id: u32,
    pub mode: Mode,
    /// The frontend's counters.
    pub(crate) counters: Arc<Counters>,
}

/// The runtime state of a proxy.
#[derive(Debug)]
pub struct ProxyState {
    pub config: Arc<Proxy>,
    /// A small part of the configuration, for holders that must not keep its lists and certificates in memory.
    pub(crate) label: Arc<ProxyLabel>,
    /// The periods in which the backend had no server. Kept across reloads.
    pub outages: Arc<crate::state::health::record::Outages>,
    /// The last invalid request and response.
    pub errors: Arc<crate::state::errors::Errors>,
    /// The frontend's counters.
    pub front: Arc<Counters>,
    /// The backend's counters.
    pub back: Arc<Counters>,
    /// The listening sockets, in the order of the `bind` lines.
    pub listeners: Vec<Arc<ListenerState>>,
    /// Identifies what the frontend requires of clients in a TLS handshake. Its successor after a reload shares this
    /// token if the requirements are the same.
    pub tls_policy: Arc<()>,
    /// The frontend's connection limit (`set maxconn frontend`). 0: that of the process. [`NO_CLIENTS`]: an operator
    /// wants no new clients.
    pub maxconn: Arc<AtomicU32>,
    /// The frontend accepts no new connections (`disable frontend`, `shutdown frontend`).
    pub paused: Arc<AtomicBool>,
    /// With `rate-limit sessions`, each client holds a clone of this from `accept` until its thread picks it up.
    pub arriving: Arc<()>,
    /// Server selection: weights, slots and queue. Locked only for the duration of a decision.
    pub pool: Arc<Mutex<Servers>>,
    /// The requests in the pool's queues. Locked after the pool, never before.
    pub waiters: Arc<Mutex<Waiters>>,
    /// In the order of [`Proxy::servers`].
    pub servers: SharedList<Arc<ServerState>>,
    /// Indexes in `servers`, by [`name_key`].
    pub(crate) server_names: Positions<Server>,
    /// Indexes in `servers`, by id.
    pub(crate) server_ids: Positions<Server>,
    /// The phases that its requests go through.
    pub(crate) phases: Phases,
    /// The per-proxy state of optional features.
    pub(crate) extensions: SharedExtensions,
    /// The proxy's own stick table.
    pub table: Option<Arc<Table>>,
}

/// The key under which a server's name is indexed.
pub(crate) fn name_key(name: &str) -> u32 {
    xxh32(name.as_bytes(), 0)
}

/// The last DNS result for a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The name has this address. If there is a weight, port and weight come from an SRV record.
    Address(SocketAddr, Option<u32>),
    /// The name does not exist, or other servers have all its addresses.
    NoAddress,
}

/// The runtime state of a server.
#[derive(Debug)]
pub struct ServerState {
    pub config: Arc<Server>,
    /// The latest results of its health check and agent. Kept across a reload if address and check are unchanged.
    pub checks: Arc<crate::state::health::record::Record>,
    /// The current address, which DNS and the runtime API may change. `None`: not known yet, or not a network address
    /// (see `config.address`).
    pub address: Arc<RwLock<Option<SocketAddr>>>,
    /// Device and inode of its Unix socket when the files were loaded: a symlink may point to another socket at the
    /// next reload.
    pub(crate) socket_file: Option<(u64, u64)>,
    /// Its port while it has no address: see [`Self::port`].
    pub last_port: AtomicU16,
    /// The address from a state file, unless `init-addr` chose another. It is preferred among the addresses in a DNS
    /// response.
    pub previous_address: OnceLock<SocketAddr>,
    /// The address before `set server … addr`. The override holds as long as the name resolves to this address.
    pub overridden_address: Mutex<Option<IpAddr>>,
    /// The last DNS result. `None`: the name is not resolved at run time, or there was no response.
    pub resolution: Mutex<Option<Resolution>>,
    /// A reload has kept the server down, and no name server has responded since.
    pub awaits_resolution: AtomicBool,
    /// The target host of the SRV record that supplied the current or last address.
    pub srv_target: Mutex<Option<Arc<str>>>,
    /// The health state, from checks, agents, traffic and operators. Locked after the pool, never before.
    pub health: Arc<Mutex<Health>>,
    /// The server's counters.
    pub counters: Arc<Counters>,
    /// Connections that are kept open for later requests.
    pub idle: Arc<IdlePool>,
    /// The TLS connector for the server, or the reason why it could not be built.
    pub tls: Option<Result<Arc<proxy_transport::tls::Connector>, String>>,
}

impl ProxyState {
    /// A number that is unique among proxies while this one is in use; never 0.
    pub fn identity(&self) -> usize {
        Arc::as_ptr(&self.back).addr()
    }

    pub fn server(&self, name: &str) -> Option<&ServerState> {
        Some(&self.servers[self.server_index(name)?])
    }

    /// The index in [`Self::servers`] of the server with this name.
    pub fn server_index(&self, name: &str) -> Option<usize> {
        let lines = &self.config.servers;
        self.server_names.find(lines, name_key(name)).find(|index| *lines[*index].name == *name)
    }

    /// The index in [`Self::servers`] of the server with this id.
    pub fn server_with_id(&self, id: u32) -> Option<usize> {
        self.server_ids.find(&self.config.servers, id).next()
    }

    /// The lowest id that no server has.
    pub fn unused_server_id(&self) -> u32 {
        self.server_ids.first_unused(&self.config.servers)
    }

    /// The index of a server in `pool`, which must be this proxy's. `None`: it was removed.
    pub fn pool_index(&self, pool: &Servers, server: &ServerState) -> Option<usize> {
        pool.find(self.server_index(&server.config.name).unwrap_or(0), |it| it.is(server))
    }

    /// Whether any request uses the server or waits for it.
    pub fn has_requests(&self, server: &ServerState) -> bool {
        let pool = lock(&self.pool);
        let index = self.pool_index(&pool, server);
        // Sessions from before a reload may have their slots in another pool.
        server.counters.sessions.load(Ordering::Relaxed) > 0
            || index.is_some_and(|index| pool.served(index) > 0 || pool.queued_at(index) > 0)
    }

    /// Updates a server's position on the hash ring after its address changed (`hash-key`).
    pub fn update_ring_key(&self, server: &ServerState) {
        let Some(key) = server.ring_key() else { return };
        let mut pool = lock(&self.pool);
        if let Some(index) = self.pool_index(&pool, server) {
            pool.set_key(index, Some(key));
        }
    }
}

impl ServerState {
    /// The server's key on the hash ring by `hash-key`, computed as in HAProxy. `None`: its `id` is used.
    pub(crate) fn ring_key(&self) -> Option<u32> {
        let seed = match self.config.hash_key {
            // The ring uses only 20 bits of an id, which thousands of hashed ids would share.
            HashKey::Id => return self.config.instance().map(|_| name_key(&self.config.name)),
            HashKey::Id32 => return Some(avalanche(self.config.id.swap_bytes())),
            HashKey::Guid => return self.config.guid.as_ref().map(|it| xxh32(it.as_bytes(), 0)),
            HashKey::Address => 0,
            HashKey::AddressAndPort => avalanche(self.port_or_offset().cast_unsigned()),
        };
        Some(match self.address()?.ip() {
            IpAddr::V4(ip) => avalanche(seed.wrapping_add(u32::from_le_bytes(ip.octets()))),
            IpAddr::V6(ip) => xxh32(&ip.octets(), seed),
        })
    }

    /// Whether `other` is the server of the same backend and name, perhaps in another generation.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.counters, &other.counters)
    }

    /// A number that is unique among servers while this one is in use; never 0.
    pub fn identity(&self) -> usize {
        Arc::as_ptr(&self.counters).addr()
    }

    pub fn address(&self) -> Option<SocketAddr> {
        *self.address.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The address to use when there is no client, as in checks. A server without a host (`*:80`) is at 0.0.0.0, which
    /// reaches this machine.
    pub fn address_without_client(&self) -> Option<SocketAddr> {
        let any = || SocketAddr::from(([0; 4], self.port()));
        self.address().or_else(|| (self.config.address.host == Host::OriginalDestination).then(any))
    }

    /// The port, which survives changes in DNS because an operator may have set it. 0: the client's destination port is
    /// used.
    pub fn port(&self) -> u16 {
        self.address().map_or_else(|| self.last_port.load(Ordering::Relaxed), |at| at.port())
    }

    /// The port that distinguishes servers. If the client's destination port is used, this is the configured
    /// offset (`:+1`).
    pub fn port_or_offset(&self) -> i32 {
        match (self.port(), self.config.address.port) {
            (0, Port::Offset(offset)) => offset,
            (port, _) => port.into(),
        }
    }

    /// The value of the server's persistence cookie. With `dynamic`, all proxies that share a key derive the same value
    /// from the address.
    pub fn cookie(&self, settings: &Cookie) -> Option<Cow<'_, str>> {
        if let Some(own) = &self.config.cookie {
            return Some(Cow::Borrowed(own));
        }
        let number = self.dynamic_cookie(settings, &mut Vec::new())?;
        Some(Cow::Owned(format!("{number:016x}")))
    }

    /// The number in a `dynamic` cookie. A caller that loops over many servers can reuse `scratch`.
    pub(crate) fn dynamic_cookie(&self, settings: &Cookie, scratch: &mut Vec<u8>) -> Option<u64> {
        let key = settings.dynamic.as_ref().filter(|key| !key.is_empty())?;
        let at = self.address_without_client()?;
        scratch.clear();
        scratch.extend_from_slice(&raw::show(key.as_bytes()));
        match at.ip() {
            IpAddr::V4(ip) => scratch.extend(ip.octets()),
            IpAddr::V6(ip) => scratch.extend(ip.octets()),
        }
        scratch.extend(self.port_or_offset().to_be_bytes());
        Some(xxh64(scratch, 0))
    }
}

/// A guard that delays a soft stop until it is dropped.
pub struct StopBlocker(Arc<Process>);

impl StopBlocker {
    /// Starts to block a soft stop of `process`.
    pub fn new(process: &Arc<Process>) -> Self {
        process.stop_blockers.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(process))
    }
}

impl Drop for StopBlocker {
    fn drop(&mut self) {
        self.0.stop_blockers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The current time, in the type that `proxy_select` uses.
pub fn time() -> proxy_select::Time {
    proxy_select::Time::from_millis(clock::now())
}
