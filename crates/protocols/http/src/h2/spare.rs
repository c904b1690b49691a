//! A per-thread pool of buffers. Busy connections reuse them, and idle connections hold none.

use std::cell::RefCell;

/// A buffer up to this capacity stays with its owner, which reuses it for the next small message.
pub(super) const SMALL: usize = 2048;
/// A buffer above this capacity is freed.
const LARGE: usize = 1 << 18;
/// The most small and large buffers that a thread keeps.
const MOST: [usize; 2] = [256, 32];

thread_local! {
    /// Small buffers, and large ones.
    static SPARES: RefCell<[Vec<Vec<u8>>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
}

/// Reserves `length` bytes. An empty buffer gets its memory from the pool.
pub(super) fn make_room(buffer: &mut Vec<u8>, length: usize) {
    let is_large = length >= SMALL;
    if buffer.is_empty() && buffer.capacity() < length && (is_large || buffer.capacity() == 0) {
        // The pool is gone while the thread exits.
        let spare = SPARES.try_with(|spares| spares.borrow_mut()[usize::from(is_large)].pop());
        if let Ok(Some(spare)) = spare {
            *buffer = spare;
        }
    }
    buffer.reserve(length);
}

/// Clears a buffer, and returns its memory to the pool unless it is small.
pub(super) fn empty(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > SMALL {
        give_back(std::mem::take(buffer));
    }
}

/// Returns a buffer to the pool.
pub(super) fn give_back(mut buffer: Vec<u8>) {
    if (1..=LARGE).contains(&buffer.capacity()) {
        buffer.clear();
        let kind = usize::from(buffer.capacity() > SMALL);
        let _ = SPARES.try_with(|spares| {
            let spares = &mut spares.borrow_mut()[kind];
            if spares.len() < MOST[kind] {
                spares.push(buffer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_go_round_and_small_ones_stay() {
        let mut buffer = Vec::new();
        make_room(&mut buffer, 30_000);
        let place = buffer.as_ptr();
        empty(&mut buffer);
        assert_eq!(buffer.capacity(), 0);
        make_room(&mut buffer, 10_000);
        assert_eq!(buffer.as_ptr(), place);
        let mut small = Vec::with_capacity(100);
        small.push(1);
        empty(&mut small);
        assert!(small.is_empty() && small.capacity() >= 100);
        let (place, mut next) = (small.as_ptr(), Vec::new());
        give_back(small);
        make_room(&mut next, 50);
        assert_eq!(next.as_ptr(), place, "it serves the next stream");
    }
}
