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
        self.files.configure(&config.files, config.reason, earlier, outbox, now);
        self.processes.configure(config, earlier, outbox, now);
        self.proxies.configure(&config.proxies, earlier, outbox, now);
        for part in &config.failed_proxy_parts {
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

    /// The VRRP role has finished the handover for a stopping proxy.
    pub(crate) fn handed_over(&mut self, still_master: bool, outbox: &mut Outbox, now: Instant) {
        self.proxies.handed_over(still_master, outbox, now);
    }

    /// A running notify script may restart a proxy until this time; `None` if no script is running.
    pub(crate) fn script_runs(&mut self, until: Option<Instant>) {
        self.proxies.script_runs(until);
    }

    /// The result of a liveness check from the process table; `None` if the script must be run.
    pub(crate) fn evaluate_liveness(
        &mut self,
        script: &str,
        outbox: &mut Outbox,
        now: Instant,
    ) -> Option<Run> {
        self.processes.evaluate_liveness(script, outbox, now)
    }

    /// The liveness checks that have lost a process since the last call.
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
