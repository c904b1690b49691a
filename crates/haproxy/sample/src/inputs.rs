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
use crate::variables::{Conditions, Name, Room, Scope, Variables};
use crate::{JweAlgorithms, JwtCertificate, NoJwtCertificate};

/// The ring that is always there. The converter `debug` writes to it unless it names another place.
pub const USUAL_RING: &str = "buf0";

/// Everything that an expression can look at. Parts that are not there yet, or not any more, are
/// `None`.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    /// The process: proxies, servers, tables.
    pub process: &'a dyn ProcessView,
    /// The client's connection.
    pub client: &'a Connection,
    /// The connection to the server.
    pub server: Option<&'a Connection>,
    /// Name of the frontend (or `listen`) that accepted.
    pub frontend: &'a str,
    /// Name of the backend, once it is chosen.
    pub backend: Option<&'a str>,
    /// Name of the server, once it is chosen.
    pub server_name: Option<&'a str>,
    /// The request, as it is after the rules so far.
    pub request: Option<&'a Head>,
    /// Another form of its path, which fetches read in its place.
    pub form: Option<PathForm<'a>>,
    /// There is no request yet, but the stream may begin with one: what looks at it waits.
    pub request_follows: bool,
    /// Its body, that of its response, or the end of `inspect-delay`, may still be waited for: `wait_end` does so.
    pub body_follows: bool,
    /// The response, likewise.
    pub response: Option<&'a Head>,
    /// The first bytes of the body of the request, or in rules on responses that of the response.
    pub body: Bytes<'a>,
    /// Bytes of the stream that are inspected by `tcp-request content` and `tcp-response content`.
    pub payload: Bytes<'a>,
    /// Variables of all scopes.
    pub variables: &'a RefCell<Variables>,
    /// Entries that `track-sc0` to `track-sc2` follow (more where `tune.stick-counters` says so).
    pub tracked: &'a [Option<Tracked>],
    /// What logs tell of this request so far.
    pub record: &'a Record,
    /// Values of `capture request header` and `http-request capture`, by slot.
    pub captured_request: &'a [Option<Vec<u8>>],
    /// Values of `capture response header` and `http-response capture`, by slot.
    pub captured_response: &'a [Option<Vec<u8>>],
    /// It is the first request of its connection.
    pub first_request: bool,
    /// Somebody wants to know what conditions look at: `standfast try`.
    pub acl_trace: Option<&'a RefCell<Vec<AclTrace>>>,
    /// What rules asked for besides changes of messages.
    pub overrides: &'a Overrides,
    /// What scripts keep with the request.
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

    /// The result of a search. If it gave up, [`Record::rule_error`] is set.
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
        // While it is made it has none: a format that asks for itself ends there.
        let mut id = self.record.unique_id.take();
        if let UniqueId::From(format) = &id {
            let mut made = Vec::new();
            // It is the request's, also where it is made late: `hdr()` must not look at the response.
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

/// What one line of an ACL looked at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclTrace {
    /// The criterion, as in `path_beg`.
    pub criterion: String,
    /// What it found; `None`: nothing.
    pub found: Option<Vec<u8>>,
    /// Whether that matches.
    pub matches: bool,
    /// The pattern that matches it.
    pub pattern: Option<String>,
}

/// A call of a script's function.
#[derive(Clone, Debug)]
pub struct Call<'a> {
    /// Its name, without `lua.`.
    pub name: &'a str,
    /// What a converter is to convert; a fetch has none.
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

/// What rules set for one request, beside its messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overrides {
    /// `set-priority-class` and `set-priority-offset`
    pub priority: (i32, i32),
    /// `set-timeout server` and `set-timeout tunnel`, in milliseconds.
    pub timeouts: (Option<u64>, Option<u64>),
    /// `set-timeout client`, likewise.
    pub client_timeout: Option<u64>,
    /// `set-timeout connect`, likewise.
    pub connect_timeout: Option<u64>,
    /// `set-timeout queue`, likewise.
    pub queue_timeout: Option<u64>,
    /// `set-timeout tarpit`, likewise.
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
    /// The room that the body of the request, and that of the response, had when agents of SPOE were told of it.
    pub body_rooms: [Option<usize>; 2],
}

/// Bytes, and whether more may follow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bytes<'a> {
    /// Those that are there.
    pub data: &'a [u8],
    /// No more will come.
    pub complete: bool,
}

