//! Keeps addresses that this machine accepts out of its ARP packets.
//!
//! Linux answers ARP requests for every local address on every interface, and uses the source of a waiting packet as
//! the sender of its own requests. Either would redirect clients back to a draining node.
//!
//! Linux also ignores a request whose sender is a local address, as the new master's may be. It does answer one without
//! a sender (RFC 5227).
//!
//! A VMAC answers gratuitous ARP for its own address, and a switch then moves the virtual MAC back to it. The new master
//! may announce before this machine has noticed the move, so those replies are dropped from the offer on.
//!
//! ```text
//! table arp T { flags owner
//!   set offered { type ipv4_addr }
//!   set hidden { type ipv4_addr }
//!   map senders { type ipv4_addr : ipv4_addr }
//!   chain output { hook output
//!     arp operation reply arp saddr ip @offered arp daddr ip @offered drop
//!     arp operation reply arp saddr ip @hidden drop
//!     arp saddr ip set arp saddr ip map @senders }
//!   chain input { hook input
//!     arp daddr ip @hidden return
//!     arp operation request arp saddr ip @hidden arp saddr ip set 0.0.0.0 }
//! }
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::NftablesOptions;
use super::expression::{Base, Expression, Span};
use super::table::{Change, Element, LinkFamily, Map, SetKind, TYPE_IPV4, Table};
use super::transaction::Transactions;
use crate::KernelError;

const NF_ARP_IN: u32 = 0;
const NF_ARP_OUT: u32 = 1;
const OFFERED: &str = "offered";
const HIDDEN: &str = "hidden";
const SENDERS: &str = "senders";
/// The offset of the sender's IP address in an ARP packet for Ethernet.
const SENDER: u32 = 14;
/// The offset of the target's IP address.
const TARGET: u32 = 24;

/// The table. The kernel removes it when this is dropped, or when the process dies.
#[derive(Debug)]
pub struct ArpGuard {
    socket: Transactions,
    options: NftablesOptions,
    offered: BTreeSet<Ipv4Addr>,
    hidden: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

impl ArpGuard {
    /// Creates a table of this name that hides nothing yet.
    ///
    /// # Errors
    /// The kernel lacks nftables for ARP, or tables with an owner.
    pub fn create(name: String) -> Result<Self, KernelError> {
        let options = NftablesOptions { table: name, ..NftablesOptions::default() };
        let table = Table::of_link(LinkFamily::Arp, &options);
        let [is_request, is_reply] =
            [1, 2].map(|it| Expression::Byte { base: Base::Network, offset: 7, from: it, to: it });
        let [is_hidden, is_for_hidden] =
            [SENDER, TARGET].map(|offset| Expression::Address { offset, len: 4, set: HIDDEN });
        let [is_offered, is_for_offered] =
            [SENDER, TARGET].map(|offset| Expression::Address { offset, len: 4, set: OFFERED });
        let sender = Span { base: Base::Network, offset: SENDER, len: 4, checksum: None };
        let address = SetKind::Map(Map { kind: TYPE_IPV4, len: 4 });
        let mut socket = Transactions::open()?;
        socket.commit(&[Change::new(vec![
            table.owned(),
            table.tuples(1, HIDDEN, &[(TYPE_IPV4, 4)], SetKind::Plain),
            table.tuples(2, SENDERS, &[(TYPE_IPV4, 4)], address),
            table.tuples(3, OFFERED, &[(TYPE_IPV4, 4)], SetKind::Plain),
            table.chain_at("output", NF_ARP_OUT, 0, None),
            table.rule("output", &[is_reply, is_offered, is_for_offered, Expression::Drop]),
            table.rule("output", &[is_reply, is_hidden, Expression::Drop]),
            table.rule("output", &[Expression::Translate { offset: SENDER, len: 4, map: SENDERS }]),
            table.chain_at("input", NF_ARP_IN, 0, None),
            table.rule("input", &[is_for_hidden, Expression::Return]),
            table.rule("input", &[is_request, is_hidden, Expression::Write(sender, &[0; 4])]),
        ])])?;
        Ok(Self { socket, options, offered: BTreeSet::new(), hidden: BTreeMap::new() })
    }

    /// Ignores gratuitous ARP for exactly these addresses, which another node may take over at any moment.
    pub fn offer(&mut self, wanted: BTreeSet<Ipv4Addr>) -> Result<(), KernelError> {
        let element =
            |ip: &Ipv4Addr| Element { key: ip.octets().to_vec(), last: None, value: None };
        let [old, new] = [self.offered.difference(&wanted), wanted.difference(&self.offered)]
            .map(|addresses| addresses.map(element).collect::<Vec<_>>());
        let table = Table::of_link(LinkFamily::Arp, &self.options);
        let mut changes = Vec::new();
        table.remove(OFFERED, &old, &mut changes);
        table.add(OFFERED, &new, &mut changes);
        self.socket.commit_all(changes)?;
        self.offered = wanted;
        Ok(())
    }

    /// Hides exactly these addresses. Each maps to the sender address that requests use instead.
    pub fn hide(&mut self, wanted: BTreeMap<Ipv4Addr, Ipv4Addr>) -> Result<(), KernelError> {
        let only_in = |these: &BTreeMap<Ipv4Addr, Ipv4Addr>, others: &BTreeMap<_, _>| -> Vec<_> {
            let pairs = these.iter().filter(|&(ip, sender)| others.get(ip) != Some(sender));
            let element = |(ip, sender): (&Ipv4Addr, &Ipv4Addr)| Element {
                key: ip.octets().to_vec(),
                last: None,
                value: Some(sender.octets()),
            };
            pairs.map(element).collect()
        };
        let table = Table::of_link(LinkFamily::Arp, &self.options);
        let mut changes = Vec::new();
        let (old, new) = (only_in(&self.hidden, &wanted), only_in(&wanted, &self.hidden));
        table.remove(HIDDEN, &Element::keys(&old), &mut changes);
        table.remove(SENDERS, &old, &mut changes);
        table.add(HIDDEN, &Element::keys(&new), &mut changes);
        table.add(SENDERS, &new, &mut changes);
        self.socket.commit_all(changes)?;
        self.hidden = wanted;
        Ok(())
    }
}
