//! Desired objects of each owner, and the requests that add and remove them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use netlink::{Family, KERNEL_PROTO, Kernel, Link, LinkKind, Network};
use sorting::Arrange as _;
use vrrp::Time;

use super::addresses::Addresses;
use super::goals::Goal;
use super::hops::Hops;
use super::object::{Key, Object};
use super::repair::Budget;
use super::{KernelState, ObjectKind, ObjectSet, Owner, text};

/// An address, route or rule of an owner.
#[derive(Debug, Default)]
pub(super) struct Entry {
    kind: ObjectKind,
    pub(super) text: String,
    /// Restore it when another program removes it.
    pub(super) tracked: bool,
    /// The netlink type as last added; `None` while its interface does not exist.
    pub(super) object: Option<Object>,
    /// It exists in the kernel.
    pub(super) set: bool,
    /// We added it (or may have, if the response was lost): it is removed when no owner needs it.
    pub(super) ours: bool,
    /// It existed before us and belongs to the machine. If it is removed it is restored, but it stays when we stop.
    pub(super) preexisting: bool,
    /// The machine removed its own IPv6 address, which had another prefix, and may be about to add it again. The value
    /// is whether the link was up at the last check.
    pub(super) ifup_wait: Option<bool>,
    /// Another program removed it, and it is not tracked.
    pub(super) abandoned: bool,
    /// It is an IPv6 route whose source address was gone: the kernel may have kept it without one.
    pub(super) lost_source: bool,
    /// For a route that leaves the interfaces to the kernel: the one chosen for each hop. Empty if unknown.
    pub(super) chosen: Vec<Option<u32>>,
    /// For an IPv6 route: its previous interface, which no longer leads to the gateway. The route may still be there.
    pub(super) former_interface: Option<u32>,
    /// The request that adds it is queued.
    pub(super) is_queued: bool,
    pub(super) repaired: u32,
    /// The netlink port that last removed it, if the kernel reported one, and when.
    pub(super) removed: Option<(Option<u32>, Time)>,
    pub(super) budget: Budget,
    /// The last error, so that it is logged once.
    pub(super) last_error: Option<String>,
}

impl Entry {
    /// Whether it should be added and can be.
    pub(super) fn is_missing(&self) -> bool {
        self.object.is_some() && !self.set && !self.abandoned
    }

    /// Whether it is an IPv4 address of the machine. `ifdown` removes the address before it sets the link down, so a
    /// restored one would survive, and `ifup` fails if it finds the address.
    pub(super) fn blocks_ifup(&self) -> bool {
        self.preexisting && matches!(&self.object, Some(Object::Address(it)) if it.ip.is_ipv4())
    }

    /// The interface that the kernel has chosen, if it is an IPv6 route of ours with one hop.
    pub(super) fn ipv6_interface(&self) -> Option<u32> {
        match (&self.object, self.chosen.as_slice()) {
            (Some(Object::Route(route)), [via]) if self.ours && route.family() == Family::V6 => {
                *via
            }
            _ => None,
        }
    }

