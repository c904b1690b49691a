//! The state machine: all changes of a router's state (RFC 9568 §6.4).

use std::time::Duration;

use crate::config::{RouterId, Transport};
use crate::engine::Engine;
use crate::event::{Cause, EventKind, FaultReason, State};
use crate::io::{Announced, NotifyKind, Output};
use crate::priority::assess;
use crate::snapshot::TransitionRecord;
use crate::time::Time;
use crate::timers::Timer;

/// An owner takes over this long after the start: a separate point in time, but practically at
/// once.
pub(crate) const OWNER_START: Duration = Duration::from_micros(1);

/// How many routers send their regular adverts in one batch. A receive buffer of the default size holds them, even if
/// each is charged a whole page.
const BATCH_SIZE: u32 = 32;
/// The number of batches, enough for all routers of a link.
const PHASES: u32 = 8;
/// The advert interval divided by this is the time between two batches.
const PHASE_DIVISOR: u32 = 64;

/// How much earlier a router's next advert is due when its schedule restarts. Routers that start or stall together must
/// be spread out, or a receiver would lose the same adverts each time.
fn phase_offset(id: RouterId, interval: Duration) -> Duration {
    interval * (id.0 / BATCH_SIZE % PHASES) / PHASE_DIVISOR
}

impl Engine {
    /// Calls [`Engine::reassess`] for every router, once per group.
    pub(crate) fn reassess_all(&mut self) {
        self.assess_fitness();
        for id in self.order.clone() {
            let group = self.routers[id].group.map(|group| &self.groups[group]);
            if group.is_none_or(|group| group.members.first() == Some(&id)) {
                self.reassess(id);
            }
        }
    }

    /// Evaluates the tracked objects of a router and its group, and applies the result.
    pub(crate) fn reassess(&mut self, id: RouterId) {
        let unit = self.unit(id);
        let mut culprit = None;
        let mut waiting = false;
        for &member in &unit {
            let faulty = self.assess_priority(member);
            if faulty && culprit.is_none() {
                culprit = Some(member);
            }
            waiting |= !self.routers[member].waiting_for.is_empty();
        }
        if !self.started || self.stopping {
            return;
        }
        if let Some(culprit) = culprit {
            self.unit_to_fault(culprit);
        } else if waiting {
            for &member in &unit {
                self.routers[member].faults.clear();
                self.routers[member].waited = true;
                if self.routers[member].state == State::Fault {
                    self.transition(member, State::Init, Cause::FaultCleared);
                }
            }
        } else {
            self.unit_to_first_backup(&unit);
        }
    }

    /// Computes priority, own faults and reasons to wait. Returns whether there are own faults.
    fn assess_priority(&mut self, id: RouterId) -> bool {
        let started = self.started;
        let router = &self.routers[id];
        let group = router.group.map(|group| &self.groups[group].config);
        let mut now = assess(&router.config, group, &self.trackers, router.acting_254);
        if let Some(text) = &router.config.broken {
            now.faults.push(FaultReason::Configuration { text: text.clone() });
        }
        if let Some(other) = &router.duplicate_of {
            now.faults.push(FaultReason::DuplicateVrid { other: other.clone() });
        }
        if router.source.is_none() {
            now.faults.push(FaultReason::NoSourceAddress { obstacle: router.obstacle.clone() });
        }
        if matches!(&router.config.transport, Transport::Unicast { peers } if peers.is_empty()) {
            now.faults.push(FaultReason::NoPeers);
        }
        let is_unfit = !self.fitness.absent.is_empty();
        let router = &mut self.routers[id];
        let before = router.effective;
        let was_unfit = std::mem::replace(&mut router.is_unfit, is_unfit);
        router.set_priority(now.effective, self.now.mono);
        if started && router.state == State::Master && router.effective < before {
            self.note_priority_drop(id);
        }
        let router = &mut self.routers[id];
        router.total = now.total;
        router.terms = now.terms;
        router.waiting_for = now.waiting_for;
        let faulty = !now.faults.is_empty();
        // unit_to_fault adds faults of other group members.
        router.faults = now.faults;
        if started && !router.stopped && before != router.effective {
            let (to, total, terms) = (router.effective, router.total, router.terms.clone());
            self.event(id, EventKind::PriorityChanged { from: before, to, total, terms });
            self.move_master_down(id, before);
            let router = &self.routers[id];
            if router.config.notify_priority_changes {
                let kind = match router.state {
                    State::Master => NotifyKind::MasterPriority(to),
                    _ => NotifyKind::BackupPriority(to),
                };
                self.notify(id, kind);
            }
        }
        if started && was_unfit != is_unfit {
            self.fitness_changed(id);
        }
        faulty
    }

