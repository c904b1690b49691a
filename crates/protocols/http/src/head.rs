//! The head of a message in any HTTP version: a start line and ordered headers.
//!
//! All text is in one buffer, and the start line and headers are ranges in it. An edit appends the new text and
//! updates the range, so nothing is copied twice and a header needs no allocation. Names are lowercase.

use std::cell::RefCell;
use std::ops::Range;

use crate::h1::text_end;
use crate::spelling::{self, Names};
use crate::{list, url};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    Http10,
    #[default]
    Http11,
    Http2,
    Http3,
}

impl Version {
    /// The name that logs, scripts and applications see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Http10 => "HTTP/1.0",
            Self::Http11 => "HTTP/1.1",
            Self::Http2 => "HTTP/2.0",
            Self::Http3 => "HTTP/3.0",
        }
    }
}

/// A range in the buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TextRange {
    start: u32,
    end: u32,
}

impl TextRange {
    fn new(range: Range<usize>) -> Self {
        Self { start: range.start as u32, end: range.end as u32 }
    }

    fn range(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

#[derive(Clone, Copy, Debug)]
struct Header {
    name: TextRange,
    value: TextRange,
}

impl Header {
    /// Compares the name, ignoring case. Most names differ in length, and most callers pass lower case.
    #[inline]
    fn is_named(self, name: &[u8], text: &[u8]) -> bool {
        (self.name.end - self.name.start) as usize == name.len() && {
            let own = &text[self.name.start as usize..][..name.len()];
            own == name || own.eq_ignore_ascii_case(name)
        }
    }
}

/// Converts a part of `text` to lower case. A block of fixed size takes a few vector instructions, and holds most names.
#[inline]
fn make_lowercase(text: &mut [u8], part: Range<usize>) {
    const BLOCK: usize = 16;
    /// Any number of case bits, followed by zeros.
    const CASE_BITS: &[u8] = [[0x20; BLOCK], [0; BLOCK]].as_flattened();
    let length = part.end - part.start;
    match text[part.start..].first_chunk_mut::<BLOCK>() {
        Some(block) if length <= BLOCK => {
            let mut lower = *block;
            for (byte, bit) in lower.iter_mut().zip(&CASE_BITS[BLOCK - length..][..BLOCK]) {
                *byte |= bit & u8::from(byte.is_ascii_uppercase()).wrapping_neg();
            }
            *block = lower;
        }
        _ => text[part].make_ascii_lowercase(),
    }
}

/// The most unused heads that a thread keeps for reuse.
const MAX_POOLED: usize = 256;

thread_local! {
    static POOL: RefCell<Vec<Head>> = const { RefCell::new(Vec::new()) };
}

/// The head of a request or a response.
#[derive(Clone, Debug, Default)]
pub struct Head {
    text: Vec<u8>,
    headers: Vec<Header>,
    /// The number of received bytes in `text`. A header whose name lies beyond them was added by the proxy.
    received: u32,
    claimed: Names,
    version: Version,
    /// The method of a request, or the reason phrase of a response.
    method_or_reason: TextRange,
    /// The method before a rule changed it; empty if none has.
    original_method: TextRange,
    /// Target of a request.
    target: TextRange,
    /// A rule has set the target, so HTTP/1 servers get it unchanged.
    rewritten: bool,
    /// An earlier target began with `http://`.
    was_http: bool,
    /// Status of a response, 0 for a request.
    status: u16,
}

impl Head {
    /// An empty head that reuses the memory of one [returned](Self::recycle) on this thread.
    pub fn from_pool() -> Self {
        // The pool is gone while the thread exits.
        POOL.try_with(|pool| pool.borrow_mut().pop()).ok().flatten().unwrap_or_default()
    }

    /// Returns the head's memory to the thread's pool.
    pub fn recycle(mut self) {
        self.clear();
        let _ = POOL.try_with(|pool| {
            let mut pool = pool.borrow_mut();
            if pool.len() < MAX_POOLED && self.text.capacity() > 0 {
                pool.push(self);
            }
        });
    }

    /// A request without headers.
    pub fn request(method: &[u8], target: &[u8], version: Version) -> Self {
        let mut head = Self::default();
        head.begin_request(method, target, version);
        head
    }

    /// A response without headers.
    pub fn response(status: u16, reason: &[u8], version: Version) -> Self {
        let mut head = Self::default();
        head.begin_response(status, reason, version);
        head
    }

    /// Makes this a request without headers, reusing the memory.
    pub fn begin_request(&mut self, method: &[u8], target: &[u8], version: Version) {
        self.clear();
        self.version = version;
        self.method_or_reason = self.put(method);
        self.target = self.put(target);
    }

    /// Makes this a response without headers, reusing the memory.
    pub fn begin_response(&mut self, status: u16, reason: &[u8], version: Version) {
        self.clear();
        self.version = version;
        self.status = status;
        self.method_or_reason = self.put(reason);
    }

    /// Clears the head, and keeps its memory.
    pub fn clear(&mut self) {
        self.text.clear();
        self.headers.clear();
        self.received = 0;
        self.claimed.clear();
        self.status = 0;
        self.method_or_reason = TextRange::default();
        self.original_method = TextRange::default();
        self.target = TextRange::default();
        self.rewritten = false;
        self.was_http = false;
    }

    /// Appends text. CR, LF and NUL are percent-encoded as in HAProxy, so that no rule can inject a line end.
    fn put(&mut self, text: &[u8]) -> TextRange {
        if text_end(text, 0) == text.len() {
            let start = self.text.len();
            self.text.extend_from_slice(text);
            return TextRange::new(start..self.text.len());
        }
        self.put_encoded(text, |byte| matches!(byte, b'\r' | b'\n' | 0))
    }

    /// Adds text with some bytes as `%XX`.
    fn put_encoded(&mut self, text: &[u8], encoded: impl Fn(u8) -> bool) -> TextRange {
        let start = self.text.len();
        let mut rest = text;
        while let Some(at) = rest.iter().position(|&byte| encoded(byte)) {
            let digit = |number: u8| b"0123456789ABCDEF"[usize::from(number)];
            self.text.extend_from_slice(&rest[..at]);
            self.text.extend_from_slice(&[b'%', digit(rest[at] >> 4), digit(rest[at] & 15)]);
            rest = &rest[at + 1..];
        }
        self.text.extend_from_slice(rest);
        TextRange::new(start..self.text.len())
    }

    #[inline]
    fn at(&self, range: TextRange) -> &[u8] {
        &self.text[range.range()]
    }

    // ---- for codecs: set the ranges first, then copy the whole text -----------------------------

    /// Sets the start line's ranges in the text that [`Self::take_text`] will copy.
    pub(crate) fn set_start_line(&mut self, word: Range<usize>, target: Range<usize>, status: u16) {
        self.method_or_reason = TextRange::new(word);
        self.target = TextRange::new(target);
        self.status = status;
    }

    /// Adds a header's ranges in the text that [`Self::take_text`] will copy.
    pub(crate) fn push_header(&mut self, name: Range<usize>, value: Range<usize>) {
        self.headers.push(Header { name: TextRange::new(name), value: TextRange::new(value) });
    }

    /// Copies the text that the ranges refer to, and lowercases the names. `folded`: some values contain line breaks,
    /// which become spaces.
    pub(crate) fn take_text(&mut self, text: &[u8], folded: bool) {
        self.text.clear();
        self.text.extend_from_slice(text);
        self.received = text.len() as u32;
        let text = &mut self.text[..];
        for header in &self.headers {
            make_lowercase(text, header.name.range());
            if folded {
                for byte in &mut text[header.value.range()] {
                    if matches!(byte, b'\r' | b'\n') {
                        *byte = b' ';
                    }
                }
            }
        }
    }

    /// Copies header lines with lowercase names. Each header must then be [registered](Self::push_header). `more` bytes
    /// are reserved in addition.
    pub(crate) fn take_lines(&mut self, lines: &[u8], version: Version, more: usize) {
        self.clear();
        self.version = version;
        self.text.reserve(lines.len() + more);
        self.text.extend_from_slice(lines);
        self.received = lines.len() as u32;
    }

    /// Appends parts that contain no line end, and returns their range.
    #[inline]
    pub(crate) fn put_parts(&mut self, parts: &[&[u8]]) -> Range<usize> {
        let start = self.text.len();
        parts.iter().for_each(|part| self.text.extend_from_slice(part));
        start..self.text.len()
    }

    /// The name and value of the header at `index`. Panics if it is out of range.
    pub(crate) fn header(&self, index: usize) -> (&[u8], &[u8]) {
        let header = self.headers[index];
        (self.at(header.name), self.at(header.value))
    }

    /// The size of the buffer, including text that edits have replaced.
    pub(crate) fn text_length(&self) -> usize {
        self.text.len()
    }

    /// Writes all headers as lines. Adjacent unmodified lines are copied in one piece.
    pub(crate) fn write_headers(&self, out: &mut Vec<u8>) {
        let mut run = 0..0;
        for &Header { name, value } in &self.headers {
            let (between, end) = (name.end as usize, value.end as usize);
            let untouched = name.end + 2 == value.start
                && self.text.get(between..between + 2) == Some(b": ")
                && self.text.get(end..end + 2) == Some(b"\r\n");
            if untouched && run.end == name.start as usize {
                run.end = end + 2;
                continue;
            }
            if !run.is_empty() {
                out.extend_from_slice(&self.text[run]);
            }
            run = 0..0;
            match untouched {
                true => run = name.start as usize..end + 2,
                false => write_header(self.at(name), self.at(value), out),
            }
        }
        out.extend_from_slice(&self.text[run]);
    }

    /// Removes the header at `index`.
    pub(crate) fn remove_at(&mut self, index: usize) {
        self.headers.remove(index);
    }

    // ---- start line ---------------------------------------------------------------------------

    /// The version in which it was received, or will be sent.
    pub fn version(&self) -> Version {
        self.version
    }

    pub fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// The method; empty for a response.
    pub fn method(&self) -> &[u8] {
        if self.status == 0 { self.at(self.method_or_reason) } else { b"" }
    }

    /// The method as received, before any [`Self::set_method`].
    pub fn original_method(&self) -> &[u8] {
        if self.original_method == TextRange::default() {
            self.method()
        } else {
            self.at(self.original_method)
        }
    }

    pub fn set_method(&mut self, method: &[u8]) {
        if self.original_method == TextRange::default() {
            self.original_method = self.method_or_reason;
        }
        self.method_or_reason = self.put(method);
    }

    /// The target as it was sent: `/a?b`, `http://host/a?b`, `*`, `host:443`.
    pub fn target(&self) -> &[u8] {
        self.at(self.target)
    }

    /// Sets the target. Spaces and control bytes, which would end it, are encoded.
    pub fn set_target(&mut self, target: &[u8]) {
        self.was_http |=
            self.target().get(..7).is_some_and(|it| it.eq_ignore_ascii_case(b"http://"));
        self.target = self.put_encoded(target, |byte| byte <= b' ' || byte == 0x7f);
    }

    /// Sets a target that servers get in full, including the scheme and host, as forward proxies require.
    pub fn set_whole_target(&mut self, target: &[u8]) {
        self.set_target(target);
        self.rewritten = true;
    }

    /// Whether [`Self::set_whole_target`] set the target.
    pub fn has_whole_target(&self) -> bool {
        self.rewritten
    }

    /// Whether an earlier target began with `http://`.
    pub(crate) fn was_http(&self) -> bool {
        self.was_http
    }

    /// The status of a response; 0 for a request.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// Sets the status and the reason phrase.
    pub fn set_status(&mut self, status: u16, reason: &[u8]) {
        self.status = status;
        self.method_or_reason = self.put(reason);
    }

    /// The reason phrase; empty for a request.
    pub fn reason(&self) -> &[u8] {
        if self.status == 0 { b"" } else { self.at(self.method_or_reason) }
    }

    // ---- the target's parts -------------------------------------------------------------------

    /// The target from its path on: without scheme and authority.
    pub fn path_and_query(&self) -> &[u8] {
        url::path_and_query(self.target())
    }

    /// The path, without the query.
    pub fn path(&self) -> &[u8] {
        url::path(self.target())
    }

    /// What follows the first `?`; `None` without one.
    pub fn query(&self) -> Option<&[u8]> {
        // A path keeps its query even if a rule has removed its leading slash.
        let all = self.target();
        all.iter().position(|&b| b == b'?').map(|at| &all[at + 1..])
    }

    // ---- headers -------------------------------------------------------------------------------

    pub fn len(&self) -> usize {
        self.headers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }

    /// The size in HAProxy's internal representation, by which HAProxy counts messages.
    pub fn size(&self) -> usize {
        let line = match self.status() {
            0 => self.method().len() + self.target().len(),
            _ => 3 + self.reason().len(),
        };
        let lengths = |Header { name, value }: &Header| {
            (name.end - name.start + value.end - value.start) as usize
        };
        let headers: usize = self.headers.iter().map(lengths).sum();
        21 + "HTTP/1.1".len() + line + headers
    }

    /// All headers in order, names in lower case.
    pub fn headers(&self) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> + ExactSizeIterator {
        self.headers.iter().map(|header| (self.at(header.name), self.at(header.value)))
    }

    /// The unsplit values of all headers with this name, ignoring case.
    #[inline]
    pub fn all<'a>(&'a self, name: &'a [u8]) -> impl DoubleEndedIterator<Item = &'a [u8]> {
        let named = self.headers.iter().filter(move |header| header.is_named(name, &self.text));
        named.map(|header| self.at(header.value))
    }

    /// The value of the first header with this name, ignoring case.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let header = self.headers.iter().find(|header| header.is_named(name, &self.text))?;
        Some(self.at(header.value))
    }

    /// Whether there is a header with this name.
    #[inline]
    pub fn has(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    /// Appends a header, with its name in lower case. Pseudo-headers such as `:authority` are ignored: among regular
    /// headers they make a message malformed in every version.
    pub fn add(&mut self, name: &[u8], value: &[u8]) {
        if name.starts_with(b":") {
            return;
        }
        // Store it as a line, like received headers, so that it can be written in one piece.
        self.text.reserve(name.len() + value.len() + ": \r\n".len());
        let name = self.put(name);
        self.text.extend_from_slice(b": ");
        let value = self.put(value);
        self.text.extend_from_slice(b"\r\n");
        make_lowercase(&mut self.text, name.range());
        self.headers.push(Header { name, value });
    }

    /// Removes all headers of that name, then adds one.
    pub fn set(&mut self, name: &[u8], value: &[u8]) {
        self.remove(name);
        self.add(name, value);
    }

    /// Removes all headers of that name; returns how many there were.
    pub fn remove(&mut self, name: &[u8]) -> usize {
        let before = self.headers.len();
        self.headers.retain(|header| !header.is_named(name, &self.text));
        before - self.headers.len()
    }

    /// Keeps the headers for which `keep` is true, and returns how many were removed.
    pub fn retain(&mut self, mut keep: impl FnMut(&[u8], &[u8]) -> bool) -> usize {
        let before = self.headers.len();
        let text = &self.text;
        self.headers.retain(|header| keep(&text[header.name.range()], &text[header.value.range()]));
        before - self.headers.len()
    }

    /// Makes sure that the server gets this request header as the proxy leaves it: removes the client's other
    /// [spellings](spelling) of it, and its name from the client's `Connection`, where it would make the next proxy drop
    /// the header. Whatever sets, changes or deletes a header for the configuration calls this. A response is unchanged.
    pub fn claim(&mut self, name: &[u8]) {
        self.claim_all(|other| spelling::is_same(other, name), name);
    }

    /// Removes the headers whose names match, and [claims](Self::claim) each name that matches with hyphens.
    pub fn remove_matching(&mut self, mut matches: impl FnMut(&[u8]) -> bool) {
        self.retain(|name, _| !matches(name));
        let mut hyphenated = Vec::new();
        let is_claimed = |name: &[u8]| {
            hyphenated.clear();
            hyphenated.extend(spelling::hyphenated(name));
            matches(&hyphenated)
        };
        self.claim_all(is_claimed, b"*");
    }

    /// The names that the client must not send as trailers either, which some servers merge with the headers. After
    /// [`Self::remove_matching`] these are all names: its pattern is gone when the trailers arrive.
    pub fn claimed(&self) -> &Names {
        &self.claimed
    }

    /// `own` is the configured spelling, which is kept, or `*` for a pattern.
    fn claim_all(&mut self, mut is_claimed: impl FnMut(&[u8]) -> bool, own: &[u8]) {
        if self.status != 0 {
            return;
        }
        self.claimed.insert(own);
        for index in (0..self.headers.len()).rev() {
            if self.headers[index].name.start >= self.received {
                continue;
            }
            let (name, value) = self.header(index);
            if is_claimed(name) && !name.eq_ignore_ascii_case(own) {
                self.remove_at(index);
            } else if name == b"connection" {
                // `upgrade` asks for a tunnel, also if a rule has rewritten `Upgrade`.
                let mut is_kept =
                    |word: &[u8]| word.eq_ignore_ascii_case(b"upgrade") || !is_claimed(word);
                if list::words(value).all(&mut is_kept) {
                    continue;
                }
                let rest: Vec<_> = list::words(value).filter(|word| is_kept(word)).collect();
                let rest = rest.join(&b", "[..]);
                if rest.is_empty() { self.remove_at(index) } else { self.replace(index, &rest) }
            }
        }
    }

    /// Replaces the value of the header at `index`.
    pub fn replace(&mut self, index: usize, value: &[u8]) {
        let value = self.put(value);
        if let Some(header) = self.headers.get_mut(index) {
            header.value = value;
        }
    }
}

/// Writes one header as a line.
pub(crate) fn write_header(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(name);
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uppercase_letters_in_the_range_are_changed() {
        for byte in 0..=u8::MAX {
            for part in (0..3).flat_map(|start| (start..=20).map(move |end| start..end)) {
                let (mut text, mut expected) = ([byte; 20], [byte; 20]);
                expected[part.clone()].make_ascii_lowercase();
                make_lowercase(&mut text, part);
                assert_eq!(text, expected);
            }
        }
    }

    #[test]
    fn edits_cannot_inject_a_line_end() {
        let mut head = Head::request(b"GET", b"/", Version::Http11);
        head.set_target(b"/a b\r\nX: y\x7f");
        head.add(b"X-Path", b"a\r\nSet-Cookie: b\0");
        head.replace(0, b"c\nd");
        head.add(b"x", b"e\rf");
        assert_eq!(head.target(), b"/a%20b%0D%0AX:%20y%7F");
        assert_eq!(head.get(b"x-path"), Some(&b"c%0Ad"[..]));
        assert_eq!(head.get(b"x"), Some(&b"e%0Df"[..]));
        head.set_status(200, b"a\nb");
        assert_eq!(head.reason(), b"a%0Ab");
        assert!(head.has(b"X-Path") && head.all(b"X").count() == 1);
    }
}
