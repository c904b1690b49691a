//! The response to an HTTP health check.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::http_response::run(data));
