//! Any bytes as an IPVS netlink message.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::ipvs::run(data));
