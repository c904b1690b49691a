//! The nftables expressions of our rules. Integers are big-endian attributes.

use crate::Family;
use crate::codec::{self, Writer};

const NFTA_LIST_ELEM: u16 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;

/// The 16-byte registers.
const REG_1: u32 = 1;
const REG_2: u32 = 2;
const REG_3: u32 = 3;
const REG_4: u32 = 4;
/// The first of the 4-byte registers, which overlay the 16-byte ones.
const REG32_00: u32 = 8;
const REG32_01: u32 = 9;
/// The register for the verdict.
const REG_VERDICT: u32 = 0;

const NFT_META_PROTOCOL: u32 = 1;
const NFT_META_MARK: u32 = 3;
const NFT_META_IIFTYPE: u32 = 8;
const NFT_META_L4PROTO: u32 = 16;
const NFT_META_PKTTYPE: u32 = 19;

/// Set in an interface index that is part of a key. No interface has the result as its index, so `nft` prints a number
/// and not a name that may be unknown at the next boot.
pub(super) const INDEX_BIT: u32 = 1 << 30;

/// An expression of a rule.
#[derive(Debug, Clone, Copy)]
pub(super) enum Expression<'a> {
    /// Continues if one byte of a header is within a range.
    Byte {
        base: Base,
        offset: u32,
        from: u8,
        to: u8,
    },
    /// Continues if these bits of one byte of a header have this value.
    Bits {
        base: Base,
        offset: u32,
        mask: u8,
        value: u8,
    },
    /// Continues if a header has these bytes.
    Equal {
        base: Base,
        offset: u32,
        bytes: &'a [u8],
    },
    /// Continues if the layer 4 protocol matches.
    Protocol(u8),
    /// Continues if this part of the network header is in the set. Before Linux 6.5, that cannot be a map.
    Address {
        offset: u32,
        len: u32,
        set: &'a str,
    },
    /// Continues if this part of the network header together with an interface is in the set.
    AddressOn {
        offset: u32,
        len: u32,
        interface: Interface,
        set: &'a str,
    },
    /// Continues if the outgoing interface is in the set.
    OutgoingIn {
        set: &'a str,
    },
    /// Continues if the outgoing interface is in the map, and sends a copy to the destination (this
    /// part of the network header) through the interface in the map.
    Duplicate {
        offset: u32,
        len: u32,
        map: &'a str,
    },
    /// Continues if the key of these fields is in the map, and gives the packet the mark in the map.
    Mark {
        key: &'a [Field],
        map: &'a str,
    },
    /// Continues if the packet has no mark.
    Unmarked,
    /// Continues if the frame has this EtherType.
    EtherType(u16),
    /// Continues if this is an Ethernet frame that is not addressed to the interface's own MAC.
    ForeignFrame,
    /// Continues if the destination is no local address.
    ForeignDestination,
    /// Continues if one of these bits is set in a field of two bytes.
    AnyBit(Field, u16),
    /// Continues if the TCP flag SYN is set, or if it is clear.
    Syn(bool),
    /// Continues if the key of these fields is in the set, or if it is not.
    Member {
        key: &'a [Field],
        set: &'a str,
        is: bool,
    },
    /// Adds the key of these fields to a dynamic set, or renews it. Continues unless the set is full.
    Remember {
        key: &'a [Field],
        set: &'a str,
    },
    /// Continues if this part of the network header is in the map, and replaces it with the value.
    Translate {
        offset: u32,
        len: u32,
        map: &'a str,
    },
    /// Overwrites a part of the packet.
    Write(Span, &'a [u8]),
    /// Sets these bits of the IPv4 TOS to this value.
    Tos {
        mask: u8,
        value: u8,
    },
    /// Keeps a copy of a part of the packet for [`Self::Restore`]. There is room for one part of the link header and
    /// one of another header.
    Save(Span),
    /// Writes that copy back.
    Restore(Span),
    /// Sends the frame on the interface on which it arrived, instead of receiving it.
    Forward,
    /// If this part of the network header is in the map, sends the packet to the neighbour with that address, on the
    /// interface in the map.
    ForwardToNeighbour {
        family: Family,
        offset: u32,
        len: u32,
        map: &'a str,
    },
    /// Sends a copy of the frame on the interface on which it arrived.
    Mirror,
    Counter,
    /// Drops the packet.
    Drop,
    /// Accepts the packet in this chain.
    Accept,
    /// Ends the chain without a decision.
    Return,
}

