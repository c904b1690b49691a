//! UDP as the proxy uses it: a client's flow on a shared socket, a socket to a server, and a listener's readiness.

use std::cell::Cell;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};
use tokio::io::{Interest, ReadBuf};
use tokio::sync::mpsc;

use crate::clock::{self, Millis};

/// The most bytes queued for a client's thread; further datagrams are dropped. This is the default size of a socket's
/// receive buffer.
const MAX_QUEUED_BYTES: usize = 212_992;
/// The bytes charged for each datagram beside its payload.
const DATAGRAM_OVERHEAD: usize = 64;

/// The datagrams that one client exchanges with the proxy.
#[derive(Debug)]
pub struct UdpFlow {
    /// The client's datagrams.
    incoming: mpsc::UnboundedReceiver<Message>,
    pub(crate) state: Arc<FlowState>,
    /// The listening socket, which all clients share. It must close when it is no longer read, or the kernel would keep
    /// giving it datagrams that another process could serve.
    socket: Weak<UdpSocket>,
    client: SocketAddr,
    /// The local address that the client sent to, and thus the source of responses.
    local_ip: Option<IpAddr>,
    /// A socket for this client alone, once the listener has closed.
    dedicated: Option<tokio::net::UdpSocket>,
    /// When the oldest datagram without a response arrived on that socket.
    unanswered: Cell<Option<Millis>>,
    /// The flow ends this long after that, and its client moves to the next process. A stopping process runs no health
    /// checks, and would send to a dead server forever.
    response_timeout: Millis,
}

/// What a flow shares with other threads.
#[derive(Debug, Default)]
pub struct FlowState {
    /// The size of the queued datagrams, in bytes.
    queued: AtomicUsize,
    last_active: AtomicU64,
}

impl FlowState {
    /// The number of the flow's last datagram in either direction. All flows share one sequence, so it orders them by
    /// idleness, without ties.
    pub fn last_active(&self) -> u64 {
        self.last_active.load(Ordering::Relaxed)
    }

