//! Pid files: a lock that shows that the daemon runs, and its pid for scripts.
//!
//! The lock (an open file description lock, as in Keepalived since 2.3) decides; the file of a
//! crashed daemon is taken over. Keepalived up to 2.2 does not lock, so a running process of that
//! name with the pid in the file counts too. A read lock does not count: every user can take one.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::geteuid;

use crate::ffi::zeroed;

/// Pid files are readable by everybody, whatever the umask.
const MODE: u32 = 0o644;
/// Maximum number of retries if the file is removed at the same time.
const ATTEMPTS: usize = 10;

/// A locked pid file, removed when dropped.
#[derive(Debug)]
pub struct PidFile {
    path: PathBuf,
    file: File,
    /// The pid that has not been written, because the disk is full.
    missing: Option<u32>,
}

/// Why a pid file could not be created.
#[derive(Debug, thiserror::Error)]
pub enum PidFileError {
    /// Another process has locked it; the pid is that in the file.
    #[error("locked by {}: already running", holder(*.0))]
    Running(Option<u32>),
    /// The path is a link, a directory or another special file.
    #[error("it is not a regular file")]
    NotAFile,
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

impl PidFileError {
    /// Whether the disk is full or read-only, which should not prevent a start.
    pub fn is_disk_error(&self) -> bool {
        matches!(self, Self::Io(error) if is_disk_error(error))
    }
}

fn is_disk_error(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
}

impl PidFile {
    /// Creates and locks the file, or takes over an unlocked one, with the pid `pid`. The lock ends
    /// with the last process that inherited the descriptor; it is closed at exec. On a full disk the
    /// file has the lock, but no pid until [`Self::complete`].
    ///
    /// # Errors
    /// See [`PidFileError`]. The file is unchanged then.
    pub fn create(path: impl Into<PathBuf>, pid: u32) -> Result<Self, PidFileError> {
        let path = path.into();
        remove_foreign(&path);
        for _ in 0..ATTEMPTS {
            let mut file = open(&path)?;
            if !file.metadata()?.is_file() {
                return Err(PidFileError::NotAFile);
            }
            let written = read_pid(&mut file);
            let has_lock = lock(&file)?;
            if !has_lock && is_locked_from(&file, 0) {
                return Err(PidFileError::Running(written));
            }
            if !is_same(&path, &file) {
                continue;
            }
            if let Some(other) = written.filter(|other| *other != pid && is_keepalived(*other)) {
                return Err(PidFileError::Running(Some(other)));
            }
            // A read lock stays with the old file, so replace it. If it cannot be removed, rely on the pid alone.
            if !has_lock && std::fs::remove_file(&path).is_ok() {
                continue;
            }
            file.set_permissions(Permissions::from_mode(MODE))?;
            let mut locked = Self { path, file, missing: None };
            match locked.set(pid) {
                Err(error) if is_disk_error(&error) => {
                    log::warn!("{} has no pid: {error}", locked.path.display());
                }
                written => written?,
            }
            return Ok(locked);
        }
        Err(PidFileError::Io(io::Error::from(io::ErrorKind::ResourceBusy)))
    }

    /// Writes another pid.
    ///
    /// # Errors
    /// Out of space.
    pub fn set(&mut self, pid: u32) -> io::Result<()> {
        self.missing = Some(pid);
        // Overwrite first and truncate afterwards, so that readers never see an empty file.
        let text = format!("{pid}\n");
        self.file.write_all_at(text.as_bytes(), 0)?;
        self.file.set_len(text.len() as u64)?;
        self.missing = None;
        Ok(())
    }

    /// Writes the pid if there was no space for it before. Returns whether it is there.
    pub fn complete(&mut self) -> bool {
        self.missing.is_none_or(|pid| self.set(pid).is_ok())
    }

