//! Load balancing benchmarks: `standfast-bench balancing`. They need IPVS; `make bench-balancing`
//! boots a virtual machine.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use lab::LabError;
use lab::farm::Farm;
use lab::subject::Subject;
use netlink::ipvs::{Ipvs, IpvsKernel, Protocol, ServiceKey};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::cost::{cpu_time, pss};
use crate::outage::timed_out;
use crate::table::{seconds, worst};

/// The machine is emulated, so 40,000 netlink requests take long.
const LIMIT: Duration = Duration::from_secs(240);

/// The interval at which the kernel is polled.
const PAUSE: Duration = Duration::from_millis(10);

/// Real servers of each virtual server.
const REALS: usize = 10;

/// Start, reload and memory with 1,000 virtual servers of ten real servers.
pub(crate) fn thousand(subject: &Subject) -> Result<Vec<f64>, LabError> {
    large(subject, 1000)
}

/// As [`thousand`], with 4,000 virtual servers.
pub(crate) fn four_thousand(subject: &Subject) -> Result<Vec<f64>, LabError> {
    large(subject, 4000)
}

/// Measures the time from the start until the table is complete, the time from SIGHUP until one changed weight is in
/// the kernel, and the memory per real server above the baseline.
fn large(subject: &Subject, count: usize) -> Result<Vec<f64>, LabError> {
    let baseline = memory(subject)?;
    let mut farm = Farm::director_only()?;
    let mut kernel = open(&farm)?;
    let last = farm.start(subject, &config(count, 1), &["-C"])?.started();
    wait(&mut kernel, count, 1)?;
    // The last destination exists, but others may still be missing. The time for counting them is not the program's.
    let start = Instant::now();
    let mut at = farm.now();
    while destinations(&farm) < count * REALS {
        if start.elapsed() > LIMIT {
            return Err(timed_out("the whole table"));
        }
        thread::sleep(PAUSE);
        at = farm.now();
    }
    let started = seconds(at - last);
    // Wait for the end of the startup work, as for the baseline.
    wait_idle(&farm)?;
    let used: f64 = farm.daemon().tree().into_iter().map(pss).sum();
    let start = Instant::now();
    farm.reload(&config(count, 7))?;
    wait(&mut kernel, count, 7)?;
    let reloaded = seconds(start.elapsed());
    Ok(vec![started, reloaded, (used - baseline) / (count * REALS) as f64])
}

/// The baseline: the memory for one virtual server.
fn memory(subject: &Subject) -> Result<f64, LabError> {
    let mut farm = Farm::director_only()?;
    let mut kernel = open(&farm)?;
    farm.start(subject, &config(1, 1), &["-C"])?;
    wait(&mut kernel, 1, 1)?;
    wait_idle(&farm)?;
    Ok(farm.daemon().tree().into_iter().map(pss).sum())
}

/// `count` virtual servers; the last real server of the last one has this weight.
fn config(count: usize, weight: usize) -> String {
    let mut config = String::new();
    for number in 0..count {
        let address = service(number);
        let _ = writeln!(
            config,
            "virtual_server {} {} {{\n  lb_algo wrr\n  lb_kind NAT\n  protocol TCP",
            address.ip(),
            address.port()
        );
        for real in 1..=REALS {
            let changed = (number, real) == (count - 1, REALS);
            let weight = if changed { weight } else { 1 };
            let _ =
                writeln!(config, "  real_server 203.0.113.{real} 80 {{\n    weight {weight}\n  }}");
        }
        config.push_str("}\n");
    }
    config
}

/// Addresses ascend, so the last service is the same whether or not the program sorts them.
fn service(number: usize) -> SocketAddr {
    let host = u8::try_from(number / 100 + 1).unwrap_or(u8::MAX);
    let port = u16::try_from(10_000 + number % 100).unwrap_or(u16::MAX);
    SocketAddr::new(IpAddr::from([198, 51, 100, host]), port)
}

fn open(farm: &Farm) -> Result<Ipvs, LabError> {
    let kernel = farm.director().run(Ipvs::open);
    kernel.map_err(|error| LabError::Missing(format!("IPVS in this kernel ({error})")))
}

/// Waits until the last destination has this weight.
fn wait(kernel: &mut Ipvs, count: usize, weight: u32) -> Result<(), LabError> {
    let key = ServiceKey::address(Protocol::Tcp, service(count - 1));
    let wanted = SocketAddr::new(IpAddr::from(Ipv4Addr::new(203, 0, 113, 10)), 80);
    let start = Instant::now();
    while start.elapsed() < LIMIT {
        let present = kernel.destinations(&key).unwrap_or_default();
        if present.iter().any(|it| it.address == wanted && it.destination.weight == weight) {
            return Ok(());
        }
        thread::sleep(PAUSE);
    }
    Err(timed_out("the last destination"))
}

