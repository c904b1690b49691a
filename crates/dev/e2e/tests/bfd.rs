//! BFD against Keepalived and FRR's bfdd: sessions come up, timers agree, and a broken path causes
//! a failover.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;
use std::time::Duration;

use e2e::{Outcome, Test};
use lab::journal::{Observation, contains, wait_for};
use lab::packet::{Bfd, Packet};
use lab::subject::{Ready, Subject};
use lab::{Lab, Plan};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A timeout that is long enough for a busy machine.
const LIMIT: Duration = Duration::from_secs(15);
const VIP: [u8; 4] = [198, 51, 100, 100];
/// Values of the State field.
const ADMIN_DOWN: u8 = 0;
const UP: u8 = 3;

/// Milliseconds between packets where a session must stay up with a multiplier of 3.
const STEADY: u32 = 200;

type TestFn = fn(&Subject) -> Outcome;

pub(crate) fn main() -> ExitCode {
    e2e::run(3, tests)
}

fn tests() -> Outcome<Vec<Test>> {
    let (standfast, keepalived) = (e2e::standfast()?, e2e::keepalived()?);
    let standfast_test = |name: &str, body: TestFn| {
        let ours = standfast.clone();
        Test::new(name, move || body(&ours))
    };
    let mut tests = vec![
        standfast_test("reload_replaces_vmacs", replace_vmacs).exclusive(),
        standfast_test("stall_lowers_the_priority", stalled_master),
    ];
    for other in [standfast.clone(), keepalived.clone(), frr()] {
        let (ours, name) = (standfast.clone(), format!("session_with_{other}"));
        // bfdd switches to its own user.
        let needs_root = other.name == "bfdd";
        tests.push(Test::new(name, move || interoperate(&ours, &other)).needs_root(needs_root));
    }
    for first in [keepalived.clone(), standfast.clone()] {
        let (second, name) = (keepalived.clone(), format!("cut_path_with_{first}"));
        let has_standfast = first.is_standfast();
        tests.push(Test::new(name, move || cut_path(&first, &second)).has_standfast(has_standfast));
    }
    tests.extend([
        standfast_test("many_sessions", many_sessions),
        standfast_test("reload_changes_the_source", change_source),
        standfast_test("many_addresses", many_addresses),
        standfast_test("many_instances", many_instances),
    ]);
    Ok(tests)
}

/// FRR's bfdd without the other daemons, which it does not need here.
fn frr() -> Subject {
    let arguments = "-f /run/bfdd.conf -i /run/bfdd.pid --vty_socket /run --bfdctl /run/bfdd.sock \
                     -z /run/zserv.api -P 0 --log stdout";
    Subject {
        arguments: arguments.split_whitespace().map(str::to_owned).collect(),
        ready: Ready::File("/run/bfdd.pid".to_owned()),
        ..Subject::new("bfdd", "/usr/lib/frr/bfdd")
    }
}

/// The configuration of a session from machine `number` to the other one over the second link. `interval` is in
/// milliseconds.
fn session(subject: &Subject, number: usize, interval: u32, multiplier: u8) -> String {
    let other = 3 - number;
    if subject.name == "bfdd" {
        return format!(
            "bfd\n peer 203.0.113.{other} local-address 203.0.113.{number}\n  \
             detect-multiplier {multiplier}\n  receive-interval {interval}\n  \
             transmit-interval {interval}\n  no shutdown\n"
        );
    }
    format!(
        "bfd_instance path {{\n  neighbor_ip 203.0.113.{other}\n  source_ip 203.0.113.{number}\n  \
         min_rx {interval}\n  min_tx {interval}\n  multiplier {multiplier}\n}}\n"
    )
}

/// A virtual router on the first link.
fn router(priority: u8, tracks: &str) -> String {
    format!(
        "vrrp_instance A {{\n  interface eth0\n  version 3\n  virtual_router_id 51\n  \
         priority {priority}\n  advert_int 0.2\n  virtual_ipaddress {{\n    198.51.100.100\n  }}\n  \
         {tracks}\n}}\n"
    )
}

