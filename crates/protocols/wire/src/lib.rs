//! Packet codecs: VRRP, its authentications, ARP, neighbour advertisements, checksums. No I/O.
//!
//! ```text
//!   &[u8] ──► Packet::new_checked ──► total accessors ──► Repr::parse ──► Repr
//!             (the one fallible step)  (verify_…, check)                    │
//!   Vec<u8> ◄──────────────── Repr::emit (appends buffer_len() bytes) ◄─────┘
//! ```
//!
//! Each format has a module with the same two types. A `Packet` is a view of borrowed bytes: once
//! [`new_checked`](ipv4::Packet::new_checked) has accepted them, accessors cannot fail or panic,
//! and unknown values are returned unchanged. A `Repr` has the decoded fields of a valid packet: it
//! can be parsed from a view and emitted again without loss. `emit` appends to a `Vec`, so that a
//! datagram can be built from several layers in a reused buffer.
//!
//! A whole advert to the multicast group:
//!
//! ```
//! use std::net::Ipv4Addr;
//! use wire::{Family, ipv4, vrrp};
//!
//! let source = Ipv4Addr::new(198, 51, 100, 1);
//! let advert = vrrp::Repr {
//!     vrid: 53,
//!     priority: 100,
//!     addresses: vrrp::Addresses::new(Family::V4, ["198.51.100.103".parse()?])?,
//!     body: vrrp::Body::V3 { max_adver_int: vrrp::Centiseconds::from_secs(1).unwrap() },
//! };
//! let header = ipv4::Repr {
//!     tos: vrrp::TRAFFIC_CLASS,
//!     identification: 1,
//!     dont_fragment: false,
//!     ttl: vrrp::TTL,
//!     protocol: vrrp::PROTOCOL,
//!     source,
//!     destination: vrrp::MULTICAST_V4,
//!     payload_len: advert.buffer_len(),
//! };
//! let mut datagram = Vec::new();
//! header.emit(&mut datagram)?;
//! let sum = vrrp::ChecksumForm::PseudoHeader;
//! advert.emit(sum, source.into(), vrrp::MULTICAST_V4.into(), &mut datagram);
//!
//! let ip = ipv4::Packet::new_checked(&datagram)?;
//! let received = vrrp::Packet::new_checked(ip.payload(), Family::V4)?;
//! assert!(received.verify_checksum(sum, ip.source().into(), ip.destination().into()));
//! assert_eq!(vrrp::Repr::parse(&received)?, advert);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

/// Prints a type with `{:?}` as with `{}`: in one line, and without passwords.
macro_rules! debug_as_display {
    ($type:ty) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    };
}
pub(crate) use debug_as_display;

pub mod ah;
pub mod arp;
pub mod checksum;
mod constant_time;
mod error;
pub mod ethernet;
mod family;
mod hardware;
pub mod hmac_ext;
pub mod ipv4;
pub mod ipv6;
pub mod ndp;
pub mod pcap;
pub mod pretty;
pub mod vrrp;

pub use error::{Error, Format};
pub use family::Family;
pub use hardware::HardwareAddress;
