//! The events that are reported to operators.

use std::fmt;
use std::time::Duration;

use control::Severity;

/// An entry for the log and the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The addresses have left, and their connections stay.
    DrainStarted {
        name: String,
        /// The time until the deadline.
        limit: Duration,
    },
    /// No connection of the drain is left.
    DrainEnded {
        name: String,
        /// How many had to be closed.
        closed: u64,
        /// `DrainOutcome::message`
        message: String,
    },
    /// The addresses have left in a planned move, without a drain.
    NotDrained {
        name: String,
        /// Why there was no drain.
        obstacle: String,
    },
    /// Connections were closed without a drain.
    Closed {
        name: String,
        /// The number of connections.
        count: u64,
    },
    /// A node that was draining has sent no message for longer than VRRP tolerates.
    ForwardingEnded { node: String },
}

impl Event {
    /// Its kind in the journal, its severity, and the router that it is about.
    pub fn class(&self) -> (&'static str, Severity, Option<&str>) {
        match self {
            Self::DrainStarted { name, .. } => ("drain-started", Severity::Info, Some(name)),
            Self::DrainEnded { name, closed: 0, .. } => ("drain-ended", Severity::Info, Some(name)),
            Self::DrainEnded { name, .. } => ("drain-ended", Severity::Warning, Some(name)),
            Self::NotDrained { name, .. } => ("drain-impossible", Severity::Info, Some(name)),
            Self::Closed { name, .. } => ("connections-closed", Severity::Info, Some(name)),
            Self::ForwardingEnded { .. } => ("forwarding-ended", Severity::Warning, None),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DrainStarted { name, limit } => {
                let limit = control::span(limit.as_secs_f64());
                write!(f, "({name}) draining: open connections stay on this node for up to {limit}")
            }
            Self::DrainEnded { name, message, .. } => write!(f, "({name}) {message}"),
            Self::NotDrained { name, obstacle } => {
                write!(f, "({name}) open connections are not drained: {obstacle}")
            }
            Self::Closed { name, count } => {
                write!(f, "({name}) closed {count} connection(s) that could not be forwarded")
            }
            Self::ForwardingEnded { node } => {
                write!(f, "{node} is silent: no longer forwarding its connections")
            }
        }
    }
}
