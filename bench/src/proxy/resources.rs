//! What must not be traded for CPU time: scaling to two threads, memory and latency.

use super::config::{Config, HTTP, RULES, TLS};
use super::paced::paced;
use super::peers::SMALL;
use super::peers::client::{Clients, Exchange, Load, Protocol};
use super::report::{self, HAPROXY, RATIO, STANDFAST, TARGET, Table};
use super::stage::{Placement, Stage};
use super::turns::Rounds;
use super::{Group, Result};
use crate::table::{Unit, percentile};

/// The name, the title, the configuration and the clients.
type Workload = (&'static str, &'static str, Config<'static>, Load);

const GET: Load = Load::http1(Exchange::Get(SMALL));

/// CPU time per request with two threads, divided by that with one.
pub(super) const THREADS: Group = Group {
    name: "threads",
    columns: &[
        ("Workload", 36),
        ("One thread", 10),
        ("Two threads", 11),
        RATIO,
        TARGET,
        ("HAProxy's ratio", 15),
    ],
    workloads: || THREAD_WORKLOADS.iter().map(|it| it.0).collect(),
    measure: measure_threads,
    has_summary: false,
};

const THREAD_WORKLOADS: &[Workload] = &[
    ("threads-ka", "HTTP/1 keep-alive", HTTP, GET),
    ("threads-rules", "With ACLs, header rules and a cookie", RULES, GET),
    (
        "threads-close",
        "HTTP/1, a connection per request",
        HTTP,
        Load { protocol: Protocol::Http1Close, ..GET },
    ),
];

fn measure_threads(stage: &Stage, index: usize, table: &mut Table) -> Result<()> {
    let (name, title, config, load) = THREAD_WORKLOADS[index];
    let start = |threads| stage.start_both(Config { threads, ..config }, Placement::BothCpus);
    let ([haproxy_1, standfast_1], [haproxy_2, standfast_2]) = (start(1)?, start(2)?);
    let proxies = [haproxy_1, haproxy_2, standfast_1, standfast_2];
    let clients = proxies.iter().map(|proxy| Clients::connect(proxy, load));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    let rounds = Rounds::measure(stage, name, &proxies, |index| {
        clients[index].turn(&proxies[index], stage.options.turn_length())
    })?;
    let ratio = rounds.ratio(3, 2);
    let cells = [
        title.to_owned(),
        Unit::Time.format(rounds.median(2)),
        Unit::Time.format(rounds.median(3)),
        ratio.to_string(),
        report::target(ratio.median, 1.1),
        rounds.ratio(1, 0).to_string(),
    ];
    table.add(name, ratio.median, &cells);
    Ok(())
}

/// The proportional set size per connection that has completed one request.
pub(super) const MEMORY: Group = Group {
    name: "memory",
    columns: &[("Idle connection", 15), HAPROXY, STANDFAST, RATIO, TARGET],
    workloads: || MEMORY_WORKLOADS.iter().map(|it| it.0).collect(),
    measure: measure_memory,
    has_summary: false,
};

const MEMORY_WORKLOADS: &[Workload] = &[
    ("idle", "HTTP/1", HTTP, GET),
    ("idle-h2", "HTTP/2", HTTP, Load { protocol: Protocol::Http2, ..GET }),
    ("idle-tls", "HTTP/1 with TLS", TLS, Load { tls: true, ..GET }),
];

fn measure_memory(stage: &Stage, index: usize, table: &mut Table) -> Result<()> {
    let (name, title, config, load) = MEMORY_WORKLOADS[index];
    let connections = if stage.options.quick { 1000 } else { 5000 };
    let measure = |program| {
        let proxy = stage.start(program, config, Placement::OneCpu, &[])?;
        // These touch the code and fill the buffer pools.
        let _first = Clients::connect(&proxy, load)?;
        let before = proxy.memory();
        let _idle = Clients::connect(&proxy, Load { connections, ..load })?;
        Result::Ok((proxy.memory() - before) / connections as f64)
    };
    let (haproxy, standfast) = (measure(&stage.haproxy)?, measure(&stage.standfast)?);
    let ratio = standfast / haproxy;
    let cells = [
        title.to_owned(),
        Unit::Bytes.format(haproxy),
        Unit::Bytes.format(standfast),
        format!("{ratio:.2}"),
        report::target(ratio, 1.0),
    ];
    table.add(name, ratio, &cells);
    Ok(())
}

/// The 99th percentile, at half of the rate that the same clients reach with HAProxy.
pub(super) const LATENCY: Group = Group {
    name: "latency",
    columns: &[("Requests per second", 19), HAPROXY, STANDFAST, RATIO, TARGET],
    workloads: || vec!["p99"],
    measure: measure_latency,
    has_summary: false,
};

fn measure_latency(stage: &Stage, _: usize, table: &mut Table) -> Result<()> {
    let proxies = stage.start_both(HTTP, Placement::OneCpu)?;
    let (path, length) = (format!("/bytes/{SMALL}"), 2 * stage.options.turn_length());
    let rate =
        paced(proxies[0].port, &path, None, length)?.len() as f64 / length.as_secs_f64() / 2.0;
    let rounds = Rounds::measure(stage, "p99", &proxies, |index| {
        Ok(percentile(&paced(proxies[index].port, &path, Some(rate), length)?, 99))
    })?;
    let ratio = rounds.ratio(1, 0);
    let cells = [
        Unit::Count.format(rate),
        Unit::Time.format(rounds.median(0)),
        Unit::Time.format(rounds.median(1)),
        ratio.to_string(),
        report::target(ratio.median, 1.0),
    ];
    table.add("p99", ratio.median, &cells);
    Ok(())
}
