//! Compares the proxy with HAProxy, using the same clients and the same nginx backend. The programs
//! alternate, so that other load on the machine affects both equally. The round with the median
//! ratio is printed.

mod configs;
pub(crate) mod load;
mod stage;

use std::time::{Duration, Instant};

use lab::LabError;

use crate::cost::{cpu_time, pss};
use crate::table::{self, Goal, Row, Unit, seconds};
use load::{Clients, Load, Streams};
use stage::{Program, Running, Stage};

/// How often each program is measured where it must start anew for that.
const ROUNDS: usize = 5;
/// How often each program is put under load, for [`TURN`]. The speed of a shared machine changes within seconds.
const TURNS: usize = 11;
/// The shortest time that `wrk` takes.
const TURN: Duration = Duration::from_secs(1);
/// Clients that stay and say nothing.
const IDLE: usize = 10_000;
/// Longest wait for a reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// A figure of HAProxy, and that of Standfast beside it.
type Pair = [f64; 2];

/// Something to measure.
struct Measure {
    name: &'static str,
    row: Row,
    run: fn(&Stage) -> Result<Pair, LabError>,
}

const fn cpu(
    name: &'static str,
    title: &'static str,
    limit: f64,
    run: fn(&Stage) -> Result<Pair, LabError>,
) -> Measure {
    Measure { name, row: Row::new(title, Unit::Time, Goal::Ratio(limit)), run }
}

const MEASURES: &[Measure] = &[
    cpu("keep-alive", "CPU: keep-alive, 64 B", 0.75, |stage| {
        cost(stage, &configs::plain(1), Load::small())
    }),
    cpu("keep-alive-2", "the same, two threads", 0.75, |stage| {
        cost(stage, &configs::plain(2), Load::small())
    }),
    cpu("rules", "CPU: rules, cookie, logs", 0.75, |stage| {
        cost(stage, &configs::rules(1), Load::small())
    }),
    cpu("rules-2", "the same, two threads", 0.75, |stage| {
        cost(stage, &configs::rules(2), Load::small())
    }),
    cpu("large", "CPU: keep-alive, 100 kB", 0.60, |stage| {
        cost(stage, &configs::plain(1), Load::of("/100k"))
    }),
    cpu("close", "CPU: new connection each", 0.80, |stage| {
        cost(stage, &configs::plain(1), Load { close: true, ..Load::small() })
    }),
    cpu("close-2", "the same, two threads", 0.80, |stage| {
        cost(stage, &configs::plain(2), Load { close: true, ..Load::small() })
    }),
    cpu("tcp", "CPU: TCP, 64 B", 1.0, |stage| cost(stage, &configs::tcp(1), Load::small())),
    cpu("tcp-bulk", "CPU: TCP, 1 MB", 1.0, |stage| cost(stage, &configs::tcp(1), Load::of("/1m"))),
    cpu("tls", "CPU: TLS keep-alive, 64 B", 0.60, |stage| {
        cost(stage, &configs::tls(1), Load { tls: true, ..Load::small() })
    }),
    cpu("tls-large", "CPU: TLS keep-alive, 100 kB", 0.60, |stage| {
        cost(stage, &configs::tls(1), Load { tls: true, ..Load::of("/100k") })
    }),
    cpu("tls-handshake", "CPU: TLS handshake each", 0.55, |stage| {
        cost(stage, &configs::tls(1), Load { tls: true, close: true, ..Load::small() })
    }),
    cpu("http2", "CPU: HTTP/2, 64 B, one connection", 0.75, |stage| {
        cost(stage, &configs::plain(1), Streams { connections: 1, each: 32, calls: false })
    }),
    cpu("http2-64", "the same, 64 connections", 0.75, |stage| {
        cost(stage, &configs::plain(1), Streams { connections: 64, each: 1, calls: false })
    }),
    cpu("grpc", "CPU: gRPC calls, 64 B", 0.80, |stage| {
        let calls = Streams { connections: 16, each: 8, calls: true };
        cost(stage, &configs::grpc(), calls)
    }),
    cpu("gzip", "CPU: gzip, 100 kB of text", 1.0, |stage| {
        cost(stage, &configs::gzip(), Load { gzip: true, ..Load::of("/text") })
    }),
    Measure {
        name: "idle",
        row: Row::new("memory: 10,000 idle clients", Unit::Bytes, Goal::Ratio(1.0)),
        run: |stage| in_rounds(stage, |stage, program| idle(stage, program, false)),
    },
    Measure {
        name: "idle-http2",
        row: Row::new("the same, HTTP/2", Unit::Bytes, Goal::Ratio(1.0)),
        run: |stage| in_rounds(stage, |stage, program| idle(stage, program, true)),
    },
    cpu("latency", "p99 latency at half load", 1.0, |stage| in_rounds(stage, latency)),
    cpu("reading", "CPU: -c, 10,000 lines", 0.5, |stage| in_rounds(stage, reading)),
    cpu("reload", "reload, 1,000 frontends", 0.1, |stage| in_rounds(stage, reload)),
];

