//! Finds what differs between two generations. A runtime API command changes one server among thousands, and the work
//! that follows it must not depend on the others.

use std::ops::Range;
use std::sync::Arc;

use haproxy_cfg::model::SharedList;
use rustc_hash::FxHashSet;

use super::{Generation, ProxyState, ServerState};

/// The ranges outside of which two lists are equal. Both start at the same index.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub old: Range<usize>,
    pub new: Range<usize>,
}

impl Edit {
    /// Compares two lists by the identity of their items, skipping their common prefix and suffix.
    pub(crate) fn between<T>(old: &SharedList<Arc<T>>, new: &SharedList<Arc<T>>) -> Self {
        let is_same = |(old, new): &(&Arc<T>, &Arc<T>)| Arc::ptr_eq(old, new);
        let (mut start, tail) = old.shared_ends(new);
        let pairs = old.range(start..old.len()).zip(new.range(start..new.len()));
        start += pairs.take_while(is_same).count();
        let mut tail = tail.min(old.len().min(new.len()) - start);
        let [olds, news] = [old, new].map(|list| list.range(start..list.len() - tail).rev());
        tail += olds.zip(news).take_while(is_same).count();
        Self { old: start..old.len() - tail, new: start..new.len() - tail }
    }

    /// The index in the new list of an item of the old one. `None`: it is in the range that differs.
    pub(crate) fn destination(&self, index: usize) -> Option<usize> {
        match index.checked_sub(self.old.end) {
            Some(after) => Some(self.new.end + after),
            None => (index < self.old.start).then_some(index),
        }
    }
}

/// The items of `list` that `other` lacks, each with its index.
pub(crate) fn not_in<'a, T>(
    list: &'a SharedList<Arc<T>>,
    other: Option<&SharedList<Arc<T>>>,
) -> impl Iterator<Item = (usize, &'a Arc<T>)> + use<'a, T> {
    let empty = SharedList::new();
    let other = other.unwrap_or(&empty);
    let edit = Edit::between(other, list);
    let known: FxHashSet<_> = other.range(edit.old).map(Arc::as_ptr).collect();
    let items = edit.new.clone().zip(list.range(edit.new));
    items.filter(move |(_, item)| !known.contains(&Arc::as_ptr(item)))
}

impl Generation {
    /// The proxies that `other` does not share, each with the servers that it does not share. Without `other`, all.
    pub fn parts_not_in<'a>(
        &'a self,
        other: Option<&'a Self>,
    ) -> impl Iterator<Item = (&'a Arc<ProxyState>, Vec<&'a Arc<ServerState>>)> {
        not_in(&self.proxies, other.map(|it| &it.proxies)).map(move |(_, proxy)| {
            let counterpart = other.and_then(|other| other.backend(&proxy.config.name));
            let servers = not_in(&proxy.servers, counterpart.map(|it| &it.servers));
            (proxy, servers.map(|(_, server)| server).collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_outside_the_edit_map_to_their_new_indexes() {
        let letters: Vec<_> = (0..128_u8).map(Arc::new).collect();
        let list = |text: &str| -> SharedList<_> {
            text.bytes().map(|it| Arc::clone(&letters[usize::from(it)])).collect()
        };
        for (old, new, expected, added) in [
            ("abcd", "abc", "012-", ""),
            ("ac", "abc", "02", "b"),
            ("abc", "axc", "0-2", "x"),
            ("aaa", "aa", "01-", ""),
            ("abc", "xbz", "---", "xz"),
            ("a", "", "-", ""),
        ] {
            let (before, after) = (list(old), list(new));
            let edit = Edit::between(&before, &after);
            let new_index =
                |index| edit.destination(index).map_or("-".to_owned(), |it| it.to_string());
            assert_eq!((0..old.len()).map(new_index).collect::<String>(), expected, "{old} {new}");
            assert!(not_in(&after, Some(&before)).map(|(_, it)| **it).eq(added.bytes()));
        }
    }
}
