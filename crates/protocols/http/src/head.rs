//! The head of a message in any HTTP version: a start line and ordered headers.
//!
//! All text is in one buffer, and the start line and headers are ranges in it. An edit appends the new text and
//! updates the range, so nothing is copied twice and a header needs no allocation. Names are lowercase.

use std::cell::RefCell;
use std::ops::Range;

use crate::h1::text_end;
use crate::spelling::{self, Names};
use crate::{list, url};

/// A version of HTTP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    /// HTTP/1.0
    Http10,
    /// HTTP/1.1
    #[default]
    Http11,
    /// HTTP/2
    Http2,
    /// HTTP/3
    Http3,
}

impl Version {
    /// As logs, scripts and applications see it.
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

/// A place in the buffer.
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
struct Field {
    name: TextRange,
    value: TextRange,
}

impl Field {
    /// Whether it has this name, in any case. Most names differ in length, and most callers write lower case.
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

/// So many heads that nobody needs any more a thread keeps for the next messages.
const SPARE: usize = 256;

thread_local! {
    static SPARES: RefCell<Vec<Head>> = const { RefCell::new(Vec::new()) };
}

/// The head of a request or a response.
#[derive(Clone, Debug, Default)]
pub struct Head {
    text: Vec<u8>,
    fields: Vec<Field>,
    /// So many bytes of `text` were received. A header whose name lies behind them was added by the proxy.
    received: u32,
    claimed: Names,
    version: Version,
    /// Method of a request, reason of a response.
    word: TextRange,
    /// The method before a rule changed it; empty if none has.
    asked: TextRange,
    /// Target of a request.
    target: TextRange,
    /// A rule wrote the target: servers of HTTP/1 get it as it stands.
    rewritten: bool,
    /// An earlier target began with `http://`.
    was_http: bool,
    /// Status of a response, 0 for a request.
    status: u16,
}

impl Head {
    /// An empty head, with the memory of one that was [given back](Self::give_back) on this thread.
    pub fn spare() -> Self {
        // A thread that ends has none any more.
        SPARES.try_with(|spares| spares.borrow_mut().pop()).ok().flatten().unwrap_or_default()
    }

    /// Nobody needs it any more.
    pub fn give_back(mut self) {
        self.clear();
        let _ = SPARES.try_with(|spares| {
            let mut spares = spares.borrow_mut();
            if spares.len() < SPARE && self.text.capacity() > 0 {
                spares.push(self);
            }
        });
    }

    /// A request without fields.
    pub fn request(method: &[u8], target: &[u8], version: Version) -> Self {
        let mut head = Self::default();
        head.begin_request(method, target, version);
        head
    }

    /// A response without fields.
    pub fn response(status: u16, reason: &[u8], version: Version) -> Self {
        let mut head = Self::default();
        head.begin_response(status, reason, version);
        head
    }

    /// Makes this a request without fields; the memory is used again.
    pub fn begin_request(&mut self, method: &[u8], target: &[u8], version: Version) {
        self.clear();
        self.version = version;
        self.word = self.put(method);
        self.target = self.put(target);
    }

    /// Makes this a response without fields; the memory is used again.
    pub fn begin_response(&mut self, status: u16, reason: &[u8], version: Version) {
        self.clear();
        self.version = version;
        self.status = status;
        self.word = self.put(reason);
    }

    /// Forgets everything but the memory.
    pub fn clear(&mut self) {
        self.text.clear();
        self.fields.clear();
        self.received = 0;
        self.claimed.clear();
        self.status = 0;
        self.word = TextRange::default();
        self.asked = TextRange::default();
        self.target = TextRange::default();
        self.rewritten = false;
        self.was_http = false;
    }

    /// Adds text. Whatever a rule made of a client's bytes, it cannot end a line: CR, LF and NUL
    /// are encoded, as HAProxy does.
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
    fn at(&self, place: TextRange) -> &[u8] {
        &self.text[place.range()]
    }

    // ---- for codecs: places in the input first, then all its text at once -----------------------

    /// The start line of a text that [`Self::take_text`] brings.
    pub(crate) fn place_start(&mut self, word: Range<usize>, target: Range<usize>, status: u16) {
        self.word = TextRange::new(word);
        self.target = TextRange::new(target);
        self.status = status;
    }

