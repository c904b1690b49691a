//! Keeps the process below its memory limit: a failed allocation would abort it, and the kernel would kill it.
//!
//! The budget is what the tightest limit leaves after the start. It is compared with the actual growth of the heap, so
//! idle clients cost little, and stick tables and caches count too. Without a limit nothing is counted.
//!
//! | budget left | effect |
//! |---|---|
//! | the headroom | new clients wait in the listen queue, new streams are refused, and spare buffers are freed |
//! | half the headroom | a connection that reads is closed, and work that must [`reserve`] memory is refused |
//!
//! The budget also counts as used up while the allocator uses its reserve: see [`heap`].

use std::io;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use sys::heap;
use sys::memory_limits::{Limit, Limits};

use crate::clock::{self, Millis};
use crate::lock::lock;
use crate::thread;

/// Kept out of the budget for what the heap does not show: thread stacks, C libraries, the master process.
const RESERVE: u64 = 16 << 20;
/// The fixed part of the headroom, for requests in progress. A sixteenth of the budget is added for fragmentation.
const HEADROOM: u64 = 16 << 20;
/// Charged for each connection beside its heap: its sockets in the kernel, and the start of its next request.
const PER_CONNECTION: isize = 8 << 10;
/// Reserved for each HTTP/2 or HTTP/3 stream beside its heap. A thread admits thousands in one turn, before any of them
/// has run.
const PER_STREAM: isize = 8 << 10;
/// This many clients are served as long as the allocator has half its reserve. Otherwise a full stick table or cache
/// would stop the service for good.
const ALWAYS_SERVED: u32 = 64;
/// The interval between two log lines about the same condition.
const REPORT_INTERVAL: Millis = 60_000;

/// The values of [`heap::growth`] at which accepting stops, and at which connections are closed.
static ACCEPT_BELOW: AtomicIsize = AtomicIsize::new(isize::MAX);
static READ_BELOW: AtomicIsize = AtomicIsize::new(isize::MAX);
/// The sum of all [`StreamReservation`]s.
static RESERVED: AtomicIsize = AtomicIsize::new(0);

static BUDGET: Mutex<Option<Budget>> = Mutex::new(None);

/// The process whose clients the budget limits.
pub trait Load: Send + Sync {
    /// The number of open client connections.
    fn connections(&self) -> u32;
    /// The number of open client connections and streams.
    fn sessions(&self) -> usize;
    /// Records that the budget is used up.
    fn report_shortage(&self, text: String);
}

/// The memory that is reserved for a stream until this is dropped.
#[derive(Debug)]
pub struct StreamReservation(isize);

impl StreamReservation {
    /// `None`: the stream must be refused, which is logged.
    #[inline]
    pub fn new() -> Option<Self> {
        let threshold = ACCEPT_BELOW.load(Relaxed);
        if threshold == isize::MAX {
            return Some(Self(0));
        }
        let (reservation, others) = (Self(PER_STREAM), RESERVED.fetch_add(PER_STREAM, Relaxed));
        let fits = used().saturating_add(others) < threshold;
        (fits || !refuse(Effect::NotAccepted)).then_some(reservation)
    }
}

impl Drop for StreamReservation {
    #[inline]
    fn drop(&mut self) {
        if self.0 != 0 {
            RESERVED.fetch_sub(self.0, Relaxed);
        }
    }
}

/// What is needed once memory is short.
struct Budget {
    limit: Limit,
    process: Weak<dyn Load>,
    /// When each [`Effect`] was logged last.
    reported: [Option<Millis>; 2],
}

/// What a shortage does to clients.
#[derive(Clone, Copy)]
enum Effect {
    NotAccepted,
    Closed,
}

/// Sets the budget: `left` bytes of `limit` are unused now. Call [`hold_reserve`] after the last call.
pub fn set_budget(process: Weak<dyn Load>, limit: Limit, left: u64) {
    heap::start_counting();
    *lock(&BUDGET) = Some(Budget { limit, process, reported: [None; 2] });
    let [accept, read] = thresholds(left).map(|bytes| heap::growth().saturating_add(bytes));
    ACCEPT_BELOW.store(accept, Relaxed);
    READ_BELOW.store(read, Relaxed);
}

/// Lets the allocator guard what the budget leaves out of `left` bytes.
pub fn hold_reserve(limits: Arc<Limits>, left: u64) {
    heap::hold_reserve(outside_budget(left));
    heap::watch_resident(limits, outside_budget(left));
}

/// Reserves memory for work of this thread, such as loading a configuration, so that clients cannot take it meanwhile.
/// `None`: there is no limit.
///
/// # Errors
/// It does not fit; the text names the limit.
pub fn reserve(bytes: u64) -> Result<Option<heap::Prepaid>, String> {
    let Some(limit) = lock(&BUDGET).as_ref().map(|it| it.limit) else { return Ok(None) };
    let room = room();
    if bytes > room as u64 || !heap::can_allocate(bytes) {
        return Err(format!(
            "not enough memory: about {} MiB are needed, and the limit of {limit} leaves at most {} MiB",
            bytes.div_ceil(1 << 20),
            room >> 20
        ));
    }
    Ok(Some(heap::Prepaid::new(bytes as isize)))
}

