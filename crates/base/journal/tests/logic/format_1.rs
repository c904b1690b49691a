//! Journals of format version 1 are read completely.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use control::journal::ExcerptQuery;
use serde_json::{Map, Value, json};
use standfast_journal::{Contents, read_excerpt};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures").join(name)
}

#[test]
fn every_entry_is_read_with_all_its_fields() {
    for (role, events, inputs) in [
        ("format-1/state/failover", 15, 10),
        ("format-1/state/balancer", 12, 0),
        ("format-1/state/proxy", 6, 0),
        ("release-0.2.0/state/failover", 5, 4),
        ("release-0.2.0/state/proxy", 7, 0),
        ("release-0.2.0/state/overrides", 5, 0),
        ("release-0.2.0/state/apply", 2, 0),
    ] {
        let path = fixture(&format!("{role}.journal"));
        let journal = Contents::open(&path).unwrap();
        let numbers = journal.entries.iter().filter(|it| it.event().is_some()).map(|it| it.number);
        assert!(numbers.eq(1..=events), "{role}");
        assert_eq!((journal.entries.len() as u64, journal.unreadable), (events + inputs, 0));
        for (entry, line) in journal.entries.iter().zip(read_to_string(&path).unwrap().lines()) {
            let mut stored: Map<String, Value> = serde_json::from_str(line).unwrap();
            stored.remove("format");
            assert_eq!(json!(entry), json!(stored));
        }
    }
}

#[test]
fn the_output_of_the_check_script_is_read_but_not_published() {
    let script = read_to_string(fixture("format-1/configuration/check.sh")).unwrap();
    let output = script.split('"').nth(1).unwrap();
    let path = fixture("format-1/state/failover.journal");
    assert!(json!(Contents::open(&path).unwrap().entries).to_string().contains(output));
    let published = read_excerpt(&[path], &ExcerptQuery::default()).entries;
    assert_eq!(published.len(), 15);
    assert!(!json!(published).to_string().contains(output));
}
