//! Fast takeover: a BACKUP monitors its master with a BFD session (RFC 5880), which detects a failure long before
//! three adverts are missed.
//!
//! BFD alone never causes a takeover. When the session goes down, the BACKUP probes the master with low-priority
//! adverts, to which a live master must respond. It becomes MASTER only if no response arrives within a time that
//! grows with its skew. After a false alarm, BFD is ignored for a while and only adverts are used.
//!
//! Several backups keep the order of the election: a backup that receives another's probe starts probing too, and
//! stops when it receives a probe from a backup with a higher priority.
//!
//! A backup that would win an election against its master (`nopreempt`, `preempt_delay`, equal priority) must not
//! replace it permanently after a short silence. It takes the addresses as a stand-in, and keeps advertising the
//! priority of its probes until the master-down timer would have expired.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::acceptance::Advert;
use crate::config::{RouterId, Settings};
use crate::engine::Engine;
use crate::event::{Cause, EventKind, State};
use crate::io::{MasterPath, Output, PathState};
use crate::router::Router;
use crate::time::Time;
use crate::timers::Timer;

/// The number of probe adverts sent to a silent master.
const PROBES: u32 = 3;
/// How long each probe waits for a response.
const PROBE_WAIT: Duration = Duration::from_millis(15);
/// The skew time after a BFD loss is a fraction of this, depending on the priority.
const SKEW: Duration = Duration::from_millis(32);
/// Consecutive probes are less than this apart.
const MAX_PROBE_GAP: Duration = PROBE_WAIT.saturating_mul(PROBES).saturating_add(SKEW);
/// How long a backup waits for another one that may have a higher priority.
const DEFER_TIME: Duration = Duration::from_millis(10);
/// BFD is not used below this master-down time: the operator has already chosen fast adverts.
const MIN_DOWN_TIME: Duration = Duration::from_secs(1);
/// How long BFD is ignored after a false alarm: minimum and maximum. The time doubles if the next false alarm follows
/// within ten times as long.
const AFTER_ALARM: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(3600)];
/// Like [`AFTER_ALARM`], after a takeover from a master that returned before three adverts were missed. It had only
/// stalled, as virtual machines may do every night, and the takeover broke its connections.
const AFTER_TAKEOVER: [Duration; 2] =
    [Duration::from_secs(3 * 3600), Duration::from_secs(7 * 86_400)];
/// How many reminders an unresponsive master gets after a false takeover. The delay doubles each time, so they span a
/// quarter of an hour with the default interval.
const REMINDERS: u32 = 9;

/// The BFD monitoring of the path to a router's master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The path to monitor.
    pub(crate) path: Option<MasterPath>,
    /// Detection time of its BFD session; `None` while there is none.
    pub(crate) detection: Option<Duration>,
    /// The path was lost, and the master is being probed.
    #[serde(skip)]
    alarm: Option<Alarm>,
    /// Until then another backup's probe does not start ours, because the master has just responded to one.
    #[serde(skip)]
    quiet_until: Option<Time>,
    /// Another backup has probed with the same priority, so only the real priorities show which one should win.
    #[serde(skip)]
    is_contested: bool,
    /// How long BFD is ignored since the last false alarm, and when that ends.
    distrust: Option<(Duration, Time)>,
    #[serde(skip)]
    reminder: Option<Reminder>,
}

/// A pending advert that prompts a master to announce its addresses again, because we have held them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reminder {
    master: IpAddr,
    at: Time,
    /// The number of reminders sent.
    sent: u32,
}

/// A master from which a router has taken over because BFD lost it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostMaster {
    pub(crate) address: IpAddr,
    /// The priority in its last advert.
    priority: u8,
    /// When the master-down timer would have expired. A master that returns earlier had only stalled.
    pub(crate) missed_at: Time,
    /// Until then the router advertises less than that priority, although its own is not lower.
    pub(crate) is_spared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Alarm {
    /// The detection time that has passed without a packet.
    detection: Duration,
    /// The number of probes left.
    left: u32,
    /// Another backup's probe started this alarm; our own session is still up.
    is_echo: bool,
    /// A backup that may have a higher priority is probing too.
    defers: bool,
}

