//! The desired IPVS table, updated per service.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use netlink::ipvs::{Destination, Entry, Forwarding, SchedulerFlags, ServiceKey, Table};

use super::engine::Core;
use super::io::Output;
use super::plan::{SorryPlan, destination};
use super::server::{OverrideKind, RealServer, VirtualServer};

impl Core {
    /// The desired IPVS table.
    #[must_use]
    pub fn desired(&self) -> &Table {
        &self.desired
    }

    /// The services that changed in [`Core::desired`] since the last call. Those that are no longer
    /// in the table must be removed.
    pub fn take_changes(&mut self) -> BTreeSet<ServiceKey> {
        std::mem::take(&mut self.changed)
    }

    /// Marks a virtual server whose services may have changed.
    pub(super) fn touch(&mut self, v: usize) {
        self.dirty.insert(v);
        self.unsaved.insert(v);
    }

    /// Updates the table and releases queued outputs, with the kernel's first: when a script runs,
    /// the kernel is already up to date.
    pub(super) fn flush(&mut self) {
        for v in self.dirty.clone() {
            self.end_idle_drains(v);
            self.release_drained(v);
        }
        let mut keys = std::mem::take(&mut self.orphans);
        for v in std::mem::take(&mut self.dirty) {
            let Some(vs) = self.virtual_servers.get_mut(v) else { continue };
            vs.dns.free_if_empty();
            keys.extend(vs.plan.services.iter().map(|(key, _)| *key));
        }
        let mut changed = false;
        for key in keys {
            changed |= self.refresh(key);
        }
        if changed {
            self.outputs.push_back(Output::Kernel);
        }
        self.outputs.extend(std::mem::take(&mut self.pending));
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Recomputes one service. Returns whether it changed.
    fn refresh(&mut self, key: ServiceKey) -> bool {
        let entry = self.entry(&key);
        let (before, now) = (self.desired.get(&key), entry.as_ref());
        if before == now
            && before.map(Entry::excluded) == now.map(Entry::excluded)
            && before.map(|it| it.exclusive) == now.map(|it| it.exclusive)
            && before.map(Entry::undecided) == now.map(Entry::undecided)
            && before.map(Entry::held_back) == now.map(Entry::held_back)
        {
            return false;
        }
        match entry {
            Some(entry) => self.desired.put(key, Arc::new(entry)),
            None => {
                self.desired.remove(&key);
            }
        }
        self.changed.insert(key);
        true
    }

    /// One service, with the servers of all virtual servers that use it.
    pub(super) fn entry(&self, key: &ServiceKey) -> Option<Entry> {
        if self.stopped {
            return None;
        }
        let owners = self.owners_of(key).filter_map(|v| self.virtual_servers.get(v));
        let first = owners.clone().next()?;
        let (_, service) = first.plan.services.iter().find(|(candidate, _)| candidate == key)?;
        let mut entry = Entry::with_capacity(service.clone(), first.servers.len());
        // Another group may have used this mark before the start, and its servers may still be in the table.
        entry.exclusive = first.plan.marking.is_some() && !self.awaits_results(first);
        for vs in owners {
            // A sorry server that is unreachable for this service does not replace the servers that
            // are up.
            let reaches =
                |sorry: &&SorryPlan| destination(key, sorry.address, sorry.forwarding).is_some();
            let sorry = vs.plan.sorry.as_deref().filter(reaches);
            let active = sorry.is_some() && vs.is_sorry();
            // After a start, the servers of an earlier daemon keep serving until the checks have decided the quorum.
            let is_quorum_pending = active && vs.may_start_up();
            let limits = limits(vs, key);
            let exact_ports = LazyCell::new(|| exact_ports(vs, key));
            for server in &vs.servers {
                // A server that starts down (`alpha`) keeps its existing destination until its first result.
                let undecided = server.may_get_clients()
                    && (server.is_undecided() || is_quorum_pending && server.alive);
                let forwarding = vs.plan_of(server).settings.model.forwarding;
                let target = destination(key, server.address(), forwarding);
                // This server is configured for another port. A block of the same address takes precedence if it is
                // configured for this port, has failed or has a reduced weight.
                let other_port = target.filter(|it| it.port() != server.address().port());
                if other_port.is_some_and(|it| exact_ports.contains(&it)) {
                    continue;
                }
                let limit = other_port.and_then(|it| limits.get(&it));
                let may_serve = server.alive || undecided;
                if may_serve && limit.is_some_and(|limit| *limit < share(vs, server)) {
                    continue;
                }
                match vs.destination(server, active) {
                    Some(wanted) => add(&mut entry, key, server.address(), wanted),
                    None if undecided => {}
                    None => exclude_server(&mut entry, key, server.address(), forwarding),
                }
                if undecided && let Some(address) = target {
                    entry.leave_undecided(address);
                }
            }
            for (address, leaving) in &vs.dns.leaving {
                add(&mut entry, key, *address, Destination::new(leaving.forwarding, 0));
            }
            keep_replaced(&mut entry, key, vs);
            let Some(sorry) = sorry else { continue };
            if is_quorum_pending
                && let Some(address) = destination(key, sorry.address, sorry.forwarding)
            {
                entry.hold_back(address);
            }
            if active || sorry.inhibit {
                let weight = u32::from(active);
                add(&mut entry, key, sorry.address, Destination::new(sorry.forwarding, weight));
            } else {
                exclude_server(&mut entry, key, sorry.address, sorry.forwarding);
            }
        }
        // These schedulers map each client address to a fixed server, and refuse clients whose
        // server has weight 0. With this flag they select another one.
        let has_zero_weight = || entry.destinations().any(|(_, server)| server.weight == 0);
        if matches!(entry.service.scheduler.as_str(), "sh" | "mh") && has_zero_weight() {
            entry.service.flags.insert(SchedulerFlags::FLAG_1);
        }
        Some(entry)
    }
}

/// The destinations of a service that have a `real_server` block with exactly their port.
fn exact_ports(vs: &VirtualServer, key: &ServiceKey) -> BTreeSet<SocketAddr> {
    let own = |server: &RealServer| {
        let forwarding = vs.plan_of(server).settings.model.forwarding;
        destination(key, server.address(), forwarding).filter(|it| *it == server.address())
    };
    vs.servers.iter().filter_map(own).collect()
}

/// For each destination, the lowest state to which a check or override has changed one of its servers. Without NAT, the
/// blocks that a group has for each port of a server map to one destination per service.
fn limits(vs: &VirtualServer, key: &ServiceKey) -> BTreeMap<SocketAddr, Share> {
    let mut limits = BTreeMap::new();
    for server in &vs.servers {
        let plan = vs.plan_of(server);
        let is_changed = if server.alive { server.added(plan) != 0 } else { server.reported_down };
        if (is_changed || server.operator_override.is_some())
            && let Some(target) = destination(key, server.address(), plan.settings.model.forwarding)
        {
            let share = share(vs, server);
            limits.entry(target).and_modify(|least| *least = share.min(*least)).or_insert(share);
        }
    }
    limits
}

/// A server's share of the traffic, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Share {
    Failed,
    RemovedByOverride,
    Weight(u32),
}

