//! Runs all process trackers and liveness checks, driven by kernel process events. Processes are also scanned:
//! often without events, and rarely with them as a safeguard. Without events, a descriptor per process still
//! reports its exit.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use sys::proc_events::{ProcEvents, ProcessEvent};

use super::lines::Lines;
use super::liveness::Liveness;
use super::process::{ProcessNames, ProcessTracker};
use super::{known_of, scan};
use crate::engine::Outbox;
use crate::event::{KnownTrackers, Report, Run, TrackKind, TrackerState};
use crate::settings::WorkerConfig;

/// Interval for scanning all processes without kernel events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval for scanning all processes with kernel events.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of events per call, so that other work is not delayed.
const MAX_PER_TURN: usize = 256;

/// Maximum number of processes whose end is awaited without kernel events.
const MAX_EXIT_WATCHES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Processes {
    trackers: Vec<ProcessTracker>,
    liveness: Vec<Liveness>,
    events: Option<ProcEvents>,
    lines: Lines,
    /// Processes whose command lines could not be read, and when that is tried again.
    unread: BTreeSet<u32>,
    next_read: Option<Instant>,
    /// Without events: readable when a counted process ends.
    exit_watches: Vec<OwnedFd>,
    scanned: Option<Instant>,
    next_scan: Option<Instant>,
    /// The last scan failed: no state changes until one succeeds.
    scan_failed: bool,
}

impl Processes {
    pub(super) fn configure(
        &mut self,
        config: &WorkerConfig,
        earlier: &KnownTrackers,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let mut old = std::mem::take(&mut self.trackers);
        let buffer = config.process_events_buffer;
        for config in &config.processes {
            let known = old.iter().position(|tracker| tracker.config().name == config.name);
            let known = known.map(|known| old.swap_remove(known));
            self.trackers.push(match known {
                Some(tracker) if tracker.config() == config => tracker,
                // The new definition's count is available at once: only the reported state is kept.
                known => {
                    let mut tracker = ProcessTracker::new(config.clone(), known.as_ref());
                    if let Some(state) = known_of(earlier, TrackKind::Process, &config.name) {
                        tracker.recall(state == TrackerState::Up);
                    }
                    tracker
                }
            });
        }
        // With `hidepid`, a script of another user would not find the process, so it must really run.
        let hidden = scan::hides_processes();
        let known = config.scripts.iter().filter(|script| {
            !hidden || script.command.run_as.as_ref().is_none_or(|it| it.uid == 0)
        });
        let mut old = std::mem::take(&mut self.liveness);
        let known = known.filter_map(Liveness::of).map(|new| {
            let same = old.iter().position(|it| it.is_same(&new));
            same.map_or(new, |same| old.swap_remove(same))
        });
        self.liveness = known.collect();
        if self.trackers.is_empty() && self.liveness.is_empty() {
            *self = Self::default();
            return;
        }
        if self.events.is_none() {
            // Subscribe before scanning, so that no change is missed.
            self.listen(buffer);
        }
        self.scan(now, outbox);
    }

    pub(super) fn handle_timeout(&mut self, now: Instant, outbox: &mut Outbox) {
        if self.next_scan.is_some_and(|at| at <= now) {
            self.scan(now, outbox);
            return;
        }
        if self.next_read.is_some_and(|at| at <= now) {
            for pid in std::mem::take(&mut self.unread) {
                self.read_process(pid);
            }
        }
        self.settle(now, outbox);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let next = self.next_scan.into_iter().chain(self.next_read);
        let delays = self.trackers.iter().filter_map(ProcessTracker::deadline);
        delays.filter(|_| !self.scan_failed).chain(next).min()
    }

    /// The current result of a liveness check; `None` if the script must be run.
    pub(super) fn evaluate_liveness(
        &mut self,
        script: &str,
        outbox: &mut Outbox,
        now: Instant,
    ) -> Option<Run> {
        let index = self.liveness.iter().position(|it| it.script() == script)?;
        // Scripts that are due together share a scan.
        if self.events.is_none() && self.scanned != Some(now) {
            self.scan(now, outbox);
        }
        self.liveness[index].run(scan::may_signal).filter(|_| !self.scan_failed)
    }