impl Watch {
    /// Whether the master is being probed.
    pub(crate) fn is_probing(&self) -> bool {
        self.alarm.is_some()
    }

    /// Whether this report may change anything.
    pub(crate) fn changes_state(&self, path: MasterPath, state: PathState) -> bool {
        let is_known = match state {
            PathState::Watched { detection } => self.detection == Some(detection),
            PathState::Unwatched => self.detection.is_none(),
            PathState::Lost | PathState::Heard => false,
        };
        self.path == Some(path) && (self.is_probing() || !is_known)
    }

    /// Until when BFD is ignored.
    pub(crate) fn distrusted(&self, now: Time) -> Option<Time> {
        self.distrust.map(|(_, until)| until).filter(|&until| now < until)
    }

    /// Resets the backoff of a pending reminder, because we take the addresses again.
    pub(crate) fn restart_reminders(&mut self, now: Time) {
        self.reminder = self.reminder.map(|it| Reminder { at: now, sent: 0, ..it });
    }

    fn distrust_from(&mut self, now: Time, [min, max]: [Duration; 2]) -> Duration {
        let recent = self.distrust.filter(|&(last, until)| now.since(until) < last * 10);
        let lasting = recent.map_or(min, |(last, _)| (last * 2).clamp(min, max));
        self.distrust = Some((lasting, now + lasting));
        lasting
    }
}

impl Settings {
    pub(crate) fn allows_fast_takeover(&self) -> bool {
        // A master that does not respond to lower-priority adverts cannot be probed.
        let responds = !self.lower_prio_no_advert && !self.owner_ignore_adverts;
        // A master that does not announce again would not get its clients back after a false alarm.
        self.fast_takeover && responds && self.garp.lower_prio_repeat > 0
    }

    /// Whether a backup with these settings monitors its master with BFD, whatever its skew time is.
    #[must_use]
    pub fn benefits_from_bfd(&self) -> bool {
        let silence = self.advert_interval.saturating_mul(self.down_timer_adverts.into());
        self.allows_fast_takeover() && !self.strict && silence >= MIN_DOWN_TIME
    }
}

impl Router {
    /// The path to the master, if monitoring it with BFD is useful.
    fn path_to_master(&self) -> Option<MasterPath> {
        let (master, priority) = self.master?;
        // A probe needs a priority below the master's, and 0 would be a resignation.
        let useful = self.state == State::Backup
            && priority > 1
            && self.config.fast_takeover
            && self.down_time() >= MIN_DOWN_TIME
            && !self.stopped;
        let interface = self.config.interface.as_ref()?.id;
        // With the same `mcast_src_ip` on both nodes, the master has no address of its own for BFD.
        let source = self.source.filter(|source| *source != master)?;
        useful.then_some(MasterPath { interface, source, master })
    }

    /// The master of a BACKUP, if BFD has lost it and it does not respond to probes.
    pub(crate) fn lost_master(&self) -> Option<LostMaster> {
        let Some(Cause::PathLost { master, priority, .. }) = self.pending else { return None };
        // Use the real priority even after a handover: it must be advertised before a third router without BFD
        // preempts.
        let skew = self.skew_of(self.effective);
        let missed_at = self.silent_since + (self.down_time().saturating_sub(self.skew()) + skew);
        Some(LostMaster { address: master, priority, missed_at, is_spared: false })
    }

    /// Whether a BACKUP would leave the addresses to its master, had BFD not lost it, and may stand in for it.
    pub(crate) fn may_stand_in(&self) -> bool {
        self.lost_master().is_some()
            && self.discarding.is_none()
            && !self.handed_over
            && !self.watch.is_contested
    }

    /// Records the master that it takes over from, if the cause is a BFD loss.
    pub(crate) fn note_lost_master(&mut self, may_stand_in: bool) {
        let is_spared = |lost: LostMaster| may_stand_in && self.effective >= lost.priority;
        self.lost_by_bfd =
            self.lost_master().map(|lost| LostMaster { is_spared: is_spared(lost), ..lost });
    }

    /// Whether it took over from `from` after a BFD loss, and the master-down timer would not have expired yet.
    fn was_false_takeover(&self, from: IpAddr, now: Time) -> bool {
        self.lost_by_bfd.is_some_and(|lost| lost.address == from && now < lost.missed_at)
    }

