//! Sends queued requests to the kernel and evaluates the responses.

use std::collections::HashSet;

use netlink::{KernelError, LinkFlags, NextHop, Request};
use sorting::Arrange as _;
use vrrp::Time;

use super::desired::Entry;
use super::goals::Goal;
use super::hops::Hops;
use super::object::{Key, Object};
use super::ownership::has_our_protocol;
use super::{KernelNotice, KernelState, Owner};

/// Requests per batch: small enough that timers are checked in between.
const BATCH: usize = 512;
/// An IPv6 address counts as this many requests: the kernel takes up to half a millisecond for one.
const IPV6_ADDRESS: usize = 16;

#[derive(Debug)]
pub(super) struct Job {
    request: Request,
    /// Its target: [`Goal::Present`] or [`Goal::Absent`].
    goal: Goal,
}

impl Job {
    /// Its share of a batch.
    fn cost(&self) -> usize {
        match &self.request {
            Request::AddAddress { address, .. } | Request::DelAddress(address)
                if address.ip.is_ipv6() =>
            {
                IPV6_ADDRESS
            }
            _ => 1,
        }
    }

    /// Whether it adds an object that cannot coexist with its older version. Only an IPv4 address can.
    fn replaces_older(&self) -> bool {
        match &self.request {
            Request::AddAddress { address, .. } => address.ip.is_ipv6(),
            _ => matches!(self.goal, Goal::Present(..)),
        }
    }
}

#[derive(Debug)]
pub(super) struct Removal {
    pub(super) owner: Owner,
    text: String,
    pub(super) object: Object,
    /// Why the removal failed.
    refused: Option<String>,
}

impl KernelState {
    /// Queues the addition of a missing object; `false` if it is not missing.
    pub(super) fn queue_add(&mut self, owner: Owner, index: usize) -> bool {
        let Some(slot) = self.slots.get(&owner).filter(|slot| slot.held) else { return false };
        let entry = slot.entries.get(index).filter(|entry| entry.is_missing());
        let Some(entry @ Entry { object: Some(object), .. }) = entry else { return false };
        if entry.is_queued {
            return true;
        }
        let mut request = object.add(entry.ours || self.must_remove(object, &slot.objects));
        match &mut request {
            Request::AddAddress { address, .. } if entry.preexisting => address.proto = 0,
            Request::AddRoute(route) => {
                for (hop, chosen) in route.hops.iter_mut().zip(&entry.chosen) {
                    hop.ifindex = hop.ifindex.or(*chosen);
                }
            }
            _ => {}
        }
        if let Some(entry) = self.entry_mut(owner, index) {
            (entry.is_queued, entry.ifup_wait) = (true, None);
        }
        self.queue.push_back(Job { request, goal: Goal::Present(owner, index) });
        true
    }

    pub(super) fn remove(&mut self, owner: Owner, text: String, object: Object) {
        self.note_leaving(&object);
        self.last_removal += 1;
        let goal = Goal::Absent(self.last_removal);
        self.queue.push_back(Job { request: object.delete(), goal });
        self.removals.insert(self.last_removal, Removal { owner, text, object, refused: None });
    }

    /// Retries a refused removal, unless an owner needs the object again.
    pub(super) fn remove_again(&mut self, id: u64) {
        let goal = Goal::Absent(id);
        let Some(removal) = self.removals.get(&id) else { return self.goals.met(goal) };
        let object = removal.object.clone();
        if self.transfer(&object) {
            self.removals.remove(&id);
            self.moved = true;
            return self.goals.met(goal);
        }
        self.queue.push_back(Job { request: object.delete(), goal });
    }

    /// Cancels queued and refused additions.
    pub(super) fn cancel_additions(&mut self, owner: Owner) {
        self.queue.retain(|job| !matches!(job.goal, Goal::Present(of, _) if of == owner));
        self.goals.drop_owner(owner);
        for entry in self.slots.get_mut(&owner).into_iter().flat_map(|slot| &mut slot.entries) {
            entry.is_queued = false;
        }
    }

    /// Cancels the requests for single objects whose interface has changed.
    pub(super) fn drop_requests(&mut self, obsolete: &HashSet<Goal>) {
        self.queue.retain(|job| !obsolete.contains(&job.goal));
        for &goal in obsolete {
            self.goals.met(goal);
        }
    }

