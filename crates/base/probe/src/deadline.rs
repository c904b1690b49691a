//! Timeouts that exclude the time during which this process did not run.
//!
//! If a timeout is noticed late, the machine was suspended or this process was busy. The peer may
//! have been suspended too, or its response may wait in the socket's buffer. So the timeout is
//! extended by the delay, and no server is marked down because its balancer was slow.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// A timer on a healthy machine is at most this late.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(50);

/// Maximum number of extensions: on an overloaded machine the timeout must still expire.
const MAX_EXTENSIONS: u8 = 3;

/// A timeout for one or several operations.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    until: Instant,
    limit: Duration,
    extensions_left: u8,
}

impl Deadline {
    /// Starts a timeout now.
    pub fn new(limit: Duration) -> Self {
        Self::since(Instant::now(), limit)
    }

    /// Starts a timeout at a given time.
    pub fn since(started: Instant, limit: Duration) -> Self {
        Self { until: started + limit, limit, extensions_left: MAX_EXTENSIONS }
    }

    /// Limits the timeout to a deadline.
    pub fn capped_at(self, until: Instant) -> Self {
        // A deadline that had passed before the start is not late.
        Self { until: self.until.min(until.max(Instant::now())), ..self }
    }

    /// When it expires, unless it is extended.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Called on expiry. Returns whether it was extended because it was noticed late: by the delay,
    /// but at most by the original timeout.
    pub fn extend(&mut self, now: Instant) -> bool {
        let late = now.saturating_duration_since(self.until);
        if late < MAX_TIMER_DELAY || self.extensions_left == 0 {
            return false;
        }
        self.extensions_left -= 1;
        self.until = now + late.min(self.limit);
        true
    }

    /// The future's output; `None` on timeout.
    pub async fn wait<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        loop {
            // The future is polled first: a response that has already arrived is accepted.
            if let Ok(output) = timeout_at(self.until, future.as_mut()).await {
                return Some(output);
            }
            if !self.extend(Instant::now()) {
                return None;
            }
        }
    }
}

/// The future's output; `None` on timeout.
pub async fn within<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    Deadline::new(limit).wait(future).await
}

#[cfg(test)]
mod tests;
