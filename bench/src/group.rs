//! Measures how long `standfast server drain` takes until three nodes have confirmed it, including the start of the
//! command.

use std::time::Instant;

use lab::cluster::Cluster;
use lab::subject::Subject;
use lab::{LabError, group};

use crate::table::{self, Goal, Row, Unit, median, seconds, worst};

const NODES: usize = 3;
const ROUNDS: usize = 20;
/// The numbers of backends, each with two servers.
const SIZES: [usize; 2] = [10, 10_000];

const ROWS: [Row; 4] = [
    Row::new("drain app/web1, 3 nodes: median", Unit::Time, Goal::Below(0.1)),
    Row::new("the same: worst", Unit::Time, Goal::Below(0.1)),
    Row::new("drain an address, 3 nodes: median", Unit::Time, Goal::Below(0.1)),
    Row::new("the same: worst", Unit::Time, Goal::Below(0.1)),
];

/// Prints a line for each of [`ROWS`]. `false`: something could not be measured.
pub(crate) fn run() -> bool {
    table::head("10", "10,000");
    match measure(SIZES[0]).and_then(|few| Ok((few, measure(SIZES[1])?))) {
        Ok((few, many)) => {
            for ((row, few), many) in ROWS.iter().zip(few).zip(many) {
                table::line(row, Some(few), Some(many));
            }
            true
        }
        Err(error) => {
            eprintln!("bench: group: {error}");
            false
        }
    }
}

fn measure(backends: usize) -> Result<[f64; 4], LabError> {
    let daemon = Subject::standfast().ok_or_else(|| LabError::Missing("standfast".to_owned()))?;
    let proxy = daemon.proxy()?;
    let mut cluster = Cluster::build(NODES, &[&daemon, &proxy], false)?;
    let mut config =
        "defaults\n  mode http\n  timeout client 30s\n  timeout server 30s\n  timeout connect 5s\n\
                      frontend web\n  bind 127.0.0.1:8080\n  default_backend app\n\
                      backend app\n  server web1 203.0.113.1:80\n  server web2 203.0.113.2:80\n"
            .to_owned();
    config.extend((1..backends).map(|it| {
        format!("backend b{it}\n  server a 203.0.113.3:{it}\n  server b 203.0.113.4:{it}\n")
    }));
    for number in 1..=NODES {
        group::write_token(cluster.lab().node(number), group::TOKEN)?;
        cluster.start(number, &daemon, &group::config(number, NODES))?;
        cluster.start(number, &proxy, &config)?;
    }
    let server =
        |words: &str| cluster.lab().node(1).command(&format!("/run/lab/{daemon} server {words}"));
    cluster.until("all nodes confirm", || server("enable app/web1"))?;
    let drains = |target: &str| {
        let round = |_| {
            let start = Instant::now();
            server(&format!("drain {target}"))?;
            let took = seconds(start.elapsed());
            server(&format!("enable {target}")).map(|_| took)
        };
        (0..ROUNDS).map(round).collect::<Result<Vec<f64>, LabError>>()
    };
    let (named, addressed) = (drains("app/web1")?, drains("203.0.113.1")?);
    Ok([median(&named), worst(&named), median(&addressed), worst(&addressed)])
}
