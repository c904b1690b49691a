//! Characters that come with text from web pages and word processors: Unicode spaces, invisible characters,
//! typographic quotes and dashes. One rule applies to every configuration file:
//!
//! | where ([`Role`]) | a space | any other |
//! |---|---|---|
//! | outside quotes | separates words, with a warning | error |
//! | in quotes, a list entry or a password | error | error |
//! | in a value that may be text, or that other nodes must share | kept, with a warning | kept, with a warning |
//! | in text for people | kept | kept |
//!
//! On a line with other non-ASCII text, joiners and bytes that are not UTF-8 are kept, with a warning.
//! A file that has the comment line [`LITERAL`] is exempt.

mod characters;

use std::borrow::Cow;
use std::ops::Range;

use crate::source::Span;
use crate::{Finding, Language, Suggestion};
use characters::Character;
pub use characters::is_blank;

/// The comment line that declares all characters of its file to be meant as written.
pub const LITERAL: &str = "# standfast: literal";

/// The most characters of one line that a finding offers to replace.
const MAX_EDITS: usize = 256;

/// Whether a file has the line [`LITERAL`].
#[must_use]
pub fn is_literal(text: &str) -> bool {
    text.contains(LITERAL) && text.lines().any(|line| line.trim() == LITERAL)
}

/// Whether a line has a pasted character anywhere.
#[must_use]
pub fn occurs_in(line: &str) -> bool {
    !line.is_ascii() && line.chars().any(|c| Character::of(c).is_some())
}

/// The role of a part of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Words and the gaps between them.
    Words,
    /// One value that is compared or interpreted.
    Value,
    /// A value that keeps its bytes, although a pasted character in it may be a mistake.
    Kept,
    /// Text for people.
    Text,
}

/// Parts of a line with their roles, in order and without overlap.
pub type Roles = Vec<(Range<usize>, Role)>;

/// How a kind of file quotes and comments.
#[derive(Clone, Copy, Debug)]
pub struct Syntax {
    /// The characters that open and close a quotation.
    pub quotes: &'static [char],
    /// The characters that start a comment outside quotes.
    pub comments: &'static [char],
}

/// A line, split at all [blanks](is_blank) outside quotes, without its comment.
#[derive(Debug)]
pub struct Words<'l> {
    line: &'l str,
    ranges: Vec<Range<usize>>,
    texts: Vec<&'l str>,
}

impl<'l> Words<'l> {
    fn new(line: &'l str, syntax: Syntax) -> Self {
        let mut ranges: Vec<Range<usize>> = Vec::new();
        for (at, c, quoting) in scan(line, syntax) {
            match ranges.last_mut() {
                _ if quoting == Quoting::Bare && is_blank(c) => {}
                Some(word) if word.end == at => word.end += c.len_utf8(),
                _ => ranges.push(at..at + c.len_utf8()),
            }
        }
        let texts = ranges.iter().map(|range| &line[range.clone()]).collect();
        Self { line, ranges, texts }
    }

    /// The whole line.
    #[must_use]
    pub fn line(&self) -> &'l str {
        self.line
    }

    /// The words as written, with their quotes.
    #[must_use]
    pub fn texts(&self) -> &[&'l str] {
        &self.texts
    }

    /// The bytes of each word.
    #[must_use]
    pub fn ranges(&self) -> &[Range<usize>] {
        &self.ranges
    }

    /// The index of the last word that only pasted spaces join to word `first`. A word of `stops` is not joined.
    #[must_use]
    pub fn last_joined(&self, first: usize, stops: &[&str]) -> usize {
        let is_joined = |next: &usize| {
            let gap = &self.line[self.ranges[next - 1].end..self.ranges[*next].start];
            !gap.bytes().any(|byte| byte.is_ascii()) && !stops.contains(&self.texts[*next])
        };
        (first + 1..self.ranges.len()).take_while(is_joined).last().unwrap_or(first)
    }
}

/// The pasted characters of one line.
#[derive(Debug)]
pub struct Pasted<'l> {
    line: &'l str,
    found: Vec<Found>,
    /// Replacing the typographic quotes leaves a quotation open, or ends one early.
    breaks_quoting: bool,
}

#[derive(Debug)]
struct Found {
    range: Range<usize>,
    character: Character,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Refused,
    Separates,
    Kept,
}

