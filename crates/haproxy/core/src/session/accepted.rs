//! An accepted connection that has no session yet, and the guard that counts it until it closes.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use haproxy_cfg::model::proxy::Mode;
use proxy_io::socket::Socket;
use proxy_transport::accept::BindState;
use proxy_transport::transport::Transport;
use sample::inputs::Connection;

use crate::state::sessions::SessionHandle;
use crate::state::{CountedSession, Generation, Process, ProxyState};
use crate::upstream::multiplexed;

/// An accepted connection on its way to its worker thread.
#[derive(Debug)]
pub struct Accepted {
    pub socket: AcceptedSocket,
    /// Its addresses and its listener.
    pub connection: Connection,
    /// The `bind` line that accepted it.
    pub bind_state: Arc<BindState>,
    pub front: Arc<ProxyState>,
    /// The generation that accepted it.
    pub generation: Arc<Generation>,
    /// Counts it as a session of the frontend.
    pub counted: CountedSession,
    /// Its entry in the list of sessions.
    pub handle: Arc<SessionHandle>,
    /// See [`ProxyState::arriving`].
    pub arriving: Option<Arc<()>>,
    /// See [`Process::expect_session`].
    pub expected: [Option<Arc<()>>; 2],
}

/// A client's socket before a worker thread has taken it over.
#[derive(Debug)]
pub enum AcceptedSocket {
    /// A Unix socket, which must be registered with the event loop of its thread.
    Unix(OwnedFd),
    /// Any other connection.
    Ready(Transport),
}

impl AcceptedSocket {
    /// Reads what the client has sent already. This is cheaper for a batch of new connections than in each one's task.
    pub(crate) fn read_ahead(&self) {
        if let Self::Ready(Transport::Plain(socket)) = self {
            socket.read_ahead();
        }
    }

    /// Takes the socket over on this thread.
    pub(crate) fn into_transport(self) -> io::Result<Transport> {
        Ok(match self {
            Self::Unix(socket) => Transport::Plain(Socket::from_unix(socket)?),
            Self::Ready(stream) => stream,
        })
    }
}

/// Counts a connection in its process, listening socket and worker until it is dropped.
#[derive(Debug)]
pub struct ConnectionGuard {
    process: Arc<Process>,
    socket_count: Arc<AtomicU32>,
    worker_count: Arc<AtomicU32>,
    pub(crate) handle: Arc<SessionHandle>,
    /// The connection is [draining](crate::state::draining), and holds no `maxconn` slot.
    is_draining: bool,
}

impl ConnectionGuard {
    /// Takes over the counts that the caller has just added to `process`, `socket` and `worker`.
    pub fn new(
        process: Arc<Process>,
        socket_count: Arc<AtomicU32>,
        worker_count: Arc<AtomicU32>,
        handle: Arc<SessionHandle>,
    ) -> Self {
        Self { process, socket_count, worker_count, handle, is_draining: false }
    }

    /// Frees the connection's `maxconn` slots when a reload leaves it draining, and takes them again once it has
    /// migrated. A UDP session stays in its frontend's budget.
    #[inline]
    pub(crate) fn update_draining(&mut self) {
        if self.handle.is_draining(&self.process.draining) != self.is_draining && !self.is_udp() {
            self.toggle_draining();
        }
    }

    fn is_udp(&self) -> bool {
        self.handle.front.mode == Mode::Udp
    }

    #[cold]
    fn toggle_draining(&mut self) {
        self.is_draining = !self.is_draining;
        let step: i32 = if self.is_draining { 1 } else { -1 };
        let counters =
            self.handle.socket_counters().into_iter().chain([&self.handle.front.counters]);
        for draining in counters.map(|it| &it.draining).chain([&self.process.draining.count]) {
            draining.fetch_add(step.cast_unsigned(), Ordering::Relaxed);
        }
        self.socket_count.fetch_sub(step.cast_unsigned(), Ordering::Relaxed);
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        if self.is_draining {
            self.toggle_draining();
        }
        let open = if self.is_udp() { &self.process.udp.count } else { &self.process.connections };
        open.fetch_sub(1, Ordering::Relaxed);
        self.socket_count.fetch_sub(1, Ordering::Relaxed);
        self.worker_count.fetch_sub(1, Ordering::Relaxed);
        if let Some(counters) = self.handle.socket_counters() {
            counters.end_session();
        }
        self.process.clients.unregister(&self.handle);
        self.process.connection_closed.notify_waiters();
        multiplexed::release_client(self.handle.number);
    }
}
