//! Table synchronization between peers: local changes since the last update, and changes received from peers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::Waker;
use std::time::Duration;

use super::shard::{Entry, Shard};
use super::{Data, Key, Table, Value, lock};
use crate::Time;

/// The sequence numbers of changes.
#[derive(Debug)]
pub(super) struct Changes {
    /// The latest number assigned.
    last: AtomicU64,
    /// The latest number that a reader has seen. An entry with a later number keeps it when it changes again.
    seen: AtomicU64,
    waker: Waker,
}

impl Changes {
    /// Records a change to an entry. The shard must stay locked until the change is made.
    pub(super) fn note(&self, shard: &mut Shard, slot: u32) {
        if shard.entry(slot).change <= self.seen.load(SeqCst) {
            shard.changed(slot, self.last.fetch_add(1, SeqCst) + 1);
            self.waker.wake_by_ref();
        }
    }
}

/// A copy of an entry, for sending to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The sequence number of its last local change; 0: it was learned from a peer.
    pub number: u64,
    pub key: Key,
    /// Its remaining lifetime. `None`: it never expires.
    pub expires: Option<Duration>,
    /// All stored values, in the order of [`Data::ALL`].
    pub values: Vec<Datum>,
}

/// One value of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Datum {
    /// A counter, a tag or a server ID.
    Number(u64),
    /// The age of the current period in milliseconds, its events, and those of the previous period.
    Rate([u32; 3]),
    /// `server_key`
    Name(Option<Arc<str>>),
}

/// The position within a dump of the whole table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DumpCursor {
    shard: usize,
    entry: u32,
}

impl Table {
    /// Starts numbering changes; each new one wakes `waker`. Existing entries count as changed. Only the first call has
    /// an effect.
    pub fn share(&self, waker: &Waker) {
        let mut first = false;
        let changes = self.changes.get_or_init(|| {
            first = true;
            Changes { last: AtomicU64::new(0), seen: AtomicU64::new(0), waker: waker.clone() }
        });
        if !first {
            return;
        }
        for shard in &self.shards {
            let mut shard = lock(shard);
            let slots: Vec<u32> = shard.iter_from(0).map(|(slot, _)| slot).collect();
            slots.into_iter().for_each(|slot| changes.note(&mut shard, slot));
        }
    }

    /// The number of the last change; 0: none since the table was shared.
    pub fn last_change(&self) -> u64 {
        self.changes.get().map_or(0, |changes| changes.last.load(SeqCst))
    }

    /// Reserves one unused sequence number for each entry, before a full dump. Later changes get higher numbers.
    pub fn reserve_numbers(&self) -> Range<u64> {
        let entries = self.used.load(SeqCst) as u64;
        let last = self.changes.get().map_or(0, |it| it.last.fetch_add(entries, SeqCst));
        last + 1..self.mark_changes_seen()
    }

    /// Marks all changes as seen, before entries are copied, and returns the last number. Any later change to an entry
    /// gives it a new number.
    fn mark_changes_seen(&self) -> u64 {
        let Some(changes) = self.changes.get() else { return 0 };
        let last = changes.last.load(SeqCst);
        changes.seen.fetch_max(last, SeqCst);
        last
    }

    /// The entries changed locally since `after`, in the order of their last changes: about `max`, and at least one if
    /// there is any. Expired entries are skipped, because they would expire the peer's copy.
    pub fn changes(&self, after: u64, max: usize, now: Time) -> Vec<Changed> {
        let mut end = self.mark_changes_seen();
        let share = max.div_ceil(self.shards.len()).max(1);
        let mut found = Vec::new();
        for shard in &self.shards {
            let mut shard = lock(shard);
            self.purge(&mut shard, usize::MAX, now);
            let entries = shard.changes(after).filter(|entry| !self.is_expired(entry, now));
            let entries: Vec<_> = entries.take(share).collect();
            if entries.len() == share
                && let Some(last) = entries.last()
            {
                // This shard may have more changes, so all later ones must wait for the next call.
                end = end.min(last.change);
            }
            found.extend(entries.into_iter().map(|entry| self.copy(entry, now)));
        }
        found.retain(|changed| changed.number <= end);
        found.sort_unstable_by_key(|changed| changed.number);
        found
    }

    /// The next entries of a full dump, at most `max`; empty at the end. The dump may miss concurrent changes, which
    /// [`Self::changes`] returns after the range that [`Self::reserve_numbers`] reserved.
    pub fn dump(&self, cursor: &mut DumpCursor, max: usize, now: Time) -> Vec<Changed> {
        let mut found = Vec::new();
        while found.len() < max
            && let Some(shard) = self.shards.get(cursor.shard)
        {
            let shard = lock(shard);
            let mut rest = shard.iter_from(cursor.entry);
            for (slot, entry) in rest.by_ref().take(max - found.len()) {
                cursor.entry = slot + 1;
                if !self.is_expired(entry, now) {
                    found.push(self.copy(entry, now));
                }
            }
            if rest.next().is_none() {
                *cursor = DumpCursor { shard: cursor.shard + 1, entry: 0 };
            }
        }
        found
    }