    /// One more field of a text that [`Self::take_text`] brings.
    pub(crate) fn place_field(&mut self, name: Range<usize>, value: Range<usize>) {
        self.fields.push(Field { name: TextRange::new(name), value: TextRange::new(value) });
    }

    /// Takes the text over in which the places lie, and puts names into lower case. `folded`: some
    /// values hold line breaks, which become spaces.
    pub(crate) fn take_text(&mut self, text: &[u8], folded: bool) {
        self.text.clear();
        self.text.extend_from_slice(text);
        self.received = text.len() as u32;
        let text = &mut self.text[..];
        for field in &self.fields {
            make_lowercase(text, field.name.range());
            if folded {
                for byte in &mut text[field.value.range()] {
                    if matches!(byte, b'\r' | b'\n') {
                        *byte = b' ';
                    }
                }
            }
        }
    }

    /// Takes fields over that stand in lines, names in lower case, but only their text: each of them is to be
    /// [placed](Self::place_field). `more`: so many bytes are expected besides.
    pub(crate) fn take_lines(&mut self, lines: &[u8], version: Version, more: usize) {
        self.clear();
        self.version = version;
        self.text.reserve(lines.len() + more);
        self.text.extend_from_slice(lines);
        self.received = lines.len() as u32;
    }

    /// Adds text that ends no line, made of these parts; returns where it stands.
    #[inline]
    pub(crate) fn put_parts(&mut self, parts: &[&[u8]]) -> Range<usize> {
        let start = self.text.len();
        parts.iter().for_each(|part| self.text.extend_from_slice(part));
        start..self.text.len()
    }

    /// Name and value of the field at `index`, which must be there.
    pub(crate) fn field(&self, index: usize) -> (&[u8], &[u8]) {
        let field = self.fields[index];
        (self.at(field.name), self.at(field.value))
    }

    /// Bytes of text, with what edits have left behind.
    pub(crate) fn text_length(&self) -> usize {
        self.text.len()
    }

    /// Writes all fields as lines. Lines that still stand in the buffer as they came, one after the
    /// other, are copied in one piece.
    pub(crate) fn write_fields(&self, out: &mut Vec<u8>) {
        let mut piece = 0..0;
        for &Field { name, value } in &self.fields {
            let (between, end) = (name.end as usize, value.end as usize);
            let untouched = name.end + 2 == value.start
                && self.text.get(between..between + 2) == Some(b": ")
                && self.text.get(end..end + 2) == Some(b"\r\n");
            if untouched && piece.end == name.start as usize {
                piece.end = end + 2;
                continue;
            }
            if !piece.is_empty() {
                out.extend_from_slice(&self.text[piece]);
            }
            piece = 0..0;
            match untouched {
                true => piece = name.start as usize..end + 2,
                false => write_field(self.at(name), self.at(value), out),
            }
        }
        out.extend_from_slice(&self.text[piece]);
    }

    /// Removes the field at `index`.
    pub(crate) fn remove_at(&mut self, index: usize) {
        self.fields.remove(index);
    }

    // ---- start line ---------------------------------------------------------------------------

    /// The version that it came in, or that it is to go out in.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Sets the version.
    pub fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// `GET` and the like; empty for a response.
    pub fn method(&self) -> &[u8] {
        if self.status == 0 { self.at(self.word) } else { b"" }
    }

    /// The method that it came with, whatever [`Self::set_method`] has made of it.
    pub fn original_method(&self) -> &[u8] {
        if self.asked == TextRange::default() { self.method() } else { self.at(self.asked) }
    }

