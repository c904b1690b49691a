//! Runtime DNS resolution (`resolvers`). Servers follow the addresses of their names, and are out of service while they
//! have none.
//!
//! Servers of a backend with the same name (`server-template`) get one of its addresses each. A name that starts with
//! `_` refers to SRV records, which also give port and weight. A `server-template` without a count has one server for
//! each record instead: see [`template`].

mod assignment;
mod client;
pub(crate) mod counters;
mod family;
mod lookup;
mod on_demand;
mod permits;
mod ports;
mod query_socket;
pub(crate) mod shortage;
mod stream;
pub(crate) mod template;
mod tls_client;
mod unanswered;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use haproxy_cfg::model::section::{Hold, Resolvers};
use haproxy_cfg::model::server::{Host, Origin, Server};
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{self, Name, RData, RecordType};
use proxy_core::build::is_srv_name;
use proxy_core::logger::level;
use proxy_core::state::health::{report_event, sync_backend_outage};
use proxy_core::state::{Generation, ProxyState, Resolution, ServerState};
use proxy_io::clock::{self, Millis};
use proxy_io::hosts;
use proxy_io::lock::lock;
use proxy_select::health::{Event, Status};
use sample::pattern::Net;
use sample::xxh32;
use sorting::Arrange as _;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};

use self::assignment::{Preference, assign_addresses, claims};
use self::client::Client;
use self::family::only_ipv4;
use self::lookup::{Round, Upstream};
use self::on_demand::{resolve_all, system_or_section};
use self::shortage::ShortageReport;

pub(super) use self::lookup::Lookups;

/// Targets of SRV records that are looked up at the same time. An answer has room for about 3,000.
const MAX_CONCURRENT_TARGETS: usize = 32;

/// One address that a name resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ResolvedAddress {
    /// The host that an SRV record names.
    host: Option<Arc<str>>,
    ip: IpAddr,
    /// Port and weight (up to 256) from an SRV record.
    service: Option<(u16, u32)>,
}

impl ResolvedAddress {
    /// The sort key. Name servers rotate their records, but a server must mean the same machine on all nodes and in the
    /// next process. The order is HAProxy's: a hash of the wire data, seeded with the record type.
    fn sort_key(&self) -> (u32, Option<(u16, u32)>) {
        let label = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
        let (data, kind) = match (&self.host, self.ip) {
            (Some(host), _) => (host.split('.').flat_map(label).collect(), RecordType::SRV),
            (None, IpAddr::V4(ip)) => (ip.octets().to_vec(), RecordType::A),
            (None, IpAddr::V6(ip)) => (ip.octets().to_vec(), RecordType::AAAA),
        };
        (xxh32(&data, u16::from(kind).into()), self.service)
    }

    /// Whether it is the SRV record with this host and port.
    fn is_record(&self, host: Option<&str>, port: u16) -> bool {
        self.service.is_some_and(|(own, _)| own == port)
            && self.host.as_deref().zip(host).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
    }

    fn matches_address(&self, at: SocketAddr) -> bool {
        self.ip == at.ip() && self.service.is_none_or(|(port, _)| port == at.port())
    }

    /// Whether this is the same machine, by host name or by address.
    fn is_same_machine(&self, host: Option<&str>, at: SocketAddr) -> bool {
        self.matches_address(at) || self.is_record(host, at.port())
    }
}

/// A record whose target may have failed to resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    /// The host that an SRV record names.
    target: String,
    /// The addresses, best first.
    ips: Result<Vec<IpAddr>, ResolveError>,
    /// See [`ResolvedAddress::service`].
    service: Option<(u16, u32)>,
}

/// SRV targets: their addresses, and when they last resolved.
#[derive(Debug, Default)]
struct Targets(HashMap<String, (IpAddr, Millis)>);

impl Targets {
    /// The current addresses of these servers' targets, from a state file or from before a reload.
    fn of(servers: &[Arc<ServerState>], now: Millis) -> Self {
        let known = servers.iter().filter_map(|server| {
            let host = lock(&server.srv_target).clone()?;
            Some((format!("{host}."), (server.address()?.ip(), now)))
        });
        Self(known.collect())
    }

    /// Records that all targets have resolved as before.
    fn confirm(&mut self, now: Millis) {
        self.0.values_mut().for_each(|(_, since)| *since = now);
    }

