//! The latest events of a machine, from the journals of all its roles and proxies. The limit applies per role, so ten
//! thousand flapping servers cannot push a failover out of a response.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};

use control::format::{Format, TooNew};
use control::journal::{Entry, Excerpt, ExcerptQuery, MAX_EVENTS_PER_ROLE, unify_node_name};

use crate::paths::rotated_path;
use crate::reader::{MAX_LINE_LENGTH, read_line};

/// Reads the wanted events from several journals. Unreadable files are skipped.
pub fn read_excerpt(paths: &[PathBuf], wanted: &ExcerptQuery) -> Excerpt {
    let most = wanted.most.unwrap_or(MAX_EVENTS_PER_ROLE).clamp(1, MAX_EVENTS_PER_ROLE);
    let mut shares: BTreeMap<String, VecDeque<Entry>> = BTreeMap::new();
    let (mut left_out, mut errors) = (0, Vec::new());
    for path in paths {
        for part in [rotated_path(path), path.clone()] {
            let read = events(&part, |entry| {
                let time = entry.event().map(|event| event.time).unwrap_or_default();
                if wanted.since.is_some_and(|since| time < since)
                    || wanted.until.is_some_and(|until| time > until)
                {
                    return;
                }
                let share = shares.entry(entry.role.clone()).or_default();
                if share.len() == most {
                    share.pop_front();
                    left_out += 1;
                }
                share.push_back(entry);
            });
            errors.extend(read.err().map(|error| format!("{}: {error}", part.display())));
        }
    }
    let mut entries: Vec<_> = shares.into_values().flatten().collect();
    unify_node_name(&mut entries);
    Excerpt { entries, left_out, errors }
}

/// Calls `take` with each event of a file. Inputs of virtual routers, which make up most of it, are not parsed.
fn events(path: &Path, mut take: impl FnMut(Entry)) -> Result<(), TooNew> {
    let Ok(file) = File::open(path) else { return Ok(()) };
    let mut reader = BufReader::with_capacity(64 << 10, file);
    let mut line = Vec::new();
    while read_line(&mut reader, &mut line).is_ok_and(|length| length > 0) {
        Format::Journal.check_json(&line)?;
        let may_be_event = std::str::from_utf8(&line).is_ok_and(|it| it.contains("\"event\":"));
        if may_be_event
            && let Ok(mut entry) = serde_json::from_slice::<Entry>(&line)
            && entry.event().is_some()
        {
            entry.withhold();
            take(entry);
        }
    }
    Ok(())
}

/// Follows a growing journal, like `tail -F`.
#[derive(Debug)]
pub struct Tail {
    path: PathBuf,
    file: Option<File>,
    /// An incomplete last line.
    partial_line: Vec<u8>,
}

impl Tail {
    /// Starts at the current end of the file.
    pub fn from_end(path: &Path) -> Self {
        use std::io::Seek as _;
        let mut file = File::open(path).ok();
        if let Some(file) = &mut file {
            let _ = file.seek(std::io::SeekFrom::End(0));
        }
        Self { path: path.to_owned(), file, partial_line: Vec::new() }
    }

    /// Starts at the beginning of a new file.
    pub fn from_start(path: &Path) -> Self {
        Self { path: path.to_owned(), file: None, partial_line: Vec::new() }
    }

    /// The events since the last call.
    pub fn read_new(&mut self) -> Vec<Entry> {
        let mut all = self.read();
        if self.was_rotated() {
            // Lines may have been added between the first read and the rotation.
            all.extend(self.read());
            self.file = File::open(&self.path).ok();
            self.partial_line.clear();
            all.extend(self.read());
        }
        all
    }

    /// Whether the path now names another file.
    fn was_rotated(&self) -> bool {
        use std::os::unix::fs::MetadataExt as _;
        let identity =
            |it: std::io::Result<std::fs::Metadata>| it.ok().map(|it| (it.dev(), it.ino()));
        let current = identity(std::fs::metadata(&self.path));
        current.is_some()
            && current != self.file.as_ref().and_then(|file| identity(file.metadata()))
    }

