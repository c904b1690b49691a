//! The task of one certificate: waits until it is due, runs the order, then stores and installs the result.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use acme::{
    Action, Challenge, ChallengeKind, Failure, Key, KeyKind, Order, Plan, RenewalInfo, Request,
    renewal,
};
use control::Severity;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::acme::Ca;
use proxy_core::logger::level;
use proxy_core::state::events::event;
use proxy_io::lock::lock;
use proxy_transport::tls;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::addresses::{Addresses, POLL_INTERVAL};
use super::client::Client;
use super::managed::{ManagedCertificate, ORIGIN, date, timestamp};
use super::{CertificateWriter, challenges, now};
use crate::running::Running;
use crate::{certificates, dns};

/// Maximum number of concurrent orders, and of concurrent requests for renewal information.
const MAX_CONCURRENT: usize = 4;
/// The longest sleep, in seconds. The clock may have been set meanwhile.
const MAX_SLEEP: i64 = 3600;
/// The delay before retrying a failed write, in seconds.
const SAVE_RETRY_INTERVAL: i64 = 600;
/// How long to wait for TXT records if the CA does not say when the authorizations expire, in seconds.
const DEFAULT_EXPIRY: i64 = 24 * 3600;
/// The step before the first request.
const STARTING: &str = "starting";

/// The state shared by all certificate tasks.
pub(super) struct Renewer {
    running: Arc<dyn Running>,
    writer: Option<Arc<dyn CertificateWriter>>,
    order_permits: Semaphore,
    /// Separate from `order_permits`, so that an order does not queue behind these requests.
    info_requests: Semaphore,
    /// The account keys that we have generated, by file.
    accounts: RefCell<BTreeMap<PathBuf, Arc<Key>>>,
    addresses: RefCell<Addresses>,
}

/// Keeps a certificate renewed as long as the task lives.
pub(super) async fn run(certificate: Arc<ManagedCertificate>, renewer: Rc<Renewer>) {
    let mut gains = renewer.gains();
    loop {
        renewer.save(&certificate);
        renewer.restore(&certificate);
        let stopped = renewer.running.generation().config.global.acme_scheduler_off;
        let now = now();
        let (due, info_due, unsaved, awaits_address) = {
            let mut state = lock(&certificate.state);
            state.schedule.follow_clock(now);
            let due = if stopped && !state.is_requested { i64::MAX } else { state.schedule.next() };
            let info_due = state.schedule.next_info(now).filter(|_| !stopped).unwrap_or(i64::MAX);
            (due, info_due, state.unsaved.is_some(), !stopped && state.schedule.awaits_address())
        };
        // The CA's window may move the renewal, so it comes first. `acme renew` does not wait for it.
        if info_due <= now {
            tokio::select! {
                () = renewer.update_renewal_info(&certificate) => {}
                () = certificate.rescheduled.notified() => {}
            }
            continue;
        }
        let left = due.min(info_due).saturating_sub(now);
        if left > 0 {
            let max_sleep = if unsaved { SAVE_RETRY_INTERVAL } else { MAX_SLEEP };
            let pause = Duration::from_secs(left.min(max_sleep).unsigned_abs());
            let wakeup = async {
                match awaits_address {
                    true => renewer.await_address(&certificate, &mut gains).await,
                    false => certificate.rescheduled.notified().await,
                }
            };
            // After a wakeup or a timeout alike, evaluate everything again.
            let _ = timeout(pause, wakeup).await;
            continue;
        }
        // An address that is added during the attempt may be too late for it.
        gains = renewer.gains();
        renewer.renew(&certificate).await;
    }
}

/// The `acme` section of a certificate.
fn section<'a>(
    config: &'a Config,
    certificate: &ManagedCertificate,
) -> Result<&'a Arc<Ca>, String> {
    let name = lock(&certificate.state).managed.ca.clone();
    let found = config.acme_cas.iter().find(|it| it.name == name);
    found.ok_or_else(|| format!("the acme section '{name}' no longer exists"))
}

