//! Reading from a TLS connection: missing `close_notify`, alerts and renegotiation.

use std::io;
use std::pin::Pin;
use std::sync::Once;
use std::task::{Context, Poll};

use proxy_io::socket::Socket;
use rustls::ProtocolVersion;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio_rustls::TlsStream;

/// Reads the available data.
pub(crate) fn poll(
    stream: &mut TlsStream<Socket>,
    context: &mut Context<'_>,
    room: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    // rustls reads a few kilobytes at a time.
    stream.get_mut().0.expect_reads(room.remaining());
    let had_output = stream.get_ref().1.wants_write();
    match Pin::new(&mut *stream).poll_read(context, room) {
        // Many peers close without `close_notify`. The message's own framing reveals a truncation.
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Poll::Ready(Ok(()))
        }
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            Poll::Ready(if has_read_rest(stream, context, room) { Ok(()) } else { Err(error) })
        }
        failed @ Poll::Ready(Err(_)) => failed,
        read => {
            if !had_output && stream.get_ref().1.wants_write() {
                warn_of_renegotiation(stream);
            }
            read
        }
    }
}

/// rustls reports an alert or a bad record before it returns the good records that came with it, which may be a whole
/// response. It fails again after them, even if the connection just ends.
#[cold]
fn has_read_rest(
    stream: &mut TlsStream<Socket>,
    context: &mut Context<'_>,
    room: &mut ReadBuf<'_>,
) -> bool {
    let before = room.filled().len();
    Pin::new(stream).poll_read(context, room).is_ready() && room.filled().len() > before
}

/// Called when a read made rustls queue output. In TLS 1.2 that is its refusal to renegotiate, which it reports in no
/// other way. The request then hits `timeout server`, and nothing else shows why.
#[cold]
fn warn_of_renegotiation(stream: &TlsStream<Socket>) {
    static LOGGED: Once = Once::new();
    let (socket, session) = stream.get_ref();
    if matches!(stream, TlsStream::Client(_))
        && session.protocol_version() == Some(ProtocolVersion::TLSv1_2)
        && let Some(server) = socket.options().and_then(|it| it.peer_addr().ok()?.as_socket())
    {
        LOGGED.call_once(|| {
            log::warn!(
                "the server at {server} wants to renegotiate TLS, which is not supported, so \
                 such requests fail. If it requires a client certificate on some paths, \
                 configure it to request one in the initial handshake"
            );
        });
    }
}
