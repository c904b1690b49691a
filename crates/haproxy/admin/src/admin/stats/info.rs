//! Process statistics (`show info`), in HAProxy's order, with their Prometheus names. Fields without a counterpart here
//! (pools, pipes, tasks) are 0, since tools expect every line.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::Global;
use haproxy_cfg::{Change, Version};
use proxy_core::body::compress::CompressionLimits;
use proxy_core::state::{Generation, Process};
use proxy_transport::tls::{TLS_CONNECTIONS, TLS_CONNECTIONS_TOTAL};
use sample::pattern::Entry;

use super::column::UNCOUNTED;
use super::value::{Value, count, gauge, number, of, text};
use crate::peers::stats::sessions;
use crate::running::{Notices, WARNINGS, node};

pub(super) const RELEASED: &str = "2026/12/17";

/// The data that the fields are read from.
pub(super) struct Info<'a> {
    process: &'a Process,
    global: &'a Global,
    threads: u32,
    listeners: u32,
    bytes_out: u64,
    streams: u32,
    /// The uptime.
    pub(super) seconds: u64,
}

impl<'a> Info<'a> {
    pub(super) fn of(generation: &'a Generation) -> Self {
        let global = &generation.config.global;
        let open = generation.proxies.iter().filter(|proxy| !proxy.paused.load(Relaxed));
        let binds = open.flat_map(|proxy| &proxy.config.binds).chain(&global.api);
        let listeners = binds.map(|bind| bind.endpoints.len()).sum::<usize>();
        Self {
            process: &generation.process,
            global,
            threads: generation.process.threads,
            listeners: u32::try_from(listeners).unwrap_or(u32::MAX),
            bytes_out: proxy_core::state::activity::sent(generation),
            streams: generation.proxies.iter().map(|it| it.back.sessions.load(Relaxed)).sum(),
            seconds: proxy_io::clock::start().elapsed().as_secs(),
        }
    }
}

