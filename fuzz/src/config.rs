//! The `keepalived.conf` parser: nothing panics or hangs, every finding renders, loading is
//! deterministic, and the model survives serialisation.
//!
//! NUL bytes split the input into `keepalived.conf` and the files `1.conf`, `2.conf`, … that it may
//! include.

use std::path::Path;

use findings::files::MemoryFiles;
use findings::render;
use keepalived_conf::checks::{NoEnvironment, check};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::tree::Item;
use keepalived_conf::{Options, passing};

/// Rendering thousands of findings from a `~SEQ` takes seconds, which slows the fuzzer down.
const MAX_FINDINGS: usize = 30;
/// Checking thousands of generated lines is slow too, and covers no new code.
const MAX_ITEMS: usize = 1000;

/// Loads, lowers and checks the input, renders the findings, and serialises the model. Returns `false` if the input
/// exceeds these limits.
pub fn run(data: &[u8]) -> bool {
    let path = Path::new("/keepalived.conf");
    let mut files = MemoryFiles::new();
    for (index, text) in data.split(|&byte| byte == 0).take(4).enumerate() {
        files = match index {
            0 => files.with(path, text),
            _ => files.with(format!("/{index}.conf"), text),
        };
    }
    let options = Options { config_id: "one".to_owned(), all_checks: false, seed: 1 };
    let loaded = keepalived_conf::load(&files, path, &options);
    if loaded.diagnostics.len() > MAX_FINDINGS || count(&loaded.tree.items) > MAX_ITEMS {
        return false;
    }

    let lowered = lower(&loaded.tree, &BuiltinNames);

    let mut findings = loaded.diagnostics.clone();
    findings.extend(lowered.diagnostics.iter().cloned());
    findings.extend(check(&loaded.tree, &lowered.model, &loaded.sources, &NoEnvironment));
    findings.truncate(2 * MAX_FINDINGS);
    render::sort(&mut findings, &loaded.sources);
    for finding in &findings {
        let shown = render::text(finding, &loaded.sources, render::Style::default());
        assert!(!shown.is_empty());
    }
    let _ = render::json(&findings, &loaded.sources);
    let _ = render::summary(&findings);

    let again = keepalived_conf::load(&files, path, &options);
    assert_eq!(format!("{:?}", again.tree), format!("{:?}", loaded.tree));
    assert_eq!(again.diagnostics.len(), loaded.diagnostics.len());
    let relowered = lower(&again.tree, &BuiltinNames);
    assert_eq!(format!("{:?}", relowered.model), format!("{:?}", lowered.model));

    let mut bytes = Vec::new();
    passing::encode(&relowered.model, passing::Share::Whole, &mut bytes).unwrap();
    assert_eq!(passing::decode(&bytes).unwrap(), relowered.model);
    // The decoder must also survive arbitrary bytes.
    let _ = passing::decode(data);
    true
}

fn count(items: &[Item]) -> usize {
    items.iter().map(|item| 1 + count(item.items())).sum()
}
