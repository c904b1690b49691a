//! gRPC: messages are forwarded immediately in both directions, the status arrives in trailers, and
//! cancellation reaches the other side.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::http2::case::Case;
use crate::http2::subject::Subject;
use crate::http2::wire::{
    ACK, DATA, END_HEADERS, END_STREAM, Frame, HEADERS, PREFACE, Peer, RST_STREAM, SETTINGS, WHOLE,
    frame, headers, number,
};

pub(crate) const CASES: &[Case] = &[
    case!(grpc_unary_call_is_forwarded),
    case!(grpc_bidirectional_stream_is_forwarded),
    case!(grpc_trailers_only_response_is_forwarded),
    case!(grpc_status_can_precede_the_end_of_the_request),
    case!(grpc_a_status_ends_the_call_without_a_reset).standfast_only(),
    case!(grpc_client_cancellation_reaches_the_server),
    case!(grpc_server_failure_reaches_the_client),
];

const CONFIG: &str = "
defaults
  mode http
  retries 0
  timeout connect 5s
  timeout client 20s
  timeout server 20s
listen fe
  bind 127.0.0.1:PORT proto h2
  server s 127.0.0.1:SERVER proto h2
";

/// A gRPC call between a client and a server that are scripted frame by frame.
struct Call {
    _subject: Subject,
    client: Peer,
    server: Peer,
    /// The request as the server gets it.
    request: Frame,
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

impl Call {
    fn start(name: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let subject = Subject::start(name, &CONFIG.replace("SERVER", &port.to_string()));
        let greeting = [frame(SETTINGS, 0, 0, b""), frame(SETTINGS, ACK, 0, b"")].concat();
        let mut client = Peer::client(subject.port, &greeting);
        client.send(headers(
            1,
            END_HEADERS,
            &[
                (":method", "POST"),
                (":scheme", "http"),
                (":path", "/echo.Echo/Say"),
                (":authority", "a.example"),
                ("content-type", "application/grpc"),
                ("te", "trailers"),
                ("grpc-timeout", "5S"),
            ],
        ));
        let mut server = Peer::accept(&listener).expect("the proxy");
        assert_eq!(server.take(PREFACE.len(), deadline()).as_deref(), Some(PREFACE));
        server.send(&greeting);
        let request = server.until(deadline(), |frame| frame.kind == HEADERS).expect("a request");
        assert_eq!(request.field("te").as_deref(), Some("trailers"));
        assert_eq!(request.field("grpc-timeout").as_deref(), Some("5S"));
        assert_eq!(request.flags & END_STREAM, 0);
        Self { _subject: subject, client, server, request }
    }

    fn id(&self) -> u32 {
        self.request.stream
    }

    /// Sends the response headers and checks that they arrive.
    fn accept(&mut self) {
        let fields = [(":status", "200"), ("content-type", "application/grpc")];
        self.server.send(headers(self.id(), END_HEADERS, &fields));
        let head = self.client.until(deadline(), |frame| frame.kind == HEADERS).expect("a head");
        assert_eq!(head.field(":status").as_deref(), Some("200"));
        assert_eq!(head.flags & END_STREAM, 0);
    }

    /// Sends a message from the client and checks that it arrives at once.
    #[track_caller]
    fn client_sends(&mut self, message: &[u8], flags: u8) {
        self.client.send(frame(DATA, flags, 1, message));
        expect_message(&mut self.server, message, flags);
    }

    /// Sends a message from the server and checks that it arrives at once.
    #[track_caller]
    fn server_sends(&mut self, message: &[u8]) {
        self.server.send(frame(DATA, 0, self.id(), message));
        expect_message(&mut self.client, message, 0);
    }

