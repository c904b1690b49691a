//! Flooding clients: the proxy's memory and CPU use stay bounded, and other clients are still
//! served.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::http2::case::Case;
use crate::http2::subject::Subject;
use crate::http2::wire::{
    CONTINUATION, DATA, END_HEADERS, GOAWAY, HEADERS, PING, PRIORITY, Peer, RST_STREAM, SETTINGS,
    WHOLE, WINDOW_UPDATE, block, frame, headers, number, setting,
};

pub(crate) const CASES: &[Case] = &[
    case!(floods_do_not_affect_other_clients).exclusive(),
    case!(resets_after_a_wait_are_not_a_flood),
    case!(stream_reset_by_a_provoked_error_reaches_no_server),
    case!(unread_responses_use_little_memory),
    case!(rules_buffer_little_when_a_connection_has_many_uploads),
    case!(abortonclose_does_not_read_a_queued_upload).standfast_only(),
    case!(client_that_never_reads_is_disconnected),
    case!(sending_does_not_extend_the_timeout_of_a_client_that_never_reads).standfast_only(),
    case!(connection_is_not_idle_while_the_kernel_sends_a_response).standfast_only(),
    case!(client_that_sent_goaway_receives_the_whole_response).standfast_only(),
    case!(streams_waiting_for_the_connection_window_do_not_time_out).standfast_only(),
    case!(local_responses_waiting_for_the_connection_window_do_not_time_out).standfast_only(),
];

const CONFIG: &str = "
global
  nbthread 1
defaults
  mode http
  timeout connect 5s
  timeout client 20s
  timeout server 20s
frontend fe
  bind 127.0.0.1:PORT proto h2
  http-request return status 200 content-type text/plain string \"hello\" if { path /hello }
  default_backend be
backend be
  server s 127.0.0.1:SERVER
";

pub(crate) const LARGE: usize = 1 << 20;

