//! A connection between two peers after the handshake. Each side sends the changes to its tables, acknowledges the
//! updates that it receives, and sends a full resync on request.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use proxy_select::Time;
use proxy_select::stick::{Changed, Data, DumpCursor, Table};

use crate::Fault;
use crate::definition::{Definition, put_definition};
use crate::encoding::{Reader, put};
use crate::entry::{self, Field};
use crate::message::Message;
use crate::names::{ReceivedNames, SentNames};

/// A peer without a sign of life for this long is considered dead.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A heartbeat is sent after this long without other output.
const HEARTBEAT: Duration = Duration::from_secs(3);
/// A change that is sent within this time is sent without a remaining lifetime, as if it had just happened.
const PROMPT: Duration = Duration::from_secs(1);
/// The number of entries per batch of output.
const BATCH: usize = 200;
/// The maximum number of tables that a peer may define.
const MAX_TABLES: usize = 4096;
/// The number of initial updates that are recognized when a replacement session resends them.
const MAX_DIGESTS: usize = 4096;

/// A shared table, and its name in the protocol.
#[derive(Clone, Debug)]
pub struct Shared {
    /// `t1`, or `/t1` for a table declared in the `peers` section.
    pub name: Arc<str>,
    pub table: Arc<Table>,
    /// `write-to`: another table that gets the received values that are not counters.
    pub write_to: Option<Arc<Table>>,
}

impl Shared {
    /// A table without `write-to`.
    pub fn new(name: impl Into<Arc<str>>, table: Arc<Table>) -> Self {
        Self { name: name.into(), table, write_to: None }
    }
}

/// The peer's synchronization progress for one local table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The last change that the peer has acknowledged.
    pub confirmed: u64,
    /// The last change that was sent.
    pub sent: u64,
    /// The peer's ID for the table, its last update ID, and its bit mask of data types; 0: it has not defined the
    /// table.
    pub remote: (u32, u32, u64),
    /// The peer's updates up to this ID were applied in an earlier session: see [`Self::renewed`].
    pub known: Option<u32>,
}

impl Position {
    /// For a session that replaces one with the same process, as when both sides connect at once. The peer resends
    /// its unacknowledged updates, and our counters may have advanced since.
    #[must_use]
    pub fn renewed(self) -> Self {
        let last = (self.remote.1 > 0).then_some(self.remote.1);
        Self { known: self.known.max(last), ..self }
    }
}

/// A resync event caused by the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The peer has requested a full resync, which is now being sent.
    ResyncRequested,
    /// The peer's resync has ended or timed out. `true`: the peer is fully synchronized.
    ResyncFinished(bool),
    /// The peer has confirmed our resync.
    ResyncConfirmed,
}

/// The protocol state of one established connection.
#[derive(Debug)]
pub struct Session {
    tables: Arc<[Shared]>,
    positions: Vec<Position>,
    /// See [`Self::digests`].
    digests: Vec<u64>,
    /// The peer supports updates with a remaining lifetime.
    timed: bool,
    input: Vec<u8>,
    theirs: BTreeMap<u32, RemoteTable>,
    current_remote: Option<u32>,
    received_names: ReceivedNames,
    sent_names: SentNames,
    /// Which local tables we have defined in this session.
    defined: Vec<bool>,
    current_local: Option<usize>,
    /// The tables of which the peer has acknowledged an entry. It may not have the other tables yet.
    has_acknowledged: Vec<bool>,
    teaching: Teaching,
    request_pending: bool,
    /// We have requested a resync, and it has not ended yet.
    is_learning: bool,
    /// When the resync was requested, or when the last entry arrived.
    progress: Time,
    /// See [`Self::pause_changes`].
    is_paused: bool,
    /// See [`Self::has_caught_up`].
    has_caught_up: bool,
    confirms: u32,
    events: VecDeque<Event>,
    started: Time,
    /// When the peer last sent something, or accepted more of a full resync.
    last_alive: Time,
    last_sent: Time,
    heartbeats: (u32, u32),
}

