//! Characters that look like white space, or like nothing, and are part of a word to the parsers.
//! They come with text that was copied from web pages and word processors.

use crate::source::{SourceMap, Span, offset};
use crate::{Finding, Language};

/// Whether a character is one of them.
#[must_use]
pub fn is_odd_space(c: char) -> bool {
    !c.is_ascii()
        && (c.is_whitespace()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}'))
}

/// Its name in a message.
#[must_use]
pub fn name(c: char) -> String {
    match c {
        '\u{a0}' => "a no-break space".to_owned(),
        '\u{200b}' => "a zero-width space".to_owned(),
        '\u{feff}' => "a byte order mark".to_owned(),
        other => format!("the invisible character U+{:04X}", u32::from(other)),
    }
}

/// What is to stand in its place. A character without width parts no words.
#[must_use]
pub fn replacement(c: char) -> &'static str {
    if c.is_whitespace() { " " } else { "" }
}

/// If the line of an error has such characters before its first quote or comment, they are the likely cause: the
/// finding names them, and offers their replacement instead of a similar word.
pub fn explain<L: Language>(finding: &mut Finding<L>, sources: &SourceMap) {
    let Some(span) = finding.primary.as_ref().map(|label| label.span) else { return };
    let file = sources.file(span.file);
    let Some(line) = file.line_range(sources.location(span).line) else { return };
    let bare = file.text()[line.clone()].split(['#', '"', '\'']).next().unwrap_or_default();
    let odd = || bare.char_indices().filter(|(_, c)| is_odd_space(*c));
    let Some((_, first)) = odd().next() else { return };
    finding.help.push(format!("this line holds {}, which is part of a word here", name(first)));
    let mut edits = odd().map(|(at, c)| {
        let start = line.start + at;
        let span = Span::new(span.file, offset(start), offset(start + c.len_utf8()));
        crate::Suggestion { span, replacement: replacement(c).to_owned() }
    });
    finding.suggestion = edits.next();
    finding.further = edits.collect();
    finding.is_guess = !sources.text(span).contains(is_odd_space);
}
