//! Memory use with malicious responses. This is a separate test binary because it measures its own
//! process.

use std::time::Duration;

use standfast_probe::regex::{Expressions, Pattern};

/// Bytes of memory that this process occupies.
fn occupied() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").expect("procfs");
    let pages: usize =
        text.split(' ').nth(1).and_then(|field| field.parse().ok()).expect("a number");
    pages * 4096
}

#[test]
fn expressions_that_backtrack_without_end_leave_nothing_behind() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let expressions = Expressions::default();
    let before = occupied();
    for pattern in ["(a+)+$", "(aa|a)+$", "(a+)+(?<!b)!x"] {
        let regex = Pattern { text: pattern.to_owned(), ..Pattern::default() };
        for _ in 0..12 {
            let mut answer = vec![b'a'; 1_000_000];
            // With a line end, so that `$` has two places where it may match.
            answer.extend(b"!\n");
            let search = expressions.get(&regex);
            let found = runtime.block_on(search.search(answer, 0, Duration::from_secs(60)));
            assert_eq!(found, Ok(None), "{pattern}");
        }
    }
    let more = occupied().saturating_sub(before) / (1 << 20);
    assert!(more < 128, "{more} MiB");
}
