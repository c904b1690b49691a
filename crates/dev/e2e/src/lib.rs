//! Shared code of the end-to-end tests: the runner, a fixed environment, and helpers for soak tests.
//!
//! No test is ever repeated. A time limit is extended by the time for which the machine stalled
//! ([`lab::heartbeat`]), and a missing program is a failure.
//!
//! | variable | effect |
//! |---|---|
//! | `STANDFAST_COMPARE` | `1`: run only the scenarios for Keepalived and HAProxy ([`lab::subject::Mode`]) |
//! | `STANDFAST_BIN`, `KEEPALIVED_BIN`, `HAPROXY_BIN` | the programs under test |
//! | `CI` | a test that needs real root fails without it, and is not ignored |
#![forbid(unsafe_code)]

mod environment;
pub mod fifo;
pub mod rng;
mod runner;
pub mod usage;

use std::path::PathBuf;
use std::process::Command;

use lab::LabError;
use lab::subject::{Mode, Subject};
use nix::sched::{CloneFlags, unshare};

pub use environment::enter;
pub use runner::{Group, Test, arguments, attach_log, catch, lacks_root, run, run_group, stalled};

/// The result of a test, or of a step of one.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Standfast, invoked as `keepalived`.
pub fn standfast() -> Outcome<Subject> {
    let missing = "Standfast is not built: run `cargo build -p standfast`, or set STANDFAST_BIN";
    Ok(Subject::standfast().ok_or(missing)?)
}

pub fn keepalived() -> Outcome<Subject> {
    Ok(Subject::keepalived().ok_or(LabError::NotInstalled("Keepalived"))?)
}

/// The VRRP daemon of this [`Mode`]: Standfast by default, Keepalived in a comparison.
pub fn daemon() -> Outcome<Subject> {
    if Mode::current() == Mode::Standfast { standfast() } else { keepalived() }
}

/// The proxy program of this [`Mode`]: Standfast by default, HAProxy in a comparison.
pub fn proxy_program() -> Outcome<PathBuf> {
    Ok(daemon()?.proxy()?.program)
}

/// Moves the calling thread, and all that it starts, into a new network that has only a loopback interface.
/// There every port below the ephemeral range (32768) is free and stays free. Call [`enter`] first.
pub fn private_network() -> Outcome {
    unshare(CloneFlags::CLONE_NEWNET)
        .map_err(|errno| format!("cannot make a network namespace: {errno}"))?;
    let status = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status()
        .map_err(|error| format!("cannot run ip: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("`ip link set lo up`: {status}").into()) }
}
