//! `standfast timeline`: the journals of one or several nodes as incidents, causes first.
//!
//! ```text
//!   entries of all roles and nodes
//!     ─► clocks      correct each node's clock steps, then its offset from the other nodes
//!     ─► incidents   group related events, the cause first
//!     ─► text
//! ```

mod clocks;
mod incidents;
mod text;

use control::journal::Entry;
use control::{Record, Timestamp};
use serde::{Deserialize, Serialize};

/// Selects events from the journals.
#[derive(Clone, Debug, Default)]
pub struct EventFilter {
    /// Only events at or after this time.
    pub since: Option<Timestamp>,
    /// Only events at or before this time.
    pub until: Option<Timestamp>,
    /// Only incidents that concern this instance, group or server.
    pub name: Option<String>,
    /// Also events that only explain others ([`Record::is_detail`]).
    pub details: bool,
}

/// The events of all nodes on one time axis.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Timeline {
    /// The nodes, in the order of the journals.
    pub nodes: Vec<String>,
    /// How the clocks of nodes differ from that of the first one, where this was found.
    pub clocks: Vec<ClockDifference>,
    /// Oldest first.
    pub incidents: Vec<Incident>,
    /// Number of older events that were dropped, because there were too many.
    #[serde(default)]
    pub left_out: u64,
    /// Why events are missing from journals of a later format version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

/// The offset of a node's clock from that of the first node. The times of its events are corrected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClockDifference {
    pub node: String,
    /// Seconds that its clock is ahead; negative: behind.
    pub ahead: f64,
    /// Number of adverts that show the offset: sent by one node, and received by the other.
    pub adverts: usize,
}

/// Events that belong together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Incident {
    /// The most likely cause, then what followed in the order of time. Not empty.
    pub events: Vec<Moment>,
    /// How often the incident was repeated soon afterwards.
    #[serde(default)]
    pub again: usize,
    /// The end of the last repetition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Timestamp>,
    /// Number of similar events that are omitted, as when a thousand servers go down together.
    #[serde(default)]
    pub alike: usize,
}

/// An event and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Moment {
    /// The time by the clock of the first node.
    pub at: Timestamp,
    pub node: String,
    pub role: String,
    /// How often it happened since the last one of its kind.
    pub repeated: u64,
    /// The event, with the time that its node's clock showed.
    pub event: Record,
}

impl Timeline {
    /// Builds a timeline from journals. The entries of each role must be in the order in which they were written.
    pub fn of(entries: Vec<Entry>, choice: &EventFilter) -> Self {
        let mut nodes: Vec<String> = Vec::new();
        for entry in &entries {
            if !nodes.contains(&entry.node) {
                nodes.push(entry.node.clone());
            }
        }
        let (entries, clocks) = clocks::correct(entries, &nodes);
        let moments = entries.into_iter().filter_map(|(at, entry)| {
            let event = entry.event()?.clone();
            let Entry { node, role, repeated, .. } = entry;
            Some(Moment { at, node, role, repeated, event })
        });
        let wanted = |moment: &Moment| {
            choice.since.is_none_or(|since| moment.at >= since)
                && choice.until.is_none_or(|until| moment.at <= until)
                && (choice.details || !moment.event.is_detail())
        };
        let mut incidents = incidents::of(moments.filter(wanted));
        if let Some(name) = &choice.name {
            incidents.retain(|incident| incident.concerns(name));
        }
        if !choice.details {
            incidents.iter_mut().for_each(|it| it.shorten(choice.name.as_deref()));
        }
        Self { nodes, clocks, incidents, left_out: 0, errors: Vec::new() }
    }
}

impl Incident {
    /// Whether any of its events is about this instance, group or server.
    fn concerns(&self, name: &str) -> bool {
        self.events.iter().any(|moment| moment.event.is_about(name))
    }
}

#[cfg(test)]
mod tests;
