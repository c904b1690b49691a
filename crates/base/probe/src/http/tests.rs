//! Tests for parsing and checking responses, however the input is split.

use std::time::Duration;

use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep};

use super::Exchange;
use super::expect::{HttpFailure, Page, Summary, Validator};
use super::response::{End, MAX_HEAD, Malformed, Piece, Progress, Response};
use crate::outcome::Cause;
use crate::regex::{Expression, Expressions, Pattern};

/// The result of parsing a response.
#[derive(Clone, Debug, Default, PartialEq)]
struct Read {
    status: Option<u16>,
    head: Vec<u8>,
    body: Vec<u8>,
    framing: Vec<u8>,
    /// Whether it was complete before the connection was closed.
    early: bool,
    end: Option<Result<End, Malformed>>,
}

fn read(chunks: &[&[u8]]) -> Read {
    let (mut response, mut read) = (Response::new(), Read::default());
    let mut end = None;
    for chunk in chunks {
        let progress = response.feed(chunk, &mut |piece| match piece {
            Piece::Head(head) => read.head.extend_from_slice(head),
            Piece::Body(part) => read.body.extend_from_slice(part),
            Piece::Framing(part) => read.framing.extend_from_slice(part),
        });
        match progress {
            Ok(Progress::More) => {}
            Ok(Progress::Complete) => {
                read.early = true;
                break;
            }
            Err(error) => {
                end = Some(Err(error));
                break;
            }
        }
    }
    read.status = response.status();
    assert_eq!(response.body(), u64::try_from(read.body.len()).expect("fits in u64"));
    read.end = Some(end.unwrap_or_else(|| response.end()));
    read
}

fn whole(text: &[u8]) -> Read {
    read(&[text])
}

