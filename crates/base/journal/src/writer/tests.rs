//! Tests of journals across restarts, with real disks and clocks.

use std::fs;
use std::path::Path;

use super::*;
use crate::paths::older;
use crate::reader::{Contents, FILE_SIZE};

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

/// A process writes these and ends; planned, if the last one says so.
fn life(path: &Path, boot: &str, kinds: &[&str]) {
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
fn numbers_go_on_and_an_end_without_a_stop_is_told() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new/failover.journal");
    life(&path, "first", &["started", STOPPED]);
    life(&path, "first", &["started"]);
    // The power fails in the middle of a line.
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 9]).unwrap();
    life(&path, "second", &["started"]);
    let wanted = [(1, "started"), (2, STOPPED), (3, "started")];
    let of = |list: &[(u64, &str)]| {
        list.iter().map(|(n, it)| (*n, (*it).to_owned())).collect::<Vec<_>>()
    };
    assert_eq!(events(&path), of(&wanted), "nothing was cut off before the torn line");
    life(&path, "third", &[]);
    let last = Contents::open(&path).unwrap().entries.pop().unwrap();
    let event = last.event().unwrap();
    assert_eq!((last.number, event.kind.as_str()), (4, "cut-off"));
    assert!(event.message.contains("the machine went down"), "{event:?}");
}

#[test]
fn what_a_killed_process_did_not_write_is_written_by_the_next_one() {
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
fn a_full_file_becomes_the_older_one() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("failover.journal");
    let mut keeper = FileWriter::new(path.clone());
    let line = vec![b'x'; 1 << 20].into_iter().chain([b'\n']).collect::<Vec<u8>>();
    let news: Vec<bool> =
        (0..12).map(|_| keeper.write(&mut line.clone(), Instant::now())).collect();
    assert_eq!(news.iter().filter(|it| **it).count(), 3, "{news:?}");
    for path in [&path, &older(&path)] {
        let size = fs::metadata(path).unwrap().len();
        assert!((1..=FILE_SIZE).contains(&size), "{size}");
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
}

#[test]
fn what_cannot_be_written_waits_for_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("state");
    let path = place.join("failover.journal");
    // A file is where the directory should be.
    fs::write(&place, "").unwrap();
    let (mut keeper, now) = (FileWriter::new(path.clone()), Instant::now());
    let mut text = b"first\n".to_vec();
    assert!(!keeper.write(&mut text, now));
    let pause = keeper.retry_in(now).unwrap();
    text.extend(b"second\n");
    keeper.write(&mut text, now);
    assert_eq!(text, b"first\nsecond\n");
    fs::remove_file(&place).unwrap();
    assert!(keeper.write(&mut text, now + pause), "lines may be missing");
    assert_eq!((text.len(), keeper.retry_in(now)), (0, None));
    assert_eq!(fs::read(&path).unwrap(), b"first\nsecond\n");
    // Somebody removes the file.
    fs::remove_file(&path).unwrap();
    assert!(keeper.write(&mut b"third\n".to_vec(), now + pause));
    assert_eq!(fs::read(&path).unwrap(), b"third\n");
}

#[test]
fn a_disk_that_stays_full_costs_old_lines_only() {
    let (mut keeper, now) = (FileWriter::new("/proc/nowhere/x.journal".into()), Instant::now());
    let mut text = Vec::new();
    for n in 0..200_000 {
        text.extend(format!("line {n}\n").bytes());
        keeper.write(&mut text, now);
    }
    let text = String::from_utf8(text).unwrap();
    assert!(text.len() <= 1 << 20 && text.ends_with("line 199999\n"));
    assert!(text.starts_with("line 1"), "whole lines: {}", &text[..20]);
}

#[test]
fn floods_leave_room_for_what_matters() {
    let mut limits = Limits::default();
    let up = |secs: u64| Timestamp::from_micros(secs * 1_000_000);
    let detail = record("lower-priority", "forcing new election");
    let admitted = |left_out, repeated| Admission::Admitted { left_out, repeated };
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
    // A day of it takes half of a file.
    let day = written(10_000, 874_000) as u64;
    assert!((4300..4340).contains(&day) && 2 * day * 300 < FILE_SIZE * 7 / 10, "{day}");
    let other = record("reloaded", "x");
    let many = (0..5000).filter(|_| limits.admit(&other, up(90_000), 0) != Admission::Refused);
    assert_eq!(many.count(), 1000, "also of others only so many in a minute");
    let transition = limits.admit(&record("transition", "x"), up(90_000), 2);
    assert!(matches!(transition, Admission::Admitted { left_out: 4002.., repeated: 0 }));
    assert_eq!(limits.admit(&other, up(90_060), 0), admitted(0, 0));
}

