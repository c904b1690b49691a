//! The core together with the VRRP engine, on a simulated clock.

mod cluster;
mod node;
mod random;
mod scenarios;
