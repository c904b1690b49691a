//! Clients that send one kind of request in a closed loop. They keep their connections between
//! turns.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use flate2::write::GzDecoder;
use http_types::{Method, Request, StatusCode};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpSocket;
use tokio::runtime::{self, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::http1::{self, Connection, Sender, Transport, WEBSOCKET_KEY};
use super::{BodyCheck, COOKIES, LARGE, SMALL, WINDOW, content, crypto, read_http2_body};
use crate::proxy::Result;
use crate::proxy::stage::{HOST, Proxy};

/// The longest wait for a connection or a response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What the clients send, and what they expect.
#[derive(Clone, Copy)]
pub(in crate::proxy) struct Load {
    pub protocol: Protocol,
    pub tls: bool,
    pub connections: usize,
    /// Concurrent requests on each connection.
    pub streams: usize,
    pub exchange: Exchange,
    /// A header that each HTTP/1 response must have.
    pub required_header: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq)]
pub(in crate::proxy) enum Protocol {
    Http1,
    /// HTTP/1 with a new connection per request. TLS sessions are not resumed.
    Http1Close,
    Http2,
    Http3,
}

/// A request and its response. Sizes are in bytes.
#[derive(Clone, Copy)]
pub(in crate::proxy) enum Exchange {
    Get(usize),
    Cacheable(usize),
    /// 15 headers, with 1 kB of cookies.
    Browser,
    /// A large response that the proxy must compress.
    Gzip,
    /// A large response in chunks of this size.
    Chunks(usize),
    Upload {
        size: usize,
        chunk_size: Option<usize>,
    },
    WebSocket(usize),
    Grpc,
}

/// The connected clients of one proxy.
pub(in crate::proxy) struct Clients {
    clients: Vec<Client>,
    script: Arc<Script>,
    runtime: Runtime,
}

/// What all clients of a proxy share.
struct Script {
    load: Load,
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    /// The request for HTTP/2 and HTTP/3.
    head: Request<()>,
    /// The request for HTTP/1.
    encoded: Vec<u8>,
    /// The WebSocket frames of the client and of the server.
    frames: [Vec<u8>; 2],
}

/// One request at a time: a connection, or one of its streams.
enum Client {
    Http1(Connection),
    Http1Close,
    WebSocket(Connection),
    Http2(h2::client::SendRequest<Bytes>),
    Http3(h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>),
}

impl Load {
    /// HTTP/1 keep-alive on 64 connections.
    pub(in crate::proxy) const fn http1(exchange: Exchange) -> Self {
        let protocol = Protocol::Http1;
        Self { protocol, tls: false, connections: 64, streams: 1, exchange, required_header: None }
    }

    /// 8 streams on each of 8 connections, with TLS.
    pub(in crate::proxy) const fn multiplexed(protocol: Protocol, exchange: Exchange) -> Self {
        Self { protocol, tls: true, connections: 8, streams: 8, ..Self::http1(exchange) }
    }
}

impl Exchange {
    fn path(self) -> String {
        match self {
            Self::Get(size) => format!("/bytes/{size}"),
            Self::Cacheable(size) => format!("/cacheable/{size}"),
            Self::Browser => format!("/bytes/{SMALL}?category=books&page=2"),
            Self::Gzip => format!("/bytes/{LARGE}"),
            Self::Chunks(size) => format!("/chunks/{size}"),
            Self::Upload { size, .. } => format!("/upload/{size}"),
            Self::WebSocket(size) => format!("/websocket/{size}"),
            Self::Grpc => format!("/grpc/{SMALL}"),
        }
    }

    fn headers(self) -> Vec<(&'static str, &'static str)> {
        match self {
            Self::Browser => [BROWSER_HEADERS, &[("Cookie", COOKIES.as_str())]].concat(),
            Self::Gzip => vec![("Accept-Encoding", "gzip")],
            Self::WebSocket(_) => vec![
                ("Connection", "Upgrade"),
                ("Upgrade", "websocket"),
                ("Sec-WebSocket-Version", "13"),
                ("Sec-WebSocket-Key", WEBSOCKET_KEY),
            ],
            Self::Grpc => vec![("Content-Type", "application/grpc"), ("TE", "trailers")],
            _ => Vec::new(),
        }
    }

    fn response_size(self) -> usize {
        match self {
            Self::Get(size) | Self::Cacheable(size) | Self::WebSocket(size) => size,
            Self::Browser | Self::Upload { .. } | Self::Grpc => SMALL,
            Self::Gzip | Self::Chunks(_) => LARGE,
        }
    }
}

