//! File descriptors: how many a configuration needs, and closing idle connections when they run out.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicU64, Ordering};

use haproxy_cfg::model::Config;
use proxy_io::clock::{self, Millis};
use proxy_transport::linger;

use super::Generation;

/// Descriptors that a configuration may need beside those of its connections.
pub fn descriptors(config: &Config) -> u64 {
    /// A listening socket, and its copy in the event loop.
    const LISTENER: usize = 2;
    /// An event loop.
    const THREAD: usize = 3;
    let proxies = || config.proxies.iter().filter(|proxy| !proxy.disabled);
    let binds = proxies().flat_map(|proxy| &proxy.binds);
    let listeners: usize = binds.map(|bind| bind.endpoints.len()).sum();
    let probes = proxies().flat_map(|proxy| &proxy.servers).flat_map(|server| {
        [server.check.enabled, server.check.agent.is_some(), server.resolvers.is_some()]
    });
    let probes = probes.filter(|is_enabled| *is_enabled).count();
    (listeners * LISTENER + probes + config.global.wanted_threads() as usize * THREAD) as u64
}

/// Idle server connections count toward no `maxconn`, so they are closed before the process runs out of descriptors for
/// clients, checks and operators.
#[derive(Debug, Default)]
pub struct DescriptorReserve {
    /// The first descriptor of the reserve, which is the last eighth of the limit.
    threshold: AtomicU64,
    /// When idle connections were last closed.
    last_purge: AtomicU64,
}

impl DescriptorReserve {
    /// The minimum time between two scans of all servers.
    const PURGE_INTERVAL: Millis = 10;

    /// Reads the descriptor limit of the process again.
    pub(crate) fn update_threshold(&self) {
        let limit = sys::limits::raise_descriptors(0).unwrap_or(u64::MAX);
        self.threshold.store(limit - limit / 8, Ordering::Relaxed);
        linger::set_descriptor_limit(limit);
    }

    /// Closes idle connections if a new connection's descriptor lies in the reserve. The kernel assigns the lowest free
    /// descriptor, so all below it are in use.
    pub fn note_allocated(&self, descriptor: RawFd, generation: &Generation) {
        let is_in_reserve =
            || u64::from(descriptor.unsigned_abs()) >= self.threshold.load(Ordering::Relaxed);
        if !is_in_reserve()
            || clock::tick() < self.last_purge.load(Ordering::Relaxed) + Self::PURGE_INTERVAL
        {
            return;
        }
        self.last_purge.store(clock::now(), Ordering::Relaxed);
        // An administrator may have raised the limit from outside (`prlimit`).
        self.update_threshold();
        if is_in_reserve() {
            let servers = generation.servers().filter(|server| server.idle.count() > 0);
            servers.for_each(|server| server.idle.close_idle());
        }
    }
}
