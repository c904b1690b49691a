//! The tasks and commands that keep the overrides and drains of a group's nodes in sync.

pub(crate) mod drain_relay;
pub(crate) mod local_servers;
pub(crate) mod peers;
pub(crate) mod replica;
pub(crate) mod servers;
