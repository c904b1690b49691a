//! The command lines: `standfast COMMAND` and, under the names `keepalived` and `haproxy`, the
//! options of those programs.

pub(crate) mod live;
pub(crate) mod offline;
pub(crate) mod server;
pub(crate) mod standfast;
