//! QUIC connections for HTTP/3. Each carries many streams, as an HTTP/2 connection does.
//!
//! ```text
//!               ┌► Connection ◄─► Client ◄─► Driver ◄─► streams
//!   endpoint ─► ├► Connection ◄─► …
//!   (a socket)  └► Connection ◄─► …
//! ```
//!
//! Each address has one socket, whose thread routes datagrams to connections: clients may change their addresses, so
//! the kernel cannot. Like any other connection, a QUIC connection runs on the thread that has the fewest, and it sends
//! by itself. When the listener closes, each connection continues on a dedicated socket, because another process may
//! listen on the address by then. The protocol is `quinn-proto`, which does no I/O; HTTP/3 is `http::h3`.

pub(crate) mod congestion;
pub mod registry;
pub(crate) mod window;

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, io};

use http::h3::Code;
use proxy_io::memory;
use quinn_proto::{ConnectionEvent, ConnectionHandle, Dir, EndpointEvent, Event, Transmit, VarInt};
use quinn_udp::UdpSocketState;
use sample::inputs;
use tokio::sync::mpsc;
use tokio::time::Sleep;

use crate::tls::TlsGuard;

pub use self::registry::close_all;

/// The most bytes in one system call (GSO): the kernel treats them as one UDP payload.
const MAX_GSO_LENGTH: usize = 65000;
/// How many bytes are sent before yielding to other tasks. A short send counts as a full datagram.
const MAX_BURST: usize = 2 * MAX_GSO_LENGTH;
/// How many datagrams are processed before yielding to other tasks.
const MAX_RECEIVES: usize = 128;
/// The delay before a send that would have blocked is retried.
const RETRY_DELAY: Duration = Duration::from_millis(1);

thread_local! {
    /// The buffer for outgoing datagrams.
    static OUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A UDP socket that its connections share.
#[derive(Debug)]
pub(crate) struct SharedSocket {
    pub(crate) socket: UdpSocket,
    pub(crate) state: UdpSocketState,
}

impl SharedSocket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { socket, state })
    }

    /// Sends the datagrams in `contents`.
    pub(crate) fn send(&self, transmit: &Transmit, contents: &[u8]) -> io::Result<()> {
        let transmit = quinn_udp::Transmit {
            destination: transmit.destination,
            // Some networks drop marked packets, and the library stops marking only after an acknowledgement.
            ecn: None,
            contents: &contents[..transmit.size],
            segment_size: transmit.segment_size,
            src_ip: transmit.src_ip,
        };
        self.state.try_send((&self.socket).into(), &transmit)
    }
}

/// Counts a handshake until it is over.
pub(crate) struct Handshake(Arc<AtomicU32>);

impl Handshake {
    pub(crate) fn new(all: &Arc<AtomicU32>) -> Self {
        all.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(all))
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A message to a connection.
pub(crate) enum Message {
    Event(ConnectionEvent),
    /// The listener has closed, and this is the connection's dedicated socket. `None`: there is none, and it must
    /// close.
    HandOver(Option<Arc<SharedSocket>>),
    /// The process exits once this sender is dropped.
    Shutdown(std::sync::mpsc::Sender<()>),
}

/// A message from a connection to its listener.
pub(crate) type EndpointMessage = (ConnectionHandle, EndpointEvent);

/// A client's QUIC connection.
pub struct Connection {
    pub(crate) inner: quinn_proto::Connection,
    pub(crate) handle: ConnectionHandle,
    pub(crate) udp: Arc<SharedSocket>,
    /// Its messages. `queued` is the number of events among them.
    pub(crate) incoming: mpsc::UnboundedReceiver<Message>,
    pub(crate) queued: Arc<AtomicUsize>,
    pub(crate) endpoint: mpsc::UnboundedSender<EndpointMessage>,
    pub(crate) timer: Option<(Pin<Box<Sleep>>, Instant)>,
    /// How often a waiting client is pinged. `ping` is the next time.
    pub(crate) ping_interval: Duration,
    pub(crate) ping: Option<Instant>,
    /// Datagrams that the kernel had no room for.
    pub(crate) unsent: Option<(Transmit, Vec<u8>)>,
    pub(crate) window: window::Window,
    /// `tune.quic.fe.stream.max-total`
    pub(crate) total_streams: Option<u32>,
    pub(crate) handshake: Option<Handshake>,
    /// The client's address was validated before the handshake.
    pub(crate) is_validated: bool,
    /// The next transmission is the last.
    pub(crate) is_closing: bool,
    /// Nothing is to be sent any more.
    pub(crate) mute: AtomicBool,
    pub(crate) _secured: TlsGuard,
    pub(crate) entry: registry::Entry,
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Connection").field(&self.inner.remote_address()).finish()
    }
}

