//! Retry timing for mail and webhooks.

use std::time::Duration;

/// Maximum time for a server's name. The system's resolver waits 5 s for a dead name server before it asks the next,
/// and does so for each domain of its search list.
pub const LOOK_UP: Duration = Duration::from_secs(60);

/// Limits and intervals of a queue whose server may be away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The first retry comes after this time, each further one after twice as long; default 1 s.
    pub first_retry: Duration,
    /// Maximum time between retries; default 5 min.
    pub longest_retry: Duration,
    /// What is not delivered within this time is dropped; default 24 h.
    pub give_up: Duration,
    /// Maximum length of the queue; default 1,000. Beyond it the oldest are dropped.
    pub queue: usize,
    /// Timeout for a whole attempt to mail, or for a webhook's request and answer; default 15 s.
    pub attempt: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            first_retry: Duration::from_secs(1),
            longest_retry: Duration::from_secs(300),
            give_up: Duration::from_secs(24 * 3600),
            queue: 1_000,
            attempt: Duration::from_secs(15),
        }
    }
}

impl Pace {
    /// The pause before the next retry. `last`: the one before, if this is not the first.
    pub fn next_pause(&self, last: Option<Duration>) -> Duration {
        self.limit(last.map_or(self.first_retry, |last| last * 2))
    }

    /// The pause that a server asks for, within our limits.
    pub fn limit(&self, wanted: Duration) -> Duration {
        wanted.clamp(self.first_retry, self.longest_retry)
    }
}
