//! The header layouts of IPv4 and IPv6, for the rules that match and edit packets.

use super::expression::{Base, Field, Span};
use super::table::{TYPE_IPV4, TYPE_IPV6};
use super::user_data::Selector;
use crate::Family;

/// The layout of one IP version.
#[derive(Clone, Copy)]
pub(super) struct IpHeader {
    pub(super) family: Family,
    pub(super) ethertype: u16,
    /// The nftables type of an address, and its length.
    pub(super) address_type: u32,
    pub(super) address_length: u32,
    /// The offsets of the addresses.
    pub(super) source: u32,
    pub(super) destination: u32,
    pub(super) ttl: Span,
    /// The source, the destination and the identification of a fragment, for `nft`.
    pub(super) selectors: [Selector; 3],
}

impl IpHeader {
    pub(super) const V4: Self = Self {
        family: Family::V4,
        ethertype: 0x0800,
        address_type: TYPE_IPV4,
        address_length: 4,
        source: 12,
        destination: 16,
        ttl: Span { base: Base::Network, offset: 8, len: 1, checksum: Some(10) },
        selectors: [Selector::IP_SADDR, Selector::IP_DADDR, Selector::IP_ID],
    };

    pub(super) const V6: Self = Self {
        family: Family::V6,
        ethertype: 0x86dd,
        address_type: TYPE_IPV6,
        address_length: 16,
        source: 8,
        destination: 24,
        ttl: Span { base: Base::Network, offset: 7, len: 1, checksum: None },
        selectors: [Selector::IP6_SADDR, Selector::IP6_DADDR, Selector::FRAG_ID],
    };

    /// An address as a field of a set's key: its type and length.
    pub(super) fn key_field(&self) -> (u32, u32) {
        (self.address_type, self.address_length)
    }

    /// The source and the destination address of a packet.
    pub(super) fn addresses(&self) -> [Field; 2] {
        [self.source, self.destination]
            .map(|at| Field::Bytes(Base::Network, at, self.address_length))
    }
}
