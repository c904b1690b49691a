//! Running child processes: their results, timeouts and process groups.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use sys::process::Child;
use sys::script::{self, GroupSignal, NotStarted, OnParentExit, Output};

use crate::event::Outcome;
use crate::settings::ScriptCommand;

/// Time for a killed script to exit. It cannot exit while it is blocked on a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// A program that succeeds within this time and leaves a process in its group has daemonised.
const DETACH_WINDOW: Duration = Duration::from_secs(1);

/// Identifies a running job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobId(u64);

/// The limits of a process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// After this time its group gets SIGTERM.
    pub(crate) limit: Option<Duration>,
    /// Time between SIGTERM, for any reason, and SIGKILL for its group.
    pub(crate) kill_after: Duration,
    /// Whether it continues if we exit.
    pub(crate) on_parent_exit: OnParentExit,
    /// Whether its output is read with [`Jobs::read_output`]; otherwise it goes to /dev/null. Not
    /// for a script that may outlive us, because its writes would fail.
    pub(crate) captures_output: bool,
    /// If it daemonises, the job lasts as long as its process group.
    pub(crate) may_detach: bool,
}

/// A process and its purpose.
#[derive(Debug)]
struct Job<P> {
    child: Child,
    /// The child has ended, and the job waits for this process of its group.
    survivor: Option<OwnedFd>,
    may_detach: bool,
    program: PathBuf,
    output: Option<Output>,
    purpose: P,
    started: Instant,
    phase: Phase,
    kill_after: Duration,
    /// How often its timeout was extended.
    postponed: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It is terminated at this time, if any.
    Running(Option<Instant>),
    /// SIGTERM was sent, SIGKILL follows at this time. `limit`: because of a timeout.
    Terminating { kill_at: Instant, limit: bool },
    /// SIGKILL was sent. A warning is logged if the process still exists at this time.
    Killed { overdue_at: Option<Instant>, limit: bool },
}

/// A job that has ended.
#[derive(Debug)]
pub(crate) struct Ended<P> {
    pub(crate) purpose: P,
    pub(crate) outcome: Outcome,
    pub(crate) took: Duration,
    /// The last line of its output, if that is read.
    pub(crate) last_line: String,
}

/// All child processes of this thread.
#[derive(Debug)]
pub(crate) struct Jobs<P> {
    jobs: BTreeMap<JobId, Job<P>>,
    next: u64,
    /// Readers of the output of programs that have ended but left a process that may still write, for
    /// example a server that a check has restarted. The program's output is not captured again until that
    /// process has ended, so there is at most one reader per program.
    background_readers: Vec<(PathBuf, Child)>,
}

impl<P> Jobs<P> {
    pub(crate) fn new() -> Self {
        Self { jobs: BTreeMap::new(), next: 0, background_readers: Vec::new() }
    }

    /// Starts a process.
    pub(crate) fn start(
        &mut self,
        command: &ScriptCommand,
        limits: Limits,
        purpose: P,
        now: Instant,
    ) -> Result<JobId, NotStarted> {
        let Limits { limit, kill_after, on_parent_exit, captures_output, may_detach } = limits;
        let program = command.program.clone();
        self.background_readers.retain_mut(|(_, reader)| matches!(reader.try_wait(), Ok(None)));
        let captures_output =
            captures_output && !self.background_readers.iter().any(|(path, _)| *path == program);
        let started = if captures_output {
            command.start_with_output(on_parent_exit)
        } else {
            command.start(on_parent_exit).map(|child| (child, None))
        };
        let (child, output) = started?;
        let id = JobId(self.next);
        self.next += 1;
        let phase = Phase::Running(limit.map(|limit| now + limit));
        let job = Job {
            child,
            survivor: None,
            may_detach,
            program,
            output,
            purpose,
            started: now,
            phase,
            kill_after,
            postponed: 0,
        };
        self.jobs.insert(id, job);
        Ok(id)
    }

