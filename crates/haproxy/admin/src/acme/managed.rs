//! The state of each certificate that is managed by ACME.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use acme::key::ExternalAccount;
use acme::{Challenge, ChallengeKind, KeyKind, Leaf, Order, Schedule, Subject};
use haproxy_cfg::model::acme::{AcmeCertificate, Ca, ChallengeReady};
use haproxy_cfg::model::{Config, Name};
use proxy_core::state::Generation;
use proxy_io::lock::lock;
use tokio::sync::Notify;

use super::now;
use crate::certificates::in_use;

/// Starts the first line of a file that we write; the CA's `directory` follows. PEM parsers skip it.
pub(super) const ORIGIN: &str = "# ordered from ";

/// All ACME certificates, by file.
#[derive(Debug, Default)]
pub(crate) struct ManagedCertificates(Mutex<BTreeMap<PathBuf, Arc<ManagedCertificate>>>);

#[derive(Debug)]
pub(crate) struct ManagedCertificate {
    pub(super) file: PathBuf,
    spec: OrderSpec,
    pub(super) state: Mutex<State>,
    /// Notified when the renewal may have become due earlier.
    pub(super) rescheduled: Notify,
    /// Notified when `acme challenge_ready` confirms a record.
    pub(super) record_confirmed: Notify,
}

/// What to order, and from which CA. A change discards the order in progress and earlier failures.
#[derive(Debug, PartialEq, Eq)]
struct OrderSpec {
    subjects: Vec<Subject>,
    section: Name,
    directory: String,
    challenge: ChallengeKind,
    ready: ChallengeReady,
    contact: Option<String>,
    external: Option<ExternalAccount>,
    profile: Option<String>,
    key: KeyKind,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) managed: Arc<AcmeCertificate>,
    pub(super) schedule: Schedule,
    /// The certificate that the schedule was made for.
    pem: Arc<[u8]>,
    /// The validity period. `None`: there is no usable certificate.
    dates: Option<(i64, i64)>,
    /// The current step of the order in progress.
    pub(super) activity: Option<String>,
    /// `acme renew` has requested it, regardless of `acme.scheduler`.
    pub(super) is_requested: bool,
    /// An order whose certificate could not be fetched, and since when.
    pub(super) unfetched: Option<(Order, i64)>,
    /// A certificate that is not written to disk yet.
    pub(super) unsaved: Option<String>,
    /// The certificates replaced since the last successful write. The first is the one on disk.
    replaced: Vec<Arc<[u8]>>,
    /// A reload has brought the older certificate on disk back into service.
    pub(super) is_displaced: bool,
    /// `dns-01` records that still await confirmation.
    pub(super) records: Vec<Challenge>,
}

/// The validity period of a certificate. `None`: there is no certificate, or it lacks one of the names.
pub(super) fn dates(pem: &[u8], subjects: &[Subject]) -> Option<(i64, i64)> {
    let der = x509::from_pem(pem)?;
    let certificate = x509::Certificate::parse(&der)?;
    let hosts = certificate.alternative_hosts();
    let has = |subject: &Subject| match subject {
        Subject::Host(name) => hosts.iter().any(|host| host.eq_ignore_ascii_case(name)),
        Subject::Address(address) => certificate.has_address(*address),
    };
    let [from, until] = [certificate.not_before, certificate.not_after].map(x509::seconds);
    from.zip(until).filter(|_| subjects.iter().all(has))
}

/// The `directory` that a certificate was ordered from, if it differs from this one.
fn other_origin<'a>(pem: &'a [u8], directory: &str) -> Option<&'a str> {
    let line = str::from_utf8(pem).ok()?.lines().next()?;
    line.strip_prefix(ORIGIN).filter(|origin| *origin != directory)
}

impl OrderSpec {
    fn new(managed: &AcmeCertificate, ca: &Ca) -> Self {
        Self {
            subjects: managed.subjects.clone(),
            section: managed.ca.clone(),
            directory: ca.directory.clone(),
            challenge: ca.challenge,
            ready: ca.ready,
            contact: ca.contact.clone(),
            external: ca.external_account.clone(),
            profile: ca.profile.clone(),
            key: ca.key,
        }
    }

