//! The journal: a node's events, in files that outlive the daemon.
//!
//! Each role has its own journal, so events of thousands of servers cannot push out the failovers. The format is JSON
//! with one [`Entry`] per line, readable with `jq` and `grep`. A full file is rotated to `….journal.1`.
//!
//! Invalid lines, such as one truncated by a power loss, are skipped. Each line carries its
//! [format version](crate::format), and a newer version is an error. This module reads; the `role` crate writes.

mod excerpt;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sorting::Arrange as _;

pub use self::excerpt::{Excerpt, SHARE, Tail, Wanted, name_apart, name_proxies};
use crate::format::{Format, TooNew};
use crate::{Record, Timestamp};

/// The role of proxies: each writes a journal, although it is no process of the supervisor's.
pub const PROXY: &str = "proxy";
/// The role of the entries about server overrides. The daemon and the command line write this journal in turn.
pub const OVERRIDES: &str = "overrides";
/// The role of the entries that `standfast apply` and `standfast rollback` write.
pub const APPLY: &str = "apply";
/// The kind of event that says that a process is told to stop.
pub const STOPPING: &str = "stopping";
/// The kind of the last event of a planned end.
pub const STOPPED: &str = "stopped";
/// The kind of event that says that a process has ended without an order.
pub const DIED: &str = "died";
/// The kind of event that says that a backend has lost its last server.
pub const BACKEND_DOWN: &str = "backend-down";
/// The kind of event that ends a [`BACKEND_DOWN`].
pub const BACKEND_UP: &str = "backend-up";
/// Where journals are, unless systemd sets `STATE_DIRECTORY`.
pub const DIRECTORY: &str = "/var/lib/standfast";
/// The ending of their names.
const ENDING: &str = "journal";
/// A file becomes the older part at this size, in bytes.
pub const FILE_SIZE: u64 = 4 << 20;
/// Maximum length of a line in bytes; longer ones are not ours. The recording of thousands of routers
/// begins with all of their settings.
const LONGEST_LINE: u64 = 64 << 20;

/// Something that happened, and on which clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// Number of the event in the journal of its role, from 1: it grows over all restarts. 0: no event.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub number: u64,
    /// The node: `router_id`, or the host name.
    pub node: String,
    /// The role.
    pub role: String,
    /// The kernel's id of this boot, as `journalctl --list-boots` shows it.
    pub boot: String,
    /// Time since the machine booted: the clock that nobody sets.
    pub up: Timestamp,
    /// The address from which the instance sends its adverts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The other router that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<IpAddr>,
    /// How often the same happened since the last such entry, without entries of its own.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub repeated: u64,
    /// It was written without free text. Earlier versions did not set this: see [`Entry::withhold`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// What happened.
    #[serde(flatten)]
    pub what: What,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum What {
    /// An event, with its cause.
    Event(Record),
    /// An input of the virtual routers, for `standfast replay`.
    Input(Box<vrrp::Recorded>),
}

impl Entry {
    /// Reads a line of a journal; `None`: it is no entry.
    ///
    /// # Errors
    /// It has a later format version.
    pub fn parse(line: &[u8]) -> Result<Option<Self>, TooNew> {
        Format::Journal.check_json(line)?;
        Ok(serde_json::from_slice(line).ok())
    }

    /// Removes the free text of an entry that an earlier version wrote, before it is published.
    pub fn withhold(&mut self) {
        if let What::Event(record) = &mut self.what
            && !std::mem::replace(&mut self.public, true)
        {
            record.withhold();
        }
    }

    /// The event, if it is one.
    pub fn event(&self) -> Option<&Record> {
        match &self.what {
            What::Event(record) => Some(record),
            What::Input(_) => None,
        }
    }

    /// Likewise.
    pub fn into_event(self) -> Option<Record> {
        match self.what {
            What::Event(record) => Some(record),
            What::Input(_) => None,
        }
    }
}

/// Kinds of events that only explain others: the steps on the way to a transition, and what is heard of
/// routers while nothing changes.
const DETAILS: [&str; 14] = [
    "added",
    "advert-timeout",
    "changed",
    "discarding-lower",
    "group-transition",
    "higher-priority",
    "interval-learned",
    "lower-priority",
    "master-changed",
    "other-resigned",
    "peer-seen",
    "preempt-delay-started",
    "preempt-delay-stopped",
    "resumed",
];

impl Record {
    /// Whether this event only explains others.
    pub fn is_detail(&self) -> bool {
        DETAILS.contains(&self.kind.as_str())
    }
}

/// What was read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Journal {
    /// The entries, as they were written.
    pub entries: Vec<Entry>,
    /// Number of lines that are no entries.
    pub unreadable: usize,
}

impl Journal {
    /// Reads entries, one a line.
    ///
    /// # Errors
    /// The reader's, or a line has a later format version.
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

    /// Reads a file, after its older part if there is one.
    ///
    /// # Errors
    /// The file does not exist, may not be read, or has a later format version.
    pub fn open(path: &Path) -> io::Result<Self> {
        let newer = Self::read(File::open(path)?)?;
        let mut journal = match File::open(older(path)) {
            Ok(file) => Self::read(file).map_err(|error| of_older(path, &error))?,
            Err(_) => Self::default(),
        };
        journal.add(newer);
        Ok(journal)
    }

    /// Appends another one.
    pub fn add(&mut self, other: Self) {
        self.entries.extend(other.entries);
        self.unreadable += other.unreadable;
    }
}

