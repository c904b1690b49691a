//! A stable sort that is compiled once.
//!
//! Each call of the standard library's `sort_by` adds about 10 kB to the program. These methods give the same results,
//! and share one sort of indexes. They allocate and call the comparison indirectly, so the request path should not use
//! them.
#![forbid(unsafe_code)]

use std::cmp::Ordering;

/// Counterparts of [`slice::sort`], [`slice::sort_by`] and [`slice::sort_by_key`].
pub trait Arrange<T> {
    /// Sorts in ascending order. Equal elements keep their order.
    fn arrange(&mut self)
    where
        T: Ord,
    {
        self.arrange_by(T::cmp);
    }

    /// Sorts by a comparison.
    fn arrange_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts by a key, which is computed for each comparison.
    fn arrange_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.arrange_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> Arrange<T> for [T] {
    fn arrange_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        for (a, b) in swaps(self.len(), &mut |a, b| compare(&self[a], &self[b])) {
            self.swap(a, b);
        }
    }
}

/// The swaps that sort `len` elements, which `compare` knows by their indexes.
#[inline(never)]
fn swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    let mut swaps = Vec::new();
    // Each cycle of the permutation is followed once. An index that is done becomes its own source.
    for start in 0..len {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swaps.push((at, source));
            at = source;
        }
    }
    swaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_list_is_sorted_as_by_the_standard_library() {
        for len in 0..=6 {
            for digits in 0..4_usize.pow(len) {
                let keys = (0..len).map(|at| digits / 4_usize.pow(at) % 4);
                let mut list: Vec<_> = keys.enumerate().collect();
                let mut expected = list.clone();
                expected.sort_by_key(|it| it.1);
                list.arrange_by_key(|it| it.1);
                assert_eq!(list, expected);
            }
        }
    }
}
