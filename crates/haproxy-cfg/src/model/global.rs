//! `global`: process-wide settings.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;
use sample::variables::{Conditions, Name};

use super::bind::Bind;
use super::log::Target;
use crate::WrittenFor;
use crate::value::Choice;

/// The settings of the process. `None`: not written, the program decides.
#[derive(Clone, Debug, Default)]
pub struct Global {
    /// `daemon`
    pub daemon: bool,
    /// `master-worker`
    pub master_worker: bool,
    /// `master-worker no-exit-on-failure`: a `program` that fails stops nothing else.
    pub outlives_programs: bool,
    /// `setenv STANDFAST_RELOAD new-worker`: each reload starts another worker.
    pub renews_worker: bool,
    /// `mworker-max-reloads`: an old worker or a session that has outlived more of them is ended.
    pub max_reloads: Option<u32>,
    /// `maxconn`: connections of the process.
    pub maxconn: Option<u32>,
    /// Where it stands.
    pub maxconn_place: Option<Span>,
    /// `maxcomprate`: kilobytes that are compressed in a second.
    pub max_compression: Option<u32>,
    /// `maxcompcpuusage`: percentage of the threads' time from which on new responses are not compressed.
    pub max_compression_cpu: Option<u32>,
    /// `maxzlibmem`: megabytes for responses that are compressed with memory of their own; 0: without limit.
    pub max_compression_memory: Option<u32>,
    /// `maxconnrate`, `maxsessrate`, `maxsslrate`, `maxsslconn`
    pub max_connection_rate: Option<u32>,
    /// New sessions a second.
    pub max_session_rate: Option<u32>,
    /// New TLS sessions a second.
    pub max_tls_rate: Option<u32>,
    /// TLS connections at once.
    pub max_tls_connections: Option<u32>,
    /// `harden.reject-privileged-ports.tcp`: clients whose own port is below 1024 are not served.
    pub rejects_privileged_ports: bool,
    /// `nbthread`
    pub threads: Option<u32>,
    /// `set-dumpable`: a crash may write the memory of the process to a file.
    pub core_dumps: bool,
    /// `insecure-setuid-wanted`
    pub wants_setuid: bool,
    /// `ulimit-n`
    pub descriptors: Option<u64>,
    /// `user` or `uid`, resolved.
    pub uid: Option<u32>,
    /// `group` or `gid`, resolved.
    pub gid: Option<u32>,
    /// `setcap`: what that user may still do.
    pub capabilities: Vec<Capability>,
    /// `chroot`; see [`is_auto_root`].
    pub chroot: Option<PathBuf>,
    /// `pidfile`
    pub pid_file: Option<PathBuf>,
    /// `log` lines.
    pub logs: Vec<Target>,
    /// `log-tag`
    pub log_tag: Option<String>,
    /// `log-send-hostname`: with the name that is sent.
    pub log_host: Option<String>,
    /// `node`
    pub node: Option<String>,
    /// `profiling.tasks on`
    pub profile_tasks: bool,
    /// `description`
    pub description: Option<String>,
    /// `crt-base`
    pub certificate_folder: Option<PathBuf>,
    /// `ca-base`
    pub authority_folder: Option<PathBuf>,
    /// `ssl-server-verify none`
    pub trusts_servers: bool,
    /// `ssl-default-server-…`
    pub server_versions: super::bind::Versions,
    /// `ssl-default-server-options no-tls-tickets`
    pub server_no_tickets: bool,
    /// `localpeer`
    pub local_peer: Option<String>,
    /// `stats socket` lines.
    pub api: Vec<Bind>,
    /// `stats timeout`
    pub api_timeout: Option<Duration>,
    /// `stats maxconn`
    pub api_clients: Option<u32>,
    /// `server-state-file`, resolved against `server-state-base`, and its text where it could be read.
    pub server_state: Option<(PathBuf, Option<String>)>,
    /// `hard-stop-after`
    pub hard_stop_after: Option<Duration>,
    /// `acme.scheduler off`: authorities make certificates only when somebody says so.
    pub orders_no_certificates: bool,
    /// `grace`
    pub grace: Option<Duration>,
    /// `spread-checks`, in percent.
    pub spread_checks: u32,
    /// `max-spread-checks`
    pub max_spread_checks: Option<Duration>,
    /// `external-check`
    pub external_check: bool,
    /// `external-check preserve-env`
    pub checks_inherit_environment: bool,
    /// `noreuseport`: a port that another process listens on is an error at the start.
    pub own_ports: bool,
    /// `dns-accept-family`: name servers are asked for IPv4 alone (`true`), or for IPv6 alone.
    pub only_ipv4: Option<bool>,
    /// `dns-accept-family auto`; `None`: there is no such line, and the version decides.
    pub ipv6_needs_route: Option<bool>,
    /// `http-err-codes` and `http-fail-codes`: whether a status counts for `http_err_cnt` and for `http_fail_cnt`, where
    /// that is not as usual. The last range with the status decides.
    pub counted_codes: [Vec<(RangeInclusive<u16>, bool)>; 2],
    /// `setenv STANDFAST_HAPROXY_VERSION`
    pub written_for: WrittenFor,
    /// `strict-limits`: a limit that cannot be had is an error.
    pub strict_limits: bool,
    /// `quiet`, `zero-warning`
    pub quiet: bool,
    /// A warning ends the start.
    pub zero_warning: bool,
    /// `tune.*`
    pub tune: Tune,
    /// `h1-accept-payload-with-any-method`: `GET`, `HEAD` and `DELETE` may have a body in HTTP/1.0.
    pub any_payload: bool,
    /// `h1-case-adjust` and its file: names as they are to go out, by their lower case.
    pub header_case: Vec<(String, String)>,
    /// `set-var`, `set-var-fmt`: variables of the process.
    pub variables: Vec<(Name, super::action::Set, Conditions)>,
    /// `httpclient.resolvers.id`, and where it stands.
    pub own_resolvers: Option<(String, Span)>,
    /// `httpclient.resolvers.prefer`
    pub own_ipv4_first: Option<bool>,
    /// `httpclient.retries`
    pub own_retries: Option<u32>,
    /// `httpclient.timeout.connect`; zero: no limit.
    pub own_connect_timeout: Option<Duration>,
    /// `tune.lua.*` and `lua-prepend-path`
    pub lua: lua::Settings,
    /// `tune.lua.bool-sample-conversion normal`: scripts get `true` and `false` from expressions, not 1 and 0.
    pub lua_booleans: bool,
    /// `lua-load` and `lua-load-per-thread`: the file, its arguments, and whether all threads share its state.
    pub lua_files: Vec<(PathBuf, Vec<String>, bool, Span)>,
    /// What those files registered; `None`: there are none.
    pub scripts: Option<Arc<lua::Scripts>>,
    /// `close-spread-time`: clients are sent away within this time, not all at once; [`Duration::MAX`]: they may
    /// stay.
    pub close_spread: Option<Duration>,
    /// `cpu-map`
    pub processors: crate::cpus::CpuMap,
    /// `fd-hard-limit`
    pub most_descriptors: Option<u64>,
    /// `pp2-never-send-local`: health checks pretend to be clients.
    pub checks_as_clients: bool,
    /// `ssl-default-bind-*` are merged into each `bind` line; what remains is for all.
    pub tls: TlsGlobal,
}