    /// Picks an address for each record. A target that fails to resolve keeps its address for as long as `hold` says.
    /// Among several addresses one in `nets` is preferred, and the current one is only left for a better one.
    fn locate(
        &mut self,
        records: Vec<Record>,
        nets: &[Net],
        hold: &Hold,
        now: Millis,
    ) -> Vec<ResolvedAddress> {
        let before = std::mem::take(&mut self.0);
        let is_preferred = |ip: &&IpAddr| nets.iter().any(|net| net.contains(**ip));
        let pick_address = |Record { target, ips, service }: Record| {
            let (ip, since) = match ips {
                Ok(ips) => {
                    let old = before.get(&target).map(|(ip, _)| *ip);
                    let best = ips
                        .iter()
                        .min_by_key(|ip| (!is_preferred(ip), ip.is_ipv6(), Some(**ip) != old));
                    (*best?, now)
                }
                Err(resolve_error) => before.get(&target).copied().filter(|(_, since)| {
                    now.saturating_sub(*since) < clock::span(Some(resolve_error.hold(hold)))
                })?,
            };
            let host = service.map(|_| target.trim_end_matches('.').into());
            self.0.insert(target, (ip, since));
            Some(ResolvedAddress { host, ip, service })
        };
        let mut answers: Vec<_> = records.into_iter().filter_map(pick_address).collect();
        answers.sort_by_cached_key(ResolvedAddress::sort_key);
        answers
    }
}

/// Why a name did not resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResolveError {
    /// The name does not exist.
    NxDomain,
    /// The name has no record of this type.
    NoRecord,
    Refused,
    Timeout,
    /// No descriptor, memory or port was available for the query.
    OutOfResources,
    /// Only a part of the SRV records has arrived, and all are needed.
    Truncated,
    Other,
}

impl ResolveError {
    /// Whether this is a negative response: the name or the record does not exist.
    fn is_denial(self) -> bool {
        matches!(self, Self::NxDomain | Self::NoRecord)
    }

    /// How long the previous result stays valid after this error.
    fn hold(self, hold: &Hold) -> Duration {
        match self {
            Self::NxDomain => hold.nx,
            Self::Refused => hold.refused,
            Self::Timeout => hold.timeout,
            Self::OutOfResources => Duration::from_millis(clock::NEVER),
            Self::NoRecord | Self::Truncated | Self::Other => hold.other,
        }
    }

    /// The text in HAProxy's log.
    fn text(self) -> &'static str {
        match self {
            Self::NxDomain => "DNS NX status",
            Self::Refused => "DNS refused status",
            Self::Timeout => "DNS timeout status",
            Self::Truncated => "truncated DNS response",
            Self::NoRecord | Self::OutOfResources | Self::Other => "unspecified DNS error",
        }
    }
}

/// What the servers of a name prefer (`resolve-prefer`).
#[derive(Clone, Copy, Debug)]
struct Families {
    /// The preference of the first server.
    order: FamilyOrder,
    /// Another server prefers the other family.
    both: bool,
}

impl Families {
    fn of(servers: &[Arc<ServerState>], section: &Resolvers) -> Self {
        let mut preferences = servers.iter().map(|server| server.config.prefer_ipv4);
        let ipv4_first = preferences.next().unwrap_or_default();
        let both = only_ipv4(section).is_none() && preferences.any(|ipv4| ipv4 != ipv4_first);
        Self { order: order(section, ipv4_first), both }
    }
}

/// The families to query, the preferred one first: `true` is IPv4.
type FamilyOrder = &'static [bool];

fn order(section: &Resolvers, ipv4_first: bool) -> FamilyOrder {
    match (only_ipv4(section), ipv4_first) {
        (Some(true), _) => &[true],
        (Some(false), _) => &[false],
        (None, true) => &[true, false],
        (None, false) => &[false, true],
    }
}

/// Servers of one backend that share a name.
pub(super) struct Group {
    generation: Arc<Generation>,
    proxy: Arc<ProxyState>,
    name: String,
    section: Resolvers,
    /// The servers of `proxy` that have this name.
    servers: Members,
    /// What the last round found, if it changed nothing.
    steady: Option<SteadyState>,
    /// Recent addresses and when they were last returned. `hold obsolete` keeps them for a while.
    seen: Vec<(ResolvedAddress, Instant)>,
    targets: Targets,
    shortage: ShortageReport,
}

type Members = Rc<[Arc<ServerState>]>;

/// The address of a server and, if SRV records set it, its weight.
type Assignment = (Option<SocketAddr>, Option<u32>);

/// Records that the servers already follow. While both stay the same, a round has nothing to do.
struct SteadyState {
    records: Rc<[Record]>,
    assignments: Vec<Assignment>,
}

