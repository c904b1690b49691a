//! An AgentX subagent (RFC 2741), which serves part of an SNMP agent's objects. No I/O, no clock.
//!
//! ```text
//!   bytes of the master agent (`handle`) ─┐           ┌─► Connect, Send, Disconnect
//!   responses, notifications ─────────────┼─► Session ─┼─► Request: a request from the master agent
//!   current time ─────────────────────────┘      │      └─► Opened, Failed: for the log
//!                                                └─► poll_timeout: next deadline
//! ```
//!
//! SNMP managers talk to the master agent (`snmpd`). It knows which session has registered which subtree, and
//! requests [`Range`]s of it. This crate does not depend on any particular MIB.
#![forbid(unsafe_code)]

mod encoding;
mod message;
mod oid;
mod session;

pub use message::{Body, ByteOrder, Malformed, Message, Range, VarBind, error};
pub use oid::{Oid, Value};
pub use session::{Input, Output, Session, Settings};
