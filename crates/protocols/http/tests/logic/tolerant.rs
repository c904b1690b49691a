//! The tolerant mode for responses that are not forwarded.

use http::Head;
use http::h1::{Body, Framing, Malformed, tolerant};

fn parse(input: &str) -> (Option<usize>, Head) {
    let mut head = Head::default();
    (tolerant::parse_response(input.as_bytes(), &mut head), head)
}

fn decode(mut body: Body, mut input: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut data = Vec::new();
    while !input.is_empty() && !body.is_done() {
        let piece = body.advance(input)?;
        data.extend_from_slice(&input[piece.data]);
        input = &input[piece.consumed..];
    }
    assert!(body.is_done());
    Ok(data)
}

#[test]
fn invalid_header_lines_do_not_hide_the_framing() {
    for (lines, framing) in [
        ("no colon\r\n: no name\r\nX: \0\r\nContent-Length: 5\r\n", Framing::Length(5)),
        ("Content-Length : 5\r\r\n", Framing::Length(5)),
        ("Content-Length: 5\n Content-Length: 6\n", Framing::Length(5)),
        ("Content-Length: 5, 6\r\n", Framing::UntilClose),
        ("Transfer-Encoding : chunked\r\nTransfer-Encoding: gzip, Chunked\r\n", Framing::Chunked),
        ("Transfer-Encoding: identity\r\nContent-Length: 5\r\n", Framing::UntilClose),
    ] {
        let text = format!("HTTP/1.1 200 OK\r\n{lines}\r\n");
        let (length, head) = parse(&format!("{text}body"));
        assert_eq!((length, tolerant::framing(&head)), (Some(text.len()), framing), "{lines:?}");
    }
}

#[test]
fn an_incomplete_head_is_parsed_as_far_as_it_goes() {
    let (length, head) = parse("HTTP/1.1 503\r\nRetry-After: 7\r\n\r");
    assert_eq!((length, head.status(), head.get(b"retry-after")), (None, 503, Some(&b"7"[..])));
    assert_eq!(parse("HTTP/1.1 50").1.status(), 0);
}

#[test]
fn only_a_tolerant_body_accepts_sloppy_chunks() {
    for chunks in [
        "2\nok\r\n0\r\n\r\n",
        "2\r\nok\n0\r\n\r\n",
        " 2\r\r\nok\r\n0\r\n\r\n",
        "2\r\nok\r\n0\r\nno colon\r\n\r\n",
    ] {
        let input = chunks.as_bytes();
        assert_eq!(
            decode(Body::tolerant(Framing::Chunked), input),
            Ok(b"ok".to_vec()),
            "{chunks:?}"
        );
        assert!(decode(Body::new(Framing::Chunked), input).is_err(), "{chunks:?}");
    }
    assert_eq!(decode(Body::tolerant(Framing::Chunked), b"0\r\r\n\r\r\n"), Ok(Vec::new()));
    for chunks in ["+2\r\nok\r\n0\r\n\r\n", "\r\n", "1\r\nok\r\n0\r\n\r\n"] {
        assert!(decode(Body::tolerant(Framing::Chunked), chunks.as_bytes()).is_err(), "{chunks:?}");
    }
}
