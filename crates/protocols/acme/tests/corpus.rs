//! Runs the fuzz target `acme` over its seeds.

// The fuzz crate imports this crate as `acme`.
extern crate standfast_acme as acme;

#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/acme.rs"]
mod target;

use over_seeds::over_seeds;

#[test]
fn every_order_ends_without_a_panic() {
    over_seeds("acme", 50, target::run);
}
