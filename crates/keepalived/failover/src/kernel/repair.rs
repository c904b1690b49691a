//! Restores what other programs remove: at once, or once a second if this happens repeatedly. Also
//! re-adds routes that the kernel may have removed without notification.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use netlink::{Address, Network, NextHop};
use vrrp::Time;

use super::addresses::Addresses;
use super::goals::Goal;
use super::hops::is_link_local;
use super::object::{Key, Object, is_exact_route, is_exact_rule, same_route};
use super::ownership::has_our_protocol;
use super::{KernelNotice, KernelState, Owner};

const BURST: u32 = 10;
/// Time after which one more repair is allowed.
const REFILL: Duration = Duration::from_secs(10);
/// Delay of a repair when the burst is used up, so that a conflict with another program does not cause high load.
const REPAIR_DELAY: Duration = Duration::from_secs(1);
/// `ip address flush` loops until no address is left. A second removal by the same program within this time is a flush.
const FLUSH_ROUND: Duration = Duration::from_millis(20);
/// How long the repair is delayed after a flush.
const FLUSH_DELAY: Duration = Duration::from_millis(200);
/// Pause between two parts of slow work.
const SLICE_PAUSE: Duration = Duration::from_millis(10);
/// Of the delayed repairs, one in this many is logged.
const LOG_EVERY: u32 = 60;
/// How long the notification of our own removal may take.
const NOTIFICATION_DELAY: Duration = Duration::from_secs(5);

/// The interface that the kernel has chosen for each hop, by the [name](Object::name) of the route.
pub(crate) type HopInterfaces = BTreeMap<String, Vec<Option<u32>>>;

/// Token bucket for repairs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    left: u32,
    filled: Time,
}

/// Causes of implicitly removed routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Disrupted {
    /// An interface was down, or has lost an IPv4 address.
    Interface(u32),
    /// An interface without a subnet was down, such as a container's. Routes whose gateway is in another interface's
    /// subnet are not affected and are not requested again: the kernel handles no request while it removes interfaces,
    /// and no advert would be sent meanwhile.
    Unaddressed(u32),
    /// An IPv6 address was added or removed. Routes stay on their interfaces, even if their gateways have moved.
    Subnets,
    /// The last copy of this address was removed.
    Source(IpAddr),
    /// Events were lost: rules may be missing too.
    Everything,
}

impl Disrupted {
    /// An interface has changed its state, or is gone.
    pub(super) fn link(index: u32, addresses: &Addresses) -> Self {
        match addresses.of(index).all(|address| is_link_local(&address.ip)) {
            true => Self::Unaddressed(index),
            false => Self::Interface(index),
        }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self { left: BURST, filled: Time::ZERO }
    }
}

impl Budget {
    /// Takes a token; `false` if there is none.
    pub(crate) fn take(&mut self, now: Time) -> bool {
        let fills = now.since(self.filled).as_secs() / REFILL.as_secs();
        if fills > 0 {
            self.left = u32::try_from(fills).unwrap_or(BURST).saturating_add(self.left);
            self.left = self.left.min(BURST);
            self.filled = now;
        }
        self.left.checked_sub(1).map(|left| self.left = left).is_some()
    }
}

impl KernelState {
    /// An address was removed, `by` this netlink port; restores it if we hold it.
    pub(crate) fn address_removed(&mut self, address: &Address, by: Option<u32>, now: Time) {
        // If it was added again since, this event is outdated.
        let key = Key::of_address(address);
        if !self.was_expected(key, now) {
            self.note_static_primary(address);
            self.note_left_to_vmacs(address);
            self.address_left(address.ifindex, address.ip, address.prefix_len);
            self.removed(key, by, now, |_| true);
        }
        if address.ip.is_ipv6() {
            self.restore_shadowed(address, now);
        }
    }

