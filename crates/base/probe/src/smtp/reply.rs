//! Incremental parser for SMTP replies (RFC 5321 §4.2): lines of a code and a text, all but the
//! last with a hyphen between them.

/// Maximum length of a line in bytes; RFC 5321 §4.5.3.1.5 allows 512.
const MAX_LINE: usize = 4096;
/// Maximum number of lines in a reply.
const MAX_LINES: usize = 256;

/// Why input is not a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// A line without a code, or with a different code than the lines before it.
    #[error("not SMTP")]
    Line,
    /// A line or a reply that does not end.
    #[error("an unterminated reply")]
    TooLong,
}

/// Parses the codes of replies. Their text is dropped: it must not reach logs. Stores at most a line.
#[derive(Debug, Default)]
pub struct ReplyReader {
    /// Unparsed input.
    rest: Vec<u8>,
    /// The code of the incomplete reply, and its number of lines.
    partial: Option<(u16, usize)>,
}

impl ReplyReader {
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
    }

    /// The next reply, when it is complete.
    ///
    /// # Errors
    /// The input is not SMTP. Do not call this again after an error.
    pub fn reply(&mut self) -> Result<Option<u16>, Malformed> {
        while let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
            if end > MAX_LINE {
                return Err(Malformed::TooLong);
            }
            let line: Vec<u8> = self.rest.drain(..=end).collect();
            let line = line.strip_suffix(b"\n").unwrap_or(&line);
            if let Some(reply) = self.line(line.strip_suffix(b"\r").unwrap_or(line))? {
                return Ok(Some(reply));
            }
        }
        if self.rest.len() > MAX_LINE { Err(Malformed::TooLong) } else { Ok(None) }
    }

    fn line(&mut self, line: &[u8]) -> Result<Option<u16>, Malformed> {
        let (digits, rest) = line.split_at_checked(3).ok_or(Malformed::Line)?;
        let [a @ b'2'..=b'5', b @ b'0'..=b'9', c @ b'0'..=b'9'] = digits else {
            return Err(Malformed::Line);
        };
        let digit = |byte: &u8| u16::from(*byte - b'0');
        let code = digit(a) * 100 + digit(b) * 10 + digit(c);
        let last = match rest {
            [] | [b' ', ..] => true,
            [b'-', ..] => false,
            _ => return Err(Malformed::Line),
        };
        let (reply, lines) = self.partial.take().unwrap_or((code, 0));
        if reply != code {
            return Err(Malformed::Line);
        }
        if last {
            return Ok(Some(reply));
        }
        if lines >= MAX_LINES {
            return Err(Malformed::TooLong);
        }
        self.partial = Some((reply, lines + 1));
        Ok(None)
    }
}
