//! Blocks signals and reads them through a signalfd.
//!
//! Block them in the first thread before others start, so that all threads inherit the mask.
//! Children get an empty mask and default actions ([`crate::process`]).

use std::ffi::c_int;
use std::io;
use std::mem::size_of;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};

use nix::sys::signal::{SigHandler, Signal as NixSignal, signal};

use crate::ffi::{check, check_size, zeroed};

/// Signals that Keepalived ignores, besides the real-time ones.
const IGNORED: [c_int; 11] = [
    libc::SIGQUIT,
    libc::SIGALRM,
    libc::SIGSTKFLT,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGXFSZ,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGIO,
    libc::SIGPWR,
];

/// The signals that we handle, with their meaning in Keepalived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Signal {
    /// SIGTERM: stop.
    Terminate,
    /// SIGINT: stop.
    Interrupt,
    /// SIGHUP: reload.
    Reload,
    /// SIGUSR1: write keepalived.data.
    DumpData,
    /// SIGUSR2: write keepalived.stats.
    DumpStats,
    /// SIGRTMAX-1 (63): write keepalived.stats, then clear the counters.
    ClearStats,
    /// SIGRTMIN+2 (36), as glibc counts: write keepalived.json.
    DumpJson,
    /// SIGCHLD: a child ended or stopped.
    Child,
    /// SIGXCPU: RLIMIT_RTTIME's soft limit was hit.
    CpuLimit,
    /// SIGTTOU: HAProxy stops accepting connections. Not in [`Self::ALL`].
    Pause,
    /// SIGTTIN: HAProxy accepts connections again. Not in [`Self::ALL`].
    Resume,
    /// SIGQUIT: HAProxy reports its memory use. Not in [`Self::ALL`].
    Memory,
    /// SIGALRM: HAProxy keeps running. Not in [`Self::ALL`].
    Alarm,
    /// SIGPROF: HAProxy's master keeps running. Not in [`Self::ALL`].
    Profile,
}

impl Signal {
    /// The signals that Keepalived handles.
    pub const ALL: [Self; 9] = [
        Self::Terminate,
        Self::Interrupt,
        Self::Reload,
        Self::DumpData,
        Self::DumpStats,
        Self::ClearStats,
        Self::DumpJson,
        Self::Child,
        Self::CpuLimit,
    ];

    /// The signals that HAProxy handles.
    pub const HAPROXY: [Self; 10] = [
        Self::Terminate,
        Self::Interrupt,
        Self::Reload,
        Self::DumpData,
        Self::DumpStats,
        Self::Pause,
        Self::Resume,
        Self::Memory,
        Self::Alarm,
        Self::Profile,
    ];

    /// The signal's number.
    pub fn number(self) -> i32 {
        match self {
            Self::Terminate => libc::SIGTERM,
            Self::Interrupt => libc::SIGINT,
            Self::Reload => libc::SIGHUP,
            Self::DumpData => libc::SIGUSR1,
            Self::DumpStats => libc::SIGUSR2,
            Self::ClearStats => libc::SIGRTMAX() - 1,
            // musl's SIGRTMIN is 35, but the sender may use glibc's numbering even for a static program.
            Self::DumpJson => 36,
            Self::Child => libc::SIGCHLD,
            Self::CpuLimit => libc::SIGXCPU,
            Self::Pause => libc::SIGTTOU,
            Self::Resume => libc::SIGTTIN,
            Self::Memory => libc::SIGQUIT,
            Self::Alarm => libc::SIGALRM,
            Self::Profile => libc::SIGPROF,
        }
    }

    fn from_number(number: i32) -> Option<Self> {
        Self::ALL.into_iter().chain(Self::HAPROXY).find(|signal| signal.number() == number)
    }
}

/// A received signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivedSignal {
    pub signal: Signal,
    /// Sender's pid (0: the kernel); for [`Signal::Child`] the child's.
    pub pid: u32,
    /// The sender's real user id.
    pub uid: u32,
}

/// Blocked signals, readable as events.
#[derive(Debug)]
pub struct Signals {
    fd: OwnedFd,
}

impl Signals {
    /// Blocks the signals for this thread and those that it starts later, and ignores SIGPIPE.
    /// Register the result with the event loop. The signals stay blocked when this is dropped.
    ///
    /// # Errors
    /// Out of descriptors or memory.
    pub fn block(signals: &[Signal]) -> io::Result<Self> {
        Self::block_set(set_of(signals.iter().map(|signal| signal.number())))
    }

