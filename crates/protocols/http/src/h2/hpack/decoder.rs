//! Decodes header blocks and maintains the dynamic table.

use std::collections::VecDeque;
use std::ops::Range;

use super::{STATIC_TABLE, huffman};

/// The block is invalid. Later blocks cannot be decoded, so the connection must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecodeError;

/// The size that each table entry counts in addition to its name and value (4.1).
const OVERHEAD: usize = 32;
/// A block that wastes this many times the head size limit is treated as an attack.
const MAX_WASTE_FACTOR: usize = 8;
/// The separator and the terminator of an HTTP/1 header line.
const COLON: &[u8] = b": ";
const END: &[u8] = b"\r\n";
const LINE_OVERHEAD: usize = COLON.len() + END.len();
/// Headers with this name are joined into one, with the separator between their values.
const COOKIE: &[u8] = b"cookie";
const SEPARATOR: &[u8] = b"; ";

/// Decoded headers, as ranges in one buffer of HTTP/1 header lines. A head can copy them all at once.
#[derive(Debug, Default)]
pub(crate) struct HeaderList {
    text: Vec<u8>,
    ranges: Vec<(Range<usize>, Range<usize>)>,
    /// The limits for the text, in bytes, and for the number of headers.
    limits: (usize, usize),
    /// A limit was exceeded.
    pub overflow: bool,
    /// How many of the headers are cookies.
    cookies: usize,
    /// The bytes that were copied and discarded: a short block can reference long headers repeatedly.
    wasted: usize,
}

impl HeaderList {
    /// Clears the list and sets its limits. The memory is kept.
    pub(crate) fn restart(&mut self, bytes: usize, count: usize) {
        self.text.clear();
        self.ranges.clear();
        self.limits = (bytes, count);
        (self.overflow, self.cookies, self.wasted) = (false, 0, 0);
    }

    /// Names and values in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        self.ranges().map(|(name, value)| (&self.text[name], &self.text[value]))
    }

    /// All headers, one per line.
    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// The ranges of the names and values in the text.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Range<usize>, Range<usize>)> + Clone {
        self.ranges.iter().cloned()
    }

    /// Adds a header. `write` appends the name, calls [`end_name`], appends the value, and returns the end of the name.
    pub(crate) fn add<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<usize, E>,
    ) -> Result<(), E> {
        let start = self.text.len();
        let middle = write(&mut self.text)?;
        self.text.extend_from_slice(END);
        self.end_header(start, middle);
        Ok(())
    }

    /// Records the header line that starts at `start` and whose name ends at `middle`.
    fn end_header(&mut self, start: usize, middle: usize) {
        let line_overhead = (self.ranges.len() + 1) * LINE_OVERHEAD;
        // Cookies count as the single header that they are joined into.
        let cookies = self.cookies + usize::from(&self.text[start..middle] == COOKIE);
        let saved = cookies.saturating_sub(1) * (COOKIE.len() - SEPARATOR.len());
        if self.ranges.len() >= self.limits.1
            || self.text.len() - line_overhead - saved > self.limits.0
        {
            self.overflow = true;
            self.wasted += self.text.len() - start;
            self.text.truncate(start);
        } else {
            let value = middle + COLON.len()..self.text.len() - END.len();
            self.ranges.push((start..middle, value));
            self.cookies = cookies;
        }
    }
}

/// Appends the separator after a name, and returns the end of the name.
pub(crate) fn end_name(text: &mut Vec<u8>) -> usize {
    let middle = text.len();
    text.extend_from_slice(COLON);
    middle
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Where its line begins in [`Decoder::lines`].
    start: usize,
    length: usize,
    /// Where the name ends.
    middle: usize,
}

#[derive(Debug)]
pub(in crate::h2) struct Decoder {
    /// Newest first.
    table: VecDeque<Entry>,
    /// The text of all entries, oldest first, after that of some evicted ones. Some servers insert the same headers
    /// with each response, so an entry must not cost an allocation.
    lines: Vec<u8>,
    /// The table's size in bytes.
    size: usize,
    /// The current size limit.
    max_size: usize,
    /// The size limit in our settings. The peer may choose a lower one.
    size_limit: usize,
}

