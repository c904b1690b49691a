//! Coordinates several processes that write to one FIFO: the roles of a daemon share `notify_fifo`.
//!
//! They use locks on the FIFO itself (byte ranges of an open file description, so that a crashed
//! process releases them and reader scripts inherit none): one process runs the reader, and the
//! last one removes a FIFO that any of them created. The processes need not know each other.

use std::fs::File;
use std::io;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

/// The meaning of each lock.
#[derive(Clone, Copy, Debug)]
enum Byte {
    /// Shared: the process writes to the FIFO. Exclusive: it is the last one.
    User,
    /// Exclusive: the process runs the reader.
    Leader,
    /// Shared: the process knows that one of the sharing processes created the FIFO.
    Created,
}

/// Registers as a writer. Call this before writing.
///
/// # Errors
/// Another process is removing the FIFO.
pub(crate) fn join(fifo: &File) -> io::Result<()> {
    lock(fifo, Byte::User, libc::F_RDLCK)
}

/// Whether there is no other writer. Then none can [`join`] until our end is closed.
pub(crate) fn is_last(fifo: &File) -> bool {
    lock(fifo, Byte::User, libc::F_WRLCK).is_ok()
}

/// Tries to become the process that runs the reader, until our end is closed or [`step_down`].
pub(crate) fn lead(fifo: &File) -> bool {
    lock(fifo, Byte::Leader, libc::F_WRLCK).is_ok()
}

/// Lets another process run the reader.
pub(crate) fn step_down(fifo: &File) {
    if let Err(error) = lock(fifo, Byte::Leader, libc::F_UNLCK) {
        log::debug!("cannot release the reader lock of a FIFO: {error}");
    }
}

/// Marks the FIFO as created by one of the sharing processes.
pub(crate) fn mark_created(fifo: &File) {
    if let Err(error) = lock(fifo, Byte::Created, libc::F_RDLCK) {
        log::debug!("cannot mark a FIFO as created by Standfast: {error}");
    }
}

/// Whether another process has set that mark.
pub(crate) fn is_marked_created(fifo: &File) -> bool {
    let mut found = range(Byte::Created, libc::F_WRLCK);
    fcntl(fifo, FcntlArg::F_OFD_GETLK(&mut found)).is_ok()
        && i32::from(found.l_type) != libc::F_UNLCK
}

fn lock(fifo: &File, byte: Byte, kind: i32) -> io::Result<()> {
    match fcntl(fifo, FcntlArg::F_OFD_SETLK(&range(byte, kind))) {
        Ok(_) => Ok(()),
        Err(Errno::EAGAIN | Errno::EACCES) => Err(io::ErrorKind::WouldBlock.into()),
        Err(error) => Err(error.into()),
    }
}

fn range(byte: Byte, kind: i32) -> libc::flock {
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: match byte {
            Byte::User => 0,
            Byte::Leader => 1,
            Byte::Created => 2,
        },
        l_len: 1,
        l_pid: 0,
    }
}