    /// Stores an entry received from a peer, without recording a local change. `expires` is the peer's remaining
    /// lifetime; without it the table's `expire` applies. `false`: the table is full.
    pub fn learn(
        &self,
        key: &Key,
        expires: Option<Duration>,
        values: impl IntoIterator<Item = (Data, u32, Datum)>,
        now: Time,
    ) -> bool {
        let Some((mut shard, slot)) = self.find(key, now, true) else { return false };
        let own = self.settings.expire;
        let lifetime = own.map(|own| expires.map_or(own, |expires| expires.min(own)));
        let peer_expiry = lifetime.map_or(now, |lifetime| now + lifetime);
        // A late update, as after a network outage, must not shorten the life of an entry that was used locally since.
        let entry = shard.entry(slot);
        let end = if entry.is_overdue { peer_expiry } else { peer_expiry.max(entry.expires) };
        shard.refresh(slot, end);
        let entry = shard.entry(slot);
        // `conn_cur` counts local connections, unless the table is a mirror.
        let is_taken = |data| data != Data::ConnectionsNow || self.settings.mirrors;
        for (data, index, value) in values.into_iter().filter(|it| is_taken(it.0)) {
            let Some((slot, _)) = self.locate(data, index) else { continue };
            match (&mut entry.values[slot], value) {
                (Value::Number(number), Datum::Number(value)) => *number = value,
                (Value::Rate(rate), Datum::Rate(parts)) => rate.set_parts(parts, now),
                // A peer that has only counted a client must not erase its server.
                (Value::Name(name), Datum::Name(Some(value))) => *name = Some(value),
                _ => {}
            }
        }
        true
    }

    /// Copies the entries of `old`, with the data types that both tables store. Connections that track an old entry
    /// keep tracking it there.
    pub fn inherit(&self, old: &Self, now: Time) {
        self.inherit_while(old, || {}, now);
    }

    /// `meanwhile` runs before each entry is copied, to simulate other threads.
    pub(super) fn inherit_while(&self, old: &Self, meanwhile: impl Fn(), now: Time) {
        if self.settings.kind != old.settings.kind {
            return;
        }
        // Entries from a shared table are not changes. Otherwise values that only this table stores would be sent as 0.
        if let Some(changes) = old.changes.get() {
            self.share(&changes.waker);
        }
        let stored = |(&data, slot): (&Data, &Option<(usize, u32, Duration)>)| {
            slot.map(|(_, count, period)| (data, count, period))
        };
        let stored: Vec<_> = Data::ALL
            .iter()
            .zip(&old.slots)
            .filter_map(stored)
            .flat_map(|(data, count, period)| (0..count).map(move |index| (data, index, period)))
            .collect();
        let take = |Changed { key, expires, values, .. }| {
            meanwhile();
            // Rates over different periods are not comparable.
            let values = stored.iter().zip(values).filter_map(|(&(data, index, period), value)| {
                (self.period(data, index) == Some(period)).then_some((data, index, value))
            });
            self.learn(&key, expires, values, now);
        };
        let mut marks: Vec<_> = old.shards.iter().map(|shard| lock(shard).mark()).collect();
        // Copy the oldest first, so that they are evicted first, now in a smaller table or later.
        let mut lru = Vec::new();
        for shard in &old.shards {
            lru.extend(lock(shard).lru().map(|(expires, slot)| (expires, shard, slot)));
        }
        lru.sort_by_key(|(expires, ..)| *expires);
        let copies = lru.into_iter().filter_map(|(_, shard, slot)| {
            let shard = lock(shard);
            shard.at(slot).filter(|entry| !old.is_expired(entry, now)).map(|it| old.copy(it, now))
        });
        copies.for_each(take);
        self.sort_by_expiry();
        // Clients and peers have kept writing to the old table. Each catch-up round is shorter than the previous one.
        for _ in 0..3 {
            for (shard, mark) in old.shards.iter().zip(&mut marks) {
                let shard = lock(shard);
                let used = shard.used_since(std::mem::replace(mark, shard.mark()));
                let used = used.filter(|entry| !old.is_expired(entry, now));
                let entries: Vec<_> = used.map(|entry| old.copy(entry, now)).collect();
                drop(shard);
                entries.into_iter().rev().for_each(take);
            }
        }
    }

    /// Call this after a full resync, which arrives in any order, so that the oldest entries are evicted first.
    pub fn sort_by_expiry(&self) {
        for shard in &self.shards {
            lock(shard).sort_by_expiry();
        }
    }

    /// The period of a stored value, or zero if it is not a rate. `None`: not stored.
    pub fn period(&self, data: Data, index: u32) -> Option<Duration> {
        self.locate(data, index).map(|(_, period)| period)
    }

    fn copy(&self, entry: &Entry, now: Time) -> Changed {
        let values = entry.values.iter().map(|value| match value {
            Value::Number(number) => Datum::Number(*number),
            Value::Rate(rate) => Datum::Rate(rate.parts(now)),
            Value::Name(name) => Datum::Name(name.clone()),
        });
        // A tracked entry stays alive here, so it must not expire on the peer immediately.
        let left = |expire| if entry.uses > 0 { expire } else { entry.expires.since(now) };
        Changed {
            number: entry.change,
            key: entry.key.clone(),
            expires: self.settings.expire.map(left),
            values: values.collect(),
        }
    }
}
