//! Builds the notifications about instances and groups for scripts, FIFOs and mail.

pub(crate) mod mail;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use keepalived_conf::model::Address;
use notify::event::{Notification, StateChange, Subject};
use notify::mail::{Mail, MailConfig};
use vrrp::{Notify, NotifyKind, Now, RouterId};

use crate::kernel::Owner;
use crate::notifications::mail::Alerts;
use crate::plan::routers::Routers;
use crate::plan::scripts::Scripts;
use crate::plan::{Machine, Plan};
use crate::role::Role;

/// So long after it has removed an address a network manager is taken to have finished.
const SETTLED: Duration = Duration::from_secs(1);

/// Who is told.
#[derive(Default)]
pub(crate) struct Notifications {
    alerts: Alerts,
    /// Scripts of instances and groups that a reload removes: they run once more.
    leaving: HashMap<Subject, Scripts>,
    /// Whose notifications wait, and for the lingering addresses of which routers.
    waiting: HashMap<Subject, Vec<RouterId>>,
    /// STOP was sent. It is the last notification: nothing would end what the script of a later state starts.
    has_sent_stop: bool,
}

impl Notifications {
    /// A reload begins: keeps the scripts of the old plan.
    pub(crate) fn keep_scripts(&mut self, old: &Plan) {
        let routers = old
            .routers
            .iter()
            .map(|router| (Subject::Instance(router.name.clone()), router.scripts.clone()));
        let groups = old
            .groups
            .iter()
            .map(|group| (Subject::Group(group.name.clone()), group.scripts.clone()));
        self.leaving = routers.chain(groups).collect();
    }

    /// The mail and the notification for what the engine tells.
    fn of(&self, notify: &Notify, plan: &Plan) -> (Option<Mail>, Notification) {
        let name = &notify.name;
        let (subject, scripts) = match notify.subject {
            vrrp::Subject::Instance => {
                let router = plan.indexes.get(name).and_then(|&place| plan.routers.get(place));
                (Subject::Instance(name.clone()), router.map(|router| &router.scripts))
            }
            vrrp::Subject::Group => {
                let group = plan.groups.iter().find(|group| group.name == *name);
                (Subject::Group(name.clone()), group.map(|group| &group.scripts))
            }
        };
        let scripts = scripts.or_else(|| self.leaving.get(&subject));
        let notification = Notification {
            subject,
            happening: StateChange::Vrrp(notify.kind),
            priority: notify.priority,
            scripts: scripts.map(|s| s.of_kind(notify.kind)).unwrap_or_default(),
            fifo: true,
        };
        (self.alerts.alert(notify), notification)
    }
}

impl Role {
    /// Starts the mail queue or updates its settings.
    pub(crate) fn set_up_mail(&mut self) {
        let alerts = Alerts::of(&self.model);
        let alerts = alerts.with_removed_of(&self.notifications.alerts, &self.model);
        self.frame.set_up_mail(MailConfig::of(&self.model.global), alerts.any());
        self.notifications.alerts = alerts;
    }

    /// Drops what was kept of removed instances and groups, after a reload.
    pub(crate) fn forget_removed_subjects(&mut self) {
        self.notifications.alerts = Alerts::of(&self.model);
        self.notifications.leaving = HashMap::new();
    }

    /// After a reload, a script that has to run again is that of the new configuration. `names`: those of the `old`
    /// routers.
    pub(crate) fn redefine_scripts(&self, old: &Routers, names: &[String], now: Now) {
        let snapshot = self.engine.snapshot(now);
        let instances = snapshot.routers.into_iter().filter_map(|it| {
            let before = Subject::Instance(names.get(old.index(it.id)?)?.clone());
            Some((before, vrrp::Subject::Instance, it.name, it.state, it.effective_priority))
        });
        let groups = (snapshot.groups.into_iter()).map(|it| {
            (Subject::Group(it.name.clone()), vrrp::Subject::Group, it.name, it.state, 0)
        });
        let all = instances.chain(groups).filter_map(|(before, subject, name, state, priority)| {
            let kind = NotifyKind::of_state(state)?;
            let notify = Notify { subject, router: None, name, kind, priority };
            Some((before, self.notifications.of(&notify, &self.plan).1))
        });
        self.frame.redefine_scripts(all.collect());
    }

    /// Sends STOP for all instances and groups, before any of them resigns: a script may release what the next
    /// master's script takes, such as a disk or the address of a cloud.
    pub(crate) fn notify_stop(&mut self, now: Now) {
        let snapshot = self.engine.snapshot(now);
        let instances = (snapshot.routers.into_iter())
            .map(|it| (vrrp::Subject::Instance, Some(it.id), it.name, it.effective_priority));
        let groups = snapshot.groups.into_iter().map(|it| (vrrp::Subject::Group, None, it.name, 0));
        for (subject, router, name, priority) in instances.chain(groups) {
            self.notify(&Notify { subject, router, name, kind: NotifyKind::Stop, priority });
        }
        self.notifications.has_sent_stop = true;
        self.frame.deliver_stop();
    }

    pub(crate) fn notify(&mut self, notify: &Notify) {
        if self.notifications.has_sent_stop {
            return;
        }
        if let (Some(router), NotifyKind::Master) = (notify.router, notify.kind) {
            self.timers.lost.remove(&router);
        }
        let (mail, notification) = self.notifications.of(notify, &self.plan);
        if let Some(mail) = mail {
            self.frame.mail(mail);
        }
        let lingering = self.lingering_with(notify);
        if !lingering.is_empty() {
            self.notifications.waiting.insert(notification.subject.clone(), lingering);
        }
        self.frame.defer(notification);
    }

