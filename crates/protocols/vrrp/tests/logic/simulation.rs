//! The cluster simulation: 10,000 seeds, or STANDFAST_SEEDS of them from START.
#![allow(clippy::disallowed_methods, reason = "the number of seeds comes from the environment")]

use std::sync::atomic::{AtomicU64, Ordering};

use crate::support::{cluster, load};

#[expect(clippy::disallowed_methods, reason = "the environment selects the seeds")]
fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

#[test]
fn clusters_converge_to_one_master() {
    let seeds = number("STANDFAST_SEEDS", 10_000);
    let start = number("START", 0);
    let end = start + seeds;
    let next = AtomicU64::new(start);
    let packets = AtomicU64::new(0);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let failures = std::thread::scope(|scope| {
        let work = || {
            let mut failures = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end || failures.len() >= 5 {
                    return failures;
                }
                let outcome = cluster::run(seed, false);
                packets.fetch_add(outcome.packets, Ordering::Relaxed);
                failures.extend(outcome.failure.map(|failure| (seed, failure)));
            }
        };
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect::<Vec<_>>()
    });
    let mut report = String::new();
    for (seed, failure) in &failures {
        let path = std::env::temp_dir().join(format!("standfast-seed-{seed}.pcap"));
        let outcome = cluster::run(*seed, true);
        if let Some(capture) = outcome.capture {
            std::fs::write(&path, capture).expect("the capture can be written");
        }
        report += &format!(
            "seed {seed}: {failure}\n  packets: {}\n  replay:  cargo run -p standfast-vrrp --example \
             simulate -- --replay {seed} --pcap {}\n",
            path.display(),
            path.display()
        );
    }
    assert!(failures.is_empty(), "\n{report}");
    assert!(packets.into_inner() > seeds * 20, "too few packets for a meaningful test");
}

/// BFD must not cause a takeover under conditions that adverts tolerate. For more seeds:
/// `payload run --release -p standfast-vrrp --example simulate -- --load 1000000`.
#[test]
fn load_causes_no_takeover() {
    let mut alarms = 0;
    for seed in 0..300 {
        let (failure, false_alarms) = load::run(seed);
        assert_eq!(failure, None, "seed {seed}");
        alarms += false_alarms;
    }
    assert!(alarms > 50, "too few false alarms for a meaningful test: {alarms}");
}

/// Seeds beyond the first 10,000 that have exposed bugs.
#[test]
fn regression_seeds_pass() {
    let seeds = [20_283, 21_493, 222_001, 461_623, 853_652, 863_210, 33_275_035];
    for seed in
        seeds.into_iter().chain([38_502_263, 38_586_056, 39_123_653, 40_752_214, 46_840_576])
    {
        assert_eq!(cluster::run(seed, false).failure, None, "seed {seed}");
    }
}

#[test]
fn a_seed_replays_exactly() {
    for seed in [3, 170, 1109] {
        let (first, second) = (cluster::run(seed, true), cluster::run(seed, true));
        assert_eq!(first.log, second.log);
        assert_eq!(first.capture, second.capture);
        assert!(first.log.len() > 20, "there is something to compare");
    }
}
