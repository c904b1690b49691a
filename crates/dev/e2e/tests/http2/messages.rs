//! Server-side conformance: each message rule of RFC 9113 and each rule of RFC 7541 that a client
//! can violate.

use crate::http2::Row;
use crate::http2::requests::{GET, POST, post};
use crate::http2::wire::{DATA, END_HEADERS, Field, HEADERS, WHOLE, block, frame, headers};

pub(crate) fn rows() -> Vec<Row> {
    let request = |fields: &[Field<'_>]| headers(1, WHOLE, fields);
    let with = |field| request(&[&GET[..], &[field]].concat());
    let without = |name| GET.into_iter().filter(|(it, _)| *it != name).collect::<Vec<_>>();
    let other = |name, value| request(&[&[(name, value)], &without(name)[..]].concat());
    let with_length = |length: &'static str| {
        headers(1, END_HEADERS, &[&POST[..], &[("content-length", length)]].concat())
    };
    let end = |fields: &[Field<'_>]| bytes![post(1), headers(1, WHOLE, fields)];
    let packed = |bytes: &[u8]| frame(HEADERS, WHOLE, 1, bytes![block(&GET), bytes]);
    vec![
        (
            "8.1 data and trailers",
            bytes![post(1), frame(DATA, 0, 1, b"x"), headers(1, WHOLE, &[("x-end", "1")])],
            "1:200 alive",
            "",
        ),
        (
            "8.1 trailers that do not end",
            bytes![post(1), headers(1, END_HEADERS, &[("x-end", "1")])],
            "1:PROTOCOL_ERROR alive",
            "PROTOCOL_ERROR",
        ),
        (
            "8.1 a pseudo-header in trailers",
            end(&[(":path", "/")]),
            "1:PROTOCOL_ERROR alive",
            "1:INTERNAL_ERROR alive",
        ),
        (
            "8.1 an upper case letter in trailers",
            end(&[("X", "a")]),
            "1:PROTOCOL_ERROR alive",
            "1:INTERNAL_ERROR alive",
        ),
        (
            "8.1.1 a body that is longer than its length",
            bytes![with_length("1"), frame(DATA, 1, 1, b"ab")],
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        (
            "8.1.1 a body that is shorter than its length",
            bytes![with_length("3"), frame(DATA, 1, 1, b"ab")],
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        (
            "8.1.1 a body in parts that is longer than its length",
            bytes![with_length("1"), frame(DATA, 0, 1, b"a"), frame(DATA, 1, 1, b"b")],
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        (
            "8.1.1 trailers before all of the body",
            bytes![with_length("3"), headers(1, WHOLE, &[("x", "a")])],
            "1:PROTOCOL_ERROR alive",
            "1:200 alive",
        ),
        (
            "8.1.1 a length without a body",
            with(("content-length", "3")),
            "1:PROTOCOL_ERROR alive",
            "1:200 alive",
        ),
        ("8.1.1 a length of zero", with(("content-length", "0")), "1:200 alive", ""),
        (
            "8.1.1 a length that is not a number",
            with(("content-length", "x")),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        (
            "8.1.1 two lengths that differ",
            bytes![
                headers(
                    1,
                    END_HEADERS,
                    &[&POST[..], &[("content-length", "1"), ("content-length", "2")]].concat()
                ),
                frame(DATA, 1, 1, b"a")
            ],
            "1:PROTOCOL_ERROR alive",
            "PROTOCOL_ERROR",
        ),
        (
            "8.1 a response before the end of the request",
            headers(1, END_HEADERS, &[(":method", "POST"), (":scheme", "http"), (":path", "/")]),
            "1:200+NO_ERROR alive",
            "1:200+CANCEL alive",
        ),
        ("a rule that ends the connection", other(":path", "/reject"), "ENHANCE_YOUR_CALM", ""),
        // ---- 8.2: fields
        ("8.2 an upper case letter", with(("X-Upper", "a")), "1:PROTOCOL_ERROR alive", ""),
        ("8.2.1 a name with a space", with(("x y", "a")), "1:PROTOCOL_ERROR alive", ""),
        ("8.2.1 a name with a colon", with(("x:y", "a")), "1:PROTOCOL_ERROR alive", ""),
        (
            "8.2.1 a name with a control character",
            with(("x\x01", "a")),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        ("8.2.1 a name beyond ASCII", with(("x\u{e9}", "a")), "1:PROTOCOL_ERROR alive", ""),
        ("8.2.1 no name", with(("", "a")), "1:PROTOCOL_ERROR alive", "COMPRESSION_ERROR"),
        ("8.2.1 a line end in a value", with(("x", "a\r\nb: c")), "1:PROTOCOL_ERROR alive", ""),
        ("8.2.1 a NUL in a value", with(("x", "a\0b")), "1:PROTOCOL_ERROR alive", ""),
        ("8.2.1 spaces around a value", with(("x", " a ")), "1:200 alive", ""),
        ("8.2.2 connection", with(("connection", "keep-alive")), "1:PROTOCOL_ERROR alive", ""),
        (
            "8.2.2 proxy-connection",
            with(("proxy-connection", "close")),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        ("8.2.2 keep-alive", with(("keep-alive", "1")), "1:PROTOCOL_ERROR alive", ""),
        (
            "8.2.2 transfer-encoding",
            with(("transfer-encoding", "chunked")),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        ("8.2.2 upgrade", with(("upgrade", "h2c")), "1:PROTOCOL_ERROR alive", ""),
        (
            "8.2.2 te with more than trailers",
            with(("te", "trailers, gzip")),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        ("8.2.2 te", with(("te", "trailers")), "1:200 alive", ""),
        // ---- 8.3: pseudo-headers
        (
            "8.3 a pseudo-header after other fields",
            request(&[&[("x", "a")], &GET[..]].concat()),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        ("8.3 an unknown pseudo-header", with((":x", "a")), "1:PROTOCOL_ERROR alive", ""),
        (
            "8.3 a response pseudo-header",
            request(&[&GET[..], &[(":status", "200")]].concat()),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        ("8.3.1 no method", request(&without(":method")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 no scheme", request(&without(":scheme")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 no path", request(&without(":path")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 no authority", request(&without(":authority")), "1:200 alive", ""),
        ("8.3.1 two methods", with((":method", "GET")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 two schemes", with((":scheme", "http")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 two paths", with((":path", "/")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 two authorities", with((":authority", "a.example")), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 an empty path", other(":path", ""), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 a path without a slash", other(":path", "x"), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 a path with a space", other(":path", "/ HTTP/1.1"), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 a path with a fragment", other(":path", "/#x"), "1:PROTOCOL_ERROR alive", ""),
        ("8.3.1 an asterisk with GET", other(":path", "*"), "1:200 alive", ""),
        ("8.3.1 an empty method", other(":method", ""), "1:400 alive", "1:PROTOCOL_ERROR alive"),
        ("8.3.1 a method with a space", other(":method", "GET /x"), "1:400 alive", ""),
        (
            "8.3.1 an authority with a user",
            other(":authority", "u@a.example"),
            "1:400 alive",
            "1:200 alive",
        ),
        ("8.3.1 authority and host are the same", with(("host", "a.example")), "1:200 alive", ""),
        ("8.3.1 authority and host differ", with(("host", "b.example")), "1:200 alive", ""),
        ("8.5 CONNECT with a path", other(":method", "CONNECT"), "1:PROTOCOL_ERROR alive", ""),
        (
            "8.5 CONNECT",
            headers(1, END_HEADERS, &[(":method", "CONNECT"), (":authority", "a:1")]),
            "1:200 alive",
            "",
        ),
        (
            "8.5 CONNECT without an authority",
            headers(1, END_HEADERS, &[(":method", "CONNECT")]),
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        (
            "8441-4 a protocol without CONNECT",
            request(&[&[(":protocol", "websocket")], &GET[..]].concat()),
            "1:PROTOCOL_ERROR alive",
            "1:200 alive",
        ),
        // ---- RFC 7541
        ("7541-2.3.3 an index beyond the table", packed(b"\xbe"), "COMPRESSION_ERROR", ""),
        ("7541-4.2 a table that changes within a block", packed(b"\x21"), "COMPRESSION_ERROR", ""),
        (
            "7541-4.2 a table size of zero",
            frame(HEADERS, WHOLE, 1, bytes![b"\x20", block(&GET)]),
            "1:200 alive",
            "",
        ),
        (
            "7541-5.1 a truncated integer",
            packed(b"\xff\x80\x80\x80\x80\x80\x80"),
            "COMPRESSION_ERROR",
            "",
        ),
        ("7541-5.2 a truncated string", packed(b"\0\x01x\x7e1"), "COMPRESSION_ERROR", ""),
        (
            "7541-5.2 Huffman: padding of more than 7 bits",
            packed(b"\0\x85\xf2\xb2\x4a\x84\xff\x84\x49\x50\x9f\xff"),
            "COMPRESSION_ERROR",
            "",
        ),
        (
            "7541-5.2 Huffman: padding that is not EOS",
            packed(b"\0\x85\xf2\xb2\x4a\x84\xff\x83\x49\x50\x90"),
            "COMPRESSION_ERROR",
            "",
        ),
        (
            "7541-5.2 Huffman: EOS within the string",
            packed(b"\0\x85\xf2\xb2\x4a\x84\xff\x88\x49\x51\xff\xff\xff\xfa\x7f\xff"),
            "COMPRESSION_ERROR",
            "",
        ),
        ("7541-6.1 index 0", packed(b"\x80"), "COMPRESSION_ERROR", ""),
        (
            "7541-6.2.1 a literal with incremental indexing",
            bytes![
                packed(b"\x40\x01x\x01a"),
                frame(HEADERS, WHOLE, 3, bytes![block(&GET), b"\xbe"])
            ],
            "1:200 3:200 alive",
            "",
        ),
        ("7541-6.2.3 a never-indexed literal", packed(b"\x10\x01x\x01a"), "1:200 alive", ""),
        (
            "7541-6.3 a table that is larger than allowed",
            frame(HEADERS, WHOLE, 1, bytes![b"\x3f\xe1\xff\x03", block(&GET)]),
            "COMPRESSION_ERROR",
            "",
        ),
    ]
}
