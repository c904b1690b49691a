//! Short messages of a busy thread leave together, when all tasks that were ready have had their turn.
//!
//! A write wakes whoever reads it, and runs through more of the kernel than the processor's caches hold beside our own
//! code. Writes that follow each other share both costs. So a [`Tcp`] may take a message and send it a moment later. To
//! its owner that is a buffer of the system which is a little larger: bytes keep their order, they leave after the
//! connection is dropped, and a failure is told by the next read or write.
//!
//! What gains nothing goes at once: the first write after the thread has slept, and all but a short answer to what
//! was read.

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

/// Longer messages are not copied.
const SHORT: usize = 8192;
/// After this time no further task has its turn before the messages have left.
const DELAY: Duration = Duration::from_micros(250);
/// For so many seconds a connection that was dropped waits for a peer that takes nothing.
const PATIENCE: u32 = 60;
/// While so many connections of a thread wait for their peer, everything goes at once: once they are dropped, they hold
/// descriptors that no `maxconn` counts.
const MOST_BLOCKED: u32 = 16;

/// How many connections wait for their peer to take the rest of a message.
static BLOCKED: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// Connections with a message.
    static WAITING: RefCell<Vec<Arc<Shared>>> = const { RefCell::new(Vec::new()) };
    /// When the first of them got it.
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The task of [`deliver`]. On a thread without it everything goes at once.
    static SENDER: RefCell<Option<Waker>> = const { RefCell::new(None) };
    /// This thread has written something since it slept.
    static BUSY: Cell<bool> = const { Cell::new(false) };
    /// This thread's share of [`BLOCKED`].
    static BLOCKED_HERE: Cell<u32> = const { Cell::new(0) };
}

/// Sends the messages of this thread, for ever. When it is woken it stands behind all tasks that are ready.
pub async fn deliver() {
    poll_fn(|context| {
        SENDER.set(Some(context.waker().clone()));
        send_all();
        Poll::<()>::Pending
    })
    .await;
}

/// This thread has slept.
pub(crate) fn wake() {
    BUSY.set(false);
}

/// Before a task has its turn, which may be a long one.
pub(crate) fn send_overdue() {
    if SINCE.get().is_some_and(|since| since.elapsed() >= DELAY) {
        send_all();
    }
}

/// No message waits for its peer: the process may end.
pub fn is_idle() -> bool {
    BLOCKED.load(Ordering::SeqCst) == 0
}

fn send_all() {
    SINCE.set(None);
    WAITING.with_borrow_mut(|waiting| waiting.drain(..).for_each(|it| it.send_or_wait()));
}

/// A connection of TCP.
#[derive(Debug)]
pub struct Tcp {
    shared: Arc<Shared>,
    /// Something came since the last write.
    is_asked: bool,
}

/// What owner and outbox have in common. The socket is open as long as either needs it.
#[derive(Debug)]
struct Shared {
    stream: Connection,
    unsent: Mutex<Unsent>,
}

#[derive(Debug, Default)]
struct Unsent {
    bytes: Option<Text>,
    /// Why bytes were lost. The system tells that once.
    failure: Option<ErrorKind>,
    /// A task sends them when the peer takes more.
    is_blocked: bool,
}

