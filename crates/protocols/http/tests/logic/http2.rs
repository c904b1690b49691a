//! An HTTP/2 connection with clients that follow the protocol and clients that violate it.

mod cancellation;
mod client_server;

use http::Head;
use http::h1::{Framing, write_head};
use http::h2::{CANCEL_GRACE_MS, Connection, PREFACE, Read, Reason, Role, Settings};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const WHOLE: u8 = END_STREAM | END_HEADERS;

type Header<'a> = (&'a str, &'a str);

const GET: [Header<'_>; 4] =
    [(":method", "GET"), (":scheme", "https"), (":path", "/a?b"), (":authority", "a.example")];
const POST: [Header<'_>; 4] =
    [(":method", "POST"), (":scheme", "https"), (":path", "/"), (":authority", "a.example")];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn block(headers: &[Header<'_>]) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    headers.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

/// Parses frames into type, flags, stream ID and payload.
fn frames(mut output: &[u8]) -> Vec<(u8, u8, u32, Vec<u8>)> {
    let mut all = Vec::new();
    while let [a, b, c, kind, flags, s @ ..] = output
        && let Some(stream) = s.first_chunk()
    {
        let length = u32::from_be_bytes([0, *a, *b, *c]) as usize;
        let payload = output[9..9 + length].to_vec();
        all.push((*kind, *flags, u32::from_be_bytes(*stream), payload));
        output = &output[9 + length..];
    }
    all
}

/// A server connection that the test drives as its client.
struct Server(Connection<()>);

impl Server {
    fn new() -> Self {
        let mut server = Self(Connection::new(Role::Server, Settings::default()));
        let begin = [&PREFACE[..], &frame(SETTINGS, 0, 0, b"")].concat();
        assert_eq!(server.feed(&begin).len(), 2, "SETTINGS and an acknowledgement");
        server
    }

    /// Passes input to the server, and returns the frames that it sends.
    fn feed(&mut self, input: &[u8]) -> Vec<(u8, u8, u32, Vec<u8>)> {
        assert_eq!(self.0.receive(input), input.len());
        self.take_frames()
    }

    fn take_frames(&mut self) -> Vec<(u8, u8, u32, Vec<u8>)> {
        let output = self.0.output().to_vec();
        self.0.sent(output.len());
        frames(&output)
    }

    fn send_headers(
        &mut self,
        stream: u32,
        flags: u8,
        headers: &[Header<'_>],
    ) -> Vec<(u8, u8, u32, Vec<u8>)> {
        self.feed(&frame(HEADERS, flags, stream, &block(headers)))
    }

    #[track_caller]
    fn assert_goaway(mut self, input: &[u8], reason: Reason) {
        let (mut taken, mut last) = (0, None);
        // Drain the output, or the server would stop reading.
        while taken < input.len() {
            taken += self.0.receive(&input[taken..]);
            last = self.take_frames().pop().or(last);
        }
        let last = last.expect("a final frame");
        assert_eq!((last.0, last.3[7]), (GOAWAY, reason as u8));
        assert!(!self.0.is_open());
    }
}

/// The error code of the first `RST_STREAM`, if any.
fn reset(output: &[(u8, u8, u32, Vec<u8>)]) -> Option<u8> {
    output.iter().find(|frame| frame.0 == RST_STREAM).map(|frame| frame.3[3])
}

/// A request as it is forwarded to an HTTP/1 server.
fn forwarded(headers: &[Header<'_>], flags: u8) -> (String, Framing) {
    let mut server = Server::new();
    assert_eq!(server.send_headers(1, flags, headers), []);
    assert_eq!(server.0.accept(), Some(1));
    let (head, parsed) = server.0.take_head(1).unwrap();
    let mut out = Vec::new();
    write_head(&head, &mut out);
    (String::from_utf8(out).unwrap().replace("\r\n", "|"), parsed.framing)
}

#[test]
fn a_client_that_ignores_the_total_limit_of_streams_is_disconnected() {
    let settings = Settings { total_streams: 1, streams: 2, ..Settings::default() };
    let requests = [1, 3, 5, 7].map(|id| frame(HEADERS, WHOLE, id, &block(&GET))).concat();
    let input = [&PREFACE[..], &frame(SETTINGS, 0, 0, b""), &requests].concat();
    Server(Connection::new(Role::Server, settings)).assert_goaway(&input, Reason::EnhanceYourCalm);
}

#[test]
fn only_suspicious_frames_are_glitches() {
    let mut server = Server::new();
    server.send_headers(1, WHOLE, &GET);
    assert_eq!(server.0.accept(), Some(1));
    server.feed(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]));
    assert_eq!((server.0.glitches(), server.0.reset_code(1)), (0, Some(8)));

    server.send_headers(3, WHOLE, &GET);
    server.feed(&frame(RST_STREAM, 0, 3, &[0, 0, 0, 8]));
    assert_eq!(server.0.glitches(), 1, "a reset before the request was served");

    server.feed(&frame(HEADERS, END_STREAM, 5, &block(&GET)));
    server.feed(&frame(CONTINUATION, 0, 5, b"").repeat(20));
    server.feed(&frame(CONTINUATION, END_HEADERS, 5, b""));
    assert_eq!(server.0.glitches(), 3, "one for each 16 small fragments");
}

#[test]
fn cookies_count_as_one_joined_header() {
    let cookie = "a".repeat(97);
    // HAProxy serves 153 of them.
    for (count, is_served) in [(153, true), (156, false)] {
        let head = http::h1::Limits { head: 15_360, headers: 202 };
        let mut server =
            Server(Connection::new(Role::Server, Settings { head, ..Settings::default() }));
        server.feed(&[&PREFACE[..], &frame(SETTINGS, 0, 0, b"")].concat());
        server.feed(&frame(HEADERS, END_STREAM, 1, &block(&GET)));
        // The name is index 32 of the static table.
        let header = [&[15, 17, 97][..], cookie.as_bytes()].concat();
        server.feed(&frame(CONTINUATION, END_HEADERS, 1, &header.repeat(count)));
        assert_eq!(server.0.accept(), Some(1));
        let (head, _) = server.0.take_head(1).unwrap();
        assert_eq!(head.method() == b"GET", is_served, "{count} cookies");
    }
}

#[test]
fn request_is_forwarded_as_http_1() {
    let cookies = [("cookie", "a=1"), ("x", " b "), ("cookie", "b=2"), ("te", "trailers")];
    let (head, framing) = forwarded(&[&GET[..], &cookies].concat(), WHOLE);
    assert_eq!(head, "GET /a?b HTTP/1.1|host: a.example|x: b|te: trailers|cookie: a=1; b=2||");
    assert_eq!(framing, Framing::None);
    let length = [&POST[..], &[("content-length", "3")]].concat();
    assert_eq!(forwarded(&length, END_HEADERS).1, Framing::Length(3));
    assert_eq!(forwarded(&POST, END_HEADERS).1, Framing::Chunked);
    let both = [&GET[..], &[("host", "other.example")]].concat();
    assert!(forwarded(&both, WHOLE).0.starts_with("GET /a?b HTTP/1.1|host: a.example||"));
    let upgrade = [
        (":method", "CONNECT"),
        (":protocol", "websocket"),
        (":scheme", "https"),
        (":path", "/chat"),
        (":authority", "a.example"),
    ];
    let (head, _) = forwarded(&upgrade, END_HEADERS);
    assert!(
        head.starts_with("GET /chat HTTP/1.1|host: a.example|connection: upgrade|upgrade: web")
    );
    let versioned = [&[(":protocol", "SPDY/3.1"), upgrade[0]], &upgrade[2..]].concat();
    assert!(forwarded(&versioned, END_HEADERS).0.ends_with("|upgrade: SPDY/3.1||"));
    let empty = [&versioned[..], &[("content-length", "0")]].concat();
    assert_eq!(forwarded(&empty, END_HEADERS).1, Framing::None);
}

#[test]
fn ambiguous_requests_are_rejected() {
    let with = |header| [&GET[..], &[header]].concat();
    let without = |name| GET.into_iter().filter(|(it, _)| *it != name).collect::<Vec<_>>();
    let path = |path| [&without(":path")[..], &[(":path", path)]].concat();
    for headers in [
        path("a"),
        path(""),
        path("/a b"),
        path("/a#b"),
        path("/a\r\nx: y"),
        without(":path"),
        without(":scheme"),
        without(":method"),
        with((":path", "/")),
        with((":other", "a")),
        with((":status", "200")),
        [&[("x", "y")], &GET[..]].concat(),
        with(("X-Upper", "a")),
        with(("a b", "c")),
        with(("", "c")),
        with(("x", "a\r\nb: c")),
        with(("x", "a\0")),
        with(("connection", "close")),
        with(("transfer-encoding", "chunked")),
        with(("upgrade", "h2c")),
        with(("te", "gzip")),
        with(("content-length", "5")),
        with(("content-length", "x")),
        with(("content-length", "0,")),
        vec![(":method", "CONNECT"), (":path", "/"), (":scheme", "http"), (":authority", "a:1")],
    ] {
        let mut server = Server::new();
        assert_eq!(reset(&server.send_headers(1, WHOLE, &headers)), Some(1), "{headers:?}");
        assert_eq!(server.0.accept(), None);
    }
    // These get a 400 response.
    let method = |method| [&without(":method")[..], &[(":method", method)]].concat();
    let authority = |host| [&without(":authority")[..], &[(":authority", host)]].concat();
    let scheme = [&without(":scheme")[..], &[(":scheme", "http://x/?")]].concat();
    for headers in [
        method("GET /x"),
        scheme,
        authority("a,b"),
        authority("u@a"),
        authority("a/b"),
        [&[(":protocol", "h2c")], &method("CONNECT")[..]].concat(),
    ] {
        let mut server = Server::new();
        assert_eq!(server.send_headers(1, WHOLE, &headers), [], "{headers:?}");
        assert!(server.0.take_head(1).unwrap().0.method().is_empty(), "{headers:?}");
    }
}

#[test]
fn data_must_match_content_length() {
    let length = [&POST[..], &[("content-length", "3")]].concat();
    for (parts, reason) in [
        (&[(&b"abcd"[..], 0)][..], Some(1)),
        (&[(b"ab", END_STREAM)], Some(1)),
        (&[(b"ab", 0), (b"c", END_STREAM)], None),
    ] {
        let mut server = Server::new();
        server.send_headers(1, END_HEADERS, &length);
        let parts = parts.iter().flat_map(|(data, flags)| frame(DATA, *flags, 1, data));
        let output = server.feed(&parts.collect::<Vec<_>>());
        assert_eq!(reset(&output), reason);
    }
}

#[test]
fn reading_a_body_updates_the_window_and_yields_trailers() {
    let mut server = Server::new();
    server.send_headers(1, END_HEADERS, &POST);
    // A padded frame: the pad length, the data, and the padding.
    server.feed(&frame(DATA, 8, 1, b"\x02abc\0\0"));
    let mut buffer = [0; 2];
    assert_eq!(server.0.read(1, &mut buffer), Read::Data(2));
    assert_eq!(&buffer, b"ab");
    assert_eq!(server.0.read(1, &mut buffer), Read::Data(1));
    assert_eq!(server.0.read(1, &mut buffer), Read::Pending);
    let output = server.take_frames();
    assert!(
        output.iter().any(|it| (it.0, it.2) == (WINDOW_UPDATE, 1) && it.3[3] == 6),
        "{output:?}"
    );
    server.send_headers(1, WHOLE, &[("grpc-status", "0"), ("content-length", "9")]);
    assert_eq!(server.0.read(1, &mut buffer), Read::End);
    assert_eq!(server.0.trailers(1), b"grpc-status: 0\r\n");
}

#[test]
fn response_respects_the_clients_window() {
    let mut server = Server::new();
    // An initial window of 5 bytes.
    server.feed(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 5]));
    server.send_headers(1, WHOLE, &GET);
    let mut response = Head::response(200, b"OK", http::Version::Http11);
    response.add(b"connection", b"close");
    response.add(b"te", b"chunked");
    response.add(b"x", b"y");
    server.0.send_head(1, &response, false, b"");
    assert_eq!(server.take_frames(), [(HEADERS, END_HEADERS, 1, b"\x88\0\x01x\x01y".to_vec())]);
    assert_eq!(server.0.send_capacity(1), Some(5));
    server.0.send(1, b"12345", false);
    assert_eq!(server.0.send_capacity(1), Some(0));
    server.feed(&frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 2]));
    assert_eq!(server.0.send_capacity(1), Some(2));
    server.feed(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]));
    assert_eq!(server.0.send_capacity(1), Some(0), "the window is negative");
    server.feed(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]));
    assert_eq!(server.0.send_capacity(1), None);
}

