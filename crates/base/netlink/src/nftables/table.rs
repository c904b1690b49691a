//! The table of one family: its messages, and the updates of its sets.

use std::net::IpAddr;
use std::time::Duration;

use super::expression::{Base, Expression, Field, INDEX_BIT, Interface, be32};
use super::ip_header::IpHeader;
use super::user_data::{self, Selector, TYPE_INTEGER};
use super::{Closed, Firewall, NftablesOptions, Rules, Vmac};
use crate::Family;
use crate::codec::{self, NLM_F_APPEND, NLM_F_CREATE, Writer};

const NFT_MSG_NEWTABLE: u16 = 0;
pub(super) const NFT_MSG_DELTABLE: u16 = 2;
const NFT_MSG_NEWCHAIN: u16 = 3;
const NFT_MSG_NEWRULE: u16 = 6;
pub(super) const NFT_MSG_DELRULE: u16 = 8;
const NFT_MSG_NEWSET: u16 = 9;
pub(super) const NFT_MSG_NEWSETELEM: u16 = 12;
pub(super) const NFT_MSG_DELSETELEM: u16 = 14;
const NFT_SET_INTERVAL: u32 = 4;
const NFT_SET_MAP: u32 = 8;
const NFT_SET_TIMEOUT: u32 = 0x10;
const NFT_SET_EVAL: u32 = 0x20;
const NFT_SET_CONCAT: u32 = 0x80;
const NFT_TABLE_F_OWNER: u32 = 2;
const NF_ACCEPT: u32 = 1;
/// nft's numbers for key types, which it uses for printing.
pub(super) const TYPE_IPV4: u32 = 7;
pub(super) const TYPE_IPV6: u32 = 8;
pub(super) const TYPE_MAC: u32 = 9;
pub(super) const TYPE_ETHERTYPE: u32 = 10;
pub(super) const TYPE_PROTOCOL: u32 = 12;
pub(super) const TYPE_PORT: u32 = 13;
const TYPE_IFINDEX: u32 = 20;
/// The types of a concatenation are packed into one number.
const TYPE_BITS: u32 = 6;
/// Maximum number of elements per message: all must fit into one attribute of 64 KiB.
const ELEMENTS: usize = 1000;

const CLOSED: &str = "closed";
const CLOSED_ON: &str = "closed_on";
const VMAC_PARENT: &str = "vmac_parent";
const VMACS: &str = "vmacs";
const SAVED: &str = "saved_copy";

/// A table with one of these sets is ours or Keepalived's. An administrator may have another table of the same name.
pub(super) const IDENTIFYING_SETS: [&str; 3] = [CLOSED, "vips", "vmac_map"];

/// A message of a transaction.
#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) kind: u16,
    pub(super) flags: u16,
    pub(super) body: Vec<u8>,
}

/// Messages that must be in the same transaction.
#[derive(Debug, Clone)]
pub(super) struct Change(Vec<Message>);

impl Change {
    pub(super) fn new(messages: Vec<Message>) -> Self {
        Self(messages)
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.0.iter()
    }

    /// Size in a transaction in bytes, headers included.
    pub(super) fn size(&self) -> usize {
        self.0.iter().map(|message| message.body.len() + 20).sum()
    }
}

/// The hook of a chain (`NF_INET_*`).
#[derive(Debug, Clone, Copy)]
pub(super) enum Hook {
    /// Packets for this machine.
    Input = 1,
    /// Packets from this machine.
    Output = 3,
}

/// The table families below IP (`NFPROTO_*`).
#[derive(Debug, Clone, Copy)]
pub(super) enum LinkFamily {
    Arp = 3,
    Netdev = 5,
}

/// The value type of a map: nft's number for the type, and its length.
#[derive(Debug, Clone, Copy)]
pub(super) struct Map {
    pub(super) kind: u32,
    pub(super) len: u32,
}

/// The kind of set that [`Table::tuples`] creates.
#[derive(Debug, Clone, Copy)]
pub(super) enum SetKind {
    Plain,
    Map(Map),
    /// A map from the values of this selector to interface indexes.
    Interfaces(Selector),
    /// Rules add its elements, which expire.
    Dynamic {
        size: u32,
        timeout: Duration,
    },
}

