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
use sys::script::{KILL_CHECK_AFTER, Obstacle, OnParentExit};

use crate::channels::Channels;
use crate::delivery::Delivery;
use crate::event::{
    DropReason, KnownTrackers, Notification, NotifyKind, Outcome, Report, Run, StateChange, Subject,
};
use crate::jobs::{Ended, JobId, Jobs, Limits};
use crate::overtaking::{Overtaking, RunId, ScriptRun};
use crate::settings::{Occasion, WorkerConfig};
use crate::trackers::{Trackers, script::ScriptTrackers};

/// Time between SIGTERM and SIGKILL for what remains at a stop.
const LAST_GRACE: Duration = Duration::from_millis(500);
/// SIGKILL comes so long after the deadline of a stop at the latest: a role has little more time than that.
const OVERTIME: Duration = Duration::from_millis(100);
/// Time between SIGTERM and SIGKILL for a notification script.
const KILL_AFTER: Duration = Duration::from_secs(2);
/// Who wakes up so late was not running: the machine was suspended, moved or overloaded.
const STANDSTILL: Duration = Duration::from_millis(100);
/// Pause before a notification is tried again for which the machine lacked a process or memory.
const SHORTAGE: Duration = Duration::from_secs(1);
/// So long after a notification script has ended, or a FIFO was told, what they have set going may end a process.
const AFTERMATH: Duration = Duration::from_secs(2);
/// A notification script that runs for longer is a service in the foreground.
const LONGEST_SCRIPT: Duration = Duration::from_secs(120);

/// Commands from the handle.
#[derive(Debug)]
pub(crate) enum Command {
    Notify(Notification),
    Reload(Box<WorkerConfig>),
    Redefine(Vec<(Subject, Notification)>),
    Stop(Duration),
    /// For a proxy that waits.
    HandedOver {
        in_vain: bool,
    },
    /// Another process is about to take our place.
    InterruptChecks,
    /// All STOP notifications have been sent.
    ConfirmStop,
}

/// Why a process was started.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// A notification script. `awaited`: the next one of the subject follows when it has ended.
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
    news: bool,
}

impl Outbox {
    pub(crate) fn new(sender: Sender<Report>, wake: Box<dyn Fn() + Send>) -> Self {
        Self { sender, wake: Arc::new(Mutex::new(wake)), news: false }
    }

    /// The outbox of another thread, to the same receiver.
    pub(crate) fn another(&self) -> Self {
        Self { sender: self.sender.clone(), wake: Arc::clone(&self.wake), news: false }
    }

    pub(crate) fn put(&mut self, report: Report) {
        // Fails only if the handle was dropped.
        let _ = self.sender.send(report);
        self.news = true;
    }

    pub(crate) fn announce(&mut self) {
        if std::mem::take(&mut self.news) {
            self.wake.lock().unwrap_or_else(PoisonError::into_inner)();
        }
    }
}

/// What a polled descriptor belongs to.
#[derive(Clone, Copy, Debug)]
enum Source {
    Bell,
    Job(JobId),
    Outputs,
    Pipes,
    Trackers,
}

/// A stop in progress.
#[derive(Clone, Copy, Debug)]
struct Stop {
    begun: Instant,
    deadline: Instant,
    /// Set when all notifications are delivered or the deadline has passed: when what was left got SIGTERM,
    /// and the number of notification scripts among it.
    ended: Option<(Instant, usize)>,
    /// Whether everything got SIGKILL.
    killed: bool,
}

impl Stop {
    /// When what has got SIGTERM gets SIGKILL. Checks have as much time as at a reload: a lock that one leaves
    /// lets it fail after the next start.
    fn kill_at(&self, terminated: Instant, checks_run: bool) -> Instant {
        let least = if checks_run { self.begun + KILL_CHECK_AFTER } else { self.begun };
        (terminated + LAST_GRACE).max(least).min(self.deadline + OVERTIME)
    }
}

pub(crate) struct Engine {
    config: WorkerConfig,
    commands: Receiver<Command>,
    bell: Arc<EventFd>,
    outbox: Outbox,
    jobs: Jobs<Purpose>,
    delivery: Delivery<ScriptRun>,
    overtaking: Overtaking,
    channels: Channels,
    scripts: ScriptTrackers,
    trackers: Trackers,
    /// The machine lacked processes or memory: when notifications are tried again.
    short_until: Option<Instant>,
    /// When a notification script ended last, or a FIFO was told.
    notified: Option<Instant>,
    /// The last process that a check has lost ended shortly after a notification.
    loss_followed: bool,
    /// Checks were interrupted, and their end is not reported yet.
    ends_checks: bool,
    /// When the first STOP came. A proxy that leaves after it is not being restarted by a script.
    first_stop: Option<Instant>,
    /// [`Report::StopDelivered`] is owed.
    confirms_stop: bool,
    stop: Option<Stop>,
}

