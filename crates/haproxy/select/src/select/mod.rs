//! Selects the server for a backend's next request: algorithms, slots (`maxconn`) and queues.
//!
//! A slot is a permit. A caller that receives [`Assignment::Server`], or is dequeued by
//! [`Pool::release`] or [`Pool::next`], holds one and must release it exactly once.
//!
//! | file | what it decides |
//! |---|---|
//! | `turns` | `roundrobin`, `leastconn`, `first`: an ordering updated on each request; `random` |
//! | `ring` | `static-rr` and hashes: tables that change only with the servers |
//! | `latency` | `leasttime` |
//! | `queue` | waiting requests and their order |

mod latency;
mod queue;
mod ring;
mod turns;
mod types;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

pub use types::{
    Affinity, Algorithm, Assignment, Member, SelectionCriteria, Settings, Ticket, Unavailable,
    Update, Usable,
};

use crate::Time;
use latency::Latency;
use queue::{QueueId, Queues};
use ring::{Map, Ring};
use turns::Rank;

/// Weights are counted in sixteenths, so that a slow start has steps.
const SCALE: u32 = 16;

/// The servers of a backend, each with a handle chosen by the owner. Indexes match the owner's list. [`Self::replace_servers`]
/// may change them; [`Self::find`] returns the new index.
#[derive(Debug)]
pub struct Pool<T = ()> {
    settings: Settings,
    servers: Vec<Server<T>>,
    queues: Queues,
    /// Servers that get new requests now: active ones, or backups where no active one is left.
    group: Vec<usize>,
    /// See [`Self::sticky`].
    sticky: Option<usize>,
    /// The group in selection order, if the algorithm has one.
    order: BTreeSet<Rank>,
    /// No server of the group has a free slot. `false`: unknown.
    is_full: bool,
    /// Sum of the weights in the group.
    total: u32,
    /// The numbers of usable active servers and of usable backups.
    usable: [usize; 2],
    map: Map,
    ring: Ring,
    /// The position of `roundrobin`, in fractions of a [`turns::ROUND`].
    position: i128,
    /// A counter of server changes. It breaks ties: the server that changed first is selected.
    changes: u64,
    /// The slots in use on all servers.
    served: u32,
    /// The number of slots ever acquired.
    chosen: u64,
    /// See [`Self::dequeued`].
    dequeued: u32,
    random: u64,
}

#[derive(Debug)]
struct Server<T> {
    member: Member,
    handle: T,
    /// The weight to restore when a weight override ends.
    hidden_weight: Option<u32>,
    /// Slow start: the percentage of weight and `maxconn` that applies.
    throttle: u32,
    /// The slots in use.
    served: u32,
    /// See [`Pool::dequeued`].
    dequeued: u32,
    /// The position of its next turn, or the distance to that while it is outside the group. `None`: no turn yet.
    turn: Option<i128>,
    /// The remainder of dividing the round by its weight.
    remainder: u32,
    changed: u64,
    /// The server is in the group, and so gets new requests.
    used: bool,
    /// The sum of the weights before it in the group. Maintained only for `random` and `hash-balance-factor`.
    before: u32,
    /// Its key in the selection order.
    rank: Option<Rank>,
    latency: Latency,
}

impl<T> Server<T> {
    fn new(member: Member, handle: T) -> Self {
        Self {
            member,
            handle,
            hidden_weight: None,
            throttle: 100,
            served: 0,
            dequeued: 0,
            turn: None,
            remainder: 0,
            changed: 0,
            used: false,
            before: 0,
            rank: None,
            latency: Latency::default(),
        }
    }

    fn is_usable(&self) -> bool {
        self.member.is_usable()
    }

    /// Its weight in sixteenths, with slow start.
    fn weight(&self) -> u32 {
        let steps = if self.throttle >= 100 { SCALE } else { SCALE * self.throttle / 100 + 1 };
        self.member.weight.min(256) * steps
    }
}

impl Pool {
    /// A pool whose servers are identified only by their indexes.
    pub fn new(settings: Settings, members: impl IntoIterator<Item = Member>) -> Self {
        Self::of(settings, members.into_iter().map(|member| (member, ())))
    }
}

