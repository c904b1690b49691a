//! Counters of frontends, backends, servers and listeners: totals, rates and times.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use proxy_io::clock;
use proxy_select::Time;
use proxy_transport::linger;
use proxy_transport::mux::statistics::Statistics;

use super::latencies::Latencies;

/// The counters of a frontend, backend, server or listener. Names follow the statistics columns; `stats::field` defines
/// which object shows which.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Counters {
    // Counters that every session and request updates come first and are adjacent: with several threads, each of their
    // cache lines costs a transfer between cores.
    /// Current sessions (`scur`).
    pub sessions: AtomicU32,
    /// The peak of concurrent sessions (`smax`).
    pub sessions_max: AtomicU32,
    /// `rate`, `rate_max`
    pub session_rate: Rate,
    /// All sessions (`stot`).
    pub sessions_total: AtomicU64,
    /// Sessions that a server was chosen for (`lbtot`).
    pub selections: AtomicU64,
    /// Reused server connections (`reuse`).
    pub reuses: AtomicU64,
    /// All requests (`req_tot`).
    pub requests_total: AtomicU64,
    /// `req_rate`, `req_rate_max`
    pub request_rate: Rate,
    /// Bytes from clients that were for a server (`reqbout`). [`Self::received`] has all.
    pub bytes_in: AtomicU64,
    /// Bytes to clients that came from a server (`resbin`). [`Self::sent`] has all.
    pub bytes_out: AtomicU64,
    /// `lastsess`: milliseconds since the process started; −1: never; less: before the start (`stats-file`).
    pub last_session: AtomicI64,
    /// `hrsp_1xx` to `hrsp_5xx`, `hrsp_other`
    pub responses: [AtomicU64; 6],
    /// `qtime`, `ctime`, `rtime`, `ttime`: over about the last 1024 sessions.
    pub times: Times,
    /// How long clients waited in the queue and for the first byte; backends only.
    pub latency: Latencies,
    /// Bytes of requests that reached no server, and of responses that the proxy has generated. Adding them to the
    /// totals only when those are read saves two updates per request.
    pub local_bytes: [AtomicU64; 2],
    /// `h1sess`, `h2sess`, `h3sess`
    pub http_sessions: [AtomicU64; 3],
    /// `h2req`, `h3req`. All other requests are HTTP/1.
    pub multiplexed_requests: [AtomicU64; 2],
    /// Requests that rules denied (`dreq`).
    pub denied_requests: AtomicU64,
    /// Responses that rules denied (`dresp`).
    pub denied_responses: AtomicU64,
    /// Request errors (`ereq`).
    pub request_errors: AtomicU64,
    /// Failed server connections (`econ`).
    pub connect_errors: AtomicU64,
    /// Response errors (`eresp`).
    pub response_errors: AtomicU64,
    /// Retries (`wretr`).
    pub retries: AtomicU64,
    /// Redispatches to another server (`wredis`).
    pub redispatches: AtomicU64,
    /// The peak queue length (`qmax`). The pool has the current length.
    pub queued_max: AtomicU32,
    /// `conn_rate`, `conn_rate_max`
    pub connection_rate: Rate,
    /// All connections, including those that did not become a session (`conn_tot`).
    pub connections_total: AtomicU64,
    /// Transfers that the client aborted (`cli_abrt`).
    pub client_aborts: AtomicU64,
    /// Transfers that the server aborted (`srv_abrt`).
    pub server_aborts: AtomicU64,
    /// Requests handled by the statistics page or another built-in service (`intercepted`).
    pub intercepted: AtomicU64,
    /// Connections that `tcp-request connection` denied (`dcon`).
    pub denied_connections: AtomicU64,
    /// Sessions that `tcp-request session` denied (`dses`).
    pub denied_sessions: AtomicU64,
    /// Failed header rewrites (`wrew`).
    pub failed_rewrites: AtomicU64,
    /// Internal errors (`eint`).
    pub internal_errors: AtomicU64,
    /// Attempts to connect to a server (`connect`).
    pub connects: AtomicU64,
    /// `comp_in`, `comp_out`, `comp_byp`, `comp_rsp`
    pub compression: [AtomicU64; 4],
    /// `cache_lookups`, `cache_hits`
    pub cache: [AtomicU64; 2],
    /// `ssl_sess`, `ssl_reused_sess`, `ssl_failed_handshake`
    pub tls: [AtomicU64; 3],
    /// The spliced bytes of HTTP requests and of responses (`h1_spliced_bytes_*`).
    pub spliced: [AtomicU64; 2],
    /// The counters of HTTP/2 and HTTP/3.
    pub multiplexed: Statistics,
    /// Recent session failures.
    pub failures: crate::state::failures::Failures,
    /// The log line counter (`%lc`).
    pub(crate) numbered_lines: AtomicU64,
    /// How many of `sessions` are [draining](crate::state::draining) after a reload.
    pub(crate) draining: AtomicU32,
    /// A backend's share of the [`Lingering`](proxy_transport::linger::Lingering) slots.
    pub(crate) lingering: linger::Share,
}

