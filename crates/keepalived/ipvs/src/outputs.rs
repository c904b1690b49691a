//! Carries out the core's outputs: checks, DNS lookups, kernel changes, and notifications.

use notify::event::{Notification, StateChange};
use notify::mail::Mail;
use role::log_record;

use crate::balancer::{Balancer, now};
use crate::core::{Event, EventKind, Input, Notice, Output};

impl Balancer {
    /// Carries out all outputs and saves the state.
    pub(crate) fn carry_out(&mut self) {
        if !self.started {
            // The table is updated before the first script or check runs.
            return;
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Kernel => self.apply_changes(),
                Output::StartCheck(request) => {
                    let script = request.check.script.and_then(|id| self.scripts.get(id));
                    if let Some(failure) = self.checks.start(request, script) {
                        self.core.handle(failure, now());
                    }
                }
                Output::StopCheck(id) => self.checks.stop(id),
                Output::SuspendCheck(id) => self.checks.checkers.suspend(id),
                Output::ResumeCheck(id) => self.checks.checkers.resume(id),
                Output::StartLookup(lookup) => {
                    let known = self.core.last_answer(&lookup);
                    self.names.start(lookup, known);
                }
                Output::StopLookup(lookup) => self.names.stop(&lookup),
                Output::Event(event) => self.publish(&event),
                Output::Stopped => self.stopped = true,
            }
        }
        self.report_strays();
        self.save_state();
        self.schedule_retry();
    }

    /// Whether an earlier process has ended without the notifications of a stop (`omega`).
    pub(crate) fn has_missed_stop_notifications(&self) -> bool {
        self.store.resumed
            && !self.store.kept().told_stop
            && !self.frame.launch.options.keep_services
            && self.core.plans().any(|plan| plan.model.omega)
    }

    /// Sends them if this process stops before its core has started: `quorum_down` must undo what `quorum_up` did.
    pub(crate) fn send_missed_stop_notifications(&mut self) {
        if self.started || !self.has_missed_stop_notifications() {
            return;
        }
        // Discard the outputs of the start, which does not happen.
        while self.core.poll_output().is_some() {}
        self.core.handle(Input::Stop { keep: false }, now());
        while let Some(output) = self.core.poll_output() {
            if let Output::Event(event) = output {
                self.publish(&event);
            }
        }
    }

    /// Sends an event to the log, records, clients, scripts, FIFOs and mail.
    fn publish(&mut self, event: &Event) {
        let record = event.record();
        log_record(&record);
        self.frame.add_record_under(&event.service_label, record);
        if let Some(notice) = &event.notice {
            let removed = matches!(
                event.kind,
                EventKind::ServerRemoved { name: None, .. }
                    | EventKind::VirtualServerDown { stopping: false, .. }
            );
            self.notify(notice, removed);
        }
    }

    /// `removed`: a reload has removed the subject.
    fn notify(&mut self, notice: &Notice, removed: bool) {
        let script = notice.script.and_then(|id| self.scripts.get(id));
        if script.is_some() || notice.fifo {
            let subject = notice.subject.clone();
            let mut notification =
                Notification::of_server(subject, notice.up, script.cloned(), notice.fifo);
            if removed {
                notification.change = StateChange::Removed;
            }
            self.frame.notify(notification);
        }
        if let Some(mail) = &notice.mail {
            self.frame.mail(Mail::new(mail.subject.clone(), mail.body.clone()));
        }
    }

    /// Saves changed state for the next process.
    fn save_state(&mut self) {
        self.store.put_backlog(&mut self.frame.backlog);
        let count = self.core.count();
        let generation = self.frame.launch.generation;
        let is_new = self.store.kept().generation != generation;
        let marks = is_new.then(|| self.core.mark_numbers().into_iter().collect());
        let unsaved = self.core.take_unsaved();
        let mut kept = Ok(());
        if unsaved.len() > 0 || self.store.count() != count {
            kept = self.store.put(unsaved, count);
        }
        let held = self.kernel.held_if_changed();
        let (fifos, before) = (&self.frame.created_fifos, self.store.kept());
        let told_stop = self.stopped;
        let overrides_stored = self.overrides.is_stored();
        if held.is_some()
            || before.overrides_stored != overrides_stored
            || before.fifos != *fifos
            || before.told_stop != told_stop
            || is_new
        {
            let updated = self.store.update(|kept| {
                kept.generation = generation;
                kept.told_stop = told_stop;
                kept.overrides_stored = overrides_stored;
                if let Some(marks) = marks {
                    kept.marks = marks;
                }
                kept.fifos.clone_from(fifos);
                if let Some(held) = held {
                    kept.hold(held);
                }
            });
            kept = kept.and(updated);
        }
        if let Err(error) = kept {
            log::error!("state store: {error}");
        }
    }
}
