//! Changes the overrides of this node: in its store, its proxies and its journal.

use control::journal::OVERRIDES;
use control::overrides::{Action, Override, Target};
use control::proxy::{ProxyReply, ProxyRequest};
use control::server_commands::{Missed, Reason};
use control::{Record, Severity, Timestamp, span};
use journal::{Journal, Origin, event};
use serde::{Deserialize, Serialize};
use sorting::Arrange as _;

use crate::proxies;
pub use crate::proxies::rejected;
use crate::set::{Set, Shared, Stamp, describe, is_undo};
use crate::store::{Contents, Error, Store};

/// A change of the set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// No change: only reads the store, and writes expiries to the journal.
    Read,
    /// No change, but sends the list to the proxies again.
    Refresh,
    /// The records of a command that was given on this node ([`crate::plan::Plan::records`]).
    Issue(Vec<Override>),
    /// The records that another node has sent.
    Merge(Shared),
}

/// The node's state after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Its `router_id`, or the host name.
    pub name: String,
    pub set: Set,
    /// The stamp of the command, unless it is local.
    pub issued: Option<Stamp>,
    /// Whether commands apply to the proxies of this machine. They do not if the proxies follow another running daemon.
    pub has_proxies: bool,
    /// Why a proxy does not have the list.
    pub undelivered: Option<Missed>,
}

/// The privileged side of a node's overrides. Dropping it waits up to a second for the journal.
#[derive(Debug)]
pub struct Node {
    store: Store,
    /// Its name in the journal.
    name: String,
    journal: Option<Journal>,
}

impl Node {
    pub fn new(store: Store, name: String) -> Self {
        Self { store, name, journal: None }
    }

    /// Stores a change, sends the list to the proxies, and writes the journal.
    ///
    /// # Errors
    /// The change cannot be stored. Nothing has changed then.
    pub fn change(&mut self, change: &Change) -> Result<State, Error> {
        if *change == Change::Read {
            let Contents { set, reported, .. } = self.store.contents()?;
            if expiries(&set, reported, crate::now()).is_empty() {
                return Ok(self.state(set));
            }
        }
        // Held until the proxies have the list, so that they cannot get an older one later.
        let lock = self.store.lock();
        let mut contents = self.store.contents()?;
        let (before, now) = (contents.set.clone(), crate::now());
        let mut events = expiries(&before, contents.reported, now);
        let adopted = self.adopted(&before, change);
        if !adopted.is_empty() {
            contents.set.issue(&contents.writer, &adopted, now)?;
        }
        let mut issued = None;
        match change {
            Change::Read | Change::Refresh => {}
            Change::Issue(records) => {
                issued = contents.set.issue(&contents.writer, records, now)?;
                events.extend(records.last().map(|it| entry(it, now, "order", "command")));
            }
            Change::Merge(shared) => {
                let new = contents.set.merge(shared, now);
                events.extend(new.iter().map(|it| entry(it, now, "override-received", "received")));
            }
        }
        let is_changed = contents.set != before;
        let _lock = if is_changed || !events.is_empty() {
            contents.reported = now;
            match lock.and_then(|lock| self.store.write(&lock, &contents).map(|()| lock)) {
                Ok(lock) => Some(lock),
                Err(error) if is_changed || matches!(change, Change::Issue(_)) => {
                    return Err(error);
                }
                // The expiries are reported when the disk has room again.
                Err(_) => {
                    events.clear();
                    None
                }
            }
        } else {
            lock.ok()
        };
        let mut state = State { issued, ..self.state(contents.set) };
        if *change != Change::Read && state.has_proxies {
            state.undelivered = self.deliver(&state.set, now).err();
        }
        events.into_iter().for_each(|event| self.journal().add_unnumbered(event, 0));
        Ok(state)
    }

    /// Sends the list to the proxies if they follow this node's store.
    pub fn refresh_own_proxies(&mut self) -> Result<(), Error> {
        if Store::of_proxies()?.path() == self.store.path() {
            self.change(&Change::Refresh)?;
        }
        Ok(())
    }

    fn state(&self, set: Set) -> State {
        let is_taken = |it: Store| it.path() != self.store.path() && it.has_daemon();
        let has_proxies = !Store::of_proxies().is_ok_and(is_taken);
        State { name: self.name.clone(), set, has_proxies, ..State::default() }
    }

    /// The overrides that the proxies have from another store, if this change takes the proxies over. They stay in
    /// effect as local records.
    fn adopted(&self, set: &Set, change: &Change) -> Vec<Override> {
        let takes_over = match change {
            Change::Read => return Vec::new(),
            Change::Refresh => false,
            Change::Issue(records) => records.iter().any(is_for_proxies),
            Change::Merge(shared) => shared.records().any(is_for_proxies),
        } || set.records().any(is_for_proxies);
        let is_orphaned =
            |it: &Store| takes_over && it.path() != self.store.path() && !it.has_daemon();
        let list = Store::of_proxies().ok().filter(is_orphaned).and_then(|it| it.list().ok());
        let records = list.into_iter().flatten().filter(is_for_proxies);
        records.map(|it| Override { local: true, ..it }).collect()
    }

    fn deliver(&self, set: &Set, now: Timestamp) -> Result<(), Missed> {
        // Commands that only affect IPVS neither take the proxies over from another daemon nor depend on them.
        if !set.records().any(is_for_proxies) {
            return Ok(());
        }
        let cannot_store = |error: Error| Missed::new(Reason::CannotStore, error.to_string());
        if Store::of_proxies().map_err(cannot_store)?.path() != self.store.path() {
            self.store.claim_proxies().map_err(cannot_store)?;
        }
        let overrides = set.list(now).into_iter().filter(is_for_proxies).collect();
        let replies = proxies::ask(&ProxyRequest::Overrides { overrides });
        replies.into_iter().try_for_each(|reply| match reply? {
            ProxyReply::Overridden => Ok(()),
            _ => Err(rejected("unexpected response")),
        })
    }

    fn journal(&mut self) -> &mut Journal {
        self.journal.get_or_insert_with(|| {
            Journal::start(Origin {
                path: self.store.journal(),
                node: self.name.clone(),
                role: OVERRIDES.to_owned(),
                boot: sys::clock::boot_id(),
                is_first: false,
                earlier: Vec::new(),
            })
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(journal) = self.journal.take() {
            journal.end();
        }
    }
}

fn is_for_proxies(record: &Override) -> bool {
    !matches!(record.target, Target::RealServer { .. })
}

/// The journal entries for the records that have expired since `reported`.
fn expiries(set: &Set, reported: Timestamp, now: Timestamp) -> Vec<Record> {
    let expired = set.records().filter_map(|record| {
        let until = record.until.filter(|until| reported < *until && *until <= now)?;
        Some(entry(record, until, "override-expired", "expired"))
    });
    let mut entries: Vec<Record> = expired.collect();
    entries.arrange_by_key(|entry| entry.time);
    entries
}

fn entry(record: &Override, time: Timestamp, kind: &str, what: &str) -> Record {
    let mut text = format!("{what}: {}", describe(record));
    if let Action::Drain { deadline: Some(deadline) } = record.action {
        text += &format!(", deadline {}", span(record.at.until(deadline)));
    }
    if let Some(until) = record.until.filter(|_| !is_undo(record)) {
        text += &format!(", for {}", span(record.at.until(until)));
    }
    if record.local {
        text += ", on this node only";
    }
    Record {
        subject: Some(record.target.to_string()),
        cause: Some(format!("requested by {} on {}", record.by, record.node)),
        ..event(time, Severity::Info, kind, text)
    }
}
