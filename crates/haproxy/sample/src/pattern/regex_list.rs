//! A list of regular expressions. Most expressions require some literal text, so one search for all these literals
//! leaves few expressions to try. Such an expression is compiled when it is first tried.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use regexes::{Literals, TooManySteps};

use super::Regex;
use super::entry::{Bucket, Entry};
use super::recent::Recent;
use super::substrings::Substrings;

/// Trying this many expressions costs no more than a search for their literals.
const FEW: usize = 4;
/// At most this many expressions with the same literal wait to be compiled, so that one request does not compile many.
const MAX_DEFERRED: usize = 8;

/// The keys of the maps are ids of entries.
#[derive(Debug)]
pub(super) struct RegexList {
    /// Those that are tried for every text.
    unfiltered: BTreeMap<u64, Member>,
    /// Those that are tried if the text contains one of their literals.
    filtered: BTreeMap<u64, (Member, Literals)>,
    literals: Substrings,
    recent: Recent,
}

type Member = (Regex, Arc<Entry>);

impl RegexList {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self {
            unfiltered: BTreeMap::new(),
            filtered: BTreeMap::new(),
            literals: Substrings::with_capacity(capacity),
            recent: Recent::default(),
        }
    }

    /// `required` is from [`Regex::deferred`].
    pub(super) fn insert(&mut self, regex: Regex, required: Vec<Literals>, entry: &Arc<Entry>) {
        self.recent.clear();
        // The best literals are those that the fewest other expressions have, and then the longest.
        let rated = required.into_iter().map(|literals| {
            let sharing = literals.iter().map(|it| self.literals.get(it).map_or(0, Bucket::len));
            let shortest = literals.iter().map(|it| it.len()).min();
            ((sharing.max().unwrap_or(0), Reverse(shortest)), literals)
        });
        let best = rated.min_by_key(|(rating, _)| *rating).filter(|_| self.len() >= FEW);
        if best.as_ref().is_none_or(|((sharing, _), _)| *sharing >= MAX_DEFERRED) {
            regex.compile();
        }
        let member = (regex, Arc::clone(entry));
        if let Some((_, literals)) = best {
            literals.iter().for_each(|literal| self.literals.insert(literal, entry));
            self.filtered.insert(entry.id, (member, literals));
        } else {
            self.unfiltered.insert(entry.id, member);
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.recent.clear();
        self.unfiltered.remove(&id);
        if let Some((_, literals)) = self.filtered.remove(&id) {
            literals.iter().for_each(|literal| self.literals.remove(literal, id));
        }
    }

    /// The first expression that matches. It is an error if an earlier one exceeds its step limit.
    pub(super) fn find(&self, text: &[u8]) -> Result<Option<&Member>, TooManySteps> {
        if self.len() < FEW {
            return self.search(text);
        }
        // The cache holds small numbers, and ids grow with each new version of the list.
        let firsts = [self.unfiltered.keys().next(), self.filtered.keys().next()];
        let base = firsts.into_iter().flatten().min().copied().unwrap_or(0);
        let search = || Ok(self.search(text)?.map(|(_, entry)| entry.id - base));
        Ok(self.recent.find(text, search)?.and_then(|offset| self.get(base + offset)))
    }

    fn search(&self, text: &[u8]) -> Result<Option<&Member>, TooManySteps> {
        let mut candidates = self.candidates(text).into_iter().peekable();
        let mut unfiltered = self.unfiltered.values().peekable();
        let in_order = std::iter::from_fn(|| {
            let limit = unfiltered.peek().map_or(u64::MAX, |(_, entry)| entry.id);
            match candidates.next_if(|id| *id < limit) {
                Some(id) => self.get(id),
                None => unfiltered.next(),
            }
        });
        for member in in_order {
            if member.0.is_match(text)? {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }

    /// The ids of the filtered expressions with a literal in the text, in order.
    fn candidates(&self, text: &[u8]) -> Vec<u64> {
        if self.filtered.is_empty() {
            return Vec::new();
        }
        let mut buckets = Vec::new();
        self.literals.search(&text.to_ascii_lowercase(), |bucket| buckets.push(bucket));
        // A text can repeat a literal that many expressions share.
        buckets.sort_unstable_by_key(|bucket| std::ptr::from_ref(*bucket));
        buckets.dedup_by_key(|bucket| std::ptr::from_ref(*bucket));
        let mut ids: Vec<_> = buckets.into_iter().flat_map(Bucket::iter).map(|it| it.id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn get(&self, id: u64) -> Option<&Member> {
        self.filtered.get(&id).map(|(member, _)| member).or_else(|| self.unfiltered.get(&id))
    }

    fn len(&self) -> usize {
        self.unfiltered.len() + self.filtered.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(patterns: impl Iterator<Item = String>) -> RegexList {
        let mut list = RegexList::with_capacity(100);
        for (id, pattern) in (0..).zip(patterns) {
            let (regex, required) = Regex::deferred(&pattern, false).expect("a pattern");
            list.insert(regex, required, &Entry::new(id, &pattern, None));
        }
        list
    }

    fn uncompiled(list: &RegexList) -> usize {
        list.filtered.values().filter(|((regex, _), _)| !regex.is_compiled()).count()
    }

    #[test]
    fn only_expressions_with_a_literal_in_the_text_are_compiled() {
        let list = list((0..100).map(|it| format!(r"/long/common/prefix/\d+/{it:03}$")));
        assert_eq!(uncompiled(&list), 100 - FEW);
        let found = list.find(b"/long/common/prefix/7/050").expect("no error");
        assert_eq!(found.map(|(_, entry)| entry.id), Some(50));
        assert_eq!(uncompiled(&list), 100 - FEW - 2, "one has the common prefix as its literal");
    }

    #[test]
    fn expressions_that_share_their_only_literal_are_compiled_at_load() {
        assert_eq!(uncompiled(&list((1..100).map(|it| format!(r"id=\d{{{it}}}")))), MAX_DEFERRED);
    }
}
