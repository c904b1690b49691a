//! TLS with a server over a blocking socket, for threads that have no event loop.

use std::io::{self, ErrorKind, Read, Write};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use socket2::Socket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Attempt, Connector, Duplex, connect_over};

/// A TLS connection. A timeout of its socket is the error `WouldBlock`, after which the call can be repeated.
pub struct Stream(Box<dyn Duplex>);

impl Stream {
    /// Does the handshake with a server, and sends `name` as SNI.
    ///
    /// # Errors
    /// The handshake failed or timed out.
    pub fn connect(
        connector: &Connector,
        name: Option<&str>,
        socket: Arc<Socket>,
        attempt: &mut Attempt,
    ) -> io::Result<Self> {
        let handshake = pin!(connect_over(connector, name, Blocking(socket), attempt));
        poll_once(|context| handshake.poll(context)).map(Self)
    }
}

impl Read for Stream {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let mut room = ReadBuf::new(room);
        poll_once(|context| Pin::new(&mut self.0).poll_read(context, &mut room))?;
        Ok(room.filled().len())
    }
}

impl Write for Stream {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        poll_once(|context| Pin::new(&mut self.0).poll_write(context, data))
    }

    fn flush(&mut self) -> io::Result<()> {
        poll_once(|context| Pin::new(&mut self.0).poll_flush(context))
    }
}

fn poll_once<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>) -> io::Result<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

/// A socket that is pending only when its timeout has passed, or a signal has interrupted it.
struct Blocking(Arc<Socket>);

fn as_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::WouldBlock | ErrorKind::Interrupted) => Poll::Pending,
        _ => Poll::Ready(result),
    }
}

impl AsyncRead for Blocking {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        as_poll((&*self.0).read(room.initialize_unfilled()).map(|length| room.advance(length)))
    }
}

impl AsyncWrite for Blocking {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        as_poll((&*self.0).write(data))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.shutdown(std::net::Shutdown::Write))
    }
}