    /// Whether it is an IPv6 route that must be requested again, because its gateway's subnet has moved to another
    /// interface. The route stays while no interface has the subnet, because the kernel would choose a tunnel with a
    /// default route. It also stays while a route no wider than that subnet puts the gateway on its current link.
    ///
    /// `moves` caches the new interface by current interface and gateway, because many routes share a few gateways.
    pub(super) fn follow_subnet(
        &mut self,
        kernel: &mut dyn Kernel,
        links: &HashMap<u32, Link>,
        addresses: &Addresses,
        moves: &mut HashMap<(u32, IpAddr), Option<u32>>,
    ) -> bool {
        let Some(via) = self.ipv6_interface().filter(|_| self.set) else { return false };
        let Some(Object::Route(route)) = &self.object else { return false };
        let Some(gateway) = route.hops.first().and_then(|hop| hop.gateway) else { return false };
        let is_near = |it: &netlink::Address| {
            Network::new(it.peer.unwrap_or(it.ip), it.prefix_len).contains(&gateway)
        };
        let near = *moves.entry((via, gateway)).or_insert_with(|| {
            if addresses.of(via).any(is_near) {
                return None;
            }
            let near = addresses.all().find(|&it| is_near(it))?;
            let is_direct =
                |hop: &netlink::NextHop| hop.ifindex == Some(via) && hop.gateway.is_none();
            // The kernel's own subnet route may outlast the notification that its address was removed.
            let stays = kernel.route_to(gateway, via).is_some_and(|it| {
                it.protocol != KERNEL_PROTO
                    && it.destination.prefix >= near.prefix_len
                    && it.hops.iter().any(is_direct)
            });
            (!stays).then_some(near.ifindex)
        });
        let Some(near) = near else { return false };
        // A route through such a tunnel never fails by itself. A VMAC is no reason to leave a working interface.
        if links.get(&near).is_some_and(|it| it.kind != LinkKind::Macvlan) {
            self.former_interface = Some(via);
            self.chosen.clear();
        }
        true
    }

    /// Whether it is one of our IPv6 routes for which the kernel chose a VMAC. Unlike an IPv4 route, it stays there
    /// when the addresses are removed, and a BACKUP would send from the virtual MAC.
    pub(super) fn may_stay_on_vmac(&self, links: &HashMap<u32, Link>) -> bool {
        let Some(Object::Route(route)) = &self.object else { return false };
        let is_vmac = |index| links.get(index).is_some_and(|it| it.kind == LinkKind::Macvlan);
        self.ours && route.family() == Family::V6 && self.chosen.iter().flatten().any(is_vmac)
    }
}

/// The desired objects of an owner.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) objects: ObjectSet,
    pub(super) entries: Vec<Entry>,
    pub(super) held: bool,
    /// Which hops its routes get.
    pub(super) hops: Hops,
}

impl Slot {
    fn new(objects: ObjectSet) -> Self {
        let entries = entries(&objects);
        Self { objects, entries, held: false, hops: Hops::default() }
    }

    /// The kernel has removed everything on that interface.
    pub(super) fn interface_gone(&mut self, index: u32) {
        for entry in &mut self.entries {
            if entry.object.as_ref().is_some_and(|object| object.interface() == Some(index)) {
                (entry.set, entry.ours, entry.abandoned) = (false, false, false);
            }
        }
    }
}

