//! Shared lookups: a name is queried once, however many backends use it, because name servers limit their response
//! rate.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::section::Resolvers;
use hickory_resolver::net::NetError;
use proxy_core::build::is_srv_name;
use proxy_core::state::Process;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::counters::{NameServerCounters, ResolverCounters};
use super::unanswered::UnansweredHosts;
use super::{Families, NameQuery, Record, ResolveError, first_response};

/// The minimum time between two queries for a name.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Rounds start at this many instants per interval, so that queries share sockets and wake-ups.
const SLOTS: u32 = 16;
/// This many names share a slot before the next one is used: a larger burst may overflow a name server's socket.
const NAMES_PER_SLOT: usize = 64;

/// The names that are resolved periodically, by section, name and [`Lookup::needs_all`].
#[derive(Default)]
pub(crate) struct Lookups(RefCell<HashMap<(String, String, bool), Rc<Lookup>>>);

impl Lookups {
    /// The shared lookup of this name through this section.
    pub(super) fn get_or_create(
        &self,
        process: &Process,
        section: &Resolvers,
        name: &str,
        needs_all: bool,
    ) -> Result<Rc<Lookup>, NetError> {
        let (mut all, key) =
            (self.0.borrow_mut(), (section.name.clone(), name.to_owned(), needs_all));
        if let Some(known) = all.get(&key).filter(|known| known.section == *section) {
            return Ok(Rc::clone(known));
        }
        // All names of a section share its connections.
        let sources = match all.values().find(|other| other.section == *section) {
            Some(other) => other.sources.clone(),
            None => Upstream::all(process, section)?,
        };
        let (name, section) = (name.to_owned(), section.clone());
        let slot = (all.len() / NAMES_PER_SLOT) as u32 % SLOTS;
        let (required, last) = Default::default();
        let new = Rc::new(Lookup { name, needs_all, required, section, sources, slot, last });
        all.insert(key, Rc::clone(&new));
        Ok(new)
    }

    /// Drops the lookups that are no longer used.
    pub(crate) fn forget_unused(&self) {
        self.0.borrow_mut().retain(|_, lookup| Rc::strong_count(lookup) > 1);
    }
}

/// A name and the name servers that are queried for it.
pub(super) struct Lookup {
    name: String,
    /// Whether a truncated response is an error. Slots can use its records, but they are not the whole set.
    needs_all: bool,
    /// With `needs_all`, the families that had addresses when they were last queried: a failed query must not replace
    /// their servers by those of the other family. Indexed by "is IPv4".
    required: Cell<[bool; 2]>,
    section: Resolvers,
    sources: Vec<Upstream>,
    /// The second round comes this many slots early, which spreads names that start together.
    slot: u32,
    /// Indexed by the preferred family, then by whether both are wanted. The querying task holds the lock.
    last: [[Mutex<LastRound>; 2]; 2],
}

/// The last round, and the hosts that timed out in it.
type LastRound = (Option<Round>, UnansweredHosts);

/// A name server and its counters.
#[derive(Clone)]
pub(super) struct Upstream {
    pub(super) resolver: Rc<Client>,
    counters: Arc<NameServerCounters>,
}

/// The result of querying all name servers once.
#[derive(Clone)]
pub(super) struct Round {
    pub(super) records: Result<Rc<[Record]>, ResolveError>,
    /// When the round ended, which identifies it.
    pub(super) ended: Instant,
    /// When the next round is due.
    pub(super) due: Instant,
}

impl Upstream {
    fn all(process: &Process, section: &Resolvers) -> Result<Vec<Self>, NetError> {
        let sources = section.servers.iter().map(|server| {
            let resolver = Rc::new(Client::new(section, server)?);
            Ok(Self {
                resolver,
                counters: process.extension::<ResolverCounters>().of(&section.name, &server.name),
            })
        });
        sources.collect()
    }
}

impl Lookup {
    /// Returns a round that the caller has not seen: another backend's, or a new one. `known` is the [`Round::ended`] of
    /// the caller's last round.
    pub(super) async fn next(&self, families: Families, known: Option<Instant>) -> Round {
        let interval = self.section.interval.max(MIN_INTERVAL);
        let called = Instant::now();
        let mut guard =
            self.last[usize::from(families.order[0])][usize::from(families.both)].lock().await;
        let (last, silent) = &mut *guard;
        let is_new = |round: &&Round| match known {
            Some(known) => round.ended != known && round.due > called,
            // A first round must end after this call: a reload may be made because the name has moved.
            None => round.ended > called,
        };
        if let Some(round) = last.as_ref().filter(is_new) {
            return round.clone();
        }
        let before = last.as_ref().and_then(|it| it.records.as_deref().ok()).unwrap_or_default();
        let started = Instant::now();
        let mut answers = self.query_all(families, before, &silent.hosts()).await;
        // A transient failure must not count for a whole round, which may be longer than `hold`.
        let is_first_failure = last.as_ref().is_none_or(|it| it.records.is_ok());
        for tried in 1..self.section.retries.max(2) {
            let error = match &answers {
                Ok(records) => self.address_loss(before, records, interval + started.elapsed()),
                Err(why) => is_first_failure.then_some(*why),
            };
            let is_early = started.elapsed() < self.section.timeout.saturating_mul(tried);
            let should_retry = error.is_some_and(|why| match why {
                // A timeout has been retried already, but a refused connection has not.
                ResolveError::Timeout => is_early,
                ResolveError::Refused | ResolveError::Truncated | ResolveError::Other => {
                    is_early || tried == 1
                }
                ResolveError::NxDomain | ResolveError::NoRecord | ResolveError::OutOfResources => {
                    tried == 1
                }
            });
            if !should_retry {
                break;
            }
            sleep(self.section.timeout.min(interval)).await;
            answers = self.query_all(families, before, &silent.hosts()).await;
        }
        let records = answers.as_deref().unwrap_or_default();
        let pause = self.section.timeout.max(MIN_INTERVAL);
        silent.watch(records, &self.sources, families.order, pause);
        let (ended, start) = (Instant::now(), Instant::from_std(proxy_io::clock::start()));
        let advance = if last.is_none() { interval / SLOTS * self.slot } else { Duration::ZERO };
        let due = start + nearest_slot(ended + interval.saturating_sub(advance) - start, interval);
        last.insert(Round { records: answers.map(Rc::from), ended, due }).clone()
    }

