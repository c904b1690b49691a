//! Feeds a response to the HTTP/1 codec in its tolerant mode, and reports the head, the body and how it ended.
//!
//! ```text
//!   bytes, in any chunks ────► Response ──► Piece::Head (once), Piece::Body, Piece::Framing
//!   the connection closed  ──►     │
//!                                  └──────► Progress, End or Malformed
//! ```
//!
//! The body is not stored; headers are stored until they are complete, up to [`MAX_HEAD`] bytes.
//! The result does not depend on how the input is split.

use http::Head;
use http::h1::{Body, Framing, tolerant};

use super::Version;

/// Maximum size of the headers in bytes, informational responses included.
pub const MAX_HEAD: usize = 64 * 1024;
/// Bytes within which a response must show that it is HTTP.
const DETECTION_BYTES: usize = 40;

/// A response that is being parsed.
#[derive(Debug)]
pub struct Response {
    state: State,
    /// The headers of the final response so far; dropped when they are complete.
    head: Vec<u8>,
    /// Bytes of informational responses (1xx) before it.
    skipped: usize,
    status: Option<u16>,
    bytes_received: u64,
    /// Bytes of the body, without chunk headers.
    body: u64,
    /// The first chunk line so far, while a body that is announced as chunked may still turn out to be plain.
    first_chunk_line: Option<Vec<u8>>,
}

#[derive(Debug)]
enum State {
    Head,
    Body(Framing, Body),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// The final response's status line and headers, with the empty line.
    Head(&'a [u8]),
    /// A part of the body.
    Body(&'a [u8]),
    /// Part of the chunk framing, not of the body.
    Framing(&'a [u8]),
}

/// Whether the response is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    More,
    /// The body has ended.
    Complete,
}

/// How a response ended when the connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Complete,
    Truncated {
        /// Received bytes of the body.
        received: u64,
        /// Announced bytes; `None`: the last chunk is missing.
        announced: Option<u64>,
    },
}

/// The response is not valid HTTP.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The connection closed without any data.
    #[error("connection closed without a response")]
    Empty,
    /// The connection closed before the headers were complete.
    #[error("connection closed within the headers, after {0} bytes")]
    TruncatedHead(u64),
    /// It does not start like HTTP.
    #[error("not HTTP")]
    NotHttp,
    /// The headers do not end.
    #[error("headers of more than {MAX_HEAD} bytes")]
    HeadTooLong,
    /// The chunk framing is invalid.
    #[error("invalid chunked encoding")]
    BadChunk,
}

impl Default for Response {
    fn default() -> Self {
        Self::new()
    }
}

impl Response {
    pub fn new() -> Self {
        Self {
            state: State::Head,
            head: Vec::new(),
            skipped: 0,
            status: None,
            bytes_received: 0,
            body: 0,
            first_chunk_line: None,
        }
    }

    /// The response to a request of this version. HTTP/1.0 has no chunks: servers leave them out,
    /// but pass on a `Transfer-Encoding` that their application has set.
    pub fn to(request: Version) -> Self {
        Self { first_chunk_line: (request != Version::V11).then(Vec::new), ..Self::new() }
    }

    /// The final status code, as soon as its line is complete.
    pub fn status(&self) -> Option<u16> {
        self.status.filter(|status| !is_informational(*status))
    }

    /// Whether the headers are complete.
    pub fn has_headers(&self) -> bool {
        !matches!(self.state, State::Head)
    }

    pub fn bytes_received(&self) -> u64 {
        self.bytes_received
    }

    /// Bytes of the body so far.
    pub fn body(&self) -> u64 {
        self.body
    }

