//! Tracks the framing of a body: where it ends, where its data is, and which bytes are forwarded.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Framing, Malformed, lines, tolerant, write_chunk_size};
use crate::head::write_header;
use crate::spelling::Names;
use crate::{Head, list};

/// The maximum length of a chunk size line, in bytes. A longer one is treated as an attack.
pub const MAX_CHUNK_LINE: usize = 8192;

/// The maximum for [`Body::tolerant`]: 4096 bytes and the LF.
const MAX_TOLERATED_LINE: usize = 4097;

/// How many bytes of an incomplete size line are validated.
const EARLY_CHECK_LENGTH: usize = 32;

/// The default limit for all trailers, in bytes, like that for a head. gRPC sends error details in trailers.
const DEFAULT_TRAILER_LIMIT: usize = 16384;
/// The limit for trailers in this process.
static TRAILER_LIMIT: AtomicUsize = AtomicUsize::new(DEFAULT_TRAILER_LIMIT);

/// Chunk lines end with CRLF (RFC 9112, section 7.1). A proxy in front may take a bare LF for part of a chunk extension,
/// and would then see the request end elsewhere.
const BARE_LINE_FEED: &str = "a chunk line ends with LF instead of CRLF";

/// HAProxy's exclusive limit for a chunk size, far below where any parser overflows.
const CHUNK_SIZE_LIMIT: u64 = 1 << 52;

/// Sets the limit for trailers, in bytes. It never drops below the default.
pub fn allow_trailers(bytes: usize) {
    TRAILER_LIMIT.store(bytes.max(DEFAULT_TRAILER_LIMIT), Ordering::Relaxed);
}

/// See [`allow_trailers`].
pub(crate) fn trailer_limit() -> usize {
    TRAILER_LIMIT.load(Ordering::Relaxed)
}

/// The parser state of a body.
#[derive(Debug)]
pub struct Body {
    state: State,
    /// An incomplete size line or trailer section.
    partial: Vec<u8>,
    /// The trailers that are checked, but not forwarded.
    dropped_trailers: Names,
    is_tolerant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Done,
    Length(u64),
    UntilClose,
    /// Before a chunk size line.
    Size,
    /// In a chunk, with this many bytes remaining.
    Data(u64),
    /// After the data of a chunk.
    End,
    /// Between CR and LF after the data of a chunk.
    EndLineFeed,
    /// After the last chunk.
    Trailers,
}

/// The result of one [`Body::advance`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// The number of input bytes consumed.
    pub consumed: usize,
    /// The range of body data in the input.
    pub data: Range<usize>,
    /// The bytes to forward instead of the consumed ones, or `None` to forward those unchanged. Only chunk lines that
    /// are ambiguous or arrived in parts are rewritten; `data` is then empty.
    pub replacement: Option<Vec<u8>>,
}

impl Piece {
    /// The bytes to forward for this step.
    pub fn wire<'a>(&'a self, input: &'a [u8]) -> &'a [u8] {
        self.replacement.as_deref().unwrap_or(&input[..self.consumed])
    }
}

impl Body {
    pub fn new(framing: Framing) -> Self {
        let state = match framing {
            Framing::None | Framing::Length(0) => State::Done,
            Framing::Length(length) => State::Length(length),
            Framing::Chunked => State::Size,
            Framing::UntilClose => State::UntilClose,
        };
        Self { state, partial: Vec::new(), dropped_trailers: Names::default(), is_tolerant: false }
    }

    /// A body that is never forwarded (see [`tolerant`]). Its chunk lines may end with a bare LF and have white space
    /// around the size, and its trailers are skipped without validation.
    pub fn tolerant(framing: Framing) -> Self {
        Self { is_tolerant: true, ..Self::new(framing) }
    }

    /// Drops the trailers with these names.
    pub fn drop_trailers(&mut self, names: Names) {
        self.dropped_trailers = names;
    }

    /// Whether the body is complete. A close-delimited body never is.
    #[inline]
    pub fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Whether the next byte starts a chunk size line.
    pub fn is_between_chunks(&self) -> bool {
        self.state == State::Size && self.partial.is_empty()
    }

    /// Whether the last chunk has arrived, and only trailers remain.
    pub fn is_at_trailers(&self) -> bool {
        self.state == State::Trailers
    }

    /// Whether the sender may close now without cutting the body short.
    pub fn may_close(&self) -> bool {
        matches!(self.state, State::Done | State::UntilClose)
    }

