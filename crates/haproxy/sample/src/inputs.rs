//! The inputs of an expression: connections, messages, variables and process state. The proxy supplies real values;
//! `standfast try` supplies simulated ones.

use std::any::Any;
use std::cell::RefCell;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use findings::source::Span;
use http::Head;
use proxy_select::Time;
use proxy_select::stick::Table;

use crate::handshake::ClientHello;
use crate::origin::LogLine;
use crate::path_forms::PathForm;
use crate::pattern::TooManySteps;
use crate::record::{Record, RuleError, UniqueId};
use crate::value::Value;
use crate::variables::{Conditions, Name, Scope, SizeLimits, Variables};
use crate::{JweAlgorithms, JwtCertificate, NoJwtCertificate};

/// The built-in ring. The converter `debug` writes to it unless it names another sink.
pub const DEFAULT_RING: &str = "buf0";

/// Everything that an expression can read. Parts that are not available at this point are `None`.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    /// The process: proxies, servers, tables.
    pub process: &'a dyn ProcessView,
    /// The client's connection.
    pub client: &'a Connection,
    /// The connection to the server.
    pub server: Option<&'a Connection>,
    /// The name of the frontend (or `listen`) that accepted the connection.
    pub frontend: &'a str,
    /// Name of the backend, once it is chosen.
    pub backend: Option<&'a str>,
    /// Name of the server, once it is chosen.
    pub server_name: Option<&'a str>,
    /// The request, as it is after the rules so far.
    pub request: Option<&'a Head>,
    /// A normalized form of the path, which fetches read instead of the original.
    pub form: Option<PathForm<'a>>,
    /// There is no request yet, but the stream may start with one, so fetches of the request wait.
    pub request_follows: bool,
    /// More of a body may arrive, or `inspect-delay` has not expired, so `wait_end` waits.
    pub body_follows: bool,
    /// The response, as it is after the rules so far.
    pub response: Option<&'a Head>,
    /// The first bytes of the request body or, in response rules, of the response body.
    pub body: Bytes<'a>,
    /// Bytes of the stream that are inspected by `tcp-request content` and `tcp-response content`.
    pub payload: Bytes<'a>,
    /// Variables of all scopes.
    pub variables: &'a RefCell<Variables>,
    /// The entries tracked by `track-sc0` to `track-sc2`, or more with `tune.stick-counters`.
    pub tracked: &'a [Option<Tracked>],
    /// The request's log record so far.
    pub record: &'a Record,
    /// Values of `capture request header` and `http-request capture`, by slot.
    pub captured_request: &'a [Option<Vec<u8>>],
    /// Values of `capture response header` and `http-response capture`, by slot.
    pub captured_response: &'a [Option<Vec<u8>>],
    /// It is the first request of its connection.
    pub first_request: bool,
    /// Collects the values that conditions test, for `standfast try`.
    pub acl_trace: Option<&'a RefCell<Vec<AclTrace>>>,
    /// The per-request settings that rules have changed.
    pub overrides: &'a Overrides,
    /// The data that scripts store with the request.
    pub private: &'a RefCell<Option<Box<dyn Any>>>,
    /// The log line that is being written, if any.
    pub log_line: Option<&'a LogLine>,
}

