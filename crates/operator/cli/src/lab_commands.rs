//! `standfast demo` and `standfast lab`: executes `standfast-lab`, which is installed beside this program.
//!
//! That program has no configuration parser. For `standfast lab FILE…` it calls back: see [`print_plan`].

mod network;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use crate::arguments::standfast::LabAction;

/// The word after `role` that selects [`print_plan`].
pub const PLAN_WORD: &str = "lab-plan";

/// The file name of the lab's program.
const PROGRAM: &str = "standfast-lab";

/// `standfast demo`.
pub(crate) fn demo() -> u8 {
    exec("demo", [""; 0])
}

/// `standfast lab`.
pub(crate) fn lab(scenario: &str, files: &[PathBuf], action: Option<&LabAction>) -> u8 {
    match action {
        None if files.is_empty() => exec("scenario", [scenario]),
        None => exec("files", files),
        Some(LabAction::Shell { node, command }) => {
            exec("shell", [node].into_iter().chain(command))
        }
    }
}

/// Replaces this process with the lab's program. Returns only if that fails.
fn exec(mode: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> u8 {
    let this = match std::env::current_exe() {
        Ok(path) => path,
        Err(error) => {
            eprintln!("cannot find the path of the running binary: {error}");
            return 1;
        }
    };
    let program = this.with_file_name(PROGRAM);
    let error = Command::new(&program).arg(&this).arg(mode).args(args).exec();
    eprintln!(
        "cannot run {}: {error}; install {PROGRAM} in the same directory as standfast",
        program.display()
    );
    1
}

/// `standfast role lab-plan FILE…`: prints the test network for these files and its description, as a JSON pair.
pub fn print_plan(files: impl Iterator<Item = OsString>) -> u8 {
    let files: Vec<PathBuf> = files.map(PathBuf::from).collect();
    // Lua scripts in the files may print too.
    let printed = sys::terminal::take_output().and_then(|mut output| {
        let plan = network::plan(&files).map_err(io::Error::other)?;
        output.write_all(&serde_json::to_vec(&plan)?)
    });
    if let Err(error) = &printed {
        eprintln!("{error}");
    }
    u8::from(printed.is_err())
}
