//! Refreshes the files for a worker that replaces a dead one. Since the last reload, certificates, maps and lists may
//! have been updated on disk and through the old worker's runtime API. A thread reads them, because the disk or file
//! server may hang.

use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::time::{Duration, Instant};

use super::master::Master;
use super::record::{Record, Recorder, Renewed};

/// How long the start of the worker waits for the files.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// After that we look so often whether they have come.
const LOOK: u64 = 100_000_000;

/// By this comes the configuration in force, with the other files as they are now.
pub(super) type Renewal = Receiver<Record>;

impl Master {
    /// Clients are waiting, and must not meet an old certificate or list of revocations.
    pub(super) fn renew_before_start(&mut self) {
        self.begin_renewal();
        match self.await_files(READ_TIMEOUT) {
            Some(record) if record.has_files_of(&self.generation.record) => {
                self.is_replaced = false;
            }
            Some(record) => self.renew_files(&record),
            None => {
                log::warn!("timed out reading the files: the new worker will receive them later");
            }
        }
    }

    /// Has the files read, unless a thread is still at it.
    pub(super) fn begin_renewal(&mut self) {
        self.renewal =
            self.renewal.take().filter(|it| matches!(it.try_recv(), Err(TryRecvError::Empty)));
        if self.renewal.is_some() {
            return;
        }
        let in_force = self.before.as_ref().map_or(&self.generation, |it| &it.0);
        let given = self.options.files.clone();
        let mut record = in_force.record.outline(&given);
        let folder = self.options.directory.as_ref().map(|it| self.directory.join(it));
        let (done, renewal) = channel();
        let reader = std::thread::Builder::new().name("files".to_owned()).spawn(move || {
            let began = Instant::now();
            if let Some(folder) = folder {
                // `-C`: a deployment may have put another one in its place.
                let _ = std::env::set_current_dir(folder);
            }
            record.refresh(&given);
            // What was read before a file that hung may be hours old.
            if began.elapsed() > READ_TIMEOUT {
                record.refresh(&given);
            }
            let _ = done.send(record);
        });
        match reader {
            Ok(_) => self.renewal = Some(renewal),
            Err(error) => log::error!("cannot start a thread to read files: {error}"),
        }
    }

    /// When [`Self::go_on_with_renewal`] is due.
    pub(super) fn renewal_timeout(&self) -> Option<u64> {
        self.renewal.as_ref().map(|_| self.events.now() + LOOK)
    }

    /// Offers files that have come late to the worker, if that has nothing else to load.
    pub(super) fn go_on_with_renewal(&mut self) {
        let serves = self.worker.as_ref().is_some_and(|it| !it.is_loading);
        if !serves || self.upgrading.is_some() || self.ending.is_some() {
            return;
        }
        let Some(record) = self.await_files(Duration::ZERO) else { return };
        if !record.has_files_of(&self.generation.record) {
            self.renew_files(&record);
        }
        drop(record);
        sys::memory::give_back();
    }

    /// What the thread has read.
    fn await_files(&mut self, timeout: Duration) -> Option<Record> {
        let answer = self.renewal.as_ref()?.recv_timeout(timeout);
        if !matches!(answer, Err(RecvTimeoutError::Timeout)) {
            self.renewal = None;
        }
        answer.ok()
    }

    fn renew_files(&mut self, record: &Record) {
        log::info!("files have changed since the last reload: sending them to the new worker");
        let given = self.options.files.clone();
        let recorder = Recorder::new(Renewed { record, given: &given });
        if let Err(error) = self.read_again(recorder).and_then(|it| self.go_over(it, true)) {
            log::error!("{error}; the worker keeps the files from the last reload");
        }
    }
}
