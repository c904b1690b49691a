//! Renders findings as annotated source snippets or as JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use annotate_snippets::{Annotation, AnnotationKind, Group, Level, Patch, Renderer, Snippet};
use serde::Serialize;
use sorting::Arrange as _;

use crate::public::words;
use crate::repeated::{self, Repeated};
use crate::source::{Expander, FileId, SourceMap, Span};
use crate::{CodeInfo, Finding, Label, Language, Severity, Suggestion};

/// How findings are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    /// Whether to use ANSI colours.
    pub colour: bool,
    /// The maximum width in columns, at least 40.
    pub width: usize,
}

impl Default for Style {
    fn default() -> Self {
        Self { colour: false, width: 80 }
    }
}

/// The maximum number of steps shown for a chain of expansions or includes.
const MAX_STEPS: usize = 3;

/// One finding as text, without a newline at the end.
#[must_use]
pub fn text<L: Language>(finding: &Finding<L>, sources: &SourceMap, style: Style) -> String {
    group(&Repeated { first: finding, others: Vec::new() }, sources, style)
}

/// A finding with all its locations as text, without a newline at the end.
#[must_use]
pub fn group<L: Language>(group: &Repeated<'_, L>, sources: &SourceMap, style: Style) -> String {
    let finding = &*without_password(group.first, sources);
    let width = style.width.max(40);
    let info: CodeInfo = finding.code.into();
    let level = level(finding.severity);
    let title = wrap(&finding.message, width.saturating_sub(20));
    let fits = finding.primary.as_ref().is_none_or(|label| fits(label, sources, width));
    let mut report = level.primary_title(title).id(info.id).elements(
        // Without a location there is no snippet, and only the title is shown.
        snippets(finding, sources, fits),
    );
    if let Some(label) = &finding.primary {
        if !fits {
            report =
                report.element(Level::NOTE.message(wrap(&label.text, width.saturating_sub(12))));
        }
        for note in chain(label.span, sources) {
            report = report.element(Level::NOTE.message(note));
        }
    }
    for note in others(group, sources) {
        report = report.element(Level::NOTE.message(wrap(&note, width.saturating_sub(12))));
    }
    for help in &finding.help {
        report = report.element(Level::HELP.message(wrap(help, width.saturating_sub(12))));
    }
    let mut parts: Vec<Group<'_>> = vec![report];
    if let Some(suggestion) = &finding.suggestion {
        let file = sources.file(suggestion.span.file);
        let (range, line) = lines(sources, suggestion.span.file, [suggestion.span]);
        let at = within(file.text(), suggestion.span, &range);
        let mut snippet = Snippet::source(mask_lines::<L>(&file.text()[range.clone()]))
            .line_start(line)
            .path(file.path().to_string_lossy().into_owned())
            .patch(Patch::new(at, suggestion.replacement.clone()));
        let near = |it: &&Suggestion| {
            let (start, end) = (it.span.start as usize, it.span.end as usize);
            it.span.file == suggestion.span.file && range.start <= start && end <= range.end
        };
        for other in finding.further.iter().filter(near) {
            let at = within(file.text(), other.span, &range);
            snippet = snippet.patch(Patch::new(at, other.replacement.clone()));
        }
        let title = if finding.is_guess { "possible fix" } else { "suggested fix" };
        parts.push(Level::HELP.secondary_title(title).element(snippet));
    }
    let renderer = if style.colour { Renderer::styled() } else { Renderer::plain() };
    renderer.term_width(width).render(&parts)
}

/// Notes that list the group's other locations.
fn others<L: Language>(group: &Repeated<'_, L>, sources: &SourceMap) -> Vec<String> {
    if group.is_literal() {
        let places = repeated::locations(group, sources);
        return places.into_iter().map(|place| format!("also in {place}")).collect();
    }
    let first_file = group.first.primary.as_ref().map(|it| sources.outermost(it.span).file);
    let line = |finding: &&Finding<L>| match &finding.primary {
        Some(label) => {
            let at = sources.outermost(label.span);
            let path = sources.file(at.file).path().display();
            let of = if first_file == Some(at.file) { String::new() } else { format!("{path}, ") };
            let shown = without_password(finding, sources);
            format!("{of}line {}: {}", sources.location(at).line, shown.message)
        }
        None => finding.message.clone(),
    };
    group.others.iter().map(line).collect()
}

fn level(severity: Severity) -> Level<'static> {
    match severity {
        Severity::Error => Level::ERROR,
        Severity::Warning => Level::WARNING,
        Severity::Deprecated => Level::WARNING.with_name("deprecated"),
        Severity::Advice => Level::INFO.with_name("advice"),
    }
}

