//! All FIFOs and their reader scripts.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use sys::script::OnParentExit;

use super::fifo::Fifo;
use crate::engine::{Outbox, Purpose};
use crate::event::{FifoEvent, Outcome, Report};
use crate::jobs::{JobId, Jobs, Limits};
use crate::settings::FifoConfig;

/// Time for the reader to empty a FIFO that a reload removed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// When stopping, time for a reader that we did not start to read something. There may be none.
const FOREIGN_READER_GRACE: Duration = Duration::from_secs(1);

/// Time for our reader to exit after the end of file.
const READER_GRACE: Duration = Duration::from_secs(1);

/// Polling interval for an empty pipe, for which there is no event.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Time between SIGTERM and SIGKILL for a reader.
const KILL_AFTER: Duration = Duration::from_secs(2);

/// A reader that ran this long is restarted with the shortest delay.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// Interval for checking whether the process that runs the reader of a shared FIFO has ended.
const LEADER_CHECK: Duration = Duration::from_secs(1);

/// Initial and maximum delay before a reader is restarted; doubled each time.
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Slot {
    serial: u64,
    fifo: Fifo,
    reader: Reader,
    retire: Option<Retire>,
    /// Removed by a reload: new events are not written to it. During a stop the last notifications
    /// are still written.
    removed: bool,
    /// Unread lines when our end was closed; those in the pipe count as one.
    left: usize,
}

/// The reader script of a FIFO.
#[derive(Debug)]
enum Reader {
    /// None is configured, or it has ended for good.
    None,
    /// To be started at this time; the delay is that of the next restart.
    Due { at: Instant, next_delay: Duration },
    /// Running. `replaced`: a reload configured another one, or the FIFO is new. The next one starts without delay.
    Running { job: JobId, next_delay: Duration, replaced: bool },
}

/// The steps of closing a FIFO: wait until everything is read, then end the reader.
#[derive(Clone, Copy, Debug)]
enum Retire {
    /// Lines are unread. `until` is extended up to `deadline` as long as the number of queued lines
    /// decreases (`waiting`: at the last check).
    Draining { until: Instant, deadline: Instant, waiting: usize },
    /// Our end is closed; the reader should exit.
    Closed { until: Instant },
    /// The reader got SIGTERM.
    Terminated,
    /// Nothing is left.
    Over,
}

#[derive(Debug, Default)]
pub(crate) struct Pipes {
    slots: Vec<Slot>,
    next_serial: u64,
    /// Number of unread lines in closed FIFOs.
    unread: usize,
}

impl Pipes {
    /// Applies a new list: FIFOs with the same path stay open; others are closed once they are
    /// read.
    pub(crate) fn configure(
        &mut self,
        configs: &[FifoConfig],
        jobs: &mut Jobs<Purpose>,
        now: Instant,
    ) {
        for slot in &mut self.slots {
            if slot.retire.is_none() && !configs.iter().any(|c| c.path == slot.fifo.config().path) {
                slot.removed = true;
                slot.begin_retire(now + DRAIN_TIMEOUT, now);
            }
        }
        for config in configs {
            let known = self.slots.iter_mut().find(|slot| {
                slot.fifo.config().path == config.path
                    && matches!(slot.retire, None | Some(Retire::Draining { .. }))
            });
            match known {
                Some(slot) => slot.reconfigure(config, jobs, now),
                None => {
                    let serial = self.next_serial;
                    self.next_serial += 1;
                    let fifo = Fifo::new(config.clone(), now);
                    let mut slot = Slot {
                        serial,
                        fifo,
                        reader: Reader::None,
                        retire: None,
                        removed: false,
                        left: 0,
                    };
                    slot.schedule_reader(now);
                    self.slots.push(slot);
                }
            }
        }
    }

    /// Writes a line to all FIFOs.
    pub(crate) fn write(
        &mut self,
        line: &str,
        jobs: &mut Jobs<Purpose>,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        for slot in &mut self.slots {
            if !slot.removed && matches!(slot.retire, None | Some(Retire::Draining { .. })) {
                if slot.fifo.is_check_due(now) {
                    slot.recheck(jobs, outbox, now);
                }
                let mut events = Vec::new();
                slot.fifo.push(line.to_owned(), &mut events);
                slot.report(events, outbox);
            }
        }
    }