impl Inputs<'_> {
    /// Calls `evaluate` with the inputs that expressions have when there is no client.
    pub fn without_connection<T>(
        process: &dyn ProcessView,
        variables: &RefCell<Variables>,
        evaluate: impl FnOnce(&Inputs<'_>) -> T,
    ) -> T {
        evaluate(&Inputs {
            process,
            client: &Connection::default(),
            server: None,
            frontend: "",
            backend: None,
            server_name: None,
            request: None,
            form: None,
            request_follows: false,
            body_follows: false,
            response: None,
            body: Bytes::default(),
            payload: Bytes::default(),
            variables,
            tracked: &[],
            record: &Record::new("".into(), process.now(), false),
            captured_request: &[],
            captured_response: &[],
            first_request: true,
            overrides: &Overrides::default(),
            private: &RefCell::default(),
            acl_trace: None,
            log_line: None,
        })
    }

    /// Unwraps the result of a search. If it exceeded its step limit, sets [`Record::rule_error`].
    pub fn checked<T>(&self, result: Result<T, TooManySteps>) -> Option<T> {
        result.inspect_err(|_| self.record.rule_error.set(Some(RuleError::Regex))).ok()
    }

    /// The value of a variable of any scope.
    pub fn variable(&self, name: &Name) -> Option<Value<'static>> {
        crate::fetch::state::variable(self, name)
    }

    /// [`Conditions::admit`] for a variable of any scope.
    pub fn admits(&self, when: &Conditions, name: &Name, new: &Value<'_>) -> bool {
        if name.scope == Scope::Process {
            let mut all =
                self.process.process_variables().lock().unwrap_or_else(PoisonError::into_inner);
            return when.admit(&mut all, name, new);
        }
        when.admit(&mut self.variables.borrow_mut(), name, new)
    }

    /// `unique-id`
    pub fn unique_id(&self) -> Option<Vec<u8>> {
        // The ID is absent while it is generated, so a format that refers to itself does not recurse.
        let mut id = self.record.unique_id.take();
        if let UniqueId::From(format) = &id {
            let mut made = Vec::new();
            // The ID belongs to the request, even if it is generated late: `hdr()` must not read the response.
            format.render(&Inputs { response: None, ..*self }, &mut made);
            id = UniqueId::Made(made);
        }
        let found = match &id {
            UniqueId::Made(made) => Some(made.clone()),
            _ => None,
        };
        self.record.unique_id.replace(id);
        found
    }
}

/// One value that an ACL line tested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclTrace {
    /// The criterion, as in `path_beg`.
    pub criterion: String,
    /// The fetched value, if any.
    pub found: Option<Vec<u8>>,
    pub matches: bool,
    /// The pattern that matches it.
    pub pattern: Option<String>,
}

/// A call of a script's function.
#[derive(Clone, Debug)]
pub struct Call<'a> {
    /// Its name, without `lua.`.
    pub name: &'a str,
    /// The input of a converter; `None` for a fetch.
    pub input: Option<Value<'a>>,
    /// The arguments, as they are written.
    pub args: Vec<Vec<u8>>,
}

/// What holds up the processing of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The rule at this location.
    Rule(Span),
    /// `option http-buffer-request`
    RequestBody,
    /// An SPOE agent.
    Agent,
}

/// The settings that rules have changed for one request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overrides {
    /// `set-priority-class` and `set-priority-offset`
    pub priority: (i32, i32),
    /// `set-timeout server` and `set-timeout tunnel`, in milliseconds.
    pub timeouts: (Option<u64>, Option<u64>),
    /// `set-timeout client`, in milliseconds.
    pub client_timeout: Option<u64>,
    /// `set-timeout connect`, in milliseconds.
    pub connect_timeout: Option<u64>,
    /// `set-timeout queue`, in milliseconds.
    pub queue_timeout: Option<u64>,
    /// `set-timeout tarpit`, in milliseconds.
    pub tarpit_timeout: Option<u64>,
    /// `disable-l7-retry`
    pub no_retry: bool,
    /// `set-retries`
    pub retries: Option<u32>,
    /// `set-bc-tos` and `set-bc-mark`
    pub server_marks: (Option<u8>, Option<u32>),
    /// `set-log-level`: 0 to 7; `Some(None)`: nothing is logged.
    pub log_level: Option<Option<u8>>,
    /// The last rule that ended its list (`last_rule_file`, `last_rule_line`).
    pub last_rule: Option<Span>,
    /// What the request is waiting for (`waiting_entity`).
    pub waiting: Option<Waiting>,
    /// The size limits of the request body and the response body at the time that they were sent to SPOE agents.
    pub body_limits: [Option<usize>; 2],
}

/// Bytes, and whether more may follow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bytes<'a> {
    /// The bytes received so far.
    pub data: &'a [u8],
    /// No more bytes will arrive.
    pub complete: bool,
}

/// A stick table entry that a connection tracks.
#[derive(Clone, Debug)]
pub struct Tracked {
    pub table: Arc<Table>,
    pub key: proxy_select::stick::Key,
}