    fn mark_active(&self) {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        self.last_active.store(NEXT.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// A message from the listener to a flow.
#[derive(Debug)]
enum Message {
    Datagram(Vec<u8>),
    /// The listener has closed. The client's datagrams now arrive on this socket.
    HandOver(UdpSocket),
}

impl UdpFlow {
    /// Creates the flow of a `client` that sent a datagram to `local_ip` on `socket`, and the sender that feeds it.
    pub fn new(
        socket: &Arc<UdpSocket>,
        client: SocketAddr,
        local_ip: Option<IpAddr>,
        response_timeout: Millis,
    ) -> (Self, FlowSender) {
        let (sender, incoming) = mpsc::unbounded_channel();
        let state = Arc::<FlowState>::default();
        let flow_sender = FlowSender { sender, state: Arc::clone(&state) };
        let (socket, unanswered) = (Arc::downgrade(socket), Cell::new(None));
        (
            Self {
                incoming,
                state,
                socket,
                client,
                local_ip,
                dedicated: None,
                unanswered,
                response_timeout,
            },
            flow_sender,
        )
    }

    /// Reads the next datagram. Reads nothing if the listener has closed.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.dedicated.is_none() {
            match ready!(self.incoming.poll_recv(context)) {
                None => return Poll::Ready(Ok(())),
                Some(Message::HandOver(socket)) => {
                    self.dedicated = Some(tokio::net::UdpSocket::from_std(socket)?);
                }
                Some(Message::Datagram(datagram)) => {
                    self.state
                        .queued
                        .fetch_sub(datagram.len() + DATAGRAM_OVERHEAD, Ordering::Relaxed);
                    buffer.put_slice(&datagram[..datagram.len().min(buffer.remaining())]);
                    return Poll::Ready(Ok(()));
                }
            }
        }
        let before = buffer.filled().len();
        while let Some(dedicated) = &self.dedicated
            && buffer.filled().len() == before
        {
            // An error affects only one datagram. Datagrams that arrived before the socket was connected may be another
            // client's.
            match ready!(dedicated.poll_recv_from(context, buffer)) {
                Ok(from) if from == self.client => {
                    self.state.mark_active();
                    let since = self.unanswered.get().unwrap_or_else(clock::now);
                    self.unanswered.set(Some(since));
                    if clock::now().saturating_sub(since) > self.response_timeout {
                        // This datagram is the flow's last.
                        self.dedicated = None;
                        self.incoming.close();
                    }
                }
                _ => buffer.set_filled(before),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends one datagram. If the kernel refuses it, it is dropped, as it could be in transit.
    pub(crate) fn send(&self, parts: &[IoSlice<'_>]) -> usize {
        self.state.mark_active();
        if let Some(dedicated) = &self.dedicated {
            self.unanswered.set(None);
            let datagram: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
            let _ = dedicated.try_send(&datagram);
            return datagram.len();
        }
        let to = SockaddrStorage::from(self.client);
        let (v4, v6);
        let from = match self.local_ip {
            Some(IpAddr::V4(ip)) => {
                let ipi_spec_dst = in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
                v4 = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr: in_addr { s_addr: 0 } };
                Some(ControlMessage::Ipv4PacketInfo(&v4))
            }
            Some(IpAddr::V6(ip)) => {
                let ipi6_addr = in6_addr { s6_addr: ip.octets() };
                v6 = in6_pktinfo { ipi6_addr, ipi6_ifindex: 0 };
                Some(ControlMessage::Ipv6PacketInfo(&v6))
            }
            None => None,
        };
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        if let Some(socket) = self.socket.upgrade() {
            let _ = sendmsg(socket.as_raw_fd(), parts, from.as_slice(), flags, Some(&to));
        }
        parts.iter().map(|part| part.len()).sum()
    }
}

/// The listener's handle for passing datagrams to a flow.
#[derive(Debug)]
pub struct FlowSender {
    sender: mpsc::UnboundedSender<Message>,
    state: Arc<FlowState>,
}

impl FlowSender {
    /// Whether the flow has ended.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Gives the flow a connected socket of its own, because the listener closes.
    pub fn hand_over(&self, socket: UdpSocket) {
        let _ = self.sender.send(Message::HandOver(socket));
    }

    /// Queues a datagram, or drops it if the queue is full.
    pub fn send(&self, datagram: &[u8]) {
        self.state.mark_active();
        let length = datagram.len() + DATAGRAM_OVERHEAD;
        if self.state.queued.fetch_add(length, Ordering::Relaxed) + length > MAX_QUEUED_BYTES
            || self.sender.send(Message::Datagram(datagram.to_vec())).is_err()
        {
            self.state.queued.fetch_sub(length, Ordering::Relaxed);
        }
    }
}

/// A socket for datagrams to a server.
pub struct ServerSocket {
    pub(crate) socket: Arc<tokio::net::UdpSocket>,
    /// Completes when the socket has an error, such as one from ICMP. An error does not wake a task that only reads.
    failure: Pin<Box<dyn Future<Output = io::Error> + Send + Sync>>,
}

impl ServerSocket {
    /// Registers a connected, non-blocking socket with this thread's event loop.
    ///
    /// # Errors
    /// The event loop cannot watch it.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        let socket = Arc::new(tokio::net::UdpSocket::from_std(socket)?);
        let watched = Arc::clone(&socket);
        let failure = Box::pin(async move {
            let take = || watched.take_error()?.ok_or(io::ErrorKind::WouldBlock.into());
            let (Ok(error) | Err(error)) = watched.async_io(Interest::ERROR, take).await;
            error
        });
        Ok(Self { socket, failure })
    }

    /// Reads the next datagram. Must not be called again after an error.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.socket.poll_recv(context, buffer) {
            Poll::Pending => self.failure.as_mut().poll(context).map(Err),
            read @ Poll::Ready(_) => read,
        }
    }
}

impl fmt::Debug for ServerSocket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(formatter)
    }
}

/// Waits for datagrams on a socket that the caller reads with its own system calls.
#[derive(Debug)]
pub struct Readable(tokio::net::UdpSocket);

impl Readable {
    /// Registers a copy of a non-blocking socket with this thread's event loop.
    ///
    /// # Errors
    /// No descriptor is free.
    pub fn new(socket: &UdpSocket) -> io::Result<Self> {
        tokio::net::UdpSocket::from_std(socket.try_clone()?).map(Self)
    }

    /// Waits until a datagram may have arrived.
    ///
    /// # Errors
    /// The event loop is shutting down.
    pub async fn readable(&self) -> io::Result<()> {
        self.0.readable().await
    }

    /// Calls `read` if a datagram may have arrived.
    ///
    /// # Errors
    /// That of `read`. After `WouldBlock`, [`Self::readable`] waits again.
    pub fn try_read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.0.try_io(Interest::READABLE, read)
    }
}
