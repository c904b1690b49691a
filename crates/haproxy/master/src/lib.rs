//! The program when invoked as `haproxy`.
//!
//! ```text
//!  haproxy -f …      one process: read ─► bind ─► drop privileges ─► serve
//!  haproxy -W -f …   the master reads and binds; the worker receives the configuration and sockets,
//!                    drops privileges and serves. A reload is sent to the same worker in the same way.
//! ```
//!
//! A module imports only the modules above it in this table.
//!
//! | module | purpose |
//! |---|---|
//! | `options` | HAProxy's command line |
//! | `help` | the output of `-v`, `-vv` and the usage |
//! | `stderr` | messages on standard error in HAProxy's format |
//! | `pid_file` | the pid file |
//! | `programs` | `program` sections |
//! | `virtual_ips` | binding to virtual IPs that are not present yet |
//! | `confinement` | limits, user, group and chroot, which a worker cannot undo |
//! | `record` | everything that was read for a configuration |
//! | `loading` | loading a configuration from its files or from a record |
//! | `memory_trial` | whether a reload fits into the memory limit |
//! | `journal` | the proxy's journal |
//! | `messages` | messages from master to worker |
//! | `overrides` | the stored overrides of `standfast server` |
//! | `tracking_socket` | the socket that `track_proxy` connects to |
//! | `certificate_writer` | writing issued certificates, and other privileged requests |
//! | `old_processes` | pausing and stopping the processes of `-sf` and `-st` |
//! | `serve` | the serving process: signals, soft stop, reloads, addresses that have left the machine |
//! | `worker` | the worker's startup |
//! | `worker_handle` | the master's handle to a worker |
//! | `inspection` | the master's socket for `standfast apply` |
//! | `master_cli` | the master CLI (`-S`) |
//! | `master` | the master: restarts, reloads, worker replacement, upgrades |
//! | `start` | the start: reading, binding, taking over sockets (`-x`) |
#![forbid(unsafe_code)]

mod certificate_writer;
mod confinement;
mod help;
mod inspection;
mod journal;
mod loading;
mod master;
mod master_cli;
mod memory_trial;
mod messages;
mod old_processes;
pub mod options;
mod overrides;
mod pid_file;
mod programs;
mod record;
mod serve;
mod start;
mod stderr;
mod tracking_socket;
mod virtual_ips;
mod worker;
mod worker_handle;

use std::mem::ManuallyDrop;

pub use certificate_writer::{CERTIFICATE_WRITER_WORD, run as certificate_writer};
use haproxy_cfg::{System, Verdict};
pub use inspection::{Invocation, RunningMaster};
pub use memory_trial::{MEMORY_TRIAL_WORD, run as memory_trial};
pub use options::is_configuration;
pub use virtual_ips::{KeepalivedFile, VirtualIps};
pub use worker::{WORKER_WORD, run as worker};

use crate::options::{Action, Options, VersionFormat, parse};

/// Runs the program; returns its exit status.
pub fn run(args: &[String]) -> u8 {
    match parse(args) {
        Ok(Action::Run(options)) => start::run(*options),
        Ok(Action::Check(options)) => check(&options),
        Ok(Action::Condition(text)) => condition(&text),
        Ok(Action::Version(format)) => process::output::print(&help::version(format)),
        Ok(Action::Keywords) => process::output::print(&help::keywords()),
        Ok(Action::Dump { options, with_numbers }) => dump(&options, with_numbers),
        Ok(Action::Unsupported(reason)) => {
            stderr::init(false, false);
            log::error!("{reason}");
            1
        }
        Err(_) => {
            let _ = process::output::print(&help::version(VersionFormat::Banner));
            eprint!("{}", help::USAGE);
            1
        }
    }
}

/// For an upgrade check: whether this binary can run with these options, or why not.
pub fn can_run(args: &[String]) -> Result<(), String> {
    let Ok(Action::Run(options)) = parse(args) else {
        return Err("invalid command line".to_owned());
    };
    let options = Options { quiet: true, verbose: false, ..*options };
    if let Some((_, room)) = sys::memory_limits::shared_room() {
        sys::memory_limits::confine(room).map_err(|error| error.to_string())?;
    }
    let loaded = read_and_report(&options)?;
    // Reject the file even if the old worker could keep serving: the master would use it for every later worker.
    let limit_error = || confinement::max_connections(&options, &loaded.config).err();
    match confinement::Confinement::of(&loaded.config).start_error().or_else(limit_error) {
        Some(error) => Err(format!("cannot start a new worker: {error}")),
        None if loaded.verdict == Verdict::Valid => Ok(()),
        None => Err("there is nothing to listen on".to_owned()),
    }
}

/// Reads the configuration and prints its messages.
///
/// # Errors
/// The first error in the configuration.
fn read_and_report(options: &Options) -> Result<ManuallyDrop<loading::LoadedConfig>, String> {
    process::name::hide();
    stderr::init(options.quiet && !options.verbose, false);
    stderr::wait_for_reader();
    if !loading::enter_directory(options) {
        return Err("cannot change to the -C directory".to_owned());
    }
    // The process exits anyway: do not free memory piece by piece.
    loading::read_config(options, &System).map(ManuallyDrop::new)
}

/// `-c`: 0 if the configuration is valid, 1 if not, 2 if it has no listeners.
fn check(options: &Options) -> u8 {
    // `systemctl reload` and `docker exec` run this in the cgroup of the serving proxy.
    sys::memory_limits::prefer_for_oom_kill();
    let Ok(loaded) = read_and_report(options) else { return 1 };
    loading::list_libraries(options);
    let warnings = if loaded.has_warnings { "Warnings were found.\n" } else { "" };
    let result = match loaded.verdict {
        Verdict::NoListener => {
            "Configuration file has no error but will not start (no listener) => exit(2).\n"
        }
        _ => "Configuration file is valid\n",
    };
    if !loading::is_quiet(options, &loaded.config) {
        let _ = process::output::print(&format!("{warnings}{result}"));
    }
    loaded.verdict.exit_code()
}

/// `-dC`: 0 if all files could be read and split into words, 1 if not.
fn dump(options: &Options, with_numbers: bool) -> u8 {
    stderr::init(false, false);
    stderr::wait_for_reader();
    if !loading::enter_directory(options) {
        return 1;
    }
    let load_options = loading::load_options(options);
    match haproxy_cfg::preprocess(&options.files, &load_options, &System, with_numbers) {
        Ok(text) => process::output::print(&text),
        Err(loaded) => {
            stderr::write_formatted(&loaded.lines(std::process::id()));
            1
        }
    }
}

/// `-cc`: 0 if the condition is true, 1 if not, 2 if it is invalid.
fn condition(text: &str) -> u8 {
    stderr::init(false, false);
    match haproxy_cfg::evaluate_condition(text, &System) {
        Ok(holds) => u8::from(!holds),
        Err(error) => {
            log::error!("config : Failed to evaluate condition: {error}");
            2
        }
    }
}