/// One connection, on either side.
#[derive(Clone, Debug, Default)]
pub struct Connection {
    /// The client's address, or ours on a server connection. `None` for Unix sockets. A PROXY header or a rule may have
    /// replaced the real address: see [`Self::origin`].
    pub source: Option<SocketAddr>,
    /// The destination address, which may have been replaced in the same way.
    pub destination: Option<SocketAddr>,
    /// The address of an IPv4 client that connected to an IPv6 socket.
    pub mapped: Option<Ipv4Addr>,
    /// The real addresses and the PROXY header's data. `None`: the addresses above are the real ones.
    pub origin: Option<Box<Origin>>,
    /// The `id` of the `bind` line that accepted it.
    pub listener: u32,
    /// The `name` of that line. A thin pointer, because each idle client stores one.
    pub listener_name: Option<Arc<String>>,
    /// A PROXY protocol header was received.
    pub proxied: bool,
    /// Its TLS session. The streams of a connection share it.
    pub tls: Option<Arc<Tls>>,
    /// Number of the error that ended its handshake, 0 if none did (`fc_err`).
    pub error: u8,
    /// OpenSSL's error code for the handshake, 0 if there was none (`ssl_fc_err`).
    pub tls_error: u32,
    /// The transport, if an expression reads its round-trip times or losses.
    pub transport: Option<Box<TransportInfo>>,
}

/// The state of a request's stream and of its connection. In HTTP/1, each request is a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamStatus {
    /// The stream's ID; in HTTP/1, the number of earlier requests.
    pub id: u64,
    /// The code of the peer's `RST_STREAM` or `STOP_SENDING`.
    pub reset_code: Option<u64>,
    /// The connection's open streams.
    pub streams: u32,
    /// The connection's limit of concurrent streams.
    pub max_streams: u32,
    /// The protocol violations on the connection.
    pub glitches: u32,
}

impl Default for StreamStatus {
    /// A connection without multiplexing.
    fn default() -> Self {
        Self { id: 0, reset_code: None, streams: 1, max_streams: 1, glitches: 0 }
    }
}

/// Reads the current state of a stream.
pub trait StreamProbe: fmt::Debug + Send + Sync {
    /// The state now, or when the stream ended.
    fn status(&self) -> StreamStatus;
}

impl StreamProbe for StreamStatus {
    fn status(&self) -> StreamStatus {
        *self
    }
}

/// The streams of a request.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    /// The client's stream.
    pub client: Option<Arc<dyn StreamProbe>>,
    /// The stream to the server, once the request is sent.
    pub server: Option<Arc<dyn StreamProbe>>,
}

/// A client connection's real addresses, from before a PROXY header or a rule changed them, and the header's data.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// `fc_src`
    pub source: Option<SocketAddr>,
    /// `fc_dst`
    pub destination: Option<SocketAddr>,
    /// `fc_pp_authority`
    pub authority: Option<Vec<u8>>,
    /// `fc_pp_unique_id`
    pub unique_id: Option<Vec<u8>>,
    /// The network namespace in which the client is.
    pub namespace: Option<String>,
    /// `fc_pp_tlv`: the raw TLVs of the PROXY header. The streams of a connection share them.
    pub options: Option<Arc<[u8]>>,
}

impl Connection {
    /// The real source and destination addresses.
    pub fn ends(&self) -> (Option<SocketAddr>, Option<SocketAddr>) {
        match &self.origin {
            Some(origin) => (origin.source, origin.destination),
            None => (self.source, self.destination),
        }
    }

    /// Saves the real addresses. Call this before overwriting `source` or `destination`.
    pub fn keep_origin(&mut self) -> &mut Origin {
        let Self { source, destination, origin, .. } = self;
        origin.get_or_insert_with(|| {
            Box::new(Origin { source: *source, destination: *destination, ..Origin::default() })
        })
    }
}

/// The properties of a TLS session.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// `TLSv1.3`, `TLSv1.2`, `TLSv1.1`, `TLSv1`
    pub version: &'static str,
    /// OpenSSL's name: `TLS_AES_256_GCM_SHA384`, `ECDHE-RSA-AES128-GCM-SHA256`.
    pub cipher: String,
    /// Bits of the cipher's key.
    pub key_bits: u32,
    /// The group of the key exchange, by OpenSSL's name in capitals; empty: there was none.
    pub curve: &'static str,
    /// The negotiated protocol.
    pub alpn: Option<Vec<u8>>,
    /// The server name that the client requested (SNI).
    pub sni: Option<String>,
    /// The handshake resumed an earlier session.
    pub resumed: bool,
    /// The peer's certificates in DER, leaf first.
    pub peer: Vec<Vec<u8>>,
    /// Our own certificate in DER.
    pub own: Arc<[u8]>,
    /// Our certificate's name in `show ssl cert`; `None` if it was generated for this client.
    pub own_name: Option<Arc<str>>,
    /// The client's hello; `None` without `tune.ssl.capture-buffer-size`.
    pub hello: Option<Box<Offer>>,
    /// Random values and secrets, if an expression reads them.
    pub keys: Option<Box<Keys>>,
    /// The verification errors of the peer's certificate chain.
    pub verified: Verified,
    /// The CAs that verified the client's certificate.
    pub trust: Option<Arc<Trust>>,
}

