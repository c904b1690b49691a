//! Real traffic on loopback: the proxy's own CPU time per request.

use std::fs;
use std::net::Ipv4Addr;

use super::config::{Config, HTTP, TCP, TLS};
use super::peers::client::Exchange::{
    self, Browser, Cacheable, Chunks, Get, Grpc, Gzip, WebSocket,
};
use super::peers::client::Protocol::{Http1Close, Http2, Http3};
use super::peers::client::{Clients, Load};
use super::peers::server::{HTTP2_PORT, TLS_PORT};
use super::peers::{HUGE, LARGE, SMALL, content};
use super::report::{self, HAPROXY, RATIO, STANDFAST, TARGET, Table};
use super::stage::{Placement, Proxy, Stage, wait_for};
use super::turns::Rounds;
use super::{Group, Result};
use crate::table::Unit;

pub(super) const GROUP: Group = Group {
    name: "traffic",
    columns: &[("Workload", 45), HAPROXY, STANDFAST, RATIO, TARGET],
    workloads: || WORKLOADS.iter().map(|it| it.name).collect(),
    measure,
    has_summary: true,
};

/// No workload should have a higher ratio.
const LIMIT: f64 = 0.90;
const TABLE_KEYS: u32 = 1_000_000;

struct Workload {
    name: &'static str,
    title: &'static str,
    config: Config<'static>,
    load: Load,
    /// Runs before the clients connect.
    prepare: fn(&Proxy, Load) -> Result<()>,
    /// Runs after each turn, for effects that the responses do not show.
    verify: fn(&Stage, &Proxy) -> Result<()>,
}

const fn workload(
    name: &'static str,
    title: &'static str,
    config: Config<'static>,
    load: Load,
) -> Workload {
    Workload { name, title, config, load, prepare: |_, _| Ok(()), verify: |_, _| Ok(()) }
}

const GET_SMALL: Load = Load::http1(Get(SMALL));
const GET_LARGE: Load = Load::http1(Get(LARGE));

const WORKLOADS: &[Workload] = &[
    workload("100k", "HTTP/1, 100 kB", HTTP, GET_LARGE),
    workload("tcp-bulk", "`mode tcp`, 1 MB", TCP, Load::http1(Get(HUGE))),
    workload("chunks-100", "100 kB in chunks of 100 B", HTTP, Load::http1(Chunks(100))),
    workload("chunks-1k", "100 kB in chunks of 1 kB", HTTP, Load::http1(Chunks(1000))),
    workload("upload", "Upload of 1 MB", HTTP, upload(None)),
    workload("upload-chunked", "Upload of 1 MB in chunks of 8 kB", HTTP, upload(Some(8192))),
    workload("gzip", "Compressing 100 kB of HTML", GZIP, Load::http1(Gzip)),
    workload("conns-500", "500 active connections", HTTP, Load { connections: 500, ..GET_SMALL }),
    workload(
        "conns-5000",
        "5,000 active connections",
        HTTP,
        Load { connections: 5000, ..GET_SMALL },
    ),
    workload("browser", "15 request headers, 1 kB of cookies", HTTP, Load::http1(Browser)),
    workload("browser-h2", "The same over HTTP/2 with TLS", TLS, Load::multiplexed(Http2, Browser)),
    workload("websocket", "WebSocket, 200 B each way", HTTP, Load::http1(WebSocket(200))),
    workload("websocket-20k", "WebSocket, 20 kB each way", HTTP, Load::http1(WebSocket(20_000))),
    workload("tls", "TLS keep-alive", TLS, Load { tls: true, ..GET_SMALL }),
    workload("tls-100k", "TLS keep-alive, 100 kB", TLS, Load { tls: true, ..GET_LARGE }),
    workload(
        "tls-handshake",
        "A full handshake per request, ECDSA P-256",
        TLS,
        Load { tls: true, protocol: Http1Close, ..GET_SMALL },
    ),
    workload("h2-100k", "HTTP/2 with TLS, 100 kB", TLS, Load::multiplexed(Http2, Get(LARGE))),
    workload("h2-1m", "HTTP/2 with TLS, 1 MB", TLS, Load::multiplexed(Http2, Get(HUGE))),
    workload("h3", "HTTP/3", QUIC, Load::multiplexed(Http3, Get(SMALL))),
    workload("h3-100k", "HTTP/3, 100 kB", QUIC, Load::multiplexed(Http3, Get(LARGE))),
    workload(
        "grpc",
        "gRPC without TLS, 8 calls on 16 connections",
        HTTP2_SERVER,
        Load { tls: false, connections: 16, ..Load::multiplexed(Http2, Grpc) },
    ),
    workload("server-tls", "TLS to the server", TLS_SERVER, GET_SMALL),
    workload("server-tls-100k", "TLS to the server, 100 kB", TLS_SERVER, GET_LARGE),
    workload("server-h2", "HTTP/2 to the server", HTTP2_SERVER, GET_SMALL),
    workload("server-h2-100k", "HTTP/2 to the server, 100 kB", HTTP2_SERVER, GET_LARGE),
    cache_hit("cache", "Cache hit", SMALL),
    cache_hit("cache-100k", "Cache hit, 100 kB", LARGE),
    Workload {
        verify: verify_log,
        ..workload("json-log", "A JSON log line per request, over UDP", JSON_LOG, GET_SMALL)
    },
    Workload {
        prepare: fill_table,
        verify: verify_table,
        ..workload("stick-table", "Rate limiting with a million keys", STICK_TABLE, GET_SMALL)
    },
    lua("lua-service", "A Lua service responds", "http-request use-service lua.respond"),
    lua(
        "lua-action",
        "A Lua action reads a header, sets a variable",
        "http-request lua.classify
  http-response set-header x-lua 1 if { var(txn.site) -m str www }",
    ),
    lua(
        "lua-fetch",
        "A Lua fetch reads a header",
        "http-request set-var(txn.site) lua.site
  http-response set-header x-lua 1 if { var(txn.site) -m str www }",
    ),
];

