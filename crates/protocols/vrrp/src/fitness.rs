//! An unfit node holds the addresses only if no other node does.
//!
//! A node is unfit while one of [`Config::needs`](crate::Config::needs) is absent. Its routers then have the lowest
//! priority, so they never preempt and take over last. A peer with `nopreempt` would not react to that, so an unfit
//! MASTER also offers its addresses: it sends priority 0 instead of an advert, and stays MASTER until another
//! router advertises.
//!
//! Among unfit nodes the usual election applies, so that their checks still count. An offer is three adverts: [`UNFIT`], the
//! router's rank (the priority that it would have if it were fit), and 0. An unfit BACKUP accepts if it would preempt that rank.

use std::time::Duration;

use crate::acceptance::Advert;
use crate::config::{RouterId, Track, TrackerState};
use crate::engine::Engine;
use crate::event::{Cause, State};
use crate::machine::OWNER_START;
use crate::router::Router;
use crate::time::Time;
use crate::timers::Timer;

/// The priority of an unfit node.
pub(crate) const UNFIT: u8 = 1;
/// The rank of an unfit MASTER that really resigns: every BACKUP accepts it.
const RESIGNING: u8 = 2;
/// Minimum time between two offers.
const OFFER_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the node's needs.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Fitness {
    /// The needs that are absent.
    pub(crate) absent: Vec<Track>,
    /// Some needs have no state yet, so an owner does not take over at once.
    pub(crate) is_undecided: bool,
    /// Some of those have [`Track::holds_init`], so no router preempts. A lone node still becomes MASTER.
    pub(crate) bars_preemption: bool,
}

impl Router {
    /// Whether it is unfit, and its last advert was an offer or a resignation.
    pub(crate) fn is_offering(&self) -> bool {
        self.is_unfit && self.last_priorities[0] == Some(0)
    }

    /// Sets the priority computed from the tracked objects, and derives the effective one.
    pub(crate) fn set_priority(&mut self, priority: u8, now: Time) {
        let rank = priority.clamp(RESIGNING + 1, 254);
        if rank < std::mem::replace(&mut self.rank, rank) {
            self.offer_at = now;
        }
        self.effective = if self.is_unfit { UNFIT } else { priority };
    }

    /// Whether this advert is part of an offer that the router declines. An unfit BACKUP may decline, and so does one
    /// that an operator has handed over to an unfit node.
    pub(crate) fn declines_offer(&mut self, advert: &Advert) -> bool {
        let rank = self.offered_rank.take();
        let may_decline = self.is_unfit || self.best.is_some_and(|best| best.theirs == UNFIT);
        if !may_decline || self.master != Some((advert.from, UNFIT)) {
            return false;
        }
        match (rank, advert.priority) {
            (Some(RESIGNING), 0) => false,
            (Some(theirs), 0) => !self.config.preempt || self.handed_over || self.rank <= theirs,
            // The rank was lost.
            (None, 0) => true,
            (None, theirs @ RESIGNING..) => {
                self.offered_rank = Some(theirs);
                true
            }
            _ => false,
        }
    }
}

impl Engine {
    /// The absent needs that make this node unfit; empty if it is fit.
    pub fn absent_needs(&self) -> &[Track] {
        &self.fitness.absent
    }

    /// Evaluates the node's needs. Returns whether the routers have to be assessed again.
    pub(crate) fn assess_fitness(&mut self) -> bool {
        let mut now = Fitness::default();
        for need in &self.needs {
            match self.trackers.get(&need.id).copied().unwrap_or_default() {
                TrackerState::Absent => now.absent.push(need.clone()),
                TrackerState::Unknown => {
                    now.is_undecided = true;
                    now.bars_preemption |= need.holds_init;
                }
                _ => {}
            }
        }
        std::mem::replace(&mut self.fitness, now) != self.fitness
    }

    /// Lets owners take over that have waited as BACKUP until the node was known to be fit.
    pub(crate) fn start_owners(&mut self) {
        for id in self.order.clone() {
            if self.routers[id].state == State::Backup && self.starts_as_master(id) {
                self.routers[id].pending = Some(Cause::Owner);
                self.arm(id, Timer::MasterDown, Some(self.now.mono + OWNER_START));
            }
        }
    }

    /// A running router has become unfit, or fit.
    pub(crate) fn fitness_changed(&mut self, id: RouterId) {
        let (router, now) = (&mut self.routers[id], self.now.mono);
        router.offer_at = now;
        match router.state {
            State::Master if router.yielding.is_none() => self.arm(id, Timer::Advert, Some(now)),
            // It may have been about to preempt.
            State::Backup if router.is_unfit && router.discarding.take().is_some() => {
                (router.pending, router.wants_master, router.silent_since) = (None, false, now);
                let wait = router.down_time();
                self.arm(id, Timer::MasterDown, Some(now + wait));
            }
            _ => {}
        }
    }

    /// Sends the offer of the whole unit instead of a regular advert, if an offer is due. Returns whether it did.
    pub(crate) fn offer(&mut self, id: RouterId) -> bool {
        let now = self.now.mono;
        if !self.routers[id].is_unfit || now < self.routers[id].offer_at {
            return false;
        }
        let until = now + self.offer_time(id);
        for member in self.unit(id) {
            let router = &mut self.routers[member];
            if router.state != State::Master || router.yielding.is_some() {
                continue;
            }
            router.offer_at = until + OFFER_INTERVAL;
            for priority in [UNFIT, router.rank, 0] {
                self.send_advert(member, priority);
            }
            self.arm(member, Timer::Advert, Some(until));
        }
        true
    }

    /// Precedes the priority 0 of a resignation, which an unfit BACKUP would otherwise take for an offer.
    pub(crate) fn withdraw_rank(&mut self, id: RouterId) {
        let router = &self.routers[id];
        if router.is_unfit
            && router.last_priorities[0].is_some()
            && !router.last_priorities.contains(&Some(RESIGNING))
        {
            self.send_advert(id, RESIGNING);
        }
    }

    /// How long a MASTER sends nothing after an offer: until the slowest member of any group has taken over.
    pub(crate) fn offer_time(&self, id: RouterId) -> Duration {
        let times = self.unit(id).into_iter().map(|member| self.routers[member].yield_time());
        times.max().unwrap_or_default()
    }
}
