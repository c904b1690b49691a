//! The records of one node, and how two nodes merge theirs.
//!
//! - A record has a [`Stamp`] from a hybrid logical clock: it follows every record that its node has seen, whatever
//!   the clocks show. The wall clock only orders commands that were given without knowledge of each other.
//! - A record removes the earlier ones for the same target and property (state or weight). `enable` is a record too,
//!   and removes both properties of every target that it contains.
//! - A node remembers the latest stamp that it has seen of each writer. A record that it has seen and no longer has was
//!   removed, so a node that returns after any time cannot bring it back. Records without an effect (expired, or an
//!   undo with nothing left to undo) can therefore be dropped at any time; the latest [`INERT`] are kept.
//! - Local records are not shared. They override the records that the node had when they were made, and give way to
//!   those that arrive later.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::discriminant;
use std::net::IpAddr;

use control::Timestamp;
use control::balancing::ALL;
use control::overrides::{Action, Override, Target};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use sorting::Arrange as _;

/// Maximum number of records in effect. Commands that undo something are accepted up to twice this number.
pub const LIMIT: usize = 2000;
/// Number of shared records without an effect that are kept, so that an undo also wins against an earlier command that
/// has not arrived yet.
pub const INERT: usize = 100;
/// Maximum number of writers that are remembered without a record of theirs. A node is a new writer after each boot.
const MAX_WRITERS: usize = 1000;

/// The position of a record in the order of all records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Greater than every counter that the writer had seen, and at least its wall clock in milliseconds.
    pub counter: u64,
    /// The writer's random id, which breaks ties.
    pub node: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamped {
    stamp: Stamp,
    record: Override,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Local {
    /// It follows the shared records up to this counter.
    after: u64,
    record: Override,
}

/// The latest counter of each writer that a node has seen.
type Seen = BTreeMap<String, u64>;

/// The state that one node sends to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shared {
    /// The sender's clock. The receiver uses only the differences between this and the times in the records.
    now: Timestamp,
    seen: Seen,
    records: Vec<Stamped>,
}

impl Shared {
    pub fn records(&self) -> impl Iterator<Item = &Override> {
        self.records.iter().map(|it| &it.record)
    }
}

/// The error for a command that would exceed [`LIMIT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the limit of {LIMIT} overrides is reached: end some with `standfast server enable`, or name many servers by \
     their address"
)]
pub struct Full;

/// The records of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Set {
    seen: Seen,
    /// Ordered by stamp.
    shared: Vec<Stamped>,
    /// Oldest first.
    local: Vec<Local>,
}

impl Set {
    /// Adds the records of a command, and returns the stamp of the last shared one.
    ///
    /// # Errors
    /// The limit would be exceeded. Nothing has changed then.
    pub fn issue(
        &mut self,
        writer: &str,
        records: &[Override],
        now: Timestamp,
    ) -> Result<Option<Stamp>, Full> {
        let (mut next, mut last) = (self.clone(), None);
        for record in records.iter().cloned() {
            let clock = next.seen.values().copied().max().unwrap_or(0);
            if record.local {
                next.local.push(Local { after: clock, record });
                continue;
            }
            let counter = clock.saturating_add(1).max(now.micros / 1000);
            let stamp = Stamp { counter, node: writer.to_owned() };
            next.seen.insert(stamp.node.clone(), stamp.counter);
            let new = Stamped { stamp, record };
            next.override_local(&new);
            last = Some(new.stamp.clone());
            next.shared.push(new);
        }
        next.compact(now);
        let limit = if records.iter().all(is_undo) { 2 * LIMIT } else { LIMIT };
        if next.in_effect(now).len() > limit.max(self.in_effect(now).len()) {
            return Err(Full);
        }
        *self = next;
        Ok(last)
    }

    /// What this node sends to the others.
    pub fn share(&self, now: Timestamp) -> Shared {
        Shared { now, seen: self.seen.clone(), records: self.shared.clone() }
    }

    /// Merges what another node has sent, and returns the records that are new, oldest first.
    pub fn merge(&mut self, other: &Shared, now: Timestamp) -> Vec<Override> {
        let theirs: HashSet<&Stamp> = other.records.iter().map(|it| &it.stamp).collect();
        self.shared.retain(|it| theirs.contains(&it.stamp) || !has_seen(&other.seen, &it.stamp));
        let mut new: Vec<Stamped> =
            other.records.iter().filter(|it| !has_seen(&self.seen, &it.stamp)).cloned().collect();
        let stamps = other.records.iter().map(|it| (&it.stamp.node, &it.stamp.counter));
        for (writer, counter) in other.seen.iter().chain(stamps) {
            let seen = self.seen.entry(writer.clone()).or_default();
            *seen = (*seen).max(*counter);
        }
        for it in &mut new {
            it.record.local = false;
            shift(&mut it.record, other.now, now);
        }
        self.shared.extend(new.iter().cloned());
        self.shared.arrange_by(|a, b| a.stamp.cmp(&b.stamp));
        self.shared.dedup_by(|a, b| a.stamp == b.stamp);
        retain_latest(&mut self.shared, |it| &it.record);
        new.retain(|it| self.has(&it.stamp));
        new.iter().for_each(|it| self.override_local(it));
        self.compact(now);
        new.into_iter().map(|it| it.record).collect()
    }

