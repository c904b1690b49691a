//! Indexes the patterns of one match method. The cost of adding or removing a pattern does not grow with the list.

use std::borrow::{Borrow, Cow};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use regexes::{Literals, TooManySteps};

use super::entry::{Bucket, Entries, Entry};
use super::networks::Networks;
use super::numbers::{self, Numbers};
use super::regex_list::RegexList;
use super::substrings::Substrings;
use super::table::{Origin, Table};
use super::trie::Trie;
use super::{Method, Net, Regex};
use crate::value::Value;

/// How patterns are compared with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Comparison {
    pub(super) method: Method,
    /// `-i`: case is ignored.
    pub(super) fold: bool,
}

/// A key in the form that its method uses.
pub(super) enum Pattern<'a> {
    /// `found`, `bool`
    Ignored,
    Bytes(Cow<'a, [u8]>),
    Net(Net),
    Range((i64, i64)),
    Regex(Regex, Vec<Literals>),
}

impl Comparison {
    /// Compares keys as they are written.
    pub(super) const EXACT: Self = Self { method: Method::Str, fold: false };

    /// Whether its index keeps different keys apart, so that [`Index::with_key`] is fast.
    pub(super) fn finds_keys(self) -> bool {
        use Method::{Beg, End, Ip, Str, Sub};
        !self.fold && matches!(self.method, Str | Beg | End | Sub | Ip)
    }

    /// Parses a key. The error explains why the method cannot use it.
    pub(super) fn parse(self, key: &str) -> Result<Pattern<'_>, String> {
        let mut bytes = match self.method {
            Method::Found | Method::Bool => return Ok(Pattern::Ignored),
            Method::Int | Method::Len => {
                let range = numbers::range(key).map(Pattern::Range);
                return range.ok_or_else(|| format!("'{key}' is not a number"));
            }
            Method::Ip => return key.parse().map(Pattern::Net),
            Method::Reg => {
                let (regex, required) = Regex::deferred(key, self.fold)?;
                return Ok(Pattern::Regex(regex, required));
            }
            Method::Bin => crate::convert::codes::from_hex(key.as_bytes())
                .ok_or_else(|| format!("'{key}' is not a sequence of hexadecimal digits"))?
                .into(),
            // Delimiters around a word do not count.
            Method::Dir | Method::Dom => {
                let is_delimiter = |it| u8::try_from(it).is_ok_and(|it| self.is_delimiter(it));
                crate::raw::show(key.trim_matches(is_delimiter).as_bytes())
            }
            Method::Str | Method::Sub | Method::Beg | Method::End => {
                crate::raw::show(key.as_bytes())
            }
        };
        if self.fold && bytes.iter().any(u8::is_ascii_uppercase) {
            bytes.to_mut().make_ascii_lowercase();
        }
        if self.method == Method::End {
            bytes.to_mut().reverse();
        }
        Ok(Pattern::Bytes(bytes))
    }

    fn is_delimiter(self, byte: u8) -> bool {
        matches!(byte, b'/' | b'?') || self.method == Method::Dom && matches!(byte, b'.' | b':')
    }
}

#[derive(Debug)]
pub(super) struct Index {
    comparison: Comparison,
    store: Store,
}

#[derive(Debug)]
enum Store {
    /// `found`, `bool`
    Empty,
    /// `str`, `bin`. `lengths` has the [`length_bit`] of each key, so most texts that do not match need neither folding
    /// nor hashing.
    Exact {
        table: Table<Key>,
        lengths: u64,
    },
    /// `beg`, `dir`, `dom`, and `end` with reversed keys.
    Prefixes(Trie),
    Substrings(Substrings),
    Networks(Networks),
    Numbers(Numbers),
    Regexes(Box<RegexList>),
}

impl Index {
    /// A placeholder that matches nothing and ignores changes.
    pub(super) fn empty(comparison: Comparison) -> Self {
        Self { comparison, store: Store::Empty }
    }

