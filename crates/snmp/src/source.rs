//! A role that is asked for its state. It may be slower than the master agent waits, on a busy machine or with a
//! large table: then the question goes on, and its answer counts the next time.

use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, timeout};

/// What a role said last is shown until it has not answered for so long: it hangs, and another node has
/// taken over.
const SILENCE: Duration = Duration::from_secs(5);

/// What a role says of its state: nothing if it does not run, an error if there is no answer.
type Answer<T> = Result<Option<T>, ()>;

/// The questions to one role.
pub(crate) struct Source<T> {
    /// One whose answer was not taken yet.
    open: Option<JoinHandle<Answer<T>>>,
    /// Since when it has not answered.
    silent: Option<Instant>,
}

impl<T: 'static> Source<T> {
    pub(crate) fn new() -> Self {
        Self { open: None, silent: None }
    }

    /// The newest answer that there is within `patience`. A role that has been silent for too long is as one that
    /// does not run.
    pub(crate) async fn ask(
        &mut self,
        question: impl Future<Output = Answer<T>> + 'static,
        patience: Duration,
    ) -> Answer<T> {
        let mut newest = Err(());
        let asking = async {
            if let Some(earlier) = &mut self.open {
                newest = earlier.await.unwrap_or(Err(()));
            }
            if let Ok(Ok(answer)) = self.open.insert(spawn_local(question)).await {
                newest = Ok(answer);
            }
            self.open = None;
        };
        // What is not answered by then stays open.
        let _ = timeout(patience, asking).await;
        if newest.is_ok() {
            self.silent = None;
        } else if self.silent.get_or_insert_with(Instant::now).elapsed() >= SILENCE {
            return Ok(None);
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::LocalSet;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_role_is_not_taken_for_one_that_hangs() {
        let mut source = Source::new();
        // A manager asks once a minute; the role answers with the seconds that it took.
        let mut ask = async |seconds| {
            sleep(Duration::from_secs(60)).await;
            let question = async move {
                sleep(Duration::from_secs(seconds)).await;
                Ok(Some(seconds))
            };
            source.ask(question, Duration::from_secs(1)).await
        };
        let turns = async {
            assert_eq!(ask(2).await, Err(()));
            assert_eq!(ask(3).await, Ok(Some(2)));
            assert_eq!(ask(0).await, Ok(Some(0)));
            assert_eq!(ask(1000).await, Err(()));
            assert_eq!(ask(1000).await, Ok(None));
        };
        LocalSet::new().run_until(turns).await;
    }
}