#[test]
fn unread_first_upload_does_not_block_other_streams() {
    let mut server = Server::new();
    server.send_headers(1, END_HEADERS, &POST);
    let output = server.feed(&frame(DATA, 0, 1, &[0; 13_107]).repeat(5));
    assert!(matches!(output[..], [(WINDOW_UPDATE, 0, 0, _)]), "{output:?}");
    server.send_headers(3, END_HEADERS, &POST);
    assert_eq!(server.feed(&frame(DATA, END_STREAM, 3, b"abc")), []);
    assert_eq!(server.0.unread(3), 3);
}

#[test]
fn a_client_may_send_before_it_knows_of_a_smaller_window() {
    let settings = Settings { window: 4096, ..Settings::default() };
    let mut server = Server(Connection::new(Role::Server, settings));
    server.feed(&[&PREFACE[..], &frame(SETTINGS, 0, 0, b"")].concat());
    server.send_headers(1, END_HEADERS, &POST);
    assert_eq!(reset(&server.feed(&frame(DATA, 0, 1, &[0; 16_384]))), None);
    assert_eq!(server.0.unread(1), 16_384);
}

#[test]
fn more_streams_than_allowed_are_refused() {
    let mut server = Server::new();
    for stream in 0..100 {
        assert_eq!(server.send_headers(stream * 2 + 1, WHOLE, &GET), []);
    }
    assert_eq!(reset(&server.send_headers(201, WHOLE, &GET)), Some(Reason::RefusedStream as u8));
}