/// Whether this argument of `chroot` names no folder, and asks for an empty one.
pub fn is_auto_root(root: &Path) -> bool {
    root.as_os_str() == "auto"
}

impl Global {
    /// `nbthread`, or one for each processor that this thread may use, which takes some system calls to find out.
    pub fn wanted_threads(&self) -> u32 {
        let all = || std::thread::available_parallelism().map_or(1, |all| all.get() as u32);
        self.threads.unwrap_or_else(all).clamp(1, 256)
    }
}

/// Buffers and limits.
#[derive(Clone, Debug)]
pub struct Tune {
    /// `tune.bufsize`: a head and what is inspected must fit.
    pub buffer: usize,
    /// `tune.maxrewrite`: kept free for what rules add; at most half of the buffer.
    pub rewrite: usize,
    /// `tune.http.maxhdr`
    pub header_fields: usize,
    /// `tune.comp.maxlevel`: 1 to 9.
    pub compression: u32,
    /// `tune.http.logurilen`
    pub logged_uri: usize,
    /// `tune.http.cookielen`
    pub captured_cookie: usize,
    /// `tune.stick-counters`
    pub stick_counters: usize,
    /// `tune.h2.header-table-size`
    pub h2_table: u32,
    /// `tune.h2.initial-window-size`
    pub h2_window: Option<u32>,
    /// What counts in its place towards clients, and towards servers.
    pub h2_side_window: [Option<u32>; 2],
    /// `tune.h2.max-concurrent-streams`; 0: without limit.
    pub h2_streams: u32,
    /// What counts in its place towards clients, and towards servers.
    pub h2_side_streams: [Option<u32>; 2],
    /// `tune.h2.max-frame-size`: no more than `tune.bufsize`.
    pub h2_frame: Option<u32>,
    /// `h2-workaround-bogus-websocket-clients`
    pub h2_no_websockets: bool,
    /// `tune.quic.…`
    pub quic: Quic,
    /// `tune.vars.…-max-size`
    pub variables: sample::variables::Room,
    /// `tune.rcvbuf.frontend`: for sockets of UDP, which all clients share.
    pub datagrams_receive: Option<u32>,
    /// `tune.rcvbuf.client` and so on.
    pub client_receive: Option<u32>,
    /// See [`Self::client_receive`].
    pub client_send: Option<u32>,
    /// See [`Self::client_receive`].
    pub server_receive: Option<u32>,
    /// See [`Self::client_receive`].
    pub server_send: Option<u32>,
    /// `tune.pool-low-fd-ratio` and the like are not acted on; `tune.idle-pool.shared` is.
    pub shared_idle: bool,
}

