//! Stick tables: data about clients, keyed by address or another value. Shared by all threads;
//! each call locks one shard briefly.
//!
//! ```
//! use std::time::Duration;
//! use standfast_proxy_select::{Time, stick::{Data, Key, KeyType, Settings, Store, Table}};
//!
//! let second = Duration::from_secs(1);
//! let table = Table::new(Settings {
//!     kind: KeyType::Text(32), size: 100, expire: Some(30 * second), no_purge: false,
//!     mirrors: false, byte_rate_unit: 1, by_address: false,
//!     store: vec![Store { data: Data::RequestRate, count: 1, period: 10 * second }],
//! });
//! let key = Key::from_bytes(KeyType::Text(32), b"anna").unwrap();
//! table.add(&key, Data::RequestCount, 0, 1, Time::default());
//! assert_eq!(table.get(&key, Data::RequestRate, 0, Time::default()), Some(1));
//! assert_eq!(table.get(&key, Data::Gpc0, 0, Time::default()), None, "not stored");
//! ```

mod data;
mod key;
mod shard;
mod share;

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

pub use data::{Data, Settings, Store};
pub use key::{Key, KeyType};
pub use share::{Changed, Datum, DumpCursor};

use crate::Time;
use crate::rate::Rate;
use shard::{Entry, Hashed, Shard};
use share::Changes;

#[derive(Debug)]
pub struct Table {
    settings: Settings,
    /// For each data type: the offset of its values in an entry, their number, and the period.
    slots: Vec<Option<(usize, u32, Duration)>>,
    /// The number of values in an entry.
    width: usize,
    hasher: RandomState,
    shards: Box<[Mutex<Shard>]>,
    used: AtomicUsize,
    /// See [`Self::freeze_size`].
    frozen_at: AtomicUsize,
    /// Set only if the table is shared with peers.
    changes: OnceLock<Changes>,
}

/// One value of an entry.
#[derive(Debug)]
enum Value {
    Number(u64),
    Rate(Rate),
    Name(Option<Arc<str>>),
}

/// The result of removing an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removed {
    Gone,
    /// Connections track the entry, so only its counters were reset.
    InUse,
    Missing,
}

/// An entry as `show table` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub key: Key,
    /// The number of connections that track it.
    pub uses: u32,
    /// Its remaining lifetime. `None`: it never expires.
    pub expires: Option<Duration>,
    pub values: Vec<RowValue>,
}

/// One value of a [`Row`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowValue {
    pub data: Data,
    /// The index within an array.
    pub index: u32,
    /// The period, if it is a rate.
    pub period: Duration,
    /// The value; 0 for `server_key`.
    pub value: u64,
    /// The value of `server_key`.
    pub name: Option<Arc<str>>,
}

