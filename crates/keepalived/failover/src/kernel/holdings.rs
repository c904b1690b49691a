//! Desired objects of each owner, and the requests that add and remove them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use netlink::{Family, KERNEL_PROTO, Kernel, Link, LinkKind, Network};
use sorting::Arrange as _;
use vrrp::Time;

use super::addresses::Addresses;
use super::form::{Form, Key};
use super::goals::Goal;
use super::hops::Hops;
use super::repair::Budget;
use super::{KernelState, Owner};
use crate::plan::Holding;
use crate::report::What;
use crate::text;

/// An address, route or rule of an owner.
#[derive(Debug)]
pub(super) struct Piece {
    what: What,
    pub(super) text: String,
    /// Restore it when another program removes it.
    pub(super) tracked: bool,
    /// The netlink type as last added; `None` while its interface does not exist.
    pub(super) form: Option<Form>,
    /// It exists in the kernel.
    pub(super) set: bool,
    /// We added it (or may have, if the response was lost): it is removed when no owner needs it.
    pub(super) ours: bool,
    /// It existed before us and belongs to the machine. If it is removed it is restored, but it
    /// stays when we stop.
    pub(super) stood_before: bool,
    /// The machine removed its own IPv6 address, which had another prefix, and may be about to add it again. The value
    /// is whether the link was up at the last check.
    pub(super) left_to_ifup: Option<bool>,
    /// Another program removed it, and it is not tracked.
    pub(super) given_up: bool,
    /// It is an IPv6 route whose source address was gone: the kernel may have kept it without one.
    pub(super) lost_source: bool,
    /// For a route that leaves the interfaces to the kernel: the one chosen for each hop. Empty if unknown.
    pub(super) chosen: Vec<Option<u32>>,
    /// For an IPv6 route: its previous interface, which no longer leads to the gateway. The route may still be there.
    pub(super) former_way: Option<u32>,
    /// The request that adds it is queued.
    pub(super) asked: bool,
    pub(super) repaired: u32,
    /// The netlink port that last removed it, if the kernel reported one, and when.
    pub(super) removed: Option<(Option<u32>, Time)>,
    pub(super) budget: Budget,
    /// The last error, so that it is logged once.
    pub(super) complaint: Option<String>,
}

impl Piece {
    /// Whether it should be added and can be.
    pub(super) fn is_missing(&self) -> bool {
        self.form.is_some() && !self.set && !self.given_up
    }

    /// Whether it is an IPv4 address of the machine. `ifdown` removes the address before it sets the link down, so a
    /// restored one would survive, and `ifup` fails if it finds the address.
    pub(super) fn hinders_ifup(&self) -> bool {
        self.stood_before && matches!(&self.form, Some(Form::Address(it)) if it.ip.is_ipv4())
    }

    /// The interface that the kernel has chosen, if it is an IPv6 route of ours with one hop.
    pub(super) fn ipv6_way(&self) -> Option<u32> {
        match (&self.form, self.chosen.as_slice()) {
            (Some(Form::Route(route)), [way]) if self.ours && route.family() == Family::V6 => *way,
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
        let Some(way) = self.ipv6_way().filter(|_| self.set) else { return false };
        let Some(Form::Route(route)) = &self.form else { return false };
        let Some(gateway) = route.hops.first().and_then(|hop| hop.gateway) else { return false };
        let is_near = |it: &netlink::Address| {
            Network::new(it.peer.unwrap_or(it.ip), it.prefix_len).contains(&gateway)
        };
        let near = *moves.entry((way, gateway)).or_insert_with(|| {
            if addresses.of(way).any(is_near) {
                return None;
            }
            let near = addresses.all().find(|&it| is_near(it))?;
            let is_direct =
                |hop: &netlink::NextHop| hop.ifindex == Some(way) && hop.gateway.is_none();
            // The kernel's own subnet route may outlast the notification that its address was removed.
            let stays = kernel.route_to(gateway, way).is_some_and(|it| {
                it.protocol != KERNEL_PROTO
                    && it.destination.prefix >= near.prefix_len
                    && it.hops.iter().any(is_direct)
            });
            (!stays).then_some(near.ifindex)
        });
        let Some(near) = near else { return false };
        // A route through such a tunnel never fails by itself. A VMAC is no reason to leave a working interface.
        if links.get(&near).is_some_and(|it| it.kind != LinkKind::Macvlan) {
            self.former_way = Some(way);
            self.chosen.clear();
        }
        true
    }

    /// Whether it is one of our IPv6 routes for which the kernel chose a VMAC. Unlike an IPv4 route, it stays there
    /// when the addresses are removed, and a BACKUP would send from the virtual MAC.
    pub(super) fn may_stay_on_vmac(&self, links: &HashMap<u32, Link>) -> bool {
        let Some(Form::Route(route)) = &self.form else { return false };
        let is_vmac = |index| links.get(index).is_some_and(|it| it.kind == LinkKind::Macvlan);
        self.ours && route.family() == Family::V6 && self.chosen.iter().flatten().any(is_vmac)
    }
}

/// The desired objects of an owner.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) holding: Holding,
    pub(super) pieces: Vec<Piece>,
    pub(super) held: bool,
    /// Which hops its routes get.
    pub(super) hops: Hops,
}

