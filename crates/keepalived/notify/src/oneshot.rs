//! Runs a single script and waits for it: for the startup and shutdown scripts.

use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use sys::script::OnParentExit;

use crate::event::Outcome;
use crate::jobs::{Jobs, Limits};
use crate::settings::ScriptCommand;

/// Time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(2);

/// Runs the command and waits up to `timeout`; then its process group gets SIGTERM and, 2 s later,
/// SIGKILL. Blocks the calling thread.
pub fn run(command: &ScriptCommand, timeout: Duration) -> Outcome {
    let mut jobs = Jobs::new();
    // If the daemon is stopped during its startup script, the script is terminated too.
    let limit = Some(timeout);
    let limits = Limits {
        limit,
        kill_after: KILL_AFTER,
        on_parent_exit: OnParentExit::Terminate,
        captures_output: false,
        may_detach: false,
    };
    let id = match jobs.start(command, limits, (), Instant::now()) {
        Ok(id) => id,
        Err(error) => return Outcome::NotStarted(error.reason),
    };
    loop {
        let now = Instant::now();
        if let Some(ended) = jobs.reap(id, now) {
            return ended.outcome;
        }
        jobs.handle_timeout(now);
        let wait = jobs.deadline().map(|at| at.saturating_duration_since(now));
        let mut fds: Vec<PollFd<'_>> =
            jobs.descriptors().map(|(_, fd)| PollFd::new(fd, PollFlags::POLLIN)).collect();
        // If polling fails or is interrupted, the loop just checks again.
        let _ = poll(&mut fds, crate::engine::poll_timeout(wait));
    }
}