const BROWSER_HEADERS: &[(&str, &str)] = &[
    (
        "User-Agent",
        "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 \
         Safari/537.36",
    ),
    ("Accept", "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8"),
    ("Accept-Encoding", "gzip, deflate, br, zstd"),
    ("Accept-Language", "en-US,en;q=0.9"),
    ("Referer", "https://www.example.com/catalog?category=books"),
    ("Sec-CH-UA", r#""Chromium";v="140", "Not=A?Brand";v="24""#),
    ("Sec-CH-UA-Mobile", "?0"),
    ("Sec-CH-UA-Platform", r#""Linux""#),
    ("Sec-Fetch-Dest", "document"),
    ("Sec-Fetch-Mode", "navigate"),
    ("Sec-Fetch-Site", "same-origin"),
    ("Sec-Fetch-User", "?1"),
    ("Upgrade-Insecure-Requests", "1"),
];

impl Clients {
    /// Opens the connections one after the other, and completes a request on each.
    pub(in crate::proxy) fn connect(proxy: &Proxy, load: Load) -> Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let script = Arc::new(Script::new(proxy.port, load)?);
        let mut clients = Vec::new();
        for _ in 0..load.connections {
            let connect = async {
                let mut streams = script.connect().await?;
                streams[0].exchange(&script).await?;
                Result::Ok(streams)
            };
            let streams = runtime.block_on(async { timeout(TIMEOUT, connect).await? });
            clients.extend(streams.map_err(|error| proxy.blame(&error))?);
        }
        Ok(Self { clients, script, runtime })
    }

    /// Runs a turn, and returns the proxy's CPU time per request, in seconds.
    pub(in crate::proxy) fn turn(&mut self, proxy: &Proxy, length: Duration) -> Result<f64> {
        let cpu_before = proxy.cpu_time()?;
        let end = Instant::now() + length;
        let mut tasks = JoinSet::new();
        for client in self.clients.drain(..) {
            tasks.spawn_on(client.repeat(Arc::clone(&self.script), end), self.runtime.handle());
        }
        let finished = async { timeout(length + TIMEOUT, tasks.join_all()).await };
        let mut requests = 0;
        for result in self.runtime.block_on(finished)? {
            let (client, count) = result?;
            self.clients.push(client);
            requests += count;
        }
        Ok((proxy.cpu_time()? - cpu_before) / f64::from(requests))
    }
}

impl Script {
    fn new(port: u16, load: Load) -> Result<Self> {
        let (path, mut headers) = (load.exchange.path(), load.exchange.headers());
        if load.protocol == Protocol::Http1Close {
            headers.push(("Connection", "close"));
        }
        let has_body = matches!(load.exchange, Exchange::Upload { .. } | Exchange::Grpc);
        let method = if has_body { Method::POST } else { Method::GET };
        let scheme = if load.tls { "https" } else { "http" };

        let mut text = format!("{method} {path} HTTP/1.1\r\nHost: {HOST}\r\n");
        let mut head = Request::builder().method(method).uri(format!("{scheme}://{HOST}{path}"));
        for (name, value) in headers {
            text.extend([name, ": ", value, "\r\n"]);
            head = head.header(name, value);
        }
        let encoded = match load.exchange {
            Exchange::Upload { size, chunk_size } => http1::message(&text, size, chunk_size),
            _ => (text + "\r\n").into_bytes(),
        };
        let frames = [Sender::Client, Sender::Server].map(|sender| match load.exchange {
            Exchange::WebSocket(size) => http1::websocket_frame(sender, size),
            _ => Vec::new(),
        });
        let (address, tls) = ((Ipv4Addr::LOCALHOST, port).into(), tls_config(load.protocol)?);
        Ok(Self { load, address, tls, head: head.body(())?, encoded, frames })
    }

    /// Opens a connection, and returns a client for each of its streams.
    async fn connect(&self) -> Result<Vec<Client>> {
        let streams = 0..self.load.streams;
        Ok(match (self.load.protocol, self.load.exchange) {
            (Protocol::Http1, Exchange::WebSocket(_)) => {
                let mut connection = Connection::new(self.connect_tcp().await?);
                connection.send(&self.encoded).await?;
                check_status(connection.read_head().await?, StatusCode::SWITCHING_PROTOCOLS)?;
                vec![Client::WebSocket(connection)]
            }
            (Protocol::Http1, _) => vec![Client::Http1(Connection::new(self.connect_tcp().await?))],
            (Protocol::Http1Close, _) => vec![Client::Http1Close],
            (Protocol::Http2, _) => {
                let mut builder = h2::client::Builder::new();
                builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
                let (sender, connection) = builder.handshake(self.connect_tcp().await?).await?;
                tokio::spawn(connection);
                streams.map(|_| Client::Http2(sender.clone())).collect()
            }
            (Protocol::Http3, _) => {
                let tls = QuicClientConfig::try_from(Arc::clone(&self.tls))?;
                let config = quinn::ClientConfig::new(Arc::new(tls));
                let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into())?;
                let quic = endpoint.connect_with(config, self.address, HOST)?.await?;
                let quic = h3_quinn::Connection::new(quic);
                // HAProxy 3.4.0 does not complete a request from this client when grease is on.
                let (mut driver, sender) =
                    h3::client::builder().send_grease(false).build(quic).await?;
                tokio::spawn(async move { driver.wait_idle().await });
                streams.map(|_| Client::Http3(sender.clone())).collect()
            }
        })
    }

    async fn connect_tcp(&self) -> Result<Box<dyn Transport>> {
        let socket = TcpSocket::new_v4()?;
        socket.set_nodelay(true)?;
        let stream = socket.connect(self.address).await?;
        if !self.load.tls {
            return Ok(Box::new(stream));
        }
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        Ok(Box::new(connector.connect(HOST.try_into()?, stream).await?))
    }

    async fn exchange_http1(
        &self,
        connection: &mut Connection,
        body: &mut BodyCheck,
    ) -> Result<()> {
        connection.send(&self.encoded).await?;
        check_status(connection.read_head().await?, StatusCode::OK)?;
        if let Some(name) = self.load.required_header {
            connection.header(name).ok_or_else(|| format!("a response lacks '{name}'"))?;
        }
        if !matches!(self.load.exchange, Exchange::Gzip) {
            return connection.read_body(body).await;
        }
        let mut decoder = GzDecoder::new(body);
        connection.read_body(&mut decoder).await?;
        Ok(decoder.try_finish()?)
    }

    async fn exchange_http2(
        &self,
        sender: &h2::client::SendRequest<Bytes>,
        body: &mut BodyCheck,
    ) -> Result<()> {
        let is_grpc = matches!(self.load.exchange, Exchange::Grpc);
        let mut sender = sender.clone().ready().await?;
        let (response, mut upload) = sender.send_request(self.head.clone(), !is_grpc)?;
        if is_grpc {
            upload.send_data(Bytes::from_static(content(SMALL)), true)?;
        }
        let (head, mut stream) = response.await?.into_parts();
        check_status(head.status.as_str(), StatusCode::OK)?;
        read_http2_body(&mut stream, body).await?;
        if is_grpc && !stream.trailers().await?.is_some_and(|it| it.contains_key("grpc-status")) {
            return Err("a response lacks 'grpc-status'".into());
        }
        Ok(())
    }

    async fn exchange_http3(
        &self,
        sender: &mut h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>,
        body: &mut BodyCheck,
    ) -> Result<()> {
        let mut stream = sender.send_request(self.head.clone()).await?;
        stream.finish().await?;
        check_status(stream.recv_response().await?.status().as_str(), StatusCode::OK)?;
        while let Some(mut data) = stream.recv_data().await? {
            body.write_all(&data.copy_to_bytes(data.remaining()))?;
        }
        Ok(())
    }
}

