//! What is counted of frontends, backends, servers and listeners: sums, rates and times.

use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use balance::Time;
use proxy_io::clock;
use proxy_transport::linger;

/// What is counted of a frontend, a backend, a server or a listener. Names follow the columns of the
/// statistics (`stats::field`), where it says who shows what.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Counters {
    // What each session and request changes comes first and lies together: with several threads each
    // cache line of it costs a trip to another core.
    /// Sessions now (`scur`), the most at once (`smax`), and all (`stot`).
    pub sessions: AtomicU32,
    pub sessions_max: AtomicU32,
    /// `rate`, `rate_max`
    pub session_rate: Rate,
    /// All sessions (`stot`).
    pub sessions_total: AtomicU64,
    /// Sessions that a server was chosen for (`lbtot`).
    pub chosen: AtomicU64,
    pub reuses: AtomicU64,
    pub requests_total: AtomicU64,
    /// `req_rate`, `req_rate_max`, `req_tot`
    pub request_rate: Rate,
    /// Bytes from clients (`bin`) and to them (`bout`).
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    /// `lastsess`: milliseconds since the process started; −1: never.
    pub last_session: AtomicI64,
    /// `hrsp_1xx` to `hrsp_5xx`, `hrsp_other`
    pub responses: [AtomicU64; 6],
    /// `qtime`, `ctime`, `rtime`, `ttime`: over about the last 1024 sessions.
    pub times: Times,
    /// How long clients waited for the first byte; of backends only.
    pub latency: Latencies,
    /// Requests and responses that rules denied (`dreq`, `dresp`).
    pub denied_requests: AtomicU64,
    pub denied_responses: AtomicU64,
    /// Requests that were wrong (`ereq`).
    pub request_errors: AtomicU64,
    /// Connections to servers that failed (`econ`), responses that were wrong (`eresp`).
    pub connect_errors: AtomicU64,
    pub response_errors: AtomicU64,
    /// `wretr`, `wredis`
    pub retries: AtomicU64,
    pub redispatches: AtomicU64,
    /// The most that waited at once (`qmax`); how many wait now the pool knows.
    pub queued_max: AtomicU32,
    /// `conn_rate`, `conn_rate_max`, `conn_tot`
    pub connection_rate: Rate,
    /// All connections, also those that became no session.
    pub connections_total: AtomicU64,
    /// `cli_abrt`, `srv_abrt`
    pub client_aborts: AtomicU64,
    pub server_aborts: AtomicU64,
    /// `intercepted`: answered by the statistics page or another service of ours.
    pub intercepted: AtomicU64,
    /// `dcon`, `dses`: denied by `tcp-request connection` and `session`.
    pub denied_connections: AtomicU64,
    pub denied_sessions: AtomicU64,
    /// `wrew`, `eint`
    pub failed_rewrites: AtomicU64,
    pub internal_errors: AtomicU64,
    /// `connect`, `reuse`
    pub connects: AtomicU64,
    /// `comp_in`, `comp_out`, `comp_byp`, `comp_rsp`
    pub compression: [AtomicU64; 4],
    /// `cache_lookups`, `cache_hits`
    pub cache: [AtomicU64; 2],
    /// `ssl_sess`, `ssl_reused_sess`, `ssl_failed_handshake`
    pub tls: [AtomicU64; 3],
    /// How sessions failed lately.
    pub failures: crate::state::failures::Failures,
    /// Log lines that have a number (`%lc`).
    pub(crate) numbered_lines: AtomicU64,
    /// How many of `sessions` a reload has [left behind](crate::state::draining).
    pub(crate) former: AtomicU32,
    /// A backend's places of [`Lingering`](proxy_transport::linger::Lingering).
    pub(crate) lingering: linger::Share,
}

impl Counters {
    /// A session begins. Returns how many there are now, with it.
    pub fn begin(&self) -> u32 {
        self.count_session();
        self.take_place()
    }

    fn take_place(&self) -> u32 {
        let now = self.sessions.fetch_add(1, Ordering::Relaxed) + 1;
        raise(&self.sessions_max, now);
        now
    }

