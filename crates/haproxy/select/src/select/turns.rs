//! `roundrobin`, `leastconn` and `first` keep their servers sorted, and move a server as its requests start and
//! end. The cost of a selection does not grow with the number of servers. The same is true of `random` and
//! `leasttime` while some servers have free slots.

use super::{Algorithm, Pool, SCALE, Server};
use crate::Time;

/// The length of a round, in which each server has 16 turns for each unit of weight. It is constant, so that adding or
/// removing a server does not shift the turns of the others relative to each other.
pub(super) const ROUND: i128 = 1 << 48;

/// `leasttime` compares this many servers per request, and moves the window for the next request.
const COMPARED: usize = 64;

/// A server's key in the selection order. The first server with a free slot is selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// `roundrobin`: it has had a turn.
    had_turn: bool,
    /// Its next turn, its load or its id.
    first: i128,
    tie: i64,
    changed: u64,
    server: usize,
}

impl Rank {
    /// The lowest rank of the servers whose turn is at this position.
    fn turn(position: i128) -> Self {
        Self { had_turn: true, first: position, tie: i64::MIN, changed: 0, server: 0 }
    }
}

impl<T> Server<T> {
    /// Adds the server to the group or removes it. Its distance to its next turn is frozen while it is out, so a
    /// flapping server gets its share only of the requests that arrive while it is up.
    pub(super) fn set_used(&mut self, used: bool, position: i128) {
        if std::mem::replace(&mut self.used, used) != used {
            self.turn = self.turn.map(|turn| if used { turn + position } else { turn - position });
        }
    }

    /// Brings the next turn forward after the weight was raised.
    pub(super) fn limit_wait(&mut self, position: i128) {
        let from = if self.used { position } else { 0 };
        let latest = from + ROUND / i128::from(self.weight().max(1));
        self.turn = self.turn.map(|turn| turn.min(latest));
    }
}

impl<T> Pool<T> {
    /// A server with a free slot; `avoid` only where there is no other.
    pub(super) fn balance(&mut self, avoid: Option<usize>, now: Time) -> Option<usize> {
        if self.is_static() {
            return self.next_in_map(avoid);
        }
        let server = self.best(avoid, now).or_else(|| self.best(None, now))?;
        if matches!(self.settings.algorithm, Algorithm::RoundRobin | Algorithm::Hash) {
            self.advance(server);
        }
        Some(server)
    }

    pub(super) fn best(&mut self, avoid: Option<usize>, now: Time) -> Option<usize> {
        if let Algorithm::Random(draws) = self.settings.algorithm {
            return self.draw(draws.max(1), avoid);
        }
        let is_free = |server: usize| Some(server) != avoid && self.has_room(server);
        if let [only] = self.group[..] {
            return is_free(only).then_some(only);
        }
        let first = |rank: &Rank| is_free(rank.server).then_some(rank.server);
        match self.settings.algorithm {
            Algorithm::LeastTime => self.fastest(is_free, now),
            Algorithm::LeastConnections | Algorithm::First => self.order.iter().find_map(first),
            // First the servers that are due, then those without a turn so far, then those that are due later.
            _ => {
                let (all, later) = (Rank::turn(i128::MIN), Rank::turn(self.position + 1));
                let due = self.order.range(all..later).find_map(first);
                let new = || self.order.range(..all).find_map(first);
                due.or_else(new).or_else(|| self.order.range(later..).find_map(first))
            }
        }
    }

    /// Rebuilds the selection order. A group of one server needs none.
    pub(super) fn rebuild_order(&mut self) {
        let has_order = self.has_order();
        let ranked = self.group.iter().filter(|_| has_order);
        self.order = ranked.map(|&server| self.rank_of(server)).collect();
        self.servers.iter_mut().for_each(|it| it.rank = None);
        for rank in &self.order {
            self.servers[rank.server].rank = Some(*rank);
        }
    }

    /// Updates the order after the servers from `first` on have all moved by the same distance.
    pub(super) fn renumber_order(&mut self, first: usize, new_index: impl Fn(usize) -> usize) {
        let moved = |rank: Rank| Rank { server: new_index(rank.server), ..rank };
        self.order = std::mem::take(&mut self.order).into_iter().map(moved).collect();
        self.servers[first..].iter_mut().for_each(|it| it.rank = it.rank.map(moved));
    }

    fn has_order(&self) -> bool {
        use Algorithm::{First, Hash, LeastConnections, RoundRobin};
        let algorithm = self.settings.algorithm;
        self.group.len() > 1
            && !self.is_static()
            && matches!(algorithm, RoundRobin | Hash | LeastConnections | First)
    }

    /// Updates the order after a server has entered the group, left it, or changed.
    pub(super) fn update_order(&mut self, server: usize) {
        if let Some(old) = self.servers[server].rank.take() {
            self.order.remove(&old);
        }
        if self.servers[server].used && self.has_order() {
            let rank = self.rank_of(server);
            self.order.insert(rank);
            self.servers[server].rank = Some(rank);
        }
    }

