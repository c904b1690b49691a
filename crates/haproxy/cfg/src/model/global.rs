//! `global`: process-wide settings.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;
use sample::variables::{Conditions, Name};

use super::bind::Bind;
use super::log::Target;
use crate::Version;
use crate::keyword::value::Choice;

/// The process-wide settings. `None`: not configured, so the default applies.
#[derive(Clone, Debug, Default)]
pub struct Global {
    /// `daemon`
    pub daemon: bool,
    /// `tracing-collector` and related keywords.
    pub tracing: super::tracing::Tracing,
    /// `nosplice`
    pub no_splice: bool,
    /// `master-worker`
    pub master_worker: bool,
    /// `master-worker no-exit-on-failure`: the master keeps running when a `program` fails.
    pub no_exit_on_failure: bool,
    /// `setenv STANDFAST_RELOAD new-worker`: each reload starts a new worker.
    pub new_worker_on_reload: bool,
    /// `mworker-max-reloads`: an old worker or a session that survives more reloads than this is terminated.
    pub max_reloads: Option<u32>,
    /// `maxconn`: the maximum number of connections of the process.
    pub maxconn: Option<u32>,
    /// The location of the `maxconn` line.
    pub maxconn_span: Option<Span>,
    /// `maxcomprate`: the maximum compression rate in kilobytes per second.
    pub max_compression: Option<u32>,
    /// `maxcompcpuusage`: the percentage of thread time at which new responses are no longer compressed.
    pub max_compression_cpu: Option<u32>,
    /// `maxzlibmem`: the limit in megabytes for per-response compression state; 0: no limit.
    pub max_compression_memory: Option<u32>,
    /// `maxconnrate`: new connections per second.
    pub max_connection_rate: Option<u32>,
    /// `maxsessrate`: new sessions per second.
    pub max_session_rate: Option<u32>,
    /// `maxsslrate`: new TLS sessions per second.
    pub max_tls_rate: Option<u32>,
    /// `maxsslconn`: concurrent TLS connections.
    pub max_tls_connections: Option<u32>,
    /// `harden.reject-privileged-ports.tcp`: reject clients whose source port is below 1024.
    pub rejects_privileged_ports: bool,
    /// `nbthread`
    pub threads: Option<u32>,
    /// `thread-hard-limit`
    pub max_threads: Option<u32>,
    /// `set-dumpable`: allow core dumps.
    pub core_dumps: bool,
    /// `insecure-setuid-wanted`
    pub wants_setuid: bool,
    /// `ulimit-n`
    pub descriptors: Option<u64>,
    /// `user` or `uid`, resolved.
    pub uid: Option<u32>,
    /// `group` or `gid`, resolved.
    pub gid: Option<u32>,
    /// `setcap`: the capabilities to keep after switching users.
    pub capabilities: Vec<Capability>,
    /// `chroot`; see [`is_auto_root`].
    pub chroot: Option<PathBuf>,
    /// `pidfile`
    pub pid_file: Option<PathBuf>,
    /// `log` lines.
    pub logs: Vec<Target>,
    /// `log-tag`
    pub log_tag: Option<String>,
    /// `log-send-hostname`: the host name to send.
    pub log_host: Option<String>,
    /// `node`
    pub node: Option<String>,
    /// `profiling.tasks on`
    pub profile_tasks: bool,
    /// `description`
    pub description: Option<String>,
    /// `crt-base`
    pub crt_base: Option<PathBuf>,
    /// `ca-base`
    pub ca_base: Option<PathBuf>,
    /// `ssl-server-verify none`
    pub no_server_verify: bool,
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
    /// `server-state-file`, resolved against `server-state-base`, and its content if it was readable.
    pub server_state: Option<(PathBuf, Option<Arc<str>>)>,
    /// `tune.cli.max-payload-size`, in bytes.
    pub api_max_payload: Option<usize>,
    /// `stats-file`, and its content if it was readable.
    pub stats_file: Option<(PathBuf, Option<Arc<str>>)>,
    /// `tune.defaults.purge`: `defaults` sections are not kept for `add backend`.
    pub purges_defaults: bool,
    /// `hard-stop-after`
    pub hard_stop_after: Option<Duration>,
    /// `acme.scheduler off`: certificates are ordered only on an operator's command.
    pub acme_scheduler_off: bool,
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
    /// `noreuseport`: startup fails if another process listens on the same port.
    pub no_reuse_port: bool,
    /// `dns-accept-family`: query only for IPv4 (`true`) or only for IPv6 (`false`).
    pub only_ipv4: Option<bool>,
    /// `dns-accept-family auto`; `None`: not configured, so the HAProxy version decides.
    pub ipv6_needs_route: Option<bool>,
    /// `http-err-codes` and `http-fail-codes`: overrides of whether a status increments
    /// `http_err_cnt` and `http_fail_cnt`. The last range that contains the status wins.
    pub counted_codes: [Vec<(RangeInclusive<u16>, bool)>; 2],
    /// The HAProxy version in effect.
    pub version: Version,
    /// `strict-limits`: failing to set a resource limit is an error.
    pub strict_limits: bool,
    /// `quiet`
    pub quiet: bool,
    /// `zero-warning`: any warning prevents startup.
    pub zero_warning: bool,
    /// `tune.*`
    pub tune: Tune,
    /// `h1-accept-payload-with-any-method`: `GET`, `HEAD` and `DELETE` may have a body in HTTP/1.0.
    pub any_payload: bool,
    /// `h1-do-not-close-on-insecure-transfer-encoding`
    pub keeps_alive_with_two_lengths: bool,
    /// `h1-case-adjust` and `h1-case-adjust-file`: lower-case header names, each with the spelling to send.
    pub header_case: Vec<(String, String)>,
    /// `set-var`, `set-var-fmt`: variables of the process.
    pub variables: Vec<(Name, super::action::Set, Conditions)>,
    /// `httpclient.resolvers.id`, with the location of its line.
    pub http_client_resolvers: Option<(String, Span)>,
    /// `httpclient.resolvers.prefer`
    pub http_client_prefer_ipv4: Option<bool>,
    /// `httpclient.retries`
    pub http_client_retries: Option<u32>,
    /// `httpclient.resolvers.disabled`
    pub http_client_no_resolvers: bool,
    /// `httpclient.timeout.connect`; zero: no limit.
    pub http_client_connect_timeout: Option<Duration>,
    /// `tune.lua.*` and `lua-prepend-path`
    pub lua: lua::Settings,
    /// `tune.lua.bool-sample-conversion normal`: scripts get `true` and `false` from expressions, not 1 and 0.
    pub lua_booleans: bool,
    /// `tune.lua.log.loggers off`: messages of scripts do not go to `log` targets.
    pub lua_skips_loggers: bool,
    /// `tune.lua.log.stderr`: whether script messages go to standard error. `None`: only without a `log` target.
    pub lua_stderr: Option<bool>,
    /// `lua-load` and `lua-load-per-thread`: the file, its arguments, and whether all threads share its state.
    pub lua_files: Vec<(PathBuf, Vec<String>, bool, Span)>,
    /// The loaded scripts and what they registered; `None` without Lua files.
    pub scripts: Option<Arc<lua::Scripts>>,
    /// `close-spread-time`: spread the closing of client connections over this time.
    /// [`Duration::MAX`]: do not close them.
    pub close_spread: Option<Duration>,
    /// `cpu-map`
    pub cpu_map: crate::sections::cpus::CpuMap,
    /// `fd-hard-limit`
    pub fd_hard_limit: Option<u64>,
    /// `pp2-never-send-local`: health checks send a PROXY header with addresses, as client traffic does.
    pub pp2_never_send_local: bool,
    /// The process-wide TLS settings. `ssl-default-bind-*` are merged into each `bind` line instead.
    pub tls: TlsGlobal,
    /// `jwt.decrypt_alg_list` and `jwt.decrypt_enc_list`
    pub jwe_algorithms: sample::JweAlgorithms,
}