/// The header that a payload offset refers to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Base {
    Link = 0,
    Network = 1,
    Transport = 2,
}

/// A field of a set's key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Field {
    /// The layer 4 protocol.
    Protocol,
    EtherType,
    /// Bytes of a header: their offset and length.
    Bytes(Base, u32, u32),
    /// Bytes of the IPv6 fragment header. The rule ends if there is none.
    Fragment(u32, u32),
}

/// A part of a packet that a rule overwrites.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) base: Base,
    pub(super) offset: u32,
    pub(super) len: u32,
    /// The offset of the header's checksum, if it has one.
    pub(super) checksum: Option<u32>,
}

impl Span {
    /// The register in which [`Expression::Save`] keeps it.
    fn register(self) -> u32 {
        if matches!(self.base, Base::Link) { REG_3 } else { REG_4 }
    }
}

/// The incoming or outgoing interface of a packet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Interface {
    Incoming = 4,
    Outgoing = 5,
}

impl Expression<'_> {
    /// Writes the expression.
    pub(super) fn put(self, writer: &mut Writer) {
        match self {
            Self::Byte { base, offset, from, to } => {
                payload(writer, REG_1, base, offset, 1);
                if from == to {
                    compare(writer, REG_1, Comparison::Equal, from);
                } else {
                    compare(writer, REG_1, Comparison::AtLeast, from);
                    compare(writer, REG_1, Comparison::AtMost, to);
                }
            }
            Self::Bits { base, offset, mask, value } => {
                payload(writer, REG_1, base, offset, 1);
                bitwise(writer, REG_1, &[mask], &[0]);
                compare(writer, REG_1, Comparison::Equal, value);
            }
            Self::Equal { base, offset, bytes } => {
                payload(writer, REG_1, base, offset, bytes.len() as u32);
                compare_bytes(writer, REG_1, Comparison::Equal, bytes);
            }
            Self::Protocol(protocol) => {
                meta(writer, REG_1, NFT_META_L4PROTO);
                compare(writer, REG_1, Comparison::Equal, protocol);
            }
            Self::Address { offset, len, set } => {
                payload(writer, REG_1, Base::Network, offset, len);
                lookup(writer, set, REG_1, None);
            }
            Self::AddressOn { offset, len, interface, set } => {
                payload(writer, REG_1, Base::Network, offset, len);
                let next = if len > 4 { REG_2 } else { REG32_01 };
                interface_key(writer, next, interface);
                lookup(writer, set, REG_1, None);
            }
            Self::OutgoingIn { set } => {
                interface_key(writer, REG_1, Interface::Outgoing);
                lookup(writer, set, REG_1, None);
            }
            Self::Duplicate { offset, len, map } => {
                payload(writer, REG_1, Base::Network, offset, len);
                interface_key(writer, REG_2, Interface::Outgoing);
                lookup(writer, map, REG_2, Some(REG_2));
                element(writer, "dup", |data| {
                    be32(data, 1, REG_1);
                    be32(data, 2, REG_2);
                });
            }
            Self::Mark { key, map } => {
                load_key(writer, key);
                lookup(writer, map, REG32_00, Some(REG32_00));
                element(writer, "meta", |data| {
                    be32(data, 2, NFT_META_MARK);
                    be32(data, 3, REG32_00);
                });
            }
            Self::Unmarked => {
                meta(writer, REG_1, NFT_META_MARK);
                compare_bytes(writer, REG_1, Comparison::Equal, &[0; 4]);
            }
            Self::EtherType(ethertype) => {
                meta(writer, REG_1, NFT_META_PROTOCOL);
                compare_bytes(writer, REG_1, Comparison::Equal, &ethertype.to_be_bytes());
            }
            Self::ForeignFrame => {
                const ARPHRD_ETHER: u16 = 1;
                meta(writer, REG_1, NFT_META_PKTTYPE);
                compare(writer, REG_1, Comparison::Unequal, 0);
                // Without this, `nft` prints the MAC addresses that follow as numbers of the wrong type.
                meta(writer, REG_1, NFT_META_IIFTYPE);
                compare_bytes(writer, REG_1, Comparison::Equal, &ARPHRD_ETHER.to_ne_bytes());
            }
            Self::ForeignDestination => {
                const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
                const NFTA_FIB_F_DADDR: u32 = 2;
                const RTN_LOCAL: u32 = 2;
                element(writer, "fib", |data| {
                    be32(data, 1, REG_1);
                    be32(data, 2, NFT_FIB_RESULT_ADDRTYPE);
                    be32(data, 3, NFTA_FIB_F_DADDR);
                });
                compare_bytes(writer, REG_1, Comparison::Unequal, &RTN_LOCAL.to_ne_bytes());
            }
            Self::AnyBit(field, mask) => {
                load_key(writer, &[field]);
                bitwise(writer, REG_1, &mask.to_be_bytes(), &[0; 2]);
                compare_bytes(writer, REG_1, Comparison::Unequal, &[0; 2]);
            }
            Self::Syn(is_set) => {
                const SYN: u8 = 2;
                let value = if is_set { SYN } else { 0 };
                Self::Bits { base: Base::Transport, offset: 13, mask: SYN, value }.put(writer);
            }
            Self::Member { key, set, is } => {
                load_key(writer, key);
                element(writer, "lookup", |data| {
                    data.attr_str(1, set);
                    be32(data, 2, REG_1);
                    be32(data, 5, u32::from(!is));
                });
            }
            Self::Remember { key, set } => {
                const NFT_DYNSET_OP_UPDATE: u32 = 1;
                load_key(writer, key);
                element(writer, "dynset", |data| {
                    data.attr_str(1, set);
                    be32(data, 3, NFT_DYNSET_OP_UPDATE);
                    be32(data, 4, REG_1);
                });
            }
            Self::Translate { offset, len, map } => {
                payload(writer, REG_1, Base::Network, offset, len);
                lookup(writer, map, REG_1, Some(REG_1));
                store(writer, REG_1, Span { base: Base::Network, offset, len, checksum: None });
            }
            Self::Write(span, bytes) => {
                constant(writer, REG_1, bytes);
                store(writer, REG_1, span);
            }
            Self::Tos { mask, value } => {
                // The checksum is updated by whole 16-bit words.
                let span = Span { base: Base::Network, offset: 0, len: 2, checksum: Some(10) };
                payload(writer, REG_1, span.base, span.offset, span.len);
                bitwise(writer, REG_1, &[0xff, !mask], &[0, value]);
                store(writer, REG_1, span);
            }
            Self::Save(span) => payload(writer, span.register(), span.base, span.offset, span.len),
            Self::Restore(span) => store(writer, span.register(), span),
            Self::Forward | Self::Mirror => {
                meta(writer, REG_1, Interface::Incoming as u32);
                let (name, attribute) =
                    if matches!(self, Self::Forward) { ("fwd", 1) } else { ("dup", 2) };
                element(writer, name, |data| be32(data, attribute, REG_1));
            }
            Self::ForwardToNeighbour { family, offset, len, map } => {
                payload(writer, REG_1, Base::Network, offset, len);
                lookup(writer, map, REG_1, Some(REG_2));
                element(writer, "fwd", |data| {
                    be32(data, 1, REG_2);
                    be32(data, 2, REG_1);
                    be32(data, 3, codec::family_number(family).into());
                });
            }
            Self::Counter => element(writer, "counter", |_| {}),
            Self::Drop => verdict(writer, 0),
            Self::Accept => verdict(writer, 1),
            Self::Return => verdict(writer, (-5_i32).cast_unsigned()),
        }
    }
}

