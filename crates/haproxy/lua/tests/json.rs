//! Runs the fuzz target `lua_json` on its seeds.
#![cfg(feature = "engine")]

// The name that the shared fuzz target uses.
extern crate standfast_lua as lua;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/lua_json.rs"]
mod lua_json;
#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

#[test]
fn lua_json_seeds_pass() {
    over_seeds::over_seeds("lua_json", 20, lua_json::run);
}
