//! Resolves the DNS names of real servers, repeatedly according to their TTL. Failed lookups are
//! reported; the receiver keeps the last good answer.
//!
//! The resolver is created for each lookup from the system's configuration, so that changes to
//! `/etc/resolv.conf` or `/etc/hosts` apply at once. Nothing is cached.

mod name_servers;
mod scope;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::pending;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{Hosts, lookup};
use sorting::Arrange as _;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

pub use self::name_servers::NameServers;
pub use self::scope::Scoped;
use crate::core::{Answer, Input, Lookup};

/// Minimum interval between two lookups of a name, whatever its TTL.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval: names in `/etc/hosts` have no TTL.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// Retry interval after the first failure.
const RETRY_FIRST: Duration = Duration::from_secs(5);
/// Maximum retry interval.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Timeout for a lookup with all retries and all targets of an SRV record.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// SRV targets without an answer by then have failed; the others still count.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(29);
/// How long to wait for a name server before the next one is queried too.
const FALLBACK_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of addresses; more are a mistake or an attack.
const MAX_ANSWERS: usize = 512;
/// Maximum number of SRV targets that are looked up at the same time.
const MAX_CONCURRENT_TARGETS: usize = 8;

/// Returns the name servers; called for each lookup.
pub type Source = Rc<dyn Fn() -> Result<NameServers, NetError>>;

