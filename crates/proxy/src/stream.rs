//! Connections as the proxy sees them: TCP or unix sockets, plain or with TLS.

mod fresh;
mod heard;

use std::future::poll_fn;
use std::io::{self, IoSlice, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};

use haproxy_cfg::model::proxy::TcpProbes;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::TcpKeepalive;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UdpSocket, UnixStream};
use tokio_rustls::TlsStream;

use fresh::Fresh;
pub(crate) use heard::Heard;

use crate::cache::Reader;
use crate::datagrams::{Outlet, Talk};
use crate::outbox::Tcp;

/// Gives the packets of a socket a type of service and a mark. What the system does not allow stays as it is.
pub(crate) fn mark(socket: &socket2::SockRef<'_>, (tos, mark): (Option<u8>, Option<u32>)) {
    if let Some(tos) = tos {
        let _ = socket.set_tos_v4(tos.into());
        let _ = socket.set_tclass_v6(tos.into());
    }
    if let Some(mark) = mark {
        let _ = socket.set_mark(mark);
    }
}

/// `clitcpka-…` and `srvtcpka-…`: how TCP looks after a peer that is silent.
pub(crate) fn probe(socket: &socket2::SockRef<'_>, probes: &TcpProbes) -> io::Result<()> {
    let mut wanted = TcpKeepalive::new();
    if !probes.idle.is_zero() {
        wanted = wanted.with_time(probes.idle);
    }
    if !probes.interval.is_zero() {
        wanted = wanted.with_interval(probes.interval);
    }
    if probes.count > 0 {
        wanted = wanted.with_retries(probes.count);
    }
    socket.set_tcp_keepalive(&wanted)
}

/// How a rule ends a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disconnect {
    /// With a reset.
    Reset,
    /// Without a packet: the other side waits in vain.
    Silent,
    /// With a reset that routers drop after so many hops.
    ResetWithin(u8),
}

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// As it is.
    Plain(Socket),
    /// Through TLS.
    Tls(Box<TlsStream<Socket>>, Secured),
    /// One of many in a connection of HTTP/2 or HTTP/3, or a request of FastCGI.
    Http2(Box<crate::h2::Stream>),
    /// A connection of HTTP/3, which is nothing but its streams.
    #[cfg(feature = "http3")]
    Quic(Box<crate::quic::Connection>),
}

/// Counts a connection with TLS, to a client or to a server, until it ends.
#[derive(Debug)]
pub struct Secured {
    /// `tune.ssl.maxrecord`, or what the client has asked for.
    record: Option<u16>,
}

/// How many [`Secured`] there are now.
pub(crate) static SECURED: AtomicU32 = AtomicU32::new(0);
/// How many there were since the start.
pub(crate) static SECURED_EVER: AtomicU64 = AtomicU64::new(0);

impl Secured {
    /// One more.
    pub(crate) fn begin() -> Self {
        SECURED.fetch_add(1, Ordering::Relaxed);
        SECURED_EVER.fetch_add(1, Ordering::Relaxed);
        Self { record: None }
    }

    /// At most so many bytes of data go into one record.
    pub(crate) fn with_record(mut self, record: Option<u16>) -> Self {
        self.record = record;
        self
    }
}