    fn read(&mut self) -> Vec<Entry> {
        let Some(file) = &mut self.file else { return Vec::new() };
        let _ = file.take(MAX_LINE_LENGTH).read_to_end(&mut self.partial_line);
        let Some(end) = self.partial_line.iter().rposition(|byte| *byte == b'\n') else {
            return Vec::new();
        };
        let complete: Vec<u8> = self.partial_line.drain(..=end).collect();
        let entries =
            complete.split(|byte| *byte == b'\n').filter_map(|line| Entry::parse(line).ok());
        let mut events: Vec<_> = entries.flatten().filter(|it| it.event().is_some()).collect();
        events.iter_mut().for_each(Entry::withhold);
        events
    }
}

#[cfg(test)]
mod tests {
    use control::journal::{EntryContent, PROXY};
    use control::{Record, Severity, Timestamp};

    use super::*;

    fn line(role: &str, node: &str, secs: u64, kind: &str) -> String {
        let record = Record {
            seq: secs,
            time: Timestamp::from_micros(secs * 1_000_000),
            severity: Severity::Info,
            subject: None,
            kind: kind.into(),
            from: None,
            to: None,
            message: "x".into(),
            cause: None,
            hint: None,
        };
        let entry = Entry {
            number: secs,
            node: node.into(),
            role: role.into(),
            boot: "b".into(),
            up: record.time,
            address: None,
            peer: None,
            repeated: 0,
            public: true,
            what: EntryContent::Event(record),
        };
        serde_json::to_string(&entry).unwrap() + "\n"
    }

    #[test]
    fn flapping_servers_do_not_displace_failovers() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let (vrrp, proxy) = (path("failover.journal"), path("proxy.journal"));
        std::fs::write(&vrrp, line("failover", "lb1", 1, "transition")).unwrap();
        let flaps = |from: u64, to: u64| -> String {
            (from..to).map(|secs| line(PROXY, "host", secs, "server-down")).collect()
        };
        std::fs::write(rotated_path(&proxy), flaps(2, 6000)).unwrap();
        std::fs::write(&proxy, flaps(6000, 10_002) + "{\"number\":1,\"no").unwrap();
        let paths = [proxy, vrrp, path("none.journal")];
        let all = read_excerpt(&paths, &ExcerptQuery::default());
        assert_eq!((all.entries.len(), all.left_out), (MAX_EVENTS_PER_ROLE + 1, 8000));
        assert!(all.entries.iter().any(|it| it.role == "failover"));
        assert!(all.entries.iter().all(|it| it.node == "lb1"), "one machine has one name");
        let time = |secs: u64| Some(Timestamp::from_micros(secs * 1_000_000));
        let wanted = ExcerptQuery { since: time(10), until: time(12), most: Some(2) };
        let some = read_excerpt(&paths, &wanted);
        let numbers: Vec<_> = some.entries.iter().map(|it| it.number).collect();
        assert_eq!((numbers, some.left_out), (vec![11, 12], 1));
    }

    #[test]
    fn tail_follows_rotation() {
        use std::io::Write as _;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("proxy.journal");
        let mut tail = Tail::from_end(&path);
        assert!(tail.read_new().is_empty());
        std::fs::write(&path, line(PROXY, "h", 1, "a")).unwrap();
        let numbers = |tail: &mut Tail| -> Vec<u64> {
            tail.read_new().iter().map(|entry| entry.number).collect()
        };
        assert_eq!(numbers(&mut tail), [1]);
        let whole = line(PROXY, "h", 2, "a");
        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(&whole.as_bytes()[..9]).unwrap();
        assert_eq!(numbers(&mut tail), [0; 0]);
        file.write_all(&whole.as_bytes()[9..]).unwrap();
        std::fs::rename(&path, rotated_path(&path)).unwrap();
        std::fs::write(&path, line(PROXY, "h", 3, "a")).unwrap();
        assert_eq!(numbers(&mut tail), [2, 3]);
        assert_eq!(numbers(&mut Tail::from_end(&path)), [0; 0]);
    }
}