    /// Adjusts a waiting BACKUP's timer to the skew time of its new priority. Weighted checks deliver their first
    /// results after the timer has started, and if nodes start together, the healthy one must take over first.
    fn move_master_down(&mut self, id: RouterId, before: u8) {
        let router = &self.routers[id];
        if router.pending.is_none()
            && let Some(at) = router.timers.at(Timer::MasterDown)
        {
            self.arm(id, Timer::MasterDown, Some(at + router.skew() - router.skew_at(before)));
        }
    }

    /// If any member is in FAULT, all change to FAULT.
    fn unit_to_fault(&mut self, culprit: RouterId) {
        let unit = self.unit_led_by(culprit);
        for &member in &unit {
            self.resign_if_joining(member);
        }
        let group = self.routers[culprit].group.map(|group| self.groups[group].config.name.clone());
        let culprit_name = self.routers[culprit].config.name.clone();
        let mut reported = false;
        for &member in &unit {
            let router = &mut self.routers[member];
            if router.faults.is_empty()
                && let Some(group) = &group
            {
                router.faults = vec![FaultReason::GroupMember {
                    group: group.clone(),
                    member: culprit_name.clone(),
                }];
            }
            if router.state == State::Fault || router.stopped {
                continue;
            }
            if member != culprit && !reported {
                self.report_group_transition(culprit, State::Fault);
                reported = true;
            }
            self.become_fault(member);
        }
        self.settle_group(culprit, State::Fault);
    }

    /// Without faults and reasons to wait, members in INIT or FAULT change to BACKUP.
    fn unit_to_first_backup(&mut self, unit: &[RouterId]) {
        let idle = |state| matches!(state, State::Init | State::Fault);
        let new: Vec<RouterId> = unit
            .iter()
            .copied()
            .filter(|&id| idle(self.routers[id].state) && !self.routers[id].stopped)
            .collect();
        for &member in unit {
            self.routers[member].faults.clear();
        }
        let Some(&lead) = new.first() else { return };
        // A router that joins a running group does not change the group's state.
        let whole = new.len() == unit.len();
        let initial = self.routers[lead].state == State::Init;
        // Owners, and groups of owners, become MASTER immediately afterwards.
        let notifies = whole && !new.iter().all(|&id| self.starts_as_master(id));
        if notifies && initial {
            self.settle_group(lead, State::Backup);
        }
        for &member in &new {
            if member != lead && whole && !initial && Some(&member) == new.get(1) {
                self.report_group_transition(lead, State::Backup);
            }
            self.enter_backup(member);
        }
        if notifies {
            self.settle_group(lead, State::Backup);
        }
    }

    /// Whether a router changes from INIT to MASTER at once (RFC 9568 §6.4.1): an owner whose node is known to be fit.
    pub(crate) fn starts_as_master(&self, id: RouterId) -> bool {
        self.routers[id].is_owner() && !self.routers[id].handed_over && !self.fitness.is_undecided
    }

    /// INIT or FAULT → BACKUP (RFC 9568 §6.4.1). `state MASTER` has no effect; an owner's first
    /// timer expires almost at once.
    fn enter_backup(&mut self, id: RouterId) {
        let (now, owner) = (self.now.mono, self.starts_as_master(id));
        let router = &mut self.routers[id];
        let from_fault = router.state == State::Fault;
        router.master = None;
        router.master_interval = router.config.advert_interval;
        router.silent_since = now;
        router.preempt_at = None;
        router.discarding = None;
        router.pending = owner.then_some(Cause::Owner);
        let wait = if owner { OWNER_START } else { router.down_time() };
        let late = std::mem::take(&mut router.waited) || from_fault;
        let announce_source = late && router.config.transport.is_unicast();
        let cause = if from_fault { Cause::FaultCleared } else { Cause::Started };
        self.transition(id, State::Backup, cause);
        self.arm(id, Timer::MasterDown, Some(now + wait));
        if announce_source {
            // Peers must learn the current location of our source address (Keepalived #1283).
            self.out(Output::Announce { router: id, what: Announced::Source, repeat: 1 });
        }
        // An owner changes from INIT to MASTER (RFC 9568 §6.4.1): the short BACKUP state is not
        // reported.
        if !owner {
            self.notify(id, NotifyKind::Backup);
        }
    }

