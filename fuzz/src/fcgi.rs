//! A FastCGI application that responds to two requests: nothing panics, the result is independent
//! of how the input is split, and an HTTP/1 parser reads each accepted response as exactly one
//! response.
//!
//! Input: two alternating chunk lengths, then records (type, request, length, padding, content).

use http::fcgi::{Connection, Settings};
use http::h1::{Framing, Limits, parse_response, write_head};
use http::h2::Read;

use super::portions::portions;

const LIMITS: Limits = Limits { head: 100_000, fields: 1000 };

pub fn run(data: &[u8]) {
    let Some((&[one, two], data)) = data.split_first_chunk() else { return };
    let input = records(data);
    let whole = ask(&mut [&input[..]].into_iter());
    assert_eq!(ask(&mut portions(&input, [one, two])), whole);
}

/// Builds the application's output. A record's declared length may differ from its content.
fn records(mut data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    while let Some((&[kind, request, length, padding], rest)) = data.split_first_chunk() {
        let (content, rest) = rest.split_at(rest.len().min(length.into()));
        let said = if kind < 128 { content.len() as u8 } else { length };
        out.extend_from_slice(&[1, kind % 13, 0, request % 4, 0, said, padding, 0]);
        out.extend_from_slice(content);
        out.extend(std::iter::repeat_n(0, padding.into()));
        data = rest;
    }
    out
}

/// A response's forwarded head, its body, and the final read result.
type Answer = (Vec<u8>, Vec<u8>, Read);

fn ask(portions: &mut dyn Iterator<Item = &[u8]>) -> (Vec<Answer>, Vec<u8>, usize) {
    let settings = Settings { ask: true, multiplexes: true, requests: 2, ..Settings::default() };
    let mut connection = Connection::<()>::new(settings);
    let requests = [connection.open(), connection.open()].map(|id| id.expect("there is room"));
    for (id, head_only) in requests.into_iter().zip([false, true]) {
        connection.begin(id, b"", head_only, true);
    }
    let mut buffer = Vec::new();
    for portion in portions {
        buffer.extend_from_slice(portion);
        let taken = connection.receive(&buffer);
        buffer.drain(..taken);
        assert!(buffer.len() < 8, "only the begin of a record may wait");
    }
    let errors = connection.take_errors();
    let answers = requests.map(|id| answer(&mut connection, id));
    requests.into_iter().for_each(|id| connection.release(id));
    assert_eq!(connection.streams(), 0);
    (answers.into(), errors, connection.room_for_streams())
}

fn answer(connection: &mut Connection<()>, id: u32) -> Answer {
    let mut text = Vec::new();
    let head = connection.take_head(id);
    let mut body = Vec::new();
    let mut room = [0; 100];
    while let Read::Data(length) = connection.read(id, &mut room) {
        body.extend_from_slice(&room[..length]);
    }
    let state = connection.read(id, &mut room);
    // Without a head, the proxy never reads the body.
    let Some((head, parsed)) = head else { return (text, Vec::new(), state) };
    write_head(&head, &mut text);
    let mut again = Default::default();
    let read = parse_response(&text, &mut again, b"GET", &LIMITS, true).expect("an answer");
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
