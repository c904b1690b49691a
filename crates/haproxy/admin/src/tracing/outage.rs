//! Groups failed exports into outages, so that each is logged once.

use std::time::{Duration, Instant};

/// An outage ends with the first success this long after its last failure. A collector that fails every other request
/// therefore has one outage.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// The current outage of the collector, if there is one.
#[derive(Debug, Default)]
pub(super) struct Outage {
    last_failure: Option<Instant>,
}

impl Outage {
    /// Records an attempt. Returns whether it starts or ends an outage.
    pub(super) fn changes(&mut self, has_failed: bool, now: Instant) -> bool {
        match has_failed {
            true => self.last_failure.replace(now).is_none(),
            false => self.last_failure.take_if(|last| now - *last >= QUIET_PERIOD).is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_collector_has_one_outage() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let failures = [1, 2, 4, 11, 30];
        let changes: Vec<u64> = (0..35)
            .filter(|at| outage.changes(failures.contains(at), start + Duration::from_secs(*at)))
            .collect();
        assert_eq!(changes, [1, 21, 30]);
    }
}
