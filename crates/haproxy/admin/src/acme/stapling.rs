//! `ocsp-update`: periodically fetches OCSP responses, to staple them in handshakes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::model::certificates::Selection;
use haproxy_cfg::model::global::OcspUpdate;
use haproxy_cfg::model::url::Url;
use http::{Head, Version, h1};
use proxy_core::logger::level;
use proxy_core::state::Generation;
use proxy_core::upstream::fetch;
use proxy_io::hosts::Requester;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use proxy_transport::side::Side;
use proxy_transport::tls;
use proxy_transport::transport::Transport;
use sample::sha1;
use sorting::Arrange as _;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use x509::ocsp::Response;

use super::addresses::{Addresses, POLL_INTERVAL};
use super::now;
use crate::certificates::ocsp;
use crate::dns;
use crate::running::Running;

/// Maximum concurrent requests.
const MAX_REQUESTS: usize = 256;
/// Maximum concurrent requests to one responder, so that an unresponsive one leaves room for the others.
const MAX_REQUESTS_PER_RESPONDER: usize = 32;
/// The timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The connect timeout for each of a responder's addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum response size. It has to fit into a handshake.
const MAX_RESPONSE_LEN: usize = 1 << 15;
/// The defaults of `ocsp-update.mindelay` and `ocsp-update.maxdelay`.
const DEFAULT_DELAYS: (Duration, Duration) = (Duration::from_secs(300), Duration::from_secs(3600));
/// The number of retries (unless `httpclient.retries` is set) and their delay when a responder refuses or closes the
/// connection: it may be restarting. Only then does the update count as failed.
const RETRIES: (u32, Duration) = (3, Duration::from_secs(1));
/// The pause after a first failure. It doubles with each further one.
const INITIAL_BACKOFF: Duration = Duration::from_secs(60);
/// How long a new address and its routes may take to become usable.
const ADDRESS_SETTLE_TIME: Duration = Duration::from_secs(2);
/// Each change rebuilds the settings of all certificates. So responses are batched for this multiple of the last
/// rebuild's duration, up to this limit.
const BATCHING: (u32, Duration) = (20, Duration::from_secs(2));

/// The OCSP state of the process's certificates. It survives reloads.
#[derive(Debug, Default)]
pub(crate) struct Stapling {
    /// The certificates, by file content.
    known: Mutex<BTreeMap<Pem, Result<Entry, MissingInput>>>,
    /// CA certificates added through the runtime API.
    issuers: Mutex<BTreeSet<Pem>>,
    /// Notified on a new generation or a command.
    pub(super) changed: Notify,
}

type Pem = Arc<[u8]>;

/// The OCSP query for one certificate, and its responder.
#[derive(Debug)]
struct OcspQuery {
    path: PathBuf,
    url: String,
    /// The certificate and that of its issuer: DER.
    pair: [Vec<u8>; 2],
}

/// The update state of one certificate.
#[derive(Debug)]
struct Entry {
    query: Arc<OcspQuery>,
    /// Whether it is updated periodically, rather than once by a command.
    repeats: bool,
    /// The next query. `None`: one is in flight, or none is planned.
    due: Option<Instant>,
    /// Failures since the last good response.
    consecutive_failures: u32,
    /// How many of the [`RETRIES`] the current query has used.
    retried: u32,
    /// [`Addresses::gains`] when the last query started. An address gained later may have come too late for it.
    gains: u64,
    /// The newest good response. A reload finds an older one on disk, or none.
    response: Option<Arc<[u8]>>,
    stats: UpdateStats,
}

/// The update statistics of a certificate.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UpdateStats {
    pub(crate) last: Outcome,
    /// The Unix time of the last good response.
    pub(crate) time: Option<i64>,
    pub(crate) successes: u64,
    pub(crate) failures: u64,
}

/// The outcome of a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// No query has finished yet.
    #[default]
    Pending,
    Good,
    NoResponse,
    Invalid,
}

impl Outcome {
    /// HAProxy's number and text for the outcome.
    pub(crate) fn status(self) -> (u8, &'static str) {
        match self {
            Self::Pending => (0, "Unknown"),
            Self::Good => (1, "Update successful"),
            Self::NoResponse => (2, "HTTP error"),
            Self::Invalid => (4, "OCSP response check failure"),
        }
    }
}

/// One line of `show ssl ocsp-updates`.
pub(crate) struct Update {
    /// The DER `CertID` of the certificate.
    pub(crate) id: Vec<u8>,
    pub(crate) path: PathBuf,
    /// The Unix time of the next update.
    pub(crate) next: i64,
    pub(crate) stats: UpdateStats,
}

