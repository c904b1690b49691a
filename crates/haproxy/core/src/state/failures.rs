//! Recent session failures, for `standfast explain`. Successful sessions never reach this module.

use std::io::ErrorKind;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

use control::proxy;
use control::proxy::FailureCategory;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use sample::record::Record;
use sample::termination::{Cause, Phase, Termination};
use sorting::Arrange as _;

use super::outage::Outage;
use super::{Counters, Generation};

/// A kind of failure is forgotten after this long without a recurrence.
const EXPIRY: Millis = 600_000;
/// Failures are compared with the traffic of the present period and the one before it.
pub const PERIOD: Millis = 60_000;
/// The minimum time between two log lines about failed connection attempts.
const LOG_INTERVAL: Millis = 1000;
/// Maximum number of kinds.
const MAX_KINDS: usize = 16;

/// The failures of a frontend, a backend or a server.
#[derive(Debug, Default)]
pub struct Failures(Mutex<FailureHistory>);

#[derive(Debug, Default)]
struct FailureHistory {
    kinds: Vec<Kind>,
    outage: Outage,
    /// The totals at the start of the previous and of the current period.
    period_starts: [Totals; 2],
    /// Why the last connection to the server failed.
    connect_error: String,
    /// When a failure to start a connection may next be logged.
    next_log: Millis,
}

#[derive(Debug)]
struct Kind {
    /// `None`: a failed handshake, which has no termination state.
    termination: Option<Termination>,
    reason: String,
    nature: FailureCategory,
    count: u64,
    /// The counts in the previous and in the current period.
    recent: [u64; 2],
    first: Millis,
    last: Millis,
}

/// The traffic totals that failures are compared with.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Requests, and sessions in mode tcp, however they ended.
    requests: u64,
    /// Handshakes that succeeded.
    handshakes: u64,
}

impl Totals {
    /// Reads the totals from the counters of a proxy or a server.
    pub fn of(counters: &Counters, is_server: bool) -> Self {
        let sessions = counters.sessions_total.load(Relaxed);
        let requests = if is_server {
            // For a server each attempt is a session.
            sessions.saturating_sub(counters.retries.load(Relaxed))
        } else {
            sessions.max(counters.requests_total.load(Relaxed))
        };
        Self { requests, handshakes: counters.tls[0].load(Relaxed) }
    }
}

/// Starts the next [`PERIOD`].
pub fn next_period(generation: &Generation) {
    for proxy in &generation.proxies {
        let servers = proxy.servers.iter().map(|server| (&server.counters, true));
        for (counters, is_server) in servers.chain([(&proxy.front, false), (&proxy.back, false)]) {
            counters.failures.next_period(Totals::of(counters, is_server));
        }
    }
}

/// Classifies a session, in case it has failed.
pub(crate) fn nature(record: &Record, has_backend: bool) -> FailureCategory {
    let is_tunnel = if record.http { record.status == 101 } else { record.bytes_read > 0 };
    if !has_backend {
        FailureCategory::Stray
    } else if is_tunnel && record.termination == Termination::new(Cause::ServerTimeout, Phase::Data)
    {
        FailureCategory::Idle
    } else {
        FailureCategory::Fault
    }
}

impl Failures {
    /// Records a session's termination state if it is a failure. Client aborts and intended results of rules are not.
    pub(crate) fn session_ended(&self, termination: Termination, nature: FailureCategory) {
        let Termination { cause, phase } = termination;
        if cause.is_server_or_proxy_error()
            || matches!((cause, phase), (Cause::ProxyAbort, Phase::Connect | Phase::Headers))
        {
            self.record(Some(termination), String::new(), nature);
        }
    }

    /// Counts a request for which [`crate::state::outage::has_failed`] holds.
    pub(crate) fn request_failed(&self, record: &Record, totals: Totals) {
        lock(&self.0).outage.count(record, totals.requests, clock::now());
    }

    /// Whether most requests fail now.
    pub fn outage(&self, totals: Totals) -> Option<proxy::Outage> {
        lock(&self.0).outage.current(totals.requests, clock::now())
    }