    /// An interface has an IPv6 address only once, whatever its prefix. So a removed one may have shadowed one of ours
    /// with another prefix, which the kernel refused as existing.
    fn restore_shadowed(&mut self, gone: &Address, now: Time) {
        let lengths = (0..=128_u8).filter(|length| *length != gone.prefix_len);
        let keys = lengths.map(|length| Key::Address(gone.ifindex, gone.ip, length));
        let mut positions: Vec<(Owner, usize)> =
            keys.filter_map(|key| self.held.get(&key)).flatten().copied().collect();
        positions.retain(|&(owner, index)| {
            self.entry_mut(owner, index).is_some_and(|it| it.set && it.tracked && !it.ours)
        });
        for (owner, index) in positions {
            self.lost.push((owner, gone.ip));
            if let Some(entry) = self.entry_mut(owner, index).filter(|it| it.preexisting) {
                (entry.set, entry.ifup_wait) = (false, Some(false));
                self.goals.postpone(Goal::Present(owner, index), now, REPAIR_DELAY);
            } else {
                self.request_again(vec![(owner, index)], now);
            }
        }
    }

    /// Whether the machine gets more time to add its own IPv6 address again: until the link is up at two checks in a
    /// row. Ours would block that, and lacks the subnet's route.
    fn extends_ifup_wait(&mut self, owner: Owner, index: usize) -> bool {
        let object = self.entry_mut(owner, index).and_then(|it| it.object.clone());
        let works = object.is_some_and(|object| self.is_link_up(&object));
        let last = self.entry_mut(owner, index).and_then(|it| it.ifup_wait.as_mut());
        last.is_some_and(|last| !(std::mem::replace(last, works) && works))
    }

    /// The held addresses that other programs removed, or that a reload added again, since the last call.
    pub(crate) fn take_lost_addresses(&mut self) -> Vec<(Owner, IpAddr)> {
        std::mem::take(&mut self.lost)
    }

    /// A route was removed; restores it if we hold it.
    pub(crate) fn route_removed(&mut self, route: &netlink::Route, by: Option<u32>, now: Time) {
        // It may have blocked one of ours.
        self.retry_now = true;
        let key = Key::of_route(route);
        if !self.was_expected(key, now) {
            let is_ours =
                |it: &Object| matches!(it, Object::Route(it) if is_exact_route(it, route));
            self.removed(key, by, now, is_ours);
            // The kernel reports no removal when a route is replaced: the removed route may have replaced ours.
            self.request_others_again(key, now);
        }
    }

    /// A rule was removed; restores it if we hold it.
    pub(crate) fn rule_removed(&mut self, rule: &netlink::Rule, by: Option<u32>, now: Time) {
        let key = Key::of_rule(rule);
        if !self.was_expected(key, now) {
            let is_ours = |it: &Object| matches!(it, Object::Rule(it) if is_exact_rule(it, rule));
            self.removed(key, by, now, is_ours);
            // Another program's removal may have been mistaken for our own.
            self.request_others_again(key, now);
        }
    }

    /// Registers a removal of our own, so that its notification is ignored.
    pub(super) fn expect_removal(&mut self, key: Key, now: Time) {
        let (count, at) = self.own_removals.entry(key).or_insert((0, now));
        *count += 1;
        *at = now;
    }

    /// Whether the notification of our own removal is still pending, so that current events are outdated.
    pub(super) fn expects_removal(&self, key: Key, now: Time) -> bool {
        self.own_removals.get(&key).is_some_and(|(_, at)| now.since(*at) < NOTIFICATION_DELAY)
    }

    fn was_expected(&mut self, key: Key, now: Time) -> bool {
        let fresh = self.expects_removal(key, now);
        let Some((count, _)) = self.own_removals.get_mut(&key) else { return false };
        *count -= 1;
        if !fresh || *count == 0 {
            self.own_removals.remove(&key);
        }
        fresh
    }