/// The table of one family.
#[derive(Debug)]
pub(super) struct Table<'a> {
    family: Family,
    /// The family of its messages.
    number: u8,
    options: &'a NftablesOptions,
}

impl<'a> Table<'a> {
    pub(super) fn new(family: Family, options: &'a NftablesOptions) -> Self {
        Self { family, number: codec::family_number(family), options }
    }

    /// A table below IP.
    pub(super) fn of_link(family: LinkFamily, options: &'a NftablesOptions) -> Self {
        Self { number: family as u8, ..Self::new(Family::V4, options) }
    }

    /// Creates the table so that the kernel removes it when the socket is closed, and others cannot change it
    /// (Linux 5.12).
    pub(super) fn owned(&self) -> Message {
        self.message(NFT_MSG_NEWTABLE, NLM_F_CREATE, |writer| {
            writer.attr_str(1, &self.options.table);
            be32(writer, 2, NFT_TABLE_F_OWNER);
        })
    }

    /// Removes the table, whether it exists or not.
    pub(super) fn removal(&self) -> Change {
        let name = |writer: &mut Writer| writer.attr_str(1, &self.options.table);
        Change(vec![
            self.message(NFT_MSG_NEWTABLE, NLM_F_CREATE, name),
            self.message(NFT_MSG_DELTABLE, 0, name),
        ])
    }

    /// Removes the table if it has this set; otherwise an error.
    pub(super) fn deletion_with(&self, set: &str) -> Change {
        let name = |writer: &mut Writer| writer.attr_str(1, &self.options.table);
        let elements = |writer: &mut Writer| {
            name(writer);
            writer.attr_str(2, set);
        };
        Change(vec![
            // Without a list of elements, this flushes the set.
            self.message(NFT_MSG_DELSETELEM, 0, elements),
            self.message(NFT_MSG_DELTABLE, 0, name),
        ])
    }

    pub(super) fn header(&self) -> IpHeader {
        match self.family {
            Family::V4 => IpHeader::V4,
            Family::V6 => IpHeader::V6,
        }
    }

    /// Creates the table so that it outlives the process, with the set for [`Self::guarded_chain`]. 0 is that set's ID.
    pub(super) fn persistent(&self) -> Vec<Message> {
        let table = self.message(NFT_MSG_NEWTABLE, NLM_F_CREATE, |writer| {
            writer.attr_str(1, &self.options.table);
            be32(writer, 2, 0);
        });
        // No packet matches a key whose padding is not zero. `nft` does not print padding, so every packet matches the
        // element that it loads.
        let [high, low] = self.header().ethertype.to_be_bytes();
        let key = vec![high, low, 0, 1, high, low, 0, 0];
        let set = self.tuples(0, SAVED, &[(TYPE_ETHERTYPE, 2); 2], SetKind::Plain);
        let element = Element { key, last: None, value: None };
        vec![table, set, self.element_list(NFT_MSG_NEWSETELEM, SAVED, &[element])]
    }

    /// A chain of a [persistent](Self::persistent) table that has no effect when `nft` loads it from a saved ruleset.
    /// `priority` overrides the configured one.
    pub(super) fn guarded_chain(
        &self,
        name: &str,
        hook: Hook,
        priority: Option<i32>,
    ) -> [Message; 2] {
        let is_copy = Expression::Member { key: &[Field::EtherType; 2], set: SAVED, is: true };
        let comment = user_data::comment("matches only in a copy that nft has loaded from a file");
        [
            self.chain_at(name, hook as u32, priority.unwrap_or(self.options.priority), None),
            self.rule_with(name, &[is_copy, Expression::Return], &comment),
        ]
    }

