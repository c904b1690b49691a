//! HTTP/3: client violations of RFC 9114 and 9204, a third-party HTTP/3 client with a third-party
//! HTTP/2 server behind the proxy, floods and shutdown.

pub(crate) mod admission;
pub(crate) mod flow;
pub(crate) mod parting;
pub(crate) mod repetition;
pub(crate) mod resets;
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

use crate::http2::judge;
use crate::http2::strangers::{Failures, Plan, content, serve, trailers};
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
const NOWHERE: u16 = 1;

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
struct Anybody;

impl ServerCertVerifier for Anybody {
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
    let tls = tls.dangerous().with_custom_certificate_verifier(Arc::new(Anybody));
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
enum Said {
    /// Sends these bytes on a new request stream, and finishes it if the flag is set.
    Asks(Vec<u8>, bool),
    /// Sends these bytes on a new unidirectional stream.
    Tells(Vec<u8>),
    /// Sends STOP_SENDING for the proxy's control stream.
    Stops,
}

use crate::http2::case::Case;
use Said::{Asks, Stops, Tells};

pub(crate) const CASES: &[Case] = &[
    case!(over_quic_it_keeps_to_the_rules).standfast_only(),
    case!(what_comes_over_quic_arrives_unchanged).standfast_only(),
    case!(whoever_gives_up_all_he_asks_for_is_sent_away).standfast_only(),
    case!(whoever_gives_up_what_he_has_waited_for_may_stay).standfast_only(),
    case!(a_soft_stop_ends_connections_when_their_requests_are_answered).standfast_only(),
    case!(options_of_tcp_do_no_harm).standfast_only(),
    case!(an_idle_timeout_of_0_is_none).standfast_only(),
    case!(nobody_is_refused_for_what_others_ask_in_his_name).standfast_only(),
    case!(only_who_ends_his_handshake_counts_for_the_rates_of_sessions).standfast_only(),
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
fn rows() -> Vec<(&'static str, Vec<Said>, &'static str)> {
    let get = |more: &[Field<'_>]| vec![Asks(fields(&[&GET[..], more].concat()), true)];
    let only = |all: &[Field<'_>]| vec![Asks(fields(all), true)];
    let post = |more: &[Field<'_>], rest: &[u8]| {
        vec![Asks([&fields(&[&POST[..], more].concat())[..], rest].concat(), true)]
    };
    let ask = |bytes: Vec<u8>| vec![Asks(bytes, true)];
    let tell = |bytes: &[u8]| vec![Tells(bytes.to_vec())];
    let data = frame(0, b"ab");
    let end = fields(&[("x-sum", "1")]);
    vec![
        // ---- messages
        ("4.1 a request", get(&[]), "200 alive"),
        ("4.1 data", post(&[], &data), "200 alive"),
        ("4.1 data and trailers", post(&[], &say![data, end]), "200 alive"),
        ("4.1 data after trailers", post(&[], &say![end, data]), "FRAME_UNEXPECTED"),
        ("4.1 trailers twice", post(&[], &say![end, end]), "FRAME_UNEXPECTED"),
        ("4.1 data first", ask(data.clone()), "FRAME_UNEXPECTED"),
        ("4.1 nothing", ask(Vec::new()), "REQUEST_INCOMPLETE alive"),
        ("4.1 no head", ask(frame(0x21, b"")), "REQUEST_INCOMPLETE alive"),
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
        ("6.2.1 a control stream", tell(&say![[0], frame(4, b"")]), "alive"),
        (
            "6.2.1 two of them",
            vec![Tells(say![[0], frame(4, b"")]), Tells(say![[0], frame(4, b"")])],
            "STREAM_CREATION_ERROR",
        ),
        ("6.2.1 no settings", tell(&say![[0], frame(7, b"\0")]), "MISSING_SETTINGS"),
        ("6.2.1 the other one is stopped", vec![Stops], "CLOSED_CRITICAL_STREAM"),
        ("6.2.2 a pushed stream", tell(&[1, 0]), "STREAM_CREATION_ERROR"),
        ("6.2.3 a stream that nobody knows", tell(&[0x21, 1, 2, 3]), "alive"),
        ("7.1 a frame that is cut off", ask(say![fields(&POST), [0, 9, 1]]), "FRAME_ERROR"),
        ("7.2.3 cancel_push in a request", ask(frame(3, b"\0")), "FRAME_UNEXPECTED"),
        ("7.2.4 settings in a request", ask(frame(4, b"")), "FRAME_UNEXPECTED"),
        (
            "7.2.4 settings twice",
            tell(&say![[0], frame(4, b""), frame(4, b"")]),
            "FRAME_UNEXPECTED",
        ),
        ("7.2.4.1 settings of HTTP/2", tell(&say![[0], frame(4, &[3, 1])]), "SETTINGS_ERROR"),
        ("7.2.5 a promise of a client", ask(frame(5, b"\0")), "FRAME_UNEXPECTED"),
        ("7.2.8 a frame of HTTP/2", ask(frame(6, b"")), "FRAME_UNEXPECTED"),
        ("9 a frame that nobody knows", ask(say![frame(0x21, b"x"), fields(&GET)]), "200 alive"),
        // ---- RFC 9204
        ("2.2.3 fields of a table", ask(frame(1, &[2, 0, 0x80])), "DECOMPRESSION_FAILED"),
        ("3.1 no such field", ask(frame(1, &[0, 0, 0xff, 90])), "DECOMPRESSION_FAILED"),
        ("4.3 an entry for a table", tell(&[2, 0x41, b'a', 0]), "ENCODER_STREAM_ERROR"),
        ("4.4 a table that nobody has", tell(&[3, 1]), "DECODER_STREAM_ERROR"),
    ]
}

/// The error code with which a connection was closed.
fn ending(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) => reason(close.error_code),
        error => error.to_string(),
    }
}

/// The status of a response, or the reason why there is none.
async fn answer(mut stream: quinn::RecvStream) -> Result<String, ConnectionError> {
    match stream.read_to_end(100_000).await {
        // The proxy's header block starts with the status, as a static table index or a literal.
        Ok(answer) => Ok(match answer.get(7..) {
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

async fn play(endpoint: &Endpoint, port: u16, said: &[Said]) -> String {
    let connection = connect(endpoint, port).await;
    let (mut words, mut kept) = (Vec::new(), Vec::new());
    // A last request shows whether the connection is still alive.
    for said in said.iter().chain([&Asks(fields(&GET), true)]) {
        match said {
            Asks(bytes, ends) => {
                let Ok((mut sending, hearing)) = connection.open_bi().await else { break };
                let _ = sending.write_all(bytes).await;
                if *ends {
                    let _ = sending.finish();
                }
                kept.push(sending);
                words.extend(answer(hearing).await);
            }
            Tells(bytes) => {
                if let Ok(mut sending) = connection.open_uni().await {
                    let _ = sending.write_all(bytes).await;
                    kept.push(sending);
                }
            }
            Stops => {
                if let Ok(mut control) = connection.accept_uni().await {
                    let _ = control.stop(VarInt::from_u32(0x100));
                    connection.closed().await;
                }
            }
        }
    }
    match connection.close_reason() {
        Some(error) => words.push(ending(&error)),
        None if words.pop().as_deref() == Some("200") => words.push("alive".to_owned()),
        None => words.push("no answer any more".to_owned()),
    }
    words.join(" ")
}

fn over_quic_it_keeps_to_the_rules() {
    let subject = start("http3-rules", NOWHERE);
    let rows = rows();
    let failures = run(async {
        let (endpoint, mut failures) = (endpoint(), Vec::new());
        for (name, said, expected) in &rows {
            let played =
                timeout(Duration::from_secs(10), play(&endpoint, subject.port, said)).await;
            let story = played.unwrap_or_else(|_| "no end".to_owned());
            if story != *expected {
                failures.push(format!("{name}: {story}, not {expected}"));
            }
        }
        failures
    });
    judge(&failures, rows.len());
}

// ---- interoperability -------------------------------------------------------------------------------

type Client = h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>;

async fn ask(mut client: Client, plan: Plan) -> Result<(), String> {
    let request = Request::post(format!("https://a.example/{}", plan.id)).body(()).unwrap();
    let stream = client.send_request(request).await.map_err(|error| error.to_string())?;
    let (mut sending, mut hearing) = stream.split();
    let send = async {
        let (way, mut at) = (plan.up, 0);
        while at < way.size {
            if way.breaks.is_some_and(|most| at >= most) {
                break;
            }
            let next = (at + way.step).min(way.size);
            let piece = content(plan.id, at, next);
            sending.send_data(piece).await.map_err(|error| error.to_string())?;
            at = next;
        }
        if way.breaks.is_some() {
            sending.stop_stream(h3::error::Code::H3_REQUEST_CANCELLED);
            return Ok(());
        }
        if way.trailers {
            let sent = sending.send_trailers(trailers(plan.id)).await;
            sent.map_err(|error| error.to_string())?;
        }
        sending.finish().await.map_err(|error| error.to_string())
    };
    let hear = async {
        let answer = hearing.recv_response().await.map_err(|error| error.to_string())?;
        if answer.status() == 502 && plan.down.breaks.is_some() {
            return Err("the server broke off before its head was on its way".to_owned());
        }
        if answer.status() != 200 || answer.headers()["x-id"] != plan.id.to_string() {
            return Err(format!("WRONG head: {answer:?}"));
        }
        let mut at = 0;
        while let Some(mut data) = hearing.recv_data().await.map_err(|error| error.to_string())? {
            let data = data.copy_to_bytes(data.remaining());
            if data != content(plan.id, at, at + data.len()) {
                return Err(format!("WRONG bytes after {at}"));
            }
            at += data.len();
        }
        let end = hearing.recv_trailers().await.map_err(|error| error.to_string())?;
        let sent = plan.down.trailers.then(|| trailers(plan.id));
        match plan.down.breaks {
            Some(_) => Err(format!("WRONG: ended as if it were whole, after {at} bytes")),
            None if at != plan.down.size || end != sent => {
                Err(format!("WRONG end after {at} bytes: {end:?}, not {sent:?}"))
            }
            None => Ok(()),
        }
    };
    let (sent, heard) = tokio::join!(send, hear);
    let broken = plan.up.breaks.or(plan.down.breaks).is_some();
    match sent.and(heard) {
        Ok(()) if plan.up.breaks.is_some() => Err("WRONG: an answer to half a request".to_owned()),
        Err(why) if !broken || why.contains("WRONG") => Err(why),
        _ => Ok(()),
    }
}

fn what_comes_over_quic_arrives_unchanged() {
    let failures = Failures::default();
    // This client does not support interim responses.
    let plans: Vec<_> =
        (10_000..).map(Plan::new).filter(|plan| plan.interim == 0).take(240).collect();
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let subject = start("http3-strangers", port);
        tokio::spawn(serve(listener, Arc::clone(&failures)));
        let (endpoint, mut asking) = (endpoint(), JoinSet::new());
        for plans in plans.chunks(60) {
            let connection = connect(&endpoint, subject.port).await;
            let begun = h3::client::new(h3_quinn::Connection::new(connection)).await;
            let (mut driver, client) = begun.expect("it speaks");
            tokio::spawn(async move { poll_fn(|context| driver.poll_close(context)).await });
            for plan in plans {
                let (client, plan, failures) = (client.clone(), *plan, Arc::clone(&failures));
                asking.spawn(async move {
                    let asked = timeout(Duration::from_secs(40), ask(client, plan)).await;
                    if let Err(why) = asked.unwrap_or_else(|_| Err("no end".to_owned())) {
                        failures.lock().unwrap().push(format!("{why}: {plan:?}"));
                    }
                });
            }
        }
        while asking.join_next().await.is_some() {}
    });
    let failures = std::mem::take(&mut *failures.lock().unwrap());
    judge(&failures, plans.len());
}

// ---- floods and shutdown ----------------------------------------------------------------------------

fn whoever_gives_up_all_he_asks_for_is_sent_away() {
    let subject = start("http3-resets", NOWHERE);
    let ended = run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let asking = async {
            for _ in 0..5000 {
                let Ok((mut sending, mut hearing)) = connection.open_bi().await else { break };
                let _ = sending.write_all(&fields(&POST)).await;
                let _ = sending.reset(VarInt::from_u32(0x10c));
                let _ = hearing.stop(VarInt::from_u32(0x10c));
            }
            connection.closed().await
        };
        timeout(Duration::from_secs(20), asking).await.map(|error| ending(&error))
    });
    assert_eq!(ended.as_deref(), Ok("EXCESSIVE_LOAD"));
}

fn whoever_gives_up_what_he_has_waited_for_may_stay() {
    let subject = start("http3-deadlines", NOWHERE);
    let post = [
        (":method", "POST"),
        (":scheme", "https"),
        (":path", "/body"),
        (":authority", "a.example"),
    ];
    let ended = run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let asking = async {
            for _ in 0..15 {
                let mut streams = Vec::new();
                for _ in 0..90 {
                    let Ok((mut sending, hearing)) = connection.open_bi().await else { return };
                    let _ = sending.write_all(&fields(&post)).await;
                    streams.push((sending, hearing));
                }
                tokio::time::sleep(Duration::from_millis(150)).await;
                for (mut sending, mut hearing) in streams {
                    let _ = sending.reset(VarInt::from_u32(0x10c));
                    let _ = hearing.stop(VarInt::from_u32(0x10c));
                }
            }
        };
        timeout(Duration::from_secs(30), asking).await.expect("room for streams");
        connection.close_reason().map(|error| ending(&error))
    });
    assert_eq!(ended, None);
}

