//! `ocsp-update`: asks authorities what they say of their certificates, again and again, for clients to get it in the
//! handshake.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::model::global::OcspUpdate;
use http::{Head, Version, h1};
use sample::{ocsp, x509};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::client::Url;
use super::now;
use crate::api::{self, Running};
use crate::flow::Side;
use crate::health::names;
use crate::log::level;
use crate::state::World;
use crate::stream::{Socket, Stream};
use crate::{ask, tls};

/// Questions at a time.
const MOST: usize = 32;
/// How long a question may take with its answer.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long one of a responder's addresses may take to accept a connection.
const CONNECTING: Duration = Duration::from_secs(5);
/// The longest answer: it has to fit into a handshake.
const LARGEST: usize = 1 << 15;
/// `ocsp-update.mindelay` and `ocsp-update.maxdelay`, where the file has none.
const DELAYS: (Duration, Duration) = (Duration::from_secs(300), Duration::from_secs(3600));
/// The pause after a first failure. It doubles with each further one.
const AGAIN: Duration = Duration::from_secs(60);

/// What is asked about one certificate, and whom.
struct Question {
    path: PathBuf,
    url: String,
    /// The certificate and that of its issuer: DER.
    pair: [Vec<u8>; 2],
}

/// A certificate that is looked after.
struct Tended {
    question: Rc<Question>,
    due: Instant,
    failures: u32,
    /// The last good answer. It outlasts a reload, which finds an older one on the disk or none.
    response: Option<Arc<[u8]>>,
}

/// By the contents of their files. `None`: nobody can be asked.
type Known = BTreeMap<Arc<[u8]>, Option<Tended>>;

/// The certificates whose responses are to be renewed.
pub(crate) fn wanted(config: &Config) -> impl Iterator<Item = &Certificate> {
    let global = &config.global.tls.ocsp;
    let is_wanted = |it: &&Certificate| !global.disabled && it.ocsp_update.unwrap_or(global.usual);
    api::ocsp::certificates(config).filter(is_wanted)
}

/// Looks after them as long as the task lives. `changed`: there is another configuration.
pub(super) async fn tend(running: Arc<dyn Running>, changed: Rc<Notify>) {
    let mut known = Known::new();
    loop {
        let world = running.world();
        let mut before = std::mem::take(&mut known);
        for it in wanted(&world.config) {
            let tended = || before.remove(&it.pem).unwrap_or_else(|| Tended::new(it));
            known.entry(Arc::clone(&it.pem)).or_insert_with(tended);
        }
        staple(&*running, &world, &known);
        let due = known.values().flatten().map(|it| it.due).min();
        if due.is_some_and(|due| due <= Instant::now()) {
            renew(&world, &mut known).await;
            continue;
        }
        drop((world, before));
        // Both mean that everything is looked at again.
        let _ = timeout_at(due.unwrap_or(Instant::now() + DELAYS.1), changed.notified()).await;
    }
}

/// Gives certificates the answers that they do not have, unless an operator has brought later ones.
fn staple(running: &dyn Running, world: &World, known: &Known) {
    let since = |der: &[u8]| x509::seconds(ocsp::Response::parse(der)?.since);
    let news = |it: &Certificate| {
        let new = known.get(&it.pem)?.as_ref()?.response.as_ref()?;
        let is_behind = |old: &Arc<[u8]>| {
            old != new && (since(old) <= since(new) || !api::ocsp::is_for(old, it))
        };
        it.response.as_ref().is_none_or(is_behind).then(|| Arc::clone(new))
    };
    if !wanted(&world.config).any(|it| news(it).is_some()) {
        return;
    }
    if let Err(error) =
        running.amend(&mut |config| api::ocsp::amend(config, |it| news(it).map(Some)))
    {
        log::warn!("ocsp-update: new responses cannot be used: {error}");
    }
}

