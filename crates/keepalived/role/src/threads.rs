//! The frame's threads: one for scripts, FIFOs and trackers, one for mail.

use std::time::Duration;

use control::Severity;
use control::supervisor::FromRole;
use notify::Worker;
use notify::event::{FifoEvent, KnownTrackers, Notification, Report, Subject, TrackerReport};
use notify::mail::{Mail, MailConfig, MailReport, Mailer};
use notify::settings::{ConfigReason, WorkerConfig};

use crate::{Frame, StartError, WakeFn, failed};

/// Maximum time for the last mails, which must not use up the supervisor's timeout.
const MAIL_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl Frame {
    /// Starts the worker. `known`: the trackers' last states in an earlier process; `created`: the FIFOs that earlier
    /// processes created.
    ///
    /// # Errors
    /// Out of threads or descriptors. The role must not continue, because its trackers would detect no failure.
    pub fn start_worker(
        &mut self,
        mut config: WorkerConfig,
        known: KnownTrackers,
        created: &[String],
    ) -> Result<(), StartError> {
        if self.launch.is_continuation() {
            config.reason = ConfigReason::Resume;
        } else if self.launch.generation > 1 {
            // The role was first started by a reload.
            config.reason = ConfigReason::Reload;
        }
        self.created_fifos = created.to_vec();
        for fifo in &mut config.channels.fifos {
            fifo.ours = created.iter().any(|path| fifo.path.to_str() == Some(path));
        }
        let worker = Worker::resume(config, known, boxed_wake(&self.wake));
        self.worker = Some(worker.map_err(failed("thread for scripts, FIFOs and trackers"))?);
        for notification in self.backlog.take_inherited() {
            self.notify(notification);
        }
        Ok(())
    }

    /// Passes a new configuration to the worker.
    pub fn reload_worker(&self, config: WorkerConfig) {
        if let Some(worker) = &self.worker {
            worker.reload(config);
        }
    }

    /// See [`Worker::redefine`].
    pub fn redefine_scripts(&self, subjects: Vec<(Subject, Notification)>) {
        if let Some(worker) = &self.worker {
            worker.redefine(subjects);
        }
    }

    /// Sends a notification to scripts and FIFOs.
    pub fn notify(&mut self, notification: Notification) {
        if let Some(worker) = &self.worker {
            self.backlog.push(&notification);
            worker.notify(notification);
        }
    }

    /// Queues a notification for [`Self::send_deferred`], so that its scripts run only after the kernel state has
    /// changed.
    pub fn defer(&mut self, notification: Notification) {
        if self.worker.is_some() {
            self.backlog.push(&notification);
            self.deferred.push(notification);
        }
    }

    /// Sends all deferred notifications, which end with STOP; see [`Self::has_delivered_stop`].
    pub fn deliver_stop(&mut self) {
        self.send_deferred(|_| true);
        if let Some(worker) = &self.worker {
            worker.confirm_stop();
            self.awaits_stop = true;
        }
    }

    /// Whether STOP was written to the FIFOs, and its scripts have ended.
    pub fn has_delivered_stop(&self) -> bool {
        !self.awaits_stop
    }

    /// Sends the deferred notifications of the selected subjects, in order.
    pub fn send_deferred(&mut self, is_due: impl Fn(&Subject) -> bool) {
        if let Some(worker) = &self.worker {
            worker.notify_all(self.deferred.extract_if(.., |it| is_due(&it.subject)));
        }
    }

    /// Applies the mail settings. The thread is started once it is `wanted`; without settings
    /// queued mail is dropped.
    pub fn set_up_mail(&mut self, config: Option<MailConfig>, wanted: bool) {
        self.unstarted_mail = None;
        match (config, &self.mailer) {
            (Some(config), Some(mailer)) => mailer.reload(config),
            (Some(config), None) if wanted => {
                match Mailer::start(config.clone(), boxed_wake(&self.wake)) {
                    Ok(mailer) => self.mailer = Some(mailer),
                    Err(error) => {
                        log::error!("cannot send e-mail alerts: {error}");
                        self.unstarted_mail = Some(config);
                    }
                }
            }
            (Some(_), None) => {}
            (None, _) => self.mailer = None,
        }
    }

    /// Sends an alert, if mail is configured.
    pub fn mail(&mut self, mail: Mail) {
        if let Some(config) = self.unstarted_mail.take() {
            self.set_up_mail(Some(config), true);
        }
        if let Some(mailer) = &self.mailer {
            mailer.send(mail);
        }
    }

    /// Makes an upgrade wait for check scripts, and for queued alerts, which exist only in this process's memory.
    pub(crate) fn prepare_for_upgrade(&mut self) {
        self.pending_upgrade_steps = 1;
        if let Some(mailer) = &self.mailer {
            mailer.flush(MAIL_FLUSH_TIMEOUT);
            self.pending_upgrade_steps += 1;
        }
    }

    /// Call this when the check scripts have ended, and when the alerts were flushed. The supervisor is notified after
    /// both.
    pub fn finish_upgrade_step(&mut self) {
        self.pending_upgrade_steps = self.pending_upgrade_steps.saturating_sub(1);
        if self.pending_upgrade_steps == 0 {
            self.send(&FromRole::ChecksEnded);
        }
    }

    /// Handles the reports of the threads. Errors are logged; reports of trackers are returned.
    pub fn tracker_reports(&mut self) -> Vec<TrackerReport> {
        let mut trackers = Vec::new();
        while let Some(report) = self.worker.as_ref().and_then(Worker::try_report) {
            match report {
                Report::Tracker(report) => trackers.push(report),
                Report::CheckOutput { .. }
                | Report::ProxyStopping { .. }
                | Report::ProxyReleased
                | Report::ProxyStoppedByScript
                | Report::ProxyCrashLoop { .. } => {
                    self.failover_reports.push(report);
                }
                other => self.worker_report(other),
            }
        }
        while let Some(report) = self.mailer.as_ref().and_then(Mailer::try_report) {
            self.mail_report(&report);
            if matches!(report, MailReport::Flushed { .. }) {
                self.finish_upgrade_step();
            }
        }
        trackers
    }

    /// The reports about stopping proxies and the output of checks. Call it after [`Self::tracker_reports`].
    pub fn failover_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.failover_reports)
    }

    /// Releases a proxy that waits for the handover. `still_master`: an instance is still MASTER.
    pub fn handed_over(&self, still_master: bool) {
        if let Some(worker) = &self.worker {
            worker.handed_over(still_master);
        }
    }

    /// Ends the running checks before this process is replaced. The supervisor is notified when they have ended.
    pub fn interrupt_checks(&self) {
        if let Some(worker) = &self.worker {
            worker.interrupt_checks();
        }
    }

    fn worker_report(&mut self, report: Report) {
        match report {
            Report::Tracker(_)
            | Report::CheckOutput { .. }
            | Report::ProxyStopping { .. }
            | Report::ProxyReleased
            | Report::ProxyStoppedByScript
            | Report::ProxyCrashLoop { .. } => {}
            Report::ChecksEnded => self.finish_upgrade_step(),
            Report::StopDelivered => self.awaits_stop = false,
            Report::ScriptDequeued(subject) => self.backlog.pop(&subject),
            Report::ScriptFinished { subject, program, outcome, took } => {
                if outcome.is_success() {
                    log::debug!("{subject}: {} done in {took:.1?}", program.display());
                } else {
                    let text = format!("{subject}: {} {outcome}", program.display());
                    self.record_event(
                        Severity::Warning,
                        record_subject(&subject),
                        "script-failed",
                        text,
                        None,
                    );
                }
            }
            Report::ScriptDropped { subject, program, reason } => {
                let text = format!("{subject}: {} was not run: {reason}", program.display());
                let hint = "state changes occur faster than the scripts finish".to_owned();
                self.record_event(
                    Severity::Error,
                    record_subject(&subject),
                    "script-dropped",
                    text,
                    Some(hint),
                );
            }
            Report::Fifo { path, event } => self.fifo_report(path.display().to_string(), &event),
            Report::Stopped { unfinished_scripts, unread_lines } => {
                if unfinished_scripts + unread_lines > 0 {
                    log::warn!(
                        "{unfinished_scripts} scripts did not finish and {unread_lines} FIFO lines were not read"
                    );
                }
            }
        }
    }

    fn fifo_report(&mut self, path: String, event: &FifoEvent) {
        match event {
            FifoEvent::Opened { created } => {
                self.send(&FromRole::FifoOpened);
                if *created && !self.created_fifos.contains(&path) {
                    self.created_fifos.push(path);
                }
            }
            FifoEvent::CannotOpen(why) => log::error!("notify FIFO {path}: {why}"),
            FifoEvent::Full => {
                log::warn!(
                    "notify FIFO {path} is full because it is not being read; buffering lines"
                );
            }
            FifoEvent::CaughtUp => {
                log::info!("notify FIFO {path}: all buffered lines were written");
            }
            FifoEvent::Dropped(count) => {
                log::error!(
                    "notify FIFO {path}: {count} lines were dropped because it is not being read"
                );
            }
            FifoEvent::ReaderEnded { outcome, restart_in } => {
                log::warn!("reader of {path} {outcome}; restarting in {restart_in:.1?}");
            }
        }
    }

    pub(crate) fn mail_report(&mut self, report: &MailReport) {
        match report.level() {
            log::Level::Error => {
                self.record_event(Severity::Error, None, "mail-failed", report.to_string(), None);
            }
            level => log::log!(level, "{report}"),
        }
    }

    /// Ends the threads after they have delivered everything, as far as the supervisor's timeout
    /// allows.
    pub fn end_threads(&mut self) {
        self.clients = None;
        self.send_deferred(|_| true);
        let left = self.flush_timeout();
        if let Some(mailer) = &self.mailer {
            mailer.stop(left.min(MAIL_FLUSH_TIMEOUT));
        }
        if let Some(worker) = self.worker.take() {
            worker.stop(left);
            if worker.await_notifications() {
                // The next role's checks may also need time to end.
                self.send(&FromRole::Withdrawn);
            }
            worker.join();
            self.backlog.clear();
        }
        for report in self.mailer.take().map(Mailer::join).unwrap_or_default() {
            if report != (MailReport::Stopped { unsent: 0 }) {
                self.mail_report(&report);
            }
        }
        self.end_journal();
    }
}

fn boxed_wake(wake: &WakeFn) -> Box<dyn Fn() + Send> {
    let wake = wake.clone();
    Box::new(move || wake())
}

/// The subject under which records are stored. Real servers have none here: the balancer stores
/// their records, with other names for their virtual servers.
fn record_subject(subject: &Subject) -> Option<&str> {
    match subject {
        Subject::Instance(name) | Subject::Group(name) => Some(name),
        Subject::VirtualServer(_) | Subject::RealServer { .. } => None,
    }
}
