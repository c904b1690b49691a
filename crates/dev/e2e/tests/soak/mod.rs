//! Soak test: random faults against three nodes, two with Standfast and one with Keepalived.
//!
//! After every step, once the protocol's time has passed, each virtual address is held by exactly
//! one of the nodes that can hold it, and stays there. In the end nothing is left over: no address,
//! route, rule, link, nftables table, sysctl, process or descriptor.
//!
//! ```text
//! cargo test --test product -- soak                    40 s with seed 1
//! cargo test --test product -- soak --seconds 600      ten minutes, a random seed
//! cargo test --test product -- soak --seed 7 --steps 9 the first nine steps of seed 7
//! ```
//!
//! The same seed gives the same steps. The daemons' behaviour also depends on timing, so
//! a failure may need a few runs to show again.

mod cluster;
mod conf;
mod fault;
mod leftovers;

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use e2e::rng::Rng;
use lab::subject::Mode;

use self::cluster::Cluster;

/// The command line's options.
struct Options {
    seed: u64,
    seconds: u64,
    steps: usize,
}

pub(crate) fn main() -> ExitCode {
    let options = match parse_options(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(text) => {
            eprintln!("soak: {text}");
            return ExitCode::FAILURE;
        }
    };
    if let Err(error) = e2e::enter() {
        eprintln!("soak: {error}");
        return ExitCode::FAILURE;
    }
    if !Mode::current().includes(true) {
        println!("test result: ok. soak: not run with Keepalived alone");
        return ExitCode::SUCCESS;
    }
    let seed = options.seed;
    println!("soak: seed {seed}, {} s", options.seconds);
    match soak(&options) {
        Ok(steps) => {
            println!("test result: ok. soak: {steps} steps with seed {seed}");
            ExitCode::SUCCESS
        }
        Err((step, text)) => {
            println!("{text}");
            println!("test result: FAILED. soak: step {step} of seed {seed}; repeat with");
            println!("  cargo test --test product -- soak --seed {seed} --steps {step}");
            ExitCode::FAILURE
        }
    }
}

/// Parses `--seconds N`, `--seed N` and `--steps N`. Other options are for test runners and are ignored.
fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let (mut seed, mut seconds, mut steps) = (None, None, None);
    while let Some(word) = words.next() {
        let slot = match word.as_str() {
            "--seed" => &mut seed,
            "--seconds" => &mut seconds,
            "--steps" => &mut steps,
            _ => continue,
        };
        let value = words.next().and_then(|value| value.parse::<u64>().ok());
        *slot = Some(value.ok_or_else(|| format!("{word} needs a number"))?);
    }
    // The default run is reproducible. A long one uses a random seed to find new bugs.
    let random_seed = || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::from(now.subsec_nanos()) % 100_000
    };
    Ok(Options {
        seed: seed.unwrap_or_else(|| if seconds.is_some() { random_seed() } else { 1 }),
        seconds: seconds.unwrap_or(if steps.is_some() { 3600 } else { 40 }),
        steps: steps.and_then(|steps| usize::try_from(steps).ok()).unwrap_or(usize::MAX),
    })
}

/// Runs the test. Returns the number of steps, or the step that failed and a report.
fn soak(options: &Options) -> Result<usize, (usize, String)> {
    let mut rng = Rng::new(options.seed);
    let mut cluster = Cluster::build().map_err(|text| (0, text))?;
    let deadline = Instant::now() + Duration::from_secs(options.seconds);
    let mut step = 0;
    let mut run = || {
        cluster.start()?;
        while step < options.steps && Instant::now() < deadline {
            step += 1;
            cluster.step(step, &mut rng)?;
        }
        cluster.finish()
    };
    // Put the error last, where it is visible.
    run().map_err(|text: String| (step, format!("{}soak: {text}", cluster.diagnostics())))?;
    Ok(step)
}