/// Whether this `chroot` argument requests an empty directory instead of naming one.
pub fn is_auto_root(root: &Path) -> bool {
    root.as_os_str() == "auto"
}

impl Global {
    /// `nbthread`, or else the number of CPUs available to this thread. Finding that number takes several system calls.
    pub fn wanted_threads(&self) -> u32 {
        let all = || std::thread::available_parallelism().map_or(1, |all| all.get() as u32);
        self.threads.unwrap_or_else(all).min(self.max_threads.unwrap_or(u32::MAX)).clamp(1, 256)
    }
}

/// Buffers and limits.
#[derive(Clone, Debug)]
pub struct Tune {
    /// `tune.bufsize`: must hold a message head and any inspected content.
    pub buffer: usize,
    /// `tune.maxrewrite`: the space reserved for rewrites; at most half of the buffer.
    pub rewrite: usize,
    /// `tune.http.maxhdr`
    pub max_headers: usize,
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
    /// `tune.h2.fe.initial-window-size` and `tune.h2.be.initial-window-size`, which override the common setting.
    pub h2_side_window: [Option<u32>; 2],
    /// `tune.h2.max-concurrent-streams`; 0: no limit.
    pub h2_streams: u32,
    /// `tune.h2.fe.max-concurrent-streams` and `tune.h2.be.max-concurrent-streams`, which override the common setting.
    pub h2_side_streams: [Option<u32>; 2],
    /// `tune.h2.max-frame-size`: no more than `tune.bufsize`.
    pub h2_frame: Option<u32>,
    /// `h2-workaround-bogus-websocket-clients`
    pub h2_no_websockets: bool,
    /// `tune.h2.fe.rxbuf` and `tune.h2.be.rxbuf`: by how many bytes the windows of a connection's streams may grow.
    pub h2_side_growth: [Option<u32>; 2],
    /// `tune.h2.fe.max-total-streams`; 0: no limit.
    pub h2_total_streams: u32,
    /// `tune.h2.log-errors`
    pub h2_logged_errors: LoggedErrors,
    /// The limits for protocol violations.
    pub glitches: Glitches,
    /// `tune.quic.…`
    pub quic: Quic,
    /// `tune.vars.…-max-size`
    pub variables: sample::variables::SizeLimits,
    /// `tune.rcvbuf.frontend`: for UDP sockets, which all clients share.
    pub datagrams_receive: Option<u32>,
    /// `tune.rcvbuf.client`
    pub client_receive: Option<u32>,
    /// `tune.sndbuf.client`
    pub client_send: Option<u32>,
    /// `tune.rcvbuf.server`
    pub server_receive: Option<u32>,
    /// `tune.sndbuf.server`
    pub server_send: Option<u32>,
    /// `tune.notsent-lowat.client`
    pub client_unsent: Option<u32>,
    /// `tune.notsent-lowat.server`
    pub server_unsent: Option<u32>,
    /// `tune.bufsize.large`
    pub large_buffer: Option<u32>,
    /// `tune.idle-pool.shared`. Related settings such as `tune.pool-low-fd-ratio` have no effect.
    pub shared_idle: bool,
}

