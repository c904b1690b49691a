//! Events for the proxy's journal: servers going up and down, backends without servers, limits, certificates, bursts of
//! errors.
//!
//! ```text
//!  checks, sessions, listeners          thread `events`
//!   Events::report ── bounded queue ──► writes the journal; may wait for the disk or the master
//!                                       every 5 s: compares counters and dates
//! ```
//!
//! Reporting never blocks on the journal. Checks start before it is open, so the first events are buffered.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use control::journal::{BACKEND_DOWN, BACKEND_UP};
use control::{Record, Severity, Timestamp};
use proxy_io::lock::lock;
use proxy_select::health::{Cause, Change};

use super::{ProxyState, ServerState};

/// Maximum number of queued events. Further ones are lost, and counted.
pub const QUEUE: usize = 4096;
/// Maximum number of events that are kept until there is a journal.
const MAX_EARLY_EVENTS: usize = 256;
/// A limit that is reached repeatedly is reported once in this interval.
const LIMIT_REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of limits that are remembered.
const MAX_LIMITS: usize = 1024;

/// The queue of events for the journal.
#[derive(Debug, Default)]
pub struct Events {
    queue: OnceLock<SyncSender<Record>>,
    /// Events from before the queue was opened.
    early: Mutex<Vec<Record>>,
    lost: AtomicU64,
    /// When each limit was last reported, by kind and frontend.
    limits: Mutex<HashMap<(&'static str, String), Instant>>,
}

impl Events {
    /// Adds an event.
    pub fn report(&self, record: impl FnOnce() -> Record) {
        let record = record();
        let mut early = lock(&self.early);
        let is_kept = match self.queue.get() {
            Some(queue) => queue.try_send(record).is_ok(),
            None if early.len() < MAX_EARLY_EVENTS => {
                early.push(record);
                true
            }
            None => false,
        };
        if !is_kept {
            self.lost.fetch_add(1, Relaxed);
        }
    }

    /// Reports that a limit was reached, at most once per interval. An empty `frontend` means the process.
    pub fn report_limit(
        &self,
        kind: &'static str,
        frontend: &str,
        message: impl FnOnce() -> String,
    ) {
        if self.queue.get().is_none() {
            return;
        }
        {
            let mut limits = lock(&self.limits);
            let key = (kind, frontend.to_owned());
            if limits.get(&key).is_some_and(|reported| reported.elapsed() < LIMIT_REPORT_INTERVAL) {
                return;
            }
            if limits.len() >= MAX_LIMITS {
                limits.clear();
            }
            limits.insert(key, Instant::now());
        }
        let subject = (!frontend.is_empty()).then_some(frontend);
        self.report(|| event(Severity::Warning, subject, kind, &message(), None));
    }

    /// Reports a change of a server's state. `reason` is as in the log, such as `reason: Layer4 timeout, …`.
    pub fn report_server(
        &self,
        proxy: &ProxyState,
        server: &ServerState,
        change: &Change,
        reason: Option<&str>,
    ) {
        self.report(|| {
            let (severity, kind) = match change {
                Change::Down(_) => (Severity::Warning, "server-down"),
                Change::Stopping(_) => (Severity::Info, "server-stopping"),
                Change::Maintained { cause: Cause::Resolution, .. } => {
                    (Severity::Warning, "server-maintained")
                }
                Change::Maintained { .. } => (Severity::Info, "server-maintained"),
                Change::Released { .. } => (Severity::Info, "server-released"),
                Change::Drained(_) => (Severity::Info, "server-drained"),
                Change::Undrained(_) => (Severity::Info, "server-undrained"),
                _ => (Severity::Info, "server-up"),
            };
            let name = format!("{}/{}", proxy.config.name, server.config.name);
            let reason = reason.map(|it| it.strip_prefix("reason: ").unwrap_or(it).to_owned());
            let by_operator = || match change {
                Change::Up(Cause::Operator)
                | Change::Down(Cause::Operator)
                | Change::Stopping(Cause::Operator)
                | Change::Maintained { cause: Cause::Operator, .. }
                | Change::Released { cause: Cause::Operator, .. }
                | Change::Drained(Cause::Operator)
                | Change::Undrained(Cause::Operator) => Some("requested by an operator".to_owned()),
                _ => None,
            };
            let cause = reason.or_else(by_operator);
            event(severity, Some(&name), kind, &change.to_string(), cause)
        });
    }

