//! Decides what happens to the connections of an address that leaves this node. No I/O.
//!
//! ```text
//!   commands, the engine's Hold and Withdraw ─┐                 ┌─► Resign, Reclaim, Stop (for the engine)
//!   other nodes' messages and responses ──────┼─► [`Handover`] ─┼─► Keep, Remove, Reset, Close, Forward (for the kernel)
//!   results of surveys and closes ────────────┘    reads a      └─► Survey, Send, Save, Event
//!                                                  [`Host`]
//! ```
//!
//! A router that serves, or has nothing left on this node, has no state here. Every other one is in one phase:
//!
//! ```text
//!  a move is planned ─► Offered ─┬─ a node has proved the path ─► Yielding ─► Draining ──► Closing
//!                                └─ none has ─► Grace ──────────► Yielding ─► Lingering ─► Closing
//! ```
//!
//! A preemption skips `Yielding`. A FAULT, and a virtual MAC, cannot wait: they reset what they can and skip
//! `Lingering`. A router that holds its addresses again leaves every phase at once.
//!
//! The caller
//!
//! 1. feeds [`Input`]s with [`Handover::handle`],
//! 2. calls [`Handover::handle_timeout`] when it has carried out the outputs of the engine, and at
//!    [`Handover::poll_timeout`],
//! 3. after each of these calls, carries out the outputs of [`Handover::poll_output`] in order.
//!
//! The simulation in `tests/` runs it together with the VRRP engine.
#![forbid(unsafe_code)]

mod drain;
mod event;
mod io;
mod leases;
mod machine;
mod offer;

use std::time::Duration;

pub use self::event::Event;
pub use self::io::{
    Endpoint, Found, Host, Input, Kept, Output, Progress, Proof, SavedDrain, SavedDrains, Scope,
    Survey, has_successor,
};
pub use self::machine::Handover;
use vrrp::{Engine, RouterId, Time};

const MAX_DEADLINE: Duration = Duration::from_secs(control::drain::MAX_DEADLINE as u64);

/// The longest silence between two nodes that a drain of this router tolerates: what VRRP tolerates, plus the time
/// until the next message and the timeout of one that was sent during the silence.
fn tolerated_silence(engine: &Engine, router: RouterId) -> Duration {
    Duration::from_secs(3) + engine.router(router).map_or(Duration::ZERO, |it| it.master_down)
}

/// The current time, and the earliest time that something waits for.
struct Timer {
    now: Time,
    next: Option<Time>,
}

impl Timer {
    /// Whether `at` is in the future. If so, the next timeout is set to no later than `at`.
    fn waits_for(&mut self, at: Time) -> bool {
        if self.now < at {
            self.next = Some(self.next.map_or(at, |next| next.min(at)));
        }
        self.now < at
    }
}