/// Asks about some of those that are due.
async fn renew(world: &Arc<World>, known: &mut Known) {
    let mut questions = JoinSet::new();
    let all = known.iter().filter_map(|(pem, it)| Some((pem, it.as_ref()?)));
    for (pem, it) in all.filter(|(_, it)| it.due <= Instant::now()).take(MOST) {
        let (pem, question, config) =
            (Arc::clone(pem), Rc::clone(&it.question), Arc::clone(&world.config));
        questions.spawn_local(async move { (pem, question.ask(&config).await) });
    }
    let global = &world.config.global;
    for (pem, answer) in questions.join_all().await {
        let Some(Some(tended)) = known.get_mut(&pem) else { continue };
        let Err(why) = tended.note(answer, &global.tls.ocsp) else { continue };
        let Question { path, url, .. } = &*tended.question;
        let text = format!("ocsp-update: {}: no response from {url}: {why}", path.display());
        log::warn!("{text}");
        world.logger().process_event(global, level::WARNING, &text);
    }
}

impl Tended {
    /// `None`: the certificate names no responder, or its file lacks the issuer.
    fn new(certificate: &Certificate) -> Option<Self> {
        let chain = tls::certificates(&certificate.pem).ok()?;
        let (own, others) = chain.split_first()?;
        let parsed = x509::Certificate::parse(own)?;
        let (path, url) = (certificate.path.clone(), ocsp::responder(&parsed)?.to_owned());
        let is_issuer =
            |der: &[u8]| x509::Certificate::parse(der).is_some_and(|it| parsed.names_issuer(&it));
        let Some(issuer) = others.iter().find(|der| is_issuer(der)) else {
            log::warn!("ocsp-update: {}: the file lacks the issuer's certificate", path.display());
            return None;
        };
        let question = Rc::new(Question { path, url, pair: [own.to_vec(), issuer.to_vec()] });
        Some(Self { question, due: Instant::now(), failures: 0, response: None })
    }

    /// Keeps a good answer, and decides when to ask again.
    fn note(&mut self, answer: io::Result<Vec<u8>>, settings: &OcspUpdate) -> io::Result<()> {
        let judged = answer.and_then(|der| {
            let left = self.question.judge(&der).map_err(io::Error::other)?;
            self.response = Some(der.into());
            Ok(left)
        });
        self.failures = if judged.is_ok() { 0 } else { self.failures.saturating_add(1) };
        let pause = match &judged {
            // The other half is for failures.
            Ok(left) => (*left / 2).max(settings.least_delay.unwrap_or(DELAYS.0)),
            Err(_) => AGAIN.saturating_mul(2_u32.saturating_pow(self.failures - 1)),
        };
        self.due = Instant::now() + pause.min(settings.most_delay.unwrap_or(DELAYS.1));
        judged.map(drop)
    }
}

impl Question {
    fn parsed(&self) -> Option<(x509::Certificate<'_>, x509::Certificate<'_>)> {
        x509::Certificate::parse(&self.pair[0]).zip(x509::Certificate::parse(&self.pair[1]))
    }

    /// How long an answer counts, or why clients must not get it. It came in clear text.
    fn judge(&self, der: &[u8]) -> Result<Duration, &'static str> {
        let parsed = self.parsed().zip(ocsp::Response::parse(der));
        let ((own, issuer), response) = parsed.ok_or("it refuses, or its answer cannot be read")?;
        if !response.is_for(&own) {
            return Err("its answer is for another certificate");
        }
        if !tls::has_answered(&issuer, &response) {
            return Err("its answer is not signed for the issuer");
        }
        let now = now();
        let counts = response.counts().filter(|counts| counts.contains(&now));
        let counts = counts.ok_or("its answer does not count at this time")?;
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
                let resolvers = config.resolvers.iter().find(|it| it.name == "default");
                (names::look_up_anywhere(resolvers, url.host, url.port).await, url.target)
            }
        };
        let mut reached = Err(io::Error::other("its name has no address"));
        for address in addresses {
            let connected = timeout(CONNECTING, TcpStream::connect(address)).await;
            reached = connected.unwrap_or_else(|late| Err(late.into()));
            if reached.is_ok() {
                break;
            }
        }
        let body = ocsp::request(&own, &issuer);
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
        let (head, body) = ask::answer(&mut side, b"POST", LARGEST).await?;
        match head.status() {
            200 => Ok(body),
            status => Err(io::Error::other(format!("status {status}"))),
        }
    }
}
