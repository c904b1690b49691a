//! HTTP/3: client violations of RFC 9114 and 9204, a third-party HTTP/3 client with a third-party
//! HTTP/2 server behind the proxy, floods and shutdown.

pub(crate) mod admission;
pub(crate) mod flow;
pub(crate) mod goaway;
pub(crate) mod resets;
pub(crate) mod retries;
pub(crate) mod tracing;

use std::collections::HashSet;
use std::fs;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http_types::Request;
use lab::journal::wait_until;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, ReadError, VarInt};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::http2::assert_no_failures;
use crate::http2::interop::{Failures, Plan, content, serve, trailers};
use crate::http2::subject::{FILES, Subject};
use crate::http2::wire::Field;

const CONFIG: &str = "
defaults
  mode http
  retries 0
  timeout connect 5s
  timeout client 10s
  timeout server 10s
frontend fe
  bind 127.0.0.1:PORT ssl crt PEM alpn h2
  bind quic4@127.0.0.1:PORT crt PEM
  http-request wait-for-body time 10s if { path /body }
  http-request return status 200 content-type text/plain string \"hello\" unless { path_reg ^/[0-9]+$ }
  default_backend be
backend be
  server s 127.0.0.1:SERVER proto h2
";

/// A port without a listener.
const CLOSED_PORT: u16 = 1;

fn start(name: &str, server: u16) -> Subject {
    start_with(name, CONFIG, server)
}

/// A file with a key and its certificate.
static PEM: LazyLock<String> = LazyLock::new(|| {
    let path = format!("{FILES}/http3.pem");
    let text =
        [include_str!("../balancing/tls/key.pem"), include_str!("../balancing/tls/cert.pem")];
    fs::write(&path, text.concat()).expect("a file");
    path
});

fn start_with(name: &str, config: &str, server: u16) -> Subject {
    start_under(name, config, server, "true")
}

fn start_under(name: &str, config: &str, server: u16, limits: &str) -> Subject {
    let config = config.replace("PEM", &PEM).replace("SERVER", &server.to_string());
    let subject = Subject::start_under(name, &config, limits);
    // The UDP socket may be bound after the TCP listener.
    let local = format!(":{:04X} ", subject.port);
    let is_bound = || {
        let sockets = fs::read_to_string("/proc/thread-self/net/udp").ok()?;
        sockets.contains(&local).then_some(())
    };
    wait_until(Duration::from_secs(20), is_bound).expect("a QUIC listener");
    subject
}

/// A verifier that accepts any certificate.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}

fn client_config() -> ClientConfig {
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let tls = tls.with_protocol_versions(&[&rustls::version::TLS13]).expect("a version");
    let tls = tls.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
    let mut tls = tls.with_no_client_auth();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).expect("a cipher")))
}

fn endpoint() -> Endpoint {
    let mut endpoint =
        Endpoint::client("127.0.0.1:0".parse().expect("an address")).expect("a port");
    endpoint.set_default_client_config(client_config());
    endpoint
}

async fn connect(endpoint: &Endpoint, port: u16) -> Connection {
    let to = ([127, 0, 0, 1], port).into();
    endpoint.connect(to, "www.example.test").expect("a name").await.expect("a handshake")
}

fn run<T>(what: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(what)
}

// ---- rules ------------------------------------------------------------------------------------------

/// The names of the error codes from 0x100 (HTTP/3) and from 0x200 (QPACK).
const REASONS: [&[&str]; 2] = [
    &[
        "NO_ERROR",
        "GENERAL_PROTOCOL_ERROR",
        "INTERNAL_ERROR",
        "STREAM_CREATION_ERROR",
        "CLOSED_CRITICAL_STREAM",
        "FRAME_UNEXPECTED",
        "FRAME_ERROR",
        "EXCESSIVE_LOAD",
        "ID_ERROR",
        "SETTINGS_ERROR",
        "MISSING_SETTINGS",
        "REQUEST_REJECTED",
        "REQUEST_CANCELLED",
        "REQUEST_INCOMPLETE",
        "MESSAGE_ERROR",
    ],
    &["DECOMPRESSION_FAILED", "ENCODER_STREAM_ERROR", "DECODER_STREAM_ERROR"],
];

