//! Operators' overrides for real servers: weight, drain, disable, enable.
//!
//! An override takes precedence over the configuration until `enable`, also after reloads and
//! restarts. Drained and disabled servers do not count for the quorum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use netlink::ipvs::Protocol;

use super::engine::Core;
use super::event::{EventKind, WeightCause};
use super::io::{Now, OperatorCommand, Refused};
use super::key::VsKey;
use super::plan::MOST_WEIGHT;
use super::server::{Override, OverrideKind};

/// How long there must be no established connection until a drain of TCP or SCTP ends.
const CLOSING: Duration = Duration::from_secs(10);
/// How long a server that left its DNS name may keep its connections.
const FAREWELL: Duration = Duration::from_secs(3600);

impl Core {
    /// Applies an override to one server of a virtual server.
    ///
    /// # Errors
    /// The server does not exist, or the override is invalid. Nothing has changed then.
    pub fn order(
        &mut self,
        service: &VsKey,
        server: SocketAddr,
        order: OperatorCommand,
        now: Now,
    ) -> Result<(), Refused> {
        self.now = now;
        if self.stopping {
            return Err(Refused::Stopping);
        }
        let places = self.places(service);
        if places.is_empty() {
            return Err(Refused::NoVirtualServer(service.clone()));
        }
        if let OperatorCommand::Weight(weight) = order
            && weight > MOST_WEIGHT
        {
            return Err(Refused::Weight(weight));
        }
        let mut found = false;
        for v in places {
            let vs = &mut self.virtual_servers[v];
            match vs.servers.iter().position(|rs| rs.address() == server) {
                Some(s) => {
                    self.carry_out(v, s, order);
                    found = true;
                }
                None if order == OperatorCommand::Enable
                    && vs.dns.parked.remove(&server).is_some() =>
                {
                    self.unsaved.insert(v);
                    found = true;
                }
                None => {}
            }
        }
        self.flush();
        let name =
            || self.plans().find(|plan| plan.key == *service).map(|plan| plan.name.to_string());
        match found {
            true => Ok(()),
            false => {
                Err(Refused::NoRealServer { virtual_server: name().unwrap_or_default(), server })
            }
        }
    }

    /// The drain or `disable` that this server has got was meant for its DNS name: addresses that the name gets
    /// later stay out too, until one of its servers is enabled or given a weight.
    pub fn extend_to_name(&mut self, service: &VsKey, address: SocketAddr) {
        for v in self.places(service) {
            let vs = &mut self.virtual_servers[v];
            let Some(server) = vs.servers.iter().find(|rs| rs.address() == address) else {
                continue;
            };
            let order = match server.ordered() {
                Some(OverrideKind::Draining { .. } | OverrideKind::Drained) => {
                    OverrideKind::Drained
                }
                Some(OverrideKind::Disabled) => OverrideKind::Disabled,
                Some(OverrideKind::Weight(_)) | None => continue,
            };
            let plan = vs.plan_of(server);
            if plan.lookup.is_some() {
                let name = plan.key.clone();
                vs.dns.names_out.insert(name, Override { order, since: self.now });
                self.unsaved.insert(v);
            }
        }
    }

    /// Ends the override of a DNS name that has no address. Returns whether it had one.
    pub fn enable_name(&mut self, service: &VsKey, name: &str, now: Now) -> bool {
        self.now = now;
        let mut found = false;
        for v in self.places(service) {
            let names_out = &mut self.virtual_servers[v].dns.names_out;
            let before = names_out.len();
            names_out.retain(|key, _| key.to_string() != name);
            if names_out.len() < before {
                self.event(v, None, EventKind::NameEnabled { name: name.to_owned() }, None);
                self.unsaved.insert(v);
                found = true;
            }
        }
        found
    }

    /// The addresses that have an override, and that no name of the virtual server stands for at present.
    pub fn parked(&self, service: &VsKey) -> Vec<SocketAddr> {
        let parked = |v: usize| self.virtual_servers[v].dns.parked.keys().copied();
        self.places(service).into_iter().flat_map(parked).collect()
    }

    /// The virtual servers with a key: several only if the configuration repeats it.
    pub(super) fn places(&self, service: &VsKey) -> Vec<usize> {
        let all = self.virtual_servers.iter().enumerate();
        all.filter(|(_, vs)| vs.plan.key == *service).map(|(v, _)| v).collect()
    }

