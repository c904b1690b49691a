//! Resource limits: changes ours, and restores the original ones for programs that we start.

use std::ffi::c_int;
use std::io;
use std::os::fd::AsFd;
use std::sync::OnceLock;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::ffi::{check, zeroed};

/// The limits that we may change.
const RESOURCES: [Resource; 4] = [
    Resource::RLIMIT_NOFILE,
    Resource::RLIMIT_CORE,
    Resource::RLIMIT_MEMLOCK,
    Resource::RLIMIT_RTTIME,
];

static REMEMBERED: OnceLock<Remembered> = OnceLock::new();

/// Limits and scheduling as they were when [`remember`] was called.
#[derive(Clone, Copy)]
pub(crate) struct Remembered {
    /// Soft and hard.
    limits: [Option<(u64, u64)>; RESOURCES.len()],
    nice: c_int,
    affinity: libc::cpu_set_t,
    /// The OOM killer avoids this process (`OOMScoreAdjust=`).
    pub(crate) is_oom_protected: bool,
}

/// Records the process's current limits, niceness and processors; only the first call counts. Every
/// program started by [`crate::process`] gets these. Call this first at the start.
pub fn remember() {
    REMEMBERED.get_or_init(Remembered::now);
}

pub(crate) fn remembered() -> Option<&'static Remembered> {
    REMEMBERED.get()
}

impl Remembered {
    fn now() -> Self {
        let limits = RESOURCES.map(|resource| getrlimit(resource).ok());
        // SAFETY: no pointers.
        let nice = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
        // SAFETY: a struct of integers.
        let mut affinity: libc::cpu_set_t = unsafe { zeroed() };
        // SAFETY: pointer and size describe a live local.
        unsafe { libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &raw mut affinity) };
        let score = std::fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
        let is_oom_protected = score.trim().parse::<i32>().is_ok_and(|score| score < 0);
        Self { limits, nice, affinity, is_oom_protected }
    }

    pub(crate) fn nice(&self) -> i8 {
        i8::try_from(self.nice).unwrap_or(0)
    }

    /// Restores the CPU affinity of the calling thread.
    pub(crate) fn restore_affinity(&self) -> io::Result<()> {
        let size = size_of::<libc::cpu_set_t>();
        // SAFETY: pointer and size describe a live value.
        check(unsafe { libc::sched_setaffinity(0, size, &raw const self.affinity) }).map(drop)
    }

    /// Undoes [`limit_realtime`].
    pub(crate) fn restore_realtime_limit(&self) -> io::Result<()> {
        let resource = Resource::RLIMIT_RTTIME;
        match RESOURCES.into_iter().zip(self.limits).find(|(it, _)| *it == resource) {
            Some((_, Some((soft, hard)))) => Ok(setrlimit(resource, soft, hard)?),
            _ => Ok(()),
        }
    }

    /// Restores the limits and scheduling in a new process before it executes its program: only async-signal-safe
    /// calls. This is best effort: without CAP_SYS_RESOURCE a hard limit cannot be raised again.
    pub(crate) fn restore(&self) {
        // SAFETY: a struct of integers; priority 0 is SCHED_OTHER's.
        let other: libc::sched_param = unsafe { zeroed() };
        // SAFETY: pointers to live values.
        unsafe {
            libc::sched_setscheduler(0, libc::SCHED_OTHER, &raw const other);
            libc::setpriority(libc::PRIO_PROCESS, 0, self.nice);
        }
        // Only if we changed it: with an explicit affinity, the program would not get processors that its cpuset gains.
        if crate::sched::has_set_affinity() {
            let _ = self.restore_affinity();
        }
        for (resource, limit) in RESOURCES.into_iter().zip(self.limits) {
            if let (Some((soft, hard)), Ok(present)) = (limit, getrlimit(resource))
                && present != (soft, hard)
                && setrlimit(resource, soft, hard).is_err()
            {
                let _ = setrlimit(resource, soft.min(present.1), present.1);
            }
        }
    }
}

/// Raises the limit of open descriptors to at least `wanted`, beyond the hard limit if permitted.
/// Returns the new limit.
///
/// # Errors
/// Cannot fail for valid arguments; if the limit cannot be raised the current one is returned.
pub fn raise_descriptors(wanted: u64) -> io::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft >= wanted {
        return Ok(soft);
    }
    if setrlimit(Resource::RLIMIT_NOFILE, wanted, hard.max(wanted)).is_err() {
        setrlimit(Resource::RLIMIT_NOFILE, wanted.min(hard), hard)?;
    }
    Ok(getrlimit(Resource::RLIMIT_NOFILE)?.0)
}

/// Makes the kernel grow the descriptor table to `count`; call this before starting threads. Afterwards, opening
/// descriptor 64, 128, 256, … sleeps for tens of milliseconds, until no other thread can be reading the old table. Does
/// nothing if `count` exceeds the limit.
pub fn reserve_descriptors(any: impl AsFd, count: u16) {
    if let Ok(last) = fcntl(any, FcntlArg::F_DUPFD_CLOEXEC(c_int::from(count) - 1)) {
        let _ = nix::unistd::close(last);
    }
}

/// Allows core dumps of unlimited size (`--core-dump`), up to the hard limit.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn allow_core_dumps() -> io::Result<()> {
    if setrlimit(Resource::RLIMIT_CORE, libc::RLIM_INFINITY, libc::RLIM_INFINITY).is_err() {
        let (_, hard) = getrlimit(Resource::RLIMIT_CORE)?;
        setrlimit(Resource::RLIMIT_CORE, hard, hard)?;
    }
    Ok(())
}

/// Like [`allow_core_dumps`], also for a process that has changed its user, which the kernel makes non-dumpable.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn keep_core_dumps() -> io::Result<()> {
    allow_core_dumps()?;
    Ok(nix::sys::prctl::set_dumpable(true)?)
}

/// Limits how long a real-time thread may run without sleeping (`vrrp_rlimit_rttime`), in
/// microseconds: at half of it the process gets SIGXCPU, at the full time SIGKILL, but not before ten seconds. The usual
/// limits are shorter than a start or a reload, and each new process would be killed like the one before.
///
/// # Errors
/// Beyond the hard limit without CAP_SYS_RESOURCE.
pub fn limit_realtime(micros: u64) -> io::Result<()> {
    Ok(setrlimit(Resource::RLIMIT_RTTIME, micros / 2, micros.max(10_000_000))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_can_be_raised_to_the_hard_limit() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert!(raise_descriptors(1).unwrap() >= 1);
        assert_eq!(raise_descriptors(hard).unwrap(), hard);
    }
}