fn reason(code: VarInt) -> String {
    let code = code.into_inner() as usize;
    let known = (code >> 8).checked_sub(1).and_then(|family| REASONS.get(family)?.get(code & 0xff));
    known.map_or_else(|| format!("{code:#x}"), |name| (*name).to_owned())
}

/// A step of the client.
#[derive(Clone, Debug)]
enum Step {
    /// Sends these bytes on a new request stream, and finishes it if the flag is set.
    OpenRequest(Vec<u8>, bool),
    /// Sends these bytes on a new unidirectional stream.
    OpenUni(Vec<u8>),
    /// Sends STOP_SENDING for the proxy's control stream.
    StopControl,
}

use crate::http2::case::Case;
use Step::{OpenRequest, OpenUni, StopControl};

pub(crate) const CASES: &[Case] = &[
    case!(server_conforms_to_http3_and_qpack).standfast_only(),
    case!(messages_over_quic_arrive_unchanged).standfast_only(),
    case!(client_that_resets_every_request_is_disconnected).standfast_only(),
    case!(resets_after_a_wait_are_not_a_flood).standfast_only(),
    case!(soft_stop_closes_connections_after_their_responses).standfast_only(),
    case!(tcp_bind_options_are_ignored).standfast_only(),
    case!(idle_timeout_0_disables_the_timeout).standfast_only(),
    case!(spoofed_initial_packets_do_not_count_against_a_client).standfast_only(),
    case!(only_completed_handshakes_count_for_session_rates).standfast_only(),
];

fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = 0x4000 | payload.len() as u16;
    [&[kind][..], &length.to_be_bytes(), payload].concat()
}

