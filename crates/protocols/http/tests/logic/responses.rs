//! Response parsing, as in HAProxy 2.6.12, and chunked bodies.

use http::Head;
use http::h1::{
    Body, Framing, Limits, Malformed, Parsed, Writer, parse_response, write_chunk_size, write_head,
};

fn parse(input: &str, method: &str) -> Result<(Parsed, String), Malformed> {
    let mut head = Head::default();
    let parsed =
        parse_response(input.as_bytes(), &mut head, method.as_bytes(), &Limits::default(), false)?;
    let mut out = Vec::new();
    write_head(&head, &mut out);
    Ok((parsed.expect("a whole head"), String::from_utf8(out).expect("text")))
}

#[test]
fn framing_follows_method_status_and_headers() {
    use Framing::{Chunked, Length, None, UntilClose};
    let length = "Content-Length: 3\r\n";
    let chunked = "Transfer-Encoding: chunked\r\n";
    for (method, status, headers, expected, framing, keep_alive) in [
        ("GET", "200", length, "content-length: 3\r\n", Length(3), true),
        ("GET", "200", chunked, "transfer-encoding: chunked\r\n", Chunked, true),
        ("GET", "200", "", "", UntilClose, false),
        (
            "GET",
            "200",
            "Connection: close\r\nContent-Length: 0\r\n",
            "content-length: 0\r\n",
            Length(0),
            false,
        ),
        ("HEAD", "200", length, "content-length: 3\r\n", None, true),
        ("HEAD", "200", chunked, "transfer-encoding: chunked\r\n", None, true),
        ("HEAD", "200", "", "", None, true),
        ("GET", "304", length, "content-length: 3\r\n", None, true),
        ("GET", "204", length, "", None, true),
        ("GET", "204", chunked, "", None, true),
        ("GET", "100", length, "", None, true),
        ("GET", "103", "", "", None, true),
        ("GET", "101", "Connection: upgrade\r\n", "connection: upgrade\r\n", UntilClose, false),
        ("CONNECT", "200", length, "", UntilClose, false),
        ("CONNECT", "403", length, "content-length: 3\r\n", Length(3), true),
    ] {
        let (parsed, out) =
            parse(&format!("HTTP/1.1 {status} X\r\n{headers}\r\n"), method).expect(status);
        assert_eq!(out, format!("HTTP/1.1 {status} X\r\n{expected}\r\n"), "{method} {headers}");
        assert_eq!(
            (parsed.framing, parsed.keep_alive),
            (framing, keep_alive),
            "{method} {status} {headers}"
        );
        assert_eq!(
            parsed.upgrade,
            framing == UntilClose && status != "200" || method == "CONNECT" && status == "200"
        );
    }
    let (parsed, _) =
        parse("HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nContent-Length: 3\r\n\r\n", "GET")
            .expect("a valid head");
    assert!(parsed.keep_alive);
}

