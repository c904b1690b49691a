//! How a TCP connection ends when its last descriptor is closed (`SO_LINGER`).
//!
//! After a graceful close the kernel keeps retransmitting, for minutes if the network is down. An abandoned request
//! or message could then arrive after newer ones. So the sender calls [`set_abortive`] first, and [`set_graceful`] after
//! the response if a reset would disturb the peer.
//!
//! The kernel accepts this option on every socket, so the functions return no errors.

use std::os::fd::AsFd;
use std::time::Duration;

use socket2::SockRef;

/// Makes the close send a reset: undelivered data is discarded, and the port is free at once.
pub fn set_abortive(socket: &impl AsFd) {
    let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
}

/// Makes the close graceful: all written data is delivered first.
pub fn set_graceful(socket: &impl AsFd) {
    let _ = SockRef::from(socket).set_linger(None);
}
