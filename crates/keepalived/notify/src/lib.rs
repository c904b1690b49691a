//! Scripts, FIFOs, trackers and mail: all slow work that must not block a role.
//!
//! ```text
//!  role (failover: timing thread)                   worker (its own thread)
//!  ────────────────────────                         ─────────────────────────────────────────
//!   Worker::notify ─┐  queue + eventfd   ┌─► scripts    at once (VRRP), in order per server
//!   Worker::reload ─┼──────────────────► │   fifo       lines that are never lost, readers
//!   Worker::stop  ──┘                    └─► trackers   vrrp_script, track_file, track_process
//!   Worker::try_report ◄── queue + wake ──── Report
//!
//!   mail::Mailer, in the same way                    a queue of its own, on a thread of its own
//! ```
//!
//! [`mail`] sends alerts. [`security`] determines the program of a script line and whether it is
//! safe to run, and [`resolve`] applies this to a configuration, using the information about the
//! machine from [`outside`]. [`oneshot`] runs the supervisor's startup and shutdown scripts.
#![forbid(unsafe_code)]

pub mod channels;
mod delivery;
mod engine;
pub mod event;
mod jobs;
pub mod mail;
pub mod oneshot;
pub mod outside;
mod overtaking;
pub mod resolve;
pub mod security;
pub mod settings;
mod trackers;
mod worker;

pub use trackers::FileWatch;
pub use worker::Worker;