    /// Restores a removed object.
    fn removed(&mut self, key: Key, by: Option<u32>, now: Time, matches: impl Fn(&Object) -> bool) {
        let positions = self.held.get(&key).cloned().unwrap_or_default();
        for (owner, index) in positions {
            let Some(entry) = self.entry_mut(owner, index).filter(|it| it.set) else {
                continue;
            };
            let Some(object) = entry.object.clone().filter(&matches) else {
                continue;
            };
            entry.set = false;
            // We may have added it again since. A removal with our protocol number cannot affect other programs'
            // objects.
            entry.ours &= has_our_protocol(&object);
            if !entry.tracked {
                entry.abandoned = true;
                continue;
            }
            if let Object::Address(address) = &object {
                self.lost.push((owner, address.ip));
            }
            // Missing or inactive interfaces are reported elsewhere.
            if !self.is_link_up(&object) {
                self.goals.refused(Goal::Present(owner, index), now);
                continue;
            }
            let Some(entry) = self.entry_mut(owner, index) else { continue };
            entry.repaired += 1;
            let slowed = !entry.budget.take(now);
            let may_be_ifdown = entry.blocks_ifup();
            // The kernel never reports who removed an IPv6 address, so only the time decides.
            let is_ipv6 = matches!(&object, Object::Address(address) if address.ip.is_ipv6());
            let removal = (by.is_some() || is_ipv6).then_some((by, now));
            let before = std::mem::replace(&mut entry.removed, removal);
            let is_flushed = matches!(object, Object::Address(_))
                && before.is_some_and(|(port, at)| port == by && now.since(at) < FLUSH_ROUND);
            if !slowed || entry.repaired % LOG_EVERY == 0 || entry.repaired == BURST + 1 {
                let (text, times) = (entry.text.clone(), entry.repaired);
                self.notices.push(KernelNotice::Removed { owner, text, times, slowed, by });
            }
            if slowed || may_be_ifdown {
                self.goals.postpone(Goal::Present(owner, index), now, REPAIR_DELAY);
            } else if is_flushed {
                self.goals.postpone(Goal::Present(owner, index), now, FLUSH_DELAY);
            } else {
                self.queue_add(owner, index);
            }
        }
    }

    /// Whether the object's interface exists and is up.
    pub(super) fn is_link_up(&self, object: &Object) -> bool {
        object.interface().is_none_or(|index| {
            self.links.get(&index).is_some_and(|l| l.flags.contains(netlink::LinkFlags::UP))
        })
    }

    /// Whether it is the machine's own IPv4 address, and its link is down.
    fn waits_for_ifup(&self, owner: Owner, index: usize) -> bool {
        let entry = self.entry(owner, index).filter(|it| it.blocks_ifup());
        entry.and_then(|it| it.object.as_ref()).is_some_and(|object| !self.is_link_up(object))
    }

    // ---- routes that the kernel removes silently --------------------------------------------

    /// An address was removed, by any program. The kernel then also removes IPv4 routes with this source address, and
    /// with an interface's last IPv4 address all IPv4 routes on it.
    pub(super) fn address_left(&mut self, ifindex: u32, ip: IpAddr, prefix_len: u8) {
        self.addresses.remove(ifindex, ip, prefix_len);
        if !self.addresses.has(ip) {
            self.disrupted.insert(Disrupted::Source(ip));
        }
        // It may have been the last one although we know of others: we may have added those since.
        if ip.is_ipv4() {
            self.disrupted.insert(Disrupted::Interface(ifindex));
        } else if !is_link_local(&ip) {
            self.disrupted.insert(Disrupted::Subnets);
        }
    }

    /// Records the interfaces that the kernel chose for one of our routes. Later requests name them, because the kernel
    /// may prefer others by then (a VMAC that got an address), and would add a second route before the first.
    pub(super) fn note_interfaces(&mut self, reported: &netlink::Route) {
        let is_match = |ours: &netlink::Route| {
            ours.hops.iter().any(|hop| hop.ifindex.is_none())
                && (ours.protocol, ours.hops.len()) == (reported.protocol, reported.hops.len())
                && same_route(ours, reported)
        };
        for (owner, index) in self.held.get(&Key::of_route(reported)).cloned().unwrap_or_default() {
            if let Some(entry) = self.entry_mut(owner, index)
                && matches!(&entry.object, Some(Object::Route(ours)) if is_match(ours))
            {
                entry.chosen = reported.hops.iter().map(|hop| hop.ifindex).collect();
                self.chosen_changed = true;
            }
        }
    }

    /// Restores the interfaces that an earlier process recorded, for the routes that are held from the start.
    pub(crate) fn inherit_hop_interfaces(&mut self, interfaces: HopInterfaces) {
        self.chosen_changed = !interfaces.is_empty();
        self.inherited_hops = interfaces;
    }

