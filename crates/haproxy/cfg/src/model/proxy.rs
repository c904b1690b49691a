//! `frontend`, `backend` and `listen`, including the settings inherited from `defaults`.

use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;
use sample::{Condition, Expression, Format, Needs};

use super::action::{Action, QuicInitialRule, Redirect, Reply, Rule, refuses_all};
use super::bind::Bind;
use super::check::Checks;
use super::fcgi::Application;
use super::server::Server;
use super::spoe::Engine;
use super::stick::{StickKind, StickRule, StickTable};
use super::{Name, ProxySerial, SharedList, When, log, server};
use crate::keyword::value::Choice;
pub use crate::proxy::balancing::{Balance, HashKey, hash_value};

/// A proxy. A `listen` section is both a frontend and a backend.
#[derive(Clone, Debug, Default)]
pub struct Proxy {
    /// `id`, or else a number assigned in file order.
    pub id: u32,
    /// Whether `id` is set in the file.
    pub id_is_explicit: bool,
    /// The number by which rules and indexes refer to the proxy.
    pub serial: ProxySerial,
    /// `guid`
    pub guid: Option<Name>,
    pub name: Name,
    /// The section type.
    pub kind: Kind,
    /// The location of the section header.
    pub span: Span,
    /// `mode`
    pub mode: Mode,
    /// `mode log`: the servers receive the messages of `log backend@…`.
    pub is_log_backend: bool,
    /// `disabled`
    pub disabled: bool,
    /// An operator has run `shutdown frontend`.
    pub is_shut_down: bool,
    /// `be-unpublished`, `unpublish backend`: rules that select this backend are skipped.
    pub is_unpublished: bool,
    /// Whether a runtime command, rather than the file, has published or unpublished the backend.
    pub is_publication_overridden: bool,
    /// `description`
    pub description: Option<String>,
    /// `timeout …`
    pub timeouts: Timeouts,

    // ---- frontend settings --------------------------------------------------------------------
    /// `bind` lines.
    pub binds: Vec<Bind>,
    /// `maxconn`; `None`: the global limit.
    pub maxconn: Option<u32>,
    /// `backlog`
    pub backlog: Option<u32>,
    /// `rate-limit sessions`
    pub session_rate: Option<u32>,
    /// `monitor-uri`, and `monitor fail` conditions.
    pub monitor: Option<(String, Vec<Condition>)>,
    /// `default_backend`
    pub default_backend: Option<ProxySerial>,
    /// `use_backend` in order.
    pub switching: Vec<Switch>,
    /// `force-be-switch`: the conditions under which unpublished backends can be selected.
    pub forced_switches: Vec<When>,
    /// `capture request header`; the index is the slot number.
    pub captured_request: Vec<Capture>,
    /// `capture response header`; the index is the slot number.
    pub captured_response: Vec<Capture>,
    /// `capture cookie`: the name, whether it is a prefix, and the length.
    pub captured_cookie: Option<(String, bool, usize)>,
    /// `tracing-sample`. Only a frontend in `mode http` has it.
    pub tracing: Option<Arc<super::tracing::Sampling>>,
    /// `unique-id-format` and `unique-id-header`
    pub unique_id: Option<(Arc<Format>, Option<String>)>,

    // ---- rules, in the order of the phases ----------------------------------------------------
    /// `quic-initial`
    pub initial_rules: Vec<(QuicInitialRule, When)>,
    /// `tcp-request connection`
    pub connection_rules: Vec<Rule>,
    /// `tcp-request session`
    pub session_rules: Vec<Rule>,
    /// `tcp-request content`, with `tcp-request inspect-delay`.
    pub content_rules: (Vec<Rule>, Option<Duration>),
    /// `http-request`
    pub request_rules: Vec<Rule>,
    /// `redirect`: evaluated after `http-request`.
    pub redirects: Vec<(Redirect, When)>,
    /// `tcp-response content`, with `tcp-response inspect-delay`.
    pub tcp_response_rules: (Vec<Rule>, Option<Duration>),
    /// `http-response`
    pub response_rules: Vec<Rule>,
    /// `http-after-response`
    pub after_rules: Vec<Rule>,

    /// `filter bwlim-in` and `filter bwlim-out`
    pub bandwidth: Vec<Arc<BandwidthLimit>>,

