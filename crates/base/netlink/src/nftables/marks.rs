//! Rules that mark packets by destination, so that one fwmark IPVS service serves many addresses.
//!
//! ```text
//! table ip T {                                       table ip6 T { likewise }
//!   map tcp_ports     { type ipv4_addr . inet_service : mark; flags interval }     # also udp and sctp
//!   map tcp_addresses { type ether_type . ipv4_addr : mark; flags interval }
//!   chain input   { hook input;
//!     tcp: meta mark set ip daddr . th dport map @tcp_ports return
//!     tcp: meta mark set meta protocol . ip daddr map @tcp_addresses return }
//!   chain output  { hook output; the same, for clients on this machine, if meta mark 0 }
//! }
//! ```
//!
//! The protocol is not part of the keys, because nft 1.0.6 cannot load a lookup of `meta l4proto` in ranges on every
//! kernel. The EtherType is, because only a key with several fields takes a range as one element.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use super::expression::{Base, Expression, Field};
use super::forwarder::Key as _;
use super::table::{Change, Element, Hook, Map, TYPE_ETHERTYPE, TYPE_PORT, Table};
use super::{Rules, TCP, UDP};
use crate::Family;

const SCTP: u8 = 132;
/// The name and the protocol of each map, and whether it has ports. Maps with ports come first.
const MAPS: [(&str, u8, bool); 6] = [
    ("tcp_ports", TCP, true),
    ("udp_ports", UDP, true),
    ("sctp_ports", SCTP, true),
    ("tcp_addresses", TCP, false),
    ("udp_addresses", UDP, false),
    ("sctp_addresses", SCTP, false),
];
/// After the mangle rules, and before IPVS handles the packets of local clients (`NF_IP_PRI_MANGLE`).
const OUTPUT_PRIORITY: i32 = -150;
/// nft's numbers for types, which it uses for printing.
const TYPE_MARK: u32 = 19;

/// The packets to mark.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marks {
    /// Entries must not overlap, or the kernel refuses them.
    pub packets: BTreeSet<Marked>,
}

/// Packets to a range of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Marked {
    /// Number of the protocol above IP: 6, 17 or 132.
    pub protocol: u8,
    /// The first address.
    pub first: IpAddr,
    /// The last address, of the same family.
    pub last: IpAddr,
    /// `None`: every port that no other entry of [`Marks::packets`] has.
    pub port: Option<NonZeroU16>,
    /// The mark; 0 is none.
    pub mark: u32,
}

impl Marked {
    fn element(&self, ethertype: u16) -> Element {
        let key = |ip: IpAddr| match self.port {
            Some(port) => SocketAddr::new(ip, port.get()).bytes(),
            None => [&ethertype.to_be_bytes()[..], &[0; 2], &ip.bytes()].concat(),
        };
        Element {
            key: key(self.first),
            last: Some(key(self.last)),
            value: Some(self.mark.to_ne_bytes()),
        }
    }
}

impl Rules for Marks {
    fn need_table(&self, family: Family) -> bool {
        self.packets.iter().any(|it| Family::of(&it.first) == family)
    }

    fn creation(table: &Table<'_>) -> Change {
        let header = table.header();
        let (ip, [_, destination]) = (header.key_field(), header.addresses());
        let mut messages = table.persistent();
        for (id, (name, _, has_port)) in (1..).zip(MAPS) {
            let fields = if has_port { [ip, (TYPE_PORT, 2)] } else { [(TYPE_ETHERTYPE, 2), ip] };
            messages.push(table.ranges(id, name, &fields, Map { kind: TYPE_MARK, len: 4 }));
        }
        // The port has the same offset in TCP, UDP and SCTP.
        let port = Field::Bytes(Base::Transport, 2, 2);
        // A check with `fwmark` goes to a group's address, and its mark chooses the server.
        for (chain, hook, priority, condition) in [
            ("input", Hook::Input, None, None),
            ("output", Hook::Output, Some(OUTPUT_PRIORITY), Some(Expression::Unmarked)),
        ] {
            messages.extend(table.guarded_chain(chain, hook, priority));
            for (map, protocol, has_port) in MAPS {
                let key =
                    &if has_port { [destination, port] } else { [Field::EtherType, destination] };
                let mark = Expression::Mark { key, map };
                let rule =
                    [Expression::Protocol(protocol), mark, Expression::Counter, Expression::Return];
                let rule: Vec<_> = condition.into_iter().chain(rule).collect();
                messages.push(table.rule(chain, &rule));
            }
        }
        Change::new(messages)
    }

    fn changes(table: &Table<'_>, before: &Self, wanted: &Self, changes: &mut Vec<Change>) {
        let header = table.header();
        for (map, protocol, has_port) in MAPS {
            let only_in = |these: &Self, others: &Self| -> Vec<Element> {
                these
                    .packets
                    .difference(&others.packets)
                    .filter(|it| Family::of(&it.first) == header.family)
                    .filter(|it| it.protocol == protocol && it.port.is_some() == has_port)
                    .map(|it| it.element(header.ethertype))
                    .collect()
            };
            table.remove(map, &only_in(before, wanted), changes);
            table.add(map, &only_in(wanted, before), changes);
        }
    }
}