impl KernelState {
    /// Sets the desired objects of an owner. If it holds them now, the difference is applied.
    pub(crate) fn define(&mut self, owner: Owner, objects: ObjectSet) {
        if self.slots.get(&owner).is_some_and(|slot| slot.objects == objects) {
            return;
        }
        self.remove_from_index(owner);
        // Queued requests belong to the old list; objects that they would have added are added below.
        self.cancel_additions(owner);
        let hops = self.slots.get(&owner).map(|slot| slot.hops).unwrap_or_default();
        let old = self.slots.insert(owner, Slot { hops, ..Slot::new(objects) });
        let Some(mut old) = old.filter(|old| old.held) else { return };
        self.redefined = true;
        self.moved = true;
        self.resolve(owner);
        let mut additions = Vec::new();
        if let Some(slot) = self.slots.get_mut(&owner) {
            slot.held = true;
            // An address of the machine becomes a virtual one if the router is no longer its owner.
            let may_belong_to_host = slot.objects.may_belong_to_host();
            let is_settled =
                |it: &Entry| !it.is_missing() && (may_belong_to_host || !it.preexisting);
            let mut positions: HashMap<Key, Vec<usize>> = HashMap::new();
            for (index, entry) in old.entries.iter().enumerate() {
                if let Some(object) = &entry.object {
                    positions.entry(object.key()).or_default().push(index);
                }
            }
            for (index, entry) in slot.entries.iter_mut().enumerate() {
                let Some(object) = &entry.object else { continue };
                // Routes to one destination share a key, and so do rules of one priority.
                let similar = positions.get(&object.key()).map_or(&[][..], Vec::as_slice);
                let equal = similar.iter().rfind(|&&at| old.entries[at].object == entry.object);
                let known = equal.or(similar.last()).and_then(|&at| old.entries.get_mut(at));
                let known = known.and_then(|it| it.object.clone().map(|object| (it, object)));
                match known {
                    // Objects in both lists stay untouched.
                    Some((known, old)) if old == *object && is_settled(known) => {
                        known.object = None;
                        entry.set = known.set;
                        entry.ours = known.ours;
                        entry.preexisting = known.preexisting;
                        entry.abandoned = known.abandoned && !entry.tracked;
                        entry.chosen = std::mem::take(&mut known.chosen);
                        entry.repaired = known.repaired;
                        entry.budget = known.budget;
                    }
                    known => {
                        entry.lost_source = known.as_ref().is_some_and(|(it, _)| it.lost_source);
                        let old = known.filter(|(known, old)| known.ours && old.same(object));
                        entry.ours = old.is_some();
                        entry.former_interface =
                            old.as_ref().and_then(|(it, _)| it.former_interface);
                        let lost = old.and_then(|(_, old)| object.interrupts(&old));
                        self.lost.extend(lost.map(|ip| (owner, ip)));
                        additions.push((index, object.clone()));
                    }
                }
            }
        }
        self.add_to_index(owner);
        // An IPv4 address can exist with two prefixes: add the new one before removing the old one,
        // so that the address never disappears. This is not possible for other objects.
        let (first, later) = additions.into_iter().partition::<Vec<_>, _>(
            |(_, object)| matches!(object, Object::Address(a) if a.ip.is_ipv4()),
        );
        let mut removals = Vec::new();
        for entry in old.entries.into_iter().filter(|entry| entry.ours) {
            let Some(object) = entry.object else { continue };
            if !self.transfer(&object) {
                removals.push((entry.text, object));
            }
        }
        for (_, object) in removals.iter().filter(|_| owner == Owner::Static) {
            self.move_behind_static(object);
        }
        let leaving: HashSet<Key> = removals.iter().map(|(_, object)| object.key()).collect();
        let (late, early) =
            first.into_iter().partition::<Vec<_>, _>(|(_, object)| leaving.contains(&object.key()));
        for (index, _) in early {
            self.queue_add(owner, index);
        }
        for (text, object) in removals {
            self.remove(owner, text, object);
        }
        for (index, _) in late.into_iter().chain(later) {
            self.queue_add(owner, index);
        }
    }

    /// Removes an owner and its objects.
    pub(crate) fn forget(&mut self, owner: Owner) {
        self.withdraw(owner);
        self.slots.remove(&owner);
    }

    /// Adds the owner's objects to the kernel.
    pub(crate) fn hold(&mut self, owner: Owner) {
        self.remove_from_index(owner);
        self.resolve(owner);
        let Some(slot) = self.slots.get_mut(&owner) else { return };
        slot.held = true;
        self.moved = true;
        for entry in &mut slot.entries {
            entry.budget = Budget::default();
            entry.abandoned = false;
            // An earlier process may have added it.
            if let Some(Object::Address(address)) = &entry.object
                && self.addresses.is_set(address)
            {
                (entry.set, entry.ours) = (true, true);
            }
            if let Some(object @ Object::Route(route)) = &entry.object {
                entry.lost_source |=
                    route.prefsrc.is_some_and(|ip| ip.is_ipv6() && !self.addresses.has(ip));
                if !self.inherited_hops.is_empty()
                    && let Some(chosen) = self.inherited_hops.get(&object.name())
                {
                    entry.chosen.clone_from(chosen);
                }
            }
        }
        let count = slot.entries.len();
        self.held.reserve(count);
        self.queue.reserve(count);
        self.add_to_index(owner);
        for index in 0..count {
            self.queue_add(owner, index);
        }
    }

