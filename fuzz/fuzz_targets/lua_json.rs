//! Any text through the JSON decoders for Lua scripts.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::lua_json::run(data));
