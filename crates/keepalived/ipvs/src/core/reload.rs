//! Reload: applies the differences between two plans. Unchanged parts are not touched.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use super::engine::Core;
use super::event::{EventKind, UpCause, WeightCause};
use super::key::{RsKey, VsKey};
use super::plan::{Plan, RsPlan, VsPlan};
use super::server::{Check, OverrideKind, VirtualServer};

impl Core {
    /// Applies a new plan. Virtual servers are matched by group, mark or protocol and address, real
    /// servers by address or name and port, checks by all settings.
    pub(super) fn reload(&mut self, plan: Plan) {
        self.init_notifies = plan.init_notifies;
        self.no_checker_mail = plan.no_checker_mail;
        let mut waiting: HashMap<&VsKey, VecDeque<usize>> = HashMap::new();
        for (n, vs) in plan.virtual_servers.iter().enumerate() {
            waiting.entry(&vs.key).or_default().push_back(n);
        }
        // The new index of each old virtual server.
        let mut successor: HashMap<usize, usize> = HashMap::new();
        for v in 0..self.virtual_servers.len() {
            let running = self.virtual_servers[v].plan.clone();
            let next = waiting.get_mut(&running.key).and_then(VecDeque::pop_front);
            if next.is_none_or(|n| !Arc::ptr_eq(&plan.virtual_servers[n], &running)) {
                self.remember(v);
            }
            match next {
                Some(n) => {
                    successor.insert(n, v);
                }
                None => self.remove_virtual_server(v, waiting.contains_key(&running.key)),
            }
        }
        // All removals come first, so that a server that moves is reported DOWN before it is reported UP.
        for (n, new) in plan.virtual_servers.iter().enumerate() {
            if let Some(&v) = successor.get(&n)
                && !Arc::ptr_eq(&self.virtual_servers[v].plan, new)
            {
                self.remove_servers(v, new);
            }
        }
        let mut old: Vec<Option<VirtualServer>> =
            std::mem::take(&mut self.virtual_servers).into_iter().map(Some).collect();
        let before = old.len();
        // If an index changes, everything saved by index is invalid.
        let mut moved = plan.virtual_servers.len() < before;
        let mut owners_changed = false;
        let mut changed = Vec::new();
        self.dirty.clear();
        for (n, new) in plan.virtual_servers.into_iter().enumerate() {
            let v = successor.get(&n).copied();
            moved |= n < before && v != Some(n);
            match v.and_then(|v| old[v].take()) {
                Some(vs) if Arc::ptr_eq(&vs.plan, &new) || vs.plan == new => {
                    self.virtual_servers.push(vs);
                    self.report_conflicts(n);
                }
                Some(vs) => {
                    let keys = |plan: &VsPlan| plan.services.iter().map(|(key, _)| *key).collect();
                    let (had, has): (Vec<_>, Vec<_>) = (keys(&vs.plan), keys(&new));
                    owners_changed |= had != has;
                    self.orphans.extend(vs.plan.services.iter().map(|(key, _)| *key));
                    self.virtual_servers.push(vs);
                    self.change_virtual_server(n, new);
                    changed.push(n);
                }
                None => {
                    owners_changed = true;
                    self.add_service(new, None, true);
                    changed.push(n);
                }
            }
        }
        for gone in old.into_iter().flatten() {
            self.orphans.extend(gone.plan.services.iter().map(|(key, _)| *key));
        }
        self.stop_lookups();
        if moved {
            self.unsaved.extend(0..self.virtual_servers.len());
        }
        if moved || owners_changed {
            self.index();
        }
        for v in changed {
            self.unsaved.insert(v);
            self.update_quorum(v, true);
        }
        self.prune_memory();
    }

    /// Saves the check states of a virtual server: its servers may reappear elsewhere.
    fn remember(&mut self, v: usize) {
        for server in &self.virtual_servers[v].servers {
            for check in &server.checks {
                self.memory.keep(server.address(), check.into());
            }
        }
    }

    /// Removes a virtual server and its real servers. `is_repeated`: an earlier block has its key, and stays.
    fn remove_virtual_server(&mut self, v: usize, is_repeated: bool) {
        self.event(v, None, EventKind::VirtualServerRemoved, None);
        while !self.virtual_servers[v].servers.is_empty() {
            self.report_dropped_override(v, 0);
            self.remove_server(v, 0, false);
        }
        let gone = &self.virtual_servers[v];
        let still_serves = |it: &VirtualServer| {
            it.up && it.plan.key == gone.plan.key && it.plan.name == gone.plan.name
        };
        if gone.up && !(is_repeated && self.virtual_servers[..v].iter().any(still_serves)) {
            self.virtual_server_down(v, false);
        }
    }

    /// Removes the real servers whose blocks are not in the new plan.
    fn remove_servers(&mut self, v: usize, new: &VsPlan) {
        let old = self.virtual_servers[v].plan.clone();
        let kept: HashSet<&RsKey> = new.servers.iter().map(|server| &server.key).collect();
        let mut s = 0;
        while let Some(server) = self.virtual_servers[v].servers.get(s) {
            let block = &old.servers[server.block()];
            if kept.contains(&block.key) {
                s += 1;
            } else {
                if new.named && server.alive {
                    let (address, forwarding) = (server.address(), block.settings.model.forwarding);
                    self.virtual_servers[v].dns.replaced.insert(address, forwarding);
                }
                self.report_dropped_override(v, s);
                self.remove_server(v, s, false);
            }
        }
    }

