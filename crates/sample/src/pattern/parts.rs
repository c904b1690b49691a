//! Substring patterns (`sub`). One pass over the text finds all of them, which matters for bot lists with thousands
//! of entries.

use std::sync::Arc;

use aho_corasick::{AhoCorasick, MatchKind};

use super::Entry;

/// So few are looked for one after the other.
const FEW: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Parts {
    /// In the order of the file. `None`: it was removed.
    all: Vec<Option<Part>>,
    removed: usize,
    /// Finds the first `known` of them.
    automaton: Option<AhoCorasick>,
    known: usize,
}

#[derive(Clone, Debug)]
struct Part {
    key: Box<[u8]>,
    entry: Arc<Entry>,
}

impl Parts {
    pub(super) fn add(&mut self, key: Box<[u8]>, entry: &Arc<Entry>) {
        self.all.push(Some(Part { key, entry: Arc::clone(entry) }));
    }

    pub(super) fn remove(&mut self, entry: &Arc<Entry>) {
        let is_it = |part: &Part| Arc::ptr_eq(&part.entry, entry);
        if let Some(part) = self.all.iter_mut().find(|part| part.as_ref().is_some_and(is_it)) {
            *part = None;
            self.removed += 1;
        }
    }

    /// Gets ready for searches. A few changes do not make everything anew.
    pub(super) fn settle(&mut self) {
        let late = self.all.len() - self.known;
        if late + self.removed <= FEW + self.known / 8 {
            return;
        }
        self.all.retain(Option::is_some);
        self.removed = 0;
        let keys = self.all.iter().flatten().map(|part| &part.key);
        // What is too large for it is searched one by one.
        self.automaton = AhoCorasick::builder().match_kind(MatchKind::Standard).build(keys).ok();
        self.known = if self.automaton.is_some() { self.all.len() } else { 0 };
    }

    /// The first pattern that the text contains.
    pub(super) fn find(&self, text: &[u8]) -> Option<&Arc<Entry>> {
        let known = self.automaton.as_ref().and_then(|automaton| {
            let found = automaton.find_overlapping_iter(text).map(|it| it.pattern().as_usize());
            found.filter(|&at| self.all[at].is_some()).min()
        });
        let known = known.and_then(|at| self.all[at].as_ref());
        let mut late = self.all[self.known..].iter().flatten();
        let part = known.or_else(|| late.find(|part| contains(text, &part.key)))?;
        Some(&part.entry)
    }
}

fn contains(text: &[u8], wanted: &[u8]) -> bool {
    let Some(first) = wanted.first() else { return true };
    (0..text.len()).any(|at| text[at] == *first && text[at..].starts_with(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u64) -> Arc<Entry> {
        Arc::new(Entry { id, key: String::new(), value: None })
    }

    #[test]
    fn the_first_of_the_file_is_found_whatever_was_changed() {
        let keys = ["bot", "robot", "spider", "a", "ab", "crawl", "x-", "wget", "curl", "scan"];
        let mut known: Vec<(&str, _)> = keys.into_iter().zip((0..).map(entry)).collect();
        let mut parts = Parts::default();
        let check = |parts: &Parts, known: &[(&str, Arc<Entry>)]| {
            for text in ["a robot", "Mozilla", "cab", "scanner x-1", "", "late", "curl/8"] {
                let first = known.iter().find(|(key, _)| text.contains(key));
                let found = parts.find(text.as_bytes()).map(|entry| entry.id);
                assert_eq!(found, first.map(|(_, entry)| entry.id), "{text}");
            }
        };
        for (key, entry) in &known {
            parts.add(key.as_bytes().into(), entry);
        }
        check(&parts, &known);
        parts.settle();
        assert_eq!(parts.known, keys.len());
        check(&parts, &known);
        known.push(("late", entry(99)));
        parts.add((*b"late").into(), &known[10].1);
        parts.remove(&known.remove(3).1);
        parts.settle();
        assert_eq!((parts.known, parts.removed), (keys.len(), 1), "nothing was made anew");
        check(&parts, &known);
        while known.len() > 2 {
            parts.remove(&known.remove(1).1);
            parts.settle();
            check(&parts, &known);
        }
        assert!(parts.all.len() < keys.len());
    }
}
