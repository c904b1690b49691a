//! HTTP/2 conformance (RFC 9113 and 7541), gRPC, floods and HTTP/3 (`http3.rs`). The cases are tables:
//! each gives our response and, where it differs, that of HAProxy 2.6.12.
//!
//! ```text
//! cargo build -p standfast && cargo test --test product -- http2
//! STANDFAST_COMPARE=1 cargo test …                                 the same with HAProxy
//! ```

/// Concatenates byte strings.
macro_rules! bytes {
    ($($part:expr),* $(,)?) => { [$(&$part[..]),*].concat() };
}

/// A [`Case`] that is named after its function.
macro_rules! case {
    ($test:ident) => {
        Case::new(concat!(module_path!(), "::", stringify!($test)), $test)
    };
}

mod case;
mod floods;
mod grpc;
mod http3;
mod interop;
mod messages;
mod requests;
mod responses;
mod reuse;
mod subject;
mod transcript;
mod wire;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use self::case::Case;
use self::subject::{Subject, is_haproxy};
use self::transcript::Transcript;
use self::wire::{
    ACK, END_HEADERS, GOAWAY, HEADERS, PING, PREFACE, Peer, Received, SETTINGS, WHOLE, frame,
    headers,
};

const CASES: &[Case] = &[
    case!(server_side_conforms_to_http2),
    case!(half_closed_client_receives_its_response),
    case!(pings_keep_an_idle_connection_open),
    case!(client_side_conforms_to_http2),
];

/// A case: its RFC section and name, the input, the expected result (see [`transcript`]), and HAProxy's result if it
/// differs.
pub(crate) type Row = (&'static str, Vec<u8>, &'static str, &'static str);

/// Splits a case's input: the rest is sent once everything before it has a response. Its frame type does not exist.
pub(crate) const PAUSE: &[u8] = b"\0\0\x05\xee\0\0\0\0\0pause";

/// HAProxy crashes on this case.
pub(crate) const CRASHES: &str = "dies";

pub(crate) fn main() -> ExitCode {
    let modules = [
        CASES,
        floods::CASES,
        interop::CASES,
        http3::CASES,
        http3::flow::CASES,
        http3::goaway::CASES,
        http3::admission::CASES,
        http3::resets::CASES,
        http3::retries::CASES,
        http3::tracing::CASES,
        reuse::CASES,
        grpc::CASES,
    ];
    // Most of them wait for timeouts.
    e2e::run(4, || Ok(modules.concat().into_iter().map(Case::test).collect()))
}

/// The parts of a case between its pauses.
fn parts(input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    let mut rest = input;
    while let Some(at) = rest.windows(PAUSE.len()).position(|part| part == PAUSE) {
        parts.push(&rest[..at]);
        rest = &rest[at + PAUSE.len()..];
    }
    parts.push(rest);
    parts
}

/// The expected result for the program under test.
fn expected(row: &Row) -> &'static str {
    if is_haproxy() && !row.3.is_empty() { row.3 } else { row.2 }
}

#[track_caller]
fn assert_no_failures(failures: &[String], count: usize) {
    assert!(failures.is_empty(), "{} of {count}:\n{}", failures.len(), failures.join("\n"));
}

const SERVER: &str = "
defaults
  mode http
  timeout connect 5s
  timeout client 10s
  timeout server 10s
frontend fe
  bind 127.0.0.1:PORT proto h2
  http-request reject if { path /reject }
  http-request wait-for-body time 10s if { path /body }
  http-request return status 200 content-type text/plain string \"hello\"
";

fn server_side_conforms_to_http2() {
    let subject = Subject::start("server", SERVER);
    let rows: Vec<_> = requests::rows().into_iter().chain(messages::rows()).collect();
    let mut failures = Vec::new();
    for row in &rows {
        let greeting = [frame(SETTINGS, 0, 0, b""), frame(SETTINGS, ACK, 0, b"")].concat();
        let mut peer = Peer::client(subject.port, &greeting);
        let summary = Transcript::run(&mut peer, &parts(&row.1), &[expected(row)]).summary();
        if summary != expected(row) {
            failures.push(format!("{}: {summary}, not {}", row.0, expected(row)));
        }
    }
    assert_no_failures(&failures, rows.len());
}

