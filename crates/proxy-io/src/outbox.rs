//! TCP connections. A busy thread sends its short writes in a batch, after all ready tasks have run.
//!
//! A write wakes the reader, and runs more kernel code than fits in the CPU caches beside ours. Consecutive writes
//! share both costs, so a [`Tcp`] may accept a write and send it a moment later. To its owner this looks like a
//! slightly larger socket buffer: bytes keep their order, they are sent even after the connection is dropped, and the
//! next read or write reports a failure.
//!
//! Writes that would gain nothing are sent at once: the first after the thread has slept, and any but a short response
//! to a read.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use nix::libc::EINPROGRESS;
use nix::sys::socket::MsgFlags;
use socket2::SockRef;
use sys::readiness::Connection;
use tokio::io::{Interest, ReadBuf};

use crate::buffer::Text;
use crate::lock::lock;

/// Longer writes are not copied.
const MAX_DEFERRED_LENGTH: usize = 8192;
/// After this delay, deferred writes are sent before another task runs.
const MAX_DELAY: Duration = Duration::from_micros(250);
/// How long a dropped connection waits for a peer that does not read.
const LINGER_SECONDS: u32 = 60;
/// While this many connections of a thread wait for their peer, no write is deferred: once dropped, they hold
/// descriptors that no `maxconn` counts.
const MAX_BLOCKED: u32 = 16;

/// How many connections wait for their peer to read the rest of a deferred write.
static BLOCKED: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// Connections with a deferred write.
    static WAITING: RefCell<Vec<Arc<Shared>>> = const { RefCell::new(Vec::new()) };
    /// When the first of those writes was deferred.
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The task of [`deliver`]. A thread without it defers nothing.
    static SENDER: RefCell<Option<Waker>> = const { RefCell::new(None) };
    /// Whether this thread has written since it last slept.
    static BUSY: Cell<bool> = const { Cell::new(false) };
    /// This thread's share of [`BLOCKED`].
    static BLOCKED_HERE: Cell<u32> = const { Cell::new(0) };
}

/// Starts the task that sends this thread's deferred writes. When woken, it runs after all tasks that are ready.
pub fn spawn_delivery() {
    tokio::task::spawn_local(deliver());
}

async fn deliver() {
    poll_fn(|context| {
        SENDER.set(Some(context.waker().clone()));
        send_all();
        Poll::<()>::Pending
    })
    .await;
}

/// Records that this thread has slept.
pub(crate) fn wake() {
    BUSY.set(false);
}

/// Sends overdue writes. Called before a task is polled, which may take long.
pub(crate) fn send_overdue() {
    if SINCE.get().is_some_and(|since| since.elapsed() >= MAX_DELAY) {
        send_all();
    }
}

/// Whether no deferred write waits for its peer, so that the process may exit.
pub fn is_idle() -> bool {
    BLOCKED.load(Ordering::SeqCst) == 0
}

fn send_all() {
    SINCE.set(None);
    WAITING.with_borrow_mut(|waiting| waiting.drain(..).for_each(|it| it.send_or_wait()));
}

/// A TCP connection.
#[derive(Debug)]
pub struct Tcp {
    shared: Arc<Shared>,
    /// Whether there was a read since the last write.
    has_read: bool,
}

/// The state that the owner and the outbox share. The socket stays open while either needs it.
#[derive(Debug)]
struct Shared {
    stream: Connection,
    unsent: Mutex<Unsent>,
}

#[derive(Debug, Default)]
struct Unsent {
    bytes: Option<Text>,
    /// Why bytes were lost. The kernel reports that only once.
    failure: Option<ErrorKind>,
    /// Whether a task waits to send the bytes when the socket is writable.
    is_blocked: bool,
}

