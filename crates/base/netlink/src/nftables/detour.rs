//! Sends this machine's own new traffic for draining addresses to the node that holds them now.
//!
//! A `local` route delivers that traffic through `lo`, so it is intercepted there. Connections that are older than the
//! drain stay local whatever their source is, because their SYN was not seen.
//!
//! ```text
//! table netdev T { flags owner              # each set and rule exists for IPv4 and for IPv6
//!   set kept       { address }
//!   map interfaces { address : interface }
//!   set opened     { source . port . destination . port, dynamic }
//!   chain loopback { hook ingress device lo
//!     source @kept: return
//!     SYN or SYN-ACK, destination @kept: update @opened
//!     TCP, @opened or the refusal of a SYN: forward
//!     not TCP: forward }                    # to the destination, by @interfaces
//! }
//! table ip T { flags owner
//!   set kept { address }
//!   chain prerouting { hook prerouting, last
//!     destination @kept: remove the tag, return
//!     source @kept: add the tag }
//!   chain input { hook input, first
//!     source @kept: remove the tag }
//! }
//! ```
//!
//! Linux drops an IPv4 packet as a martian if the route to its source is `local`. That lookup uses the packet's TOS, so
//! a packet with the tag [`Detour::TOS`] can find a unicast route instead. The alternative is to set `accept_local` and
//! to loosen `rp_filter`, which would admit other forged sources and outlive a killed process.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::expression::{Base, Expression, Field};
use super::forwarder::Key as _;
use super::ip_header::IpHeader;
use super::table::{Change, Element, Hook, LinkFamily, Message, SetKind, TYPE_PORT, Table};
use super::transaction::Transactions;
use super::{NftablesOptions, TCP};
use crate::tcp::Connection;
use crate::{Family, KernelError};

const NF_NETDEV_INGRESS: u32 = 0;
const NF_INET_PRE_ROUTING: u32 = 0;
const LOOPBACK: &str = "loopback";
/// An entry lasts as long as the longest drain, because its connection may be idle.
const OPENED: SetKind = SetKind::Dynamic { size: 1 << 20, timeout: Duration::from_hours(24) };

/// The tables. The kernel removes them when this is dropped, or when the process dies.
#[derive(Debug)]
pub struct Detour {
    socket: Transactions,
    options: NftablesOptions,
    interfaces: BTreeMap<IpAddr, u32>,
}

impl Detour {
    /// The TOS with which IPv4 packets from the addresses are routed. These are the bits that a route can match, and no
    /// standard DSCP has all of them.
    pub const TOS: u8 = 0x1c;

    /// Creates tables of this name that divert nothing yet.
    ///
    /// # Errors
    /// The kernel lacks nftables for `netdev` with `fwd`, or tables with an owner.
    pub fn create(name: String) -> Result<Self, KernelError> {
        let options = NftablesOptions { table: name, ..NftablesOptions::default() };
        let table = Table::of_link(LinkFamily::Netdev, &options);
        let mut messages =
            vec![table.owned(), table.chain_at(LOOPBACK, NF_NETDEV_INGRESS, 0, Some("lo"))];
        for version in [&V4, &V6] {
            messages.extend(version.diversion(&table, messages.len() as u32));
        }
        messages.extend(tagging(&Table::new(Family::V4, &options), messages.len() as u32));
        let mut socket = Transactions::open()?;
        socket.commit(&[Change::new(messages)])?;
        Ok(Self { socket, options, interfaces: BTreeMap::new() })
    }

    /// Treats these connections as new ones, although their SYNs were sent before the tables existed.
    pub fn adopt(&mut self, connections: &[Connection]) -> Result<(), KernelError> {
        let table = Table::of_link(LinkFamily::Netdev, &self.options);
        let mut changes = Vec::new();
        for version in [&V4, &V6] {
            let keys = connections
                .iter()
                .filter(|it| it.peer.family() == Some(version.header.family))
                .map(|it| [it.local.bytes(), it.peer.bytes()].concat());
            let elements: Vec<_> =
                keys.map(|key| Element { key, last: None, value: None }).collect();
            table.add(version.opened, &elements, &mut changes);
        }
        self.socket.commit_all(changes)
    }

    /// Diverts the traffic for exactly these addresses. Each maps to the index of its outgoing interface.
    pub fn divert(&mut self, wanted: BTreeMap<IpAddr, u32>) -> Result<(), KernelError> {
        let link = Table::of_link(LinkFamily::Netdev, &self.options);
        let ip = Table::new(Family::V4, &self.options);
        let mut changes = Vec::new();
        for version in [&V4, &V6] {
            let old = version.only_in(&self.interfaces, &wanted);
            let new = version.only_in(&wanted, &self.interfaces);
            link.remove(version.interfaces, &old, &mut changes);
            link.add(version.interfaces, &new, &mut changes);
            for table in
                [&link].into_iter().chain((version.header.family == Family::V4).then_some(&ip))
            {
                table.remove(version.kept, &Element::keys(&old), &mut changes);
                table.add(version.kept, &Element::keys(&new), &mut changes);
            }
        }
        self.socket.commit_all(changes)?;
        self.interfaces = wanted;
        Ok(())
    }
}