    /// Parses received bytes; passes each piece to `on_piece`.
    ///
    /// # Errors
    /// The server does not speak HTTP. Do not call this again after an error.
    pub fn feed(
        &mut self,
        mut bytes: &[u8],
        on_piece: &mut dyn FnMut(Piece<'_>),
    ) -> Result<Progress, Malformed> {
        self.bytes_received = self.bytes_received.saturating_add(length(bytes));
        while let [first, ..] = bytes {
            let consumed = match &mut self.state {
                State::Head => {
                    self.head_byte(*first, on_piece)?;
                    1
                }
                State::Body(_, body) if body.is_done() => break,
                State::Body(_, body) if body.spliceable_len() > 0 => {
                    let data = front(bytes, body.spliceable_len());
                    body.skip_data(length(data));
                    self.body += length(data);
                    on_piece(Piece::Body(data));
                    data.len()
                }
                State::Body(_, body) => {
                    if let Some(line) =
                        self.first_chunk_line.take_if(|line| !continues_size(line, *first))
                    {
                        self.body = length(&line);
                        on_piece(Piece::Body(&line));
                        self.state =
                            State::Body(Framing::UntilClose, Body::tolerant(Framing::UntilClose));
                        continue;
                    }
                    match &mut self.first_chunk_line {
                        Some(line) if *first != b'\n' => line.push(*first),
                        line => *line = None,
                    }
                    // Byte by byte, so that the codec returns no data together with the framing.
                    on_piece(Piece::Framing(&bytes[..1]));
                    body.advance(&bytes[..1]).map_err(|_| Malformed::BadChunk)?.consumed
                }
            };
            bytes = &bytes[consumed..];
        }
        Ok(match &self.state {
            State::Body(_, body) if body.is_done() => Progress::Complete,
            _ => Progress::More,
        })
    }

    /// Classifies the response after the connection was closed.
    ///
    /// # Errors
    /// The headers are incomplete.
    pub fn end(&self) -> Result<End, Malformed> {
        match &self.state {
            State::Head if self.bytes_received == 0 => Err(Malformed::Empty),
            State::Head => match self.begins_as_response() {
                true => Err(Malformed::TruncatedHead(self.bytes_received)),
                false => Err(Malformed::NotHttp),
            },
            State::Body(_, body) if body.may_close() => Ok(End::Complete),
            State::Body(Framing::Length(announced), _) => {
                Ok(End::Truncated { received: self.body, announced: Some(*announced) })
            }
            State::Body(..) => Ok(End::Truncated { received: self.body, announced: None }),
        }
    }

    fn begins_as_response(&self) -> bool {
        self.status.is_some()
            || starts_as_http(&self.head)
            || tolerant::status(&self.head).is_some()
    }

    fn head_byte(
        &mut self,
        byte: u8,
        on_piece: &mut dyn FnMut(Piece<'_>),
    ) -> Result<(), Malformed> {
        self.head.push(byte);
        // Input without a status code by now is another protocol, whose first line may never end.
        if self.head.len() == DETECTION_BYTES && !self.begins_as_response() {
            return Err(Malformed::NotHttp);
        }
        if self.skipped + self.head.len() > MAX_HEAD {
            return Err(Malformed::HeadTooLong);
        }
        if byte == b'\n' && self.status.is_none() {
            self.status = Some(tolerant::status(&self.head).ok_or(Malformed::NotHttp)?);
        }
        if !matches!(*self.head, [.., b'\n', b'\n'] | [.., b'\n', b'\r', b'\n']) {
            return Ok(());
        }
        let text = std::mem::take(&mut self.head);
        if self.status.take_if(|status| is_informational(*status)).is_some() {
            self.skipped += text.len();
            return Ok(());
        }
        on_piece(Piece::Head(&text));
        let mut head = Head::default();
        tolerant::parse_response(&text, &mut head);
        let framing = tolerant::framing(&head);
        self.state = State::Body(framing, Body::tolerant(framing));
        Ok(())
    }
}

/// Informational responses precede the final one (RFC 9110 §15.2). 101 is final.
fn is_informational(status: u16) -> bool {
    matches!(status, 100 | 102..=199)
}

const PREFIX: &[u8] = b"HTTP/";

/// Whether the bytes so far match the start of an HTTP response.
fn starts_as_http(head: &[u8]) -> bool {
    head.iter().zip(PREFIX).all(|(received, expected)| received.eq_ignore_ascii_case(expected))
}

/// Whether a chunk header that begins with `line` can continue with `byte`.
fn continues_size(line: &[u8], byte: u8) -> bool {
    let ends_number = !line.is_empty() && (byte == b';' || byte.is_ascii_whitespace());
    byte.is_ascii_hexdigit() || ends_number || line.contains(&b';')
}

fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

/// The first `max` bytes, or all if there are fewer.
fn front(bytes: &[u8], max: u64) -> &[u8] {
    usize::try_from(max).ok().and_then(|max| bytes.get(..max)).unwrap_or(bytes)
}
