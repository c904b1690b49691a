//! Finds all keys that occur anywhere in a text. A filter on their first bytes rules out most positions, and a trie
//! checks the others. Unlike an Aho-Corasick automaton, neither needs a rebuild after a change.

use std::sync::Arc;

use super::entry::{Bucket, Entry};
use super::trie::Trie;

/// The filter has this many bits for each expected key, within `FILTER_BITS`.
const BITS_PER_KEY: usize = 64;
const FILTER_BITS: (usize, usize) = (256, 1 << 22);

/// The bits of removed keys stay set, which only costs time.
#[derive(Debug)]
pub(super) struct Substrings {
    trie: Trie,
    /// One bit for the hash of the first four bytes of each key. Its length is a power of two.
    filter: Box<[u64]>,
    /// One bit for the first byte of each shorter key.
    short: [u64; 4],
}

impl Substrings {
    /// With a filter that suits this many keys.
    pub(super) fn with_capacity(capacity: usize) -> Self {
        let bits = capacity.saturating_mul(BITS_PER_KEY).clamp(FILTER_BITS.0, FILTER_BITS.1);
        let filter = vec![0; bits.next_power_of_two() / 64].into();
        Self { trie: Trie::default(), filter, short: [0; 4] }
    }

    pub(super) fn insert(&mut self, key: &[u8], entry: &Arc<Entry>) {
        if let Some(start) = key.first_chunk() {
            let bit = self.filter_bit(*start);
            set(&mut self.filter, bit);
        } else if let Some(first) = key.first() {
            set(&mut self.short, usize::from(*first));
        }
        self.trie.insert(key, entry);
    }

    pub(super) fn remove(&mut self, key: &[u8], id: u64) {
        self.trie.remove(key, id);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Bucket> {
        self.trie.get(key)
    }

    /// Calls `found` for each occurrence of a key. The empty key never occurs: `add-acl` makes one from a missing
    /// header, and it must not match every client.
    pub(super) fn search<'a>(&'a self, text: &[u8], mut found: impl FnMut(&'a Bucket)) {
        for (at, byte) in text.iter().enumerate() {
            let rest = &text[at..];
            if rest.first_chunk().is_some_and(|it| is_set(&self.filter, self.filter_bit(*it)))
                || is_set(&self.short, usize::from(*byte))
            {
                let keys = self.trie.prefixes(rest).filter(|(length, _)| *length > 0);
                keys.for_each(|(_, bucket)| found(bucket));
            }
        }
    }

    fn filter_bit(&self, start: [u8; 4]) -> usize {
        let hash = u64::from(u32::from_le_bytes(start)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        hash as usize & (self.filter.len() * 64 - 1)
    }
}

fn set(bits: &mut [u64], bit: usize) {
    bits[bit / 64] |= 1 << (bit % 64);
}

fn is_set(bits: &[u64], bit: usize) -> bool {
    bits[bit / 64] & (1 << (bit % 64)) != 0
}
