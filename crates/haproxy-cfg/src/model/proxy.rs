//! `frontend`, `backend` and `listen`, including the settings inherited from `defaults`.

use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;
use sample::{Condition, Expression, Format, Needs};

use super::action::{Action, Admission, Redirect, Reply, Rule};
use super::bind::Bind;
use super::check::Checks;
use super::fcgi::Application;
use super::server::Server;
use super::spoe::Engine;
use super::stick::{StickKind, StickRule, StickTable};
use super::{Name, ProxyIndex, When, log, server};
pub use crate::balancing::{Balance, HashKey};
use crate::value::Choice;

/// One proxy. A `listen` has both sides.
#[derive(Clone, Debug, Default)]
pub struct Proxy {
    /// `id`, or its number: counted from 1 in the order of the file, from 2 with a `stats socket`.
    pub id: u32,
    /// That number stands in the file.
    pub id_is_given: bool,
    /// Its name.
    pub name: Name,
    /// Which section it was.
    pub kind: Kind,
    /// Where it begins.
    pub place: Span,
    /// `mode`
    pub mode: Mode,
    /// `mode log`: its servers get the lines of `log backend@…`.
    pub takes_logs: bool,
    /// `disabled`
    pub disabled: bool,
    /// An operator has said `shutdown frontend`.
    pub is_shut_down: bool,
    /// `be-unpublished`, `unpublish backend`: lines that lead to it are passed over.
    pub is_unpublished: bool,
    /// An operator has decided that, and not the file.
    pub is_publication_ordered: bool,
    /// `description`
    pub description: Option<String>,
    /// `timeout …`
    pub timeouts: Timeouts,

    // ---- the side of clients ------------------------------------------------------------------
    /// `bind` lines.
    pub binds: Vec<Bind>,
    /// `maxconn`; `None`: as many as the process.
    pub maxconn: Option<u32>,
    /// `backlog`
    pub backlog: Option<u32>,
    /// `rate-limit sessions`
    pub session_rate: Option<u32>,
    /// `monitor-uri`, and `monitor fail` conditions.
    pub monitor: Option<(String, Vec<Condition>)>,
    /// `default_backend`
    pub default_backend: Option<ProxyIndex>,
    /// `use_backend` in order.
    pub switching: Vec<Switch>,
    /// `force-be-switch`: who gets to backends that are not published.
    pub forced_switches: Vec<When>,
    /// `capture request header`, `capture response header`: the slot is the place in the list.
    pub captured_request: Vec<Capture>,
    /// See [`Self::captured_request`].
    pub captured_response: Vec<Capture>,
    /// `capture cookie`: the name, whether names only begin with it, and the length.
    pub captured_cookie: Option<(String, bool, usize)>,
    /// `unique-id-format` and `unique-id-header`
    pub unique_id: Option<(Arc<Format>, Option<String>)>,

    // ---- rules, in the order of the phases ----------------------------------------------------
    /// `quic-initial`
    pub initial_rules: Vec<(Admission, When)>,
    /// `tcp-request connection`
    pub connection_rules: Vec<Rule>,
    /// `tcp-request session`
    pub session_rules: Vec<Rule>,
    /// `tcp-request content`, with `tcp-request inspect-delay`.
    pub content_rules: (Vec<Rule>, Option<Duration>),
    /// `http-request`
    pub request_rules: Vec<Rule>,
    /// `redirect`: after the rules before.
    pub redirects: Vec<(Redirect, When)>,
    /// `tcp-response content`, with `tcp-response inspect-delay`.
    pub answer_rules: (Vec<Rule>, Option<Duration>),
    /// `http-response`
    pub response_rules: Vec<Rule>,
    /// `http-after-response`
    pub after_rules: Vec<Rule>,

    /// `filter bwlim-in` and `filter bwlim-out`
    pub bandwidth: Vec<Arc<BandwidthLimit>>,

