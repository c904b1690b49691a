//! Reads the files that people edit: configurations, lists, maps, PEM files, scripts, tokens.
//!
//! ```text
//!  file ──► read_file ──► bytes ──► decode ──► text
//!           size limit      │       byte order mark, UTF-16, NUL
//!                           └─► binary content: response bodies, OCSP responses
//! ```
//!
//! The two steps are separate because only the keyword that names a file knows whether it is text.
#![forbid(unsafe_code)]

use std::fs::File;
use std::io::{self, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The size limit for one file, in bytes.
pub const MAX_BYTES: u64 = 256 << 20;

/// Reads a whole file as it is. One that is too large is refused without reading it.
///
/// # Errors
/// The system's error, or [`io::ErrorKind::FileTooLarge`] above [`MAX_BYTES`].
pub fn read_file(file: &File) -> io::Result<Vec<u8>> {
    read_limited(file, file.metadata()?.len(), MAX_BYTES)
}

/// Reads a stream of unknown length, such as standard input, as it is.
///
/// # Errors
/// As [`read_file`].
pub fn read_stream(stream: impl Read) -> io::Result<Vec<u8>> {
    read_limited(stream, 0, MAX_BYTES)
}

fn read_limited(source: impl Read, expected: u64, limit: u64) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::new(io::ErrorKind::FileTooLarge, TooLarge);
    if expected > limit {
        return Err(too_large());
    }
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(expected as usize)?;
    source.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(too_large());
    }
    Ok(bytes)
}

/// The text of a file. A byte order mark is dropped, and UTF-16 with one becomes UTF-8. All other bytes pass unchanged,
/// so a password in Latin-1 keeps its bytes.
///
/// # Errors
/// The text contains a NUL byte.
pub fn decode(bytes: &[u8]) -> Result<Vec<u8>, NulByte> {
    let mut text = Vec::with_capacity(bytes.len());
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(bytes)
        .read_to_end(&mut text)
        .expect("reading from a slice does not fail");
    if !text.contains(&0) {
        return Ok(text);
    }
    let offset = text.iter().take_while(|byte| **byte != 0).count();
    Err(NulByte { text, offset })
}

/// A file exceeds [`MAX_BYTES`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("it is larger than {} MiB, the limit for one file", MAX_BYTES >> 20)]
pub struct TooLarge;

/// A text file contains a NUL byte.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {} contains a NUL byte; {}", self.line(), Self::ADVICE)]
pub struct NulByte {
    text: Vec<u8>,
    offset: usize,
}

impl NulByte {
    /// The likely causes and the fix.
    pub const ADVICE: &str = "the file may be UTF-16 without a byte order mark, binary or damaged: \
                              save it as UTF-8";

    /// The line of the first NUL byte, counted from 1.
    #[must_use]
    pub fn line(&self) -> usize {
        1 + self.before().iter().filter(|byte| **byte == b'\n').count()
    }

    /// The text before the first NUL byte.
    #[must_use]
    pub fn before(&self) -> &[u8] {
        &self.text[..self.offset]
    }

    /// Everything that was decoded, for formats in which only the first part is text.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.text
    }
}

/// Without the text, which may be a private key.
impl std::fmt::Debug for NulByte {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NulByte").field("line", &self.line()).finish_non_exhaustive()
    }
}

impl From<NulByte> for io::Error {
    fn from(error: NulByte) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "köln.example\r\n😀 x\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_dropped() {
        for text in [TEXT.repeat(2000).as_str(), TEXT, "a", ""] {
            let marked = format!("\u{feff}{text}");
            let (little, big) =
                (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for bytes in [marked.into_bytes(), little, big] {
                assert_eq!(decode(&bytes).unwrap(), text.as_bytes());
            }
        }
    }

    #[test]
    fn other_bytes_pass_unchanged() {
        for bytes in [TEXT.as_bytes(), b"k\xf6ln\n", b"\xff", b"a\xef\xbb\xbf", b""] {
            assert_eq!(decode(bytes).unwrap(), bytes);
        }
        assert_eq!(decode(b"\xef\xbb\xbfk\xf6ln").unwrap(), b"k\xf6ln");
    }

    #[test]
    fn a_nul_byte_is_reported_with_its_line() {
        let error = decode(b"\xef\xbb\xbfa\nb\nc\0d\n\0").unwrap_err();
        assert_eq!((error.line(), error.before()), (3, &b"a\nb\nc"[..]));
        assert_eq!(error.into_bytes(), b"a\nb\nc\0d\n\0");
        let message = decode(&utf16(TEXT, u16::to_le_bytes)).unwrap_err().to_string();
        assert!(message.starts_with("line 1 contains a NUL byte") && message.contains("UTF-16"));
    }

    #[test]
    fn the_limit_is_the_last_size_that_is_read() {
        assert_eq!(read_limited(&b"1234"[..], 4, 4).unwrap(), b"1234");
        let endless = read_limited(io::repeat(b'a'), 0, 4).unwrap_err();
        assert_eq!(endless.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_file_above_the_limit_is_not_read() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(MAX_BYTES + 1).unwrap();
        let message = read_file(&file).unwrap_err().to_string();
        assert_eq!(message, "it is larger than 256 MiB, the limit for one file");
        assert_eq!(io::Seek::stream_position(&mut &file).unwrap(), 0);
    }
}
