//! The course of one certificate: when it is due, what is asked, where the answer goes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use acme::{Action, Challenge, ChallengeKind, Failure, Key, Order, Plan};
use haproxy_cfg::model::acme::Authority;
use status::Severity;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::addresses::{Addresses, LOOK};
use super::client::Client;
use super::managed::{ManagedCertificate, ORIGIN};
use super::{Keeper, challenges, now};
use crate::api::{Running, pem_files};
use crate::events::event;
use crate::health::names;
use crate::log::level;
use crate::state::lock;
use crate::tls;

/// Orders at a time.
const MOST: usize = 4;
/// At least this often we look at the clock, which may have been set.
const LONGEST: i64 = 3600;
/// When a file is tried again that could not be written.
const AGAIN: i64 = 600;
/// How long somebody may take to put records into a domain: the authority forgets the order then.
const BY_HAND: Duration = Duration::from_secs(24 * 3600);

/// What all certificates share.
pub(super) struct Renewer {
    running: Arc<dyn Running>,
    keeper: Option<Arc<dyn Keeper>>,
    places: Semaphore,
    /// Keys of accounts that we have made, by their files.
    accounts: RefCell<BTreeMap<PathBuf, Arc<Key>>>,
    addresses: RefCell<Addresses>,
}

/// Looks after a certificate as long as the task lives.
pub(super) async fn tend(certificate: Arc<ManagedCertificate>, renewer: Rc<Renewer>) {
    let mut gains = renewer.gains();
    loop {
        renewer.save(&certificate);
        renewer.restore(&certificate);
        let stopped = renewer.running.world().config.global.orders_no_certificates;
        let (due, unsaved, awaits_address) = {
            let mut state = lock(&certificate.state);
            state.schedule.follow_clock(now());
            let due = if stopped && !state.ordered { i64::MAX } else { state.schedule.next() };
            (due, state.unsaved.is_some(), !stopped && state.schedule.awaits_address())
        };
        let left = due.saturating_sub(now());
        if left > 0 {
            let most = if unsaved { AGAIN } else { LONGEST };
            let pause = Duration::from_secs(left.min(most).unsigned_abs());
            let news = async {
                match awaits_address {
                    true => renewer.await_address(&certificate, &mut gains).await,
                    false => certificate.soon.notified().await,
                }
            };
            // Both mean that everything is looked at again.
            let _ = timeout(pause, news).await;
            continue;
        }
        // An address that comes during the attempt may be too late for it.
        gains = renewer.gains();
        renewer.renew(&certificate).await;
    }
}

impl Renewer {
    pub(super) fn new(running: Arc<dyn Running>, keeper: Option<Arc<dyn Keeper>>) -> Self {
        let (places, accounts) = (Semaphore::new(MOST), RefCell::default());
        Self { running, keeper, places, accounts, addresses: RefCell::default() }
    }

    fn gains(&self) -> u64 {
        self.addresses.borrow_mut().gains()
    }

    /// Waits until the certificate may be due earlier, which it also is when the machine has more gains than `seen`.
    async fn await_address(&self, certificate: &ManagedCertificate, seen: &mut u64) {
        while timeout(LOOK, certificate.soon.notified()).await.is_err() {
            let gains = self.gains();
            if std::mem::replace(seen, gains) != gains {
                let schedule = &mut lock(&certificate.state).schedule;
                schedule.follow_clock(now());
                schedule.gained_address(now());
                return;
            }
        }
    }

    fn say(&self, certificate: &ManagedCertificate, level: u8, text: &str) {
        let said = text;
        let text = format!("acme: {}: {text}", lock(&certificate.state).managed.name.display());
        match level {
            level::ERROR | level::WARNING => log::warn!("{text}"),
            _ => log::info!("{text}"),
        }
        let world = self.running.world();
        world.logger().process_event(&world.config.global, level, &text);
        if level == level::ERROR {
            self.tell(certificate, Severity::Warning, "certificate-failed", said);
        }
    }

    /// Adds an event to the journal.
    fn tell(&self, certificate: &ManagedCertificate, severity: Severity, kind: &str, text: &str) {
        let name = lock(&certificate.state).managed.name.display().to_string();
        let events = &self.running.world().process.events;
        events.tell(|| event(severity, Some(&name), kind, text, None));
    }