    /// The master for which it stands in, although it would win an election.
    pub(crate) fn spared_master(&self) -> Option<LostMaster> {
        self.lost_by_bfd.filter(|lost| lost.is_spared && self.timers.at(Timer::StandIn).is_some())
    }

    /// The priority that it advertises while probing and as MASTER. A handed-over router uses the lowest: a stalled
    /// successor reads these adverts later, and the stall may have lowered its priority (`track_bfd`).
    pub(crate) fn priority_as_master(&self) -> u8 {
        match self.spared_master() {
            _ if self.handed_over => 1,
            Some(lost) => self.effective.min(lost.priority.saturating_sub(1)).max(1),
            None => self.effective,
        }
    }

    /// Skew_Time when BFD detects the loss of the master.
    fn fast_skew(&self) -> Duration {
        SKEW * (256 - u32::from(self.effective)) / 256
    }

    /// How long a lost master may take to respond, over all probes.
    fn probe_timeout(&self) -> Duration {
        PROBE_WAIT * PROBES + self.fast_skew()
    }

    /// The master has resigned, and we are about to take over.
    fn master_resigned(&self) -> bool {
        matches!(self.pending, Some(Cause::MasterResigned { .. }))
    }

    /// The priority for probing a master with priority `theirs`, which responds only to lower ones.
    fn probe_priority(&self, theirs: u8) -> u8 {
        self.priority_as_master().min(theirs.saturating_sub(1)).max(1)
    }

    /// The skew time after a master's resignation. If we monitor the master with BFD, so do all other backups, and they
    /// need no more time than after a loss.
    pub(crate) fn skew_after_resignation(&self) -> Duration {
        let skew = self.skew();
        if self.watch.detection.is_none() {
            return skew;
        }
        let fast = self.fast_skew();
        if self.lets_third_go_first() {
            return (SKEW + fast).min(skew);
        }
        // High priorities have little time left to subtract, and must stay in order.
        fast.saturating_sub(self.head_start()).max(fast / 4).min(skew)
    }

    /// How much earlier this backup takes over after a resignation. There are no probes then, and one priority step is
    /// too small a part of [`SKEW`] for one backup's advert to reach the other in time. But all backups know the
    /// master's priority, so those close to it start early. A higher priority never gets a smaller head start.
    fn head_start(&self) -> Duration {
        // If we were about to preempt the master, its stored priority is out of date.
        let master = self.master.filter(|&(address, _)| self.discarding != Some(address));
        match master.map_or(0, |(_, theirs)| theirs.saturating_sub(self.effective)) {
            0..=1 => Duration::from_millis(10),
            2..=15 => Duration::from_millis(4),
            _ => Duration::ZERO,
        }
    }

    /// The longest time from the death of the master until this router takes over.
    pub(crate) fn takeover_time(&self) -> Duration {
        let by_adverts = self.down_time();
        match self.watch.detection {
            Some(detection) => (detection + self.probe_timeout()).min(by_adverts),
            None => by_adverts,
        }
    }
}

impl Engine {
    /// [`Input::Path`](crate::Input::Path)
    pub(crate) fn path(&mut self, path: MasterPath, state: PathState) {
        for id in self.order.clone() {
            if self.routers[id].watch.path == Some(path) {
                match state {
                    PathState::Watched { detection } => self.watched(id, Some(detection)),
                    PathState::Unwatched => self.watched(id, None),
                    PathState::Lost => self.path_lost(id),
                    PathState::Heard => self.bfd_packet_received(id),
                }
            }
        }
    }

    fn watched(&mut self, id: RouterId, detection: Option<Duration>) {
        let router = &mut self.routers[id];
        let before = std::mem::replace(&mut router.watch.detection, detection);
        let is_settled = |alarm: &mut Alarm| detection.is_some() || alarm.is_echo;
        if router.watch.alarm.take_if(is_settled).is_some() {
            self.arm(id, Timer::Path, None);
        }
        let router = &self.routers[id];
        let within = router.takeover_time();
        let Some(MasterPath { master, .. }) = router.watch.path.filter(|_| before != detection)
        else {
            return;
        };
        let by_bfd = detection.is_some();
        self.log_advert(id, EventKind::MasterWatched { master, by_bfd, within });
    }

