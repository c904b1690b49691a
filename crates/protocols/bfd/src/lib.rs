//! Bidirectional Forwarding Detection (RFC 5880, 5881, 5883): detects within milliseconds that the path to a
//! neighbour has failed. No I/O, no clock.
//!
//! ```text
//!   datagrams (`handle`) ────┐             ┌─► Transmit: send a packet
//!   `add`, `change`, `remove`┼─► Sessions ─┼─► Change: a session is up or down, and why
//!   current time ────────────┘      │      └─► SessionRequest: a neighbour requests a session; see `accept`
//!                                   └─► poll_timeout: next deadline
//! ```
//!
//! Sessions can be added and removed at run time. This example monitors a neighbour and accepts its sessions:
//!
//! ```
//! use bfd::{Hops, Interval, Key, Output, Sessions, Settings, State};
//! use vrrp::{InterfaceId, Time};
//!
//! let mut sessions = Sessions::new(4711); // use a random seed in production
//! let now = Time::from_millis(0);
//! let key = Key {
//!     hops: Hops::Single,
//!     interface: Some(InterfaceId(1)),
//!     local: "198.51.100.2".parse()?,
//!     remote: "198.51.100.1".parse()?,
//! };
//! let settings = Settings::on_link(Interval::from_millis(10), 3.try_into()?);
//! // Reuse a configured session for this path, if there is one.
//! let watched = match sessions.find(&key) {
//!     Some(session) => session.id(),
//!     None => sessions.add(key, settings, now),
//! };
//! while let Some(output) = sessions.poll_output() {
//!     match output {
//!         Output::Transmit(packet) => { /* send packet.payload to packet.key.remote */ }
//!         Output::Change(it) if it.session == watched && it.from == State::Up => { /* act */ }
//!         Output::Change(_) => {}
//!         // The passive side decides which requests to accept.
//!         Output::SessionRequest(request) if request.key.interface == Some(InterfaceId(1)) => {
//!             sessions.accept(&request, settings, now)?;
//!         }
//!         Output::SessionRequest(_) => {}
//!     }
//! }
//! sessions.remove(watched, now); // signals an administrative shutdown to the neighbour
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Asynchronous mode is implemented, without echo and authentication. Demand mode is honoured if the neighbour
//! requests it.
#![forbid(unsafe_code)]

mod io;
mod packet;
mod session;
mod sessions;

pub use io::{
    Arrival, Cause, Change, Hops, Key, Neighbor, Output, Rejection, Saved, SessionId,
    SessionRequest, Settings, Transmit,
};
pub use packet::{Diagnostic, Interval, LENGTH, Malformed, Packet, State};
pub use session::{Counters, Session};
pub use sessions::Sessions;
