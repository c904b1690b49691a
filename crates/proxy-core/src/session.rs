//! The life of a client's connection.

mod arrival;
mod client_abort;
pub(crate) mod connection;
pub(crate) mod handshake;
pub(crate) mod http;
mod idle;
mod multiplexed;
mod task;
mod tcp;
mod udp;

pub use self::arrival::{Admitted, Arrival, Origin};
pub use self::connection::serve;
pub use self::handshake::{is_session_at_once, log_failed_quic_handshake, quic_initial_rules};