impl Renewer {
    pub(super) fn new(
        running: Arc<dyn Running>,
        writer: Option<Arc<dyn CertificateWriter>>,
    ) -> Self {
        let (order_permits, accounts) = (Semaphore::new(MAX_CONCURRENT), RefCell::default());
        let info_requests = Semaphore::new(MAX_CONCURRENT);
        Self {
            running,
            writer,
            order_permits,
            info_requests,
            accounts,
            addresses: RefCell::default(),
        }
    }

    fn gains(&self) -> u64 {
        self.addresses.borrow_mut().gains()
    }

    /// Waits until the certificate is rescheduled, or the machine has gained an address since `seen`.
    async fn await_address(&self, certificate: &ManagedCertificate, seen: &mut u64) {
        while timeout(POLL_INTERVAL, certificate.rescheduled.notified()).await.is_err() {
            let gains = self.gains();
            if std::mem::replace(seen, gains) != gains {
                let schedule = &mut lock(&certificate.state).schedule;
                schedule.follow_clock(now());
                schedule.gained_address(now());
                return;
            }
        }
    }

    fn log(&self, certificate: &ManagedCertificate, level: u8, text: &str) {
        let line = format!("acme: {}: {text}", lock(&certificate.state).managed.name.display());
        match level {
            level::ERROR | level::WARNING => log::warn!("{line}"),
            _ => log::info!("{line}"),
        }
        let generation = self.running.generation();
        generation.logger().process_event(&generation.config.global, level, &line);
        if level == level::ERROR {
            self.journal(certificate, Severity::Warning, "certificate-failed", text);
        }
    }

    /// Adds an event to the journal.
    fn journal(
        &self,
        certificate: &ManagedCertificate,
        severity: Severity,
        kind: &str,
        text: &str,
    ) {
        let name = lock(&certificate.state).managed.name.display().to_string();
        let events = &self.running.generation().process.events;
        events.report(|| event(severity, Some(&name), kind, text, None));
    }

    /// Asks the CA when to renew (RFC 9773), and updates the schedule.
    async fn update_renewal_info(&self, certificate: &ManagedCertificate) {
        let id = lock(&certificate.state).schedule.certificate_id().map(str::to_owned);
        let Some(id) = id else { return };
        let result = self.fetch_renewal_info(certificate, &id).await;
        let (is_changed, due) = {
            let schedule = &mut lock(&certificate.state).schedule;
            // A reload may have replaced the certificate meanwhile.
            if schedule.certificate_id() != Some(&id) {
                return;
            }
            (schedule.handle_info(&result, now()), schedule.next())
        };
        let renews = format!("renews on {}", date(due.max(now())));
        match result {
            Ok(Some(info)) if is_changed => {
                let text = format!("{renews}, as the CA suggests");
                match info.explanation_url {
                    Some(url) => {
                        self.log(certificate, level::NOTICE, &format!("{text}; see {url}"));
                    }
                    None => self.log(certificate, level::INFO, &text),
                }
            }
            Ok(_) => {}
            Err(failure) => {
                let text = format!("{renews}; no renewal information: {}", failure.reason);
                self.log(certificate, level::INFO, &text);
            }
        }
    }

    async fn fetch_renewal_info(
        &self,
        certificate: &ManagedCertificate,
        id: &str,
    ) -> Result<Option<RenewalInfo>, Failure> {
        let _permit = self.info_requests.acquire().await;
        let failed = |error: String| Failure::temporary(renewal::STEP, error);
        let (client, request) = {
            let config = &self.running.generation().config;
            let ca = section(config, certificate).map_err(failed)?;
            let client = Client::new(config, ca).map_err(failed)?;
            (client, Request::get(&ca.directory))
        };
        let directory = client.send(&request).await.map_err(failed)?;
        let Some(request) = RenewalInfo::request(&directory, id)? else { return Ok(None) };
        RenewalInfo::parse(&client.send(&request).await.map_err(failed)?).map(Some)
    }

