//! Tracks check runs that were terminated before their timeout, for example by a reload. They may hold a lock until
//! they exit, so some other runs wait for them.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time between SIGTERM and SIGKILL for a check.
pub const KILL_CHECK_AFTER: Duration = Duration::from_secs(2);

/// A check has exited this long after SIGTERM, unless it hangs in the kernel.
pub const CHECK_ENDS_WITHIN: Duration = KILL_CHECK_AFTER.saturating_add(Duration::from_millis(200));

/// The cancelled runs that have not ended yet, oldest first. `C` identifies a check.
#[derive(Debug, Default)]
pub struct Cancelled<C>(Vec<Run<C>>);

#[derive(Debug)]
struct Run<C> {
    id: u64,
    check: C,
    program: PathBuf,
    until: Instant,
}

impl<C: PartialEq> Cancelled<C> {
    /// Records a run that was sent SIGTERM. `id` is for [`Self::ended`].
    pub fn add(&mut self, id: u64, check: C, program: PathBuf, now: Instant) {
        self.0.push(Run { id, check, program, until: now + CHECK_ENDS_WITHIN });
    }

    /// A run has ended, cancelled or not.
    pub fn ended(&mut self, id: u64) {
        self.0.retain(|run| run.id != id);
    }

    /// Until when the next run of a check waits at most. Each check waits for its own last run. A new one, which has
    /// not run yet, may be the successor of any check with its program.
    pub fn awaited_until(&self, check: &C, program: &Path, is_new: bool) -> Option<Instant> {
        let last =
            self.0.iter().rfind(|run| run.check == *check || is_new && run.program == program);
        last.map(|run| run.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_check_itself_and_new_ones_of_its_program_wait() {
        let (mut cancelled, now) = (Cancelled::<char>::default(), Instant::now());
        let (same, other) = (Path::new("/same"), Path::new("/other"));
        cancelled.add(1, 'a', same.to_owned(), now);
        let until = Some(now + CHECK_ENDS_WITHIN);
        assert_eq!(cancelled.awaited_until(&'a', other, false), until);
        assert_eq!(cancelled.awaited_until(&'b', same, true), until);
        assert_eq!(cancelled.awaited_until(&'b', same, false), None);
        assert_eq!(cancelled.awaited_until(&'b', other, true), None);
        cancelled.ended(1);
        assert_eq!(cancelled.awaited_until(&'a', same, true), None);
    }
}
