//! Orders the IPv4 addresses of a subnet. The kernel uses the primary address as the source, and removes the
//! secondary ones along with it. The machine's own address must come before the virtual ones, or the next failover
//! would remove it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::{Address, AddressFlags, Link, LinkKind};
use vrrp::Time;

use super::desired::Entry;
use super::object::{Key, Object};
use super::{KernelState, Owner, is_on};

/// Maximum number of subnets whose primary address is remembered.
const MAX_PRIMARIES: usize = 4096;

/// An IPv4 subnet on an interface: its index, the network, the length of the prefix.
pub(super) type Subnet = (u32, u32, u8);

impl KernelState {
    /// Handles a new address of the machine: remembers it if it is primary, and marks its interface if it is secondary
    /// to ours.
    pub(super) fn note_order(&mut self, address: &Address) {
        let is_foreign = self.is_foreign(address);
        let is_listed = || {
            let object = Object::Address(address.clone());
            self.holders_of(&object).any(|(_, entry)| entry.preexisting)
                || self.is_static(address) && self.was_primary(address)
        };
        let Some(subnet) = subnet(address).filter(|_| is_foreign || is_listed()) else { return };
        if self.before(address).next().is_none() {
            if is_foreign
                && (self.primaries.len() < MAX_PRIMARIES || self.primaries.contains_key(&subnet))
            {
                self.primaries.insert(subnet, address.ip);
            }
        } else if self.ours_before(address).next().is_some() {
            self.misordered.insert(address.ifindex);
        }
    }

    /// Remembers a static primary address that another program removed. The kernel reports the secondary ones first, so
    /// they are restored before it. An address that was only promoted does not replace the remembered one.
    pub(super) fn note_static_primary(&mut self, address: &Address) {
        if self.is_static(address)
            && let Some(subnet) = subnet(address)
            && self.before(address).next().is_none()
        {
            self.primaries.entry(subnet).or_insert(address.ip);
        }
    }

    /// After another program removed an address, records whether a VMAC now has the only route to its subnet.
    pub(super) fn note_left_to_vmacs(&mut self, address: &Address) {
        if !self.on_vmacs_above(address).is_empty() && self.before(address).next().is_none() {
            self.left_to_vmacs.extend(subnet(address));
        }
    }

    /// If a new address restores its subnet's route, moves the routes of VMACs behind it: with `arp_filter`, the
    /// interface replies for the machine's address only while its route is the first.
    pub(super) fn move_vmacs_behind_parent(&mut self, address: &Address, now: Time) {
        if subnet(address).is_some_and(|it| self.left_to_vmacs.remove(&it)) {
            let above = self.on_vmacs_above(address);
            self.lost.extend(above.iter().map(|&((owner, _), ip)| (owner, ip)));
            self.keep_untracked_routes(|source| above.iter().any(|&(_, ip)| ip == source), now);
            self.readd(above.into_iter().map(|(position, _)| position).collect());
        }
    }

    /// Our addresses on the VMACs of this address's interface that create the same route, with their entries.
    fn on_vmacs_above(&self, address: &Address) -> Vec<((Owner, usize), IpAddr)> {
        let route = |it: &Address| {
            let (_, network, length) = subnet(it)?;
            (!it.flags.contains(AddressFlags::NOPREFIXROUTE))
                .then_some((network, length, it.metric))
        };
        let (Some(wanted), Some(parent)) = (route(address), self.link_at(address.ifindex)) else {
            return Vec::new();
        };
        // `is_on` treats the VMACs of one interface as being on each other.
        if self.is_virtual(address.ip) {
            return Vec::new();
        }
        let is_above = |link: &&Link| link.kind == LinkKind::Macvlan && is_on(link, parent);
        let above = self.links().filter(is_above).flat_map(|link| self.addresses.of(link.index));
        let near = above.filter(|it| it.ifindex != address.ifindex && route(it) == Some(wanted));
        near.filter_map(|it| Some((self.our_entry(it)?, it.ip))).collect()
    }

    /// Records an object that we are about to remove, if it is a primary address.
    pub(super) fn note_leaving(&mut self, object: &Object) {
        self.leaving_primaries.extend(self.primary_of(object));
    }

    /// A reload removes a static object. If another static address is to become primary, moves the virtual ones behind
    /// it: otherwise one of them would be promoted, and become the machine's source address.
    pub(super) fn move_behind_static(&mut self, object: &Object) {
        let Some((primary_subnet, _)) = self.primary_of(object) else { return };
        let is_near = |it: &&Address| subnet(it) == Some(primary_subnet);
        if self.held_addresses(Owner::Static).any(|it| is_near(&it)) {
            let belongs_to_host = |it: &Address| {
                self.is_foreign(it) || matches!(self.our_entry(it), Some((Owner::Static, _)))
            };
            // Those behind another address of the machine stay, because other programs' routes would be lost with them.
            let near = self.addresses.of(primary_subnet.0).filter(is_near).skip(1);
            let near = near.take_while(|it| !belongs_to_host(it));
            self.readd(near.filter_map(|it| self.our_entry(it)).collect());
        }
    }