/// An entry of a stick table that a connection follows.
#[derive(Clone, Debug)]
pub struct Tracked {
    /// The table.
    pub table: Arc<Table>,
    /// Its key.
    pub key: proxy_select::stick::Key,
}

/// One connection, on either side.
#[derive(Clone, Debug, Default)]
pub struct Connection {
    /// The other end on the side of clients, ours on the side of servers. `None` for unix sockets. A
    /// PROXY header or a rule may say something else than the connection: see [`Self::origin`].
    pub source: Option<SocketAddr>,
    /// Where it leads to; likewise.
    pub destination: Option<SocketAddr>,
    /// The address of a client of IPv4 that came to a socket of IPv6.
    pub mapped: Option<Ipv4Addr>,
    /// What the connection itself and its PROXY header say; `None`: nothing but the above.
    pub origin: Option<Box<Origin>>,
    /// `id` of the `bind` line that it came through.
    pub listener: u32,
    /// `name` of that line. The pointer is a thin one: each idle client has it.
    pub listener_name: Option<Arc<String>>,
    /// A PROXY protocol header was received.
    pub proxied: bool,
    /// Its TLS session. The streams of a connection share it.
    pub tls: Option<Arc<Tls>>,
    /// Number of the error that ended its handshake, 0 if none did (`fc_err`).
    pub error: u8,
    /// Likewise, OpenSSL's number for what TLS found wrong (`ssl_fc_err`).
    pub tls_error: u32,
    /// What carries it, where an expression asks for its times or losses.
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

/// What a client's connection was before a PROXY header or a rule changed its addresses.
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
    /// `fc_pp_tlv`: the options of the PROXY header as they came. The streams of a connection share them.
    pub options: Option<Arc<[u8]>>,
}

impl Connection {
    /// Both ends of the connection itself.
    pub fn ends(&self) -> (Option<SocketAddr>, Option<SocketAddr>) {
        match &self.origin {
            Some(origin) => (origin.source, origin.destination),
            None => (self.source, self.destination),
        }
    }

    /// To be called before `source` or `destination` gets a value that is not the connection's own.
    pub fn keep_origin(&mut self) -> &mut Origin {
        let Self { source, destination, origin, .. } = self;
        origin.get_or_insert_with(|| {
            Box::new(Origin { source: *source, destination: *destination, ..Origin::default() })
        })
    }
}

/// What is known of a TLS session.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// `TLSv1.3`, `TLSv1.2`, `TLSv1.1`, `TLSv1`
    pub version: &'static str,
    /// In OpenSSL's words: `TLS_AES_256_GCM_SHA384`, `ECDHE-RSA-AES128-GCM-SHA256`.
    pub cipher: String,
    /// Bits of the cipher's key.
    pub key_bits: u32,
    /// The group of the key exchange, by OpenSSL's name in capitals; empty: there was none.
    pub curve: &'static str,
    /// The protocol that was agreed on.
    pub alpn: Option<Vec<u8>>,
    /// The name that the client asked for.
    pub sni: Option<String>,
    /// It goes on with an earlier session.
    pub resumed: bool,
    /// The other side's certificates in DER, its own first.
    pub peer: Vec<Vec<u8>>,
    /// Our own certificate in DER.
    pub own: Arc<[u8]>,
    /// Its name in `show ssl cert`; none if it was made for this client.
    pub own_name: Option<Arc<str>>,
    /// What the client offered; nothing without `tune.ssl.capture-buffer-size`.
    pub hello: Option<Box<Offer>>,
    /// Random values and secrets, where an expression asks for them.
    pub keys: Option<Box<Keys>>,
    /// What is wrong with its certificate, and with those of its authorities.
    pub verified: Verified,
    /// Who has judged the client's certificate.
    pub trust: Option<Arc<Trust>>,
}

/// OpenSSL's numbers for what is wrong with a chain of certificates; 0 if all is well.
#[derive(Clone, Copy, Debug, Default)]
pub struct Verified {
    /// `ssl_c_err`: the first flaw of the other side's own certificate.
    pub own: u32,
    /// `ssl_c_ca_err`: the first flaw of its authorities.
    pub authority: u32,
    /// `ssl_c_ca_err_depth`: which of them has that one.
    pub depth: u8,
    /// `ssl_c_verify`: the last flaw of all.
    pub last: u32,
    /// That one is an authority's.
    pub is_last_above: bool,
}

