//! Connections as the proxy sees them: TCP or unix sockets, plain or with TLS.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use nix::sys::socket::{setsockopt, sockopt};
use proxy_io::buffer::Source;
use proxy_io::socket::{Socket, lost};
use sample::inputs;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::sockopt::Disconnect;
use crate::tls::{self, Secured};

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// As it is.
    Plain(Socket),
    /// Through TLS.
    Tls(Box<TlsStream<Socket>>, Secured),
    /// One of many in a connection of HTTP/2 or HTTP/3, or a request of FastCGI.
    Http2(Box<crate::mux::Stream>),
    /// A connection of HTTP/3, which is nothing but its streams.
    #[cfg(feature = "http3")]
    Quic(Box<crate::quic::Connection>),
}

impl Stream {
    /// Does the TLS handshake with a client. `known` gets what the client offered, for the log of a failed handshake.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn accept_tls(
        acceptor: &tls::Acceptor,
        socket: Socket,
        known: &mut Option<Box<inputs::Tls>>,
    ) -> io::Result<(Self, Box<inputs::Tls>)> {
        let (stream, secured, session) = tls::accept(acceptor, socket, known).await?;
        Ok((Self::Tls(stream, secured), session))
    }

    /// Does the TLS handshake with a server, and sends `name` as SNI.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn connect_tls(
        connector: &tls::Connector,
        name: Option<&str>,
        socket: Socket,
    ) -> io::Result<(Self, Box<inputs::Tls>)> {
        let (stream, secured, session) = tls::connect(connector, name, socket).await?;
        Ok((Self::Tls(stream, secured), session))
    }

    /// Before a connection to a server is reset: `close_notify`, if that goes at once. Without it servers report an error.
    /// Any thread may do this, so it goes past the event loop.
    pub fn notify_server(&mut self) {
        if let Self::Tls(stream, _) = self
            && let TlsStream::Client(stream) = &mut **stream
        {
            let (socket, session) = stream.get_mut();
            if let Some(socket) = socket.options().filter(|_| !session.wants_write()) {
                session.send_close_notify();
                let _ = session.write_tls(&mut &*socket);
            }
        }
    }

    /// Where nobody says or hears anything.
    pub fn nowhere() -> Self {
        Self::Plain(Socket::disconnected())
    }

    pub fn silent() -> Self {
        Self::Plain(Socket::silent())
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
    pub fn mark(&self, marks: (Option<u8>, Option<u32>)) {
        if let Self::Http2(stream) = self {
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
    pub fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().map_or(Poll::Ready(Ok(())), |socket| socket.poll_sent(context))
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
    pub fn say_farewell(&mut self) {
        if let Self::Tls(..) = self {
            let _ = self.poll_close(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// The system sends only full packets until [`Self::uncork`]. `false`: it is no connection of TCP.
    pub fn cork(&mut self) -> bool {
        if let Self::Plain(socket) = self
            && socket.cork_if_fresh()
        {
            return true;
        }
        self.options().is_some_and(|socket| socket.set_tcp_cork(true).is_ok())
    }

    /// Sends the rest together with the end, or has [`Self::close`] do so behind the farewell of TLS. To drop the
    /// connection is not enough: if the peer has sent more, the system throws the rest away.
    pub fn uncork(&mut self) {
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
    pub fn is_fresh(&self) -> bool {
        matches!(self, Self::Plain(socket) if socket.is_fresh())
    }

    /// Something has come that nobody has read, whatever an event loop knows by now.
    pub fn has_unread(&self) -> bool {
        let peek = |socket: socket2::SockRef<'_>| socket.peek(&mut [MaybeUninit::uninit()]);
        self.options().is_some_and(|socket| matches!(peek(socket), Ok(1..)))
    }

    /// The other side has closed it, and everything that it sent was read.
    pub fn is_closed_there(&self) -> bool {
        let peek = |socket: socket2::SockRef<'_>| socket.peek(&mut [MaybeUninit::uninit()]);
        self.options().is_none_or(|socket| matches!(peek(socket), Ok(0)))
    }

    /// The client is known to be where it says that it is.
    pub fn is_proven(&self) -> bool {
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

impl Source for Stream {
    #[inline]
    fn poll_read_into(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Tls(stream, _) => crate::tls::read::poll(stream, context, buffer),
            Self::Http2(stream) => stream.poll_read(context, buffer),
            #[cfg(feature = "http3")]
            Self::Quic(_) => lost(),
        }
    }
}
