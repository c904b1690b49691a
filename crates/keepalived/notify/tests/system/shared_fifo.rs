//! One FIFO, several writers: the roles of a daemon share `notify_fifo`. Locks belong to open file descriptions, so two
//! workers in this process behave like two processes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use standfast_notify::event::{FifoEvent, Notification, Report, Subject};
use standfast_notify::settings::{FifoConfig, WorkerConfig};

use crate::support::{CLEAN, Harness, WAIT_LIMIT, await_true, read, shell};

struct Shared {
    _dir: tempfile::TempDir,
    fifo: PathBuf,
    /// What the readers write: `begin` when one starts, then the lines.
    out: PathBuf,
}

impl Shared {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (fifo, out) = (dir.path().join("fifo"), dir.path().join("out"));
        std::fs::write(&out, "").unwrap();
        Self { _dir: dir, fifo, out }
    }

    fn worker(&self) -> Harness {
        let script =
            r#"echo begin >> "$1"; while read -r line; do echo "$line" >> "$1"; done < "$2""#;
        let mut config = FifoConfig::new(&self.fifo);
        config.reader = Some(shell(script, [self.out.to_str().unwrap()]));
        let mut worker = WorkerConfig::default();
        worker.channels.fifos.push(config);
        Harness::start(worker)
    }

    fn await_line(&self, line: &str) {
        await_true(line, || read(&self.out).lines().any(|l| l == line));
    }

    fn readers(&self) -> usize {
        read(&self.out).lines().filter(|line| *line == "begin").count()
    }
}

fn up(name: &str) -> Notification {
    Notification::of_server(Subject::VirtualServer(name.to_owned()), true, [], true)
}

fn await_open(worker: &Harness, path: &Path) {
    worker.pick(|report| match report {
        Report::Fifo { path: p, event: FifoEvent::Opened { .. } } if p == path => Some(()),
        _ => None,
    });
}

#[test]
fn one_reader_gets_the_lines_of_all_writers() {
    let shared = Shared::new();
    let first = shared.worker();
    shared.await_line("begin");
    let second = shared.worker();
    await_open(&second, &shared.fifo);
    second.worker.notify(up("second"));
    shared.await_line("VS second UP");
    first.worker.notify(up("first"));
    shared.await_line("VS first UP");
    // The worker with the reader is stopped first, and waits for the other's last line.
    first.worker.stop(WAIT_LIMIT);
    second.worker.notify(up("last line"));
    assert_eq!(second.stop(WAIT_LIMIT), CLEAN);
    let last = first.pick(|report| match report {
        Report::Stopped { .. } => Some(report.clone()),
        _ => None,
    });
    assert_eq!(last, CLEAN);
    assert_eq!(
        read(&shared.out),
        "begin\nVS second UP\nVS first UP\nVS last line UP\n",
        "one reader, every line once"
    );
    assert!(!shared.fifo.exists());
}

#[test]
fn another_writer_starts_the_reader_when_the_leader_stops() {
    let shared = Shared::new();
    let first = shared.worker();
    shared.await_line("begin");
    let second = shared.worker();
    await_open(&second, &shared.fifo);
    // Only this worker stops, like a role that died or that a reload removed.
    let _ = first.stop(Duration::from_millis(100));
    assert!(shared.fifo.exists(), "the second worker still writes to it");
    await_true("a second reader", || shared.readers() == 2);
    second.worker.notify(up("after"));
    shared.await_line("VS after UP");
    assert_eq!(second.stop(WAIT_LIMIT), CLEAN);
    assert!(!shared.fifo.exists(), "the last writer removes it");
}

#[test]
fn recreated_fifo_gets_one_reader() {
    let shared = Shared::new();
    let first = shared.worker();
    first.worker.notify(up("before"));
    shared.await_line("VS before UP");
    let second = shared.worker();
    await_open(&second, &shared.fifo);
    std::fs::remove_file(&shared.fifo).unwrap();
    await_true("the FIFO exists again", || {
        first.worker.notify(up("meanwhile"));
        shared.fifo.exists()
    });
    // The second worker has no line to write, but gets the lock on the old pipe.
    await_open(&second, &shared.fifo);
    second.worker.notify(up("after"));
    shared.await_line("VS after UP");
    assert_eq!(shared.readers(), 2, "one for each pipe");
    first.worker.stop(WAIT_LIMIT);
    let _ = second.stop(WAIT_LIMIT);
    first.worker.join();
}

#[test]
fn user_created_fifo_stays_after_all_writers_stop() {
    let shared = Shared::new();
    let mode = nix::sys::stat::Mode::from_bits_truncate(0o600);
    nix::unistd::mkfifo(&shared.fifo, mode).unwrap();
    let (first, second) = (shared.worker(), shared.worker());
    await_open(&first, &shared.fifo);
    await_open(&second, &shared.fifo);
    shared.await_line("begin");
    first.worker.stop(WAIT_LIMIT);
    assert_eq!(second.stop(WAIT_LIMIT), CLEAN);
    first.worker.join();
    assert!(shared.fifo.exists());
    assert_eq!(shared.readers(), 1);
}
