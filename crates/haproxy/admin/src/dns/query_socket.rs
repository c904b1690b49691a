//! The socket of a UDP query. Concurrent queries share a socket, which is closed with the last of them: opening one costs
//! more than a query, and `maxconn` reserves one extra descriptor per client, not one per name server.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use hickory_resolver::proto::rr::Name;
use proxy_io::lock::lock;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::ports::connected;

/// Maximum concurrent queries per socket: its buffer holds this many responses of typical size. In a burst of larger
/// ones some may be lost and are retried.
const MAX_QUERIES: usize = 32;
/// The usual size of a socket's receive buffer. The kernel charges it about twice the size of each datagram.
const RECEIVE_BUFFER: usize = 208 << 10;
/// How long a socket accepts new queries. This limits a forger's time to find its port.
const OPEN_FOR: Duration = Duration::from_millis(250);
/// Maximum datagrams queued for a query until it reads them.
const MAX_UNREAD: usize = 4;

thread_local! {
    /// The newest socket of one-off lookups for each name server and payload size.
    static ONE_OFF: RefCell<HashMap<(SocketAddr, u16), NewestSocket>> = RefCell::default();
}

/// The name whose port a socket has: see [`super::ports`].
pub(super) struct PortOwner {
    pub(super) name: Name,
    /// An earlier socket had the same port.
    pub(super) is_reused: bool,
}

pub(super) struct Socket {
    udp: UdpSocket,
    since: Instant,
    pub(super) owner: Option<PortOwner>,
    /// No further query may join.
    is_retired: AtomicBool,
    /// The query that holds this lock reads for all, so that a datagram wakes no others.
    buffer: tokio::sync::Mutex<Vec<u8>>,
    /// The waiting queries, by ID.
    waiting: Mutex<HashMap<u16, Sender<Vec<u8>>>>,
}

impl Socket {
    fn new(
        socket: std::net::UdpSocket,
        owner: Option<PortOwner>,
        payload: u16,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            udp: UdpSocket::from_std(socket)?,
            since: Instant::now(),
            owner,
            is_retired: AtomicBool::default(),
            // Some name servers exceed the advertised payload size.
            buffer: Vec::with_capacity(payload.max(4096).into()).into(),
            waiting: Mutex::default(),
        }))
    }

    /// Makes later queries use another socket.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }
}

/// The socket that the next query joins, while it is open and has room.
#[derive(Default)]
pub(super) struct NewestSocket(Weak<Socket>);

impl NewestSocket {
    /// Registers a periodic query. Thousands are due together, so a socket takes no more than its buffer is sure to hold.
    pub(super) fn join_periodic(
        &mut self,
        payload: u16,
        id: u16,
        open: impl FnOnce() -> io::Result<(std::net::UdpSocket, PortOwner)>,
    ) -> io::Result<QuerySocket> {
        let max_queries = MAX_QUERIES.min(RECEIVE_BUFFER / (2 * usize::from(payload)));
        self.join(max_queries, id, || {
            let (socket, owner) = open()?;
            Socket::new(socket, Some(owner), payload)
        })
    }

    fn join(
        &mut self,
        max_queries: usize,
        id: u16,
        open: impl FnOnce() -> io::Result<Arc<Socket>>,
    ) -> io::Result<QuerySocket> {
        let has_room = |it: &Arc<Socket>| {
            let waiting = lock(&it.waiting);
            it.since.elapsed() < OPEN_FOR
                && !it.is_retired.load(Ordering::Relaxed)
                && waiting.len() < max_queries
                && !waiting.contains_key(&id)
        };
        let socket = self.0.upgrade().filter(has_room).map_or_else(open, Ok)?;
        self.0 = Arc::downgrade(&socket);
        Ok(QuerySocket::on(socket, id))
    }
}

/// One query's registration on a socket.
pub(super) struct QuerySocket {
    pub(super) socket: Arc<Socket>,
    id: u16,
    /// Datagrams that other queries have read for this one.
    forwarded: Receiver<Vec<u8>>,
}

impl QuerySocket {
    /// A socket with a new port, for this query alone.
    pub(super) fn dedicated(to: SocketAddr, payload: u16, id: u16) -> io::Result<Self> {
        Ok(Self::on(Socket::new(connected(0, to)?, None, payload)?, id))
    }

    /// A socket that the one-off lookups of this thread share.
    pub(super) fn one_off(to: SocketAddr, payload: u16, id: u16) -> io::Result<Self> {
        let open = || Socket::new(connected(0, to)?, None, payload);
        ONE_OFF.with_borrow_mut(|all| {
            all.entry((to, payload)).or_default().join(MAX_QUERIES, id, open)
        })
    }

    fn on(socket: Arc<Socket>, id: u16) -> Self {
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
    pub(super) async fn recv(&mut self) -> io::Result<Vec<u8>> {
        let (socket, own) = (&self.socket, self.id);
        let read = async {
            let mut buffer = socket.buffer.lock().await;
            loop {
                buffer.clear();
                socket.udp.recv_buf(&mut *buffer).await?;
                let id = buffer.first_chunk::<2>().map(|it| u16::from_be_bytes(*it));
                let waiting = lock(&socket.waiting);
                let other = id.filter(|id| *id != own).and_then(|id| waiting.get(&id));
                let Some(other) = other else { return Ok(buffer.clone()) };
                let _ = other.try_send(buffer.clone());
            }
        };
        tokio::select! {
            biased;
            Some(bytes) = self.forwarded.recv() => Ok(bytes),
            bytes = read => bytes,
        }
    }
}

impl Drop for QuerySocket {
    fn drop(&mut self) {
        lock(&self.socket.waiting).remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_queries_share_a_socket_and_each_gets_its_own_response() {
        let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = server.local_addr().unwrap();
        proxy_io::runtime::runtime().unwrap().block_on(async {
            let mut newest = NewestSocket::default();
            let mut join = |id| {
                let owner = PortOwner { name: Name::root(), is_reused: false };
                newest.join_periodic(8192, id, || Ok((connected(0, to)?, owner))).unwrap()
            };
            let mut queries: Vec<_> = (0..15).map(&mut join).collect();
            let sockets = queries.chunk_by(|a, b| Arc::ptr_eq(&a.socket, &b.socket));
            assert_eq!(sockets.map(<[_]>::len).collect::<Vec<_>>(), [13, 2]);
            queries[14].socket.retire();
            assert!(!Arc::ptr_eq(&join(15).socket, &queries[14].socket));
            for query in queries.iter().rev() {
                let from = query.socket.udp.local_addr().unwrap();
                server.send_to(&query.id.to_be_bytes(), from).unwrap();
            }
            for query in &mut queries {
                assert_eq!(query.recv().await.unwrap(), query.id.to_be_bytes());
            }
        });
    }
}
