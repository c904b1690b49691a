//! Writing to a TLS connection in short records.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use proxy_io::socket::Socket;
use tokio::io::AsyncWrite as _;
use tokio_rustls::TlsStream;

/// Sends as much as rustls accepts, in records of at most `record` bytes (`tune.ssl.maxrecord`). rustls' own limit
/// would also split handshake messages, which older versions of Mbed TLS cannot reassemble.
pub(crate) fn poll_short(
    stream: &mut TlsStream<Socket>,
    context: &mut Context<'_>,
    parts: [&[u8]; 2],
    record: usize,
) -> Poll<io::Result<usize>> {
    let is_blocked = Pin::new(&mut *stream).poll_flush(context)?.is_pending();
    let mut sent = 0;
    for chunk in parts.into_iter().flat_map(|part| part.chunks(record)) {
        let taken = match &mut *stream {
            TlsStream::Client(stream) => stream.get_mut().1.writer().write(chunk)?,
            TlsStream::Server(stream) => stream.get_mut().1.writer().write(chunk)?,
        };
        sent += taken;
        if taken < chunk.len() {
            break;
        }
    }
    if is_blocked && sent == 0 {
        return Poll::Pending;
    }
    // What the socket does not take waits for the caller's flush.
    let _ = Pin::new(stream).poll_flush(context)?;
    Poll::Ready(Ok(sent))
}