    /// Applies a new plan to a virtual server, after [`Self::remove_servers`].
    fn change_virtual_server(&mut self, v: usize, new: Arc<VsPlan>) {
        let old = self.virtual_servers[v].plan.clone();
        let indexes: HashMap<&RsKey, u32> =
            new.servers.iter().zip(0..).map(|(server, p)| (&server.key, p)).collect();
        // From here on the new plan applies, also to notifications.
        let before: Vec<(usize, u32, u32)> = {
            let vs = &self.virtual_servers[v];
            let weights = |server| (vs.plan_of(server), server);
            vs.servers
                .iter()
                .map(weights)
                .map(|(plan, server)| {
                    (server.block(), server.weight(plan), server.configured(plan))
                })
                .collect()
        };
        let vs = &mut self.virtual_servers[v];
        for server in &mut vs.servers {
            if let Some(p) = indexes.get(&old.servers[server.block()].key) {
                server.plan = *p;
            }
        }
        vs.plan = new.clone();
        self.suspend_or_resume(v);
        for (s, (block, weight, configured)) in before.into_iter().enumerate() {
            self.change_checks(v, s, &old.servers[block]);
            self.weight_event(v, s, weight, WeightCause::Reload);
            self.report_conflict(v, s, configured);
        }
        if !new.named {
            self.virtual_servers[v].dns.leaving.clear();
            self.virtual_servers[v].dns.absent.clear();
        }
        self.start_lookups(v);
        self.populate(v, true, None);
        self.apply_overrides(v);
    }

    /// Applies a server's new checks. Equal checks continue, and those with the same or nearly the same probe keep
    /// their state. Others restart: up if the server is up, down if they are `alpha` or replace a failed file or
    /// session check, otherwise up. `before`: its block in the old plan.
    fn change_checks(&mut self, v: usize, s: usize, before: &RsPlan) {
        let vs = &mut self.virtual_servers[v];
        let all = Arc::clone(&vs.plan);
        let block = &all.servers[vs.servers[s].block()];
        let wanted = block.checks.to_vec();
        let server = &mut vs.servers[s];
        let (alive, address) = (server.alive, server.address());
        let mut old = std::mem::take(&mut server.checks).into_vec();
        let mut checks = Vec::with_capacity(wanted.len());
        for plan in wanted {
            let same = old.iter().position(|check| check.plan.is_equivalent(&plan));
            let has_same_probe = |check: &Check| check.plan.fingerprint == plan.fingerprint;
            let is_removed = |check: &Check| {
                block.checks.iter().all(|new| new.fingerprint != check.plan.fingerprint)
            };
            let is_replaced = |check: &Check| {
                is_removed(check)
                    && check.plan.loose_fingerprint(before, address)
                        == plan.loose_fingerprint(block, address)
            };
            let earlier = same.or_else(|| old.iter().position(has_same_probe));
            let earlier = earlier.or_else(|| old.iter().position(is_replaced));
            checks.push(match earlier {
                Some(c) => {
                    let mut check = old.remove(c);
                    if same.is_none() {
                        self.stop_check(check.id);
                        check = self.start_check(v, address, plan.clone(), Some((&check).into()));
                    }
                    // Only `alpha` keeps a check without a result down, for example under `ha_suspend`.
                    check.up |= !check.has_run && !plan.checker.schedule.alpha;
                    check.plan = plan;
                    check
                }
                None => {
                    // The file or session may only have been renamed. Its first result arrives at once and decides the
                    // state.
                    let has_failed = |it: &Check| {
                        !it.up && it.plan.keyword() == plan.keyword() && is_removed(it)
                    };
                    let is_in_doubt = plan.checker.kind.is_reported() && old.iter().any(has_failed);
                    let mut check = self.start_check(v, address, plan, None);
                    check.up = alive || (check.up && !is_in_doubt);
                    check
                }
            });
        }
        for check in old {
            self.stop_check(check.id);
        }
        self.virtual_servers[v].servers[s].checks = checks.into_boxed_slice();
        self.update_server(v, s, UpCause::Reload);
    }

    /// The plan is unchanged: repeats only the warnings about overrides that differ from it.
    fn report_conflicts(&mut self, v: usize) {
        for s in 0..self.virtual_servers[v].servers.len() {
            let vs = &self.virtual_servers[v];
            if vs.servers[s].operator_override.is_some() {
                let configured = vs.servers[s].configured(vs.plan_of(&vs.servers[s]));
                self.report_conflict(v, s, configured);
            }
        }
    }

    /// Reports that an override differs from the configuration and stays active.
    fn report_conflict(&mut self, v: usize, s: usize, before: u32) {
        let vs = &self.virtual_servers[v];
        let server = &vs.servers[s];
        let now = server.configured(vs.plan_of(server));
        let conflicting =
            server.operator_override.as_ref().filter(|it| it.order != OverrideKind::Weight(now));
        let Some(description) = conflicting.map(|it| it.describe()) else { return };
        self.event(v, Some(s), EventKind::OverrideConflict { description, before, now }, None);
    }

    /// Reports that a removed server had an override.
    fn report_dropped_override(&mut self, v: usize, s: usize) {
        if let Some(dropped) = &self.virtual_servers[v].servers[s].operator_override {
            let description = dropped.describe();
            self.event(v, Some(s), EventKind::OverrideDropped { description }, None);
        }
    }
}
