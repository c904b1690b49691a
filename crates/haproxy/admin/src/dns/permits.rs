//! Limits the connections to a name server. Some serve only ten or twenty at a time across all clients, so queries take
//! turns on one connection as long as that is fast enough.

use std::sync::Mutex;
use std::time::Duration;

use proxy_io::lock::lock;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

/// Maximum number of connections that stay open.
pub(super) const MAX_CONNECTIONS: usize = 8;
/// A query waits for the first connection for its timeout, or the resolve interval if shorter, divided by this.
const WAIT_DIVISOR: u32 = 20;
/// Shorter resolve intervals do not justify more connections.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Extra connections are closed when they have not been needed for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Permits for the connections to one name server.
pub(super) struct ConnectionPermits {
    first: Semaphore,
    extra: Semaphore,
    interval: Duration,
    /// When the first connection was last insufficient.
    last_contended: Mutex<Option<Instant>>,
}

impl ConnectionPermits {
    /// `interval`: the time between two resolutions of a name.
    pub(super) fn new(interval: Duration) -> Self {
        let (first, extra) = (Semaphore::new(1), Semaphore::new(MAX_CONNECTIONS - 1));
        Self {
            first,
            extra,
            interval: interval.max(MIN_INTERVAL),
            last_contended: Mutex::new(None),
        }
    }

    /// A permit for a connection that may stay open. `None`: slow queries hold all of them.
    pub(super) async fn acquire(&self, try_timeout: Duration) -> Option<SemaphorePermit<'_>> {
        let extra = async {
            sleep(try_timeout.min(self.interval) / WAIT_DIVISOR).await;
            *lock(&self.last_contended) = Some(Instant::now());
            self.extra.acquire().await
        };
        tokio::select! {
            biased;
            permit = self.first.acquire() => permit.ok(),
            permit = extra => permit.ok(),
            () = sleep(try_timeout) => None,
        }
    }

    /// One connection has been enough lately.
    pub(super) fn is_uncontended(&self) -> bool {
        lock(&self.last_contended).is_none_or(|at| at.elapsed() >= IDLE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_names_get_extra_connections_up_to_the_limit() {
        let (permits, try_timeout) =
            (ConnectionPermits::new(MIN_INTERVAL), Duration::from_millis(100));
        let mut held = vec![permits.acquire(try_timeout).await];
        assert!(permits.is_uncontended());
        for _ in 1..MAX_CONNECTIONS {
            held.push(permits.acquire(try_timeout).await);
        }
        assert!(held.iter().all(Option::is_some));
        assert!(permits.acquire(try_timeout).await.is_none());
        assert!(!permits.is_uncontended());
    }

    #[tokio::test]
    async fn real_time_a_long_timeout_does_not_delay_an_extra_connection() {
        let (permits, try_timeout) =
            (ConnectionPermits::new(MIN_INTERVAL), Duration::from_secs(1000));
        let _first = permits.acquire(try_timeout).await;
        let second =
            tokio::time::timeout(Duration::from_secs(10), permits.acquire(try_timeout)).await;
        assert!(second.is_ok_and(|permit| permit.is_some()));
    }
}