impl Table {
    pub fn new(settings: Settings) -> Self {
        let mut slots = vec![None; Data::ALL.len()];
        let mut width = 0;
        let mut store = settings.store.clone();
        store.sort_by_key(|store| store.data);
        for Store { data, count, period } in store {
            if slots[data as usize].is_none() {
                slots[data as usize] = Some((width, count.max(1), period));
                width += count.max(1) as usize;
            }
        }
        // Small tables evict exactly the oldest entry, and large ones the oldest of a shard.
        let shards = if settings.size < 4096 { 1 } else { 32 };
        let shards = (0..shards).map(|_| Mutex::default()).collect();
        Self {
            settings,
            slots,
            width,
            hasher: RandomState::new(),
            shards,
            used: AtomicUsize::new(0),
            frozen_at: AtomicUsize::new(usize::MAX),
            changes: OnceLock::new(),
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// While it is frozen, the table counts as full at its present size, or at a size that tracks a useful number of
    /// clients.
    pub fn freeze_size(&self, is_frozen: bool) {
        const SMALLEST: usize = 16_384;
        let size = if is_frozen { self.used.load(Relaxed).max(SMALLEST) } else { usize::MAX };
        self.frozen_at.store(size, Relaxed);
    }

    /// The number of entries, after purging expired ones.
    pub fn len(&self, now: Time) -> usize {
        for shard in &self.shards {
            self.purge(&mut lock(shard), usize::MAX, now);
        }
        self.used.load(Relaxed)
    }

    pub fn is_empty(&self, now: Time) -> bool {
        self.len(now) == 0
    }

    /// Whether the key has an entry (`in_table`).
    pub fn contains(&self, key: &Key, now: Time) -> bool {
        self.read(key, now, |_| ()).is_some()
    }

    /// The value stored under a key, or 0 without an entry. `None`: the table does not store this data type.
    pub fn get(&self, key: &Key, data: Data, index: u32, now: Time) -> Option<u64> {
        let (slot, period) = self.locate(data, index)?;
        let value = self.read(key, now, |entry| entry.values[slot].read(period, now));
        Some(value.unwrap_or(0) * self.unit(data))
    }

    /// The amount that one stored unit of this data type represents.
    fn unit(&self, data: Data) -> u64 {
        match data {
            Data::BytesInRate | Data::BytesOutRate => self.settings.byte_rate_unit.into(),
            _ => 1,
        }
    }

    /// Adds to a counter and to its rate, whichever is stored, creating the entry if needed. Returns the counter, or
    /// else the rate. `None`: neither is stored, or the table is full.
    pub fn add(&self, key: &Key, data: Data, index: u32, amount: u64, now: Time) -> Option<u64> {
        let counter = self.locate(data, index);
        let rate = data.rate().and_then(|rate| self.locate(rate, index));
        counter.or(rate)?;
        self.change(key, now, |entry| {
            let mut add = |data, (slot, period): (usize, Duration)| {
                let unit = self.unit(data);
                entry.values[slot].add(amount.div_ceil(unit), period, now) * unit
            };
            let rate = data.rate().zip(rate).map(|(data, slot)| add(data, slot));
            counter.map(|slot| add(data, slot)).or(rate)
        })?
    }

    /// Adds one to a counter, and not to its rate. Otherwise like [`Self::add`].
    pub fn count(&self, key: &Key, data: Data, now: Time) -> Option<u64> {
        let (slot, period) = self.locate(data, 0)?;
        self.change(key, now, |entry| entry.values[slot].add(1, period, now))
    }

    /// Sets a value, creating the entry if needed. `false`: the table does not store this data type, or is full.
    pub fn set(&self, key: &Key, data: Data, index: u32, value: u64, now: Time) -> bool {
        let Some((slot, _)) = self.locate(data, index) else { return false };
        self.change(key, now, |entry| entry.values[slot].set(value / self.unit(data), now))
            .is_some()
    }

    /// Creates or refreshes the entry of a key. `false`: the table is full.
    pub fn touch(&self, key: &Key, now: Time) -> bool {
        self.change(key, now, |_| ()).is_some()
    }

    /// The server that a key sticks to: its name (`server_key`) and its ID (`server_id`, 0 if unknown). Refreshes the
    /// entry.
    pub fn server(&self, key: &Key, now: Time) -> Option<(Option<Arc<str>>, u32)> {
        let name = self.locate(Data::ServerKey, 0);
        let id = self.locate(Data::ServerId, 0);
        let found = self.with(key, now, false, |entry| {
            let name = name.and_then(|(slot, _)| match &entry.values[slot] {
                Value::Name(name) => name.clone(),
                _ => None,
            });
            (name, id.map_or(0, |(slot, period)| entry.values[slot].read(period, now) as u32))
        })?;
        (found.0.is_some() || found.1 != 0).then_some(found)
    }

    /// Remembers the server of a key.
    pub fn set_server(&self, key: &Key, name: &Arc<str>, id: u32, now: Time) -> bool {
        let slots = (self.locate(Data::ServerKey, 0), self.locate(Data::ServerId, 0));
        self.change(key, now, |entry| {
            if let Some((slot, _)) = slots.0 {
                entry.values[slot] = Value::Name(Some(Arc::clone(name)));
            }
            if let Some((slot, _)) = slots.1 {
                entry.values[slot] = Value::Number(u64::from(id));
            }
        })
        .is_some()
    }

    /// Starts tracking an entry (`track-sc`), which cannot expire while it is tracked. Increments `conn_cnt`,
    /// `conn_rate` and `conn_cur`. `false`: the table is full, and nothing is tracked.
    pub fn track(&self, key: &Key, now: Time) -> bool {
        let slots = [Data::ConnectionCount, Data::ConnectionRate, Data::ConnectionsNow]
            .map(|data| self.locate(data, 0));
        self.change(key, now, |entry| {
            entry.uses += 1;
            for (slot, period) in slots.into_iter().flatten() {
                entry.values[slot].add(1, period, now);
            }
        })
        .is_some()
    }

    /// Stops tracking; call it once for each [`Self::track`]. Refreshes the entry only if it stores `conn_cur`.
    pub fn untrack(&self, key: &Key, now: Time) {
        if let Some((slot, _)) = self.locate(Data::ConnectionsNow, 0) {
            self.with(key, now, false, |entry| {
                entry.uses = entry.uses.saturating_sub(1);
                if let Value::Number(number) = &mut entry.values[slot] {
                    *number = number.saturating_sub(1);
                }
            });
            return;
        }
        let key = self.hash(key);
        let mut shard = self.shard(key);
        let Some(slot) = shard.find(key) else { return };
        let entry = shard.entry(slot);
        entry.uses = entry.uses.saturating_sub(1);
        if self.is_expired(entry, now) {
            shard.remove(slot);
            self.used.fetch_sub(1, Relaxed);
        }
    }

    /// Removes the entry of a key (`clear table … key`).
    pub fn remove(&self, key: &Key) -> Removed {
        let key = self.hash(key);
        let mut shard = self.shard(key);
        let removed = match shard.find(key) {
            None => Removed::Missing,
            Some(slot) if shard.entry(slot).uses > 0 => {
                let uses = shard.entry(slot).uses;
                shard.entry(slot).values = self.values();
                if let Some((now, _)) = self.locate(Data::ConnectionsNow, 0) {
                    // `conn_cur` is still decremented when each connection ends.
                    shard.entry(slot).values[now] = Value::Number(u64::from(uses));
                }
                Removed::InUse
            }
            Some(slot) => {
                shard.remove(slot);
                self.used.fetch_sub(1, Relaxed);
                Removed::Gone
            }
        };
        drop(shard);
        removed
    }

    /// The entries that `wanted` selects, ordered by key. They are read lazily, because all rows together would take
    /// more memory than the table.
    pub fn rows(&self, now: Time, wanted: impl Fn(&Row) -> bool) -> impl Iterator<Item = Row> {
        let mut keys = Vec::new();
        for shard in &self.shards {
            let mut shard = lock(shard);
            self.purge(&mut shard, usize::MAX, now);
            // Entries learned from a peer may expire before older ones.
            let entries = shard.iter().filter(|entry| !self.is_expired(entry, now));
            let rows = entries.map(|entry| self.row(entry, now));
            keys.extend(rows.filter(&wanted).map(|row| row.key));
        }
        keys.sort_unstable();
        keys.into_iter().filter_map(move |key| self.row_of(&key, now)).filter(wanted)
    }

    /// The entry of one key.
    pub fn row_of(&self, key: &Key, now: Time) -> Option<Row> {
        self.read(key, now, |entry| self.row(entry, now))
    }

    fn row(&self, entry: &Entry, now: Time) -> Row {
        let mut values = Vec::with_capacity(self.width);
        for (&data, slot) in Data::ALL.iter().zip(&self.slots) {
            let Some((first, count, period)) = *slot else { continue };
            for index in 0..count {
                let value = &entry.values[first + index as usize];
                let name = match value {
                    Value::Name(name) => name.clone(),
                    _ => None,
                };
                let value = value.read(period, now) * self.unit(data);
                values.push(RowValue { data, index, period, value, name });
            }
        }
        let left = if entry.is_overdue { Duration::ZERO } else { entry.expires.since(now) };
        let expires = self.settings.expire.map(|_| left);
        Row { key: entry.key.clone(), uses: entry.uses, expires, values }
    }

    /// The offset of a value, and its period. `gpc0` and similar types also alias the first elements of an array.
    fn locate(&self, data: Data, index: u32) -> Option<(usize, Duration)> {
        let found = |data: Data, index: u32| {
            let (first, count, period) = self.slots[data as usize]?;
            (index < count).then_some((first + index as usize, period))
        };
        found(data, index).or_else(|| match data {
            Data::Gpt0 => found(Data::Gpt, 0),
            Data::Gpc0 => found(Data::Gpc, 0),
            Data::Gpc1 => found(Data::Gpc, 1),
            Data::Gpc0Rate => found(Data::GpcRate, 0),
            Data::Gpc1Rate => found(Data::GpcRate, 1),
            _ => None,
        })
    }

    /// Values of a new entry.
    fn values(&self) -> Box<[Value]> {
        let mut values = Vec::with_capacity(self.width);
        for (&data, slot) in Data::ALL.iter().zip(&self.slots) {
            for _ in 0..slot.map_or(0, |(_, count, _)| count) {
                values.push(match data {
                    Data::ServerKey => Value::Name(None),
                    _ if data.is_rate() => Value::Rate(Rate::default()),
                    _ => Value::Number(0),
                });
            }
        }
        values.into()
    }

    fn hash<'a>(&self, key: &'a Key) -> Hashed<'a> {
        Hashed { key, hash: self.hasher.hash_one(key) }
    }