impl Connection {
    /// Processes received messages and expired timers. Returns whether there was a message.
    pub(crate) fn receive(&mut self, context: &mut Context<'_>) -> bool {
        let mut received = 0;
        while received < MAX_RECEIVES
            && let Poll::Ready(Some(event)) = self.incoming.poll_recv(context)
        {
            match event {
                Message::Event(event) => {
                    self.queued.fetch_sub(1, Ordering::Relaxed);
                    if memory::admit_input().is_ok() {
                        self.inner.handle_event(event);
                    } else {
                        self.close(Code::ExcessiveLoad as u32);
                        self.is_closing = true;
                    }
                }
                Message::HandOver(Some(own)) => self.udp = own,
                Message::HandOver(None) => {
                    self.close(Code::NoError as u32);
                    self.is_closing = true;
                }
                Message::Shutdown(token) => {
                    self.close(Code::NoError as u32);
                    if !self.is_mute() {
                        self.send_now();
                    }
                    drop(token);
                }
            }
            received += 1;
        }
        if received == MAX_RECEIVES {
            context.waker().wake_by_ref();
        }
        let now = Instant::now();
        if self.inner.poll_timeout().is_some_and(|at| at <= now) {
            self.inner.handle_timeout(now);
        }
        received > 0
    }

    /// Pings a client that waits for a response. It may send nothing for long, and would hit the QUIC idle timeout.
    fn keep_alive(&mut self, waits: bool, now: Instant) {
        if waits && self.ping.is_some_and(|at| at <= now) {
            self.inner.ping();
            self.ping = None;
        }
        self.ping = waits.then(|| self.ping.unwrap_or(now + self.ping_interval));
    }

    /// quinn announces free streams only when they exceed an eighth of the limit, which never happens while the others
    /// stay open. Setting the limit to 0 for a moment makes it announce each one.
    fn offer_last_streams(&mut self) {
        let max_streams = self.inner.max_concurrent_streams(Dir::Bi);
        if self.inner.streams().remote_open_streams(Dir::Bi) >= max_streams - max_streams / 8 {
            for limit in [0, max_streams as u32] {
                self.inner.set_max_concurrent_streams(Dir::Bi, limit.into());
            }
        }
    }

    /// Sends pending datagrams, and sets the timer. `waits`: the client waits for a response.
    pub(crate) fn transmit(&mut self, waits: bool, context: &mut Context<'_>) {
        let now = Instant::now();
        self.keep_alive(waits, now);
        if !self.is_mute() {
            self.offer_last_streams();
            OUT.with_borrow_mut(|out| self.send_all(now, out, context));
        }
        if self.is_closing {
            self.mute();
        }
        self.entry.update(&mut self.inner);
        while let Some(event) = self.inner.poll_endpoint_events() {
            let _ = self.endpoint.send((self.handle, event));
        }
        let again = self.unsent.is_some().then(|| now + RETRY_DELAY);
        let own = again.into_iter().chain(self.ping);
        if let Some(at) = self.inner.poll_timeout().into_iter().chain(own).min() {
            let (sleep, _) = match &mut self.timer {
                Some(timer) => {
                    // Nearly every packet moves the deadline. Waking too early now and then is cheaper.
                    if at < timer.1 || timer.0.is_elapsed() {
                        timer.0.as_mut().reset(at.into());
                        timer.1 = at;
                    }
                    timer
                }
                none => none.insert((Box::pin(tokio::time::sleep_until(at.into())), at)),
            };
            if sleep.as_mut().poll(context).is_ready() {
                context.waker().wake_by_ref();
            }
        }
    }

    /// Sends what it can without waiting. Used for the last packets of a connection.
    pub(crate) fn send_now(&mut self) {
        let context = Context::from_waker(Waker::noop());
        OUT.with_borrow_mut(|out| self.send_all(Instant::now(), out, &context));
    }

