//! Writes to TCP connections. A busy thread sends its short writes in a batch, after all ready tasks have run.
//!
//! To the owner of a [`Tcp`] this looks like a slightly larger socket buffer: bytes keep their order, they are sent even
//! after the connection is dropped, and the next read or write reports a failure.
//!
//! Writes that would gain nothing are sent at once: the first after the thread has slept, and any but the start of a
//! short message.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};
use socket2::SockRef;
use sys::readiness::Connection;
use tokio::io::Interest;

use super::{Shared, Tcp, if_ready};
use crate::buffer::Text;
use crate::lock::lock;

/// Longer writes are not copied.
pub(super) const MAX_DEFERRED_LENGTH: usize = 8192;
/// After this delay, deferred writes are sent before another task runs.
pub(super) const MAX_DELAY: Duration = Duration::from_micros(250);
/// How long a dropped connection waits for a peer that does not read.
const LINGER_SECONDS: u32 = 60;
/// While this many connections of a thread wait for their peer, no write is deferred: once dropped, they hold
/// descriptors that no `maxconn` counts.
pub(super) const MAX_BLOCKED: u32 = 16;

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
    pub(super) static BUSY: Cell<bool> = const { Cell::new(false) };
    /// This thread's share of [`BLOCKED`].
    pub(super) static BLOCKED_HERE: Cell<u32> = const { Cell::new(0) };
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

/// What was written and has not reached the kernel.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) bytes: Option<Text>,
    /// Why bytes were lost. The kernel reports that only once.
    failure: Option<Errno>,
    /// The kernel did not accept all of the last write, so the next one asks the event loop first.
    is_full: bool,
    /// Whether a task waits to send the bytes when the socket is writable.
    is_blocked: bool,
}

impl Outbox {
    /// Whether a write would go straight to the kernel.
    pub(super) fn is_clear(&self) -> bool {
        self.bytes.is_none() && self.failure.is_none() && !self.is_full
    }

    /// The error that a write has taken from the kernel, and that a read must not mistake for a clean close. `EPIPE` follows
    /// a clean close.
    pub(super) fn read_error(&self) -> Option<io::Error> {
        self.failure.filter(|it| *it != Errno::PIPE).map(io::Error::from)
    }

    /// Calls `write`, which offers `length` bytes, unless it would block. Returns how many were accepted, and records a
    /// failure.
    #[inline]
    pub(super) fn transfer(
        &mut self,
        connection: &Connection,
        length: usize,
        write: impl FnOnce(&TcpStream) -> Result<usize, Errno>,
    ) -> usize {
        let (was_full, mut sent) = (self.is_full, 0);
        let attempt = || {
            match write(connection.stream()) {
                Ok(accepted) => sent = accepted,
                Err(Errno::AGAIN) => {}
                Err(error) => self.failure = Some(error),
            }
            self.is_full = sent < length;
            !self.is_full
        };
        if was_full {
            if_ready(connection, Interest::WRITABLE, attempt);
        } else {
            attempt();
        }
        sent
    }

    /// Sends the deferred bytes.
    ///
    /// # Errors
    /// `WouldBlock`: some are left. Any other error: they were lost, now or earlier.
    #[inline]
    pub(super) fn flush(&mut self, connection: &Connection) -> Result<(), Errno> {
        if let Some(mut bytes) = self.bytes.take() {
            let write = |stream: &TcpStream| send(stream, &bytes, SendFlags::NOSIGNAL);
            let sent = self.transfer(connection, bytes.len(), write);
            if sent < bytes.len() && self.failure.is_none() {
                bytes.drain(..sent);
                self.bytes = Some(bytes);
                return Err(Errno::AGAIN);
            }
        }
        self.failure.map_or(Ok(()), Err)
    }
}

/// Whether the kernel holds a partial packet back, for more data to fill it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cork {
    None,
    /// Until the next `splice` or flush.
    UntilSplice,
    /// Until the shutdown.
    UntilEnd,
}

impl Cork {
    /// Records that a `splice` has sent this many bytes, and with them all that waited for it.
    pub(super) fn note_splice(&mut self, sent: usize) {
        if sent > 0 && *self == Self::UntilSplice {
            *self = Self::None;
        }
    }
}

impl Tcp {
    /// Makes the next writes share their last packet with the `splice` that follows. Without one, flush them.
    pub(crate) fn expect_splice(&mut self) {
        if self.cork == Cork::None {
            self.cork = Cork::UntilSplice;
        }
    }

    /// Sends what waits for a `splice`.
    pub(crate) fn flush(&mut self) {
        if self.cork == Cork::UntilSplice {
            self.cork = Cork::None;
            // Setting the option again pushes the partial packet out.
            let _ = self.shared.connection.stream().set_nodelay(true);
        }
    }

