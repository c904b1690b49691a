//! Runs the fuzz target `agent_reply` on its seeds.

// The name that the shared fuzz target uses.
extern crate standfast_proxy_select as proxy_select;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/agent_reply.rs"]
mod agent_reply;
#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

use over_seeds::over_seeds;

#[test]
fn agent_reply_seeds_pass() {
    over_seeds("agent_reply", 300, agent_reply::run);
}