/// How many datagrams of 50 new clients reach another socket that is bound to the same port.
fn others_hear(port: u16) -> usize {
    let address: SocketAddr = ([127, 0, 0, 1], port).into();
    let other = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
    other.set_reuse_port(true).expect("a socket");
    other.bind(&address.into()).expect("the port is shared");
    let other = UdpSocket::from(other);
    other.set_read_timeout(Some(Duration::from_millis(500))).expect("a socket");
    for _ in 0..50 {
        let client = UdpSocket::bind("127.0.0.1:0").expect("a port");
        client.send_to(b"hello", address).expect("somebody listens");
    }
    (0..50).take_while(|_| other.recv(&mut [0; 9]).is_ok()).count()
}

fn a_soft_stop_ends_connections_when_their_requests_are_answered() {
    let mut subject = start("http3-stop", NOWHERE);
    let (answered, ended) = run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let (mut sending, hearing) = connection.open_bi().await.expect("a stream");
        sending.write_all(&fields(&POST)).await.expect("it reads");
        // The server's control stream carries SETTINGS, and later GOAWAY.
        let mut control = connection.accept_uni().await.expect("a control stream");
        let mut room = [0; 64];
        control.read(&mut room).await.expect("settings");
        subject.stop_softly();
        let heard = timeout(Duration::from_secs(10), control.read(&mut room)).await;
        assert!(matches!(heard, Ok(Ok(Some(_)))) && room[0] == 7, "no GOAWAY: {heard:?}");
        // The shared socket closes once the connection has its own, which may be after the GOAWAY.
        let is_closed = (0..10).any(|_| others_hear(subject.port) == 50);
        assert!(is_closed, "datagrams for who listens now");
        sending.write_all(&frame(0, b"ab")).await.expect("it still reads");
        sending.finish().expect("the end");
        let answered = answer(hearing).await;
        let ended = timeout(Duration::from_secs(10), connection.closed()).await;
        // The last GOAWAY names the first stream that was not served.
        let last = control.read(&mut room).await.ok().flatten().map(|length| &room[..length]);
        assert!(matches!(last, Some([7, .., 1, 4])), "no last GOAWAY: {last:?}");
        (answered, ended.map(|error| ending(&error)))
    });
    assert_eq!(answered.ok().as_deref(), Some("200"));
    assert_eq!(ended.as_deref(), Ok("NO_ERROR"));
    assert!(subject.ends());
}

