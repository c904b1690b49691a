//! The effective sections and lines of a file, for comparing two files. The lines are not interpreted, so their
//! secrets may be masked and the files that they refer to may be missing.

use findings::source::{SourceMap, Span};

use crate::lexer::Word;
use crate::reader::{Line, Prefix, Section};

/// A configuration after quotes, variables and `.if` are processed. Equivalent lines compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// The first line of each section and its other lines, with one space between words.
    pub sections: Vec<(String, Vec<String>)>,
    /// The lines, as written, whose meaning may differ in another environment: `.if` directives,
    /// the lines that they exclude, lines with variables, and lines with syntax errors.
    pub uncertain: Vec<String>,
}

impl Outline {
    pub(crate) fn new(sections: &[Section], uncertain: &[Span], sources: &SourceMap) -> Self {
        let section = |it: &Section| (text(&it.head), it.lines.iter().map(text).collect());
        Self {
            sections: sections.iter().map(section).collect(),
            uncertain: uncertain.iter().map(|it| sources.text(*it).trim().to_owned()).collect(),
        }
    }
}

fn text(line: &Line) -> String {
    let prefix = match line.prefix {
        Prefix::None => "",
        Prefix::No => "no ",
        Prefix::Default => "default ",
    };
    // `"a b"` is not `a b`.
    let word = |Word { text, .. }: &Word| match text.is_empty() || text.contains([' ', '"']) {
        true => format!("{text:?}"),
        false => text.clone(),
    };
    prefix.to_owned() + &line.words.iter().map(word).collect::<Vec<_>>().join(" ")
}
