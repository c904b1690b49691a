//! Reads whole journal files. Invalid lines, such as one truncated by a power loss, are skipped. Each line carries its
//! [format version](control::format), and a newer version is an error.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::Path;

use control::format::Format;
use control::journal::Entry;

use crate::paths::rotated_path;

/// A file is rotated at this size, in bytes.
pub(crate) const MAX_FILE_SIZE: u64 = 4 << 20;
/// Maximum length of a line in bytes. A recording of thousands of routers starts with one line that has all their
/// settings.
pub(crate) const MAX_LINE_LENGTH: u64 = 64 << 20;

/// The contents of one or more journals.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    /// The entries, in file order.
    pub entries: Vec<Entry>,
    /// Number of invalid lines.
    pub unreadable: usize,
}

impl Contents {
    /// Reads one entry per line.
    ///
    /// # Errors
    /// Reading fails, or a line has a later format version.
    pub fn read(from: impl io::Read) -> io::Result<Self> {
        let mut journal = Self::default();
        let mut reader = BufReader::with_capacity(64 << 10, from);
        let mut line = Vec::new();
        loop {
            if read_line(&mut reader, &mut line)? == 0 {
                return Ok(journal);
            }
            match Entry::parse(&line)? {
                Some(entry) => journal.entries.push(entry),
                None if line.trim_ascii().is_empty() => {}
                None => journal.unreadable += 1,
            }
        }
    }

    /// Reads a journal, preceded by its rotated file if there is one.
    ///
    /// # Errors
    /// The file does not exist, may not be read, or has a later format version.
    pub fn open(path: &Path) -> io::Result<Self> {
        let newer = Self::read(File::open(path)?)?;
        let mut journal = match File::open(rotated_path(path)) {
            Ok(file) => Self::read(file).map_err(|error| rotated_file_error(path, &error))?,
            Err(_) => Self::default(),
        };
        journal.add(newer);
        Ok(journal)
    }

    /// Appends the contents of another journal.
    pub fn add(&mut self, other: Self) {
        self.entries.extend(other.entries);
        self.unreadable += other.unreadable;
    }
}

/// Checks that this build may append to a journal and rotate it. Unreadable files are ignored.
///
/// # Errors
/// The journal or its rotated file has a line of a later format version.
pub(crate) fn check_version(path: &Path) -> io::Result<()> {
    let check = |part: &Path| -> io::Result<()> {
        let Ok(file) = File::open(part) else { return Ok(()) };
        let mut reader =
            BufReader::with_capacity(64 << 10, file.take(MAX_FILE_SIZE + MAX_LINE_LENGTH));
        let mut line = Vec::new();
        while read_line(&mut reader, &mut line).is_ok_and(|length| length > 0) {
            Format::Journal.check_json(&line)?;
        }
        Ok(())
    };
    check(path)?;
    check(&rotated_path(path)).map_err(|error| rotated_file_error(path, &error))
}

/// Adds the name of the rotated file to its error, because callers only know `path`.
fn rotated_file_error(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("rotated file {}: {error}", rotated_path(path).display()))
}

