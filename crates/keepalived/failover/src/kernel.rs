//! Manages addresses, routes and rules in the kernel: adds and removes those of each owner in
//! batches, and restores what others remove.
//!
//! | what | where |
//! |---|---|
//! | the mirror of the kernel's state | here |
//! | what a configuration gives to an owner | `object_set` |
//! | the desired state of each owner, and its difference from the kernel | `desired` |
//! | requests and responses | `sending` |
//! | pending changes and their retries | `goals` |
//! | restoring objects that other programs or the kernel remove | `repair` |
//! | who added an object | `ownership` |
//! | which address of a subnet is primary | `order` |
//! | IPv6 addresses that failed duplicate address detection | `dad` |
//! | which hops of a route can be used | `hops` |
//! | comparing objects | `object` |
//! | formatting objects | `text` |

mod addresses;
mod dad;
mod desired;
mod goals;
mod hops;
mod object;
mod object_set;
mod order;
mod ownership;
mod repair;
mod sending;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::net::IpAddr;

use netlink::{Address, AddressFlags, Kernel, KernelError, Link, LinkKind};
use vrrp::{RouterId, Time};

use self::addresses::Addresses;
use self::desired::Slot;
pub(crate) use self::goals::Goal;
use self::goals::Goals;
pub(crate) use self::hops::is_link_local;
use self::object::Key;
pub(crate) use self::object_set::{ObjectKind, ObjectSet};
use self::order::Subnet;
use self::repair::Disrupted;
pub(crate) use self::repair::{Budget, HopInterfaces};
use self::sending::{Job, Removal};

/// The holder of a set of addresses, routes and rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Owner {
    /// Held from start to stop.
    Static,
    /// The addresses of `announce_instance` blocks that are announced.
    Announced,
    /// Held while the router is MASTER.
    Router(RouterId),
}

/// An event to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KernelNotice {
    /// The kernel refused a request; it is retried.
    Refused { owner: Owner, text: String, error: String },
    /// A request that was refused before has succeeded.
    Added { owner: Owner, text: String },
    /// A held IPv6 address failed duplicate address detection, and was added again.
    Duplicate { owner: Owner, ip: IpAddr },
    /// A removal failed; it is retried.
    RemovalFailed { owner: Owner, text: String, error: String },
    /// Another program removed one of our objects; it is restored at once, or later if rate-limited (`slowed`). `by`:
    /// the netlink port of that program, if the kernel reports it.
    Removed { owner: Owner, text: String, times: u32, slowed: bool, by: Option<u32> },
}

/// The kernel's actual and desired state.
pub(crate) struct KernelState {
    kernel: Box<dyn Kernel>,
    links: HashMap<u32, Link>,
    names: HashMap<String, u32>,
    /// Names that the configuration gives to our interfaces, but that foreign interfaces have.
    foreign: HashSet<String>,
    addresses: Addresses,
    /// Ordered, static objects first: that decides a subnet's primary address, and which of two routes is used.
    slots: BTreeMap<Owner, Slot>,
    /// Held objects by key, with their owners.
    held: HashMap<Key, Vec<(Owner, usize)>>,
    /// Virtual addresses, which are never a source for adverts.
    virtuals: HashSet<IpAddr>,
    queue: VecDeque<Job>,
    /// Removals that are not confirmed.
    removals: BTreeMap<u64, Removal>,
    last_removal: u64,
    goals: Goals,
    /// The objects of a holding owner were redefined since the last batch.
    redefined: bool,
    /// The result of [`Self::blocked_addresses`] may have changed.
    moved: bool,
    /// That result may have lost addresses, which can wait for the last batch.
    left: bool,
    /// Interfaces were added, removed or renamed.
    renamed: bool,
    /// A route may get other hops: an address was added, or the kernel has refused some.
    hops_changed: bool,
    /// Changes that may have removed routes implicitly.
    disrupted: BTreeSet<Disrupted>,
    /// Interfaces on which an address of the machine is secondary to one of ours.
    misordered: BTreeSet<u32>,
    /// The machine's own primary addresses, including removed ones.
    primaries: HashMap<Subnet, IpAddr>,
    /// Primary addresses that we are about to remove.
    leaving_primaries: HashMap<Subnet, IpAddr>,
    /// Subnets that lost their primary address while a VMAC of the interface kept one.
    left_to_vmacs: HashSet<Subnet>,
    /// IPv6 addresses that have failed duplicate address detection. Some may be gone since.
    duplicates: HashMap<Key, Address>,
    /// A router may hold one of these now.
    check_duplicates: bool,
    /// A change that may allow failed requests to succeed.
    retry_now: bool,
    /// Our own removals whose netlink notification is still expected: number and time.
    own_removals: HashMap<Key, (u32, Time)>,
    notices: Vec<KernelNotice>,
    /// See [`Self::take_lost_addresses`].
    lost: Vec<(Owner, IpAddr)>,
    /// Whether the kernel stores who added an address (`IFA_PROTO`).
    marks: bool,
    /// Unmarked objects that an earlier process added.
    inherited: HashSet<String>,
    unmarked_changed: bool,
    /// The interfaces that the kernel had chosen for the routes of an earlier process.
    inherited_hops: HopInterfaces,
    chosen_changed: bool,
}