fn options_of_tcp_do_no_harm() {
    let config = CONFIG.replace("PORT crt PEM", "PORT crt PEM tfo defer-accept mss 1400 tcp-ut 3s");
    let subject = start_with("http3-tcp", &config, NOWHERE);
    assert_eq!(run(async { play(&endpoint(), subject.port, &[]).await }), "alive");
}

fn an_idle_timeout_of_0_is_none() {
    let config = format!("global\n  tune.quic.frontend.max-idle-timeout 0{CONFIG}");
    let subject = start_with("http3-idle", &config, NOWHERE);
    assert_eq!(run(async { play(&endpoint(), subject.port, &[]).await }), "alive");
}

fn nobody_is_refused_for_what_others_ask_in_his_name() {
    let rules = "
  stick-table type ip size 10 expire 60s store conn_cnt
  tcp-request connection track-sc0 src
  tcp-request connection reject if { sc0_conn_cnt gt 4 }
  http-request";
    let config = CONFIG.replacen("\n  http-request", rules, 1);
    is_served_after_forgeries(&start_with("http3-forged", &config, NOWHERE));
}

fn only_who_ends_his_handshake_counts_for_the_rates_of_sessions() {
    let config = format!("global\n  stats socket 127.0.0.1:PORT{CONFIG}");
    // The runtime API gets the TCP port, so that the readiness probe does not count as a session.
    let config = config.replace("  bind 127.0.0.1:PORT ssl crt PEM alpn h2\n", "");
    let subject = start_with("http3-rates", &config, NOWHERE);
    is_served_after_forgeries(&subject);
    let mut api = TcpStream::connect(("127.0.0.1", subject.port)).expect("it listens");
    api.write_all(b"show info\n").expect("it reads");
    let said = io::read_to_string(api).expect("an answer");
    assert!(said.contains("MaxSessRate: 1\n") && said.contains("MaxSslRate: 1\n"), "{said}");
}

fn is_served_after_forgeries(subject: &Subject) {
    run(async {
        // Replay the Initial packets of clients that never receive a response.
        let nobody = UdpSocket::bind("127.0.0.1:0").expect("a port");
        nobody.set_read_timeout(Some(Duration::from_secs(5))).expect("a socket");
        let address = nobody.local_addr().expect("its address");
        let endpoint = endpoint();
        let mut known = HashSet::new();
        while known.len() < 9 {
            let _connecting = endpoint.connect(address, "www.example.test").expect("a name");
            let nobody = nobody.try_clone().expect("a socket");
            #[expect(clippy::disallowed_methods, reason = "a test may panic")]
            let first = tokio::task::spawn_blocking(move || {
                let mut room = [0; 2000];
                let length = nobody.recv(&mut room).expect("a datagram");
                room[..length].to_vec()
            });
            let first = first.await.expect("a datagram");
            // The destination connection ID that the client has chosen.
            if known.insert(first[6..14].to_vec()) {
                let forged = UdpSocket::bind("127.0.0.1:0").expect("a port");
                forged.send_to(&first, ("127.0.0.1", subject.port)).expect("it listens");
            }
        }
        assert_eq!(play(&endpoint, subject.port, &[]).await, "alive");
    });
}
