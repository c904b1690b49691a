//! The state of the process as expressions see it.

use std::cell::RefCell;
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use findings::source::Span;
use haproxy_cfg::model::action::Set;
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_select::select::Usable;
use proxy_select::stick::Table;
use sample::inputs::{
    self, Call, Capacity, ProcessStatus, ProxyStatus, ServerStatus, SocketId, TcpState,
    TransportInfo,
};
use sample::variables::{Conditions, Name, SizeLimits, Variables};
use sample::{JweAlgorithms, JwtCertificate, Needs, NoJwtCertificate, Value};

use super::{Generation, ProxyState};

/// Whether this machine has the address.
pub(crate) fn is_local(mut address: SocketAddr) -> bool {
    address.set_ip(address.ip().to_canonical());
    address.set_port(0);
    match address {
        // With `ip_nonlocal_bind` any address can be bound, but no route starts at a foreign one.
        SocketAddr::V4(_) => UdpSocket::bind(address).and_then(|it| it.connect(address)).is_ok(),
        // An IPv6 route may start at a foreign address, but the kernel reaches a local one from that same address.
        SocketAddr::V6(_) => {
            let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0));
            socket.is_ok_and(|it| is_reached_from_itself(&it, address))
        }
    }
}

/// Connects a new socket to the address, and returns whether that becomes its source address too.
pub(crate) fn is_reached_from_itself(socket: &UdpSocket, address: SocketAddr) -> bool {
    let from = socket.connect(address).and_then(|()| socket.local_addr());
    from.is_ok_and(|from| from.ip() == address.ip())
}

impl Generation {
    /// Calls `evaluate` with the inputs that expressions have when there is no client.
    pub(crate) fn without_connection<T>(
        &self,
        variables: &RefCell<Variables>,
        evaluate: impl FnOnce(&inputs::Inputs<'_>) -> T,
    ) -> T {
        inputs::Inputs::without_connection(self, variables, evaluate)
    }

    /// `set-var` and `set-var-fmt` of `global`.
    pub fn set_variables(&self, variables: &[(Name, Set, Conditions)]) {
        for (name, set, when) in variables {
            let value = self.without_connection(&RefCell::default(), |inputs| match set {
                Set::Expression(expression) => {
                    expression.eval(inputs).value().map(Value::into_owned)
                }
                Set::Format(format) => {
                    let mut text = Vec::new();
                    format.render(inputs, &mut text);
                    Some(Value::Text(text.into()))
                }
            });
            let mut all = lock(&self.variables);
            if let Some(value) = value.filter(|new| when.admit(&mut all, name, new)) {
                all.set(name, value);
            }
        }
    }

    /// The identifier with which expressions query the kernel about a connection. `None`: no expression does.
    pub fn socket_id(&self, socket: &socket2::Socket) -> Option<Box<TransportInfo>> {
        let is_wanted = self.config.needs.contains(Needs::SOCKET);
        let cookie = is_wanted.then(|| sys::accept::cookie(socket))?.ok()?;
        Some(Box::new(TransportInfo::Socket(SocketId { descriptor: socket.as_raw_fd(), cookie })))
    }

    /// Whether the process is stopping and this client should be closed at the next opportunity. With
    /// `close-spread-time`, clients are picked at random over that period.
    pub(crate) fn should_close_client(&self) -> bool {
        if !self.process.stopping.load(Relaxed) {
            return false;
        }
        let Some(window) = self.config.global.close_spread else { return true };
        let window = window.as_millis() as u64;
        let age = self
            .process
            .stopping_since
            .get()
            .map_or(0, |since| clock::now().saturating_sub(*since));
        age >= window || fastrand::u64(0..window) < age
    }

    /// How much of a body agents get: what HAProxy's buffer holds beside the head and its reserve. With more, a message
    /// with head and body would not fit into a frame.
    pub(crate) fn body_capacity(&self, head: &http::Head) -> usize {
        let tune = &self.config.global.tune;
        let reserve = tune.rewrite.max(MIN_RESERVE.min(tune.buffer / 4));
        tune.buffer.saturating_sub(reserve + buffer_usage(head))
    }

    /// The proxy with this name; a backend is preferred to a frontend.
    pub fn proxy(&self, name: &str) -> Option<&Arc<ProxyState>> {
        self.backend(name).or_else(|| self.frontend(name))
    }
}

/// The name of this machine, cached at first use: `hostname` and `%H`.
fn host() -> &'static str {
    static NAME: OnceLock<String> = OnceLock::new();
    NAME.get_or_init(sys::users::host_name)
}

