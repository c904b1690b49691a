//! What the supervisor and the proxy's master share as processes. Each has its own event loop.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | purpose |
//! |---|---|
//! | `name` | the name under which the program was started |
//! | `output` | standard output without control characters |
//! | `systemd` | notifications for the service manager |
//! | `upgrade` | executing the installed binary in a live upgrade |
//! | `child` | a child process and the channel to it |
//! | `restart` | when to restart a child, and when to give up |
#![forbid(unsafe_code)]

pub mod child;
pub mod name;
pub mod output;
pub mod restart;
pub mod systemd;
pub mod upgrade;

/// The hidden argument that starts this program as one of its own child processes.
pub const ROLE_WORD: &str = "role";

pub const SIGKILL: i32 = 9;
