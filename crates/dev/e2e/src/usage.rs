//! Memory and descriptors of a daemon's processes, and whether they have grown.

use std::fs;

use lab::daemon::Daemon;

/// By how many KiB a process may grow during a soak test, as its buffers are first filled.
const MEMORY_TOLERANCE: u64 = 3072;

/// How many descriptors a process may gain: sockets that it opens on first use and keeps.
const DESCRIPTOR_TOLERANCE: usize = 2;

/// The resource usage of a process.
#[derive(Clone, Debug)]
pub struct Usage {
    descriptors: usize,
    /// Resident anonymous memory, in KiB.
    memory: u64,
}

/// The usage of the parent process, followed by that of its roles.
pub fn of(daemon: &Daemon) -> Vec<Usage> {
    [daemon.pid()].into_iter().chain(daemon.roles()).map(process).collect()
}

fn process(pid: i32) -> Usage {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let memory = status.lines().find_map(|line| {
        line.strip_prefix("RssAnon:")?.trim().strip_suffix("kB")?.trim().parse().ok()
    });
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
    Usage { descriptors, memory: memory.unwrap_or_default() }
}

/// Describes the growth from `before` to `after`, if it exceeds the tolerance. Both are indexed by node and process.
pub fn growth(before: &[Vec<Usage>], after: &[Vec<Usage>]) -> Option<String> {
    let grown = before.len() != after.len()
        || before.iter().zip(after).any(|(before, after)| {
            before.len() != after.len()
                || before.iter().zip(after).any(|(before, after)| {
                    after.descriptors > before.descriptors + DESCRIPTOR_TOLERANCE
                        || after.memory > before.memory + MEMORY_TOLERANCE
                })
        });
    grown.then(|| format!("{before:?}, now {after:?}"))
}
