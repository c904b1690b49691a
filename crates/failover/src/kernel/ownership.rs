//! Determines who added an object in the kernel. Objects that existed before us or were added by
//! others are never removed, except for virtual addresses, which only the MASTER may have,
//! whatever its priority is ([`KernelState::stays`] has the exceptions).
//!
//! Addresses carry our mark where the kernel supports it (since 5.18), routes and rules carry our
//! protocol number unless the configuration sets another. Objects without a mark are recorded in
//! the state store by [name](Form::name), for the next process.

use std::collections::BTreeSet;
use std::net::IpAddr;

use keepalived_conf::model::Address;
use netlink::{Link, LinkFlags, ROUTE_PROTO};

use super::form::{Form, Key};
use super::holdings::Slot;
use super::hops::is_link_local;
use super::{KernelState, Owner};
use crate::announce::speakers;
use crate::plan::Holding;

impl KernelState {
    /// Takes over the unmarked objects of an earlier process.
    pub(crate) fn inherit(&mut self, unmarked: &[String]) {
        self.inherited = Some(unmarked.iter().cloned().collect());
    }

    /// The unmarked objects that we have added, if they have changed since the last call.
    pub(crate) fn unmarked(&mut self) -> Option<Vec<String>> {
        if !std::mem::take(&mut self.unmarked_changed) {
            return None;
        }
        let pieces = self.slots.values().flat_map(|slot| &slot.pieces);
        let held = pieces.filter(|piece| piece.ours).filter_map(|piece| piece.form.as_ref());
        let leaving = self.removals.values().map(|removal| &removal.form);
        let names = held.chain(leaving).filter(|form| !self.tells_itself(form)).map(Form::name);
        let names: BTreeSet<String> =
            names.chain(self.inherited.iter().flatten().cloned()).collect();
        Some(names.into_iter().collect())
    }

    /// Whether the object itself shows that it is ours.
    pub(super) fn tells_itself(&self, form: &Form) -> bool {
        match form {
            Form::Address(address) => {
                self.marks && self.addresses.get(address).is_none_or(netlink::Address::is_ours)
            }
            _ => has_our_protocol(form),
        }
    }

    /// Whether we have added an existing object.
    pub(super) fn is_ours(&self, form: &Form) -> bool {
        let marked = match form {
            Form::Address(address) => {
                self.addresses.get(address).is_some_and(netlink::Address::is_ours)
            }
            _ => has_our_protocol(form),
        };
        marked
            || self.inherited.as_ref().is_some_and(|it| !it.is_empty() && it.contains(&form.name()))
            || self.places_of(form).any(|(_, piece)| piece.ours)
    }

    /// Whether an existing object is to go when its owner does not hold it: what we have added, and a virtual
    /// address, whoever has added it (a daemon that was killed, an administrator in need). With it a BACKUP
    /// would answer for the MASTER. Also a virtual route or rule with a private protocol number.
    pub(super) fn must_go(&self, form: &Form, holding: &Holding) -> bool {
        let Form::Address(address) = form else {
            return self.is_ours(form) || (!holding.is_static && has_private_protocol(form));
        };
        self.is_ours(form) || self.addresses.get(address).is_some() && !self.stays(address, holding)
    }

    /// Whether an address that we have not added belongs to the machine: the file lists it as a static one, or the
    /// machine would be cut off without it, because it is the primary address of the instance's interface.
    fn stays(&self, address: &netlink::Address, holding: &Holding) -> bool {
        let interface = holding.interface.as_deref().and_then(|name| self.index_of(name));
        let is_primary = || match address.ip {
            IpAddr::V4(_) => self.is_first(address),
            // IPv6 has no primary address, and a router needs no global one of its own.
            IpAddr::V6(_) => holding.is_owner && self.is_only_of_its_scope(address),
        };
        let statics = self.slots.get(&Owner::Static).map(|slot| &slot.holding.addresses);
        let is_listed = |it: &Address| {
            it.ip() == address.ip
                && it.device().and_then(|name| self.index_of(name)) == Some(address.ifindex)
        };
        holding.is_static
            || interface == Some(address.ifindex) && is_primary()
            || statics.is_some_and(|all| all.iter().any(is_listed))
    }

    /// Whether all IPv6 addresses of this scope on its interface are virtual ones.
    fn is_only_of_its_scope(&self, address: &netlink::Address) -> bool {
        let is_alike =
            |ip: &IpAddr| ip.is_ipv6() && is_link_local(ip) == is_link_local(&address.ip);
        let all = self.addresses.of(address.ifindex).map(|it| it.ip);
        all.filter(is_alike).all(|ip| ip == address.ip || self.is_virtual(ip))
    }

