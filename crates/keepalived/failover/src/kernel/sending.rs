//! Sends queued requests to the kernel and evaluates the responses.

use std::collections::HashSet;

use netlink::{KernelError, LinkFlags, NextHop, Request};
use sorting::Arrange as _;
use vrrp::Time;

use super::form::{Form, Key};
use super::goals::Goal;
use super::hops::Hops;
use super::ownership::has_our_protocol;
use super::{KernelNotice, KernelState, Owner};

/// Requests per batch: small enough that timers are checked in between.
const BATCH: usize = 512;
/// An IPv6 address counts as this many requests: the kernel takes up to half a millisecond for one.
const IPV6_ADDRESS: usize = 16;

/// A queued request.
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
    fn needs_room(&self) -> bool {
        match &self.request {
            Request::AddAddress { address, .. } => address.ip.is_ipv6(),
            _ => matches!(self.goal, Goal::Present(..)),
        }
    }
}

/// An object that must be removed.
#[derive(Debug)]
pub(super) struct Removal {
    pub(super) owner: Owner,
    text: String,
    pub(super) form: Form,
    /// Why the removal failed.
    refused: Option<String>,
}

impl KernelState {
    /// Queues the addition of a missing object; `false` if it is not missing.
    pub(super) fn ask(&mut self, owner: Owner, index: usize) -> bool {
        let Some(slot) = self.slots.get(&owner).filter(|slot| slot.held) else { return false };
        let piece = slot.pieces.get(index).filter(|piece| piece.is_missing());
        let Some((piece, form)) = piece.and_then(|piece| piece.form.as_ref().map(|f| (piece, f)))
        else {
            return false;
        };
        if piece.asked {
            return true;
        }
        let mut request = form.add(piece.ours || self.must_go(form, &slot.holding));
        match &mut request {
            Request::AddAddress { address, .. } if piece.stood_before => address.proto = 0,
            Request::AddRoute(route) => {
                for (hop, chosen) in route.hops.iter_mut().zip(&piece.chosen) {
                    hop.ifindex = hop.ifindex.or(*chosen);
                }
            }
            _ => {}
        }
        if let Some(piece) = self.piece_mut(owner, index) {
            (piece.asked, piece.left_to_ifup) = (true, None);
        }
        self.queue.push_back(Job { request, goal: Goal::Present(owner, index) });
        true
    }

    /// Queues a removal.
    pub(super) fn remove(&mut self, owner: Owner, text: String, form: Form) {
        self.note_leaving(&form);
        self.last_removal += 1;
        let goal = Goal::Absent(self.last_removal);
        self.queue.push_back(Job { request: form.delete(), goal });
        self.removals.insert(self.last_removal, Removal { owner, text, form, refused: None });
    }

    /// Retries a refused removal, unless an owner needs the object again.
    pub(super) fn remove_again(&mut self, id: u64) {
        let goal = Goal::Absent(id);
        let Some(removal) = self.removals.get(&id) else { return self.goals.met(goal) };
        let form = removal.form.clone();
        if self.transfer(&form) {
            self.removals.remove(&id);
            self.moved = true;
            return self.goals.met(goal);
        }
        self.queue.push_back(Job { request: form.delete(), goal });
    }

