//! Checks the invariants of the targets in `fuzz/src` for valid and hostile HTTP/2 and HTTP/3 frames, split at any
//! byte.

use std::path::Path;

use proptest::prelude::*;
use proptest::sample::Index;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/http2.rs"]
mod http2;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/http2_server.rs"]
mod http2_server;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/http3.rs"]
mod http3;

use crate::portions;

type Target = (&'static str, fn(&[u8]));

/// The folder in `fuzz/seeds` and the function of each fuzz target.
const TARGETS: [Target; 3] =
    [("http2", http2::run), ("http2_server", http2_server::run), ("http3", http3::run)];

fn seeds(target: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds").join(target);
    let files = std::fs::read_dir(folder).expect("seeds");
    files.map(|entry| std::fs::read(entry.expect("a seed").path()).expect("a file")).collect()
}

#[test]
fn seeds_pass_with_every_split() {
    for (target, run) in TARGETS {
        let seeds = seeds(target);
        assert!(seeds.len() >= 5);
        for mut data in seeds {
            for portion in 0..40 {
                data[0] = portion;
                run(&data);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Concatenates seeds on one connection or stream, and mutates some bytes.
    #[test]
    fn mutated_seeds_pass(
        which in prop::collection::vec(0..1000_usize, 1..4),
        changes in prop::collection::vec((any::<Index>(), any::<u8>()), 0..5),
        portions: [u8; 2],
    ) {
        for (target, run) in TARGETS {
            let seeds = seeds(target);
            let parts = which.iter().flat_map(|at| &seeds[at % seeds.len()][2..]).copied();
            let mut data: Vec<u8> = portions.into_iter().chain(parts).collect();
            for (at, byte) in &changes {
                let at = at.index(data.len());
                data[at] = *byte;
            }
            run(&data);
        }
    }
}
