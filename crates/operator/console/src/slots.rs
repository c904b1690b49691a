//! Connection slots. When all are taken, a new client evicts an idle connection or one from the busiest address.

use std::cmp::Reverse;
use std::net::IpAddr;

/// Maximum number of connections per transport, so that a flood over TCP does not lock root out of the unix socket.
const MOST: usize = 64;
/// Maximum number of connections from one address.
const MOST_OF_ONE: usize = 32;

/// The occupied slots, longest waiting first. `T` is the handle that closes a connection.
#[derive(Debug)]
pub(crate) struct Slots<T> {
    taken: Vec<Slot<T>>,
    last: u64,
}

#[derive(Debug)]
struct Slot<T> {
    number: u64,
    from: Option<IpAddr>,
    /// A request has arrived and is being handled.
    asks: bool,
    end: Option<T>,
}

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Self { taken: Vec::new(), last: 0 }
    }
}

impl<T> Slots<T> {
    /// Takes a slot for a new client. Returns its number, and the handle of the connection that it evicts, if any.
    /// `None`: all slots are taken, and none can be evicted.
    pub(crate) fn take(&mut self, from: Option<IpAddr>) -> Option<(u64, Option<T>)> {
        let mut gives_way = None;
        if self.taken.len() >= MOST || self.share(from) >= MOST_OF_ONE {
            let at = self.weakest(from)?;
            gives_way = self.taken.remove(at).end;
        }
        self.last += 1;
        self.taken.push(Slot { number: self.last, from, asks: false, end: None });
        Some((self.last, gives_way))
    }

    /// Number of slots that an address occupies.
    fn share(&self, from: Option<IpAddr>) -> usize {
        self.taken.iter().filter(|place| from.is_some() && place.from == from).count()
    }

    /// The slot to evict for a client from this address. Flooding clients evict each other, and never a health check.
    fn weakest(&self, from: Option<IpAddr>) -> Option<usize> {
        let own = self.share(from);
        let shares = self.taken.iter().map(|place| (place, self.share(place.from))).enumerate();
        let may_go = shares.filter(|(_, (place, share))| {
            let is_equal = place.from == from || *share >= own && own < MOST_OF_ONE;
            *share > own + 1 || is_equal && !place.asks
        });
        // Among busy connections the newest is evicted, because the oldest one fetches the state for all.
        let rank = |place: &Slot<T>, at: usize| if place.asks { 2 * MOST - at } else { at };
        let weakest = may_go.min_by_key(|(at, (place, share))| (Reverse(*share), rank(place, *at)));
        weakest.map(|(at, _)| at)
    }

    /// Sets the handle that closes a connection.
    pub(crate) fn set_end(&mut self, number: u64, end: T) {
        if let Some(place) = self.taken.iter_mut().find(|place| place.number == number) {
            place.end = Some(end);
        }
    }

    /// Records that a request has arrived, or has been handled.
    pub(crate) fn set_asks(&mut self, number: u64, asks: bool) {
        if let Some(at) = self.taken.iter().position(|place| place.number == number) {
            let place = self.taken.remove(at);
            self.taken.push(Slot { asks, ..place });
        }
    }

    /// Frees the slot of a closed connection.
    pub(crate) fn leave(&mut self, number: u64) {
        self.taken.retain(|place| place.number != number);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Slots with idle clients, numbered from 1, each from its own address.
    fn stalled(count: u8) -> Slots<u64> {
        let mut slots = Slots::default();
        for last in 0..count {
            let (number, gives_way) = slots.take(Some([198, 51, 100, last].into())).unwrap();
            assert_eq!(gives_way, None);
            slots.set_end(number, number);
        }
        slots
    }

    #[test]
    fn the_one_that_has_waited_longest_gives_way() {
        let mut slots = stalled(64);
        slots.set_asks(1, true);
        slots.set_asks(2, true);
        slots.set_asks(2, false);
        let next = |slots: &mut Slots<u64>| slots.take(None).map(|(_, gives_way)| gives_way);
        assert_eq!(next(&mut slots), Some(Some(3)));
        slots.leave(4);
        assert_eq!(next(&mut slots), Some(None));
        for number in 0..=66 {
            slots.set_asks(number, true);
        }
        assert_eq!(next(&mut slots), None);
    }

    #[test]
    fn several_addresses_do_not_keep_another_one_out() {
        let from = |last: u8| Some([203, 0, 113, last].into());
        let mut slots = Slots::default();
        for number in 1..=64 {
            slots.take(from(number % 2)).unwrap();
            slots.set_end(number.into(), number);
            slots.set_asks(number.into(), true);
        }
        assert_eq!(slots.take(from(9)), Some((65, Some(64))));
        // The new client's request has not arrived yet.
        assert_eq!([0, 1].map(|last| slots.take(from(last))), [None, None]);
        assert_eq!(slots.take(from(2)), Some((66, Some(63))));
    }

    #[test]
    fn one_address_does_not_take_all_places() {
        let mut slots = stalled(1);
        let greedy = Some([203, 0, 113, 1].into());
        for _ in 0..32 {
            let (number, _) = slots.take(greedy).unwrap();
            slots.set_end(number, number);
            slots.set_asks(number, true);
        }
        assert_eq!(slots.take(greedy), None);
        slots.set_asks(9, false);
        assert_eq!(slots.take(greedy), Some((34, Some(9))));
        assert_eq!(slots.take(None), Some((35, None)));
    }
}
