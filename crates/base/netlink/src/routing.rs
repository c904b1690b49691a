//! Addresses, routes and policy rules: one type each, from keepalived.conf to the kernel. No I/O.
//!
//! The configuration parser creates them, the failover role resolves their interface indexes, and netlink sends
//! them. Numeric values are the kernel's.

mod address;
mod network;
mod route;
mod rule;

pub use address::{ADDRESS_PROTO, Address, AddressFlags, FOREVER};
pub use network::Network;
pub use route::{Encap, Metric, Metrics, NextHop, Route, RouteKind, RouteMode, RouterPreference};
pub use rule::{Rule, RuleAction};
pub use wire::Family;

/// The default protocol number of our routes and rules: the one assigned to Keepalived
/// (`ip route show proto keepalived`).
pub const ROUTE_PROTO: u8 = 18;

/// The protocol number of routes that the kernel adds itself (`RTPROT_KERNEL`).
pub const KERNEL_PROTO: u8 = 2;