/// The authorities of `ca-file`.
pub trait Authorities: fmt::Debug + Send + Sync {
    /// The name of the one with which the chain of a client's certificates ends, in DER.
    fn root(&self, chain: &[Vec<u8>]) -> Option<Vec<u8>>;

    /// Whether a client's chain is valid, without ignoring any error.
    fn is_valid(&self, chain: &[Vec<u8>]) -> bool;
}

/// The authorities of one session. Its root is looked for when an expression asks, and once: that checks signatures.
#[derive(Debug)]
pub struct Trust {
    authorities: Arc<dyn Authorities>,
    root: OnceLock<Option<Vec<u8>>>,
    /// The results of [`Tls::is_trusted_by`] for other CAs.
    others: Mutex<Vec<(Weak<dyn Authorities>, bool)>>,
}

impl Trust {
    /// Nobody has asked yet.
    pub fn new(authorities: Arc<dyn Authorities>) -> Self {
        Self { authorities, root: OnceLock::new(), others: Mutex::default() }
    }
}

impl Tls {
    /// `ssl_c_r_dn`: the name of the authority in `ca-file` that the other side's certificate leads to, in DER.
    pub fn root(&self) -> Option<&[u8]> {
        let Trust { authorities, root, .. } = self.trust.as_deref()?;
        root.get_or_init(|| authorities.root(&self.peer)).as_deref()
    }

    /// Whether the client's certificate passes these CAs. Unless they verified it in the handshake, it must have no
    /// error at all: rules see only the errors of the handshake. Signatures are checked once for each session.
    pub fn is_trusted_by(&self, cas: &Arc<dyn Authorities>) -> bool {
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

/// What a client offered when it began its TLS session.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    /// Its first message, as far as `tune.ssl.capture-buffer-size` goes.
    pub hello: ClientHello,
    /// `ssl_fc_cipherlist_xxh`: of all ciphers.
    pub digest: u64,
}

/// What a TLS session is made of, for those who read along with its keys.
#[derive(Clone, Default)]
pub struct Keys {
    /// `ssl_fc_client_random`
    pub client: Vec<u8>,
    /// `ssl_fc_server_random`
    pub server: Vec<u8>,
    /// `ssl_fc_session_id`
    pub session: Vec<u8>,
    /// Secrets by their labels in a file of keys (`CLIENT_TRAFFIC_SECRET_0`); `CLIENT_RANDOM` is the master secret
    /// of TLS 1.2.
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

/// What the system knows of a TCP connection (`TCP_INFO`); times in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpState {
    /// Time of a round trip, and how much it varies.
    pub round_trip: (u32, u32),
    /// Segments that nobody has acknowledged.
    pub unacknowledged: u32,
    /// Segments that were acknowledged out of order.
    pub selective: u32,
    /// Segments that were sent again and are under way.
    pub sent_again: u32,
    /// Segments between those that were acknowledged.
    pub forward: u32,
    /// Segments that are thought to be lost.
    pub lost: u32,
    /// How far segments may come out of order.
    pub reordering: u32,
}

/// The transport of a connection, for fetches such as `fc_rtt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportInfo {
    /// A socket, about which the system can be asked.
    Socket(SocketId),
    /// QUIC, with the microseconds that a round trip took when the session or the request began.
    Quic(u32),
}

