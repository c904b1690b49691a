//! Hash lookup tables: one entry per unit of weight (`map-based`, `static-rr`), and the `consistent` ring. Both
//! match HAProxy's entry for entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;

use crate::hash::avalanche;

use super::{Affinity, Algorithm, Pool, SCALE, Server};

/// One entry for each unit of weight, evenly interleaved.
#[derive(Debug, Default)]
pub(super) struct Map {
    entries: Vec<u32>,
    /// The next position of `static-rr`.
    next: usize,
}

impl Map {
    /// Builds the map from server indexes and weights. `next`: the position at which to resume.
    fn new(servers: impl Iterator<Item = (usize, u32)>, next: usize) -> Self {
        let mut servers: Vec<_> =
            servers.map(|(server, weight)| (server as u32, i64::from(weight), 0)).collect();
        let divisor = servers
            .iter()
            .fold(0, |divisor, &(_, weight, _)| greatest_common_divisor(divisor, weight));
        let total: i64 = servers.iter().map(|(_, weight, _)| weight / divisor.max(1)).sum();
        if servers.iter().all(|&(_, weight, _)| weight == divisor) {
            // Equal weights need no interleaving.
            return Self { entries: servers.iter().map(|&(server, ..)| server).collect(), next };
        }
        let mut entries = Vec::with_capacity(total as usize);
        for _ in 0..total {
            // Each server accumulates its weight. The first one with the most whole shares gets the entry.
            let mut best: Option<(i64, usize)> = None;
            for (number, (_, weight, credit)) in servers.iter_mut().enumerate() {
                *credit += *weight / divisor;
                let shares = (*credit + total).div_euclid(total);
                if best.is_none_or(|(max, _)| shares > max) {
                    best = Some((shares, number));
                }
            }
            if let Some((_, number)) = best {
                servers[number].2 -= total;
                entries.push(servers[number].0);
            }
        }
        Self { entries, next }
    }
}

fn greatest_common_divisor(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

/// The consistent hashing ring over all 32-bit numbers. A server has 16 points for each unit of weight.
#[derive(Debug, Default)]
pub(super) struct Ring {
    /// The position of each point and its server's `id`, which is stable when other servers are deleted.
    points: BTreeSet<(u32, u32)>,
    /// By `id`.
    shares: BTreeMap<u32, Share>,
}

/// A server's points on the ring.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    index: usize,
    /// The seed from which its points are derived.
    key: u32,
    count: u32,
}

impl Ring {
    /// Replaces the set of servers. Requests are blocked meanwhile, and usually only one server differs.
    fn renew(&mut self, shares: BTreeMap<u32, Share>) {
        let is_same = |(id, new): &(&u32, &Share)| {
            self.shares.get(id).is_some_and(|old| (old.key, old.count) == (new.key, new.count))
        };
        let same = shares.iter().filter(is_same).count();
        if 4 * same < 3 * shares.len().max(self.shares.len()) {
            // A rebuild is faster than many single updates.
            let all = shares.iter().flat_map(|(id, it)| points(*id, it.key, 0..it.count));
            self.points = all.collect();
        } else {
            let ids: BTreeSet<_> = self.shares.keys().chain(shares.keys()).copied().collect();
            for id in ids {
                self.set(id, shares.get(&id).copied().unwrap_or_default());
            }
        }
        self.shares = shares;
    }

    /// Forgets a server that has no points.
    pub(super) fn forget(&mut self, id: u32) {
        self.shares.remove(&id);
    }

    /// Sets a server's points. The cost depends on the difference, not on the size of the ring.
    fn set(&mut self, id: u32, share: Share) {
        let before = self.shares.insert(id, share).unwrap_or_default();
        let kept = if before.key == share.key { before.count.min(share.count) } else { 0 };
        for point in points(id, before.key, kept..before.count) {
            self.points.remove(&point);
        }
        self.points.extend(points(id, share.key, kept..share.count));
    }

    /// Servers in the order in which a hash prefers them; each may come several times.
    fn from(&self, hash: u32) -> impl Iterator<Item = usize> {
        let after = self.points.range((hash, 0)..).next().or(self.points.first());
        let before = self.points.range(..(hash, 0)).next_back().or(self.points.last());
        let nearest = before.zip(after).map_or((0, 0), |(&before, &after)| {
            let (up, down) = (after.0.wrapping_sub(hash), hash.wrapping_sub(before.0));
            if down <= up { before } else { after }
        });
        // The nearest server is nearly always accepted, so the others are looked up lazily.
        let parts = [(Excluded(nearest), Unbounded), (Unbounded, Excluded(nearest))];
        let others = parts.into_iter().flat_map(|part| self.points.range(part)).copied();
        let first = after.map(|_| nearest);
        first.into_iter().chain(others).filter_map(|(_, id)| Some(self.shares.get(&id)?.index))
    }
}

