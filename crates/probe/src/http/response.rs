//! Incremental parser for responses: status line, headers, and a body with a length, in chunks, or
//! until the connection closes (RFC 9112 §4 to §7).
//!
//! ```text
//!   bytes, in any chunks ────► Response ──► Piece::Head (once), Piece::Body, Piece::Framing
//!   the connection closed  ──►     │
//!                                  └──────► Progress, End or Malformed
//! ```
//!
//! The body is not stored; headers are stored until they are complete, up to [`MAX_HEAD`] bytes.
//! The result does not depend on how the input is split.

use super::Version;

/// Maximum size of the headers in bytes, informational responses included.
pub const MAX_HEAD: usize = 64 * 1024;
/// Bytes within which a response must show that it is HTTP.
const UNDECIDED: usize = 40;
/// Maximum length of a chunk header, in bytes.
const MAX_CHUNK_LINE: usize = 4096;
/// Maximum size of the trailer section, in bytes.
const MAX_TRAILER: usize = 16 * 1024;

/// A response that is being parsed.
#[derive(Debug)]
pub struct Response {
    state: State,
    /// The headers of the final response so far; dropped when they are complete.
    head: Vec<u8>,
    /// Bytes of informational responses (1xx) before it.
    skipped: usize,
    /// Start of the current header line.
    line: usize,
    status: Option<u16>,
    /// Total bytes received.
    taken: u64,
    /// Bytes of the body, without chunk headers.
    body: u64,
    /// Whether a body that is announced in chunks may come without them.
    may_be_plain: bool,
}

#[derive(Debug)]
enum State {
    Head,
    Length { left: u64, of: u64 },
    UntilClose,
    Chunk(Chunk),
    Complete,
}

#[derive(Debug)]
enum Chunk {
    /// The chunk header with the next chunk's size.
    Size(Vec<u8>),
    Data(u64),
    /// The line end after the data; `true` after its CR.
    DataEnd(bool),
    /// Trailer lines after the last chunk: bytes so far, and whether the current line is empty.
    Trailer {
        bytes: usize,
        empty: bool,
    },
}

/// What was read.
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
    /// More is to come.
    More,
    /// The state of a response when the connection was closed.
    Complete,
}

/// How a response ended when the connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// As it should.
    Complete,
    /// Too early.
    Cut {
        /// Received bytes of the body.
        came: u64,
        /// Announced bytes; `None`: the last chunk is missing.
        of: Option<u64>,
    },
}

