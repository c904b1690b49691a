//! The whole role, with real sockets, scripts and timers.

mod support;

mod dns;
mod role;
mod surroundings;