    /// Ranks a certificate against this spec: whether clients trust it, and whether it has all names.
    fn rank(&self, pem: &[u8]) -> (bool, bool) {
        let is_valid = dates(pem, &[]).is_some_and(|(_, until)| now() < until);
        let is_trusted = is_valid && other_origin(pem, &self.directory).is_none();
        (is_trusted, dates(pem, &self.subjects).is_some())
    }
}

impl State {
    fn new(managed: Arc<AcmeCertificate>, pem: Arc<[u8]>, directory: &str) -> Self {
        let dates = dates(&pem, &managed.subjects);
        // A certificate from another CA, such as a staging one, must be replaced however long it is valid.
        let is_wanted = other_origin(&pem, directory).is_none();
        Self {
            schedule: Schedule::new(Leaf::from_pem(&pem).filter(|_| dates.is_some() && is_wanted)),
            managed,
            pem,
            dates,
            activity: None,
            is_requested: false,
            unfetched: None,
            unsaved: None,
            replaced: Vec::new(),
            is_displaced: false,
            records: Vec::new(),
        }
    }

    /// The state for a changed spec. It may keep a certificate that is not saved yet.
    fn successor(&self, managed: Arc<AcmeCertificate>, found: Arc<[u8]>, spec: &OrderSpec) -> Self {
        if !self.prevails_over(&found, spec) {
            return Self::new(managed, found, &spec.directory);
        }
        let new = Self::new(managed, Arc::clone(&self.pem), &spec.directory);
        let (unsaved, replaced) = (self.unsaved.clone(), self.replaced.clone());
        Self { unsaved, replaced, is_displaced: true, ..new }
    }

    /// Records a newly issued certificate, which has yet to be saved.
    pub(super) fn renewed(&mut self, pem: &str) {
        let before = std::mem::replace(&mut self.pem, pem.as_bytes().into());
        if self.unsaved.replace(pem.to_owned()).is_none() {
            self.replaced.clear();
        }
        self.replaced.push(before);
        // Do not require all names: a CA that omits one would get orders without end.
        self.dates = dates(pem.as_bytes(), &[]);
        self.schedule.succeeded(Leaf::from_pem(pem.as_bytes()), now());
    }

    /// Whether the unsaved certificate is used instead of the one that a reload found. The better match wins. In a tie,
    /// a found certificate that we have not replaced is the administrator's choice, unless it is due.
    fn prevails_over(&self, found: &[u8], spec: &OrderSpec) -> bool {
        let is_due = |pem| Leaf::from_pem(pem).is_none_or(|it| it.default_renewal() <= now());
        self.unsaved.is_some()
            && match spec.rank(&self.pem).cmp(&spec.rank(found)) {
                Ordering::Equal => {
                    self.replaced.iter().any(|it| **it == *found)
                        || is_due(found) && !is_due(&self.pem)
                }
                other => other.is_gt(),
            }
    }

    /// The current certificate.
    pub(super) fn pem(&self) -> &[u8] {
        &self.pem
    }
}