    /// Reports that a backend lost its last server, or has one again.
    pub(crate) fn report_backend(&self, proxy: &ProxyState, is_empty: bool) {
        self.report(|| backend_event(proxy, is_empty));
    }

    /// Reports that a command paused or resumed a frontend.
    pub fn report_pause(&self, front: &ProxyState, paused: bool) {
        let (kind, text) = match paused {
            true => ("frontend-paused", "stopped accepting connections: `disable frontend`"),
            false => ("frontend-resumed", "accepts connections again"),
        };
        self.report(|| event(Severity::Info, Some(&*front.config.name), kind, text, None));
    }

    /// Reports that a command closed the sockets of a frontend.
    pub fn report_shutdown(&self, front: &ProxyState) {
        let (name, text) = (&*front.config.name, "closed its sockets: `shutdown frontend`");
        self.report(|| event(Severity::Info, Some(name), "frontend-shut-down", text, None));
    }

    /// The number of events that were dropped since the last call.
    pub fn take_lost(&self) -> u64 {
        self.lost.swap(0, Relaxed)
    }

    /// Sends the events so far, and all later ones, to `queue`, which has room for [`QUEUE`] of them.
    pub fn open(&self, queue: SyncSender<Record>) {
        let mut early = lock(&self.early);
        for record in early.drain(..) {
            // The queue has capacity for all early events.
            let _ = queue.try_send(record);
        }
        // The queue is opened only once.
        let _ = self.queue.set(queue);
    }
}

/// The event for a backend that lost its last server, or has one again.
pub fn backend_event(proxy: &ProxyState, is_empty: bool) -> Record {
    let name = Some(&*proxy.config.name);
    match is_empty {
        true => event(Severity::Error, name, BACKEND_DOWN, "has no server available", None),
        false => event(Severity::Info, name, BACKEND_UP, "has a server available again", None),
    }
}

/// The current time as a journal timestamp.
pub fn now() -> Timestamp {
    let now = sys::clock::unix_now().as_micros();
    Timestamp::from_micros(u64::try_from(now).unwrap_or(u64::MAX))
}

/// Creates an event with the current time. `subject` is a server as `backend/server`, a proxy or a file; `text`
/// continues the sentence after its name.
pub fn event(
    severity: Severity,
    subject: Option<&str>,
    kind: &str,
    text: &str,
    cause: Option<String>,
) -> Record {
    Record {
        seq: 0,
        time: now(),
        severity,
        subject: subject.map(str::to_owned),
        kind: kind.to_owned(),
        from: None,
        to: None,
        message: subject.map_or_else(|| text.to_owned(), |subject| format!("({subject}) {text}")),
        cause,
        hint: hint_for(kind).map(str::to_owned),
    }
}

fn hint_for(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "descriptors-reached" => {
            "raise the file descriptor limit: LimitNOFILE= in the unit, ulimit-n in `global`"
        }
        "maxconn-reached" => {
            "raise `maxconn` or shorten the timeouts; `standfast top` shows the current usage"
        }
        "memory-reached" => "raise the memory limit and restart the proxy, or lower `maxconn`",
        "certificate-expiring" => {
            "renew it and reload the proxy: clients refuse it once it expires"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[test]
    fn the_journal_gets_events_from_before_it_was_opened() {
        let events = Events::default();
        let (queue, records) = sync_channel(QUEUE);
        events.report(|| event(Severity::Error, None, "backend-down", "", None));
        events.open(queue);
        events.report(|| event(Severity::Info, None, "backend-up", "", None));
        let kinds: Vec<String> = records.try_iter().map(|it| it.kind).collect();
        assert_eq!(kinds, ["backend-down", "backend-up"]);
    }
}