/// How many more bytes can be allocated before connections are closed.
pub fn room() -> usize {
    READ_BELOW.load(Relaxed).saturating_sub(used()).max(0).cast_unsigned()
}

/// How many more connections the budget allows beside those that are `open`; `u32::MAX` without a limit.
pub fn free_connections(open: u32) -> u32 {
    match ACCEPT_BELOW.load(Relaxed) {
        isize::MAX => u32::MAX,
        threshold => {
            let taken = used().saturating_add(RESERVED.load(Relaxed));
            connections_within(threshold.saturating_sub(taken), open)
        }
    }
}

/// Whether the heap alone has reached the point at which accepting stops.
#[inline]
pub fn is_short() -> bool {
    used() >= ACCEPT_BELOW.load(Relaxed)
}

/// Decides whether a connection may read: whatever arrives needs memory. Health checks, peers and the runtime API
/// always may.
///
/// # Errors
/// It must be closed instead, which is logged.
#[inline]
pub fn admit_input() -> io::Result<()> {
    match used() >= READ_BELOW.load(Relaxed) && thread::is_serving() && refuse(Effect::Closed) {
        true => Err(io::ErrorKind::OutOfMemory.into()),
        false => Ok(()),
    }
}

/// The growth of the heap. While the allocator uses its reserve, this exceeds every threshold that is set.
#[inline]
fn used() -> isize {
    if heap::is_exhausted() { isize::MAX - 1 } else { heap::growth() }
}

/// Logs the effect and returns `true`, unless the clients are so few that they are always served.
#[cold]
fn refuse(effect: Effect) -> bool {
    let process = lock(&BUDGET).as_ref().and_then(|budget| budget.process.upgrade());
    let is_refused =
        |it: &dyn Load| heap::is_reserve_low() || it.sessions() > ALWAYS_SERVED as usize;
    let Some(process) = process.filter(|it| is_refused(&**it)) else { return false };
    report(&*process, effect);
    true
}

/// Logs that the budget keeps new clients out, if it does.
pub fn report_if_full(process: &dyn Load) {
    if free_connections(process.connections()) == 0 {
        report(process, Effect::NotAccepted);
    }
}

fn report(process: &dyn Load, effect: Effect) {
    let limit = {
        let mut budget = lock(&BUDGET);
        let Some(budget) = budget.as_mut() else { return };
        let (last, now) = (&mut budget.reported[effect as usize], clock::now());
        if last.is_some_and(|last| now < last + REPORT_INTERVAL) {
            return;
        }
        *last = Some(now);
        budget.limit
    };
    let effect = match effect {
        Effect::NotAccepted => "new clients are not accepted until memory is freed",
        Effect::Closed => "connections that need a buffer are closed",
    };
    let open = process.connections();
    let text =
        format!("memory limit of {limit} is nearly reached with {open} connections: {effect}");
    log::warn!("{text}");
    process.report_shortage(text);
}

/// By how much the heap may grow until accepting stops, and until connections are closed.
fn thresholds(left: u64) -> [isize; 2] {
    let budget = left - outside_budget(left);
    let headroom = (HEADROOM + budget / 16).min(budget / 4);
    [headroom, headroom / 2].map(|kept| isize::try_from(budget - kept).unwrap_or(isize::MAX))
}

fn outside_budget(left: u64) -> u64 {
    RESERVE.min(left / 4)
}

fn connections_within(bytes: isize, open: u32) -> u32 {
    let total = u32::try_from(bytes.max(0) / PER_CONNECTION).unwrap_or(u32::MAX);
    total.max(ALWAYS_SERVED).saturating_sub(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thresholds_leave_a_reserve() {
        assert_eq!(thresholds(272 << 20), [224 << 20, 240 << 20]);
        assert_eq!(thresholds(1040 << 20), [944 << 20, 984 << 20]);
        assert_eq!(thresholds(32 << 20), [18 << 20, 21 << 20]);
        assert_eq!(thresholds(0), [0, 0]);
    }

    #[test]
    fn open_connections_are_charged_and_a_few_are_always_served() {
        assert_eq!(connections_within(80 << 20, 240), 10_000);
        assert_eq!(connections_within(1 << 20, 128), 0);
        assert_eq!(connections_within(-1 << 20, 60), 4);
        assert_eq!(connections_within(-1 << 20, 65), 0);
    }

    #[test]
    fn without_a_limit_nothing_is_refused() {
        assert_eq!(
            (free_connections(u32::MAX), is_short(), admit_input().is_err()),
            (u32::MAX, false, false)
        );
        assert!(StreamReservation::new().is_some() && reserve(u64::MAX).is_ok());
    }
}
