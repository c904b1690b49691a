//! Tests with real processes.

mod panics;
mod proc_events;
mod process;
