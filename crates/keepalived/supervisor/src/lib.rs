//! The program when started as `keepalived`: the supervisor and its helper processes.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | purpose |
//! |---|---|
//! | `calendar` | dates and times of day |
//! | `options` | Keepalived's command line |
//! | `logs` | the logger of a process |
//! | `names` | iproute2's names of tables and protocols |
//! | `machine` | this machine's interfaces, users and scripts, for checking a configuration |
//! | `reading` | reading keepalived.conf |
//! | `journal_reader` | the process that reads journals for the console |
//! | `override_store` | the process that changes the store of overrides |
//! | `daemon` | the supervisor |
//! | `role_process` | the start of a role's process |
#![forbid(unsafe_code)]

pub mod calendar;
pub mod daemon;
pub mod journal_reader;
mod logs;
pub mod machine;
pub mod names;
pub mod options;
pub mod override_store;
pub mod reading;
pub mod role_process;
