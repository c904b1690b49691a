//! Runs the fuzz target `journal` over its seeds.

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/journal.rs"]
mod journal;
#[path = "../../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

use over_seeds::over_seeds;

#[test]
fn journals() {
    over_seeds("journal", 300, journal::run);
}
