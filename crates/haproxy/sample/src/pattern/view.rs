//! The index of a list for one comparison, shared between the threads that search it and those that change it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use super::Method;
use super::entry::Entries;
use super::index::{Comparison, Index};

/// The most entries of a [`View::snapshot`]. Regular expressions take much longer to build.
const MAX_SNAPSHOT: usize = 1024;
const MAX_REGEX_SNAPSHOT: usize = 8;

#[derive(Debug)]
pub(super) struct View {
    pub(super) comparison: Comparison,
    /// A short list as it was loaded, which is searched without a lock. It cannot be freed, and the first change builds
    /// the index again, so long lists have none.
    snapshot: Index,
    /// Whether `current` is the active index.
    is_locked: AtomicBool,
    current: RwLock<Index>,
}

impl View {
    /// An error has the position of the entry that the method cannot use.
    pub(super) fn new(comparison: Comparison, entries: &Entries) -> Result<Self, (usize, String)> {
        let empty = Index::empty(comparison);
        // Most ACLs with a file also have an empty list of their own.
        let index = if entries.is_empty() {
            Index::empty(comparison)
        } else {
            Index::of(comparison, entries, 0)?
        };
        let max = if comparison.method == Method::Reg { MAX_REGEX_SNAPSHOT } else { MAX_SNAPSHOT };
        let is_locked = entries.len() > max;
        let (snapshot, current) = if is_locked { (empty, index) } else { (index, empty) };
        Ok(Self { comparison, snapshot, is_locked: is_locked.into(), current: current.into() })
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Index) -> T) -> T {
        let guard;
        read(if self.is_locked.load(Ordering::Acquire) {
            guard = self.current.read().unwrap_or_else(PoisonError::into_inner);
            &guard
        } else {
            &self.snapshot
        })
    }

    /// `entries` are those before the change. The caller excludes concurrent changes.
    pub(super) fn change(&self, entries: &Entries, change: impl FnOnce(&mut Index)) {
        if !self.is_locked.load(Ordering::Acquire)
            && let Ok(index) = self.build(entries)
        {
            self.replace(index);
        }
        change(&mut self.current.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// An index for [`Self::replace`], with room to grow.
    pub(super) fn build(&self, entries: &Entries) -> Result<Index, String> {
        Index::of(self.comparison, entries, MAX_SNAPSHOT).map_err(|(_, error)| error)
    }

    /// Returns the previous index, so that the caller can drop it without holding a lock.
    pub(super) fn replace(&self, index: Index) -> Index {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        self.is_locked.store(true, Ordering::Release);
        std::mem::replace(&mut current, index)
    }
}