/// When machine `number` sent its last BFD packet that `wanted` accepts.
fn last_packet(lab: &Lab, number: usize, wanted: impl Fn(&Bfd) -> bool) -> Option<Duration> {
    let name = lab.node(number).name();
    lab.frames().with_entries(|frames| {
        let mut latest = frames.iter().rev().filter(|it| it.node == name);
        latest.find(|it| matches!(&it.packet, Packet::Bfd(bfd) if wanted(bfd))).map(|it| it.at)
    })
}

/// [`wait_for`]. The error has the captured packets.
fn until<O: Observation>(lab: &Lab, what: &str, probe: impl FnMut() -> O) -> Outcome<O::Found> {
    Ok(wait_for(what, LIMIT, probe).map_err(|error| format!("{error}\n{}", lab.diagnostics()))?)
}

/// Waits until both nodes report the session as Up, with the configured timers.
fn both_up(lab: &Lab, since: Duration) -> Outcome {
    let fast = |bfd: &Bfd| (bfd.state, bfd.min_tx, bfd.multiplier) == (UP, STEADY * 1000, 3);
    for number in [1, 2] {
        let up = || last_packet(lab, number, fast).filter(|at| *at >= since);
        until(lab, &format!("n{number} is up"), up)?;
    }
    Ok(())
}

fn interoperate(ours: &Subject, other: &Subject) -> Outcome {
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[ours, other])?;
    fs::set_permissions(lab.node(2).outer_path("/run"), Permissions::from_mode(0o777))?;
    for (number, subject) in [(1, ours), (2, other)] {
        lab.start(number, subject, &session(subject, number, STEADY, 3))?;
    }
    both_up(&lab, Duration::ZERO)?;
    let wait_for_text = |timers: &str| {
        let status = || lab.node(1).command("/run/lab/standfast status").unwrap_or_default();
        until(&lab, timers, || contains(status(), timers))
    };
    wait_for_text("every 200ms, down after 600ms")?;
    // A reload changes the timers, and the session stays up.
    let changed = lab.now();
    lab.write(1, &ours.config, &session(ours, 1, 250, 3))?;
    lab.daemon(1).reload();
    wait_for_text("every 250ms, down after 750ms")?;
    if (1..=2).any(|number| last_packet(&lab, number, |bfd| bfd.state != UP) > Some(changed)) {
        return Err(format!("the reload ended the session\n{}", lab.diagnostics()).into());
    }
    // The session survives an upgrade too. The neighbour is asked to wait two seconds, which is eight packets.
    let upgraded = lab.now();
    lab.node(1).command("/run/lab/standfast upgrade")?;
    wait_for_text("every 250ms, down after 750ms")?;
    let raised = last_packet(&lab, 1, |bfd| bfd.multiplier == 8).filter(|at| *at > upgraded);
    // The normal multiplier marks the end of the wait. The neighbour's next packet shows its state.
    let resumed =
        || last_packet(&lab, 1, |bfd| bfd.multiplier == 3).filter(|at| Some(*at) > raised);
    let resumed = until(&lab, "the usual multiplier is back", resumed)?;
    until(&lab, "n2 sends a packet", || last_packet(&lab, 2, |_| true).filter(|at| *at > resumed))?;
    if raised.is_none() || last_packet(&lab, 2, |bfd| bfd.state != UP) > Some(upgraded) {
        return Err(format!("the neighbour has not waited\n{}", lab.diagnostics()).into());
    }
    let mut multipliers: Vec<_> = lab.frames().with_entries(|frames| {
        let sent = frames.iter().filter(|it| it.node == lab.node(1).name() && it.at > upgraded);
        sent.filter_map(|it| match &it.packet {
            Packet::Bfd(bfd) => Some(bfd.multiplier),
            _ => None,
        })
        .collect()
    });
    multipliers.dedup();
    if multipliers.windows(3).any(|it| matches!(it, [8, 3, 8])) {
        return Err(format!("the new process ended the wait early\n{}", lab.diagnostics()).into());
    }
    // A stop looks like a path failure to the neighbour, and the session comes up again after a restart.
    lab.daemon(1).stop(LIMIT).ok_or("the daemon does not stop")?;
    if last_packet(&lab, 1, |bfd| bfd.state == ADMIN_DOWN).is_some() {
        return Err(format!("the stopped node sent AdminDown\n{}", lab.diagnostics()).into());
    }
    let again = lab.now();
    lab.start(1, ours, &session(ours, 1, STEADY, 3))?;
    both_up(&lab, again)?;
    // A session that is removed from the file sends AdminDown.
    lab.write(1, &ours.config, &router(100, ""))?;
    lab.daemon(1).reload();
    until(&lab, "n1 ends the session", || {
        last_packet(&lab, 1, |bfd| bfd.state == ADMIN_DOWN).is_some()
    })
}