    /// Why a liveness check failed although its process exists.
    pub(super) fn refusal(&self, script: &str) -> Option<String> {
        self.liveness.iter().find(|it| it.script() == script)?.refusal(scan::may_signal)
    }

    /// The liveness checks that have lost a process since the last call.
    pub(super) fn lost(&mut self) -> Vec<String> {
        let lost = self.liveness.iter_mut().filter_map(|it| it.take_lost().then_some(&*it));
        let lost = lost.filter(|it| !it.succeeds(scan::may_signal));
        lost.map(|it| it.script().to_owned()).collect()
    }

    /// Handles pending process events.
    pub(super) fn serve(&mut self, outbox: &mut Outbox, now: Instant) {
        if self.events.is_none() && !self.exit_watches.is_empty() {
            self.scan(now, outbox);
            return;
        }
        // Limited, in case processes start and end continuously.
        for _ in 0..MAX_PER_TURN {
            let Some(events) = &mut self.events else { return };
            match events.next_event() {
                Ok(Some(ProcessEvent::Lost)) => {
                    self.scan(now, outbox);
                    // Until its queue is empty the kernel drops further events, without reporting the loss again.
                    self.next_scan = Some(now + POLL_INTERVAL);
                    return;
                }
                Ok(Some(event)) => self.apply(event),
                Ok(None) => break,
                Err(error) => {
                    log::warn!("track_process: kernel process events have stopped: {error}");
                    self.events = None;
                    self.scan(now, outbox);
                    return;
                }
            }
        }
        self.settle(now, outbox);
    }

