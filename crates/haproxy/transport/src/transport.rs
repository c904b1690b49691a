//! A connection of any kind: a plain socket, TLS, a multiplexed stream, or QUIC.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use nix::sys::socket::{setsockopt, sockopt};
use proxy_io::buffer::Source;
use proxy_io::socket::Socket;
use sample::inputs;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::sockopt::Disconnect;
use crate::tls::{self, Secured, TlsGuard, legacy};

/// A connection.
#[derive(Debug)]
pub enum Transport {
    /// Without TLS.
    Plain(Socket),
    /// Through TLS.
    Tls(Box<TlsStream<Socket>>, TlsGuard),
    /// Through TLS, with a peer that only OpenSSL can serve.
    LegacyTls(Box<legacy::Stream<Socket>>, TlsGuard),
    /// An HTTP/2 or HTTP/3 stream, or a FastCGI request.
    Multiplexed(Box<crate::mux::Stream>),
    /// An HTTP/3 connection, which carries data only on its streams.
    #[cfg(feature = "http3")]
    Quic(Box<crate::quic::Connection>),
}

impl Transport {
    /// Does the TLS handshake with a client. `known` gets what the client offered, for the log of a failed handshake.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn accept_tls(
        acceptor: &tls::Acceptor,
        socket: Socket,
        known: &mut Option<Box<inputs::Tls>>,
    ) -> io::Result<(Self, Box<inputs::Tls>)> {
        tls::accept(acceptor, socket, known).await.map(Self::established)
    }

    /// Does the TLS handshake with a server, and sends `name` as SNI.
    ///
    /// # Errors
    /// The handshake failed. If `attempt` then says so, the caller repeats it on a new connection.
    pub async fn connect_tls(
        connector: &tls::Connector,
        name: Option<&str>,
        socket: Socket,
        attempt: &mut tls::Attempt,
    ) -> io::Result<(Self, Box<inputs::Tls>)> {
        tls::connect(connector, name, socket, attempt).await.map(Self::established)
    }

    fn established((stream, guard, session): tls::Established) -> (Self, Box<inputs::Tls>) {
        match stream {
            Secured::Modern(stream) => (Self::Tls(stream, guard), session),
            Secured::Legacy(stream) => (Self::LegacyTls(stream, guard), session),
        }
    }

    /// Whether it is a TLS connection of its own.
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(..) | Self::LegacyTls(..))
    }

    /// Sends `close_notify`, if it does not block, before a server connection is reset. Without it servers report an
    /// error. Any thread may do this, so it bypasses the event loop.
    pub fn notify_server(&mut self) {
        if let Self::Tls(stream, _) = self
            && let TlsStream::Client(stream) = &mut **stream
        {
            let (socket, session) = stream.get_mut();
            if let Some(socket) = socket.options().filter(|_| !session.wants_write()) {
                session.send_close_notify();
                let _ = session.write_tls(&mut &*socket);
            }
        } else if let Self::LegacyTls(stream, _) = self
            && let Some(alert) = stream.close_notify_for_server()
            && let Some(socket) = stream.socket.options()
        {
            let _ = socket.send(&alert);
        }
    }

    /// A connection on which every read and write fails.
    pub fn disconnected() -> Self {
        Self::Plain(Socket::disconnected())
    }

    /// A connection on which nothing ever arrives, for requests that have no client.
    pub fn silent() -> Self {
        Self::Plain(Socket::silent())
    }

    /// The socket underneath, if it is this connection's own.
    fn socket(&self) -> Option<&Socket> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Tls(stream, _) => Some(stream.get_ref().0),
            Self::LegacyTls(stream, _) => Some(&stream.socket),
            Self::Multiplexed(_) => None,
            // Other clients have the same socket.
            #[cfg(feature = "http3")]
            Self::Quic(_) => None,
        }
    }

    fn socket_mut(&mut self) -> Option<&mut Socket> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Tls(stream, _) => Some(stream.get_mut().0),
            Self::LegacyTls(stream, _) => Some(&mut stream.socket),
            _ => None,
        }
    }

    /// The socket underneath, for setting options, if it is this connection's own.
    pub fn options(&self) -> Option<socket2::SockRef<'_>> {
        self.socket()?.options()
    }

    /// Gives packets these marks (`set-tos`, `set-mark`).
    pub fn mark(&self, marks: (Option<u8>, Option<u32>)) {
        if let Self::Multiplexed(stream) = self {
            return stream.mark(marks);
        }
        if let Some(socket) = self.options() {
            crate::sockopt::mark(&socket, marks);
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
            Self::Tls(stream, TlsGuard { record: Some(record) }) => {
                crate::tls::write::poll_short(stream, context, [head, body], usize::from(*record))
            }
            Self::Tls(stream, _) => Pin::new(stream).poll_write_vectored(context, &parts),
            Self::LegacyTls(stream, _) => Pin::new(stream).poll_write_vectored(context, &parts),
            Self::Multiplexed(stream) => return stream.poll_send(context, [head, body]),
            #[cfg(feature = "http3")]
            Self::Quic(_) => return proxy_io::socket::not_connected(),
        };
        match ready!(sent)? {
            0 => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            sent => Poll::Ready(Ok(sent)),
        }
    }

    /// Flushes the data that TLS has buffered, or that waits for a `splice`.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_flush(context),
            Self::Multiplexed(_) => Poll::Ready(Ok(())),
            #[cfg(feature = "http3")]
            Self::Quic(_) => Poll::Ready(Ok(())),
            Self::Tls(stream, _) => Pin::new(stream).poll_flush(context),
            Self::LegacyTls(stream, _) => Pin::new(stream).poll_flush(context),
        }
    }

    /// Waits until the outbox holds none of its data.
    pub fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().map_or(Poll::Ready(Ok(())), |socket| socket.poll_sent(context))
    }

    /// Closes the sending direction.
    pub fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Self::Tls(stream, _) => Pin::new(stream).poll_shutdown(context),
            Self::LegacyTls(stream, _) => Pin::new(stream).poll_shutdown(context),
            Self::Multiplexed(stream) => {
                stream.close();
                Poll::Ready(Ok(()))
            }
            #[cfg(feature = "http3")]
            Self::Quic(_) => proxy_io::socket::not_connected(),
        }
    }

    /// Sends and flushes all bytes.
    ///
    /// # Errors
    /// The connection failed.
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
    /// The connection failed.
    pub async fn close(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_close(context)).await
    }

    /// Sends `close_notify`, if it does not block, before an idle connection is dropped. Without it clients treat the
    /// close as an error.
    pub fn send_close_notify(&mut self) {
        if self.is_tls() {
            let _ = self.poll_close(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Makes the kernel send only full packets until [`Self::uncork`]. `false`: the connection is not TCP.
    pub fn cork(&mut self) -> bool {
        self.socket_mut().is_some_and(Socket::cork)
    }

    /// Acknowledges what has arrived now. A peer with Nagle's algorithm holds the rest of its message back until then.
    pub fn acknowledge(&self) {
        if let Some(socket) = self.options() {
            let _ = socket.set_tcp_quickack(true);
        }
    }

    /// The two sockets, if neither changes the bytes.
    pub fn both_plain<'a>(&'a mut self, other: &'a mut Self) -> Option<[&'a mut Socket; 2]> {
        match (self, other) {
            (Self::Plain(one), Self::Plain(other)) => Some([one, other]),
            _ => None,
        }
    }

    /// Sends the rest together with the FIN; with TLS, [`Self::close`] does so after `close_notify`. Dropping the
    /// connection is not enough: if the peer has sent more, the kernel discards the rest.
    pub fn uncork(&mut self) {
        if let Self::Plain(_) = self {
            let _ = self.poll_close(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Moves the connection from another thread's event loop to this one's.
    ///
    /// # Errors
    /// It cannot be moved, or registered with this event loop.
    pub fn move_to_this_thread(&mut self) -> io::Result<()> {
        match self {
            // The driver keeps serving it from its own thread.
            Self::Multiplexed(stream) if stream.is_waiting() => Ok(()),
            _ => self.socket_mut().ok_or(io::ErrorKind::Unsupported)?.move_to_this_thread(),
        }
    }

    /// Whether the peer has neither closed nor sent anything, according to the kernel rather than the event loop. A
    /// late TLS ticket counts too: unread, it looks like a response.
    pub fn is_idle(&self) -> bool {
        if let Self::Multiplexed(stream) = self {
            return stream.is_waiting();
        }
        matches!(self.peek(), Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock)
    }

    fn peek(&self) -> Option<io::Result<bool>> {
        self.socket()?.peek()
    }

    /// Whether it is plain TCP outside the event loop. A read that finds nothing would register it.
    pub fn is_fresh(&self) -> bool {
        matches!(self, Self::Plain(socket) if socket.is_fresh())
    }

    /// Whether the socket has unread data, according to the kernel rather than the event loop.
    pub fn has_unread(&self) -> bool {
        matches!(self.peek(), Some(Ok(true)))
    }

    /// Whether the peer has closed, and all its data has been read.
    pub fn is_closed_by_peer(&self) -> bool {
        matches!(self.peek(), None | Some(Ok(false)))
    }

    /// Whether the client's address is known not to be spoofed.
    pub fn is_address_validated(&self) -> bool {
        #[cfg(feature = "http3")]
        if let Self::Quic(connection) = self {
            return connection.is_validated();
        }
        true
    }

    /// Makes the connection end with a reset when it is dropped, so that its port is free at once.
    pub fn reset_on_drop(&self) {
        if let Some(options) = self.options() {
            sys::closing::set_abortive(&*options);
        }
    }

    /// Sets how the connection ends when it is dropped.
    pub fn end_on_drop(&self, ending: Disconnect) {
        let hops = match ending {
            Disconnect::Reset => return self.reset_on_drop(),
            Disconnect::Silent => 1,
            Disconnect::ResetWithin(hops) => u32::from(hops),
        };
        #[cfg(feature = "http3")]
        if let Self::Quic(connection) = self {
            connection.mute();
        }
        // The peer would retransmit what is not acknowledged, and get a reset.
        self.acknowledge();
        if let Some(socket) = self.options() {
            // A socket under repair is closed without a packet. That takes CAP_NET_ADMIN; without it, the
            // next router drops the reset.
            if ending == Disconnect::Silent && setsockopt(&*socket, sockopt::TcpRepair, &1).is_ok()
            {
                return;
            }
            // Only one of these applies to the address family.
            let _ = socket.set_ttl_v4(hops);
            let _ = socket.set_unicast_hops_v6(hops);
        }
        self.reset_on_drop();
    }
}

impl Source for Transport {
    #[inline]
    fn poll_read_into(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Tls(stream, _) => crate::tls::read::poll(stream, context, buffer),
            Self::LegacyTls(stream, _) => Pin::new(stream).poll_read(context, buffer),
            Self::Multiplexed(stream) => stream.poll_read(context, buffer),
            #[cfg(feature = "http3")]
            Self::Quic(_) => proxy_io::socket::not_connected(),
        }
    }
}