/// The points with these numbers of the server that has this `id` and key.
fn points(id: u32, key: u32, numbers: Range<u32>) -> impl Iterator<Item = (u32, u32)> {
    numbers.map(move |number| (avalanche(key.wrapping_add(number)), id))
}

impl<T> Server<T> {
    fn share(&self, index: usize) -> Share {
        let key = self.member.key.unwrap_or(self.member.id.wrapping_mul(256 * SCALE));
        Share { index, key, count: if self.used { self.weight() } else { 0 } }
    }
}

impl<T> Pool<T> {
    /// Moves a server on the ring: its address has changed.
    pub fn set_key(&mut self, server: usize, key: Option<u32>) {
        let Some(it) = self.servers.get_mut(server).filter(|it| it.member.key != key) else {
            return;
        };
        it.member.key = key;
        if self.has_ring() {
            self.update_tables(Some(server));
        }
    }

    /// Updates the map and the ring after servers have moved.
    pub(super) fn renumber_tables(&mut self, new_index: impl Fn(usize) -> usize) {
        self.map.entries.iter_mut().for_each(|index| *index = new_index(*index as usize) as u32);
        self.ring.shares.values_mut().for_each(|share| share.index = new_index(share.index));
    }

    fn has_ring(&self) -> bool {
        self.settings.algorithm == Algorithm::Hash && self.settings.hash.consistent
    }

    /// Updates the map, the ring and the cumulative weights from the group. `changed`: the only server that differs.
    pub(super) fn update_tables(&mut self, changed: Option<usize>) {
        let has_ring = self.has_ring();
        let Self { settings, servers, group, map, ring, .. } = self;
        let is_hash = settings.algorithm == Algorithm::Hash;
        if has_ring {
            let all = servers.iter().enumerate().map(|(index, it)| (it.member.id, it.share(index)));
            match changed {
                Some(index) => ring.set(servers[index].member.id, servers[index].share(index)),
                None => ring.renew(all.collect()),
            }
        } else if is_hash || settings.algorithm == Algorithm::StaticRoundRobin {
            let weights = group.iter().map(|&index| (index, servers[index].member.weight));
            *map = Map::new(weights, map.next);
        }
        let is_random = matches!(settings.algorithm, Algorithm::Random(_));
        if is_random || has_ring && settings.balance_factor > 0 {
            let mut sum = 0;
            for &index in &*group {
                servers[index].before = sum;
                sum += servers[index].weight();
            }
        }
    }

    /// The server that a hash maps to, even if it has no free slot.
    pub(super) fn by_hash(&self, hash: u32, avoid: Option<usize>) -> Option<usize> {
        if let [only] = self.group[..] {
            return Some(only);
        }
        let is_other = |server: &usize| Some(*server) != avoid;
        if self.settings.hash.consistent {
            let fits = |server: &usize| {
                is_other(server) && self.is_within_balance(*server) && self.keeps_affinity(*server)
            };
            let mut servers = self.ring.from(hash).peekable();
            let first = servers.peek().copied();
            return servers.find(fits).or(first);
        }
        let entries = &self.map.entries;
        let first = hash as usize % entries.len().max(1);
        let mut servers =
            (0..entries.len()).map(|step| entries[(first + step) % entries.len()] as usize);
        servers.find(is_other)
    }

    /// `hash-preserve-affinity`: the server is not too busy for its own requests.
    fn keeps_affinity(&self, server: usize) -> bool {
        match self.settings.affinity {
            Affinity::Always => true,
            Affinity::WithRoom => self.has_room(server),
            Affinity::WithQueue => !self.is_queue_full(server),
        }
    }

    /// `hash-balance-factor`: the server has no more than its share of all requests, times the factor.
    fn is_within_balance(&self, server: usize) -> bool {
        let factor = u64::from(self.settings.balance_factor);
        if factor == 0 {
            return true;
        }
        let total = u64::from(self.total.max(1));
        let slots = (u64::from(self.served + 1) * factor).div_ceil(100);
        let before = u64::from(self.servers[server].before);
        let weight = u64::from(self.servers[server].weight());
        // Whole slots for each unit of weight, and the rest spread over all units.
        let rest = slots % total;
        let share =
            weight * (slots / total) + (before + weight) * rest / total - before * rest / total;
        u64::from(self.servers[server].served) < share.max(1)
    }

    /// Selects for `static-rr`, and for map-based hashing when a request has no key.
    pub(super) fn next_in_map(&mut self, avoid: Option<usize>) -> Option<usize> {
        debug_assert!(self.is_static() || self.settings.algorithm == Algorithm::Hash);
        let count = self.map.entries.len();
        let mut avoided = None;
        for step in 0..count {
            let index = (self.map.next + step) % count;
            let server = self.map.entries[index] as usize;
            if !self.has_room(server) {
                continue;
            }
            if Some(server) != avoid {
                self.map.next = (index + 1) % count;
                return Some(server);
            }
            avoided = Some((index, server));
        }
        let (index, server) = avoided?;
        self.map.next = (index + 1) % count;
        Some(server)
    }
}