    /// One attempt, from the first request until the new certificate is in use.
    async fn renew(&self, certificate: &Arc<ManagedCertificate>) {
        let (mut order, since) = {
            let mut state = lock(&certificate.state);
            let unfetched = state.unfetched.take();
            unfetched.filter(|(_, since)| state.schedule.keeps_order(*since, now())).unzip()
        };
        // A stuck order may be the reason for `acme renew`, so it is resumed only once more.
        let is_last_try =
            std::mem::take(&mut lock(&certificate.state).is_requested) && order.is_some();
        let names = {
            let mut state = lock(&certificate.state);
            state.activity = Some(STARTING.to_owned());
            let names: Vec<_> = state.managed.subjects.iter().map(ToString::to_string).collect();
            format!("{} from '{}'", names.join(", "), state.managed.ca)
        };
        let verb = if order.is_some() { "resuming the order of a" } else { "ordering a" };
        self.log(certificate, level::NOTICE, &format!("{verb} certificate for {names}"));
        let made = self.order(certificate, &mut order).await;
        let made = made.and_then(|pem| {
            let fits = tls::check_pair(pem.as_bytes());
            fits.map(|()| pem).map_err(|why| Failure::refused("checking the new certificate", why))
        });
        {
            let mut state = lock(&certificate.state);
            state.activity = None;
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
                // The failure comes last because it may end with a link.
                let text = format!("order failed, next attempt in {next}: {failure}");
                self.log(certificate, level::ERROR, &text);
            }
        }
    }

    fn install(&self, certificate: &ManagedCertificate, pem: String) {
        let due = {
            let mut state = lock(&certificate.state);
            state.renewed(&pem);
            state.schedule.next()
        };
        // Save first, so that a reload between the two steps finds the new certificate.
        self.save(certificate);
        match certificates::install(&*self.running, &certificate.file, &pem) {
            Ok(()) => {
                let text = format!("new certificate installed; renews on {}", date(due));
                self.log(certificate, level::NOTICE, &text);
                self.journal(certificate, Severity::Info, "certificate-renewed", &text);
            }
            Err(error) => {
                let text = format!("cannot install the new certificate: {error}");
                self.log(certificate, level::ERROR, &text);
            }
        }
    }

    /// Writes a new certificate to the disk, if that has not been done.
    fn save(&self, certificate: &ManagedCertificate) {
        let Some(pem) = lock(&certificate.state).unsaved.clone() else { return };
        match self.write_file(&certificate.file, &pem) {
            Ok(()) => lock(&certificate.state).unsaved = None,
            Err(error) => {
                let text = format!(
                    "{error}; the new certificate is only in memory, and a restart would lose it"
                );
                self.log(certificate, level::ERROR, &text);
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
        if let Err(error) = certificates::install(&*self.running, &certificate.file, &pem) {
            let text = format!("cannot install the new certificate: {error}");
            self.log(certificate, level::ERROR, &text);
        }
    }

    fn write_file(&self, file: &std::path::Path, pem: &str) -> Result<(), String> {
        let writer =
            self.writer.as_ref().ok_or("no process is available to write certificate files")?;
        writer.write(file, pem).map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    /// The account's key: that of the file, or a new one.
    fn account(&self, ca: &Ca) -> Result<Arc<Key>, Failure> {
        let describe = |error: acme::key::KeyError| {
            Failure::refused("loading the account key", error.to_string())
        };
        if let Some(pem) = &ca.account {
            return Ok(Arc::new(Key::from_pem(pem).map_err(describe)?));
        }
        let file = &ca.account_file;
        if let Some(known) = self.accounts.borrow().get(file) {
            return Ok(Arc::clone(known));
        }
        let key = Arc::new(Key::generate(KeyKind::ACCOUNT).map_err(describe)?);
        let (name, path) = (&ca.name, file.display());
        // As with certificates, a file that cannot be written does not stop the renewal.
        match self.write_file(file, &key.to_pem().map_err(describe)?) {
            Ok(()) => log::info!("acme: created the account key of '{name}' in {path}"),
            Err(error) => log::error!(
                "acme: {error}; the account key of '{name}' is only in memory, and a restart would lose it"
            ),
        }
        self.accounts.borrow_mut().insert(file.clone(), Arc::clone(&key));
        Ok(key)
    }

    /// Resumes `order`, or starts a new one and stores it there.
    async fn order(
        &self,
        certificate: &Arc<ManagedCertificate>,
        order: &mut Option<Order>,
    ) -> Result<String, Failure> {
        let generation = self.running.generation();
        let (managed, before, replaces) = {
            let state = lock(&certificate.state);
            let replaces = state.schedule.certificate_id().map(str::to_owned);
            (Arc::clone(&state.managed), state.pem().to_vec(), replaces)
        };
        let failed = |error: String| Failure::refused(STARTING, error);
        let mut permit = self.order_permits.acquire().await.ok();
        let ca = section(&generation.config, certificate).map_err(failed)?;
        let old = if ca.reuses_key { Key::from_pem(&before).ok() } else { None };
        let key = old.map_or_else(|| Key::generate(ca.key), Ok);
        let client = Client::new(&generation.config, ca).map_err(failed)?;
        let plan = Plan {
            directory: ca.directory.clone(),
            contact: ca.contact.clone(),
            external: ca.external_account.clone(),
            challenge: ca.challenge,
            profile: ca.profile.clone(),
            subjects: managed.subjects.clone(),
            replaces,
            account: self.account(ca)?,
            key: Arc::new(key.map_err(|error| failed(error.to_string()))?),
        };
        let order = order.get_or_insert_with(|| Order::new(plan));
        let mut _open = None;
        loop {
            let activity = order.activity();
            lock(&certificate.state).activity = Some(activity.clone());
            match order.action()? {
                Action::Send(request) => {
                    let response = client.send(&request).await;
                    let response = response.map_err(|error| Failure::temporary(activity, error))?;
                    order.handle_response(&response)?;
                }
                Action::Provision { challenges: wanted, expires } => {
                    let open = challenges::open(&wanted, ca.map.as_ref());
                    _open = Some(open.map_err(|error| Failure::refused(activity, error))?);
                    if ca.challenge == ChallengeKind::Dns {
                        // This may take days, so other orders must not wait for it.
                        permit.take();
                        self.await_records(certificate, ca, &wanted, expires).await?;
                    }
                    order.provisioned();
                }
                Action::Wait(time) => sleep(time).await,
                Action::Done(pem) => return Ok(format!("{ORIGIN}{}\n{pem}", ca.directory)),
            }
        }
    }

    /// `dns-01`: waits until the records are ready as `challenge-ready` defines it, but only until the
    /// authorizations expire. The next order then brings new records.
    async fn await_records(
        &self,
        certificate: &ManagedCertificate,
        ca: &Ca,
        wanted: &[Challenge],
        expires: Option<i64>,
    ) -> Result<(), Failure> {
        const STEP: &str = "waiting for the TXT records";
        let expires = expires.unwrap_or(now() + DEFAULT_EXPIRY);
        let deadline = timestamp(expires);
        for it in wanted {
            let (name, value) = (it.record(), it.text());
            let text = format!("needs the record {name} TXT \"{value}\" before {deadline}");
            self.log(certificate, level::NOTICE, &text);
        }
        let ready = async {
            if ca.ready.cli {
                self.await_confirmation(certificate, wanted).await;
            }
            if ca.ready.delay {
                sleep(ca.delay).await;
            }
            let until = Instant::now() + ca.dns_timeout;
            for it in wanted.iter().filter(|_| ca.ready.dns) {
                let (name, value) = (it.record(), it.text());
                while !dns::txt_records(&ca.resolvers, &name).await.contains(&value) {
                    if Instant::now() + ca.delay > until {
                        let reason = format!("{name} did not appear in DNS within 'dns-timeout'");
                        return Err(Failure::refused(STEP, reason));
                    }
                    sleep(ca.delay).await;
                }
            }
            Ok(())
        };
        let left = Duration::from_secs((expires - now()).max(0).unsigned_abs());
        timeout(left, ready).await.unwrap_or_else(|_| {
            Err(Failure::temporary(STEP, format!("the authorization expired at {deadline}")))
        })
    }

    /// Waits until `acme challenge_ready` has confirmed each record.
    async fn await_confirmation(&self, certificate: &ManagedCertificate, wanted: &[Challenge]) {
        let name = lock(&certificate.state).managed.name.display().to_string();
        let text =
            format!("confirm each record with 'acme challenge_ready {name} domain <domain>'");
        self.log(certificate, level::NOTICE, &text);
        lock(&certificate.state).records = wanted.to_vec();
        while !lock(&certificate.state).records.is_empty() {
            certificate.record_confirmed.notified().await;
        }
    }
}