/// Why no OCSP query can be made for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MissingInput {
    #[error("the certificate has no OCSP responder URL with 'http://'")]
    Responder,
    #[error("the issuer certificate is neither in this file nor in its '.issuer' file")]
    Issuer,
}

/// Whether any certificate's response is updated periodically, or can be by a command.
pub(crate) fn is_needed(config: &Config) -> bool {
    let candidates =
        if config.global.tls.ocsp.on_by_default { Selection::All } else { Selection::WithOcsp };
    ocsp::selected(config, candidates).any(|it| can_update_on_demand(config, it))
}

/// Whether `update ssl ocsp-response` accepts this certificate.
pub(crate) fn can_update_on_demand(config: &Config, certificate: &Certificate) -> bool {
    certificate.ocsp_response.is_some() || is_wanted(&config.global.tls.ocsp, certificate)
}

/// Whether the certificate's response is updated periodically.
fn is_wanted(settings: &OcspUpdate, certificate: &Certificate) -> bool {
    !settings.disabled && certificate.ocsp_update.unwrap_or(settings.on_by_default)
}

/// The `thisUpdate` of a response, as Unix time.
fn this_update(der: &[u8]) -> Option<i64> {
    x509::seconds(Response::parse(der)?.this_update)
}

/// Whether the responder has refused the connection, or closed it too early.
fn is_refused_or_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset | UnexpectedEof)
}

/// Updates OCSP responses as long as the task lives. A slow responder does not delay the others.
pub(super) async fn run(running: Arc<dyn Running>) {
    let process = Arc::clone(&running.generation().process);
    let all = process.extension::<Stapling>();
    let mut queries = JoinSet::new();
    let (mut has_updates, mut batch_end) = (false, Instant::now());
    let mut loaded = running.generation().loaded_id;
    let mut addresses = Addresses::default();
    // Updates are logged once their responses are stapled.
    let mut log_lines = Vec::new();
    loop {
        let gains = addresses.gains();
        let next_poll = all.follow_addresses(gains);
        let due = all.start_due_queries(&running.generation().config, gains, &mut queries);
        let wake = due.into_iter().chain(next_poll).chain(has_updates.then_some(batch_end)).min();
        tokio::select! {
            () = all.changed.notified() => {
                let generation = running.generation();
                all.reconcile(&generation.config);
                if std::mem::replace(&mut loaded, generation.loaded_id) != generation.loaded_id {
                    all.reset_backoff();
                }
                has_updates = true;
            }
            Some(Ok((pem, result))) = queries.join_next() => {
                log_lines.extend(all.handle_result(&running.generation(), &pem, result));
                has_updates = true;
            }
            () = sleep_until(wake.unwrap_or(Instant::now() + DEFAULT_DELAYS.1)) => {}
        }
        let batch_start = Instant::now();
        if has_updates && batch_end <= batch_start {
            all.staple(&*running);
            let generation = running.generation();
            for line in log_lines.drain(..) {
                generation.logger().process_event(&generation.config.global, level::NOTICE, &line);
            }
            has_updates = false;
            batch_end = Instant::now() + (batch_start.elapsed() * BATCHING.0).min(BATCHING.1);
        }
    }
}

impl Stapling {
    /// Adds the known responses to a reloaded configuration, so that no client misses one in between.
    pub(crate) fn apply_known_responses(&self, config: &mut Config) {
        let settings = config.global.tls.ocsp.clone();
        ocsp::replace_each(config, |it| {
            is_wanted(&settings, it).then(|| self.newer_response(it))?.map(Some)
        });
    }

    /// `update ssl ocsp-response`: queries the responder now.
    ///
    /// # Errors
    /// The responder URL or the issuer is missing.
    pub(crate) fn update_now(
        &self,
        config: &Config,
        certificate: &Certificate,
    ) -> Result<(), MissingInput> {
        let mut known = lock(&self.known);
        match known.get_mut(&certificate.pem) {
            Some(Ok(entry)) if entry.repeats => entry.due = Some(Instant::now()),
            _ => {
                let once = Entry { repeats: false, ..self.new_entry(config, certificate)? };
                known.insert(Arc::clone(&certificate.pem), Ok(once));
            }
        }
        self.changed.notify_one();
        Ok(())
    }

    /// Stores a CA certificate, for certificates that come without their issuer.
    pub(crate) fn add_issuer(&self, pem: Pem) {
        lock(&self.issuers).insert(pem);
    }