#[test]
fn events_of_nodes_with_one_name_have_their_own_ids() {
    let directory = tempfile::tempdir().unwrap();
    let origin = origin(&directory.path().join("failover.journal"), "b", true);
    let writer = Writer::new(origin, Arc::default(), Arc::default());
    let id = |micros| {
        let record = Record { time: Timestamp::from_micros(micros), ..record("transition", "x") };
        let what = What::Event(record);
        let entry = writer.entry(4, Timestamp::default(), Routers::default(), 0, what);
        writer.delivery.request(&entry).unwrap().id
    };
    assert_eq!(id(1), id(1));
    assert_ne!(id(1), id(2));
}

#[test]
fn without_webhooks_nothing_is_kept_for_them() {
    let directory = tempfile::tempdir().unwrap();
    let progress = directory.path().join("failover.webhooks");
    fs::write(&progress, "{\"0123456789abcdef\":7}").unwrap();
    let origin = origin(&directory.path().join("failover.journal"), "b", true);
    let mut writer = Writer::new(origin, Arc::default(), Arc::default());
    writer.take(Item::Webhooks(Box::new(|| Ok(None))));
    assert!(!progress.exists());
}

#[test]
fn a_backend_is_up_only_after_it_was_down_in_whichever_process() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("proxy.journal");
    let (down, up) = ("backend-down", "backend-up");
    for kinds in [[up, down], [up, up], [up, up]] {
        let origin = Origin { role: PROXY.into(), ..origin(&path, "b", false) };
        let mut writer = Writer::new(origin, Arc::default(), Arc::default());
        for kind in kinds {
            let record = Record { subject: Some("app".into()), ..record(kind, kind) };
            writer.take(Item::Event(Box::new((record, Timestamp::default(), Routers::default()))));
        }
        writer.flush();
    }
    assert_eq!(events(&path), [(1, down.to_owned()), (2, up.to_owned())]);
}

#[test]
fn outages_are_read_only_for_a_backend_and_only_once() {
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
    life(&path, "b", &[STOPPED]);
    let unversioned = fs::read_to_string(&path).unwrap().replace("\"format\":1,", "");
    fs::write(&path, &unversioned).unwrap();
    life(&path, "b", &["started"]);
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.starts_with(&(unversioned + "{\"format\":1,\"number\":2,")), "{text}");
    assert_eq!(events(&path), [(1, STOPPED.to_owned()), (2, "started".to_owned())]);
}

#[test]
fn a_journal_of_a_later_format_version_is_neither_extended_nor_rotated() {
    // Both parts are full, and the last line is torn.
    let full = "x".repeat(FILE_SIZE as usize);
    let later = format!("{{\"format\":2}}\n{full}");
    for contents in [[&later, &full], [&full, &later]] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("failover.journal");
        let parts = [path.clone(), older(&path)];
        parts.iter().zip(contents).for_each(|(part, text)| fs::write(part, text).unwrap());
        let progress = path.with_extension("webhooks");
        fs::write(&progress, "{}").unwrap();
        let mut writer = Writer::new(origin(&path, "b", true), Arc::default(), Arc::default());
        writer.take(Item::Webhooks(Box::new(|| Ok(None))));
        writer.write(record("started", "x"), Timestamp::default(), Routers::default(), 0);
        writer.flush();
        assert!(
            parts.iter().zip(contents).all(|(it, text)| fs::read(it).unwrap() == text.as_bytes())
        );
        assert!(progress.exists());

        // The event has waited until the files are moved away.
        parts.iter().for_each(|part| fs::remove_file(part).unwrap());
        let now = Instant::now();
        let retry = now + writer.keeper.retry_in(now).unwrap();
        writer.keeper.write(&mut writer.text, retry);
        assert_eq!(events(&path), [(1, "started".to_owned())]);
    }
}