impl Tcp {
    /// Takes a socket that does not block into the event loop, which also reports urgent data: see [`transfer`].
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        let stream = Connection::new(stream)?;
        Ok(Self { shared: Arc::new(Shared { stream, unsent: Mutex::default() }), is_asked: false })
    }

    /// Connects a socket that does not block.
    pub async fn connect(socket: socket2::Socket, to: SocketAddr) -> io::Result<Self> {
        match socket.connect(&to.into()) {
            Err(error) if error.raw_os_error() != Some(EINPROGRESS) => return Err(error),
            _ => {}
        }
        let tcp = Self::new(socket.into())?;
        tcp.shared.stream.writable().await?.retain_ready();
        tcp.shared.stream.get_ref().take_error()?.map_or(Ok(tcp), Err)
    }

    /// The socket itself. What was written has left before, if it can.
    pub fn socket(&self) -> SockRef<'_> {
        self.shared.send_or_wait();
        self.shared.stream.get_ref().into()
    }

    /// Takes it over from the event loop of another thread.
    pub(crate) fn come_here(&mut self) -> io::Result<()> {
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
        // A pipe breaks after the proper end has come.
        if length == 0
            && let Some(failure) = lock(unsent).failure.filter(|it| *it != ErrorKind::BrokenPipe)
        {
            return Poll::Ready(Err(failure.into()));
        }
        self.is_asked = true;
        buffer.advance(length);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = parts.iter().map(|part| part.len()).sum();
        let is_answer = std::mem::take(&mut self.is_asked) && (1..=SHORT).contains(&length);
        let may_wait = BUSY.replace(true) && is_answer;
        self.poll_in_order(context, |stream, unsent| {
            if may_wait && self.keep(parts, unsent) {
                return Ok(length);
            }
            transfer(stream, Interest::WRITABLE, length, |socket| match parts {
                [bytes] => socket.send_with_flags(bytes, MsgFlags::MSG_NOSIGNAL.bits()),
                _ => socket.send_vectored_with_flags(parts, MsgFlags::MSG_NOSIGNAL.bits()),
            })
        })
    }

    /// Until the system has all that was written.
    pub(crate) fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if lock(&self.shared.unsent).bytes.is_none() {
            return Poll::Ready(Ok(()));
        }
        self.poll_in_order(context, |_, _| Ok(()))
    }

    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(context))?;
        Poll::Ready(match SockRef::from(self.shared.stream.get_ref()).shutdown(Shutdown::Write) {
            // As tokio has it: the peer was first.
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
            done => done,
        })
    }

    /// Does something when the socket takes more, and all earlier bytes have left.
    fn poll_in_order<T>(
        &self,
        context: &mut Context<'_>,
        what: impl Fn(&Connection, &mut Unsent) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let shared = &self.shared;
        loop {
            ready!(shared.stream.poll_write_ready(context))?.retain_ready();
            let unsent = &mut lock(&shared.unsent);
            let done = shared.send(unsent).and_then(|()| what(&shared.stream, unsent));
            // The system reports a reset only once: the next read must not take it for the proper end.
            let done =
                unless_blocked(done).inspect_err(|error| unsent.failure = Some(error.kind()));
            if let Some(done) = done? {
                return Poll::Ready(Ok(done));
            }
        }
    }

    /// Puts a message into the outbox. `false`: it must go now.
    fn keep(&self, parts: &[IoSlice<'_>], unsent: &mut Unsent) -> bool {
        if BLOCKED_HERE.get() >= MOST_BLOCKED {
            return false;
        }
        // Who writes to a peer that is known to be gone must hear of it.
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
    /// The last message leaves now: the process may end with this connection.
    fn drop(&mut self) {
        self.shared.send_or_wait();
    }
}

impl Shared {
    /// Sends what waits.
    ///
    /// # Errors
    /// `WouldBlock`: some of it is left. Otherwise it is lost, now or earlier.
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

    /// Sends what waits, or has it sent when the peer takes more.
    fn send_or_wait(self: &Arc<Self>) {
        let unsent = &mut lock(&self.unsent);
        let _ = self.send(unsent);
        // A thread that ends has no event loop any more.
        if unsent.bytes.is_some()
            && !std::mem::replace(&mut unsent.is_blocked, true)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(Arc::clone(self).send_later(Blocked::begin()));
        }
    }

    async fn send_later(self: Arc<Self>, _counted: Blocked) {
        let mut patience = PATIENCE;
        while patience > 0 {
            drop(tokio::time::timeout(Duration::from_secs(1), self.stream.writable()).await);
            let unsent = &mut lock(&self.unsent);
            let _ = self.send(unsent);
            if unsent.bytes.is_none() {
                unsent.is_blocked = false;
                break;
            }
            if Arc::strong_count(&self) == 1 {
                // A connection that is to be reset waits for nobody.
                let resets =
                    SockRef::from(self.stream.get_ref()).linger().is_ok_and(|it| it.is_some());
                patience = if resets { 0 } else { patience - 1 };
            }
        }
    }
}

/// Counts in [`BLOCKED`] until it is dropped.
struct Blocked(());

impl Blocked {
    fn begin() -> Self {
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

/// Reads or writes once. After fewer bytes than `wanted` the event loop says when there are more: another call would
/// only fail. The exception is a read that has stopped at an urgent byte.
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