    /// The index of these entries, sized for at least `capacity`. An error has the position of the entry that the
    /// method cannot use.
    pub(super) fn of(
        comparison: Comparison,
        entries: &Entries,
        capacity: usize,
    ) -> Result<Self, (usize, String)> {
        let store = Store::new(comparison.method, entries.len(), capacity.max(entries.len()));
        let mut index = Self { comparison, store };
        for (position, entry) in entries.values().enumerate() {
            let pattern = comparison.parse(&entry.key).map_err(|error| (position, error))?;
            index.insert(pattern, entry, Origin::Loaded);
        }
        Ok(index)
    }

    /// Adds an entry whose id is higher than all others. `pattern` is its parsed key.
    pub(super) fn insert(&mut self, pattern: Pattern<'_>, entry: &Arc<Entry>, origin: Origin) {
        match (&mut self.store, pattern) {
            (Store::Exact { table, lengths }, Pattern::Bytes(key)) => {
                *lengths |= length_bit(&key);
                table.insert(Key::new(key, entry), entry, origin);
            }
            (Store::Prefixes(trie), Pattern::Bytes(key)) => trie.insert(&key, entry),
            (Store::Substrings(all), Pattern::Bytes(key)) => all.insert(&key, entry),
            (Store::Networks(all), Pattern::Net(net)) => all.insert(net, entry, origin),
            (Store::Numbers(all), Pattern::Range(range)) => all.insert(range, entry, origin),
            (Store::Regexes(all), Pattern::Regex(regex, required)) => {
                all.insert(regex, required, entry);
            }
            _ => {}
        }
    }

    pub(super) fn remove(&mut self, entry: &Arc<Entry>) {
        if let Store::Regexes(all) = &mut self.store {
            return all.remove(entry.id);
        }
        match (&mut self.store, self.comparison.parse(&entry.key)) {
            (Store::Exact { table, .. }, Ok(Pattern::Bytes(key))) => {
                table.remove(&Key::new(key, entry), entry.id);
            }
            (Store::Prefixes(trie), Ok(Pattern::Bytes(key))) => trie.remove(&key, entry.id),
            (Store::Substrings(all), Ok(Pattern::Bytes(key))) => all.remove(&key, entry.id),
            (Store::Networks(all), Ok(Pattern::Net(net))) => all.remove(net, entry.id),
            (Store::Numbers(all), Ok(Pattern::Range(range))) => all.remove(range, entry.id),
            _ => {}
        }
    }

    /// The entries whose key is written like this. It requires [`Comparison::finds_keys`].
    pub(super) fn with_key(&self, key: &str) -> Vec<Arc<Entry>> {
        let bucket = match (&self.store, self.comparison.parse(key)) {
            (Store::Exact { table, .. }, Ok(Pattern::Bytes(key))) => table.get(&*key),
            (Store::Prefixes(trie), Ok(Pattern::Bytes(key))) => trie.get(&key),
            (Store::Substrings(all), Ok(Pattern::Bytes(key))) => all.get(&key),
            (Store::Networks(all), Ok(Pattern::Net(net))) => all.get(net),
            _ => None,
        };
        bucket.into_iter().flat_map(Bucket::iter).filter(|it| it.key == key).cloned().collect()
    }

    /// The entry that matches a value, which must have the method's input type.
    pub(super) fn find(&self, value: &Value<'_>) -> Result<Option<&Arc<Entry>>, TooManySteps> {
        let text = match (&self.store, value) {
            (Store::Numbers(all), Value::Int(number)) => return Ok(all.find(*number)),
            (Store::Networks(all), Value::Address(address)) => return Ok(all.find(*address)),
            (_, Value::Text(text) | Value::Binary(text) | Value::Method(text)) => &**text,
            _ => return Ok(None),
        };
        Ok(match &self.store {
            Store::Empty | Store::Networks(_) => None,
            Store::Exact { lengths, .. } if lengths & length_bit(text) == 0 => None,
            Store::Exact { table, .. } => self.normalized(text, |text| table.get(text)?.first()),
            Store::Prefixes(trie) => self.find_in_trie(trie, text),
            Store::Substrings(all) => self.normalized(text, |text| {
                let mut found = None;
                all.search(text, |bucket| {
                    found = earliest(found.into_iter().chain(bucket.first()));
                });
                found
            }),
            Store::Numbers(all) => i64::try_from(text.len()).ok().and_then(|it| all.find(it)),
            Store::Regexes(all) => all.find(text)?.map(|(_, entry)| entry),
        })
    }