/// For the neighbour, a changed source address is the same session and not a path failure.
fn change_source(ours: &Subject) -> Outcome {
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[ours, ours])?;
    let path = |number| session(ours, number, 10, 200);
    lab.start(1, ours, &path(1).replace("source_ip 203.0.113.1", ""))?;
    lab.start(2, ours, &path(2))?;
    let wait_for_text =
        |text, since| lab.daemon(2).wait_line(text, since, LIMIT).ok_or_else(|| lab.diagnostics());
    wait_for_text("Entering Up state", Duration::ZERO)?;
    let changed = lab.now();
    lab.write(1, &ours.config, &path(1))?;
    lab.daemon(1).reload();
    wait_for_text(
        "Entering Down state (the neighbour shut the session down administratively)",
        changed,
    )?;
    wait_for_text("Entering Up state", changed)?;
    Ok(())
}

/// The master is suspended until its session is down, which lowers its priority below that of the backup, which has
/// taken over. After it resumes, it must not preempt with its old priority.
fn stalled_master(ours: &Subject) -> Outcome {
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[ours, ours])?;
    for (number, priority, weight) in [(1, 110, -20), (2, 100, -1)] {
        let path = session(ours, number, 900, 2);
        let tracks = format!("fast_takeover on\n  track_bfd {{\n    path weight {weight}\n  }}");
        let router = router(priority, &tracks);
        let conf = format!("{path}{router}");
        lab.start(number, ours, &conf.replace("advert_int 0.2", "advert_int 1"))?;
        let ready = if number == 1 { "Entering MASTER STATE" } else { "is monitored by BFD" };
        lab.daemon(number)
            .wait_line(ready, Duration::ZERO, LIMIT)
            .ok_or_else(|| lab.diagnostics())?;
    }
    let wait_for_text = |number, text, since| {
        lab.daemon(number).wait_line(text, since, LIMIT).ok_or_else(|| lab.diagnostics())
    };
    let signal_all = |signal| {
        lab.daemon(1).tree().into_iter().try_for_each(|pid| kill(Pid::from_raw(pid), signal))
    };
    wait_for_text(1, "Entering Up state", Duration::ZERO)?;
    // Suspend it right after a BFD packet, so that adverts are first in its queue.
    for _ in 0..2 {
        let since = lab.now();
        let packet = || last_packet(&lab, 2, |bfd| bfd.min_tx == 900_000).filter(|at| *at > since);
        until(&lab, "n2 sends a packet", packet)?;
    }
    let stopped = lab.now();
    signal_all(Signal::SIGSTOP)?;
    // After a false alarm on a busy machine, n2 takes over only when its adverts time out.
    let down = wait_for_text(2, "(path) Entering Down state", stopped)
        .and_then(|_| wait_for_text(2, "Entering MASTER STATE", stopped));
    signal_all(Signal::SIGCONT)?;
    down?;
    // The first node stays MASTER if its session recovers soon; otherwise it yields and preempts later. Either way it
    // resumes its adverts one interval after the second node has yielded, not three.
    let yielded = wait_for_text(2, "Entering BACKUP STATE", stopped)?.at;
    let later = yielded + Duration::from_millis(200);
    let advert = || lab.adverts(1, later).iter().find(|(_, it)| it.priority > 1).map(|(at, _)| *at);
    if until(&lab, "n1 advertises", advert)? > later + Duration::from_secs(2) + e2e::stalled() {
        return Err(format!("no node was MASTER\n{}", lab.diagnostics()).into());
    }
    Ok(())
}

