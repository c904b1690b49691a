//! The process's idle time and output rate in the last second.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use haproxy_cfg::model::global::Glitches;
use proxy_io::lock::lock;
use proxy_transport::mux::glitches::GlitchLimit;

use super::Generation;

/// Sampled once a second by one thread, and read by `show info`.
#[derive(Debug, Default)]
pub struct Activity {
    /// Percent of the last second that threads spent working.
    busy: Arc<AtomicU32>,
    /// Bytes sent to clients in the last second (`BytesOutRate`).
    sent: AtomicU64,
    /// Bytes sent by frontends that a reload has removed.
    sent_by_removed: AtomicU64,
    /// The previous sample: its time, CPU time and total bytes.
    last_sample: Mutex<Option<(Instant, Duration, u64)>>,
}

impl Activity {
    /// Takes a sample and computes the rates since the previous one.
    pub fn sample(&self, generation: &Generation) {
        let now = (Instant::now(), sys::clock::cpu_time(), sent(generation));
        let Some(before) = lock(&self.last_sample).replace(now) else { return };
        let elapsed = now.0.duration_since(before.0).as_secs_f64().max(0.001);
        let threads = f64::from(generation.process.threads);
        let busy = now.1.saturating_sub(before.1).as_secs_f64() / elapsed / threads;
        self.busy.store((busy * 100.0).round().min(100.0) as u32, Relaxed);
        self.sent.store((now.2.saturating_sub(before.2) as f64 / elapsed) as u64, Relaxed);
    }

    /// Carries over the bytes of frontends that are in `before` but not in `generation`. The total must not fall:
    /// monitoring would count all of it as new traffic.
    pub fn carry_over(&self, before: &Generation, generation: &Generation) {
        let kept: HashSet<_> = generation.proxies.iter().map(|it| Arc::as_ptr(&it.front)).collect();
        let removed = before.proxies.iter().filter(|it| !kept.contains(&Arc::as_ptr(&it.front)));
        self.sent_by_removed.fetch_add(removed.map(|it| it.front.sent()).sum(), Relaxed);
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

impl Generation {
    /// The limit for the threshold that `select` chooses. `None`: there is no limit.
    pub(crate) fn glitch_limit(&self, select: fn(&Glitches) -> u32) -> Option<GlitchLimit> {
        let glitches = &self.config.global.tune.glitches;
        let threshold = Some(select(glitches)).filter(|threshold| *threshold > 0)?;
        let cpu_usage = Arc::clone(&self.process.activity.busy);
        Some(GlitchLimit { threshold, kill_cpu_usage: glitches.kill_cpu_usage, cpu_usage })
    }
}

/// Bytes sent to clients since the start.
pub fn sent(generation: &Generation) -> u64 {
    let present: u64 = generation.proxies.iter().map(|proxy| proxy.front.sent()).sum();
    present + generation.process.activity.sent_by_removed.load(Relaxed)
}
