//! A cache of recent match results. Many clients send the same value, which then skips a long list of regular
//! expressions.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use regexes::TooManySteps;

/// Texts that are remembered.
const SLOTS: usize = 4096;
/// So few are tried each time: that takes no longer.
const FEW: usize = 4;
/// Bits of a slot that hold the place of what was found, from 1; 0: nothing matches. The others are of the text.
const PLACE: u32 = 20;

/// For one list as it is: who changes the list begins another one.
#[derive(Debug, Default)]
pub(super) struct Recent {
    is_long: bool,
    /// Made for the first text: many lists are never searched.
    slots: OnceLock<Box<[AtomicU64]>>,
    /// Nobody can know which texts look alike here.
    hasher: RandomState,
}

impl Recent {
    /// For a list of this length.
    pub(super) fn new(length: usize) -> Self {
        Self { is_long: (FEW..1 << PLACE).contains(&length), ..Self::default() }
    }

    /// The place in the list that `search` finds for this text, or has found. Errors are not remembered.
    pub(super) fn find(
        &self,
        text: &[u8],
        search: impl FnOnce() -> Result<Option<usize>, TooManySteps>,
    ) -> Result<Option<usize>, TooManySteps> {
        if !self.is_long {
            return search();
        }
        let slots = || (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        let hash = self.hasher.hash_one(text);
        let slot = &self.slots.get_or_init(slots)[hash as usize % SLOTS];
        // An empty slot is 0.
        let mark = (hash | 1 << 63) >> PLACE;
        let last = slot.load(Relaxed);
        if last >> PLACE == mark {
            return Ok((last as usize & ((1 << PLACE) - 1)).checked_sub(1));
        }
        let found = search()?;
        slot.store(mark << PLACE | found.map_or(0, |at| at as u64 + 1), Relaxed);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_searched_once() {
        let recent = Recent::new(FEW);
        for (text, found) in [("a", Some(0)), ("b", Some((1 << PLACE) - 2)), ("c", None)] {
            assert_eq!(recent.find(text.as_bytes(), || Err(TooManySteps)), Err(TooManySteps));
            assert_eq!(recent.find(text.as_bytes(), || Ok(found)), Ok(found));
            assert_eq!(recent.find(text.as_bytes(), || panic!("searched again")), Ok(found));
        }
        assert_eq!(Recent::new(FEW).find(b"a", || Ok(Some(7))), Ok(Some(7)), "another list");
        let few = Recent::new(FEW - 1);
        assert_eq!(
            (few.find(b"a", || Ok(Some(1))), few.find(b"a", || Ok(None))),
            (Ok(Some(1)), Ok(None))
        );
    }
}