impl KernelState {
    /// Reads links and addresses.
    pub(crate) fn new(mut kernel: Box<dyn Kernel>) -> Result<Self, KernelError> {
        let links = kernel.links()?;
        let addresses = kernel.addresses()?;
        let mut out = Self {
            kernel,
            links: HashMap::new(),
            names: HashMap::new(),
            foreign: HashSet::new(),
            addresses: Addresses::default(),
            slots: BTreeMap::new(),
            held: HashMap::new(),
            virtuals: HashSet::new(),
            queue: VecDeque::new(),
            removals: BTreeMap::new(),
            last_removal: 0,
            goals: Goals::default(),
            redefined: false,
            moved: false,
            left: false,
            renamed: false,
            hops_changed: false,
            disrupted: BTreeSet::new(),
            misordered: BTreeSet::new(),
            primaries: HashMap::new(),
            leaving_primaries: HashMap::new(),
            left_to_vmacs: HashSet::new(),
            duplicates: HashMap::new(),
            check_duplicates: false,
            retry_now: false,
            own_removals: HashMap::new(),
            notices: Vec::new(),
            lost: Vec::new(),
            marks: false,
            inherited: HashSet::new(),
            unmarked_changed: false,
            inherited_hops: HopInterfaces::new(),
            chosen_changed: false,
        };
        for link in links {
            out.link_changed(link);
        }
        for address in addresses {
            out.address_added(address, Time::ZERO);
        }
        // No owner holds anything yet.
        (out.renamed, out.hops_changed) = (false, false);
        Ok(out)
    }

    /// Direct access to the kernel, for other requests.
    pub(crate) fn kernel(&mut self) -> &mut dyn Kernel {
        &mut *self.kernel
    }

    pub(crate) fn index_of(&self, name: &str) -> Option<u32> {
        self.names.get(name).copied().filter(|_| !self.foreign.contains(name))
    }

    /// Sets the names of foreign interfaces, which lookups ignore so that none of our addresses is added there.
    pub(crate) fn set_foreign(&mut self, names: HashSet<String>) {
        self.foreign = names;
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.values()
    }

    pub(crate) fn link(&self, name: &str) -> Option<&Link> {
        self.links.get(&self.index_of(name)?)
    }

    pub(crate) fn link_at(&self, index: u32) -> Option<&Link> {
        self.links.get(&index)
    }

    /// Whether an interface exists, is up and has a carrier.
    pub(crate) fn is_running(&self, name: &str) -> bool {
        self.link(name).is_some_and(Link::is_running)
    }

