//! Planned stop, handover and removal. Make before break: a MASTER resigns, but keeps its addresses until its
//! successor has sent an advert or must have taken over. Exclusive addresses are removed immediately.

use std::net::IpAddr;
use std::time::Duration;

use crate::config::RouterId;
use crate::engine::Engine;
use crate::event::{Cause, EventKind, State, YieldReason};
use crate::handover::BestPriorities;
use crate::io::{NotifyKind, Output};
use crate::router::Yielding;
use crate::timers::Timer;

/// How much longer a handover waits for a unicast peer, which may be at a distant site. At most an interval.
const ROUND_TRIP: Duration = Duration::from_millis(250);

impl Engine {
    /// [`Input::Stop`](crate::Input::Stop)
    pub(crate) fn stop(&mut self) {
        self.stopping = true;
        for id in self.order.clone() {
            self.resign_if_joining(id);
        }
        for id in self.order.clone() {
            match self.routers[id].state {
                State::Master => self.start_yielding(id, YieldReason::Stop),
                _ => self.end(id, Cause::Stopped),
            }
        }
        self.finish_stop();
    }

    /// [`Input::Release`](crate::Input::Release)
    pub(crate) fn release(&mut self) {
        self.stopping = true;
        for id in self.order.clone() {
            self.end(id, Cause::Released);
        }
        self.finish_stop();
    }

    /// [`Input::Handover`](crate::Input::Handover): the whole unit.
    pub(crate) fn hand_over(&mut self, lead: RouterId) {
        if let Some(master) = self.master_of_unit(lead) {
            // A member that a reload has just added must resign too: the successor's group waits for it.
            self.unit_to_master(master, self.group_cause(master));
        }
        for id in self.unit_led_by(lead) {
            let router = &mut self.routers[id];
            match router.state {
                State::Master if router.yielding.is_none() => {
                    self.start_yielding(id, YieldReason::Handover);
                }
                State::Master => {}
                _ if router.handed_over => {}
                State::Backup | State::Init | State::Fault => {
                    router.handed_over = true;
                    self.event(id, EventKind::HandedOver);
                }
            }
        }
    }

    /// [`Input::Reclaim`](crate::Input::Reclaim): the whole unit.
    pub(crate) fn reclaim(&mut self, lead: RouterId) {
        self.hold_again(lead);
        for id in self.unit_led_by(lead) {
            let router = &mut self.routers[id];
            if router.yielding.is_some_and(|yielding| yielding.why == YieldReason::Handover) {
                self.event(id, EventKind::Reclaimed);
                self.master_again(id);
                continue;
            }
            if !router.end_handover() {
                continue;
            }
            let preempts = router.state == State::Backup
                && router.preempts()
                && router.master.is_some_and(|(_, priority)| priority < router.effective);
            if preempts {
                // Requested by an operator: do not wait for the timer or preempt_delay.
                router.pending = Some(Cause::Reclaimed);
                router.preempt_at = Some(self.now.mono);
                self.arm(id, Timer::MasterDown, Some(self.now.mono));
            }
            self.event(id, EventKind::Reclaimed);
        }
    }

