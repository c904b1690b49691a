//! Reads from TCP connections. When the event loop reports data for a waiting reader, a short message is read at once,
//! before any task runs. To the reader this looks like a slightly larger socket buffer.

use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};

use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use socket2::SockRef;
use sys::readiness::Connection;
use tokio::io::{Interest, ReadBuf};
use tokio::task::coop;

use super::{Boxes, Shared, Tcp, if_ready, take_event};
use crate::buffer::{CAPACITY, Text};
use crate::lock::lock;

/// The most bytes that are read ahead. After a read of this length, the next is left to the reader, which needs no copy.
pub(super) const MAX_READ_AHEAD: usize = 8192;
/// After this many reads a socket joins the event loop, so that other tasks get to run.
const MAX_DIRECT_READS: u8 = 16;

/// What the kernel has delivered and the reader has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) bytes: Option<Text>,
    /// How many of the bytes the reader has taken.
    taken: u32,
    /// What follows the bytes: the end of the stream, or an error.
    pub(super) end: Option<Result<(), Errno>>,
    /// The length of the last read from the kernel.
    pub(super) last_length: u32,
    /// That read left nothing in the kernel.
    is_drained: bool,
    /// The socket delays its ACKs until the first data arrives.
    pub(super) delays_acks: bool,
    /// The event loop will wake [`OnReadable`], and has no data to report until then.
    is_watched: bool,
    /// The task that waits for data.
    reader: Option<Waker>,
}

impl Inbox {
    /// Moves bytes to `buffer`, as many as fit. Returns whether there were any.
    #[inline]
    fn take_into(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let Some(bytes) = &mut self.bytes else { return false };
        let rest = &bytes[self.taken as usize..];
        let length = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..length]);
        self.taken += length as u32;
        if length == rest.len() {
            (self.bytes, self.taken) = (None, 0);
        } else if self.taken as usize >= CAPACITY {
            // The reader may keep its part for long.
            *bytes = rest[length..].to_vec().into();
            self.taken = 0;
        }
        true
    }

    /// Takes its contents, for another registration of the same socket.
    pub(super) fn take(&mut self) -> Self {
        Self { is_watched: false, reader: None, ..std::mem::take(self) }
    }

    /// Whether the next read has to ask the kernel.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_none() && self.end.is_none()
    }

    /// Calls `read`, which has room for `room` bytes, unless it would block. Returns the length, and records an end.
    #[inline]
    fn receive(
        &mut self,
        connection: &Connection,
        room: usize,
        read: impl FnOnce(&TcpStream) -> Result<usize, Errno>,
    ) -> usize {
        let mut length = 0;
        if_ready(connection, Interest::READABLE, || {
            match read(connection.stream()) {
                Ok(0) => self.end = Some(Ok(())),
                Ok(read) => length = read,
                Err(Errno::AGAIN) => self.is_drained = true,
                Err(error) => self.end = Some(Err(error)),
            }
            if length > 0 {
                self.note_read(connection, length, room);
            }
            !self.is_drained
        });
        length
    }

    fn note_read(&mut self, connection: &Connection, length: usize, room: usize) {
        self.last_length = length as u32;
        // A short read has emptied the socket, unless it stopped at an urgent byte or at the end of the stream.
        let has_stopped = length < room && take_event(connection, Interest::PRIORITY);
        self.is_drained = length < room && !has_stopped;
        if has_stopped {
            let _ = self.peek(connection);
        }
        // A peer with Nagle's algorithm holds the rest of its message back until this part is acknowledged.
        if std::mem::take(&mut self.delays_acks) && self.end.is_none() {
            let _ = SockRef::from(connection.stream()).set_tcp_quickack(true);
        }
    }

    /// Asks the kernel whether it has data, and records an end.
    fn peek(&mut self, connection: &Connection) -> bool {
        match recv(connection.stream(), &mut [0], RecvFlags::PEEK) {
            Ok((0, _)) => self.end = Some(Ok(())),
            Ok(_) => return true,
            Err(Errno::AGAIN) => {}
            Err(error) => self.end = Some(Err(error)),
        }
        false
    }

    /// Reads a short message into the inbox.
    fn read_ahead(&mut self, connection: &Connection) {
        if !self.is_empty() {
            return;
        }
        let (mut room, mut bytes) = ([MaybeUninit::uninit(); MAX_READ_AHEAD], None);
        self.receive(connection, room.len(), |stream| {
            let ((read, _), length) = recv(stream, &mut room, RecvFlags::empty())?;
            if length > 0 {
                bytes.insert(Text::default()).extend_from_slice(read);
            }
            Ok(length)
        });
        self.bytes = bytes;
    }

    /// Reads as much as a buffer holds into the empty inbox, and returns the length.
    fn read_much(&mut self, connection: &Connection) -> usize {
        let mut bytes = Text::large();
        let length = self.receive(connection, bytes.capacity(), |stream| {
            Ok(recv(stream, spare_capacity(&mut bytes), RecvFlags::empty())?.0)
        });
        self.bytes = (length > 0).then_some(bytes);
        length
    }

    /// Reads from the kernel for a reader that has emptied the inbox. Returns whether there was data.
    #[inline]
    fn read(
        &mut self,
        connection: &Connection,
        buffer: &mut ReadBuf<'_>,
        expected: &mut u32,
    ) -> bool {
        let room = buffer.initialize_unfilled();
        if room.is_empty() {
            // The kernel's result would look like the end of the stream.
            self.read_ahead(connection);
        } else if !self.is_drained && *expected as usize >= CAPACITY / 2 {
            *expected = expected.saturating_sub(self.read_much(connection) as u32);
        } else {
            let length = self.receive(connection, room.len(), |stream| {
                Ok(recv(stream, room, RecvFlags::empty())?.0)
            });
            buffer.advance(length);
            return length > 0;
        }
        self.take_into(buffer)
    }
}

