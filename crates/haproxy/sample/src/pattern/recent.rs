//! A cache of recent match results. Many clients send the same value, which then skips a long list of regular
//! expressions.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use regexes::TooManySteps;

/// The number of cached texts.
const SLOTS: usize = 4096;
/// Bits of a slot that hold the result, from 1; 0: nothing matches. The others are from the hash of the text.
const RESULT_BITS: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct Recent {
    /// Allocated on first use: many lists are never searched.
    slots: OnceLock<Box<[AtomicU64]>>,
    /// Keyed, so that a client cannot make texts collide.
    hasher: RandomState,
}

impl Recent {
    pub(super) fn clear(&mut self) {
        self.slots.take();
    }

    /// Returns the cached result for this text, or calls `search`. Errors and large numbers are not cached.
    pub(super) fn find(
        &self,
        text: &[u8],
        search: impl FnOnce() -> Result<Option<u64>, TooManySteps>,
    ) -> Result<Option<u64>, TooManySteps> {
        let slots = || (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        let hash = self.hasher.hash_one(text);
        let slot = &self.slots.get_or_init(slots)[hash as usize % SLOTS];
        // An empty slot is 0.
        let mark = (hash | 1 << 63) >> RESULT_BITS;
        let last = slot.load(Relaxed);
        if last >> RESULT_BITS == mark {
            return Ok((last & ((1 << RESULT_BITS) - 1)).checked_sub(1));
        }
        let found = search()?;
        let result = found.map_or(0, |number| number + 1);
        if result >> RESULT_BITS == 0 {
            slot.store(mark << RESULT_BITS | result, Relaxed);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_searched_once() {
        let mut recent = Recent::default();
        for (text, found) in [("a", Some(0)), ("b", Some((1 << RESULT_BITS) - 2)), ("c", None)] {
            assert_eq!(recent.find(text.as_bytes(), || Err(TooManySteps)), Err(TooManySteps));
            assert_eq!(recent.find(text.as_bytes(), || Ok(found)), Ok(found));
            assert_eq!(recent.find(text.as_bytes(), || panic!("searched again")), Ok(found));
        }
        recent.clear();
        for found in [(1 << RESULT_BITS) - 1, 7] {
            assert_eq!(recent.find(b"a", || Ok(Some(found))), Ok(Some(found)));
        }
    }
}