#[test]
fn new_stream_waits_for_the_handler_of_a_reset_stream() {
    let mut server = Server::new();
    for id in (1..200).step_by(2) {
        server.send_headers(id, WHOLE, &GET);
        assert_eq!(server.0.accept(), Some(id));
    }
    // A reset stream counts until its handler releases it.
    for id in (1..200).step_by(2) {
        server.feed(&frame(RST_STREAM, 0, id, &[0, 0, 0, 8]));
        assert_eq!(server.send_headers(id + 200, WHOLE, &GET), []);
        assert_eq!(server.0.accept(), None);
    }
    // At most twice the limit is kept. Resetting a stream that was never accepted frees its slot at once.
    server.feed(&frame(RST_STREAM, 0, 201, &[0, 0, 0, 8]));
    assert_eq!(server.send_headers(401, WHOLE, &GET), []);
    assert_eq!(reset(&server.send_headers(403, WHOLE, &GET)), Some(Reason::RefusedStream as u8));
    server.0.release(1);
    assert_eq!([server.0.accept(), server.0.accept()], [Some(203), None]);
}

#[test]
fn closed_streams_allow_up_to_twice_the_limit() {
    let mut server = Server::new();
    let response = Head::response(405, b"", http::Version::Http11);
    // Each gets an early response, and its body is never read.
    for id in (1..400).step_by(2) {
        assert_eq!(reset(&server.send_headers(id, END_HEADERS, &POST)), None, "stream {id}");
        assert_eq!(server.0.accept(), Some(id));
        server.0.send_head(id, &response, true, b"");
        server.feed(&match id % 4 {
            1 => frame(DATA, END_STREAM, id, b"body"),
            _ => frame(RST_STREAM, 0, id, &[0, 0, 0, 8]),
        });
    }
    assert_eq!(reset(&server.send_headers(401, WHOLE, &GET)), Some(Reason::RefusedStream as u8));
}

