//! Finds the most specific network that contains an address (`ip`).

use std::hash::Hash;
use std::net::IpAddr;
use std::ops::BitAnd;
use std::sync::Arc;

use super::entry::{Bucket, Entry};
use super::net::{Net, embedded};
use super::table::{Origin, Table};

#[derive(Debug, Default)]
pub(super) struct Networks {
    v4: Family<u32>,
    v6: Family<u128>,
}

impl Networks {
    pub(super) fn insert(&mut self, net: Net, entry: &Arc<Entry>, origin: Origin) {
        match net {
            Net::V4 { bits, mask } => self.v4.insert(bits, mask, entry, origin),
            Net::V6 { bits, mask } => self.v6.insert(bits, mask, entry, origin),
        }
    }

    pub(super) fn remove(&mut self, net: Net, id: u64) {
        match net {
            Net::V4 { bits, mask } => self.v4.remove(bits, mask, id),
            Net::V6 { bits, mask } => self.v6.remove(bits, mask, id),
        }
    }

    /// The entries for exactly this network.
    pub(super) fn get(&self, net: Net) -> Option<&Bucket> {
        match net {
            Net::V4 { bits, mask } => self.v4.get(bits, mask),
            Net::V6 { bits, mask } => self.v6.get(bits, mask),
        }
    }

    pub(super) fn find(&self, address: IpAddr) -> Option<&Arc<Entry>> {
        let Self { v4, v6 } = self;
        match address {
            IpAddr::V4(it) => {
                v4.find(it.to_bits()).or_else(|| v6.find(it.to_ipv6_mapped().to_bits()))
            }
            IpAddr::V6(it) => v6.find(it.to_bits()).or_else(|| v4.find(embedded(it)?.to_bits())),
        }
    }
}

/// One table for each mask, longest first.
#[derive(Debug, Default)]
struct Family<T>(Vec<(T, Table<T>)>);

impl<T: Copy + Ord + Hash + BitAnd<Output = T>> Family<T> {
    fn insert(&mut self, bits: T, mask: T, entry: &Arc<Entry>, origin: Origin) {
        let at = self.position(mask).unwrap_or_else(|at| {
            self.0.insert(at, (mask, Table::with_capacity(0)));
            at
        });
        self.0[at].1.insert(bits, entry, origin);
    }

    fn remove(&mut self, bits: T, mask: T, id: u64) {
        let Ok(at) = self.position(mask) else { return };
        self.0[at].1.remove(&bits, id);
        if self.0[at].1.is_empty() {
            self.0.remove(at);
        }
    }

    fn get(&self, bits: T, mask: T) -> Option<&Bucket> {
        self.0[self.position(mask).ok()?].1.get(&bits)
    }

    fn find(&self, address: T) -> Option<&Arc<Entry>> {
        self.0.iter().find_map(|(mask, table)| table.get(&(address & *mask))?.first())
    }

    fn position(&self, mask: T) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| mask.cmp(other))
    }
}
