//! Runs the built binary with real processes, addresses and packets in private namespaces: start, stop, reload,
//! crashes, signals and both command lines.
//!
//! `cargo test -p standfast --test daemon -- reload` runs the tests whose name contains `reload`.

mod access;
mod anycast;
mod api;
mod balancer;
mod changed_files;
mod command_line;
mod connections;
mod crash;
mod doctor;
mod drift;
mod journal;
mod lifecycle;
mod machine;
mod openapi;
mod overrides;
mod proxy;
mod reload;
mod routes;
mod secrets;
mod separate_proxy;
mod shortage;
mod stage;
mod unfit;
mod upgrade;

use std::cell::RefCell;
use std::os::unix::process::CommandExt as _;
use std::panic::{self, AssertUnwindSafe};
use std::process::{Command, ExitCode};

use lab::daemon::Logs;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::stage::Stage;

/// A test's name and function.
type Test = (&'static str, fn(&mut Stage));

fn main() -> ExitCode {
    restart_in_clean_environment();
    if let Err(error) = lab::enter() {
        eprintln!("daemon: {error}");
        return ExitCode::FAILURE;
    }
    lab::heartbeat::start();
    let mut arguments = Arguments::from_args();
    // The tests wait most of the time.
    arguments.test_threads.get_or_insert(6);
    panic::set_hook(Box::new(|info| {
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        PANIC_MESSAGE.set(format!("{location}: {}", info.payload_as_str().unwrap_or("panicked")));
    }));
    let families: &[(&str, &[Test])] = &[
        ("access", access::TESTS),
        ("anycast", anycast::TESTS),
        ("api", api::TESTS),
        ("balancer", balancer::TESTS),
        ("changed_files", changed_files::TESTS),
        ("connections", connections::TESTS),
        ("crash", crash::TESTS),
        ("doctor", doctor::TESTS),
        ("command_line", command_line::TESTS),
        ("journal", journal::TESTS),
        ("lifecycle", lifecycle::TESTS),
        ("machine", machine::TESTS),
        ("overrides", overrides::TESTS),
        ("separate_proxy", separate_proxy::TESTS),
        ("reload", reload::TESTS),
        ("routes", routes::TESTS),
        ("secrets", secrets::TESTS),
        ("shortage", shortage::TESTS),
        ("unfit", unfit::TESTS),
        ("upgrade", upgrade::TESTS),
    ];
    let mut trials = Vec::new();
    for &(family, tests) in families {
        for &(name, test) in tests {
            trials.push(Trial::test(format!("{family}::{name}"), move || run_test(test)));
        }
    }
    trials.push(Trial::test("drift::a_pair_reports_its_drift", || {
        run_without_stage(|| drift::run().unwrap_or_else(|error| panic!("{error}")))
    }));
    // It has more machines than a stage. It comes last so that the other tests do not delay the failovers that it times.
    trials.push(Trial::test("proxy::the_address_follows_the_proxy", || {
        run_without_stage(proxy::the_address_follows_the_proxy)
    }));
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// The daemons inherit their environment, so the caller's variables (`NOTIFY_SOCKET`, `COLUMNS`, `TZ`), umask and
/// ignored signals must not reach them.
fn restart_in_clean_environment() {
    const MARK: &str = "STANDFAST_TEST_CLEAN";
    if std::env::var_os(MARK).is_some() {
        return;
    }
    let is_kept = |name: &str| ["CI", "PATH", "RUST_BACKTRACE"].contains(&name);
    let error = Command::new("/bin/sh")
        .args([
            "-c",
            r#"umask 022 && PATH=$PATH:/usr/sbin:/sbin exec env --default-signal "$0" "$@""#,
        ])
        .arg(std::env::current_exe().expect("own path"))
        .args(std::env::args_os().skip(1))
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_kept)))
        .env(MARK, "1")
        .exec();
    panic!("/bin/sh: {error}");
}

thread_local! {
    /// The panic message of this thread's test.
    static PANIC_MESSAGE: RefCell<String> = const { RefCell::new(String::new()) };
}

fn run_without_stage(test: fn()) -> Result<(), Failed> {
    let logs = Logs::default();
    logs.collect();
    panic::catch_unwind(test).map_err(|_| logs.append_to(PANIC_MESSAGE.take()).into())
}

fn run_test(test: fn(&mut Stage)) -> Result<(), Failed> {
    let mut stage = panic::catch_unwind(Stage::build).map_err(|_| PANIC_MESSAGE.take())?;
    panic::catch_unwind(AssertUnwindSafe(|| test(&mut stage)))
        .map_err(|_| format!("{}\n{}", PANIC_MESSAGE.take(), stage.lab.diagnostics()))?;
    Ok(())
}