fn half_closed_client_receives_its_response() {
    let subject = Subject::start("finished", SERVER);
    let post = |path: &str, flags: u8| {
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "a.example"),
        ];
        let mut peer = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
        peer.send(headers(1, flags, &fields));
        peer.finish();
        let deadline = Instant::now() + Duration::from_secs(5);
        let head = peer.until(deadline, |frame| frame.kind == HEADERS).expect("a response");
        // The connection closes once no request is pending.
        while let Received::Frame(_) = peer.receive(deadline) {}
        assert!(Instant::now() < deadline);
        head.field(":status")
    };
    assert_eq!(post("/", WHOLE).as_deref(), Some("200"));
    assert_eq!(
        post("/body", END_HEADERS).as_deref(),
        Some("200"),
        "the partial body counts as complete"
    );
}

fn pings_keep_an_idle_connection_open() {
    let config =
        |more: &str| SERVER.replace("timeout client 10s", &format!("timeout client 1s{more}"));
    // Whether a client that sends only PINGs stays connected for 2 s.
    let stays = |name: &str, more: &str| {
        let subject = Subject::start(name, &config(more));
        let mut peer = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(2) {
            peer.send(frame(PING, 0, 0, [0; 8]));
            let received = peer
                .until(Instant::now() + Duration::from_millis(200), |frame| frame.kind == GOAWAY);
            if received.is_some() {
                return false;
            }
        }
        true
    };
    assert!(stays("pings", ""));
    assert!(!stays("requests", "\n  timeout http-request 1s"), "a request must arrive in time");
}

const CLIENT: &str = "
defaults
  mode http
  retries 0
  timeout connect 5s
  timeout client 10s
  timeout server 10s
listen fe
  bind 127.0.0.1:PORT
  http-reuse never
  server s 127.0.0.1:SERVER proto h2
";

/// Summarises what an HTTP/1 client receives: all statuses, and the body with its trailers. `…` follows an incomplete
/// body.
fn fetch(port: u16) -> String {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else {
        return "refused".to_owned();
    };
    let request = b"GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n\r\n";
    stream.write_all(request).expect("a write");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response);
    let (mut words, mut rest) = (Vec::new(), &*response);
    while let Some((head, after)) = rest.split_once("\r\n\r\n") {
        let status = head.split(' ').nth(1).unwrap_or_default();
        words.push(status.to_owned());
        rest = after;
        if status.starts_with('1') {
            continue;
        }
        if status == "502" {
            break;
        }
        let field = |name: &str| {
            head.lines().find_map(|line| Some(line.to_lowercase().strip_prefix(name)?.to_owned()))
        };
        let (body, whole) = match field("content-length: ") {
            Some(length) if status != "304" => {
                (after.to_owned(), length.parse() == Ok(after.len()))
            }
            None if field("transfer-encoding: ").is_some() => {
                let body = after.split("\r\n").skip(1).step_by(2).collect::<String>();
                (body, after.contains("\r\n0\r\n") || after.starts_with("0\r\n"))
            }
            _ => (after.to_owned(), true),
        };
        words.push(body.trim_matches('\0').to_owned() + if whole { "" } else { "…" });
        break;
    }
    words.join(" ")
}

fn client_side_conforms_to_http2() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("its address").port();
    let subject = Subject::start("client", &CLIENT.replace("SERVER", &port.to_string()));
    let rows = responses::rows();
    let mut failures = Vec::new();
    for row in &rows {
        if expected(row) == CRASHES {
            continue;
        }
        let (server, client) = expected(row).split_once(" | ").expect("both sides");
        let port = subject.port;
        let requests = thread::spawn(move || fetch(port));
        let Some(mut peer) = Peer::accept(&listener) else {
            failures.push(format!(
                "{}: the proxy did not connect: {}",
                row.0,
                requests.join().expect("a response")
            ));
            break;
        };
        let deadline = Instant::now() + Duration::from_secs(5);
        assert_eq!(peer.take(PREFACE.len(), deadline).as_deref(), Some(PREFACE));
        peer.send(frame(SETTINGS, 0, 0, b""));
        peer.send(frame(SETTINGS, ACK, 0, b""));
        peer.until(deadline, |frame| frame.kind == HEADERS).expect("a request");
        // The RFC does not specify whether an idle connection stays open.
        let accepted = [format!("{server} alive"), format!("{server} closed"), server.to_owned()];
        let accepted = accepted.each_ref().map(|words| words.trim_start());
        let summary = Transcript::run(&mut peer, &parts(&row.1), &accepted).summary();
        let summary = summary.trim_end_matches("alive").trim_end_matches("closed").trim_end();
        drop(peer);
        let got = requests.join().expect("a response");
        if (summary, &*got) != (server, client) {
            failures.push(format!("{}: {summary} | {got}, not {}", row.0, expected(row)));
        }
    }
    assert_no_failures(&failures, rows.len());
}
