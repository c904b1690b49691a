//! Benchmarks Standfast and Keepalived or HAProxy in the same run. Prints all results, including
//! missed targets, which are not failures.

mod balancing;
mod console;
mod cost;
mod group;
mod handover;
mod outage;
mod proxy;
mod scale;
mod table;
mod takeover;

use std::process::ExitCode;

use lab::LabError;
use lab::subject::Subject;

use crate::table::{Goal, Row, Unit};

/// A benchmark that yields one number for each of its `rows`.
struct Benchmark {
    name: &'static str,
    rows: &'static [Row],
    run: fn(&Subject) -> Result<Vec<f64>, LabError>,
}

const BENCHMARKS: &[Benchmark] = &[
    Benchmark {
        name: "stop",
        rows: &[Row::new("planned stop: outage", Unit::Time, Goal::Below(0.005))],
        run: outage::planned_stop,
    },
    Benchmark {
        name: "cable",
        rows: &[
            Row::new("cable, fast_takeover on: median", Unit::Time, Goal::Below(0.2)),
            Row::new("cable, fast_takeover on: worst", Unit::Time, Goal::Below(0.3)),
        ],
        run: outage::cable,
    },
    Benchmark {
        name: "kill",
        rows: &[
            Row::new("kill -9 of VRRP: lost packets", Unit::Count, Goal::Below(0.0)),
            Row::new("kill -9 of VRRP: failovers", Unit::Count, Goal::Below(0.0)),
        ],
        run: outage::kill,
    },
    Benchmark {
        name: "takeover",
        rows: &[
            Row::new("takeover, 10 ms adverts: median", Unit::Time, Goal::Below(0.003)),
            Row::new("takeover, 10 ms adverts: worst", Unit::Time, Goal::Below(0.003)),
        ],
        run: takeover::idle,
    },
    Benchmark {
        name: "busy",
        rows: &[
            Row::new("takeover, cores busy: median", Unit::Time, Goal::Below(0.003)),
            Row::new("takeover, cores busy: worst", Unit::Time, Goal::Below(0.003)),
        ],
        run: takeover::busy,
    },
    Benchmark {
        name: "instances",
        rows: &[Row::new("1,000 instances: last VIP late by", Unit::Time, Goal::Below(0.3))],
        run: scale::instances,
    },
    Benchmark {
        name: "addresses",
        rows: &[
            Row::new("5,000 VIPs, IPv4, twenty links", Unit::Time, Goal::Ratio(0.5)),
            Row::new("5,000 VIPs, IPv6, one link", Unit::Time, Goal::Ratio(0.5)),
        ],
        run: scale::addresses,
    },
    Benchmark {
        name: "cpu",
        rows: &[Row::new("CPU, 255 x 10 adverts/s, 10 s", Unit::Time, Goal::Ratio(0.7))],
        run: cost::cpu,
    },
    Benchmark {
        name: "usual",
        rows: &[Row::new("CPU, 1 advert/s, 20 s", Unit::Time, Goal::Ratio(1.0))],
        run: cost::usual_cpu,
    },
    Benchmark {
        name: "memory",
        rows: &[Row::new("memory (PSS), one instance", Unit::Bytes, Goal::Below(8e6))],
        run: cost::memory,
    },
    Benchmark {
        name: "test",
        rows: &[Row::new("-t on 5,000 x 10 servers", Unit::Time, Goal::Ratio(1.0))],
        run: cost::config_test,
    },
];

/// The benchmarks of the `balancing` argument, which need a kernel with IPVS.
const BALANCING: &[Benchmark] = &[
    Benchmark {
        name: "1000",
        rows: &[
            Row::new("1,000 x 10: start to full table", Unit::Time, Goal::Ratio(0.5)),
            Row::new("1,000 x 10: reload, one changed", Unit::Time, Goal::Ratio(0.5)),
            Row::new("1,000 x 10: memory per server", Unit::Bytes, Goal::Ratio(1.0)),
        ],
        run: balancing::thousand,
    },
    Benchmark {
        name: "4000",
        rows: &[
            Row::new("4,000 x 10: start to full table", Unit::Time, Goal::Ratio(0.5)),
            Row::new("4,000 x 10: reload, one changed", Unit::Time, Goal::Ratio(0.5)),
            Row::new("4,000 x 10: memory per server", Unit::Bytes, Goal::Ratio(1.0)),
        ],
        run: balancing::four_thousand,
    },
    Benchmark {
        name: "checks",
        rows: &[
            Row::new("CPU, 1,000 TCP checks, saturated", Unit::Time, Goal::Ratio(1.0)),
            Row::new("checks per second, 5,000 wanted", Unit::Count, Goal::AtLeast(1.0)),
            Row::new("CPU, 500 checks/s, 10 s", Unit::Time, Goal::Ratio(1.0)),
            Row::new("500 checks/s: late by (p99)", Unit::Time, Goal::Ratio(1.0)),
        ],
        run: balancing::checks,
    },
];

fn main() -> ExitCode {
    let mut wanted: Vec<String> = std::env::args().skip(1).collect();
    // The proxy's benchmark creates its own namespaces.
    if wanted.first().is_some_and(|word| word == "proxy") {
        return if proxy::run(&wanted) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if let [command, port] = &wanted[..]
        && command == handover::SERVER_COMMAND
    {
        let _ = handover::serve(port).inspect_err(|error| eprintln!("bench: echo server: {error}"));
        return ExitCode::FAILURE;
    }
    if let Err(error) = lab::enter() {
        eprintln!("bench: {error}");
        return ExitCode::FAILURE;
    }
    if wanted.first().is_some_and(|word| word == "console") {
        return if console::run() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if wanted.first().is_some_and(|word| word == "group") {
        return if group::run() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if wanted.first().is_some_and(|word| word == "handover") {
        return if handover::run(&wanted[1..]) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if wanted.first().is_some_and(|word| word == "batch") {
        return if scale::batch() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let benchmarks = if wanted.first().is_some_and(|word| word == "balancing") {
        wanted.remove(0);
        BALANCING
    } else {
        BENCHMARKS
    };
    let chosen: Vec<&Benchmark> = benchmarks
        .iter()
        .filter(|it| wanted.is_empty() || wanted.iter().any(|word| it.name.starts_with(word)))
        .collect();
    if chosen.is_empty() {
        let names: Vec<&str> = benchmarks.iter().map(|it| it.name).collect();
        eprintln!("bench: choose from {}", names.join(", "));
        return ExitCode::FAILURE;
    }
    let subjects = [Subject::keepalived(), Subject::standfast()];
    for (name, subject) in ["keepalived", "standfast"].iter().zip(&subjects) {
        if subject.is_none() {
            eprintln!("bench: {name} was not found; its column stays empty");
        }
    }
    table::head("keepalived", "standfast");
    let mut failed = false;
    for benchmark in chosen {
        let mut values = Vec::new();
        for subject in &subjects {
            let result = subject.as_ref().map(|subject| (benchmark.run)(subject)).transpose();
            values.push(result.unwrap_or_else(|error| {
                eprintln!("bench: {}: {error}", benchmark.name);
                failed = true;
                None
            }));
        }
        for (index, row) in benchmark.rows.iter().enumerate() {
            let value =
                |column: usize| values[column].as_ref().and_then(|it| it.get(index)).copied();
            table::line(row, value(0), value(1));
        }
    }
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
