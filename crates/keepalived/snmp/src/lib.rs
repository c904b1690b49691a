//! The SNMP role: Keepalived's MIB (KEEPALIVED-MIB) and those of VRRP (RFC 2787, RFC 6527), with their
//! notifications, as a part of the machine's SNMP agent.
//!
//! ```text
//!  managers ◄─► snmpd ◄── AgentX ──► agent ─┬─► mib ─► MibData: configuration, states of the roles
//!                                           └─► link ─► failover, balancer
//! ```
//!
//! The role has no privileges, and no other role waits for it, so failover works even if it hangs or dies. It shows
//! only what the other roles report to any client.
#![forbid(unsafe_code)]

mod agent;
mod master;
mod mib;
mod role;
mod source;
mod weights;

pub use crate::master::master_socket;
pub use crate::role::run;
