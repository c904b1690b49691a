//! Splits the text of an ACL list or a map file into entries.

use std::ops::Range;

use findings::pasted;

use super::Method;

/// What a line of a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layout {
    /// A key, blanks, and a value.
    Map,
    /// A pattern that matches a whole value or whole words. Blanks at its end are dropped.
    Whole,
    /// A pattern that matches a part of a value. Blanks at its end belong to it.
    Part,
}

impl Layout {
    /// The layouts of ACL lists.
    pub(crate) const OF_LISTS: [Self; 2] = [Self::Whole, Self::Part];

    /// The layout of a list whose patterns are compared by `method`.
    pub(crate) fn of_list(method: Method) -> Self {
        match method {
            Method::Sub | Method::Reg | Method::Beg | Method::End => Self::Part,
            _ => Self::Whole,
        }
    }
}

/// A line that has an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line<'t> {
    /// Its first byte in the file.
    pub start: usize,
    /// Its text, without the line ending.
    pub text: &'t str,
    /// The pattern within [`Self::text`].
    pub key: Range<usize>,
    /// The value within [`Self::text`], in a map.
    pub value: Option<Range<usize>>,
}

impl<'t> Line<'t> {
    pub fn key(&self) -> &'t str {
        &self.text[self.key.clone()]
    }

    /// The value, in a map.
    pub fn value(&self) -> Option<&'t str> {
        self.value.clone().map(|value| &self.text[value])
    }
}

/// The lines of a file that are neither blank nor comments.
pub fn lines(file: &str, layout: Layout) -> impl Iterator<Item = Line<'_>> + Clone {
    let is_literal = pasted::is_literal(file);
    let is_blank = move |c: char| {
        matches!(c, ' ' | '\t') || !c.is_ascii() && !is_literal && pasted::is_blank(c)
    };
    file.lines().filter_map(move |line| {
        // As in HAProxy a carriage return ends the entry. Scripts append to lines that end with CRLF.
        let text = line.split('\r').next()?;
        let after_blanks = |at: usize| text.len() - text[at..].trim_start_matches(is_blank).len();
        let first = after_blanks(0);
        if first == text.len() || text[first..].starts_with('#') {
            return None;
        }
        let last = text.trim_end_matches(is_blank).len();
        let (key, value) = match layout {
            Layout::Map => {
                let end = text[first..].find(is_blank).map_or(last, |length| first + length);
                (first..end, Some(after_blanks(end).min(last)..last))
            }
            Layout::Whole if !is_literal => (first..last, None),
            Layout::Whole | Layout::Part => (first..text.len(), None),
        };
        Some(Line { start: text.as_ptr().addr() - file.as_ptr().addr(), text, key, value })
    })
}

/// Whether [`Layout::Whole`] and [`Layout::Part`] give the same entries.
pub(crate) fn suits_all_methods(file: &str) -> bool {
    lines(file, Layout::Whole).all(|line| line.key.end == line.text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(file: &str, layout: Layout) -> Vec<(&str, Option<&str>)> {
        lines(file, layout).map(|line| (line.key(), line.value())).collect()
    }

    #[test]
    fn trailing_blanks_count_only_in_partial_matches() {
        let file = "\u{a0} a b \t\r\n\u{a0}\n\u{a0}# c\nd\u{a0}";
        assert_eq!(entries(file, Layout::Whole), [("a b", None), ("d", None)]);
        assert_eq!(entries(file, Layout::Part), [("a b \t", None), ("d\u{a0}", None)]);
        assert!(!suits_all_methods(file) && suits_all_methods(" a b\r\n# c \n"));
    }

    #[test]
    fn any_blank_separates_key_and_value() {
        let expected = [("a", Some("b\u{a0}c")), ("d", Some("")), ("e", Some(""))];
        assert_eq!(entries("a\u{a0} b\u{a0}c\u{3000}\nd\u{a0}\ne", Layout::Map), expected);
    }

    #[test]
    fn a_literal_file_is_split_as_in_haproxy() {
        let file = "a\u{a0}b c \n# standfast: literal\n";
        assert_eq!(entries(file, Layout::Whole), [("a\u{a0}b c ", None)]);
        assert_eq!(entries(file, Layout::Map), [("a\u{a0}b", Some("c"))]);
    }
}