/// An attribute with a big-endian integer.
pub(super) fn be32(writer: &mut Writer, kind: u16, value: u32) {
    writer.attr(kind, &value.to_be_bytes());
}

#[derive(Debug, Clone, Copy)]
enum Comparison {
    Equal = 0,
    Unequal = 1,
    AtMost = 3,
    AtLeast = 5,
}

fn element(writer: &mut Writer, name: &str, fill: impl FnOnce(&mut Writer)) {
    writer.nest(NFTA_LIST_ELEM, |element| {
        element.attr_str(NFTA_EXPR_NAME, name);
        element.nest(NFTA_EXPR_DATA, fill);
    });
}

fn payload(writer: &mut Writer, register: u32, base: Base, offset: u32, len: u32) {
    element(writer, "payload", |data| {
        be32(data, 1, register);
        be32(data, 2, base as u32);
        be32(data, 3, offset);
        be32(data, 4, len);
    });
}

/// Loads the fields one after the other, each starting at a 4-byte register.
fn load_key(writer: &mut Writer, key: &[Field]) {
    let mut register = REG32_00;
    for field in key {
        match *field {
            Field::Protocol => {
                meta(writer, register, NFT_META_L4PROTO);
                register += 1;
            }
            Field::EtherType => {
                meta(writer, register, NFT_META_PROTOCOL);
                register += 1;
            }
            Field::Bytes(base, offset, len) => {
                payload(writer, register, base, offset, len);
                register += len.div_ceil(4);
            }
            Field::Fragment(offset, len) => {
                const IPPROTO_FRAGMENT: u8 = 44;
                element(writer, "exthdr", |data| {
                    be32(data, 1, register);
                    data.attr(2, &[IPPROTO_FRAGMENT]);
                    be32(data, 3, offset);
                    be32(data, 4, len);
                });
                register += len.div_ceil(4);
            }
        }
    }
}

