//! Client-side conformance: each rule that a server's response can violate. The request is a GET on
//! stream 1; the words after `|` are what its sender receives.

use crate::http2::wire::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Field, GOAWAY, HEADERS, PADDED, PING,
    PUSH_PROMISE, RST_STREAM, SETTINGS, WHOLE, WINDOW_UPDATE, block, frame, headers, number,
    setting,
};
use crate::http2::{DIES, Row};

pub(crate) fn rows() -> Vec<Row> {
    let ok = headers(1, END_HEADERS, &[(":status", "200")]);
    let hello = frame(DATA, END_STREAM, 1, b"hello");
    let with = |field: Field<'_>| {
        say![
            headers(1, END_HEADERS, &[(":status", "200"), field]),
            frame(DATA, END_STREAM, 1, b"hello")
        ]
    };
    let whole = |fields: &[Field<'_>]| headers(1, WHOLE, fields);
    let interim = |status| headers(1, END_HEADERS, &[(":status", status)]);
    let farewell = |last: u32, reason: u32| {
        frame(GOAWAY, 0, 0, [last.to_be_bytes(), reason.to_be_bytes()].concat())
    };
    vec![
        ("8.1 an answer", say![ok, hello], " | 200 hello", ""),
        ("8.1 an answer without a body", whole(&[(":status", "200")]), " | 200 ", ""),
        (
            "8.1 an empty frame at the end",
            say![ok, frame(DATA, 0, 1, b"hello"), frame(DATA, 1, 1, b"")],
            " | 200 hello",
            "",
        ),
        (
            "8.1 trailers",
            say![ok, frame(DATA, 0, 1, b"hello"), headers(1, WHOLE, &[("x-end", "1")])],
            " | 200 hellox-end: 1",
            "",
        ),
        (
            "8.1 trailers that do not end",
            say![ok, frame(DATA, 0, 1, b"hello"), headers(1, END_HEADERS, &[("x-end", "1")])],
            "1:PROTOCOL_ERROR | 200 hello…",
            "PROTOCOL_ERROR | 200 hello…",
        ),
        (
            "8.1 a pseudo-header in trailers",
            say![ok, frame(DATA, 0, 1, b"hello"), headers(1, WHOLE, &[(":status", "200")])],
            "1:PROTOCOL_ERROR | 200 hello…",
            "",
        ),
        (
            "8.1 interim answers",
            say![interim("100"), interim("103"), ok, hello],
            " | 100 103 200 hello",
            "",
        ),
        (
            "8.1 an interim answer that ends",
            whole(&[(":status", "103")]),
            "1:PROTOCOL_ERROR | 103 502",
            "",
        ),
        (
            "8.1 data after an interim answer",
            say![interim("103"), hello],
            "1:PROTOCOL_ERROR | 103 502",
            DIES,
        ),
        ("8.1 data before the head", hello.clone(), "1:PROTOCOL_ERROR | 502", DIES),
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
            "8.3.2 two",
            whole(&[(":status", "200"), (":status", "200")]),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        (
            "8.3.2 a status behind other fields",
            whole(&[("x", "a"), (":status", "200")]),
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
        ("8.3.2 a status of two digits", whole(&[(":status", "20")]), "1:PROTOCOL_ERROR | 502", ""),
        (
            "8.3.2 a status that is no number",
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
            say![
                frame(HEADERS, 0, 1, b""),
                frame(CONTINUATION, 4, 1, block(&[(":status", "200")])),
                hello
            ],
            " | 200 hello",
            "FRAME_SIZE_ERROR | 502",
        ),
        (
            "4.3 another frame within a head",
            say![frame(HEADERS, 0, 1, b"\x88"), frame(PING, 0, 0, [0; 8])],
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
            say![ok, frame(DATA, 1, 1, vec![0; 70_000])],
            "FRAME_SIZE_ERROR | 200 …",
            "",
        ),
        (
            "5.1 more after the end",
            say![ok, hello, hello],
            "1:STREAM_CLOSED | 200 hello",
            "STREAM_CLOSED | 200 hello",
        ),
        (
            "5.1 an answer to nothing",
            headers(3, WHOLE, &[(":status", "200")]),
            "PROTOCOL_ERROR | 502",
            "",
        ),
        ("5.1 data for nothing", frame(DATA, 1, 3, b"x"), "PROTOCOL_ERROR | 502", ""),
        (
            "5.1.1 a stream of the server",
            headers(2, WHOLE, &[(":status", "200")]),
            "PROTOCOL_ERROR | 502",
            "",
        ),
        (
            "6.1 padding",
            say![ok, frame(DATA, END_STREAM | PADDED, 1, b"\x02hello\0\0")],
            " | 200 hello",
            "",
        ),
        ("6.4 a reset", number(RST_STREAM, 1, 2), " | 502", ""),
        (
            "6.4 a reset within the body",
            say![ok, frame(DATA, 0, 1, b"hello"), number(RST_STREAM, 1, 2)],
            " | 200 hello…",
            "",
        ),
        (
            "8.1 a reset without an error behind the answer",
            say![ok, hello, number(RST_STREAM, 1, 0)],
            " | 200 hello",
            "",
        ),
        ("6.5.2 a server that wants to push", say![setting(2, 1), ok, hello], " | 200 hello", ""),
        ("6.5 settings of a stream", frame(SETTINGS, 0, 1, b""), "PROTOCOL_ERROR | 502", ""),
        (
            "6.6 a promise",
            frame(PUSH_PROMISE, END_HEADERS, 1, say![[0, 0, 0, 2], block(&[(":path", "/")])]),
            "PROTOCOL_ERROR | 502",
            "",
        ),
        ("6.8 a farewell before the answer", say![farewell(1, 0), ok, hello], " | 200 hello", ""),
        ("6.8 a farewell to who was not heard", farewell(0, 0), " | 502", ""),
        ("6.8 a farewell for an error", farewell(0, 2), " | 502", ""),
        (
            "6.9 a window of nothing",
            say![number(WINDOW_UPDATE, 1, 0)],
            "1:PROTOCOL_ERROR | 502",
            "",
        ),
    ]
}
