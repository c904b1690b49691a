//! Journals of format version 1 open whole.

use std::path::Path;

use standfast_status::journal::Journal;

#[test]
fn every_entry_is_read() {
    let state = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/format-1/state");
    for (role, events, inputs) in [("failover", 15, 10), ("balancer", 12, 0), ("proxy", 6, 0)] {
        let journal = Journal::open(&state.join(format!("{role}.journal"))).unwrap();
        let numbers = journal.entries.iter().filter(|it| it.event().is_some()).map(|it| it.number);
        assert!(numbers.eq(1..=events), "{role}");
        assert_eq!((journal.entries.len() as u64, journal.unreadable), (events + inputs, 0));
    }
}