    /// The results of [`Self::note_interfaces`] for the state store, if they have changed since the last call.
    pub(crate) fn take_hop_interfaces(&mut self) -> Option<HopInterfaces> {
        if !std::mem::take(&mut self.chosen_changed) {
            return None;
        }
        self.inherited_hops.clear();
        let entries = self.slots.values().flat_map(|slot| &slot.entries);
        let noted = entries.filter(|entry| !entry.chosen.is_empty());
        Some(noted.filter_map(|it| Some((it.object.as_ref()?.name(), it.chosen.clone()))).collect())
    }

    /// Requests the routes again that the kernel may have removed.
    fn restore_dropped_routes(&mut self, now: Time) {
        let disrupted = std::mem::take(&mut self.disrupted);
        let has_addressed = disrupted.iter().any(|it| matches!(it, Disrupted::Interface(_)));
        let has_unaddressed = disrupted.iter().any(|it| matches!(it, Disrupted::Unaddressed(_)));
        let subnets: Vec<Network> = (self.addresses.all().take_while(|_| has_unaddressed))
            .filter(|it| !is_link_local(&it.ip))
            .map(|it| Network::new(it.peer.unwrap_or(it.ip), it.prefix_len))
            .collect();
        let is_near = |gateway: IpAddr| subnets.iter().any(|subnet| subnet.contains(&gateway));
        let lost_interface = |hop: &NextHop| match hop.ifindex {
            Some(index) => {
                disrupted.contains(&Disrupted::Interface(index))
                    || disrupted.contains(&Disrupted::Unaddressed(index))
            }
            // The kernel has chosen the interface.
            None => has_addressed || has_unaddressed && !hop.gateway.is_some_and(is_near),
        };
        let everything = disrupted.contains(&Disrupted::Everything);
        let lost_source = |route: &netlink::Route| {
            route.prefsrc.filter(|ip| disrupted.contains(&Disrupted::Source(*ip)))
        };
        let may_be_gone = |object: &Object| match object {
            Object::Address(_) => false,
            Object::Rule(_) => everything,
            Object::Route(route) => {
                everything || route.hops.iter().any(lost_interface) || lost_source(route).is_some()
            }
        };
        let lost_ipv6 = disrupted.iter().any(|it| matches!(it, Disrupted::Source(IpAddr::V6(_))));
        let (mut uncertain, mut moves, kernel) = (Vec::new(), HashMap::new(), &mut *self.kernel);
        for (&owner, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.held) {
            let addresses = slot.objects.addresses.len();
            for (index, entry) in slot.entries.iter_mut().enumerate().skip(addresses) {
                if let Some(Object::Route(route)) = &entry.object {
                    entry.lost_source |= lost_source(route).is_some_and(|ip| ip.is_ipv6());
                }
                let may_be_stranded = lost_ipv6 && entry.may_stay_on_vmac(&self.links)
                    || disrupted.contains(&Disrupted::Subnets)
                        && entry.follow_subnet(kernel, &self.links, &self.addresses, &mut moves);
                if entry.set && (may_be_stranded || entry.object.as_ref().is_some_and(may_be_gone))
                {
                    uncertain.push((owner, index));
                }
            }
        }
        self.request_again(uncertain, now);
    }

    /// Call this before adding addresses again. The kernel removes the routes that use them as the source, and may
    /// report that. Routes with `no_track` must not be abandoned for this reason.
    pub(super) fn keep_untracked_routes(&mut self, is_leaving: impl Fn(IpAddr) -> bool, now: Time) {
        for (&owner, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.held) {
            for (index, entry) in slot.entries.iter_mut().enumerate() {
                let Some(Object::Route(route)) = &entry.object else { continue };
                if entry.set && !entry.tracked && route.prefsrc.is_some_and(&is_leaving) {
                    entry.set = false;
                    self.goals.postpone(Goal::Present(owner, index), now, SLICE_PAUSE);
                }
            }
        }
    }

