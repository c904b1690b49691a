//! `program` sections: processes that the master starts alongside the worker, restarts on reload and stops.

use std::ffi::{OsStr, OsString};
use std::os::fd::RawFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Instant;

use haproxy_cfg::model::section::Program;
use process::upgrade::{Handover, inherit_process};
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Child, Command, Credentials, Group, Stdio, in_path};

/// A program that crosses a live upgrade: its name, pid and pidfd.
pub(super) type InheritedProgram = (String, u32, RawFd);

/// The running programs.
#[derive(Debug, Default)]
pub(super) struct Programs(Vec<Running>);

#[derive(Debug)]
struct Running {
    name: String,
    child: Child,
    since: Instant,
    /// The number of reloads that have signalled the program to stop.
    outlived: u32,
}

/// A program as the master CLI shows it.
#[derive(Clone, Debug)]
pub(super) struct ProgramEntry {
    pub(super) name: String,
    pub(super) pid: u32,
    pub(super) since: Instant,
    pub(super) outlived: u32,
}

impl Programs {
    /// Starts a program. `events` reports its exit with `token`.
    pub(super) fn start(
        &mut self,
        program: &Program,
        events: &EventLoop,
        token: Token,
    ) -> Result<(), String> {
        let Program { name, command, .. } = program;
        let child = spawn(program).map_err(|error| {
            format!("Cannot execute {}: {error}", command.first().map_or("", String::as_str))
        })?;
        log::info!("New program '{name}' ({}) forked", child.id());
        events.register(&child, token, Interest::Readable).map_err(|error| error.to_string())?;
        self.0.push(Running { name: name.clone(), child, since: Instant::now(), outlived: 0 });
        Ok(())
    }

    /// Takes over the programs of the previous binary, which has already signalled them to stop.
    pub(super) fn inherit(
        &mut self,
        programs: &[InheritedProgram],
        events: &EventLoop,
        token: Token,
    ) {
        for (name, pid, pidfd) in programs {
            if let Ok(child) = inherit_process(*pid, *pidfd)
                && events.register(&child, token, Interest::Readable).is_ok()
            {
                self.0.push(Running {
                    name: name.clone(),
                    child,
                    since: Instant::now(),
                    outlived: 1,
                });
            }
        }
    }

    /// Passes the programs on to the next binary.
    pub(super) fn hand_over<'a>(&'a self, handover: &mut Handover<'a>) -> Vec<InheritedProgram> {
        self.0.iter().map(|it| (it.name.clone(), it.child.id(), handover.keep(&it.child))).collect()
    }

    /// Signals the programs of earlier configurations to stop. A program that keeps running, such as the Data Plane
    /// API, learns of each reload this way.
    pub(super) fn signal_reload(&mut self, signal: i32) {
        for running in &mut self.0 {
            running.outlived += 1;
            send_signal(running, signal);
        }
    }

    /// Sends a signal to every program.
    pub(super) fn signal(&self, signal: i32) {
        self.0.iter().for_each(|running| send_signal(running, signal));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reaps programs that have exited. Returns the exit status if a program of the current configuration has failed.
    pub(super) fn reap(&mut self, events: &EventLoop) -> Option<u8> {
        let mut failed = None;
        self.0.retain_mut(|running| {
            if !running.child.has_ended() {
                return true;
            }
            let _ = events.deregister(&running.child);
            let Ok(status) = running.child.wait() else { return false };
            let (kind, pid) =
                (if running.outlived > 0 { "Former" } else { "Current" }, running.child.id());
            let text = format!(
                "{kind} program '{}' ({pid}) exited with {}",
                running.name,
                describe_exit(status)
            );
            match exit_code(status) {
                // 130 and 143 are SIGINT and SIGTERM: the program was stopped on purpose.
                0 | 130 | 143 => log::warn!("{text}"),
                _ if running.outlived > 0 => log::warn!("{text}"),
                code => {
                    log::error!("{text}");
                    failed = Some(code);
                }
            }
            false
        });
        failed
    }

    /// The entries for `show proc`.
    pub(super) fn entries(&self) -> Vec<ProgramEntry> {
        let entry = |it: &Running| {
            let (name, pid) = (it.name.clone(), it.child.id());
            ProgramEntry { name, pid, since: it.since, outlived: it.outlived }
        };
        self.0.iter().map(entry).collect()
    }
}

fn send_signal(running: &Running, signal: i32) {
    if let Err(error) = running.child.signal(signal) {
        log::warn!("cannot send signal {signal} to program '{}': {error}", running.name);
    }
}

fn spawn(program: &Program) -> Result<Child, String> {
    let [name, arguments @ ..] = &program.command[..] else { return Err("no command".to_owned()) };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut command = Command::new(in_path(name, &path))
        .name(name)
        .args(arguments)
        .group(Group::Inherit)
        // An agent or a server may get as many connections as the proxy has.
        .keeps_limits()
        .stdin(Stdio::Inherit)
        .stdout(Stdio::Inherit)
        .stderr(Stdio::Inherit)
        .variables(variables(program));
    if program.uid.is_some() || program.gid.is_some() {
        let own = sys::users::own_ids();
        let (uid, gid) = (program.uid.unwrap_or(own.0), program.gid.unwrap_or(own.1));
        command = command.run_as(Credentials { uid, gid, groups: vec![gid] });
    }
    command.spawn().map_err(|error| error.to_string())
}

/// As in a shell: 128 plus the signal number if there is no exit status.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
    u8::try_from(code).unwrap_or(u8::MAX)
}

/// An exit status in HAProxy's words: `code 143 (Terminated)`.
pub(super) fn describe_exit(status: ExitStatus) -> String {
    let cause = match status.signal() {
        None => "Exit",
        Some(1) => "Hangup",
        Some(2) => "Interrupt",
        Some(6) => "Aborted",
        Some(9) => "Killed",
        Some(10) => "User defined signal 1",
        Some(11) => "Segmentation fault",
        Some(15) => "Terminated",
        Some(_) => "Signal",
    };
    format!("code {} ({cause})", exit_code(status))
}

/// The program's environment, as `NAME=VALUE`. Only the master may notify systemd.
fn variables(program: &Program) -> impl Iterator<Item = OsString> {
    let inherited = std::env::vars_os().filter(|(name, _)| name != "NOTIFY_SOCKET");
    let all = program.environment.all(inherited).into_iter();
    all.map(|(name, value)| [name, value].join(OsStr::new("=")))
}
