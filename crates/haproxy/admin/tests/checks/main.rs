//! Health checks, agent checks and slow start in memory, with no socket and no clock. A test plays the servers, their
//! agents and the clients.
//!
//! The first argument of each step is its time in milliseconds, as in `proxy-core/tests/session`.

// The name by which the harness knows that crate.
extern crate proxy_core as standfast_proxy_core;

mod agents;
mod fixture;
#[expect(dead_code, reason = "only the session tests use all of it")]
#[path = "../../../core/tests/session/harness.rs"]
mod harness;
mod reloads;
mod schedule;
