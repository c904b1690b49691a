//! A stream of HTTP/1 messages through the proxy: nothing panics, the result is independent of how
//! the input is split, and a second, simple parser finds the same messages and bodies in the
//! output.
//!
//! Input: two alternating chunk lengths, flags (bit 0: responses, bit 1: lenient), then the stream.

use http::h1::{Body, Framing, Limits, parse_request, parse_response, write_head};
use http::{Head, cookie};

use super::portions::portions;

const LIMITS: Limits = Limits { head: 1000, headers: 20 };
/// For rewritten heads, which may have gained carriage returns and spaces after colons.
const WIDER: Limits = Limits { head: 1100, ..LIMITS };

pub fn run(data: &[u8]) {
    let Some((&[one, two, flags], stream)) = data.split_first_chunk() else { return };
    let (responses, lenient) = (flags & 1 != 0, flags & 2 != 0);
    let whole = forward(&mut [stream].into_iter(), &LIMITS, responses, lenient);
    let parts = forward(&mut portions(stream, [one, two]), &LIMITS, responses, lenient);
    assert_eq!(parts.messages, whole.messages);
    assert_eq!(parts.refused, whole.refused);
    if !lenient {
        assert_eq!(second_parser(&whole.sent, responses), whole.messages);
        assert_eq!(second_parser(&parts.sent, responses), whole.messages);
        // Forwarding is idempotent: a second proxy changes nothing.
        let again = forward(&mut [whole.sent.as_slice()].into_iter(), &WIDER, responses, false);
        assert_eq!(again.messages, whole.messages);
        assert_eq!((again.refused, again.sent.len()), (None, whole.sent.len()));
    }
}

#[derive(Debug, PartialEq)]
struct Message {
    head: Vec<u8>,
    body: Vec<u8>,
    complete: bool,
}

#[derive(Default)]
struct Forwarded {
    messages: Vec<Message>,
    sent: Vec<u8>,
    refused: Option<&'static str>,
}

/// Forwards like the proxy: heads are parsed and rewritten, and bodies pass through.
fn forward(
    portions: &mut dyn Iterator<Item = &[u8]>,
    limits: &Limits,
    responses: bool,
    lenient: bool,
) -> Forwarded {
    let mut forwarded = Forwarded::default();
    let mut buffer = Vec::new();
    let mut body: Option<Body> = None;
    let mut head = Head::default();
    for portion in portions {
        buffer.extend_from_slice(portion);
        let mut at = 0;
        loop {
            let input = &buffer[at..];
            if let Some(current) = &mut body {
                if current.is_done() {
                    body = None;
                    continue;
                }
                if input.is_empty() {
                    break;
                }
                match current.advance(input) {
                    Ok(piece) => {
                        assert!(piece.consumed > 0 && piece.consumed <= input.len());
                        let message = forwarded.messages.last_mut().expect("a body follows a head");
                        message.body.extend_from_slice(&input[piece.data.clone()]);
                        message.complete = current.may_close();
                        forwarded.sent.extend_from_slice(piece.wire(input));
                        at += piece.consumed;
                    }
                    Err(malformed) => {
                        forwarded.refused = Some(malformed.what);
                        return forwarded;
                    }
                }
                continue;
            }
            let parsed = if responses {
                parse_response(input, &mut head, b"GET", limits, lenient)
            } else {
                parse_request(input, &mut head, limits, lenient)
            };
            match parsed {
                Ok(None) => break,
                Ok(Some(parsed)) => {
                    let start = forwarded.sent.len();
                    write_head(&head, &mut forwarded.sent);
                    for value in head.all(b"cookie") {
                        let without = cookie::remove(value, b"a");
                        assert_eq!(without.is_some(), cookie::find(value, b"a").is_some());
                    }
                    let next = Body::new(parsed.framing);
                    assert!(
                        next.is_done()
                            == matches!(parsed.framing, Framing::None | Framing::Length(0))
                    );
                    forwarded.messages.push(Message {
                        head: forwarded.sent[start..].to_vec(),
                        body: Vec::new(),
                        complete: next.may_close(),
                    });
                    body = Some(next);
                    at += parsed.length;
                }
                Err(malformed) => {
                    assert!(head.is_empty() || malformed.at <= input.len());
                    forwarded.refused = Some(malformed.what);
                    return forwarded;
                }
            }
        }
        buffer.drain(..at);
    }
    forwarded
}

