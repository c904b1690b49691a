//! Trackers: periodic scripts, files with a number, counted processes, and proxies.

mod file;
mod files;
mod lines;
mod liveness;
mod process;
mod processes;
mod proxies;
mod proxy;
mod scan;
pub(crate) mod script;
mod watch;

use std::os::fd::BorrowedFd;
use std::time::Instant;

use crate::engine::Outbox;
use crate::event::{KnownTrackers, Run, TrackKind, TrackerId, TrackerState};
use crate::settings::WorkerConfig;
use files::Files;
use processes::Processes;
use proxies::Proxies;
pub use watch::FileWatch;

/// The earlier state of a tracker.
fn known_of(known: &KnownTrackers, kind: TrackKind, name: &str) -> Option<TrackerState> {
    known.get(&TrackerId { kind, name: name.to_owned() }).copied()
}

/// File, process and proxy trackers. (Script trackers are [`script::ScriptTrackers`].)
#[derive(Debug, Default)]
pub(crate) struct Trackers {
    files: Files,
    processes: Processes,
    proxies: Proxies,
}

impl Trackers {
    /// Applies new definitions: equal ones are kept, changed ones restart with their current state.
    pub(crate) fn configure(
        &mut self,
        config: &WorkerConfig,
        earlier: &KnownTrackers,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        self.files.configure(&config.files, config.occasion, earlier, outbox, now);
        self.processes.configure(config, earlier, outbox, now);
        self.proxies.configure(&config.proxies, earlier, outbox, now);
        for part in &config.doubted {
            self.proxies.doubt(part);
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant, outbox: &mut Outbox) {
        self.files.handle_timeout(now, outbox);
        self.processes.handle_timeout(now, outbox);
        self.proxies.handle_timeout(outbox, now);
    }

    /// A descriptor is readable.
    pub(crate) fn serve(&mut self, outbox: &mut Outbox, now: Instant) {
        self.processes.serve(outbox, now);
        self.proxies.serve(outbox, now);
    }

    /// The VRRP role has handed over, for a proxy that waits.
    pub(crate) fn handed_over(&mut self, in_vain: bool, outbox: &mut Outbox, now: Instant) {
        self.proxies.handed_over(in_vain, outbox, now);
    }

    /// A notify script runs, which may restart a proxy until then; `None`: there is none.
    pub(crate) fn script_runs(&mut self, until: Option<Instant>) {
        self.proxies.script_runs(until);
    }

    /// The result of a script that only asks whether a process runs; `None`: it has to be run.
    pub(crate) fn answer(
        &mut self,
        script: &str,
        outbox: &mut Outbox,
        now: Instant,
    ) -> Option<Run> {
        self.processes.answer(script, outbox, now)
    }

    /// The scripts of that kind for which a process has ended since the last call.
    pub(crate) fn lost_processes(&mut self) -> Vec<String> {
        self.processes.lost()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let all = [self.files.deadline(), self.processes.deadline(), self.proxies.deadline()];
        all.into_iter().flatten().min()
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.processes.descriptors().chain(self.proxies.descriptors())
    }
}