/// After a stall, sessions whose packets are waiting to be read do not expire.
fn many_sessions(ours: &Subject) -> Outcome {
    const HOSTS: usize = 12;
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[ours, ours])?;
    let address = |number: usize, host: usize| format!("203.0.113.{}", 100 * number + host);
    for (number, multiplier) in [(1, 100), (2, 3)] {
        for host in 0..HOSTS {
            let address = address(number, host);
            lab.node(number).command(&format!("ip addr add {address}/24 dev eth1"))?;
        }
        let path = |it: usize| {
            let (from, to) = (address(number, it / HOSTS), address(3 - number, it % HOSTS));
            format!(
                "bfd_instance path{it} {{\n  neighbor_ip {to}\n  source_ip {from}\n  \
                 min_rx 300\n  min_tx 300\n  multiplier {multiplier}\n}}\n"
            )
        };
        lab.start(number, ours, &(0..HOSTS * HOSTS).map(path).collect::<String>())?;
    }
    for it in 0..HOSTS * HOSTS {
        let up = format!("(path{it}) Entering Up state");
        lab.daemon(1).wait_line(&up, Duration::ZERO, LIMIT).ok_or_else(|| lab.diagnostics())?;
    }
    let sends_for_a_second = |number| {
        let end = lab.now() + Duration::from_secs(1);
        let packet = || last_packet(&lab, number, |_| true).filter(|at| *at > end);
        until(&lab, "packets are sent for a second", packet)
    };
    let signal_all = |signal| {
        lab.daemon(1).tree().into_iter().try_for_each(|pid| kill(Pid::from_raw(pid), signal))
    };
    let stopped = sends_for_a_second(2)?;
    signal_all(Signal::SIGSTOP)?;
    let sent = sends_for_a_second(2);
    signal_all(Signal::SIGCONT)?;
    sent?;
    sends_for_a_second(1)?;
    if last_packet(&lab, 1, |bfd| bfd.state != UP) > Some(stopped) {
        return Err(format!("sessions have expired\n{}", lab.diagnostics()).into());
    }
    Ok(())
}

/// The first machine has the address as long as its session is up.
fn cut_path(first: &Subject, second: &Subject) -> Outcome {
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[first, second])?;
    let tracks = "track_bfd {\n    path\n  }";
    // Real-time priority keeps other processes from distorting the measured time.
    let head = "global_defs {\n  vrrp_rt_priority 50\n  bfd_rt_priority 50\n}\n";
    let conf = |subject, number, router: &str| {
        format!("{head}{}{router}", session(subject, number, STEADY, 3))
    };
    lab.start(1, first, &conf(first, 1, &router(254, tracks)))?;
    lab.start(2, second, &conf(second, 2, &router(253, "")))?;
    both_up(&lab, Duration::ZERO)?;
    let vip = VIP.into();
    // The second machine must have received adverts, or its startup timer would decide.
    let has_sent_ten = || {
        lab.adverts(1, Duration::ZERO).iter().filter(|(_, it)| it.priority == 254).nth(9).map(drop)
    };
    until(&lab, "n1 sends ten adverts", has_sent_ten)?;
    // The first machine stops receiving from the second, but keeps its carrier.
    let cut = lab.pull(2, 1)?;
    let resigned = lab.wait_advert(1, cut, LIMIT, |it| it.priority == 0);
    let (resigned, _) = resigned.ok_or_else(|| lab.diagnostics())?;
    let taken = lab.wait_address(2, vip, true, cut, LIMIT).ok_or_else(|| lab.diagnostics())?;
    let last_sent = last_packet(&lab, 2, |_| true).ok_or("no packet before the cut")?;
    println!(
        "{first}: the address is given up {:.1?} after the last packet, and taken over after {:.1?}",
        resigned - last_sent,
        taken - last_sent,
    );
    let detection = Duration::from_millis(u64::from(STEADY) * 3);
    let early = detection - Duration::from_millis(2);
    let late = detection + Duration::from_secs(1) + e2e::stalled();
    if resigned - last_sent < early || taken - last_sent > late {
        return Err(lab.diagnostics().into());
    }
    Ok(())
}

