//! The lexer: splits a line into words and braces.
//!
//! Words are separated by white space. `"…"` is always one word and ends the word before it: `a"b c"d` is three
//! words. `{` and `}` outside quotes are always separate tokens.

use std::ops::Range;

use crate::preprocess::{is_space, is_space_byte};

/// A piece of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// `text` is the content of the word; `written` includes its quotes.
    Word {
        text: Range<usize>,
        written: Range<usize>,
        quoted: bool,
    },
    Open(usize),
    Close(usize),
}

/// Reads one piece at or after byte `at`. Also returns the offset to continue from.
pub(crate) fn piece(line: &str, at: usize) -> Option<(Piece, usize)> {
    let start = at + line.as_bytes()[at..].iter().position(|b| !is_space_byte(*b))?;
    let rest = &line[start..];
    if rest.starts_with('{')
        && let Some(length) = template_length(rest)
    {
        let end = start + length + word_length(&rest[length..]);
        return Some((Piece::Word { text: start..end, written: start..end, quoted: false }, end));
    }
    match rest.as_bytes()[0] {
        b'{' => Some((Piece::Open(start), start + 1)),
        b'}' => Some((Piece::Close(start), start + 1)),
        b'"' => {
            // Comment stripping has already reported an unclosed quote. It extends to the end of the line.
            let (end, next) = match rest[1..].find('"') {
                Some(i) => (start + 1 + i, start + i + 2),
                None => (line.len(), line.len()),
            };
            Some((Piece::Word { text: start + 1..end, written: start..next, quoted: true }, next))
        }
        _ => {
            let end = start + word_length(rest);
            Some((Piece::Word { text: start..end, written: start..end, quoted: false }, end))
        }
    }
}

/// The length of the unquoted word at the start of `text`.
fn word_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let mut i = 0;
    while let Some(length) = bytes[i..].iter().position(|b| DELIMITERS[usize::from(*b)]) {
        i += length;
        match bytes[i] {
            b'{' if template_length(&text[i..]).is_some() => {
                i += template_length(&text[i..]).unwrap_or(1) - 1;
            }
            b'{' | b'}' | b'"' => return i,
            b if is_space_byte(b) => return i,
            _ => {}
        }
        i += 1;
    }
    bytes.len()
}

/// Bytes that may end an unquoted word.
const DELIMITERS: [bool; 256] = {
    let mut delimiters = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        let b = byte as u8;
        delimiters[byte] = is_space_byte(b) || matches!(b, b'{' | b'}' | b'"');
        byte += 1;
    }
    delimiters
};

/// The search for the end of a template stops after this many bytes, so that a line of braces costs linear time.
const MAX_TEMPLATE: usize = 512;

/// The length of an unrendered `{{ … }}` or `{% … %}` template tag at the start of `text`. It is lexed as one word, so
/// that it causes one finding.
fn template_length(text: &str) -> Option<usize> {
    let close = match text.as_bytes() {
        [b'{', b'{', ..] => "}}",
        [b'{', b'%', ..] => "%}",
        _ => return None,
    };
    let inner = &text[2..text.floor_char_boundary(MAX_TEMPLATE)];
    let length = inner.find(close)?;
    let name = &inner[..length];
    (name.contains(char::is_alphabetic) && !name.contains('"')).then_some(2 + length + close.len())
}

/// A word of a script line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptWord {
    pub(crate) text: String,
    pub(crate) written: Range<usize>,
    pub(crate) quoted: bool,
}

/// Splits the line of a keyword that takes a command. `'…'` and `"…"` group words and may adjoin other text. A
/// backslash, also within quotes, makes the next character literal or starts one of
/// `\a \b \E \f \n \r \t \v \ooo \xHH \cC`.
///
/// # Errors
/// The offset of an unclosed quote. As in Keepalived, a quote that is the last character of the line is not an error.
pub(crate) fn script_words(line: &str, range: Range<usize>) -> Result<Vec<ScriptWord>, usize> {
    let mut words = Vec::new();
    let mut word: Option<ScriptWord> = None;
    let mut quote: Option<(char, usize)> = None;
    let mut chars = line[range.clone()].char_indices().peekable();
    while let Some((i, c)) = chars.next() {
        let at = range.start + i;
        if quote.is_none() && is_space(c) {
            words.extend(word.take());
            continue;
        }
        let current = word.get_or_insert_with(|| ScriptWord {
            text: String::new(),
            written: at..at,
            quoted: false,
        });
        match (c, quote) {
            ('\\', _) => escape(&mut chars, &mut current.text),
            (c, Some((open, _))) if c == open => quote = None,
            ('\'' | '"', None) => {
                quote = Some((c, at));
                current.quoted = true;
            }
            (c, _) => current.text.push(c),
        }
        current.written.end = range.start + chars.peek().map_or(range.len(), |(next, _)| *next);
    }
    words.extend(word);
    match quote {
        Some((_, at)) if at + 1 < line.len() => Err(at),
        _ => Ok(words),
    }
}

