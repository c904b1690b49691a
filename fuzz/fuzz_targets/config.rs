//! Any text as `keepalived.conf`.
#![no_main]

use libfuzzer_sys::{Corpus, fuzz_target};

fuzz_target!(|data: &[u8]| -> Corpus {
    if standfast_fuzz::config::run(data) { Corpus::Keep } else { Corpus::Reject }
});
