//! Table synchronization between peers: local changes since the last update, and changes received from peers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::Waker;
use std::time::Duration;

use super::shard::{Entry, Shard};
use super::{Data, Key, Table, Value, lock};
use crate::Time;

/// The numbers of changes.
#[derive(Debug)]
pub(super) struct Changes {
    /// The last one.
    last: AtomicU64,
    /// The last one that somebody has seen. What is younger needs no new number when it changes again.
    seen: AtomicU64,
    bell: Waker,
}

impl Changes {
    /// An entry changes; its shard is locked until the change is made.
    pub(super) fn note(&self, shard: &mut Shard, place: u32) {
        if shard.entry(place).change <= self.seen.load(SeqCst) {
            shard.changed(place, self.last.fetch_add(1, SeqCst) + 1);
            self.bell.wake_by_ref();
        }
    }
}

/// An entry as another process gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The number of its last change here; 0: it came from another process.
    pub number: u64,
    /// Its key.
    pub key: Key,
    /// How long it stays without another use; `None`: for ever.
    pub expires: Option<Duration>,
    /// All that the table stores, in the order of [`Data::ALL`].
    pub values: Vec<Datum>,
}

/// One value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Datum {
    /// A counter, a tag or a number of a server.
    Number(u64),
    /// How long ago its running period began in milliseconds, the events in it, and those of the period
    /// before.
    Rate([u32; 3]),
    /// `server_key`
    Name(Option<Arc<str>>),
}

/// How far somebody is who copies a whole table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DumpCursor {
    shard: usize,
    entry: u32,
}

impl Table {
    /// From now on changes have numbers, and each new one rings the bell. What is in the table already
    /// counts as changed. Only the first bell counts.
    pub fn share(&self, bell: &Waker) {
        let mut first = false;
        let changes = self.changes.get_or_init(|| {
            first = true;
            Changes { last: AtomicU64::new(0), seen: AtomicU64::new(0), bell: bell.clone() }
        });
        if !first {
            return;
        }
        for shard in &self.shards {
            let mut shard = lock(shard);
            let places: Vec<u32> = shard.from(0).map(|(place, _)| place).collect();
            places.into_iter().for_each(|place| changes.note(&mut shard, place));
        }
    }

    /// The number of the last change; 0: none since somebody wants to know.
    pub fn last_change(&self) -> u64 {
        self.changes.get().map_or(0, |changes| changes.last.load(SeqCst))
    }

    /// Numbers that no change has, one for each entry, for somebody who is about to copy them all. Changes go on after
    /// their end.
    pub fn reserve_numbers(&self) -> Range<u64> {
        let entries = self.used.load(SeqCst) as u64;
        let last = self.changes.get().map_or(0, |it| it.last.fetch_add(entries, SeqCst));
        last + 1..self.see_changes()
    }

    /// The number of the last change, for somebody who is about to copy entries and goes on from that number: who
    /// changes an entry from here on gives it a new one.
    fn see_changes(&self) -> u64 {
        let Some(changes) = self.changes.get() else { return 0 };
        let last = changes.last.load(SeqCst);
        changes.seen.fetch_max(last, SeqCst);
        last
    }

    /// Entries that changed here after a change, in the order of their last changes: at least one if there
    /// is any, and about `most`. Not those whose time is over: they would end what another process has.
    pub fn changes(&self, after: u64, most: usize, now: Time) -> Vec<Changed> {
        let mut end = self.see_changes();
        let share = most.div_ceil(self.shards.len()).max(1);
        let mut found = Vec::new();
        for shard in &self.shards {
            let mut shard = lock(shard);
            self.purge(&mut shard, usize::MAX, now);
            let entries = shard.changes(after).filter(|entry| !self.is_over(entry, now));
            let entries: Vec<_> = entries.take(share).collect();
            if entries.len() == share
                && let Some(last) = entries.last()
            {
                // There may be more in this shard: all that is younger has to wait for them.
                end = end.min(last.change);
            }
            found.extend(entries.into_iter().map(|entry| self.copy(entry, now)));
        }
        found.retain(|changed| changed.number <= end);
        found.sort_unstable_by_key(|changed| changed.number);
        found
    }

    /// The next entries of the whole table, at most so many. Empty: that was all. What changes meanwhile may
    /// be missed; [`Self::changes`] has it, after the numbers that [`Self::reserve_numbers`] gave before.
    pub fn copies(&self, from: &mut DumpCursor, most: usize, now: Time) -> Vec<Changed> {
        let mut found = Vec::new();
        while found.len() < most
            && let Some(shard) = self.shards.get(from.shard)
        {
            let shard = lock(shard);
            let mut rest = shard.from(from.entry);
            for (place, entry) in rest.by_ref().take(most - found.len()) {
                from.entry = place + 1;
                if !self.is_over(entry, now) {
                    found.push(self.copy(entry, now));
                }
            }
            if rest.next().is_none() {
                *from = DumpCursor { shard: from.shard + 1, entry: 0 };
            }
        }
        found
    }

