//! State that survives the process: [`Core::new`] continues with the same server states, overrides
//! and table, without notifications.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use control::overrides;
use control::overrides::{Action, Target};
use keepalived_conf::model::Host;
use probe::Weight;
use serde::{Deserialize, Serialize};

use super::engine::Core;
use super::io::{Answer, Lookup, Now};
use super::key::{RsKey, VsKey};
use super::plan::{CheckPlan, Plan, server_name};
use super::resolved::QueryState;
use super::server::{Check, Doubt, Leaving, Override, OverrideKind, RealServer, VirtualServer};
use super::snapshot::stamp;
use crate::record::Part;

/// A virtual server as saved by [`Core::save`]. Later versions of the program read it: fields are added at the end of
/// the structs, and none is removed. Zero, `None` or empty must keep the meaning of the older format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedService {
    pub key: VsKey,
    up: bool,
    begun: bool,
    since: Now,
    cause: String,
    servers: Vec<Part<SavedServer>>,
    /// Only from 0.1.0: overrides for addresses that a name did not resolve to.
    parked: Vec<(SocketAddr, Part<Override>)>,
    names: Vec<(Lookup, Vec<Answer>)>,
    leaving: Vec<(SocketAddr, Part<Leaving>)>,
    /// [`DnsState::absent`](super::server::DnsState::absent)
    absent: Vec<(SocketAddr, Vec<Part<SavedCheck>>)>,
    /// Only from 0.1.0: overrides for all addresses of a name.
    names_out: Vec<(RsKey, Part<Override>)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct SavedServer {
    block: RsKey,
    /// `None`: the block's address.
    address: Option<SocketAddr>,
    told_down: bool,
    /// `None`: the same as the virtual server.
    since: Option<Now>,
    cause: String,
    order: Option<Part<Override>>,
    checks: Vec<Part<SavedCheck>>,
}

/// A check's state. It is identified by what it checks, not by its position: an equivalent check of
/// the same server continues with it, even in another file, order or virtual server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SavedCheck {
    /// [`CheckPlan::fingerprint`](super::plan::CheckPlan::fingerprint)
    question: u64,
    pub(super) up: bool,
    pub(super) has_run: bool,
    pub(super) adjust: Option<Weight>,
    pub(super) since: Now,
    pub(super) detail: String,
    pub(super) doubt: Doubt,
    pub(super) has_response: bool,
}

impl From<&Check> for SavedCheck {
    fn from(check: &Check) -> Self {
        Self {
            question: check.plan.fingerprint,
            up: check.up,
            has_run: check.has_run,
            adjust: check.adjust,
            since: check.since,
            detail: check.detail.clone(),
            doubt: check.doubt,
            has_response: check.has_response,
        }
    }
}

/// Check states of servers that may reappear elsewhere, by server and fingerprint.
#[derive(Debug, Default)]
pub(super) struct Memory(HashMap<(SocketAddr, u64), SavedCheck>);

impl Memory {
    /// Saves a check's state; of two equivalent checks the later change wins.
    pub(super) fn keep(&mut self, server: SocketAddr, check: SavedCheck) {
        if !check.has_run {
            return;
        }
        let known = self.0.get(&(server, check.question));
        if known.is_none_or(|known| known.since <= check.since) {
            self.0.insert((server, check.question), check);
        }
    }

