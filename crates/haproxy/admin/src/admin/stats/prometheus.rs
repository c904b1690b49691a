//! The exporter for Prometheus (`use-service prometheus-exporter`), with HAProxy's names.

mod own;

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::{Display, Write as _};
use std::io;

use proxy_core::state::Generation;
use sorting::Arrange as _;

use super::column::{B, COLUMNS, Column, F, L, S, counted_modules};
use super::info::{INFO_FIELDS, Info};
use super::name_servers;
use super::object::{Kind, Object, Selection, objects};
use super::report::ReportWriter;
use super::value::{Value, number};

const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";

/// One family of metrics of proxies and servers.
#[derive(Clone, Copy)]
struct Metric {
    /// The name after a prefix such as `haproxy_server_`.
    name: &'static str,
    kind: &'static str,
    object_kinds: u8,
    /// The column that it shows.
    column: &'static str,
    /// The help text. If empty, the column's description is used.
    description: &'static str,
}

const fn metric(
    name: &'static str,
    kind: &'static str,
    object_kinds: u8,
    column: &'static str,
    description: &'static str,
) -> Metric {
    Metric { name, kind, object_kinds, column, description }
}

#[rustfmt::skip]
static METRICS: &[Metric] = &[
    metric("current_queue", GAUGE, B | S, "qcur", ""),
    metric("max_queue", GAUGE, B | S, "qmax", ""),
    metric("current_sessions", GAUGE, F | B | S | L, "scur", ""),
    metric("max_sessions", GAUGE, F | B | S | L, "smax", ""),
    metric("limit_sessions", GAUGE, F | B | S | L, "slim", ""),
    metric("sessions_total", COUNTER, F | B | S | L, "stot", ""),
    metric("bytes_in_total", COUNTER, F | B | S | L, "bin", ""),
    metric("bytes_out_total", COUNTER, F | B | S | L, "bout", ""),
    metric("requests_denied_total", COUNTER, F | B | L, "dreq", ""),
    metric("responses_denied_total", COUNTER, F | B | S | L, "dresp", ""),
    metric("request_errors_total", COUNTER, F | L, "ereq", ""),
    metric("connection_errors_total", COUNTER, B | S, "econ", ""),
    metric("response_errors_total", COUNTER, B | S, "eresp", ""),
    metric("retry_warnings_total", COUNTER, B | S, "wretr", ""),
    metric("redispatch_warnings_total", COUNTER, B | S, "wredis", ""),
    metric("status", GAUGE, F | B | S | L, "status", "1 for the current state, 0 for the others"),
    metric("weight", GAUGE, B | S, "weight", ""),
    metric("active_servers", GAUGE, B, "act", ""),
    metric("backup_servers", GAUGE, B, "bck", ""),
    metric("active", GAUGE, S, "act", "1 if the server is not a backup"),
    metric("backup", GAUGE, S, "bck", "1 if the server is a backup"),
    metric("check_failures_total", COUNTER, S, "chkfail", ""),
    metric("check_up_down_total", COUNTER, B | S, "chkdown", ""),
    metric("check_last_change_seconds", GAUGE, B | S, "lastchg", ""),
    metric("downtime_seconds_total", COUNTER, B | S, "downtime", ""),
    metric("queue_limit", GAUGE, S, "qlimit", ""),
    metric("current_throttle", GAUGE, S, "throttle", ""),
    metric("loadbalanced_total", COUNTER, B | S, "lbtot", ""),
    metric("current_session_rate", GAUGE, F | B | S, "rate", ""),
    metric("limit_session_rate", GAUGE, F, "rate_lim", ""),
    metric("max_session_rate", GAUGE, F | B | S, "rate_max", ""),
    metric("check_status", GAUGE, S, "check_status", "1 for the result of the last check, 0 for the others"),
    metric("check_code", GAUGE, S, "check_code", ""),
    metric("check_duration_seconds", GAUGE, S, "check_duration", "Duration of the last check, in seconds"),
    metric("http_responses_total", COUNTER, F | B | S, "hrsp_1xx", ""),
    metric("http_requests_rate_max", GAUGE, F, "req_rate_max", ""),
    metric("http_requests_total", COUNTER, F | B | S, "req_tot", ""),
    metric("client_aborts_total", COUNTER, B | S, "cli_abrt", ""),
    metric("server_aborts_total", COUNTER, B | S, "srv_abrt", ""),
    metric("http_comp_bytes_in_total", COUNTER, F | B, "comp_in", ""),
    metric("http_comp_bytes_out_total", COUNTER, F | B, "comp_out", ""),
    metric("http_comp_bytes_bypassed_total", COUNTER, F | B, "comp_byp", ""),
    metric("http_comp_responses_total", COUNTER, F | B, "comp_rsp", ""),
    metric("last_session_seconds", GAUGE, B | S, "lastsess", ""),
    metric("queue_time_average_seconds", GAUGE, B | S, "qtime", "Recent average queue time, in seconds"),
    metric("connect_time_average_seconds", GAUGE, B | S, "ctime", "Recent average connect time, in seconds"),
    metric("response_time_average_seconds", GAUGE, B | S, "rtime", "Recent average response time, in seconds"),
    metric("total_time_average_seconds", GAUGE, B | S, "ttime", "Recent average total request time, in seconds"),
    metric("agent_status", GAUGE, S, "agent_status", "1 for the result of the last agent check, 0 for the others"),
    metric("agent_code", GAUGE, S, "agent_code", ""),
    metric("agent_duration_seconds", GAUGE, S, "agent_duration", "Duration of the last agent check, in seconds"),
    metric("connections_rate_max", GAUGE, F, "conn_rate_max", ""),
    metric("connections_total", COUNTER, F | L, "conn_tot", ""),
    metric("intercepted_requests_total", COUNTER, F, "intercepted", ""),
    metric("denied_connections_total", COUNTER, F | L, "dcon", ""),
    metric("denied_sessions_total", COUNTER, F | L, "dses", ""),
    metric("failed_header_rewriting_total", COUNTER, F | B | S | L, "wrew", ""),
    metric("connection_attempts_total", COUNTER, B | S, "connect", ""),
    metric("connection_reuses_total", COUNTER, B | S, "reuse", ""),
    metric("http_cache_lookups_total", COUNTER, F | B, "cache_lookups", ""),
    metric("http_cache_hits_total", COUNTER, F | B, "cache_hits", ""),
    metric("idle_connections_current", GAUGE, S, "srv_icur", ""),
    metric("idle_connections_limit", GAUGE, S, "src_ilim", ""),
    metric("max_queue_time_seconds", GAUGE, B | S, "qtime_max", "Maximum queue time, in seconds"),
    metric("max_connect_time_seconds", GAUGE, B | S, "ctime_max", "Maximum connect time, in seconds"),
    metric("max_response_time_seconds", GAUGE, B | S, "rtime_max", "Maximum response time, in seconds"),
    metric("max_total_time_seconds", GAUGE, B | S, "ttime_max", "Maximum total request time, in seconds"),
    metric("internal_errors_total", COUNTER, F | B | S | L, "eint", ""),
    metric("unsafe_idle_connections_current", GAUGE, S, "idle_conn_cur", ""),
    metric("safe_idle_connections_current", GAUGE, S, "safe_conn_cur", ""),
    metric("used_connections_current", GAUGE, S, "used_conn_cur", ""),
    metric("need_connections_current", GAUGE, S, "need_conn_est", ""),
    metric("uweight", GAUGE, B | S, "uweight", ""),
    metric("agg_server_status", GAUGE, B, "agg_server_status", ""),
    metric("agg_server_check_status", GAUGE, B, "agg_server_check_status", ""),
    metric("agg_check_status", GAUGE, B, "agg_check_status", ""),
    metric("private_idle_connections_current", GAUGE, S, "priv_idle_cur", ""),
    metric("req_bytes_in_total", COUNTER, F | B | S | L, "reqbin", ""),
    metric("req_bytes_out_total", COUNTER, F | B | S | L, "reqbout", ""),
    metric("res_bytes_in_total", COUNTER, F | B | S | L, "resbin", ""),
    metric("res_bytes_out_total", COUNTER, F | B | S | L, "resbout", ""),
];

