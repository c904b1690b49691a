//! A test peer that writes raw HTTP/2 frames, including invalid ones.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const ACK: u8 = 1;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
pub(crate) const PADDED: u8 = 8;
pub(crate) const WITH_PRIORITY: u8 = 0x20;
/// The flags of a complete message without a body.
pub(crate) const WHOLE: u8 = END_STREAM | END_HEADERS;

pub(crate) type Field<'a> = (&'a str, &'a str);

/// A frame with any payload.
pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A frame that holds one number.
pub(crate) fn number(kind: u8, stream: u32, value: u32) -> Vec<u8> {
    frame(kind, 0, stream, value.to_be_bytes())
}

/// SETTINGS with one entry.
pub(crate) fn setting(name: u16, value: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, [&name.to_be_bytes()[..], &value.to_be_bytes()].concat())
}

/// A header block of literals without indexing (RFC 7541, section 6.2.2).
pub(crate) fn block(fields: &[Field<'_>]) -> Vec<u8> {
    let text = |text: &str| {
        let length = match text.len() {
            short @ ..127 => vec![short as u8],
            long => {
                let rest = long - 127;
                vec![127, rest as u8 | 0x80, (rest >> 7) as u8 | 0x80, (rest >> 14) as u8]
            }
        };
        [&length[..], text.as_bytes()].concat()
    };
    fields.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

/// HEADERS with all of these fields.
pub(crate) fn headers(stream: u32, flags: u8, fields: &[Field<'_>]) -> Vec<u8> {
    frame(HEADERS, flags, stream, block(fields))
}

/// A received frame.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Frame {
    /// The 32-bit number at this offset of the payload.
    pub(crate) fn number(&self, at: usize) -> u32 {
        self.payload.get(at..at + 4).map_or(0, |it| u32::from_be_bytes(it.try_into().unwrap()))
    }

    /// Decodes a header block from an encoder that has no dynamic table. Only the static entries that tests need are
    /// supported.
    pub(crate) fn fields(&self) -> Vec<(String, String)> {
        let (mut input, mut all) = (&self.payload[..], Vec::new());
        while let Some(&first) = input.first() {
            let bits = match first {
                0x80.. => 7,
                0x40.. => 6,
                _ => 4,
            };
            let index = integer(&mut input, bits);
            let name = match index {
                0 => text(&mut input),
                1 => ":authority".to_owned(),
                2 | 3 => ":method".to_owned(),
                4 | 5 => ":path".to_owned(),
                6 | 7 => ":scheme".to_owned(),
                8..=14 => ":status".to_owned(),
                28 => "content-length".to_owned(),
                31 => "content-type".to_owned(),
                other => format!("#{other}"),
            };
            let value = match index {
                2 => "GET",
                3 => "POST",
                4 => "/",
                8 => "200",
                9 => "204",
                10 => "206",
                11 => "304",
                12 => "400",
                13 => "404",
                14 => "500",
                _ => "",
            };
            all.push((name, if first >= 0x80 { value.to_owned() } else { text(&mut input) }));
        }
        all
    }

    /// The value of a field.
    pub(crate) fn field(&self, name: &str) -> Option<String> {
        self.fields().into_iter().find(|field| field.0 == name).map(|field| field.1)
    }
}

fn integer(input: &mut &[u8], bits: u32) -> usize {
    let most = (1 << bits) - 1;
    let mut value = usize::from(input[0]) & most;
    *input = &input[1..];
    let mut shift = 0;
    while value >= most || shift > 0 {
        let byte = input[0];
        *input = &input[1..];
        value += usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            break;
        }
    }
    value
}

fn text(input: &mut &[u8]) -> String {
    let length = integer(input, 7);
    let (text, rest) = input.split_at(length);
    *input = rest;
    String::from_utf8_lossy(text).into_owned()
}

/// The result of reading a frame.
#[derive(Debug)]
pub(crate) enum Received {
    Frame(Frame),
    /// The connection has ended.
    Closed,
    /// The deadline has passed.
    Timeout,
}

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) stream: TcpStream,
    input: Vec<u8>,
}

impl From<TcpStream> for Peer {
    fn from(stream: TcpStream) -> Self {
        stream.set_nodelay(true).expect("a socket");
        Self { stream, input: Vec::new() }
    }
}

impl Peer {
    /// A client that has sent nothing yet.
    pub(crate) fn connect(port: u16) -> Self {
        TcpStream::connect(("127.0.0.1", port)).expect("the proxy listens").into()
    }

    /// Accepts the next connection. Returns `None` after five seconds.
    pub(crate) fn accept(listener: &TcpListener) -> Option<Self> {
        listener.set_nonblocking(true).expect("a socket");
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline {
            if let Ok((stream, _)) = listener.accept() {
                stream.set_nonblocking(false).expect("a socket");
                return Some(stream.into());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        None
    }

    /// A client that has sent its preface, followed by these frames.
    pub(crate) fn client(port: u16, settings: &[u8]) -> Self {
        let mut peer = Self::connect(port);
        peer.send(PREFACE);
        peer.send(settings);
        peer
    }

    /// Sends bytes and ignores errors. A closed connection shows at the next read.
    pub(crate) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes);
    }

    /// Sends bytes. Returns `false` if the other side has closed.
    pub(crate) fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> bool {
        self.stream.write_all(bytes.as_ref()).is_ok()
    }

    /// Shuts down the sending side.
    pub(crate) fn finish(&self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Reads `length` raw bytes, such as the preface.
    pub(crate) fn take(&mut self, length: usize, deadline: Instant) -> Option<Vec<u8>> {
        while self.input.len() < length {
            if !matches!(self.fill(deadline), Some(1..)) {
                return None;
            }
        }
        Some(self.input.drain(..length).collect())
    }

    /// The next frame.
    pub(crate) fn receive(&mut self, deadline: Instant) -> Received {
        loop {
            if let [a, b, c, kind, flags, s1, s2, s3, s4, rest @ ..] = &self.input[..] {
                let length = u32::from_be_bytes([0, *a, *b, *c]) as usize;
                if let Some(payload) = rest.get(..length) {
                    let frame = Frame {
                        kind: *kind,
                        flags: *flags,
                        stream: u32::from_be_bytes([*s1, *s2, *s3, *s4]) & 0x7fff_ffff,
                        payload: payload.to_vec(),
                    };
                    self.input.drain(..9 + length);
                    return Received::Frame(frame);
                }
            }
            match self.fill(deadline) {
                Some(0) => return Received::Closed,
                Some(_) => {}
                None => return Received::Timeout,
            }
        }
    }

    /// Reads frames until `matches` accepts one. Returns `None` at the deadline or the end of the connection.
    pub(crate) fn until(
        &mut self,
        deadline: Instant,
        mut matches: impl FnMut(&Frame) -> bool,
    ) -> Option<Frame> {
        while let Received::Frame(frame) = self.receive(deadline) {
            if matches(&frame) {
                return Some(frame);
            }
        }
        None
    }

    /// Reads once. Returns 0 at the end of the connection, and `None` at the deadline.
    fn fill(&mut self, deadline: Instant) -> Option<usize> {
        let left = deadline.checked_duration_since(Instant::now())?.max(Duration::from_millis(1));
        self.stream.set_read_timeout(Some(left)).expect("a socket");
        let mut buffer = [0; 65536];
        match self.stream.read(&mut buffer) {
            Ok(length) => {
                self.input.extend_from_slice(&buffer[..length]);
                Some(length)
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                None
            }
            // Treat a reset like a close.
            Err(_) => Some(0),
        }
    }
}