/// A HEADERS frame with literal names and values.
fn fields(fields: &[Field<'_>]) -> Vec<u8> {
    let text = |bits: u32, flags: u8, text: &str| {
        let most = (1 << bits) - 1;
        let length = match text.len().checked_sub(most) {
            None => vec![flags | text.len() as u8],
            Some(rest) => vec![flags | most as u8, rest as u8 | 0x80, (rest >> 7) as u8],
        };
        [&length[..], text.as_bytes()].concat()
    };
    let each = fields.iter().flat_map(|(name, value)| [text(3, 0x20, name), text(7, 0, value)]);
    frame(1, &[vec![0, 0], each.collect::<Vec<_>>().concat()].concat())
}

const GET: [Field<'_>; 4] =
    [(":method", "GET"), (":scheme", "https"), (":path", "/"), (":authority", "a.example")];
/// The proxy responds once the body is complete.
const POST: [Field<'_>; 4] =
    [(":method", "POST"), (":scheme", "https"), (":path", "/body"), (":authority", "a.example")];

/// Each row has the RFC section and name, the client's steps, and the expected result: a status or reset code for each
/// request, then `alive` or the connection's error code.
fn rows() -> Vec<(&'static str, Vec<Step>, &'static str)> {
    let get = |more: &[Field<'_>]| vec![OpenRequest(fields(&[&GET[..], more].concat()), true)];
    let only = |all: &[Field<'_>]| vec![OpenRequest(fields(all), true)];
    let post = |more: &[Field<'_>], rest: &[u8]| {
        vec![OpenRequest([&fields(&[&POST[..], more].concat())[..], rest].concat(), true)]
    };
    let raw = |bytes: Vec<u8>| vec![OpenRequest(bytes, true)];
    let uni = |bytes: &[u8]| vec![OpenUni(bytes.to_vec())];
    let data = frame(0, b"ab");
    let end = fields(&[("x-sum", "1")]);
    vec![
        // ---- messages
        ("4.1 a request", get(&[]), "200 alive"),
        ("4.1 data", post(&[], &data), "200 alive"),
        ("4.1 data and trailers", post(&[], &bytes![data, end]), "200 alive"),
        ("4.1 data after trailers", post(&[], &bytes![end, data]), "FRAME_UNEXPECTED"),
        ("4.1 trailers twice", post(&[], &bytes![end, end]), "FRAME_UNEXPECTED"),
        ("4.1 data first", raw(data.clone()), "FRAME_UNEXPECTED"),
        ("4.1 nothing", raw(Vec::new()), "REQUEST_INCOMPLETE alive"),
        ("4.1 no head", raw(frame(0x21, b"")), "REQUEST_INCOMPLETE alive"),
        (
            "4.1.2 less than the length says",
            post(&[("content-length", "3")], &data),
            "MESSAGE_ERROR alive",
        ),
        (
            "4.1.2 more than the length says",
            post(&[("content-length", "1")], &data),
            "MESSAGE_ERROR alive",
        ),
        ("4.1.2 as much as the length says", post(&[("content-length", "2")], &data), "200 alive"),
        ("4.1.2 a length, and no data", get(&[("content-length", "2")]), "MESSAGE_ERROR alive"),
        ("4.2 an upper case name", get(&[("X-Own", "1")]), "MESSAGE_ERROR alive"),
        ("4.2 a space in a name", get(&[("x own", "1")]), "MESSAGE_ERROR alive"),
        ("4.2 no name", get(&[("", "1")]), "MESSAGE_ERROR alive"),
        ("4.2 a line end in a value", get(&[("x-own", "1\r\nx: 2")]), "MESSAGE_ERROR alive"),
        ("4.2 connection", get(&[("connection", "close")]), "MESSAGE_ERROR alive"),
        ("4.2 keep-alive", get(&[("keep-alive", "1")]), "MESSAGE_ERROR alive"),
        ("4.2 proxy-connection", get(&[("proxy-connection", "close")]), "MESSAGE_ERROR alive"),
        ("4.2 transfer-encoding", get(&[("transfer-encoding", "chunked")]), "MESSAGE_ERROR alive"),
        ("4.2 upgrade", get(&[("upgrade", "h2c")]), "MESSAGE_ERROR alive"),
        ("4.2 te: trailers", get(&[("te", "trailers")]), "200 alive"),
        ("4.2 te: gzip", get(&[("te", "gzip")]), "MESSAGE_ERROR alive"),
        ("4.2.2 a head that is too large", get(&[("x-own", &"x".repeat(16000))]), "400 alive"),
        ("4.3 an unknown pseudo field", get(&[(":own", "1")]), "MESSAGE_ERROR alive"),
        ("4.3 a pseudo field of responses", get(&[(":status", "200")]), "MESSAGE_ERROR alive"),
        (
            "4.3 a pseudo field after others",
            only(&[GET[0], GET[1], GET[3], ("x-own", "1"), GET[2]]),
            "MESSAGE_ERROR alive",
        ),
        (
            "4.3 a pseudo field in trailers",
            post(&[], &fields(&[(":path", "/")])),
            "MESSAGE_ERROR alive",
        ),
        ("4.3.1 no method", only(&GET[1..]), "MESSAGE_ERROR alive"),
        ("4.3.1 no scheme", only(&[GET[0], GET[2], GET[3]]), "MESSAGE_ERROR alive"),
        ("4.3.1 no path", only(&[GET[0], GET[1], GET[3]]), "MESSAGE_ERROR alive"),
        ("4.3.1 no host", only(&GET[..3]), "MESSAGE_ERROR alive"),
        ("4.3.1 two methods", get(&[GET[0]]), "MESSAGE_ERROR alive"),
        ("4.3.1 two paths", get(&[GET[2]]), "MESSAGE_ERROR alive"),
        (
            "4.3.1 an empty path",
            only(&[GET[0], GET[1], (":path", ""), GET[3]]),
            "MESSAGE_ERROR alive",
        ),
        (
            "4.3.1 an empty host",
            only(&[GET[0], GET[1], GET[2], (":authority", "")]),
            "MESSAGE_ERROR alive",
        ),
        ("4.3.1 host alone", only(&[GET[0], GET[1], GET[2], ("host", "a.example")]), "200 alive"),
        ("4.3.1 host as well", get(&[("host", "a.example")]), "200 alive"),
        ("4.3.1 another host", get(&[("host", "b.example")]), "MESSAGE_ERROR alive"),
        (
            "4.4 a tunnel with a path",
            only(&[(":method", "CONNECT"), GET[2], GET[3]]),
            "MESSAGE_ERROR alive",
        ),
        // ---- streams and frames
        ("6.2.1 a control stream", uni(&bytes![[0], frame(4, b"")]), "alive"),
        (
            "6.2.1 two control streams",
            vec![OpenUni(bytes![[0], frame(4, b"")]), OpenUni(bytes![[0], frame(4, b"")])],
            "STREAM_CREATION_ERROR",
        ),
        ("6.2.1 no settings", uni(&bytes![[0], frame(7, b"\0")]), "MISSING_SETTINGS"),
        (
            "6.2.1 the server's control stream is stopped",
            vec![StopControl],
            "CLOSED_CRITICAL_STREAM",
        ),
        ("6.2.2 a pushed stream", uni(&[1, 0]), "STREAM_CREATION_ERROR"),
        ("6.2.3 an unknown stream type", uni(&[0x21, 1, 2, 3]), "alive"),
        ("7.1 a frame that is cut off", raw(bytes![fields(&POST), [0, 9, 1]]), "FRAME_ERROR"),
        ("7.2.3 cancel_push in a request", raw(frame(3, b"\0")), "FRAME_UNEXPECTED"),
        ("7.2.4 settings in a request", raw(frame(4, b"")), "FRAME_UNEXPECTED"),
        (
            "7.2.4 settings twice",
            uni(&bytes![[0], frame(4, b""), frame(4, b"")]),
            "FRAME_UNEXPECTED",
        ),
        ("7.2.4.1 settings of HTTP/2", uni(&bytes![[0], frame(4, &[3, 1])]), "SETTINGS_ERROR"),
        ("7.2.5 a promise of a client", raw(frame(5, b"\0")), "FRAME_UNEXPECTED"),
        ("7.2.8 a frame of HTTP/2", raw(frame(6, b"")), "FRAME_UNEXPECTED"),
        ("9 an unknown frame type", raw(bytes![frame(0x21, b"x"), fields(&GET)]), "200 alive"),
        // ---- RFC 9204
        ("2.2.3 fields of a table", raw(frame(1, &[2, 0, 0x80])), "DECOMPRESSION_FAILED"),
        ("3.1 no such field", raw(frame(1, &[0, 0, 0xff, 90])), "DECOMPRESSION_FAILED"),
        ("4.3 an entry for a table", uni(&[2, 0x41, b'a', 0]), "ENCODER_STREAM_ERROR"),
        ("4.4 an increment without a dynamic table", uni(&[3, 1]), "DECODER_STREAM_ERROR"),
    ]
}

/// The error code with which a connection was closed.
fn close_code(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) => reason(close.error_code),
        error => error.to_string(),
    }
}

/// The status of a response, or the reason why there is none.
async fn read_status(mut stream: quinn::RecvStream) -> Result<String, ConnectionError> {
    match stream.read_to_end(100_000).await {
        // The proxy's header block starts with the status, as a static table index or a literal.
        Ok(response) => Ok(match response.get(7..) {
            Some([0xd9, ..]) => "200".to_owned(),
            Some([0xff, 4, ..]) => "400".to_owned(),
            Some([0xff, 6, ..]) => "421".to_owned(),
            other => format!("{other:x?}"),
        }),
        Err(quinn::ReadToEndError::Read(ReadError::Reset(code))) => Ok(reason(code)),
        Err(quinn::ReadToEndError::Read(ReadError::ConnectionLost(error))) => Err(error),
        Err(error) => Ok(error.to_string()),
    }
}

async fn run_steps(endpoint: &Endpoint, port: u16, steps: &[Step]) -> String {
    let connection = connect(endpoint, port).await;
    let (mut words, mut kept) = (Vec::new(), Vec::new());
    // A last request shows whether the connection is still alive.
    for step in steps.iter().chain([&OpenRequest(fields(&GET), true)]) {
        match step {
            OpenRequest(bytes, ends) => {
                let Ok((mut send_stream, recv_stream)) = connection.open_bi().await else { break };
                let _ = send_stream.write_all(bytes).await;
                if *ends {
                    let _ = send_stream.finish();
                }
                kept.push(send_stream);
                words.extend(read_status(recv_stream).await);
            }
            OpenUni(bytes) => {
                if let Ok(mut send_stream) = connection.open_uni().await {
                    let _ = send_stream.write_all(bytes).await;
                    kept.push(send_stream);
                }
            }
            StopControl => {
                if let Ok(mut control) = connection.accept_uni().await {
                    let _ = control.stop(VarInt::from_u32(0x100));
                    connection.closed().await;
                }
            }
        }
    }
    match connection.close_reason() {
        Some(error) => words.push(close_code(&error)),
        None if words.pop().as_deref() == Some("200") => words.push("alive".to_owned()),
        None => words.push("no further response".to_owned()),
    }
    words.join(" ")
}

fn server_conforms_to_http3_and_qpack() {
    let subject = start("http3-rules", CLOSED_PORT);
    let rows = rows();
    let failures = run(async {
        let (endpoint, mut failures) = (endpoint(), Vec::new());
        for (name, steps, expected) in &rows {
            let result =
                timeout(Duration::from_secs(10), run_steps(&endpoint, subject.port, steps)).await;
            let summary = result.unwrap_or_else(|_| "timeout".to_owned());
            if summary != *expected {
                failures.push(format!("{name}: {summary}, not {expected}"));
            }
        }
        failures
    });
    assert_no_failures(&failures, rows.len());
}

// ---- interoperability -------------------------------------------------------------------------------

type Client = h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>;

async fn send_request(mut client: Client, plan: Plan) -> Result<(), String> {
    let request = Request::post(format!("https://a.example/{}", plan.id)).body(()).unwrap();
    let stream = client.send_request(request).await.map_err(|error| error.to_string())?;
    let (mut send_stream, mut recv_stream) = stream.split();
    let send = async {
        let (direction, mut at) = (plan.up, 0);
        while at < direction.size {
            if direction.reset_after.is_some_and(|most| at >= most) {
                break;
            }
            let next = (at + direction.step).min(direction.size);
            let piece = content(plan.id, at, next);
            send_stream.send_data(piece).await.map_err(|error| error.to_string())?;
            at = next;
        }
        if direction.reset_after.is_some() {
            send_stream.stop_stream(h3::error::Code::H3_REQUEST_CANCELLED);
            return Ok(());
        }
        if direction.trailers {
            let sent = send_stream.send_trailers(trailers(plan.id)).await;
            sent.map_err(|error| error.to_string())?;
        }
        send_stream.finish().await.map_err(|error| error.to_string())
    };
    let receive = async {
        let response = recv_stream.recv_response().await.map_err(|error| error.to_string())?;
        if response.status() == 502 && plan.down.reset_after.is_some() {
            return Err("the server reset the stream before its head was forwarded".to_owned());
        }
        if response.status() != 200 || response.headers()["x-id"] != plan.id.to_string() {
            return Err(format!("WRONG head: {response:?}"));
        }
        let mut at = 0;
        while let Some(mut data) =
            recv_stream.recv_data().await.map_err(|error| error.to_string())?
        {
            let data = data.copy_to_bytes(data.remaining());
            if data != content(plan.id, at, at + data.len()) {
                return Err(format!("WRONG bytes after {at}"));
            }
            at += data.len();
        }
        let end = recv_stream.recv_trailers().await.map_err(|error| error.to_string())?;
        let sent = plan.down.trailers.then(|| trailers(plan.id));
        match plan.down.reset_after {
            Some(_) => Err(format!("WRONG: ended as if it were whole, after {at} bytes")),
            None if at != plan.down.size || end != sent => {
                Err(format!("WRONG end after {at} bytes: {end:?}, not {sent:?}"))
            }
            None => Ok(()),
        }
    };
    let (sent, received) = tokio::join!(send, receive);
    let broken = plan.up.reset_after.or(plan.down.reset_after).is_some();
    match sent.and(received) {
        Ok(()) if plan.up.reset_after.is_some() => {
            Err("WRONG: a response to half a request".to_owned())
        }
        Err(why) if !broken || why.contains("WRONG") => Err(why),
        _ => Ok(()),
    }
}

fn messages_over_quic_arrive_unchanged() {
    let failures = Failures::default();
    // This client does not support interim responses.
    let plans: Vec<_> =
        (10_000..).map(Plan::new).filter(|plan| plan.interim == 0).take(240).collect();
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let subject = start("http3-interop", port);
        tokio::spawn(serve(listener, Arc::clone(&failures)));
        let (endpoint, mut requests) = (endpoint(), JoinSet::new());
        for plans in plans.chunks(60) {
            let connection = connect(&endpoint, subject.port).await;
            let handshake = h3::client::new(h3_quinn::Connection::new(connection)).await;
            let (mut driver, client) = handshake.expect("a handshake");
            tokio::spawn(async move { poll_fn(|context| driver.poll_close(context)).await });
            for plan in plans {
                let (client, plan, failures) = (client.clone(), *plan, Arc::clone(&failures));
                requests.spawn(async move {
                    let result = timeout(Duration::from_secs(40), send_request(client, plan)).await;
                    if let Err(why) = result.unwrap_or_else(|_| Err("timeout".to_owned())) {
                        failures.lock().unwrap().push(format!("{why}: {plan:?}"));
                    }
                });
            }
        }
        while requests.join_next().await.is_some() {}
    });
    let failures = std::mem::take(&mut *failures.lock().unwrap());
    assert_no_failures(&failures, plans.len());
}

// ---- floods and shutdown ----------------------------------------------------------------------------

fn client_that_resets_every_request_is_disconnected() {
    let subject = start("http3-resets", CLOSED_PORT);
    let ended = run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let requests = async {
            for _ in 0..5000 {
                let Ok((mut send_stream, mut recv_stream)) = connection.open_bi().await else {
                    break;
                };
                let _ = send_stream.write_all(&fields(&POST)).await;
                let _ = send_stream.reset(VarInt::from_u32(0x10c));
                let _ = recv_stream.stop(VarInt::from_u32(0x10c));
            }
            connection.closed().await
        };
        timeout(Duration::from_secs(20), requests).await.map(|error| close_code(&error))
    });
    assert_eq!(ended.as_deref(), Ok("EXCESSIVE_LOAD"));
}

