//! Real servers by DNS name: each address of the name becomes a server. Also builds a virtual
//! server's list of servers.
//!
//! DNS servers may return a different subset of the addresses each time. A server that is missing
//! from a response therefore gets no new clients, but keeps its connections and returns with its
//! previous state. A draining server stays until the drain ends, so that its deadline holds and an
//! operator can wait for it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;

use keepalived_conf::model::Host;
use notify::mail::text::ServerCause;
use sorting::Arrange as _;

use super::engine::Core;
use super::event::{DownCause, EventKind, Notice, UpCause, WeightCause};
use super::io::{Answer, Lookup, Output};
use super::plan::RsPlan;
use super::save::SavedService;
use super::server::{Leaving, OverrideKind, RealServer};

/// Maximum number of addresses in [`DnsState::absent`](super::server::DnsState::absent).
const MAX_ABSENT: usize = 512;

/// The state of a DNS query.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct QueryState {
    /// The last good answer, sorted.
    pub(super) answers: Vec<Answer>,
    /// Whether it has been answered or has failed.
    pub(super) tried: bool,
    /// Whether the last lookup failed.
    pub(super) failing: bool,
    /// Whether the lookup has been started.
    pub(super) started: bool,
}

impl Core {
    /// Whether the name of a block has not been looked up yet.
    pub(super) fn is_awaited(&self, plan: &RsPlan) -> bool {
        plan.lookup
            .as_deref()
            .is_some_and(|lookup| self.lookups.get(lookup).is_none_or(|known| !known.tried))
    }

    /// Whether any name has not been looked up yet.
    #[must_use]
    pub fn awaits_names(&self) -> bool {
        self.lookups.values().any(|known| !known.tried)
    }

    /// The last good answer for a name.
    pub(crate) fn last_answer(&self, lookup: &Lookup) -> &[Answer] {
        self.lookups.get(lookup).map(|known| known.answers.as_slice()).unwrap_or_default()
    }

    /// Starts the lookups of a virtual server.
    pub(super) fn start_lookups(&mut self, v: usize) {
        let plan = self.virtual_servers[v].plan.clone();
        if !plan.named {
            return;
        }
        for lookup in plan.servers.iter().filter_map(|server| server.lookup.as_deref()) {
            let known = self.lookups.entry(lookup.clone()).or_default();
            if !known.started {
                known.started = true;
                self.pending.push_back(Output::StartLookup(lookup.clone()));
            }
        }
    }

    /// Stops lookups that are no longer used.
    pub(super) fn stop_lookups(&mut self) {
        let named = self.virtual_servers.iter().filter(|vs| vs.plan.named);
        let plans = named.flat_map(|vs| &vs.plan.servers);
        let used: HashSet<&Lookup> = plans.filter_map(|server| server.lookup.as_deref()).collect();
        let unused = self.lookups.keys().filter(|lookup| !used.contains(*lookup));
        for lookup in unused.cloned().collect::<Vec<_>>() {
            self.lookups.remove(&lookup);
            self.pending.push_back(Output::StopLookup(lookup));
        }
    }

    pub(super) fn resolved(&mut self, lookup: &Lookup, mut answers: Vec<Answer>) {
        answers.retain(|answer| if answer.ip.is_ipv4() { lookup.ipv4 } else { lookup.ipv6 });
        if answers.is_empty() {
            return self
                .lookup_failed(lookup, "it has no address of the required family".to_owned());
        }
        answers.sort_unstable();
        answers.dedup();
        let Some(known) = self.lookups.get_mut(lookup) else { return };
        let found = std::mem::take(&mut known.failing);
        let first = !std::mem::replace(&mut known.tried, true);
        let changed = known.answers != answers;
        known.answers = answers;
        for v in self.users(lookup) {
            if found {
                let kind = EventKind::NameFound { lookup: lookup.clone() };
                self.event(v, None, kind, None);
            }
            if changed || first {
                self.populate(v, true, None);
                self.update_quorum(v, first || !self.virtual_servers[v].begun);
            }
        }
        self.prune_memory();
    }

