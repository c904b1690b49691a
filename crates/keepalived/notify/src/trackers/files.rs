//! Runs all file trackers on a separate thread, so that a hung file server delays neither scripts nor
//! notifications. The last value stays in effect until the server responds.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use keepalived_conf::model::TrackFile;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::file::{FileTracker, ReadResult, Reading};
use super::{known_of, watch, watch::FileWatch};
use crate::engine::{Outbox, poll_timeout};
use crate::event::{KnownTrackers, Report, TrackKind, TrackerState};
use crate::settings::ConfigReason;

/// Polling interval where the kernel reports no changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An emptied or removed file counts as 0 only after this time, because it may be being written or replaced.
const CONFIRM_DELAY: Duration = Duration::from_millis(50);

/// Stack of the thread, bytes.
const STACK: usize = 128 * 1024;

/// New definitions, the reason for applying them, and the states of an earlier process.
type Reconfiguration = (Vec<TrackFile>, ConfigReason, KnownTrackers);

/// The handle to the thread, which runs while there are files.
#[derive(Debug, Default)]
pub(super) struct Files {
    thread: Option<Thread>,
    /// The configuration that waits because the thread could not be started, and the time of the retry.
    waiting: Option<(Reconfiguration, Instant)>,
}

#[derive(Debug)]
struct Thread {
    updates: Sender<Reconfiguration>,
    // Dropped after the queue, so that the thread sees the closed queue when it wakes.
    wakeup: WakeUp,
}

#[derive(Debug)]
struct WakeUp(Arc<EventFd>);

impl Drop for WakeUp {
    fn drop(&mut self) {
        // Wakes the thread, which ends when it finds the queue closed. It is not joined, because it may hang.
        let _ = self.0.write(1);
    }
}

