//! Journals of format version 1 are read completely.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use standfast_status::journal::{Excerpt, Journal, Wanted};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/format-1").join(name)
}

#[test]
fn every_entry_is_read_with_all_its_fields() {
    for (role, events, inputs) in [("failover", 15, 10), ("balancer", 12, 0), ("proxy", 6, 0)] {
        let path = fixture(&format!("state/{role}.journal"));
        let journal = Journal::open(&path).unwrap();
        let numbers = journal.entries.iter().filter(|it| it.event().is_some()).map(|it| it.number);
        assert!(numbers.eq(1..=events), "{role}");
        assert_eq!((journal.entries.len() as u64, journal.unreadable), (events + inputs, 0));
        for (entry, line) in journal.entries.iter().zip(read_to_string(&path).unwrap().lines()) {
            assert_eq!(json!(entry), serde_json::from_str::<Value>(line).unwrap());
        }
    }
}

#[test]
fn the_output_of_the_check_script_is_read_but_not_published() {
    let script = read_to_string(fixture("configuration/check.sh")).unwrap();
    let output = script.split('"').nth(1).unwrap();
    let path = fixture("state/failover.journal");
    assert!(json!(Journal::open(&path).unwrap().entries).to_string().contains(output));
    let published = Excerpt::read(&[path], &Wanted::default()).entries;
    assert_eq!(published.len(), 15);
    assert!(!json!(published).to_string().contains(output));
}
