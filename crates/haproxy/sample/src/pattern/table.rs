//! A hash table of entries that grows without a long pause.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

use rustc_hash::FxHashMap;

use super::entry::{Bucket, Entry};

/// A table that grows moves all its keys while lookups wait, so runtime additions are spread over this many.
const SHARDS: usize = 256;

/// How an entry enters an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// With the whole list, before the index is in use.
    Loaded,
    /// Into an index that is in use. A client may have chosen its key (`set-map`, `add-acl`).
    Added,
}

/// Each key is either in `loaded` or in one shard of `added`.
#[derive(Debug)]
pub(super) struct Table<K> {
    loaded: FxHashMap<K, Bucket>,
    /// With a keyed hash. Empty until the first addition.
    added: Vec<HashMap<K, Bucket>>,
    /// Selects the shard.
    hasher: RandomState,
}

impl<K: Eq + Hash> Table<K> {
    /// With room for this many loaded keys.
    pub(super) fn with_capacity(capacity: usize) -> Self {
        let loaded = FxHashMap::with_capacity_and_hasher(capacity, rustc_hash::FxBuildHasher);
        Self { loaded, added: Vec::new(), hasher: RandomState::new() }
    }

    pub(super) fn insert(&mut self, key: K, entry: &Arc<Entry>, origin: Origin) {
        if origin == Origin::Loaded {
            self.loaded.entry(key).or_default().push(entry);
        } else if let Some(bucket) = self.loaded.get_mut(&key) {
            bucket.push(entry);
        } else {
            self.added.resize_with(SHARDS, HashMap::new);
            let shard = self.shard(&key);
            self.added[shard].entry(key).or_default().push(entry);
        }
    }

    pub(super) fn remove(&mut self, key: &K, id: u64) {
        let empties = |bucket: &mut Bucket| {
            bucket.remove(id);
            bucket.is_empty()
        };
        if self.loaded.get_mut(key).is_some_and(empties) {
            self.loaded.remove(key);
        }
        let shard = self.shard(key);
        if let Some(shard) = self.added.get_mut(shard)
            && shard.get_mut(key).is_some_and(empties)
        {
            shard.remove(key);
        }
    }

    pub(super) fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<&Bucket>
    where
        K: Borrow<Q>,
    {
        match self.loaded.get(key) {
            None if !self.added.is_empty() => self.added[self.shard(key)].get(key),
            found => found,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.loaded.is_empty() && self.added.iter().all(HashMap::is_empty)
    }

    fn shard<Q: Hash + ?Sized>(&self, key: &Q) -> usize {
        self.hasher.hash_one(key) as usize % SHARDS
    }
}
