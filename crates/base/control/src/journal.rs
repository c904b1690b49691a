//! The entries of the journal, and the excerpts that clients request. The `journal` crate reads and writes the files.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::format::{Format, TooNew};
use crate::{Record, Timestamp};

/// The role name of proxies. Each writes a journal, although the supervisor does not run it.
pub const PROXY: &str = "proxy";
/// The role of the entries about server overrides. The daemon and the command line write this journal in turn.
pub const OVERRIDES: &str = "overrides";
/// The role of the entries that `standfast apply` and `standfast rollback` write.
pub const APPLY: &str = "apply";
/// The event kind for a process that was asked to stop.
pub const STOPPING: &str = "stopping";
/// The event kind for the end of a planned stop.
pub const STOPPED: &str = "stopped";
/// The event kind for a process that has ended unexpectedly.
pub const DIED: &str = "died";
/// The event kind for a backend that has lost its last server.
pub const BACKEND_DOWN: &str = "backend-down";
/// The event kind that ends a [`BACKEND_DOWN`].
pub const BACKEND_UP: &str = "backend-up";

/// A journal entry, with its origin and time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The event's number in the journal of its role, from 1. It keeps increasing across restarts. 0: not an event.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub number: u64,
    /// The node: `router_id`, or the host name.
    pub node: String,
    pub role: String,
    /// The kernel's id of this boot, as `journalctl --list-boots` shows it.
    pub boot: String,
    /// Time since the machine booted, which changes of the wall clock do not affect.
    pub up: Timestamp,
    /// The address from which the instance sends its adverts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The other router that the entry concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<IpAddr>,
    /// How often the event was repeated without an entry since the last such entry.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub repeated: u64,
    /// It was written without free text. Earlier versions did not set this: see [`Entry::withhold`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    #[serde(flatten)]
    pub what: EntryContent,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EntryContent {
    /// An event, with its cause.
    Event(Record),
    /// An input of the virtual routers, for `standfast replay`.
    Input(Box<vrrp::Recorded>),
}

impl Entry {
    /// Parses a line of a journal; `None`: the line is not an entry.
    ///
    /// # Errors
    /// It has a later format version.
    pub fn parse(line: &[u8]) -> Result<Option<Self>, TooNew> {
        Format::Journal.check_json(line)?;
        Ok(serde_json::from_slice(line).ok())
    }

    /// Removes the free text of an entry that an earlier version wrote, before it is published.
    pub fn withhold(&mut self) {
        if let EntryContent::Event(record) = &mut self.what
            && !std::mem::replace(&mut self.public, true)
        {
            record.withhold();
        }
    }

    pub fn event(&self) -> Option<&Record> {
        match &self.what {
            EntryContent::Event(record) => Some(record),
            EntryContent::Input(_) => None,
        }
    }

    pub fn into_event(self) -> Option<Record> {
        match self.what {
            EntryContent::Event(record) => Some(record),
            EntryContent::Input(_) => None,
        }
    }
}

/// Kinds of events that only explain others: the steps before a transition, and observations of other routers that
/// change no state.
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

/// Maximum number of events per role in a response.
pub const MAX_EVENTS_PER_ROLE: usize = 2000;

/// Selects the events of an [`Excerpt`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcerptQuery {
    /// Only events from this time on.
    #[serde(default)]
    pub since: Option<Timestamp>,
    /// Only events until this time.
    #[serde(default)]
    pub until: Option<Timestamp>,
    /// Maximum number of events of each role, up to [`MAX_EVENTS_PER_ROLE`]; the latest are kept.
    #[serde(default)]
    pub most: Option<usize>,
}

/// A part of the journals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Excerpt {
    /// The events, role by role, without free text.
    pub entries: Vec<Entry>,
    /// The number of older matching events that were omitted.
    #[serde(default)]
    pub left_out: u64,
    /// One message for each file that was read only up to a line of a later format version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

/// Gives the events of proxies and overrides the node name that this machine's roles use: `router_id` is in a file that
/// neither a proxy nor the command line reads.
pub fn unify_node_name(entries: &mut [Entry]) {
    let is_role = |entry: &Entry| entry.role != PROXY && entry.role != OVERRIDES;
    let named = entries.iter().rev().find(|it| is_role(it));
    let named = named.or_else(|| entries.iter().rev().find(|it| it.role == OVERRIDES));
    let Some(name) = named.map(|it| it.node.clone()) else { return };
    for entry in entries.iter_mut().filter(|entry| !is_role(entry)) {
        entry.node.clone_from(&name);
    }
}

/// Appends `mark` to the node names in another machine's entries that also occur in `known`: nodes often share the
/// `router_id` of a copied file.
pub fn disambiguate_nodes(known: &[Entry], other: &mut [Entry], mark: &str) {
    let names: BTreeSet<&str> = known.iter().map(|entry| entry.node.as_str()).collect();
    for entry in other.iter_mut().filter(|entry| names.contains(entry.node.as_str())) {
        entry.node = format!("{} ({mark})", entry.node);
    }
}
