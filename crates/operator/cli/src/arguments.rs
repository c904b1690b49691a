//! The clap definitions of `standfast COMMAND` and its options.

pub(crate) mod live;
pub(crate) mod offline;
pub(crate) mod server;
pub(crate) mod standfast;
