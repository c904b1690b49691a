//! Starts programs (scripts, and this program as a role) and ends them.
//!
//! A program is started without copying our memory (like `vfork`), so that neither the daemon's
//! size nor its locked pages slow this down, and other threads get no page faults. The program
//! starts with /dev/null as standard input, output and error, no other descriptors, an empty signal
//! mask, default signal actions, and our original limits and scheduling
//! ([`crate::limits::remember`]).

mod lifeline;
mod replace;
mod sockets;
mod spawn;
mod spawn_threads;
mod stat;

pub(crate) use lifeline::Lifeline;
pub use replace::{installed, is_outdated, predecessor, remember_program, replace};
pub use sockets::listening_sockets;

use std::ffi::{CString, OsStr, OsString};
use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;

use nix::sys::prctl;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};

use self::stat::Stat;
use crate::ffi::check;
use crate::readiness::is_readable;
use crate::signals::Signal;

/// Variables that are removed for scripts, because they affect shells or the dynamic loader. `LD_LIBRARY_PATH`
/// stays: the client of a database may not start without it.
pub const REMOVED_VARIABLES: [&str; 2] = ["IFS", "LD_PRELOAD"];

/// This program, whatever its path and even if its file was replaced.
pub const ITSELF: &str = "/proc/self/exe";

/// The ids of all processes that `/proc` shows.
///
/// # Errors
/// If `/proc` cannot be listed.
pub fn ids() -> io::Result<impl Iterator<Item = u32>> {
    let entries = std::fs::read_dir("/proc")?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}

/// The name of a process, as `ps -o comm` shows it; `None` if it is gone.
pub fn name_of(pid: u32) -> Option<String> {
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(name.trim_end().to_owned()).filter(|name| !name.is_empty())
}

/// Whether a process of this name runs in our network namespace. It needs no privileges.
pub fn runs_here(name: &str) -> bool {
    // Only its owner may read `ns/net` of a process. The files in `net` have other inodes in each namespace too.
    let network = |pid| std::fs::metadata(format!("/proc/{pid}/net/dev")).ok().map(|it| it.ino());
    let Some(ours) = network(std::process::id()) else { return false };
    let mut pids = ids().into_iter().flatten();
    pids.any(|pid| name_of(pid).as_deref() == Some(name) && network(pid) == Some(ours))
}

/// Searches `path` (a `$PATH`) for a program. Returns the name itself if it contains a slash or is not found.
pub fn in_path(name: &str, path: &OsStr) -> PathBuf {
    let mut all = std::env::split_paths(path).map(|directory| directory.join(name));
    let found = if name.contains('/') { None } else { all.find(|file| file.is_file()) };
    found.unwrap_or_else(|| name.into())
}

/// The parent of a process; `None` if the process is gone.
pub fn parent_of(pid: u32) -> Option<u32> {
    Some(Stat::open(pid)?.read()?.parent)
}

/// Whether a process is stopped by a signal (SIGSTOP) or a debugger.
pub fn is_stopped(pid: u32) -> bool {
    Stat::open(pid).and_then(|stat| stat.read()).is_some_and(|now| matches!(now.state, b'T' | b't'))
}

/// The pid of the listening process at the other end of a unix connection.
pub fn peer_pid(connection: impl AsFd) -> Option<u32> {
    let credentials = getsockopt(&connection, PeerCredentials).ok()?;
    u32::try_from(credentials.pid()).ok().filter(|pid| *pid > 0)
}

/// The user at the other end of a connection.
pub fn user_at_other_end(connection: impl AsFd) -> Option<u32> {
    Some(getsockopt(&connection, PeerCredentials).ok()?.uid())
}

/// The user and groups that run the program.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Credentials {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups; empty clears them.
    pub groups: Vec<u32>,
}

/// Target of standard input, output or error.
#[derive(Debug, Default)]
pub enum Stdio {
    /// /dev/null.
    #[default]
    Null,
    Inherit,
    Descriptor(OwnedFd),
}

/// The program's process group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Group {
    /// This process's group, so that Ctrl-C in the terminal reaches the program too.
    Inherit,
    /// A new one, for [`Child::signal_group`].
    #[default]
    New,
}

