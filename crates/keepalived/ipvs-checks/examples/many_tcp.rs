//! Measures the cost of many TCP checks: `many_tcp [CHECKS] [SECONDS] [INTERVAL] [SERVER]`.
//!
//! Runs CHECKS checks (default 5,000) every INTERVAL seconds (1) for SECONDS seconds (20) against SERVER, or against
//! its own loopback listener. Prints probes per second, CPU time, start delay and memory per check.

use std::error::Error;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use keepalived_conf::model::checker::{Checker, CheckerKind, Timing};
use probe::Target;
use standfast_ipvs_checks::{CheckId, CheckSpec, Checkers, Environment, Start};
use tokio::runtime::LocalOptions;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep};

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let count: u64 = args.next().map_or(Ok(5_000), |text| text.parse())?;
    let seconds: u64 = args.next().map_or(Ok(20), |text| text.parse())?;
    let interval: u64 = args.next().map_or(Ok(1), |text| text.parse())?;
    // Use an external server so that its work is not measured.
    let server: Option<SocketAddr> = args.next().map(|text| text.parse()).transpose()?;
    let server = match server {
        Some(address) => address,
        None => serve()?,
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(measure(server, count, seconds, interval))
}

/// Accepts and closes, in another thread. The backlog is long, so that no connection waits for a
/// second SYN.
fn serve() -> Result<SocketAddr, Box<dyn Error>> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
    socket.listen(4_096)?;
    let listener = std::net::TcpListener::from(socket);
    let address = listener.local_addr()?;
    std::thread::spawn(move || while listener.accept().is_ok() {});
    Ok(address)
}

async fn measure(
    server: SocketAddr,
    count: u64,
    seconds: u64,
    interval: u64,
) -> Result<(), Box<dyn Error>> {
    let (events, mut receiver) = unbounded_channel();
    let checkers = Checkers::new(events, Environment::default());
    let interval = Duration::from_secs(interval);
    let schedule = Timing {
        delay_loop: interval,
        retry: 1,
        delay_before_retry: Duration::from_secs(1),
        warmup: interval,
        alpha: false,
        steps: 1,
        retry_when_down: true,
        from_start: false,
        fast_recovery: false,
    };
    let memory_before = memory()?;
    for id in (0..count).map(CheckId) {
        let kind = CheckerKind::Tcp(Target::new(server));
        let check = Rc::new(Checker { kind, schedule, log_all_failures: false, block: 0 });
        checkers.start(CheckSpec { id, check, start: Start::Fresh });
    }
    println!("{} bytes per idle check", (memory()? - memory_before) / count);
    sleep(interval * 2).await;
    let probes = || (0..count).filter_map(|id| checkers.status(CheckId(id))).map(|s| s.runs).sum();
    let (started, cpu_before, probes_before): (_, _, u64) = (Instant::now(), cpu()?, probes());
    sleep(Duration::from_secs(seconds)).await;
    let (took, cpu_spent) = (started.elapsed().as_secs_f64(), cpu()? - cpu_before);
    let rate = (probes() - probes_before) as f64 / took;
    // The delay is the measured interval minus the configured one.
    let late = (count as f64 / rate - interval.as_secs_f64()) * 1_000.0;
    println!(
        "{rate:.0} probes/s, CPU {:.1} %, each probe is {late:.1} ms late",
        cpu_spent / took * 100.0
    );
    let mut unexpected = 0;
    while let Ok(event) = receiver.try_recv() {
        if !matches!(event.change, standfast_ipvs_checks::Change::Up(_)) {
            unexpected += 1;
            if unexpected < 4 {
                println!("{:?}", event.change);
            }
        }
    }
    println!("{unexpected} events other than the first success");
    Ok(())
}

/// Resident memory of this process, bytes.
fn memory() -> Result<u64, Box<dyn Error>> {
    let statm = std::fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = statm.split(' ').nth(1).unwrap_or("0").parse()?;
    Ok(pages * 4_096)
}

/// CPU seconds of this thread so far.
fn cpu() -> Result<f64, Box<dyn Error>> {
    let stat = std::fs::read_to_string("/proc/thread-self/stat")?;
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or("").split_whitespace().collect();
    let ticks: f64 = fields[11].parse::<f64>()? + fields[12].parse::<f64>()?;
    Ok(ticks / 100.0)
}
