//! Limits the connections to a name server. Some serve only ten or twenty at a time across all clients, so queries take
//! turns on one connection as long as that is fast enough.

use std::sync::Mutex;
use std::time::Duration;

use proxy_io::lock::lock;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

/// Maximum number of connections that stay open.
pub(super) const KEPT: usize = 8;
/// A query waits for the first connection for its timeout, or the resolve interval if shorter, divided by this.
const PART: u32 = 20;
/// Shorter resolve intervals do not justify more connections.
const LEAST_ROUND: Duration = Duration::from_secs(1);
/// Extra connections are closed when they have not been needed for this long.
const CALM: Duration = Duration::from_secs(5);

/// Permits for the connections to one name server.
pub(super) struct Turns {
    first: Semaphore,
    further: Semaphore,
    round: Duration,
    /// When the first connection was last insufficient.
    crowded: Mutex<Option<Instant>>,
}

impl Turns {
    /// `interval`: the time between two resolutions of a name.
    pub(super) fn new(round: Duration) -> Self {
        let (first, further) = (Semaphore::new(1), Semaphore::new(KEPT - 1));
        Self { first, further, round: round.max(LEAST_ROUND), crowded: Mutex::new(None) }
    }

    /// A permit for a connection that may stay open. `None`: slow queries hold all of them.
    pub(super) async fn take(&self, patience: Duration) -> Option<SemaphorePermit<'_>> {
        let further = async {
            sleep(patience.min(self.round) / PART).await;
            *lock(&self.crowded) = Some(Instant::now());
            self.further.acquire().await
        };
        tokio::select! {
            biased;
            permit = self.first.acquire() => permit.ok(),
            permit = further => permit.ok(),
            () = sleep(patience) => None,
        }
    }

    /// One connection has been enough lately.
    pub(super) fn is_calm(&self) -> bool {
        lock(&self.crowded).is_none_or(|at| at.elapsed() >= CALM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_names_get_further_connections_but_only_so_many() {
        let (turns, patience) = (Turns::new(LEAST_ROUND), Duration::from_millis(100));
        let mut held = vec![turns.take(patience).await];
        assert!(turns.is_calm());
        for _ in 1..KEPT {
            held.push(turns.take(patience).await);
        }
        assert!(held.iter().all(Option::is_some));
        assert!(turns.take(patience).await.is_none());
        assert!(!turns.is_calm());
    }

    #[tokio::test]
    async fn long_patience_does_not_delay_a_further_connection() {
        let (turns, patience) = (Turns::new(LEAST_ROUND), Duration::from_secs(1000));
        let _first = turns.take(patience).await;
        let second = tokio::time::timeout(Duration::from_secs(10), turns.take(patience)).await;
        assert!(second.is_ok_and(|permit| permit.is_some()));
    }
}