/// Removing the interfaces takes the kernel longer than the detection time of both `fast_takeover` and the
/// `bfd_instance`.
fn replace_vmacs(ours: &Subject) -> Outcome {
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[ours, ours])?;
    let watched = |priority| router(priority, "fast_takeover on").replace("int 0.2", "int 0.4");
    let path = |number| session(ours, number, 10, 25);
    let with_vmacs = |name: &str| {
        let other = |vrid: u8| {
            format!(
                "vrrp_instance I{vrid} {{\n  interface eth1\n  virtual_router_id {vrid}\n  \
                 use_vmac {name}{vrid}\n  virtual_ipaddress {{\n    203.0.113.{vrid}\n  }}\n}}\n"
            )
        };
        (101..=120).map(other).fold(path(1) + &watched(200), |all, it| all + &it)
    };
    lab.start(1, ours, &with_vmacs("old"))?;
    lab.wait_address(1, VIP.into(), true, Duration::ZERO, LIMIT)
        .ok_or_else(|| lab.diagnostics())?;
    lab.start(2, ours, &(path(2) + &watched(100)))?;
    let explained = || lab.node(2).command("/run/lab/standfast explain A").unwrap_or_default();
    until(&lab, "n2 monitors the master by BFD", || contains(explained(), "BFD detects"))?;
    let is_configured = |bfd: &Bfd| bfd.multiplier == 25;
    until(&lab, "the session is up", || {
        last_packet(&lab, 1, |bfd| is_configured(bfd) && bfd.state == UP)
    })?;
    let changed = lab.now();
    lab.write(1, &ours.config, &with_vmacs("new"))?;
    lab.node(1).command("/run/lab/standfast reload")?;
    if !lab.adverts(2, changed).is_empty() {
        return Err(format!("the backup has missed its master\n{}", lab.diagnostics()).into());
    }
    let done = lab.now();
    until(&lab, "n1 sends a packet", || {
        last_packet(&lab, 1, is_configured).filter(|at| *at > done)
    })?;
    if last_packet(&lab, 2, |bfd| is_configured(bfd) && bfd.state != UP) > Some(changed) {
        return Err(format!("the reload ended the session\n{}", lab.diagnostics()).into());
    }
    Ok(())
}

/// If adding many addresses made a new MASTER lose its session, it would enter FAULT repeatedly.
fn many_addresses(ours: &Subject) -> Outcome {
    let addresses: Vec<_> = (1..=40).map(|it| format!("2001:db8:5::{it}")).collect();
    let addresses = addresses.join("\n");
    let lines = format!("track_bfd {{\npath\n}}\nvirtual_ipaddress_excluded {{\n{addresses}\n}}");
    raises_multiplier(ours, &router(100, &lines))
}

/// The same risk exists for many instances with few addresses that change state together.
fn many_instances(ours: &Subject) -> Outcome {
    let instance = |number: u8| {
        router(100, "track_bfd {\npath\n}")
            .replace("instance A", &format!("instance A{number}"))
            .replace("id 51", &format!("id {number}"))
            .replace("100.100", &format!("100.{number}"))
    };
    raises_multiplier(ours, &(100..170).map(instance).collect::<String>())
}

/// Checks that the multiplier is raised briefly after the session that these routers track has come up.
fn raises_multiplier(ours: &Subject, routers: &str) -> Outcome {
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 2 }, &[ours, ours])?;
    let path = |number| session(ours, number, 10, 100);
    lab.start(1, ours, &(path(1) + routers))?;
    lab.start(2, ours, &path(2))?;
    let raised =
        until(&lab, "n1 asks n2 to wait", || last_packet(&lab, 1, |bfd| bfd.multiplier == 200))?;
    let usual = || last_packet(&lab, 1, |bfd| bfd.multiplier == 100).filter(|at| *at > raised);
    until(&lab, "the usual multiplier is back", usual).map(drop)
}
