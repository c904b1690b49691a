//! Master election: how a BACKUP and a MASTER react to an accepted advert. Follows RFC 9568 §6.4.2 and §6.4.3 (and
//! RFC 3768), with Keepalived's additions.

use std::net::IpAddr;
use std::time::Duration;

use crate::acceptance::Advert;
use crate::config::RouterId;
use crate::engine::Engine;
use crate::event::{Cause, Difference, EventKind, State};
use crate::io::NotifyKind;
use crate::router::Rival;
use crate::timers::Timer;

/// Interval for reporting a persistent second master again.
const RIVAL_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between responses to adverts, so that a sender cannot make us flood the link.
const MIN_RESPONSE_GAP: Duration = Duration::from_millis(1);

impl Engine {
    /// Handles an advert that passed all checks.
    pub(crate) fn accepted(&mut self, id: RouterId, advert: &Advert) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        if router.state == State::Master
            && router.yielding.is_none()
            && router.config.owner_ignore_adverts
            && router.is_owner()
        {
            return;
        }
        let before = router.peers.find(advert.from).and_then(|peer| peer.last_heard);
        let first = router.peers.accepted(advert.from, advert.priority, advert.interval, now);
        router.has_received_advert = true;
        if advert.priority == 0 {
            router.stats.pri_zero_rcvd += 1;
        }
        if first {
            let (address, priority) = (advert.from, advert.priority);
            self.log_advert(id, EventKind::PeerSeen { address, priority });
        }
        if self.routers[id].state == State::Backup && self.is_from_lower_backup(id, advert, before)
        {
            return;
        }
        match self.routers[id].state {
            State::Backup => self.receive_as_backup(id, advert),
            State::Master if self.routers[id].yielding.is_some() => {
                if advert.priority > 0 {
                    self.successor_advertised(id, advert.from);
                }
            }
            State::Master => self.receive_as_master(id, advert),
            State::Init | State::Fault => {}
        }
    }

    /// RFC 9568 §6.4.2 (Backup).
    fn receive_as_backup(&mut self, id: RouterId, advert: &Advert) {
        let now = self.now.mono;
        let from = advert.from;
        if self.routers[id].declines_offer(advert) {
            let wait = self.routers[id].down_time().max(self.offer_time(id) * 2);
            return self.arm(id, Timer::MasterDown, Some(now + wait));
        }
        if advert.priority == 0 {
            let router = &mut self.routers[id];
            let skew = router.skew_after_resignation();
            router.pending = Some(Cause::MasterResigned { from });
            self.log_advert(id, EventKind::MasterResigned { from, skew });
            self.arm(id, Timer::MasterDown, Some(now + skew));
            return;
        }
        if let Some(lead) = self.master_of_unit(id) {
            // This router has joined a group that is MASTER. Following another node would split the group, so this is
            // decided as between two masters, regardless of `nopreempt` and `preempt_delay`.
            let router = &self.routers[id];
            if (advert.priority, Some(from)) <= (router.effective, router.source) {
                self.discard_lower(id, advert, self.group_cause(lead));
                return;
            }
            self.step_down(id, self.group_cause(id));
        }
        match self.routers[id]
            .preemption(from, advert.priority)
            .filter(|_| !self.fitness.bars_preemption)
        {
            Some(cause) => {
                if !self.preempt_delayed(id, from) {
                    self.discard_lower(id, advert, cause);
                    return;
                }
            }
            None => {
                if self.routers[id].preempt_at.take().is_some() {
                    self.log_advert(id, EventKind::PreemptDelayStopped);
                }
            }
        }
        let router = &mut self.routers[id];
        router.wants_master = false;
        router.reported_held_back = false;
        router.pending = None;
        router.discarding = None;
        router.silent_since = now;
        let before = router.master.replace((from, advert.priority));
        // RFC 9568 §6.4.2: v3 adopts the interval of the master; in v2 all intervals are the same.
        let old = std::mem::replace(&mut router.master_interval, advert.interval);
        let wait = router.down_time();
        self.arm(id, Timer::MasterDown, Some(now + wait));
        self.watch_master(id);
        if old != advert.interval {
            self.log_advert(id, EventKind::IntervalLearned { from: old, to: advert.interval });
        }
        self.plan_reminder(id);
        if advert.priority > 1 && before.is_none() && self.was_late_master(id) {
            // Use the lowest priority: the master's may have dropped since this advert.
            self.send_advert_as_backup(id, 1, None);
        }
        let before = before.map(|(address, _)| address);
        if before != Some(from) {
            let priority = advert.priority;
            self.log_advert(id, EventKind::MasterChanged { from: before, to: from, priority });
            self.check_past_takeover(id, from);
        }
    }

    /// Whether we stepped down after a stall. Our kernel may have answered ARP requests meanwhile, or we were a second
    /// master before. The master must announce the addresses again, which it does when it receives a lower priority.
    /// False in strict mode, where our advert would only move a virtual MAC to us.
    fn was_late_master(&self, id: RouterId) -> bool {
        let router = &self.routers[id];
        let last = router.last_transition.as_ref();
        router.config.garp.lower_prio_repeat > 0
            && last.is_some_and(|last| matches!(last.cause, Cause::LateMaster { .. }))
    }

    /// Whether `preempt_delay` still protects a lower-priority master. Its first advert starts the
    /// delay.
    fn preempt_delayed(&mut self, id: RouterId, from: IpAddr) -> bool {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        let delay = router.config.preempt_delay;
        if delay.is_zero() {
            return false;
        }
        if let Some(at) = router.preempt_at {
            return now < at;
        }
        router.preempt_at = Some(now + delay);
        self.log_advert(id, EventKind::PreemptDelayStarted { from, delay });
        true
    }

    /// Ignores a master that we are about to preempt: the timer keeps running.
    ///
    /// The timer restarts if the first such advert of our master is late. This node may have stalled, and a stall
    /// temporarily changes our priority or the master's (`track_bfd`).
    fn discard_lower(&mut self, id: RouterId, advert: &Advert, cause: Cause) {
        let now = self.now.mono;
        let (from, theirs) = (advert.from, advert.priority);
        let router = &mut self.routers[id];
        let ours = router.effective;
        let has_followed = router.pending.replace(cause).is_none()
            && router.master.is_some_and(|(master, _)| master == from);
        let is_reported = router.discarding.replace(from) == Some(from);
        if is_reported {
            return;
        }
        if has_followed && now.since(router.silent_since) > router.master_interval * 5 / 4 {
            router.silent_since = now;
            let wait = router.down_time();
            self.arm(id, Timer::MasterDown, Some(now + wait));
        }
        let router = &self.routers[id];
        if router.handed_over {
            // With the longest skew time: a third router takes over first, if it can.
            let at = router.silent_since + (router.down_time() - router.skew() + router.skew_of(0));
            self.arm(id, Timer::MasterDown, Some(at));
        }
        self.log_advert(id, EventKind::DiscardingLower { from, theirs, ours });
    }

    /// RFC 9568 §6.4.3 (Active; Master in RFC 3768).
    fn receive_as_master(&mut self, id: RouterId, advert: &Advert) {
        let (from, theirs) = (advert.from, advert.priority);
        if theirs == 0 {
            self.log_advert(id, EventKind::OtherResigned { from });
            if self.may_respond(id) {
                self.advertise(id);
            }
            // A router that resigns has held the addresses too.
            self.announce_when_rival_is_gone(id);
            return;
        }
        let router = &mut self.routers[id];
        let ours = router.priority_as_master();
        let higher_address = router.source.is_some_and(|source| from > source);
        let is_equal = theirs == ours && ours != 255 && router.source != Some(from);
        if is_equal && router.preempts() && router.equal.replace(from) != Some(from) {
            self.event(id, EventKind::SamePriority { address: from, priority: theirs });
        }
        if self.routers[id].is_offering() {
            // Yield to an equal priority too: a fit peer may not have a higher one.
            self.yield_to(id, advert, Cause::HigherPriority { from, theirs, ours: 0 });
        } else if ours == 255 && theirs == 255 {
            self.receive_from_second_owner(id, advert, higher_address);
        } else if theirs > ours || (theirs == ours && higher_address) {
            let tie = theirs == ours;
            self.log_advert(id, EventKind::HigherPriority { from, theirs, ours });
            if !self.must_yield(id, tie) {
                return;
            }
            let cause = if tie {
                Cause::HigherAddress { from, priority: theirs }
            } else {
                Cause::HigherPriority { from, theirs, ours }
            };
            self.yield_to(id, advert, cause);
        } else {
            self.receive_lower_priority(id, advert);
        }
    }

    /// Changes to BACKUP because of this advert.
    fn yield_to(&mut self, id: RouterId, advert: &Advert, cause: Cause) {
        let router = &self.routers[id];
        if !router.is_offering()
            && (router.config.higher_prio_send_advert || self.took_over_without_resignation(id))
        {
            self.advertise(id);
        }
        self.check_false_takeover(id, advert);
        let router = &mut self.routers[id];
        router.master = Some((advert.from, advert.priority));
        router.master_interval = advert.interval;
        self.step_down(id, cause);
        self.plan_reminder(id);
    }

    /// Whether we became MASTER although the previous one had not resigned. It may have been MASTER
    /// all the time, behind a failed link or with another password, and clients may have learned our
    /// hardware address. It must announce its addresses again, which it does when it receives our
    /// advert.
    pub(crate) fn took_over_without_resignation(&self, id: RouterId) -> bool {
        self.unit(id).into_iter().any(|member| {
            let last = self.routers[member].last_transition.as_ref();
            last.is_some_and(|last| {
                matches!(
                    last.cause,
                    Cause::MasterDown { last: Some(_), .. }
                        | Cause::MasterRejected { .. }
                        | Cause::PathLost { .. }
                )
            })
        })
    }

    /// Handles an advert of a router that must yield to us: responds, and announces the addresses that its sender has
    /// announced.
    fn receive_lower_priority(&mut self, id: RouterId, advert: &Advert) {
        let now = self.now.mono;
        let (from, theirs) = (advert.from, advert.priority);
        let router = &mut self.routers[id];
        let ours = router.priority_as_master();
        let answered = !router.config.lower_prio_no_advert;
        // At most once per interval, however many adverts it sends.
        let min_gap = router.config.advert_interval / 2;
        let fresh = router.rival.as_ref().is_none_or(|rival| now.since(rival.last) >= min_gap);
        if fresh {
            self.log_advert(id, EventKind::LowerPriority { from, theirs, ours, answered });
        }
        if answered && self.may_respond(id) {
            self.advertise(id);
        }
        if !fresh {
            return self.announce_last_later(id);
        }
        if answered {
            self.send_sequence_numbers(id);
        }
        self.note_rival(id, advert);
        self.announce_after_lower(id);
        self.notify(id, NotifyKind::MasterRxLowerPri);
    }

    /// Whether we may respond to an advert: not if we have just sent one.
    pub(crate) fn may_respond(&self, id: RouterId) -> bool {
        let last = self.routers[id].last_advert;
        last.is_none_or(|last| self.now.mono.since(last) >= MIN_RESPONSE_GAP)
    }

    /// Reports a second master after its second advert, which shows that it does not yield (the
    /// first may have crossed ours), and periodically while it continues.
    fn note_rival(&mut self, id: RouterId, advert: &Advert) {
        let now = self.now.mono;
        let address = advert.from;
        let router = &mut self.routers[id];
        // A rival that was not reported yet must send regularly, like a MASTER: a BACKUP may probe us twice.
        let (down_time, max_gap) = (router.down_time(), advert.interval * 3 / 2);
        let before = router.rival.take().filter(|rival| {
            let silent = now.since(rival.last);
            // A router that has just yielded may also send a reminder.
            let is_reminder = advert.priority == 1 && rival.priority > 1;
            silent <= down_time
                && (rival.reported_at.is_some() || (silent <= max_gap && !is_reminder))
        });
        let (first, reported_at) =
            before.map_or((now, None), |rival| (rival.first, rival.reported_at));
        let should_report = first < now
            && reported_at
                .is_none_or(|reported_at| now.since(reported_at) >= RIVAL_REPORT_INTERVAL);
        let ours = router.config.advert_interval;
        let mut differs = Vec::new();
        if advert.interval != ours {
            differs.push(Difference::Interval { theirs: advert.interval, ours });
        }
        if let Some(list) = &advert.list_differs {
            let (missing, extra) = (list.missing.clone(), list.extra.clone());
            differs.push(Difference::Addresses { missing, extra });
        }
        if differs.is_empty() {
            differs.push(Difference::Nothing);
        }
        let (priority, lasting) = (advert.priority, now.since(first));
        let reported_at = if should_report { Some(now) } else { reported_at };
        router.rival = Some(Rival {
            address,
            priority,
            differs: differs.clone(),
            first,
            last: now,
            reported_at,
        });
        if !should_report {
            return;
        }
        self.event(id, EventKind::SecondMaster { address, priority, differs, lasting });
    }

    /// Two address owners: the one with the lower address yields. The other sends two more adverts; if the first still
    /// advertises after 1.2 intervals, it uses priority 254 until that one is gone.
    fn receive_from_second_owner(&mut self, id: RouterId, advert: &Advert, higher_address: bool) {
        let now = self.now.mono;
        let address = advert.from;
        if higher_address {
            self.event(id, EventKind::TwoOwners { address, we_give_way: true });
            self.yield_to(id, advert, Cause::TwoOwners { from: address });
            return;
        }
        let router = &mut self.routers[id];
        let timeout = router.config.advert_interval * 12 / 10;
        match router.rival_owner {
            None => {
                router.rival_owner = Some(now + timeout);
                self.event(id, EventKind::TwoOwners { address, we_give_way: false });
                self.advertise(id);
                self.advertise(id);
            }
            Some(at) if now < at => {}
            Some(at) if now.since(at) > timeout * 4 => {
                // The last advert is old: this is a new conflict.
                router.rival_owner = None;
                self.receive_from_second_owner(id, advert, higher_address);
            }
            Some(_) => {
                router.rival_owner = None;
                router.acting_254 = true;
                router.effective = 254;
                self.event(id, EventKind::TwoOwners { address, we_give_way: true });
                self.yield_to(id, advert, Cause::TwoOwners { from: address });
            }
        }
    }
}