    /// Removes the owner's objects from the kernel.
    pub(crate) fn withdraw(&mut self, owner: Owner) {
        self.remove_from_index(owner);
        // Additions that are still queued must not be sent after the removal.
        self.cancel_additions(owner);
        let Some(slot) = self.slots.get_mut(&owner) else { return };
        self.moved |= std::mem::take(&mut slot.held);
        slot.hops = Hops::default();
        let mut gone = Vec::new();
        for entry in &mut slot.entries {
            (entry.set, entry.former_interface) = (false, None);
            entry.chosen.clear();
            if std::mem::take(&mut entry.ours)
                && let Some(object) = &entry.object
            {
                gone.push((entry.text.clone(), object.clone()));
            }
        }
        for (text, object) in in_order_of_removal(gone) {
            self.remove_unless_shared(owner, text, object);
        }
    }

    /// Removes the objects of an owner that does not hold them: leftovers of an earlier process.
    pub(crate) fn sweep(&mut self, owner: Owner) {
        self.sweep_where(owner, |_| true);
    }

    pub(super) fn sweep_where(&mut self, owner: Owner, is_wanted: fn(&Object) -> bool) {
        self.resolve(owner);
        let Some(slot) = self.slots.get(&owner).filter(|slot| !slot.held) else { return };
        let mut found = Vec::new();
        for entry in &slot.entries {
            let Some(object) = entry.object.as_ref().filter(|it| is_wanted(it)) else { continue };
            // Deleting a missing route or rule only costs a refused request.
            let may_exist =
                !matches!(object, Object::Address(it) if self.addresses.get(it).is_none());
            let is_unused = || self.holders_of(object).next().is_none();
            if may_exist && self.must_remove(object, &slot.objects) && is_unused() {
                found.push((entry.text.clone(), object.clone()));
            }
        }
        for (text, object) in in_order_of_removal(found) {
            self.remove(owner, text, object);
        }
    }

    /// After interfaces have changed, adds the missing or changed objects of the owners that `concerns` selects.
    pub(super) fn resolve_held(&mut self, concerns: impl Fn(&ObjectSet) -> bool) {
        let held = self.slots.iter().filter(|(_, slot)| slot.held && concerns(&slot.objects));
        let held: Vec<_> = held.map(|(owner, slot)| (*owner, slot.entries.len())).collect();
        for (owner, count) in held {
            self.remove_from_index(owner);
            self.resolve(owner);
            self.add_to_index(owner);
            for index in 0..count {
                // Refused requests have their own retry time.
                if !self.goals.is_unmet(Goal::Present(owner, index)) {
                    self.queue_add(owner, index);
                }
            }
        }
    }

    // ---- index of held objects --------------------------------------------------------------

    pub(super) fn entry(&self, owner: Owner, index: usize) -> Option<&Entry> {
        self.slots.get(&owner)?.entries.get(index)
    }

    pub(super) fn entry_mut(&mut self, owner: Owner, index: usize) -> Option<&mut Entry> {
        self.slots.get_mut(&owner)?.entries.get_mut(index)
    }