    /// The certificates whose responses are renewed, the next one first.
    pub(crate) fn updates(&self, config: &Config) -> Vec<Update> {
        let update = |it: &Entry| {
            let (own, issuer) = it.query.parsed()?;
            let left = it.due.map(|due| due.saturating_duration_since(Instant::now()));
            let next = now().saturating_add_unsigned(left.unwrap_or_default().as_secs());
            let path = it.query.path.clone();
            Some(Update { id: x509::ocsp::id(&own, &issuer), path, next, stats: it.stats })
        };
        let known = lock(&self.known);
        // The entries may not reflect the latest command yet.
        let wanted = ocsp::certificates(config).filter(|it| is_wanted(&config.global.tls.ocsp, it));
        let wanted: BTreeMap<_, _> = wanted.map(|it| (&it.pem, it)).collect();
        let added = wanted.iter().filter(|(pem, _)| !known.contains_key(**pem));
        let added: Vec<_> = added.filter_map(|(_, it)| self.new_entry(config, it).ok()).collect();
        let present = wanted.keys().filter_map(|pem| known.get(*pem)?.as_ref().ok());
        let repeated = present.chain(&added);
        let mut all: Vec<_> = repeated.filter_map(update).collect();
        all.arrange_by_key(|it| it.next);
        all
    }

    /// Updates the entries to match the certificates of a configuration.
    fn reconcile(&self, config: &Config) {
        let mut known = lock(&self.known);
        let mut before = std::mem::take(&mut *known);
        let all = ocsp::certificates(config);
        for it in all.filter(|it| is_wanted(&config.global.tls.ocsp, it)) {
            known.entry(Arc::clone(&it.pem)).or_insert_with(|| match before.remove(&it.pem) {
                Some(Ok(entry)) if entry.repeats => Ok(entry),
                Some(Err(MissingInput::Responder)) => Err(MissingInput::Responder),
                // The issuer may have been added meanwhile.
                old => self.new_entry(config, it).inspect_err(|missing| {
                    if *missing == MissingInput::Issuer && old.is_none() {
                        log::warn!("ocsp-update: {}: {missing}", it.path.display());
                    }
                }),
            });
        }
        known.extend(before.into_iter().filter(|(_, it)| it.as_ref().is_ok_and(|it| !it.repeats)));
    }

    /// Resets the backoff after failures: the reload may have fixed their cause.
    fn reset_backoff(&self) {
        for it in lock(&self.known).values_mut().flatten().filter(|it| it.consecutive_failures > 0)
        {
            (it.due, it.consecutive_failures) = (it.due.map(|_| Instant::now()), 0);
        }
    }

    /// Shortens the backoff if the machine has gained an address since the failure, which may have brought a route to
    /// the responder. Returns when to poll again.
    fn follow_addresses(&self, gains: u64) -> Option<Instant> {
        let (now, mut next_poll) = (Instant::now(), None);
        for it in lock(&self.known).values_mut().flatten().filter(|it| it.consecutive_failures > 0)
        {
            if it.gains == gains {
                next_poll = Some(now + POLL_INTERVAL);
            } else {
                it.due = it.due.map(|due| due.min(now + ADDRESS_SETTLE_TIME));
            }
        }
        next_poll
    }

    /// Creates an entry that is due at once.
    fn new_entry(&self, config: &Config, certificate: &Certificate) -> Result<Entry, MissingInput> {
        let chain = tls::certificates(&certificate.pem).unwrap_or_default();
        let (own, others) = chain.split_first().ok_or(MissingInput::Responder)?;
        let parsed = x509::Certificate::parse(own).ok_or(MissingInput::Responder)?;
        let url = x509::ocsp::responder(&parsed).ok_or(MissingInput::Responder)?.to_owned();
        let named = |der| x509::Certificate::parse(der).filter(|it| parsed.names_issuer(it));
        let in_chain = others.iter().find(|der| named(der).is_some()).map(|der| der.to_vec());
        let elsewhere = || {
            let brought = lock(&self.issuers);
            let files = config.global.tls.ocsp.issuers.iter().chain(&*brought);
            let all = files.filter_map(|pem| tls::certificates(pem).ok()).flatten();
            // These issuers are not tied to this certificate, and CAs may share a name, so verify the signature.
            all.map(|der| der.to_vec()).find(|der| {
                x509::Certificate::parse(der)
                    .is_some_and(|it| parsed.names_issuer(&it) && tls::has_signed(&it, own))
            })
        };
        let pair = [own.to_vec(), in_chain.or_else(elsewhere).ok_or(MissingInput::Issuer)?];
        Ok(Entry {
            query: Arc::new(OcspQuery { path: certificate.path.clone(), url, pair }),
            repeats: true,
            due: Some(Instant::now()),
            consecutive_failures: 0,
            retried: 0,
            gains: 0,
            response: None,
            stats: UpdateStats::default(),
        })
    }