    /// How many data bytes precede the next framing. They may bypass the parser (`splice`) if the caller reports them
    /// to [`Self::skip_data`]. `u64::MAX`: everything until the sender closes.
    #[inline]
    pub fn spliceable_len(&self) -> u64 {
        match self.state {
            State::Length(left) | State::Data(left) => left,
            State::UntilClose => u64::MAX,
            _ => 0,
        }
    }

    /// Records that `count` of the bytes in [`Self::spliceable_len`] were forwarded.
    #[inline]
    pub fn skip_data(&mut self, count: u64) {
        self.state = match self.state {
            State::Length(left) if left <= count => State::Done,
            State::Length(left) => State::Length(left - count),
            State::Data(left) if left <= count => State::End,
            State::Data(left) => State::Data(left - count),
            other => other,
        };
    }

    /// Consumes at most one run of data with its chunk framing, and at least one byte. Call it until the input is empty
    /// or the body is done. The remaining input belongs to the next message.
    ///
    /// # Errors
    ///
    /// The chunk framing is invalid. The end of the body is unknown, so the connection must close.
    #[inline]
    pub fn advance(&mut self, input: &[u8]) -> Result<Piece, Malformed> {
        if input.is_empty() {
            return Ok(Piece::default());
        }
        match self.state {
            State::Done => Ok(Piece::default()),
            State::Length(_) | State::UntilClose => Ok(self.data(input, 0)),
            State::Data(_) => Ok(self.chunk_data(input, 0)),
            State::End if input.starts_with(b"\r\n") => {
                self.state = State::Size;
                Ok(Piece { consumed: 2, ..Piece::default() })
            }
            State::End => match input[0] {
                b'\r' => {
                    self.state = State::EndLineFeed;
                    Ok(Piece { consumed: 1, ..Piece::default() })
                }
                b'\n' if self.is_tolerant => {
                    self.state = State::Size;
                    Ok(Piece { consumed: 1, ..Piece::default() })
                }
                b'\n' => Err(Malformed::new(BARE_LINE_FEED, 0)),
                _ => Err(Malformed::new("a chunk is longer than its declared size", 0)),
            },
            State::EndLineFeed if input[0] == b'\n' => {
                self.state = State::Size;
                Ok(Piece { consumed: 1, ..Piece::default() })
            }
            State::EndLineFeed => Err(Malformed::new("a carriage return without a line feed", 0)),
            State::Size => self.size(input),
            State::Trailers => self.trailers(input),
        }
    }

    #[inline]
    fn data(&mut self, input: &[u8], start: usize) -> Piece {
        let available = (input.len() - start) as u64;
        let length = self.spliceable_len().min(available);
        self.skip_data(length);
        let end = start + length as usize;
        Piece { consumed: end, data: start..end, replacement: None }
    }

    /// Consumes chunk data, and the CRLF after it if present.
    #[inline]
    fn chunk_data(&mut self, input: &[u8], start: usize) -> Piece {
        let mut piece = self.data(input, start);
        if self.state == State::End && input[piece.consumed..].starts_with(b"\r\n") {
            self.state = State::Size;
            piece.consumed += 2;
        }
        piece
    }

    #[inline]
    fn size(&mut self, input: &[u8]) -> Result<Piece, Malformed> {
        let Some(length) = self.line(input)? else {
            // A sender that declares chunks but sends none may never end the line. Its first bytes reveal that.
            if !self.is_tolerant {
                size_line(self.partial.get(..EARLY_CHECK_LENGTH).unwrap_or(&self.partial))?;
            }
            return Ok(Piece { consumed: input.len(), data: 0..0, replacement: Some(Vec::new()) });
        };
        let whole = self.partial.is_empty();
        let line = if whole { &input[..length] } else { &self.partial };
        let (size, plain) = match self.is_tolerant {
            true => {
                (tolerant::chunk_size(line).ok_or(Malformed::new("invalid chunk size", 0))?, false)
            }
            false => size_line(line)?,
        };
        self.partial.clear();
        self.state = if size == 0 { State::Trailers } else { State::Data(size) };
        if !(whole && plain) {
            let mut instead = Vec::with_capacity(18);
            write_chunk_size(size, &mut instead);
            return Ok(Piece { consumed: length, data: 0..0, replacement: Some(instead) });
        }
        if size > 0 {
            return Ok(self.chunk_data(input, length));
        }
        let mut consumed = length;
        if input[length..].starts_with(b"\r\n") {
            self.state = State::Done;
            consumed += 2;
        }
        Ok(Piece { consumed, ..Piece::default() })
    }

