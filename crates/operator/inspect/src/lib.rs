//! What the commands know about this machine: its services, its files, what is running, and what a reload would change.
//!
//! | module | purpose |
//! |---|---|
//! | `terminal` | colours and width, and whether configuration values are shown |
//! | `services` | the files and options of the system's services |
//! | `keepalived_file` | what the proxy needs from keepalived.conf |
//! | `host` | the state of the host, for `doctor` |
//! | `api` | the client of the daemon's API |
//! | `changed_files` | files that differ from what is loaded |
//! | `configuration` | loading and checking both files |
//! | `plan` | what a reload would change |
//! | `reload` | reloading the daemon |
#![forbid(unsafe_code)]

pub mod api;
pub mod changed_files;
pub mod configuration;
pub mod host;
pub mod keepalived_file;
pub mod plan;
pub mod reload;
pub mod services;
pub mod terminal;
