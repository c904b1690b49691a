//! Request parsing. Unless noted otherwise, HAProxy 2.6.12 behaves the same in each case.

use http::Head;
use http::h1::{Framing, Limits, Malformed, Parsed, parse_request, write_head};

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/fields.rs"]
mod fields;
#[path = "../../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

fn parse(input: &str, lenient: bool) -> Result<(Parsed, String), Malformed> {
    let mut head = Head::default();
    let parsed = parse_request(input.as_bytes(), &mut head, &Limits::default(), lenient)?;
    let mut out = Vec::new();
    write_head(&head, &mut out);
    Ok((parsed.expect("a whole head"), String::from_utf8(out).expect("text")))
}

#[track_caller]
fn passes(input: &str, expected: &str) -> Parsed {
    let (parsed, out) = parse(input, false).unwrap_or_else(|error| panic!("{input:?}: {error}"));
    assert_eq!(out, expected, "{input:?}");
    parsed
}

#[track_caller]
fn refused(input: &str) -> Malformed {
    parse(input, false).expect_err(input)
}

#[test]
fn start_lines() {
    let plain = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    for line in [
        "GET / HTTP/1.1\r\n",
        "\r\n\r\nGET / HTTP/1.1\r\n",
        "\n\nGET / HTTP/1.1\n",
        "GET  /  HTTP/1.1\r\n",
        "GET\t/\tHTTP/1.1\r\n",
        "GET / HTTP/1.2\r\n",
        "GET / HTTP/2.0\r\n",
    ] {
        passes(&format!("{line}Host: a\r\n\r\n"), plain);
    }
    passes("get /a\"<>\\^`{|}%00 HTTP/1.0\r\n\r\n", "get /a\"<>\\^`{|}%00 HTTP/1.0\r\n\r\n");
    for line in [
        "GET / HTTP/1.1 ",
        "GET /",
        "POST /",
        "GET / http/1.1",
        "GET / HTTP/1.10",
        "GET / HTTP/1",
        "GET / RTSP/1.0",
        "G@T / HTTP/1.1",
        " GET / HTTP/1.1",
        "GET /a\u{1}b HTTP/1.1",
        "GET /a\0b HTTP/1.1",
        "GET /a\rb HTTP/1.1",
        "GET /é HTTP/1.1",
        // HAProxy accepts this one.
        "GET /a\x7fb HTTP/1.1",
    ] {
        assert_eq!(refused(&format!("{line}\r\nHost: a\r\n\r\n")).status, 400);
    }
}

