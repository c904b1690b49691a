//! State machine of virtual servers: quorum, weights, sorry server, operator overrides. No I/O.
//!
//! ```text
//!   check results, DNS results, commands,┐                     ┌─► StartCheck, StopCheck, StartLookup …
//!   connection counts, addresses,        ├─► Core (all virtual ├─► Event (what happened, why, notifications)
//!   reload, stop ────────────────────────┘   servers)          └─► Kernel: `desired()` changed for `take_changes()`
//!   current time ────────────────────────────────┘ └─► poll_timeout: next deadline
//! ```
//!
//! The core has no clock, no socket, no thread and no randomness. Its caller
//!
//! 1. feeds [`Input`]s with [`Core::handle`] and operators' overrides with [`Core::set_overrides`],
//! 2. calls [`Core::handle_timeout`] once [`Core::poll_timeout`] has passed,
//! 3. carries out the outputs of [`Core::poll_output`] in order until there are none.
//!
//! [`Core::desired`] is our part of the kernel's table, updated per service: a check result affects
//! one virtual server, and [`Core::take_changes`] returns the few services to change in the kernel.
//!
//! `LIFECYCLE.md` in this crate describes the states of virtual and real servers, with function
//! names.

mod desired;
mod engine;
mod event;
mod fingerprint;
mod io;
mod key;
mod marks;
mod matching;
mod overrides;
mod plan;
mod quorum;
mod reload;
mod resolved;
mod save;
mod server;
mod snapshot;
mod stop;
mod text;

pub use engine::{Core, Draining};
pub use event::{DownCause, Event, EventKind, Notice, Quorum, Server, UpCause, WeightCause};
pub use io::{Answer, CheckRequest, CheckResult, Input, Lookup, Now, Output};
pub use ipvs_checks::CheckId;
pub use key::{RsKey, VsKey};
pub use marks::{MarkNumbers, Marking};
pub use overrides::SideEffects;
pub use plan::{
    CheckPlan, MAX_SERVICES, MAX_WEIGHT, Plan, Planner, RsPlan, RsSettings, ScriptId, SorryPlan,
    VsPlan,
};
pub use probe::Weight;
pub use save::SavedService;
pub use snapshot::Details;