/// A minimal parser without special cases. The proxy must never forward anything that would need one.
fn second_parser(mut stream: &[u8], responses: bool) -> Vec<Message> {
    let mut messages = Vec::new();
    while !stream.is_empty() {
        let end = find(stream, b"\r\n\r\n").expect("a whole head") + 4;
        let (head, rest) = stream.split_at(end);
        stream = rest;
        let text = &head[..end - 4];
        let (mut length, mut chunked) = (None, false);
        let mut lines = lines(text).into_iter();
        let first = lines.next().expect("a start line");
        for line in lines {
            let colon = find(line, b": ").expect("a colon and a space");
            let (name, value) = (&line[..colon], &line[colon + 2..]);
            assert!(!name.is_empty() && name.iter().all(u8::is_ascii_graphic));
            if name == b"content-length" {
                assert!(length.is_none() && !chunked, "one length");
                assert!(value.iter().all(u8::is_ascii_digit));
                let value = std::str::from_utf8(value).expect("digits");
                length = Some(value.parse::<u64>().expect("a number"));
            } else if name == b"transfer-encoding" {
                assert!(length.is_none() && !chunked && value == b"chunked", "one length");
                chunked = true;
            }
        }
        let status = if responses { &first[9..12] } else { b"" };
        let empty = status.starts_with(b"1") || status == b"204" || status == b"304";
        let tunnel = status == b"101";
        let (body, complete);
        if tunnel || responses && !empty && !chunked && length.is_none() {
            (body, complete) = (stream.to_vec(), true);
            stream = b"";
        } else if empty {
            (body, complete) = (Vec::new(), true);
        } else if chunked {
            (body, complete, stream) = chunks(stream);
        } else {
            let length = length.unwrap_or(0);
            let available = length.min(stream.len() as u64) as usize;
            (body, complete) = (stream[..available].to_vec(), available as u64 == length);
            stream = &stream[available..];
        }
        messages.push(Message { head: head.to_vec(), body, complete });
    }
    messages
}

fn chunks(mut stream: &[u8]) -> (Vec<u8>, bool, &[u8]) {
    let mut body = Vec::new();
    loop {
        let Some(end) = find(stream, b"\r\n") else { return (body, false, b"") };
        let digits = std::str::from_utf8(&stream[..end]).expect("digits");
        assert!(digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let size = usize::from_str_radix(digits, 16).expect("a number");
        stream = &stream[end + 2..];
        if size == 0 {
            break;
        }
        let available = size.min(stream.len());
        body.extend_from_slice(&stream[..available]);
        stream = &stream[available..];
        let Some(after) = stream.strip_prefix(b"\r\n") else {
            assert!(stream.len() < 2);
            return (body, false, b"");
        };
        stream = after;
    }
    loop {
        let Some(end) = find(stream, b"\r\n") else { return (body, false, b"") };
        stream = &stream[end + 2..];
        if end == 0 {
            return (body, true, stream);
        }
    }
}

/// Splits text into lines that end in CRLF and contain neither byte.
fn lines(text: &[u8]) -> Vec<&[u8]> {
    let mut lines = Vec::new();
    for line in text.split(|&byte| byte == b'\n') {
        lines.push(line.strip_suffix(b"\r").unwrap_or(line));
    }
    assert!(lines.iter().all(|line| !line.contains(&b'\r') && !line.contains(&0)));
    assert_eq!(text.iter().filter(|&&byte| byte == b'\r').count(), lines.len() - 1);
    lines
}

fn find(text: &[u8], what: &[u8]) -> Option<usize> {
    text.windows(what.len()).position(|window| window == what)
}
