//! A notify FIFO: lines that do not fit into the pipe are queued in memory.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::unistd::{getegid, geteuid};
use sys::readiness::is_readable;

use super::sharing;
use crate::event::FifoEvent;
use crate::settings::FifoConfig;

/// Maximum size of an atomic write to a pipe.
const ATOMIC: usize = 4096;

/// Interval for retrying to open a FIFO.
const RETRY: Duration = Duration::from_secs(5);

/// Minimum interval for checking whether the path still leads to our FIFO.
const RECHECK: Duration = Duration::from_secs(1);

/// A FIFO and its queue.
#[derive(Debug)]
pub(crate) struct Fifo {
    config: FifoConfig,
    pipe: Option<Pipe>,
    queue: VecDeque<String>,
    /// Bytes of the first line that are already written (only for lines longer than [`ATOMIC`]).
    written: usize,
    /// Whether the queue has been full since it was last empty.
    dropping: bool,
    /// Lines dropped since the last report.
    dropped: u64,
    full: bool,
    retry_at: Option<Instant>,
    checked: Instant,
    last_error: Option<String>,
    /// We created it, now or in an earlier run, or another process that shares it did.
    created: bool,
}

#[derive(Debug)]
struct Pipe {
    file: File,
    identity: (u64, u64),
}

impl Fifo {
    pub(crate) fn new(config: FifoConfig, now: Instant) -> Self {
        let created = config.ours;
        Self {
            config,
            pipe: None,
            queue: VecDeque::new(),
            written: 0,
            dropping: false,
            dropped: 0,
            full: false,
            retry_at: Some(now),
            checked: now,
            last_error: None,
            created,
        }
    }

    pub(crate) fn config(&self) -> &FifoConfig {
        &self.config
    }

    /// Applies new settings for the same path; the pipe stays open. A FIFO that we created gets the new
    /// owner and mode, or a reader that now runs as another user could not open it.
    pub(crate) fn reconfigure(&mut self, config: FifoConfig) {
        let changed = (config.owner, config.mode) != (self.config.owner, self.config.mode);
        if let Some(pipe) = self.pipe.as_ref().filter(|_| changed && self.created) {
            // Without a configured owner, our user owns it again.
            let own_ids = self.config.owner.map(|_| (geteuid().as_raw(), getegid().as_raw()));
            set_access(&pipe.file, config.owner.or(own_ids), &config);
        }
        self.config = config;
    }