fn interface_key(writer: &mut Writer, register: u32, interface: Interface) {
    meta(writer, register, interface as u32);
    bitwise(writer, register, &[0xff; 4], &INDEX_BIT.to_ne_bytes());
}

fn store(writer: &mut Writer, register: u32, span: Span) {
    const NFT_PAYLOAD_CSUM_INET: u32 = 1;
    element(writer, "payload", |data| {
        be32(data, 2, span.base as u32);
        be32(data, 3, span.offset);
        be32(data, 4, span.len);
        be32(data, 5, register);
        if let Some(offset) = span.checksum {
            be32(data, 6, NFT_PAYLOAD_CSUM_INET);
            be32(data, 7, offset);
        }
    });
}

fn constant(writer: &mut Writer, register: u32, value: &[u8]) {
    element(writer, "immediate", |data| {
        be32(data, 1, register);
        data.nest(2, |inner| inner.attr(NFTA_DATA_VALUE, value));
    });
}

/// Clears the bits that `mask` lacks, and then inverts those of `xor`.
fn bitwise(writer: &mut Writer, register: u32, mask: &[u8], xor: &[u8]) {
    element(writer, "bitwise", |data| {
        be32(data, 1, register);
        be32(data, 2, register);
        be32(data, 3, mask.len() as u32);
        data.nest(4, |inner| inner.attr(NFTA_DATA_VALUE, mask));
        data.nest(5, |inner| inner.attr(NFTA_DATA_VALUE, xor));
    });
}

fn meta(writer: &mut Writer, register: u32, key: u32) {
    element(writer, "meta", |data| {
        be32(data, 1, register);
        be32(data, 2, key);
    });
}

fn compare(writer: &mut Writer, register: u32, how: Comparison, value: u8) {
    compare_bytes(writer, register, how, &[value]);
}

fn compare_bytes(writer: &mut Writer, register: u32, how: Comparison, value: &[u8]) {
    element(writer, "cmp", |data| {
        be32(data, 1, register);
        be32(data, 2, how as u32);
        data.nest(3, |inner| inner.attr(NFTA_DATA_VALUE, value));
    });
}

fn lookup(writer: &mut Writer, set: &str, register: u32, result: Option<u32>) {
    element(writer, "lookup", |data| {
        data.attr_str(1, set);
        be32(data, 2, register);
        if let Some(result) = result {
            be32(data, 3, result);
        }
    });
}

fn verdict(writer: &mut Writer, code: u32) {
    element(writer, "immediate", |data| {
        be32(data, 1, REG_VERDICT);
        data.nest(2, |inner| {
            inner.nest(NFTA_DATA_VERDICT, |verdict| be32(verdict, NFTA_VERDICT_CODE, code));
        });
    });
}