    /// Creates the table with its sets (still empty), chains and rules.
    fn firewall(&self) -> Change {
        let mut messages = self.persistent();
        let ip = self.header().key_field();
        let (index, host_order) = ((TYPE_IFINDEX, 4), user_data::host_order_keys());
        messages.push(self.tuples(1, CLOSED, &[ip], SetKind::Plain));
        messages.push(self.tuples(2, CLOSED_ON, &[ip, index], SetKind::Plain));
        let parents = SetKind::Interfaces(Selector::OIF);
        messages.push(self.tuples_with(3, VMAC_PARENT, &[index], parents, &host_order));
        if self.family == Family::V6 {
            messages.push(self.tuples_with(4, VMACS, &[index], SetKind::Plain, &host_order));
        }
        messages.extend(self.guarded_chain("output", Hook::Output, None));
        messages.extend(self.guarded_chain("input", Hook::Input, None));
        self.rules(&mut messages);
        Change(messages)
    }

    /// Adds and removes elements to update the sets.
    fn firewall_changes(&self, before: &Firewall, wanted: &Firewall, changes: &mut Vec<Change>) {
        let closed = |firewall: &Firewall, other: &Firewall, limited: bool| -> Vec<Element> {
            firewall
                .closed
                .difference(&other.closed)
                .filter(|it| Family::of(&it.ip) == self.family && it.ifindex.is_some() == limited)
                .map(Element::closed)
                .collect()
        };
        let vmacs = |firewall: &Firewall, other: &Firewall, map: bool| -> Vec<Element> {
            firewall
                .vmacs
                .difference(&other.vmacs)
                .filter(|it| it.family == self.family)
                .map(|vmac| Element::vmac(vmac, map))
                .collect()
        };
        // A changed element is removed and added again; so removals come first.
        for (kind, to, from) in
            [(NFT_MSG_DELSETELEM, before, wanted), (NFT_MSG_NEWSETELEM, wanted, before)]
        {
            self.elements(kind, CLOSED, &closed(to, from, false), changes);
            self.elements(kind, CLOSED_ON, &closed(to, from, true), changes);
            self.elements(kind, VMAC_PARENT, &vmacs(to, from, true), changes);
            if self.family == Family::V6 {
                self.elements(kind, VMACS, &vmacs(to, from, false), changes);
            }
        }
    }

    fn rules(&self, messages: &mut Vec<Message>) {
        use Expression::{
            Accept, Address, AddressOn, Byte, Counter, Drop, Duplicate, OutgoingIn, Protocol,
        };
        const ICMPV6: u8 = 58;
        let IpHeader { source, destination, address_length: len, .. } = self.header();
        let icmp_type = |from: u8, to: u8| Byte { base: Base::Transport, offset: 0, from, to };
        let duplicate = Duplicate { offset: destination, len, map: VMAC_PARENT };
        let mut add = |chain: &str, expressions: &[Expression<'_>]| {
            messages.push(self.rule(chain, expressions));
        };
        match self.family {
            Family::V4 => {
                // Protocol 2 is IGMP.
                let igmp = Byte { base: Base::Network, offset: 9, from: 2, to: 2 };
                add("output", &[igmp, duplicate, Counter, Drop]);
            }
            Family::V6 => {
                // Reports and dones of MLDv1, reports of MLDv2.
                for (from, to) in [(131, 132), (143, 143)] {
                    let mld = icmp_type(from, to);
                    add("output", &[Protocol(ICMPV6), mld, duplicate, Counter, Drop]);
                }
                // A VMAC sends no router solicitations: we set its addresses.
                let solicitation = icmp_type(133, 133);
                let from_vmac = OutgoingIn { set: VMACS };
                add("output", &[Protocol(ICMPV6), solicitation, from_vmac, Counter, Drop]);
                // Neighbour discovery also works for addresses that accept no traffic (RFC 9568,
                // section 6.1).
                let neighbours = icmp_type(135, 136);
                for chain in ["output", "input"] {
                    add(chain, &[Protocol(ICMPV6), neighbours, Counter, Accept]);
                }
            }
        }
        for (chain, offset, interface) in
            [("output", source, Interface::Outgoing), ("input", destination, Interface::Incoming)]
        {
            add(chain, &[Address { offset, len, set: CLOSED }, Counter, Drop]);
            let on = AddressOn { offset, len, interface, set: CLOSED_ON };
            add(chain, &[on, Counter, Drop]);
        }
    }

