//! Tracked files. A new `FILE_CHECK` gets its first result before the core's outputs are applied.
//! Otherwise a server that its file disables would briefly get clients.

use std::time::{Duration, Instant};

use ipvs_checks::CheckId;
use keepalived_conf::model::TrackFile;
use keepalived_conf::model::checker::CheckerKind;
use notify::event::{TrackKind, TrackerState};

use crate::balancer::{Balancer, now};
use crate::core::{CheckResult, Input};

/// How long a start or a reload waits for new files: their file server may hang.
const READ_LIMIT: Duration = Duration::from_millis(500);
/// How often their values are polled meanwhile.
const READ_PAUSE: Duration = Duration::from_millis(1);

impl Balancer {
    /// Handles the worker's reports, and passes the values of files to the checks.
    pub(crate) fn take_file_values(&mut self) {
        for tracker in self.frame.tracker_reports() {
            if let (TrackKind::File, TrackerState::Value(value)) = (tracker.id.kind, tracker.state)
            {
                self.checks.checkers.file_value(&tracker.id.name, value);
            }
        }
    }

    /// Sets the tracked files at a reload. A value is kept only if its name still refers to the same path.
    pub(crate) fn set_files(&mut self, files: &[TrackFile]) {
        let mut kept = std::mem::replace(&mut self.files, files.to_vec());
        kept.retain(|old| files.iter().any(|new| new.name == old.name && new.path == old.path));
        self.checks.checkers.retain_files(|name| kept.iter().any(|it| *it.name == *name));
    }

    /// Waits until the worker has read the files of new checks, and applies them.
    pub(crate) fn await_files(&mut self) {
        let started = Instant::now();
        while self.file_results().any(|(_, it)| it.is_none()) && started.elapsed() < READ_LIMIT {
            std::thread::sleep(READ_PAUSE);
            self.take_file_values();
        }
        self.apply_files();
    }

    /// Gives the core the results of new checks whose files are known. The checks repeat them when they start.
    pub(crate) fn apply_files(&mut self) {
        let known: Vec<_> = self.file_results().filter_map(|(id, it)| Some((id, it?))).collect();
        for (id, result) in known {
            self.core.handle(Input::Check { id, result }, now());
        }
    }

    /// Each new `FILE_CHECK`, with its result if its file has been read.
    fn file_results(&self) -> impl Iterator<Item = (CheckId, Option<CheckResult>)> {
        self.core.new_checks().filter_map(move |request| {
            let CheckerKind::File(file) = &request.check.checker.kind else { return None };
            let result = self.checks.checkers.file_result(file).map(|result| match result {
                Ok(it) => CheckResult::Up { weight: it.weight, detail: it.to_string() },
                Err(failure) => {
                    CheckResult::Down { failure: failure.to_string(), has_response: false }
                }
            });
            Some((request.id, result))
        })
    }
}