impl<T> Pool<T> {
    /// A pool of a backend's servers, in configuration order.
    pub fn of(settings: Settings, servers: impl IntoIterator<Item = (Member, T)>) -> Self {
        let mut pool = Self {
            settings,
            servers: servers
                .into_iter()
                .map(|(member, handle)| Server::new(member, handle))
                .collect(),
            queues: Queues::default(),
            group: Vec::new(),
            sticky: None,
            order: BTreeSet::new(),
            is_full: false,
            total: 0,
            usable: [0; 2],
            map: Map::default(),
            ring: Ring::default(),
            position: 0,
            changes: 0,
            served: 0,
            chosen: 0,
            dequeued: 0,
            random: settings.seed,
        };
        pool.regroup();
        pool
    }

    /// Replaces the settings, and the servers in `range`. Each new server comes with its previous index in that range,
    /// if it had one: it keeps its slots and its queue. Requests that waited for a removed server wait for any. Call
    /// [`Self::next`] afterwards.
    pub fn replace_servers(
        &mut self,
        settings: Settings,
        range: Range<usize>,
        servers: impl IntoIterator<Item = (Member, T, Option<usize>)>,
    ) {
        let range = range.start.min(self.servers.len())..range.end.min(self.servers.len());
        // Servers are added and deleted in maintenance, which leaves the selection among the others as it is.
        let mut affects_selection = std::mem::replace(&mut self.settings, settings) != settings;
        let (mut new, mut indexes) = (Vec::new(), vec![None; range.len()]);
        for (index, (member, handle, before)) in (range.start..).zip(servers) {
            let Some(before) = before.filter(|before| range.contains(before)) else {
                affects_selection |= member.is_usable();
                new.push(Server::new(member, handle));
                continue;
            };
            indexes[before - range.start] = Some(index);
            let known = &self.servers[before];
            affects_selection |= member != known.member || index != before;
            let mut it = Server { member, handle, ..*known };
            if member.weight > known.member.weight {
                it.limit_wait(self.position);
            }
            new.push(it);
        }
        let end = range.start + new.len();
        for (old, index) in self.servers.splice(range.clone(), new).zip(&indexes) {
            if index.is_none() {
                self.served -= old.served;
                affects_selection |= old.is_usable();
                if !old.used {
                    self.ring.forget(old.member.id);
                }
            }
        }
        let shifted = |old: usize| old.checked_sub(range.end).map_or(old, |after| end + after);
        let moved = |old: usize| match range.contains(&old) {
            true => indexes[old - range.start],
            false => Some(shifted(old)),
        };
        self.queues.rearrange(moved);
        self.sticky = self.sticky.and_then(moved);
        if affects_selection {
            self.regroup();
        } else if end != range.end && self.group.last().is_some_and(|last| *last >= range.end) {
            self.group.iter_mut().for_each(|server| *server = shifted(*server));
            self.renumber_order(end, shifted);
            self.renumber_tables(shifted);
        }
        self.rehash_queued();
    }

    /// The handle of the server at an index.
    pub fn handle(&self, server: usize) -> Option<&T> {
        self.servers.get(server).map(|it| &it.handle)
    }