impl Engine {
    pub(crate) fn new(
        config: WorkerConfig,
        known: &KnownTrackers,
        commands: Receiver<Command>,
        bell: Arc<EventFd>,
        outbox: Outbox,
    ) -> Self {
        let mut engine = Self {
            config: WorkerConfig::default(),
            commands,
            bell,
            outbox,
            jobs: Jobs::new(),
            delivery: Delivery::new(),
            overtaking: Overtaking::default(),
            channels: Channels::default(),
            scripts: ScriptTrackers::default(),
            trackers: Trackers::default(),
            short_until: None,
            notified: None,
            loss_followed: false,
            ends_checks: false,
            first_stop: None,
            confirms_stop: false,
            stop: None,
        };
        engine.configure(config, known, Instant::now());
        engine
    }

    /// Runs until a stop is complete. `only_checks` is called if that waits for nothing but the end of checks.
    pub(crate) fn run(mut self, only_checks: impl FnOnce()) {
        let mut only_checks = Some(only_checks);
        loop {
            self.take_commands();
            let now = Instant::now();
            self.handle_timeout(now);
            if self.ends_checks && !self.checks_run() {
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
            if let Some(tell) = only_checks.take_if(|_| self.awaits_only_checks()) {
                tell();
            }
            self.outbox.announce();
            let due = self.deadline(now);
            let ready = self.wait(due.map(|at| at.saturating_duration_since(now)));
            let woken = Instant::now();
            let late = due.map_or(Duration::ZERO, |due| woken.saturating_duration_since(due));
            if late >= STANDSTILL {
                self.jobs.postpone(lost_time(woken - now, late));
            }
            for source in ready {
                self.serve(source);
            }
        }
        let unfinished_scripts = self.stop.and_then(|stop| stop.ended).map_or(0, |(_, left)| left);
        let unread_lines = self.channels.pipes.left_behind();
        self.outbox.put(Report::Stopped { unfinished_scripts, unread_lines });
        self.outbox.announce();
    }

    fn take_commands(&mut self) {
        loop {
            match self.commands.try_recv() {
                Ok(Command::Notify(notification)) => self.deliver(&notification),
                Ok(Command::Reload(config)) if self.stop.is_none() => {
                    let config = WorkerConfig { occasion: Occasion::Reload, ..*config };
                    self.configure(config, &KnownTrackers::new(), Instant::now());
                }
                Ok(Command::Reload(_)) => {}
                Ok(Command::Redefine(subjects)) => self.overtaking.redefine(subjects),
                Ok(Command::Stop(within)) => self.begin_stop(within),
                Ok(Command::HandedOver { in_vain }) => {
                    self.trackers.handed_over(in_vain, &mut self.outbox, Instant::now());
                }
                Ok(Command::InterruptChecks) => {
                    self.scripts.interrupt(&mut self.jobs, Instant::now());
                    self.ends_checks = true;
                }
                Ok(Command::ConfirmStop) => self.confirms_stop = true,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    // The handle was dropped without a stop: nobody waits for us.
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
        if notification.happening == StateChange::Vrrp(NotifyKind::Stop) {
            self.first_stop.get_or_insert(now);
        }
        if notification.fifo && !self.config.channels.fifos.is_empty() {
            self.channels.tell(notification, &mut self.jobs, &mut self.outbox, now);
            self.notified = Some(now);
        }
        for run in self.overtaking.notified(notification) {
            self.enqueue(&notification.subject, run);
        }
        if notification.happening == StateChange::Removed {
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

    /// The role counts the scripts that it has sent, and a repeat is none of them.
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
        self.trackers.script_runs(latest.map(|started| started + self.patience()));
        self.advance_stop(now);
    }

    fn checks_run(&self) -> bool {
        self.jobs.purposes().any(|(_, it)| matches!(it, Purpose::Tracker(_)))
    }

    /// When the youngest of the notification scripts that run was started.
    fn latest_notification(&self) -> Option<Instant> {
        let scripts = self.jobs.purposes().filter(|(_, it)| matches!(it, Purpose::Notify { .. }));
        scripts.filter_map(|(id, _)| self.jobs.started(id)).max()
    }

    /// Whether the scripts of STOP have ended. Those of earlier states may run on.
    fn has_delivered_stop(&self) -> bool {
        self.delivery.is_idle()
            && self.first_stop.is_none_or(|at| self.latest_notification() < Some(at))
    }

    /// How long a notification script may hold up others. At a stop there is little time for those that follow.
    fn patience(&self) -> Duration {
        let patience = self.config.limits.patience;
        self.stop.map_or(patience, |stop| patience.min((stop.deadline - stop.begun) / 4))
    }

    fn start_notifications(&mut self, now: Instant) {
        let (patience, stops) = (self.patience(), self.stop.is_some());
        for (started, purpose) in self.jobs.starts() {
            if let Purpose::Notify { subject, awaited, .. } = purpose
                && *awaited
                && (stops || self.delivery.has_waiting(subject))
                && started + patience <= now
            {
                *awaited = false;
                self.delivery.finished(subject);
            }
        }
        self.short_until = self.short_until.filter(|at| *at > now);
        while self.short_until.is_none()
            && let Some((subject, run)) = self.delivery.next(self.config.limits.parallel, now)
        {
            self.start_notification(subject, run, now);
        }
    }

    fn start_notification(&mut self, subject: Subject, run: ScriptRun, now: Instant) {
        let (id, program) = (run.id, run.command.program.clone());
        // As in Keepalived, no script of VRRP waits for another one: a takeover must not be delayed.
        let awaited = !matches!(subject, Subject::Instance(_) | Subject::Group(_));
        let purpose = Purpose::Notify { id, subject: subject.clone(), program, awaited };
        let terms = Limits {
            limit: None,
            kill_after: KILL_AFTER,
            on_parent_exit: OnParentExit::Continue,
            heard: false,
            may_detach: false,
        };
        match self.jobs.start(&run.command, terms, purpose, now) {
            Ok(_) => {
                if !awaited {
                    self.delivery.finished(&subject);
                }
                self.report_dequeued(&subject, &run);
            }
            Err(error) if error.obstacle == Obstacle::Shortage => {
                log::error!("{}; retrying", error.reason);
                self.delivery.put_back(&subject, run);
                self.short_until = Some(now + SHORTAGE);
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
        let stop = Stop { begun: now, deadline, ended: None, killed: false };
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
            && stop.ended.is_some_and(|(at, _)| stop.kill_at(at, self.checks_run()) <= now)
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

    /// Whether all notifications have been delivered. A script that was running on when the stop began may be a
    /// service in the foreground: nobody waits for its end.
    fn has_notified(&self) -> bool {
        let begun = self.stop.map_or_else(Instant::now, |stop| stop.begun);
        let is_fresh = |id| self.jobs.age(id, begun) < Some(self.config.limits.patience);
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
        let patience_ends = stop.deadline + 2 * LAST_GRACE;
        (self.has_notified() && self.jobs.is_empty())
            || (stop.killed && Instant::now() >= patience_ends)
    }

    fn deadline(&self, now: Instant) -> Option<Instant> {
        let stop = self.stop.map(|stop| match stop.ended {
            None => stop.deadline,
            Some((at, _)) if !stop.killed => stop.kill_at(at, self.checks_run()),
            Some(_) => stop.deadline + 2 * LAST_GRACE,
        });
        let next = match self.short_until {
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

    /// When the notification scripts that hold up others, or a stop, cease to do so.
    fn awaited(&self) -> impl Iterator<Item = Instant> {
        let patience = self.patience();
        self.jobs.purposes().filter_map(move |(id, purpose)| {
            let Purpose::Notify { subject, awaited: true, .. } = purpose else { return None };
            let holds_up = self.stop.is_some() || self.delivery.has_waiting(subject);
            self.jobs.started(id).filter(|_| holds_up).map(|started| started + patience)
        })
    }

    /// Polls all descriptors for at most `wait`.
    fn wait(&self, wait: Option<Duration>) -> Vec<Source> {
        let mut sources = vec![Source::Bell];
        let mut fds = vec![PollFd::new(self.bell.as_fd(), PollFlags::POLLIN)];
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
            Source::Bell => {
                // The eventfd only ends the wait; the commands are in the queue.
                let _ = self.bell.read();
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
                // A restart by `notify_master` must not be a failure each time: no node would stay MASTER.
                if !lost.is_empty() && !self.blames_notification(now) {
                    lost.iter().for_each(|script| self.scripts.look_soon(script, now));
                }
            }
        }
    }

    /// Whether a process that has just ended is taken for the work of a notification: while its script runs, and
    /// shortly afterwards if that was so the last time too.
    fn blames_notification(&mut self, now: Instant) -> bool {
        let follows = self.notified.is_some_and(|at| now < at + AFTERMATH);
        let followed = std::mem::replace(&mut self.loss_followed, follows);
        follows && followed
            || self.latest_notification().is_some_and(|at| now < at + LONGEST_SCRIPT)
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

/// How long the machine stood still, if a wait ended that late. It may have begun before the end was due, but
/// who is late by a moment has not slept for a minute.
fn lost_time(waited: Duration, late: Duration) -> Duration {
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
    fn a_moment_of_lateness_does_not_give_a_long_wait_back() {
        let lost = |waited, late| {
            lost_time(Duration::from_millis(waited), Duration::from_millis(late)).as_millis()
        };
        assert_eq!(lost(60_100, 100), 200);
        assert_eq!(lost(5000, 4000), 5000);
    }
}
