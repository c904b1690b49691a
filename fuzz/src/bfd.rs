//! BFD packets: nothing panics, and accepted packets round-trip byte for byte.

use bfd::{LENGTH, Packet};

/// Parses the bytes as the payload of a datagram.
pub fn run(data: &[u8]) {
    match Packet::parse(data) {
        Ok(packet) => assert_eq!(packet.emit(), data[..LENGTH], "{packet:?}"),
        Err(reason) => assert!(!reason.to_string().is_empty()),
    }
}
