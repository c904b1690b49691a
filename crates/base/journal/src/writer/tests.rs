//! Tests of journals across restarts, with real disks and clocks.

use std::fs;
use std::path::Path;

use super::*;
use crate::paths::rotated_path;
use crate::reader::{Contents, MAX_FILE_SIZE};

fn origin(path: &Path, boot: &str, is_first: bool) -> Origin {
    Origin {
        path: path.to_owned(),
        node: "lb1".into(),
        role: "failover".into(),
        boot: boot.into(),
        is_first,
        earlier: Vec::new(),
    }
}

fn record(kind: &str, message: &str) -> Record {
    event(Timestamp::now(), Severity::Info, kind, message.to_owned())
}

/// Simulates a process that writes these events and exits. The exit is planned if the last one is `STOPPED`.
fn run_process(path: &Path, boot: &str, kinds: &[&str]) {
    let journal = Journal::start(origin(path, boot, true));
    for kind in kinds {
        let up = Timestamp::from_micros(7);
        let (record, routers) = (record(kind, kind), Routers::default());
        journal.put(Item::Event(Box::new((record, up, routers))));
    }
    journal.end();
}

fn events(path: &Path) -> Vec<(u64, String)> {
    let entries = Contents::open(path).unwrap().entries.into_iter();
    entries
        .map(|it| (it.number, it.event().map_or_else(String::new, |it| it.kind.clone())))
        .collect()
}

#[test]
fn numbering_continues_and_unclean_exit_is_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new/failover.journal");
    run_process(&path, "first", &["started", STOPPED]);
    run_process(&path, "first", &["started"]);
    // The power fails in the middle of a line.
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 9]).unwrap();
    run_process(&path, "second", &["started"]);
    let wanted = [(1, "started"), (2, STOPPED), (3, "started")];
    let of = |list: &[(u64, &str)]| {
        list.iter().map(|(n, it)| (*n, (*it).to_owned())).collect::<Vec<_>>()
    };
    assert_eq!(events(&path), of(&wanted), "the last complete event is a planned stop");
    run_process(&path, "third", &[]);
    let last = Contents::open(&path).unwrap().entries.pop().unwrap();
    let event = last.event().unwrap();
    assert_eq!((last.number, event.kind.as_str()), (4, "cut-off"));
    assert!(event.message.contains("the machine went down"), "{event:?}");
}

#[test]
fn next_process_writes_records_that_a_killed_one_lost() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("failover.journal");
    let numbered = |seq, kind: &str| Record { seq, ..record(kind, kind) };
    let journal = Journal::start(origin(&path, "b", true));
    let (up, routers) = (Timestamp::from_micros(7), Routers::default());
    journal.put(Item::Event(Box::new((numbered(5, "started"), up, routers))));
    journal.end();
    let earlier = vec![numbered(5, "started"), numbered(6, "transition")];
    Journal::start(Origin { earlier, ..origin(&path, "b", false) }).end();
    assert_eq!(events(&path), [(1, "started".to_owned()), (2, "transition".to_owned())]);
}

#[test]
fn full_file_is_rotated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("failover.journal");
    let mut file = FileWriter::new(path.clone());
    let line = vec![b'x'; 1 << 20].into_iter().chain([b'\n']).collect::<Vec<u8>>();
    let rotations: Vec<bool> =
        (0..12).map(|_| file.write(&mut line.clone(), Instant::now())).collect();
    assert_eq!(rotations.iter().filter(|it| **it).count(), 3, "{rotations:?}");
    for path in [&path, &rotated_path(&path)] {
        let size = fs::metadata(path).unwrap().len();
        assert!((1..=MAX_FILE_SIZE).contains(&size), "{size}");
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
}

