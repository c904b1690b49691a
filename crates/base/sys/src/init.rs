//! Runs as PID 1 of a container, which must reap orphaned processes.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::unistd::{Uid, geteuid, seteuid};

use crate::ffi::{check, zeroed};

/// The first process has stayed behind for this one.
static HAS_FIRST: AtomicBool = AtomicBool::new(false);

/// Whether a pid is that of this process, of one that has moved it into the background, or of the first one, which stands
/// for it. In a container each start gets much the same numbers, so that a pid file of an earlier one names them.
pub fn is_own(pid: u32) -> bool {
    pid == std::process::id()
        || crate::daemon::is_launcher(pid)
        || pid == 1 && HAS_FIRST.load(Ordering::Relaxed)
}

/// Where this is the first process of a container (PID 1), the program goes on in a child. The first process
/// passes signals on to it, reaps what scripts leave behind, and ends with it. Elsewhere nothing happens.
///
/// Call it before there are threads.
///
/// # Errors
/// When no process can be made.
pub fn stay_behind_if_first() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    // SAFETY: a set of bits, for which null is a value.
    let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = unsafe { (zeroed(), zeroed()) };
    // SAFETY: pointers to live locals.
    unsafe {
        libc::sigfillset(&raw mut all);
        check(libc::sigprocmask(libc::SIG_BLOCK, &raw const all, &raw mut before))?;
    }
    // SAFETY: there is one thread only, so that the child has everything that it needs.
    let child = unsafe { check(libc::fork())? };
    if child == 0 {
        HAS_FIRST.store(true, Ordering::Relaxed);
        // SAFETY: a pointer to a live local.
        unsafe {
            check(libc::sigprocmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut()))?
        };
        return Ok(());
    }
    loop {
        // SAFETY: a pointer to a live local; nobody asks for details.
        let signal = unsafe { libc::sigwaitinfo(&raw const all, std::ptr::null_mut()) };
        if signal == libc::SIGCHLD {
            if let Some(status) = reap(child) {
                let killed = status.signal().map_or(1, |signal| 128 + signal);
                std::process::exit(status.code().unwrap_or(killed));
            }
        } else if signal > 0 {
            pass_on(signal, child);
        }
    }
}

/// Root without CAP_KILL reaches only its own processes: for one that has become another user, it is that user
/// for a moment.
fn pass_on(signal: libc::c_int, child: libc::pid_t) {
    // SAFETY: no pointers. The child is not reaped yet, so that its number is its own.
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

/// Reaps all that have ended. Returns the status of `child` if it is among them.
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