    /// Starts the due queries, within the concurrency limits. Returns when the next one is due.
    fn start_due_queries(
        &self,
        config: &Arc<Config>,
        gains: u64,
        queries: &mut JoinSet<(Pem, io::Result<Vec<u8>>)>,
    ) -> Option<Instant> {
        let (mut known, now) = (lock(&self.known), Instant::now());
        let mut open = BTreeMap::<String, usize>::new();
        for it in known.values().flatten().filter(|it| it.due.is_none()) {
            *open.entry(it.query.responder().to_owned()).or_default() += 1;
        }
        let entries = known.iter_mut().filter_map(|(pem, it)| Some((pem, it.as_mut().ok()?)));
        let mut overdue: Vec<_> =
            entries.filter(|(_, it)| it.due.is_some_and(|due| due <= now)).collect();
        overdue.arrange_by_key(|(_, it)| it.due);
        for (pem, it) in overdue {
            if queries.len() >= MAX_REQUESTS {
                return None;
            }
            let open = open.entry(it.query.responder().to_owned()).or_default();
            if *open < MAX_REQUESTS_PER_RESPONDER {
                (it.due, it.gains, *open) = (None, gains, *open + 1);
                let (pem, query, config) =
                    (Arc::clone(pem), Arc::clone(&it.query), Arc::clone(config));
                queries.spawn_local(async move { (pem, query.send(&config).await) });
            }
        }
        // Overdue entries wait for a running query to end.
        known.values().flatten().filter_map(|it| it.due).filter(|due| *due > now).min()
    }

    /// Handles the result of a query. Returns HAProxy's log line for the update, unless the query is retried.
    fn handle_result(
        &self,
        generation: &Generation,
        pem: &[u8],
        result: io::Result<Vec<u8>>,
    ) -> Option<String> {
        let (mut known, global) = (lock(&self.known), &generation.config.global);
        let entry = known.get_mut(pem)?.as_mut().ok()?;
        if result.as_ref().is_err_and(is_refused_or_closed)
            && entry.retried < global.http_client_retries.unwrap_or(RETRIES.0)
        {
            entry.retried += 1;
            entry.due = Some(Instant::now() + RETRIES.1);
            return None;
        }
        entry.retried = 0;
        let result = entry.handle_result(result, &global.tls.ocsp);
        let (query, UpdateStats { last, successes, failures, .. }) =
            (Arc::clone(&entry.query), entry.stats);
        drop(known);
        let (path, (code, status)) = (query.path.display(), last.status());
        if let Err(why) = result {
            let text = format!("ocsp-update: {path}: no response from {}: {why}", query.url);
            log::warn!("{text}");
            generation.logger().process_event(global, level::WARNING, &text);
        }
        Some(format!("<OCSP-UPDATE> {path} {code} \"{status}\" {failures} {successes}"))
    }

    /// Installs new responses in the active certificates.
    fn staple(&self, running: &dyn Running) {
        let generation = running.generation();
        let has_updates =
            ocsp::certificates(&generation.config).any(|it| self.newer_response(it).is_some());
        let mut change = |config: &mut Config| {
            ocsp::replace_each(config, |it| self.newer_response(it).map(Some));
        };
        if has_updates
            && let Err(error) = running.modify_config(&mut change)
            && !generation.process.stopping.load(Ordering::Relaxed)
        {
            log::warn!("ocsp-update: new responses cannot be used: {error}");
        }
        let is_done = |it: &Entry| !it.repeats && it.stats.last != Outcome::Pending;
        lock(&self.known).retain(|_, it| !it.as_ref().is_ok_and(is_done));
    }

    /// The fetched response, if the certificate lacks it and does not staple a later one from an operator.
    fn newer_response(&self, certificate: &Certificate) -> Option<Arc<[u8]>> {
        let new = lock(&self.known).get(&certificate.pem)?.as_ref().ok()?.response.clone()?;
        let is_behind = |old: &Arc<[u8]>| {
            *old != new
                && (this_update(old) <= this_update(&new) || !ocsp::is_usable_for(old, certificate))
        };
        certificate.ocsp_response.as_ref().is_none_or(is_behind).then_some(new)
    }
}