/// A table that the peer has defined.
#[derive(Debug)]
struct RemoteTable {
    /// The index of the local table with the same name and key type.
    table: Option<usize>,
    /// The key type and length.
    key: (u64, u64),
    fields: Vec<Field>,
    last: u32,
    acknowledged: Option<u32>,
}

/// The progress of a full resync that we send.
#[derive(Debug)]
enum Teaching {
    No,
    /// The current table, the cursor in it, and the unused update numbers of each table.
    Copying(usize, DumpCursor, Vec<Range<u64>>),
    /// The peer has not confirmed the resync yet, which covers each table up to this update number.
    Waiting(Vec<u64>),
}

impl Session {
    /// `positions`: the progress of an earlier session, if any. `timed`: the peer supports version 2.1.
    pub fn new(tables: Arc<[Shared]>, positions: &[Position], timed: bool, now: Time) -> Self {
        let positions = (0..tables.len()).map(|index| {
            let Position { confirmed, known, .. } =
                positions.get(index).copied().unwrap_or_default();
            Position { confirmed, sent: confirmed, remote: (0, 0, 0), known }
        });
        Self {
            positions: positions.collect(),
            digests: Vec::new(),
            defined: vec![false; tables.len()],
            has_acknowledged: vec![false; tables.len()],
            tables,
            timed,
            input: Vec::new(),
            theirs: BTreeMap::new(),
            current_remote: None,
            received_names: ReceivedNames::default(),
            sent_names: SentNames::default(),
            current_local: None,
            teaching: Teaching::No,
            request_pending: false,
            is_learning: false,
            progress: now,
            is_paused: false,
            has_caught_up: false,
            confirms: 0,
            events: VecDeque::new(),
            started: now,
            last_alive: now,
            last_sent: now,
            heartbeats: (0, 0),
        }
    }

    /// Requests a full resync. No changes are sent until it ends: our counts start at zero, and the peer would treat
    /// them as newer than its own.
    pub fn request_resync(&mut self) {
        (self.request_pending, self.is_learning) = (true, true);
        // A resync reuses old update numbers.
        self.positions.iter_mut().for_each(|position| position.known = None);
    }