/// A socket by its descriptor and the number that the system gives each one only once.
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
    /// What the servers of a backend could take yet. This looks at each of them.
    fn capacity(&self, _backend: &str) -> Option<Capacity> {
        None
    }
    /// A server's state.
    fn server(&self, backend: &str, server: &str) -> Option<ServerStatus>;
    /// A stick table by the name of its proxy, `peers` section or `section/name`.
    fn table(&self, name: &str) -> Option<Arc<Table>>;
    /// The time as stick tables count it: without that in which the process stood still.
    fn table_time(&self) -> Time;
    /// Variables of scope `proc`.
    fn process_variables(&self) -> &std::sync::Mutex<Variables>;
    /// How many of the bytes that came of a body count for `req.body_len` before agents of SPOE are asked: no more than
    /// they would get. Rules tell by it whether those see all.
    fn body_length(&self, _head: &Head, came: usize) -> usize {
        came
    }
    /// How much variables may take.
    fn room(&self) -> Room {
        Room::default()
    }
    /// How the converters behave in the HAProxy version in effect.
    fn conversions(&self) -> Conversions {
        Conversions::default()
    }
    /// Facts of the process itself.
    fn process(&self) -> ProcessStatus;
    /// How often the request had its turn, and how many nanoseconds that took while they are measured.
    fn work(&self) -> (u64, u64) {
        (0, 0)
    }
    /// How many nanoseconds it was ready and had to wait for its turns, while they are measured.
    fn waited(&self) -> u64 {
        0
    }
    /// What the system knows of a connection.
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
    /// The time.
    fn now(&self) -> SystemTime;
    /// How far local time is ahead of UTC at a moment, in seconds.
    fn utc_offset(&self, at: SystemTime) -> i32;
    /// File and line of a place in the configuration.
    fn line(&self, _place: Span) -> Option<(String, u32)> {
        None
    }
    /// Runs a function of a script. `None`: it finds nothing.
    fn script(&self, _call: Call<'_>, _scene: &Inputs<'_>) -> Option<Value<'static>> {
        None
    }
    /// Writes a line of the converter `debug` to `stdout`, `stderr` or a ring.
    fn debug(&self, _sink: &str, _line: &[u8]) {}
    /// Document root and index of the application that a proxy uses.
    fn application(&self, _proxy: &str) -> Option<[Arc<str>; 2]> {
        None
    }
    /// How much fits into a slot of captures of a frontend. `None`: there is no such slot.
    fn slot(&self, _frontend: &str, _of_response: bool, _slot: usize) -> Option<usize> {
        None
    }
    /// How many lines of a frontend had a number before this one, which `counts` if it is written now.
    fn line_number(&self, _frontend: &str, _counts: bool) -> u64 {
        0
    }
    /// `default_backend` of a frontend.
    fn default_backend(&self, _frontend: &str) -> Option<Arc<str>> {
        None
    }
}

/// The state of a proxy, both of its sides. They may be two sections of the same name.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyStatus {
    /// The number of its frontend.
    pub frontend_id: u32,
    /// The number of its backend.
    pub backend_id: u32,
    /// Sessions that its frontend has now, and those of its backend.
    pub frontend_sessions: u32,
    /// See [`Self::frontend_sessions`].
    pub backend_sessions: u32,
    /// Sessions and requests that its frontend began in the last second.
    pub frontend_session_rate: u32,
    /// See [`Self::frontend_session_rate`].
    pub frontend_request_rate: u32,
    /// Sessions that its backend began in the last second.
    pub backend_session_rate: u32,
    /// Servers that can be used.
    pub usable_servers: u32,
    /// Requests that wait, in the backend and at its servers.
    pub queued: u32,
    /// Sum of the weights of servers in use.
    pub total_weight: u32,
    /// Its timeouts.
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

/// What the servers of a backend could take yet.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// Connections, from the sum of their `maxconn`; `None`: without limit.
    pub free_slots: Option<u32>,
    /// The same and what their queues could take, from `maxqueue`; `None`: one of them is without limit.
    pub free_capacity: Option<u32>,
}

/// The state of a server.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerStatus {
    /// Its number.
    pub id: u32,
    /// It can be used.
    pub up: bool,
    /// Requests that it has now.
    pub sessions: u32,
    /// Requests that wait for it.
    pub queued: u32,
    /// Sessions that began in the last second.
    pub session_rate: u32,
    /// The weight that counts now: less than it was given during `slowstart`.
    pub weight: u32,
    /// The weight that it was given last.
    pub user_weight: u32,
    /// The weight in the configuration.
    pub initial_weight: u32,
    /// Connections that are kept open for later.
    pub idle: u32,
    /// Requests that it could take yet; `None`: without limit.
    pub free: Option<u32>,
}

/// Facts of the process.
#[derive(Clone, Debug, Default)]
pub struct ProcessStatus {
    /// It is ending.
    pub stopping: bool,
    /// Threads.
    pub threads: u32,
    /// The one that asks, from 0.
    pub thread: u32,
    /// The name of this machine.
    pub host: Arc<str>,
    /// Connections now.
    pub connections: u32,
    /// It was built with HTTP/3, and no `no-quic` turns that off.
    pub quic: bool,
    /// The percentage of the last second that its threads spent working.
    pub cpu_usage: u32,
    /// How long it has been running.
    pub uptime: Duration,
}