    /// Resigns and waits. The state stays MASTER, but no adverts are sent.
    pub(crate) fn start_yielding(&mut self, id: RouterId, why: YieldReason) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        if let Some(yielding) = &mut router.yielding {
            // A stop during a handover.
            yielding.why = why;
            return;
        }
        // If it stands in for a lost master, this is a new attempt.
        router.end_handover();
        let has_withdrawn = router.config.is_exclusive;
        router.yielding = Some(Yielding { why, since: now, has_withdrawn });
        let longest = self.yield_time(id);
        self.resign(id);
        if has_withdrawn {
            self.out(Output::Withdraw { router: id });
        }
        self.disarm_all(id);
        self.arm(id, Timer::Yield, Some(now + longest));
        self.event(id, EventKind::Yielding { why, longest });
    }

    /// How long a router waits for its successor, whose group takes over only when the slowest member is ready.
    fn yield_time(&self, id: RouterId) -> Duration {
        let times = self.unit(id).into_iter().map(|member| self.routers[member].yield_time());
        times.max().unwrap_or_default() + self.time_for_distance(id)
    }

    /// Extra wait for distant peers: a handover that is cancelled too early preempts its successor. Waiting costs
    /// nothing while this node still has all addresses.
    fn time_for_distance(&self, id: RouterId) -> Duration {
        let unit = self.unit(id);
        let configs = || unit.iter().map(|&member| &self.routers[member].config);
        let is_handover =
            self.routers[id].yielding.is_some_and(|it| it.why == YieldReason::Handover);
        if !is_handover || configs().any(|it| it.is_exclusive) {
            return Duration::ZERO;
        }
        let unicast = configs().filter(|it| it.transport.is_unicast());
        unicast.map(|it| it.advert_interval.min(ROUND_TRIP)).max().unwrap_or_default()
    }

    /// Restarts the wait for successors: a resumed engine's resignations are sent only now.
    pub(crate) fn restart_successor_wait(&mut self) {
        for id in self.order.clone() {
            if self.is_yielding(id) {
                let until = self.now.mono + self.yield_time(id);
                self.arm(id, Timer::Yield, Some(until));
            }
        }
    }

    /// The successor's first advert was received.
    pub(crate) fn successor_advertised(&mut self, id: RouterId, from: IpAddr) {
        let successor_peer = self.routers[id].peers.find(from).cloned();
        self.yielded(id, Some(from));
        let router = &mut self.routers[id];
        if router.state == State::Backup
            && let Some(peer) = successor_peer
        {
            router.master = peer.priority.map(|priority| (from, priority));
            let ours = router.effective;
            router.best = peer.priority.map(|it| BestPriorities::after(None, from, it, ours));
            router.master_interval = peer.interval.unwrap_or(router.master_interval);
            let wait = router.down_time();
            self.arm(id, Timer::MasterDown, Some(self.now.mono + wait));
            self.watch_master(id);
        }
    }

    /// The maximum wait for a successor is over.
    pub(crate) fn yield_over(&mut self, id: RouterId) {
        let Some(yielding) = self.routers[id].yielding else { return };
        let has_member_left = self.unit(id).iter().any(|&member| self.has_left(member));
        if yielding.why == YieldReason::Handover && !has_member_left {
            // No successor: keep the addresses, so that they stay reachable.
            let waited = self.now.mono.since(yielding.since);
            self.hold_again(id);
            for member in self.unit_led_by(id) {
                if self.routers[member].state == State::Master {
                    self.event(member, EventKind::HandoverFailed { waited });
                    self.master_again(member);
                } else if self.routers[member].end_handover() {
                    self.event(member, EventKind::Reclaimed);
                }
            }
        } else {
            self.yielded(id, None);
        }
    }

    /// Whether a member has left its addresses to another node. One that a reload has just added never had them.
    fn has_left(&self, id: RouterId) -> bool {
        let router = &self.routers[id];
        let is_new = router.last_transition.as_ref().is_some_and(|it| it.from == State::Init);
        match router.state {
            State::Master | State::Init => false,
            State::Backup => !is_new || router.master.is_some(),
            State::Fault => true,
        }
    }

    /// Restores the addresses that the unit has withdrawn for a failed or cancelled handover. Scripts are notified,
    /// because the routes that they added were removed with the addresses.
    fn hold_again(&mut self, lead: RouterId) {
        let mut members = self.unit_led_by(lead);
        members.retain(|&id| {
            let yielding = self.routers[id].yielding;
            yielding.is_some_and(|it| it.has_withdrawn && it.why == YieldReason::Handover)
        });
        for &id in &members {
            self.out(Output::Hold { router: id });
            self.notify(id, NotifyKind::Master);
        }
        if let Some(group) = members.first().and_then(|&id| self.routers[id].group) {
            self.notify_group(group, NotifyKind::Master);
        }
    }

    /// A resigned router becomes a regular MASTER again.
    fn master_again(&mut self, id: RouterId) {
        self.routers[id].yielding = None;
        self.disarm_all(id);
        self.advertise(id);
        self.announce_takeover(id, false);
    }

    fn yielded(&mut self, id: RouterId, successor: Option<IpAddr>) {
        let Some(yielding) = self.routers[id].yielding else { return };
        let after = self.now.mono.since(yielding.since);
        self.event(id, EventKind::Yielded { successor, after });
        match yielding.why {
            YieldReason::Stop => {
                self.end(id, Cause::Stopped);
                self.finish_stop();
            }
            YieldReason::Handover => {
                self.routers[id].handed_over = true;
                self.become_backup(id, Cause::Handover { successor });
                self.event(id, EventKind::HandedOver);
                let unit = self.unit(id);
                if unit.iter().all(|&member| self.routers[member].state != State::Master) {
                    self.settle_group(id, State::Backup);
                }
            }
        }
    }

    /// Ends a router: removes what it holds, and ignores further events.
    pub(crate) fn end(&mut self, id: RouterId, cause: Cause) {
        let router = &mut self.routers[id];
        if router.stopped {
            return;
        }
        router.stopped = true;
        self.become_idle(id, State::Init, cause);
        if self.started {
            self.notify(id, NotifyKind::Stop);
        }
        let Some(group) = self.routers[id].group else { return };
        let members = &self.groups[group].members;
        if self.started && members.iter().all(|&member| self.routers[member].stopped) {
            self.groups[group].state = State::Init;
            self.notify_group(group, NotifyKind::Stop);
        }
    }

    fn finish_stop(&mut self) {
        // Check in reverse: this runs after each router, and routers mostly stop in order.
        let done = self.order.iter().rev().all(|&id| self.routers[id].stopped);
        if done && self.stopping && !self.stopped {
            self.stopped = true;
            self.out(Output::Stopped);
        }
    }
}
