//! The socket of a UDP query. `maxconn` reserves one extra descriptor per client, not one per name server, so
//! concurrent queries share a socket. It is closed with the last of them.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use proxy_io::lock::lock;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::ports::connected;

/// Maximum concurrent queries per socket: its buffer holds this many responses of typical size. In a burst of larger
/// ones some may be lost and are retried.
const MAX_QUERIES: usize = 32;
/// How long a socket accepts new queries. This limits a forger's time to find its port.
const OPEN_FOR: Duration = Duration::from_millis(250);
/// Maximum datagrams queued for a query until it reads them.
const MAX_UNREAD: usize = 4;

thread_local! {
    /// The newest socket for each name server and payload size. A query that reads for others needs a buffer as large
    /// as theirs.
    static NEWEST: RefCell<HashMap<(SocketAddr, u16), Weak<Socket>>> = RefCell::default();
}

struct Socket {
    udp: UdpSocket,
    since: Instant,
    /// The waiting queries, by ID.
    waiting: Mutex<HashMap<u16, Sender<Vec<u8>>>>,
}

/// One query's registration on a socket.
pub(super) struct QuerySocket {
    socket: Arc<Socket>,
    id: u16,
    /// Datagrams that other queries have read for this one.
    forwarded: Receiver<Vec<u8>>,
}

impl QuerySocket {
    pub(super) fn dedicated(socket: std::net::UdpSocket, id: u16) -> io::Result<Self> {
        let udp = UdpSocket::from_std(socket)?;
        let socket = Socket { udp, since: Instant::now(), waiting: Mutex::default() };
        Ok(Self::join(Arc::new(socket), id))
    }

    pub(super) fn shared(to: SocketAddr, payload: u16, id: u16) -> io::Result<Self> {
        let has_room = |it: &Arc<Socket>| {
            let waiting = lock(&it.waiting);
            it.since.elapsed() < OPEN_FOR
                && waiting.len() < MAX_QUERIES
                && !waiting.contains_key(&id)
        };
        NEWEST.with_borrow_mut(|all| {
            let newest = all.entry((to, payload)).or_default();
            if let Some(socket) = newest.upgrade().filter(has_room) {
                return Ok(Self::join(socket, id));
            }
            let query_socket = Self::dedicated(connected(0, to)?, id)?;
            *newest = Arc::downgrade(&query_socket.socket);
            Ok(query_socket)
        })
    }

    fn join(socket: Arc<Socket>, id: u16) -> Self {
        let (sender, forwarded) = channel(MAX_UNREAD);
        lock(&socket.waiting).insert(id, sender);
        Self { socket, id, forwarded }
    }

    pub(super) async fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.socket.udp.send(bytes).await {
            // The error may be that of an earlier datagram.
            Err(_) => self.socket.udp.send(bytes).await,
            sent => sent,
        }
    }

    /// Receives the next datagram that is not for another query.
    pub(super) async fn recv(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = tokio::select! {
                biased;
                Some(bytes) = self.forwarded.recv() => return io::Read::read(&mut bytes.as_slice(), buffer),
                length = self.socket.udp.recv(buffer) => length?,
            };
            let id = buffer[..length].first_chunk::<2>().map(|it| u16::from_be_bytes(*it));
            let waiting = lock(&self.socket.waiting);
            let other = id.filter(|id| *id != self.id).and_then(|id| waiting.get(&id));
            let Some(other) = other else { return Ok(length) };
            let _ = other.try_send(buffer[..length].to_vec());
        }
    }
}

impl Drop for QuerySocket {
    fn drop(&mut self) {
        lock(&self.socket.waiting).remove(&self.id);
    }
}