/// Creates the `ip` table. `id` is unused in the transaction.
fn tagging(table: &Table<'_>, id: u32) -> Vec<Message> {
    use Expression::{Bits, Return, Tos};
    let mask = Detour::TOS;
    let is_tagged = Bits { base: Base::Network, offset: 1, mask, value: mask };
    let (tag, untag) = (Tos { mask, value: mask }, Tos { mask, value: 0 });
    let (is_from_kept, is_to_kept) =
        (V4.is_kept(V4.header.source), V4.is_kept(V4.header.destination));
    vec![
        table.owned(),
        V4.kept_set(table, id),
        table.chain_at("prerouting", NF_INET_PRE_ROUTING, i32::MAX, None),
        // A client's packet that happens to have the tag must still find the `local` route.
        table.rule("prerouting", &[is_tagged, is_to_kept, untag]),
        table.rule("prerouting", &[is_to_kept, Return]),
        table.rule("prerouting", &[is_from_kept, tag]),
        // Resets and echo replies copy the TOS.
        table.chain_at("input", Hook::Input as u32, i32::MIN, None),
        table.rule("input", &[is_tagged, is_from_kept, untag]),
    ]
}

/// The header layout and set names of one IP version.
struct Version {
    header: IpHeader,
    kept: &'static str,
    interfaces: &'static str,
    opened: &'static str,
}

const V4: Version =
    Version { header: IpHeader::V4, kept: "kept4", interfaces: "interfaces4", opened: "opened4" };

const V6: Version =
    Version { header: IpHeader::V6, kept: "kept6", interfaces: "interfaces6", opened: "opened6" };

impl Version {
    /// Creates the sets and rules of the `netdev` table. `id` and the next two numbers are unused in the transaction.
    fn diversion(&self, table: &Table<'_>, id: u32) -> Vec<Message> {
        use Expression::{
            Bits, Equal, EtherType, ForwardToNeighbour, Member, Protocol, Remember, Return, Syn,
        };
        const RST: u8 = 4;
        let &Self { header, interfaces: map, opened: set, .. } = self;
        let IpHeader { family, address_length: len, source, destination, .. } = header;
        let [from, to] = header.addresses();
        let [from_port, to_port] = [0, 2].map(|at| Field::Bytes(Base::Transport, at, 2));
        let key = &[from, from_port, to, to_port];
        let (ip, port) = (header.key_field(), (TYPE_PORT, 2));

        let is_reset = Bits { base: Base::Transport, offset: 13, mask: RST, value: RST };
        // The sequence number of a reset that refuses a SYN (RFC 9293, section 3.10.7.1).
        let is_refusal = Equal { base: Base::Transport, offset: 4, bytes: &[0; 4] };
        let forward = ForwardToNeighbour { family, offset: destination, len, map };
        let rule = |expressions: &[Expression<'_>]| {
            table.rule(LOOPBACK, &[&[EtherType(header.ethertype)], expressions].concat())
        };
        vec![
            self.kept_set(table, id),
            table.tuples(id + 1, map, &[ip], SetKind::Interfaces(header.selectors[1])),
            table.tuples(id + 2, set, &[ip, port, ip, port], OPENED),
            rule(&[self.is_kept(source), Return]),
            rule(&[Protocol(TCP), Syn(true), self.is_kept(destination), Remember { key, set }]),
            rule(&[Protocol(TCP), Member { key, set, is: true }, forward]),
            rule(&[Protocol(TCP), is_reset, is_refusal, forward]),
            rule(&[Protocol(TCP), Return]),
            rule(&[forward]),
        ]
    }

    fn kept_set(&self, table: &Table<'_>, id: u32) -> Message {
        table.tuples(id, self.kept, &[self.header.key_field()], SetKind::Plain)
    }

    fn is_kept(&self, offset: u32) -> Expression<'static> {
        Expression::Address { offset, len: self.header.address_length, set: self.kept }
    }

    /// The elements of this version that `others` lacks.
    fn only_in(
        &self,
        these: &BTreeMap<IpAddr, u32>,
        others: &BTreeMap<IpAddr, u32>,
    ) -> Vec<Element> {
        let element = |(ip, ifindex): (&IpAddr, &u32)| Element {
            key: ip.bytes(),
            last: None,
            value: Some(ifindex.to_ne_bytes()),
        };
        let pairs = these.iter().filter(|&(ip, ifindex)| others.get(ip) != Some(ifindex));
        pairs.filter(|(ip, _)| Family::of(ip) == self.header.family).map(element).collect()
    }
}