    /// No BFD packet was received from the master for the detection time.
    fn path_lost(&mut self, id: RouterId) {
        let router = &mut self.routers[id];
        if let Some(alarm) = &mut router.watch.alarm {
            alarm.is_echo = false;
        }
        // After a resignation the timer is about to expire anyway.
        if router.master_resigned() {
            router.watch.detection = None;
        }
        self.start_probing(id, false);
    }

    /// A BFD packet also counts as a response: a firewall that is being loaded may pass BFD before adverts.
    fn bfd_packet_received(&mut self, id: RouterId) {
        if self.routers[id].watch.alarm.is_some_and(|alarm| !alarm.is_echo) {
            self.distrust_path(id);
        }
    }

    fn start_probing(&mut self, id: RouterId, is_echo: bool) {
        let router = &mut self.routers[id];
        if let Some(detection) = router.watch.detection.take() {
            let alarm = Alarm { detection, left: PROBES, is_echo, defers: false };
            router.watch.alarm = Some(alarm);
            router.watch.is_contested = false;
            self.probe_master(id);
        }
    }

    /// Handles [`Timer::Path`]: the master did not respond, or BFD may be used again.
    pub(crate) fn path_due(&mut self, id: RouterId) {
        match self.routers[id].watch.alarm {
            None => self.watch_master(id),
            Some(alarm @ Alarm { left: 0, defers: true, .. }) => {
                self.routers[id].watch.alarm = Some(Alarm { defers: false, ..alarm });
                self.arm(id, Timer::Path, Some(self.now.mono + DEFER_TIME));
            }
            Some(Alarm { left: 0, detection, .. }) => {
                let router = &mut self.routers[id];
                router.watch.alarm = None;
                if let Some((master, priority)) = router.master {
                    let silent = self.now.mono.since(router.silent_since);
                    router.pending = Some(Cause::PathLost { master, priority, detection, silent });
                }
                self.master_down(id);
            }
            Some(_) => self.probe_master(id),
        }
    }

    /// Sends a probe: an advert with a lower priority, to which a master must respond.
    fn probe_master(&mut self, id: RouterId) {
        let router = &mut self.routers[id];
        let master = router.last_seen_master();
        let (Some(alarm), Some((_, theirs))) = (&mut router.watch.alarm, master) else {
            return;
        };
        alarm.left -= 1;
        let next = self.now.mono + router.probe_timeout() / PROBES;
        let lower = router.probe_priority(theirs);
        self.send_advert_as_backup(id, lower, None);
        self.arm(id, Timer::Path, Some(next));
    }

