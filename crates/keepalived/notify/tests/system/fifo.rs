//! Notify FIFOs with real pipes, and readers that are slow, late, absent or crash.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use standfast_notify::event::{FifoEvent, Notification, NotifyKind, Outcome, Report};
use standfast_notify::settings::{FifoConfig, ScriptCommand, WorkerConfig};

use crate::support::{
    CLEAN, Harness, WAIT_LIMIT, await_true, entered, instance, is_alive, read, shell,
};

fn with_fifos(fifos: Vec<FifoConfig>) -> WorkerConfig {
    let mut config = WorkerConfig::default();
    config.channels.fifos = fifos;
    config
}

fn event(n: usize) -> Notification {
    entered(&instance(&n.to_string()), NotifyKind::Master, Vec::new())
}

fn fifo_event(harness: &Harness) -> FifoEvent {
    harness.pick(|report| match report {
        Report::Fifo { event, .. } => Some(event.clone()),
        _ => None,
    })
}

/// A reader that waits for the FIFO, but not for a writer.
fn open_reader(path: &Path) -> BufReader<std::fs::File> {
    await_true("the FIFO exists", || path.exists());
    let file =
        OpenOptions::new().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path).unwrap();
    nix::fcntl::fcntl(&file, nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::empty())).unwrap();
    BufReader::new(file)
}

fn lines(reader: &mut impl BufRead) -> Vec<String> {
    reader.lines().map(Result::unwrap).collect()
}

fn expected(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(|n| format!("INSTANCE \"{n}\" MASTER 100")).collect()
}

#[test]
fn fifo_is_created_with_its_mode_and_removed_at_the_stop() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let mut config = FifoConfig::new(&path);
    config.mode = 0o620;
    let own = nix::unistd::geteuid().as_raw();
    config.owner = Some((own, nix::unistd::getegid().as_raw()));
    let harness = Harness::start(with_fifos(vec![config]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    let metadata = std::fs::symlink_metadata(&path).unwrap();
    assert!(metadata.file_type().is_fifo());
    assert_eq!(metadata.permissions().mode() & 0o777, 0o620);
    assert_eq!(metadata.uid(), own);
    // A reload changes both. Only root can change the owner.
    let other = if own == 0 { 65_534 } else { own };
    let owner = Some((other, metadata.gid()));
    let config = FifoConfig { mode: 0o640, owner, ..FifoConfig::new(&path) };
    let access = || std::fs::metadata(&path).map(|it| (it.mode() & 0o777, it.uid())).unwrap();
    harness.worker.reload(with_fifos(vec![config]));
    await_true("the FIFO has the new mode and owner", || access() == (0o640, other));
    harness.worker.reload(with_fifos(vec![FifoConfig::new(&path)]));
    await_true("the FIFO has our owner again", || access() == (0o600, own));
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert!(!path.exists());
}

#[test]
fn existing_fifo_is_kept_unless_an_earlier_run_created_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::from_bits_truncate(0o640)).unwrap();
    let harness = Harness::start(with_fifos(vec![FifoConfig::new(&path)]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: false });
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert!(path.exists());
    let config = FifoConfig { ours: true, ..FifoConfig::new(&path) };
    let harness = Harness::start(with_fifos(vec![config]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: false });
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert!(!path.exists());
}

#[test]
fn links_and_other_files_are_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("target");
    let link = dir.path().join("link");
    let file = dir.path().join("file");
    std::os::unix::fs::symlink(&target, &link).unwrap();
    std::fs::write(&file, "precious").unwrap();
    let configs = vec![FifoConfig::new(&link), FifoConfig::new(&file)];
    let harness = Harness::start(with_fifos(configs));
    for _ in 0..2 {
        let event = fifo_event(&harness);
        assert!(matches!(event, FifoEvent::CannotOpen(_)), "{event:?}");
    }
    harness.worker.notify(event(0));
    assert!(matches!(harness.stop(WAIT_LIMIT), Report::Stopped { unread_lines: 2, .. }));
    assert!(!target.exists() && link.is_symlink());
    assert_eq!(read(&file), "precious");
}