    fn message(&self, kind: u16, flags: u16, fill: impl FnOnce(&mut Writer)) -> Message {
        let mut writer = Writer::with_capacity(256);
        writer.put(&[self.number, 0, 0, 0]);
        fill(&mut writer);
        Message { kind, flags, body: writer.bytes().to_vec() }
    }

    /// A map whose keys are ranges, each of several fields: nft's numbers of their types, and their
    /// lengths.
    pub(super) fn ranges(&self, id: u32, name: &str, fields: &[(u32, u32)], to: Map) -> Message {
        let (kind, len) = concatenation(fields);
        self.message(NFT_MSG_NEWSET, NLM_F_CREATE, |writer| {
            writer.attr_str(1, &self.options.table);
            writer.attr_str(2, name);
            be32(writer, 3, NFT_SET_MAP | NFT_SET_INTERVAL | NFT_SET_CONCAT);
            be32(writer, 4, kind);
            be32(writer, 5, len);
            be32(writer, 6, to.kind);
            be32(writer, 7, to.len);
            writer.nest(9, |description| {
                description.nest(2, |list| {
                    for (_, len) in fields {
                        list.nest(1, |field| be32(field, 1, *len));
                    }
                });
            });
            be32(writer, 10, id);
            writer.attr(13, &user_data::host_order_values());
        })
    }

    /// A set whose keys consist of these fields, as for [`Self::ranges`].
    pub(super) fn tuples(
        &self,
        id: u32,
        name: &str,
        fields: &[(u32, u32)],
        kind: SetKind,
    ) -> Message {
        self.tuples_with(id, name, fields, kind, &[])
    }

    /// Like [`Self::tuples`], with [`user_data`] that describes the keys.
    pub(super) fn tuples_with(
        &self,
        id: u32,
        name: &str,
        fields: &[(u32, u32)],
        kind: SetKind,
        description: &[u8],
    ) -> Message {
        let (key_type, key_len) = concatenation(fields);
        let mut description = description.to_vec();
        self.message(NFT_MSG_NEWSET, NLM_F_CREATE, |writer| {
            writer.attr_str(1, &self.options.table);
            writer.attr_str(2, name);
            be32(writer, 4, key_type);
            be32(writer, 5, key_len);
            be32(writer, 10, id);
            match kind {
                SetKind::Plain => {}
                SetKind::Map(to) => {
                    be32(writer, 3, NFT_SET_MAP);
                    be32(writer, 6, to.kind);
                    be32(writer, 7, to.len);
                }
                SetKind::Interfaces(key) => {
                    be32(writer, 3, NFT_SET_MAP);
                    be32(writer, 6, TYPE_INTEGER);
                    be32(writer, 7, 4);
                    description.extend(user_data::map_to_number(key));
                }
                SetKind::Dynamic { size, timeout } => {
                    be32(writer, 3, NFT_SET_EVAL | NFT_SET_TIMEOUT);
                    writer.nest(9, |limits| be32(limits, 1, size));
                    writer.attr(11, &(timeout.as_millis() as u64).to_be_bytes());
                }
            }
            if !description.is_empty() {
                writer.attr(13, &description);
            }
        })
    }

    /// A chain at the hook with this number. Those of a `netdev` table need their `device`.
    pub(super) fn chain_at(
        &self,
        name: &str,
        hook: u32,
        priority: i32,
        device: Option<&str>,
    ) -> Message {
        self.message(NFT_MSG_NEWCHAIN, NLM_F_CREATE, |writer| {
            writer.attr_str(1, &self.options.table);
            writer.attr_str(3, name);
            writer.nest(4, |inner| {
                be32(inner, 1, hook);
                inner.attr(2, &priority.to_be_bytes());
                if let Some(device) = device {
                    inner.attr_str(3, device);
                }
            });
            be32(writer, 5, NF_ACCEPT);
            writer.attr_str(7, "filter");
        })
    }