/// OpenSSL's verification error codes for a certificate chain; 0: no error.
#[derive(Clone, Copy, Debug, Default)]
pub struct Verified {
    /// `ssl_c_err`: the first error of the leaf certificate.
    pub own: u32,
    /// `ssl_c_ca_err`: the first error of a CA certificate.
    pub ca: u32,
    /// `ssl_c_ca_err_depth`: the depth of that CA certificate.
    pub depth: u8,
    /// `ssl_c_verify`: the last error in the chain.
    pub last: u32,
    /// The last error belongs to a CA certificate.
    pub is_last_from_ca: bool,
}

/// The CAs of `ca-file`.
pub trait CaVerifier: fmt::Debug + Send + Sync {
    /// The name of the CA at which a client's chain ends, in DER.
    fn root(&self, chain: &[Vec<u8>]) -> Option<Vec<u8>>;

    /// Whether a client's chain is valid, without ignoring any error.
    fn is_valid(&self, chain: &[Vec<u8>]) -> bool;
}

/// The CAs of one session. The root is looked up lazily and only once, because that verifies signatures.
#[derive(Debug)]
pub struct Trust {
    authorities: Arc<dyn CaVerifier>,
    root: OnceLock<Option<Vec<u8>>>,
    /// The results of [`Tls::is_trusted_by`] for other CAs.
    others: Mutex<Vec<(Weak<dyn CaVerifier>, bool)>>,
}

impl Trust {
    pub fn new(authorities: Arc<dyn CaVerifier>) -> Self {
        Self { authorities, root: OnceLock::new(), others: Mutex::default() }
    }
}

impl Tls {
    /// `ssl_c_r_dn`: the name of the CA in `ca-file` at which the peer's chain ends, in DER.
    pub fn root(&self) -> Option<&[u8]> {
        let Trust { authorities, root, .. } = self.trust.as_deref()?;
        root.get_or_init(|| authorities.root(&self.peer)).as_deref()
    }

    /// Whether the client's certificate passes these CAs. Unless they verified it in the handshake, it must have no
    /// error at all: rules see only the errors of the handshake. Signatures are checked once for each session.
    pub fn is_trusted_by(&self, cas: &Arc<dyn CaVerifier>) -> bool {
        let Some(trust) = &self.trust else { return false };
        if Arc::ptr_eq(&trust.authorities, cas) {
            return true;
        }
        let cas_id = Arc::downgrade(cas);
        let mut others = trust.others.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, is_valid)) = others.iter().find(|(known, _)| known.ptr_eq(&cas_id)) {
            return *is_valid;
        }
        let is_valid = cas.is_valid(&self.peer);
        others.retain(|(known, _)| known.strong_count() > 0);
        others.push((cas_id, is_valid));
        is_valid
    }
}

/// The parameters that a client offered in its TLS handshake.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    /// The ClientHello, truncated to `tune.ssl.capture-buffer-size`.
    pub hello: ClientHello,
    /// `ssl_fc_cipherlist_xxh`: the hash of the untruncated cipher list.
    pub digest: u64,
}

/// The random values and secrets of a TLS session, for decrypting captured traffic.
#[derive(Clone, Default)]
pub struct Keys {
    /// `ssl_fc_client_random`
    pub client: Vec<u8>,
    /// `ssl_fc_server_random`
    pub server: Vec<u8>,
    /// `ssl_fc_session_id`
    pub session: Vec<u8>,
    /// Secrets by their labels in a key log file (`CLIENT_TRAFFIC_SECRET_0`). `CLIENT_RANDOM` is the master secret of
    /// TLS 1.2.
    pub secrets: Vec<(String, Vec<u8>)>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Keys(…)")
    }
}

