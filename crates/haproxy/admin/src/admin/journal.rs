//! The thread that writes the journal. It also detects what no single request shows: error bursts in a backend, and
//! certificates that are about to expire.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use control::proxy::ServedCertificate;
use control::{Record, Severity, Timestamp};
use haproxy_cfg::model::proxy::Mode;
use proxy_core::state::events::{QUEUE, backend_event, event, now};
use proxy_core::state::failures::Totals;
use proxy_core::state::health::with_tracked;
use proxy_core::state::{Generation, ProxyState, ServerState};
use proxy_io::lock::lock;
use proxy_select::health::Outcome;
use proxy_select::select::Usable;

use crate::running::Running;

/// The minimum number of errors between two checks for a burst.
const MIN_BURST_ERRORS: u64 = 20;
/// A burst also needs errors in at least one of this many requests.
const BURST_RATIO: u64 = 20;
/// The maximum age of a failure that can explain a burst, in seconds.
const RECENT_SECONDS: u32 = 10;
/// How often certificates are checked, in microseconds: short-lived ones are overdue for less than a day.
const HOUR: u64 = 3600 * 1_000_000;
/// How often a certificate warning is repeated.
const DAY: u64 = 24 * HOUR;
/// The maximum number of certificates reported at once.
const MAX_CERTIFICATE_EVENTS: usize = 20;
/// The maximum number of healthy backends reported at once: the journal's queue must have room for other events.
const MAX_BACKEND_EVENTS: usize = 500;

/// The state kept between checks.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    backends: HashMap<String, Backend>,
    /// The backends that were reported as healthy.
    healthy: HashSet<String>,
    /// When certificates were last checked.
    certificates_checked: Option<Timestamp>,
    /// When all overdue certificates were last reported.
    reminded: Option<Timestamp>,
}

/// The counters of a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    requests: u64,
    errors: u64,
}

impl Counts {
    fn of(proxy: &ProxyState) -> Self {
        let back = &proxy.back;
        if proxy.config.mode == Mode::Http {
            let requests = back.responses.iter().map(|class| class.load(Relaxed)).sum();
            return Self { requests, errors: back.responses[4].load(Relaxed) };
        }
        let requests = back.sessions_total.load(Relaxed);
        Self { requests, errors: back.connect_errors.load(Relaxed) }
    }

    /// The increase since `before`. The counters may have been cleared.
    fn since(self, before: Self) -> Self {
        let (requests, errors) = (self.requests, self.errors);
        Self {
            requests: requests.checked_sub(before.requests).unwrap_or(requests),
            errors: errors.checked_sub(before.errors).unwrap_or(errors),
        }
    }
}

#[derive(Debug, Default)]
struct Backend {
    last: Counts,
    /// The start time and totals of the current burst.
    burst: Option<(Timestamp, Counts)>,
}

/// The start or end of a backend's error burst.
#[derive(Debug, PartialEq, Eq)]
enum BurstChange {
    Started(Counts),
    Ended(Timestamp, Counts),
}

impl Backend {
    fn check(&mut self, counts: Counts, now: Timestamp) -> Option<BurstChange> {
        let new = counts.since(std::mem::replace(&mut self.last, counts));
        let is_bad =
            |minimum: u64, ratio: u64| new.errors >= minimum && new.errors * ratio >= new.requests;
        match &mut self.burst {
            None if is_bad(MIN_BURST_ERRORS, BURST_RATIO) => {
                self.burst = Some((now, new));
                Some(BurstChange::Started(new))
            }
            // Hysteresis: a burst ends at a lower threshold than it starts at.
            Some((_, sum)) if is_bad(MIN_BURST_ERRORS / 4, 4 * BURST_RATIO) => {
                sum.requests += new.requests;
                sum.errors += new.errors;
                None
            }
            Some((since, sum)) => {
                let ended = BurstChange::Ended(*since, *sum);
                self.burst = None;
                Some(ended)
            }
            None => None,
        }
    }
}

impl Monitor {
    /// Returns the events since the last check.
    pub(super) fn check(&mut self, generation: &Generation, now: Timestamp) -> Vec<Record> {
        let mut records = Vec::new();
        let backends = || generation.proxies.iter().filter(|proxy| proxy.config.expects_servers());
        for proxy in backends() {
            let (name, counts) = (&*proxy.config.name, Counts::of(proxy));
            let Some(known) = self.backends.get_mut(name) else {
                self.backends.insert(name.to_owned(), Backend { last: counts, burst: None });
                continue;
            };
            records.extend(known.check(counts, now).map(|change| burst_event(proxy, &change, now)));
        }
        if self.backends.len() > backends().count() {
            self.backends.retain(|name, _| generation.backend(name).is_some());
        }
        records.extend(self.check_certificates(|| overdue(generation), now));
        records.extend(self.newly_healthy(generation));
        records
    }

