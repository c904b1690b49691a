use http::h1::Framing::{Chunked, Length, UntilClose};

use super::*;

const NO_BODY: Framing = Framing::None;
const FIVE_BYTES: Framing = Length(5);

fn head(status: u16, headers: &[(&str, &str)]) -> Head {
    let mut head = Head::response(status, b"", Version::Http11);
    headers.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
    head
}

/// An HTTP/1 exchange with keep-alive whose request is complete.
fn http1(received: Framing) -> FramingInputs {
    FramingInputs {
        received,
        filtered: received,
        is_request_done: true,
        keep_alive: true,
        may_unchunk: received == Chunked,
        ..FramingInputs::default()
    }
}

/// An exchange between two HTTP/2 streams.
fn http2(received: Framing) -> FramingInputs {
    FramingInputs { to_stream: true, from_stream: true, keep_alive: false, ..http1(received) }
}

/// The body is forwarded as it was received, and the connection stays open.
fn unchanged(framing: Framing) -> ResponseFraming {
    ResponseFraming {
        keep_alive: true,
        declared: Some(framing),
        read: ReadAs::Message(framing),
        written: framing,
        unchunks: false,
        ends_request: false,
        forwards_body: true,
    }
}

/// Like [`unchanged`], but no other request follows.
fn last(framing: Framing) -> ResponseFraming {
    ResponseFraming { keep_alive: false, ..unchanged(framing) }
}

/// No body is forwarded, and the headers stay as they are.
fn head_only(received: Framing) -> ResponseFraming {
    ResponseFraming {
        declared: None,
        written: NO_BODY,
        forwards_body: false,
        ..unchanged(received)
    }
}

#[test]
fn framing_follows_the_response_the_request_and_both_protocols() {
    let (ok, chunked) = (&head(200, &[]), &head(200, &[("transfer-encoding", "chunked")]));
    let grpc = &head(200, &[("content-type", "application/grpc+proto")]);
    let mut chunked_http10 = chunked.clone();
    chunked_http10.set_version(Version::Http10);
    for (case, response, inputs, expected) in [
        ("length", ok, http1(FIVE_BYTES), unchanged(FIVE_BYTES)),
        ("chunks", chunked, http1(Chunked), unchanged(Chunked)),
        ("body until close", ok, http1(UntilClose), last(UntilClose)),
        (
            "body until close, during an upload",
            ok,
            FramingInputs { is_request_done: false, ..http1(UntilClose) },
            ResponseFraming { read: ReadAs::Tunnel, ..last(UntilClose) },
        ),
        (
            "no body",
            ok,
            http1(NO_BODY),
            ResponseFraming { declared: Some(Length(0)), ..head_only(NO_BODY) },
        ),
        (
            "upgrade",
            &head(101, &[]),
            FramingInputs { is_upgrade: true, ..http1(UntilClose) },
            ResponseFraming {
                declared: None,
                read: ReadAs::Tunnel,
                forwards_body: false,
                ..last(UntilClose)
            },
        ),
        ("HEAD", ok, FramingInputs { omits_body: true, ..http1(NO_BODY) }, head_only(NO_BODY)),
        (
            "HEAD from an open stream",
            ok,
            FramingInputs { omits_body: true, from_stream: true, ..http1(Chunked) },
            ResponseFraming { written: UntilClose, ..head_only(Chunked) },
        ),
        (
            "HEAD from an open stream, during an upload",
            ok,
            FramingInputs {
                omits_body: true,
                from_stream: true,
                is_request_done: false,
                ..http1(Chunked)
            },
            head_only(Chunked),
        ),
        (
            "a rule has set status 204",
            &head(204, &[]),
            FramingInputs { omits_body: true, ..http1(FIVE_BYTES) },
            ResponseFraming { declared: Some(NO_BODY), ..head_only(FIVE_BYTES) },
        ),
        (
            "a rule has removed Transfer-Encoding",
            ok,
            http1(Chunked),
            ResponseFraming { declared: Some(UntilClose), unchunks: true, ..last(Chunked) },
        ),
        (
            "a rule has removed Transfer-Encoding, but a filter applies",
            ok,
            FramingInputs { may_unchunk: false, ..http1(Chunked) },
            unchanged(Chunked),
        ),
        ("chunks to a stream", ok, http2(Chunked), last(Chunked)),
        (
            "a filter has removed Content-Length",
            ok,
            FramingInputs { filtered: Chunked, ..http1(FIVE_BYTES) },
            ResponseFraming { read: ReadAs::Message(FIVE_BYTES), ..unchanged(Chunked) },
        ),
        (
            "compression",
            ok,
            FramingInputs { is_compressed: true, ..http1(FIVE_BYTES) },
            ResponseFraming { written: Chunked, ..unchanged(FIVE_BYTES) },
        ),
        (
            "length with trailers",
            ok,
            FramingInputs { has_trailers: true, ..http2(FIVE_BYTES) },
            ResponseFraming { declared: Some(FIVE_BYTES), ..last(Chunked) },
        ),
        (
            "gRPC with trailers only",
            grpc,
            http2(NO_BODY),
            ResponseFraming { keep_alive: false, ..head_only(NO_BODY) },
        ),
        (
            "gRPC during an upload",
            grpc,
            FramingInputs { is_request_done: false, ..http2(Chunked) },
            ResponseFraming { ends_request: true, ..last(Chunked) },
        ),
        (
            "other stream during an upload",
            ok,
            FramingInputs { is_request_done: false, ..http2(Chunked) },
            last(Chunked),
        ),
        (
            "a rule has set Connection: close",
            &head(200, &[("connection", "close")]),
            http1(FIVE_BYTES),
            last(FIVE_BYTES),
        ),
        (
            "option httpclose",
            ok,
            FramingInputs { has_httpclose: true, ..http1(FIVE_BYTES) },
            last(FIVE_BYTES),
        ),
        (
            "a rule overrides option httpclose",
            &head(200, &[("connection", "keep-alive")]),
            FramingInputs { has_httpclose: true, ..http1(FIVE_BYTES) },
            unchanged(FIVE_BYTES),
        ),
        ("chunks in HTTP/1.0", &chunked_http10, http1(Chunked), last(Chunked)),
    ] {
        assert_eq!(frame_response(response, inputs), expected, "{case}");
    }
}
