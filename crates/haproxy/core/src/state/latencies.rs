//! A backend's histograms of response time and queue time, for `standfast top` and for Prometheus.
//!
//! A request that did not wait in a queue writes one cache line here. Memory does not depend on the number of threads:
//! a backend has up to three histograms of 1.2 kB, each allocated for its first sample.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use control::latency::{CLASSES, class};

/// The upper bounds of the buckets of response times, in milliseconds.
const RESPONSE_BOUNDS: [u64; 10] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000];
/// The upper bounds for queue times. Each must be the longest time of its cell.
const QUEUE_BOUNDS: [u64; 5] = [0, 10, 100, 1000, 10_000];

/// The times of a backend's requests.
///
/// Requests that waited are counted apart from the others, so every bucket is a sum of counters. A difference could
/// fall between two scrapes, which Prometheus would take for a restart.
#[derive(Debug, Default)]
pub struct Latencies {
    /// The response times of requests that did not wait.
    direct: Histogram,
    /// The response times of requests that waited.
    queued: Histogram,
    /// The queue times of requests that waited.
    waits: Histogram,
}

/// A histogram as Prometheus reads it. Times are in milliseconds.
#[derive(Debug, PartialEq, Eq)]
pub struct Buckets {
    /// Each upper bound, with the number of samples that do not exceed it.
    pub cumulative: Vec<(u64, u64)>,
    /// The number of samples.
    pub count: u64,
    pub sum: u64,
}

impl Latencies {
    /// Counts a request. `response` includes `queue`; both are in milliseconds.
    pub(crate) fn count(&self, queue: u64, response: u64) {
        if queue == 0 {
            return self.direct.count(response);
        }
        self.queued.count(response);
        self.waits.count(queue);
    }

    /// The response times in the classes of [`control::latency`], without trailing empty classes.
    pub fn read(&self) -> Vec<u64> {
        let mut classes = Vec::new();
        for (index, count) in self.direct.counts().chain(self.queued.counts()) {
            let class = index - RESPONSE_BOUNDS.iter().filter(|it| cell(**it) < index).count();
            classes.resize(classes.len().max(class + 1), 0);
            classes[class] += count;
        }
        classes
    }

    /// The response times. `None` before the first request.
    pub fn response_times(&self) -> Option<Buckets> {
        let counts = self.direct.counts().chain(self.queued.counts());
        self.buckets(&RESPONSE_BOUNDS, counts, self.direct.sum() + self.queued.sum())
    }

    /// The queue times. `None` before the first request.
    pub fn queue_times(&self) -> Option<Buckets> {
        let direct = self.direct.counts().map(|(_, count)| (cell(0), count));
        self.buckets(&QUEUE_BOUNDS, direct.chain(self.waits.counts()), self.waits.sum())
    }

    fn buckets(
        &self,
        bounds: &[u64],
        counts: impl Iterator<Item = (usize, u64)>,
        sum: u64,
    ) -> Option<Buckets> {
        self.direct.0.get().or(self.queued.0.get())?;
        let counts: Vec<_> = counts.collect();
        let up_to = |last| counts.iter().filter(|(at, _)| *at <= last).map(|(_, it)| it).sum();
        let cumulative = bounds.iter().map(|&bound| (bound, up_to(cell(bound)))).collect();
        Some(Buckets { cumulative, count: up_to(CELLS), sum })
    }

    /// Resets all counts (`clear counters all`).
    pub fn clear(&self) {
        for cell in [&self.direct, &self.queued, &self.waits].into_iter().flat_map(Histogram::cells)
        {
            cell.count.store(0, Relaxed);
            cell.sum.store(0, Relaxed);
        }
    }
}

const CELLS: usize = CLASSES + RESPONSE_BOUNDS.len();

/// The index of the cell for a time. A cell ends wherever a class or a bucket ends, so both can be read exactly.
fn cell(milliseconds: u64) -> usize {
    class(milliseconds) + RESPONSE_BOUNDS.iter().take_while(|it| **it < milliseconds).count()
}

#[derive(Debug, Default)]
struct Histogram(OnceLock<Box<[Cell; CELLS]>>);

/// Each cell has its own sum, because that is on the cache line of its count.
#[derive(Debug, Default)]
#[repr(align(16))]
struct Cell {
    count: AtomicU64,
    sum: AtomicU64,
}

impl Histogram {
    fn count(&self, milliseconds: u64) {
        let cells = self.0.get_or_init(|| Box::new(std::array::from_fn(|_| Cell::default())));
        let cell = &cells[cell(milliseconds)];
        cell.count.fetch_add(1, Relaxed);
        if milliseconds > 0 {
            cell.sum.fetch_add(milliseconds, Relaxed);
        }
    }

    fn cells(&self) -> &[Cell] {
        self.0.get().map_or(&[], |cells| &cells[..])
    }

    /// The index and count of each cell that has samples.
    fn counts(&self) -> impl Iterator<Item = (usize, u64)> {
        self.cells().iter().map(|it| it.count.load(Relaxed)).enumerate().filter(|(_, it)| *it > 0)
    }

    fn sum(&self) -> u64 {
        self.cells().iter().map(|it| it.sum.load(Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_and_buckets_are_exact() {
        let (latencies, mut classes) = (Latencies::default(), vec![0; CLASSES]);
        let samples: Vec<(u64, u64)> =
            (0..130_000).flat_map(|time| [(0, time), (time, time + 3)]).collect();
        for &(queue, response) in &samples {
            latencies.count(queue, response);
            classes[class(response)] += 1;
        }
        let expected = |bounds: &[u64], time: fn(&(u64, u64)) -> u64| {
            let up_to = |bound| samples.iter().filter(|it| time(it) <= bound).count() as u64;
            Some(Buckets {
                cumulative: bounds.iter().map(|&bound| (bound, up_to(bound))).collect(),
                count: samples.len() as u64,
                sum: samples.iter().map(time).sum(),
            })
        };
        assert_eq!(latencies.read(), classes);
        assert_eq!(latencies.queue_times(), expected(&QUEUE_BOUNDS, |it| it.0));
        assert_eq!(latencies.response_times(), expected(&RESPONSE_BOUNDS, |it| it.1));
    }

    #[test]
    fn histograms_exist_from_the_first_request_on() {
        let latencies = Latencies::default();
        assert_eq!((latencies.response_times(), latencies.queue_times()), (None, None));
        latencies.count(0, 2);
        assert_eq!(latencies.read(), [0, 0, 1]);
        assert!(latencies.queued.cells().is_empty() && latencies.waits.cells().is_empty());
        latencies.clear();
        assert_eq!(latencies.response_times().map(|it| (it.count, it.sum)), Some((0, 0)));
    }
}
