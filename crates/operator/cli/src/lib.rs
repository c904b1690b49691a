//! The command lines of `standfast`, `keepalived` and `genhash`.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `timeline` | `standfast timeline` and `standfast replay`, from the journals |
//! | `arguments` | the clap definitions of all commands and options |
//! | `commands` | the commands that use the API of a running daemon |
//! | `check` | `standfast check` and `keepalived -t` |
//! | `doctor` | `standfast doctor` |
//! | `dry_run` | `standfast try` |
//! | `keywords` | `standfast keywords` |
//! | `lab_commands` | `standfast demo` and `standfast lab` |
//! | `log_lines` | `standfast explain` for log lines and termination states |
//! | `pages` | man pages and shell completions |
//! | `plan` | `standfast plan` |
#![forbid(unsafe_code)]

mod arguments;
mod check;
mod commands;
#[cfg(test)]
mod docs;
mod doctor;
mod dry_run;
mod keywords;
mod lab_commands;
mod log_lines;
mod pages;
mod plan;
mod timeline;

use clap::Parser as _;
use diagnose::timeline::EventFilter;
use inspect::api::Error;
use inspect::terminal::{self, Color};
use process::output::print;
use supervisor::options::Action;

use crate::arguments::standfast::{Cli, Command};
pub use crate::lab_commands::{PLAN_WORD, print_plan};

/// Exit status of `standfast status` when two nodes are MASTER, or reject each other's adverts.
const SPLIT: u8 = 3;

/// Runs Keepalived's command line, and returns the exit status.
pub fn keepalived(program: &str, args: &[String]) -> u8 {
    if let Some(index) = args.iter().position(|word| word == "-T" || word == "--genhash") {
        if index > 0 {
            eprintln!("{}: not the first option; ignoring the options before it", args[index]);
        }
        return genhash(&args[index + 1..]);
    }
    match supervisor::options::parse(args) {
        Ok(Action::Run(options)) => supervisor::daemon::run(*options, inspect::plan::PLANNER),
        Ok(Action::Test { options, log }) => check::config_test(&options, log.as_deref()),
        Ok(Action::Signum(number)) => {
            println!("{number}");
            0
        }
        Ok(Action::Version) => {
            eprint!("{}", version());
            0
        }
        Ok(Action::Help) => print(&supervisor::options::help(program)),
        Err(error) => {
            eprintln!("{error}\nTry '{program} --help'");
            1
        }
    }
}

