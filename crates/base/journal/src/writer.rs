//! Writes the journal on a separate thread, because the role's loop must never wait for a disk.
//!
//! ```text
//!  role's thread                       journal thread
//!  ─────────────                       ────────────────────────────────────────────────────────
//!   add_event ──────┐ bounded queue ─► limits ─► number ─► file (memory while it cannot be written)
//!   add_input ──────┘                                └───► webhooks
//! ```
//!
//! Each role and each proxy master writes its own file. They need no coordination, and events of thousands of servers
//! cannot push out those of the virtual IPs. The supervisor has no threads, so it reports a role's death to the role's
//! next process ([`control::supervisor::Launch::death`]).
//!
//! Only proxies, as after `-sf`, and the writers of the override store may share a file. They write one at a time, and
//! each continues the other's numbering.

use std::cell::Cell;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use control::format::Format;
use control::journal::{APPLY, Entry, EntryContent, OVERRIDES, PROXY, STOPPED};
use control::{Record, Severity, Timestamp};
use vrrp::{Recorded, Step};

use crate::delivery::Delivery;
use crate::file::{self, FileWriter, WriterLock};
use crate::limits::{Admission, Limits};
use crate::outages::Outages;
use crate::paths;
use crate::relay::Relay;
use crate::webhook::{Published, WebhookConfig};

/// Maximum number of queued entries. Further ones are lost, and counted.
const QUEUE: usize = 4096;
/// Entries are written together up to this size, in bytes.
const BATCH: usize = 256 << 10;
/// Stack size, sufficient for JSON; a daemon that locks its memory pays for every page.
const STACK: usize = 256 << 10;
/// Timeout for writing the remaining entries at exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// With webhooks: the interval for polling relayed journals and the daemon's settings, and for retrying a failed start.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The routers that an event is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Routers {
    /// The address from which the instance sends its adverts.
    pub own: Option<IpAddr>,
    /// The router whose advert directly caused the event.
    pub peer: Option<IpAddr>,
}

/// The handle to the journal thread. Only [`Journal::end`] blocks.
pub struct Journal {
    queue: SyncSender<Item>,
    lost: Arc<AtomicU64>,
    /// The last sequence number that [`Journal::add_unnumbered`] assigned.
    last: u64,
    is_new_file: Arc<AtomicBool>,
    ended: Receiver<()>,
    /// The thread's work, kept here until the thread could be started.
    work: Cell<Option<Work>>,
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").field("lost", &self.lost).finish_non_exhaustive()
    }
}

/// The body of the journal thread.
type Work = Box<dyn FnOnce() + Send>;

/// Variants are boxed, because the queue allocates all its slots up front.
enum Item {
    Event(Box<(Record, Timestamp, Routers)>),
    Input(Box<Recorded>),
    /// Loads the settings, which may block on the disk.
    Webhooks(Box<dyn FnOnce() -> io::Result<Option<WebhookConfig>> + Send>),
    Follow(Box<Published>),
    Relay(Box<Relay>),
}

/// The fields that all entries of a process share.
#[derive(Clone, Debug)]
pub struct Origin {
    pub path: PathBuf,
    pub node: String,
    pub role: String,
    /// The kernel's id of this boot.
    pub boot: String,
    /// The process is the first of its role since the daemon started.
    pub is_first: bool,
    /// The records of the role's earlier processes. The latest may not have reached the disk.
    pub earlier: Vec<Record>,
}

impl Journal {
    /// Starts the thread. If that fails, entries are queued, and each new one retries the start.
    pub fn start(origin: Origin) -> Self {
        let (queue, items) = sync_channel(QUEUE);
        let (lost, is_new_file) = (Arc::default(), Arc::default());
        let (end, ended) = sync_channel(0);
        let writer = (Arc::clone(&lost), Arc::clone(&is_new_file));
        let work: Work = Box::new(move || {
            Writer::new(origin, writer.0, writer.1).run(&items);
            drop(end);
        });
        let work = Cell::new(Some(work));
        let journal = Self { queue, lost, last: 0, is_new_file, ended, work };
        if let Err(error) = journal.ensure_thread() {
            log::warn!("the journal cannot be written yet: {error}");
        }
        journal
    }

    fn ensure_thread(&self) -> io::Result<()> {
        let Some(work) = self.work.take() else { return Ok(()) };
        // `spawn` drops its closure when it fails, so the work is sent afterwards.
        let (sender, receiver) = sync_channel::<Work>(1);
        let builder = thread::Builder::new().name("journal".into()).stack_size(STACK);
        if let Err(error) = builder.spawn(move || receiver.recv().map(|work| work())) {
            self.work.set(Some(work));
            return Err(error);
        }
        let _ = sender.send(work);
        Ok(())
    }

    /// Adds an event and assigns its sequence number. `lost`: the number of events that were lost before it.
    pub fn add_unnumbered(&mut self, mut record: Record, lost: u64) {
        self.last = record.time.micros.max(self.last + 1);
        record.seq = self.last;
        self.lost.fetch_add(lost, Ordering::Relaxed);
        self.add_event(record, Routers::default());
    }