impl Slot {
    fn new(holding: Holding) -> Self {
        let pieces = pieces(&holding);
        Self { holding, pieces, held: false, hops: Hops::default() }
    }

    /// The kernel has removed everything on that interface.
    pub(super) fn interface_gone(&mut self, index: u32) {
        for piece in &mut self.pieces {
            if piece.form.as_ref().is_some_and(|form| form.interface() == Some(index)) {
                (piece.set, piece.ours, piece.given_up) = (false, false, false);
            }
        }
    }
}

impl KernelState {
    /// Sets the desired objects of an owner. If it holds them now, the difference is applied.
    pub(crate) fn define(&mut self, owner: Owner, holding: Holding) {
        if self.slots.get(&owner).is_some_and(|slot| slot.holding == holding) {
            return;
        }
        self.unlist(owner);
        // Queued requests belong to the old list; objects that they would have added are added
        // below.
        self.stop_asking(owner);
        let hops = self.slots.get(&owner).map(|slot| slot.hops).unwrap_or_default();
        let old = self.slots.insert(owner, Slot { hops, ..Slot::new(holding) });
        let Some(mut old) = old.filter(|old| old.held) else { return };
        self.redefined = true;
        self.moved = true;
        self.resolve(owner);
        let mut additions = Vec::new();
        if let Some(slot) = self.slots.get_mut(&owner) {
            slot.held = true;
            // An address of the machine becomes a virtual one if the router is no longer its owner.
            let of_the_machine = slot.holding.may_be_the_machines();
            let is_settled = |it: &Piece| !it.is_missing() && (of_the_machine || !it.stood_before);
            let mut places: HashMap<Key, Vec<usize>> = HashMap::new();
            for (index, piece) in old.pieces.iter().enumerate() {
                if let Some(form) = &piece.form {
                    places.entry(form.key()).or_default().push(index);
                }
            }
            for (index, piece) in slot.pieces.iter_mut().enumerate() {
                let Some(form) = &piece.form else { continue };
                // Routes to one destination share a key, and so do rules of one priority.
                let alike = places.get(&form.key()).map_or(&[][..], Vec::as_slice);
                let equal = alike.iter().rfind(|&&place| old.pieces[place].form == piece.form);
                let known = equal.or(alike.last()).and_then(|&place| old.pieces.get_mut(place));
                let known = known.and_then(|known| known.form.clone().map(|form| (known, form)));
                match known {
                    // Objects in both lists stay untouched.
                    Some((known, old)) if old == *form && is_settled(known) => {
                        known.form = None;
                        piece.set = known.set;
                        piece.ours = known.ours;
                        piece.stood_before = known.stood_before;
                        piece.given_up = known.given_up && !piece.tracked;
                        piece.chosen = std::mem::take(&mut known.chosen);
                        piece.repaired = known.repaired;
                        piece.budget = known.budget;
                    }
                    known => {
                        piece.lost_source = known.as_ref().is_some_and(|(it, _)| it.lost_source);
                        let old = known.filter(|(known, old)| known.ours && old.same(form));
                        piece.ours = old.is_some();
                        piece.former_way = old.as_ref().and_then(|(it, _)| it.former_way);
                        let lost = old.and_then(|(_, old)| form.interrupts(&old));
                        self.lost.extend(lost.map(|ip| (owner, ip)));
                        additions.push((index, form.clone()));
                    }
                }
            }
        }
        self.list(owner);
        // An IPv4 address can exist with two prefixes: add the new one before removing the old one,
        // so that the address never disappears. This is not possible for other objects.
        let (first, later) = additions
            .into_iter()
            .partition::<Vec<_>, _>(|(_, form)| matches!(form, Form::Address(a) if a.ip.is_ipv4()));
        let mut removals = Vec::new();
        for piece in old.pieces.into_iter().filter(|piece| piece.ours) {
            let Some(form) = piece.form else { continue };
            if !self.transfer(&form) {
                removals.push((piece.text, form));
            }
        }
        for (_, form) in removals.iter().filter(|_| owner == Owner::Static) {
            self.let_a_static_first(form);
        }
        let leaving: HashSet<Key> = removals.iter().map(|(_, form)| form.key()).collect();
        let (late, early) =
            first.into_iter().partition::<Vec<_>, _>(|(_, form)| leaving.contains(&form.key()));
        for (index, _) in early {
            self.ask(owner, index);
        }
        for (text, form) in removals {
            self.remove(owner, text, form);
        }
        for (index, _) in late.into_iter().chain(later) {
            self.ask(owner, index);
        }
    }

