//! The system calls that start a program: `clone` with shared memory, like `vfork`.
//!
//! The new process runs on its own stack in *our* memory while the calling thread is suspended,
//! until it executes the program or exits. Therefore everything is prepared before; the process
//! allocates nothing, takes no locks, calls only async-signal-safe functions, and returns errors
//! through the shared memory. Signals are blocked meanwhile, so that no handler runs there. User
//! and group are changed by direct system calls, because the C library's functions would change all
//! our threads.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd as _, OwnedFd, RawFd};
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};

use super::{Child, Command, Credentials, Group, SpawnError, Stdio, Step, lifeline};
use crate::ffi::{check, zeroed};
use crate::limits::{self, Remembered};
use crate::signals::set_of;

/// Size of the new process's stack in bytes.
const STACK: usize = 64 << 10;
/// Highest descriptor that is closed individually on kernels without `close_range` (before 5.9).
const CLOSE_ONE_BY_ONE: c_int = 1024;
const OOM_SCORE: &CStr = c"/proc/self/oom_score_adj";
const SHELL: &CStr = c"/bin/sh";
/// Signal numbers 1 to 64.
const LAST_SIGNAL: c_int = 64;

#[cfg(any(target_arch = "x86", target_arch = "arm"))]
mod number {
    pub(super) use libc::{
        SYS_setgroups32 as SETGROUPS, SYS_setresgid32 as SETRESGID, SYS_setresuid32 as SETRESUID,
    };
}
#[cfg(not(any(target_arch = "x86", target_arch = "arm")))]
mod number {
    pub(super) use libc::{
        SYS_setgroups as SETGROUPS, SYS_setresgid as SETRESGID, SYS_setresuid as SETRESUID,
    };
}

/// The new process, known before it has executed its program.
#[derive(Debug)]
pub(super) struct PendingChild {
    pid: AtomicI32,
    pidfd: AtomicI32,
    /// A caller owns the process: it has the pidfd and must reap it.
    taken: AtomicBool,
}

impl Default for PendingChild {
    fn default() -> Self {
        let (pid, pidfd) = (AtomicI32::new(0), AtomicI32::new(-1));
        Self { pid, pidfd, taken: AtomicBool::new(false) }
    }
}

impl PendingChild {
    /// Takes the process. `None` if it does not exist yet or was already taken.
    pub(super) fn take(&self) -> Option<Child> {
        let (pid, pidfd) = (self.pid.load(Ordering::Acquire), self.pidfd.load(Ordering::Acquire));
        if pid <= 0 || pidfd < 0 || self.taken.swap(true, Ordering::AcqRel) {
            return None;
        }
        // SAFETY: the kernel has made this descriptor for us, and only one caller gets here.
        let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
        Some(Child { pid, pidfd, status: None, stat: None, lifeline: None })
    }
}

/// The new process's parameters and its result.
struct Plan<'a> {
    program: &'a CStr,
    argv: &'a [*const c_char],
    envp: &'a [*const c_char],
    shell_argv: Option<&'a [*const c_char]>,
    /// Descriptors and their new numbers.
    moves: &'a [(RawFd, RawFd)],
    /// Memory for the copies of `moves`.
    copies: &'a mut [RawFd],
    /// Descriptors above 2 that stay open, ascending.
    kept: &'a [RawFd],
    /// Larger than all new numbers.
    floor: RawFd,
    credentials: Option<&'a Credentials>,
    limits: Option<&'a Remembered>,
    /// The program must not inherit our protection from the OOM killer.
    drops_oom_protection: bool,
    group: Group,
    death_signal: Option<c_int>,
    lifeline: Option<[RawFd; 2]>,
    /// The signals that stay blocked; `None`: all.
    mask: Option<libc::sigset_t>,
    parent: c_int,
    pending: &'a PendingChild,
    /// Index in `Step::ALL` and errno of a failure; errno 0: none.
    failed_step: AtomicUsize,
    failed_errno: AtomicI32,
}

