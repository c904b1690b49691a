//! Reloads by replacing the worker, as HAProxy always does. The old worker serves until the new one is ready.
//!
//! This is needed when scripts open files or run commands while loading (the running worker has dropped privileges and
//! is in its `chroot`), when the worker hangs, when its [confinement](super::confinement) changes, or when the
//! configuration requests it.

use haproxy_cfg::model::Config;
use sys::channel::Incoming;
use sys::event_loop::Interest;
use sys::signals::Signal;

use super::child::Worker;
use super::master::{DISMISSED, Master};
use super::orders;
use super::watched::WatchSocket;

/// Time for a worker to answer a reload, beside [`READINGS`] times as long as we took to read the files.
const HANG_TIMEOUT: u64 = 10_000_000_000;
const READINGS: u64 = 4;
/// Meanwhile we look at the clock so often.
const LOOK: u64 = 500_000_000;

/// How long we have waited for a worker. Time in which we did not run either, as in a paused machine, does not count.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    counted: u64,
    looked: u64,
}

impl Wait {
    pub(super) fn begin(now: u64) -> Self {
        Self { counted: 0, looked: now }
    }

    fn look(&mut self, now: u64) {
        self.counted += (now - self.looked).min(2 * LOOK);
        self.looked = now;
    }

    /// `reading`: how long we took to read the files.
    fn is_over(self, reading: u64) -> bool {
        self.counted >= HANG_TIMEOUT + READINGS * reading
    }
}

/// A new worker has not begun to serve yet.
pub(super) struct Replacement {
    /// The worker that serves meanwhile: the first of [`Master::former`], as long as it lives.
    pid: u32,
    /// `hard-reload`: no old worker ends its last requests.
    is_hard: bool,
    /// Where the new one is to be watched. Who tracks the proxy must hear both, or it takes the old one's end for a stop.
    pub(super) watched: Option<WatchSocket>,
}

impl Master {
    /// Whether this configuration asks for a new worker, or the running one could not load it as we did.
    pub(super) fn needs_replacement(&self, config: &Config) -> bool {
        self.is_hard || config.global.renews_worker || self.replacement_reason(config).is_some()
    }