    pub(super) fn lookup_failed(&mut self, lookup: &Lookup, reason: String) {
        let Some(known) = self.lookups.get_mut(lookup) else { return };
        let failing = std::mem::replace(&mut known.failing, true);
        let first = !std::mem::replace(&mut known.tried, true);
        let kept = known.answers.len();
        for v in self.users(lookup) {
            if !failing {
                let (lookup, reason) = (lookup.clone(), reason.clone());
                self.event(v, None, EventKind::NameFailed { lookup, reason, kept }, None);
            }
            self.update_quorum(v, first || !self.virtual_servers[v].begun);
        }
        self.prune_memory();
    }

    /// The virtual servers that use a lookup.
    fn users(&self, lookup: &Lookup) -> Vec<usize> {
        let uses = |v: &usize| {
            let plan = &self.virtual_servers[*v].plan;
            plan.named && plan.servers.iter().any(|server| server.lookup.as_deref() == Some(lookup))
        };
        (0..self.virtual_servers.len()).filter(uses).collect()
    }

    /// The desired servers of a virtual server: block, address, weight by SRV. Duplicate addresses
    /// are dropped: configured addresses come before names, earlier names before later ones. `saved`:
    /// servers of an earlier process.
    fn wanted(
        &self,
        v: usize,
        saved: Option<&SavedService>,
    ) -> Vec<(u32, SocketAddr, Option<u16>)> {
        let vs = &self.virtual_servers[v];
        let plan = &vs.plan;
        let blocks = || (0_u32..).zip(&plan.servers);
        let fixed = blocks().filter_map(|(p, server)| match server.key.host {
            Host::Address(ip) => Some((p, SocketAddr::new(ip, server.key.port), None)),
            Host::Name(_) => None,
        });
        let mut wanted: Vec<_> = Vec::with_capacity(plan.servers.len());
        wanted.extend(fixed);
        if !plan.named {
            return wanted;
        }
        let mut claimed: HashSet<SocketAddr> = HashSet::new();
        wanted.retain(|(_, address, _)| claimed.insert(*address));
        for (p, server) in blocks() {
            let known = server.lookup.as_deref().and_then(|lookup| self.lookups.get(lookup));
            for answer in known.into_iter().flat_map(|known| &known.answers) {
                let port = if server.key.port == 0 { answer.port } else { None };
                let address = SocketAddr::new(answer.ip, port.unwrap_or(server.key.port));
                if claimed.insert(address) {
                    wanted.push((p, address, answer.weight));
                }
            }
        }
        let draining = vs.servers.iter().filter(|server| server.is_draining());
        let draining = draining.map(|server| (server.plan, server.address(), server.srv_weight));
        let earlier = saved.into_iter().flat_map(SavedService::draining_by_name);
        let earlier = earlier.filter_map(|(key, address)| {
            blocks().find(|(_, server)| server.key == *key).map(|(p, _)| (p, address, None))
        });
        wanted.extend(draining.chain(earlier).filter(|(_, address, _)| claimed.insert(*address)));
        wanted.arrange_by_key(|(p, ..)| *p);
        wanted
    }

    /// Removes servers that were kept only for a drain that has now ended.
    pub(super) fn release_drained(&mut self, v: usize) {
        let Some(vs) = self.virtual_servers.get(v) else { return };
        if vs.plan.named && !self.stopping && self.wanted(v, None).len() < vs.servers.len() {
            self.populate(v, true, None);
            self.update_quorum(v, false);
        }
    }

