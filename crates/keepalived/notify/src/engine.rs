//! The worker's event loop.
//!
//! Everything runs on one thread. The parts (`channels`, `delivery`, `jobs`, `overtaking`, `trackers`) are
//! independent of each other; this file connects them.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::EventFd;
use sys::queue::Sender;
use sys::script::{KILL_CHECK_AFTER, OnParentExit, StartFailure};

use crate::channels::Channels;
use crate::delivery::Delivery;
use crate::event::{
    DropReason, KnownTrackers, Notification, NotifyKind, Outcome, Report, Run, StateChange, Subject,
};
use crate::jobs::{Ended, JobId, Jobs, Limits};
use crate::overtaking::{Overtaking, RunId, ScriptRun};
use crate::settings::{ConfigReason, WorkerConfig};
use crate::trackers::{Trackers, script::ScriptTrackers};

/// Time between SIGTERM and SIGKILL for the processes that remain at a stop.
const STOP_KILL_AFTER: Duration = Duration::from_millis(500);
/// The latest SIGKILL after the deadline of a stop. The role itself is killed soon afterwards.
const MAX_STOP_OVERRUN: Duration = Duration::from_millis(100);
/// Time between SIGTERM and SIGKILL for a notification script.
const KILL_AFTER: Duration = Duration::from_secs(2);
/// A wake-up this late means that the thread was stalled: the machine was suspended, migrated or overloaded.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// Delay before a script is retried that could not be started for lack of processes or memory.
const SHORTAGE_RETRY: Duration = Duration::from_secs(1);
/// A process that exits within this time after a notify script or a FIFO line may have been ended by the notification.
const NOTIFY_EFFECT_WINDOW: Duration = Duration::from_secs(2);
/// A notification script that runs longer is assumed to be a foreground service.
const MAX_SCRIPT_TIME: Duration = Duration::from_secs(120);

/// Commands from the handle.
#[derive(Debug)]
pub(crate) enum Command {
    Notify(Notification),
    Reload(Box<WorkerConfig>),
    Redefine(Vec<(Subject, Notification)>),
    Stop(Duration),
    /// The handover for a stopping proxy has finished.
    HandedOver {
        still_master: bool,
    },
    /// This process is about to be replaced.
    InterruptChecks,
    /// All STOP notifications have been sent.
    ConfirmStop,
}

/// Why a process was started.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// A notification script. `awaited`: the subject's next script starts when this one has ended.
    Notify { id: RunId, subject: Subject, program: PathBuf, awaited: bool },
    /// A run of the script tracker with this serial number.
    Tracker(u64),
    /// The reader of the FIFO with this serial number.
    Reader(u64),
}

/// Collects the parts' reports, and sends them once per turn of the loop.
pub(crate) struct Outbox {
    sender: Sender<Report>,
    wake: Arc<Mutex<Box<dyn Fn() + Send>>>,
    has_reports: bool,
}

impl Outbox {
    pub(crate) fn new(sender: Sender<Report>, wake: Box<dyn Fn() + Send>) -> Self {
        Self { sender, wake: Arc::new(Mutex::new(wake)), has_reports: false }
    }

    /// An outbox for another thread, with the same receiver.
    pub(crate) fn duplicate(&self) -> Self {
        Self { sender: self.sender.clone(), wake: Arc::clone(&self.wake), has_reports: false }
    }

    pub(crate) fn put(&mut self, report: Report) {
        // Fails only if the handle was dropped.
        let _ = self.sender.send(report);
        self.has_reports = true;
    }

    pub(crate) fn wake_receiver(&mut self) {
        if std::mem::take(&mut self.has_reports) {
            self.wake.lock().unwrap_or_else(PoisonError::into_inner)();
        }
    }
}

/// What a polled descriptor belongs to.
#[derive(Clone, Copy, Debug)]
enum Source {
    Wakeup,
    Job(JobId),
    Outputs,
    Pipes,
    Trackers,
}

