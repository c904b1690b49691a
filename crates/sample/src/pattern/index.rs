//! Indexes the patterns of one match method for fast lookup: tables for exact, prefix, suffix, word and network
//! matches, an automaton for substrings, and lists for the rest.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::collections::hash_map::Entry as Slot;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use regexes::TooManySteps;

use super::net::embedded;
use super::parts::Parts;
use super::recent::Recent;
use super::{Entry, Method, Net, Regex};
use crate::value::Value;

/// Entries with the same key, in the order of the file: nearly always one.
#[derive(Clone, Debug)]
struct Hits {
    first: Arc<Entry>,
    /// In a box, because each slot of a table has room for it, also the empty ones.
    others: Option<Box<Others>>,
}

#[derive(Clone, Debug, Default)]
struct Others(Vec<Arc<Entry>>);

impl Hits {
    fn others(&mut self) -> &mut Vec<Arc<Entry>> {
        &mut self.others.get_or_insert_default().0
    }
}

/// `S` hashes the keys. Only a list whose keys no client can choose may have an unkeyed hash.
#[derive(Debug, Default)]
pub(super) struct Index<S = RandomState> {
    /// `str`, `bin`, `beg`, `end`, `dir`, `dom`: by their bytes.
    exact: HashMap<Box<[u8]>, Hits, S>,
    /// The lengths that there are, longest first.
    lengths: Vec<usize>,
    /// `str`, `bin`: the [`length_bit`] of each. Most texts that do not match need neither folding nor hashing.
    length_bits: u64,
    /// `ip`: by mask, longest first.
    v4: Vec<(u32, HashMap<u32, Hits, S>)>,
    v6: Vec<(u128, HashMap<u128, Hits, S>)>,
    /// `sub`
    parts: Parts,
    /// All others, in the order of the file.
    list: Vec<(Form, Arc<Entry>)>,
    /// Where texts led in the list.
    recent: Recent,
}

#[derive(Clone, Debug)]
enum Form {
    Range(i64, i64),
    Regex(Regex),
}

impl<S: BuildHasher + Default> Index<S> {
    /// Of these patterns, ready for look-ups. An error names the one that the method cannot use, by its place.
    pub(super) fn of(
        method: Method,
        fold: bool,
        entries: &[Arc<Entry>],
    ) -> Result<Self, (usize, String)> {
        let mut index = Self::default();
        if matches!(method, Method::Str | Method::Bin | Method::Beg | Method::End) {
            index.exact.reserve(entries.len());
        }
        for (place, entry) in entries.iter().enumerate() {
            index.add(method, fold, entry).map_err(|error| (place, error))?;
        }
        index.settle();
        Ok(index)
    }

    /// A copy with a keyed hash. It needs [`Self::settle`].
    pub(super) fn keyed(&self) -> Index {
        fn copy<K: Clone + Eq + Hash, S>(table: &HashMap<K, Hits, S>) -> HashMap<K, Hits> {
            table.iter().map(|(key, hits)| (key.clone(), hits.clone())).collect()
        }
        Index {
            exact: copy(&self.exact),
            lengths: self.lengths.clone(),
            length_bits: self.length_bits,
            v4: self.v4.iter().map(|(mask, net)| (*mask, copy(net))).collect(),
            v6: self.v6.iter().map(|(mask, net)| (*mask, copy(net))).collect(),
            parts: self.parts.clone(),
            list: self.list.clone(),
            recent: Recent::default(),
        }
    }

    /// Adds a pattern.
    pub(super) fn add(
        &mut self,
        method: Method,
        fold: bool,
        entry: &Arc<Entry>,
    ) -> Result<(), String> {
        let key = entry.key.as_str();
        match method {
            Method::Found | Method::Bool => {}
            Method::Int | Method::Len => {
                let (from, to) = range(key).ok_or_else(|| format!("'{key}' is not a number"))?;
                self.list.push((Form::Range(from, to), Arc::clone(entry)));
            }
            Method::Ip => match key.parse()? {
                Net::V4 { bits, mask } => insert(&mut self.v4, bits, mask, entry),
                Net::V6 { bits, mask } => insert(&mut self.v6, bits, mask, entry),
            },
            Method::Reg => {
                self.list.push((Form::Regex(Regex::new(key, fold)?), Arc::clone(entry)));
            }
            // It must not match everybody: `add-acl` makes one of a field that is missing.
            Method::Sub if key.is_empty() => {}
            Method::Sub => self.parts.add(bytes_of(method, fold, key)?, entry),
            Method::Str | Method::Bin => {
                let key = bytes_of(method, fold, key)?;
                self.length_bits |= length_bit(&key);
                note(&mut self.exact, key, entry);
            }
            Method::Beg | Method::End | Method::Dir | Method::Dom => {
                let key = bytes_of(method, fold, key)?;
                if let Err(at) = self.lengths.binary_search_by(|it| key.len().cmp(it)) {
                    self.lengths.insert(at, key.len());
                }
                note(&mut self.exact, key, entry);
            }
        }
        Ok(())
    }

