//! Journal files left by a crash, another version or another node: nothing panics, records
//! round-trip, and recordings can be replayed.

use std::collections::BTreeSet;

use diagnose::timeline::{EventFilter, Timeline};
use journal::Contents;

pub fn run(data: &[u8]) {
    // The only possible error is a later format version.
    let Ok(journal) = Contents::read(data) else { return };
    let mut again = Vec::new();
    for entry in &journal.entries {
        again.extend(serde_json::to_vec(entry).expect("an entry is JSON"));
        again.push(b'\n');
    }
    let read = Contents::read(&again[..]).expect("it has the current version");
    assert_eq!((read.entries.len(), read.unreadable), (journal.entries.len(), 0));

    let names: BTreeSet<&str> = journal.entries.iter().map(|entry| &*entry.node).collect();
    let all = EventFilter { details: true, ..EventFilter::default() };
    let timeline = Timeline::of(journal.entries.clone(), &all);
    assert_eq!(timeline.nodes.len(), names.len());
    for choice in [
        all,
        EventFilter::default(),
        EventFilter { name: Some("a".to_owned()), ..EventFilter::default() },
    ] {
        let timeline = Timeline::of(journal.entries.clone(), &choice);
        assert!(timeline.incidents.iter().all(|incident| !incident.events.is_empty()));
        let _ = timeline.text(&|time| time.micros.to_string());
    }
    let steps = journal.entries.into_iter().filter_map(|entry| match entry.what {
        control::journal::EntryContent::Input(step) => Some(*step),
        control::journal::EntryContent::Event(_) => None,
    });
    let _ = vrrp::replay(steps, 10_000);
}
