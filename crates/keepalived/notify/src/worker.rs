//! The worker: a thread that runs scripts, FIFOs and trackers, and a handle to it that never
//! blocks.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};
use sys::queue;

use crate::engine::{Command, Engine, Outbox};
use crate::event::{KnownTrackers, Notification, Report, Subject};
use crate::settings::WorkerConfig;

/// Stack size; a daemon that locks its memory pays for every page.
const STACK: usize = 256 * 1024;

/// The handle to the worker thread. Its methods only queue a message and wake the thread, without
/// waiting. Dropping it without [`Worker::stop`] ends the worker at once.
pub struct Worker {
    commands: Sender<Command>,
    reports: queue::Receiver<Report>,
    only_checks: Receiver<()>,
    // Dropped after the queue, so that the worker sees the closed queue when it wakes.
    wakeup: WakeUp,
    thread: JoinHandle<()>,
}

struct WakeUp(Arc<EventFd>);

impl Worker {
    /// Starts the thread, its FIFOs and its trackers.
    ///
    /// `wake` is called on the worker's thread when there are reports; it must not block (it
    /// usually writes to an eventfd).
    ///
    /// The thread inherits the caller's scheduling and signal mask: call this before the caller
    /// becomes a real-time thread, and with signals blocked if another part reads them.
    ///
    /// # Errors
    /// The thread or its wake-up descriptor cannot be created. Errors of FIFOs and trackers are
    /// reported instead.
    pub fn start(config: WorkerConfig, wake: Box<dyn Fn() + Send>) -> io::Result<Self> {
        Self::resume(config, KnownTrackers::new(), wake)
    }

    /// Starts the worker after a crash of an earlier process. `known` are the trackers' last states, which stay active
    /// and are not reported again until they change: `init_fail` and `init_file` apply only to a first start.
    pub fn resume(
        config: WorkerConfig,
        known: KnownTrackers,
        wake: Box<dyn Fn() + Send>,
    ) -> io::Result<Self> {
        let (commands, inbox) = channel();
        let (outbox, reports) = queue::channel();
        let (only_checks_sender, only_checks) = channel();
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let wakeup = Arc::new(EventFd::from_value_and_flags(0, flags)?);
        let worker_wakeup = Arc::clone(&wakeup);
        let thread = std::thread::Builder::new()
            .name("notify".to_owned())
            .stack_size(STACK)
            .spawn(move || {
                let engine =
                    Engine::new(config, &known, inbox, worker_wakeup, Outbox::new(outbox, wake));
                engine.run(move || {
                    // Fails only if the handle was dropped.
                    let _ = only_checks_sender.send(());
                });
            })?;
        Ok(Self { commands, reports, only_checks, wakeup: WakeUp(wakeup), thread })
    }

    /// Sends a notification to scripts and FIFOs.
    pub fn notify(&self, notification: Notification) {
        self.send(Command::Notify(notification));
    }

    /// Sends several notifications, and wakes the thread once.
    pub fn notify_all(&self, notifications: impl Iterator<Item = Notification>) {
        let mut has_sent = false;
        for notification in notifications {
            has_sent |= self.commands.send(Command::Notify(notification)).is_ok();
        }
        if has_sent {
            let _ = self.wakeup.0.write(1);
        }
    }

    /// Applies a new configuration: equal FIFOs and trackers are not touched, changed trackers
    /// restart with their current state.
    pub fn reload(&self, config: WorkerConfig) {
        self.send(Command::Reload(Box::new(config)));
    }

    /// Updates the scripts that run again if one of an earlier state ends late. Each pair has a subject's name before a
    /// reload, and the notification that its current state would get now.
    pub fn redefine(&self, subjects: Vec<(Subject, Notification)>) {
        self.send(Command::Redefine(subjects));
    }

    /// Stops the worker: trackers at once, while queued notifications are delivered for at most
    /// `deadline`; a tenth of a second later the remaining processes are killed. [`Report::Stopped`] is
    /// the last report. Another call sets a new deadline.
    pub fn stop(&self, deadline: Duration) {
        self.send(Command::Stop(deadline));
    }

    /// Releases the stopping proxy ([`Report::ProxyStopping`]) after the handover. `still_master`: an instance is still
    /// MASTER.
    pub fn handed_over(&self, still_master: bool) {
        self.send(Command::HandedOver { still_master });
    }

    /// Requests [`Report::StopDelivered`] once the STOP notifications that were sent are in the FIFOs, and their
    /// scripts have ended.
    pub fn confirm_stop(&self) {
        self.send(Command::ConfirmStop);
    }

    /// Ends the running checks with all their processes, because this process is about to be replaced. If it is not,
    /// checks resume shortly.
    pub fn interrupt_checks(&self) {
        self.send(Command::InterruptChecks);
    }

    /// The next report, if any.
    pub fn try_report(&self) -> Option<Report> {
        self.reports.try_recv().ok()
    }

    /// Whether the thread has ended: after a stop, or because of a bug (a panic), after which a new
    /// worker may be started.
    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// After [`Worker::stop`]: waits until notification scripts and readers have ended. Returns whether checks are
    /// still ending then.
    pub fn await_notifications(&self) -> bool {
        self.only_checks.recv().is_ok()
    }

    /// Waits until the thread has ended. Call [`Worker::stop`] first; otherwise it stops at once.
    pub fn join(self) {
        let Self { commands, reports, wakeup, thread, .. } = self;
        drop(commands);
        drop(wakeup);
        if thread.join().is_err() {
            log::error!("the notify thread panicked");
        }
        drop(reports);
    }

    fn send(&self, command: Command) {
        // Both fail only if the worker has ended.
        let _ = self.commands.send(command);
        let _ = self.wakeup.0.write(1);
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        // Wakes the worker, which ends when it finds the queue closed.
        let _ = self.0.write(1);
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("thread", &self.thread.thread().name())
            .finish_non_exhaustive()
    }
}