impl Client {
    /// Sends at least one request, and returns how many were completed.
    async fn repeat(mut self, script: Arc<Script>, end: Instant) -> Result<(Self, u32)> {
        let mut count = 0;
        while count == 0 || Instant::now() < end {
            self.exchange(&script).await?;
            count += 1;
        }
        Ok((self, count))
    }

    async fn exchange(&mut self, script: &Script) -> Result<()> {
        let mut body = BodyCheck::new(script.load.exchange.response_size());
        match self {
            Self::Http1(connection) => script.exchange_http1(connection, &mut body).await?,
            Self::Http1Close => {
                let mut connection = Connection::new(script.connect_tcp().await?);
                script.exchange_http1(&mut connection, &mut body).await?;
            }
            Self::Http2(sender) => script.exchange_http2(sender, &mut body).await?,
            Self::Http3(sender) => script.exchange_http3(sender, &mut body).await?,
            Self::WebSocket(connection) => {
                let [request, response] = &script.frames;
                connection.send(request).await?;
                return connection.read_websocket_frame(response).await;
            }
        }
        Ok(body.finish()?)
    }
}

fn check_status(status: &str, expected: StatusCode) -> Result<()> {
    if status != expected.as_str() {
        return Err(format!("a response has the status {status}").into());
    }
    Ok(())
}

fn tls_config(protocol: Protocol) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file("site.crt")?)?;
    let mut config = ClientConfig::builder_with_provider(crypto())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![match protocol {
        Protocol::Http1 | Protocol::Http1Close => b"http/1.1".into(),
        Protocol::Http2 => b"h2".into(),
        Protocol::Http3 => b"h3".into(),
    }];
    Ok(Arc::new(config))
}