    /// Reports each backend once, when it is known to be up. An earlier process may have reported it down; if none has,
    /// the journal drops the event.
    fn newly_healthy(&mut self, generation: &Generation) -> Vec<Record> {
        if generation.process.stopping.load(Relaxed) {
            return Vec::new();
        }
        self.healthy.retain(|name| generation.backend(name).is_some());
        let found = generation.proxies.iter().filter(|proxy| {
            let name: &str = &proxy.config.name;
            !self.healthy.contains(name)
                && is_healthy(generation, proxy)
                && self.healthy.insert(name.to_owned())
        });
        found.take(MAX_BACKEND_EVENTS).map(|proxy| backend_event(proxy, false)).collect()
    }

    /// Reports served certificates that expire soon: each once a day, and when it becomes overdue or expires.
    fn check_certificates<'a>(
        &mut self,
        overdue: impl FnOnce() -> BTreeMap<&'a Path, Range<i64>>,
        now: Timestamp,
    ) -> Vec<Record> {
        let is_within = |then: &Timestamp, time| now.micros.saturating_sub(then.micros) < time;
        if self.certificates_checked.is_some_and(|then| is_within(&then, HOUR)) {
            return Vec::new();
        }
        let mut since = self.certificates_checked.replace(now);
        if !self.reminded.is_some_and(|then| is_within(&then, DAY)) {
            (self.reminded, since) = (Some(now), None);
        }
        expiry_events(overdue(), since, now)
    }
}

/// Whether a backend has a server that is up, and not only because its first check is pending.
fn is_healthy(generation: &Generation, proxy: &ProxyState) -> bool {
    let has_passed = |server: &ServerState| {
        let outcome = lock(&server.checks.check).as_ref().and_then(|it| it.status.outcome());
        !server.config.check.enabled || matches!(outcome, Some(Outcome::Passed))
    };
    let has_any = lock(&proxy.pool).usable() != (0, 0);
    has_any
        && proxy.servers.iter().any(|server| {
            let is_usable = lock(&server.health).usable() == Usable::Yes;
            is_usable && with_tracked(generation, server).all(has_passed)
        })
}

fn burst_event(proxy: &ProxyState, change: &BurstChange, now: Timestamp) -> Record {
    let what = match proxy.config.mode {
        Mode::Http => "requests failed with a 5xx status",
        _ => "connections to servers failed",
    };
    let (severity, kind, text) = match change {
        BurstChange::Started(Counts { requests, errors }) => {
            (Severity::Warning, "errors-began", format!("{errors} of {requests} {what}"))
        }
        BurstChange::Ended(since, Counts { requests, errors }) => {
            let lasted = since.until(now).round();
            let text =
                format!("errors have stopped: {errors} of {requests} {what} within {lasted} s");
            (Severity::Info, "errors-ended", text)
        }
    };
    let record = event(severity, Some(&*proxy.config.name), kind, &text, None);
    match reason(proxy).filter(|_| matches!(change, BurstChange::Started(_))) {
        Some((cause, hint)) => Record { cause: Some(cause), hint: Some(hint.to_owned()), ..record },
        None => record,
    }
}

/// The most common recent failure in a backend, and a hint on what to check.
fn reason(proxy: &ProxyState) -> Option<(String, &'static str)> {
    let of_servers = proxy.servers.iter().map(|it| (&*it.config.name, &it.counters));
    let all = of_servers.flat_map(|(name, counters)| {
        counters
            .failures
            .current(Totals::of(counters, true))
            .into_iter()
            .map(move |failures| (name, failures))
    });
    let recent = all.filter(|(_, failures)| failures.last < RECENT_SECONDS);
    let (server, commonest) = recent.max_by_key(|(_, failures)| failures.count)?;
    Some((format!("{server}: {}", commonest.what()), commonest.hint()))
}

/// The certificates presented to clients, each file once.
pub(crate) fn served_certificates(generation: &Generation) -> Vec<ServedCertificate> {
    let all = overdue(generation).into_iter();
    all.map(|(path, time)| ServedCertificate { path: path.into(), until: time.end }).collect()
}

/// The certificates presented to clients, each with the period in which its renewal is overdue.
fn overdue(generation: &Generation) -> BTreeMap<&Path, Range<i64>> {
    let binds = generation.config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let certificates = binds.filter_map(|bind| bind.tls.as_ref()).flat_map(|it| &it.certificates);
    certificates
        .filter_map(|it| Some((it.path.as_path(), it.overdue_period(&generation.config)?)))
        .collect()
}