    /// The descriptor to poll for writing, if lines are queued.
    pub(crate) fn wants_room(&self) -> Option<BorrowedFd<'_>> {
        (!self.queue.is_empty()).then_some(self.pipe.as_ref()?.file.as_fd())
    }

    /// When to call [`Fifo::handle_timeout`].
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Opens the FIFO if an attempt is due.
    pub(crate) fn handle_timeout(&mut self, now: Instant, events: &mut Vec<FifoEvent>) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.open(now, events);
            self.flush(events);
        }
    }

    fn open(&mut self, now: Instant, events: &mut Vec<FifoEvent>) {
        self.checked = now;
        match open(&self.config) {
            Ok((pipe, created)) => {
                self.created |= created || sharing::is_marked_created(&pipe.file);
                if self.created {
                    sharing::mark_created(&pipe.file);
                }
                self.pipe = Some(pipe);
                self.retry_at = None;
                self.last_error = None;
                events.push(FifoEvent::Opened { created });
            }
            Err(message) => {
                self.retry_at = Some(now + RETRY);
                // Repeated errors are reported once.
                if self.last_error.as_ref() != Some(&message) {
                    self.last_error = Some(message.clone());
                    events.push(FifoEvent::CannotOpen(message));
                }
            }
        }
    }

    /// Adds a line, which is written as soon as there is room.
    pub(crate) fn push(&mut self, line: String, events: &mut Vec<FifoEvent>) {
        if self.queue.len() >= self.config.queue.max(1) {
            // The first dropped line is reported at once, the others afterwards.
            if std::mem::replace(&mut self.dropping, true) {
                self.dropped += 1;
            } else {
                events.push(FifoEvent::Dropped(1));
            }
            return;
        }
        let waiting = !self.queue.is_empty();
        self.queue.push_back(line);
        if !waiting {
            self.flush(events);
        }
    }

    /// Whether to call [`Fifo::recheck`] before the next line.
    pub(crate) fn is_check_due(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.checked) >= RECHECK
    }

    /// Reopens the FIFO if it was removed or replaced, because a new reader would get no lines. Returns whether the new
    /// one was created by us or by a process that shares it.
    pub(crate) fn recheck(&mut self, now: Instant, events: &mut Vec<FifoEvent>) -> bool {
        self.checked = now;
        let current = identity(&self.config.path).ok();
        let Some(old) = self.pipe.take_if(|pipe| Some(pipe.identity) != current) else {
            return false;
        };
        let created = std::mem::take(&mut self.created);
        self.open(now, events);
        if self.pipe.is_none() {
            // Its directory may be gone too. A reader that has the old pipe open still gets the lines.
            (self.pipe, self.created, self.retry_at) = (Some(old), created, None);
            return false;
        }
        // The rest of a line would confuse a new reader.
        self.written = 0;
        self.created
    }

    /// Writes as many lines as the pipe accepts.
    pub(crate) fn flush(&mut self, events: &mut Vec<FifoEvent>) {
        let Some(pipe) = &mut self.pipe else { return };
        while let Some(first) = self.queue.front() {
            let mut chunk = first.as_bytes()[self.written..].to_vec();
            let mut lines = 1;
            for line in self.queue.iter().skip(1) {
                if chunk.len() + line.len() > ATOMIC {
                    break;
                }
                chunk.extend_from_slice(line.as_bytes());
                lines += 1;
            }
            match pipe.file.write(&chunk) {
                Ok(count) if count == chunk.len() => {
                    self.queue.drain(..lines);
                    self.written = 0;
                }
                // Only a single long line is written in parts.
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        if self.queue.is_empty() {
            if std::mem::replace(&mut self.full, false) {
                events.push(FifoEvent::CaughtUp);
            }
            self.dropping = false;
            if self.dropped > 0 {
                events.push(FifoEvent::Dropped(std::mem::take(&mut self.dropped)));
            }
        } else if !self.full {
            self.full = true;
            events.push(FifoEvent::Full);
        }
    }

    /// Number of queued lines.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Whether the pipe contains unread lines.
    pub(crate) fn has_unread(&self) -> bool {
        // Our descriptor is also open for reading: it is readable if the pipe is not empty.
        self.pipe.as_ref().is_some_and(|pipe| is_readable(&pipe.file))
    }

    /// Closes our end, so that readers see the end of file.
    pub(crate) fn close(&mut self) {
        self.pipe = None;
        self.retry_at = None;
    }

    /// Tries to become the process that runs the reader: only one of the processes that share the
    /// FIFO does.
    pub(crate) fn lead(&self) -> bool {
        self.pipe.as_ref().is_some_and(|pipe| sharing::lead(&pipe.file))
    }

    /// Lets another process run the reader.
    pub(crate) fn step_down(&self) {
        if let Some(pipe) = &self.pipe {
            sharing::step_down(&pipe.file);
        }
    }

    /// Whether no other process writes to it. If so, none can start until [`Fifo::close`].
    pub(crate) fn is_last(&self) -> bool {
        self.pipe.as_ref().is_none_or(|pipe| sharing::is_last(&pipe.file))
    }

    /// Removes the FIFO if one of the processes that share it created it, no other one uses it, and
    /// it was not replaced. Call this before [`Fifo::close`].
    pub(crate) fn remove(&mut self) {
        let ours = self.pipe.as_ref().map(|pipe| pipe.identity);
        let is_in_place = ours.is_some() && identity(&self.config.path).ok() == ours;
        if self.created && is_in_place && self.is_last() {
            if let Err(error) = std::fs::remove_file(&self.config.path) {
                log::warn!("cannot remove FIFO {}: {error}", self.config.path.display());
            }
            self.created = false;
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.pipe.is_some()
    }
}

/// Opens the FIFO at the path, if there is one, only to keep its lines: the kernel drops them with the last descriptor.
/// It opens read-only and takes no lock, so readers still see the end of file when the roles close theirs.
#[must_use]
pub fn hold_fifo(path: &Path) -> Option<File> {
    identity(path).ok()?;
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW | OFlag::O_NOCTTY;
    OpenOptions::new().read(true).custom_flags(flags.bits()).open(path).ok()
}

/// Device and inode of the FIFO at the path, without following links.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    let metadata = std::fs::symlink_metadata(path)?;
    if metadata.file_type().is_fifo() {
        Ok((metadata.dev(), metadata.ino()))
    } else {
        Err(io::Error::other("not a FIFO"))
    }
}

/// Gives an open FIFO the mode of the settings and this owner, if there is one. If that fails, as in a
/// container that may not change owners, the FIFO still serves the readers that can open it.
fn set_access(file: &File, owner: Option<(u32, u32)>, config: &FifoConfig) {
    let path = config.path.display();
    if let Err(error) = file.set_permissions(std::fs::Permissions::from_mode(config.mode & 0o777)) {
        log::warn!("cannot change the mode of {path}: {error}");
    }
    if let Some((uid, gid)) = owner
        && let Err(error) = fchown(file, Some(uid), Some(gid))
    {
        log::warn!("cannot change the owner of {path}: {error}");
    }
}

/// Creates the FIFO if necessary and opens it for reading and writing: opening it only for writing
/// fails without a reader, and would give an error whenever a reader exits.
fn open(config: &FifoConfig) -> Result<(Pipe, bool), String> {
    let path = &config.path;
    let describe =
        |what: &str, error: io::Error| format!("cannot {what} {}: {error}", path.display());
    let created = match nix::unistd::mkfifo(path, Mode::from_bits_truncate(0o600)) {
        Ok(()) => true,
        Err(nix::Error::EEXIST) => false,
        Err(error) => return Err(describe("create FIFO", error.into())),
    };
    let not_a_fifo = || format!("{} is not a FIFO: remove it, or use another path", path.display());
    if !created && identity(path).is_err_and(|error| error.kind() == io::ErrorKind::Other) {
        return Err(not_a_fifo());
    }
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags((OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW).bits())
        .open(path)
        .map_err(|error| describe("open FIFO", error))?;
    let metadata = file.metadata().map_err(|error| describe("examine", error))?;
    if !metadata.file_type().is_fifo() {
        return Err(not_a_fifo());
    }
    if created {
        // It may have been replaced since it was created: do not change the owner of another user's file.
        if metadata.uid() != geteuid().as_raw() {
            return Err(format!("{} was replaced while it was being created", path.display()));
        }
        set_access(&file, config.owner, config);
    }
    let ours = (metadata.dev(), metadata.ino());
    // Another process may have removed it since we opened it, or is about to.
    if sharing::join(&file).is_err() || identity(path).ok() != Some(ours) {
        return Err(format!("{} was removed while it was being opened", path.display()));
    }
    Ok((Pipe { identity: ours, file }, created))
}
