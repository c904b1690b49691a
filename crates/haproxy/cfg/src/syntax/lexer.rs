//! Splits a line into words, handling quotes, escapes, and variables inside double quotes.

use findings::source::{Span, offset};

use crate::version::{Change, VARIABLE, Version};

/// One word of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Word {
    /// The text, without quotes and escapes.
    pub(crate) text: String,
    /// The word's location in the source.
    pub(crate) span: Span,
    /// The offset of the text in `span`, if it appears there unchanged.
    offset: Option<usize>,
}

impl AsRef<str> for Word {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

impl Word {
    /// The location of a byte range of the text, or of the whole word if quotes or variables have changed the text.
    pub(crate) fn part(&self, range: std::ops::Range<usize>) -> Span {
        match self.offset {
            Some(offset) => self.span.part(offset + range.start, range.len()),
            None => self.span,
        }
    }

    /// A word that is not in the source, attributed to `span`.
    pub(crate) fn synthetic(text: &str, span: Span) -> Self {
        Self { text: text.to_owned(), span, offset: None }
    }

    /// A word with the same location and another text.
    pub(crate) fn with_text(&self, text: impl Into<String>) -> Self {
        Self { text: text.into(), span: self.span, offset: None }
    }
}

/// The byte offset and description of a syntax error in a line.
pub(crate) type SyntaxError = (usize, String);

/// A word with a variable that is unset or empty.
pub(crate) struct Unset {
    /// The name of the variable; of several, the last.
    pub(crate) name: String,
    /// The word. The line may omit it if it expands to nothing.
    pub(crate) word: Word,
    /// How many words precede it.
    pub(crate) index: usize,
    /// The word is empty, and the variable is not set at all.
    pub(crate) expands_to_nothing: bool,
}

/// Splits a line into words. `whole` is the line's location; `variable` looks up environment variables.
pub(crate) fn split(
    line: &str,
    whole: Span,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<Word>, SyntaxError> {
    split_with_unset(line, whole, variable).map(|(words, _)| words)
}

/// The words of a line as they are written, with quotes and variables. A line with a syntax error is one word.
#[must_use]
pub fn written_words(line: &str, without_passwords: bool) -> Vec<&str> {
    let password = without_passwords.then(|| crate::syntax::password::of(line)).flatten();
    let whole = Span { start: 0, end: offset(line.len()), ..Span::NOWHERE };
    let ranges = match split(line, whole, &|_| Some("x".to_owned())) {
        Ok(words) => words.iter().map(|it| it.span.start as usize..it.span.end as usize).collect(),
        Err(_) => Vec::from_iter(Some(0..line.len())),
    };
    let word = |range: std::ops::Range<usize>| match &password {
        Some(password) if password.start < range.end && range.start < password.end => "*",
        _ => line.get(range).unwrap_or(line).trim(),
    };
    ranges.into_iter().map(word).collect()
}

/// Like [`split`], but also returns the words whose variables have no value.
pub(crate) fn split_with_unset(
    line: &str,
    whole: Span,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(Vec<Word>, Vec<Unset>), SyntaxError> {
    let bytes = line.as_bytes();
    if !bytes.iter().any(|byte| matches!(byte, b'\'' | b'"' | b'\\' | b'#')) {
        return Ok((plain(line, whole), Vec::new()));
    }
    let mut splitter = Splitter {
        line,
        whole,
        variable,
        words: Vec::new(),
        text: Vec::new(),
        start: None,
        unset: false,
        empty: None,
        all_unset: Vec::new(),
    };
    // The offset of the open quote, if any.
    let (mut single, mut double) = (None, None);
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let quoted = single.is_some() || double.is_some();
        match byte {
            b'#' if !quoted => break,
            _ if byte.is_ascii_whitespace() && !quoted => splitter.end_word(at),
            b'\'' if double.is_none() => {
                splitter.start_word(at);
                single = if single.is_some() { None } else { Some(at) };
            }
            b'"' if single.is_none() => {
                splitter.start_word(at);
                double = if double.is_some() { None } else { Some(at) };
            }
            b'\\' if single.is_none() => {
                splitter.start_word(at);
                let (value, length) = escape(&bytes[at..], double.is_some())
                    .ok_or((at, "truncated or invalid hexadecimal sequence".to_owned()))?;
                splitter.text.push(value);
                at += length;
                continue;
            }
            b'$' if double.is_some() => {
                at += splitter.expand(at)?;
                continue;
            }
            _ => {
                splitter.start_word(at);
                splitter.text.push(byte);
            }
        }
        at += 1;
    }
    if let Some(open) = single.or(double) {
        return Err((open, "unmatched quote".to_owned()));
    }
    splitter.end_word(at);
    Ok((splitter.words, splitter.all_unset))
}

/// The fast path for the common case: a line without quotes, escapes or comments.
fn plain(line: &str, whole: Span) -> Vec<Word> {
    let start = |text: &str| text.as_ptr().addr() - line.as_ptr().addr();
    line.split_ascii_whitespace()
        .map(|text| Word {
            text: text.to_owned(),
            span: whole.part(start(text), text.len()),
            offset: Some(0),
        })
        .collect()
}

/// The value and length of an escape sequence. An unknown sequence is a literal backslash.
fn escape(bytes: &[u8], double: bool) -> Option<(u8, usize)> {
    Some(match bytes.get(1) {
        Some(b' ') => (b' ', 2),
        Some(b'\\') => (b'\\', 2),
        Some(b'#') => (b'#', 2),
        Some(b'\'') => (b'\'', 2),
        Some(b'"') => (b'"', 2),
        Some(b'$') if double => (b'$', 2),
        Some(b'n') => (b'\n', 2),
        Some(b'r') => (b'\r', 2),
        Some(b't') => (b'\t', 2),
        Some(b'x') => {
            let digits = std::str::from_utf8(bytes.get(2..4)?).ok()?;
            if !digits.bytes().all(|it| it.is_ascii_hexdigit()) {
                return None;
            }
            (u8::from_str_radix(digits, 16).ok()?, 4)
        }
        _ => (b'\\', 1),
    })
}

struct Splitter<'l> {
    line: &'l str,
    whole: Span,
    variable: &'l dyn Fn(&str) -> Option<String>,
    words: Vec<Word>,
    text: Vec<u8>,
    /// The offset of the current word; `None` between words.
    start: Option<usize>,
    /// The word names a variable that is not set and has no default.
    unset: bool,
    /// The last variable of the word that is unset or empty.
    empty: Option<String>,
    all_unset: Vec<Unset>,
}

impl Splitter<'_> {
    fn start_word(&mut self, at: usize) {
        self.start.get_or_insert(at);
    }