/// Far more than a pipe holds. The reader starts only after all lines were sent.
#[test]
fn ten_thousand_lines_for_a_late_reader_all_arrive_in_order() {
    const LINES: usize = 10_000;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let harness = Harness::start(with_fifos(vec![FifoConfig::new(&path)]));
    for n in 0..LINES {
        harness.worker.notify(event(n));
    }
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    assert_eq!(fifo_event(&harness), FifoEvent::Full);
    let mut reader = open_reader(&path);
    // The reader ends with the end of file, which comes when the worker has stopped.
    let reading = std::thread::spawn(move || lines(&mut reader));
    assert_eq!(fifo_event(&harness), FifoEvent::CaughtUp);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert_eq!(reading.join().unwrap(), expected(0..LINES));
}

#[test]
fn slow_reader_gets_every_line_before_the_stop_ends() {
    const LINES: usize = 5_000;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let out = dir.path().join("out");
    let mut config = FifoConfig::new(&path);
    // Slow to start and to read; exits at the end of file.
    config.reader = Some(shell(
        r#"sleep 0.2; while read -r line; do echo "$line" >> "$1"; done < "$2""#,
        [out.to_str().unwrap()],
    ));
    let harness = Harness::start(with_fifos(vec![config]));
    for n in 0..LINES {
        harness.worker.notify(event(n));
    }
    harness.worker.notify(entered(&instance("last"), NotifyKind::Stop, Vec::new()));
    assert_eq!(harness.stop(WAIT_LIMIT * 2), CLEAN);
    let text = read(&out);
    let got: Vec<&str> = text.lines().collect();
    assert_eq!(got.len(), LINES + 1);
    assert_eq!(got[..LINES], expected(0..LINES));
    assert_eq!(got[LINES], "INSTANCE \"last\" STOP 100");
}

/// Keepalived sends such a reader SIGTERM while its last lines are unread.
#[test]
fn endless_reader_gets_its_lines_before_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let out = dir.path().join("out");
    let mut config = FifoConfig::new(&path);
    config.reader = Some(shell(
        r#"trap 'echo TERM >> "$1"; exit 0' TERM
           exec 3<> "$2"
           while read -r line <&3; do echo "$line" >> "$1"; done"#,
        [out.to_str().unwrap()],
    ));
    let harness = Harness::start(with_fifos(vec![config]));
    for n in 0..100 {
        harness.worker.notify(event(n));
    }
    harness.worker.notify(entered(&instance("last"), NotifyKind::Stop, Vec::new()));
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    let mut all = expected(0..100);
    all.extend(["INSTANCE \"last\" STOP 100".to_owned(), "TERM".to_owned()]);
    assert_eq!(read(&out).lines().collect::<Vec<_>>(), all);
    assert!(!path.exists());
}

/// A foreign reader that needs more than a second in total, but keeps making progress.
#[test]
fn stop_waits_for_a_slow_foreign_reader() {
    const LINES: usize = 8_000;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let harness = Harness::start(with_fifos(vec![FifoConfig::new(&path)]));
    for n in 0..LINES {
        harness.worker.notify(event(n));
    }
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    let mut reader = open_reader(&path);
    let reading = std::thread::spawn(move || {
        let mut got = Vec::new();
        for line in reader.by_ref().lines() {
            got.push(line.unwrap());
            // This sleep simulates a slow reader; it does not wait for anything.
            if got.len() % 100 == 0 && got.len() < 5_000 {
                std::thread::sleep(Duration::from_millis(40));
            }
        }
        got
    });
    let started = Instant::now();
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert!(started.elapsed() > Duration::from_secs(1), "the reader was not slow enough");
    assert_eq!(reading.join().unwrap(), expected(0..LINES));
}

