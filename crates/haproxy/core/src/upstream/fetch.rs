//! Reads a whole response into memory, for requests that the proxy makes itself.

use std::io;
use std::time::Duration;

use http::Head;
use http::h1::{self, Body, Framing, Limits};
use proxy_io::timer::timeout;
use proxy_transport::side::Side;

/// Reads once, waiting for `idle_timeout` at most.
async fn read_more(side: &mut Side, idle_timeout: Option<Duration>) -> io::Result<usize> {
    let reading = side.input.fill(&mut side.transport);
    match idle_timeout {
        Some(time) => timeout(time, reading).await?,
        None => reading.await,
    }
}

/// Reads the whole body of a response.
///
/// # Errors
/// The body is truncated, invalid, longer than `max_size` bytes, or has stalled for `idle_timeout`.
pub(crate) async fn read_body(
    side: &mut Side,
    framing: Framing,
    max_size: usize,
    idle_timeout: Option<Duration>,
) -> io::Result<Vec<u8>> {
    let (mut body, mut data) = (Body::new(framing), Vec::new());
    while !body.is_done() {
        if side.input.is_empty() && read_more(side, idle_timeout).await? == 0 {
            if body.may_close() {
                break;
            }
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let bytes = side.input.bytes();
        let piece = body.advance(bytes).map_err(|_| io::ErrorKind::InvalidData)?;
        data.extend_from_slice(&bytes[piece.data.clone()]);
        side.input.consume(piece.consumed);
        if data.len() > max_size {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
    }
    Ok(data)
}

/// Reads the whole final response to a request with this method.
///
/// # Errors
/// The response is truncated, invalid, has a body longer than `max_size` bytes, or has stalled for `idle_timeout`.
pub async fn read_response(
    side: &mut Side,
    method: &[u8],
    max_size: usize,
    idle_timeout: Option<Duration>,
) -> io::Result<(Head, Vec<u8>)> {
    let broken = |_| io::Error::from(io::ErrorKind::InvalidData);
    let mut head = Head::default();
    let framing = loop {
        // The head is limited only by the buffer, which follows `tune.bufsize`.
        let limits = Limits { head: usize::MAX, headers: usize::MAX };
        let parsed = h1::parse_response(side.input.bytes(), &mut head, method, &limits, true);
        if let Some(parsed) = parsed.map_err(broken)? {
            side.input.consume(parsed.length);
            if !matches!(head.status(), 100..=199) {
                break parsed.framing;
            }
        } else if read_more(side, idle_timeout).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    let data = read_body(side, framing, max_size, idle_timeout).await?;
    Ok((head, data))
}
