//! The D-Bus role: Keepalived's service on the system bus, for programs that monitor virtual routers or request
//! reloads.
//!
//! ```text
//!  supervisor ──► role ──── reload, stop ────┐
//!  failover ────► follow ── states ──► objects ──► bus ◄──► the system bus
//!                    ▲                                │
//!                    └────────── method calls ────────┘
//! ```
//!
//! Its only privilege is its name on the bus. Properties come from a cache of the failover role's reports, so
//! reading them puts no load on that role. The bus policy decides who may call methods
//! (`packaging/dbus/standfast.conf`).
#![forbid(unsafe_code)]

mod bus;
mod follow;
mod objects;
mod role;

pub use crate::role::run;
