//! Clients that are draining after a reload do not count toward `maxconn`, like those of HAProxy's old processes: an
//! operator who reloads because a server hangs wants the next clients served. They remain in all statistics.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use haproxy_cfg::outages;
use proxy_io::clock::Millis;
use tokio::sync::watch;

use super::descriptors::descriptors;
use super::{Counters, Generation, Process};

/// The process's accounting of draining clients.
#[derive(Debug, Default)]
pub struct DrainState {
    /// A client is draining if it was notified of a reload and still uses a generation before this one.
    pub(crate) before: AtomicU64,
    /// How many of [`Process::connections`] are draining.
    pub(crate) count: AtomicU32,
    /// The number of connections, old and new together, for which there are descriptors.
    descriptor_capacity: AtomicU32,
    /// `hard-stop-after` has expired for generations before this one.
    pub overdue: watch::Sender<u64>,
    /// An address is about to leave this machine, so each new connection must be checked for it.
    pub has_leaving_addresses: AtomicBool,
}

impl DrainState {
    /// Starts to drain the clients of generations before `generation_id`. `generation` is the active one.
    pub fn start_draining(&self, generation_id: u64, generation: &Generation) {
        let available = sys::limits::raise_descriptors(0).unwrap_or(0);
        let available = available.min(generation.config.global.fd_hard_limit.unwrap_or(u64::MAX));
        let capacity = match generation.process.memory_limit_mb.load(Relaxed) {
            0 => outages::connections(available.saturating_sub(descriptors(&generation.config))),
            // The memory limit of `-m` covers old and new connections together.
            _ => 0,
        };
        self.descriptor_capacity.store(capacity, Relaxed);
        self.before.store(generation_id, Relaxed);
    }
}

impl Process {
    /// The current connection limit: `maxconn`, plus the draining connections as far as descriptors allow.
    pub fn effective_maxconn(&self) -> u32 {
        let limit = self.maxconn.load(Relaxed);
        let spare = self.draining.descriptor_capacity.load(Relaxed).saturating_sub(limit);
        if limit == 0 { 0 } else { limit + self.draining.count.load(Relaxed).min(spare) }
    }
}

impl Counters {
    /// The sessions of a frontend or listener that count toward its `maxconn`.
    pub fn maxconn_usage(&self) -> u32 {
        self.sessions.load(Relaxed).saturating_sub(self.draining.load(Relaxed))
    }
}

/// How long after a reload idle clients are notified of it. By then busy clients have learnt from a response that their
/// connection closes, which cannot race with a request.
pub const RELOAD_NOTICE_DELAY: Millis = 2000;

/// How long a closing connection stays open after a last response that did not announce the close: a busy client is
/// about to send another request. It is not a round number, or the close would race with clients that poll every
/// second.
pub(crate) const CLOSE_GRACE: Millis = 700;