    /// Updates the servers of a virtual server. Existing ones are not touched. `running`: it ran
    /// before, so changes are reported. `saved`: servers of an earlier process.
    pub(super) fn populate(&mut self, v: usize, running: bool, saved: Option<&SavedService>) {
        let wanted = self.wanted(v, saved);
        if running || !self.virtual_servers[v].servers.is_empty() {
            self.remove_unwanted(v, running, &wanted);
        }
        let old = std::mem::take(&mut self.virtual_servers[v].servers);
        let mut old: HashMap<_, _> =
            old.into_iter().map(|server| ((server.plan, server.address()), server)).collect();
        let mut reweighted = Vec::new();
        let mut fresh = Vec::new();
        let mut servers: Vec<RealServer> = Vec::with_capacity(wanted.len());
        for (p, address, weight) in wanted {
            let known = if old.is_empty() { None } else { old.remove(&(p, address)) };
            let server = match known {
                Some(mut server) => {
                    let plan = &self.virtual_servers[v].plan.servers[server.block()];
                    let before = server.weight(plan);
                    if std::mem::replace(&mut server.srv_weight, weight) != weight {
                        reweighted.push((servers.len(), before));
                    }
                    server
                }
                None => match self.restored(v, p, address, weight, saved) {
                    Some(server) => server,
                    None => {
                        let absent = &mut self.virtual_servers[v].dns.absent;
                        let index = absent.iter().position(|(it, _)| *it == address);
                        let reported_down = index.is_some();
                        let failed = index.and_then(|index| absent.remove(index));
                        let failed = failed.into_iter().flat_map(|(_, failed)| failed);
                        failed.for_each(|check| self.memory.keep(address, check));
                        let mut server = self.new_server(v, p, address, weight);
                        server.reported_down = reported_down;
                        server.is_new = !reported_down;
                        self.virtual_servers[v].dns.leaving.remove(&address);
                        let earlier = saved.and_then(|saved| saved.override_of(address));
                        server.operator_override =
                            self.first_override(v, &server, earlier, running).map(Box::new);
                        let deadline =
                            server.operator_override.as_ref().and_then(|it| it.deadline());
                        self.deadlines.extend(deadline.map(|at| (at, v, address)));
                        fresh.push(servers.len());
                        server
                    }
                },
            };
            servers.push(server);
        }
        self.virtual_servers[v].servers = servers;
        for (s, before) in reweighted {
            self.weight_event(v, s, before, WeightCause::Name);
        }
        if saved.is_some() {
            let count = self.virtual_servers[v].servers.len();
            (0..count).for_each(|s| self.update_server(v, s, UpCause::Reload));
        }
        for s in fresh {
            self.report_new_server(v, s, running);
        }
        self.touch(v);
    }

    /// Removes servers that are no longer desired, and reports changed names.
    fn remove_unwanted(
        &mut self,
        v: usize,
        running: bool,
        wanted: &[(u32, SocketAddr, Option<u16>)],
    ) {
        let keep: HashSet<_> = wanted.iter().map(|(p, address, _)| (*p, *address)).collect();
        let mut changes: BTreeMap<u32, (Vec<SocketAddr>, Vec<SocketAddr>)> = BTreeMap::new();
        let servers = &self.virtual_servers[v].servers;
        let gone =
            |(s, rs): (usize, &RealServer)| (!keep.contains(&(rs.plan, rs.address()))).then_some(s);
        let gone: Vec<_> = servers.iter().enumerate().filter_map(gone).collect();
        for &s in &gone {
            changes.entry(servers[s].plan).or_default().1.push(servers[s].address());
        }
        let had: HashSet<_> = servers.iter().map(|rs| (rs.plan, rs.address())).collect();
        for (p, address, _) in wanted {
            if !had.contains(&(*p, *address)) {
                changes.entry(*p).or_default().0.push(*address);
            }
        }
        if running {
            self.report_name_changes(v, &changes);
        }
        for (before, s) in gone.iter().enumerate() {
            self.remove_server(v, s - before, true);
        }
    }

