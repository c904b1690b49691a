//! Server overrides (`standfast server …`) as a set of records that every node of a group stores and merges.
//!
//! ```text
//!  Command ─► plan ─► records ─┐                        ┌─► store       one file, changed under a lock
//!                              ├─► Node::change ─► Set ─┼─► proxies     the whole list, on their sockets
//!  another node's Shared ──────┘                        └─► journal     who did what
//! ```
//!
//! [`set`] and [`plan`] have no I/O. [`node`] needs root: the unprivileged roles use it through [`service`], and the
//! command line calls it directly on a machine without a daemon ([`standalone`]).
#![forbid(unsafe_code)]

pub mod node;
pub mod plan;
pub mod proxies;
pub mod service;
pub mod set;
pub mod standalone;
pub mod store;

pub use crate::set::Set;
pub use crate::store::Store;

/// The time by this node's clock.
pub fn now() -> control::Timestamp {
    control::Timestamp::now()
}
