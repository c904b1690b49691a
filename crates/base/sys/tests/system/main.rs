//! Real processes.

mod panics;
mod proc_events;
mod process;