    // ---- the side of servers ------------------------------------------------------------------
    /// `balance`
    pub balance: Balance,
    /// `hash-type`
    pub hash: balance::hash::HashType,
    /// `hash-balance-factor`, in percent; 0: off.
    pub balance_factor: u32,
    /// `hash-preserve-affinity`
    pub affinity: balance::select::Affinity,
    /// `server` and `server-template` lines; the latter spread out.
    pub servers: Vec<Arc<Server>>,
    /// `use-server`: the place in `servers`, or a name made at run time.
    pub use_server: Vec<(ServerChoice, When)>,
    /// `cookie`
    pub cookie: Option<server::Cookie>,
    /// `dynamic-cookie-key`
    pub cookie_key: Option<String>,
    /// `force-persist` and `ignore-persist`: the first that holds decides (`true`: force).
    pub persistence: Vec<(bool, When)>,
    /// `persist rdp-cookie`: the cookie that names the address of a server.
    pub desktop_cookie: Option<Expression>,
    /// `max-session-srv-conns`: connections to servers that a client may keep for itself.
    pub own_connections: usize,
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
    /// `dispatch` or `option transparent`: where to without a server.
    pub dispatch: Option<Dispatch>,
    /// `load-server-state-from-file`: `None`: not; a path and text for `local`.
    pub server_state: ServerState,

    // ---- both ---------------------------------------------------------------------------------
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
    /// The caches whose `filter cache` stands before the first of these.
    pub caches_before_scripts: Vec<Name>,
    /// `use-fcgi-app`
    pub application: Option<Arc<Application>>,
    /// Where lines stand that others may ask for.
    pub places: LineSpans,
}

/// Where lines of a proxy stand; `None`: they are not there.
#[derive(Clone, Copy, Debug, Default)]
pub struct LineSpans {
    /// `default_backend`
    pub default_backend: Option<Span>,
    /// `balance`
    pub balance: Option<Span>,
    /// `cookie`
    pub cookie: Option<Span>,
    /// `option forwardfor`
    pub forwarded_for: Option<Span>,
    /// `option mysql-check` and its siblings
    pub checks: Option<Span>,
}

/// Which section a proxy was.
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
    /// What is asked of one of its servers.
    pub fn checks_of<'a>(&'a self, server: &'a Server) -> &'a Checks {
        server.check.section.as_deref().unwrap_or(&self.checks)
    }

    /// What is looked at to choose a backend.
    pub fn backend_needs(&self) -> Needs {
        let forced = self.forced_switches.iter().fold(Needs::empty(), |all, it| all | it.needs());
        self.switching.iter().fold(forced, |all, switch| all | switch.needs())
    }

    /// What is looked at to choose a server, and to remember it before it has answered.
    pub fn server_needs(&self) -> Needs {
        let named = self.use_server.iter().map(|(choice, when)| match choice {
            ServerChoice::Known(_) => when.needs(),
            ServerChoice::Named(name) => when.needs() | name.needs(),
        });
        let rules = self.stick_rules.iter().filter(|rule| rule.kind != StickKind::StoreResponse);
        let stuck = rules.map(|rule| rule.when.needs() | rule.key.needs());
        let persisting = self.persistence.iter().map(|(_, when)| when.needs());
        let desktop = self.desktop_cookie.iter().map(Expression::needs);
        named
            .chain(stuck)
            .chain(persisting)
            .chain(desktop)
            .fold(self.balance.needs, |all, needs| all | needs)
    }

    /// It is of use without `server` lines: it connects elsewhere, or answers by itself.
    pub fn works_without_servers(&self) -> bool {
        let answers = |rule: &Rule| {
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
            || self.request_rules.iter().chain(&self.content_rules.0).any(answers)
    }

    /// It has `compression`, or a rule for a cache.
    pub fn compresses_or_caches(&self) -> bool {
        let caches =
            |rule: &Rule| matches!(rule.action, Action::UseCache(_) | Action::StoreInCache(_));
        self.compression.is_some() || self.rules_on_content().any(caches)
    }

    /// The rules on what filters may look at: messages, and the bytes of connections.
    pub(crate) fn rules_on_content(&self) -> impl Iterator<Item = &Rule> {
        let of_requests = self.request_rules.iter().chain(&self.response_rules);
        of_requests.chain(&self.content_rules.0).chain(&self.answer_rules.0)
    }
}

