//! The standfast program: dispatches to the command lines and the supervisor.
//!
//! | called as | does |
//! |---|---|
//! | `standfast COMMAND` | `modern`: check, doctor, status, explain, run, … |
//! | `keepalived [OPTION…]` | `keepalived`: Keepalived's command line |
//! | `genhash OPTION…` | `genhash`: digests for HTTP_GET |
//! | `haproxy OPTION…` | `haproxy`: HAProxy's command line, and the proxy |
//! | `… role failover`, `… role balancer` | `role`: what the supervisor starts |
#![forbid(unsafe_code)]

mod apply;
mod calendar;
mod called;
mod changed_files;
mod check;
mod cli;
mod client;
mod difference;
#[cfg(test)]
mod docs;
mod doctor;
mod haproxy;
mod journal_reader;
mod keywords;
mod lab_commands;
mod logged;
mod logs;
mod machine;
mod names;
mod override_store;
mod pages;
mod plan;
mod process;
mod reading;
mod role;
mod services;
mod supervisor;
mod systemd;
mod terminal;
mod timeline;
mod trying;

use std::fs::File;
use std::io::Write;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::Parser as _;
use cli::keepalived::Action;
use cli::standfast::{Cli, Command};
use diagnose::timeline::Choice;
use supervisor::kind::Kind;

/// Exit status of `standfast status` when two nodes are MASTER, or reject each other's adverts.
const SPLIT: u8 = 3;

/// Runs the command or role that the name and arguments of the process select.
pub fn main() -> ExitCode {
    sys::memory::fit_address_space();
    sys::process::remember_program();
    let args: Vec<String> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let name = called::name();
    let name = called::original(&name).unwrap_or(&name);
    let words: Vec<&str> = args.iter().skip(1).map(String::as_str).collect();
    if words == [process::ROLE_WORD, supervisor::queries::ANSWER_WORD] {
        return ExitCode::from(supervisor::queries::answer());
    }
    if name == "haproxy" && words.ends_with(&[process::ROLE_WORD, haproxy::WORKER_WORD]) {
        return ExitCode::from(haproxy::worker());
    }
    if words == [process::ROLE_WORD, haproxy::CERTIFICATE_WRITER_WORD] {
        return ExitCode::from(haproxy::certificate_writer());
    }
    if let [process::ROLE_WORD, haproxy::MEMORY_TRIAL_WORD, room] = words.as_slice() {
        return ExitCode::from(haproxy::memory_trial(room));
    }
    if words == [process::ROLE_WORD, apply::NODE_WORD] {
        return ExitCode::from(apply::node());
    }
    if let [process::ROLE_WORD, process::upgrade::CHECK_WORD, directory, ..] = words.as_slice() {
        let can_run =
            if name == "haproxy" { haproxy::can_run } else { supervisor::upgrade::can_run };
        return ExitCode::from(process::upgrade::respond_to_check(directory, &args[4..], can_run));
    }
    if let [process::ROLE_WORD, journal_reader::JOURNAL_READER_WORD, journals @ ..] =
        words.as_slice()
    {
        return ExitCode::from(journal_reader::run(journals));
    }
    if let [process::ROLE_WORD, changed_files::COMPARER_WORD] = words.as_slice() {
        return ExitCode::from(changed_files::run());
    }
    if let [process::ROLE_WORD, override_store::OVERRIDE_STORE_WORD, path, socket, node] =
        words.as_slice()
    {
        return ExitCode::from(override_store::run(path, socket, node));
    }
    if let [process::ROLE_WORD, lab_commands::PLAN_WORD, ..] = words.as_slice() {
        return ExitCode::from(lab_commands::print_plan(std::env::args_os().skip(3)));
    }
    let role = match words.as_slice() {
        [process::ROLE_WORD, kind, ..] => Kind::called(kind),
        _ => None,
    };
    if let Some(kind) = role {
        return ExitCode::from(role::run(kind));
    }
    let is_daemon = matches!(name, "keepalived" | "haproxy") || words.first() == Some(&"run");
    // It would stand for another file or name than was meant.
    if is_daemon && let Some(word) = std::env::args_os().find(|it| it.to_str().is_none()) {
        eprintln!("{name}: the argument '{}' is not UTF-8; use a UTF-8 name", word.display());
        return ExitCode::FAILURE;
    }
    if is_daemon && let Err(error) = sys::init::stay_behind_if_first() {
        eprintln!("{name}: cannot reap orphaned child processes: {error}");
    }
    ExitCode::from(match name {
        "genhash" => genhash(&args[1..]),
        "keepalived" => keepalived(name, &args[1..]),
        "haproxy" => haproxy::run(&args[1..]),
        _ => modern(),
    })
}

/// Keepalived's face.
fn keepalived(program: &str, args: &[String]) -> u8 {
    if let Some(place) = args.iter().position(|word| word == "-T" || word == "--genhash") {
        if place > 0 {
            eprintln!("{}: not the first option; ignoring the options before it", args[place]);
        }
        return genhash(&args[place + 1..]);
    }
    match cli::keepalived::parse(args) {
        Ok(Action::Run(options)) => supervisor::run(*options),
        Ok(Action::Test { options, log }) => check::config_test(&options, log.as_deref()),
        Ok(Action::Signum(number)) => {
            println!("{number}");
            0
        }
        Ok(Action::Version) => {
            eprint!("{}", version());
            0
        }
        Ok(Action::Help) => print(&cli::keepalived::help(program)),
        Err(error) => {
            eprintln!("{error}\nTry '{program} --help'");
            1
        }
    }
}

