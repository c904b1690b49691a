//! DNS messages on a TCP or TLS connection.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use hickory_resolver::proto::op::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

/// Connects to a name server.
pub(super) async fn connect(to: SocketAddr, source: Option<SocketAddr>) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = source {
        socket.bind(source)?;
    }
    let socket = socket.connect(to).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// Sends a query and reads its response. Each message has a length prefix.
pub(super) async fn exchange(
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    query: &Message,
) -> io::Result<Message> {
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
    connection.flush().await?;
    let mut bytes = vec![0; connection.read_u16().await?.into()];
    connection.read_exact(&mut bytes).await?;
    let mut response =
        decode(bytes).filter(|it| it.id == query.id).ok_or(ErrorKind::InvalidData)?;
    // It was cut at 64 KiB, after the answer section. Over UDP, name servers also trim the answers to make room.
    response.metadata.truncation &= response.additionals.is_empty();
    Ok(response)
}

/// Decodes a response, without its additional records if they are invalid: beyond 16 KiB, dnsmasq 2.90 writes name
/// pointers that overflow. SRV targets are then looked up one by one.
fn decode(mut bytes: Vec<u8>) -> Option<Message> {
    probe::dns::decode(&bytes).or_else(|| {
        // ARCOUNT
        bytes.get_mut(10..12)?.fill(0);
        probe::dns::decode(&bytes).filter(|it| !it.answers.is_empty())
    })
}