impl Default for Tune {
    fn default() -> Self {
        Self {
            buffer: 16384,
            rewrite: 1024,
            max_headers: 101,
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
            h2_side_growth: [None; 2],
            h2_total_streams: 0,
            h2_logged_errors: LoggedErrors::Stream,
            glitches: Glitches::default(),
            quic: Quic::default(),
            variables: sample::variables::SizeLimits::default(),
            datagrams_receive: None,
            client_receive: None,
            client_send: None,
            server_receive: None,
            server_send: None,
            client_unsent: None,
            server_unsent: None,
            large_buffer: None,
            shared_idle: true,
        }
    }
}

/// The HTTP/2 errors that are logged. Each level includes the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoggedErrors {
    None,
    /// Errors that end a connection.
    Connection,
    /// Errors that end a stream.
    Stream,
}

impl crate::keyword::value::Choice for LoggedErrors {
    const WORDS: &'static [(&'static str, Self)] =
        &[("none", Self::None), ("connection", Self::Connection), ("stream", Self::Stream)];
}

/// How many protocol violations a connection may have. A threshold of 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Glitches {
    /// `tune.h1.fe.glitches-threshold`
    pub h1_client: u32,
    /// `tune.h1.be.glitches-threshold`
    pub h1_server: u32,
    /// `tune.h2.fe.glitches-threshold`
    pub h2_client: u32,
    /// `tune.h2.be.glitches-threshold`
    pub h2_server: u32,
    /// `tune.quic.fe.sec.glitches-threshold`
    pub quic_client: u32,
    /// `tune.glitches.kill.cpu-usage`: the percentage below which no connection is killed.
    pub kill_cpu_usage: u32,
}

