//! Startup of a role's process: errors, capabilities, scheduling.

use std::io;

use keepalived_conf::model::global::{Buffer, ProcessTuning};
use netlink::ReceiveBuffer;
use sys::caps::{self, Capability};
use sys::sched::Scheduling;

/// Why a role cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration that the supervisor passed cannot be used.
    #[error("the configuration cannot be used: {0}")]
    Configuration(String),
    /// A required system call failed.
    #[error("{what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        error: io::Error,
    },
}

/// For `map_err`: names the operation whose system call failed.
pub fn failed<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
    what: &'static str,
) -> impl FnOnce(E) -> StartError {
    move |error| StartError::System { what, error: io::Error::other(error) }
}

/// The capabilities that every role needs, also to run scripts as other users.
const COMMON: &[Capability] = &[
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::NetAdmin,
    Capability::NetRaw,
    Capability::IpcLock,
    Capability::SysNice,
    Capability::SysResource,
];

/// Drops all capabilities but the common ones and `more`. Scripts that run as our user still get all
/// that the daemon was given. Logs which of the `required` ones are missing, and the consequence.
pub fn drop_capabilities(more: &[Capability], required: &[(Capability, &str)]) {
    if let Err(error) = caps::use_only(&[COMMON, more].concat()) {
        log::warn!("capabilities could not be dropped: {error}");
    }
    for (capability, consequence) in required {
        if !caps::has(*capability) {
            log::error!(
                "missing {consequence} (run as root, or give the container this capability)"
            );
        }
    }
}

/// The user and group `nobody` on every distribution.
const NOBODY: u32 = 65534;
/// A user id that Debian and systemd assign to no account. With it as our real uid, other processes of `nobody` cannot
/// signal ours.
const UNUSED: u32 = 65533;

/// Switches to the user `nobody`, without capabilities. `name` identifies the role in log messages.
pub fn become_nobody(name: &str) {
    // A container may map only root. Dropping the capabilities is then the only protection.
    if let Err(error) = sys::users::become_ids_with_real_uid(NOBODY, NOBODY, UNUSED) {
        log::debug!("{name} cannot run as user nobody: {error}");
    }
    if let Err(error) = caps::keep_only(&[]) {
        log::warn!("{name} cannot drop its capabilities: {error}");
    }
}

/// The receive buffer of a netlink socket as configured.
pub fn receive_buffer(buffer: &Buffer) -> ReceiveBuffer {
    ReceiveBuffer { bytes: buffer.size.map(|size| size as usize), force: buffer.force }
}

/// Applies the scheduling settings that differ from `before` to the calling thread. `prefix` is that of their keywords:
/// `vrrp` or `checker`.
pub fn apply_scheduling(before: &ProcessTuning, wanted: &ProcessTuning, prefix: &str) {
    for (what, error) in scheduling(wanted).apply(&scheduling(before)) {
        log::warn!("{prefix}_{what}: {error}");
    }
}

fn scheduling(wanted: &ProcessTuning) -> Scheduling {
    Scheduling {
        nice: wanted.nice,
        processors: wanted.cpus.iter().map(|&cpu| cpu.into()).collect(),
        no_swap: wanted.no_swap,
        realtime: wanted.rt_priority,
        // Keepalived's default of 10 ms would kill the process during a large takeover or while it
        // loads a large table: only an explicit limit is applied.
        realtime_limit: wanted
            .rlimit_rttime
            .map(|limit| u64::try_from(limit.as_micros()).unwrap_or(u64::MAX)),
    }
}
