//! Scheduling of the calling thread, and locking of the process's memory.
//!
//! Applies to the calling thread (memory: to the process). Threads that it starts later inherit
//! niceness and processors, but not the real-time class.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::mman::{MlockAllFlags, mlockall, munlockall};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::unistd::Pid;

use crate::ffi::{check, zeroed};
use crate::limits::{self, Remembered};

static HAS_SET_AFFINITY: AtomicBool = AtomicBool::new(false);

/// Sets real-time scheduling (SCHED_RR) with this priority, 1 to 99, for the calling thread. Forked
/// processes do not inherit it.
///
/// # Errors
/// `PermissionDenied` without CAP_SYS_NICE (or beyond RLIMIT_RTPRIO); `InvalidInput` outside 1..99.
pub fn set_realtime(priority: u8) -> io::Result<()> {
    if !(1..=99).contains(&priority) {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    schedule(libc::SCHED_RR | libc::SCHED_RESET_ON_FORK, priority)
}

/// The real-time priority of the calling thread; `None` for normal scheduling.
pub fn realtime() -> Option<u8> {
    // SAFETY: a struct of integers.
    let mut parameters: libc::sched_param = unsafe { zeroed() };
    // SAFETY: the pointer is to a live local.
    check(unsafe { libc::sched_getparam(0, &raw mut parameters) }).ok()?;
    u8::try_from(parameters.sched_priority).ok().filter(|priority| *priority > 0)
}

/// Sets the calling thread's niceness, -20 to 19.
///
/// # Errors
/// `PermissionDenied` for a lower value without CAP_SYS_NICE.
pub fn set_nice(nice: i8) -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, i32::from(nice)) })?;
    Ok(())
}

/// Restricts the calling thread to these processors, counted from 0.
///
/// # Errors
/// `InvalidInput` if none of them exists.
pub fn set_affinity(processors: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    for processor in processors {
        set.set(*processor)?;
    }
    HAS_SET_AFFINITY.store(true, Ordering::Relaxed);
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

/// Gives the calling thread the processors of the main thread, instead of those of the thread that started it.
///
/// # Errors
/// None of them is available any more.
pub fn reset_affinity() -> io::Result<()> {
    Ok(sched_setaffinity(Pid::from_raw(0), &sched_getaffinity(Pid::this())?)?)
}

/// Whether any thread has called [`set_affinity`].
pub(crate) fn has_set_affinity() -> bool {
    HAS_SET_AFFINITY.load(Ordering::Relaxed)
}

/// The processors that the calling thread may run on.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn affinity() -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(Pid::from_raw(0))?;
    Ok((0..CpuSet::count()).filter(|processor| set.is_set(*processor).unwrap_or(false)).collect())
}

/// Locks all current and future memory of the process. Pages are locked when first used: otherwise
/// the whole stack of each thread would be allocated.
///
/// # Errors
/// `PermissionDenied` if RLIMIT_MEMLOCK applies to the process, however large it is: an allocation beyond it
/// would fail, and end the process.
pub fn lock_memory() -> io::Result<()> {
    let flags = MlockAllFlags::MCL_CURRENT
        | MlockAllFlags::MCL_FUTURE
        | MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    if soft == RLIM_INFINITY {
        return Ok(mlockall(flags)?);
    }
    // With a limit of 0, the call succeeds only if we are exempt. CAP_IPC_LOCK of a user namespace is not enough.
    setrlimit(Resource::RLIMIT_MEMLOCK, 0, hard)?;
    let locked = mlockall(flags);
    setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard)?;
    if locked == Err(Errno::EPERM) {
        let text = "memory is not locked: that needs CAP_IPC_LOCK, or LimitMEMLOCK=infinity";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(locked?)
}

fn schedule(policy: i32, priority: u8) -> io::Result<()> {
    // SAFETY: a struct of integers.
    let mut parameters: libc::sched_param = unsafe { zeroed() };
    parameters.sched_priority = i32::from(priority);
    // SAFETY: the pointer is to a live local. 0 is the calling thread.
    check(unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) })?;
    Ok(())
}

