//! Client-side conformance: each rule that a server's response can violate. The request is a GET on
//! stream 1; the words after `|` are what its sender receives.

use crate::http2::wire::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Field, GOAWAY, HEADERS, PADDED, PING,
    PUSH_PROMISE, RST_STREAM, SETTINGS, WHOLE, WINDOW_UPDATE, block, frame, headers, number,
    setting,
};
use crate::http2::{CRASHES, Row};

pub(crate) fn rows() -> Vec<Row> {
    let ok = headers(1, END_HEADERS, &[(":status", "200")]);
    let hello = frame(DATA, END_STREAM, 1, b"hello");
    let with = |field: Field<'_>| {
        bytes![
            headers(1, END_HEADERS, &[(":status", "200"), field]),
            frame(DATA, END_STREAM, 1, b"hello")
        ]
    };
    let whole = |fields: &[Field<'_>]| headers(1, WHOLE, fields);
    let interim = |status| headers(1, END_HEADERS, &[(":status", status)]);
    let goaway = |last: u32, reason: u32| {
        frame(GOAWAY, 0, 0, [last.to_be_bytes(), reason.to_be_bytes()].concat())
    };
    vec![
        ("8.1 a response", bytes![ok, hello], " | 200 hello", ""),
        ("8.1 a response without a body", whole(&[(":status", "200")]), " | 200 ", ""),
        (
            "8.1 an empty frame at the end",
            bytes![ok, frame(DATA, 0, 1, b"hello"), frame(DATA, 1, 1, b"")],
            " | 200 hello",
            "",
        ),
        (
            "8.1 trailers",
            bytes![ok, frame(DATA, 0, 1, b"hello"), headers(1, WHOLE, &[("x-end", "1")])],
            " | 200 hellox-end: 1",
            "",
        ),
        (
            "8.1 trailers that do not end",
            bytes![ok, frame(DATA, 0, 1, b"hello"), headers(1, END_HEADERS, &[("x-end", "1")])],
            "1:PROTOCOL_ERROR | 200 hello…",
            "PROTOCOL_ERROR | 200 hello…",
        ),
        (
            "8.1 a pseudo-header in trailers",
            bytes![ok, frame(DATA, 0, 1, b"hello"), headers(1, WHOLE, &[(":status", "200")])],
            "1:PROTOCOL_ERROR | 200 hello…",
            "",
        ),
        (
            "8.1 interim responses",
            bytes![interim("100"), interim("103"), ok, hello],
            " | 100 103 200 hello",
            "",
        ),
        (
            "8.1 an interim response that ends",
            whole(&[(":status", "103")]),
            "1:PROTOCOL_ERROR | 103 502",
            "",
        ),
        (
            "8.1 data after an interim response",
            bytes![interim("103"), hello],
            "1:PROTOCOL_ERROR | 103 502",
            CRASHES,
        ),
        ("8.1 data before the head", hello.clone(), "1:PROTOCOL_ERROR | 502", CRASHES),
        ("8.1.1 a length", with(("content-length", "5")), " | 200 hello", ""),
        (
            "8.1.1 a body that is longer than its length",
            with(("content-length", "3")),
            "1:PROTOCOL_ERROR | 200 …",
            "",
        ),
        (
            "8.1.1 a body that is shorter than its length",
            with(("content-length", "9")),
            "1:PROTOCOL_ERROR | 200 …",
            "1:PROTOCOL_ERROR | 200 hello…",
        ),
        (
            "8.1.1 a length without a body",
            whole(&[(":status", "200"), ("content-length", "3")]),
            "1:PROTOCOL_ERROR | 502",
            " | 200 …",
        ),
        (
            "8.1.1 a length with 304",
            whole(&[(":status", "304"), ("content-length", "3")]),
            " | 304 ",
            "",
        ),
        ("8.2 an upper case letter", with(("X-Upper", "a")), "1:PROTOCOL_ERROR | 502", ""),
        ("8.2.1 a line end in a value", with(("x", "a\r\nb: c")), "1:PROTOCOL_ERROR | 502", ""),
        ("8.2.2 connection", with(("connection", "close")), "1:PROTOCOL_ERROR | 502", ""),
        (
            "8.2.2 transfer-encoding",
            with(("transfer-encoding", "chunked")),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        ("8.3.2 no status", whole(&[("x", "a")]), "1:PROTOCOL_ERROR | 502", ""),
        (
            "8.3.2 two statuses",
            whole(&[(":status", "200"), (":status", "200")]),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        (
            "8.3.2 a status after other fields",
            whole(&[("x", "a"), (":status", "200")]),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        ("8.3.2 a status of two digits", whole(&[(":status", "20")]), "1:PROTOCOL_ERROR | 502", ""),
        (
            "8.3.2 a status that is not a number",
            whole(&[(":status", "2xx")]),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        (
            "8.3 a pseudo-header of a request",
            whole(&[(":status", "200"), (":path", "/")]),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        ("8.6 101", interim("101"), "1:PROTOCOL_ERROR | 502", ""),
        // ---- frames
        (
            "4.3 a head in parts",
            bytes![
                frame(HEADERS, 0, 1, b""),
                frame(CONTINUATION, 4, 1, block(&[(":status", "200")])),
                hello
            ],
            " | 200 hello",
            "FRAME_SIZE_ERROR | 502",
        ),
        (
            "4.3 another frame within a head",
            bytes![frame(HEADERS, 0, 1, b"\x88"), frame(PING, 0, 0, [0; 8])],
            "PROTOCOL_ERROR | 502",
            "",
        ),
        (
            "4.3 a broken head",
            frame(HEADERS, WHOLE, 1, b"\xff\xff\xff\xff\xff\xff"),
            "COMPRESSION_ERROR | 502",
            "",
        ),
        (
            "4.2 a frame that is too large",
            bytes![ok, frame(DATA, 1, 1, vec![0; 70_000])],
            "FRAME_SIZE_ERROR | 200 …",
            "",
        ),
        (
            "5.1 more after the end",
            bytes![ok, hello, hello],
            "1:STREAM_CLOSED | 200 hello",
            "STREAM_CLOSED | 200 hello",
        ),
        (
            "5.1 a response on an idle stream",
            headers(3, WHOLE, &[(":status", "200")]),
            "PROTOCOL_ERROR | 502",
            "",
        ),
        ("5.1 data on an idle stream", frame(DATA, 1, 3, b"x"), "PROTOCOL_ERROR | 502", ""),
        (
            "5.1.1 a stream of the server",
            headers(2, WHOLE, &[(":status", "200")]),
            "PROTOCOL_ERROR | 502",
            "",
        ),
        (
            "6.1 padding",
            bytes![ok, frame(DATA, END_STREAM | PADDED, 1, b"\x02hello\0\0")],
            " | 200 hello",
            "",
        ),
        ("6.4 a reset", number(RST_STREAM, 1, 2), " | 502", ""),
        (
            "6.4 a reset within the body",
            bytes![ok, frame(DATA, 0, 1, b"hello"), number(RST_STREAM, 1, 2)],
            " | 200 hello…",
            "",
        ),
        (
            "8.1 a reset without an error after the response",
            bytes![ok, hello, number(RST_STREAM, 1, 0)],
            " | 200 hello",
            "",
        ),
        (
            "6.5.2 SETTINGS_ENABLE_PUSH from the server",
            bytes![setting(2, 1), ok, hello],
            " | 200 hello",
            "",
        ),
        ("6.5 settings of a stream", frame(SETTINGS, 0, 1, b""), "PROTOCOL_ERROR | 502", ""),
        (
            "6.6 a promise",
            frame(PUSH_PROMISE, END_HEADERS, 1, bytes![[0, 0, 0, 2], block(&[(":path", "/")])]),
            "PROTOCOL_ERROR | 502",
            "",
        ),
        ("6.8 GOAWAY before the response", bytes![goaway(1, 0), ok, hello], " | 200 hello", ""),
        ("6.8 GOAWAY that excludes the stream", goaway(0, 0), " | 502", ""),
        ("6.8 GOAWAY with an error", goaway(0, 2), " | 502", ""),
        (
            "6.9 a zero window increment",
            bytes![number(WINDOW_UPDATE, 1, 0)],
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
    ]
}
