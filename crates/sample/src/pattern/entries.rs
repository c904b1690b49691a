//! The ordered entries of a list, with an index. Rules can modify a list on every request (`set-map`, `add-acl`),
//! so the cost of an update must not grow with the list.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use super::Entry;

/// Which entries of a list are meant.
#[derive(Clone, Copy, Debug)]
pub enum Which<'a> {
    /// All whose pattern is written like this.
    Key(&'a str),
    /// The one with this [`Entry::id`].
    Id(u64),
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    /// In the order of their ids.
    all: Vec<Arc<Entry>>,
    /// The hash of each key, and the id of its entry. Made when a key is first asked for: most lists never change.
    keys: Option<BTreeSet<(u64, u64)>>,
    /// Clients choose keys, so they must not know which ones have the same hash.
    hasher: RandomState,
}

impl Entries {
    /// `all`: in the order of their ids.
    pub(super) fn new(all: Vec<Arc<Entry>>) -> Self {
        Self { all, ..Self::default() }
    }

    pub(super) fn all(&self) -> &[Arc<Entry>] {
        &self.all
    }

    /// Adds one whose id is higher than all others.
    pub(super) fn push(&mut self, entry: Arc<Entry>) {
        if let Some(keys) = &mut self.keys {
            keys.insert((self.hasher.hash_one(&entry.key), entry.id));
        }
        self.all.push(entry);
    }

    pub(super) fn find(&mut self, which: Which<'_>) -> Vec<Arc<Entry>> {
        let Self { all, keys, hasher } = self;
        let by_id = |id| Some(Arc::clone(&all[place(all, id)?]));
        let key = match which {
            Which::Id(id) => return by_id(id).into_iter().collect(),
            Which::Key(key) => key,
        };
        let index = || all.iter().map(|entry| (hasher.hash_one(&entry.key), entry.id)).collect();
        let hash = hasher.hash_one(key);
        let alike = keys.get_or_insert_with(index).range((hash, 0)..=(hash, u64::MAX));
        alike.filter_map(|&(_, id)| by_id(id)).filter(|entry| entry.key == key).collect()
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        if let Some(keys) = &mut self.keys {
            keys.remove(&(self.hasher.hash_one(&entry.key), entry.id));
        }
        if let Some(place) = place(&self.all, entry.id) {
            self.all.remove(place);
        }
    }
}

fn place(all: &[Arc<Entry>], id: u64) -> Option<usize> {
    all.binary_search_by_key(&id, |entry| entry.id).ok()
}
