//! SIGTERM for a child when this process ends.
//!
//! The kernel forgets `PR_SET_PDEATHSIG` when a program gains capabilities. Each script of root does so, because the
//! roles have dropped theirs. But a pipe can send a signal too, when the first of its ends is closed. We hold both.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::fcntl::OFlag;
use nix::unistd::pipe2;

use super::Child;
use crate::ffi::check;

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

    /// The child gets SIGTERM when we end or drop it; a later process with its number does not. It must run as our
    /// user, since `CAP_KILL` does not count for this signal.
    ///
    /// # Errors
    /// Cannot fail for a child that is not reaped.
    pub(crate) fn tie(self, child: &mut Child) -> io::Result<()> {
        let settings = [
            (libc::F_SETOWN, child.pid),
            (F_SETSIG, libc::SIGTERM),
            (libc::F_SETFL, libc::O_ASYNC),
        ];
        for end in &child.lifeline.insert(self).0 {
            for (command, value) in settings {
                // SAFETY: our own descriptor, and no pointers.
                check(unsafe { libc::fcntl(end.as_raw_fd(), command, value) })?;
            }
        }
        Ok(())
    }
}