/// The response is not valid HTTP.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The connection closed without any data.
    #[error("connection closed without a response")]
    Nothing,
    /// The connection closed before the headers were complete.
    #[error("connection closed within the headers, after {0} bytes")]
    CutHead(u64),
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
    /// Nothing has come yet.
    pub fn new() -> Self {
        Self {
            state: State::Head,
            head: Vec::new(),
            skipped: 0,
            line: 0,
            status: None,
            taken: 0,
            body: 0,
            may_be_plain: false,
        }
    }

    /// The response to a request of this version. HTTP/1.0 has no chunks: servers leave them out,
    /// but pass on a `Transfer-Encoding` that their application has set.
    pub fn to(request: Version) -> Self {
        Self { may_be_plain: request != Version::V11, ..Self::new() }
    }

    /// The final status code, as soon as its line is complete.
    pub fn status(&self) -> Option<u16> {
        self.status.filter(|status| !is_informational(*status))
    }

    /// Whether the headers are complete.
    pub fn has_headers(&self) -> bool {
        !matches!(self.state, State::Head)
    }

    /// Bytes that came, all in all.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Bytes of the body so far.
    pub fn body(&self) -> u64 {
        self.body
    }

    /// Parses received bytes; passes each piece to `each`.
    ///
    /// # Errors
    /// The server does not speak HTTP. Do not call this again then.
    pub fn take(
        &mut self,
        mut bytes: &[u8],
        each: &mut dyn FnMut(Piece<'_>),
    ) -> Result<Progress, Malformed> {
        self.taken = self.taken.saturating_add(length(bytes));
        while let [first, rest @ ..] = bytes {
            match &mut self.state {
                State::Head => {
                    self.head.push(*first);
                    bytes = rest;
                    self.head_byte(*first, each)?;
                }
                State::Length { left, .. } => {
                    let part = front(bytes, *left);
                    *left -= length(part);
                    self.body += length(part);
                    each(Piece::Body(part));
                    bytes = &bytes[part.len()..];
                    if *left == 0 {
                        self.state = State::Complete;
                    }
                }
                State::UntilClose => {
                    self.body += length(bytes);
                    each(Piece::Body(bytes));
                    bytes = &[];
                }
                State::Chunk(Chunk::Data(left)) => {
                    let part = front(bytes, *left);
                    *left -= length(part);
                    self.body += length(part);
                    each(Piece::Body(part));
                    bytes = &bytes[part.len()..];
                    if *left == 0 {
                        self.state = State::Chunk(Chunk::DataEnd(false));
                    }
                }
                State::Chunk(Chunk::Size(line))
                    if self.may_be_plain && self.body == 0 && !continues_size(line, *first) =>
                {
                    self.body = length(line);
                    each(Piece::Body(line));
                    self.state = State::UntilClose;
                }
                State::Chunk(chunk) => {
                    each(Piece::Framing(std::slice::from_ref(first)));
                    bytes = rest;
                    if let Some(next) = framing_byte(chunk, *first)? {
                        self.state = next;
                    }
                }
                State::Complete => break,
            }
        }
        Ok(match self.state {
            State::Complete => Progress::Complete,
            _ => Progress::More,
        })
    }

    /// The connection was closed.
    ///
    /// # Errors
    /// Not even the headers were complete.
    pub fn end(&self) -> Result<End, Malformed> {
        match &self.state {
            State::Head if self.taken == 0 => Err(Malformed::Nothing),
            State::Head => match self.begins_as_response() {
                true => Err(Malformed::CutHead(self.taken)),
                false => Err(Malformed::NotHttp),
            },
            State::Length { left, of } => Ok(End::Cut { came: of - left, of: Some(*of) }),
            State::Chunk(_) => Ok(End::Cut { came: self.body, of: None }),
            State::UntilClose | State::Complete => Ok(End::Complete),
        }
    }

    fn begins_as_response(&self) -> bool {
        self.status.is_some() || starts_as_http(&self.head) || status_code(&self.head).is_some()
    }

    fn head_byte(&mut self, byte: u8, each: &mut dyn FnMut(Piece<'_>)) -> Result<(), Malformed> {
        // What has no status code so far is another protocol: its first line may never end.
        if self.head.len() == UNDECIDED && self.line == 0 && !self.begins_as_response() {
            return Err(Malformed::NotHttp);
        }
        if self.skipped + self.head.len() > MAX_HEAD {
            return Err(Malformed::HeadTooLong);
        }
        if byte != b'\n' {
            return Ok(());
        }
        let line = trimmed(&self.head[self.line..]);
        let first = self.line == 0;
        let empty = line.is_empty();
        if first {
            self.status = Some(status_code(line).ok_or(Malformed::NotHttp)?);
        }
        self.line = self.head.len();
        if first || !empty {
            return Ok(());
        }
        let head = std::mem::take(&mut self.head);
        self.line = 0;
        match self.status {
            Some(status) if is_informational(status) => {
                self.skipped += head.len();
                self.status = None;
                return Ok(());
            }
            _ => each(Piece::Head(&head)),
        }
        self.state = self.framing(&head);
        Ok(())
    }

    /// How the body is framed (RFC 9112 §6.3). A length that is not a number or contradicts another one is
    /// ignored, as in Keepalived: then the body ends with the connection.
    fn framing(&self, head: &[u8]) -> State {
        if matches!(self.status, Some(101 | 204 | 304)) {
            return State::Complete;
        }
        let (mut lengths, mut coded) = (Vec::new(), None);
        for line in head.split(|byte| *byte == b'\n').skip(1) {
            let line = trimmed(line);
            let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
            let (name, value) = (line[..colon].trim_ascii(), line[colon + 1..].trim_ascii());
            // A line that starts with a space continues the previous header.
            if line.first().is_some_and(u8::is_ascii_whitespace) {
                continue;
            }
            if name.eq_ignore_ascii_case(b"content-length") {
                lengths
                    .extend(value.split(|byte| *byte == b',').map(|it| decimal(it.trim_ascii())));
            } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
                coded = value.rsplit(|byte| *byte == b',').next().map(<[u8]>::trim_ascii);
            }
        }
        lengths.dedup();
        let announced = if let [only] = *lengths { only } else { None };
        match (coded, announced) {
            (Some(last), _) if last.eq_ignore_ascii_case(b"chunked") => {
                State::Chunk(Chunk::Size(Vec::new()))
            }
            (Some(_), _) | (None, None) => State::UntilClose,
            (None, Some(0)) => State::Complete,
            (None, Some(of)) => State::Length { left: of, of },
        }
    }
}

