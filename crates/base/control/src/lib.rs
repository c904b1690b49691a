//! Types that roles and clients share: a role's state, its records, and the messages on its
//! sockets.
//!
//! ```text
//!   role ──► Snapshot, Record ──► api (unix socket, one JSON value a line) ──► clients
//!   supervisor ◄──► control messages ◄──► role
//! ```
//!
//! The crate does not depend on any role's implementation, so clients
//! and roles of different versions stay compatible. Fields are added, never renamed or reused; clients ignore
//! unknown fields.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `time` | timestamps, and time spans as text |
//! | `format` | the versions of stored formats |
//! | `latency` | a histogram of response times |
//! | `termination` | explains the termination states of the proxy's log |
//! | `configuration_file` | a configuration file as a process has loaded it |
//! | `sockets` | the sockets by which the daemon, proxies and commands find each other |
//! | `record` | an event with its cause |
//! | `records` | the latest records of each subject, in memory |
//! | `journal` | the entries of the journal, and excerpts of it |
//! | `drain` | the connections of an instance that moves to another node |
//! | `snapshot` | the state of the failover role |
//! | `balancing` | the state of the balancer role, and the notations for its servers |
//! | `overrides` | an operator's overrides for servers |
//! | `server_commands` | the API's documents for `standfast server` |
//! | `supervisor` | the messages between the supervisor and a role |
//! | `api` | the requests that roles handle, and their replies |
//! | `link` | a role's client for the supervisor and the other roles |
//! | `inputs` | the files that a proxy configuration consists of |
//! | `drift` | what nodes publish to compare themselves with each other |
//! | `overview` | the summary of a node, and its problems |
//! | `requests` | completed requests, for `standfast tail` |
//! | `recent` | recent failed and slow requests, grouped by cause |
//! | `proxy` | the protocol on a proxy's socket |
//! | `proxies` | the blocking client of the proxies' sockets |
//! | `daemon` | the state of the daemon, and the result of a reload |
//! | `difference` | the diff of two configurations |
#![forbid(unsafe_code)]

pub mod api;
pub mod balancing;
mod configuration_file;
pub mod daemon;
pub mod difference;
pub mod drain;
pub mod drift;
pub mod format;
pub mod inputs;
pub mod journal;
pub mod latency;
pub mod link;
pub mod overrides;
pub mod overview;
pub mod proxies;
pub mod proxy;
pub mod recent;
pub mod record;
mod records;
pub mod requests;
pub mod server_commands;
pub mod snapshot;
pub mod sockets;
pub mod supervisor;
pub mod termination;
mod time;

pub use balancing::Balancing;
pub use record::{Record, Severity};
pub use records::Records;
pub use snapshot::Snapshot;
pub use time::{Timestamp, span};

/// Version of the messages and snapshots. It is incremented only if old clients could misread new
/// roles.
pub const SCHEMA: u32 = 1;