/// Standfast's own face.
fn modern() -> u8 {
    let command = match Cli::try_parse() {
        Ok(cli) => cli.command,
        Err(error) => {
            let _ = error.print();
            return u8::from(error.use_stderr()) * 2;
        }
    };
    let told = |result: Result<String, client::Error>| match result {
        Ok(text) => print(&text),
        Err(error) => {
            terminal::complain(&error);
            1
        }
    };
    match command {
        Command::Run { options } => keepalived("standfast run", &options),
        Command::Check(options) => check::run(&options),
        Command::Doctor(options) => doctor::run(&options),
        Command::Keywords { haproxy, word } => keywords::run(&word, haproxy),
        Command::Status { daemon, check: true, health, .. } => {
            let (line, status) = client::check(&daemon.api(), health);
            print(&line).max(status)
        }
        Command::Status { daemon, json, .. } => match client::status(&daemon.api(), json) {
            Ok(overview) => match print(&overview.text) {
                0 if overview.is_split => SPLIT,
                printed => printed,
            },
            Err(error) => told(Err(error)),
        },
        Command::Explain { name, daemon, json } => {
            let show = |it: logged::Explained| if json { it.json() } else { it.text() };
            if let Some(text) = check::explained(&name) {
                return print(&text);
            }
            match logged::explain(&name) {
                Some(explained) => print(&show(explained)),
                None => told(client::explain(&daemon.api(), &name, json).or_else(|error| {
                    match logged::explain_letters(&name) {
                        Some(explained) => Ok(show(explained)),
                        None => Err(logged::hint(&name).map_or(error, client::Error::Refused)),
                    }
                })),
            }
        }
        Command::Try(asked) => trying::run(asked),
        Command::Handover(command) => told(client::handover(&command, &mut std::io::stdout())),
        Command::Events { name, follow, daemon, json } => {
            let out = &mut std::io::stdout().lock();
            let printed = client::events(&daemon.api(), name.as_deref(), follow, json, out);
            told(printed.map(|()| String::new()))
        }
        Command::Tail(options) => {
            let (json, colour) = (options.json, terminal::colour(options.color));
            let (api, out) = (options.daemon.api(), &mut std::io::stdout().lock());
            let look = client::Look { json, colour };
            told(match options.recent() {
                Some(Ok(query)) => client::recent(&api, &query, options.local, look),
                Some(Err(reason)) => Err(client::Error::Refused(reason)),
                None => client::tail(&api, &options.choice(), look, out).map(|()| String::new()),
            })
        }
        Command::Top(options) => {
            let shown = client::Shown {
                json: options.json,
                once: options.once,
                colour: terminal::colour(options.color),
            };
            told(client::top(&options.daemon.api(), shown))
        }
        Command::Plan(options) => plan::run(&options),
        Command::Apply(options) => apply::apply(&options),
        Command::Rollback { force, rollout } => apply::rollback(&rollout, force),
        Command::Timeline { journals, with, since, until, instance, all, json, daemon } => {
            let choice = Choice { since, until, name: instance, details: all };
            // A daemon knows the other nodes too, and tells those who may not read the files.
            let told = match json || !with.is_empty() || journals.are_named() {
                true => None,
                false => client::timeline(&daemon.api(), &choice).ok(),
            };
            read(told.map_or_else(|| timeline::timeline(&journals, &with, &choice, json), Ok))
        }
        Command::Replay { journals, all } => match timeline::replay(&journals, all) {
            Ok(replayed) => print(&replayed.text).max(u8::from(!replayed.is_same)),
            Err(error) => read(Err(error)),
        },
        Command::Reload { dry_run, which } => {
            let presentation = terminal::Presentation::new(cli::standfast::Color::Never, false);
            told(client::reload(which.target(), dry_run, presentation))
        }
        Command::Upgrade { which } => told(client::upgrade(which.target())),
        Command::Server { action } => client::server(action),
        Command::Genhash { options } => genhash(&options),
        Command::Demo => lab_commands::demo(),
        Command::Lab { files, scenario, action } => {
            lab_commands::lab(&scenario, &files, action.as_ref())
        }
        Command::Pages(what) => pages::run(&what),
    }
}

/// Prints what was read from journals.
fn read(result: Result<String, timeline::Error>) -> u8 {
    match result {
        Ok(text) => print(&text),
        Err(error) => {
            terminal::complain(&error);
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
fn genhash(args: &[String]) -> u8 {
    probe::genhash::genhash(args, &mut std::io::stdout().lock(), &mut std::io::stderr().lock())
}

/// Standard output after [`reserve_output`].
static RESERVED: OnceLock<Option<File>> = OnceLock::new();

/// Keeps standard output for [`print()`]: what scripts in Lua write there must not get into a document for programs.
fn reserve_output() {
    RESERVED.get_or_init(|| sys::terminal::take_output().ok());
}

/// Prints to standard output, without control characters; a closed pipe (`| head`) is no error.
fn print(text: &str) -> u8 {
    let mut out: Box<dyn Write> = match RESERVED.get() {
        Some(Some(file)) => Box::new(file),
        _ => Box::new(std::io::stdout().lock()),
    };
    match out.write_all(terminal::harmless(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("standard output: {error}");
            1
        }
        _ => 0,
    }
}
