//! Retry timing for mail and webhooks.

use std::time::Duration;

/// Timeout for resolving a server's name. The system's resolver waits 5 s for a dead name server before it tries the
/// next, for each domain of its search list.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits and intervals of a queue whose server may be unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Delay before the first retry, doubled for each further one; default 1 s.
    pub initial_delay: Duration,
    /// Maximum time between retries; default 5 min.
    pub max_delay: Duration,
    /// Items that are not delivered within this time are dropped; default 24 h.
    pub max_age: Duration,
    /// Maximum length of the queue; default 1,000. Beyond it the oldest are dropped.
    pub queue: usize,
    /// Timeout for a whole mail delivery, or for a webhook's request and response; default 15 s.
    pub attempt: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            initial_delay: Duration::from_secs(1),
            max_delay: Duration::from_secs(300),
            max_age: Duration::from_secs(24 * 3600),
            queue: 1_000,
            attempt: Duration::from_secs(15),
        }
    }
}

impl RetryPolicy {
    /// The delay before the next retry. `last`: the previous delay, if any.
    pub fn next_delay(&self, last: Option<Duration>) -> Duration {
        self.limit(last.map_or(self.initial_delay, |last| last * 2))
    }

    /// Clamps a delay that a server has requested.
    pub fn limit(&self, wanted: Duration) -> Duration {
        wanted.clamp(self.initial_delay, self.max_delay)
    }
}