fn resets_after_a_wait_are_not_a_flood() {
    let subject = start("http3-deadlines", CLOSED_PORT);
    let post = [
        (":method", "POST"),
        (":scheme", "https"),
        (":path", "/body"),
        (":authority", "a.example"),
    ];
    let ended = run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let requests = async {
            for _ in 0..15 {
                let mut streams = Vec::new();
                for _ in 0..90 {
                    let Ok((mut send_stream, recv_stream)) = connection.open_bi().await else {
                        return;
                    };
                    let _ = send_stream.write_all(&fields(&post)).await;
                    streams.push((send_stream, recv_stream));
                }
                tokio::time::sleep(Duration::from_millis(150)).await;
                for (mut send_stream, mut recv_stream) in streams {
                    let _ = send_stream.reset(VarInt::from_u32(0x10c));
                    let _ = recv_stream.stop(VarInt::from_u32(0x10c));
                }
            }
        };
        timeout(Duration::from_secs(30), requests).await.expect("enough stream credit");
        connection.close_reason().map(|error| close_code(&error))
    });
    assert_eq!(ended, None);
}

/// How many datagrams of 50 new clients reach another socket that is bound to the same port.
fn count_received_by_other_socket(port: u16) -> usize {
    let address: SocketAddr = ([127, 0, 0, 1], port).into();
    let other = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
    other.set_reuse_port(true).expect("a socket");
    other.bind(&address.into()).expect("the port is shared");
    let other = UdpSocket::from(other);
    other.set_read_timeout(Some(Duration::from_millis(500))).expect("a socket");
    for _ in 0..50 {
        let client = UdpSocket::bind("127.0.0.1:0").expect("a port");
        client.send_to(b"hello", address).expect("a send");
    }
    (0..50).take_while(|_| other.recv(&mut [0; 9]).is_ok()).count()
}

