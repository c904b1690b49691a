//! Sync groups: either all members are MASTER or none is.

use std::time::Duration;

use crate::config::{Auth, GroupConfig, RouterId};
use crate::engine::Engine;
use crate::event::{EventKind, State};
use crate::io::NotifyKind;
use crate::router::Contest;
use crate::timers::Timer;

/// A sync group.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) config: GroupConfig,
    pub(crate) members: Vec<RouterId>,
    /// As last notified.
    pub(crate) state: State,
}

/// Time for an advert and its answer, including delays: the unit of time for deciding which group
/// yields.
const STEP: Duration = Duration::from_millis(50);

impl Engine {
    /// The routers that change state together with this one: its group, or only itself.
    pub(crate) fn unit(&self, id: RouterId) -> Vec<RouterId> {
        match self.routers[id].group {
            Some(group) => self.groups[group].members.clone(),
            None => vec![id],
        }
    }

    /// The unit, starting with `lead`.
    pub(crate) fn unit_led_by(&self, lead: RouterId) -> Vec<RouterId> {
        let mut unit = self.unit(lead);
        if let Some(at) = unit.iter().position(|&id| id == lead) {
            unit[..=at].rotate_right(1);
        }
        unit
    }

    /// A member of this router's group that is MASTER and has not resigned.
    pub(crate) fn master_of_unit(&self, id: RouterId) -> Option<RouterId> {
        let members = &self.groups[self.routers[id].group?].members;
        members.iter().copied().find(|&member| {
            let router = &self.routers[member];
            router.state == State::Master && router.yielding.is_none()
        })
    }

    /// To be called before a group resigns. A member that a reload has just added sends priority 0 too, although it is
    /// not MASTER yet: the successor's group would wait for it for a master-down time.
    pub(crate) fn resign_if_joining(&mut self, id: RouterId) {
        let router = &self.routers[id];
        let is_joining = match router.state {
            State::Backup => true,
            // One that could not start may have the VRID of another router.
            State::Init => router.faults.is_empty(),
            State::Master | State::Fault => false,
        };
        if is_joining && self.master_of_unit(id).is_some() {
            self.send_advert_as_backup(id, 0, None);
        }
    }

    /// Whether a MASTER yields to an advert of a better one (`tie`: with the same priority, from a
    /// higher address).
    ///
    /// If two groups are both MASTER, each may win on some link: the order of addresses may differ
    /// there, or between IPv6 and IPv4, or a member's priority has changed. If both yielded there
    /// would be no MASTER for a master-down time. So the members decide in turn, in the same order
    /// on all nodes. The first one yields to a higher priority at once; each further turn is two
    /// steps later, by which time the other group has yielded if it lost an earlier turn. Groups
    /// without turns (Keepalived's) yield as soon as they hear us, so our adverts are sent before
    /// the first tie is decided.
    ///
    /// A BACKUP that has not heard yet that our priority fell may ask with a higher one whether we are there
    /// (`ask_master`). It need not take over: its group may not be ready, or BFD hears us again. So just after a fall
    /// the first member waits as for a tie, and so does a router without a group: questions are over by then.
    pub(crate) fn must_yield(&mut self, id: RouterId, tie: bool) -> bool {
        let now = self.now.mono;
        let unit = self.unit(id);
        let router = &self.routers[id];
        let has_just_fallen =
            router.fell_at.is_some_and(|at| now.since(at) < router.config.advert_interval * 2);
        let is_alone = unit.len() < 2;
        let turn = if is_alone {
            // Whether a backup asks depends on its own settings. Who never answers cannot be asked.
            u32::from(has_just_fallen && !router.config.lower_prio_no_advert)
        } else {
            (2 * self.place_in_group(id, &unit) + u32::from(tie)).max(u32::from(has_just_fallen))
        };
        if turn == 0 {
            return true;
        }
        let step = self.step(id);
        let router = &mut self.routers[id];
        let forgotten = router.down_time();
        let before = router.contest.filter(|contest| now.since(contest.last) <= forgotten);
        let turn = before.map_or(now + step * 2 * turn, |contest| contest.turn);
        router.contest = Some(Contest { turn, last: now });
        if before.is_none() {
            self.arm(id, Timer::Turn, Some(now + step));
            // Who asks may have taken over after a step.
            if is_alone && self.may_answer(id) {
                self.advertise(id);
            }
        }
        // Clocks differ, and who has just sent an advert does not answer the one that we send then.
        turn <= now + step / 2
    }