    // ---- backend settings ---------------------------------------------------------------------
    /// `balance`
    pub balance: Balance,
    /// `hash-type`
    pub hash: proxy_select::hash::HashType,
    /// `hash-balance-factor`, in percent; 0: off.
    pub balance_factor: u32,
    /// `hash-preserve-affinity`
    pub affinity: proxy_select::select::Affinity,
    /// `server` lines, and expanded `server-template` lines.
    pub servers: SharedList<Arc<Server>>,
    /// The `server-template` lines without a count, once the running proxy has moved them out of `servers`.
    pub server_templates: Vec<Arc<Server>>,
    /// `use-server` rules.
    pub use_server: Vec<(ServerChoice, When)>,
    /// `cookie`
    pub cookie: Option<server::Cookie>,
    /// `dynamic-cookie-key`
    pub cookie_key: Option<String>,
    /// `force-persist` (`true`) and `ignore-persist` (`false`); the first match wins.
    pub persistence: Vec<(bool, When)>,
    /// `persist rdp-cookie`: the cookie that contains a server's address.
    pub rdp_cookie: Option<Expression>,
    /// `max-session-srv-conns`: how many idle server connections a client session may keep for itself.
    pub max_session_server_connections: usize,
    /// `stick-table`
    pub stick_table: Option<StickTable>,
    /// `stick on`, `match`, `store-request`, `store-response`
    pub stick_rules: Vec<StickRule>,
    /// `retries`
    pub retries: u32,
    /// `option redispatch [n]`: every n-th retry; −1: the last one; 0: off.
    pub redispatch: i32,
    /// `retry-on`
    pub retry_on: RetryOn,
    /// `fullconn`
    pub fullconn: Option<u32>,
    /// `http-reuse`
    pub reuse: Reuse,
    /// `max-keep-alive-queue`
    pub keep_alive_queue: Option<u32>,
    /// `option httpchk` and the like, `http-check`, `tcp-check`, `external-check`.
    pub checks: Checks,
    /// `source`
    pub source: Option<server::Source>,
    /// `http-send-name-header`
    pub name_header: Option<String>,
    /// `dispatch` or `option transparent`: the destination if there is no server.
    pub dispatch: Option<Dispatch>,
    /// `load-server-state-from-file`
    pub server_state: ServerState,

    // ---- common settings ----------------------------------------------------------------------
    /// `log`, `option httplog`, `log-format`, …
    pub logs: log::Logging,
    /// `errorfile`, `errorloc`, `http-error`, `errorfiles` by status.
    pub errors: Vec<(u16, Reply)>,
    /// `stats …`
    pub stats: Option<Stats>,
    /// `compression …`
    pub compression: Option<Compression>,
    /// `option …`
    pub options: Options,
    /// `email-alert …`
    pub email: Option<EmailAlert>,
    /// `filter spoe`, in their order.
    pub engines: Vec<Arc<Engine>>,
    /// `filter lua.name`
    pub script_filters: Vec<lua::Filter>,
    /// The indexes of the Lua filters that see the request, and of those that see the response, in their order.
    pub script_order: [Vec<usize>; 2],
    /// The caches whose `filter cache` precedes the first Lua filter.
    pub caches_before_scripts: Vec<Name>,
    /// `use-fcgi-app`
    pub application: Option<Arc<Application>>,
    /// The locations of lines that findings refer to.
    pub spans: LineSpans,
}

/// The locations of some lines of a proxy; `None`: the line is absent.
#[derive(Clone, Copy, Debug, Default)]
pub struct LineSpans {
    /// `default_backend`
    pub default_backend: Option<Span>,
    /// `guid`
    pub guid: Option<Span>,
    /// `balance`
    pub balance: Option<Span>,
    /// `cookie`
    pub cookie: Option<Span>,
    /// `option forwardfor`
    pub forwarded_for: Option<Span>,
    /// `option mysql-check` or another check option.
    pub checks: Option<Span>,
}

/// The section type of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// `frontend`
    Frontend,
    /// `backend`
    #[default]
    Backend,
    /// `listen`: both.
    Listen,
}

