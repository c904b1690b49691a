//! HTTP/2 (RFC 9113, 7541, 8441): a connection with its streams, as client or server.
//!
//! A stream carries the same parts as HTTP/1: a [`Head`](crate::Head), data and trailers. Outside this module,
//! bodies and trailers use the HTTP/1 format, so they can be forwarded over either version. Priorities are ignored,
//! as the RFC allows.

mod connection;
mod counters;
mod frame;
pub(crate) mod hpack;
mod loan;
pub(crate) mod message;
mod pool;
mod reset_allowance;
mod stream;

pub use connection::{CANCEL_GRACE_MS, Connection, MAX_OUTPUT, Malformed, Read, Role, Settings};
pub use counters::FrameCounters;
pub use frame::{PREFACE, Reason};
pub use loan::limit_window_growth;
pub use message::{PLACEHOLDER_KEY, protocol};
pub use reset_allowance::ResetAllowance;