    /// Whether [`Self::flush`] has something to do.
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty()
            || self.renamed
            || self.hops_changed
            || self.check_duplicates
            || !self.disrupted.is_empty()
            || (self.retry_now && !self.goals.is_empty())
    }

    /// Whether requests wait for the next batch.
    pub(crate) fn is_sending(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether the next batch may take tens of milliseconds.
    pub(crate) fn has_long_work(&self) -> bool {
        self.queue.iter().take(BATCH).map(Job::cost).sum::<usize>() > BATCH / 2
    }

    /// Sends one batch. Call this again while [`Self::has_work`].
    pub(crate) fn flush(&mut self, now: Time) {
        self.catch_up(now);
        if std::mem::take(&mut self.redefined) {
            // An object may have moved to another owner with other attributes. If it were added first, the removal of
            // the old one would remove it.
            self.queue.make_contiguous().arrange_by_key(Job::replaces_older);
        }
        let mut cost = 0;
        let fits = |job: &&Job| {
            cost += job.cost();
            cost <= BATCH
        };
        let count = self.queue.iter().take_while(fits).count();
        if count == 0 {
            return;
        }
        let (requests, goals): (Vec<Request>, Vec<Goal>) =
            self.queue.drain(..count).map(|job| (job.request, job.goal)).unzip();
        // `take_misordered` has used these before the batch.
        self.leaving_primaries.clear();
        let results = self.kernel.apply(&requests);
        for ((result, request), goal) in results.into_iter().zip(&requests).zip(goals) {
            match goal {
                Goal::Present(owner, index) => {
                    self.finish_addition((owner, index), request, result, now);
                }
                Goal::Absent(id) => self.finish_removal(id, result, now),
                Goal::Resync | Goal::Devices | Goal::Firewall | Goal::Sockets => {}
            }
        }
    }

    fn finish_addition(
        &mut self,
        (owner, index): (Owner, usize),
        request: &Request,
        result: Result<(), KernelError>,
        now: Time,
    ) {
        let goal = Goal::Present(owner, index);
        let object = self.entry_mut(owner, index).and_then(|entry| entry.object.clone());
        let Some(object) = object else { return self.goals.met(goal) };
        let exists = matches!(&result, Err(error) if error.already_exists());
        let is_refused = matches!(&result, Err(KernelError::Refused { .. }) if !exists);
        if is_refused && self.retry_without_interfaces(owner, index, &object) {
            return;
        }
        let is_multipath = matches!(&object, Object::Route(route) if route.hops.len() > 1);
        // The kernel may accept the route with fewer hops.
        let narrows = is_multipath
            && is_refused
            && self.slots.get_mut(&owner).is_some_and(|slot| {
                std::mem::replace(&mut slot.hops, Hops::Addressed) != Hops::Addressed
            });
        self.hops_changed |= narrows;
        let Some(slot) = self.slots.get(&owner) else { return };
        let may_belong_to_host = slot.objects.may_belong_to_host();
        let ours = match &result {
            Ok(()) => true,
            Err(_) if exists => self.must_remove(&object, &slot.objects),
            // The request may have been executed nevertheless.
            Err(KernelError::Refused { .. } | KernelError::Unsupported(_)) => false,
            Err(_) => !matches!(&object, Object::Address(a) if self.addresses.get(a).is_some()),
        };
        let works = self.is_link_up(&object);
        self.unmarked_changed |= ours && !self.is_marked(&object);
        let Some(entry) = self.entry_mut(owner, index) else { return };
        entry.is_queued = false;
        entry.preexisting |= exists && !ours && may_belong_to_host;
        entry.ours |= ours && !entry.preexisting;
        let text = &entry.text;
        match result {
            Err(error) if !exists => {
                entry.set = false;
                let error = error.to_string();
                // Missing or inactive interfaces are reported elsewhere.
                if works && !narrows && entry.last_error.as_ref() != Some(&error) {
                    let notice =
                        KernelNotice::Refused { owner, text: text.clone(), error: error.clone() };
                    entry.last_error = Some(error);
                    self.notices.push(notice);
                }
                self.goals.refused(goal, now);
            }
            _ => {
                entry.set = true;
                let text = text.clone();
                // The kernel checks the source before it finds the route: the address is back.
                let is_stale = std::mem::take(&mut entry.lost_source) && exists && entry.ours;
                let former_interface = entry.former_interface.take();
                if exists && former_interface.is_some() {
                    entry.chosen = vec![former_interface];
                }
                // The kernel has added the new next hop to the former one, which would get half of the traffic.
                let is_double = former_interface.is_some() && !exists;
                if entry.last_error.take().is_some() {
                    self.notices.push(KernelNotice::Added { owner, text: text.clone() });
                }
                if is_double {
                    self.remove(owner, text.clone(), object.clone());
                }
                if is_stale || is_double {
                    // It is added again when it is gone.
                    self.remove(owner, text, object);
                }
                self.goals.met(goal);
                // Do not wait for the monitor: the next request may depend on this. (For IPv6 the
                // flags must be read first.)
                if let Request::AddAddress { address, .. } = request
                    && address.ip.is_ipv4()
                    && !exists
                {
                    self.addresses.insert(address.clone());
                }
            }
        }
    }

    /// The kernel has refused a route with the interfaces that it had chosen, so it must choose again. `false` if the
    /// request named no such interfaces.
    fn retry_without_interfaces(&mut self, owner: Owner, index: usize, object: &Object) -> bool {
        let entry = self.slots.get_mut(&owner).and_then(|slot| slot.entries.get_mut(index));
        let Some(entry) = entry.filter(|entry| !entry.chosen.is_empty()) else { return false };
        let stranded = entry.may_stay_on_vmac(&self.links).then(|| entry.text.clone());
        let links = &self.links;
        let is_up = |via: &u32| links.get(via).is_some_and(|it| it.flags.contains(LinkFlags::UP));
        entry.former_interface =
            entry.ipv6_interface().filter(|via| stranded.is_none() && is_up(via));
        entry.chosen.clear();
        entry.is_queued = false;
        if let Some(text) = stranded {
            self.remove(owner, text, object.clone());
        }
        self.queue_add(owner, index)
    }

    fn finish_removal(&mut self, id: u64, result: Result<(), KernelError>, now: Time) {
        let Some(removal) = self.removals.get_mut(&id) else { return };
        match result {
            Err(error) if !error.already_gone() => {
                let error = error.to_string();
                if removal.refused.as_ref() != Some(&error) {
                    let (owner, text) = (removal.owner, removal.text.clone());
                    removal.refused = Some(error.clone());
                    self.notices.push(KernelNotice::RemovalFailed { owner, text, error });
                }
                self.goals.refused(Goal::Absent(id), now);
            }
            result => {
                self.goals.met(Goal::Absent(id));
                let Some(removal) = self.removals.remove(&id) else { return };
                self.left |= matches!(removal.object, Object::Address(_));
                if result.is_ok() {
                    let key = removal.object.key();
                    for _ in 0..removal.object.notifications() {
                        self.expect_removal(key, now);
                    }
                    if let Key::Address(ifindex, ip, prefix_len) = key {
                        self.address_left(ifindex, ip, prefix_len);
                    }
                }
                self.disown(&removal.object);
                // Owners that need it with other attributes (a new label) get it now. Also, the kernel treats the unset
                // fields of a removal as wildcards, so it may have removed a route with another metric.
                self.request_others_again(removal.object.key(), now);
                if result.is_ok() && self.may_have_copies(&removal.object) {
                    self.remove(removal.owner, removal.text, removal.object);
                }
            }
        }
    }

    /// Whether a removal has to be repeated until nothing is found. A route that is requested again before its
    /// interface is known exists twice if the kernel chooses another one. It is not repeated if that could remove a
    /// route of the machine, or one that is held.
    fn may_have_copies(&self, object: &Object) -> bool {
        let Object::Route(route) = object else { return false };
        let has_gateway = |hop: &NextHop| route.hops.iter().any(|it| it.gateway == hop.gateway);
        let holders = self.held.get(&object.key()).into_iter().flatten();
        let mut held = holders.filter_map(|&(owner, at)| self.entry(owner, at)?.object.as_ref());
        route.hops.iter().any(|hop| hop.gateway.is_some() && hop.ifindex.is_none())
            && has_our_protocol(object)
            && !held.any(|it| matches!(it, Object::Route(it) if it.hops.iter().any(has_gateway)))
    }

    /// Removals that the kernel refuses: owner, object, error.
    pub(crate) fn stuck(&self) -> impl Iterator<Item = (Owner, &str, &str)> {
        self.removals.values().filter_map(|removal| {
            Some((removal.owner, removal.text.as_str(), removal.refused.as_deref()?))
        })
    }
}