const SERVER_STATES: [&str; 5] = ["DOWN", "UP", "MAINT", "DRAIN", "NOLB"];
const CHECK_STATES: [&str; 16] = [
    "HANA", "SOCKERR", "L4OK", "L4TOUT", "L4CON", "L6OK", "L6TOUT", "L6RSP", "L7TOUT", "L7RSP",
    "L7OK", "L7OKC", "L7STS", "PROCERR", "PROCTOUT", "PROCOK",
];
const CODES: [&str; 6] = ["1xx", "2xx", "3xx", "4xx", "5xx", "other"];

/// Scope bits in addition to those of the object kinds.
const PROCESS: u16 = 16;
const TABLES: u16 = 32;
const NAME_SERVERS: u16 = 64;
const CERTIFICATES: u16 = 128;
const PEERS: u16 = 256;

/// The parsed query string of a scrape.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query {
    scopes: u16,
    no_maintenance: bool,
    /// `extra-counters`: include the module counters.
    modules: bool,
    /// `desc-labels`: add each section's `description` as a label.
    descriptions: bool,
    /// `metrics=`: whether a metric is wanted, by its name.
    named: HashMap<String, bool>,
    /// Some metrics were requested by name, so all others are excluded.
    only_named: bool,
}

impl Query {
    /// Parses `scope=NAME` and `metrics=[-]NAME,…`, both repeatable, `no-maint`, `extra-counters` and `desc-labels`.
    /// `None`: an unknown scope, which gets a 400 response.
    pub(super) fn parse(query: &[u8]) -> Option<Self> {
        let mut wanted = Self::default();
        let mut scopes = None;
        // Prometheus sends `*` as `%2A`.
        for part in query.split(|&byte| byte == b'&').map(super::unescape) {
            match part.split_once('=').map_or((&*part, None), |(key, value)| (key, Some(value))) {
                ("scope", Some("")) => scopes = Some(0),
                ("scope", name) => *scopes.get_or_insert(0) |= scope(name?)?,
                ("metrics", Some(names)) => {
                    for name in names.split(',').filter(|name| !name.is_empty()) {
                        let unwanted = name.strip_prefix('-');
                        wanted.only_named |= unwanted.is_none();
                        wanted.named.insert(unwanted.unwrap_or(name).into(), unwanted.is_none());
                    }
                }
                ("no-maint", _) => wanted.no_maintenance = true,
                ("extra-counters", _) => wanted.modules = true,
                ("desc-labels", _) => wanted.descriptions = true,
                _ => {}
            }
        }
        Some(Self { scopes: scopes.unwrap_or(u16::MAX), ..wanted })
    }