/// The servers of a backend whose name this section resolves.
fn members(proxy: &ProxyState, section: &str, name: &str) -> Members {
    let is_member = |it: &&Arc<ServerState>| resolved_name(&it.config, section) == Some(name);
    proxy.servers.iter().filter(is_member).cloned().collect()
}

/// The `resolvers` sections and names that a backend resolves at run time.
pub(super) fn names(proxy: &ProxyState) -> BTreeSet<(&str, &str)> {
    let lines = proxy.config.servers.iter().filter(|_| !proxy.config.disabled);
    let named = lines.filter_map(|line| {
        let section = line.resolvers.as_deref()?;
        Some((section, resolved_name(line, section)?))
    });
    named.collect()
}

/// The groups of all [`names`] of a backend.
pub(super) fn groups(generation: &Arc<Generation>, backend: &str) -> Vec<Group> {
    let Some(proxy) = generation.backend(backend) else { return Vec::new() };
    let group = |(section, name): (&str, &str)| {
        Some(Group {
            generation: Arc::clone(generation),
            proxy: Arc::clone(proxy),
            name: name.to_owned(),
            section: generation.config.resolvers.iter().find(|it| it.name == section)?.clone(),
            servers: members(proxy, section, name),
            steady: None,
            seen: Vec::new(),
            targets: Targets::default(),
            shortage: ShortageReport::new(&generation.process),
        })
    };
    names(proxy).into_iter().filter_map(group).collect()
}

impl Group {
    /// The DNS name to resolve.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The `resolvers` section to query.
    pub(super) fn section(&self) -> &Resolvers {
        &self.section
    }

    /// The servers with this name in the active generation.
    fn servers(&mut self) -> Members {
        if let Some(generation) = self.generation.process.newer(&self.generation) {
            let proxy = generation.backend(&self.proxy.config.name);
            if let Some(proxy) = proxy.filter(|it| !Arc::ptr_eq(it, &self.proxy)) {
                self.proxy = Arc::clone(proxy);
                let servers = members(proxy, &self.section.name, &self.name);
                if !servers.iter().map(Arc::as_ptr).eq(self.servers.iter().map(Arc::as_ptr)) {
                    (self.servers, self.steady) = (servers, None);
                }
            }
            self.generation = generation;
        }
        Rc::clone(&self.servers)
    }

    /// What each server has now.
    fn assignments(&self) -> Vec<Assignment> {
        let pool = is_srv_name(&self.name).then(|| lock(&self.proxy.pool));
        let mut next = 0;
        let assignment = |server: &Arc<ServerState>| {
            let weight = pool.as_ref().and_then(|pool| {
                // The servers of a template are adjacent.
                let is_next = pool.handle(next).is_some_and(|it| Arc::ptr_eq(it, server));
                let index = if is_next { next } else { self.proxy.pool_index(pool, server)? };
                next = index + 1;
                pool.own_weight(index)
            });
            (server.address(), weight)
        };
        self.servers.iter().map(assignment).collect()
    }

    /// Makes the servers follow the records of a round.
    fn apply_records(&mut self, records: Rc<[Record]>, now: Millis) {
        let before = self.assignments();
        if self.steady.as_ref().is_some_and(|it| it.records == records && it.assignments == before)
        {
            self.targets.confirm(now);
            let now = Instant::now();
            return self.seen.iter_mut().for_each(|(_, last)| *last = now);
        }
        let servers = Rc::clone(&self.servers);
        let nets = servers.first().map_or(&[][..], |it| &it.config.prefer_nets);
        let answers = self.targets.locate(records.to_vec(), nets, &self.section.hold, now);
        let instances = answers.len();
        let answers = self.add_held_addresses(answers, Instant::now());
        self.assign(&servers, &answers);
        self.report_instances(instances);
        // An address that is only held expires without any change of the records.
        let holds_none = answers.len() == records.len() && records.iter().all(|it| it.ips.is_ok());
        self.steady = (holds_none && self.assignments() == before)
            .then_some(SteadyState { records, assignments: before });
    }

    /// Reports whether a template has enough slots. A plain `server` line is meant to pick one address of many.
    fn report_instances(&mut self, instances: usize) {
        let has_slots = self.servers.iter().any(|it| matches!(it.config.origin, Origin::Slot));
        let (instances, slots) = (if has_slots { instances } else { 0 }, self.servers.len());
        self.shortage.update(&self.generation, &self.proxy, &self.name, instances, slots);
    }

