//! Growing stream windows. A stream transfers at most one window per round trip, and 64 kB is too little for a
//! high-latency upload. A large window for every stream would commit too much memory to untrusted clients, so a
//! stream whose data is being consumed borrows from a process-wide reserve. When the reserve is exhausted, windows
//! keep their initial size.

use std::sync::atomic::{AtomicU32, Ordering};

/// Who sends less than this at once sends messages, which need no larger window however many they are.
const BULK: u32 = 8000;

/// Bytes that can still be borrowed.
static RESERVE: AtomicU32 = AtomicU32::new(64 << 20);

/// By how many bytes the window of a stream has grown. They go back to the reserve when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Loan(u32);

impl Loan {
    /// Borrows as many bytes as were `taken`, up to `most` in all: so a window doubles in each round trip. Returns how
    /// many it got.
    pub(super) fn raise(&mut self, taken: u32, most: u32) -> u32 {
        let more = taken.min(most - self.0);
        let borrow = |free: u32| free.checked_sub(more);
        if taken < BULK
            || more == 0
            || RESERVE.fetch_update(Ordering::Relaxed, Ordering::Relaxed, borrow).is_err()
        {
            return 0;
        }
        self.0 += more;
        more
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        // Most streams have none, and all threads share the reserve.
        if self.0 > 0 {
            RESERVE.fetch_add(self.0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_has_an_end_and_fills_up_again() {
        let [mut first, mut second] = [Loan::default(), Loan::default()];
        assert_eq!(first.raise(100, 64 << 20), 0);
        assert_eq!(first.raise(u32::MAX, 64 << 20), 64 << 20);
        assert_eq!(second.raise(BULK, BULK), 0);
        drop(first);
        assert_eq!(second.raise(BULK, BULK), BULK);
    }
}
