//! Header values and request targets that rules modify.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::fields::run(data));