    /// Makes the kernel send only full packets from now on, so that the last bytes leave together with the FIN.
    pub(crate) fn cork(&mut self) {
        self.cork = Cork::UntilEnd;
    }

    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = parts.iter().map(|part| part.len()).sum();
        let is_short_message =
            std::mem::take(&mut self.starts_message) && (1..=MAX_DEFERRED_LENGTH).contains(&length);
        let may_wait = BUSY.replace(true) && is_short_message && self.cork == Cork::None;
        let mut flags = SendFlags::NOSIGNAL;
        flags.set(SendFlags::MORE, self.cork != Cork::None);
        self.poll_in_order(context, |outbox| {
            if may_wait && self.defer(parts, outbox) {
                return Ok(length);
            }
            let sent = outbox.transfer(&self.shared.connection, length, |stream| match parts {
                [bytes] => send(stream, bytes, flags),
                _ => sendmsg(stream, parts, &mut SendAncillaryBuffer::default(), flags),
            });
            match outbox.failure {
                Some(error) => Err(error),
                None if sent == 0 && outbox.is_full => Err(Errno::AGAIN),
                None => Ok(sent),
            }
        })
    }

    /// Waits until the kernel has all that was written.
    pub(crate) fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if lock(&self.shared.boxes).outbox.bytes.is_none() {
            return Poll::Ready(Ok(()));
        }
        self.poll_in_order(context, |_| Ok(()))
    }

    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(context))?;
        Poll::Ready(match self.shared.connection.stream().shutdown(Shutdown::Write) {
            // The peer closed first.
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
            done => done,
        })
    }

    /// Runs `operation` when all earlier bytes are sent, and again while it would block.
    #[inline]
    fn poll_in_order<T>(
        &self,
        context: &mut Context<'_>,
        operation: impl Fn(&mut Outbox) -> Result<T, Errno>,
    ) -> Poll<io::Result<T>> {
        let connection = &self.shared.connection;
        let outbox = &mut lock(&self.shared.boxes).outbox;
        loop {
            match outbox.flush(connection).and_then(|()| operation(outbox)) {
                Err(Errno::AGAIN) => {}
                done => return Poll::Ready(Ok(done?)),
            }
            ready!(connection.watch()?.poll_write_ready(context))?.retain_ready();
        }
    }

    /// Puts a write into the outbox. `false`: it must be sent now.
    fn defer(&self, parts: &[IoSlice<'_>], outbox: &mut Outbox) -> bool {
        // A write to a peer that is known to be gone must fail.
        let watched = self.shared.connection.watched();
        let has_error = watched.is_some_and(|it| it.try_io(Interest::ERROR, |_| Ok(())).is_ok());
        if outbox.is_full || has_error || BLOCKED_HERE.get() >= MAX_BLOCKED {
            return false;
        }
        if SINCE.get().is_none() {
            if SENDER.with_borrow(|sender| sender.as_ref().map(Waker::wake_by_ref)).is_none() {
                return false;
            }
            SINCE.set(Some(Instant::now()));
        }
        let bytes = outbox.bytes.insert(Text::default());
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        WAITING.with_borrow_mut(|waiting| waiting.push(Arc::clone(&self.shared)));
        true
    }
}

impl Shared {
    /// Sends the deferred bytes, or starts a task that sends them when the socket is writable.
    pub(super) fn send_or_wait(self: &Arc<Self>) {
        let outbox = &mut lock(&self.boxes).outbox;
        // An exiting thread has no event loop.
        if outbox.flush(&self.connection) == Err(Errno::AGAIN)
            && !std::mem::replace(&mut outbox.is_blocked, true)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // Without a registration, the task tries once a second.
            let _ = self.connection.watch();
            runtime.spawn(Arc::clone(self).send_later(Blocked::new()));
        }
    }

    async fn send_later(self: Arc<Self>, _counted: Blocked) {
        let mut seconds_left = LINGER_SECONDS;
        while seconds_left > 0 {
            let writable = async {
                match self.connection.watched() {
                    Some(watched) => drop(watched.writable().await),
                    None => std::future::pending().await,
                }
            };
            let _ = tokio::time::timeout(Duration::from_secs(1), writable).await;
            let outbox = &mut lock(&self.boxes).outbox;
            if outbox.flush(&self.connection) != Err(Errno::AGAIN) {
                outbox.is_blocked = false;
                break;
            }
            if Arc::strong_count(&self) == 1 {
                // A connection that will be reset does not linger.
                let linger = SockRef::from(self.connection.stream()).linger();
                seconds_left =
                    if linger.is_ok_and(|it| it.is_some()) { 0 } else { seconds_left - 1 };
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
