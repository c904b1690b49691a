//! Incoming syslog messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::syslog::run(data));
