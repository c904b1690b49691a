//! Tunes the C library's allocator: for large, short-lived needs, and for a limited address space.

use nix::sys::resource::Resource;

use crate::memory_limits::{has_rlimit, rlimit};

/// Size of a text or model from which [`LargeSteps`] is worthwhile: its structures take some
/// megabytes.
const LARGE: usize = 64 << 10;

/// Step by which the heap grows.
#[cfg(target_env = "gnu")]
const STEP: libc::c_int = 32 << 20;

/// The normal step: glibc's default.
#[cfg(target_env = "gnu")]
const ORDINARY_STEP: libc::c_int = 128 << 10;

/// While this exists the main thread's heap grows in large steps with huge pages, which saves
/// thousands of page faults. [`release_unused`] returns the unused remainder.
#[derive(Debug)]
pub struct LargeSteps {
    /// The addresses for which huge pages were requested.
    #[cfg(target_env = "gnu")]
    huge: std::ops::Range<usize>,
}

impl LargeSteps {
    /// Enables them if the text to be read is large enough. Under an rlimit they stay off: an allocation fails if a
    /// whole step does not fit.
    #[must_use]
    pub fn to_read(bytes: usize) -> Option<Self> {
        (bytes >= LARGE && !has_rlimit()).then(|| Self {
            #[cfg(target_env = "gnu")]
            huge: take_large_step(),
        })
    }
}

impl Drop for LargeSteps {
    fn drop(&mut self) {
        #[cfg(target_env = "gnu")]
        {
            set_step(ORDINARY_STEP);
            // Otherwise the kernel refills the returned memory, 2 MB for each byte that is in use.
            advise(&self.huge, libc::MADV_NOHUGEPAGE);
        }
    }
}

/// Makes the heap grow by one step now, and requests huge pages for it.
#[cfg(target_env = "gnu")]
fn take_large_step() -> std::ops::Range<usize> {
    /// Below malloc's threshold for a separate mapping.
    const PIECE: usize = 100 << 10;
    set_step(STEP);
    let (before, mut pieces) = (end_of_heap(), Vec::new());
    // The rest of the last step, which is smaller than a step, is used up first.
    while end_of_heap() == before && pieces.len() < STEP as usize / PIECE {
        pieces.push(Vec::<u8>::with_capacity(PIECE));
    }
    let step = before..end_of_heap();
    advise(&step, libc::MADV_HUGEPAGE);
    step
}

/// Requests a page size for these addresses.
#[cfg(target_env = "gnu")]
fn advise(addresses: &std::ops::Range<usize>, size: libc::c_int) {
    let start = std::ptr::with_exposed_provenance_mut(addresses.start);
    // SAFETY: advice on the size of pages changes no content, and skips what is not mapped.
    unsafe {
        libc::madvise(start, addresses.len(), size);
    }
}

#[cfg(target_env = "gnu")]
fn end_of_heap() -> usize {
    // SAFETY: 0 only returns the end of the heap.
    unsafe { libc::sbrk(0) }.expose_provenance()
}

/// If the step is refused the old one stays.
#[cfg(target_env = "gnu")]
fn set_step(bytes: libc::c_int) {
    // SAFETY: no pointers; glibc takes its own locks.
    unsafe {
        libc::mallopt(libc::M_TOP_PAD, bytes);
    }
}

/// Disables glibc's fastbins, so that small freed chunks are coalesced at once. The event loop aligns its
/// per-connection state, and the fragments that this leaves would stay unused.
pub fn disable_fastbins() {
    #[cfg(target_env = "gnu")]
    // SAFETY: no pointers; glibc takes its own locks.
    unsafe {
        libc::mallopt(libc::M_MXFAST, 0);
    }
}

/// Gives up to `threads` threads a heap each. By default there are eight heaps per processor, and a real-time thread
/// that shares its heap must wait for any thread that was preempted during an allocation. [`fit_address_space`] takes
/// precedence.
pub fn separate_heaps(threads: u8) {
    set_heaps(threads.min(heaps_within_limit().unwrap_or(u8::MAX)));
}

/// Limits the number of heaps under an rlimit; call this before a second thread exists. glibc reserves 64 MiB of
/// address space for the heap of each thread, which leaves none for stacks and buffers. And `RLIMIT_DATA` counts each
/// heap with the largest size that it ever had, although other threads cannot use what is free there.
pub fn fit_address_space() {
    if let Some(heaps) = heaps_within_limit() {
        set_heaps(heaps);
    }
}

/// One heap for each GiB of the limit.
fn heaps_within_limit() -> Option<u8> {
    let limit = [Resource::RLIMIT_AS, Resource::RLIMIT_DATA].into_iter().filter_map(rlimit).min();
    limit.map(|bytes| u8::try_from(bytes >> 30).unwrap_or(u8::MAX).max(1))
}

fn set_heaps(count: u8) {
    #[cfg(target_env = "gnu")]
    // SAFETY: no pointers; glibc takes its own locks.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, count.into());
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = count;
}

/// Returns freed memory to the kernel. Otherwise the allocator would keep the memory that a large
/// configuration needed. Takes about as long as touching that memory did; without support in the C
/// library nothing happens.
///
/// The program's own pages are unmapped too, because most of them were only needed to read the
/// configuration. They stay in the page cache and are mapped again on access.
pub fn release_unused() {
    trim();
    unmap_program();
}

/// Returns the free pages of all heaps to the kernel.
pub(crate) fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: no pointers; glibc takes its own locks.
    unsafe {
        libc::malloc_trim(0);
    }
}

// Defined by the linker.
unsafe extern "C" {
    #[link_name = "__executable_start"]
    static START: u8;
    #[link_name = "etext"]
    static END_OF_CODE: u8;
}

/// Unmaps the program's pages that were never written. Locked memory stays.
fn unmap_program() {
    const PAGE: usize = 4096;
    let start = (&raw const START).addr().next_multiple_of(PAGE);
    let length = (&raw const END_OF_CODE).addr().saturating_sub(start) / PAGE * PAGE;
    // SAFETY: between the start of the program and the end of its code there are only read-only
    // segments that are mapped from its file, and the loader does not change them: the kernel maps
    // the same bytes again on access.
    unsafe {
        libc::madvise(std::ptr::with_exposed_provenance_mut(start), length, libc::MADV_DONTNEED);
    }
}

/// The process's peak memory use in bytes.
pub fn peak() -> Option<u64> {
    let usage = nix::sys::resource::getrusage(nix::sys::resource::UsageWho::RUSAGE_SELF).ok()?;
    u64::try_from(usage.max_rss()).ok().map(|kibibytes| kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    #[test]
    fn memory_in_use_is_untouched() {
        let kept = vec![7_u8; 1 << 20];
        drop(vec![1_u8; 1 << 20]);
        super::release_unused();
        assert!(kept.iter().all(|byte| *byte == 7));
    }
}