    /// Requests the routes with `no_track` again that others have removed, as a reload of Keepalived does.
    pub(crate) fn restore_untracked_routes(&mut self, now: Time) {
        let mut removed = Vec::new();
        for (&owner, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.held) {
            for (index, entry) in slot.entries.iter_mut().enumerate() {
                if matches!(entry.object, Some(Object::Route(_)))
                    && std::mem::take(&mut entry.abandoned)
                {
                    removed.push((owner, index));
                }
            }
        }
        self.request_again(removed, now);
    }

    /// Requests all of an owner's objects with `no_track` again that others have removed.
    pub(crate) fn restore_untracked(&mut self, owner: Owner, now: Time) {
        let Some(slot) = self.slots.get_mut(&owner).filter(|slot| slot.held) else { return };
        let mut removed = Vec::new();
        for (index, entry) in slot.entries.iter_mut().enumerate() {
            if std::mem::take(&mut entry.abandoned) {
                removed.push((owner, index));
            }
        }
        self.request_again(removed, now);
    }

    /// Requests the objects again that have this key and are believed to exist.
    pub(super) fn request_others_again(&mut self, key: Key, now: Time) {
        let mut positions = self.held.get(&key).cloned().unwrap_or_default();
        positions.retain(|&(owner, index)| self.entry_mut(owner, index).is_some_and(|it| it.set));
        self.request_again(positions, now);
    }

    /// Requests objects again that may be missing. If they exist, the kernel refuses this without harm.
    fn request_again(&mut self, uncertain: Vec<(Owner, usize)>, now: Time) {
        for (owner, index) in uncertain {
            let Some(entry) = self.entry_mut(owner, index) else { continue };
            entry.set = false;
            let object = entry.object.clone();
            if object.is_some_and(|object| self.is_link_up(&object)) {
                self.queue_add(owner, index);
            } else {
                self.goals.refused(Goal::Present(owner, index), now);
            }
        }
    }

    // ---- timers -----------------------------------------------------------------------------

    /// Applies the consequences of monitored events.
    pub(super) fn catch_up(&mut self, now: Time) {
        if std::mem::take(&mut self.check_duplicates) {
            self.repair_duplicates(now);
        }
        let hops_may_differ = std::mem::take(&mut self.hops_changed) || !self.disrupted.is_empty();
        if std::mem::take(&mut self.renamed) {
            self.resolve_held(|_| true);
        } else if hops_may_differ {
            self.resolve_held(|it| it.routes.iter().any(|route| route.hops.len() > 1));
        }
        if !self.disrupted.is_empty() {
            self.restore_dropped_routes(now);
        }
        if std::mem::take(&mut self.retry_now) {
            self.goals.expedite(now);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.goals.poll_timeout()
    }

    /// Performs due retries. Returns those that the role must do itself, and report with [`Self::record_attempt`].
    pub(crate) fn handle_timeout(&mut self, now: Time) -> Vec<Goal> {
        let mut others = Vec::new();
        for goal in self.goals.due(now) {
            match goal {
                Goal::Present(owner, index) => {
                    if self.waits_for_ifup(owner, index) {
                        self.goals.refused(goal, now);
                    } else if self.extends_ifup_wait(owner, index) {
                        self.goals.postpone(goal, now, REPAIR_DELAY);
                    } else if !self.queue_add(owner, index) {
                        self.goals.met(goal);
                    }
                }
                Goal::Absent(id) => self.remove_again(id),
                Goal::Resync | Goal::Devices | Goal::Firewall | Goal::Sockets => others.push(goal),
            }
        }
        others
    }

    /// Schedules the next slice of slow work, after packets and timers have been handled.
    pub(crate) fn continue_later(&mut self, goal: Goal, now: Time) {
        self.goals.postpone(goal, now, SLICE_PAUSE);
    }

    /// The role has used up its [`Budget`] for a repair, which is done after a pause.
    pub(crate) fn repair_later(&mut self, goal: Goal, now: Time) {
        if !self.goals.is_unmet(goal) {
            self.goals.postpone(goal, now, REPAIR_DELAY);
        }
    }

    /// Reports the result of a retry by the role; if it failed, it is repeated later.
    pub(crate) fn record_attempt(&mut self, goal: Goal, done: bool, now: Time) {
        if done {
            self.goals.met(goal);
        } else {
            self.goals.refused(goal, now);
        }
    }
}
