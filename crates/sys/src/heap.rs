//! An allocator that can count the bytes in use.
//!
//! The kernel's figures do not serve that purpose: they stay high after memory is freed, and reading them takes a
//! system call. Until [`start_counting`], each call costs one predictable branch.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize};

/// What malloc adds to an allocation on average, for its header and alignment.
const OVERHEAD: isize = 16;
/// The largest change that a thread keeps to itself after [`count_in_batches`].
const BATCH: isize = 128 << 10;

static IS_COUNTING: AtomicBool = AtomicBool::new(false);
static GROWTH: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    /// This thread's change that is not in [`GROWTH`] yet. It has no destructor, so access never allocates.
    static PENDING: Cell<Option<isize>> = const { Cell::new(None) };
}

/// The system allocator, with counting. A program installs it as its `#[global_allocator]`.
#[derive(Clone, Copy, Debug)]
pub struct Counting;

// SAFETY: every call is passed to `System` unchanged, and counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        counted(unsafe { System.alloc(layout) }, cost(layout))
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        counted(unsafe { System.alloc_zeroed(layout) }, cost(layout))
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        counted(block, -cost(layout));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(block, layout) };
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        let block = unsafe { System.realloc(block, layout, size) };
        counted(block, size.cast_signed() - layout.size().cast_signed())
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
    let pending = PENDING.get();
    let change = change + pending.unwrap_or(0);
    if pending.is_some() && change.abs() < BATCH {
        PENDING.set(Some(change));
    } else {
        PENDING.set(pending.and(Some(0)));
        GROWTH.fetch_add(change, Relaxed);
    }
}
