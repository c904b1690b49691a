//! The commands that the master runs itself.

use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::mpsc;
use std::time::Instant;

use haproxy_cfg::model::bind::Level;
use sorting::Arrange as _;
use sys::signals::Signal;

use super::{CliState, Client, IO_TIMEOUT, Requester, SharedCliState, WorkerEntry, lock};
use crate::programs::ProgramEntry;

pub(super) const DENIED: &str = "Permission denied\n";

const HELP: &str = "\
The following commands are valid at this level:
  @!<pid>                                 : send a command to the worker with this pid
  @<relative pid>                         : send a command to the worker with this number
  @@<relative pid>                        : send the rest of the line to that worker, or enter it
  @master                                 : send a command to the master
  echo <text>                             : print this text
  hard-reload                             : reload and close all connections of old workers
  operator                                : lower this session's level to operator
  reload                                  : reload the configuration
  set severity-output [none|number|string]: prefix the worker's responses with their severity
  show cli level                          : show this session's level
  show cli sockets                        : list the master's sockets
  show env [var]                          : show the environment, or one variable
  show proc [debug]                       : list the master, workers and programs
  show startup-logs                       : show the messages of the start or last reload
  show version                            : show the running version
  user                                    : lower this session's level to user
  help                                    : list all commands
  prompt [help | i | p | timed ]*         : toggle the prompt
  quit                                    : close this connection
";

/// Runs a command, and returns its response with the empty line that ends it.
pub(super) fn run(
    words: &[&str],
    level: Level,
    shared: &SharedCliState,
    client: &dyn Client,
) -> String {
    let response = match *words {
        [] => String::new(),
        ["show", "version", ..] => format!("{}\n", lock(shared).version),
        ["show", "cli", "level", ..] => format!("{}\n", level.word()),
        ["show", "cli", "sockets", ..] => proxy_admin::api::list_sockets(&lock(shared).binds),
        ["echo", ref text @ ..] => format!("{}\n", text.join(" ")),
        ["help", ..] => HELP.to_owned(),
        ["reload" | "hard-reload"] | ["show", "env" | "proc" | "startup-logs", ..]
            if level < Level::Operator =>
        {
            DENIED.to_owned()
        }
        ["show", "env", ref names @ ..] => {
            let name = names.first().unwrap_or(&"");
            proxy_admin::api::list_environment(&lock(shared).environment, name)
                .unwrap_or_else(|why| why)
        }
        ["show", "proc"] => show_proc(&lock(shared), false),
        ["show", "proc", "debug", ..] => show_proc(&lock(shared), true),
        ["show", "proc", ..] => "'show proc' only supports 'debug' as argument\n".to_owned(),
        ["show", "startup-logs", ..] => lock(shared).startup_logs.clone(),
        [word @ ("reload" | "hard-reload")] => {
            return reload(shared, word == "hard-reload", client)
                .unwrap_or_else(|error| format!("Success=0\n--\n{error}\n\n"));
        }
        _ => format!("Unknown command. {HELP}"),
    };
    response + "\n"
}

/// Requests a reload and waits for it: the client's next `show proc` must show the result, and its next command for the
/// worker must see the new configuration.
fn reload(shared: &SharedCliState, is_hard: bool, client: &dyn Client) -> Result<String, String> {
    let (response, done) = mpsc::channel();
    let socket = client.as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
    {
        let mut state = lock(shared);
        state.waiting.push(Requester { socket, response });
        state.is_hard |= is_hard;
    }
    sys::process::signal(std::process::id(), Signal::DumpStats)
        .map_err(|error| error.to_string())?;
    // A master that is stopping does not reload.
    done.recv_timeout(IO_TIMEOUT).map_err(|_| "timed out waiting for the reload".to_owned())
}

/// `debug` adds the descriptors of each channel. The master holds only the first end.
fn show_proc(state: &CliState, debug: bool) -> String {
    let row = |cells: [&str; 5], [ours, theirs]: [&str; 2]| {
        let [pid, kind, reloads, uptime, version] = cells;
        let ends = if debug { format!("\t\t {ours:<15} {theirs:<15}") } else { String::new() };
        format!("{pid:<15} {kind:<15} {reloads:<15} {uptime:<15} {version:<15}{ends}\n")
    };
    let version = state.version.to_string();
    let process = |pid: u32, kind: &str, reloads: &str, since, channel: &str| {
        row([&pid.to_string(), kind, reloads, &format_uptime(since), &version], [channel, "-1"])
    };
    let worker_row = |it: &WorkerEntry| {
        let channel = it.channel.as_fd().as_raw_fd().to_string();
        process(it.pid, "worker", &state.outlived(it.pid).to_string(), it.since, &channel)
    };
    let (done, failed) = state.reloads;
    let titles = ["#<PID>", "<type>", "<reloads>", "<uptime>", "<version>"];
    let mut text = row(titles, ["<ipc_fd[0]>", "<ipc_fd[1]>"]);
    let reloads = format!("{done} [failed: {failed}]");
    text.push_str(&process(std::process::id(), "master", &reloads, state.started, "-1"));
    text.push_str("# workers\n");
    text.extend(state.worker.iter().map(worker_row));
    if !state.old_workers.is_empty() {
        text.push_str("# old workers\n");
    }
    text.extend(state.old_workers.iter().map(|(worker, _)| worker_row(worker)));
    let mut programs: Vec<_> = state.programs.iter().collect();
    if programs.is_empty() && state.version.has(haproxy_cfg::Change::NoProgramsTitle) {
        return text;
    }
    programs.arrange_by_key(|it| it.outlived);
    for (title, is_old) in [("# programs\n", false), ("# old programs\n", true)] {
        let mut all = programs.iter().filter(|it| (it.outlived > 0) == is_old).peekable();
        if is_old && all.peek().is_none() {
            break;
        }
        text.push_str(title);
        for ProgramEntry { name, pid, since, outlived } in all {
            text.push_str(&row(
                [&pid.to_string(), name, &outlived.to_string(), &format_uptime(*since), "-"],
                ["-1", "-1"],
            ));
        }
    }
    text
}

/// Formats an uptime as `0d00h02m07s`.
fn format_uptime(since: Instant) -> String {
    let seconds = since.elapsed().as_secs();
    let (days, hours) = (seconds / 86400, seconds / 3600 % 24);
    format!("{days}d{hours:02}h{:02}m{:02}s", seconds / 60 % 60, seconds % 60)
}
