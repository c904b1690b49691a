//! The program under the name `haproxy`.
//!
//! ```text
//!  haproxy -f …      one process: read ─► bind ─► give up privileges ─► serve
//!  haproxy -W -f …   the master reads and binds; its worker gets what was read and the sockets,
//!                    gives up privileges and serves. A reload goes the same way, into the same worker.
//! ```
//!
//! | part | module |
//! |---|---|
//! | texts of `-v`, `-vv` and the usage | `texts` |
//! | messages on standard error, in HAProxy's form | `say` |
//! | reading, binding, limits, user, group, chroot | `start` |
//! | addresses that come later: virtual IPs | `virtual_ips` |
//! | `-x`: sockets from a process that runs | `inherit` |
//! | serving: signals, the soft stop, reloads | `serve` |
//! | what it tells of its proxies when a signal comes | `notices` |
//! | the socket by which `track_proxy` depends on it | `watched` |
//! | the master and its worker | `master`, `child`, `worker` |
//! | its reloads; another worker or version takes over | `reload`, `relief`, `upgrade` |
//! | new certificates and maps for the successor of a dead worker | `renewal` |
//! | what a worker gives up, and whether the next one could | `confinement` |
//! | the journal | `history` |
//! | files of certificates that authorities make | `keeper` |
//! | sections `program`: what the master starts besides | `programs` |
//! | the master's runtime API, and where that listens | `orders`, `entrance` |
//! | what goes from one to the other | `passing`, `record` |

mod child;
mod confinement;
mod entrance;
mod history;
mod inherit;
mod keeper;
mod master;
mod notices;
mod orders;
mod passing;
mod programs;
mod record;
mod relief;
mod reload;
mod renewal;
mod say;
mod serve;
mod start;
mod texts;
mod upgrade;
mod virtual_ips;
mod watched;
mod worker;

use std::mem::ManuallyDrop;

use haproxy_cfg::{System, Verdict};

use crate::cli::haproxy::{Action, Options, parse};

pub(crate) use keeper::{KEEPER_WORD, run as keeper};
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

/// Whether the program could run with these options: 0, or another status and errors.
pub(crate) fn could_run(args: &[String]) -> u8 {
    let Err(reason) = try_options(args) else { return 0 };
    println!("{reason}");
    1
}

fn try_options(args: &[String]) -> Result<(), String> {
    let Ok(Action::Run(options)) = parse(args) else {
        return Err("it does not understand the command line".to_owned());
    };
    let options = Options { quiet: true, verbose: false, ..*options };
    let read = examine(&options)?;
    // The master would keep such a file for each later worker, though the one before goes on.
    let too_many = || start::connections(&options, &read.config).err();
    match confinement::Confinement::of(&read.config).obstacle().or_else(too_many) {
        Some(obstacle) => Err(format!("no new worker could start: {obstacle}")),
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
        return Err("the directory of -C cannot be entered".to_owned());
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