    /// Records a failed client handshake. A client that only disconnected does not count: TCP health checks do so all
    /// the time.
    pub(crate) fn handshake_failed(&self, error: &std::io::Error) {
        if !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) {
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
            // One side has rejected the other. Some clients do not encrypt their alert.
            let is_rejected = matches!(
                inner,
                Some(
                    rustls::Error::AlertReceived(_)
                        | rustls::Error::InvalidCertificate(_)
                        | rustls::Error::DecryptError
                )
            );
            let nature = if is_rejected { FailureCategory::Fault } else { FailureCategory::Stray };
            self.record(None, proxy_transport::tls::describe_client_error(error), nature);
        }
    }

    /// Records why a connection to the server failed. Its session may still succeed with another one.
    pub(crate) fn connect_failed(&self, reason: &std::io::Error) {
        lock(&self.0).connect_error = proxy_transport::tls::describe_server_error(reason);
    }

    /// Whether a failure to start a connection should be logged now. This rate-limits the message.
    pub(crate) fn may_log(&self) -> bool {
        let (now, history) = (clock::now(), &mut *lock(&self.0));
        let is_due = now >= history.next_log;
        if is_due {
            history.next_log = now + LOG_INTERVAL;
        }
        is_due
    }

    fn next_period(&self, totals: Totals) {
        let history = &mut *lock(&self.0);
        history.period_starts = [history.period_starts[1], totals];
        for kind in &mut history.kinds {
            kind.recent = [kind.recent[1], 0];
        }
    }

    fn record(&self, termination: Option<Termination>, reason: String, nature: FailureCategory) {
        let now = clock::now();
        let history = &mut *lock(&self.0);
        history.kinds.retain(|kind| now.saturating_sub(kind.last) < EXPIRY);
        let is_same_kind = |kind: &Kind| {
            (kind.termination, kind.nature, &kind.reason) == (termination, nature, &reason)
        };
        if let Some(index) = history.kinds.iter().position(is_same_kind) {
            let kind = &mut history.kinds[index];
            (kind.count, kind.last) = (kind.count + 1, now);
            kind.recent[1] += 1;
        } else {
            // Clients can cause any number of kinds, so the oldest is dropped to make room for a new one.
            history.kinds.arrange_by_key(|kind| std::cmp::Reverse(kind.last));
            history.kinds.truncate(MAX_KINDS - 1);
            let kind = Kind {
                termination,
                reason,
                nature,
                count: 1,
                recent: [0, 1],
                first: now,
                last: now,
            };
            history.kinds.push(kind);
        }
    }

    /// The recent failures, the most frequent first.
    pub fn current(&self, totals: Totals) -> Vec<proxy::Failures> {
        let now = clock::now();
        let ago = |at: Millis| (now.saturating_sub(at) / 1000) as u32;
        let history = lock(&self.0);
        // Counters may have been cleared.
        let since = |total: u64, mark: u64| total.checked_sub(mark).unwrap_or(total);
        let requests = since(totals.requests, history.period_starts[0].requests);
        let handshakes = since(totals.handshakes, history.period_starts[0].handshakes);
        let failed = |kind: &Kind| kind.recent[0] + kind.recent[1];
        let recent = history.kinds.iter().filter(|kind| now.saturating_sub(kind.last) < EXPIRY);
        let mut all: Vec<_> = recent
            .map(|kind| proxy::Failures {
                ended: kind.termination.map(|it| it.to_string()).unwrap_or_default(),
                reason: match kind.termination {
                    Some(Termination { cause: Cause::ServerAbort, phase: Phase::Connect }) => {
                        history.connect_error.clone()
                    }
                    _ => kind.reason.clone(),
                },
                nature: kind.nature,
                count: kind.count,
                recent: failed(kind),
                among: match kind.termination {
                    None => handshakes + failed(kind),
                    // The failed requests may have started before the period.
                    _ => requests.max(failed(kind)),
                },
                first: ago(kind.first),
                last: ago(kind.last),
            })
            .collect();
        all.arrange_by_key(|it| std::cmp::Reverse(it.count));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_by_kind_and_intended_terminations_are_not() {
        let failures = Failures::default();
        for (cause, phase) in [
            (Cause::ServerTimeout, Phase::Headers),
            (Cause::ServerAbort, Phase::Connect),
            (Cause::ServerTimeout, Phase::Headers),
            (Cause::Normal, Phase::None),
            (Cause::ClientAbort, Phase::Data),
            (Cause::ProxyAbort, Phase::Request),
            (Cause::LocalResponse, Phase::Request),
        ] {
            failures.session_ended(Termination { cause, phase }, FailureCategory::Fault);
        }
        failures.handshake_failed(&ErrorKind::UnexpectedEof.into());
        failures.connect_failed(&std::io::Error::other("its certificate has expired"));
        let reported: Vec<_> = failures
            .current(Totals::default())
            .into_iter()
            .map(|it| (it.ended, it.count, it.reason))
            .collect();
        let expired = "its certificate has expired".to_owned();
        assert_eq!(reported, [("sH".into(), 2, String::new()), ("SC".into(), 1, expired)]);
    }

    #[test]
    fn earlier_traffic_does_not_hide_an_outage() {
        let failures = Failures::default();
        let totals = |requests| Totals { requests, handshakes: 0 };
        let aborted = Termination::new(Cause::ServerAbort, Phase::Headers);
        let share =
            |requests| failures.current(totals(requests)).pop().map(|it| (it.recent, it.among));
        failures.session_ended(aborted, FailureCategory::Fault);
        failures.next_period(totals(1000));
        assert_eq!(share(1000), Some((1, 1000)));
        failures.session_ended(aborted, FailureCategory::Fault);
        failures.next_period(totals(1001));
        failures.session_ended(aborted, FailureCategory::Fault);
        assert_eq!(share(1002), Some((2, 2)));
    }

    #[test]
    fn a_new_kind_is_recorded_when_the_list_is_full() {
        let failures = Failures::default();
        for number in 0..=MAX_KINDS {
            failures.handshake_failed(&std::io::Error::other(number.to_string()));
        }
        let reported = failures.current(Totals::default());
        assert_eq!(reported.len(), MAX_KINDS);
        assert!(reported.iter().any(|it| it.reason == MAX_KINDS.to_string()));
    }

    #[test]
    fn an_idle_tunnel_has_not_failed_unless_its_server_never_responded() {
        let is_idle = |http, status, bytes_read| {
            let new = Record::new("web".into(), std::time::UNIX_EPOCH, http);
            let termination = Termination::new(Cause::ServerTimeout, Phase::Data);
            nature(&Record { termination, status, bytes_read, ..new }, true)
                == FailureCategory::Idle
        };
        assert!(is_idle(true, 101, 80) && is_idle(false, 0, 80));
        assert!(!is_idle(true, 200, 80) && !is_idle(false, 0, 0));
    }
}
