//! The virtual router: state machine, election, timers, sync groups, priorities. No I/O.
//!
//! ```text
//!   packets, tracker states, addresses ─┐                       ┌─► Transmit, Hold, Withdraw, Announce
//!   reload, stop, handover ─────────────┼─► Engine (all routers)─┼─► Notify (scripts, FIFOs)
//!   current time ───────────────────────┘        │              └─► Event (what happened, and why)
//!                                                └─► poll_timeout: next deadline
//! ```
//!
//! The engine has no clock, no socket, no thread and no randomness. Its caller
//!
//! 1. feeds [`Input`]s with [`Engine::handle`], waiting packets first,
//! 2. calls [`Engine::handle_timeout`] once [`Engine::poll_timeout`] is reached,
//! 3. carries out the outputs of [`Engine::poll_output`] in order until there are none.
//!
//! The same code runs in the daemon and in the cluster simulation of `tests/`. `LIFECYCLE.md` in
//! this crate describes the states of a router, with function names.
#![forbid(unsafe_code)]

mod acceptance;
mod advert;
mod auth;
mod config;
mod election;
mod engine;
mod event;
mod fitness;
mod garp;
mod groups;
mod handover;
mod io;
mod machine;
mod path;
mod peers;
mod priority;
mod record;
mod reload;
mod replay;
mod router;
mod save;
mod snapshot;
mod stats;
mod stop;
mod text;
mod time;
mod timers;

pub use acceptance::{Advert, ListDiffers};
pub use config::{
    AntiReplay, Auth, Config, Family, Garp, GroupConfig, HmacConfig, HmacKey, HmacMode, Interface,
    InterfaceId, OldUnicastChecksum, RouterConfig, RouterId, Secret, Settings, Track, TrackKind,
    TrackerId, TrackerState, Transport, UnicastPeer, Version,
};
pub use engine::Engine;
pub use event::{
    Cause, ChecksumKind, Difference, Event, EventKind, FaultReason, Rejection, Severity, State,
    Term, YieldReason,
};
pub use handover::BestPriorities;
pub use io::{
    Announced, Changes, Datagram, Input, MasterPath, Notify, NotifyKind, Output, PathState, Source,
    Subject, Transmit,
};
pub use path::{LostMaster, Watch};
pub use peers::{Peer, RejectedSender};
pub use record::{Recorded, Repeated, Step};
pub use replay::replay;
pub use save::{RouterKey, SavedRouter};
pub use snapshot::{GroupSnapshot, RouterSnapshot, SecondMaster, Snapshot, TransitionRecord};
pub use stats::{LastError, MasterReason, Statistics};
pub use time::{Now, Time};