impl Tcp {
    /// Registers a non-blocking socket with the event loop, which also reports urgent data: see `transfer`.
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        let stream = Connection::new(stream)?;
        Ok(Self { shared: Arc::new(Shared { stream, unsent: Mutex::default() }), has_read: false })
    }

    /// Connects a non-blocking socket.
    pub async fn connect(socket: socket2::Socket, to: SocketAddr) -> io::Result<Self> {
        match socket.connect(&to.into()) {
            Err(error) if error.raw_os_error() != Some(EINPROGRESS) => return Err(error),
            _ => {}
        }
        let tcp = Self::new(socket.into())?;
        tcp.shared.stream.writable().await?.retain_ready();
        tcp.shared.stream.get_ref().take_error()?.map_or(Ok(tcp), Err)
    }

    /// The socket itself. Deferred bytes are sent first, if possible.
    pub fn socket(&self) -> SockRef<'_> {
        self.shared.send_or_wait();
        self.shared.stream.get_ref().into()
    }

    /// Moves the connection from another thread's event loop to this one's.
    pub(crate) fn move_to_this_thread(&mut self) -> io::Result<()> {
        self.shared.send(&mut lock(&self.shared.unsent))?;
        let own = SockRef::from(self.shared.stream.get_ref()).try_clone()?;
        *self = Self::new(own.into())?;
        Ok(())
    }

    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Shared { stream, unsent } = &*self.shared;
        let room = buffer.initialize_unfilled();
        let length = loop {
            ready!(stream.poll_read_ready(context))?.retain_ready();
            let read = transfer(stream, Interest::READABLE, room.len(), |mut it| it.read(room));
            if let Some(length) = unless_blocked(read)? {
                break length;
            }
        };
        // `EPIPE` follows a clean close by the peer, so it is not a read error.
        if length == 0
            && let Some(failure) = lock(unsent).failure.filter(|it| *it != ErrorKind::BrokenPipe)
        {
            return Poll::Ready(Err(failure.into()));
        }
        self.has_read = true;
        buffer.advance(length);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = parts.iter().map(|part| part.len()).sum();
        let is_response =
            std::mem::take(&mut self.has_read) && (1..=MAX_DEFERRED_LENGTH).contains(&length);
        let may_wait = BUSY.replace(true) && is_response;
        self.poll_in_order(context, |stream, unsent| {
            if may_wait && self.defer(parts, unsent) {
                return Ok(length);
            }
            transfer(stream, Interest::WRITABLE, length, |socket| match parts {
                [bytes] => socket.send_with_flags(bytes, MsgFlags::MSG_NOSIGNAL.bits()),
                _ => socket.send_vectored_with_flags(parts, MsgFlags::MSG_NOSIGNAL.bits()),
            })
        })
    }

    /// Waits until the kernel has all that was written.
    pub(crate) fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if lock(&self.shared.unsent).bytes.is_none() {
            return Poll::Ready(Ok(()));
        }
        self.poll_in_order(context, |_, _| Ok(()))
    }

    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(context))?;
        Poll::Ready(match SockRef::from(self.shared.stream.get_ref()).shutdown(Shutdown::Write) {
            // The peer closed first. tokio ignores this too.
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
            done => done,
        })
    }

    /// Runs `operation` when the socket is writable and all earlier bytes are sent.
    fn poll_in_order<T>(
        &self,
        context: &mut Context<'_>,
        operation: impl Fn(&Connection, &mut Unsent) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let shared = &self.shared;
        loop {
            ready!(shared.stream.poll_write_ready(context))?.retain_ready();
            let unsent = &mut lock(&shared.unsent);
            let done = shared.send(unsent).and_then(|()| operation(&shared.stream, unsent));
            // The kernel reports a reset only once: the next read must not mistake it for a clean close.
            let done =
                unless_blocked(done).inspect_err(|error| unsent.failure = Some(error.kind()));
            if let Some(done) = done? {
                return Poll::Ready(Ok(done));
            }
        }
    }

    /// Puts a write into the outbox. `false`: it must be sent now.
    fn defer(&self, parts: &[IoSlice<'_>], unsent: &mut Unsent) -> bool {
        if BLOCKED_HERE.get() >= MAX_BLOCKED {
            return false;
        }
        // A write to a peer that is known to be gone must fail.
        if self.shared.stream.try_io(Interest::ERROR, |_| Ok(())).is_ok() {
            return false;
        }
        if SINCE.get().is_none() {
            if SENDER.with_borrow(|sender| sender.as_ref().map(Waker::wake_by_ref)).is_none() {
                return false;
            }
            SINCE.set(Some(Instant::now()));
        }
        let bytes = unsent.bytes.insert(Text::default());
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        WAITING.with_borrow_mut(|waiting| waiting.push(Arc::clone(&self.shared)));
        true
    }
}

