//! Applies [`findings::pasted`] to keepalived.conf: decides which values are free text, and which keep their bytes.

use std::borrow::Cow;
use std::ops::Range;

use findings::Severity;
use findings::pasted::{self, Pasted, Role, Roles, Syntax as Quoting, Words};

use super::{Line, Preprocessor, define, is_space};
use crate::diagnostic::{Diagnostic, Syntax};

/// Comments have been removed by now.
const STATEMENT: Quoting = Quoting { quotes: &['"'], comments: &[] };

impl Preprocessor<'_> {
    /// Reports the pasted characters of a line, and turns the spaces that separate words into ASCII.
    pub(super) fn resolve_pasted(&mut self, line: &mut Line) {
        if !pasted::occurs_in(line.text()) {
            return;
        }
        let file = self.sources.outermost(line.span(0..line.text().len(), &self.sources)).file;
        let is_literal = || pasted::is_literal(self.sources.file(file).text());
        if *self.literal_files.entry(file).or_insert_with(is_literal) {
            return;
        }
        let pasted = Pasted::new(line.text(), STATEMENT, roles);
        let codes = [Syntax::OddSpace.into(), Syntax::PastedCharacter.into()];
        let found: Vec<Diagnostic> = pasted.findings(|it| line.span(it, &self.sources), codes);
        for mut finding in found {
            if finding.code == Syntax::OddSpace.into() {
                finding =
                    finding.help("Keepalived treats it as part of a word: fix it on all nodes");
            }
            if finding.severity == Severity::Warning {
                finding = finding.unreported();
            }
            finding.report_to(self);
        }
        if let Cow::Owned(text) = pasted.line() {
            line.overwrite(text);
            line.keep(super::comment::trim(line.text(), 0..line.text().len()));
        }
    }
}

fn roles(words: &Words<'_>) -> Roles {
    let (line, texts, ranges) = (words.line(), words.texts(), words.ranges());
    let (mut roles, mut at) = (Roles::new(), 0);
    let mut is_keyword = true;
    while let Some(&word) = texts.get(at) {
        // A keyword follows the start of the line, a condition or a brace.
        let keyword = match word.rsplit_once('{') {
            Some((_, keyword)) if !word.contains('"') => keyword,
            _ if is_keyword => word,
            _ => "",
        };
        is_keyword = is_keyword && word.starts_with('@') || word.ends_with(['{', '}']);
        let range = ranges[at].clone();
        let joined =
            |first: usize| ranges[first].start..ranges[words.last_joined(first, &["}"])].end;
        let (part, role) = match (keyword, &texts[at + 1..]) {
            // The value of a definition is examined where it is used.
            _ if define::definition(keyword).is_some() => (range.start..line.len(), Role::Text),
            // Adverts carry these, so a different reading would make two masters in a mixed pair.
            ("auth_pass", _) => (next_word(line, range.end), Role::Kept),
            ("key", [id, _, ..]) if id.parse::<u8>().is_ok() => {
                (next_word(line, ranges[at + 1].end), Role::Kept)
            }
            ("password", [_, ..]) => (joined(at + 1), Role::Value),
            ("smtp_login", [_, _, ..]) => (joined(at + 2), Role::Value),
            ("router_id", [_, ..]) => (ranges[at + 1].clone(), Role::Text),
            // A mail address with a display name.
            _ if word.starts_with('"') && word.ends_with(">\"") && word.contains('@') => {
                (range, Role::Text)
            }
            // An argument that is quoted within a command may be a message.
            _ => {
                if word.starts_with('"') {
                    roles.extend(inner_quotations(word, range.start).map(|it| (it, Role::Kept)));
                }
                at += 1;
                continue;
            }
        };
        at = ranges.partition_point(|word| word.start < part.end).max(at + 1);
        roles.push((part, role));
    }
    roles
}

/// The bytes that Keepalived takes for the word after position `end`. It splits at ASCII spaces only.
fn next_word(line: &str, end: usize) -> Range<usize> {
    let glued = line[end..].trim_start_matches(|c: char| !c.is_ascii() && pasted::is_blank(c));
    let rest = glued.trim_start_matches(is_space);
    let length = match rest.strip_prefix('"') {
        Some(quoted) => quoted.find('"').map(|length| length + 2),
        None => rest.find(|c: char| is_space(c) || c == '}'),
    };
    let start = line.len() - rest.len();
    start..start + length.unwrap_or(rest.len())
}

/// The parts between single quotes in a word that begins at byte `start` of its line.
fn inner_quotations(word: &str, start: usize) -> impl Iterator<Item = Range<usize>> {
    let mut quotes = word.match_indices('\'').map(move |(at, _)| start + at);
    std::iter::from_fn(move || Some(quotes.next()?..quotes.next()?))
}
