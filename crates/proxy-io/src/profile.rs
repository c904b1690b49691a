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
static MEASURES: AtomicBool = AtomicBool::new(false);
/// Polls, CPU time and latency of all sessions since profiling was turned on.
static ALL: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

/// Records that this thread has woken up.
pub(crate) fn wake() {
    if MEASURES.load(Relaxed) {
        AWAKE.set(Some(Instant::now()));
    }
}

/// Polls a session and adds the cost to `work`.
pub(crate) fn turn<T>(work: &mut Work, turn: impl FnOnce() -> T) -> T {
    let began = MEASURES.load(Relaxed).then(Instant::now);
    let waited = began.and_then(|began| Some(began.duration_since(AWAKE.get()?)));
    let waited = waited.map_or(0, |waited| waited.as_nanos() as u64);
    NOW.set(Work { calls: work.calls + 1, nanos: work.nanos, waited: work.waited + waited });
    let done = turn();
    *work = NOW.get();
    if let Some(began) = began {
        let nanos = began.elapsed().as_nanos() as u64;
        work.nanos += nanos;
        ALL[0].fetch_add(1, Relaxed);
        ALL[1].fetch_add(nanos, Relaxed);
        ALL[2].fetch_add(waited, Relaxed);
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
pub fn measure(on: bool) {
    if MEASURES.swap(on, Relaxed) != on {
        ALL.iter().for_each(|sum| sum.store(0, Relaxed));
    }
}

/// The output of `show profiling`.
pub fn text(activity: bool) -> String {
    let state = if MEASURES.load(Relaxed) { "on" } else { "off" };
    let mut text = format!(
        "Per-task CPU profiling              : {state:<13} # set profiling tasks {{on|auto|off}}\n\
         Memory usage profiling              : off           # set profiling memory {{on|off}}\n"
    );
    let [calls, nanos, waited] = [&ALL[0], &ALL[1], &ALL[2]].map(|sum| sum.load(Relaxed));
    if activity {
        text.push_str(
            "Tasks activity:\n  function                      calls   cpu_tot   cpu_avg   lat_tot   lat_avg\n",
        );
    }
    if activity && calls > 0 {
        let [cpu, latency] = [nanos, waited].map(|all| {
            let (total, mean) = (time(all), time(all / calls));
            format!("{total:>9} {mean:>9}")
        });
        text.push_str(&format!("  process_stream          {calls:>11} {cpu} {latency}\n"));
    }
    text
}

/// Formats a duration like `3.116us`.
fn time(nanos: u64) -> String {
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
    fn turns_are_counted_for_each_request() {
        let mut work = Work::default();
        turn(&mut work, || ());
        assert_eq!(turn(&mut work, || now().0), 2);
        turn(&mut work, next_request);
        assert_eq!(turn(&mut work, || now().0), 2);
        assert_eq!([time(12), time(3116), time(2_500_000)], ["12.0ns", "3.116us", "2.500ms"]);
    }
}