    /// Handles an advert while the master is monitored or probed. Returns whether to ignore it, because its sender is
    /// another backup that ranks below us. `before` is the time of that sender's previous advert.
    pub(crate) fn is_from_lower_backup(
        &mut self,
        id: RouterId,
        advert: &Advert,
        before: Option<Time>,
    ) -> bool {
        let group = self.routers[id].group.map(|group| &self.groups[group]);
        let leads = group.is_none_or(|group| group.members.first() == Some(&id));
        let router = &self.routers[id];
        let (alarm, resigned) = (router.watch.alarm, router.master_resigned());
        let Some((master, theirs)) = router.last_seen_master() else { return false };
        if advert.from == master {
            // Our probes have ended, and only the sync group has kept us from taking over.
            let is_back = router.lost_master().is_some_and(|lost| self.now.mono < lost.missed_at);
            match alarm {
                Some(alarm) if alarm.is_echo || advert.priority == 0 => {
                    self.routers[id].watch.quiet_until = Some(self.now.mono + alarm.detection);
                    self.stop_probing(id, true);
                }
                Some(_) => self.distrust_path(id),
                None if is_back && advert.priority > 0 => self.distrust_path(id),
                None => {}
            }
            return false;
        }
        // A lower-priority backup has taken over while another member still probes. With `nopreempt` or `preempt_delay`
        // we would follow it, and block our group.
        if router.lost_master().is_some()
            && (theirs..router.priority_as_master()).contains(&advert.priority)
            && self.unit(id).iter().any(|&member| self.routers[member].watch.is_probing())
        {
            return true;
        }
        let is_watched = router.watch.detection.is_some() && !router.wants_master;
        let is_probe = (1..theirs).contains(&advert.priority);
        if alarm.is_none() && !(is_watched && (resigned || is_probe)) {
            return false;
        }
        let is_held_low = alarm.is_some() || (resigned && router.lets_third_go_first());
        let ours = if is_held_low { router.priority_as_master() } else { router.effective };
        // Probes are capped below the master's priority, so a sender at the cap may rank above or below us.
        let probing = router.probe_priority(theirs);
        let is_unsure = advert.priority == probing && probing < ours;
        // Addresses may be in a different order on each link of a group, so those of its first member decide.
        let has_higher_address = leads && Some(advert.from) > router.source;
        let is_better = match advert.priority.cmp(&ours) {
            Ordering::Less => false,
            Ordering::Equal => resigned || has_higher_address,
            Ordering::Greater => true,
        };
        if is_better && !is_unsure {
            if alarm.is_some() {
                self.stop_probing(id, false);
                // The replacement of a lost successor is compared with that successor: its checks may have failed.
                if let Some(best) = &mut self.routers[id].best {
                    best.master = advert.from;
                }
            }
            return false;
        }
        // Probes that arrive after the master's response would keep two backups triggering each other.
        let is_quiet = router.watch.quiet_until.is_some_and(|until| self.now.mono < until);
        // A reminder is a single advert with the lowest priority. Its master may not receive adverts, and so would not
        // respond to our probes.
        let is_single = before.is_none_or(|before| self.now.mono.since(before) > MAX_PROBE_GAP);
        let is_reminder = advert.priority == 1 && is_single;
        if alarm.is_none() && !resigned && !is_quiet && !is_reminder {
            self.start_probing(id, true);
        }
        let router = &mut self.routers[id];
        if let Some(alarm) = &mut router.watch.alarm {
            alarm.defers |= is_unsure && has_higher_address;
            router.watch.is_contested |= is_unsure;
        }
        true
    }

    /// Stops probing. `is_watched`: the BFD session is still up.
    fn stop_probing(&mut self, id: RouterId, is_watched: bool) {
        let watch = &mut self.routers[id].watch;
        let detection = watch.alarm.take().map(|alarm| alarm.detection);
        watch.detection = detection.filter(|_| is_watched);
        self.arm(id, Timer::Path, None);
    }

