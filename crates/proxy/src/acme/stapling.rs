//! `ocsp-update`: periodically fetches OCSP responses, to staple them in handshakes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::model::global::OcspUpdate;
use http::{Head, Version, h1};
use proxy_core::state::World;
use proxy_core::state::log::level;
use proxy_core::upstream::fetch;
use proxy_io::hosts::Asker;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use proxy_transport::side::Side;
use proxy_transport::tls;
use proxy_transport::transport::Stream;
use sample::sha1;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use x509::ocsp::Response;

use super::addresses::{Addresses, LOOK};
use super::client::Url;
use super::now;
use crate::certificates::ocsp;
use crate::dns;
use crate::running::Running;

/// Maximum concurrent requests.
const MOST: usize = 256;
/// Maximum concurrent requests to one responder, so that an unresponsive one leaves room for the others.
const MOST_OF_ONE: usize = 32;
/// The timeout for a request and its response.
const PATIENCE: Duration = Duration::from_secs(30);
/// The connect timeout for each of a responder's addresses.
const CONNECTING: Duration = Duration::from_secs(5);
/// The maximum response size. It has to fit into a handshake.
const LARGEST: usize = 1 << 15;
/// The defaults of `ocsp-update.mindelay` and `ocsp-update.maxdelay`.
const DELAYS: (Duration, Duration) = (Duration::from_secs(300), Duration::from_secs(3600));
/// The number of retries (unless `httpclient.retries` is set) and their delay when a responder refuses or closes the
/// connection: it may be restarting. Only then does the update count as failed.
const RETRIES: (u32, Duration) = (3, Duration::from_secs(1));
/// The pause after a first failure. It doubles with each further one.
const AGAIN: Duration = Duration::from_secs(60);
/// How long a new address and its routes may take to become usable.
const SETTLED: Duration = Duration::from_secs(2);
/// Each change rebuilds the settings of all certificates. So responses are batched for this multiple of the last
/// rebuild's duration, up to this limit.
const GATHERING: (u32, Duration) = (20, Duration::from_secs(2));

/// The OCSP state of the process's certificates. It survives reloads.
#[derive(Debug, Default)]
pub(crate) struct Stapling {
    /// The certificates, by file content.
    known: Mutex<BTreeMap<Pem, Result<Tended, Lack>>>,
    /// CA certificates added through the runtime API.
    issuers: Mutex<BTreeSet<Pem>>,
    /// Notified on a new generation or a command.
    pub(super) changed: Notify,
}

type Pem = Arc<[u8]>;

/// The OCSP query for one certificate, and its responder.
#[derive(Debug)]
struct Question {
    path: PathBuf,
    url: String,
    /// The certificate and that of its issuer: DER.
    pair: [Vec<u8>; 2],
}

/// The update state of one certificate.
#[derive(Debug)]
struct Tended {
    question: Arc<Question>,
    /// Whether it is updated periodically, rather than once by a command.
    repeats: bool,
    /// The next query. `None`: one is in flight, or none is planned.
    due: Option<Instant>,
    /// Failures since the last good response.
    misses: u32,
    /// How many of the [`RETRIES`] the current query has used.
    retried: u32,
    /// [`Addresses::gains`] when the last query started. An address gained later may have come too late for it.
    gains: u64,
    /// The newest good response. A reload finds an older one on disk, or none.
    response: Option<Arc<[u8]>>,
    record: Record,
}

/// The update statistics of a certificate.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Record {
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
    Open,
    Good,
    Unanswered,
    Unfit,
}

/// One line of `show ssl ocsp-updates`.
pub(crate) struct Update {
    /// See [`ocsp::id`].
    pub(crate) id: Vec<u8>,
    pub(crate) path: PathBuf,
    /// The Unix time of the next update.
    pub(crate) next: i64,
    pub(crate) record: Record,
}

/// Why no OCSP query can be made for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lack {
    #[error("the certificate has no OCSP responder URL with 'http://'")]
    Responder,
    #[error("the issuer certificate is neither in this file nor in its '.issuer' file")]
    Issuer,
}

/// Whether any certificate's response is updated periodically, or can be by a command.
pub(crate) fn is_needed(config: &Config) -> bool {
    ocsp::certificates(config).any(|it| may_be_ordered(config, it))
}

/// Whether `update ssl ocsp-response` accepts this certificate.
pub(crate) fn may_be_ordered(config: &Config, certificate: &Certificate) -> bool {
    certificate.response.is_some() || is_wanted(&config.global.tls.ocsp, certificate)
}