/// A program to start.
#[derive(Debug)]
pub struct Command {
    program: PathBuf,
    name: Option<OsString>,
    args: Vec<OsString>,
    credentials: Option<Credentials>,
    removed_variables: Vec<OsString>,
    added_variables: Vec<(OsString, OsString)>,
    variables: Option<Vec<OsString>>,
    stdio: [Stdio; 3],
    descriptors: Vec<(OwnedFd, RawFd)>,
    group: Group,
    death_signal: Option<i32>,
    lifeline: Option<[RawFd; 2]>,
    blocks_all_signals: bool,
    blocked: &'static [Signal],
    shell_fallback: bool,
    drops_oom_protection: bool,
    keeps_limits: bool,
}

impl Command {
    /// A program by its path (`$PATH` is not searched), without arguments, in a new process group,
    /// otherwise with the defaults described above.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            name: None,
            args: Vec::new(),
            credentials: None,
            removed_variables: REMOVED_VARIABLES
                .iter()
                .chain(&replace::VARIABLES)
                .map(OsString::from)
                .collect(),
            added_variables: Vec::new(),
            variables: None,
            stdio: Default::default(),
            descriptors: Vec::new(),
            group: Group::default(),
            death_signal: None,
            lifeline: None,
            blocks_all_signals: false,
            blocked: &[],
            shell_fallback: false,
            drops_oom_protection: false,
            keeps_limits: false,
        }
    }

    /// This program. Set its name with [`Self::name`].
    pub fn itself() -> Self {
        Self::new(ITSELF)
    }

    /// The zeroth argument, if it differs from the path.
    #[must_use]
    pub fn name(mut self, name: impl Into<OsString>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Appends arguments.
    #[must_use]
    pub fn args<S: Into<OsString>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Runs it as another user.
    #[must_use]
    pub fn run_as(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Removes an environment variable. The program inherits all others except [`REMOVED_VARIABLES`].
    #[must_use]
    pub fn env_remove(mut self, name: impl Into<OsString>) -> Self {
        self.removed_variables.push(name.into());
        self
    }

    /// Passes [`REMOVED_VARIABLES`] too, for a program that replaces this one and is not a script.
    #[must_use]
    pub fn keeps_variables(mut self) -> Self {
        self.removed_variables
            .retain(|name| REMOVED_VARIABLES.iter().all(|it| name != OsStr::new(it)));
        self
    }

    /// Sets an environment variable, overriding an inherited one.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        let name = name.into();
        self.added_variables.push((name.clone(), value.into()));
        self.env_remove(name)
    }

    /// Replaces the whole environment with these variables (`NAME=VALUE`).
    #[must_use]
    pub fn variables<S: Into<OsString>>(mut self, all: impl IntoIterator<Item = S>) -> Self {
        self.variables = Some(all.into_iter().map(Into::into).collect());
        self
    }

    #[must_use]
    pub fn stdin(mut self, stdio: Stdio) -> Self {
        self.stdio[0] = stdio;
        self
    }

    #[must_use]
    pub fn stdout(mut self, stdio: Stdio) -> Self {
        self.stdio[1] = stdio;
        self
    }

    #[must_use]
    pub fn stderr(mut self, stdio: Stdio) -> Self {
        self.stdio[2] = stdio;
        self
    }

    /// Passes a descriptor, which gets the given `number` (3 or more) in the program.
    #[must_use]
    pub fn descriptor(mut self, descriptor: OwnedFd, number: RawFd) -> Self {
        self.descriptors.push((descriptor, number));
        self
    }

    #[must_use]
    pub fn group(mut self, group: Group) -> Self {
        self.group = group;
        self
    }

    /// Sends it this signal when the thread that started it ends for any reason. The kernel clears this if the program
    /// gains capabilities.
    #[must_use]
    pub fn die_with_parent(mut self, signal: i32) -> Self {
        self.death_signal = Some(signal);
        self
    }

    /// Blocks all signals but SIGKILL. `systemctl kill -s HUP` and `killall` send them to each process of a service.
    #[must_use]
    pub fn block_all_signals(mut self) -> Self {
        self.blocks_all_signals = true;
        self
    }

    /// Starts the program with these signals blocked, so that it can read them when it is ready.
    #[must_use]
    pub fn blocking(mut self, signals: &'static [Signal]) -> Self {
        self.blocked = signals;
        self
    }

    /// Runs a file without a `#!` line with /bin/sh.
    #[must_use]
    pub fn shell_fallback(mut self) -> Self {
        self.shell_fallback = true;
        self
    }

    /// Removes the protection from the OOM killer that the program would inherit.
    #[must_use]
    pub fn without_oom_protection(mut self) -> Self {
        self.drops_oom_protection = true;
        self
    }

    /// Passes on our current limits and scheduling instead of the original ones.
    #[must_use]
    pub fn keeps_limits(mut self) -> Self {
        self.keeps_limits = true;
        self
    }

    /// Starts it. Returns after `execve`, whose error is returned.
    ///
    /// # Errors
    /// The failed step and its error; no process is left.
    pub fn spawn(&self) -> Result<Child, SpawnError> {
        // No other thread can take the process.
        let already_taken = || Err(SpawnError::new(Step::Process, io::ErrorKind::NotFound.into()));
        spawn::spawn(self, &spawn::PendingChild::default()).unwrap_or_else(already_taken)
    }

    /// Starts a program whose file may hang (a network file system, a virus scanner). Returns after `execve`, or after
    /// a short timeout. If `execve` fails later, the process exits with status 127.
    ///
    /// # Errors
    /// As [`Self::spawn`].
    pub fn spawn_nonblocking(self) -> Result<Child, SpawnError> {
        spawn_threads::spawn(self)
    }

    fn argv(&self) -> Result<Vec<CString>, SpawnError> {
        let name = self.name.as_deref().unwrap_or(self.program.as_os_str());
        std::iter::once(name)
            .chain(self.args.iter().map(OsString::as_os_str))
            .map(c_string)
            .collect()
    }

    fn envp(&self) -> Result<Vec<CString>, SpawnError> {
        if let Some(variables) = &self.variables {
            return variables.iter().map(|it| c_string(it)).collect();
        }
        std::env::vars_os()
            .filter(|(name, _)| !self.removed_variables.contains(name))
            .chain(self.added_variables.iter().cloned())
            .map(|(mut entry, value)| {
                entry.push("=");
                entry.push(value);
                c_string(&entry)
            })
            .collect()
    }
}