impl inputs::ProcessView for Generation {
    fn proxy(&self, name: &str) -> Option<ProxyStatus> {
        let proxy = Self::proxy(self, name)?;
        // A frontend and a backend may have the same name.
        let front = self.frontend(name).unwrap_or(proxy);
        let pool = lock(&proxy.pool);
        Some(ProxyStatus {
            frontend_id: front.config.id,
            backend_id: proxy.config.id,
            frontend_sessions: front.front.sessions.load(Relaxed),
            backend_sessions: proxy.back.sessions.load(Relaxed),
            frontend_session_rate: front.front.session_rate.read(),
            frontend_request_rate: front.front.request_rate.read(),
            backend_session_rate: proxy.back.session_rate.read(),
            usable_servers: pool.in_use().len() as u32,
            queued: pool.queued_anywhere() as u32,
            total_weight: pool.total_weight(),
            timeouts: {
                let (front, back) = (&front.config.timeouts, &proxy.config.timeouts);
                let millis = |time: Option<Duration>| time.unwrap_or_default().as_millis() as u64;
                inputs::Timeouts {
                    client: millis(front.client),
                    server: millis(back.server),
                    tunnel: millis(back.tunnel),
                    connect: millis(back.connect),
                    queue: millis(back.queue.or(back.connect)),
                    frontend_tarpit: millis(front.tarpit),
                    backend_tarpit: millis(back.tarpit.or(back.connect)),
                }
            },
        })
    }

    fn has_frontend(&self, name: &str) -> bool {
        self.frontend(name).is_some()
    }

    fn capacity(&self, backend: &str) -> Option<Capacity> {
        let pool = lock(&Self::proxy(self, backend)?.pool);
        let slots = |index: usize| Some(pool.limit(index)?.saturating_sub(pool.served(index)));
        // Backups and drained servers count too, with `maxconn` as configured.
        let members = (0..).map_while(|index| Some((index, pool.member(index)?)));
        let free_capacity = members.filter(|(_, it)| it.usable != Usable::No).map(|(index, it)| {
            let taken = pool.served(index) + pool.queued_at(index) as u32;
            (it.maxconn > 0 && it.maxqueue > 0)
                .then(|| (it.maxconn + it.maxqueue).saturating_sub(taken))
        });
        let free_slots = pool.in_use().iter().map(|&index| slots(index)).sum();
        Some(Capacity { free_slots, free_capacity: free_capacity.sum() })
    }

    fn server(&self, backend: &str, server: &str) -> Option<ServerStatus> {
        let proxy = self.backend(backend)?;
        let index = proxy.server_index(server)?;
        let state = &proxy.servers[index];
        let pool = lock(&proxy.pool);
        // A request that outlasts `del server` shares the pool, in which servers have moved.
        let index = pool.find(index, |it| it.is(state)).unwrap_or(usize::MAX);
        Some(ServerStatus {
            id: state.config.id,
            up: pool.member(index).is_some_and(|member| member.usable != Usable::No),
            sessions: state.counters.sessions.load(Relaxed),
            queued: pool.queued_at(index) as u32,
            session_rate: state.counters.session_rate.read(),
            weight: pool.weight(index),
            user_weight: pool.member(index).map_or(state.config.weight, |member| member.weight),
            initial_weight: state.config.weight,
            idle: state.idle.count(),
            free: pool.limit(index).map(|limit| limit.saturating_sub(pool.served(index))),
        })
    }

    fn table(&self, name: &str) -> Option<Arc<Table>> {
        self.tables.get(name).cloned()
    }

    fn process_variables(&self) -> &Mutex<Variables> {
        &self.variables
    }

    fn body_length(&self, head: &http::Head, received: usize) -> usize {
        let room = self.body_capacity(head);
        let is_truncated = received > room && self.features.has_agents;
        if is_truncated { room } else { received }
    }

    fn size_limits(&self) -> SizeLimits {
        self.config.global.tune.variables
    }

    fn conversions(&self) -> sample::inputs::Conversions {
        use haproxy_cfg::Change::{JsonArrays, JwtPss, MissingWord};
        let version = self.config.global.version;
        sample::inputs::Conversions {
            json_arrays: version.has(JsonArrays),
            jwt_pss: version.has(JwtPss),
            missing_word_fails: version.has(MissingWord),
        }
    }