/// Starts a server that responds to every request with one megabyte.
pub(crate) fn origin() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("its address").port();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while client.read(&mut buffer).is_ok_and(|length| length > 0) {
                    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {LARGE}\r\n\r\n");
                    let response = [head.as_bytes(), &vec![b'x'; LARGE]].concat();
                    if client.write_all(&response).is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

fn get(id: u32, path: &str) -> Vec<u8> {
    let fields =
        [(":method", "GET"), (":scheme", "http"), (":path", path), (":authority", "a.example")];
    headers(id, WHOLE, &fields)
}

/// Measures the response time for a new client.
fn response_time(port: u16) -> Duration {
    let started = Instant::now();
    let mut peer = Peer::client(port, &frame(SETTINGS, 0, 0, b""));
    peer.send(get(1, "/hello"));
    let response = peer.until(started + Duration::from_secs(10), |frame| frame.kind == HEADERS);
    assert!(response.is_some(), "no response after {:?}", started.elapsed());
    started.elapsed()
}

/// Sends frames without reading until the proxy stops accepting them, for at most a second.
fn flood(port: u16, mut part: impl FnMut(u32) -> Vec<u8>) {
    let mut peer = Peer::client(port, &frame(SETTINGS, 0, 0, b""));
    peer.stream.set_write_timeout(Some(Duration::from_millis(200))).expect("a socket");
    let started = Instant::now();
    let mut turn = 0;
    while started.elapsed() < Duration::from_secs(1) {
        let bytes: Vec<u8> = (0..100).flat_map(|at| part(turn * 100 + at)).collect();
        if peer.stream.write_all(&bytes).is_err() {
            break;
        }
        turn += 1;
    }
}

fn floods_do_not_affect_other_clients() {
    let subject = Subject::start("floods", &CONFIG.replace("SERVER", &origin().to_string()));
    let port = subject.port;
    response_time(port);
    let before = subject.memory();
    let post = |id| {
        let fields =
            [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a.example")];
        headers(id, END_HEADERS, &fields)
    };
    let first_then = |turn, first: Vec<u8>, part: Vec<u8>| if turn == 0 { first } else { part };
    type Part<'a> = Box<dyn FnMut(u32) -> Vec<u8> + Send + 'a>;
    let floods: Vec<(&str, Part<'_>)> = vec![
        (
            "streams that are reset at once",
            Box::new(|turn| {
                let id = turn * 2 + 1;
                [get(id, "/large"), number(RST_STREAM, id, 8)].concat()
            }),
        ),
        ("streams", Box::new(|turn| get(turn * 2 + 1, "/hello"))),
        ("settings", Box::new(|turn| setting(4, turn % 2 * 65_535))),
        ("pings", Box::new(|_| frame(PING, 0, 0, [0; 8]))),
        ("priorities", Box::new(|turn| frame(PRIORITY, 0, turn * 2 + 1, [0; 5]))),
        ("empty data", Box::new(|turn| first_then(turn, post(1), frame(DATA, 0, 1, b"")))),
        (
            "an endless header block",
            Box::new(|turn| {
                first_then(turn, frame(HEADERS, 0, 1, b""), frame(CONTINUATION, 0, 1, b""))
            }),
        ),
        (
            "an HPACK bomb",
            Box::new(|turn| {
                // Add one long header to the dynamic table, then reference it many times.
                let long = [&[0x40, 1, b'x', 127, 0x81, 0x1e][..], &[b'a'; 3968]].concat();
                let many = [&block(&[(":method", "GET")])[..], &long, &[0xbe; 12_000]].concat();
                frame(HEADERS, WHOLE, turn * 2 + 1, many)
            }),
        ),
        (
            "one-byte window updates",
            Box::new(|turn| {
                let first = [setting(4, 0), get(1, "/large")].concat();
                first_then(turn, first, number(WINDOW_UPDATE, 1, 1))
            }),
        ),
    ];
    for (name, part) in floods {
        let is_done = AtomicBool::new(false);
        let slowest = thread::scope(|scope| {
            scope.spawn(|| {
                flood(port, part);
                is_done.store(true, Ordering::Relaxed);
            });
            let mut slowest = Duration::ZERO;
            while !is_done.load(Ordering::Relaxed) {
                slowest = slowest.max(response_time(port));
            }
            slowest
        });
        let memory = subject.memory().saturating_sub(before) >> 10;
        println!("{name}: others waited {slowest:?} at most, {memory} MB more");
        assert!(
            slowest < Duration::from_secs(2) + e2e::stalled(),
            "{name}: another client waited {slowest:?}"
        );
        assert!(memory < 64, "{name}: {memory} MB");
    }
    let cpu_before = subject.cpu_time();
    thread::sleep(Duration::from_millis(500));
    let idle = subject.cpu_time().saturating_sub(cpu_before);
    assert!(idle < Duration::from_millis(200), "{idle:?} of CPU time while idle");
}

/// gRPC calls do this when they exceed their deadlines.
fn resets_after_a_wait_are_not_a_flood() {
    let waits = "  http-request wait-for-body time 10s if METH_POST\n  default_backend";
    let config = CONFIG.replace("SERVER", "1").replace("  default_backend", waits);
    let subject = Subject::start("deadlines", &config);
    let mut peer = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
    let post =
        [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a.example")];
    let deadline = Instant::now() + Duration::from_secs(30);
    for round in 0..15 {
        let ids = (0..90).map(|at| round * 200 + at * 2 + 1);
        peer.send(ids.clone().flat_map(|id| headers(id, END_HEADERS, &post)).collect::<Vec<_>>());
        let last = round * 200 + 199;
        peer.send(get(last, "/hello"));
        let response = peer.until(deadline, |frame| frame.kind == HEADERS && frame.stream == last);
        assert!(response.is_some(), "round {round}");
        thread::sleep(Duration::from_millis(60));
        peer.send(ids.flat_map(|id| number(RST_STREAM, id, 8)).collect::<Vec<_>>());
    }
}

/// CVE-2025-8671, "MadeYouReset".
fn stream_reset_by_a_provoked_error_reaches_no_server() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = server.local_addr().expect("its address").port();
    let subject = Subject::start("made-reset", &CONFIG.replace("SERVER", &port.to_string()));
    let mut peer = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
    peer.send([get(1, "/bad"), number(WINDOW_UPDATE, 1, 0)].concat());
    let deadline = Instant::now() + Duration::from_secs(10);
    peer.until(deadline, |frame| frame.kind == RST_STREAM).expect("a reset");
    peer.send(get(3, "/good"));
    let first = (0..2).find_map(|_| Peer::accept(&server)?.take(9, deadline));
    assert_eq!(first.as_deref(), Some(&b"GET /good"[..]));
}

fn unread_responses_use_little_memory() {
    const CLIENTS: usize = 4;
    let subject = Subject::start("silent", &CONFIG.replace("SERVER", &origin().to_string()));
    response_time(subject.port);
    let before = subject.memory();
    let mut silent = Vec::new();
    for _ in 0..CLIENTS {
        let mut peer = Peer::client(subject.port, &setting(4, 0x7fff_ffff));
        peer.send(number(WINDOW_UPDATE, 0, 0x7000_0000));
        peer.send((0..100).flat_map(|at| get(at * 2 + 1, "/large")).collect::<Vec<_>>());
        silent.push(peer);
    }
    // Wait until the proxy has buffered as much of the responses as it will.
    let mut last = (subject.memory(), Instant::now());
    let started = Instant::now();
    while last.1.elapsed() < Duration::from_millis(1500)
        && started.elapsed() < Duration::from_secs(10)
    {
        let now = subject.memory();
        if now > last.0 + 1024 {
            last = (now, Instant::now());
        }
        thread::sleep(Duration::from_millis(20));
    }
    let each = subject.memory().saturating_sub(before) / (CLIENTS as u64 * 100);
    println!("{each} kB for each unread response");
    assert!(each < 60, "{each} kB for each of them");
    assert!(response_time(subject.port) < Duration::from_secs(2) + e2e::stalled());
}

/// The part of a body that rules have read stays in memory while its request waits, and frees the client's window.
fn rules_buffer_little_when_a_connection_has_many_uploads() {
    let config = "
defaults
  mode http
  timeout connect 5s
  timeout client 20s
  timeout server 20s
listen fe
  bind 127.0.0.1:PORT proto h2
  use_backend waits if { path /waits }
  http-request return content-type a/b lf-string %[req.body_len] if { path /hurries }
backend waits
  option http-buffer-request
  http-request return content-type a/b lf-string %[req.body_len]
";
    let subject = Subject::start("crowded", config);
    let post = |id, path| {
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "a.example"),
        ];
        headers(id, END_HEADERS, &fields)
    };
    let mut peer = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
    peer.send((0..20).flat_map(|at| post(at * 2 + 1, "/waits")).collect::<Vec<_>>());
    let deadline = Instant::now() + Duration::from_secs(10);
    for (id, path) in [(41, "/hurries"), (43, "/waits")] {
        let data = frame(DATA, 0, id, [b'x'; 15_000]);
        peer.send([post(id, path), data.clone(), data].concat());
        let response = peer.until(deadline, |frame| frame.kind == DATA && frame.stream == id);
        let seen = String::from_utf8(response.expect("a response").payload).expect("text");
        assert!(seen.parse::<usize>().expect("a length") < 30_000, "stream {id}: {seen} bytes");
    }
}