    /// One more for `stot` and `rate`.
    pub(crate) fn count_session(&self) {
        self.sessions_total.fetch_add(1, Ordering::Relaxed);
        self.session_rate.count();
    }

    /// It ends.
    pub fn end(&self) {
        self.sessions.fetch_sub(1, Ordering::Relaxed);
    }

    /// A response of this status went to a client.
    pub fn response(&self, status: u16) {
        let class = match status / 100 {
            class @ 1..=5 => class as usize - 1,
            _ => 5,
        };
        self.responses[class].fetch_add(1, Ordering::Relaxed);
    }
}

/// Keeps the largest value. Most are not larger, and looking costs other threads nothing.
fn raise(most: &AtomicU32, value: u32) {
    if value > most.load(Ordering::Relaxed) {
        most.fetch_max(value, Ordering::Relaxed);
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
    /// The longest of each.
    pub longest: [AtomicU32; 4],
}

/// Requests by the class of their time ([`status::latency`]). The classes are made for the first one.
#[derive(Debug, Default)]
pub struct Latencies(OnceLock<Box<[AtomicU64; status::latency::CLASSES]>>);

impl Latencies {
    /// One more, which took so many milliseconds.
    pub(crate) fn count(&self, milliseconds: u64) {
        let classes = self.0.get_or_init(|| Box::new([const { AtomicU64::new(0) }; _]));
        count(&classes[status::latency::class(milliseconds)]);
    }

    /// All of them, without empty classes at the end.
    pub fn read(&self) -> Vec<u64> {
        let classes = self.0.get().map_or(&[][..], |classes| &classes[..]);
        let mut counts: Vec<u64> = classes.iter().map(|it| it.load(Ordering::Relaxed)).collect();
        counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
        counts
    }
}

/// How many there were in the last second, and the most in any second.
#[derive(Debug, Default)]
pub struct Rate {
    rate: balance::rate::Rate,
    most: AtomicU32,
}

const SECOND: Duration = Duration::from_secs(1);

impl Rate {
    /// One more.
    pub fn count(&self) {
        let now = self.rate.add(1, SECOND, Time::from_millis(clock::now()));
        raise(&self.most, now);
    }

    /// How many there were in the last second.
    pub fn read(&self) -> u32 {
        self.rate.read(SECOND, Time::from_millis(clock::tick()))
    }

    /// Whether so many came in the last second that another one has to wait.
    pub fn reaches(&self, limit: u32) -> bool {
        self.rate.reaches(limit, SECOND, Time::from_millis(clock::tick()))
    }

    /// Begins anew to look for the most in any second (`clear counters`).
    pub fn forget_most(&self) {
        self.most.store(0, Ordering::Relaxed);
    }

    /// The most in any second.
    pub fn most(&self) -> u32 {
        self.most.load(Ordering::Relaxed)
    }
}

impl Times {
    /// How long a session took in each phase, in milliseconds; −1: it did not reach it.
    pub fn add(&self, phases: [i64; 4]) {
        for ((sum, longest), phase) in self.sums.iter().zip(&self.longest).zip(phases) {
            if let Ok(phase) = u64::try_from(phase) {
                // Threads may lose a sample to each other: it is an average.
                let before = sum.load(Ordering::Relaxed);
                let now = before - before.div_ceil(1024) + phase;
                // What does not change stays in the caches of other threads.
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
pub struct Counted(Arc<Counters>);

impl Counted {
    /// A session begins.
    pub fn begin(counters: &Arc<Counters>) -> Self {
        counters.begin();
        let now = clock::now() as i64;
        if counters.last_session.load(Ordering::Relaxed) != now {
            counters.last_session.store(now, Ordering::Relaxed);
        }
        Self(Arc::clone(counters))
    }

    /// A frontend's client takes a place. It is a session only once handshake and rules have let it in: those that
    /// are refused must not use up the rate that is allowed to the others.
    pub fn arrive(counters: &Arc<Counters>) -> Self {
        counters.take_place();
        Self(Arc::clone(counters))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.end();
    }
}