/// The system's configuration.
pub(crate) fn system() -> Source {
    Rc::new(|| match sys::fsafe::read("/etc/resolv.conf".as_ref()) {
        Ok(text) => NameServers::parse(&String::from_utf8_lossy(&text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => NameServers::parse(""),
        // Do not fall back to the default name server: it might return NXDOMAIN for all servers.
        Err(error) => Err(error.into()),
    })
}

/// Reads `/etc/hosts`. The resolver library would drop the whole file for one byte of invalid UTF-8.
fn system_hosts() -> Hosts {
    let mut hosts = Hosts::default();
    // Reading a text from memory does not fail.
    let _ = hosts.read_hosts_conf(sys::fsafe::text_or_empty("/etc/hosts").as_bytes());
    hosts
}

/// The lookups that are in progress or scheduled.
pub(crate) struct Names {
    source: Source,
    sender: UnboundedSender<Input>,
    answers: UnboundedReceiver<Input>,
    running: HashMap<Lookup, AbortHandle>,
    /// Interrupts the pauses between lookups.
    refresh: watch::Sender<()>,
}

impl Names {
    pub(crate) fn new(source: Source) -> Self {
        let (sender, answers) = unbounded_channel();
        Self { source, sender, answers, running: HashMap::new(), refresh: watch::Sender::new(()) }
    }

    /// Waits for the next answer or failure.
    pub(crate) async fn answer(&mut self) -> Input {
        match self.answers.recv().await {
            Some(answer) => answer,
            None => pending().await,
        }
    }

    /// Starts looking a name up, now and repeatedly. Needs a `LocalRuntime`. `known`: what an earlier process found.
    pub(crate) fn start(&mut self, lookup: Lookup, known: &[Answer]) {
        let known = known.iter().map(|answer| (*answer, None)).collect();
        let (source, refresh) = (Rc::clone(&self.source), self.refresh.subscribe());
        let task =
            resolve_periodically(lookup.clone(), known, source, self.sender.clone(), refresh);
        let handle = tokio::task::spawn_local(task).abort_handle();
        if let Some(before) = self.running.insert(lookup, handle) {
            before.abort();
        }
    }

    /// Looks all names up again soon, whatever their time to live.
    pub(crate) fn refresh_all(&self) {
        self.refresh.send_replace(());
    }

    /// Stops looking up a name.
    pub(crate) fn stop(&mut self, lookup: &Lookup) {
        if let Some(handle) = self.running.remove(lookup) {
            handle.abort();
        }
    }
}

impl Drop for Names {
    fn drop(&mut self) {
        self.running.values().for_each(AbortHandle::abort);
    }
}

/// Servers, each with its SRV target if that is known.
type Servers = BTreeSet<(Answer, Option<Name>)>;

/// The result of a lookup.
struct Found {
    servers: Servers,
    /// The earliest expiry of a record.
    until: Instant,
    /// An SRV target that could not be looked up, and why.
    failure: Option<(Name, LookupError)>,
}

async fn resolve_periodically(
    lookup: Lookup,
    mut known: Servers,
    source: Source,
    answers: UnboundedSender<Input>,
    mut refresh: watch::Receiver<()>,
) {
    let mut failures = 0;
    loop {
        let hosts = system_hosts();
        let resolving =
            tokio::time::timeout(LOOKUP_TIMEOUT, resolve(&lookup, &known, hosts, &source)).await;
        let lookup = lookup.clone();
        let (answer, pause) = match resolving.unwrap_or(Err(LookupError::TooSlow)) {
            Ok(Found { servers, until, failure }) => {
                let mut ttl = until.saturating_duration_since(Instant::now());
                if let Some((target, error)) = failure {
                    if failures == 0 || known != servers {
                        log::warn!("No address for {target} of {}: {error}", lookup.name);
                    }
                    failures += 1;
                    ttl = ttl.min(retry_after(failures));
                } else {
                    failures = 0;
                }
                known = servers;
                let answers = known.iter().map(|(answer, _)| *answer).collect();
                (Input::Resolved { lookup, answers }, ttl.clamp(MIN_INTERVAL, MAX_INTERVAL))
            }
            Err(error) => {
                failures += 1;
                let reason = error.to_string();
                (Input::LookupFailed { lookup, reason }, retry_after(failures))
            }
        };
        if answers.send(answer).is_err() {
            return;
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        // Both the timeout and a refresh request start the next lookup.
        let _ = tokio::time::timeout(pause.saturating_sub(MIN_INTERVAL), refresh.changed()).await;
    }
}

/// 5, 10, 20, 40, 60, 60, … seconds.
fn retry_after(failures: u32) -> Duration {
    let doubled = RETRY_FIRST.saturating_mul(1 << failures.saturating_sub(1).min(8));
    doubled.min(RETRY_MAX)
}

/// Why a lookup failed.
#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("no response within {} s", LOOKUP_TIMEOUT.as_secs())]
    TooSlow,
    #[error("the name has no {0}")]
    None(&'static str),
    #[error("the name does not exist")]
    NoName,
    #[error("one name server failed, and the next returned no address")]
    OnlyDenied,
    #[error("the SRV record states that the service is not available")]
    NotOffered,
    #[error("{0} records exceed the limit of {MAX_ANSWERS}")]
    TooMany(usize),
    #[error("{0}")]
    Resolver(String),
}

impl From<NetError> for LookupError {
    fn from(error: NetError) -> Self {
        match &error {
            NetError::Dns(DnsError::ResponseCode(code)) => Self::Resolver(format!("{code}")),
            NetError::Dns(DnsError::NoRecordsFound(none)) => {
                Self::Resolver(none.response_code.to_string())
            }
            error => Self::Resolver(error.to_string()),
        }
    }
}

async fn resolve(
    lookup: &Lookup,
    known: &Servers,
    hosts: Hosts,
    source: &Source,
) -> Result<Found, LookupError> {
    let deadline = Instant::now() + TARGETS_TIMEOUT;
    // Check the hosts file first: the resolver would try each search domain before it, and needs a name server.
    let name = parse(&lookup.name)?;
    let listed = listed(&hosts, &name, lookup);
    if !listed.is_empty() {
        let servers = listed.into_iter().map(|answer| (answer, None)).collect();
        return Ok(Found { servers, until: Instant::now() + MAX_INTERVAL, failure: None });
    }
    let servers = source()?;
    let query_server = |n: usize| {
        let servers = servers.starting_at(n);
        let (name, lookup, known) = (name.clone(), lookup.clone(), known.clone());
        async move { query_first(&servers, &name, &lookup, &known, deadline).await }
    };
    in_order(servers.resolvers.len(), query_server).await
}

/// Queries the name servers in order: later ones are often public, with other addresses for a name, or none.
async fn in_order<T, F>(servers: usize, query_server: impl Fn(usize) -> F) -> Result<T, LookupError>
where
    T: 'static,
    F: Future<Output = Result<T, LookupError>> + 'static,
{
    let mut waiting = 0..servers;
    let mut running = JoinSet::new();
    let mut failure = LookupError::TooSlow;
    loop {
        if let Some(n) = waiting.next() {
            running.spawn_local(query_server(n));
        }
        let Ok(ended) = tokio::time::timeout(FALLBACK_DELAY, running.join_next()).await else {
            continue;
        };
        let Some(Ok(result)) = ended else { return Err(failure) };
        match result {
            Ok(found) => return Ok(found),
            Err(error) => failure = error,
        }
        // A negative response is final, so no further server is queried. One that was already queried may still know
        // the name.
        if !matches!(failure, LookupError::Resolver(_)) {
            waiting.start = waiting.end;
        }
    }
}

/// Queries the first name server, and falls back to the others where it fails. `deadline` is for the targets of SRV
/// records.
async fn query_first(
    servers: &NameServers,
    name: &Name,
    lookup: &Lookup,
    known: &Servers,
    deadline: Instant,
) -> Result<Found, LookupError> {
    let mut all = Collected::default();
    let mut failure = None;
    if lookup.is_srv() {
        let services = services(servers, lookup, &mut all).await?;
        let mut failed = targets(servers, services, lookup, deadline, &mut all).await;
        if all.answers.is_empty()
            && let Some((_, error)) = failed.pop_first()
        {
            return Err(error);
        }
        all.keep(known, &failed);
        failure = failed.pop_first();
    } else {
        for ip in addresses(servers, name, lookup, &mut all).await? {
            all.answers.insert((Answer::address(ip), None));
        }
    }
    match (all.answers.len(), all.until) {
        (0, _) | (_, None) if all.no_name => Err(LookupError::NoName),
        (0, _) | (_, None) => Err(LookupError::None("address")),
        (many, _) if many > MAX_ANSWERS => Err(LookupError::TooMany(many)),
        (_, Some(until)) => Ok(Found { servers: all.answers, until, failure }),
    }
}

/// The addresses that `/etc/hosts` has for a name, in the required families.
fn listed(hosts: &Hosts, name: &Name, lookup: &Lookup) -> Vec<Answer> {
    let kinds = [lookup.ipv4.then_some(RecordType::A), lookup.ipv6.then_some(RecordType::AAAA)];
    let find = |kind| hosts.lookup_static_host(&Query::query(name.clone(), kind));
    let found: Vec<_> = kinds.into_iter().flatten().filter_map(find).collect();
    usable(&found).map(Answer::address).collect()
}

/// The results so far.
#[derive(Default)]
struct Collected {
    answers: Servers,
    /// The earliest expiry of a record.
    until: Option<Instant>,
    /// A server answered that a name does not exist.
    no_name: bool,
}

impl Collected {
    fn add(&mut self, other: Self) {
        self.answers.extend(other.answers);
        self.until = self.until.into_iter().chain(other.until).min();
        self.no_name |= other.no_name;
    }

    /// Keeps the known servers that may be those of failed targets: a DNS error must not remove them.
    fn keep(&mut self, known: &Servers, failed: &BTreeMap<Name, LookupError>) {
        let found: BTreeSet<_> = self.answers.iter().map(|(it, _)| (it.ip, it.port)).collect();
        let kept = known.iter().filter(|(answer, target)| match target {
            Some(target) => failed.contains_key(target),
            None => !failed.is_empty() && !found.contains(&(answer.ip, answer.port)),
        });
        self.answers.extend(kept.cloned());
    }

    fn update_expiry(&mut self, lookup: &lookup::Lookup) {
        let until = lookup.valid_until();
        self.until = Some(self.until.map_or(until, |before| before.min(until)));
    }

    /// An answer without records is valid; all other errors are failures.
    fn classify(
        &mut self,
        result: Result<lookup::Lookup, NetError>,
    ) -> Result<Option<lookup::Lookup>, LookupError> {
        match result {
            Ok(lookup) => {
                self.update_expiry(&lookup);
                Ok(Some(lookup))
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(none)))
                if matches!(none.response_code, ResponseCode::NoError | ResponseCode::NXDomain) =>
            {
                self.no_name |= none.response_code == ResponseCode::NXDomain;
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Parses a DNS name, allowing `_` in labels, as in the names of Docker and Consul.
fn parse(name: &str) -> Result<Name, LookupError> {
    Name::from_str_relaxed(name).map_err(|error| LookupError::Resolver(error.to_string()))
}

/// The SRV records with the lowest priority number, which RFC 2782 clients try first.
async fn services(
    servers: &NameServers,
    lookup: &Lookup,
    all: &mut Collected,
) -> Result<Vec<SRV>, LookupError> {
    let answer = servers.records(&parse(&lookup.name)?, RecordType::SRV).await;
    let Some(found) = all.classify(answer)? else {
        return Err(if all.no_name {
            LookupError::NoName
        } else {
            LookupError::None("SRV record")
        });
    };
    let mut services: Vec<SRV> = found
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            RData::SRV(service) => Some(service.clone()),
            _ => None,
        })
        .collect();
    let first = services.iter().map(|service| service.priority).min();
    services.retain(|service| Some(service.priority) == first);
    if services.iter().any(|service| service.target.is_root()) {
        return Err(LookupError::NotOffered);
    }
    Ok(limited(services))
}

/// Truncates the records. They are sorted first, because name servers vary their order.
fn limited(mut services: Vec<SRV>) -> Vec<SRV> {
    services.arrange_by(|a, b| (&a.target, a.port).cmp(&(&b.target, b.port)));
    services.truncate(MAX_ANSWERS);
    services
}

/// Adds the servers of these records, and returns the targets that failed.
async fn targets(
    servers: &NameServers,
    services: Vec<SRV>,
    lookup: &Lookup,
    deadline: Instant,
    all: &mut Collected,
) -> BTreeMap<Name, LookupError> {
    let mut waiting = services.into_iter();
    let mut running = JoinSet::new();
    let mut failed = BTreeMap::new();
    loop {
        for service in waiting.by_ref().take(MAX_CONCURRENT_TARGETS - running.len()) {
            let name = service.target.clone();
            let resolving = target_in_order(servers.clone(), service, lookup.clone());
            let resolving = tokio::time::timeout_at(deadline.into(), resolving);
            running.spawn_local(async move { (name, resolving.await) });
        }
        let Some(Ok((name, result))) = running.join_next().await else { return failed };
        match result.unwrap_or(Err(LookupError::TooSlow)) {
            Ok(found) => all.add(found),
            Err(error) => {
                failed.insert(name, error);
            }
        }
    }
}

/// Resolves an SRV target on each name server in order: the one that has the record may refuse its host, as Consul does
/// outside its domain.
async fn target_in_order(
    servers: NameServers,
    service: SRV,
    lookup: Lookup,
) -> Result<Collected, LookupError> {
    let query_server = |n: usize| {
        let resolving = target(servers.starting_at(n), service.clone(), lookup.clone());
        async move {
            match resolving.await {
                // Treat this as a failure, which removes no server: a public name server knows no internal names.
                Ok(found) if n > 0 && found.answers.is_empty() => Err(LookupError::OnlyDenied),
                result => result,
            }
        }
    };
    in_order(servers.resolvers.len(), query_server).await
}

/// The servers of one SRV record.
async fn target(
    servers: NameServers,
    service: SRV,
    lookup: Lookup,
) -> Result<Collected, LookupError> {
    let mut all = Collected::default();
    // Weight 0 means "a very small chance" in RFC 2782, but no connections in IPVS.
    let weight = Some(service.weight.max(1));
    for ip in addresses(&servers, &service.target, &lookup, &mut all).await? {
        let answer = Answer { ip, port: Some(service.port), weight };
        all.answers.insert((answer, Some(service.target.clone())));
    }
    Ok(all)
}

/// All addresses of a name in the required families. If one family fails the lookup fails: a
/// temporary DNS error must not remove its servers.
async fn addresses(
    servers: &NameServers,
    name: &Name,
    lookup: &Lookup,
    all: &mut Collected,
) -> Result<Vec<IpAddr>, LookupError> {
    let mut found = Vec::new();
    if lookup.ipv4 {
        let answer = servers.records(name, RecordType::A).await;
        found.extend(all.classify(answer)?);
    }
    if lookup.ipv6 {
        let answer = servers.records(name, RecordType::AAAA).await;
        found.extend(all.classify(answer)?);
    }
    Ok(usable(&found).collect())
}

fn usable(found: &[lookup::Lookup]) -> impl Iterator<Item = IpAddr> {
    let records = found.iter().flat_map(lookup::Lookup::answers);
    records.filter_map(|record| record.data.ip_addr()).filter(|ip| is_host(*ip))
}

/// Whether a server can have that address. Filtering DNS servers answer 0.0.0.0, and a check of that would probe this
/// host.
fn is_host(ip: IpAddr) -> bool {
    let broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    !(ip.is_unspecified() || ip.is_multicast() || broadcast)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn srv_truncation_is_independent_of_record_order() {
        let record = |at: usize| SRV::new(1, 1, 80, parse(&format!("h{at}.example.")).unwrap());
        assert_eq!(limited((0..256).map(record).collect()).len(), 256);
        let backwards = limited((0..600).rev().map(record).collect());
        assert_eq!(limited((0..600).map(record).collect()), backwards);
    }

    #[tokio::test]
    async fn name_in_hosts_file_needs_no_name_server() {
        let mut hosts = Hosts::default();
        hosts.read_hosts_conf(&b"203.0.113.5 web1\n"[..]).unwrap();
        let source: Source = Rc::new(|| Err(std::io::Error::other("no name server").into()));
        let lookup = Lookup { name: "web1".to_owned(), ipv4: true, ipv6: true };
        let found = resolve(&lookup, &Servers::new(), hosts, &source).await.unwrap();
        assert_eq!(
            found.servers,
            Servers::from([(Answer::address([203, 0, 113, 5].into()), None)])
        );
    }

    #[test]
    fn servers_of_an_earlier_process_stay_while_a_target_fails() {
        let [one, two] = [1, 2].map(|n: u8| Answer::address([203, 0, 113, n].into()));
        let known = Servers::from([(one, None), (two, None)]);
        let found = (one, parse("a.example.").ok());
        let mut all = Collected { answers: Servers::from([found.clone()]), ..Collected::default() };
        all.keep(&known, &BTreeMap::new());
        assert_eq!(all.answers.len(), 1);
        all.keep(&known, &BTreeMap::from([(parse("b.example.").unwrap(), LookupError::TooSlow)]));
        assert_eq!(all.answers, Servers::from([found, (two, None)]));
    }
}
