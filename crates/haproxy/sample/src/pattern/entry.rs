//! The entries of a list, and groups of entries that an index stores under one key.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};

use smol_str::SmolStr;

static CREATED: AtomicU64 = AtomicU64::new(0);
static FREED: AtomicU64 = AtomicU64::new(0);

/// An entry of a list or a map.
#[derive(Debug)]
pub struct Entry {
    /// Its number in its list. Later entries have higher numbers.
    pub id: u64,
    /// The pattern as it was written.
    pub key: SmolStr,
    value: Option<RwLock<SmolStr>>,
}

impl Entry {
    pub(super) fn new(id: u64, key: &str, value: Option<&str>) -> Arc<Self> {
        CREATED.fetch_add(1, Relaxed);
        Arc::new(Self { id, key: key.into(), value: value.map(|it| RwLock::new(it.into())) })
    }

    /// How many entries this process has created, and how many it has freed.
    pub fn totals() -> (u64, u64) {
        (CREATED.load(Relaxed), FREED.load(Relaxed))
    }

    /// Its value in a map, as it was written. [`crate::raw::show`] gives the bytes.
    pub fn value(&self) -> Option<SmolStr> {
        Some(self.value.as_ref()?.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    pub(super) fn set(&self, new: &str) {
        if let Some(value) = &self.value {
            *value.write().unwrap_or_else(PoisonError::into_inner) = new.into();
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        FREED.fetch_add(1, Relaxed);
    }
}

/// Selects entries of a list.
#[derive(Clone, Copy, Debug)]
pub enum Which<'a> {
    /// All entries with exactly this key.
    Key(&'a str),
    /// The one with this [`Entry::id`].
    Id(u64),
}

/// Entries by their ids, and so in the order of the list.
pub(super) type Entries = BTreeMap<u64, Arc<Entry>>;

/// The entries with one key, in the order of the list. Nearly always there is one.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    first: Option<Arc<Entry>>,
    /// Boxed, because every slot of a table and every node of a trie has a bucket.
    others: Option<Box<Others>>,
}

#[derive(Debug, Default)]
struct Others(Entries);

impl Bucket {
    pub(super) fn first(&self) -> Option<&Arc<Entry>> {
        self.first.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.first.iter().chain(self.others.iter().flat_map(|others| others.0.values()))
    }

    pub(super) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.others.as_ref().map_or(0, |others| others.0.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Adds an entry whose id is higher than those of the others.
    pub(super) fn push(&mut self, entry: &Arc<Entry>) {
        if self.is_empty() {
            self.first = Some(Arc::clone(entry));
        } else {
            self.others.get_or_insert_default().0.insert(entry.id, Arc::clone(entry));
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        let others = self.others.as_mut().map(|others| &mut others.0);
        if self.first.as_ref().is_some_and(|first| first.id == id) {
            self.first = others.and_then(BTreeMap::pop_first).map(|(_, entry)| entry);
        } else if let Some(others) = others {
            others.remove(&id);
        }
    }
}
