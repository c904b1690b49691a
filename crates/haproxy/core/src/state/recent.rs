//! Counts failed and slow requests by minute, cause, server and path (`standfast tail --since`).
//!
//! Each thread counts in its own `Minute`, and moves it to the shared archive when the next one starts. A repeated
//! error thus takes an uncontended lock and allocates nothing. Other requests cost a few comparisons.
//!
//! What exceeds a limit loses detail, but is still counted: first the path, then the cause and server.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use control::Timestamp;
use control::recent::{
    Cause, Group, Kind, MAX_EXAMPLES, MAX_PATHS, PathCount, Query, RETENTION, Recorded, SLOW_MS,
    Summary, Tally,
};
use control::requests::{CompletedRequest, PhaseDurations};
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_io::thread::current_number;
use sample::record::Record;
use sample::termination::Phase;
use sorting::Arrange as _;

use super::Generation;
use super::outage::has_failed;
use super::tail::{check_names, entry_without_target, method_and_target, separators, statuses};

/// The maximum number of causes in a minute.
const MAX_CAUSES: usize = 256;
/// The maximum number of causes, paths and examples in the archive. A minute there has at most three times
/// [`MAX_CAUSES`], so at least 21 minutes fit.
const MAX_ROWS: usize = 16_384;
/// Longer paths are truncated, in bytes.
const MAX_PATH_LENGTH: usize = 128;
/// Longer methods are truncated, in bytes.
const MAX_METHOD_LENGTH: usize = 24;
/// Threads beyond this number share a shard.
const SHARDS: usize = 32;

/// The failed and slow requests of a process. Lock order: shards by index, then the archive.
#[derive(Debug)]
pub struct RecentRequests {
    shards: Box<[Shard; SHARDS]>,
    archive: Mutex<Archive>,
}

/// The minute in which a thread last recorded a request. The `Arc` lets a query read it without the lock.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(Mutex<Option<Arc<Minute>>>);

#[derive(Debug)]
struct Archive {
    minutes: BTreeMap<u64, Arc<Minute>>,
    rows: usize,
    kept_since: Timestamp,
}

/// The requests that ended in one minute.
#[derive(Clone, Debug, Default)]
struct Minute {
    /// Minutes since 1970.
    number: u64,
    /// Sorted by [`Entry::key`].
    entries: Vec<Entry>,
    /// The totals of the requests whose cause did not fit.
    overflow: Summary,
}

/// The requests of a minute that have one cause.
#[derive(Clone, Debug)]
struct Entry {
    cause: Cause,
    tally: Tally,
    paths: Vec<PathEntry>,
    examples: Vec<CompletedRequest>,
}

#[derive(Clone, Debug)]
struct PathEntry {
    /// At most one byte longer than [`MAX_PATH_LENGTH`], which marks it as truncated.
    path: Vec<u8>,
    tally: Tally,
    /// Its count plus the rank of the path that it replaced.
    rank: u64,
}

/// A borrowed [`Cause`].
type Key<'a> = (Option<&'a str>, Option<&'a str>, &'a str, Kind, [Option<u16>; 2], &'a [u8]);

impl RecentRequests {
    fn new(now: Timestamp) -> Self {
        let archive = Archive { minutes: BTreeMap::new(), rows: 0, kept_since: now };
        Self { shards: Box::default(), archive: Mutex::new(archive) }
    }

    /// Records a finished request, if it has failed or was slow.
    #[inline]
    pub(crate) fn observe(&self, record: &Record, spent: PhaseDurations) {
        if let Some(kind) = classify(record, spent) {
            self.record(current_number() as usize, kind, record, spent, now());
        }
    }

    #[cold]
    fn record(
        &self,
        thread: usize,
        kind: Kind,
        record: &Record,
        spent: PhaseDurations,
        now: Timestamp,
    ) {
        let number = now.secs() / 60;
        let mut shard = lock(&self.shards[thread % SHARDS].0);
        if let Some(past) = shard.take_if(|it| it.number != number) {
            lock(&self.archive).add(past, now);
        }
        let minute = shard.get_or_insert_with(|| Arc::new(Minute { number, ..Minute::default() }));
        Arc::make_mut(minute).record(kind, record, spent, now);
    }