    /// One attempt, from the first question to the new certificate in service.
    async fn renew(&self, certificate: &Arc<ManagedCertificate>) {
        let (mut order, since) = {
            let mut state = lock(&certificate.state);
            let unfetched = state.unfetched.take();
            unfetched.filter(|(_, since)| state.schedule.keeps_order(*since, now())).unzip()
        };
        // The order may be why somebody steps in.
        let is_last_try = std::mem::take(&mut lock(&certificate.state).ordered) && order.is_some();
        let names = {
            let mut state = lock(&certificate.state);
            state.doing = Some("begins".to_owned());
            let names: Vec<_> = state.managed.subjects.iter().map(ToString::to_string).collect();
            format!("{} of '{}'", names.join(", "), state.managed.authority)
        };
        let does = if order.is_some() { "asks again for the" } else { "orders a" };
        self.say(certificate, level::NOTICE, &format!("{does} certificate for {names}"));
        let made = self.order(certificate, &mut order).await;
        let made = made.and_then(|pem| {
            let fits = tls::check_pair(pem.as_bytes());
            fits.map(|()| pem).map_err(|why| Failure::refused("checks the new certificate", why))
        });
        {
            let mut state = lock(&certificate.state);
            state.doing = None;
            state.records.clear();
            let kept = order.filter(|_| !is_last_try).and_then(Order::resumed);
            state.unfetched = kept.zip(since.or(Some(now())));
        }
        match made {
            Ok(pem) => self.install(certificate, pem),
            Err(failure) => {
                let next = {
                    let mut state = lock(&certificate.state);
                    state.schedule.failed(failure.clone(), now());
                    state.schedule.next() - now()
                };
                let next = match next {
                    0..=120 => format!("{next} s"),
                    121..=7200 => format!("{} min", next / 60),
                    _ => format!("{} h", next / 3600),
                };
                self.say(
                    certificate,
                    level::ERROR,
                    &format!("no certificate: {failure}; next attempt in {next}"),
                );
            }
        }
    }

    fn install(&self, certificate: &ManagedCertificate, pem: String) {
        let until = {
            let mut state = lock(&certificate.state);
            state.renewed(&pem);
            state.schedule.next() - now()
        };
        // The file comes first: a reload between both finds the new one.
        self.save(certificate);
        match pem_files::install(&*self.running, &certificate.file, &pem) {
            Ok(()) => {
                let text =
                    format!("the new certificate serves; it is renewed in {} h", until / 3600);
                self.say(certificate, level::NOTICE, &text);
                self.tell(certificate, Severity::Info, "certificate-renewed", &text);
            }
            Err(error) => {
                let text = format!("the new certificate cannot be used: {error}");
                self.say(certificate, level::ERROR, &text);
            }
        }
    }

    /// Writes a new certificate to the disk, if that has not been done.
    fn save(&self, certificate: &ManagedCertificate) {
        let Some(pem) = lock(&certificate.state).unsaved.clone() else { return };
        match self.keep(&certificate.file, &pem) {
            Ok(()) => lock(&certificate.state).unsaved = None,
            Err(error) => {
                let text =
                    format!("{error}; a restart orders it anew, unless this succeeds before");
                self.say(certificate, level::ERROR, &text);
            }
        }
    }

    /// Puts the newest certificate back into service after a reload, which has found an older one on the disk.
    fn restore(&self, certificate: &ManagedCertificate) {
        let pem = {
            let mut state = lock(&certificate.state);
            let is_displaced = std::mem::take(&mut state.is_displaced);
            is_displaced.then(|| String::from_utf8_lossy(state.pem()).into_owned())
        };
        let Some(pem) = pem else { return };
        if let Err(error) = pem_files::install(&*self.running, &certificate.file, &pem) {
            let text = format!("the new certificate cannot be used: {error}");
            self.say(certificate, level::ERROR, &text);
        }
    }