/// Whether the certificate's response is updated periodically.
fn is_wanted(settings: &OcspUpdate, certificate: &Certificate) -> bool {
    !settings.disabled && certificate.ocsp_update.unwrap_or(settings.usual)
}

/// The `thisUpdate` of a response, as Unix time.
fn since(der: &[u8]) -> Option<i64> {
    x509::seconds(Response::parse(der)?.since)
}

/// Whether the responder has refused the connection, or closed it too early.
fn is_turned_away(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset | UnexpectedEof)
}

/// Updates OCSP responses as long as the task lives. A slow responder does not delay the others.
pub(super) async fn tend(running: Arc<dyn Running>) {
    let process = Arc::clone(&running.world().process);
    let all = process.extension::<Stapling>();
    let mut questions = JoinSet::new();
    let (mut has_news, mut gathered) = (false, Instant::now());
    let mut loaded = running.world().loaded;
    let mut addresses = Addresses::default();
    loop {
        let gains = addresses.gains();
        let look = all.follow_addresses(gains);
        let due = all.ask(&running.world().config, gains, &mut questions);
        let wake = due.into_iter().chain(look).chain(has_news.then_some(gathered)).min();
        tokio::select! {
            () = all.changed.notified() => {
                let world = running.world();
                all.arrange(&world.config);
                if std::mem::replace(&mut loaded, world.loaded) != world.loaded {
                    all.forget_failures();
                }
                has_news = true;
            }
            Some(Ok((pem, answer))) = questions.join_next() => {
                all.note(&running.world(), &pem, answer);
                has_news = true;
            }
            () = sleep_until(wake.unwrap_or(Instant::now() + DELAYS.1)) => {}
        }
        let began = Instant::now();
        if has_news && gathered <= began {
            all.staple(&*running);
            has_news = false;
            gathered = Instant::now() + (began.elapsed() * GATHERING.0).min(GATHERING.1);
        }
    }
}

impl Stapling {
    /// Adds the known responses to a reloaded configuration, so that no client misses one in between.
    pub(crate) fn pass_on(&self, config: &mut Config) {
        let settings = config.global.tls.ocsp.clone();
        ocsp::amend(config, |it| is_wanted(&settings, it).then(|| self.news(it))?.map(Some));
    }

