//! Server connections, and the pools of idle ones.

pub(crate) mod connection;
pub mod idle;
pub mod spec;