#[test]
fn upload_with_an_early_response_ends_with_a_window_update() {
    let mut server = Server::new();
    let response = Head::response(200, b"", http::Version::Http11);
    // The first data opens the connection's window in any case.
    for (id, is_taken) in [(1, true), (3, true), (5, false)] {
        server.send_headers(id, END_HEADERS, &POST);
        server.0.send_head(id, &response, true, b"");
        server.feed(&frame(DATA, END_STREAM, id, b"body"));
        if is_taken {
            server.0.read(id, &mut [0; 9]);
        }
        server.0.release(id);
        assert!(matches!(server.take_frames()[..], [(WINDOW_UPDATE, 0, 0, _)]), "stream {id}");
    }
}

#[test]
fn early_response_and_its_reset_are_separate_writes() {
    let mut server = Server::new();
    server.send_headers(1, END_HEADERS, &POST);
    server.0.send_head(1, &Head::response(403, b"", http::Version::Http11), true, b"");
    server.0.release(1);
    assert!(matches!(server.take_frames()[..], [(HEADERS, WHOLE, 1, _)]));
    assert_eq!(reset(&server.take_frames()), Some(Reason::NoError as u8));
    assert_eq!(server.take_frames(), []);
}

#[test]
fn flooding_client_is_disconnected() {
    let flood = |frame: Vec<u8>| frame.repeat(10_002);
    let calm = Reason::EnhanceYourCalm;
    for useless in [
        frame(PING, 1, 0, &[0; 8]),
        frame(SETTINGS, 0, 0, b""),
        frame(PRIORITY, 0, 1, &[0; 5]),
        frame(0x42, 0, 0, b"x"),
    ] {
        Server::new().assert_goaway(&flood(useless), calm);
    }
    let mut server = Server::new();
    server.send_headers(1, END_HEADERS, &POST);
    server.assert_goaway(&flood(frame(DATA, 0, 1, b"")), calm);
    // Rapid reset: streams are opened and reset at once.
    let mut server = Server::new();
    for stream in (1..2002).step_by(2) {
        server.0.receive(&frame(HEADERS, WHOLE, stream, &block(&GET)));
        server.0.receive(&frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
        assert_eq!(server.0.accept(), None);
    }
    server.assert_goaway(&frame(PING, 1, 0, &[0; 8]), calm);
    // The client makes us reset them.
    let mut server = Server::new();
    for stream in (1..2002).step_by(2) {
        server.0.receive(&frame(HEADERS, WHOLE, stream, &block(&GET)));
        server.0.receive(&frame(WINDOW_UPDATE, 0, stream, &[0; 4]));
        server.0.release(stream);
    }
    server.assert_goaway(&frame(PING, 1, 0, &[0; 8]), calm);
    // One frame changes the initial window repeatedly.
    let windows = [0, 4, 0, 0, 0, 0, 0, 4, 0, 0, 0, 1].repeat(1000);
    Server::new().assert_goaway(&frame(SETTINGS, 0, 0, &windows), calm);
    // A head that never ends.
    let mut endless = frame(HEADERS, 0, 1, b"");
    endless.extend(frame(CONTINUATION, 0, 1, b"").repeat(100));
    Server::new().assert_goaway(&endless, calm);
}

/// Whether the connection survives 2,000 simultaneous uploads, each cancelled `after` milliseconds and a head with this
/// status.
fn survives_cancellations(after: u64, status: u16) -> bool {
    let mut server = Server::new();
    for id in (1..4000).step_by(2) {
        server.0.set_time(0);
        server.send_headers(id, END_HEADERS, &POST);
        server.0.accept();
        server.0.send_head(id, &Head::response(status, b"", http::Version::Http11), false, b"");
        server.0.set_time(after);
        server.feed(&frame(RST_STREAM, 0, id, &[0, 0, 0, 8]));
        server.0.release(id);
    }
    server.0.is_open()
}

#[test]
fn cancelling_late_or_after_a_response_is_not_a_flood() {
    assert!(survives_cancellations(CANCEL_GRACE_MS, 100) && survives_cancellations(0, 413));
    assert!(!survives_cancellations(CANCEL_GRACE_MS - 1, 100));
    // Only the first reset of a stream is free.
    let mut server = Server::new();
    server.send_headers(1, WHOLE, &GET);
    server.0.set_time(CANCEL_GRACE_MS);
    let resets = frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]).repeat(10_002);
    server.assert_goaway(&resets, Reason::EnhanceYourCalm);
}

