//! Runs a script as a child process: user, groups, process group, and exit status.
//!
//! There is no timeout here: the caller limits the run time and signals the group.

mod cancelled;
mod guard;
mod output;

use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::{fmt, io};

use nix::errno::Errno;
use nix::sys::signal::Signal;

pub use cancelled::{CHECK_ENDS_WITHIN, Cancelled, KILL_CHECK_AFTER};
pub use guard::Weakness;
pub use output::Output;

use crate::process::{Child, Command, Credentials, Lifeline, SpawnError, Stdio, Step};

/// A resolved command that can be started as it is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ScriptCommand {
    /// The absolute path of the program.
    pub program: PathBuf,
    /// The path with links that resolved to `program`. It is used if `program` no longer exists because an update
    /// changed the links.
    pub link: Option<PathBuf>,
    /// `enable_script_security`: before each start it is checked that only root can change the program.
    pub is_guarded: bool,
    /// The zeroth argument if it differs from `program`: a program started through a link gets the
    /// link's name (`pidof` is a link to `killall5`).
    pub name: Option<String>,
    /// The arguments after the program's name.
    pub args: Vec<String>,
    /// The user who runs it, if not ours.
    pub run_as: Option<Credentials>,
    /// Its environment variables (`NAME=VALUE`), if not ours.
    pub variables: Option<Vec<String>>,
}

impl ScriptCommand {
    /// A command without arguments that runs as our user.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        let program = program.into();
        Self {
            program,
            link: None,
            is_guarded: false,
            name: None,
            args: Vec::new(),
            run_as: None,
            variables: None,
        }
    }

    /// The same command with these arguments appended.
    #[must_use]
    pub fn with_args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }
}

/// How a process ended, or why it did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Exit status, 0..=255.
    Exited(i32),
    /// Terminated by a signal that we did not send.
    Signalled(i32),
    /// Timed out and was terminated with its process group.
    TimedOut,
    /// Could not be started: the system's error and a hint.
    NotStarted(String),
}

impl Outcome {
    /// Whether it counts as success: exit status 0.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Exited(0))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) => write!(f, "exited with status {status}"),
            Self::Signalled(signal) => write!(f, "killed by signal {signal}"),
            Self::TimedOut => f.write_str("timed out and was terminated"),
            Self::NotStarted(reason) => write!(f, "could not be started: {reason}"),
        }
    }
}

/// A signal for a process group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupSignal {
    /// SIGTERM: exit normally.
    Terminate,
    /// SIGKILL.
    Kill,
}

/// What happens to a child process when this process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnParentExit {
    /// It continues if we crash: its work should be completed.
    Continue,
    /// It gets SIGTERM if we crash: the next process starts another one.
    Terminate,
}

/// Why a program could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct NotStarted {
    /// The reason and a hint.
    pub reason: String,
    pub kind: StartFailure,
}

/// What keeps a program from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// This machine is out of descriptors, processes or memory: the program is not the cause.
    Shortage,
    /// A process has the file open for writing.
    BeingWritten,
    /// Its user may not execute or reach it (`chmod -x`, `chmod 700`, a `noexec` mount), the file or its interpreter is
    /// missing, or it is unsafe to run as root.
    Unrunnable,
    /// Anything else.
    Other,
}

impl ScriptCommand {
    /// Starts the command as the leader of its own process group.
    ///
    /// # Errors
    /// The reason and a hint.
    pub fn start(&self, on_parent_exit: OnParentExit) -> Result<Child, NotStarted> {
        self.start_writing_to(None, on_parent_exit)
    }