impl Decoder {
    /// `size_limit`: `SETTINGS_HEADER_TABLE_SIZE`
    pub(in crate::h2) fn new(size_limit: usize) -> Self {
        Self {
            table: VecDeque::new(),
            lines: Vec::new(),
            size: 0,
            max_size: size_limit,
            size_limit,
        }
    }

    /// Decodes a complete block.
    pub(in crate::h2) fn read(
        &mut self,
        block: &[u8],
        out: &mut HeaderList,
    ) -> Result<(), DecodeError> {
        let mut input = block;
        let mut has_headers = false;
        while let Some(&first) = input.first() {
            match first {
                0x80.. => {
                    let number = integer(&mut input, 7)?;
                    if out.overflow && self.has_index(number) {
                        // The header is discarded, so one input byte must not cause a long copy.
                        continue;
                    }
                    let start = out.text.len();
                    let (line, middle) = self.line(number).ok_or(DecodeError)?;
                    out.text.extend_from_slice(line);
                    out.end_header(start, start + middle);
                }
                0x40.. => self.literal(&mut input, 6, true, out)?,
                0x20.. => {
                    // A table size update is valid only at the start of a block (4.2).
                    let max_size = integer(&mut input, 5)?;
                    if has_headers || max_size > self.size_limit {
                        return Err(DecodeError);
                    }
                    self.max_size = max_size;
                    self.shrink(max_size);
                    continue;
                }
                _ => self.literal(&mut input, 4, false, out)?,
            }
            if out.wasted / MAX_WASTE_FACTOR > out.limits.0 {
                return Err(DecodeError);
            }
            has_headers = true;
        }
        Ok(())
    }

    fn literal(
        &mut self,
        input: &mut &[u8],
        bits: u32,
        insert: bool,
        out: &mut HeaderList,
    ) -> Result<(), DecodeError> {
        let start = out.text.len();
        match integer(input, bits)? {
            0 => string(input, 7, &mut out.text)?,
            number => {
                let (line, middle) = self.line(number).ok_or(DecodeError)?;
                out.text.extend_from_slice(&line[..middle]);
            }
        }
        let middle = end_name(&mut out.text);
        string(input, 7, &mut out.text)?;
        out.text.extend_from_slice(END);
        if insert {
            self.insert(&out.text[start..], middle - start);
        }
        out.end_header(start, middle);
        Ok(())
    }

    fn has_index(&self, number: usize) -> bool {
        (1..=STATIC_TABLE.len() + self.table.len()).contains(&number)
    }

    /// The header line at this index, and the end of its name.
    fn line(&self, number: usize) -> Option<(&[u8], usize)> {
        let index = number.checked_sub(1)?;
        if let Some((name, _, line)) = STATIC_TABLE.get(index) {
            return Some((line.as_bytes(), name.len()));
        }
        let entry = self.table.get(index - STATIC_TABLE.len())?;
        Some((&self.lines[entry.start..][..entry.length], entry.middle))
    }

    /// Inserts a header line into the table. One that is larger than the whole table empties it (4.4).
    fn insert(&mut self, text: &[u8], middle: usize) {
        let size = text.len() - LINE_OVERHEAD + OVERHEAD;
        self.shrink(self.max_size.saturating_sub(size));
        if size <= self.max_size {
            self.size += size;
            self.compact();
            self.table.push_front(Entry { start: self.lines.len(), length: text.len(), middle });
            self.lines.extend_from_slice(text);
        }
    }

    /// Drops the text of evicted entries once it exceeds a quarter of the buffer.
    fn compact(&mut self) {
        let evicted = self.table.back().map_or(self.lines.len(), |oldest| oldest.start);
        if evicted > self.lines.len() / 4 {
            self.lines.drain(..evicted);
            self.table.iter_mut().for_each(|entry| entry.start -= evicted);
        }
    }