    fn carry_out(&mut self, v: usize, s: usize, order: OperatorCommand) {
        let now = self.now;
        let vs = &mut self.virtual_servers[v];
        let plan = Arc::clone(&vs.plan);
        let server = &mut vs.servers[s];
        let plan = &plan.servers[server.block()];
        if matches!(order, OperatorCommand::Enable | OperatorCommand::Weight(_)) {
            vs.dns.names_out.remove(&plan.key);
        }
        let address = server.address();
        let before = server.weight(plan);
        let configured = server.configured(plan);
        let earlier = server.order.as_deref().copied();
        let ordered = match order {
            OperatorCommand::Weight(weight) => Some(OverrideKind::Weight(weight)),
            OperatorCommand::Drain { deadline } => match earlier.map(|earlier| earlier.order) {
                // It is already drained or disabled.
                Some(out @ (OverrideKind::Drained | OverrideKind::Disabled)) => Some(out),
                running => {
                    let (open, quiet) = match running {
                        Some(OverrideKind::Draining { open, quiet, .. }) => (open, quiet),
                        _ => (None, None),
                    };
                    let deadline = deadline.map(|wait| now.mono.saturating_add(wait));
                    Some(OverrideKind::Draining { deadline, open, quiet })
                }
            },
            OperatorCommand::Disable => Some(OverrideKind::Disabled),
            OperatorCommand::Enable => None,
        };
        if ordered == earlier.map(|earlier| earlier.order) {
            return;
        }
        server.order = ordered.map(|order| Box::new(Override { order, since: now }));
        if let Some(deadline) = earlier.and_then(|earlier| earlier.deadline()) {
            self.deadlines.remove(&(deadline, v, address));
        }
        let kind = match ordered {
            Some(OverrideKind::Weight(weight)) => EventKind::OrderedWeight { weight, configured },
            Some(OverrideKind::Draining { deadline, .. }) => {
                self.deadlines.extend(deadline.map(|at| (at, v, address)));
                let deadline = deadline.map(|at| at.saturating_sub(now.mono).as_secs());
                EventKind::DrainBegan { deadline }
            }
            Some(OverrideKind::Drained | OverrideKind::Disabled) => EventKind::Disabled,
            None => EventKind::Enabled,
        };
        self.event(v, Some(s), kind, None);
        self.weight_event(v, s, before, WeightCause::Operator);
        self.touch(v);
        self.update_quorum(v, false);
    }

    /// Ends drains of servers that are not in the kernel's table: they have no connections.
    pub(super) fn settle_orders(&mut self, v: usize) {
        let count = self.virtual_servers.get(v).map_or(0, |vs| vs.servers.len());
        for s in 0..count {
            let vs = &self.virtual_servers[v];
            let server = &vs.servers[s];
            let order = server.ordered();
            let out = vs.destination(server, vs.is_sorry()).is_none();
            if out && matches!(order, Some(OverrideKind::Draining { .. })) {
                self.end_drain(v, s, 0);
            }
        }
    }

    /// Updates the connection count of a server: `active` established ones, and `inactive` others.
    ///
    /// The others are UDP connections, and closed TCP and SCTP connections, which the kernel keeps
    /// for two minutes. A drain of TCP or SCTP therefore ends when there was no established
    /// connection for [`CLOSING`], which is also the time for half-closed connections to finish.
    pub(super) fn connections(
        &mut self,
        service: &VsKey,
        address: SocketAddr,
        active: u64,
        inactive: u64,
    ) {
        let now = self.now.mono;
        for v in self.places(service) {
            let vs = &mut self.virtual_servers[v];
            let closes = matches!(vs.plan.protocol, Some(Protocol::Tcp | Protocol::Sctp));
            if let Some(leaving) = vs.dns.leaving.get_mut(&address) {
                let quiet = closed_for(&mut leaving.quiet, closes && active == 0, now);
                let late = now.saturating_sub(leaving.since) >= FAREWELL;
                if active.saturating_add(inactive) == 0 || quiet >= CLOSING || late {
                    vs.dns.leaving.remove(&address);
                    self.touch(v);
                }
                continue;
            }
            let Some(s) = vs.servers.iter().position(|rs| rs.address() == address) else {
                continue;
            };
            let Some(Override { order: OverrideKind::Draining { open, quiet, .. }, .. }) =
                vs.servers[s].order.as_deref_mut()
            else {
                continue;
            };
            let count = active.saturating_add(inactive);
            // Closing connections are not interrupted by the deadline: they have ended.
            *open = Some(if closes { active } else { count });
            let quiet = closed_for(quiet, closes && active == 0, now);
            if count == 0 || quiet >= CLOSING {
                self.end_drain(v, s, 0);
            }
        }
    }

    /// Ends drains whose deadline has passed.
    pub(super) fn drains_due(&mut self) {
        while let Some(&(deadline, v, address)) = self.deadlines.first() {
            if deadline > self.now.mono {
                return;
            }
            self.deadlines.pop_first();
            let Some(vs) = self.virtual_servers.get(v) else { continue };
            let Some(s) = vs.servers.iter().position(|rs| rs.address() == address) else {
                continue;
            };
            if let Some(OverrideKind::Draining { open, .. }) = vs.servers[s].ordered() {
                self.end_drain(v, s, open.unwrap_or(0));
            }
        }
    }

    /// Removes the drained server.
    fn end_drain(&mut self, v: usize, s: usize, left: u64) {
        let now = self.now;
        let server = &mut self.virtual_servers[v].servers[s];
        let drained = Box::new(Override { order: OverrideKind::Drained, since: now });
        let Some(order) = server.order.replace(drained) else {
            server.order = None;
            return;
        };
        let address = server.address();
        if let Some(deadline) = order.deadline() {
            self.deadlines.remove(&(deadline, v, address));
        }
        self.event(v, Some(s), EventKind::DrainFinished { left }, None);
        self.touch(v);
    }
}

/// How long there has been no established connection. `quiet`: since when.
fn closed_for(quiet: &mut Option<Duration>, is_quiet: bool, now: Duration) -> Duration {
    if !is_quiet {
        *quiet = None;
        return Duration::ZERO;
    }
    now.saturating_sub(*quiet.get_or_insert(now))
}