/// Measures what is wanted, or everything. `false`: something could not be measured.
pub(crate) fn run(wanted: &[String]) -> bool {
    let chosen: Vec<_> = MEASURES
        .iter()
        .filter(|it| wanted.is_empty() || wanted.iter().any(|word| it.name.starts_with(&**word)))
        .collect();
    if chosen.is_empty() {
        let names: Vec<&str> = MEASURES.iter().map(|it| it.name).collect();
        eprintln!("bench: choose from {}", names.join(", "));
        return false;
    }
    let stage = match Stage::build() {
        Ok(stage) => stage,
        Err(error) => {
            eprintln!("bench: {error}");
            return false;
        }
    };
    table::head("haproxy", "standfast");
    let mut complete = true;
    for measure in chosen {
        let pair = (measure.run)(&stage)
            .inspect_err(|error| eprintln!("bench: {}: {error}", measure.name));
        complete &= pair.is_ok();
        let [theirs, ours] = pair.map_or([None; 2], |pair| pair.map(Some));
        table::line(&measure.row, theirs, ours);
    }
    complete
}

/// Measures both in turns, and returns the turn with the median ratio.
fn in_turns<T>(
    turns: usize,
    [theirs, ours]: &[T; 2],
    measure: impl Fn(&T) -> Result<f64, LabError>,
) -> Result<Pair, LabError> {
    let mut pairs = Vec::new();
    for _ in 0..turns {
        pairs.push([measure(theirs)?, measure(ours)?]);
    }
    pairs.sort_by(|one, other| (one[1] / one[0]).total_cmp(&(other[1] / other[0])));
    Ok(pairs[turns / 2])
}

/// The same for a measure that starts its program each time.
fn in_rounds(
    stage: &Stage,
    measure: fn(&Stage, &Program) -> Result<f64, LabError>,
) -> Result<Pair, LabError> {
    in_turns(ROUNDS, &stage.programs, |program| {
        measure(stage, program).inspect_err(|_| eprintln!("bench: with {}:", program.name))
    })
}

/// CPU time for a request. Both programs stay, each on its port.
fn cost(stage: &Stage, config: &str, load: impl Clients) -> Result<Pair, LabError> {
    let warm = |program, port| {
        let proxy = Running::start_on(port, stage, program, config, &[])?;
        load.run(port, TURN).map(|_| (proxy, port))
    };
    let [theirs, ours] = &stage.programs;
    let both = [warm(theirs, configs::FRONT)?, warm(ours, configs::FRONT + 1)?];
    in_turns(TURNS, &both, |(proxy, port)| {
        let before = cpu_time(proxy.pid());
        let requests = load.run(*port, TURN)?;
        Ok((cpu_time(proxy.pid()) - before) / requests as f64)
    })
}

/// What clients cost that have asked once and stay.
fn idle(stage: &Stage, program: &Program, http2: bool) -> Result<f64, LabError> {
    let proxy = Running::start(stage, program, &configs::plain(1), &[])?;
    load::stay(100, http2)?;
    let before = pss(proxy.pid());
    let _clients = load::stay(IDLE, http2)?;
    Ok(pss(proxy.pid()) - before)
}

/// 99 of 100 requests are answered in this time while half as many come as HAProxy could serve.
fn latency(stage: &Stage, program: &Program) -> Result<f64, LabError> {
    let pace = match stage.half_load.get() {
        Some(pace) => *pace,
        None => {
            let proxy = Running::start(stage, &stage.programs[0], &configs::plain(1), &[])?;
            let most =
                load::paced(configs::FRONT, "/", 0.0, Duration::from_secs(2))?.len() as f64 / 2.0;
            drop(proxy);
            *stage.half_load.get_or_init(|| most / 2.0)
        }
    };
    let _proxy = Running::start(stage, program, &configs::plain(1), &[])?;
    load::paced(configs::FRONT, "/", pace, Duration::from_secs(1))?;
    let mut times = load::paced(configs::FRONT, "/", pace, Duration::from_secs(3))?;
    times.sort_by(f64::total_cmp);
    Ok(times.get(times.len() * 99 / 100).copied().unwrap_or_default())
}

/// CPU time of a look at a long file.
fn reading(stage: &Stage, program: &Program) -> Result<f64, LabError> {
    let file = stage.write("long.cfg", &configs::long(10_000))?;
    program.check(&file)
}

/// From the signal to the first answer by the new file.
fn reload(stage: &Stage, program: &Program) -> Result<f64, LabError> {
    let proxy = Running::start(stage, program, &configs::many(1000, "one"), &["-W"])?;
    let port = configs::FRONT + 999;
    let answers = |wanted: &str| load::ask(port).is_some_and(|answer| answer.ends_with(wanted));
    let wait = |wanted: &str| {
        let begin = Instant::now();
        while !answers(wanted) {
            if begin.elapsed() > RELOAD_TIMEOUT {
                let what = format!("{} answers '{wanted}'", program.name);
                return Err(LabError::Late { what, limit: RELOAD_TIMEOUT });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(seconds(begin.elapsed()))
    };
    wait("one")?;
    // HAProxy's master tells nobody from when on it takes signals.
    std::thread::sleep(Duration::from_secs(1));
    stage.write("haproxy.cfg", &configs::many(1000, "two"))?;
    proxy.reload()?;
    wait("two")
}