/// A stop in progress.
#[derive(Clone, Copy, Debug)]
struct Stop {
    started_at: Instant,
    deadline: Instant,
    /// Set when all notifications are delivered or the deadline has passed: when the remaining processes got SIGTERM,
    /// and the number of notification scripts among them.
    ended: Option<(Instant, usize)>,
    /// Whether everything got SIGKILL.
    killed: bool,
}

impl Stop {
    /// When the terminated processes get SIGKILL. Checks get as much time as at a reload, because a stale lock would
    /// make them fail after the next start.
    fn kill_at(&self, terminated: Instant, checks_running: bool) -> Instant {
        let earliest =
            if checks_running { self.started_at + KILL_CHECK_AFTER } else { self.started_at };
        (terminated + STOP_KILL_AFTER).max(earliest).min(self.deadline + MAX_STOP_OVERRUN)
    }
}

pub(crate) struct Engine {
    config: WorkerConfig,
    commands: Receiver<Command>,
    wakeup: Arc<EventFd>,
    outbox: Outbox,
    jobs: Jobs<Purpose>,
    delivery: Delivery<ScriptRun>,
    overtaking: Overtaking,
    channels: Channels,
    scripts: ScriptTrackers,
    trackers: Trackers,
    /// When notifications are retried after a shortage of processes or memory.
    retry_at: Option<Instant>,
    /// When the last notification script ended, or the last FIFO line was written.
    notified: Option<Instant>,
    /// The previous exit of a checked process came shortly after a notification.
    last_exit_followed_notify: bool,
    /// Checks were interrupted, and their end is not reported yet.
    ends_checks: bool,
    /// The time of the first STOP notification. A proxy that stops after it is not being restarted by a script.
    first_stop: Option<Instant>,
    /// [`Report::StopDelivered`] was requested and not sent yet.
    confirms_stop: bool,
    stop: Option<Stop>,
}

impl Engine {
    pub(crate) fn new(
        config: WorkerConfig,
        known: &KnownTrackers,
        commands: Receiver<Command>,
        wakeup: Arc<EventFd>,
        outbox: Outbox,
    ) -> Self {
        let mut engine = Self {
            config: WorkerConfig::default(),
            commands,
            wakeup,
            outbox,
            jobs: Jobs::new(),
            delivery: Delivery::new(),
            overtaking: Overtaking::default(),
            channels: Channels::default(),
            scripts: ScriptTrackers::default(),
            trackers: Trackers::default(),
            retry_at: None,
            notified: None,
            last_exit_followed_notify: false,
            ends_checks: false,
            first_stop: None,
            confirms_stop: false,
            stop: None,
        };
        engine.configure(config, known, Instant::now());
        engine
    }

    /// Runs until a stop is complete. `only_checks` is called once the stop is waiting only for checks to end.
    pub(crate) fn run(mut self, only_checks: impl FnOnce()) {
        let mut only_checks = Some(only_checks);
        loop {
            self.take_commands();
            let now = Instant::now();
            self.handle_timeout(now);
            if self.ends_checks && !self.checks_running() {
                self.ends_checks = false;
                self.outbox.put(Report::ChecksEnded);
            }
            if self.confirms_stop && self.has_delivered_stop() {
                self.confirms_stop = false;
                self.outbox.put(Report::StopDelivered);
            }
            if self.is_done() {
                break;
            }
            if let Some(callback) = only_checks.take_if(|_| self.awaits_only_checks()) {
                callback();
            }
            self.outbox.wake_receiver();
            let due = self.deadline(now);
            let ready = self.wait(due.map(|at| at.saturating_duration_since(now)));
            let woken = Instant::now();
            let late = due.map_or(Duration::ZERO, |due| woken.saturating_duration_since(due));
            if late >= STALL_THRESHOLD {
                self.jobs.postpone(stall_duration(woken - now, late));
            }
            for source in ready {
                self.serve(source);
            }
        }
        let unfinished_scripts = self.stop.and_then(|stop| stop.ended).map_or(0, |(_, left)| left);
        let unread_lines = self.channels.pipes.left_behind();
        self.outbox.put(Report::Stopped { unfinished_scripts, unread_lines });
        self.outbox.wake_receiver();
    }