fn soft_stop_closes_connections_after_their_responses() {
    let mut subject = start("http3-stop", CLOSED_PORT);
    let (status, ended) = run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
        send_stream.write_all(&fields(&POST)).await.expect("a write");
        // The server's control stream carries SETTINGS, and later GOAWAY.
        let mut control = connection.accept_uni().await.expect("a control stream");
        let mut buffer = [0; 64];
        control.read(&mut buffer).await.expect("settings");
        subject.soft_stop();
        let received = timeout(Duration::from_secs(10), control.read(&mut buffer)).await;
        assert!(matches!(received, Ok(Ok(Some(_)))) && buffer[0] == 7, "no GOAWAY: {received:?}");
        // The shared socket closes once the connection has its own, which may be after the GOAWAY.
        let is_closed = (0..10).any(|_| count_received_by_other_socket(subject.port) == 50);
        assert!(is_closed, "new clients do not reach the new listener");
        send_stream.write_all(&frame(0, b"ab")).await.expect("a write");
        send_stream.finish().expect("the end");
        let status = read_status(recv_stream).await;
        let ended = timeout(Duration::from_secs(10), connection.closed()).await;
        // The last GOAWAY names the first stream that was not served.
        let last = control.read(&mut buffer).await.ok().flatten().map(|length| &buffer[..length]);
        assert!(matches!(last, Some([7, .., 1, 4])), "no last GOAWAY: {last:?}");
        (status, ended.map(|error| close_code(&error)))
    });
    assert_eq!(status.ok().as_deref(), Some("200"));
    assert_eq!(ended.as_deref(), Ok("NO_ERROR"));
    assert!(subject.wait_exit());
}