impl Keys {
    /// The secret with this label.
    pub fn secret(&self, label: &str) -> Option<&[u8]> {
        let known = self.secrets.iter().find(|(known, _)| known == label);
        known.map(|(_, secret)| secret.as_slice())
    }
}

/// The kernel's statistics for a TCP connection (`TCP_INFO`). Times are in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpState {
    /// The round-trip time and its variance.
    pub round_trip: (u32, u32),
    /// Unacknowledged segments.
    pub unacknowledged: u32,
    /// Selectively acknowledged segments.
    pub selective: u32,
    /// Retransmitted segments in flight.
    pub retransmitted: u32,
    /// Forward-acknowledged segments (`tcpi_fackets`).
    pub forward: u32,
    /// Segments that are presumed lost.
    pub lost: u32,
    /// The reordering distance, in segments.
    pub reordering: u32,
}

/// The transport of a connection, for fetches such as `fc_rtt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportInfo {
    /// A TCP socket, whose statistics the kernel provides.
    Socket(SocketId),
    /// QUIC, with the round-trip time in microseconds at the start of the session or request.
    Quic(u32),
}

/// Identifies a socket by its descriptor and its cookie, which the kernel never reuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketId {
    /// The descriptor; another socket may have it later.
    pub descriptor: i32,
    /// `SO_COOKIE`
    pub cookie: u64,
}

/// What converters do differently in later versions of HAProxy. The default is 2.6.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conversions {
    /// `json_query` returns arrays.
    pub json_arrays: bool,
    /// `jwt_verify` accepts `PS256`, `PS384` and `PS512`.
    pub jwt_pss: bool,
    /// `word` returns nothing for a missing word, instead of an empty string.
    pub missing_word_fails: bool,
}

/// The state of the process, for fetches such as `nbsrv`, `be_conn`, `table_http_req_rate`.
pub trait ProcessView {
    /// A proxy's state by its name.
    fn proxy(&self, name: &str) -> Option<ProxyStatus>;
    /// Whether a frontend has this name.
    fn has_frontend(&self, _name: &str) -> bool {
        false
    }
    /// The spare capacity of a backend. This iterates over all its servers.
    fn capacity(&self, _backend: &str) -> Option<Capacity> {
        None
    }
    /// A server's state.
    fn server(&self, backend: &str, server: &str) -> Option<ServerStatus>;
    /// A stick table by the name of its proxy, `peers` section or `section/name`.
    fn table(&self, name: &str) -> Option<Arc<Table>>;
    /// The time on the stick tables' clock, which excludes periods in which the process was suspended.
    fn table_time(&self) -> Time;
    /// Variables of scope `proc`.
    fn process_variables(&self) -> &std::sync::Mutex<Variables>;
    /// How many of the `received` body bytes count for `req.body_len` before SPOE agents are called: no more than the
    /// agents would get. Rules use it to detect that agents see only part of a body.
    fn body_length(&self, _head: &Head, received: usize) -> usize {
        received
    }
    /// The size limits for variables.
    fn size_limits(&self) -> SizeLimits {
        SizeLimits::default()
    }
    /// How the converters behave in the HAProxy version in effect.
    fn conversions(&self) -> Conversions {
        Conversions::default()
    }
    /// The state of the process itself.
    fn process(&self) -> ProcessStatus;
    /// How often the request's task was polled, and the nanoseconds that this took, if profiling is on.
    fn work(&self) -> (u64, u64) {
        (0, 0)
    }
    /// The nanoseconds that the task was runnable but waiting, if profiling is on.
    fn waited(&self) -> u64 {
        0
    }
    /// The kernel's statistics for a connection.
    fn tcp(&self, _socket: SocketId) -> Option<TcpState> {
        None
    }
    /// The headers of a connection's SYN packet, if `tcp-ss` has saved them and they were not read before.
    fn saved_syn(&self, _socket: SocketId) -> Option<Vec<u8>> {
        None
    }
    /// A certificate for JWTs, by its name in the runtime API.
    ///
    /// # Errors
    /// There is none, or it may not be used for JWTs.
    fn jwt_certificate(&self, _name: &str) -> Result<&JwtCertificate, NoJwtCertificate> {
        Err(NoJwtCertificate::Unknown)
    }
    /// `jwt.decrypt_alg_list` and `jwt.decrypt_enc_list`
    fn jwe_algorithms(&self) -> JweAlgorithms {
        JweAlgorithms::default()
    }
    /// Whether this machine has the address.
    fn is_local(&self, address: SocketAddr) -> bool {
        address.ip().to_canonical().is_loopback()
    }
    fn now(&self) -> SystemTime;
    /// How far local time is ahead of UTC at a moment, in seconds.
    fn utc_offset(&self, at: SystemTime) -> i32;
    /// The file and line of a span in the configuration.
    fn line(&self, _span: Span) -> Option<(String, u32)> {
        None
    }
    /// Calls a Lua fetch or converter. `None`: it returned no value.
    fn script(&self, _call: Call<'_>, _inputs: &Inputs<'_>) -> Option<Value<'static>> {
        None
    }
    /// Writes a line of the converter `debug` to `stdout`, `stderr` or a ring.
    fn debug(&self, _sink: &str, _line: &[u8]) {}
    /// The document root and index of a proxy's FastCGI application.
    fn application(&self, _proxy: &str) -> Option<[Arc<str>; 2]> {
        None
    }
    /// The size of a frontend's capture slot. `None`: there is no such slot.
    fn slot(&self, _frontend: &str, _of_response: bool, _slot: usize) -> Option<usize> {
        None
    }
    /// The number of earlier log lines of a frontend (`%lc`). With `counts`, the counter is incremented.
    fn line_number(&self, _frontend: &str, _counts: bool) -> u64 {
        0
    }
    /// `default_backend` of a frontend.
    fn default_backend(&self, _frontend: &str) -> Option<Arc<str>> {
        None
    }
}

