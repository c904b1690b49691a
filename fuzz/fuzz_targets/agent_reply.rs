//! The reply to an agent check.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::agent_reply::run(data));
