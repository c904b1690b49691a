//! Measures how 1,000 API requests per second affect VRRP and the proxy, against the same node
//! without API load.

use std::time::Duration;

use lab::cluster::Cluster;
use lab::subject::Subject;
use lab::{Lab, LabError};

use crate::outage::timed_out;
use crate::proxy::paced;
use crate::table::{self, Goal, Row, Unit, median, percentile, seconds, worst};

const LIMIT: Duration = Duration::from_secs(15);
const TIME: Duration = Duration::from_secs(10);
/// Requests per second to the API and to the proxy.
const API_RATE: f64 = 1000.0;
const PROXY_RATE: f64 = 1000.0;
const API: u16 = 9112;
const FRONT: u16 = 8080;
const INTERVAL: f64 = 0.01;

const ROWS: [Row; 4] = [
    Row::new("adverts each 10 ms: late, p99", Unit::Time, Goal::Ratio(1.1)),
    Row::new("worst advert delay", Unit::Time, Goal::Below(INTERVAL)),
    Row::new("proxy, 1,000 requests/s: p50", Unit::Time, Goal::Ratio(1.1)),
    Row::new("the same: p99", Unit::Time, Goal::Ratio(1.1)),
];

/// Prints a line for each of [`ROWS`]. `false`: something could not be measured.
pub(crate) fn run() -> bool {
    table::head("quiet", "asked");
    match measure() {
        Ok([quiet, loaded]) => {
            for ((row, quiet), loaded) in ROWS.iter().zip(quiet).zip(loaded) {
                table::line(row, Some(quiet), Some(loaded));
            }
            true
        }
        Err(error) => {
            eprintln!("bench: console: {error}");
            false
        }
    }
}

/// Measures a master and a proxy on one node, first without and then with API clients.
fn measure() -> Result<[[f64; 4]; 2], LabError> {
    let vrrp = Subject::standfast().ok_or_else(|| LabError::Missing("standfast".to_owned()))?;
    let proxy = vrrp.proxy()?;
    let mut cluster = Cluster::build(1, &[&vrrp, &proxy], false)?;
    let config = format!(
        "global_defs {{\n  api_listen {API}\n}}\nvrrp_instance A {{\n  interface eth0\n  version 3\n  \
         virtual_router_id 51\n  priority 150\n  advert_int {INTERVAL}\n  virtual_ipaddress {{\n    \
         198.51.100.100/24\n  }}\n}}\n"
    );
    cluster.start(1, &vrrp, &config)?;
    let config = format!(
        "defaults\n  mode http\n  timeout client 30s\n  timeout server 30s\n  timeout connect 5s\n\
         frontend web\n  bind 127.0.0.1:{FRONT}\n  http-request return status 200 content-type \
         text/plain string hello\n"
    );
    cluster.start(1, &proxy, &config)?;
    let lab = cluster.lab();
    lab.wait_advert(1, lab.now(), LIMIT, |it| it.priority == 150)
        .ok_or_else(|| timed_out("n1 becomes master"))?;
    // Warm up: the first requests start processes and fill caches.
    lab.node(1).run(|| send(API, "/v1/status", API_RATE, Duration::from_secs(1)))?;
    Ok([observe(lab, false)?, observe(lab, true)?])
}

fn observe(lab: &Lab, with_api_load: bool) -> Result<[f64; 4], LabError> {
    let start = lab.now();
    let times = lab.node(1).run(move || {
        std::thread::scope(|scope| {
            let api =
                with_api_load.then(|| scope.spawn(|| send(API, "/v1/status", API_RATE, TIME)));
            let times = send(FRONT, "/", PROXY_RATE, TIME);
            if let Some(api) = api {
                let responses =
                    api.join().unwrap_or_else(|_| Err(timed_out("clients of the API")))?;
                let rate = responses.len() as f64 / seconds(TIME);
                if rate < API_RATE * 0.95 {
                    eprintln!("bench: the API served only {rate:.0} requests per second");
                }
            }
            times
        })
    })?;
    let sent = lab.adverts(1, start);
    let lateness: Vec<f64> = sent
        .windows(2)
        .map(|pair| (seconds(pair[1].0.saturating_sub(pair[0].0)) - INTERVAL).max(0.0))
        .collect();
    Ok([percentile(&lateness, 99), worst(&lateness), median(&times), percentile(&times, 99)])
}

/// Sends `rate` requests per second, and returns their latencies.
fn send(port: u16, path: &str, rate: f64, length: Duration) -> Result<Vec<f64>, LabError> {
    paced::paced(port, path, Some(rate), length)
        .map_err(|source| LabError::Io { what: "send requests at a steady rate".into(), source })
}
