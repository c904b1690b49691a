//! Kernel addresses, routes, rules, links and IPVS over netlink: batches, dumps, monitors.
//!
//! ```text
//!   [Request] ──► Netlink::apply ──► one sendmsg per chunk, one response per request
//!   dumps (Kernel trait), Monitor::next ──► the current state, and external changes
//! ```
//!
//! Every operation is synchronous and limited in time, so that a real-time thread can use it: the
//! kernel executes a batch inside the `sendmsg` call, and its responses are available afterwards.
//! There are no background threads and no runtime.
//!
//! [`Kernel`] is the common trait: [`Netlink`] is the real kernel, [`FakeKernel`] a simulated one
//! with the same rules about duplicates and missing entries.

// Only the `socket` module has unsafe code.
#![deny(unsafe_code)]

mod codec;
mod command;
mod command_socket;
pub mod conntrack;
mod error;
mod fake;
pub mod ipvs;
mod kernel;
mod link;
mod message;
mod monitor;
pub mod nftables;
mod request;
mod routing;
mod socket;
pub mod tcp;
pub mod unix;

pub use command::Netlink;
pub use error::KernelError;
pub use fake::FakeKernel;
pub use kernel::Kernel;
pub use link::{Link, LinkFlags, LinkKind};
pub use monitor::{Groups, Monitor, MonitorEvent};
pub use request::{AddMode, Request};
pub use routing::*;
pub use socket::ReceiveBuffer;
