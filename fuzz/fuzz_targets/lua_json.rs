//! Texts for the decoders of JSON that scripts in Lua use.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| standfast_fuzz::lua_json::run(data));
