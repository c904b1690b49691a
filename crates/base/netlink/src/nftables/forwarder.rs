//! Forwards the packets of another node's connections to that node's MAC address, before this machine's IP layer and
//! firewall see them.
//!
//! ```text
//! table netdev T { flags owner              # each set and rule exists for IPv4 and for IPv6
//!   set vmacs     { MAC address }
//!   set theirs    { protocol . peer . port . local . port }
//!   set ours      { the same }              # this machine's connections
//!   set opened    { the same, dynamic }     # those that clients opened here in the last seconds
//!   set connected { the same, dynamic }     # those that servers accepted in the last seconds
//!   set switching { local . port }
//!   set servers   { peer . port }
//!   set addresses { local }
//!   set forwarded { peer . local . ID, dynamic }   # datagrams whose first fragment was forwarded
//!   set received  { the same }                     # and those whose first fragment was not
//!   chain listed_INDEX { hook ingress
//!     neither for the interface nor for @vmacs: return
//!     later fragment, @forwarded, not @received: forward
//!     later fragment, @received, not @forwarded: return
//!     later fragment for @addresses: forward a copy
//!     later fragment: return
//!     SYN without ACK, @theirs: update @opened     # a client uses its port again
//!     first fragment, @theirs: update @forwarded
//!     @theirs, not @opened: forward
//!     first fragment for @addresses: update @received
//!     ICMP error for @addresses: forward a copy }
//!   chain unlisted_INDEX { hook ingress
//!     neither for the interface nor for @vmacs, or a later fragment: return
//!     SYN @switching: update @opened
//!     no SYN, @switching, not @opened, not @ours: forward
//!     SYN from @servers: update @connected
//!     no SYN, from @servers, not @connected, not @ours, for @addresses or not local: forward }
//! }
//! ```
//!
//! A forwarded packet gets a TTL of 1, and a packet with that TTL is never forwarded. So no packet can loop, whatever
//! the rules and routes of the other nodes are.
//!
//! A later fragment has no ports, so it follows the first one. Both nodes get it only if it overtakes the first one, or
//! if datagrams for both have the same ID. To copy all of them would fill the memory for reassembly on both nodes with
//! fragments that wait for 30 s, and Linux then drops every new one.

use std::collections::{BTreeMap, HashSet};
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::expression::{Base, Expression, Field, Span};
use super::ip_header::IpHeader;
use super::table::{
    Change, Element, LinkFamily, Message, SetKind, TYPE_MAC, TYPE_PORT, TYPE_PROTOCOL, Table,
};
use super::transaction::Transactions;
use super::user_data::{self, TYPE_INTEGER};
use super::{NftablesOptions, TCP};
use crate::{Family, KernelError};

const NF_NETDEV_INGRESS: u32 = 0;
/// The priority of the `listed` chains. The `unlisted` chains of all tables follow, at up to 65,535 more.
const LISTED_PRIORITY: i32 = -100_000;
/// An entry is needed until the next update of `theirs` and `ours`.
const OPENED: SetKind = SetKind::Dynamic { size: 1 << 18, timeout: Duration::from_secs(5) };
/// A fragment that arrives after its entry has expired, or while the set is full, goes to both nodes.
const DATAGRAMS: SetKind = SetKind::Dynamic { size: 1 << 18, timeout: Duration::from_secs(1) };
const VMACS: &str = "vmacs";

/// A connection, as seen from the node that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Flow {
    /// [`TCP`] or [`UDP`](super::UDP).
    pub protocol: u8,
    /// The node's end: a virtual IP, or the client's address in a transparent connection to a server.
    pub local: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
}

/// How frames reach the other node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Hop {
    /// The interface on which they arrive and leave. For a VMAC, that is its parent.
    pub ifindex: u32,
    /// Its MAC address.
    pub source: [u8; 6],
    /// The other node's MAC address.
    pub destination: [u8; 6],
}

/// The traffic to forward.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardingRules {
    /// The other node's connections.
    pub theirs: HashSet<Flow>,
    /// The TCP ports on which it may have more connections than are listed. All segments for them are forwarded, except
    /// those of [`Self::ours`] and of connections that begin here.
    pub switching: HashSet<SocketAddr>,
    /// The servers to which it may have more TCP connections than are listed. Their segments for [`Self::addresses`] or
    /// for other machines are forwarded, except those of [`Self::ours`] and of connections whose SYN-ACK arrives here.
    pub servers: HashSet<SocketAddr>,
    /// This machine's connections.
    pub ours: HashSet<Flow>,
    /// The virtual IPs. Both nodes get the ICMP errors for them, and the fragments whose flow is unknown.
    pub addresses: HashSet<IpAddr>,
    /// The MAC addresses of the VMACs on the attached interfaces. The rules apply to frames for them too.
    pub vmacs: HashSet<[u8; 6]>,
}

