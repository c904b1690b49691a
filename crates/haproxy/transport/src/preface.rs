//! Reads the headers that another proxy sends before a client's first byte: NetScaler's header, then a PROXY header.

use std::io;

use proxy_io::buffer::Buffer;
use proxy_io::socket::Socket;
use tokio::io::AsyncReadExt as _;

use crate::proxy_protocol::{self, HeaderError};
use crate::transport::Transport;

/// Skips a PROXY header and ignores its contents. `false`: there is none, and no input was consumed.
///
/// # Errors
/// The connection ended before that was known.
pub async fn skip_proxy_header(socket: &mut Socket) -> io::Result<bool> {
    let mut input = Vec::new();
    loop {
        if socket.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let length = match proxy_protocol::read(&input) {
            Ok(None) => continue,
            Ok(Some(header)) => header.length,
            Err(_) => 0,
        };
        socket.unread(&input[length..]);
        return Ok(length > 0);
    }
}

/// Reads a header. `parse` returns its length and contents. The bytes after it remain unread.
pub async fn header<T>(
    stream: &mut Transport,
    [closed, truncated, _]: [HeaderError; 3],
    parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, HeaderError>,
) -> Result<T, HeaderError> {
    let mut input = Buffer::default();
    loop {
        if !matches!(input.fill(stream).await, Ok(1..)) {
            return Err(if input.bytes().is_empty() { closed } else { truncated });
        }
        if let Some((length, found)) = parse(input.bytes())? {
            if let Transport::Plain(socket) = stream {
                socket.unread(&input.bytes()[length..]);
            }
            return Ok(found);
        }
    }
}
