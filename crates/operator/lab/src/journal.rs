//! Waiting: for an entry of an append-only list, or for a condition that has to be polled.
//!
//! Captured packets, address changes, log lines and FIFO lines are kept in journals, so that a test
//! waits for a condition and never sleeps. If [`crate::heartbeat`] runs, each timeout is extended
//! by the time for which the machine stalled.

use std::fmt::Display;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::LabError;
use crate::heartbeat::{remaining, stalled};

/// A shared, growing list. Clones are the same list.
#[derive(Debug)]
pub struct Journal<T> {
    inner: Arc<(Mutex<Vec<T>>, Condvar)>,
}

impl<T> Clone for Journal<T> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<T> Default for Journal<T> {
    fn default() -> Self {
        Self { inner: Arc::default() }
    }
}

impl<T> Journal<T> {
    /// Appends an entry and wakes all waiters.
    pub fn push(&self, entry: T) {
        self.lock().push(entry);
        self.inner.1.notify_all();
    }

    /// Calls `view` with the locked list.
    pub fn with_entries<R>(&self, view: impl FnOnce(&[T]) -> R) -> R {
        view(&self.lock())
    }

    /// Waits until `probe` returns a value. Returns `None` after `limit`.
    pub fn wait<R>(&self, limit: Duration, mut probe: impl FnMut(&[T]) -> Option<R>) -> Option<R> {
        let start = Instant::now();
        let mut entries = self.lock();
        loop {
            if let Some(found) = probe(&entries) {
                return Some(found);
            }
            let left = remaining(start, limit);
            if left.is_zero() {
                return None;
            }
            entries =
                self.inner.1.wait_timeout(entries, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<T>> {
        self.inner.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Clone> Journal<T> {
    /// A copy of all entries so far.
    #[must_use]
    pub fn entries(&self) -> Vec<T> {
        self.lock().clone()
    }
}

/// The result of a probe: a `bool`, an `Option`, or a `Result` whose error says what was seen instead.
pub trait Observation {
    /// What a successful wait returns.
    type Found;

    /// The value on success, or else a description of what was observed.
    fn found(self) -> Result<Self::Found, String>;
}

impl Observation for bool {
    type Found = ();

    fn found(self) -> Result<(), String> {
        self.then_some(()).found()
    }
}

impl<R> Observation for Option<R> {
    type Found = R;

    fn found(self) -> Result<R, String> {
        self.ok_or_else(String::new)
    }
}

impl<R, E: Display> Observation for Result<R, E> {
    type Found = R;

    fn found(self) -> Result<R, String> {
        self.map_err(|seen| format!("\nlast seen: {seen}"))
    }
}

/// An [`Observation`] that succeeds if `wanted` accepts the value.
pub fn satisfies<T>(value: T, wanted: impl FnOnce(&T) -> bool) -> Result<T, T> {
    if wanted(&value) { Ok(value) } else { Err(value) }
}

/// An [`Observation`] that succeeds if `text` contains `part`.
pub fn contains(text: String, part: &str) -> Result<String, String> {
    satisfies(text, |it| it.contains(part))
}

/// Calls `probe` until the condition described by `what` holds.
///
/// # Errors
///
/// After `limit`. The error has the description, the machine's stall time and the last observation.
pub fn wait_for<O: Observation>(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> O,
) -> Result<O::Found, LabError> {
    let (start, mut last) = (Instant::now(), String::new());
    let found = wait_until(limit, || {
        let probed = Instant::now();
        let found = probe().found().map_err(|seen| last = seen).ok();
        if found.is_none() {
            // A probe that starts a program would otherwise take a whole processor from the daemons.
            std::thread::sleep((probed.elapsed() * 9).min(Duration::from_millis(95)));
        }
        found
    });
    found.ok_or_else(|| {
        let what = format!("{what} (the machine stalled for {:.1?}){last}", stalled(start));
        LabError::Timeout { what, limit }
    })
}

/// [`wait_for`] as an assertion.
#[track_caller]
pub fn eventually<O: Observation>(
    what: &str,
    limit: Duration,
    probe: impl FnMut() -> O,
) -> O::Found {
    match wait_for(what, limit, probe) {
        Ok(found) => found,
        Err(late) => panic!("{late}"),
    }
}

/// The loop of [`wait_for`], with a probe every 5 ms: for a short-lived condition, or where a timeout is no failure.
pub fn wait_until<R>(limit: Duration, mut probe: impl FnMut() -> Option<R>) -> Option<R> {
    let start = Instant::now();
    loop {
        // Read first, so that the last probe starts after the limit.
        let is_last = remaining(start, limit).is_zero();
        if let Some(found) = probe() {
            return Some(found);
        }
        if is_last {
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