/// The table for one other node. The kernel removes it when this is dropped, or when the process dies.
#[derive(Debug)]
pub struct Forwarder {
    socket: Transactions,
    options: NftablesOptions,
    serial: u16,
    hops: BTreeMap<String, Hop>,
    rules: ForwardingRules,
}

impl Forwarder {
    /// Creates a table of this name that forwards nothing yet. If several tables have a port in `switching`, the one
    /// with the highest `serial` gets its unlisted segments.
    ///
    /// # Errors
    /// The kernel lacks nftables for `netdev`, or tables with an owner.
    pub fn create(name: String, serial: u16) -> Result<Self, KernelError> {
        let options = NftablesOptions { table: name, ..NftablesOptions::default() };
        let table = Table::of_link(LinkFamily::Netdev, &options);
        let mut messages =
            vec![table.owned(), table.tuples(0, VMACS, &[(TYPE_MAC, 6)], SetKind::Plain)];
        for version in &VERSIONS {
            let (ip, port) = (version.header.key_field(), (TYPE_PORT, 2));
            let flow = [(TYPE_PROTOCOL, 1), ip, port, ip, port];
            for (name, fields, kind) in [
                (version.theirs, &flow[..], SetKind::Plain),
                (version.ours, &flow, SetKind::Plain),
                (version.opened, &flow, OPENED),
                (version.connected, &flow, OPENED),
                (version.servers, &[ip, port], SetKind::Plain),
                (version.switching, &[ip, port], SetKind::Plain),
                (version.addresses, &[ip], SetKind::Plain),
            ] {
                messages.push(table.tuples(messages.len() as u32, name, fields, kind));
            }
            let datagram = [ip, ip, (TYPE_INTEGER, version.fragment.id_length)];
            let description = user_data::concatenation(&version.header.selectors);
            for name in [version.forwarded, version.received] {
                let id = messages.len() as u32;
                messages.push(table.tuples_with(id, name, &datagram, DATAGRAMS, &description));
            }
        }
        let mut socket = Transactions::open()?;
        socket.commit(&[Change::new(messages)])?;
        let (hops, rules) = Default::default();
        Ok(Self { socket, options, serial, hops, rules })
    }

    /// The next hop for packets that arrive on this interface, if it is attached.
    pub fn hop(&self, device: &str) -> Option<Hop> {
        self.hops.get(device).copied()
    }

    /// Applies the rules to an interface that has no [hop](Self::hop) yet. `device` is the name of the hop's interface.
    ///
    /// A VMAC belongs in [`ForwardingRules::vmacs`] instead. It does not exist at boot, and Debian 12 then refuses a
    /// saved ruleset with a chain on it.
    ///
    /// # Errors
    /// The kernel's error; nothing has changed.
    pub fn attach(&mut self, device: &str, hop: Hop) -> Result<(), KernelError> {
        let table = Table::of_link(LinkFamily::Netdev, &self.options);
        // `nft` cannot parse every character of an interface's name in that of a chain.
        let [listed, unlisted] = ["listed", "unlisted"].map(|it| format!("{it}_{}", hop.ifindex));
        let later = LISTED_PRIORITY + 1 + i32::from(u16::MAX - self.serial);
        let mut messages = vec![
            table.chain_at(&listed, NF_NETDEV_INGRESS, LISTED_PRIORITY, Some(device)),
            table.chain_at(&unlisted, NF_NETDEV_INGRESS, later, Some(device)),
        ];
        let key = &[Field::Bytes(Base::Link, 0, 6)];
        let is_for_no_vmac = Expression::Member { key, set: VMACS, is: false };
        let ignore = [Expression::ForeignFrame, is_for_no_vmac, Expression::Return];
        messages.extend([&listed, &unlisted].map(|chain| table.rule(chain, &ignore)));
        for version in &VERSIONS {
            messages.extend(version.rules(&table, [&listed, &unlisted], &hop));
        }
        self.socket.commit(&[Change::new(messages)])?;
        self.hops.insert(device.to_owned(), hop);
        Ok(())
    }

    /// The current rules.
    pub fn rules(&self) -> &ForwardingRules {
        &self.rules
    }

