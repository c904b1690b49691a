//! Responses of an ACME CA.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::acme::run(data));
