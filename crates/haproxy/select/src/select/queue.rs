//! Requests waiting for a slot: one queue for the backend and one for each server.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{SelectionCriteria, Ticket};
use crate::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueId {
    /// Requests for any server.
    Backend,
    /// Requests for this server.
    Server(usize),
}

/// Lower goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueuePosition {
    class: i32,
    /// The arrival time in milliseconds, plus the priority offset.
    since: i64,
    ticket: Ticket,
}

#[derive(Clone, Copy, Debug)]
struct Waiter {
    queue: QueueId,
    position: QueuePosition,
    /// The client persists on the server that it waits for. With `force`, no other server may take it.
    persistent: bool,
    force: bool,
    /// See [`SelectionCriteria::hash`].
    hash: Option<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    waiters: HashMap<Ticket, Waiter>,
    /// Only non-empty queues.
    queues: BTreeMap<QueueId, BTreeSet<QueuePosition>>,
    tickets: u64,
}

impl Queues {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// The number of requests in all queues.
    pub(super) fn total(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn len(&self, queue: QueueId) -> usize {
        // Most pools never have a queue.
        if self.is_empty() { 0 } else { self.queues.get(&queue).map_or(0, BTreeSet::len) }
    }

    pub(super) fn enter(
        &mut self,
        queue: QueueId,
        persistent: bool,
        criteria: &SelectionCriteria,
        now: Time,
    ) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let since = now.as_millis() as i64 + i64::from(criteria.offset);
        let position = QueuePosition { class: criteria.class, since, ticket };
        self.queues.entry(queue).or_default().insert(position);
        let (force, hash) = (persistent && criteria.force, criteria.hash);
        self.waiters.insert(ticket, Waiter { queue, position, persistent, force, hash });
        ticket
    }

    /// Removes a request. Returns the queue that it was in.
    pub(super) fn leave(&mut self, ticket: Ticket) -> Option<QueueId> {
        let Waiter { queue, position, .. } = self.waiters.remove(&ticket)?;
        if let Some(positions) = self.queues.get_mut(&queue) {
            positions.remove(&position);
            if positions.is_empty() {
                self.queues.remove(&queue);
            }
        }
        Some(queue)
    }

    /// The first server with an index of at least `from` that has queued requests.
    pub(super) fn first_with_queue(&self, from: usize) -> Option<usize> {
        match self.queues.range(QueueId::Server(from)..).next()? {
            (QueueId::Server(server), _) => Some(*server),
            (QueueId::Backend, _) => None,
        }
    }

    /// The queue that a request is in.
    pub(super) fn queue(&self, ticket: Ticket) -> Option<QueueId> {
        self.waiters.get(&ticket).map(|waiter| waiter.queue)
    }

    /// Removes the next request for this server, from its own queue or, if `open`, from the backend's.
    pub(super) fn next(&mut self, server: usize, open: bool) -> Option<(Ticket, QueueId)> {
        let first = |queue| self.queues.get(&queue).and_then(BTreeSet::first).copied();
        let own = first(QueueId::Server(server));
        let common = if open { first(QueueId::Backend) } else { None };
        let position = own.into_iter().chain(common).min()?;
        Some((position.ticket, self.leave(position.ticket)?))
    }

    /// Applies new server indexes. The requests of a removed server move to the backend's queue.
    pub(super) fn rearrange(&mut self, new_index: impl Fn(usize) -> Option<usize>) {
        if self.first_with_queue(0).is_none() {
            return;
        }
        self.queues.clear();
        for waiter in self.waiters.values_mut() {
            if let QueueId::Server(old) = waiter.queue {
                let new = new_index(old);
                waiter.queue = new.map_or(QueueId::Backend, QueueId::Server);
            }
            self.queues.entry(waiter.queue).or_default().insert(waiter.position);
        }
    }

    /// The requests in a queue, in order.
    pub(super) fn tickets(&self, queue: QueueId) -> impl Iterator<Item = Ticket> {
        self.queues.get(&queue).into_iter().flatten().map(|position| position.ticket)
    }

    /// The requests in the backend's queue that have a hash.
    pub(super) fn hashed(&self) -> Vec<(Ticket, u32)> {
        let tickets = self.tickets(QueueId::Backend);
        tickets.filter_map(|it| Some((it, self.waiters.get(&it)?.hash?))).collect()
    }

    /// Moves a request to this server's queue, keeping its priority.
    pub(super) fn move_to_server(&mut self, ticket: Ticket, server: usize) {
        let Some(&waiter) = self.waiters.get(&ticket) else { return };
        self.leave(ticket);
        let queue = QueueId::Server(server);
        self.queues.entry(queue).or_default().insert(waiter.position);
        self.waiters.insert(ticket, Waiter { queue, persistent: false, ..waiter });
    }

    /// Moves the clients of an unusable server to the backend's queue, unless they are bound to that server.
    pub(super) fn release(&mut self, server: usize, redispatch: bool) {
        let positions = self.queues.remove(&QueueId::Server(server)).unwrap_or_default();
        for position in positions {
            let Some(waiter) = self.waiters.get_mut(&position.ticket) else { continue };
            if !waiter.force && (redispatch || !waiter.persistent) {
                waiter.queue = QueueId::Backend;
            }
            self.queues.entry(waiter.queue).or_default().insert(position);
        }
    }
}