    /// The entries of all owners that hold this object.
    pub(super) fn holders_of<'a>(
        &'a self,
        object: &'a Object,
    ) -> impl Iterator<Item = ((Owner, usize), &'a Entry)> {
        self.held.get(&object.key()).into_iter().flatten().filter_map(move |&(owner, index)| {
            let entry = self.entry(owner, index)?;
            entry.object.as_ref()?.same(object).then_some(((owner, index), entry))
        })
    }

    /// Transfers an object to other owners that need exactly the same. `false` if there are none.
    pub(super) fn transfer(&mut self, object: &Object) -> bool {
        let fits = |it: &Entry| it.object.as_ref().is_some_and(|it| !it.needs_removal_of(object));
        let holders = self.holders_of(object).filter(|(_, entry)| fits(entry));
        let holders: Vec<_> = holders.map(|(position, _)| position).collect();
        for &(owner, index) in &holders {
            if let Some(entry) = self.entry_mut(owner, index) {
                entry.ours = true;
            }
        }
        !holders.is_empty()
    }

    /// Removes an object unless other owners need it.
    fn remove_unless_shared(&mut self, owner: Owner, text: String, object: Object) {
        if !self.transfer(&object) {
            self.remove(owner, text, object);
        }
    }

    fn add_to_index(&mut self, owner: Owner) {
        let Some(slot) = self.slots.get(&owner).filter(|slot| slot.held) else { return };
        for (index, entry) in slot.entries.iter().enumerate() {
            if let Some(object) = &entry.object {
                self.held.entry(object.key()).or_default().push((owner, index));
            }
        }
        self.check_duplicates |= !self.duplicates.is_empty();
    }

    fn remove_from_index(&mut self, owner: Owner) {
        let Some(slot) = self.slots.get(&owner).filter(|slot| slot.held) else { return };
        for object in slot.entries.iter().filter_map(|entry| entry.object.as_ref()) {
            let key = object.key();
            if let Some(list) = self.held.get_mut(&key) {
                list.retain(|(of, _)| *of != owner);
                if list.is_empty() {
                    self.held.remove(&key);
                }
            }
        }
    }

    /// Updates the interface indexes of an owner's objects. Objects on an interface that was
    /// renamed are removed from it.
    fn resolve(&mut self, owner: Owner) {
        let Some(slot) = self.slots.get_mut(&owner) else { return };
        let (mut stray, mut obsolete) = (Vec::new(), HashSet::new());
        let (names, links) = (&self.names, &self.links);
        let index_of = |name: &str| names.get(name).copied();
        let table_of = |vrf: &str| links.get(names.get(vrf)?)?.vrf_table();
        let objects = &slot.objects;
        let (mut addresses, mut routes, mut rules) =
            (objects.addresses.iter(), objects.routes.iter(), objects.rules.iter());
        for (index, entry) in slot.entries.iter_mut().enumerate() {
            let object = match entry.kind {
                ObjectKind::Address => addresses.next().and_then(|address| {
                    let (ifindex, kernel) = (index_of(address.device()?)?, address.kernel.clone());
                    Some(Object::Address(netlink::Address { ifindex, ..kernel }))
                }),
                ObjectKind::Route => {
                    let route = routes.next().and_then(|it| it.resolve(&index_of, &table_of));
                    route.map(|it| Object::Route(slot.hops.of(it, links, &self.addresses)))
                }
                ObjectKind::Rule => rules.next().map(|rule| Object::Rule(rule.normalised())),
            };
            if object != entry.object {
                let old = std::mem::replace(&mut entry.object, object);
                (entry.set, entry.abandoned) = (false, false);
                entry.chosen.clear();
                if std::mem::take(&mut entry.is_queued)
                    || self.goals.is_unmet(Goal::Present(owner, index))
                {
                    obsolete.insert(Goal::Present(owner, index));
                }
                if std::mem::take(&mut entry.ours) {
                    stray.extend(old.map(|object| (entry.text.clone(), object)));
                }
            }
        }
        if !obsolete.is_empty() {
            self.drop_requests(&obsolete);
        }
        for (text, object) in stray {
            self.remove_unless_shared(owner, text, object);
        }
    }

    // ---- queries ----------------------------------------------------------------------------

    /// Whether an object exists in the kernel, and how often it was restored.
    pub(crate) fn state_of(&self, owner: Owner, kind: ObjectKind, index: usize) -> (bool, u32) {
        let Some(slot) = self.slots.get(&owner) else { return (false, 0) };
        let (addresses, routes) = (slot.objects.addresses.len(), slot.objects.routes.len());
        let position = match kind {
            ObjectKind::Address => index,
            ObjectKind::Route => addresses + index,
            ObjectKind::Rule => addresses + routes + index,
        };
        slot.entries.get(position).map_or((false, 0), |entry| (entry.set, entry.repaired))
    }

    /// Missing static objects, which belong to no instance, with the kernel's error if any.
    pub(crate) fn missing_statics(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let slot = self.slots.get(&Owner::Static).filter(|slot| slot.held);
        slot.into_iter()
            .flat_map(|slot| &slot.entries)
            .filter(|entry| !entry.set && !entry.abandoned)
            .map(|entry| (entry.text.as_str(), entry.last_error.as_deref()))
    }

    /// The addresses that routers with `no_accept` hold, and those of any router whose removal is pending.
    pub(crate) fn blocked_addresses(&self) -> HashSet<IpAddr> {
        let is_router = |owner: &Owner| matches!(owner, Owner::Router(_));
        let held = self.slots.values().filter(|slot| slot.held && slot.objects.is_blocked);
        let held = held.flat_map(|slot| &slot.objects.addresses).map(|it| it.kernel.ip);
        let leaving = self.removals.values().filter_map(|removal| match &removal.object {
            Object::Address(address) if is_router(&removal.owner) => Some(address.ip),
            _ => None,
        });
        held.chain(leaving).collect()
    }

    /// Whether [`Self::blocked_addresses`] may have changed since the last call.
    pub(crate) fn take_blocked_changed(&mut self) -> bool {
        let left = !self.is_sending() && std::mem::take(&mut self.left);
        std::mem::take(&mut self.moved) || left
    }

    /// The addresses that the machine would no longer have after [`Self::withdraw`]. That excludes those that another
    /// owner holds, that were there before, or that another interface has too.
    pub(crate) fn leaving_addresses(&self, owner: Owner) -> Vec<IpAddr> {
        let mut removed = BTreeMap::<IpAddr, u32>::new();
        for entry in self.slots.get(&owner).into_iter().flat_map(|slot| &slot.entries) {
            if let Some(object @ Object::Address(address)) = &entry.object
                && entry.ours
                && self.holders_of(object).all(|((holder, _), _)| holder == owner)
            {
                *removed.entry(address.ip).or_default() += 1;
            }
        }
        removed.retain(|ip, count| self.addresses.count(*ip) <= *count);
        removed.into_keys().collect()
    }

    pub(crate) fn held_addresses(&self, owner: Owner) -> impl Iterator<Item = &netlink::Address> {
        let slot = self.slots.get(&owner).filter(|slot| slot.held);
        slot.into_iter().flat_map(|slot| &slot.entries).filter_map(|entry| match &entry.object {
            Some(Object::Address(address)) => Some(address),
            _ => None,
        })
    }
}

fn entries(objects: &ObjectSet) -> Vec<Entry> {
    let entry = |kind, text, tracked| Entry { kind, text, tracked, ..Entry::default() };
    let addresses =
        objects.addresses.iter().map(|a| entry(ObjectKind::Address, text::address(a), !a.no_track));
    let routes =
        objects.routes.iter().map(|r| entry(ObjectKind::Route, text::route(r), !r.no_track));
    let rules = objects.rules.iter().map(|r| entry(ObjectKind::Rule, text::rule(r), !r.no_track));
    addresses.chain(routes).chain(rules).collect()
}

/// Takes objects in the order of their addition. Rules and routes go first, because they depend on the addresses.
/// A narrow rule goes before a wide one, because the kernel could mistake the two.
fn in_order_of_removal(mut objects: Vec<(String, Object)>) -> Vec<(String, Object)> {
    objects.reverse();
    objects.arrange_by_key(|(_, object)| match object {
        Object::Rule(rule) => Reverse(rule.selector_count()),
        _ => Reverse(0),
    });
    objects
}
