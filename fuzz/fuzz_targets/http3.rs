//! A stream from an HTTP/3 client.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::http3::run(data));
