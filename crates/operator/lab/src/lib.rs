//! Network-namespace lab for the demo, the tests and the benches.
//!
//! ```text
//!   enter()            the program moves into its own namespaces: no root needed, nothing is left
//!   Lab::build(plan)   machines n1, n2…, a client, a switch with a capture
//!   lab.start(1, …)    a daemon on n1: Keepalived, Standfast, or any other [`subject`]
//!   lab.pull(1, 0)     the cable of n1's eth0
//!   lab.meter(vip, …)  measures the outage that the client sees
//!   Cluster::build(3)  machines with their own /etc and processes, and several programs
//!   Farm::build(2)     a client, a director and real servers, for load balancing
//!   vm::rerun(…)       re-executes the program on a kernel that has IPVS
//! ```
//!
//! The lab may call `ip`; the product never does.
#![forbid(unsafe_code)]

use std::io;

pub mod capture;
pub mod cluster;
pub mod command;
pub mod crafted;
pub mod daemon;
pub mod demo;
mod download;
pub mod farm;
pub mod group;
pub mod heartbeat;
mod host;
pub mod interactive;
pub mod journal;
pub mod meter;
mod namespace;
pub mod narrator;
pub mod own;
pub mod packages;
pub mod packet;
mod protection;
mod sandbox;
pub mod scenario;
pub mod subject;
mod topology;
pub mod visitor;
pub mod vm;
pub mod watch;

pub use namespace::Namespace;
pub use protection::protect_system;
pub use sandbox::{enter, enter_with_pid_file, is_sandboxed, rootless};
pub use topology::{Clock, Lab, Plan};

/// An error in the lab.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// The kernel refused the namespaces.
    #[error("cannot create namespaces: {errno}{}", advice(*rootless))]
    NoNamespaces {
        /// Tried without root, through a user namespace.
        rootless: bool,
        errno: nix::Error,
    },
    /// The scenario's programs switch to other users.
    #[error("this scenario needs root: its web servers or databases run as separate users")]
    NeedsRoot,
    /// A program that a scenario needs is not installed.
    #[error("{0} is missing; `tools/deps lab` fetches it without installing it")]
    NoPackage(String),
    /// A program that the system should have is missing.
    #[error("{0} is not installed; `make deps` installs it")]
    NotInstalled(&'static str),
    /// A system call or file operation failed.
    #[error("cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        source: io::Error,
    },
    /// A command failed.
    #[error("{node}: `{line}` failed: {stderr}")]
    Command {
        /// The machine on which it ran.
        node: String,
        line: String,
        stderr: String,
    },
    /// A condition did not hold in time.
    #[error("timed out after {limit:?} waiting for: {what}")]
    Timeout {
        /// The condition.
        what: String,
        limit: std::time::Duration,
    },
    /// A program exited before it was ready.
    #[error("{program} has exited; its log:\n{log}")]
    Exited {
        program: String,
        /// The end of its log.
        log: String,
    },
    /// A required machine, program or file does not exist.
    #[error("{0} is gone")]
    Missing(String),
}

fn advice(rootless: bool) -> &'static str {
    if rootless {
        "\nrun it as root, or allow unprivileged user namespaces:\n  sysctl \
         kernel.unprivileged_userns_clone=1 (Debian),\n  sysctl \
         kernel.apparmor_restrict_unprivileged_userns=0 (Ubuntu)"
    } else {
        "\na container needs the capability SYS_ADMIN for this (docker run --privileged)"
    }
}
