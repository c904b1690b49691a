//! File descriptors: how many a configuration needs, and who gives way when they run out.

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

/// Connections that wait count for no `maxconn`. They give way before the process has no descriptors left for clients,
/// checks and operators.
#[derive(Debug, Default)]
pub struct Reserve {
    /// The first descriptor of the last eighth.
    from: AtomicU64,
    /// When they last gave way.
    last: AtomicU64,
}

impl Reserve {
    /// So seldom all servers are looked at.
    const PAUSE: Millis = 10;

    /// The limit of the process may have changed.
    pub(crate) fn measure(&self) {
        let limit = sys::limits::raise_descriptors(0).unwrap_or(u64::MAX);
        self.from.store(limit - limit / 8, Ordering::Relaxed);
        linger::set_descriptor_limit(limit);
    }

    /// A connection has got this descriptor. The system gives the lowest one that is free: all below it are taken.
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