    /// Adds an event that already has its sequence number.
    pub fn add_event(&self, record: Record, routers: Routers) {
        let up = up_at(record.time);
        self.put(Item::Event(Box::new((record, up, routers))));
    }

    /// Adds an input of the virtual routers.
    pub fn add_input(&self, input: Recorded) {
        self.put(Item::Input(Box::new(input)));
    }

    /// Whether a new file was started since the last call.
    pub fn has_new_file(&self) -> bool {
        self.is_new_file.load(Ordering::Relaxed) && self.is_new_file.swap(false, Ordering::Relaxed)
    }

    /// Sets the webhooks that receive events. `config` runs on the journal thread, so it may block.
    pub fn configure_webhooks(
        &self,
        config: impl FnOnce() -> io::Result<Option<WebhookConfig>> + Send + 'static,
    ) {
        self.put(Item::Webhooks(Box::new(config)));
    }

    /// From now on, applies the webhook settings that a daemon publishes.
    pub fn follow_webhooks(&self, published: Published) {
        self.put(Item::Follow(Box::new(published)));
    }

    /// Also delivers the events of `standfast apply`, and of `standfast server` with this override store.
    /// `configuration` is the keepalived.conf that names the webhooks. Call it after [`Journal::configure_webhooks`].
    pub fn relay_commands(&self, store: Option<&Path>, configuration: &Path) {
        let applied = paths::path(&paths::directory(), APPLY, "");
        for path in store.map(|it| it.with_extension("journal")).into_iter().chain([applied]) {
            self.put(Item::Relay(Box::new(Relay::new(path, configuration))));
        }
    }

    fn put(&self, item: Item) {
        // The first failure was logged.
        let _ = self.ensure_thread();
        if self.queue.try_send(item).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Writes the queued entries and ends the thread, waiting at most one second.
    pub fn end(self) {
        if let Err(error) = self.ensure_thread() {
            return log::warn!("the last events are not in the journal: {error}");
        }
        let Self { queue, ended, .. } = self;
        drop(queue);
        if ended.recv_timeout(EXIT_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            log::warn!("the last events are not in the journal: the disk write timed out");
        }
    }
}

/// Converts the wall-clock time of an event to the time since boot.
fn up_at(time: Timestamp) -> Timestamp {
    let (up, now) = (Timestamp::from_duration(sys::clock::since_boot()), Timestamp::now());
    Timestamp::from_micros(up.micros.saturating_sub(now.micros.saturating_sub(time.micros)))
}

/// An event without a subject.
pub fn event(time: Timestamp, severity: Severity, kind: &str, message: String) -> Record {
    Record {
        seq: 0,
        time,
        severity,
        subject: None,
        kind: kind.to_owned(),
        from: None,
        to: None,
        message,
        cause: None,
        hint: None,
    }
}

/// The state of the thread.
struct Writer {
    origin: Origin,
    file: FileWriter,
    /// Held from the numbering of an event until it is written.
    lock: Option<WriterLock>,
    limits: Limits,
    outages: Outages,
    /// The number of the last event.
    number: u64,
    text: Vec<u8>,
    /// `text` contains a full snapshot of the virtual routers.
    has_state: bool,
    delivery: Delivery,
    relays: Vec<Relay>,
    published: Option<Published>,
    lost: Arc<AtomicU64>,
    is_new_file: Arc<AtomicBool>,
}

impl Writer {
    fn new(origin: Origin, lost: Arc<AtomicU64>, is_new_file: Arc<AtomicBool>) -> Self {
        let last = file::last_event(&origin.path);
        let mut writer = Self {
            file: FileWriter::new(origin.path.clone()),
            lock: None,
            limits: Limits::default(),
            outages: Outages::default(),
            number: last.as_ref().map_or(0, |last| last.number),
            text: Vec::new(),
            has_state: false,
            delivery: Delivery::new(origin.path.clone(), origin.path.with_extension("webhooks")),
            relays: Vec::new(),
            published: None,
            lost,
            is_new_file,
            origin,
        };
        let earlier = std::mem::take(&mut writer.origin.earlier);
        match last {
            Some(last) if writer.origin.is_first => writer.record_unclean_exit(&last),
            Some(last) => writer.write_missing(&last, earlier),
            None => {}
        }
        writer
    }

    /// Writes the records that a crashed process did not get to the disk.
    fn write_missing(&mut self, last: &Entry, earlier: Vec<Record>) {
        let Some(written) = last.event().map(|event| event.seq) else { return };
        for record in earlier.into_iter().filter(|record| record.seq > written) {
            let up = up_at(record.time);
            self.write(record, up, Routers::default(), 0);
        }
    }

    /// Records that the previous run ended without a planned stop, if it did.
    fn record_unclean_exit(&mut self, last: &Entry) {
        let Some(event) = last.event().filter(|event| event.kind != STOPPED) else { return };
        let text = if last.boot != self.origin.boot {
            "the machine went down without a clean shutdown: power loss, crash or reset"
        } else if self.origin.role == PROXY {
            "the proxy was killed before it could stop"
        } else {
            "the daemon was killed before it could stop"
        };
        let when = sys::logging::local_time(event.time.secs());
        let now = Timestamp::now();
        let mut record = self::event(now, Severity::Warning, "cut-off", text.to_owned());
        record.cause = Some(format!("nothing was written after {when}"));
        self.write(
            record,
            Timestamp::from_duration(sys::clock::since_boot()),
            Routers::default(),
            0,
        );
    }

