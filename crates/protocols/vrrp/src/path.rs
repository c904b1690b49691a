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

/// Adverts with which a silent master is asked whether it is still there.
const QUESTIONS: u32 = 3;
/// How long each of them may remain without an answer.
const ANSWER: Duration = Duration::from_millis(15);
/// What the skew after a loss is a part of, by the priority.
const SKEW: Duration = Duration::from_millis(32);
/// Questions follow each other sooner than this.
const ALONE: Duration = ANSWER.saturating_mul(QUESTIONS).saturating_add(SKEW);
/// How long a backup lets another one go first that may be better.
const COURTESY: Duration = Duration::from_millis(10);
/// Where adverts are missed this soon, somebody has chosen so, and nothing else is watched.
const SOON: Duration = Duration::from_secs(1);
/// How long BFD is not trusted after a false alarm, at first and at most. It is doubled if the next one comes
/// soon: within ten times as long.
const AFTER_ALARM: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(3600)];
/// The same after a takeover from a master that was back before three adverts were missed. It stood still,
/// as hypervisors let machines do each night, and its connections were lost for that.
const AFTER_TAKEOVER: [Duration; 2] =
    [Duration::from_secs(3 * 3600), Duration::from_secs(7 * 86_400)];
/// How often a master that does not answer is told of a false takeover, each time after twice as long: for a quarter
/// of an hour with the usual interval.
const REMINDERS: u32 = 9;

/// How the path to a router's master is watched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The path that is to be watched.
    pub(crate) path: Option<MasterPath>,
    /// Detection time of its BFD session; `None` while there is none.
    pub(crate) detection: Option<Duration>,
    /// The path was lost, and the master is being asked.
    #[serde(skip)]
    alarm: Option<Alarm>,
    /// Until when another backup's question is not repeated: the master has just answered such a one.
    #[serde(skip)]
    answered: Option<Time>,
    /// Another backup has asked with the same priority as we: only our own ones tell who is better.
    #[serde(skip)]
    is_contested: bool,
    /// How long BFD was not trusted after the last false alarm, and when that ends.
    distrust: Option<(Duration, Time)>,
    #[serde(skip)]
    reminder: Option<Reminder>,
}

/// A master is to be told again that we have had its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reminder {
    master: IpAddr,
    /// From when.
    at: Time,
    /// How often it was told.
    sent: u32,
}

/// A master from which a router has taken over because BFD lost it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostMaster {
    pub(crate) address: IpAddr,
    /// The priority in its last advert.
    priority: u8,
    /// When adverts alone would have missed it. If it is back before, it has only stood still.
    pub(crate) missed_at: Time,
    /// Until then the router stays below that priority, although its own is not lower.
    pub(crate) is_spared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Alarm {
    /// The detection time that has passed in silence.
    detection: Duration,
    /// Questions that can still be asked.
    left: u32,
    /// Another backup asks; for us the path still works.
    is_echo: bool,
    /// A backup asks that may be better.
    gives_way: bool,
}

impl Watch {
    /// Whether the master is being asked.
    pub(crate) fn is_asking(&self) -> bool {
        self.alarm.is_some()
    }

    /// Whether this report may change anything.
    pub(crate) fn is_news(&self, path: MasterPath, state: PathState) -> bool {
        let is_known = match state {
            PathState::Watched { detection } => self.detection == Some(detection),
            PathState::Unwatched => self.detection.is_none(),
            PathState::Lost | PathState::Heard => false,
        };
        self.path == Some(path) && (self.is_asking() || !is_known)
    }

    /// Until when BFD is not trusted.
    pub(crate) fn distrusted(&self, now: Time) -> Option<Time> {
        self.distrust.map(|(_, until)| until).filter(|&until| now < until)
    }

    /// We take the addresses once more. A master that is still to be told must not wait for that as long as by now.
    pub(crate) fn restart_reminders(&mut self, now: Time) {
        self.reminder = self.reminder.map(|it| Reminder { at: now, sent: 0, ..it });
    }

    fn distrust_from(&mut self, now: Time, [least, most]: [Duration; 2]) -> Duration {
        let recent = self.distrust.filter(|&(last, until)| now.since(until) < last * 10);
        let lasting = recent.map_or(least, |(last, _)| (last * 2).clamp(least, most));
        self.distrust = Some((lasting, now + lasting));
        lasting
    }
}

impl Settings {
    pub(crate) fn allows_fast_takeover(&self) -> bool {
        // A master that does not answer lower adverts cannot be asked whether it is still there.
        let answers = !self.lower_prio_no_advert && !self.owner_ignore_adverts;
        // And one that does not announce again would not get its clients back after a false alarm.
        self.fast_takeover && answers && self.garp.lower_prio_repeat > 0
    }