impl Default for Tune {
    fn default() -> Self {
        Self {
            buffer: 16384,
            rewrite: 1024,
            header_fields: 101,
            compression: 1,
            logged_uri: 1023,
            captured_cookie: 63,
            stick_counters: 3,
            h2_table: 4096,
            h2_window: None,
            h2_side_window: [None; 2],
            h2_streams: 100,
            h2_side_streams: [None; 2],
            h2_frame: None,
            h2_no_websockets: false,
            quic: Quic::default(),
            variables: sample::variables::Room::default(),
            datagrams_receive: None,
            client_receive: None,
            client_send: None,
            server_receive: None,
            server_send: None,
            shared_idle: true,
        }
    }
}

/// Connections of HTTP/3.
#[derive(Clone, Debug)]
pub struct Quic {
    /// `no-quic`: nobody listens for them.
    pub off: bool,
    /// `harden.reject-privileged-ports.quic`: who forges such a port aims our answers at a service, as DNS or NTP.
    pub rejects_privileged_ports: bool,
    /// `tune.quic.frontend.max-idle-timeout`
    pub idle: Duration,
    /// `tune.quic.frontend.max-streams-bidi`: requests at once.
    pub streams: u32,
    /// `tune.quic.frontend.max-data-size`: bytes that a client may send before we take any; `None`: as many as its
    /// streams may.
    pub receive: Option<usize>,
    /// `tune.quic.frontend.conn-tx-buffers.limit`: buffers of `tune.bufsize` that wait for a client.
    pub buffers: u32,
    /// `tune.quic.retry-threshold`: with so many handshakes at once clients must prove their address.
    pub retry: u32,
    /// `tune.quic.disable-udp-gso`: the system gets each datagram alone.
    pub single: bool,
    /// `cluster-secret`: what other processes must know to end connections that we have lost.
    pub secret: Option<String>,
}

impl Default for Quic {
    fn default() -> Self {
        Self {
            off: false,
            rejects_privileged_ports: true,
            idle: Duration::from_secs(30),
            streams: 100,
            receive: None,
            buffers: 30,
            retry: 100,
            single: false,
            secret: None,
        }
    }
}

/// TLS settings of the process.
#[derive(Clone, Debug, Default)]
pub struct TlsGlobal {
    /// `tune.ssl.cachesize`: sessions that are kept.
    pub sessions: Option<u32>,
    /// `tune.ssl.lifetime`
    pub lifetime: Option<Duration>,
    /// `httpclient.ssl.verify`: scripts ask any server who it is.
    pub trusting_scripts: bool,
    /// `httpclient.ssl.ca-file`, or the system's authorities: only if there are scripts.
    pub authorities_of_scripts: Option<super::bind::PemFile>,
    /// `tune.ssl.keylog`: expressions may tell secrets of TLS 1.3.
    pub key_log: bool,
    /// `issuers-chain-path` and its siblings, for certificates that come at run time.
    pub extras: crate::ExtraFiles,
    /// `ocsp-update.…`
    pub ocsp: OcspUpdate,
}

/// How OCSP responses are renewed.
#[derive(Clone, Debug, Default)]
pub struct OcspUpdate {
    /// `mode`: for certificates whose lines say nothing of it.
    pub usual: bool,
    /// `disable`: for none, whatever their lines say.
    pub disabled: bool,
    /// `mindelay`
    pub least_delay: Option<Duration>,
    /// `maxdelay`
    pub most_delay: Option<Duration>,
    /// `httpproxy`
    pub proxy: Option<std::net::SocketAddr>,
    /// Certificates of authorities that clients do not get, as PEM: files with `.issuer`, and what
    /// `ssl-skip-self-issued-ca` leaves out.
    pub issuers: Vec<Arc<[u8]>>,
}

/// A word of `setcap`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// For `usesrc` and `set-mark`.
    NetAdmin,
    /// For these too, and for `interface`.
    NetRaw,
    /// For a `source` with ports below 1024.
    NetBindService,
    /// For servers in another `namespace`.
    SysAdmin,
}

impl Choice for Capability {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("cap_net_admin", Self::NetAdmin),
        ("cap_net_raw", Self::NetRaw),
        ("cap_net_bind_service", Self::NetBindService),
        ("cap_sys_admin", Self::SysAdmin),
    ];
}
