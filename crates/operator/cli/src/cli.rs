//! The command lines: `standfast COMMAND` and, under the names `keepalived` and `haproxy`, the
//! options of those programs.

pub(crate) mod apply;
mod getopt;
pub(crate) mod haproxy;
pub(crate) mod keepalived;
pub(crate) mod live;
pub(crate) mod offline;
pub(crate) mod server;
pub(crate) mod standfast;
