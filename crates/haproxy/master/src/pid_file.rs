//! The pid file of `-p` or `pidfile`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::options::Options;

/// A pid file that names this process.
pub(super) struct PidFile {
    file: File,
    /// The pid that the file held before.
    previous: Option<u32>,
}

impl PidFile {
    /// Restores the old pid after a failed start: that process keeps running, and the next reload or stop must find it.
    pub(super) fn restore(self) {
        let Some(pid) = self.previous else { return };
        let text = format!("{pid}\n");
        let emptied = self.file.set_len(0);
        if let Err(error) = emptied.and_then(|()| self.file.write_all_at(text.as_bytes(), 0)) {
            log::warn!("[haproxy.main()] cannot restore pid {pid} in the pidfile : {error}");
        }
    }
}

/// Writes the pid file. It is not removed at exit, because the next process may have written its
/// own there. On a full disk it is empty, as HAProxy's.
///
/// # Errors
/// The file cannot be created.
pub(super) fn write_pid(options: &Options) -> Result<Option<PidFile>, String> {
    let Some(path) = &options.pid_file else { return Ok(None) };
    let previous = read_pid(path);
    let mut file = sys::fsafe::create(path)
        .map_err(|error| format!("Cannot create pidfile {} : {error}", path.display()))?;
    if let Err(error) = file.write_all(format!("{}\n", std::process::id()).as_bytes()) {
        log::warn!("[haproxy.main()] pidfile {} is empty : {error}", path.display());
    }
    Ok(Some(PidFile { file, previous }))
}

/// Rewrites the pid file if it was removed, the disk was full, or the process that it names is gone. A file that names
/// another running process is kept, because that may be the proxy that replaces this one.
pub(super) fn restore_missing_pid(options: &Options) {
    if options.pid_file.as_deref().and_then(read_pid).and_then(sys::process::name_of).is_none()
        && let Err(error) = write_pid(options)
    {
        log::warn!("{error}");
    }
}

fn read_pid(path: &Path) -> Option<u32> {
    String::from_utf8(sys::fsafe::read(path).ok()?).ok()?.trim().parse().ok()
}
