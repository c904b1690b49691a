//! Provides a kernel with IPVS: the calling program re-executes itself in a virtual machine with
//! Debian's kernel, or on this machine if it has IPVS and we are root.
//!
//! ```text
//!   the program ──► tools/vm ──► the same program, same arguments, `inside()` is true
//!        its output is passed back line by line
//! ```

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::LabError;

/// The environment variable that is set inside the virtual machine.
const INSIDE_VARIABLE: &str = "STANDFAST_LAB_VM";

/// If this variable is `always`, a virtual machine is used even when this kernel has IPVS.
const FORCE_VARIABLE: &str = "STANDFAST_VM";

/// The size and time limit of the virtual machine.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// Memory in MiB.
    pub memory: u32,
    pub processors: u32,
    /// The machine is killed after this time.
    pub limit: Duration,
}

/// Whether this process is the re-executed one, on a kernel with IPVS.
#[must_use]
pub fn inside() -> bool {
    std::env::var_os(INSIDE_VARIABLE).is_some()
}

/// Runs the calling program with `arguments` on a kernel with IPVS, and passes each line of its output to `line`. The
/// exit status is 124 after a timeout, and 125 if the machine died, in which case the last lines are the kernel's.
pub fn rerun<S: AsRef<OsStr>>(
    size: Size,
    arguments: &[S],
    mut line: impl FnMut(&str),
) -> Result<ExitStatus, LabError> {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tools/vm");
    let io = |source| LabError::Io { what: format!("run {}", tool.display()), source };
    let mut command = Command::new(&tool);
    for (option, value) in [
        ("--memory", u64::from(size.memory)),
        ("--cpus", u64::from(size.processors)),
        ("--limit", size.limit.as_secs()),
    ] {
        command.arg(option).arg(value.to_string());
    }
    if std::env::var(FORCE_VARIABLE).is_ok_and(|choice| choice == "always") {
        command.env_remove(FORCE_VARIABLE);
    } else {
        command.arg("--if-needed");
    }
    let mut child = command
        .arg("--")
        .arg(std::env::current_exe().map_err(io)?)
        .args(arguments)
        .env(INSIDE_VARIABLE, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(io)?;
    if let Some(stream) = child.stdout.take() {
        for bytes in BufReader::new(stream).split(b'\n') {
            line(String::from_utf8_lossy(&bytes.map_err(io)?).trim_end());
        }
    }
    child.wait().map_err(io)
}
