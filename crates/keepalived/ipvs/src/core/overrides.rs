//! Operators' overrides for real servers: weight, drain, disable, enable.
//!
//! The core gets the node's whole list of records, and derives each server's override from it. Only the progress of a
//! drain is the core's own state. Drained and disabled servers do not count for the quorum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use control::balancing::Connections;
use control::overrides;
use control::overrides::{Action, Effect, ServerState, Target};
use netlink::ipvs::{Protocol, ServiceKey};

use super::engine::Core;
use super::event::{EventKind, WeightCause};
use super::io::Now;
use super::key::VsKey;
use super::matching::{Overrides, Selector};
use super::plan::{MAX_WEIGHT, RsPlan, VsPlan};
use super::server::{Override, OverrideKind, RealServer, VirtualServer};
use super::snapshot::kernel_destinations;

/// Tolerance for a deadline that is converted between the clocks again.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(100);
/// A TCP or SCTP drain ends after this long without an established connection.
const CLOSING_TIME: Duration = Duration::from_secs(10);
/// How long a server that left its DNS name may keep its connections.
const MAX_LEAVING_TIME: Duration = Duration::from_secs(3600);

/// The effects of new overrides on virtual servers.
#[derive(Debug, Default)]
pub struct SideEffects {
    /// The virtual servers in which a drain has begun.
    pub draining: Vec<Arc<VsPlan>>,
    /// The virtual servers that have lost their quorum.
    pub lost_quorum: Vec<Arc<VsPlan>>,
}

impl Core {
    /// Replaces the overrides by this list, oldest first.
    pub fn set_overrides(&mut self, list: &[overrides::Override], now: Now) -> SideEffects {
        self.now = now;
        self.overrides = Overrides::new(list, now);
        let effects = self.apply_all_overrides();
        self.flush();
        effects
    }

    /// The servers that a target matches; `None`: all. `count` sums the connections of kernel destinations.
    pub fn states(
        &self,
        target: Option<&Target>,
        mut count: impl FnMut(&[(ServiceKey, SocketAddr)]) -> Connections,
    ) -> Vec<ServerState> {
        let selector = match target.map(Selector::new) {
            Some(None) => return Vec::new(),
            selector => selector.flatten(),
        };
        let mut states = Vec::new();
        for vs in &self.virtual_servers {
            let is_wanted = |block, address| {
                selector.as_ref().is_none_or(|it| it.matches(&vs.plan, block, address))
            };
            let weight =
                |server: &_| vs.destination(server, vs.is_sorry()).map_or(0, |it| it.weight);
            let usable =
                std::cell::LazyCell::new(|| vs.servers.iter().filter(|it| weight(it) > 0).count());
            let state = |real_server: String, block, address| ServerState {
                name: Target::RealServer { virtual_server: vs.plan.label.to_string(), real_server },
                address,
                state: "DOWN".to_owned(),
                usable: false,
                usable_in_backend: u32::try_from(*usable).unwrap_or(u32::MAX),
                weight: 0,
                connections: 0,
                overrides: self.overrides.effect(&vs.plan, block, address),
            };
            for server in
                vs.servers.iter().filter(|it| is_wanted(vs.plan_of(it), Some(it.address())))
            {
                let (block, address) = (vs.plan_of(server), server.address());
                let Connections { active, inactive, .. } =
                    count(&kernel_destinations(&vs.plan, address, block.settings.model.forwarding));
                // Closed connections count until a drain has ended: some of them are only half closed.
                let open = if tracks_close(&vs.plan) && !server.is_draining() {
                    active
                } else {
                    active + inactive
                };
                let (word, connections) = match server.override_kind() {
                    Some(OverrideKind::Disabled) => ("MAINT", 0),
                    Some(OverrideKind::Drained) => ("DRAIN", 0),
                    Some(OverrideKind::Draining { .. }) => ("DRAIN", open),
                    _ => (if server.alive { "UP" } else { "DOWN" }, open),
                };
                states.push(ServerState {
                    state: word.to_owned(),
                    usable: weight(server) > 0,
                    weight: weight(server),
                    connections,
                    ..state(vs.name_of(server), block, Some(address))
                });
            }
            for (p, block) in vs.plan.servers.iter().enumerate() {
                if block.lookup.is_some()
                    && vs.servers.iter().all(|it| it.block() != p)
                    && is_wanted(block, None)
                {
                    states.push(state(block.key.to_string(), block, None));
                }
            }
        }
        states
    }

    /// Ends the overrides that have expired.
    pub(super) fn expire_overrides(&mut self) {
        if self.overrides.next_expiry().is_some_and(|at| at <= self.now.mono) {
            self.overrides = self.overrides.unexpired(self.now.mono);
            self.apply_all_overrides();
        }
    }

