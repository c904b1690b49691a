//! Long-lived client connections of each protocol. An exchange on one returns the node that carries it.

use std::fmt;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use e2e::Outcome;
use http_types::Request;
use lab::Namespace;
use quinn::crypto::rustls::QuicClientConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::handover::origin::LOCAL_PORT;

/// The name in the proxy's certificate.
pub(crate) const HOST: &str = "www.example.test";

/// Without a response or a reset for this long, a connection hangs.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// `mode tcp`.
    Tcp,
    /// `mode tcp` with TLS.
    Tls,
    /// One HTTP/2 stream, which is open in both directions.
    Http2,
    WebSocket,
    /// One HTTP/3 stream, which is open in both directions.
    Quic,
    /// TCP to a program on the node, without the proxy.
    Local,
}

impl Protocol {
    pub(crate) const ALL: &[Self] =
        &[Self::Tcp, Self::Tls, Self::Http2, Self::WebSocket, Self::Local, Self::Quic];
    pub(crate) const OVER_TCP: &[Self] = Self::ALL.split_at(5).0;
    pub(crate) const PROXIED_TCP: &[Self] = Self::ALL.split_at(4).0;
}

/// Opens connections from the client's machine.
#[derive(Clone)]
pub(crate) struct Client {
    runtime: Handle,
    tls: ClientConfig,
}

impl Client {
    /// `certificate`: the proxy's, in PEM.
    pub(crate) fn start(machine: &Namespace, certificate: &str) -> Outcome<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(certificate.as_bytes())?)?;
        let tls = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        machine.run(|| thread::spawn(move || runtime.block_on(std::future::pending::<()>())));
        Ok(Self { runtime: handle, tls })
    }

    pub(crate) fn open(&self, protocol: Protocol, address: IpAddr) -> Outcome<Connection> {
        let tls = self.tls.clone();
        // Only the runtime's thread is in the client's network.
        let task = async move { timeout(TIMEOUT, connect(protocol, address, tls)).await? };
        let channel = self.runtime.block_on(self.runtime.spawn(task))?;
        let name = format!("{protocol:?} to {address}");
        let channel = channel.map_err(|error| format!("cannot open {name}: {error}"))?;
        Ok(Connection { name, channel, runtime: self.runtime.clone() })
    }
}

pub(crate) struct Connection {
    name: String,
    channel: Channel,
    runtime: Handle,
}

/// The result of an exchange.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// It came through the node with this number.
    Node(usize),
    /// The connection was reset or closed, with this error.
    Closed(String),
    Timeout,
}

impl Connection {
    pub(crate) fn exchange(&mut self) -> Response {
        self.runtime.block_on(response(self.channel.exchange()))
    }

    /// Waits for what the other side sends, without sending anything.
    pub(crate) fn receive(&mut self) -> Response {
        self.runtime.block_on(response(self.channel.receive()))
    }
}

async fn response(digit: impl Future<Output = Outcome<u8>>) -> Response {
    match timeout(TIMEOUT, digit).await {
        Ok(Ok(digit)) => Response::Node(usize::from(digit - b'0')),
        Ok(Err(error)) => Response::Closed(error.to_string()),
        Err(_) => Response::Timeout,
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

enum Channel {
    Bytes(Box<dyn Transport>),
    WebSocket(TcpStream),
    Http2 { sender: h2::SendStream<Bytes>, receiver: h2::RecvStream, driver: AbortHandle },
    Http3(Box<Http3>),
}

struct Http3 {
    stream: h3::client::RequestStream<h3_quinn::BidiStream<Bytes>, Bytes>,
    connection: quinn::Connection,
    /// The connection closes with its last sender.
    _sender: h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>,
}

impl Channel {
    async fn exchange(&mut self) -> Outcome<u8> {
        match self {
            Self::Bytes(stream) => {
                stream.write_all(b"?").await?;
                stream.flush().await?;
            }
            Self::WebSocket(stream) => stream.write_all(&[0x81, 0x81, 0, 0, 0, 0, b'?']).await?,
            Self::Http2 { sender, .. } => sender.send_data(Bytes::from_static(b"?"), false)?,
            Self::Http3(http3) => http3.stream.send_data(Bytes::from_static(b"?")).await?,
        }
        self.receive().await
    }

    async fn receive(&mut self) -> Outcome<u8> {
        const ENDED: &str = "the stream has ended";
        match self {
            Self::Bytes(stream) => Ok(stream.read_u8().await?),
            Self::WebSocket(stream) => {
                let mut frame = [0; 3];
                stream.read_exact(&mut frame).await?;
                if frame[0] == 0x81 { Ok(frame[2]) } else { Err(ENDED.into()) }
            }
            Self::Http2 { receiver, .. } => {
                Ok(*receiver.data().await.ok_or(ENDED)??.first().ok_or(ENDED)?)
            }
            Self::Http3(http3) => Ok(http3.stream.recv_data().await?.ok_or(ENDED)?.get_u8()),
        }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        match self {
            Self::Http2 { driver, .. } => driver.abort(),
            Self::Http3(http3) => http3.connection.close(0x100_u32.into(), b""),
            Self::Bytes(_) | Self::WebSocket(_) => {}
        }
    }
}

async fn connect(protocol: Protocol, address: IpAddr, mut tls: ClientConfig) -> Outcome<Channel> {
    let secure = async |port, tls| {
        let stream = sys::blocking::connect([(address, port).into()]).await?;
        Outcome::Ok(TlsConnector::from(Arc::new(tls)).connect(HOST.try_into()?, stream).await?)
    };
    let request = Request::post(format!("https://{HOST}/stream")).body(())?;
    Ok(match protocol {
        Protocol::Tcp => {
            Channel::Bytes(Box::new(sys::blocking::connect([(address, 5000).into()]).await?))
        }
        Protocol::Local => {
            Channel::Bytes(Box::new(sys::blocking::connect([(address, LOCAL_PORT).into()]).await?))
        }
        Protocol::Tls => Channel::Bytes(Box::new(secure(5001, tls).await?)),
        Protocol::WebSocket => Channel::WebSocket(upgrade(address).await?),
        Protocol::Http2 => {
            tls.alpn_protocols = vec![b"h2".to_vec()];
            let (client, connection) = h2::client::handshake(secure(443, tls).await?).await?;
            let driver = tokio::spawn(connection).abort_handle();
            let (response, sender) = client.ready().await?.send_request(request, false)?;
            Channel::Http2 { sender, receiver: response.await?.into_body(), driver }
        }
        Protocol::Quic => {
            tls.alpn_protocols = vec![b"h3".to_vec()];
            let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
            let any: IpAddr = match address {
                IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            };
            let endpoint = quinn::Endpoint::client(SocketAddr::new(any, 0))?;
            let connection = endpoint.connect_with(config, (address, 443).into(), HOST)?.await?;
            let (mut driver, mut sender) =
                h3::client::new(h3_quinn::Connection::new(connection.clone())).await?;
            tokio::spawn(async move { poll_fn(|context| driver.poll_close(context)).await });
            let mut stream = sender.send_request(request).await?;
            stream.recv_response().await?;
            Channel::Http3(Box::new(Http3 { stream, connection, _sender: sender }))
        }
    })
}

async fn upgrade(address: IpAddr) -> Outcome<TcpStream> {
    let mut stream = sys::blocking::connect([(address, 80).into()]).await?;
    let request = format!(
        "GET /websocket HTTP/1.1\r\nhost: {HOST}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    match head.starts_with(b"HTTP/1.1 101") {
        true => Ok(stream),
        false => Err(String::from_utf8_lossy(&head).into()),
    }
}