/// Reads what follows a backslash.
fn escape(chars: &mut std::iter::Peekable<std::str::CharIndices<'_>>, text: &mut String) {
    let Some((_, c)) = chars.next() else {
        text.push('\\');
        return;
    };
    let hex = chars.peek().is_some_and(|(_, c)| c.is_ascii_hexdigit());
    let mut digits = |first: u32, radix: u32, max: usize| {
        let mut value = first;
        for _ in 0..max {
            let Some(digit) = chars.peek().and_then(|(_, c)| c.to_digit(radix)) else { break };
            value = value * radix + digit;
            chars.next();
        }
        char::from(u8::try_from(value & 0xff).unwrap_or(0))
    };
    let unescaped = match c {
        'a' => '\x07',
        'b' => '\x08',
        'E' => '\x1b',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        '0'..='7' => digits(c.to_digit(8).unwrap_or(0), 8, 2),
        'x' if hex => digits(0, 16, 2),
        'c' => match chars.next() {
            Some((_, control)) if control.is_ascii() => {
                char::from(control.to_ascii_uppercase() as u8 & 0x1f)
            }
            Some((_, other)) => other,
            None => 'c',
        },
        other => other,
    };
    text.push(unescaped);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces(line: &str) -> Vec<String> {
        let mut at = 0;
        std::iter::from_fn(|| {
            let (piece, next) = piece(line, at)?;
            at = next;
            Some(match piece {
                Piece::Word { text, quoted: true, .. } => format!("<{}>", &line[text]),
                Piece::Word { text, .. } => line[text].to_owned(),
                Piece::Open(_) => "{".to_owned(),
                Piece::Close(_) => "}".to_owned(),
            })
        })
        .collect()
    }

    #[test]
    fn words_and_braces() {
        assert_eq!(pieces("a{b} \"c {d}\"e"), ["a", "{", "b", "}", "<c {d}>", "e"]);
        assert_eq!(pieces(" u\"v\"w 'q r'"), ["u", "<v>", "w", "'q", "r'"]);
        assert_eq!(pieces("\"\" \"a"), ["<>", "<a>"]);
        assert_eq!(pieces("x${A}y ${B ${"), ["x$", "{", "A", "}", "y", "$", "{", "B", "$", "{"]);
        assert_eq!(pieces("a\tb\r"), ["a", "b"]);
        assert_eq!(
            pieces("p {{ x }} {{y}}/24 a{% z %}b{"),
            ["p", "{{ x }}", "{{y}}/24", "a{% z %}b", "{"]
        );
        assert_eq!(pieces("{%}x"), ["{", "%", "}", "x"]);
        assert_eq!(pieces("{{}} {{ }}"), ["{", "{", "}", "}", "{", "{", "}", "}"]);
    }

    #[test]
    fn script_lines_group_and_escape() {
        let words = |line: &str| {
            script_words(line, 0..line.len())
                .map(|words| words.into_iter().map(|w| w.text).collect::<Vec<_>>())
        };
        assert_eq!(
            words(r#"notify "/bin/x 'a b' \"c d\" \x41\101" root"#).unwrap(),
            ["notify", "/bin/x 'a b' \"c d\" AA", "root"]
        );
        assert_eq!(words(r"abcd' e 'f g\ h \cA").unwrap(), ["abcd e f", "g h", "\x01"]);
        assert_eq!(words("'' x").unwrap(), ["", "x"]);
        assert_eq!(words("a 'b"), Err(2));
        assert_eq!(words("\\").unwrap(), ["\\"]);
    }
}
