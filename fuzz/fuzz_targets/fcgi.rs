//! The output of a FastCGI application.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::fcgi::run(data));
