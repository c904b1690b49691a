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

use balance::health::Outcome;
use balance::select::Usable;
use haproxy_cfg::model::proxy::Mode;
use proxy_core::state::events::{QUEUE, backend_event, event, now};
use proxy_core::state::failures::Totals;
use proxy_core::state::health::with_tracked;
use proxy_core::state::{ProxyState, ServerState, World};
use proxy_io::lock::lock;
use status::proxy::ServedCertificate;
use status::{Record, Severity, Timestamp};

use crate::running::Running;

/// The minimum number of errors between two checks for a burst.
const ERRORS: u64 = 20;
/// A burst also needs errors in at least one of this many requests.
const PART: u64 = 20;
/// The maximum age of a failure that can explain a burst, in seconds.
const LATELY: u32 = 10;
/// How often certificates are checked, in microseconds: short-lived ones are overdue for less than a day.
const HOUR: u64 = 3600 * 1_000_000;
/// How often a certificate warning is repeated.
const DAY: u64 = 24 * HOUR;
/// The maximum number of certificates reported at once.
const CERTIFICATES: usize = 20;
/// The maximum number of healthy backends reported at once: the journal's queue must have room for other events.
const BACKENDS: usize = 500;

/// The state kept between checks.
#[derive(Debug, Default)]
pub(super) struct Watch {
    backends: HashMap<String, Backend>,
    /// The backends that were reported as healthy.
    well: HashSet<String>,
    /// When certificates were last checked.
    certificates: Option<Timestamp>,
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
enum News {
    Began(Counts),
    Ended(Timestamp, Counts),
}

impl Backend {
    fn look(&mut self, counts: Counts, now: Timestamp) -> Option<News> {
        let new = counts.since(std::mem::replace(&mut self.last, counts));
        let is_bad =
            |least: u64, part: u64| new.errors >= least && new.errors * part >= new.requests;
        match &mut self.burst {
            None if is_bad(ERRORS, PART) => {
                self.burst = Some((now, new));
                Some(News::Began(new))
            }
            // Hysteresis: a burst ends at a lower threshold than it starts at.
            Some((_, sum)) if is_bad(ERRORS / 4, 4 * PART) => {
                sum.requests += new.requests;
                sum.errors += new.errors;
                None
            }
            Some((since, sum)) => {
                let ended = News::Ended(*since, *sum);
                self.burst = None;
                Some(ended)
            }
            None => None,
        }
    }
}

impl Watch {
    /// Returns the events since the last check.
    pub(super) fn look(&mut self, world: &World, now: Timestamp) -> Vec<Record> {
        let mut records = Vec::new();
        let backends = || world.proxies.iter().filter(|proxy| !proxy.servers.is_empty());
        for proxy in backends() {
            let (name, counts) = (&*proxy.config.name, Counts::of(proxy));
            let Some(known) = self.backends.get_mut(name) else {
                self.backends.insert(name.to_owned(), Backend { last: counts, burst: None });
                continue;
            };
            records.extend(known.look(counts, now).map(|news| told(proxy, &news, now)));
        }
        if self.backends.len() > backends().count() {
            self.backends.retain(|name, _| world.backends.contains_key(name.as_str()));
        }
        records.extend(self.ending(|| overdue(world), now));
        records.extend(self.found_well(world));
        records
    }

    /// Reports each backend once, when it is known to be up. An earlier process may have reported it down; if none has,
    /// the journal drops the event.
    fn found_well(&mut self, world: &World) -> Vec<Record> {
        if world.process.stopping.load(Relaxed) {
            return Vec::new();
        }
        self.well.retain(|name| world.backends.contains_key(name.as_str()));
        let found = world.proxies.iter().filter(|proxy| {
            let name: &str = &proxy.config.name;
            !self.well.contains(name) && is_well(world, proxy) && self.well.insert(name.to_owned())
        });
        found.take(BACKENDS).map(|proxy| backend_event(proxy, false)).collect()
    }

