//! Server connections through a SOCKS4 proxy (`socks4`).

use std::io;
use std::net::SocketAddr;

use proxy_io::socket::Socket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Asks the SOCKS4 proxy on this socket to connect to `to`.
///
/// # Errors
/// The peer refuses or is not a SOCKS4 proxy, or the address is not IPv4.
pub async fn connect(socket: &mut Socket, to: SocketAddr) -> io::Result<()> {
    let SocketAddr::V4(to) = to else {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "SOCKS4 supports only IPv4"));
    };
    let mut request = vec![4, 1];
    request.extend_from_slice(&to.port().to_be_bytes());
    request.extend_from_slice(&to.ip().octets());
    request.extend_from_slice(b"HAProxy\0");
    socket.write_all(&request).await?;
    let mut response = [0; 8];
    socket.read_exact(&mut response).await?;
    match response {
        // The first byte should be 0, but some proxies repeat their version there.
        [_, 90, ..] => Ok(()),
        _ => Err(io::Error::new(
            io::ErrorKind::ConnectionRefused,
            "the SOCKS4 proxy rejected the connection",
        )),
    }
}
