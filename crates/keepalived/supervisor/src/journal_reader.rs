//! Reads the journals for the console, which is not allowed to open files. The supervisor starts one process per
//! connection, so a hung disk blocks only that client and the memory is freed afterwards.
//!
//! It uses the same protocol as a role (`control::api`). Its own events are those of the proxies and the overrides,
//! which are not roles and have no other path to the console.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use control::Record;
use control::api::{JournalRequest, MAX_REQUEST, Reply, Request};
use control::journal::{APPLY, Entry, ExcerptQuery};
use control::supervisor::fd;
use journal::{Tail, directory, of_proxies, path};
use sorting::Arrange as _;

/// The hidden argument after `role` that starts this process. The paths of the overrides' journal and of the roles'
/// journals follow.
pub const JOURNAL_READER_WORD: &str = "journals";

/// Timeout for the console to send a request or read a response.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for polling the journals while a client follows them.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of stored events that a client receives.
const MAX_STORED: usize = 500;

/// Serves requests until the console disconnects; returns the exit status.
pub fn run(journals: &[&str]) -> u8 {
    let journals = Journals::new(journals.iter().map(PathBuf::from).collect());
    match sys::inherited::take(fd::CHANNEL) {
        Ok(socket) => {
            // A client that has disconnected needs no response.
            let _ = serve(UnixStream::from(socket), &journals);
            0
        }
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            1
        }
    }
}

/// The locations of the journals.
struct Journals {
    roles: Vec<PathBuf>,
    /// The directories that may contain journals of proxies.
    directories: Vec<PathBuf>,
}

impl Journals {
    /// Proxies have their journals in the default directory, or beside those of the roles.
    fn new(roles: Vec<PathBuf>) -> Self {
        let mut directories: Vec<PathBuf> =
            roles.iter().filter_map(|it| Some(it.parent()?.into())).collect();
        directories.push(directory());
        directories.arrange();
        directories.dedup();
        Self { roles, directories }
    }

    /// The journals whose events no role streams.
    fn streamed(&self) -> Vec<PathBuf> {
        self.roles.iter().take(1).cloned().chain(self.of_proxies()).collect()
    }

    fn of_proxies(&self) -> Vec<PathBuf> {
        self.directories.iter().flat_map(|directory: &PathBuf| of_proxies(directory)).collect()
    }
}

fn serve(mut stream: UnixStream, journals: &Journals) -> io::Result<()> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut reader = BufReader::new(stream.try_clone()?);
    loop {
        let mut line = Vec::new();
        if reader.by_ref().take(MAX_REQUEST as u64).read_until(b'\n', &mut line)? == 0 {
            return Ok(());
        }
        let reply = match (serde_json::from_slice(&line), serde_json::from_slice(&line)) {
            (Ok(JournalRequest::Excerpt(wanted)), _) => {
                let applied = Some(path(&directory(), APPLY, "")).filter(|it| it.exists());
                let all = [journals.roles.clone(), journals.of_proxies(), Vec::from_iter(applied)]
                    .concat();
                Reply::Excerpt(Box::new(journal::read_excerpt(&all, &wanted)))
            }
            (_, Ok(Request::History { .. })) => Reply::Records(stored(journals)),
            (_, Ok(Request::Events { after })) => return follow(&mut stream, journals, after),
            _ => Reply::Error("not a journal request".to_owned()),
        };
        write(&mut stream, &reply)?;
    }
}

fn stored(journals: &Journals) -> Vec<Record> {
    let wanted = ExcerptQuery { most: Some(MAX_STORED), ..ExcerptQuery::default() };
    let mut records = records(journal::read_excerpt(&journals.streamed(), &wanted).entries);
    records.arrange_by_key(|record| record.seq);
    records
}

/// The events from which a client can resume. The journal's own notes have no sequence number.
fn records(entries: Vec<Entry>) -> Vec<Record> {
    let events = entries.into_iter().filter_map(Entry::into_event);
    events.filter(|record| record.seq > 0).collect()
}

/// Writes the stored events after `after`, and then new ones until the console disconnects.
fn follow(stream: &mut UnixStream, journals: &Journals, after: u64) -> io::Result<()> {
    let tails = |path: PathBuf| (path.clone(), Tail::from_end(&path));
    let mut tails: BTreeMap<PathBuf, Tail> = journals.streamed().into_iter().map(tails).collect();
    let mut stored = stored(journals);
    // Events written between opening the tails and reading the stored ones appear in both.
    let known: HashSet<u64> = stored.iter().map(|record| record.seq).collect();
    stored.retain(|record| record.seq > after);
    write(stream, &Reply::Records(stored))?;
    stream.set_read_timeout(Some(POLL_INTERVAL))?;
    let mut byte = [0];
    loop {
        match stream.read(&mut byte) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        for path in journals.streamed() {
            let tail = tails
                .entry(path)
                .or_insert_with_key(|path: &PathBuf| Tail::from_start(Path::new(path)));
            for record in records(tail.read_new()).into_iter().filter(|it| !known.contains(&it.seq))
            {
                write(stream, &Reply::Event(record))?;
            }
        }
    }
}

fn write(stream: &mut UnixStream, reply: &Reply) -> io::Result<()> {
    let mut text = serde_json::to_vec(reply)?;
    text.push(b'\n');
    stream.write_all(&text)
}

#[cfg(test)]
mod tests {
    use control::Severity;
    use control::journal::{EntryContent, PROXY};
    use journal::path;

    use super::*;

    #[test]
    fn proxy_events_are_streamed_like_those_of_a_role() {
        let directory = tempfile::tempdir().unwrap();
        let roles = vec![path(directory.path(), "failover", "")];
        let journals = Journals { roles, directories: vec![directory.path().to_owned()] };
        let line = |seq: u64| {
            let time = control::Timestamp::from_micros(seq);
            let record = journal::event(time, Severity::Info, "server-up", "x".to_owned());
            let entry = Entry {
                number: seq,
                node: "h".into(),
                role: PROXY.into(),
                boot: "b".into(),
                up: time,
                address: None,
                peer: None,
                repeated: 0,
                public: true,
                what: EntryContent::Event(Record { seq, ..record }),
            };
            serde_json::to_string(&entry).unwrap() + "\n"
        };
        let file = path(directory.path(), PROXY, "_web");
        std::fs::write(&file, line(5) + &line(6)).unwrap();
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        let serving = std::thread::spawn(move || serve(theirs, &journals));
        ours.write_all(b"{\"request\":\"events\",\"after\":5}\n").unwrap();
        let mut reader = BufReader::new(ours.try_clone().unwrap());
        let mut next = || -> Reply {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            serde_json::from_str(&line).unwrap()
        };
        let numbers = |reply| match reply {
            Reply::Records(records) => records.iter().map(|it| it.seq).collect(),
            Reply::Event(record) => vec![record.seq],
            other => panic!("{other:?}"),
        };
        assert_eq!(numbers(next()), [6]);
        let mut journal = std::fs::File::options().append(true).open(&file).unwrap();
        journal.write_all(line(7).as_bytes()).unwrap();
        assert_eq!(numbers(next()), [7]);
        ours.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(serving.join().unwrap().is_ok());
    }
}
