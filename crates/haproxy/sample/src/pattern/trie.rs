//! A radix trie of entries. It finds the keys that a text starts with. The cost of a lookup or a change depends on the
//! length of the key, not on the number of keys.

use std::fmt;
use std::sync::Arc;

use super::entry::{Bucket, Entry};

#[derive(Default)]
pub(super) struct Trie {
    /// Its label is empty. Every other node has entries or at least two children.
    root: Node,
    /// No key is longer.
    longest: usize,
}

#[derive(Default)]
struct Node {
    /// The bytes after the one that selects this node in its parent.
    label: Box<[u8]>,
    bucket: Bucket,
    children: Option<Box<Children>>,
}

/// Nodes in the order of their first bytes.
#[derive(Default)]
struct Children {
    /// One bit for each first byte.
    present: [u64; 4],
    /// The number of bits in the earlier words of `present`.
    before: [u8; 4],
    nodes: Vec<Node>,
}

impl Trie {
    pub(super) fn insert(&mut self, mut key: &[u8], entry: &Arc<Entry>) {
        self.longest = self.longest.max(key.len());
        let mut node = &mut self.root;
        while let [first, rest @ ..] = key {
            let children = node.children.get_or_insert_default();
            if !children.has(*first) {
                children.insert(*first, Node { label: rest.into(), ..Node::default() });
            }
            node = children.at(*first);
            let common = node.label.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common < node.label.len() {
                node.split(common);
            }
            key = &rest[common..];
        }
        node.bucket.push(entry);
    }

    pub(super) fn remove(&mut self, mut key: &[u8], id: u64) {
        if self.get(key).is_none() {
            return;
        }
        let (mut parent, mut is_root) = (&mut self.root, true);
        // The key is present, so each step finds its child.
        while let [first, rest @ ..] = key {
            let children = parent.children.get_or_insert_default();
            key = &rest[children.at(*first).label.len()..];
            if key.is_empty() {
                let node = children.at(*first);
                node.bucket.remove(id);
                node.merge();
                if node.bucket.is_empty() && node.children.is_none() {
                    children.remove(*first);
                    parent.children.take_if(|it| it.nodes.is_empty());
                    if !is_root {
                        parent.merge();
                    }
                }
                return;
            }
            (parent, is_root) = (parent.children.get_or_insert_default().at(*first), false);
        }
        parent.bucket.remove(id);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Bucket> {
        self.prefixes(key).find(|(length, _)| *length == key.len()).map(|(_, bucket)| bucket)
    }

    /// The keys that `text` starts with, shortest first: their lengths and their entries.
    pub(super) fn prefixes(&self, text: &[u8]) -> impl Iterator<Item = (usize, &Bucket)> {
        let mut next = Some((0, &self.root));
        std::iter::from_fn(move || {
            loop {
                let (length, node) = next?;
                next = node.child(&text[length..]).map(|it| (length + 1 + it.label.len(), it));
                if !node.bucket.is_empty() {
                    return Some((length, &node.bucket));
                }
            }
        })
    }

    /// An upper bound for the length of a key.
    pub(super) fn longest(&self) -> usize {
        self.longest
    }
}

impl fmt::Debug for Trie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trie").finish_non_exhaustive()
    }
}

impl Drop for Trie {
    /// Without recursion: keys can make the trie as deep as they are long.
    fn drop(&mut self) {
        let mut left = Vec::from_iter(self.root.children.take());
        while let Some(children) = left.pop() {
            left.extend(children.nodes.into_iter().filter_map(|node| node.children));
        }
    }
}

impl Node {
    /// The child whose first byte and label `text` starts with.
    fn child(&self, text: &[u8]) -> Option<&Self> {
        let (first, rest) = text.split_first()?;
        let children = self.children.as_deref().filter(|it| it.has(*first))?;
        let child = &children.nodes[children.rank(*first)];
        (child.label.is_empty() || rest.starts_with(&child.label)).then_some(child)
    }

    /// Keeps the first `length` bytes of the label, and moves everything else into a new child.
    fn split(&mut self, length: usize) {
        let Self { label, bucket, children } = std::mem::take(self);
        self.label = label[..length].into();
        let child = Self { label: label[length + 1..].into(), bucket, children };
        self.children.get_or_insert_default().insert(label[length], child);
    }

    /// Undoes [`Self::split`] if the node has no entries and one child.
    fn merge(&mut self) {
        if self.bucket.is_empty()
            && let Some(mut children) = self.children.take_if(|it| it.nodes.len() == 1)
            && let Some(first) = (0..=u8::MAX).find(|byte| children.has(*byte))
        {
            let child = children.remove(first);
            *self =
                Self { label: [&self.label[..], &[first], &child.label].concat().into(), ..child };
        }
    }
}

impl Children {
    fn has(&self, byte: u8) -> bool {
        self.present[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }

    /// The number of nodes with a lower first byte.
    fn rank(&self, byte: u8) -> usize {
        let word = usize::from(byte / 64);
        let lower = self.present[word] & ((1 << (byte % 64)) - 1);
        usize::from(self.before[word]) + lower.count_ones() as usize
    }

    /// The node for a byte that is present.
    fn at(&mut self, byte: u8) -> &mut Node {
        let rank = self.rank(byte);
        &mut self.nodes[rank]
    }

    fn insert(&mut self, byte: u8, node: Node) {
        if self.nodes.is_empty() {
            // Most nodes never get more.
            self.nodes.reserve_exact(2);
        }
        self.nodes.insert(self.rank(byte), node);
        self.toggle(byte);
    }

    fn remove(&mut self, byte: u8) -> Node {
        self.toggle(byte);
        self.nodes.remove(self.rank(byte))
    }

    fn toggle(&mut self, byte: u8) {
        self.present[usize::from(byte / 64)] ^= 1 << (byte % 64);
        for word in 1..4 {
            self.before[word] = self.before[word - 1] + self.present[word - 1].count_ones() as u8;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_all_keys_frees_all_nodes() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut key = || (0..random.usize(..6)).map(|_| random.u8(..3) * 127).collect::<Vec<_>>();
        let keys: Vec<_> = (0..300).map(|id| (id, key())).collect();
        let mut trie = Trie::default();
        keys.iter().for_each(|(id, key)| trie.insert(key, &Entry::new(*id, "", None)));
        for (id, key) in &keys {
            assert_eq!(trie.get(key).and_then(Bucket::first).map(|it| it.id), Some(*id));
            trie.remove(key, *id);
        }
        assert!(trie.root.children.is_none() && trie.root.bucket.is_empty());
    }

    #[test]
    fn a_deep_trie_is_dropped_without_recursion() {
        let mut trie = Trie::default();
        let mut node = &mut trie.root;
        for _ in 0..100_000 {
            let children = node.children.get_or_insert_default();
            children.insert(0, Node::default());
            node = children.at(0);
        }
    }
}
