//! Detects that most requests of a backend or frontend have been failing for a while (`standfast status`).
//!
//! Only failed requests come here. Successful ones are known from the counters, so they cost nothing.

use control::proxy;
use proxy_io::clock::Millis;
use sample::record::Record;
use sample::termination::{Cause, Phase};

/// The minimum duration of a window.
const SUSTAINED: Millis = 5000;
/// The minimum number of failed requests in a window, which is therefore longer on a quiet site.
const FAILURES: u64 = 5;
/// An outage ends this long after its last failed request, even if no request has succeeded.
const EXPIRY: Millis = 60_000;

/// Whether the client got status 500 or above, or no response because of a server or a shortage.
pub(crate) fn has_failed(record: &Record) -> bool {
    match (record.termination.cause, record.termination.phase) {
        // The status of a tarpit is 500 by default.
        (Cause::ProxyAbort, Phase::Tarpit) => false,
        (cause, Phase::Queue | Phase::Connect | Phase::Headers)
            if cause.is_server_or_proxy_error() =>
        {
            true
        }
        _ => record.status >= 500,
    }
}

/// The recent failed requests of a backend or frontend.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// Two windows that both end now, the longer one first.
    windows: [Option<Window>; 2],
    last_failure: Millis,
    /// The most recent failure; its counts are not filled in.
    cause: proxy::Outage,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    start: Millis,
    /// The request counter before the window's first failure.
    requests: u64,
    failed: u64,
}

impl Window {
    fn is_complete(&self, now: Millis) -> bool {
        now.saturating_sub(self.start) >= SUSTAINED && self.failed >= FAILURES
    }
}

impl Outage {
    /// Counts a failed request. `requests` is the request counter, which includes it.
    pub(crate) fn count(&mut self, record: &Record, requests: u64, now: Millis) {
        if now.saturating_sub(self.last_failure) >= EXPIRY {
            self.windows = [None; 2];
        }
        if self.windows[1].is_none_or(|it| it.is_complete(now)) {
            let window = Window { start: now, requests: requests.saturating_sub(1), failed: 0 };
            self.windows = [self.windows[1], Some(window)];
        }
        self.windows.iter_mut().flatten().for_each(|it| it.failed += 1);
        self.last_failure = now;
        self.cause.status = record.status;
        self.cause.ended.clear();
        self.cause.ended.extend(record.termination.letters().map(char::from));
    }

    /// The outage, if more than half of the requests in the shortest complete window have failed.
    pub(crate) fn current(&self, requests: u64, now: Millis) -> Option<proxy::Outage> {
        let window = self.windows.iter().flatten().rfind(|it| it.is_complete(now))?;
        // Counters may have been cleared, and a request is counted before it fails.
        let among = requests.checked_sub(window.requests).unwrap_or(requests).max(window.failed);
        let is_recent = now.saturating_sub(self.last_failure) < EXPIRY;
        (is_recent && window.failed * 2 > among).then(|| proxy::Outage {
            failed: window.failed,
            among,
            seconds: now.saturating_sub(window.start) / 1000,
            ..self.cause.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use sample::termination::Termination;

    use super::*;

    fn record(termination: Termination, status: u16) -> Record {
        let new = Record::new("web".into(), std::time::UNIX_EPOCH, true);
        Record { termination, status, ..new }
    }

    #[derive(Default)]
    struct Site {
        outage: Outage,
        requests: u64,
        now: Millis,
    }

    impl Site {
        /// Plays `count` requests, one every `gap` ms; `pattern` repeats, with `x` for a failure.
        fn play(&mut self, count: usize, gap: Millis, pattern: &str) -> Option<(u64, u64)> {
            for outcome in pattern.chars().cycle().take(count) {
                self.requests += 1;
                if outcome == 'x' {
                    self.outage.count(
                        &record(Termination::default(), 500),
                        self.requests,
                        self.now,
                    );
                }
                self.now += gap;
            }
            self.outage.current(self.requests, self.now).map(|it| (it.failed, it.among))
        }
    }

    #[test]
    fn an_outage_starts_after_five_seconds_despite_earlier_traffic_and_ends_with_success() {
        let mut site = Site::default();
        assert_eq!(site.play(10_000, 10, "."), None);
        assert_eq!(site.play(49, 100, "x"), None);
        assert_eq!(site.play(1, 100, "x"), Some((50, 50)));
        assert_eq!(site.play(1000, 100, "x"), Some((50, 50)));
        assert_eq!(site.play(49, 100, "."), Some((50, 99)));
        assert_eq!(site.play(1, 100, "."), None);
    }

    #[test]
    fn only_a_majority_is_an_outage() {
        assert_eq!(Site::default().play(150, 100, "xx..."), None);
        assert_eq!(Site::default().play(150, 100, "xxx.."), Some((30, 50)));
    }

    #[test]
    fn a_quiet_site_needs_five_failures_and_recovers_without_traffic() {
        let mut site = Site::default();
        assert_eq!(site.play(4, 20_000, "x"), None);
        assert_eq!(site.play(1, 20_000, "x"), Some((5, 5)));
        site.now += EXPIRY;
        assert_eq!(site.play(0, 0, "."), None);
        assert_eq!(site.play(1, 20_000, "x"), None);
    }

    #[test]
    fn denials_client_aborts_and_idle_tunnels_are_not_failures() {
        for (cause, phase, status, expected) in [
            (Cause::Normal, Phase::None, 500, true),
            (Cause::ServerAbort, Phase::Connect, 0, true),
            (Cause::ServerTimeout, Phase::Headers, 504, true),
            (Cause::LocalResponse, Phase::Request, 503, true),
            (Cause::Normal, Phase::None, 404, false),
            (Cause::ProxyAbort, Phase::Request, 403, false),
            (Cause::ProxyAbort, Phase::Tarpit, 500, false),
            (Cause::ClientAbort, Phase::Data, 200, false),
            (Cause::ServerTimeout, Phase::Data, 101, false),
        ] {
            let termination = Termination { cause, phase };
            assert_eq!(has_failed(&record(termination, status)), expected, "{termination}");
        }
    }
}