    /// A hash that is equal on two nodes that are in sync.
    pub fn fingerprint(&self) -> String {
        let seen = self.seen.iter().map(|(writer, counter)| format!("{writer}={counter} "));
        let stamps =
            self.shared.iter().map(|it| format!("{}@{} ", it.stamp.counter, it.stamp.node));
        hash(seen.chain(stamps))
    }

    /// The records that proxies and the balancer need, oldest first.
    pub fn list(&self, now: Timestamp) -> Vec<Override> {
        self.in_effect(now).into_iter().cloned().collect()
    }

    /// The overrides in effect, local ones included, each as a command. Nodes compare these.
    pub fn commands(&self, now: Timestamp) -> BTreeSet<String> {
        let records = self.in_effect(now).into_iter().filter(|it| !(it.local && is_undo(it)));
        records.map(describe).collect()
    }

    /// All records, including those without an effect.
    pub fn records(&self) -> impl Iterator<Item = &Override> {
        self.shared.iter().map(|it| &it.record).chain(self.local.iter().map(|it| &it.record))
    }

    /// The record that has replaced the one with this stamp, unless it does the same.
    pub fn superseding(&self, stamp: &Stamp, record: &Override) -> Option<&Override> {
        let later = self.shared.iter().rev().take_while(|it| it.stamp > *stamp);
        let mut replacements = later.map(|it| &it.record).filter(|it| {
            replaces(it, record) || (record.action == Action::Enable && it.target == record.target)
        });
        replacements.next().filter(|it| describe(it) != describe(record))
    }

    /// Moves all times, because the clock was set from `old` to `new`.
    pub fn shift(&mut self, old: Timestamp, new: Timestamp) {
        self.shared.iter_mut().for_each(|it| shift(&mut it.record, old, new));
        self.local.iter_mut().for_each(|it| shift(&mut it.record, old, new));
    }

    fn has(&self, stamp: &Stamp) -> bool {
        self.shared.binary_search_by(|it| it.stamp.cmp(stamp)).is_ok()
    }

    /// Lets a shared record override the local ones for its target.
    fn override_local(&mut self, new: &Stamped) {
        self.local.retain(|it| !replaces(&new.record, &it.record));
        for local in self.local.iter_mut().filter(|it| it.record.target == new.record.target) {
            local.after = local.after.min(new.stamp.counter.saturating_sub(1));
        }
    }

    /// Removes replaced records, and the oldest of those without an effect.
    fn compact(&mut self, now: Timestamp) {
        retain_latest(&mut self.shared, |it| &it.record);
        retain_latest(&mut self.local, |it| &it.record);
        // Other nodes also drop what is dropped here, so local records must not affect the choice.
        let mut earlier = Earlier::default();
        let inert = self.shared.iter().map(|it| !earlier.add(&it.record, now)).collect();
        drop_oldest(&mut self.shared, inert, INERT);
        let in_effect: HashSet<_> =
            self.in_effect(now).into_iter().map(std::ptr::from_ref).collect();
        let inert =
            self.local.iter().map(|it| !in_effect.contains(&std::ptr::from_ref(&it.record)));
        let inert = inert.collect();
        drop_oldest(&mut self.local, inert, INERT);
        if self.seen.len() > MAX_WRITERS {
            let mut counters: Vec<u64> = self.seen.values().copied().collect();
            counters.sort_unstable();
            let oldest = counters[counters.len() - MAX_WRITERS];
            let active: HashSet<&String> = self.shared.iter().map(|it| &it.stamp.node).collect();
            self.seen.retain(|writer, counter| *counter >= oldest || active.contains(writer));
        }
    }

    fn in_effect(&self, now: Timestamp) -> Vec<&Override> {
        let shared = self.shared.iter().map(|it| (it.stamp.counter, &it.record));
        let mut all: Vec<_> =
            shared.chain(self.local.iter().map(|it| (it.after, &it.record))).collect();
        all.arrange_by_key(|(counter, record)| (*counter, record.local));
        // A local record that expires only hides the shared one temporarily.
        let mut later = Later::default();
        let is_visible = |record: &&Override| {
            let is_visible = !later.replaces(record);
            if record.until.is_none() {
                later.add(record);
            }
            is_visible
        };
        let mut visible: Vec<_> = all.into_iter().rev().map(|it| it.1).filter(is_visible).collect();
        visible.reverse();
        let mut earlier = Earlier::default();
        visible.retain(|record| earlier.add(record, now));
        visible
    }
}

