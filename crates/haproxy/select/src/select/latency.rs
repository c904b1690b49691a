//! `leasttime`: tracks the response time and failures of each server.
//!
//! A server's cost is its typical response time, multiplied by its current requests and divided by its weight. Each
//! failure raises the cost, up to a hundredfold. A server that is too costly to be selected could never show that
//! it has recovered, so after a while it gets a single probe request. That response has a weight of one half in the
//! average, and the next probe waits for it. Servers with similar costs take turns.

use std::time::Duration;

use crate::Time;

/// A new sample has a weight of one eighth in the moving average.
const SMOOTHING: u64 = 8;
/// A server is probed after this long without a request, and this many requests to other servers.
const PROBE_AFTER: (Duration, u64) = (Duration::from_secs(5), 20);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latency {
    /// The average response time in microseconds. `None`: the server has never responded.
    average: Option<u64>,
    /// Share of requests that failed, in thousandths.
    failures: u64,
    /// When it last got a request, and the number of that request in the pool.
    last: (Time, u64),
    /// That request was a probe for recovery.
    is_probing: bool,
}

impl Latency {
    pub(super) fn record_request(&mut self, served: u32, now: Time, number: u64) {
        self.is_probing = self.is_due(served, now, number);
        self.last = (now, number);
    }

    pub(super) fn report(&mut self, took: Duration, failed: bool) {
        let smoothing = if std::mem::take(&mut self.is_probing) { 2 } else { SMOOTHING };
        self.failures =
            (self.failures * (smoothing - 1) + if failed { 1000 } else { 0 }) / smoothing;
        if failed {
            // A fast failure must not count as a fast response.
            return;
        }
        // All times below a millisecond count as equal.
        let took = u64::try_from(took.as_micros())
            .unwrap_or(u64::MAX / SMOOTHING)
            .clamp(1000, u64::MAX / SMOOTHING / 2);
        self.average = Some(
            self.average.map_or(took, |average| (average * (smoothing - 1) + took) / smoothing),
        );
    }

    /// The average response time, if the server has responded.
    pub(super) fn average(&self) -> Option<u64> {
        self.average
    }

    /// Whether the server has been idle long enough to get a probe request.
    pub(super) fn is_due(&self, served: u32, now: Time, number: u64) -> bool {
        served == 0
            && now.since(self.last.0) >= PROBE_AFTER.0
            && number >= self.last.1 + PROBE_AFTER.1
    }

    /// The cost of sending a request to this server. `fastest` is the average time of the fastest server.
    pub(super) fn cost(&self, served: u32, weight: u32, fastest: Option<u64>) -> u128 {
        let average = u128::from(self.average.or(fastest).unwrap_or(1000));
        // From 1 (never fails) to 100 (always).
        let failing = 1000 + u128::from(self.failures) * 99;
        average * (u128::from(served) + 1) * failing / u128::from(weight.max(1))
    }
}
