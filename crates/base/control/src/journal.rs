//! The entries of the journal, and the excerpts that clients request. The `journal` crate reads and writes the files.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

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

/// Maximum number of events of each role in an answer.
pub const SHARE: usize = 2000;

/// Which events are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// Only events from then on.
    #[serde(default)]
    pub since: Option<Timestamp>,
    /// Only events until then.
    #[serde(default)]
    pub until: Option<Timestamp>,
    /// Maximum number of events of each role, up to [`SHARE`]; the latest are kept.
    #[serde(default)]
    pub most: Option<usize>,
}

/// A part of the journals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Excerpt {
    /// The events, role by role, without free text.
    pub entries: Vec<Entry>,
    /// Number of older events that were wanted as well.
    #[serde(default)]
    pub left_out: u64,
    /// One message for each file that was read only up to a line of a later format version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

/// Gives the events of proxies and overrides the name that the roles of this machine know: `router_id` is in a file
/// that neither a proxy nor the command line reads.
pub fn name_proxies(entries: &mut [Entry]) {
    let is_role = |entry: &Entry| entry.role != PROXY && entry.role != OVERRIDES;
    let named = entries.iter().rev().find(|it| is_role(it));
    let named = named.or_else(|| entries.iter().rev().find(|it| it.role == OVERRIDES));
    let Some(name) = named.map(|it| it.node.clone()) else { return };
    for entry in entries.iter_mut().filter(|entry| !is_role(entry)) {
        entry.node.clone_from(&name);
    }
}

/// Adds `mark` to the name in the entries of another machine, where a `known` one has this name too: many nodes have
/// the `router_id` of the file that they were all copied from.
pub fn name_apart(known: &[Entry], other: &mut [Entry], mark: &str) {
    let names: BTreeSet<&str> = known.iter().map(|entry| entry.node.as_str()).collect();
    for entry in other.iter_mut().filter(|entry| names.contains(entry.node.as_str())) {
        entry.node = format!("{} ({mark})", entry.node);
    }
}
