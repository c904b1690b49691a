//! Large configurations, each at a usual size and at ten times that: start, memory, and changes at
//! run time.

mod nameserver;
mod trial;

use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::config::{Config, HTTP};
use super::peers::SMALL;
use super::peers::client::{Clients, Exchange, Load};
use super::report::{self, HAPROXY, STANDFAST, TARGET, Table};
use super::stage::{HOST, Stage, run, wait_for};
use super::{Group, Result};
use crate::table::{Unit, median};
use trial::{Figure, Trial, expect_match, matches, rule};

pub(super) const GROUP: Group = Group {
    name: "large",
    columns: &[
        ("Size", 22),
        ("Measurement", 24),
        HAPROXY,
        STANDFAST,
        ("Ratio", 5),
        ("At a tenth", 10),
        TARGET,
        ("Longest waits", 24),
    ],
    workloads: || WORKLOADS.iter().map(|it| it.name).collect(),
    measure,
    has_summary: false,
};

/// No request should wait longer during a change, in seconds.
const LONGEST_WAIT: f64 = 0.020;

struct Workload {
    name: &'static str,
    /// The usual size, and what it counts.
    size: (usize, &'static str),
    /// How often each program is started. The table has the medians.
    runs: usize,
    target: f64,
    run: fn(&mut Trial<'_>) -> Result<()>,
}

const WORKLOADS: &[Workload] = &[
    Workload { name: "backends", size: (1000, "backends"), runs: 3, target: 1.0, run: backends },
    Workload { name: "map", size: (100_000, "entries"), runs: 1, target: 1.0, run: map },
    Workload { name: "map-sub", size: (100_000, "entries"), runs: 1, target: 1.0, run: map_sub },
    Workload { name: "certs", size: (1000, "certificates"), runs: 1, target: 1.0, run: certs },
    Workload { name: "regex", size: (1000, "patterns"), runs: 1, target: 1.0, run: regex },
    Workload { name: "errorfile", size: (500, "backends"), runs: 1, target: 1.0, run: errorfile },
    Workload { name: "queue", size: (300, "disabled servers"), runs: 3, target: 1.0, run: queue },
    Workload { name: "dns", size: (200, "backends"), runs: 1, target: 1.0, run: dns },
    Workload { name: "check", size: (50, "sites"), runs: 5, target: 1.0, run: check },
    Workload { name: "reload", size: (100, "frontends"), runs: 3, target: 0.5, run: reload },
];

fn measure(stage: &Stage, index: usize, table: &mut Table) -> Result<()> {
    let workload = &WORKLOADS[index];
    let (mut size, noun) = workload.size;
    let mut rows = measure_size(stage, workload, size)?;
    let mut usual_ratios = Vec::new();
    if !stage.options.quick {
        usual_ratios = rows.iter().map(ratio).collect();
        size *= 10;
        rows = measure_size(stage, workload, size)?;
    }
    for (index, row @ [haproxy, standfast]) in rows.iter().enumerate() {
        let (ratio, usual_ratio) = (ratio(row), usual_ratios.get(index).copied());
        let waits = row.iter().filter_map(|it| Some(Unit::Time.format(it.longest_wait?)));
        let stalls = standfast.longest_wait.is_some_and(|it| it > LONGEST_WAIT);
        let cells = [
            format!("{} {noun}", Unit::Count.format(size as f64)),
            haproxy.title.to_owned(),
            haproxy.unit.format(haproxy.value),
            standfast.unit.format(standfast.value),
            format!("{ratio:.2}"),
            usual_ratio.map(|it| format!("{it:.2}")).unwrap_or_default(),
            report::target(ratio.max(usual_ratio.unwrap_or(0.0)), workload.target),
            waits.collect::<Vec<_>>().join(" / ") + if stalls { " missed" } else { "" },
        ];
        table.add(workload.name, ratio, &cells);
    }
    Ok(())
}

/// The figures of HAProxy and of Standfast, row by row.
fn measure_size(stage: &Stage, workload: &Workload, size: usize) -> Result<Vec<[Figure; 2]>> {
    let mut results = [Vec::new(), Vec::new()];
    for _ in 0..if stage.options.quick { 1 } else { workload.runs } {
        for (program, results) in [&stage.haproxy, &stage.standfast].iter().zip(&mut results) {
            let mut trial = Trial::new(stage, program, workload.name, size);
            (workload.run)(&mut trial).map_err(|error| format!("{}: {error}", program.name))?;
            results.push(trial.figures);
        }
    }
    let rows = 0..results[0][0].len();
    Ok(rows.map(|row| results.each_ref().map(|runs| median_figure(runs, row))).collect())
}

fn ratio([haproxy, standfast]: &[Figure; 2]) -> f64 {
    standfast.value / haproxy.value
}

fn median_figure(runs: &[Vec<Figure>], row: usize) -> Figure {
    let values: Vec<f64> = runs.iter().map(|it| it[row].value).collect();
    let waits: Vec<f64> = runs.iter().filter_map(|it| it[row].longest_wait).collect();
    let longest_wait = (!waits.is_empty()).then(|| median(&waits));
    Figure { value: median(&values), longest_wait, ..runs[0][row] }
}

/// The concatenation of one text for each index.
fn repeat(indexes: impl IntoIterator<Item = usize>, text: impl Fn(usize) -> String) -> String {
    indexes.into_iter().map(text).collect()
}

/// Keys are distinct and in no order.
fn key(index: usize) -> String {
    format!("{:08x}bot", (index as u32).wrapping_mul(2_654_435_761))
}

fn map_entry(index: usize) -> String {
    format!("{} value{}\n", key(index), index % 100)
}

/// A prime that spreads successive changes over a list.
const STRIDE: usize = 7919;
/// The map entries in one payload, which must fit into HAProxy's buffer.
const PAYLOAD_ENTRIES: usize = 500;

fn backends(trial: &mut Trial<'_>) -> Result<()> {
    let size = trial.size;
    let backend = |index| {
        format!(
            "backend b{index}
  balance roundrobin
  server s1 127.0.0.1:8000 check inter 5m
  server s2 127.0.0.1:8000 check inter 5m\n"
        )
    };
    let proxy = trial.start_timed(HTTP.to_string() + &repeat(0..size, backend))?;
    trial.record("Memory", Unit::Bytes, proxy.memory());
    let backend = |index| format!("b{}", index * STRIDE % size);
    let added =
        trial.commands(&proxy, "`add server`", 1000, "New server registered.", |index| {
            format!("add server {}/new 127.0.0.1:8000", backend(index))
        })?;
    trial.commands(&proxy, "`set server`", 1000, "", |index| {
        format!("set server {}/s1 weight 2", backend(index))
    })?;
    trial.commands(&proxy, "`del server`", added, "Server deleted.", |index| {
        format!("del server {}/new", backend(index))
    })?;
    Ok(())
}

fn map(trial: &mut Trial<'_>) -> Result<()> {
    let size = trial.size;
    fs::write("list.map", repeat(0..size, map_entry))?;
    let rules = &rule("query,map_str(list.map) -m found");
    let proxy = trial.start_timed(Config { rules, ..HTTP })?;
    trial.record("Memory", Unit::Bytes, proxy.memory());

    trial.commands(&proxy, "`add map`", 10_000, "", |index| {
        format!("add map list.map {} new", key(size + index))
    })?;
    expect_match(&proxy, &key(size), true)?;
    trial.commands(&proxy, "`del map`", 10_000, "", |index| {
        format!("del map list.map {}", key(index * STRIDE % size))
    })?;
    expect_match(&proxy, &key(0), false)?;

    let payloads: Vec<String> = (0..size)
        .step_by(PAYLOAD_ENTRIES)
        .map(|first| repeat(first..first + PAYLOAD_ENTRIES, map_entry))
        .collect();
    trial.change(&proxy, "Load and `commit map`", 1, |_| {
        let response = proxy.command("prepare map list.map")?;
        let version = response.strip_prefix("New version created: ").ok_or(response.as_str())?;
        for payload in &payloads {
            proxy.expect(&format!("add map @{version} list.map <<\n{payload}"), "")?;
        }
        proxy.expect(&format!("commit map @{version} list.map"), "").map(|()| 1)
    })?;
    expect_match(&proxy, &key(0), true)?;
    expect_match(&proxy, &key(size), false)?;
    trial.record("Memory after the commit", Unit::Bytes, proxy.memory());
    Ok(())
}

/// The map grows by a fifth, so that a deferred rebuild is included.
fn map_sub(trial: &mut Trial<'_>) -> Result<()> {
    let size = trial.size;
    fs::write("list.map", repeat(0..size, map_entry))?;
    let rules = &rule("query,map_sub(list.map) -m found");
    let proxy = trial.start_timed(Config { rules, ..HTTP })?;
    trial.record("Memory", Unit::Bytes, proxy.memory());
    let added = trial.change(&proxy, "`add map`, per entry", size / 5, |done| {
        let payload = repeat(size + done..size + done + PAYLOAD_ENTRIES, map_entry);
        proxy.expect(&format!("add map list.map <<\n{payload}"), "").map(|()| PAYLOAD_ENTRIES)
    })?;
    expect_match(&proxy, &format!("agent={}/1.0", key(size + added - 1)), true)
}

fn certs(trial: &mut Trial<'_>) -> Result<()> {
    let size = trial.size;
    let (template, key) =
        (CertificateDer::from_pem_file("site.crt")?, fs::read_to_string("site.key")?);
    // Replacing the name with one of the same length invalidates only the signature, which a server does not verify.
    let pem = |name: usize| {
        let mut der = template.to_vec();
        while let Some(start) = der.windows(HOST.len()).position(|it| it == HOST.as_bytes()) {
            der[start..][..HOST.len()].copy_from_slice(format!("s{name:06}.example").as_bytes());
        }
        let lines: String = der.chunks(48).map(|it| BASE64_STANDARD.encode(it) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n{key}")
    };
    let directory = format!("certs{size}");
    fs::create_dir_all(&directory)?;
    for index in 0..size {
        fs::write(format!("{directory}/{index}.pem"), pem(index))?;
    }
    let rules = &format!(r#"bind "$SOCKET.tls" ssl crt {directory}"#);
    let proxy = trial.start_timed(Config { rules, ..HTTP })?;
    trial.record("Memory", Unit::Bytes, proxy.memory());
    trial.change(&proxy, "`set`, `commit ssl cert`", 100, |index| {
        let file = format!("{directory}/{}.pem", index * STRIDE % size);
        proxy.expect(&format!("set ssl cert {file} <<\n{}", pem(size + index)), "Transaction")?;
        proxy.expect(&format!("commit ssl cert {file}"), "Success!").map(|()| 1)
    })?;
    Ok(())
}

fn regex(trial: &mut Trial<'_>) -> Result<()> {
    let pattern = |index| match (key(index), index % 4) {
        (key, 0) => format!("{key}/[0-9]+\\.[0-9]+\n"),
        (key, 1) => format!("(crawler|spider)-{key}\n"),
        (key, 2) => format!("{key}.*\\.(php|asp)\n"),
        (key, _) => format!("[a-z]+={key}[_-]?v\\d\n"),
    };
    fs::write("list.acl", repeat(0..trial.size, pattern))?;
    let proxy = trial.start_timed(Config { rules: &rule("query -m reg -f list.acl"), ..HTTP })?;
    expect_match(&proxy, &format!("agent=spider-{}", key(trial.size - 3)), true)?;
    // Each query is new, so no cache of results helps.
    trial.requests(&proxy, |index| format!("category=books&session={}&page=2", key(index)))?;
    trial.record("Memory", Unit::Bytes, proxy.memory());
    Ok(())
}

fn errorfile(trial: &mut Trial<'_>) -> Result<()> {
    let page = "<p>We will be back soon.</p>\n".repeat(300);
    let head = format!("HTTP/1.1 503 Service Unavailable\r\nContent-Length: {}\r\n", page.len());
    fs::write("503.http", format!("{head}\r\n{page}"))?;
    let backend =
        |index| format!("backend b{index}\n  errorfile 503 503.http\n  server s1 127.0.0.1:8000\n");
    let proxy = trial.start_timed(HTTP.to_string() + &repeat(0..trial.size, backend))?;
    trial.record("Memory", Unit::Bytes, proxy.memory());
    Ok(())
}

/// 64 clients wait for the four slots of the only active server.
fn queue(trial: &mut Trial<'_>) -> Result<()> {
    let server = |index| format!("server spare{index} 127.0.0.1:8000 maxconn 4 disabled\n");
    let rules = &repeat(0..trial.size, server);
    let proxy = trial.start(Config { rules, server: "maxconn 4", ..HTTP }, &[])?;
    let mut clients = Clients::connect(&proxy, Load::http1(Exchange::Get(SMALL)))?;
    let _profiler = trial.profile(&proxy, "queue")?;
    let cpu_time = clients.turn(&proxy, 2 * trial.stage.options.turn_length())?;
    trial.record("CPU per queued request", Unit::Time, cpu_time);
    Ok(())
}

/// Each backend gets four servers from SRV records, which it queries again every second.
fn dns(trial: &mut Trial<'_>) -> Result<()> {
    const WINDOW: Duration = Duration::from_secs(3);
    let size = trial.size;
    nameserver::start()?;
    let global =
        &format!("resolvers dns\n  nameserver local {}\n  timeout resolve 1s", nameserver::ADDRESS);
    let backend = |index| {
        format!(
            "backend b{index}
  server-template s 8 _http._tcp.b{index}.test resolvers dns resolve-prefer ipv4 init-addr none\n"
        )
    };
    let proxy =
        trial.start(Config { global, ..HTTP }.to_string() + &repeat(0..size, backend), &[])?;
    let _profiler = trial.profile(&proxy, "dns")?;
    thread::sleep(WINDOW);
    let cpu_time = proxy.cpu_time()?;
    let resolved = proxy.command("show servers state")?.matches(" 127.1.").count();
    if resolved != size * usize::from(nameserver::RECORDS) {
        return Err(format!("{resolved} servers of {size} backends have an address").into());
    }
    trial.record("CPU in the first 3 s", Unit::Time, cpu_time);
    let before = proxy.cpu_time()?;
    thread::sleep(WINDOW);
    trial.record("CPU in a later 3 s", Unit::Time, proxy.cpu_time()? - before);
    Ok(())
}

/// A site has 20 lines.
fn check(trial: &mut Trial<'_>) -> Result<()> {
    let site = |index| {
        format!(
            "frontend site{index}
  bind 127.0.0.1:{port}
  option httplog
  log 127.0.0.1:514 local0
  option forwardfor except 127.0.0.0/8
  acl api path_beg /api/ /v1/
  acl host hdr(host) -i www{index}.example.com example.com
  http-request set-header X-Forwarded-Proto https if {{ ssl_fc }}
  http-request deny if {{ path -m beg /admin }} !{{ src 192.0.2.0/24 }}
  use_backend back{index} if api host
  default_backend back{index}
backend back{index}
  balance roundrobin
  timeout queue 10s
  cookie SERVERID insert indirect nocache
  option httpchk GET /health
  http-check expect status 200
  default-server inter 5s fall 3 rise 2
  server s1 192.0.2.1:80 check cookie s1 weight 10
  server s2 192.0.2.2:80 check cookie s2 weight 20\n",
            port = 10_000 + index
        )
    };
    let defaults =
        "defaults\n  mode http\n  timeout connect 5s\n  timeout client 1m\n  timeout server 1m\n";
    fs::write("check.cfg", defaults.to_owned() + &repeat(0..trial.size, site))?;
    let children_cpu_time = || {
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
        Result::Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
    };
    let before = children_cpu_time()?;
    run(Command::new(&trial.program.path).args(["-c", "-f", "check.cfg"]))?;
    trial.record("CPU of `-c`", Unit::Time, children_cpu_time()? - before);
    Ok(())
}

/// From the signal until the one changed rule is active.
fn reload(trial: &mut Trial<'_>) -> Result<()> {
    let frontend = |index| {
        let port = 10_000 + index;
        format!("frontend f{index}\n  bind 127.0.0.1:{port}\n  http-request return status 200\n")
    };
    let frontends = repeat(0..trial.size, frontend);
    let config = |query| {
        Config { rules: &rule(&format!("query -m str {query}")), ..HTTP }.to_string() + &frontends
    };
    let proxy = trial.start(config("old"), &["-W"])?;
    // HAProxy's master does not report when it starts to accept signals.
    thread::sleep(Duration::from_millis(500));
    let (new, start) = (config("new"), Instant::now());
    proxy.reload(&new)?;
    // A connection that the old worker has accepted may be closed without a response.
    wait_for("the new configuration", || Ok(matches(&proxy, "new").unwrap_or(false)))?;
    trial.record("Reload with one change", Unit::Time, start.elapsed().as_secs_f64());
    Ok(())
}
