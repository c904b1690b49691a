//! Messages of the peers protocol.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::peers::run(data));