    fn run(mut self, items: &Receiver<Item>) {
        loop {
            let follow = self.delivery.config().map(|_| POLL_INTERVAL);
            let first = match self.file.retry_in(Instant::now()).into_iter().chain(follow).min() {
                None => items.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(pause) => items.recv_timeout(pause),
            };
            if let Some(published) = &mut self.published
                && published.refresh()
            {
                let config = published.config();
                self.set_webhooks(config);
            }
            self.start_webhooks();
            match first {
                Ok(item) => self.handle(item),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            while self.text.len() < BATCH
                && let Ok(item) = items.try_recv()
            {
                self.handle(item);
            }
            self.flush();
            self.relays.iter_mut().for_each(|relay| relay.poll(self.delivery.config()));
        }
        self.flush();
        let deadline = Instant::now() + EXIT_TIMEOUT / 2;
        self.relays.into_iter().for_each(|relay| relay.end(deadline));
        self.delivery.end(deadline);
    }

    /// Locks a shared file, and continues the numbering of its other writers.
    fn lock_file(&mut self) {
        if ![PROXY, OVERRIDES].contains(&self.origin.role.as_str()) || self.lock.is_some() {
            return;
        }
        self.lock = Some(WriterLock::acquire(&self.origin.path));
        if self.file.check_for_other_writers()
            && let Some(last) = file::last_event(&self.origin.path)
        {
            self.number = self.number.max(last.number);
            self.outages.written_up_to(last.number);
        }
    }

    fn flush(&mut self) {
        let is_new = self.file.write(&mut self.text, Instant::now());
        self.lock = None;
        if is_new && !self.has_state {
            self.is_new_file.store(true, Ordering::Relaxed);
        }
        self.has_state &= !self.text.is_empty();
    }

    fn handle(&mut self, item: Item) {
        match item {
            Item::Event(it) => {
                let (record, up, routers) = *it;
                self.lock_file();
                if !self.outages.admit(&record, &self.origin.path) {
                    return;
                }
                let lost = self.lost.swap(0, Ordering::Relaxed);
                match self.limits.admit(&record, up, lost) {
                    Admission::Refused => {}
                    Admission::Admitted { dropped, repeated } => {
                        if dropped > 0 {
                            let text = format!("{dropped} events were dropped from the journal");
                            let mut note = event(record.time, Severity::Warning, "left-out", text);
                            note.cause = Some("too many events at once".to_owned());
                            self.write(note, up, Routers::default(), 0);
                        }
                        self.write(record, up, routers, repeated);
                    }
                }
            }
            Item::Input(input) => {
                self.has_state |= matches!(input.step, Step::Begin { .. });
                let up = Timestamp::from_duration(Duration::from_nanos(input.time.mono.nanos()));
                self.put(&self.entry(0, up, Routers::default(), 0, EntryContent::Input(input)));
            }
            Item::Follow(published) => self.published = Some(*published),
            Item::Relay(mut relay) => {
                relay.poll(self.delivery.config());
                self.relays.push(*relay);
            }
            Item::Webhooks(config) => {
                // Loading may be slow, so release the lock first.
                if self.lock.is_some() {
                    self.flush();
                }
                self.set_webhooks(config());
            }
        }
    }

    fn set_webhooks(&mut self, config: io::Result<Option<WebhookConfig>>) {
        match config {
            Ok(config) => self.delivery.configure(config),
            Err(error) => log::warn!("webhooks stay unchanged: {error}"),
        }
        self.start_webhooks();
    }

    fn start_webhooks(&mut self) {
        if self.delivery.needs_start() {
            self.lock_file();
            self.flush();
            self.delivery.start(self.number);
        }
    }

    fn write(&mut self, record: Record, up: Timestamp, routers: Routers, repeated: u64) {
        self.lock_file();
        self.number += 1;
        let entry = self.entry(self.number, up, routers, repeated, EntryContent::Event(record));
        self.put(&entry);
        self.delivery.post(&entry);
    }

    fn entry(
        &self,
        number: u64,
        up: Timestamp,
        routers: Routers,
        repeated: u64,
        what: EntryContent,
    ) -> Entry {
        Entry {
            number,
            node: self.origin.node.clone(),
            role: self.origin.role.clone(),
            boot: self.origin.boot.clone(),
            up,
            address: routers.own,
            peer: routers.peer,
            repeated,
            public: true,
            what,
        }
    }

    fn put(&mut self, entry: &Entry) {
        let length = self.text.len();
        match serde_json::to_writer(&mut self.text, &Format::Journal.versioned(entry)) {
            Ok(()) => self.text.push(b'\n'),
            Err(error) => {
                self.text.truncate(length);
                log::warn!("journal: {error}");
            }
        }
    }
}

#[cfg(test)]
mod tests;
