//! Queries a role for its state. On a busy machine or with a large table, the role may respond after the master
//! agent's timeout. The query then continues, and its result serves the next request.

use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, timeout};

/// A role's last state is shown until it has not responded for this long. By then it hangs, and another node has taken
/// over.
const SILENCE: Duration = Duration::from_secs(5);

/// A role's state: `None` if it is not running, an error if it does not respond.
type QueryResult<T> = Result<Option<T>, ()>;

/// The queries to one role.
pub(crate) struct Source<T> {
    /// The query whose response was not taken yet, and when it was sent.
    open: Option<(Instant, JoinHandle<QueryResult<T>>)>,
    /// The last response includes all events up to this time.
    told_until: Option<Instant>,
    /// Since when the role has not responded.
    silent: Option<Instant>,
}

impl<T: 'static> Source<T> {
    pub(crate) fn new() -> Self {
        Self { open: None, told_until: None, silent: None }
    }

    /// The newest response that arrives within `wait`. A role that has been silent for too long counts as not running.
    pub(crate) async fn ask(
        &mut self,
        question: impl Future<Output = QueryResult<T>> + 'static,
        patience: Duration,
    ) -> QueryResult<T> {
        let mut newest = Err(());
        let asking = async {
            self.hear(&mut newest).await;
            self.open = Some((Instant::now(), spawn_local(question)));
            self.hear(&mut newest).await;
        };
        // A query without a response by then stays pending.
        let _ = timeout(patience, asking).await;
        if newest.is_err() && self.silent.get_or_insert_with(Instant::now).elapsed() >= SILENCE {
            self.told_until = Some(Instant::now());
            return Ok(None);
        }
        newest
    }

    /// Whether the last response includes the events up to this time.
    pub(crate) fn has_told(&self, time: Instant) -> bool {
        self.told_until >= Some(time)
    }

    /// Waits for the response to the pending query.
    async fn hear(&mut self, newest: &mut QueryResult<T>) {
        if let Some((asked, question)) = &mut self.open
            && let Ok(Ok(answer)) = question.await
        {
            (*newest, self.told_until, self.silent) = (Ok(answer), Some(*asked), None);
        }
        self.open = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::LocalSet;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_role_is_not_taken_for_one_that_hangs() {
        let (mut source, began) = (Source::new(), Instant::now());
        // A manager polls once a minute; the role responds with the seconds that it took.
        let mut ask = async |seconds| {
            sleep(Duration::from_secs(60)).await;
            let question = async move {
                sleep(Duration::from_secs(seconds)).await;
                Ok(Some(seconds))
            };
            (source.ask(question, Duration::from_secs(1)).await, source.has_told(began))
        };
        let turns = async {
            assert_eq!(ask(2).await, (Err(()), false));
            assert_eq!(ask(3).await, (Ok(Some(2)), true));
            assert_eq!(ask(0).await.0, Ok(Some(0)));
            assert_eq!(ask(1000).await.0, Err(()));
            assert_eq!(ask(1000).await.0, Ok(None));
        };
        LocalSet::new().run_until(turns).await;
    }
}