    fn shrink(&mut self, max_size: usize) {
        while self.size > max_size
            && let Some(oldest) = self.table.pop_back()
        {
            self.size -= oldest.length - LINE_OVERHEAD + OVERHEAD;
        }
    }
}

/// Decodes an integer with a prefix of `bits` bits (5.1).
pub(crate) fn integer(input: &mut &[u8], bits: u32) -> Result<usize, DecodeError> {
    let mask = (1_usize << bits) - 1;
    let (&first, mut rest) = input.split_first().ok_or(DecodeError)?;
    let mut value = usize::from(first) & mask;
    if value == mask {
        // Four more bytes are enough for any value that we accept.
        for shift in [0, 7, 14, 21, 28] {
            let (&byte, after) = rest.split_first().filter(|_| shift < 28).ok_or(DecodeError)?;
            rest = after;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
    }
    *input = rest;
    Ok(value)
}

/// Decodes a string literal (5.2) whose length has a prefix of `bits` bits. The bit before them is the Huffman flag.
pub(crate) fn string(input: &mut &[u8], bits: u32, out: &mut Vec<u8>) -> Result<(), DecodeError> {
    let is_huffman = input.first().is_some_and(|first| first & 1 << bits != 0);
    let length = integer(input, bits)?;
    let (text, rest) = input.split_at_checked(length).ok_or(DecodeError)?;
    *input = rest;
    match is_huffman {
        true => huffman::decode(text, out).ok_or(DecodeError)?,
        false => out.extend_from_slice(text),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{huffman::tests::encode, write, write_integer};
    use super::*;

    fn read(decoder: &mut Decoder, block: &[u8]) -> Result<String, DecodeError> {
        let mut headers = HeaderList::default();
        headers.restart(65536, 100);
        decoder.read(block, &mut headers)?;
        let lines: Vec<_> =
            headers.iter().map(|(name, value)| [name, b"=", value].concat()).collect();
        Ok(String::from_utf8(lines.join(&b' ')).unwrap())
    }

    #[test]
    fn integers_match_the_rfc_examples() {
        // C.1: 10 and 1337 with a 5-bit prefix, 42 with an 8-bit prefix.
        for (value, bits, bytes) in [(10, 5, &[10][..]), (1337, 5, &[31, 154, 10]), (42, 8, &[42])]
        {
            let mut out = Vec::new();
            write_integer(0, bits, value, &mut out);
            assert_eq!(out, bytes);
            assert_eq!(integer(&mut &out[..], bits), Ok(value));
        }
        assert_eq!(integer(&mut &[31, 0xff, 0xff, 0xff, 0xff, 0][..], 5), Err(DecodeError));
        assert_eq!(integer(&mut &[31, 0x80][..], 5), Err(DecodeError), "truncated");
    }

    #[test]
    fn later_requests_use_the_dynamic_table() {
        // As in C.3 and C.4, for the host of this test.
        for is_huffman in [false, true] {
            let text = |text: &[u8]| {
                let (flag, text) =
                    if is_huffman { (0x80, encode(text)) } else { (0, text.to_vec()) };
                let mut out = Vec::new();
                write_integer(flag, 7, text.len(), &mut out);
                [out, text].concat()
            };
            let mut decoder = Decoder::new(4096);
            let first = [&[0x82, 0x86, 0x84, 0x41][..], &text(b"a.example")].concat();
            let line = ":method=GET :scheme=http :path=/ :authority=a.example";
            assert_eq!(read(&mut decoder, &first).unwrap(), line);
            assert_eq!((decoder.size, decoder.table.len()), (10 + 9 + 32, 1));
            let second = [&[0x82, 0x86, 0x84, 0xbe, 0x58][..], &text(b"no-cache")].concat();
            assert_eq!(
                read(&mut decoder, &second).unwrap(),
                format!("{line} cache-control=no-cache")
            );
            let third = [&[0x82, 0x87, 0x85, 0xbf, 0x40][..], &text(b"own"), &text(b"x")].concat();
            assert_eq!(
                read(&mut decoder, &third).unwrap(),
                ":method=GET :scheme=https :path=/index.html :authority=a.example own=x"
            );
            assert_eq!(decoder.table.len(), 3);
        }
    }

    #[test]
    fn full_table_evicts_the_oldest_entries() {
        let mut decoder = Decoder::new(80);
        let entry = |name: u8| [0x40, 1, name, 1, b'1'];
        for name in *b"abc" {
            read(&mut decoder, &entry(name)).unwrap();
        }
        // Two entries of 34 bytes fit.
        assert_eq!(read(&mut decoder, &[0xbe, 0xbf]).unwrap(), "c=1 b=1");
        assert_eq!(read(&mut decoder, &[0xc0]), Err(DecodeError));
        assert_eq!(read(&mut decoder, &[0x20 | 30, 0xbe]), Err(DecodeError), "a smaller table");
        assert_eq!(
            read(&mut decoder, &[0x20 | 31, 80 - 31 + 1]),
            Err(DecodeError),
            "a table above the limit"
        );
        assert_eq!(read(&mut decoder, &[0x82, 0x20]), Err(DecodeError), "in the middle of a block");
        assert_eq!(read(&mut decoder, &[0x80]), Err(DecodeError), "index 0");
    }

    #[test]
    fn repeated_inserts_keep_the_buffer_small() {
        let mut decoder = Decoder::new(200);
        for number in 0..1000 {
            let value = number.to_string();
            let block = [&[0x40, 1, b'n', value.len() as u8], value.as_bytes()].concat();
            read(&mut decoder, &block).unwrap();
            if number >= 4 {
                let wanted = format!("n={number} n={}", number - 4);
                assert_eq!(read(&mut decoder, &[0x80 | 62, 0x80 | 66]).unwrap(), wanted);
            }
        }
        assert!(decoder.lines.len() < 100);
    }

    #[test]
    fn oversized_headers_are_dropped_but_still_indexed() {
        let mut decoder = Decoder::new(4096);
        let mut headers = HeaderList::default();
        headers.restart(10, 2);
        decoder.read(b"\x40\x01a\x0a0123456789\x40\x01b\x012", &mut headers).unwrap();
        assert!(headers.overflow);
        assert_eq!(read(&mut decoder, &[0xbe, 0xbf]).unwrap(), "b=2 a=0123456789");
    }

    /// Each of these headers takes two bytes in the block and four thousand in the head.
    #[test]
    fn short_block_cannot_cause_unbounded_copying() {
        let mut decoder = Decoder::new(4096);
        let mut first = vec![0x40];
        write_integer(0, 7, 4000, &mut first);
        first.extend(std::iter::repeat_n(b'a', 4000));
        first.push(0);
        read(&mut decoder, &first).unwrap();
        let mut headers = HeaderList::default();
        headers.restart(15_360, 100);
        assert_eq!(decoder.read(&[0x7e, 0].repeat(15), &mut headers), Ok(()));
        assert!(headers.overflow);
        assert_eq!(decoder.read(&[0x7e, 0].repeat(30_000), &mut headers), Err(DecodeError));
    }

    #[test]
    fn encoded_headers_round_trip() {
        let mut block = Vec::new();
        let headers = [
            (":status", "304"),
            (":status", "299"),
            (":path", "/index.html"),
            (":authority", ""),
            ("accept-encoding", "gzip, deflate"),
            ("www-authenticate", "a"),
            ("x-own", ""),
        ];
        headers
            .iter()
            .for_each(|(name, value)| write(name.as_bytes(), value.as_bytes(), &mut block));
        assert_eq!(block[0], 0x8b);
        let lines: Vec<_> = headers.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(read(&mut Decoder::new(0), &block).unwrap(), lines.join(" "));
    }
}
