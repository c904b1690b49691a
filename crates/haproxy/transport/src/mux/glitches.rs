//! The limit for the protocol violations of a connection, in any HTTP version.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// A `glitches-threshold`.
#[derive(Clone, Debug)]
pub struct GlitchLimit {
    /// The number of glitches at which a connection is killed.
    pub threshold: u32,
    /// The CPU usage in percent below which it is not.
    pub kill_cpu_usage: u32,
    /// The current CPU usage in percent.
    pub cpu_usage: Arc<AtomicU32>,
}

/// What happens to a connection with too many glitches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Penalty {
    /// It closes after its current requests, so that a slightly faulty peer never reaches the threshold.
    Drain,
    /// It ends at once.
    Kill,
}

impl GlitchLimit {
    /// The penalty for a connection that has just reached this many glitches.
    pub fn penalty(&self, glitches: u32) -> Option<Penalty> {
        let is_busy = self.cpu_usage.load(Ordering::Relaxed) >= self.kill_cpu_usage;
        if glitches >= self.threshold && is_busy {
            return Some(Penalty::Kill);
        }
        let three_quarters = (u64::from(self.threshold) * 3 + 1) / 4;
        (u64::from(glitches) >= three_quarters).then_some(Penalty::Drain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_drained_first_and_killed_only_under_load() {
        let limit = GlitchLimit { threshold: 100, kill_cpu_usage: 80, cpu_usage: Arc::default() };
        let penalties = || [74, 75, 99, 100].map(|glitches| limit.penalty(glitches));
        let (drain, kill) = (Some(Penalty::Drain), Some(Penalty::Kill));
        assert_eq!(penalties(), [None, drain, drain, drain]);
        limit.cpu_usage.store(80, Ordering::Relaxed);
        assert_eq!(penalties(), [None, drain, drain, kill]);
    }
}