    /// Takes an entry over from another process, which is no change of ours. `expires`: as it says; else
    /// the entry stays as long as one that is used now. `false`: the table is full.
    pub fn learn(
        &self,
        key: &Key,
        expires: Option<Duration>,
        values: impl IntoIterator<Item = (Data, u32, Datum)>,
        now: Time,
    ) -> bool {
        let Some((mut shard, place)) = self.find(key, now, true) else { return false };
        let own = self.settings.expire;
        let stays = own.map(|own| expires.map_or(own, |expires| expires.min(own)));
        let told = stays.map_or(now, |stays| now + stays);
        // What comes late, as after a cut link, takes no time from an entry that has been used here since.
        let entry = shard.entry(place);
        let end = if entry.is_overdue { told } else { told.max(entry.expires) };
        shard.use_again(place, end);
        let entry = shard.entry(place);
        // Connections are those of this process, where it counts any.
        let is_taken = |data| data != Data::ConnectionsNow || self.settings.mirrors;
        for (data, index, value) in values.into_iter().filter(|it| is_taken(it.0)) {
            let Some((place, _)) = self.place(data, index) else { continue };
            match (&mut entry.values[place], value) {
                (Value::Number(number), Datum::Number(value)) => *number = value,
                (Value::Rate(rate), Datum::Rate(parts)) => rate.follow(parts, now),
                // Who has only counted a client does not take its server away.
                (Value::Name(name), Datum::Name(Some(value))) => *name = Some(value),
                _ => {}
            }
        }
        true
    }

    /// Begins with what another table has, as far as this one stores it too. Connections that follow its
    /// entries go on with them there.
    pub fn inherit(&self, old: &Self, now: Time) {
        self.inherit_while(old, || {}, now);
    }

    /// `meanwhile` runs before each entry is copied, as other threads may.
    pub(super) fn inherit_while(&self, old: &Self, meanwhile: impl Fn(), now: Time) {
        if self.settings.kind != old.settings.kind {
            return;
        }
        // What comes from a shared table is no news. Values that only this one stores would be told as 0.
        if let Some(changes) = old.changes.get() {
            self.share(&changes.bell);
        }
        let stored = |(&data, place): (&Data, &Option<(usize, u32, Duration)>)| {
            place.map(|(_, count, period)| (data, count, period))
        };
        let stored: Vec<_> = Data::ALL
            .iter()
            .zip(&old.places)
            .filter_map(stored)
            .flat_map(|(data, count, period)| (0..count).map(move |index| (data, index, period)))
            .collect();
        let take = |Changed { key, expires, values, .. }| {
            meanwhile();
            // Rates over different periods say different things.
            let values = stored.iter().zip(values).filter_map(|(&(data, index, period), value)| {
                (self.period(data, index) == Some(period)).then_some((data, index, value))
            });
            self.learn(&key, expires, values, now);
        };
        let mut marks: Vec<_> = old.shards.iter().map(|shard| lock(shard).mark()).collect();
        // The oldest come first, and so they are the first to make room: now in a smaller table, or later.
        let mut line = Vec::new();
        for shard in &old.shards {
            line.extend(lock(shard).line().map(|(expires, place)| (expires, shard, place)));
        }
        line.sort_by_key(|(expires, ..)| *expires);
        let copies = line.into_iter().filter_map(|(_, shard, place)| {
            let shard = lock(shard);
            shard.at(place).filter(|entry| !old.is_over(entry, now)).map(|it| old.copy(it, now))
        });
        copies.for_each(take);
        self.line_up();
        // Clients and peers have gone on writing there. Each round is shorter than the one before.
        for _ in 0..3 {
            for (shard, mark) in old.shards.iter().zip(&mut marks) {
                let shard = lock(shard);
                let used = shard.used_since(std::mem::replace(mark, shard.mark()));
                let used = used.filter(|entry| !old.is_over(entry, now));
                let entries: Vec<_> = used.map(|entry| old.copy(entry, now)).collect();
                drop(shard);
                entries.into_iter().rev().for_each(take);
            }
        }
    }

    /// To be called when a whole table has been learned, in any order: the oldest entries are to make room first.
    pub fn line_up(&self) {
        for shard in &self.shards {
            lock(shard).line_up();
        }
    }

    /// The period of a value that the table stores, zero where it is no rate. `None`: not stored.
    pub fn period(&self, data: Data, index: u32) -> Option<Duration> {
        self.place(data, index).map(|(_, period)| period)
    }

    fn copy(&self, entry: &Entry, now: Time) -> Changed {
        let values = entry.values.iter().map(|value| match value {
            Value::Number(number) => Datum::Number(*number),
            Value::Rate(rate) => Datum::Rate(rate.parts(now)),
            Value::Name(name) => Datum::Name(name.clone()),
        });
        // An entry that connections follow stays here, so it must not end there at once.
        let left = |expire| if entry.uses > 0 { expire } else { entry.expires.since(now) };
        Changed {
            number: entry.change,
            key: entry.key.clone(),
            expires: self.settings.expire.map(left),
            values: values.collect(),
        }
    }
}