impl Drop for Tcp {
    /// Sends the deferred write now, because the process may exit after this connection.
    fn drop(&mut self) {
        self.shared.send_or_wait();
    }
}

impl Shared {
    /// Sends the deferred bytes.
    ///
    /// # Errors
    /// `WouldBlock`: some are left. Any other error: they were lost, now or earlier.
    fn send(&self, unsent: &mut Unsent) -> io::Result<()> {
        while let Some(bytes) = &mut unsent.bytes {
            match unless_blocked(self.stream.try_io(Interest::WRITABLE, |mut it| it.write(bytes))) {
                Ok(None) => return Err(ErrorKind::WouldBlock.into()),
                Ok(Some(sent)) if sent < bytes.len() => drop(bytes.drain(..sent)),
                done => {
                    unsent.bytes = None;
                    unsent.failure = done.err().map(|error| error.kind());
                }
            }
        }
        unsent.failure.map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Sends the deferred bytes, or starts a task that sends them when the socket is writable.
    fn send_or_wait(self: &Arc<Self>) {
        let unsent = &mut lock(&self.unsent);
        let _ = self.send(unsent);
        // An exiting thread has no event loop.
        if unsent.bytes.is_some()
            && !std::mem::replace(&mut unsent.is_blocked, true)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(Arc::clone(self).send_later(Blocked::new()));
        }
    }

    async fn send_later(self: Arc<Self>, _counted: Blocked) {
        let mut seconds_left = LINGER_SECONDS;
        while seconds_left > 0 {
            drop(tokio::time::timeout(Duration::from_secs(1), self.stream.writable()).await);
            let unsent = &mut lock(&self.unsent);
            let _ = self.send(unsent);
            if unsent.bytes.is_none() {
                unsent.is_blocked = false;
                break;
            }
            if Arc::strong_count(&self) == 1 {
                // A connection that will be reset does not linger.
                let resets =
                    SockRef::from(self.stream.get_ref()).linger().is_ok_and(|it| it.is_some());
                seconds_left = if resets { 0 } else { seconds_left - 1 };
            }
        }
    }
}

/// Counts in [`BLOCKED`] until it is dropped.
struct Blocked(());

impl Blocked {
    fn new() -> Self {
        BLOCKED.fetch_add(1, Ordering::SeqCst);
        BLOCKED_HERE.set(BLOCKED_HERE.get() + 1);
        Self(())
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        BLOCKED.fetch_sub(1, Ordering::SeqCst);
        BLOCKED_HERE.set(BLOCKED_HERE.get().saturating_sub(1));
    }
}

/// Reads or writes once. After a short transfer it clears the readiness, because another call would only fail. The
/// exception is a read that stopped at an urgent byte.
fn transfer(
    stream: &Connection,
    interest: Interest,
    wanted: usize,
    call: impl FnOnce(&socket2::Socket) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut length = None;
    let result = stream.try_io(interest, |it| match *length.insert(call(&SockRef::from(it))?) {
        short
            if (1..wanted).contains(&short) && !(interest.is_readable() && take_urgent(stream)) =>
        {
            Err(ErrorKind::WouldBlock.into())
        }
        all => Ok(all),
    });
    length.map_or(result, Ok)
}

/// Whether the event loop has reported urgent data since the last call.
fn take_urgent(stream: &Connection) -> bool {
    let mut is_urgent = false;
    let _ = stream.try_io(Interest::PRIORITY, |_| {
        is_urgent = true;
        Err::<(), _>(ErrorKind::WouldBlock.into())
    });
    is_urgent
}

/// `None`: the socket is not ready.
fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests;