    /// Removes an owner and its objects.
    pub(crate) fn forget(&mut self, owner: Owner) {
        self.withdraw(owner);
        self.slots.remove(&owner);
    }

    /// Adds the owner's objects to the kernel.
    pub(crate) fn hold(&mut self, owner: Owner) {
        self.unlist(owner);
        self.resolve(owner);
        let Some(slot) = self.slots.get_mut(&owner) else { return };
        slot.held = true;
        self.moved = true;
        for piece in &mut slot.pieces {
            piece.budget = Budget::default();
            piece.given_up = false;
            // An earlier process may have added it.
            if let Some(Form::Address(address)) = &piece.form
                && self.addresses.is_set(address)
            {
                (piece.set, piece.ours) = (true, true);
            }
            if let Some(form @ Form::Route(route)) = &piece.form {
                piece.lost_source |=
                    route.prefsrc.is_some_and(|ip| ip.is_ipv6() && !self.addresses.has(ip));
                if !self.inherited_ways.is_empty()
                    && let Some(chosen) = self.inherited_ways.get(&form.name())
                {
                    piece.chosen.clone_from(chosen);
                }
            }
        }
        let count = slot.pieces.len();
        self.held.reserve(count);
        self.queue.reserve(count);
        self.list(owner);
        for index in 0..count {
            self.ask(owner, index);
        }
    }

    /// Removes the owner's objects from the kernel.
    pub(crate) fn withdraw(&mut self, owner: Owner) {
        self.unlist(owner);
        // Additions that are still queued must not be sent after the removal.
        self.stop_asking(owner);
        let Some(slot) = self.slots.get_mut(&owner) else { return };
        self.moved |= std::mem::take(&mut slot.held);
        slot.hops = Hops::default();
        let mut gone = Vec::new();
        for piece in &mut slot.pieces {
            (piece.set, piece.former_way) = (false, None);
            piece.chosen.clear();
            if std::mem::take(&mut piece.ours)
                && let Some(form) = &piece.form
            {
                gone.push((piece.text.clone(), form.clone()));
            }
        }
        for (text, form) in in_order_of_removal(gone) {
            self.remove_unless_shared(owner, text, form);
        }
    }

    /// Removes the objects of an owner that does not hold them: leftovers of an earlier process.
    pub(crate) fn sweep(&mut self, owner: Owner) {
        self.sweep_where(owner, |_| true);
    }

    pub(super) fn sweep_where(&mut self, owner: Owner, is_wanted: fn(&Form) -> bool) {
        self.resolve(owner);
        let Some(slot) = self.slots.get(&owner).filter(|slot| !slot.held) else { return };
        let mut found = Vec::new();
        for piece in &slot.pieces {
            let Some(form) = piece.form.as_ref().filter(|it| is_wanted(it)) else { continue };
            let left = match form {
                Form::Address(a) => {
                    self.addresses.get(a).is_some() && self.must_go(form, &slot.holding)
                }
                // Deleting a missing route or rule only costs a refused request.
                Form::Route(..) | Form::Rule(_) => self.must_go(form, &slot.holding),
            };
            if left && self.places_of(form).next().is_none() {
                found.push((piece.text.clone(), form.clone()));
            }
        }
        for (text, form) in in_order_of_removal(found) {
            self.remove(owner, text, form);
        }
    }