    /// The requests that match a query.
    ///
    /// # Errors
    /// One sentence that says which filter is invalid.
    pub fn query(&self, query: &Query, generation: &Generation) -> Result<Recorded, String> {
        let recorded = self.select(query, now())?;
        // A removed server may still have records.
        if recorded.summary.groups.is_empty() {
            check_names([&query.frontend, &query.backend, &query.server], generation)?;
        }
        Ok(recorded)
    }

    fn select(&self, query: &Query, now: Timestamp) -> Result<Recorded, String> {
        let filter = Filter::new(query)?;
        let (minutes, kept_since) = self.snapshot(now);
        let in_window = minutes.iter().filter(|it| it.number >= query.since.secs() / 60);
        let summary = Summary::merged(in_window.map(|it| filter.summarize(it)));
        Ok(Recorded { kept_since, summary })
    }

    /// All minutes, and the time from which they are complete.
    fn snapshot(&self, now: Timestamp) -> (Vec<Arc<Minute>>, Timestamp) {
        // With all locks held, no minute is on its way to the archive.
        let mut shards = self.shards.each_ref().map(|shard| lock(&shard.0));
        let mut archive = lock(&self.archive);
        for shard in &mut shards {
            if let Some(past) = shard.take_if(|it| it.number != now.secs() / 60) {
                archive.add(past, now);
            }
        }
        archive.expire(now);
        let current = shards.iter().filter_map(|shard| shard.as_ref());
        (archive.minutes.values().chain(current).cloned().collect(), archive.kept_since)
    }
}

impl Default for RecentRequests {
    fn default() -> Self {
        Self::new(timestamp(SystemTime::now()))
    }
}

impl Archive {
    fn add(&mut self, minute: Arc<Minute>, now: Timestamp) {
        let mut minute = Arc::unwrap_or_clone(minute);
        if let Some(known) = self.minutes.remove(&minute.number) {
            self.rows -= known.rows();
            let mut known = Arc::unwrap_or_clone(known);
            known.merge(minute);
            minute = known;
        }
        minute.compact();
        self.rows += minute.rows();
        self.minutes.insert(minute.number, Arc::new(minute));
        self.expire(now);
    }

    fn expire(&mut self, now: Timestamp) {
        let present = now.secs() / 60;
        // After the clock was set back, minutes of the future would be in every window.
        let future = self.minutes.split_off(&(present + 2));
        self.rows -= future.values().map(|it| it.rows()).sum::<usize>();
        let mut first = present.saturating_sub(RETENTION / 60);
        while let Some(oldest) = self.minutes.first_entry()
            && (*oldest.key() < first || self.rows > MAX_ROWS)
        {
            first = first.max(oldest.key() + 1);
            self.rows -= oldest.remove().rows();
        }
        self.kept_since = self.kept_since.max(Timestamp::from_micros(first * 60_000_000)).min(now);
    }
}

impl Minute {
    fn record(&mut self, kind: Kind, record: &Record, spent: PhaseDurations, now: Timestamp) {
        let tally = Tally { count: 1, first: now, last: now, longest_wait_ms: wait(spent) };
        let status = Some(record.status).filter(|it| *it != 0);
        let server_status = (kind == Kind::ServerError).then_some(record.server_status);
        let (backend, server) = (record.backend.as_deref(), record.server.as_deref());
        let termination = &record.termination.letters()[..];
        let key = (server, backend, &*record.frontend, kind, [status, server_status], termination);
        let index = match self.find(key) {
            Ok(index) => {
                self.entries[index].tally.add(tally);
                index
            }
            Err(_) if self.entries.len() >= MAX_CAUSES => return self.overflow.count(kind, 1),
            Err(index) => {
                let cause = Cause {
                    kind,
                    status,
                    server_status,
                    termination: record.termination.to_string(),
                    frontend: record.frontend.to_string(),
                    backend: backend.map(str::to_owned),
                    server: server.map(str::to_owned),
                };
                let entry = Entry { cause, tally, paths: Vec::new(), examples: Vec::new() };
                self.entries.insert(index, entry);
                index
            }
        };
        let entry = &mut self.entries[index];
        let request = method_and_target(record).map(|(method, target)| (method, path(target)));
        if let Some((_, path)) = request {
            entry.count_path(path, tally);
        }
        if entry.examples.len() < MAX_EXAMPLES {
            entry.examples.push(CompletedRequest {
                method: request.map(|(method, _)| printable(method, MAX_METHOD_LENGTH)),
                path: request.map(|(_, path)| printable(path, MAX_PATH_LENGTH)),
                ..entry_without_target(record, spent)
            });
        }
    }

