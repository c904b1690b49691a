//! A per-thread pool of buffers. Busy connections reuse them, and idle connections hold none.

use std::cell::RefCell;

/// A buffer up to this capacity stays with its owner, which reuses it for the next small message.
pub(super) const SMALL: usize = 2048;
/// A buffer above this capacity is freed.
const LARGE: usize = 1 << 18;
/// The most small and large buffers that a thread keeps.
const MAX_POOLED: [usize; 2] = [256, 32];

thread_local! {
    /// Small buffers, and large ones.
    static POOL: RefCell<[Vec<Vec<u8>>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
}

/// Reserves `length` bytes. An empty buffer gets its memory from the pool.
pub(super) fn reserve(buffer: &mut Vec<u8>, length: usize) {
    let is_large = length >= SMALL;
    if buffer.is_empty() && buffer.capacity() < length && (is_large || buffer.capacity() == 0) {
        // The pool is gone while the thread exits.
        let pooled = POOL.try_with(|pool| pool.borrow_mut()[usize::from(is_large)].pop());
        if let Ok(Some(pooled)) = pooled {
            *buffer = pooled;
        }
    }
    buffer.reserve(length);
}

/// Clears a buffer, and returns its memory to the pool unless it is small.
pub(super) fn clear(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > SMALL {
        recycle(std::mem::take(buffer));
    }
}

/// Returns a buffer to the pool.
pub(super) fn recycle(mut buffer: Vec<u8>) {
    if (1..=LARGE).contains(&buffer.capacity()) {
        buffer.clear();
        let kind = usize::from(buffer.capacity() > SMALL);
        let _ = POOL.try_with(|pool| {
            let pool = &mut pool.borrow_mut()[kind];
            if pool.len() < MAX_POOLED[kind] {
                pool.push(buffer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_are_pooled_and_small_ones_are_kept() {
        let mut buffer = Vec::new();
        reserve(&mut buffer, 30_000);
        let address = buffer.as_ptr();
        clear(&mut buffer);
        assert_eq!(buffer.capacity(), 0);
        reserve(&mut buffer, 10_000);
        assert_eq!(buffer.as_ptr(), address);
        let mut small = Vec::with_capacity(100);
        small.push(1);
        clear(&mut small);
        assert!(small.is_empty() && small.capacity() >= 100);
        let (address, mut next) = (small.as_ptr(), Vec::new());
        recycle(small);
        reserve(&mut next, 50);
        assert_eq!(next.as_ptr(), address, "the next stream reuses the buffer");
    }
}
