//! Sends a child one SIGTERM when this process exits.
//!
//! `PR_SET_PDEATHSIG` is unsuitable for scripts. It sends a signal for each of our threads, and the second one
//! interrupts a shell's cleanup. The kernel also clears it when a program gains capabilities, as every root script
//! does. A pipe can send a signal instead, when either end is closed, so this process holds both ends.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use nix::fcntl::OFlag;
use nix::unistd::pipe2;

use super::spawn::errno;
use super::{Child, Command, SpawnError};

/// Chooses the signal of `O_ASYNC`.
const F_SETSIG: c_int = 10;

/// Both ends of a pipe.
#[derive(Debug)]
pub(crate) struct Lifeline([OwnedFd; 2]);

impl Lifeline {
    /// # Errors
    /// Out of descriptors.
    pub(crate) fn new() -> io::Result<Self> {
        let (reading, writing) = pipe2(OFlag::O_CLOEXEC)?;
        Ok(Self([reading, writing]))
    }

    /// Starts a child that gets SIGTERM when this process exits or drops it; a later process with the same pid does
    /// not. The command must pass no descriptors above 2: they might take the numbers of the pipe.
    ///
    /// # Errors
    /// As [`Command::spawn_nonblocking`].
    pub(crate) fn spawn_nonblocking(self, mut command: Command) -> Result<Child, SpawnError> {
        debug_assert!(command.descriptors.is_empty());
        command.lifeline = Some(self.0.each_ref().map(AsRawFd::as_raw_fd));
        let mut child = command.spawn_nonblocking()?;
        child.lifeline = Some(self);
        Ok(child)
    }
}

/// Runs in the new process after it has changed its user, because the signal is sent with the credentials of the
/// process that requested it.
pub(super) fn tie(ends: [RawFd; 2], pid: c_int) -> Result<(), c_int> {
    let settings =
        [(libc::F_SETOWN, pid), (F_SETSIG, libc::SIGTERM), (libc::F_SETFL, libc::O_ASYNC)];
    for end in ends {
        for (command, value) in settings {
            // SAFETY: no pointers.
            errno(unsafe { libc::fcntl(end, command, value) })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn child_blocked_in_execve_is_terminated() {
        let program = tempfile::NamedTempFile::new().unwrap();
        program.as_file().set_permissions(Permissions::from_mode(0o700)).unwrap();
        // Opening a leased file blocks. The lease holder gets a signal, so choose one that is ignored.
        for (command, value) in [(F_SETSIG, libc::SIGURG), (libc::F_SETLEASE, libc::F_WRLCK)] {
            // SAFETY: our own descriptor, and no pointers.
            errno(unsafe { libc::fcntl(program.as_raw_fd(), command, value) }).unwrap();
        }
        let mut child =
            Lifeline::new().unwrap().spawn_nonblocking(Command::new(program.path())).unwrap();
        // A child without a lifeline hangs too, and must not keep the first child's lifeline open.
        let mut other = Command::new(program.path()).spawn_nonblocking().unwrap();
        child.lifeline = None;
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGTERM));
        other.signal(libc::SIGKILL).unwrap();
        assert_eq!(other.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