    /// Starts the command and captures its output. If no descriptor is left it runs without that.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with_output(
        &self,
        on_parent_exit: OnParentExit,
    ) -> Result<(Child, Option<Output>), NotStarted> {
        let (output, pipe) = Output::pipe().ok().unzip();
        Ok((self.start_writing_to(pipe.as_ref(), on_parent_exit)?, output))
    }

    fn start_writing_to(
        &self,
        pipe: Option<&OwnedFd>,
        on_parent_exit: OnParentExit,
    ) -> Result<Child, NotStarted> {
        // As usual, a file without a line such as `#!/bin/sh` is run by the shell.
        let mut start =
            Command::new(&self.program).args(&self.args).shell_fallback().without_oom_protection();
        // With this variable, `runc` and `podman` wait for the container to report readiness, which most never do.
        start = start.env_remove("NOTIFY_SOCKET");
        if let Some(name) = &self.name {
            start = start.name(name);
        }
        if let Some(variables) = &self.variables {
            start = start.variables(variables);
        }
        if let Some(credentials) = &self.run_as {
            start = start.run_as(credentials.clone());
        }
        if let Some([Ok(out), Ok(error)]) = pipe.map(|it| [it.try_clone(), it.try_clone()]) {
            start = start.stdout(Stdio::Descriptor(out)).stderr(Stdio::Descriptor(error));
        }
        let examined = if self.is_guarded { guard::examine(&self.program) } else { Ok(()) };
        let examined = examined.map_err(|source| SpawnError { step: Step::Execute, source });
        let started = examined.and_then(|()| match on_parent_exit {
            OnParentExit::Continue => start.spawn_nonblocking(),
            OnParentExit::Terminate => match Lifeline::new() {
                Ok(lifeline) => lifeline.spawn_nonblocking(start),
                Err(_) => start.die_with_parent(Signal::SIGTERM as i32).spawn_nonblocking(),
            },
        });
        started.or_else(|error| match &self.link {
            Some(link) if error.source.kind() == io::ErrorKind::NotFound => {
                let by_link = Self { program: link.clone(), link: None, ..self.clone() };
                by_link.start_writing_to(pipe, on_parent_exit)
            }
            _ => Err(NotStarted { reason: explain(self, &error), kind: failure_kind(&error) }),
        })
    }
}

/// Signals the whole process group of a script.
pub fn signal_group(script: &Child, signal: GroupSignal) {
    let signal = match signal {
        GroupSignal::Terminate => Signal::SIGTERM,
        GroupSignal::Kill => Signal::SIGKILL,
    };
    if let Err(error) = script.signal_group(signal as i32) {
        log::warn!("cannot send {signal} to process group {}: {error}", script.id());
    }
}

/// Returns how a script has ended; waits if it has not.
pub fn reap(mut script: Child) -> Outcome {
    match script.wait() {
        Ok(status) => match (status.code(), status.signal()) {
            (Some(code), _) => Outcome::Exited(code),
            (None, signal) => Outcome::Signalled(signal.unwrap_or_default()),
        },
        Err(error) => {
            // It was reaped elsewhere, which is a bug. Do not count this as success.
            log::error!("cannot get the exit status of process {}: {error}", script.id());
            Outcome::Signalled(0)
        }
    }
}

fn failure_kind(error: &SpawnError) -> StartFailure {
    match (&error.step, error.source.raw_os_error().map(Errno::from_raw)) {
        _ if is_shortage(&error.source) => StartFailure::Shortage,
        (_, Some(Errno::ETXTBSY)) => StartFailure::BeingWritten,
        (Step::Execute, None | Some(Errno::EACCES | Errno::ENOENT)) => StartFailure::Unrunnable,
        _ => StartFailure::Other,
    }
}

/// Describes why a program did not start, with a hint.
fn explain(command: &ScriptCommand, error: &SpawnError) -> String {
    let program = command.program.display();
    let SpawnError { step, source } = error;
    let hint = match (step, source.raw_os_error().map(Errno::from_raw)) {
        (Step::Groups | Step::User, _) => "only root may run scripts as another user".to_owned(),
        (Step::Execute, Some(Errno::ENOENT)) => {
            "it does not exist, or the interpreter in its first line does not".to_owned()
        }
        (Step::Execute, Some(Errno::EACCES)) => match &command.run_as {
            Some(Credentials { uid, .. }) => {
                format!("user {uid} needs permission to execute it and to search its directories")
            }
            None => format!("make it executable: chmod +x {program}"),
        },
        (Step::Execute, None) => return format!("{program}: {source}"),
        (Step::Execute, Some(Errno::ENOEXEC)) => {
            "it is not a valid executable for this machine".to_owned()
        }
        (Step::Process, _) => "the system is out of processes or memory".to_owned(),
        _ => return format!("{program}: {error}"),
    };
    format!("{program}: {}; {hint}", plain(source))
}

/// Whether the error is a lack of descriptors, processes or memory.
pub fn is_shortage(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EMFILE | Errno::ENFILE | Errno::EAGAIN | Errno::ENOMEM))
}

/// The system's error text without the number.
fn plain(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(code) => Errno::from_raw(code).desc().to_owned(),
        None => error.to_string(),
    }
}