#[test]
fn hung_reader_does_not_delay_a_stop_beyond_its_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let out = dir.path().join("pid");
    let mut config = FifoConfig::new(&path);
    let hung = r#"trap '' TERM; echo $$ > "$1"; while :; do sleep 1; done"#;
    config.reader = Some(shell(hung, [out.to_str().unwrap()]));
    let harness = Harness::start(with_fifos(vec![config]));
    harness.worker.notify(event(0));
    await_true("the reader is running", || read(&out).ends_with('\n'));
    let last = harness.stop(Duration::from_millis(100));
    assert!(matches!(last, Report::Stopped { unread_lines: 1, .. }), "{last:?}");
    let pid: u32 = read(&out).trim().parse().unwrap();
    await_true("the reader has exited", || !is_alive(pid));
}

/// A second reader would steal parts of the first one's lines.
#[test]
fn a_reader_in_the_background_is_not_started_again() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let mut config = FifoConfig::new(dir.path().join("fifo"));
    config.reader = Some(shell(r#"cat "$2" >> "$1" &"#, [out.to_str().unwrap()]));
    let harness = Harness::start(with_fifos(vec![config]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    harness.worker.notify(event(0));
    await_true("the reader gets the line", || read(&out).ends_with('\n'));
    assert_eq!(harness.report_within(Duration::from_millis(300)), None);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

#[test]
fn failed_reader_with_a_child_does_not_count_as_daemonised() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = FifoConfig::new(dir.path().join("fifo"));
    let script = r#"while test -d "$1"; do sleep 0.1; done & exit 1"#;
    config.reader = Some(shell(script, [dir.path().to_str().unwrap()]));
    let harness = Harness::start(with_fifos(vec![config]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    assert!(matches!(fifo_event(&harness), FifoEvent::ReaderEnded { .. }));
}

#[test]
fn a_reader_that_dies_is_started_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let out = dir.path().join("out");
    let mut config = FifoConfig::new(&path);
    // Reads one line and exits.
    config.reader = Some(shell(
        r#"read -r line < "$2"; echo "$line" >> "$1"; exit 3"#,
        [out.to_str().unwrap()],
    ));
    let harness = Harness::start(with_fifos(vec![config]));
    harness.worker.notify(event(0));
    let ended = harness.pick(|report| match report {
        Report::Fifo { event: event @ FifoEvent::ReaderEnded { .. }, .. } => Some(event.clone()),
        _ => None,
    });
    assert_eq!(
        ended,
        FifoEvent::ReaderEnded { outcome: Outcome::Exited(3), restart_in: Duration::from_secs(1) }
    );
    harness.worker.notify(event(1));
    await_true("the second line arrives", || read(&out).lines().count() == 2);
    assert_eq!(read(&out).lines().collect::<Vec<_>>(), expected(0..2));
}

#[test]
fn reader_start_failure_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = FifoConfig::new(dir.path().join("fifo"));
    config.reader = Some(ScriptCommand::new("/nonexistent/reader"));
    let harness = Harness::start(with_fifos(vec![config]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    let event = fifo_event(&harness);
    assert!(
        matches!(event, FifoEvent::ReaderEnded { outcome: Outcome::NotStarted(_), .. }),
        "{event:?}"
    );
}

#[test]
fn lines_beyond_the_limit_are_dropped_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let mut config = FifoConfig::new(&path);
    config.queue = 50;
    let harness = Harness::start(with_fifos(vec![config]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    const LINES: usize = 20_000;
    for n in 0..LINES {
        harness.worker.notify(event(n));
    }
    assert_eq!(fifo_event(&harness), FifoEvent::Full);
    assert_eq!(fifo_event(&harness), FifoEvent::Dropped(1));
    let mut reader = open_reader(&path);
    let reading = std::thread::spawn(move || lines(&mut reader));
    let mut dropped = 1;
    let mut last = FifoEvent::Full;
    while !matches!(last, FifoEvent::Dropped(_)) {
        last = fifo_event(&harness);
        if let FifoEvent::Dropped(count) = last {
            dropped += usize::try_from(count).unwrap();
        }
    }
    harness.stop(WAIT_LIMIT);
    let got = reading.join().unwrap();
    assert!(got.len() + dropped <= LINES, "{} + {dropped}", got.len());
    assert!(dropped > 1 && got.len() >= 50);
}

#[test]
fn a_reload_keeps_an_unchanged_fifo_open_and_retires_a_removed_one() {
    let dir = tempfile::tempdir().unwrap();
    let (kept, gone) = (dir.path().join("kept"), dir.path().join("gone"));
    let out = dir.path().join("out");
    let mut config = FifoConfig::new(&kept);
    // Prints its pid, which would change with a restart.
    config.reader = Some(shell(
        r#"while read -r line; do echo "$$" >> "$1"; done < "$2""#,
        [out.to_str().unwrap()],
    ));
    let configs = vec![config.clone(), FifoConfig::new(&gone)];
    let harness = Harness::start(with_fifos(configs));
    harness.worker.notify(event(0));
    await_true("the first line arrives", || read(&out).lines().count() == 1);
    let before = std::fs::symlink_metadata(&kept).unwrap().ino();
    let mut foreign_reader = open_reader(&gone);
    harness.worker.reload(with_fifos(vec![config.clone()]));
    harness.worker.notify(event(1));
    await_true("the second line arrives", || read(&out).lines().count() == 2);
    assert_eq!(std::fs::symlink_metadata(&kept).unwrap().ino(), before);
    let text = read(&out);
    let pids: Vec<&str> = text.lines().collect();
    assert_eq!(pids[0], pids[1]);
    // The removed one was read to its end, closed and removed.
    assert_eq!(lines(&mut foreign_reader), expected([0]));
    await_true("the FIFO is removed", || !gone.exists());

    let old: u32 = pids[0].parse().unwrap();
    config.reader = Some(shell(
        r#"while read -r line; do echo "new" >> "$1"; done < "$2""#,
        [out.to_str().unwrap()],
    ));
    harness.worker.reload(with_fifos(vec![config]));
    await_true("the old reader is gone", || !is_alive(old));
    harness.worker.notify(event(2));
    await_true("the third line arrives", || read(&out).ends_with("new\n"));
    assert_eq!(std::fs::symlink_metadata(&kept).unwrap().ino(), before);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

#[test]
fn removed_fifo_is_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    let harness = Harness::start(with_fifos(vec![FifoConfig::new(&path)]));
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
    std::fs::remove_file(&path).unwrap();
    // The path is checked at most once per second, and only when there is a line to write.
    let mut lines = 0;
    await_true("the FIFO exists again", || {
        harness.worker.notify(event(lines));
        lines += 1;
        path.exists()
    });
    assert_eq!(fifo_event(&harness), FifoEvent::Opened { created: true });
}

#[test]
fn the_reader_of_a_removed_fifo_still_gets_lines() {
    for with_folder in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (folder, out) = (dir.path().join("run"), dir.path().join("out"));
        std::fs::create_dir(&folder).unwrap();
        let path = folder.join("fifo");
        let mut config = FifoConfig::new(&path);
        // This reader never sees the end of file.
        config.reader = Some(shell(r#"exec cat <> "$2" >> "$1""#, [out.to_str().unwrap()]));
        let harness = Harness::start(with_fifos(vec![config]));
        await_true("the reader has the FIFO", || out.exists());
        std::fs::remove_file(&path).unwrap();
        if with_folder {
            std::fs::remove_dir(&folder).unwrap();
        }
        // The path is checked at most once per second.
        std::thread::sleep(Duration::from_millis(1100));
        harness.worker.notify(event(1));
        await_true("the line arrives", || read(&out).contains("MASTER"));
        assert_eq!(path.exists(), !with_folder);
        let _ = harness.stop(WAIT_LIMIT);
    }
}

#[test]
fn stop_does_not_wait_for_a_reader_that_keeps_failing() {
    for reader in [shell("exit 1", [""]), ScriptCommand::new("/nonexistent/reader")] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = FifoConfig::new(dir.path().join("fifo"));
        config.reader = Some(reader);
        let harness = Harness::start(with_fifos(vec![config]));
        harness.worker.notify(event(0));
        // The deadline is later than the harness waits.
        let last = harness.stop(WAIT_LIMIT * 10);
        assert_eq!(last, Report::Stopped { unfinished_scripts: 0, unread_lines: 1 });
    }
}
