//! Manages our part of the kernel's IPVS table: applies the core's desired state, and reverts changes
//! by others.
//!
//! IPVS sends no notifications. So the table is read periodically, a limited part at a time, and
//! compared with its last known state. Refused requests are retried with backoff until they succeed
//! or are no longer needed ([`Kernel::retry_refused`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use netlink::KernelError;
use netlink::ipvs::{
    DestinationState, Drift, HeldServices, Request, Service, ServiceKey, ServiceState, Table,
    UnknownDestinations, drift, plan_for,
};

use crate::ipvs::BoxedIpvs;

mod global_settings;
mod messages;

pub(crate) use messages::role_word;
use messages::{describe_drifts, describe_failure, explain, more_requests};

/// Minimum number of services whose destinations are read per comparison; for large tables it is a
/// fraction, so that all are read within a minute.
const MIN_BATCH: usize = 256;
const BATCHES: usize = 5;
/// Maximum time for reading at once, so that checks are not delayed.
const COMPARE_TIME: Duration = Duration::from_millis(20);
/// Number of services that are updated at a time, to limit memory: the requests of ten thousand
/// services would take megabytes.
const UPDATE_CHUNK: usize = 128;
/// Maximum number of immediate retries if others change the table at the same time.
const ATTEMPTS: usize = 3;
/// Maximum number of problems that are logged individually; the rest is counted.
const MAX_REPORTED: usize = 16;

/// The result of an update.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The first requests that the kernel refused, as text.
    pub(crate) refused: Vec<String>,
    /// The number of further refused requests.
    pub(crate) refused_more: usize,
    /// Existing services that we have taken over.
    pub(crate) adopted: Vec<ServiceKey>,
    /// Changes by others that were reverted, as text.
    pub(crate) repaired: Vec<String>,
    /// The netlink socket failed: IPVS must be reopened.
    pub(crate) lost: Option<KernelError>,
}

impl Outcome {
    fn absorb(&mut self, other: Self) {
        for text in other.refused {
            self.refuse(text);
        }
        self.refused_more += other.refused_more;
        self.adopted.extend(other.adopted);
        self.repaired.extend(other.repaired);
        self.lost = self.lost.take().or(other.lost);
    }

    fn refuse(&mut self, text: String) {
        if self.refused.len() < MAX_REPORTED {
            self.refused.push(text);
        } else {
            self.refused_more += 1;
        }
    }

    /// The refused requests, as text.
    pub(crate) fn take_refused(&mut self) -> impl Iterator<Item = String> + use<> {
        let more = more_requests(std::mem::take(&mut self.refused_more));
        std::mem::take(&mut self.refused).into_iter().chain(more)
    }
}

/// A service with its destinations and counters.
pub(crate) type CountedService = (ServiceState, Vec<DestinationState>);

/// Reads counters in parts: a large table takes too long to read at once.
#[derive(Default)]
pub(crate) struct CounterReader {
    left: Vec<ServiceState>,
    /// The results so far.
    pub(crate) counted: Vec<CountedService>,
}

/// Our part of the table.
#[derive(Default)]
pub(crate) struct Kernel {
    ipvs: Option<BoxedIpvs>,
    /// The last known state of our part of the table.
    mirror: Table,
    held: HeldServices,
    /// Whether `held` must be saved.
    unsaved: bool,
    /// Services whose destinations the current comparison still has to read, the next one last.
    unchecked: Vec<ServiceKey>,
    /// Where the next comparison starts.
    next: Option<ServiceKey>,
    /// The kernel's last refusals, by service.
    refusals: BTreeMap<ServiceKey, Vec<String>>,
    /// Netlink responses were lost, or another program changed the table concurrently: it must be read again.
    needs_reread: bool,
    global_settings: global_settings::GlobalSettings,
    repaired: u64,
}

impl Kernel {
    /// Creates the state for an unopened IPVS; `held` are our services before a restart.
    pub(crate) fn new(held: HeldServices) -> Self {
        Self { held, ..Self::default() }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.ipvs.is_some()
    }

    /// Whether we have services in the kernel.
    pub(crate) fn has_services(&self) -> bool {
        self.held.services().len() > 0
    }

    /// The unknown destinations of services that we have taken over, which we keep.
    pub(crate) fn strays(&self) -> impl Iterator<Item = (&ServiceKey, &SocketAddr)> {
        self.held.services().flat_map(|(key, strays)| strays.iter().map(move |at| (key, at)))
    }

    /// Counts the services of a table as ours.
    pub(crate) fn hold(&mut self, table: &Table) {
        table.services().for_each(|(key, _)| self.held.hold(*key));
    }