    /// Readable when there are events for [`Processes::serve`].
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.events.iter().map(AsFd::as_fd).chain(self.exit_watches.iter().map(AsFd::as_fd))
    }

    fn listen(&mut self, buffer: Option<(usize, bool)>) {
        match ProcEvents::open(buffer) {
            Ok(events) => self.events = Some(events),
            Err(error) => log::info!(
                "track_process: kernel process events are not available ({error}); polling every {} s",
                POLL_INTERVAL.as_secs()
            ),
        }
    }

    /// Scans all processes.
    fn scan(&mut self, now: Instant, outbox: &mut Outbox) {
        self.scanned = Some(now);
        self.exit_watches.clear();
        let all = match scan::all(&mut self.lines) {
            Ok(all) => all,
            Err(error) => {
                if !std::mem::replace(&mut self.scan_failed, true) {
                    log::error!(
                        "tracked processes keep their last state: cannot read /proc: {error}"
                    );
                }
                self.next_scan = Some(now + POLL_INTERVAL);
                return;
            }
        };
        self.scan_failed = false;
        let has_events = self.events.is_some();
        let interval = if has_events { RESCAN_INTERVAL } else { POLL_INTERVAL };
        // Without events, liveness checks trigger their own scan when they are due.
        let is_needed = has_events || !self.trackers.is_empty();
        self.next_scan = is_needed.then(|| now + interval);
        self.unread = all.iter().filter(|(_, seen)| seen.unread).map(|(pid, _)| *pid).collect();
        for check in &mut self.liveness {
            check.replace(all.iter().map(|(pid, seen)| (*pid, seen)));
        }
        for tracker in &mut self.trackers {
            tracker.replace(all.iter().map(|(pid, seen)| (*pid, seen)));
        }
        self.watch_exits();
        self.settle(now, outbox);
    }

    /// Without kernel events, opens a descriptor for each counted process to detect its exit.
    fn watch_exits(&mut self) {
        if self.events.is_none() {
            let counted = self.trackers.iter().flat_map(ProcessTracker::pids);
            let counted: BTreeSet<u32> =
                counted.chain(self.liveness.iter().flat_map(Liveness::pids)).collect();
            let watched = counted.into_iter().take(MAX_EXIT_WATCHES).map(sys::process::watch);
            self.exit_watches.extend(watched.flatten());
        }
    }

    /// Applies an event. The current state is read from `/proc`, so late or repeated events do no
    /// harm.
    fn apply(&mut self, event: ProcessEvent) {
        let pid = match event {
            // Even if the parent is not counted: a daemon's parent may have exited before it could be read.
            ProcessEvent::Forked { child: pid, .. }
            | ProcessEvent::Executed { pid }
            | ProcessEvent::Renamed { pid } => pid,
            ProcessEvent::Ended { pid } => {
                self.update(pid, None);
                return;
            }
            ProcessEvent::Lost => return,
        };
        self.read_process(pid);
    }

    fn read_process(&mut self, pid: u32) {
        if let Ok(seen) = scan::one(pid, &mut self.lines) {
            self.update(pid, seen.as_ref());
        } else {
            self.unread.insert(pid);
        }
    }

    fn update(&mut self, pid: u32, seen: Option<&ProcessNames>) {
        if seen.is_some_and(|seen| seen.unread) {
            self.unread.insert(pid);
        } else {
            self.unread.remove(&pid);
        }
        self.trackers.iter_mut().for_each(|tracker| tracker.update(pid, seen));
        self.liveness.iter_mut().for_each(|check| check.update(pid, seen));
    }

    fn settle(&mut self, now: Instant, outbox: &mut Outbox) {
        let next = self.next_read.filter(|at| *at > now).unwrap_or(now + POLL_INTERVAL);
        self.next_read = (!self.unread.is_empty()).then_some(next);
        if self.scan_failed {
            return;
        }
        let events = self.events.is_some();
        // A process that was just read may have started after `now`, and its delay must not start earlier.
        let now = now.max(Instant::now());
        for tracker in &mut self.trackers {
            if let Some(report) = tracker.settle(now, events) {
                outbox.put(Report::Tracker(report));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use keepalived_conf::model::TrackProcess;

    use super::super::lines::Line;
    use super::*;

    #[test]
    fn a_process_that_cannot_be_read_is_tried_again_without_a_scan() {
        static HANGS: AtomicBool = AtomicBool::new(true);
        fn read(pid: u32) -> Line {
            while pid == std::process::id() && HANGS.load(Ordering::Relaxed) {
                std::thread::yield_now();
            }
            Line::Read(b"worker\0".to_vec())
        }
        let (own, now) = (std::process::id(), Instant::now());
        let mut outbox = Outbox::new(sys::queue::channel().0, Box::new(|| ()));
        let mut processes = Processes { lines: Lines::with(read), ..Processes::default() };
        processes.read_process(own);
        processes.settle(now, &mut outbox);
        let next = now + POLL_INTERVAL;
        assert_eq!((processes.unread.contains(&own), processes.deadline()), (true, Some(next)));
        processes.handle_timeout(next, &mut outbox);
        assert_eq!(processes.deadline(), Some(next + POLL_INTERVAL));
        HANGS.store(false, Ordering::Relaxed);
        // On a busy machine it may take some time.
        while let Some(next) = processes.deadline() {
            processes.handle_timeout(next, &mut outbox);
        }
        assert!(processes.unread.is_empty() && processes.scanned.is_none());
    }

    #[test]
    fn daemon_is_counted_if_its_parent_exits_before_events_are_read() {
        let (parent, child) = (u32::MAX, std::process::id());
        let mut processes = Processes::default();
        let process = scan::one(child, &mut processes.lines).unwrap().unwrap().comm;
        let config = TrackProcess { process, ..TrackProcess::new("p".into()) };
        processes.trackers.push(ProcessTracker::new(config, None));
        processes.apply(ProcessEvent::Executed { pid: parent });
        processes.apply(ProcessEvent::Forked { parent, child });
        processes.apply(ProcessEvent::Ended { pid: parent });
        assert!(processes.trackers[0].pids().eq([child]));
    }

    #[test]
    fn may_need_vm_the_scan_after_lost_events_is_repeated() {
        let events = ProcEvents::open(Some((8192, false)));
        let Some(events) = testkit::here_or_in_vm("process events", events) else { return };
        // Threads also cause events.
        (0..100).for_each(|_| std::thread::spawn(|| ()).join().unwrap());
        let mut processes = Processes { events: Some(events), ..Processes::default() };
        let now = Instant::now();
        processes.serve(&mut Outbox::new(sys::queue::channel().0, Box::new(|| ())), now);
        assert_eq!(processes.next_scan, Some(now + POLL_INTERVAL));
    }
}
