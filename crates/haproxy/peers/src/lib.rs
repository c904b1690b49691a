//! Stick table synchronization between proxies, with HAProxy's peers protocol 2.1.
//!
//! ```text
//!             bytes of a connection          ┌──────────┐   entries    ┌────────────────┐
//!   ───────► Session::handle ───────────────►│ Session  │◄────────────►│  stick::Table  │
//!   ◄─────── Session::poll_output ◄──────────│          │   changes    └────────────────┘
//!             deadlines: poll_timeout        └────┬─────┘
//!                                                 │ events: resync requested, resync finished
//!                                            ┌────▼─────┐
//!                                            │ Learning │ chooses the source of a full resync
//!                                            └──────────┘
//! ```
//!
//! | part | module |
//! |---|---|
//! | the handshake | `hello` |
//! | an established connection | `session`, `message` |
//! | the encoding of tables and entries | `definition`, `entry`, `names`, `encoding` |
//! | the initial resync of a new process | `learning` |
//!
//! As in HAProxy, to *teach* is to send a full resync, and to *learn* is to receive one. This crate has no I/O and
//! does not read the clock.
#![forbid(unsafe_code)]

mod definition;
mod encoding;
mod entry;
mod hello;
mod learning;
mod message;
mod names;
mod session;

pub use hello::{PeerHello, Status};
pub use learning::Learning;
pub use session::{Event, Position, Session, Shared};

/// Why a session with a peer has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// A message is invalid.
    #[error("the peer sent {0}")]
    Protocol(&'static str),
    /// A message is longer than any entry can be.
    #[error("the peer sent a message that is too long")]
    TooLong,
    /// The peer sent an error message.
    #[error("the peer reported a protocol error")]
    Reported,
    /// The peer neither sent anything nor read from a full resync in time.
    #[error("the peer timed out")]
    Timeout,
}