const fn upload(chunk_size: Option<usize>) -> Load {
    Load::http1(Exchange::Upload { size: HUGE, chunk_size })
}

const GZIP: Config<'_> =
    Config { rules: "compression algo gzip\n  compression type text/html", ..HTTP };

/// `limited-quic` lets HAProxy use an OpenSSL that lacks the QUIC API.
const QUIC: Config<'_> = Config {
    global: "limited-quic",
    rules: r#"bind "quic4@127.0.0.1:$PORT" ssl crt site.pem alpn h3"#,
    ..HTTP
};

const TLS_SERVER: Config<'_> = Config { server_port: TLS_PORT, server: "ssl verify none", ..HTTP };

const HTTP2_SERVER: Config<'_> = Config { server_port: HTTP2_PORT, server: "proto h2", ..HTTP };

const fn cache_hit(name: &'static str, title: &'static str, size: usize) -> Workload {
    let config = Config {
        global: "cache pages\n  total-max-size 64\n  max-object-size 200000\n  max-age 3600",
        rules: "http-request cache-use pages\n  http-response cache-store pages",
        ..HTTP
    };
    let load = Load { required_header: Some("age"), ..Load::http1(Cacheable(size)) };
    Workload { prepare: fill_cache, ..workload(name, title, config, load) }
}

fn fill_cache(proxy: &Proxy, load: Load) -> Result<()> {
    Clients::connect(proxy, Load { connections: 1, required_header: None, ..load }).map(drop)
}

const JSON_LOG: Config<'_> = Config {
    rules: concat!(
        "log 127.0.0.1:514 format raw local0\n",
        "  http-request capture req.hdr(host) len 64\n",
        r#"  log-format '{"time":"%tr","client":"%ci","port":%cp,"frontend":"%ft","backend":"%b","#,
        r#""server":"%s","timers":[%TR,%Tw,%Tc,%Tr,%Ta],"status":%ST,"bytes":%B,"state":"%tsc","#,
        r#""connections":[%ac,%fc,%bc,%sc],"retries":%rc,"method":"%HM","version":"%HV","#,
        r#""host":"%[capture.req.hdr(0),json(utf8s)]","uri":"%[capture.req.uri,json(utf8s)]"}'"#,
    ),
    ..HTTP
};

fn verify_log(stage: &Stage, _: &Proxy) -> Result<()> {
    wait_for("a log line", || {
        let line = stage.servers.take_log_line();
        if line.is_empty() {
            return Ok(false);
        }
        let record: serde_json::Value =
            serde_json::from_str(&line).map_err(|error| format!("{error}: {line}"))?;
        Ok(record["status"] == 200 && record["uri"] == "/bytes/64")
    })
}

/// Each request counts for a random one of [`TABLE_KEYS`] addresses.
const STICK_TABLE: Config<'_> = Config {
    rules: "stick-table type ip size 2m expire 1h store gpc0,http_req_cnt,http_req_rate(10s)
  http-request track-sc0 rand(1000000)
  http-request deny if { sc_http_req_rate(0) gt 1000 } || !{ sc_get_gpc0(0) eq 1 }",
    ..HTTP
};

fn fill_table(proxy: &Proxy, _: Load) -> Result<()> {
    const BATCH: u32 = 250;
    (0..TABLE_KEYS).step_by(BATCH as usize).try_for_each(|first| {
        let keys = (first..first + BATCH).map(Ipv4Addr::from);
        let commands: Vec<_> =
            keys.map(|it| format!("set table web key {it} data.gpc0 1")).collect();
        proxy.expect(&commands.join(";"), "")
    })
}

fn verify_table(_: &Stage, proxy: &Proxy) -> Result<()> {
    proxy.expect("show table", &format!("used:{TABLE_KEYS}"))
}

const fn lua(name: &'static str, title: &'static str, rules: &'static str) -> Workload {
    let config = Config { global: "lua-load bench.lua", rules, ..HTTP };
    workload(name, title, config, Load { required_header: Some("x-lua"), ..GET_SMALL })
}

fn measure(stage: &Stage, index: usize, table: &mut Table) -> Result<()> {
    let workload = &WORKLOADS[index];
    fs::write("bench.lua", include_str!("bench.lua"))?;
    fs::write("body.txt", content(SMALL))?;
    let proxies = stage.start_both(workload.config, Placement::OneCpu)?;
    let mut clients = Vec::new();
    for proxy in &proxies {
        (workload.prepare)(proxy, workload.load).map_err(|error| proxy.blame(&error))?;
        clients.push(Clients::connect(proxy, workload.load)?);
    }
    let rounds = Rounds::measure(stage, workload.name, &proxies, |index| {
        stage.servers.take_log_line();
        let cpu_time = clients[index].turn(&proxies[index], stage.options.turn_length())?;
        (workload.verify)(stage, &proxies[index])?;
        Ok(cpu_time)
    })?;
    let ratio = rounds.ratio(1, 0);
    let cells = [
        workload.title.to_owned(),
        Unit::Time.format(rounds.median(0)),
        Unit::Time.format(rounds.median(1)),
        ratio.to_string(),
        report::target(ratio.median, LIMIT),
    ];
    table.add(workload.name, ratio.median, &cells);
    Ok(())
}