    /// The master-down timer expired (RFC 9568 §6.4.2).
    pub(crate) fn master_down(&mut self, id: RouterId) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        if router.state != State::Backup {
            return;
        }
        router.wants_master = true;
        let silent = now.since(router.silent_since);
        let cause = router.pending.clone().unwrap_or_else(|| router.silence(silent, now));
        let again = now + router.down_time();
        let blockers = self.held_back_by(id);
        if blockers.is_empty() {
            self.event(id, EventKind::AdvertTimeout { cause: cause.clone(), held_back_by: vec![] });
            self.unit_to_master(id, cause);
            return;
        }
        self.arm(id, Timer::MasterDown, Some(again));
        if self.routers[id].reported_held_back {
            return;
        }
        self.routers[id].reported_held_back = true;
        let name = |&blocker: &RouterId| self.routers[blocker].config.name.clone();
        let held_back_by = blockers.iter().map(name).collect();
        self.event(id, EventKind::AdvertTimeout { cause, held_back_by });
    }

    /// All members that are not MASTER yet become MASTER.
    pub(crate) fn unit_to_master(&mut self, lead: RouterId, cause: Cause) {
        let unit = self.unit_led_by(lead);
        let is_by_bfd = unit.iter().all(|&member| self.routers[member].lost_master().is_some());
        let may_stand_in = unit.iter().all(|&member| self.routers[member].may_stand_in());
        let mut reported = false;
        for &member in &unit {
            if self.routers[member].state != State::Backup {
                continue;
            }
            self.routers[member].note_lost_master(may_stand_in);
            if !is_by_bfd {
                self.routers[member].end_handover();
            }
            if member != lead && !reported {
                self.report_group_transition(lead, State::Master);
                reported = true;
            }
            let cause = if member == lead { cause.clone() } else { self.group_cause(lead) };
            self.become_master(member, cause);
        }
        self.settle_group(lead, State::Master);
    }

    /// BACKUP → MASTER: advert, addresses, announcements, notification, in this order (§2.8).
    fn become_master(&mut self, id: RouterId, cause: Cause) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        let alone = !router.has_received_advert
            && !router.reported_no_adverts
            && matches!(cause, Cause::MasterDown { .. });
        let listened = now.since(router.started_at);
        let is_succession = cause.previous_master_is_alive();
        router.stats.count_master(&cause);
        router.reported_no_adverts |= alone;
        router.acting_254 = false;
        router.watch.restart_reminders(now);
        router.master = None;
        router.master_interval = router.config.advert_interval;
        router.pending = None;
        router.discarding = None;
        router.rival = None;
        router.contest = None;
        router.rival_owner = None;
        if router.ah_sequence >= wire::ah::LAST_SEQUENCE {
            // All receivers recognise the last number, and accept that the sequence restarts.
            router.ah_sequence = 0;
        }
        if router.config.priority.get() == 255 && !router.is_unfit {
            router.effective = 255;
        }
        self.arm(id, Timer::MasterDown, None);
        self.wait_for_lost_master(id);
        self.routers[id].end_preempt_delay();
        self.transition(id, State::Master, cause);
        self.advertise(id);
        self.out(Output::Hold { router: id });
        self.announce_takeover(id, is_succession);
        self.notify(id, NotifyKind::Master);
        if alone {
            self.report_no_adverts(id, listened);
        }
    }

    /// Sends an advert and sets the timer for the next one.
    pub(crate) fn advertise(&mut self, id: RouterId) {
        let priority = self.routers[id].priority_as_master();
        self.send_advert(id, priority);
        let interval = self.routers[id].config.advert_interval;
        // This shortens one interval only, because `advert_due` keeps the schedule.
        self.arm(id, Timer::Advert, Some(self.now.mono + interval - phase_offset(id, interval)));
    }

    /// The advert timer expired (RFC 9568 §6.4.3).
    pub(crate) fn advert_due(&mut self, id: RouterId, due: Time) {
        if self.routers[id].state != State::Master || self.stepped_down_late(id) {
            return;
        }
        if self.routers[id].ah_sequence >= wire::ah::LAST_SEQUENCE {
            // Our next advert would be rejected: stop sending, so that another router takes over.
            self.event(id, EventKind::SequenceExhausted);
            self.step_down(id, Cause::SequenceExhausted);
            return;
        }
        if self.offer(id) {
            return;
        }
        self.advertise(id);
        self.announce_after_rejected(id);
        // Return to the regular schedule gradually: the advert after a late one must not follow too
        // soon.
        let interval = self.routers[id].config.advert_interval;
        let next =
            (due + interval).max(self.now.mono + interval * 3 / 4 - phase_offset(id, interval));
        self.arm(id, Timer::Advert, Some(next));
    }

    /// Late-master protection: with `nopreempt`, a MASTER whose adverts were so late that another
    /// router must have taken over yields to it (§2.6). Returns whether it did.
    pub(crate) fn stepped_down_late(&mut self, id: RouterId) -> bool {
        let router = &self.routers[id];
        let Some(last) = router.last_advert else { return false };
        let silent = self.now.mono.since(last);
        let limit = router.late_limit();
        if router.state != State::Master
            || router.yielding.is_some()
            || router.config.preempt
            || router.is_offering()
            || silent <= limit
        {
            return false;
        }
        self.event(id, EventKind::LateMaster { silent, limit });
        self.step_down(id, Cause::LateMaster { silent });
        true
    }

    /// Calls [`Engine::stepped_down_late`] for every router. This must precede the adverts of all masters, because a
    /// late master's whole group steps down.
    pub(crate) fn step_down_late_masters(&mut self) {
        for id in self.order.clone() {
            self.stepped_down_late(id);
        }
    }

    /// MASTER → BACKUP of the whole unit.
    pub(crate) fn step_down(&mut self, lead: RouterId, cause: Cause) {
        let unit = self.unit_led_by(lead);
        let mut reported = false;
        for &member in &unit {
            if self.routers[member].state != State::Master {
                self.routers[member].wants_master = false;
                continue;
            }
            if member != lead && !reported {
                self.report_group_transition(lead, State::Backup);
                reported = true;
            }
            let cause = if member == lead { cause.clone() } else { self.group_cause(lead) };
            self.become_backup(member, cause);
        }
        self.settle_group(lead, State::Backup);
    }

    /// MASTER → BACKUP. Sends nothing.
    pub(crate) fn become_backup(&mut self, id: RouterId, cause: Cause) {
        let now = self.now.mono;
        let held = self.routers[id].holds();
        self.routers[id].end_preempt_delay();
        self.leave_master(id);
        let router = &mut self.routers[id];
        router.silent_since = now;
        router.pending = None;
        router.discarding = None;
        let wait = router.down_time();
        self.transition(id, State::Backup, cause);
        self.arm(id, Timer::MasterDown, Some(now + wait));
        if held {
            self.out(Output::Withdraw { router: id });
        }
        self.notify(id, NotifyKind::Backup);
    }

    /// Any state → FAULT.
    fn become_fault(&mut self, id: RouterId) {
        let router = &mut self.routers[id];
        router.master = None;
        router.pending = None;
        router.preempt_at = None;
        router.discarding = None;
        let reasons = router.faults.clone();
        self.become_idle(id, State::Fault, Cause::Fault { reasons });
        self.notify(id, NotifyKind::Fault);
    }

    /// Any state → FAULT or INIT. A MASTER resigns and withdraws at once.
    pub(crate) fn become_idle(&mut self, id: RouterId, to: State, cause: Cause) {
        let router = &self.routers[id];
        let (was_master, held) = (router.state == State::Master, router.holds());
        if was_master && router.yielding.is_none() {
            self.resign(id);
        }
        if was_master {
            self.leave_master(id);
        }
        self.disarm_all(id);
        if self.routers[id].state != to {
            self.transition(id, to, cause);
        }
        if held {
            self.out(Output::Withdraw { router: id });
        }
    }

    /// Sends priority 0: others may take over after their skew time.
    pub(crate) fn resign(&mut self, id: RouterId) {
        self.withdraw_rank(id);
        self.send_advert(id, 0);
    }

    /// Ends the MASTER state. The caller sets the following state.
    pub(crate) fn leave_master(&mut self, id: RouterId) {
        self.disarm_all(id);
        let router = &mut self.routers[id];
        router.stats.release_master += 1;
        router.yielding = None;
        router.rival = None;
        router.rejected_rivals = 0;
        router.contest = None;
        router.rival_owner = None;
    }

    /// Sets the state and emits an event.
    pub(crate) fn transition(&mut self, id: RouterId, to: State, cause: Cause) {
        let time = self.now;
        let router = &mut self.routers[id];
        let from = std::mem::replace(&mut router.state, to);
        router.wants_master = false;
        router.reported_held_back = false;
        router.last_transition = Some(TransitionRecord { time, from, to, cause: cause.clone() });
        self.event(id, EventKind::Transition { from, to, cause });
        self.watch_master(id);
    }

    /// The cause of a member that follows `lead`.
    pub(crate) fn group_cause(&self, lead: RouterId) -> Cause {
        let member = self.routers[lead].config.name.clone();
        let group = self.routers[lead].group.map(|group| self.groups[group].config.name.clone());
        Cause::Group { group: group.unwrap_or_default(), member }
    }

    fn report_no_adverts(&mut self, id: RouterId, listened: Duration) {
        let router = &self.routers[id];
        let peers = match &router.config.transport {
            Transport::Unicast { peers } => peers.iter().map(|peer| peer.address).collect(),
            Transport::Multicast { .. } => Vec::new(),
        };
        let interface = router.interface_name().to_owned();
        self.event(id, EventKind::NobodyHeard { listened, peers, interface });
    }
}
