//! Determines who added an object in the kernel. Objects that existed before us or were added by
//! others are never removed, except for virtual addresses, which only the MASTER may have,
//! whatever its priority is ([`KernelState::belongs_to_host`] has the exceptions).
//!
//! Addresses carry our mark where the kernel supports it (since 5.18), routes and rules carry our
//! protocol number unless the configuration sets another. Objects without a mark are recorded in
//! the state store by [name](Object::name), for the next process.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::{Address, AddressFlags, Family, Link, LinkFlags, Network, ROUTE_PROTO};

use super::desired::Slot;
use super::hops::is_link_local;
use super::object::{Key, Object};
use super::{KernelState, ObjectSet, Owner};

impl KernelState {
    /// Takes over the unmarked objects of an earlier process.
    pub(crate) fn inherit(&mut self, unmarked: &[String]) {
        self.inherited = unmarked.iter().cloned().collect();
    }

    /// The unmarked objects that we have added, if they have changed since the last call.
    pub(crate) fn take_unmarked(&mut self) -> Option<Vec<String>> {
        if !std::mem::take(&mut self.unmarked_changed) {
            return None;
        }
        let entries = self.slots.values().flat_map(|slot| &slot.entries);
        let held = entries.filter(|entry| entry.ours).filter_map(|entry| entry.object.as_ref());
        let leaving = self.removals.values().map(|removal| &removal.object);
        let names = held.chain(leaving).filter(|object| !self.is_marked(object)).map(Object::name);
        let names: BTreeSet<String> = names.chain(self.inherited.iter().cloned()).collect();
        Some(names.into_iter().collect())
    }

    /// Whether the object itself shows that it is ours.
    pub(super) fn is_marked(&self, object: &Object) -> bool {
        match object {
            Object::Address(address) => {
                self.marks && self.addresses.get(address).is_none_or(Address::is_ours)
            }
            _ => has_our_protocol(object),
        }
    }

    /// Whether we have added an existing object.
    pub(super) fn is_ours(&self, object: &Object) -> bool {
        let marked = match object {
            Object::Address(address) => self.addresses.get(address).is_some_and(Address::is_ours),
            _ => has_our_protocol(object),
        };
        marked
            || !self.inherited.is_empty() && self.inherited.contains(&object.name())
            || self.holders_of(object).any(|(_, entry)| entry.ours)
    }

    /// Whether an existing object must be removed when its owner does not hold it. That applies to all that we added,
    /// and to a virtual address from any source (a killed daemon, an administrator), because a BACKUP would reply for
    /// the MASTER. It also applies to a virtual route or rule with a private protocol number.
    pub(super) fn must_remove(&self, object: &Object, objects: &ObjectSet) -> bool {
        let Object::Address(address) = object else {
            return self.is_ours(object) || (!objects.is_static && has_private_protocol(object));
        };
        self.is_ours(object)
            || self.addresses.get(address).is_some() && !self.belongs_to_host(address, objects)
    }

    /// Whether an address that we did not add belongs to the machine: it is configured as static, or the machine would
    /// be unreachable without it, because the instance's interface has no other.
    fn belongs_to_host(&self, address: &Address, objects: &ObjectSet) -> bool {
        let interface = objects.interface.as_deref().and_then(|name| self.index_of(name));
        // A router needs no global IPv6 address of its own.
        let is_needed =
            interface == Some(address.ifindex) && (address.ip.is_ipv4() || objects.is_owner);
        objects.is_static || self.is_listed(address) || is_needed && self.is_only(address)
    }

    /// The entries of `static_ipaddress` for an interface. They may not be set yet.
    fn statics_of(&self, ifindex: u32) -> impl Iterator<Item = &Address> {
        let all = self.slots.get(&Owner::Static).into_iter().flat_map(|it| &it.objects.addresses);
        all.filter(move |it| it.device().and_then(|name| self.index_of(name)) == Some(ifindex))
            .map(|it| &it.kernel)
    }

    fn is_listed(&self, address: &Address) -> bool {
        self.statics_of(address.ifindex).any(|it| it.ip == address.ip)
    }

