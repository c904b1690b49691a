//! Shares compiled [`regexes`] between probes, and runs long searches on separate threads.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

pub use regexes::{Expression, MAX_SEARCHED, Pattern, PatternError, TooManySteps, pattern_error};

/// Maximum number of concurrent searches per expression.
const THREADS: usize = 2;
/// Unused expressions are dropped after this time.
const MAX_IDLE: Duration = Duration::from_secs(3600);

/// A shared expression and its running searches.
#[derive(Debug)]
pub struct Shared {
    expression: Result<Arc<Expression>, PatternError>,
    threads: Arc<Semaphore>,
    used: Cell<Instant>,
}

impl Shared {
    fn new(pattern: &Pattern) -> Self {
        Self {
            expression: Expression::new(pattern).map(Arc::new),
            threads: Arc::new(Semaphore::new(THREADS)),
            used: Cell::new(Instant::now()),
        }
    }

    /// As [`Expression::find_in_response`]. Long searches run on another thread for at most `limit`.
    /// A search cannot be cancelled: it continues, and blocks others of the same expression if
    /// there are too many.
    ///
    /// # Errors
    /// The expression is invalid, or the search takes too long, or too many are running.
    pub async fn search(
        &self,
        response: Vec<u8>,
        head: usize,
        limit: Duration,
    ) -> Result<Option<usize>, SearchFailure> {
        let expression =
            self.expression.as_ref().map_err(|e| SearchFailure::Unusable(e.clone()))?;
        if !expression.needs_thread(&response) {
            return expression.find_in_response(&response, head).map_err(SearchFailure::from);
        }
        let permit = timeout(limit, Arc::clone(&self.threads).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(SearchFailure::Busy) };
        let expression = Arc::clone(expression);
        let (sender, receiver) = oneshot::channel();
        // Not tokio's pool: the runtime's shutdown would wait for the search.
        let thread = std::thread::Builder::new().name("expression".to_owned()).spawn(move || {
            let found = expression.find_in_response(&response, head);
            drop(permit);
            // The caller may have timed out.
            let _ = sender.send(found);
        });
        if thread.is_err() {
            return Err(SearchFailure::Busy);
        }
        match timeout(limit, receiver).await {
            Ok(Ok(found)) => found.map_err(SearchFailure::from),
            Err(_) | Ok(Err(_)) => Err(SearchFailure::TooSlow),
        }
    }
}

/// Why a search did not complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SearchFailure {
    /// The expression is invalid.
    #[error("{0}")]
    Unusable(#[from] PatternError),
    /// The search takes too long.
    #[error("matching this response takes too long")]
    TooSlow,
    /// Too many searches are running, or no thread could be started.
    #[error("other matches of this regex take too long")]
    Busy,
}

impl From<TooManySteps> for SearchFailure {
    fn from(_: TooManySteps) -> Self {
        Self::TooSlow
    }
}

/// All expressions in use, each compiled once.
#[derive(Debug, Default)]
pub struct Expressions(RefCell<HashMap<Pattern, Rc<Shared>>>);

impl Expressions {
    /// The expression, compiled on first use.
    pub fn get(&self, pattern: &Pattern) -> Rc<Shared> {
        let now = Instant::now();
        let mut known = self.0.borrow_mut();
        if let Some(shared) = known.get(pattern) {
            shared.used.set(now);
            return Rc::clone(shared);
        }
        known.retain(|_, shared| now.duration_since(shared.used.get()) < MAX_IDLE);
        let shared = Rc::new(Shared::new(pattern));
        known.insert(pattern.clone(), Rc::clone(&shared));
        shared
    }
}

#[cfg(test)]
mod tests;
