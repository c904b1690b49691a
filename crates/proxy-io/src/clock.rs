//! The time as the proxy counts it: milliseconds since it started, read once for each turn of a
//! thread's event loop, so that a request costs no call for the clock.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Milliseconds since [`start`].
pub type Millis = u64;

static START: OnceLock<Instant> = OnceLock::new();
static NOW: AtomicU64 = AtomicU64::new(0);
/// Milliseconds in which the machine, or this process, stood still.
static LOST: AtomicU64 = AtomicU64::new(0);
/// Some thread reads the clock at least so often.
const BEAT: Millis = 1000;
/// Maximum delay of that on a busy machine.
const LATE: Millis = 500;
/// Milliseconds from 1970 to [`start`], read again each second: the system's clock may be set.
static EPOCH: AtomicI64 = AtomicI64::new(0);

/// Only [`simulate`] moves the clock.
static IS_SIMULATED: AtomicBool = AtomicBool::new(false);

/// The moment that everything is counted from.
pub fn start() -> Instant {
    *START.get_or_init(Instant::now)
}

/// Reads the clock. Threads do so when they wake up.
///
/// Time in which we stood still (a snapshot of the machine, a frozen container) does not count: what came
/// meanwhile is still to be read, and nobody was too late with it.
pub fn tick() -> Millis {
    if IS_SIMULATED.load(Ordering::Relaxed) {
        return now();
    }

    let (now, before) = loop {
        let (lost, before) = (LOST.load(Ordering::Relaxed), NOW.load(Ordering::Relaxed));
        let now = (start().elapsed().as_millis() as Millis).saturating_sub(lost);
        if before == 0 || now <= before + BEAT + LATE {
            break (now, before);
        }
        // Of several threads that notice it one counts it.
        let all = lost + now - before;
        let _ = LOST.compare_exchange(lost, all, Ordering::Relaxed, Ordering::Relaxed);
    };
    if now > before {
        if now / 1000 != before / 1000 || EPOCH.load(Ordering::Relaxed) == 0 {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            EPOCH.store(since.as_millis() as i64 - (now + lost()) as i64, Ordering::Relaxed);
        }
        NOW.fetch_max(now, Ordering::Relaxed);
    }
    now
}

/// Detaches the clock from that of the system, and moves it forward to this time.
pub(crate) fn simulate(now: Millis) {
    IS_SIMULATED.store(true, Ordering::Relaxed);
    NOW.fetch_max(now, Ordering::Relaxed);
}

/// How long we stood still since the start.
pub fn lost() -> Millis {
    LOST.load(Ordering::Relaxed)
}

/// A moment as the system counts it, unless we stand still before it.
pub fn instant(at: Millis) -> Instant {
    start() + Duration::from_millis(at + lost())
}

/// When the clock was read last.
pub fn now() -> Millis {
    NOW.load(Ordering::Relaxed)
}

/// [`now`] with the time in which we stood still: for what grows old whether we run or not.
pub fn passed() -> Millis {
    now() + lost()
}

/// The date of a moment, unless we stood still after it.
pub fn date(at: Millis) -> SystemTime {
    let epoch = match EPOCH.load(Ordering::Relaxed) {
        0 => {
            SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_millis() as i64)
                - tick() as i64
        }
        epoch => epoch.saturating_add_unsigned(lost()),
    };
    UNIX_EPOCH + Duration::from_millis(epoch.saturating_add_unsigned(at).max(0) as u64)
}

/// A time-out as milliseconds; without one, a time that nobody lives to see.
pub fn span(timeout: Option<Duration>) -> Millis {
    timeout.map_or(NEVER, |it| it.as_millis() as Millis)
}

/// Later than everything, and yet far from the end of the type.
pub const NEVER: Millis = 1 << 50;
