//! One shard of a table: entries by key, ordered from least to most recently used.

use std::collections::BTreeMap;

use hashbrown::HashTable;

use super::{Key, Value};
use crate::Time;

/// The null index.
const NONE: u32 = u32::MAX;

/// A key with its hash, which is computed once to select both the shard and the bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hashed<'a> {
    pub(super) key: &'a Key,
    pub(super) hash: u64,
}

impl Hashed<'_> {
    /// The shard among `count`. The index uses the other half of the hash.
    pub(super) fn shard(self, count: usize) -> usize {
        (self.hash >> 32) as usize % count
    }
}

/// `HashTable` takes the bucket from the low bits of a hash, and a tag from the high ones.
fn index_hash(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Key,
    /// The low half of the key's hash.
    hash: u32,
    /// The number of connections that track it.
    pub(super) uses: u32,
    /// When it expires, if it is not tracked and the table has `expire`.
    pub(super) expires: Time,
    /// It has expired but is still tracked. `expires` is then the time of the next check.
    pub(super) is_overdue: bool,
    pub(super) values: Box<[Value]>,
    /// The sequence number of its last change, if the table is shared; 0: none.
    pub(super) change: u64,
    older: u32,
    newer: u32,
}

#[derive(Debug)]
pub(super) struct Shard {
    /// Indexes into `entries`. Without a copy of the keys, a large index causes few cache misses.
    indexes: HashTable<u32>,
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    oldest: u32,
    newest: u32,
    /// How often an entry has moved to the end of the LRU list.
    moves: usize,
    /// Entry indexes by the sequence number of their last change.
    changes: BTreeMap<u64, u32>,
}

impl Default for Shard {
    fn default() -> Self {
        Self {
            indexes: HashTable::new(),
            entries: Vec::new(),
            free: Vec::new(),
            oldest: NONE,
            newest: NONE,
            moves: 0,
            changes: BTreeMap::new(),
        }
    }
}

impl Shard {
    pub(super) fn len(&self) -> usize {
        self.indexes.len()
    }

    pub(super) fn find(&self, key: Hashed<'_>) -> Option<u32> {
        let has_key = |index: &u32| self.at(*index).is_some_and(|entry| entry.key == *key.key);
        self.indexes.find(index_hash(key.hash as u32), has_key).copied()
    }

    /// The entry at an index returned by `find`, `insert`, `oldest` or `iter_from`.
    pub(super) fn entry(&mut self, index: u32) -> &mut Entry {
        self.entries[index as usize]
            .as_mut()
            .expect("the hash table and the LRU list point to occupied slots")
    }

    /// The entry at an arbitrary index, if that is occupied.
    pub(super) fn at(&self, index: u32) -> Option<&Entry> {
        self.entries.get(index as usize)?.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().flatten()
    }

    pub(super) fn oldest(&self) -> Option<u32> {
        (self.oldest != NONE).then_some(self.oldest)
    }

