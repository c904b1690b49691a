//! What all threads of the proxy share: proxies, servers, what is counted, and the choice of servers.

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
mod listening;
pub mod log;
pub(crate) mod outage;
pub(crate) mod phases;
pub mod sessions;
pub mod slot;
pub mod tail;
mod tunnels;
pub(crate) mod view;

use std::any::Any;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use balance::hash::avalanche;
use balance::health::Health;
use balance::select::{Pool, Ticket};
use balance::stick::Table;
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::{Cookie, HashKey, Host, Port, Server};
use haproxy_cfg::model::{Config, Proxy};
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::memory;
use proxy_io::socket::Socket;
use sample::inputs::{Call, Inputs};
use sample::{Value, raw, xxh32, xxh64};

use self::control::ControlPlane;
use self::phases::{Features, Phases};
use self::slot::Waiter;
use crate::cache::Cache;
use crate::extension::SharedExtensions;
use crate::pool::idle::Idle;

pub use self::counters::{Counted, Counters, Rate, Times, count};
pub use self::listening::Access;
pub use self::listening::Listening;
pub(crate) use self::tunnels::Entrances;

/// One configuration and everything that is known of its proxies. A reload makes another one, which
/// shares what [`crate::build::reload`] keeps.
#[derive(Clone, Debug)]
pub struct World {
    /// Number of the configuration, from 1.
    pub generation: u64,
    /// The generation for which files were read last: later ones come from orders, and have the same rules.
    pub loaded: u64,
    /// The configuration.
    pub config: Arc<Config>,
    /// The same as it was loaded, before commands changed it.
    pub files: Arc<Config>,
    /// In the order of [`Config::proxies`].
    pub proxies: Vec<Arc<ProxyState>>,
    /// Places in `proxies` by name.
    pub frontends: Arc<HashMap<Arc<str>, usize>>,
    /// Likewise, for proxies with servers.
    pub backends: Arc<HashMap<Arc<str>, usize>>,
    /// Stick tables by name.
    pub tables: HashMap<Arc<str>, Arc<Table>>,
    /// `cache` sections by name.
    pub caches: HashMap<Arc<str>, Arc<Cache>>,
    /// Servers that track others: the places of their proxies, and their own.
    pub followers: Vec<(usize, usize)>,
    /// Where its backends in `mode tcp` lead, found when somebody asks first.
    pub(crate) tunnel_ends: OnceLock<HashSet<tunnels::TunnelEnd>>,
    /// The first generation of the next files, once they are loaded.
    pub replaced: Arc<OnceLock<u64>>,
    /// Variables of scope `proc`. Orders keep them; after a reload only requests from before have the old ones.
    pub variables: Arc<Mutex<sample::variables::Variables>>,
    /// The optional features that any of its proxies uses.
    pub(crate) features: Features,
    /// Runs a Lua fetch or converter for an expression.
    pub(crate) call_script: fn(&Self, Call<'_>, &Inputs<'_>) -> Option<Value<'static>>,
    /// Of the whole process.
    pub process: Arc<Process>,
}

impl World {
    /// Takes all log lines.
    pub fn logger(&self) -> &crate::state::log::Logger {
        &self.process.logger
    }

    /// Tells that a frontend takes no new connections, or takes them again: on standard error, and in its log.
    pub fn log_pause(&self, front: &ProxyState, paused: bool) {
        let done = if paused { "Paused" } else { "Resumed" };
        let what = if front.config.kind.is_backend() { "proxy" } else { "frontend" };
        let text = format!("{done} {what} {}.", front.config.name);
        ::log::warn!("{text}");
        self.logger().event(&front.config.logs, crate::state::log::level::WARNING, &text);
    }