    /// Resolves the name periodically. `changed` is notified when there is a new generation.
    pub(super) async fn follow(mut self, lookups: Rc<Lookups>, changed: Rc<Notify>) {
        let lookup =
            lookups.get_or_create(&self.generation.process, &self.section, &self.name, false);
        let lookup = match lookup {
            Ok(lookup) => lookup,
            Err(error) => {
                return log_unusable(&self.generation, &self.proxy, &self.section, &error);
            }
        };
        let (mut last_valid, mut known) = (clock::tick(), None);
        self.targets = Targets::of(&self.servers(), last_valid);
        // The configuration in which the last round left all servers without an address.
        let mut lost_in: Option<u64> = None;
        let are_lost = |all: &[Arc<ServerState>]| all.iter().all(|it| it.address().is_none());
        let mut asked_for = self.servers();
        let mut families = Families::of(&asked_for, &self.section);
        loop {
            if !Rc::ptr_eq(&self.servers(), &asked_for) {
                asked_for = Rc::clone(&self.servers);
                families = Families::of(&asked_for, &self.section);
            }
            let Round { records: answers, ended, due } = lookup.next(families, known).await;
            known = Some(ended);
            let servers = self.servers();
            // A reload may have corrected the section meanwhile: another task takes over.
            if !self.generation.config.resolvers.contains(&self.section) {
                return;
            }
            // `hold` restarts for an address that came with a reload.
            if lost_in.is_some_and(|loaded| loaded != self.generation.loaded_id)
                && !are_lost(&servers)
            {
                last_valid = clock::tick();
            }
            match answers {
                Ok(records) => {
                    last_valid = clock::tick();
                    self.apply_records(records, last_valid);
                }
                Err(resolve_error)
                    if clock::tick() - last_valid
                        >= clock::span(Some(resolve_error.hold(&self.section.hold))) =>
                {
                    // `hold obsolete` must not bring the addresses back with the next response.
                    self.seen.clear();
                    self.steady = None;
                    self.report_instances(0);
                    servers.iter().for_each(|server| {
                        self.clear_address(server, resolve_error.text(), resolve_error.is_denial());
                    });
                }
                Err(_) => {}
            }
            lost_in = are_lost(&servers).then_some(self.generation.loaded_id);
            self.wait_for_next_round(due, &servers, &changed).await;
        }
    }

    /// Adds the addresses that have been missing for less than `hold obsolete`.
    fn add_held_addresses(
        &mut self,
        answers: Vec<ResolvedAddress>,
        now: Instant,
    ) -> Vec<ResolvedAddress> {
        let hold = self.section.hold.obsolete;
        let fresh = |old: &ResolvedAddress| {
            let at = SocketAddr::new(old.ip, old.service.map_or(0, |(port, _)| port));
            answers.iter().any(|it| it.is_same_machine(old.host.as_deref(), at))
        };
        self.seen.retain(|(answer, last)| now.duration_since(*last) < hold && !fresh(answer));
        let all =
            answers.iter().chain(self.seen.iter().map(|(answer, _)| answer)).cloned().collect();
        self.seen.extend(answers.into_iter().map(|answer| (answer, now)));
        all
    }

    /// Assigns an address to each server.
    fn assign(&self, servers: &[Arc<ServerState>], answers: &[ResolvedAddress]) {
        // A new SRV record is a different machine. The health state and sessions of a removed one end, and its server
        // is the last to be reassigned, so that the backend is not empty in between.
        let (gone, mut servers): (Vec<_>, Vec<_>) =
            servers.iter().cloned().partition(|it| is_gone(it, answers));
        if is_srv_name(&self.name) {
            // Overrides and clients of a removed machine stay with its server, so the server that has been free longest
            // is used first.
            servers.sort_by_cached_key(|it| {
                let is_free = it.address().is_none();
                let health = lock(&it.health);
                is_free.then(|| (health.has_forced_admin_state(), health.changed()))
            });
        }
        let staying = servers.len();
        servers.extend(gone);
        let now = claims(&servers, answers);
        let both = Families::of(&servers, &self.section).both;
        let records: Vec<_> =
            servers.iter().map(|it| (it.port(), lock(&it.srv_target).clone())).collect();
        let preferences: Vec<_> = match is_srv_name(&self.name) {
            // Each record is one server, whatever address it has.
            true => records
                .iter()
                .map(|(port, host)| Preference::for_record(host.as_deref(), *port))
                .collect(),
            false => servers.iter().map(|server| Preference::of(server, both)).collect(),
        };
        for (at, (server, answer)) in
            servers.iter().zip(assign_addresses(&now, &preferences, answers)).enumerate()
        {
            match answer {
                Some(answer) if at < staying => self.move_to(server, answer, Event::Resolved(true)),
                Some(answer) => self.move_to(server, answer, Event::Replaced),
                None => self.clear_address(server, "No IP for server", true),
            }
        }
        // Weights alone may have started or ended an outage.
        if is_srv_name(&self.name) {
            sync_backend_outage(&self.generation, &self.proxy, true);
        }
    }

