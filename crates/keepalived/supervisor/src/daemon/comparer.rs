//! Starts the process that compares the loaded files with the disk for the console.

use std::io;
use std::os::unix::net::UnixStream;

use control::supervisor::fd;
use process::{ROLE_WORD, SIGKILL};
use sys::process::Command;

use super::Supervisor;
use super::journals::MAX_READERS;

/// The hidden argument, in place of a role's name, that starts that process.
pub const COMPARER_WORD: &str = "changes";

impl Supervisor {
    /// Returns the connection to a new process. `None`: too many have not ended.
    pub(super) fn compare_files(&mut self) -> io::Result<Option<UnixStream>> {
        if self.lookups.abandoned().len() >= MAX_READERS {
            return Ok(None);
        }
        let (ours, theirs) = UnixStream::pair()?;
        let text = sys::memfd::sealed_by("standfast-loaded", |to| {
            serde_json::to_writer(to, &self.reload_state.running()).map_err(io::Error::from)
        })?;
        let child = Command::itself()
            .args([ROLE_WORD, COMPARER_WORD])
            .descriptor(theirs.into(), fd::CHANNEL)
            .descriptor(text.into(), fd::MODEL)
            .die_with_parent(SIGKILL)
            .block_all_signals()
            .spawn()
            .map_err(io::Error::other)?;
        self.lookups.reap_later(child);
        Ok(Some(ours))
    }
}
