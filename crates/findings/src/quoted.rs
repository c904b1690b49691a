//! Findings quote what they are about. What is blotted out in the line must not stand in their sentences.

use std::borrow::Cow;

use crate::source::{SourceMap, Span};
use crate::{Finding, Language};

/// Shorter words tell nothing, and any sentence may have them by chance.
const SHORTEST: usize = 3;

/// The finding as it may be shown.
pub(crate) fn without_secrets<'f, L: Language>(
    finding: &'f Finding<L>,
    sources: &SourceMap,
) -> Cow<'f, Finding<L>> {
    let secrets = finding.primary.as_ref().and_then(|it| secret_words::<L>(it.span, sources));
    let Some(secrets) = secrets.filter(|it| !it.is_empty()) else { return Cow::Borrowed(finding) };
    let mut shown = finding.clone();
    let labels = shown.primary.iter_mut().chain(&mut shown.secondary).map(|it| &mut it.text);
    for text in labels.chain(&mut shown.help).chain([&mut shown.message]) {
        *text = blotted(text, &secrets);
    }
    // An editor would write the stars.
    let mut replacements = finding.suggestion.iter().chain(&finding.further);
    if replacements.any(|it| blotted(&it.replacement, &secrets) != it.replacement) {
        (shown.suggestion, shown.further) = (None, Vec::new());
    }
    Cow::Owned(shown)
}

/// The words of a place that its line does not show. Other lines are not asked: there may be a finding for each.
fn secret_words<L: Language>(span: Span, sources: &SourceMap) -> Option<Vec<&str>> {
    let file = sources.file(span.file);
    let line = file.line_range(sources.location(span).line)?;
    let written = file.text().get(span.start as usize..line.end.min(span.end as usize))?;
    let masked = L::masked(&file.text()[line]);
    let is_secret = |word: &&str| word.len() >= SHORTEST && !masked.contains(word);
    Some(written.split(is_border).filter(is_secret).collect())
}

fn blotted(text: &str, secrets: &[&str]) -> String {
    let blot = |part: &str| match part.trim_end_matches(is_border) {
        word if secrets.contains(&word) => "*".repeat(word.len()) + &part[word.len()..],
        _ => part.to_owned(),
    };
    text.split_inclusive(is_border).map(blot).collect()
}

fn is_border(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}
