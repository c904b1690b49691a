//! The program behind `standfast demo` and `standfast lab`. It is separate so that the daemon does not contain the lab.
//!
//! `standfast` parses the user's command line and executes this program with its own path as the first argument:
//!
//! | arguments | command |
//! |---|---|
//! | `STANDFAST demo` | `standfast demo` |
//! | `STANDFAST scenario NAME` | `standfast lab --scenario NAME` |
//! | `STANDFAST files FILE…` | `standfast lab FILE…` |
//! | `STANDFAST shell NODE [WORD…]` | `standfast lab shell NODE [WORD…]` |
#![forbid(unsafe_code)]

use std::ffi::OsString;
use std::io::{Write as _, stderr, stdin, stdout};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use lab::own::UserSetup;
use lab::scenario::Scenario;
use lab::subject::Subject;
use lab::{LabError, interactive};

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    let [standfast, mode, rest @ ..] = args.as_slice() else { return usage() };
    let standfast = Path::new(standfast);
    let words: Vec<String> = rest.iter().map(|it| it.to_string_lossy().into_owned()).collect();
    let result = match (mode.to_str(), words.as_slice()) {
        (Some("demo"), []) => demo(standfast).map(|()| ExitCode::SUCCESS),
        (Some("scenario"), [name]) => scenario(standfast, name).map(|()| ExitCode::SUCCESS),
        (Some("files"), [_, ..]) => files(standfast, rest),
        // On success the shell replaces this process.
        (Some("shell"), [node, command @ ..]) => Err(interactive::join(node, command)),
        _ => return usage(),
    };
    result.unwrap_or_else(|error| {
        let _ = writeln!(stderr(), "{error}");
        ExitCode::FAILURE
    })
}

fn usage() -> ExitCode {
    eprintln!("standfast-lab is started by standfast; run `standfast demo` or `standfast lab`");
    ExitCode::from(2)
}

fn demo(standfast: &Path) -> Result<(), LabError> {
    lab::enter()?;
    let subject = subject(standfast)?;
    lab::demo::run(&subject, &subject, &mut stdout().lock()).map(drop)
}

fn scenario(standfast: &Path, name: &str) -> Result<(), LabError> {
    let scenario =
        Scenario::find(name).ok_or_else(|| LabError::Missing(format!("scenario {name}")))?;
    lab::enter_with_pid_file(Some(&interactive::pid_file()))?;
    let subject = subject(standfast)?;
    interactive::run(&scenario, [&subject, &subject], &mut stdin().lock(), &mut stdout())
}

fn files(standfast: &Path, files: &[OsString]) -> Result<ExitCode, LabError> {
    lab::enter_with_pid_file(Some(&interactive::pid_file()))?;
    // Only the inner process reads the files, because a pipe can be read once.
    let failed = |source| LabError::Io { what: "read the files with standfast".into(), source };
    let mut reader = Command::new(standfast);
    reader.args(["role", "lab-plan"]).args(files).stdin(Stdio::inherit()).stderr(Stdio::inherit());
    let output = reader.output().map_err(failed)?;
    if !output.status.success() {
        // It has printed the reason.
        return Ok(ExitCode::FAILURE);
    }
    let (own, about): (UserSetup, String) =
        serde_json::from_slice(&output.stdout).map_err(|error| failed(error.into()))?;
    let subject = subject(standfast)?;
    lab::protect_system()?;
    interactive::run_own(&own, &about, [&subject, &subject], &mut stdin().lock(), &mut stdout())?;
    Ok(ExitCode::SUCCESS)
}

fn subject(standfast: &Path) -> Result<Subject, LabError> {
    Subject::standfast_at(standfast)
        .ok_or_else(|| LabError::Missing(standfast.display().to_string()))
}