    /// Reports a new server: with `rs_init_notifies` one that is up initially, with `alpha` one that is
    /// known to be up, and one that is known to be down.
    fn report_new_server(&mut self, v: usize, s: usize, running: bool) {
        let server = &self.virtual_servers[v].servers[s];
        let by_name = self.virtual_servers[v].plan_of(server).lookup.is_some();
        if running && !by_name {
            self.event(v, Some(s), EventKind::ServerAdded, None);
        }
        let server = &self.virtual_servers[v].servers[s];
        let alpha = server.checks.iter().find(|check| check.plan.checker.schedule.alpha);
        let passed = alpha.map(|check| check.plan.keyword()).filter(|_| server.alive);
        if server.alive && server.reported_down {
            self.server_up(v, s, UpCause::Name);
        } else if let Some(check) = passed {
            self.server_up(v, s, UpCause::Check(check));
        } else if server.alive && self.init_notifies {
            self.server_up(v, s, UpCause::Start);
        }
        let server = &self.virtual_servers[v].servers[s];
        if let Some(failed) = server.checks.iter().find(|check| check.has_run && !check.up) {
            let (check, failure) = (failed.plan.keyword(), failed.detail.clone());
            self.server_down(v, s, DownCause::Alpha { check, failure });
        }
    }

    fn report_name_changes(
        &mut self,
        v: usize,
        changes: &BTreeMap<u32, (Vec<SocketAddr>, Vec<SocketAddr>)>,
    ) {
        for (p, (added, removed)) in changes {
            let plan = &self.virtual_servers[v].plan.servers[*p as usize];
            let Host::Name(name) = &plan.key.host else { continue };
            let kind = EventKind::NameChanged {
                name: name.to_string(),
                added: added.clone(),
                removed: removed.clone(),
            };
            self.event(v, None, kind, None);
        }
    }

    /// Removes a server. If it was reported as up, it is now reported as down.
    pub(super) fn remove_server(&mut self, v: usize, s: usize, by_name: bool) {
        let vs = &self.virtual_servers[v];
        let server = &vs.servers[s];
        let plan = vs.plan_of(server);
        let (alive, inhibited) =
            (server.alive, !server.alive && plan.settings.model.inhibit_on_failure);
        let forwarding = plan.settings.model.forwarding;
        let name = match &plan.key.host {
            Host::Name(name) if by_name => Some(name.to_string()),
            _ => None,
        };
        let reason = name.as_ref().map(|name| format!("{name} no longer resolves to this address"));
        let cause = reason.as_deref().map_or(ServerCause::Removed, ServerCause::Other);
        let notice = alive.then(|| Notice {
            mail: self.server_mail(v, s, false, cause),
            ..self.server_notice(v, s, false)
        });
        self.event(v, Some(s), EventKind::ServerRemoved { name, served: alive, inhibited }, notice);
        let server = self.virtual_servers[v].servers.remove(s);
        let serves = |server: &RealServer| {
            !matches!(server.override_kind(), Some(OverrideKind::Drained | OverrideKind::Disabled))
        };
        if by_name && alive && serves(&server) && self.virtual_servers[v].plan.can_drain_by_weight()
        {
            let leaving = Leaving { forwarding, since: self.now.mono, quiet: None };
            self.virtual_servers[v].dns.leaving.insert(server.address(), leaving);
        }
        if by_name && (alive || server.reported_down) {
            let absent = &mut self.virtual_servers[v].dns.absent;
            absent.retain(|(address, _)| *address != server.address());
            if absent.len() == MAX_ABSENT {
                absent.pop_front();
            }
            let failed = server.checks.iter().filter(|check| !check.up);
            absent.push_back((server.address(), failed.map(Into::into).collect()));
        }
        for check in &server.checks {
            self.stop_check(check.id);
        }
        if let Some(deadline) = server.operator_override.as_ref().and_then(|it| it.deadline()) {
            self.deadlines.remove(&(deadline, v, server.address()));
        }
        self.touch(v);
    }
}