impl Files {
    /// Applies new definitions: equal ones are kept, changed ones restart with their current state.
    pub(super) fn configure(
        &mut self,
        configs: &[TrackFile],
        reason: ConfigReason,
        earlier: &KnownTrackers,
        outbox: &Outbox,
        now: Instant,
    ) {
        if configs.is_empty() {
            *self = Self::default();
        } else if let Err(error) =
            self.send((configs.to_vec(), reason, earlier.clone()), outbox, now)
        {
            log::error!("track_file: {error}; retrying");
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.waiting.as_ref().map(|(_, at)| *at)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant, outbox: &Outbox) {
        if let Some((update, _)) = self.waiting.take_if(|(_, at)| *at <= now) {
            // The first failure was logged.
            let _ = self.send(update, outbox, now);
        }
    }

    fn send(&mut self, update: Reconfiguration, outbox: &Outbox, now: Instant) -> io::Result<()> {
        match self.thread.take().map_or_else(|| Thread::start(outbox.duplicate()), Ok) {
            Ok(thread) => {
                // Both fail only if the thread has ended.
                let _ = thread.updates.send(update);
                let _ = thread.wakeup.0.write(1);
                *self = Self { thread: Some(thread), waiting: None };
                Ok(())
            }
            Err(error) => {
                self.waiting = Some((update, now + POLL_INTERVAL));
                Err(error)
            }
        }
    }
}

impl Thread {
    fn start(outbox: Outbox) -> io::Result<Self> {
        let (updates, inbox) = channel();
        let wakeup =
            EventFd::from_value_and_flags(0, EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let wakeup = Arc::new(wakeup?);
        let thread_wakeup = Arc::clone(&wakeup);
        std::thread::Builder::new()
            .name("track-files".to_owned())
            .stack_size(STACK)
            .spawn(move || run(&inbox, &thread_wakeup, outbox))?;
        Ok(Self { updates, wakeup: WakeUp(wakeup) })
    }
}

/// Runs until the queue is closed.
fn run(inbox: &Receiver<Reconfiguration>, wakeup: &EventFd, mut outbox: Outbox) {
    let mut files = Slots::default();
    loop {
        let now = Instant::now();
        match inbox.try_recv() {
            Ok((configs, reason, earlier)) => {
                files.configure(&configs, reason, &earlier, &mut outbox, now);
                continue;
            }
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {}
        }
        files.handle_timeout(now, &mut outbox);
        outbox.wake_receiver();
        let wait = files.deadline().map(|at| at.saturating_duration_since(now));
        let watched = files.watch.as_ref().map(FileWatch::as_fd);
        let mut fds: Vec<_> = [Some(wakeup.as_fd()), watched]
            .into_iter()
            .flatten()
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
            .collect();
        // If polling fails or is interrupted, the loop just checks everything.
        let _ = poll(&mut fds, poll_timeout(wait));
        let _ = wakeup.read();
        files.serve(&mut outbox, Instant::now());
    }
}

/// The trackers, on their thread.
#[derive(Debug, Default)]
struct Slots {
    slots: Vec<FileSlot>,
    /// `None` without trackers, or if inotify is not available: then all files are polled.
    watch: Option<FileWatch>,
    next_poll: Option<Instant>,
}

#[derive(Debug)]
struct FileSlot {
    tracker: FileTracker,
    /// Whether the kernel reports no changes for this file.
    lacks_events: bool,
    /// It was empty or missing: when to read it again.
    confirm_at: Option<Instant>,
}

impl Slots {
    fn configure(
        &mut self,
        configs: &[TrackFile],
        reason: ConfigReason,
        earlier: &KnownTrackers,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let mut old = std::mem::take(&mut self.slots);
        let mut fresh = vec![false; configs.len()];
        for (config, fresh) in configs.iter().zip(&mut fresh) {
            let known = old.iter().position(|slot| slot.tracker.config().name == config.name);
            let known = known.map(|known| old.swap_remove(known));
            self.slots.push(match known {
                Some(slot) if slot.tracker.config() == config => slot,
                known => {
                    *fresh = true;
                    let mut tracker = FileTracker::new(config.clone());
                    tracker.carry_over(known.and_then(|known| known.tracker.value()));
                    if let Some(TrackerState::Value(value)) =
                        known_of(earlier, TrackKind::File, &config.name)
                    {
                        // The file was initialised at the first start, and may have been written
                        // since.
                        tracker.carry_over(Some(value));
                    } else if let Err(error) = tracker.write_initial(reason) {
                        let path = config.path.display();
                        log::warn!("track_file {}: cannot write {path}: {error}", config.name);
                    }
                    FileSlot {
                        tracker,
                        lacks_events: watch::lacks_inotify(&config.path),
                        confirm_at: None,
                    }
                }
            });
        }
        // Start watching before reading, so that no change is missed.
        if self.slots.is_empty() {
            self.watch = None;
        } else if self.watch.is_none() {
            self.watch = FileWatch::new()
                .inspect_err(|error| {
                    log::warn!(
                        "track_file: inotify is not available ({error}), polling files every \
                         second instead; raise fs.inotify.max_user_instances"
                    );
                })
                .ok();
        }
        if let Some(watch) = &mut self.watch {
            watch.watch(self.slots.iter().map(|slot| slot.tracker.config().path.as_path()));
        }
        for (slot, is_fresh) in self.slots.iter_mut().zip(fresh) {
            if is_fresh {
                slot.read(Reading::Confirmed, outbox, now);
            } else if slot.confirm_at.is_none() {
                // The kernel does not report mounts, writes through another path, or writes to a file that stays open.
                slot.lacks_events |= watch::lacks_inotify(slot.path());
                slot.read(Reading::Unprompted, outbox, now);
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant, outbox: &mut Outbox) {
        for slot in &mut self.slots {
            if slot.confirm_at.is_some_and(|at| at <= now) {
                slot.read(Reading::Confirmed, outbox, now);
            }
        }
        let polls_all = self.watch.as_ref().is_none_or(FileWatch::has_gaps);
        let is_polled =
            |slot: &FileSlot| polls_all || slot.lacks_events || slot.tracker.is_unreadable();
        if self.next_poll.take_if(|at| *at <= now).is_some() {
            for slot in &mut self.slots {
                if is_polled(slot) {
                    slot.read(Reading::Fresh, outbox, now);
                } else if self.watch.as_mut().is_some_and(|it| it.follow_unmounted(slot.path()))
                    && slot.confirm_at.is_none()
                {
                    slot.read(Reading::Unprompted, outbox, now);
                }
            }
        }
        let awaits_mount = self.watch.as_ref().is_some_and(FileWatch::has_unmounted);
        if awaits_mount || self.slots.iter().any(is_polled) {
            self.next_poll.get_or_insert(now + POLL_INTERVAL);
        }
    }

    fn serve(&mut self, outbox: &mut Outbox, now: Instant) {
        let changed = self.watch.as_mut().map(FileWatch::changed).unwrap_or_default();
        for slot in &mut self.slots {
            if changed.iter().any(|path| slot.path() == path) {
                slot.read(Reading::Fresh, outbox, now);
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.slots.iter().filter_map(|slot| slot.confirm_at).chain(self.next_poll).min()
    }
}

impl FileSlot {
    fn path(&self) -> &Path {
        &self.tracker.config().path
    }

    fn read(&mut self, reading: Reading, outbox: &mut Outbox, now: Instant) {
        self.confirm_at = None;
        match self.tracker.read(reading) {
            ReadResult::Unchanged => {}
            ReadResult::Changed(report) => outbox.put(Report::Tracker(report)),
            ReadResult::Unconfirmed => self.confirm_at = Some(now + CONFIRM_DELAY),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_reads_a_file_again_unless_it_is_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        let configs = [TrackFile { path: path.clone(), ..TrackFile::new("f".into()) }];
        let (mut files, now) = (Slots::default(), Instant::now());
        let mut outbox = Outbox::new(sys::queue::channel().0, Box::new(|| ()));
        for (text, value) in [("1", 1), ("7", 7), ("", 7), ("0", 0)] {
            std::fs::write(&path, text).unwrap();
            files.configure(
                &configs,
                ConfigReason::Reload,
                &KnownTrackers::new(),
                &mut outbox,
                now,
            );
            let slot = &files.slots[0];
            assert_eq!((slot.tracker.value(), slot.confirm_at), (Some(value), None));
        }
    }

    #[test]
    fn files_are_polled_if_they_cannot_be_read_or_watched() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        std::fs::create_dir(&path).unwrap();
        let config = TrackFile { path: path.clone(), ..TrackFile::new("f".into()) };
        let (mut files, now) = (Slots::default(), Instant::now());
        let mut outbox = Outbox::new(sys::queue::channel().0, Box::new(|| ()));
        files.configure(&[config], ConfigReason::Start, &KnownTrackers::new(), &mut outbox, now);
        files.handle_timeout(now, &mut outbox);
        std::fs::remove_dir(&path).unwrap();
        std::fs::write(&path, "7").unwrap();
        files.handle_timeout(now + POLL_INTERVAL, &mut outbox);
        assert_eq!((files.slots[0].tracker.value(), files.deadline()), (Some(7), None));

        let refused = folder.path().join("x".repeat(300)).join("f");
        files.watch.as_mut().unwrap().watch(std::iter::once(&*refused));
        files.handle_timeout(now + POLL_INTERVAL, &mut outbox);
        assert_eq!(files.deadline(), Some(now + POLL_INTERVAL * 2));
    }
}