#[test]
fn input_pauses_for_a_client_that_does_not_read() {
    let mut server = Server::new();
    let pings = frame(PING, 0, 0, &[0; 8]).repeat(900);
    let mut taken = 0;
    for _ in 0..20 {
        server.0.reset_flood_score();
        taken += server.0.receive(&pings);
    }
    assert!(taken < 70_000 && server.0.is_full(), "{taken}");
}

#[test]
fn replies_queued_behind_a_download_are_bounded() {
    let requests = [(HEADERS, block(&GET)), (HEADERS, block(&GET[..1]))];
    let others = [(PING, vec![0; 8]), (SETTINGS, vec![]), (DATA, vec![0])];
    for (kind, payload) in requests.into_iter().chain(others) {
        let mut server = Server::new();
        server.feed(&frame(WINDOW_UPDATE, 0, 0, &[0x70, 0, 0, 0]));
        server.send_headers(1, WHOLE, &GET);
        let Server(mut server) = server;
        server.send(1, &vec![0; 65_535], true);
        for id in (3..60_000).step_by(2) {
            let (flags, id) =
                if kind == HEADERS { (WHOLE, id) } else { (0, (kind == DATA).into()) };
            server.reset_flood_score();
            server.receive(&frame(kind, flags, id, &payload));
            // Send short responses while they fit, then empty ones.
            while let Some(id) = server.accept() {
                let capacity = server.send_capacity_for(id, 100).unwrap_or(0);
                server.send(id, &vec![0; capacity.min(100)], true);
                server.release(id);
            }
        }
        assert!(server.is_full() && server.output().len() < 200_000, "{kind}");
    }
}

