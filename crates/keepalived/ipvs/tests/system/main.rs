//! The whole role, with real sockets, scripts and timers.

mod support;

mod dns;
mod environment;
mod role;
