//! File descriptors: how many a configuration needs, and closing idle connections when they run out.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicU64, Ordering};

use haproxy_cfg::model::Config;
use haproxy_cfg::model::proxy::Mode;
use proxy_io::clock::{self, Millis};
use proxy_transport::linger;

use super::Generation;

/// Descriptors that a configuration may need beside those of its connections.
pub fn descriptors(config: &Config) -> u64 {
    fixed_descriptors(config) + udp_sessions(config)
}

/// The sum of `maxconn` of all frontends in `mode udp`. Each session has one descriptor.
pub fn udp_sessions(config: &Config) -> u64 {
    let udp = config.proxies.iter().filter(|proxy| !proxy.disabled && proxy.mode == Mode::Udp);
    udp.filter(|proxy| proxy.kind.is_frontend()).filter_map(|it| it.maxconn).map(u64::from).sum()
}

/// The descriptors of listeners, checks and threads.
pub(crate) fn fixed_descriptors(config: &Config) -> u64 {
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
    /// The descriptor limit of the process. The reserve is its last eighth.
    limit: AtomicU64,
    /// When idle connections were last closed.
    last_purge: AtomicU64,
}

impl DescriptorReserve {
    /// The minimum time between two scans of all servers.
    const PURGE_INTERVAL: Millis = 10;

    /// The descriptor limit of the process, as last read.
    pub(crate) fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Reads the descriptor limit of the process again.
    pub(crate) fn update_threshold(&self) {
        let limit = sys::limits::raise_descriptors(0).unwrap_or(u64::MAX);
        self.limit.store(limit, Ordering::Relaxed);
        linger::set_descriptor_limit(limit);
    }

    /// Closes idle connections if a new connection's descriptor lies in the reserve. The kernel assigns the lowest free
    /// descriptor, so all below it are in use.
    pub fn note_allocated(&self, descriptor: RawFd, generation: &Generation) {
        let is_in_reserve =
            || u64::from(descriptor.unsigned_abs()) >= self.limit() - self.limit() / 8;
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
