//! The columns of the statistics, in HAProxy's order: for which objects each is, where it comes from,
//! and what it means. `;csv`, `;typed`, `;json`, the page and Prometheus are made from this list.

use std::sync::atomic::Ordering::Relaxed;

use super::object::{
    Kind, Object, average, downtime, last_session, requests, times_down, tracked, traffic_failures,
};
use super::value::{Value, number, of, positive, small, some, text};
use crate::state::Counters;

/// Describes a value that is only there because tools expect it.
pub(super) const UNCOUNTED: &str = "Not counted here: always 0";

/// Objects, as bits: frontends, backends, servers, listeners (the numbers of `show stat`).
pub(super) const F: u8 = 1;
pub(super) const B: u8 = 2;
pub(super) const S: u8 = 4;
pub(super) const L: u8 = 8;

/// One column.
pub(super) struct Column {
    pub(super) name: &'static str,
    /// Origin, nature and scope, a letter each (`show stat typed`).
    pub(super) tags: &'static str,
    /// `u32`, `u64`, `s32`, `str`
    pub(super) kind: &'static str,
    /// Which objects have it.
    pub(super) of: u8,
    pub(super) read: fn(&Object<'_>) -> Value,
    pub(super) about: &'static str,
}

impl Column {
    /// The value of an object.
    pub(super) fn value(&self, object: &Object<'_>) -> Value {
        if self.of & object.kind.bit() == 0 { Value::None } else { (self.read)(object) }
    }

