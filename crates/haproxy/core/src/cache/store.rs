//! The objects of a cache, in least recently used order.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proxy_io::clock::{self, Millis};

use super::auth_path::AuthPath;
use super::policy::Key;
use super::variant::{Accepts, Variant};
use super::{Cache, Object};

/// The maximum number of objects that one eviction skips because they are being sent.
const MAX_EVICTION_SKIPS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct CacheStore {
    /// The objects by key, each with the sequence number of its last use.
    objects: HashMap<Key, Vec<(u64, Arc<Object>)>>,
    /// Keys by the sequence number of a last use, the oldest first.
    lru: BTreeMap<u64, Key>,
    /// Responses that are being written, each with its number.
    pending: HashMap<Key, Vec<(Variant, u64)>>,
    /// The last sequence number, for both uses and pending responses.
    last: u64,
}

impl CacheStore {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Finds an object that this client accepts and that was fetched through the same auth path.
    pub(super) fn find(
        &mut self,
        key: &Key,
        accepts: Option<Accepts>,
        auth_path: Option<&AuthPath>,
        now: Millis,
    ) -> Option<Arc<Object>> {
        self.drop_where(key, |object| object.expires <= now);
        let next = self.next();
        let objects = self.objects.get_mut(key)?;
        let fits = |object: &Object| {
            object.variant.matches(accepts) && object.auth_path.as_deref() == auth_path
        };
        let (last_use, object) = objects.iter_mut().find(|(_, object)| fits(object))?;
        self.lru.remove(last_use);
        self.lru.insert(next, *key);
        *last_use = next;
        Some(Arc::clone(object))
    }

    fn drop_where(&mut self, key: &Key, gone: impl Fn(&Object) -> bool) {
        let Some(objects) = self.objects.get_mut(key) else { return };
        objects.retain(|(last_use, object)| {
            let gone = gone(object);
            if gone {
                self.lru.remove(last_use);
            }
            !gone
        });
        if objects.is_empty() {
            self.objects.remove(key);
        }
    }

    /// Registers a response that is about to be written, and returns its number. `None`: it is already being written,
    /// or there are too many variants.
    pub(super) fn add_pending(
        &mut self,
        key: Key,
        variant: Variant,
        auth_path: Option<&AuthPath>,
        now: Millis,
        max_variants: usize,
    ) -> Option<u64> {
        let number = self.next();
        let stays =
            |object: &Object| object.expires > now && !is_replaced(object, variant, auth_path);
        let objects = self.objects.get(&key).into_iter().flatten();
        let others = objects.filter(|(_, object)| stays(object)).count();
        let pending = self.pending.entry(key).or_default();
        let wanted = others + pending.len() < max_variants
            && !pending.iter().any(|(other, _)| overlap(variant, *other));
        if wanted {
            pending.push((variant, number));
        } else if pending.is_empty() {
            self.pending.remove(&key);
        }
        wanted.then_some(number)
    }

    /// Removes a pending response that is complete or abandoned. `false`: it was no longer pending.
    pub(super) fn remove_pending(&mut self, key: &Key, number: u64) -> bool {
        let Some(pending) = self.pending.get_mut(key) else { return false };
        let index = pending.iter().position(|(_, other)| *other == number);
        if let Some(index) = index {
            pending.remove(index);
        }
        if pending.is_empty() {
            self.pending.remove(key);
        }
        index.is_some()
    }

    /// Inserts a complete object, unless its URL was invalidated while it was arriving.
    pub(super) fn put(&mut self, key: Key, number: u64, object: Arc<Object>) {
        if self.remove_pending(&key, number) {
            self.drop_where(&key, |other| {
                is_replaced(other, object.variant, object.auth_path.as_deref())
            });
            let last_use = self.next();
            self.lru.insert(last_use, key);
            self.objects.entry(key).or_default().push((last_use, object));
        }
    }

    /// Removes all objects and pending responses of a URL.
    pub(super) fn invalidate(&mut self, key: &Key) {
        self.drop_where(key, |_| true);
        self.pending.remove(key);
    }

    /// Removes the least recently used object that is not being sent.
    pub(super) fn evict(&mut self) -> Option<Arc<Object>> {
        for _ in 0..MAX_EVICTION_SKIPS {
            let (last_use, key) = self.lru.pop_first()?;
            let next = self.next();
            let objects = self.objects.get_mut(&key)?;
            let index = objects.iter().position(|(other, _)| *other == last_use)?;
            if Arc::strong_count(&objects[index].1) == 1 {
                let (_, object) = objects.swap_remove(index);
                if objects.is_empty() {
                    self.objects.remove(&key);
                }
                return Some(object);
            }
            objects[index].0 = next;
            self.lru.insert(next, key);
        }
        None
    }

    /// `show cache`
    pub(super) fn show(&self, cache: &Cache) -> String {
        let all = self.objects.iter().flat_map(|(key, objects)| {
            objects
                .iter()
                .map(|(_, object)| (u32::from_be_bytes([key[0], key[1], key[2], key[3]]), object))
        });
        let mut all: Vec<_> = all.collect();
        all.sort_unstable_by_key(|(hash, _)| *hash);
        let unused = all.iter().filter(|(_, object)| Arc::strong_count(object) == 1);
        let unused: usize = unused.map(|(_, object)| object.reservation.blocks).sum();
        let budget = &cache.budget;
        let free = budget.blocks - budget.taken.load(Ordering::Relaxed).min(budget.blocks) + unused;
        let mut out = format!(
            "{:p}: {} (shctx:{:p}, available blocks:{free})\n",
            cache,
            cache.settings.name,
            Arc::as_ptr(budget),
        );
        let now = clock::now_with_suspended() as i64;
        for (hash, object) in all {
            // Writing to a string cannot fail.
            let _ = writeln!(
                out,
                "{:p} hash:{hash} vary:0x{:016x} size:{} ({} blocks), refcount:{}, expire:{}",
                Arc::as_ptr(object),
                object.variant.number(),
                object.size(),
                object.reservation.blocks,
                Arc::strong_count(object) - 1,
                (object.expires as i64 - now) / 1000,
            );
        }
        out
    }
}

/// Whether a new response replaces another one of the same URL. Each auth path keeps its own.
fn is_replaced(old: &Object, variant: Variant, auth_path: Option<&AuthPath>) -> bool {
    overlap(variant, old.variant)
        && auth_path.zip(old.auth_path.as_deref()).is_none_or(|(new, old)| new == old)
}

fn overlap(new: Variant, old: Variant) -> bool {
    new == old || new.is_for_all() || old.is_for_all()
}