    /// Scripts of a BACKUP must not find the addresses and routes of a MASTER: neither its own nor its group's.
    fn lingering_with(&self, notify: &Notify) -> Vec<RouterId> {
        let group = notify.router.map_or(Some(&*notify.name), |it| self.engine.group_name(it));
        let concerned = self.leaving.core.lingering().filter(|&it| {
            Some(it) == notify.router || group.is_some() && self.engine.group_name(it) == group
        });
        concerned.collect()
    }

    /// Tells scripts and FIFOs what the kernel has by now.
    pub(crate) fn send_notifications(&mut self) {
        if self.kernel.is_sending() {
            return;
        }
        let waiting = &mut self.notifications.waiting;
        if !waiting.is_empty() {
            let lingering: HashSet<_> = self.leaving.core.lingering().collect();
            waiting.retain(|_, routers| routers.iter().any(|it| lingering.contains(it)));
        }
        self.frame.send_deferred(|subject| !waiting.contains_key(subject));
    }

    /// With an address the kernel removes the routes that need it, also those that `notify_master` has added. The
    /// address is put back without a transition, so scripts must hear MASTER once more.
    pub(crate) fn follow_lost_addresses(&mut self) {
        for (owner, ip) in self.kernel.take_lost_addresses() {
            if let Owner::Router(router) = owner {
                let settled = self.now().mono + SETTLED;
                let (at, lost) =
                    self.timers.lost.entry(router).or_insert_with(|| (settled, HashSet::new()));
                *at = settled;
                lost.insert(ip);
            }
        }
        // Before they are put back: after that the next process could not tell.
        self.keep_lost_addresses();
    }

    fn keep_lost_addresses(&mut self) {
        let lost: BTreeSet<_> =
            self.timers.lost.values().flat_map(|(_, ips)| ips).copied().collect();
        if self.store.kept().lost != lost {
            self.store.update(|kept| kept.lost = lost);
        }
    }

    /// After a crash or an upgrade: the losses that the process before us has not told, or has not seen.
    pub(crate) fn recall_lost_addresses(&mut self) {
        let settled = self.now().mono + SETTLED;
        let is_lost = |ip: &_| self.store.kept().lost.contains(ip) || !self.kernel.has_address(*ip);
        for (plan, &router) in self.plan.routers.iter().zip(&self.routers.ids) {
            let tracked = plan.objects.addresses.iter().filter(|it| !it.no_track);
            let lost: HashSet<_> = tracked.map(Address::ip).filter(is_lost).collect();
            if self.engine.holds(router) && !lost.is_empty() {
                self.timers.lost.insert(router, (settled, lost));
            }
        }
        self.keep_lost_addresses();
    }

    /// Tells what [`Self::follow_lost_addresses`] has planned, also for the groups, once routes can be added.
    pub(crate) fn repeat_master(&mut self, now: Now) {
        let due: Vec<_> = self.timers.lost.extract_if(|_, (at, _)| *at <= now.mono).collect();
        let mut ready = Vec::new();
        for (router, (_, lost)) in due {
            if !self.engine.holds(router) || self.engine.is_yielding(router) {
                continue;
            }
            // A reload may have removed some, and one on a dead link must not hold up the others.
            let Some(plan) = self.routers.plan(&self.plan, router) else { continue };
            let wanted = plan.objects.addresses.iter().filter(|it| lost.contains(&it.ip()));
            let (back, awaited): (Vec<_>, Vec<_>) = wanted.partition(|it| self.is_usable(it));
            if !back.is_empty() {
                ready.push(router);
            }
            if !awaited.is_empty() {
                let awaited = awaited.into_iter().map(Address::ip).collect();
                self.timers.lost.insert(router, (now.mono + SETTLED, awaited));
            }
        }
        if ready.is_empty() || self.frame.is_stopping() {
            return;
        }
        // What has `no_track` may have gone with the address. Keepalived's new election sets it again.
        for &router in &ready {
            self.kernel.restore_untracked(Owner::Router(router), now.mono);
        }
        let mut masters = self.engine.snapshot(now).routers;
        masters.retain(|it| ready.contains(&it.id));
        let groups: BTreeSet<_> = masters.iter().filter_map(|it| it.group.clone()).collect();
        let instances = (masters.into_iter())
            .map(|it| (vrrp::Subject::Instance, Some(it.id), it.name, it.effective_priority));
        let groups = groups.into_iter().map(|name| (vrrp::Subject::Group, None, name, 0));
        for (subject, router, name, priority) in instances.chain(groups) {
            log::info!("({name}) an address was restored: notifying scripts of MASTER again");
            let notify = Notify { subject, router, name, kind: NotifyKind::Master, priority };
            let (_, notification) = self.notifications.of(&notify, &self.plan);
            self.frame.defer(notification);
        }
        self.keep_lost_addresses();
    }

    /// Whether an address is there, its interface has a link, and no source address is awaited.
    fn is_usable(&self, address: &Address) -> bool {
        self.timers.source.is_none()
            && self.kernel.has_address(address.ip())
            && address.device().is_some_and(|name| self.kernel.is_running(name))
    }

    /// `fifo_write_vrrp_states_on_reload`: writes the states to the FIFOs again, without running
    /// scripts.
    pub(crate) fn repeat_states(&mut self) {
        let snapshot = self.engine.snapshot(self.now());
        let groups = snapshot.groups.iter().map(|g| (Subject::Group(g.name.clone()), g.state, 0));
        let routers = snapshot
            .routers
            .iter()
            .map(|r| (Subject::Instance(r.name.clone()), r.state, r.effective_priority));
        for (subject, state, priority) in groups.chain(routers) {
            let Some(kind) = NotifyKind::of_state(state) else { continue };
            let happening = StateChange::Vrrp(kind);
            let scripts = Vec::new();
            self.frame.defer(Notification { subject, happening, priority, scripts, fifo: true });
        }
    }
}