    /// Sets the IPVS handle. Nothing is read or changed yet.
    pub(crate) fn open(&mut self, ipvs: BoxedIpvs) {
        self.ipvs = Some(ipvs);
        self.refusals.clear();
        self.needs_reread = false;
        self.global_settings = global_settings::GlobalSettings::default();
        self.mirror = Table::new();
        self.unchecked.clear();
        self.next = None;
    }

    /// `lvs_flush`: removes all services, including those of others.
    pub(crate) fn flush(&mut self) -> Outcome {
        self.apply_one(Request::Flush)
    }

    /// Reads our part of the table and brings it to the desired state: at the start, after reopening, and after a lost
    /// response.
    pub(crate) fn sync_all(&mut self, desired: &Table) -> Outcome {
        let mut outcome = Outcome::default();
        for _ in 0..ATTEMPTS {
            let Some(ipvs) = &mut self.ipvs else { return outcome };
            let mut keys: BTreeSet<ServiceKey> = desired.services().map(|(key, _)| *key).collect();
            keys.extend(self.held.services().map(|(key, _)| *key));
            self.mirror = match ipvs.table_of(&keys) {
                Ok(table) => table,
                Err(error) => {
                    outcome.lost = Some(error);
                    return outcome;
                }
            };
            // Unneeded services are removed last.
            let (wanted, unwanted): (Vec<ServiceKey>, Vec<ServiceKey>) =
                keys.into_iter().partition(|key| desired.get(key).is_some());
            let mut uncertain = false;
            for part in wanted.chunks(UPDATE_CHUNK).chain(unwanted.chunks(UPDATE_CHUNK)) {
                let plan =
                    plan_for(part, &self.mirror, &self.held, desired, UnknownDestinations::Keep);
                let (done, again) = self.execute(plan, part);
                outcome.absorb(done);
                uncertain |= again;
            }
            self.needs_reread = uncertain;
            if !uncertain {
                break;
            }
        }
        outcome
    }

    /// Brings some services to the desired state.
    pub(crate) fn sync_services(
        &mut self,
        keys: &BTreeSet<ServiceKey>,
        desired: &Table,
    ) -> Outcome {
        if self.ipvs.is_none() {
            return Outcome::default();
        }
        let mut outcome = Outcome::default();
        // A service that is new to us may exist already: read it first.
        let new: BTreeSet<_> = keys
            .iter()
            .filter(|key| desired.get(key).is_some() && !self.held.contains(key))
            .copied()
            .collect();
        if !new.is_empty() {
            outcome.absorb(self.read(&new));
        }
        if outcome.lost.is_some() {
            return outcome;
        }
        let list: Vec<ServiceKey> = keys.iter().copied().collect();
        let plan = plan_for(keys, &self.mirror, &self.held, desired, UnknownDestinations::Keep);
        let (done, mut uncertain) = self.execute(plan, &list);
        outcome.absorb(done);
        for _ in 0..ATTEMPTS {
            if !uncertain || outcome.lost.is_some() {
                break;
            }
            outcome.absorb(self.read(keys));
            let plan = plan_for(keys, &self.mirror, &self.held, desired, UnknownDestinations::Keep);
            let (done, again) = self.execute(plan, &list);
            outcome.absorb(done);
            uncertain = again;
        }
        self.needs_reread |= uncertain;
        outcome
    }

    /// Whether refused requests are pending.
    pub(crate) fn has_refused(&self) -> bool {
        let refused = !self.refusals.is_empty() || !self.global_settings.refused.is_empty();
        self.is_open() && (self.needs_reread || refused)
    }

    /// Retries refused requests.
    pub(crate) fn retry_refused(&mut self, desired: &Table) -> Outcome {
        let mut outcome = if self.needs_reread {
            self.sync_all(desired)
        } else {
            self.sync_services(&self.refusals.keys().copied().collect(), desired)
        };
        if outcome.lost.is_none() {
            outcome.absorb(self.apply_global_settings(true));
        }
        outcome
    }

    /// Compares all our services, and the destinations of some of them, with the kernel, and
    /// reverts changes by others. While [`Kernel::is_checking_drift`], destinations remain to be
    /// read.
    pub(crate) fn check_drift(&mut self, desired: &Table) -> Outcome {
        let mut outcome = Outcome::default();
        if self.unchecked.is_empty() {
            self.unchecked = self.next_batch();
            outcome = self.compare(&BTreeSet::new(), desired);
            outcome.absorb(self.apply_global_settings(true));
        }
        if outcome.lost.is_none() {
            outcome.absorb(self.continue_drift_check(desired));
        }
        if outcome.lost.is_some() {
            self.unchecked.clear();
        }
        outcome
    }