fn abortonclose_does_not_read_a_queued_upload() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = server.local_addr().expect("its address").port();
    let rest = format!("{port} maxconn 1\n  option abortonclose\n  timeout queue 60s");
    let subject = Subject::start("queued", &CONFIG.replace("SERVER", &rest));
    let mut first = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
    first.send(get(1, "/first"));
    let _served = Peer::accept(&server).expect("a request");

    let mut peer = Peer::client(subject.port, &frame(SETTINGS, 0, 0, b""));
    let fields =
        [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a.example")];
    let upload = [headers(1, END_HEADERS, &fields), frame(DATA, 0, 1, [b'x'; 15_000])];
    peer.send([upload.concat(), get(3, "/hello")].concat());
    let deadline = Instant::now() + Duration::from_secs(10);
    let received = peer.until(deadline, |frame| frame.stream != 0).expect("a response");
    assert_eq!((received.kind, received.stream), (HEADERS, 3), "the upload got more window");
    // The proxy still notices that the client has closed.
    peer.finish();
    assert!(
        peer.until(deadline, |_| false).is_none() && Instant::now() < deadline,
        "the connection stays open"
    );
}

fn client_that_never_reads_is_disconnected() {
    let config = CONFIG.replace("client 20s", "client 300ms");
    let subject = Subject::start("stuck", &config.replace("SERVER", &origin().to_string()));
    let mut peer = Peer::client(subject.port, &setting(4, 0x7fff_ffff));
    peer.send(number(WINDOW_UPDATE, 0, 0x7000_0000));
    peer.send((0..20).flat_map(|at| get(at * 2 + 1, "/large")).collect::<Vec<_>>());
    let started = Instant::now();
    while started.elapsed() < Duration::from_millis(1800) {
        let slowest = response_time(subject.port);
        assert!(
            slowest < Duration::from_secs(1) + e2e::stalled(),
            "another client waited {slowest:?}"
        );
        thread::sleep(Duration::from_millis(10));
    }
    let end = started + Duration::from_secs(10);
    assert!(
        peer.until(end, |_| false).is_none() && Instant::now() < end,
        "the connection stays open"
    );
}

