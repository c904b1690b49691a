//! If connections cannot be kept, both of their sides are closed, so that no client or server waits forever.

use std::time::Duration;

use e2e::Outcome;

use crate::handover::client::Protocol;
use crate::handover::site::{Setup, Site};

pub(crate) fn deadline() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let old = site.open(Protocol::ALL, 1)?;
    site.hand_over(1, "--deadline 2s", 2)?;
    let mut new = site.open(&[Protocol::Local], 2)?;
    site.expect_closed(old)?;
    site.wait_servers_closed()?;
    site.wait_released(1)?;
    site.wait_no_forwarding(2)?;
    site.expect_served(&mut new, 2)
}

/// How a node fails.
#[derive(Clone, Copy)]
pub(crate) enum Failure {
    /// All processes of the daemon get SIGKILL.
    Killed,
    PowerOff,
}

impl Failure {
    fn inject(self, site: &Site, number: usize) -> Outcome {
        match self {
            Self::Killed => site.program(number, "keepalived")?.kill_tree(),
            Self::PowerOff => drop(site.power_off(number)?),
        }
        Ok(())
    }
}

pub(crate) fn old_master_fails(failure: Failure) -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(Protocol::OVER_TCP, 1)?;
    site.hand_over(1, "", 2)?;
    site.expect_served(&mut old, 1)?;
    let mut new = site.open(Protocol::ALL, 2)?;
    failure.inject(&site, 1)?;
    site.expect_reset(old)?;
    site.wait_released(1)?;
    site.wait_no_forwarding(2)?;
    site.expect_served(&mut new, 2)?;
    drop(new);
    match failure {
        Failure::Killed => site.wait_servers_closed(),
        Failure::PowerOff => Ok(()),
    }
}

/// The old master takes the addresses back, and so keeps its own connections.
pub(crate) fn new_master_fails(failure: Failure) -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(Protocol::OVER_TCP, 1)?;
    site.hand_over(1, "", 2)?;
    let new = site.open(Protocol::OVER_TCP, 2)?;
    let since = site.now();
    failure.inject(&site, 2)?;
    site.wait_no_forwarding(2)?;
    site.wait_master(1, since)?;
    site.expect_reset(new)?;
    site.expect_served(&mut old, 1)?;
    site.open(Protocol::ALL, 1).map(drop)
}

pub(crate) fn script_stops_the_proxy() -> Outcome {
    let mut site = Site::build(Setup {
        global: "script_user root",
        sync_group: "notify_backup /run/release",
        ..Setup::PAIR
    })?;
    for number in [1, 2] {
        let script = "#!/bin/sh\n[ ! -e /run/armed ] || kill $(cat /run/haproxy.pid)\n";
        site.node(number).write("/run/release", script)?;
    }
    site.start_daemons()?;
    site.node(1).write("/run/armed", "")?;
    let old = site.open(Protocol::PROXIED_TCP, 1)?;
    site.hand_over(1, "", 2)?;
    site.expect_closed(old)?;
    site.wait_servers_closed()?;
    site.wait_released(1)
}

/// Hands over to a node that does not forward. `reason` is a part of the command's output.
fn expect_fallback(site: &Site, reason: &str) -> Outcome {
    let old = site.open(Protocol::ALL, 1)?;
    site.run(1, "handover WEB --dry-run")?
        .assert_exit(0, &["12 connections", "would reset", reason]);
    let output = site.hand_over(1, "", 2)?;
    site.expect_closed(old)?;
    site.wait_servers_closed()?;
    site.wait_released(1)?;
    site.open(Protocol::ALL, 2)?;
    assert!(output.contains("were reset") && output.contains(reason), "{output}");
    Ok(())
}

pub(crate) fn without_a_group() -> Outcome {
    expect_fallback(&Site::start(Setup { is_group: false, ..Setup::PAIR })?, "api_node")
}

pub(crate) fn keepalived_as_successor() -> Outcome {
    let mut site = Site::build(Setup::PAIR)?;
    site.start_daemon(1, &e2e::standfast()?)?;
    site.wait_master(1, Duration::ZERO)?;
    let config = Setup { is_group: false, ..Setup::PAIR }.keepalived_conf(2);
    site.cluster.start(2, &e2e::keepalived()?.with_standard_config(), &config)?;
    site.wait_line(2, "keepalived", "(WEB6) Entering BACKUP", Duration::ZERO)?;
    expect_fallback(&site, "")
}

/// An unplanned loss of the addresses.
pub(crate) fn cable_pulled() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let old = site.open(Protocol::PROXIED_TCP, 1)?;
    let since = site.lab().pull(1, 0)?;
    site.wait_master(2, since)?;
    site.expect_reset(old)?;
    Ok(site.until("lb1 closes its server connections", || {
        site.node(1)
            .command("ss -Htn state established dport >= :8000 and dport <= :8080")
            .is_ok_and(|it| it.is_empty())
    })?)
}
