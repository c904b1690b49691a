//! The process's idle time and output rate in the last second.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proxy_io::lock::lock;

use super::World;

/// Sampled once a second by one thread, and read by `show info`.
#[derive(Debug, Default)]
pub struct Activity {
    /// Percent of the last second that threads spent working.
    busy: AtomicU32,
    /// Bytes sent to clients in the last second (`BytesOutRate`).
    sent: AtomicU64,
    /// Bytes sent by frontends that a reload has removed.
    sent_by_former: AtomicU64,
    /// The previous sample: its time, CPU time and total bytes.
    before: Mutex<Option<(Instant, Duration, u64)>>,
}

impl Activity {
    /// Takes a sample and computes the rates since the previous one.
    pub fn beat(&self, world: &World) {
        let now = (Instant::now(), sys::clock::used(), sent(world));
        let Some(before) = lock(&self.before).replace(now) else { return };
        let passed = now.0.duration_since(before.0).as_secs_f64().max(0.001);
        let threads = f64::from(world.process.threads);
        let busy = now.1.saturating_sub(before.1).as_secs_f64() / passed / threads;
        self.busy.store((busy * 100.0).round().min(100.0) as u32, Relaxed);
        self.sent.store((now.2.saturating_sub(before.2) as f64 / passed) as u64, Relaxed);
    }

    /// Carries over the bytes of frontends that are in `before` but not in `generation`. The total must not fall:
    /// monitoring would count all of it as new traffic.
    pub fn go_over(&self, before: &World, world: &World) {
        let stay: HashSet<_> = world.proxies.iter().map(|it| Arc::as_ptr(&it.front)).collect();
        let gone = before.proxies.iter().filter(|it| !stay.contains(&Arc::as_ptr(&it.front)));
        self.sent_by_former
            .fetch_add(gone.map(|it| it.front.bytes_out.load(Relaxed)).sum(), Relaxed);
    }

    /// Percent of the last second that threads spent waiting (`Idle_pct`); 100 until there are two samples.
    pub fn idle(&self) -> u32 {
        100 - self.busy.load(Relaxed)
    }

    /// Bytes sent to clients in the last second (`BytesOutRate`).
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }
}

/// Bytes sent to clients since the start.
pub fn sent(world: &World) -> u64 {
    let present: u64 = world.proxies.iter().map(|proxy| proxy.front.bytes_out.load(Relaxed)).sum();
    present + world.process.activity.sent_by_former.load(Relaxed)
}
