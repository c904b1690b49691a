//! Tests of each failure mode with real sockets, each in its own network namespace.
//!
//! Each test also has its own process: some exhaust the file descriptors, and only a
//! single-threaded process can enter a user namespace (which avoids the need for root).

mod ping;
mod runner;
mod scripts;
mod tcp;
mod udp;

use std::future::Future;
use std::net::SocketAddr;
use std::process::{Command, ExitCode};
use std::rc::Rc;
use std::time::Duration;

use ipvs_checks::{Change, CheckId, CheckSpec, Checkers, Environment, Event, Start};
use keepalived_conf::model::checker::{Checker, CheckerKind, Timing};
use libtest_mimic::{Arguments, Trial};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use standfast_ipvs_checks as ipvs_checks;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::LocalSet;
use tokio::time::timeout;

/// How long a test waits for an expected event.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Names the test that a child process runs.
const CASE: &str = "STANDFAST_TEST_CASE";

fn main() -> ExitCode {
    let tests = [scripts::TESTS, tcp::TESTS, udp::TESTS, ping::TESTS, runner::TESTS].concat();
    if let Ok(case) = std::env::var(CASE) {
        testkit::enter_network_namespace();
        ip("link set lo up");
        // The caller's limit may be a million.
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
        setrlimit(Resource::RLIMIT_NOFILE, hard.min(4096), hard).expect("a soft limit");
        let (_, test) = tests.iter().find(|(name, _)| *name == case).expect("a test of this name");
        test();
        return ExitCode::SUCCESS;
    }
    let mut arguments = Arguments::from_args();
    // The tests wait most of the time.
    arguments.test_threads.get_or_insert(4);
    let trials = tests.into_iter().map(|(name, _)| {
        Trial::test(name, move || {
            let status = Command::new(std::env::current_exe()?).env(CASE, name).status()?;
            if status.success() { Ok(()) } else { Err(status.into()) }
        })
    });
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

type Test = (&'static str, fn());

fn ip(arguments: &str) {
    let status =
        Command::new("ip").args(arguments.split(' ')).status().expect("iproute2 is installed");
    assert!(status.success(), "ip {arguments}");
}

/// Rules of nftables, in the syntax of `nft -f`.
fn nft(rules: &str) {
    let status = Command::new("nft").arg(rules).status().expect("nftables is installed");
    assert!(status.success(), "nft {rules}");
}

/// Runs a test's future as the role runs checks.
fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, test)
}

/// Probes every 50 ms, without retries and warm-up.
fn fast_schedule() -> Timing {
    Timing {
        delay_loop: Duration::from_millis(50),
        retry: 0,
        delay_before_retry: Duration::from_millis(20),
        warmup: Duration::ZERO,
        alpha: false,
        steps: 1,
        retry_when_down: false,
        from_start: false,
        fast_recovery: false,
    }
}

/// One check and its events.
struct Watched {
    checkers: Checkers,
    events: UnboundedReceiver<Event>,
}

const ID: CheckId = CheckId(7);

impl Watched {
    fn new(kind: CheckerKind, schedule: Timing) -> Self {
        Self::started(kind, schedule, Start::Fresh)
    }

    fn started(kind: CheckerKind, schedule: Timing, start: Start) -> Self {
        let (sender, events) = unbounded_channel();
        let checkers = Checkers::new(sender, Environment { seed: Some(1) });
        let check = Rc::new(Checker { kind, schedule, log_all_failures: false, block: 0 });
        checkers.start(CheckSpec { id: ID, check, start });
        Self { checkers, events }
    }

    /// Waits for the next event.
    async fn change(&mut self) -> Change {
        let event = timeout(TEST_TIMEOUT, self.events.recv()).await.expect("an event in time");
        let event = event.expect("the checks are still running");
        assert_eq!(event.id, ID);
        event.change
    }

    /// Expects the check to come up next.
    async fn up(&mut self) -> probe::Success {
        match self.change().await {
            Change::Up(success) => success,
            other => panic!("{other:?} instead of up"),
        }
    }

    /// Expects the check to go down next, and returns the failure's text without its duration.
    async fn down(&mut self) -> String {
        match self.change().await {
            Change::Down { failure, .. } => without_duration(&failure.to_string()),
            other => panic!("{other:?} instead of down"),
        }
    }

    fn runs(&self) -> u64 {
        self.checkers.status(ID).map_or(0, |status| status.runs)
    }

    /// Waits for `count` more probes.
    async fn await_probes(&self, count: u64) {
        let enough = self.runs() + count;
        let wait = async {
            while self.runs() < enough {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TEST_TIMEOUT, wait).await.expect("probes in time");
    }
}

/// `connection refused by 127.0.0.1:80 after 3 ms` without its last part, which differs every time.
fn without_duration(text: &str) -> String {
    match text.rsplit_once(" after ") {
        // A script's timeout is a setting, not a measurement.
        Some(("timed out", _)) | None => text.to_owned(),
        Some((start, time)) => {
            let millis = time.strip_suffix(" ms").unwrap_or_else(|| panic!("no time in {text}"));
            millis.parse::<u64>().unwrap_or_else(|_| panic!("no time in {text}"));
            start.to_owned()
        }
    }
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address and a port")
}