    fn wants(&self, metric: &str) -> bool {
        self.named.get(metric).copied().unwrap_or(!self.only_named)
    }
}

fn scope(name: &str) -> Option<u16> {
    Some(match name {
        "*" => u16::MAX,
        "global" => PROCESS,
        "frontend" => F.into(),
        "listener" => L.into(),
        "backend" => B.into(),
        "server" => S.into(),
        "sticktable" => TABLES,
        "resolver" => NAME_SERVERS,
        "certificate" => CERTIFICATES,
        "peers" => PEERS,
        _ => return None,
    })
}

/// All metrics that a scrape asks for.
pub(super) async fn write(
    out: &mut ReportWriter,
    generation: &Generation,
    query: &Query,
) -> io::Result<()> {
    if query.scopes & PROCESS != 0 {
        process(&mut out.text, generation, query);
        spans(&mut out.text, generation, query);
    }
    let mut all = METRICS.to_vec();
    for column in counted_modules().filter(|_| query.modules) {
        let kind = if column.tags == "MGP" { GAUGE } else { COUNTER };
        all.push(metric(column.name, kind, column.object_kinds, column.name, ""));
    }
    for kind in [Kind::Frontend, Kind::Listener, Kind::Backend, Kind::Server] {
        if query.scopes & u16::from(kind.bit()) == 0 {
            continue;
        }
        let (kinds, no_maintenance) = (kind.bit(), query.no_maintenance);
        let selection = Selection { kinds, no_maintenance, ..Selection::default() };
        for metric in all.iter().filter(|metric| metric.object_kinds & kinds != 0) {
            let family =
                Family::new(kind, *metric, query.descriptions).filter(|it| query.wants(&it.name));
            let Some(mut family) = family else { continue };
            for object in objects(generation, &selection) {
                family.add(&mut out.text, &object);
                out.flush_if_full().await?;
            }
        }
    }
    if query.scopes & NAME_SERVERS != 0 {
        resolvers(&mut out.text, generation, query);
    }
    if query.scopes & TABLES != 0 {
        tables(&mut out.text, generation, query);
    }
    own::write(out, generation, query).await
}