fn c_string(string: &OsStr) -> Result<CString, SpawnError> {
    CString::new(string.as_bytes())
        .map_err(|_| SpawnError::new(Step::Prepare, io::Error::from(io::ErrorKind::InvalidInput)))
}

/// A step of starting a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Our preparations: a zero byte in an argument, no descriptor left, an invalid number.
    Prepare,
    /// Creating the process.
    Process,
    /// Setting its process group.
    Group,
    /// Passing its descriptors.
    Descriptors,
    /// Setting its group ids.
    Groups,
    /// Setting its user id.
    User,
    /// Setting the parent-death signal, or the parent has exited meanwhile.
    Parent,
    /// `execve`: the file, its permissions, its interpreter.
    Execute,
}

impl Step {
    const ALL: [Self; 8] = [
        Self::Prepare,
        Self::Process,
        Self::Group,
        Self::Descriptors,
        Self::Groups,
        Self::User,
        Self::Parent,
        Self::Execute,
    ];
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Prepare => "prepare the start",
            Self::Process => "create a process",
            Self::Group => "create a process group",
            Self::Descriptors => "pass file descriptors",
            Self::Groups => "change the group",
            Self::User => "change the user",
            Self::Parent => "set the parent-death signal",
            Self::Execute => "execute the file",
        })
    }
}

/// A program could not be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step}: {source}")]
pub struct SpawnError {
    pub step: Step,
    pub source: io::Error,
}

impl SpawnError {
    fn new(step: Step, source: io::Error) -> Self {
        Self { step, source }
    }
}

