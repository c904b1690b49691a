//! The servers behind the proxy, and a syslog receiver, on a thread of their own.
//!
//! | path | response |
//! |---|---|
//! | `/bytes/N` | N bytes |
//! | `/cacheable/N` | N bytes that may be cached |
//! | `/chunks/N` | 100 kB in chunks of N bytes |
//! | `/upload/N` | 64 bytes, after a request body of N bytes |
//! | `/websocket/N` | an upgrade, and then a frame of N bytes for each such frame |
//! | `/grpc/N` | N bytes and trailers, after a request body of N bytes |

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, mpsc};
use std::{mem, thread};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http_types::{HeaderMap, HeaderValue, Request, Response};
use nix::sched::{CloneFlags, unshare};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::runtime;
use tokio_rustls::TlsAcceptor;

use super::http1::{self, Connection, Sender, Transport, WEBSOCKET_ACCEPT};
use super::{BodyCheck, COOKIES, LARGE, SMALL, WINDOW, content, crypto, read_http2_body};
use crate::proxy::Result;

pub(in crate::proxy) const HTTP1_PORT: u16 = 8000;
pub(in crate::proxy) const TLS_PORT: u16 = 8001;
pub(in crate::proxy) const HTTP2_PORT: u16 = 8002;
const SYSLOG_PORT: u16 = 514;

const OK: &str = "HTTP/1.1 200 OK\r\nServer: bench\r\nDate: Tue, 05 Jan 2027 12:00:00 GMT\r\n\
    Content-Type: text/html\r\n";

/// The handle of the servers, which run until the program ends.
pub(in crate::proxy) struct Servers {
    last_log_line: Arc<Mutex<Vec<u8>>>,
}

/// The HTTP/1 responses by path, each encoded once.
#[derive(Clone, Default)]
struct Responses(Arc<Mutex<HashMap<String, Bytes>>>);

impl Servers {
    pub(in crate::proxy) fn start() -> Result<Self> {
        let last_log_line = Arc::default();
        let log = Arc::clone(&last_log_line);
        let (report, started) = mpsc::channel();
        thread::spawn(move || match listen(log) {
            Ok(runtime) => {
                let _ = report.send(Ok(()));
                runtime.block_on(std::future::pending::<()>());
            }
            Err(error) => drop(report.send(Err(error))),
        });
        started.recv()??;
        Ok(Self { last_log_line })
    }

    /// The last syslog message since the previous call, or nothing.
    pub(in crate::proxy) fn take_log_line(&self) -> String {
        let line = mem::take(&mut *self.last_log_line.lock().expect("no holder panics"));
        String::from_utf8_lossy(&line).into_owned()
    }
}

fn listen(last_log_line: Arc<Mutex<Vec<u8>>>) -> Result<runtime::Runtime> {
    // With a descriptor table of its own, this thread does not count against the clients' limit.
    unshare(CloneFlags::CLONE_FILES)?;
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let responses = Responses::default();
        let (tls, tls_responses) = (tls_acceptor()?, responses.clone());
        accept(HTTP1_PORT, move |stream| serve_http1(Box::new(stream), responses.clone()))?;
        accept(TLS_PORT, move |stream| {
            let (handshake, responses) = (tls.accept(stream), tls_responses.clone());
            async move { serve_http1(Box::new(handshake.await?), responses).await }
        })?;
        accept(HTTP2_PORT, serve_http2)?;
        let syslog = UdpSocket::bind((Ipv4Addr::LOCALHOST, SYSLOG_PORT)).await?;
        tokio::spawn(async move {
            let mut line = [0; 2048];
            while let Ok(length) = syslog.recv(&mut line).await {
                line[..length].clone_into(&mut last_log_line.lock().expect("no holder panics"));
            }
        });
        Result::Ok(())
    })?;
    Ok(runtime)
}