impl Kind {
    /// It accepts clients.
    pub fn is_frontend(self) -> bool {
        self != Self::Backend
    }

    /// It has servers.
    pub fn is_backend(self) -> bool {
        self != Self::Frontend
    }
}

/// What is spoken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A stream of bytes.
    #[default]
    Tcp,
    /// HTTP.
    Http,
    /// Datagrams. A session is what a client's address and port exchange with one server.
    Udp,
}

/// Times after which something is given up. `None`: never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// `connect`
    pub connect: Option<Duration>,
    /// `client`: nothing came from or went to the client.
    pub client: Option<Duration>,
    /// `server`
    pub server: Option<Duration>,
    /// Since HAProxy 2.8, a server owes no answer while the rest of the request is waited for.
    pub request_first: bool,
    /// `http-request`: the whole head of a request; `client` if it is not set.
    pub request: Option<Duration>,
    /// `http-keep-alive`: between requests; `request`, then `client` if it is not set.
    pub keep_alive: Option<Duration>,
    /// `queue`; `connect` if it is not set.
    pub queue: Option<Duration>,
    /// `check`
    pub check: Option<Duration>,
    /// `tunnel`: instead of `client` and `server` once neither side is inspected.
    pub tunnel: Option<Duration>,
    /// `client-fin`
    pub client_fin: Option<Duration>,
    /// `server-fin`
    pub server_fin: Option<Duration>,
    /// `tarpit`; if it is not set, `connect` of a backend, or no time at all.
    pub tarpit: Option<Duration>,
    /// `client-hs`
    pub handshake: Option<Duration>,
}

/// One `use_backend`.
#[derive(Clone, Debug)]
pub struct Switch {
    /// Where to.
    pub to: BackendChoice,
    /// When.
    pub when: When,
}

impl Switch {
    /// What condition and name look at.
    fn needs(&self) -> Needs {
        let condition = self.when.needs();
        match &self.to {
            BackendChoice::Known(_) => condition,
            BackendChoice::Named(name) => condition | name.needs(),
        }
    }
}

/// A backend that is known now or named by the request.
#[derive(Clone, Debug)]
pub enum BackendChoice {
    /// This one.
    Known(ProxyIndex),
    /// The one of this name, or `default_backend` if there is none.
    Named(Format),
}

/// A server that is known now or named by the request.
#[derive(Clone, Debug)]
pub enum ServerChoice {
    /// The place in [`Proxy::servers`].
    Known(usize),
    /// The one of this name.
    Named(Format),
}

/// A header that is kept for the log.
#[derive(Clone, Debug)]
pub struct Capture {
    /// Its name in lower case; empty for a slot of `declare capture`.
    pub header: String,
    /// At most so many bytes.
    pub length: usize,
}

/// `http-reuse`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reuse {
    /// Each client has connections of its own.
    Never,
    /// A first request goes over a connection of its own.
    #[default]
    Safe,
    /// A first request may go over a connection that was used more than once.
    Aggressive,
    /// Any request may go over any connection.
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

/// `retry-on`: what is worth another attempt.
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
    /// These statuses.
    pub statuses: Vec<u16>,
}

impl Default for RetryOn {
    fn default() -> Self {
        Self { connect: true, empty: false, junk: false, timeout: false, statuses: Vec::new() }
    }
}

/// Where to without a server.
#[derive(Clone, Debug)]
pub enum Dispatch {
    /// `dispatch address`
    Address(server::Address),
    /// `option transparent`: the address that the client asked.
    Transparent,
}

/// Where the state of servers is read from at the start.
#[derive(Clone, Debug, Default)]
pub enum ServerState {
    /// Not at all.
    #[default]
    None,
    /// `server-state-file` of `global`.
    Global,
    /// A file of its own: its text, if it could be read.
    Local(Option<String>),
}

