//! Runs as PID 1 of a container, which must reap orphaned processes.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::unistd::{Uid, geteuid, seteuid};

use crate::ffi::{check, zeroed};

/// This process is the child of our own PID 1.
static HAS_INIT_PARENT: AtomicBool = AtomicBool::new(false);

/// Whether a pid belongs to this process, to one that daemonised it, or to our own PID 1. A container assigns nearly
/// the same pids at each start, so a stale pid file may name one of them.
pub fn is_own(pid: u32) -> bool {
    pid == std::process::id()
        || crate::daemon::is_launcher(pid)
        || pid == 1 && HAS_INIT_PARENT.load(Ordering::Relaxed)
}

/// If this is PID 1 of a container, forks and returns only in the child. PID 1 then forwards signals to the child,
/// reaps orphans of scripts, and exits with the child. Otherwise does nothing.
///
/// Call it before there are threads.
///
/// # Errors
/// The fork failed.
pub fn fork_if_pid_1() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    // SAFETY: bit sets, for which zero is valid.
    let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = unsafe { (zeroed(), zeroed()) };
    // SAFETY: pointers to live locals.
    unsafe {
        libc::sigfillset(&raw mut all);
        check(libc::sigprocmask(libc::SIG_BLOCK, &raw const all, &raw mut before))?;
    }
    // SAFETY: there is only one thread, so the child's state is consistent.
    let child = unsafe { check(libc::fork())? };
    if child == 0 {
        HAS_INIT_PARENT.store(true, Ordering::Relaxed);
        // SAFETY: a pointer to a live local.
        unsafe {
            check(libc::sigprocmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut()))?
        };
        return Ok(());
    }
    loop {
        // SAFETY: a pointer to a live local; no siginfo is requested.
        let signal = unsafe { libc::sigwaitinfo(&raw const all, std::ptr::null_mut()) };
        if signal == libc::SIGCHLD {
            if let Some(status) = reap(child) {
                let killed = status.signal().map_or(1, |signal| 128 + signal);
                std::process::exit(status.code().unwrap_or(killed));
            }
        } else if signal > 0 {
            forward_signal(signal, child);
        }
    }
}

/// Without CAP_KILL, root can signal only its own processes. If the child has changed its user, this switches to that
/// user for the call.
fn forward_signal(signal: libc::c_int, child: libc::pid_t) {
    // SAFETY: no pointers. The child is not reaped yet, so its pid cannot have been reused.
    let send = || check(unsafe { libc::kill(child, signal) });
    let own = geteuid();
    if send().is_err()
        && let Ok(process) = std::fs::metadata(format!("/proc/{child}"))
        && seteuid(Uid::from_raw(process.uid())).is_ok()
    {
        let _ = send();
        let _ = seteuid(own);
    }
}

/// Reaps all exited children. Returns the status of `child` if it is among them.
fn reap(child: libc::pid_t) -> Option<ExitStatus> {
    let mut ended = None;
    loop {
        let mut status = 0;
        // SAFETY: a pointer to a live local.
        match unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) } {
            ..=0 => return ended,
            pid if pid == child => ended = Some(ExitStatus::from_raw(status)),
            _ => {}
        }
    }
}