/// The process-wide QUIC settings.
#[derive(Clone, Debug)]
pub struct Quic {
    /// `no-quic`: disable all QUIC listeners.
    pub off: bool,
    /// `harden.reject-privileged-ports.quic`: a spoofed privileged source port would reflect
    /// responses to a service such as DNS or NTP.
    pub rejects_privileged_ports: bool,
    /// `tune.quic.frontend.max-idle-timeout`
    pub idle: Duration,
    /// `tune.quic.frontend.max-streams-bidi`: the maximum number of concurrent requests.
    pub streams: u32,
    /// `tune.quic.frontend.max-data-size`: the connection's receive window in bytes; `None`: the
    /// sum of its streams' windows.
    pub receive: Option<usize>,
    /// `tune.quic.frontend.conn-tx-buffers.limit`: the send buffers per connection, each of `tune.bufsize` bytes.
    pub buffers: u32,
    /// `tune.quic.fe.cc.max-win-size`: the limit of unacknowledged bytes, in place of `buffers`.
    pub max_window: Option<usize>,
    /// `tune.quic.fe.stream.data-ratio`: one stream's share of the receive window, in percent.
    pub stream_share: Option<usize>,
    /// `tune.quic.fe.stream.max-total`: the maximum number of requests of a connection.
    pub total_streams: Option<u32>,
    /// `tune.quic.retry-threshold`: the number of concurrent handshakes at which Retry packets are sent.
    pub retry: u32,
    /// `tune.quic.disable-udp-gso`: pass datagrams to the kernel one by one.
    pub no_gso: bool,
    /// `cluster-secret`: lets other processes send stateless resets for connections that this one has lost.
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
            max_window: None,
            stream_share: None,
            total_streams: None,
            retry: 100,
            no_gso: false,
            secret: None,
        }
    }
}

/// TLS settings of the process.
#[derive(Clone, Debug, Default)]
pub struct TlsGlobal {
    /// `tune.ssl.cachesize`: the number of cached sessions.
    pub sessions: Option<u32>,
    /// `tune.ssl.lifetime`
    pub lifetime: Option<Duration>,
    /// `httpclient.ssl.verify none`: the HTTP client of scripts does not verify server certificates.
    pub http_client_no_verify: bool,
    /// `httpclient.ssl.ca-file`, or else the system's CAs, which are loaded only if scripts or ACME need them.
    pub http_client_ca_file: Option<super::bind::PemFile>,
    /// `tune.ssl.keylog`: sample fetches may expose TLS 1.3 secrets.
    pub key_log: bool,
    /// `issuers-chain-path` and related settings, for certificates that are added at run time.
    pub extras: crate::ExtraFiles,
    /// The passphrases of the loaded keys, for keys that are added at run time.
    pub passphrases: crate::Passphrases,
    /// `ocsp-update.…`
    pub ocsp: OcspUpdate,
}

/// How OCSP responses are renewed.
#[derive(Clone, Debug, Default)]
pub struct OcspUpdate {
    /// `mode`: the default for certificates without their own `ocsp-update`.
    pub on_by_default: bool,
    /// `disable`: update no certificate, regardless of its own `ocsp-update`.
    pub disabled: bool,
    /// `mindelay`
    pub min_delay: Option<Duration>,
    /// `maxdelay`
    pub max_delay: Option<Duration>,
    /// `httpproxy`
    pub proxy: Option<std::net::SocketAddr>,
    /// CA certificates that are not sent to clients, as PEM: `.issuer` files, and those that
    /// `ssl-skip-self-issued-ca` removes.
    pub issuers: Vec<Arc<[u8]>>,
}

/// A capability of `setcap`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// For `usesrc` and `set-mark`.
    NetAdmin,
    /// For `usesrc`, `set-mark` and `interface`.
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