/// Starts a program; returns after `execve`. `None`: another thread has taken the process meanwhile.
pub(super) fn spawn(
    command: &Command,
    pending: &PendingChild,
) -> Option<Result<Child, SpawnError>> {
    try_spawn(command, pending).transpose()
}

fn try_spawn(command: &Command, pending: &PendingChild) -> Result<Option<Child>, SpawnError> {
    let prepare = |error: io::Error| SpawnError::new(Step::Prepare, error);
    let argv = command.argv()?;
    let envp = command.envp()?;
    let program = super::c_string(command.program.as_os_str())?;
    let argv_pointers = pointers(argv.iter().map(CString::as_c_str));
    let envp_pointers = pointers(envp.iter().map(CString::as_c_str));
    let shell_pointers =
        pointers([SHELL, &program].into_iter().chain(argv.iter().skip(1).map(CString::as_c_str)));
    let null = crate::null::open().map_err(prepare)?;
    let moves = moves(command, &null).map_err(prepare)?;
    let mut kept: Vec<RawFd> =
        moves.iter().map(|(_, number)| *number).filter(|number| *number > 2).collect();
    kept.sort_unstable();
    if kept.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(prepare(io::Error::from(io::ErrorKind::InvalidInput)));
    }
    let mut copies = vec![-1; moves.len()];
    let mut plan = Plan {
        program: &program,
        argv: &argv_pointers,
        envp: &envp_pointers,
        shell_argv: command.shell_fallback.then_some(&shell_pointers),
        moves: &moves,
        copies: &mut copies,
        floor: kept.last().map_or(3, |last| last + 1),
        kept: &kept,
        credentials: command.credentials.as_ref(),
        limits: limits::remembered().filter(|_| !command.keeps_limits),
        drops_oom_protection: command.drops_oom_protection
            && limits::remembered().is_some_and(|it| it.is_oom_protected),
        group: command.group,
        death_signal: command.death_signal,
        lifeline: command.lifeline,
        mask: (!command.blocks_all_signals)
            .then(|| set_of(command.blocked.iter().map(|it| it.number()))),
        parent: std::process::id().cast_signed(),
        pending,
        failed_step: AtomicUsize::new(0),
        failed_errno: AtomicI32::new(0),
    };
    clone(&mut plan).map_err(|error| SpawnError::new(Step::Process, error))?;
    let Some(mut child) = pending.take() else { return Ok(None) };
    match plan.failed_errno.load(Ordering::Acquire) {
        0 => Ok(Some(child)),
        errno => {
            let _ = child.wait();
            let step = Step::ALL.get(plan.failed_step.load(Ordering::Acquire)).copied();
            let error = io::Error::from_raw_os_error(errno);
            Err(SpawnError::new(step.unwrap_or(Step::Process), error))
        }
    }
}

fn pointers<'a>(strings: impl Iterator<Item = &'a CStr>) -> Vec<*const c_char> {
    strings.map(CStr::as_ptr).chain(std::iter::once(ptr::null())).collect()
}

