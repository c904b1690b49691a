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

/// Time for an advert and its response, including delays: the unit of time for deciding which group yields.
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
    /// If two groups are both MASTER, each may win on some link: the order of addresses may differ there, or between
    /// IPv6 and IPv4, or a member's priority has changed. If both yielded there would be no MASTER for a master-down
    /// time. So the members decide in turn, in the same order on all nodes. The first one yields to a higher priority
    /// at once; each further turn is two steps later, by which time the other group has yielded if it lost an earlier
    /// turn. Groups without turns (Keepalived's) yield on our first advert, so our adverts are sent before the first
    /// tie is decided.
    ///
    /// A BACKUP that does not know yet that our priority dropped may probe with a higher one (`probe_master`). It does
    /// not always take over: its group may not be ready, or BFD may recover. So just after a drop the first member
    /// waits as for a tie, and so does a router without a group. The probes have ended by then.
    pub(crate) fn must_yield(&mut self, id: RouterId, tie: bool) -> bool {
        let now = self.now.mono;
        let unit = self.unit(id);
        let router = &self.routers[id];
        let has_just_dropped =
            router.dropped_at.is_some_and(|at| now.since(at) < router.config.advert_interval * 2);
        let is_alone = unit.len() < 2;
        let turn = if is_alone {
            // Whether a backup probes depends on its own settings, but a master that never responds cannot be probed.
            u32::from(has_just_dropped && !router.config.lower_prio_no_advert)
        } else {
            (2 * self.index_in_group(id, &unit) + u32::from(tie)).max(u32::from(has_just_dropped))
        };
        if turn == 0 {
            return true;
        }
        let step = self.step(id);
        let router = &mut self.routers[id];
        let expiry = router.down_time();
        let before = router.contest.filter(|contest| now.since(contest.last) <= expiry);
        let turn = before.map_or(now + step * 2 * turn, |contest| contest.turn);
        router.contest = Some(Contest { turn, last: now });
        if before.is_none() {
            self.arm(id, Timer::Turn, Some(now + step));
            // The probing backup may have taken over after one step.
            if is_alone && self.may_respond(id) {
                self.advertise(id);
            }
        }
        // Allow half a step: clocks differ, and a router that has just sent an advert does not respond to ours.
        turn <= now + step / 2
    }

    /// Records that a MASTER's priority has dropped. A turn that is long over must not apply to the next probe.
    pub(crate) fn note_priority_drop(&mut self, id: RouterId) {
        let (now, step) = (self.now.mono, self.step(id));
        let router = &mut self.routers[id];
        router.dropped_at = Some(now);
        router.contest.take_if(|contest| contest.turn + step * 3 < now);
    }

    /// Sends adverts to the other group: at each step while its adverts arrive, and at this router's turn, when it
    /// yields to the response. A group that has lost an earlier turn must receive an advert before our turn, even if a
    /// packet is lost or we do not respond (`lower_prio_no_advert`).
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
            let is_recent = now.since(last) <= step * 3;
            let next = if is_recent { now + step } else { turn };
            (now < next && next <= turn + step * 3 / 2).then_some(next)
        });
        self.arm(id, Timer::Turn, next);
    }

    /// After an advert from another MASTER, lets the members with AH send an advert too. After a partition they reject
    /// the other group until it has learned their sequence numbers, which would delay their turn.
    pub(crate) fn send_sequence_numbers(&mut self, id: RouterId) {
        for member in self.unit(id) {
            let router = &self.routers[member];
            let is_master = router.state == State::Master && router.yielding.is_none();
            if is_master && matches!(router.config.auth, Auth::Ah(_)) && self.may_respond(member) {
                self.advertise(member);
            }
        }
    }

    fn step(&self, id: RouterId) -> Duration {
        STEP.min(self.routers[id].config.advert_interval / 4)
    }

    /// The number of members before this one, in an order that is the same on all nodes.
    fn index_in_group(&self, id: RouterId, unit: &[RouterId]) -> u32 {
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
    pub(crate) fn report_group_transition(&mut self, lead: RouterId, to: State) {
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
