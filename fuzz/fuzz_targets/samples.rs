//! Client data through sample expressions.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::samples::run(data));