    fn apply_all_overrides(&mut self) -> SideEffects {
        let mut effects = SideEffects::default();
        for v in 0..if self.stopping { 0 } else { self.virtual_servers.len() } {
            let drains =
                |vs: &VirtualServer| vs.servers.iter().filter(|it| it.is_draining()).count();
            let (was_up, drains_before) =
                (self.virtual_servers[v].up, drains(&self.virtual_servers[v]));
            if self.apply_overrides(v) {
                self.update_quorum(v, false);
                let vs = &self.virtual_servers[v];
                effects.draining.extend((drains(vs) > drains_before).then(|| Arc::clone(&vs.plan)));
                effects.lost_quorum.extend((was_up && !vs.up).then(|| Arc::clone(&vs.plan)));
            }
        }
        effects
    }

    /// Applies overrides to the servers of a virtual server. Returns whether one has changed; the caller then updates
    /// the quorum.
    pub(super) fn apply_overrides(&mut self, v: usize) -> bool {
        let mut has_changed = false;
        for s in 0..self.virtual_servers[v].servers.len() {
            let vs = &self.virtual_servers[v];
            let server = &vs.servers[s];
            let effect =
                self.overrides.effect(&vs.plan, vs.plan_of(server), Some(server.address()));
            let override_kind = self.override_for(&effect, server.override_kind());
            if override_kind != server.override_kind() {
                self.set_override(v, s, override_kind);
                has_changed = true;
            }
        }
        has_changed
    }

    /// The override of a new server. `earlier`: that of a previous process. `is_unused`: it has no connections.
    pub(super) fn first_override(
        &self,
        v: usize,
        server: &RealServer,
        earlier: Option<Override>,
        is_unused: bool,
    ) -> Option<Override> {
        let vs = &self.virtual_servers[v];
        let effect = self.overrides.effect(&vs.plan, vs.plan_of(server), Some(server.address()));
        let progress = earlier.map(|it| it.order).or(is_unused.then_some(OverrideKind::Drained));
        let since = earlier.map_or(self.now, |it| it.since);
        Some(Override { order: self.override_for(&effect, progress)?, since })
    }

    /// The override for all addresses of a DNS name.
    pub(super) fn name_override(&self, vs: &VirtualServer, block: &RsPlan) -> Option<Override> {
        block.lookup.as_ref()?;
        let effect = self.overrides.effect(&vs.plan, block, None);
        let unix =
            Duration::from_micros(effect.state.as_ref().or(effect.weight.as_ref())?.at.micros);
        let order = self.override_for(&effect, Some(OverrideKind::Drained))?;
        Some(Override { order, since: Now { unix, ..self.now } })
    }

    /// The override that follows from records. A drain continues from `earlier`.
    fn override_for(&self, effect: &Effect, earlier: Option<OverrideKind>) -> Option<OverrideKind> {
        match effect.state.as_ref().or(effect.weight.as_ref())?.action {
            Action::Drain { deadline } => {
                let deadline = deadline.map(|it| self.overrides.mono(it));
                Some(match earlier {
                    Some(OverrideKind::Drained | OverrideKind::Disabled) => OverrideKind::Drained,
                    Some(OverrideKind::Draining { deadline: before, open, quiet }) => {
                        let is_same = before
                            .zip(deadline)
                            .is_some_and(|(a, b)| a.abs_diff(b) < DEADLINE_TOLERANCE);
                        OverrideKind::Draining {
                            deadline: if is_same { before } else { deadline },
                            open,
                            quiet,
                        }
                    }
                    _ => OverrideKind::Draining { deadline, open: None, quiet: None },
                })
            }
            Action::Disable => Some(OverrideKind::Disabled),
            Action::Weight { weight } => weight.map(|it| OverrideKind::Weight(it.min(MAX_WEIGHT))),
            Action::Enable => None,
        }
    }

    /// The indexes of the virtual servers with a key: several only if the configuration repeats it.
    pub(super) fn indexes_of(&self, service: &VsKey) -> Vec<usize> {
        let all = self.virtual_servers.iter().enumerate();
        all.filter(|(_, vs)| vs.plan.key == *service).map(|(v, _)| v).collect()
    }

    fn set_override(&mut self, v: usize, s: usize, override_kind: Option<OverrideKind>) {
        let now = self.now;
        let vs = &mut self.virtual_servers[v];
        let plan = Arc::clone(&vs.plan);
        let server = &mut vs.servers[s];
        let plan = &plan.servers[server.block()];
        let address = server.address();
        let before = server.weight(plan);
        let configured = server.configured(plan);
        let earlier = server.operator_override.as_deref().copied();
        server.operator_override =
            override_kind.map(|order| Box::new(Override { order, since: now }));
        if let Some(deadline) = earlier.and_then(|earlier| earlier.deadline()) {
            self.deadlines.remove(&(deadline, v, address));
        }
        let kind = match override_kind {
            Some(OverrideKind::Weight(weight)) => {
                EventKind::WeightOverridden { weight, configured }
            }
            Some(OverrideKind::Draining { deadline, .. }) => {
                self.deadlines.extend(deadline.map(|at| (at, v, address)));
                let deadline =
                    deadline.map(|at| at.saturating_sub(now.mono).as_secs_f64().round() as u64);
                EventKind::DrainBegan { deadline }
            }
            Some(OverrideKind::Drained) => EventKind::DrainFinished { left: 0 },
            Some(OverrideKind::Disabled) => EventKind::Disabled,
            None => EventKind::Enabled,
        };
        self.event(v, Some(s), kind, None);
        self.weight_event(v, s, before, WeightCause::Operator);
        self.touch(v);
    }