impl ManagedCertificates {
    /// Updates the set to match a generation, and returns it. A certificate whose spec has changed gets a new entry.
    pub(super) fn reconcile(&self, generation: &Generation) -> Vec<Arc<ManagedCertificate>> {
        let config = &generation.config;
        let mut certificates = lock(&self.0);
        let files: BTreeSet<_> = config.managed.iter().map(|it| &it.file).collect();
        certificates.retain(|file, _| files.contains(file));
        for managed in &config.managed {
            // `set ssl cert` may have given another certificate to a line with another path.
            let used = in_use(config, &managed.file).min_by_key(|it| it.file != managed.file);
            let used = used.map(|it| Arc::clone(&it.pem));
            let ca = config.acme_cas.iter().find(|it| it.name == managed.ca);
            let Some(spec) = ca.map(|it| OrderSpec::new(managed, it)) else { continue };
            let Some(known) = certificates.get(&managed.file).filter(|it| it.spec == spec) else {
                let pem = used.unwrap_or_else(|| Arc::clone(&managed.pem));
                let state = match certificates.get(&managed.file) {
                    Some(old) => lock(&old.state).successor(Arc::clone(managed), pem, &spec),
                    None => State::new(Arc::clone(managed), pem, &spec.directory),
                };
                let certificate = ManagedCertificate {
                    file: managed.file.clone(),
                    state: Mutex::new(state),
                    spec,
                    rescheduled: Notify::new(),
                    record_confirmed: Notify::new(),
                };
                certificates.insert(managed.file.clone(), Arc::new(certificate));
                continue;
            };
            // A `crt-store` certificate that no line uses: the configuration does not see its renewals.
            let Some(pem) = used else { continue };
            let mut state = lock(&known.state);
            if state.prevails_over(&pem, &spec) {
                state.is_displaced = true;
                known.rescheduled.notify_one();
            } else if *state.pem != *pem {
                // The certificate was replaced from outside. An order in progress continues.
                let (activity, records) =
                    (state.activity.take(), std::mem::take(&mut state.records));
                let new = State::new(Arc::clone(managed), pem, &spec.directory);
                *state = State { activity, records, ..new };
                known.rescheduled.notify_one();
            }
        }
        certificates.values().cloned().collect()
    }

    /// The certificate with this name or file.
    fn find(&self, name: &str) -> Option<Arc<ManagedCertificate>> {
        let certificates = lock(&self.0);
        let is_match = |certificate: &&Arc<ManagedCertificate>| {
            certificate.file.as_os_str() == name
                || lock(&certificate.state).managed.name.as_os_str() == name
        };
        certificates.values().find(is_match).cloned()
    }

    /// `acme renew`
    ///
    /// # Errors
    /// The certificate is not managed by ACME, or an order is in progress.
    pub(crate) fn renew(&self, name: &str) -> Result<(), String> {
        let certificate = self.find(name);
        let certificate = certificate
            .ok_or_else(|| format!("No ACME configuration defined for file '{name}'.\n"))?;
        let mut state = lock(&certificate.state);
        if state.activity.is_some() {
            return Err(format!("An ACME task is already running for certificate '{name}'.\n"));
        }
        state.is_requested = true;
        state.schedule.renew_now(now());
        certificate.rescheduled.notify_one();
        Ok(())
    }

    /// `acme challenge_ready`: returns how many records are still unconfirmed.
    ///
    /// # Errors
    /// No challenge is pending for this domain.
    pub(crate) fn ready(&self, name: &str, domain: &str) -> Result<usize, String> {
        let not_pending = || {
            format!("Certificate '{name}' has no pending challenge for the domain '{domain}'.\n")
        };
        let certificate = self.find(name).ok_or_else(not_pending)?;
        let mut state = lock(&certificate.state);
        let before = state.records.len();
        let is_match = |it: &Challenge| it.subject.to_string().trim_start_matches("*.") == domain;
        state.records.retain(|it| !is_match(it));
        if state.records.len() == before {
            return Err(not_pending());
        }
        certificate.record_confirmed.notify_one();
        Ok(state.records.len())
    }

    /// `acme status`: HAProxy's columns, plus one with the current activity or why there is no certificate.
    pub(crate) fn status(&self, config: &Config) -> String {
        let mut text = "# certificate\tsection\tstate\texpiration date (UTC)\texpires in\t\
                        scheduled date (UTC)\tscheduled in\tremarks\n"
            .to_owned();
        for certificate in lock(&self.0).values() {
            let state = lock(&certificate.state);
            let (name, section) = (state.managed.name.display(), &state.managed.ca);
            let (word, next) = match (&state.activity, config.global.acme_scheduler_off) {
                (Some(_), _) => ("Running", None),
                (None, true) if !state.is_requested => ("Stopped", None),
                _ => ("Scheduled", Some(state.schedule.next())),
            };
            let [expires, scheduled] =
                [state.dates.map(|(_, until)| until), next].map(time_columns);
            let remarks = remarks(&state, &certificate.spec.directory);
            text += &format!("{name}\t{section}\t{word}\t{expires}\t{scheduled}\t{remarks}\n");
        }
        text
    }
}

