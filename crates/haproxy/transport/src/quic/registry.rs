//! The list of QUIC connections: for `show quic`, and to close them when the process exits. The kernel does that only
//! for TCP: QUIC clients would wait for responses until they time out.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use proxy_io::lock::lock;
use quinn_proto::PathStats;
use tokio::sync::mpsc::UnboundedSender;

use super::Message;

/// The longest that a stalled thread can delay the exit.
const TIMEOUT: Duration = Duration::from_secs(1);

/// All connections, by number. `None`: the process is exiting.
static ALL: Mutex<Option<BTreeMap<u64, Listed>>> = Mutex::new(Some(BTreeMap::new()));

struct Listed {
    channel: UnboundedSender<Message>,
    status: Arc<Mutex<Status>>,
}

/// The state of a connection when it last had a turn.
#[derive(Clone, Debug)]
pub struct Status {
    /// The name of its frontend.
    pub frontend: Arc<str>,
    /// The thread that serves it.
    pub thread: u32,
    /// The address that the client connected to.
    pub local: SocketAddr,
    /// The client's current address.
    pub remote: SocketAddr,
    pub phase: Phase,
    /// Round trip, congestion window and losses.
    pub path: PathStats,
    /// The open request streams.
    pub streams: u64,
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The handshake is not complete.
    Handshake,
    /// It carries requests.
    Established,
    /// One side has closed it.
    Closing,
}

/// All connections, with their numbers.
pub fn connections() -> Vec<(u64, Status)> {
    let all = lock(&ALL);
    all.iter().flatten().map(|(number, it)| (*number, lock(&it.status).clone())).collect()
}

/// Closes all connections, and refuses new ones. Returns when their clients have been notified.
pub fn close_all() {
    let (token, dropped) = mpsc::channel();
    let all = lock(&ALL).take().unwrap_or_default();
    for connection in all.into_values() {
        let _ = connection.channel.send(Message::Shutdown(token.clone()));
    }
    drop(token);
    let _ = dropped.recv_timeout(TIMEOUT);
}

/// Keeps a connection in the list until it is dropped.
pub(crate) struct Entry {
    number: u64,
    status: Arc<Mutex<Status>>,
}

impl Entry {
    /// Registers a connection. `None`: the process is exiting.
    pub(crate) fn new(
        channel: &UnboundedSender<Message>,
        frontend: Arc<str>,
        [remote, local]: [SocketAddr; 2],
    ) -> Option<Self> {
        let (phase, path) = (Phase::Handshake, PathStats::default());
        let status = Status { frontend, thread: 0, local, remote, phase, path, streams: 0 };
        let status = Arc::new(Mutex::new(status));
        let mut all = lock(&ALL);
        let all = all.as_mut()?;
        let number = all.last_key_value().map_or(1, |(last, _)| last + 1);
        all.insert(number, Listed { channel: channel.clone(), status: Arc::clone(&status) });
        Some(Self { number, status })
    }

    /// Publishes the connection's state.
    pub(crate) fn update(&self, connection: &mut quinn_proto::Connection) {
        let mut status = lock(&self.status);
        status.thread = proxy_io::thread::current_number();
        status.remote = connection.remote_address();
        status.path = connection.stats().path;
        status.streams = connection.streams().remote_open_streams(quinn_proto::Dir::Bi);
        status.phase = if connection.is_closed() {
            Phase::Closing
        } else if connection.is_handshaking() {
            Phase::Handshake
        } else {
            Phase::Established
        };
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(all) = &mut *lock(&ALL) {
            all.remove(&self.number);
        }
    }
}
