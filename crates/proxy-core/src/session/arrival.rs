//! An accepted connection that has no session yet, and the guard that counts it until it closes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use proxy_io::socket::Socket;
use proxy_transport::accept::BindState;
use proxy_transport::transport::Stream;
use sample::inputs::Connection;

use crate::state::sessions::Served;
use crate::state::{Counted, Process, ProxyState, World};
use crate::upstream::multiplexed;

/// An accepted connection on its way to its worker thread.
#[derive(Debug)]
pub struct Arrival {
    /// The client's socket.
    pub socket: Origin,
    /// Its addresses and its listener.
    pub connection: Connection,
    /// The `bind` line that accepted it.
    pub bind_state: Arc<BindState>,
    /// The frontend.
    pub front: Arc<ProxyState>,
    /// The generation that accepted it.
    pub world: Arc<World>,
    /// Counts it as a session of the frontend.
    pub counted: Counted,
    /// Its entry in the list of sessions.
    pub served: Arc<Served>,
    /// See [`ProxyState::arriving`].
    pub arriving: Option<Arc<()>>,
    /// See [`Process::expect_session`].
    pub expected: [Option<Arc<()>>; 2],
}

/// A client's socket before a worker thread has taken it over.
#[derive(Debug)]
pub enum Origin {
    /// A TCP or Unix socket that was just accepted.
    Connection(socket2::Socket),
    /// A connection that needs no registration with an event loop: a UDP flow, QUIC, or memory.
    Ready(Stream),
}

impl Origin {
    /// Takes the socket over on this thread. A client without an address uses a Unix socket.
    pub(crate) fn into_stream(self, has_address: bool) -> io::Result<Stream> {
        Ok(match self {
            Self::Connection(socket) if has_address => {
                Stream::Plain(std::net::TcpStream::from(socket).into())
            }
            Self::Connection(socket) => Stream::Plain(Socket::from_unix(socket.into())?),
            Self::Ready(stream) => stream,
        })
    }
}

/// Counts a connection in its process, listening socket and worker until it is dropped.
#[derive(Debug)]
pub struct Admitted {
    process: Arc<Process>,
    socket: Arc<AtomicU32>,
    worker: Arc<AtomicU32>,
    pub(crate) served: Arc<Served>,
    /// The connection is [draining](crate::state::draining), and holds no `maxconn` slot.
    is_former: bool,
}

impl Admitted {
    /// Takes over the counts that the caller has just added to `process`, `socket` and `worker`.
    pub fn new(
        process: Arc<Process>,
        socket: Arc<AtomicU32>,
        worker: Arc<AtomicU32>,
        served: Arc<Served>,
    ) -> Self {
        Self { process, socket, worker, served, is_former: false }
    }

    /// Frees the connection's `maxconn` slots when a reload leaves it draining, and takes them again once it has
    /// migrated.
    #[inline]
    pub(crate) fn follow_reloads(&mut self) {
        if self.served.is_left_behind(&self.process.former) != self.is_former {
            self.change_sides();
        }
    }

    #[cold]
    fn change_sides(&mut self) {
        self.is_former = !self.is_former;
        let step: i32 = if self.is_former { 1 } else { -1 };
        let own = self.served.socket.iter().chain([&self.served.front.counters]);
        for former in own.map(|it| &it.former).chain([&self.process.former.count]) {
            former.fetch_add(step.cast_unsigned(), Ordering::Relaxed);
        }
        self.socket.fetch_sub(step.cast_unsigned(), Ordering::Relaxed);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if self.is_former {
            self.change_sides();
        }
        self.process.connections.fetch_sub(1, Ordering::Relaxed);
        self.socket.fetch_sub(1, Ordering::Relaxed);
        self.worker.fetch_sub(1, Ordering::Relaxed);
        if let Some(own) = &self.served.socket {
            own.end();
        }
        self.process.clients.leave(&self.served);
        self.process.room.notify_waiters();
        multiplexed::leave(self.served.number);
    }
}