    /// Reports served certificates that expire soon: each once a day, and when it becomes overdue or expires.
    fn ending<'a>(
        &mut self,
        overdue: impl FnOnce() -> BTreeMap<&'a Path, Range<i64>>,
        now: Timestamp,
    ) -> Vec<Record> {
        let is_within = |then: &Timestamp, time| now.micros.saturating_sub(then.micros) < time;
        if self.certificates.is_some_and(|then| is_within(&then, HOUR)) {
            return Vec::new();
        }
        let mut since = self.certificates.replace(now);
        if !self.reminded.is_some_and(|then| is_within(&then, DAY)) {
            (self.reminded, since) = (Some(now), None);
        }
        ending(overdue(), since, now)
    }
}

/// Whether a backend has a server that is up, and not only because its first check is pending.
fn is_well(world: &World, proxy: &ProxyState) -> bool {
    let has_passed = |server: &ServerState| {
        let outcome = lock(&server.checks.check).as_ref().and_then(|it| it.status.outcome());
        !server.config.check.enabled || matches!(outcome, Some(Outcome::Passed))
    };
    let has_any = lock(&proxy.pool).usable() != (0, 0);
    has_any
        && proxy.servers.iter().any(|server| {
            let is_usable = lock(&server.health).usable() == Usable::Yes;
            is_usable && with_tracked(world, server).all(has_passed)
        })
}

fn told(proxy: &ProxyState, news: &News, now: Timestamp) -> Record {
    let what = match proxy.config.mode {
        Mode::Http => "requests failed with a 5xx status",
        _ => "connections to servers failed",
    };
    let (severity, kind, text) = match news {
        News::Began(Counts { requests, errors }) => {
            (Severity::Warning, "errors-began", format!("{errors} of {requests} {what}"))
        }
        News::Ended(since, Counts { requests, errors }) => {
            let lasted = since.until(now).round();
            let text =
                format!("errors have stopped: {errors} of {requests} {what} within {lasted} s");
            (Severity::Info, "errors-ended", text)
        }
    };
    let record = event(severity, Some(&*proxy.config.name), kind, &text, None);
    match reason(proxy).filter(|_| matches!(news, News::Began(_))) {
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
            .now(Totals::of(counters, true))
            .into_iter()
            .map(move |failures| (name, failures))
    });
    let lately = all.filter(|(_, failures)| failures.last < LATELY);
    let (server, most) = lately.max_by_key(|(_, failures)| failures.count)?;
    Some((format!("{server}: {}", most.what()), most.next()))
}

/// The certificates presented to clients, each file once.
pub(crate) fn served(world: &World) -> Vec<ServedCertificate> {
    let all = overdue(world).into_iter();
    all.map(|(path, time)| ServedCertificate { path: path.into(), until: time.end }).collect()
}

/// The certificates presented to clients, each with the period in which its renewal is overdue.
fn overdue(world: &World) -> BTreeMap<&Path, Range<i64>> {
    let binds = world.config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let certificates = binds.filter_map(|bind| bind.tls.as_ref()).flat_map(|it| &it.certificates);
    certificates.filter_map(|it| Some((it.path.as_path(), it.overdue(&world.config)?))).collect()
}

