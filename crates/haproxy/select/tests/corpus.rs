//! Runs the fuzz target `agent_reply` on its seeds.

// By the name that the fuzz crate knows it by.
extern crate standfast_proxy_select as proxy_select;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/agent_reply.rs"]
mod agent_reply;
#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

use over_seeds::over_seeds;

#[test]
fn what_agents_say() {
    over_seeds("agent_reply", 300, agent_reply::run);
}