/// Whether the label has room beside its underline.
fn fits(label: &Label, sources: &SourceMap, width: usize) -> bool {
    // Line number, frame and spaces.
    const MARGIN: usize = 10;
    let file = sources.file(label.span.file);
    let end = file.location(label.span.end).column as usize;
    label.text.is_empty() || end + label.text.chars().count() + MARGIN <= width
}

/// The labels of one file, each with its kind, span and text.
type Marks<'a> = Vec<(AnnotationKind, Span, Cow<'a, str>)>;

/// The lines that the labels are on, the primary one's first.
fn snippets<'a, L: Language>(
    finding: &'a Finding<L>,
    sources: &'a SourceMap,
    label_primary: bool,
) -> Vec<Snippet<'a, Annotation<'a>>> {
    let mut primary_file = None;
    let mut labels: BTreeMap<FileId, Marks<'a>> = BTreeMap::new();
    let mut add = |kind, label: &'a Label, shown: bool| {
        let text = if shown { label.text.as_str() } else { "" };
        let place = labels.entry(label.span.file).or_default();
        place.push((kind, label.span, Cow::Borrowed(text)));
    };
    if let Some(label) = &finding.primary {
        primary_file = Some(label.span.file);
        add(AnnotationKind::Primary, label, label_primary);
    }
    for label in &finding.secondary {
        add(AnnotationKind::Context, label, true);
    }
    if let Some(label) = &finding.primary {
        let mut steps: Vec<_> = sources.trail(label.span).collect();
        // In a long chain, the outermost use is the most informative.
        if steps.len() > MAX_STEPS {
            steps.drain(MAX_STEPS - 1..steps.len() - 1);
        }
        for step in steps {
            let text = match &step.expander {
                Expander::Definition(name) => format!("expanded from ${name} here"),
                Expander::Iteration(values) => format!("in iteration {values}"),
            };
            labels.entry(step.used_at.file).or_default().push((
                AnnotationKind::Context,
                step.used_at,
                Cow::Owned(text),
            ));
        }
    }
    let mut snippets = Vec::new();
    let first = primary_file.and_then(|file| labels.remove_entry(&file));
    for (file, labels) in first.into_iter().chain(labels).flat_map(nearby) {
        let (range, line) = lines(sources, file, labels.iter().map(|(_, span, _)| *span));
        let source = sources.file(file);
        let mut snippet = Snippet::source(mask_lines::<L>(&source.text()[range.clone()]))
            .line_start(line)
            .path(source.path().to_string_lossy().into_owned());
        for (kind, span, text) in labels {
            let annotation = kind.span(within(source.text(), span, &range));
            snippet = snippet.annotation(match text {
                text if text.is_empty() => annotation,
                text => annotation.label(text),
            });
        }
        snippets.push(snippet);
    }
    snippets
}

/// Splits the labels of a file into snippets. A snippet costs time for all text between its labels, so distant labels
/// get their own.
fn nearby((file, marks): (FileId, Marks<'_>)) -> Vec<(FileId, Marks<'_>)> {
    const MAX_DISTANCE: u32 = 4096;
    let mut groups: Vec<(FileId, Marks<'_>)> = Vec::new();
    for mark in marks {
        let is_near = |group: &Marks<'_>| group[0].1.start.abs_diff(mark.1.start) <= MAX_DISTANCE;
        match groups.iter().position(|(_, group)| is_near(group)) {
            Some(index) => groups[index].1.push(mark),
            None => groups.push((file, vec![mark])),
        }
    }
    groups
}

/// Notes for the `include` lines that led to a span's file.
fn chain(span: Span, sources: &SourceMap) -> Vec<String> {
    let mut notes: Vec<String> = sources
        .includes(span)
        .take(MAX_STEPS)
        .map(|include| {
            let path = sources.file(include.file).path().display();
            format!("included from {path}:{}", sources.location(include).line)
        })
        .collect();
    if sources.includes(span).count() > MAX_STEPS {
        notes.push("and so on".to_owned());
    }
    notes
}

/// The bytes of the whole lines that the spans are on, and the number of the first line.
fn lines(
    sources: &SourceMap,
    file: FileId,
    spans: impl IntoIterator<Item = Span>,
) -> (Range<usize>, usize) {
    let source = sources.file(file);
    let mut first = u32::MAX;
    let mut last = 1;
    for span in spans {
        first = first.min(source.location(span.start).line);
        // A span that ends with a newline ends on the line before.
        last = last.max(source.location(span.end.saturating_sub(1).max(span.start)).line);
    }
    let first = first.min(last);
    let start = source.line_range(first).map_or(0, |range| range.start);
    let end = source.line_range(last).map_or(source.text().len(), |range| range.end);
    (start..end.max(start), first as usize)
}

/// The range of a span within whole lines of a text. A line excludes its carriage returns, but a span may not. The
/// renderer cannot handle a span that ends before it starts, or within a character.
fn within(text: &str, span: Span, lines: &Range<usize>) -> Range<usize> {
    let place = |at: usize| at.clamp(lines.start, lines.end) - lines.start;
    let start = text.floor_char_boundary(span.start as usize);
    let end = text.ceil_char_boundary(span.end as usize);
    place(start)..place(end.max(start))
}

/// Prepares whole lines for a terminal, keeping their byte length. Passwords become asterisks. A vertical tab becomes a
/// space, because its zero width breaks the renderer. Quotes, braces, comment signs and spaces stay, because they can
/// be the cause of a finding.
#[must_use]
pub fn mask_lines<L: Language>(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let password = L::password(line).unwrap_or_default();
        for (at, c) in line.char_indices() {
            if password.contains(&at) && !c.is_whitespace() && !"\"'#!{}\\".contains(c) {
                out.extend(std::iter::repeat_n('*', c.len_utf8()));
            } else {
                out.push(if c == '\x0b' { ' ' } else { c });
            }
        }
    }
    out
}

/// Applies [`mask_lines`] to a whole file, and ends each line with a newline.
#[must_use]
pub fn mask_file<L: Language>(text: &str) -> String {
    mask_lines::<L>(text).lines().flat_map(|line| [line, "\n"]).collect()
}

/// The password on the line that a finding points at.
pub(crate) fn password<'s, L: Language>(
    finding: &Finding<L>,
    sources: &'s SourceMap,
) -> Option<&'s str> {
    let span = finding.primary.as_ref()?.span;
    let file = sources.file(span.file);
    let line = &file.text()[file.line_range(sources.location(span).line)?];
    Some(&line[L::password(line)?])
}

