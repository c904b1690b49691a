//! Runs the `peers` fuzz target over its seeds.

#[path = "../../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/portions.rs"]
mod portions;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/peers.rs"]
mod session;

use over_seeds::over_seeds;

#[test]
fn peers_seeds_pass() {
    over_seeds("peers", 300, session::run);
}