/// Informational responses precede the final one (RFC 9110 §15.2). 101 is final.
fn is_informational(status: u16) -> bool {
    matches!(status, 100 | 102..=199)
}

const PREFIX: &[u8] = b"HTTP/";

/// Whether this is how HTTP begins, as far as it has come.
fn starts_as_http(head: &[u8]) -> bool {
    head.iter().zip(PREFIX).all(|(came, wanted)| came.eq_ignore_ascii_case(wanted))
}

/// `HTTP/1.1 200 OK`. Many servers omit the reason phrase and the space before it. The first word
/// does not count, as in Keepalived: servers of RTSP, SIP and SHOUTcast are checked this way too.
fn status_code(line: &[u8]) -> Option<u16> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    let rest = line[space..].trim_ascii_start();
    match rest {
        [a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', rest @ ..]
            if matches!(rest.first(), None | Some(b' ')) =>
        {
            let digit = |byte: &u8| u16::from(*byte - b'0');
            Some(digit(a) * 100 + digit(b) * 10 + digit(c))
        }
        _ => None,
    }
}

/// Whether a chunk header that begins with `line` can go on with `byte`.
fn continues_size(line: &[u8], byte: u8) -> bool {
    let ends_number = !line.is_empty() && (byte == b';' || byte.is_ascii_whitespace());
    byte.is_ascii_hexdigit() || ends_number || line.contains(&b';')
}

/// Parses a byte of the chunk framing. Returns the next state if it changes.
fn framing_byte(chunk: &mut Chunk, byte: u8) -> Result<Option<State>, Malformed> {
    match chunk {
        Chunk::Size(line) if byte == b'\n' => {
            let size = line.split(|byte| *byte == b';').next().unwrap_or_default();
            let size = hexadecimal(size.trim_ascii()).ok_or(Malformed::BadChunk)?;
            Ok(Some(State::Chunk(match size {
                0 => Chunk::Trailer { bytes: 0, empty: true },
                size => Chunk::Data(size),
            })))
        }
        Chunk::Size(line) if line.len() >= MAX_CHUNK_LINE => Err(Malformed::BadChunk),
        Chunk::Size(line) => {
            line.push(byte);
            Ok(None)
        }
        Chunk::DataEnd(cr) => match byte {
            b'\r' if !*cr => {
                *cr = true;
                Ok(None)
            }
            b'\n' => Ok(Some(State::Chunk(Chunk::Size(Vec::new())))),
            _ => Err(Malformed::BadChunk),
        },
        Chunk::Trailer { bytes, empty } => {
            *bytes += 1;
            match byte {
                b'\n' if *empty => return Ok(Some(State::Complete)),
                b'\n' => *empty = true,
                b'\r' => {}
                _ => *empty = false,
            }
            if *bytes > MAX_TRAILER { Err(Malformed::BadChunk) } else { Ok(None) }
        }
        // The caller handles data in blocks.
        Chunk::Data(_) => Ok(None),
    }
}

/// The line without its line end.
fn trimmed(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

fn decimal(text: &[u8]) -> Option<u64> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn hexadecimal(text: &[u8]) -> Option<u64> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()
}

fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

/// At most `most` bytes from the front.
fn front(bytes: &[u8], most: u64) -> &[u8] {
    usize::try_from(most).ok().and_then(|most| bytes.get(..most)).unwrap_or(bytes)
}