fn moves(command: &Command, null: &OwnedFd) -> io::Result<Vec<(RawFd, RawFd)>> {
    let mut moves = Vec::new();
    for (stdio, number) in command.stdio.iter().zip(0..) {
        match stdio {
            Stdio::Null => moves.push((null.as_raw_fd(), number)),
            Stdio::Inherit => {}
            Stdio::Descriptor(descriptor) => moves.push((descriptor.as_raw_fd(), number)),
        }
    }
    for (descriptor, number) in &command.descriptors {
        if *number < 3 {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        moves.push((descriptor.as_raw_fd(), *number));
    }
    Ok(moves)
}

/// Creates the process; returns when it has executed the program or failed.
fn clone(plan: &mut Plan<'_>) -> io::Result<()> {
    // u128 for the stack alignment that calling conventions require.
    let mut stack = vec![0_u128; STACK / size_of::<u128>()];
    let pending = plan.pending;
    // SAFETY: sets of integers, which the calls below initialise.
    let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = unsafe { (zeroed(), zeroed()) };
    // SAFETY: pointers to live locals.
    unsafe {
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
    }
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_PIDFD | libc::SIGCHLD;
    // SAFETY: the new process runs `child` on `stack` (which grows down from its end) and shares our memory. This
    // thread is suspended until it has ended or executed a program, so that `stack` and `plan` live long enough and
    // nothing else uses them. `child` keeps the rules that the module's documentation lists. With CLONE_PIDFD the next
    // argument is where the kernel writes the descriptor.
    let pid = check(unsafe {
        libc::clone(
            child,
            stack.as_mut_ptr_range().end.cast(),
            flags,
            ptr::from_mut(plan).cast(),
            pending.pidfd.as_ptr(),
        )
    });
    // SAFETY: `before` was filled by the first call.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut()) };
    let pid = pid?;
    if pending.pidfd.load(Ordering::Acquire) < 0 {
        // A kernel before 5.2 ignores the flag.
        // SAFETY: the process is our child and not reaped.
        unsafe {
            libc::kill(pid, libc::SIGKILL);
            libc::waitpid(pid, ptr::null_mut(), 0);
        }
        return Err(io::Error::from_raw_os_error(libc::ENOSYS));
    }
    pending.pid.store(pid, Ordering::Release);
    Ok(())
}

/// The new process.
extern "C" fn child(plan: *mut c_void) -> c_int {
    // SAFETY: `clone` passes its `plan`, which this process alone uses while it runs.
    let plan = unsafe { &mut *plan.cast::<Plan<'_>>() };
    let (step, errno) = become_program(plan);
    plan.failed_step.store(step, Ordering::Release);
    plan.failed_errno.store(errno, Ordering::Release);
    // SAFETY: ends only this process, without running other code of ours.
    unsafe { libc::_exit(127) }
}

/// Returns only on failure: the step (index in `Step::ALL`) and errno.
fn become_program(plan: &mut Plan<'_>) -> (usize, c_int) {
    // SAFETY: no pointers. The C library's function might return the number of our process.
    let own = unsafe { libc::syscall(libc::SYS_getpid) };
    let own = c_int::try_from(own).unwrap_or(0);
    plan.pending.pid.store(own, Ordering::Release);
    macro_rules! try_step {
        ($step:expr, $call:expr) => {
            if let Err(errno) = $call {
                return ($step as usize, errno);
            }
        };
    }
    default_signal_actions();
    if plan.group == Group::New {
        // SAFETY: no pointers.
        try_step!(Step::Group, errno(unsafe { libc::setpgid(0, 0) }));
    }
    if plan.drops_oom_protection {
        reset_oom_score();
    }
    try_step!(Step::Descriptors, place_descriptors(plan));
    // Not earlier: all descriptors below the old limit may be in use until `execve`.
    if let Some(limits) = plan.limits {
        limits.restore();
    }
    if let Some(credentials) = plan.credentials {
        try_step!(Step::Groups, change_groups(credentials));
        try_step!(Step::User, change_user(credentials.uid));
    }
    if let Some(ends) = plan.lifeline {
        try_step!(Step::Parent, lifeline::tie(ends, own));
    }
    close_others(plan.kept);
    if let Some(signal) = plan.death_signal {
        // After changing the user, which would reset it. SAFETY: no pointers.
        let result = unsafe {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::c_ulong::from(signal.unsigned_abs()))
        };
        try_step!(Step::Parent, errno(result));
        // SAFETY: no pointers.
        if unsafe { libc::getppid() } != plan.parent {
            return (Step::Parent as usize, libc::ESRCH);
        }
    }
    // SAFETY: all pointers are to C strings and null-terminated lists of the suspended thread;
    // `mask` is an initialised set.
    unsafe {
        if let Some(mask) = &plan.mask {
            libc::sigprocmask(libc::SIG_SETMASK, mask, ptr::null_mut());
        }
        libc::execve(plan.program.as_ptr(), plan.argv.as_ptr(), plan.envp.as_ptr());
    }
    let mut failure = last_errno();
    if let (libc::ENOEXEC, Some(argv)) = (failure, plan.shell_argv) {
        // SAFETY: as above.
        unsafe { libc::execve(SHELL.as_ptr(), argv.as_ptr(), plan.envp.as_ptr()) };
        failure = last_errno();
    }
    (Step::Execute as usize, failure)
}

/// `execve` resets handlers, but ignored signals stay ignored. A direct system call, because the C
/// library reserves two signals.
fn default_signal_actions() {
    // Larger than the kernel's struct: handler (SIG_DFL is 0), flags, restorer, mask.
    let default = [0_u64; 8];
    for signal in 1..=LAST_SIGNAL {
        // SAFETY: the pointer is to a live local that is large enough, the old action is not
        // requested, 8 is the size of the kernel's mask; signal actions are not shared. Errors
        // (SIGKILL, SIGSTOP) are ignored.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                ptr::null::<c_void>(),
                size_of::<u64>(),
            )
        };
    }
}