/// CVE-2023-45539: `#` in the target made rules and servers see different paths.
#[test]
fn a_fragment_is_refused() {
    let error = refused("GET /a.png#.jsp HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(error.to_string(), "a fragment (`#`) in the target (byte 10)");
    assert!(parse("GET /a#b HTTP/1.1\r\n\r\n", true).is_ok());
}

/// CVE-2023-25725: an empty name ended the header list, and later headers were lost.
#[test]
fn header_names() {
    for header in [
        ": x",
        "X : a",
        " X: a",
        "X",
        "X@: a",
        "X\x7f: a",
        "É: a",
        "X\0: a",
        "X a: b",
        "Transfer-Encoding : chunked",
    ] {
        refused(&format!("POST / HTTP/1.1\r\n{header}\r\nContent-Length: 3\r\n\r\nabc"));
    }
    assert!(parse("GET / HTTP/1.1\r\nX-Old : 1\r\n\r\n", true).unwrap().1.contains("x-old: 1\r\n"));
    // In lenient mode HAProxy forwards a name with a trailing space, and servers then expect chunks.
    for header in [": x", "Transfer-Encoding : chunked", "Transfer-Encoding\t: chunked"] {
        assert!(parse(&format!("POST / HTTP/1.1\r\n{header}\r\n\r\n"), true).is_err());
    }
    for header in ["Transfer-Encoding x: chunked", "Content-Length x: 1", "Content-Length : 1"] {
        assert!(parse(&format!("POST / HTTP/1.1\r\n{header}\r\n\r\n"), true).is_err());
    }
    for header in ["Device Id: 1", "X Transfer-Encoding: chunked"] {
        let (parsed, out) = parse(&format!("POST / HTTP/1.1\r\n{header}\r\n\r\n"), true).unwrap();
        assert_eq!((parsed.framing, &*out), (Framing::None, "POST / HTTP/1.1\r\n\r\n"));
    }
    assert!(parse("POST / HTTP/1.1\r\nX@: a\r\n\r\n", true).is_ok());
    // CVE-2021-40346: the length of a name overflowed into that of its value.
    let long = |length: usize| format!("GET / HTTP/1.1\r\n{}: 5\r\n\r\n", "a".repeat(length));
    assert!(parse(&long(255), false).is_ok());
    refused(&long(256));
}

#[test]
fn header_values() {
    for (header, expected) in [
        ("X:  a \t ", "x: a"),
        ("X:", "x: "),
        ("X: a\r\n b", "x: a   b"),
        ("X:\r\n b", "x: b"),
        ("X: a\r\n  ", "x: a"),
        ("X: a\n\tb\n c", "x: a \tb  c"),
        ("X_a: \u{1}é\t.", "x_a: \u{1}é\t."),
        ("X: a\nY: b", "x: a\r\ny: b"),
    ] {
        passes(
            &format!("GET / HTTP/1.1\r\n{header}\r\n\r\n"),
            &format!("GET / HTTP/1.1\r\n{expected}\r\n\r\n"),
        );
    }
    // HAProxy accepts a NUL.
    for header in ["X: a\rb", "X: a\r", "X: a long value with\0 in it"] {
        refused(&format!("GET / HTTP/1.1\r\n{header}\r\n\r\n"));
    }
}

#[test]
fn content_length() {
    for (headers, expected, length) in [
        ("Content-Length: 3", "content-length: 3", 3),
        ("Content-Length: 003", "content-length: 3", 3),
        ("Content-Length: 03\r\nContent-Length: 3", "content-length: 3", 3),
        ("Content-Length:\t 3 ", "content-length: 3", 3),
        (
            "Content_Length: 9\r\nContent-Length: 3\r\nTransfer.Encoding: chunked",
            "content-length: 3",
            3,
        ),
        ("Content-Length: 3\r\nContent-Length: 3", "content-length: 3", 3),
        ("Content-Length: 3, 3", "content-length: 3", 3),
        (
            "Content-Length: 9223372036854775807",
            "content-length: 9223372036854775807",
            i64::MAX as u64,
        ),
    ] {
        let input = format!("POST / HTTP/1.1\r\n{headers}\r\n\r\n");
        let parsed = passes(&input, &format!("POST / HTTP/1.1\r\n{expected}\r\n\r\n"));
        assert_eq!((parsed.framing, parsed.keep_alive), (Framing::Length(length), true));
    }
    // CVE-2023-40225: an empty value was forwarded unchanged.
    for value in [
        "",
        ",",
        "3,",
        ",3",
        "3,4",
        "3\r\nContent-Length: 4",
        "3\r\nContent-Length:",
        "+3",
        "-3",
        "0x3",
        "3 3",
        "3.0",
        "9223372036854775808",
        // HAProxy accepts these.
        "18446744073709551615",
        "18446744073709551619",
    ] {
        refused(&format!("POST / HTTP/1.1\r\nContent-Length: {value}\r\n\r\nabc"));
        assert!(
            parse(&format!("POST / HTTP/1.1\r\nContent-Length: {value}\r\n\r\nabc"), true).is_err()
        );
    }
}

#[test]
fn transfer_encoding() {
    let chunked = "POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
    for (headers, keep_alive) in [
        ("Transfer-Encoding: chunked", true),
        ("Transfer-Encoding: Chunked", true),
        ("Transfer-Encoding:\r\n chunked", true),
        ("Transfer-Encoding: chunked,", true),
        ("Content-Length: 3\r\nTransfer-Encoding: chunked", false),
        ("Transfer-Encoding: chunked\r\nContent-Length: 3", false),
    ] {
        let parsed = passes(&format!("POST / HTTP/1.1\r\n{headers}\r\n\r\n"), chunked);
        assert_eq!(
            (parsed.framing, parsed.keep_alive),
            (Framing::Chunked, keep_alive),
            "{headers}"
        );
    }
    let old = passes(&chunked.replace("1.1", "1.0"), &chunked.replace("1.1", "1.0"));
    assert!(!old.keep_alive);
    for (value, status) in [
        ("gzip, chunked", 422),
        (",chunked", 422),
        ("gzip", 400),
        ("identity", 400),
        ("chunked, gzip", 400),
        ("chunked, chunked", 400),
        ("chunked\r\nTransfer-Encoding: chunked", 400),
        ("chunked\r\nContent-Length: x", 400),
        ("chunked\r\nTransfer-Encoding: identity", 400),
        ("\"chunked\"", 400),
        ("chunked;a=b", 400),
        ("xchunked", 400),
        ("\u{b}chunked", 400),
        ("", 400),
    ] {
        assert_eq!(
            refused(&format!("POST / HTTP/1.1\r\nTransfer-Encoding: {value}\r\n\r\n")).status,
            status,
            "{value}"
        );
    }
}

/// The class of CVE-2021-39241 and 39242: target and `Host` name different hosts.
#[test]
fn hosts() {
    for (line, host, expected, expected_host) in [
        ("GET http://a/x", "a", "GET http://a/x", "a"),
        ("GET http://A/x", "a", "GET http://A/x", "a"),
        ("GET http://a:80/x", "a", "GET http://a/x", "a"),
        ("GET https://a:443/x", "a", "GET https://a/x", "a"),
        ("GET http://a:80/x", "a:80", "GET http://a/x", "a"),
        ("GET http://a:/x", "a:80", "GET http://a/x", "a"),
        ("GET http://a/x", "a:80", "GET http://a/x", "a:80"),
        ("GET http://a/x", "a:", "GET http://a/x", "a:"),
        ("GET http://u@a/x", "a", "GET http://u@a/x", "a"),
        ("GET http://[::1]:8/x", "[::1]:8", "GET http://[::1]:8/x", "[::1]:8"),
        ("GET http://a", "a", "GET http://a", "a"),
        ("GET /", "a\r\nHost: A", "GET /", "a"),
        ("OPTIONS *", "a", "OPTIONS *", "a"),
        ("CONNECT a:443", "a:443", "CONNECT a:443", "a"),
        ("CONNECT a:443", "a", "CONNECT a:443", "a"),
        ("CONNECT a:443", "a:", "CONNECT a:443", "a:"),
        ("CONNECT a:8080", "a:8080", "CONNECT a:8080", "a:8080"),
    ] {
        passes(
            &format!("{line} HTTP/1.1\r\nHost: {host}\r\n\r\n"),
            &format!("{expected} HTTP/1.1\r\nhost: {expected_host}\r\n\r\n"),
        );
    }
    for (line, host) in [
        ("GET http://b/x", "a"),
        ("GET https://a:80/x", "a"),
        ("GET http://a/x", ""),
        ("GET http://a?x", "a"),
        ("GET http://a@b/x", "a"),
        ("GET http://b?@a/x", "a"),
        ("GET http://b\\@a/x", "a"),
        ("GET http:///x", "a"),
        ("GET /", "b:1,a"),
        ("GET /", "a/x"),
        ("GET /", "b:1@a"),
        ("GET /", "b a"),
        ("GET 1http://a/x", "a"),
        ("GET a:80", "a"),
        ("GET ?a", "a"),
        // HAProxy accepts this one, with an empty path.
        ("GET a", "a"),
        ("GET /", "a\r\nHost: b"),
        ("CONNECT a", "a"),
        ("CONNECT /a", "a"),
        ("CONNECT a:443", "b"),
        ("CONNECT a:8080", "a"),
        ("CONNECT a:8080", "a:"),
        ("PRI *", "a"),
    ] {
        refused(&format!("{line} HTTP/1.1\r\nHost: {host}\r\n\r\n"));
    }
    assert!(parse("GET http://b/x HTTP/1.1\r\nHost: a\r\n\r\n", true).is_ok());
    assert!(parse("GET / HTTP/1.1\r\nHost: a,b\r\n\r\n", true).is_ok());
    assert!(parse("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", true).is_err());
}

#[test]
fn connections() {
    for (version, header, expected, keep_alive) in [
        ("1.1", "", "", true),
        ("1.1", "Connection: close\r\n", "", false),
        ("1.1", "Connection: close, keep-alive\r\n", "", false),
        ("1.1", "Connection: keep-alive, foo\r\n", "connection: foo\r\n", true),
        ("1.1", "Connection: a, close;x\r\n", "connection: a, close;x\r\n", true),
        ("1.0", "", "", false),
        ("1.0", "Connection: Keep-Alive\r\n", "", true),
    ] {
        let parsed = passes(
            &format!("GET / HTTP/{version}\r\n{header}\r\n"),
            &format!("GET / HTTP/{version}\r\n{expected}\r\n"),
        );
        assert_eq!((parsed.keep_alive, parsed.framing), (keep_alive, Framing::None), "{header}");
    }
    let (parsed, _) = parse("GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n", false)
        .expect("a valid head");
    assert!(parsed.upgrade);
    let (parsed, _) = parse("GET / HTTP/1.1\r\nUpgrade: x\r\n\r\n", false).expect("a valid head");
    assert!(!parsed.upgrade);
    refused("GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
    let (parsed, _) =
        parse("POST / HTTP/1.1\r\nExpect: 100-Continue\r\nContent-Length: 3\r\n\r\n", false)
            .expect("a valid head");
    assert!(parsed.expects_continue);
    let connect = "CONNECT a:1 HTTP/1.1\r\nContent-Length: 3\r\n\r\n";
    let parsed = passes(connect, "CONNECT a:1 HTTP/1.1\r\n\r\n");
    assert_eq!(
        (parsed.framing, parsed.upgrade, parsed.keep_alive),
        (Framing::None, true, true),
        "the following bytes wait for the response"
    );
    refused(
        "GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: x\r\n\r\n",
    );
    let parsed = passes(
        "POST / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: x\r\nContent-Length: 3\r\n\r\n",
        "POST / HTTP/1.1\r\nconnection: Upgrade\r\ncontent-length: 3\r\n\r\n",
    );
    assert!(!parsed.upgrade);
}

/// HAProxy 2.6.12 removes `Upgrade` from all of these, and 3.2 from none.
#[test]
fn upgrade_is_kept_only_if_the_body_cannot_hold_a_request() {
    let request = |headers: &str, body: &str| {
        let start = "POST / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n";
        format!("{start}Content-Length: {}\r\n{headers}\r\n{body}", body.len())
    };
    let long = format!("{{{}}}", " ".repeat(511));
    for (headers, body, keeps) in [
        ("", "{\"Detach\":false,\"Tty\":false}\n", true),
        ("", "{\"Tty\": false}", true),
        ("", "{GET /a?}\n", false),
        ("", "{GET *\n\n}", false),
        ("", "{GET *\r\r}", false),
        ("", "{}\n\n", false),
        ("", long.as_str(), false),
        ("Upgrade: x\r\n", "{}", false),
        ("Transfer-Encoding: chunked\r\n", "{}", false),
        ("Expect: 100-continue\r\n", "{}", false),
    ] {
        let (parsed, out) = parse(&request(headers, body), false).expect("a request");
        assert_eq!((parsed.upgrade, out.contains("upgrade: ")), (keeps, keeps), "{headers}{body}");
    }
    refused(&request("Content-Length: 40\r\n", "{}"));
    let whole = request("", "{}\n").into_bytes();
    for end in 0..whole.len() {
        let parsed = parse_request(&whole[..end], &mut Head::default(), &Limits::default(), false);
        assert_eq!(parsed, Ok(None));
    }
}

/// Removing earlier headers must not make the check use a stale index for `Host`.
#[test]
fn host_is_found_after_headers_are_removed() {
    let both = "Content-Length: 3\r\nTransfer-Encoding: chunked\r\n";
    let upgrade = "Connection: upgrade\r\nUpgrade: x\r\nContent-Length: 3\r\n";
    for removed in [both, upgrade] {
        for after in ["", "X: b\r\n"] {
            let request = |host| {
                format!("POST http://a:80/ HTTP/1.1\r\n{removed}Host: {host}\r\n{after}\r\n")
            };
            let (_, out) = parse(&request("a:80"), false).expect("the same host");
            assert!(out.contains("\r\nhost: a\r\n"), "{out}");
            refused(&request("b"));
        }
    }
}

/// Only spaces and tabs may surround a value. Trimming more would give a different number than the next parser sees.
#[test]
fn form_feed_is_not_trimmed() {
    for header in [
        "Content-Length: 3\x0c",
        "Content-Length: 3,\x0c3",
        "Transfer-Encoding: chunked\x0c",
        "Transfer-Encoding: \x0cchunked",
    ] {
        refused(&format!("POST / HTTP/1.1\r\n{header}\r\n\r\n"));
    }
    let close = "GET / HTTP/1.1\r\nConnection: close\x0c\r\n\r\n";
    assert!(parse(close, false).expect("a valid head").0.keep_alive);
}

#[test]
fn limits() {
    let limits = Limits { head: 60, headers: 3 };
    let mut head = Head::default();
    let mut parse = |input: &str| parse_request(input.as_bytes(), &mut head, &limits, false);
    let line = "GET / HTTP/1.1\r\n";
    assert!(parse(&format!("{line}a: b\r\nc: d\r\n\r\n")).is_ok_and(|parsed| parsed.is_some()));
    assert!(
        parse(&format!("{line}a: b\r\nc: d\r\ne: f\r\n\r\n"))
            .is_err_and(|error| error.what == "too many headers")
    );
    assert!(parse(&format!("{line}a: {}", "x".repeat(40))).is_ok_and(|parsed| parsed.is_none()));
    for more in [41, 100] {
        let long = parse(&format!("{line}a: {}", "x".repeat(more)));
        assert!(long.is_err_and(|error| error.what == "the headers are too large"));
    }
    assert!(parse(&"\r\n".repeat(40)).is_err());
}

/// Runs the fuzz target `headers` over its seeds.
#[test]
fn header_edits_pass_the_fuzz_seeds() {
    over_seeds::over_seeds("fields", 300, fields::run);
}
