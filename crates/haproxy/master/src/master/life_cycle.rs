//! The states of the master. They are independent of each other: for example, a master may stop before its first worker
//! serves, and a worker may die during a reload.
//!
//! | type | transitions |
//! |---|---|
//! | [`Phase`] | `Starting` → `Serving`; after a failed upgrade, `Starting` → `OutdatedWorker` → `Serving` |
//! | [`RunState`] | `Running` → `SoftStop` → `HardStop`, or `Running` → `HardStop` |
//! | [`CurrentWorker`] | `Due` → `Running`, and back when the worker exits or is being replaced |

use sys::daemon::Starting;
use sys::signals::Signal;

use crate::worker_handle::Worker;

/// Whether a worker has served, and to which binary the current one belongs.
pub(super) enum Phase {
    /// No worker has served since this binary started. With `-D`, the foreground process waits for the first one.
    Starting(Option<Starting>),
    /// A worker has served, so the master restarts workers that die.
    Serving,
    /// The previous binary's worker keeps serving, because this binary's worker could not.
    OutdatedWorker,
}

impl Phase {
    pub(super) fn has_served(&self) -> bool {
        !matches!(self, Self::Starting(_))
    }

    pub(super) fn has_outdated_worker(&self) -> bool {
        matches!(self, Self::OutdatedWorker)
    }
}

/// Whether and how the master is stopping. It exits once all its children have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RunState {
    Running,
    /// SIGUSR1: the workers finish their connections, without a timeout.
    SoftStop,
    /// SIGTERM, SIGINT or a failure: the children have been signalled to exit at once.
    HardStop {
        cause: StopCause,
        /// When to kill the children; `None` once they have been killed.
        kill_at: Option<u64>,
        /// The signal that former workers get once the current one has exited.
        deferred_signal: Option<Signal>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopCause {
    Signal(Signal),
    /// A program has failed or no worker can start. The value is the master's exit status.
    Failure(u8),
}

impl RunState {
    pub(super) fn is_stopping(self) -> bool {
        self != Self::Running
    }

    /// Starts a soft stop, unless the master is already stopping.
    pub(super) fn soft_stop(&mut self) {
        if *self == Self::Running {
            *self = Self::SoftStop;
        }
    }

    /// Starts or restarts a hard stop. An earlier failure remains its cause.
    pub(super) fn hard_stop(
        &mut self,
        cause: StopCause,
        kill_at: u64,
        deferred_signal: Option<Signal>,
    ) {
        let cause = match *self {
            Self::HardStop { cause: failure @ StopCause::Failure(_), .. } => failure,
            _ => cause,
        };
        *self = Self::HardStop { cause, kill_at: Some(kill_at), deferred_signal };
    }

    /// When [`Self::take_due_kill`] is due.
    pub(super) fn poll_timeout(self) -> Option<u64> {
        match self {
            Self::HardStop { kill_at, .. } => kill_at,
            _ => None,
        }
    }

    /// Moves a pending kill to another time.
    pub(super) fn postpone_kill(&mut self, until: u64) {
        if let Self::HardStop { kill_at: Some(at), .. } = self {
            *at = until;
        }
    }

    /// Whether to kill the children now. This is true only once: a process that waits for a dead disk takes a long time
    /// to exit.
    pub(super) fn take_due_kill(&mut self, now: u64) -> bool {
        let Self::HardStop { kill_at, .. } = self else { return false };
        kill_at.take_if(|at| *at <= now).is_some()
    }

    /// Whether former workers get this signal only after the current one has exited.
    pub(super) fn defers(self, signal: Signal) -> bool {
        matches!(self, Self::HardStop { deferred_signal: Some(deferred), .. } if deferred == signal)
    }

    pub(super) fn take_deferred_signal(&mut self) -> Option<Signal> {
        let Self::HardStop { deferred_signal, .. } = self else { return None };
        deferred_signal.take()
    }

    /// The exit status of a master that is stopping. As in HAProxy, it is 0 after a regular stop and 130 after SIGINT.
    pub(super) fn exit_code(self) -> Option<u8> {
        match self {
            Self::Running => None,
            Self::SoftStop => Some(0),
            Self::HardStop { cause, .. } => Some(match cause {
                StopCause::Failure(code) => code,
                StopCause::Signal(Signal::Terminate) => 0,
                StopCause::Signal(other) => 128 + u8::try_from(other.number()).unwrap_or_default(),
            }),
        }
    }
}

/// The worker that runs the latest configuration.
pub(super) enum CurrentWorker {
    /// There is none. One is started at this time, unless the master is stopping.
    Due {
        at: u64,
    },
    Running(Worker),
}

impl CurrentWorker {
    pub(super) fn get(&self) -> Option<&Worker> {
        match self {
            Self::Due { .. } => None,
            Self::Running(worker) => Some(worker),
        }
    }

    pub(super) fn get_mut(&mut self) -> Option<&mut Worker> {
        match self {
            Self::Due { .. } => None,
            Self::Running(worker) => Some(worker),
        }
    }

    /// Removes the running worker, if `condition` holds for it. The next one is then due at once.
    pub(super) fn take_if(&mut self, condition: impl FnOnce(&Worker) -> bool) -> Option<Worker> {
        match std::mem::replace(self, Self::Due { at: 0 }) {
            Self::Running(worker) if condition(&worker) => Some(worker),
            unchanged => {
                *self = unchanged;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERRUPT: StopCause = StopCause::Signal(Signal::Interrupt);

    #[test]
    fn hard_stop_replaces_a_soft_stop_but_not_the_reverse() {
        let mut state = RunState::Running;
        assert_eq!(state.exit_code(), None);
        state.soft_stop();
        assert_eq!((state.exit_code(), state.poll_timeout()), (Some(0), None));
        state.hard_stop(INTERRUPT, 5, None);
        state.soft_stop();
        assert_eq!((state.exit_code(), state.poll_timeout()), (Some(130), Some(5)));
    }

    #[test]
    fn signal_after_a_failure_keeps_the_exit_status() {
        let mut state = RunState::Running;
        state.hard_stop(StopCause::Failure(3), 5, None);
        state.hard_stop(INTERRUPT, 9, None);
        assert_eq!((state.exit_code(), state.poll_timeout()), (Some(3), Some(9)));
    }

    #[test]
    fn children_are_killed_only_once() {
        let mut state = RunState::Running;
        state.hard_stop(INTERRUPT, 5, None);
        state.postpone_kill(7);
        assert_eq!([6, 7, 8].map(|now| state.take_due_kill(now)), [false, true, false]);
        state.postpone_kill(9);
        assert_eq!(state.poll_timeout(), None);
    }
}
