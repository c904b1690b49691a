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
#![forbid(unsafe_code)]

pub mod api;
pub mod balancing;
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
