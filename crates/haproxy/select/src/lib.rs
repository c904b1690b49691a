//! HAProxy's load balancing decisions, as state machines without I/O. The time is passed as an
//! argument.
//!
//! - [`hash`]: hash functions and the consistent hashing ring
//! - [`select`]: algorithms, slots (`maxconn`) and queues of a backend
//! - [`health`]: the state of one server, from checks, agents, traffic and operators
//! - [`stick`]: stick tables
//! - [`rate`]: event rates over a sliding period
#![forbid(unsafe_code)]

pub mod hash;
pub mod health;
pub mod rate;
pub mod select;
pub mod stick;
mod time;

pub use time::Time;
