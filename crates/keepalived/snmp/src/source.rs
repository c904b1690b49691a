//! Queries a role for its state. On a busy machine or with a large table, the role may respond after the master
//! agent's timeout. The query then continues, and its result serves the next request.

use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, timeout};

/// A role's last state is shown until it has not responded for this long. By then it hangs, and another node has taken
/// over.
const MAX_SILENCE: Duration = Duration::from_secs(5);

/// A role's state: `None` if it is not running, an error if it does not respond.
type QueryResult<T> = Result<Option<T>, ()>;

/// The queries to one role.
pub(crate) struct Source<T> {
    /// The query whose response was not taken yet, and when it was sent.
    pending: Option<(Instant, JoinHandle<QueryResult<T>>)>,
    /// The last response includes all events up to this time.
    covered_until: Option<Instant>,
    /// Since when the role has not responded.
    silent_since: Option<Instant>,
}

impl<T: 'static> Source<T> {
    pub(crate) fn new() -> Self {
        Self { pending: None, covered_until: None, silent_since: None }
    }

    /// The newest response that arrives within `wait`. A role that has been silent for too long counts as not running.
    pub(crate) async fn query(
        &mut self,
        request: impl Future<Output = QueryResult<T>> + 'static,
        wait: Duration,
    ) -> QueryResult<T> {
        let mut newest = Err(());
        let querying = async {
            self.await_pending(&mut newest).await;
            self.pending = Some((Instant::now(), spawn_local(request)));
            self.await_pending(&mut newest).await;
        };
        // A query without a response by then stays pending.
        let _ = timeout(wait, querying).await;
        if newest.is_err()
            && self.silent_since.get_or_insert_with(Instant::now).elapsed() >= MAX_SILENCE
        {
            self.covered_until = Some(Instant::now());
            return Ok(None);
        }
        newest
    }

    /// Whether the last response includes the events up to this time.
    pub(crate) fn covers(&self, time: Instant) -> bool {
        self.covered_until >= Some(time)
    }

    /// Waits for the response to the pending query.
    async fn await_pending(&mut self, newest: &mut QueryResult<T>) {
        if let Some((sent_at, request)) = &mut self.pending
            && let Ok(Ok(response)) = request.await
        {
            (*newest, self.covered_until, self.silent_since) = (Ok(response), Some(*sent_at), None);
        }
        self.pending = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::LocalSet;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_role_is_not_mistaken_for_a_hung_one() {
        let (mut source, started) = (Source::new(), Instant::now());
        // A manager polls once a minute; the role responds with the seconds that it took.
        let mut poll = async |seconds| {
            sleep(Duration::from_secs(60)).await;
            let request = async move {
                sleep(Duration::from_secs(seconds)).await;
                Ok(Some(seconds))
            };
            (source.query(request, Duration::from_secs(1)).await, source.covers(started))
        };
        let turns = async {
            assert_eq!(poll(2).await, (Err(()), false));
            assert_eq!(poll(3).await, (Ok(Some(2)), true));
            assert_eq!(poll(0).await.0, Ok(Some(0)));
            assert_eq!(poll(1000).await.0, Err(()));
            assert_eq!(poll(1000).await.0, Ok(None));
        };
        LocalSet::new().run_until(turns).await;
    }
}
