//! Reads a notify FIFO.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader};
use std::thread;

use lab::Namespace;
use lab::journal::Journal;
use nix::sys::stat::Mode;

/// A FIFO that is created before the daemon starts.
pub struct Fifo {
    /// The lines that were written to it so far.
    pub lines: Journal<String>,
    /// Prevents EOF at the reader until this is dropped and the daemon has closed its end.
    _writer: File,
}

impl Fifo {
    /// Creates the FIFO `path` on `machine` and starts reading it.
    ///
    /// # Panics
    ///
    /// When it cannot be made or opened.
    #[must_use]
    pub fn make(machine: &Namespace, path: &str) -> Self {
        let outside = machine.outer_path(path);
        nix::unistd::mkfifo(&outside, Mode::from_bits_truncate(0o600)).expect("a FIFO");
        // Opening for both directions does not wait for a reader.
        let writer =
            OpenOptions::new().read(true).write(true).open(&outside).expect("open the FIFO");
        let reader = BufReader::new(File::open(&outside).expect("open the FIFO"));
        let lines = Journal::default();
        let journal = lines.clone();
        thread::spawn(move || {
            for line in reader.split(b'\n').map_while(Result::ok) {
                journal.push(String::from_utf8_lossy(&line).into_owned());
            }
        });
        Self { lines, _writer: writer }
    }
}