    /// The virtual addresses that others have set, with any prefix, while no router holds them. Only where neighbours
    /// ask for them: a real server of direct routing has them on `lo`.
    pub(crate) fn strays(&self, owner: Owner) -> Vec<(IpAddr, &str)> {
        // Without marks, ours that are about to go look the same.
        if !self.removals.is_empty() {
            return Vec::new();
        }
        let slot = self.slots.get(&owner).filter(|it| !it.held);
        let Some(holding) = slot.map(|slot| &slot.holding) else { return Vec::new() };
        let is_stray = |there: &netlink::Address| {
            !there.is_ours()
                && !self.held.contains_key(&Key::of_address(there))
                && !self.stays(there, holding)
        };
        let answers = |link: &&Link| !link.flags.intersects(LinkFlags::NOARP | LinkFlags::LOOPBACK);
        let mut found = Vec::new();
        for address in holding.addresses.iter().filter(|it| self.addresses.has(it.ip())) {
            let Some(device) = address.device().and_then(|name| self.link(name)) else { continue };
            for link in speakers(device, self).filter(answers) {
                if self.addresses.with_any_prefix(link.index, address.ip()).any(is_stray) {
                    found.push((address.ip(), link.name.as_str()));
                }
            }
        }
        found
    }

    fn is_first(&self, address: &netlink::Address) -> bool {
        let mut there = self.addresses.of(address.ifindex).map(|there| there.ip);
        address.ip.is_ipv4() && there.find(IpAddr::is_ipv4) == Some(address.ip)
    }

    /// Whether a virtual address is the machine's own, and may be the source of adverts: the first IPv4 address of an
    /// interface, if we have not added it.
    pub(crate) fn is_the_machines(&self, address: &netlink::Address) -> bool {
        self.is_first(address) && !self.is_ours(&Form::Address(address.clone()))
    }

    /// Whether an address stood there before an owner held it, or is a static one. It may be away at the moment.
    pub(crate) fn counts_as_own(&self, ip: IpAddr) -> bool {
        self.slots.iter().any(|(owner, slot)| {
            slot.pieces.iter().any(|piece| {
                (piece.stood_before || *owner == Owner::Static)
                    && matches!(&piece.form, Some(Form::Address(it)) if it.ip == ip)
            })
        })
    }

    /// Whether the event of an address is about one that we have added or removed.
    pub(crate) fn is_our_change(&self, address: &netlink::Address) -> bool {
        address.is_ours()
            || self.own_removals.contains_key(&Key::of_address(address))
            || self.is_ours(&Form::Address(address.clone()))
    }

    /// An object of ours was removed.
    pub(super) fn disown(&mut self, form: &Form) {
        if let Some(inherited) = self.inherited.as_mut().filter(|it| !it.is_empty()) {
            self.unmarked_changed |= inherited.remove(&form.name());
        }
        self.unmarked_changed |= !self.tells_itself(form);
    }

    /// An address was added or changed by anybody.
    pub(super) fn mark_seen(&mut self, address: &netlink::Address) {
        if address.is_ours() {
            return;
        }
        for &(owner, index) in self.held.get(&Key::of_address(address)).into_iter().flatten() {
            let stays = self.slots.get(&owner).is_some_and(|Slot { holding, .. }| {
                holding.may_be_the_machines() && self.stays(address, holding)
            });
            let piece = self.slots.get_mut(&owner).and_then(|slot| slot.pieces.get_mut(index));
            let Some(piece) = piece.filter(|piece| piece.ours) else { continue };
            // The machine's network configuration has taken over its own address. A virtual address
            // stays ours, whoever changes it.
            piece.stood_before = self.marks && stays;
            piece.ours = !piece.stood_before;
            self.unmarked_changed = true;
        }
    }
}

/// Whether it is a route or rule with a number that network managers and routing daemons (Babel, FRR) do not use. One with
/// `static` or `boot` may be the machine's.
fn has_private_protocol(form: &Form) -> bool {
    let protocol = match form {
        Form::Address(_) => return false,
        Form::Route(route) => route.protocol,
        Form::Rule(rule) => rule.protocol,
    };
    !matches!(protocol, 0..=18 | 42 | 186..=198)
}

pub(super) fn has_our_protocol(form: &Form) -> bool {
    match form {
        Form::Address(_) => false,
        Form::Route(route) => route.protocol == ROUTE_PROTO,
        Form::Rule(rule) => rule.protocol == ROUTE_PROTO,
    }
}