#[test]
fn unwritten_lines_are_kept_and_retried() {
    let directory = tempfile::tempdir().unwrap();
    let state_directory = directory.path().join("state");
    let path = state_directory.join("failover.journal");
    // A file blocks the path of the directory.
    fs::write(&state_directory, "").unwrap();
    let (mut file, now) = (FileWriter::new(path.clone()), Instant::now());
    let mut text = b"first\n".to_vec();
    assert!(!file.write(&mut text, now));
    let pause = file.retry_in(now).unwrap();
    text.extend(b"second\n");
    file.write(&mut text, now);
    assert_eq!(text, b"first\nsecond\n");
    fs::remove_file(&state_directory).unwrap();
    assert!(file.write(&mut text, now + pause), "lines may be missing");
    assert_eq!((text.len(), file.retry_in(now)), (0, None));
    assert_eq!(fs::read(&path).unwrap(), b"first\nsecond\n");
    // The file is removed.
    fs::remove_file(&path).unwrap();
    assert!(file.write(&mut b"third\n".to_vec(), now + pause));
    assert_eq!(fs::read(&path).unwrap(), b"third\n");
}

#[test]
fn persistent_write_failure_drops_only_the_oldest_lines() {
    let (mut file, now) = (FileWriter::new("/proc/nowhere/x.journal".into()), Instant::now());
    let mut text = Vec::new();
    for n in 0..200_000 {
        text.extend(format!("line {n}\n").bytes());
        file.write(&mut text, now);
    }
    let text = String::from_utf8(text).unwrap();
    assert!(text.len() <= 1 << 20 && text.ends_with("line 199999\n"));
    assert!(text.starts_with("line 1"), "whole lines: {}", &text[..20]);
}

#[test]
fn floods_are_rate_limited_except_transitions() {
    let mut limits = Limits::default();
    let up = |secs: u64| Timestamp::from_micros(secs * 1_000_000);
    let detail = record("lower-priority", "forcing new election");
    let admitted = |dropped, repeated| Admission::Admitted { dropped, repeated };
    assert_eq!(limits.admit(&detail, up(1), 0), admitted(0, 0));
    for second in 2..600 {
        assert_eq!(limits.admit(&detail, up(second), 0), Admission::Refused);
    }
    assert_eq!(limits.admit(&detail, up(601), 0), admitted(0, 598));
    let server = record("server-down", "x");
    let mut written = |from: u64, to: u64| {
        let at = |tenth: &u64| Timestamp::from_micros(tenth * 100_000);
        (from..to).filter(|it| limits.admit(&server, at(it), 0) != Admission::Refused).count()
    };
    assert_eq!(written(7000, 7800), 800);
    assert!((5..20).contains(&written(7800, 10_000)));
    // A day of flapping fills half a file.
    let day = written(10_000, 874_000) as u64;
    assert!((4300..4340).contains(&day) && 2 * day * 300 < MAX_FILE_SIZE * 7 / 10, "{day}");
    let other = record("reloaded", "x");
    let many = (0..5000).filter(|_| limits.admit(&other, up(90_000), 0) != Admission::Refused);
    assert_eq!(many.count(), 1000, "other events are limited per minute");
    let transition = limits.admit(&record("transition", "x"), up(90_000), 2);
    assert!(matches!(transition, Admission::Admitted { dropped: 4002.., repeated: 0 }));
    assert_eq!(limits.admit(&other, up(90_060), 0), admitted(0, 0));
}

#[test]
fn nodes_with_the_same_name_get_distinct_event_ids() {
    let directory = tempfile::tempdir().unwrap();
    let origin = origin(&directory.path().join("failover.journal"), "b", true);
    let writer = Writer::new(origin, Arc::default(), Arc::default());
    let id = |micros| {
        let record = Record { time: Timestamp::from_micros(micros), ..record("transition", "x") };
        let what = EntryContent::Event(record);
        let entry = writer.entry(4, Timestamp::default(), Routers::default(), 0, what);
        writer.delivery.request(&entry).unwrap().id
    };
    assert_eq!(id(1), id(1));
    assert_ne!(id(1), id(2));
}