fn write_header(out: &mut String, name: &str, kind: &str, description: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(out, "# HELP {name} {description}\n# TYPE {name} {kind}");
}

fn process(out: &mut String, generation: &Generation, query: &Query) {
    let info = Info::of(generation);
    for field in INFO_FIELDS {
        let (name, is_counter) = field.metric;
        if name.is_empty() {
            continue;
        }
        let name = format!("haproxy_process_{name}");
        if !query.wants(&name) {
            continue;
        }
        let label = |name: &str, text: &str| format!("{name}=\"{}\"", escape(text));
        let (own, value) = match ((field.read)(&info), field.metric.0) {
            (Value::None, "description") => continue,
            (Value::None, _) => (None, "NaN".to_owned()),
            (Value::Text(_), "description") => (None, "1".to_owned()),
            (Value::Text(text), "node") => (Some(label("node", &text)), "1".to_owned()),
            (Value::Text(text), _) => (Some(label("version", &text)), "1".to_owned()),
            (value, _) => (None, value.to_string()),
        };
        let is_described = query.descriptions || field.metric.0 == "description";
        let description = generation.config.global.description.as_ref().filter(|_| is_described);
        let labels: Vec<_> =
            own.into_iter().chain(description.map(|it| label("desc", it))).collect();
        write_header(out, &name, if is_counter { COUNTER } else { GAUGE }, field.description);
        let _ = match labels.is_empty() {
            true => writeln!(out, "{name} {value}"),
            false => writeln!(out, "{name}{{{}}} {value}", labels.join(",")),
        };
    }
}

fn spans(out: &mut String, generation: &Generation, query: &Query) {
    let Some((exported, dropped)) = crate::tracing::counters(generation) else { return };
    let name = "standfast_spans_exported_total";
    if query.wants(name) {
        write_header(out, name, COUNTER, "Spans that the OpenTelemetry collector has accepted");
        let _ = writeln!(out, "{name} {exported}");
    }
    let name = "standfast_spans_dropped_total";
    if query.wants(name) {
        write_header(out, name, COUNTER, "Spans of sampled requests that were lost");
        for (reason, count) in dropped {
            let _ = writeln!(out, "{name}{{reason=\"{reason}\"}} {count}");
        }
    }
}