    /// Blocks [`Signal::ALL`], and all others that would end or stop the process without being the
    /// sign of a defect: Keepalived ignores those.
    ///
    /// # Errors
    /// As [`Signals::block`].
    pub fn block_as_keepalived() -> io::Result<Self> {
        let handled = Signal::ALL.into_iter().map(Signal::number);
        let real_time = libc::SIGRTMIN()..=libc::SIGRTMAX();
        Self::block_set(set_of(handled.chain(IGNORED).chain(real_time)))
    }

    fn block_set(set: libc::sigset_t) -> io::Result<Self> {
        // SAFETY: `set` is a live, initialised set; the old mask is not asked for.
        let result =
            unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()) };
        if result != 0 {
            return Err(io::Error::from_raw_os_error(result));
        }
        ignore_broken_pipes()?;
        // Our parent may have left SIGCHLD ignored, and the kernel would then discard the exit status of our children.
        // SAFETY: SIG_DFL installs no handler.
        unsafe { signal(NixSignal::SIGCHLD, SigHandler::SigDfl) }?;
        // SAFETY: `set` is a live, initialised set.
        let fd = check(unsafe {
            libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK)
        })?;
        // SAFETY: the kernel has just returned this descriptor; it has no other owner.
        Ok(Self { fd: unsafe { OwnedFd::from_raw_fd(fd) } })
    }

    /// Takes the next signal; `None` if none is waiting.
    ///
    /// # Errors
    /// Cannot fail for valid arguments.
    pub fn read(&mut self) -> io::Result<Option<ReceivedSignal>> {
        loop {
            // SAFETY: a struct of integers.
            let mut info: libc::signalfd_siginfo = unsafe { zeroed() };
            let length = size_of::<libc::signalfd_siginfo>();
            // SAFETY: the pointer and the length describe `info`.
            let read = check_size(unsafe {
                libc::read(self.fd.as_raw_fd(), (&raw mut info).cast(), length)
            });
            match read {
                Ok(read) if read == length => {}
                Ok(_) => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            if let Some(signal) = Signal::from_number(info.ssi_signo.cast_signed()) {
                return Ok(Some(ReceivedSignal { signal, pid: info.ssi_pid, uid: info.ssi_uid }));
            }
        }
    }
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Blocks the signals for reloads and dumps, so that they do not kill a daemon that is still reading its configuration.
/// They stay pending for [`Signals`]. Call this before starting threads.
pub fn defer(signals: &[Signal]) {
    // This fails only for lack of a descriptor, and by then the signals are blocked.
    let _ = Signals::block(signals);
}

/// Ignores SIGPIPE in the whole process: writing to a closed pipe returns an error instead.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn ignore_broken_pipes() -> io::Result<()> {
    // SAFETY: SIG_IGN installs no handler.
    unsafe { signal(NixSignal::SIGPIPE, SigHandler::SigIgn) }?;
    Ok(())
}

pub(crate) fn set_of(numbers: impl Iterator<Item = c_int>) -> libc::sigset_t {
    // SAFETY: a set of integers, which sigemptyset initialises anyway.
    let mut set: libc::sigset_t = unsafe { zeroed() };
    // SAFETY: `set` is a live local. The numbers are valid signals, therefore sigaddset succeeds.
    unsafe {
        libc::sigemptyset(&raw mut set);
        for number in numbers {
            libc::sigaddset(&raw mut set, number);
        }
    }
    set
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_those_of_keepalived() {
        let numbers: Vec<i32> = Signal::ALL.iter().map(|signal| signal.number()).collect();
        assert_eq!(numbers[..7], [15, 2, 1, 10, 12, 63, 36]);
    }

    #[test]
    fn signals_are_read_as_events() {
        // The signal goes to this thread alone, because other tests run in this process.
        let mut signals = Signals::block(&[Signal::DumpJson, Signal::DumpStats]).unwrap();
        assert_eq!(signals.read().unwrap(), None);
        for signal in [Signal::DumpStats, Signal::DumpJson] {
            // SAFETY: our own thread, a signal that is blocked.
            let sent = unsafe { libc::pthread_kill(libc::pthread_self(), signal.number()) };
            assert_eq!(sent, 0);
            let received = signals.read().unwrap().unwrap();
            assert_eq!((received.signal, received.pid), (signal, std::process::id()));
        }
        assert_eq!(signals.read().unwrap(), None);
    }
}
