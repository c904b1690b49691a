//! Connection slots. When all are taken, a new client evicts an idle connection or one from the busiest address.

use std::cmp::Reverse;
use std::net::IpAddr;

/// Maximum number of connections per transport, so that a flood over TCP does not lock root out of the unix socket.
const MAX_CONNECTIONS: usize = 64;
/// Maximum number of connections from one address.
const MAX_PER_ADDRESS: usize = 32;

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
    is_busy: bool,
    handle: Option<T>,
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
        let mut evicted = None;
        if self.taken.len() >= MAX_CONNECTIONS || self.share(from) >= MAX_PER_ADDRESS {
            let at = self.victim(from)?;
            evicted = self.taken.remove(at).handle;
        }
        self.last += 1;
        self.taken.push(Slot { number: self.last, from, is_busy: false, handle: None });
        Some((self.last, evicted))
    }

    /// Number of slots that an address occupies.
    fn share(&self, from: Option<IpAddr>) -> usize {
        self.taken.iter().filter(|slot| from.is_some() && slot.from == from).count()
    }

    /// The slot to evict for a client from this address. Flooding clients evict each other, and never a health check.
    fn victim(&self, from: Option<IpAddr>) -> Option<usize> {
        let own = self.share(from);
        let shares = self.taken.iter().map(|slot| (slot, self.share(slot.from))).enumerate();
        let evictable = shares.filter(|(_, (slot, share))| {
            let is_equal = slot.from == from || *share >= own && own < MAX_PER_ADDRESS;
            *share > own + 1 || is_equal && !slot.is_busy
        });
        // Among busy connections the newest is evicted, because the oldest one fetches the state for all.
        let rank =
            |slot: &Slot<T>, at: usize| if slot.is_busy { 2 * MAX_CONNECTIONS - at } else { at };
        let victim = evictable.min_by_key(|(at, (slot, share))| (Reverse(*share), rank(slot, *at)));
        victim.map(|(at, _)| at)
    }

    /// Sets the handle that closes a connection.
    pub(crate) fn set_handle(&mut self, number: u64, handle: T) {
        if let Some(slot) = self.taken.iter_mut().find(|slot| slot.number == number) {
            slot.handle = Some(handle);
        }
    }

    /// Records that a request has arrived, or has been handled.
    pub(crate) fn set_busy(&mut self, number: u64, is_busy: bool) {
        if let Some(at) = self.taken.iter().position(|slot| slot.number == number) {
            let slot = self.taken.remove(at);
            self.taken.push(Slot { is_busy, ..slot });
        }
    }

    /// Frees the slot of a closed connection.
    pub(crate) fn release(&mut self, number: u64) {
        self.taken.retain(|slot| slot.number != number);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Slots with idle clients, numbered from 1, each from its own address.
    fn idle(count: u8) -> Slots<u64> {
        let mut slots = Slots::default();
        for last in 0..count {
            let (number, evicted) = slots.take(Some([198, 51, 100, last].into())).unwrap();
            assert_eq!(evicted, None);
            slots.set_handle(number, number);
        }
        slots
    }

    #[test]
    fn longest_idle_connection_is_evicted() {
        let mut slots = idle(64);
        slots.set_busy(1, true);
        slots.set_busy(2, true);
        slots.set_busy(2, false);
        let next = |slots: &mut Slots<u64>| slots.take(None).map(|(_, evicted)| evicted);
        assert_eq!(next(&mut slots), Some(Some(3)));
        slots.release(4);
        assert_eq!(next(&mut slots), Some(None));
        for number in 0..=66 {
            slots.set_busy(number, true);
        }
        assert_eq!(next(&mut slots), None);
    }

    #[test]
    fn busy_addresses_do_not_lock_out_another() {
        let from = |last: u8| Some([203, 0, 113, last].into());
        let mut slots = Slots::default();
        for number in 1..=64 {
            slots.take(from(number % 2)).unwrap();
            slots.set_handle(number.into(), number);
            slots.set_busy(number.into(), true);
        }
        assert_eq!(slots.take(from(9)), Some((65, Some(64))));
        // The new client's request has not arrived yet.
        assert_eq!([0, 1].map(|last| slots.take(from(last))), [None, None]);
        assert_eq!(slots.take(from(2)), Some((66, Some(63))));
    }

    #[test]
    fn one_address_cannot_take_all_slots() {
        let mut slots = idle(1);
        let greedy = Some([203, 0, 113, 1].into());
        for _ in 0..32 {
            let (number, _) = slots.take(greedy).unwrap();
            slots.set_handle(number, number);
            slots.set_busy(number, true);
        }
        assert_eq!(slots.take(greedy), None);
        slots.set_busy(9, false);
        assert_eq!(slots.take(greedy), Some((34, Some(9))));
        assert_eq!(slots.take(None), Some((35, None)));
    }
}