    /// Ignores BFD for a while, because it has lost a master that is alive.
    fn distrust_path(&mut self, id: RouterId) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        router.watch.alarm = None;
        let lasting = router.watch.distrust_from(now, AFTER_ALARM);
        if let Some(master) = router.master.map(|(master, _)| master) {
            self.event(id, EventKind::FalseAlarm { master, lasting });
        }
        self.watch_master(id);
    }

    /// Called before a MASTER yields. If it took over after a BFD loss, and the master-down timer would not have
    /// expired yet, that was a false alarm for its whole group.
    ///
    /// The cause of the loss, such as a firewall that is being loaded, may still keep the other router from receiving
    /// our adverts. It would never announce its addresses again, and clients would stay with us. So it gets reminders
    /// later.
    pub(crate) fn check_false_takeover(&mut self, id: RouterId, advert: &Advert) {
        let now = self.now.mono;
        // The firewalls of two nodes open soon after each other, so remind early. A single reminder waits, to have a
        // better chance, and so does one that a third node would mistake for a probe.
        let is_soon =
            self.repeats_reminders(id, advert.priority) && advert.interval / 4 > MAX_PROBE_GAP;
        let router = &mut self.routers[id];
        if !router.was_false_takeover(advert.from, now) {
            return;
        }
        // In strict mode the master announces nothing, and our advert would only move a virtual MAC to us.
        let announces = router.config.garp.lower_prio_repeat > 0;
        let at = if is_soon { now } else { now + router.down_time() };
        let reminder = Reminder { master: advert.from, at, sent: 0 };
        router.watch.reminder = announces.then_some(reminder);
        self.distrust_unit(id);
    }

    /// Called when a BACKUP follows a new master. It may have yielded, to a better backup's probe or with its group,
    /// before it could detect that its takeover from this master was false.
    pub(crate) fn check_past_takeover(&mut self, id: RouterId, master: IpAddr) {
        let (router, now) = (&self.routers[id], self.now.mono);
        let has_yielded =
            router.last_transition.as_ref().is_some_and(|it| it.from == State::Master);
        let is_distrusted = router.watch.distrusted(now).is_some();
        if has_yielded && !is_distrusted && router.was_false_takeover(master, now) {
            self.distrust_unit(id);
            for member in self.unit(id) {
                self.watch_master(member);
            }
        }
    }

    /// After a false takeover, ignores BFD for all members that took over because of it.
    fn distrust_unit(&mut self, id: RouterId) {
        let now = self.now.mono;
        for member in self.unit_led_by(id) {
            let router = &mut self.routers[member];
            if let Some(LostMaster { address: master, .. }) = router.lost_by_bfd {
                let lasting = router.watch.distrust_from(now, AFTER_TAKEOVER);
                self.event(member, EventKind::FalseAlarm { master, lasting });
            }
        }
    }

    /// Called when a BACKUP receives its master's advert. A reminder is sent halfway between two adverts, so that the
    /// response can be distinguished from them.
    pub(crate) fn plan_reminder(&mut self, id: RouterId) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        let Some(Reminder { at, sent, .. }) = router.watch.reminder else { return };
        let interval = router.master_interval;
        if sent > 0 && router.last_advert.is_some_and(|last| now.since(last) < interval / 4) {
            router.watch.reminder = None;
        } else if at <= now {
            self.arm(id, Timer::Reminder, Some(now + interval / 2));
        }
    }

    /// Whether a master of this priority is reminded more than once.
    fn repeats_reminders(&self, id: RouterId, theirs: u8) -> bool {
        // With a virtual MAC, the master's own adverts bring the clients back, and each of ours diverts them for a
        // while.
        let does_harm =
            self.unit(id).iter().all(|&it| self.routers[it].config.adverts_draw_clients);
        // An owner may ignore adverts, so a missing response does not mean that it received none.
        !does_harm && theirs != 255
    }

    /// [`Timer::Reminder`]
    pub(crate) fn remind(&mut self, id: RouterId) {
        let theirs = self.routers[id].master.map_or(0, |(_, priority)| priority);
        let repeats = self.repeats_reminders(id, theirs);
        let router = &mut self.routers[id];
        let is_following = router.state == State::Backup && theirs > 1 && router.pending.is_none();
        let Some(Reminder { master, sent, .. }) = router.watch.reminder.take_if(|_| is_following)
        else {
            return;
        };
        // A different master announced the addresses when it took over.
        if router.master.is_some_and(|(address, _)| address != master) {
            return;
        }
        let wait = match sent {
            // Counted from when we yielded.
            0 => router.down_time().saturating_sub(router.master_interval / 2),
            _ => router.down_time() * (1 << sent),
        };
        let next = Reminder { master, at: self.now.mono + wait, sent: sent + 1 };
        router.watch.reminder = (repeats && next.sent < REMINDERS).then_some(next);
        // Use the lowest priority: the master's may have dropped since its advert, and a third node may mistake us for
        // its master.
        self.send_advert_as_backup(id, 1, Some(master));
    }

    /// Asks the caller to monitor the path to the router's master, if that has changed.
    pub(crate) fn watch_master(&mut self, id: RouterId) {
        let now = self.now.mono;
        let router = &mut self.routers[id];
        let path = router.path_to_master();
        let distrusted = path.and(router.watch.distrusted(now));
        let path = path.filter(|_| distrusted.is_none());
        if path != router.watch.path {
            router.watch = Watch { path, distrust: router.watch.distrust, ..Watch::default() };
            self.out(Output::Watch { router: id, path });
        }
        if self.routers[id].watch.alarm.is_none() {
            self.arm(id, Timer::Path, distrusted);
        }
    }

    /// Requests monitoring again for a resumed router. The caller then reports the session's state.
    pub(crate) fn resume_watch(&mut self, id: RouterId) {
        let before = self.routers[id].watch.path;
        self.watch_master(id);
        if before.is_some() && self.routers[id].watch.path == before {
            self.out(Output::Watch { router: id, path: before });
        }
    }
}