    /// The subnet and the address, if this is a primary address.
    fn primary_of(&self, object: &Object) -> Option<(Subnet, IpAddr)> {
        let Object::Address(address) = object else { return None };
        let subnet = subnet(address)?;
        self.before(address).next().is_none().then_some((subnet, address.ip))
    }

    /// Interfaces that need `promote_secondaries`. Either an address of the machine was added after ours (a network
    /// restart, late DHCP, a new address), or a primary address is being removed and others must stay.
    pub(crate) fn take_misordered(&mut self) -> BTreeSet<u32> {
        let leaving = std::mem::take(&mut self.leaving_primaries);
        if !leaving.is_empty() {
            let stays = |key: &Key| {
                let &Key::Address(ifindex, ip, prefix_len) = key else { return None };
                let subnet = subnet(&Address::new(ifindex, ip, prefix_len))?;
                (*leaving.get(&subnet)? != ip).then_some(ifindex)
            };
            let foreign = self.addresses.all().filter(|it| self.is_foreign(it));
            let foreign: Vec<_> = foreign.map(Key::of_address).collect();
            self.misordered.extend(self.held.keys().chain(&foreign).filter_map(stays));
        }
        std::mem::take(&mut self.misordered)
    }

    /// If the machine's former primary address has returned behind ours, removes ours and adds them again behind it.
    /// Behind any other address ours stay in place, because routes that use them as the source would be lost. The
    /// interface must have `promote_secondaries`.
    pub(crate) fn move_behind_host_address(&mut self, ifindex: u32, now: Time) {
        // Without marks, another daemon's addresses look like the machine's, and both would reorder endlessly.
        if !self.marks {
            return;
        }
        let first = self.addresses.of(ifindex).filter(|it| self.was_primary(it));
        let own = first.filter(|it| self.is_foreign(it) || self.is_static(it));
        let (positions, leaving): (BTreeSet<_>, BTreeSet<_>) =
            own.flat_map(|address| self.ours_before(address)).unzip();
        self.keep_untracked_routes(|source| leaving.contains(&source), now);
        self.readd(positions);
    }

    /// Removes addresses, which are then added again behind the others.
    fn readd(&mut self, positions: BTreeSet<(Owner, usize)>) {
        for (owner, index) in positions {
            if let Some(Entry { text, object: Some(object), .. }) = self.entry(owner, index) {
                self.remove(owner, text.clone(), object.clone());
            }
        }
    }

    fn was_primary(&self, address: &Address) -> bool {
        subnet(address).is_some_and(|it| self.primaries.get(&it) == Some(&address.ip))
    }

    fn is_static(&self, address: &Address) -> bool {
        let positions = self.held.get(&Key::of_address(address));
        positions.is_some_and(|all| all.iter().any(|(owner, _)| *owner == Owner::Static))
    }

    fn is_foreign(&self, address: &Address) -> bool {
        !address.is_ours()
            && !self.is_virtual(address.ip)
            && !self.held.contains_key(&Key::of_address(address))
    }

    /// The addresses of its subnet that precede it.
    fn before<'a>(&'a self, address: &'a Address) -> impl Iterator<Item = &'a Address> {
        let before = self.addresses.of(address.ifindex).take_while(|it| it.ip != address.ip);
        let wanted = subnet(address);
        before.filter(move |it| wanted.is_some() && subnet(it) == wanted)
    }

    /// Our addresses at the start of its subnet, if they precede it, with their entries.
    fn ours_before<'a>(
        &'a self,
        address: &'a Address,
    ) -> impl Iterator<Item = ((Owner, usize), IpAddr)> + 'a {
        self.before(address).map_while(|it| Some((self.our_entry(it)?, it.ip)))
    }

    /// The entry for which we added an address.
    fn our_entry(&self, address: &Address) -> Option<(Owner, usize)> {
        let mut positions = self.held.get(&Key::of_address(address))?.iter().copied();
        positions.find(|&(owner, at)| self.entry(owner, at).is_some_and(|it| it.set && it.ours))
    }
}

/// The subnet within which the kernel orders primary and secondary addresses. A /32 has none, and other programs have
/// thousands of those.
fn subnet(address: &Address) -> Option<Subnet> {
    let IpAddr::V4(ip) = address.ip else { return None };
    let host_bits = 32_u32.checked_sub(address.prefix_len.into()).filter(|bits| *bits > 0)?;
    let network = ip.to_bits().checked_shr(host_bits).unwrap_or(0);
    Some((address.ifindex, network, address.prefix_len))
}