    fn end_word(&mut self, at: usize) {
        let Some(start) = self.start.take() else { return };
        let expands_to_nothing = std::mem::take(&mut self.unset) && self.text.is_empty();
        // The line's non-UTF-8 bytes are already escaped, but those from `\x` sequences are not.
        let text = sample::raw::hide(&sample::raw::show(&std::mem::take(&mut self.text)));
        let offset = self.line.get(start..at).and_then(|raw| raw.find(&text));
        let word = Word { text, span: self.whole.part(start, at - start), offset };
        if let Some(name) = self.empty.take() {
            self.all_unset.push(Unset {
                name,
                word: word.clone(),
                index: self.words.len(),
                expands_to_nothing,
            });
        }
        let version = || Version::named((self.variable)(VARIABLE).as_deref());
        // An empty word ends the line.
        if !(expands_to_nothing && version().has(Change::UnsetVariable)) {
            self.words.push(word);
        }
    }

    /// Expands `$NAME`, `${NAME}`, `${NAME-default}` or `${LIST[*]}`, and returns its length in the line.
    fn expand(&mut self, at: usize) -> Result<usize, SyntaxError> {
        let rest = &self.line[at + 1..];
        let (braces, rest) = match rest.strip_prefix('{') {
            Some(rest) => (1, rest),
            None => (0, rest),
        };
        // Pseudo-variables such as `.FILE` start with a dot. The `$` of a JSON path (`$.name`) must be escaped.
        let identifier = rest.strip_prefix('.').unwrap_or(rest);
        let first = identifier.bytes().next().unwrap_or_default();
        if !(first.is_ascii_alphabetic() || first == b'_')
            || identifier.len() < rest.len() && first.is_ascii_lowercase()
        {
            let message = "forbidden first char in environment variable name";
            return Err((at + 1 + braces, message.to_owned()));
        }
        let valid = |it: u8| it.is_ascii_alphanumeric() || it == b'_';
        let length = 1 + rest.bytes().skip(1).take_while(|it| valid(*it)).count();
        let (name, after) = rest.split_at(length);
        let mut used = 1 + braces + length;
        let (mut list, mut default) = (false, None);
        if braces == 1 {
            let brace_error =
                || (at + 2, "unmatched brace in environment variable name".to_owned());
            let (inside, _) = after.split_once('}').ok_or_else(brace_error)?;
            used += inside.len() + 1;
            let inside = match inside.strip_prefix("[*]") {
                Some(rest) => {
                    list = true;
                    rest
                }
                None => inside,
            };
            default = match inside.strip_prefix('-') {
                Some(default) => Some(default),
                None if inside.is_empty() => None,
                None => return Err(brace_error()),
            };
        }
        self.start_word(at);
        let value = (self.variable)(name).or_else(|| default.map(str::to_owned));
        self.unset |= value.is_none();
        let value = value.unwrap_or_default();
        if value.is_empty() {
            self.empty = Some(name.to_owned());
        }
        if !list {
            self.text.extend_from_slice(value.as_bytes());
            return Ok(used);
        }
        for (n, part) in value.split_ascii_whitespace().enumerate() {
            if n > 0 {
                self.end_word(at + used);
                self.start = Some(at);
            }
            self.text.extend_from_slice(part.as_bytes());
        }
        Ok(used)
    }
}