    /// Writes queued lines where there is room.
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) {
        for slot in &mut self.slots {
            let mut events = Vec::new();
            slot.fifo.flush(&mut events);
            slot.report(events, outbox);
        }
    }

    /// Descriptors to poll for writing.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.slots.iter().filter_map(|slot| slot.fifo.wants_room())
    }

    /// Closes all FIFOs, at the latest at `deadline`.
    pub(crate) fn retire_all(&mut self, deadline: Instant, now: Instant) {
        for slot in &mut self.slots {
            slot.begin_retire(deadline, now);
        }
    }

    /// Whether all FIFOs are closed.
    pub(crate) fn is_idle(&self) -> bool {
        self.slots.is_empty()
    }

    /// Number of unread lines in closed FIFOs; those in a pipe count as one.
    pub(crate) fn left_behind(&self) -> usize {
        self.unread
    }

    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.slots.iter().filter_map(|slot| slot.deadline(now)).min()
    }

    pub(crate) fn handle_timeout(
        &mut self,
        jobs: &mut Jobs<Purpose>,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        for slot in &mut self.slots {
            let mut events = Vec::new();
            slot.fifo.handle_timeout(now, &mut events);
            slot.report(events, outbox);
            slot.start_reader(jobs, outbox, now);
            slot.advance_retire(jobs, now);
        }
        let unread = &mut self.unread;
        self.slots.retain(|slot| {
            let over = matches!(slot.retire, Some(Retire::Over));
            if over {
                *unread += slot.left;
            }
            !over
        });
    }

    /// A reader has ended: it is restarted unless its FIFO is closing.
    pub(crate) fn reader_ended(
        &mut self,
        serial: u64,
        outcome: Outcome,
        took: Duration,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.serial == serial) else { return };
        let Reader::Running { next_delay, replaced, .. } = slot.reader else { return };
        slot.reader = Reader::None;
        if matches!(slot.retire, Some(Retire::Closed { .. } | Retire::Terminated)) {
            return;
        }
        if slot.fifo.config().reader.is_none() {
            return;
        }
        if replaced {
            slot.schedule_reader(now);
            return;
        }
        let delay = if took >= STABLE_AFTER { FIRST_DELAY } else { next_delay };
        slot.reader = Reader::Due { at: now + delay, next_delay: (delay * 2).min(MAX_DELAY) };
        slot.report(vec![FifoEvent::ReaderEnded { outcome, restart_in: delay }], outbox);
    }
}

impl Slot {
    fn report(&self, events: Vec<FifoEvent>, outbox: &mut Outbox) {
        for event in events {
            outbox.put(Report::Fifo { path: self.fifo.config().path.clone(), event });
        }
    }

    fn schedule_reader(&mut self, now: Instant) {
        if self.fifo.config().reader.is_some() {
            self.reader = Reader::Due { at: now, next_delay: FIRST_DELAY };
        }
    }

    fn reconfigure(&mut self, config: &FifoConfig, jobs: &mut Jobs<Purpose>, now: Instant) {
        let same_reader = self.fifo.config().reader == config.reader;
        (self.retire, self.removed) = (None, false);
        self.fifo.reconfigure(config.clone());
        if same_reader {
            return;
        }
        if config.reader.is_none() {
            self.fifo.step_down();
        }
        match &mut self.reader {
            Reader::Running { job, replaced, .. } => {
                *replaced = true;
                jobs.terminate(*job, now);
            }
            Reader::None | Reader::Due { .. } => {
                self.reader = Reader::None;
                self.schedule_reader(now);
            }
        }
    }

    /// Reopens a FIFO that was replaced, and restarts its reader, which might otherwise stay with the old pipe forever.
    fn recheck(&mut self, jobs: &mut Jobs<Purpose>, outbox: &mut Outbox, now: Instant) {
        let mut events = Vec::new();
        if self.fifo.recheck(now, &mut events)
            && let Reader::Running { job, replaced, .. } = &mut self.reader
        {
            *replaced = true;
            jobs.terminate(*job, now);
        }
        self.report(events, outbox);
    }

