//! The SNMP role: Keepalived's MIB (KEEPALIVED-MIB) and those of VRRP (RFC 2787, RFC 6527), with their
//! notifications, as a part of the machine's SNMP agent.
//!
//! ```text
//!  managers ◄─► snmpd ◄── AgentX ──► agent ─┬─► mib ─► World: configuration, states of the roles
//!                                           └─► link ─► failover, balancer
//! ```
//!
//! It has no privileges, and nothing waits for it: it may hang or die while addresses move. What it
//! shows, the other roles tell everybody who asks for their state.
#![forbid(unsafe_code)]

mod agent;
mod master;
mod mib;
mod role;
mod source;
mod weights;

pub use crate::master::master_socket;
pub use crate::role::run;