    /// The current index of a server that was at `index`. `None`: it was removed.
    pub fn find(&self, index: usize, is_wanted: impl Fn(&T) -> bool) -> Option<usize> {
        match self.handle(index) {
            Some(handle) if is_wanted(handle) => Some(index),
            _ => self.servers.iter().position(|it| is_wanted(&it.handle)),
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Assigns a request to a server, or queues it.
    pub fn assign(&mut self, criteria: &SelectionCriteria, now: Time) -> Assignment {
        if let Some(server) =
            criteria.server.filter(|&server| self.accepts_persistent(server, criteria.force))
        {
            if self.has_room(server) {
                return self.take(server, now);
            }
            if criteria.force || !self.is_queue_full(server) {
                return self.wait_at(server, true, criteria, now);
            }
            if criteria.is_strict {
                return Assignment::Unavailable(Unavailable::QueueFull(server));
            }
            // The server's queue is full, so persistence is dropped and another server is selected.
        }
        if self.group.is_empty() {
            return Assignment::Unavailable(Unavailable::NoServer);
        }
        let hashed = criteria.hash.filter(|_| self.settings.algorithm == Algorithm::Hash);
        if let Some(server) = hashed.and_then(|hash| self.by_hash(hash, criteria.avoid)) {
            return if self.has_room(server) {
                self.take(server, now)
            } else if self.is_queue_full(server) {
                Assignment::Unavailable(Unavailable::QueueFull(server))
            } else {
                self.wait_at(server, false, criteria, now)
            };
        }
        // Queued requests go first, provided that a slot is in use and will be released.
        let must_wait = self.queues.len(QueueId::Backend) > 0 && self.served > 0;
        match if must_wait { None } else { self.balance(criteria.avoid, now) } {
            Some(server) => self.take(server, now),
            None => Assignment::Wait(self.queues.enter(QueueId::Backend, false, criteria, now)),
        }
    }

    fn wait_at(
        &mut self,
        server: usize,
        persistent: bool,
        criteria: &SelectionCriteria,
        now: Time,
    ) -> Assignment {
        let ticket = self.queues.enter(QueueId::Server(server), persistent, criteria, now);
        self.rank(server);
        Assignment::Wait(ticket)
    }

    /// Releases a slot. Returns the queued request that acquires it, and the server. With `minconn`, more slots may
    /// have become free: call [`Self::next`].
    pub fn release(&mut self, server: usize, now: Time) -> Option<(Ticket, usize)> {
        if let Some(it) = self.servers.get_mut(server).filter(|it| it.served > 0) {
            it.served -= 1;
            self.served -= 1;
            self.touch(server);
        }
        self.next_at(server, now).or_else(|| {
            self.is_full = false;
            self.next(now)
        })
    }

    /// Dequeues the next request that can get a slot, and returns it with its server. Call this until it returns `None`
    /// after each change of servers, and once a second during a slow start.
    pub fn next(&mut self, now: Time) -> Option<(Ticket, usize)> {
        if self.queues.is_empty() {
            return None;
        }
        let free = if self.queues.len(QueueId::Backend) > 0 { self.first_free() } else { None };
        // The lowest index goes first. Servers outside the group serve only their own queues.
        let mut from = 0;
        let is_earlier = |server: &usize| free.is_none_or(|free| *server < free);
        while let Some(server) = self.queues.first_with_queue(from).filter(is_earlier) {
            let next = self.next_at(server, now);
            if next.is_some() {
                return next;
            }
            from = server + 1;
        }
        self.next_at(free?, now)
    }

    /// The first server of the group that has a free slot. While requests queue there usually is none.
    fn first_free(&mut self) -> Option<usize> {
        if self.is_full {
            return None;
        }
        let free = self.group.iter().copied().find(|&server| self.has_free_slot(server));
        // With `minconn`, each new request may raise a limit.
        self.is_full = free.is_none()
            && self.group.iter().all(|&server| self.servers[server].member.minconn == 0);
        free
    }

    fn has_free_slot(&self, server: usize) -> bool {
        self.limit(server).is_none_or(|limit| self.served(server) < limit)
    }

    /// Cancels a queued request. `false`: it was already dequeued, so the caller holds a slot and must release it.
    pub fn withdraw(&mut self, ticket: Ticket) -> bool {
        let Some(queue) = self.queues.leave(ticket) else { return false };
        if let QueueId::Server(server) = queue {
            self.touch(server);
        }
        true
    }

    /// Sets which requests a server accepts. Requests queued for a drained or unusable server are requeued, unless they
    /// are persistent and `redispatch` is off. A drained server keeps its queue if no other server is left. Call
    /// [`Self::next`] afterwards.
    ///
    /// If no server is left, returns the rejected requests: all that were in the backend's queue.
    pub fn set_usable(&mut self, server: usize, usable: Usable) -> Vec<Ticket> {
        if self.servers.get(server).is_none_or(|it| it.member.usable == usable) {
            return Vec::new();
        }
        self.change(server, |it| it.member.usable = usable);
        self.requeue(server, usable, self.settings.redispatch)
    }

    /// Requeues the requests of an unusable server, even without `option redispatch`; those with `force-persist`
    /// stay. The result is that of [`Self::set_usable`]. Call [`Self::next`] afterwards.
    pub fn evacuate(&mut self, server: usize) -> Vec<Ticket> {
        self.requeue(server, Usable::No, true)
    }

    /// Changes many servers with one update of the selection. Queues of unusable servers are evacuated. The result is
    /// that of [`Self::set_usable`]. Call [`Self::next`] afterwards.
    pub fn update(&mut self, updates: impl IntoIterator<Item = Update>) -> Vec<Ticket> {
        let mut unusable = None;
        for Update { server, usable, throttle, weight } in updates {
            let Some(it) = self.servers.get_mut(server) else { continue };
            let weight_before = it.weight();
            (it.member.usable, it.throttle) = (usable, throttle.clamp(1, 100));
            if let Some(weight) = weight {
                *it.hidden_weight.as_mut().unwrap_or(&mut it.member.weight) = weight.min(256);
            }
            if it.weight() > weight_before {
                it.limit_wait(self.position);
            }
            if usable == Usable::No {
                self.queues.release(server, true);
                unusable = Some(server);
            }
        }
        self.regroup();
        unusable.map(|server| self.evacuate(server)).unwrap_or_default()
    }

    fn requeue(&mut self, server: usize, usable: Usable, redispatch: bool) -> Vec<Ticket> {
        let is_last = self.group.is_empty();
        match usable {
            Usable::Yes => return Vec::new(),
            Usable::OnlyPersistent if is_last => {}
            Usable::OnlyPersistent | Usable::No => self.queues.release(server, redispatch),
        }
        self.rehash_queued();
        let refused: Vec<_> =
            if is_last { self.queues.tickets(QueueId::Backend).collect() } else { Vec::new() };
        for ticket in &refused {
            self.queues.leave(*ticket);
        }
        refused
    }

    /// Rehashes requests that lost the server they waited for, so that they go where later requests with their hash go.
    fn rehash_queued(&mut self) {
        if self.settings.algorithm != Algorithm::Hash || self.group.is_empty() {
            return;
        }
        for (ticket, hash) in self.queues.hashed() {
            if let Some(server) = self.by_hash(hash, None) {
                self.queues.move_to_server(ticket, server);
            }
        }
    }

    /// `set weight`: 0 to 256. While the weight is overridden, it takes effect only afterwards. Call [`Self::next`].
    pub fn set_weight(&mut self, server: usize, weight: u32) {
        match self.servers.get_mut(server).and_then(|it| it.hidden_weight.as_mut()) {
            Some(hidden) => *hidden = weight.min(256),
            None => self.use_weight(server, weight),
        }
    }

    /// Sets or ends a weight that takes precedence over [`Self::set_weight`]. Returns whether that is a change. Call
    /// [`Self::next`] afterwards.
    pub fn override_weight(&mut self, server: usize, weight: Option<u32>) -> bool {
        let Some(it) = self.servers.get_mut(server) else { return false };
        let before = it.hidden_weight.map(|_| it.member.weight);
        let own = it.hidden_weight.unwrap_or(it.member.weight);
        it.hidden_weight = weight.map(|_| own);
        self.use_weight(server, weight.unwrap_or(own));
        before != weight.map(|it| it.min(256))
    }

    /// The weight that a server would have without an override.
    pub fn own_weight(&self, server: usize) -> Option<u32> {
        self.servers.get(server).map(|it| it.hidden_weight.unwrap_or(it.member.weight))
    }

    fn use_weight(&mut self, server: usize, weight: u32) {
        if self.servers.get(server).is_some_and(|it| it.member.weight != weight) {
            self.change(server, |it| it.member.weight = weight.min(256));
        }
    }

    /// Slow start: sets the percentage (1 to 100) of weight and `maxconn` that applies.
    pub fn set_throttle(&mut self, server: usize, percent: u32) {
        if self.servers.get(server).is_some_and(|it| it.throttle != percent) {
            self.change(server, |it| it.throttle = percent.clamp(1, 100));
        }
    }

    /// `set maxconn server`; 0: without limit. Call [`Self::next`] afterwards.
    pub fn set_maxconn(&mut self, server: usize, maxconn: u32) {
        if let Some(it) = self.servers.get_mut(server) {
            it.member.maxconn = maxconn;
            self.is_full = false;
        }
    }

    /// Records a server's response time or failure. Only `leasttime` uses it.
    pub fn report(&mut self, server: usize, took: Duration, failed: bool) {
        if let Some(it) = self.servers.get_mut(server) {
            it.latency.report(took, failed);
        }
    }

    /// See [`Settings::is_static`].
    pub fn is_static(&self) -> bool {
        self.settings.is_static()
    }

    /// Whether operators and agents may set this weight on a server whose weight in the file is `configured`.
    pub fn accepts_weight(&self, weight: u32, configured: u32) -> bool {
        self.settings.accepts_weight(weight, configured)
    }

    /// A server's current settings, including runtime changes.
    pub fn member(&self, server: usize) -> Option<&Member> {
        self.servers.get(server).map(|it| &it.member)
    }

    /// The slots in use on a server.
    pub fn served(&self, server: usize) -> u32 {
        self.servers.get(server).map_or(0, |it| it.served)
    }

    /// A server's current slot limit. `None`: unlimited.
    pub fn limit(&self, server: usize) -> Option<u32> {
        self.limit_with(server, self.served + self.queues.total() as u32)
    }

    /// A server's slot limit when the backend has this many sessions.
    fn limit_with(&self, server: usize, sessions: u32) -> Option<u32> {
        let it = self.servers.get(server)?;
        let Member { maxconn: max, minconn, .. } = it.member;
        if max == 0 {
            return None;
        }
        let limit = if minconn == 0 || minconn >= max || sessions >= self.settings.fullconn {
            max
        } else {
            let share = u64::from(sessions) * u64::from(max) / u64::from(self.settings.fullconn);
            minconn.max(share as u32)
        };
        let throttled = || (u64::from(limit) * u64::from(it.throttle) / 100).max(1) as u32;
        Some(if it.throttle < 100 { throttled() } else { limit })
    }

    /// The server that a request is queued for. `None`: any server.
    pub fn waits_for(&self, ticket: Ticket) -> Option<usize> {
        match self.queues.queue(ticket)? {
            QueueId::Server(server) => Some(server),
            QueueId::Backend => None,
        }
    }

    /// Requests that wait for this server.
    pub fn queued_at(&self, server: usize) -> usize {
        self.queues.len(QueueId::Server(server))
    }

    /// Requests that wait for any server.
    pub fn queued(&self) -> usize {
        self.queues.len(QueueId::Backend)
    }

    /// All requests that wait, for any server or for a certain one.
    pub fn queued_anywhere(&self) -> usize {
        self.queues.total()
    }

    /// How many requests were dequeued from this server's queue, or with `None` from the backend's. The count wraps.
    pub fn dequeued(&self, server: Option<usize>) -> u32 {
        server.map_or(self.dequeued, |server| self.servers.get(server).map_or(0, |it| it.dequeued))
    }

    /// Servers that get new requests now, in ascending order.
    pub fn in_use(&self) -> &[usize] {
        &self.group
    }

    /// The server of `balance sticky`. It changes only when it goes out of use, to the first server in use.
    pub fn sticky(&self) -> Option<usize> {
        self.sticky
    }

    fn update_sticky(&mut self) {
        let kept = self.sticky.filter(|server| self.servers[*server].used);
        self.sticky = kept.or(self.group.first().copied());
    }

    /// The numbers of usable active servers and of usable backups.
    pub fn usable(&self) -> (usize, usize) {
        self.usable.into()
    }

    /// Sum of the weights of the servers that get new requests now.
    pub fn total_weight(&self) -> u32 {
        self.total.div_ceil(SCALE)
    }

    /// A server's weight with its slow start.
    pub fn weight(&self, server: usize) -> u32 {
        self.servers.get(server).map_or(0, |it| it.weight().div_ceil(SCALE))
    }

    /// Whether this server accepts persistent clients.
    fn accepts_persistent(&self, server: usize, force: bool) -> bool {
        self.servers.get(server).is_some_and(|it| force || it.member.usable != Usable::No)
    }

    fn has_room(&self, server: usize) -> bool {
        let served = self.servers[server].served;
        // The new request counts as a session too.
        let sessions = self.served + self.queues.total() as u32 + 1;
        let Some(limit) = self.limit_with(server, sessions) else { return true };
        // A server without requests will release no slot, so its queue is no reason to wait.
        served < limit && (served == 0 || self.queued_at(server) == 0)
    }

    fn is_queue_full(&self, server: usize) -> bool {
        let max = self.servers[server].member.maxqueue as usize;
        max > 0 && self.queued_at(server) >= max
    }

    fn take(&mut self, server: usize, now: Time) -> Assignment {
        self.chosen += 1;
        self.served += 1;
        let it = &mut self.servers[server];
        it.latency.record_request(it.served, now, self.chosen);
        it.served += 1;
        self.touch(server);
        Assignment::Server(server)
    }

    fn touch(&mut self, server: usize) {
        self.changes += 1;
        self.servers[server].changed = self.changes;
        self.rank(server);
    }

    /// Dequeues the next request for this server and gives it a slot.
    fn next_at(&mut self, server: usize, now: Time) -> Option<(Ticket, usize)> {
        let it = self.servers.get(server)?;
        if self.queues.is_empty() || !self.has_free_slot(server) {
            return None;
        }
        let (ticket, queue) = self.queues.next(server, it.used)?;
        let dequeued = match queue {
            QueueId::Backend => &mut self.dequeued,
            QueueId::Server(_) => &mut self.servers[server].dequeued,
        };
        *dequeued = dequeued.wrapping_add(1);
        self.take(server, now);
        Some((ticket, server))
    }

    /// Changes one server. While at least two active servers remain, the update is incremental: thousands of servers
    /// may go down and up at once.
    fn change(&mut self, server: usize, change: impl FnOnce(&mut Server<T>)) {
        self.is_full = false;
        let is_static = self.is_static();
        let it = &mut self.servers[server];
        let snapshot = |it: &Server<T>| {
            let share = if is_static { it.member.weight } else { it.weight() };
            (it.is_usable(), it.weight(), share)
        };
        let (was_usable, weight_before, share_before) = snapshot(it);
        change(it);
        let (is_usable, weight, share) = snapshot(it);
        if weight > weight_before {
            it.limit_wait(self.position);
        }
        if !was_usable && !is_usable {
            return;
        }
        let active_before = self.usable[0];
        let usable = &mut self.usable[usize::from(it.member.backup)];
        *usable = *usable + usize::from(is_usable) - usize::from(was_usable);
        if active_before.min(self.usable[0]) < 2 {
            return self.regroup();
        }
        if it.member.backup {
            return;
        }
        it.set_used(is_usable, self.position);
        let index = self.group.partition_point(|&other| other < server);
        if was_usable {
            self.total -= weight_before;
            self.group.remove(index);
        }
        if is_usable {
            self.total += weight;
            self.group.insert(index, server);
        }
        self.update_sticky();
        self.update_order(server);
        if was_usable != is_usable || share != share_before {
            self.update_tables(Some(server));
        }
    }

    /// Recomputes the group of servers that get new requests.
    fn regroup(&mut self) {
        self.is_full = false;
        let usable = |backup: bool| {
            let servers = self.servers.iter().enumerate();
            let candidates = servers.filter(move |(_, it)| it.member.backup == backup);
            candidates.filter(|(_, it)| it.is_usable()).map(|(index, _)| index)
        };
        self.usable = [false, true].map(|backup| usable(backup).count());
        self.group = usable(false).collect();
        if self.group.is_empty() {
            let max = if self.settings.all_backups { usize::MAX } else { 1 };
            self.group = usable(true).take(max).collect();
        }
        self.servers.iter_mut().for_each(|it| it.set_used(false, self.position));
        self.total = 0;
        for &server in &self.group {
            let it = &mut self.servers[server];
            it.set_used(true, self.position);
            self.total += it.weight();
        }
        self.update_sticky();
        self.rebuild_order();
        self.update_tables(None);
    }
}

#[cfg(test)]
mod tests;
