//! The heap grows in large steps while a large input is read, and in small steps otherwise. At an rlimit it falls back
//! on its reserve.

use std::fs;

use libtest_mimic::{Arguments, Trial};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use standfast_sys::memory::{LargeSteps, release_unused};
use standfast_sys::{heap, memory_limits};

#[global_allocator]
static ALLOCATOR: heap::Counting = heap::Counting;

fn main() {
    let arguments = Arguments::from_args();
    // Before there is any other thread, whose memory would come from elsewhere.
    let grown = cfg!(target_env = "gnu").then(|| {
        let small = LargeSteps::to_read(1000).is_none();
        let before = growth();
        let steps = LargeSteps::to_read(1 << 20);
        let meanwhile = growth();
        drop(steps);
        let huge = wants_huge_pages();
        release_unused();
        (small, before, meanwhile, growth(), huge)
    });
    let trial = Trial::test("heap_grows_in_large_steps_only_while_requested", move || {
        let Some((small, before, meanwhile, after, huge)) = grown else { return Ok(()) };
        if huge {
            return Err("huge pages are still requested".into());
        }
        let expected = small && before < 1 << 20 && meanwhile >= 16 << 20 && after < 1 << 20;
        let text = format!("{small}: {before}, {meanwhile}, {after} bytes");
        if expected { Ok(()) } else { Err(text.into()) }
    });
    let (exhaustion, counts) = (exhaust_and_recover(), prepay());
    let reserve = Trial::test("the_reserve_serves_allocations_beyond_the_limit", move || {
        assert_eq!(exhaustion, [true, false, false, true, false]);
        Ok(())
    });
    let prepaid = Trial::test("prepaid_bytes_are_counted_once", move || {
        assert_eq!(counts, [5000, 5000, 1016]);
        Ok(())
    });
    libtest_mimic::run(&arguments, vec![trial, reserve, prepaid]).exit();
}

/// Under a limit: whether 2 MiB and 16 MiB fit, whether the reserve is low at its first use and 3 MiB later, and whether
/// it is still in use after all is freed.
fn exhaust_and_recover() -> [bool; 5] {
    let (soft, hard) = getrlimit(Resource::RLIMIT_DATA).unwrap();
    let mut taken: Vec<Vec<u8>> = Vec::with_capacity(1 << 14);
    memory_limits::confine(12 << 20).unwrap();
    heap::hold_reserve(4 << 20);
    let [small, large] = [2 << 20, 16 << 20].map(heap::can_allocate);
    while !heap::is_exhausted() && taken.len() < 10_000 {
        taken.push(vec![1; 4096]);
    }
    let at_first = heap::is_reserve_low();
    taken.extend((0..768).map(|_| vec![1; 4096]));
    let later = heap::is_reserve_low();
    drop(taken);
    heap::refill_reserve();
    setrlimit(Resource::RLIMIT_DATA, soft, hard).unwrap();
    [small, large, at_first, later, heap::is_exhausted()]
}

/// The count after prepaying, after an allocation, and after settling.
fn prepay() -> [isize; 3] {
    heap::start_counting();
    let prepaid = heap::Prepaid::new(5000);
    let before = heap::growth();
    let _block = std::hint::black_box(vec![1_u8; 1000]);
    let meanwhile = heap::growth();
    drop(prepaid);
    [before, meanwhile, heap::growth()]
}

/// How far the heap grows when it must.
fn growth() -> u64 {
    let mut taken: Vec<Box<[u8]>> = Vec::with_capacity(1 << 16);
    let before = end_of_heap();
    while end_of_heap() == before && taken.len() < taken.capacity() {
        taken.push(vec![1; 1000].into());
    }
    end_of_heap() - before
}

fn wants_huge_pages() -> bool {
    let maps = fs::read_to_string("/proc/self/smaps").expect("/proc is mounted");
    let mut flags = maps.lines().filter_map(|line| line.strip_prefix("VmFlags:"));
    flags.any(|flags| flags.split(' ').any(|flag| flag == "hg"))
}

fn end_of_heap() -> u64 {
    let maps = fs::read_to_string("/proc/self/maps").expect("/proc is mounted");
    // A part with huge pages has a line of its own.
    let heap = maps.lines().rfind(|line| line.ends_with("[heap]"));
    let range = heap.and_then(|line| line.split(' ').next()?.split_once('-'));
    range.map_or(0, |(_, end)| u64::from_str_radix(end, 16).expect("a hexadecimal address"))
}