    fn move_to(&self, server: &ServerState, answer: &ResolvedAddress, event: Event) {
        let port = answer.service.map_or_else(|| server.port(), |(port, _)| port);
        let weight = answer.service.map(|(_, weight)| weight);
        *lock(&server.resolution) =
            Some(Resolution::Address(SocketAddr::new(answer.ip, port), weight));
        lock(&server.srv_target).clone_from(&answer.host);
        let mut address = server.address.write().unwrap_or_else(PoisonError::into_inner);
        let mut overridden = lock(&server.overridden_address);
        let is_still_resolved =
            |ip| address.is_some_and(|at| answer.matches_address(SocketAddr::new(ip, at.port())));
        *overridden = overridden.filter(|ip| is_still_resolved(*ip));
        let ip = overridden.and(*address).map_or(answer.ip, |current| current.ip());
        let new = SocketAddr::new(ip, port);
        let old = address.replace(new);
        drop((overridden, address));
        if old != Some(new) {
            server.idle.clear();
            self.proxy.update_ring_key(server);
            self.generation.process.overrides.follow_address(&self.generation, &self.proxy, server);
        }
        if let Some(weight) = weight.filter(|_| !server.config.ignores_weight) {
            let mut pool = lock(&self.proxy.pool);
            if let Some(pool_index) = self.proxy.pool_index(&pool, server) {
                let configured_weight = server.config.weight;
                let was_emptied =
                    server.checks.has_zero_srv_weight.swap(weight == 0, Ordering::Relaxed);
                // A rejected weight still clears a 0 set by a record, but not one set by an operator or an agent.
                if pool.accepts_weight(weight, configured_weight) {
                    pool.set_weight(pool_index, weight);
                } else if was_emptied {
                    pool.set_weight(pool_index, configured_weight);
                }
            }
            drop(pool);
            self.proxy.serve_queue();
        }
        let release = || report_event(&self.generation, &self.proxy, server, event, None);
        let is_first = server.awaits_resolution.swap(false, Ordering::Relaxed);
        if old == Some(new) {
            return release();
        }
        let logs = &self.proxy.config.logs;
        let name = format!("{}/{}", self.proxy.config.name, server.config.name);
        let before = old.map_or_else(|| "(none)".to_owned(), |old| old.ip().to_string());
        let text = format!(
            "{name} changed its IP from {before} to {} by {}.",
            new.ip(),
            self.section.name
        );
        self.generation.logger().event(logs, level::NOTICE, &text);
        release();
        if is_first {
            // The check that follows a reload may have gone to the former address.
            lock(&server.health).renew_fast_rise();
            server.checks.check_soon.notify_one();
        }
        if old.is_none() {
            let text = format!("Server {name} administratively READY thanks to valid DNS answer.");
            self.generation.logger().event(logs, level::NOTICE, &text);
        }
    }

    /// Takes a server's address away. `is_negative_response`: the name servers reported that there is none, rather than
    /// failing.
    fn clear_address(&self, server: &ServerState, reason: &str, is_negative_response: bool) {
        *lock(&server.resolution) = is_negative_response.then_some(Resolution::NoAddress);
        server.last_port.store(server.port(), Ordering::Relaxed);
        *server.address.write().unwrap_or_else(PoisonError::into_inner) = None;
        *lock(&server.overridden_address) = None;
        let reason = Some(reason);
        report_event(&self.generation, &self.proxy, server, Event::Resolved(false), reason);
        self.generation.process.overrides.follow_address(&self.generation, &self.proxy, server);
    }

    /// Waits until the next query is due or the group's servers differ from `known`, since new ones need an address
    /// now. While a server may have moved, waits only until the last response is older than `hold valid`.
    async fn wait_for_next_round(&mut self, due: Instant, known: &Members, changed: &Notify) {
        let mut next_poll = Instant::now() + POLL_INTERVAL;
        loop {
            let is_time = timeout_at(due.min(next_poll), changed.notified()).await.is_err();
            if !Rc::ptr_eq(&self.servers(), known) {
                return;
            }
            if is_time {
                let age =
                    self.section.interval.saturating_sub(due.saturating_duration_since(next_poll));
                if due <= next_poll || age >= self.section.hold.valid && may_have_moved(known) {
                    return;
                }
                next_poll = Instant::now() + POLL_INTERVAL;
            }
        }
    }
}