    /// A variable of the environment, as `setenv` and its like have left it.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.config.environment.value(name, || std::env::var(name).ok())
    }

    /// The backend or `listen` section of this name.
    pub fn backend(&self, name: &str) -> Option<&Arc<ProxyState>> {
        self.proxies.get(*self.backends.get(name)?)
    }

    /// The server that this one tracks, with its backend.
    pub(crate) fn tracked_by(&self, server: &ServerState) -> Option<(&ProxyState, &ServerState)> {
        let (backend, name) = server.config.track.as_ref()?;
        let backend = self.backend(backend)?;
        Some((backend, backend.server(name)?))
    }

    /// All servers.
    pub fn servers(&self) -> impl Iterator<Item = &Arc<ServerState>> {
        self.proxies.iter().flat_map(|proxy| &proxy.servers)
    }

    /// Whether this very proxy stands at that place.
    pub(crate) fn has_at(&self, place: usize, proxy: &Arc<ProxyState>) -> bool {
        self.proxies.get(place).is_some_and(|own| Arc::ptr_eq(own, proxy))
    }
}

/// The limit of a frontend to which nobody may come. 0 is no limit.
pub const NOBODY: u32 = u32::MAX;

/// The limit of a frontend for a `maxconn`. The largest number must not stand for [`NOBODY`].
pub(crate) fn limit_for(maxconn: Option<u32>) -> u32 {
    maxconn.unwrap_or(0).min(NOBODY - 1)
}

/// The process itself.
#[derive(Debug, Default)]
pub struct Process {
    /// The configuration in force, and its number.
    current: (AtomicU64, Mutex<Weak<World>>),
    /// Connections of clients now, since the start, and the most that are allowed.
    pub connections: AtomicU32,
    /// Those of them that a reload has left behind.
    pub former: crate::state::draining::Former,
    /// Sockets on which clients are accepted, clients of the runtime API who are owed an answer, and streams that their
    /// servers have yet to end.
    pub awaited: AtomicU32,
    pub connections_total: AtomicU64,
    pub maxconn: AtomicU32,
    /// The most that may ever be allowed: descriptors and memory are there for so many.
    pub hard_maxconn: AtomicU32,
    /// The megabytes of `-m`; 0: without limit.
    pub memory: AtomicU64,
    /// How many threads serve clients. No reload changes that.
    pub threads: u32,
    /// Requests since the start; numbers `%rt`.
    pub requests: AtomicU64,
    /// New connections, sessions and TLS sessions in the last second.
    pub connection_rate: Rate,
    pub session_rate: Rate,
    pub tls_rate: Rate,
    /// For these two: see [`Self::expect_session`].
    expected: [Arc<()>; 2],
    /// Those of them that needed a new key: their client did not go on with an earlier session.
    pub key_rate: Rate,
    /// It was told to stop softly, and says so to who asks. With `grace` it serves as before for a while.
    pub told_to_stop: AtomicBool,
    /// It ends: no new connections, no keep-alive.
    pub stopping: AtomicBool,
    /// Since when.
    pub stopped: OnceLock<Millis>,
    /// New connections, sessions and TLS sessions in a second, at most; 0: without limit. In the order of
    /// [`Self::connection_rate`] and the two after it.
    pub rate_limits: [AtomicU32; 3],

    /// Takes all log lines.
    pub logger: crate::state::log::Logger,
    /// `None`: the process has no control plane, as in tests of the request path.
    pub control: Option<&'static dyn ControlPlane>,
    /// Takes the place of the kernel for connections to IP addresses, in tests of sessions.
    pub dialer: Option<Box<dyn Dialer>>,
    /// What optional features and the control plane keep.
    extensions: SharedExtensions,

    /// What it did in the last second.
    pub activity: crate::state::activity::Activity,
    /// Who is being served.
    pub clients: crate::state::sessions::ClientList,
    /// Rings when a connection has ended while a listener waits for that.
    pub room: tokio::sync::Notify,
    /// Who sees requests as they pass.
    pub tails: crate::state::tail::Tails,
    /// Descriptors that waiting connections to servers leave to others.
    pub reserve: descriptors::Reserve,
    /// What happens, for the journal.
    pub events: crate::state::events::Events,
}

/// Makes connections to servers without the network.
pub trait Dialer: std::fmt::Debug + Send + Sync {
    /// Connects to a server.
    ///
    /// # Errors
    /// The server does not accept the connection.
    fn connect(&self, to: SocketAddr) -> std::io::Result<Socket>;
}

