//! Growing stream windows. A stream transfers at most one window per round trip, and 64 kB is too little for a distant
//! peer. A large window for every stream would commit too much memory, so a stream whose reader waits for data borrows
//! from a process-wide reserve, and repays when its reader falls behind. When the reserve is exhausted, windows keep
//! their initial size.

use std::sync::atomic::{AtomicU32, Ordering};

use super::Role;

/// A peer that sends less than this at once is exchanging small messages, which never need a larger window.
const BULK: u32 = 8000;

/// The largest size of a reserve, in bytes.
const MAX_RESERVE: u32 = 64 << 20;

/// The size of each reserve. Uploads and downloads have one each, so neither can starve the other.
static RESERVE: AtomicU32 = AtomicU32::new(MAX_RESERVE);

/// The bytes currently lent to uploads and to downloads.
static LENT: [AtomicU32; 2] = [const { AtomicU32::new(0) }; 2];

/// Fits the reserves to a process that may use only `memory` more bytes. Slow readers can hold a whole reserve in
/// buffers, and a buffer may be twice as large as its data.
pub fn limit_window_growth(memory: u64) {
    RESERVE.store((memory / 32).min(MAX_RESERVE.into()) as u32, Ordering::Relaxed);
}

/// The bytes by which a stream's window has grown. They return to the reserve on drop.
#[derive(Debug)]
pub(super) struct Loan {
    size: u32,
    role: Role,
}

impl Loan {
    pub(super) fn new(role: Role) -> Self {
        Self { size: 0, role }
    }

    pub(super) fn size(&self) -> u32 {
        self.size
    }

    /// Borrows as many bytes as were `consumed`, up to `limit`, so that a window doubles in each round trip. Returns
    /// the amount borrowed.
    pub(super) fn raise(&mut self, consumed: u32, limit: u32) -> u32 {
        let more = consumed.min(limit);
        let reserve = RESERVE.load(Ordering::Relaxed);
        let borrow = |lent: u32| lent.checked_add(more).filter(|total| *total <= reserve);
        if consumed < BULK
            || more == 0
            || self.lent().fetch_update(Ordering::Relaxed, Ordering::Relaxed, borrow).is_err()
        {
            return 0;
        }
        self.size += more;
        more
    }

    /// Repays at most `bytes`. Returns how many it repaid.
    pub(super) fn repay(&mut self, bytes: u32) -> u32 {
        let repaid = bytes.min(self.size);
        // Most streams have no loan, and all threads share the reserve.
        if repaid > 0 {
            self.size -= repaid;
            self.lent().fetch_sub(repaid, Ordering::Relaxed);
        }
        repaid
    }

    fn lent(&self) -> &'static AtomicU32 {
        &LENT[usize::from(self.role == Role::Client)]
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.repay(self.size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_runs_out_refills_and_follows_the_memory_limit() {
        let [mut first, mut second] = [Role::Server; 2].map(Loan::new);
        assert_eq!(first.raise(100, 64 << 20), 0);
        assert_eq!(first.raise(u32::MAX, 64 << 20), 64 << 20);
        assert_eq!(second.raise(BULK, BULK), 0);
        assert_eq!(Loan::new(Role::Client).raise(BULK, BULK), BULK);
        drop(first);
        assert_eq!(second.raise(BULK, BULK), BULK);
        limit_window_growth(64 << 20);
        assert_eq!(second.raise(2 << 20, 2 << 20), 0);
        assert_eq!(second.raise(1 << 20, 1 << 20), 1 << 20);
        limit_window_growth(u64::MAX);
    }
}