/// Logs that no client can be created for a section.
fn log_unusable(
    generation: &Generation,
    proxy: &ProxyState,
    section: &Resolvers,
    error: &NetError,
) {
    let text = format!("cannot query resolvers {}: {error}", section.name);
    generation.logger().event(&proxy.config.logs, level::ERROR, &text);
}

/// Whether a server had an SRV record, and none with that port has its host or its address now.
fn is_gone(server: &ServerState, answers: &[ResolvedAddress]) -> bool {
    let host = lock(&server.srv_target).clone();
    let Some((host, at)) = host.zip(server.address()) else { return false };
    !answers.iter().any(|answer| answer.is_same_machine(Some(&host), at))
}

/// The resolution of a name through one name server.
struct NameQuery {
    name: String,
    families: Families,
    source: Upstream,
    /// The other name servers of the section. They are awaited for `timeout`.
    others: Rc<[Rc<Client>]>,
    timeout: Duration,
    /// Hosts that are not waited for: see [`unanswered`].
    unanswered: HashSet<String>,
    /// Whether a part of the SRV records is an error.
    needs_all: bool,
    /// The families, indexed by "is IPv4", for which a failed query is an error and no reason to use the other one.
    required: [bool; 2],
}

impl NameQuery {
    async fn resolve(&self) -> Result<Vec<Record>, ResolveError> {
        let Families { order, both } = self.families;
        if !is_srv_name(&self.name) {
            let resolver = &self.source.resolver;
            let query = async |order: &[bool]| {
                let is_required = self.required[usize::from(order[0])];
                addresses_with_fallback(resolver, order, &self.name, !is_required).await
            };
            let mut found = query(order).await?;
            if both {
                let mut others = query(&[!order[0], order[0]]).await?;
                others.retain(|ip| !found.contains(ip));
                found.extend(others);
            }
            // Name servers rotate their records, which is no change.
            found.sort_unstable();
            let record = |ip| Record { target: String::new(), ips: Ok(vec![ip]), service: None };
            return Ok(found.into_iter().map(record).collect());
        }
        let resolver = &self.source.resolver;
        let found = resolver.query(&self.name, RecordType::SRV).await?;
        if self.needs_all && found.truncation {
            return Err(ResolveError::Truncated);
        }
        let services = found.answers.iter().filter_map(|record| match &record.data {
            RData::SRV(service) => Some((name_key(&service.target), service)),
            _ => None,
        });
        let mut services: Vec<_> = services.collect();
        services.arrange_by(|(a, one), (b, other)| (a, one.port).cmp(&(b, other.port)));
        // A record that comes twice is one server.
        services.dedup_by(|(a, one), (b, other)| a == b && one.port == other.port);
        let has_weights = services.iter().any(|(_, service)| service.weight > 0);
        let additionals = additional_addresses(&found.additionals, order);
        let (mut all, mut lookups) = (Vec::with_capacity(services.len()), JoinSet::new());
        for (key, service) in services {
            // Weight 0 disables a target, unless all have it: then there are no weights.
            let weight = if has_weights { u32::from(service.weight).div_ceil(256) } else { 1 };
            let target = service.target.to_ascii();
            let from = &additionals[additionals.partition_point(|(host, _)| *host < key)..];
            let ips: Vec<_> =
                from.iter().take_while(|(host, _)| *host == key).map(|(_, ip)| *ip).collect();
            if ips.is_empty() && !self.unanswered.contains(&target) {
                if lookups.len() >= MAX_CONCURRENT_TARGETS {
                    store_addresses(&mut all, lookups.join_next().await);
                }
                let (index, lookup) = (all.len(), self.look_up_target(target.clone()));
                lookups.spawn_local(async move { (index, lookup.await) });
            }
            let ips = if ips.is_empty() { Err(ResolveError::Timeout) } else { Ok(ips) };
            all.push(Record { target, ips, service: Some((service.port, weight)) });
        }
        while !lookups.is_empty() {
            store_addresses(&mut all, lookups.join_next().await);
        }
        match all.iter().find_map(|record| record.ips.as_ref().err().copied()) {
            // Without any address the result is an error: another name server may know more, and the previous result is
            // held for a while.
            Some(resolve_error) if all.iter().all(|record| record.ips.is_err()) => {
                Err(resolve_error)
            }
            _ => Ok(all),
        }
    }

