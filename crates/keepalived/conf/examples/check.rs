//! Checks files as `standfast check` does, without the host checks, and prints the elapsed time: `cargo run -p
//! standfast-keepalived-conf --example check FILE…`.

use std::path::PathBuf;
use std::time::Instant;

use findings::render::{self, Style};
use keepalived_conf::files::PlainFiles;
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::{Options, checks, load, verdict};

#[expect(clippy::disallowed_methods, reason = "the example measures time; the crate must not")]
fn main() {
    for path in std::env::args_os().skip(1).map(PathBuf::from) {
        let start = Instant::now();
        let loaded = load(&PlainFiles, &path, &Options::default());
        let loading = start.elapsed();
        let lowered = lower(&loaded.tree, &BuiltinNames);
        let lowering = start.elapsed() - loading;
        let mut found = loaded.diagnostics;
        found.extend(lowered.diagnostics);
        found.extend(checks::check(
            &loaded.tree,
            &lowered.model,
            &loaded.sources,
            &checks::NoEnvironment,
        ));
        let total = start.elapsed();
        render::sort(&mut found, &loaded.sources);
        for diagnostic in &found {
            println!("{}\n", render::text(diagnostic, &loaded.sources, Style::default()));
        }
        println!(
            "{}: {}; -t returns {}; read in {loading:?}, understood in {lowering:?}, all in {total:?}",
            path.display(),
            render::summary(&found),
            verdict::exit_status(&found)
        );
    }
}