#[test]
fn progress_file_is_removed_without_webhooks() {
    let directory = tempfile::tempdir().unwrap();
    let progress = directory.path().join("failover.webhooks");
    fs::write(&progress, "{\"0123456789abcdef\":7}").unwrap();
    let origin = origin(&directory.path().join("failover.journal"), "b", true);
    let mut writer = Writer::new(origin, Arc::default(), Arc::default());
    writer.handle(Item::Webhooks(Box::new(|| Ok(None))));
    assert!(!progress.exists());
}

#[test]
fn backend_up_is_written_only_after_backend_down_of_any_process() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("proxy.journal");
    let (down, up) = ("backend-down", "backend-up");
    for kinds in [[up, down], [up, up], [up, up]] {
        let origin = Origin { role: PROXY.into(), ..origin(&path, "b", false) };
        let mut writer = Writer::new(origin, Arc::default(), Arc::default());
        for kind in kinds {
            let record = Record { subject: Some("app".into()), ..record(kind, kind) };
            writer.handle(Item::Event(Box::new((
                record,
                Timestamp::default(),
                Routers::default(),
            ))));
        }
        writer.flush();
    }
    assert_eq!(events(&path), [(1, down.to_owned()), (2, up.to_owned())]);
}

#[test]
fn outages_are_read_once_and_only_for_backend_events() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("proxy.journal");
    let of_app = |kind: &str| Record { subject: Some("app".into()), ..record(kind, kind) };
    let mut outages = Outages::default();
    outages.written_up_to(1);
    // Reading now would find nothing.
    assert!(outages.admit(&of_app("server-up"), &path));
    let mut other = Writer::new(origin(&path, "b", false), Arc::default(), Arc::default());
    other.write(of_app("backend-down"), Timestamp::default(), Routers::default(), 0);
    other.flush();
    assert!(outages.admit(&of_app("backend-up"), &path));
    // Reading now would find the outage again.
    outages.written_up_to(1);
    assert!(!outages.admit(&of_app("backend-up"), &path));
}

#[test]
fn lines_with_a_format_version_follow_those_without() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("failover.journal");
    run_process(&path, "b", &[STOPPED]);
    let unversioned = fs::read_to_string(&path).unwrap().replace("\"format\":1,", "");
    fs::write(&path, &unversioned).unwrap();
    run_process(&path, "b", &["started"]);
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.starts_with(&(unversioned + "{\"format\":1,\"number\":2,")), "{text}");
    assert_eq!(events(&path), [(1, STOPPED.to_owned()), (2, "started".to_owned())]);
}

#[test]
fn a_journal_of_a_later_format_version_is_neither_extended_nor_rotated() {
    // Both files are full, and the last line is truncated.
    let full = "x".repeat(MAX_FILE_SIZE as usize);
    let later = format!("{{\"format\":2}}\n{full}");
    for contents in [[&later, &full], [&full, &later]] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("failover.journal");
        let parts = [path.clone(), rotated_path(&path)];
        parts.iter().zip(contents).for_each(|(part, text)| fs::write(part, text).unwrap());
        let progress = path.with_extension("webhooks");
        fs::write(&progress, "{}").unwrap();
        let mut writer = Writer::new(origin(&path, "b", true), Arc::default(), Arc::default());
        writer.handle(Item::Webhooks(Box::new(|| Ok(None))));
        writer.write(record("started", "x"), Timestamp::default(), Routers::default(), 0);
        writer.flush();
        assert!(
            parts.iter().zip(contents).all(|(it, text)| fs::read(it).unwrap() == text.as_bytes())
        );
        assert!(progress.exists());

        // The event is written once the files are removed.
        parts.iter().for_each(|part| fs::remove_file(part).unwrap());
        let now = Instant::now();
        let retry = now + writer.file.retry_in(now).unwrap();
        writer.file.write(&mut writer.text, retry);
        assert_eq!(events(&path), [(1, "started".to_owned())]);
    }
}