    /// `update ssl ocsp-response`: queries the responder now.
    ///
    /// # Errors
    /// The responder URL or the issuer is missing.
    pub(crate) fn order(&self, config: &Config, certificate: &Certificate) -> Result<(), Lack> {
        let mut known = lock(&self.known);
        match known.get_mut(&certificate.pem) {
            Some(Ok(tended)) if tended.repeats => tended.due = Some(Instant::now()),
            _ => {
                let once = Tended { repeats: false, ..self.begin(config, certificate)? };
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
    pub(crate) fn updates(&self) -> Vec<Update> {
        let update = |it: &Tended| {
            let (own, issuer) = it.question.parsed()?;
            let left = it.due.map(|due| due.saturating_duration_since(Instant::now()));
            let next = now().saturating_add_unsigned(left.unwrap_or_default().as_secs());
            let path = it.question.path.clone();
            Some(Update { id: x509::ocsp::id(&own, &issuer), path, next, record: it.record })
        };
        let known = lock(&self.known);
        let repeated = known.values().flatten().filter(|it| it.repeats);
        let mut all: Vec<_> = repeated.filter_map(update).collect();
        all.sort_by_key(|it| it.next);
        all
    }

    /// Updates the entries to match the certificates of a configuration.
    fn arrange(&self, config: &Config) {
        let mut known = lock(&self.known);
        let mut before = std::mem::take(&mut *known);
        let all = ocsp::certificates(config);
        for it in all.filter(|it| is_wanted(&config.global.tls.ocsp, it)) {
            known.entry(Arc::clone(&it.pem)).or_insert_with(|| match before.remove(&it.pem) {
                Some(Ok(tended)) if tended.repeats => Ok(tended),
                Some(Err(Lack::Responder)) => Err(Lack::Responder),
                // The issuer may have come meanwhile.
                old => self.begin(config, it).inspect_err(|lack| {
                    if *lack == Lack::Issuer && old.is_none() {
                        log::warn!("ocsp-update: {}: {lack}", it.path.display());
                    }
                }),
            });
        }
        known.extend(before.into_iter().filter(|(_, it)| it.as_ref().is_ok_and(|it| !it.repeats)));
    }

    /// Resets the backoff after failures: the reload may have fixed their cause.
    fn forget_failures(&self) {
        for it in lock(&self.known).values_mut().flatten().filter(|it| it.misses > 0) {
            (it.due, it.misses) = (it.due.map(|_| Instant::now()), 0);
        }
    }

    /// Shortens the backoff if the machine has gained an address since the failure, which may have brought a route to
    /// the responder. Returns when to poll again.
    fn follow_addresses(&self, gains: u64) -> Option<Instant> {
        let (now, mut look) = (Instant::now(), None);
        for it in lock(&self.known).values_mut().flatten().filter(|it| it.misses > 0) {
            if it.gains == gains {
                look = Some(now + LOOK);
            } else {
                it.due = it.due.map(|due| due.min(now + SETTLED));
            }
        }
        look
    }

    /// Creates an entry that is due at once.
    fn begin(&self, config: &Config, certificate: &Certificate) -> Result<Tended, Lack> {
        let chain = tls::certificates(&certificate.pem).unwrap_or_default();
        let (own, others) = chain.split_first().ok_or(Lack::Responder)?;
        let parsed = x509::Certificate::parse(own).ok_or(Lack::Responder)?;
        let url = x509::ocsp::responder(&parsed).ok_or(Lack::Responder)?.to_owned();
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
        let pair = [own.to_vec(), in_chain.or_else(elsewhere).ok_or(Lack::Issuer)?];
        Ok(Tended {
            question: Arc::new(Question { path: certificate.path.clone(), url, pair }),
            repeats: true,
            due: Some(Instant::now()),
            misses: 0,
            retried: 0,
            gains: 0,
            response: None,
            record: Record::default(),
        })
    }

    /// Starts the due queries, within the concurrency limits. Returns when the next one is due.
    fn ask(
        &self,
        config: &Arc<Config>,
        gains: u64,
        questions: &mut JoinSet<(Pem, io::Result<Vec<u8>>)>,
    ) -> Option<Instant> {
        let (mut known, now) = (lock(&self.known), Instant::now());
        let mut open = BTreeMap::<String, usize>::new();
        for it in known.values().flatten().filter(|it| it.due.is_none()) {
            *open.entry(it.question.responder().to_owned()).or_default() += 1;
        }
        for (pem, it) in known.iter_mut().filter_map(|(pem, it)| Some((pem, it.as_mut().ok()?))) {
            if questions.len() >= MOST {
                return None;
            }
            if it.due.is_none_or(|due| due > now) {
                continue;
            }
            let open = open.entry(it.question.responder().to_owned()).or_default();
            if *open < MOST_OF_ONE {
                (it.due, it.gains, *open) = (None, gains, *open + 1);
                let (pem, question, config) =
                    (Arc::clone(pem), Arc::clone(&it.question), Arc::clone(config));
                questions.spawn_local(async move { (pem, question.ask(&config).await) });
            }
        }
        // Overdue entries wait for a running query to end.
        known.values().flatten().filter_map(|it| it.due).filter(|due| *due > now).min()
    }

    /// Handles the result of a query.
    fn note(&self, world: &World, pem: &[u8], answer: io::Result<Vec<u8>>) {
        let (mut known, global) = (lock(&self.known), &world.config.global);
        let Some(Ok(tended)) = known.get_mut(pem) else { return };
        if answer.as_ref().is_err_and(is_turned_away)
            && tended.retried < global.own_retries.unwrap_or(RETRIES.0)
        {
            tended.retried += 1;
            tended.due = Some(Instant::now() + RETRIES.1);
            return;
        }
        tended.retried = 0;
        let Err(why) = tended.note(answer, &global.tls.ocsp) else { return };
        let Question { path, url, .. } = &*tended.question;
        let text = format!("ocsp-update: {}: no response from {url}: {why}", path.display());
        drop(known);
        log::warn!("{text}");
        world.logger().process_event(global, level::WARNING, &text);
    }

    /// Installs new responses in the active certificates.
    fn staple(&self, running: &dyn Running) {
        let world = running.world();
        let has_news = ocsp::certificates(&world.config).any(|it| self.news(it).is_some());
        let mut change = |config: &mut Config| ocsp::amend(config, |it| self.news(it).map(Some));
        if has_news
            && let Err(error) = running.amend(&mut change)
            && !world.process.stopping.load(Ordering::Relaxed)
        {
            log::warn!("ocsp-update: new responses cannot be used: {error}");
        }
        let is_done = |it: &Tended| !it.repeats && it.record.last != Outcome::Open;
        lock(&self.known).retain(|_, it| !it.as_ref().is_ok_and(is_done));
    }

    /// The fetched response, if the certificate lacks it and does not staple a later one from an operator.
    fn news(&self, certificate: &Certificate) -> Option<Arc<[u8]>> {
        let new = lock(&self.known).get(&certificate.pem)?.as_ref().ok()?.response.clone()?;
        let is_behind = |old: &Arc<[u8]>| {
            *old != new && (since(old) <= since(&new) || !ocsp::serves(old, certificate))
        };
        certificate.response.as_ref().is_none_or(is_behind).then_some(new)
    }
}

impl Tended {
    /// Stores a good response, and schedules the next query.
    fn note(&mut self, answer: io::Result<Vec<u8>>, settings: &OcspUpdate) -> io::Result<()> {
        let failure = if answer.is_ok() { Outcome::Unfit } else { Outcome::Unanswered };
        let judged = answer.and_then(|der| {
            let left = self.question.judge(&der).map_err(io::Error::other)?;
            // A cache or an attacker may replay a response from before a revocation.
            if let Some(kept) = &self.response
                && since(kept) > since(&der)
                && let Ok(left) = self.question.judge(kept)
            {
                return Ok(left);
            }
            self.response = Some(der.into());
            Ok(left)
        });
        let record = &mut self.record;
        let pause = match &judged {
            Ok(left) => {
                (record.last, record.time, self.misses) = (Outcome::Good, Some(now()), 0);
                record.successes += 1;
                // Leave half of the validity for retries.
                (*left / 2).max(settings.least_delay.unwrap_or(DELAYS.0))
            }
            Err(_) => {
                (record.last, self.misses) = (failure, self.misses.saturating_add(1));
                record.failures += 1;
                AGAIN.saturating_mul(2_u32.saturating_pow(self.misses - 1))
            }
        };
        let pause = pause.min(settings.most_delay.unwrap_or(DELAYS.1));
        self.due = self.repeats.then(|| Instant::now() + pause);
        judged.map(drop)
    }
}

impl Question {
    /// The host in its URL.
    fn responder(&self) -> &str {
        self.url.split(['/', '?']).nth(2).unwrap_or_default()
    }

    fn parsed(&self) -> Option<(x509::Certificate<'_>, x509::Certificate<'_>)> {
        x509::Certificate::parse(&self.pair[0]).zip(x509::Certificate::parse(&self.pair[1]))
    }

    /// The remaining validity of a response, or why it must not be stapled. It arrived over plain HTTP.
    fn judge(&self, der: &[u8]) -> Result<Duration, &'static str> {
        let parsed = self.parsed().zip(Response::parse(der));
        let ((own, issuer), response) =
            parsed.ok_or("the responder refused the request or sent an invalid response")?;
        if !response.is_for(&own) || sha1(issuer.key_bits) != response.key_hash {
            return Err("the response is for another certificate");
        }
        if !tls::has_answered(&issuer, &response, rustls::pki_types::UnixTime::now()) {
            return Err("the response is not signed by the issuer or its responder");
        }
        let now = now();
        let counts = response.counts().filter(|counts| counts.contains(&now));
        let counts = counts.ok_or("the response has expired or is not valid yet")?;
        Ok(Duration::from_secs(counts.end.abs_diff(now)))
    }

    async fn ask(&self, config: &Config) -> io::Result<Vec<u8>> {
        timeout(PATIENCE, self.exchange(config)).await?
    }

    async fn exchange(&self, config: &Config) -> io::Result<Vec<u8>> {
        let url = Url::parse(&self.url).ok_or(io::ErrorKind::InvalidInput)?;
        let (own, issuer) = self.parsed().ok_or(io::ErrorKind::InvalidInput)?;
        let (addresses, target) = match config.global.tls.ocsp.proxy {
            Some(proxy) => (vec![proxy], &*self.url),
            None => {
                let resolvers = config.resolvers_of_own_requests();
                let ipv4_first = config.global.own_ipv4_first;
                (
                    dns::look_up_anywhere(
                        Asker::Service,
                        resolvers,
                        ipv4_first,
                        url.host,
                        url.port,
                    )
                    .await,
                    url.target.as_str(),
                )
            }
        };
        let mut reached = Err(io::Error::other("cannot resolve the responder's name"));
        for address in addresses {
            let connected = timeout(CONNECTING, sys::blocking::connect([address])).await;
            reached = connected.unwrap_or_else(|late| Err(late.into()));
            if reached.is_ok() {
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
        let mut side = Side::new(Stream::Plain(Socket::from(reached?)));
        side.stream.send(&out).await?;
        let (head, body) = fetch::answer(&mut side, b"POST", LARGEST, None).await?;
        match head.status() {
            200 => Ok(body),
            status => Err(io::Error::other(format!("status {status}"))),
        }
    }
}
