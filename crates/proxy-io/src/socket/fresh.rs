//! A TCP connection that is not registered with the event loop yet. Many close before they ever block, which saves the
//! system calls to register and deregister them.

use std::io::{self, ErrorKind, IoSlice};
use std::net::TcpStream;

use nix::libc::{MSG_MORE, MSG_NOSIGNAL};
use socket2::SockRef;

/// After this many reads and writes the socket joins the event loop, so that other tasks get to run.
const ATTEMPTS: u8 = 16;

/// A newly accepted, non-blocking connection.
#[derive(Debug)]
pub(super) struct Fresh {
    pub(super) stream: TcpStream,
    attempts: u8,
    is_corked: bool,
}

impl Fresh {
    /// Reads or writes. `None`: the socket must be registered with the event loop.
    pub(super) fn attempt<T>(
        &mut self,
        mut what: impl FnMut(&mut Self) -> io::Result<T>,
    ) -> Option<io::Result<T>> {
        while self.attempts < ATTEMPTS {
            self.attempts += 1;
            match what(self) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                done => return Some(done),
            }
        }
        None
    }

    /// Acts like `TCP_CORK`, without a system call.
    pub(super) fn cork(&mut self) {
        self.is_corked = true;
    }

    pub(super) fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = MSG_NOSIGNAL | if self.is_corked { MSG_MORE } else { 0 };
        let socket = SockRef::from(&self.stream);
        match parts {
            [bytes] => socket.send_with_flags(bytes, flags),
            _ => socket.send_vectored_with_flags(parts, flags),
        }
    }
}

impl From<TcpStream> for Fresh {
    fn from(stream: TcpStream) -> Self {
        Self { stream, attempts: 0, is_corked: false }
    }
}
