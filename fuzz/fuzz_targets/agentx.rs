//! Any bytes as an AgentX message.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::agentx::run(data));
