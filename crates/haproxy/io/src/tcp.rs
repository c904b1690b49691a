//! TCP connections. A turn of the event loop has three steps:
//!
//! 1. The `inbox` reads the short messages that have arrived.
//! 2. Their tasks run.
//! 3. The `outbox` sends the short messages that those have written.
//!
//! The kernel's network code and ours do not fit in the CPU's caches and branch predictors together, so each step is much
//! cheaper in a batch. Long transfers bypass both boxes, and may bypass the process (`splice`).
//!
//! A socket joins the event loop only when it has to wait. Many close before that.

mod inbox;
pub mod outbox;
mod splice;

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::task::Waker;

use nix::libc::EINPROGRESS;
use socket2::SockRef;
use sys::readiness::Connection;
use tokio::io::Interest;

pub use self::splice::MIN_SPLICE;

use self::inbox::Inbox;
use self::outbox::{Cork, Outbox};
use crate::lock::lock;

/// A TCP connection.
#[derive(Debug)]
pub struct Tcp {
    shared: Arc<Shared>,
    /// See [`Self::expect_reads`].
    expected: u32,
    /// How many reads were tried outside the event loop.
    direct_reads: u8,
    /// The next write starts a message: it is the first, or follows a read.
    starts_message: bool,
    cork: Cork,
}

/// What the owner shares with the event loop. The socket stays open while either needs it.
#[derive(Debug)]
struct Shared {
    connection: Connection,
    /// Fills the inbox, and then wakes the reader.
    on_readable: Waker,
    boxes: Mutex<Boxes>,
}

#[derive(Debug, Default)]
struct Boxes {
    inbox: Inbox,
    outbox: Outbox,
}

/// From a non-blocking socket.
impl From<TcpStream> for Tcp {
    fn from(stream: TcpStream) -> Self {
        let shared = Arc::new_cyclic(|shared| Shared {
            connection: Connection::new(stream),
            on_readable: inbox::waker(shared.clone()),
            boxes: Mutex::default(),
        });
        Self { shared, expected: 0, direct_reads: 0, starts_message: true, cork: Cork::None }
    }
}

impl Tcp {
    /// Connects a non-blocking socket. `speaks_first`: the caller writes at once, so its data can carry the last ACK of the
    /// handshake.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn connect(
        socket: socket2::Socket,
        to: SocketAddr,
        speaks_first: bool,
    ) -> io::Result<Self> {
        let delays_acks = speaks_first && socket.set_tcp_quickack(false).is_ok();
        match socket.connect(&to.into()) {
            Err(error) if error.raw_os_error() != Some(EINPROGRESS) => return Err(error),
            _ => {}
        }
        let tcp = Self::from(TcpStream::from(socket));
        let connection = &tcp.shared.connection;
        lock(&tcp.shared.boxes).inbox.delays_acks = delays_acks;
        let may_have_failed = connection.watch()?.writable().await?.ready().is_write_closed();
        if may_have_failed && let Some(error) = connection.stream().take_error()? {
            return Err(error);
        }
        Ok(tcp)
    }

    /// The socket itself. Deferred bytes are sent first, if possible.
    pub fn socket(&self) -> SockRef<'_> {
        self.shared.send_or_wait();
        self.shared.connection.stream().into()
    }

    /// Whether it has joined the event loop.
    pub(crate) fn is_registered(&self) -> bool {
        self.shared.connection.watched().is_some()
    }

    /// Moves the connection from another thread's event loop to this one's.
    pub(crate) fn move_to_this_thread(&mut self) -> io::Result<()> {
        let moved = Self::from(self.shared.connection.stream().try_clone()?);
        {
            let old = &mut *lock(&self.shared.boxes);
            old.outbox.flush(&self.shared.connection)?;
            lock(&moved.shared.boxes).inbox = old.inbox.take();
        }
        *self = moved;
        Ok(())
    }
}

impl Drop for Tcp {
    /// Sends the deferred write now, because the process may exit after this connection.
    fn drop(&mut self) {
        self.shared.send_or_wait();
    }
}

/// Calls `transfer`, unless the event loop knows that it would block. It returns whether another call may succeed; if not,
/// the socket counts as blocked until its next event.
#[inline]
fn if_ready(connection: &Connection, interest: Interest, transfer: impl FnOnce() -> bool) {
    let Some(watched) = connection.watched() else {
        transfer();
        return;
    };
    let _ = watched.try_io(interest, |_| match transfer() {
        true => Ok(()),
        false => Err(ErrorKind::WouldBlock.into()),
    });
}

/// Whether the event loop has reported this condition since the last call. A closed direction is reported every time.
fn take_event(connection: &Connection, interest: Interest) -> bool {
    let mut is_reported = false;
    if connection.watched().is_some() {
        if_ready(connection, interest, || {
            is_reported = true;
            false
        });
    }
    is_reported
}

#[cfg(test)]
mod tests;