    /// The addresses of an SRV target. They are sorted, IPv4 first, so that a host gets the same one whatever the order
    /// of the response.
    fn look_up_target(&self, target: String) -> impl Future<Output = Addresses> + use<> {
        let (resolver, others) = (Rc::clone(&self.source.resolver), Rc::clone(&self.others));
        let (order, max_wait) = (self.families.order, self.timeout);
        async move {
            let mut ips = match addresses(&resolver, order, &target).await {
                Err(why) => query_others(&others, max_wait, order, &target).await.ok_or(why)?,
                Ok(found) => found,
            };
            ips.sort_unstable();
            Ok(ips)
        }
    }
}

type Addresses = Result<Vec<IpAddr>, ResolveError>;

/// Stores the result of [`NameQuery::look_up_target`] in the record at its index.
fn store_addresses(records: &mut [Record], done: Option<Result<(usize, Addresses), JoinError>>) {
    if let Some(Ok((index, ips))) = done {
        records[index].ips = ips;
    }
}

/// A name in its wire format and in lower case, for comparing many.
fn name_key(name: &Name) -> Vec<u8> {
    let mut key = Vec::with_capacity(name.len());
    for label in name {
        key.push(label.len() as u8);
        key.extend(label.iter().map(u8::to_ascii_lowercase));
    }
    key
}

/// The name server that has an SRV record need not know its host: Consul knows no other domains.
async fn query_others(
    others: &[Rc<Client>],
    max_wait: Duration,
    order: FamilyOrder,
    host: &str,
) -> Option<Vec<IpAddr>> {
    let mut queries = JoinSet::new();
    for resolver in others {
        let (resolver, host) = (Rc::clone(resolver), host.to_owned());
        queries.spawn_local(async move { addresses(&resolver, order, &host).await });
    }
    let is_incomplete = |ips: &Vec<IpAddr>| lacks_ipv4(order, ips);
    timeout(max_wait, first_response(queries, max_wait, max_wait / 2, is_incomplete))
        .await
        .ok()?
        .ok()
}

