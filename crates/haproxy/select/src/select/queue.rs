//! Requests waiting for a slot: one queue for the backend and one for each server.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{SelectionCriteria, Ticket};
use crate::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Line {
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
    line: Line,
    place: QueuePosition,
    /// The client persists on the server that it waits for. With `force`, no other server may take it.
    returning: bool,
    force: bool,
    /// See [`SelectionCriteria::hash`].
    hash: Option<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    waiters: HashMap<Ticket, Waiter>,
    /// Only non-empty queues.
    lines: BTreeMap<Line, BTreeSet<QueuePosition>>,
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

    pub(super) fn len(&self, line: Line) -> usize {
        // Most pools never have a queue.
        if self.is_empty() { 0 } else { self.lines.get(&line).map_or(0, BTreeSet::len) }
    }

    pub(super) fn enter(
        &mut self,
        line: Line,
        returning: bool,
        wish: &SelectionCriteria,
        now: Time,
    ) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let since = now.as_millis() as i64 + i64::from(wish.offset);
        let place = QueuePosition { class: wish.class, since, ticket };
        self.lines.entry(line).or_default().insert(place);
        let (force, hash) = (returning && wish.force, wish.hash);
        self.waiters.insert(ticket, Waiter { line, place, returning, force, hash });
        ticket
    }

    /// Removes a request. Returns the queue that it was in.
    pub(super) fn leave(&mut self, ticket: Ticket) -> Option<Line> {
        let Waiter { line, place, .. } = self.waiters.remove(&ticket)?;
        if let Some(places) = self.lines.get_mut(&line) {
            places.remove(&place);
            if places.is_empty() {
                self.lines.remove(&line);
            }
        }
        Some(line)
    }

    /// The first server with an index of at least `from` that has queued requests.
    pub(super) fn waited_for(&self, from: usize) -> Option<usize> {
        match self.lines.range(Line::Server(from)..).next()? {
            (Line::Server(server), _) => Some(*server),
            (Line::Backend, _) => None,
        }
    }

    /// The queue that a request is in.
    pub(super) fn line(&self, ticket: Ticket) -> Option<Line> {
        self.waiters.get(&ticket).map(|waiter| waiter.line)
    }

    /// Removes the next request for this server, from its own queue or, if `open`, from the backend's.
    pub(super) fn next(&mut self, server: usize, open: bool) -> Option<(Ticket, Line)> {
        let first = |line| self.lines.get(&line).and_then(BTreeSet::first).copied();
        let own = first(Line::Server(server));
        let common = if open { first(Line::Backend) } else { None };
        let place = own.into_iter().chain(common).min()?;
        Some((place.ticket, self.leave(place.ticket)?))
    }

    /// Applies new server indexes. The requests of a removed server move to the backend's queue.
    pub(super) fn rearrange(&mut self, place_of: impl Fn(usize) -> Option<usize>) {
        if self.waited_for(0).is_none() {
            return;
        }
        self.lines.clear();
        for waiter in self.waiters.values_mut() {
            if let Line::Server(old) = waiter.line {
                let new = place_of(old);
                waiter.line = new.map_or(Line::Backend, Line::Server);
            }
            self.lines.entry(waiter.line).or_default().insert(waiter.place);
        }
    }

    /// The requests in a queue, in order.
    pub(super) fn tickets(&self, line: Line) -> impl Iterator<Item = Ticket> {
        self.lines.get(&line).into_iter().flatten().map(|place| place.ticket)
    }

    /// The requests in the backend's queue that have a hash.
    pub(super) fn hashed(&self) -> Vec<(Ticket, u32)> {
        let tickets = self.tickets(Line::Backend);
        tickets.filter_map(|it| Some((it, self.waiters.get(&it)?.hash?))).collect()
    }

    /// Moves a request to this server's queue, keeping its priority.
    pub(super) fn send_to(&mut self, ticket: Ticket, server: usize) {
        let Some(&waiter) = self.waiters.get(&ticket) else { return };
        self.leave(ticket);
        let line = Line::Server(server);
        self.lines.entry(line).or_default().insert(waiter.place);
        self.waiters.insert(ticket, Waiter { line, returning: false, ..waiter });
    }

    /// Moves the clients of an unusable server to the backend's queue, unless they are bound to that server.
    pub(super) fn release(&mut self, server: usize, redispatch: bool) {
        let places = self.lines.remove(&Line::Server(server)).unwrap_or_default();
        for place in places {
            let Some(waiter) = self.waiters.get_mut(&place.ticket) else { continue };
            if !waiter.force && (redispatch || !waiter.returning) {
                waiter.line = Line::Backend;
            }
            self.lines.entry(waiter.line).or_default().insert(place);
        }
    }
}
