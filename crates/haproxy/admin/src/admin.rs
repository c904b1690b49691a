//! How operators and other programs inspect and command the running proxy.

pub mod api;
pub mod changed_files;
mod digests;
pub(crate) mod journal;
pub(crate) mod overrides;
mod server_command;
pub(crate) mod stats;
pub(crate) mod watchers;
