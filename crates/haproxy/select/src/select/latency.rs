//! `leasttime`: tracks the response time and failures of each server.
//!
//! A server's cost is its typical response time, multiplied by its current requests and divided by its weight. Each
//! failure raises the cost, up to a hundredfold. A server that is too costly to be selected could never show that
//! it has recovered, so after a while it gets a single probe request. That response has a weight of one half in the
//! average, and the next probe waits for it. Servers with similar costs take turns.

use std::time::Duration;

use crate::Time;

/// A new sample has a weight of one eighth in the moving average.
const SHARE: u64 = 8;
/// A server is probed after this long without a request, and this many requests to other servers.
const RETRY: (Duration, u64) = (Duration::from_secs(5), 20);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latency {
    /// The average response time in microseconds. `None`: the server has never responded.
    usual: Option<u64>,
    /// Share of requests that failed, in thousandths.
    failures: u64,
    /// When it last got a request, and the number of that request in the pool.
    last: (Time, u64),
    /// That request was a probe for recovery.
    retried: bool,
}

impl Latency {
    pub(super) fn tried(&mut self, served: u32, now: Time, number: u64) {
        self.retried = self.is_due(served, now, number);
        self.last = (now, number);
    }

    pub(super) fn report(&mut self, took: Duration, failed: bool) {
        let share = if std::mem::take(&mut self.retried) { 2 } else { SHARE };
        self.failures = (self.failures * (share - 1) + if failed { 1000 } else { 0 }) / share;
        if failed {
            // A fast failure must not count as a fast response.
            return;
        }
        // All times below a millisecond count as equal.
        let took = u64::try_from(took.as_micros())
            .unwrap_or(u64::MAX / SHARE)
            .clamp(1000, u64::MAX / SHARE / 2);
        self.usual = Some(self.usual.map_or(took, |usual| (usual * (share - 1) + took) / share));
    }

    /// The average response time, if the server has responded.
    pub(super) fn known(&self) -> Option<u64> {
        self.usual
    }

    /// Whether the server has been idle long enough to get a probe request.
    pub(super) fn is_due(&self, served: u32, now: Time, number: u64) -> bool {
        served == 0 && now.since(self.last.0) >= RETRY.0 && number >= self.last.1 + RETRY.1
    }

    /// The cost of sending a request to this server. `fastest` is the average time of the fastest server.
    pub(super) fn cost(&self, served: u32, weight: u32, quickest: Option<u64>) -> u128 {
        let usual = u128::from(self.usual.or(quickest).unwrap_or(1000));
        // From 1 (never fails) to 100 (always).
        let failing = 1000 + u128::from(self.failures) * 99;
        usual * (u128::from(served) + 1) * failing / u128::from(weight.max(1))
    }
}
