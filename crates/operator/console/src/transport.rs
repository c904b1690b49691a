//! Determines what a TCP client speaks: plain HTTP, HTTP over TLS, or the TLS of another node.

use std::io;
use std::sync::Arc;

use rustls::server::Acceptor;
use rustls::sign::SingleCertAndKey;
use rustls::{ContentType, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::node_tls::{self, Access, NodeTokens};
use crate::request::Problem;

/// A client's connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {
    /// Whether the client has closed it in both directions.
    fn has_hung_up(&self) -> bool;
}

impl Stream for UnixStream {
    fn has_hung_up(&self) -> bool {
        role::has_hung_up(self)
    }
}

impl Stream for TcpStream {
    fn has_hung_up(&self) -> bool {
        role::has_hung_up(self)
    }
}

impl Stream for TlsStream<TcpStream> {
    fn has_hung_up(&self) -> bool {
        self.get_ref().0.has_hung_up()
    }
}

/// What clients other than nodes must speak.
#[derive(Clone, Debug, Default)]
pub(crate) enum ClientTls {
    /// Plain HTTP.
    #[default]
    Off,
    /// HTTP over TLS.
    On(Arc<ServerConfig>),
    /// TLS is configured, but its files cannot be used. No client is served.
    Unusable,
}

impl ClientTls {
    /// TLS with a certificate chain and a key in PEM format.
    pub(crate) fn with(pem: &[u8]) -> Option<Self> {
        let key = tls::certified_key(pem).ok()?;
        let mut config = ServerConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()
            .ok()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Some(Self::On(Arc::new(config)))
    }

    /// The response to plain HTTP, if that is not served.
    pub(crate) fn refusal(&self) -> Option<Problem> {
        match self {
            Self::Off => None,
            Self::On(_) => Some(Problem::new(400, "this port requires TLS").hint("use https://")),
            Self::Unusable => Some(
                Problem::new(400, "this port requires TLS, but its certificate cannot be used")
                    .hint("run `standfast check` on the node"),
            ),
        }
    }
}

/// A TCP connection that is ready for HTTP.
pub(crate) enum Opened {
    /// Without TLS.
    Plain(TcpStream),
    /// With the certificate of `api_tls_certificate`.
    Tls(Box<dyn Stream>),
    /// From a node that has proven a token.
    Node(Box<dyn Stream>, Access),
}

/// Waits for the first byte. Returns whether it starts a TLS handshake.
pub(crate) async fn starts_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    Ok(ContentType::from(first[0]) == ContentType::Handshake)
}

/// Performs the handshake that the client starts, if any.
pub(crate) async fn open(
    stream: TcpStream,
    tls: &ClientTls,
    tokens: &NodeTokens,
) -> io::Result<Opened> {
    if !starts_tls(&stream).await? {
        return Ok(Opened::Plain(stream));
    }
    let mut start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    if start.client_hello().alpn().is_some_and(|mut all| all.any(|it| it == node_tls::PROTOCOL)) {
        let proven = node_tls::accept(start, tokens).await?;
        let (stream, access) = proven.ok_or(io::ErrorKind::PermissionDenied)?;
        return Ok(Opened::Node(Box::new(stream), access));
    }
    let ClientTls::On(config) = tls else {
        // Clients report "wrong version number", as for any port without TLS.
        start.io.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").await?;
        return Err(io::ErrorKind::Unsupported.into());
    };
    Ok(Opened::Tls(Box::new(start.into_stream(Arc::clone(config)).await?)))
}
