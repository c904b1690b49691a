//! HTTP/2 frames (RFC 9113, sections 4 and 6): the nine-byte frame header, and the frames that we write.

/// Bytes before the payload of a frame.
pub(super) const HEAD: usize = 9;

/// What a client says before anything else.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Types of frames.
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

/// Flags of frames.
pub(super) mod flag {
    /// Of SETTINGS and PING.
    pub(in super::super) const ACK: u8 = 1;
    pub(in super::super) const END_STREAM: u8 = 1;
    pub(in super::super) const END_HEADERS: u8 = 4;
    pub(in super::super) const PADDED: u8 = 8;
    pub(in super::super) const PRIORITY: u8 = 0x20;
}

/// Why a stream or a connection ends (7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Reason {
    /// Nothing is wrong.
    NoError = 0,
    /// The other side does not keep to the protocol.
    Protocol = 1,
    /// We failed.
    Internal = 2,
    /// More data than we had allowed.
    FlowControl = 3,
    /// Something for a stream that was closed.
    StreamClosed = 5,
    /// A frame of an impossible size.
    FrameSize = 6,
    /// Nothing was done with the stream: it may be tried again.
    RefusedStream = 7,
    /// Nobody needs it any more.
    Cancel = 8,
    /// The table of fields is in disorder.
    Compression = 9,
    /// The connection of a `CONNECT` broke.
    Connect = 10,
    /// The other side makes more work than it is worth.
    EnhanceYourCalm = 11,
    /// The stream needs HTTP/1.1.
    Http11Required = 13,
}

/// The first bytes of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Head {
    /// `None`: more bytes are needed.
    pub(super) fn read(input: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, ref stream @ ..] = input.first_chunk::<HEAD>()?;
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

/// Writes the first bytes of a frame.
pub(super) fn begin(length: usize, kind: u8, flags: u8, stream: u32, out: &mut Vec<u8>) {
    let [_, a, b, c] = (length as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

/// Gives the frame at the beginning of `written` another length and other flags.
pub(super) fn amend(length: usize, flags: u8, written: &mut [u8]) {
    written[..3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
    written[4] = flags;
}

/// Writes a frame that holds one number: RST_STREAM and WINDOW_UPDATE.
pub(super) fn number(kind: u8, stream: u32, value: u32, out: &mut Vec<u8>) {
    begin(4, kind, 0, stream, out);
    out.extend_from_slice(&value.to_be_bytes());
}

/// Writes fields: HEADERS and, if they are more than `most` bytes, CONTINUATION.
pub(super) fn fields(
    stream: u32,
    ends: bool,
    most: usize,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) {
    let (mut kind, mut flags) = (kind::HEADERS, if ends { flag::END_STREAM } else { 0 });
    let start = out.len();
    begin(0, kind, flags | flag::END_HEADERS, stream, out);
    write(out);
    let length = out.len() - start - HEAD;
    if length <= most {
        let length = (length as u32).to_be_bytes();
        out[start..start + 3].copy_from_slice(&length[1..]);
        return;
    }
    let block = out.split_off(start + HEAD);
    out.truncate(start);
    let mut rest = &block[..];
    loop {
        let (part, more) = rest.split_at(rest.len().min(most));
        rest = more;
        if rest.is_empty() {
            flags |= flag::END_HEADERS;
        }
        begin(part.len(), kind, flags, stream, out);
        out.extend_from_slice(part);
        if rest.is_empty() {
            return;
        }
        (kind, flags) = (kind::CONTINUATION, 0);
    }
}

/// Settings that matter here (6.5.2, and RFC 8441).
pub(super) mod setting {
    pub(in super::super) const HEADER_TABLE_SIZE: u16 = 1;
    pub(in super::super) const ENABLE_PUSH: u16 = 2;
    pub(in super::super) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(in super::super) const INITIAL_WINDOW_SIZE: u16 = 4;
    pub(in super::super) const MAX_FRAME_SIZE: u16 = 5;
    pub(in super::super) const ENABLE_CONNECT_PROTOCOL: u16 = 8;
}

/// What counts without a word (6.5.2).
const USUAL: [(u16, u32); 4] = [
    (setting::ENABLE_CONNECT_PROTOCOL, 0),
    (setting::HEADER_TABLE_SIZE, 4096),
    (setting::INITIAL_WINDOW_SIZE, 65535),
    (setting::MAX_FRAME_SIZE, 16384),
];

/// Writes SETTINGS: those that are not as usual.
pub(super) fn settings(all: &[(u16, u32)], out: &mut Vec<u8>) {
    let told = all.iter().filter(|entry| !USUAL.contains(entry));
    begin(told.clone().count() * 6, kind::SETTINGS, 0, 0, out);
    for (name, value) in told {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}