fn tcp_bind_options_are_ignored() {
    let config = CONFIG.replace("PORT crt PEM", "PORT crt PEM tfo defer-accept mss 1400 tcp-ut 3s");
    let subject = start_with("http3-tcp", &config, CLOSED_PORT);
    assert_eq!(run(async { run_steps(&endpoint(), subject.port, &[]).await }), "alive");
}

fn idle_timeout_0_disables_the_timeout() {
    let config = format!("global\n  tune.quic.frontend.max-idle-timeout 0{CONFIG}");
    let subject = start_with("http3-idle", &config, CLOSED_PORT);
    assert_eq!(run(async { run_steps(&endpoint(), subject.port, &[]).await }), "alive");
}

fn spoofed_initial_packets_do_not_count_against_a_client() {
    let rules = "
  stick-table type ip size 10 expire 60s store conn_cnt
  tcp-request connection track-sc0 src
  tcp-request connection reject if { sc0_conn_cnt gt 4 }
  http-request";
    let config = CONFIG.replacen("\n  http-request", rules, 1);
    assert_served_after_spoofing(&start_with("http3-forged", &config, CLOSED_PORT));
}

fn only_completed_handshakes_count_for_session_rates() {
    let config = format!("global\n  stats socket 127.0.0.1:PORT{CONFIG}");
    // The runtime API gets the TCP port, so that the readiness probe does not count as a session.
    let config = config.replace("  bind 127.0.0.1:PORT ssl crt PEM alpn h2\n", "");
    let subject = start_with("http3-rates", &config, CLOSED_PORT);
    assert_served_after_spoofing(&subject);
    let mut api = TcpStream::connect(("127.0.0.1", subject.port)).expect("a listening proxy");
    api.write_all(b"show info\n").expect("a write");
    let info = io::read_to_string(api).expect("a response");
    assert!(info.contains("MaxSessRate: 1\n") && info.contains("MaxSslRate: 1\n"), "{info}");
}

