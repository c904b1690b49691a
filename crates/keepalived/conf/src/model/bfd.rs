//! `bfd_instance`.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU8;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::setting::Name;
use super::track::Weight;

/// A BFD session (RFC 5880, version 1, asynchronous mode).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BfdInstance {
    /// At most 31 bytes.
    pub name: Name,
    /// `neighbor_ip`.
    pub neighbor: IpAddr,
    /// `source_ip`.
    pub source: Option<IpAddr>,
    /// `min_rx`, at least 1 ms; default 10 ms.
    pub min_rx: Duration,
    /// `min_tx`, at least 1 ms; default 10 ms.
    pub min_tx: Duration,
    /// `idle_tx`, at least 1 s; default 1 s.
    pub idle_tx: Duration,
    /// `multiplier`, 1..=255; default 5.
    pub multiplier: NonZeroU8,
    pub passive: bool,
    /// `ttl` (`hoplimit`), 1..=255; default 255 for IPv4, 64 for IPv6.
    pub ttl: u8,
    /// `max_hops`, -1..=255; default 0.
    pub max_hops: i16,
    /// `multihop`: port 4784 instead of 3784.
    pub multihop: bool,
    /// `weight`, -253..=253; default 0.
    pub weight: Weight,
    /// Deliver events to VRRP.
    pub to_vrrp: bool,
    /// Deliver events to the checkers.
    pub to_checkers: bool,
}

impl BfdInstance {
    /// A session with default settings.
    pub(crate) fn new(name: Name) -> Self {
        Self {
            name,
            neighbor: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            source: None,
            min_rx: Duration::from_millis(10),
            min_tx: Duration::from_millis(10),
            idle_tx: Duration::from_secs(1),
            multiplier: const { NonZeroU8::new(5).unwrap() },
            passive: false,
            ttl: 255,
            max_hops: 0,
            multihop: false,
            weight: Weight::default(),
            to_vrrp: false,
            to_checkers: false,
        }
    }
}