    fn keep(&self, file: &std::path::Path, pem: &str) -> Result<(), String> {
        let keeper = self.keeper.as_ref().ok_or("nobody may write files")?;
        keeper.keep(file, pem).map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    /// The account's key: that of the file, or a new one.
    fn account(&self, authority: &Authority) -> Result<Arc<Key>, Failure> {
        let failed = |error: String| Failure::refused("opens the account", error);
        let said = |error: acme::key::KeyError| failed(error.to_string());
        if let Some(pem) = &authority.account {
            return Ok(Arc::new(Key::from_pem(pem).map_err(said)?));
        }
        let file = &authority.account_file;
        if let Some(known) = self.accounts.borrow().get(file) {
            return Ok(Arc::clone(known));
        }
        let key = Arc::new(Key::generate(authority.key).map_err(said)?);
        // Without its file the next start would open another account, and so on.
        self.keep(file, &key.to_pem().map_err(said)?).map_err(failed)?;
        log::info!("acme: a new account key for '{}' is in {}", authority.name, file.display());
        self.accounts.borrow_mut().insert(file.clone(), Arc::clone(&key));
        Ok(key)
    }

    /// Goes on with the order, or begins one and leaves it there.
    async fn order(
        &self,
        certificate: &Arc<ManagedCertificate>,
        order: &mut Option<Order>,
    ) -> Result<String, Failure> {
        let world = self.running.world();
        let (managed, before) = {
            let state = lock(&certificate.state);
            (Arc::clone(&state.managed), state.pem().to_vec())
        };
        let failed = |error: String| Failure::refused("begins", error);
        let mut place = self.places.acquire().await.ok();
        let authority = world.config.authorities.iter().find(|it| it.name == managed.authority);
        let authority = authority.ok_or_else(|| failed("its section is gone".to_owned()))?;
        let old = if authority.reuses_key { Key::from_pem(&before).ok() } else { None };
        let key = old.map_or_else(|| Key::generate(authority.key), Ok);
        let client = Client::new(&world.config, Arc::clone(authority)).map_err(failed)?;
        let plan = Plan {
            directory: authority.directory.clone(),
            contact: authority.contact.clone(),
            external: authority.external.clone(),
            challenge: authority.challenge,
            profile: authority.profile.clone(),
            subjects: managed.subjects.clone(),
            account: self.account(authority)?,
            key: Arc::new(key.map_err(|error| failed(error.to_string()))?),
        };
        let order = order.get_or_insert_with(|| Order::new(plan));
        let mut _open = None;
        loop {
            let doing = order.doing();
            lock(&certificate.state).doing = Some(doing.clone());
            match order.action()? {
                Action::Ask(request) => {
                    let answer = client.ask(&request).await;
                    order.answered(&answer.map_err(|error| Failure::temporary(doing, error))?)?;
                }
                Action::Prove(wanted) => {
                    let open = challenges::open(&wanted, authority.map.as_ref());
                    _open = Some(open.map_err(|error| Failure::refused(doing, error))?);
                    if authority.challenge == ChallengeKind::Dns {
                        // That may take a day: others go on.
                        place.take();
                        self.records(certificate, authority, wanted).await?;
                    }
                    order.confirmed();
                }
                Action::Wait(time) => sleep(time).await,
                Action::Done(pem) => return Ok(format!("{ORIGIN}{}\n{pem}", authority.directory)),
            }
        }
    }

    /// `dns-01`: waits until the records are there, as `challenge-ready` says.
    async fn records(
        &self,
        certificate: &ManagedCertificate,
        authority: &Authority,
        wanted: Vec<Challenge>,
    ) -> Result<(), Failure> {
        let failed = |why: String| Failure::refused("waits for records", why);
        for it in &wanted {
            let text = format!("needs the record {} TXT \"{}\"", it.record(), it.text());
            self.say(certificate, level::NOTICE, &text);
        }
        if authority.ready.told {
            let command = format!(
                "'acme challenge_ready {}",
                lock(&certificate.state).managed.name.display()
            );
            let text = format!("waits for {command} domain <domain>' for each of them");
            self.say(certificate, level::NOTICE, &text);
            lock(&certificate.state).records.clone_from(&wanted);
            let told = async {
                while !lock(&certificate.state).records.is_empty() {
                    certificate.told.notified().await;
                }
            };
            let in_time = timeout(BY_HAND, told).await;
            in_time
                .map_err(|_| failed("nobody has said for a day that they are there".to_owned()))?;
        }
        if authority.ready.delayed {
            sleep(authority.delay).await;
        }
        let until = Instant::now() + authority.patience;
        for it in wanted.iter().filter(|_| authority.ready.seen) {
            while !names::texts(&authority.resolvers, &it.record()).await.contains(&it.text()) {
                if Instant::now() + authority.delay > until {
                    return Err(failed(format!("our name servers do not have {}", it.record())));
                }
                sleep(authority.delay).await;
            }
        }
        Ok(())
    }
}