    /// Descriptors that become readable when a job may have ended.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = (JobId, BorrowedFd<'_>)> {
        self.jobs.iter().map(|(id, job)| (*id, job.awaited()))
    }

    /// Descriptors that become readable when there is output for [`Jobs::read_output`].
    pub(crate) fn outputs(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.jobs.values().filter_map(|job| job.output.as_ref()).filter_map(Output::descriptor)
    }

    /// Reads the scripts' output.
    pub(crate) fn read_output(&mut self) {
        self.jobs.values_mut().filter_map(|job| job.output.as_mut()).for_each(Output::read);
    }

    /// The last line of a running job's output.
    pub(crate) fn last_line(&self, id: JobId) -> String {
        let output = self.jobs.get(&id).and_then(|job| job.output.as_ref());
        output.map(Output::last_line).unwrap_or_default()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let deadlines = self.jobs.values().filter_map(|job| match job.phase {
            Phase::Running(limit) => limit,
            Phase::Terminating { kill_at, .. } => Some(kill_at),
            Phase::Killed { overdue_at, .. } => overdue_at,
        });
        deadlines.min()
    }

    /// Extends the timeouts of running scripts by the time that the machine was stalled, at most three times each.
    pub(crate) fn postpone(&mut self, by: Duration) {
        for job in self.jobs.values_mut().filter(|job| job.postponed < 3) {
            if let Phase::Running(Some(limit)) = &mut job.phase {
                *limit += by;
                job.postponed += 1;
            }
        }
    }

    /// Sends due signals. Returns the jobs that have just timed out (they have not ended yet).
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<JobId> {
        let mut timed_out = Vec::new();
        for (id, job) in &mut self.jobs {
            match job.phase {
                Phase::Running(Some(limit)) if limit <= now => {
                    job.terminate(now, true);
                    timed_out.push(*id);
                }
                Phase::Terminating { kill_at, limit } if kill_at <= now => {
                    script::signal_group(&job.child, GroupSignal::Kill);
                    job.phase = Phase::Killed { overdue_at: Some(now + KILL_TIMEOUT), limit };
                }
                Phase::Killed { overdue_at: Some(at), limit } if at <= now => {
                    if !job.child.has_ended() {
                        let (program, pid) = (job.program.display(), job.child.id());
                        log::warn!("{program} (pid {pid}) was killed, but hangs in the kernel");
                    }
                    job.phase = Phase::Killed { overdue_at: None, limit };
                }
                _ => {}
            }
        }
        timed_out
    }

    /// Sends SIGTERM to the job's group now and SIGKILL later, unless this has been done.
    pub(crate) fn terminate(&mut self, id: JobId, now: Instant) {
        if let Some(job) = self.jobs.get_mut(&id)
            && matches!(job.phase, Phase::Running(_))
        {
            job.terminate(now, false);
        }
    }

    /// Sends SIGKILL to every group.
    pub(crate) fn kill_all(&mut self) {
        for job in self.jobs.values_mut() {
            script::signal_group(&job.child, GroupSignal::Kill);
            job.phase = Phase::Killed { overdue_at: None, limit: false };
        }
    }

    /// Returns a job that has ended; `None` if it has not.
    pub(crate) fn reap(&mut self, id: JobId, now: Instant) -> Option<Ended<P>> {
        let job = self.jobs.get_mut(&id)?;
        if !job.child.has_ended() {
            return None;
        }
        if job.awaits_group(now) {
            job.survivor = job.child.watch_group_member();
            if job.survivor.is_some() {
                return None;
            }
        }
        if !matches!(job.phase, Phase::Running(_)) {
            // Also kill what ignored SIGTERM. The ended process is not reaped yet, so its number
            // still identifies this group.
            script::signal_group(&job.child, GroupSignal::Kill);
        }
        let mut job = self.jobs.remove(&id)?;
        let mut last_line = String::new();
        if let Some(mut output) = job.output.take() {
            output.read();
            last_line = output.last_line();
            match output.leave() {
                Ok(reader) => {
                    self.background_readers.extend(reader.map(|reader| (job.program, reader)));
                }
                Err(error) => {
                    log::warn!(
                        "cannot read the output of the background processes of {}: {error}",
                        job.program.display()
                    );
                }
            }
        }
        let limit = matches!(
            job.phase,
            Phase::Terminating { limit: true, .. } | Phase::Killed { limit: true, .. }
        );
        let ended = script::reap(job.child);
        Some(Ended {
            purpose: job.purpose,
            outcome: if limit { Outcome::TimedOut } else { ended },
            took: now.saturating_duration_since(job.started),
            last_line,
        })
    }

    pub(crate) fn purpose(&self, id: JobId) -> Option<&P> {
        self.jobs.get(&id).map(|job| &job.purpose)
    }

    pub(crate) fn purposes(&self) -> impl Iterator<Item = (JobId, &P)> {
        self.jobs.iter().map(|(id, job)| (*id, &job.purpose))
    }

    /// The start time and purpose of each job.
    pub(crate) fn starts(&mut self) -> impl Iterator<Item = (Instant, &mut P)> {
        self.jobs.values_mut().map(|job| (job.started, &mut job.purpose))
    }

    /// When the job was started.
    pub(crate) fn started(&self, id: JobId) -> Option<Instant> {
        self.jobs.get(&id).map(|job| job.started)
    }

    /// How long the job has been running.
    pub(crate) fn age(&self, id: JobId, now: Instant) -> Option<Duration> {
        self.jobs.get(&id).map(|job| now.saturating_duration_since(job.started))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

impl<P> Job<P> {
    /// Whether the job continues after its child has exited, while other processes of the group are alive.
    fn awaits_group(&self, now: Instant) -> bool {
        match self.phase {
            Phase::Running(_) => {
                self.may_detach
                    && self.child.has_succeeded()
                    && (self.survivor.is_some() || now < self.started + DETACH_WINDOW)
            }
            // A wrapper exits at once on SIGTERM, while the script that it called may still have a lock to remove.
            // After a timeout the next run must not wait for that, as in Keepalived.
            Phase::Terminating { limit, .. } => !limit,
            Phase::Killed { .. } => false,
        }
    }

    /// The process whose end is awaited. SIGKILL does not reach a survivor that has left the group.
    fn awaited(&self) -> BorrowedFd<'_> {
        match &self.survivor {
            Some(survivor) if !matches!(self.phase, Phase::Killed { .. }) => survivor.as_fd(),
            _ => self.child.as_fd(),
        }
    }

    fn terminate(&mut self, now: Instant, limit: bool) {
        script::signal_group(&self.child, GroupSignal::Terminate);
        self.phase = Phase::Terminating { kill_at: now + self.kill_after, limit };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_extends_the_timeout() {
        const SECOND: Duration = Duration::from_secs(1);
        let (mut jobs, now) = (Jobs::new(), Instant::now());
        let command = ScriptCommand::new("/bin/sleep").with_args(["60"]);
        let limits = Limits {
            limit: Some(SECOND),
            kill_after: SECOND,
            on_parent_exit: OnParentExit::Terminate,
            captures_output: false,
            may_detach: false,
        };
        let id = jobs.start(&command, limits, (), now).unwrap();
        jobs.postpone(3 * SECOND);
        assert_eq!(jobs.handle_timeout(now + 3 * SECOND), []);
        assert_eq!(jobs.handle_timeout(now + 4 * SECOND), [id]);
    }
}