fn resolvers(out: &mut String, generation: &Generation, query: &Query) {
    let servers: Vec<_> = name_servers::all(generation, |_| true).collect();
    let Some(first) = servers.first() else { return };
    for (index, (counter, _)) in first.counters.iter().enumerate() {
        let name = format!("haproxy_resolver_{counter}");
        if !query.wants(&name) {
            continue;
        }
        write_header(out, &name, GAUGE, &format!("The {counter} counter of 'show resolvers'"));
        for it in &servers {
            let (section, server) = (escape(it.section), escape(it.name));
            let value = it.counters[index].1;
            let _ =
                writeln!(out, "{name}{{resolver=\"{section}\",nameserver=\"{server}\"}} {value}");
        }
    }
}

fn tables(out: &mut String, generation: &Generation, query: &Query) {
    let now = proxy_select::Time::from_millis(proxy_io::clock::tick());
    let mut tables: Vec<_> = generation.tables.iter().collect();
    tables.arrange_by_key(|(name, _)| *name);
    let mut each =
        |name: &str, description: &str, read: &dyn Fn(&proxy_select::stick::Table) -> usize| {
            if tables.is_empty() || !query.wants(name) {
                return;
            }
            write_header(out, name, GAUGE, description);
            for (table, state) in &tables {
                let kind = state.settings().kind.word();
                let _ = writeln!(
                    out,
                    "{name}{{name=\"{}\",type=\"{kind}\"}} {}",
                    escape(table),
                    read(state)
                );
            }
        };
    each("haproxy_sticktable_size", "Maximum number of entries in the table", &|table| {
        table.settings().size
    });
    let description = "Current number of entries in the table";
    each("haproxy_sticktable_used", description, &|table| table.len(now));
    let description = "Local changes that were numbered for peers";
    each("haproxy_sticktable_local_updates", description, &|table| table.last_change() as usize);
}

/// The lines of one metric for one kind of objects.
struct Family {
    name: String,
    metric: Metric,
    column: &'static Column,
    /// The index of its column. Module columns follow all others.
    column_index: usize,
    is_time: bool,
    /// Whether lines have the proxy's description as a label.
    is_described: bool,
    /// Whether `# HELP` and `# TYPE` have been written.
    has_header: bool,
}

impl Family {
    fn new(kind: Kind, metric: Metric, is_described: bool) -> Option<Self> {
        let mut columns = COLUMNS.iter().chain(counted_modules()).enumerate();
        let (index, column) = columns.find(|(_, column)| column.name == metric.column)?;
        let name = format!("haproxy_{}_{}", kind.word().to_ascii_lowercase(), metric.name);
        Some(Self {
            name,
            metric,
            column,
            column_index: index,
            is_time: is_time(metric.column),
            is_described,
            has_header: false,
        })
    }

    /// Writes a line up to its value. `label` is an extra label, unless it is empty.
    fn start_line(&mut self, out: &mut String, object: &Object<'_>, label: &str, state: &str) {
        if !std::mem::replace(&mut self.has_header, true) {
            let Metric { kind, description: about, .. } = self.metric;
            let description = if about.is_empty() { self.column.description } else { about };
            write_header(out, &self.name, kind, description);
        }
        out.extend([&*self.name, "{"]);
        write_labels(out, object, self.is_described);
        if !label.is_empty() {
            out.extend([",", label, "=\"", state, "\""]);
        }
        out.push_str("} ");
    }