impl Proxy {
    /// Whether this backend serves no request: a rule refuses unconditionally, or it has no way to respond.
    pub fn refuses_all(&self) -> bool {
        let has_destination = !self.servers.is_empty() || self.dispatch.is_some();
        let may_respond = self.stats.is_some()
            || !self.redirects.is_empty()
            || !self.request_rules.iter().all(Rule::refuses);
        self.kind.is_backend()
            && (refuses_all(&self.content_rules.0)
                || refuses_all(&self.request_rules)
                || !has_destination && !may_respond)
    }

    /// The health check of one of this proxy's servers.
    pub fn checks_of<'a>(&'a self, server: &'a Server) -> &'a Checks {
        server.check.section.as_deref().unwrap_or(&self.checks)
    }

    /// The GUID of each listener, in the order of the `bind` lines and their addresses.
    pub fn listener_guids(&self) -> impl Iterator<Item = Option<Name>> {
        self.binds.iter().flat_map(Bind::guids)
    }

    /// The inputs that backend selection reads.
    pub fn backend_needs(&self) -> Needs {
        let forced = self.forced_switches.iter().fold(Needs::empty(), |all, it| all | it.needs());
        self.switching.iter().fold(forced, |all, switch| all | switch.needs())
    }

    /// The inputs that server selection reads, including the stick rules that run before the response.
    pub fn server_needs(&self) -> Needs {
        let named = self.use_server.iter().map(|(choice, when)| match choice {
            ServerChoice::Known(_) => when.needs(),
            ServerChoice::Named(name) => when.needs() | name.needs(),
        });
        let rules = self.stick_rules.iter().filter(|rule| rule.kind != StickKind::StoreResponse);
        let sticky = rules.map(|rule| rule.when.needs() | rule.key.needs());
        let persisting = self.persistence.iter().map(|(_, when)| when.needs());
        let rdp = self.rdp_cookie.iter().map(Expression::needs);
        named
            .chain(sticky)
            .chain(persisting)
            .chain(rdp)
            .fold(self.balance.needs, |all, needs| all | needs)
    }

    /// Whether a setting other than an expression reads the address that the client connected to.
    pub fn reads_destination(&self) -> bool {
        let logs_connections = self.logs.format.is_none() && !self.logs.targets.is_empty();
        let dispatches_there = match &self.dispatch {
            Some(Dispatch::Address(address)) => address.follows_destination(),
            Some(Dispatch::Transparent) => true,
            None => false,
        };
        logs_connections && self.kind.is_frontend()
            || dispatches_there
            || self.options.original_to.is_some()
            || self.options.forwarded.is_some()
            || self.application.is_some()
            || self.server_lines().any(|server| server.reads_destination())
    }

    /// The servers, and the templates of those that DNS may add.
    pub fn server_lines(&self) -> impl Iterator<Item = &Arc<Server>> {
        self.servers.iter().chain(&self.server_templates)
    }

    /// Whether the proxy has servers, or gets them from DNS.
    pub fn expects_servers(&self) -> bool {
        !self.servers.is_empty() || !self.server_templates.is_empty()
    }

    /// Whether the proxy is useful without `server` lines, because it connects elsewhere or responds by itself.
    pub fn works_without_servers(&self) -> bool {
        let responds = |rule: &Rule| {
            rule.condition.is_none()
                && matches!(
                    rule.action,
                    Action::Return(_)
                        | Action::Redirect(_)
                        | Action::Service(_)
                        | Action::Prometheus
                )
        };
        self.dispatch.is_some()
            || self.stats.is_some()
            || self.redirects.iter().any(|(_, when)| when.condition.is_none())
            || self.request_rules.iter().chain(&self.content_rules.0).any(responds)
    }

    /// Whether the proxy has `compression` or a cache rule.
    pub fn compresses_or_caches(&self) -> bool {
        let caches =
            |rule: &Rule| matches!(rule.action, Action::UseCache(_) | Action::StoreInCache(_));
        self.compression.is_some() || self.rules_on_content().any(caches)
    }

    /// The rules that run at the stages where filters apply: on HTTP messages and on TCP content.
    pub(crate) fn rules_on_content(&self) -> impl Iterator<Item = &Rule> {
        let http_rules = self.request_rules.iter().chain(&self.response_rules);
        http_rules.chain(&self.content_rules.0).chain(&self.tcp_response_rules.0)
    }
}

