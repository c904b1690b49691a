//! Findings that point into the files that haproxy.cfg names: ACL lists, maps, `crt-list` and SPOE files.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use findings::pasted::{self, LITERAL, Pasted, Role, Syntax as Quoting};
use findings::source::{SourceMap, Span, offset};
use sample::pattern::file::{self, Layout, Line};

use crate::diagnostics::{Finding, HaproxyLevel, Syntax};
use crate::files::overlay::Overlay;

/// The maximum number of findings of one kind per file. A generated list may have the same error on a million lines.
pub(crate) const MAX_PER_KIND: usize = 100;

const ENTRY: Quoting = Quoting { quotes: &[], comments: &[] };
const CRT_LIST: Quoting = Quoting { quotes: &[], comments: &['#'] };

/// The files that have findings, with their texts. Until [`Self::finish`], the primary span and the suggestions of a
/// finding are byte ranges without a file.
#[derive(Default)]
pub(crate) struct SideFiles(RefCell<BTreeMap<PathBuf, (String, Vec<Finding>)>>);

impl SideFiles {
    /// Adds the files to `sources`, and returns the findings.
    pub(crate) fn finish(&self, sources: &mut SourceMap) -> Vec<Finding> {
        let mut all = Vec::new();
        for (path, (text, mut findings)) in self.0.take() {
            let file = sources.add_file(path, text, None);
            for finding in &mut findings {
                let edits = finding.suggestion.iter_mut().chain(&mut finding.further);
                let primary = finding.primary.iter_mut().map(|label| &mut label.span);
                edits.map(|edit| &mut edit.span).chain(primary).for_each(|span| span.file = file);
            }
            all.append(&mut findings);
        }
        all
    }
}

/// A byte range of a side file.
pub(crate) fn byte_span(start: usize, length: usize) -> Span {
    Span { start: offset(start), end: offset(start + length), ..Span::NOWHERE }
}

/// Records findings about the file `name`. A file that several lines name has each finding once.
pub(crate) fn report(
    overlay: &Overlay<'_>,
    name: &str,
    text: &str,
    findings: impl Iterator<Item = Finding>,
) {
    let mut findings = findings.peekable();
    if findings.peek().is_none() {
        return;
    }
    let mut files = overlay.side_files.0.borrow_mut();
    let file = files.entry(overlay.resolve(Path::new(name)));
    let (_, known) = file.or_insert_with(|| (text.to_owned(), Vec::new()));
    let kind = |it: &Finding| (it.code, it.severity);
    let identity = |it: &Finding| (kind(it), it.primary.as_ref().map(|label| label.span));
    let mut seen: HashSet<_> = known.iter().map(identity).collect();
    let mut counts = BTreeMap::new();
    for mut finding in findings {
        let count = counts.entry(kind(&finding)).or_insert(0);
        *count += 1;
        if *count == MAX_PER_KIND {
            finding = finding.help("further findings of this kind in this file are not listed");
        }
        if *count <= MAX_PER_KIND && seen.insert(identity(&finding)) {
            known.push(finding);
        }
    }
}

/// Checks the entries of an ACL list or a map.
pub(crate) fn check_list(overlay: &Overlay<'_>, name: &str, text: &str, layout: Layout) {
    if !pasted::is_literal(text) {
        report(overlay, name, text, file::lines(text, layout).flat_map(|line| entry(&line)));
    }
}

/// Checks a `crt-list`, whose parser splits words at all Unicode spaces.
pub(crate) fn check_crt_list(overlay: &Overlay<'_>, name: &str, text: &str) {
    if !pasted::is_literal(text) {
        let findings = lines_with_spans(text).flat_map(|(line, span)| {
            crate::syntax::pasted::findings(&Pasted::new(line, CRT_LIST, |_| Vec::new()), span)
        });
        report(overlay, name, text, findings);
    }
}

/// Checks a file in the syntax of haproxy.cfg, and returns the text to parse.
pub(crate) fn statements(overlay: &Overlay<'_>, name: &str, text: &str) -> String {
    if pasted::is_literal(text) {
        return text.to_owned();
    }
    let mut clean = String::with_capacity(text.len());
    let findings = lines_with_spans(text).flat_map(|(line, span)| {
        let (line, findings) = crate::syntax::pasted::statement(line, span);
        clean.extend([&*line, "\n"]);
        findings
    });
    report(overlay, name, text, findings);
    clean
}

fn lines_with_spans(text: &str) -> impl Iterator<Item = (&str, Span)> {
    text.lines()
        .map(move |line| (line, byte_span(line.as_ptr().addr() - text.as_ptr().addr(), line.len())))
}

fn entry(line: &Line<'_>) -> Vec<Finding> {
    let span = byte_span(line.start, line.text.len());
    let last = line.value.as_ref().unwrap_or(&line.key);
    let is_comment = |at: &usize| line.text[last.start..*at].ends_with(pasted::is_blank);
    let mut signs = line.text[last.clone()].match_indices('#').map(|(at, _)| last.start + at);
    let comment = signs.find(is_comment);
    let checked =
        comment.map_or(line.text, |at| line.text[..at].trim_end_matches(pasted::is_blank));
    let pasted = Pasted::new(checked, ENTRY, |_| {
        // A value of one word is usually a name or a URL, and one of several words a sentence.
        let value = line.value.clone().map(|value| value.start..value.end.min(checked.len()));
        let value = value.map(|value| {
            let is_sentence = checked[value.clone()].contains(pasted::is_blank);
            (value, if is_sentence { Role::Text } else { Role::Kept })
        });
        std::iter::once((line.key.clone(), Role::Value)).chain(value).collect()
    });
    let mut findings = crate::syntax::pasted::findings(&pasted, span);
    let trimmed = line.key().trim_end_matches([' ', '\t']);
    let (message, help, end) = match comment {
        Some(_) => (
            "'#' does not start a comment after an entry: it and the rest of the line are part of the entry",
            "put the comment on a line of its own",
            checked.len(),
        ),
        None if trimmed.len() < line.key.len() => (
            "the blanks at the end of this entry are part of its pattern",
            "remove them",
            line.key.start + trimmed.len(),
        ),
        None => return findings,
    };
    let rest = span.part(end, line.text.len());
    // HAProxy has no such warning, so `zero-warning` must not count it.
    let finding = Finding::warning(Syntax::EntryEnd, message).class(HaproxyLevel::Notice);
    let help = format!("{help}; if this is intended, add this comment line to the file: {LITERAL}");
    findings.push(finding.at(rest, "").help(help).suggest(rest, "").needs_review());
    findings
}
