//! Somebody is woken at night, and asks the nodes: do `standfast explain`, `timeline` and `doctor` name the
//! cause in their first lines? The plays are scenarios of `standfast lab --scenario`.

use std::process::ExitCode;
use std::time::Duration;

use lab::cluster::Cluster;
use lab::journal::wait_until;
use lab::scenario::{ALL, Scenario};
use lab::subject::Subject;
use lab::teller::Teller;
use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    if let Err(error) = lab::enter() {
        eprintln!("incidents: {error}");
        return ExitCode::FAILURE;
    }
    let Some(ours) = Subject::standfast() else {
        eprintln!("incidents: Standfast is not built; `cargo build -p standfast` builds it");
        return ExitCode::FAILURE;
    };
    let incidents = ALL.into_iter().filter(|it| !it.answers.is_empty());
    let trials = incidents.map(|it| {
        let ours = ours.clone();
        Trial::test(it.name, move || play(&it, &ours).map_err(Into::into))
    });
    let mut arguments = Arguments::from_args();
    // They wait most of the time.
    arguments.test_threads.get_or_insert(6);
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn play(scenario: &Scenario, subject: &Subject) -> Result<(), String> {
    let mut cluster = scenario.build([subject, subject]).map_err(|error| error.to_string())?;
    let mut told = Vec::new();
    let played = scenario.play(&mut cluster, &mut Teller(&mut told));
    let told = String::from_utf8_lossy(&told);
    played.map_err(|error| format!("{told}\n{error}"))?;
    if scenario.name == "descriptors" { answers_again(&cluster) } else { Ok(()) }
}

/// People take their time between two questions. The clients that wait must not get the descriptor that is kept for them.
fn answers_again(cluster: &Cluster) -> Result<(), String> {
    for _ in 0..2 {
        // The proxy tries to accept ten times a second.
        std::thread::sleep(Duration::from_millis(400));
        let ask = || cluster.lab().node(1).told(&["/run/lab/standfast", "explain", "web"]).ok();
        wait_until(Duration::from_secs(15), || {
            ask().filter(|it| it.contains("no file descriptors"))
        })
        .ok_or_else(|| format!("a later question: {:?}", ask()))?;
    }
    Ok(())
}