impl Kind {
    /// Whether the proxy accepts clients.
    pub fn is_frontend(self) -> bool {
        self != Self::Backend
    }

    /// Whether the proxy can have servers.
    pub fn is_backend(self) -> bool {
        self != Self::Frontend
    }
}

/// The `mode` of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A stream of bytes.
    #[default]
    Tcp,
    Http,
    /// Datagrams. A session is the traffic between one client address and port, and one server.
    Udp,
}

/// The `timeout` settings. `None`: no timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// `connect`
    pub connect: Option<Duration>,
    /// `client`: inactivity on the client side.
    pub client: Option<Duration>,
    /// `server`
    pub server: Option<Duration>,
    /// `http-request`: for the complete request head; defaults to `client`.
    pub request: Option<Duration>,
    /// `http-keep-alive`: between requests; defaults to `http-request`, then to `client`.
    pub keep_alive: Option<Duration>,
    /// `queue`; defaults to `connect`.
    pub queue: Option<Duration>,
    /// `check`
    pub check: Option<Duration>,
    /// `tunnel`: replaces `client` and `server` once neither direction is inspected.
    pub tunnel: Option<Duration>,
    /// `client-fin`
    pub client_fin: Option<Duration>,
    /// `server-fin`
    pub server_fin: Option<Duration>,
    /// `tarpit`; defaults to a backend's `connect`, or else to no delay.
    pub tarpit: Option<Duration>,
    /// `client-hs`
    pub handshake: Option<Duration>,
}

/// One `use_backend`.
#[derive(Clone, Debug)]
pub struct Switch {
    pub to: BackendChoice,
    pub when: When,
}

impl Switch {
    /// The inputs that the condition and the backend name read.
    fn needs(&self) -> Needs {
        let condition = self.when.needs();
        match &self.to {
            BackendChoice::Known(_) => condition,
            BackendChoice::Named(name) => condition | name.needs(),
        }
    }
}

/// A backend that is resolved at load time or named per request.
#[derive(Clone, Debug)]
pub enum BackendChoice {
    /// A backend that was resolved at load time.
    Known(ProxySerial),
    /// The backend with this name, or `default_backend` if none exists.
    Named(Format),
}

/// A server that is resolved at load time or named per request.
#[derive(Clone, Debug)]
pub enum ServerChoice {
    /// An index into [`Proxy::servers`].
    Known(usize),
    /// The server with this name.
    Named(Format),
}

/// A header that is captured for the log.
#[derive(Clone, Debug)]
pub struct Capture {
    /// The header name in lower case; empty for a slot of `declare capture`.
    pub header: String,
    /// The maximum length in bytes.
    pub length: usize,
}

/// `http-reuse`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reuse {
    /// Connections are not shared between clients.
    Never,
    /// A session's first request gets a new connection.
    #[default]
    Safe,
    /// A session's first request may use a connection that has already been reused.
    Aggressive,
    /// Any request may use any connection.
    Always,
}

impl Choice for Reuse {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("never", Self::Never),
        ("safe", Self::Safe),
        ("aggressive", Self::Aggressive),
        ("always", Self::Always),
    ];
}

/// `retry-on`: the failures that trigger a retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryOn {
    /// `conn-failure`
    pub connect: bool,
    /// `empty-response`
    pub empty: bool,
    /// `junk-response`
    pub junk: bool,
    /// `response-timeout`
    pub timeout: bool,
    /// The response statuses that trigger a retry.
    pub statuses: Vec<u16>,
}

impl Default for RetryOn {
    fn default() -> Self {
        Self { connect: true, empty: false, junk: false, timeout: false, statuses: Vec::new() }
    }
}

/// The destination of a backend without servers.
#[derive(Clone, Debug)]
pub enum Dispatch {
    /// `dispatch address`
    Address(server::Address),
    /// `option transparent`: the client's original destination address.
    Transparent,
}

/// The source of the server states that are loaded at startup.
#[derive(Clone, Debug, Default)]
pub enum ServerState {
    /// No state is loaded.
    #[default]
    None,
    /// `server-state-file` of `global`.
    Global,
    /// The backend's own file, with its content if it was readable.
    Local(Option<Arc<str>>),
}