impl Counters {
    /// Counts a new session. Returns the number of current sessions, including it.
    pub fn start_session(&self) -> u32 {
        self.count_session();
        self.add_current()
    }

    fn add_current(&self) -> u32 {
        let now = self.sessions.fetch_add(1, Ordering::Relaxed) + 1;
        raise(&self.sessions_max, now);
        now
    }

    /// Counts a session for `stot` and `rate`.
    pub(crate) fn count_session(&self) {
        self.sessions_total.fetch_add(1, Ordering::Relaxed);
        self.session_rate.count();
    }

    /// All bytes from clients (`bin`).
    pub fn received(&self) -> u64 {
        self.bytes_in.load(Ordering::Relaxed) + self.local_bytes[0].load(Ordering::Relaxed)
    }

    /// All bytes to clients (`bout`).
    pub fn sent(&self) -> u64 {
        self.bytes_out.load(Ordering::Relaxed) + self.local_bytes[1].load(Ordering::Relaxed)
    }

    pub fn end_session(&self) {
        self.sessions.fetch_sub(1, Ordering::Relaxed);
    }

    /// Counts a response with this status that was sent to a client.
    pub fn count_response(&self, status: u16) {
        let class = match status / 100 {
            class @ 1..=5 => class as usize - 1,
            _ => 5,
        };
        self.responses[class].fetch_add(1, Ordering::Relaxed);
    }
}

/// Raises a maximum. Most values are not larger, and a plain load does not slow other threads.
fn raise(max: &AtomicU32, value: u32) {
    if value > max.load(Ordering::Relaxed) {
        max.fetch_max(value, Ordering::Relaxed);
    }
}

/// Adds one.
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Averages and maxima of times in milliseconds.
#[derive(Debug, Default)]
pub struct Times {
    /// Sums over a sliding window, times 1024: queue, connect, response, total.
    pub sums: [AtomicU64; 4],
    /// The maximum of each time.
    pub longest: [AtomicU32; 4],
}

/// Events in the last second, and the peak of any second.
#[derive(Debug, Default)]
pub struct Rate {
    rate: proxy_select::rate::Rate,
    max: AtomicU32,
}

const SECOND: Duration = Duration::from_secs(1);

impl Rate {
    /// Counts an event.
    pub fn count(&self) {
        let now = self.rate.add(1, SECOND, Time::from_millis(clock::now()));
        raise(&self.max, now);
    }

    /// The number of events in the last second.
    pub fn read(&self) -> u32 {
        self.rate.read(SECOND, Time::from_millis(clock::tick()))
    }

    /// Whether the rate has reached `limit`, so that the next event has to wait.
    pub fn reaches(&self, limit: u32) -> bool {
        self.rate.reaches(limit, SECOND, Time::from_millis(clock::tick()))
    }

    /// Continues from the rate of another process.
    pub fn preload(&self, events: u32) {
        self.rate.set_parts([0, 0, events], Time::from_millis(clock::tick()));
    }

    /// Resets the peak (`clear counters`).
    pub fn reset_max(&self) {
        self.max.store(0, Ordering::Relaxed);
    }

    /// The peak rate per second.
    pub fn max(&self) -> u32 {
        self.max.load(Ordering::Relaxed)
    }
}

impl Times {
    /// Records how long a session took in each phase, in milliseconds; −1: the phase was not reached.
    pub fn add(&self, phases: [i64; 4]) {
        for ((sum, longest), phase) in self.sums.iter().zip(&self.longest).zip(phases) {
            if let Ok(phase) = u64::try_from(phase) {
                // Racing threads may lose a sample, which is acceptable for an average.
                let before = sum.load(Ordering::Relaxed);
                let now = before - before.div_ceil(1024) + phase;
                // Skipping an unchanged value keeps it in the caches of other cores.
                if now != before {
                    sum.store(now, Ordering::Relaxed);
                }
                raise(longest, phase as u32);
            }
        }
    }
}

/// A session that is counted until this is dropped.
#[derive(Debug)]
pub struct CountedSession(Arc<Counters>);

impl CountedSession {
    pub fn start(counters: &Arc<Counters>) -> Self {
        counters.start_session();
        let now = clock::now() as i64;
        if counters.last_session.load(Ordering::Relaxed) != now {
            counters.last_session.store(now, Ordering::Relaxed);
        }
        Self(Arc::clone(counters))
    }

    /// Counts a frontend's client as current. It counts as a new session only after handshake and rules have admitted
    /// it: rejected clients must not use up the rate limit of others.
    pub fn accept(counters: &Arc<Counters>) -> Self {
        counters.add_current();
        Self(Arc::clone(counters))
    }
}

impl Drop for CountedSession {
    fn drop(&mut self) {
        self.0.end_session();
    }
}
