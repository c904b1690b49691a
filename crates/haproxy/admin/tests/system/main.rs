//! The proxy in this process, with real sockets and timers.

mod datagrams;
mod health;
mod leaving;
mod log;
mod names;
mod packets;
mod reload;
mod stop;
mod templates;
mod tracing;
