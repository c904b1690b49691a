//! HTTP/2 frames (RFC 9113, sections 4 and 6): the nine-byte frame header, and the frames that we write.

/// The size of a frame header.
pub(super) const HEADER_LEN: usize = 9;

/// The client connection preface.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) mod kind {
    pub(in super::super) const DATA: u8 = 0;
    pub(in super::super) const HEADERS: u8 = 1;
    pub(in super::super) const PRIORITY: u8 = 2;
    pub(in super::super) const RST_STREAM: u8 = 3;
    pub(in super::super) const SETTINGS: u8 = 4;
    pub(in super::super) const PUSH_PROMISE: u8 = 5;
    pub(in super::super) const PING: u8 = 6;
    pub(in super::super) const GOAWAY: u8 = 7;
    pub(in super::super) const WINDOW_UPDATE: u8 = 8;
    pub(in super::super) const CONTINUATION: u8 = 9;
}

pub(super) mod flag {
    /// For `SETTINGS` and `PING`.
    pub(in super::super) const ACK: u8 = 1;
    pub(in super::super) const END_STREAM: u8 = 1;
    pub(in super::super) const END_HEADERS: u8 = 4;
    pub(in super::super) const PADDED: u8 = 8;
    pub(in super::super) const PRIORITY: u8 = 0x20;
}

/// The error code of a stream or connection (7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Reason {
    NoError = 0,
    /// The peer violated the protocol.
    Protocol = 1,
    Internal = 2,
    /// The peer exceeded a flow control window.
    FlowControl = 3,
    /// A frame arrived for a closed stream.
    StreamClosed = 5,
    /// A frame has an invalid size.
    FrameSize = 6,
    /// The stream was not processed, and may be retried.
    RefusedStream = 7,
    /// The stream is no longer needed.
    Cancel = 8,
    /// The HPACK state is corrupt.
    Compression = 9,
    /// The connection of a `CONNECT` request failed.
    Connect = 10,
    /// The peer causes excessive load.
    EnhanceYourCalm = 11,
    /// The stream needs HTTP/1.1.
    Http11Required = 13,
}

/// A frame header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Header {
    pub(super) fn read(input: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, ref stream @ ..] = input.first_chunk::<HEADER_LEN>()?;
        Some(Self {
            length: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(*stream) & 0x7fff_ffff,
        })
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Writes a frame header.
pub(super) fn write_header(length: usize, kind: u8, flags: u8, stream: u32, out: &mut Vec<u8>) {
    let [_, a, b, c] = (length as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

/// Changes the length and flags of the frame at the start of `written`.
pub(super) fn amend(length: usize, flags: u8, written: &mut [u8]) {
    written[..3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
    written[4] = flags;
}

/// Writes a frame that holds one number: RST_STREAM and WINDOW_UPDATE.
pub(super) fn write_u32(kind: u8, stream: u32, value: u32, out: &mut Vec<u8>) {
    write_header(4, kind, 0, stream, out);
    out.extend_from_slice(&value.to_be_bytes());
}

/// Writes a header block: `HEADERS`, and `CONTINUATION` frames if it exceeds `limit` bytes.
pub(super) fn write_header_block(
    stream: u32,
    ends: bool,
    limit: usize,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) {
    let (mut kind, mut flags) = (kind::HEADERS, if ends { flag::END_STREAM } else { 0 });
    let start = out.len();
    write_header(0, kind, flags | flag::END_HEADERS, stream, out);
    write(out);
    let length = out.len() - start - HEADER_LEN;
    if length <= limit {
        let length = (length as u32).to_be_bytes();
        out[start..start + 3].copy_from_slice(&length[1..]);
        return;
    }
    let block = out.split_off(start + HEADER_LEN);
    out.truncate(start);
    let mut rest = &block[..];
    loop {
        let (part, more) = rest.split_at(rest.len().min(limit));
        rest = more;
        if rest.is_empty() {
            flags |= flag::END_HEADERS;
        }
        write_header(part.len(), kind, flags, stream, out);
        out.extend_from_slice(part);
        if rest.is_empty() {
            return;
        }
        (kind, flags) = (kind::CONTINUATION, 0);
    }
}

/// The settings that we use (6.5.2, and RFC 8441).
pub(super) mod setting {
    pub(in super::super) const HEADER_TABLE_SIZE: u16 = 1;
    pub(in super::super) const ENABLE_PUSH: u16 = 2;
    pub(in super::super) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(in super::super) const INITIAL_WINDOW_SIZE: u16 = 4;
    pub(in super::super) const MAX_FRAME_SIZE: u16 = 5;
    pub(in super::super) const ENABLE_CONNECT_PROTOCOL: u16 = 8;
}

/// The protocol's default values (6.5.2).
const DEFAULTS: [(u16, u32); 4] = [
    (setting::ENABLE_CONNECT_PROTOCOL, 0),
    (setting::HEADER_TABLE_SIZE, 4096),
    (setting::INITIAL_WINDOW_SIZE, 65535),
    (setting::MAX_FRAME_SIZE, 16384),
];

/// Writes a `SETTINGS` frame with the values that differ from the defaults.
pub(super) fn settings(all: &[(u16, u32)], out: &mut Vec<u8>) {
    let changed = all.iter().filter(|entry| !DEFAULTS.contains(entry));
    write_header(changed.clone().count() * 6, kind::SETTINGS, 0, 0, out);
    for (name, value) in changed {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}