    /// The error that would cost an SRV target the address it had `before`, in a round of this `age`. Also `None` if
    /// other records have changed, which must not be delayed.
    fn address_loss(
        &self,
        before: &[Record],
        now: &[Record],
        age: Duration,
    ) -> Option<ResolveError> {
        let why = now.iter().find_map(|record| {
            let why = *record.ips.as_ref().err()?;
            let had_one = |old: &Record| old.ips.is_ok() && old.target == record.target;
            (why.hold(&self.section.hold) <= age && before.iter().any(had_one)).then_some(why)
        })?;
        let is_known = |it: &Record| {
            let mut same = before.iter().filter(|old| old.target == it.target);
            same.any(|old| old.service == it.service && (it.ips.is_err() || old.ips == it.ips))
        };
        (now.len() == before.len() && now.iter().all(is_known)).then_some(why)
    }

    /// Queries all name servers at once; the first good response wins. `before` holds the records of the last round.
    pub(super) async fn query_all(
        &self,
        families: Families,
        before: &[Record],
        unanswered: &HashSet<String>,
    ) -> Result<Vec<Record>, ResolveError> {
        let mut queries = JoinSet::new();
        for source in &self.sources {
            let all = self.sources.iter().map(|it| Rc::clone(&it.resolver));
            let others = all.filter(|it| !Rc::ptr_eq(it, &source.resolver)).collect();
            let (name, denial_grace) = (self.name.clone(), self.section.timeout);
            let (source, unanswered) = (source.clone(), unanswered.clone());
            let query = NameQuery {
                name,
                families,
                source,
                others,
                timeout: denial_grace,
                unanswered,
                needs_all: self.needs_all,
                required: self.required.get(),
            };
            queries.spawn_local(async move {
                NameServerCounters::count(&query.source.counters.sent);
                let answer = query.resolve().await;
                query.source.counters.count_result(answer.as_ref().err());
                answer
            });
        }
        // A name server that has the SRV records may still be resolving their targets. A negative response from another
        // must not cancel that.
        let denial_grace =
            if is_srv_name(&self.name) { Duration::MAX } else { self.section.timeout };
        let is_incomplete = |records: &Vec<Record>| lacks_family(families, before, records);
        let records =
            first_response(queries, denial_grace, self.section.timeout, is_incomplete).await?;
        if self.needs_all {
            let mut required = self.required.get();
            required[usize::from(families.order[0])] = false;
            for ip in records.iter().flat_map(|record| record.ips.iter().flatten()) {
                required[usize::from(ip.is_ipv4())] = true;
            }
            self.required.set(required);
        }
        Ok(records)
    }
}

/// Rounds a time to the nearest of the [`SLOTS`] of an interval.
fn nearest_slot(time: Duration, interval: Duration) -> Duration {
    let slot = interval / SLOTS;
    let later = time + slot / 2;
    later.saturating_sub(Duration::from_nanos((later.as_nanos() % slot.as_nanos()) as u64))
}

/// Whether a host lacks an address of a preferred family, which another name server may know. IPv6 is preferred by
/// default but most hosts have none, so it counts as missing only if it was there `before`.
fn lacks_family(families: Families, before: &[Record], now: &[Record]) -> bool {
    let mut addresses = before.iter().chain(now).flat_map(|record| record.ips.iter().flatten());
    if addresses.all(std::net::IpAddr::is_ipv4) {
        return false;
    }
    let (before, now) = (families_of(before), families_of(now));
    now.iter().any(|&(host, ipv4)| {
        let other = (host, !ipv4);
        let is_wanted = families.both || families.order[0] != ipv4;
        is_wanted && !now.contains(&other) && (!ipv4 || before.contains(&other))
    })
}

/// Each host with each family that it has: `true` is IPv4.
fn families_of(records: &[Record]) -> HashSet<(&str, bool)> {
    let mut all = HashSet::new();
    for record in records {
        all.extend(record.ips.iter().flatten().map(|ip| (record.target.as_str(), ip.is_ipv4())));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_that_end_close_together_are_due_together() {
        let due =
            |end: u64| nearest_slot(Duration::from_millis(end + 1600), Duration::from_millis(1600));
        assert_eq!(
            [951, 1000, 1049, 1050].map(|end| due(end).as_millis()),
            [2600, 2600, 2600, 2700]
        );
    }
}