    /// Moves a server within the order after its rank has changed.
    pub(super) fn rank(&mut self, server: usize) {
        let Some(old) = self.servers[server].rank else { return };
        let new = self.rank_of(server);
        if new != old {
            self.order.remove(&old);
            self.order.insert(new);
            self.servers[server].rank = Some(new);
        }
    }

    fn rank_of(&self, server: usize) -> Rank {
        let it = &self.servers[server];
        let (had_turn, first, tie, changed) = match self.settings.algorithm {
            Algorithm::LeastConnections => (false, self.load(server).into(), 0, it.changed),
            Algorithm::First => (false, it.member.id.into(), 0, 0),
            _ => {
                let weight = i64::from(it.weight());
                match it.turn {
                    Some(turn) => {
                        let tie = (i64::from(it.remainder) - weight).div_euclid(i64::from(SCALE));
                        (true, turn, tie, it.changed)
                    }
                    // The heaviest first.
                    None => (false, 0, -weight, 0),
                }
            }
        };
        Rank { had_turn, first, tie, changed, server }
    }

    /// The cheapest server, or one that is due for a probe. Servers within 25% of the lowest cost take turns.
    fn fastest(&self, is_free: impl Fn(usize) -> bool, now: Time) -> Option<usize> {
        let first = (self.chosen as usize).wrapping_mul(COMPARED) % self.group.len().max(1);
        let (others, next) = self.group.split_at(first);
        let rotated = next.iter().chain(others).copied();
        let free = rotated.clone().filter(|&server| is_free(server)).take(COMPARED);
        let compared = rotated.take(COMPARED);
        let fastest = compared.filter_map(|server| self.servers[server].latency.average()).min();
        let cost = |server: usize| {
            let it = &self.servers[server];
            match it.latency.is_due(it.served, now, self.chosen) {
                true => 0,
                false => it.latency.cost(it.served, it.weight(), fastest),
            }
        };
        let least = free.clone().map(cost).min()?;
        let cheap = free.filter(|&server| cost(server) <= least + least / 4);
        cheap.min_by_key(|&server| self.servers[server].changed)
    }

    /// Schedules a server's next turn, after (total weight / its weight) requests.
    fn advance(&mut self, server: usize) {
        let (total, position) = (self.total.max(1), self.position);
        let it = &mut self.servers[server];
        let weight = it.weight().max(1);
        let request = i128::from(ROUND as u64 / u64::from(total));
        let step = request * i128::from(total / weight);
        // Turns that it missed while it was full are dropped.
        let turn = it.turn.filter(|&turn| turn + step + request >= position).unwrap_or(position);
        it.remainder += total % weight;
        let whole = it.remainder >= weight;
        if whole {
            it.remainder -= weight;
        }
        it.turn = Some(turn + step + if whole { request } else { 0 });
        // If it substitutes for full servers, their turns pass, so that they do not catch up later.
        self.position = position.max(turn - step) + request;
    }

    /// A server's active and queued requests, relative to its weight.
    pub(super) fn load(&self, server: usize) -> u64 {
        let it = &self.servers[server];
        let requests = u64::from(it.served) + self.queued_at(server) as u64;
        if requests == 0 { 0 } else { (requests + 1) * 4096 / u64::from(it.weight().max(1)) }
    }

    /// The least loaded of `draws` servers that are drawn by weight.
    fn draw(&mut self, draws: u32, avoid: Option<usize>) -> Option<usize> {
        let mut best = self.draw_one(avoid)?;
        for _ in 1..draws.min(self.group.len() as u32 * 4) {
            let drawn = self.draw_one(avoid)?;
            let (a, b) = (&self.servers[drawn], &self.servers[best]);
            let loads = [(a, b), (b, a)]
                .map(|(one, other)| u64::from(one.served) * u64::from(other.weight()));
            if loads[0] <= loads[1] {
                best = drawn;
            }
        }
        Some(best)
    }

    /// A server with a free slot, drawn by weight.
    fn draw_one(&mut self, avoid: Option<usize>) -> Option<usize> {
        /// After this many draws without a free slot, most servers are probably full.
        const TRIES: usize = 8;
        for _ in 0..TRIES {
            let number = (self.next_random() % u64::from(self.total.max(1))) as u32;
            let after = self.group.partition_point(|&it| self.servers[it].before <= number);
            let server = *self.group.get(after.checked_sub(1)?)?;
            if Some(server) != avoid && self.has_room(server) {
                return Some(server);
            }
        }
        let number = self.next_random();
        let is_free = |server: &usize| Some(*server) != avoid && self.has_room(*server);
        let free = || self.group.iter().copied().filter(is_free);
        let weight = |server: usize| u64::from(self.servers[server].weight());
        let mut left = number % free().map(weight).sum::<u64>().max(1);
        free().find(|&server| {
            let is_here = left < weight(server);
            left = left.saturating_sub(weight(server));
            is_here
        })
    }

    /// The next random number (SplitMix64).
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut number = self.random;
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }
}