impl Process {
    /// One that has just started, without a limit for its connections.
    pub fn new(control: Option<&'static dyn ControlPlane>) -> Self {
        let process = Self { control, threads: 1, ..Self::default() };
        process.allow(u32::MAX);
        process
    }

    /// The state of type `T` that a feature keeps for the life of the process. It starts as the default.
    pub fn extension<T: Any + Default + Send + Sync>(&self) -> &T {
        self.extensions.get()
    }

    /// So many connections are allowed.
    pub fn allow(&self, connections: u32) {
        self.hard_maxconn.store(connections, Ordering::Relaxed);
        self.maxconn.store(connections, Ordering::Relaxed);
        self.reserve.measure();
    }

    /// `tcp-request connection` has let a client in. It counts before its handshake, which is the work that the limits
    /// are for.
    pub fn count_session(&self, tls: bool) {
        self.session_rate.count();
        if tls {
            self.tls_rate.count();
        }
    }

    /// A client was accepted whom rules have yet to let in. Until its shares are dropped it counts for `maxsessrate` and
    /// `maxsslrate`: the next ones are accepted before it is served.
    pub fn expect_session(&self, tls: bool) -> [Option<Arc<()>>; 2] {
        let share = |at: usize| {
            let is_limited = self.rate_limits[at + 1].load(Ordering::Relaxed) > 0;
            is_limited.then(|| Arc::clone(&self.expected[at]))
        };
        [share(0), if tls { share(1) } else { None }]
    }

    /// More new connections than `maxconnrate` and its siblings allow came in the last second. Those that are
    /// [expected](Self::expect_session) count only against who `can_wait`: rules may refuse them all.
    pub fn is_hurried(&self, tls: bool, can_wait: bool) -> bool {
        let rates = [&self.connection_rate, &self.session_rate, &self.tls_rate];
        let counted = if tls { 3 } else { 2 };
        let ahead = |shares: &Arc<()>| if can_wait { Arc::strong_count(shares) - 1 } else { 0 };
        let [sessions, secured] = self.expected.each_ref().map(ahead);
        let rates = rates.into_iter().zip([0, sessions, secured]);
        rates.zip(&self.rate_limits).take(counted).any(|((rate, expected), most)| {
            let most = most.load(Ordering::Relaxed);
            most > 0 && rate.reaches(most.saturating_sub(expected as u32))
        })
    }

    /// From now on requests are served by this configuration.
    pub fn put_in_force(&self, world: &Arc<World>) {
        *lock(&self.current.1) = Arc::downgrade(world);
        self.current.0.store(world.generation, Ordering::Release);
        self.logger.use_backends(world);
        self.availability_changed();
    }

    /// Reports that a frontend or backend may have become able or unable to serve.
    pub(crate) fn availability_changed(&self) {
        if let Some(control) = self.control {
            control.availability_changed(self);
        }
    }

