//! Applies the first configuration, and the changes at a reload.
//!
//! Routers are matched by VRID, family, interface and unicast source, not by name. A matched router
//! keeps its state and statistics. The caller manages addresses, routes and rules, and applies
//! their differences.

use std::collections::{HashMap, HashSet};

use crate::config::{Config, GroupConfig, RouterConfig, RouterId, Transport};
use crate::engine::Engine;
use crate::event::{Cause, EventKind, State};
use crate::groups::Group;
use crate::io::{Announced, NotifyKind, Output};
use crate::save::{RouterKey, predecessors};
use crate::timers::Timer;

impl Engine {
    /// Applies the first configuration.
    pub(crate) fn configure(&mut self, config: Config) {
        for router in config.routers {
            let id = self.routers.add(router, self.now.mono);
            self.order.push(id);
        }
        self.needs = config.needs;
        self.arrange(config.groups);
        self.reassess_all();
    }

    /// [`Input::Reload`](crate::Input::Reload)
    pub(crate) fn reload(&mut self, config: Config) {
        if self.stopping {
            return;
        }
        // Check with the old interval, which is the one that the other routers know.
        self.step_down_late_masters();
        self.log_unknown_vrids = config.log_unknown_vrids;
        let mut old = std::mem::take(&mut self.order);
        let matches = self.match_running(&old, &config.routers);
        let kept: HashSet<RouterId> = matches.iter().flatten().copied().collect();
        old.retain(|id| !kept.contains(id));
        // Remove routers first, so that their VRIDs can be reused.
        for id in old {
            self.remove(id);
        }
        let mut order = Vec::new();
        for (found, router) in matches.into_iter().zip(config.routers) {
            order.push(match found {
                Some(id) => {
                    self.change(id, router);
                    id
                }
                None => {
                    let id = self.routers.add(router, self.now.mono);
                    self.event(id, EventKind::Added);
                    id
                }
            });
        }
        self.order = order;
        self.needs = config.needs;
        let joined = self.arrange(config.groups);
        self.reassess_all();
        self.align_joined(&joined);
        for id in self.order.clone() {
            let router = &self.routers[id];
            if router.holds() {
                let yielding = router.yielding.is_some();
                let repeat = self.routers[id].config.garp.repeat;
                self.announce(id, Announced::New, repeat);
                if !yielding {
                    self.advertise(id);
                }
            }
        }
    }

    /// The running router that matches each configured one.
    fn match_running(&self, old: &[RouterId], new: &[RouterConfig]) -> Vec<Option<RouterId>> {
        let running = old.iter().map(|&id| &self.routers[id]);
        let running = running.map(|it| (it.key(), it.config.name.as_str()));
        let wanted = new.iter().map(|it| (RouterKey::of(it), it.name.as_str()));
        predecessors(running, wanted).into_iter().map(|index| index.map(|at| old[at])).collect()
    }

    /// Applies the new configuration of a running router.
    fn change(&mut self, id: RouterId, new: RouterConfig) {
        let router = &mut self.routers[id];
        let before = router.config.clone();
        router.reconfigure(new);
        let after = &router.config;
        if before == *after {
            return;
        }
        if before.preempt_delay != after.preempt_delay {
            // The next advert of a lower priority starts the new delay.
            router.preempt_at = None;
        }
        let refresh = after.garp.refresh;
        let restarts_refresh = before.garp.refresh != refresh && router.holds();
        let timing = |config: &RouterConfig| (config.advert_interval, config.down_timer_adverts);
        if router.state == State::Backup && timing(&before) != timing(after) {
            let wait = router.down_time();
            self.arm(id, Timer::MasterDown, Some(self.now.mono + wait));
        }
        if restarts_refresh {
            // Send the first refresh at once: operators often add this setting because clients have stale entries.
            self.arm(id, Timer::GarpRefresh, (!refresh.is_zero()).then_some(self.now.mono));
        }
        self.watch_master(id);
        let renamed = before.name != self.routers[id].config.name;
        self.event(id, EventKind::Changed { old_name: renamed.then_some(before.name) });
    }

    /// Removes a router that is no longer configured: priority 0, removal of addresses,
    /// notification.
    fn remove(&mut self, id: RouterId) {
        self.become_idle(id, State::Init, Cause::Removed);
        if self.started {
            let deleted = self.routers[id].config.notify_deleted;
            self.notify(id, if deleted { NotifyKind::Deleted } else { NotifyKind::Removed });
        }
        self.event(id, EventKind::Removed);
        self.out(Output::Removed { router: id });
        self.routers.remove(id);
    }

