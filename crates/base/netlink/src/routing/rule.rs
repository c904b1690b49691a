//! Policy routing rules.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{Family, Network, ROUTE_PROTO};

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rule {
    /// Family of the packets.
    pub family: Family,
    /// Order, lower is earlier; none lets the kernel choose (one below the second rule).
    pub priority: Option<u32>,
    /// Matches packets that do *not* fit the selectors.
    pub invert: bool,
    /// Source of the packet.
    pub from: Option<Network>,
    /// Destination of the packet.
    pub to: Option<Network>,
    /// Incoming interface, by name; it need not exist.
    pub iif: Option<String>,
    /// Outgoing interface of a bound socket, by name.
    pub oif: Option<String>,
    /// Type of service.
    pub tos: u8,
    /// Firewall mark and mask.
    pub fwmark: Option<(u32, u32)>,
    /// Tunnel id.
    pub tun_id: Option<u64>,
    /// Users of the sending process.
    pub uid_range: Option<RangeInclusive<u32>>,
    /// IP protocol.
    pub ip_proto: Option<u8>,
    /// Source ports, 1..=65534.
    pub sport: Option<RangeInclusive<u16>>,
    /// Destination ports.
    pub dport: Option<RangeInclusive<u16>>,
    /// Matches packets of interfaces in a VRF and takes the VRF's table.
    pub l3mdev: bool,
    /// What happens to a packet that matches.
    pub action: RuleAction,
    /// Realms to assign: the source in the upper half, the destination in the lower.
    pub realms: Option<u32>,
    /// Refuses routes whose prefix is this long or shorter.
    pub suppress_prefixlength: Option<u32>,
    /// Refuses routes out of interfaces of this group.
    pub suppress_ifgroup: Option<u32>,
    /// The rule's origin: 18 is Keepalived's and ours, 2 the kernel.
    pub protocol: u8,
}

impl Rule {
    /// The number of its selectors and options. When deleting, the kernel removes the first rule that has all the
    /// requested ones, even if it has more.
    #[must_use]
    pub fn selector_count(&self) -> usize {
        let network = |it: Option<Network>| it.is_some_and(|it| it.prefix > 0);
        let has = [
            network(self.from),
            network(self.to),
            self.iif.is_some(),
            self.oif.is_some(),
            self.tos != 0,
            self.fwmark.is_some(),
            self.tun_id.is_some(),
            self.uid_range.is_some(),
            self.ip_proto.is_some(),
            self.sport.is_some(),
            self.dport.is_some(),
            self.l3mdev,
            self.realms.is_some(),
            self.suppress_prefixlength.is_some(),
            self.suppress_ifgroup.is_some(),
        ];
        has.into_iter().filter(|it| *it).count()
    }

    /// A rule for every packet, with our protocol.
    #[must_use]
    pub fn new(family: Family, action: RuleAction) -> Self {
        Self {
            family,
            priority: None,
            invert: false,
            from: None,
            to: None,
            iif: None,
            oif: None,
            tos: 0,
            fwmark: None,
            tun_id: None,
            uid_range: None,
            ip_proto: None,
            sport: None,
            dport: None,
            l3mdev: false,
            action,
            realms: None,
            suppress_prefixlength: None,
            suppress_ifgroup: None,
            protocol: ROUTE_PROTO,
        }
    }

    /// The rule as the kernel reports it: without host bits, and without selectors that match every packet.
    #[must_use]
    pub fn normalised(&self) -> Self {
        let masked =
            |network: Option<Network>| network.filter(|it| it.prefix > 0).map(Network::masked);
        Self {
            from: masked(self.from),
            to: masked(self.to),
            fwmark: self.fwmark.filter(|mark| *mark != (0, 0)),
            ip_proto: self.ip_proto.filter(|proto| *proto != 0),
            ..self.clone()
        }
    }
}

/// What happens to a packet that matches a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RuleAction {
    /// Its route is looked up in this table; 0 with [`Rule::l3mdev`].
    Lookup(u32),
    /// Continues with the rule of this priority.
    Goto(u32),
    /// No action.
    Nop,
    /// Dropped silently.
    Blackhole,
    /// Dropped with "network unreachable".
    Unreachable,
    /// Dropped with "administratively prohibited".
    Prohibit,
    /// An action that this crate does not know, with its number.
    Other(u8),
}
