//! Memory and descriptors of a daemon's processes, and whether they have grown.

use std::fs;

use lab::daemon::Daemon;

/// How much more memory a process may use after a soak than when it had just begun, in KiB: buffers
/// that had not been filled yet.
const GROWTH: u64 = 3072;

/// Sockets that a process opens when it first needs them, and keeps.
const SPARE: usize = 2;

/// What a process uses.
#[derive(Clone, Debug)]
pub struct Usage {
    descriptors: usize,
    /// KiB that are in memory and not from a file.
    memory: u64,
}

/// What the parent process and its roles use, in this order.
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

/// What has grown from `before` to `after`, each by node and process.
pub fn growth(before: &[Vec<Usage>], after: &[Vec<Usage>]) -> Option<String> {
    let grown = before.len() != after.len()
        || before.iter().zip(after).any(|(before, after)| {
            before.len() != after.len()
                || before.iter().zip(after).any(|(before, after)| {
                    after.descriptors > before.descriptors + SPARE
                        || after.memory > before.memory + GROWTH
                })
        });
    grown.then(|| format!("{before:?}, now {after:?}"))
}