/// `option …`: on or off.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// What becomes of connections after a request.
    pub connection: ConnectionMode,
    /// `option forwardfor`
    pub forwarded_for: Option<ForwardedFor>,
    /// `option originalto`: the header and the net that is left out.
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
    pub log_errors_apart: bool,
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
    /// `option persist`: a cookie holds also for a server that is down.
    pub persist: bool,
    /// `option checkcache`: cookies that caches would keep do not reach them.
    pub check_cache: bool,
    /// `option prefer-last-server`
    pub prefer_last_server: bool,
    /// `option nolinger`
    pub no_linger: bool,
    /// `option clitcpka`, `option srvtcpka`; `tcpka` is both.
    pub keep_alive_client: bool,
    /// See [`Self::keep_alive_client`].
    pub keep_alive_server: bool,
    /// `clitcpka-cnt`, `-idle`, `-intvl`
    pub probes_client: TcpProbes,
    /// `srvtcpka-cnt`, `-idle`, `-intvl`
    pub probes_server: TcpProbes,
    /// `option tcp-smart-accept`
    pub smart_accept: bool,
    /// `option socket-stats`
    pub socket_stats: bool,
    /// `option contstats`
    pub continuous_stats: bool,
    /// `option independent-streams`
    pub independent_streams: bool,
    /// `option idle-close-on-response`
    pub idle_close_on_response: bool,
    /// `disable-h2-upgrade`: who begins as with HTTP/2 is refused.
    pub no_upgrade: bool,
}

/// How TCP looks after a silent peer; 0: as the system does.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TcpProbes {
    /// Probes without an answer before it is given up.
    pub count: u32,
    /// Silence before the first.
    pub idle: Duration,
    /// Between two.
    pub interval: Duration,
}

/// What becomes of connections after a request.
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

/// `option forwarded`: what `Forwarded` tells of a request (RFC 7239).
#[derive(Clone, Debug, Default)]
pub struct Forwarded {
    /// `proto`
    pub scheme: bool,
    /// `host`
    pub host: ForwardedValue,
    /// `by` and `by_port`: our own address.
    pub by: (ForwardedValue, ForwardedValue),
    /// `for` and `for_port`: the client's.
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
    /// Not for clients of these nets.
    pub except: Vec<sample::pattern::Net>,
    /// The header, `x-forwarded-for` unless written.
    pub header: String,
    /// Only if the request has none.
    pub if_none: bool,
}

/// `stats …`
#[derive(Clone, Debug)]
pub struct Stats {
    /// `uri`
    pub uri: String,
    /// `realm`
    pub realm: String,
    /// `auth`: users and passwords; empty: everybody.
    pub users: Vec<(String, String)>,
    /// It has taken the place of a page of `defaults` that had users.
    pub hides_users: bool,
    /// `stats http-request`
    pub rules: Vec<Rule>,
    /// `admin`: the conditions under which orders are taken.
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
#[derive(Clone, Debug, Default)]
pub struct Compression {
    /// `algo`: in the order of preference.
    pub algorithms: Vec<Algorithm>,
    /// `type`: empty: every one.
    pub types: Vec<String>,
    /// `offload`: servers are not asked to compress.
    pub offload: bool,
    /// `minsize-res`: responses that say that they have fewer bytes stay as they are.
    pub least: Option<u64>,
}

/// How something is compressed.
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
    /// `br`, which HAProxy does not know.
    Brotli,
    /// `zstd`, which HAProxy does not know.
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
    /// Whether it has all that a mail needs.
    pub(crate) fn is_complete(&self) -> bool {
        [&self.mailers, &self.from, &self.to].iter().all(|it| !it.is_empty())
    }
}

/// `filter bwlim-in` and `filter bwlim-out`: what `set-bandwidth-limit` applies.
#[derive(Clone, Debug)]
pub struct BandwidthLimit {
    /// Its name.
    pub name: Name,
    /// Where it stands.
    pub place: Span,
    /// For what comes from clients, not for what they get.
    pub upload: bool,
    /// So many bytes in each period.
    pub limit: u64,
    /// The period, if each stream has the limit for itself.
    pub period: Duration,
    /// All streams with the same key share it, by the rates of this table.
    pub shared: Option<(Expression, String)>,
    /// Less is not passed on at once.
    pub least: u64,
}
