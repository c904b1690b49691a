//! The server side of HTTP/3 (RFC 9114) and QPACK (RFC 9204).
//!
//! QUIC provides the streams, their limits and resets; this module handles only their contents. A [`Request`] reads
//! a request stream, a [`Peer`] reads one of the client's unidirectional streams, and the functions write. As in
//! HTTP/2, a stream carries the same parts as HTTP/1. Neither side uses a dynamic table.

mod peer;
mod qpack;
mod request;

pub use peer::{Peer, PeerState};
pub use request::{Reader, Request};

use crate::Head;
use crate::h2::{Reason, message};

/// The error code of a stream or connection (RFC 9114, section 8.1; RFC 9204, section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Code {
    NoError = 0x100,
    /// The peer violated the protocol.
    Protocol = 0x101,
    Internal = 0x102,
    /// The peer opened a stream that is not accepted.
    StreamCreation = 0x103,
    /// A control or QPACK stream was closed.
    ClosedCriticalStream = 0x104,
    /// A frame is not allowed in this state or on this stream.
    FrameUnexpected = 0x105,
    /// A frame has an invalid layout or size.
    Frame = 0x106,
    /// The peer causes excessive load.
    ExcessiveLoad = 0x107,
    /// An ID was never assigned, or has decreased.
    Id = 0x108,
    /// The `SETTINGS` frame is invalid.
    Settings = 0x109,
    /// The control stream does not start with `SETTINGS`.
    MissingSettings = 0x10a,
    /// The request was not processed, and may be retried.
    RequestRejected = 0x10b,
    /// The request or its response is no longer needed.
    RequestCancelled = 0x10c,
    /// The stream ended before the request was complete.
    RequestIncomplete = 0x10d,
    /// The HTTP message is malformed.
    Message = 0x10e,
    /// The connection of a `CONNECT` request failed.
    Connect = 0x10f,
    /// A field section cannot be decoded.
    Decompression = 0x200,
    /// The client tries to fill a dynamic table, which we do not allow.
    EncoderStream = 0x201,
    /// The client acknowledges dynamic table entries that we never sent.
    DecoderStream = 0x202,
}

impl From<Reason> for Code {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::NoError => Self::NoError,
            Reason::Internal => Self::Internal,
            Reason::RefusedStream => Self::RequestRejected,
            Reason::Cancel => Self::RequestCancelled,
            Reason::Connect => Self::Connect,
            Reason::EnhanceYourCalm => Self::ExcessiveLoad,
            _ => Self::Protocol,
        }
    }
}

/// A stream error or a connection error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Stream(Code),
    Connection(Code),
}

mod kind {
    pub(super) const DATA: u64 = 0;
    pub(super) const HEADERS: u64 = 1;
    pub(super) const CANCEL_PUSH: u64 = 3;
    pub(super) const SETTINGS: u64 = 4;
    pub(super) const PUSH_PROMISE: u64 = 5;
    pub(super) const GOAWAY: u64 = 7;
    pub(super) const MAX_PUSH_ID: u64 = 13;

    /// HTTP/2 frame types that are forbidden in HTTP/3.
    pub(super) fn is_reserved(kind: u64) -> bool {
        matches!(kind, 2 | 6 | 8 | 9)
    }
}

/// Settings (7.2.4.1; RFC 9220).
mod setting {
    pub(super) const MAX_FIELD_SECTION_SIZE: u64 = 6;
    pub(super) const ENABLE_CONNECT_PROTOCOL: u64 = 8;
}

/// Decodes a variable-length integer (RFC 9000, section 16). Returns `None` if it is incomplete.
fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let length = 1 << (input.first()? >> 6);
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    let first = u64::from(bytes[0] & 0x3f);
    Some(bytes[1..].iter().fold(first, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn write_varint(value: u64, out: &mut Vec<u8>) {
    match value {
        0..0x40 => out.push(value as u8),
        0x40..0x4000 => out.extend_from_slice(&(0x4000 | value as u16).to_be_bytes()),
        0x4000..0x4000_0000 => out.extend_from_slice(&(0x8000_0000 | value as u32).to_be_bytes()),
        _ => out.extend_from_slice(&(0xc000_0000_0000_0000 | value).to_be_bytes()),
    }
}

/// Writes a frame, and fills in its length afterwards.
fn frame(kind: u64, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    write_varint(kind, out);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    write(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&(0x8000_0000 | length).to_be_bytes());
}

/// Writes the start of our control stream. `head` is the size limit of a head; `connect` enables extended `CONNECT`
/// (RFC 9220).
pub fn write_settings(head: usize, connect: bool, out: &mut Vec<u8>) {
    write_varint(0, out);
    frame(kind::SETTINGS, out, |out| {
        write_varint(setting::MAX_FIELD_SECTION_SIZE, out);
        write_varint(head as u64, out);
        if connect {
            write_varint(setting::ENABLE_CONNECT_PROTOCOL, out);
            write_varint(1, out);
        }
    });
}

/// Writes `GOAWAY`: streams from this ID on are not served.
pub fn write_go_away(stream: u64, out: &mut Vec<u8>) {
    frame(kind::GOAWAY, out, |out| write_varint(stream, out));
}

/// Writes the head of a response.
pub fn write_response(head: &Head, out: &mut Vec<u8>) {
    frame(kind::HEADERS, out, |out| {
        qpack::write_prefix(out);
        message::write_response(head, |name, value| qpack::write(name, value, out));
    });
}

/// Writes the header of a `DATA` frame.
pub fn write_data(length: usize, out: &mut Vec<u8>) {
    write_varint(kind::DATA, out);
    write_varint(length as u64, out);
}

/// Writes trailers that are given as HTTP/1 header lines.
pub fn write_trailers(lines: &[u8], out: &mut Vec<u8>) {
    frame(kind::HEADERS, out, |out| {
        qpack::write_prefix(out);
        message::write_trailers(lines, |name, value| qpack::write(name, value, out));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_match_the_rfc_examples() {
        // RFC 9000, A.1
        for (value, bytes) in [
            (151_288_809_941_952_652, &[0xc2, 0x19, 0x7c, 0x5e, 0xff, 0x14, 0xe8, 0x8c][..]),
            (494_878_333, &[0x9d, 0x7f, 0x3e, 0x7d]),
            (15_293, &[0x7b, 0xbd]),
            (37, &[0x25]),
        ] {
            let mut out = Vec::new();
            write_varint(value, &mut out);
            assert_eq!(out, bytes);
            assert_eq!(read_varint(&mut &out[..]), Some(value));
            assert_eq!(read_varint(&mut &out[..out.len() - 1]), None);
        }
        assert_eq!(read_varint(&mut &[0x40, 0x25][..]), Some(37), "not the shortest encoding");
    }
}