    /// Changes what is forwarded. A packet that both the old and the new rules forward is never received here.
    ///
    /// # Errors
    /// The kernel's error. The table is then in an unknown state: drop it.
    pub fn update(&mut self, new: ForwardingRules) -> Result<(), KernelError> {
        let table = Table::of_link(LinkFamily::Netdev, &self.options);
        let old = &self.rules;
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        let mut change = |set, [additions, removals]: [Vec<Element>; 2]| {
            table.add(set, &additions, &mut added);
            table.remove(set, &removals, &mut removed);
        };
        let element = |mac: &[u8; 6]| Element { key: mac.to_vec(), last: None, value: None };
        let vmacs = [new.vmacs.difference(&old.vmacs), old.vmacs.difference(&new.vmacs)];
        change(VMACS, vmacs.map(|macs| macs.map(element).collect()));
        for it in &VERSIONS {
            // A large change takes several transactions, so the exceptions are added first and removed last.
            change(it.ours, it.difference(&old.ours, &new.ours));
            change(it.theirs, it.difference(&old.theirs, &new.theirs));
            change(it.addresses, it.difference(&old.addresses, &new.addresses));
            change(it.switching, it.difference(&old.switching, &new.switching));
            change(it.servers, it.difference(&old.servers, &new.servers));
        }
        added.extend(removed.into_iter().rev());
        self.socket.commit_all(added)?;
        self.rules = new;
        Ok(())
    }
}

/// The header layout and set names of one IP version.
struct Version {
    header: IpHeader,
    /// The protocol number of ICMP, and the range of its types that report a packet as undeliverable or too big.
    icmp: (u8, [u8; 2]),
    fragment: Fragment,
    theirs: &'static str,
    ours: &'static str,
    opened: &'static str,
    switching: &'static str,
    addresses: &'static str,
    connected: &'static str,
    servers: &'static str,
    forwarded: &'static str,
    received: &'static str,
}

/// The header fields that identify a fragment and its datagram.
struct Fragment {
    /// The offset and the flags.
    position: Field,
    offset_mask: u16,
    more_fragments: u16,
    id: Field,
    id_length: u32,
}

const VERSIONS: [Version; 2] = [
    Version {
        header: IpHeader::V4,
        icmp: (1, [3, 3]),
        fragment: Fragment {
            position: Field::Bytes(Base::Network, 6, 2),
            offset_mask: 0x1fff,
            more_fragments: 0x2000,
            id: Field::Bytes(Base::Network, 4, 2),
            id_length: 2,
        },
        theirs: "theirs4",
        ours: "ours4",
        opened: "opened4",
        switching: "switching4",
        addresses: "addresses4",
        connected: "connected4",
        servers: "servers4",
        forwarded: "forwarded4",
        received: "received4",
    },
    Version {
        header: IpHeader::V6,
        icmp: (58, [1, 2]),
        fragment: Fragment {
            position: Field::Fragment(2, 2),
            offset_mask: 0xfff8,
            more_fragments: 1,
            id: Field::Fragment(4, 4),
            id_length: 4,
        },
        theirs: "theirs6",
        ours: "ours6",
        opened: "opened6",
        switching: "switching6",
        addresses: "addresses6",
        connected: "connected6",
        servers: "servers6",
        forwarded: "forwarded6",
        received: "received6",
    },
];