    /// The configuration in force, if this one is older.
    pub fn newer(&self, than: &World) -> Option<Arc<World>> {
        match self.current.0.load(Ordering::Acquire) > than.generation {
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
        self.events.tell_limit("memory-reached", "", || text);
    }
}

/// The servers of a backend, as the choice among them sees them.
pub type Servers = Pool<Arc<ServerState>>;
/// A server, and where it stands in [`Servers`] unless `del server` moves it.
pub type Seat = (usize, Arc<ServerState>);
/// Those who wait for a server, and are told which it is.
pub type Waiters = HashMap<Ticket, Waiter>;

/// What a connection or a refused message keeps of a proxy, without holding its configuration in memory: what `show sess`
/// and `show errors` call it, and the counters of its frontend, in which a connection gives up its place after a reload.
#[derive(Debug)]
pub struct Label {
    /// Its name.
    pub name: Arc<str>,
    /// Its number.
    pub id: u32,
    /// Its mode.
    pub mode: Mode,
    /// What its frontend counts.
    pub(crate) counters: Arc<Counters>,
}

/// A proxy as it runs.
#[derive(Debug)]
pub struct ProxyState {
    /// What the file says.
    pub config: Arc<Proxy>,
    /// A little of that, for who must not keep its lists and certificates in memory.
    pub(crate) label: Arc<Label>,
    /// When its backend had no server. A reload keeps it.
    pub outages: Arc<crate::state::health::record::Outages>,
    /// The last messages that were refused.
    pub errors: Arc<crate::state::errors::Errors>,
    /// What its frontend counts.
    pub front: Arc<Counters>,
    /// What its backend counts.
    pub back: Arc<Counters>,
    /// Its sockets: those of the first `bind` line first.
    pub listening: Vec<Arc<Listening>>,
    /// Stands for what it asks of clients in a handshake of TLS: the frontend that follows it at a reload has the same
    /// one if it asks the same.
    pub demands: Arc<()>,
    /// `disable frontend` and `set maxconn frontend`; 0: as the process.
    /// [`NOBODY`]: an operator wants no new clients.
    pub maxconn: Arc<AtomicU32>,
    /// It takes no new connections (`disable frontend`, `shutdown frontend`).
    pub paused: Arc<AtomicBool>,
    /// With `rate-limit sessions`, each client has a share of it from `accept` until its thread looks at it.
    pub arriving: Arc<()>,
    /// Which server: weights, slots and queue. Held for the moment of a decision only.
    pub pool: Arc<Mutex<Servers>>,
    /// Who waits in the pool's queues. Locked after the pool, never before.
    pub waiters: Arc<Mutex<Waiters>>,
    /// In the order of [`Proxy::servers`].
    pub servers: Vec<Arc<ServerState>>,
    /// Their places by name, made when somebody asks first.
    pub(crate) names: OnceLock<HashMap<Arc<str>, usize>>,
    /// The phases that its requests go through.
    pub(crate) phases: Phases,
    /// What optional features keep for it.
    pub(crate) extensions: SharedExtensions,
    /// Its own stick table.
    pub table: Option<Arc<Table>>,
}

/// What name servers have last answered for a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// This address. Port and weight are those of an SRV record, if there is a weight.
    At(SocketAddr, Option<u32>),
    /// The name does not exist, or other servers have all its addresses.
    Nowhere,
}

/// A server as it runs.
#[derive(Debug)]
pub struct ServerState {
    /// What the file says.
    pub config: Arc<Server>,
    /// What its checks and its agent said last. A reload keeps it if address and check are unchanged.
    pub checks: Arc<crate::state::health::record::Record>,
    /// Where it is now: names are followed, and the API may move it. `None`: not known yet, or no
    /// network address (see `config.address`).
    pub address: Arc<RwLock<Option<SocketAddr>>>,
    /// Device and inode of its unix socket when the files were loaded: a link may lead to another one at the next reload.
    pub(crate) socket_file: Option<(u64, u64)>,
    /// Its port while it has no address: see [`Self::port`].
    pub last_port: AtomicU16,
    /// Where a state file has it, unless `init-addr` sends it elsewhere: of the answers for its name it takes this one.
    pub former: OnceLock<SocketAddr>,
    /// The address that it had before `set server … addr`: as long as its name leads there, the order stands.
    pub overruled: Mutex<Option<IpAddr>>,
    /// `None`: its name is not followed, or has no answer.
    pub resolution: Mutex<Option<Resolution>>,
    /// A reload has kept it down, and no name server has answered since.
    pub awaits_name: AtomicBool,
    /// The host of the SRV record that it has its address from, or had its last one from.
    pub target: Mutex<Option<Arc<str>>>,
    /// Its health, as checks, agents, traffic and operators say. Locked after the pool, never before.
    pub health: Arc<Mutex<Health>>,
    /// What it counts.
    pub counters: Arc<Counters>,
    /// Connections that are kept open for later requests.
    pub idle: Arc<Idle>,
    /// How TLS is spoken with it, or why that cannot be.
    pub tls: Option<Result<Arc<proxy_transport::tls::Connector>, String>>,
}

