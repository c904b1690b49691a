//! Tracks which backends the journal shows as down. A new worker reports every healthy backend, because it does not
//! know what its predecessors reported; only reports that end an outage are written.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use control::Record;
use control::journal::{BACKEND_DOWN, BACKEND_UP, Entry};

use crate::paths::rotated_path;
use crate::reader::MAX_FILE_SIZE;

/// The backends that are down, and how far the journal has been read.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    down: HashSet<String>,
    /// The number of the last event that another process may have written.
    written: u64,
    /// The value of `written` when the journal was last read.
    known: u64,
}

impl Outages {
    /// Other processes have written events up to this number. They are read at the next backend event.
    pub(crate) fn written_up_to(&mut self, number: u64) {
        self.written = number;
    }

    /// Applies an event of this process. Returns whether it should be written.
    pub(crate) fn admit(&mut self, record: &Record, journal: &Path) -> bool {
        if self.known != self.written && matches!(record.kind.as_str(), BACKEND_DOWN | BACKEND_UP) {
            self.known = self.written;
            self.read(journal);
        }
        self.apply(record)
    }

    fn apply(&mut self, record: &Record) -> bool {
        match (record.kind.as_str(), &record.subject) {
            (BACKEND_DOWN, Some(name)) => {
                self.down.insert(name.clone());
                true
            }
            (BACKEND_UP, Some(name)) => self.down.remove(name),
            _ => true,
        }
    }

    /// Applies the backend events that other processes have written.
    fn read(&mut self, journal: &Path) {
        for path in [rotated_path(journal), journal.to_owned()] {
            let Ok(file) = File::open(path) else { continue };
            let lines = BufReader::new(file.take(2 * MAX_FILE_SIZE)).split(b'\n');
            for line in lines.map_while(Result::ok) {
                if let Ok(line) = std::str::from_utf8(&line)
                    && (line.contains(BACKEND_DOWN) || line.contains(BACKEND_UP))
                    && let Ok(Some(entry)) = Entry::parse(line.as_bytes())
                    && let Some(record) = entry.event()
                {
                    self.apply(record);
                }
            }
        }
    }
}
