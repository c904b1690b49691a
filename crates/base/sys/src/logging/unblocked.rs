//! Non-blocking standard output and error for access logs. These logs fill a pipe as soon as its reader stalls,
//! which would block every other writer, such as Lua's `print` on a thread that serves clients.

use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// A writer that waits for the reader, but keeps other writers from blocking: like HAProxy, it sets `O_NONBLOCK` at its
/// first write, except on a terminal.
#[derive(Debug)]
pub struct Unblocked<F> {
    sink: F,
    has_written: bool,
}

impl<F> Unblocked<F> {
    /// Does not set the flag yet, because a daemon may still share the descriptors of the process that started it.
    pub fn new(sink: F) -> Self {
        Self { sink, has_written: false }
    }
}

impl<F: AsFd> io::Write for Unblocked<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sink = self.sink.as_fd();
        if !std::mem::replace(&mut self.has_written, true) && !sink.is_terminal() {
            let flags = OFlag::from_bits_retain(fcntl(sink, FcntlArg::F_GETFL)?);
            fcntl(sink, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        }
        loop {
            let written = nix::unistd::write(sink, bytes);
            if written != Err(Errno::EAGAIN) {
                return Ok(written?);
            }
            poll(&mut [PollFd::new(sink, PollFlags::POLLOUT)], PollTimeout::NONE)?;
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
