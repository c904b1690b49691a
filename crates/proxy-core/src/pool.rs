//! Connections to servers, and those that wait for another request.

pub(crate) mod connection;
pub mod idle;
pub mod spec;
