//! The file in which a node keeps its [`Set`].
//!
//! It is replaced as a whole, under a lock, so readers need none. A file that is damaged or has a later format is never
//! overwritten. Each daemon of a machine has its own store, named like its journals. The proxies of a machine follow
//! one of them: the default one, unless `PROXY_STORE` names another.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use control::Timestamp;
use control::format::Format;
use control::journal::OVERRIDES;
use control::overrides::Override;
use control::sockets::LocalSockets;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::set::{Full, Set};

/// The file in the state directory that names the store of the proxies.
const PROXY_STORE: &str = "proxy-store.json";
/// Time to wait for another writer.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// A smaller change of the wall clock is ignored, in microseconds.
const CLOCK_STEP: u64 = 1_000_000;

/// Why a store cannot be used. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read, or has a later format version.
    #[error("cannot read the overrides in {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    /// The file is not a store.
    #[error(
        "{} is damaged ({error}): restore it or move it away; a node of a group then gets the \
         overrides from the others",
        path.display()
    )]
    Damaged { path: PathBuf, error: serde_json::Error },
    /// The file cannot be replaced.
    #[error("cannot store the overrides in {}: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    /// The limit of records would be exceeded.
    #[error(transparent)]
    Full(#[from] Full),
}

/// The location of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    path: PathBuf,
    /// The API socket of its daemon.
    socket: PathBuf,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// The id in the stamps of this node.
    pub(crate) writer: String,
    /// The boot in which the file was written, and the wall-clock time of that boot.
    boot: String,
    booted: Timestamp,
    /// The network namespace in which it was written, which tells containers apart.
    namespace: String,
    /// Expiries up to this time are in the journal.
    pub(crate) reported: Timestamp,
    pub(crate) set: Set,
}

/// The exclusive lock for changing a store.
pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Unlock explicitly: a child process that is being started may share the descriptor.
        let _ = self.0.unlock();
    }
}

impl Store {
    /// The store at `path`, of the daemon that listens on `socket`.
    pub fn new(path: PathBuf, socket: PathBuf) -> Self {
        Self { path, socket }
    }

    /// The store that the proxies of this machine follow.
    ///
    /// # Errors
    /// The file that names it cannot be read.
    pub fn of_proxies() -> Result<Self, Error> {
        let directory = journal::directory();
        Ok(read(&directory.join(PROXY_STORE))?.unwrap_or_else(|| Self {
            path: journal::path(&directory, OVERRIDES, "").with_extension("json"),
            socket: Path::new(control::sockets::DIRECTORY).join("api.sock"),
        }))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The records. A store that does not exist is empty.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or has a later format version.
    pub fn read(&self) -> Result<Set, Error> {
        Ok(self.contents()?.set)
    }

    /// The records that proxies and the balancer need now, oldest first.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn list(&self) -> Result<Vec<Override>, Error> {
        Ok(self.read()?.list(crate::now()))
    }

    /// Adds records that only the balancer needs, without a journal entry.
    pub fn add(&self, records: &[Override]) -> Result<(), Error> {
        let lock = self.lock()?;
        let mut contents = self.contents()?;
        contents.set.issue(&contents.writer, records, crate::now())?;
        self.write(&lock, &contents)
    }

    /// The journal of its changes.
    pub(crate) fn journal(&self) -> PathBuf {
        self.path.with_extension("journal")
    }

    /// Whether its daemon is running.
    pub(crate) fn has_daemon(&self) -> bool {
        sys::channel::connect(&self.socket)
            .map_or_else(|error| error.kind() == io::ErrorKind::WouldBlock, |_| true)
    }

    pub(crate) fn has_daemon_in_other_namespace(&self) -> bool {
        self.has_daemon() && !LocalSockets::list().contains(&self.socket)
    }

    /// Makes the proxies of this machine follow this store.
    pub(crate) fn claim_proxies(&self) -> Result<(), Error> {
        write(&journal::directory().join(PROXY_STORE), self)
    }

    pub(crate) fn contents(&self) -> Result<Contents, Error> {
        let mut contents: Contents = read(&self.path)?.unwrap_or_default();
        let boot = sys::clock::boot_id();
        let booted = Timestamp::from_duration(
            sys::clock::unix_now().saturating_sub(sys::clock::since_boot()),
        );
        let namespace = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
        let namespace = namespace.display().to_string();
        if contents.boot == boot && contents.booted.micros.abs_diff(booted.micros) > CLOCK_STEP {
            // The clock was set: durations stay as the operator gave them.
            contents.set.shift(contents.booted, booted);
            let reported = contents.reported.micros.saturating_add(booted.micros);
            contents.reported.micros = reported.saturating_sub(contents.booted.micros);
        }
        // The file may be new, a backup, or part of a cloned machine. Its old id could repeat a stamp.
        if (&contents.boot, &contents.namespace) != (&boot, &namespace)
            || contents.writer.is_empty()
        {
            let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), &boot);
            contents.writer = format!("{random:016x}");
        }
        Ok(Contents { boot, booted, namespace, ..contents })
    }

    pub(crate) fn lock(&self) -> Result<Lock, Error> {
        let lock = || {
            sys::fsafe::make_parents(&self.path, 0o750)?;
            let file = sys::fsafe::append(&self.path.with_extension("json.lock"), 0o600)?;
            let until = Instant::now() + LOCK_TIMEOUT;
            while Instant::now() < until {
                match file.try_lock() {
                    Ok(()) => return Ok(Lock(file)),
                    Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(2)),
                    Err(TryLockError::Error(error)) => return Err(error),
                }
            }
            Err(io::Error::other("another process holds the lock; try again"))
        };
        lock().map_err(|error| Error::Write { path: self.path.clone(), error })
    }

    pub(crate) fn write(&self, _: &Lock, contents: &Contents) -> Result<(), Error> {
        write(&self.path, contents)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let unreadable = |error| Error::Read { path: path.to_owned(), error };
    let bytes = match sys::fsafe::read(path) {
        Ok(bytes) => bytes,
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(unreadable(error)),
    };
    Format::Overrides.check_json(&bytes).map_err(|error| unreadable(error.into()))?;
    let parsed = serde_json::from_slice(&bytes);
    parsed.map(Some).map_err(|error| Error::Damaged { path: path.to_owned(), error })
}

fn write(path: &Path, value: &impl Serialize) -> Result<(), Error> {
    let write = || {
        let mut text = serde_json::to_vec(&Format::Overrides.versioned(value))?;
        text.push(b'\n');
        sys::fsafe::make_parents(path, 0o750)?;
        sys::fsafe::replace_durably(path, &text, 0o600)
    };
    write().map_err(|error| Error::Write { path: path.to_owned(), error })
}