#[test]
fn body_ends_at_content_length() {
    let read = whole(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello, and more");
    assert_eq!(read.status, Some(200));
    assert_eq!(read.body, b"hello");
    assert!(read.early);
    assert_eq!(read.end, Some(Ok(End::Complete)));
    assert_eq!(read.head, b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n");
}

#[test]
fn a_body_without_a_length_ends_with_the_connection() {
    let read = whole(b"HTTP/1.0 200 OK\r\n\r\nhello");
    assert_eq!(
        (&*read.body, read.early, read.end),
        (&b"hello"[..], false, Some(Ok(End::Complete)))
    );
}

#[test]
fn chunks_are_joined() {
    let read = whole(
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, Chunked\r\nContent-Length: 3\r\n\r\n\
          5;x=y\r\nhello\r\n00a\r\n, world 12\r\n0\r\nTrailer: x\r\n\r\nmore",
    );
    assert_eq!(read.body, b"hello, world 12");
    assert!(read.early);
    assert_eq!(read.framing, b"5;x=y\r\n\r\n00a\r\n\r\n0\r\nTrailer: x\r\n\r\n");
}

#[test]
fn line_ends_without_cr_are_accepted() {
    let read = whole(b"HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n5\nhello\n0\n\n");
    assert_eq!((&*read.body, read.early), (&b"hello"[..], true));
}

#[test]
fn status_204_and_304_have_no_body() {
    for status in [204, 304] {
        let text = format!("HTTP/1.1 {status} X\r\nContent-Length: 5\r\n\r\n");
        let read = whole(text.as_bytes());
        assert_eq!((read.status, read.early), (Some(status), true));
    }
    assert!(whole(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").early);
}

#[test]
fn informational_responses_are_skipped() {
    let read = whole(
        b"HTTP/1.1 100 Continue\r\nX: 1\r\n\r\nHTTP/1.1 103 Early Hints\r\n\r\n\
          HTTP/1.1 404 No\r\nContent-Length: 2\r\n\r\nno",
    );
    assert_eq!((read.status, &*read.body, read.early), (Some(404), &b"no"[..], true));
    assert_eq!(read.head, b"HTTP/1.1 404 No\r\nContent-Length: 2\r\n\r\n");
}

#[test]
fn status_lines_are_parsed_like_keepalived() {
    for (line, status) in [
        ("HTTP/1.1 200 OK", Some(200)),
        ("HTTP/1.0 299", Some(299)),
        ("HTTP/1.1 503 ", Some(503)),
        ("HTTP/2 200", Some(200)),
        ("HTTP/1.1 2000 OK", None),
        ("HTTP/1.1 20 OK", None),
        ("HTTP/1.1 099 OK", None),
        ("HTTP/1.1 -20 OK", None),
        ("HTTP/1.1", None),
        ("HTTP/1.x 200 OK", Some(200)),
        ("HTTP/1.1\t200 OK", None),
        ("http/1.1 200 OK", Some(200)),
        ("ICY 200 OK", Some(200)),
        ("RTSP/1.0 200 OK", Some(200)),
        ("SIP/2.0 405 Method Not Allowed, which a long reason explains", Some(405)),
        ("220 mail.example ESMTP", None),
        ("", None),
    ] {
        let read = whole(format!("{line}\r\n\r\n").as_bytes());
        match status {
            Some(_) => assert_eq!(read.status, status, "{line}"),
            None => {
                assert_eq!(read.end, Some(Err(Malformed::NotHttp)), "{line}");
            }
        }
    }
}

#[test]
fn truncated_response_reports_received_bytes() {
    let cut = |text: &[u8]| whole(text).end.expect("a result");
    assert_eq!(cut(b""), Err(Malformed::Empty));
    assert_eq!(cut(b"HTT"), Err(Malformed::TruncatedHead(3)));
    assert_eq!(cut(b"HTTP/1.1 200 OK\r\nX: 1\r\n"), Err(Malformed::TruncatedHead(23)));
    assert_eq!(
        cut(b"HTTP/1.1 200 OK\r\nContent-Length: 512\r\n\r\nhellohello"),
        Ok(End::Truncated { received: 10, announced: Some(512) })
    );
    assert_eq!(
        cut(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"),
        Ok(End::Truncated { received: 5, announced: None })
    );
    assert_eq!(cut(b"junk").map_err(|error| error.to_string()), Err("not HTTP".to_owned()));
}

/// As in Keepalived, which does not check the header.
#[test]
fn invalid_content_length_is_ignored() {
    for length in ["", "-1", "five", "5, 6", "5\r\nContent-Length: 6", "99999999999999999999"] {
        let read =
            whole(format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\nhello").as_bytes());
        assert_eq!((&*read.body, read.end), (&b"hello"[..], Some(Ok(End::Complete))), "{length}");
    }
}

#[test]
fn invalid_chunk_framing_is_reported() {
    let bad = |text: &str| {
        let read = whole(format!("HTTP/1.1 200 OK\r\n{text}").as_bytes());
        read.end.expect("a result").expect_err("an error").to_string()
    };
    let chunk = |text: &str| bad(&format!("Transfer-Encoding: chunked\r\n\r\n{text}"));
    assert_eq!(chunk("-5\r\n"), "invalid chunked encoding");
    assert_eq!(chunk("\r\n"), "invalid chunked encoding");
    assert_eq!(chunk("2\r\nhello"), "invalid chunked encoding");
    assert_eq!(chunk("10000000000000000\r\n"), "invalid chunked encoding");
    assert_eq!(
        whole(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\ncontent-length: 5\r\n\r\nhello").body,
        b"hello"
    );
}

#[test]
fn headers_and_framing_are_bounded() {
    let mut long = b"HTTP/1.1 200 OK\r\n".to_vec();
    long.resize(MAX_HEAD + 1, b'x');
    assert_eq!(whole(&long).end, Some(Err(Malformed::HeadTooLong)));
    let endless = b"HTTP/1.1 100 Continue\r\n\r\n".repeat(MAX_HEAD / 25 + 1);
    assert_eq!(whole(&endless).end, Some(Err(Malformed::HeadTooLong)));
    let chunked = |rest: Vec<u8>| {
        let mut text = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
        text.extend(rest);
        whole(&text).end
    };
    assert!(matches!(chunked(vec![b'0'; 5000]), Some(Err(Malformed::BadChunk))));
    let mut trailer = b"0\r\n".to_vec();
    trailer.extend(b"X: 1\r\n".repeat(4000));
    assert!(matches!(chunked(trailer), Some(Err(Malformed::BadChunk))));
}

fn regex(pattern: &str) -> Option<Box<Pattern>> {
    Some(Box::new(Pattern { text: pattern.to_owned(), ..Pattern::default() }))
}

fn validate(page: &Page, text: &[u8]) -> Result<Summary, HttpFailure> {
    let (mut response, mut validator) = (Response::new(), Validator::new(page));
    let progress = response.feed(text, &mut |piece| validator.feed(&piece))?;
    let status = response.status().unwrap_or_default();
    validator.check_status(status)?;
    let end = match progress {
        Progress::Complete => End::Complete,
        Progress::More => response.end()?,
    };
    if let (Some(search), Some(regex)) = (validator.check_body(end)?, &page.regex) {
        let expression = Expression::new(regex).expect("an expression");
        let found = expression.find_in_response(&search.response, search.head);
        validator.check_match(found.map_err(Into::into), end)?;
    }
    Ok(Summary { status, bytes: validator.bytes() })
}

fn result_text(page: &Page, text: &[u8]) -> String {
    match validate(page, text) {
        Ok(response_with) => response_with.to_string(),
        Err(failure) => failure.to_string(),
    }
}

#[test]
fn status_must_be_2xx_or_configured() {
    let response_with =
        |status: u16| format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").into_bytes();
    assert_eq!(result_text(&Page::default(), &response_with(200)), "HTTP 200, 0 bytes");
    assert_eq!(result_text(&Page::default(), &response_with(299)), "HTTP 299, 0 bytes");
    assert_eq!(result_text(&Page::default(), &response_with(503)), "HTTP 503, expected 200-299");
    let configured = Page { status: vec![(404, 404), (500, 502)], ..Page::default() };
    assert_eq!(result_text(&configured, &response_with(501)), "HTTP 501, 0 bytes");
    assert_eq!(result_text(&configured, &response_with(200)), "HTTP 200, expected 404 or 500-502");
}

const HELLO: [u8; 16] = [
    0x5d, 0x41, 0x40, 0x2a, 0xbc, 0x4b, 0x2a, 0x76, 0xb9, 0x71, 0x9d, 0x91, 0x10, 0x17, 0xc5, 0x92,
];

#[test]
fn body_digest_is_compared() {
    let hello = Page { digest: Some(HELLO), ..Page::default() };
    assert_eq!(result_text(&hello, b"HTTP/1.0 200 OK\r\n\r\nhello"), "HTTP 200, 5 bytes");
    assert_eq!(
        result_text(&hello, b"HTTP/1.0 200 OK\r\n\r\nHello"),
        "digest 8b1a9953c4611296a827abf8c47804d7, expected 5d41402abc4b2a76b9719d911017c592"
    );
    assert_eq!(
        result_text(&hello, b"HTTP/1.0 200 OK\r\nContent-Length: 5120\r\n\r\nhell"),
        "connection closed after 4 of 5,120 bytes"
    );
    assert_eq!(
        result_text(&hello, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhell\r\n1\r\no\r\n0\r\n\r\n"),
        "HTTP 200, 5 bytes"
    );
}

// Keepalived's digest of a chunked body includes the framing, and existing configurations may contain it.
#[test]
fn digest_with_chunk_framing_is_accepted() {
    let framed = 0x79e9_489e_3bd3_f0cb_0158_2153_41de_046d_u128.to_be_bytes();
    let url = Page { digest: Some(framed), ..Page::default() };
    let text = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
    assert_eq!(result_text(&url, text), "HTTP 200, 5 bytes");
}

#[test]
fn regex_is_matched_against_response() {
    let body = b"HTTP/1.0 200 OK\r\nX-Mood: good\r\n\r\nstatus: fine\n";
    let page_with = |pattern: &str| Page { regex: regex(pattern), ..Page::default() };
    assert_eq!(result_text(&page_with("^status: (fine|well)$"), body), "HTTP 200, 13 bytes");
    assert_eq!(result_text(&page_with("bad"), body), "no match for the regex in 13 bytes");
    // Keepalived also searches the headers if they arrive together with the body.
    assert_eq!(result_text(&page_with("X-Mood: good"), body), "HTTP 200, 13 bytes");
    let mut negated = page_with("fine");
    negated.negate = true;
    assert_eq!(result_text(&negated, body), "unexpected match for the regex in 13 bytes");
    assert_eq!(result_text(&negated, b"HTTP/1.0 200 OK\r\n\r\nbad"), "HTTP 200, 3 bytes");
    // A truncated body cannot show that there is no match.
    let half = b"HTTP/1.0 200 OK\r\nContent-Length: 20\r\n\r\nstatus:";
    assert_eq!(result_text(&negated, half), "connection closed after 7 of 20 bytes");
    assert_eq!(result_text(&page_with("fine"), half), "connection closed after 7 of 20 bytes");
    assert_eq!(result_text(&page_with("status"), half), "HTTP 200, 7 bytes");
    // As in Keepalived, a truncated body is accepted if there is no digest or regex.
    assert_eq!(result_text(&Page::default(), half), "HTTP 200, 7 bytes");
}

#[test]
fn searched_length_is_bounded() {
    let mut text = b"HTTP/1.0 200 OK\r\n\r\n".to_vec();
    text.extend(vec![b'x'; 3 * 1024 * 1024]);
    text.extend(b"end");
    let url = Page { regex: regex("end"), ..Page::default() };
    assert_eq!(
        result_text(&url, &text),
        "no match for the regex in the first 1,048,576 of 3,145,731 bytes"
    );
}

/// Sends a request to the server `serve` in virtual time, with a timeout of 3 s. Returns the result and the elapsed
/// seconds.
fn run_exchange<F: Future<Output = ()> + 'static>(
    serve: impl FnOnce(DuplexStream) -> F,
) -> (Result<Summary, Cause>, u64) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("build runtime");
    let (client, server) = tokio::io::duplex(1024);
    let serve = serve(server);
    tokio::task::LocalSet::new().block_on(&runtime, async {
        tokio::task::spawn_local(serve);
        let started = Instant::now();
        let exchange = Exchange {
            request: b"GET / HTTP/1.0\r\n\r\n".to_vec(),
            version: super::Version::V10,
            page: &Page::default(),
            expressions: &Expressions::default(),
            step_timeout: Duration::from_secs(3),
            until: started + Duration::from_secs(30),
            tls: false,
            closes_first: true,
        };
        (exchange.over_plain(client).await, started.elapsed().as_secs())
    })
}

#[test]
fn pause_longer_than_timeout_fails() {
    let (result, seconds) = run_exchange(|mut stream| async move {
        for part in ["HTTP/1.0 200 OK\r\n", "Content-Length: 5\r\n\r\n", "hel", "lo"] {
            sleep(Duration::from_secs(2)).await;
            stream.write_all(part.as_bytes()).await.expect("send");
        }
    });
    assert_eq!((result, seconds), (Ok(Summary { status: 200, bytes: 5 }), 8));

    let (result, seconds) = run_exchange(|mut stream| async move {
        stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhel").await.expect("send");
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let text = result.expect_err("the response stalls").to_string();
    assert_eq!((&*text, seconds), ("no more data within 3 s after 41 bytes", 3));

    let (result, seconds) = run_exchange(|mut stream| async move {
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let silence = Cause::Timeout { within: Duration::from_secs(3) };
    assert_eq!((result, seconds), (Err(silence), 3));
}

#[test]
fn trickling_response_hits_total_timeout() {
    let (result, seconds) = run_exchange(|mut stream| async move {
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.expect("send");
        while stream.write_all(b"x").await.is_ok() {
            sleep(Duration::from_secs(1)).await;
        }
    });
    let text = result.expect_err("the response does not end").to_string();
    let expected = "not complete within 30 s, 49 bytes so far";
    assert_eq!((&*text, seconds), (expected, 30));
}

#[test]
fn unexpected_status_fails_at_once() {
    let (result, seconds) = run_exchange(|mut stream| async move {
        stream.write_all(b"HTTP/1.0 503 Busy\r\n\r\n").await.expect("send");
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let text = result.expect_err("the status is 503").to_string();
    assert_eq!((&*text, seconds), ("HTTP 503, expected 200-299", 0));
}

#[test]
fn split_informational_response_is_skipped() {
    let (result, _) = run_exchange(|mut stream| async move {
        for part in ["HTTP/1.1 103 Early Hints\r\n", "\r\nHTTP/1.1 204 No Content\r\n\r\n"] {
            stream.write_all(part.as_bytes()).await.expect("send");
            sleep(Duration::from_secs(1)).await;
        }
    });
    assert_eq!(result, Ok(Summary { status: 204, bytes: 0 }));
}

#[test]
fn server_can_finish_sending_after_result() {
    for start in ["HTTP/1.0 503 Busy\r\n", "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n"] {
        let (sender, receiver) = std::sync::mpsc::channel();
        let _ = run_exchange(move |mut stream| async move {
            stream.write_all(start.as_bytes()).await.expect("send");
            sleep(Duration::from_millis(100)).await;
            let sent = stream.write_all(b"\r\n").await;
            sender.send(sent.is_ok()).expect("send to channel");
        });
        assert_eq!(receiver.try_recv(), Ok(true), "{start}");
    }
}

/// Generates almost valid responses.
fn response() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        Just("HTTP/1.1 200 OK\r\n".to_owned()),
        Just("HTTP/1.1 100 Continue\r\n\r\n".to_owned()),
        Just("HTTP/1.0 404\n".to_owned()),
        Just("\r\n".to_owned()),
        Just("\n".to_owned()),
        Just("Content-Length: 7\r\n".to_owned()),
        Just("Transfer-Encoding: chunked\r\n".to_owned()),
        Just("0\r\n".to_owned()),
        "[0-9a-f]{1,3}(;x)?\r\n",
        "[a-zA-Z-]{1,9}: [ -~]{0,9}\r\n",
        "[ -~]{0,20}",
        "\\PC{0,3}",
    ];
    proptest::collection::vec(piece, 0..12).prop_map(|pieces| pieces.concat().into_bytes())
}

proptest! {
    #[test]
    fn result_does_not_depend_on_input_split(text in response(), cuts in proptest::collection::vec(0usize..200, 0..6)) {
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(text.len())).collect();
        cuts.extend([0, text.len()]);
        cuts.sort_unstable();
        let chunks: Vec<&[u8]> = cuts.windows(2).map(|two| &text[two[0]..two[1]]).collect();
        prop_assert_eq!(read(&chunks), whole(&text));
        let bytes: Vec<&[u8]> = text.chunks(1).collect();
        prop_assert_eq!(read(&bytes), whole(&text));
    }

    #[test]
    fn chunked_bodies_round_trip(parts in proptest::collection::vec("[ -~\r\n]{1,40}", 0..8)) {
        let mut text = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
        for part in &parts {
            text.extend(format!("{:X}\r\n{part}\r\n", part.len()).into_bytes());
        }
        text.extend(b"0\r\n\r\n");
        let read = whole(&text);
        prop_assert_eq!(read.body, parts.concat().into_bytes());
        prop_assert!(read.early);
    }
}
