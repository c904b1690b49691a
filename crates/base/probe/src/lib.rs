//! Probes one service once: takes the probe's settings, returns a [`Success`] or a [`Failure`].
//!
//! ```text
//!   udp  ping  smtp  dns  http  command   one module for each probe: settings, `run`, its errors
//!        │       │    │    │
//!        │       │    │   tls             a session over any stream, verified or not
//!        └───────┴────┴────┘
//!              connect, tcp               sockets: bound, marked, with a timeout
//!        target, deadline, outcome        address, timeout, result
//! ```
//!
//! A module imports only those below it. The schedule, the meaning of a failure and the
//! configuration language are up to the caller. For another protocol, open a stream with
//! [`connect_tcp`] and secure it with [`tls::handshake`].
#![forbid(unsafe_code)]

pub mod command;
mod connect;
pub mod deadline;
pub mod dns;
pub mod genhash;
pub mod http;
mod outcome;
pub mod ping;
pub mod regex;
pub mod smtp;
mod target;
pub mod tcp;
pub mod tls;
pub mod udp;

pub use connect::{AfterConnect, connect_tcp, connect_tcp_from, connect_udp};
pub use outcome::{Cause, Errno, Failure, Socket, Success, Weight};
pub use target::Target;
