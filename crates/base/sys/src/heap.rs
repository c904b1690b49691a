//! An allocator that can count the bytes in use, and that falls back on a reserve when the kernel refuses more.
//!
//! The kernel's figures do not serve that purpose: they stay high after memory is freed, and reading them takes a
//! system call. Until [`start_counting`], each call costs one predictable branch.
//!
//! The kernel's limits also cover what the counter cannot see: fragmentation, thread stacks and C libraries. So there
//! is a reserve in addition. Under an rlimit it is preallocated, and freed for an allocation that would otherwise abort
//! the process. A cgroup kills without such a warning, so there the resident size is checked as the heap grows.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::ptr::null_mut;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicPtr, AtomicUsize};
use std::sync::{Arc, OnceLock};

use crate::memory::trim;
use crate::memory_limits::{Limits, has_rlimit};

/// What malloc adds to an allocation on average, for its header and alignment.
const OVERHEAD: isize = 16;
/// The largest change that a thread accumulates locally after [`count_in_batches`].
const BATCH: isize = 128 << 10;
/// The resident size is checked each time that threads have gained this many bytes.
const CHECK_INTERVAL: isize = 1 << 20;
/// A piece of the reserve. It has room for an I/O buffer, and is small enough to be regained from a fragmented heap.
const PIECE: Layout = Layout::new::<[u8; 68 << 10]>();

static IS_COUNTING: AtomicBool = AtomicBool::new(false);
static GROWTH: AtomicIsize = AtomicIsize::new(0);

/// The pieces of the reserve; null where there is none. The thread that swaps a pointer out owns its piece.
static RESERVE: [AtomicPtr<u8>; 256] = [const { AtomicPtr::new(null_mut()) }; 256];
/// How many pieces the reserve should have, and how many of them it lacks.
static WANTED: AtomicUsize = AtomicUsize::new(0);
static MISSING: AtomicUsize = AtomicUsize::new(0);

static RESIDENT: OnceLock<Resident> = OnceLock::new();
/// The resident size reaches into the reserve, although the free pages were returned.
static IS_OVERGROWN: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// This thread's change that is not in [`GROWTH`] yet. It has no destructor, so access never allocates.
    static PENDING: Cell<Option<isize>> = const { Cell::new(None) };
    /// What is left of this thread's [`Prepaid`] bytes.
    static CREDIT: Cell<Option<isize>> = const { Cell::new(None) };
}

/// The system allocator, with counting. A program installs it as its `#[global_allocator]`.
#[derive(Clone, Copy, Debug)]
pub struct Counting;

// SAFETY: every call is passed to `System` unchanged, and neither counting nor managing the reserve allocates or
// unwinds.
unsafe impl GlobalAlloc for Counting {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        counted(with_reserve(|| unsafe { System.alloc(layout) }), cost(layout))
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        counted(with_reserve(|| unsafe { System.alloc_zeroed(layout) }), cost(layout))
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        counted(block, -cost(layout));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(block, layout) };
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the same contract, and a failed attempt leaves the block valid.
        let block = with_reserve(|| unsafe { System.realloc(block, layout, size) });
        counted(block, size.cast_signed() - layout.size().cast_signed())
    }
}

/// Bytes that [`growth`] includes in advance. The creating thread allocates from them, so other threads see the whole
/// need of its work from the start. Dropping this settles the difference.
#[derive(Debug)]
pub struct Prepaid(std::marker::PhantomData<*const ()>);

impl Prepaid {
    /// A thread may have one at a time.
    #[must_use]
    pub fn new(bytes: isize) -> Self {
        GROWTH.fetch_add(bytes, Relaxed);
        CREDIT.set(Some(bytes));
        Self(std::marker::PhantomData)
    }
}

impl Drop for Prepaid {
    fn drop(&mut self) {
        GROWTH.fetch_sub(CREDIT.take().unwrap_or(0), Relaxed);
    }
}

/// Watches a limit on resident memory. Pages that one thread has freed stay resident while another takes new ones.
struct Resident {
    limits: Arc<Limits>,
    reserve: u64,
    /// Once the count is this far below its `peak`, the free pages are returned: the master needs them for a reload.
    slack: isize,
    peak: AtomicIsize,
    /// The bytes that threads have gained since the last check.
    gained: AtomicIsize,
}

impl Resident {
    /// Runs in the allocator, so it must not allocate.
    fn record_gain(&self, bytes: isize) {
        if self.gained.fetch_add(bytes, Relaxed) >= CHECK_INTERVAL {
            self.gained.store(0, Relaxed);
            self.peak.fetch_max(growth(), Relaxed);
            if !IS_OVERGROWN.load(Relaxed) && self.is_in_reserve() {
                self.return_free_pages();
            }
        }
    }

    fn is_in_reserve(&self) -> bool {
        self.limits.resident_left().is_some_and(|left| left < self.reserve)
    }

    fn return_free_pages(&self) {
        trim();
        self.peak.store(growth(), Relaxed);
        IS_OVERGROWN.store(self.is_in_reserve(), Relaxed);
    }
}

/// Makes [`growth`] follow the heap from now on.
pub fn start_counting() {
    IS_COUNTING.store(true, Relaxed);
}

/// Bytes allocated minus bytes freed since [`start_counting`]; 0 without it.
#[inline]
pub fn growth() -> isize {
    GROWTH.load(Relaxed)
}

