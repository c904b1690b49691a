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
//!   vm::again(…)       the program once more, on a kernel that has IPVS
//! ```
//!
//! The lab may call `ip`; the product never does.
#![forbid(unsafe_code)]

use std::io;

pub mod capture;
pub mod cluster;
pub mod command;
pub mod daemon;
pub mod demo;
mod download;
mod enclosure;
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
pub mod scenario;
pub mod subject;
mod topology;
pub mod visitor;
pub mod vm;
pub mod voice;
pub mod watch;

pub use enclosure::{enclosed, enter, enter_known_as, rootless};
pub use namespace::Namespace;
pub use protection::protect_system;
pub use topology::{Clock, Lab, Plan};

/// Why something in the laboratory did not work.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// The kernel refused the namespaces.
    #[error("cannot create namespaces: {errno}{}", advice(*rootless))]
    NoNamespaces {
        /// Tried without root, through a user namespace.
        rootless: bool,
        /// The kernel's answer.
        errno: nix::Error,
    },
    /// Its programs change to users of their own.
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
        /// What was tried.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// A command failed.
    #[error("{node}: `{line}` failed: {stderr}")]
    Command {
        /// Where it ran.
        node: String,
        /// The command line.
        line: String,
        /// What it printed.
        stderr: String,
    },
    /// Something did not happen in time.
    #[error("timed out after {limit:?} waiting for: {what}")]
    Late {
        /// What should have happened.
        what: String,
        /// How long we waited.
        limit: std::time::Duration,
    },
    /// A program ended instead of serving.
    #[error("{program} has exited; its log:\n{log}")]
    Ended {
        /// Which one.
        program: String,
        /// What it said last.
        log: String,
    },
    /// Something that should be there is not.
    #[error("{0} is gone")]
    Gone(String),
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
