//! Reading through TLS, and what the other side may do in the middle of a session.

use std::io;
use std::pin::Pin;
use std::sync::Once;
use std::task::{Context, Poll};

use proxy_io::socket::Socket;
use rustls::ProtocolVersion;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio_rustls::TlsStream;

/// Reads what has come.
pub(crate) fn poll(
    stream: &mut TlsStream<Socket>,
    context: &mut Context<'_>,
    room: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let had_output = stream.get_ref().1.wants_write();
    match Pin::new(&mut *stream).poll_read(context, room) {
        // Many end without a farewell of TLS. What is cut short by that the message itself tells.
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Poll::Ready(Ok(()))
        }
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            Poll::Ready(if has_read_rest(stream, context, room) { Ok(()) } else { Err(error) })
        }
        failed @ Poll::Ready(Err(_)) => failed,
        read => {
            if !had_output && stream.get_ref().1.wants_write() {
                tell_of_renegotiation(stream);
            }
            read
        }
    }
}

/// The library tells of an alert or a bad record before it hands out the good ones that came with it, which may be a
/// whole answer. It fails again behind them, also where the connection just ends.
#[cold]
fn has_read_rest(
    stream: &mut TlsStream<Socket>,
    context: &mut Context<'_>,
    room: &mut ReadBuf<'_>,
) -> bool {
    let before = room.filled().len();
    Pin::new(stream).poll_read(context, room).is_ready() && room.filled().len() > before
}

/// The library has an answer of its own to what was read. With TLS 1.2 that is its refusal to renegotiate, which
/// it tells us in no other way. The request then runs into `timeout server`, and nothing else says why.
#[cold]
fn tell_of_renegotiation(stream: &TlsStream<Socket>) {
    static SAID: Once = Once::new();
    let (socket, session) = stream.get_ref();
    if matches!(stream, TlsStream::Client(_))
        && session.protocol_version() == Some(ProtocolVersion::TLSv1_2)
        && let Some(server) = socket.options().and_then(|it| it.peer_addr().ok()?.as_socket())
    {
        SAID.call_once(|| {
            log::warn!(
                "the server at {server} wants to renegotiate TLS, which is not supported, so \
                 such requests fail. If it requires a client certificate on some paths, \
                 configure it to request one in the initial handshake"
            );
        });
    }
}