/// The addresses in the additional section, which save queries, each after the [`name_key`] of its host, sorted. HAProxy
/// takes a host's first one regardless of preference, and name servers put IPv4 first.
fn additional_addresses(additionals: &[rr::Record], order: FamilyOrder) -> Vec<(Vec<u8>, IpAddr)> {
    let is_wanted = |ip: &IpAddr| !ip.is_unspecified() && order.contains(&ip.is_ipv4());
    let address = |record: &rr::Record| {
        record.data.ip_addr().filter(is_wanted).map(|ip| (name_key(&record.name), ip))
    };
    let mut all: Vec<_> = additionals.iter().filter_map(address).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// The addresses of the preferred family, or of the other one if it has none.
async fn addresses(
    resolver: &Client,
    order: &[bool],
    name: &str,
) -> Result<Vec<IpAddr>, ResolveError> {
    addresses_with_fallback(resolver, order, name, true).await
}

/// `after_errors`: an error response for the preferred family also leads to the other one.
async fn addresses_with_fallback(
    resolver: &Client,
    order: &[bool],
    name: &str,
    after_errors: bool,
) -> Result<Vec<IpAddr>, ResolveError> {
    let query = |ipv4: bool| async move {
        let found =
            resolver.query(name, if ipv4 { RecordType::A } else { RecordType::AAAA }).await?;
        let all = found.answers.iter().filter_map(|record| record.data.ip_addr());
        let mut known = BTreeSet::new();
        let all: Vec<_> = all.filter(|ip| !ip.is_unspecified() && known.insert(*ip)).collect();
        if all.is_empty() { Err(ResolveError::NxDomain) } else { Ok(all) }
    };
    let (why, other) = match (query(order[0]).await, order.get(1)) {
        // A timeout does not show that this family has no address.
        (Err(why @ (ResolveError::Timeout | ResolveError::OutOfResources)), _) => return Err(why),
        (Err(why), Some(other)) if after_errors || why.is_denial() => (why, *other),
        (first, _) => return first,
    };
    match query(other).await {
        // A negative response for one family proves nothing if the query for the other failed.
        Err(_) if !why.is_denial() => Err(why),
        second => second,
    }
}

/// Resolves a name to one address through a section (`do-resolve`).
pub(crate) async fn look_up(section: &Resolvers, ipv4_first: bool, name: &str) -> Option<IpAddr> {
    resolve_all(section, ipv4_first, name).await.first().copied()
}

/// The addresses of a host that scripts or ACME connect to. Name servers need not know `localhost` (RFC 6761).
pub(crate) async fn look_up_host(section: &Resolvers, ipv4_first: bool, host: &str) -> Vec<IpAddr> {
    match host.rsplit('.').next() {
        Some("localhost") => vec![Ipv4Addr::LOCALHOST.into()],
        _ => resolve_all(section, ipv4_first, host).await,
    }
}

/// The addresses of a host. The system's `/etc/hosts` takes precedence. Only the section is queried if it was
/// explicitly chosen, or if `chroot` hides the system's files. Without `ipv4_first` the system uses its own order, and
/// name servers are queried for IPv4 first.
pub(crate) async fn look_up_anywhere(
    asker: hosts::Requester,
    section: Option<&Resolvers>,
    ipv4_first: Option<bool>,
    host: &str,
    port: u16,
) -> Vec<SocketAddr> {
    let is_alone = match section.filter(|_| host.parse::<IpAddr>().is_err()) {
        Some(section) => section.name != "default" || hosts::lacks_files().await,
        None => false,
    };
    let of_system = hosts::look_up(asker, host, port);
    let of_section = async {
        let Some(section) = section else { return Vec::new() };
        let found = look_up_host(section, ipv4_first.unwrap_or(true), host).await;
        found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
    };
    let mut addresses: Vec<SocketAddr> = match is_alone {
        true => of_section.await,
        false => system_or_section(of_system, of_section).await,
    };
    addresses.arrange_by_key(|it| ipv4_first == Some(it.is_ipv6()));
    addresses
}

/// Whether IPv4 is preferred but missing from `ips`. IPv6 may well be unreachable then.
fn lacks_ipv4(order: FamilyOrder, ips: &[IpAddr]) -> bool {
    order[0] && !ips.iter().any(IpAddr::is_ipv4)
}

/// The first good response of concurrent queries. After a negative response the other name servers get `max_wait` to do
/// better, so an unresponsive one is not awaited to the end. After a response that `is_incomplete` they get `grace`.
async fn first_response<T: 'static>(
    mut queries: JoinSet<Result<T, ResolveError>>,
    max_wait: Duration,
    grace: Duration,
    is_incomplete: impl Fn(&T) -> bool,
) -> Result<T, ResolveError> {
    let (mut resolve_error, mut limit, mut incomplete) =
        (ResolveError::Timeout, Duration::MAX, None);
    while let Ok(Some(answer)) = timeout(limit, queries.join_next()).await {
        match answer.unwrap_or(Err(ResolveError::Other)) {
            Ok(found) if is_incomplete(&found) => incomplete = incomplete.or(Some(found)),
            Ok(found) => return Ok(found),
            // Any other name server's response is more informative.
            Err(ResolveError::Timeout) => {}
            Err(ResolveError::OutOfResources) if resolve_error != ResolveError::Timeout => {}
            Err(why) => resolve_error = why,
        }
        if incomplete.is_some() {
            limit = grace;
        } else if resolve_error.is_denial() {
            limit = max_wait;
        }
    }
    incomplete.ok_or(resolve_error)
}

/// The TXT records of a name, from the first name server of the section that responds.
pub(crate) async fn txt_records(section: &Resolvers, name: &str) -> Vec<String> {
    for server in &section.servers {
        let Ok(resolver) = Client::new(section, server) else { continue };
        match resolver.query(name, RecordType::TXT).await {
            Ok(found) => {
                let texts = found.answers.iter().filter_map(|record| match &record.data {
                    RData::TXT(text) => Some(text.txt_data.concat()),
                    _ => None,
                });
                return texts.map(|text| String::from_utf8_lossy(&text).into_owned()).collect();
            }
            Err(why) if why.is_denial() => return Vec::new(),
            Err(_) => {}
        }
    }
    Vec::new()
}

/// The server's DNS name, if this section resolves it.
pub(super) fn resolved_name<'a>(server: &'a Server, section: &str) -> Option<&'a str> {
    match (&server.resolvers, &server.address.host) {
        (Some(own), Host::Name(name, _)) if own == section => Some(name),
        _ => None,
    }
}

/// How often check results are polled during a long wait between queries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the last check of any server failed to connect. That still counts if the name has stopped resolving since.
fn may_have_moved(servers: &[Arc<ServerState>]) -> bool {
    let is_lost = servers.iter().all(|it| it.address().is_none());
    servers.iter().any(|server| {
        let is_unreached = lock(&server.checks.check)
            .as_ref()
            .is_some_and(|it| matches!(it.status, Status::L4Timeout | Status::L4Connection));
        is_unreached && (is_lost || lock(&server.health).is_checked())
    })
}

#[cfg(test)]
mod tests;
