//! Splits the start line and headers into ranges. Nothing is copied until the head is complete.

use std::ops::Range;

use super::{Limits, Malformed};
use crate::{Head, Version};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Request,
    Response,
}

enum Stop {
    /// More input is needed.
    More,
    Bad(Malformed),
}

type Step<T> = Result<T, Stop>;

/// Fills `head` if the input holds a complete one, and returns its length in the input.
pub(super) fn read(
    input: &[u8],
    head: &mut Head,
    limits: &Limits,
    kind: Kind,
    lenient: bool,
) -> Result<Option<usize>, Malformed> {
    head.clear();
    let input_ends = input.len() < limits.head;
    let input = &input[..input.len().min(limits.head)];
    let lenient_response = lenient && kind == Kind::Response;
    let mut reader = Reader { input, at: 0, lenient, lenient_response, folded: false };
    match reader.head(head, limits, kind) {
        Ok(()) => {
            head.take_text(&input[..reader.at], reader.folded);
            Ok(Some(reader.at))
        }
        Err(stop) => {
            head.clear();
            match stop {
                Stop::More if input_ends => Ok(None),
                Stop::More => Err(too_large(input)),
                Stop::Bad(malformed) => Err(malformed),
            }
        }
    }
}

/// The error for a head that does not end within this input.
#[cold]
fn too_large(input: &[u8]) -> Malformed {
    let has_start_line = input.trim_ascii_start().contains(&b'\n');
    let status = if has_start_line { 431 } else { 414 };
    Malformed { status, ..Malformed::new("the headers are too large", input.len()) }
}

/// Reads the headers of a trailer section, which must be complete.
pub(super) fn read_trailers(section: &[u8], head: &mut Head) -> Result<(), Malformed> {
    head.clear();
    let mut reader =
        Reader { input: section, at: 0, lenient: false, lenient_response: false, folded: false };
    match reader.headers(head, usize::MAX) {
        Ok(()) => {
            head.take_text(section, reader.folded);
            Ok(())
        }
        Err(Stop::More) => Err(Malformed::new("the trailers are incomplete", section.len())),
        Err(Stop::Bad(malformed)) => Err(malformed),
    }
}

struct Reader<'a> {
    input: &'a [u8],
    at: usize,
    lenient: bool,
    /// The reader is lenient and parses a response.
    lenient_response: bool,
    /// A value continues on the next line (obsolete line folding).
    folded: bool,
}