    /// Why the running worker cannot take this configuration.
    fn replacement_reason(&self, config: &Config) -> Option<&'static str> {
        let confinement = self.generation.confinement.next(config);
        if confinement != self.generation.confinement {
            return Some("privileges, chroot, threads or namespaces changed");
        }
        let uses_system = config.global.scripts.as_ref().is_some_and(|it| it.have_used_system());
        (uses_system && confinement.hides_files())
            .then_some("a Lua script opens files or runs commands while loading")
    }

    /// Makes room for a new worker, if this configuration needs one.
    pub(super) fn begin_replacement(&mut self, config: &Config) {
        if self.needs_replacement(config) && self.worker.is_some() {
            if let Some(reason) =
                self.replacement_reason(config).filter(|_| !config.global.renews_worker)
            {
                log::info!("{reason}: starting a new worker");
            }
            self.set_worker_aside();
        }
    }

    /// The worker cannot take the configuration that it was sent: a new one gets it.
    pub(super) fn replace_hung_worker(&mut self, symptom: &str) {
        let Some(worker) = self.worker.as_ref().filter(|_| self.ending.is_none()) else { return };
        log::error!("worker {} {symptom}: starting a new worker", worker.child.pid());
        self.set_worker_aside();
    }

    /// When [`Self::end_silence`] is due.
    pub(super) fn silence_timeout(&self) -> Option<u64> {
        let waits = self.worker.iter().chain(&self.former).filter_map(Worker::silence);
        waits.map(|wait| wait.looked + LOOK).min()
    }

    /// Deals with workers that have not answered a reload in time.
    pub(super) fn end_silence(&mut self) {
        let now = self.events.now();
        for wait in
            self.worker.iter_mut().chain(&mut self.former).filter_map(|it| it.awaited.as_mut())
        {
            wait.look(now);
        }
        let is_late = |it: &Worker| it.silence().is_some_and(|wait| wait.is_over(self.reading));
        if let Some(place) = self.former.iter().position(is_late) {
            let former = &mut self.former[place];
            former.awaited = None;
            // It hears no signal either, and its other threads may go on accepting clients.
            if matches!(former.child.channel.receive(), Ok(Incoming::Empty)) {
                kill(former);
            }
        } else if self.awaited_worker().is_some_and(is_late) {
            match (&self.replacement, &mut self.worker) {
                (Some(_), Some(new)) => kill(new),
                _ => self.replace_hung_worker("does not respond"),
            }
        }
    }

    /// The worker, during a reload. A new one may take its time unless the next reload waits for it.
    fn awaited_worker(&self) -> Option<&Worker> {
        let is_urgent = self.replacement.is_none() || self.is_reload_due;
        self.worker.as_ref().filter(|_| self.before.is_some() && self.ending.is_none() && is_urgent)
    }

    fn set_worker_aside(&mut self) {
        let Some(mut worker) = self.worker.take() else { return };
        worker.awaited = None;
        let _ = self.events.deregister(&worker.child.channel);
        let _ = self.events.deregister(&worker.files);
        let (pid, is_hard) = (worker.child.pid(), self.is_hard);
        self.replacement = Some(Replacement { pid, is_hard, watched: WatchSocket::hidden() });
        self.former.insert(0, worker);
    }

    /// The new worker serves: the old one ends its last requests.
    pub(super) fn complete_replacement(&mut self) {
        let Some(Replacement { pid, is_hard, watched }) = self.replacement.take() else { return };
        // The new worker does not answer on the old socket. If it has none, it gets one as soon as that can be made.
        let old = self.watched.take();
        match watched.map(|new| new.succeed(old)).transpose() {
            Ok(shown) => self.watched = shown,
            Err(error) => log::error!("track_proxy cannot monitor this proxy: {error}"),
        }
        // A stop has told it already.
        let old = self.former.first().filter(|it| it.child.pid() == pid && self.ending.is_none());
        if let Some(old) = old {
            self.dismiss(old);
            self.former[0].awaited = Some(Wait::begin(self.events.now()));
        }
        for old in self.former.iter().filter(|_| is_hard) {
            log::warn!("hard-reload: closing the connections of worker {}", old.child.pid());
            let _ = old.child.process.signal(Signal::Terminate.number());
        }
    }

    /// Tells an old worker to end: with its last client, or at once if it is overdue.
    pub(super) fn dismiss(&self, old: &Worker) {
        let mut signal = Signal::DumpData;
        if self.is_overdue(old) {
            let pid = old.child.pid();
            log::warn!("worker {pid} exceeded mworker-max-reloads: closing its connections");
            signal = Signal::Terminate;
        }
        // It is registered already if it was dismissed before.
        let _ = self.events.register(&old.files, DISMISSED, Interest::Readable);
        let _ = old.signal(signal);
    }

    /// Binds the sockets with which former workers serve their last UDP and QUIC clients.
    pub(super) fn serve_dismissed(&self) {
        let (writable_paths, replaced) =
            (self.writable_paths.without_files(), self.replacement.as_ref().map(|it| it.pid));
        for former in self.former.iter().filter(|it| Some(it.child.pid()) != replaced) {
            if !writable_paths.serve(&former.files, &mut Vec::new()) {
                let _ = self.events.deregister(&former.files);
            }
        }
    }

    /// Ends old workers that have outlived too many reloads. The one that is being relieved gets its own word.
    pub(super) fn end_overdue(&self) {
        let replaced = self.replacement.as_ref().map(|it| it.pid);
        let others = self.former.iter().filter(|it| Some(it.child.pid()) != replaced);
        others.filter(|it| self.is_overdue(it)).for_each(|it| self.dismiss(it));
    }

    fn is_overdue(&self, old: &Worker) -> bool {
        let outlived = orders::lock(&self.overview).outlived(old.child.pid());
        self.max_reloads.is_some_and(|most| outlived > most)
    }

    /// The new worker has ended before it served. `true`: the old one goes on.
    pub(super) fn cancel_replacement(&mut self) -> bool {
        let Some(replacement) = self.replacement.take() else { return false };
        match self.former.first().filter(|it| it.child.pid() == replacement.pid) {
            // It may yet apply the configuration that we have given up: the next worker relieves it.
            Some(old) if old.is_loading => self.replacement = Some(replacement),
            Some(_) => return self.return_to_former(),
            None => {}
        }
        false
    }
}

fn kill(worker: &mut Worker) {
    log::error!("worker {} is hung: killing it", worker.child.pid());
    worker.awaited = None;
    let _ = worker.child.kill();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_has_ten_seconds_in_which_the_master_runs() {
        let looks = |pause, reading| {
            let mut wait = Wait::begin(0);
            (1..100).find(|number| {
                wait.look(pause + number * LOOK);
                wait.is_over(reading)
            })
        };
        assert_eq!(looks(0, 0), Some(20));
        assert_eq!(looks(0, LOOK), Some(24));
        assert_eq!(looks(100 * HANG_TIMEOUT, 0), Some(19));
    }
}
