//! Computes the requests that lead from the current to the desired IPVS table: minimal, idempotent,
//! and without touching services of others.
//!
//! The order of requests keeps a service available: servers are added, then raised, then lowered to
//! weight 0, then removed. Unneeded services are removed last.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use nix::errno::Errno;

use super::{Destination, Entry, Request, ServiceKey, Table};
use crate::KernelError;

/// How to treat unknown destinations in an existing service that we take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum UnknownDestinations {
    /// Keep them as long as we hold the service.
    #[default]
    Keep,
    /// Remove them.
    Remove,
}

/// Our services: created or taken over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeldServices {
    /// With the unknown destinations that we keep.
    services: BTreeMap<ServiceKey, BTreeSet<SocketAddr>>,
}

impl HeldServices {
    #[must_use]
    pub const fn new() -> Self {
        Self { services: BTreeMap::new() }
    }

    /// Registers one of our services (known from before a restart).
    pub fn hold(&mut self, key: ServiceKey) {
        self.services.entry(key).or_default();
    }

    /// Registers an unknown destination that we keep (known from before a restart).
    pub fn tolerate(&mut self, key: ServiceKey, stray: SocketAddr) {
        self.services.entry(key).or_default().insert(stray);
    }

    /// Whether a service is ours.
    #[must_use]
    pub fn contains(&self, key: &ServiceKey) -> bool {
        self.services.contains_key(key)
    }

    /// Our services, with the unknown destinations that we keep.
    pub fn services(&self) -> impl ExactSizeIterator<Item = (&ServiceKey, &BTreeSet<SocketAddr>)> {
        self.services.iter()
    }

    /// Unregisters a service without changing it in the kernel.
    pub fn release(&mut self, key: &ServiceKey) {
        self.services.remove(key);
    }

    /// Applies the results of a plan to the list of our services and to the last known state.
    /// `results` are those of the plan's requests, in order.
    pub fn settle(
        &mut self,
        plan: Plan,
        results: &[Result<(), KernelError>],
        observed: &mut Table,
    ) -> PlanResult {
        let mut settled = PlanResult::default();
        // If all succeeded, the desired state is the current one.
        let all = results.len() >= plan.requests.len() && results.iter().all(Result::is_ok);
        let mixed: BTreeSet<ServiceKey> = plan
            .claims
            .iter()
            .filter(|(_, strays)| !strays.is_empty())
            .map(|(key, _)| *key)
            .collect();
        for (key, strays) in plan.claims {
            self.services.insert(key, strays);
        }
        if all {
            for (key, goal) in plan.goals {
                observed.put(key, goal);
            }
        }
        // Services that could not be created: further requests for them fail as a consequence.
        let mut not_created = BTreeSet::new();
        let lost = std::iter::repeat(&Err(KernelError::Overrun));
        for (request, result) in plan.requests.into_iter().zip(results.iter().chain(lost)) {
            match result {
                Ok(()) => {
                    let copied = all && request.service().is_some_and(|key| !mixed.contains(key));
                    if !copied || matches!(request, Request::DelService(_)) {
                        observed.absorb(&request);
                    }
                    self.update_ownership(&request);
                }
                Err(error) => match verdict(&request, error) {
                    Verdict::Done => {
                        observed.absorb(&request);
                        self.update_ownership(&request);
                    }
                    Verdict::Stale => settled.uncertain = true,
                    Verdict::Failed => {
                        match &request {
                            Request::NewService(key, _) => {
                                not_created.insert(*key);
                            }
                            Request::NewDestination(key, ..)
                                if not_created.contains(key)
                                    && error.errno() == Some(Errno::ESRCH) =>
                            {
                                continue;
                            }
                            _ => {}
                        }
                        settled.failures.push((request, error.clone()));
                    }
                },
            }
        }
        settled
    }

    fn update_ownership(&mut self, request: &Request) {
        match request {
            // A new service has no unknown destinations.
            Request::NewService(key, _) => {
                self.services.insert(*key, BTreeSet::new());
            }
            Request::DelService(key) => self.release(key),
            _ => {}
        }
    }
}

/// The meaning of an error for a planned request.
enum Verdict {
    /// The kernel already has the requested state.
    Done,
    /// The last known state was wrong, or the response was lost: read the kernel and plan again.
    Stale,
    Failed,
}

fn verdict(request: &Request, error: &KernelError) -> Verdict {
    if matches!(error, KernelError::Overrun | KernelError::TimedOut) {
        return Verdict::Stale;
    }
    match (request, error.errno()) {
        (Request::DelService(_), Some(Errno::ESRCH))
        | (Request::DelDestination(..), Some(Errno::ENOENT | Errno::ESRCH)) => Verdict::Done,
        // ENOENT for a service means a missing scheduler or persistence engine.
        (Request::NewService(..) | Request::NewDestination(..), Some(Errno::EEXIST))
        | (Request::SetService(..), Some(Errno::ESRCH))
        | (Request::SetDestination(..), Some(Errno::ENOENT | Errno::ESRCH)) => Verdict::Stale,
        _ => Verdict::Failed,
    }
}

/// The result of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlanResult {
    /// Refused requests. Destinations of a service that could not be created are omitted.
    pub failures: Vec<(Request, KernelError)>,
    /// Responses were lost, or other programs changed the same objects. The last known state may be wrong: read the
    /// kernel and plan again.
    pub uncertain: bool,
}

