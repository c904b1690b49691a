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
const TABLES: usize = 4096;
/// The number of initial updates that are recognized when a replacement session resends them.
const DIGESTS: usize = 4096;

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
    pub theirs: (u32, u32, u64),
    /// The peer's updates up to this ID were applied in an earlier session: see [`Self::renewed`].
    pub known: Option<u32>,
}

impl Position {
    /// For a session that replaces one with the same process, as when both sides connect at once. The peer resends
    /// its unacknowledged updates, and our counters may have advanced since.
    #[must_use]
    pub fn renewed(self) -> Self {
        let last = (self.theirs.1 > 0).then_some(self.theirs.1);
        Self { known: self.known.max(last), ..self }
    }
}

/// A resync event caused by the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The peer has requested a full resync, which is now being sent.
    Asked,
    /// The peer's resync has ended or timed out. `true`: the peer is fully synchronized.
    Taught(bool),
    /// The peer has confirmed our resync.
    Learned,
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
    current: Option<u32>,
    received_names: ReceivedNames,
    sent_names: SentNames,
    /// Which local tables we have defined in this session.
    defined: Vec<bool>,
    meant: Option<usize>,
    /// The tables of which the peer has acknowledged an entry. It may not have the other tables yet.
    taken: Vec<bool>,
    teaching: Teaching,
    asks: bool,
    /// We have requested a resync, and it has not ended yet.
    learns: bool,
    /// When the resync was requested, or when the last entry arrived.
    progress: Time,
    /// See [`Self::hold_back`].
    holds_back: bool,
    /// See [`Self::has_caught_up`].
    has_caught_up: bool,
    confirms: u32,
    events: VecDeque<Event>,
    began: Time,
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
        let positions = (0..tables.len()).map(|place| {
            let Position { confirmed, known, .. } =
                positions.get(place).copied().unwrap_or_default();
            Position { confirmed, sent: confirmed, theirs: (0, 0, 0), known }
        });
        Self {
            positions: positions.collect(),
            digests: Vec::new(),
            defined: vec![false; tables.len()],
            taken: vec![false; tables.len()],
            tables,
            timed,
            input: Vec::new(),
            theirs: BTreeMap::new(),
            current: None,
            received_names: ReceivedNames::default(),
            sent_names: SentNames::default(),
            meant: None,
            teaching: Teaching::No,
            asks: false,
            learns: false,
            progress: now,
            holds_back: false,
            has_caught_up: false,
            confirms: 0,
            events: VecDeque::new(),
            began: now,
            last_alive: now,
            last_sent: now,
            heartbeats: (0, 0),
        }
    }

    /// Requests a full resync. No changes are sent until it ends: our counts start at zero, and the peer would treat
    /// them as newer than its own.
    pub fn ask(&mut self) {
        (self.asks, self.learns) = (true, true);
        // A resync reuses old update numbers.
        self.positions.iter_mut().for_each(|position| position.known = None);
    }

    /// Pauses or resumes the sending of changes, while a resync from another source is pending.
    pub fn hold_back(&mut self, holds_back: bool) {
        self.holds_back = holds_back;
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

    /// Begins with the [`Self::digests`] of the session whose positions were [renewed](Position::renewed).
    pub fn recall(&mut self, digests: &[u64]) {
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
            self.obey(message, now)?;
            rest = after;
        }
        let read = input.len() - rest.len();
        input.drain(..read);
        self.input = input;
        // A listen-only peer may never respond to the request, and our changes are paused while we wait.
        if self.learns && !self.asks && now >= self.progress + TIMEOUT {
            self.learns = false;
            self.events.push_back(Event::Taught(false));
        }
        Ok(())
    }

    fn obey(&mut self, message: Message<'_>, now: Time) -> Result<(), Fault> {
        match message {
            Message::Ask => {
                self.teach();
                self.events.push_back(Event::Asked);
            }
            Message::Finished | Message::Partial => {
                self.tables.iter().for_each(|shared| shared.table.line_up());
                self.learns = false;
                self.confirms += 1;
                self.events.push_back(Event::Taught(message == Message::Finished));
            }
            Message::Confirm => {
                if let Teaching::Waiting(last) = &self.teaching {
                    for ((position, last), taken) in
                        self.positions.iter_mut().zip(last).zip(&self.taken)
                    {
                        position.sent = *last;
                        if *taken {
                            position.confirmed = *last;
                        }
                    }
                    self.teaching = Teaching::No;
                    self.events.push_back(Event::Learned);
                }
            }
            Message::Heartbeat => self.heartbeats.1 += 1,
            Message::Update { counted, timed, body } => self.learn(counted, timed, body, now)?,
            Message::Define(body) => self.define(body)?,
            Message::Switch(body) => {
                let number = Reader(body).number()? as u32;
                let known = self.theirs.contains_key(&number).then_some(number);
                self.current =
                    Some(known.ok_or(Fault::Protocol("a switch to an undefined table"))?);
            }
            Message::Acknowledge(body) => {
                let mut reader = Reader(body);
                let table = reader.number()?;
                self.acknowledged(table, reader.word()?);
            }
            Message::Error => return Err(Fault::Refused),
            Message::Other => {}
        }
        Ok(())
    }

    fn define(&mut self, body: &[u8]) -> Result<(), Fault> {
        let Definition { number, name, key, store, bits } = Definition::read(body)?;
        if self.theirs.len() >= TABLES && !self.theirs.contains_key(&number) {
            return Err(Fault::Protocol("too many table definitions"));
        }
        let named = self.tables.iter().position(|shared| *shared.name == *name);
        let table = named.filter(|&at| entry::fits(key, self.tables[at].table.settings()));
        let ours = table.map(|at| &*self.tables[at].table);
        let fields = store.into_iter().map(|store| Field::new(store, ours)).collect();
        // A peer repeats a table's definition each time that it switches to the table.
        let before = self.theirs.remove(&number).filter(|before| before.table == table);
        let (last, acknowledged) = before.map_or((0, None), |it| (it.last, it.acknowledged));
        if let Some(at) = table {
            self.positions[at].theirs = (number, last, bits);
        }
        self.theirs.insert(number, RemoteTable { table, key, fields, last, acknowledged });
        self.current = Some(number);
        Ok(())
    }

    fn learn(&mut self, counted: bool, timed: bool, body: &[u8], now: Time) -> Result<(), Fault> {
        self.progress = now;
        let theirs = self.current.and_then(|number| self.theirs.get_mut(&number));
        let theirs = theirs.ok_or(Fault::Protocol("an entry before any table definition"))?;
        let mut reader = Reader(body);
        // Updates of an unknown or incompatible table are ignored.
        let Some(at) = theirs.table else {
            // They are still parsed, because all tables share the dictionary of server names.
            let _ = reader
                .take(4 * (usize::from(!counted) + usize::from(timed)))
                .and_then(|_| entry::skip_key(theirs.key, &mut reader))
                .and_then(|()| {
                    entry::values(&theirs.fields, &mut self.received_names, &mut reader)
                });
            return Ok(());
        };
        theirs.last = if counted { theirs.last.wrapping_add(1) } else { reader.word()? };
        let expires = if timed { Some(Duration::from_millis(reader.word()?.into())) } else { None };
        let Shared { table, write_to, .. } = &self.tables[at];
        let key = entry::key(table.settings().kind, &mut reader)?;
        let values = entry::values(&theirs.fields, &mut self.received_names, &mut reader)?;
        let position = &mut self.positions[at];
        position.theirs.1 = theirs.last;
        let digest = || entry::digest(at, &key, &values);
        // A peer that we connected to sends no process ID. New data under an old number shows that it is a new process.
        position.known = position.known.filter(|known| {
            theirs.last <= *known
                && now < self.began + TIMEOUT
                && table.contains(&key, now)
                && self.digests.contains(&digest())
        });
        if position.known.is_none() {
            if self.digests.len() < DIGESTS {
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
        let place = (table as usize).wrapping_sub(1);
        let Some(position) = self.positions.get_mut(place) else { return };
        self.taken[place] = true;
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
        if std::mem::take(&mut self.asks) {
            Message::Ask.put(out);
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
        for place in 0..self.tables.len() {
            if !self.defined[place] {
                self.mean(place, out);
            }
        }
        match std::mem::replace(&mut self.teaching, Teaching::No) {
            Teaching::No if self.learns || self.holds_back => {}
            Teaching::No => self.tell_changes(now, out),
            Teaching::Copying(table, place, numbers) => {
                // From 3.3 on, HAProxy sends nothing while it receives a full resync. Other output proves nothing:
                // occasional changes and heartbeats fit into the socket's buffer even if the peer is dead.
                self.last_alive = now;
                self.teaching = self.tell_all(table, place, numbers, complete, now, out);
            }
            waiting @ Teaching::Waiting(_) => self.teaching = waiting,
        }
        if out.len() > before {
            self.last_sent = now;
        }
        // Input never pauses during a long resync, so the heartbeat timer would not fire.
        self.beat(now, out);
    }

    /// Writes the next batch of a full resync.
    fn tell_all(
        &mut self,
        table: usize,
        mut place: DumpCursor,
        mut numbers: Vec<Range<u64>>,
        complete: bool,
        now: Time,
        out: &mut Vec<u8>,
    ) -> Teaching {
        for table in table..self.tables.len() {
            let entries = self.tables[table].table.copies(&mut place, BATCH, now);
            if !entries.is_empty() {
                self.mean(table, out);
                // Each entry gets a new number. Up to 3.2, a busy HAProxy sends only acknowledgements meanwhile, and
                // considers the connection dead without them.
                for entry in &entries {
                    let number = numbers[table].next().unwrap_or(numbers[table].end);
                    self.put(entry, Some(number), out);
                }
                return Teaching::Copying(table, place, numbers);
            }
            place = DumpCursor::default();
        }
        let end = if complete { Message::Finished } else { Message::Partial };
        end.put(out);
        Teaching::Waiting(numbers.iter().map(|it| it.end).collect())
    }

    /// Writes the next batch of changes from the first table that has any.
    fn tell_changes(&mut self, now: Time, out: &mut Vec<u8>) {
        // Tables take turns: one that changes all the time must not hold up the others.
        let (first, count) = (self.meant.map_or(0, |last| last + 1), self.tables.len());
        for place in (first..count).chain(0..first) {
            let table = &self.tables[place].table;
            if table.last_change() <= self.positions[place].sent {
                continue;
            }
            let mut changes = table.changes(self.positions[place].sent, BATCH, now);
            let Some(last) = changes.last() else { continue };
            self.positions[place].sent = last.number;
            let expire = table.settings().expire;
            self.mean(place, out);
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
    fn mean(&mut self, place: usize, out: &mut Vec<u8>) {
        if self.meant == Some(place) {
            return;
        }
        let Shared { name, table, .. } = &self.tables[place];
        let mut body = Vec::new();
        put_definition(&mut body, place as u32 + 1, name, table.settings());
        Message::Define(&body).put(out);
        self.meant = Some(place);
        self.defined[place] = true;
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
        Message::Update { counted: number.is_none(), timed: expires.is_some(), body: &body }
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
            return Err(Fault::Silent);
        }
        self.beat(now, out);
        Ok(())
    }

    fn beat(&mut self, now: Time, out: &mut Vec<u8>) {
        if now >= self.last_sent + HEARTBEAT {
            Message::Heartbeat.put(out);
            self.heartbeats.0 += 1;
            self.last_sent = now;
        }
    }
}

#[cfg(test)]
mod tests;