/// Lets the calling thread update the shared counter only every 128 KiB. The thread must live as long as the process,
/// because its last batch is never counted.
pub fn count_in_batches() {
    PENDING.set(Some(0));
}

/// Sets aside up to 17 MiB for allocations that would fail; call this once. Without an rlimit allocations do not fail,
/// and nothing is set aside.
pub fn hold_reserve(bytes: u64) {
    let pieces = if has_rlimit() { bytes.div_ceil(PIECE.size() as u64) } else { 0 };
    let slots = RESERVE.iter().zip(0..pieces);
    WANTED.store(slots.take_while(|(slot, _)| fill(slot)).count(), Relaxed);
}

/// Keeps `reserve` bytes of the limits on resident memory free, if there are any; call this once.
pub fn watch_resident(limits: Arc<Limits>, reserve: u64) {
    let Some(left) = limits.resident_left() else { return };
    let slack = isize::try_from(left / 8).unwrap_or(isize::MAX);
    let (peak, gained) = (growth().into(), 0.into());
    let _ = RESIDENT.set(Resident { limits, reserve, slack, peak, gained });
}

/// Regains as much of the reserve as is available. One thread calls this periodically.
pub fn refill_reserve() {
    if let Some(resident) = RESIDENT.get()
        && (IS_OVERGROWN.load(Relaxed) || resident.peak.load(Relaxed) - growth() > resident.slack)
    {
        resident.return_free_pages();
    }
    let slots = RESERVE.iter().take(WANTED.load(Relaxed));
    let filled = slots.filter(|slot| slot.load(Relaxed).is_null()).take_while(|slot| fill(slot));
    MISSING.fetch_sub(filled.count(), Relaxed);
}

/// Whether an allocation has needed the reserve, and that is not refilled yet.
#[inline]
pub fn is_exhausted() -> bool {
    MISSING.load(Relaxed) != 0 || IS_OVERGROWN.load(Relaxed)
}

/// Whether more than half of the held reserve is used.
pub fn is_reserve_low() -> bool {
    MISSING.load(Relaxed) > WANTED.load(Relaxed) / 2
}

/// Whether the rlimits allow `bytes` more beside the reserve, in pieces of up to a quarter each. No page is touched.
pub fn can_allocate(bytes: u64) -> bool {
    if !has_rlimit() {
        return true;
    }
    let quarter = usize::try_from(bytes / 4 + 1).ok().and_then(|it| Layout::array::<u8>(it).ok());
    let Some(quarter) = quarter else { return false };
    // SAFETY: the size is not zero. `black_box` keeps the compiler from removing the unused allocation.
    let blocks = [(); 4].map(|()| black_box(unsafe { System.alloc(quarter) }));
    for block in blocks.into_iter().filter(|it| !it.is_null()) {
        // SAFETY: it was just allocated with this layout.
        unsafe { System.dealloc(block, quarter) };
    }
    !blocks.contains(&null_mut())
}

#[inline]
fn with_reserve(allocate: impl Fn() -> *mut u8) -> *mut u8 {
    let block = allocate();
    if block.is_null() { free_reserve_for(&allocate) } else { block }
}

/// Frees piece after piece of the reserve until the allocation succeeds.
#[cold]
fn free_reserve_for(allocate: &dyn Fn() -> *mut u8) -> *mut u8 {
    for slot in &RESERVE {
        if free_piece(slot.swap(null_mut(), Acquire)) {
            MISSING.fetch_add(1, Relaxed);
            let block = allocate();
            if !block.is_null() {
                return block;
            }
        }
    }
    null_mut()
}

/// Puts a piece into an empty slot of [`RESERVE`], if there is memory for one.
fn fill(slot: &AtomicPtr<u8>) -> bool {
    // SAFETY: the size is not zero.
    let piece = unsafe { System.alloc(PIECE) };
    slot.store(piece, Release);
    !piece.is_null()
}

/// Frees what was swapped out of [`RESERVE`]; `false` if that is null.
fn free_piece(piece: *mut u8) -> bool {
    if !piece.is_null() {
        // SAFETY: `fill` allocated it with this layout, and the swap left no other pointer to it.
        unsafe { System.dealloc(piece, PIECE) };
    }
    !piece.is_null()
}

#[inline]
fn cost(layout: Layout) -> isize {
    layout.size().cast_signed().saturating_add(OVERHEAD)
}

#[inline]
fn counted(block: *mut u8, change: isize) -> *mut u8 {
    if IS_COUNTING.load(Relaxed) && !block.is_null() {
        count(change);
    }
    block
}

#[inline(never)]
fn count(change: isize) {
    if let Some(credit) = CREDIT.get() {
        CREDIT.set(Some(credit - change));
        return record_gain(change);
    }
    let pending = PENDING.get();
    let change = change + pending.unwrap_or(0);
    if pending.is_some() && change.abs() < BATCH {
        PENDING.set(Some(change));
    } else {
        PENDING.set(pending.and(Some(0)));
        GROWTH.fetch_add(change, Relaxed);
        record_gain(change);
    }
}

fn record_gain(change: isize) {
    if let Some(resident) = RESIDENT.get().filter(|_| change > 0) {
        resident.record_gain(change);
    }
}