    /// The end of the line in `input`. A line that is incomplete, or started in earlier input, is copied to `partial`.
    #[inline]
    fn line(&mut self, input: &[u8]) -> Result<Option<usize>, Malformed> {
        let end = input.iter().position(|&byte| byte == b'\n');
        let length = end.map_or(input.len(), |end| end + 1);
        let limit = if self.is_tolerant { MAX_TOLERATED_LINE } else { MAX_CHUNK_LINE };
        if self.partial.len() + length > limit {
            return Err(Malformed::new("a chunk line is too long", 0));
        }
        if end.is_none() || !self.partial.is_empty() {
            self.partial.extend_from_slice(&input[..length]);
        }
        Ok(end.map(|_| length))
    }

    fn trailers(&mut self, input: &[u8]) -> Result<Piece, Malformed> {
        if self.partial.is_empty() && input.starts_with(b"\r\n") {
            self.state = State::Done;
            return Ok(Piece { consumed: 2, ..Piece::default() });
        }
        self.partial.reserve(input.len().min(DEFAULT_TRAILER_LIMIT));
        let mut consumed = 0;
        while let Some(end) = input[consumed..].iter().position(|&byte| byte == b'\n') {
            self.buffer(&input[consumed..=consumed + end])?;
            consumed += end + 1;
            if self.is_tolerant && tolerant::ends_trailers(&self.partial) {
                self.state = State::Done;
                return Ok(Piece { consumed, data: 0..0, replacement: Some(b"\r\n".to_vec()) });
            }
            let last =
                self.partial.strip_suffix(b"\r\n").or_else(|| self.partial.strip_suffix(b"\n"));
            if last.is_some_and(|before| before.is_empty() || before.ends_with(b"\n")) {
                let instead =
                    Some(trailers(&std::mem::take(&mut self.partial), &self.dropped_trailers)?);
                self.state = State::Done;
                return Ok(Piece { consumed, data: 0..0, replacement: instead });
            }
        }
        self.buffer(&input[consumed..])?;
        Ok(Piece { consumed: input.len(), data: 0..0, replacement: Some(Vec::new()) })
    }

    fn buffer(&mut self, more: &[u8]) -> Result<(), Malformed> {
        if self.partial.len() + more.len() > trailer_limit() {
            return Err(Malformed::new("the trailers are too long", 0));
        }
        self.partial.extend_from_slice(more);
        Ok(())
    }
}

/// Parses a chunk size, and returns whether the line contains nothing else.
#[inline]
fn size_line(line: &[u8]) -> Result<(u64, bool), Malformed> {
    let (mut size, mut digits) = (0_u64, 0);
    for digit in line.iter().map_while(|&byte| char::from(byte).to_digit(16)) {
        (size, digits) = (size << 4 | u64::from(digit), digits + 1);
        if size >= CHUNK_SIZE_LIMIT {
            return Err(Malformed::new("the chunk size is too large", 0));
        }
    }
    if digits == 0 {
        return Err(Malformed::new("a chunk without a size", 0));
    }
    let is_plain = line[digits..] == *b"\r\n";
    if !is_plain {
        check_after_size(line, digits)?;
    }
    Ok((size, is_plain && digits <= 16))
}

/// Checks what follows the digits of a size line, which may be incomplete.
fn check_after_size(line: &[u8], digits: usize) -> Result<(), Malformed> {
    let text = line.strip_suffix(b"\n").unwrap_or(line);
    let text = text.strip_suffix(b"\r").unwrap_or(text);
    let rest = list::trim(&text[digits..]);
    if !(rest.is_empty() || rest[0] == b';') || text.contains(&b'\r') {
        return Err(Malformed::new("unexpected characters after the chunk size", digits));
    }
    // Checked last, so that the error does not depend on how much of the line has arrived.
    if line[text.len()..] == *b"\n" {
        return Err(Malformed::new(BARE_LINE_FEED, text.len()));
    }
    Ok(())
}

/// Validates and rewrites the trailers, without those that affect framing or routing.
fn trailers(section: &[u8], dropped: &Names) -> Result<Vec<u8>, Malformed> {
    let mut head = Head::from_pool();
    lines::read_trailers(section, &mut head)?;
    let mut out = Vec::with_capacity(section.len() + 2);
    for (name, value) in head.headers() {
        if !matches!(name, b"content-length" | b"transfer-encoding" | b"host" | b"connection")
            && !dropped.contains(name)
        {
            write_header(name, value, &mut out);
        }
    }
    out.extend_from_slice(b"\r\n");
    head.recycle();
    Ok(out)
}
