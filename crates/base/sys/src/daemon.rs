//! Moves the process into the background, for starts without systemd.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

use nix::fcntl::OFlag;
use nix::sys::signal::{Signal as NixSignal, kill};
use nix::sys::stat::Mode;
use nix::sys::wait::waitpid;
use nix::unistd::{
    ForkResult, Pid, dup2_stderr, dup2_stdin, dup2_stdout, fork, pipe2, setpgid, setsid,
};

use crate::signals::{Signal, Signals};

/// In the daemon: the foreground process, and the one between the two forks.
static LAUNCHERS: OnceLock<[u32; 2]> = OnceLock::new();

/// Whether `pid` is one of the processes that forked this daemon.
pub(crate) fn is_launcher(pid: u32) -> bool {
    LAUNCHERS.get().is_some_and(|pids| pids.contains(&pid))
}

/// In the daemon: reports the result of the start to the foreground process.
#[derive(Debug)]
#[must_use = "the foreground process waits for it"]
pub struct Starting {
    /// Without a report the pipe stays open until the daemon exits, by when it has logged the reason and closed its
    /// ports.
    pipe: ManuallyDrop<File>,
    dev_null: DevNull,
}

impl Starting {
    /// The daemon is ready: the foreground process exits with status 0. Standard input, output and
    /// error are /dev/null from now on.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn ready(self) -> io::Result<()> {
        self.dev_null.replace_stdio()?;
        self.finish(0)
    }

    /// The start failed: the foreground process exits with this status. The daemon must exit
    /// itself.
    ///
    /// # Errors
    /// The foreground process has ended.
    pub fn failed(self, status: u8) -> io::Result<()> {
        self.finish(status)
    }

    fn finish(self, status: u8) -> io::Result<()> {
        let report = [&[status][..], &Pid::this().as_raw().to_ne_bytes()].concat();
        match ManuallyDrop::into_inner(self.pipe).write_all(&report) {
            // The foreground process was killed; the daemon works nevertheless.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => other,
        }
    }
}

/// Continues in the background, in a new session without a terminal. Returns only in the daemon;
/// the original process exits when [`Starting`] reports the result, or with status 1 when the daemon
/// exits without. Standard error stays open until then. Call this while there is only one thread.
///
/// # Errors
/// Out of processes or descriptors, or /dev/null is missing; returned in the original process.
pub fn daemonize() -> io::Result<Starting> {
    let dev_null = DevNull::prepare()?;
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
    let foreground = std::process::id();
    // SAFETY: there is only one thread (required above; a violation is a logic error at worst: the
    // child continues with the state of that thread alone, as `fork` defines).
    match unsafe { fork() }? {
        ForkResult::Parent { child } => {
            drop(writer);
            let _ = waitpid(child, None);
            let mut report = [1, 0, 0, 0, 0];
            // No byte: the daemon has exited before it was ready.
            let _ = File::from(reader).read(&mut report);
            let [status, daemon @ ..] = report;
            if status == 0 {
                forward_reload_signals(Pid::from_raw(i32::from_ne_bytes(daemon)));
            }
            std::process::exit(i32::from(status));
        }
        ForkResult::Child => {
            drop(reader);
            let _ = LAUNCHERS.set([foreground, std::process::id()]);
            setsid()?;
            // Fork again, so that the daemon is no session leader and can never acquire a terminal.
            // SAFETY: as above.
            match unsafe { fork() }? {
                ForkResult::Parent { .. } => {
                    drop(writer);
                    // SAFETY: exits without running code that belongs to the other processes.
                    unsafe { libc::_exit(0) }
                }
                ForkResult::Child => {
                    // Scripts stop a daemon by `kill -- -PID`.
                    setpgid(Pid::this(), Pid::this())?;
                    Ok(Starting { pipe: ManuallyDrop::new(writer.into()), dev_null })
                }
            }
        }
    }
}

/// Forwards the reload signals that this process has [deferred](crate::signals::put_off) to the daemon. A fork does not
/// inherit pending signals, and the files may have changed after they were read.
fn forward_reload_signals(daemon: Pid) {
    let Ok(mut waiting) = Signals::block(&[Signal::Reload, Signal::DumpStats]) else { return };
    while let Ok(Some(received)) = waiting.read() {
        if let Ok(signal) = NixSignal::try_from(received.signal.number()) {
            let _ = kill(daemon, signal);
        }
    }
}

/// An open /dev/null, for processes that later change their root or user and then cannot open it.
#[derive(Debug)]
pub struct DevNull(OwnedFd);

impl DevNull {
    /// # Errors
    /// It does not exist, or no descriptor is left.
    pub fn prepare() -> io::Result<Self> {
        Ok(Self(nix::fcntl::open("/dev/null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?))
    }

    /// Replaces standard input, output and error.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn replace_stdio(&self) -> io::Result<()> {
        dup2_stdin(&self.0)?;
        dup2_stdout(&self.0)?;
        dup2_stderr(&self.0)?;
        Ok(())
    }
}