    /// Whether its interface has no address that could replace it. Virtual ones cannot, because they move. If there are
    /// only virtual ones, the first IPv4 address counts.
    fn is_only(&self, address: &Address) -> bool {
        // An owner's address is its real one in that subnet. `rp_filter` drops adverts from another subnet, so it would
        // remain a second MASTER.
        let owners = self.slots.values().filter(|it| it.objects.is_owner);
        let is_owned = address.ip.is_ipv4()
            && owners.flat_map(|it| &it.objects.addresses).any(|it| it.ip() == address.ip);
        let is_other = |it: &&Address| {
            it.ip != address.ip
                && can_replace(it, address)
                && (!is_owned || Network::new(it.ip, it.prefix_len).contains(&address.ip))
        };
        let is_permanent = |it: &Address| {
            let object = Object::Address(it.clone());
            !self.is_virtual(it.ip)
                && !self.is_ours(&object)
                && !self.removals.values().any(|removal| removal.object.same(&object))
        };
        (address.ip.is_ipv6() || self.is_first(address))
            && !self.addresses.of(address.ifindex).filter(is_other).any(is_permanent)
            && !self.statics_of(address.ifindex).any(|it| is_other(&it))
    }

    /// Whether a new address is added to an interface that so far had only a virtual address.
    pub(super) fn replaces_virtual(&self, new: &Address) -> bool {
        let first = || self.addresses.of(new.ifindex).find(|it| can_replace(new, it));
        !self.virtuals.is_empty()
            && !self.is_virtual(new.ip)
            && first().is_some_and(|it| self.is_virtual(it.ip) && !it.is_ours() && self.is_only(it))
    }

    /// Takes over the virtual addresses that others have set and that are not the machine's own: they are removed now,
    /// or when their router leaves MASTER.
    pub(crate) fn claim_virtual_addresses(&mut self) {
        let (mut idle, mut held) = (Vec::new(), Vec::new());
        for (&owner, slot) in self.slots.iter().filter(|(it, _)| matches!(it, Owner::Router(_))) {
            if !slot.held {
                idle.push(owner);
                continue;
            }
            for (index, entry) in
                slot.entries.iter().enumerate().filter(|(_, it)| it.set && !it.ours)
            {
                if matches!(&entry.object, Some(object @ Object::Address(_)) if self.must_remove(object, &slot.objects))
                {
                    held.push((owner, index));
                }
            }
        }
        for owner in idle {
            self.sweep_where(owner, |object| matches!(object, Object::Address(_)));
        }
        for (owner, index) in held {
            if let Some(entry) = self.entry_mut(owner, index) {
                (entry.set, entry.preexisting) = (false, false);
            }
            self.queue_add(owner, index);
        }
    }

    /// The virtual addresses that other programs have added, with any prefix, while no router holds them. Only links
    /// with neighbours count: a direct-routing real server has them on `lo`.
    pub(crate) fn strays(&self, owner: Owner) -> Vec<(IpAddr, &str)> {
        // Without marks, our own addresses with a pending removal look the same.
        if !self.removals.is_empty() {
            return Vec::new();
        }
        let slot = self.slots.get(&owner).filter(|it| !it.held);
        let Some(objects) = slot.map(|slot| &slot.objects) else { return Vec::new() };
        let is_stray = |existing: &Address| {
            !existing.is_ours()
                && !self.held.contains_key(&Key::of_address(existing))
                && !self.belongs_to_host(existing, objects)
        };
        let has_neighbours =
            |link: &&Link| !link.flags.intersects(LinkFlags::NOARP | LinkFlags::LOOPBACK);
        let mut found = Vec::new();
        for address in objects.addresses.iter().filter(|it| self.addresses.has(it.ip())) {
            let Some(device) = address.device().and_then(|name| self.link(name)) else { continue };
            for link in self.arp_links(device).filter(has_neighbours) {
                if self.addresses.with_any_prefix(link.index, address.ip()).any(is_stray) {
                    found.push((address.ip(), link.name.as_str()));
                }
            }
        }
        found
    }

    fn is_first(&self, address: &Address) -> bool {
        let first = self.addresses.of(address.ifindex).find(|it| can_replace(it, address));
        address.ip.is_ipv4() && first.is_some_and(|it| it.ip == address.ip)
    }

