//! Moves bodies and tunnels between two connections.

pub(crate) mod bandwidth;
pub mod compress;
pub(crate) mod flow;
pub(crate) mod meter;
