//! The proxy's clock: milliseconds since it started. It is read once per iteration of a thread's event loop, so a
//! request needs no clock call.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Milliseconds since [`start`].
pub type Millis = u64;

static START: OnceLock<Instant> = OnceLock::new();
static NOW: AtomicU64 = AtomicU64::new(0);
/// Milliseconds for which the machine or this process was suspended.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);
/// Some thread reads the clock at least this often.
const TICK_INTERVAL: Millis = 1000;
/// How late that read may be on a busy machine.
const MAX_TICK_DELAY: Millis = 500;
/// Milliseconds from 1970 to [`start`]. Refreshed each second, because the system clock may be set.
static EPOCH: AtomicI64 = AtomicI64::new(0);

/// Only [`simulate`] moves the clock.
static IS_SIMULATED: AtomicBool = AtomicBool::new(false);
/// [`EPOCH`] in a simulation: a full hour.
const SIMULATED_EPOCH: i64 = 1_800_000_000_000;

/// The instant from which all times are counted.
pub fn start() -> Instant {
    *START.get_or_init(Instant::now)
}

/// Reads the clock. Threads do so when they wake up.
///
/// Suspended time (a snapshot of the machine, a frozen container) does not count: data that arrived meanwhile is still
/// unread, and its senders must not time out.
pub fn tick() -> Millis {
    if is_simulated() {
        return now();
    }

    let (now, before) = loop {
        let (lost, before) = (SUSPENDED.load(Ordering::Relaxed), NOW.load(Ordering::Relaxed));
        let now = (start().elapsed().as_millis() as Millis).saturating_sub(lost);
        if before == 0 || now <= before + TICK_INTERVAL + MAX_TICK_DELAY {
            break (now, before);
        }
        // If several threads notice the gap, only one counts it.
        let all = lost + now - before;
        let _ = SUSPENDED.compare_exchange(lost, all, Ordering::Relaxed, Ordering::Relaxed);
    };
    if now > before {
        if now / 1000 != before / 1000 || EPOCH.load(Ordering::Relaxed) == 0 {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            EPOCH.store(since.as_millis() as i64 - (now + suspended()) as i64, Ordering::Relaxed);
        }
        NOW.fetch_max(now, Ordering::Relaxed);
    }
    now
}

/// Detaches the clock from that of the system, and moves it forward to this time.
pub(crate) fn simulate(now: Millis) {
    IS_SIMULATED.store(true, Ordering::Relaxed);
    EPOCH.store(SIMULATED_EPOCH, Ordering::Relaxed);
    NOW.fetch_max(now, Ordering::Relaxed);
}

/// Whether a simulation has ever run in this process.
pub(crate) fn is_simulated() -> bool {
    IS_SIMULATED.load(Ordering::Relaxed)
}

/// How long the process has been suspended since the start.
pub fn suspended() -> Millis {
    SUSPENDED.load(Ordering::Relaxed)
}

/// Converts a time to an `Instant`, assuming that the process is not suspended before then.
pub fn instant(at: Millis) -> Instant {
    start() + Duration::from_millis(at + suspended())
}

/// The time of the last [`tick`].
#[inline]
pub fn now() -> Millis {
    NOW.load(Ordering::Relaxed)
}

/// The deadline that is `time` away. Reads the clock, because the task may have run for long.
pub fn after(time: Duration) -> Millis {
    tick() + time.as_millis().min(NEVER.into()) as Millis
}

/// The time that has passed since `at`. Reads the clock.
pub fn since(at: Millis) -> Duration {
    Duration::from_millis(tick().saturating_sub(at))
}

/// [`now`] plus the suspended time, for things that age whether the process runs or not.
pub fn now_with_suspended() -> Millis {
    now() + suspended()
}

/// Converts a time to a date, assuming that the process has not been suspended since.
pub fn date(at: Millis) -> SystemTime {
    let epoch = match EPOCH.load(Ordering::Relaxed) {
        0 => {
            SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_millis() as i64)
                - tick() as i64
        }
        epoch => epoch.saturating_add_unsigned(suspended()),
    };
    UNIX_EPOCH + Duration::from_millis(epoch.saturating_add_unsigned(at).max(0) as u64)
}

/// A timeout in milliseconds, or [`NEVER`] if there is none.
#[inline]
pub fn span(timeout: Option<Duration>) -> Millis {
    timeout.map_or(NEVER, |it| it.as_millis() as Millis)
}

/// Later than any real time, but far from overflow.
pub const NEVER: Millis = 1 << 50;
