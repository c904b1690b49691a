//! Gets a server connection for a request: selection, queue, retries, connecting and reuse.

pub(crate) mod affinity;
pub(crate) mod connect;
pub(crate) mod cookie;
pub mod fcgi;
pub mod fetch;
pub mod multiplexed;
pub mod private;
pub(crate) mod select;
pub mod spec;
pub(crate) mod stick;