#[test]
fn status_lines() {
    for (line, expected) in [
        ("HTTP/1.1 200", "HTTP/1.1 200 "),
        ("HTTP/1.1 200 ", "HTTP/1.1 200 "),
        ("HTTP/1.1  200  All is well", "HTTP/1.1 200 All is well"),
        ("HTTP/2.0 999 é", "HTTP/1.1 999 é"),
        ("\r\nHTTP/1.0 404 No", "HTTP/1.0 404 No"),
    ] {
        let (_, out) = parse(&format!("{line}\r\n\r\n"), "GET").expect(line);
        assert_eq!(out, format!("{expected}\r\n\r\n"));
    }
    for line in [
        "ICY 200 OK",
        "HTTP/1.1 20 OK",
        "HTTP/1.1 2000 OK",
        "HTTP/1.1 099 OK",
        "HTTP/1.1 2x0 OK",
        "HTTP/1.1",
        "hello",
    ] {
        assert!(parse(&format!("{line}\r\n\r\n"), "GET").is_err(), "{line}");
    }
    for header in [
        "Content-Length: 3\r\nContent-Length: 4",
        "Content-Length:",
        "Transfer-Encoding: gzip",
        "Transfer-Encoding: gzip, chunked",
    ] {
        assert!(parse(&format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\n"), "GET").is_err(), "{header}");
    }
}

/// Parses a chunked body. Returns its data, the forwarded bytes, and the length of the remaining input.
fn chunks(input: &[u8]) -> Result<(Vec<u8>, Vec<u8>, usize), Malformed> {
    let mut body = Body::new(Framing::Chunked);
    let (mut data, mut sent, mut at) = (Vec::new(), Vec::new(), 0);
    while !body.is_done() && at < input.len() {
        let piece = body.advance(&input[at..])?;
        data.extend_from_slice(&input[at..][piece.data.clone()]);
        sent.extend_from_slice(piece.wire(&input[at..]));
        at += piece.consumed;
    }
    assert!(body.is_done());
    Ok((data, sent, input.len() - at))
}

#[test]
fn chunks_are_forwarded_in_canonical_form() {
    let plain = "3\r\nabc\r\n0\r\n\r\n";
    for (input, expected) in [
        (plain, plain),
        ("3;x=y\r\nabc\r\n0;a\r\n\r\n", plain),
        ("3 \r\nabc\r\n0\r\n\r\n", plain),
        ("3\t;x\r\nabc\r\n0\r\n\r\n", plain),
        ("00000000000000000000003\r\nabc\r\n0\r\n\r\n", plain),
        ("3\r\nabc\r\n0\r\nX: y\r\nContent-Length: 9\r\n\r\n", "3\r\nabc\r\n0\r\nx: y\r\n\r\n"),
    ] {
        let (data, sent, left) = chunks(&[input.as_bytes(), b"GET"].concat()).expect(input);
        assert_eq!((data.as_slice(), left), (&b"abc"[..], 3), "{input:?}");
        assert_eq!(String::from_utf8(sent).as_deref(), Ok(expected), "{input:?}");
    }
}

/// HAProxy and others have repeatedly had to fix overflowing sizes and endless lines.
#[test]
fn broken_chunks_are_refused() {
    for line in [
        " 3",
        "0x3",
        "",
        "+3",
        "-3",
        "3x",
        "3\rx",
        "3;a\rb",
        "3\nabc\r\n3",
        "3;a\nabc\r\n3",
        "10000000000000",
        "8000000000000000",
        "10000000000000003",
    ] {
        assert!(chunks(format!("{line}\r\nabc\r\n0\r\n\r\n").as_bytes()).is_err(), "{line}");
    }
    for rest in [
        "abcd\r\n0\r\n\r\n",
        "abcXX0\r\n\r\n",
        "abc\n0\r\n\r\n",
        "abc\r\n0\n\r\n",
        "abc\rX0\r\n\r\n",
        "abc\r\n0\r\nX : y\r\n\r\n",
        "abc\r\n0\r\nX\r\n\r\n",
    ] {
        assert!(chunks(format!("3\r\n{rest}").as_bytes()).is_err(), "{rest}");
    }
    let mut body = Body::new(Framing::Chunked);
    body.advance(b"0\r\n").expect("the last chunk");
    body.advance(b"GET / HTTP/1.1\r\n\r\n").expect_err("no trailers");
    assert!(!body.is_done(), "the following bytes are not a new message");
    let mut body = Body::new(Framing::Chunked);
    let endless = (0..100_000).find_map(|at| body.advance(if at == 0 { b"3" } else { b";" }).err());
    assert_eq!(endless.map(|error| error.what), Some("a chunk line is too long"));
    let mut body = Body::new(Framing::Chunked);
    body.advance(b"0\r\n").expect("the last chunk");
    body.advance(format!("x: {}\r\n", "y".repeat(15_000)).as_bytes()).expect("as long as a head");
    let endless = (0..100_000).find_map(|_| body.advance(b"x: y\r\n").err());
    assert_eq!(endless.map(|error| error.what), Some("the trailers are too long"));
}

#[test]
fn data_can_bypass_the_parser() {
    let mut body = Body::new(Framing::Length(10));
    assert_eq!(body.spliceable_len(), 10);
    body.skip_data(4);
    let piece = body.advance(b"0123456789").expect("data");
    assert_eq!((piece.consumed, piece.data, body.is_done()), (6, 0..6, true));
    let mut body = Body::new(Framing::Chunked);
    assert_eq!(body.spliceable_len(), 0);
    body.advance(b"a\r\n01").expect("data");
    assert_eq!(body.spliceable_len(), 8);
    body.skip_data(8);
    assert_eq!(body.advance(b"\r\n").expect("the end").consumed, 2);
    assert!(!body.may_close());
}

#[test]
fn sizes_and_names_are_written() {
    let mut out = Vec::new();
    for size in [0, 9, 16, 0xabc, u64::MAX] {
        write_chunk_size(size, &mut out);
    }
    assert_eq!(out, b"0\r\n9\r\n10\r\nabc\r\nffffffffffffffff\r\n");
    let mut head = Head::response(200, b"OK", http::Version::Http11);
    head.add(b"X-Id", b"1");
    let case = [("x-id".to_owned(), "X-ID".to_owned())];
    out.clear();
    Writer { case: &case }.write(&head, &mut out);
    assert_eq!(out, b"HTTP/1.1 200 OK\r\nX-ID: 1\r\n\r\n");
}

#[test]
fn lenient_parser_drops_a_header_with_a_space_in_its_name() {
    let read = |header: &str, lenient| {
        let input = format!("HTTP/1.1 200 OK\r\nA: 1\r\n{header}\r\nB: 2\r\n\r\n");
        let (mut head, mut out) = (Head::default(), Vec::new());
        parse_response(input.as_bytes(), &mut head, b"GET", &Limits::default(), lenient).ok()??;
        write_head(&head, &mut out);
        String::from_utf8(out).ok()
    };
    for header in ["Content Type: a", "X Transfer-Encoding: chunked", "A b c : d\r\n e"] {
        assert_eq!(read(header, true).as_deref(), Some("HTTP/1.1 200 OK\r\na: 1\r\nb: 2\r\n\r\n"));
        assert_eq!(read(header, false), None);
    }
    for header in ["No colon", "Transfer-Encoding : chunked", "Content-Length x: 1"] {
        assert_eq!(read(header, true), None, "{header}");
    }
}

#[test]
fn lenient_parser_accepts_an_incomplete_version() {
    for (written, version) in
        [("HTTP", "1.0"), ("ICY", "1.0"), ("HTTP/1", "1.0"), ("HTTP/2", "1.1")]
    {
        let (input, mut head) = (format!("{written} 200 OK\r\n\r\n"), Head::default());
        let mut read = |lenient| {
            parse_response(input.as_bytes(), &mut head, b"GET", &Limits::default(), lenient)
        };
        assert!(read(false).is_err() && read(true).is_ok(), "{written}");
        let mut out = Vec::new();
        write_head(&head, &mut out);
        assert_eq!(out, format!("HTTP/{version} 200 OK\r\n\r\n").as_bytes());
    }
}

#[test]
fn client_skips_informational_responses_and_decodes_chunks_in_any_split() {
    let text =
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n\
                 2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n";
    use standfast_http::h1::client::Response;
    for size in 1..=text.len() {
        for (mut response, body) in [(Response::default(), "hello"), (Response::head_only(), "")] {
            text.chunks(size).for_each(|bytes| response.receive(bytes).unwrap());
            assert!(response.is_complete() && response.raw_head.starts_with(b"HTTP/1.1 200"));
            assert_eq!((response.head.status(), &*response.body), (200, body.as_bytes()));
        }
    }
}
