//! Measures the outage that a client sees at a planned stop and when the VRRP process is killed.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use lab::journal::wait_until;
use lab::subject::Subject;
use lab::{Lab, LabError, Plan};
use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;

use crate::table::{median, seconds, worst};

const VIP: &str = "198.51.100.100";
const ROUNDS: usize = 5;
const PULLS: usize = 50;
/// The cable benchmark stops early after this time.
const TIME_BUDGET: Duration = Duration::from_secs(240);
const LIMIT: Duration = Duration::from_secs(15);
/// 4,000 pings per second.
const FINE_INTERVAL: Duration = Duration::from_micros(250);
/// A longer interval, for outages of tenths of a second.
const COARSE_INTERVAL: Duration = Duration::from_millis(1);

/// Version 3, an advertisement a second.
pub(crate) fn config(priority: u8) -> String {
    format!(
        "vrrp_instance A {{\n  interface eth0\n  version 3\n  virtual_router_id 51\n  \
         priority {priority}\n  advert_int 1\n  virtual_ipaddress {{\n    {VIP}/24\n  }}\n}}\n"
    )
}

pub(crate) fn timed_out(what: &str) -> LabError {
    LabError::Timeout { what: what.to_owned(), limit: LIMIT }
}

fn vip() -> IpAddr {
    IpAddr::from([198, 51, 100, 100])
}

/// n1 is master, n2 backup, both run `subject`.
fn pair(subject: &Subject) -> Result<Lab, LabError> {
    let mut lab = Lab::build(Plan::default())?;
    let started = lab.now();
    lab.start(1, subject, &config(150))?;
    lab.start(2, subject, &config(100))?;
    lab.wait_address(1, vip(), true, started, LIMIT)
        .ok_or_else(|| timed_out("n1 becomes master"))?;
    Ok(lab)
}

/// The median over all rounds of the longest gap between ping replies when the master gets SIGTERM.
pub(crate) fn planned_stop(subject: &Subject) -> Result<Vec<f64>, LabError> {
    let mut outages = Vec::new();
    for _ in 0..ROUNDS {
        let lab = pair(subject)?;
        let meter = lab.meter(vip(), FINE_INTERVAL)?;
        meter.wait_reply(lab.now(), LIMIT).ok_or_else(|| timed_out("the VIP replies"))?;
        // Let the meter warm up.
        let settled = lab.now() + Duration::from_millis(500);
        meter.wait_reply(settled, LIMIT).ok_or_else(|| timed_out("the VIP replies"))?;
        let stopping = lab.now();
        lab.daemon(1).stop(LIMIT).ok_or_else(|| timed_out("n1 ends"))?;
        let taken = lab
            .wait_address(2, vip(), true, stopping, LIMIT)
            .ok_or_else(|| timed_out("n2 takes over"))?;
        // Wait long enough to include every effect of the stop.
        let after = taken.max(lab.now()) + Duration::from_secs(1);
        meter.wait_reply(after, LIMIT).ok_or_else(|| timed_out("the VIP replies again"))?;
        outages.push(seconds(meter.outage_since(stopping).longest));
    }
    Ok(vec![median(&outages)])
}

/// A typical configuration: one advertisement per second, and no BFD.
pub(crate) fn usual(priority: u8) -> String {
    config(priority).replace("  version 3\n", "").replace("  advert_int 1\n", "")
}

/// The median and the worst gap between ping replies when the master's cable is pulled, with `fast_takeover on`.
pub(crate) fn cable(subject: &Subject) -> Result<Vec<f64>, LabError> {
    // Each pull moves the VIP, and the next one takes the other cable.
    let lines = "  nopreempt\n  @standfast fast_takeover on\n  priority";
    let conf = |priority| usual(priority).replace("  priority", lines);
    let mut lab = Lab::build(Plan::default())?;
    let mut back = lab.now();
    for (number, priority) in [(1, 150), (2, 100)] {
        lab.start(number, subject, &conf(priority))?;
    }
    lab.wait_address(1, vip(), true, back, LIMIT).ok_or_else(|| timed_out("n1 becomes master"))?;
    let (mut master, mut backup) = (1, 2);
    let start = Instant::now();
    let mut outages = Vec::new();
    while outages.len() < PULLS && start.elapsed() < TIME_BUDGET {
        // Let the backup receive the master's adverts.
        let adverts = || (lab.adverts(master, back).len() >= 4).then_some(());
        wait_until(LIMIT, adverts).ok_or_else(|| timed_out("the master advertises"))?;
        let meter = lab.meter(vip(), COARSE_INTERVAL)?;
        // Vary the time since the last advertisement.
        let moment = lab.now() + Duration::from_millis(outages.len() as u64 * 370 % 1000);
        meter.wait_reply(moment, LIMIT).ok_or_else(|| timed_out("the VIP replies"))?;
        let pulled = lab.pull(master, 0)?;
        let taken = lab.wait_address(backup, vip(), true, pulled, LIMIT);
        let after = taken.ok_or_else(|| timed_out("the backup takes over"))? + LIMIT / 100;
        meter.wait_reply(after, LIMIT).ok_or_else(|| timed_out("the VIP replies again"))?;
        outages.push(seconds(meter.outage_since(pulled).longest));
        back = lab.plug(master, 0)?;
        (master, backup) = (backup, master);
    }
    Ok(vec![median(&outages), worst(&outages)])
}

/// The lost pings and the failovers to n2 when n1's VRRP process is killed, in the worst round.
pub(crate) fn kill(subject: &Subject) -> Result<Vec<f64>, LabError> {
    let (mut losses, mut moves) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let lab = pair(subject)?;
        let meter = lab.meter(vip(), FINE_INTERVAL)?;
        meter.wait_reply(lab.now(), LIMIT).ok_or_else(|| timed_out("the VIP replies"))?;
        let first = meter.sent();
        let killed = lab.now();
        let role =
            lab.daemon(1).roles().first().copied().ok_or_else(|| timed_out("the VRRP process"))?;
        send(Pid::from_raw(role), Signal::SIGKILL)
            .map_err(|errno| LabError::Io { what: "kill".into(), source: errno.into() })?;
        // Keepalived needs up to 1.2 s to start a new process, which then waits for its master-down interval.
        let end = killed + Duration::from_secs(6);
        meter.wait_reply(end, LIMIT).ok_or_else(|| timed_out("the VIP replies again"))?;
        let last = meter.sent();
        meter
            .wait_reply(lab.now() + Duration::from_millis(200), LIMIT)
            .ok_or_else(|| timed_out("the VIP replies again"))?;
        losses.push(meter.unanswered(first..last) as f64);
        let appeared = lab.changes().with_entries(|changes| {
            changes
                .iter()
                .filter(|it| it.node == "n2" && it.added && it.address == vip() && it.at > killed)
                .count()
        });
        moves.push(appeared as f64);
    }
    Ok(vec![worst(&losses), worst(&moves)])
}