/// Events for the certificates that became overdue or expired after `since`, or at any time if that is `None`.
fn ending(
    all: BTreeMap<&Path, Range<i64>>,
    since: Option<Timestamp>,
    now: Timestamp,
) -> Vec<Record> {
    let mut records = Vec::new();
    let seconds = |time: Timestamp| i64::try_from(time.secs()).unwrap_or(i64::MAX);
    let (since, now) = (since.map_or(i64::MIN, seconds), seconds(now));
    let is_news = |moment: i64| since < moment && moment <= now;
    for (path, time) in all {
        if records.len() >= CERTIFICATES {
            break;
        }
        if !is_news(time.start) && !is_news(time.end + 1) {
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
const LOOK: Duration = Duration::from_secs(5);

/// Receives each event, with the number of events lost before it.
pub(crate) type Keep = Box<dyn FnMut(Record, u64) + Send>;

/// Starts the thread that writes the journal. `sink` may block.
///
/// # Errors
/// The thread cannot be started.
pub(crate) fn start(proxy: Box<dyn Running>, keep: Keep) -> io::Result<()> {
    let (queue, records) = sync_channel(QUEUE);
    let process = Arc::clone(&proxy.world().process);
    std::thread::Builder::new()
        .name("events".to_owned())
        .spawn(move || run(&*proxy, &records, keep))?;
    process.events.open(queue);
    Ok(())
}

fn run(proxy: &dyn Running, records: &Receiver<Record>, mut keep: Keep) {
    let (mut watch, mut next) = (Watch::default(), Instant::now() + LOOK);
    loop {
        match records.recv_timeout(next.saturating_duration_since(Instant::now())) {
            Ok(record) => {
                let lost = proxy.world().process.events.take_lost();
                keep(record, lost);
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                watch.look(&proxy.world(), now()).into_iter().for_each(|record| keep(record, 0));
                next = Instant::now() + LOOK;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use balance::health::{Status, Verdict};
    use haproxy_cfg::{Memory, Options};

    use super::*;

    const START: Timestamp = Timestamp::from_micros(1_000_000_000);

    #[test]
    fn a_burst_of_errors_is_told_when_it_begins_and_when_it_is_over() {
        let mut backend = Backend::default();
        let (mut all, mut at) = (Counts::default(), 0);
        let mut look = |requests, errors| {
            all = Counts { requests: all.requests + requests, errors: all.errors + errors };
            at += 5;
            backend.look(all, Timestamp::from_micros(START.micros + at * 1_000_000))
        };
        assert_eq!(look(1000, 3), None, "some errors are normal");
        assert_eq!(look(10_000, 30), None, "also many of very many");
        assert_eq!(look(100, 50), Some(News::Began(Counts { requests: 100, errors: 50 })));
        let began = Timestamp::from_micros(START.micros + 15_000_000);
        for _ in 0..1000 {
            assert_eq!(look(100, 100), None, "one entry, not one for each request");
        }
        assert_eq!(look(100, 5), None, "better is not well");
        let sum = Counts { requests: 100_200, errors: 100_055 };
        assert_eq!(look(100, 0), Some(News::Ended(began, sum)));
        assert_eq!(look(0, 0), None);
    }

    #[test]
    fn a_certificate_that_is_overdue_for_hours_is_told_of_before_it_expires() {
        let mut watch = Watch::default();
        let all = || BTreeMap::from([(Path::new("/a.pem"), 5 * 3600 + 1..14 * 3600 + 1)]);
        let told = (0..50).flat_map(|hour| {
            let records = watch.ending(all, Timestamp::from_micros(hour * HOUR));
            records.into_iter().map(move |it| (hour, it.severity))
        });
        let (warning, error) = (Severity::Warning, Severity::Error);
        assert_eq!(told.collect::<Vec<_>>(), [(6, warning), (15, error), (24, error), (48, error)]);
    }

    #[test]
    fn a_backend_is_reported_once_after_its_first_good_check() {
        let files = Memory::new().with("h.cfg", "backend x\n server s 192.0.2.1:80 check\n");
        let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
        let world = World::new(Arc::new(config.unwrap()), Arc::new(crate::new_process()), None, 1);
        let mut watch = Watch::default();
        assert!(watch.look(&world, START).is_empty());
        *lock(&world.proxies[0].servers[0].checks.check) = Some(Verdict::new(Status::L4Ok));
        assert_eq!(watch.look(&world, START)[0].kind, "backend-up");
        assert!(watch.look(&world, START).is_empty());
    }

    #[test]
    fn cleared_counters_begin_anew() {
        let counts = |requests, errors| Counts { requests, errors };
        let mut backend = Backend { last: counts(5000, 4000), burst: None };
        assert_eq!(backend.look(counts(40, 2), START), None);
        assert!(matches!(backend.look(counts(80, 42), START), Some(News::Began(_))));
    }
}
