//! The machine's addresses: by interface in the kernel's order, and indexed by address.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use netlink::{Address, AddressFlags};

#[derive(Debug, Default)]
struct OnLink {
    /// In the order of arrival, which is the kernel's.
    order: BTreeMap<u64, Address>,
    positions: BTreeMap<(IpAddr, u8), u64>,
}

#[derive(Debug, Default)]
pub(super) struct Addresses {
    links: HashMap<u32, OnLink>,
    /// Number of interfaces that have an address.
    count: HashMap<IpAddr, u32>,
    arrivals: u64,
}

impl Addresses {
    pub(super) fn insert(&mut self, address: Address) {
        let link = self.links.entry(address.ifindex).or_default();
        let key = (address.ip, address.prefix_len);
        let position = *link.positions.entry(key).or_insert_with(|| {
            self.arrivals += 1;
            *self.count.entry(address.ip).or_default() += 1;
            self.arrivals
        });
        link.order.insert(position, address);
    }

    pub(super) fn remove(&mut self, ifindex: u32, ip: IpAddr, prefix_len: u8) {
        let Some(link) = self.links.get_mut(&ifindex) else { return };
        if let Some(position) = link.positions.remove(&(ip, prefix_len)) {
            link.order.remove(&position);
            self.discount(ip);
        }
    }

    pub(super) fn remove_link(&mut self, ifindex: u32) {
        let Some(link) = self.links.remove(&ifindex) else { return };
        for address in link.order.into_values() {
            self.discount(address.ip);
        }
    }

    fn discount(&mut self, ip: IpAddr) {
        if let Some(count) = self.count.get_mut(&ip) {
            *count -= 1;
            if *count == 0 {
                self.count.remove(&ip);
            }
        }
    }

    /// The existing address that corresponds to this one.
    pub(super) fn get(&self, wanted: &Address) -> Option<&Address> {
        let link = self.links.get(&wanted.ifindex)?;
        link.order.get(link.positions.get(&(wanted.ip, wanted.prefix_len))?)
    }

    /// The addresses of an interface that have this IP address.
    pub(super) fn with_any_prefix(
        &self,
        ifindex: u32,
        ip: IpAddr,
    ) -> impl Iterator<Item = &Address> {
        self.links.get(&ifindex).into_iter().flat_map(move |link| {
            let positions = link.positions.range((ip, 0)..=(ip, u8::MAX));
            positions.filter_map(move |(_, position)| link.order.get(position))
        })
    }

    /// Whether we have added it exactly like this.
    pub(super) fn is_set(&self, wanted: &Address) -> bool {
        self.get(wanted).is_some_and(|existing| {
            let flags = AddressFlags::SETTABLE;
            existing.is_ours()
                && existing.peer == wanted.peer
                && (existing.broadcast, existing.scope) == (wanted.broadcast, wanted.scope)
                && (existing.flags & flags) == (wanted.flags & flags)
                && wanted.label.as_ref().is_none_or(|label| existing.label.as_ref() == Some(label))
                && (existing.preferred_lft, existing.valid_lft)
                    == (wanted.preferred_lft, wanted.valid_lft)
        })
    }

    pub(super) fn has(&self, ip: IpAddr) -> bool {
        self.count.contains_key(&ip)
    }

    /// How often the machine has this IP address.
    pub(super) fn count(&self, ip: IpAddr) -> u32 {
        self.count.get(&ip).copied().unwrap_or(0)
    }

    /// The addresses of all interfaces that have this IP address.
    pub(super) fn anywhere(&self, ip: IpAddr) -> impl Iterator<Item = &Address> {
        self.links.keys().flat_map(move |&index| self.with_any_prefix(index, ip))
    }

    pub(super) fn of(&self, ifindex: u32) -> impl Iterator<Item = &Address> + Clone {
        self.links.get(&ifindex).into_iter().flat_map(|link| link.order.values())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Address> {
        self.links.values().flat_map(|link| link.order.values())
    }
}
