//! Strips comments from a source line.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;

/// A line without its comment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stripped {
    /// The text before the comment, trimmed.
    pub(super) text: Range<usize>,
    /// Offsets of backslashes that escape a comment character and must be removed.
    pub(super) escapes: Vec<usize>,
    /// The offset of an unclosed double quote.
    pub(super) open_quote: Option<usize>,
    /// The offset of a comment that directly follows a word.
    pub(super) glued: Option<usize>,
    /// The text or its comment ends with a backslash: within a definition the next line belongs to it.
    pub(super) continued: bool,
}

/// Finds the comment of `line`: `#` or `!` outside double quotes. `\#` and `\!` are literal.
pub(super) fn strip(line: &str) -> Stripped {
    let bytes = line.as_bytes();
    let mut end = bytes.len();
    let mut escapes = Vec::new();
    let mut open_quote = None;
    let mut glued = None;
    let mut i = 0;
    while i < bytes.len() {
        match bytes[i] {
            b'\\' => {
                if open_quote.is_none() && matches!(bytes.get(i + 1), Some(b'#' | b'!')) {
                    escapes.push(i);
                }
                i += 1;
            }
            b'"' => {
                open_quote = match open_quote {
                    None => Some(i),
                    Some(_) => None,
                };
            }
            b'#' | b'!' if open_quote.is_none() => {
                end = i;
                if line[..i].ends_with(|c: char| !c.is_whitespace()) {
                    glued = Some(i);
                }
                break;
            }
            _ => {}
        }
        i += 1;
    }
    let text = trim(line, 0..end);
    let continued = line[text.clone()].ends_with('\\') || line.trim_ascii_end().ends_with('\\');
    Stripped { text, escapes, open_quote, glued, continued }
}

/// A digest of a file's lines without comments and spacing. It is valid only within one process.
pub fn digest_of_lines(file: &[u8]) -> u64 {
    let bytes = textfile::decode(file).unwrap_or_else(textfile::NulByte::into_bytes);
    let (text, mut hasher) = (crate::bytes::to_text(&bytes), DefaultHasher::new());
    for line in text.lines().map(|line| &line[strip(line).text]).filter(|it| !it.is_empty()) {
        // Spacing counts within quotes.
        let words =
            if line.contains('"') { vec![line] } else { line.split_ascii_whitespace().collect() };
        words.hash(&mut hasher);
    }
    hasher.finish()
}

/// `range` of `line` without the white space at its ends.
pub(super) fn trim(line: &str, range: Range<usize>) -> Range<usize> {
    let bytes = line.as_bytes();
    let Range { mut start, mut end } = range;
    while start < end && is_space_byte(bytes[start]) {
        start += 1;
    }
    while start < end && is_space_byte(bytes[end - 1]) {
        end -= 1;
    }
    start..end
}

/// White space as Keepalived's C library sees it in the C locale.
pub(crate) const fn is_space_byte(b: u8) -> bool {
    matches!(b, b' ' | b'\t' | b'\n' | b'\r' | b'\x0b' | b'\x0c')
}

pub(crate) fn is_space(c: char) -> bool {
    u8::try_from(c).is_ok_and(is_space_byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(line: &str) -> &str {
        &line[strip(line).text]
    }

    #[test]
    fn comments_start_anywhere_outside_double_quotes() {
        assert_eq!(text("  a b # c"), "a b");
        assert_eq!(text("a!b"), "a");
        assert_eq!(text("\"a # b\" ! c"), "\"a # b\"");
        assert_eq!(text("# all"), "");
        assert_eq!(text("'a # b'"), "'a");
    }

    #[test]
    fn escaped_comment_characters_are_literal() {
        let stripped = strip(r"a\#b \! # c");
        assert_eq!(stripped.escapes, [1, 5]);
        assert_eq!(stripped.text, 0..7);
        assert_eq!(strip(r#""a\#b" c"#).escapes, Vec::<usize>::new());
    }

    #[test]
    fn an_open_quote_swallows_the_comment() {
        let stripped = strip("name \"abc # d");
        assert_eq!(stripped.open_quote, Some(5));
        assert_eq!(stripped.text, 0..13);
        assert_eq!(strip(r#""a\"b"#).open_quote, Some(0));
        assert_eq!(strip(r#"a\"b"#).open_quote, None);
    }

    #[test]
    fn glued_comments_and_continuations_are_detected() {
        assert_eq!(strip("priority 100#x").glued, Some(12));
        assert_eq!(strip("priority 100 #x").glued, None);
        assert_eq!(strip("priority 100\x0b#x").glued, None);
        assert!(strip("a # b \\").continued);
        assert!(strip("a \\  ").continued);
        assert!(!strip("a").continued);
    }
}