/// A copy of a finding that points at a password, with asterisks where its texts quote the password.
fn without_password<'f, L: Language>(
    finding: &'f Finding<L>,
    sources: &SourceMap,
) -> Cow<'f, Finding<L>> {
    // Any sentence may contain a shorter word by chance.
    const MIN_LENGTH: usize = 3;
    let Some(password) = password(finding, sources).filter(|_| !L::is_logged_whole(finding.code))
    else {
        return Cow::Borrowed(finding);
    };
    let mut shown = finding.clone();
    for word in words(password).filter(|it| it.len() >= MIN_LENGTH && !L::is_keyword(it)) {
        let labels = shown.primary.iter_mut().chain(&mut shown.secondary).map(|it| &mut it.text);
        for text in labels.chain(&mut shown.help).chain([&mut shown.message]) {
            if words(text).any(|it| it == word) {
                *text = text.replace(word, &"*".repeat(word.len()));
            }
        }
        if finding.edits().any(|it| it.replacement.contains(word)) {
            (shown.suggestion, shown.further) = (None, Vec::new());
        }
    }
    Cow::Owned(shown)
}

/// Breaks a text into lines of at most `width` columns, at spaces. A command with options in backticks stays on one
/// line, so that it can be copied.
#[must_use]
pub fn wrap(text: &str, width: usize) -> String {
    let mut result = String::with_capacity(text.len() + 8);
    let mut column = 0;
    let parts: Vec<&str> = text.split('`').collect();
    let is_command =
        |part: usize| part % 2 == 1 && part + 1 < parts.len() && parts[part].contains(" -");
    let commands: Vec<bool> = (0..parts.len()).map(is_command).collect();
    let mut part = 0;
    let is_break = |c: char| {
        part += usize::from(c == '`');
        c == ' ' && !commands[part]
    };
    for word in text.split(is_break) {
        let length = word.chars().count();
        if column > 0 && column + 1 + length > width {
            result.push('\n');
            column = 0;
        } else if column > 0 {
            result.push(' ');
            column += 1;
        }
        result.push_str(word);
        column += length;
    }
    result
}

/// A source range in JSON output. Lines and columns count from 1, columns in characters; the end is exclusive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SourceRange {
    /// The file, as it was opened.
    pub path: String,
    pub line: u32,
    pub column: u32,
    pub end_line: u32,
    /// The column after the last character.
    pub end_column: u32,
    /// The label or replacement; may be empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub text: String,
}

impl SourceRange {
    fn new(span: Span, text: &str, sources: &SourceMap) -> Self {
        let file = sources.file(span.file);
        let (start, end) = (file.location(span.start), file.location(span.end));
        Self {
            path: file.path().to_string_lossy().into_owned(),
            line: start.line,
            column: start.column,
            end_line: end.line,
            end_column: end.column,
            text: text.to_owned(),
        }
    }
}