    fn find(&self, key: Key<'_>) -> Result<usize, usize> {
        self.entries.binary_search_by(|it| it.key().cmp(&key))
    }

    /// Adds another thread's requests of the same minute.
    fn merge(&mut self, other: Self) {
        self.overflow.failed += other.overflow.failed;
        self.overflow.slow += other.overflow.slow;
        for entry in other.entries {
            match self.find(entry.key()) {
                Ok(index) => self.entries[index].merge(entry),
                Err(_) if self.entries.len() >= MAX_CAUSES => {
                    self.overflow.count(entry.cause.kind, entry.tally.count);
                }
                Err(index) => self.entries.insert(index, entry),
            }
        }
    }

    /// Limits the paths and the examples to [`MAX_CAUSES`] each, shared equally among the causes.
    fn compact(&mut self) {
        let share = MAX_CAUSES / self.entries.len().max(1);
        for entry in &mut self.entries {
            entry.paths.arrange_by_key(|it| std::cmp::Reverse(it.tally.count));
            entry.paths.truncate(share.min(MAX_PATHS));
            entry.paths.shrink_to_fit();
            entry.examples.truncate(share.min(MAX_EXAMPLES));
            entry.examples.shrink_to_fit();
        }
        self.entries.shrink_to_fit();
    }

    fn rows(&self) -> usize {
        self.entries.iter().map(|it| 1 + it.paths.len() + it.examples.len()).sum()
    }
}

impl Entry {
    fn key(&self) -> Key<'_> {
        let Cause { kind, status, server_status, termination, frontend, backend, server } =
            &self.cause;
        let statuses = [*status, *server_status];
        (server.as_deref(), backend.as_deref(), frontend, *kind, statuses, termination.as_bytes())
    }

    /// Counts a path by the Space-Saving algorithm: a new path replaces the one with the lowest rank, so a frequent path
    /// is kept however many others came first.
    fn count_path(&mut self, path: &[u8], tally: Tally) {
        if let Some(known) = self.paths.iter_mut().find(|it| it.path == path) {
            known.tally.add(tally);
            known.rank += 1;
        } else if self.paths.len() < MAX_PATHS {
            self.paths.push(PathEntry { path: path.to_vec(), tally, rank: 1 });
        } else if let Some(rarest) = self.paths.iter_mut().min_by_key(|it| it.rank) {
            path.clone_into(&mut rarest.path);
            rarest.tally = tally;
            rarest.rank += 1;
        }
    }

    fn merge(&mut self, other: Self) {
        self.tally.add(other.tally);
        self.examples.extend(other.examples);
        for path in other.paths {
            match self.paths.iter_mut().find(|it| it.path == path.path) {
                Some(known) => known.tally.add(path.tally),
                None => self.paths.push(path),
            }
        }
    }
}

/// A parsed [`Query`].
struct Filter<'q> {
    query: &'q Query,
    statuses: Option<RangeInclusive<u16>>,
    /// In the form that paths are shown in.
    prefix: Option<String>,
}

impl<'q> Filter<'q> {
    fn new(query: &'q Query) -> Result<Self, String> {
        let prefix = query.path.as_deref().map(|text| match text.as_bytes() {
            bytes if bytes.len() > MAX_PATH_LENGTH => {
                Err(format!("only the first {MAX_PATH_LENGTH} bytes of a path are kept"))
            }
            bytes if path(bytes) != bytes => {
                Err(format!("`{text}`: only paths are kept, without host and parameters"))
            }
            bytes => Ok(printable(bytes, MAX_PATH_LENGTH)),
        });
        let statuses = query.status.as_deref().map(statuses).transpose()?;
        Ok(Self { query, statuses, prefix: prefix.transpose()? })
    }