    /// Cancels queued and refused additions.
    pub(super) fn stop_asking(&mut self, owner: Owner) {
        self.queue.retain(|job| !matches!(job.goal, Goal::Present(of, _) if of == owner));
        self.goals.drop_owner(owner);
        for piece in self.slots.get_mut(&owner).into_iter().flat_map(|slot| &mut slot.pieces) {
            piece.asked = false;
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

    /// Whether so many wait that the next batch may take some hundredths of a second.
    pub(crate) fn has_long_work(&self) -> bool {
        self.queue.iter().take(BATCH).map(Job::cost).sum::<usize>() > BATCH / 2
    }

    /// Sends one batch. Call this again while [`Self::has_work`].
    pub(crate) fn flush(&mut self, now: Time) {
        self.catch_up(now);
        if std::mem::take(&mut self.redefined) {
            // An object may have gone to another owner in another form. The kernel would take the new form for
            // the old one, and remove it.
            self.queue.make_contiguous().arrange_by_key(Job::needs_room);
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
        // `overtaken` comes before the batch.
        self.first_leaving.clear();
        let answers = self.kernel.apply(&requests);
        for ((answer, request), goal) in answers.into_iter().zip(&requests).zip(goals) {
            match goal {
                Goal::Present(owner, index) => self.put((owner, index), request, answer, now),
                Goal::Absent(id) => self.taken_away(id, answer, now),
                Goal::Known | Goal::Devices | Goal::Firewall | Goal::Sockets => {}
            }
        }
    }

    fn put(
        &mut self,
        (owner, index): (Owner, usize),
        request: &Request,
        answer: Result<(), KernelError>,
        now: Time,
    ) {
        let goal = Goal::Present(owner, index);
        let form = self.piece_mut(owner, index).and_then(|piece| piece.form.clone());
        let Some(form) = form else { return self.goals.met(goal) };
        let exists = matches!(&answer, Err(error) if error.already_exists());
        let is_refused = matches!(&answer, Err(KernelError::Refused { .. }) if !exists);
        if is_refused && self.choose_anew(owner, index, &form) {
            return;
        }
        let is_multipath = matches!(&form, Form::Route(route) if route.hops.len() > 1);
        // It may take the route with fewer hops.
        let narrows = is_multipath
            && is_refused
            && self.slots.get_mut(&owner).is_some_and(|slot| {
                std::mem::replace(&mut slot.hops, Hops::Addressed) != Hops::Addressed
            });
        self.hops_changed |= narrows;
        let Some(slot) = self.slots.get(&owner) else { return };
        let of_the_machine = slot.holding.may_be_the_machines();
        let ours = match &answer {
            Ok(()) => true,
            Err(_) if exists => self.must_go(&form, &slot.holding),
            // The request may have been executed nevertheless.
            Err(KernelError::Refused { .. } | KernelError::Unsupported(_)) => false,
            Err(_) => !matches!(&form, Form::Address(a) if self.addresses.get(a).is_some()),
        };
        let works = self.works(&form);
        self.unmarked_changed |= ours && !self.tells_itself(&form);
        let Some(piece) = self.piece_mut(owner, index) else { return };
        piece.asked = false;
        piece.stood_before |= exists && !ours && of_the_machine;
        piece.ours |= ours && !piece.stood_before;
        let text = &piece.text;
        match answer {
            Err(error) if !exists => {
                piece.set = false;
                let error = error.to_string();
                // Missing or inactive interfaces are reported elsewhere.
                if works && !narrows && piece.complaint.as_ref() != Some(&error) {
                    let told =
                        KernelNotice::Refused { owner, text: text.clone(), error: error.clone() };
                    piece.complaint = Some(error);
                    self.told.push(told);
                }
                self.goals.refused(goal, now);
            }
            _ => {
                piece.set = true;
                let text = text.clone();
                // The kernel checks the source before it finds the route: the address is back.
                let is_stale = std::mem::take(&mut piece.lost_source) && exists && piece.ours;
                let former_way = piece.former_way.take();
                if exists && former_way.is_some() {
                    piece.chosen = vec![former_way];
                }
                // The kernel has joined the new way to the former one, which would get half of the traffic.
                let is_double = former_way.is_some() && !exists;
                if piece.complaint.take().is_some() {
                    self.told.push(KernelNotice::Set { owner, text: text.clone() });
                }
                if is_double {
                    self.remove(owner, text.clone(), form.clone());
                }
                if is_stale || is_double {
                    // It is added again when it is gone.
                    self.remove(owner, text, form);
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

    /// The kernel refuses a route with the interfaces that it had chosen: it is to choose again. `false` if the request
    /// named no such interfaces.
    fn choose_anew(&mut self, owner: Owner, index: usize, form: &Form) -> bool {
        let piece = self.slots.get_mut(&owner).and_then(|slot| slot.pieces.get_mut(index));
        let Some(piece) = piece.filter(|piece| !piece.chosen.is_empty()) else { return false };
        let stranded = piece.may_stay_on_vmac(&self.links).then(|| piece.text.clone());
        let links = &self.links;
        let is_up = |way: &u32| links.get(way).is_some_and(|it| it.flags.contains(LinkFlags::UP));
        piece.former_way = piece.ipv6_way().filter(|way| stranded.is_none() && is_up(way));
        piece.chosen.clear();
        piece.asked = false;
        if let Some(text) = stranded {
            self.remove(owner, text, form.clone());
        }
        self.ask(owner, index)
    }

    fn taken_away(&mut self, id: u64, answer: Result<(), KernelError>, now: Time) {
        let Some(removal) = self.removals.get_mut(&id) else { return };
        match answer {
            Err(error) if !error.already_gone() => {
                let error = error.to_string();
                if removal.refused.as_ref() != Some(&error) {
                    let (owner, text) = (removal.owner, removal.text.clone());
                    removal.refused = Some(error.clone());
                    self.told.push(KernelNotice::Stays { owner, text, error });
                }
                self.goals.refused(Goal::Absent(id), now);
            }
            answer => {
                self.goals.met(Goal::Absent(id));
                let Some(removal) = self.removals.remove(&id) else { return };
                self.left |= matches!(removal.form, Form::Address(_));
                if answer.is_ok() {
                    let key = removal.form.key();
                    for _ in 0..removal.form.notifications() {
                        self.expect_removal(key, now);
                    }
                    if let Key::Address(ifindex, ip, prefix_len) = key {
                        self.address_left(ifindex, ip, prefix_len);
                    }
                }
                self.disown(&removal.form);
                // Owners that need it in another form (with a new label) get it now. And the kernel takes what
                // a removal leaves unsaid for "any": it may have removed a route with another metric.
                self.request_others_again(removal.form.key(), now);
                if answer.is_ok() && self.may_have_copies(&removal.form) {
                    self.remove(removal.owner, removal.text, removal.form);
                }
            }
        }
    }

    /// Whether a removal has to be repeated until nothing is found. A route that is requested again before its
    /// interface is known is there twice if the kernel chooses another one. Not where that could take a route of the
    /// machine, or one that is held.
    fn may_have_copies(&self, form: &Form) -> bool {
        let Form::Route(route) = form else { return false };
        let has_gateway = |hop: &NextHop| route.hops.iter().any(|it| it.gateway == hop.gateway);
        let mut held = (self.held.get(&form.key()).into_iter().flatten())
            .filter_map(|(owner, index)| self.slots.get(owner)?.pieces.get(*index)?.form.as_ref());
        route.hops.iter().any(|hop| hop.gateway.is_some() && hop.ifindex.is_none())
            && has_our_protocol(form)
            && !held.any(|it| matches!(it, Form::Route(it) if it.hops.iter().any(has_gateway)))
    }

    /// Removals that the kernel refuses: owner, object, error.
    pub(crate) fn stuck(&self) -> impl Iterator<Item = (Owner, &str, &str)> {
        self.removals.values().filter_map(|removal| {
            Some((removal.owner, removal.text.as_str(), removal.refused.as_deref()?))
        })
    }
}
