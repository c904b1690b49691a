//! A record: an event with its cause. The log, `explain` and the event stream all show the same
//! record.

use serde::{Deserialize, Serialize};
pub use vrrp::Severity;

use crate::Timestamp;

/// The kind of event that reports that another program removed an address, route or rule.
pub const REMOVED: &str = "removed-by-others";

/// An event in a role.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Greater than that of every earlier record of the role, including those of its earlier processes. In a stream, a
    /// gap within the records of one process means lost records.
    pub seq: u64,
    pub time: Timestamp,
    pub severity: Severity,
    /// The instance or group concerned, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// A stable identifier for the kind of event, such as `transition` or `second-master`.
    pub kind: String,
    /// For a transition: the previous state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// For a transition: the new state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The event, in one sentence.
    pub message: String,
    /// The reason, in one sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What to check or do, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

impl Record {
    /// Removes the free text that earlier versions put into records: script output, changed lines of the configuration,
    /// errors that quote it, and the strings that health checks expect.
    pub fn withhold(&mut self) {
        let head = self.message.split_once(": ").map(|(head, _)| head.to_owned());
        match (self.kind.as_str(), head) {
            ("tracker-down", Some(head)) if head.starts_with("VRRP_Script(") => {
                self.message = head + ")";
            }
            ("reloaded", Some(head)) => self.message = head,
            ("reload-refused", Some(head)) => (self.message, self.cause) = (head, None),
            (kind, _) if kind.starts_with("server-") => {
                self.cause = self.cause.as_deref().map(without_expected);
            }
            _ => {}
        }
    }
}

/// The result of a proxy's health check without the string of its `expect` rule, which format version 1 quotes.
fn without_expected(result: &str) -> String {
    match (result.split_once('\''), result.rsplit_once('\'')) {
        (Some((before, quoted)), Some((_, after))) if quoted.contains('\'') => {
            format!("{before}'…'{after}")
        }
        (Some((before, _)), _) => format!("{before}'…"),
        _ => result.to_owned(),
    }
}