    /// Ends drains of servers that are not in the kernel's table: they have no connections.
    pub(super) fn end_idle_drains(&mut self, v: usize) {
        let count = self.virtual_servers.get(v).map_or(0, |vs| vs.servers.len());
        for s in 0..count {
            let vs = &self.virtual_servers[v];
            let server = &vs.servers[s];
            let kind = server.override_kind();
            let is_removed = vs.destination(server, vs.is_sorry()).is_none();
            if is_removed && matches!(kind, Some(OverrideKind::Draining { .. })) {
                self.end_drain(v, s, 0);
            }
        }
    }

    /// Updates the connection count of a server: `active` established ones, and `inactive` others.
    ///
    /// The others are UDP connections, and closed TCP and SCTP connections, which the kernel keeps
    /// for two minutes. A drain of TCP or SCTP therefore ends when there was no established
    /// connection for [`CLOSING_TIME`], which is also the time for half-closed connections to finish.
    pub(super) fn connections(
        &mut self,
        service: &VsKey,
        address: SocketAddr,
        active: u64,
        inactive: u64,
    ) {
        let now = self.now.mono;
        for v in self.indexes_of(service) {
            let vs = &mut self.virtual_servers[v];
            let tracks_close = tracks_close(&vs.plan);
            if let Some(leaving) = vs.dns.leaving.get_mut(&address) {
                let quiet = closed_for(&mut leaving.quiet, tracks_close && active == 0, now);
                let late = now.saturating_sub(leaving.since) >= MAX_LEAVING_TIME;
                if active.saturating_add(inactive) == 0 || quiet >= CLOSING_TIME || late {
                    vs.dns.leaving.remove(&address);
                    self.touch(v);
                }
                continue;
            }
            let Some(s) = vs.servers.iter().position(|rs| rs.address() == address) else {
                continue;
            };
            let Some(Override { order: OverrideKind::Draining { open, quiet, .. }, .. }) =
                vs.servers[s].operator_override.as_deref_mut()
            else {
                continue;
            };
            let count = active.saturating_add(inactive);
            // Closing connections are not interrupted by the deadline: they have ended.
            *open = Some(if tracks_close { active } else { count });
            let quiet = closed_for(quiet, tracks_close && active == 0, now);
            if count == 0 || quiet >= CLOSING_TIME {
                self.end_drain(v, s, 0);
            }
        }
    }

    /// Ends drains whose deadline has passed.
    pub(super) fn end_overdue_drains(&mut self) {
        while let Some(&(deadline, v, address)) = self.deadlines.first() {
            if deadline > self.now.mono {
                return;
            }
            self.deadlines.pop_first();
            let Some(vs) = self.virtual_servers.get(v) else { continue };
            let Some(s) = vs.servers.iter().position(|rs| rs.address() == address) else {
                continue;
            };
            if let Some(OverrideKind::Draining { open, .. }) = vs.servers[s].override_kind() {
                self.end_drain(v, s, open.unwrap_or(0));
            }
        }
    }

    /// Removes the drained server.
    fn end_drain(&mut self, v: usize, s: usize, left: u64) {
        let now = self.now;
        let server = &mut self.virtual_servers[v].servers[s];
        let drained = Box::new(Override { order: OverrideKind::Drained, since: now });
        let Some(previous) = server.operator_override.replace(drained) else {
            server.operator_override = None;
            return;
        };
        let address = server.address();
        if let Some(deadline) = previous.deadline() {
            self.deadlines.remove(&(deadline, v, address));
        }
        self.event(v, Some(s), EventKind::DrainFinished { left }, None);
        self.touch(v);
    }
}

/// Whether the kernel sees when a virtual server's connections close.
fn tracks_close(plan: &VsPlan) -> bool {
    matches!(plan.protocol, Some(Protocol::Tcp | Protocol::Sctp))
}

/// How long there has been no established connection. `quiet` stores the start of that period.
fn closed_for(quiet: &mut Option<Duration>, is_quiet: bool, now: Duration) -> Duration {
    if !is_quiet {
        *quiet = None;
        return Duration::ZERO;
    }
    now.saturating_sub(*quiet.get_or_insert(now))
}
