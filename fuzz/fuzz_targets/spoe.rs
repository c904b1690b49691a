//! Frames from an SPOE agent.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::spoe::run(data));