    /// Sets the method.
    pub fn set_method(&mut self, method: &[u8]) {
        if self.asked == TextRange::default() {
            self.asked = self.word;
        }
        self.word = self.put(method);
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

    /// Sets the target, and servers get all of it, also the scheme and host that HTTP/1 leaves to `Host`:
    /// forward proxies want them.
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

    /// Sets status and reason.
    pub fn set_status(&mut self, status: u16, reason: &[u8]) {
        self.status = status;
        self.word = self.put(reason);
    }

    /// The reason of a response.
    pub fn reason(&self) -> &[u8] {
        if self.status == 0 { b"" } else { self.at(self.word) }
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
        // Also a path that a rule has left without its first slash has its query.
        let all = self.target();
        all.iter().position(|&b| b == b'?').map(|at| &all[at + 1..])
    }

    // ---- fields -------------------------------------------------------------------------------

    /// How many fields there are.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Whether there is no field.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// How many bytes it takes in HAProxy's memory, by which HAProxy counts messages.
    pub fn size(&self) -> usize {
        let line = match self.status() {
            0 => self.method().len() + self.target().len(),
            _ => 3 + self.reason().len(),
        };
        let lengths = |Field { name, value }: &Field| {
            (name.end - name.start + value.end - value.start) as usize
        };
        let fields: usize = self.fields.iter().map(lengths).sum();
        21 + "HTTP/1.1".len() + line + fields
    }

    /// All fields in order, names in lower case.
    pub fn fields(&self) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> + ExactSizeIterator {
        self.fields.iter().map(|field| (self.at(field.name), self.at(field.value)))
    }

    /// The values of all fields of that name (in any case), each as it stands.
    #[inline]
    pub fn all<'a>(&'a self, name: &'a [u8]) -> impl DoubleEndedIterator<Item = &'a [u8]> {
        let named = self.fields.iter().filter(move |field| field.is_named(name, &self.text));
        named.map(|field| self.at(field.value))
    }

    /// The first field of that name, in any case.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let field = self.fields.iter().find(|field| field.is_named(name, &self.text))?;
        Some(self.at(field.value))
    }

    /// Whether a field of that name is there.
    #[inline]
    pub fn has(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    /// Adds a field at the end. The name is put into lower case. `:authority` and its kin are left out: among the fields
    /// they make a message malformed in every version.
    pub fn add(&mut self, name: &[u8], value: &[u8]) {
        if name.starts_with(b":") {
            return;
        }
        // In a line, as most fields come: it can be written in one piece.
        self.text.reserve(name.len() + value.len() + ": \r\n".len());
        let name = self.put(name);
        self.text.extend_from_slice(b": ");
        let value = self.put(value);
        self.text.extend_from_slice(b"\r\n");
        make_lowercase(&mut self.text, name.range());
        self.fields.push(Field { name, value });
    }

    /// Removes all fields of that name, then adds one.
    pub fn set(&mut self, name: &[u8], value: &[u8]) {
        self.remove(name);
        self.add(name, value);
    }

    /// Removes all fields of that name; returns how many there were.
    pub fn remove(&mut self, name: &[u8]) -> usize {
        let before = self.fields.len();
        self.fields.retain(|field| !field.is_named(name, &self.text));
        before - self.fields.len()
    }

    /// Keeps the fields of which `keep` says so; returns how many went.
    pub fn retain(&mut self, mut keep: impl FnMut(&[u8], &[u8]) -> bool) -> usize {
        let before = self.fields.len();
        let text = &self.text;
        self.fields.retain(|field| keep(&text[field.name.range()], &text[field.value.range()]));
        before - self.fields.len()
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

    /// `own` is the spelling of the configuration, which stays, or `*` for a pattern.
    fn claim_all(&mut self, mut is_claimed: impl FnMut(&[u8]) -> bool, own: &[u8]) {
        if self.status != 0 {
            return;
        }
        self.claimed.insert(own);
        for index in (0..self.fields.len()).rev() {
            if self.fields[index].name.start >= self.received {
                continue;
            }
            let (name, value) = self.field(index);
            if is_claimed(name) && !name.eq_ignore_ascii_case(own) {
                self.remove_at(index);
            } else if name == b"connection" {
                // `upgrade` asks for a tunnel, also if a rule has rewritten `Upgrade`.
                let mut stays =
                    |word: &[u8]| word.eq_ignore_ascii_case(b"upgrade") || !is_claimed(word);
                if list::words(value).all(&mut stays) {
                    continue;
                }
                let rest: Vec<_> = list::words(value).filter(|word| stays(word)).collect();
                let rest = rest.join(&b", "[..]);
                if rest.is_empty() { self.remove_at(index) } else { self.replace(index, &rest) }
            }
        }
    }

    /// Gives the field at `index` another value.
    pub fn replace(&mut self, index: usize, value: &[u8]) {
        let value = self.put(value);
        if let Some(field) = self.fields.get_mut(index) {
            field.value = value;
        }
    }
}

/// Writes one field as a line.
pub(crate) fn write_field(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(name);
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_capitals_of_a_part_become_lower_case() {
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
    fn no_edit_ends_a_line() {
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