fn sending_does_not_extend_the_timeout_of_a_client_that_never_reads() {
    let config = CONFIG.replace("client 20s", "client 300ms");
    let subject = Subject::start("talks", &config.replace("SERVER", &origin().to_string()));
    let windows = [setting(4, 1 << 30), number(WINDOW_UPDATE, 0, 1 << 30)].concat();
    let mut peer = Peer::client(subject.port, &windows);
    peer.send((0..20).flat_map(|at| get(at * 2 + 1, "/large")).collect::<Vec<_>>());
    let is_closed = (20..220).any(|at| {
        thread::sleep(Duration::from_millis(100));
        !peer.try_send([frame(PING, 0, 0, [0; 8]), get(at * 2 + 1, "/hello")].concat())
    });
    assert!(is_closed);
}

fn connection_is_not_idle_while_the_kernel_sends_a_response() {
    let config = CONFIG.replace("mode http", "mode http\n  timeout http-keep-alive 50ms");
    let subject = Subject::start("rest", &config.replace("SERVER", &origin().to_string()));
    let windows = [setting(4, 1 << 30), number(WINDOW_UPDATE, 0, 1 << 30)].concat();
    let mut peer = Peer::client(subject.port, &windows);
    peer.send(get(1, "/large"));
    // The client pauses for longer than the keep-alive timeout plus the lingering time.
    thread::sleep(Duration::from_millis(1400));
    peer.send(number(WINDOW_UPDATE, 0, 1));
    let deadline = Instant::now() + Duration::from_secs(10);
    assert!(peer.until(deadline, |frame| frame.kind == DATA && frame.flags != 0).is_some());
}

fn client_that_sent_goaway_receives_the_whole_response() {
    let subject = Subject::start("leaving", &CONFIG.replace("SERVER", &origin().to_string()));
    let windows = [setting(4, 1 << 30), number(WINDOW_UPDATE, 0, 1 << 30)].concat();
    let mut peer = Peer::client(subject.port, &windows);
    peer.send([get(1, "/large"), frame(GOAWAY, 0, 0, [0; 8])].concat());
    // The client pauses for longer than any connection lingers.
    thread::sleep(Duration::from_millis(1400));
    peer.send(number(WINDOW_UPDATE, 0, 1));
    let deadline = Instant::now() + Duration::from_secs(10);
    assert!(peer.until(deadline, |frame| frame.kind == DATA && frame.flags != 0).is_some());
}

fn streams_waiting_for_the_connection_window_do_not_time_out() {
    assert_only_unread_stream_times_out("turns", "");
}

fn local_responses_waiting_for_the_connection_window_do_not_time_out() {
    let rule = format!("http-request return content-type a/b string {}", "x".repeat(12_000));
    assert_only_unread_stream_times_out("own-turns", &rule);
}

fn assert_only_unread_stream_times_out(name: &str, rule: &str) {
    let config = format!("{}\n{rule}\n", CONFIG.replace("client 20s", "client 1500ms"));
    let subject = Subject::start(name, &config.replace("SERVER", &origin().to_string()));
    let mut peer = Peer::client(subject.port, &setting(4, 0));
    for id in (1..41).step_by(2) {
        peer.send([get(id, "/large"), number(WINDOW_UPDATE, id, 1 << 30)].concat());
    }
    // A slow client: one round over all streams takes four seconds. It then opens a stream that it never reads.
    let reset = (0..50).find_map(|turn| {
        if turn == 1 {
            peer.send(get(41, "/large"));
        }
        peer.send(number(WINDOW_UPDATE, 0, 100));
        peer.until(Instant::now() + Duration::from_millis(200), |frame| frame.kind == RST_STREAM)
    });
    assert_eq!(reset.map(|frame| frame.stream), Some(41));
}