fn assert_served_after_spoofing(subject: &Subject) {
    run(async {
        // Replay the Initial packets of clients that never receive a response.
        let sink = UdpSocket::bind("127.0.0.1:0").expect("a port");
        sink.set_read_timeout(Some(Duration::from_secs(5))).expect("a socket");
        let address = sink.local_addr().expect("its address");
        let endpoint = endpoint();
        let mut known = HashSet::new();
        while known.len() < 9 {
            let _connecting = endpoint.connect(address, "www.example.test").expect("a name");
            let sink = sink.try_clone().expect("a socket");
            #[expect(clippy::disallowed_methods, reason = "a test may panic")]
            let first = tokio::task::spawn_blocking(move || {
                let mut buffer = [0; 2000];
                let length = sink.recv(&mut buffer).expect("a datagram");
                buffer[..length].to_vec()
            });
            let first = first.await.expect("a datagram");
            // The destination connection ID that the client has chosen.
            if known.insert(first[6..14].to_vec()) {
                let forged = UdpSocket::bind("127.0.0.1:0").expect("a port");
                forged.send_to(&first, ("127.0.0.1", subject.port)).expect("a listening proxy");
            }
        }
        assert_eq!(run_steps(&endpoint, subject.port, &[]).await, "alive");
    });
}