/// Runs `standfast COMMAND`, and returns the exit status.
pub fn standfast() -> u8 {
    let command = match Cli::try_parse() {
        Ok(cli) => cli.command,
        Err(error) => {
            let _ = error.print();
            return u8::from(error.use_stderr()) * 2;
        }
    };
    let print_result = |result: Result<String, Error>| match result {
        Ok(text) => print(&text),
        Err(error) => {
            terminal::print_error(&error);
            1
        }
    };
    match command {
        Command::Run { options } => keepalived("standfast run", &options),
        Command::Check(options) => check::run(&options),
        Command::Doctor(options) => doctor::run(&options),
        Command::Keywords { haproxy, word } => keywords::run(&word, haproxy),
        Command::Status { daemon, check: true, health, .. } => {
            let (line, status) = commands::check(&daemon.api(), health);
            print(&line).max(status)
        }
        Command::Status { daemon, json, .. } => match commands::status(&daemon.api(), json) {
            Ok(overview) => match print(&overview.text) {
                0 if overview.is_split => SPLIT,
                printed => printed,
            },
            Err(error) => print_result(Err(error)),
        },
        Command::Explain { name, daemon, json } => {
            let show = |it: log_lines::Explained| if json { it.json() } else { it.text() };
            if let Some(text) = check::explained(&name) {
                return print(&text);
            }
            match log_lines::explain(&name) {
                Some(explained) => print(&show(explained)),
                None => {
                    print_result(commands::explain(&daemon.api(), &name, json).or_else(|error| {
                        match log_lines::explain_termination(&name) {
                            Some(explained) => Ok(show(explained)),
                            None => Err(log_lines::hint(&name).map_or(error, Error::Refused)),
                        }
                    }))
                }
            }
        }
        Command::Try(options) => dry_run::run(options),
        Command::Handover(command) => {
            print_result(commands::handover(&command, &mut std::io::stdout()))
        }
        Command::Events { name, follow, daemon, json } => {
            let out = &mut std::io::stdout().lock();
            let printed = commands::events(&daemon.api(), name.as_deref(), follow, json, out);
            print_result(printed.map(|()| String::new()))
        }
        Command::Tail(options) => {
            let (json, colour) = (options.json, terminal::colour(options.color));
            let (api, out) = (options.daemon.api(), &mut std::io::stdout().lock());
            let format = commands::TailFormat { json, colour };
            print_result(match options.recent() {
                Some(Ok(query)) => commands::recent(&api, &query, options.local, format),
                Some(Err(reason)) => Err(Error::Refused(reason)),
                None => {
                    commands::tail(&api, &options.choice(), format, out).map(|()| String::new())
                }
            })
        }
        Command::Top(options) => {
            let format = commands::TopFormat {
                json: options.json,
                once: options.once,
                colour: terminal::colour(options.color),
            };
            print_result(commands::top(&options.daemon.api(), format))
        }
        Command::Plan(options) => plan::run(&options),
        Command::Apply(options) => apply::apply(&options),
        Command::Rollback { force, rollout } => apply::rollback(&rollout, force),
        Command::Timeline { journals, with, since, until, instance, all, json, daemon } => {
            let choice = EventFilter { since, until, name: instance, details: all };
            // A daemon adds the other nodes, and also serves users who may not read the files.
            let from_daemon = match json || !with.is_empty() || journals.are_named() {
                true => None,
                false => commands::timeline(&daemon.api(), &choice).ok(),
            };
            print_journal(
                from_daemon.map_or_else(|| timeline::timeline(&journals, &with, &choice, json), Ok),
            )
        }
        Command::Replay { journals, all } => match timeline::replay(&journals, all) {
            Ok(replayed) => print(&replayed.text).max(u8::from(!replayed.is_same)),
            Err(error) => print_journal(Err(error)),
        },
        Command::Reload { dry_run, selection } => {
            let presentation = terminal::Presentation::new(Color::Never, false);
            print_result(inspect::reload::reload(selection.target(), dry_run, presentation))
        }
        Command::Upgrade { selection } => print_result(commands::upgrade(selection.target())),
        Command::Server { action } => commands::server(action),
        Command::Genhash { options } => genhash(&options),
        Command::Demo => lab_commands::demo(),
        Command::Lab { files, scenario, action } => {
            lab_commands::lab(&scenario, &files, action.as_ref())
        }
        Command::Pages(what) => pages::run(&what),
    }
}

/// Prints the result of reading journals.
fn print_journal(result: Result<String, timeline::Error>) -> u8 {
    match result {
        Ok(text) => print(&text),
        Err(error) => {
            terminal::print_error(&error);
            1
        }
    }
}

/// The output of `keepalived -v`. Exporters and configuration management parse `Keepalived v2.x.y`
/// followed by a space in the first line, or the first three numbers, to detect supported options;
/// so that comes first. They ask for keepalived.json only if they find `--enable-json`.
fn version() -> String {
    format!(
        "Keepalived v{KEEPALIVED_VERSION} (compatible): Standfast v{}\n\n\
         As if built with: --enable-bfd --enable-dbus --enable-json --enable-regex --enable-snmp\n\n\
         Config options:  NFTABLES LVS REGEX VRRP VRRP_AUTH VRRP_VMAC JSON BFD SNMP_VRRP SNMP_CHECKER \
         SNMP_RFCV2 SNMP_RFCV3 DBUS\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// The Keepalived version that we are compatible with.
const KEEPALIVED_VERSION: &str = "2.4.3";

/// Keepalived's genhash, under each of its names.
pub fn genhash(args: &[String]) -> u8 {
    probe::genhash::genhash(args, &mut std::io::stdout().lock(), &mut std::io::stderr().lock())
}