/// Reads the next line and returns its length; 0 at the end of the input.
pub(crate) fn read_line(from: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<usize> {
    line.clear();
    from.by_ref().take(MAX_LINE_LENGTH).read_until(b'\n', line)
}

#[cfg(test)]
mod tests {
    use control::journal::{EntryContent, ExcerptQuery};
    use control::{Record, Severity, Timestamp};
    use vrrp::{Now, Recorded, Step};

    use super::*;
    use crate::{Tail, all, path, read_excerpt};

    fn entry(number: u64, what: EntryContent) -> Entry {
        Entry {
            number,
            node: "lb1".into(),
            role: "failover".into(),
            boot: "b".into(),
            up: Timestamp::from_micros(5_000_001),
            address: None,
            peer: Some("198.51.100.12".parse().unwrap()),
            repeated: 0,
            public: true,
            what,
        }
    }

    fn event(number: u64) -> Entry {
        let record = Record {
            seq: 1,
            time: Timestamp::from_micros(1_795_263_474_242_479),
            severity: Severity::Info,
            subject: Some("A".into()),
            kind: "transition".into(),
            from: Some("BACKUP".into()),
            to: Some("MASTER".into()),
            message: "(A) Entering MASTER STATE".into(),
            cause: Some("it owns the addresses".into()),
            hint: None,
        };
        entry(number, EntryContent::Event(record))
    }

    fn input() -> Entry {
        entry(
            0,
            EntryContent::Input(Box::new(Recorded { time: Now::default(), step: Step::Start })),
        )
    }

    fn lines(entries: &[Entry]) -> String {
        entries.iter().map(|it| serde_json::to_string(it).unwrap() + "\n").collect()
    }

    #[test]
    fn entries_are_read_and_invalid_lines_skipped() {
        let entries = [event(1), input(), event(2)];
        let mut text = lines(&entries[..2]);
        text.push_str("{\"number\":7,\"node\":\"lb1\",\"role\":\"fail\n\n{\"new\":true}\n");
        text.push_str(&lines(&entries[2..]));
        text.push_str("{\"number\":3,\"no");
        let read = Contents::read(text.as_bytes()).unwrap();
        assert_eq!((read.entries.as_slice(), read.unreadable), (&entries[..], 3));
        assert!(read.entries[1].event().is_none());
    }

    #[test]
    fn the_free_text_of_earlier_versions_is_read_but_not_published() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path(), "failover", "");
        let old = |kind: &str, message: &str, cause: &str| {
            let (kind, message, cause) = (kind.into(), message.into(), Some(cause.into()));
            let record = Record { kind, message, cause, ..event(1).into_event().unwrap() };
            Entry { public: false, ..entry(1, EntryContent::Event(record)) }
        };
        let written = [
            old("tracker-down", "VRRP_Script(a) failed (exited with status 1: -p hunter2)", ""),
            old("reloaded", "configuration 2 is in force: +$A=hunter2", "asked for by root"),
            old("reload-refused", "Reload refused: unknown keyword `hunter2`", "'hunter2'"),
            old("server-down", "(a/b) is DOWN", "did not match content 'hunter2' at step 1"),
            Entry { public: true, ..old("reloaded", "in force: a.cfg:3 maxconn", "") },
        ];
        std::fs::write(&path, lines(&written)).unwrap();
        assert_eq!(Contents::open(&path).unwrap().entries, written);
        let excerpt = read_excerpt(std::slice::from_ref(&path), &ExcerptQuery::default()).entries;
        assert_eq!(Tail::from_start(&path).read_new(), excerpt);
        let texts = excerpt.into_iter().filter_map(Entry::into_event);
        let texts = texts.map(|it| format!("{} / {}", it.message, it.cause.unwrap_or_default()));
        assert_eq!(
            texts.collect::<Vec<_>>(),
            [
                "VRRP_Script(a) failed (exited with status 1) / ",
                "configuration 2 is in force / asked for by root",
                "Reload refused / ",
                "(a/b) is DOWN / did not match content '…' at step 1",
                "in force: a.cfg:3 maxconn / ",
            ]
        );
    }

    #[test]
    fn every_reader_refuses_a_later_format_version() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path(), "failover", "");
        let current = serde_json::to_string(&Format::Journal.versioned(&event(2))).unwrap() + "\n";
        let known = lines(&[event(1)]) + &current;
        std::fs::write(&path, &known).unwrap();
        assert_eq!(Contents::open(&path).unwrap().entries, [event(1), event(2)]);
        check_version(&path).unwrap();

        let later = current.replace("\"format\":1", "\"format\":2").repeat(2);
        let message = "journal format version 2 is newer than the supported version 1 \
                       (install the newer Standfast again, or move the file away)";
        std::fs::write(&path, known + &later).unwrap();
        assert_eq!(Contents::open(&path).unwrap_err().to_string(), message);
        assert_eq!(check_version(&path).unwrap_err().to_string(), message);
        let excerpt = read_excerpt(std::slice::from_ref(&path), &ExcerptQuery::default());
        assert_eq!(excerpt.entries, [event(1), event(2)]);
        assert_eq!(excerpt.errors, [format!("{}: {message}", path.display())]);
        assert_eq!(Tail::from_start(&path).read_new(), excerpt.entries);

        std::fs::rename(&path, rotated_path(&path)).unwrap();
        std::fs::write(&path, current).unwrap();
        let message = format!("rotated file {}: {message}", rotated_path(&path).display());
        assert_eq!(Contents::open(&path).unwrap_err().to_string(), message);
        assert_eq!(check_version(&path).unwrap_err().to_string(), message);
    }

    #[test]
    fn rotated_file_is_read_first() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path(), "failover", "_blue");
        assert!(path.ends_with("failover_blue.journal"));
        std::fs::write(&path, lines(&[event(3)])).unwrap();
        assert_eq!(Contents::open(&path).unwrap().entries, [event(3)]);
        std::fs::write(rotated_path(&path), lines(&[event(1), event(2)])).unwrap();
        assert_eq!(Contents::open(&path).unwrap().entries, [event(1), event(2), event(3)]);
        assert_eq!(all(directory.path()).unwrap(), [path]);
        assert!(all(&directory.path().join("nowhere")).is_err());
    }
}