impl<'l> Pasted<'l> {
    /// Examines a line. Where `roles` names none, the quotes decide between [`Role::Words`] and [`Role::Value`].
    pub fn new(line: &'l str, syntax: Syntax, roles: impl FnOnce(&Words<'l>) -> Roles) -> Self {
        let mut this = Self { line, found: Vec::new(), breaks_quoting: false };
        if !occurs_in(line) {
            return this;
        }
        let mut roles = roles(&Words::new(line, syntax)).into_iter().peekable();
        let mut nests_quotes = false;
        let has_other_text = line.chars().any(|c| !c.is_ascii() && Character::of(c).is_none());
        for (at, c, quoting) in scan(line, syntax) {
            let Some(mut character) = Character::of(c) else { continue };
            while roles.next_if(|(range, _)| range.end <= at).is_some() {}
            let named = roles.peek().filter(|(range, _)| range.start <= at).map(|it| it.1);
            let default_role = if quoting == Quoting::Bare { Role::Words } else { Role::Value };
            let outcome = match named.unwrap_or(default_role) {
                Role::Text => continue,
                Role::Kept => Outcome::Kept,
                _ if has_other_text && character.may_be_spelling() => Outcome::Kept,
                Role::Words if is_blank(c) => Outcome::Separates,
                Role::Words | Role::Value => Outcome::Refused,
            };
            let range = at..at + c.len_utf8();
            nests_quotes |=
                matches!(quoting, Quoting::Inside(q) if character.replacement.starts_with(q));
            // Where quotes do not group, straight ones around a word would be as wrong as typographic ones.
            if character.is_quote() && syntax.quotes.is_empty() && is_at_edge(line, &range) {
                character.replacement = "";
            }
            this.found.push(Found { range, character, outcome });
        }
        this.breaks_quoting = this.found.iter().any(|it| it.character.is_quote())
            && (nests_quotes && is_closed(line, syntax)
                || !is_closed(&this.replaced(|it| Some(it.character.replacement)), syntax));
        this
    }

    /// The line to parse: spaces that separate words are ASCII. Every byte keeps its position.
    #[must_use]
    pub fn line(&self) -> Cow<'l, str> {
        self.replaced(|it| (it.outcome == Outcome::Separates).then(|| &"    "[..it.range.len()]))
    }

    /// The findings for the line. `span` locates its bytes. The first code is for spaces that separate words, and the
    /// second for all other characters.
    pub fn findings<L: Language>(
        &self,
        span: impl Fn(Range<usize>) -> Span,
        [space, other]: [L::Code; 2],
    ) -> Vec<Finding<L>> {
        let one = |outcome: Outcome| {
            let all = || self.found.iter().filter(move |it| it.outcome == outcome);
            let first = all().next()?;
            let name = first.character;
            let if_intended =
                format!("if it is intended, add this comment line to the file: {LITERAL}");
            let mut finding = match outcome {
                Outcome::Refused => {
                    Finding::<L>::error(other, format!("{name} is not allowed here"))
                        .help(format!("replace it, or run standfast check --fix; {if_intended}"))
                }
                Outcome::Separates => {
                    Finding::<L>::warning(space, format!("{name} is read as a normal space"))
                }
                Outcome::Kept => {
                    Finding::<L>::warning(other, format!("{name} is part of this value"))
                        .help(format!("replace it wherever the value is used; {if_intended}"))
                }
            };
            let mut edits = all().take(MAX_EDITS).map(|it| Suggestion {
                span: span(it.range.clone()),
                replacement: it.character.replacement.to_owned(),
            });
            finding.suggestion = edits.next();
            finding.further = edits.collect();
            finding.is_guess =
                outcome == Outcome::Kept || outcome == Outcome::Refused && self.breaks_quoting;
            Some(finding.at(span(first.range.clone()), ""))
        };
        [Outcome::Refused, Outcome::Separates, Outcome::Kept].into_iter().filter_map(one).collect()
    }

    fn replaced(&self, by: impl Fn(&Found) -> Option<&'static str>) -> Cow<'l, str> {
        let (mut text, mut from) = (String::new(), 0);
        for found in &self.found {
            if let Some(replacement) = by(found) {
                text.extend([&self.line[from..found.range.start], replacement]);
                from = found.range.end;
            }
        }
        if from == 0 { Cow::Borrowed(self.line) } else { Cow::Owned(text + &self.line[from..]) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quoting {
    Bare,
    /// After a backslash outside quotes.
    Escaped,
    /// In a quotation, or the quote that opens it.
    Inside(char),
}

/// The characters before the comment, each with its position and how it is quoted.
fn scan(line: &str, syntax: Syntax) -> impl Iterator<Item = (usize, char, Quoting)> {
    let (mut quote, mut escaped) = (None, false);
    line.char_indices().map_while(move |(at, c)| {
        let was_escaped = std::mem::take(&mut escaped);
        match c {
            _ if was_escaped => {}
            '\\' if quote != Some('\'') => escaped = true,
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => {}
            _ if syntax.quotes.contains(&c) => quote = Some(c),
            _ if syntax.comments.contains(&c) => return None,
            _ => {}
        }
        let unquoted = if was_escaped { Quoting::Escaped } else { Quoting::Bare };
        Some((at, c, quote.map_or(unquoted, Quoting::Inside)))
    })
}

fn is_closed(line: &str, syntax: Syntax) -> bool {
    !matches!(scan(line, syntax).last(), Some((.., Quoting::Inside(_))))
}

/// Whether these bytes begin or end a word.
fn is_at_edge(line: &str, range: &Range<usize>) -> bool {
    let beside = [line[..range.start].chars().next_back(), line[range.end..].chars().next()];
    beside.into_iter().any(|c| c.is_none_or(|c| is_blank(c) || c == ']'))
}
