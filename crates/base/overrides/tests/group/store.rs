//! The file of a node.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use control::overrides::Action;
use standfast_overrides::Store;
use standfast_overrides::set::describe;

use crate::support::{DRAIN, record};

fn store(directory: &Path) -> Store {
    Store::new(directory.join("state/overrides.json"), directory.join("api.sock"))
}

#[test]
fn concurrent_writers_lose_no_record() {
    let directory = tempfile::tempdir().unwrap();
    let store = &store(directory.path());
    assert_eq!(store.list().unwrap(), []);
    std::thread::scope(|scope| {
        for n in 0..8 {
            scope.spawn(move || store.add(&[record(DRAIN, &format!("app/{n}"))]).unwrap());
        }
    });
    assert_eq!(store.list().unwrap().len(), 8);
    assert_eq!(store.path().metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn damaged_or_newer_file_is_reported_and_kept() {
    let directory = tempfile::tempdir().unwrap();
    let store = store(directory.path());
    store.add(&[record(DRAIN, "app/1")]).unwrap();
    let good = std::fs::read_to_string(store.path()).unwrap();
    for (text, expected) in [
        (good[..good.len() / 2].to_owned(), "is damaged"),
        (String::new(), "is damaged"),
        (good.replace("\"format\":1", "\"format\":2"), "format version 2 is newer"),
    ] {
        std::fs::write(store.path(), &text).unwrap();
        for error in [store.list().unwrap_err(), store.add(&[record(DRAIN, "app/2")]).unwrap_err()]
        {
            let message = error.to_string();
            assert!(message.contains(expected) && message.contains("overrides.json"), "{message}");
        }
        assert_eq!(std::fs::read_to_string(store.path()).unwrap(), text);
    }
}

#[test]
fn a_step_of_the_clock_keeps_the_remaining_time() {
    let directory = tempfile::tempdir().unwrap();
    let store = store(directory.path());
    let until = control::Timestamp::from_micros(standfast_overrides::now().micros + 600_000_000);
    store
        .add(&[control::overrides::Override { until: Some(until), ..record(DRAIN, "app/1") }])
        .unwrap();
    // As if the clock had been an hour behind when the file was written.
    let mut file: serde_json::Value =
        serde_json::from_slice(&std::fs::read(store.path()).unwrap()).unwrap();
    file["booted"] = (file["booted"].as_f64().unwrap() - 3600.0).into();
    std::fs::write(store.path(), file.to_string()).unwrap();
    assert_eq!(until.until(store.list().unwrap()[0].until.unwrap()).round(), 3600.0);
}

#[test]
fn the_store_of_release_0_2_0_is_read() {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/release-0.2.0");
    let set = store(Path::new(fixture)).read().unwrap();
    let mut list: Vec<_> = set.records().collect();
    list.sort_by_key(|it| it.at);
    let found = list.iter().map(|it| (describe(it), it.node.as_str(), it.local));
    let expected = [
        ("weight 5 for db/a", "lb1", false),
        ("drain db/b", "lb2", false),
        ("disable db/c", "lb1", true),
        ("enable db/d", "lb1", false),
    ];
    let expected = expected.map(|(text, node, local)| (text.to_owned(), node, local));
    assert_eq!(found.collect::<Vec<_>>(), expected);
    let Action::Drain { deadline: Some(deadline) } = list[1].action else { panic!("{list:?}") };
    assert_eq!(list[1].at.until(deadline).round(), 3600.0);
}

#[test]
fn format_1_is_read() {
    let fixture =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/overrides-1/overrides.json");
    let list = Store::new(fixture.into(), "api.sock".into()).list().unwrap();
    let list: Vec<_> = list.iter().map(|it| (describe(it), it.local)).collect();
    let expected = [
        ("drain 198.51.100.21", false),
        ("enable app/web1", false),
        ("weight 5 for all of [198.51.100.100]:tcp:80", false),
        ("disable app/web2", true),
    ];
    assert_eq!(list, expected.map(|(text, local)| (text.to_owned(), local)));
}
