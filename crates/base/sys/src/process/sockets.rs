//! Listening sockets of another process.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::AcceptConn;

/// Copies of the sockets on which a process listens.
///
/// # Errors
/// The process has exited, we may not trace it, or Linux is older than 5.6.
pub fn listening_sockets(pid: u32) -> io::Result<Vec<OwnedFd>> {
    // SAFETY: no pointers.
    let process = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
    // SAFETY: the descriptor is new, so it has no other owner.
    let process = unsafe { OwnedFd::from_raw_fd(process as RawFd) };
    let mut sockets = Vec::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let name = entry?.file_name();
        let Some(number) = name.to_str().and_then(|it| it.parse::<RawFd>().ok()) else { continue };
        // SAFETY: no pointers.
        let copy = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), number, 0) };
        let copy = match Errno::result(copy) {
            // It was closed meanwhile.
            Err(Errno::EBADF) => continue,
            // SAFETY: the descriptor is new, so it has no other owner.
            copy => unsafe { OwnedFd::from_raw_fd(copy? as RawFd) },
        };
        if getsockopt(&copy, AcceptConn) == Ok(true) {
            sockets.push(copy);
        }
    }
    Ok(sockets)
}