fn remarks(state: &State, directory: &str) -> String {
    let mut parts = Vec::new();
    if let Some(activity) = &state.activity {
        parts.push(activity.clone());
    }
    for record in &state.records {
        parts.push(format!("waits for TXT {} \"{}\"", record.record(), record.text()));
    }
    match state.dates {
        Some(_) => {}
        None if state.pem.is_empty() => parts.push("using a temporary certificate".to_owned()),
        None => {
            parts.push("the current certificate does not cover all configured names".to_owned());
        }
    }
    if let Some(origin) = other_origin(&state.pem, directory) {
        parts.push(format!("the current certificate is from {origin}"));
    }
    if state.unsaved.is_some() {
        parts.push("not saved to disk yet".to_owned());
    }
    // The failure comes last because it may end with a link.
    if let Some(failure) = state.schedule.last() {
        parts.push(format!("attempt {} failed: {failure}", state.schedule.failures()));
    }
    if parts.is_empty() { "-".to_owned() } else { parts.join("; ") }
}

/// The UTC date of a Unix time: `2031-08-06`.
pub(super) fn date(time: i64) -> String {
    sample::utc_date(time, "%F")
}

/// A Unix time in RFC 3339 format: `2031-08-06T04:05:06Z`.
pub(super) fn timestamp(time: i64) -> String {
    sample::utc_date(time, "%FT%TZ")
}

