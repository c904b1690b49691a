//! The objects of a cache, in least recently used order.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proxy_io::clock::{self, Millis};

use super::policy::Key;
use super::variant::{Accepts, Variant};
use super::way::Way;
use super::{Cache, Object};

/// The maximum number of objects that one eviction skips because they are being sent.
const BUSY: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Shelf {
    /// The objects by key, each with the sequence number of its last use.
    objects: HashMap<Key, Vec<(u64, Arc<Object>)>>,
    /// Keys by the sequence number of a last use, the oldest first.
    turns: BTreeMap<u64, Key>,
    /// Responses that are being written, each with its number.
    expected: HashMap<Key, Vec<(Variant, u64)>>,
    /// The last sequence number, for both uses and pending responses.
    last: u64,
}

impl Shelf {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Finds an object that this client accepts and that was fetched through the same auth path.
    pub(super) fn find(
        &mut self,
        key: &Key,
        accepts: Option<Accepts>,
        way: Option<&Way>,
        now: Millis,
    ) -> Option<Arc<Object>> {
        self.drop_where(key, |object| object.until <= now);
        let next = self.next();
        let objects = self.objects.get_mut(key)?;
        let fits = |object: &Object| object.variant.fits(accepts) && object.way.as_deref() == way;
        let (turn, object) = objects.iter_mut().find(|(_, object)| fits(object))?;
        self.turns.remove(turn);
        self.turns.insert(next, *key);
        *turn = next;
        Some(Arc::clone(object))
    }

    fn drop_where(&mut self, key: &Key, gone: impl Fn(&Object) -> bool) {
        let Some(objects) = self.objects.get_mut(key) else { return };
        objects.retain(|(turn, object)| {
            let gone = gone(object);
            if gone {
                self.turns.remove(turn);
            }
            !gone
        });
        if objects.is_empty() {
            self.objects.remove(key);
        }
    }

    /// Registers a response that is about to be written, and returns its number. `None`: it is already being written,
    /// or there are too many variants.
    pub(super) fn expect(
        &mut self,
        key: Key,
        variant: Variant,
        way: Option<&Way>,
        now: Millis,
        most: usize,
    ) -> Option<u64> {
        let number = self.next();
        let stays = |object: &Object| object.until > now && !is_replaced(object, variant, way);
        let objects = self.objects.get(&key).into_iter().flatten();
        let others = objects.filter(|(_, object)| stays(object)).count();
        let expected = self.expected.entry(key).or_default();
        let wanted = others + expected.len() < most
            && !expected.iter().any(|(other, _)| overlap(variant, *other));
        if wanted {
            expected.push((variant, number));
        } else if expected.is_empty() {
            self.expected.remove(&key);
        }
        wanted.then_some(number)
    }

    /// Removes a pending response that is complete or abandoned. `false`: it was no longer pending.
    pub(super) fn expect_no_more(&mut self, key: &Key, number: u64) -> bool {
        let Some(expected) = self.expected.get_mut(key) else { return false };
        let place = expected.iter().position(|(_, other)| *other == number);
        if let Some(place) = place {
            expected.remove(place);
        }
        if expected.is_empty() {
            self.expected.remove(key);
        }
        place.is_some()
    }

    /// Inserts a complete object, unless its URL was invalidated while it was arriving.
    pub(super) fn put(&mut self, key: Key, number: u64, object: Arc<Object>) {
        if self.expect_no_more(&key, number) {
            self.drop_where(&key, |other| {
                is_replaced(other, object.variant, object.way.as_deref())
            });
            let turn = self.next();
            self.turns.insert(turn, key);
            self.objects.entry(key).or_default().push((turn, object));
        }
    }

    /// Removes all objects and pending responses of a URL.
    pub(super) fn forget(&mut self, key: &Key) {
        self.drop_where(key, |_| true);
        self.expected.remove(key);
    }

    /// Removes the least recently used object that is not being sent.
    pub(super) fn pop(&mut self) -> Option<Arc<Object>> {
        for _ in 0..BUSY {
            let (turn, key) = self.turns.pop_first()?;
            let next = self.next();
            let objects = self.objects.get_mut(&key)?;
            let place = objects.iter().position(|(other, _)| *other == turn)?;
            if Arc::strong_count(&objects[place].1) == 1 {
                let (_, object) = objects.swap_remove(place);
                if objects.is_empty() {
                    self.objects.remove(&key);
                }
                return Some(object);
            }
            objects[place].0 = next;
            self.turns.insert(next, key);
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
        let unused: usize = unused.map(|(_, object)| object.claim.blocks).sum();
        let room = &cache.room;
        let free = room.blocks - room.taken.load(Ordering::Relaxed).min(room.blocks) + unused;
        let mut out = format!(
            "{:p}: {} (shctx:{:p}, available blocks:{free})\n",
            cache,
            cache.settings.name,
            Arc::as_ptr(room),
        );
        let now = clock::passed() as i64;
        for (hash, object) in all {
            // Writing to a string cannot fail.
            let _ = writeln!(
                out,
                "{:p} hash:{hash} vary:0x{:016x} size:{} ({} blocks), refcount:{}, expire:{}",
                Arc::as_ptr(object),
                object.variant.number(),
                object.size(),
                object.claim.blocks,
                Arc::strong_count(object) - 1,
                (object.until as i64 - now) / 1000,
            );
        }
        out
    }
}

/// Whether a new response replaces another one of the same URL. Each auth path keeps its own.
fn is_replaced(old: &Object, variant: Variant, way: Option<&Way>) -> bool {
    overlap(variant, old.variant) && way.zip(old.way.as_deref()).is_none_or(|(new, old)| new == old)
}

fn overlap(new: Variant, old: Variant) -> bool {
    new == old || new.is_for_all() || old.is_for_all()
}
