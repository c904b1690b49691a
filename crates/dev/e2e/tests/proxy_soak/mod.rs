//! Proxy soak test: clients send requests continuously while it is reloaded, its servers die, its
//! worker is killed, operators issue commands and clients abort.
//!
//! Every response must match its request, be complete and come from the right server. Requests may fail
//! only briefly after a server or the worker died, or after a command closed sessions. A reload must lose
//! none. No descriptors or memory may leak.
//!
//! ```text
//! cargo test --test product -- proxy_soak                 15 s with seed 1
//! cargo test --test product -- proxy_soak --seconds 600   ten minutes, a random seed
//! STANDFAST_COMPARE=1 cargo test …                          the same with HAProxy
//! ```

mod origin;
mod proxy;
mod visitor;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use e2e::rng::Rng;
use lab::heartbeat;

use self::origin::Origin;
use self::proxy::Proxy;
use self::visitor::Visitors;

const ORIGINS: usize = 4;
const VISITORS: u64 = 6;
/// Requests may fail for this long after a disruptive step.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

pub(crate) fn main() -> ExitCode {
    if let Err(error) = e2e::enter().and_then(|()| e2e::private_network()) {
        eprintln!("proxy soak: {error}");
        return ExitCode::FAILURE;
    }
    let mut words = std::env::args().skip(1);
    let (mut seconds, mut seed) = (None, None);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--seconds" => seconds = words.next().and_then(|value| value.parse().ok()),
            "--seed" => seed = words.next().and_then(|value| value.parse().ok()),
            _ => {}
        }
    }
    let random_seed =
        || SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |it| it.subsec_micros());
    let seed = seed.unwrap_or_else(|| if seconds.is_some() { random_seed().into() } else { 1 });
    let time = Duration::from_secs(seconds.unwrap_or(15));
    println!("proxy soak: seed {seed}, {} s", time.as_secs());
    match soak(seed, time) {
        Ok(summary) => {
            println!("test result: ok. proxy soak: {summary}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            println!("{text}");
            println!("test result: FAILED. proxy soak with seed {seed}");
            ExitCode::FAILURE
        }
    }
}

/// What a step did, and for how long requests may fail after it.
struct Step {
    at: Instant,
    what: String,
    allowed_outage: Duration,
}

fn soak(seed: u64, time: Duration) -> Result<String, String> {
    let mut rng = Rng::new(seed);
    let mut origins: Vec<_> = (1..=ORIGINS).map(Origin::start).collect();
    let ports: Vec<_> = origins.iter().map(Origin::port).collect();
    let mut proxy = Proxy::start(&ports)?;
    let started = Instant::now();
    let mut steps = Vec::new();

    // The baseline usage, after a warm-up.
    let warm = Visitors::start(VISITORS, proxy.port(), seed);
    thread::sleep(Duration::from_secs(2));
    let mut served = warm.stop();
    let before = proxy.idle_usage()?;

    let visitors = Visitors::start(VISITORS, proxy.port(), seed + 100);
    while started.elapsed() < time {
        thread::sleep(Duration::from_millis(50 + rng.below(250) as u64));
        let at = Instant::now();
        let origin = rng.below(ORIGINS);
        let (what, allowed_outage) = match rng.below(20) {
            0..=6 => (proxy.reload(&mut rng)?, Duration::ZERO),
            7 => (proxy.reload_broken()?, Duration::ZERO),
            8..=10 if origins.iter().all(Origin::is_running) => {
                origins[origin].kill();
                (format!("server {} dies", origin + 1), RECOVERY_TIME)
            }
            8..=12 => {
                origins.iter_mut().for_each(Origin::restart);
                ("all servers are restarted".to_owned(), Duration::ZERO)
            }
            13 if proxy.is_standfast() => {
                proxy.kill_worker()?;
                ("the worker is killed".to_owned(), RECOVERY_TIME * 2)
            }
            14 => (
                proxy.command(&format!("shutdown sessions server be/s{}", origin + 1))?,
                RECOVERY_TIME,
            ),
            // Drain only the first two, so that one server remains if another is dead.
            15 => (
                proxy.command(&format!("set server be/s{} state drain", origin % 2 + 1))?,
                Duration::ZERO,
            ),
            16 => (proxy.command("show sess")?, Duration::ZERO),
            17 => (proxy.command("show stat")?, Duration::ZERO),
            _ => {
                for server in 1..=ORIGINS {
                    proxy.command(&format!("set server be/s{server} state ready"))?;
                }
                ("all servers are ready".to_owned(), Duration::ZERO)
            }
        };
        steps.push(Step { at, what, allowed_outage });
    }
    let totals = visitors.stop();
    served.add(&totals);
    let report = |text: String| {
        let tail = steps.iter().rev().take(12).rev();
        let lines: Vec<_> = tail
            .map(|step| format!("  {:7.3} s  {}", (step.at - started).as_secs_f64(), step.what))
            .collect();
        format!("{}\n{}{text}", lines.join("\n"), proxy.log_tail())
    };
    for failure in &totals.failures {
        let is_expected = steps.iter().any(|step| {
            // A stall prolongs an expected outage, but does not justify one.
            let stall = heartbeat::stalled(step.at).min(step.allowed_outage);
            step.at <= failure.at
                && failure.at <= step.at + step.allowed_outage + stall + failure.took
        });
        if failure.is_wrong || !is_expected {
            let near: Vec<_> = steps
                .iter()
                .filter(|step| step.at <= failure.at)
                .rev()
                .take(4)
                .map(|step| format!("{:.3} s {}", (step.at - started).as_secs_f64(), step.what))
                .collect();
            return Err(report(format!(
                "at {:.3} s, after {:?}: {}",
                (failure.at - started).as_secs_f64(),
                near,
                failure.what
            )));
        }
    }

    origins.iter_mut().for_each(Origin::restart);
    let after = proxy.idle_usage()?;
    if after.descriptors > before.descriptors + 10 {
        return Err(report(format!(
            "{} descriptors are open, {} were at the start",
            after.descriptors, before.descriptors
        )));
    }
    if after.memory > before.memory * 3 / 2 + (32 << 20) {
        return Err(report(format!(
            "{} MB of memory, {} MB at the start",
            after.memory >> 20,
            before.memory >> 20
        )));
    }
    proxy.stop()?;
    Ok(format!(
        "{} steps, {} requests, {} failed as expected, {} idle connections closed, {} MB",
        steps.len(),
        served.responses,
        served.failures.len(),
        served.closed,
        after.memory >> 20,
    ))
}

/// A flag that stops threads.
type Flag = Arc<std::sync::atomic::AtomicBool>;

fn is_set(flag: &Flag) -> bool {
    flag.load(Ordering::Relaxed)
}