    /// Whether a virtual address is the machine's own, and may be the source of adverts: the first IPv4 address of an
    /// interface, if we have not added it and it is the only or a static one.
    fn is_host_address(&self, address: &Address) -> bool {
        self.is_first(address)
            && !self.is_ours(&Object::Address(address.clone()))
            && (self.is_listed(address) || self.is_only(address))
    }

    /// The address of an interface that adverts are sent from, unless the configuration names one.
    pub(crate) fn source_address(&self, interface: &str, family: Family) -> Option<IpAddr> {
        let all = self.addresses_of(interface);
        // A node that holds a virtual address drops adverts from it, so another address of its subnet is better. One
        // of another subnet is not: `rp_filter` may drop it, and BFD may have no route to it.
        let first = all.clone().find(|a| a.ip.is_ipv4());
        let listed = first.filter(|a| self.is_virtual(a.ip) && self.is_host_address(a));
        let better = listed.and_then(|listed| {
            let mut plain = all.clone().filter(|a| !self.is_virtual(a.ip));
            plain.find(|a| Network::new(a.ip, a.prefix_len).contains(&listed.ip))
        });
        better
            .into_iter()
            .chain(all.filter(|a| !self.is_virtual(a.ip) || self.is_host_address(a)))
            .filter(|a| !a.flags.contains(AddressFlags::DADFAILED))
            .map(|a| a.ip)
            .find(|ip| match family {
                Family::V4 => ip.is_ipv4(),
                Family::V6 => is_link_local(ip),
            })
    }

    /// Whether an address existed before an owner held it, or is static. It may be missing at the moment.
    pub(crate) fn counts_as_own(&self, ip: IpAddr) -> bool {
        self.slots.iter().any(|(owner, slot)| {
            slot.entries.iter().any(|entry| {
                (entry.preexisting || *owner == Owner::Static)
                    && matches!(&entry.object, Some(Object::Address(it)) if it.ip == ip)
            })
        })
    }

    /// Whether the event of an address is about one that we have added or removed.
    pub(crate) fn is_our_change(&self, address: &Address) -> bool {
        address.is_ours()
            || self.own_removals.contains_key(&Key::of_address(address))
            || self.is_ours(&Object::Address(address.clone()))
    }

    /// An object of ours was removed.
    pub(super) fn disown(&mut self, object: &Object) {
        if !self.inherited.is_empty() {
            self.unmarked_changed |= self.inherited.remove(&object.name());
        }
        self.unmarked_changed |= !self.is_marked(object);
    }

    /// An address was added or changed by any program.
    pub(super) fn mark_seen(&mut self, address: &Address) {
        if address.is_ours() {
            return;
        }
        for &(owner, index) in self.held.get(&Key::of_address(address)).into_iter().flatten() {
            let belongs_to_host = self.slots.get(&owner).is_some_and(|Slot { objects, .. }| {
                objects.may_belong_to_host() && self.belongs_to_host(address, objects)
            });
            let entry = self.slots.get_mut(&owner).and_then(|slot| slot.entries.get_mut(index));
            let Some(entry) = entry.filter(|entry| entry.ours) else { continue };
            // The machine's network configuration has taken over its own address. A virtual address stays ours even if
            // another program changes it.
            entry.preexisting = self.marks && belongs_to_host;
            entry.ours = !entry.preexisting;
            self.unmarked_changed = true;
        }
    }
}

/// Whether the machine can use `other` in place of `address`: it has the same family, and reaches as far.
fn can_replace(other: &Address, address: &Address) -> bool {
    match address.ip {
        IpAddr::V4(_) => other.ip.is_ipv4() && other.scope <= address.scope,
        IpAddr::V6(_) => {
            other.ip.is_ipv6() && is_link_local(&other.ip) == is_link_local(&address.ip)
        }
    }
}

/// Whether it is a route or rule with a number that network managers and routing daemons (Babel, FRR) do not use. One
/// with `static` or `boot` may be the machine's.
fn has_private_protocol(object: &Object) -> bool {
    object.protocol().is_some_and(|it| !matches!(it, 0..=18 | 42 | 186..=198))
}

pub(super) fn has_our_protocol(object: &Object) -> bool {
    object.protocol() == Some(ROUTE_PROTO)
}