    /// Whether a backup with these settings has its master watched, whatever its skew time is.
    #[must_use]
    pub fn gains_by_bfd(&self) -> bool {
        let silence = self.advert_interval.saturating_mul(self.down_timer_adverts.into());
        self.allows_fast_takeover() && !self.strict && silence >= SOON
    }
}

impl Router {
    /// The path that a BFD session can watch with profit.
    fn path_to_master(&self) -> Option<MasterPath> {
        let (master, priority) = self.master?;
        // A master is asked with a priority below its own, and 0 would be a resignation.
        let useful = self.state == State::Backup
            && priority > 1
            && self.config.fast_takeover
            && self.down_time() >= SOON
            && !self.stopped;
        let interface = self.config.interface.as_ref()?.id;
        // With the same `mcast_src_ip` on both nodes the master has no address to call.
        let source = self.source.filter(|source| *source != master)?;
        useful.then_some(MasterPath { interface, source, master })
    }

    /// The master of a BACKUP, if BFD has lost it and it does not answer.
    pub(crate) fn lost_master(&self) -> Option<LostMaster> {
        let Some(Cause::PathLost { master, priority, .. }) = self.pending else { return None };
        // By its own priority also if it is handed over: it must say that before a third router without BFD preempts.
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

    /// Notes from whom it takes over because of BFD, if it does.
    pub(crate) fn note_lost_master(&mut self, may_stand_in: bool) {
        let is_spared = |lost: LostMaster| may_stand_in && self.effective >= lost.priority;
        self.lost_by_bfd =
            self.lost_master().map(|lost| LostMaster { is_spared: is_spared(lost), ..lost });
    }

    /// Whether it took over from this router because of BFD, and adverts alone would not have missed that yet.
    fn took_over_in_vain(&self, from: IpAddr, now: Time) -> bool {
        self.lost_by_bfd.is_some_and(|lost| lost.address == from && now < lost.missed_at)
    }

    /// The master for which it stands in, although it would win an election.
    pub(crate) fn spared_master(&self) -> Option<LostMaster> {
        self.lost_by_bfd.filter(|lost| lost.is_spared && self.timers.at(Timer::StandIn).is_some())
    }

    /// The priority with which it asks for the place of a master, and has it. One that is handed over comes last: a
    /// successor that stood still reads its adverts later, and may have lost priority by the pause (`track_bfd`).
    pub(crate) fn priority_as_master(&self) -> u8 {
        match self.spared_master() {
            _ if self.handed_over => 1,
            Some(lost) => self.effective.min(lost.priority.saturating_sub(1)).max(1),
            None => self.effective,
        }
    }

    /// Skew_Time if the master is missed by BFD instead of after three adverts.
    fn fast_skew(&self) -> Duration {
        SKEW * (256 - u32::from(self.effective)) / 256
    }

    /// How long a lost master may take to answer: all questions together.
    fn probe_timeout(&self) -> Duration {
        ANSWER * QUESTIONS + self.fast_skew()
    }

    /// The master has resigned, and we are about to take over.
    fn master_resigned(&self) -> bool {
        matches!(self.pending, Some(Cause::MasterResigned { .. }))
    }

    /// The priority with which a master is asked that has this one: it answers lower ones only.
    fn asking_priority(&self, theirs: u8) -> u8 {
        self.priority_as_master().min(theirs.saturating_sub(1)).max(1)
    }

    /// The skew time after a master's resignation. If its path is watched, so are those of all other
    /// backups, and they need no more time than after a loss.
    pub(crate) fn skew_after_resignation(&self) -> Duration {
        let skew = self.skew();
        if self.watch.detection.is_none() {
            return skew;
        }
        let fast = self.fast_skew();
        if self.lets_third_go_first() {
            return (SKEW + fast).min(skew);
        }
        // High priorities have less time to give away, and must stay in order.
        fast.saturating_sub(self.head_start()).max(fast / 4).min(skew)
    }

    /// Nobody asks after a resignation, and a step of priority is worth too little of [`SKEW`] for one backup to hear
    /// the other in time. But all know the master's priority, and who is close to that can go early. A better backup
    /// never has less of a head start than a worse one.
    fn head_start(&self) -> Duration {
        // A master that we were about to preempt has fallen below us since we noted its priority.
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
                    PathState::Heard => self.path_heard(id),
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

    /// Nothing was heard of the master for the detection time.
    fn path_lost(&mut self, id: RouterId) {
        let router = &mut self.routers[id];
        if let Some(alarm) = &mut router.watch.alarm {
            alarm.is_echo = false;
        }
        // After a resignation the timer is about to expire anyway.
        if router.master_resigned() {
            router.watch.detection = None;
        }
        self.begin_to_ask(id, false);
    }

    /// A sign of life by BFD is an answer too: a packet filter that is being loaded may let that pass before adverts.
    fn path_heard(&mut self, id: RouterId) {
        if self.routers[id].watch.alarm.is_some_and(|alarm| !alarm.is_echo) {
            self.distrust_path(id);
        }
    }

    fn begin_to_ask(&mut self, id: RouterId, is_echo: bool) {
        let router = &mut self.routers[id];
        if let Some(detection) = router.watch.detection.take() {
            let alarm = Alarm { detection, left: QUESTIONS, is_echo, gives_way: false };
            router.watch.alarm = Some(alarm);
            router.watch.is_contested = false;
            self.ask_master(id);
        }
    }

    /// [`Timer::Path`]: the master did not answer, or BFD is trusted again.
    pub(crate) fn path_due(&mut self, id: RouterId) {
        match self.routers[id].watch.alarm {
            None => self.watch_master(id),
            Some(alarm @ Alarm { left: 0, gives_way: true, .. }) => {
                self.routers[id].watch.alarm = Some(Alarm { gives_way: false, ..alarm });
                self.arm(id, Timer::Path, Some(self.now.mono + COURTESY));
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
            Some(_) => self.ask_master(id),
        }
    }

    /// Sends an advert that a master has to answer, because its priority is lower.
    fn ask_master(&mut self, id: RouterId) {
        let router = &mut self.routers[id];
        let master = router.master_as_heard();
        let (Some(alarm), Some((_, theirs))) = (&mut router.watch.alarm, master) else {
            return;
        };
        alarm.left -= 1;
        let next = self.now.mono + router.probe_timeout() / QUESTIONS;
        let lower = router.asking_priority(theirs);
        self.send_advert_as_backup(id, lower, None);
        self.arm(id, Timer::Path, Some(next));
    }

    /// An advert while the master is watched or being asked. Returns whether it means nothing to us, because
    /// its sender is another backup, and comes after us. `before`: when that sender was heard last.
    pub(crate) fn is_of_later_backup(
        &mut self,
        id: RouterId,
        advert: &Advert,
        before: Option<Time>,
    ) -> bool {
        let group = self.routers[id].group.map(|group| &self.groups[group]);
        let leads = group.is_none_or(|group| group.members.first() == Some(&id));
        let router = &self.routers[id];
        let (alarm, resigned) = (router.watch.alarm, router.master_resigned());
        let Some((master, theirs)) = router.master_as_heard() else { return false };
        if advert.from == master {
            // Our questions are over, and only the sync group has kept us from taking over.
            let is_back = router.lost_master().is_some_and(|lost| self.now.mono < lost.missed_at);
            match alarm {
                Some(alarm) if alarm.is_echo || advert.priority == 0 => {
                    self.routers[id].watch.answered = Some(self.now.mono + alarm.detection);
                    self.stop_asking(id, true);
                }
                Some(_) => self.distrust_path(id),
                None if is_back && advert.priority > 0 => self.distrust_path(id),
                None => {}
            }
            return false;
        }
        // A worse backup has taken over while another member still asks. With `nopreempt` or `preempt_delay` we would
        // follow it, and hold our group back.
        if router.lost_master().is_some()
            && (theirs..router.priority_as_master()).contains(&advert.priority)
            && self.unit(id).iter().any(|&member| self.routers[member].watch.is_asking())
        {
            return true;
        }
        let is_watched = router.watch.detection.is_some() && !router.wants_master;
        let is_question = (1..theirs).contains(&advert.priority);
        if alarm.is_none() && !(is_watched && (resigned || is_question)) {
            return false;
        }
        let is_held_low = alarm.is_some() || (resigned && router.lets_third_go_first());
        let ours = if is_held_low { router.priority_as_master() } else { router.effective };
        // Who may not say his priority, since the master's is not higher, may be better or not.
        let asking = router.asking_priority(theirs);
        let is_unsure = advert.priority == asking && asking < ours;
        // Addresses may be in another order on each link of a group: those of its first member count.
        let has_higher_address = leads && Some(advert.from) > router.source;
        let is_better = match advert.priority.cmp(&ours) {
            Ordering::Less => false,
            Ordering::Equal => resigned || has_higher_address,
            Ordering::Greater => true,
        };
        if is_better && !is_unsure {
            if alarm.is_some() {
                self.stop_asking(id, false);
                // Who replaces a lost successor is measured by that one: its checks may have failed.
                if let Some(best) = &mut self.routers[id].best {
                    best.master = advert.from;
                }
            }
            return false;
        }
        // Questions that come behind the master's answer would keep two backups asking after each other.
        let is_answered = router.watch.answered.is_some_and(|until| self.now.mono < until);
        // A reminder has the lowest priority and comes alone. It is for a master that may be deaf, and would not answer us.
        let is_alone = before.is_none_or(|before| self.now.mono.since(before) > ALONE);
        let is_reminder = advert.priority == 1 && is_alone;
        if alarm.is_none() && !resigned && !is_answered && !is_reminder {
            self.begin_to_ask(id, true);
        }
        let router = &mut self.routers[id];
        if let Some(alarm) = &mut router.watch.alarm {
            alarm.gives_way |= is_unsure && has_higher_address;
            router.watch.is_contested |= is_unsure;
        }
        true
    }

    /// Ends the questions. `is_watched`: BFD has the master as before.
    fn stop_asking(&mut self, id: RouterId, is_watched: bool) {
        let watch = &mut self.routers[id].watch;
        let detection = watch.alarm.take().map(|alarm| alarm.detection);
        watch.detection = detection.filter(|_| is_watched);
        self.arm(id, Timer::Path, None);
    }

    /// The master is there, although BFD lost it.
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

    /// A MASTER is about to yield: if it took over because of BFD, and adverts alone would not have missed
    /// the other router, that was a false alarm, for its whole group.
    ///
    /// What silenced that router, a firewall that is being loaded for instance, may still keep it from hearing us. It
    /// would never announce its addresses again, and clients would stay with us. So it gets further adverts later.
    pub(crate) fn judge_takeover(&mut self, id: RouterId, advert: &Advert) {
        let now = self.now.mono;
        // Firewalls of two nodes open soon after each other. But a single reminder waits, to have a better chance, and
        // so does one that a third node would take for a question.
        let is_soon = self.repeats_reminders(id, advert.priority) && advert.interval / 4 > ALONE;
        let router = &mut self.routers[id];
        if !router.took_over_in_vain(advert.from, now) {
            return;
        }
        // In strict mode it announces nothing, and our advert would only draw a virtual MAC to us.
        let announces = router.config.garp.lower_prio_repeat > 0;
        let at = if is_soon { now } else { now + router.down_time() };
        let reminder = Reminder { master: advert.from, at, sent: 0 };
        router.watch.reminder = announces.then_some(reminder);
        self.distrust_unit(id);
    }

    /// A BACKUP follows a new master. It may have yielded before it could tell that its takeover from this one was false:
    /// to the question of a better backup, or with its group.
    pub(crate) fn judge_past_takeover(&mut self, id: RouterId, master: IpAddr) {
        let (router, now) = (&self.routers[id], self.now.mono);
        let has_yielded =
            router.last_transition.as_ref().is_some_and(|it| it.from == State::Master);
        let is_judged = router.watch.distrusted(now).is_some();
        if has_yielded && !is_judged && router.took_over_in_vain(master, now) {
            self.distrust_unit(id);
            for member in self.unit(id) {
                self.watch_master(member);
            }
        }
    }

    /// After a false takeover, adverts alone count for all members that went by BFD.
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

    /// A BACKUP has heard its master. A reminder leaves halfway between two adverts, where an answer can be told from them.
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
        // Then the master's own adverts bring the clients back, and each of ours takes them away for a while.
        let does_harm =
            self.unit(id).iter().all(|&it| self.routers[it].config.adverts_draw_clients);
        // An owner may ignore adverts: its silence does not mean that it was deaf.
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
        // Another master has announced the addresses when it took over.
        if router.master.is_some_and(|(address, _)| address != master) {
            return;
        }
        let wait = match sent {
            // From when we yielded.
            0 => router.down_time().saturating_sub(router.master_interval / 2),
            _ => router.down_time() * (1 << sent),
        };
        let next = Reminder { master, at: self.now.mono + wait, sent: sent + 1 };
        router.watch.reminder = (repeats && next.sent < REMINDERS).then_some(next);
        // The lowest priority: the master's may have fallen since its advert. A third node may take us for its master.
        self.send_advert_as_backup(id, 1, Some(master));
    }

    /// Asks the caller to watch the path to the router's master, if that has changed.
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

    /// Asks for the path of a resumed router anew. The caller says what has become of the session.
    pub(crate) fn resume_watch(&mut self, id: RouterId) {
        let before = self.routers[id].watch.path;
        self.watch_master(id);
        if before.is_some() && self.routers[id].watch.path == before {
            self.out(Output::Watch { router: id, path: before });
        }
    }
}
