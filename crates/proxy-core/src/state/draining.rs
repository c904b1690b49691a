//! Clients that a reload has left behind give up their places of `maxconn`, as do those of HAProxy's old processes:
//! whoever reloads because a server hangs wants the next clients served. They stay in all statistics.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use haproxy_cfg::outages;
use proxy_io::clock::Millis;
use tokio::sync::watch;

use super::descriptors::descriptors;
use super::{Counters, Process, World};

/// What the process knows of such clients.
#[derive(Debug, Default)]
pub struct Former {
    /// Who has been reminded of a reload, and still goes by a configuration before this one, is one of them.
    pub(crate) before: AtomicU64,
    /// How many of [`Process::connections`] they are.
    pub(crate) count: AtomicU32,
    /// For how many connections, old and new together, there are descriptors.
    room: AtomicU32,
    /// `hard-stop-after` is over for configurations before this one.
    pub overdue: watch::Sender<u64>,
}

impl Former {
    /// Who goes by a configuration before this `generation` is left behind. `world` is in force.
    pub fn leave_behind(&self, generation: u64, world: &World) {
        let has = sys::limits::raise_descriptors(0).unwrap_or(0);
        let has = has.min(world.config.global.most_descriptors.unwrap_or(u64::MAX));
        let room = match world.process.memory.load(Relaxed) {
            0 => outages::connections(has.saturating_sub(descriptors(&world.config))),
            // The memory of `-m` is for all of them together.
            _ => 0,
        };
        self.room.store(room, Relaxed);
        self.before.store(generation, Relaxed);
    }
}

impl Process {
    /// How many connections it may have now: `maxconn`, and those that are left behind as far as there is room.
    pub fn places(&self) -> u32 {
        let most = self.maxconn.load(Relaxed);
        let spare = self.former.room.load(Relaxed).saturating_sub(most);
        if most == 0 { 0 } else { most + self.former.count.load(Relaxed).min(spare) }
    }
}

impl Counters {
    /// The sessions of a frontend or a socket that count for its `maxconn`.
    pub fn places_taken(&self) -> u32 {
        self.sessions.load(Relaxed).saturating_sub(self.former.load(Relaxed))
    }
}

/// So long after a reload clients that wait are reminded of it. Busy ones have learnt from an answer by then that their
/// connection ends, which cannot cross a request.
pub const REMINDER: Millis = 2000;

/// A connection that is to end stays so long after its last answer, which did not say so: a busy client is about to ask
/// again. It is no round number, or the end would cross the requests of those who ask every second.
pub(crate) const RESPITE: Millis = 700;
