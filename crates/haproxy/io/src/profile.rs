//! The CPU use of sessions, for `cpu_calls`, related fetches and `show profiling`.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

/// A session's polls, and its CPU time and scheduling latency in nanoseconds while profiling was on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work {
    calls: u64,
    nanos: u64,
    waited: u64,
}

thread_local! {
    /// The counters of the request that this thread is serving.
    static NOW: Cell<Work> = const { Cell::new(Work { calls: 0, nanos: 0, waited: 0 }) };
    /// When this thread last woke up.
    static AWAKE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// `profiling.tasks` and `set profiling tasks`
static IS_ENABLED: AtomicBool = AtomicBool::new(false);
/// Polls, CPU time and latency of all sessions since profiling was turned on.
static TOTALS: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

/// Records that this thread has woken up.
pub(crate) fn wake() {
    if IS_ENABLED.load(Relaxed) {
        AWAKE.set(Some(Instant::now()));
    }
}

/// Polls a session and adds the cost to `work`.
pub(crate) fn measure_poll<T>(work: &mut Work, turn: impl FnOnce() -> T) -> T {
    let started = IS_ENABLED.load(Relaxed).then(Instant::now);
    let waited = started.and_then(|started| Some(started.duration_since(AWAKE.get()?)));
    let waited = waited.map_or(0, |waited| waited.as_nanos() as u64);
    NOW.set(Work { calls: work.calls + 1, nanos: work.nanos, waited: work.waited + waited });
    let done = turn();
    *work = NOW.get();
    if let Some(started) = started {
        let nanos = started.elapsed().as_nanos() as u64;
        work.nanos += nanos;
        TOTALS[0].fetch_add(1, Relaxed);
        TOTALS[1].fetch_add(nanos, Relaxed);
        TOTALS[2].fetch_add(waited, Relaxed);
    }
    done
}

/// Resets the counters for the next request on the same connection.
pub fn next_request() {
    NOW.set(Work { calls: 1, ..Work::default() });
}

/// The polls and CPU nanoseconds of the current request.
pub fn now() -> (u64, u64) {
    let Work { calls, nanos, .. } = NOW.get();
    (calls, nanos)
}

/// The scheduling latency of the current request, in nanoseconds.
pub fn waited() -> u64 {
    NOW.get().waited
}

/// Turns profiling on or off. A change resets the totals.
pub fn set_enabled(on: bool) {
    if IS_ENABLED.swap(on, Relaxed) != on {
        TOTALS.iter().for_each(|sum| sum.store(0, Relaxed));
    }
}

/// The output of `show profiling`.
pub fn text(activity: bool) -> String {
    let state = if IS_ENABLED.load(Relaxed) { "on" } else { "off" };
    let mut text = format!(
        "Per-task CPU profiling              : {state:<13} # set profiling tasks {{on|auto|off}}\n\
         Memory usage profiling              : off           # set profiling memory {{on|off}}\n"
    );
    let [calls, nanos, waited] = [&TOTALS[0], &TOTALS[1], &TOTALS[2]].map(|sum| sum.load(Relaxed));
    if activity {
        text.push_str(
            "Tasks activity:\n  function                      calls   cpu_tot   cpu_avg   lat_tot   lat_avg\n",
        );
    }
    if activity && calls > 0 {
        let [cpu, latency] = [nanos, waited].map(|all| {
            let (total, mean) = (format_nanos(all), format_nanos(all / calls));
            format!("{total:>9} {mean:>9}")
        });
        text.push_str(&format!("  process_stream          {calls:>11} {cpu} {latency}\n"));
    }
    text
}

/// Formats a duration like `3.116us`.
fn format_nanos(nanos: u64) -> String {
    let nanos = nanos as f64;
    match nanos {
        0.0..1e3 => format!("{nanos:.1}ns"),
        1e3..1e6 => format!("{:.3}us", nanos / 1e3),
        1e6..1e9 => format!("{:.3}ms", nanos / 1e6),
        _ => format!("{:.3}s", nanos / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_are_counted_for_each_request() {
        let mut work = Work::default();
        measure_poll(&mut work, || ());
        assert_eq!(measure_poll(&mut work, || now().0), 2);
        measure_poll(&mut work, next_request);
        assert_eq!(measure_poll(&mut work, || now().0), 2);
        assert_eq!(
            [format_nanos(12), format_nanos(3116), format_nanos(2_500_000)],
            ["12.0ns", "3.116us", "2.500ms"]
        );
    }
}
