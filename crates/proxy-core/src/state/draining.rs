//! Clients that are draining after a reload do not count toward `maxconn`, like those of HAProxy's old processes: an
//! operator who reloads because a server hangs wants the next clients served. They remain in all statistics.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use haproxy_cfg::outages;
use proxy_io::clock::Millis;
use tokio::sync::watch;

use super::descriptors::descriptors;
use super::{Counters, Process, World};

/// The process's accounting of draining clients.
#[derive(Debug, Default)]
pub struct Former {
    /// A client is draining if it was notified of a reload and still uses a generation before this one.
    pub(crate) before: AtomicU64,
    /// How many of [`Process::connections`] are draining.
    pub(crate) count: AtomicU32,
    /// The number of connections, old and new together, for which there are descriptors.
    room: AtomicU32,
    /// `hard-stop-after` has expired for generations before this one.
    pub overdue: watch::Sender<u64>,
}

impl Former {
    /// Starts to drain the clients of generations before `generation_id`. `generation` is the active one.
    pub fn leave_behind(&self, generation: u64, world: &World) {
        let has = sys::limits::raise_descriptors(0).unwrap_or(0);
        let has = has.min(world.config.global.most_descriptors.unwrap_or(u64::MAX));
        let room = match world.process.memory.load(Relaxed) {
            0 => outages::connections(has.saturating_sub(descriptors(&world.config))),
            // The memory limit of `-m` covers old and new connections together.
            _ => 0,
        };
        self.room.store(room, Relaxed);
        self.before.store(generation, Relaxed);
    }
}

impl Process {
    /// The current connection limit: `maxconn`, plus the draining connections as far as descriptors allow.
    pub fn places(&self) -> u32 {
        let most = self.maxconn.load(Relaxed);
        let spare = self.former.room.load(Relaxed).saturating_sub(most);
        if most == 0 { 0 } else { most + self.former.count.load(Relaxed).min(spare) }
    }
}

impl Counters {
    /// The sessions of a frontend or listener that count toward its `maxconn`.
    pub fn places_taken(&self) -> u32 {
        self.sessions.load(Relaxed).saturating_sub(self.former.load(Relaxed))
    }
}

/// How long after a reload idle clients are notified of it. By then busy clients have learnt from a response that their
/// connection closes, which cannot race with a request.
pub const REMINDER: Millis = 2000;

/// How long a closing connection stays open after a last response that did not announce the close: a busy client is
/// about to send another request. It is not a round number, or the close would race with clients that poll every
/// second.
pub(crate) const RESPITE: Millis = 700;