impl ProxyState {
    /// A number that no other proxy has as long as this one is used; never 0.
    pub fn identity(&self) -> usize {
        Arc::as_ptr(&self.back).addr()
    }

    /// Its server of this name.
    pub fn server(&self, name: &str) -> Option<&ServerState> {
        Some(&self.servers[self.server_named(name)?])
    }

    /// The place in [`Self::servers`] of the one with this name.
    pub(crate) fn server_named(&self, name: &str) -> Option<usize> {
        let all = self.servers.iter().enumerate();
        let places = || all.map(|(place, it)| (Arc::clone(&it.config.name), place)).collect();
        self.names.get_or_init(places).get(name).copied()
    }

    /// The place of a server in the pool, which must be this proxy's. `None`: it is not in it any more.
    pub fn place(&self, pool: &Servers, server: &ServerState) -> Option<usize> {
        pool.find(self.server_named(&server.config.name).unwrap_or(0), |it| it.is(server))
    }

    /// A server has another address: with `hash-key` that is another place on the ring.
    pub fn follow_address(&self, server: &ServerState) {
        let Some(key) = server.ring_key() else { return };
        let mut pool = lock(&self.pool);
        if let Some(place) = self.place(&pool, server) {
            pool.set_key(place, Some(key));
        }
    }
}

impl ServerState {
    /// What `hash-key` makes of it, as HAProxy does. `None`: its `id` counts.
    pub(crate) fn ring_key(&self) -> Option<u32> {
        let seed = match self.config.hash_key {
            HashKey::Id => return None,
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

    /// The server of the same backend and name, perhaps in another generation.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.counters, &other.counters)
    }

    /// A number that no other server has as long as this one is used; never 0.
    pub fn identity(&self) -> usize {
        Arc::as_ptr(&self.counters).addr()
    }

    /// Where it is now.
    pub fn address(&self) -> Option<SocketAddr> {
        *self.address.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same where no client is asked, as by checks. A server without a host (`*:80`) is at 0.0.0.0, which leads to this
    /// machine.
    pub fn own_address(&self) -> Option<SocketAddr> {
        let any = || SocketAddr::from(([0; 4], self.port()));
        self.address().or_else(|| (self.config.address.host == Host::AsAsked).then(any))
    }

    /// Its port, which stays when its name leads elsewhere or nowhere: an operator may have set it. 0: the one that the
    /// client asks.
    pub fn port(&self) -> u16 {
        self.address().map_or_else(|| self.last_port.load(Ordering::Relaxed), |at| at.port())
    }

    /// The same for what tells servers apart. Where it is the client's, this is the offset of the line (`:+1`).
    pub fn port_or_offset(&self) -> i32 {
        match (self.port(), self.config.address.port) {
            (0, Port::Offset(offset)) => offset,
            (port, _) => port.into(),
        }
    }

    /// The value of the cookie by which clients come back to it. With `dynamic` all proxies that share a
    /// key make the same one of its address.
    pub fn cookie(&self, settings: &Cookie) -> Option<Cow<'_, str>> {
        if let Some(own) = &self.config.cookie {
            return Some(Cow::Borrowed(own));
        }
        let number = self.dynamic_cookie(settings, &mut Vec::new())?;
        Some(Cow::Owned(format!("{number:016x}")))
    }

    /// The number in a `dynamic` cookie. Who asks many servers gives each the same `scratch`.
    pub(crate) fn dynamic_cookie(&self, settings: &Cookie, scratch: &mut Vec<u8>) -> Option<u64> {
        let key = settings.dynamic.as_ref().filter(|key| !key.is_empty())?;
        let at = self.own_address()?;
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

/// A soft stop waits as long as there is one.
pub struct Awaited(Arc<Process>);

impl Awaited {
    pub fn begin(process: &Arc<Process>) -> Self {
        process.awaited.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(process))
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.0.awaited.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The time as `balance` wants it.
pub fn time() -> balance::Time {
    balance::Time::from_millis(clock::now())
}
