//! Health checks of real servers, as in Keepalived: which probes a configuration needs, and when
//! each is due.
//!
//! ```text
//!   start, stop, suspend, resume ─┐              ┌─► Event: up, down, new weight, a failed attempt
//!   values of tracked files ──────┼─► Checkers ──┤
//!   states of BFD sessions ───────┘      │       └─► status: last result, next run
//!                                        │
//!              schedule (when; no I/O) ──┴── spec (what) ──► probe (one attempt), file, bfd
//! ```
//!
//! [`Checkers`] runs every check in the caller's tokio `LocalRuntime` (or `LocalSet`): nothing
//! blocks and nothing needs a lock. A probe returns [`probe::Success`] or [`probe::Failure`].
//! [`schedule`] decides whether a failure is retried or takes the server down; the balancer decides
//! what that means for the virtual server.
#![forbid(unsafe_code)]

mod bfd;
mod checkers;
mod event;
mod file;
pub mod schedule;
mod spec;

pub use checkers::{Checkers, Environment};
pub use event::{Change, CheckStatus, Event, State};
pub use spec::{CheckId, CheckSpec, Start};