    /// The lines of one object.
    fn add(&mut self, out: &mut String, object: &Object<'_>) {
        let Self { metric, column, column_index, is_time, .. } = *self;
        let mut line = |label: &str, state: &str, value: &dyn Display| {
            self.start_line(out, object, label, state);
            let _ = writeln!(out, "{value}");
        };
        if column_index >= COLUMNS.len() {
            let module = column.name.split('_').next().unwrap_or_default();
            return line("mod", module, &column.value(object));
        }
        let mut states = |names: &[&str], count: &dyn Fn(&str) -> usize| {
            for state in names {
                line("state", state, &count(state));
            }
        };
        match metric.column {
            "status" => {
                let names = match object.kind {
                    Kind::Listener => &["WAITING", "OPEN", "FULL"],
                    Kind::Server => &SERVER_STATES[..],
                    _ => &SERVER_STATES[..2],
                };
                let now = state_name(object);
                states(names, &|state| usize::from(state == now));
            }
            "agg_server_status" | "agg_server_check_status" if !object.proxy.servers.is_empty() => {
                let servers = object.servers();
                states(&SERVER_STATES, &|state| {
                    servers.iter().filter(|it| it.word == state).count()
                });
            }
            "agg_check_status" if !object.proxy.servers.is_empty() => {
                let servers = object.servers();
                let last = |state: &str| {
                    let checks = servers.iter().filter_map(|it| it.check.as_ref());
                    checks.filter(|check| check.status.trim_start_matches("* ") == state).count()
                };
                states(&CHECK_STATES, &last);
            }
            "agg_server_status" | "agg_server_check_status" | "agg_check_status" => {}
            "check_status" | "agent_status" => {
                if let Value::Text(status) = column.value(object) {
                    let status = status.trim_start_matches("* ");
                    states(&CHECK_STATES, &|state| usize::from(state == status));
                }
            }
            // A check that is enabled has a code, even before its first response.
            "check_code" | "agent_code" => {
                let last = object.health().and_then(|health| match metric.column {
                    "check_code" => health.check.as_ref(),
                    _ => health.agent.as_ref(),
                });
                if let Some(last) = last {
                    line("", "", &last.code.unwrap_or(0));
                }
            }
            "conn_tot" if object.kind == Kind::Listener => {
                line("", "", &number(&object.counters.sessions_total));
            }
            "hrsp_1xx" if object.http() => {
                for (offset, code) in CODES.iter().enumerate() {
                    line("code", code, &COLUMNS[column_index + offset].value(object));
                }
            }
            "hrsp_1xx" => {}
            // In TCP mode there are no requests.
            column
                if !object.http()
                    && (column.starts_with("comp_") || column.starts_with("req_")) => {}
            column_name => match column.value(object) {
                Value::None if column_name.ends_with("_duration") => {}
                Value::None
                    if matches!(column_name, "cache_lookups" | "cache_hits" | "intercepted") => {}
                Value::Number(millis) if is_time => {
                    line("", "", &format_args!("{}.{:03}000", millis / 1000, millis % 1000));
                }
                Value::None => line("", "", &"NaN"),
                value => line("", "", &value),
            },
        }
    }
}

/// Writes the labels that identify an object and, if `is_described`, its proxy's description.
fn write_labels(out: &mut String, object: &Object<'_>, is_described: bool) {
    out.extend(["proxy=\"", &escape(&object.proxy.config.name)]);
    match object.kind {
        Kind::Server => out.extend(["\",server=\"", &escape(&object.name())]),
        Kind::Listener => out.extend(["\",listener=\"", &escape(&object.name())]),
        Kind::Frontend | Kind::Backend => {}
    }
    if let Some(text) = object.proxy.config.description.as_ref().filter(|_| is_described) {
        out.extend(["\",desc=\"", &escape(text)]);
    }
    out.push('"');
}

/// Columns in milliseconds, which metrics give in seconds.
fn is_time(column: &str) -> bool {
    column.ends_with("_duration")
        || column.trim_end_matches("_max").ends_with("time") && column != "downtime"
}

/// The state of an object as metrics name it.
fn state_name<'a>(object: &'a Object<'_>) -> &'a str {
    if object.kind == Kind::Listener {
        return object.status();
    }
    match (object.health(), object.status()) {
        (Some(health), _) => health.word,
        (None, "DOWN" | "STOP" | "PAUSED") => "DOWN",
        (None, _) => "UP",
    }
}

fn escape(label: &str) -> Cow<'_, str> {
    if !label.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        return Cow::Borrowed(label);
    }
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").into()
}
