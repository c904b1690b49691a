//! Where two lists differ. An order of the runtime API changes one server of thousands: who compares the lists before
//! and after it needs no index of the others.

use std::ops::Range;

/// Two lists are the same but for these places, which begin at the same one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub old: Range<usize>,
    pub new: Range<usize>,
}

impl Edit {
    /// Leaves out what both begin and end with.
    pub(crate) fn between<A, B>(old: &[A], new: &[B], is_same: impl Fn(&A, &B) -> bool) -> Self {
        let is_same = |(old, new): &(&A, &B)| is_same(old, new);
        let start = old.iter().zip(new).take_while(is_same).count();
        let from_end = old[start..].iter().rev().zip(new[start..].iter().rev());
        let tail = from_end.take_while(is_same).count();
        Self { old: start..old.len() - tail, new: start..new.len() - tail }
    }

    /// Where an item of the new list was in the old one. `None`: it is in the part that differs.
    pub(crate) fn origin(&self, place: usize) -> Option<usize> {
        match place.checked_sub(self.new.end) {
            Some(after) => Some(self.old.end + after),
            None => (place < self.new.start).then_some(place),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_outside_of_the_edit_know_their_old_places() {
        for (old, new, origins) in [
            ("abc", "abcd", "012-"),
            ("abc", "ac", "02"),
            ("abc", "axc", "0-2"),
            ("aa", "aaa", "01-"),
            ("abc", "xbz", "---"),
            ("", "a", "-"),
        ] {
            let edit = Edit::between(old.as_bytes(), new.as_bytes(), u8::eq);
            let origin = |place| edit.origin(place).map_or("-".to_owned(), |it| it.to_string());
            assert_eq!((0..new.len()).map(origin).collect::<String>(), origins, "{old} {new}");
        }
    }
}
