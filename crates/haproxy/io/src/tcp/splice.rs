//! Moves long transfers from one socket to another inside the kernel.
//!
//! Each thread has one pipe, and empties it before it continues: what the destination does not accept goes to the source's
//! inbox. So a connection holds no pipe, and needs no further state.

use std::cell::Cell;
use std::net::TcpStream;
use std::os::fd::OwnedFd;

use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;

use super::{Tcp, if_ready};
use crate::lock::lock;

/// Shorter transfers are cheaper to copy.
pub const MIN_SPLICE: usize = 16 << 10;
/// The most bytes at once, and so the most that a slow destination leaves in the inbox.
const MAX_LENGTH: usize = 128 << 10;
/// A pipe has one slot for each page of its size, and a packet takes at least one slot.
const PIPE_SIZE: usize = 512 << 10;

thread_local! {
    /// This thread's pipe, while it is empty.
    static PIPE: Cell<Option<Pipe>> = const { Cell::new(None) };
}

struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
}

impl Pipe {
    /// `None`: no descriptors are free.
    fn take() -> Option<Self> {
        PIPE.take().or_else(|| {
            let (reader, writer) = pipe_with(PipeFlags::NONBLOCK | PipeFlags::CLOEXEC).ok()?;
            // The default size works too.
            let _ = fcntl_setpipe_size(&writer, PIPE_SIZE);
            Some(Self { reader, writer })
        })
    }
}

impl Tcp {
    /// Like [`Self::splice`] into this connection, for bytes that are in memory already.
    pub(crate) fn splice_from(&mut self, bytes: &[u8]) -> usize {
        let outbox = &mut lock(&self.shared.boxes).outbox;
        if bytes.len() < MIN_SPLICE || !outbox.is_clear() {
            return 0;
        }
        let write = |sink: &TcpStream| send(sink, bytes, SendFlags::NOSIGNAL);
        let sent = outbox.transfer(&self.shared.connection, bytes.len(), write);
        self.cork.note_splice(sent);
        sent
    }

    /// Forwards up to `limit` bytes to `to` without waiting, and returns their number. 0: use a read, which also reports an
    /// end or an error.
    pub(crate) fn splice(&mut self, to: &mut Self, limit: u64) -> usize {
        let limit = limit.min(MAX_LENGTH as u64) as usize;
        let inbox = &mut lock(&self.shared.boxes).inbox;
        if !inbox.is_empty() || limit < MIN_SPLICE {
            return 0;
        }
        let outbox = &mut lock(&to.shared.boxes).outbox;
        let Some(pipe) = outbox.is_clear().then(Pipe::take).flatten() else { return 0 };

        let (source, mut length) = (&self.shared.connection, 0);
        if_ready(source, Interest::READABLE, || {
            match splice(source.stream(), None, &pipe.writer, None, limit, SpliceFlags::NONBLOCK) {
                Ok(moved) => (length, inbox.last_length) = (moved, moved as u32),
                Err(Errno::AGAIN) => {}
                Err(error) => inbox.end = Some(Err(error)),
            }
            // `splice` stops at an urgent byte for good, so only a read can show that the socket is empty.
            true
        });
        let sent = match length {
            0 => 0,
            _ => outbox.transfer(&to.shared.connection, length, |sink| {
                splice(&pipe.reader, None, sink, None, length, SpliceFlags::NONBLOCK)
            }),
        };
        to.cork.note_splice(sent);
        if sent < length {
            let mut rest = Vec::with_capacity(length - sent);
            if rustix::io::read(&pipe.reader, spare_capacity(&mut rest)) != Ok(length - sent) {
                // The pipe is closed: no other connection may get these bytes.
                inbox.end = Some(Err(Errno::IO));
                return sent;
            }
            inbox.bytes = Some(rest.into());
        }
        PIPE.set(Some(pipe));
        sent
    }
}