    fn send_all(&mut self, now: Instant, out: &mut Vec<u8>, context: &Context<'_>) {
        let would_block = |sent: io::Result<()>| matches!(sent, Err(error) if error.kind() == io::ErrorKind::WouldBlock);
        if let Some((transmit, contents)) = &self.unsent {
            if would_block(self.udp.send(transmit, contents)) {
                return;
            }
            self.unsent = None;
        }
        let mtu = usize::from(self.inner.current_mtu());
        let segments = self.udp.state.max_gso_segments().min(MAX_GSO_LENGTH / mtu);
        let mut burst = 0;
        while burst < MAX_BURST {
            out.clear();
            let Some(transmit) = self.inner.poll_transmit(now, segments, out) else { return };
            burst += transmit.size.max(mtu);
            // After any other error the datagram is dropped, as it could be in transit.
            if would_block(self.udp.send(&transmit, out)) {
                self.unsent = Some((transmit, out.clone()));
                return;
            }
        }
        context.waker().wake_by_ref();
    }

    /// Whether the client's address was validated before the handshake.
    pub(crate) fn is_validated(&self) -> bool {
        self.is_validated
    }

    /// The transport data for sample fetches.
    pub fn transport(&self) -> inputs::TransportInfo {
        // Capped, so that the value fits even if a client delays its acknowledgements on purpose.
        inputs::TransportInfo::Quic(
            self.inner.rtt().min(Duration::from_secs(1000)).as_micros() as u32
        )
    }

    /// Waits for the end of the handshake.
    ///
    /// # Errors
    /// It failed.
    pub async fn handshake(&mut self) -> io::Result<Box<inputs::Tls>> {
        poll_fn(|context| {
            self.receive(context);
            self.transmit(false, context);
            match self.inner.is_handshaking() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        })
        .await;
        self.handshake = None;
        if self.inner.is_closed() {
            let why = std::iter::from_fn(|| self.inner.poll()).find_map(|event| match event {
                Event::ConnectionLost { reason } => Some(reason),
                _ => None,
            });
            return Err(why.map_or_else(|| io::ErrorKind::ConnectionReset.into(), Into::into));
        }
        let session = self.inner.crypto_session().handshake_data();
        let session = session.and_then(|session| session.downcast::<inputs::Tls>().ok());
        session.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Stops all sending to the client.
    pub(crate) fn mute(&self) {
        self.mute.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_mute(&self) -> bool {
        self.mute.load(Ordering::Relaxed)
    }

    /// Ends the connection.
    pub(crate) fn close(&mut self, code: u32) {
        if !self.inner.is_closed() {
            self.inner.close(Instant::now(), VarInt::from_u32(code), bytes::Bytes::new());
            congestion::lift(&self.inner);
        }
    }
}

/// Slots for silently dropped connections. Each takes about 10 kB, and counts towards no `maxconn`.
static SILENT: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2048);

impl Drop for Connection {
    fn drop(&mut self) {
        if self.inner.is_drained() {
            return;
        }
        // Notify a client that is rejected before HTTP starts.
        if !(self.inner.is_closed() || self.is_mute()) {
            self.close(Code::RequestRejected as u32);
            self.send_now();
        }
        let message = (self.handle, EndpointEvent::drained());
        if self.is_mute()
            && let Ok(permit) = SILENT.try_acquire()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // Stay registered, so that a silently dropped client gets no stateless reset either.
            let endpoint = self.endpoint.clone();
            runtime.spawn(async move {
                tokio::time::sleep(Duration::from_secs(30)).await;
                let _ = endpoint.send(message);
                drop(permit);
            });
        } else {
            // The client has received the close, or gets a stateless reset when it sends again.
            let _ = self.endpoint.send(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagrams_are_sent_without_an_ecn_mark() {
        let udp = SharedSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        udp.socket.set_nonblocking(false).unwrap();
        udp.socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let destination = udp.socket.local_addr().unwrap();
        let ecn = Some(quinn_proto::EcnCodepoint::Ect0);
        let transmit = Transmit { destination, ecn, size: 1, segment_size: None, src_ip: None };
        udp.send(&transmit, b"x").unwrap();
        let (mut room, mut metas) = ([0; 8], [quinn_udp::RecvMeta::default()]);
        let mut parts = [io::IoSliceMut::new(&mut room)];
        udp.state.recv((&udp.socket).into(), &mut parts, &mut metas).unwrap();
        assert_eq!((metas[0].len, metas[0].ecn), (1, None));
    }
}