/// The hours, minutes and seconds beyond whole days.
fn clock(time: i64) -> (i64, i64, i64) {
    let seconds = time.rem_euclid(86_400);
    (seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// A time and what is left until then, in two columns.
fn time_columns(time: Option<i64>) -> String {
    let Some(time) = time else { return "-\t-".to_owned() };
    // A renewal that is due at once has no date of its own.
    let time = if time <= 0 { now() } else { time };
    let left = (time - now()).max(0);
    let (hours, minutes, seconds) = clock(left);
    format!("{}\t{}d {hours}h{minutes:02}m{seconds:02}s", timestamp(time), left / 86_400)
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::{Memory, Options};

    use super::*;

    /// A generation with one certificate, whose `acme` section also has these lines.
    fn generation_with(lines: &str) -> Generation {
        let text = format!(
            "acme LE\n directory https://ca.example/dir\n{lines}\nfrontend f\n mode http\n \
             bind :443 ssl crt /a.pem acme LE domains a.example\n"
        );
        let file = PathBuf::from("/haproxy.cfg");
        let here = Memory::new().with(&file, text.as_str());
        let config = haproxy_cfg::load(&[file], &Options::default(), &here).config.unwrap();
        Generation::new(Arc::new(config), Arc::new(crate::new_process()), None, 1)
    }

    #[test]
    fn times_are_shown_in_utc() {
        assert_eq!(timestamp(1_943_755_506), "2031-08-06T04:05:06Z");
    }

    #[test]
    fn reload_does_not_restore_an_older_certificate_while_the_disk_is_full() {
        let generation = generation_with("");
        let certificates = ManagedCertificates::default();
        let certificate = certificates.reconcile(&generation).remove(0);
        let new = proxy_transport::tls::acme::temporary(&generation.config.managed[0]).unwrap();
        lock(&certificate.state).renewed(&new);
        certificates.reconcile(&generation);
        let state = || lock(&certificate.state);
        assert!(state().is_displaced && state().pem() == new.as_bytes());
        // The file on disk counts again once the certificate is saved.
        state().unsaved = None;
        certificates.reconcile(&generation);
        assert!(state().pem().is_empty());
    }

    #[test]
    fn a_changed_spec_keeps_an_unsaved_certificate() {
        let (generation, certificates) = (generation_with(""), ManagedCertificates::default());
        let new = proxy_transport::tls::acme::temporary(&generation.config.managed[0]).unwrap();
        lock(&certificates.reconcile(&generation)[0].state).renewed(&new);
        let after = certificates.reconcile(&generation_with("contact a@example.com")).remove(0);
        let state = lock(&after.state);
        assert!(state.is_displaced && state.pem() == new.as_bytes());
        assert_eq!(state.unsaved, Some(new));
    }

    #[test]
    fn the_better_match_of_an_unsaved_and_a_loaded_certificate_is_used() {
        const DAY: i64 = 86_400;
        let config = Arc::clone(&generation_with("").config);
        let spec = OrderSpec::new(&config.managed[0], &config.acme_cas[0]);
        let key = acme::Key::generate(acme::KeyKind::Ecdsa(acme::Curve::P256)).unwrap();
        let made = |name: &str, later: i64| {
            let (subjects, at) = ([Subject::Host(name.to_owned())], now() + later);
            acme::certificate::temporary(&key, &subjects, at.unsigned_abs()).unwrap()
        };
        let keeps = |before: &str, new: &str, found: &str| {
            let managed = &config.managed[0];
            let mut state = State::new(Arc::clone(managed), before.as_bytes().into(), "");
            state.renewed(new);
            let next = state.successor(Arc::clone(managed), found.as_bytes().into(), &spec);
            assert_eq!(next.pem(), if next.unsaved.is_some() { new } else { found }.as_bytes());
            next.unsaved.is_some()
        };
        let [expired, old, new, longer] =
            [-4000 * DAY, -60, 0, DAY].map(|later| made("a.example", later));
        assert!(keeps(&longer, &new, &longer), "a placeholder that lasts longer");
        assert!(keeps(&old, &new, &expired), "the file behind `set ssl cert`");
        let (_, until) = dates(new.as_bytes(), &[]).unwrap();
        assert!(keeps(&old, &new, &made("a.example", now() - until + 600)), "one that ends soon");
        assert!(keeps(&old, &new, ""), "no file");
        assert!(!keeps(&expired, &new, &old), "the administrator's own");
        assert!(!keeps(&old, &made("b.example", 0), &old), "`domains` rolled back");
        let trial = format!("{ORIGIN}https://staging.example/dir\n{new}");
        assert!(!keeps(&old, &trial, &old), "`directory` rolled back");
    }

    #[test]
    fn dns_records_stay_pending_when_the_certificate_is_replaced() {
        let generation = generation_with("challenge dns-01");
        let certificates = ManagedCertificates::default();
        let certificate = certificates.reconcile(&generation).remove(0);
        lock(&certificate.state).pem = b"the one before".to_vec().into();
        lock(&certificate.state).records.push(Challenge {
            subject: Subject::Host("a.example".to_owned()),
            kind: ChallengeKind::Dns,
            token: String::new(),
            key_authorization: String::new(),
        });
        certificates.reconcile(&generation);
        assert_eq!(certificates.ready("/a.pem", "a.example"), Ok(0));
    }

    #[test]
    fn changing_challenge_ready_cancels_the_order() {
        let certificates = ManagedCertificates::default();
        let [first, same, other] = ["cli", "cli", "dns"].map(|how| {
            let generation = generation_with(&format!("challenge dns-01\nchallenge-ready {how}"));
            certificates.reconcile(&generation).remove(0)
        });
        assert!(Arc::ptr_eq(&first, &same) && !Arc::ptr_eq(&same, &other));
    }

    #[test]
    fn a_certificate_that_lacks_an_address_is_due() {
        let all = ["198.51.100.1", "2001:db8::1", "198.51.100.2"];
        let all = all.map(|it| Subject::Address(it.parse().unwrap()));
        let key = acme::Key::generate(acme::KeyKind::Ecdsa(acme::Curve::P256)).unwrap();
        let pem = acme::certificate::temporary(&key, &all[..2], 0).unwrap();
        assert!(dates(pem.as_bytes(), &all[..2]).is_some());
        assert_eq!(dates(pem.as_bytes(), &all), None);
    }
}