    /// After interfaces have changed, adds the missing or changed objects of the owners that `concerns` selects.
    pub(super) fn look_up_interfaces(&mut self, concerns: impl Fn(&Holding) -> bool) {
        let held = self.slots.iter().filter(|(_, slot)| slot.held && concerns(&slot.holding));
        let held: Vec<_> = held.map(|(owner, slot)| (*owner, slot.pieces.len())).collect();
        for (owner, count) in held {
            self.unlist(owner);
            self.resolve(owner);
            self.list(owner);
            for index in 0..count {
                // Refused requests have their own retry time.
                if !self.goals.is_unmet(Goal::Present(owner, index)) {
                    self.ask(owner, index);
                }
            }
        }
    }

    // ---- index of held objects --------------------------------------------------------------

    pub(super) fn piece_mut(&mut self, owner: Owner, index: usize) -> Option<&mut Piece> {
        self.slots.get_mut(&owner)?.pieces.get_mut(index)
    }

    /// The entries of all owners that hold this object.
    pub(super) fn places_of<'a>(
        &'a self,
        form: &'a Form,
    ) -> impl Iterator<Item = ((Owner, usize), &'a Piece)> {
        self.held.get(&form.key()).into_iter().flatten().filter_map(move |&(owner, index)| {
            let piece = self.slots.get(&owner)?.pieces.get(index)?;
            piece.form.as_ref()?.same(form).then_some(((owner, index), piece))
        })
    }

    /// Transfers an object to other owners that need exactly the same. `false` if there are none.
    pub(super) fn transfer(&mut self, form: &Form) -> bool {
        let heirs: Vec<_> = self
            .places_of(form)
            .filter(|(_, piece)| piece.form.as_ref().is_some_and(|it| !it.needs_removal_of(form)))
            .map(|(place, _)| place)
            .collect();
        for &(owner, index) in &heirs {
            if let Some(piece) = self.piece_mut(owner, index) {
                piece.ours = true;
            }
        }
        !heirs.is_empty()
    }

    /// Removes an object unless other owners need it.
    fn remove_unless_shared(&mut self, owner: Owner, text: String, form: Form) {
        if !self.transfer(&form) {
            self.remove(owner, text, form);
        }
    }

    fn list(&mut self, owner: Owner) {
        let Some(slot) = self.slots.get(&owner).filter(|slot| slot.held) else { return };
        for (index, piece) in slot.pieces.iter().enumerate() {
            if let Some(form) = &piece.form {
                self.held.entry(form.key()).or_default().push((owner, index));
            }
        }
        self.check_duplicates |= !self.duplicates.is_empty();
    }

    fn unlist(&mut self, owner: Owner) {
        let Some(slot) = self.slots.get(&owner).filter(|slot| slot.held) else { return };
        for form in slot.pieces.iter().filter_map(|piece| piece.form.as_ref()) {
            let key = form.key();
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
        let holding = &slot.holding;
        let (mut addresses, mut routes, mut rules) =
            (holding.addresses.iter(), holding.routes.iter(), holding.rules.iter());
        for (index, piece) in slot.pieces.iter_mut().enumerate() {
            let form = match piece.what {
                What::Address => addresses.next().and_then(|address| {
                    let (ifindex, kernel) = (index_of(address.device()?)?, address.kernel.clone());
                    Some(Form::Address(netlink::Address { ifindex, ..kernel }))
                }),
                What::Route => {
                    let route = routes.next().and_then(|it| it.resolve(&index_of, &table_of));
                    route.map(|it| Form::Route(slot.hops.of(it, links, &self.addresses)))
                }
                What::Rule => rules.next().map(|rule| Form::Rule(rule.normalised())),
            };
            if form != piece.form {
                let old = std::mem::replace(&mut piece.form, form);
                (piece.set, piece.given_up) = (false, false);
                piece.chosen.clear();
                if std::mem::take(&mut piece.asked)
                    || self.goals.is_unmet(Goal::Present(owner, index))
                {
                    obsolete.insert(Goal::Present(owner, index));
                }
                if std::mem::take(&mut piece.ours) {
                    stray.extend(old.map(|form| (piece.text.clone(), form)));
                }
            }
        }
        if !obsolete.is_empty() {
            self.drop_requests(&obsolete);
        }
        for (text, form) in stray {
            self.remove_unless_shared(owner, text, form);
        }
    }

    // ---- queries ----------------------------------------------------------------------------

    /// Whether an object exists in the kernel, and how often it was restored.
    pub(crate) fn state_of(&self, owner: Owner, what: What, index: usize) -> (bool, u32) {
        let Some(slot) = self.slots.get(&owner) else { return (false, 0) };
        let (addresses, routes) = (slot.holding.addresses.len(), slot.holding.routes.len());
        let place = match what {
            What::Address => index,
            What::Route => addresses + index,
            What::Rule => addresses + routes + index,
        };
        slot.pieces.get(place).map_or((false, 0), |piece| (piece.set, piece.repaired))
    }

    /// Missing static objects, which belong to no instance, with the kernel's error if any.
    pub(crate) fn missing_statics(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let slot = self.slots.get(&Owner::Static).filter(|slot| slot.held);
        slot.into_iter()
            .flat_map(|slot| &slot.pieces)
            .filter(|piece| !piece.set && !piece.given_up)
            .map(|piece| (piece.text.as_str(), piece.complaint.as_deref()))
    }

    /// The addresses that routers with `no_accept` hold, and those of any router whose removal is pending.
    pub(crate) fn addresses_to_close(&self) -> HashSet<IpAddr> {
        let is_router = |owner: &Owner| matches!(owner, Owner::Router(_));
        let held = self.slots.values().filter(|slot| slot.held && slot.holding.is_closed);
        let held = held.flat_map(|slot| &slot.holding.addresses).map(|it| it.kernel.ip);
        let leaving = self.removals.values().filter_map(|removal| match &removal.form {
            Form::Address(address) if is_router(&removal.owner) => Some(address.ip),
            _ => None,
        });
        held.chain(leaving).collect()
    }

    /// Whether [`Self::addresses_to_close`] may have changed since the last call.
    pub(crate) fn addresses_moved(&mut self) -> bool {
        let left = !self.is_sending() && std::mem::take(&mut self.left);
        std::mem::take(&mut self.moved) || left
    }

    /// The addresses that the machine would no longer have after [`Self::withdraw`]. That excludes those that another
    /// owner holds, that were there before, or that another interface has too.
    pub(crate) fn leaving_addresses(&self, owner: Owner) -> Vec<IpAddr> {
        let mut removed = BTreeMap::<IpAddr, u32>::new();
        for piece in self.slots.get(&owner).into_iter().flat_map(|slot| &slot.pieces) {
            if let Some(form @ Form::Address(address)) = &piece.form
                && piece.ours
                && self.places_of(form).all(|((holder, _), _)| holder == owner)
            {
                *removed.entry(address.ip).or_default() += 1;
            }
        }
        removed.retain(|ip, count| self.addresses.count(*ip) <= *count);
        removed.into_keys().collect()
    }

    /// The addresses that an owner holds.
    pub(crate) fn held_addresses(&self, owner: Owner) -> impl Iterator<Item = &netlink::Address> {
        self.slots
            .get(&owner)
            .filter(|slot| slot.held)
            .into_iter()
            .flat_map(|slot| &slot.pieces)
            .filter_map(|piece| match &piece.form {
                Some(Form::Address(address)) => Some(address),
                _ => None,
            })
    }
}