fn share(vs: &VirtualServer, server: &RealServer) -> Share {
    match server.override_kind() {
        _ if !server.alive && server.reported_down => Share::Failed,
        Some(OverrideKind::Drained | OverrideKind::Disabled) => Share::RemovedByOverride,
        _ => Share::Weight(server.weight(vs.plan_of(server))),
    }
}

/// While a new name is being resolved and no other server is up, the servers that it replaces stay in the kernel's
/// table unchanged.
fn keep_replaced(entry: &mut Entry, key: &ServiceKey, vs: &VirtualServer) {
    if vs.dns.replaced.is_empty() || vs.weight() > 0 {
        return;
    }
    for (server, forwarding) in &vs.dns.replaced {
        if vs.servers.iter().all(|it| it.address() != *server)
            && let Some(address) = destination(key, *server, *forwarding)
        {
            entry.leave_undecided(address);
        }
    }
}

/// Excludes a server that must not get clients now. A killed earlier daemon may have left it in the kernel's table.
fn exclude_server(entry: &mut Entry, key: &ServiceKey, server: SocketAddr, forwarding: Forwarding) {
    if let Some(address) = destination(key, server, forwarding) {
        entry.exclude(address);
    }
}

/// Adds a destination. Two blocks can resolve to the same one (a sorry server that is also a real
/// server, or ports that only NAT distinguishes): the higher weight applies.
fn add(entry: &mut Entry, key: &ServiceKey, server: SocketAddr, wanted: Destination) {
    let Some(address) = destination(key, server, wanted.forwarding) else { return };
    let existing = entry.get(&address).map(|existing| existing.weight);
    // Add them in configuration order, like Keepalived, so that both send a client to the same server. `fo` and `ovf`
    // prefer the last one among equal weights.
    let is_order_sensitive =
        matches!(entry.service.scheduler.as_str(), "sh" | "dh" | "mh" | "fo" | "ovf");
    if existing.is_none() && is_order_sensitive {
        entry.push_order(address);
    }
    if existing.is_none_or(|weight| weight < wanted.weight) {
        entry.insert(address, wanted);
    }
}