/// One line of `show info`.
pub(super) struct InfoField {
    /// HAProxy's field number. Some are skipped on Linux.
    pub(super) position: u32,
    name: &'static str,
    /// As [`super::column::Column::tags`].
    pub(super) tags: &'static str,
    pub(super) kind: &'static str,
    /// The metric name after `haproxy_process_`, and whether it is a counter. An empty name is not exported.
    pub(super) metric: (&'static str, bool),
    pub(super) read: fn(&Info<'_>) -> Value,
    pub(super) description: &'static str,
}

impl InfoField {
    /// The name that scripts for this version look for.
    pub(super) fn name_in(&self, version: Version) -> &'static str {
        match self.name {
            "TotalSplicedBytesOut" if !version.has(Change::ProtocolStatistics) => {
                "TotalSplicdedBytesOut"
            }
            name => name,
        }
    }
}

const fn field(
    position: u32,
    name: &'static str,
    tags: &'static str,
    kind: &'static str,
    metric: (&'static str, bool),
    read: fn(&Info<'_>) -> Value,
    description: &'static str,
) -> InfoField {
    InfoField { position, name, tags, kind, metric, read, description }
}

pub(super) fn uptime(seconds: u64) -> String {
    let (days, hours) = (seconds / 86400, seconds / 3600 % 24);
    format!("{days}d {hours}h{:02}m{:02}s", seconds / 60 % 60, seconds % 60)
}

/// The start time as Unix time. It is cached, because alerts treat any change as a restart.
fn started() -> u64 {
    static STARTED: OnceLock<u64> = OnceLock::new();
    let read =
        || sys::clock::unix_now().saturating_sub(proxy_io::clock::start().elapsed()).as_secs();
    *STARTED.get_or_init(read)
}

fn descriptors() -> u64 {
    sys::limits::raise_descriptors(0).unwrap_or(0)
}

/// The percentage of the last second's TLS sessions that were resumed.
fn reused(process: &Process) -> u32 {
    let (all, keys) = (process.tls_rate.read(), process.key_rate.read());
    all.saturating_sub(keys) * 100 / all.max(1)
}

/// All lines.
#[rustfmt::skip]
pub(super) static INFO_FIELDS: &[InfoField] = &[
    field(0, "Name", "POS", "str", ("", false), |_| text("HAProxy"),
        "Product name, as HAProxy tools expect it"),
    field(1, "Version", "POS", "str", ("", false), |it| text(&it.global.version.with_standfast_version()),
        "Emulated HAProxy version, followed by the Standfast version"),
    field(2, "Release_date", "POS", "str", ("", false), |_| text(RELEASED),
        "Release date of this version"),
    field(3, "Nbthread", "CGS", "u32", ("nbthread", false), |i| of(i.threads),
        "Worker threads"),
    field(4, "Nbproc", "CGS", "u32", ("nbproc", false), |_| of(1u32),
        "Always 1: there is one worker process"),
    field(5, "Process_num", "KGP", "u32", ("relative_process_id", false), |_| of(1u32),
        "Always 1: there is one worker process"),
    field(6, "Pid", "SGP", "u32", ("", false), |_| of(std::process::id()),
        "Process id of the worker"),
    field(7, "Uptime", "MDP", "str", ("", false), |i| text(&uptime(i.seconds)),
        "Time since the start; a reload does not reset it"),
    field(8, "Uptime_sec", "MDP", "u32", ("uptime_seconds", false), |i| count(i.seconds),
        "Seconds since the start; a reload does not reset them"),
    field(9, "Memmax_MB", "CLP", "u32", ("", false), |i| count(i.process.memory_limit_mb.load(Relaxed)),
        "Memory limit (-m), in megabytes"),
    field(10, "PoolAlloc_MB", "MGP", "u32", ("", false), |_| of(0u32), UNCOUNTED),
    field(11, "PoolUsed_MB", "MGP", "u32", ("", false), |_| of(0u32), UNCOUNTED),
    field(12, "PoolFailed", "MCP", "u32", ("pool_failures_total", true), |_| of(0u32), UNCOUNTED),
    field(13, "Ulimit-n", "CLP", "u32", ("max_fds", false), |_| count(descriptors()),
        "File descriptor limit"),
    field(14, "Maxsock", "CLP", "u32", ("max_sockets", false), |_| count(descriptors()),
        "Socket limit"),
    field(15, "Maxconn", "CLP", "u32", ("max_connections", false), |i| gauge(&i.process.maxconn),
        "Limit on concurrent client connections"),
    field(16, "Hard_maxconn", "CLP", "u32", ("hard_max_connections", false), |i| gauge(&i.process.hard_maxconn),
        "Highest value that set maxconn global accepts"),
    field(17, "CurrConns", "MGP", "u32", ("current_connections", false), |i| gauge(&i.process.connections),
        "Current client connections"),
    field(18, "CumConns", "MCP", "u32", ("connections_total", true), |i| number(&i.process.connections_total),
        "Total connections"),
    field(19, "CumReq", "MCP", "u32", ("requests_total", true), |i| number(&i.process.requests),
        "Total requests"),
    field(20, "MaxSslConns", "MMP", "u32", ("max_ssl_connections", false), |i| of(i.global.max_tls_connections.unwrap_or(0)),
        "Limit on concurrent TLS connections (maxsslconn); 0 means unlimited"),
    field(21, "CurrSslConns", "MGP", "u32", ("current_ssl_connections", false), |_| gauge(&TLS_CONNECTIONS),
        "Current TLS connections"),
    field(22, "CumSslConns", "MCP", "u32", ("ssl_connections_total", true), |_| number(&TLS_CONNECTIONS_TOTAL),
        "Total TLS connections"),
    field(23, "Maxpipes", "CLP", "u32", ("max_pipes", false), |_| of(0u32), UNCOUNTED),
    field(24, "PipesUsed", "MGP", "u32", ("pipes_used_total", true), |_| of(0u32), UNCOUNTED),
    field(25, "PipesFree", "MGP", "u32", ("pipes_free_total", true), |_| of(0u32), UNCOUNTED),
    field(26, "ConnRate", "MRP", "u32", ("current_connection_rate", false), |i| of(i.process.connection_rate.read()),
        "New connections in the last second"),
    field(27, "ConnRateLimit", "CLP", "u32", ("limit_connection_rate", false), |i| gauge(&i.process.rate_limits[0]),
        "Limit on new connections per second (maxconnrate)"),
    field(28, "MaxConnRate", "MMP", "u32", ("max_connection_rate", false), |i| of(i.process.connection_rate.max()),
        "Peak new connections per second"),
    field(29, "SessRate", "MRP", "u32", ("current_session_rate", false), |i| of(i.process.session_rate.read()),
        "New sessions in the last second"),
    field(30, "SessRateLimit", "CLP", "u32", ("limit_session_rate", false), |i| gauge(&i.process.rate_limits[1]),
        "Limit on new sessions per second (maxsessrate)"),
    field(31, "MaxSessRate", "MRP", "u32", ("max_session_rate", false), |i| of(i.process.session_rate.max()),
        "Peak new sessions per second"),
    field(32, "SslRate", "MRP", "u32", ("current_ssl_rate", false), |i| of(i.process.tls_rate.read()),
        "New TLS connections in the last second"),
    field(33, "SslRateLimit", "CLP", "u32", ("limit_ssl_rate", false), |i| gauge(&i.process.rate_limits[2]),
        "Limit on new TLS connections per second (maxsslrate)"),
    field(34, "MaxSslRate", "MMP", "u32", ("max_ssl_rate", false), |i| of(i.process.tls_rate.max()),
        "Peak new TLS connections per second"),
    field(35, "SslFrontendKeyRate", "MGP", "u32", ("current_frontend_ssl_key_rate", false), |i| of(i.process.key_rate.read()),
        "Full handshakes with clients in the last second"),
    field(36, "SslFrontendMaxKeyRate", "MMP", "u32", ("max_frontend_ssl_key_rate", false), |i| of(i.process.key_rate.max()),
        "Peak full handshakes with clients per second"),
    field(37, "SslFrontendSessionReuse_pct", "MGP", "u32", ("frontend_ssl_reuse", false), |i| of(reused(i.process)),
        "Percentage of TLS clients in the last second that resumed a session"),
    field(38, "SslBackendKeyRate", "MRP", "u32", ("current_backend_ssl_key_rate", false), |_| of(0u32), UNCOUNTED),
    field(39, "SslBackendMaxKeyRate", "MMP", "u32", ("max_backend_ssl_key_rate", false), |_| of(0u32), UNCOUNTED),
    field(40, "SslCacheLookups", "MCP", "u32", ("ssl_cache_lookups_total", true), |_| of(0u32), UNCOUNTED),
    field(41, "SslCacheMisses", "MCP", "u32", ("ssl_cache_misses_total", true), |_| of(0u32), UNCOUNTED),
    field(42, "CompressBpsIn", "MRP", "u32", ("http_comp_bytes_in_total", true), |i| of(i.process.extension::<CompressionLimits>().read()[0]),
        "Bytes before compression, in the last second"),
    field(43, "CompressBpsOut", "MRP", "u32", ("http_comp_bytes_out_total", true), |i| of(i.process.extension::<CompressionLimits>().read()[1]),
        "Bytes after compression, in the last second"),
    field(44, "CompressBpsRateLim", "CLP", "u32", ("limit_http_comp", false), |i| of(i.process.extension::<CompressionLimits>().max_rate.load(Relaxed).saturating_mul(1024)),
        "Limit on bytes compressed per second (maxcomprate)"),
    field(45, "ZlibMemUsage", "MGP", "u32", ("current_zlib_memory", false), |_| Value::None,
        "Not counted by Standfast"),
    field(46, "MaxZlibMemUsage", "CLP", "u32", ("max_zlib_memory", false), |_| Value::None,
        "Not counted by Standfast"),
    field(47, "Tasks", "MGP", "u32", ("current_tasks", false), |i| of(i.process.connections.load(Relaxed) + i.listeners),
        "Client connections plus listening sockets"),
    field(48, "Run_queue", "MGP", "u32", ("current_run_queue", false), |_| of(0u32), UNCOUNTED),
    field(49, "Idle_pct", "MaP", "u32", ("idle_time_percent", false), |i| of(i.process.activity.idle()),
        "Percentage of the last second that threads were idle"),
    field(50, "node", "COS", "str", ("node", false), |i| text(&node(i.global)),
        "Value of node in the global section, or the host name"),
    field(51, "description", "COS", "str", ("description", false), |i| i.global.description.as_deref().map_or(Value::None, text),
        "Value of description in the global section"),
    field(52, "Stopping", "MGP", "u32", ("stopping", false), |i| of(i.process.stop_requested.load(Relaxed)),
        "1 while the process is stopping"),
    field(53, "Jobs", "MGP", "u32", ("jobs", false), |i| of(i.process.connections.load(Relaxed) + i.listeners),
        "Client connections plus listening sockets"),
    field(54, "Unstoppable Jobs", "MGP", "u32", ("unstoppable_jobs", false), |_| of(0u32), UNCOUNTED),
    field(55, "Listeners", "MGP", "u32", ("listeners", false), |i| of(i.listeners),
        "Listening sockets"),
    field(56, "ActivePeers", "MGP", "u32", ("active_peers", false), |i| of(sessions(i.process)),
        "Peer sessions"),
    field(57, "ConnectedPeers", "MGP", "u32", ("connected_peers", false), |i| of(sessions(i.process)),
        "Peer sessions"),
    field(58, "DroppedLogs", "MGP", "u32", ("dropped_logs_total", true), |i| number(i.process.logger.dropped()),
        "Log lines that could not be delivered"),
    field(59, "BusyPolling", "MGP", "u32", ("busy_polling_enabled", false), |_| of(0u32),
        "Always 0: idle threads sleep"),
    field(60, "FailedResolutions", "MGP", "u32", ("failed_resolutions", true), |_| of(0u32), UNCOUNTED),
    field(61, "TotalBytesOut", "MGP", "u64", ("bytes_out_total", true), |i| count(i.bytes_out),
        "Bytes sent to clients of the current frontends"),
    field(62, "TotalSplicedBytesOut", "MGP", "u64", ("spliced_bytes_out_total", true), |_| of(0u32), UNCOUNTED),
    field(63, "BytesOutRate", "MRP", "u64", ("bytes_out_rate", false), |i| count(i.process.activity.sent()),
        "Bytes sent to clients in the last second"),
    field(64, "DebugCommandsIssued", "MGP", "u32", ("", false), |_| of(0u32), UNCOUNTED),
    field(65, "CumRecvLogs", "MCP", "u32", ("recv_logs_total", true), |i| number(i.process.logger.received()),
        "Log lines received by log-forward sections"),
    field(66, "Build info", "POS", "str", ("build_info", false), |it| text(&it.global.version.with_standfast_version()),
        "The version"),
    field(67, "Memmax_bytes", "CLP", "u32", ("max_memory_bytes", false), |i| count(i.process.memory_limit_mb.load(Relaxed) << 20),
        "Memory limit (-m), in bytes"),
    field(68, "PoolAlloc_bytes", "MGP", "u64", ("pool_allocated_bytes", false), |_| of(0u32), UNCOUNTED),
    field(69, "PoolUsed_bytes", "MGP", "u64", ("pool_used_bytes", false), |_| of(0u32), UNCOUNTED),
    field(70, "Start_time_sec", "MDP", "u32", ("start_time_seconds", false), |_| count(started()),
        "Start time, in seconds since the Unix epoch"),
    field(71, "Tainted", "SGP", "str", ("", false), |_| text("0"),
        "Always 0"),
    field(72, "TotalWarnings", "MCP", "u32", ("total_warnings", true), |_| number(&WARNINGS),
        "Warnings about the configuration and on standard error"),
    field(73, "MaxconnReached", "MCP", "u32", ("", false), |i| number(&i.process.maxconn_reached),
        "Connections that have taken the last slot of the global maxconn"),
    field(74, "BootTime_ms", "MDP", "u32", ("", false), |i| number(&i.process.extension::<Notices>().boot_millis),
        "Time that the worker took to start, in milliseconds"),
    field(75, "Niced_tasks", "MGP", "u32", ("", false), |_| of(0u32),
        "Always 0: all tasks have the same priority"),
    field(76, "CurrStreams", "MGP", "u64", ("", false), |i| of(i.streams),
        "Requests and TCP sessions that backends are serving"),
    field(77, "CumStreams", "MGP", "u64", ("", false), |i| number(&i.process.requests),
        "Total requests and TCP sessions"),
    field(78, "BlockedTrafficWarnings", "MGP", "u32", ("", false), |_| of(0u32), UNCOUNTED),
    field(79, "PatternsAdded", "MGP", "u64", ("patterns_added_total", false), |_| count(Entry::totals().0),
        "Entries added to ACLs and maps"),
    field(80, "PatternsFreed", "MGP", "u64", ("patterns_freed_total", false), |_| count(Entry::totals().1),
        "Entries of ACLs and maps that were freed"),
    field(81, "NbThreadGroups", "CGS", "u32", ("nb_thread_groups", false), |_| of(1u32),
        "Always 1: threads are not grouped"),
];
