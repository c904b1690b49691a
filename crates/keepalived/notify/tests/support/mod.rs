//! Shared by the worker's tests: a worker whose reports can be awaited.
#![allow(dead_code, reason = "each test binary uses a part")]

use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use standfast_notify::Worker;
use standfast_notify::event::{
    KnownTrackers, Notification, NotifyKind, NotifyScript, Report, StateChange, Subject,
    TrackerReport, TrackerState,
};
use standfast_notify::settings::{ScriptCommand, WorkerConfig};

/// Longer than anything here takes, even on a busy machine.
pub(crate) const WAIT_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct Harness {
    pub(crate) worker: Worker,
    woken: Receiver<()>,
}

impl Harness {
    pub(crate) fn start(config: WorkerConfig) -> Self {
        Self::resume(config, KnownTrackers::new())
    }

    pub(crate) fn resume(config: WorkerConfig, known: KnownTrackers) -> Self {
        let (wake, woken) = channel();
        let worker = Worker::resume(config, known, Box::new(move || _ = wake.send(()))).unwrap();
        Self { worker, woken }
    }

    /// The next report.
    pub(crate) fn report(&self) -> Report {
        self.report_within(WAIT_LIMIT).expect("no report arrived")
    }

    pub(crate) fn report_within(&self, timeout: Duration) -> Option<Report> {
        let until = Instant::now() + timeout;
        loop {
            match self.worker.try_report() {
                Some(Report::ScriptDequeued(_)) => continue,
                Some(report) => return Some(report),
                None => {}
            }
            let left = until.saturating_duration_since(Instant::now());
            self.woken.recv_timeout(left).ok()?;
        }
    }

    /// The next report that `picks` selects; others are skipped.
    pub(crate) fn pick<T>(&self, mut picks: impl FnMut(&Report) -> Option<T>) -> T {
        let until = Instant::now() + WAIT_LIMIT;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let report = self.report_within(left).expect("the expected report did not arrive");
            if let Some(picked) = picks(&report) {
                return picked;
            }
        }
    }

    /// The next report of a tracker.
    pub(crate) fn tracker(&self) -> TrackerReport {
        self.pick(|report| match report {
            Report::Tracker(report) => Some(report.clone()),
            _ => None,
        })
    }

    /// Skips reports until the tracker has this state.
    pub(crate) fn until_tracker(&self, name: &str, state: TrackerState) -> TrackerReport {
        self.pick(|report| match report {
            Report::Tracker(report) if report.id.name == name && report.state == state => {
                Some(report.clone())
            }
            _ => None,
        })
    }

    /// Stops the worker and returns the last report.
    pub(crate) fn stop(self, deadline: Duration) -> Report {
        assert!(!self.worker.has_ended());
        self.worker.stop(deadline);
        let last = self.pick(|report| match report {
            Report::Stopped { .. } => Some(report.clone()),
            _ => None,
        });
        self.worker.join();
        last
    }
}

/// A stop that left nothing behind.
pub(crate) const CLEAN: Report = Report::Stopped { unfinished_scripts: 0, unread_lines: 0 };

pub(crate) fn instance(name: &str) -> Subject {
    Subject::Instance(name.to_owned())
}

/// A shell command; `args` are `$1` and so on.
pub(crate) fn shell<S: Into<String>>(
    script: &str,
    args: impl IntoIterator<Item = S>,
) -> ScriptCommand {
    ScriptCommand::new("/bin/sh").with_args(["-c", script, "sh"]).with_args(args)
}

pub(crate) fn entered(
    subject: &Subject,
    kind: NotifyKind,
    scripts: Vec<NotifyScript>,
) -> Notification {
    Notification {
        subject: subject.clone(),
        change: StateChange::Vrrp(kind),
        priority: 100,
        scripts,
        fifo: true,
    }
}

pub(crate) fn script(command: ScriptCommand) -> NotifyScript {
    NotifyScript { command, with_arguments: false }
}

/// Polls until the condition holds.
pub(crate) fn await_true(what: &str, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + WAIT_LIMIT;
    while !condition() {
        assert!(Instant::now() < until, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

pub(crate) fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Whether a process exists and is not a zombie.
pub(crate) fn is_alive(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        stat.rsplit(')').next().is_some_and(|rest| !rest.trim_start().starts_with('Z'))
    })
}