    fn take_commands(&mut self) {
        loop {
            match self.commands.try_recv() {
                Ok(Command::Notify(notification)) => self.deliver(&notification),
                Ok(Command::Reload(config)) if self.stop.is_none() => {
                    let config = WorkerConfig { reason: ConfigReason::Reload, ..*config };
                    self.configure(config, &KnownTrackers::new(), Instant::now());
                }
                Ok(Command::Reload(_)) => {}
                Ok(Command::Redefine(subjects)) => self.overtaking.redefine(subjects),
                Ok(Command::Stop(within)) => self.begin_stop(within),
                Ok(Command::HandedOver { still_master }) => {
                    self.trackers.handed_over(still_master, &mut self.outbox, Instant::now());
                }
                Ok(Command::InterruptChecks) => {
                    self.scripts.interrupt(&mut self.jobs, Instant::now());
                    self.ends_checks = true;
                }
                Ok(Command::ConfirmStop) => self.confirms_stop = true,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    // The handle was dropped without a stop, so end at once.
                    if self.stop.is_none() {
                        self.begin_stop(Duration::ZERO);
                    }
                    break;
                }
            }
        }
    }

    fn configure(&mut self, config: WorkerConfig, known: &KnownTrackers, now: Instant) {
        self.channels.configure(&config.channels, &mut self.jobs, now);
        self.scripts.configure(&config, known, &mut self.jobs, &mut self.outbox, now);
        self.trackers.configure(&config, known, &mut self.outbox, now);
        self.config = config;
    }

    fn deliver(&mut self, notification: &Notification) {
        let now = Instant::now();
        if notification.change == StateChange::Vrrp(NotifyKind::Stop) {
            self.first_stop.get_or_insert(now);
        }
        if notification.fifo && !self.config.channels.fifos.is_empty() {
            self.channels.send(notification, &mut self.jobs, &mut self.outbox, now);
            self.notified = Some(now);
        }
        for run in self.overtaking.notified(notification) {
            self.enqueue(&notification.subject, run);
        }
        if notification.change == StateChange::Removed {
            self.delivery.let_finish(&notification.subject, now);
        }
    }

    fn enqueue(&mut self, subject: &Subject, run: ScriptRun) {
        if let Some((subject, run)) = self.delivery.push(subject, run, self.config.limits.queue) {
            self.drop_script(subject, run, DropReason::QueueFull);
        }
    }

    fn drop_script(&mut self, subject: Subject, run: ScriptRun, reason: DropReason) {
        self.overtaking.cancelled(run.id);
        self.report_dequeued(&subject, &run);
        self.outbox.put(Report::ScriptDropped { subject, program: run.command.program, reason });
    }

    /// The role counts only the scripts that it has sent, which excludes repeats.
    fn report_dequeued(&mut self, subject: &Subject, run: &ScriptRun) {
        if !run.is_repeat {
            self.outbox.put(Report::ScriptDequeued(subject.clone()));
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        for id in self.jobs.handle_timeout(now) {
            // A tracker script that times out has failed now, not only when it has exited.
            if let Some(Purpose::Tracker(serial)) = self.jobs.purpose(id) {
                let serial = *serial;
                let run = Run {
                    outcome: Outcome::TimedOut,
                    took: Some(self.jobs.age(id, now).unwrap_or_default()),
                    reason: String::new(),
                };
                self.scripts.output(serial, &run, self.jobs.last_line(id), &mut self.outbox);
                self.scripts.result(serial, run, &self.trackers, &mut self.outbox);
            }
        }
        if self.stop.is_none() {
            self.scripts.start_due(&mut self.jobs, &mut self.trackers, &mut self.outbox, now);
            self.trackers.handle_timeout(now, &mut self.outbox);
        }
        self.channels.pipes.handle_timeout(&mut self.jobs, &mut self.outbox, now);
        self.start_notifications(now);
        let latest = self.latest_notification().filter(|_| self.first_stop.is_none());
        self.trackers.script_runs(latest.map(|started| started + self.max_blocking()));
        self.advance_stop(now);
    }

    fn checks_running(&self) -> bool {
        self.jobs.purposes().any(|(_, it)| matches!(it, Purpose::Tracker(_)))
    }

    /// The start time of the most recent running notification script.
    fn latest_notification(&self) -> Option<Instant> {
        let scripts = self.jobs.purposes().filter(|(_, it)| matches!(it, Purpose::Notify { .. }));
        scripts.filter_map(|(id, _)| self.jobs.started(id)).max()
    }

    /// Whether the STOP scripts have ended. Scripts of earlier states may still be running.
    fn has_delivered_stop(&self) -> bool {
        self.delivery.is_idle()
            && self.first_stop.is_none_or(|at| self.latest_notification() < Some(at))
    }

    /// How long a notification script may block the next one. During a stop the limit is shorter.
    fn max_blocking(&self) -> Duration {
        let max_blocking = self.config.limits.max_blocking;
        self.stop
            .map_or(max_blocking, |stop| max_blocking.min((stop.deadline - stop.started_at) / 4))
    }

    fn start_notifications(&mut self, now: Instant) {
        let (max_blocking, stops) = (self.max_blocking(), self.stop.is_some());
        for (started, purpose) in self.jobs.starts() {
            if let Purpose::Notify { subject, awaited, .. } = purpose
                && *awaited
                && (stops || self.delivery.has_waiting(subject))
                && started + max_blocking <= now
            {
                *awaited = false;
                self.delivery.finished(subject);
            }
        }
        self.retry_at = self.retry_at.filter(|at| *at > now);
        while self.retry_at.is_none()
            && let Some((subject, run)) = self.delivery.next(self.config.limits.parallel, now)
        {
            self.start_notification(subject, run, now);
        }
    }

    fn start_notification(&mut self, subject: Subject, run: ScriptRun, now: Instant) {
        let (id, program) = (run.id, run.command.program.clone());
        // As in Keepalived, VRRP scripts do not wait for each other, so that a takeover is not delayed.
        let awaited = !matches!(subject, Subject::Instance(_) | Subject::Group(_));
        let purpose = Purpose::Notify { id, subject: subject.clone(), program, awaited };
        let limits = Limits {
            limit: None,
            kill_after: KILL_AFTER,
            on_parent_exit: OnParentExit::Continue,
            captures_output: false,
            may_detach: false,
        };
        match self.jobs.start(&run.command, limits, purpose, now) {
            Ok(_) => {
                if !awaited {
                    self.delivery.finished(&subject);
                }
                self.report_dequeued(&subject, &run);
            }
            Err(error) if error.kind == StartFailure::Shortage => {
                log::error!("{}; retrying", error.reason);
                self.delivery.put_back(&subject, run);
                self.retry_at = Some(now + SHORTAGE_RETRY);
            }
            Err(error) => {
                self.delivery.finished(&subject);
                self.overtaking.cancelled(id);
                self.report_dequeued(&subject, &run);
                self.outbox.put(Report::ScriptFinished {
                    subject,
                    program: run.command.program,
                    outcome: Outcome::NotStarted(error.reason),
                    took: Duration::ZERO,
                });
            }
        }
    }

    fn begin_stop(&mut self, within: Duration) {
        let now = Instant::now();
        let deadline = now + within;
        let stop = Stop { started_at: now, deadline, ended: None, killed: false };
        if self.stop.is_none() {
            self.scripts.stop(&mut self.jobs, now);
            self.trackers = Trackers::default();
        }
        self.channels.pipes.retire_all(deadline, now);
        self.stop = Some(stop);
    }

    fn advance_stop(&mut self, now: Instant) {
        let Some(mut stop) = self.stop else { return };
        if stop.ended.is_none() && (now >= stop.deadline || self.has_notified()) {
            stop.ended = Some((now, self.end_jobs(now)));
        }
        if !stop.killed
            && stop.ended.is_some_and(|(at, _)| stop.kill_at(at, self.checks_running()) <= now)
        {
            self.jobs.kill_all();
            stop.killed = true;
        }
        self.stop = Some(stop);
    }

    /// Drops all queued notifications and terminates all processes. Returns the number of notification scripts.
    fn end_jobs(&mut self, now: Instant) -> usize {
        let waiting = self.delivery.take_waiting();
        let mut count = waiting.len();
        for (subject, run) in waiting {
            self.drop_script(subject, run, DropReason::Deadline);
        }
        // The scripts that are terminated now must not start others.
        self.overtaking = Overtaking::default();
        let running: Vec<(JobId, bool)> = self
            .jobs
            .purposes()
            .map(|(id, purpose)| (id, matches!(purpose, Purpose::Notify { .. })))
            .collect();
        for (id, notifies) in running {
            count += usize::from(notifies);
            self.jobs.terminate(id, now);
        }
        count
    }

    /// Whether all notifications have been delivered. A long-running script from before the stop may be a foreground
    /// service, so it is not waited for.
    fn has_notified(&self) -> bool {
        let started_at = self.stop.map_or_else(Instant::now, |stop| stop.started_at);
        let is_fresh = |id| self.jobs.age(id, started_at) < Some(self.config.limits.max_blocking);
        let is_awaited = |(id, purpose)| matches!(purpose, &Purpose::Notify { .. }) && is_fresh(id);
        self.delivery.is_idle()
            && self.channels.pipes.is_idle()
            && !self.jobs.purposes().any(is_awaited)
    }

    fn awaits_only_checks(&self) -> bool {
        self.stop.is_some()
            && self.has_notified()
            && self.jobs.purposes().all(|(_, it)| matches!(it, Purpose::Tracker(_)))
    }

    fn is_done(&self) -> bool {
        let Some(stop) = self.stop else { return false };
        // Killed processes end at once, unless they hang in the kernel: do not wait for those.
        let give_up_at = stop.deadline + 2 * STOP_KILL_AFTER;
        (self.has_notified() && self.jobs.is_empty())
            || (stop.killed && Instant::now() >= give_up_at)
    }

    fn deadline(&self, now: Instant) -> Option<Instant> {
        let stop = self.stop.map(|stop| match stop.ended {
            None => stop.deadline,
            Some((at, _)) if !stop.killed => stop.kill_at(at, self.checks_running()),
            Some(_) => stop.deadline + 2 * STOP_KILL_AFTER,
        });
        let next = match self.retry_at {
            None => self.delivery.deadline(self.config.limits.parallel, now),
            again => again,
        };
        let awaited = self.awaited().min();
        let trackers = if self.stop.is_none() {
            [self.scripts.deadline(), self.trackers.deadline()]
        } else {
            [None, None]
        };
        [stop, next, awaited, self.jobs.deadline(), self.channels.pipes.deadline(now)]
            .into_iter()
            .chain(trackers)
            .flatten()
            .min()
    }

    /// When each notification script that blocks another script or a stop reaches its time limit.
    fn awaited(&self) -> impl Iterator<Item = Instant> {
        let max_blocking = self.max_blocking();
        self.jobs.purposes().filter_map(move |(id, purpose)| {
            let Purpose::Notify { subject, awaited: true, .. } = purpose else { return None };
            let is_blocking = self.stop.is_some() || self.delivery.has_waiting(subject);
            self.jobs.started(id).filter(|_| is_blocking).map(|started| started + max_blocking)
        })
    }

    /// Polls all descriptors for at most `wait`.
    fn wait(&self, wait: Option<Duration>) -> Vec<Source> {
        let mut sources = vec![Source::Wakeup];
        let mut fds = vec![PollFd::new(self.wakeup.as_fd(), PollFlags::POLLIN)];
        let mut add = |source, fd, flags| {
            sources.push(source);
            fds.push(PollFd::new(fd, flags));
        };
        for (id, fd) in self.jobs.descriptors() {
            add(Source::Job(id), fd, PollFlags::POLLIN);
        }
        for fd in self.jobs.outputs() {
            add(Source::Outputs, fd, PollFlags::POLLIN);
        }
        for fd in self.channels.pipes.descriptors() {
            add(Source::Pipes, fd, PollFlags::POLLOUT);
        }
        if self.stop.is_none() {
            for fd in self.trackers.descriptors() {
                add(Source::Trackers, fd, PollFlags::POLLIN);
            }
        }
        // If polling fails or is interrupted, the loop just checks everything.
        let _ = poll(&mut fds, poll_timeout(wait));
        let ready = fds.iter().map(|fd| fd.any().unwrap_or(false));
        sources.iter().zip(ready).filter_map(|(source, ready)| ready.then_some(*source)).collect()
    }

    fn serve(&mut self, source: Source) {
        let now = Instant::now();
        match source {
            Source::Wakeup => {
                // The eventfd only ends the wait; the commands are in the queue.
                let _ = self.wakeup.read();
            }
            Source::Job(id) => {
                if let Some(ended) = self.jobs.reap(id, now) {
                    self.job_ended(ended, now);
                }
            }
            Source::Outputs => self.jobs.read_output(),
            Source::Pipes => self.channels.pipes.flush(&mut self.outbox),
            Source::Trackers => {
                self.trackers.serve(&mut self.outbox, now);
                let lost = self.trackers.lost_processes();
                // A restart by `notify_master` must not count as a failure each time, or no node would stay MASTER.
                if !lost.is_empty() && !self.is_caused_by_notification(now) {
                    lost.iter().for_each(|script| self.scripts.check_soon(script, now));
                }
            }
        }
    }

    /// Whether a process that has just exited is attributed to a notification: while a script runs, and shortly
    /// afterwards if the previous exit also followed one.
    fn is_caused_by_notification(&mut self, now: Instant) -> bool {
        let follows = self.notified.is_some_and(|at| now < at + NOTIFY_EFFECT_WINDOW);
        let followed = std::mem::replace(&mut self.last_exit_followed_notify, follows);
        follows && followed
            || self.latest_notification().is_some_and(|at| now < at + MAX_SCRIPT_TIME)
    }

    fn job_ended(&mut self, ended: Ended<Purpose>, now: Instant) {
        let Ended { purpose, outcome, took, last_line } = ended;
        match purpose {
            Purpose::Notify { id, subject, program, awaited } => {
                self.notified = Some(now);
                if awaited {
                    self.delivery.finished(&subject);
                }
                for (subject, run) in self.overtaking.ended(id) {
                    log::info!(
                        "{subject}: running {} again, because {} for an earlier state ended after it",
                        run.command.program.display(),
                        program.display()
                    );
                    self.enqueue(&subject, run);
                }
                self.outbox.put(Report::ScriptFinished { subject, program, outcome, took });
            }
            Purpose::Tracker(serial) => {
                let run = Run { outcome, took: Some(took), reason: String::new() };
                self.scripts.output(serial, &run, last_line, &mut self.outbox);
                self.scripts.ended(serial, run, &self.trackers, &mut self.outbox, now);
            }
            Purpose::Reader(serial) => {
                self.channels.pipes.reader_ended(serial, outcome, took, &mut self.outbox, now);
            }
        }
    }
}

/// Estimates how long the machine was stalled. The stall may have started before the deadline, but a small delay must
/// not count a long wait as stalled.
fn stall_duration(waited: Duration, late: Duration) -> Duration {
    waited.min(late * 2)
}

/// Converts a duration for `poll`; rounded up, so that the deadline has passed afterwards.
pub(crate) fn poll_timeout(wait: Option<Duration>) -> PollTimeout {
    match wait {
        None => PollTimeout::NONE,
        Some(wait) => {
            let ms = wait.as_nanos().div_ceil(1_000_000);
            PollTimeout::try_from(i32::try_from(ms).unwrap_or(i32::MAX)).unwrap_or(PollTimeout::MAX)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_delay_does_not_count_a_long_wait_as_stalled() {
        let lost = |waited, late| {
            stall_duration(Duration::from_millis(waited), Duration::from_millis(late)).as_millis()
        };
        assert_eq!(lost(60_100, 100), 200);
        assert_eq!(lost(5000, 4000), 5000);
    }
}