/// A record as a command: `drain app/web1`, `weight 5 for app/web1`.
pub fn describe(record: &Override) -> String {
    let target = &record.target;
    match record.action {
        Action::Drain { .. } => format!("drain {target}"),
        Action::Disable => format!("disable {target}"),
        Action::Weight { weight: Some(weight) } => format!("weight {weight} for {target}"),
        Action::Weight { weight: None } => format!("the configured weight for {target}"),
        Action::Enable => format!("enable {target}"),
    }
}

/// Whether a record only ends others.
pub fn is_undo(record: &Override) -> bool {
    matches!(record.action, Action::Enable | Action::Weight { weight: None })
}

/// Whether `later` makes `earlier` obsolete.
pub fn replaces(later: &Override, earlier: &Override) -> bool {
    match later.action {
        Action::Enable => containing(&earlier.target).contains(&later.target),
        _ => later.target == earlier.target && property(later) == property(earlier),
    }
}

fn hash(parts: impl IntoIterator<Item = String>) -> String {
    let hash = Sha256::digest(String::from_iter(parts));
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn has_seen(seen: &Seen, stamp: &Stamp) -> bool {
    seen.get(&stamp.node).is_some_and(|counter| *counter >= stamp.counter)
}

/// Moves the times of a record from a clock that shows `old` to one that shows `new`.
pub fn shift(record: &mut Override, old: Timestamp, new: Timestamp) {
    let deadline = match &mut record.action {
        Action::Drain { deadline } => deadline.as_mut(),
        _ => None,
    };
    for time in [Some(&mut record.at), record.until.as_mut(), deadline].into_iter().flatten() {
        time.micros = time.micros.saturating_add(new.micros).saturating_sub(old.micros);
    }
}

/// What a record sets: the state, the weight, or both.
type Property = std::mem::Discriminant<Action>;

fn property(record: &Override) -> Property {
    match record.action {
        Action::Drain { .. } => discriminant(&Action::Disable),
        ref action => discriminant(action),
    }
}

/// The targets that contain this one in every configuration, itself included.
fn containing(target: &Target) -> Vec<Target> {
    match target {
        Target::Server { .. } => vec![target.clone()],
        Target::Address { ip, .. } => vec![target.clone(), Target::Address { ip: *ip, port: None }],
        Target::RealServer { virtual_server, real_server } => {
            let pairs = [virtual_server, ALL].map(|of| [(of, &**real_server), (of, ALL)]);
            let target = |(of, server): (&str, &str)| Target::RealServer {
                virtual_server: of.to_owned(),
                real_server: server.to_owned(),
            };
            pairs.into_iter().flatten().map(target).collect()
        }
    }
}

/// An index for [`replaces`] of the records that follow one.
#[derive(Default)]
struct Later(HashSet<(Target, Property)>);

impl Later {
    fn add(&mut self, record: &Override) {
        self.0.insert((record.target.clone(), property(record)));
    }

    fn replaces(&self, record: &Override) -> bool {
        let is_enabled = |target| self.0.contains(&(target, discriminant(&Action::Enable)));
        self.0.contains(&(record.target.clone(), property(record)))
            || containing(&record.target).into_iter().any(is_enabled)
    }
}

/// Removes the records that a later one replaces.
fn retain_latest<T>(items: &mut Vec<T>, record: impl Fn(&T) -> &Override) {
    let mut later = Later::default();
    items.reverse();
    items.retain(|item| {
        let is_latest = !later.replaces(record(item));
        later.add(record(item));
        is_latest
    });
    items.reverse();
}

/// Removes the marked items, except for the last `keep` of them.
fn drop_oldest<T>(items: &mut Vec<T>, marked: Vec<bool>, keep: usize) {
    let mut excess = marked.iter().filter(|it| **it).count().saturating_sub(keep);
    let mut marked = marked.into_iter();
    items.retain(|_| {
        let is_dropped = marked.next() == Some(true) && excess > 0;
        excess -= usize::from(is_dropped);
        !is_dropped
    });
}

/// The targets of the records that precede one. Only a configuration shows whether a name and an address mean the same
/// server, so an undo stays in effect while they might.
#[derive(Default)]
struct Earlier {
    has_server: bool,
    has_real_server: bool,
    addresses: HashSet<IpAddr>,
}

impl Earlier {
    /// Adds the next record, and returns whether it has an effect.
    fn add(&mut self, record: &Override, now: Timestamp) -> bool {
        if record.until.is_some_and(|until| until <= now) {
            return false;
        }
        let has_address = !self.addresses.is_empty();
        match (&record.target, is_undo(record)) {
            (Target::Server { .. }, true) => return has_address,
            (Target::RealServer { .. }, true) => return has_address || self.has_real_server,
            (Target::Address { ip, .. }, true) => {
                return self.has_server || self.has_real_server || self.addresses.contains(ip);
            }
            (Target::Server { .. }, false) => self.has_server = true,
            (Target::RealServer { .. }, false) => self.has_real_server = true,
            (Target::Address { ip, .. }, false) => drop(self.addresses.insert(*ip)),
        }
        true
    }
}
