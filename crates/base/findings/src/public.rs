//! Findings for logs, the journal and the API: file, line and message, without configuration values.
//!
//! Any value may be a secret, so values are hidden by default. A word of a message that is in quotes, or that appears
//! on a line the finding points at, is replaced by `…` unless it is known to be safe: a word of the language's tables,
//! an IP address, or a name. The code that builds a message knows what it quotes, and declares the names: all at once
//! by the finding's code ([`Language::is_logged_whole`]), or one by one ([`Finding::naming`]).

use std::cell::{LazyCell, OnceCell};
use std::collections::HashSet;
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};

use crate::render::{located, password};
use crate::source::{SourceMap, Span};
use crate::{Finding, Language};

/// How many bytes of a line are examined on each side of a span. A long list may have a finding for each value.
const NEAR: usize = 1024;

/// Renders the findings of one configuration for publication.
#[derive(Debug)]
pub struct Public<'s, L> {
    sources: &'s SourceMap,
    /// The arguments of [`Language::NAMING`].
    names: OnceCell<HashSet<&'s str>>,
    language: PhantomData<L>,
}

impl<'s, L: Language> Public<'s, L> {
    /// For findings that point into `sources`.
    #[must_use]
    pub fn new(sources: &'s SourceMap) -> Self {
        Self { sources, names: OnceCell::new(), language: PhantomData }
    }

    /// Formats a finding as one log line.
    #[must_use]
    pub fn line(&self, finding: &Finding<L>) -> String {
        match L::is_logged_whole(finding.code) {
            true => located(finding, self.sources, &finding.message),
            false => located(finding, self.sources, &self.text(finding, &finding.message)),
        }
    }

    /// Formats the hints of a finding, one log line each.
    pub fn help(&self, finding: &Finding<L>) -> impl Iterator<Item = String> {
        finding.help.iter().map(|help| format!("   | {}", self.text(finding, help)))
    }

    /// A sentence of a finding without configuration values.
    fn text(&self, finding: &Finding<L>, mut text: &str) -> String {
        // A finding without a location concerns a file on the command line, or the whole configuration.
        let Some(primary) = &finding.primary else { return text.to_owned() };
        let uses = self.sources.trail(primary.span).map(|step| step.used_at);
        let spans = finding.secondary.iter().chain([primary]).map(|it| it.span).chain(uses);
        let written: HashSet<&str> = spans.flat_map(|it| words(self.line_at(it))).collect();
        // The first word of a line is its keyword, even if it is misspelt.
        let is_letter = |c: char| c.is_ascii_lowercase() || "_-.".contains(c);
        let keyword = self.line_at(primary.span).split_whitespace().next();
        let keyword = keyword.filter(|word| word.chars().all(is_letter));
        let declared: HashSet<&str> = finding.names.iter().flat_map(|it| words(it)).collect();
        let password = password(finding, self.sources).unwrap_or_default();
        let is_name = |word: &str| {
            (declared.contains(word) || L::is_own_word(word) || self.is_name(word))
                && words(password).all(|it| it != word)
        };
        let is_public = |word: &str| Some(word) == keyword || L::is_keyword(word) || is_name(word);
        let mut out = String::new();
        while !text.is_empty() {
            let (plain, quoted, rest) = split_at_quotes(text);
            for (part, is_quoted) in [(plain, false), (quoted, true)] {
                let is_value = |word| (is_quoted || written.contains(word)) && !is_public(word);
                for token in part.split_inclusive(' ') {
                    let core = token.trim_matches(|c| " ()[],.:;'`\"".contains(c));
                    // A single character reveals no secret, and is often the cause of the finding.
                    let is_word = core.chars().nth(1).is_some() || is_quoted && part.contains(' ');
                    match is_word && words(core).any(is_value) && !is_name(core) {
                        true => out.push_str(&token.replacen(core, "…", 1)),
                        false => out.push_str(token),
                    }
                }
            }
            text = rest;
        }
        out
    }

    /// The line on which a span starts, without a comment after the span.
    fn line_at(&self, span: Span) -> &'s str {
        let text = self.sources.file(span.file).text();
        let at = text.floor_char_boundary(span.start as usize);
        let from = text.floor_char_boundary(at.saturating_sub(NEAR));
        let start = text[from..at].rfind('\n').map_or(from, |newline| from + newline + 1);
        let rest = &text[at..text.floor_char_boundary(at + NEAR)];
        let rest = rest.split('\n').next().unwrap_or_default();
        let comment = rest.match_indices(" #").find(|it| at + it.0 >= span.end as usize);
        &text[start..at + comment.map_or(rest.len(), |it| it.0)]
    }

    fn is_name(&self, word: &str) -> bool {
        let names = || {
            let lines = self.sources.files().flat_map(|(_, file)| file.text().lines());
            let name = |line: &'s str| {
                let mut words = line.split_whitespace();
                L::NAMING.contains(&words.next()?).then(|| words.next())?
            };
            lines.filter_map(name).collect()
        };
        word.parse::<IpAddr>().is_ok()
            || word.parse::<SocketAddr>().is_ok()
            || self.names.get_or_init(names).contains(word)
    }
}

/// Declares these names for each finding that quotes them, like [`Finding::naming`].
pub fn declare_names<L: Language>(findings: &mut [Finding<L>], names: &[String]) {
    let known = LazyCell::new(|| names.iter().flat_map(|it| words(it)).collect::<HashSet<_>>());
    for Finding { message, help, names, .. } in findings {
        let quoted = help.iter().chain([&*message]).flat_map(|it| words(it));
        names.extend(quoted.filter(|it| known.contains(it)).map(str::to_owned));
    }
}

/// The words of a text, as keywords are spelt.
pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c));
    parts.map(|it| it.trim_matches(['.', '-'])).filter(|it| !it.is_empty())
}

/// The text before the first quotation, that quotation, and the rest. An apostrophe neither opens nor closes one.
fn split_at_quotes(text: &str) -> (&str, &str, &str) {
    let opens = |(at, _): &(usize, &str)| !text[..*at].ends_with(char::is_alphanumeric);
    let Some((start, sign)) = text.match_indices(['\'', '`', '"']).find(opens) else {
        return (text, "", "");
    };
    let (plain, rest) = text.split_at(start);
    let mut ends = rest.match_indices(sign).skip(1).map(|(at, _)| at + 1);
    let end = ends.find(|end| !rest[*end..].starts_with(char::is_alphanumeric));
    let (quoted, rest) = rest.split_at(end.unwrap_or(rest.len()));
    (plain, quoted, rest)
}