/// The state of a proxy's frontend and backend, which may be two sections of the same name.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyStatus {
    pub frontend_id: u32,
    pub backend_id: u32,
    /// Current sessions.
    pub frontend_sessions: u32,
    pub backend_sessions: u32,
    /// Frontend sessions started in the last second.
    pub frontend_session_rate: u32,
    pub frontend_request_rate: u32,
    /// Backend sessions started in the last second.
    pub backend_session_rate: u32,
    /// Servers that can be used.
    pub usable_servers: u32,
    /// Queued requests, in the backend and at its servers.
    pub queued: u32,
    /// Sum of the weights of servers in use.
    pub total_weight: u32,
    pub timeouts: Timeouts,
}

/// The timeouts of a proxy in milliseconds; 0 for one that is not set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeouts {
    /// `timeout client`
    pub client: u64,
    /// `timeout server`
    pub server: u64,
    /// `timeout tunnel`
    pub tunnel: u64,
    /// `timeout connect`
    pub connect: u64,
    /// `timeout queue`, or else `timeout connect`.
    pub queue: u64,
    /// `timeout tarpit` of its frontend.
    pub frontend_tarpit: u64,
    /// `timeout tarpit` of its backend.
    pub backend_tarpit: u64,
}

/// The spare capacity of a backend's servers.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// Free connection slots, from the sum of their `maxconn`. `None`: unlimited.
    pub free_slots: Option<u32>,
    /// Free connection and queue slots, including `maxqueue`. `None`: one of them is unlimited.
    pub free_capacity: Option<u32>,
}

/// The state of a server.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerStatus {
    pub id: u32,
    /// The server is usable.
    pub up: bool,
    /// Current requests.
    pub sessions: u32,
    /// Queued requests.
    pub queued: u32,
    /// Sessions started in the last second.
    pub session_rate: u32,
    /// The effective weight, which is reduced during `slowstart`.
    pub weight: u32,
    /// The weight that was last set.
    pub user_weight: u32,
    /// The weight in the configuration.
    pub initial_weight: u32,
    /// Idle connections kept for reuse.
    pub idle: u32,
    /// Free connection slots. `None`: unlimited.
    pub free: Option<u32>,
}

/// The state of the process.
#[derive(Clone, Debug, Default)]
pub struct ProcessStatus {
    /// The process is shutting down.
    pub stopping: bool,
    pub threads: u32,
    /// The index of the calling thread.
    pub thread: u32,
    pub host: Arc<str>,
    /// Current connections.
    pub connections: u32,
    /// It was built with HTTP/3, and no `no-quic` turns that off.
    pub quic: bool,
    /// The percentage of the last second that its threads spent working.
    pub cpu_usage: u32,
    /// How long it has been running.
    pub uptime: Duration,
}
