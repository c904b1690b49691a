//! Checks that `standfast explain`, `timeline` and `doctor` name the cause of an incident in their
//! first lines. The incidents are scenarios of `standfast lab --scenario`.

use std::process::ExitCode;
use std::time::Duration;

use e2e::Test;
use lab::cluster::Cluster;
use lab::journal::{contains, wait_for};
use lab::narrator::Narrator;
use lab::scenario::{ALL, Scenario};
use lab::subject::Subject;

pub(crate) fn main() -> ExitCode {
    // They wait most of the time.
    e2e::run(7, || {
        let ours = e2e::standfast()?;
        // The proxy's incidents are listed last and take longest.
        let incidents = ALL.into_iter().rev().filter(|it| !it.diagnoses.is_empty());
        let tests = incidents.map(|it| {
            let ours = ours.clone();
            Test::new(it.name, move || Ok(run(&it, &ours)?))
        });
        Ok(tests.collect())
    })
}

fn run(scenario: &Scenario, subject: &Subject) -> Result<(), String> {
    let mut cluster = scenario.build([subject, subject]).map_err(|error| error.to_string())?;
    let mut output = Vec::new();
    let result = scenario.play(&mut cluster, &mut Narrator(&mut output));
    let output = String::from_utf8_lossy(&output);
    result.map_err(|error| format!("{output}\n{error}"))?;
    if scenario.name == "descriptors" { explains_again(&cluster) } else { Ok(()) }
}

/// An operator pauses between two commands. Meanwhile, waiting clients must not get the descriptor that is reserved for
/// the commands.
fn explains_again(cluster: &Cluster) -> Result<(), String> {
    for _ in 0..2 {
        // The proxy tries to accept ten times a second.
        std::thread::sleep(Duration::from_millis(400));
        let explain = || cluster.node(1).output(&["/run/lab/standfast", "explain", "web"]);
        let names_cause = || contains(explain().unwrap_or_default(), "no file descriptors");
        wait_for("a later query names the cause", Duration::from_secs(15), names_cause)
            .map_err(|it| it.to_string())?;
    }
    Ok(())
}