    /// Tags as an object has them: of backends, rates are gauges; of servers, `act` and `bck` are states.
    pub(super) fn tags_of(&self, object: &Object<'_>) -> &'static str {
        match (object.kind.bit(), self.name) {
            (B, "rate" | "rate_max") => "MGP",
            (S, "act" | "bck") => "SGP",
            _ => self.tags,
        }
    }
}

const fn column(
    name: &'static str,
    tags: &'static str,
    kind: &'static str,
    of: u8,
    read: fn(&Object<'_>) -> Value,
    about: &'static str,
) -> Column {
    Column { name, tags, kind, of, read, about }
}

/// All columns of HAProxy 2.6 before the `-`.
#[rustfmt::skip]
pub(super) static COLUMNS: [Column; 103] = [
    column("pxname", "KNS", "str", F | B | S | L, |o| text(&o.proxy.config.name),
        "The section of the configuration"),
    column("svname", "KNS", "str", F | B | S | L, |o| text(&o.name()),
        "The server or socket, else FRONTEND or BACKEND"),
    column("qcur", "MGP", "u32", B | S, |o| of(o.pool().queued),
        "Requests that wait for a server now"),
    column("qmax", "MMP", "u32", B | S, |o| small(&o.counters.queued_max),
        "The longest that the queue has been"),
    column("scur", "MGP", "u32", F | B | S | L, |o| small(&o.counters.sessions),
        "Sessions that are open now"),
    column("smax", "MMP", "u32", F | B | S | L, |o| small(&o.counters.sessions_max),
        "The most sessions that were open at once"),
    column("slim", "CLP", "u32", F | B | S | L, |o| some(o.limit()),
        "Sessions that may be open at once: maxconn, or fullconn of a backend"),
    column("stot", "MCP", "u64", F | B | S | L, |o| number(&o.counters.sessions_total),
        "Sessions so far"),
    column("bin", "MCP", "u64", F | B | S | L, |o| number(&o.counters.bytes_in),
        "Bytes that clients have sent"),
    column("bout", "MCP", "u64", F | B | S | L, |o| number(&o.counters.bytes_out),
        "Bytes that clients have got"),
    column("dreq", "MCP", "u64", F | B | L, |o| number(&o.counters.denied_requests),
        "Requests that a rule has denied"),
    column("dresp", "MCP", "u64", F | B | S | L, |o| number(&o.counters.denied_responses),
        "Responses that a rule has denied"),
    column("ereq", "MCP", "u64", F | L, |o| number(&o.counters.request_errors),
        "Requests that were malformed, late or cut off"),
    column("econ", "MCP", "u64", B | S, |o| number(&o.counters.connect_errors),
        "Times that no connection to a server could be made"),
    column("eresp", "MCP", "u64", B | S, |o| number(&o.counters.response_errors),
        "Responses that were malformed, late or cut off"),
    column("wretr", "MCP", "u64", B | S, |o| number(&o.counters.retries),
        "Attempts that were repeated with the same server"),
    column("wredis", "MCP", "u64", B | S, |o| number(&o.counters.redispatches),
        "Attempts that were repeated with another server"),
    column("status", "SGP", "str", F | B | S | L, |o| text(o.status()),
        "The state in a word, such as OPEN, UP, DOWN or MAINT"),
    column("weight", "MaP", "u32", B | S, |o| of(o.pool().weight),
        "The weight that counts now; a backend adds up its servers"),
    column("act", "MGP", "u32", B | S, |o| of(o.pool().active),
        "Usable servers that are no backups; for a server, 1 if it is no backup"),
    column("bck", "MGP", "u32", B | S, |o| of(o.pool().backup),
        "Usable backup servers; for a server, 1 if it is a backup"),
    column("chkfail", "MCP", "u64", S, |o| o.checked(|health| health.failed_checks),
        "Checks that failed while the server was up"),
    column("chkdown", "MCP", "u64", B | S, times_down,
        "How often it went down"),
    column("lastchg", "MAP", "u32", B | S, |o| of(o.changed()),
        "Seconds in the present state"),
    column("downtime", "MCP", "u32", B | S, downtime,
        "Seconds that it was down, all outages together"),
    column("qlimit", "CGS", "u32", S, |o| o.server(|server| positive(server.maxqueue)),
        "Requests that may wait for this server (maxqueue)"),
    column("pid", "KGP", "u32", F | B | S | L, |_| of(1u32),
        "Always 1: one process serves"),
    column("iid", "KGS", "u32", F | B | S | L, |o| of(o.proxy.config.id),
        "The id of the section"),
    column("sid", "KGS", "u32", F | B | S | L, |o| of(o.id()),
        "The id of the server or socket"),
    column("throttle", "MaP", "u32", S, |o| some(o.health().and_then(|health| health.throttle)),
        "Percent of its weight that a server has during slowstart"),
    column("lbtot", "MCP", "u64", B | S, |o| number(&o.counters.chosen),
        "Choices that the balancing algorithm has made"),
    column("tracked", "CNS", "str", S, |o| o.server(tracked),
        "The server whose checks count for this one (track)"),
    column("type", "CGS", "u32", F | B | S | L, |o| of(o.kind as u32),
        "0 frontend, 1 backend, 2 server, 3 socket"),
    column("rate", "MRP", "u32", F | B | S, |o| of(o.counters.session_rate.read()),
        "New sessions in the last second"),
    column("rate_lim", "CLP", "u32", F, |o| of(o.proxy.config.session_rate.unwrap_or(0)),
        "New sessions that may come in a second (rate-limit sessions)"),
    column("rate_max", "MMP", "u32", F | B | S, |o| of(o.counters.session_rate.most()),
        "The most new sessions in one second"),
    column("check_status", "MOP", "str", S, |o| o.check(|check| text(&check.status)),
        "Result of the last check; with * while the next one runs"),
    column("check_code", "MOP", "u32", S, |o| o.check(|check| some(check.code)),
        "The number in the answer to the last check"),
    column("check_duration", "MDP", "u64", S, |o| o.check(|check| some(check.duration)),
        "Milliseconds that the last check took"),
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
        "How often errors in traffic have set off on-error"),
    column("req_rate", "MRP", "u32", F, |o| of(o.counters.request_rate.read()),
        "Requests in the last second"),
    column("req_rate_max", "MMP", "u32", F, |o| of(o.counters.request_rate.most()),
        "The most requests in one second"),
    column("req_tot", "MCP", "u64", F | B | S, requests,
        "Requests so far"),
    column("cli_abrt", "MCP", "u64", B | S, |o| number(&o.counters.client_aborts),
        "Transfers that the client broke off"),
    column("srv_abrt", "MCP", "u64", B | S, |o| number(&o.counters.server_aborts),
        "Transfers that the server broke off"),
    column("comp_in", "MCP", "u64", F | B, |o| number(&o.counters.compression[0]),
        "Bytes before compression"),
    column("comp_out", "MCP", "u64", F | B, |o| number(&o.counters.compression[1]),
        "Bytes after compression"),
    column("comp_byp", "MCP", "u64", F | B, |o| number(&o.counters.compression[2]),
        "Bytes that a limit kept from being compressed"),
    column("comp_rsp", "MCP", "u64", F | B, |o| number(&o.counters.compression[3]),
        "Compressed responses"),
    column("lastsess", "MAP", "s32", B | S, last_session,
        "Seconds since the last session"),
    column("last_chk", "MOP", "str", S, |o| o.check(|check| text(&check.text)),
        "What the server said in the last check, or what went wrong"),
    column("last_agt", "MOP", "str", S, |o| o.agent(|agent| text(&agent.text)),
        "What the agent said last, or what went wrong"),
    column("qtime", "MaP", "u32", B | S, |o| average(o, 0),
        "Recent average wait in the queue, in milliseconds"),
    column("ctime", "MaP", "u32", B | S, |o| average(o, 1),
        "Recent average time to connect, in milliseconds"),
    column("rtime", "MaP", "u32", B | S, |o| average(o, 2),
        "Recent average wait for a response, in milliseconds"),
    column("ttime", "MaP", "u32", B | S, |o| average(o, 3),
        "Recent average time for a whole request, in milliseconds"),
    column("agent_status", "MOP", "str", S, |o| o.agent(|agent| text(&agent.status)),
        "Result of the last agent check; with * while the next one runs"),
    column("agent_code", "MOP", "u32", S, |o| o.agent(|agent| some(agent.code)),
        "The number in the answer to the last agent check"),
    column("agent_duration", "MDP", "u64", S, |o| o.agent(|agent| some(agent.duration)),
        "Milliseconds that the last agent check took"),
    column("check_desc", "MOP", "str", S, |o| o.check(|check| text(check.description)),
        "Result of the last check, in words"),
    column("agent_desc", "MOP", "str", S, |o| o.agent(|agent| text(agent.description)),
        "Result of the last agent check, in words"),
    column("check_rise", "CGS", "u32", S, |o| o.check(|check| of(check.rise)),
        "Good checks in a row that bring the server up"),
    column("check_fall", "CGS", "u32", S, |o| o.check(|check| of(check.fall)),
        "Failed checks in a row that take the server down"),
    column("check_health", "CGS", "u32", S, |o| o.check(|check| of(check.health)),
        "Score of checks: the server is up from rise on"),
    column("agent_rise", "CGS", "u32", S, |o| o.agent(|agent| of(agent.rise)),
        "Good agent checks in a row that bring the server up"),
    column("agent_fall", "CGS", "u32", S, |o| o.agent(|agent| of(agent.fall)),
        "Failed agent checks in a row that take the server down"),
    column("agent_health", "CGS", "u32", S, |o| o.agent(|agent| of(agent.health)),
        "Score of agent checks: the server is up from rise on"),
    column("addr", "CGS", "str", S | L, |o| o.open_text(&o.address()),
        "Address and port; needs show-legends or level operator"),
    column("cookie", "CNS", "str", B | S, |o| o.open_text(&o.cookie()),
        "The cookie's name, or a server's value for it; needs show-legends or level operator"),
    column("mode", "CGS", "str", F | B | S | L, |o| text(if o.http() { "http" } else { "tcp" }),
        "tcp or http"),
    column("algo", "CGS", "str", B, |o| o.open_text(o.proxy.config.balance.name),
        "What balance says; needs show-legends or level operator"),
    column("conn_rate", "MRP", "u32", F, |o| of(o.counters.connection_rate.read()),
        "New connections in the last second"),
    column("conn_rate_max", "MMP", "u32", F, |o| of(o.counters.connection_rate.most()),
        "The most new connections in one second"),
    column("conn_tot", "MCP", "u64", F, |o| number(&o.counters.connections_total),
        "Connections so far"),
    column("intercepted", "MCP", "u64", F, |o| o.if_http(&o.counters.intercepted),
        "Requests that the frontend answered itself"),
    column("dcon", "MCP", "u64", F | L, |o| number(&o.counters.denied_connections),
        "Connections that tcp-request connection has rejected"),
    column("dses", "MCP", "u64", F | L, |o| number(&o.counters.denied_sessions),
        "Connections that tcp-request session has rejected"),
    column("wrew", "MCP", "u64", F | B | S | L, |o| number(&o.counters.failed_rewrites),
        "Changes of a message for which there was no room"),
    column("connect", "MCP", "u64", B | S, |o| number(&o.counters.connects),
        "Attempts to connect to a server"),
    column("reuse", "MCP", "u64", B | S, |o| number(&o.counters.reuses),
        "Requests that went over a connection that was open already"),
    column("cache_lookups", "MCP", "u64", F | B, |o| o.if_http(&o.counters.cache[0]),
        "Requests for which the cache was asked"),
    column("cache_hits", "MCP", "u64", F | B, |o| o.if_http(&o.counters.cache[1]),
        "Requests that the cache answered"),
    column("srv_icur", "MGP", "u32", S, |o| of(o.idle()),
        "Connections to the server that wait for a request"),
    column("src_ilim", "CLP", "u32", S, |o| o.server(|server| some(u32::try_from(server.pool_max).ok())),
        "Connections that may wait for a request (pool-max-conn)"),
    column("qtime_max", "MMP", "u32", B | S, |o| small(&o.counters.times.longest[0]),
        "The longest wait in the queue, in milliseconds"),
    column("ctime_max", "MMP", "u32", B | S, |o| small(&o.counters.times.longest[1]),
        "The longest time to connect, in milliseconds"),
    column("rtime_max", "MMP", "u32", B | S, |o| small(&o.counters.times.longest[2]),
        "The longest wait for a response, in milliseconds"),
    column("ttime_max", "MMP", "u32", B | S, |o| small(&o.counters.times.longest[3]),
        "The longest time for a whole request, in milliseconds"),
    column("eint", "MCP", "u64", F | B | S | L, |o| number(&o.counters.internal_errors),
        "Errors of the proxy itself"),
    column("idle_conn_cur", "MGP", "u32", S, |_| of(0u32), UNCOUNTED),
    column("safe_conn_cur", "MGP", "u32", S, |o| of(o.idle()),
        "Connections to the server that wait for a request"),
    column("used_conn_cur", "MGP", "u32", S, |o| small(&o.counters.sessions),
        "Sessions that use the server now"),
    column("need_conn_est", "MGP", "u32", S, |o| small(&o.counters.sessions_max),
        "The most sessions that used the server at once"),
    column("uweight", "MaP", "u32", B | S, |o| of(o.pool().user_weight),
        "The weight as it was set, without slowstart; a backend adds up its servers"),
    column("agg_server_status", "MGP", "u32", B, |_| of(0u32),
        "Servers of the backend in each state (Prometheus only)"),
    column("agg_server_check_status", "MGP", "u32", B, |_| of(0u32),
        "An older name of agg_server_status"),
    column("agg_check_status", "MGP", "u32", B, |_| of(0u32),
        "Servers of the backend by the result of their last check (Prometheus only)"),
];

/// What clients sent, and what they got.
const TO_US: fn(&Counters) -> u64 = |it| it.bytes_in.load(Relaxed);
const FROM_US: fn(&Counters) -> u64 = |it| it.bytes_out.load(Relaxed);

/// What the modules of HAProxy count that does not happen here: HTTP/2, splicing.
fn nothing(_: &Object<'_>) -> Value {
    of(0)
}

/// Those of [`MODULES`] that count something here.
pub(super) fn counted_modules() -> impl Iterator<Item = &'static Column> {
    MODULES.iter().filter(|column| column.about != UNCOUNTED)
}

/// What follows the `-`: counters of HAProxy's modules. Bytes are those of the messages.
#[rustfmt::skip]
pub(super) static MODULES: [Column; 24] = [
    column("ssl_sess", "MCP", "u64", F | B | S | L, |o| number(&o.counters.tls[0]),
        "TLS handshakes that succeeded"),
    column("ssl_reused_sess", "MCP", "u64", F | B | S | L, |o| number(&o.counters.tls[1]),
        "TLS sessions that were resumed"),
    column("ssl_failed_handshake", "MCP", "u64", F | B | S | L, |o| number(&o.counters.tls[2]),
        "TLS handshakes that failed"),
    column("h2_headers_rcvd", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_data_rcvd", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_settings_rcvd", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_rst_stream_rcvd", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_goaway_rcvd", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_detected_conn_protocol_errors", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_detected_strm_protocol_errors", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_rst_stream_resp", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_goaway_resp", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_open_connections", "MGP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_backend_open_streams", "MGP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_total_connections", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h2_backend_total_streams", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h1_open_connections", "MGP", "u64", F | B, |o| o.h1(|it| u64::from(it.sessions.load(Relaxed))),
        "HTTP sessions that are open now"),
    column("h1_open_streams", "MGP", "u64", F | B, |o| o.h1(|it| u64::from(it.sessions.load(Relaxed))),
        "The same as h1_open_connections"),
    column("h1_total_connections", "MCP", "u64", F | B, |o| o.h1(|it| it.connections_total.load(Relaxed) + it.connects.load(Relaxed)),
        "HTTP connections so far"),
    column("h1_total_streams", "MCP", "u64", F | B, |o| o.h1(|it| it.requests_total.load(Relaxed)),
        "HTTP requests so far"),
    column("h1_bytes_in", "MCP", "u64", F | B, |o| o.h1(if o.kind == Kind::Backend { FROM_US } else { TO_US }),
        "Bytes of the messages that came"),
    column("h1_bytes_out", "MCP", "u64", F | B, |o| o.h1(if o.kind == Kind::Backend { TO_US } else { FROM_US }),
        "Bytes of the messages that left"),
    column("h1_spliced_bytes_in", "MCP", "u64", F | B, nothing, UNCOUNTED),
    column("h1_spliced_bytes_out", "MCP", "u64", F | B, nothing, UNCOUNTED),
];

/// All of them with their numbers; the `-` has none.
pub(super) fn numbered() -> impl Iterator<Item = (usize, &'static Column)> {
    COLUMNS.iter().chain(&MODULES).enumerate()
}