    /// Signals to [`is_ending`] that the file will soon be free: from now on only its first byte is locked.
    pub fn announce_end(&self) {
        // If this fails, the next daemon does not wait.
        let _ = fcntl(&self.file, FcntlArg::F_OFD_SETLK(&range(libc::F_UNLCK, 1)));
    }

    /// Removes the pid, and keeps the lock.
    pub fn clear(&mut self) {
        self.missing = None;
        // If this fails, the file still names a running process.
        let _ = self.file.set_len(0);
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Do not remove a file of another process.
        if is_same(&self.path, &self.file) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// The pid in a pid file, if a Keepalived process with that pid is running.
pub fn running(path: &Path) -> Option<u32> {
    let mut file = open_to_read(path).ok()?;
    read_pid(&mut file).filter(|pid| is_keepalived(*pid))
}

/// The pid in a pid file, if that process has a memfd of this name. Unlike its lock and its name, a memfd can survive
/// an `exec`. `None` if this process has one too, because then it is that process after the `exec`.
pub fn running_with(path: &Path, memfd: &str) -> Option<u32> {
    let pid = read_pid(&mut open_to_read(path).ok()?)?;
    let wanted = PathBuf::from(format!("/memfd:{memfd} (deleted)"));
    let has_it = |process: &str| {
        let mut open =
            std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        open.any(|it| std::fs::read_link(it.path()).is_ok_and(|it| it == wanted))
    };
    (has_it(&pid.to_string()) && !has_it("self")).then_some(pid)
}

/// Whether any process holds a [`PidFile`] of this path. Unlike the pid in the file, the lock cannot be stale.
pub fn is_held(path: &Path) -> bool {
    let flags = (OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW).bits();
    let file = OpenOptions::new().write(true).custom_flags(flags).open(path);
    file.is_ok_and(|file| matches!(lock(&file), Ok(false)) && is_locked_from(&file, 0))
}

/// Whether a [`PidFile`] of this path exists, and has announced its end.
pub fn is_ending(path: &Path) -> bool {
    open_to_read(path).is_ok_and(|file| is_locked_from(&file, 0) && !is_locked_from(&file, 1))
}

/// Removes a stale file of another user, if the directory allows it. We might not be able to write it, and that user
/// could choose who gets the signals that are meant for us.
fn remove_foreign(path: &Path) {
    let Ok(file) = open_to_read(path) else { return };
    let is_foreign = file.metadata().is_ok_and(|it| it.is_file() && it.uid() != geteuid().as_raw());
    let is_stale = is_foreign && !is_locked_from(&file, 0) && running(path).is_none();
    // With two concurrent starts, neither may remove the other's new file. `flock` needs no write permission.
    if is_stale && file.try_lock().is_ok() && is_same(path, &file) {
        let _ = std::fs::remove_file(path);
    }
}

fn open_to_read(path: &Path) -> io::Result<File> {
    let flags = (OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW).bits();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

fn open(path: &Path) -> Result<File, PidFileError> {
    // Do not block on a FIFO.
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let mut options = OpenOptions::new();
    // Others may open a new file only when it is locked.
    options.read(true).write(true).create(true).mode(0o600).custom_flags(flags);
    options.open(path).map_err(|error| match error.raw_os_error() {
        Some(libc::ELOOP | libc::EISDIR | libc::ENXIO) => PidFileError::NotAFile,
        _ => PidFileError::Io(error),
    })
}

/// A lock of this kind for all bytes from `start` on.
fn range(kind: libc::c_int, start: u8) -> libc::flock {
    // SAFETY: a struct of integers.
    let mut range: libc::flock = unsafe { zeroed() };
    range.l_type = kind as libc::c_short;
    range.l_whence = libc::SEEK_SET as libc::c_short;
    range.l_start = start.into();
    range
}

/// Whether another holder has a write lock on a byte from `start` on; `true` if the query fails.
fn is_locked_from(file: &File, start: u8) -> bool {
    let mut found = range(libc::F_RDLCK, start);
    let _ = fcntl(file, FcntlArg::F_OFD_GETLK(&mut found));
    libc::c_int::from(found.l_type) != libc::F_UNLCK
}

/// Tries to lock the file.
fn lock(file: &File) -> io::Result<bool> {
    match fcntl(file, FcntlArg::F_OFD_SETLK(&range(libc::F_WRLCK, 0))) {
        Ok(_) => Ok(true),
        Err(nix::Error::EAGAIN | nix::Error::EACCES) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;
    text.trim().parse().ok().filter(|pid| *pid > 0)
}

fn is_same(path: &Path, file: &File) -> bool {
    match (path.symlink_metadata(), file.metadata()) {
        (Ok(one), Ok(other)) => (one.dev(), one.ino()) == (other.dev(), other.ino()),
        _ => false,
    }
}

/// Keepalived's processes are named `keepalived`, `Keepalived_vrrp` and so on; `keepalived-exporter` is not one.
/// Zombies, which remain in containers whose PID 1 does not reap them, and our own processes do not count.
fn is_keepalived(pid: u32) -> bool {
    if crate::init::is_own(pid) || is_shell(pid) {
        return false;
    }
    let stat = std::fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    let stat = String::from_utf8_lossy(&stat);
    // `PID (NAME) STATE …`; the name may contain any character.
    let parts = stat.split_once('(').and_then(|(_, rest)| rest.rsplit_once(") "));
    parts.is_some_and(|(name, rest)| {
        let name = name.to_ascii_lowercase();
        let part = name.strip_prefix("keepalived");
        part.is_some_and(|it| it.is_empty() || it.starts_with('_')) && !rest.starts_with(['Z', 'X'])
    })
}

/// A shell is named after its script, and the script that starts us may be `/etc/init.d/keepalived`.
fn is_shell(pid: u32) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    let program = line.split('\0').next().and_then(|path| path.rsplit('/').next());
    matches!(program, Some("sh" | "ash" | "bash" | "dash"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("test.pid");
        (directory, path)
    }

    #[test]
    fn second_creation_fails_while_the_file_is_locked() {
        let (_directory, path) = directory();
        let mut file = PidFile::create(&path, 1234567).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "1234567\n");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, MODE);
        let error = PidFile::create(&path, 2).unwrap_err();
        assert!(matches!(error, PidFileError::Running(Some(1234567))), "{error}");
        file.set(12).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "12\n");
        drop(file);
        assert!(!path.exists());
        drop(PidFile::create(&path, 2).unwrap());
    }

    #[test]
    fn pid_is_written_later_if_the_disk_was_full() {
        let (_directory, path) = directory();
        let mut file = PidFile::create(&path, 5).unwrap();
        // A read-only descriptor simulates the full disk.
        let writable = std::mem::replace(&mut file.file, File::open(&path).unwrap());
        assert!(file.set(1234).is_err());
        assert!(!file.complete());
        file.file = writable;
        assert!(file.complete());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "1234\n");
    }

