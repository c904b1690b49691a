//! `leasttime`: tracks the response time and failures of each server.
//!
//! A server's cost is its typical response time, multiplied by its current requests and divided by its weight. Each
//! failure raises the cost, up to a hundredfold. A server that is too costly to be selected could never show that
//! it has recovered, so after a while it gets a single probe request. That response has a weight of one half in the
//! average, and the next probe waits for it. Servers with similar costs take turns.

use std::time::Duration;

use crate::Time;

/// A new answer counts for an eighth.
const SHARE: u64 = 8;
/// After so long without a request, and so many requests to the others, a server is tried again.
const RETRY: (Duration, u64) = (Duration::from_secs(5), 20);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latency {
    /// Microseconds; `None`: it has never answered.
    usual: Option<u64>,
    /// Share of requests that failed, in thousandths.
    failures: u64,
    /// When it last got a request, and the number of that request in the pool.
    last: (Time, u64),
    /// That request was to find out whether it has recovered.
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
            // A quick refusal is no quick answer.
            return;
        }
        // Below a millisecond it is as quick as can be.
        let took = u64::try_from(took.as_micros())
            .unwrap_or(u64::MAX / SHARE)
            .clamp(1000, u64::MAX / SHARE / 2);
        self.usual = Some(self.usual.map_or(took, |usual| (usual * (share - 1) + took) / share));
    }

    /// Its usual time, if it has answered.
    pub(super) fn known(&self) -> Option<u64> {
        self.usual
    }

    /// It has not been asked for long enough to be tried again with a single request.
    pub(super) fn is_due(&self, served: u32, now: Time, number: u64) -> bool {
        served == 0 && now.since(self.last.0) >= RETRY.0 && number >= self.last.1 + RETRY.1
    }

    /// What a request there would cost; `quickest` is the usual time of the quickest server.
    pub(super) fn cost(&self, served: u32, weight: u32, quickest: Option<u64>) -> u128 {
        let usual = u128::from(self.usual.or(quickest).unwrap_or(1000));
        // From 1 (never fails) to 100 (always).
        let failing = 1000 + u128::from(self.failures) * 99;
        usual * (u128::from(served) + 1) * failing / u128::from(weight.max(1))
    }
}
