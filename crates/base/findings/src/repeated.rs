//! Groups findings that report the same problem at many locations, so that it is shown once.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use crate::source::SourceMap;
use crate::{CodeInfo, Finding, Language, Severity};

/// Warnings and advice that differ only in names and numbers are grouped if there are more than this many.
const FEW: usize = 3;

/// A finding, and others that report the same problem at other locations.
#[derive(Clone, Debug)]
pub struct Repeated<'a, L: Language> {
    pub first: &'a Finding<L>,
    pub others: Vec<&'a Finding<L>>,
}

impl<L: Language> Repeated<'_, L> {
    /// Whether all findings of the group have the same message.
    #[must_use]
    pub fn is_literal(&self) -> bool {
        self.others.iter().all(|other| other.message == self.first.message)
    }
}

/// Groups repeated findings, in the order of their first occurrence.
#[must_use]
pub fn repeated<L: Language>(findings: &[Finding<L>]) -> Vec<Repeated<'_, L>> {
    let mut shapes: HashMap<Key, usize> = HashMap::new();
    for finding in findings {
        *shapes.entry(Key::new(finding, shape(&finding.message))).or_default() += 1;
    }
    let mut groups: Vec<Repeated<'_, L>> = Vec::new();
    let mut known: HashMap<Key, usize> = HashMap::new();
    for finding in findings {
        let alike = Key::new(finding, shape(&finding.message));
        // Each error needs its own fix, so only identical errors are grouped.
        let many = finding.severity < Severity::Error && shapes[&alike] > FEW;
        let key = if many { alike } else { Key::new(finding, finding.message.clone()) };
        match known.entry(key) {
            Entry::Occupied(place) => groups[*place.get()].others.push(finding),
            Entry::Vacant(place) => {
                place.insert(groups.len());
                groups.push(Repeated { first: finding, others: Vec::new() });
            }
        }
    }
    groups
}

#[derive(PartialEq, Eq, Hash)]
struct Key {
    code: &'static str,
    severity: Severity,
    text: String,
}

impl Key {
    fn new<L: Language>(finding: &Finding<L>, text: String) -> Self {
        let info: CodeInfo = finding.code.into();
        Self { code: info.id, severity: finding.severity, text }
    }
}

/// A message without its names, numbers and addresses.
fn shape(message: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(message.len()), message);
    while let Some(at) = rest.find(['`', '\'']) {
        let (before, quoted) = rest.split_at(at);
        let (sign, quoted) = quoted.split_at(1);
        out.push_str(before);
        // A quote after a letter is an apostrophe.
        let end = quoted.find(sign).filter(|_| before.is_empty() || before.ends_with(' '));
        match end {
            Some(end) => {
                out.push('…');
                rest = &quoted[end + 1..];
            }
            None => {
                out.push_str(sign);
                rest = quoted;
            }
        }
    }
    out.push_str(rest);
    let varies = |word: &str| word.contains(|c: char| c.is_ascii_digit());
    out.split(' ').map(|word| if varies(word) { "…" } else { word }).collect::<Vec<_>>().join(" ")
}

/// Lists the lines of the other findings, as in `lines 3 to 8, 12 and 15`, with one text for each file. The path is
/// omitted for the file of `first`.
#[must_use]
pub fn locations<L: Language>(group: &Repeated<'_, L>, sources: &SourceMap) -> Vec<String> {
    let place = |finding: &Finding<L>| {
        let span = sources.outermost(finding.primary.as_ref()?.span);
        let file = sources.file(span.file).path().display().to_string();
        Some((file, sources.location(span).line))
    };
    let first_file = place(group.first).map(|(file, _)| file);
    let mut files: Vec<(String, Vec<u32>)> = Vec::new();
    for (file, line) in group.others.iter().filter_map(|it| place(it)) {
        match files.iter_mut().find(|(known, _)| *known == file) {
            Some((_, lines)) => lines.push(line),
            None => files.push((file, vec![line])),
        }
    }
    let mut texts = Vec::new();
    for (file, mut lines) in files {
        lines.sort_unstable();
        lines.dedup();
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for line in lines {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == line => *last = line,
                _ => runs.push((line, line)),
            }
        }
        let many = runs.len() > 1 || runs.iter().any(|(first, last)| first < last);
        let mut parts: Vec<String> = runs
            .iter()
            .map(|(first, last)| match last - first {
                0 => first.to_string(),
                1 => format!("{first}, {last}"),
                _ => format!("{first} to {last}"),
            })
            .collect();
        let last = parts.pop().unwrap_or_default();
        let list = if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) };
        let word = if many { "lines" } else { "line" };
        let of =
            if first_file.as_ref() == Some(&file) { String::new() } else { format!("{file}, ") };
        texts.push(format!("{of}{word} {list}"));
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shape_of_a_sentence_has_no_names_and_numbers() {
        assert_eq!(shape("10.0.0.1 has no prefix in `VI 1` here"), "… has no prefix in … here");
        assert_eq!(
            shape("server 'a b' is what the node's file names"),
            "server … is what the node's file names"
        );
        assert_eq!(shape("one ` alone"), "one ` alone");
    }
}
