//! The same conditions for every run, whatever the caller has set: variables, signals, nice value, umask
//! and the limit on open files.

use std::convert::Infallible;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::{env, fs};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};

use crate::Outcome;

/// Set once the environment has been replaced.
const MARK: &str = "STANDFAST_E2E_ENVIRONMENT";

/// The caller's variables that tests read. All others are removed.
const KEPT: [&str; 13] = [
    "CI",
    "HAPROXY_BIN",
    "KEEPALIVED_BIN",
    "STANDFAST_BIN",
    "STANDFAST_COMPARE",
    "STANDFAST_CONFIGS",
    "STANDFAST_LAB_PACKAGES",
    "STANDFAST_LAB_VM",
    "STANDFAST_NOTES",
    "STANDFAST_RELEASES",
    "STANDFAST_SCREENSHOTS",
    "STANDFAST_SEED",
    "STANDFAST_SOAK",
];

const FIXED: [(&str, &str); 5] = [
    (MARK, "1"),
    // Empty in the sandbox, so no program finds a user's settings.
    ("HOME", "/run"),
    ("LC_ALL", "C.UTF-8"),
    ("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"),
    ("TZ", "UTC"),
];

/// The soft limit on open files, if the hard limit allows it.
const OPEN_FILES: u64 = 16_384;

/// Restarts the program in a fixed environment and in a sandbox ([`lab::enter`]), and starts the heartbeat there. Call
/// it at the start of `main`, before any thread exists.
pub fn enter() -> Outcome {
    if env::var_os(MARK).is_none() {
        restart()?;
    }
    lab::enter()?;
    lab::heartbeat::start();
    Ok(())
}

fn restart() -> Outcome<Infallible> {
    umask(Mode::from_bits_truncate(0o022));
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, OPEN_FILES.min(hard), hard)?;
    // Without the privilege to lower the value, `nice` warns and continues.
    let error = Command::new("env")
        .args(["--default-signal", "nice", "-n", &(-nice_value()?).to_string()])
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env_clear()
        .envs(KEPT.into_iter().filter_map(|name| Some((name, env::var_os(name)?))))
        .envs(FIXED)
        .exec();
    Err(format!("cannot run env: {error}").into())
}

/// Field 19 of `/proc/self/stat`. The command name, field 2, may contain spaces.
fn nice_value() -> Outcome<i32> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let field = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(16));
    Ok(field.ok_or("/proc/self/stat has no nice value")?.parse()?)
}