    /// The first regular expression that matches. It is an error if an earlier one exceeds its step limit.
    pub(super) fn find_regex(
        &self,
        text: &[u8],
    ) -> Result<Option<&(Regex, Arc<Entry>)>, TooManySteps> {
        if let Store::Regexes(all) = &self.store { all.find(text) } else { Ok(None) }
    }

    /// As in HAProxy, `beg` finds the longest pattern, and the other methods find the first of the list.
    fn find_in_trie<'a>(&self, trie: &'a Trie, text: &[u8]) -> Option<&'a Arc<Entry>> {
        let length = text.len().min(trie.longest());
        match self.comparison.method {
            Method::Beg => {
                self.normalized(&text[..length], |start| trie.prefixes(start).last()?.1.first())
            }
            Method::End => self.normalized(&text[text.len() - length..], |end| {
                earliest(trie.prefixes(end).filter_map(|(_, bucket)| bucket.first()))
            }),
            _ => self.normalized(text, |text| {
                let is_edge = |at| text.get(at).is_none_or(|it| self.comparison.is_delimiter(*it));
                let starts =
                    (0..text.len()).filter(|&at| (at == 0 || is_edge(at - 1)) && !is_edge(at));
                let words = starts.flat_map(|start| {
                    trie.prefixes(&text[start..]).filter(move |(length, _)| is_edge(start + length))
                });
                earliest(words.filter_map(|(_, bucket)| bucket.first()))
            }),
        }
    }

    /// Calls `find` with the text in the form of the keys: folded, and reversed for `end`.
    fn normalized<T>(&self, text: &[u8], find: impl FnOnce(&[u8]) -> T) -> T {
        let Comparison { method, fold } = self.comparison;
        if !fold && method != Method::End {
            return find(text);
        }
        let (mut short, mut long) = ([0; 256], Vec::new());
        let copy = short.get_mut(..text.len()).unwrap_or_else(|| {
            long.resize(text.len(), 0);
            &mut long
        });
        copy.copy_from_slice(text);
        if fold {
            copy.make_ascii_lowercase();
        }
        if method == Method::End {
            copy.reverse();
        }
        find(copy)
    }
}

impl Store {
    fn new(method: Method, loaded: usize, capacity: usize) -> Self {
        match method {
            Method::Found | Method::Bool => Self::Empty,
            Method::Str | Method::Bin => {
                Self::Exact { table: Table::with_capacity(loaded), lengths: 0 }
            }
            Method::Beg | Method::End | Method::Dir | Method::Dom => {
                Self::Prefixes(Trie::default())
            }
            Method::Sub => Self::Substrings(Substrings::with_capacity(capacity)),
            Method::Ip => Self::Networks(Networks::default()),
            Method::Int | Method::Len => Self::Numbers(Numbers::new()),
            Method::Reg => Self::Regexes(Box::new(RegexList::with_capacity(capacity))),
        }
    }
}

/// The bytes of an exact pattern.
#[derive(Debug)]
enum Key {
    /// They are the key of this entry, and need no copy.
    Written(Arc<Entry>),
    Converted(Box<[u8]>),
}

impl Key {
    fn new(bytes: Cow<'_, [u8]>, entry: &Arc<Entry>) -> Self {
        match bytes {
            Cow::Borrowed(_) => Self::Written(Arc::clone(entry)),
            Cow::Owned(bytes) => Self::Converted(bytes.into()),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Written(entry) => entry.key.as_bytes(),
            Self::Converted(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes().hash(state);
    }
}

fn earliest<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Option<&'a Arc<Entry>> {
    entries.min_by_key(|entry| entry.id)
}

fn length_bit(text: &[u8]) -> u64 {
    1 << (text.len() % 64)
}
