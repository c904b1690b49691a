//! The demo and the lab without Standfast, with Keepalived on both nodes.
//!
//! `cargo run -p standfast-lab --example lab -- demo` (or `lab`, or `shell n1`).

use std::io::{stdin, stdout};
use std::process::ExitCode;

use standfast_lab::subject::Subject;
use standfast_lab::{LabError, demo, enter_with_pid_file, interactive, scenario};

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), LabError> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let keepalived = || Subject::keepalived().ok_or_else(|| LabError::Missing("Keepalived".into()));
    match args.as_slice() {
        ["demo"] => {
            enter_with_pid_file(None)?;
            let subject = keepalived()?;
            demo::run(&subject, &subject, &mut stdout()).map(drop)
        }
        ["lab"] => {
            enter_with_pid_file(Some(&interactive::pid_file()))?;
            let subject = keepalived()?;
            interactive::run(
                &scenario::ALL[0],
                [&subject, &subject],
                &mut stdin().lock(),
                &mut stdout(),
            )
        }
        ["shell", machine, command @ ..] => {
            let command: Vec<String> = command.iter().map(ToString::to_string).collect();
            Err(interactive::join(machine, &command))
        }
        _ => Err(LabError::Missing("an argument (demo, lab or shell)".into())),
    }
}