/// The `option …` settings.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The HTTP connection mode.
    pub connection: ConnectionMode,
    /// `option forwardfor`
    pub forwarded_for: Option<ForwardedFor>,
    /// `option originalto`: the header and the excluded network.
    pub original_to: Option<ForwardedFor>,
    /// `option forwarded`
    pub forwarded: Option<Forwarded>,
    /// `option dontlognull`
    pub dont_log_null: bool,
    /// `option dontlog-normal`
    pub dont_log_normal: bool,
    /// `option logasap`
    pub log_early: bool,
    /// `option log-separate-errors`
    pub log_separate_errors: bool,
    /// `option log-health-checks`
    pub log_checks: bool,
    /// `option http-ignore-probes`
    pub ignore_probes: bool,
    /// `option http-use-proxy-header`
    pub use_proxy_header: bool,
    /// `option http-buffer-request`
    pub buffer_request: bool,
    /// `option http-pretend-keepalive`
    pub pretend_keep_alive: bool,
    /// `option http-restrict-req-hdr-names`: `None`: preserve; `Some(true)`: reject; `Some(false)`: delete.
    pub restrict_names: Option<bool>,
    /// `option accept-invalid-http-request`
    pub accept_invalid_request: bool,
    /// `option accept-invalid-http-response`
    pub accept_invalid_response: bool,
    /// `option http-drop-request-trailers`
    pub drop_request_trailers: bool,
    /// `option http-drop-response-trailers`
    pub drop_response_trailers: bool,
    /// `option h1-case-adjust-bogus-client`
    pub adjust_case_client: bool,
    /// `option h1-case-adjust-bogus-server`
    pub adjust_case_server: bool,
    /// `option abortonclose`
    pub abort_on_close: bool,
    /// `option allbackups`
    pub all_backups: bool,
    /// `option persist`: honour a persistence cookie even if its server is down.
    pub persist: bool,
    /// `option checkcache`: block cacheable responses that set a cookie.
    pub check_cache: bool,
    /// `option prefer-last-server`
    pub prefer_last_server: bool,
    /// `option nolinger`
    pub no_linger: bool,
    /// `option clitcpka`, or `option tcpka`
    pub keep_alive_client: bool,
    /// `option srvtcpka`, or `option tcpka`
    pub keep_alive_server: bool,
    /// `clitcpka-cnt`, `-idle`, `-intvl`
    pub probes_client: TcpProbes,
    /// `srvtcpka-cnt`, `-idle`, `-intvl`
    pub probes_server: TcpProbes,
    /// `option tcp-smart-accept`. `None`: on for HTTP without TLS.
    pub smart_accept: Option<bool>,
    /// `option tcp-smart-connect`. `None`: on.
    pub smart_connect: Option<bool>,
    /// `option socket-stats`
    pub socket_stats: bool,
    /// `option contstats`
    pub continuous_stats: bool,
    /// `option independent-streams`
    pub independent_streams: bool,
    /// `option idle-close-on-response`
    pub idle_close_on_response: bool,
    /// `option disable-h2-upgrade`: reject a client that starts with the HTTP/2 preface.
    pub no_upgrade: bool,
}

/// TCP keepalive settings; 0: the system default.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TcpProbes {
    /// The number of unanswered probes before the connection is dropped.
    pub count: u32,
    /// The idle time before the first probe.
    pub idle: Duration,
    /// The time between probes.
    pub interval: Duration,
}

/// Which connections are closed after an HTTP transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionMode {
    /// Both sides stay open.
    #[default]
    KeepAlive,
    /// `option http-server-close`
    ServerClose,
    /// `option httpclose`
    Close,
}

/// `option forwarded`: the parameters of the `Forwarded` header (RFC 7239).
#[derive(Clone, Debug, Default)]
pub struct Forwarded {
    /// `proto`
    pub scheme: bool,
    /// `host`
    pub host: ForwardedValue,
    /// `by` and `by_port`: the proxy's address.
    pub by: (ForwardedValue, ForwardedValue),
    /// `for` and `for_port`: the client's address.
    pub client: (ForwardedValue, ForwardedValue),
}

