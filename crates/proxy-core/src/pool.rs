//! Connections to servers, and those that wait for another request.

pub mod idle;