#[test]
fn large_responses_take_turns() {
    let ids = [1, 3, 5];
    let mut server = Connection::<u32>::new(Role::Server, Settings::default());
    let large = [0, 4, 0x7f, 0xff, 0xff, 0xff];
    let mut input = [&PREFACE[..], &frame(SETTINGS, 0, 0, &large)].concat();
    input.extend(frame(WINDOW_UPDATE, 0, 0, &[0x70, 0, 0, 0]));
    input.extend(ids.iter().flat_map(|id| frame(HEADERS, WHOLE, *id, &block(&GET))));
    assert_eq!(server.receive(&input), input.len());
    ids.iter().for_each(|id| *server.user(*id).unwrap() = *id);
    // Each stream sends as much as it can, and continues when it is notified.
    let (mut sent, mut ready) = ([0; 3], ids.to_vec());
    for _ in 0..9 {
        for id in std::mem::take(&mut ready) {
            while let Some(capacity @ 1..) = server.send_capacity(id) {
                server.send(id, &vec![0; capacity], false);
                sent[id as usize / 2] += capacity;
            }
        }
        server.sent(server.output().len());
        server.notify_changed(|id, _| ready.push(*id));
    }
    assert!(sent.iter().all(|sent| *sent >= 3 * 60_000), "{sent:?}");
}

#[test]
fn short_responses_do_not_wait_for_their_turn() {
    let mut server = Server::new();
    server.feed(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0x10, 0, 0]));
    server.feed(&frame(WINDOW_UPDATE, 0, 0, &[0x70, 0, 0, 0]));
    for id in (1..40).step_by(2) {
        server.send_headers(id, WHOLE, &GET);
    }
    // The first stream sends a long response in short pieces.
    for (ids, waiting) in [(1..2, 60_000..80_000), (3..40, 120_000..140_000)] {
        for id in ids.step_by(2) {
            while let Some(1..) = server.0.send_capacity_for(id, 1000) {
                server.0.send(id, &[0; 1000], false);
            }
            assert!(server.0.waits_for_turn(id));
        }
        assert!(waiting.contains(&server.0.output().len()));
    }
    (1..40).for_each(|id| server.0.release(id));
    assert!(
        format!("{:?}", server.0).contains("blocked: [], unserved: 0"),
        "released streams leave the queue"
    );
}

#[test]
fn sent_output_is_freed() {
    let mut server = Server::new();
    server.feed(&frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]));
    server.feed(&frame(WINDOW_UPDATE, 0, 0, &[0x70, 0, 0, 0]));
    server.send_headers(1, WHOLE, &GET);
    for _ in 0..100 {
        // The client never reads the whole output.
        while let Some(capacity @ 1..) = server.0.send_capacity(1) {
            server.0.send(1, &vec![0; capacity], false);
        }
        server.0.sent(server.0.output().len() - 10_000);
    }
    // The `Debug` output shows every buffered byte as three characters.
    assert!(format!("{:?}", server.0).len() < 1_000_000);
}