    fn shard(&self, key: Hashed<'_>) -> MutexGuard<'_, Shard> {
        lock(&self.shards[key.shard(self.shards.len())])
    }

    /// Reads an entry without refreshing it.
    fn read<T>(&self, key: &Key, now: Time, inspect: impl FnOnce(&Entry) -> T) -> Option<T> {
        let key = self.hash(key);
        let mut shard = self.shard(key);
        let slot = shard.find(key)?;
        let entry = shard.entry(slot);
        (!self.is_expired(entry, now)).then(|| inspect(entry))
    }

    /// Modifies and refreshes an entry, creating it if needed.
    fn change<T>(&self, key: &Key, now: Time, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.with(key, now, true, change)
    }

    fn with<T>(
        &self,
        key: &Key,
        now: Time,
        create: bool,
        act: impl FnOnce(&mut Entry) -> T,
    ) -> Option<T> {
        let (mut shard, slot) = self.find(key, now, create)?;
        shard.refresh(slot, self.settings.expire.map_or(now, |expire| now + expire));
        if let Some(changes) = self.changes.get() {
            changes.note(&mut shard, slot);
        }
        Some(act(shard.entry(slot)))
    }

    /// The locked shard of an entry, and its index there. With `create`, a missing entry is created.
    fn find(&self, key: &Key, now: Time, create: bool) -> Option<(MutexGuard<'_, Shard>, u32)> {
        let key = self.hash(key);
        let mut shard = self.shard(key);
        self.purge(&mut shard, 4, now);
        let mut found = shard.find(key);
        if let Some(slot) = found.filter(|&slot| self.is_expired(shard.entry(slot), now)) {
            shard.remove(slot);
            self.used.fetch_sub(1, Relaxed);
            found = None;
        }
        let slot = match found {
            Some(slot) => slot,
            None if !create => return None,
            None => {
                shard = self.make_room(shard, key, now)?;
                // Another thread may have created the entry while the shard was unlocked.
                match shard.find(key) {
                    Some(slot) => {
                        self.used.fetch_sub(1, Relaxed);
                        slot
                    }
                    None => shard.insert(key, self.values()),
                }
            }
        };
        Some((shard, slot))
    }

    /// Reserves room for a new entry, evicting an old one if the table is full.
    fn make_room<'a>(
        &'a self,
        mut own: MutexGuard<'a, Shard>,
        key: Hashed<'_>,
        now: Time,
    ) -> Option<MutexGuard<'a, Shard>> {
        let size = self.settings.size.min(self.frozen_at.load(Relaxed));
        if self.used.fetch_add(1, Relaxed) < size {
            return Some(own);
        }
        self.purge(&mut own, usize::MAX, now);
        if self.used.load(Relaxed) <= size {
            return Some(own);
        }
        if !self.settings.no_purge && own.evict_oldest() {
            self.used.fetch_sub(1, Relaxed);
            return Some(own);
        }
        // This shard has nothing to evict, so try the others. Never hold two locks.
        drop(own);
        for shard in &self.shards {
            let mut shard = lock(shard);
            self.purge(&mut shard, usize::MAX, now);
            if self.used.load(Relaxed) <= size {
                break;
            }
            if !self.settings.no_purge && shard.evict_oldest() {
                self.used.fetch_sub(1, Relaxed);
                break;
            }
        }
        if self.used.load(Relaxed) > size {
            self.used.fetch_sub(1, Relaxed);
            return None;
        }
        Some(self.shard(key))
    }

    fn is_expired(&self, entry: &Entry, now: Time) -> bool {
        self.settings.expire.is_some()
            && entry.uses == 0
            && (entry.is_overdue || entry.expires <= now)
    }

    /// Removes at most `max` expired entries.
    fn purge(&self, shard: &mut Shard, max: usize, now: Time) {
        let Some(expire) = self.settings.expire else { return };
        // Tracked entries move to the end of the LRU list, so that later calls do not scan all idle connections again.
        for _ in 0..max.min(shard.len()) {
            let Some(slot) = shard.oldest() else { return };
            let entry = shard.entry(slot);
            if entry.expires > now {
                return;
            }
            if entry.uses > 0 {
                shard.postpone(slot, now + expire);
            } else {
                shard.remove(slot);
                self.used.fetch_sub(1, Relaxed);
            }
        }
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Value {
    fn read(&self, period: Duration, now: Time) -> u64 {
        match self {
            Self::Number(number) => *number,
            Self::Rate(rate) => u64::from(rate.read(period, now)),
            Self::Name(_) => 0,
        }
    }

    fn add(&mut self, amount: u64, period: Duration, now: Time) -> u64 {
        match self {
            Self::Number(number) => {
                *number = number.wrapping_add(amount);
                *number
            }
            Self::Rate(rate) => {
                rate.add(u32::try_from(amount).unwrap_or(u32::MAX), period, now);
                u64::from(rate.read(period, now))
            }
            Self::Name(_) => 0,
        }
    }

    fn set(&mut self, value: u64, now: Time) {
        match self {
            Self::Number(number) => *number = value,
            Self::Rate(rate) => rate.reset(u32::try_from(value).unwrap_or(u32::MAX), now),
            Self::Name(_) => {}
        }
    }
}

impl fmt::Display for Row {
    /// `key=198.51.100.7 use=0 exp=29000 shard=0 gpc0=1 http_req_rate(10000)=3`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expires = self.expires.map_or(0, |left| left.as_millis());
        write!(f, "key={} use={} exp={expires} shard=0", self.key, self.uses)?;
        for RowValue { data, index, period, value, name } in &self.values {
            write!(f, " {}", data.word())?;
            match (data.is_array(), data.is_rate()) {
                (true, true) => write!(f, "({index},{})", period.as_millis())?,
                (true, false) => write!(f, "({index})")?,
                (false, true) => write!(f, "({})", period.as_millis())?,
                (false, false) => {}
            }
            match (data, name) {
                (Data::ServerKey, Some(name)) => write!(f, "={name}")?,
                (Data::ServerKey, None) => f.write_str("=-")?,
                _ => write!(f, "={value}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
