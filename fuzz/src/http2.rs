//! An HTTP/2 client: nothing panics, the result is independent of how the input is split, and an
//! HTTP/1 parser reads each accepted request as exactly one request.
//!
//! Input: two alternating chunk lengths, then frames (type, flags, stream, length, payload). The
//! highest flag makes data 64 times as long, which is needed to make a window grow.

use http::Head;
use http::h1::{Limits, parse_request, write_head};
use http::h2::{Connection, PREFACE, Read, Role, Settings};

use super::portions::portions;

const LIMITS: Limits = Limits { head: 100_000, headers: 1000 };

pub fn run(data: &[u8]) {
    let Some((&[one, two], data)) = data.split_first_chunk() else { return };
    let input = frames(data);
    let whole = serve(&mut [&input[..]].into_iter());
    assert_eq!(serve(&mut portions(&input, [one, two])), whole);
}

/// Builds the client's output, which always starts with a valid preface and `SETTINGS`.
fn frames(mut data: &[u8]) -> Vec<u8> {
    let mut out = [&PREFACE[..], &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
    while let Some((&[kind, flags, stream, length], rest)) = data.split_first_chunk() {
        let (payload, rest) = rest.split_at(rest.len().min(length.into()));
        // All data must fit into the initial window, or the result would depend on how the input is split.
        let is_bulk = kind % 11 == 0 && flags >= 0x80 && out.len() < 32_000;
        let payload = payload.repeat(if is_bulk { 64 } else { 1 });
        let [high, low] = (payload.len() as u16).to_be_bytes();
        out.extend_from_slice(&[0, high, low, kind % 11, flags, 0, 0, 0, stream]);
        out.extend_from_slice(&payload);
        data = rest;
    }
    out
}

/// A request's stream ID, forwarded head, body, and final read result.
type Request = (u32, Vec<u8>, Vec<u8>, Read);

fn serve(portions: &mut dyn Iterator<Item = &[u8]>) -> (Vec<Request>, bool) {
    let settings = Settings { growth: 20_000, ..Settings::default() };
    let mut connection = Connection::<()>::new(Role::Server, settings);
    let mut requests: Vec<Request> = Vec::new();
    let mut buffer = Vec::new();
    for portion in portions {
        buffer.extend_from_slice(portion);
        let taken = connection.receive(&buffer);
        buffer.drain(..taken);
        while let Some(id) = connection.accept() {
            let (head, _) = connection.take_head(id).expect("a stream begins with a head");
            requests.push((id, written(&head), Vec::new(), Read::Pending));
        }
        for (id, _, body, state) in &mut requests {
            let mut chunk = [0; 100];
            while let Read::Data(length) = connection.read(*id, &mut chunk) {
                body.extend_from_slice(&chunk[..length]);
            }
            *state = connection.read(*id, &mut chunk);
        }
        connection.sent(connection.output().len());
    }
    // A request that is reset at once may never have been accepted.
    requests.retain(|request| request.3 != Read::Reset);
    (requests, connection.is_open())
}

/// The head as it is forwarded to an HTTP/1 server. Empty for a rejected request, which has no method.
pub(super) fn written(head: &Head) -> Vec<u8> {
    let mut text = Vec::new();
    if !head.method().is_empty() {
        write_head(head, &mut text);
        let mut again = Head::default();
        let parsed = parse_request(&text, &mut again, &LIMITS, true).expect("a request");
        assert_eq!(parsed.expect("a whole head").length, text.len());
        assert_eq!((again.method(), again.len()), (head.method(), head.len()));
        let has_path = head.method() != b"CONNECT" && again.target() != b"*";
        assert_eq!(has_path, !again.path_and_query().is_empty());
    }
    text
}