fn pieces(holding: &Holding) -> Vec<Piece> {
    let piece = |what, text, tracked| Piece {
        what,
        text,
        tracked,
        form: None,
        set: false,
        ours: false,
        stood_before: false,
        left_to_ifup: None,
        given_up: false,
        lost_source: false,
        chosen: Vec::new(),
        former_way: None,
        asked: false,
        repaired: 0,
        removed: None,
        budget: Budget::default(),
        complaint: None,
    };
    let addresses =
        holding.addresses.iter().map(|a| piece(What::Address, text::address(a), !a.no_track));
    let routes = holding.routes.iter().map(|r| piece(What::Route, text::route(r), !r.no_track));
    let rules = holding.rules.iter().map(|r| piece(What::Rule, text::rule(r), !r.no_track));
    addresses.chain(routes).chain(rules).collect()
}

/// Takes objects in the order of their addition. Rules and routes go first, because they depend on the addresses.
/// A narrow rule goes before a wide one, for which the kernel could take it.
fn in_order_of_removal(mut objects: Vec<(String, Form)>) -> Vec<(String, Form)> {
    objects.reverse();
    objects.arrange_by_key(|(_, form)| match form {
        Form::Rule(rule) => Reverse(rule.details()),
        _ => Reverse(0),
    });
    objects
}
