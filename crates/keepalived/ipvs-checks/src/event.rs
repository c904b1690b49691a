//! Events and status of checks.

use probe::{Failure, Success};
use tokio::time::Instant;

use crate::spec::CheckId;

/// A change that the check's owner must handle.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub id: CheckId,
    /// When the result arrived.
    pub at: Instant,
    pub change: Change,
}

/// What happened to a check.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Up: the first success, or the first after it was down.
    Up(Success),
    /// It is down. Reported again when the failure begins or ceases to be a local one.
    Down {
        /// The last failure.
        failure: Failure,
        /// Retries before this failure; 0 if a first failure counts at once.
        retries: u32,
    },
    /// Still up, with another weight or after a lasting local failure.
    Weight(Success),
    /// Still up: the probe failed and is retried.
    Attempt {
        /// Consecutive failures, from 1.
        number: u32,
        /// Number of retries (`retry`).
        of: u32,
        failure: Failure,
    },
    /// The probe cannot run, for a local reason (no file descriptors left, the `bindto` address
    /// does not exist, a file is missing). The check keeps its state and retries; this is reported
    /// once until a probe runs again. If the reason is permanent ([`probe::Cause::is_permanent`]),
    /// further probes count as failed, and so does the very first one.
    LocalFailure(Failure),
}

/// The state of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No result yet.
    Unknown,
    Up,
    Down,
}

/// The status of a check.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckStatus {
    pub state: State,
    /// Consecutive failures, retries included.
    pub failures: u32,
    /// Number of probes so far.
    pub runs: u64,
    /// Number of failed probes.
    pub failed: u64,
    /// The last result and when it arrived.
    pub last: Option<(Instant, Result<Success, Failure>)>,
    /// When the next probe starts; `None` during a probe, while suspended, and for checks without
    /// probes (FILE, BFD).
    pub next: Option<Instant>,
    /// Suspended by `ha_suspend`.
    pub suspended: bool,
}