/// How many destinations there are.
fn destinations(farm: &Farm) -> usize {
    farm.table_snapshot().iter().filter(|line| line.starts_with("->")).count()
}

/// Waits until the program uses no more CPU.
fn wait_idle(farm: &Farm) -> Result<(), LabError> {
    let used = || farm.daemon().tree().into_iter().map(cpu_time).sum::<f64>();
    let (start, mut before) = (Instant::now(), used());
    while start.elapsed() < LIMIT {
        thread::sleep(Duration::from_millis(500));
        let now = used();
        if now - before < 0.01 {
            return Ok(());
        }
        before = now;
    }
    Err(timed_out("idle after startup"))
}

/// The number of ports of the checked real servers. Each port has [`HOSTS`] addresses.
const PORTS: u16 = 50;

/// The number of addresses of the checked real servers.
const HOSTS: u16 = 100;

/// 5,000 TCP checks. At an interval of one second the emulated machine is saturated, so this reports the CPU time per
/// 1,000 checks and the checks per second. At ten seconds it keeps up, so this reports the CPU time per interval and
/// the delay of checks.
pub(crate) fn checks(subject: &Subject) -> Result<Vec<f64>, LabError> {
    let busy = measure_checks(subject, 1, Duration::from_secs(20))?;
    let easy = measure_checks(subject, 10, Duration::from_secs(30))?;
    Ok(vec![busy.cpu / busy.count * 1000.0, busy.count / 20.0, easy.cpu / 3.0, easy.late])
}

struct Probes {
    count: f64,
    cpu: f64,
    /// The 99th percentile of the delay of a check beyond its interval.
    late: f64,
}

/// Measures the program for `time`, once all checks are running.
fn measure_checks(subject: &Subject, interval: u64, time: Duration) -> Result<Probes, LabError> {
    let mut farm = Farm::director_only()?;
    farm.director().command("ip route add local 203.0.113.0/24 dev lo")?;
    let mut listeners = Vec::new();
    for port in 0..PORTS {
        let address = SocketAddr::new(IpAddr::from(Ipv4Addr::UNSPECIFIED), 2000 + port);
        let listener = farm.director().run(move || TcpListener::bind(address));
        let io = |source| LabError::Io { what: format!("listen on {address}"), source };
        let listener = listener.map_err(io)?;
        listener.set_nonblocking(true).map_err(io)?;
        listeners.push(listener);
    }
    let mut config = String::new();
    for port in 0..PORTS {
        let _ = writeln!(
            config,
            "virtual_server 198.51.100.100 {} {{\n  delay_loop {interval}\n  lb_algo rr\n  \
             lb_kind NAT\n  protocol TCP",
            3000 + port
        );
        for host in 1..=HOSTS {
            let _ = writeln!(
                config,
                "  real_server 203.0.113.{host} {} {{\n    TCP_CHECK {{\n      connect_timeout 5\n    }}\n  }}",
                2000 + port
            );
        }
        config.push_str("}\n");
    }
    farm.start(subject, &config, &["-C"])?;
    // Wait until every server has been checked twice.
    let mut seen: HashMap<SocketAddr, Instant> = HashMap::new();
    let all = usize::from(PORTS * HOSTS);
    let mut total = 0;
    let start = Instant::now();
    while seen.len() < all || total < 2 * all {
        if start.elapsed() > LIMIT {
            return Err(timed_out("checks of all servers"));
        }
        accept(&listeners, |address, at| {
            seen.insert(address, at);
            total += 1;
        });
    }
    let used = || farm.daemon().tree().into_iter().map(cpu_time).sum::<f64>();
    let (before, start) = (used(), Instant::now());
    let (mut count, mut lateness) = (0.0, Vec::new());
    while start.elapsed() < time {
        accept(&listeners, |address, at| {
            count += 1.0;
            if let Some(last) = seen.insert(address, at) {
                lateness.push(seconds(at - last) - interval as f64);
            }
        });
    }
    let cpu = (used() - before) * seconds(time) / seconds(start.elapsed());
    lateness.sort_by(f64::total_cmp);
    let common = &lateness[..lateness.len() - lateness.len() / 100];
    Ok(Probes { count, cpu, late: worst(common) })
}

/// Accepts pending connections, and reports the local address and time of each.
fn accept(listeners: &[TcpListener], mut report: impl FnMut(SocketAddr, Instant)) {
    let mut fds: Vec<PollFd<'_>> =
        listeners.iter().map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN)).collect();
    let _ = poll(&mut fds, PollTimeout::from(50_u8));
    for (listener, fd) in listeners.iter().zip(&fds) {
        if !fd.any().unwrap_or(false) {
            continue;
        }
        while let Ok((stream, _)) = listener.accept() {
            if let Ok(address) = stream.local_addr() {
                report(address, Instant::now());
            }
        }
    }
}