impl Drop for Secured {
    fn drop(&mut self) {
        SECURED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A socket.
#[derive(Debug)]
pub struct Socket {
    kind: Kind,
    /// Most have nothing of it, and wait for their clients in little room.
    kept: Option<Box<Kept>>,
}

/// Bytes that a socket keeps.
#[derive(Debug, Default)]
struct Kept {
    /// They were read too early, and are read again.
    early: Vec<u8>,
    heard: Option<Heard>,
}

impl From<Kind> for Socket {
    fn from(kind: Kind) -> Self {
        Self { kind, kept: None }
    }
}

#[derive(Debug)]
enum Kind {
    Fresh(Fresh),
    Tcp(Tcp),
    Unix(Box<UnixStream>),
    /// Datagrams of a client.
    Talk(Box<Talk>),
    /// Datagrams to a server.
    Udp(Box<Outlet>),
    /// To a part of this program, on the same thread.
    Inside(Box<DuplexStream>),
    /// There is no connection: it is a response from the cache.
    Memory(Box<Reader>),
    /// Nobody is there who could say anything, or leave: the request is our own.
    Silent,
    /// It could not be taken into the event loop.
    Lost,
}

/// A connection that was just accepted and does not block.
impl From<std::net::TcpStream> for Socket {
    fn from(stream: std::net::TcpStream) -> Self {
        Kind::Fresh(stream.into()).into()
    }
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        stream.into_std().and_then(Tcp::new).map_or(Kind::Lost, Kind::Tcp).into()
    }
}

impl From<Tcp> for Socket {
    fn from(stream: Tcp) -> Self {
        Kind::Tcp(stream).into()
    }
}

impl From<Reader> for Socket {
    fn from(reader: Reader) -> Self {
        Kind::Memory(Box::new(reader)).into()
    }
}

impl From<Box<Talk>> for Socket {
    fn from(talk: Box<Talk>) -> Self {
        Kind::Talk(talk).into()
    }
}

impl From<UdpSocket> for Socket {
    fn from(socket: UdpSocket) -> Self {
        Kind::Udp(Box::new(Outlet::new(socket))).into()
    }
}

impl From<DuplexStream> for Socket {
    fn from(stream: DuplexStream) -> Self {
        Kind::Inside(Box::new(stream)).into()
    }
}

impl From<UnixStream> for Socket {
    fn from(stream: UnixStream) -> Self {
        Kind::Unix(Box::new(stream)).into()
    }
}

impl Socket {
    /// Gives bytes back: they are read again.
    pub fn unread(&mut self, bytes: &[u8]) {
        let kept = self.kept.get_or_insert_default();
        kept.early.splice(0..0, bytes.iter().copied());
    }

    /// To set options of the socket, as long as there is one.
    pub fn options(&self) -> Option<socket2::SockRef<'_>> {
        Some(match &self.kind {
            Kind::Fresh(fresh) => (&fresh.stream).into(),
            Kind::Tcp(stream) => stream.socket(),
            Kind::Unix(stream) => (&**stream).into(),
            Kind::Udp(outlet) => (&*outlet.socket).into(),
            // Other clients have the same socket.
            Kind::Talk(_) | Kind::Inside(_) | Kind::Memory(_) | Kind::Silent | Kind::Lost => {
                return None;
            }
        })
    }

    /// Tries something with a socket that is not in the event loop, or takes it in. `None`: the loop
    /// says when.
    fn at_once<T>(
        &mut self,
        what: impl FnMut(&mut Fresh) -> io::Result<T>,
    ) -> Option<io::Result<T>> {
        let Kind::Fresh(fresh) = &mut self.kind else { return None };
        if let Some(done) = fresh.attempt(what) {
            return Some(done);
        }
        if let Kind::Fresh(Fresh { stream, .. }) = std::mem::replace(&mut self.kind, Kind::Lost) {
            match Tcp::new(stream) {
                Ok(stream) => self.kind = Kind::Tcp(stream),
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }

    /// Takes it over from the event loop of another thread.
    fn come_here(&mut self) -> io::Result<()> {
        match &mut self.kind {
            Kind::Tcp(stream) => stream.come_here()?,
            Kind::Unix(stream) => {
                let own = stream.as_fd().try_clone_to_owned()?;
                **stream = UnixStream::from_std(own.into())?;
            }
            Kind::Fresh(..)
            | Kind::Talk(_)
            | Kind::Udp(_)
            | Kind::Inside(_)
            | Kind::Memory(_)
            | Kind::Silent
            | Kind::Lost => {}
        }
        Ok(())
    }
}

fn lost<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = this.poll_bytes(context, buffer);
        if let Some(heard) = this.kept.as_mut().and_then(|kept| kept.heard.as_mut()) {
            heard.hear(&mut buffer.filled_mut()[before..]);
        }
        read
    }
}