/// The second level of quoting: arguments in parentheses, as in `streq("a b",c)`. `text` starts
/// after the opening parenthesis. Returns the arguments, and the number of bytes consumed including
/// the closing parenthesis.
pub(crate) fn arguments(text: &str) -> Option<(Vec<String>, usize)> {
    let (mut list, mut current) = (Vec::new(), String::new());
    let mut quote = None;
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match (quote, character) {
            (None, ')') => {
                if !(list.is_empty() && current.is_empty()) {
                    list.push(current);
                }
                return Some((list, at + 1));
            }
            (None, ',') => list.push(std::mem::take(&mut current)),
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => current.push(characters.next()?.1),
            _ => current.push(character),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(line: &str) -> Result<Vec<String>, SyntaxError> {
        let whole = Span { end: u32::MAX, ..Span::NOWHERE };
        let variable = |name: &str| match name {
            "HOME" => Some("/root".to_owned()),
            "LIST" => Some("a b  c".to_owned()),
            _ => None,
        };
        Ok(split(line, whole, &variable)?.into_iter().map(|word| word.text).collect())
    }

    /// The expected words are those that HAProxy 2.6.12 printed for these lines.
    #[test]
    fn words_match_haproxy() {
        for (line, word) in [
            (r"a\ b", "a b"),
            (r"a\#b", "a#b"),
            (r"a\\b", r"a\b"),
            (r"a\'b", "a'b"),
            (r#"a\"b"#, "a\"b"),
            (r"a\nb", "a\nb"),
            (r"a\x41b", "aAb"),
            (r"a\qb", r"a\qb"),
            (r"a\$b", r"a\$b"),
            (r#""a\$b""#, "a$b"),
            (r#""a\'b""#, "a'b"),
            (r#""a\ b""#, "a b"),
            (r"'a\\b'", r"a\\b"),
            (r#""a$HOME-b""#, "a/root-b"),
            ("a$HOME", "a$HOME"),
            (r#""${NOPE-d d}b""#, "d db"),
            (r#""${HOME-dd}""#, "/root"),
            ("x#y", "x"),
            ("a\\", "a\\"),
            (r#""""#, ""),
        ] {
            assert_eq!(texts(line), Ok(vec![word.to_owned()]), "{line}");
        }
        assert_eq!(texts("\"${LIST[*]}\" d"), Ok(["a", "b", "c", "d"].map(String::from).to_vec()));
    }

    #[test]
    fn the_fast_path_splits_like_the_general_one() {
        let whole = Span { end: u32::MAX, ..Span::NOWHERE };
        let split = |line: &str| split(line, whole, &|_| None);
        let plain = " server\ts1  192.0.2.1:80 é $HOME ";
        assert_eq!(split(plain), split(&format!("{plain}#")));
        assert_eq!(split(plain).unwrap().len(), 5);
    }

    #[test]
    fn an_unterminated_construct_is_reported_with_its_offset() {
        for (line, at, message) in [
            ("x \"b", 2, "unmatched quote"),
            ("\"a${HOME\"", 4, "unmatched brace"),
            ("\"a$1\"", 3, "forbidden first char"),
            ("\"$.n\"", 2, "forbidden first char"),
            (r"a\xg1", 1, "truncated or invalid hexadecimal"),
        ] {
            let (found, text) = texts(line).unwrap_err();
            assert!(found == at && text.starts_with(message), "{line}: {found} {text}");
        }
    }

    #[test]
    fn arguments_have_their_own_quoting() {
        assert_eq!(
            arguments(r#"a b,"c,d)",e\,f) rest"#),
            Some((["a b", "c,d)", "e,f"].map(String::from).to_vec(), 16))
        );
        assert_eq!(arguments(")"), Some((Vec::new(), 1)));
        assert_eq!(arguments("a"), None);
    }
}