impl Reader<'_> {
    fn peek(&self) -> Step<u8> {
        self.input.get(self.at).copied().ok_or(Stop::More)
    }

    #[cold]
    fn bad<T>(&self, what: &'static str) -> Step<T> {
        Err(Stop::Bad(Malformed::new(what, self.at)))
    }

    /// Advances while `belongs` holds. On success, another byte follows.
    #[inline(always)]
    fn run(&mut self, belongs: impl Fn(u8) -> bool) -> Step<Range<usize>> {
        let start = self.at;
        match self.input[start..].iter().position(|&byte| !belongs(byte)) {
            Some(length) => {
                self.at += length;
                Ok(start..self.at)
            }
            None => Err(Stop::More),
        }
    }

    /// Like [`Self::run`], but checks for the end of the input only once per eight bytes.
    #[inline(always)]
    fn long_run(&mut self, belongs: impl Fn(u8) -> bool) -> Step<Range<usize>> {
        let start = self.at;
        for block in self.input[start..].as_chunks::<8>().0 {
            if let Some(length) = block.iter().position(|&byte| !belongs(byte)) {
                self.at += length;
                return Ok(start..self.at);
            }
            self.at += block.len();
        }
        Ok(start..self.run(belongs)?.end)
    }

    #[inline(always)]
    fn spaces(&mut self) -> Step<Range<usize>> {
        self.run(|byte| matches!(byte, b' ' | b'\t'))
    }

    /// Consumes CRLF, or a bare LF, which is forwarded as CRLF.
    #[inline(always)]
    fn line_end(&mut self) -> Step<()> {
        if self.peek()? == b'\r' {
            self.at += 1;
        }
        if self.peek()? != b'\n' {
            return self.bad("a carriage return without a line feed");
        }
        self.at += 1;
        Ok(())
    }

    fn head(&mut self, head: &mut Head, limits: &Limits, kind: Kind) -> Step<()> {
        // Some peers send an extra line end after a body.
        while matches!(self.peek()?, b'\r' | b'\n') {
            self.line_end()?;
        }
        let only_line = match kind {
            Kind::Request => self.request_line(head)?,
            Kind::Response => {
                self.status_line(head)?;
                false
            }
        };
        if only_line { Ok(()) } else { self.headers(head, limits.headers) }
    }

    /// Returns whether the line is the whole request, as in HTTP/0.9.
    fn request_line(&mut self, head: &mut Head) -> Step<bool> {
        let method = self.run(is_token)?;
        if method.is_empty() || !matches!(self.peek()?, b' ' | b'\t') {
            return self.bad("invalid character in the method");
        }
        self.spaces()?;
        let lenient = self.lenient;
        const IS_PLAIN: [bool; 256] =
            byte_class!(|byte| matches!(byte, b'!'..=b'~') && byte != b'#');
        let mut target = self.long_run(|byte| IS_PLAIN[usize::from(byte)])?;
        if lenient {
            target.end = self.run(|byte| byte > b' ')?.end;
        }
        match self.peek()? {
            b' ' | b'\t' => {}
            b'\r' | b'\n'
                if lenient && !target.is_empty() && self.input[method.clone()] == *b"GET" =>
            {
                self.line_end()?;
                head.set_version(Version::Http10);
                head.set_start_line(method, target, 0);
                return Ok(true);
            }
            b'\r' | b'\n' => return self.bad("a request without a version"),
            b'#' => return self.bad("a fragment (`#`) in the target"),
            _ => return self.bad("invalid character in the target"),
        }
        self.spaces()?;
        let version = self.version()?;
        if !matches!(self.peek()?, b'\r' | b'\n') {
            return self.bad("unexpected characters after the HTTP version");
        }
        self.line_end()?;
        head.set_version(version);
        head.set_start_line(method, target, 0);
        Ok(false)
    }

    /// Parses `HTTP/x.y`. Versions above 1.1 are treated as 1.1.
    fn version(&mut self) -> Step<Version> {
        // Fast path for the two common versions.
        if let Some((text, [next, ..])) = self.input[self.at..].split_first_chunk::<8>()
            && !next.is_ascii_digit()
            && let Some(version) = match text {
                b"HTTP/1.1" => Some(Version::Http11),
                b"HTTP/1.0" => Some(Version::Http10),
                _ => None,
            }
        {
            self.at += text.len();
            return Ok(version);
        }
        // SHOUTcast responds with `ICY 200 OK`, and otherwise behaves like HTTP/1.0.
        let is_icy = self.lenient_response && self.peek()? == b'I';
        for expected in if is_icy { &b"ICY"[..] } else { b"HTTP" } {
            if self.peek()? != *expected {
                return self.bad("the version is not HTTP/x.y");
            }
            self.at += 1;
        }
        let start = self.at;
        match self.version_number() {
            // Of `HTTP/1`, `HTTP/2` and `HTTP`, only the second may send chunks.
            Err(Stop::Bad(_)) if self.lenient_response => {
                self.at = start;
                let text = self.run(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'/'))?;
                let is_later = matches!(self.input[text], [b'/', b'2'..=b'9', ..]);
                Ok(if is_later { Version::Http11 } else { Version::Http10 })
            }
            version => version,
        }
    }

    fn version_number(&mut self) -> Step<Version> {
        let mut numbers = [0_u32; 2];
        for (before, number) in b"/.".iter().zip(&mut numbers) {
            if self.peek()? != *before {
                return self.bad("the version is not HTTP/x.y");
            }
            self.at += 1;
            let digits = self.run(|byte| byte.is_ascii_digit())?;
            if digits.is_empty() || digits.len() > if self.lenient { 4 } else { 1 } {
                return self.bad("the version is not HTTP/x.y");
            }
            for digit in &self.input[digits] {
                *number = *number * 10 + u32::from(digit - b'0');
            }
        }
        Ok(if numbers >= [1, 1] { Version::Http11 } else { Version::Http10 })
    }

    fn status_line(&mut self, head: &mut Head) -> Step<()> {
        let version = self.version()?;
        if self.spaces()?.is_empty() {
            return self.bad("no status after the version");
        }
        let digits = self.run(|byte| byte.is_ascii_digit())?;
        let code = &self.input[digits];
        if code.len() != 3 || code[0] == b'0' {
            return self.bad("the status is not a number from 100 to 999");
        }
        let status = code.iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'));
        if !matches!(self.peek()?, b' ' | b'\t' | b'\r' | b'\n') {
            return self.bad("the status is not a number from 100 to 999");
        }
        self.spaces()?;
        let reason = self.run(|byte| !matches!(byte, b'\r' | b'\n' | 0))?;
        if self.peek()? == 0 {
            return self.bad("a NUL in the reason phrase");
        }
        self.line_end()?;
        head.set_version(version);
        head.set_start_line(reason, 0..0, status);
        Ok(())
    }

    /// Parses all headers and the empty line.
    fn headers(&mut self, head: &mut Head, limit: usize) -> Step<()> {
        // The start line counts too.
        let mut count = 1;
        loop {
            if matches!(self.peek()?, b'\r' | b'\n') {
                return self.line_end();
            }
            let name = self.name()?;
            let value = self.value()?;
            if count == limit {
                return self.bad("too many headers");
            }
            count += 1;
            if let Some(name) = name {
                head.push_header(name, value);
            }
        }
    }

    /// Parses a name and its colon. In lenient mode it may contain unusual bytes, but never a space: the next parser
    /// might find `Transfer-Encoding` in it. Space before the colon is dropped, except after a framing header, where it
    /// is an error. A response's `Content-Length` is exempt: it cannot override another header, and some devices write
    /// it so. `None`: the header is dropped because its name contains a space.
    #[inline(always)]
    fn name(&mut self) -> Step<Option<Range<usize>>> {
        let mut name = self.long_run(is_token)?;
        if self.lenient && self.peek()? != b':' {
            let Some(end) = self.lenient_name(name.start)? else { return Ok(None) };
            name.end = end;
        }
        match self.peek()? {
            b':' if name.is_empty() => self.bad("a header without a name"),
            b':' if name.len() > MAX_NAME_LENGTH => self.bad("a header name is too long"),
            b':' => {
                self.at += 1;
                Ok(Some(name))
            }
            b' ' | b'\t' => self.bad("a space in or before a header name"),
            b'\r' | b'\n' => self.bad("a header line without a colon"),
            _ => self.bad("invalid character in a header name"),
        }
    }

    /// Parses the rest of a name that started at `start` and is not a token followed by a colon. Returns its end, or
    /// `None` if the header is dropped.
    #[cold]
    fn lenient_name(&mut self, start: usize) -> Step<Option<usize>> {
        let end = self.run(|byte| byte > b' ' && byte != b':' && byte != 0x7f)?.end;
        let text = &self.input[start..end];
        let is_length = text.eq_ignore_ascii_case(b"content-length");
        let hides_framing =
            is_length && !self.lenient_response || text.eq_ignore_ascii_case(b"transfer-encoding");
        if !(text.is_empty() || hides_framing) {
            let is_spaced = !self.spaces()?.is_empty() && self.peek()? != b':';
            if is_spaced && !is_length {
                self.run(|byte| byte >= b' ' && byte != b':')?;
                if self.peek()? == b':' {
                    self.at += 1;
                    return Ok(None);
                }
            }
        }
        Ok(Some(end))
    }

    /// Parses a value without the surrounding space. A line that starts with a space continues the previous value.
    #[inline(always)]
    fn value(&mut self) -> Step<Range<usize>> {
        self.spaces()?;
        let mut value = self.at..self.at;
        loop {
            let start = self.at;
            self.at = text_end(self.input, start);
            if self.peek()? == 0 {
                return self.bad("a NUL in a header value");
            }
            let text = &self.input[start..self.at];
            if let Some(last) = text.iter().rposition(|byte| !matches!(byte, b' ' | b'\t')) {
                if value.is_empty() {
                    value.start = start;
                } else {
                    self.folded = true;
                }
                value.end = start + last + 1;
            }
            self.line_end()?;
            if !matches!(self.peek()?, b' ' | b'\t') {
                return Ok(value);
            }
            self.spaces()?;
        }
    }
}

/// The maximum length of a header name in any version. HAProxy has the same limit; some servers store it in a byte.
pub(crate) const MAX_NAME_LENGTH: usize = 255;

/// The index of the first CR, LF or NUL from `start` on, or else the length.
#[inline]
pub(crate) fn text_end(input: &[u8], start: usize) -> usize {
    memchr::memchr3(b'\r', b'\n', 0, &input[start..]).map_or(input.len(), |length| start + length)
}

/// Whether a byte is allowed in a method or a header name.
pub(crate) const fn is_token(byte: u8) -> bool {
    TOKEN[byte as usize]
}

const TOKEN: [bool; 256] = byte_class!(|byte| byte.is_ascii_alphanumeric()
    || matches!(byte, b'!' | b'#'..=b'\'' | b'*' | b'+' | b'-' | b'.' | b'^'..=b'`' | b'|' | b'~'));