    /// The priority of a MASTER has fallen. A turn that is long over must not count for the next question.
    pub(crate) fn note_fall(&mut self, id: RouterId) {
        let (now, step) = (self.now.mono, self.step(id));
        let router = &mut self.routers[id];
        router.fell_at = Some(now);
        router.contest.take_if(|contest| contest.turn + step * 3 < now);
    }

    /// Sends adverts to the other group: at each step while it is heard, and when it is the turn of
    /// this router, which yields to the answer. A group that has lost an earlier turn must hear us
    /// before ours, also if a packet is lost or we do not answer (`lower_prio_no_advert`).
    pub(crate) fn advertise_in_turn(&mut self, id: RouterId) {
        let now = self.now.mono;
        let step = self.step(id);
        for member in self.unit(id) {
            let router = &self.routers[member];
            // Each member that loses has this timer.
            let is_due = router.last_advert.is_none_or(|last| now.since(last) >= step / 2);
            if router.state == State::Master && router.yielding.is_none() && is_due {
                self.advertise(member);
            }
        }
        let next = self.routers[id].contest.and_then(|Contest { turn, last }| {
            let is_heard = now.since(last) <= step * 3;
            let next = if is_heard { now + step } else { turn };
            (now < next && next <= turn + step * 3 / 2).then_some(next)
        });
        self.arm(id, Timer::Turn, next);
    }

    /// A member has heard another MASTER: those with AH send an advert too. After a partition they reject the other
    /// group until that has learned their sequence numbers, and would have their turn too late.
    pub(crate) fn tell_sequence_numbers(&mut self, id: RouterId) {
        for member in self.unit(id) {
            let router = &self.routers[member];
            let is_master = router.state == State::Master && router.yielding.is_none();
            if is_master && matches!(router.config.auth, Auth::Ah(_)) && self.may_answer(member) {
                self.advertise(member);
            }
        }
    }

    fn step(&self, id: RouterId) -> Duration {
        STEP.min(self.routers[id].config.advert_interval / 4)
    }

    /// The number of members before this one, in an order that is the same on all nodes.
    fn place_in_group(&self, id: RouterId, unit: &[RouterId]) -> u32 {
        let key = |id: RouterId| {
            let config = &self.routers[id].config;
            (config.family, config.vrid, config.addresses.iter().min())
        };
        let own = key(id);
        unit.iter().filter(|&&member| key(member) < own).count() as u32 // members of one group
    }

    /// Members that are not ready for MASTER: all must be, unless one is MASTER already.
    pub(crate) fn held_back_by(&self, id: RouterId) -> Vec<RouterId> {
        let Some(group) = self.routers[id].group else { return Vec::new() };
        let members = &self.groups[group].members;
        if members.iter().any(|&member| self.routers[member].state == State::Master) {
            return Vec::new();
        }
        let wants = |member: RouterId| {
            let router = &self.routers[member];
            router.state == State::Backup && router.wants_master
        };
        members.iter().copied().filter(|&member| member != id && !wants(member)).collect()
    }

    /// Reports that the members of a group follow `lead`.
    pub(crate) fn tell_group(&mut self, lead: RouterId, to: State) {
        let Some(group) = self.routers[lead].group else { return };
        if self.groups[group].state != to {
            let member = Some(self.routers[lead].config.name.clone());
            self.group_event(group, EventKind::GroupTransition { to, member });
        }
    }

    /// Sets the state of a group after its members' (for BACKUP at the start: before), and
    /// notifies.
    pub(crate) fn settle_group(&mut self, lead: RouterId, to: State) {
        let Some(group) = self.routers[lead].group else { return };
        if self.groups[group].state == to {
            return;
        }
        self.groups[group].state = to;
        if let Some(kind) = NotifyKind::of_state(to) {
            self.notify_group(group, kind);
        }
    }
}
