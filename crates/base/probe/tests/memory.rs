//! Memory use with malicious responses. This is a separate test binary because it measures its own
//! process.

use std::time::Duration;

use standfast_probe::regex::{Expressions, Pattern};

fn resident_bytes() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").expect("procfs");
    let pages: usize =
        text.split(' ').nth(1).and_then(|field| field.parse().ok()).expect("a number");
    pages * 4096
}

#[test]
fn backtracking_expressions_do_not_retain_memory() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("build runtime");
    let expressions = Expressions::default();
    let before = resident_bytes();
    for pattern in ["(a+)+$", "(aa|a)+$", "(a+)+(?<!b)!x"] {
        let regex = Pattern { text: pattern.to_owned(), ..Pattern::default() };
        for _ in 0..12 {
            let mut response = vec![b'a'; 1_000_000];
            // With a line end, so that `$` has two positions where it may match.
            response.extend(b"!\n");
            let search = expressions.get(&regex);
            let found = runtime.block_on(search.search(response, 0, Duration::from_secs(60)));
            assert_eq!(found, Ok(None), "{pattern}");
        }
    }
    let growth = resident_bytes().saturating_sub(before) / (1 << 20);
    assert!(growth < 128, "{growth} MiB");
}