/// What the event loop wakes when a socket becomes readable. It must not own the socket, whose registration owns it.
struct OnReadable(Weak<Shared>);

pub(super) fn waker(shared: Weak<Shared>) -> Waker {
    Arc::new(OnReadable(shared)).into()
}

impl Wake for OnReadable {
    fn wake(self: Arc<Self>) {
        let Some(shared) = self.0.upgrade() else { return };
        let mut boxes = lock(&shared.boxes);
        boxes.inbox.is_watched = false;
        let Some(reader) = boxes.inbox.reader.take() else { return };
        if (boxes.inbox.last_length as usize) < MAX_READ_AHEAD {
            boxes.inbox.read_ahead(&shared.connection);
        }
        drop(boxes);
        reader.wake();
    }
}

impl Shared {
    /// Waits until a read may find something.
    #[inline]
    fn poll_readable(&self, inbox: &mut Inbox, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !inbox.is_watched {
            // A task that has used up its turn waits for the scheduler, not for the socket.
            if !coop::has_budget_remaining() {
                ready!(coop::poll_proceed(context)).made_progress();
            }
            let watched = self.connection.watch()?;
            if watched.poll_read_ready(&mut Context::from_waker(&self.on_readable))?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            inbox.is_watched = true;
        }
        match &mut inbox.reader {
            Some(reader) => reader.clone_from(context.waker()),
            reader => *reader = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl Tcp {
    /// Reads what has arrived already, for a task that is about to start.
    pub(crate) fn read_ahead(&self) {
        lock(&self.shared.boxes).inbox.read_ahead(&self.shared.connection);
    }

    /// Announces that the next reads will take up to `length` bytes in small pieces, so that one system call can serve them.
    pub(crate) fn expect_reads(&mut self, length: usize) {
        self.expected = length.min(CAPACITY) as u32;
    }

    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { shared, expected, direct_reads, .. } = self;
        let connection = &shared.connection;
        let Boxes { inbox, outbox } = &mut *lock(&shared.boxes);
        let mut has_data = inbox.take_into(buffer);
        // Do not split a message that was too long to be read ahead.
        if has_data && !inbox.is_drained && inbox.is_empty() && buffer.remaining() > 0 {
            inbox.read(connection, buffer, expected);
        }
        let mut has_tried = false;
        while !has_data {
            if let Some(end) = &mut inbox.end {
                // Like the kernel, report an error once.
                std::mem::replace(end, Ok(()))?;
                return Poll::Ready(outbox.read_error().map_or(Ok(()), Err));
            }
            if connection.watched().is_none() && *direct_reads < MAX_DIRECT_READS && !has_tried {
                *direct_reads += 1;
            } else {
                ready!(shared.poll_readable(inbox, context))?;
            }
            has_data = inbox.read(connection, buffer, expected);
            has_tried = true;
        }
        self.starts_message = true;
        Poll::Ready(Ok(()))
    }

    /// Whether data has been read ahead.
    pub(crate) fn has_buffered(&self) -> bool {
        lock(&self.shared.boxes).inbox.bytes.is_some()
    }

    /// Whether the next read is known to find a clean end of the stream.
    pub(crate) fn is_at_end(&self) -> bool {
        let Boxes { inbox, outbox } = &*lock(&self.shared.boxes);
        inbox.bytes.is_none() && inbox.end == Some(Ok(())) && outbox.read_error().is_none()
    }

    /// Whether a read would find data or the end of the stream, according to the kernel rather than the event loop.
    pub(crate) fn peek(&self) -> io::Result<bool> {
        let inbox = &mut lock(&self.shared.boxes).inbox;
        if inbox.bytes.is_some() || inbox.end.is_none() && inbox.peek(&self.shared.connection) {
            return Ok(true);
        }
        inbox.end.ok_or(ErrorKind::WouldBlock)??;
        Ok(false)
    }
}