/// A machine-readable finding: one record of `--format json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Record {
    /// Stable identifier, as in `SF0101`.
    pub code: &'static str,
    /// Stable name, as in `unclosed-block`.
    pub name: &'static str,
    /// `error`, `warning`, `deprecated` or `advice`.
    pub severity: &'static str,
    /// A field named after the original program: whether that program reports the finding too.
    #[serde(flatten)]
    pub complains: BTreeMap<&'static str, bool>,
    /// One sentence.
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<SourceRange>,
    /// Related locations.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub related: Vec<SourceRange>,
    /// The sites of the `$NAME` or `~SEQ` expansions that produced the text, innermost first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expanded_from: Vec<SourceRange>,
    /// The include lines that led to the file, innermost first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub included_from: Vec<SourceRange>,
    /// Hints, one sentence each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub help: Vec<String>,
    /// The range to replace, with the replacement in `text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suggestion: Option<SourceRange>,
    /// Further replacements of the same fix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub further_suggestions: Vec<SourceRange>,
    /// The suggestion is a guess, which `check --fix` does not write.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_guess: bool,
}

/// One finding as a record.
#[must_use]
pub fn record<L: Language>(finding: &Finding<L>, sources: &SourceMap) -> Record {
    let finding = without_password(finding, sources);
    let place = |label: &Label| SourceRange::new(label.span, &label.text, sources);
    let replaced = |it: &Suggestion| SourceRange::new(it.span, &it.replacement, sources);
    let primary = finding.primary.as_ref();
    let info: CodeInfo = finding.code.into();
    Record {
        code: info.id,
        name: info.name,
        severity: severity(finding.severity),
        complains: BTreeMap::from([(L::PROGRAM, finding.class != L::Class::default())]),
        message: finding.message.clone(),
        place: primary.map(place),
        related: finding.secondary.iter().map(place).collect(),
        expanded_from: primary.map_or_else(Vec::new, |label| {
            let step = |step: &crate::source::Expansion| {
                let text = match &step.expander {
                    Expander::Definition(name) => format!("${name}"),
                    Expander::Iteration(values) => values.to_string(),
                };
                SourceRange::new(step.used_at, &text, sources)
            };
            sources.trail(label.span).map(step).collect()
        }),
        included_from: primary.map_or_else(Vec::new, |label| {
            sources.includes(label.span).map(|span| SourceRange::new(span, "", sources)).collect()
        }),
        help: finding.help.clone(),
        suggestion: finding.suggestion.as_ref().map(replaced),
        further_suggestions: finding.further.iter().map(replaced).collect(),
        is_guess: finding.is_guess,
    }
}

/// The name of a severity.
#[must_use]
pub const fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
        Severity::Deprecated => "deprecated",
        Severity::Advice => "advice",
    }
}

/// All findings as a JSON array of [`Record`]s, with a newline at the end.
#[must_use]
pub fn json<L: Language>(findings: &[Finding<L>], sources: &SourceMap) -> String {
    let records: Vec<Record> = findings.iter().map(|d| record(d, sources)).collect();
    // Serializing strings and numbers cannot fail.
    let mut text = serde_json::to_string_pretty(&records).unwrap_or_default();
    text.push('\n');
    text
}

/// One finding in one line, with the configuration values that it quotes. For a terminal: logs get
/// [`Public::line`](crate::Public::line).
#[must_use]
pub fn line<L: Language>(finding: &Finding<L>, sources: &SourceMap) -> String {
    located(finding, sources, &without_password(finding, sources).message)
}

/// A message with the location of its finding. For expanded text, that is the line of the outermost expansion.
pub(crate) fn located<L: Language>(
    finding: &Finding<L>,
    sources: &SourceMap,
    message: &str,
) -> String {
    let Some(label) = &finding.primary else { return message.to_owned() };
    let span = sources.outermost(label.span);
    L::log_line(sources.file(span.file).path(), sources.location(span).line, message)
}

/// Sorts findings by location, those without one first.
pub fn sort<L: Language>(findings: &mut [Finding<L>], sources: &SourceMap) {
    findings.arrange_by_key(|d| {
        d.primary.as_ref().map(|label| {
            let at = sources.outermost(label.span);
            (at.file, at.start, label.span.start)
        })
    });
}

/// Counts the findings by severity, as in `2 errors, 1 warning`. A repeated finding counts once.
#[must_use]
pub fn summary<L: Language>(findings: &[Finding<L>]) -> String {
    let groups = repeated::repeated(findings);
    let count = |severity| groups.iter().filter(|it| it.first.severity == severity).count();
    let parts: Vec<String> = [
        (count(Severity::Error), "error", "errors"),
        (count(Severity::Warning), "warning", "warnings"),
        (count(Severity::Deprecated), "deprecation", "deprecations"),
        (count(Severity::Advice), "suggestion", "suggestions"),
    ]
    .into_iter()
    .filter(|(n, ..)| *n > 0)
    .map(|(n, one, many)| format!("{n} {}", if n == 1 { one } else { many }))
    .collect();
    if parts.is_empty() { "no problems found".to_owned() } else { parts.join(", ") }
}
