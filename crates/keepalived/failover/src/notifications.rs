//! Builds the notifications about instances and groups for scripts, FIFOs and mail, and decides when they are sent.

mod lost;
mod mail;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use keepalived_conf::model::Model;
use notify::event::{Notification, StateChange, Subject};
use notify::mail::MailConfig;
use role::Frame;
use vrrp::{Notify, NotifyKind, RouterId, RouterSnapshot, Time};

use self::mail::Alerts;
use crate::leaving::Leaving;
use crate::plan::{Plan, Routers, Scripts};
use crate::view::View;

#[derive(Default)]
pub(crate) struct Notifications {
    alerts: Alerts,
    /// During a reload: the scripts of the old plan, because removed instances and groups run theirs once more.
    old_scripts: HashMap<Subject, Scripts>,
    /// The subjects whose notifications wait, each with the routers whose addresses linger.
    waiting: HashMap<Subject, Vec<RouterId>>,
    /// For each MASTER that has lost addresses: when to notify MASTER again, and those addresses. See `lost`.
    lost: HashMap<RouterId, (Time, HashSet<IpAddr>)>,
    /// STOP was sent. It is the last notification: nothing would end what the script of a later state starts.
    has_sent_stop: bool,
}

impl Notifications {
    /// Starts the mail queue or updates its settings.
    pub(crate) fn set_up_mail(&mut self, model: &Model, frame: &mut Frame) {
        self.alerts = Alerts::of(model).with_removed_of(&self.alerts, model);
        frame.set_up_mail(MailConfig::of(&model.global), self.alerts.any());
    }

    /// Keeps the scripts of the `old` plan until [`Self::end_reload`].
    pub(crate) fn start_reload(&mut self, old: &Plan) {
        let routers =
            old.routers.iter().map(|it| (Subject::Instance(it.name.clone()), it.scripts.clone()));
        let groups =
            old.groups.iter().map(|it| (Subject::Group(it.name.clone()), it.scripts.clone()));
        self.old_scripts = routers.chain(groups).collect();
    }

    /// Drops the scripts and alerts of removed instances and groups.
    pub(crate) fn end_reload(&mut self, model: &Model) {
        self.alerts = Alerts::of(model);
        self.old_scripts = HashMap::new();
    }

    /// Makes scripts that have to run again use the new configuration. `names`: those of the `old` routers.
    pub(crate) fn redefine_scripts(
        &self,
        old: &Routers,
        names: &[String],
        view: View<'_>,
        frame: &Frame,
    ) {
        let snapshot = view.engine.snapshot(view.now());
        let instances = snapshot.routers.iter().filter_map(|it| {
            let before = Subject::Instance(names.get(old.index(it.id)?)?.clone());
            Some((before, of_instance(it, NotifyKind::of_state(it.state)?)))
        });
        let groups = snapshot.groups.iter().filter_map(|it| {
            Some((
                Subject::Group(it.name.clone()),
                of_group(&it.name, NotifyKind::of_state(it.state)?),
            ))
        });
        let all = instances.chain(groups).map(|(before, it)| (before, self.build(&it, view.plan)));
        frame.redefine_scripts(all.collect());
    }

    /// Sends the mail for a notification, and queues it for [`Self::flush`].
    pub(crate) fn queue(
        &mut self,
        notify: &Notify,
        view: View<'_>,
        leaving: &Leaving,
        frame: &mut Frame,
    ) {
        if self.has_sent_stop {
            return;
        }
        if let (Some(router), NotifyKind::Master) = (notify.router, notify.kind) {
            self.lost.remove(&router);
        }
        if let Some(mail) = self.alerts.alert(notify) {
            frame.mail(mail);
        }
        let notification = self.build(notify, view.plan);
        // The scripts of a BACKUP must not find the addresses and routes of a MASTER, its own or its group's.
        let group = notify.router.map_or(Some(&*notify.name), |it| view.engine.group_name(it));
        let is_related = |&it: &RouterId| {
            Some(it) == notify.router || group.is_some() && view.engine.group_name(it) == group
        };
        let lingering: Vec<_> = leaving.core().lingering().filter(is_related).collect();
        if !lingering.is_empty() {
            self.waiting.insert(notification.subject.clone(), lingering);
        }
        frame.defer(notification);
    }

    /// Sends the queued notifications whose changes the kernel has applied.
    pub(crate) fn flush(&mut self, view: View<'_>, leaving: &Leaving, frame: &mut Frame) {
        if view.kernel.is_sending() {
            return;
        }
        if !self.waiting.is_empty() {
            let lingering: HashSet<_> = leaving.core().lingering().collect();
            self.waiting.retain(|_, routers| routers.iter().any(|it| lingering.contains(it)));
        }
        frame.send_deferred(|subject| !self.waiting.contains_key(subject));
    }

    /// Sends STOP for all instances and groups, before any of them resigns: a script may release what the next
    /// master's script takes, such as a disk or a cloud address.
    pub(crate) fn send_stop(&mut self, view: View<'_>, leaving: &Leaving, frame: &mut Frame) {
        let snapshot = view.engine.snapshot(view.now());
        let instances = snapshot.routers.iter().map(|it| of_instance(it, NotifyKind::Stop));
        let groups = snapshot.groups.iter().map(|it| of_group(&it.name, NotifyKind::Stop));
        for notify in instances.chain(groups) {
            self.queue(&notify, view, leaving, frame);
        }
        self.has_sent_stop = true;
        frame.deliver_stop();
    }

    /// Adds the scripts to an engine's notification.
    fn build(&self, notify: &Notify, plan: &Plan) -> Notification {
        let name = &notify.name;
        let (subject, scripts) = match notify.subject {
            vrrp::Subject::Instance => {
                let router = plan.indexes.get(name).and_then(|&index| plan.routers.get(index));
                (Subject::Instance(name.clone()), router.map(|router| &router.scripts))
            }
            vrrp::Subject::Group => {
                let group = plan.groups.iter().find(|group| group.name == *name);
                (Subject::Group(name.clone()), group.map(|group| &group.scripts))
            }
        };
        let scripts = scripts.or_else(|| self.old_scripts.get(&subject));
        Notification {
            subject,
            change: StateChange::Vrrp(notify.kind),
            priority: notify.priority,
            scripts: scripts.map(|it| it.of_kind(notify.kind)).unwrap_or_default(),
            fifo: true,
        }
    }
}

/// `fifo_write_vrrp_states_on_reload`: queues all states for the FIFOs again, without running scripts.
pub(crate) fn repeat_states(view: View<'_>, frame: &mut Frame) {
    let snapshot = view.engine.snapshot(view.now());
    let groups = snapshot.groups.into_iter().map(|it| (Subject::Group(it.name), it.state, 0));
    let routers = snapshot.routers.into_iter();
    let routers = routers.map(|it| (Subject::Instance(it.name), it.state, it.effective_priority));
    for (subject, state, priority) in groups.chain(routers) {
        let Some(kind) = NotifyKind::of_state(state) else { continue };
        let happening = StateChange::Vrrp(kind);
        frame.defer(Notification {
            subject,
            change: happening,
            priority,
            scripts: Vec::new(),
            fifo: true,
        });
    }
}

fn of_instance(router: &RouterSnapshot, kind: NotifyKind) -> Notify {
    let (name, priority) = (router.name.clone(), router.effective_priority);
    Notify { subject: vrrp::Subject::Instance, router: Some(router.id), name, kind, priority }
}

fn of_group(name: &str, kind: NotifyKind) -> Notify {
    Notify { subject: vrrp::Subject::Group, router: None, name: name.to_owned(), kind, priority: 0 }
}
