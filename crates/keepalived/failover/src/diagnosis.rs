//! Explains failovers and dual masters. Nothing here affects the election.

pub(crate) mod duplicates;
pub(crate) mod firewall_check;
pub(crate) mod stalls;