    /// The saved state of an equivalent check.
    pub(super) fn recall(&self, server: SocketAddr, fingerprint: u64) -> Option<SavedCheck> {
        self.0.get(&(server, fingerprint)).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl SavedService {
    /// The saved servers by key, in order.
    pub(super) fn by_key(saved: &[Self]) -> HashMap<&VsKey, VecDeque<&Self>> {
        let mut by_key: HashMap<&VsKey, VecDeque<&Self>> = HashMap::new();
        for service in saved {
            by_key.entry(&service.key).or_default().push_back(service);
        }
        by_key
    }

    /// The draining servers that were found by a name: block and address.
    pub(super) fn draining_by_name(&self) -> impl Iterator<Item = (&RsKey, SocketAddr)> {
        self.servers.iter().filter_map(|Part(server)| {
            let drains = matches!(server.order.as_ref()?.0.order, OverrideKind::Draining { .. });
            drains.then_some((&server.block, server.address?))
        })
    }

    /// The override of a server, even if its checks have changed.
    pub(super) fn override_of(&self, address: SocketAddr) -> Option<Override> {
        self.servers.iter().find(|server| server.0.is_at(address))?.0.order.map(|order| order.0)
    }
}

impl SavedService {
    /// Converts the overrides of an earlier process that did not use the override store to local records.
    pub fn overrides(
        saved: &[Self],
        plan: &Plan,
        node: &str,
        now: Now,
    ) -> Vec<overrides::Override> {
        let plans: HashMap<_, _> = plan.virtual_servers.iter().map(|it| (&it.key, it)).collect();
        let mut records = Vec::new();
        for (service, plan) in saved.iter().filter_map(|it| Some((it, plans.get(&it.key)?))) {
            let names = service.names_out.iter().map(|(name, order)| (name.to_string(), order.0));
            let is_by_name = |server: &SavedServer| {
                service.names_out.iter().any(|(name, _)| *name == server.block)
            };
            let servers =
                service.servers.iter().filter(|it| !is_by_name(&it.0)).filter_map(|Part(it)| {
                    Some((it.address.or_else(|| configured_address(&it.block))?, it.order?))
                });
            let addresses = service.parked.iter().copied().chain(servers);
            let addresses = addresses.map(|(at, order)| (server_name(at, plan.protocol), order.0));
            records.extend(addresses.chain(names).map(|(real_server, order)| {
                overrides::Override {
                    target: Target::RealServer {
                        virtual_server: plan.label.to_string(),
                        real_server,
                    },
                    action: match order.order {
                        OverrideKind::Weight(weight) => Action::Weight { weight: Some(weight) },
                        OverrideKind::Disabled => Action::Disable,
                        OverrideKind::Draining { .. } | OverrideKind::Drained => {
                            let unix = |at: Duration| now.unix + at.saturating_sub(now.mono);
                            Action::Drain {
                                deadline: order
                                    .deadline()
                                    .map(|at| stamp(Now { unix: unix(at), ..now })),
                            }
                        }
                    },
                    by: "an operator".to_owned(),
                    node: node.to_owned(),
                    at: stamp(order.since),
                    until: None,
                    local: true,
                }
            }));
        }
        records
    }

    /// Saves the states of its checks.
    pub(super) fn remember(&self, memory: &mut Memory) {
        for Part(server) in &self.servers {
            let Some(address) = server.address.or_else(|| configured_address(&server.block)) else {
                continue;
            };
            server.checks.iter().for_each(|check| memory.keep(address, check.0.clone()));
        }
    }
}

impl SavedServer {
    fn is_at(&self, address: SocketAddr) -> bool {
        self.address.or_else(|| configured_address(&self.block)) == Some(address)
    }

    /// The saved state of each of these checks.
    fn checks_for(&self, plans: &[Arc<CheckPlan>]) -> Vec<Option<SavedCheck>> {
        let mut left: Vec<&SavedCheck> = self.checks.iter().map(|check| &check.0).collect();
        let known = plans.iter().map(|plan| {
            let same = left.iter().position(|check| check.question == plan.fingerprint);
            same.map(|index| left.remove(index).clone())
        });
        let mut known: Vec<Option<SavedCheck>> = known.collect();
        // Another version of the program may compute different fingerprints for the same checks.
        if known.iter().filter(|known| known.is_none()).count() == left.len() {
            let open = known.iter_mut().filter(|known| known.is_none());
            open.zip(left).for_each(|(known, check)| *known = Some(check.clone()));
        }
        known
    }
}

/// The configured address of a block; `None` for a DNS name.
fn configured_address(block: &RsKey) -> Option<SocketAddr> {
    match block.host {
        Host::Address(ip) => Some(SocketAddr::new(ip, block.port)),
        Host::Name(_) => None,
    }
}

impl Core {
    /// The state of every virtual server, for the next process.
    #[must_use]
    pub fn save(&self) -> Vec<SavedService> {
        self.virtual_servers.iter().map(|vs| self.saved(vs)).collect()
    }

    /// The virtual servers whose saved state has changed since the last call, with their indexes.
    /// After a reload all are returned, and entries at higher indexes are invalid: see
    /// [`Core::count`].
    pub fn take_unsaved(
        &mut self,
    ) -> impl ExactSizeIterator<Item = (usize, SavedService)> + use<'_> {
        let mut unsaved = std::mem::take(&mut self.unsaved);
        // Drop the indexes of virtual servers that a reload removed.
        unsaved.split_off(&self.virtual_servers.len());
        let core = &*self;
        unsaved.into_iter().map(move |v| (v, core.saved(&core.virtual_servers[v])))
    }

    /// The number of virtual servers.
    #[must_use]
    pub fn count(&self) -> usize {
        self.virtual_servers.len()
    }

    fn saved(&self, vs: &VirtualServer) -> SavedService {
        let lookups = vs.plan.servers.iter().filter_map(|server| server.lookup.as_deref());
        let known = |lookup: &Lookup| {
            let known = self.lookups.get(lookup).filter(|known| known.tried)?;
            Some((lookup.clone(), known.answers.clone()))
        };
        let parts = |failed: &[SavedCheck]| failed.iter().cloned().map(Part).collect();
        SavedService {
            key: vs.plan.key.clone(),
            up: vs.up,
            begun: vs.begun,
            since: vs.since,
            cause: vs.cause.to_string(),
            servers: vs.servers.iter().map(|server| Part(saved_server(vs, server))).collect(),
            parked: Vec::new(),
            names: lookups.filter_map(known).collect(),
            leaving: vs.dns.leaving.iter().map(|(address, it)| (*address, Part(*it))).collect(),
            absent: vs
                .dns
                .absent
                .iter()
                .map(|(address, failed)| (*address, parts(failed)))
                .collect(),
            names_out: Vec::new(),
        }
    }

    /// Restores the saved state of a virtual server, except for its servers: `populate` calls
    /// [`Core::restored`] for each.
    pub(super) fn restore(&mut self, v: usize, saved: &SavedService) {
        for (lookup, answers) in &saved.names {
            let known = self.lookups.entry(lookup.clone()).or_default();
            *known = QueryState { answers: answers.clone(), tried: true, ..known.clone() };
        }
        let vs = &mut self.virtual_servers[v];
        vs.up = saved.up;
        vs.begun = saved.begun;
        vs.starting = !saved.up;
        vs.since = saved.since;
        vs.cause = saved.cause.as_str().into();
        vs.dns.leaving = saved.leaving.iter().map(|(address, it)| (*address, it.0)).collect();
        let checks = |failed: &[Part<SavedCheck>]| failed.iter().map(|it| it.0.clone()).collect();
        vs.dns.absent = saved.absent.iter().map(|(address, it)| (*address, checks(it))).collect();
        if vs.is_sorry() {
            vs.shown_sorry = vs.plan.sorry.as_ref().map(|s| (s.name.clone(), s.inhibit));
        }
    }

    /// Restores a server from `saved`, if it is there. Its checks may have changed: see
    /// [`Core::update_server`].
    pub(super) fn restored(
        &mut self,
        v: usize,
        p: u32,
        address: SocketAddr,
        weight: Option<u16>,
        saved: Option<&SavedService>,
    ) -> Option<RealServer> {
        let saved = saved?;
        let vs = &self.virtual_servers[v];
        let all = Arc::clone(&vs.plan);
        let plan = &all.servers[p as usize];
        let servers = saved.servers.iter().map(|server| &server.0);
        let earlier = servers.clone().find(|rs| rs.is_at(address) && rs.block == plan.key)?;
        let alive = earlier.checks.iter().all(|check| check.0.up);
        let mut checks = Vec::with_capacity(plan.checks.len());
        for (plan, known) in plan.checks.iter().zip(earlier.checks_for(&plan.checks)) {
            let new = known.is_none();
            let mut check = self.start_check(v, address, Arc::clone(plan), known);
            check.up |= new && alive;
            // A reload may have removed `alpha` since.
            check.up |= !check.has_run && !plan.checker.schedule.alpha;
            checks.push(check);
        }
        Some(RealServer {
            plan: p,
            endpoint: address.into(),
            srv_weight: weight,
            alive,
            reported_down: earlier.told_down,
            is_new: false,
            is_last_resort: false,
            change: self.change(earlier.since.unwrap_or(saved.since), earlier.cause.clone()),
            checks: checks.into_boxed_slice(),
            operator_override: earlier.order.map(|it| Box::new(it.0)),
        })
    }
}

fn saved_server(vs: &VirtualServer, server: &RealServer) -> SavedServer {
    let block = vs.plan_of(server).key.clone();
    SavedServer {
        address: Some(server.address())
            .filter(|address| configured_address(&block) != Some(*address)),
        block,
        told_down: server.reported_down,
        since: Some(server.change.since).filter(|since| *since != vs.since),
        cause: server.change.cause.clone(),
        order: server.operator_override.as_deref().copied().map(Part),
        checks: server.checks.iter().map(|check| Part(check.into())).collect(),
    }
}