    #[test]
    fn stale_file_is_taken_over() {
        let (_directory, path) = directory();
        for left in ["", "99999999\n", "nonsense and much more than a number has\n"] {
            std::fs::write(&path, left).unwrap();
            let file = PidFile::create(&path, 5).unwrap();
            assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "5\n");
        }
    }

    #[test]
    fn the_lock_of_a_reader_does_not_prevent_a_start() {
        let (_directory, path) = directory();
        for length in [0, 1] {
            std::fs::write(&path, "99999999\n").unwrap();
            let reader = File::open(&path).unwrap();
            let mut bytes = range(libc::F_RDLCK, 0);
            bytes.l_len = length;
            fcntl(&reader, FcntlArg::F_OFD_SETLK(&bytes)).unwrap();
            assert!(!is_held(&path) && !is_ending(&path));
            let _file = PidFile::create(&path, 5).unwrap();
            assert!(is_held(&path));
            assert!(matches!(PidFile::create(&path, 6), Err(PidFileError::Running(Some(5)))));
        }
    }

    #[test]
    fn a_file_of_another_user_is_replaced_unless_it_is_held() {
        let (_directory, path) = directory();
        let change_owner = || std::os::unix::fs::chown(&path, Some(4711), None);
        std::fs::write(&path, "99999999\n").unwrap();
        if testkit::privileged("root", change_owner()).is_none() {
            return;
        }
        let _file = PidFile::create(&path, 5).unwrap();
        assert_eq!(path.metadata().unwrap().uid(), geteuid().as_raw());
        change_owner().unwrap();
        assert!(matches!(PidFile::create(&path, 6), Err(PidFileError::Running(Some(5)))));
    }