fn tls_acceptor() -> Result<TlsAcceptor> {
    let certificate = CertificateDer::from_pem_file("site.crt")?;
    let config = ServerConfig::builder_with_provider(crypto())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], PrivateKeyDer::from_pem_file("site.key")?)?;
    Ok(Arc::new(config).into())
}

/// An error closes its connection, which the client of that request then reports.
fn accept<F>(port: u16, serve: impl Fn(TcpStream) -> F + Send + 'static) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let socket = TcpSocket::new_v4()?;
    socket.set_nodelay(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    let listener = socket.listen(4096)?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    Ok(())
}

/// Splits `/KIND/N`. A query is ignored.
fn route(target: &str) -> Result<(&str, usize)> {
    let mut parts = target.split(['/', '?']).skip(1);
    Ok((parts.next().unwrap_or_default(), parts.next().unwrap_or_default().parse()?))
}

async fn serve_http1(transport: Box<dyn Transport>, responses: Responses) -> Result<()> {
    let mut connection = Connection::new(transport);
    loop {
        let path = connection.read_head().await?.to_owned();
        let (kind, size) = route(&path)?;
        if connection.header("cookie").is_some_and(|cookies| cookies != *COOKIES) {
            return Err("wrong cookies".into());
        }
        let mut body = BodyCheck::new(if kind == "upload" { size } else { 0 });
        connection.read_body(&mut body).await?;
        body.finish()?;
        connection.send(&responses.get(&path)?).await?;
        if kind == "websocket" {
            return echo_websocket(connection, size).await;
        }
        if connection.header("connection") == Some("close") {
            return Ok(());
        }
    }
}

async fn echo_websocket(mut connection: Connection, size: usize) -> Result<()> {
    let request = http1::websocket_frame(Sender::Client, size);
    let response = http1::websocket_frame(Sender::Server, size);
    loop {
        connection.read_websocket_frame(&request).await?;
        connection.send(&response).await?;
    }
}

impl Responses {
    fn get(&self, path: &str) -> Result<Bytes> {
        let mut responses = self.0.lock().expect("no holder panics");
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        if let Some(response) = responses.get(path) {
            return Ok(response.clone());
        }
        let response = Bytes::from(match route(path)? {
            ("bytes", size) => http1::message(OK, size, None),
            ("cacheable", size) => {
                http1::message(&format!("{OK}Cache-Control: max-age=3600\r\n"), size, None)
            }
            ("chunks", size) => http1::message(OK, LARGE, Some(size)),
            ("upload", _) => http1::message(OK, SMALL, None),
            ("websocket", _) => format!(
                "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
                 Sec-WebSocket-Accept: {WEBSOCKET_ACCEPT}\r\n\r\n"
            )
            .into_bytes(),
            _ => return Err("unknown path".into()),
        });
        responses.insert(path.to_owned(), response.clone());
        Ok(response)
    }
}

async fn serve_http2(stream: TcpStream) -> Result<()> {
    let mut builder = h2::server::Builder::new();
    builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
    let mut connection = builder.max_concurrent_streams(128).handshake(stream).await?;
    while let Some((request, respond)) = connection.accept().await.transpose()? {
        tokio::spawn(serve_http2_stream(request, respond));
    }
    Ok(())
}

async fn serve_http2_stream(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> Result<()> {
    let (head, mut stream) = request.into_parts();
    let (kind, size) = route(head.uri.path())?;
    let is_grpc = kind == "grpc";
    let mut body = BodyCheck::new(if is_grpc { size } else { 0 });
    read_http2_body(&mut stream, &mut body).await?;
    body.finish()?;

    let response = Response::builder().header("server", "bench");
    let response = match is_grpc {
        true => response.header("content-type", "application/grpc"),
        false => response.header("content-type", "text/html").header("content-length", size),
    };
    let mut stream = respond.send_response(response.body(())?, false)?;
    stream.send_data(Bytes::from_static(content(size)), !is_grpc)?;
    if is_grpc {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        stream.send_trailers(trailers)?;
    }
    Ok(())
}