#[test]
fn consumed_data_is_freed() {
    let mut server = Server::new();
    server.send_headers(1, END_HEADERS, &POST);
    server.feed(&frame(DATA, 0, 1, b"ahead"));
    let mut buffer = [0; 10_000];
    for piece in 0..100 {
        // The handler never reads all buffered data.
        assert_eq!(reset(&server.feed(&frame(DATA, 0, 1, &[piece; 10_000]))), None);
        assert_eq!(server.0.read(1, &mut buffer), Read::Data(10_000));
        assert_eq!(buffer[5..], [piece; 9_995]);
    }
    assert!(format!("{:?}", server.0).len() < 1_000_000);
}

#[test]
fn protocol_errors_end_the_connection() {
    let request = |stream| frame(HEADERS, WHOLE, stream, &block(&GET));
    for (input, reason) in [
        (frame(DATA, 0, 0, b"x"), Reason::Protocol),
        (frame(DATA, 0, 7, b"x"), Reason::Protocol),
        (request(2), Reason::Protocol),
        (frame(SETTINGS, 0, 0, b"12345"), Reason::FrameSize),
        (frame(SETTINGS, 0, 1, b""), Reason::Protocol),
        (frame(SETTINGS, 0, 0, &[0, 4, 0xff, 0, 0, 0]), Reason::FlowControl),
        (frame(PING, 0, 0, b"1"), Reason::FrameSize),
        (frame(5, 0, 1, b""), Reason::Protocol),
        (frame(WINDOW_UPDATE, 0, 0, &[0; 4]), Reason::Protocol),
        (frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]), Reason::FlowControl),
        (frame(CONTINUATION, 0, 1, b""), Reason::Protocol),
        ([frame(HEADERS, 0, 1, b""), frame(PING, 0, 0, &[0; 8])].concat(), Reason::Protocol),
        (frame(HEADERS, WHOLE, 1, b"\xff\xff\xff\xff\xff\xff"), Reason::Compression),
        (frame(HEADERS, WHOLE | 8, 1, b"\x09a"), Reason::Protocol),
        (frame(DATA, 0, 1, &[0; 16385]), Reason::FrameSize),
    ] {
        Server::new().assert_goaway(&input, reason);
    }
    let mut other = Connection::<()>::new(Role::Server, Settings::default());
    other.receive(b"GET / HTTP/1.1\r\n\r\n");
    assert!(!other.is_open());
}

#[test]
fn the_window_of_a_stream_that_was_reset_does_not_count() {
    let mut server = Server::new();
    server.send_headers(1, END_HEADERS, &POST);
    server.feed(&frame(WINDOW_UPDATE, 0, 1, &[0x70, 0, 0, 0]));
    server.feed(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]));
    server.feed(&frame(SETTINGS, 0, 0, &[0, 4, 0x70, 0, 0, 0]));
    assert!(server.0.is_open());
}

#[test]
fn stream_is_starved_after_the_client_closes() {
    let mut server = Server::new();
    server.feed(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 5]));
    server.send_headers(1, WHOLE, &GET);
    server.0.handle_eof();
    assert_eq!(server.0.send_capacity(1), Some(5), "the client may still be reading");
    server.0.send(1, b"12345", false);
    assert!(server.0.is_starved(1));
}

#[test]
fn ignored_data_is_dropped_without_changing_flow_control() {
    let piece = frame(DATA, 0, 1, &[b'x'; 10_000]);
    let [kept, ignored] = [false, true].map(|is_ignored| {
        let mut server = Server::new();
        server.send_headers(1, END_HEADERS, &POST);
        assert_eq!(server.0.accept(), Some(1));
        let before = server.feed(&piece);
        if is_ignored {
            server.0.ignore_data(1);
        }
        let after = server.feed(&piece);
        assert_eq!(server.0.unread(1), if is_ignored { 0 } else { 20_000 });
        server.0.release(1);
        [before, after, server.take_frames()]
    });
    assert_eq!(kept, ignored);
    assert!(
        ignored[2].iter().any(|it| it.0 == WINDOW_UPDATE),
        "the connection's window is restored"
    );
}