/// A process that we have started.
///
/// Dropping it neither ends the process nor waits for it: an ended process then stays as a zombie
/// until we exit. Only a script that must not outlive us may get SIGTERM then.
#[derive(Debug)]
pub struct Child {
    pid: i32,
    pidfd: OwnedFd,
    status: Option<ExitStatus>,
    /// Open from the first [`Self::is_exiting`] on.
    stat: Option<Stat>,
    lifeline: Option<Lifeline>,
}

impl Child {
    /// A child that this process had before it became this program ([`replace`]).
    pub fn inherited(pid: u32, pidfd: OwnedFd) -> Self {
        Self { pid: pid.cast_signed(), pidfd, status: None, stat: None, lifeline: None }
    }

    /// Its pid, which is also its process group.
    pub fn id(&self) -> u32 {
        self.pid.unsigned_abs()
    }

    /// Whether it has ended, reaped or not.
    pub fn has_ended(&self) -> bool {
        self.status.is_some() || is_readable(self)
    }

    /// Whether the process has started to exit, and so does no more work. No event reports this, and the exit does not
    /// complete while one of its threads waits for a disk.
    pub fn is_exiting(&mut self) -> bool {
        // `PF_EXITING`, and `PF_SIGNALED`: a core dump comes before the exit, and waits for all threads too.
        const ENDING: u32 = 0x4 | 0x400;
        if self.stat.is_none() {
            self.stat = Stat::open(self.id());
        }
        // If /proc belongs to another pid namespace, this pid is a different process.
        let now = self.stat.as_ref().and_then(Stat::read);
        now.is_some_and(|now| now.flags & ENDING != 0 && now.parent == std::process::id())
    }

    /// Whether it has exited with status 0. This does not reap it, so its number still identifies its group.
    pub fn has_succeeded(&self) -> bool {
        if let Some(status) = self.status {
            return status.success();
        }
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        let id = Id::Pid(nix::unistd::Pid::from_raw(self.pid));
        matches!(waitid(id, flags), Ok(WaitStatus::Exited(_, 0)))
    }

    /// Returns its exit status if it has ended. May be called repeatedly.
    ///
    /// # Errors
    /// ECHILD if it was reaped elsewhere.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.wait_with(libc::WNOHANG)
    }

    /// Waits until it ends and returns its exit status.
    ///
    /// # Errors
    /// ECHILD if it was reaped elsewhere.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.wait_with(0)? {
                return Ok(status);
            }
        }
    }

    /// Sends it a signal. No error if it has ended.
    ///
    /// # Errors
    /// Not permitted, or an invalid signal.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        // SAFETY: our own descriptor, and no siginfo.
        let result = unsafe {
            libc::syscall(
                libc::SYS_pidfd_send_signal,
                self.pidfd.as_raw_fd(),
                signal,
                std::ptr::null::<libc::siginfo_t>(),
                0,
            )
        };
        ignore_esrch(check(if result < 0 { -1 } else { 0 }))
    }

    /// Signals its first thread. Such a signal is not merged with the same signal sent to the whole process, so both
    /// senders are seen. Nothing is sent after it was reaped.
    ///
    /// # Errors
    /// Not permitted, or an invalid signal.
    pub fn signal_first_thread(&self, signal: i32) -> io::Result<()> {
        if self.status.is_some() {
            return Ok(());
        }
        // SAFETY: no pointers. The process is not reaped, so the number still identifies it.
        let result = unsafe { libc::syscall(libc::SYS_tgkill, self.pid, self.pid, signal) };
        ignore_esrch(check(if result < 0 { -1 } else { 0 }))
    }

    /// Signals its process group (which it leads with [`Group::New`]). No error if the group is
    /// empty. After it was reaped nothing is sent, because the number may have been reused.
    ///
    /// # Errors
    /// Not permitted, or an invalid signal.
    pub fn signal_group(&self, signal: i32) -> io::Result<()> {
        if self.status.is_some() {
            return Ok(());
        }
        // SAFETY: no pointers. The process is not reaped, so the number still identifies this
        // group.
        ignore_esrch(check(unsafe { libc::kill(-self.pid, signal) }))
    }

    /// A descriptor that becomes readable when one of the other processes of its group ends. `None` if none
    /// of them is found alive, and after it was reaped.
    pub fn watch_group_member(&self) -> Option<OwnedFd> {
        if self.status.is_some() {
            return None;
        }
        // SAFETY: no pointers.
        let group_of = |pid: u32| unsafe { libc::getpgid(pid.cast_signed()) };
        let others = ids().ok()?.filter(|pid| *pid != self.id() && group_of(*pid) == self.pid);
        others.filter_map(|pid| watch(pid).ok()).find(|end| !is_readable(end))
    }

    fn wait_with(&mut self, flags: i32) -> io::Result<Option<ExitStatus>> {
        if self.status.is_none() {
            let mut status = 0;
            // SAFETY: the pointer is to a live local.
            let pid = match check(unsafe { libc::waitpid(self.pid, &raw mut status, flags) }) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(None),
                other => other?,
            };
            if pid == self.pid {
                self.status = Some(ExitStatus::from_raw(status));
            }
        }
        Ok(self.status)
    }
}