    /// Gets ready for look-ups: after the last change.
    pub(super) fn settle(&mut self) {
        self.parts.settle();
        let has_regexes = matches!(self.list.first(), Some((Form::Regex(_), _)));
        self.recent = Recent::new(if has_regexes { self.list.len() } else { 0 });
    }

    /// Removes a pattern.
    pub(super) fn remove(&mut self, method: Method, fold: bool, entry: &Arc<Entry>) {
        match method {
            Method::Sub => self.parts.remove(entry),
            Method::Str | Method::Bin | Method::Beg | Method::End | Method::Dir | Method::Dom => {
                let Ok(key) = bytes_of(method, fold, &entry.key) else { return };
                forget(&mut self.exact, &key, entry);
            }
            Method::Ip => match entry.key.parse() {
                Ok(Net::V4 { bits, mask }) => erase(&mut self.v4, bits, mask, entry),
                Ok(Net::V6 { bits, mask }) => erase(&mut self.v6, bits, mask, entry),
                Err(_) => {}
            },
            _ => self.list.retain(|(_, hit)| !Arc::ptr_eq(hit, entry)),
        }
    }

    /// The pattern that matches a value, which has the type that the method wants.
    pub(super) fn find(
        &self,
        method: Method,
        fold: bool,
        value: &Value<'_>,
    ) -> Result<Option<&Arc<Entry>>, TooManySteps> {
        Ok(match value {
            Value::Int(number) => self.in_range(*number),
            Value::Bool(_) => None,
            Value::Address(IpAddr::V4(it)) => lookup(&self.v4, it.to_bits())
                .or_else(|| lookup(&self.v6, it.to_ipv6_mapped().to_bits())),
            Value::Address(IpAddr::V6(it)) => lookup(&self.v6, it.to_bits())
                .or_else(|| lookup(&self.v4, embedded(*it)?.to_bits())),
            Value::Text(text) | Value::Binary(text) | Value::Method(text) => {
                let is_whole = matches!(method, Method::Str | Method::Bin);
                if is_whole && self.length_bits & length_bit(text) == 0 {
                    return Ok(None);
                }
                // Regular expressions ignore case by themselves.
                if method == Method::Reg {
                    return Ok(self.find_regex(text)?.map(|(_, entry)| entry));
                }
                if !fold {
                    return Ok(self.find_text(method, text));
                }
                let mut short = [0; 256];
                match short.get_mut(..text.len()) {
                    Some(lower) => {
                        lower.copy_from_slice(text);
                        lower.make_ascii_lowercase();
                        self.find_text(method, lower)
                    }
                    None => self.find_text(method, &text.to_ascii_lowercase()),
                }
            }
        })
    }

    /// The first regular expression that matches. It is an error if one before it gives up.
    pub(super) fn find_regex(
        &self,
        text: &[u8],
    ) -> Result<Option<(&Regex, &Arc<Entry>)>, TooManySteps> {
        let at = self.recent.find(text, || {
            for (at, (form, _)) in self.list.iter().enumerate() {
                if matches!(form, Form::Regex(regex) if regex.is_match(text)?) {
                    return Ok(Some(at));
                }
            }
            Ok(None)
        })?;
        Ok(match at.map(|at| &self.list[at]) {
            Some((Form::Regex(regex), entry)) => Some((regex, entry)),
            _ => None,
        })
    }

    fn in_range(&self, number: i64) -> Option<&Arc<Entry>> {
        let holds = |form: &Form| matches!(form, Form::Range(a, b) if (*a..=*b).contains(&number));
        self.list.iter().find(|(form, _)| holds(form)).map(|(_, entry)| entry)
    }

    fn find_text(&self, method: Method, text: &[u8]) -> Option<&Arc<Entry>> {
        let exact = |text: &[u8]| Some(&self.exact.get(text)?.first);
        let lengths = self.lengths.iter().filter(|&&length| length <= text.len());
        match method {
            Method::Str | Method::Bin => exact(text),
            Method::Len => self.in_range(i64::try_from(text.len()).ok()?),
            Method::Sub => self.parts.find(text),
            // The longest.
            Method::Beg => lengths.clone().find_map(|&length| exact(&text[..length])),
            // The first of the file.
            Method::End => {
                let ends = lengths.map(|&length| &text[text.len() - length..]);
                ends.filter_map(exact).min_by_key(|entry| entry.id)
            }
            Method::Dir => self.find_word(text, b"/?"),
            Method::Dom => self.find_word(text, b"/?.:"),
            _ => None,
        }
    }

    /// The first pattern of the file that stands between delimiters.
    fn find_word(&self, text: &[u8], delimiters: &[u8]) -> Option<&Arc<Entry>> {
        let delimits = |at: usize| text.get(at).is_none_or(|byte| delimiters.contains(byte));
        let starts = (0..text.len()).filter(|&at| (at == 0 || delimits(at - 1)) && !delimits(at));
        let words = starts.flat_map(|from| {
            let ends = self.lengths.iter().map(move |length| from + length);
            ends.filter(|&to| to <= text.len() && delimits(to)).map(move |to| &text[from..to])
        });
        words.filter_map(|word| Some(&self.exact.get(word)?.first)).min_by_key(|entry| entry.id)
    }
}

