//! Frames from an HTTP/2 server.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::http2_server::run(data));
