//! What widely read tutorials promise, with real web servers and databases: the scenarios of
//! `standfast lab --scenario`, played with Standfast, and with Keepalived and HAProxy.
//! `make tutorials` fetches what they need.

use std::process::ExitCode;

use lab::scenario::Scenario;
use lab::subject::Subject;
use lab::teller::Teller;
use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    if let Err(error) = lab::enter() {
        eprintln!("scenarios: {error}");
        return ExitCode::FAILURE;
    }
    let Some(ours) = Subject::standfast() else {
        eprintln!("scenarios: Standfast is not built; `cargo build -p standfast` builds it");
        return ExitCode::FAILURE;
    };
    // Apache and MariaDB run as users of their own.
    let hopeless = lab::rootless();
    let subjects = [Some(ours), Subject::keepalived()];
    let plays =
        subjects.into_iter().flatten().flat_map(|it| [("apache", it.clone()), ("galera", it)]);
    let trials = plays.map(|(name, subject)| {
        let called = format!("{name} ({subject})");
        Trial::test(called, move || play(name, &subject).map_err(Into::into))
            .with_ignored_flag(hopeless)
    });
    let mut arguments = Arguments::from_args();
    // They wait most of the time.
    arguments.test_threads.get_or_insert(4);
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn play(name: &str, subject: &Subject) -> Result<(), String> {
    let scenario = Scenario::find(name).ok_or("no such scenario")?;
    let mut cluster = scenario.build([subject, subject]).map_err(|error| error.to_string())?;
    let mut told = Vec::new();
    scenario
        .play(&mut cluster, &mut Teller(&mut told))
        .map_err(|error| format!("{}\n{error}", String::from_utf8_lossy(&told)))
}