    /// Pauses or resumes the sending of changes, while a resync from another source is pending.
    pub fn pause_changes(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Starts sending a full resync without a request.
    pub fn teach(&mut self) {
        let numbers = self.tables.iter().map(|shared| shared.table.reserve_numbers()).collect();
        self.teaching = Teaching::Copying(0, DumpCursor::default(), numbers);
    }

    /// The peer's progress, in the order of the tables.
    pub fn positions(&self) -> &[Position] {
        &self.positions
    }

    /// Digests of the peer's first updates.
    pub fn digests(&self) -> &[u64] {
        &self.digests
    }

    /// Restores the [`Self::digests`] of the session whose positions were [renewed](Position::renewed).
    pub fn restore_digests(&mut self, digests: &[u64]) {
        self.digests = digests.to_vec();
    }

    /// Whether all local changes from before this session have been sent.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// The numbers of heartbeats sent and received.
    pub fn heartbeats(&self) -> (u32, u32) {
        self.heartbeats
    }

    /// Processes received bytes.
    ///
    /// # Errors
    /// The peer violated the protocol. The caller must close the connection.
    pub fn handle(&mut self, bytes: &[u8], now: Time) -> Result<(), Fault> {
        self.last_alive = now;
        let mut input = std::mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut rest = &input[..];
        while let Some((message, after)) = Message::first(rest)? {
            self.handle_message(message, now)?;
            rest = after;
        }
        let read = input.len() - rest.len();
        input.drain(..read);
        self.input = input;
        // A listen-only peer may never respond to the request, and our changes are paused while we wait.
        if self.is_learning && !self.request_pending && now >= self.progress + TIMEOUT {
            self.is_learning = false;
            self.events.push_back(Event::ResyncFinished(false));
        }
        Ok(())
    }

    fn handle_message(&mut self, message: Message<'_>, now: Time) -> Result<(), Fault> {
        match message {
            Message::ResyncRequest => {
                self.teach();
                self.events.push_back(Event::ResyncRequested);
            }
            Message::Finished | Message::Partial => {
                self.tables.iter().for_each(|shared| shared.table.sort_by_expiry());
                self.is_learning = false;
                self.confirms += 1;
                self.events.push_back(Event::ResyncFinished(message == Message::Finished));
            }
            Message::Confirm => {
                if let Teaching::Waiting(last) = &self.teaching {
                    for ((position, last), has_acknowledged) in
                        self.positions.iter_mut().zip(last).zip(&self.has_acknowledged)
                    {
                        position.sent = *last;
                        if *has_acknowledged {
                            position.confirmed = *last;
                        }
                    }
                    self.teaching = Teaching::No;
                    self.events.push_back(Event::ResyncConfirmed);
                }
            }
            Message::Heartbeat => self.heartbeats.1 += 1,
            Message::Update { incremental, timed, body } => {
                self.learn(incremental, timed, body, now)?;
            }
            Message::Define(body) => self.define(body)?,
            Message::Switch(body) => {
                let number = Reader(body).number()? as u32;
                let known = self.theirs.contains_key(&number).then_some(number);
                self.current_remote =
                    Some(known.ok_or(Fault::Protocol("a switch to an undefined table"))?);
            }
            Message::Acknowledge(body) => {
                let mut reader = Reader(body);
                let table = reader.number()?;
                self.acknowledged(table, reader.read_u32()?);
            }
            Message::Error => return Err(Fault::Reported),
            Message::Unknown => {}
        }
        Ok(())
    }

    fn define(&mut self, body: &[u8]) -> Result<(), Fault> {
        let Definition { number, name, key, store, bits } = Definition::read(body)?;
        if self.theirs.len() >= MAX_TABLES && !self.theirs.contains_key(&number) {
            return Err(Fault::Protocol("too many table definitions"));
        }
        let named = self.tables.iter().position(|shared| *shared.name == *name);
        let table = named.filter(|&at| entry::key_matches(key, self.tables[at].table.settings()));
        let ours = table.map(|at| &*self.tables[at].table);
        let fields = store.into_iter().map(|store| Field::new(store, ours)).collect();
        // A peer repeats a table's definition each time that it switches to the table.
        let before = self.theirs.remove(&number).filter(|before| before.table == table);
        let (last, acknowledged) = before.map_or((0, None), |it| (it.last, it.acknowledged));
        if let Some(at) = table {
            self.positions[at].remote = (number, last, bits);
        }
        self.theirs.insert(number, RemoteTable { table, key, fields, last, acknowledged });
        self.current_remote = Some(number);
        Ok(())
    }

    fn learn(
        &mut self,
        incremental: bool,
        timed: bool,
        body: &[u8],
        now: Time,
    ) -> Result<(), Fault> {
        self.progress = now;
        let theirs = self.current_remote.and_then(|number| self.theirs.get_mut(&number));
        let theirs = theirs.ok_or(Fault::Protocol("an entry before any table definition"))?;
        let mut reader = Reader(body);
        // Updates of an unknown or incompatible table are ignored.
        let Some(at) = theirs.table else {
            // They are still parsed, because all tables share the dictionary of server names.
            let _ = reader
                .take(4 * (usize::from(!incremental) + usize::from(timed)))
                .and_then(|_| entry::skip_key(theirs.key, &mut reader))
                .and_then(|()| {
                    entry::values(&theirs.fields, &mut self.received_names, &mut reader)
                });
            return Ok(());
        };
        theirs.last = if incremental { theirs.last.wrapping_add(1) } else { reader.read_u32()? };
        let expires =
            if timed { Some(Duration::from_millis(reader.read_u32()?.into())) } else { None };
        let Shared { table, write_to, .. } = &self.tables[at];
        let key = entry::key(table.settings().kind, &mut reader)?;
        let values = entry::values(&theirs.fields, &mut self.received_names, &mut reader)?;
        let position = &mut self.positions[at];
        position.remote.1 = theirs.last;
        let digest = || entry::digest(at, &key, &values);
        // A peer that we connected to sends no process ID. New data under an old number shows that it is a new process.
        position.known = position.known.filter(|known| {
            theirs.last <= *known
                && now < self.started + TIMEOUT
                && table.contains(&key, now)
                && self.digests.contains(&digest())
        });
        if position.known.is_none() {
            if self.digests.len() < MAX_DIGESTS {
                self.digests.push(digest());
            }
            if let Some(target) = write_to {
                // Counters would mix with those that the target counts itself.
                let is_set = |data| {
                    matches!(data, Data::ServerId | Data::ServerKey | Data::Gpt0 | Data::Gpt)
                };
                target.learn(&key, expires, values.iter().filter(|it| is_set(it.0)).cloned(), now);
            }
            // A full table evicts an old entry, or with `nopurge` drops this one.
            table.learn(&key, expires, values, now);
        }
        Ok(())
    }

    fn acknowledged(&mut self, table: u64, number: u32) {
        let index = (table as usize).wrapping_sub(1);
        let Some(position) = self.positions.get_mut(index) else { return };
        self.has_acknowledged[index] = true;
        if !matches!(self.teaching, Teaching::No) {
            return;
        }
        // The wire format has only the low 32 bits of an update number.
        let high = position.sent & !u64::from(u32::MAX);
        let number = high | u64::from(number);
        let number =
            if number > position.sent { number.checked_sub(1 << 32) } else { Some(number) };
        position.confirmed = position.confirmed.max(number.unwrap_or(0));
    }

    /// Returns the next pending event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Writes the next batch of output. `complete`: our tables are fully synchronized.
    ///
    /// Call it only when the connection has accepted all earlier output: during a full resync each call counts as a
    /// sign of life from the peer.
    pub fn poll_output(&mut self, complete: bool, now: Time, out: &mut Vec<u8>) {
        let before = out.len();
        if std::mem::take(&mut self.request_pending) {
            Message::ResyncRequest.put(out);
            self.progress = now;
        }
        for (number, theirs) in &mut self.theirs {
            if theirs.last != theirs.acknowledged.unwrap_or(0) {
                let mut body = Vec::new();
                put(&mut body, u64::from(*number));
                body.extend(theirs.last.to_be_bytes());
                Message::Acknowledge(&body).put(out);
                theirs.acknowledged = Some(theirs.last);
            }
        }
        for _ in 0..std::mem::take(&mut self.confirms) {
            Message::Confirm.put(out);
        }
        for index in 0..self.tables.len() {
            if !self.defined[index] {
                self.switch_table(index, out);
            }
        }
        match std::mem::replace(&mut self.teaching, Teaching::No) {
            Teaching::No if self.is_learning || self.is_paused => {}
            Teaching::No => self.write_changes(now, out),
            Teaching::Copying(table, index, numbers) => {
                // From 3.3 on, HAProxy sends nothing while it receives a full resync. Other output proves nothing:
                // occasional changes and heartbeats fit into the socket's buffer even if the peer is dead.
                self.last_alive = now;
                self.teaching = self.write_resync(table, index, numbers, complete, now, out);
            }
            waiting @ Teaching::Waiting(_) => self.teaching = waiting,
        }
        if out.len() > before {
            self.last_sent = now;
        }
        // Input never pauses during a long resync, so the heartbeat timer would not fire.
        self.write_heartbeat(now, out);
    }

    /// Writes the next batch of a full resync.
    fn write_resync(
        &mut self,
        table: usize,
        mut index: DumpCursor,
        mut numbers: Vec<Range<u64>>,
        complete: bool,
        now: Time,
        out: &mut Vec<u8>,
    ) -> Teaching {
        for table in table..self.tables.len() {
            let entries = self.tables[table].table.dump(&mut index, BATCH, now);
            if !entries.is_empty() {
                self.switch_table(table, out);
                // Each entry gets a new number. Up to 3.2, a busy HAProxy sends only acknowledgements meanwhile, and
                // considers the connection dead without them.
                for entry in &entries {
                    let number = numbers[table].next().unwrap_or(numbers[table].end);
                    self.put(entry, Some(number), out);
                }
                return Teaching::Copying(table, index, numbers);
            }
            index = DumpCursor::default();
        }
        let end = if complete { Message::Finished } else { Message::Partial };
        end.put(out);
        Teaching::Waiting(numbers.iter().map(|it| it.end).collect())
    }

    /// Writes the next batch of changes from the first table that has any.
    fn write_changes(&mut self, now: Time, out: &mut Vec<u8>) {
        // Tables take turns: one that changes all the time must not hold up the others.
        let (first, count) = (self.current_local.map_or(0, |last| last + 1), self.tables.len());
        for index in (first..count).chain(0..first) {
            let table = &self.tables[index].table;
            if table.last_change() <= self.positions[index].sent {
                continue;
            }
            let mut changes = table.changes(self.positions[index].sent, BATCH, now);
            let Some(last) = changes.last() else { continue };
            self.positions[index].sent = last.number;
            let expire = table.settings().expire;
            self.switch_table(index, out);
            let mut before = None;
            for change in &mut changes {
                // The peer applies its own `expire`, which may differ. Only a delayed update carries its remaining
                // lifetime.
                change.expires = change.expires.filter(|left| Some(*left + PROMPT) <= expire);
                let next = before.is_some_and(|before| change.number == before + 1);
                self.put(change, (!next).then_some(change.number), out);
                before = Some(change.number);
            }
            return;
        }
        self.has_caught_up = true;
    }

    /// Makes this the current table for the entries that follow.
    fn switch_table(&mut self, index: usize, out: &mut Vec<u8>) {
        if self.current_local == Some(index) {
            return;
        }
        let Shared { name, table, .. } = &self.tables[index];
        let mut body = Vec::new();
        put_definition(&mut body, index as u32 + 1, name, table.settings());
        Message::Define(&body).put(out);
        self.current_local = Some(index);
        self.defined[index] = true;
    }

    /// Writes an entry. Without a `number`, the update is incremental.
    fn put(&mut self, entry: &Changed, number: Option<u64>, out: &mut Vec<u8>) {
        let mut body = Vec::new();
        if let Some(number) = number {
            body.extend((number as u32).to_be_bytes());
        }
        // The protocol cannot express "never expires", so the peer then applies its own `expire`.
        let expires = entry.expires.filter(|_| self.timed);
        if let Some(expires) = expires {
            body.extend(u32::try_from(expires.as_millis()).unwrap_or(u32::MAX).to_be_bytes());
        }
        entry::put_entry(&mut body, entry, &mut self.sent_names);
        Message::Update { incremental: number.is_none(), timed: expires.is_some(), body: &body }
            .put(out);
    }

    /// The next deadline for [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Time {
        (self.last_sent + HEARTBEAT).min(self.last_alive + TIMEOUT)
    }

    /// Sends a heartbeat if one is due.
    ///
    /// # Errors
    /// The peer has timed out.
    pub fn handle_timeout(&mut self, now: Time, out: &mut Vec<u8>) -> Result<(), Fault> {
        if now >= self.last_alive + TIMEOUT {
            return Err(Fault::Timeout);
        }
        self.write_heartbeat(now, out);
        Ok(())
    }

    fn write_heartbeat(&mut self, now: Time, out: &mut Vec<u8>) {
        if now >= self.last_sent + HEARTBEAT {
            Message::Heartbeat.put(out);
            self.heartbeats.0 += 1;
            self.last_sent = now;
        }
    }
}

#[cfg(test)]
mod tests;
