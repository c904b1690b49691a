//! An HTTP/2 server that responds to two requests: nothing panics, the result is independent of how
//! the input is split, and an HTTP/1 parser reads each accepted response as exactly one response.
//!
//! Input: two alternating chunk lengths, then frames (type, flags, stream, length, payload).

use http::h1::{Framing, Limits, parse_response, write_head};
use http::h2::{Connection, Read, Role, Settings};
use http::{Head, Version};

use super::portions::portions;

const LIMITS: Limits = Limits { head: 100_000, headers: 1000 };

pub fn run(data: &[u8]) {
    let Some((&[one, two], data)) = data.split_first_chunk() else { return };
    let input = frames(data);
    let whole = exchange(&mut [&input[..]].into_iter());
    assert_eq!(exchange(&mut portions(&input, [one, two])), whole);
}

/// Builds the server's output, which always starts with a valid `SETTINGS` frame.
fn frames(mut data: &[u8]) -> Vec<u8> {
    let mut out = vec![0, 0, 0, 4, 0, 0, 0, 0, 0];
    while let Some((&[kind, flags, stream, length], rest)) = data.split_first_chunk() {
        let (payload, rest) = rest.split_at(rest.len().min(length.into()));
        out.extend_from_slice(&[0, 0, payload.len() as u8, kind % 11, flags, 0, 0, 0, stream % 8]);
        out.extend_from_slice(payload);
        data = rest;
    }
    out
}

/// A response's forwarded heads, body, trailers, and final read result.
type Response = (Vec<u8>, Vec<u8>, Vec<u8>, Read);

fn exchange(portions: &mut dyn Iterator<Item = &[u8]>) -> (Vec<Response>, bool) {
    let mut connection = Connection::<()>::new(Role::Client, Settings::default());
    let requests = ["GET", "POST"].map(|method| {
        let id = connection.open().expect("a free stream");
        let mut head = Head::request(method.as_bytes(), b"/", Version::Http11);
        head.add(b"host", b"a.example");
        connection.send_head(id, &head, method == "GET", b"https");
        id
    });
    connection.send(requests[1], b"abc", true);
    connection.sent(connection.output().len());
    let mut responses = requests.map(|_| (Vec::new(), Vec::new(), Vec::new(), Read::Pending));
    let mut lengths = [None; 2];
    let mut buffer = Vec::new();
    for portion in portions {
        buffer.extend_from_slice(portion);
        let taken = connection.receive(&buffer);
        buffer.drain(..taken);
        for ((id, response), length) in requests.into_iter().zip(&mut responses).zip(&mut lengths) {
            while let Some((head, parsed)) = connection.take_head(id) {
                if let Framing::Length(declared) = parsed.framing {
                    *length = Some(declared);
                }
                let text = written(&head);
                // Interim responses are dropped while too many are queued.
                if response.0.is_empty() || head.status() >= 200 || head.status() == 101 {
                    response.0.extend(text);
                }
            }
            let mut chunk = [0; 100];
            while let Read::Data(length) = connection.read(id, &mut chunk) {
                response.1.extend_from_slice(&chunk[..length]);
            }
            response.3 = connection.read(id, &mut chunk);
            response.2.extend(connection.trailers(id));
        }
        connection.sent(connection.output().len());
    }
    for (response, length) in responses.iter().zip(lengths) {
        if response.3 == Read::End && !response.0.is_empty() {
            assert!(length.is_none_or(|length| length == response.1.len() as u64), "{response:?}");
        }
    }
    // The data before a reset depends on how fast it was read.
    let kept = responses.into_iter().filter(|response| response.3 != Read::Reset).collect();
    (kept, connection.is_open())
}

/// The head as it is forwarded to an HTTP/1 client.
fn written(head: &Head) -> Vec<u8> {
    let mut text = Vec::new();
    write_head(head, &mut text);
    let mut again = Head::default();
    let parsed = parse_response(&text, &mut again, b"GET", &LIMITS, true).expect("a response");
    assert_eq!(parsed.expect("a whole head").length, text.len());
    assert_eq!((again.status(), again.len()), (head.status(), head.len()));
    text
}
