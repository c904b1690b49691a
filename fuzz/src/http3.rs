//! One stream of an HTTP/3 client: nothing panics, the result is independent of how the input is
//! split, and an HTTP/1 parser reads an accepted request as exactly one request.
//!
//! Input: two alternating chunk lengths, then frames (type, length, payload).

use http::h1::Limits;
use http::h3::{Code, Failure, Peer, PeerState, Reader, Request};

use super::http2::written;
use super::portions::portions;

const LIMITS: Limits = Limits { head: 100_000, headers: 1000 };

pub fn run(data: &[u8]) {
    let Some((&[one, two], data)) = data.split_first_chunk() else { return };
    let input = frames(data);
    let portions = || portions(&input, [one, two]);
    assert_eq!(request(portions()), request([&input[..]].into_iter()));
    assert_eq!(peer(portions()), peer([&input[..]].into_iter()));
}

/// Builds frames with a one-byte type and a two-byte length.
fn frames(mut data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    while let Some((&[kind, length], rest)) = data.split_first_chunk() {
        let (payload, rest) = rest.split_at(rest.len().min(length.into()));
        out.push(kind % 16);
        out.extend_from_slice(&(0x4000 | payload.len() as u16).to_be_bytes());
        out.extend_from_slice(payload);
        data = rest;
    }
    out
}

/// The head as it is forwarded to an HTTP/1 server, the body, the trailers, and the result.
type Read = (Vec<u8>, Vec<u8>, Vec<u8>, Result<(), Failure>);

fn request<'a>(portions: impl Iterator<Item = &'a [u8]>) -> Read {
    let mut reader = Reader::new(LIMITS);
    let mut request = Request::default();
    let (mut head, mut body) = (Vec::new(), Vec::new());
    let mut ended = Ok(());
    for portion in portions {
        ended = ended.and_then(|()| request.receive(portion, &mut reader));
    }
    ended = ended.and_then(|()| request.end(&mut reader));
    if let Some((it, _)) = request.take_head() {
        head = written(&it);
    }
    let mut chunk = [0; 100];
    while let length @ 1.. = request.read(&mut chunk) {
        body.extend_from_slice(&chunk[..length]);
    }
    (head, body, request.take_trailers(), ended)
}

fn peer<'a>(mut portions: impl Iterator<Item = &'a [u8]>) -> Result<bool, Code> {
    let (mut peer, mut seen) = (Peer::default(), PeerState::default());
    portions.try_for_each(|portion| peer.receive(portion, &mut seen))?;
    Ok(seen.goaway_received)
}
