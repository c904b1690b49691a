//! Runs the tutorial scenarios of `standfast lab --scenario` with real web servers and databases:
//! with Standfast, or with Keepalived and HAProxy if `STANDFAST_COMPARE=1`. `make tutorials`
//! fetches the dependencies.

use std::process::ExitCode;

use e2e::Test;
use lab::narrator::Narrator;
use lab::scenario::Scenario;
use lab::subject::Subject;

pub(crate) fn main() -> ExitCode {
    e2e::run(2, || {
        let daemon = e2e::daemon()?;
        let tests = ["galera", "apache"].map(|name| {
            let subject = daemon.clone();
            Test::new(format!("{name} ({subject})"), move || Ok(run(name, &subject)?))
                .has_standfast(daemon.is_standfast())
                // Apache and MariaDB run as users of their own.
                .needs_root(true)
        });
        Ok(tests.into())
    })
}

fn run(name: &str, subject: &Subject) -> Result<(), String> {
    let scenario = Scenario::find(name).ok_or("no such scenario")?;
    let mut cluster = scenario.build([subject, subject]).map_err(|error| error.to_string())?;
    let mut output = Vec::new();
    scenario
        .play(&mut cluster, &mut Narrator(&mut output))
        .map_err(|error| format!("{}\n{error}", String::from_utf8_lossy(&output)))
}
