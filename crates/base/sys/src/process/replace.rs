//! Replaces the program of this process by the one that is installed now: process id, children and
//! chosen descriptors stay.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::unistd::execve;

use super::{Command, ITSELF, SpawnError, Step, c_string};
use crate::inherited;

/// The variable with the number of the descriptor that the new program reads first, and the one with
/// the path of its file.
pub(super) const VARIABLES: [&str; 2] = ["STANDFAST_PREDECESSOR", "STANDFAST_PROGRAM"];

/// Where this program's file was at the start.
static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// Records the path of this program's file. Call this first: the path may be relative to the current directory, and
/// `/proc/self/exe` follows a file that is renamed.
pub fn remember_program() {
    let inherited_path = std::env::var_os(VARIABLES[1]).map(PathBuf::from);
    if let Some(path) = inherited_path.or_else(invoked_path).or_else(|| fs::read_link(ITSELF).ok())
    {
        let _ = PROGRAM.set(path);
    }
}

/// The path in `argv[0]`, which may be a symbolic link, if it refers to this program. (`argv[0]` can be anything.)
fn invoked_path() -> Option<PathBuf> {
    let name = std::env::args_os().next()?;
    let is_this_program =
        |path: &PathBuf| file(path).is_some_and(|it| Some(it) == file(ITSELF.as_ref()));
    if name.as_bytes().contains(&b'/') {
        return std::path::absolute(name).ok().filter(is_this_program);
    }
    let directories = std::env::var_os("PATH")?;
    let paths = std::env::split_paths(&directories).map(|directory| directory.join(&name));
    paths.filter_map(|path| std::path::absolute(path).ok()).find(is_this_program)
}

/// Identifies a file.
fn file(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// The file that this program was started from, as it is now: perhaps another version.
///
/// # Errors
/// It is gone, or [`remember_program`] was not called.
pub fn installed() -> io::Result<PathBuf> {
    let path = PROGRAM.get().ok_or(io::ErrorKind::NotFound)?;
    fs::metadata(path)?;
    Ok(path.clone())
}

/// Whether this program's file has been replaced.
pub fn is_outdated() -> bool {
    installed().is_ok_and(|path| file(&path) != file(ITSELF.as_ref()))
}

/// Executes a program in this process. It gets `message` by [`predecessor`], and inherits the
/// descriptors `kept` under their numbers ([`inherited::take`]). Of `command` only program, name,
/// arguments and environment count. Returns only on failure; then nothing has changed.
pub fn replace(command: &Command, message: BorrowedFd<'_>, kept: &[BorrowedFd<'_>]) -> SpawnError {
    let [predecessor, path] = VARIABLES;
    let prepared = || {
        let (program, argv) = (c_string(command.program.as_os_str())?, command.argv()?);
        let mut envp = command.envp()?;
        envp.push(c_string(format!("{predecessor}={}", message.as_raw_fd()).as_ref())?);
        let mut path = OsString::from(format!("{path}="));
        path.push(&command.program);
        envp.push(c_string(&path)?);
        Ok((program, argv, envp))
    };
    let (program, argv, envp) = match prepared() {
        Ok(prepared) => prepared,
        Err(error) => return error,
    };
    let inherit = |flags| {
        kept.iter()
            .chain([&message])
            .try_for_each(|descriptor| fcntl(descriptor, FcntlArg::F_SETFD(flags)).map(drop))
    };
    let failed = match inherit(FdFlag::empty()) {
        Ok(()) => match execve(&program, &argv, &envp) {
            Ok(never) => match never {},
            Err(error) => SpawnError::new(Step::Execute, error.into()),
        },
        Err(error) => SpawnError::new(Step::Descriptors, error.into()),
    };
    let _ = inherit(FdFlag::FD_CLOEXEC);
    failed
}

/// The message of the program that has [replaced](replace) itself by this one. Only the first call
/// gets it.
///
/// A wrapper script may have cleared the environment (`env -i`). The message is then found as a memfd of this name.
/// Otherwise the previous program's processes would keep running alongside ours.
pub fn predecessor(memfd: &str) -> Option<OwnedFd> {
    let number = std::env::var_os(VARIABLES[0]).or_else(|| {
        let wanted = PathBuf::from(format!("/memfd:{memfd} (deleted)"));
        let mut open = fs::read_dir("/proc/self/fd").ok()?.flatten();
        let found = open.find(|it| fs::read_link(it.path()).is_ok_and(|it| it == wanted))?;
        Some(found.file_name())
    })?;
    inherited::take(number.to_str()?.parse().ok()?).ok()
}