/// Checks that this build may append to a journal and rotate it. A part that cannot be read is no obstacle.
///
/// # Errors
/// The file or its older part has a line of a later format version.
pub fn check_version(path: &Path) -> io::Result<()> {
    let check = |part: &Path| -> io::Result<()> {
        let Ok(file) = File::open(part) else { return Ok(()) };
        let mut reader = BufReader::with_capacity(64 << 10, file.take(FILE_SIZE + LONGEST_LINE));
        let mut line = Vec::new();
        while read_line(&mut reader, &mut line).is_ok_and(|length| length > 0) {
            Format::Journal.check_json(&line)?;
        }
        Ok(())
    };
    check(path)?;
    check(&older(path)).map_err(|error| of_older(path, &error))
}

/// Adds the name of the older part to its error: callers only know `path`.
fn of_older(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("rotated file {}: {error}", older(path).display()))
}

/// Reads the next line; 0: there is none.
fn read_line(from: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<usize> {
    line.clear();
    from.by_ref().take(LONGEST_LINE).read_until(b'\n', line)
}

/// The path of a journal's older part.
pub fn older(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

/// The directory of this machine's journals.
pub fn directory() -> PathBuf {
    let given = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from);
    given.filter(|path| path.is_absolute()).unwrap_or_else(|| DIRECTORY.into())
}

/// The journal of a role in a directory. `suffix`: that of a daemon's other files, if several run on
/// this machine.
pub fn path(directory: &Path, role: &str, suffix: &str) -> PathBuf {
    directory.join(format!("{role}{suffix}.{ENDING}"))
}

/// The journals of the proxies in a directory.
pub fn of_proxies(directory: &Path) -> Vec<PathBuf> {
    let is_proxys = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(PROXY))
    };
    all(directory).unwrap_or_default().into_iter().filter(is_proxys).collect()
}

/// All journals in a directory, by name.
///
/// # Errors
/// The directory does not exist, or may not be read.
pub fn all(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == ENDING) {
            paths.push(path);
        }
    }
    paths.arrange();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use vrrp::{Now, Recorded, Step};

    use super::*;
    use crate::Severity;

    fn entry(number: u64, what: What) -> Entry {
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
        entry(number, What::Event(record))
    }

    fn input() -> Entry {
        entry(0, What::Input(Box::new(Recorded { time: Now::default(), step: Step::Start })))
    }

    fn lines(entries: &[Entry]) -> String {
        entries.iter().map(|it| serde_json::to_string(it).unwrap() + "\n").collect()
    }

    #[test]
    fn what_is_written_is_read_and_the_rest_passed_over() {
        let entries = [event(1), input(), event(2)];
        let mut text = lines(&entries[..2]);
        text.push_str("{\"number\":7,\"node\":\"lb1\",\"role\":\"fail\n\n{\"new\":true}\n");
        text.push_str(&lines(&entries[2..]));
        text.push_str("{\"number\":3,\"no");
        let read = Journal::read(text.as_bytes()).unwrap();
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
            Entry { public: false, ..entry(1, What::Event(record)) }
        };
        let written = [
            old("tracker-down", "VRRP_Script(a) failed (exited with status 1: -p hunter2)", ""),
            old("reloaded", "configuration 2 is in force: +$A=hunter2", "asked for by root"),
            old("reload-refused", "Reload refused: unknown keyword `hunter2`", "'hunter2'"),
            old("server-down", "(a/b) is DOWN", "did not match content 'hunter2' at step 1"),
            Entry { public: true, ..old("reloaded", "in force: a.cfg:3 maxconn", "") },
        ];
        std::fs::write(&path, lines(&written)).unwrap();
        assert_eq!(Journal::open(&path).unwrap().entries, written);
        let excerpt = Excerpt::read(std::slice::from_ref(&path), &Wanted::default()).entries;
        assert_eq!(Tail::whole(&path).news(), excerpt);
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
        assert_eq!(Journal::open(&path).unwrap().entries, [event(1), event(2)]);
        check_version(&path).unwrap();

        let later = current.replace("\"format\":1", "\"format\":2").repeat(2);
        let message = "journal format version 2 is newer than the supported version 1 \
                       (install the newer Standfast again, or move the file away)";
        std::fs::write(&path, known + &later).unwrap();
        assert_eq!(Journal::open(&path).unwrap_err().to_string(), message);
        assert_eq!(check_version(&path).unwrap_err().to_string(), message);
        let excerpt = Excerpt::read(std::slice::from_ref(&path), &Wanted::default());
        assert_eq!(excerpt.entries, [event(1), event(2)]);
        assert_eq!(excerpt.errors, [format!("{}: {message}", path.display())]);
        assert_eq!(Tail::whole(&path).news(), excerpt.entries);

        std::fs::rename(&path, older(&path)).unwrap();
        std::fs::write(&path, current).unwrap();
        let message = format!("rotated file {}: {message}", older(&path).display());
        assert_eq!(Journal::open(&path).unwrap_err().to_string(), message);
        assert_eq!(check_version(&path).unwrap_err().to_string(), message);
    }

    #[test]
    fn the_older_part_comes_first() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path(), "failover", "_blue");
        assert!(path.ends_with("failover_blue.journal"));
        std::fs::write(&path, lines(&[event(3)])).unwrap();
        assert_eq!(Journal::open(&path).unwrap().entries, [event(3)]);
        std::fs::write(older(&path), lines(&[event(1), event(2)])).unwrap();
        assert_eq!(Journal::open(&path).unwrap().entries, [event(1), event(2), event(3)]);
        assert_eq!(all(directory.path()).unwrap(), [path]);
        assert!(all(&directory.path().join("nowhere")).is_err());
    }
}
