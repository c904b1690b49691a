//! The `standfast` binary. Its name and first arguments select what runs.
//!
//! Link-time optimisation uses the `opt-level` of this package for the whole binary, including the proxy's data path.
//! So this package is optimised for speed, and holds no code that should be optimised for size.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use process::{ROLE_WORD, upgrade};
use supervisor::{daemon, journal_reader, override_store, role_process};

#[global_allocator]
static ALLOCATOR: sys::heap::Counting = sys::heap::Counting;

fn main() -> ExitCode {
    sys::memory::fit_address_space();
    sys::process::remember_program();
    inspect::keepalived_file::READER.install();
    let args: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let name = process::name::name();
    let name = process::name::original(&name).unwrap_or(&name);
    ExitCode::from(subprocess(name, &args).unwrap_or_else(|| command(name, &args)))
}

/// Runs one of the processes that the program starts itself, as `… role WORD`. `None`: the arguments name none.
fn subprocess(name: &str, args: &[String]) -> Option<u8> {
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    // A worker shows its master's command line.
    if name == "haproxy" && words.ends_with(&[ROLE_WORD, proxy_master::WORKER_WORD]) {
        return Some(proxy_master::worker());
    }
    Some(match *words.strip_prefix(&[ROLE_WORD])? {
        [role @ "failover", ..] => {
            role_process::run(role, |inherited| -> Result<(), Box<dyn std::error::Error>> {
                Ok(failover::Role::new(inherited)?.run()?)
            })
        }
        [role @ "balancer", ..] => role_process::run(role, ipvs::run),
        [role @ "console", ..] => role_process::run(role, console::run),
        [role @ "snmp", ..] => role_process::run(role, snmp::run),
        [role @ "dbus", ..] => role_process::run(role, dbus::run),
        [daemon::queries::QUERY_WORD] => daemon::queries::run(),
        [daemon::COMPARER_WORD] => inspect::changed_files::run(),
        [journal_reader::JOURNAL_READER_WORD, ref journals @ ..] => journal_reader::run(journals),
        [override_store::OVERRIDE_STORE_WORD, path, socket, node] => {
            override_store::serve_role([path, socket, node])
        }
        [override_store::OVERRIDE_SENDER_WORD, path, socket, node] => {
            override_store::serve_proxy([path, socket, node])
        }
        [proxy_master::CERTIFICATE_WRITER_WORD] => proxy_master::certificate_writer(),
        [proxy_master::MEMORY_TRIAL_WORD, room] => proxy_master::memory_trial(room),
        [upgrade::CHECK_WORD, directory, ..] => {
            let can_run =
                if name == "haproxy" { proxy_master::can_run } else { daemon::upgrade::can_run };
            upgrade::respond_to_check(directory, &args[3..], can_run)
        }
        [apply::NODE_WORD] => apply::node(),
        [cli::PLAN_WORD, ..] => cli::print_plan(std::env::args_os().skip(3)),
        _ => return None,
    })
}

/// Runs the command line that belongs to the program's name.
fn command(name: &str, args: &[String]) -> u8 {
    if matches!(name, "keepalived" | "haproxy") || args.first().is_some_and(|it| it == "run") {
        // After a lossy conversion, the argument would name another file.
        if let Some(word) = std::env::args_os().find(|it| it.to_str().is_none()) {
            eprintln!("{name}: the argument '{}' is not UTF-8; use a UTF-8 name", word.display());
            return 1;
        }
        if let Err(error) = sys::init::fork_if_pid_1() {
            eprintln!("{name}: cannot reap orphaned child processes: {error}");
        }
    }
    match name {
        "genhash" => cli::genhash(args),
        "keepalived" => cli::keepalived(name, args),
        "haproxy" => proxy_master::run(args),
        _ => cli::standfast(),
    }
}
