//! Runs the fuzz target `lua_json` on its seeds.
#![cfg(feature = "engine")]

// By the name that the fuzz crate knows it by.
extern crate standfast_lua as lua;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/lua_json.rs"]
mod lua_json;
#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

#[test]
fn what_scripts_decode() {
    over_seeds::over_seeds("lua_json", 20, lua_json::run);
}
