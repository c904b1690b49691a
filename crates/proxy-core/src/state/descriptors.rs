//! File descriptors: how many a configuration needs, and closing idle connections when they run out.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicU64, Ordering};

use haproxy_cfg::model::Config;
use proxy_io::clock::{self, Millis};
use proxy_transport::linger;

use super::World;

/// Descriptors that a configuration may need beside those of its connections.
pub fn descriptors(config: &Config) -> u64 {
    /// A listening socket, and its copy in the event loop.
    const LISTENER: usize = 2;
    /// An event loop.
    const THREAD: usize = 3;
    let proxies = || config.proxies.iter().filter(|proxy| !proxy.disabled);
    let binds = proxies().flat_map(|proxy| &proxy.binds);
    let listeners: usize = binds.map(|bind| bind.endpoints.len()).sum();
    let questions = proxies().flat_map(|proxy| &proxy.servers).flat_map(|server| {
        [server.check.enabled, server.check.agent.is_some(), server.resolvers.is_some()]
    });
    let questions = questions.filter(|is_asked| *is_asked).count();
    (listeners * LISTENER + questions + config.global.wanted_threads() as usize * THREAD) as u64
}

/// Idle server connections count toward no `maxconn`, so they are closed before the process runs out of descriptors for
/// clients, checks and operators.
#[derive(Debug, Default)]
pub struct Reserve {
    /// The first descriptor of the reserve, which is the last eighth of the limit.
    from: AtomicU64,
    /// When idle connections were last closed.
    last: AtomicU64,
}

impl Reserve {
    /// The minimum time between two scans of all servers.
    const PAUSE: Millis = 10;

    /// Reads the descriptor limit of the process again.
    pub(crate) fn measure(&self) {
        let limit = sys::limits::raise_descriptors(0).unwrap_or(u64::MAX);
        self.from.store(limit - limit / 8, Ordering::Relaxed);
        linger::set_descriptor_limit(limit);
    }

    /// Closes idle connections if a new connection's descriptor lies in the reserve. The kernel assigns the lowest free
    /// descriptor, so all below it are in use.
    pub fn taken(&self, descriptor: RawFd, world: &World) {
        let is_late = || u64::from(descriptor.unsigned_abs()) >= self.from.load(Ordering::Relaxed);
        if !is_late() || clock::tick() < self.last.load(Ordering::Relaxed) + Self::PAUSE {
            return;
        }
        self.last.store(clock::now(), Ordering::Relaxed);
        // An administrator may have raised the limit from outside (`prlimit`).
        self.measure();
        if is_late() {
            let servers = world.servers().filter(|server| server.idle.count() > 0);
            servers.for_each(|server| server.idle.close_waiting());
        }
    }
}