    #[test]
    fn a_live_keepalived_without_lock_counts() {
        let (_directory, path) = directory();
        // A thread has its own name, and /proc accepts its id like a pid.
        let (tid_sender, tid_receiver) = std::sync::mpsc::channel();
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let thread = std::thread::spawn(move || {
            crate::process::set_name("Keepalived_vrrp");
            tid_sender.send(nix::unistd::gettid().as_raw().unsigned_abs()).unwrap();
            let _ = ended.recv();
        });
        let pid = tid_receiver.recv().unwrap();
        std::fs::write(&path, format!("{pid}\n")).unwrap();
        assert_eq!(running(&path), Some(pid));
        let error = PidFile::create(&path, 5).unwrap_err();
        assert!(matches!(error, PidFileError::Running(Some(found)) if found == pid), "{error}");
        drop(end);
        thread.join().unwrap();
    }

    #[test]
    fn keepalived_exporter_does_not_count() {
        let thread = std::thread::spawn(|| {
            crate::process::set_name("keepalived-expo");
            is_keepalived(nix::unistd::gettid().as_raw().unsigned_abs())
        });
        assert!(!thread.join().unwrap());
    }

    #[test]
    fn script_named_keepalived_does_not_count() {
        use std::process::{Command, Stdio};
        let mut script = Command::new("/bin/sh")
            .args(["-c", "printf keepalived > /proc/$$/comm; echo; read line"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        script.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        assert_eq!(crate::process::name_of(script.id()).as_deref(), Some("keepalived"));
        assert!(!is_keepalived(script.id()));
        script.wait().unwrap();
    }

    #[test]
    fn real_time_zombie_keepalived_does_not_count() {
        let (_directory, path) = directory();
        let child = crate::process::Command::new("/bin/sh")
            .name("keepalived")
            .args(["-c", "printf keepalived > /proc/$$/comm"])
            .spawn()
            .unwrap();
        let ended = || {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap();
            stat.contains("(keepalived) Z")
        };
        let limit = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while !ended() {
            assert!(std::time::Instant::now() < limit, "the child does not exit");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        std::fs::write(&path, format!("{}\n", child.id())).unwrap();
        assert_eq!(running(&path), None);
        drop(PidFile::create(&path, 5).unwrap());
    }

    #[test]
    fn links_and_fifos_are_refused() {
        let (directory, path) = directory();
        let target = directory.path().join("target");
        std::os::unix::fs::symlink(&target, &path).unwrap();
        assert!(matches!(PidFile::create(&path, 5), Err(PidFileError::NotAFile)));
        assert!(!target.exists());
        let fifo = directory.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(matches!(PidFile::create(&fifo, 5), Err(PidFileError::NotAFile)));
        let inside = directory.path().to_path_buf();
        assert!(matches!(PidFile::create(inside, 5), Err(PidFileError::NotAFile)));
    }

    #[test]
    fn file_of_another_process_is_not_removed() {
        let (_directory, path) = directory();
        let file = PidFile::create(&path, 5).unwrap();
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "6\n").unwrap();
        drop(file);
        assert!(path.exists());
        assert_eq!(running(Path::new("/nonexistent")), None);
    }
}
