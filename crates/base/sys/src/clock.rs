//! The kernel's clocks as nanosecond counts.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

use crate::ffi::{check, zeroed};

/// A monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Clock {
    /// CLOCK_MONOTONIC: stops while the machine is suspended.
    Monotonic,
    /// CLOCK_BOOTTIME: continues while the machine is suspended.
    Boottime,
}

impl Clock {
    /// Nanoseconds since boot.
    pub fn now(self) -> u64 {
        let id = match self {
            Self::Monotonic => ClockId::CLOCK_MONOTONIC,
            Self::Boottime => ClockId::CLOCK_BOOTTIME,
        };
        // Both clocks exist on every supported kernel (since 2.6.39).
        clock_gettime(id).map_or(0, |time| {
            let (seconds, nanos) = (time.tv_sec().unsigned_abs(), time.tv_nsec().unsigned_abs());
            seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
        })
    }
}

/// Wall-clock time since the Unix epoch, which may jump; zero before 1970.
pub fn unix_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Time since the machine booted, suspended time included.
pub fn since_boot() -> Duration {
    Duration::from_nanos(Clock::Boottime.now())
}

/// The kernel's id of this boot: 32 hexadecimal digits, as `journalctl --list-boots` shows it.
pub fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.chars().filter(char::is_ascii_hexdigit).collect()
}

/// Processor time used by this process.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}

/// Whether the kernel considers the wall clock synchronised (by NTP or PTP).
///
/// # Errors
/// `adjtimex` is not permitted, as in some containers.
pub fn is_synchronised() -> io::Result<bool> {
    // SAFETY: a struct of integers.
    let mut state: libc::timex = unsafe { zeroed() };
    // SAFETY: the pointer is to a live local. Without modes nothing is changed.
    check(unsafe { libc::adjtimex(&raw mut state) })?;
    Ok(state.status & libc::STA_UNSYNC == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_advance_and_boottime_is_not_behind() {
        let first = Clock::Monotonic.now();
        let boot = Clock::Boottime.now();
        assert!(first > 0 && boot >= first);
        assert!(Clock::Monotonic.now() >= first);
        assert!(since_boot().as_nanos() >= u128::from(boot));
        assert_eq!(boot_id().len(), 32);
        assert!(unix_now() > Duration::from_secs(1_700_000_000));
    }
}
