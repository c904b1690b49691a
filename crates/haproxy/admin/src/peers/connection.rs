//! One connection with a peer: drives its session with I/O and timers.

use std::ffi::OsStr;
use std::future::poll_fn;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use ::peers::{Event, Fault, Position, Session};
use haproxy_cfg::model::server::Source;
use proxy_core::pool::spec::ConnectAddress;
use proxy_core::state::time;
use proxy_io::buffer::Buffer;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use proxy_transport::sockopt::bind_source;
use proxy_transport::transport::Transport;
use socket2::SockRef;
use tokio::net::{TcpSocket, UnixStream};
use tokio::time::{Instant, sleep, sleep_until};

use super::section::Section;

/// Changes are sent at once, but at most this often, so that bursts are batched.
const BATCH_INTERVAL: Duration = Duration::from_millis(1);
/// The most unsent bytes that the kernel queues for a peer. By default it takes megabytes at once, and the session
/// would not see that a slow peer is still reading a full resync.
const MAX_UNSENT: u32 = 64 * 1024;

/// The role of the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The peer with this index.
    Peer(usize),
    /// The process that this one replaces. It sends us all tables.
    Predecessor,
    /// The process that replaces this one.
    Successor,
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// The other side closed it.
    Closed,
    /// The other side violated the protocol.
    Fault(Fault),
    /// A newer connection replaced it.
    Replaced,
    /// The successor has received all tables.
    Done,
}

/// Connects to a peer from its configured `source`.
pub(super) async fn connect(to: &ConnectAddress, source: Option<&Source>) -> io::Result<Socket> {
    let address = match to {
        ConnectAddress::Ip(address) => *address,
        ConnectAddress::Unix(path) => {
            return Ok(UnixStream::connect(OsStr::from_bytes(path)).await?.into());
        }
    };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = source {
        bind_source(&SockRef::from(&socket), source, address)?;
    }
    let _ = socket.set_nodelay(true);
    Ok(socket.connect(address).await?.into())
}

/// Parses a message at the start of the input, and returns it with its length. `None`: it is incomplete.
type Read<T, E> = fn(&[u8]) -> Result<Option<(T, usize)>, E>;

/// Reads one complete message. Returns it with the bytes that followed it.
pub(super) async fn read_message<T, E>(
    stream: &mut Transport,
    read: Read<T, E>,
) -> io::Result<(Result<T, E>, Vec<u8>)> {
    let mut input = Buffer::default();
    loop {
        if input.fill(stream).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match read(input.bytes()) {
            Ok(None) => {}
            Ok(Some((found, length))) => return Ok((Ok(found), input.bytes()[length..].to_vec())),
            Err(error) => return Ok((Err(error), Vec::new())),
        }
    }
}

/// The parameters of a session with a peer.
pub(super) struct PeerConnection<'a> {
    pub(super) section: &'a Section,
    /// The peer's index.
    pub(super) index: usize,
    pub(super) role: Role,
    pub(super) timed: bool,
    pub(super) positions: Vec<Position>,
    /// See [`Session::restore_digests`].
    pub(super) digests: Vec<u64>,
}

impl PeerConnection<'_> {
    /// Runs the session until it ends. `save_progress` is called to record the peer's positions.
    pub(super) async fn run(
        &self,
        mut stream: Transport,
        early: Vec<u8>,
        save_progress: impl Fn(&Session),
    ) -> Ended {
        // A Unix socket lacks this option, and has a small buffer anyway.
        let _ = stream.options().map(|socket| socket.set_tcp_notsent_lowat(MAX_UNSENT));
        let section = self.section;
        let tables = std::sync::Arc::clone(&section.stats.tables);
        let mut session = Session::new(tables, &self.positions, self.timed, time());
        session.restore_digests(&self.digests);
        if self.role == Role::Successor {
            session.teach();
        }
        let mut has_received = !early.is_empty();
        if let Err(fault) = session.handle(&early, time()) {
            return Ended::Fault(fault);
        }
        let (mut out, mut sent) = (Vec::new(), 0);
        let mut input = Buffer::default();
        let mut last_update = Instant::now();
        loop {
            // Any notification from here on wakes the `select!` below.
            let table_changed = section.notifier.notify.notified();
            let learning_changed = section.learning_changed.notified();
            tokio::pin!(table_changed, learning_changed);
            table_changed.as_mut().enable();
            learning_changed.as_mut().enable();
            section.notifier.awaited.store(true, Ordering::SeqCst);
            if self.handle_events(&mut session, has_received) {
                return Ended::Done;
            }
            if sent == out.len() {
                out.clear();
                sent = 0;
                let learning = section.learning.borrow();
                session.pause_changes(learning.is_learning());
                session.poll_output(learning.is_complete(), time(), &mut out);
            }
            save_progress(&session);
            self.update_stats(&session);
            let exchange = poll_fn(|context| {
                let before = sent;
                while sent < out.len()
                    && let Poll::Ready(more) = stream.poll_send(context, &out[sent..], b"")?
                {
                    sent += more;
                }
                let _ = stream.poll_flush(context)?;
                match input.poll_fill(context, &mut stream)? {
                    Poll::Ready(length) => Poll::Ready(Ok::<_, io::Error>(Some(length))),
                    Poll::Pending if sent > before => Poll::Ready(Ok(None)),
                    Poll::Pending => Poll::Pending,
                }
            });
            tokio::select! {
                exchanged = exchange => match exchanged {
                    Ok(None) => {}
                    Ok(Some(0)) | Err(_) => return Ended::Closed,
                    Ok(Some(_)) => {
                        has_received = true;
                        if let Err(fault) = session.handle(input.bytes(), time()) {
                            return Ended::Fault(fault);
                        }
                        input.clear();
                    }
                },
                () = &mut table_changed => {
                    sleep_until(last_update + BATCH_INTERVAL).await;
                    last_update = Instant::now();
                }
                () = &mut learning_changed => {}
                () = sleep(session.poll_timeout().since(time())) => {
                    proxy_io::clock::tick();
                    if let Err(fault) = session.handle_timeout(time(), &mut out) {
                        return Ended::Fault(fault);
                    }
                }
            }
        }
    }

    /// Handles the session's events, and requests a full resync if one is due. `true`: the successor has all tables.
    fn handle_events(&self, session: &mut Session, has_received: bool) -> bool {
        let mut learning = self.section.learning.borrow_mut();
        let mut changed = false;
        while let Some(event) = session.poll_event() {
            changed = true;
            match (event, self.role) {
                (Event::ResyncRequested, Role::Peer(peer)) => learning.peer_requested(peer),
                (Event::ResyncFinished(complete), Role::Peer(peer)) => {
                    learning.peer_finished(peer, complete, time());
                }
                (Event::ResyncFinished(complete), _) => {
                    learning.predecessor_finished(complete, time());
                }
                (Event::ResyncConfirmed, Role::Successor) => return true,
                _ => {}
            }
        }
        if let Role::Peer(peer) = self.role
            && learning.should_request(peer, has_received && session.has_caught_up())
        {
            session.request_resync();
        }
        drop(learning);
        if changed {
            self.section.publish_learning();
        }
        false
    }

    fn update_stats(&self, session: &Session) {
        let mut state = lock(&self.section.stats.members[self.index].state);
        state.heartbeats = session.heartbeats();
        session.positions().clone_into(&mut state.positions);
    }
}
