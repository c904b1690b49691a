//! The sandbox: the process moves into its own mount, pid and (without root) user namespaces.
//!
//! Everything that a lab starts descends from one process that is pid 1 of its own pid namespace. When that process
//! exits, for whatever reason, the kernel kills all the others, and the network namespaces disappear with their last
//! process. Nothing is left behind, even after `kill -9`.
//!
//! ```text
//!   the program as started ──► unshare(user?, mount, pid) ──► the same program again, as pid 1
//!        waits, passes on the exit status                        lab::enter() returns here
//! ```

use std::io::Write as _;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::Command;
use std::{env, fs, process};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Uid, getegid, geteuid};

use crate::LabError;

/// The environment variable that marks the inner process.
const INNER_VARIABLE: &str = "STANDFAST_LAB_ENCLOSED";

/// The sandbox's own tmpfs, which hides the system's directory.
pub(crate) const FILES: &str = "/run";

/// Moves the calling program into a sandbox and returns inside it.
///
/// Call it at the start of `main`, before any thread exists: only a single-threaded process can create a user or pid
/// namespace. The program is started a second time with the same arguments. The outer process only waits for the inner
/// one and exits with its status.
pub fn enter() -> Result<(), LabError> {
    enter_with_pid_file(None)
}

/// As [`enter`], and keeps the inner process's pid, as seen from outside, in `pid_file` while it runs.
/// [`crate::interactive::join`] reads it.
pub fn enter_with_pid_file(pid_file: Option<&Path>) -> Result<(), LabError> {
    if env::var_os(INNER_VARIABLE).is_some() {
        return set_up_inner();
    }
    let rootless = !geteuid().is_root();
    let mut flags = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWPID;
    if rootless {
        flags |= CloneFlags::CLONE_NEWUSER;
    }
    let (uid, gid) = (geteuid(), getegid());
    unshare(flags).map_err(|errno| LabError::NoNamespaces { rootless, errno })?;
    if rootless {
        write("/proc/self/setgroups", "deny")?;
        write("/proc/self/uid_map", &format!("0 {uid} 1"))?;
        write("/proc/self/gid_map", &format!("0 {gid} 1"))?;
    }
    let mut arguments = env::args_os();
    let mut inner = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        inner.arg0(name);
    }
    inner.args(arguments).env(INNER_VARIABLE, "1");
    let exec_failed = |source| LabError::Io { what: "re-execute the program".into(), source };
    let mut inner = inner.spawn().map_err(exec_failed)?;
    if let Some(path) = pid_file {
        // In /tmp another user may have created the file.
        let _ = fs::remove_file(path);
        fs::File::create_new(path)
            .and_then(|mut file| write!(file, "{}", inner.id()))
            .map_err(|source| LabError::Io { what: format!("write {}", path.display()), source })?;
    }
    let status = inner.wait().map_err(exec_failed)?;
    if let Some(path) = pid_file {
        let _ = fs::remove_file(path);
    }
    process::exit(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)));
}

/// Whether this process is inside a sandbox.
#[must_use]
pub fn is_sandboxed() -> bool {
    env::var_os(INNER_VARIABLE).is_some()
}

/// Whether the sandbox was created without root, in which case it has only one user.
#[must_use]
pub fn rootless() -> bool {
    fs::read_to_string("/proc/self/setgroups").is_ok_and(|text| text.trim() == "deny")
}

/// Sets up the inner process: it dies with the outer one, its mounts are private, and `/proc` shows its own pid
/// namespace.
fn set_up_inner() -> Result<(), LabError> {
    let failed = |what: &str| {
        let what = what.to_owned();
        move |errno: nix::Error| LabError::Io { what, source: errno.into() }
    };
    prctl::set_pdeathsig(Signal::SIGKILL).map_err(failed("set the parent death signal"))?;
    debug_assert!(Uid::effective().is_root(), "mapped to root, or root");
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
        .map_err(failed("make the mounts private"))?;
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), safe, none).map_err(failed("mount /proc"))?;
    // The lab's files are in memory and disappear with the sandbox.
    let mode = Some("mode=0755");
    mount(Some("lab"), FILES, Some("tmpfs"), MsFlags::MS_NOSUID, mode).map_err(failed("mount /run"))
}

fn write(path: &str, text: &str) -> Result<(), LabError> {
    fs::write(path, text)
        .map_err(|source| LabError::Io { what: format!("write {text:?} to {path}"), source })
}