/// The requests that lead to the desired state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// For [`IpvsKernel::apply`](super::IpvsKernel::apply), in this order.
    pub requests: Vec<Request>,
    /// Existing services of others that we take over.
    pub adopted: Vec<ServiceKey>,
    /// Unknown destinations of these services: kept or removed as requested.
    pub strays: Vec<(ServiceKey, SocketAddr, Destination)>,
    /// Our existing services, with the unknown destinations that we keep.
    claims: Vec<(ServiceKey, BTreeSet<SocketAddr>)>,
    /// The state of services after all requests have succeeded; without those that keep unknown
    /// destinations.
    goals: Vec<(ServiceKey, Arc<Entry>)>,
}

impl Plan {
    /// Whether there are no requests.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

/// Plans for all services.
#[must_use]
pub fn plan(
    observed: &Table,
    held: &HeldServices,
    desired: &Table,
    strays: UnknownDestinations,
) -> Plan {
    let mut plan = Plan::default();
    for (key, wanted) in desired.shared() {
        plan.plan_service(key, wanted, observed.get(key), held.services.get(key), strays);
    }
    plan.remove(held.services.keys().filter(|key| desired.get(key).is_none()));
    plan
}

/// Plans only some services: others are neither read nor changed. For changes of one server in a
/// large table.
#[must_use]
pub fn plan_for<'a>(
    keys: impl IntoIterator<Item = &'a ServiceKey>,
    observed: &Table,
    held: &HeldServices,
    desired: &Table,
    strays: UnknownDestinations,
) -> Plan {
    let mut plan = Plan::default();
    let keys: BTreeSet<_> = keys.into_iter().collect();
    for key in &keys {
        if let Some(wanted) = desired.share(key) {
            plan.plan_service(key, wanted, observed.get(key), held.services.get(key), strays);
        }
    }
    plan.remove(keys.into_iter().filter(|key| desired.get(key).is_none() && held.contains(key)));
    plan
}

impl Plan {
    fn plan_service(
        &mut self,
        key: &ServiceKey,
        wanted: &Arc<Entry>,
        found: Option<&Entry>,
        held: Option<&BTreeSet<SocketAddr>>,
        strays: UnknownDestinations,
    ) {
        let Some(found) = found else {
            self.requests.push(Request::NewService(*key, wanted.service.clone()));
            self.add(key, wanted.in_order());
            self.goals.push((*key, Arc::clone(wanted)));
            return;
        };
        let wanted = &with_undecided(wanted, found);
        if found.service != wanted.service {
            self.requests.push(Request::SetService(*key, wanted.service.clone()));
        }
        self.add(key, wanted.in_order().filter(|(address, _)| found.get(address).is_none()));
        let changed = || {
            wanted.destinations().filter(|(address, destination)| {
                found.get(address).is_some_and(|found| found != *destination)
            })
        };
        for zero in [false, true] {
            let now = changed().filter(|(_, destination)| (destination.weight == 0) == zero);
            let set = now.map(|(address, it)| Request::SetDestination(*key, address, *it));
            self.requests.extend(set);
        }
        let mut tolerated_strays = BTreeSet::new();
        for (address, destination) in found.destinations() {
            if wanted.get(&address).is_some() {
                continue;
            }
            let keep = match held {
                _ if wanted.excludes(&address) => false,
                Some(tolerated) => tolerated.contains(&address),
                None => {
                    self.strays.push((*key, address, *destination));
                    strays == UnknownDestinations::Keep
                }
            };
            if keep {
                tolerated_strays.insert(address);
            } else {
                self.requests.push(Request::DelDestination(*key, address));
            }
        }
        if held.is_none() {
            self.adopted.push(*key);
        }
        if tolerated_strays.is_empty() {
            self.goals.push((*key, Arc::clone(wanted)));
        }
        self.claims.push((*key, tolerated_strays));
    }

    /// Removes our services, even those that were not observed: the kernel's list can be incomplete.
    fn remove<'a>(&mut self, keys: impl Iterator<Item = &'a ServiceKey>) {
        self.requests.extend(keys.map(|key| Request::DelService(*key)));
    }

    fn add<'a>(
        &mut self,
        key: &ServiceKey,
        destinations: impl Iterator<Item = (SocketAddr, &'a Destination)>,
    ) {
        let new = destinations.map(|(address, it)| Request::NewDestination(*key, address, *it));
        self.requests.extend(new);
    }
}

/// The desired service, with its undecided destinations as they are in the kernel.
fn with_undecided(wanted: &Arc<Entry>, found: &Entry) -> Arc<Entry> {
    let mut goal = Arc::clone(wanted);
    for address in wanted.undecided() {
        let kept = match (wanted.get(address), found.get(address)) {
            (Some(ours), Some(current)) if ours.weight < current.weight => {
                Destination { weight: current.weight, ..*ours }
            }
            (None, Some(current)) if !wanted.excludes(address) => *current,
            _ => continue,
        };
        Arc::make_mut(&mut goal).insert(*address, kept);
    }
    let serves = |at| found.get(at).is_some_and(|it| it.weight > 0) && !wanted.excludes(at);
    if wanted.undecided().iter().any(serves) {
        for address in wanted.held_back() {
            let goal = Arc::make_mut(&mut goal);
            goal.remove(address);
            if let Some(current) = found.get(address) {
                goal.insert(*address, *current);
            }
        }
    }
    goal
}