/// The value of one parameter of the `Forwarded` header.
#[derive(Clone, Debug, Default)]
pub enum ForwardedValue {
    /// The parameter is omitted.
    #[default]
    No,
    /// The actual value.
    Yes,
    /// The result of this expression.
    As(Expression),
}

/// `option forwardfor`
#[derive(Clone, Debug)]
pub struct ForwardedFor {
    /// `except`: clients in these networks get no header.
    pub except: Vec<sample::pattern::Net>,
    /// The header name, by default `x-forwarded-for`.
    pub header: String,
    /// `if-none`: add the header only if the request lacks it.
    pub if_none: bool,
}

/// `stats …`
#[derive(Clone, Debug)]
pub struct Stats {
    /// `uri`
    pub uri: String,
    /// `realm`
    pub realm: String,
    /// `auth`: users and passwords; if empty, no authentication is required.
    pub users: Vec<(String, String)>,
    /// Whether this page replaced one from `defaults` that required authentication.
    pub drops_inherited_auth: bool,
    /// `stats http-request`
    pub rules: Vec<Rule>,
    /// `admin`: the conditions under which admin commands are accepted.
    pub admin: Vec<Option<Condition>>,
    /// `refresh`
    pub refresh: Option<Duration>,
    /// `hide-version`
    pub hide_version: bool,
    /// `show-node`, with a name
    pub node: Option<String>,
    /// `show-desc`
    pub description: Option<String>,
    /// `show-legends`
    pub legends: bool,
    /// `show-modules`
    pub modules: bool,
    /// `scope`: proxies by name, `.` for this one; empty: all.
    pub scope: Vec<String>,
}

/// `compression …`
#[derive(Clone, Debug)]
pub struct Compression {
    pub request: CompressionRules,
    pub response: CompressionRules,
    /// `offload`: prevent servers from compressing.
    pub offload: bool,
}

impl Default for Compression {
    fn default() -> Self {
        let response = CompressionRules { is_enabled: true, ..CompressionRules::default() };
        Self { request: CompressionRules::default(), response, offload: false }
    }
}

/// Which messages of one direction are compressed, and how.
#[derive(Clone, Debug, Default)]
pub struct CompressionRules {
    /// Whether `compression direction` and the proxy's filters include this direction.
    pub is_enabled: bool,
    /// `algo`: in the order of preference. There is at most one for requests.
    pub algorithms: Vec<Algorithm>,
    /// `type`; if empty, all types are compressed.
    pub types: Vec<String>,
    /// `minsize`: messages that declare a smaller size are not compressed.
    pub min_size: Option<u64>,
}

/// A compression algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// `identity`
    Identity,
    /// `gzip`
    Gzip,
    /// `deflate`
    Deflate,
    /// `raw-deflate`
    RawDeflate,
    /// `br`, which HAProxy does not support.
    Brotli,
    /// `zstd`, which HAProxy does not support.
    Zstd,
}

/// `email-alert …`
#[derive(Clone, Debug, Default)]
pub struct EmailAlert {
    /// `mailers`: the section.
    pub mailers: String,
    /// `from`
    pub from: String,
    /// `to`
    pub to: String,
    /// `level`: 0 (emerg) to 7 (debug).
    pub level: u8,
    /// `myhostname`
    pub host: Option<String>,
}

impl EmailAlert {
    /// Whether all settings that an e-mail requires are present.
    pub(crate) fn is_complete(&self) -> bool {
        [&self.mailers, &self.from, &self.to].iter().all(|it| !it.is_empty())
    }
}

/// `filter bwlim-in` and `filter bwlim-out`: a limit that `set-bandwidth-limit` applies.
#[derive(Clone, Debug)]
pub struct BandwidthLimit {
    pub name: Name,
    /// The location of the `filter` line.
    pub span: Span,
    /// Whether the filter limits data from the client (`bwlim-in`) rather than to it.
    pub upload: bool,
    /// The number of bytes per period.
    pub limit: u64,
    /// The period of a per-stream limit.
    pub period: Duration,
    /// The key and stick table of a shared limit. Streams with the same key share the table's rate counter.
    pub shared: Option<(Expression, String)>,
    /// `min-size`: the minimum number of bytes to forward at once.
    pub min_size: u64,
}
