//! The statistics columns, in HAProxy's order, each with the objects that have it, its source and its description.
//! `;csv`, `;typed`, `;json`, the page and the Prometheus metrics are generated from this list.

use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::Change::{self, ByteStatistics, ProtocolStatistics, StapleStatistics};
use haproxy_cfg::Version;
use proxy_core::state::Counters;
use proxy_transport::mux::statistics::Statistic;

use super::object::{
    Kind, Object, average, downtime, last_session, requests, times_down, tracked, traffic_failures,
};
use super::value::{Value, count, gauge, number, of, positive, remainder, some, text};

/// Describes a value that is only there because tools expect it.
pub(super) const UNCOUNTED: &str = "Not counted by Standfast: always 0";

/// Objects, as bits: frontends, backends, servers, listeners (the numbers of `show stat`).
pub(super) const F: u8 = 1;
pub(super) const B: u8 = 2;
pub(super) const S: u8 = 4;
pub(super) const L: u8 = 8;

pub(super) struct Column {
    pub(super) name: &'static str,
    /// Origin, nature and scope, a letter each (`show stat typed`).
    pub(super) tags: &'static str,
    /// `u32`, `u64`, `s32`, `str`
    pub(super) kind: &'static str,
    /// Which objects have it.
    pub(super) object_kinds: u8,
    pub(super) read: fn(&Object<'_>) -> Value,
    pub(super) description: &'static str,
    /// The change that has added it, if HAProxy 2.6 lacks it.
    since: Option<Change>,
}

impl Column {
    const fn since(self, change: Change) -> Self {
        Self { since: Some(change), ..self }
    }

    /// Whether a version has this column. Scripts address columns by position, so each version has only its own.
    pub(super) fn is_in(&self, version: Version) -> bool {
        self.since.is_none_or(|change| version.has(change))
    }

    /// Whether HAProxy tags the column as persistent: its events and ages, but not those of modules.
    pub(super) fn is_persistent(&self) -> bool {
        matches!(self.tags, "MCP" | "MAP" | "MRP")
            && !matches!(self.name, "downtime" | "srid" | "sess_other")
            && !MODULES.as_ptr_range().contains(&std::ptr::from_ref(self))
    }

    /// The value of an object.
    pub(super) fn value(&self, object: &Object<'_>) -> Value {
        if self.object_kinds & object.kind.bit() == 0 { Value::None } else { (self.read)(object) }
    }