    /// Starts the reader if it is due and the FIFO is open.
    fn start_reader(&mut self, jobs: &mut Jobs<Purpose>, outbox: &mut Outbox, now: Instant) {
        let Reader::Due { at, next_delay } = self.reader else { return };
        if at > now || !self.fifo.is_open() {
            return;
        }
        if self.fifo.lead() {
            // The reader opens the path: only the lock on the FIFO that is there now counts.
            self.recheck(jobs, outbox, now);
        }
        let Some(reader) = &self.fifo.config().reader else { return };
        if !self.fifo.lead() {
            // Another process's reader reads the FIFO, and may end before us.
            self.reader = Reader::Due { at: now + LEADER_CHECK, next_delay };
            return;
        }
        let path = self.fifo.config().path.to_string_lossy().into_owned();
        let command = reader.clone().with_args([path]);
        let purpose = Purpose::Reader(self.serial);
        // Two readers would split the lines of one pipe: the reader must not survive a crash of
        // ours.
        let limits = Limits {
            limit: None,
            kill_after: KILL_AFTER,
            on_parent_exit: OnParentExit::Terminate,
            captures_output: false,
            may_detach: true,
        };
        match jobs.start(&command, limits, purpose, now) {
            Ok(job) => self.reader = Reader::Running { job, next_delay, replaced: false },
            Err(error) => {
                let next = (next_delay * 2).min(MAX_DELAY);
                self.reader = Reader::Due { at: now + next_delay, next_delay: next };
                let outcome = Outcome::NotStarted(error.reason);
                let restart_in = next_delay;
                self.report(vec![FifoEvent::ReaderEnded { outcome, restart_in }], outbox);
            }
        }
    }

    fn begin_retire(&mut self, deadline: Instant, now: Instant) {
        if let Reader::Due { at, .. } = &mut self.reader {
            // The pipe contains lines for it: start it at once.
            *at = now;
        }
        self.retire = Some(match self.retire {
            Some(Retire::Closed { until }) => Retire::Closed { until: until.min(deadline) },
            Some(Retire::Draining { until, waiting, .. }) => {
                Retire::Draining { until: until.min(deadline), deadline, waiting }
            }
            Some(later) => later,
            None => {
                let ours = self.fifo.config().reader.is_some()
                    && (!self.fifo.is_open() || self.fifo.lead());
                let until = if ours { deadline } else { deadline.min(now + FOREIGN_READER_GRACE) };
                Retire::Draining { until, deadline, waiting: self.fifo.waiting() }
            }
        });
    }

    fn advance_retire(&mut self, jobs: &mut Jobs<Purpose>, now: Instant) {
        match self.retire {
            Some(Retire::Draining { mut until, deadline, waiting }) => {
                // Our reader has failed again, so only a foreign reader can empty the pipe.
                let soon = now + FOREIGN_READER_GRACE;
                if matches!(self.reader, Reader::Due { at, .. } if at > soon) {
                    until = until.min(soon);
                    self.retire = Some(Retire::Draining { until, deadline, waiting });
                }
                let unread = self.fifo.has_unread();
                let queued = self.fifo.waiting();
                let reads = matches!(self.reader, Reader::Running { .. });
                // Our reader also serves the other processes that share the FIFO, which may still
                // write.
                let drained = !unread
                    && (queued == 0 || !self.fifo.is_open())
                    && (!reads || self.fifo.is_last());
                if queued < waiting {
                    let until = until.max(deadline.min(now + FOREIGN_READER_GRACE));
                    self.retire = Some(Retire::Draining { until, deadline, waiting: queued });
                    if !drained {
                        return;
                    }
                }
                if !drained && now < until {
                    return;
                }
                self.left = self.fifo.waiting() + usize::from(unread);
                self.fifo.remove();
                self.fifo.close();
                if matches!(self.reader, Reader::Due { .. }) {
                    self.reader = Reader::None;
                }
                let until = if now >= until { now } else { until.min(now + READER_GRACE) };
                self.retire = Some(Retire::Closed { until });
                self.advance_retire(jobs, now);
            }
            Some(Retire::Closed { until }) => match self.reader {
                Reader::Running { job, .. } if now >= until => {
                    jobs.terminate(job, now);
                    self.retire = Some(Retire::Terminated);
                }
                Reader::Running { .. } => {}
                _ => self.retire = Some(Retire::Over),
            },
            Some(Retire::Terminated) if !matches!(self.reader, Reader::Running { .. }) => {
                self.retire = Some(Retire::Over);
            }
            _ => {}
        }
    }

    fn deadline(&self, now: Instant) -> Option<Instant> {
        let reader = match self.reader {
            Reader::Due { at, .. } if self.fifo.is_open() => Some(at),
            _ => None,
        };
        let retire = match self.retire {
            Some(Retire::Draining { until, .. }) => Some(until.min(now + POLL_INTERVAL)),
            Some(Retire::Closed { until }) => Some(until),
            Some(Retire::Over) => Some(now),
            _ => None,
        };
        [reader, retire, self.fifo.deadline()].into_iter().flatten().min()
    }
}