/// Scheduling settings of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scheduling {
    /// Nice value, −20..=19; 0 leaves it.
    pub nice: i8,
    /// Processors to run on; empty: all.
    pub processors: Vec<usize>,
    /// Lock all memory.
    pub no_swap: bool,
    /// SCHED_RR with this priority, 1..=99.
    pub realtime: Option<u8>,
    /// Limit of real-time processor time between two waits, µs.
    pub realtime_limit: Option<u64>,
}

impl Scheduling {
    /// Applies what differs from `before` to the calling thread (memory and limit: to the process). Removed settings
    /// return to the values of [`limits::remember`]. Returns failures by the suffix of the keyword: `priority`,
    /// `cpu_affinity`, ….
    pub fn apply(&self, before: &Self) -> Vec<(&'static str, io::Error)> {
        let mut refused = Vec::new();
        let mut record = |keyword, result: io::Result<()>| {
            refused.extend(result.err().map(|error| (keyword, error)));
        };
        let first = limits::remembered();
        if self.nice != before.nice {
            let nice = if self.nice == 0 { first.map_or(0, Remembered::nice) } else { self.nice };
            record("priority", set_nice(nice));
        }
        if self.processors != before.processors {
            let result = match self.processors.is_empty() {
                true => first.map_or(Ok(()), Remembered::restore_affinity),
                false => set_affinity(&self.processors),
            };
            record("cpu_affinity", result);
        }
        if self.no_swap != before.no_swap {
            let unlock = || munlockall().map_err(io::Error::from);
            record("no_swap", if self.no_swap { lock_memory() } else { unlock() });
        }
        if self.realtime != before.realtime {
            let ordinary = || schedule(libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK, 0);
            record("rt_priority", self.realtime.map_or_else(ordinary, set_realtime));
        }
        if self.realtime_limit != before.realtime_limit {
            let restore = || first.map_or(Ok(()), Remembered::restore_realtime_limit);
            record(
                "rlimit_rttime",
                self.realtime_limit.map_or_else(restore, limits::limit_realtime),
            );
        }
        refused
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// Runs a test in its own thread, because it changes that thread's scheduling.
    fn in_thread(test: impl FnOnce() + Send + 'static) {
        thread::spawn(test).join().unwrap();
    }

    #[test]
    fn realtime_priority_applies_only_to_the_calling_thread() {
        in_thread(|| {
            if testkit::privileged("real-time priorities", set_realtime(1)).is_some() {
                assert_eq!(realtime(), Some(1));
                in_thread(|| assert_eq!(realtime(), None));
            }
        });
        assert_eq!(realtime(), None);
        for wrong in [0, 100] {
            assert_eq!(set_realtime(wrong).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }

    #[test]
    fn affinity_is_set_and_reset() {
        in_thread(|| {
            let all = affinity().unwrap();
            set_affinity(&all[..1]).unwrap();
            assert_eq!(affinity().unwrap(), all[..1]);
            assert!(set_affinity(&[]).is_err());
            assert!(set_affinity(&[1_000_000]).is_err());
            reset_affinity().unwrap();
            assert_eq!(affinity().unwrap(), all);
        });
    }

    #[test]
    fn memory_is_not_locked_under_a_limit() {
        in_thread(|| {
            crate::caps::keep_only(&[]).unwrap();
            let (_, hard) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap();
            let soft = hard.min(1 << 40);
            setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard).unwrap();
            assert_eq!(lock_memory().unwrap_err().kind(), io::ErrorKind::PermissionDenied);
            assert_eq!(getrlimit(Resource::RLIMIT_MEMLOCK).unwrap(), (soft, hard));
        });
    }

    #[test]
    fn niceness_can_always_be_raised() {
        in_thread(|| {
            // SAFETY: no pointers.
            let nice = || unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
            // Start at the caller's niceness, which may already be the highest.
            for value in nice()..=19 {
                set_nice(value.try_into().unwrap()).unwrap();
                assert_eq!(nice(), value);
            }
        });
    }
}