    /// The tags for this object: a backend's peak rate is a gauge, and a server's `act` and `bck` are states.
    pub(super) fn tags_of(&self, object: &Object<'_>) -> &'static str {
        match (object.kind.bit(), self.name) {
            (B, "rate_max") => "MGP",
            (B, "rate") if !object.version().has(ByteStatistics) => "MGP",
            (S, "act" | "bck") => "SGP",
            _ => self.tags,
        }
    }
}

const fn column(
    name: &'static str,
    tags: &'static str,
    kind: &'static str,
    object_kinds: u8,
    read: fn(&Object<'_>) -> Value,
    description: &'static str,
) -> Column {
    Column { name, tags, kind, object_kinds, read, description, since: None }
}

/// The columns before the `-`.
#[rustfmt::skip]
pub(super) static COLUMNS: [Column; 118] = [
    column("pxname", "KNS", "str", F | B | S | L, |o| text(&o.proxy.config.name),
        "Proxy name"),
    column("svname", "KNS", "str", F | B | S | L, |o| text(&o.name()),
        "Server or listener name, or FRONTEND or BACKEND"),
    column("qcur", "MGP", "u32", B | S, |o| of(o.pool().queued),
        "Requests currently queued for a server"),
    column("qmax", "MMP", "u32", B | S, |o| gauge(&o.counters.queued_max),
        "Peak queue length"),
    column("scur", "MGP", "u32", F | B | S | L, |o| gauge(&o.counters.sessions),
        "Current sessions"),
    column("smax", "MMP", "u32", F | B | S | L, |o| gauge(&o.counters.sessions_max),
        "Peak concurrent sessions"),
    column("slim", "CLP", "u32", F | B | S | L, |o| some(o.limit()),
        "Session limit: maxconn, or fullconn for a backend"),
    column("stot", "MCP", "u64", F | B | S | L, |o| number(&o.counters.sessions_total),
        "Total sessions"),
    column("bin", "MCP", "u64", F | B | S | L, |o| count(o.counters.received()),
        "Bytes received from clients"),
    column("bout", "MCP", "u64", F | B | S | L, |o| count(o.counters.sent()),
        "Bytes sent to clients"),
    column("dreq", "MCP", "u64", F | B | L, |o| number(&o.counters.denied_requests),
        "Requests denied by a rule"),
    column("dresp", "MCP", "u64", F | B | S | L, |o| number(&o.counters.denied_responses),
        "Responses denied by a rule"),
    column("ereq", "MCP", "u64", F | L, |o| number(&o.counters.request_errors),
        "Requests that were malformed, timed out or truncated"),
    column("econ", "MCP", "u64", B | S, |o| number(&o.counters.connect_errors),
        "Failed connections to a server"),
    column("eresp", "MCP", "u64", B | S, |o| number(&o.counters.response_errors),
        "Responses that were malformed, timed out or truncated"),
    column("wretr", "MCP", "u64", B | S, |o| number(&o.counters.retries),
        "Retries on the same server"),
    column("wredis", "MCP", "u64", B | S, |o| number(&o.counters.redispatches),
        "Retries on another server (redispatches)"),
    column("status", "SGP", "str", F | B | S | L, super::object::status,
        "State, such as OPEN, UP, DOWN or MAINT"),
    column("weight", "MaP", "u32", B | S, |o| of(o.pool().weight),
        "Effective weight; for a backend, the sum over its servers"),
    column("act", "MGP", "u32", B | S, |o| of(o.pool().active),
        "Usable active servers; for a server, 1 if it is not a backup"),
    column("bck", "MGP", "u32", B | S, |o| of(o.pool().backup),
        "Usable backup servers; for a server, 1 if it is a backup"),
    column("chkfail", "MCP", "u64", S, |o| o.checked(|health| health.failed_checks),
        "Checks that failed while the server was up"),
    column("chkdown", "MCP", "u64", B | S, times_down,
        "Transitions to DOWN"),
    column("lastchg", "MAP", "u32", B | S, |o| of(o.changed()),
        "Seconds since the last state change"),
    column("downtime", "MCP", "u32", B | S, downtime,
        "Total downtime in seconds"),
    column("qlimit", "CGS", "u32", S, |o| o.server(|server| positive(server.maxqueue)),
        "Queue limit of this server (maxqueue)"),
    column("pid", "KGP", "u32", F | B | S | L, |_| of(1u32),
        "Always 1: there is one worker process"),
    column("iid", "KGS", "u32", F | B | S | L, |o| of(o.proxy.config.id),
        "Proxy id"),
    column("sid", "KGS", "u32", F | B | S | L, |o| of(o.id()),
        "Server or listener id"),
    column("throttle", "MaP", "u32", S, |o| some(o.health().and_then(|health| health.throttle)),
        "Percentage of the server's weight in effect during slowstart"),
    column("lbtot", "MCP", "u64", B | S, |o| number(&o.counters.selections),
        "Selections by the balancing algorithm"),
    column("tracked", "CNS", "str", S, |o| o.server(tracked),
        "Tracked server (track)"),
    column("type", "CGS", "u32", F | B | S | L, |o| of(o.kind as u32),
        "0 frontend, 1 backend, 2 server, 3 socket"),
    column("rate", "MRP", "u32", F | B | S, |o| of(o.counters.session_rate.read()),
        "New sessions in the last second"),
    column("rate_lim", "CLP", "u32", F, |o| of(o.proxy.config.session_rate.unwrap_or(0)),
        "Limit on new sessions per second (rate-limit sessions)"),
    column("rate_max", "MMP", "u32", F | B | S, |o| of(o.counters.session_rate.max()),
        "Peak new sessions per second"),
    column("check_status", "MOP", "str", S, |o| o.check(|check| text(&check.status)),
        "Result of the last check; with * while the next one runs"),
    column("check_code", "MOP", "u32", S, |o| o.check(|check| some(check.code)),
        "Status code of the last check"),
    column("check_duration", "MDP", "u64", S, |o| o.check(|check| some(check.duration)),
        "Duration of the last check, in milliseconds"),
    column("hrsp_1xx", "MCP", "u64", F | B | S, |o| o.if_http(&o.counters.responses[0]),
        "Responses with a status of 1xx"),
    column("hrsp_2xx", "MCP", "u64", F | B | S, |o| o.if_http(&o.counters.responses[1]),
        "Responses with a status of 2xx"),
    column("hrsp_3xx", "MCP", "u64", F | B | S, |o| o.if_http(&o.counters.responses[2]),
        "Responses with a status of 3xx"),
    column("hrsp_4xx", "MCP", "u64", F | B | S, |o| o.if_http(&o.counters.responses[3]),
        "Responses with a status of 4xx"),
    column("hrsp_5xx", "MCP", "u64", F | B | S, |o| o.if_http(&o.counters.responses[4]),
        "Responses with a status of 5xx"),
    column("hrsp_other", "MCP", "u64", F | B | S, |o| o.if_http(&o.counters.responses[5]),
        "Responses without a status from 100 to 599"),
    column("hanafail", "MCP", "u64", S, traffic_failures,
        "Times that traffic errors triggered on-error"),
    column("req_rate", "MRP", "u32", F, |o| of(o.counters.request_rate.read()),
        "Requests in the last second"),
    column("req_rate_max", "MMP", "u32", F, |o| of(o.counters.request_rate.max()),
        "Peak requests per second"),
    column("req_tot", "MCP", "u64", F | B | S, requests,
        "Total requests"),
    column("cli_abrt", "MCP", "u64", B | S, |o| number(&o.counters.client_aborts),
        "Transfers aborted by the client"),
    column("srv_abrt", "MCP", "u64", B | S, |o| number(&o.counters.server_aborts),
        "Transfers aborted by the server"),
    column("comp_in", "MCP", "u64", F | B, |o| number(&o.counters.compression[0]),
        "Bytes before compression"),
    column("comp_out", "MCP", "u64", F | B, |o| number(&o.counters.compression[1]),
        "Bytes after compression"),
    column("comp_byp", "MCP", "u64", F | B, |o| number(&o.counters.compression[2]),
        "Bytes left uncompressed because of a limit"),
    column("comp_rsp", "MCP", "u64", F | B, |o| number(&o.counters.compression[3]),
        "Compressed responses"),
    column("lastsess", "MAP", "s32", B | S, last_session,
        "Seconds since the last session"),
    column("last_chk", "MOP", "str", S, |o| o.check(|check| text(&check.text)),
        "Response or error of the last check"),
    column("last_agt", "MOP", "str", S, |o| o.agent(|agent| text(&agent.text)),
        "Response or error of the last agent check"),
    column("qtime", "MaP", "u32", B | S, |o| average(o, 0),
        "Recent average queue time, in milliseconds"),
    column("ctime", "MaP", "u32", B | S, |o| average(o, 1),
        "Recent average connect time, in milliseconds"),
    column("rtime", "MaP", "u32", B | S, |o| average(o, 2),
        "Recent average response time, in milliseconds"),
    column("ttime", "MaP", "u32", B | S, |o| average(o, 3),
        "Recent average total request time, in milliseconds"),
    column("agent_status", "MOP", "str", S, |o| o.agent(|agent| text(&agent.status)),
        "Result of the last agent check; with * while the next one runs"),
    column("agent_code", "MOP", "u32", S, |o| o.agent(|agent| some(agent.code)),
        "Status code of the last agent check"),
    column("agent_duration", "MDP", "u64", S, |o| o.agent(|agent| some(agent.duration)),
        "Duration of the last agent check, in milliseconds"),
    column("check_desc", "MOP", "str", S, |o| o.check(|check| text(check.description)),
        "Description of the last check result"),
    column("agent_desc", "MOP", "str", S, |o| o.agent(|agent| text(agent.description)),
        "Description of the last agent check result"),
    column("check_rise", "CGS", "u32", S, |o| o.check(|check| of(check.rise)),
        "Consecutive successful checks needed to mark the server up"),
    column("check_fall", "CGS", "u32", S, |o| o.check(|check| of(check.fall)),
        "Consecutive failed checks needed to mark the server down"),
    column("check_health", "CGS", "u32", S, |o| o.check(|check| of(check.health)),
        "Health check score: the server is up at rise or above"),
    column("agent_rise", "CGS", "u32", S, |o| o.agent(|agent| of(agent.rise)),
        "Consecutive successful agent checks needed to mark the server up"),
    column("agent_fall", "CGS", "u32", S, |o| o.agent(|agent| of(agent.fall)),
        "Consecutive failed agent checks needed to mark the server down"),
    column("agent_health", "CGS", "u32", S, |o| o.agent(|agent| of(agent.health)),
        "Agent check score: the server is up at rise or above"),
    column("addr", "CGS", "str", S | L, |o| o.legend_text(&o.address()),
        "Address and port; needs show-legends or level operator"),
    column("cookie", "CNS", "str", B | S, |o| o.legend_text(&o.cookie()),
        "Cookie name, or a server's cookie value; needs show-legends or level operator"),
    column("mode", "CGS", "str", F | B | S | L, |o| text(if o.http() { "http" } else { "tcp" }),
        "tcp or http"),
    column("algo", "CGS", "str", B, |o| o.legend_text(o.proxy.config.balance.name),
        "Balancing algorithm; needs show-legends or level operator"),
    column("conn_rate", "MRP", "u32", F, |o| of(o.counters.connection_rate.read()),
        "New connections in the last second"),
    column("conn_rate_max", "MMP", "u32", F, |o| of(o.counters.connection_rate.max()),
        "Peak new connections per second"),
    column("conn_tot", "MCP", "u64", F | L, super::object::connections,
        "Total connections"),
    column("intercepted", "MCP", "u64", F, |o| o.if_http(&o.counters.intercepted),
        "Requests handled by the frontend itself"),
    column("dcon", "MCP", "u64", F | L, |o| number(&o.counters.denied_connections),
        "Connections rejected by tcp-request connection rules"),
    column("dses", "MCP", "u64", F | L, |o| number(&o.counters.denied_sessions),
        "Connections rejected by tcp-request session rules"),
    column("wrew", "MCP", "u64", F | B | S | L, |o| number(&o.counters.failed_rewrites),
        "Rewrites that failed for lack of buffer space"),
    column("connect", "MCP", "u64", B | S, |o| number(&o.counters.connects),
        "Attempts to connect to a server"),
    column("reuse", "MCP", "u64", B | S, |o| number(&o.counters.reuses),
        "Requests that reused an open connection"),
    column("cache_lookups", "MCP", "u64", F | B, |o| o.if_http(&o.counters.cache[0]),
        "Cache lookups"),
    column("cache_hits", "MCP", "u64", F | B, |o| o.if_http(&o.counters.cache[1]),
        "Cache hits"),
    column("srv_icur", "MGP", "u32", S, |o| of(o.idle()),
        "Idle connections to the server"),
    column("src_ilim", "CLP", "u32", S, |o| o.server(|server| some(u32::try_from(server.pool_max).ok())),
        "Limit on idle connections (pool-max-conn)"),
    column("qtime_max", "MMP", "u32", B | S, |o| gauge(&o.counters.times.longest[0]),
        "Maximum queue time, in milliseconds"),
    column("ctime_max", "MMP", "u32", B | S, |o| gauge(&o.counters.times.longest[1]),
        "Maximum connect time, in milliseconds"),
    column("rtime_max", "MMP", "u32", B | S, |o| gauge(&o.counters.times.longest[2]),
        "Maximum response time, in milliseconds"),
    column("ttime_max", "MMP", "u32", B | S, |o| gauge(&o.counters.times.longest[3]),
        "Maximum total request time, in milliseconds"),
    column("eint", "MCP", "u64", F | B | S | L, |o| number(&o.counters.internal_errors),
        "Internal errors"),
    column("idle_conn_cur", "MGP", "u32", S, |_| of(0u32), UNCOUNTED),
    column("safe_conn_cur", "MGP", "u32", S, |o| of(o.idle()),
        "Idle connections to the server"),
    column("used_conn_cur", "MGP", "u32", S, |o| gauge(&o.counters.sessions),
        "Sessions currently using the server"),
    column("need_conn_est", "MGP", "u32", S, |o| gauge(&o.counters.sessions_max),
        "Peak concurrent sessions using the server"),
    column("uweight", "MaP", "u32", B | S, |o| of(o.pool().user_weight),
        "Weight without slowstart; for a backend, the sum over its servers"),
    column("agg_server_status", "MGP", "u32", B, |_| of(0u32),
        "Servers of the backend in each state (Prometheus only)"),
    column("agg_server_check_status", "MGP", "u32", B, |_| of(0u32),
        "Former name of agg_server_status"),
    column("agg_check_status", "MGP", "u32", B, |_| of(0u32),
        "Servers of the backend by the result of their last check (Prometheus only)"),
    column("srid", "MCP", "u32", S, |o| o.server(|server| of(server.revision)),
        "Distinguishes the server from deleted ones that had the same id").since(ProtocolStatistics),
    column("sess_other", "MCP", "u64", F, |o| remainder(&o.counters.sessions_total, &o.counters.http_sessions),
        "Sessions that have not used HTTP").since(ProtocolStatistics),
    column("h1sess", "MCP", "u64", F, |o| number(&o.counters.http_sessions[0]),
        "HTTP/1 sessions").since(ProtocolStatistics),
    column("h2sess", "MCP", "u64", F, |o| number(&o.counters.http_sessions[1]),
        "HTTP/2 sessions").since(ProtocolStatistics),
    column("h3sess", "MCP", "u64", F, |o| number(&o.counters.http_sessions[2]),
        "HTTP/3 sessions").since(ProtocolStatistics),
    column("req_other", "MCP", "u64", F, |_| of(0u32),
        "Always 0: only HTTP requests are counted").since(ProtocolStatistics),
    column("h1req", "MCP", "u64", F, |o| remainder(&o.counters.requests_total, &o.counters.multiplexed_requests),
        "HTTP/1 requests").since(ProtocolStatistics),
    column("h2req", "MCP", "u64", F, |o| number(&o.counters.multiplexed_requests[0]),
        "HTTP/2 requests").since(ProtocolStatistics),
    column("h3req", "MCP", "u64", F, |o| number(&o.counters.multiplexed_requests[1]),
        "HTTP/3 requests").since(ProtocolStatistics),
    column("proto", "SGP", "str", L, super::object::protocol,
        "Protocol of the socket, such as tcpv4").since(ProtocolStatistics),
    column("priv_idle_cur", "MGP", "u32", S, |_| of(0u32), UNCOUNTED).since(ByteStatistics),
    column("reqbin", "MCP", "u64", F | B | S | L, |o| count(o.counters.received()),
        "Bytes received from clients").since(ByteStatistics),
    column("reqbout", "MCP", "u64", F | B | S | L, |o| number(&o.counters.bytes_in),
        "Bytes of requests that went to a server, without the effect of rules").since(ByteStatistics),
    column("resbin", "MCP", "u64", F | B | S | L, |o| number(&o.counters.bytes_out),
        "Bytes received from servers").since(ByteStatistics),
    column("resbout", "MCP", "u64", F | B | S | L, |o| count(o.counters.sent()),
        "Bytes sent to clients, without the effect of rules").since(ByteStatistics),
];

/// Bytes received from clients, and bytes sent to them.
const BYTES_IN: fn(&Counters) -> u64 = |it| it.received();
const BYTES_OUT: fn(&Counters) -> u64 = |it| it.sent();

/// The columns of [`MODULES`] that have real values.
pub(super) fn counted_modules() -> impl Iterator<Item = &'static Column> {
    MODULES.iter().filter(|column| column.description != UNCOUNTED)
}

/// The columns after the `-`: counters of HAProxy's modules. Byte counts are those of the messages.
#[expect(clippy::redundant_closure_for_method_calls, reason = "a method of `Object` fits only one lifetime")]
#[rustfmt::skip]
pub(super) static MODULES: [Column; 26] = [
    column("ssl_sess", "MCP", "u64", F | B | S | L, |o| number(&o.counters.tls[0]),
        "TLS handshakes that succeeded"),
    column("ssl_reused_sess", "MCP", "u64", F | B | S | L, |o| number(&o.counters.tls[1]),
        "TLS sessions that were resumed"),
    column("ssl_failed_handshake", "MCP", "u64", F | B | S | L, |o| number(&o.counters.tls[2]),
        "TLS handshakes that failed"),
    column("ssl_ocsp_staple", "MCP", "u64", F | B | S | L, |_| of(0u32), UNCOUNTED).since(StapleStatistics),
    column("ssl_failed_ocsp_staple", "MCP", "u64", F | B | S | L, |_| of(0u32), UNCOUNTED).since(StapleStatistics),
    column("h2_headers_rcvd", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Headers),
        "HTTP/2 HEADERS frames received"),
    column("h2_data_rcvd", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Data),
        "HTTP/2 DATA frames received"),
    column("h2_settings_rcvd", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Settings),
        "HTTP/2 SETTINGS frames received"),
    column("h2_rst_stream_rcvd", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Resets),
        "HTTP/2 RST_STREAM frames received"),
    column("h2_goaway_rcvd", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Goaways),
        "HTTP/2 GOAWAY frames received"),
    column("h2_detected_conn_protocol_errors", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2ConnectionErrors),
        "Protocol errors that ended an HTTP/2 connection"),
    column("h2_detected_strm_protocol_errors", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2StreamErrors),
        "Protocol errors that ended an HTTP/2 stream"),
    column("h2_rst_stream_resp", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2ResetsSent),
        "HTTP/2 RST_STREAM frames sent"),
    column("h2_goaway_resp", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2GoawaysSent),
        "HTTP/2 GOAWAY frames sent"),
    column("h2_open_connections", "MGP", "u64", F | B, |o| o.multiplexed(Statistic::H2OpenConnections),
        "Currently open HTTP/2 connections"),
    column("h2_backend_open_streams", "MGP", "u64", F | B, |o| o.multiplexed(Statistic::H2OpenStreams),
        "Currently open HTTP/2 streams"),
    column("h2_total_connections", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Connections),
        "Total HTTP/2 connections"),
    column("h2_backend_total_streams", "MCP", "u64", F | B, |o| o.multiplexed(Statistic::H2Streams),
        "Total HTTP/2 streams"),
    column("h1_open_connections", "MGP", "u64", F | B, |o| o.h1_sessions(),
        "Currently open HTTP/1 sessions"),
    column("h1_open_streams", "MGP", "u64", F | B, |o| o.h1_sessions(),
        "The same as h1_open_connections"),
    column("h1_total_connections", "MCP", "u64", F | B, |o| o.h1_without(|it| it.connections_total.load(Relaxed) + it.connects.load(Relaxed), [Statistic::H2Connections, Statistic::H3Connections]),
        "Total HTTP/1 connections"),
    column("h1_total_streams", "MCP", "u64", F | B, |o| o.h1_without(|it| it.requests_total.load(Relaxed), [Statistic::H2Streams, Statistic::H3Streams]),
        "Total HTTP/1 requests"),
    column("h1_bytes_in", "MCP", "u64", F | B, |o| o.h1(if o.kind == Kind::Backend { BYTES_OUT } else { BYTES_IN }),
        "Bytes of messages received"),
    column("h1_bytes_out", "MCP", "u64", F | B, |o| o.h1(if o.kind == Kind::Backend { BYTES_IN } else { BYTES_OUT }),
        "Bytes of messages sent"),
    column("h1_spliced_bytes_in", "MCP", "u64", F | B, |o| number(&o.counters.spliced[usize::from(o.kind == Kind::Backend)]),
        "Bytes of messages received by splicing"),
    column("h1_spliced_bytes_out", "MCP", "u64", F | B, |o| number(&o.counters.spliced[usize::from(o.kind != Kind::Backend)]),
        "Bytes of messages sent by splicing"),
];

/// The columns of a version with their positions. The `-` has none.
pub(super) fn numbered(version: Version) -> impl Iterator<Item = (usize, &'static Column)> {
    COLUMNS.iter().chain(&MODULES).filter(move |column| column.is_in(version)).enumerate()
}
