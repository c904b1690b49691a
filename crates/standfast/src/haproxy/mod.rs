//! The program when invoked as `haproxy`.
//!
//! ```text
//!  haproxy -f …      one process: read ─► bind ─► drop privileges ─► serve
//!  haproxy -W -f …   the master reads and binds; the worker receives the configuration and sockets,
//!                    drops privileges and serves. A reload is sent to the same worker in the same way.
//! ```
//!
//! | task | module |
//! |---|---|
//! | output of `-v`, `-vv` and the usage | `texts` |
//! | messages on standard error in HAProxy's format | `say` |
//! | reading, binding, limits, user, group, chroot | `start` |
//! | binding to virtual IPs that are not present yet | `virtual_ips` |
//! | `-x`: taking over sockets from a running process | `inherit` |
//! | serving: signals, soft stop, reloads | `serve` |
//! | per-proxy log messages on signals | `notices` |
//! | the socket that `track_proxy` connects to | `watched` |
//! | master and worker | `master`, `child`, `worker` |
//! | reloads, worker replacement, upgrades | `reload`, `replacement`, `upgrade` |
//! | fresh certificates and maps for a restarted worker | `renewal` |
//! | the worker's irreversible restrictions | `confinement` |
//! | the journal | `history` |
//! | writing issued certificates | `certificate_writer` |
//! | `program` sections | `programs` |
//! | the master's runtime API and its address | `orders`, `entrance` |
//! | messages from master to worker | `passing`, `record` |

mod certificate_writer;
mod child;
mod confinement;
mod history;
mod inherit;
mod master;
mod notices;
mod orders;
mod passing;
mod programs;
mod record;
mod say;
mod serve;
mod start;
mod texts;
mod virtual_ips;
mod watched;
mod worker;

use std::mem::ManuallyDrop;

use haproxy_cfg::{System, Verdict};

use crate::cli::haproxy::{Action, Options, parse};

pub(crate) use certificate_writer::{CERTIFICATE_WRITER_WORD, run as certificate_writer};
pub(crate) use virtual_ips::VirtualIps;
pub(crate) use worker::{WORKER_WORD, run as worker};

/// Runs the program; returns its exit status.
pub(crate) fn run(args: &[String]) -> u8 {
    match parse(args) {
        Ok(Action::Run(options)) => start::run(*options),
        Ok(Action::Check(options)) => check(&options),
        Ok(Action::Condition(text)) => condition(&text),
        Ok(Action::Version { long }) => crate::print(&texts::version(long)),
        Ok(Action::Keywords) => crate::print(&texts::keywords()),
        Err(_) => {
            let _ = crate::print(&texts::version(false));
            eprint!("{}", texts::USAGE);
            1
        }
    }
}

/// For an upgrade check: whether this binary can run with these options, or why not.
pub(crate) fn can_run(args: &[String]) -> Result<(), String> {
    let Ok(Action::Run(options)) = parse(args) else {
        return Err("invalid command line".to_owned());
    };
    let options = Options { quiet: true, verbose: false, ..*options };
    let read = examine(&options)?;
    // The master would keep such a file for each later worker, though the one before goes on.
    let too_many = || start::connections(&options, &read.config).err();
    match confinement::Confinement::of(&read.config).obstacle().or_else(too_many) {
        Some(obstacle) => Err(format!("cannot start a new worker: {obstacle}")),
        None if read.verdict == Verdict::Good => Ok(()),
        None => Err("there is nothing to listen on".to_owned()),
    }
}

/// Reads the configuration and prints its messages.
///
/// # Errors
/// The first one that it has.
fn examine(options: &Options) -> Result<ManuallyDrop<start::Read>, String> {
    crate::called::hide();
    say::start(options.quiet && !options.verbose, false);
    say::wait_for_reader();
    if !start::enter_directory(options) {
        return Err("cannot change to the -C directory".to_owned());
    }
    // The process exits anyway: do not free memory piece by piece.
    start::read(options, &System).map(ManuallyDrop::new)
}

/// `-c`: 0 if the configuration is valid, 1 if not, 2 if it has no listeners.
fn check(options: &Options) -> u8 {
    let Ok(read) = examine(options) else { return 1 };
    let text = match read.verdict {
        Verdict::NoListener => {
            "Configuration file has no error but will not start (no listener) => exit(2).\n"
        }
        _ if read.has_warnings => "Warnings were found.\nConfiguration file is valid\n",
        _ => "Configuration file is valid\n",
    };
    if !start::is_quiet(options, &read.config) {
        let _ = crate::print(text);
    }
    read.verdict.exit_code()
}

/// `-cc`: 0 if the condition is true, 1 if not, 2 if it is invalid.
fn condition(text: &str) -> u8 {
    say::start(false, false);
    match haproxy_cfg::holds(text, &System) {
        Ok(holds) => u8::from(!holds),
        Err(error) => {
            log::error!("config : Failed to evaluate condition: {error}");
            2
        }
    }
}