    /// Whether a comparison is in progress.
    pub(crate) fn is_checking_drift(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Restarts the comparison.
    pub(crate) fn restart_drift_check(&mut self) {
        self.unchecked.clear();
    }

    /// Reads destinations for a limited time. Services are compared in detail only if the
    /// destinations differ.
    fn continue_drift_check(&mut self, desired: &Table) -> Outcome {
        let Some(ipvs) = &mut self.ipvs else { return Outcome::default() };
        let started = Instant::now();
        let mut suspects = BTreeSet::new();
        while let Some(key) = self.unchecked.pop() {
            let Some(ours) = self.mirror.share(&key) else { continue };
            match ipvs.destinations(&key) {
                Ok(states) => {
                    let same = states.len() == ours.destinations().len()
                        && states.iter().all(|it| ours.get(&it.address) == Some(&it.destination));
                    // Whether it matches the mirror, but earlier requests for it failed.
                    let open = || {
                        let keys = std::slice::from_ref(&key);
                        let plan = plan_for(
                            keys,
                            &self.mirror,
                            &self.held,
                            desired,
                            UnknownDestinations::Keep,
                        );
                        !plan.is_empty()
                    };
                    let wanted = desired.share(&key);
                    if !same || !wanted.is_some_and(|it| Arc::ptr_eq(it, ours)) && open() {
                        suspects.insert(key);
                    }
                }
                Err(error) => return Outcome { lost: Some(error), ..Outcome::default() },
            }
            if started.elapsed() > COMPARE_TIME {
                break;
            }
        }
        if suspects.is_empty() { Outcome::default() } else { self.compare(&suspects, desired) }
    }

    /// Compares all our services, and the destinations of some of them, with the kernel, and
    /// reverts changes by others.
    fn compare(&mut self, keys: &BTreeSet<ServiceKey>, desired: &Table) -> Outcome {
        let mut outcome = Outcome::default();
        let found = match self.read_services() {
            Ok(found) => found,
            Err(error) => return Outcome { lost: Some(error), ..outcome },
        };
        let Some(ipvs) = &mut self.ipvs else { return outcome };
        // The two sides of the comparison: these services, and those that were removed or whose
        // settings changed.
        let (mut expected, mut actual) = (Table::new(), Table::new());
        let mut compared = BTreeSet::new();
        for key in keys {
            compared.insert(*key);
            let Some(service) = found.get(key) else { continue };
            let entry = actual.insert(*key, service.clone());
            match ipvs.destinations(key) {
                Ok(states) => {
                    for state in states {
                        entry.insert(state.address, state.destination);
                    }
                }
                Err(error) => return Outcome { lost: Some(error), ..outcome },
            }
        }
        for (key, _) in self.held.services() {
            let Some(ours) = self.mirror.share(key) else { continue };
            let changed = found.get(key) != Some(&ours.service);
            if !changed && !compared.contains(key) {
                continue;
            }
            expected.put(*key, Arc::clone(ours));
            if let (false, Some(service)) = (compared.contains(key), found.get(key)) {
                // Its destinations are compared later.
                actual.put(*key, Arc::clone(ours));
                actual.insert(*key, service.clone());
            }
            compared.insert(*key);
        }
        let drifts = drift(&expected, &actual, &self.held);
        for key in drifts.iter().map(Drift::service) {
            self.mirror.remove(key);
            if let Some(entry) = actual.share(key) {
                self.mirror.put(*key, Arc::clone(entry));
            }
        }
        let compared: Vec<ServiceKey> = compared.into_iter().collect();
        let plan =
            plan_for(&compared, &self.mirror, &self.held, desired, UnknownDestinations::Keep);
        let (done, uncertain) = self.execute(plan, &compared);
        outcome.absorb(done);
        self.needs_reread |= uncertain;
        if !drifts.is_empty() {
            self.repaired += drifts.len() as u64;
            outcome.repaired = describe_drifts(&drifts);
        }
        outcome
    }

    /// Our services in the kernel.
    fn read_services(&mut self) -> Result<BTreeMap<ServiceKey, Service>, KernelError> {
        let Some(ipvs) = &mut self.ipvs else { return Ok(BTreeMap::new()) };
        let keys: BTreeSet<ServiceKey> = self.held.services().map(|(key, _)| *key).collect();
        Ok(ipvs.services_of(&keys)?.into_iter().map(|state| (state.key, state.service)).collect())
    }

    /// The services whose destinations this comparison reads, in reverse order.
    fn next_batch(&mut self) -> Vec<ServiceKey> {
        let all: Vec<ServiceKey> = self.held.services().map(|(key, _)| *key).collect();
        let count = all.len().div_ceil(BATCHES).max(MIN_BATCH).min(all.len());
        let start = match self.next {
            Some(next) => all.partition_point(|key| *key < next),
            None => 0,
        };
        self.next = all.get((start + count) % all.len().max(1)).copied();
        let mut batch: Vec<_> = all.iter().cycle().skip(start).take(count).copied().collect();
        batch.reverse();
        batch
    }

    /// The destinations of a service, with their connection counts.
    pub(crate) fn connections(
        &mut self,
        key: &ServiceKey,
    ) -> Result<Vec<DestinationState>, KernelError> {
        match &mut self.ipvs {
            Some(ipvs) => ipvs.destinations(key),
            None => Ok(Vec::new()),
        }
    }

    /// Starts reading the counters of some services; missing ones are left out.
    pub(crate) fn counter_reader(&mut self, keys: &BTreeSet<ServiceKey>) -> CounterReader {
        let services = self.ipvs.as_mut().and_then(|ipvs| ipvs.services_of(keys).ok());
        CounterReader { left: services.unwrap_or_default(), counted: Vec::new() }
    }

    /// Continues reading counters, for a limited time or to the end. Returns whether it is
    /// complete.
    pub(crate) fn continue_counting(
        &mut self,
        counter_reader: &mut CounterReader,
        wait: Option<Duration>,
    ) -> bool {
        let started = Instant::now();
        while let (Some(ipvs), Some(state)) = (&mut self.ipvs, counter_reader.left.pop()) {
            let destinations = ipvs.destinations(&state.key).unwrap_or_default();
            counter_reader.counted.push((state, destinations));
            if wait.is_some_and(|wait| started.elapsed() > wait) {
                break;
            }
        }
        counter_reader.left.is_empty() || self.ipvs.is_none()
    }

    /// The last known state of our part of the table.
    pub(crate) fn mirror(&self) -> &Table {
        &self.mirror
    }

    /// Our services, if they have changed since the last call.
    pub(crate) fn held_if_changed(&mut self) -> Option<&HeldServices> {
        std::mem::take(&mut self.unsaved).then_some(&self.held)
    }

    /// The number of reverted changes.
    pub(crate) fn repaired(&self) -> u64 {
        self.repaired
    }

    /// The refused requests: the first ones, and the number of the others.
    pub(crate) fn refusals(&self) -> Vec<String> {
        let mut all = self.global_settings.refused.iter().chain(self.refusals.values().flatten());
        let mut texts: Vec<String> = all.by_ref().take(MAX_REPORTED).cloned().collect();
        texts.extend(more_requests(all.count()));
        if self.needs_reread {
            texts.push("netlink responses were lost; reading the table again".to_owned());
        }
        texts
    }

    /// Closes the IPVS handle.
    pub(crate) fn close(&mut self) {
        self.ipvs = None;
    }

    /// Reads some services into the mirror.
    fn read(&mut self, keys: &BTreeSet<ServiceKey>) -> Outcome {
        let Some(ipvs) = &mut self.ipvs else { return Outcome::default() };
        let found = match ipvs.table_of(keys) {
            Ok(found) => found,
            Err(error) => return Outcome { lost: Some(error), ..Outcome::default() },
        };
        for key in keys {
            self.mirror.remove(key);
        }
        for key in keys {
            if let Some(entry) = found.share(key) {
                self.mirror.put(*key, Arc::clone(entry));
            }
        }
        Outcome::default()
    }

    /// Executes a plan for these services. Returns whether the mirror may be wrong.
    fn execute(&mut self, plan: netlink::ipvs::Plan, keys: &[ServiceKey]) -> (Outcome, bool) {
        let mut outcome = Outcome { adopted: plan.adopted.clone(), ..Outcome::default() };
        let Some(ipvs) = &mut self.ipvs else { return (outcome, false) };
        let results = if plan.is_empty() { Vec::new() } else { ipvs.apply(&plan.requests) };
        let reshaped =
            |request: &Request| matches!(request, Request::NewService(..) | Request::DelService(_));
        self.unsaved |= !plan.adopted.is_empty() || plan.requests.iter().any(reshaped);
        let count = self.held.services().len();
        let settled = self.held.settle(plan, &results, &mut self.mirror);
        self.unsaved |= count != self.held.services().len();
        let before: BTreeMap<_, _> =
            keys.iter().filter_map(|key| self.refusals.remove_entry(key)).collect();
        for (request, error) in &settled.failures {
            let Some(key) = request.service() else { continue };
            let text = format!("{}: {}", describe_failure(request), explain(request, error));
            // Errors are reported only once.
            if !before.get(key).is_some_and(|texts| texts.contains(&text)) {
                outcome.refuse(text.clone());
            }
            self.refusals.entry(*key).or_default().push(text);
        }
        (outcome, settled.uncertain)
    }

    fn apply_one(&mut self, request: Request) -> Outcome {
        let Some(ipvs) = &mut self.ipvs else { return Outcome::default() };
        let what = describe_failure(&request);
        match ipvs.apply(&[request]).pop() {
            Some(Err(error)) => refusal(format!("{what}: {error}")),
            _ => Outcome::default(),
        }
    }
}

fn refusal(text: String) -> Outcome {
    Outcome { refused: vec![text], ..Outcome::default() }
}

#[cfg(test)]
mod tests;
