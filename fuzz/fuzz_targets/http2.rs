//! Frames from an HTTP/2 client.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::http2::run(data));