impl Version {
    fn rules(&self, table: &Table<'_>, [listed, unlisted]: [&str; 2], hop: &Hop) -> Vec<Message> {
        use Expression::{
            AnyBit, Bits, Byte, EtherType, ForeignDestination, Forward, Member, Mirror, Protocol,
            Remember, Restore, Return, Save, Syn, Write,
        };
        const SYN: u8 = 0x02;
        const ACK: u8 = 0x10;
        let &Self { theirs, ours, opened, connected, forwarded, received, .. } = self;
        let IpHeader { ethertype, ttl, .. } = self.header;
        let [peer, local] = self.header.addresses();
        let [peer_port, local_port] = [0, 2].map(|at| Field::Bytes(Base::Transport, at, 2));
        let flow = &[Field::Protocol, peer, peer_port, local, local_port];
        let datagram = &[peer, local, self.fragment.id];
        let (port, server, address) = (&[local, local_port], &[peer, peer_port], &[local]);
        let is_in = |key, set| Member { key, set, is: true };
        let not_in = |key, set| Member { key, set, is: false };
        let remember = |key, set| [Remember { key, set }];

        let (tcp, is_theirs) = (Protocol(TCP), is_in(flow, theirs));
        let (is_switching, is_from_server) =
            (is_in(port, self.switching), is_in(server, self.servers));
        let is_for_vip = is_in(address, self.addresses);
        let opens = Bits { base: Base::Transport, offset: 13, mask: SYN | ACK, value: SYN };
        let is_later = AnyBit(self.fragment.position, self.fragment.offset_mask);
        let has_more = AnyBit(self.fragment.position, self.fragment.more_fragments);
        let (icmp, [from, to]) = self.icmp;
        let is_error =
            [Protocol(icmp), Byte { base: Base::Transport, offset: 0, from, to }, is_for_vip];
        let is_unknown_client =
            [tcp, Syn(false), is_switching, not_in(flow, opened), not_in(flow, ours)];
        let is_unknown_server = |target| {
            [tcp, Syn(false), is_from_server, not_in(flow, connected), not_in(flow, ours), target]
        };

        let mac = |offset| Span { base: Base::Link, offset, len: 6, checksum: None };
        let readdress =
            [Write(ttl, &[1]), Write(mac(0), &hop.destination), Write(mac(6), &hop.source)];
        let forward = [&readdress[..], &[Forward]].concat();
        // The destination MAC address selects the VMAC that receives the original. The TTL is saved with the next byte,
        // because `nft` cannot load `ip ttl set ip ttl`.
        let kept = [Span { len: 2, ..ttl }, mac(0)];
        let (save, restore) = (kept.map(Save), kept.map(Restore));
        let mirror = [&save[..], &readdress, &[Mirror], &restore].concat();

        let is_first_hop = Byte { base: Base::Network, offset: ttl.offset, from: 2, to: 255 };
        let rule = |chain, conditions: &[Expression<'_>], actions: &[Expression<'_>]| {
            let all = [&[EtherType(ethertype), is_first_hop], conditions, actions];
            table.rule(chain, &all.concat())
        };
        vec![
            rule(
                listed,
                &[is_later, is_in(datagram, forwarded), not_in(datagram, received)],
                &forward,
            ),
            rule(
                listed,
                &[is_later, is_in(datagram, received), not_in(datagram, forwarded)],
                &[Return],
            ),
            rule(listed, &[is_later, is_for_vip], &mirror),
            // Older kernels mistake the payload of a later fragment for ports.
            rule(listed, &[is_later], &[Return]),
            rule(listed, &[tcp, opens, is_theirs], &remember(flow, opened)),
            rule(listed, &[has_more, is_theirs], &remember(datagram, forwarded)),
            rule(listed, &[is_theirs, not_in(flow, opened)], &forward),
            rule(listed, &[has_more, is_for_vip], &remember(datagram, received)),
            rule(listed, &is_error, &mirror),
            rule(unlisted, &[is_later], &[Return]),
            rule(unlisted, &[tcp, Syn(true), is_switching], &remember(flow, opened)),
            rule(unlisted, &is_unknown_client, &forward),
            // Not in `opened`: the SYN-ACK may be for the other node, which lists the flow and sends its SYN again.
            rule(unlisted, &[tcp, Syn(true), is_from_server], &remember(flow, connected)),
            rule(unlisted, &is_unknown_server(is_for_vip), &forward),
            rule(unlisted, &is_unknown_server(ForeignDestination), &forward),
        ]
    }

    /// The elements of this version that are to be added, and those to be removed.
    fn difference<T: Key>(&self, old: &HashSet<T>, new: &HashSet<T>) -> [Vec<Element>; 2] {
        [new.difference(old), old.difference(new)].map(|keys| {
            let keys = keys.filter(|it| it.family() == Some(self.header.family));
            keys.map(|it| Element { key: it.bytes(), last: None, value: None }).collect()
        })
    }
}

/// The key of a set.
pub(super) trait Key: Eq + Hash {
    /// `None`: no packet can match it.
    fn family(&self) -> Option<Family>;
    /// Its fields, each padded to four bytes.
    fn bytes(&self) -> Vec<u8>;
}

impl Key for IpAddr {
    fn family(&self) -> Option<Family> {
        Some(Family::of(self))
    }

    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::V4(ip) => ip.octets().to_vec(),
            Self::V6(ip) => ip.octets().to_vec(),
        }
    }
}

impl Key for SocketAddr {
    fn family(&self) -> Option<Family> {
        self.ip().family()
    }

    fn bytes(&self) -> Vec<u8> {
        [&self.ip().bytes()[..], &self.port().to_be_bytes(), &[0; 2]].concat()
    }
}

impl Key for Flow {
    fn family(&self) -> Option<Family> {
        self.local.family().filter(|it| self.peer.family() == Some(*it))
    }

    fn bytes(&self) -> Vec<u8> {
        [vec![self.protocol, 0, 0, 0], self.peer.bytes(), self.local.bytes()].concat()
    }
}