    /// The interfaces whose hardware addresses neighbours may have cached for the addresses of a link. Replies from a
    /// VMAC's address leave through its parent, whose ARP requests name that address as their sender.
    pub(crate) fn arp_links<'k>(&'k self, link: &'k Link) -> impl Iterator<Item = &'k Link> {
        let parent = link.parent.filter(|_| link.kind == LinkKind::Macvlan);
        std::iter::once(link).chain(parent.and_then(|index| self.link_at(index)))
    }

    /// Reads these interfaces, which we have just created. Others are left to the monitor: if a change were known
    /// before its event, the event would look redundant and be ignored.
    pub(crate) fn read_links(&mut self, names: &[&str]) -> Result<(), KernelError> {
        for name in names {
            if let Some(link) = self.kernel.link(name)? {
                self.link_changed(link);
            }
        }
        Ok(())
    }

    /// The addresses of an interface, in the kernel's order.
    pub(crate) fn addresses_of(&self, name: &str) -> impl Iterator<Item = &Address> + Clone {
        self.index_of(name).into_iter().flat_map(|index| self.addresses.of(index))
    }

    /// Whether any interface has this address.
    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        self.addresses.has(ip)
    }

    /// Whether the kernel accepts packets for this address that arrive on `interface`. It does not before duplicate
    /// address detection has succeeded, nor for an address of another VRF.
    pub(crate) fn receives_at(&self, ip: IpAddr, interface: Option<&str>) -> bool {
        let vrf = interface.and_then(|name| self.table_of(self.index_of(name)?));
        let is_ready = |it: &Address| {
            !it.flags.contains(AddressFlags::TENTATIVE)
                || it.flags.contains(AddressFlags::OPTIMISTIC)
        };
        // With the kernel's usual rules, an address outside all VRFs is reached from each.
        let is_reached =
            |it: &Address| vrf.zip(self.table_of(it.ifindex)).is_none_or(|(a, b)| a == b);
        self.has_address(ip)
            && (ip.is_ipv4() && vrf.is_none()
                || self.addresses.anywhere(ip).any(|it| is_ready(it) && is_reached(it)))
    }

    /// The table of the VRF that an interface is, or belongs to.
    pub(crate) fn table_of(&self, index: u32) -> Option<u32> {
        let link = self.link_at(index)?;
        link.vrf_table().or_else(|| self.link_at(link.master?)?.vrf_table())
    }

    /// Whether duplicate address detection for this address is under way. Without a carrier it does not start.
    pub(crate) fn is_verifying(&self, ip: IpAddr) -> bool {
        let running = self.links.iter().filter(|(_, link)| link.is_running());
        running.flat_map(|(&index, _)| self.addresses.with_any_prefix(index, ip)).any(|it| {
            it.flags.contains(AddressFlags::TENTATIVE)
                && !it.flags.contains(AddressFlags::DADFAILED)
        })
    }

    /// Whether this is a virtual address of the configuration.
    pub(crate) fn is_virtual(&self, ip: IpAddr) -> bool {
        self.virtuals.contains(&ip)
    }

    /// Replaces the virtual addresses with those of a new configuration.
    pub(crate) fn set_virtual(&mut self, addresses: impl Iterator<Item = IpAddr>) {
        self.virtuals = addresses.collect();
    }

    /// A link was added or changed. Returns its previous name if it was renamed.
    pub(crate) fn link_changed(&mut self, link: Link) -> Option<String> {
        let index = link.index;
        let old = self.links.get(&index);
        if old.is_some_and(|old| old.flags != link.flags) {
            self.disrupted.insert(Disrupted::link(index, &self.addresses));
        }
        self.renamed |= old.is_none_or(|old| old.name != link.name);
        self.retry_now = true;
        let renamed = old.map(|old| old.name.clone()).filter(|name| *name != link.name);
        if let Some(old) = &renamed
            && self.names.get(old) == Some(&index)
        {
            self.names.remove(old);
        }
        self.names.insert(link.name.clone(), index);
        self.links.insert(index, link);
        renamed
    }

    /// A link was removed. Returns its name.
    pub(crate) fn link_removed(&mut self, index: u32) -> Option<String> {
        let link = self.links.remove(&index)?;
        if self.names.get(&link.name) == Some(&index) {
            self.names.remove(&link.name);
        }
        self.renamed = true;
        self.disrupted.insert(Disrupted::link(index, &self.addresses));
        self.addresses.remove_link(index);
        self.primaries.retain(|(ifindex, ..), _| *ifindex != index);
        self.left_to_vmacs.retain(|(ifindex, ..)| *ifindex != index);
        self.own_removals.retain(|key, _| !matches!(key, Key::Address(i, ..) if *i == index));
        for slot in self.slots.values_mut() {
            slot.interface_gone(index);
        }
        Some(link.name)
    }

    /// An address was added.
    pub(crate) fn address_added(&mut self, address: Address, now: Time) {
        self.retry_now = true;
        self.marks |= address.proto != 0;
        // We have removed it since, and that notification follows.
        if self.expects_removal(Key::of_address(&address), now) {
            return;
        }
        self.hops_changed = true;
        if address.ip.is_ipv6() && !self.held.is_empty() && self.addresses.get(&address).is_none() {
            self.disrupted.insert(Disrupted::Subnets);
        }
        let replaces_virtual = self.replaces_virtual(&address);
        self.addresses.insert(address.clone());
        if replaces_virtual {
            self.claim_virtual_addresses();
        }
        self.mark_seen(&address);
        self.note_order(&address);
        self.note_dad(&address);
        self.move_vmacs_behind_parent(&address, now);
    }

    /// A route was added: failed requests may succeed now.
    pub(crate) fn route_added(&mut self, route: &netlink::Route) {
        self.retry_now = true;
        self.note_interfaces(route);
    }

    /// A rule was added: failed requests may succeed now.
    pub(crate) fn rule_added(&mut self) {
        self.retry_now = true;
    }

    /// Dumps links and addresses again after netlink events were lost, and restores what is missing.
    pub(crate) fn resync(&mut self, now: Time) -> Result<(), KernelError> {
        // Notifications of our own removals may have been lost.
        self.own_removals.clear();
        let links = self.kernel.links()?;
        let addresses = self.kernel.addresses()?;
        let existing: HashSet<u32> = links.iter().map(|link| link.index).collect();
        let gone: Vec<u32> = self.links.keys().filter(|i| !existing.contains(i)).copied().collect();
        for index in gone {
            self.link_removed(index);
        }
        for link in links {
            self.link_changed(link);
        }
        let existing: HashSet<_> =
            addresses.iter().map(|a| (a.ifindex, a.ip, a.prefix_len)).collect();
        // An IPv6 address that we have added is not known before its event, which may be among the lost ones.
        let held = self.slots.keys().flat_map(|&owner| self.held_addresses(owner));
        let unconfirmed = held.filter(|a| a.ip.is_ipv6() && self.addresses.get(a).is_none());
        let lost: Vec<_> = (self.addresses.all().chain(unconfirmed))
            .filter(|a| !existing.contains(&(a.ifindex, a.ip, a.prefix_len)))
            .cloned()
            .collect();
        self.addresses = Addresses::default();
        for address in addresses {
            self.address_added(address, now);
        }
        for address in lost {
            self.address_removed(&address, None, now);
        }
        self.disrupted.insert(Disrupted::Everything);
        Ok(())
    }

    pub(crate) fn take_notices(&mut self) -> Vec<KernelNotice> {
        std::mem::take(&mut self.notices)
    }
}

/// Whether an interface is attached where one created on `parent` would be.
pub(crate) fn is_on(link: &Link, parent: &Link) -> bool {
    // A macvlan that is created on a macvlan, as in a container, is attached to the parent of that macvlan.
    let lower = if parent.kind == link.kind { parent.parent } else { Some(parent.index) };
    link.parent == lower
}