    /// Sends the status in trailers and checks that it ends the client's stream.
    #[track_caller]
    fn finish(&mut self, status: &str) {
        let fields = [("grpc-status", status), ("grpc-message", "details")];
        self.server.send(headers(self.id(), WHOLE, &fields));
        let last = self.client.until(deadline(), |frame| frame.kind == HEADERS).expect("trailers");
        assert_eq!(last.field("grpc-status").as_deref(), Some(status));
        assert_eq!(last.field("grpc-message").as_deref(), Some("details"));
        assert_eq!(last.flags & END_STREAM, END_STREAM);
    }
}

#[track_caller]
fn expect_message(peer: &mut Peer, message: &[u8], flags: u8) {
    let (mut got, mut ended) = (Vec::new(), 0);
    while got.len() < message.len() || flags & END_STREAM != ended {
        let frame = peer.until(deadline(), |frame| frame.kind == DATA).expect("a message");
        got.extend_from_slice(&frame.payload);
        ended |= frame.flags & END_STREAM;
    }
    assert_eq!(got, message);
}

fn grpc_unary_call_is_forwarded() {
    let mut call = Call::start("unary");
    call.client_sends(b"\0\0\0\0\x03abc", END_STREAM);
    call.accept();
    call.server_sends(b"\0\0\0\0\x03cba");
    call.finish("0");
}

fn grpc_bidirectional_stream_is_forwarded() {
    let mut call = Call::start("streams");
    call.accept();
    for turn in 0..20 {
        call.client_sends(&[turn; 100], 0);
        call.server_sends(&[turn; 2000]);
        call.server_sends(&[turn; 5]);
    }
    call.client_sends(b"", END_STREAM);
    call.server_sends(b"the last one");
    call.finish("0");
}

fn grpc_trailers_only_response_is_forwarded() {
    let mut call = Call::start("trailers-only");
    let fields = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "4")];
    call.server.send(headers(call.id(), WHOLE, &fields));
    call.server.send(number(RST_STREAM, call.id(), 0));
    let head = call.client.until(deadline(), |frame| frame.kind == HEADERS).expect("a head");
    assert_eq!(head.field("grpc-status").as_deref(), Some("4"));
    assert_eq!(head.flags & END_STREAM, END_STREAM);
}

fn grpc_status_can_precede_the_end_of_the_request() {
    let mut call = Call::start("early");
    call.accept();
    call.client_sends(b"more will come", 0);
    call.finish("8");
    // The client's stream must be ended too.
    call.server.send(number(RST_STREAM, call.id(), 0));
    let reset = call.client.until(deadline(), |frame| frame.kind == RST_STREAM).expect("a reset");
    assert!(matches!(reset.number(0), 0 | 8), "{reset:?}");
}

fn grpc_a_status_ends_the_call_without_a_reset() {
    // HAProxy 2.6 keeps the stream, and its slot, until a timeout.
    let mut call = Call::start("early-unsaid");
    call.accept();
    call.client_sends(b"the rest never comes", 0);
    call.finish("7");
    let reset = call.client.until(deadline(), |frame| frame.kind == RST_STREAM).expect("a reset");
    assert_eq!(reset.number(0), 0);
    call.server.until(deadline(), |frame| frame.kind == RST_STREAM).expect("a reset");
}

fn grpc_client_cancellation_reaches_the_server() {
    for has_started in [false, true] {
        let mut call = Call::start("cancel");
        call.client_sends(b"a request", END_STREAM);
        if has_started {
            call.accept();
            call.server_sends(b"the first of many");
        }
        // The server is idle when the client cancels.
        call.client.send(number(RST_STREAM, 1, 8));
        let reset = call.server.until(deadline(), |frame| frame.kind == RST_STREAM);
        assert_eq!(reset.expect("a reset").number(0), 8, "started: {has_started}");
    }
}

fn grpc_server_failure_reaches_the_client() {
    for dies in [false, true] {
        let mut call = Call::start("broken");
        call.accept();
        call.server_sends(b"the first of many");
        match dies {
            true => drop(call.server),
            false => call.server.send(number(RST_STREAM, call.request.stream, 2)),
        }
        // Clients retry after INTERNAL_ERROR and after an end without a status, but not after CANCEL.
        let is_end =
            |it: &Frame| it.stream == 1 && (it.kind == RST_STREAM || it.flags & END_STREAM != 0);
        let end = call.client.until(deadline(), is_end).expect("an end");
        assert!(end.kind == DATA || end.kind == RST_STREAM && end.number(0) == 2, "{end:?}");
    }
}
