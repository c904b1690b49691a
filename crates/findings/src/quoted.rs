//! Findings quote what they are about. What is blotted out in the line must not stand in their sentences.

use std::borrow::Cow;
use std::cell::LazyCell;

use crate::source::{Expander, Expansion, SourceMap, Span};
use crate::{Finding, Language};

/// Shorter words tell nothing, and any sentence may have them by chance.
const SHORTEST: usize = 3;

/// The finding as it may be shown.
pub(crate) fn without_secrets<'f, L: Language>(
    finding: &'f Finding<L>,
    sources: &SourceMap,
) -> Cow<'f, Finding<L>> {
    let Some(place) = &finding.primary else { return Cow::Borrowed(finding) };
    let (written, secrets) = (sources.text(place.span), secret_words(finding, place.span, sources));
    let Some(secrets) = secrets.filter(|it| !it.is_empty()) else { return Cow::Borrowed(finding) };
    let mut shown = finding.clone();
    let labels = shown.primary.iter_mut().chain(&mut shown.secondary).map(|it| &mut it.text);
    for text in labels.chain(&mut shown.help).chain([&mut shown.message]) {
        *text = blotted_in_quotes(text, &secrets, written);
    }
    // An editor would write the stars.
    let mut replacements = finding.suggestion.iter().chain(&finding.further);
    if replacements.any(|it| blotted(&it.replacement, &secrets) != it.replacement) {
        (shown.suggestion, shown.further) = (None, Vec::new());
    }
    Cow::Owned(shown)
}

/// The words of a place that the finding says and the line does not show; all of them in a definition that is used as
/// a secret. Other lines are not asked: there may be a finding for each.
fn secret_words<'s, L: Language>(
    finding: &'s Finding<L>,
    span: Span,
    sources: &'s SourceMap,
) -> Option<Vec<&'s str>> {
    let file = sources.file(span.file);
    let line = file.line_range(sources.location(span).line)?;
    let written = file.text().get(span.start as usize..line.end.min(span.end as usize))?;
    // A long list may have a finding for each of its values.
    let masked = LazyCell::new(|| L::masked(&file.text()[line]));
    let is_in_secret =
        LazyCell::new(|| sources.trail(span).any(|step| is_secret_use::<L>(step, sources)));
    let is_shown = |word: &str| masked.split(is_border).any(|it| it == word) && !*is_in_secret;
    let is_secret = |word: &&str| word.len() >= SHORTEST && says(finding, word) && !is_shown(word);
    let hides = |_: &&str| !masked.contains(written) || *is_in_secret;
    let texts = expanded(written, &finding.message).filter(hides).into_iter().chain([written]);
    Some(texts.flat_map(|it| it.split(is_border)).filter(is_secret).collect())
}

/// What has become of a word with a definition in it, such as `auth_pass=$A`, if the message quotes it.
fn expanded<'m>(written: &str, message: &'m str) -> Option<&'m str> {
    let (start, _) = written.split_once('$').filter(|(start, _)| !start.is_empty())?;
    message[message.find(&format!("`{start}"))?..].split_whitespace().next()
}

/// Whether a definition is used where its line has a secret.
fn is_secret_use<L: Language>(step: &Expansion, sources: &SourceMap) -> bool {
    let (used_at, file) = (step.used_at, sources.file(step.used_at.file));
    let line = file.line_range(sources.location(used_at).line);
    matches!(step.expander, Expander::Definition(_))
        && line.is_some_and(|line| {
            let at = |place: u32| (place as usize).saturating_sub(line.start);
            let place = at(used_at.start)..at(used_at.end);
            L::masked(&file.text()[line]).get(place).is_some_and(|it| it != sources.text(used_at))
        })
}

fn says<L: Language>(finding: &Finding<L>, word: &str) -> bool {
    let labels = finding.primary.iter().chain(&finding.secondary).map(|it| &it.text);
    let replacements = finding.suggestion.iter().chain(&finding.further).map(|it| &it.replacement);
    let mut texts = labels.chain(replacements).chain(&finding.help).chain([&finding.message]);
    texts.any(|text| text.contains(word))
}

/// The sentence's own words stay: stars in their place would tell the secret to all who know the sentence.
fn blotted_in_quotes(mut text: &str, secrets: &[&str], written: &str) -> String {
    let mut shown = String::new();
    // An apostrophe opens no quotation.
    let opens = |before: &str| !before.ends_with(char::is_alphanumeric);
    while let Some((at, sign)) =
        text.match_indices(['`', '\'', '"']).find(|it| opens(&text[..it.0]))
    {
        let (own, rest) = text.split_at(at + 1);
        // The sign may be part of what is quoted.
        let end = if written.contains(sign) { rest.rfind(sign) } else { rest.find(sign) };
        let (quoted, rest) = rest.split_at(end.map_or(rest.len(), |at| at + 1));
        shown.extend([own, &blotted(quoted, secrets)]);
        text = rest;
    }
    shown + text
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
