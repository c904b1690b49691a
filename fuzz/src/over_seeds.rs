//! Helper for the crates' tests: runs a fuzz target over its seeds, their prefixes and small
//! mutations.

use std::fs;
use std::path::Path;

/// `target` also names the folder of its seeds. Each seed is truncated and mutated at up to `positions` offsets.
pub(crate) fn over_seeds(target: &str, positions: usize, run: fn(&[u8])) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds").join(target);
    let seeds =
        fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut number = 0;
    for seed in seeds {
        let bytes = fs::read(seed.unwrap().path()).unwrap();
        run(&bytes);
        for at in (0..bytes.len()).step_by(bytes.len().div_ceil(positions).max(1)) {
            run(&bytes[..at]);
            for value in [0x00, 0x01, 0x20, 0x7f, 0x80, 0xff] {
                let mut changed = bytes.clone();
                changed[at] = value;
                run(&changed);
            }
        }
        number += 1;
    }
    assert!(number >= 3, "only {number} seeds found");
}
