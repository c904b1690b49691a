//! Finds where two lists differ. A runtime API command changes one server among thousands, and comparing the lists
//! before and after it should not need an index of the others.

use std::ops::Range;

/// The ranges outside of which two lists are equal. Both start at the same index.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub old: Range<usize>,
    pub new: Range<usize>,
}

impl Edit {
    /// Compares two lists by skipping their common prefix and suffix.
    pub(crate) fn between<A, B>(old: &[A], new: &[B], is_same: impl Fn(&A, &B) -> bool) -> Self {
        let is_same = |(old, new): &(&A, &B)| is_same(old, new);
        let start = old.iter().zip(new).take_while(is_same).count();
        let from_end = old[start..].iter().rev().zip(new[start..].iter().rev());
        let tail = from_end.take_while(is_same).count();
        Self { old: start..old.len() - tail, new: start..new.len() - tail }
    }

    /// The index in the old list of an item of the new one. `None`: it is in the range that differs.
    pub(crate) fn origin(&self, index: usize) -> Option<usize> {
        match index.checked_sub(self.new.end) {
            Some(after) => Some(self.old.end + after),
            None => (index < self.new.start).then_some(index),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_outside_the_edit_map_to_their_old_indexes() {
        for (old, new, origins) in [
            ("abc", "abcd", "012-"),
            ("abc", "ac", "02"),
            ("abc", "axc", "0-2"),
            ("aa", "aaa", "01-"),
            ("abc", "xbz", "---"),
            ("", "a", "-"),
        ] {
            let edit = Edit::between(old.as_bytes(), new.as_bytes(), u8::eq);
            let origin = |index| edit.origin(index).map_or("-".to_owned(), |it| it.to_string());
            assert_eq!((0..new.len()).map(origin).collect::<String>(), origins, "{old} {new}");
        }
    }
}