/// Events for the certificates that became overdue or expired after `since`, or at any time if that is `None`.
fn expiry_events(
    all: BTreeMap<&Path, Range<i64>>,
    since: Option<Timestamp>,
    now: Timestamp,
) -> Vec<Record> {
    let mut records = Vec::new();
    let seconds = |time: Timestamp| i64::try_from(time.secs()).unwrap_or(i64::MAX);
    let (since, now) = (since.map_or(i64::MIN, seconds), seconds(now));
    let is_new = |moment: i64| since < moment && moment <= now;
    for (path, time) in all {
        if records.len() >= MAX_CERTIFICATE_EVENTS {
            break;
        }
        if !is_new(time.start) && !is_new(time.end + 1) {
            continue;
        }
        let left = time.end - now;
        let (severity, text) = match left {
            ..0 => (Severity::Error, "the certificate has expired".to_owned()),
            _ => {
                let text = format!("the certificate expires in {} days", left / 86_400);
                (Severity::Warning, text)
            }
        };
        let path = path.display().to_string();
        records.push(event(severity, Some(&path), "certificate-expiring", &text, None));
    }
    records
}

/// Interval at which counters are compared.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Receives each event, with the number of events lost before it.
pub(crate) type RecordSink = Box<dyn FnMut(Record, u64) + Send>;

/// Starts the thread that writes the journal. `sink` may block.
///
/// # Errors
/// The thread cannot be started.
pub(crate) fn start(proxy: Box<dyn Running>, sink: RecordSink) -> io::Result<()> {
    let (queue, records) = sync_channel(QUEUE);
    let process = Arc::clone(&proxy.generation().process);
    std::thread::Builder::new()
        .name("events".to_owned())
        .spawn(move || run(&*proxy, &records, sink))?;
    process.events.open(queue);
    Ok(())
}

fn run(proxy: &dyn Running, records: &Receiver<Record>, mut sink: RecordSink) {
    let (mut monitor, mut next) = (Monitor::default(), Instant::now() + CHECK_INTERVAL);
    loop {
        match records.recv_timeout(next.saturating_duration_since(Instant::now())) {
            Ok(record) => {
                let lost = proxy.generation().process.events.take_lost();
                sink(record, lost);
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                monitor
                    .check(&proxy.generation(), now())
                    .into_iter()
                    .for_each(|record| sink(record, 0));
                next = Instant::now() + CHECK_INTERVAL;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use haproxy_cfg::{Memory, Options};
    use proxy_select::health::{Status, Verdict};

    use super::*;

    const START: Timestamp = Timestamp::from_micros(1_000_000_000);

    #[test]
    fn an_error_burst_is_reported_at_its_start_and_end() {
        let mut backend = Backend::default();
        let (mut all, mut at) = (Counts::default(), 0);
        let mut check = |requests, errors| {
            all = Counts { requests: all.requests + requests, errors: all.errors + errors };
            at += 5;
            backend.check(all, Timestamp::from_micros(START.micros + at * 1_000_000))
        };
        assert_eq!(check(1000, 3), None, "some errors are normal");
        assert_eq!(check(10_000, 30), None, "a low error rate is normal");
        assert_eq!(
            check(100, 50),
            Some(BurstChange::Started(Counts { requests: 100, errors: 50 }))
        );
        let started = Timestamp::from_micros(START.micros + 15_000_000);
        for _ in 0..1000 {
            assert_eq!(check(100, 100), None, "one entry, not one for each request");
        }
        assert_eq!(check(100, 5), None, "fewer errors do not end the burst");
        let sum = Counts { requests: 100_200, errors: 100_055 };
        assert_eq!(check(100, 0), Some(BurstChange::Ended(started, sum)));
        assert_eq!(check(0, 0), None);
    }

    #[test]
    fn a_certificate_overdue_for_hours_is_reported_before_it_expires() {
        let mut monitor = Monitor::default();
        let all = || BTreeMap::from([(Path::new("/a.pem"), 5 * 3600 + 1..14 * 3600 + 1)]);
        let reported = (0..50).flat_map(|hour| {
            let records = monitor.check_certificates(all, Timestamp::from_micros(hour * HOUR));
            records.into_iter().map(move |it| (hour, it.severity))
        });
        let (warning, error) = (Severity::Warning, Severity::Error);
        assert_eq!(
            reported.collect::<Vec<_>>(),
            [(6, warning), (15, error), (24, error), (48, error)]
        );
    }

    #[test]
    fn a_backend_is_reported_once_after_its_first_good_check() {
        let files = Memory::new().with("h.cfg", "backend x\n server s 192.0.2.1:80 check\n");
        let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
        let generation =
            Generation::new(Arc::new(config.unwrap()), Arc::new(crate::new_process()), None, 1);
        let mut monitor = Monitor::default();
        assert!(monitor.check(&generation, START).is_empty());
        *lock(&generation.proxies[0].servers[0].checks.check) = Some(Verdict::new(Status::L4Ok));
        assert_eq!(monitor.check(&generation, START)[0].kind, "backend-up");
        assert!(monitor.check(&generation, START).is_empty());
    }

    #[test]
    fn cleared_counters_restart_from_zero() {
        let counts = |requests, errors| Counts { requests, errors };
        let mut backend = Backend { last: counts(5000, 4000), burst: None };
        assert_eq!(backend.check(counts(40, 2), START), None);
        assert!(matches!(backend.check(counts(80, 42), START), Some(BurstChange::Started(_))));
    }
}