impl Socket {
    fn poll_parts(
        &mut self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(written) = self.at_once(|fresh| fresh.send(parts)) {
            return Poll::Ready(written);
        }
        match &mut self.kind {
            Kind::Tcp(stream) => stream.poll_write(context, parts),
            Kind::Unix(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Kind::Inside(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Kind::Talk(talk) => Poll::Ready(Ok(talk.send(parts))),
            Kind::Udp(outlet) => {
                let datagram: Vec<u8> =
                    parts.iter().flat_map(|part| part.iter().copied()).collect();
                let sent = outlet.socket.poll_send(context, &datagram);
                self.or_lost(sent)
            }
            Kind::Fresh(..) | Kind::Memory(_) | Kind::Silent | Kind::Lost => lost(),
        }
    }

    /// The system tells of a server that is not there only once: the other direction is to know it too.
    fn or_lost(&mut self, sent: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(sent, Poll::Ready(Err(_))) {
            self.kind = Kind::Lost;
        }
        sent
    }

    fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(kept) = &mut self.kept
            && !kept.early.is_empty()
        {
            let length = kept.early.len().min(buffer.remaining());
            buffer.put_slice(&kept.early[..length]);
            kept.early.drain(..length);
            if kept.early.is_empty() && kept.heard.is_none() {
                self.kept = None;
            }
            return Poll::Ready(Ok(()));
        }
        if let Some(read) = self.at_once(|fresh| fresh.stream.read(buffer.initialize_unfilled())) {
            return Poll::Ready(read.map(|length| buffer.advance(length)));
        }
        match &mut self.kind {
            Kind::Tcp(stream) => stream.poll_read(context, buffer),
            Kind::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Kind::Inside(stream) => Pin::new(stream).poll_read(context, buffer),
            Kind::Memory(reader) => {
                reader.read(buffer);
                Poll::Ready(Ok(()))
            }
            Kind::Talk(talk) => talk.poll_read(context, buffer),
            Kind::Udp(outlet) => {
                let before = buffer.filled().len();
                // An empty datagram says nothing; nothing at all is the end of a stream.
                while buffer.filled().len() == before {
                    if let Err(error) = ready!(outlet.poll_read(context, buffer)) {
                        // Nobody is there. The next datagram of the client begins a session with somebody else.
                        self.kind = Kind::Lost;
                        return Poll::Ready(Err(error));
                    }
                }
                Poll::Ready(Ok(()))
            }
            Kind::Silent => Poll::Pending,
            Kind::Fresh(..) | Kind::Lost => lost(),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.listens_in() {
            return Pin::new(this).poll_write_vectored(context, &[IoSlice::new(bytes)]);
        }
        if let Some(written) = this.at_once(|fresh| fresh.send(&[IoSlice::new(bytes)])) {
            return Poll::Ready(written);
        }
        match &mut this.kind {
            Kind::Tcp(stream) => stream.poll_write(context, &[IoSlice::new(bytes)]),
            Kind::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Kind::Inside(stream) => Pin::new(stream).poll_write(context, bytes),
            Kind::Talk(talk) => Poll::Ready(Ok(talk.send(&[IoSlice::new(bytes)]))),
            Kind::Udp(outlet) => {
                let sent = outlet.socket.poll_send(context, bytes);
                this.or_lost(sent)
            }
            Kind::Fresh(..) | Kind::Memory(_) | Kind::Silent | Kind::Lost => lost(),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(this.poll_parts(context, parts))?;
        if let Some(heard) = this.kept.as_mut().and_then(|kept| kept.heard.as_mut()) {
            let mut left = written;
            for part in parts {
                let sent = &part[..part.len().min(left)];
                Heard::note(&mut heard.written, sent);
                left -= sent.len();
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().kind {
            Kind::Fresh(fresh) => Poll::Ready(fresh.stream.shutdown(std::net::Shutdown::Write)),
            Kind::Tcp(stream) => stream.poll_shutdown(context),
            Kind::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Kind::Inside(stream) => Pin::new(stream).poll_shutdown(context),
            Kind::Talk(_) | Kind::Udp(_) | Kind::Memory(_) | Kind::Silent => Poll::Ready(Ok(())),
            Kind::Lost => lost(),
        }
    }
}

impl Stream {
    /// Where nobody says or hears anything.
    pub(crate) fn nowhere() -> Self {
        Self::Plain(Kind::Lost.into())
    }

    pub(crate) fn silent() -> Self {
        Self::Plain(Kind::Silent.into())
    }

    /// The socket underneath, if it is this connection's own.
    fn socket(&self) -> Option<&Socket> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Tls(stream, _) => Some(stream.get_ref().0),
            Self::Http2(_) => None,
            // Other clients have the same socket.
            #[cfg(feature = "http3")]
            Self::Quic(_) => None,
        }
    }

    /// To set options of the socket underneath, if it is this connection's own.
    pub fn options(&self) -> Option<socket2::SockRef<'_>> {
        self.socket()?.options()
    }

    /// Gives packets these marks (`set-tos`, `set-mark`).
    pub(crate) fn mark(&self, marks: (Option<u8>, Option<u32>)) {
        if let Self::Http2(stream) = self {
            return stream.mark(marks);
        }
        if let Some(socket) = self.options() {
            mark(&socket, marks);
        }
    }

    /// Sends the head and the first bytes of a body at once. What was accepted may yet wait for
    /// [`Self::poll_flush`].
    pub fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        head: &[u8],
        body: &[u8],
    ) -> Poll<io::Result<usize>> {
        let parts = [IoSlice::new(head), IoSlice::new(body)];
        let sent = match self {
            Self::Plain(socket) if head.is_empty() => Pin::new(socket).poll_write(context, body),
            Self::Plain(socket) if body.is_empty() => Pin::new(socket).poll_write(context, head),
            Self::Plain(socket) => Pin::new(socket).poll_write_vectored(context, &parts),
            Self::Tls(stream, Secured { record: Some(record) }) => {
                crate::tls::write::poll_short(stream, context, [head, body], usize::from(*record))
            }
            Self::Tls(stream, _) => Pin::new(stream).poll_write_vectored(context, &parts),
            Self::Http2(stream) => return stream.poll_send(context, [head, body]),
            #[cfg(feature = "http3")]
            Self::Quic(_) => return lost(),
        };
        match ready!(sent)? {
            0 => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            sent => Poll::Ready(Ok(sent)),
        }
    }

    /// Sees to it that everything is on its way.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(_) | Self::Http2(_) => Poll::Ready(Ok(())),
            #[cfg(feature = "http3")]
            Self::Quic(_) => Poll::Ready(Ok(())),
            Self::Tls(stream, _) => Pin::new(stream).poll_flush(context),
        }
    }

    /// Until nothing of it waits in the outbox any more.
    pub(crate) fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.socket().map(|socket| &socket.kind) {
            Some(Kind::Tcp(stream)) => stream.poll_sent(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Tells the other side that nothing more will come.
    pub fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Self::Tls(stream, _) => Pin::new(stream).poll_shutdown(context),
            Self::Http2(stream) => {
                stream.close();
                Poll::Ready(Ok(()))
            }
            #[cfg(feature = "http3")]
            Self::Quic(_) => lost(),
        }
    }

    /// Sends all of it.
    ///
    /// # Errors
    /// The other side has gone.
    pub async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let sent = poll_fn(|context| self.poll_send(context, bytes, b"")).await?;
            bytes = &bytes[sent..];
        }
        poll_fn(|context| self.poll_flush(context)).await
    }

    /// See [`Self::poll_close`].
    ///
    /// # Errors
    /// The other side has gone.
    pub async fn close(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_close(context)).await
    }

    /// Before a connection that has been quiet is dropped: the farewell of TLS, if that goes at once. Without it clients
    /// take the end for an error.
    pub(crate) fn say_farewell(&mut self) {
        if let Self::Tls(..) = self {
            let _ = self.poll_close(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// The system sends only full packets until [`Self::uncork`]. `false`: it is no connection of TCP.
    pub(crate) fn cork(&mut self) -> bool {
        if let Self::Plain(Socket { kind: Kind::Fresh(fresh), .. }) = self {
            fresh.cork();
            return true;
        }
        self.options().is_some_and(|socket| socket.set_tcp_cork(true).is_ok())
    }

    /// Sends the rest together with the end, or has [`Self::close`] do so behind the farewell of TLS. To drop the
    /// connection is not enough: if the peer has sent more, the system throws the rest away.
    pub(crate) fn uncork(&mut self) {
        if let Self::Plain(_) = self {
            let _ = self.poll_close(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Takes it over from the event loop of another thread.
    ///
    /// # Errors
    /// This thread cannot wait for it.
    pub fn come_here(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.come_here(),
            // The thread of its connection serves it as well.
            Self::Http2(stream) if stream.is_waiting() => Ok(()),
            Self::Http2(_) => Err(io::ErrorKind::Unsupported.into()),
            #[cfg(feature = "http3")]
            Self::Quic(_) => Err(io::ErrorKind::Unsupported.into()),
            Self::Tls(stream, _) => match stream.as_mut() {
                TlsStream::Client(stream) => stream.get_mut().0.come_here(),
                TlsStream::Server(stream) => stream.get_mut().0.come_here(),
            },
        }
    }

    /// The other side has neither closed it nor said anything, whatever an event loop knows by now. A late ticket
    /// of TLS counts too: unread, it looks like an answer.
    pub fn is_silent(&self) -> bool {
        if let Self::Http2(stream) = self {
            return stream.is_waiting();
        }
        let Some(socket) = self.options() else { return false };
        let peeked = socket.peek(&mut [MaybeUninit::uninit()]);
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// It is plain TCP outside of the event loop, and keeps no bytes. A read that finds nothing would take it in.
    pub(crate) fn is_fresh(&self) -> bool {
        matches!(self, Self::Plain(Socket { kind: Kind::Fresh(_), kept: None }))
    }

    /// Something has come that nobody has read, whatever an event loop knows by now.
    pub(crate) fn has_unread(&self) -> bool {
        let peek = |socket: socket2::SockRef<'_>| socket.peek(&mut [MaybeUninit::uninit()]);
        self.options().is_some_and(|socket| matches!(peek(socket), Ok(1..)))
    }

    /// The other side has closed it, and everything that it sent was read.
    pub fn is_closed_there(&self) -> bool {
        let peek = |socket: socket2::SockRef<'_>| socket.peek(&mut [MaybeUninit::uninit()]);
        self.options().is_none_or(|socket| matches!(peek(socket), Ok(0)))
    }

    /// The client is known to be where it says that it is.
    pub(crate) fn is_proven(&self) -> bool {
        #[cfg(feature = "http3")]
        if let Self::Quic(connection) = self {
            return connection.is_proven();
        }
        true
    }

    /// The connection ends with a reset when it is dropped, so that its port is free at once.
    pub fn reset_on_drop(&self) {
        if let Some(options) = self.options() {
            sys::closing::by_reset(&*options);
        }
    }

    /// The connection ends in this way when it is dropped.
    pub fn end_on_drop(&self, ending: Disconnect) {
        let hops = match ending {
            Disconnect::Reset => return self.reset_on_drop(),
            Disconnect::Silent => 1,
            Disconnect::ResetWithin(hops) => u32::from(hops),
        };
        #[cfg(feature = "http3")]
        if let Self::Quic(connection) = self {
            connection.fall_silent();
        }
        if let Some(socket) = self.options() {
            // A socket under repair is closed without a packet. That takes CAP_NET_ADMIN; without it, the
            // next router drops the reset.
            if ending == Disconnect::Silent && setsockopt(&*socket, sockopt::TcpRepair, &1).is_ok()
            {
                return;
            }
            // The family has only one of them.
            let _ = socket.set_ttl_v4(hops);
            let _ = socket.set_unicast_hops_v6(hops);
        }
        self.reset_on_drop();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn nobody_keeps_a_thread_for_himself() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        peer.write_all(&[0; 10_000]).unwrap();
        let read_at_once = |context: &mut Context<'_>, socket: &mut Socket| {
            let mut count = 0;
            loop {
                let mut byte = [0];
                let mut buffer = ReadBuf::new(&mut byte);
                match Pin::new(&mut *socket).poll_read(context, &mut buffer) {
                    Poll::Ready(read) => read.unwrap(),
                    Poll::Pending => return Poll::Ready(count),
                }
                count += 1;
            }
        };
        let count = crate::worker::runtime().unwrap().block_on(async {
            let mut socket = Socket::from(stream);
            poll_fn(|context| read_at_once(context, &mut socket)).await
        });
        assert!((1..10_000).contains(&count), "{count} times without a pause");
    }
}
