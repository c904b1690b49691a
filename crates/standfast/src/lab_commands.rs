//! `standfast demo` and `standfast lab`: runs this program on the test network of the `lab` crate.

mod own;

use std::io::{stderr, stdin, stdout};
use std::path::PathBuf;

use lab::LabError;
use lab::scenario::Scenario;
use lab::subject::Subject;

use crate::cli::standfast::LabAction;

/// `standfast demo`.
pub(crate) fn demo() -> u8 {
    told(play_demo())
}

fn play_demo() -> Result<(), LabError> {
    lab::enter()?;
    let this = this_program()?;
    lab::demo::run(&this, &this, &mut stdout().lock()).map(drop)
}

/// `standfast lab`.
pub(crate) fn lab(scenario: &str, files: &[PathBuf], action: Option<&LabAction>) -> u8 {
    match action {
        None if !files.is_empty() => play_own(files),
        None => told(play_lab(scenario)),
        // On success the shell replaces this process.
        Some(LabAction::Shell { node, command }) => {
            told(Err(lab::interactive::join(node, command)))
        }
    }
}

fn play_lab(name: &str) -> Result<(), LabError> {
    let scenario =
        Scenario::find(name).ok_or_else(|| LabError::Gone(format!("scenario {name}")))?;
    lab::enter_known_as(Some(&lab::interactive::register()))?;
    let this = this_program()?;
    lab::interactive::run(&scenario, [&this, &this], &mut stdin().lock(), &mut stdout())
}

/// With somebody's own files.
fn play_own(files: &[PathBuf]) -> u8 {
    if let Err(error) = lab::enter_known_as(Some(&lab::interactive::register())) {
        return told(Err(error));
    }
    // Read inside: what comes through a pipe can be read once only.
    let (own, about) = match own::plan(files) {
        Ok(plan) => plan,
        Err(error) => {
            eprintln!("{error}");
            return 1;
        }
    };
    told(this_program().and_then(|this| {
        lab::protect_system()?;
        let subjects = [&this, &this];
        lab::interactive::run_own(&own, &about, subjects, &mut stdin().lock(), &mut stdout())
    }))
}

fn this_program() -> Result<Subject, LabError> {
    Subject::this_program().ok_or_else(|| LabError::Gone("the path of the running binary".into()))
}

fn told(result: Result<(), LabError>) -> u8 {
    match result {
        Ok(()) => 0,
        Err(error) => {
            use std::io::Write as _;
            let _ = writeln!(stderr(), "{error}");
            1
        }
    }
}