    fn table_time(&self) -> proxy_select::Time {
        crate::state::time()
    }

    fn process(&self) -> ProcessStatus {
        ProcessStatus {
            stopping: self.process.stop_requested.load(Relaxed),
            threads: self.process.threads,
            thread: proxy_io::thread::current_number(),
            host: host().into(),
            connections: self.process.connections.load(Relaxed),
            quic: cfg!(feature = "http3") && !self.config.global.tune.quic.off,
            cpu_usage: 100 - self.process.activity.idle(),
            uptime: clock::start().elapsed(),
        }
    }

    fn work(&self) -> (u64, u64) {
        proxy_io::profile::now()
    }

    fn waited(&self) -> u64 {
        proxy_io::profile::waited()
    }

    fn tcp(&self, socket: SocketId) -> Option<TcpState> {
        let state = sys::accept::tcp_state(socket.descriptor, socket.cookie)?;
        Some(TcpState {
            round_trip: (state.tcpi_rtt, state.tcpi_rttvar),
            unacknowledged: state.tcpi_unacked,
            selective: state.tcpi_sacked,
            retransmitted: state.tcpi_retrans,
            forward: state.tcpi_fackets,
            lost: state.tcpi_lost,
            reordering: state.tcpi_reordering,
        })
    }

    fn saved_syn(&self, socket: SocketId) -> Option<Vec<u8>> {
        sys::accept::saved_syn(socket.descriptor, socket.cookie)
    }

    fn jwt_certificate(&self, name: &str) -> Result<&JwtCertificate, NoJwtCertificate> {
        let stored = self.config.stored_certificates.get(name).ok_or(NoJwtCertificate::Unknown)?;
        stored.jwt.as_deref().ok_or(NoJwtCertificate::Disabled)
    }

    fn jwe_algorithms(&self) -> JweAlgorithms {
        self.config.global.jwe_algorithms
    }

    fn is_local(&self, address: SocketAddr) -> bool {
        is_local(address)
    }

    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn line(&self, span: Span) -> Option<(String, u32)> {
        let sources = &self.config.sources;
        let (_, file) = sources.files().find(|(id, _)| *id == span.file)?;
        Some((file.path().display().to_string(), file.location(span.start).line))
    }

    fn application(&self, proxy: &str) -> Option<[Arc<str>; 2]> {
        let application = Self::proxy(self, proxy)?.config.application.as_ref()?;
        let index = application.index.as_deref().unwrap_or_default();
        Some([application.root.as_str().into(), index.into()])
    }

    fn slot(&self, frontend: &str, of_response: bool, slot: usize) -> Option<usize> {
        let front = &self.frontend(frontend)?.config;
        let slots = if of_response { &front.captured_response } else { &front.captured_request };
        slots.get(slot).map(|slot| slot.length)
    }

    fn line_number(&self, frontend: &str, counts: bool) -> u64 {
        let front = self.frontend(frontend);
        front.map_or(0, |front| front.front.numbered_lines.fetch_add(counts.into(), Relaxed))
    }

    fn default_backend(&self, frontend: &str) -> Option<Arc<str>> {
        let front = self.frontend(frontend)?;
        let back = self.proxies.get(self.config.index_of(front.config.default_backend?)?)?;
        Some(Arc::clone(&back.config.name))
    }

    fn script(&self, call: Call<'_>, inputs: &inputs::Inputs<'_>) -> Option<Value<'static>> {
        (self.call_script)(self, call, inputs)
    }

    fn debug(&self, sink: &str, line: &[u8]) {
        self.logger().debug(&self.config, sink, line);
    }

    fn utc_offset(&self, at: SystemTime) -> i32 {
        let seconds = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        sys::logging::Local::of(seconds).offset * 60
    }
}

/// Bytes of a frame that head and body leave to other arguments, however small `tune.maxrewrite` is.
const MIN_RESERVE: usize = 1024;
/// HAProxy's buffer overhead in bytes for a message, and for each of its headers. These bytes too are left to other
/// arguments.
const OVERHEAD: (usize, usize) = (72, 8);

/// The bytes that a head takes of HAProxy's buffer.
pub(crate) fn buffer_usage(head: &http::Head) -> usize {
    OVERHEAD.0 + OVERHEAD.1 * head.headers().len() + head.size()
}