fn length_bit(text: &[u8]) -> u64 {
    1 << (text.len() % 64)
}

/// A key as it is compared.
fn bytes_of(method: Method, fold: bool, key: &str) -> Result<Box<[u8]>, String> {
    let mut bytes = if method == Method::Bin {
        crate::convert::codes::from_hex(key.as_bytes())
            .ok_or_else(|| format!("'{key}' is not a sequence of hexadecimal digits"))?
    } else {
        crate::raw::show(key.as_bytes()).into_owned()
    };
    if fold {
        bytes.make_ascii_lowercase();
    }
    // Delimiters round a word do not count.
    Ok(match method {
        Method::Dir => trimmed(&bytes, b"/?"),
        Method::Dom => trimmed(&bytes, b"/?.:"),
        _ => bytes.into(),
    })
}

fn trimmed(mut word: &[u8], delimiters: &[u8]) -> Box<[u8]> {
    while let [first, rest @ ..] = word
        && delimiters.contains(first)
    {
        word = rest;
    }
    while let [rest @ .., last] = word
        && delimiters.contains(last)
    {
        word = rest;
    }
    word.into()
}

/// A number, a range (`1024:65535`, `80-443`, `:80`, `8000:`), a comparison (`gt 5`), or a version (`3.1`).
fn range(key: &str) -> Option<(i64, i64)> {
    let (operator, key) = key.split_once(' ').unwrap_or(("eq", key));
    let number = |text: &str| match text.split_once('.') {
        Some((major, minor)) => {
            let major = major.parse::<i64>().ok()?.checked_mul(1 << 16)?;
            major.checked_add(minor.parse().ok()?)
        }
        None => text.parse().ok(),
    };
    let dash = || {
        let at = key.bytes().rposition(|byte| byte == b'-').filter(|at| *at > 0)?;
        Some((&key[..at], &key[at + 1..]))
    };
    let ends = key.split_once(':').or_else(dash);
    let (from, to) = match ends {
        None => number(key).map(|number| (number, number))?,
        Some((from, to)) => (
            if from.is_empty() { i64::MIN } else { number(from)? },
            if to.is_empty() { i64::MAX } else { number(to)? },
        ),
    };
    if from > to {
        return None;
    }
    Some(match operator {
        "eq" => (from, to),
        // As in HAProxy, a range is what it says.
        "ge" | "gt" | "le" | "lt" if ends.is_some() => (from, to),
        "ge" => (from, i64::MAX),
        "gt" => (from.saturating_add(1), i64::MAX),
        "le" => (i64::MIN, to),
        "lt" => (i64::MIN, to.saturating_sub(1)),
        _ => return None,
    })
}

fn insert<T: Copy + Ord + Hash>(
    nets: &mut Vec<(T, HashMap<T, Hits, impl BuildHasher + Default>)>,
    bits: T,
    mask: T,
    entry: &Arc<Entry>,
) {
    let at = match nets.binary_search_by(|(found, _)| mask.cmp(found)) {
        Ok(at) => at,
        Err(at) => {
            nets.insert(at, (mask, HashMap::default()));
            at
        }
    };
    note(&mut nets[at].1, bits, entry);
}

fn note<K: Eq + Hash>(table: &mut HashMap<K, Hits, impl BuildHasher>, key: K, entry: &Arc<Entry>) {
    match table.entry(key) {
        Slot::Vacant(slot) => {
            slot.insert(Hits { first: Arc::clone(entry), others: None });
        }
        Slot::Occupied(mut slot) => slot.get_mut().others().push(Arc::clone(entry)),
    }
}

fn forget<K: Eq + Hash + Borrow<Q>, Q: Eq + Hash + ?Sized>(
    table: &mut HashMap<K, Hits, impl BuildHasher>,
    key: &Q,
    entry: &Arc<Entry>,
) {
    let Some(hits) = table.get_mut(key) else { return };
    if !Arc::ptr_eq(&hits.first, entry) {
        hits.others().retain(|other| !Arc::ptr_eq(other, entry));
    } else if hits.others().is_empty() {
        table.remove(key);
    } else {
        hits.first = hits.others().remove(0);
    }
}

fn erase<T: Copy + Ord + Hash>(
    nets: &mut Vec<(T, HashMap<T, Hits, impl BuildHasher>)>,
    bits: T,
    mask: T,
    entry: &Arc<Entry>,
) {
    for (_, net) in nets.iter_mut().filter(|(found, _)| *found == mask) {
        forget(net, &bits, entry);
    }
    nets.retain(|(_, net)| !net.is_empty());
}

fn lookup<T>(nets: &[(T, HashMap<T, Hits, impl BuildHasher>)], address: T) -> Option<&Arc<Entry>>
where
    T: Copy + Eq + Hash + std::ops::BitAnd<Output = T>,
{
    nets.iter().find_map(|(mask, net)| Some(&net.get(&(address & *mask))?.first))
}