impl AsFd for Child {
    /// Its pidfd, readable when it has ended.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

fn ignore_esrch(result: io::Result<i32>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        other => other.map(drop),
    }
}

/// Sets the name of this thread (or the process, for the main thread) in `ps` and `top`: the first
/// 15 bytes of `name`, up to a zero byte.
pub fn set_name(name: &str) {
    let bytes: Vec<u8> = name.bytes().take_while(|byte| *byte != 0).take(15).collect();
    if let Ok(name) = CString::new(bytes) {
        let _ = prctl::set_name(&name);
    }
}

/// Overwrites `argv[0]`, which `pidof` and `ps` read, with a text of the same length; any other is ignored.
/// [`std::env::args_os`] returns the new text too.
pub fn set_first_argument(text: &[u8]) {
    unsafe extern "C" {
        static program_invocation_name: *mut libc::c_char;
    }
    // SAFETY: the C library points it at `argv[0]`, a writable C string that lives as long as the process and to which
    // no reference is held. The copy stays before its terminating zero.
    unsafe {
        let first = program_invocation_name;
        if !first.is_null() && libc::strlen(first) == text.len() {
            first.copy_from_nonoverlapping(text.as_ptr().cast(), text.len());
        }
    }
}

/// Requests a signal for this process when its parent (the thread that started it) ends. If it may
/// have ended already, check [`parent_id`].
///
/// # Errors
/// No such signal.
pub fn die_with_parent(signal: i32) -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::c_ulong::from(signal.unsigned_abs()))
    })?;
    Ok(())
}

/// Whether a process has this number, also one that we may not signal or that `/proc` hides.
pub fn exists(pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().filter(|pid| *pid > 0).map(nix::unistd::Pid::from_raw);
    pid.is_some_and(|pid| nix::sys::signal::kill(pid, None) != Err(nix::Error::ESRCH))
}

/// Signals a process that is not our child. No error if it does not exist.
///
/// # Errors
/// Not permitted.
pub fn signal(pid: u32, signal: Signal) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().filter(|pid| *pid > 0);
    let pid = pid.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    // SAFETY: no pointers. A positive number identifies one process.
    ignore_esrch(check(unsafe { libc::kill(pid, signal.number()) }))
}

/// A descriptor that becomes readable when a process ends, which need not be our child (a pidfd).
///
/// # Errors
/// No such process, or out of descriptors.
pub fn watch(pid: u32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, libc::c_ulong::from(pid), 0) };
    let fd = check(RawFd::try_from(fd).unwrap_or(-1))?;
    // SAFETY: the kernel has just returned this descriptor; it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Ends this process by a signal that [`Signals`](crate::signals::Signals) has blocked, so that its
/// parent sees the signal. Returns only if the signal is ignored.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn end_by(signal: Signal) -> io::Result<()> {
    let signal = nix::sys::signal::Signal::try_from(signal.number())?;
    let mut set = nix::sys::signal::SigSet::empty();
    set.add(signal);
    set.thread_unblock()?;
    Ok(nix::sys::signal::raise(signal)?)
}

/// The parent's pid.
pub fn parent_id() -> u32 {
    std::os::unix::process::parent_id()
}