    pub(super) fn rule(&self, chain: &str, expressions: &[Expression<'_>]) -> Message {
        self.rule_with(chain, expressions, &[])
    }

    fn rule_with(&self, chain: &str, expressions: &[Expression<'_>], user_data: &[u8]) -> Message {
        self.message(NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_APPEND, |writer| {
            writer.attr_str(1, &self.options.table);
            writer.attr_str(2, chain);
            writer.nest(4, |list| {
                for expression in expressions {
                    if self.options.counters || !matches!(expression, Expression::Counter) {
                        expression.put(list);
                    }
                }
            });
            if !user_data.is_empty() {
                writer.attr(7, user_data);
            }
        })
    }

    /// Adds elements to a set or map.
    pub(super) fn add(&self, set: &str, elements: &[Element], changes: &mut Vec<Change>) {
        self.elements(NFT_MSG_NEWSETELEM, set, elements, changes);
    }

    /// Removes elements.
    pub(super) fn remove(&self, set: &str, elements: &[Element], changes: &mut Vec<Change>) {
        self.elements(NFT_MSG_DELSETELEM, set, elements, changes);
    }

    fn elements(&self, kind: u16, set: &str, elements: &[Element], changes: &mut Vec<Change>) {
        let lists = elements.chunks(ELEMENTS).map(|chunk| self.element_list(kind, set, chunk));
        changes.extend(lists.map(|message| Change(vec![message])));
    }

    fn element_list(&self, kind: u16, set: &str, elements: &[Element]) -> Message {
        let flags = if kind == NFT_MSG_NEWSETELEM { NLM_F_CREATE } else { 0 };
        self.message(kind, flags, |writer| {
            writer.attr_str(1, &self.options.table);
            writer.attr_str(2, set);
            writer.nest(3, |list| {
                for element in elements {
                    list.nest(1, |item| {
                        item.nest(1, |key| key.attr(1, &element.key));
                        if let Some(value) = &element.value {
                            item.nest(2, |data| data.attr(1, value));
                        }
                        if let Some(last) = &element.last {
                            item.nest(10, |key| key.attr(1, last));
                        }
                    });
                }
            });
        })
    }
}

/// nft's number for the type of a key with these fields, and the key's length.
fn concatenation(fields: &[(u32, u32)]) -> (u32, u32) {
    if let [field] = fields {
        return *field;
    }
    let kind = fields.iter().fold(0, |joined, (kind, _)| joined << TYPE_BITS | kind);
    // Each field starts at a 4-byte register.
    (kind, fields.iter().map(|(_, len)| len.next_multiple_of(4)).sum())
}

/// An element of a set or map, as bytes: addresses in network order, interfaces in host order.
#[derive(Debug, Clone)]
pub(super) struct Element {
    pub(super) key: Vec<u8>,
    /// The end of a range that begins with the key.
    pub(super) last: Option<Vec<u8>>,
    pub(super) value: Option<[u8; 4]>,
}

impl Element {
    /// The keys of these elements of a map, as elements of a set.
    pub(super) fn keys(elements: &[Self]) -> Vec<Self> {
        elements.iter().map(|it| Self { value: None, ..it.clone() }).collect()
    }

    fn closed(closed: &Closed) -> Self {
        let mut key = match closed.ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        if let Some(ifindex) = closed.ifindex {
            key.extend((ifindex ^ INDEX_BIT).to_ne_bytes());
        }
        Self { key, last: None, value: None }
    }

    fn vmac(vmac: &Vmac, map: bool) -> Self {
        let value = map.then(|| vmac.parent.to_ne_bytes());
        Self { key: (vmac.ifindex ^ INDEX_BIT).to_ne_bytes().to_vec(), last: None, value }
    }
}

impl Rules for Firewall {
    fn need_table(&self, family: Family) -> bool {
        self.prepared.contains(&family)
            || self.closed.iter().any(|closed| Family::of(&closed.ip) == family)
            || self.vmacs.iter().any(|vmac| vmac.family == family)
    }

    fn creation(table: &Table<'_>) -> Change {
        table.firewall()
    }

    fn changes(table: &Table<'_>, before: &Self, wanted: &Self, changes: &mut Vec<Change>) {
        table.firewall_changes(before, wanted, changes);
    }
}