    /// Adds an entry as the most recently used.
    pub(super) fn insert(&mut self, key: Hashed<'_>, values: Box<[Value]>) -> u32 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            (self.entries.len() - 1) as u32
        });
        let (key, hash) = (key.key.clone(), key.hash as u32);
        let rehash = |index: &u32| {
            index_hash(self.entries[*index as usize].as_ref().map_or(0, |entry| entry.hash))
        };
        self.indexes.insert_unique(index_hash(hash), index, rehash);
        let (expires, older, newer) = (Time::default(), NONE, NONE);
        let entry = Entry {
            key,
            hash,
            uses: 0,
            expires,
            is_overdue: false,
            values,
            change: 0,
            older,
            newer,
        };
        self.entries[index as usize] = Some(entry);
        self.append(index);
        index
    }

    /// Marks the entry as the most recently used.
    pub(super) fn refresh(&mut self, index: u32, expires: Time) {
        self.move_to_end(index, expires);
        self.entry(index).is_overdue = false;
    }

    /// Postpones the next check of an entry that has expired but is still tracked.
    pub(super) fn postpone(&mut self, index: u32, until: Time) {
        self.move_to_end(index, until);
        self.entry(index).is_overdue = true;
    }

    fn move_to_end(&mut self, index: u32, expires: Time) {
        self.moves = self.moves.wrapping_add(1);
        if self.newest != index {
            self.unlink(index);
            self.append(index);
        }
        self.entry(index).expires = expires;
    }

    /// A mark for [`Self::used_since`].
    pub(super) fn mark(&self) -> usize {
        self.moves
    }

    /// All entries that were used since a mark, and maybe some more; the most recently used first.
    pub(super) fn used_since(&self, mark: usize) -> impl Iterator<Item = &Entry> {
        let lru = std::iter::successors(self.at(self.newest), |entry| self.at(entry.older));
        lru.take(self.moves.wrapping_sub(mark))
    }

    /// The expiry times and indexes of all entries, least recently used first.
    pub(super) fn lru(&self) -> impl Iterator<Item = (Time, u32)> {
        let with_entry = |index| Some((index, self.at(index)?));
        std::iter::successors(with_entry(self.oldest), move |(_, entry)| with_entry(entry.newer))
            .map(|(index, entry)| (entry.expires, index))
    }

    /// Sorts the LRU list by expiry time after unordered insertions, because eviction examines only the oldest entry.
    pub(super) fn sort_by_expiry(&mut self) {
        let mut lru: Vec<_> = self.lru().collect();
        lru.sort_by_key(|(expires, _)| *expires);
        for (expires, index) in lru {
            self.move_to_end(index, expires);
        }
    }

    pub(super) fn remove(&mut self, index: u32) {
        self.unlink(index);
        if let Some(entry) = self.entries[index as usize].take() {
            if let Ok(bucket) = self.indexes.find_entry(index_hash(entry.hash), |it| *it == index) {
                bucket.remove();
            }
            self.free.push(index);
            if entry.change != 0 {
                self.changes.remove(&entry.change);
            }
        }
    }

    /// Records `number` as the entry's latest change.
    pub(super) fn changed(&mut self, index: u32, number: u64) {
        let before = std::mem::replace(&mut self.entry(index).change, number);
        if before != 0 {
            self.changes.remove(&before);
        }
        self.changes.insert(number, index);
    }

    /// The entries whose last change is later than `after`, in the order of those changes.
    pub(super) fn changes(&self, after: u64) -> impl Iterator<Item = &Entry> {
        let indexes = self.changes.range(after + 1..);
        indexes.filter_map(|(_, &index)| self.entries[index as usize].as_ref())
    }

    /// The entries from an index onwards, with their indexes.
    pub(super) fn iter_from(&self, index: u32) -> impl Iterator<Item = (u32, &Entry)> {
        let rest = self.entries.iter().enumerate().skip(index as usize);
        rest.filter_map(|(index, entry)| Some((index as u32, entry.as_ref()?)))
    }

    /// Evicts the least recently used entry that is not tracked. `false`: all are tracked.
    pub(super) fn evict_oldest(&mut self) -> bool {
        for _ in 0..self.len() {
            let index = self.oldest;
            if self.entry(index).uses == 0 {
                self.remove(index);
                return true;
            }
            let expires = self.entry(index).expires;
            self.move_to_end(index, expires);
        }
        false
    }

    fn append(&mut self, index: u32) {
        let last = self.newest;
        let entry = self.entry(index);
        (entry.older, entry.newer) = (last, NONE);
        match last {
            NONE => self.oldest = index,
            _ => self.entry(last).newer = index,
        }
        self.newest = index;
    }

    fn unlink(&mut self, index: u32) {
        let &mut Entry { older, newer, .. } = self.entry(index);
        match older {
            NONE => self.oldest = newer,
            _ => self.entry(older).newer = newer,
        }
        match newer {
            NONE => self.newest = older,
            _ => self.entry(newer).older = older,
        }
    }
}
