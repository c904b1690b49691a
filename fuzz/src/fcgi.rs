//! A FastCGI application that responds to two requests: nothing panics, the result is independent
//! of how the input is split, and an HTTP/1 parser reads each accepted response as exactly one
//! response.
//!
//! Input: two alternating chunk lengths, then records (type, request, length, padding, content).

use http::fcgi::{Connection, Settings};
use http::h1::{Framing, Limits, parse_response, write_head};
use http::h2::Read;

use super::portions::portions;

const LIMITS: Limits = Limits { head: 100_000, headers: 1000 };

pub fn run(data: &[u8]) {
    let Some((&[one, two], data)) = data.split_first_chunk() else { return };
    let input = records(data);
    let whole = exchange(&mut [&input[..]].into_iter());
    assert_eq!(exchange(&mut portions(&input, [one, two])), whole);
}

/// Builds the application's output. A record's declared length may differ from its content.
fn records(mut data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    while let Some((&[kind, request, length, padding], rest)) = data.split_first_chunk() {
        let (content, rest) = rest.split_at(rest.len().min(length.into()));
        let declared = if kind < 128 { content.len() as u8 } else { length };
        out.extend_from_slice(&[1, kind % 13, 0, request % 4, 0, declared, padding, 0]);
        out.extend_from_slice(content);
        out.extend(std::iter::repeat_n(0, padding.into()));
        data = rest;
    }
    out
}

/// A response's forwarded head, its body, and the final read result.
type Response = (Vec<u8>, Vec<u8>, Read);

fn exchange(portions: &mut dyn Iterator<Item = &[u8]>) -> (Vec<Response>, Vec<u8>, usize) {
    let settings =
        Settings { get_values: true, multiplexes: true, max_requests: 2, ..Settings::default() };
    let mut connection = Connection::<()>::new(settings);
    let requests = [connection.open(), connection.open()].map(|id| id.expect("a free stream"));
    for (id, head_only) in requests.into_iter().zip([false, true]) {
        connection.begin(id, b"", head_only, true);
    }
    let mut buffer = Vec::new();
    for portion in portions {
        buffer.extend_from_slice(portion);
        let taken = connection.receive(&buffer);
        buffer.drain(..taken);
        assert!(buffer.len() < 8, "only an incomplete record header may remain");
    }
    let errors = connection.take_errors();
    let responses = requests.map(|id| read_response(&mut connection, id));
    requests.into_iter().for_each(|id| connection.release(id));
    assert_eq!(connection.streams(), 0);
    (responses.into(), errors, connection.available_streams())
}

fn read_response(connection: &mut Connection<()>, id: u32) -> Response {
    let mut text = Vec::new();
    let head = connection.take_head(id);
    let mut body = Vec::new();
    let mut chunk = [0; 100];
    while let Read::Data(length) = connection.read(id, &mut chunk) {
        body.extend_from_slice(&chunk[..length]);
    }
    let state = connection.read(id, &mut chunk);
    // Without a head, the proxy never reads the body.
    let Some((head, parsed)) = head else { return (text, Vec::new(), state) };
    write_head(&head, &mut text);
    let mut again = Default::default();
    let read = parse_response(&text, &mut again, b"GET", &LIMITS, true).expect("a response");
    assert_eq!(read.expect("a whole head").length, text.len());
    assert_eq!((again.status(), again.len()), (head.status(), head.len()));
    match parsed.framing {
        Framing::None => assert!(body.is_empty()),
        Framing::Length(length) if state == Read::End => assert_eq!(body.len() as u64, length),
        Framing::Length(length) => assert!(body.len() as u64 <= length),
        Framing::Chunked | Framing::UntilClose => {}
    }
    (text, body, state)
}