impl Entry {
    /// Stores a good response, and schedules the next query.
    fn handle_result(
        &mut self,
        result: io::Result<Vec<u8>>,
        settings: &OcspUpdate,
    ) -> io::Result<()> {
        let failure = if result.is_ok() { Outcome::Invalid } else { Outcome::NoResponse };
        let validated = result.and_then(|der| {
            let left = self.query.validate(&der).map_err(io::Error::other)?;
            // A cache or an attacker may replay a response from before a revocation.
            if let Some(kept) = &self.response
                && this_update(kept) > this_update(&der)
                && let Ok(left) = self.query.validate(kept)
            {
                return Ok(left);
            }
            self.response = Some(der.into());
            Ok(left)
        });
        let stats = &mut self.stats;
        let pause = match &validated {
            Ok(left) => {
                (stats.last, stats.time, self.consecutive_failures) =
                    (Outcome::Good, Some(now()), 0);
                stats.successes += 1;
                // Leave half of the validity for retries.
                (*left / 2).max(settings.min_delay.unwrap_or(DEFAULT_DELAYS.0))
            }
            Err(_) => {
                (stats.last, self.consecutive_failures) =
                    (failure, self.consecutive_failures.saturating_add(1));
                stats.failures += 1;
                INITIAL_BACKOFF.saturating_mul(2_u32.saturating_pow(self.consecutive_failures - 1))
            }
        };
        let pause = pause.min(settings.max_delay.unwrap_or(DEFAULT_DELAYS.1));
        self.due = self.repeats.then(|| Instant::now() + pause);
        validated.map(drop)
    }
}

impl OcspQuery {
    /// The host in its URL.
    fn responder(&self) -> &str {
        self.url.split(['/', '?']).nth(2).unwrap_or_default()
    }

    fn parsed(&self) -> Option<(x509::Certificate<'_>, x509::Certificate<'_>)> {
        x509::Certificate::parse(&self.pair[0]).zip(x509::Certificate::parse(&self.pair[1]))
    }

    /// The remaining validity of a response, or why it must not be stapled. It arrived over plain HTTP.
    fn validate(&self, der: &[u8]) -> Result<Duration, &'static str> {
        let parsed = self.parsed().zip(Response::parse(der));
        let ((own, issuer), response) =
            parsed.ok_or("the responder refused the request or sent an invalid response")?;
        if !response.is_for(&own) || sha1(issuer.key_bits) != response.key_hash {
            return Err("the response is for another certificate");
        }
        if !tls::has_signed_response(&issuer, &response, rustls::pki_types::UnixTime::now()) {
            return Err("the response is not signed by the issuer or its responder");
        }
        let now = now();
        let validity = response.staple_period().filter(|validity| validity.contains(&now));
        let validity = validity.ok_or("the response has expired or is not valid yet")?;
        Ok(Duration::from_secs(validity.end.abs_diff(now)))
    }

    async fn send(&self, config: &Config) -> io::Result<Vec<u8>> {
        timeout(REQUEST_TIMEOUT, self.exchange(config)).await?
    }

    async fn exchange(&self, config: &Config) -> io::Result<Vec<u8>> {
        let url = Url::parse(&self.url).ok_or(io::ErrorKind::InvalidInput)?;
        let (own, issuer) = self.parsed().ok_or(io::ErrorKind::InvalidInput)?;
        let (addresses, target) = match config.global.tls.ocsp.proxy {
            Some(proxy) => (vec![proxy], &*self.url),
            None => {
                let resolvers = config.http_client_resolvers();
                let ipv4_first = config.global.http_client_prefer_ipv4;
                (
                    dns::look_up_anywhere(
                        Requester::Service,
                        resolvers,
                        ipv4_first,
                        &url.host,
                        url.port,
                    )
                    .await,
                    url.target.as_str(),
                )
            }
        };
        let mut connection = Err(io::Error::other("cannot resolve the responder's name"));
        for address in addresses {
            let connected = timeout(CONNECT_TIMEOUT, sys::blocking::connect([address])).await;
            connection = connected.unwrap_or_else(|late| Err(late.into()));
            if connection.is_ok() {
                break;
            }
        }
        let body = x509::ocsp::request(&own, &issuer);
        let mut head = Head::request(b"POST", target.as_bytes(), Version::Http11);
        head.add(b"host", url.authority.as_bytes());
        head.add(b"content-type", b"application/ocsp-request");
        head.add(b"content-length", body.len().to_string().as_bytes());
        head.add(b"connection", b"close");
        let mut out = Vec::new();
        h1::write_head(&head, &mut out);
        out.extend(body);
        let mut side = Side::new(Transport::Plain(Socket::from(connection?)));
        side.transport.send(&out).await?;
        let (head, body) = fetch::read_response(&mut side, b"POST", MAX_RESPONSE_LEN, None).await?;
        match head.status() {
            200 => Ok(body),
            status => Err(io::Error::other(format!("status {status}"))),
        }
    }
}