    fn summarize(&self, minute: &Minute) -> Summary {
        let Query { since: _, frontend, backend, server, status, path } = self.query;
        let mut summary = minute.overflow.clone();
        if [frontend, backend, server, status, path].iter().any(|it| it.is_some()) {
            summary = Summary { uncertain: summary.failed + summary.slow, ..Summary::default() };
        }
        for entry in minute.entries.iter().filter(|it| self.matches(&it.cause)) {
            if self.prefix.is_some() && !entry.paths.is_empty() {
                let with_path: u64 = entry.paths.iter().map(|it| it.tally.count).sum();
                summary.uncertain += entry.tally.count - with_path;
            }
            if let Some(group) = self.group(entry) {
                summary.count(group.cause.kind, group.tally.count);
                summary.groups.push(group);
            }
        }
        summary
    }

    fn matches(&self, cause: &Cause) -> bool {
        let Query { frontend, backend, server, .. } = self.query;
        let sent = [cause.status, cause.server_status];
        frontend.as_ref().is_none_or(|it| *it == cause.frontend)
            && (backend.is_none() || *backend == cause.backend)
            && (server.is_none() || *server == cause.server)
            && (self.statuses.as_ref())
                .is_none_or(|range| sent.iter().flatten().any(|it| range.contains(it)))
    }

    /// The requests of an entry whose path matches.
    fn group(&self, entry: &Entry) -> Option<Group> {
        let matches = |path: &str| self.prefix.as_ref().is_none_or(|it| path.starts_with(it));
        let (mut paths, mut matching) = (Vec::new(), None::<Tally>);
        for PathEntry { path, tally, .. } in &entry.paths {
            let path = printable(path, MAX_PATH_LENGTH);
            if matches(&path) {
                paths.push(PathCount { path, count: tally.count });
                matching.get_or_insert(Tally { count: 0, ..*tally }).add(*tally);
            }
        }
        let examples = entry.examples.iter().filter(|it| matches(it.path.as_deref().unwrap_or("")));
        Some(Group {
            cause: entry.cause.clone(),
            tally: if self.prefix.is_some() { matching? } else { entry.tally },
            paths,
            nodes: BTreeMap::new(),
            examples: examples.cloned().collect(),
        })
    }
}

/// Why a request is recorded, if it is.
#[inline]
fn classify(record: &Record, spent: PhaseDurations) -> Option<Kind> {
    // Services such as `<STATS>` are part of the proxy.
    let is_server = || record.server.as_ref().is_some_and(|name| !name.starts_with('<'));
    let is_tunnel = || {
        record.status == 101 || method_and_target(record).is_some_and(|(it, _)| it == b"CONNECT")
    };
    let is_tarpit = record.termination.phase == Phase::Tarpit;
    if record.server_status >= 500 && is_server() {
        Some(Kind::ServerError)
    } else if has_failed(record) {
        Some(Kind::ProxyError)
    } else {
        (wait(spent) >= SLOW_MS && record.http && !is_tarpit && !is_tunnel()).then_some(Kind::Slow)
    }
}

/// The time from the request headers to the response headers, in milliseconds.
#[inline]
fn wait(spent: PhaseDurations) -> u64 {
    spent.queue + spent.connect + spent.server
}

/// The part of a target that is stored: no credentials, host or parameters. It is `*` if the target has no path.
fn path(target: &[u8]) -> &[u8] {
    let path = http::url::path(target);
    let mut path = &path[..path.len().min(MAX_PATH_LENGTH + 1)];
    let mut offset = 0;
    for chunk in path.utf8_chunks() {
        if let Some((at, ..)) = separators(chunk.valid()).find(|(.., it)| "?#;".contains(*it)) {
            path = &path[..offset + at];
            break;
        }
        offset += chunk.valid().len() + chunk.invalid().len();
    }
    if path.is_empty() { b"*" } else { path }
}

/// Percent-encodes all but printable ASCII, and replaces the bytes beyond `limit` with `…`.
fn printable(bytes: &[u8], limit: usize) -> String {
    let mut text = String::with_capacity(bytes.len().min(limit));
    for &byte in bytes.iter().take(limit) {
        match byte.is_ascii_graphic() {
            true => text.push(byte.into()),
            // Writing to a string cannot fail.
            false => _ = write!(text, "%{byte:02X}"),
        }
    }
    if bytes.len() > limit {
        text.push('…');
    }
    text
}

fn now() -> Timestamp {
    timestamp(clock::date(clock::now()))
}

fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::from_micros(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

#[cfg(test)]
mod tests;
