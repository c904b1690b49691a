//! The journal file: size limit, rotation, and a disk that is full, read-only or missing.

use std::fs::{File, Metadata};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use control::journal::Entry;

use crate::paths::rotated_path;
use crate::reader::{Contents, MAX_FILE_SIZE, check_version};

/// Delay before a failed write is retried.
const RETRY: Duration = Duration::from_secs(10);
/// Maximum size of unwritten text, in bytes. Beyond it the oldest lines are dropped.
const MAX_UNWRITTEN: usize = 1 << 20;

/// An exclusive lock for a file that several processes write. It is held on a separate file, which is never renamed.
pub(crate) struct WriterLock(Option<File>);

impl WriterLock {
    /// Waits for the lock. If locking is impossible, events are written without it.
    pub(crate) fn acquire(journal: &Path) -> Self {
        Self(Self::open(journal).filter(|file| file.lock().is_ok()))
    }

    /// `None` if another process holds the lock, or locking is impossible.
    pub(crate) fn try_acquire(file: &Path) -> Option<Self> {
        Self::open(file).filter(|file| file.try_lock().is_ok()).map(|file| Self(Some(file)))
    }

    fn open(file: &Path) -> Option<File> {
        let path = file.with_extension("lock");
        make_directory(&path).and_then(|()| sys::fsafe::append(&path, 0o600)).ok()
    }
}

impl Drop for WriterLock {
    fn drop(&mut self) {
        // Unlock explicitly: a child that is being spawned may share the descriptor.
        let _ = self.0.as_ref().map(File::unlock);
    }
}

/// Appends to a journal file.
pub(crate) struct FileWriter {
    path: PathBuf,
    file: Option<File>,
    size: u64,
    /// Whether the file has been opened before.
    was_open: bool,
    /// The last write failed, which was logged.
    failed: bool,
    retry_at: Option<Instant>,
}

impl FileWriter {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, file: None, size: 0, was_open: false, failed: false, retry_at: None }
    }

    /// When [`Self::write`] must be called again, even without new lines.
    pub(crate) fn retry_in(&self, now: Instant) -> Option<Duration> {
        self.retry_at.map(|at| at.saturating_duration_since(now))
    }

    /// Whether another process may have written since our last write. If so, the next write reopens the file.
    pub(crate) fn check_for_other_writers(&mut self) -> bool {
        let is_unchanged = |file: &File| {
            is_at(file, &self.path) && file.metadata().is_ok_and(|it| it.len() == self.size)
        };
        self.file = self.file.take().filter(is_unchanged);
        self.file.is_none() && !self.failed
    }

    /// Writes whole lines; unwritten ones stay in `text`. Returns whether a new file was started.
    pub(crate) fn write(&mut self, text: &mut Vec<u8>, now: Instant) -> bool {
        if text.is_empty() || self.retry_at.is_some_and(|at| at > now) {
            drop_oldest_lines(text);
            return false;
        }
        match self.try_write(text) {
            Ok(is_new) => {
                if std::mem::take(&mut self.failed) {
                    log::info!("journal {}: writable again", self.path.display());
                }
                text.clear();
                self.retry_at = None;
                is_new
            }
            Err(error) => {
                if !std::mem::replace(&mut self.failed, true) {
                    log::warn!(
                        "journal {}: {error}; events are in memory only until it can be written",
                        self.path.display()
                    );
                }
                self.file = None;
                self.retry_at = Some(now + RETRY);
                drop_oldest_lines(text);
                false
            }
        }
    }

    fn try_write(&mut self, text: &[u8]) -> io::Result<bool> {
        if self.file.as_ref().is_some_and(|file| !is_at(file, &self.path)) {
            // The file was removed or replaced.
            self.file = None;
        }
        let mut is_new = false;
        if self.file.is_none() {
            self.open()?;
            // Earlier lines may be missing.
            is_new = std::mem::replace(&mut self.was_open, true) || self.failed;
        }
        if self.size > 0 && self.size + text.len() as u64 > MAX_FILE_SIZE {
            std::fs::rename(&self.path, rotated_path(&self.path))?;
            self.open()?;
            is_new = true;
        }
        let Some(file) = &mut self.file else { return Ok(false) };
        if let Err(error) = file.write_all(text) {
            // A partial line would corrupt the next one.
            let _ = file.set_len(self.size);
            return Err(error);
        }
        self.size += text.len() as u64;
        Ok(is_new)
    }

    /// Opens the file for appending, creating its directory if needed, and terminates a truncated last line. A journal
    /// of a later format version is refused.
    fn open(&mut self) -> io::Result<()> {
        let path = &self.path;
        make_directory(path)?;
        // Write through to the disk, so that the last events survive a power failure.
        let mut file = sys::fsafe::append_durably(path, 0o600)?;
        check_version(path)?;
        self.size = file.metadata()?.len();
        if self.size > 0 && last_byte(path, self.size)? != b'\n' {
            file.write_all(b"\n")?;
            self.size += 1;
        }
        self.file = Some(file);
        Ok(())
    }
}

/// Creates the directory of a file, if needed.
pub(crate) fn make_directory(path: &Path) -> io::Result<()> {
    sys::fsafe::make_parents(path, 0o750)
}

/// Whether a file is still at its path.
fn is_at(file: &File, path: &Path) -> bool {
    let identity = |it: io::Result<Metadata>| it.ok().map(|it| (it.dev(), it.ino()));
    identity(file.metadata()) == identity(std::fs::metadata(path))
}

fn last_byte(path: &Path, size: u64) -> io::Result<u8> {
    let mut byte = [0];
    File::open(path)?.read_exact_at(&mut byte, size - 1)?;
    Ok(byte[0])
}

/// Drops the oldest lines if the text exceeds [`MAX_UNWRITTEN`].
fn drop_oldest_lines(text: &mut Vec<u8>) {
    if text.len() > MAX_UNWRITTEN {
        let from = text.len() - MAX_UNWRITTEN / 2;
        let line = text[from..].iter().position(|byte| *byte == b'\n');
        text.drain(..line.map_or(text.len(), |line| from + line + 1));
    }
}

/// The last event in a journal, unless lines of a later format version follow it.
pub(crate) fn last_event(path: &Path) -> Option<Entry> {
    let last = [path.to_owned(), rotated_path(path)].iter().find_map(|path| {
        let mut text = Vec::new();
        File::open(path).ok()?.take(2 * MAX_FILE_SIZE).read_to_end(&mut text).ok()?;
        let mut lines = text.rsplit(|byte| *byte == b'\n');
        lines.find_map(|line| {
            Entry::parse(line).map(|entry| entry.filter(|it| it.event().is_some())).transpose()
        })
    });
    last?.ok()
}

/// The events in a journal whose number is greater than `number`.
pub(crate) fn events_after(path: &Path, number: u64) -> Vec<Entry> {
    let mut entries = Contents::open(path).map(|journal| journal.entries).unwrap_or_default();
    entries.retain(|entry| entry.event().is_some() && entry.number > number);
    entries.iter_mut().for_each(Entry::withhold);
    entries
}