    /// Rebuilds groups and tables. Returns the routers whose group has changed.
    fn arrange(&mut self, groups: Vec<GroupConfig>) -> Vec<RouterId> {
        let mut before: HashMap<RouterId, String> = HashMap::new();
        let mut states: HashMap<String, State> = HashMap::new();
        for group in std::mem::take(&mut self.groups) {
            for &member in &group.members {
                before.insert(member, group.config.name.clone());
            }
            states.insert(group.config.name, group.state);
        }
        let by_name: HashMap<String, RouterId> =
            self.order.iter().map(|&id| (self.routers[id].config.name.clone(), id)).collect();
        for router in self.routers.iter_mut() {
            router.group = None;
        }
        let mut joined = Vec::new();
        for config in groups {
            let index = self.groups.len();
            let mut members = Vec::new();
            for name in &config.members {
                let Some(&id) = by_name.get(name) else { continue };
                let router = &mut self.routers[id];
                if router.group.is_some() {
                    continue;
                }
                router.group = Some(index);
                members.push(id);
                if before.get(&id) != Some(&config.name) {
                    joined.push(id);
                }
            }
            let state = states.get(&config.name).copied().unwrap_or_default();
            self.groups.push(Group { config, members, state });
        }
        self.fill_tables();
        joined
    }

    /// Rebuilds the indexes of tracked objects and received adverts, and detects duplicate VRIDs.
    fn fill_tables(&mut self) {
        self.watchers.clear();
        self.watchers.extend(self.needs.iter().map(|need| (need.id, Vec::new())));
        self.receivers.clear();
        for &id in &self.order {
            let router = &self.routers[id];
            let group = router.group.map(|group| &self.groups[group].config.tracks);
            for track in router.config.tracks.iter().chain(group.into_iter().flatten()) {
                let watchers = self.watchers.entry(track.id).or_default();
                // All members of a group are assessed together: one is enough.
                let known = |&other: &RouterId| {
                    other == id
                        || (router.group.is_some() && self.routers[other].group == router.group)
                };
                if !watchers.iter().any(known) {
                    watchers.push(id);
                }
            }
            let interface = router.config.interface.as_ref().map(|interface| interface.id);
            let key = (interface, router.config.family, router.config.vrid.get());
            self.receivers.entry(key).or_default().push(id);
        }
        let watchers = &self.watchers;
        if self.started {
            self.trackers.retain(|id, _| watchers.contains_key(id));
        }
        let mut duplicates = Vec::new();
        for ids in self.receivers.values() {
            for (n, &id) in ids.iter().enumerate() {
                let earlier = ids[..n].iter().find(|&&other| self.collide(other, id));
                duplicates
                    .push((id, earlier.map(|&other| self.routers[other].config.name.clone())));
            }
        }
        for (id, other) in duplicates {
            self.routers[id].duplicate_of = other;
        }
    }

    /// Whether adverts for one of these would also be for the other.
    fn collide(&self, a: RouterId, b: RouterId) -> bool {
        let (a, b) = (&self.routers[a], &self.routers[b]);
        match (&a.config.transport, &b.config.transport) {
            (Transport::Multicast { group: a }, Transport::Multicast { group: b }) => a == b,
            (Transport::Unicast { peers: theirs }, Transport::Unicast { peers }) => {
                a.source == b.source
                    && peers.iter().any(|peer| theirs.iter().any(|p| p.address == peer.address))
            }
            _ => false,
        }
    }

    /// If a running router joined a group in another state, the group starts a new election.
    fn align_joined(&mut self, joined: &[RouterId]) {
        for &id in joined {
            if !self.started || self.routers[id].group.is_none() {
                continue;
            }
            let state = self.routers[id].state;
            let unit = self.unit(id);
            let mixed = unit.iter().any(|&other| {
                let other = self.routers[other].state;
                (state == State::Backup && other == State::Master)
                    || (state == State::Master && other == State::Backup)
            });
            // A new router has just started to listen. It will follow its group, or make the group BACKUP if a better
            // master advertises (`receive_as_backup`).
            let ran = |id: RouterId| self.routers[id].started_at < self.now.mono;
            if mixed && unit.iter().all(|&member| ran(member)) {
                let lead = unit
                    .iter()
                    .copied()
                    .find(|&member| self.routers[member].state == State::Backup)
                    .unwrap_or(id);
                self.step_down(lead, self.group_cause(lead));
            } else if !mixed {
                self.adopt_group_state(id);
            }
        }
    }

    /// Sets the common state of a group after a reload, without notification.
    fn adopt_group_state(&mut self, id: RouterId) {
        let state = self.routers[id].state;
        if let Some(group) = self.routers[id].group
            && self.unit(id).iter().all(|&member| self.routers[member].state == state)
        {
            self.groups[group].state = state;
        }
    }
}