/// Processes that a script starts may keep running, and the OOM killer must not kill others because of their memory.
fn reset_oom_score() {
    // SAFETY: both pointers are to constants, the second one with its length. An error is ignored: nothing depends on it.
    unsafe {
        let file = libc::open(OOM_SCORE.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        libc::write(file, c"0".as_ptr().cast(), 1);
        libc::close(file);
    }
}

fn place_descriptors(plan: &mut Plan<'_>) -> Result<(), c_int> {
    // First move all to unused numbers, so that the moves cannot overwrite each other.
    for ((from, _), copy) in plan.moves.iter().zip(plan.copies.iter_mut()) {
        // SAFETY: no pointers.
        *copy = unsafe { libc::fcntl(*from, libc::F_DUPFD_CLOEXEC, plan.floor) };
        errno(*copy)?;
    }
    for ((_, number), copy) in plan.moves.iter().zip(plan.copies.iter()) {
        // SAFETY: no pointers. `copy` differs from `number`, so that close-on-exec is off.
        errno(unsafe { libc::dup2(*copy, *number) })?;
    }
    Ok(())
}

/// Closes the descriptors above 2 that the program does not get. `execve` would, but it may hang: our
/// ports and the lifelines of all children would then outlive us.
fn close_others(kept: &[RawFd]) {
    let mut first = 3;
    for number in kept {
        close_range(first, number - 1);
        first = number + 1;
    }
    close_range(first, c_int::MAX);
}

/// Closes a range of descriptors, inclusive, in the new process.
fn close_range(first: c_int, last: c_int) {
    if first > last {
        return;
    }
    // SAFETY: no pointers. This process has copies of its own, and does not use them again.
    let result = unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) };
    if result < 0 {
        for fd in first..=last.min(CLOSE_ONE_BY_ONE) {
            // SAFETY: as above; an error means that the number is not in use.
            unsafe { libc::close(fd) };
        }
    }
}

fn change_groups(credentials: &Credentials) -> Result<(), c_int> {
    let groups = &credentials.groups;
    // SAFETY: pointer and length describe the list. Supplementary groups first, because this needs
    // the current user's privileges.
    call_errno(unsafe { libc::syscall(number::SETGROUPS, groups.len(), groups.as_ptr()) })?;
    let gid = credentials.gid;
    // SAFETY: no pointers.
    call_errno(unsafe { libc::syscall(number::SETRESGID, gid, gid, gid) })
}

fn change_user(uid: u32) -> Result<(), c_int> {
    // SAFETY: no pointers. The kernel clears ambient capabilities only when a process changes from root to another
    // user.
    unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) };
    // SAFETY: no pointers.
    call_errno(unsafe { libc::syscall(number::SETRESUID, uid, uid, uid) })
}

pub(super) fn errno(result: c_int) -> Result<(), c_int> {
    if result < 0 { Err(last_errno()) } else { Ok(()) }
}

fn call_errno(result: libc::c_long) -> Result<(), c_int> {
    if result < 0 { Err(last_errno()) } else { Ok(()) }
}

fn last_errno() -> c_int {
    nix::errno::Errno::last_raw()
}
